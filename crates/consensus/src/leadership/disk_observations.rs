//! What a leader knows about the disks of the voters, and what it does because of them.

use std::time::Duration;

use bitacora_types::{RaftId, Term};

use crate::followers::SpaceLevel;

/// What a leader knows about its own disk and those of the other voters.
pub(super) struct DiskObservations {
    /// The term in which this node leads.
    pub(super) term: Term,
    /// How long entries take to reach this leader's disk.
    pub(super) sync_latency: Duration,
    /// How long each other voter takes to acknowledge entries. Without voters that are low on
    /// space: they would transfer leadership again at once.
    pub(super) peer_latencies: Vec<(RaftId, Duration)>,
    /// What this leader's disk has space for.
    pub(super) space_level: SpaceLevel,
    /// The voters that can lead next, the best one first, and what their disks have space for.
    pub(super) successors: Vec<(RaftId, SpaceLevel)>,
}

/// What a leader does because of its disk.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DiskAction {
    /// Transfers leadership to a voter with a faster disk. The latency is this leader's.
    TransferForSlowDisk { to: RaftId, sync_latency: Duration },
    /// Transfers leadership to the first of these voters that accepts. They have more space.
    TransferForLowSpace { to: Vec<RaftId> },
}
