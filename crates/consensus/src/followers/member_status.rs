//! Member health as the leader sees it, and the cluster's failure tolerance.
//!
//! Plans of changes, the doctor, `bitacora status`, `GET /v1/cluster` and the metrics for alerts
//! and dashboards all use this one rule.
//!
//! # Invariants
//! - SE1 A voter counts only if it responds, has space on its disk, and is nearly up to date.

use std::time::Duration;

use bitacora_types::{Index, NodeName, RaftId};

use super::disk::SpaceLevel;

/// A voter that lacks more entries than this cannot acknowledge a new one soon.
pub const VOTER_LAG_MAX_ENTRIES: u64 = 10_000;
/// The same holds for a voter that has lacked an entry for longer than this: its disk may hang
/// although the node responds.
const VOTER_LAG_MAX: Duration = Duration::from_secs(10);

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
pub struct MemberStatus {
    /// Its id.
    pub node: RaftId,
    /// Its name.
    pub name: NodeName,
    /// Whether it votes.
    pub is_voter: bool,
    /// Whether it leads.
    pub is_leader: bool,
    /// Whether it responds.
    pub heard: Liveness,
    /// Time since this leader sent the newest message that it has acknowledged. `None`: it has not
    /// responded to this leader yet.
    pub silence: Option<Duration>,
    /// What its disk has space for.
    pub room: SpaceLevel,
    /// The last index that it is known to have.
    pub matched: Option<Index>,
    /// Number of entries that it is not known to have.
    pub lag_entries: u64,
    /// How long it has lacked the first of them. Entries from before this process started do not
    /// count.
    pub lag: Duration,
}

impl MemberStatus {
    /// Whether it has responded recently.
    pub fn answers(&self) -> bool {
        self.heard == Liveness::Alive
    }

    /// How many entries this member lacks. `None` until the member has responded to this leader: the
    /// leader does not know which entries the member got from earlier leaders.
    pub fn lacks(&self) -> Option<u64> {
        self.silence.is_some().then_some(self.lag_entries)
    }

    /// Whether it has been silent for so long that it counts as gone.
    pub fn is_silent(&self) -> bool {
        self.heard == Liveness::Dead
    }

    /// Whether its disk accepts entries.
    pub fn has_room(&self) -> bool {
        self.room != SpaceLevel::Reserve
    }

    /// Whether it is nearly up to date.
    pub fn is_near(&self) -> bool {
        self.lag_entries <= VOTER_LAG_MAX_ENTRIES && self.lag <= VOTER_LAG_MAX
    }

    /// Whether a new entry will soon be on its disk.
    fn takes_part(&self) -> bool {
        self.is_voter && self.answers() && self.has_room() && self.is_near()
    }

    /// Whether writes can count on it (SE1). A leader refuses writes if no majority has space for
    /// them.
    pub fn is_well(&self) -> bool {
        self.takes_part() && self.room == SpaceLevel::Enough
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
    /// Number of voters that respond, accept entries and lack at most [`VOTER_LAG_MAX_ENTRIES`].
    pub answering: usize,
    /// How many of these also have space for writes.
    pub well: usize,
    /// Whether the leader is one of them. If not, it refuses writes until another node leads.
    pub is_leader_well: bool,
}

impl ClusterHealth {
    /// The state of a cluster with these members.
    pub fn of(members: &[MemberStatus]) -> Self {
        let names = |wanted: bool| {
            let chosen = members.iter().filter(move |member| member.is_voter == wanted);
            chosen.map(|member| member.name.clone()).collect::<Vec<_>>()
        };
        let voters = names(true);
        Self {
            quorum: if voters.is_empty() { 0 } else { voters.len() / 2 + 1 },
            voters,
            learners: names(false),
            answering: members.iter().filter(|member| member.takes_part()).count(),
            well: members.iter().filter(|member| member.is_well()).count(),
            is_leader_well: members.iter().any(|member| member.is_leader && member.is_well()),
        }
    }

    /// How many more voter failures the cluster can tolerate.
    pub fn may_fail(&self) -> usize {
        self.well.saturating_sub(self.quorum)
    }

    /// Whether the cluster accepts and commits writes.
    pub fn takes_writes(&self) -> bool {
        self.is_leader_well && self.well >= self.quorum
    }
}

#[cfg(test)]
impl MemberStatus {
    /// Members in short form: `n1*` leads, `n2!` has been silent for long, `n2?` has not responded
    /// yet, `+n4` is a learner.
    pub(crate) fn all(text: &str) -> Vec<Self> {
        let member = |(id, word): (u64, &str)| Self {
            node: RaftId::new(id),
            name: word.trim_matches(['*', '!', '?', '+']).parse().unwrap(),
            is_voter: !word.starts_with('+'),
            is_leader: word.ends_with('*'),
            heard: match word.chars().last() {
                Some('!') => Liveness::Dead,
                Some('?') => Liveness::Suspect,
                _ => Liveness::Alive,
            },
            silence: None,
            room: SpaceLevel::Enough,
            matched: None,
            lag_entries: 0,
            lag: Duration::ZERO,
        };
        (1..).zip(text.split(' ')).map(member).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_that_is_silent_far_behind_or_short_of_space_does_not_count_se1() {
        let may_fail = |members: &[MemberStatus]| ClusterHealth::of(members).may_fail();
        let three = || MemberStatus::all("n1* n2 n3");
        assert_eq!(may_fail(&three()), 1);
        assert_eq!(may_fail(&MemberStatus::all("n1* n2 n3?")), 0);
        assert_eq!(may_fail(&MemberStatus::all("n1* n2 +n3")), 0, "a learner does not count");
        let changed = |change: fn(&mut MemberStatus)| {
            let mut members = three();
            change(&mut members[2]);
            may_fail(&members)
        };
        assert_eq!(changed(|seen| seen.lag_entries = VOTER_LAG_MAX_ENTRIES), 1);
        assert_eq!(changed(|seen| seen.lag_entries = VOTER_LAG_MAX_ENTRIES + 1), 0);
        assert_eq!(changed(|seen| seen.lag = VOTER_LAG_MAX * 2), 0, "its disk hangs");
        for room in [SpaceLevel::Deletes, SpaceLevel::Reserve] {
            let mut members = three();
            members[2].room = room;
            assert_eq!(may_fail(&members), 0, "{room:?}");
        }
    }

    #[test]
    fn what_a_member_lacks_is_unknown_until_it_has_answered_this_leader() {
        let replaced = MemberStatus { lag_entries: 58, ..MemberStatus::all("n1!").remove(0) };
        assert_eq!(replaced.lacks(), None);
        assert_eq!(MemberStatus { silence: Some(Duration::ZERO), ..replaced }.lacks(), Some(58));
    }

    #[test]
    fn writes_need_a_healthy_majority_and_a_healthy_leader() {
        let takes_writes = |members: &[MemberStatus]| ClusterHealth::of(members).takes_writes();
        assert!(takes_writes(&MemberStatus::all("n1*")));
        assert!(takes_writes(&MemberStatus::all("n1* n2 n3!")));
        assert!(!takes_writes(&MemberStatus::all("n1* n2! n3!")));
        let mut short = MemberStatus::all("n1* n2 n3");
        short[0].room = SpaceLevel::Deletes;
        assert!(!takes_writes(&short), "this leader refuses writes");
    }
}
