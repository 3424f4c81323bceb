//! The errors of consensus, and what they prove.
//!
//! openraft returns `ForwardToLeader` only if it has not put a proposal into the log: this node
//! does not lead, transfers leadership, or has lost its majority. Nothing happened, and nothing
//! will. Any other error of `client_write` proves nothing, not even that the entry was removed from
//! this node's log: another node may have it and commit it. That is [`ProposeError::Unknown`].

use std::io;

use bitacora_types::{Index, NodeName};
use openraft::errors::{ClientWriteError, Fatal, LinearizableReadError, RaftError};

use super::types::TypeConfig;
use crate::followers::DiskSpace;
use crate::identity::IdentityError;
pub use bitacora_wal::WalError;

/// Why consensus could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log is corrupt or belongs to another node, or the disk failed.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The identity is corrupt, or the disk failed.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Any other disk error.
    #[error("the disk failed: {0}")]
    Io(#[from] io::Error),
    /// A snapshot is corrupt.
    #[error("the snapshot {file} is corrupt: {why}")]
    Snapshot {
        file: String,
        /// What is wrong with it.
        why: String,
    },
    /// The entries up to this index were deleted from the log, and no snapshot has them.
    #[error("the log has no entries up to index {0}, and no snapshot has them")]
    NoSnapshot(Index),
    /// A newer release has written the data.
    #[error("cannot read {file}: {why}. Start this node with the newer release")]
    NewerFormat {
        file: String,
        /// What this release does not know.
        why: String,
    },
    /// The timing options are inconsistent.
    #[error("the timing options are inconsistent: {0}")]
    Config(String),
    /// openraft would not start.
    #[error("consensus could not start: {0}")]
    Raft(String),
}

impl StartError {
    /// Whether the files themselves are wrong, so that another attempt does not help.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Wal(error) => error.is_corruption(),
            Self::Snapshot { .. }
            | Self::NoSnapshot(_)
            | Self::Identity(IdentityError::Corrupt(_) | IdentityError::OrphanedFile(_)) => true,
            Self::Identity(
                IdentityError::Io(_) | IdentityError::AlreadyExists | IdentityError::Format(_),
            )
            | Self::Io(_)
            | Self::NewerFormat { .. }
            | Self::Config(_)
            | Self::Raft(_) => false,
        }
    }

    /// The error for a snapshot that cannot be read: either the disk failed, or the file is
    /// corrupt.
    pub(super) fn from_snapshot_error(file: String, error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => Self::Snapshot {
                file,
                why: error.to_string(),
            },
            io::ErrorKind::Unsupported => Self::NewerFormat {
                file,
                why: error.to_string(),
            },
            kind => Self::Io(io::Error::new(kind, format!("cannot read {file}: {error}"))),
        }
    }
}

/// What is known about a proposal without an outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// It may be in the log and may be applied later.
    #[error("the outcome of the proposal is unknown: {0}")]
    Unknown(String),
    /// This node does not lead, or transfers leadership. The proposal is not in the log, and
    /// nothing happened.
    #[error("not proposed: {0}")]
    NotProposed(String),
    /// The entry is longer than a file of this node's log, and the disk has no space for a longer
    /// file. Nothing was proposed.
    #[error("the disk of {0} has no space for an entry of this length")]
    DiskFull(NodeName, DiskSpace),
    /// Consensus has stopped; the node is about to exit.
    #[error("consensus has stopped: {0}")]
    Stopped(String),
}

impl ProposeError {
    /// While leadership is transferred, no proposal is accepted.
    pub(crate) fn transferring_leadership() -> Self {
        Self::NotProposed("this node is transferring leadership".to_owned())
    }

    /// There was no response before the deadline.
    pub fn timeout() -> Self {
        Self::Unknown("a majority did not respond within the timeout".to_owned())
    }
}

impl From<RaftError<TypeConfig, ClientWriteError<TypeConfig>>> for ProposeError {
    fn from(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Self {
        match error {
            RaftError::Fatal(fatal) => fatal.into(),
            RaftError::APIError(error) => error.into(),
        }
    }
}

impl From<Fatal<TypeConfig>> for ProposeError {
    fn from(fatal: Fatal<TypeConfig>) -> Self {
        Self::Stopped(fatal.to_string())
    }
}

impl From<ClientWriteError<TypeConfig>> for ProposeError {
    fn from(error: ClientWriteError<TypeConfig>) -> Self {
        match error {
            ClientWriteError::ForwardToLeader(error) => Self::NotProposed(error.to_string()),
            ClientWriteError::LogEntryDiscarded(_) => {
                Self::Unknown("the leader has changed before it was committed".to_owned())
            }
            error @ (ClientWriteError::ChangeMembershipError(_)
            | ClientWriteError::PreconditionFailed(_)) => Self::Unknown(error.to_string()),
        }
    }
}

/// Why a read is not linearizable. A read changes nothing, so it is safe to try again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BarrierError {
    /// This node does not lead.
    #[error("this node does not lead")]
    NotLeader,
    /// A majority did not confirm this node's leadership.
    #[error("no majority confirmed the leadership")]
    NoQuorum,
    /// Consensus has stopped; the node is about to exit.
    #[error("consensus has stopped: {0}")]
    Stopped(String),
}

impl From<RaftError<TypeConfig, LinearizableReadError<TypeConfig>>> for BarrierError {
    fn from(error: RaftError<TypeConfig, LinearizableReadError<TypeConfig>>) -> Self {
        match error {
            RaftError::Fatal(fatal) => Self::Stopped(fatal.to_string()),
            RaftError::APIError(LinearizableReadError::ForwardToLeader(_)) => Self::NotLeader,
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => Self::NoQuorum,
        }
    }
}

/// Why entries cannot be read from the log.
#[derive(Debug, thiserror::Error)]
pub enum ReadLogError {
    /// The log is corrupt or the disk failed.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
}

#[cfg(test)]
mod tests {
    use openraft::errors::ForwardToLeader;

    use super::*;

    #[test]
    fn a_discarded_entry_has_an_unknown_outcome_in_plain_words() {
        let discarded = ClientWriteError::LogEntryDiscarded(ForwardToLeader::empty());
        let ProposeError::Unknown(reason) = ProposeError::from(discarded) else {
            panic!("the entry may still be committed");
        };
        assert_eq!(reason, "the leader has changed before it was committed");
    }

    #[test]
    fn snapshot_io_error_is_not_reported_as_corruption() {
        let of = |error: io::Error| StartError::from_snapshot_error("x".to_owned(), &error);
        assert!(matches!(
            of(io::Error::from_raw_os_error(5)),
            StartError::Io(_)
        ));
        let corruption = io::Error::new(io::ErrorKind::InvalidData, "its checksum does not match");
        assert!(matches!(of(corruption), StartError::Snapshot { .. }));
    }
}
