//! Member health as the leader sees it, and the cluster's failure tolerance.
//!
//! Plans of changes, the doctor, `bitacora status`, `GET /v1/cluster` and the metrics for alerts
//! and dashboards all use these rules.
//!
//! # Invariants
//! - A voter counts for writes only if it responds, has space on its disk, and is nearly up to
//!   date. It counts for the failure tolerance only if it could also lead, and is not catching up.
//! - The failure tolerance covers the leader, whose successor needs the links between followers.
//! - [`ClusterHealth::dependable_voters`] decides whether the cluster can spare a node.

use std::collections::BTreeMap;
use std::time::Duration;

use bitacora_api_types::{CatchUp, Fitness, HealthProblem, NodeHealth};
use bitacora_types::{Index, NodeName, RaftId};

use super::mesh::{can_elect_after, unlinked_pairs};

/// A voter that lacks more entries than this cannot acknowledge a new one soon.
pub const VOTER_LAG_MAX_ENTRIES: u64 = 10_000;
/// The same holds for a voter that has lacked an entry for longer than this: its disk may hang
/// although the node responds.
const VOTER_LAG_MAX: Duration = Duration::from_secs(10);
/// A learner may vote when it lacks no more committed bytes than this, and no entry that is older
/// than this. Then it delays no commit for long (Ongaro's thesis, §4.2.1).
const PROMOTION_LAG_MAX_BYTES: u64 = 16 << 20;
pub(crate) const PROMOTION_LAG_MAX: Duration = Duration::from_secs(2);

/// Whether a member responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// It has responded recently.
    Alive,
    /// It has not responded recently, but has not been silent for long.
    Suspect,
    /// It has been silent for so long that it counts as gone.
    Dead,
}

/// A member as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct MemberStatus {
    pub node: RaftId,
    pub name: NodeName,
    /// Whether it votes.
    pub is_voter: bool,
    /// Whether it leads.
    pub is_leader: bool,
    /// Whether it responds.
    pub liveness: Liveness,
    /// Time since this leader sent the newest message that it has acknowledged. `None`: it has not
    /// responded to this leader yet.
    pub since_last_contact: Option<Duration>,
    /// The problems that it has last reported; none until its first report.
    pub health: NodeHealth,
    /// Time since this leader requested that report. `None` until the first report.
    pub health_age: Option<Duration>,
    /// For each other follower that it has tested: whether it can call that one.
    pub links: BTreeMap<RaftId, bool>,
    /// The last index that it is known to have.
    pub matched: Option<Index>,
    /// Number of entries that it is not known to have.
    pub lag_entries: u64,
    /// How long it has lacked the first of them. Entries from before this process started do not
    /// count.
    pub lag: Duration,
    /// The bytes of the committed entries that it lacks. `None` if some are from before this
    /// process started.
    pub lag_bytes: Option<u64>,
    /// Heartbeats reach it, but entries do not.
    pub is_blocked: bool,
    /// Heartbeats reach it, but polls do not. So its report is old, and it may get no vote request.
    pub is_unpollable: bool,
    /// Its progress, while it responds and is behind.
    pub catch_up: Option<CatchUp>,
}

impl MemberStatus {
    /// Whether it has responded recently.
    pub fn is_alive(&self) -> bool {
        self.liveness == Liveness::Alive
    }

    /// How many entries this member lacks. `None` until the member has responded to this leader:
    /// the leader does not know which entries the member got from earlier leaders.
    pub fn known_lag_entries(&self) -> Option<u64> {
        self.since_last_contact
            .is_some()
            .then_some(self.lag_entries)
    }

    /// Whether it has been silent for so long that it counts as gone.
    pub fn is_dead(&self) -> bool {
        self.liveness == Liveness::Dead
    }

    /// Whether its disk accepts entries.
    pub fn has_space(&self) -> bool {
        !self.health.has(HealthProblem::DiskFull)
    }

    /// Whether it is nearly up to date.
    pub fn is_caught_up(&self) -> bool {
        !self.is_blocked && self.lag_entries <= VOTER_LAG_MAX_ENTRIES && self.lag <= VOTER_LAG_MAX
    }

    /// Whether it lacks so little that it may become a voter.
    pub fn is_ready_to_vote(&self) -> bool {
        let is_small = self
            .lag_bytes
            .is_some_and(|bytes| bytes <= PROMOTION_LAG_MAX_BYTES);
        is_small && self.lag <= PROMOTION_LAG_MAX
    }

    /// Whether a new entry will soon be on its disk.
    fn is_active_voter(&self) -> bool {
        let stays = !self.health.has(HealthProblem::Stopping);
        let can_store = self.has_space() && !self.health.has(HealthProblem::DiskStalled);
        self.is_voter && stays && self.is_alive() && can_store && self.is_caught_up()
    }

    fn is_voter_with_space(&self) -> bool {
        self.is_voter && self.health.has_space_for_writes()
    }

    /// Whether writes can count on it. A leader refuses writes if no majority has space for
    /// them.
    fn stores_writes(&self) -> bool {
        self.is_active_voter() && self.health.has_space_for_writes()
    }

    /// Whether it could lead if the leader failed, whatever space its disk has.
    fn is_electable_voter(&self) -> bool {
        let is_up_to_date = self.is_caught_up() && self.catch_up.is_none();
        let responds = self.is_alive() && !self.is_unpollable;
        self.is_voter && responds && is_up_to_date && self.health.can_lead()
    }

    /// Whether it stores writes, and could lead if the leader failed.
    pub fn is_healthy(&self) -> bool {
        self.is_electable_voter() && self.health.fitness() == Fitness::Fit
    }
}

/// The state of a cluster, now or after a change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterHealth {
    /// Names of the voters.
    pub voters: Vec<NodeName>,
    /// Names of the learners.
    pub learners: Vec<NodeName>,
    /// Number of voters that are a majority.
    pub quorum: usize,
    /// Number of voters that have space for writes, whether or not they respond.
    pub voters_with_space: usize,
    /// Number of voters that respond, are not shutting down, accept entries and lack at most
    /// [`VOTER_LAG_MAX_ENTRIES`].
    pub active_voters: usize,
    /// How many of these also have space for writes.
    pub writable_voters: usize,
    /// How many of those could also lead.
    pub healthy_voters: usize,
    /// Number of voters that could lead, if only to serve reads.
    pub electable_voters: usize,
    /// Whether the leader is healthy. If not, no write succeeds until another node leads.
    pub is_leader_healthy: bool,
    /// The pairs of healthy voters that cannot reach each other, each as `node2 and node3`.
    pub unlinked_pairs: Vec<String>,
    failure_tolerance: usize,
}

impl ClusterHealth {
    /// The state of a cluster with these members.
    pub fn from_members(members: &[MemberStatus]) -> Self {
        let mut voters = Vec::new();
        let mut learners = Vec::new();
        for member in members {
            if member.is_voter {
                voters.push(member.name.clone());
            } else {
                learners.push(member.name.clone());
            }
        }
        let quorum = if voters.is_empty() {
            0
        } else {
            voters.len() / 2 + 1
        };
        let count = |predicate: fn(&MemberStatus) -> bool| {
            members.iter().filter(|member| predicate(member)).count()
        };
        let healthy: Vec<_> = members
            .iter()
            .filter(|member| member.is_healthy())
            .collect();
        let unlinked_pairs = unlinked_pairs(&healthy);
        let mut failure_tolerance = healthy.len().saturating_sub(quorum);
        if !unlinked_pairs.is_empty() {
            // The worst failures include the leader.
            let mut followers = healthy.clone();
            followers.retain(|voter| !voter.is_leader);
            let leaders = healthy.len() - followers.len();
            let is_survived =
                |failures: &usize| can_elect_after(&followers, quorum, failures - leaders);
            failure_tolerance = (1..=failure_tolerance).take_while(is_survived).count();
        }
        Self {
            voters,
            learners,
            quorum,
            voters_with_space: count(MemberStatus::is_voter_with_space),
            active_voters: count(MemberStatus::is_active_voter),
            writable_voters: count(MemberStatus::stores_writes),
            healthy_voters: healthy.len(),
            electable_voters: count(MemberStatus::is_electable_voter),
            is_leader_healthy: members
                .iter()
                .any(|member| member.is_leader && member.is_healthy()),
            unlinked_pairs,
            failure_tolerance,
        }
    }

    /// How many more voter failures the cluster can tolerate.
    pub const fn failure_tolerance(&self) -> usize {
        self.failure_tolerance
    }

    /// Whether writes have stopped, and would not continue even if all voters responded.
    pub fn has_stopped_for_space(&self) -> bool {
        self.voters_with_space < self.quorum
    }

    /// The voters that count towards the majority which a stop or a membership change must leave.
    /// `before` is the cluster before that step. If full disks have stopped the writes already, the
    /// step may be their cure, and only has to keep a leader.
    pub fn dependable_voters(&self, before: &Self) -> usize {
        if before.has_stopped_for_space() {
            self.electable_voters
        } else {
            self.healthy_voters
        }
    }

    /// Whether the cluster accepts and commits writes.
    pub fn accepts_writes(&self) -> bool {
        self.is_leader_healthy && self.writable_voters >= self.quorum
    }
}

#[cfg(test)]
impl MemberStatus {
    /// Members in short form: `n1*` leads, `n2!` has been silent for long, `n2?` has not responded
    /// yet, `+n4` is a learner.
    pub(crate) fn parse_shorthand_list(text: &str) -> Vec<Self> {
        let member = |(id, word): (u64, &str)| Self {
            node: RaftId::new(id),
            name: word.trim_matches(['*', '!', '?', '+']).parse().unwrap(),
            is_voter: !word.starts_with('+'),
            is_leader: word.ends_with('*'),
            liveness: match word.chars().last() {
                Some('!') => Liveness::Dead,
                Some('?') => Liveness::Suspect,
                _ => Liveness::Alive,
            },
            since_last_contact: None,
            health: NodeHealth::default(),
            health_age: None,
            links: BTreeMap::new(),
            matched: None,
            lag_entries: 0,
            lag: Duration::ZERO,
            lag_bytes: Some(0),
            is_blocked: false,
            is_unpollable: false,
            catch_up: None,
        };
        (1..).zip(text.split(' ')).map(member).collect()
    }

    /// Like [`Self::parse_shorthand_list`], with links that are down: `23` leads from n2 to n3.
    pub(crate) fn parse_with_cuts(text: &str, cuts: &str) -> Vec<Self> {
        let mut members = Self::parse_shorthand_list(text);
        for cut in cuts.split_whitespace() {
            let (from, to) = cut.split_at(1);
            let from = &mut members[from.parse::<usize>().unwrap() - 1];
            from.links.insert(RaftId::new(to.parse().unwrap()), false);
        }
        members
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_or_lagging_voter_does_not_count() {
        let failure_tolerance =
            |members: &[MemberStatus]| ClusterHealth::from_members(members).failure_tolerance();
        let three = || MemberStatus::parse_shorthand_list("n1* n2 n3");
        assert_eq!(failure_tolerance(&three()), 1);
        assert_eq!(
            failure_tolerance(&MemberStatus::parse_shorthand_list("n1* n2 n3?")),
            0
        );
        assert_eq!(
            failure_tolerance(&MemberStatus::parse_shorthand_list("n1* n2 +n3")),
            0,
            "a learner does not count"
        );
        let changed = |change: fn(&mut MemberStatus)| {
            let mut members = three();
            change(&mut members[2]);
            failure_tolerance(&members)
        };
        assert_eq!(changed(|seen| seen.is_unpollable = true), 0);
        assert_eq!(changed(|seen| seen.lag_entries = VOTER_LAG_MAX_ENTRIES), 1);
        assert_eq!(
            changed(|seen| seen.lag_entries = VOTER_LAG_MAX_ENTRIES + 1),
            0
        );
        assert_eq!(
            changed(|seen| seen.lag = VOTER_LAG_MAX * 2),
            0,
            "its disk hangs"
        );
    }

    #[test]
    fn the_tolerance_covers_a_leader_whose_followers_cannot_reach_each_other() {
        for (cluster, cuts, tolerance) in [
            ("n1* n2 n3", "23", 0),
            ("n1* n2 n3 +n4", "24 43", 1),
            ("n1* n2 n3 n4 n5", "", 2),
            ("n1* n2 n3 n4 n5", "32", 1),
            ("n1* n2 n3 n4 n5", "23 45", 0),
            ("n1* n2 n3 n4 n5!", "25", 1),
            ("n1* n2 n3 n4 n5!", "23", 0),
        ] {
            let health = ClusterHealth::from_members(&MemberStatus::parse_with_cuts(cluster, cuts));
            assert_eq!(health.failure_tolerance(), tolerance, "{cluster}: {cuts}");
            assert!(health.accepts_writes());
        }
    }

    #[test]
    fn unwell_followers_leave_no_tolerance_and_stop_writes_only_if_they_cannot_store_them() {
        for (problem, tolerance, accepts_writes) in [
            (HealthProblem::StateDiverged, 0, true),
            (HealthProblem::ApplyNeedsRepair, 0, true),
            (HealthProblem::Stopping, 0, false),
            (HealthProblem::DiskStalled, 0, false),
            (HealthProblem::DiskFull, 0, false),
            (HealthProblem::DiskLow, 0, false),
            (HealthProblem::MemoryHigh, 1, true),
        ] {
            let mut members = MemberStatus::parse_shorthand_list("n1* n2 n3");
            members[2].health.extend([problem]);
            let with_one = ClusterHealth::from_members(&members);
            assert_eq!(with_one.failure_tolerance(), tolerance, "{problem:?}");
            assert!(with_one.accepts_writes(), "{problem:?}");

            members[1].health.extend([problem]);
            let with_both = ClusterHealth::from_members(&members);
            assert_eq!(with_both.accepts_writes(), accepts_writes, "{problem:?}");
        }
    }

    #[test]
    fn lag_is_unknown_until_the_member_responds_to_this_leader() {
        let replaced = MemberStatus {
            lag_entries: 58,
            ..MemberStatus::parse_shorthand_list("n1!").remove(0)
        };
        assert_eq!(replaced.known_lag_entries(), None);
        assert_eq!(
            MemberStatus {
                since_last_contact: Some(Duration::ZERO),
                ..replaced
            }
            .known_lag_entries(),
            Some(58)
        );
    }

    #[test]
    fn writes_need_a_healthy_majority_and_a_healthy_leader() {
        let accepts_writes =
            |members: &[MemberStatus]| ClusterHealth::from_members(members).accepts_writes();
        assert!(accepts_writes(&MemberStatus::parse_shorthand_list("n1*")));
        assert!(accepts_writes(&MemberStatus::parse_shorthand_list(
            "n1* n2 n3!"
        )));
        assert!(!accepts_writes(&MemberStatus::parse_shorthand_list(
            "n1* n2! n3!"
        )));
        let mut short = MemberStatus::parse_shorthand_list("n1* n2 n3");
        short[0].health.extend([HealthProblem::DiskLow]);
        assert!(!accepts_writes(&short), "this leader refuses writes");
    }
}
