//! openraft's type parameters.
//!
//! `LeaderId` is the standard one: at most one leader in a term, and an entry carries its term.

use std::fmt;

use bitacora_state::command::Outcome;
use bitacora_telemetry::TraceContext;
use bitacora_types::{Index, NodeName, NodeUrl, Position, Term};
use bytes::Bytes;

pub(crate) use super::entry::Entry;
use super::runtime::Runtime;

openraft::declare_raft_types!(
    /// The type parameters.
    pub TypeConfig:
        D = Payload,
        R = Outcome,
        Entry = Entry,
        Node = MemberNode,
        AsyncRuntime = Runtime,
        LeaderId = openraft::impls::leader_id_std::LeaderId<Self::Term, Self::NodeId>,
);

pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;
pub(crate) type CommittedLeaderId = openraft::alias::CommittedLeaderIdOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, MemberNode>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
/// One step of a membership change.
pub(crate) type ChangeMembers = openraft::ChangeMembers<u64, MemberNode>;

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId {
        leader_id: CommittedLeaderId::new(term),
        index,
    }
}

/// The position of a log id, as the rest of the program uses it.
pub(crate) fn position(id: LogId) -> Position {
    Position {
        term: Term::new(id.leader_id.term),
        index: Index::new(id.index),
    }
}

/// Whether an entry is a client's write.
pub(crate) fn is_write(entry: &Entry) -> bool {
    matches!(entry.payload, openraft::EntryPayload::Normal(_))
}

/// An encoded proposal, as it is stored in the log.
#[derive(Clone, PartialEq, Eq)]
pub struct Payload {
    /// The bytes in the log. Only `state_machine` decodes them.
    pub bytes: Bytes,
    /// The trace of the proposal, if it is recorded. Only on the node that proposed it: the trace
    /// is neither stored nor sent.
    pub trace: Option<Box<TraceContext>>,
}

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, trace: None }
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.bytes.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}

/// What the membership in the log says about a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberNode {
    pub name: NodeName,
    /// The URL at which other nodes reach it.
    pub url: NodeUrl,
    /// The URL at which clients reach it, if that differs from `url`.
    pub client_url: Option<NodeUrl>,
}

impl MemberNode {
    /// A member that clients and other nodes reach at the same URL.
    pub fn new(name: NodeName, url: NodeUrl) -> Self {
        Self {
            name,
            url,
            client_url: None,
        }
    }
}

/// openraft's test suite creates members without names.
#[cfg(test)]
impl Default for MemberNode {
    fn default() -> Self {
        Self::new(
            "member".parse().unwrap(),
            "http://member:1".parse().unwrap(),
        )
    }
}
