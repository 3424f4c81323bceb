//! The leader's wall clock, which gives the records their times.

use bitacora_state::CLOCK_SKEW_MAX_MS;
use serde::{Deserialize, Serialize};

/// What a leader tells the other members about its wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderClock {
    pub(crate) unix_ms: u64,
    /// Whether at least half of the voters' known clocks differ from it.
    pub(crate) is_disputed: bool,
}

impl LeaderClock {
    /// `voters` has the known clocks of the voters, including that of the leader.
    pub(crate) fn new(unix_ms: u64, voters: &[u64]) -> Self {
        let differing = voters
            .iter()
            .filter(|voter| differ(**voter, unix_ms))
            .count();
        Self {
            unix_ms,
            is_disputed: differing > 0 && 2 * differing >= voters.len(),
        }
    }

    /// Why a node whose clock shows `own_unix_ms` cannot tell the age of a record.
    pub(crate) const fn skew(self, own_unix_ms: u64) -> Option<ClockSkew> {
        if self.is_disputed {
            Some(ClockSkew::Leader)
        } else if differ(own_unix_ms, self.unix_ms) {
            Some(ClockSkew::Follower)
        } else {
            None
        }
    }
}

/// Which clock is wrong by more than [`CLOCK_SKEW_MAX_MS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ClockSkew {
    /// The leader's, or too many others to tell.
    #[error("the leader's clock differs from those of other voters")]
    Leader,
    /// This node's.
    #[error("this node's clock differs from the leader's")]
    Follower,
}

const fn differ(one_unix_ms: u64, other_unix_ms: u64) -> bool {
    one_unix_ms.abs_diff(other_unix_ms) > CLOCK_SKEW_MAX_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_must_agree_with_a_leader_that_agrees_with_most_voters() {
        let skew = |own, voters: &[u64]| LeaderClock::new(voters[0], voters).skew(own);
        assert_eq!(skew(0, &[0]), None);
        assert_eq!(skew(5000, &[0, 5000, 60_000]), None);
        assert_eq!(skew(60_000, &[0, 5000, 60_000]), Some(ClockSkew::Follower));
        assert_eq!(skew(60_000, &[60_000, 0, 0]), Some(ClockSkew::Leader));
        assert_eq!(
            skew(0, &[0, 60_000]),
            Some(ClockSkew::Leader),
            "either may be wrong"
        );
    }
}
