//! Decides whether a leader stays, transfers leadership or steps down. No I/O and no clock:
//! `supervisor` collects the [`Observations`] and executes the [`Decision`].
//!
//! The first of these rules that applies decides:
//!
//! | the leader | decision |
//! |---|---|
//! | cannot commit, because its heartbeats reach a majority but its entries do not | step down |
//! | has a health problem, and another voter is fitter | transfer |
//! | cannot be called by a majority | transfer |
//! | has a slow disk, and another voter has a much faster one | transfer |
//!
//! # Invariants
//! - If all voters are unwell, one still leads: for its health, a leader yields only to a voter
//!   that is strictly fitter. For the same reason, such transfers do not go back and forth.
//! - Slowness is no reason to step down: a link is blocked only if transfers fail
//!   (`followers::links`).

use std::time::Duration;

use bitacora_api_types::{Fitness, HealthProblem, NodeHealth};
use bitacora_types::{NodeName, RaftId, Term};

/// The pause between two attempts to transfer, for a leader that still serves some requests. A
/// failed transfer interrupts them.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The same pause for a leader that serves nothing.
const URGENT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a majority must report that it cannot call the leader.
const UNCALLABLE_DURATION_MIN: Duration = Duration::from_secs(3);
/// How many times faster the disk of a successor must be.
const SPEEDUP_MIN: u32 = 4;
/// How long that difference must last.
const SLOW_DURATION_MIN: Duration = Duration::from_secs(3);
/// How long a leader leads at least before it transfers leadership because its disk is slow.
const TENURE_MIN: Duration = Duration::from_secs(10);

/// What a leader knows at one moment.
#[derive(Clone, Default)]
pub(super) struct Observations {
    /// This node's monotonic time.
    pub(super) now: Duration,
    /// The term in which this node leads.
    pub(super) term: Term,
    pub(super) health: NodeHealth,
    /// How long entries take to reach this leader's disk.
    pub(super) sync_latency: Duration,
    pub(super) links: Links,
    /// The voters that respond and are nearly up to date, the best successor first.
    pub(super) voters: Vec<Voter>,
}

/// The links between a leader and the voters, as far as they keep it from serving.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) enum Links {
    /// Nothing is known against them.
    #[default]
    Usable,
    /// Entries wait for a commit that needs these members. Only heartbeats reach them.
    Blocked(Vec<NodeName>),
    /// A majority receives heartbeats, but cannot call the leader.
    OneWay,
}

/// Another voter, as the leader sees it.
#[derive(Clone)]
pub(super) struct Voter {
    pub(super) node: RaftId,
    /// `None` until it has reported its health to this leader.
    pub(super) fitness: Option<Fitness>,
    /// How long it takes to acknowledge entries, including the network. `None` if it has
    /// acknowledged too few lately.
    pub(super) sync_latency: Option<Duration>,
}

/// What a leader does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Stay,
    /// Transfers leadership to the first of these voters that takes over.
    Transfer {
        to: Vec<RaftId>,
        reason: Reason,
    },
    /// Lets the others elect a leader. A transfer would wait until the successor has all entries,
    /// and entries do not reach these members.
    StepDown {
        blocked: Vec<NodeName>,
    },
}

/// Why a leader transfers leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Unwell(HealthProblem),
    Uncallable,
    /// Entries take this long to reach its disk.
    SlowDisk(Duration),
}

/// The rules, and what they remember of the current term. All times are monotonic.
#[derive(Default)]
pub(super) struct LeadershipPolicy {
    /// A disk that takes this long for a sync is slow. Zero disables that rule.
    slow_disk_threshold: Duration,
    term: Term,
    /// The start of the term, or the last attempt to transfer because of a slow disk.
    tenure_start: Duration,
    slow_since: Option<Duration>,
    uncallable_since: Option<Duration>,
    /// The last attempt to transfer because of a health problem that still lasts.
    unwell_attempt_at: Option<Duration>,
    has_stepped_down: bool,
}

impl LeadershipPolicy {
    pub(super) fn new(slow_disk_threshold: Duration) -> Self {
        Self {
            slow_disk_threshold,
            ..Self::default()
        }
    }

    /// Decides what the leader does now. The caller must attempt what it returns.
    pub(super) fn decide(&mut self, seen: &Observations) -> Decision {
        if self.term != seen.term {
            *self = Self {
                term: seen.term,
                tenure_start: seen.now,
                ..Self::new(self.slow_disk_threshold)
            };
        }
        // openraft reports this node as the leader until another one is elected.
        if self.has_stepped_down {
            return Decision::Stay;
        }
        if let Links::Blocked(members) = &seen.links {
            self.has_stepped_down = true;
            let blocked = members.clone();
            return Decision::StepDown { blocked };
        }
        self.check_health(seen)
            .or_else(|| self.check_callable(seen))
            .or_else(|| self.check_disk_speed(seen))
            .unwrap_or(Decision::Stay)
    }

    fn check_health(&mut self, seen: &Observations) -> Option<Decision> {
        let fitness = seen.health.fitness();
        if fitness == Fitness::Fit {
            self.unwell_attempt_at = None;
            return None;
        }
        let retry_interval = if seen.health.can_lead() {
            RETRY_INTERVAL
        } else {
            URGENT_RETRY_INTERVAL
        };
        if self
            .unwell_attempt_at
            .is_some_and(|at| seen.now < at + retry_interval)
        {
            return None;
        }
        let to = voters_where(seen, |voter| voter.fitness > Some(fitness));
        if to.is_empty() {
            return None;
        }
        self.unwell_attempt_at = Some(seen.now);
        let reason = Reason::Unwell(seen.health.worst_problem()?);
        Some(Decision::Transfer { to, reason })
    }

    fn check_callable(&mut self, seen: &Observations) -> Option<Decision> {
        if seen.links != Links::OneWay {
            self.uncallable_since = None;
            return None;
        }
        let since = *self.uncallable_since.get_or_insert(seen.now);
        // A voter that is less fit would give leadership back at once.
        let to = voters_where(seen, |voter| voter.fitness >= Some(seen.health.fitness()));
        if seen.now < since + UNCALLABLE_DURATION_MIN || to.is_empty() {
            return None;
        }
        self.uncallable_since = None;
        let reason = Reason::Uncallable;
        Some(Decision::Transfer { to, reason })
    }

    /// A majority can commit without the leader's disk. But every write passes through the leader,
    /// and its queue for the disk is limited.
    fn check_disk_speed(&mut self, seen: &Observations) -> Option<Decision> {
        let Some(faster) = self.voter_with_faster_disk(seen) else {
            self.slow_since = None;
            return None;
        };
        let since = *self.slow_since.get_or_insert(seen.now);
        if seen.now < since + SLOW_DURATION_MIN || seen.now < self.tenure_start + TENURE_MIN {
            return None;
        }
        // If the transfer fails, the next one comes after another minimum tenure.
        self.tenure_start = seen.now;
        self.slow_since = None;
        Some(Decision::Transfer {
            to: vec![faster],
            reason: Reason::SlowDisk(seen.sync_latency),
        })
    }

    /// The fit voter with the fastest disk, if this leader's disk is slow and much slower.
    fn voter_with_faster_disk(&self, seen: &Observations) -> Option<RaftId> {
        if self.slow_disk_threshold.is_zero() || seen.sync_latency < self.slow_disk_threshold {
            return None;
        }
        let (latency, node) = seen
            .voters
            .iter()
            .filter(|voter| voter.fitness == Some(Fitness::Fit))
            .filter_map(|voter| Some((voter.sync_latency?, voter.node)))
            .min()?;
        (seen.sync_latency >= latency.saturating_mul(SPEEDUP_MIN)).then_some(node)
    }
}

fn voters_where(seen: &Observations, predicate: impl Fn(&Voter) -> bool) -> Vec<RaftId> {
    let chosen = seen.voters.iter().filter(|voter| predicate(voter));
    chosen.map(|voter| voter.node).collect()
}

#[cfg(test)]
mod tests {
    use bitacora_api_types::HealthProblem::{
        ApplyNeedsRepair, ApplyNeedsSpace, DiskFull, DiskLow, MemoryHigh, StateDiverged,
    };

    use super::*;

    const SLOW: Duration = ms(250);

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A well leader of term 1. The other voters have the ids 2 and 3, and sync in a millisecond.
    fn leader_at(now_ms: u64, others: [Fitness; 2]) -> Observations {
        let voter = |(id, fitness)| Voter {
            node: RaftId::new(id),
            fitness: Some(fitness),
            sync_latency: Some(ms(1)),
        };
        Observations {
            now: ms(now_ms),
            term: Term::new(1),
            voters: (2..).zip(others).map(voter).collect(),
            ..Observations::default()
        }
    }

    fn unwell_leader_at(now_ms: u64, problem: HealthProblem, others: [Fitness; 2]) -> Observations {
        Observations {
            health: NodeHealth::from_iter([problem]),
            ..leader_at(now_ms, others)
        }
    }

    fn transfer(to: &[u64], reason: Reason) -> Decision {
        let to = to.iter().copied().map(RaftId::new).collect();
        Decision::Transfer { to, reason }
    }

    #[test]
    fn an_unwell_leader_yields_only_to_fitter_voters() {
        use Fitness::{CannotApply, CannotVote, DeletesOnly, Fenced, Fit, ReadsOnly};
        let table: [(HealthProblem, [Fitness; 2], &[u64]); 10] = [
            (StateDiverged, [Fit, Fit], &[2, 3]),
            (StateDiverged, [Fenced, CannotVote], &[]),
            (ApplyNeedsRepair, [ReadsOnly, CannotApply], &[2]),
            (ApplyNeedsRepair, [CannotApply, Fenced], &[]),
            (ApplyNeedsSpace, [Fit, CannotApply], &[2]),
            (DiskFull, [DeletesOnly, ReadsOnly], &[2]),
            (DiskFull, [ReadsOnly, ReadsOnly], &[]),
            (DiskLow, [Fit, CannotApply], &[2]),
            (DiskLow, [DeletesOnly, ReadsOnly], &[]),
            (MemoryHigh, [Fit, Fit], &[]),
        ];
        for (problem, others, to) in table {
            let expected = match to {
                [] => Decision::Stay,
                to => transfer(to, Reason::Unwell(problem)),
            };
            let seen = unwell_leader_at(0, problem, others);
            let decision = LeadershipPolicy::new(SLOW).decide(&seen);
            assert_eq!(decision, expected, "{problem:?} beside {others:?}");
        }
    }

    #[test]
    fn a_voter_that_has_not_reported_its_health_is_not_fitter() {
        let mut seen = unwell_leader_at(0, DiskLow, [Fitness::Fit; 2]);
        seen.voters[0].fitness = None;
        let decision = LeadershipPolicy::new(SLOW).decide(&seen);
        assert_eq!(decision, transfer(&[3], Reason::Unwell(DiskLow)));
    }

    #[test]
    fn a_leader_that_serves_nothing_retries_sooner_than_one_that_is_low_on_space() {
        for (problem, interval_ms) in [(DiskLow, 10_000), (ApplyNeedsRepair, 1_000)] {
            let mut policy = LeadershipPolicy::new(SLOW);
            let mut at =
                |now_ms| policy.decide(&unwell_leader_at(now_ms, problem, [Fitness::Fit; 2]));
            let leave = transfer(&[2, 3], Reason::Unwell(problem));
            assert_eq!(at(0), leave);
            assert_eq!(at(interval_ms - 1), Decision::Stay);
            assert_eq!(at(interval_ms), leave);

            let recovered = leader_at(interval_ms + 1, [Fitness::Fit; 2]);
            assert_eq!(policy.decide(&recovered), Decision::Stay);
            let relapsed = unwell_leader_at(interval_ms + 2, problem, [Fitness::Fit; 2]);
            assert_eq!(policy.decide(&relapsed), leave);
        }
    }

    #[test]
    fn a_leader_that_cannot_commit_steps_down_once_in_a_term() {
        let blocked = vec!["node2".parse().unwrap()];
        let mut seen = unwell_leader_at(0, DiskLow, [Fitness::Fit; 2]);
        seen.links = Links::Blocked(blocked.clone());
        let step_down = Decision::StepDown { blocked };
        let mut policy = LeadershipPolicy::new(SLOW);
        assert_eq!(policy.decide(&seen), step_down);
        assert_eq!(policy.decide(&seen), Decision::Stay);
        seen.term = Term::new(3);
        assert_eq!(policy.decide(&seen), step_down);
    }

    #[test]
    fn a_leader_that_a_majority_cannot_call_for_a_while_transfers_to_a_fit_voter() {
        let mut policy = LeadershipPolicy::new(SLOW);
        let mut at = |now_ms, links| {
            let seen = leader_at(now_ms, [Fitness::Fit, Fitness::CannotApply]);
            policy.decide(&Observations { links, ..seen })
        };
        assert_eq!(at(0, Links::OneWay), Decision::Stay);
        assert_eq!(at(2_000, Links::Usable), Decision::Stay);
        assert_eq!(at(3_000, Links::OneWay), Decision::Stay);
        assert_eq!(at(5_999, Links::OneWay), Decision::Stay);
        assert_eq!(at(6_000, Links::OneWay), transfer(&[2], Reason::Uncallable));
    }

    #[test]
    fn a_disk_is_a_reason_only_if_it_is_slow_and_four_times_slower_than_that_of_a_fit_voter() {
        let faster = |threshold, own_ms, others_ms: [u64; 2], others| {
            let mut seen = leader_at(0, others);
            seen.sync_latency = ms(own_ms);
            for (voter, latency_ms) in seen.voters.iter_mut().zip(others_ms) {
                voter.sync_latency = Some(ms(latency_ms));
            }
            let policy = LeadershipPolicy::new(threshold);
            policy.voter_with_faster_disk(&seen).map(RaftId::get)
        };
        let fit = [Fitness::Fit; 2];
        assert_eq!(faster(SLOW, 249, [1, 1], fit), None, "slower, but not slow");
        assert_eq!(faster(SLOW, 250, [100, 62], fit), Some(3));
        assert_eq!(faster(SLOW, 250, [100, 63], fit), None, "all are slow");
        assert_eq!(faster(Duration::ZERO, 900, [1, 1], fit), None, "disabled");
        let one_is_full = [Fitness::DeletesOnly, Fitness::Fit];
        assert_eq!(faster(SLOW, 900, [1, 2], one_is_full), Some(3));
    }

    #[test]
    fn a_slow_disk_counts_only_after_a_minimum_tenure_and_if_it_lasts() {
        let mut policy = LeadershipPolicy::new(SLOW);
        let mut at = |term, sync_latency, now_ms| {
            policy.decide(&Observations {
                term: Term::new(term),
                sync_latency,
                ..leader_at(now_ms, [Fitness::Fit; 2])
            })
        };
        let leave = transfer(&[2], Reason::SlowDisk(SLOW));
        assert_eq!(at(4, SLOW, 0), Decision::Stay);
        assert_eq!(at(4, SLOW, 9_900), Decision::Stay, "a new leader");
        assert_eq!(at(4, ms(1), 9_950), Decision::Stay, "fast for a moment");
        assert_eq!(at(4, SLOW, 10_000), Decision::Stay);
        assert_eq!(at(4, SLOW, 12_900), Decision::Stay);
        assert_eq!(at(4, SLOW, 13_000), leave);
        assert_eq!(at(4, SLOW, 13_100), Decision::Stay, "it has just tried");
        assert_eq!(at(6, SLOW, 20_000), Decision::Stay, "elected again");
        assert_eq!(at(6, SLOW, 29_900), Decision::Stay);
        assert_eq!(at(6, SLOW, 30_000), leave);
    }
}
