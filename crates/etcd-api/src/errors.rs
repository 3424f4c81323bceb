//! etcd's errors. Clients compare their messages byte by byte.

use super::proto::rpc::Code;

/// An error with the gRPC code and the message that etcd has for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct EtcdError {
    pub code: Code,
    pub message: &'static str,
}

macro_rules! errors {
    ($($(#[$doc:meta])* $name:ident = $code:ident $message:literal;)+) => {$(
        $(#[$doc])*
        pub const $name: EtcdError = EtcdError { code: Code::$code, message: $message };
    )+};
}

errors! {
    /// An enumeration has an unknown number.
    UNKNOWN_OPTION = InvalidArgument "etcdserver: the request has an unknown option";
    /// A key is empty.
    EMPTY_KEY = InvalidArgument "etcdserver: key is not provided";
    /// `ignore_value` or `ignore_lease` for a missing key, and an empty operation of a transaction.
    NO_SUCH_KEY = InvalidArgument "etcdserver: key not found";
    /// `ignore_value` with a value.
    VALUE_GIVEN = InvalidArgument "etcdserver: value is provided";
    /// `ignore_lease` with a lease.
    LEASE_GIVEN = InvalidArgument "etcdserver: lease is provided";
    /// A list of a transaction is too long.
    TOO_MANY_OPERATIONS = InvalidArgument "etcdserver: too many operations in txn request";
    /// A transaction changes a key twice.
    DUPLICATE_KEY = InvalidArgument "etcdserver: duplicate key given in txn request";
    /// The password is not a valid token.
    BAD_PASSWORD = InvalidArgument "etcdserver: authentication failed, invalid user ID or password";
    /// The body, a key or a value.
    TOO_LARGE = InvalidArgument "etcdserver: request is too large";
    /// The changes since this revision are no longer kept.
    COMPACTED = OutOfRange "etcdserver: mvcc: required revision has been compacted";
    /// This revision does not exist yet.
    FUTURE_REVISION = OutOfRange "etcdserver: mvcc: required revision is a future revision";
    /// The client has chosen the id of another watch.
    DUPLICATE_WATCH = InvalidArgument "mvcc: duplicate watch ID provided on the WatchStream";
    /// The range of a watch ends before it begins.
    EMPTY_RANGE = InvalidArgument "mvcc: watcher range is empty";
    /// More than 9,000,000,000 seconds.
    TTL_TOO_LARGE = OutOfRange "etcdserver: too large lease TTL";
    /// The lease has expired, was revoked or never existed.
    LEASE_NOT_FOUND = NotFound "etcdserver: requested lease not found";
    /// Another lease has this id.
    LEASE_EXISTS = FailedPrecondition "etcdserver: lease already exists";
    /// This node needs no token.
    AUTH_NOT_ENABLED = FailedPrecondition "etcdserver: authentication is not enabled";
    /// No member has this id.
    MEMBER_NOT_FOUND = NotFound "etcdserver: member not found";
    /// Only the leader serves this call.
    NOT_LEADER = FailedPrecondition "etcdserver: not leader";
    /// The new leader is not a voter.
    BAD_TRANSFEREE = FailedPrecondition "etcdserver: bad leader transferee";
    /// No leader is known.
    NO_LEADER = Unavailable "etcdserver: no leader";
    /// The outcome of a write is not known.
    TIMED_OUT = Unavailable "etcdserver: request timed out";
    /// The node is shutting down.
    STOPPED = Unavailable "etcdserver: server stopped";
    /// The disk or the memory is full.
    NO_SPACE = ResourceExhausted "etcdserver: mvcc: database space exceeded";
    /// The token is missing or no longer valid.
    BAD_TOKEN = Unauthenticated "etcdserver: invalid auth token";
    /// The key of a waiting client is gone.
    SESSION_EXPIRED = Unknown "mutex: session is expired";
    /// A request does not name the winner of an election.
    NO_LEADER_KEY = Unknown "\"leader\" field must be provided";
    /// The key of the client is gone.
    ELECTION_NOT_LEADER = Unknown "election: not leader";
    /// No client takes part in the election.
    ELECTION_NO_LEADER = Unknown "election: no leader";
    /// A health check names a service.
    UNKNOWN_SERVICE = NotFound "unknown service";
    /// The token lacks a right.
    PERMISSION_DENIED = PermissionDenied "etcdserver: permission denied";
}
