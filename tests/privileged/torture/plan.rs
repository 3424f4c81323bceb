//! The faults of a run, in an order that a seed decides.
//!
//! `injector.rs` injects each fault and checks that it takes effect.

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::support::disk::PowerLoss;

/// The target of a fault, by the node's role when the fault begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Leader,
    /// The first or the second node after the leader.
    Follower(usize),
}

impl Role {
    /// Returns the position of this node among three.
    pub fn node_index(self, leader: usize) -> usize {
        match self {
            Self::Leader => leader,
            Self::Follower(after) => (leader + after) % 3,
        }
    }
}

const ROLES: [Role; 4] = [
    Role::Leader,
    Role::Follower(1),
    Role::Leader,
    Role::Follower(2),
];

/// Which links drop packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Partition {
    /// One node and all others, in both directions.
    Isolate(Role),
    /// Only packets to the leader.
    LeaderInbound,
    /// Only packets from the leader.
    LeaderOutbound,
    /// The leader and one follower, in both directions. The third node reaches both.
    Bridge,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A power loss of all nodes at once.
    PowerLoss(PowerLoss),
    /// A second power loss follows this long after the restart, during recovery.
    PowerLossTwice(Duration),
    /// `kill -9`.
    Kill(Role),
    /// `kill -9`. The others trim the entries that the node lacks before it returns.
    LongOutage,
    /// SIGSTOP, for longer than an election takes.
    Pause(Role),
    Partition(Partition),
    /// One `fdatasync` fails with EIO.
    FailingSync(Role),
    /// Each `fdatasync` of the leader takes longer.
    SlowSync,
    /// All disks are full.
    FullDisks,
}

impl Fault {
    /// Returns the name in the summary.
    pub fn kind(self) -> &'static str {
        match self {
            Self::PowerLoss(_) => "power loss of all three",
            Self::PowerLossTwice(_) => "and again while they start",
            Self::Kill(_) => "kill -9",
            Self::LongOutage => "gone until others trimmed",
            Self::Pause(_) => "SIGSTOP",
            Self::Partition(_) => "partition",
            Self::FailingSync(_) => "fdatasync fails",
            Self::SlowSync => "fdatasync is slow",
            Self::FullDisks => "disks full",
        }
    }
}

/// Returns all faults of a run.
pub fn generate(seed: u64) -> Vec<Fault> {
    let others = [PowerLoss::JournalWritten, PowerLoss::BetweenWrites];
    let cuts = [
        Partition::Isolate(Role::Leader),
        Partition::Isolate(Role::Follower(1)),
        Partition::LeaderInbound,
        Partition::Bridge,
        Partition::Isolate(Role::Leader),
        Partition::Isolate(Role::Follower(2)),
        Partition::LeaderOutbound,
        Partition::Bridge,
    ];
    let turns = |count| ROLES.into_iter().cycle().take(count);
    let mut faults = vec![Fault::PowerLoss(PowerLoss::Sudden); 25];
    faults.extend(others.into_iter().cycle().take(6).map(Fault::PowerLoss));
    let soon = [10, 30, 100, 500].map(Duration::from_millis);
    faults.extend(soon.map(Fault::PowerLossTwice));
    faults.extend(turns(20).map(Fault::Kill));
    faults.extend(turns(6).map(Fault::Pause));
    faults.extend(cuts.map(Fault::Partition));
    faults.extend(turns(2).map(Fault::FailingSync));
    faults.extend([
        Fault::LongOutage,
        Fault::LongOutage,
        Fault::SlowSync,
        Fault::FullDisks,
    ]);
    faults.shuffle(&mut StdRng::seed_from_u64(seed));
    faults
}
