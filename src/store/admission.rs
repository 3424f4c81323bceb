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
    fn wanted(&self, writes: usize, bytes: usize) -> (u32, u32) {
        let of = |wanted: usize, max| u32::try_from(wanted.min(max)).unwrap_or(u32::MAX);
        (of(writes, self.writes_max), of(bytes, self.bytes_max))
    }

    /// Does not wait: a queue here would only hide that clients send faster than the node can
    /// write.
    fn take(&self, writes: usize, bytes: usize) -> Result<AdmissionPermit<'_>, StoreError> {
        let full = |what| move |_| StoreError::Overloaded { what };
        let (writes, bytes) = self.wanted(writes, bytes);
        let writes = self.writes.try_acquire_many(writes).map_err(full("proposals_max"))?;
        let bytes = self.bytes.try_acquire_many(bytes).map_err(full("proposals_max_bytes"))?;
        Ok(AdmissionPermit { _writes: writes, _bytes: bytes })
    }

    /// Waits for permits, first come, first served. `None` after [`Admission::close`].
    async fn take_in_turn(&self, writes: usize, bytes: usize) -> Option<AdmissionPermit<'_>> {
        let (writes, bytes) = self.wanted(writes, bytes);
        let writes = self.writes.acquire_many(writes).await.ok()?;
        let bytes = self.bytes.acquire_many(bytes).await.ok()?;
        Some(AdmissionPermit { _writes: writes, _bytes: bytes })
    }

    fn taken(&self) -> usize {
        self.writes_max.saturating_sub(self.writes.available_permits())
    }

    fn taken_bytes(&self) -> usize {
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
        let places =
            |limit: u64| usize::try_from(limit).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let (writes, bytes) = (places(limits.proposals_max), places(limits.proposals_max_bytes));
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
        self.is_open()?;
        self.requests.take(writes, bytes)
    }

    /// Like [`Self::admit`], but for a stream: waits until `deadline` for permits.
    pub(super) async fn admit_in_turn(
        &self,
        writes: usize,
        bytes: usize,
        deadline: Instant,
    ) -> Result<AdmissionPermit<'_>, StoreError> {
        let turn =
            tokio::time::timeout_at(deadline, self.streams.take_in_turn(writes, bytes)).await;
        // `close` may have been called meanwhile.
        self.is_open()?;
        turn.ok().flatten().ok_or(StoreError::Overloaded { what: "the limit for streams" })
    }

    fn is_open(&self) -> Result<(), StoreError> {
        if self.closed.load(Ordering::Relaxed) {
            return Err(StoreError::ShuttingDown);
        }
        Ok(())
    }

    /// How many writes are in flight.
    pub(super) fn pending(&self) -> usize {
        self.requests.taken().saturating_add(self.streams.taken())
    }

    /// How many bytes the writes in flight have.
    pub(super) fn pending_bytes(&self) -> usize {
        self.requests.taken_bytes().saturating_add(self.streams.taken_bytes())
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
    fn writes_are_let_in_up_to_their_number_and_out_again() {
        let door = admission(2, 1000);
        let first = door.admit(1, 1).unwrap();
        let _second = door.admit(1, 1).unwrap();
        assert_eq!(door.pending(), 2);
        let refused = door.admit(1, 1).err().unwrap();
        assert!(matches!(refused, StoreError::Overloaded { what: "proposals_max" }));
        drop(first);
        assert!(door.admit(1, 1).is_ok());
    }

    #[test]
    fn writes_are_let_in_up_to_their_bytes() {
        let door = admission(100, 1000);
        let _large = door.admit(1, 900).unwrap();
        let refused = door.admit(1, 101).err().unwrap();
        assert!(matches!(refused, StoreError::Overloaded { what: "proposals_max_bytes" }));
        assert!(door.admit(1, 100).is_ok());
        assert_eq!(door.pending(), 1, "a refused write holds no permit");
        assert_eq!(door.pending_bytes(), 900);
    }

    #[test]
    fn a_closed_door_lets_nobody_in() {
        let door = admission(2, 1000);
        door.close();
        assert!(matches!(door.admit(1, 1), Err(StoreError::ShuttingDown)));
    }

    #[tokio::test(start_paused = true)]
    async fn streams_wait_for_places_of_their_own_and_take_none_from_requests() {
        let door = admission(4, 1000);
        let soon = Instant::now() + std::time::Duration::from_secs(1);
        let large = door.admit_in_turn(100, 10, soon).await.unwrap();
        assert_eq!(door.pending(), 2, "all permits of streams");
        let _requests: Vec<_> = (0..4).map(|_| door.admit(1, 1).unwrap()).collect();
        let late = door.admit_in_turn(1, 10, soon).await.err().unwrap();
        assert!(matches!(late, StoreError::Overloaded { .. }));
        drop(large);
        assert!(door.admit_in_turn(1, 10, soon).await.is_ok());
        door.close();
        let closed = door.admit_in_turn(1, 10, soon).await;
        assert!(matches!(closed, Err(StoreError::ShuttingDown)));
    }
}
