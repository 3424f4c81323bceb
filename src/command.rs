//! The commands that a client can send to the cluster, and their outcomes.
//!
//! A [`Command`] is replicated inside a [`Proposal`]. On every node `state` applies it and returns
//! an [`Outcome`]. A rejection is not an error but an outcome: every node comes to the same one.

mod codec;
mod rights;
mod token;
pub mod txn;

pub use self::codec::{
    DecodeError, command_hash, decode_outcome, decode_proposal, decode_token, encode_outcome,
    encode_proposal, encode_token,
};
pub use self::rights::Denied;
pub use self::token::{By, EndReason, NewToken, TokenChange, TokenOutcome};

use self::txn::{Done, KeyRange, Txn, Undone};
use crate::types::{Index, Key, LeaseId, NodeName, Position, Value, WriteId};

/// Limits of the oldest format.
const OLDEST_KEY_MAX_BYTES: usize = 1024;
const OLDEST_VALUE_MAX_BYTES: usize = 512 << 10;

/// The format of entries and snapshots. A release that does not know a format refuses it, so a node
/// proposes a command only if all members know its format. Each release names the newest one that
/// it knows to the other members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Format(u8);

impl Format {
    /// All releases know it.
    pub const OLDEST: Self = Self(2);
    /// Has transactions, leases, and writes that can be sent again. Keys may be any bytes. Keys and
    /// values may be longer, and values have a content type.
    pub const TXNS: Self = Self(3);
    /// Has tokens, and entries that name the token of their request.
    pub const TOKENS: Self = Self(4);
    /// Has the compaction of the history, and operations that change a part of a key.
    pub const COMPACTION: Self = Self(5);
    /// Has [`txn::Step::Branch`]. From then on, a transaction may delete more keys, and its changes
    /// keep their order.
    pub const BRANCHES: Self = Self(6);
    /// The newest one that this release knows.
    pub const NEWEST: Self = Self::BRANCHES;

    /// Wraps the number. `None` if this release does not know the format.
    pub fn new(number: u8) -> Option<Self> {
        (Self::OLDEST.0..=Self::NEWEST.0).contains(&number).then_some(Self(number))
    }

    /// The number.
    pub const fn get(self) -> u8 {
        self.0
    }
}

impl Default for Format {
    fn default() -> Self {
        Self::OLDEST
    }
}

/// A command with the data that the leader adds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The leader's wall clock in milliseconds since 1970. For display only: no decision may depend
    /// on it.
    pub wall_unix_ms: u64,
    /// The node that appended the command to the log.
    pub origin: NodeName,
    /// The token of the client's request. `None`: a node has proposed the command by itself, or the
    /// request had no token. Then everything is allowed.
    pub by: Option<By>,
    /// The command.
    pub command: Command,
}

impl Proposal {
    /// The format that the cluster must have for this proposal.
    pub fn format(&self) -> Format {
        let of_token = if self.by.is_some() { Format::TOKENS } else { Format::OLDEST };
        self.command.format().max(of_token)
    }
}

/// A change that a client asks for. New commands may be added; existing ones never change their
/// meaning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// `POST /write`: sets all pairs together.
    Write {
        /// The pairs in the order of the request. If a key is repeated, its last value wins.
        pairs: Vec<(Key, Value)>,
    },
    /// Sets one key.
    Put {
        /// The key.
        key: Key,
        /// The new value.
        value: Value,
        /// The command changes nothing if this does not hold.
        precondition: Precondition,
        /// When the key is removed by itself.
        ends: Ends,
    },
    /// Removes one key.
    Delete {
        /// The key.
        key: Key,
        /// The command changes nothing if this does not hold.
        precondition: Precondition,
    },
    /// `POST /v1/batch`: applies all operations, or none if a precondition does not hold. All
    /// preconditions are checked against the state before the first operation.
    Batch {
        /// The operations in the order of the request.
        operations: Vec<Operation>,
    },
    /// `POST /v1/txn`.
    Txn(Txn),
    /// A write that is done only once, also if its client sends it several times.
    Once {
        /// Chosen by the client.
        id: WriteId,
        /// See [`Command::once`].
        command: Box<Command>,
    },
    /// Makes sure that a write which was not done yet never is.
    Cancel {
        /// The id of the write.
        id: WriteId,
    },
    /// From now on, the log may have commands of this format.
    Upgrade {
        /// All members know it.
        format: Format,
    },
    /// Creates or ends a token.
    Token(TokenChange),
}

/// How much more space the keys and values may need after a command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Growth {
    /// No more than before.
    #[default]
    None,
    /// A little more, until a lease ends.
    Leased,
    /// More.
    Lasting,
}

/// Maximum size of the value that others see of a client in line for a lock.
pub const LOCK_VALUE_MAX_BYTES: usize = 4 << 10;

impl Growth {
    /// That of a key with a lease.
    fn leased(value: &Value) -> Self {
        let is_small = value.as_bytes().len() <= LOCK_VALUE_MAX_BYTES;
        if is_small { Self::Leased } else { Self::Lasting }
    }
}

/// One change in a [`Command::Batch`], or in a line of `POST /v1/stream`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The key.
    pub key: Key,
    /// The new value; `None` deletes the key.
    pub value: Option<Value>,
    /// The operation is allowed only if this holds.
    pub precondition: Precondition,
}

impl Command {
    /// The format that the cluster must have for this command.
    pub fn format(&self) -> Format {
        let is_oldest = match self {
            Self::Txn(txn) => return txn.format(),
            Self::Once { command, .. } => return command.format().max(Format::TXNS),
            Self::Cancel { .. } => false,
            Self::Token(_) => return Format::TOKENS,
            Self::Upgrade { .. } => true,
            Self::Write { pairs } => pairs.iter().all(|(key, value)| is_oldest(key, Some(value))),
            Self::Put { key, value, ends, .. } => {
                *ends == Ends::Never && is_oldest(key, Some(value))
            }
            Self::Delete { key, .. } => is_oldest(key, None),
            Self::Batch { operations } => {
                operations.iter().all(|it| is_oldest(&it.key, it.value.as_ref()))
            }
        };
        if is_oldest { Format::OLDEST } else { Format::TXNS }
    }

    /// Removes the content types of the values, which the oldest format does not have.
    pub fn forget_content_types(&mut self) {
        let values: Vec<&mut Value> = match self {
            Self::Put { value, .. } => vec![value],
            Self::Batch { operations } => {
                operations.iter_mut().filter_map(|it| it.value.as_mut()).collect()
            }
            _ => Vec::new(),
        };
        for value in values {
            *value = value.untyped();
        }
    }
}

fn is_oldest(key: &Key, value: Option<&Value>) -> bool {
    let fits = |value: &Value| {
        value.content_type().is_empty() && value.as_bytes().len() <= OLDEST_VALUE_MAX_BYTES
    };
    key.as_bytes().len() <= OLDEST_KEY_MAX_BYTES
        && std::str::from_utf8(key.as_bytes()).is_ok()
        && value.is_none_or(fits)
}

impl Command {
    /// A client's write, with the id that the client gave it. A `Cancel` has its own.
    #[must_use]
    pub fn once(self, id: Option<WriteId>) -> Self {
        let Some(id) = id else { return self };
        match self {
            Self::Write { .. }
            | Self::Put { .. }
            | Self::Delete { .. }
            | Self::Batch { .. }
            | Self::Txn(_) => Self::Once { id, command: Box::new(self) },
            Self::Once { .. } | Self::Cancel { .. } | Self::Upgrade { .. } | Self::Token(_) => self,
        }
    }

    /// Whether the command sets or removes one of these keys, if its conditions hold. Keys that go
    /// with their lease do not count.
    pub fn writes(&self, keys: &KeyRange) -> bool {
        match self.inner() {
            Self::Write { pairs } => pairs.iter().any(|(key, _)| keys.contains(key)),
            Self::Put { key, .. } | Self::Delete { key, .. } => keys.contains(key),
            Self::Batch { operations } => operations.iter().any(|one| keys.contains(&one.key)),
            Self::Txn(txn) => txn.writes(keys),
            Self::Once { .. } | Self::Cancel { .. } | Self::Upgrade { .. } | Self::Token(_) => {
                false
            }
        }
    }

    /// How much space it may need.
    pub fn growth(&self) -> Growth {
        match self.inner() {
            Self::Put { ends: Ends::Never, .. }
            | Self::Write { .. }
            | Self::Once { .. }
            | Self::Token(TokenChange::Create(_)) => Growth::Lasting,
            Self::Put { value, .. } => Growth::leased(value),
            Self::Delete { .. }
            | Self::Upgrade { .. }
            | Self::Cancel { .. }
            | Self::Token(TokenChange::End { .. }) => Growth::None,
            Self::Batch { operations } if operations.iter().all(|it| it.value.is_none()) => {
                Growth::None
            }
            Self::Batch { .. } => Growth::Lasting,
            Self::Txn(txn) => txn.growth(),
        }
    }

    /// The command itself, without the id of its write.
    pub fn inner(&self) -> &Self {
        match self {
            Self::Once { command, .. } => command,
            command => command,
        }
    }
}

impl From<Operation> for Command {
    fn from(Operation { key, value, precondition }: Operation) -> Self {
        match value {
            Some(value) => Self::Put { key, value, precondition, ends: Ends::Never },
            None => Self::Delete { key, precondition },
        }
    }
}

/// When a key is removed by itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Ends {
    /// Only a client removes it.
    #[default]
    Never,
    /// When this lease ends.
    With(LeaseId),
    /// After this time, unless it is set again. It gets a lease of its own.
    After {
        /// In milliseconds.
        ttl_ms: u64,
    },
}

/// A condition on a key that must hold for the command to change it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Precondition {
    /// No condition.
    #[default]
    None,
    /// The key does not exist (`If-None-Match: *`).
    Absent,
    /// The key exists, with any value (`If-Match: *`).
    Present,
    /// The last change of the key was at this index (`If-Match: "42"`).
    ModifiedAt(Index),
}

/// The result of a command. It is the same on every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// `Write` was applied.
    Written {
        /// Number of pairs.
        pairs: u32,
    },
    /// `Put` set the key.
    Put {
        /// The index of the previous change; `None` if the key did not exist.
        previous: Option<Index>,
    },
    /// `Delete` removed the key, or the key did not exist.
    Deleted {
        /// The index of the last change; `None` if the key did not exist.
        previous: Option<Index>,
    },
    /// `Batch` was applied.
    Done {
        /// Number of operations.
        operations: u32,
    },
    /// `Txn` was done.
    Txn(Done),
    /// `Txn` could not be done. Nothing changed.
    Undone(Undone),
    /// A precondition did not hold. Nothing changed.
    Rejected {
        /// Position of the operation in the `Batch`, from 0. It is the first one whose precondition
        /// did not hold.
        operation: u32,
        /// The index of the key's last change; `None` if the key does not exist.
        actual: Option<Index>,
    },
    /// `Once` was done before.
    Repeated {
        /// The entry that did it.
        position: Position,
        /// Its outcome.
        outcome: Box<Outcome>,
    },
    /// The id of `Once` belongs to another write. Nothing changed.
    OtherWrite,
    /// The write was not done, and will not be.
    Cancelled,
    /// `Token` was applied.
    Token(TokenOutcome),
    /// The token of the request does not allow the command. Nothing changed.
    Denied(Denied),
    /// The entry has no command: it is the first entry of a new leader, or a change of the members.
    Nothing,
}
