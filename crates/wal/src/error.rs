//! The errors of the log, worded for the operator.
//!
//! Errors can be cloned, because every waiting request receives the first disk failure. After such
//! a failure `consensus` stops the node, and the process exits with code 74 or 75.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bitacora_os::disk;
use bitacora_types::Index;

/// Why a log operation failed or was refused.
#[derive(Debug, Clone, thiserror::Error)]
pub enum WalError {
    /// The operating system reported an error. After a failed write or sync the log stops (W3).
    #[error("cannot {operation} {path}: {source}")]
    Io {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: Arc<io::Error>,
    },
    #[error("the log stopped after a disk failure: {first}")]
    Poisoned {
        #[source]
        first: Arc<WalError>,
    },
    #[error("the log is closed")]
    Closed,
    #[error("the log's queue is full")]
    QueueFull,
    #[error("the next entry must have index {expected}, not {found}")]
    Gap { expected: Index, found: Index },
    #[error("the record has {bytes} bytes; the limit is {limit}")]
    TooLarge { bytes: u64, limit: u64 },
    #[error("entries up to index {upto} are purged")]
    Purged { upto: Index },
    #[error("invalid log options: {0}")]
    InvalidOptions(&'static str),
    #[error(
        "the log is corrupt in segment {segment} at byte {offset}{}: {corruption}",
        at_index(*index)
    )]
    Corrupt {
        segment: u64,
        offset: u64,
        /// The first entry that cannot be trusted, if known.
        index: Option<Index>,
        corruption: Corruption,
    },
    #[error(
        "{file} belongs to {found}, but this is {expected}: the data directories of two nodes \
         were mixed up. Start this node with its own data directory"
    )]
    IdentityMismatch {
        file: String,
        found: String,
        expected: String,
    },
    #[error(
        "{file} has format version {found}; this release reads versions up to {known}. Start this \
         node with the newer release"
    )]
    UnsupportedVersion {
        file: String,
        found: u16,
        known: u16,
    },
    #[error("unknown file {0:?} in the log directory: move it to another directory")]
    UnknownFile(String),
    #[error("no log in {0}, although this node has run before: its entries and votes are lost")]
    Missing(PathBuf),
}

impl WalError {
    /// Whether the files themselves are wrong, so that opening the log again does not help.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Corrupt { .. }
            | Self::IdentityMismatch { .. }
            | Self::UnsupportedVersion { .. }
            | Self::UnknownFile(_)
            | Self::Missing(_) => true,
            Self::Io { .. }
            | Self::Poisoned { .. }
            | Self::Closed
            | Self::QueueFull
            | Self::Gap { .. }
            | Self::TooLarge { .. }
            | Self::Purged { .. }
            | Self::InvalidOptions(_) => false,
        }
    }

    /// Whether the disk is full. This can be temporary, and does not corrupt the log.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Io { source, .. } => disk::is_full(source),
            Self::Poisoned { first } => first.is_disk_full(),
            Self::Closed
            | Self::QueueFull
            | Self::Gap { .. }
            | Self::TooLarge { .. }
            | Self::Purged { .. }
            | Self::InvalidOptions(_)
            | Self::Corrupt { .. }
            | Self::IdentityMismatch { .. }
            | Self::UnsupportedVersion { .. }
            | Self::UnknownFile(_)
            | Self::Missing(_) => false,
        }
    }

    pub(crate) fn io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io {
            operation,
            path: path.to_owned(),
            source: Arc::new(source),
        }
    }

    /// The error for requests that arrive after the failure `first`.
    pub(crate) fn poisoned(first: &Self) -> Self {
        match first {
            Self::Poisoned { .. } | Self::Closed => first.clone(),
            first => Self::Poisoned {
                first: Arc::new(first.clone()),
            },
        }
    }
}

fn at_index(index: Option<Index>) -> String {
    index.map_or(String::new(), |index| {
        format!(" (entries from index {index} on)")
    })
}

/// What is wrong with a segment file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Corruption {
    #[error("the file's header is unreadable")]
    InvalidHeader,
    #[error("the file has {found} bytes, expected {expected}")]
    WrongLength { expected: u64, found: u64 },
    #[error("the header says that this is segment {0}: the file was renamed or copied")]
    WrongSegmentNumber(u64),
    #[error("the header says that the log begins at index {first}, but ends before index {next}")]
    ReversedRange { first: Index, next: Index },
    /// A segment number is missing between the others.
    #[error("the file is missing")]
    MissingFile,
    #[error("the segment does not continue the one before it")]
    BrokenSegmentChain,
    /// Both batches are valid, but one between them is missing.
    #[error("a batch does not continue the one before it")]
    BrokenBatchChain,
    #[error("a batch is corrupt, although the batch at byte {later} says that it was durable")]
    CorruptDurableBatch { later: u64 },
    #[error("the segment has no seal, although the next segment contains data")]
    Unsealed,
    #[error("the file has only {0} bytes, which is less than any segment")]
    TooSmall(u64),
    #[error("the segment has no room for its seal")]
    NoRoomForSeal,
    /// The oldest segment is empty. Older segments are removed only after the next one repeats
    /// their votes and purge frontier.
    #[error("the oldest segment has no valid batch")]
    NoValidBatch,
    #[error("{0}")]
    InvalidRecords(&'static str),
    #[error("the entry's checksum is wrong")]
    EntryChecksum,
    #[error("the entry is in none of the files")]
    MissingEntry,
}
