//! Decides when a leader that is low on disk space lets a voter with more space lead.

use std::time::Duration;

use super::disk_observations::{DiskAction, DiskObservations};
use crate::followers::SpaceLevel;

/// How often a leader that is low on space tries to let another node lead.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// When a leader that is low on space last tried to let another node lead.
#[derive(Default)]
pub(super) struct LowSpacePolicy(Option<Duration>);

impl LowSpacePolicy {
    /// A leader without space cannot accept writes, but a voter with space can.
    pub(super) fn decide(
        &mut self,
        observations: &DiskObservations,
        now: Duration,
    ) -> Option<DiskAction> {
        if observations.space_level == SpaceLevel::Enough {
            self.0 = None;
        }
        let has_more = observations
            .successors
            .iter()
            .filter(|(_, space_level)| *space_level > observations.space_level);
        let to: Vec<_> = has_more.map(|(node, _)| *node).collect();
        let is_due = self
            .0
            .is_none_or(|last| now.saturating_sub(last) >= TRANSFER_RETRY_INTERVAL);
        if to.is_empty() || !is_due {
            return None;
        }
        self.0 = Some(now);
        Some(DiskAction::TransferForLowSpace { to })
    }
}

#[cfg(test)]
mod tests {
    use bitacora_types::{RaftId, Term};

    use super::*;

    #[test]
    fn low_space_leader_transfers_to_voters_with_more_and_retries() {
        use SpaceLevel::{Deletes, Enough, Reserve};
        let mut policy = LowSpacePolicy::default();
        let mut at = |now, space_level, others: [SpaceLevel; 2]| {
            let observations = DiskObservations {
                term: Term::new(1),
                sync_latency: Duration::ZERO,
                peer_latencies: Vec::new(),
                space_level,
                successors: (2..).map(RaftId::new).zip(others).collect(),
            };
            policy.decide(&observations, Duration::from_secs(now))
        };
        let leave = |to: &[u64]| {
            let to = to.iter().copied().map(RaftId::new).collect();
            Some(DiskAction::TransferForLowSpace { to })
        };
        assert_eq!(at(0, Enough, [Enough, Deletes]), None);
        assert_eq!(
            at(0, Deletes, [Reserve, Deletes]),
            None,
            "no voter has more"
        );
        assert_eq!(at(1, Deletes, [Enough, Enough]), leave(&[2, 3]));
        assert_eq!(
            at(10, Reserve, [Reserve, Deletes]),
            None,
            "it has just tried"
        );
        assert_eq!(at(11, Reserve, [Reserve, Deletes]), leave(&[3]));
        assert_eq!(at(12, Enough, [Enough, Enough]), None);
        assert_eq!(
            at(13, Deletes, [Enough, Deletes]),
            leave(&[2]),
            "short again"
        );
    }
}
