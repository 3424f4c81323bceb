//! Read barriers: concurrent reads share one round trip.
//!
//! A read is linearizable if it sees the leader's commit index, and a majority confirms the leader
//! after the read arrived (Raft's `ReadIndex`, Ongaro's thesis §6.4). The leader asks a majority;
//! any other node asks the leader.
//!
//! # Invariants
//! - A read shares only a round that starts after the read has arrived. While one round is in
//!   flight, reads accumulate for the next.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::lock;
use bitacora_tasks::{OnError, Tasks};
use bitacora_types::Index;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::error::BarrierError;

/// How long a round waits for the previous one to finish.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(5);
/// Maximum rounds in flight. Each may need a connection.
const ROUNDS_MAX: usize = 16;

/// The read index.
pub(super) type BarrierResult = Result<Index, BarrierError>;
/// The result that some reads share.
type Round = watch::Receiver<Option<BarrierResult>>;

/// Batches concurrent reads into `ReadIndex` rounds.
#[derive(Default)]
pub(super) struct ReadBarriers(Arc<Rounds>);

struct Rounds {
    /// New reads join this round. `None` until a read arrives after the last round started.
    next: Mutex<Option<Round>>,
    /// Held while a round is in flight.
    in_flight: tokio::sync::Mutex<()>,
    /// Limits the rounds in flight, including those that gave up waiting for `in_flight`.
    permits: Semaphore,
}

impl Default for Rounds {
    fn default() -> Self {
        Self {
            next: Mutex::default(),
            in_flight: tokio::sync::Mutex::default(),
            permits: Semaphore::new(ROUNDS_MAX),
        }
    }
}

impl ReadBarriers {
    /// Joins the round that has not started yet, or creates one. A round has a task of its own: a
    /// request that ran it could be throttled, and would delay the reads of other clients.
    pub(super) fn join_next_round<F, C>(
        &self,
        tasks: &Tasks,
        confirm: C,
    ) -> impl Future<Output = BarrierResult> + use<F, C>
    where
        C: FnOnce() -> F,
        F: Future<Output = BarrierResult> + Send + 'static,
    {
        let start = || {
            let (result, round) = watch::channel(None);
            tasks.spawn(
                "read-barrier",
                OnError::Log,
                self.0.clone().run(confirm(), result),
            );
            round
        };
        let mut round = lock(&self.0.next).get_or_insert_with(start).clone();
        async move {
            // The channel closes without a result only if the task of the round is gone.
            let finished = round.wait_for(Option::is_some).await.ok();
            let result = finished.and_then(|result| result.clone());
            result.unwrap_or_else(|| Err(BarrierError::Stopped("the node is stopping".to_owned())))
        }
    }
}

impl Rounds {
    async fn run(
        self: Arc<Self>,
        confirm: impl Future<Output = BarrierResult>,
        result: watch::Sender<Option<BarrierResult>>,
    ) {
        // Let the requests that have already arrived join this round.
        tokio::task::yield_now().await;
        // More reads join while the previous round is in flight. But a slow round must not delay
        // this one for long, so it also starts without the lock.
        let _guard = timeout(BATCH_WAIT_MAX, self.in_flight.lock()).await;
        let _permit = self.permits.acquire().await;
        // A read that arrives from now on needs another round.
        lock(&self.next).take();
        // Both branches are cancel-safe. The round ends with the deadline of its last read.
        tokio::select! {
            biased;
            confirmed = confirm => drop(result.send(Some(confirmed))),
            () = result.closed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INDEX: Index = Index::new(7);

    #[tokio::test]
    async fn reads_share_a_round_only_if_they_arrive_before_it_starts() {
        let barriers = ReadBarriers::default();
        let tasks = Tasks::new();
        let (started, mut rounds) = watch::channel(0);
        let join = || {
            let started = started.clone();
            barriers.join_next_round(&tasks, move || async move {
                started.send_modify(|rounds| *rounds += 1);
                tokio::task::yield_now().await;
                Ok(INDEX)
            })
        };
        let first = join();
        let second = join();
        drop(first);
        assert_eq!((second.await, *rounds.borrow()), (Ok(INDEX), 1));
        let third = join();
        let fourth = join();
        rounds.wait_for(|rounds| *rounds == 2).await.unwrap();
        let responses = tokio::join!(third, fourth, join(), join());
        assert_eq!(responses, (Ok(INDEX), Ok(INDEX), Ok(INDEX), Ok(INDEX)));
        assert_eq!(
            *rounds.borrow(),
            3,
            "the last two arrived while it was in flight"
        );
    }
}
