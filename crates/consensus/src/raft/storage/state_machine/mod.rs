//! openraft's state machine: applies entries to the state, and creates and installs snapshots.
//!
//! At a start, the state is restored from the newest snapshot and the log. Entries
//! are applied on the runtime's thread: once an index is announced as applied, all readers see it.
//! An entry that takes long or reads from disk is applied to a clone of the state on another thread,
//! so that heartbeats and elections do not wait for it (`blocking`).
//!
//! # Invariants
//! - Every entry with a responder gets a response. Otherwise its client would wait for ever.
//! - A proposal that cannot be decoded stops the node. A newer release has written it, and a
//!   node that skipped it would have other data than the others.
//! - The content of a snapshot is fixed at once (`StateView` is an O(1) clone). It is encoded
//!   later, on another thread.
//! - An entry that does not follow the last applied one stops the node: entries are missing.
//! - After a long snapshot, the next one waits until so much was applied that it is worth its
//!   cost. So a node writes mostly the data of its clients. If the disk has too little space, the
//!   wait ends.

mod blocking;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use bitacora_config::LogConfig;
use bitacora_os::panic::AbortOnPanicGuard;
use bitacora_os::{LockGuard, lock, process};
use bitacora_state::command::txn::{Txn, TxnKind};
use bitacora_state::command::{Command, Outcome};
use bitacora_state::snapshot::{self, Form};
use bitacora_state::{EntryContent, ReadError, State, StateHash, StateView};
use bitacora_tables::Storage;
use bitacora_telemetry::metrics::{OkOrError, RestartReason, SnapshotOp};
use bitacora_types::Index;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

pub use self::blocking::BlockedApply;
use self::blocking::StateSuspect;
pub(crate) use self::blocking::{can_retry, is_replay_blocked};
use super::hashes::RecentHashes;
use super::outcome_capture::OutcomeCaptures;
use crate::context::Context;
use crate::followers::DiskSpace;
use crate::raft::codec::encode_snapshot_meta;
use crate::raft::snapshot::files::{RestoredState, SnapshotFiles, snapshot_meta};
use crate::raft::types::{Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig, position};

/// Other tasks may run after entries with this cost, which is that of so many puts.
const APPLY_BURST_COST: u64 = 256;
/// An entry with this cost takes more than about 10 ms (`StateView::apply_cost`).
const HEAVY_COST: u64 = 8192;

/// After a snapshot that is shorter than this, the next one does not wait.
const SMALL_SNAPSHOT_BYTES: u64 = 8 << 20;
/// After a longer snapshot, the next one waits until the applied entries are this many times its
/// keys, or the applied bytes this many times its size.
const AMORTIZATION_FACTOR: u64 = 4;
/// Limit of that wait: this many times `snapshot_entries`, or [`AMORTIZATION_FACTOR`] times
/// `snapshot_log_bytes`. If the last snapshot has more keys or bytes, its own number is the limit.
const DEFERRAL_FACTOR_MAX: u64 = 10;
/// The wait ends if the disk does not have space for this many snapshots, beside the space that is
/// kept free.
const SNAPSHOT_HEADROOM: u64 = 2;

type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFiles>;

/// The replicated state of one node. openraft, readers and the builder of snapshots share it.
#[derive(Clone)]
pub(crate) struct StateMachine {
    shared: Arc<Shared>,
    /// Whether an entry that must wait for a repair or for disk space fails instead; see
    /// [`is_replay_blocked`].
    is_replaying: bool,
}

struct Shared {
    state: RwLock<State>,
    last: Mutex<AppliedMeta>,
    applied: watch::Sender<Option<Index>>,
    storage: Arc<Storage>,
    /// Held during a flush.
    flushing: tokio::sync::Mutex<()>,
    flush_due: Notify,
    /// Counts the [`SnapshotBuilder`]s, which each hold a clone. Only one may exist, because each
    /// announces its checkpoint to the storage.
    builders: Arc<()>,
    /// Whether the newest checkpoint was written without openraft. openraft purges the log only up
    /// to the newest snapshot that it knows.
    has_unreported_checkpoint: AtomicBool,
    blocked: Mutex<Option<BlockedApply>>,
    /// A received snapshot that openraft would install after the blocked entry.
    queued_snapshot: Mutex<Option<SnapshotFiles>>,
    since_snapshot: Mutex<SinceSnapshot>,
    hashes: Mutex<RecentHashes>,
    gaps: GapPolicy,
    captures: OutcomeCaptures,
    context: Arc<Context>,
}

/// For this long after a snapshot, the free space on the disk is not considered: the previous
/// snapshot and the log that the new one covers may not be deleted yet.
const CLEANUP_GRACE: Duration = Duration::from_secs(2);

/// The last snapshot, and what was applied since then.
#[derive(Debug, Clone, Copy)]
struct SinceSnapshot {
    /// When it was complete; `None` while it is being written.
    completed_at: Option<Duration>,
    /// Number of keys in the snapshot.
    snapshot_keys: u64,
    /// Length of its checkpoint.
    snapshot_bytes: u64,
    /// Number of entries that were applied since then. A heavy entry also adds its cost.
    entries: u64,
    /// Bytes of the applied proposals.
    bytes: u64,
}

impl SinceSnapshot {
    /// Starts to count again after a snapshot of `view`.
    fn new(view: &StateView, completed_at: Option<Duration>) -> Self {
        Self {
            completed_at,
            snapshot_keys: view.len() as u64,
            snapshot_bytes: snapshot::encoded_len(view, &[], Form::Checkpoint),
            entries: 0,
            bytes: 0,
        }
    }

    /// Counts an applied entry. A proposal counts at least with the bytes of the values that it has
    /// added, because an update without a value is short, but adds a copy of the value.
    fn count(&mut self, entry: &Entry, new_value_bytes: u64) {
        self.entries = self.entries.saturating_add(1);
        if let EntryPayload::Normal(payload) = &entry.payload {
            let bytes = new_value_bytes.max(payload.bytes.len() as u64);
            self.bytes = self.bytes.saturating_add(bytes);
        }
    }

    /// Whether the next snapshot is due.
    fn is_due(&self, log: &LogConfig, space: DiskSpace, now: Duration) -> bool {
        let is_wanted =
            self.entries >= log.snapshot_entries || self.bytes >= log.snapshot_log_bytes;
        let is_cheap = self.snapshot_bytes < SMALL_SNAPSHOT_BYTES;
        is_wanted && (is_cheap || self.is_space_low(space, now) || self.is_amortized(log))
    }

    /// Whether the disk has too little space to defer the next snapshot.
    fn is_space_low(&self, space: DiskSpace, now: Duration) -> bool {
        let is_cleaned_up = self
            .completed_at
            .is_some_and(|at| now.saturating_sub(at) >= CLEANUP_GRACE);
        let headroom = self.snapshot_bytes.saturating_mul(SNAPSHOT_HEADROOM);
        is_cleaned_up && space.free < headroom.saturating_add(space.enough)
    }

    /// Whether so much was applied that the next snapshot is worth its cost. A snapshot costs a
    /// write of the whole index, and saves reading the log at the next start. The size of the last
    /// snapshot is the measure, because the state itself may grow as fast as the log.
    fn is_amortized(&self, log: &LogConfig) -> bool {
        let threshold = |snapshot_size: u64, limit: u64| {
            let amortized = snapshot_size.saturating_mul(AMORTIZATION_FACTOR);
            amortized.min(limit.max(snapshot_size))
        };
        let entries_limit = log.snapshot_entries.saturating_mul(DEFERRAL_FACTOR_MAX);
        let bytes_limit = log.snapshot_log_bytes.saturating_mul(AMORTIZATION_FACTOR);
        self.entries >= threshold(self.snapshot_keys, entries_limit)
            || self.bytes >= threshold(self.snapshot_bytes, bytes_limit)
    }
}

/// What to do with an entry that does not follow the last applied one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GapPolicy {
    /// Stop: entries are missing.
    Refused,
    /// Apply it: openraft's test suite leaves gaps between its entries.
    #[cfg(test)]
    Tolerated,
}

impl Shared {
    fn since_snapshot(&self) -> LockGuard<'_, SinceSnapshot> {
        lock(&self.since_snapshot)
    }

    /// Records why the node will exit: openraft stops at this error and reports only its own text.
    fn report_failure(&self, error: &io::Error) {
        self.context
            .disk_health
            .report_failure(&format_args!("the state cannot be stored: {error}"));
    }

    /// Writes a checkpoint of `view`, unless the state is suspect. A wrong state must not replace
    /// the good snapshot and the log, from which a restart heals it. Blocks.
    fn write_snapshot(&self, view: &StateView, meta: &SnapshotMeta) -> io::Result<SnapshotFiles> {
        let divergence = &self.context.divergence;
        if !divergence.is_suspect()
            && let Err(corruption) = view.check_all()
        {
            divergence.fence_for_corruption(&corruption);
        }
        if divergence.is_suspect() {
            return Err(io::Error::other(StateSuspect));
        }
        let snapshot = self.storage.checkpoint(view, encode_snapshot_meta(meta))?;
        Ok(snapshot.into())
    }

    /// Drops a state on another thread, without waiting. Dropping millions of keys takes seconds.
    fn drop_in_background(&self, state: State) {
        let tasks = &self.context.tasks;
        drop(tasks.spawn_blocking("state-drop", move || drop(state)));
    }

    fn count_snapshot(&self, op: SnapshotOp, result: OkOrError, started: Instant) {
        let metrics = &self.context.metrics.state;
        metrics.snapshots.increment(op, result);
        metrics.snapshot_duration.observe(op, started.elapsed());
    }
}

/// The last applied entry and the last applied membership. openraft asks for them at the start.
#[derive(Default, Clone)]
struct AppliedMeta {
    log_id: Option<LogId>,
    membership: StoredMembership,
}

impl StateMachine {
    /// Starts with the content of the newest snapshot.
    pub(crate) fn new(restored: RestoredState, context: Arc<Context>) -> Self {
        let RestoredState {
            storage,
            meta,
            state,
        } = restored;
        let last = AppliedMeta {
            log_id: meta.last_log_id,
            membership: meta.last_membership,
        };
        let since_snapshot = SinceSnapshot::new(&state.view(), Some(context.os.clock.monotonic()));
        let applied = watch::Sender::new(last.log_id.map(|id| Index::new(id.index)));
        let shared = Shared {
            state: RwLock::new(state),
            last: Mutex::new(last),
            applied,
            storage,
            flushing: tokio::sync::Mutex::default(),
            flush_due: Notify::new(),
            builders: Arc::default(),
            has_unreported_checkpoint: AtomicBool::new(false),
            blocked: Mutex::default(),
            queued_snapshot: Mutex::default(),
            since_snapshot: Mutex::new(since_snapshot),
            hashes: Mutex::default(),
            gaps: GapPolicy::Refused,
            captures: OutcomeCaptures::default(),
            context,
        };
        Self {
            shared: Arc::new(shared),
            is_replaying: false,
        }
    }

    /// A handle for the replay at a start, which fails where it would otherwise wait. The node
    /// neither votes nor repairs its files before the replay ends.
    pub(crate) fn replaying(&self) -> Self {
        Self {
            is_replaying: true,
            ..self.clone()
        }
    }

    pub(crate) fn storage(&self) -> &Arc<Storage> {
        &self.shared.storage
    }

    /// Accepts gaps between entries, for openraft's test suite.
    #[cfg(test)]
    pub(super) fn tolerating_gaps(mut self) -> Self {
        if let Some(shared) = Arc::get_mut(&mut self.shared) {
            shared.gaps = GapPolicy::Tolerated;
        }
        self
    }

    /// The current state. Later changes do not show in it.
    pub(crate) fn view(&self) -> StateView {
        AbortOnPanicGuard::new(self.shared.state.read()).view()
    }

    /// Runs a closure on the current state. Unlike a view, this costs the next write nothing, but
    /// blocks it meanwhile.
    pub(crate) fn with_state<T>(&self, read: impl FnOnce(&StateView) -> T) -> T {
        read(AbortOnPanicGuard::new(self.shared.state.read()).current())
    }

    /// The hash of the state after the entry `index`, if it is recent.
    pub(crate) fn hash_at(&self, index: Index) -> Option<StateHash> {
        let current = |state: &StateView| (state.applied()?.index == index).then(|| state.hash());
        self.with_state(current)
            .or_else(|| lock(&self.shared.hashes).get(index))
    }

    #[cfg(feature = "test-util")]
    pub(crate) fn tamper(&self, change: impl FnOnce(&mut State)) {
        change(&mut AbortOnPanicGuard::new(self.shared.state.write()));
    }

    /// The current state, and the metadata for a snapshot of it.
    pub(crate) fn view_with_snapshot_meta(&self) -> (StateView, SnapshotMeta) {
        let state = AbortOnPanicGuard::new(self.shared.state.read());
        let last = self.last();
        let meta = SnapshotMeta {
            last_log_id: last.log_id,
            last_membership: last.membership.clone(),
        };
        (state.view(), meta)
    }

    /// Begins a snapshot that openraft has requested, and starts to count for the next one.
    fn builder(&self) -> SnapshotBuilder {
        let builder = self.begin_checkpoint();
        *self.shared.since_snapshot() = SinceSnapshot::new(&builder.view, None);
        builder
    }

    fn begin_checkpoint(&self) -> SnapshotBuilder {
        let (view, meta) = self.view_with_snapshot_meta();
        self.shared.storage.begin_checkpoint(&view);
        SnapshotBuilder {
            machine: self.clone(),
            view,
            meta,
            _counted: self.shared.builders.clone(),
        }
    }

    /// The last applied index, now and whenever it grows.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<Option<Index>> {
        self.shared.applied.subscribe()
    }

    pub(crate) fn captures(&self) -> &OutcomeCaptures {
        &self.shared.captures
    }

    /// The newest membership that was applied, so it is committed.
    pub(crate) fn membership(&self) -> StoredMembership {
        self.last().membership.clone()
    }

    /// Bytes of proposals applied since the last snapshot.
    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        self.shared.since_snapshot().bytes
    }

    /// Whether a new snapshot is due: enough was applied since the last one, or the storage needs
    /// one.
    pub(crate) fn is_snapshot_due(&self, space: DiskSpace) -> bool {
        let context = &self.shared.context;
        let since = *self.shared.since_snapshot();
        if since.is_due(&context.log, space, context.os.clock.monotonic()) {
            return true;
        }
        self.with_state(|state| self.shared.storage.is_checkpoint_due(state))
    }

    fn last(&self) -> LockGuard<'_, AppliedMeta> {
        lock(&self.shared.last)
    }

    async fn apply_entry(&self, entry: Entry) -> io::Result<AppliedEntry> {
        let index = Index::new(entry.log_id.index);
        let content = decode_content(&entry)?;
        self.check_no_gap(index)?;
        let tag = capture_tag(&content);

        // The rare paths are boxed, so that the future of the common path stays small.
        if self.with_state(|state| self.shared.storage.is_flush_overdue(state)) {
            Box::pin(self.wait_for_flush(index)).await?;
        }
        let cost = self.estimate_cost(&content);
        let outcome = match self.try_apply_in_place(&entry, content, cost) {
            Some(outcome) => outcome,
            None => Box::pin(self.apply_blocking(&entry)).await?,
        };

        if let Some(tag) = tag {
            self.shared.captures.record(tag, &outcome);
        }
        Ok(AppliedEntry { outcome, cost })
    }

    /// Fails if `index` does not follow the last applied entry.
    fn check_no_gap(&self, index: Index) -> io::Result<()> {
        if self.shared.gaps == GapPolicy::Refused
            && let Some(applied) = self.with_state(StateView::applied)
            && index != applied.index.next()
        {
            let why = format!(
                "entry {index} does not follow the last applied entry {}",
                applied.index
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(())
    }

    /// Applies an entry on this thread. Returns `None` and leaves the state unchanged if the entry
    /// is heavy, or needs a value that is not in memory.
    fn try_apply_in_place(
        &self,
        entry: &Entry,
        content: EntryContent,
        cost: u64,
    ) -> Option<Outcome> {
        if cost >= HEAVY_COST {
            return None;
        }
        let at = position(entry.log_id);
        // `apply_blocking` repeats a read that has failed, and reports it if it fails again.
        self.change_state(entry, |state| state.apply(at, content))
            .ok()
    }

    /// The cost of an entry, up to [`HEAVY_COST`]. Only that of a transaction is worth an estimate.
    fn estimate_cost(&self, content: &EntryContent) -> u64 {
        match content.command() {
            Some(command) if matches!(command.without_write_id(), Command::Txn(_)) => {
                self.with_state(|state| state.apply_cost(command, HEAVY_COST))
            }
            _ => 1,
        }
    }

    /// Changes the state, and records that `entry` is applied. Also records the state hash from
    /// before the change, wakes the flusher if a flush is due, and reports an oversized state.
    fn change_state<T>(
        &self,
        entry: &Entry,
        change: impl FnOnce(&mut State) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let mut state = AbortOnPanicGuard::new(self.shared.state.write());
        let context = &self.shared.context;
        let bytes_before = state.current().estimated_bytes();
        lock(&self.shared.hashes).record(state.current());
        let unflushed_before = state.current().values().unflushed_bytes();

        let result = change(&mut state)?;

        let unflushed_after = state.current().values().unflushed_bytes();
        let new_value_bytes = unflushed_after.saturating_sub(unflushed_before);
        if self.shared.storage.is_flush_due(state.current()) {
            self.shared.flush_due.notify_one();
        }
        // Only the entry with which the state crosses the threshold reports it.
        let bytes_after = state.current().estimated_bytes();
        if (bytes_before..bytes_after).contains(&context.oversized_bytes()) {
            context.report_oversized_state(bytes_after);
        }

        // Locked before the state is unlocked, so that `view_with_snapshot_meta` returns values
        // that belong together.
        let mut last = self.last();
        drop(state);
        self.shared.since_snapshot().count(entry, new_value_bytes);
        last.log_id = Some(entry.log_id);
        if let EntryPayload::Membership(membership) = &entry.payload {
            last.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
        }
        Ok(result)
    }

    /// Replaces the state with that of a snapshot, and returns the previous state.
    fn replace_state(&self, state: State, meta: &SnapshotMeta) -> State {
        let mut current = AbortOnPanicGuard::new(self.shared.state.write());
        *self.last() = AppliedMeta {
            log_id: meta.last_log_id,
            membership: meta.last_membership.clone(),
        };
        std::mem::replace(&mut *current, state)
    }

    /// Announces the last applied index to the watchers.
    fn publish(&self) {
        let index = self.last().log_id.map(|id| Index::new(id.index));
        self.shared.applied.send_replace(index);
    }
}

struct AppliedEntry {
    outcome: Outcome,
    /// See [`StateMachine::estimate_cost`].
    cost: u64,
}

/// The tag under which a request may wait for the outcome of an entry (`outcome_capture`).
fn capture_tag(content: &EntryContent) -> Option<u64> {
    match content.command()? {
        Command::Txn(Txn {
            kind: TxnKind::Tagged(tag),
            ..
        }) => Some(*tag),
        _ => None,
    }
}

fn decode_content(entry: &Entry) -> io::Result<EntryContent> {
    entry
        .content()
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFiles;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let last = self.last().clone();
        Ok((last.log_id, last.membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let context = &self.shared.context;
        let started = context.os.clock.monotonic();
        let mut first = None;
        let mut last = Index::default();
        let mut applied = 0_u64;
        let mut cost_since_yield = 0;
        while let Some((entry, responder)) = entries.try_next().await? {
            last = Index::new(entry.log_id.index);
            first.get_or_insert(last);
            let AppliedEntry { outcome, cost } = self.apply_entry(entry).await?;
            if let Some(responder) = responder {
                responder.send(outcome);
            }
            applied = applied.saturating_add(1);

            cost_since_yield += cost;
            if cost_since_yield >= APPLY_BURST_COST {
                cost_since_yield = 0;
                self.publish();
                tokio::task::yield_now().await;
            }
        }
        self.publish();

        if let Some(first) = first {
            context.spans.record_apply(first, last, started);
        }
        let elapsed = context.os.clock.monotonic().saturating_sub(started);
        context.metrics.state.apply_duration.observe(elapsed);
        context.metrics.state.applied_entries.add(applied);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.builder()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFiles,
    ) -> Result<(), io::Error> {
        let started = Instant::now();
        let shared = &self.shared;
        let context = &shared.context;
        let installed = loop {
            let snapshot = snapshot.clone();
            let storage = shared.storage.clone();
            let install = move || snapshot.install(&storage);
            let installing = context.tasks.spawn_blocking("snapshot-install", install);
            match installing.await.map_err(io::Error::other).flatten() {
                Err(error) if can_retry(&error) => self.pause_before_retry().await?,
                installed => break installed,
            }
        };
        let result = OkOrError::from_result(&installed);
        shared.count_snapshot(SnapshotOp::Install, result, started);
        let Some(state) = installed.inspect_err(|error| shared.report_failure(error))? else {
            // The new state does not fit in memory beside the current one, so a restart must load
            // it. For openraft, this is like a crash just after the commit.
            return Err(context.request_restart(RestartReason::SnapshotExceedsMemory));
        };

        shared
            .has_unreported_checkpoint
            .store(false, Ordering::Relaxed);
        let now = context.os.clock.monotonic();
        *shared.since_snapshot() = SinceSnapshot::new(&state.view(), Some(now));
        let previous = self.replace_state(state, meta);
        shared.drop_in_background(previous);
        self.publish();
        let index = meta.last_log_id.map(|id| id.index);
        tracing::info!(
            event = "snapshot_installed",
            index,
            "installed a snapshot from another node"
        );
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let Some(files) = self.shared.storage.snapshot() else {
            return Ok(None);
        };
        Ok(Some(Snapshot {
            meta: snapshot_meta(&files)?,
            snapshot: files.into(),
        }))
    }
}

/// A consistent view of the state that is to be written as a snapshot.
pub(crate) struct SnapshotBuilder {
    machine: StateMachine,
    view: StateView,
    meta: SnapshotMeta,
    /// A clone of [`Shared::builders`].
    _counted: Arc<()>,
}

impl SnapshotBuilder {
    async fn build(&self) -> io::Result<SnapshotFiles> {
        let started = Instant::now();
        let shared = self.machine.shared.clone();
        let view = self.view.clone();
        let meta = self.meta.clone();
        let build = move || {
            // Applying may wait for this part, so it has the normal priority.
            shared.flush(&view)?;
            process::run_at_low_priority(|| shared.write_snapshot(&view, &meta))
        };
        let tasks = &self.machine.shared.context.tasks;
        let built = tasks.spawn_blocking("snapshot-build", build).await;
        let built = built.map_err(io::Error::other).flatten();

        let shared = &self.machine.shared;
        shared.count_snapshot(SnapshotOp::Create, OkOrError::from_result(&built), started);
        if let Err(error) = &built
            && !can_retry(error)
        {
            shared.report_failure(error);
        }
        built
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFiles;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let mut has_warned = false;
        let snapshot = loop {
            match self.build().await {
                Ok(snapshot) => break snapshot,
                // Without a snapshot the log only grows. So wait until there is space, until the
                // system allows another thread, or until the state is confirmed.
                Err(error) if can_retry(&error) => {
                    if !has_warned {
                        has_warned = true;
                        tracing::warn!(event = "snapshot_waits", %error, "a snapshot must wait");
                    }
                    self.machine.pause_before_retry().await?;
                    // A snapshot of the old view would contain, and need space for, what was
                    // deleted since.
                    *self = self.machine.builder();
                }
                Err(error) => return Err(error),
            }
        };

        let shared = &self.machine.shared;
        shared
            .has_unreported_checkpoint
            .store(false, Ordering::Relaxed);
        shared.since_snapshot().completed_at = Some(shared.context.os.clock.monotonic());
        let (_, size_bytes) = snapshot.files.checkpoint_file();
        tracing::info!(
            event = "snapshot_created",
            index = self.meta.last_log_id.map(|id| id.index),
            size_bytes,
            "snapshot created"
        );
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::followers::SpaceLevel;

    const MIB: u64 = 1 << 20;

    /// How many entries of `entry` bytes are applied until the next snapshot is due.
    fn entries_until_due(keys: u64, length: u64, entry: u64, free: u64) -> u64 {
        let space = DiskSpace {
            level: SpaceLevel::Enough,
            free,
            reserve: 0,
            enough: 0,
        };
        let due = |entries: &u64| {
            let completed_at = Some(Duration::ZERO);
            let since = SinceSnapshot {
                completed_at,
                snapshot_keys: keys,
                snapshot_bytes: length,
                entries: *entries,
                bytes: entries * entry,
            };
            since.is_due(&LogConfig::default(), space, CLEANUP_GRACE)
        };
        (0..20_000_000).step_by(10_000).find(due).unwrap()
    }

    #[test]
    fn after_a_long_snapshot_the_next_one_waits_until_it_is_worth_its_cost() {
        let until_due = |keys, length, entry| entries_until_due(keys, length, entry, u64::MAX);
        assert_eq!(until_due(0, 0, 300), 100_000, "the first one does not wait");
        assert_eq!(until_due(1_000, MIB, 300), 100_000, "nor after a short one");
        assert_eq!(until_due(10, MIB, 1 << 20), 10_000, "many bytes");
        assert_eq!(
            until_due(100_000, 30 * MIB, 350),
            360_000,
            "four times its length"
        );
        assert_eq!(
            until_due(100_000, 30 * MIB, 20),
            400_000,
            "four times its keys"
        );
        assert_eq!(
            until_due(5_000_000, 2048 * MIB, 20),
            5_000_000,
            "as many as it has keys"
        );
        assert_eq!(
            until_due(5_000_000, 2048 * MIB, 1024),
            2_100_000,
            "as many bytes as it has"
        );
        let headroom = 2 * 2048 * MIB;
        assert_eq!(
            entries_until_due(5_000_000, 2048 * MIB, 1024, headroom - 1),
            70_000,
            "too little space"
        );
    }
}
