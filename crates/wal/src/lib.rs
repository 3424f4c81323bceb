//! A segmented write-ahead log: appends bytes in order and reports when they are durable.
//!
//! `consensus` uses it through [`Handle`]. [`Writer`] is blocking code for one thread: it turns a
//! batch of requests into one write and one sync. In production [`thread`] runs the writer; in the
//! simulator a task runs the same code.
//!
//! ```text
//! Handle ── Request ──► Queue ──► Writer ── one write, one sync ──► segment file
//!   │  visible at once               │ callbacks, then what is durable now
//!   └────────────► View ◄────────────┘
//! ```
//!
//! # Invariants
//! - W1 `purged < first <= last`, and the purge frontier never goes back.
//! - W2 Indexes are consecutive: no gaps, and no entry is overwritten except after
//!   `truncate_after`.
//! - W3 After the first failed write or sync, nothing more is written, and every request fails with
//!   the same cause: the kernel may have dropped the pages that it could not write. A disk without
//!   space for the *next* segment is not such a failure: nothing was written yet, and the writer
//!   waits.
//! - W4 Each request is completed exactly once, and with `Ok` only after its bytes are durable.
//! - W5 A segment file gets its name only after its header is durable. Its length never changes.
//! - W6 The indexes inside a segment are consecutive.
//! - W7 An entry is dropped from memory only when it is durable and its position on disk is known.
//! - W8 Requests are queued in the order in which their changes become visible to readers.
//! - W9 The purge frontier is durable before a segment file is removed. The oldest file is removed
//!   first.
//! - W10 Everything that `open` found is durable before `open` returns. After a kill or a failed
//!   sync these bytes may be only in the page cache, but from now on they count as acknowledged.
//! - W11 to W14 are what the fuzzer checks: see `fuzzing.rs`.
//!
//! # Crash behaviour
//! The first bad batch of the last segment is a *torn tail* and is cut off. If a later batch says
//! that the bad one was durable, it is *corruption* instead, and the log refuses to open. One case
//! stays ambiguous, as in any log: the disk corrupts the last durable batch before anything was
//! written after it, and then the node crashes. To close this window, the writer adds a marker
//! 50 ms after the last batch and at every clean stop.
//!
//! Corruption is tolerated only in what the caller no longer needs ([`Options::covered`]).

mod error;
mod format;
#[cfg(any(test, feature = "test-util"))]
pub mod fuzzing;
mod inspect;
mod log_state;
mod recovery;
mod request;
mod scan;
mod segment;
pub mod thread;
mod view;
mod writer;

pub use error::{Corruption, WalError};
pub use inspect::{ReadOnlyLog, Report, SegmentReport, Verdict, inspect};
pub use recovery::{OpenedLog, RecoveryReport, open};
pub use request::{Callback, CommitHintBuffer, Queue, Request, Slot, SubmitError};
pub use scan::TornTail;
pub use segment::SpareLimit;
pub use view::{Bounds, ENTRY_MAX_BYTES, Handle, Log, LogEnd, OldFiles, Rotation, SLOT_MAX_BYTES};
pub use writer::Writer;

use std::time::Duration;

use bitacora_types::{ClusterId, Index, RaftId};

/// Smallest segment size, for tests.
pub const SEGMENT_MIN_BYTES: u64 = 8 * 1024;
/// Largest segment size. Offsets in a segment fit in 32 bits.
pub const SEGMENT_MAX_BYTES: u64 = 1 << 30;

/// How to open a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// Size of new segment files in bytes, a multiple of 4096. A larger entry gets a file of its
    /// own size. Existing files of another size stay in use.
    pub segment_size_bytes: u64,
    /// How many payload bytes of the newest entries to keep in memory. Entries that are not durable
    /// yet always stay in memory.
    pub cache_bytes: u64,
    /// The cluster that the log belongs to.
    pub cluster: ClusterId,
    /// The node that the log belongs to.
    pub node: RaftId,
    /// Random number from which the salts of the segments are computed.
    pub salt_seed: u64,
    /// Whether a missing log is an error.
    pub create_policy: CreatePolicy,
    /// The last entry of the caller's snapshot. Damage that loses no later entry, and not the vote,
    /// does not keep the log from opening: see [`Handle::has_unreadable_entries`].
    pub covered: Option<Index>,
}

/// Whether a missing log may be created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CreatePolicy {
    /// For a new node: an empty directory becomes an empty log.
    CreateIfMissing,
    /// For a node that has run before: an empty directory means that its votes are lost.
    MustExist,
}

impl Options {
    fn validate(&self) -> Result<(), WalError> {
        let size = self.segment_size_bytes;
        if !(SEGMENT_MIN_BYTES..=SEGMENT_MAX_BYTES).contains(&size) {
            return Err(WalError::InvalidOptions(
                "the segment size must be between 8 KiB and 1 GiB",
            ));
        }
        if !size.is_multiple_of(4096) {
            return Err(WalError::InvalidOptions(
                "the segment size must be a multiple of 4096 bytes",
            ));
        }
        Ok(())
    }

    /// The salt of a segment. It differs for each segment, and clients who write entries cannot
    /// know it.
    fn salt(&self, segment: u64) -> u64 {
        // The mixing function of SplitMix64.
        let mut mixed = self.salt_seed ^ segment.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }
}

/// One write and its sync, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncEvent {
    /// When the write began, on the clock that was given to [`open`].
    pub started: Duration,
    /// How long the write took, without the sync.
    pub write: Duration,
    /// How long the sync took.
    pub sync: Duration,
    /// The last durable index.
    pub upto: Option<Index>,
    /// Bytes written.
    pub bytes: u64,
    /// Number of requests that it completed.
    pub requests: usize,
    /// Number of entries that it made durable.
    pub entries: usize,
}

/// Receives events of the writer. Called on the writer's thread, so it must return quickly.
pub trait Observer: Send + Sync + 'static {
    /// A batch is durable.
    fn synced(&self, _synced: SyncEvent) {}
    /// The writer moved on to this segment.
    fn rolled(&self, _segment: u64) {}
    /// This segment was removed, or kept as a spare, after a purge.
    fn retired(&self, _segment: u64) {}
    /// No spare segment could be prepared ahead of time. The writer creates the next segment
    /// itself.
    fn spare_failed(&self, _error: &WalError) {}
    /// The current segment is full and the disk has no space for another one.
    fn waiting_for_space(&self, _error: &WalError) {}
    /// The log has stopped and accepts no more requests.
    fn failed(&self, _first: &WalError) {}
}

/// Runs the writer. Dropping it processes the queued requests and closes the log.
pub trait Driver: Send + Sync {
    /// If the log is waiting for space on a full disk, it fails now, so that its callers can
    /// return.
    fn stop_waiting_for_space(&self);

    /// Processes the queued requests and closes the log.
    ///
    /// # Errors
    /// The first disk failure, even if it happened earlier.
    fn close(self: Box<Self>) -> Result<(), WalError>;
}

/// Ignores all events.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoopObserver;

impl Observer for NoopObserver {}
