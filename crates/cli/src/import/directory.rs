//! Reads the files of a directory as keys.
//!
//! # Invariants
//! - No file outside of the directory is read, also not through a link.
//! - Each entry becomes a key, is excluded, is named as skipped, or is an error.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_types::{Key, VALUE_MAX_BYTES};

use super::Source;
use crate::error::CliError;
use crate::export::KeyLine;
use crate::output::{self, escape};
use crate::reconcile::Filter;
use crate::spool::Spool;
use crate::syntax::Syntax;

/// What to do with a file that does not parse as the format of its extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InvalidSyntax {
    Refuse,
    /// It is stored without a type, so that no client tries to parse it.
    StoreUntyped,
}

/// The keys of the skipped files and directories.
#[derive(Default)]
pub(super) struct SkippedKeys(BTreeSet<Vec<u8>>);

impl SkippedKeys {
    /// Whether `key` is that of a skipped file, or is below a skipped directory.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let mut parents = memchr::memchr_iter(b'/', key).filter_map(|end| key.get(..end));
        self.0.contains(key) || parents.any(|parent| self.0.contains(parent))
    }
}

/// Reads all files, and names those that it skips.
///
/// # Errors
/// A file or a directory is unreadable, too large or invalid. Each one has been named by then.
pub(super) fn read(
    directory: &Path,
    prefix: &str,
    filter: &Filter,
    invalid_syntax: InvalidSyntax,
) -> Result<Source, CliError> {
    let root = fs::canonicalize(directory)
        .map_err(|error| CliError::io(format!("cannot read {}", directory.display()), error))?;
    let mut reader = Reader {
        root: &root,
        filter,
        invalid_syntax,
        source: Source {
            prefix: prefix.to_owned(),
            cluster_id: String::new(),
            is_partial: false,
            lines: Spool::new(),
            offsets: BTreeMap::new(),
            skipped: SkippedKeys::default(),
        },
        ancestors: Vec::new(),
        errors: 0,
    };
    reader.visit_directory(directory, root.clone(), prefix)?;
    if reader.errors == 0 {
        return Ok(reader.source);
    }
    Err(CliError::Other(format!(
        "{} cannot be imported, so nothing was. --exclude leaves a key out, and --no-check accepts \
         a template",
        output::count(reader.errors, "file")
    )))
}

struct Reader<'a> {
    /// The directory, without links in its path.
    root: &'a Path,
    filter: &'a Filter,
    invalid_syntax: InvalidSyntax,
    source: Source,
    /// The directories that are being read, without links in their paths.
    ancestors: Vec<PathBuf>,
    errors: usize,
}

/// What an entry of a directory is, after its links have been followed.
enum Target {
    File(PathBuf),
    Directory(PathBuf),
    /// With the reason.
    Skipped(&'static str),
}

impl Reader<'_> {
    /// `path` is for messages, and `real_path` has no links.
    fn visit_directory(
        &mut self,
        path: &Path,
        real_path: PathBuf,
        prefix: &str,
    ) -> Result<(), CliError> {
        let names = fs::read_dir(&real_path).and_then(|entries| {
            let names = entries.map(|entry| Ok(entry?.file_name()));
            names.collect::<io::Result<BTreeSet<_>>>()
        });
        let names = match names {
            Ok(names) => names,
            Err(error) => {
                self.report_error(path, &error.to_string());
                return Ok(());
            }
        };
        self.ancestors.push(real_path);
        for name in names {
            let path = path.join(&name);
            if let Some(name) = name.to_str() {
                self.visit(&path, name, &format!("{prefix}{name}"))?;
            } else {
                let key = [prefix.as_bytes(), name.as_bytes()].concat();
                self.skip(&path, key, "its name is not UTF-8");
            }
        }
        self.ancestors.pop();
        Ok(())
    }

    fn visit(&mut self, path: &Path, name: &str, key: &str) -> Result<(), CliError> {
        match self.resolve(name) {
            Ok(Target::Directory(real_path)) => {
                let prefix = format!("{key}/");
                if !self.filter.excludes_all_below(&prefix) {
                    self.visit_directory(path, real_path, &prefix)?;
                }
            }
            _ if !self.filter.selects(key.as_bytes()) => {
                // It may be a link to a directory, whose keys the pattern does not match.
                self.source.skipped.0.insert(key.into());
            }
            Ok(Target::File(real_path)) => match self.read_file(&real_path, key) {
                Ok((key, line)) => {
                    let offset = self.source.lines.push(&line)?;
                    self.source.offsets.insert(key, offset);
                }
                Err(reason) => self.report_error(path, &reason),
            },
            Ok(Target::Skipped(reason)) => self.skip(path, key.into(), reason),
            Err(error) => self.report_error(path, &error.to_string()),
        }
        Ok(())
    }

    /// Finds out what an entry of the innermost directory is.
    fn resolve(&self, name: &str) -> io::Result<Target> {
        if name.starts_with('.') {
            return Ok(Target::Skipped("it is hidden"));
        }
        let parent = self.ancestors.last().map_or(self.root, PathBuf::as_path);
        let path = parent.join(name);
        let real_path = match fs::canonicalize(&path) {
            Ok(real_path) => real_path,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            Err(_) if path.is_symlink() => return Ok(Target::Skipped("it is a broken link")),
            Err(error) => return Err(error),
        };
        if !real_path.starts_with(self.root) {
            return Ok(Target::Skipped("it links to outside of the directory"));
        }
        // The links of a mounted ConfigMap lead through `..data`.
        let is_hidden =
            |name: &OsStr| name.as_bytes().starts_with(b".") && !name.as_bytes().starts_with(b"..");
        if real_path
            .iter()
            .skip(self.root.iter().count())
            .any(is_hidden)
        {
            return Ok(Target::Skipped("it links to a hidden path"));
        }
        if self.ancestors.contains(&real_path) {
            return Ok(Target::Skipped("it links to a directory that contains it"));
        }
        let metadata = fs::metadata(&real_path)?;
        Ok(if metadata.is_dir() {
            Target::Directory(real_path)
        } else if metadata.is_file() {
            Target::File(real_path)
        } else {
            Target::Skipped("it is not a regular file")
        })
    }

    fn read_file(&self, path: &Path, key: &str) -> Result<(Key, KeyLine), String> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| {
                file.take(VALUE_MAX_BYTES as u64 + 1)
                    .read_to_end(&mut bytes)
            })
            .map_err(|error| error.to_string())?;
        if bytes.len() > VALUE_MAX_BYTES {
            return Err(format!("a value has at most {VALUE_MAX_BYTES} bytes"));
        }
        let mut line = KeyLine {
            key: Some(key.to_owned()),
            content_type: self.content_type(key, &bytes)?.map(str::to_owned),
            ..KeyLine::default()
        };
        match String::from_utf8(bytes) {
            Ok(text) => line.value = Some(text),
            Err(error) => line.value_base64 = Some(BASE64.encode(error.as_bytes())),
        }
        Ok((Key::new(key)?, line))
    }

    fn content_type(&self, key: &str, bytes: &[u8]) -> Result<Option<&'static str>, String> {
        let Some(syntax) = Syntax::from_name(key) else {
            return Ok(None);
        };
        match syntax.check(bytes) {
            Ok(()) => Ok(Some(syntax.content_type())),
            Err(_) if self.invalid_syntax == InvalidSyntax::StoreUntyped => Ok(None),
            Err(reason) => Err(reason),
        }
    }

    fn skip(&mut self, path: &Path, key: Vec<u8>, reason: &str) {
        self.source.skipped.0.insert(key);
        let path = escape(&path.to_string_lossy());
        output::print_stderr_verbatim(&format!("{path}: skipped, because {reason}"));
    }

    fn report_error(&mut self, path: &Path, reason: &str) {
        self.errors += 1;
        let path = escape(&path.to_string_lossy());
        output::print_stderr_verbatim(&format!("{path}: {reason}"));
    }
}
