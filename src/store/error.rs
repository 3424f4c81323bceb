//! Errors of the store's operations, and what each of them means for a write.
//!
//! A failed precondition is an error here too, although the cluster has decided it (as an
//! `Outcome`). [`StoreError::outcome`] is the main promise of this project.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bitacora_admission::Exhausted;
pub use bitacora_api::Outcome as WriteOutcome;
use bitacora_consensus::error::ProposeError;
use bitacora_consensus::followers::ClockSkew;
use bitacora_os::clock::rfc3339;
use bitacora_state::ReadError;
use bitacora_state::command::Denied;
use bitacora_state::command::txn::TxnError;
use bitacora_types::{Index, Key, LeaseId, NodeName, PrincipalName, TokenName};

use super::{DiskSpace, Receipt, UndoError};

/// Whether a response to a write with an `Idempotency-Key` comes from the log, so that each leader
/// gives the same one. Any other response says nothing about an earlier attempt.
pub const fn is_definitive_status(status: u16) -> bool {
    matches!(status, 200..300 | 404 | 409 | 412 | 422)
}

/// Defines the error codes of the API: HTTP status, word and title. `docs/reference/api.md` lists
/// them. A refusal before the log needs a status that is not definitive ([`is_definitive_status`]),
/// such as 503.
macro_rules! error_codes {
    ($($code:ident = $status:literal $word:literal $title:literal;)+) => {
        /// An error code of the API.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ErrorCode { $(#[doc = $title] $code,)+ }

        impl ErrorCode {
            /// All codes.
            pub const ALL: &[Self] = &[$(Self::$code,)+];

            const fn row(self) -> (u16, &'static str, &'static str) {
                match self { $(Self::$code => ($status, $word, $title),)+ }
            }

            /// The HTTP status.
            pub const fn status(self) -> u16 {
                self.row().0
            }

            /// The word in the API.
            pub const fn as_str(self) -> &'static str {
                self.row().1
            }

            /// The code with this word.
            pub fn from_name(word: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|code| code.as_str() == word)
            }

            /// The title. It is the same for all errors with this code.
            pub const fn title(self) -> &'static str {
                self.row().2
            }
        }
    };
}

error_codes! {
    AmbiguousTime = 409 "ambiguous_time" "A clock was wrong, so this time has no certain index";
    BadAcks = 400 "bad_acks" "This value of acks= is not possible";
    BadFault = 400 "bad_fault" "The request for a fault is not valid";
    BadJson = 400 "bad_json" "The body is not the expected JSON";
    BadKey = 400 "bad_key" "The key is not valid";
    BadParameter = 400 "bad_parameter" "A parameter is not valid";
    BadPeerMessage = 400 "bad_peer_message" "The message between nodes is not valid";
    BadRequest = 400 "bad_request" "The request cannot be read";
    BodyTimeout = 408 "body_timeout" "The body did not arrive in time";
    BodyTooLarge = 413 "body_too_large" "The body is too large";
    ChangeInProgress = 409 "change_in_progress" "Another change is in progress";
    ChangeRefused = 409 "change_refused" "The change is refused";
    Compacted = 410 "compacted" "The changes since this index are no longer kept";
    CrossOrigin = 403 "cross_origin" "A web page of another origin may not do this";
    DataDamaged = 503 "data_damaged" "The data is damaged on this node's disk";
    DiskFull = 507 "disk_full" "Not enough disk space";
    FaultsDisabled = 403 "faults_disabled" "Fault injection is disabled";
    IdempotencyKeyReused = 422 "idempotency_key_reused" "The Idempotency-Key belongs to another write";
    Internal = 500 "internal" "Internal error";
    KeyNotFound = 404 "key_not_found" "There is no such key";
    KeyTooLarge = 413 "key_too_large" "The key is too large";
    LeaseNotFound = 404 "lease_not_found" "There is no such lease";
    LockHeld = 409 "lock_held" "Other clients have the lock";
    MemberNotFound = 404 "member_not_found" "There is no such member";
    MethodNotAllowed = 405 "method_not_allowed" "The route does not support this method";
    NoLeader = 503 "no_leader" "No leader";
    NoQuorum = 503 "no_quorum" "No majority";
    NotAnObject = 400 "not_an_object" "The body is not a JSON object";
    NotFollower = 403 "not_follower" "This node is the leader";
    NotLeader = 307 "not_leader" "Another node leads";
    NotReady = 503 "not_ready" "This node is not ready";
    NotUpgraded = 503 "not_upgraded" "Not all nodes support this request";
    Overloaded = 503 "overloaded" "The node is overloaded";
    PermissionDenied = 403 "permission_denied" "The token does not allow this";
    PreconditionFailed = 412 "precondition_failed" "The precondition does not hold";
    RecordNotFound = 404 "record_not_found" "There is no such record";
    RouteNotFound = 404 "route_not_found" "There is no such route";
    ShuttingDown = 503 "shutting_down" "This node is shutting down";
    StateFull = 507 "state_full" "The state is full";
    Timeout = 504 "timeout" "No response in time";
    TlsRequired = 400 "tls_required" "This node requires TLS";
    TokenExists = 409 "token_exists" "There is a token with this name";
    TokenNotFound = 404 "token_not_found" "There is no such token";
    TxnFailed = 409 "txn_failed" "The transaction failed";
    Unauthenticated = 401 "unauthenticated" "A valid token is needed";
    UndoRefused = 409 "undo_refused" "The write cannot be undone";
    UnknownHost = 421 "unknown_host" "The node does not know this host name";
    UnsupportedEncoding = 415 "unsupported_encoding" "The body must not be compressed";
    ValueTooLarge = 413 "value_too_large" "The value is too large";
    WriteCancelled = 409 "write_cancelled" "The write was cancelled";
    WriteNotFound = 404 "write_not_found" "No such write is known";
    WrongCluster = 421 "wrong_cluster" "The message is for another cluster";
    WrongNode = 421 "wrong_node" "The message is for another node";
}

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
    /// Nothing was proposed.
    #[error(
        "this request needs the current release on all nodes.{}{}",
        list(" These run an older one: ", .old, "; upgrade them, then try again."),
        list(" The release of these is not known yet: ", .unknown, "; start them, then try again."),
    )]
    NotUpgraded {
        old: Vec<NodeName>,
        unknown: Vec<NodeName>,
    },
    #[error("{0}. Nothing was written")]
    TxnFailed(TxnError),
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
        "another write has used this Idempotency-Key. Nothing was written; use a new key for each \
         write, and the same one only to send a write again unchanged"
    )]
    WriteIdConflict,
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
    Lagging { entries: u64 },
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
    /// This node's data is too old for a client that follows the log.
    #[error(
        "the data of this node is {} ms old: the node is cut off or behind, or there is no \
         leader. Follow the log on another node",
        .age.as_millis()
    )]
    Stale { age: Duration },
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
        "the history begins at index {first}{}. Older values are only in backups. \
         Read from a later index; a watch with state=true sends the current keys first",
        .first_unix_ms.map(|unix_ms| format!(", at {}", rfc3339(unix_ms))).unwrap_or_default()
    )]
    Compacted {
        first: Index,
        first_unix_ms: Option<u64>,
    },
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
         Otherwise overwrite or delete the key, and run bitacora doctor"
    )]
    Damaged(ReadError),
    /// A bug or a failing disk.
    #[error("internal error: {reason}. Check this node's log output")]
    Internal { reason: String },
}

/// The nodes that have too little disk space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskShortage(pub Arc<[(NodeName, DiskSpace)]>);

impl fmt::Display for DiskShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (node, disk)) in self.0.iter().enumerate() {
            let comma = if position == 0 { "" } else { ", " };
            let [free, reserve, missing] = [disk.free, disk.reserve, disk.bytes_to_free()].map(mib);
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

/// The names between two texts; nothing if there are none.
fn list(before: &str, names: &[NodeName], after: &str) -> String {
    let names: Vec<_> = names.iter().map(NodeName::as_str).collect();
    if names.is_empty() {
        String::new()
    } else {
        format!("{before}{}{after}", names.join(", "))
    }
}

fn describe_last_change(index: Option<&Index>) -> String {
    index.map_or_else(
        || "the key does not exist".to_owned(),
        |i| format!("the key was last changed at index {i}"),
    )
}

impl From<ProposeError> for StoreError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::DiskFull(node, space) => Self::DiskFull {
                shortage: DiskShortage([(node, space)].into()),
            },
            ProposeError::NotProposed(_) => Self::NotLeader,
            ProposeError::NotUpgraded {
                outdated: old,
                unresponsive: unknown,
            } => Self::NotUpgraded { old, unknown },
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

impl StoreError {
    /// The code, the outcome of the write, and after how many milliseconds to try again.
    const fn classify(&self) -> (ErrorCode, WriteOutcome, Option<u64>) {
        use WriteOutcome::{Applied, NotApplied, Unknown};
        match self {
            Self::NoLeader => (ErrorCode::NoLeader, NotApplied, Some(1000)),
            Self::NoQuorum => (ErrorCode::NoQuorum, NotApplied, Some(1000)),
            Self::NotLeader => (ErrorCode::NotLeader, NotApplied, Some(1000)),
            Self::ShuttingDown => (ErrorCode::ShuttingDown, NotApplied, Some(1000)),
            Self::Overloaded { .. } | Self::Exhausted(_) => {
                (ErrorCode::Overloaded, NotApplied, Some(100))
            }
            Self::StateFull { .. } => (ErrorCode::StateFull, NotApplied, Some(5000)),
            Self::DiskFull { .. } => (ErrorCode::DiskFull, NotApplied, Some(5000)),
            Self::NotUpgraded { .. } => (ErrorCode::NotUpgraded, NotApplied, Some(5000)),
            Self::TxnFailed(TxnError::NoSuchLease(_)) | Self::NoSuchLease(_) => {
                (ErrorCode::LeaseNotFound, NotApplied, None)
            }
            Self::TxnFailed(TxnError::NoSuchKey(_)) | Self::KeyNotFound => {
                (ErrorCode::KeyNotFound, NotApplied, None)
            }
            Self::TxnFailed(_) => (ErrorCode::TxnFailed, NotApplied, None),
            Self::PermissionDenied(Denied::ExpiredOrRevoked) => {
                (ErrorCode::Unauthenticated, NotApplied, None)
            }
            Self::PermissionDenied(_) | Self::RecordPartlyHidden(_) => {
                (ErrorCode::PermissionDenied, NotApplied, None)
            }
            Self::NoSuchToken(_) => (ErrorCode::TokenNotFound, NotApplied, None),
            Self::DeclaredToken(_) => (ErrorCode::ChangeRefused, NotApplied, None),
            Self::WriteIdConflict => (ErrorCode::IdempotencyKeyReused, NotApplied, None),
            Self::WriteCancelled => (ErrorCode::WriteCancelled, NotApplied, None),
            Self::Damaged(_) => (ErrorCode::DataDamaged, NotApplied, Some(1000)),
            Self::Stale { .. } => (ErrorCode::NotReady, NotApplied, None),
            Self::Lagging { .. } | Self::Diverged | Self::Disputed => {
                (ErrorCode::NotReady, NotApplied, Some(1000))
            }
            Self::BadAcks { .. } => (ErrorCode::BadAcks, NotApplied, None),
            Self::PreconditionFailed { .. } => (ErrorCode::PreconditionFailed, NotApplied, None),
            Self::LockHeld { .. } => (ErrorCode::LockHeld, NotApplied, None),
            Self::RecordNotFound(_) => (ErrorCode::RecordNotFound, NotApplied, None),
            Self::Undo(..) => (ErrorCode::UndoRefused, NotApplied, None),
            Self::AmbiguousTime { .. } | Self::AmbiguousAge(_) => {
                (ErrorCode::AmbiguousTime, NotApplied, None)
            }
            Self::Compacted { .. } | Self::Lost { .. } => (ErrorCode::Compacted, NotApplied, None),
            Self::ReadTimeout { .. } | Self::Behind { .. } => {
                (ErrorCode::Timeout, NotApplied, None)
            }
            Self::OutcomeUnknown { .. } => (ErrorCode::Timeout, Unknown, None),
            Self::AcksMissing { .. } => (ErrorCode::Timeout, Applied, None),
            Self::Internal { .. } => (ErrorCode::Internal, Unknown, None),
        }
    }

    /// The machine-readable reason.
    pub const fn code(&self) -> ErrorCode {
        self.classify().0
    }

    /// The outcome of the write, if the request was one.
    pub const fn outcome(&self) -> WriteOutcome {
        self.classify().1
    }

    /// How long the client should wait before it tries again.
    pub fn retry_after(&self) -> Option<Duration> {
        self.classify().2.map(Duration::from_millis)
    }
}
