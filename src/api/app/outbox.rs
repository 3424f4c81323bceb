//! Collects the writes that may share a request to the leader.
//!
//! # Invariants
//! - A batch has one tenant, one class and one timeout. The leader responds when all its writes
//!   are decided, so no write waits for another tenant, or beyond its own deadline.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_admission::{Budget, Class, Tenant};
use bitacora_os::lock;
use bitacora_types::RaftId;
use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use crate::api::common::error::SendError;
use crate::api::common::proposal_messages::WriteResult;

/// While this many batches of a queue are in flight, writes accumulate for the next.
const IN_FLIGHT_MAX: usize = 2;
/// How long they accumulate at most: the leader's disk or the network may be slow.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(5);

/// A write that waits for its batch.
pub(crate) struct PendingWrite {
    pub encoded: Bytes,
    pub budget: Budget,
    pub deadline: Instant,
    pub result: oneshot::Sender<Result<WriteResult, SendError>>,
}

/// What the writes of a batch have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueKey {
    pub leader: RaftId,
    pub tenant: Tenant,
    pub class: Class,
    pub timeout_ms: u64,
}

/// The writes that wait to be sent. It has only the queues that are in use.
pub(crate) struct Outbox<T>(Mutex<BTreeMap<QueueKey, Queue<T>>>);

struct Queue<T> {
    waiting: Vec<T>,
    in_flight: Arc<Semaphore>,
}

impl<T> Queue<T> {
    /// Whether no write waits, and no batch holds a permit or waits for one.
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && Arc::strong_count(&self.in_flight) == 1
    }
}

impl<T> Default for Outbox<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Outbox<T> {
    /// Adds a write. True if it begins a batch: then the caller must run [`Self::flush`].
    pub(crate) fn push(&self, key: QueueKey, write: T) -> bool {
        let mut queues = lock(&self.0);
        let queue = queues.entry(key).or_insert_with(|| Queue {
            waiting: Vec::new(),
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
        });
        queue.waiting.push(write);
        queue.waiting.len() == 1
    }

    /// Waits for the turn of a batch, and passes its writes to `send`.
    pub(crate) async fn flush<F: Future>(&self, key: &QueueKey, send: impl FnOnce(Vec<T>) -> F) {
        // First, other requests that have already arrived can join.
        tokio::task::yield_now().await;
        let Some(in_flight) = lock(&self.0).get(key).map(|queue| queue.in_flight.clone()) else {
            return;
        };
        // After the timeout, the batch is sent without a permit.
        let permit = timeout(BATCH_WAIT_MAX, in_flight.acquire_owned()).await;
        let batch = lock(&self.0)
            .get_mut(key)
            .map(|queue| std::mem::take(&mut queue.waiting));
        send(batch.unwrap_or_default()).await;
        drop(permit);

        let mut queues = lock(&self.0);
        if queues.get(key).is_some_and(Queue::is_idle) {
            queues.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_writes_with_the_same_key_share_a_batch() {
        let key = |tenant| QueueKey {
            leader: RaftId::new(1),
            tenant,
            class: Class::Regular,
            timeout_ms: 100,
        };
        let outbox = Outbox::default();
        let one = key(Tenant::Node);
        let other = key(Tenant::Anonymous);
        let begins =
            [(&one, 1), (&other, 2), (&one, 3)].map(|(key, write)| outbox.push(key.clone(), write));
        assert_eq!(begins, [true, true, false]);
        let late = async |batch| {
            assert_eq!(batch, [1, 3]);
            assert!(outbox.push(one.clone(), 4));
        };
        outbox.flush(&one, late).await;
        outbox
            .flush(&one, async |batch| assert_eq!(batch, [4]))
            .await;
        outbox
            .flush(&other, async |batch| assert_eq!(batch, [2]))
            .await;
        assert!(lock(&outbox.0).is_empty());
    }
}
