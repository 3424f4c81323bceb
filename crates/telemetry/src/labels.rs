//! The possible values of all labels, except the routes of the HTTP server (`endpoints`).

/// A label with a fixed set of values.
pub trait Label: Copy + Send + Sync + 'static {
    /// Name of the label.
    const NAME: &'static str;
    /// All values, in the order of [`Label::ordinal`].
    const ALL: &'static [Self];
    /// The value as text.
    fn as_str(self) -> &'static str;
    /// Position of the value in [`Label::ALL`].
    fn ordinal(self) -> usize;
}

macro_rules! label {
    ($(#[$doc:meta])* $label:literal $name:ident { $($variant:ident = $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum $name {
            $(#[doc = concat!("`", $text, "`")] $variant,)+
        }

        impl Label for $name {
            const NAME: &'static str = $label;
            const ALL: &'static [Self] = &[$(Self::$variant,)+];

            fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)+ }
            }

            fn ordinal(self) -> usize {
                self as usize
            }
        }
    };
}

label! { /// The status code of a response to a client.
"code" HttpStatus {
    Ok = "200", NoContent = "204", NotModified = "304", TemporaryRedirect = "307",
    BadRequest = "400", Unauthorized = "401", Forbidden = "403", NotFound = "404",
    MethodNotAllowed = "405", RequestTimeout = "408", Conflict = "409", Gone = "410",
    PreconditionFailed = "412", ContentTooLarge = "413", UnsupportedMediaType = "415",
    MisdirectedRequest = "421", UnprocessableContent = "422", TooManyRequests = "429",
    ClientClosedRequest = "499", InternalServerError = "500",
    ServiceUnavailable = "503", GatewayTimeout = "504", InsufficientStorage = "507",
    Other = "other",
} }
label! { /// The operation of a write.
"op" WriteOp { Write = "write", Put = "put", Delete = "delete", } }
label! { /// The result of a write.
"result" WriteResult {
    Ok = "ok", Rejected = "rejected", Invalid = "invalid", NotLeader = "not_leader",
    NoLeader = "no_leader", NoQuorum = "no_quorum", Overloaded = "overloaded",
    Timeout = "timeout", Unknown = "unknown", Internal = "internal",
} }
label! { /// A phase of a write. The phases follow each other.
"phase" WritePhase {
    Queue = "queue", Log = "log", Replicate = "replicate", Apply = "apply", Respond = "respond",
} }
label! { /// The role of a node.
"state" RaftState {
    Leader = "leader", Follower = "follower", Candidate = "candidate", Learner = "learner",
} }
label! { /// The result of an election for a candidate.
"result" ElectionResult { Won = "won", Lost = "lost", } }
label! { /// The response of this follower to entries.
"result" AppendResult {
    Success = "success", Conflict = "conflict", HigherVote = "higher_vote", Error = "error",
} }
label! { /// The role of a member.
"role" MemberRole { Voter = "voter", Learner = "learner", } }
label! { /// A group of files of a node.
"component" StorageComponent {
    Log = "log", Checkpoint = "checkpoint", Values = "values", History = "history",
        Quarantine = "quarantine",
} }
label! { /// An option that names a file with certificates.
"option" CertificateOption { TlsCert = "tls_cert", ClientCa = "client_ca", } }
label! { /// The level of a diagnostic event.
"level" EventLevel { Error = "error", Warn = "warn", Info = "info", } }
label! { /// The response of a follower to entries, as the leader sees it.
"result" AckResult {
    Success = "success", Conflict = "conflict", HigherVote = "higher_vote", Timeout = "timeout",
    Error = "error",
} }
label! { /// Why a heartbeat failed.
"reason" MissReason {
    Timeout = "timeout", Connect = "connect", Http = "http", HigherVote = "higher_vote",
} }
label! { /// An operation on a snapshot.
"op" SnapshotOp { Create = "create", Send = "send", Install = "install", } }
label! { /// Why a node restarts within its process.
"reason" RestartReason {
    MemoryExhausted = "memory_exhausted", SnapshotExceedsMemory = "snapshot_exceeds_memory",
    ApplyBlocked = "apply_blocked", LogPurge = "log_purge", LogDamaged = "log_damaged",
    Rejoin = "rejoin", ElectedWithLostEntries = "elected_with_lost_entries",
} }
label! { /// Success or failure.
"result" OkOrError { Ok = "ok", Error = "error", } }
label! { /// The consistency of a read.
"consistency" ReadConsistency { Linearizable = "linearizable", Stale = "stale", } }
label! { /// The result of a read.
"result" ReadResult { Ok = "ok", NotFound = "not_found", Error = "error", } }
label! { /// An injected fault that lasts for some time. A crash does not.
"kind" TimedFault {
    Disconnect = "disconnect", Pause = "pause", SlowDisk = "slow-disk", SlowPeer = "slow-peer",
    Drop = "drop", Panic = "panic",
} }
label! { /// A resource that tenants share.
"resource" Resource {
    Memory = "memory", Sockets = "sockets", Work = "work", Scans = "scans",
    ProcessMemory = "process_memory",
} }
label! { /// Why a message from another node was refused.
"reason" RefusedReason {
    WrongCluster = "wrong_cluster", WrongNode = "wrong_node", Malformed = "malformed",
} }

impl HttpStatus {
    /// The value for this status code.
    pub fn from_code(code: u16) -> Self {
        let mut all = Self::ALL.iter().copied();
        all.find(|status| status.as_str().parse() == Ok(code))
            .unwrap_or(Self::Other)
    }
}

impl OkOrError {
    /// `Ok` or `Error`, like the result.
    pub fn from_result<T, E>(result: &Result<T, E>) -> Self {
        if result.is_ok() {
            Self::Ok
        } else {
            Self::Error
        }
    }
}
