//! The measured memory of the process. The ledger knows only estimates of what is charged.

use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::lock;
use tokio::time::Instant;

use crate::WARNING_INTERVAL;

/// From this part of the limit on, new requests are refused. The rest is for those in progress, for
/// committed entries, and for the pages of the program.
pub const REFUSAL_PERCENT: u64 = 80;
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
        Self { max_bytes, measure: Box::new(measure), sample, warned_at: Mutex::default() }
    }

    pub(crate) fn used_bytes(&self) -> Option<u64> {
        let (now, mut sample) = (Instant::now(), lock(&self.sample));
        if now >= sample.0 + SAMPLE_MAX_AGE {
            *sample = (now, (self.measure)());
        }
        sample.1
    }

    /// Logs a warning now and then while it is true.
    pub(crate) fn is_near_limit(&self) -> bool {
        let is_near =
            |used: &u64| self.max_bytes > 0 && *used >= self.max_bytes / 100 * REFUSAL_PERCENT;
        let Some(used_bytes) = self.used_bytes().filter(is_near) else { return false };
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
