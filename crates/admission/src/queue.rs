//! Queues for work. Each tenant has one for each class, so no request waits for another tenant.
//!
//! A queue bounds the cost of the work in flight. While other tenants are active, costs are
//! multiplied, so that their work finds a short backlog in the log and in apply.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::{Class, Resource, Tenant};

/// The cost of the writes that a tenant may have in flight. A larger write runs alone.
pub const WORK_UNITS_MAX: u32 = 4096;
/// How many long reads a tenant may run at a time.
pub(crate) const SCANS_MAX: u32 = 4;
/// Each active tenant multiplies the costs by this, up to the maximum.
const CONTENTION_FACTOR: u64 = 4;
const CONTENTION_FACTOR_MAX: u64 = 64;
/// Maximum pause after heavy work.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// From this number of queues on, the unused ones are dropped.
const UNUSED_QUEUES_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Queues(Mutex<BTreeMap<QueueKey, Arc<Queue>>>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct QueueKey {
    tenant: Tenant,
    class: Class,
    kind: QueueKind,
}

/// What waits in a queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum QueueKind {
    /// Writes and forwarded requests.
    Work,
    /// Long reads.
    Scans,
}

impl QueueKind {
    /// The units that may be in flight.
    const fn capacity(self) -> u32 {
        match self {
            Self::Work => WORK_UNITS_MAX,
            Self::Scans => SCANS_MAX,
        }
    }
}

impl From<QueueKind> for Resource {
    fn from(kind: QueueKind) -> Self {
        match kind {
            QueueKind::Work => Self::Work,
            QueueKind::Scans => Self::Scans,
        }
    }
}

struct Queue {
    units: Arc<Semaphore>,
    /// The tenant pays for heavy work with a pause until this time.
    paused_until: Mutex<Option<Instant>>,
}

/// Admitted work. Dropping it lets the next work of its tenant start.
#[derive(Default)]
#[must_use]
pub struct WorkPermit {
    _units: Option<OwnedSemaphorePermit>,
    heavy: Option<HeavyWork>,
}

/// Work with a high cost that runs while other tenants are active.
struct HeavyWork {
    queue: Arc<Queue>,
    started: Instant,
}

impl Drop for WorkPermit {
    /// Pauses the queue after heavy work, so that other tenants get as much time as it has taken.
    fn drop(&mut self) {
        if let Some(HeavyWork { queue, started }) = &self.heavy {
            *lock(&queue.paused_until) = Some(Instant::now() + started.elapsed().min(PAUSE_MAX));
        }
    }
}

impl Queues {
    /// Waits for `cost` units, first come, first served, and for the end of the pause that follows
    /// heavy work. `rivals` is the number of other active tenants, which multiply the cost. `None`
    /// at the deadline.
    pub(crate) async fn acquire(
        &self,
        tenant: &Tenant,
        class: Class,
        kind: QueueKind,
        cost: u64,
        rivals: usize,
        deadline: Instant,
    ) -> Option<WorkPermit> {
        let capacity = kind.capacity();
        let queue = self.find(QueueKey {
            tenant: tenant.clone(),
            class,
            kind,
        });
        // Work that costs more than the capacity takes all units, and so runs alone.
        let units = u32::try_from(cost.saturating_mul(contention_factor(rivals)))
            .unwrap_or(capacity)
            .min(capacity);
        let permit = if let Ok(permit) = queue.units.clone().try_acquire_many_owned(units) {
            permit
        } else {
            // Boxed: keeps the future of a request small. The semaphore is never closed, so only
            // the deadline ends the wait without a permit.
            let permit = timeout_at(deadline, queue.units.clone().acquire_many_owned(units));
            Box::pin(permit).await.ok()?.ok()?
        };

        let paused_until = lock(&queue.paused_until).filter(|until| *until > Instant::now());
        if let Some(until) = paused_until {
            Box::pin(timeout_at(deadline, sleep_until(until)))
                .await
                .ok()?;
        }

        let is_heavy = rivals > 0 && cost >= u64::from(capacity / 4);
        Some(WorkPermit {
            _units: Some(permit),
            heavy: is_heavy.then(|| HeavyWork {
                queue,
                started: Instant::now(),
            }),
        })
    }

    /// Returns the queue with this key, and creates it if necessary.
    fn find(&self, key: QueueKey) -> Arc<Queue> {
        let mut queues = lock(&self.0);
        if let Some(queue) = queues.get(&key) {
            return queue.clone();
        }
        if queues.len() >= UNUSED_QUEUES_MAX {
            queues.retain(|_, queue| {
                Arc::strong_count(queue) > 1 || Arc::strong_count(&queue.units) > 1
            });
        }
        let queue = Arc::new(Queue {
            units: Arc::new(Semaphore::new(key.kind.capacity() as usize)),
            paused_until: Mutex::default(),
        });
        queues.insert(key, queue.clone());
        queue
    }
}

/// What costs are multiplied by while this many other tenants are active.
fn contention_factor(rivals: usize) -> u64 {
    if rivals == 0 {
        return 1;
    }
    CONTENTION_FACTOR
        .saturating_mul(rivals as u64 + 1)
        .min(CONTENTION_FACTOR_MAX)
}
