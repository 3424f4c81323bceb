//! The content of a committed entry, and the header that its record gets.

use std::sync::Arc;

use bitacora_types::{Position, PrincipalName, Rights};

use crate::command::txn::{Txn, TxnKind, TxnOp, TxnResult};
use crate::command::{Command, NewToken, Outcome, Proposal, TokenChange, TokenOutcome};
use crate::format::Format;
use crate::kv::StateView;
use crate::record::{Action, Author, RecordHeader, RecordOutcome, Rejection, TokenAction};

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

impl RecordHeader {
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
