//! Decides when a leader that is low on disk space lets a voter with more space lead.

use std::time::Duration;

use super::disk_observations::{Action, DiskObservations};
use crate::followers::SpaceLevel;

/// How often a leader that is low on space tries to let another node lead.
const HAND_OVER_EVERY: Duration = Duration::from_secs(10);

/// When a leader that is low on space last tried to let another node lead.
#[derive(Default)]
pub(super) struct ShortDisk(Option<Duration>);

impl ShortDisk {
    /// A leader without space cannot accept writes, but a voter with space can.
    pub(super) fn decide(&mut self, facts: &DiskObservations, now: Duration) -> Option<Action> {
        if facts.room == SpaceLevel::Enough {
            self.0 = None;
        }
        let has_more = facts.successors.iter().filter(|(_, room)| *room > facts.room);
        let to: Vec<_> = has_more.map(|(node, _)| *node).collect();
        let is_due = self.0.is_none_or(|last| now.saturating_sub(last) >= HAND_OVER_EVERY);
        if to.is_empty() || !is_due {
            return None;
        }
        self.0 = Some(now);
        Some(Action::LeaveShortDisk { to })
    }
}

#[cfg(test)]
mod tests {
    use bitacora_types::{RaftId, Term};

    use super::*;

    #[test]
    fn a_leader_short_of_space_lets_voters_with_more_lead_and_tries_again_after_a_while() {
        use SpaceLevel::{Deletes, Enough, Reserve};
        let mut short = ShortDisk::default();
        let mut at = |now, room, others: [SpaceLevel; 2]| {
            let facts = DiskObservations {
                term: Term::new(1),
                took: Duration::ZERO,
                others_took: Vec::new(),
                room,
                successors: (2..).map(RaftId::new).zip(others).collect(),
            };
            short.decide(&facts, Duration::from_secs(now))
        };
        let leave = |to: &[u64]| {
            let to = to.iter().copied().map(RaftId::new).collect();
            Some(Action::LeaveShortDisk { to })
        };
        assert_eq!(at(0, Enough, [Enough, Deletes]), None);
        assert_eq!(at(0, Deletes, [Reserve, Deletes]), None, "no voter has more");
        assert_eq!(at(1, Deletes, [Enough, Enough]), leave(&[2, 3]));
        assert_eq!(at(10, Reserve, [Reserve, Deletes]), None, "it has just tried");
        assert_eq!(at(11, Reserve, [Reserve, Deletes]), leave(&[3]));
        assert_eq!(at(12, Enough, [Enough, Enough]), None);
        assert_eq!(at(13, Deletes, [Enough, Deletes]), leave(&[2]), "short again");
    }
}
