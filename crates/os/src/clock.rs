//! Time. The only file that reads the system's clocks.
//!
//! Use [`Clock::monotonic`] to measure durations inside one node, and [`Clock::wall_unix`] to show
//! a time to people. Safety never depends on either of them.

use std::time::Duration;

use bitacora_types::whole_ms;
use rustix::time::{ClockId, clock_gettime};
use time::UtcDateTime;
use time::format_description::well_known::Rfc3339;

/// This clock also counts the time in which the machine is suspended, so a node notices afterwards
/// that its data may be old. On macOS, `CLOCK_MONOTONIC` does the same.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The clocks of a node.
pub trait Clock: Send + Sync + 'static {
    /// Time since a fixed moment in this process. Never goes back.
    fn monotonic(&self) -> Duration;

    /// Time since 1970 according to the machine. Can jump in both directions.
    fn wall_unix(&self) -> Duration;

    /// [`Clock::wall_unix`] in milliseconds.
    fn wall_unix_ms(&self) -> u64 {
        whole_ms(self.wall_unix())
    }
}

/// Formats milliseconds since 1970 like `2026-12-31T23:59:59.123Z`. A time after the year 9999
/// becomes the end of that year.
pub fn rfc3339(unix_ms: u64) -> String {
    let at = utc_from_millis(unix_ms);
    let (hour, minute, second, ms) = at.as_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", at.date())
}

/// Parses a time of RFC 3339, like `2026-12-31T23:59:59Z`, to milliseconds since 1970. A space may
/// replace the `T`. A time before 1970 gives 0. `None` if it is invalid.
pub fn parse_rfc3339(text: &str) -> Option<u64> {
    let at = time::OffsetDateTime::parse(text, &Rfc3339).ok()?;
    u64::try_from(at.unix_timestamp_nanos().max(0) / 1_000_000).ok()
}

/// The date and time for milliseconds since 1970. Saturates in the year 9999.
pub fn utc_from_millis(unix_ms: u64) -> UtcDateTime {
    let at = UtcDateTime::from_unix_timestamp_nanos(i128::from(unix_ms) * 1_000_000);
    at.unwrap_or(UtcDateTime::MAX)
}

/// The system's clocks.
pub struct SystemClock {
    start: Duration,
}

impl SystemClock {
    /// A clock whose monotonic time starts at zero now.
    pub fn new() -> Self {
        Self { start: now() }
    }
}

fn now() -> Duration {
    let now = clock_gettime(CLOCK);
    let seconds = u64::try_from(now.tv_sec).unwrap_or_default();
    Duration::new(seconds, u32::try_from(now.tv_nsec).unwrap_or_default())
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn monotonic(&self) -> Duration {
        now().saturating_sub(self.start)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "only this file may read the clock"
    )]
    fn wall_unix(&self) -> Duration {
        let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        since_epoch.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3339_formats_and_saturates() {
        assert_eq!(rfc3339(1_709_164_800_007), "2024-02-29T00:00:00.007Z");
        assert_eq!(rfc3339(u64::MAX), "9999-12-31T23:59:59.999Z");
    }
}
