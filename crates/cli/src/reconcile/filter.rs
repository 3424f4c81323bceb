//! Selects keys by `--include` and `--exclude`.

use std::cell::RefCell;
use std::collections::BTreeSet;

use globset::{Candidate, Glob, GlobSet};

use crate::error::CliError;
use crate::output;

/// A pattern that ends with a slash matches all keys below it.
pub(crate) fn parse_glob(text: &str) -> Result<Glob, globset::Error> {
    if text.ends_with('/') {
        Glob::new(&format!("{text}*"))
    } else {
        Glob::new(text)
    }
}

pub(crate) struct Filter {
    include: GlobSet,
    exclude: GlobSet,
    exclude_globs: Vec<Glob>,
    /// The positions of the `--exclude` patterns that have matched a key.
    used_excludes: RefCell<BTreeSet<usize>>,
}

impl Filter {
    /// Without `include`, it selects all keys that are not excluded.
    pub(crate) fn new(include: &[Glob], exclude: &[Glob]) -> Result<Self, CliError> {
        let compile = |globs: &[Glob]| {
            GlobSet::new(globs).map_err(|error| CliError::Usage(error.to_string()))
        };
        Ok(Self {
            include: compile(include)?,
            exclude: compile(exclude)?,
            exclude_globs: exclude.to_vec(),
            used_excludes: RefCell::default(),
        })
    }

    pub(crate) fn selects(&self, key: &[u8]) -> bool {
        let key = Candidate::from_bytes(key);
        let excluded_by = self.exclude.matches_candidate(&key);
        self.used_excludes.borrow_mut().extend(&excluded_by);
        excluded_by.is_empty() && (self.include.is_empty() || self.include.is_match_candidate(&key))
    }

    /// Whether an `--exclude` ends with `*`, and so matches each key that begins with `prefix`.
    pub(crate) fn excludes_all_below(&self, prefix: &str) -> bool {
        let mut matching = self.exclude.matches(prefix);
        matching.retain(|position| {
            let glob = self.exclude_globs.get(*position);
            glob.is_some_and(|glob| glob.glob().ends_with('*'))
        });
        self.used_excludes.borrow_mut().extend(&matching);
        !matching.is_empty()
    }

    /// Names each `--exclude` that has matched no key, because a mistyped pattern protects nothing.
    pub(crate) fn warn_of_unused_excludes(&self) {
        let used = self.used_excludes.borrow();
        for (position, glob) in self.exclude_globs.iter().enumerate() {
            if !used.contains(&position) {
                let glob = glob.glob();
                output::print_stderr_verbatim(&format!(
                    "bitacora: --exclude {glob:?} matches no key; a pattern must match the whole key, with its prefix"
                ));
            }
        }
    }
}
