//! The outcome of a command.

use bitacora_types::{Index, Position};

use super::rights::Denied;
use super::token::TokenOutcome;
use super::txn::{TxnError, TxnResult};

/// The result of a command. It is the same on every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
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
    /// A write, a batch, `Discard` or `Erase` was applied.
    Applied,
    /// `Txn` was applied.
    Txn(TxnResult),
    /// `Txn` failed. Nothing changed.
    TxnFailed(TxnError),
    /// A precondition did not hold. Nothing changed.
    Rejected {
        /// Position of the operation in the batch, from 0. It is the first one whose precondition
        /// did not hold.
        operation: u32,
        /// The index of the key's last change; `None` if the key does not exist.
        actual: Option<Index>,
    },
    /// A write with this id was already applied.
    Duplicate {
        /// The entry that applied it.
        position: Position,
        outcome: Box<Outcome>,
    },
    /// The write id belongs to another write. Nothing changed.
    WriteIdConflict,
    /// The write was not applied, and never will be.
    Cancelled,
    /// An earlier attempt may have been applied, and its id evicted. This attempt changed nothing.
    WriteIdEvicted,
    /// `Token` was applied.
    Token(TokenOutcome),
    /// The token of the request does not allow the command. Nothing changed.
    Denied(Denied),
    /// The entry has no command: it is the first entry of a new leader, or a change of the members.
    Noop,
}
