//! Raft on this node: proposals and status.
//!
//! # Invariants
//! - A proposal is acknowledged only after a majority has it on disk and it is applied on this
//!   node.
//! - An error of a proposal says that nothing happened only if the proposal never was in the log
//!   (`error`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_state::command::Outcome;
use bitacora_state::{StateHash, StateView};
use bitacora_tables::Storage;
use bitacora_telemetry::TraceContext;
use bitacora_telemetry::metrics::RestartReason;
use bitacora_types::{Index, Position, RaftId, Term, TimelineId};
use bitacora_wal::LogEnd;
use bytes::Bytes;
use openraft::RaftMetrics;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::impls::ProgressResponder;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;
use tokio::time::Instant;

use super::election::leader_contact::LeaderContact;
use super::error::ProposeError;
use super::membership::address_book::AddressBook;
use super::membership::view::MembershipCache;
use super::network::receive_snapshot::SnapshotReceiver;
use super::network::transfer::IncomingTransfers;
use super::proposal_gate::ProposalGate;
use super::read_barrier::ReadBarriers;
use super::storage::log_storage::LogStorage;
use super::storage::outcome_capture::OutcomeCapture;
use super::storage::state_machine::{BlockedApply, StateMachine, can_retry};
use super::types::{Payload, SnapshotMeta, StoredMembership, TypeConfig, position};
use super::write_phases::{KnownTimes, RecentWrites, WritePhases};
use crate::context::Context;
use crate::divergence::Divergence;
use crate::followers::{DiskSpace, ProgressTracker, SnapshotProgress};
use crate::status::{Member, Members, Role, Status};

/// How often a waiting task checks for changes that are not announced.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often it checks for a change that is announced, in case it has missed the announcement.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The first pause of a waiting task. A new leader often lacks only one response of a follower.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);

pub(super) type Openraft = openraft::Raft<TypeConfig, StateMachine>;

/// Raft on this node. Clones share state.
#[derive(Clone)]
pub struct Raft {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) context: Arc<Context>,
    pub(super) openraft: Openraft,
    /// See [`Raft::metrics`].
    pub(super) metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    pub(super) log: LogStorage,
    pub(super) machine: StateMachine,
    pub(super) followers: Arc<ProgressTracker>,
    pub(super) memberships: MembershipCache,
    pub(super) leader: LeaderContact,
    pub(super) gate: ProposalGate,
    /// The rounds in which this node asks a majority to confirm its leadership.
    pub(super) confirmations: ReadBarriers,
    /// The rounds in which this node asks the leader for a read index.
    pub(super) read_index_requests: ReadBarriers,
    pub(super) incoming: SnapshotReceiver,
    pub(super) transfers: IncomingTransfers,
    pub(super) recent_writes: RecentWrites,
}

/// Announces changes of term, role and leader.
pub(crate) struct LeadershipWatch(WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>);

impl LeadershipWatch {
    /// Waits for the next change. False if consensus has stopped and none will come.
    pub(crate) async fn next(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }
}

/// A proposal that was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedProposal {
    /// Its log position.
    pub position: Position,
    /// Its result.
    pub outcome: Outcome,
    /// When it reached each step.
    pub phases: WritePhases,
    /// Its encoded length.
    pub bytes: u64,
}

/// Entries that are in a node's log and wait for disks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskBacklog {
    /// Number of entries.
    pub entries: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl Raft {
    /// Puts an encoded proposal into the log and waits until it is applied on this node. `trace` is
    /// the span of the waiting request, if it is recorded.
    ///
    /// # Errors
    /// [`ProposeError::NotProposed`]: nothing happened. After any other error the proposal may
    /// still take effect; the same holds if the future is dropped.
    pub(crate) async fn propose(
        &self,
        bytes: Bytes,
        trace: Option<TraceContext>,
    ) -> Result<CommittedProposal, ProposeError> {
        let Some(_in_flight) = self.inner.gate.try_enter() else {
            return Err(ProposeError::transferring_leadership());
        };
        let length = bytes.len() as u64;
        let payload = Payload {
            bytes,
            trace: trace.map(Box::new),
        };

        let proposed_at = self.now();
        let openraft = &self.inner.openraft;
        let (responder, response) = ProgressResponder::complete_only();
        // Boxed: keeps the future of a waiting request small.
        Box::pin(openraft.client_write_ff(payload, Some(responder))).await?;
        let no_response = |_| ProposeError::Stopped("no response arrived".to_owned());
        let written = response.await.map_err(no_response)??;

        let position = position(written.log_id);
        let phases = self.record_phases(position, proposed_at);
        Ok(CommittedProposal {
            position,
            outcome: written.data,
            phases,
            bytes: length,
        })
    }

    /// The phases of a write that was just applied. Also records them.
    fn record_phases(&self, position: Position, proposed_at: Duration) -> WritePhases {
        let followers = &self.inner.followers;
        let applied_at = self.now();
        let appended = followers.appended.appended_at(position.index);
        let durable = followers.local_and_quorum_durable_at(self.inner.context.me.node, position);
        let known = KnownTimes {
            appended,
            logged: durable.local,
            replicated: durable.quorum,
        };
        let phases = WritePhases::from_timestamps(proposed_at, known, applied_at);

        phases.observe(&self.inner.context.metrics);
        self.inner.recent_writes.add(position, phases);
        phases
    }

    /// Starts to wait for the outcome of a transaction that another node will propose. The
    /// transaction must have the kind [`bitacora_state::command::txn::TxnKind::Tagged`], with the
    /// tag of the returned capture.
    pub fn capture_outcome(&self) -> OutcomeCapture {
        let tag = self.inner.context.os.random.next_u64();
        self.inner.machine.captures().register(tag)
    }

    /// The span of the batch that wrote an entry, if that span is not in the entry's own trace.
    pub fn batch_span(&self, committed: &CommittedProposal) -> Option<TraceContext> {
        self.inner
            .context
            .spans
            .batch_span(committed.position.index)
    }

    /// The state of this node.
    pub fn view(&self) -> StateView {
        self.inner.machine.view()
    }

    /// Runs a short closure on this node's state. Blocks writes meanwhile.
    pub fn with_state<T>(&self, read: impl FnOnce(&StateView) -> T) -> T {
        self.inner.machine.with_state(read)
    }

    /// The hash of the state after the entry `index`, if it is recent.
    pub(crate) fn hash_at(&self, index: Index) -> Option<StateHash> {
        self.inner.machine.hash_at(index)
    }

    /// What is wrong with the state of this node.
    pub fn divergence(&self) -> &Divergence {
        &self.inner.context.divergence
    }

    /// Changes the state without an entry.
    #[cfg(feature = "test-util")]
    pub fn tamper(&self, change: impl FnOnce(&mut bitacora_state::State)) {
        self.inner.machine.tamper(change);
    }

    /// The last applied index, now and whenever it grows.
    pub fn watch_applied(&self) -> watch::Receiver<Option<Index>> {
        self.inner.machine.watch_applied()
    }

    /// openraft's metrics. Holding the result blocks its next update.
    pub(super) fn metrics(&self) -> impl Deref<Target = RaftMetrics<TypeConfig>> {
        self.inner.metrics.borrow_watched()
    }

    /// The status of this node.
    pub fn status(&self) -> Status {
        let mut status = self.inner.memberships.node_status(&self.metrics());
        if status.role == Role::Leader {
            status.successor = self.inner.gate.successor();
        }
        status
    }

    /// The term in [`Raft::status`].
    pub fn term(&self) -> Term {
        Term::new(self.metrics().current_term)
    }

    /// Entries that are not yet on this node's disk, or not yet committed. The leader limits their
    /// number. Otherwise, a leader with a slow disk would accept more and more writes, because the
    /// followers can commit them. A leader with slow followers would do the same, because a
    /// follower with a slow disk still responds to heartbeats.
    pub fn disk_backlog(&self) -> DiskBacklog {
        let LogEnd { last, synced } = self.wal().last_and_synced();
        let committed = self.committed().map(|position| position.index);
        let settled = synced.min(committed);

        let entries_up_to = |index: Option<Index>| index.map_or(0, |index| index.next().get());
        let entries = entries_up_to(last).saturating_sub(entries_up_to(settled));
        if entries == 0 {
            return DiskBacklog::default();
        }
        DiskBacklog {
            entries,
            bytes: self.inner.followers.appended.backlog_after(settled).bytes,
        }
    }

    /// The members, as this node knows them.
    pub fn members(&self) -> Members {
        self.inner
            .memberships
            .members(&self.metrics().membership_config)
    }

    /// On the leader: the last index known to be in each member's log.
    pub(crate) fn match_indexes(&self) -> BTreeMap<RaftId, Index> {
        let metrics = self.metrics();
        let mut indexes = BTreeMap::new();
        for (node, matched) in metrics.replication.iter().flatten() {
            if let Some(matched) = matched {
                indexes.insert(RaftId::new(*node), Index::new(matched.index));
            }
        }
        indexes
    }

    /// Time since this node's state was known to be up to date. `None`: not known.
    pub fn staleness(&self) -> Option<Duration> {
        let status = self.status();
        let applied = self.with_state(StateView::applied);
        let now = self.now();
        let led_at = applied.and_then(|applied| self.last_led_at(&status, applied, now));
        let freshness = &self.inner.leader.freshness;
        freshness.staleness(status.applied, led_at, now)
    }

    /// When a majority last followed this node in the term of the last `applied` entry. A leader
    /// knows that, and so does one that has just stepped down.
    ///
    /// A new leader has all acknowledged entries in its log, but not yet in its state. So its time
    /// counts only after an entry of its own term is applied.
    fn last_led_at(&self, status: &Status, applied: Position, now: Duration) -> Option<Duration> {
        // The only voter is always in contact with a majority, whatever its role and term.
        let leads_in_applied_term = status.role == Role::Leader && applied.term == status.term;
        if status.voter_count() <= 1 && !leads_in_applied_term {
            return None;
        }
        let followers = &self.inner.followers;
        let age = followers.time_since_quorum_contact(applied.term, now)?;
        Some(now.saturating_sub(age))
    }

    /// Time since this leader sent the newest message that `member` has acknowledged.
    pub(crate) fn since_last_contact(&self, member: RaftId) -> Option<Duration> {
        let term = self.status().term;
        let sent_at = self.inner.followers.last_contact(member, term)?;
        Some(self.now().saturating_sub(sent_at))
    }

    /// Waits until `predicate` is true of the status, at most until `deadline`. Returns the last
    /// status.
    pub async fn wait_for_status(
        &self,
        deadline: Instant,
        predicate: impl Fn(&Status) -> bool,
    ) -> Status {
        // Some changes are not announced, for example the responses of a majority.
        let pauses = [
            POLL_INTERVAL_MIN,
            POLL_INTERVAL_MIN * 2,
            POLL_INTERVAL_MIN * 4,
            POLL_INTERVAL,
        ];
        self.poll_status(&pauses, deadline, predicate).await
    }

    /// Like [`Raft::wait_for_status`], but only for changes of term, role and leader. openraft
    /// announces these changes, so this node rarely has to check, and thousands of requests can
    /// wait.
    pub async fn wait_for_leader(
        &self,
        deadline: Instant,
        predicate: impl Fn(&Status) -> bool,
    ) -> Status {
        let pauses = [POLL_INTERVAL, FALLBACK_POLL_INTERVAL];
        self.poll_status(&pauses, deadline, predicate).await
    }

    /// Checks the status after each of the `pauses`, and then repeats the last pause. A change of
    /// leadership ends a pause early, and the pauses begin again.
    async fn poll_status(
        &self,
        pauses: &[Duration],
        deadline: Instant,
        predicate: impl Fn(&Status) -> bool,
    ) -> Status {
        let status = self.status();
        if predicate(&status) {
            return status;
        }

        let mut changes = self.watch_leadership();
        let mut remaining_pauses = pauses.iter();
        loop {
            let status = self.status();
            if predicate(&status) || Instant::now() >= deadline {
                return status;
            }
            let pause = remaining_pauses
                .next()
                .or(pauses.last())
                .unwrap_or(&POLL_INTERVAL);
            let next_check = deadline.min(Instant::now() + *pause);
            let change = tokio::time::timeout_at(next_check, changes.next()).await;
            match change {
                // openraft announces a change a moment before the status has it.
                Ok(true) => remaining_pauses = pauses.iter(),
                // Consensus has stopped: there are no more changes.
                Ok(false) => tokio::time::sleep_until(next_check).await,
                Err(_elapsed) => {}
            }
        }
    }

    /// The leader, if one leads now: this node has heard from it within a lease, or this node leads
    /// and has a majority. openraft reports the last leader until another node becomes a candidate.
    pub fn active_leader<'a>(&self, status: &'a Status) -> Option<&'a Arc<Member>> {
        let is_active = if status.role == Role::Leader {
            // A new leader has the votes of a majority, even if it has no responses yet.
            let tenure = || self.time_as_leader(status);
            status.voter_count() == 1
                || status.quorum_age.unwrap_or_else(tenure) <= self.leader_lease()
        } else {
            let last_contact = self.last_leader_contact();
            last_contact.is_some_and(|last_contact| {
                self.now().saturating_sub(last_contact) <= self.leader_lease()
            })
        };
        if is_active { status.leader() } else { None }
    }

    /// How long this node has led, at least, in the term of `status`. Zero if it does not lead.
    pub fn time_as_leader(&self, status: &Status) -> Duration {
        if status.role != Role::Leader {
            return Duration::ZERO;
        }
        self.inner.followers.time_as_leader(status.term, self.now())
    }

    /// When this node last received a message of a leader, on its monotonic clock.
    pub(crate) fn last_leader_contact(&self) -> Option<Duration> {
        self.inner.leader.heartbeats.last_contact()
    }

    /// Records that this node leads, so that it expects no heartbeats, and that a majority last
    /// responded at `last_contact`.
    pub(crate) fn record_quorum_contact(&self, now: Duration, last_contact: Option<Duration>) {
        self.inner
            .leader
            .heartbeats
            .record_leading(now, last_contact);
    }

    /// Number of heartbeats that this node has received.
    pub(crate) fn heartbeats_received(&self) -> u64 {
        self.inner.leader.heartbeats.count()
    }

    /// Heartbeats that are overdue and were not counted before.
    pub(crate) fn take_missed_heartbeats(&self, now: Duration) -> u64 {
        let interval = self.inner.context.timing.heartbeat_interval;
        self.inner
            .leader
            .heartbeats
            .take_newly_missed(now, interval)
    }

    /// Announces each change of term, role or leader.
    pub(crate) fn watch_leadership(&self) -> LeadershipWatch {
        LeadershipWatch(self.inner.openraft.server_metrics())
    }

    /// How long a leader accepts proposals without a response of a majority.
    pub fn leader_lease(&self) -> Duration {
        self.inner.context.timing.election_timeout_max
    }

    /// The newest membership, committed or not.
    pub(crate) fn effective_membership(&self) -> StoredMembership {
        (*self.metrics().membership_config).clone()
    }

    /// The newest membership that is committed and applied on this node.
    pub(crate) fn committed_membership(&self) -> StoredMembership {
        self.inner.machine.membership()
    }

    /// The voters of the newest membership; two sets while the voters change.
    pub(crate) fn voter_sets(&self) -> Vec<BTreeSet<RaftId>> {
        let metrics = self.metrics();
        let sets = metrics.membership_config.membership().get_joint_config();
        sets.iter()
            .map(|voters| voters.iter().copied().map(RaftId::new).collect())
            .collect()
    }

    /// Where the members are reached now.
    pub(crate) fn address_book(&self) -> &AddressBook {
        &self.inner.memberships.addresses
    }

    /// Updates the members after [`Raft::address_book`] has changed.
    pub(crate) fn refresh_members(&self) {
        self.inner.memberships.refresh();
    }

    pub(crate) fn incoming_transfers(&self) -> &IncomingTransfers {
        &self.inner.transfers
    }

    /// Records a leader to which requests fail although its heartbeats arrive, and the reason.
    /// `None` clears the record.
    pub fn set_call_error(&self, failure: Option<(RaftId, String)>) {
        *lock(&self.inner.leader.call_error) = failure;
    }

    /// Why requests to `leader` fail, if they do.
    pub fn call_error(&self, leader: RaftId) -> Option<String> {
        let (unreachable, reason) = lock(&self.inner.leader.call_error).clone()?;
        (unreachable == leader).then_some(reason)
    }

    /// Why requests to the current leader fail, if they do.
    pub fn leader_call_error(&self) -> Option<String> {
        let (leader, reason) = lock(&self.inner.leader.call_error).clone()?;
        (self.status().leader == Some(leader)).then_some(reason)
    }

    /// How long the oldest entry that is not on this node's disk has been waiting for it.
    pub fn sync_pending(&self) -> Option<Duration> {
        let appended = &self.inner.followers.appended;
        let since = appended.backlog_after(self.wal().synced_index()).since?;
        let LogEnd { last, synced } = self.wal().last_and_synced();
        (last > synced).then(|| self.now().saturating_sub(since))
    }

    /// Whether `includes` is true of a majority of the voters; of both sets while they change.
    pub(crate) fn is_quorum(&self, includes: impl Fn(RaftId) -> bool) -> bool {
        let sets = self.voter_sets();
        let has_majority = |voters: &BTreeSet<RaftId>| {
            let included = voters.iter().filter(|voter| includes(**voter)).count();
            included > voters.len() / 2
        };
        !sets.is_empty() && sets.iter().all(has_majority)
    }

    /// The gate for proposals.
    pub(crate) fn proposal_gate(&self) -> &ProposalGate {
        &self.inner.gate
    }

    /// The log.
    pub(crate) fn wal(&self) -> &bitacora_wal::Handle {
        &self.inner.log.wal
    }

    /// The last timeline that this node has begun since its start. It may not be committed.
    pub fn own_timeline(&self) -> Option<TimelineId> {
        *lock(&self.inner.log.own_timeline)
    }

    /// What this leader knows about the members.
    pub fn followers(&self) -> &ProgressTracker {
        &self.inner.followers
    }

    /// Delays a transfer of leadership until the guard is dropped.
    pub fn delay_leadership_transfer(&self) -> impl Drop {
        self.inner.gate.force_enter()
    }

    /// Logs the messages between nodes.
    pub fn transcript(&self) -> &crate::transcript::Transcript {
        &self.inner.context.transcript
    }

    /// The heartbeat interval and the election timeouts.
    pub fn timing(&self) -> &bitacora_config::TimingConfig {
        &self.inner.context.timing
    }

    /// What all parts of consensus use.
    pub(crate) fn context(&self) -> &Context {
        &self.inner.context
    }

    pub(crate) fn now(&self) -> Duration {
        self.inner.context.os.clock.monotonic()
    }

    /// The progress of the snapshot that this leader is sending to a member, if any.
    pub fn snapshot_progress(&self, member: RaftId) -> Option<SnapshotProgress> {
        self.inner.followers.snapshot_progress(member)
    }

    /// The last entry that is known to be committed.
    pub(crate) fn committed(&self) -> Option<Position> {
        self.metrics().local_committed.map(position)
    }

    /// The memory that all keys take, roughly.
    pub fn state_bytes(&self) -> u64 {
        self.with_state(StateView::estimated_bytes)
    }

    /// The files of the state.
    pub fn storage(&self) -> &Arc<Storage> {
        self.inner.machine.storage()
    }

    /// Changes the files on another thread, and lets the state read from the new ones. Returns
    /// `None` if `write` has failed but may succeed later, for example when the disk has space
    /// again.
    ///
    /// # Errors
    /// Fails if `write` panics, or has an error that a retry cannot fix. The caller must stop the
    /// node then.
    pub(crate) async fn write_storage<T: Send + 'static>(
        &self,
        name: &'static str,
        write: impl FnOnce(&Storage) -> io::Result<T> + Send + 'static,
    ) -> io::Result<Option<T>> {
        let storage = self.storage().clone();
        let tasks = &self.context().tasks;
        let written = tasks.spawn_blocking(name, move || write(&storage)).await;
        self.inner.machine.attach_tables();

        match written.map_err(io::Error::other)? {
            Ok(value) => Ok(Some(value)),
            Err(error) if can_retry(&error) => Ok(None),
            Err(error) => {
                self.context().disk_health.report_failure(&error);
                Err(error)
            }
        }
    }

    /// Why this node does not apply the next entry, if it cannot.
    pub fn blocked_apply(&self) -> Option<BlockedApply> {
        self.inner.machine.blocked()
    }

    /// Bytes of proposals applied since the last snapshot.
    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        self.inner.machine.bytes_since_snapshot()
    }

    /// Whether it is time for a snapshot, given the free space on the disk.
    pub(crate) fn is_snapshot_due(&self, space: DiskSpace) -> bool {
        self.inner.machine.is_snapshot_due(space)
    }

    /// After [`Raft::wait_for_failure`]: why the node must restart, if that is why consensus has
    /// stopped.
    pub fn requested_restart(&self) -> Option<RestartReason> {
        self.inner.context.requested_restart.get().copied()
    }

    /// Starts a snapshot.
    pub(crate) async fn trigger_snapshot(&self) {
        // An error means that consensus has stopped, which `wait_for_failure` reports.
        let _ = self.inner.openraft.trigger().snapshot().await;
    }

    /// Deletes log entries up to `upto`, which a snapshot covers.
    pub(crate) async fn purge_log(&self, upto: Index) {
        // An error means that consensus has stopped, which `wait_for_failure` reports.
        let _ = self.inner.openraft.trigger().purge_log(upto.get()).await;
    }

    /// The state of this node, and the metadata for a snapshot of it.
    pub(crate) fn view_with_snapshot_meta(&self) -> (StateView, SnapshotMeta) {
        self.inner.machine.view_with_snapshot_meta()
    }

    /// Waits until consensus has failed, and returns the reason.
    pub async fn wait_for_failure(&self) -> String {
        let mut metrics = self.inner.openraft.metrics();
        loop {
            if let Err(fatal) = &metrics.borrow_watched().running_state {
                return fatal.to_string();
            }
            if metrics.changed().await.is_err() {
                return "consensus has ended".to_owned();
            }
            // The metrics change with every entry, so it is enough to check them from time to time.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes openraft check its own state.
    ///
    /// # Errors
    /// Returns a description of the invariant that is broken.
    pub async fn validate_state(&self) -> Result<(), String> {
        use validit::Validate as _;
        let validate_state = |state: &openraft::RaftState<TypeConfig>| {
            state.validate().map_err(|error| error.to_string())
        };
        // If there is no response, consensus has stopped, which `wait_for_failure` reports.
        self.inner
            .openraft
            .with_raft_state(validate_state)
            .await
            .unwrap_or(Ok(()))
    }

    /// Stops consensus on this node. The log stays open.
    pub async fn shutdown(&self) {
        if let Err(error) = self.inner.openraft.shutdown().await {
            tracing::warn!(event = "shutdown", %error, "consensus did not stop cleanly");
        }
        self.storage().close();
        self.inner.context.has_stopped.send_replace(true);
    }
}
