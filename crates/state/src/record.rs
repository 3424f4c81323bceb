//! The record of an entry: who has proposed it, when, and with which outcome
//! (`docs/adr/0040-one-record-for-each-entry.md`).
//!
//! The history stores a record as consecutive [`HistoryItem`]s, at least one. Each of them has the
//! header, so an item that is found by its key needs no second read. Only the message is stored
//! once.

use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

use bitacora_types::{
    Index, IndexEntry, Key, Message, NodeName, Position, PrincipalName, Rights, Term,
    ValidationError, WriteId, names,
};

use crate::format::Format;
use crate::key_range::KeyRange;
use crate::retention::{HistoryLimit, SparedCutoffs};

/// A token remembers this many makers. The first ones stay, so making more tokens hides none.
pub(crate) const MAKERS_MAX: usize = 16;

/// The names that have led to a token by creating, rotating or keeping one: the first one first, and
/// each name once.
pub type Makers = Arc<[PrincipalName]>;

/// What all items of a record have in common. It is the same on every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordHeader {
    pub position: Position,
    /// The leader's wall clock in milliseconds since 1970.
    pub wall_unix_ms: u64,
    pub author: Author,
    pub action: Action,
    pub outcome: RecordOutcome,
    /// The id that the client gave to the write.
    pub write_id: Option<WriteId>,
    /// Only in the first item of a record, and in those that have `record`. See
    /// [`crate::RecordPage::extras`].
    pub message: Option<Message>,
    /// The numbers of all items of the record. Only in a spared item, beside which some may be missing.
    pub record: Option<Range<Sequence>>,
}

/// Who has requested an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Author {
    /// A token or a certificate.
    Client(PrincipalName),
    /// A client of a node that requires no token.
    Anonymous,
    /// The cluster itself.
    Cluster,
}

impl Author {
    /// Its name. The names of the system have a colon, so they differ from all token names.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Client(name) => name.as_str(),
            Self::Anonymous => "system:anonymous",
            Self::Cluster => "system:cluster",
        }
    }
}

impl FromStr for Author {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Self, ValidationError> {
        for system in [Self::Anonymous, Self::Cluster] {
            if system.as_str() == text {
                return Ok(system);
            }
        }
        text.parse().map(Self::Client)
    }
}

/// What an entry is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Sets or deletes keys.
    Write,
    /// Reverts the entry with this index.
    Undo(Index),
    /// Ends leases that have expired.
    Expiry,
    /// Grants or revokes a lease.
    Lease,
    /// Hides old revisions from etcd's API.
    Compaction,
    /// Discards the records before the index `first`. `makers` are those of the author's token.
    Discard { first: Index, makers: Makers },
    /// Removes the records before the index `first`, because the history has reached a limit.
    Retention {
        first: Index,
        limit: HistoryLimit,
        spared: Option<SparedCutoffs>,
    },
    /// Erases the former values of the key in its item.
    Erase { makers: Makers },
    /// A transaction that only reads. Only 0.2.0 has proposed these.
    Read,
    /// Cancels the write with the id in the header.
    Cancel,
    /// Allows commands of this format.
    Upgrade(Format),
    /// Changes a token.
    Token {
        action: TokenAction,
        /// An unknown token has none.
        name: Option<PrincipalName>,
        /// Only from [`Format::ANNOTATIONS`] on.
        rights: Option<Arc<Rights>>,
    },
    /// The first entry of this leader.
    Leader(Option<NodeName>),
    /// Begins a cluster from a backup that ends at the entry `last`.
    Restore { last: Index },
    /// Changes the members.
    Membership {
        voters: Vec<NodeName>,
        learners: Vec<NodeName>,
    },
    /// Stands for a record that the backup of this cluster has lacked, because its token was not
    /// allowed to see it.
    Withheld,
}

impl Action {
    /// Whether only an administrator may see its record.
    pub const fn needs_admin(&self) -> bool {
        matches!(
            self,
            Self::Token { .. } | Self::Membership { .. } | Self::Withheld
        )
    }
}

names! {
    /// How a token is changed.
    TokenAction {
        Create = "create",
        Renew = "renew",
        Rotate = "rotate",
        Revoke = "revoke",
        Expire = "expire",
        Declare = "declare",
        Keep = "keep",
        Suspend = "suspend",
        Resume = "resume",
    }
}

/// Whether an entry has taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordOutcome {
    /// It has, although it may have changed no key.
    Applied,
    /// It has changed nothing.
    Rejected(Rejection),
    /// It repeats the entry with this index, and has changed nothing.
    Duplicate(Index),
}

names! {
    /// Why an entry has changed nothing.
    Rejection {
        PreconditionFailed = "precondition_failed",
        TxnFailed = "txn_failed",
        NotJson = "not_json",
        PermissionDenied = "permission_denied",
        WriteCancelled = "write_cancelled",
        IdempotencyKeyReused = "idempotency_key_reused",
        IdempotencyKeyEvicted = "idempotency_key_evicted",
        /// A cancellation has come after its write.
        TooLate = "too_late",
    }
}

/// What an entry of the log did to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyChange<E = IndexEntry> {
    /// The index of the entry.
    pub index: Index,
    pub header: Arc<RecordHeader>,
    pub key: Key,
    /// The key before the entry; `None` if it did not exist.
    pub before: Option<E>,
    /// The TTL of the lease of `before` in milliseconds, or 0. The lease itself may be gone.
    pub before_ttl_ms: u64,
    /// The TTL in milliseconds that the entry has given the key with `ttl=`, or 0. Always 0 before
    /// [`Format::JSON_KEYS`].
    pub new_ttl_ms: u64,
    /// The key after the entry; `None` if the entry removed it.
    pub after: Option<E>,
}

impl KeyChange {
    /// Its memory if it shares nothing with the index, without large values.
    pub fn memory_len(&self) -> usize {
        size_of::<Self>()
            + self.key.as_bytes().len()
            + self.entries().map(IndexEntry::memory_len).sum::<usize>()
    }

    /// Those of `before` and `after` that exist.
    pub fn entries(&self) -> impl Iterator<Item = &IndexEntry> {
        self.before.iter().chain(&self.after)
    }
}

/// The number of an item: how many the cluster had before it.
pub type Sequence = u64;

/// A part of a record. It has a sequence number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HistoryItem<E = IndexEntry> {
    /// One of the changes of its entry.
    Change(KeyChange<E>),
    /// The entry has changed no key. The item has one of the keys that the entry would have
    /// written, or `None` if the entry names no key.
    Unchanged(Arc<RecordHeader>, Option<Key>),
}

/// An item with its number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NumberedItem {
    pub sequence: Sequence,
    pub item: HistoryItem,
}

impl<E> HistoryItem<E> {
    pub(crate) const fn header_mut(&mut self) -> &mut Arc<RecordHeader> {
        let (Self::Change(KeyChange { header, .. }) | Self::Unchanged(header, _)) = self;
        header
    }

    pub fn header(&self) -> &Arc<RecordHeader> {
        match self {
            Self::Change(KeyChange { header, .. }) | Self::Unchanged(header, _) => header,
        }
    }

    /// The index of its entry.
    pub fn index(&self) -> Index {
        self.header().position.index
    }

    /// The key that it changes or names.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Self::Change(change) => Some(&change.key),
            Self::Unchanged(_, key) => key.as_ref(),
        }
    }

    /// The length of [`Self::key`], or 0.
    pub(crate) fn key_len(&self) -> usize {
        self.key().map_or(0, |key| key.as_bytes().len())
    }

    /// Whether it has one of these keys.
    pub fn is_within(&self, keys: &KeyRange) -> bool {
        self.key().is_some_and(|key| keys.contains(key))
    }

    /// Gives this item a header of its own, with the message of its record.
    pub(crate) fn set_message(&mut self, message: Message) {
        Arc::make_mut(self.header_mut()).message = Some(message);
    }

    pub fn as_change(&self) -> Option<&KeyChange<E>> {
        if let Self::Change(change) = self {
            Some(change)
        } else {
            None
        }
    }

    pub fn into_change(self) -> Option<KeyChange<E>> {
        if let Self::Change(change) = self {
            Some(change)
        } else {
            None
        }
    }
}

impl HistoryItem {
    /// Its memory if it shares nothing, without large values.
    pub fn memory_len(&self) -> usize {
        let header = size_of::<RecordHeader>() + self.header().optional_bytes();
        let body = match self {
            Self::Change(change) => change.memory_len(),
            Self::Unchanged(..) => size_of::<Self>() + self.key_len(),
        };
        header + body
    }
}

impl Default for RecordHeader {
    fn default() -> Self {
        let position = Position {
            term: Term::new(0),
            index: Index::default(),
        };
        Self::of_cluster(position, 0, Action::Write)
    }
}

impl RecordHeader {
    pub(crate) const fn of_cluster(position: Position, wall_unix_ms: u64, action: Action) -> Self {
        Self {
            position,
            wall_unix_ms,
            author: Author::Cluster,
            action,
            outcome: RecordOutcome::Applied,
            write_id: None,
            message: None,
            record: None,
        }
    }

    /// The memory of its message and its rights.
    pub fn optional_bytes(&self) -> usize {
        let message = self
            .message
            .as_ref()
            .map_or(0, |message| message.as_str().len());
        let Action::Token {
            rights: Some(rights),
            ..
        } = &self.action
        else {
            return message;
        };
        let prefixes = rights.read.iter().chain(&rights.write);
        let prefix_bytes = prefixes.map(|prefix| size_of_val(prefix) + prefix.len());
        message + prefix_bytes.sum::<usize>()
    }
}
