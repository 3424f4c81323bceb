//! The measured memory of the process. The ledger knows only estimates of what is charged.

use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::lock;
use tokio::time::Instant;

use crate::WARNING_INTERVAL;

/// From this part of the limit on, the doctor warns, like the alert `BitacoraMemoryHigh`.
pub const HIGH_PERCENT: u64 = 75;
/// From this part of the limit on, new requests are refused. The rest is for those in progress, for
/// committed entries, and for the pages of the program.
pub const REFUSAL_PERCENT: u64 = 80;
/// From this part of the limit on, the kernel is about to kill the process.
const CRITICAL_PERCENT: u64 = 90;
/// After refusals for this long, the memory does not belong to requests.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Below this part of the limit, there is room to load a state.
const RELEASED_PERCENT: u64 = 40;
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A measurement is used for this long.
const SAMPLE_MAX_AGE: Duration = Duration::from_millis(5);

/// The memory of the process, and its limit.
pub struct ProcessMemory {
    pub(crate) max_bytes: u64,
    measure: Box<dyn Fn() -> Option<u64> + Send + Sync>,
    sample: Mutex<(Instant, Option<u64>)>,
    warned_at: Mutex<Option<Instant>>,
}

impl ProcessMemory {
    /// `measure` returns the bytes in use, or `None` if the system does not tell. A `max_bytes` of
    /// 0 is no limit.
    pub fn new(max_bytes: u64, measure: impl Fn() -> Option<u64> + Send + Sync + 'static) -> Self {
        let sample = Mutex::new((Instant::now(), measure()));
        Self {
            max_bytes,
            measure: Box::new(measure),
            sample,
            warned_at: Mutex::default(),
        }
    }

    /// `None` if the system does not tell.
    pub fn used_bytes(&self) -> Option<u64> {
        let now = Instant::now();
        let mut sample = lock(&self.sample);
        if now >= sample.0 + SAMPLE_MAX_AGE {
            *sample = (now, (self.measure)());
        }
        sample.1
    }

    fn used_bytes_from(&self, percent: u64) -> Option<u64> {
        self.used_bytes()
            .filter(|it| self.max_bytes > 0 && *it >= self.max_bytes / 100 * percent)
    }

    /// Whether the process uses at least [`HIGH_PERCENT`] of its limit.
    pub fn is_high(&self) -> bool {
        self.used_bytes_from(HIGH_PERCENT).is_some()
    }

    /// Waits until refusals have not helped: memory stays near the limit, or it grows further on a
    /// follower, which cannot refuse entries. Memory that has been high since the call does not
    /// count, so a node that restarts for this reason does not do so in a loop.
    pub async fn wait_until_exhausted(&self, is_follower: impl Fn() -> bool) {
        while self.is_high() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // A few requests pass whenever memory dips below the threshold, so that resets nothing.
        let mut refused_for = Duration::ZERO;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.is_near_limit() {
                refused_for += POLL_INTERVAL;
            } else if !self.is_high() {
                refused_for = Duration::ZERO;
            }
            if refused_for >= REFUSAL_TIMEOUT
                || (self.used_bytes_from(CRITICAL_PERCENT).is_some() && is_follower())
            {
                return;
            }
        }
    }

    /// Waits until the kernel is about to kill the process.
    pub async fn wait_until_critical(&self) {
        while self.used_bytes_from(CRITICAL_PERCENT).is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits a few seconds at most until the allocator has returned the pages of a dropped state.
    pub async fn wait_until_released(&self) {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while self.used_bytes_from(RELEASED_PERCENT).is_some() && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the process uses at least [`REFUSAL_PERCENT`] of its limit. Logs a warning now and
    /// then while it does.
    pub fn is_near_limit(&self) -> bool {
        let Some(used_bytes) = self.used_bytes_from(REFUSAL_PERCENT) else {
            return false;
        };
        let mut warned_at = lock(&self.warned_at);
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(
                event = "memory_high",
                used_bytes,
                memory_max_bytes = self.max_bytes,
                "the node is near its memory limit, and refuses new requests except deletes. If \
                 this lasts, run `bitacora doctor`"
            );
        }
        true
    }
}
