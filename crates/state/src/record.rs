//! The record of an entry: who has proposed it, when, and with which outcome
//! (`docs/adr/0040-one-record-for-each-entry.md`).
//!
//! The history stores a record as consecutive [`HistoryItem`]s, at least one. Each of them has the
//! header, so an item that is found by its key needs no second read. Only the message is stored once.

mod codec;

use std::str::FromStr;
use std::sync::Arc;

use bitacora_types::{
    Index, IndexEntry, Key, Message, NodeName, Position, PrincipalName, Rights, Term,
    ValidationError, WriteId, names,
};

use crate::changes::KeyChange;
use crate::command::txn::{KeyRange, Txn, TxnKind, TxnOp, TxnResult};
use crate::command::{
    Command, Format, HistoryLimit, NewToken, Outcome, Proposal, TokenChange, TokenOutcome,
};
use crate::kv::StateView;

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
    /// Only in the first item of a record. See [`crate::RecordPage::extras`].
    pub message: Option<Message>,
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
    /// Its name. No token name has a colon.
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
        let system = [Self::Anonymous, Self::Cluster]
            .into_iter()
            .find(|it| it.as_str() == text);
        system.map_or_else(|| text.parse().map(Self::Client), Ok)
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
    /// Discards the records before this index.
    Discard(Index),
    /// Removes the records before this index, because the history has reached a limit.
    Retention { first: Index, limit: HistoryLimit },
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
        PermissionDenied = "permission_denied",
        WriteCancelled = "write_cancelled",
        IdempotencyKeyReused = "idempotency_key_reused",
        /// A cancellation has come after its write.
        TooLate = "too_late",
    }
}

/// A part of a record. It has a sequence number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HistoryItem<E = IndexEntry> {
    /// One of the changes of its entry.
    Change(KeyChange<E>),
    /// The entry has changed no key. It would have written this one, or it names none.
    Unchanged(Arc<RecordHeader>, Option<Key>),
}

impl<E> HistoryItem<E> {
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

    /// Whether it has one of these keys.
    pub fn is_within(&self, keys: &KeyRange) -> bool {
        self.key().is_some_and(|key| keys.contains(key))
    }

    /// Gives this item a header of its own, with the message of its record.
    pub(crate) fn set_message(&mut self, message: Message) {
        let (Self::Change(KeyChange { header, .. }) | Self::Unchanged(header, _)) = self;
        Arc::make_mut(header).message = Some(message);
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
        let unchanged = || size_of::<Self>() + self.key().map_or(0, |key| key.as_bytes().len());
        let header = size_of::<RecordHeader>() + self.header().optional_bytes();
        header
            + self
                .as_change()
                .map_or_else(unchanged, KeyChange::memory_len)
    }
}

/// The content of a committed entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryContent {
    Proposal(Proposal),
    /// An entry of consensus itself. Applying it adds its record, and changes no key.
    Event {
        /// The leader's wall clock in milliseconds since 1970.
        wall_unix_ms: u64,
        action: Action,
        /// The cluster has at least this format from now on.
        format: Format,
    },
}

impl EntryContent {
    /// The leader's wall clock in milliseconds since 1970.
    pub const fn wall_unix_ms(&self) -> u64 {
        match self {
            Self::Proposal(Proposal { wall_unix_ms, .. }) | Self::Event { wall_unix_ms, .. } => {
                *wall_unix_ms
            }
        }
    }

    /// The command of a proposal.
    pub const fn command(&self) -> Option<&Command> {
        if let Self::Proposal(proposal) = self {
            Some(&proposal.command)
        } else {
            None
        }
    }
}

impl From<Option<Proposal>> for EntryContent {
    /// `None` is the first entry of an unknown leader.
    fn from(proposal: Option<Proposal>) -> Self {
        let event = Self::Event {
            wall_unix_ms: 0,
            action: Action::Leader(None),
            format: Format::OLDEST,
        };
        proposal.map_or(event, Self::Proposal)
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
        let author = Author::Cluster;
        let outcome = RecordOutcome::Applied;
        Self {
            position,
            wall_unix_ms,
            author,
            action,
            outcome,
            write_id: None,
            message: None,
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
        message
            + prefixes
                .map(|prefix| size_of_val(prefix) + prefix.len())
                .sum::<usize>()
    }

    /// The header that a proposal has if it takes effect on `state`, without its message.
    pub(crate) fn of_proposal(state: &StateView, position: Position, proposal: &Proposal) -> Self {
        let action = action(state, &proposal.command);
        let principal = proposal.principal.as_ref().map(|principal| &principal.name);
        let author = match (principal.or(proposal.annotation.author.as_ref()), &action) {
            (Some(name), _) => Author::Client(name.clone()),
            (
                None,
                Action::Expiry
                | Action::Upgrade(_)
                | Action::Retention { .. }
                | Action::Token {
                    action: TokenAction::Expire | TokenAction::Declare,
                    ..
                },
            ) => Author::Cluster,
            (None, _) => Author::Anonymous,
        };
        let write_id = match &proposal.command {
            Command::Idempotent { id, .. } | Command::Cancel { id } => Some(id.clone()),
            _ => None,
        };
        Self {
            author,
            write_id,
            ..Self::of_cluster(position, proposal.wall_unix_ms, action)
        }
    }

    /// The header of an entry that has changed no key.
    pub(crate) fn with_outcome(&self, command: &Command, outcome: &Outcome) -> Self {
        use RecordOutcome::{Applied, Duplicate, Rejected};
        let outcome = match (command.without_write_id(), outcome) {
            (Command::Cancel { .. }, Outcome::Cancelled)
            | (_, Outcome::Token(TokenOutcome::Applied)) => Applied,
            (Command::Cancel { .. }, Outcome::Duplicate { .. }) => Rejected(Rejection::TooLate),
            (_, Outcome::Duplicate { position, .. }) => Duplicate(position.index),
            (_, Outcome::Cancelled) => Rejected(Rejection::WriteCancelled),
            (_, Outcome::WriteIdConflict) => Rejected(Rejection::IdempotencyKeyReused),
            (_, Outcome::Denied(_)) => Rejected(Rejection::PermissionDenied),
            (_, Outcome::TxnFailed(_)) => Rejected(Rejection::TxnFailed),
            (Command::Txn(txn), Outcome::Txn(result)) if is_rejected(txn, result) => {
                Rejected(Rejection::PreconditionFailed)
            }
            (_, Outcome::Rejected { .. } | Outcome::Token(_)) => {
                Rejected(Rejection::PreconditionFailed)
            }
            _ => Applied,
        };
        Self {
            outcome,
            ..self.clone()
        }
    }
}

/// For a transaction that has changed no key: whether a condition has kept it from doing anything.
fn is_rejected(txn: &Txn, result: &TxnResult) -> bool {
    use TxnOp::{Branch, Compact, Grant, Revoke};
    let has_effect = |op: &TxnOp| matches!(op, Grant { .. } | Revoke { .. } | Compact { .. });
    let may_have_effect = |op: &TxnOp| match op {
        TxnOp::Txn(nested) | Branch(nested) => nested.has_op(has_effect),
        op => has_effect(op),
    };
    !result.succeeded && !txn.otherwise.iter().any(may_have_effect)
}

fn action(state: &StateView, command: &Command) -> Action {
    match command {
        Command::Put { .. } | Command::Delete { .. } => Action::Write,
        Command::Txn(txn) => txn_action(txn),
        Command::Idempotent { command, .. } => action(state, command),
        Command::Cancel { .. } => Action::Cancel,
        Command::Upgrade { format } => Action::Upgrade(*format),
        Command::Token(change) => token_action(state, change),
        Command::Discard(cutoff) => Action::Discard(cutoff.index),
        Command::Retention(retention) => Action::Retention {
            first: retention.cutoff.index,
            limit: retention.limit,
        },
    }
}

fn txn_action(txn: &Txn) -> Action {
    use TxnOp::{Add, Compact, Delete, Grant, Put, Revoke, Update};
    if let TxnKind::Undo(index) = txn.kind {
        Action::Undo(index)
    } else if txn.has_op(|op| matches!(op, Put { .. } | Update { .. } | Add { .. } | Delete { .. }))
    {
        Action::Write
    } else if txn.has_op(|op| {
        matches!(
            op,
            Revoke {
                granted: Some(_),
                ..
            }
        )
    }) {
        Action::Expiry
    } else if txn.has_op(|op| matches!(op, Grant { .. } | Revoke { .. })) {
        Action::Lease
    } else if txn.has_op(|op| matches!(op, Compact { .. })) {
        Action::Compaction
    } else {
        Action::Read
    }
}

pub(crate) fn token_action(state: &StateView, change: &TokenChange) -> Action {
    let record = |action, name: Option<&PrincipalName>, rights: Option<&Rights>| {
        let rights = if state.format() >= Format::ANNOTATIONS {
            rights
        } else {
            None
        };
        Action::Token {
            action,
            name: name.cloned(),
            rights: rights.cloned().map(Arc::new),
        }
    };
    let of_new = |action, new: &NewToken| record(action, Some(&new.name), Some(&new.rights));
    let of_id = |action, id| {
        let token = state.token(id);
        record(
            action,
            token.map(|token| &token.name),
            token.map(|token| &token.rights),
        )
    };
    match change {
        TokenChange::Create(new) => of_new(TokenAction::Create, new),
        TokenChange::Renew { id, .. } => of_id(TokenAction::Renew, *id),
        TokenChange::Rotate { new, .. } => of_new(TokenAction::Rotate, new),
        TokenChange::Revoke { name } => {
            let rights = state.newest_token(name).map(|(_, token)| &token.rights);
            record(TokenAction::Revoke, Some(&name.clone().into()), rights)
        }
        TokenChange::Declare { new, .. } => of_new(TokenAction::Declare, new),
        TokenChange::Expire { id, .. } => of_id(TokenAction::Expire, *id),
    }
}
