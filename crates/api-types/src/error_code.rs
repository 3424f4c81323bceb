//! The error codes, each with its HTTP status and its title. `docs/reference/api.md` lists them.

use crate::string_enum::string_enum;

macro_rules! error_codes {
    ($($code:ident = $status:literal $name:literal $title:literal;)+) => {
        string_enum! {
            /// The kind of an error.
            ErrorCode { $($code = $name,)+ }
        }

        impl ErrorCode {
            /// The HTTP status.
            pub const fn status(self) -> u16 {
                match self {
                    $(Self::$code => $status,)+
                    Self::Unknown => 500,
                }
            }

            /// The title. It is the same for all errors with this code.
            pub const fn title(self) -> &'static str {
                match self {
                    $(Self::$code => $title,)+
                    Self::Unknown => "An error that this release does not know",
                }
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
    Compacted = 410 "compacted" "The history no longer has this";
    CrossOrigin = 403 "cross_origin" "A web page of another origin may not do this";
    DataDamaged = 503 "data_damaged" "The data is damaged on this node's disk";
    DiskFull = 507 "disk_full" "Not enough disk space";
    FaultsDisabled = 403 "faults_disabled" "Fault injection is disabled";
    IdempotencyKeyEvicted = 410 "idempotency_key_evicted" "The cluster may have forgotten this write";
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
    NotJson = 400 "not_json" "The value is not JSON";
    NotLeader = 307 "not_leader" "Another node leads";
    NotReady = 503 "not_ready" "This node is not ready";
    OtherHistory = 410 "other_history" "The index belongs to another cluster";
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
