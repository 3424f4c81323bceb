//! Backups: their formats, their folders, the schedule that writes them, and the restore.
//! `docs/adr/0046-continuous-backup.md` and `docs/adr/0048-backup-lineage.md` have the design.
//!
//! | module | content |
//! |---|---|
//! | `format` | the bytes of the files, their names and their encryption |
//! | `folder` | a directory, or a prefix in a bucket |
//! | `lineage` | the tree of timelines, and its heads |
//! | `catalog` | the runs and the lineage of a folder |
//! | `restore` | chooses a head and a backup, replays its segments, and writes a new cluster |
//! | `schedule` | the leader's uploads |
//!
//! Except in [`Schedule`], all functions block, and must not be called from a task. Their memory
//! does not depend on the size of the values.
//!
//! # Invariants
//! - A file gets its name only when it is complete.
//! - An error of the disk or the network is never taken for a corrupt backup or an empty folder.
//! - Nothing counts as saved in a folder that is not the one of its cluster.
//! - A restore of a folder has each entry that a leader has reported as saved there, or fails,
//!   unless somebody has chosen an earlier point or another head.

mod catalog;
mod folder;
mod format;
#[cfg(any(test, feature = "test-util"))]
pub mod fuzzing;
mod lineage;
mod restore;
mod schedule;

use std::io;

use bitacora_state::snapshot::SnapshotError;
use bitacora_types::{ClusterId, Index, ShellCommand};

pub use self::catalog::{Branch, Catalog, GenerationSummary, Standing};
pub use self::folder::{Access, Folder, Listing, Object, PROBE_PREFIX, Uploaded};
pub use self::format::{
    Backup, BackupError, BackupHeader, BackupSummary, Content, Encryptor, Keys, NameForm, RunName,
    SegmentName, TimeSpan, read_header, verify, verify_chunks,
};
pub use self::restore::{
    Archive, ErasedGenerations, HashCheck, Loaded, Loader, LostSpan, Progress, Replayed, Scratch,
    Selection, Source, Target, Unread, WrongClock, create_storage,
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
    /// The given keys do not accept the file.
    #[error("{name}: {reason}")]
    Key { name: String, reason: String },
    /// The folder does not decide what to restore, so somebody must choose.
    #[error("{name}: {reason}")]
    Undecided {
        name: String,
        reason: String,
        alternatives: Vec<Alternative>,
    },
    /// The location is not the folder that this cluster has used.
    #[error(
        "{name} is not the backup folder of this cluster, so nothing is saved. If it is a share, mount \
         it. To begin a new folder there, run `{} --cluster {cluster}`",
        ShellCommand::new("bitacora backup init").path(.name)
    )]
    OtherFolder { name: String, cluster: ClusterId },
    /// The listing has succeeded, and is empty.
    #[error("there is no backup at {name}")]
    Empty { name: String },
    /// A restore would lose entries that were saved. [`Target::Index`] with `last` succeeds.
    #[error("{name}: {reason}. The last index that a restore can reach is {last}")]
    Incomplete {
        name: String,
        reason: String,
        last: Index,
        /// The [`Branch::check`] of the head.
        check: u64,
    },
    #[error(transparent)]
    Clock(#[from] WrongClock),
    /// The bytes to save could not be read, or are not a valid backup. Nothing was saved.
    #[error(transparent)]
    Input(BackupError),
}

/// A restore that [`Error::Undecided`] offers.
#[derive(Debug)]
pub struct Alternative {
    pub branch: Branch,
    /// `None`: the target that was requested.
    pub target: Option<Index>,
}

impl Error {
    /// Whether the content of a file is known not to count, so that another file may replace it.
    const fn is_unusable_file(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::Key { .. })
    }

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
                match BackupError::of_reader(error) {
                    BackupError::Read(error) => Self::io("read", name, error),
                    error => Self::decoding(name, error),
                }
            }
            BackupError::Key(reason) => Self::Key { name, reason },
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
