//! The gate for proposals: closed while this leader transfers leadership.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bitacora_os::{LockGuard, lock};
use bitacora_types::RaftId;
use tokio::time::Instant;

/// How often [`Gate::settled`] polls.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Admits proposals unless it is closed, and counts those in flight.
#[derive(Default)]
pub(crate) struct Gate {
    /// While the gate is closed: the node that is to lead.
    successor: Mutex<Option<RaftId>>,
    in_flight: AtomicUsize,
}

/// An admitted proposal, until this is dropped.
pub(crate) struct InFlight<'a>(&'a Gate);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Gate {
    /// Admits a proposal; `None` while the gate is closed.
    pub(super) fn enter(&self) -> Option<InFlight<'_>> {
        let in_flight = self.stay();
        self.successor().is_none().then_some(in_flight)
    }

    /// Counts work as in flight, even while the gate is closed.
    pub(crate) fn stay(&self) -> InFlight<'_> {
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        InFlight(self)
    }

    /// The node that is to lead, while the gate is closed.
    pub(crate) fn successor(&self) -> Option<RaftId> {
        *self.lock()
    }

    fn lock(&self) -> LockGuard<'_, Option<RaftId>> {
        lock(&self.successor)
    }

    /// Closes the gate. False if it is closed already.
    pub(crate) fn shut(&self, successor: RaftId) -> bool {
        let mut shut = self.lock();
        let was_open = shut.is_none();
        shut.get_or_insert(successor);
        was_open
    }

    /// Names another successor while the gate is closed.
    pub(crate) fn turn_to(&self, successor: RaftId) {
        *self.lock() = Some(successor);
    }

    /// Opens the gate.
    pub(crate) fn open(&self) {
        *self.lock() = None;
    }

    /// Waits until nothing is in flight, or `deadline`.
    pub(crate) async fn settled(&self, deadline: Instant) {
        while self.in_flight.load(Ordering::SeqCst) > 0 && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shut_gate_admits_nothing_and_what_was_admitted_counts_until_its_end() {
        let gate = Gate::default();
        let first = gate.enter();
        assert!(first.is_some() && gate.shut(RaftId::new(2)));
        assert!(!gate.shut(RaftId::new(3)), "only one hand-over at a time");
        assert!(gate.enter().is_none());
        assert_eq!(gate.successor(), Some(RaftId::new(2)));
        assert_eq!(gate.in_flight.load(Ordering::SeqCst), 1, "a refused proposal does not count");
        drop(first);
        assert_eq!(gate.in_flight.load(Ordering::SeqCst), 0);
        gate.open();
        assert!(gate.enter().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_gate_is_settled_when_nothing_is_in_flight_or_at_the_deadline() {
        let (gate, patience) = (Gate::default(), Duration::from_millis(100));
        let began = Instant::now();
        gate.settled(began + patience).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        let _in_flight = gate.enter();
        gate.settled(began + patience).await;
        assert!(began.elapsed() >= patience, "{:?}", began.elapsed());
    }
}
