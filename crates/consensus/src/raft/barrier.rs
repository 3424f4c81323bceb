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
const GATHER_MAX: Duration = Duration::from_millis(5);

type BarrierAnswer = Result<(), BarrierError>;
/// The reads that share a result. One read runs the round; if it is cancelled, another retries.
type Round = Arc<OnceCell<BarrierAnswer>>;

/// Batches concurrent reads into `ReadIndex` rounds.
#[derive(Default)]
pub(super) struct Barriers {
    /// New reads join this round. `None` until a read arrives after the last round started.
    next: Mutex<Option<Round>>,
    /// Held while a round is in flight.
    turn: tokio::sync::Mutex<()>,
}

impl Barriers {
    /// Joins the round that has not started yet, or creates one.
    pub(super) fn join<F>(&self, ask: impl FnOnce() -> F) -> impl Future<Output = BarrierAnswer>
    where
        F: Future<Output = BarrierAnswer>,
    {
        let round = lock(&self.next).get_or_insert_default().clone();
        async move {
            // Boxed: keeps the future of a waiting request small.
            let question = || {
                Box::pin(async {
                    // First, other requests that have already come can join.
                    tokio::task::yield_now().await;
                    let _turn = timeout(GATHER_MAX, self.turn.lock()).await;
                    // A read that arrives from now on needs another round.
                    lock(&self.next).take_if(|next| Arc::ptr_eq(next, &round));
                    ask().await
                })
            };
            round.get_or_init(question).await.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn reads_share_a_question_only_if_they_came_before_it_was_asked() {
        let (barriers, asked) = (Barriers::default(), Arc::new(AtomicU32::new(0)));
        let join = || {
            let asked = asked.clone();
            barriers.join(move || async move {
                asked.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                Ok(())
            })
        };
        let (mut first, second) = (Box::pin(join()), join());
        assert!(futures_util::poll!(&mut first).is_pending(), "it asks for both, and is cancelled");
        drop(first);
        assert_eq!((second.await, asked.load(Ordering::Relaxed)), (Ok(()), 1));
        let third = join();
        let mut fourth = Box::pin(join());
        assert!(futures_util::poll!(&mut fourth).is_pending(), "others can join");
        assert!(futures_util::poll!(&mut fourth).is_pending(), "the round has started");
        let fifth = join();
        assert_eq!(asked.load(Ordering::Relaxed), 2);
        let sixth = join();
        let answers = tokio::join!(third, fourth, fifth, sixth);
        assert_eq!(answers, (Ok(()), Ok(()), Ok(()), Ok(())));
        assert_eq!(asked.load(Ordering::Relaxed), 3, "the last two arrived while it was in flight");
    }
}
