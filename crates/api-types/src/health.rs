//! What is wrong with a node, and what it can still do.

use std::collections::BTreeSet;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A problem of a node. The worst one is first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum HealthProblem {
    /// Its disk has returned an I/O error, so it is about to exit.
    DiskFailed,
    /// Its disk has lost entries that it had acknowledged.
    EntriesLost,
    /// It is about to quarantine its data, and to join again under a new id.
    Rejoining,
    /// It has just started, and too few members have told it what it had acknowledged.
    DiskUnconfirmed,
    /// Its disk has completed no test write for some seconds: it hangs, or returns errors.
    DiskStalled,
    /// It finishes its last requests, and then exits or restarts.
    Stopping,
    /// Its state is corrupt, or differs from that of the majority.
    StateDiverged,
    /// It cannot apply the next entry, which needs a value that is damaged on its disk.
    ApplyNeedsRepair,
    /// It cannot apply the next entry, or install a snapshot, until its disk has more space.
    ApplyNeedsSpace,
    /// Its disk has space only for internal entries.
    DiskFull,
    /// Its disk has space only for deletes.
    DiskLow,
    /// It receives heartbeats from its leader, but cannot call it.
    LeaderUnreachable,
    /// It is near its memory limit.
    MemoryHigh,
    /// A problem that only a later release knows.
    #[serde(other)]
    Unknown,
}

impl HealthProblem {
    /// Whether a node with this problem cannot serve clients. A full disk is no such problem:
    /// reads and deletes must still reach the node.
    const fn prevents_serving(self) -> bool {
        match self {
            Self::DiskFailed
            | Self::EntriesLost
            | Self::Rejoining
            | Self::Stopping
            | Self::StateDiverged
            | Self::ApplyNeedsRepair
            | Self::ApplyNeedsSpace
            | Self::LeaderUnreachable => true,
            Self::DiskUnconfirmed
            | Self::DiskStalled
            | Self::DiskFull
            | Self::DiskLow
            | Self::MemoryHigh
            | Self::Unknown => false,
        }
    }

    /// The best that a node with this problem can be as a leader.
    pub const fn fitness(self) -> Fitness {
        match self {
            Self::DiskFailed
            | Self::EntriesLost
            | Self::Rejoining
            | Self::DiskUnconfirmed
            | Self::DiskStalled => Fitness::CannotVote,
            Self::Stopping => Fitness::Stopping,
            Self::StateDiverged => Fitness::Fenced,
            Self::ApplyNeedsRepair | Self::ApplyNeedsSpace => Fitness::CannotApply,
            Self::DiskFull => Fitness::ReadsOnly,
            Self::DiskLow => Fitness::DeletesOnly,
            // Load would follow the leadership, and a link may be broken at the leader's end.
            Self::LeaderUnreachable | Self::MemoryHigh | Self::Unknown => Fitness::Fit,
        }
    }
}

/// Continues a sentence that begins with the name of the node.
impl fmt::Display for HealthProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DiskFailed => "has a disk that has failed",
            Self::EntriesLost => "has lost entries",
            Self::Rejoining => "is about to rejoin with an empty disk",
            Self::DiskUnconfirmed => "does not know yet whether its disk is intact",
            Self::DiskStalled => "has a disk that completes no write",
            Self::Stopping => "is shutting down",
            Self::StateDiverged => "has a state that has diverged",
            Self::ApplyNeedsRepair => "cannot apply entries until a damaged value is repaired",
            Self::ApplyNeedsSpace => "cannot apply entries until its disk has more space",
            Self::DiskFull => "has a full disk",
            Self::DiskLow => "is low on disk space",
            Self::LeaderUnreachable => "cannot call its leader",
            Self::MemoryHigh => "is near its memory limit",
            Self::Unknown => "has a problem that this release does not know",
        })
    }
}

/// What a node could do for clients as a leader, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// Nothing: it takes no part in elections.
    CannotVote,
    /// Nothing: it still votes, but would be gone in a moment.
    Stopping,
    /// It could replicate its log, but must not use its state.
    Fenced,
    /// It could commit entries, but would not apply them, so no request would end.
    CannotApply,
    /// It could serve reads.
    ReadsOnly,
    /// It could serve reads and deletes.
    DeletesOnly,
    /// It could serve all requests.
    Fit,
}

/// The problems that a node knows itself to have, the worst one first. Empty if it is well.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct NodeHealth(BTreeSet<HealthProblem>);

impl NodeHealth {
    /// The problems, the worst one first.
    pub fn problems(&self) -> impl Iterator<Item = HealthProblem> + '_ {
        self.0.iter().copied()
    }

    /// The worst problem, which decides the node's [`Fitness`].
    pub fn worst_problem(&self) -> Option<HealthProblem> {
        self.0.first().copied()
    }

    /// Whether the node has this problem.
    pub fn has(&self, problem: HealthProblem) -> bool {
        self.0.contains(&problem)
    }

    /// Forgets a problem.
    pub fn remove(&mut self, problem: HealthProblem) {
        self.0.remove(&problem);
    }

    /// The worst problem that keeps it from serving clients. Without one, it serves as soon as it
    /// is in sync with a leader.
    pub fn serving_problem(&self) -> Option<HealthProblem> {
        self.problems().find(|problem| problem.prevents_serving())
    }

    /// Whether requests would end if it led. With a full disk, writes would end with a refusal.
    pub fn can_lead(&self) -> bool {
        self.fitness() >= Fitness::ReadsOnly
    }

    /// Whether its disk has space for all writes.
    pub fn has_space_for_writes(&self) -> bool {
        !self.has(HealthProblem::DiskFull) && !self.has(HealthProblem::DiskLow)
    }

    /// What it could do as a leader.
    pub fn fitness(&self) -> Fitness {
        self.worst_problem()
            .map_or(Fitness::Fit, HealthProblem::fitness)
    }
}

impl Extend<HealthProblem> for NodeHealth {
    fn extend<I: IntoIterator<Item = HealthProblem>>(&mut self, problems: I) {
        self.0.extend(problems);
    }
}

impl FromIterator<HealthProblem> for NodeHealth {
    fn from_iter<I: IntoIterator<Item = HealthProblem>>(problems: I) -> Self {
        Self(problems.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::HealthProblem::*;
    use super::*;

    #[test]
    fn each_problem_decides_separately_whether_a_node_can_serve_lead_and_vote() {
        let table = [
            (DiskFailed, ""),
            (EntriesLost, ""),
            (Rejoining, ""),
            (DiskUnconfirmed, "serve"),
            (DiskStalled, "serve"),
            (Stopping, "vote"),
            (StateDiverged, "vote"),
            (ApplyNeedsRepair, "vote"),
            (ApplyNeedsSpace, "vote"),
            (DiskFull, "serve lead vote"),
            (DiskLow, "serve lead vote"),
            (LeaderUnreachable, "lead vote"),
            (MemoryHigh, "serve lead vote"),
            (Unknown, "serve lead vote"),
        ];
        for (problem, abilities) in table {
            let health = NodeHealth::from_iter([problem]);
            let can_serve = health.serving_problem().is_none();
            let can_vote = health.fitness() > Fitness::CannotVote;
            assert_eq!(can_serve, abilities.contains("serve"), "{problem:?}");
            assert_eq!(health.can_lead(), abilities.contains("lead"), "{problem:?}");
            assert_eq!(can_vote, abilities.contains("vote"), "{problem:?}");
        }
        let problems = table.map(|(problem, _)| problem);
        assert!(problems.is_sorted());
        assert!(
            problems.is_sorted_by_key(|problem| problem.fitness()),
            "the worst one is first"
        );
    }

    #[test]
    fn a_problem_of_a_later_release_hides_no_other_one() {
        let health: NodeHealth = serde_json::from_str(r#"["too_hot", "disk_low"]"#).unwrap();
        assert_eq!(health.problems().collect::<Vec<_>>(), [DiskLow, Unknown]);
    }
}
