//! Errors of the store's operations, and what each of them means for a write.
//!
//! A failed precondition is an error here too, although the cluster has decided it (as an
//! `Outcome`). [`StoreError::outcome`] is the main promise of this project.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bitacora_admission::Exhausted;
pub use bitacora_api_types::{ErrorCode, Outcome as WriteOutcome};
use bitacora_consensus::error::ProposeError;
use bitacora_consensus::followers::ClockSkew;
use bitacora_os::clock::rfc3339;
use bitacora_state::command::Denied;
use bitacora_state::command::txn::TxnError;
use bitacora_state::{ReadError, RecordHeader};
use bitacora_types::{Index, JsonError, Key, LeaseId, NodeName, PrincipalName, TokenName};

use super::{DiskSpace, Receipt};

/// What to do after an unknown outcome, if the write has no `Idempotency-Key`.
pub const UNKNOWN_OUTCOME_ADVICE: &str = "Read the key before you send the write again. The write \
                                          may still be applied later. Only a write that already \
                                          had an Idempotency-Key can safely be sent again";

/// Why a store operation failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(
        "no leader was found in time. A majority of the nodes must be running and reach each \
         other; try again, or run bitacora doctor"
    )]
    NoLeader,
    #[error(
        "the leader cannot reach a majority of the nodes; start the missing nodes, or repair the \
         network between them"
    )]
    NoQuorum,
    #[error("this node does not lead; send the request to the leader")]
    NotLeader,
    #[error("this node is overloaded ({what}); wait a moment and try again")]
    Overloaded { what: &'static str },
    #[error("{0}; try again with fewer requests at a time. If this lasts, run `bitacora doctor`")]
    Exhausted(#[from] Exhausted),
    /// The disk of the leader, or the disks of too many other nodes, have too little space. Nothing
    /// was proposed.
    #[error(
        "not enough disk space: {shortage}. Free this much on the file system of the data \
         directory, but do not delete anything inside the data directory. Or delete keys, and give up \
         the history up to that delete, for good: bitacora discard --until INDEX. A discard alone frees \
         only what the history takes, which bitacora doctor shows. Writes then resume automatically"
    )]
    DiskFull { shortage: DiskShortage },
    /// Nothing was proposed.
    #[error(
        "the index of keys has reached {max} bytes, a quarter of memory_max_bytes. \
         Delete keys: then writes resume automatically. Or give the nodes more memory"
    )]
    StateFull { max: u64 },
    #[error("{0}. Nothing was written")]
    TxnFailed(TxnError),
    #[error(
        "the value of {:?} must be JSON, but does not parse: {reason}. Nothing was written. \
         Correct it. If the key should hold something other than JSON, name that type: \
         --content-type text/plain, the header Content-Type, or content_type in a transaction",
        .key.to_string_lossy()
    )]
    NotJson { key: Key, reason: JsonError },
    #[error("{0}")]
    PermissionDenied(Denied),
    #[error("there is no token {0}; `bitacora token list` shows all")]
    NoSuchToken(PrincipalName),
    #[error(
        "{0} is declared in credentials_file, and does not expire. To rotate it, write the output \
         of `bitacora token generate` into its token_file on all nodes"
    )]
    DeclaredToken(TokenName),
    #[error(
        "the token {0} was rotated, possibly by somebody else, so several tokens have this name. \
         Replace them with `bitacora token rotate {0}`, or revoke them"
    )]
    RotatedToken(TokenName),
    #[error(
        "another write has used this Idempotency-Key. Nothing was written; use a new key for each \
         write, and the same one only to send a write again unchanged"
    )]
    WriteIdConflict,
    #[error(
        "an earlier attempt of this write may have been applied: since the first one, the cluster \
         has evicted idempotency keys. This request has not applied it. Read its \
         keys or the log to find out"
    )]
    WriteIdEvicted,
    #[error("the write was cancelled before it arrived. Nothing was written, and nothing will be")]
    WriteCancelled,
    #[error("this node is shutting down; send the request to another node")]
    ShuttingDown,
    #[error(
        "acks={wanted} is not possible: the cluster has {voters} voters, so use a number from \
         {quorum} (a majority) to {voters}"
    )]
    BadAcks {
        wanted: u64,
        quorum: usize,
        voters: usize,
    },
    #[error(
        "the write was proposed, but its outcome was not known in time: {reason}. \
         {UNKNOWN_OUTCOME_ADVICE}"
    )]
    OutcomeUnknown { reason: String },
    #[error(
        "the write is applied and on the disks of a majority, but not yet on all disks that \
         the request requires; do not send it again"
    )]
    AcksMissing {
        /// The voters that have it so far.
        receipt: Box<Receipt>,
    },
    #[error(
        "the read could not be confirmed in time: {reason}; try again, or use consistency=stale if \
         old data is good enough"
    )]
    ReadTimeout { reason: String },
    #[error(
        "this node has not applied index {wanted} yet (last applied: {}); try another node, or use \
         a longer timeout=",
        .applied.map_or_else(|| "none".to_owned(), |applied| applied.to_string())
    )]
    Behind {
        wanted: Index,
        applied: Option<Index>,
    },
    #[error(
        "this node is {entries} entries behind the leader; try another node, or use \
         consistency=stale if old data is good enough"
    )]
    Lagging { entries: u64, read_index: Index },
    /// This node is fenced.
    #[error(
        "this node's state is corrupt, so it serves no data; send the request to another node, \
         and run bitacora doctor"
    )]
    Diverged,
    /// No majority decides between the state of this node and that of another one.
    #[error(
        "this node's state differs from that of another node, and may be wrong; run bitacora \
         doctor. consistency=stale (--stale) takes a backup anyway"
    )]
    Disputed,
    #[error("this node has not received the data of its cluster yet; try another node")]
    NoData,
    /// This node's data is too old for a client that follows the log. `age` is `None` if the node
    /// has not been up to date since its start.
    #[error(
        "the data of this node is {}: the node is cut off or behind, or there is no leader. Follow \
         the log on another node",
        .age.map_or_else(|| "of unknown age".to_owned(), |age| format!("{} ms old", age.as_millis()))
    )]
    Stale { age: Option<Duration> },
    #[error(
        "the precondition does not hold: {}. Nothing was written; read the key before you \
         try again",
        describe_last_change(.actual.as_ref())
    )]
    PreconditionFailed {
        /// The index of the last change; `None` if the key does not exist.
        actual: Option<Index>,
    },
    #[error("there is no lease {0}; it has expired or was revoked, and its keys are gone")]
    NoSuchLease(LeaseId),
    #[error(
        "{} has the lock. To wait longer, use a longer timeout=, or retry. With lease= you keep \
         your position in the queue",
        .holder.to_string_lossy()
    )]
    LockHeld { holder: Key },
    #[error("there is no such key")]
    KeyNotFound,
    #[error(
        "there is no record {0}, or the token may not read it; `bitacora log` shows the indexes"
    )]
    RecordNotFound(Index),
    #[error("record {0} also has keys that the token may not read; use one that may")]
    RecordPartlyHidden(Index),
    #[error("no key was changed. Index {0} cannot be undone: {1}")]
    Undo(Index, UndoError),
    #[error(
        "the complete history begins at index {first}{}. Use a later index or time; a watch with state=true \
         sends the current keys first. Before it, only the last changes of each key may be left, which \
         bitacora log KEY or --prefix lists. They can be undone, and keys that are named can be read \
         or rolled back at their indexes",
        .first_unix_ms.map(|unix_ms| format!(", at {}", rfc3339(unix_ms))).unwrap_or_default()
    )]
    Compacted {
        first: Index,
        first_unix_ms: Option<u64>,
    },
    #[error(
        "an administrator has erased the values that {:?} had before index {first}, and this request \
         needs one of them. Use a later index, or leave that key out, as with --exclude",
        .key.to_string_lossy()
    )]
    Erased { key: Key, first: Index },
    #[error(
        "the entries from index {first} on were lost: the cluster was restored without them, at index \
         {restore}. Read from an index before or after them; a watch with state=true sends the \
         current keys first"
    )]
    Lost { first: Index, restore: Index },
    #[error(
        "a leader's clock was wrong, so the records from index {first} to {last} may be before or \
         after this time. Choose an index instead: bitacora log --since {first} --until {last}"
    )]
    AmbiguousTime { first: Index, last: Index },
    #[error(
        "{0}, so an age has no certain index. Give a time or an index instead, which bitacora log \
         shows. To find the wrong clock, run bitacora doctor"
    )]
    AmbiguousAge(ClockSkew),
    #[error(
        "{0}. The node repairs it if another member has it: try again, or ask another node. \
         Otherwise delete the key, or overwrite it with exact=true, and run bitacora doctor"
    )]
    Damaged(ReadError),
    /// A bug or a failing disk.
    #[error("internal error: {reason}. Check this node's log output")]
    Internal { reason: String },
}

/// Why a record cannot be undone.
#[derive(Debug, thiserror::Error)]
pub enum UndoError {
    #[error("it has changed no key, and only changes of keys can be undone")]
    NoChanges,
    #[error("{} has undone it already, at index {}", .0.author.as_str(), .0.position.index)]
    Undone(Arc<RecordHeader>),
    #[error(
        "{} has changed {:?} since, at index {} ({}). Undo the later writes first, or roll back. \
         {rollback}",
        .by.author.as_str(), .key.to_string_lossy(), .by.position.index, rfc3339(.by.wall_unix_ms)
    )]
    Changed {
        key: Key,
        by: Arc<RecordHeader>,
        rollback: String,
    },
    #[error("{:?} {why}. A rollback skips this key, and can put back others. {rollback}", .key.to_string_lossy())]
    Leased {
        key: Key,
        why: LeaseConflict,
        rollback: String,
    },
    #[error(
        "one transaction has at most {max_keys} keys and {max_bytes} bytes, but a rollback works in \
         batches. {rollback}"
    )]
    TooLarge {
        max_keys: usize,
        max_bytes: u64,
        rollback: String,
    },
    #[error("one of its keys has changed meanwhile, or an earlier attempt was refused")]
    Rejected,
}

/// Why the lease of a key prevents an undo.
#[derive(Debug, thiserror::Error)]
pub enum LeaseConflict {
    #[error("had lease {0}, which has ended")]
    Ended(LeaseId),
    #[error("would move from lease {from} to lease {to}")]
    Moved { from: LeaseId, to: LeaseId },
    #[error("is a place in the queue of a lock")]
    Lock,
}

/// The nodes that have too little disk space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskShortage(pub Arc<[(NodeName, DiskSpace)]>);

impl fmt::Display for DiskShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (node, disk)) in self.0.iter().enumerate() {
            let comma = if position == 0 { "" } else { ", " };
            let free = mib(disk.free);
            let reserve = mib(disk.reserve);
            let missing = mib(disk.bytes_to_free());
            write!(
                f,
                "{comma}{node} has {free} MiB free and needs {missing} MiB more ({reserve} MiB are \
                 reserved for elections and snapshots)"
            )?;
        }
        Ok(())
    }
}

/// Rounds up, so that a shortage is never shown as 0.
const fn mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

fn describe_last_change(index: Option<&Index>) -> String {
    match index {
        Some(index) => format!("the key was last changed at index {index}"),
        None => "the key does not exist".to_owned(),
    }
}

impl From<ProposeError> for StoreError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::DiskFull(node, space) => Self::DiskFull {
                shortage: DiskShortage([(node, space)].into()),
            },
            ProposeError::NotProposed(_) => Self::NotLeader,
            ProposeError::Unknown(reason) | ProposeError::Stopped(reason) => {
                Self::OutcomeUnknown { reason }
            }
        }
    }
}

impl From<ReadError> for StoreError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Compacted {
                complete_from,
                oldest_unix_ms,
            } => Self::Compacted {
                first: complete_from,
                first_unix_ms: oldest_unix_ms,
            },
            ReadError::Erased { key, values_end } => Self::Erased {
                key,
                first: values_end,
            },
            ReadError::Lost { first, restore } => Self::Lost { first, restore },
            ReadError::AmbiguousTime { first, last } => Self::AmbiguousTime { first, last },
            ReadError::Damaged(_) => Self::Damaged(error),
            ReadError::Removed => Self::Overloaded {
                what: "it has pruned old values that this read needs",
            },
            ReadError::NotCached => Self::Internal {
                reason: error.to_string(),
            },
        }
    }
}

/// What an error means for the client.
struct Classification {
    code: ErrorCode,
    outcome: WriteOutcome,
    retry_after: Option<Duration>,
}

impl Classification {
    /// An error without a suggested time for a retry.
    const fn new(code: ErrorCode, outcome: WriteOutcome) -> Self {
        Self {
            code,
            outcome,
            retry_after: None,
        }
    }
}

/// Nothing was written, and no time for a retry is suggested.
const fn not_applied(code: ErrorCode) -> Classification {
    Classification::new(code, WriteOutcome::NotApplied)
}

/// Nothing was written, and the client should try again after this time.
const fn retry_after_ms(code: ErrorCode, delay_ms: u64) -> Classification {
    Classification {
        retry_after: Some(Duration::from_millis(delay_ms)),
        ..not_applied(code)
    }
}

impl StoreError {
    const fn classify(&self) -> Classification {
        match self {
            Self::NoLeader => retry_after_ms(ErrorCode::NoLeader, 1000),
            Self::NoQuorum => retry_after_ms(ErrorCode::NoQuorum, 1000),
            Self::NotLeader => retry_after_ms(ErrorCode::NotLeader, 1000),
            Self::ShuttingDown => retry_after_ms(ErrorCode::ShuttingDown, 1000),
            Self::Overloaded { .. } | Self::Exhausted(_) => {
                retry_after_ms(ErrorCode::Overloaded, 100)
            }
            Self::StateFull { .. } => retry_after_ms(ErrorCode::StateFull, 5000),
            Self::DiskFull { .. } => retry_after_ms(ErrorCode::DiskFull, 5000),
            Self::TxnFailed(TxnError::NoSuchLease(_)) | Self::NoSuchLease(_) => {
                not_applied(ErrorCode::LeaseNotFound)
            }
            Self::TxnFailed(TxnError::NoSuchKey(_)) | Self::KeyNotFound => {
                not_applied(ErrorCode::KeyNotFound)
            }
            Self::TxnFailed(TxnError::NotJson(_)) | Self::NotJson { .. } => {
                not_applied(ErrorCode::NotJson)
            }
            Self::TxnFailed(_) => not_applied(ErrorCode::TxnFailed),
            Self::PermissionDenied(Denied::ExpiredOrRevoked) => {
                not_applied(ErrorCode::Unauthenticated)
            }
            Self::PermissionDenied(_) | Self::RecordPartlyHidden(_) => {
                not_applied(ErrorCode::PermissionDenied)
            }
            Self::NoSuchToken(_) => not_applied(ErrorCode::TokenNotFound),
            Self::DeclaredToken(_) | Self::RotatedToken(_) => not_applied(ErrorCode::ChangeRefused),
            Self::WriteIdConflict => not_applied(ErrorCode::IdempotencyKeyReused),
            Self::WriteIdEvicted => {
                Classification::new(ErrorCode::IdempotencyKeyEvicted, WriteOutcome::Unknown)
            }
            Self::WriteCancelled => not_applied(ErrorCode::WriteCancelled),
            Self::Damaged(_) => retry_after_ms(ErrorCode::DataDamaged, 1000),
            Self::Lagging { .. }
            | Self::Stale { .. }
            | Self::NoData
            | Self::Diverged
            | Self::Disputed => retry_after_ms(ErrorCode::NotReady, 1000),
            Self::BadAcks { .. } => not_applied(ErrorCode::BadAcks),
            Self::PreconditionFailed { .. } => not_applied(ErrorCode::PreconditionFailed),
            Self::LockHeld { .. } => not_applied(ErrorCode::LockHeld),
            Self::RecordNotFound(_) => not_applied(ErrorCode::RecordNotFound),
            Self::Undo(..) => not_applied(ErrorCode::UndoRefused),
            Self::AmbiguousTime { .. } | Self::AmbiguousAge(_) => {
                not_applied(ErrorCode::AmbiguousTime)
            }
            Self::Compacted { .. } | Self::Erased { .. } | Self::Lost { .. } => {
                not_applied(ErrorCode::Compacted)
            }
            Self::ReadTimeout { .. } | Self::Behind { .. } => not_applied(ErrorCode::Timeout),
            Self::OutcomeUnknown { .. } => {
                Classification::new(ErrorCode::Timeout, WriteOutcome::Unknown)
            }
            Self::AcksMissing { .. } => {
                Classification::new(ErrorCode::Timeout, WriteOutcome::Applied)
            }
            Self::Internal { .. } => {
                Classification::new(ErrorCode::Internal, WriteOutcome::Unknown)
            }
        }
    }

    /// The machine-readable reason.
    pub const fn code(&self) -> ErrorCode {
        self.classify().code
    }

    /// The outcome of the write, if the request was one.
    pub const fn outcome(&self) -> WriteOutcome {
        self.classify().outcome
    }

    /// How long the client should wait before it tries again.
    pub fn retry_after(&self) -> Option<Duration> {
        self.classify().retry_after
    }
}
