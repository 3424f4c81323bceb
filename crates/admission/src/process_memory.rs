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
/// If refusing requests for this long has freed no memory, then requests are not what holds it.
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
    sample: Mutex<Sample>,
    warned_at: Mutex<Option<Instant>>,
}

/// The last measurement.
struct Sample {
    taken_at: Instant,
    used_bytes: Option<u64>,
}

impl ProcessMemory {
    /// `measure` returns the bytes in use, or `None` if the system does not tell. A `max_bytes` of
    /// 0 is no limit.
    pub fn new(max_bytes: u64, measure: impl Fn() -> Option<u64> + Send + Sync + 'static) -> Self {
        let sample = Mutex::new(Sample {
            taken_at: Instant::now(),
            used_bytes: measure(),
        });
        Self {
            max_bytes,
            measure: Box::new(measure),
            sample,
            warned_at: Mutex::default(),
        }
    }

    /// The bytes that the process uses; `None` if the system does not tell.
    pub fn used_bytes(&self) -> Option<u64> {
        let now = Instant::now();
        let mut sample = lock(&self.sample);
        if now >= sample.taken_at + SAMPLE_MAX_AGE {
            *sample = Sample {
                taken_at: now,
                used_bytes: (self.measure)(),
            };
        }
        sample.used_bytes
    }

    /// The bytes that the process uses, if they are at least `percent` of its limit.
    fn used_bytes_from(&self, percent: u64) -> Option<u64> {
        let used_bytes = self.used_bytes()?;
        let is_reached = self.max_bytes > 0 && used_bytes >= self.max_bytes / 100 * percent;
        is_reached.then_some(used_bytes)
    }

    fn uses_at_least(&self, percent: u64) -> bool {
        self.used_bytes_from(percent).is_some()
    }

    /// Whether the process uses at least [`HIGH_PERCENT`] of its limit.
    pub fn is_high(&self) -> bool {
        self.uses_at_least(HIGH_PERCENT)
    }

    /// Waits until refusals have not helped: memory stays near the limit, or it grows further on a
    /// follower, which cannot refuse entries. Memory that has been high since the call does not
    /// count, so a node that restarts for this reason does not do so in a loop.
    pub async fn wait_until_exhausted(&self, is_follower: impl Fn() -> bool) {
        while self.is_high() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // Whenever memory dips below `REFUSAL_PERCENT`, a few requests pass and raise it again. So
        // the time is reset only below `HIGH_PERCENT`.
        let mut refused_for = Duration::ZERO;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.is_near_limit() {
                refused_for += POLL_INTERVAL;
            } else if !self.is_high() {
                refused_for = Duration::ZERO;
            }
            if refused_for >= REFUSAL_TIMEOUT
                || (self.uses_at_least(CRITICAL_PERCENT) && is_follower())
            {
                return;
            }
        }
    }

    /// Waits until the kernel is about to kill the process.
    pub async fn wait_until_critical(&self) {
        while !self.uses_at_least(CRITICAL_PERCENT) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits a few seconds at most until the allocator has returned the pages of a dropped state.
    pub async fn wait_until_released(&self) {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while self.uses_at_least(RELEASED_PERCENT) && Instant::now() < deadline {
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
