//! Decides when a leader with a slow disk lets a voter with a faster disk lead.
//!
//! A majority can commit without the leader's disk. But every write passes through the leader, and
//! its queue for the disk is limited. So the leader compares two times: how long its own disk takes
//! for entries, and how long each follower takes to acknowledge them, network included.
//!
//! # Invariants
//! - Leadership does not go back and forth. The successor must be [`SPEEDUP_MIN`] times faster for
//!   [`SLOW_DURATION_MIN`], and a new leader keeps leadership for [`TENURE_MIN`].

use std::time::Duration;

use bitacora_types::{RaftId, Term};

use super::disk_observations::{DiskAction, DiskObservations};

/// How many times faster a successor must be.
const SPEEDUP_MIN: u32 = 4;
/// How long the difference must last.
const SLOW_DURATION_MIN: Duration = Duration::from_secs(3);
/// How long a leader leads at least, before it transfers leadership because of its disk.
const TENURE_MIN: Duration = Duration::from_secs(10);

/// Since when this node leads, and since when its disk is slow.
#[derive(Default)]
pub(super) struct SlowDiskPolicy {
    term: Term,
    leads_since: Duration,
    slow_since: Option<Duration>,
}

impl SlowDiskPolicy {
    /// `threshold`: a disk that takes this long is slow. Zero turns this off.
    pub(super) fn decide(
        &mut self,
        observations: &DiskObservations,
        threshold: Duration,
        now: Duration,
    ) -> Option<DiskAction> {
        if self.term != observations.term {
            *self = Self {
                term: observations.term,
                leads_since: now,
                slow_since: None,
            };
        }
        let Some(to) = find_faster_voter(
            observations.sync_latency,
            &observations.peer_latencies,
            threshold,
        ) else {
            self.slow_since = None;
            return None;
        };
        let slow_since = *self.slow_since.get_or_insert(now);
        let is_time = now.saturating_sub(self.leads_since) >= TENURE_MIN
            && now.saturating_sub(slow_since) >= SLOW_DURATION_MIN;
        if !is_time {
            return None;
        }
        // If the transfer fails, the next one comes after another minimum tenure.
        *self = Self::default();
        Some(DiskAction::TransferForSlowDisk {
            to,
            sync_latency: observations.sync_latency,
        })
    }
}

/// The fastest of `others`, if this node's disk takes `threshold` or longer and that one is clearly
/// faster.
fn find_faster_voter(
    own: Duration,
    others: &[(RaftId, Duration)],
    threshold: Duration,
) -> Option<RaftId> {
    let (node, latency) = others.iter().min_by_key(|(_, latency)| *latency)?;
    let is_slow = !threshold.is_zero() && own >= threshold;
    (is_slow && own >= latency.saturating_mul(SPEEDUP_MIN)).then_some(*node)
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
    const THRESHOLD: Duration = ms(250);

    #[test]
    fn transfers_only_if_slow_and_four_times_slower_than_the_best() {
        let faster = |own, a, b| find_faster_voter(ms(own), &[(A, ms(a)), (B, ms(b))], THRESHOLD);
        assert_eq!(faster(249, 1, 1), None, "slower, but not slow");
        assert_eq!(faster(250, 100, 62), Some(B));
        assert_eq!(faster(250, 100, 63), None, "all are slow");
        assert_eq!(find_faster_voter(ms(900), &[], THRESHOLD), None);
        assert_eq!(
            find_faster_voter(ms(900), &[(A, ms(1))], Duration::ZERO),
            None,
            "turned off"
        );
    }

    #[test]
    fn transfers_only_after_minimum_tenure_and_sustained_slowness() {
        let mut slow = SlowDiskPolicy::default();
        let mut at = |term, faster: Option<RaftId>, now| {
            let observations = DiskObservations {
                term: Term::new(term),
                sync_latency: THRESHOLD,
                peer_latencies: faster.map(|node| (node, ms(1))).into_iter().collect(),
                space_level: SpaceLevel::Enough,
                successors: Vec::new(),
            };
            slow.decide(&observations, THRESHOLD, ms(now))
        };
        let leave = Some(DiskAction::TransferForSlowDisk {
            to: B,
            sync_latency: THRESHOLD,
        });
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
