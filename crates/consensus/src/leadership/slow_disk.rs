//! Decides when a leader with a slow disk lets a voter with a faster disk lead.
//!
//! A majority can commit without the leader's disk. But every write passes through the leader, and
//! its queue for the disk is limited. So the leader compares two times: how long its own disk takes
//! for entries, and how long each follower takes to acknowledge them, network included.
//!
//! # Invariants
//! - Leadership does not go back and forth. The successor must be [`CLEARLY`] times faster for
//!   [`SUSTAINED`], and a new leader keeps leadership for [`TENURE`].

use std::time::Duration;

use bitacora_types::{RaftId, Term};

use super::disk_observations::{Action, DiskObservations};

/// How many times faster a successor must be.
const CLEARLY: u32 = 4;
/// How long the difference must last.
const SUSTAINED: Duration = Duration::from_secs(3);
/// How long a leader leads at least, before it transfers leadership because of its disk.
const TENURE: Duration = Duration::from_secs(10);

/// Since when this node leads, and since when its disk is slow.
#[derive(Default)]
pub(super) struct SlowDisk {
    term: Term,
    leads_since: Duration,
    slow_since: Option<Duration>,
}

impl SlowDisk {
    /// `threshold`: a disk that takes this long is slow. Zero turns this off.
    pub(super) fn decide(
        &mut self,
        facts: &DiskObservations,
        bound: Duration,
        now: Duration,
    ) -> Option<Action> {
        if self.term != facts.term {
            *self = Self { term: facts.term, leads_since: now, slow_since: None };
        }
        let Some(to) = clearly_faster(facts.took, &facts.others_took, bound) else {
            self.slow_since = None;
            return None;
        };
        let slow_since = *self.slow_since.get_or_insert(now);
        let is_time = now.saturating_sub(self.leads_since) >= TENURE
            && now.saturating_sub(slow_since) >= SUSTAINED;
        if !is_time {
            return None;
        }
        // If the transfer fails, the next one comes after another minimum tenure.
        *self = Self::default();
        Some(Action::LeaveSlowDisk { to, took: facts.took })
    }
}

/// The fastest of `others`, if this node's disk takes `threshold` or longer and that one is clearly
/// faster.
fn clearly_faster(own: Duration, others: &[(RaftId, Duration)], bound: Duration) -> Option<RaftId> {
    let (node, took) = others.iter().min_by_key(|(_, took)| *took)?;
    let is_slow = !bound.is_zero() && own >= bound;
    (is_slow && own >= took.saturating_mul(CLEARLY)).then_some(*node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::followers::SpaceLevel;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    const A: RaftId = RaftId::new(2);
    const B: RaftId = RaftId::new(3);
    const BOUND: Duration = ms(250);

    #[test]
    fn leadership_goes_only_if_the_disk_is_slow_and_four_times_slower_than_the_best() {
        let faster = |own, a, b| clearly_faster(ms(own), &[(A, ms(a)), (B, ms(b))], BOUND);
        assert_eq!(faster(249, 1, 1), None, "slower, but not slow");
        assert_eq!(faster(250, 100, 62), Some(B));
        assert_eq!(faster(250, 100, 63), None, "all are slow");
        assert_eq!(clearly_faster(ms(900), &[], BOUND), None);
        assert_eq!(clearly_faster(ms(900), &[(A, ms(1))], Duration::ZERO), None, "turned off");
    }

    #[test]
    fn leadership_goes_only_after_its_tenure_and_when_the_difference_lasts() {
        let mut slow = SlowDisk::default();
        let mut at = |term, faster: Option<RaftId>, now| {
            let facts = DiskObservations {
                term: Term::new(term),
                took: BOUND,
                others_took: faster.map(|node| (node, ms(1))).into_iter().collect(),
                room: SpaceLevel::Enough,
                successors: Vec::new(),
            };
            slow.decide(&facts, BOUND, ms(now))
        };
        let leave = Some(Action::LeaveSlowDisk { to: B, took: BOUND });
        assert_eq!(at(4, Some(A), 0), None);
        assert_eq!(at(4, Some(A), 9_900), None, "a new leader");
        assert_eq!(at(4, None, 9_950), None, "no difference for a moment");
        assert_eq!(at(4, Some(A), 10_000), None);
        assert_eq!(at(4, Some(B), 12_900), None);
        assert_eq!(at(4, Some(B), 13_000), leave);
        assert_eq!(at(4, Some(B), 13_100), None, "it has just tried");
        assert_eq!(at(6, Some(B), 20_000), None, "elected again");
        assert_eq!(at(6, Some(B), 29_900), None);
        assert_eq!(at(6, Some(B), 30_000), leave);
    }
}
