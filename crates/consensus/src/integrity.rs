//! Whether this node's disk still has all entries that the node has acknowledged.
//!
//! `members::recovery` determines this by asking the other members.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bitacora_peer::Rpc;
use bitacora_types::{Index, Position, RaftId};

use crate::identity::Identity;

/// One set of voters, or two while the membership changes.
pub(crate) type VoterSets = Vec<BTreeSet<RaftId>>;

/// What a node knows about its own disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DiskIntegrity {
    /// The node has just started. These members have told it what it had acknowledged, and which
    /// voters they know.
    Unconfirmed(BTreeMap<RaftId, VoterSets>),
    /// The disk has all that the node acknowledged, as far as any member knows.
    Intact,
    /// The disk is intact, but the node is about to quarantine it, and takes no part in raft.
    Withdrawn,
    /// The disk has lost entries.
    Lost(LostEntries),
}

impl DiskIntegrity {
    /// The state of a node that has just started. A new log cannot have lost anything.
    pub(crate) fn at_start(identity: &Identity) -> Self {
        if identity.has_log {
            Self::Unconfirmed(BTreeMap::new())
        } else {
            Self::Intact
        }
    }

    /// Whether the node may handle an RPC now. Until its disk is confirmed it grants no votes, and
    /// accepts entries only from a leader that has sent its durability report.
    pub(crate) fn allows_rpc(&self, from: RaftId, rpc: Rpc) -> bool {
        match self {
            Self::Intact => true,
            Self::Withdrawn | Self::Lost(_) => false,
            Self::Unconfirmed(reports) => {
                matches!(rpc, Rpc::Append | Rpc::Heartbeat | Rpc::Snapshot)
                    && reports.contains_key(&from)
            }
        }
    }
}

/// Entries that a node had acknowledged and that its disk has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostEntries {
    /// The node had acknowledged all entries up to this one.
    pub acknowledged: Position,
    /// The last entry of its log when the loss was found.
    pub last: Option<Index>,
}

impl LostEntries {
    /// The number of lost entries; at least one.
    pub fn count(&self) -> u64 {
        let acknowledged = self.acknowledged.index.next().get();
        let present = self.last.map_or(0, |last| last.next().get());
        acknowledged.saturating_sub(present).max(1)
    }
}

impl fmt::Display for LostEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = match self.last {
            None => "is empty".to_owned(),
            Some(last) if last < self.acknowledged.index => format!("ends at {last}"),
            Some(_) => "has other entries in their place".to_owned(),
        };
        write!(
            f,
            "this node's disk has lost entries that the node had acknowledged: it had acknowledged \
             all entries up to {}, but its log {last}",
            self.acknowledged.index
        )
    }
}
