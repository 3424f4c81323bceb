//! Admits writes by their cost, and by the backlog of the disks.
//!
//! # Invariants
//! - A write counts against its tenant until its entry is applied, also if its client has
//!   disconnected or its deadline has passed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_admission::{WORK_UNITS_MAX, WorkPermit};
use bitacora_state::command::{Command, Principal};
use bitacora_state::{BYTES_PER_COST_UNIT, Owner, StateView};
use bitacora_tasks::OnError;
use tokio::time::{Instant, timeout_at};

use super::{Store, StoreError, WriteOptions};

/// Maximum entries that may wait for this node's disk or those of a majority; above it, writes are
/// refused. Half of what the log's queue holds.
const DISK_BACKLOG_MAX: u64 = 8192;
const DISKS_BEHIND: &str = "its disk, or those of a majority, cannot keep up";
/// Writes of at least this size are slowed down when a disk is almost full. The reserve of a disk
/// has room for smaller ones.
const PACED_MIN_BYTES: u64 = 4 << 10;
/// Maximum time for which an abandoned write counts.
const ABANDONED_MAX: Duration = Duration::from_mins(1);

/// The permit of a write that is being proposed. If this is dropped without [`Self::finish`], the
/// entry may still be in the log, so a task keeps the permit until the log is applied.
pub(super) struct InFlight<'a> {
    store: &'a Store,
    permit: Option<WorkPermit>,
    /// See [`StateView::written_bytes`].
    pub(super) written_bytes: u64,
}

impl InFlight<'_> {
    /// Releases the permit, because the write was applied or never reached the log.
    pub(super) fn finish(mut self) {
        self.permit = None;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let Some(permit) = self.permit.take() else {
            return;
        };
        let store = self.store.clone();
        let tasks = &self.store.inner.tasks;
        let deadline = Instant::now() + ABANDONED_MAX;
        let leadership = store.leadership();
        tasks.spawn_until_stopped("abandoned-write", OnError::Log, async move {
            // Both branches are cancel-safe. A stop releases the permit too.
            tokio::select! {
                _ = timeout_at(deadline, store.wait_until_log_applied(deadline)) => {}
                _ = store.wait_for_leader_change(&leadership, deadline) => {}
            }
            drop(permit);
        });
    }
}

impl Store {
    /// An estimate of the size of the values that a write returns, from this node's state.
    pub fn expected_result_bytes(&self, principal: Option<&Principal>, command: &Command) -> usize {
        if !may_return_values(command) {
            return 0;
        }
        let cost = self.with_state(|state| write_cost(state, principal, command));
        usize::try_from(cost * BYTES_PER_COST_UNIT).unwrap_or_default()
    }

    /// Waits until the tenant may propose this command, at most half of the time until
    /// `deadline`: a write that begins at the last moment would only end with an unknown outcome.
    pub(super) async fn admit(
        &self,
        command: &Command,
        options: &WriteOptions,
    ) -> Result<InFlight<'_>, StoreError> {
        let budget = &options.budget;
        let principal = options.principal.as_ref();
        let now = Instant::now();
        let deadline = now + options.deadline.saturating_duration_since(now) / 2;

        let estimate_cost = |state: &StateView| write_cost(state, principal, command);
        let mut cost = self.with_state(estimate_cost);
        let (permit, written_bytes) = loop {
            let permit = budget.acquire_work(cost, deadline).await?;
            // While this write has waited, others may have added keys to its ranges. If that has
            // more than doubled its cost, it queues again.
            let (current_cost, written_bytes) =
                self.with_state(|state| (estimate_cost(state), state.written_bytes(command)));
            if current_cost <= cost.saturating_mul(2) {
                break (permit, written_bytes);
            }
            cost = current_cost;
        };

        let check_capacity = || self.check_capacity(principal, command);
        if written_bytes >= PACED_MIN_BYTES {
            let disks = &self.inner.consensus.disks;
            // A write that will be refused for lack of space must not wait, and fails below.
            let paced = disks.pace_write(written_bytes, || check_capacity().is_err());
            let paced = Box::pin(timeout_at(deadline, paced)).await;
            paced.map_err(|_| StoreError::Overloaded {
                what: "its disk, or those of a majority, are almost full",
            })?;
        }

        // The results of earlier writes may have taken the tenant's memory, so check it again.
        if may_return_values(command) {
            // Taking one byte only tests whether the tenant has any memory left.
            drop(budget.acquire(1)?);
        }
        if self.is_disk_behind() {
            return Err(StoreError::Overloaded { what: DISKS_BEHIND });
        }
        if self.inner.refuses_writes.load(Ordering::Relaxed) {
            return Err(StoreError::ShuttingDown);
        }
        check_capacity()?;
        Ok(InFlight {
            store: self,
            permit: Some(permit),
            written_bytes,
        })
    }

    /// Refuses all further writes, because the node is shutting down.
    pub fn refuse_new_writes(&self) {
        self.inner.refuses_writes.store(true, Ordering::Relaxed);
    }

    /// Whether the entries or bytes that wait for disks have reached their limit.
    fn is_disk_behind(&self) -> bool {
        let backlog = self.inner.consensus.raft.disk_backlog();
        backlog.entries >= DISK_BACKLOG_MAX || backlog.bytes >= self.inner.backlog_max_bytes
    }

    /// Waits until all that was proposed so far is applied.
    async fn wait_until_log_applied(&self, deadline: Instant) {
        // A barrier passes through the same queue as proposals, so these are in the log after it.
        // Errors are ignored, because the caller releases its permit in any case.
        let _ = self.inner.consensus.raft.confirm_leadership().await;
        let _ = self
            .wait_until_applied(self.status().last.unwrap_or_default(), deadline)
            .await;
    }
}

fn may_return_values(command: &Command) -> bool {
    command.returns_values() || matches!(command, Command::Cancel { .. })
}

/// The work of applying a command. A repeated write copies the results of the first one.
fn write_cost(state: &StateView, principal: Option<&Principal>, command: &Command) -> u64 {
    let first = match command {
        Command::Idempotent { id, .. } | Command::Cancel { id, .. } => {
            state.find_write(Owner::from(principal), id)
        }
        _ => None,
    };
    let repeated = first.map_or(0, |first| first.outcome.len() as u64 / BYTES_PER_COST_UNIT);
    state
        .apply_cost(command, WORK_UNITS_MAX.into())
        .max(repeated)
}
