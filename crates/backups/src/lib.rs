//! Backups: their formats, their folders, the schedule that writes them, and the restore.
//! `docs/adr/0046-continuous-backup.md` has the design.
//!
//! | module | content |
//! |---|---|
//! | `format` | the bytes of a full backup and of a segment, and the names of their files |
//! | `folder` | a directory, or a prefix in a bucket |
//! | `catalog` | the generations in a folder |
//! | `restore` | chooses a backup, replays its segments, and writes a new cluster |
//! | `schedule` | the leader's uploads |
//!
//! Except in [`Schedule`], all functions block, and must not be called from a task. Their memory
//! does not depend on the size of the values.
//!
//! # Invariants
//! - A file gets its name only when it is complete.
//! - An error of the disk or the network is never taken for a corrupt backup or an empty folder.
//! - A restore of a folder reaches each index that a leader has reported as saved there, or fails.

mod catalog;
mod folder;
mod format;
#[cfg(any(test, feature = "test-util"))]
pub mod fuzzing;
mod restore;
mod schedule;

use std::io;

use bitacora_state::snapshot::SnapshotError;
use bitacora_types::Index;

pub use self::catalog::{Catalog, Generation, GenerationSummary};
pub use self::folder::{Folder, Listing, Object, PROBE_PREFIX, Uploaded};
pub use self::format::{
    Backup, BackupError, BackupHeader, BackupSummary, Content, GenerationName, Segment,
    SegmentHeader, SegmentName, read_header, verify, verify_chunks,
};
pub use self::restore::{
    Archive, HashCheck, Loaded, Loader, Progress, Replayed, Source, Target, Verified, WrongClock,
    create_storage,
};
pub use self::schedule::{BackupStatus, CORRUPT_BACKUP_ADVICE, Schedule};

/// Why a backup cannot be saved or read. `name` is a path or a URL.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk, the network or the object store has failed. A retry may succeed.
    #[error("{context}: {source}")]
    Io { context: String, source: io::Error },
    /// The file is damaged, or is not a backup.
    #[error("{name}: {reason}")]
    Corrupt { name: String, reason: String },
    /// The file is intact, but this release cannot use it, or it lacks what was requested.
    #[error("{name}: {reason}")]
    Unsupported { name: String, reason: String },
    /// The listing has succeeded, and is empty.
    #[error("there is no backup at {name}")]
    Empty { name: String },
    /// A restore would lose entries that were saved. [`Target::Index`] with `last` succeeds.
    #[error("{name}: {reason}. The last index that a restore can reach is {last}")]
    Incomplete {
        name: String,
        reason: String,
        last: Index,
    },
    #[error(transparent)]
    Clock(#[from] WrongClock),
    /// The bytes to save could not be read, or are not a valid backup. Nothing was saved.
    #[error(transparent)]
    Input(BackupError),
}

impl Error {
    fn io(verb: &str, name: impl std::fmt::Display, source: io::Error) -> Self {
        Self::Io {
            context: format!("cannot {verb} {name}"),
            source,
        }
    }

    fn data_dir(source: io::Error) -> Self {
        Self::io("write to", "the data directory", source)
    }

    /// Classifies an error from decoding the file `name`.
    fn decoding(name: String, error: BackupError) -> Self {
        match error {
            BackupError::Snapshot(SnapshotError::Store(error)) => Self::data_dir(error),
            BackupError::Read(error) | BackupError::Snapshot(SnapshotError::Read(error)) => {
                Self::io("read", name, error)
            }
            error if error.is_corruption() => Self::Corrupt {
                name,
                reason: error.to_string(),
            },
            error => Self::Unsupported {
                name,
                reason: error.to_string(),
            },
        }
    }
}

#[cfg(test)]
mod tests;
