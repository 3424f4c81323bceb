//! How much history a member wants to keep.

use itertools::Itertools;
use serde::{Deserialize, Serialize};

/// What a member allows the leader to remove. Times are milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HistoryLimits {
    /// The size above which the oldest records may be removed.
    pub(crate) max_bytes: u64,
    /// The time of its retention clock.
    pub(crate) now_unix_ms: u64,
    /// Earlier records have expired. 0 without `history_max_age`.
    pub(crate) expired_unix_ms: u64,
}

impl HistoryLimits {
    /// The limits of a member that has not reported any. They allow no removal.
    pub(crate) const NONE: Self = Self {
        max_bytes: u64::MAX,
        now_unix_ms: 0,
        expired_unix_ms: 0,
    };

    /// The strictest limits that `quorum` of these voters allow.
    pub(crate) fn of_majority(voters: &[Self], quorum: usize) -> Self {
        // With the strictest value first, `quorum` voters allow the one at this position.
        let position = quorum.saturating_sub(1);
        let smallest = voters
            .iter()
            .map(|voter| voter.max_bytes)
            .sorted()
            .nth(position);
        let latest = |time: fn(&Self) -> u64| voters.iter().map(time).sorted().rev().nth(position);
        Self {
            max_bytes: smallest.unwrap_or(u64::MAX),
            now_unix_ms: latest(|voter| voter.now_unix_ms).unwrap_or_default(),
            expired_unix_ms: latest(|voter| voter.expired_unix_ms).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minority_cannot_shorten_the_history() {
        let strict = HistoryLimits {
            max_bytes: 1,
            now_unix_ms: 900,
            expired_unix_ms: 800,
        };
        let usual = HistoryLimits {
            max_bytes: 50,
            now_unix_ms: 100,
            expired_unix_ms: 20,
        };
        let unknown = HistoryLimits::NONE;
        assert_eq!(
            HistoryLimits::of_majority(&[strict, usual, usual], 2),
            usual
        );
        assert_eq!(
            HistoryLimits::of_majority(&[strict, unknown, usual], 2),
            usual
        );
        assert_eq!(
            HistoryLimits::of_majority(&[strict, unknown, unknown], 2),
            unknown
        );
        assert_eq!(HistoryLimits::of_majority(&[strict, usual], 2), usual);
        assert_eq!(
            HistoryLimits::of_majority(&[usual, strict, strict], 2),
            strict
        );
        assert_eq!(HistoryLimits::of_majority(&[strict], 1), strict);
    }
}
