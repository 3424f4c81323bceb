//! Lists the entries of a directory, through its links.
//!
//! # Invariants
//! - No entry leads outside of the directory, also not through a link.
//! - Links add at most [`LINKED_MAX_BYTES`], although they can multiply the paths to a file.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, FileType};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bitacora_types::{KEY_MAX_BYTES, VALUE_FILE_MAX_BYTES};

use crate::export::MANIFEST_NAME;
use crate::reconcile::Filter;

const ENTRIES_MAX: usize = 1_000_000;
const LINKED_MAX_BYTES: u64 = 256 << 20;
/// What a path through a link counts, besides its own length and that of its file.
const LINKED_ENTRY_BYTES: u64 = 2048;

/// What an entry is, after its links have been followed. Its path has no links.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    File(PathBuf),
    /// That of an export.
    Manifest(PathBuf),
    Hidden,
    Excluded,
    /// With the reason.
    Skipped(&'static str),
    Unreadable(String),
}

/// The entries by their keys. A directory that is entered has none.
pub(super) type Entries = BTreeMap<Vec<u8>, Found>;

/// Lists `root`, a directory without links in its path.
///
/// # Errors
/// The limit that the directory exceeds.
pub(super) fn walk(root: &Path, prefix: &str, filter: &Filter) -> Result<Entries, String> {
    let mut walker = Walker {
        root,
        filter,
        entries: Entries::new(),
        seen: 0,
        ancestors: Vec::new(),
        linked_bytes: 0,
    };
    walker.visit_directory(root, prefix, false)?;
    Ok(walker.entries)
}

struct Walker<'a> {
    root: &'a Path,
    filter: &'a Filter,
    entries: Entries,
    /// The number of entries, with the directories.
    seen: usize,
    /// The directories that are being listed.
    ancestors: Vec<PathBuf>,
    linked_bytes: u64,
}

enum Target {
    Directory(PathBuf),
    Other(Found),
}

impl Walker<'_> {
    /// `is_linked`: whether a link has led to this directory.
    fn visit_directory(
        &mut self,
        path: &Path,
        prefix: &str,
        is_linked: bool,
    ) -> Result<(), String> {
        if prefix.len() > KEY_MAX_BYTES {
            return Err(format!(
                "its paths make keys of more than {KEY_MAX_BYTES} bytes"
            ));
        }
        let names = list(path).unwrap_or_else(|error| {
            self.entries
                .insert(prefix.into(), Found::Unreadable(error.to_string()));
            BTreeMap::new()
        });
        self.seen += names.len();
        if self.seen > ENTRIES_MAX {
            return Err(format!("it has more than {ENTRIES_MAX} entries"));
        }

        self.ancestors.push(path.to_owned());
        for (name, file_type) in names {
            let key = [prefix.as_bytes(), name.as_bytes()].concat();
            let is_linked = is_linked || file_type.is_symlink();
            let found = self.visit(path.join(&name), file_type, &key, is_linked)?;
            if is_linked {
                self.charge_link(&key, found.as_ref())?;
            }
            if let Some(found) = found {
                self.entries.insert(key, found);
            }
        }
        self.ancestors.pop();
        Ok(())
    }

    fn charge_link(&mut self, key: &[u8], found: Option<&Found>) -> Result<(), String> {
        self.linked_bytes += LINKED_ENTRY_BYTES + key.len() as u64;
        if let Some(Found::File(path) | Found::Manifest(path)) = found {
            // A file that is unreadable or too large is named when it is read.
            let length = fs::metadata(path).map_or(0, |metadata| metadata.len());
            self.linked_bytes += path.as_os_str().len() as u64 + length.min(VALUE_FILE_MAX_BYTES);
        }
        if self.linked_bytes <= LINKED_MAX_BYTES {
            return Ok(());
        }
        Err(format!(
            "its links lead to more than {} MiB, as by the path of {:?}",
            LINKED_MAX_BYTES >> 20,
            String::from_utf8_lossy(key)
        ))
    }

    /// `None` for a directory.
    fn visit(
        &mut self,
        path: PathBuf,
        file_type: FileType,
        key: &[u8],
        is_linked: bool,
    ) -> Result<Option<Found>, String> {
        let name = path.file_name().unwrap_or_default();
        if name == MANIFEST_NAME && file_type.is_file() {
            return Ok(Some(Found::Manifest(path)));
        }
        let target = if name.as_bytes().starts_with(b".") {
            Target::Other(Found::Hidden)
        } else if name.to_str().is_none() {
            Target::Other(Found::Skipped("its name is not UTF-8"))
        } else {
            let unreadable = |error: io::Error| Target::Other(Found::Unreadable(error.to_string()));
            self.resolve(path, file_type).unwrap_or_else(unreadable)
        };
        let prefix = format!("{}/", String::from_utf8_lossy(key));
        Ok(Some(match target {
            Target::Directory(path) => {
                if !self.filter.excludes_all_below(&prefix) {
                    self.visit_directory(&path, &prefix, is_linked)?;
                }
                return Ok(None);
            }
            _ if !self.filter.selects(key) => Found::Excluded,
            // It may be a link to a directory.
            Target::Other(Found::Skipped(_)) if self.filter.excludes_all_below(&prefix) => {
                Found::Excluded
            }
            Target::Other(found) => found,
        }))
    }

    fn resolve(&self, mut path: PathBuf, mut file_type: FileType) -> io::Result<Target> {
        let skipped = |reason| Ok(Target::Other(Found::Skipped(reason)));
        if file_type.is_symlink() {
            path = match fs::canonicalize(&path) {
                Ok(real_path) => real_path,
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
                Err(_) => return skipped("it is a broken link"),
            };
            let Ok(inner) = path.strip_prefix(self.root) else {
                return skipped("it links to outside of the directory");
            };
            // The links of a mounted ConfigMap lead through `..data`.
            let is_hidden = |name: &[u8]| name.starts_with(b".") && !name.starts_with(b"..");
            if inner.iter().map(OsStr::as_bytes).any(is_hidden) {
                return skipped("it links to a hidden path");
            }
            file_type = fs::metadata(&path)?.file_type();
        }
        if file_type.is_file() {
            return Ok(Target::Other(Found::File(path)));
        }
        if !file_type.is_dir() {
            return skipped("it is not a regular file");
        }
        if self.ancestors.contains(&path) {
            return skipped("it links to a directory that contains it");
        }
        Ok(Target::Directory(path))
    }
}

/// The names in a directory, up to one more than the limit.
fn list(path: &Path) -> io::Result<BTreeMap<OsString, FileType>> {
    let entries = fs::read_dir(path)?.take(ENTRIES_MAX + 1);
    entries
        .map(|entry| entry.and_then(|entry| Ok((entry.file_name(), entry.file_type()?))))
        .collect()
}
