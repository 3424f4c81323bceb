//! Reads the files of a directory as keys.
//!
//! # Invariants
//! - Each entry becomes a key, is excluded, is named as skipped, or is an error.
//! - The keys are the directory at one moment: all is read twice, and must not have changed.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_types::{Key, Syntax, VALUE_FILE_MAX_BYTES, Value, read_bytes};
use rustix::fs::CWD;
use xxhash_rust::xxh3::xxh3_128;

use super::Source;
use super::manifests::read_types;
use super::walk::{Found, walk};
use crate::error::CliError;
use crate::export::{KeyLine, open_file};
use crate::output::{self, escape};
use crate::reconcile::Filter;
use crate::spool::Spool;
use crate::syntax;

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
/// A file or a directory is unreadable, too large or invalid, and has been named by then. Or the
/// directory exceeds a limit, or has changed meanwhile.
pub(super) fn read(
    directory: &Path,
    prefix: &str,
    filter: &Filter,
    invalid_syntax: InvalidSyntax,
) -> Result<Source, CliError> {
    let name = directory.display();
    let root = fs::canonicalize(directory)
        .map_err(|error| CliError::io(format!("cannot read {name}"), error))?;
    let list = || {
        walk(&root, prefix, filter).map_err(|reason| {
            CliError::Other(format!(
                "{name} is too large: {reason}. Nothing was imported. --exclude leaves a part out"
            ))
        })
    };
    let entries = list()?;
    let mut reader = Reader {
        directory,
        invalid_syntax,
        source: Source {
            prefix: prefix.to_owned(),
            cluster_id: String::new(),
            is_partial: false,
            lines: Spool::new(),
            offsets: BTreeMap::new(),
            skipped: SkippedKeys::default(),
            skipped_files: 0,
        },
        exported_types: read_types(&root, prefix, &entries)?,
        versions: Vec::new(),
        errors: 0,
    };
    for (key, found) in &entries {
        reader.add(key, found)?;
    }
    if reader.errors > 0 {
        return Err(CliError::Other(format!(
            "{} cannot be imported, so nothing was. --exclude leaves a key out, and --no-check accepts \
             a template",
            output::count(reader.errors, "file")
        )));
    }

    let is_unchanged =
        |(path, version): &(&Path, Version)| read_file(path).is_ok_and(|(_, now)| now == *version);
    let is_visible =
        |(_, found): &(&Vec<u8>, &Found)| !matches!(found, Found::Hidden | Found::Excluded);
    if list()?
        .iter()
        .filter(is_visible)
        .ne(entries.iter().filter(is_visible))
        || !reader.versions.iter().all(is_unchanged)
        || read_types(&root, prefix, &entries)? != reader.exported_types
    {
        return Err(CliError::Other(format!(
            "{name} has changed while it was read, so nothing was imported. Repeat the import"
        )));
    }
    Ok(reader.source)
}

/// What changes when a file is written. The time alone is too coarse.
#[derive(PartialEq, Eq)]
struct Version {
    inode: u64,
    /// Seconds and nanoseconds.
    changed_at: (i64, i64),
    hash: u128,
}

fn read_file(path: &Path) -> io::Result<(Vec<u8>, Version)> {
    // A link or a named pipe may have taken its place since the listing.
    let file = open_file(CWD, path)?;
    let metadata = file.metadata()?;
    let bytes = read_bytes(file, VALUE_FILE_MAX_BYTES)?;
    let version = Version {
        inode: metadata.ino(),
        changed_at: (metadata.ctime(), metadata.ctime_nsec()),
        hash: xxh3_128(&bytes),
    };
    Ok((bytes, version))
}

struct Reader<'a> {
    /// As the user has named it.
    directory: &'a Path,
    invalid_syntax: InvalidSyntax,
    source: Source,
    /// The content types that an export has recorded, by key.
    exported_types: BTreeMap<String, String>,
    versions: Vec<(&'a Path, Version)>,
    errors: usize,
}

impl<'a> Reader<'a> {
    fn add(&mut self, key: &[u8], found: &'a Found) -> Result<(), CliError> {
        match found {
            Found::File(path) => {
                match self.read_line(path, &String::from_utf8_lossy(key)) {
                    Ok((key, line)) => {
                        let offset = self.source.lines.push(&line)?;
                        self.source.offsets.insert(key, offset);
                    }
                    Err(reason) => self.report_error(key, &reason),
                }
                return Ok(());
            }
            Found::Manifest(_) | Found::Excluded => {}
            Found::Hidden => self.print(key, "skipped, because it is hidden"),
            Found::Skipped(reason) => {
                self.source.skipped_files += 1;
                self.print(key, &format!("skipped, because {reason}"));
            }
            Found::Unreadable(reason) => self.report_error(key, reason),
        }
        self.source.skipped.0.insert(key.into());
        Ok(())
    }

    fn read_line(&mut self, path: &'a Path, key: &str) -> Result<(Key, KeyLine), String> {
        let (bytes, version) = read_file(path).map_err(|error| error.to_string())?;
        self.versions.push((path, version));
        let (bytes, content_type) = self.to_store(key, &bytes)?;
        Value::with_content_type(&bytes, content_type)?;
        let mut line = KeyLine {
            key: Some(key.to_owned()),
            content_type: (!content_type.is_empty()).then(|| content_type.to_owned()),
            ..KeyLine::default()
        };
        match String::from_utf8(bytes.into_owned()) {
            Ok(text) => line.value = Some(text),
            Err(error) => line.value_base64 = Some(BASE64.encode(error.as_bytes())),
        }
        Ok((Key::new(key)?, line))
    }

    /// The value of a file, and its content type, which may be empty.
    fn to_store<'b>(&self, key: &str, bytes: &'b [u8]) -> Result<(Cow<'b, [u8]>, &str), String> {
        let exported = self.exported_types.get(key).map(String::as_str);
        let content_type = exported.unwrap_or_else(|| Syntax::content_type_of_name(key));
        // A file whose key had no type is checked by its extension, and stays as it is.
        let syntax = match content_type {
            "" => Syntax::from_name(key),
            named => Syntax::from_content_type(named),
        };
        let Some(syntax) = syntax else {
            return Ok((bytes.into(), content_type));
        };
        match syntax::check(syntax, bytes) {
            Ok(_) if content_type.is_empty() => Ok((bytes.into(), "")),
            Ok(clean) => Ok((clean, content_type)),
            Err(_) if self.invalid_syntax == InvalidSyntax::StoreUntyped => Ok((bytes.into(), "")),
            Err(reason) => Err(reason),
        }
    }

    fn report_error(&mut self, key: &[u8], reason: &str) {
        self.errors += 1;
        self.print(key, reason);
    }

    /// Prints a line about the file of a key.
    fn print(&self, key: &[u8], text: &str) {
        let name = key.get(self.source.prefix.len()..).unwrap_or_default();
        let path = self.directory.join(&*String::from_utf8_lossy(name));
        output::print_stderr_verbatim(&format!("{}: {text}", escape(&path.to_string_lossy())));
    }
}
