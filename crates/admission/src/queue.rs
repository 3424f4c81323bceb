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
pub(crate) struct Queues(Mutex<BTreeMap<(Tenant, Class, bool), Arc<Queue>>>);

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
    /// For heavy work while others are active: its queue, and its start.
    heavy: Option<(Arc<Queue>, Instant)>,
}

impl Drop for WorkPermit {
    /// The other tenants get as much time as the work has taken.
    fn drop(&mut self) {
        if let Some((queue, started)) = &self.heavy {
            *lock(&queue.paused_until) = Some(Instant::now() + started.elapsed().min(PAUSE_MAX));
        }
    }
}

impl Queues {
    /// Waits for `cost` units, first come, first served. `None` at the deadline.
    pub(crate) async fn acquire(
        &self,
        (tenant, class, resource): (&Tenant, Class, Resource),
        cost: u64,
        rivals: usize,
        deadline: Instant,
    ) -> Option<WorkPermit> {
        let is_scan = resource == Resource::Scans;
        let capacity = if is_scan { SCANS_MAX } else { WORK_UNITS_MAX };
        let queue = self.find((tenant.clone(), class, is_scan), capacity);
        let factor = match rivals as u64 {
            0 => 1,
            rivals => CONTENTION_FACTOR
                .saturating_mul(rivals + 1)
                .min(CONTENTION_FACTOR_MAX),
        };
        let units = u32::try_from(cost.saturating_mul(factor))
            .unwrap_or(capacity)
            .min(capacity);
        let permit = if let Ok(permit) = queue.units.clone().try_acquire_many_owned(units) {
            permit
        } else {
            // Boxed: keeps the future of a request small.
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
            heavy: is_heavy.then(|| (queue, Instant::now())),
        })
    }

    fn find(&self, key: (Tenant, Class, bool), capacity: u32) -> Arc<Queue> {
        let mut queues = lock(&self.0);
        if let Some(queue) = queues.get(&key) {
            return queue.clone();
        }
        if queues.len() >= UNUSED_QUEUES_MAX {
            queues.retain(|_, it| Arc::strong_count(it) > 1 || Arc::strong_count(&it.units) > 1);
        }
        let units = Arc::new(Semaphore::new(capacity as usize));
        queues
            .entry(key)
            .or_insert(Arc::new(Queue {
                units,
                paused_until: Mutex::default(),
            }))
            .clone()
    }
}
