//! The parts of applying that wait for the disk, on other threads: flushes, and entries that are
//! heavy or need a value that is not cached.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_os::panic::AbortOnPanicGuard;
use bitacora_os::{disk, lock};
use bitacora_state::command::Outcome;
use bitacora_state::{ReadError, StateView};
use bitacora_tasks::OnError;
use bitacora_telemetry::metrics::RestartReason;
use bitacora_types::Index;
use tokio::time::{Instant, timeout};

use super::{Shared, StateMachine, decode_content};
use crate::raft::snapshot::files::{SnapshotFiles, snapshot_meta};
use crate::raft::types::{Entry, position};

/// No entry changes more keys.
const COST_MAX: u64 = 1 << 20;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why this node does not apply the next entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BlockedApply {
    #[error("entry {0} needs a value that is damaged on this node's disk")]
    Damaged(Index),
    #[error(
        "entry {0} waits for the disk space that earlier values and records need. To give up all \
         history instead: bitacora discard --until {applied}",
        applied = .0.previous().unwrap_or_default()
    )]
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

impl Shared {
    /// Blocks.
    pub(super) fn flush(&self, view: &StateView) -> io::Result<()> {
        self.storage.flush(view).map_err(|error| {
            let Some(corruption) = error.get_ref().and_then(|it| it.downcast_ref()) else {
                return error;
            };
            self.context.divergence.fence_for_corruption(corruption);
            io::Error::other(StateSuspect)
        })
    }
}

impl StateMachine {
    pub(crate) fn blocked(&self) -> Option<BlockedApply> {
        let wanted = self
            .shared
            .storage
            .wanted_bytes(self.with_state(StateView::next_index));
        lock(&self.shared.blocked)
            .or(wanted.map(|needed_bytes| BlockedApply::Snapshot { needed_bytes }))
    }

    /// Lets a snapshot replace a blocked entry. openraft must have accepted it, and saved its vote.
    pub(crate) fn set_queued_snapshot(&self, snapshot: Option<SnapshotFiles>) {
        let _before = std::mem::replace(&mut *lock(&self.shared.queued_snapshot), snapshot);
    }

    /// Fails after the commit, so that the node restarts with the snapshot.
    async fn commit_queued_snapshot(&self) -> io::Result<()> {
        let Some(snapshot) = lock(&self.shared.queued_snapshot).take() else {
            return Ok(());
        };
        if snapshot_meta(&snapshot.files)?.last_log_id <= self.last().log_id {
            return Ok(());
        }
        let storage = self.shared.storage.clone();
        let tasks = &self.shared.context.tasks;
        let install = tasks.spawn_blocking("snapshot-install", move || {
            storage.install(&snapshot.files, None)
        });
        match install.await.map_err(io::Error::other).flatten() {
            Ok(()) => Err(self
                .shared
                .context
                .request_restart(RestartReason::ApplyBlocked)),
            Err(error) if can_retry(&error) => Ok(()),
            failed => failed.inspect_err(|error| self.shared.report_failure(error)),
        }
    }

    /// Lets the state read from the current tables.
    pub(crate) fn attach_tables(&self) {
        self.shared
            .storage
            .attach(&mut AbortOnPanicGuard::new(self.shared.state.write()));
    }

    /// Starts the task that flushes before applying has to wait.
    pub(crate) fn spawn_flusher(&self) {
        let tasks = &self.shared.context.tasks;
        tasks.spawn("flush", OnError::StopNode, self.clone().run_flusher());
    }

    /// Finishes a flush before it stops, so that the result is recorded or the error reported.
    async fn run_flusher(self) -> io::Result<()> {
        let stop = self.shared.context.tasks.stop_token();
        while !stop.is_requested() {
            match self
                .flush_if(|state| self.shared.storage.is_flush_due(state))
                .await
            {
                Err(error) if can_retry(&error) => {
                    stop.sleep(RETRY_DELAY).await;
                }
                flushed => flushed?,
            }
            // Both branches are cancel-safe.
            tokio::select! {
                () = self.shared.flush_due.notified() => {}
                _ = stop.sleep(RETRY_DELAY) => {}
            }
        }
        Ok(())
    }

    /// Checks the condition after the flush that is running.
    async fn flush_if(&self, is_due: impl Fn(&StateView) -> bool) -> io::Result<()> {
        let _flushing = self.shared.flushing.lock().await;
        self.attach_tables();
        if !self.with_state(is_due) {
            return Ok(());
        }
        let shared = self.shared.clone();
        let view = self.view();
        let started = Instant::now();
        let flush = self
            .shared
            .context
            .tasks
            .spawn_blocking("flush", move || shared.flush(&view));
        let flushed = flush.await.map_err(io::Error::other).flatten();
        match &flushed {
            Ok(()) => self
                .shared
                .context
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

    /// Bounds the memory of unflushed values, before the entry `next`.
    pub(super) async fn wait_for_flush(&self, next: Index) -> io::Result<()> {
        loop {
            match self
                .flush_if(|state| self.shared.storage.is_flush_overdue(state))
                .await
            {
                Err(error) if can_retry(&error) => {
                    self.block(BlockedApply::Flush(next), error).await?;
                    self.checkpoint_to_free_space().await?;
                }
                flushed => return flushed.map(|()| self.unblock()),
            }
        }
    }

    /// openraft would start a snapshot only after the entries that wait for its space. One that is
    /// running takes the newest state for each attempt. Fails if only a restart frees more.
    async fn checkpoint_to_free_space(&self) -> io::Result<()> {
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
            let mut next = AbortOnPanicGuard::new(self.shared.state.read()).clone();
            let content = decode_content(entry)?;
            let apply = move || {
                let cost = content
                    .command()
                    .map_or(0, |it| next.current().apply_cost(it, COST_MAX));
                Ok::<_, ReadError>((next.apply_blocking(at, content)?, cost, next))
            };
            let applied = tasks
                .spawn_blocking("apply", apply)
                .await
                .map_err(io::Error::other)?;
            let replaced = applied.and_then(|(outcome, cost, next)| {
                self.change_state(entry, |state| {
                    Ok((outcome, cost, std::mem::replace(state, next)))
                })
            });
            match replaced {
                Ok((outcome, cost, before)) => {
                    drop(tasks.spawn_blocking("state-drop", move || drop(before)));
                    // A restart would repeat this work, so it brings the next snapshot closer.
                    self.shared.since_snapshot().entries += cost;
                    self.unblock();
                    return Ok(outcome);
                }
                Err(error) => {
                    self.block(BlockedApply::Damaged(at.index), io::Error::other(error))
                        .await?;
                }
            }
        }
    }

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

    /// Fails when consensus has stopped. An earlier error would stop it before the node has finished
    /// its requests. But the task must end, because it holds the whole state.
    pub(super) async fn pause_before_retry(&self) -> io::Result<()> {
        let mut stopped = self.shared.context.has_stopped.subscribe();
        let has_stopped = timeout(RETRY_DELAY, stopped.wait_for(|it| *it))
            .await
            .is_ok();
        if has_stopped {
            Err(io::Error::other("the node has stopped"))
        } else {
            Ok(())
        }
    }
}
