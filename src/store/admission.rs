//! Limits the writes in flight. An overloaded node refuses a write at once, before any work is done
//! for it.

use std::sync::atomic::{AtomicBool, Ordering};

use bitacora_config::LimitsConfig;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::error::StoreError;

/// Permits for writes in flight.
struct Permits {
    writes: Semaphore,
    bytes: Semaphore,
    writes_max: usize,
    bytes_max: usize,
}

/// The permits of admitted writes. They are released when this is dropped.
pub struct AdmissionPermit<'a> {
    _writes: SemaphorePermit<'a>,
    _bytes: SemaphorePermit<'a>,
}

impl Permits {
    fn new(writes_max: usize, bytes_max: usize) -> Self {
        let (writes_max, bytes_max) = (writes_max.max(1), bytes_max.max(1));
        let (writes, bytes) = (Semaphore::new(writes_max), Semaphore::new(bytes_max));
        Self { writes, bytes, writes_max, bytes_max }
    }

    /// How many permits to take: if more are wanted than exist, all of them.
    fn permits_needed(&self, writes: usize, bytes: usize) -> (u32, u32) {
        let clamp =
            |permits_needed: usize, max| u32::try_from(permits_needed.min(max)).unwrap_or(u32::MAX);
        (clamp(writes, self.writes_max), clamp(bytes, self.bytes_max))
    }

    /// Does not wait: a queue here would only hide that clients send faster than the node can
    /// write.
    fn try_acquire(&self, writes: usize, bytes: usize) -> Result<AdmissionPermit<'_>, StoreError> {
        let full = |what| move |_| StoreError::Overloaded { what };
        let (writes, bytes) = self.permits_needed(writes, bytes);
        let writes = self.writes.try_acquire_many(writes).map_err(full("proposals_max"))?;
        let bytes = self.bytes.try_acquire_many(bytes).map_err(full("proposals_max_bytes"))?;
        Ok(AdmissionPermit { _writes: writes, _bytes: bytes })
    }

    /// Waits for permits, first come, first served. `None` after [`Admission::close`].
    async fn acquire(&self, writes: usize, bytes: usize) -> Option<AdmissionPermit<'_>> {
        let (writes, bytes) = self.permits_needed(writes, bytes);
        let writes = self.writes.acquire_many(writes).await.ok()?;
        let bytes = self.bytes.acquire_many(bytes).await.ok()?;
        Some(AdmissionPermit { _writes: writes, _bytes: bytes })
    }

    fn writes_in_use(&self) -> usize {
        self.writes_max.saturating_sub(self.writes.available_permits())
    }

    fn bytes_in_use(&self) -> usize {
        self.bytes_max.saturating_sub(self.bytes.available_permits())
    }
}

/// Admits writes up to a limit.
pub(super) struct Admission {
    requests: Permits,
    /// Half as many permits again, for streams. A stream uses all permits that it can get, so it
    /// must not share those of requests, which are refused when there are none left.
    streams: Permits,
    closed: AtomicBool,
}

impl Admission {
    pub(super) fn new(limits: &LimitsConfig) -> Self {
        let permits =
            |limit: u64| usize::try_from(limit).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let (writes, bytes) = (permits(limits.proposals_max), permits(limits.proposals_max_bytes));
        Self {
            requests: Permits::new(writes, bytes),
            streams: Permits::new(writes / 2, bytes / 2),
            closed: AtomicBool::new(false),
        }
    }

    /// Admits writes with about `bytes` bytes in total, or refuses them.
    pub(super) fn admit(
        &self,
        writes: usize,
        bytes: usize,
    ) -> Result<AdmissionPermit<'_>, StoreError> {
        self.check_open()?;
        self.requests.try_acquire(writes, bytes)
    }

    /// Like [`Self::admit`], but for a stream: waits until `deadline` for permits.
    pub(super) async fn admit_stream(
        &self,
        writes: usize,
        bytes: usize,
        deadline: Instant,
    ) -> Result<AdmissionPermit<'_>, StoreError> {
        let acquired = tokio::time::timeout_at(deadline, self.streams.acquire(writes, bytes)).await;
        // `close` may have been called meanwhile.
        self.check_open()?;
        acquired.ok().flatten().ok_or(StoreError::Overloaded { what: "the limit for streams" })
    }

    fn check_open(&self) -> Result<(), StoreError> {
        if self.closed.load(Ordering::Relaxed) {
            return Err(StoreError::ShuttingDown);
        }
        Ok(())
    }

    /// How many writes are in flight.
    pub(super) fn pending(&self) -> usize {
        self.requests.writes_in_use().saturating_add(self.streams.writes_in_use())
    }

    /// How many bytes the writes in flight have.
    pub(super) fn pending_bytes(&self) -> usize {
        self.requests.bytes_in_use().saturating_add(self.streams.bytes_in_use())
    }

    /// Refuses all further writes.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        // Wakes the streams that wait.
        self.streams.writes.close();
        self.streams.bytes.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admission(proposals_max: u64, proposals_max_bytes: u64) -> Admission {
        Admission::new(&LimitsConfig { proposals_max, proposals_max_bytes, ..Default::default() })
    }

    #[test]
    fn writes_are_admitted_up_to_the_count_limit() {
        let admission = admission(2, 1000);
        let first = admission.admit(1, 1).unwrap();
        let _second = admission.admit(1, 1).unwrap();
        assert_eq!(admission.pending(), 2);
        let refused = admission.admit(1, 1).err().unwrap();
        assert!(matches!(refused, StoreError::Overloaded { what: "proposals_max" }));
        drop(first);
        assert!(admission.admit(1, 1).is_ok());
    }

    #[test]
    fn writes_are_admitted_up_to_the_byte_limit() {
        let admission = admission(100, 1000);
        let _large = admission.admit(1, 900).unwrap();
        let refused = admission.admit(1, 101).err().unwrap();
        assert!(matches!(refused, StoreError::Overloaded { what: "proposals_max_bytes" }));
        assert!(admission.admit(1, 100).is_ok());
        assert_eq!(admission.pending(), 1, "a refused write holds no permit");
        assert_eq!(admission.pending_bytes(), 900);
    }

    #[test]
    fn no_write_is_admitted_after_close() {
        let admission = admission(2, 1000);
        admission.close();
        assert!(matches!(admission.admit(1, 1), Err(StoreError::ShuttingDown)));
    }

    #[tokio::test(start_paused = true)]
    async fn streams_wait_for_their_own_permits_and_take_none_from_requests() {
        let admission = admission(4, 1000);
        let soon = Instant::now() + std::time::Duration::from_secs(1);
        let large = admission.admit_stream(100, 10, soon).await.unwrap();
        assert_eq!(admission.pending(), 2, "all permits of streams");
        let _requests: Vec<_> = (0..4).map(|_| admission.admit(1, 1).unwrap()).collect();
        let late = admission.admit_stream(1, 10, soon).await.err().unwrap();
        assert!(matches!(late, StoreError::Overloaded { .. }));
        drop(large);
        assert!(admission.admit_stream(1, 10, soon).await.is_ok());
        admission.close();
        let closed = admission.admit_stream(1, 10, soon).await;
        assert!(matches!(closed, Err(StoreError::ShuttingDown)));
    }
}
