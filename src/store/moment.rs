//! A point in the history, as users write it: an index, a time, a date or an age.

use std::str::FromStr;
use std::time::Duration;

use bitacora_os::clock::{parse_rfc3339, rfc3339};
use bitacora_state::CLOCK_SKEW_MAX_MS;
use bitacora_types::{Index, parse_duration};

const DAY_MS: u64 = 86_400_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    Index(Index),
    /// The first and the last millisecond since 1970 of a day in UTC, a second or a millisecond.
    Time {
        first_ms: u64,
        last_ms: u64,
    },
    Age(Duration),
    /// The day in UTC that has the moment of this age.
    Day(Duration),
}

/// A moment that no longer depends on the clock. Times are milliseconds since 1970.
pub(crate) enum Bounds {
    Index(Index),
    Times { first_ms: u64, last_ms: u64 },
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(index) = text.parse() {
            return Ok(Self::Index(Index::new(index)));
        }
        let moment = match text {
            "today" => Some(Self::Day(Duration::ZERO)),
            "yesterday" => Some(Self::Day(Duration::from_millis(DAY_MS))),
            text => parse_age(text)
                .map(Self::Age)
                .or_else(|| Self::parse_time(text)),
        };
        let expected = "an index, an age like 1h30m, a date like 2026-12-31 or yesterday, or a \
                        time like 2026-12-31T23:59:00Z";
        moment.ok_or_else(|| format!("must be {expected}, found {text:?}"))
    }
}

impl Moment {
    /// Parses a time or a date in RFC 3339. It lasts as long as its smallest unit.
    fn parse_time(text: &str) -> Option<Self> {
        let (first_ms, length_ms) = match parse_rfc3339(text) {
            Some(unix_ms) if text.contains('.') => (unix_ms, 1),
            Some(unix_ms) => (unix_ms, 1000),
            None => (parse_rfc3339(&format!("{text}T00:00:00Z"))?, DAY_MS),
        };
        Some(Self::Time {
            first_ms,
            last_ms: first_ms + (length_ms - 1),
        })
    }

    /// Refuses a time in the future, which has no index yet.
    pub(crate) fn check_past(self, now_unix_ms: u64) -> Result<Self, String> {
        if let Self::Time { first_ms, .. } = self
            && first_ms > now_unix_ms.saturating_add(CLOCK_SKEW_MAX_MS)
        {
            let first = rfc3339(first_ms);
            let now = rfc3339(now_unix_ms);
            return Err(format!("{first} is in the future: it is {now} now"));
        }
        Ok(self)
    }

    /// How long ago it was, if it depends on the clock.
    pub(crate) const fn age(self) -> Option<Duration> {
        match self {
            Self::Age(age) | Self::Day(age) => Some(age),
            Self::Index(_) | Self::Time { .. } => None,
        }
    }

    /// `ago_unix_ms` is the time that was [`Self::age`] ago. Without an age, it is ignored.
    pub(crate) const fn bounds(self, ago_unix_ms: u64) -> Bounds {
        match self {
            Self::Index(index) => Bounds::Index(index),
            Self::Time { first_ms, last_ms } => Bounds::Times { first_ms, last_ms },
            Self::Age(_) => Bounds::Times {
                first_ms: ago_unix_ms,
                last_ms: ago_unix_ms,
            },
            Self::Day(_) => {
                let first_ms = ago_unix_ms / DAY_MS * DAY_MS;
                Bounds::Times {
                    first_ms,
                    last_ms: first_ms + (DAY_MS - 1),
                }
            }
        }
    }
}

/// Parses a sum of durations, which may have weeks: `1w`, `1h30m`.
fn parse_age(text: &str) -> Option<Duration> {
    if text.is_empty() {
        return None;
    }
    // A part ends where a digit follows a unit.
    let parts = text
        .as_bytes()
        .chunk_by(|byte, next| byte.is_ascii_digit() || !next.is_ascii_digit());
    let mut age = Duration::ZERO;
    for part in parts {
        let part = str::from_utf8(part).ok()?;
        let duration = match part.strip_suffix('w') {
            Some(weeks) => parse_duration(&format!("{weeks}d")).ok()?.checked_mul(7)?,
            None => parse_duration(part).ok()?,
        };
        age = age.checked_add(duration)?;
    }
    Some(age)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_is_a_sum_of_durations() {
        assert_eq!(parse_age("1h30m"), Some(Duration::from_mins(90)));
        assert_eq!(
            parse_age("1w5ms"),
            Some(Duration::from_millis(7 * DAY_MS + 5))
        );
        for invalid in ["", "w", "1h30", "1mw", "h1", "1é", "2026-12-31"] {
            assert_eq!(parse_age(invalid), None, "{invalid}");
        }
    }
}
