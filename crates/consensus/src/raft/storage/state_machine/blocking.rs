//! The parts of applying that wait for the disk, on other threads: flushes, and entries that are
//! heavy or need a value that is not cached.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_os::panic::AbortOnPanicGuard;
use bitacora_os::{disk, lock};
use bitacora_state::command::Outcome;
use bitacora_state::{EntryContent, ReadError, State, StateView};
use bitacora_tasks::OnError;
use bitacora_telemetry::metrics::RestartReason;
use bitacora_types::{Index, Position};
use tokio::time::{Instant, timeout};

use super::{Shared, StateMachine, decode_content};
use crate::raft::snapshot::files::{SnapshotFiles, snapshot_meta};
use crate::raft::types::{Entry, position};

/// The cost of an entry is counted up to this limit. No entry changes more keys.
const COST_MAX: u64 = 1 << 20;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why this node does not apply the next entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BlockedApply {
    #[error("entry {0} needs a value that is damaged on this node's disk")]
    Damaged(Index),
    #[error("entry {0} waits for the disk space that earlier values and records need")]
    Flush(Index),
    #[error("the leader's snapshot needs {} MiB of free disk space", .needed_bytes.div_ceil(1 << 20))]
    Snapshot { needed_bytes: u64 },
}

/// The state must not be written, because it is fenced or disputed.
#[derive(Debug, thiserror::Error)]
#[error("the state has diverged")]
pub(super) struct StateSuspect;

/// The replay at a start has reached an entry that must wait for a repair or for disk space.
#[derive(Debug, thiserror::Error)]
#[error("the replay of the log is blocked")]
struct ReplayBlocked;

fn is_caused_by<E: std::error::Error + 'static>(error: &io::Error) -> bool {
    error
        .get_ref()
        .is_some_and(<dyn std::error::Error + Send + Sync>::is::<E>)
}

/// Whether a replay has ended early. openraft then applies the rest, and waits where it must.
pub(crate) fn is_replay_blocked(error: &io::Error) -> bool {
    is_caused_by::<ReplayBlocked>(error)
}

/// Whether a write may succeed when there is space, when the system allows another thread, or when
/// the state is confirmed. Any other error is final.
pub(crate) fn can_retry(error: &io::Error) -> bool {
    let lacks_space = disk::is_full(error) || error.kind() == io::ErrorKind::FileTooLarge;
    // A closed storage has this error too. Then the node is stopping, which ends the retries.
    let lacks_thread = error.kind() == io::ErrorKind::WouldBlock;
    lacks_space || lacks_thread || is_caused_by::<StateSuspect>(error)
}

/// A clone of the state to which one more entry was applied.
struct AppliedClone {
    state: State,
    outcome: Outcome,
    /// See [`StateView::apply_cost`].
    cost: u64,
}

impl AppliedClone {
    /// Applies an entry to `state`, and reads the values that it needs from the disk. Blocks.
    fn new(mut state: State, at: Position, content: EntryContent) -> Result<Self, ReadError> {
        let cost = content
            .command()
            .map_or(0, |command| state.current().apply_cost(command, COST_MAX));
        let outcome = state.apply_blocking(at, content)?;
        Ok(Self {
            state,
            outcome,
            cost,
        })
    }
}

impl Shared {
    /// Writes the unflushed values and records of `view` to tables. If that finds the state
    /// corrupt, the node is fenced. Blocks.
    pub(super) fn flush(&self, view: &StateView) -> io::Result<()> {
        self.storage.flush(view).map_err(|error| {
            let Some(corruption) = error.get_ref().and_then(|cause| cause.downcast_ref()) else {
                return error;
            };
            self.context.divergence.fence_for_corruption(corruption);
            io::Error::other(StateSuspect)
        })
    }
}

impl StateMachine {
    /// Why this node does not apply the next entry, if it cannot.
    pub(crate) fn blocked(&self) -> Option<BlockedApply> {
        let next = self.with_state(StateView::next_index);
        let wanted_bytes = self.shared.storage.wanted_bytes(next);
        let blocked_snapshot =
            wanted_bytes.map(|needed_bytes| BlockedApply::Snapshot { needed_bytes });
        lock(&self.shared.blocked).or(blocked_snapshot)
    }

    /// Lets a snapshot replace a blocked entry. openraft must have accepted it, and saved its vote.
    pub(crate) fn set_queued_snapshot(&self, snapshot: Option<SnapshotFiles>) {
        // The previous snapshot is dropped after the lock is released.
        let _previous = std::mem::replace(&mut *lock(&self.shared.queued_snapshot), snapshot);
    }

    /// Commits the queued snapshot, if there is one that is newer than the state. Then it returns
    /// an error, so that the node restarts with the snapshot.
    async fn commit_queued_snapshot(&self) -> io::Result<()> {
        let Some(snapshot) = lock(&self.shared.queued_snapshot).take() else {
            return Ok(());
        };
        if snapshot_meta(&snapshot.files)?.last_log_id <= self.last().log_id {
            return Ok(());
        }

        let storage = self.shared.storage.clone();
        let context = &self.shared.context;
        let install = move || storage.install(&snapshot.files, None);
        let installing = context.tasks.spawn_blocking("snapshot-install", install);
        match installing.await.map_err(io::Error::other).flatten() {
            Ok(()) => Err(context.request_restart(RestartReason::ApplyBlocked)),
            Err(error) if can_retry(&error) => Ok(()),
            Err(error) => {
                self.shared.report_failure(&error);
                Err(error)
            }
        }
    }

    /// Lets the state read from the current tables.
    pub(crate) fn attach_tables(&self) {
        let mut state = AbortOnPanicGuard::new(self.shared.state.write());
        self.shared.storage.attach(&mut state);
    }

    /// Starts the task that flushes before applying has to wait.
    pub(crate) fn spawn_flusher(&self) {
        let tasks = &self.shared.context.tasks;
        tasks.spawn("flush", OnError::StopNode, self.clone().run_flusher());
    }

    /// Flushes whenever a flush is due. It finishes a flush before it stops, so that the result is
    /// recorded or the error reported.
    async fn run_flusher(self) -> io::Result<()> {
        let stop = self.shared.context.tasks.stop_token();
        while !stop.is_requested() {
            let is_due = |state: &StateView| self.shared.storage.is_flush_due(state);
            match self.flush_if(is_due).await {
                Ok(()) => {}
                Err(error) if can_retry(&error) => {
                    stop.sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
            // Both branches are cancel-safe.
            tokio::select! {
                () = self.shared.flush_due.notified() => {}
                _ = stop.sleep(RETRY_DELAY) => {}
            }
        }
        Ok(())
    }

    /// Waits for the flush that is running, if any, and then flushes if `is_due` is true of the
    /// state.
    async fn flush_if(&self, is_due: impl Fn(&StateView) -> bool) -> io::Result<()> {
        let _flushing = self.shared.flushing.lock().await;
        self.attach_tables();
        if !self.with_state(is_due) {
            return Ok(());
        }

        let context = &self.shared.context;
        let shared = self.shared.clone();
        let view = self.view();
        let started = Instant::now();
        let flush = context
            .tasks
            .spawn_blocking("flush", move || shared.flush(&view));
        let flushed = flush.await.map_err(io::Error::other).flatten();
        match &flushed {
            Ok(()) => context
                .metrics
                .state
                .flush_duration
                .observe(started.elapsed()),
            Err(error) if can_retry(error) => {}
            Err(error) => self.shared.report_failure(error),
        }
        self.attach_tables();
        flushed
    }

    /// Flushes before the entry `next` is applied, which bounds the memory of unflushed values. If
    /// the flush must wait, for example for disk space, applying is blocked until it succeeds.
    pub(super) async fn wait_for_flush(&self, next: Index) -> io::Result<()> {
        let is_overdue = |state: &StateView| self.shared.storage.is_flush_overdue(state);
        loop {
            match self.flush_if(is_overdue).await {
                Ok(()) => {
                    self.unblock();
                    return Ok(());
                }
                Err(error) if can_retry(&error) => {
                    self.block(BlockedApply::Flush(next), error).await?;
                    self.checkpoint_to_free_space().await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Writes a checkpoint without openraft, which would start a snapshot only after the entries
    /// that wait for the space. Fails if only a restart can free more space.
    async fn checkpoint_to_free_space(&self) -> io::Result<()> {
        // A snapshot that is already running takes the newest state for each of its attempts.
        if Arc::strong_count(&self.shared.builders) > 1 {
            return Ok(());
        }
        let is_unreported = &self.shared.has_unreported_checkpoint;
        match self.begin_checkpoint().build().await {
            Ok(_) => {
                is_unreported.store(true, Ordering::Relaxed);
                Ok(())
            }
            Err(error) if disk::is_full(&error) && is_unreported.load(Ordering::Relaxed) => {
                Err(self.shared.context.request_restart(RestartReason::LogPurge))
            }
            Err(error) if can_retry(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Applies an entry to a clone, until all its reads succeed. No other entry changes the state
    /// meanwhile: openraft applies and installs in one task.
    pub(super) async fn apply_blocking(&self, entry: &Entry) -> io::Result<Outcome> {
        let tasks = &self.shared.context.tasks;
        let at = position(entry.log_id);
        loop {
            self.attach_tables();
            let state = AbortOnPanicGuard::new(self.shared.state.read()).clone();
            let content = decode_content(entry)?;
            let apply = move || AppliedClone::new(state, at, content);
            let applying = tasks.spawn_blocking("apply", apply);
            let applied = applying.await.map_err(io::Error::other)?;

            match applied.and_then(|applied| self.adopt(entry, applied)) {
                Ok(outcome) => return Ok(outcome),
                Err(error) => {
                    let why = BlockedApply::Damaged(at.index);
                    self.block(why, io::Error::other(error)).await?;
                }
            }
        }
    }

    /// Makes a clone to which `entry` was applied the current state.
    fn adopt(&self, entry: &Entry, applied: AppliedClone) -> Result<Outcome, ReadError> {
        let replace = |state: &mut State| Ok(std::mem::replace(state, applied.state));
        let previous = self.change_state(entry, replace)?;
        self.shared.drop_in_background(previous);
        // A restart would repeat this work, so it brings the next snapshot closer.
        self.shared.since_snapshot().entries += applied.cost;
        self.unblock();
        Ok(applied.outcome)
    }

    /// Records why the next entry cannot be applied, and pauses before the next attempt. Fails
    /// instead during the replay, when a snapshot replaces the entry, or when the node has stopped.
    async fn block(&self, why: BlockedApply, error: io::Error) -> io::Result<()> {
        self.publish();
        if self.is_replaying {
            return Err(io::Error::other(ReplayBlocked));
        }
        if lock(&self.shared.blocked).replace(why).is_none() {
            tracing::error!(event = "apply_blocked", %error, "{why}; run bitacora doctor");
        }
        self.commit_queued_snapshot().await?;
        self.pause_before_retry().await
    }

    fn unblock(&self) {
        if lock(&self.shared.blocked).take().is_some() {
            tracing::info!(event = "apply_resumed", "the node applies entries again");
        }
    }

    /// Pauses for [`RETRY_DELAY`], and fails if consensus has stopped. The task must end then,
    /// because it holds the whole state. It must not fail earlier in a shutdown, because that would
    /// stop consensus before the node has finished its requests.
    pub(super) async fn pause_before_retry(&self) -> io::Result<()> {
        let mut has_stopped = self.shared.context.has_stopped.subscribe();
        let stopped = has_stopped.wait_for(|has_stopped| *has_stopped);
        if timeout(RETRY_DELAY, stopped).await.is_ok() {
            return Err(io::Error::other("the node has stopped"));
        }
        Ok(())
    }
}
