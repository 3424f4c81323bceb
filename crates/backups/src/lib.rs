//! Saves, finds and reads backups, in a directory or in object storage.
//!
//! `bitacora_consensus::archive::backup` defines the format. All functions block, and must not be
//! called from a task. Their memory does not depend on the size of the values.
//!
//! # Invariants
//! - A backup gets its name only when it is complete and valid.
//! - An error of the disk or the network is never taken for a corrupt backup or an empty folder.

mod archive;
mod folder;
mod source;
mod upload;

use std::io;

use bitacora_consensus::archive::backup::{BackupError, SnapshotError};

pub use self::archive::{Archive, HashCheck};
pub use self::folder::{Folder, Listing, Object, PROBE_PREFIX};
pub use self::source::Source;
pub use self::upload::Uploaded;

/// Why a backup cannot be saved or read. `name` is a path or a URL.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk, the network or the object store has failed. A retry may succeed.
    #[error("{context}: {source}")]
    Io { context: String, source: io::Error },
    /// The file is damaged, or is not a backup.
    #[error("{name}: {reason}")]
    Corrupt { name: String, reason: String },
    /// The file is intact, but this release cannot use it.
    #[error("{name}: {reason}")]
    Unsupported { name: String, reason: String },
    /// The listing has succeeded, and is empty.
    #[error("there is no backup at {name}")]
    Empty { name: String },
    /// The bytes to save could not be read, or are not a valid backup. Nothing was saved.
    #[error(transparent)]
    Input(BackupError),
}

impl Error {
    fn io(verb: &str, name: impl std::fmt::Display, source: io::Error) -> Self {
        Self::Io { context: format!("cannot {verb} {name}"), source }
    }

    fn data_dir(source: io::Error) -> Self {
        Self::io("write to", "the data directory", source)
    }

    fn decoding(name: String, error: BackupError) -> Self {
        match error {
            BackupError::Snapshot(SnapshotError::Store(error)) => Self::data_dir(error),
            BackupError::Read(error) | BackupError::Snapshot(SnapshotError::Read(error)) => {
                Self::io("read", name, error)
            }
            error if error.is_corruption() => Self::Corrupt { name, reason: error.to_string() },
            error => Self::Unsupported { name, reason: error.to_string() },
        }
    }
}

#[cfg(test)]
mod tests;
