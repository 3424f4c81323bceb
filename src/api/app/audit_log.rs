//! The rate limits of audit events.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::lock;
use tokio::time::Instant;

/// The rate limit of refusals and of downloads. Otherwise a client could fill the disk.
const LINES_PER_SECOND_MAX: u32 = 10;
/// Applications read ranges all the time, so one line stands for all reads of this period.
const RANGE_READ_PERIOD: Duration = Duration::from_mins(1);

/// Logs audit events, with the functions in `auth/audit.rs`. Each kind has a rate limit for each principal, so that no flood hides another
/// kind or another client.
pub(crate) struct AuditLog {
    pub refusals: RateLimit,
    pub downloads: RateLimit,
    pub range_reads: RateLimit,
}

impl Default for AuditLog {
    fn default() -> Self {
        let second = Duration::from_secs(1);
        Self {
            refusals: RateLimit::new(LINES_PER_SECOND_MAX, second),
            downloads: RateLimit::new(LINES_PER_SECOND_MAX, second),
            range_reads: RateLimit::new(1, RANGE_READ_PERIOD),
        }
    }
}

/// Admits some lines of each principal in each period.
pub(crate) struct RateLimit {
    lines_max: u32,
    period: Duration,
    /// By the name of the principal. Clients without one share the empty name.
    windows: Mutex<BTreeMap<String, Window>>,
}

struct Window {
    started: Instant,
    /// With those that were not admitted.
    lines: u32,
}

impl RateLimit {
    const fn new(lines_max: u32, period: Duration) -> Self {
        Self {
            lines_max,
            period,
            windows: Mutex::new(BTreeMap::new()),
        }
    }

    pub(crate) fn admit_line(&self, principal: Option<&str>) -> bool {
        let name = principal.unwrap_or_default();
        let now = Instant::now();
        let is_open = |window: &Window| now - window.started < self.period;
        let mut windows = lock(&self.windows);
        if let Some(window) = windows.get_mut(name).filter(|window| is_open(window)) {
            window.lines = window.lines.saturating_add(1);
            return window.lines <= self.lines_max;
        }
        windows.retain(|_, window| is_open(window));
        let window = Window {
            started: now,
            lines: 1,
        };
        windows.insert(name.to_owned(), window);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_uses_up_only_the_lines_of_its_own_principal() {
        let limit = RateLimit::new(2, Duration::from_secs(1));
        let admitted = |name| {
            let mut count = 0;
            for _ in 0..5 {
                if limit.admit_line(name) {
                    count += 1;
                }
            }
            count
        };
        assert_eq!(
            [None, Some("a"), Some("b"), None].map(admitted),
            [2, 2, 2, 0]
        );
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(admitted(None), 2);
        assert_eq!(lock(&limit.windows).len(), 1);
    }
}
