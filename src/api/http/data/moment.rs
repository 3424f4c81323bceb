//! A point in the history, as a parameter: an index, a time, a date or an age.

use std::time::Duration;

use bitacora_os::clock::{parse_rfc3339, rfc3339};
use bitacora_state::CLOCK_SKEW_MAX_MS;
use bitacora_types::{Index, parse_duration};

use crate::api::common::error::ApiError;
use crate::api::http::extract::Context;
use crate::api::http::params;
use crate::store::{ReadError, Store, StoreError};

const DAY_MS: u64 = 86_400_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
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

impl Moment {
    /// Takes a parameter.
    pub(super) fn take(context: &mut Context, name: &str) -> Result<Option<Self>, ApiError> {
        let Some(text) = context.params.text(name)? else {
            return Ok(None);
        };
        if let Ok(index) = text.parse() {
            return Ok(Some(Self::Index(Index::new(index))));
        }
        let moment = match text.as_str() {
            "today" => Some(Self::Day(Duration::ZERO)),
            "yesterday" => Some(Self::Day(Duration::from_millis(DAY_MS))),
            text => parse_age(text)
                .map(Self::Age)
                .or_else(|| Self::parse_time(text)),
        };
        if moment.is_none() {
            let expected = "an index, an age like 1h30m, a date like 2026-12-31 or yesterday, or a \
                            time like 2026-12-31T23:59:00Z";
            let reason = format!("must be {expected}, found {text:?}");
            return Err(params::bad_parameter(name, reason));
        }
        Ok(moment)
    }

    /// Like [`Self::take`], but refuses a time in the future, which has no index yet.
    pub(super) fn take_past(context: &mut Context, name: &str) -> Result<Option<Self>, ApiError> {
        let now = context.app.store.wall_unix_ms();
        match Self::take(context, name)? {
            Some(Self::Time { first_ms, .. })
                if first_ms > now.saturating_add(CLOCK_SKEW_MAX_MS) =>
            {
                let first = rfc3339(first_ms);
                let now = rfc3339(now);
                Err(params::bad_parameter(
                    name,
                    format!("{first} is in the future: it is {now} now"),
                ))
            }
            moment => Ok(moment),
        }
    }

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

    /// An index at which the keys were as at the beginning of this moment.
    pub(super) async fn index_at(self, context: &Context) -> Result<Index, StoreError> {
        match self.resolve(context).await? {
            Bounds::Index(index) => Ok(index),
            Bounds::Times { first_ms, .. } => search(context, first_ms, Store::index_at).await,
        }
    }

    /// The first entry that is not before this moment.
    pub(super) async fn first_index(self, context: &Context) -> Result<Index, StoreError> {
        match self.resolve(context).await? {
            Bounds::Index(index) => Ok(index),
            Bounds::Times { first_ms, .. } => search(context, first_ms, Store::index_from).await,
        }
    }

    /// The first entry after this moment.
    pub(super) async fn index_after(self, context: &Context) -> Result<Index, StoreError> {
        match self.resolve(context).await? {
            Bounds::Index(index) => Ok(index.next()),
            Bounds::Times { last_ms, .. } => search(context, last_ms, Store::index_after).await,
        }
    }

    async fn resolve(self, context: &Context) -> Result<Bounds, StoreError> {
        let ago = |age| context.app.store.unix_ms_ago(age, context.deadline);
        Ok(match self {
            Self::Index(index) => Bounds::Index(index),
            Self::Time { first_ms, last_ms } => Bounds::Times { first_ms, last_ms },
            Self::Age(age) => {
                let unix_ms = ago(age).await?;
                Bounds::Times {
                    first_ms: unix_ms,
                    last_ms: unix_ms,
                }
            }
            Self::Day(age) => {
                let first_ms = ago(age).await? / DAY_MS * DAY_MS;
                Bounds::Times {
                    first_ms,
                    last_ms: first_ms + (DAY_MS - 1),
                }
            }
        })
    }
}

/// A moment that no longer depends on the clock. Times are milliseconds since 1970.
enum Bounds {
    Index(Index),
    Times { first_ms: u64, last_ms: u64 },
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

/// Finds the index for a time in the history, on a blocking thread.
async fn search(
    context: &Context,
    unix_ms: u64,
    find: fn(&Store, u64) -> Result<Index, ReadError>,
) -> Result<Index, StoreError> {
    let store = &context.app.store;
    let find = move |store: &Store| find(store, unix_ms);
    Ok(store
        .run_blocking(&context.budget, context.deadline, find)
        .await??)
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
