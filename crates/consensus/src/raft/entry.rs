//! An entry of the log. Unlike openraft's own type, it has a stamp with the time at which an entry
//! without a proposal was created, so that the records of leaders and members have a time.

use std::fmt;

use bitacora_state::command::{DecodeError, Format, decode_proposal};
use bitacora_state::{Action, EntryContent};
use bitacora_types::{NodeName, TimelineId};
use openraft::EntryPayload;
use openraft::entry::{RaftEntry, RaftPayload};

use super::types::{CommittedLeaderId, LogId, Membership, Payload};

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
