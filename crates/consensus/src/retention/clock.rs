//! The clock that retention trusts: the wall clock, without its jumps.

use std::time::Duration;

use bitacora_state::CLOCK_SKEW_MAX_MS;
use bitacora_types::whole_ms;

/// The retention clock advances at most this many times as fast as monotonic time.
const SPEED_MAX: u64 = 2;
/// A wall clock that has not jumped for this long is trusted. Otherwise a node that was off for a
/// year would take another year to catch up.
const TRUSTED_AFTER: Duration = Duration::from_hours(24);

/// Both clocks of a node at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub(super) monotonic: Duration,
    pub(super) wall_unix_ms: u64,
}

/// A clock that follows the wall clock at a limited speed, so that a jump does not expire records.
/// Times are milliseconds since 1970.
#[derive(Debug)]
pub(super) struct RetentionClock {
    trusted_unix_ms: u64,
    last: Reading,
    /// The monotonic time of the last jump, or of the start.
    steady_since: Duration,
}

impl RetentionClock {
    /// Continues at a time that was trusted before.
    pub(super) const fn new(trusted_unix_ms: u64, now: Reading) -> Self {
        Self {
            trusted_unix_ms,
            last: now,
            steady_since: now.monotonic,
        }
    }

    /// Moves the trusted time towards the wall clock.
    pub(super) fn advance(&mut self, now: Reading) {
        let elapsed_ms = whole_ms(now.monotonic.saturating_sub(self.last.monotonic));
        let expected_unix_ms = self.last.wall_unix_ms.saturating_add(elapsed_ms);
        if now.wall_unix_ms.abs_diff(expected_unix_ms) > CLOCK_SKEW_MAX_MS {
            self.steady_since = now.monotonic;
        }
        self.last = now;

        let is_steady = now.monotonic.saturating_sub(self.steady_since) >= TRUSTED_AFTER;
        let fastest_unix_ms = self.trusted_unix_ms.saturating_add(SPEED_MAX * elapsed_ms);
        self.trusted_unix_ms = if is_steady {
            now.wall_unix_ms
        } else {
            now.wall_unix_ms
                .clamp(self.trusted_unix_ms, fastest_unix_ms)
        };
    }

    /// The time for [`Self::new`] after a restart.
    pub(super) const fn trusted_unix_ms(&self) -> u64 {
        self.trusted_unix_ms
    }

    /// A time that has passed, even if the wall clock is wrong.
    pub(super) fn now_unix_ms(&self) -> u64 {
        self.trusted_unix_ms.min(self.last.wall_unix_ms)
    }

    /// The wall clock at the last [`Self::advance`].
    pub(super) const fn wall_unix_ms(&self) -> u64 {
        self.last.wall_unix_ms
    }

    /// Whether the wall clock has been set back. Records with correct times then seem to be in the
    /// future.
    pub(super) const fn is_wall_behind(&self) -> bool {
        self.trusted_unix_ms.saturating_sub(self.last.wall_unix_ms) > CLOCK_SKEW_MAX_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 1_800_000_000_000;
    const MINUTE_MS: u64 = 60_000;
    const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
    const YEAR_MS: u64 = 365 * DAY_MS;

    fn started(trusted_unix_ms: u64, wall_unix_ms: u64) -> RetentionClock {
        RetentionClock::new(
            trusted_unix_ms,
            Reading {
                monotonic: Duration::ZERO,
                wall_unix_ms,
            },
        )
    }

    /// Runs with a wall clock that was at `origin_ms` at the start.
    fn run(clock: &mut RetentionClock, origin_ms: u64, minutes: u64) {
        for _ in 0..minutes {
            let monotonic = clock.last.monotonic + Duration::from_mins(1);
            clock.advance(Reading {
                monotonic,
                wall_unix_ms: origin_ms + whole_ms(monotonic),
            });
        }
    }

    #[test]
    fn a_clock_that_is_ahead_for_a_minute_gains_a_minute() {
        for wall_at_start in [START_MS, START_MS + YEAR_MS] {
            let mut clock = started(START_MS, wall_at_start);
            run(&mut clock, START_MS + YEAR_MS, 1);
            assert_eq!(clock.now_unix_ms(), START_MS + 2 * MINUTE_MS);
            run(&mut clock, START_MS, 5);
            assert_eq!(clock.now_unix_ms(), START_MS + 6 * MINUTE_MS);
        }
    }

    #[test]
    fn a_clock_that_was_behind_is_right_soon_after_its_correction() {
        let mut clock = started(START_MS, START_MS);
        run(&mut clock, 0, 1);
        assert_eq!(
            (clock.now_unix_ms(), clock.is_wall_behind()),
            (MINUTE_MS, true)
        );
        run(&mut clock, START_MS, 1);
        assert_eq!(
            (clock.now_unix_ms(), clock.is_wall_behind()),
            (clock.wall_unix_ms(), false)
        );
    }

    #[test]
    fn a_clock_is_trusted_after_a_day_without_a_jump() {
        for saved in [0, START_MS + YEAR_MS] {
            let mut clock = started(saved, START_MS);
            run(&mut clock, START_MS, 24 * 60 - 1);
            assert!(clock.trusted_unix_ms().abs_diff(START_MS) > 300 * DAY_MS);
            run(&mut clock, START_MS, 1);
            assert_eq!(clock.trusted_unix_ms(), START_MS + DAY_MS);
            run(&mut clock, START_MS + YEAR_MS, 1);
            assert_eq!(clock.now_unix_ms(), START_MS + DAY_MS + 2 * MINUTE_MS);
        }
    }
}
