//! The commands that a client can send to the cluster, and their outcomes.
//!
//! A [`Command`] is replicated inside a [`Proposal`]. On every node `state` applies it and returns
//! an [`Outcome`]. A rejection is not an error but an outcome: every node comes to the same one.

mod codec;
mod expiry;
mod growth;
mod outcome;
mod rights;
mod token;
pub mod txn;
mod typing;

pub use self::codec::{
    DecodeError, command_hash, decode_outcome, decode_proposal, encode_outcome, encode_proposal,
};
pub(crate) use self::codec::{decode_token, encode_token, get_rights, put_rights};
pub use self::expiry::Expiry;
pub use self::growth::{LOCK_VALUE_MAX_BYTES, StateGrowth};
pub use self::outcome::Outcome;
pub use self::rights::Denied;
pub use self::token::{
    Maker, NewToken, Principal, TokenChange, TokenExpiry, TokenOutcome, certificate_token_ids,
};
pub use self::typing::{PutValue, Typing};
pub use crate::format::{Format, UnsupportedFormat};
pub use crate::retention::{
    Cutoff, Cutoffs, Forget, HistoryLimit, KeyGroup, Retention, SparedCutoffs,
};

use std::collections::BTreeSet;

use bitacora_types::{Index, Key, Message, NodeName, PrincipalName, Term, Value, WriteId};

use self::txn::{Txn, TxnKind, TxnOp};

/// A command with the data that the leader adds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The leader's wall clock in milliseconds since 1970. Besides display, it only decides which
    /// old write ids are evicted first.
    pub wall_unix_ms: u64,
    /// The node that appended the command to the log.
    pub origin: NodeName,
    /// The token of the client's request. `None`: a node has proposed the command by itself, or the
    /// request had no token. Then everything is allowed.
    pub principal: Option<Principal>,
    pub annotation: Annotation,
    pub command: Command,
}

impl Proposal {
    /// The oldest format that has all its parts.
    pub fn format(&self) -> Format {
        self.command.format().max(self.annotation.format())
    }
}

/// What only the record of a proposal shows. It has no effect on the outcome.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Annotation {
    /// The name of a valid token, on a node that requires none. Unlike a principal, it limits no
    /// rights, and owns no leases or write ids.
    pub author: Option<PrincipalName>,
    pub message: Option<Message>,
}

impl Annotation {
    /// Whether it has neither part.
    pub const fn is_empty(&self) -> bool {
        self.author.is_none() && self.message.is_none()
    }

    /// The oldest format that has it.
    pub const fn format(&self) -> Format {
        if self.is_empty() {
            Format::OLDEST
        } else {
            Format::ANNOTATIONS
        }
    }
}

/// When the leader has proposed a write or a cancellation, by its monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The term in which it led. In an entry of another term, the timing says nothing.
    pub term: Term,
    /// For at least so long it had led.
    pub term_ms: u64,
    /// The first attempt was sent at most so long before. `None`: this is the first attempt.
    pub age_ms: Option<u64>,
}

/// A change that a client requests. New commands may be added; existing ones never change their
/// meaning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Sets one key.
    Put {
        key: Key,
        /// The new value.
        value: Value,
        typing: Typing,
        /// The command changes nothing if this does not hold.
        precondition: Precondition,
        /// When the key expires.
        expiry: Expiry,
    },
    /// Removes one key.
    Delete {
        key: Key,
        /// The command changes nothing if this does not hold.
        precondition: Precondition,
    },
    /// Changes several keys atomically.
    Txn(Txn),
    /// A write that is applied only once, even if its client retries it.
    Idempotent {
        /// Chosen by the client.
        id: WriteId,
        /// See [`Command::with_write_id`].
        command: Box<Command>,
        /// The leader sets it. Logs before format 16 have none.
        timing: Option<Timing>,
    },
    /// Ensures that a write that has not been applied yet never will be.
    Cancel {
        id: WriteId,
        /// As in [`Command::Idempotent`].
        timing: Option<Timing>,
    },
    /// From now on, the log may have commands of this format. Only logs before format 15 have it.
    Upgrade { format: Format },
    /// Changes the tokens.
    Token(TokenChange),
    /// Makes the older records unreadable, so that nodes may remove them. It changes no key.
    Discard(Cutoff),
    /// Like `Discard`, but from the leader, because the history has reached a limit.
    Retention(Retention),
    /// A retention for single keys.
    Forget(Forget),
    /// Makes the former values of a key unreadable, so that nodes remove them. It changes no key.
    Erase(Key),
}

impl Command {
    /// Sets all keys atomically. If a key is repeated, its last value wins.
    pub fn put_all(pairs: Vec<(Key, Value)>) -> Self {
        let then = pairs.into_iter().map(|(key, value)| TxnOp::Put {
            key,
            value,
            typing: Typing::Exact,
            expiry: Expiry::Never,
        });
        Self::Txn(Txn {
            kind: TxnKind::Write,
            then: then.collect(),
            ..Txn::default()
        })
    }

    /// The oldest format that has this command.
    pub fn format(&self) -> Format {
        let has_ttl = |op: &TxnOp| matches!(op, TxnOp::Put { expiry, .. } if expiry.grants_lease());
        let reads_type = |op: &TxnOp| {
            op.put_value()
                .is_some_and(|put| put.typing != Typing::Exact)
        };
        match self {
            _ if self.timing().is_some() => Format::WRITE_TIMINGS,
            Self::Idempotent { command, .. } => command.format(),
            Self::Forget(_) => Format::PASTS,
            Self::Txn(txn) if txn.has_reads_to_renew() => Format::PASTS,
            Self::Put { typing, .. } if *typing != Typing::Exact => Format::JSON_KEYS,
            Self::Txn(txn) if txn.has_op(reads_type) => Format::JSON_KEYS,
            Self::Txn(txn) if txn.has_op(has_ttl) => Format::TTL_IN_TXN,
            Self::Token(change) => change.format(),
            Self::Retention(Retention { spared: None, .. }) => Format::RETENTION,
            Self::Retention(_) | Self::Erase(_) => Format::KEY_HISTORY,
            Self::Put { .. }
            | Self::Delete { .. }
            | Self::Txn(_)
            | Self::Cancel { .. }
            | Self::Upgrade { .. }
            | Self::Discard(_) => Format::OLDEST,
        }
    }

    /// A client's write, with the id that the client gave it. A `Cancel` has its own.
    #[must_use]
    pub fn with_write_id(self, id: Option<WriteId>) -> Self {
        let Some(id) = id else { return self };
        match self {
            Self::Put { .. }
            | Self::Delete { .. }
            | Self::Txn(_)
            | Self::Discard(_)
            | Self::Erase(_) => Self::Idempotent {
                id,
                command: Box::new(self),
                timing: None,
            },
            Self::Idempotent { .. }
            | Self::Cancel { .. }
            | Self::Upgrade { .. }
            | Self::Token(_)
            | Self::Retention(_)
            | Self::Forget(_) => self,
        }
    }

    /// The timing of a write with an id, or of a cancellation.
    pub const fn timing(&self) -> Option<Timing> {
        match self {
            Self::Idempotent { timing, .. } | Self::Cancel { timing, .. } => *timing,
            _ => None,
        }
    }

    /// The keys that it sets or removes if its conditions hold, without those of ranges and leases.
    /// An erasure names its key too.
    pub(crate) fn written_keys(&self) -> BTreeSet<Key> {
        let mut keys = BTreeSet::new();
        match self.without_write_id() {
            Self::Put { key, .. } | Self::Delete { key, .. } | Self::Erase(key) => {
                keys.insert(key.clone());
            }
            Self::Txn(txn) => txn.collect_written_keys(&mut keys),
            _ => {}
        }
        keys
    }

    /// Calls `visit` with each value that it may store, whichever conditions hold.
    pub fn for_each_value<'a>(&'a self, mut visit: impl FnMut(PutValue<'a>)) {
        match self.without_write_id() {
            Self::Put {
                key, value, typing, ..
            } => visit(PutValue {
                key,
                value,
                typing: *typing,
            }),
            Self::Txn(txn) => txn.for_each_value(&mut visit),
            _ => {}
        }
    }

    /// How much space it may need.
    pub fn growth(&self) -> StateGrowth {
        match self.without_write_id() {
            Self::Put {
                expiry: Expiry::Never,
                ..
            }
            | Self::Idempotent { .. }
            | Self::Token(
                TokenChange::Create(_) | TokenChange::Rotate { .. } | TokenChange::Declare { .. },
            ) => StateGrowth::Permanent,
            Self::Put { value, .. } => StateGrowth::leased(value),
            Self::Delete { .. }
            | Self::Upgrade { .. }
            | Self::Cancel { .. }
            | Self::Token(_)
            | Self::Discard(_)
            | Self::Erase(_)
            | Self::Retention(_)
            | Self::Forget(_) => StateGrowth::None,
            Self::Txn(txn) => txn.growth(),
        }
    }

    /// Whether it may remove keys or history, and sets no key.
    pub fn is_delete(&self) -> bool {
        use TxnOp::{Add, Compact, Delete, Grant, Put, Revoke, Update};
        let removes = |op: &TxnOp| matches!(op, Delete { .. } | Revoke { .. } | Compact { .. });
        let adds =
            |op: &TxnOp| matches!(op, Put { .. } | Update { .. } | Add { .. } | Grant { .. });
        match self.without_write_id() {
            Self::Txn(txn) => txn.has_op(removes) && !txn.has_op(adds),
            command => matches!(
                command,
                Self::Delete { .. } | Self::Discard(_) | Self::Erase(_)
            ),
        }
    }

    /// Whether it only removes history. A full disk does not refuse it.
    pub fn raises_cutoff(&self) -> bool {
        matches!(
            self.without_write_id(),
            Self::Discard(_) | Self::Retention(_) | Self::Forget(_)
        )
    }

    /// Whether its outcome may have values.
    pub fn returns_values(&self) -> bool {
        let is_read = |op: &TxnOp| matches!(op, TxnOp::Get { .. } | TxnOp::List { .. });
        matches!(self.without_write_id(), Self::Txn(txn) if txn.has_op(is_read))
    }

    /// The command itself, without the id of its write.
    pub fn without_write_id(&self) -> &Self {
        match self {
            Self::Idempotent { command, .. } => command,
            command => command,
        }
    }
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
