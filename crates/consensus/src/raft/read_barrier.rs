//! Read barriers: concurrent reads share one quorum round trip.
//!
//! A read is linearizable if a majority confirms the leader after the read arrived (Raft's
//! `ReadIndex`, Ongaro's thesis §6.4). All reads that arrive before a round starts share its
//! result. While one round is in flight, reads accumulate for the next.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::lock;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::error::BarrierError;

/// How long a round waits for the previous one to finish.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(5);

type BarrierResult = Result<(), BarrierError>;
/// The reads that share a result. One read runs the round; if it is cancelled, another retries.
type Round = Arc<OnceCell<BarrierResult>>;

/// Batches concurrent reads into `ReadIndex` rounds.
#[derive(Default)]
pub(super) struct ReadBarriers {
    /// New reads join this round. `None` until a read arrives after the last round started.
    next: Mutex<Option<Round>>,
    /// Held while a round is in flight.
    in_flight: tokio::sync::Mutex<()>,
}

impl ReadBarriers {
    /// Joins the round that has not started yet, or creates one.
    pub(super) fn join_next_round<F>(
        &self,
        confirm: impl FnOnce() -> F,
    ) -> impl Future<Output = BarrierResult>
    where
        F: Future<Output = BarrierResult>,
    {
        let round = lock(&self.next).get_or_insert_default().clone();
        async move {
            // Boxed: keeps the future of a waiting request small.
            let run_round = || {
                Box::pin(async {
                    // First, other requests that have already come can join.
                    tokio::task::yield_now().await;
                    let _guard = timeout(BATCH_WAIT_MAX, self.in_flight.lock()).await;
                    // A read that arrives from now on needs another round.
                    lock(&self.next).take_if(|next| Arc::ptr_eq(next, &round));
                    confirm().await
                })
            };
            round.get_or_init(run_round).await.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn reads_share_a_round_only_if_they_arrive_before_it_starts() {
        let (barriers, rounds) = (ReadBarriers::default(), Arc::new(AtomicU32::new(0)));
        let join = || {
            let rounds = rounds.clone();
            barriers.join_next_round(move || async move {
                rounds.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                Ok(())
            })
        };
        let (mut first, second) = (Box::pin(join()), join());
        assert!(futures_util::poll!(&mut first).is_pending(), "it asks for both, and is cancelled");
        drop(first);
        assert_eq!((second.await, rounds.load(Ordering::Relaxed)), (Ok(()), 1));
        let third = join();
        let mut fourth = Box::pin(join());
        assert!(futures_util::poll!(&mut fourth).is_pending(), "others can join");
        assert!(futures_util::poll!(&mut fourth).is_pending(), "the round has started");
        let fifth = join();
        assert_eq!(rounds.load(Ordering::Relaxed), 2);
        let sixth = join();
        let responses = tokio::join!(third, fourth, fifth, sixth);
        assert_eq!(responses, (Ok(()), Ok(()), Ok(()), Ok(())));
        assert_eq!(
            rounds.load(Ordering::Relaxed),
            3,
            "the last two arrived while it was in flight"
        );
    }
}
