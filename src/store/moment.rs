//! A point in the history, as users write it: an index, a time, a date or an age.

use std::str::FromStr;
use std::time::Duration;

use bitacora_os::clock::{parse_rfc3339, rfc3339};
use bitacora_state::CLOCK_SKEW_MAX_MS;
use bitacora_types::{Index, ValidationError, parse_duration, parse_index};

const DAY_MS: u64 = 86_400_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    Index(Index),
    /// The first and the last millisecond since 1970 of a day in UTC, or of a smaller unit.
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
        if let Ok(index) = parse_index(text) {
            return Ok(Self::Index(Index::new(index)));
        }
        match parse_duration(text) {
            Ok(age) => return Ok(Self::Age(age)),
            Err(ambiguous @ ValidationError::MonthsOrMinutes(_)) => return Err(ambiguous.into()),
            Err(_) => {}
        }
        let moment = match text.trim().to_ascii_uppercase().as_str() {
            "TODAY" => Some(Self::Day(Duration::ZERO)),
            "YESTERDAY" => Some(Self::Day(Duration::from_millis(DAY_MS))),
            time => Self::parse_time(time),
        };
        let expected = if text.contains(':') {
            "a time with its date and its zone, like 2026-12-31T23:59Z or \
             2026-12-31T23:59:00+01:00, whose + is %2B in a URL"
        } else {
            "an index, an age in whole numbers like 1h30m, a date like 2026-12-31 or yesterday, or a time like \
             2026-12-31T23:59Z"
        };
        moment.ok_or_else(|| format!("must be {expected}, found {text:?}"))
    }
}

impl Moment {
    /// Parses a date, or a time in RFC 3339 whose seconds are optional. It lasts as long as its
    /// smallest unit.
    fn parse_time(text: &str) -> Option<Self> {
        let (rfc3339, length_ms) = match text.split_once(['T', ' ']) {
            None => (format!("{text}T00:00:00Z"), DAY_MS),
            Some((date, time)) => {
                let (clock, zone) = time.split_at(time.find(['Z', '+', '-', ' '])?);
                let mut zone = zone.trim_start().replace("UTC", "Z");
                // As git and `date` print it.
                if zone.len() == "+0100".len() && zone.is_ascii() {
                    zone.insert(3, ':');
                }
                let (seconds, length_ms) = match clock.split(':').nth(2) {
                    None => (":00", 60_000),
                    Some(seconds) if seconds.contains('.') => ("", 1),
                    Some(_) => ("", 1000),
                };
                (format!("{date}T{clock}{seconds}{zone}"), length_ms)
            }
        };
        let first_ms = parse_rfc3339(&rfc3339)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_lasts_as_long_as_its_smallest_unit() {
        for (text, first_ms, length_ms) in [
            ("1970-01-02", DAY_MS, DAY_MS),
            ("1970-01-01t00:01z", 60_000, 60_000),
            ("1970-01-01T01:01+01:00", 60_000, 60_000),
            ("1970-01-01 01:00:02 +0100", 2000, 1000),
            ("1970-01-01 00:00:02Z", 2000, 1000),
            (" 1970-01-01 00:00:02 UTC", 2000, 1000),
            ("1970-01-01T00:00:02.123456Z", 2123, 1),
        ] {
            let last_ms = first_ms + length_ms - 1;
            assert_eq!(text.parse(), Ok(Moment::Time { first_ms, last_ms }));
        }
    }

    #[test]
    fn a_time_without_its_date_or_its_zone_is_refused() {
        for text in ["14:00", "2027-01-09T14:00", "2027-01-09T14:00:00 01:00"] {
            assert!(text.parse::<Moment>().unwrap_err().contains("its zone"));
        }
    }
}
