//! The content of a committed entry, and the header that its record gets.

use std::sync::Arc;

use bitacora_types::{Position, TimelineId};

use crate::command::txn::{Txn, TxnError, TxnKind, TxnOp, TxnResult};
use crate::command::{
    Command, HistoryLimit, Outcome, Principal, Proposal, TokenChange, TokenOutcome,
};
use crate::format::Format;
use crate::kv::StateView;
use crate::record::{Action, Author, Makers, RecordHeader, RecordOutcome, Rejection, TokenAction};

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
        /// The timeline that begins here, if this is the first entry of a leader.
        timeline: Option<TimelineId>,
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
            timeline: None,
        };
        proposal.map_or(event, Self::Proposal)
    }
}

impl RecordHeader {
    /// The header that a proposal has if it takes effect on `state`, without its message.
    pub(crate) fn of_proposal(state: &StateView, position: Position, proposal: &Proposal) -> Self {
        let action = action(state, proposal);
        let principal = proposal.principal.as_ref().map(|principal| &principal.name);
        let author = match principal.or(proposal.annotation.author.as_ref()) {
            Some(name) => Author::Client(name.clone()),
            None if is_proposed_by_cluster(&action) => Author::Cluster,
            None => Author::Anonymous,
        };
        let write_id = match &proposal.command {
            Command::Idempotent { id, .. } | Command::Cancel { id, .. } => Some(id.clone()),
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
            (_, Outcome::TxnFailed(TxnError::NotJson(_))) => Rejected(Rejection::NotJson),
            (_, Outcome::TxnFailed(_)) => Rejected(Rejection::TxnFailed),
            (_, Outcome::WriteIdEvicted) => Rejected(Rejection::IdempotencyKeyEvicted),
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

/// Whether nodes propose such entries by themselves, without the request of a client.
const fn is_proposed_by_cluster(action: &Action) -> bool {
    match action {
        Action::Expiry | Action::Upgrade(_) | Action::Retention { .. } => true,
        Action::Token { action, .. } => {
            use TokenAction::{Declare, Expire, Resume, Suspend};
            matches!(action, Expire | Declare | Suspend | Resume)
        }
        _ => false,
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

fn action(state: &StateView, proposal: &Proposal) -> Action {
    match proposal.command.without_write_id() {
        Command::Put { .. } | Command::Delete { .. } | Command::Idempotent { .. } => Action::Write,
        Command::Txn(txn) => txn_action(txn),
        Command::Cancel { .. } => Action::Cancel,
        Command::Upgrade { format } => Action::Upgrade(*format),
        Command::Token(change) => token_action(state, change),
        Command::Discard(cutoff) => Action::Discard {
            first: cutoff.index,
            makers: author_makers(state, proposal),
        },
        Command::Retention(retention) => Action::Retention {
            first: retention.cutoff.index,
            limit: retention.limit,
            spared: retention.spared,
        },
        Command::Forget(_) => Action::Retention {
            first: state.cutoff().index,
            limit: HistoryLimit::Size,
            spared: Some(state.spared),
        },
        Command::Erase(_) => Action::Erase {
            makers: author_makers(state, proposal),
        },
    }
}

impl StateView {
    /// The makers of a token: who has begun its chain of creations and rotations, first.
    pub fn makers(&self, principal: &Principal) -> Makers {
        self.tokens
            .makers_of(Some(principal.token), &principal.name)
    }
}

/// The makers of the token that has sent a proposal.
fn author_makers(state: &StateView, proposal: &Proposal) -> Makers {
    match (&proposal.principal, &proposal.annotation.author) {
        (Some(principal), _) => state.makers(principal),
        (None, Some(name)) => state.tokens.makers_of(None, name),
        (None, None) => Makers::default(),
    }
}

fn txn_action(txn: &Txn) -> Action {
    use TxnOp::{Add, Compact, Delete, Grant, Put, Revoke, Update};
    let is_write =
        |op: &TxnOp| matches!(op, Put { .. } | Update { .. } | Add { .. } | Delete { .. });
    let is_expiry = |op: &TxnOp| matches!(op, Revoke { granted, .. } if granted.is_some());
    if let TxnKind::Undo(index) = txn.kind {
        Action::Undo(index)
    } else if txn.has_op(is_write) {
        Action::Write
    } else if txn.has_op(is_expiry) {
        Action::Expiry
    } else if txn.has_op(|op| matches!(op, Grant { .. } | Revoke { .. })) {
        Action::Lease
    } else if txn.has_op(|op| matches!(op, Compact { .. })) {
        Action::Compaction
    } else {
        Action::Read
    }
}

/// What the record of a change of a token says. `state` is the state before the change.
pub(crate) fn token_action(state: &StateView, change: &TokenChange) -> Action {
    let action = match change {
        TokenChange::Create(_) => TokenAction::Create,
        TokenChange::Renew { .. } => TokenAction::Renew,
        TokenChange::Rotate { .. } => TokenAction::Rotate,
        TokenChange::Revoke { .. } => TokenAction::Revoke,
        TokenChange::Declare { .. } => TokenAction::Declare,
        TokenChange::Expire { .. } => TokenAction::Expire,
        TokenChange::Keep { .. } => TokenAction::Keep,
        TokenChange::Suspend { .. } => TokenAction::Suspend,
        TokenChange::Resume { .. } => TokenAction::Resume,
    };
    let (name, rights) = match change {
        TokenChange::Create(new) => (Some(new.name.clone()), Some(&new.rights)),
        TokenChange::Rotate { new, .. } | TokenChange::Declare { new, .. } => {
            (Some(new.name.clone()), Some(&new.rights))
        }
        TokenChange::Renew { id, .. }
        | TokenChange::Expire { id, .. }
        | TokenChange::Keep { id, .. }
        | TokenChange::Suspend { id }
        | TokenChange::Resume { id } => match state.tokens.by_id.get(id) {
            Some(token) => (Some(token.name.clone()), Some(&token.rights)),
            None => (None, None),
        },
        TokenChange::Revoke { name } => {
            let rights = state.newest_token(name).map(|(_, token)| &token.rights);
            (Some(name.clone().into()), rights)
        }
    };
    let rights = if state.format() >= Format::ANNOTATIONS {
        rights.cloned().map(Arc::new)
    } else {
        None
    };
    Action::Token {
        action,
        name,
        rights,
    }
}
