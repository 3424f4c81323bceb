//! Per-member replication progress: acknowledgements, last contact, disk space and snapshot
//! transfer.
//!
//! The log's thread reports this node's own fdatasync, and `raft::network` reports each follower's
//! response. All times are on this node's monotonic clock: clocks of two nodes are never compared.
//!
//! # Invariants
//! - Acknowledgement times and responses count for one term only: a follower may have lost an
//!   entry that it acknowledged to an earlier leader. The times of the term before are kept for
//!   receipts of its committed entries, which cannot be lost.
//! - Memory is bounded: [`ACKS_MAX`] acknowledgements and [`LATENCY_SAMPLES_MAX`] durations for
//!   each member.
//! - `last_acked_entries` has only committed entries, and never goes back. Another leader may
//!   truncate entries that are not committed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_api_types::{
    CatchUp, CatchUpPhase, ErasureProgress, HealthProblem, NodeHealth, SnapshotProgress,
};
use bitacora_os::{LockGuard, lock};
use bitacora_types::{Index, Position, RaftId, Term};
use tokio::sync::watch;

use super::append_history::AppendHistory;
use super::catch_up::{CatchUpEstimator, RemainingWork};
use super::declared::DeclaredTokens;
use super::disk::DiskSpace;
use super::history::HistoryLimits;
use super::links::Links;
use super::stamps::Confirmation;
use super::vote_history::VoteHistory;

/// Acknowledgements kept for each member: some seconds of full load.
const ACKS_MAX: usize = 8192;
/// Acknowledgements that are searched first: a receipt is almost always about one of the newest.
const RECENT_ACKS: usize = 8;
/// Sync latency samples kept per member.
const LATENCY_SAMPLES_MAX: usize = 256;
/// Maximum age of a latency sample.
const LATENCY_WINDOW: Duration = Duration::from_secs(5);
/// No entries are kept for a follower that has received nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// With fewer samples, a member's sync latency is unknown.
const LATENCY_SAMPLES_MIN: usize = 3;
/// Syncs that [`ProgressTracker::recent_syncs`] returns.
const RECENT_SYNCS_MAX: usize = 8;

/// Entries that a node has put on its disk together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSync {
    /// The first of them that is known.
    pub first: Index,
    /// The last of them.
    pub last: Index,
    /// From their arrival until they were on the disk.
    pub elapsed: Duration,
}

/// What a member has reported to this leader.
pub(crate) struct PollResult {
    /// When this leader sent the poll. The report is not older.
    pub(crate) sent_at: Duration,
    pub(crate) health: NodeHealth,
    /// See [`MemberStatus::links`](super::MemberStatus::links).
    pub(crate) links: BTreeMap<RaftId, bool>,
    pub(crate) disk: DiskSpace,
    pub(crate) history_limits: Option<HistoryLimits>,
    pub(crate) declared_tokens: Option<Arc<DeclaredTokens>>,
    /// The last entry that it waits to remove from its log.
    pub(crate) awaited: Option<Index>,
    pub(crate) erasure: Option<ErasureProgress>,
    /// See [`ProgressTracker::clock_origin_unix_ms`].
    pub(crate) clock_origin_unix_ms: Option<u64>,
}

/// A poll to which a member has not responded.
#[derive(Clone, Copy)]
pub(crate) struct PollFailure {
    pub(crate) sent_at: Duration,
    /// Whether its process certainly does not run.
    pub(crate) is_absent: bool,
}

/// When an entry became durable. Each time is `None` while it is not known.
pub(crate) struct DurableTimes {
    /// When this node had it on disk.
    pub(crate) local: Option<Duration>,
    /// When a majority had it on disk.
    pub(crate) quorum: Option<Duration>,
}

/// What this node knows about each member, itself included.
pub struct ProgressTracker {
    /// When this node's log got its entries: the measure of a follower's lag.
    pub(crate) appended: AppendHistory,
    /// This node's vote requests and their responses.
    pub(crate) votes: VoteHistory,
    pub(crate) links: Links,
    /// Members that get no Raft message, because this node's log may be an old copy.
    pub(crate) suspended: Mutex<BTreeSet<RaftId>>,
    table: Mutex<ProgressTable>,
    /// Counts acknowledgements, so that waiting writes are checked again.
    changed: watch::Sender<u64>,
}

#[derive(Default)]
struct ProgressTable {
    /// The term for which times and responses count.
    term: Term,
    /// The last term in which this node was seen to lead.
    tenure: Option<Tenure>,
    /// The other voters of the newest membership; `None` before one is known.
    other_voters: Option<Vec<RaftId>>,
    members: BTreeMap<RaftId, FollowerProgress>,
    previous_term: Option<PreviousTerm>,
    /// The term of this node's newest vote. In earlier terms, it no longer leads.
    voted_term: Term,
    /// The last entry that this node may have applied.
    committed: Option<Position>,
}

/// A term in which this node leads or has led.
#[derive(Clone, Copy)]
struct Tenure {
    term: Term,
    /// When this node was first seen to lead in it.
    since: Duration,
}

/// The acknowledgement times of the term before the current one.
struct PreviousTerm {
    term: Term,
    ack_times: BTreeMap<RaftId, AckTimeline>,
}

/// The record of one member.
#[derive(Default)]
struct FollowerProgress {
    /// When its disk had which entries.
    ack_times: AckTimeline,
    /// When this leader sent the newest message that it has acknowledged.
    last_contact: Option<Duration>,
    /// How long it took to sync entries, the oldest sample first.
    sync_latencies: VecDeque<LatencySample>,
    /// The newest committed entry that is known to be on its disk, whoever led then.
    acknowledged: Option<Position>,
    /// Its last response to a poll of this leader, however long ago that was.
    last_poll: Option<PollResult>,
    /// The newest poll, if it has not responded to that.
    missed_poll: Option<PollFailure>,
    /// Whether it has missed two polls in a row, and acknowledged a message after the first.
    is_unpollable: bool,
    /// The snapshot that this leader is sending to it.
    snapshot: Option<SnapshotProgress>,
    /// The last index of the newest snapshot that it was sent, until it has caught up.
    catches_up_from: Option<Index>,
    catch_up: CatchUpEstimator,
}

impl FollowerProgress {
    /// Its response to the newest poll.
    fn current_poll(&self) -> Option<&PollResult> {
        if self.missed_poll.is_some() {
            return None;
        }
        self.last_poll.as_ref()
    }

    /// How long the entries took that were acknowledged at `at`.
    fn sync_latency_at(&self, at: Duration) -> Option<Duration> {
        self.sync_latencies
            .iter()
            .rev()
            .find(|sample| sample.acked_at == at)
            .map(|sample| sample.elapsed)
    }
}

/// How long a member took to acknowledge one message with entries.
struct LatencySample {
    acked_at: Duration,
    elapsed: Duration,
}

/// An acknowledgement of all entries up to an index.
#[derive(Clone, Copy, Default)]
struct TimedAck {
    upto: Index,
    at: Duration,
}

/// The acknowledgements of one member, in ascending order of their indexes.
#[derive(Default)]
struct AckTimeline {
    acks: VecDeque<TimedAck>,
}

impl AckTimeline {
    /// The time of the first acknowledgement that covers `index`.
    fn at(&self, index: Index) -> Option<Duration> {
        let is_earlier = |ack: &TimedAck| ack.upto < index;
        let mut recent = self.acks.iter().rev().take(RECENT_ACKS);
        let first_covering = match recent.position(is_earlier) {
            Some(covering_count) => self.acks.len().saturating_sub(covering_count),
            None => self.acks.partition_point(is_earlier),
        };
        self.acks.get(first_covering).map(|ack| ack.at)
    }

    /// Adds an acknowledgement. Returns false if an earlier one already covers `upto`.
    fn add(&mut self, upto: Index, at: Duration) -> bool {
        if self.acks.back().is_some_and(|newest| newest.upto >= upto) {
            return false;
        }
        if self.acks.len() >= ACKS_MAX {
            self.acks.pop_front();
        }
        self.acks.push_back(TimedAck { upto, at });
        true
    }
}

impl Default for ProgressTracker {
    fn default() -> Self {
        Self {
            appended: AppendHistory::default(),
            votes: VoteHistory::default(),
            links: Links::default(),
            suspended: Mutex::default(),
            table: Mutex::default(),
            changed: watch::Sender::new(0),
        }
    }
}

impl ProgressTracker {
    fn table(&self) -> LockGuard<'_, ProgressTable> {
        lock(&self.table)
    }

    /// `node` has all entries up to `upto.index` on disk. `upto.term` is the term of the leader
    /// that received the acknowledgement. `sent_at` is when the entries were sent, `at` when the
    /// acknowledgement came.
    pub(crate) fn record_durable(
        &self,
        node: RaftId,
        upto: Position,
        sent_at: Duration,
        at: Duration,
    ) {
        let mut table = self.table();
        let Some(follower) = table.progress_in_term(node, upto.term) else {
            return;
        };
        if follower.sync_latencies.len() >= LATENCY_SAMPLES_MAX {
            follower.sync_latencies.pop_front();
        }
        follower.sync_latencies.push_back(LatencySample {
            acked_at: at,
            elapsed: at.saturating_sub(sent_at),
        });
        let has_advanced = follower.ack_times.add(upto.index, at);
        follower.last_contact = follower.last_contact.max(Some(sent_at));
        drop(table);
        self.notify_waiters(has_advanced);
    }

    /// Like [`Self::record_durable`], for a snapshot. Records no latency sample.
    pub(crate) fn record_snapshot_installed(
        &self,
        node: RaftId,
        upto: Position,
        sent_at: Duration,
        at: Duration,
    ) {
        let mut table = self.table();
        let Some(follower) = table.progress_in_term(node, upto.term) else {
            return;
        };
        let has_advanced = follower.ack_times.add(upto.index, at);
        follower.last_contact = follower.last_contact.max(Some(sent_at));
        drop(table);
        self.notify_waiters(has_advanced);
    }

    fn notify_waiters(&self, has_advanced: bool) {
        // Usually there are no waiters. A later waiter reads the table first.
        if has_advanced && !self.changed.is_closed() {
            self.changed
                .send_modify(|count| *count = count.wrapping_add(1));
        }
    }

    /// `node` responded to a heartbeat or entries that the leader of `term` sent at `sent_at`.
    pub(crate) fn record_contact(&self, node: RaftId, term: Term, sent_at: Duration) {
        if let Some(follower) = self.table().progress_in_term(node, term) {
            follower.last_contact = follower.last_contact.max(Some(sent_at));
        }
    }

    /// When `node` had the committed entry at `position` on disk. `None`: not known.
    pub fn durable_at(&self, node: RaftId, position: Position) -> Option<Duration> {
        self.table().durable_at(node, position)
    }

    /// Like [`Self::durable_at`], for any member. The closure holds the table's lock.
    pub(crate) fn durable_at_lookup(
        &self,
        position: Position,
    ) -> impl Fn(RaftId) -> Option<Duration> {
        let table = self.table();
        move |node| table.durable_at(node, position)
    }

    /// When this leader sent the message with which `node` got the entry at `position`.
    pub(crate) fn sent_at(&self, node: RaftId, position: Position) -> Option<Duration> {
        let table = self.table();
        let acked_at = table.durable_at(node, position)?;
        let latency = table.members.get(&node)?.sync_latency_at(acked_at)?;
        Some(acked_at.saturating_sub(latency))
    }

    /// The newest syncs of this node's own log, the oldest first.
    pub(crate) fn recent_syncs(&self, me: RaftId) -> Vec<LogSync> {
        let table = self.table();
        let Some(own) = table.members.get(&me) else {
            return Vec::new();
        };
        let acks = &own.ack_times.acks;
        let skipped = acks.len().saturating_sub(RECENT_SYNCS_MAX);
        let mut syncs = Vec::new();
        for (position, ack) in acks.iter().enumerate().skip(skipped) {
            let Some(elapsed) = own.sync_latency_at(ack.at) else {
                continue;
            };
            let previous = position
                .checked_sub(1)
                .and_then(|previous| acks.get(previous));
            syncs.push(LogSync {
                first: previous.map_or(ack.upto, |previous| previous.upto.next()),
                last: ack.upto,
                elapsed,
            });
        }
        syncs
    }

    /// When `me` had the committed entry at `position` on disk, and when a majority had it.
    pub(crate) fn local_and_quorum_durable_at(
        &self,
        me: RaftId,
        position: Position,
    ) -> DurableTimes {
        let table = self.table();
        let local = table.durable_at(me, position);
        let Some(others) = &table.other_voters else {
            return DurableTimes {
                local,
                quorum: None,
            };
        };
        let mut times: Vec<_> = others
            .iter()
            .filter_map(|node| table.durable_at(*node, position))
            .chain(local)
            .collect();
        times.sort_unstable();
        // Of 2n or 2n+1 voters n+1 are a majority, with this node or without it.
        let quorum = times.get(others.len().div_ceil(2)).copied();
        DurableTimes { local, quorum }
    }

    /// Changes with each acknowledgement.
    pub(crate) fn subscribe_to_acks(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// When this leader sent the newest message that `node` has acknowledged in `term`.
    pub(crate) fn last_contact(&self, node: RaftId, term: Term) -> Option<Duration> {
        let table = self.table();
        if table.term != term {
            return None;
        }
        table.members.get(&node)?.last_contact
    }

    /// Updates the members. `others` are the other voters of the newest membership.
    pub(crate) fn set_members(&self, others: Vec<RaftId>, is_member: impl Fn(RaftId) -> bool) {
        self.links.retain(&is_member);
        let mut table = self.table();
        table.other_voters = Some(others);
        table.members.retain(|node, follower| {
            if !is_member(*node) {
                follower.acknowledged = None;
                follower.last_poll = None;
            }
            // Receipts may still name a member that was just removed.
            let has_acks = !follower.ack_times.acks.is_empty();
            is_member(*node) || has_acks || follower.snapshot.is_some()
        });
    }

    /// Time since a majority had responded to the leader of `term`; `None` if it never did.
    pub fn time_since_quorum_contact(&self, term: Term, now: Duration) -> Option<Duration> {
        let contact = self.table().quorum_contact(term, None)?;
        Some(now.saturating_sub(contact))
    }

    /// This node is about to vote in `term`, or to follow its leader.
    pub(crate) fn record_vote(&self, term: Term) {
        self.table().voted_term = term;
    }

    /// This node is about to apply the entries up to `committed`.
    pub(crate) fn record_committed(&self, committed: Position) {
        self.table().committed = Some(committed);
    }

    /// What the leader of `term` can confirm to `node` now. The commit index of a message would not
    /// do, because a message may have waited since it was made.
    pub(crate) fn confirmation(&self, node: RaftId, term: Term) -> Option<Confirmation> {
        let table = self.table();
        // Until a leader has committed an entry of its own term, it does not know everything that
        // is committed.
        let committed = table.committed.filter(|last| last.term == term)?;
        if table.voted_term > term {
            return None;
        }
        // The follower has accepted this leader after each of its stamps.
        let contact = table.quorum_contact(term, Some(node))?;
        drop(table);
        let stamp = self.links.with(node, |link| link.stamps.confirm(contact))?;
        Some(Confirmation {
            stamp,
            committed: committed.index,
        })
    }

    /// How long this node has led in `term`, counted from the first call with that term.
    pub(crate) fn time_as_leader(&self, term: Term, now: Duration) -> Duration {
        let mut table = self.table();
        let tenure = match table.tenure {
            Some(known) if known.term >= term => known,
            _ => Tenure { term, since: now },
        };
        table.tenure = Some(tenure);
        now.saturating_sub(tenure.since)
    }

    /// How long `node` usually takes to sync entries: the median of the last seconds. `None` if
    /// too few are known.
    pub(crate) fn median_sync_latency(&self, node: RaftId, now: Duration) -> Option<Duration> {
        let table = self.table();
        let samples = &table.members.get(&node)?.sync_latencies;
        let mut elapsed: Vec<_> = samples
            .iter()
            .filter(|sample| now.saturating_sub(sample.acked_at) <= LATENCY_WINDOW)
            .map(|sample| sample.elapsed)
            .collect();
        if elapsed.len() < LATENCY_SAMPLES_MIN {
            return None;
        }
        elapsed.sort_unstable();
        elapsed.get(elapsed.len() / 2).copied()
    }

    /// How long `node` took to sync its last entries; zero if that is not known.
    pub(crate) fn last_sync_latency(&self, node: RaftId) -> Duration {
        self.table()
            .members
            .get(&node)
            .and_then(|follower| follower.sync_latencies.back())
            .map_or(Duration::ZERO, |sample| sample.elapsed)
    }

    /// Records committed entries that members are known to have on disk.
    pub(crate) fn merge_acknowledged(&self, known: impl IntoIterator<Item = (RaftId, Position)>) {
        let mut table = self.table();
        for (node, upto) in known {
            let newest = &mut table.members.entry(node).or_default().acknowledged;
            if newest.is_none_or(|newest| newest.index < upto.index) {
                *newest = Some(upto);
            }
        }
    }

    /// The newest committed entry that `node` is known to have acknowledged.
    pub(crate) fn last_acked_entry_of(&self, node: RaftId) -> Option<Position> {
        self.table().members.get(&node)?.acknowledged
    }

    /// [`Self::last_acked_entry_of`] for all members, ordered by id.
    pub(crate) fn last_acked_entries(&self) -> Vec<(RaftId, Position)> {
        let table = self.table();
        let known = table.members.iter();
        known
            .filter_map(|(node, follower)| Some((*node, follower.acknowledged?)))
            .collect()
    }

    /// How full the disk of `node` was when this leader last asked.
    pub(crate) fn disk_space(&self, node: RaftId) -> Option<DiskSpace> {
        Some(self.table().last_poll(node)?.disk)
    }

    /// The health that `node` has last reported to this leader.
    pub(crate) fn health(&self, node: RaftId) -> Option<NodeHealth> {
        Some(self.table().last_poll(node)?.health.clone())
    }

    /// When this leader sent the newest poll to which `node` has responded.
    pub(crate) fn polled_at(&self, node: RaftId) -> Option<Duration> {
        Some(self.table().last_poll(node)?.sent_at)
    }

    /// The links that `node` has last reported to this leader.
    pub(crate) fn reported_links(&self, node: RaftId) -> Option<BTreeMap<RaftId, bool>> {
        Some(self.table().last_poll(node)?.links.clone())
    }

    /// How the newest poll of `node` has ended, if this leader has sent it at `since` or later.
    pub(crate) fn poll_outcome(
        &self,
        node: RaftId,
        since: Duration,
    ) -> Option<Result<(), PollFailure>> {
        let table = self.table();
        let follower = table.members.get(&node)?;
        let (sent_at, outcome) = match follower.missed_poll {
            Some(failure) => (failure.sent_at, Err(failure)),
            None => (follower.last_poll.as_ref()?.sent_at, Ok(())),
        };
        (sent_at >= since).then_some(outcome)
    }

    pub(crate) fn has_missed_poll(&self, node: RaftId) -> bool {
        matches!(self.poll_outcome(node, Duration::ZERO), Some(Err(_)))
    }

    /// Whether heartbeats reach `node`, but polls do not.
    pub(crate) fn is_unpollable(&self, node: RaftId) -> bool {
        let table = self.table();
        let follower = table.members.get(&node);
        follower.is_some_and(|follower| follower.is_unpollable)
    }

    /// Forgets that `node` has reported that it is stopping.
    pub(crate) fn forget_stopping(&self, node: RaftId) {
        let mut table = self.table();
        let follower = table.members.get_mut(&node);
        if let Some(last_poll) = follower.and_then(|follower| follower.last_poll.as_mut()) {
            last_poll.health.remove(HealthProblem::Stopping);
        }
    }

    /// The wall-clock time of `node` at which this leader's monotonic clock was 0, in Unix
    /// milliseconds. `None`: not reported.
    pub(crate) fn clock_origin_unix_ms(&self, node: RaftId) -> Option<u64> {
        self.table()
            .members
            .get(&node)?
            .current_poll()?
            .clock_origin_unix_ms
    }

    /// Records the response of `node` to a poll. Without one, its last health and disk space still
    /// count: the disk of a node that hangs has not grown.
    pub(crate) fn record_poll(&self, node: RaftId, result: Result<PollResult, PollFailure>) {
        let mut table = self.table();
        let follower = table.members.entry(node).or_default();
        let has_acked_since = |missed: PollFailure| follower.last_contact > Some(missed.sent_at);
        follower.is_unpollable =
            result.is_err() && follower.missed_poll.is_some_and(has_acked_since);
        follower.missed_poll = result.as_ref().err().copied();
        let Ok(mut result) = result else {
            return;
        };
        if let Some(last) = &follower.last_poll {
            // A node that has just started does not know its limits yet.
            result.history_limits = result.history_limits.or(last.history_limits);
        }
        follower.last_poll = Some(result);
    }

    /// The limits that `node` has last reported to this leader.
    pub(crate) fn history_limits(&self, node: RaftId) -> Option<HistoryLimits> {
        self.table().last_poll(node)?.history_limits
    }

    /// What `node` has last reported to this leader about its credentials file.
    pub(crate) fn declared_tokens(&self, node: RaftId) -> Option<Arc<DeclaredTokens>> {
        self.table().last_poll(node)?.declared_tokens.clone()
    }

    /// The last entry that any member has reported to wait for.
    pub(crate) fn awaited_entry(&self) -> Option<Index> {
        let table = self.table();
        let polls = table
            .members
            .values()
            .filter_map(|it| it.last_poll.as_ref());
        polls.filter_map(|poll| poll.awaited).max()
    }

    /// What `node` has last reported to this leader about its erasures.
    pub(crate) fn erasure_progress(&self, node: RaftId) -> Option<ErasureProgress> {
        self.table().last_poll(node)?.erasure.clone()
    }

    /// Clears the polled values: only a leader polls.
    pub(crate) fn clear_poll_results(&self) {
        for follower in self.table().members.values_mut() {
            follower.last_poll = None;
            follower.missed_poll = None;
            follower.is_unpollable = false;
        }
    }

    /// Records that this leader starts to send a snapshot to `to`.
    pub(crate) fn start_snapshot_transfer(
        &self,
        to: RaftId,
        snapshot: SnapshotProgress,
    ) -> SnapshotTransferGuard<'_> {
        let mut table = self.table();
        let follower = table.members.entry(to).or_default();
        follower.snapshot = Some(snapshot);
        follower.catches_up_from = Some(Index::new(snapshot.upto));
        drop(table);
        SnapshotTransferGuard { tracker: self, to }
    }

    /// The progress of the snapshot that this leader is sending to `to`.
    pub(crate) fn snapshot_progress(&self, to: RaftId) -> Option<SnapshotProgress> {
        self.table().members.get(&to)?.snapshot
    }

    /// Records how many entries a member lacks, `None` if it is not behind. Returns its progress.
    pub(crate) fn observe_catch_up(
        &self,
        member: RaftId,
        lag_entries: Option<u64>,
        now: Duration,
    ) -> Option<CatchUp> {
        let mut table = self.table();
        let progress = table.members.get_mut(&member)?;
        let work = lag_entries.map(|entries| match progress.snapshot {
            Some(snapshot) => RemainingWork {
                phase: CatchUpPhase::Snapshot,
                amount: snapshot.work_left(),
            },
            None => RemainingWork {
                phase: CatchUpPhase::Log,
                amount: entries,
            },
        });
        progress.catch_up.observe(work, now)
    }

    /// The last entry up to `upto` that no follower needs. A follower needs all entries after a
    /// snapshot while it receives the snapshot, and then until it has caught up. Otherwise the
    /// leader must send another snapshot. On a disk without much space, the leader keeps these
    /// entries only while the follower receives the snapshot.
    pub(crate) fn purge_limit(&self, upto: Index, now: Duration, has_ample_space: bool) -> Index {
        let newest = self.appended.last_index();
        let mut limit = upto;
        for (node, follower) in &mut self.table().members {
            let Some(snapshot_end) = follower.catches_up_from else {
                continue;
            };
            let last_ack = follower.ack_times.acks.back().copied().unwrap_or_default();
            let link_progressed_at = self.links.with(*node, |link| link.progressed_at);
            let progressed_at = last_ack.at.max(link_progressed_at);
            let has_stalled = now.saturating_sub(progressed_at) >= STALL_TIMEOUT;
            let is_catching_up = Some(last_ack.upto) < newest && !has_stalled;
            if follower.snapshot.is_some() || (has_ample_space && is_catching_up) {
                limit = limit.min(snapshot_end.max(last_ack.upto));
            } else {
                follower.catches_up_from = None;
            }
        }
        limit
    }
}

/// Marks a snapshot transfer as in progress until it is dropped.
pub(crate) struct SnapshotTransferGuard<'a> {
    tracker: &'a ProgressTracker,
    to: RaftId,
}

impl SnapshotTransferGuard<'_> {
    /// Records the progress. Returns whether it is further than before.
    pub(crate) fn advance(&self, received: u64, decoded: u64) -> bool {
        let mut table = self.tracker.table();
        let follower = table.members.get_mut(&self.to);
        let Some(snapshot) = follower.and_then(|follower| follower.snapshot.as_mut()) else {
            return false;
        };
        let has_advanced = (received, decoded) > (snapshot.received, snapshot.decoded);
        snapshot.received = received;
        snapshot.decoded = decoded;
        has_advanced
    }
}

impl Drop for SnapshotTransferGuard<'_> {
    fn drop(&mut self) {
        if let Some(follower) = self.tracker.table().members.get_mut(&self.to) {
            follower.snapshot = None;
        }
    }
}

impl ProgressTable {
    /// A majority has accepted messages that the leader of `term` sent at this time or later. The
    /// leader and the member `certain` count at any time.
    fn quorum_contact(&self, term: Term, certain: Option<RaftId>) -> Option<Duration> {
        let others = self.other_voters.as_ref()?;
        // Of 2n+1 or 2n+2 voters, this node and n or n+1 others are a majority.
        let Some(last_needed) = others.len().div_ceil(2).checked_sub(1) else {
            return Some(Duration::MAX);
        };
        if self.term != term {
            return None;
        }
        let last_contact = |node: &RaftId| {
            if Some(*node) == certain {
                return Some(Duration::MAX);
            }
            self.members.get(node)?.last_contact
        };
        let mut contacts: Vec<_> = others.iter().filter_map(last_contact).collect();
        // The newest contact comes first.
        contacts.sort_unstable_by(|a, b| b.cmp(a));
        contacts.get(last_needed).copied()
    }

    fn last_poll(&self, node: RaftId) -> Option<&PollResult> {
        self.members.get(&node)?.last_poll.as_ref()
    }

    fn durable_at(&self, node: RaftId, position: Position) -> Option<Duration> {
        if position.term == self.term {
            return self.members.get(&node)?.ack_times.at(position.index);
        }
        let previous = self.previous_term.as_ref()?;
        if position.term != previous.term {
            return None;
        }
        previous.ack_times.get(&node)?.at(position.index)
    }

    /// The record of `node` for reports of `term`; `None` if that term is over. A new term starts
    /// without times and responses.
    fn progress_in_term(&mut self, node: RaftId, term: Term) -> Option<&mut FollowerProgress> {
        if term < self.term {
            return None;
        }
        if term > self.term {
            let mut ack_times = BTreeMap::new();
            for (member, follower) in &mut self.members {
                follower.last_contact = None;
                ack_times.insert(*member, std::mem::take(&mut follower.ack_times));
            }
            self.previous_term = Some(PreviousTerm {
                term: self.term,
                ack_times,
            });
            self.term = term;
        }
        Some(self.members.entry(node).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_new_entries_have_the_time_of_the_first_acknowledgement_that_covers_them() {
        let mut reached = AckTimeline::default();
        for report in 1..=20 {
            reached.add(Index::new(report * 3), Duration::from_secs(report));
            for index in 1..=report * 3 {
                let expected = Duration::from_secs(index.div_ceil(3));
                assert_eq!(reached.at(Index::new(index)), Some(expected));
            }
            assert_eq!(reached.at(Index::new(report * 3 + 1)), None);
        }
    }

    fn at(term: u64, index: u64) -> Position {
        Position {
            term: Term::new(term),
            index: Index::new(index),
        }
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    const NODE: RaftId = RaftId::new(2);
    const OTHER: RaftId = RaftId::new(3);

    #[test]
    fn an_entry_is_reached_by_the_first_acknowledgement_that_covers_it() {
        let followers = ProgressTracker::default();
        followers.record_durable(NODE, at(1, 10), ms(0), ms(5));
        followers.record_durable(NODE, at(1, 20), ms(0), ms(9));
        followers.record_durable(NODE, at(1, 15), ms(0), ms(11));
        assert_eq!(followers.durable_at(NODE, at(1, 10)), Some(ms(5)));
        assert_eq!(followers.durable_at(NODE, at(1, 11)), Some(ms(9)));
        assert_eq!(followers.durable_at(NODE, at(1, 21)), None);
        assert_eq!(followers.durable_at(OTHER, at(1, 10)), None);
    }

    #[test]
    fn an_acknowledgement_counts_only_in_its_term() {
        let followers = ProgressTracker::default();
        followers.record_durable(NODE, at(1, 100), ms(0), ms(5));
        followers.record_contact(OTHER, Term::new(2), ms(6));
        assert_eq!(followers.durable_at(NODE, at(2, 90)), None);
        assert_eq!(followers.last_contact(NODE, Term::new(2)), None);
        followers.record_durable(NODE, at(1, 200), ms(0), ms(7));
        assert_eq!(followers.durable_at(NODE, at(2, 90)), None);
        assert_eq!(
            followers.durable_at(NODE, at(1, 190)),
            None,
            "the acknowledgement came too late"
        );
    }

    #[test]
    fn a_write_that_was_acknowledged_before_the_term_ended_keeps_its_receipt() {
        let followers = ProgressTracker::default();
        followers.record_durable(NODE, at(1, 100), ms(0), ms(5));
        followers.record_contact(NODE, Term::new(2), ms(6));
        assert_eq!(followers.durable_at(NODE, at(1, 90)), Some(ms(5)));
        followers.record_contact(NODE, Term::new(3), ms(7));
        assert_eq!(
            followers.durable_at(NODE, at(1, 90)),
            None,
            "only the term before is kept"
        );
    }

    #[test]
    fn a_member_is_unpollable_only_if_it_acknowledges_between_two_missed_polls() {
        let tracker = ProgressTracker::default();
        let node = RaftId::new(2);
        let miss_poll = |second| {
            let failure = PollFailure {
                sent_at: Duration::from_secs(second),
                is_absent: true,
            };
            tracker.record_poll(node, Err(failure));
            tracker.is_unpollable(node)
        };
        tracker.record_contact(node, Term::new(1), Duration::from_secs(1));
        assert!(!miss_poll(2));
        assert!(!miss_poll(3), "it is down");
        tracker.record_contact(node, Term::new(1), Duration::from_secs(4));
        assert!(miss_poll(5));
    }

    #[test]
    fn quorum_age_is_that_of_its_oldest_response() {
        let followers = ProgressTracker::default();
        let term = Term::new(1);
        let set_voters = |others: Vec<u64>| {
            followers.set_members(others.into_iter().map(RaftId::new).collect(), |_| true);
        };
        assert_eq!(
            followers.time_since_quorum_contact(term, ms(0)),
            None,
            "the membership is not known yet"
        );
        set_voters(vec![]);
        assert_eq!(
            followers.time_since_quorum_contact(term, ms(9)),
            Some(ms(0)),
            "the only voter"
        );
        set_voters(vec![2, 3, 4, 5]);
        for (node, at) in [(1, 90), (2, 10), (3, 50), (9, 95)] {
            followers.record_contact(RaftId::new(node), term, ms(at));
        }
        assert_eq!(
            followers.time_since_quorum_contact(term, ms(100)),
            Some(ms(90)),
            "3 of 5: this node, 2, 3"
        );
        followers.record_contact(RaftId::new(4), term, ms(70));
        assert_eq!(
            followers.time_since_quorum_contact(term, ms(100)),
            Some(ms(50))
        );
        assert_eq!(
            followers.time_since_quorum_contact(Term::new(2), ms(100)),
            None
        );
    }

    #[test]
    fn a_majority_has_an_entry_when_the_middle_voter_has_it() {
        let followers = ProgressTracker::default();
        let me = RaftId::new(1);
        let position = at(1, 7);
        let local_and_quorum = || {
            let times = followers.local_and_quorum_durable_at(me, position);
            (times.local, times.quorum)
        };
        assert_eq!(local_and_quorum(), (None, None));
        followers.set_members(vec![NODE, OTHER], |_| true);
        followers.record_durable(NODE, position, ms(0), ms(20));
        assert_eq!(local_and_quorum(), (None, None), "one of three");
        followers.record_durable(OTHER, position, ms(0), ms(30));
        assert_eq!(local_and_quorum(), (None, Some(ms(30))), "both followers");
        followers.record_durable(me, position, ms(0), ms(5));
        assert_eq!(local_and_quorum(), (Some(ms(5)), Some(ms(20))));
        followers.set_members(vec![], |_| true);
        assert_eq!(
            local_and_quorum(),
            (Some(ms(5)), Some(ms(5))),
            "the only voter"
        );
    }

    #[test]
    fn sync_latency_is_the_median_of_recent_samples() {
        let followers = ProgressTracker::default();
        let elapsed =
            |at, elapsed| followers.record_durable(NODE, self::at(1, at), ms(at - elapsed), ms(at));
        assert_eq!(followers.median_sync_latency(NODE, ms(0)), None);
        for (at, duration) in [(901, 900), (910, 900), (5900, 3), (5901, 990)] {
            elapsed(at, duration);
        }
        assert_eq!(followers.median_sync_latency(NODE, ms(5901)), Some(ms(900)));
        assert_eq!(
            followers.median_sync_latency(NODE, ms(5911)),
            None,
            "too few are recent"
        );
        elapsed(5912, 2);
        assert_eq!(followers.median_sync_latency(NODE, ms(5912)), Some(ms(3)));
    }

    #[test]
    fn memory_is_bounded() {
        let followers = ProgressTracker::default();
        for index in 0..2 * ACKS_MAX as u64 {
            followers.record_durable(NODE, at(1, index), ms(0), ms(index));
        }
        let table = followers.table();
        let follower = &table.members[&NODE];
        assert_eq!(
            (follower.ack_times.acks.len(), follower.sync_latencies.len()),
            (ACKS_MAX, LATENCY_SAMPLES_MAX)
        );
        drop(table);
        let newest = 2 * ACKS_MAX as u64 - 1;
        assert_eq!(followers.durable_at(NODE, at(1, newest)), Some(ms(newest)));
    }

    #[test]
    fn what_a_member_has_acknowledged_never_goes_back() {
        let followers = ProgressTracker::default();
        followers.merge_acknowledged([(NODE, at(2, 10)), (OTHER, at(1, 7))]);
        followers.merge_acknowledged([(NODE, at(1, 9)), (OTHER, at(3, 11))]);
        assert_eq!(followers.last_acked_entry_of(NODE), Some(at(2, 10)));
        assert_eq!(followers.last_acked_entry_of(OTHER), Some(at(3, 11)));
        followers.set_members(vec![], |node| node == OTHER);
        assert_eq!(followers.last_acked_entries(), [(OTHER, at(3, 11))]);
    }

    #[test]
    fn snapshot_transfer_lasts_until_its_guard_is_dropped() {
        let followers = ProgressTracker::default();
        let sending = followers.start_snapshot_transfer(NODE, SnapshotProgress::new(40, 100));
        let other = followers.start_snapshot_transfer(OTHER, SnapshotProgress::new(30, 100));
        assert!(sending.advance(50, 0) && sending.advance(50, 1) && !sending.advance(50, 1));
        assert_eq!(
            followers
                .snapshot_progress(NODE)
                .map(|snapshot| (snapshot.received, snapshot.decoded)),
            Some((50, 1))
        );
        drop((sending, other));
        assert_eq!(followers.snapshot_progress(NODE), None);
    }

    #[test]
    fn entries_after_a_snapshot_stay_until_its_follower_has_caught_up_or_is_gone() {
        let followers = ProgressTracker::default();
        let purge_limit = |upto, now| followers.purge_limit(Index::new(upto), now, true).get();
        let ms = Duration::from_millis;
        followers
            .appended
            .record_append(Index::new(1), Index::new(100), ms(0), 100);
        assert_eq!(purge_limit(90, ms(0)), 90);
        let sending = followers.start_snapshot_transfer(NODE, SnapshotProgress::new(40, 100));
        assert_eq!(purge_limit(30, ms(0)), 30);
        assert_eq!(purge_limit(90, ms(60_000)), 40, "however long it takes");
        assert_eq!(
            followers
                .purge_limit(Index::new(90), ms(60_000), false)
                .get(),
            40
        );
        followers.record_snapshot_installed(NODE, at(1, 40), ms(60_000), ms(60_001));
        drop(sending);
        // It still needs all entries after 40, also if the leader has made no newer snapshot.
        assert_eq!(
            (purge_limit(20, ms(60_002)), purge_limit(90, ms(60_002))),
            (20, 40)
        );
        followers.record_durable(NODE, at(1, 70), ms(60_003), ms(60_004));
        assert_eq!(
            (purge_limit(50, ms(60_005)), purge_limit(90, ms(60_005))),
            (50, 70)
        );
        assert_eq!(
            purge_limit(90, ms(80_000)),
            90,
            "it has stored nothing for too long"
        );
        drop(followers.start_snapshot_transfer(NODE, SnapshotProgress::new(80, 100)));
        followers.record_durable(NODE, at(1, 100), ms(80_003), ms(80_004));
        assert_eq!(purge_limit(90, ms(80_005)), 90);
        followers
            .appended
            .record_append(Index::new(101), Index::new(200), ms(80_006), 100);
        assert_eq!(purge_limit(190, ms(80_007)), 190, "it had caught up");
    }
}
