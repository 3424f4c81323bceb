//! A directory whose files mirror keys, and the manifest that says which files these are.
//!
//! # Invariants
//! - No link below the directory is followed, so no path leads outside of it.
//! - Only the files in the manifest are overwritten or deleted. While a file is created or deleted,
//!   the manifest has its hash instead. So after a crash, another file in its place is not adopted.
//! - A file is replaced by a rename, so readers see the old content or the new one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata, TryLockError};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bitacora_os::file_access::copy_access;
use bitacora_types::{VALUE_MAX_BYTES, decode_stream};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, mkdirat, openat, renameat, statat, unlinkat};
use rustix::io::Errno;
use rustix::path::Arg;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

pub(crate) const MANIFEST_NAME: &str = ".bitacora-export.json";
/// No key can have this name, because it is hidden.
const TEMPORARY_NAME: &str = ".bitacora-export.tmp";
const NAME_MAX_BYTES: usize = 255;
/// Before the umask.
const FILE_MODE: Mode = Mode::from_raw_mode(0o666);
const DIRECTORY_MODE: Mode = Mode::from_raw_mode(0o777);
const OWNER_ONLY_MODE: Mode = Mode::from_raw_mode(0o600);

/// What the exports to a directory have written (`docs/internals/formats.md`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub prefix: String,
    /// Empty before the first export.
    pub history_id: String,
    /// Whether files may have changed since the command has last succeeded.
    #[serde(rename = "command_pending")]
    pub is_command_pending: bool,
    pub files: BTreeSet<RelativePath>,
    /// The types that the extensions do not name, for an import of these files. Empty: no type.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub content_types: BTreeMap<RelativePath, String>,
    /// Files that are being created or deleted, with the hash of their content.
    pending_files: BTreeMap<RelativePath, String>,
    /// Those that an export has created, or is about to.
    directories: BTreeSet<RelativePath>,
}

impl Manifest {
    pub(crate) fn read(file: File) -> io::Result<Self> {
        Ok(serde_json::from_reader(decode_stream(io::BufReader::new(
            file,
        )))?)
    }
}

/// A path below the directory. None of its names is empty or hidden.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct RelativePath(String);

impl TryFrom<String> for RelativePath {
    type Error = &'static str;

    fn try_from(path: String) -> Result<Self, &'static str> {
        for name in path.split('/') {
            if name.is_empty() {
                return Err("its path has an empty name");
            }
            if name.starts_with('.') {
                return Err("a name in its path begins with a dot");
            }
            if name.len() > NAME_MAX_BYTES || name.contains('\0') {
                return Err("a name in its path is too long, or has a null character");
            }
        }
        Ok(Self(path))
    }
}

impl RelativePath {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    fn name(&self) -> &str {
        self.0.rsplit('/').next().unwrap_or_default()
    }

    /// The directories that contain it, the outermost first.
    fn parents(&self) -> impl Iterator<Item = Self> {
        let ends = self.0.match_indices('/');
        ends.filter_map(|(end, _)| Some(Self(self.0.get(..end)?.to_owned())))
    }
}

/// What is at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    File,
    /// A directory, a link or a special file; or a parent of the path is not a directory.
    Obstacle,
}

/// An open directory, which no other export can use meanwhile.
pub(super) struct Directory {
    root: File,
    pub manifest: Manifest,
    /// The manifest as it is on disk.
    saved: Manifest,
}

impl Directory {
    /// Creates the directory if it is missing.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path)?;
        let root = File::open(path)?;
        root.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another export is using it"),
            TryLockError::Error(error) => error,
        })?;
        let manifest = match open_file(&root, MANIFEST_NAME) {
            Ok(file) => Manifest::read(file).map_err(|error| {
                io::Error::other(format!(
                    "{MANIFEST_NAME} is invalid ({error}); use an empty directory"
                ))
            })?,
            Err(Errno::NOENT) => Manifest::default(),
            Err(error) => return Err(error.into()),
        };
        let mut directory = Self {
            root,
            saved: manifest.clone(),
            manifest,
        };
        directory.resolve_pending()?;
        Ok(directory)
    }

    /// After an interruption, adopts the pending files that exist with their content.
    pub(super) fn resolve_pending(&mut self) -> io::Result<()> {
        for (path, expected) in self.manifest.pending_files.clone() {
            let is_ours = self.find(&path)? == Found::File
                && self
                    .read(&path)
                    .is_ok_and(|content| hash(&content) == expected);
            self.forget(&path);
            if is_ours {
                self.manifest.files.insert(path);
            }
        }
        Ok(())
    }

    /// Whether `path` still leads to this directory.
    pub(super) fn is_at(&self, path: &Path) -> bool {
        let id = |metadata: Metadata| (metadata.dev(), metadata.ino());
        let opened = self.root.metadata().map(id);
        opened.is_ok_and(|opened| {
            fs::metadata(path)
                .map(id)
                .is_ok_and(|found| found == opened)
        })
    }

    /// Makes the manifest durable, unless it is.
    pub(super) fn save_manifest(&mut self) -> io::Result<()> {
        if self.manifest != self.saved {
            let json = serde_json::to_vec_pretty(&self.manifest)?;
            replace_file(&self.root, MANIFEST_NAME, &json)?;
            self.saved = self.manifest.clone();
        }
        Ok(())
    }

    pub(super) fn find(&self, path: &RelativePath) -> io::Result<Found> {
        let found = self
            .open_parent(path)
            .and_then(|parent| statat(parent, path.name(), AtFlags::SYMLINK_NOFOLLOW));
        match found {
            Ok(stat) if FileType::from_raw_mode(stat.st_mode).is_file() => Ok(Found::File),
            Ok(_) | Err(Errno::NOTDIR | Errno::LOOP) => Ok(Found::Obstacle),
            Err(Errno::NOENT) => Ok(Found::Nothing),
            Err(error) => Err(error.into()),
        }
    }

    /// The content of a file, up to one byte more than a value can have.
    pub(super) fn read(&self, path: &RelativePath) -> io::Result<Vec<u8>> {
        let file = open_file(&self.open_parent(path)?, path.name())?;
        let mut content = Vec::new();
        file.take(VALUE_MAX_BYTES as u64 + 1)
            .read_to_end(&mut content)?;
        Ok(content)
    }

    /// Notes that a file with this content is about to be created or deleted. Save the manifest
    /// before that.
    pub(super) fn mark_pending(&mut self, path: &RelativePath, content: &[u8]) -> io::Result<()> {
        self.forget(path);
        self.manifest
            .pending_files
            .insert(path.clone(), hash(content));
        for directory in path.parents() {
            if self.find(&directory)? == Found::Nothing {
                self.manifest.directories.insert(directory);
            }
        }
        Ok(())
    }

    /// Removes a file from the manifest.
    pub(super) fn forget(&mut self, path: &RelativePath) {
        self.manifest.files.remove(path);
        self.manifest.pending_files.remove(path);
    }

    /// Writes a file of the saved manifest, and creates its directories.
    pub(super) fn write(&mut self, path: &RelativePath, bytes: &[u8]) -> io::Result<()> {
        debug_assert!(
            self.saved.files.contains(path) || self.saved.pending_files.contains_key(path),
            "{path:?} is not in the manifest"
        );
        let mut parent = self.root.try_clone()?;
        for directory in path.parents() {
            match mkdirat(&parent, directory.name(), DIRECTORY_MODE) {
                Ok(()) => parent.sync_all()?,
                Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
            parent = open_directory(&parent, directory.name())?;
        }
        replace_file(&parent, path.name(), bytes)?;
        self.forget(path);
        self.manifest.files.insert(path.clone());
        Ok(())
    }

    /// Deletes a pending file.
    pub(super) fn delete(&mut self, path: &RelativePath) -> io::Result<()> {
        let parent = self.open_parent(path)?;
        unlinkat(&parent, path.name(), AtFlags::empty())?;
        parent.sync_all()?;
        self.forget(path);
        Ok(())
    }

    /// Deletes the empty directories of the manifest, the innermost first. Those that the
    /// `wanted` files need stay, and so keep their modes.
    pub(super) fn delete_empty_directories<'a>(
        &mut self,
        wanted: impl Iterator<Item = &'a RelativePath>,
    ) {
        let needed = wanted.flat_map(RelativePath::parents).collect();
        for directory in (&self.manifest.directories - &needed).into_iter().rev() {
            let deleted = self.open_parent(&directory).and_then(|parent| {
                remove_temporary(&open_directory(&parent, directory.name())?);
                unlinkat(parent, directory.name(), AtFlags::REMOVEDIR)
            });
            // The usual error is that the directory is not empty.
            if matches!(
                deleted,
                Ok(()) | Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP)
            ) {
                self.manifest.directories.remove(&directory);
            }
        }
    }

    fn open_parent(&self, path: &RelativePath) -> Result<File, Errno> {
        let mut parent = open_directory(&self.root, ".")?;
        for directory in path.parents() {
            parent = open_directory(&parent, directory.name())?;
        }
        Ok(parent)
    }
}

fn hash(content: &[u8]) -> String {
    format!("{:032x}", xxh3_128(content))
}

/// A crash or an error may have left the temporary file.
fn remove_temporary(parent: &File) {
    let _ = unlinkat(parent, TEMPORARY_NAME, AtFlags::empty());
}

fn open_directory(parent: &File, name: &str) -> Result<File, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::empty()).map(File::from)
}

/// Opens a file for reading, unless it is a link.
pub(crate) fn open_file(parent: impl AsFd, name: impl Arg) -> Result<File, Errno> {
    // Without `NONBLOCK`, opening a named pipe would wait for its writer.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::empty()).map(File::from)
}

/// Writes a file atomically and durably. Whoever could use the old one can use the new one.
fn replace_file(parent: &File, name: &str, bytes: &[u8]) -> io::Result<()> {
    let old = match open_file(parent, name) {
        Ok(file) => Some(file),
        Err(Errno::NOENT) => None,
        Err(error) => return Err(error.into()),
    };
    remove_temporary(parent);
    let replaced = write_temporary(parent, bytes, old.as_ref())
        .and_then(|()| Ok(renameat(parent, TEMPORARY_NAME, parent, name)?));
    if replaced.is_err() {
        remove_temporary(parent);
    }
    replaced?;
    parent.sync_all()
}

fn write_temporary(parent: &File, bytes: &[u8], old: Option<&File>) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    // Until it has the old mode, nobody may open it whom that mode keeps out.
    let mode = old.map_or(FILE_MODE, |_| OWNER_ONLY_MODE);
    let mut file = File::from(openat(parent, TEMPORARY_NAME, flags, mode)?);
    if let Some(old) = old {
        copy_access(old, &file).map_err(|error| {
            io::Error::other(format!("{error}; change that, or delete the file"))
        })?;
    }
    file.write_all(bytes)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_is_hidden_or_leaves_the_directory() {
        let long = "x".repeat(256);
        for path in ["", "/a", "a/", "a//b", "..", "a/../b", "a/.b", "a\0", &long] {
            assert!(RelativePath::try_from(path.to_owned()).is_err(), "{path}");
        }
        assert!(serde_json::from_str::<RelativePath>(r#""../a""#).is_err());
        let path = RelativePath::try_from("a/b./c".to_owned()).unwrap();
        let parents: Vec<_> = path.parents().map(|parent| parent.0).collect();
        assert_eq!(parents, ["a", "a/b."]);
    }
}
