//! The texts of etcd's errors. Clients compare them letter by letter.

/// A request is refused with this text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(pub &'static str);

/// Defines the texts, each with its code of gRPC.
macro_rules! texts {
    ($($(#[$about:meta])* $name:ident = $code:literal $text:literal;)+) => {
        $($(#[$about])* pub const $name: Refusal = Refusal($text);)+

        /// The code of gRPC that belongs to a text. A text of our own is about a wrong argument.
        pub fn code_of(text: &str) -> u8 {
            match text {
                $($text => $code,)+
                _ => 3,
            }
        }
    };
}

texts! {
    /// A key is empty.
    NO_KEY = 3 "etcdserver: key is not provided";
    /// `ignore_value` or `ignore_lease` for a missing key, and an empty operation of a transaction.
    NO_SUCH_KEY = 3 "etcdserver: key not found";
    /// `ignore_value` with a value.
    VALUE_GIVEN = 3 "etcdserver: value is provided";
    /// `ignore_lease` with a lease.
    LEASE_GIVEN = 3 "etcdserver: lease is provided";
    /// A list of a transaction is too long.
    TOO_MANY_OPERATIONS = 3 "etcdserver: too many operations in txn request";
    /// A transaction changes a key twice.
    DUPLICATE_KEY = 3 "etcdserver: duplicate key given in txn request";
    /// The password is not a valid token.
    BAD_PASSWORD = 3 "etcdserver: authentication failed, invalid user ID or password";
    /// The body, a key or a value.
    TOO_LARGE = 3 "etcdserver: request is too large";
    /// The changes since this revision are no longer kept.
    COMPACTED = 11 "etcdserver: mvcc: required revision has been compacted";
    /// This revision does not exist yet.
    FUTURE = 11 "etcdserver: mvcc: required revision is a future revision";
    /// The client has chosen the id of another watch.
    DUPLICATE_WATCH = 3 "mvcc: duplicate watch ID provided on the WatchStream";
    /// The range of a watch ends before it begins.
    EMPTY_RANGE = 3 "mvcc: watcher range is empty";
    /// Too many watches in a stream, or in all streams of a node.
    TOO_MANY_WATCHES = 8 "etcdserver: too many watches; use another stream, or another node";
    /// More than 9,000,000,000 seconds.
    TTL_TOO_LARGE = 11 "etcdserver: too large lease TTL";
    /// The lease has ended, or never was one.
    NO_LEASE = 5 "etcdserver: requested lease not found";
    /// Another lease has this id.
    LEASE_EXISTS = 9 "etcdserver: lease already exists";
    /// This node needs no token.
    NO_TOKENS = 9 "etcdserver: authentication is not enabled";
    /// No leader is known.
    NO_LEADER = 14 "etcdserver: no leader";
    /// The outcome of a write is not known.
    TIMED_OUT = 14 "etcdserver: request timed out";
    /// The node is shutting down.
    STOPPED = 14 "etcdserver: server stopped";
    /// The disk or the memory is full.
    NO_SPACE = 8 "etcdserver: mvcc: database space exceeded";
    /// The token is missing or no longer valid.
    BAD_TOKEN = 16 "etcdserver: invalid auth token";
    /// The key of a client in line is gone.
    SESSION_EXPIRED = 2 "mutex: session is expired";
    /// A request does not name the winner of an election.
    NO_LEADER_KEY = 2 "\"leader\" field must be provided";
    /// The key of the client is gone.
    NOT_ELECTED = 2 "election: not leader";
    /// No client takes part in the election.
    NOBODY_ELECTED = 2 "election: no leader";
    /// The token lacks a right.
    DENIED = 7 "etcdserver: permission denied";
}
