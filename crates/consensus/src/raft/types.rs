//! openraft's type parameters, and the entry of the log, which refers to them in turn.
//!
//! `LeaderId` is the standard one: at most one leader in a term, and an entry carries its term.

use std::fmt;

use bitacora_state::command::{DecodeError, Format, Outcome, decode_proposal};
use bitacora_state::{Action, EntryContent};
use bitacora_telemetry::TraceContext;
use bitacora_types::{Index, NodeName, NodeUrl, Position, Term, TimelineId};
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::entry::{RaftEntry, RaftPayload};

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

/// An entry of the log. Unlike openraft's own type, it has a stamp with the time at which an entry
/// without a proposal was created, so that the records of leaders and members have a time.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    pub(crate) log_id: LogId,
    pub(crate) payload: EntryPayload<Payload, Membership>,
    /// `None` for a proposal, which contains its own origin and time. Also `None` until the leader
    /// appends the entry to its log.
    pub(crate) stamp: Option<Box<Stamp>>,
}

/// Which node has created an entry, and when.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) node: NodeName,
    /// Milliseconds since 1970.
    pub(crate) wall_unix_ms: u64,
    /// The cluster has at least this format from now on. Since 0.3.0, the first entry of a cluster
    /// has one, and so has each entry with a timeline.
    pub(crate) format: Option<Format>,
    /// The timeline that the first entry of a leader begins.
    pub(crate) timeline: Option<TimelineId>,
}

impl Entry {
    /// What the state applies.
    ///
    /// # Errors
    /// Fails if the entry has a proposal that this release cannot decode.
    pub(crate) fn content(&self) -> Result<EntryContent, DecodeError> {
        let stamp = self.stamp.as_deref();
        let action = match &self.payload {
            EntryPayload::Normal(payload) => {
                return decode_proposal(&payload.bytes).map(EntryContent::Proposal);
            }
            EntryPayload::Blank => Action::Leader(stamp.map(|stamp| stamp.node.clone())),
            EntryPayload::Membership(membership) => {
                let name = |id: u64| membership.get_node(&id).map(|node| node.name.clone());
                Action::Membership {
                    voters: membership.voter_ids().filter_map(name).collect(),
                    learners: membership.non_write_voter_ids().filter_map(name).collect(),
                }
            }
        };
        Ok(EntryContent::Event {
            wall_unix_ms: stamp.map_or(0, |stamp| stamp.wall_unix_ms),
            action,
            format: stamp.and_then(|stamp| stamp.format).unwrap_or_default(),
            timeline: stamp.and_then(|stamp| stamp.timeline),
        })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.log_id, self.payload)
    }
}

impl RaftEntry for Entry {
    type CommittedLeaderId = CommittedLeaderId;
    type Payload = EntryPayload<Payload, Membership>;

    fn new(log_id: LogId, payload: Self::Payload) -> Self {
        Self {
            log_id,
            payload,
            stamp: None,
        }
    }

    fn log_id_parts(&self) -> (&CommittedLeaderId, u64) {
        (&self.log_id.leader_id, self.log_id.index)
    }

    fn get_membership(&self) -> Option<Membership> {
        self.payload.get_membership()
    }
}

/// Whether an entry is a client's write.
pub(crate) fn is_write(entry: &Entry) -> bool {
    matches!(entry.payload, EntryPayload::Normal(_))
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
