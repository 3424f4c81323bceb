//! Limits how fast a follower that is far behind catches up. It gets entries only half of the time,
//! so that the leader, its disk and other programs on its machine have the other half for new
//! writes.
//!
//! `network` pauses after each message for the time that this module returns.
//!
//! # Invariants
//! - A follower is slowed down only if it is far behind the commit index, and only while
//!   entries are committed without it. If nothing is committed, all writes may be waiting for this
//!   follower.
//! - A follower that is slowed down still catches up: it gets at least [`CATCH_UP_RATIO_MIN`]
//!   times as many entries as are committed in the same time, pauses included.
//! - All pauses of one snapshot take at most [`SNAPSHOT_PAUSES_MAX`].

use std::time::Duration;

use bitacora_types::Index;

/// A follower that lacks at most this many entries is not slowed down.
const THROTTLE_LAG_ENTRIES: u64 = 10_000;
/// A follower is slowed down only if it gets this many times as many entries as are committed in
/// the same time.
const CATCH_UP_RATIO_MIN: u64 = 4;
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The longest time that all pauses of one snapshot may take.
const SNAPSHOT_PAUSES_MAX: Duration = Duration::from_secs(10);

/// Sleeps unless `duration` is zero. Most messages need no pause, and a timer of zero would wait
/// for the next millisecond.
pub(crate) async fn pause(duration: Duration) {
    if !duration.is_zero() {
        tokio::time::sleep(duration).await;
    }
}

/// Slows down one follower.
#[derive(Debug, Default)]
pub(super) struct CatchUpPacing {
    /// The commit index at its last message.
    committed: Option<u64>,
}

impl CatchUpPacing {
    /// How long to pause after a message with `count` entries up to index `last` that took
    /// `elapsed`. `committed` is the commit index.
    pub(super) fn delay_after_entries(
        &mut self,
        last: u64,
        count: u64,
        committed: u64,
        elapsed: Duration,
    ) -> Duration {
        let Some(previously_committed) = self.committed.replace(committed) else {
            return Duration::ZERO;
        };
        let newly_committed = committed.saturating_sub(previously_committed);
        let is_far_behind = committed.saturating_sub(last) > THROTTLE_LAG_ENTRIES;
        let is_catching_up = count >= newly_committed.saturating_mul(CATCH_UP_RATIO_MIN);
        if is_far_behind && newly_committed > 0 && is_catching_up {
            elapsed.min(PAUSE_MAX)
        } else {
            Duration::ZERO
        }
    }
}

/// Slows down the sending of one snapshot.
#[derive(Debug, Default)]
pub(crate) struct SnapshotPacing {
    /// The last entry of the leader's log when the last chunk was sent.
    last: Option<Index>,
    /// The sum of all pauses so far.
    paused: Duration,
}

impl SnapshotPacing {
    /// How long to pause after a chunk that took `elapsed`, if `last` is the last entry of the log.
    pub(crate) fn delay_after_chunk(&mut self, last: Option<Index>, elapsed: Duration) -> Duration {
        let is_log_idle = self.last == last;
        self.last = last;
        if is_log_idle {
            return Duration::ZERO;
        }

        let remaining = SNAPSHOT_PAUSES_MAX.saturating_sub(self.paused);
        let pause = elapsed.min(PAUSE_MAX).min(remaining);
        self.paused = self.paused.saturating_add(pause);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELAPSED: Duration = Duration::from_millis(8);

    #[test]
    fn a_follower_that_is_far_behind_and_catches_up_is_slowed_down() {
        let mut pacing = CatchUpPacing::default();
        let mut after =
            |last, committed| pacing.delay_after_entries(last, 1024, committed, ELAPSED);
        assert_eq!(
            after(1_024, 500_000),
            Duration::ZERO,
            "its progress is not known yet"
        );
        assert_eq!(after(2_048, 500_100), ELAPSED);
        assert_eq!(
            after(3_072, 500_500),
            Duration::ZERO,
            "it hardly catches up"
        );
        assert_eq!(
            after(495_000, 500_501),
            Duration::ZERO,
            "it is almost up to date"
        );
        assert_eq!(
            after(4_096, 500_501),
            Duration::ZERO,
            "writes may wait for it"
        );
    }

    #[test]
    fn a_pause_is_short() {
        let long = Duration::from_secs(3);
        let mut pacing = CatchUpPacing {
            committed: Some(99_999),
        };
        assert_eq!(pacing.delay_after_entries(10, 10, 100_000, long), PAUSE_MAX);
    }

    #[test]
    fn a_snapshot_is_slowed_down_only_under_load_and_not_for_ever() {
        let mut pacing = SnapshotPacing::default();
        let mut sum = Duration::ZERO;
        for part in 0..1_000 {
            sum += pacing.delay_after_chunk(Some(Index::new(part)), ELAPSED * 3);
            assert_eq!(
                pacing.delay_after_chunk(Some(Index::new(part)), ELAPSED),
                Duration::ZERO
            );
        }
        assert_eq!(sum, SNAPSHOT_PAUSES_MAX);
    }
}
