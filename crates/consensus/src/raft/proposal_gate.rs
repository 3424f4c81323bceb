//! The gate for proposals: closed while this leader transfers leadership.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bitacora_os::{LockGuard, lock};
use bitacora_types::RaftId;
use tokio::time::Instant;

/// How often [`ProposalGate::drain`] polls.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Admits proposals unless it is closed, and counts those in flight.
#[derive(Default)]
pub(crate) struct ProposalGate {
    /// While the gate is closed: the node that is to lead.
    successor: Mutex<Option<RaftId>>,
    in_flight: AtomicUsize,
}

/// An admitted proposal, until this is dropped.
pub(crate) struct InFlightGuard<'a>(&'a ProposalGate);

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::SeqCst);
    }
}

impl ProposalGate {
    /// Admits a proposal; `None` while the gate is closed.
    pub(super) fn try_enter(&self) -> Option<InFlightGuard<'_>> {
        // Counted before the check, so that `drain` sees every proposal that found the gate open.
        let in_flight = self.force_enter();
        self.successor().is_none().then_some(in_flight)
    }

    /// Counts work as in flight, even while the gate is closed.
    pub(crate) fn force_enter(&self) -> InFlightGuard<'_> {
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        InFlightGuard(self)
    }

    /// The node that is to lead, while the gate is closed.
    pub(crate) fn successor(&self) -> Option<RaftId> {
        *self.lock()
    }

    fn lock(&self) -> LockGuard<'_, Option<RaftId>> {
        lock(&self.successor)
    }

    /// Closes the gate. False if it is closed already.
    pub(crate) fn close(&self, successor: RaftId) -> bool {
        let mut current = self.lock();
        if current.is_some() {
            return false;
        }
        *current = Some(successor);
        true
    }

    /// Names another successor while the gate is closed.
    pub(crate) fn set_successor(&self, successor: RaftId) {
        *self.lock() = Some(successor);
    }

    /// Opens the gate.
    pub(crate) fn open(&self) {
        *self.lock() = None;
    }

    /// Waits until nothing is in flight, or `deadline`.
    pub(crate) async fn drain(&self, deadline: Instant) {
        while self.in_flight.load(Ordering::SeqCst) > 0 && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_gate_admits_nothing_and_counts_proposals_in_flight() {
        let gate = ProposalGate::default();
        let first = gate.try_enter();
        assert!(first.is_some() && gate.close(RaftId::new(2)));
        assert!(!gate.close(RaftId::new(3)), "only one hand-over at a time");
        assert!(gate.try_enter().is_none());
        assert_eq!(gate.successor(), Some(RaftId::new(2)));
        assert_eq!(
            gate.in_flight.load(Ordering::SeqCst),
            1,
            "a refused proposal does not count"
        );
        drop(first);
        assert_eq!(gate.in_flight.load(Ordering::SeqCst), 0);
        gate.open();
        assert!(gate.try_enter().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn drain_returns_when_idle_or_at_the_deadline() {
        let gate = ProposalGate::default();
        let timeout = Duration::from_millis(100);
        let started = Instant::now();
        gate.drain(started + timeout).await;
        assert_eq!(started.elapsed(), Duration::ZERO);
        let _in_flight = gate.try_enter();
        gate.drain(started + timeout).await;
        assert!(started.elapsed() >= timeout, "{:?}", started.elapsed());
    }
}
