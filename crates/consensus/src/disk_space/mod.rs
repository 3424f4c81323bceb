//! Disk space: how much the voters have, what a leader may accept with it, and which log entries
//! are purged.
//!
//! A node checks its own disk five times a second. A leader learns about the others from its
//! poll. Low-space restrictions are lifted automatically once there is enough space.
//!
//! # Invariants
//! - A leader does not count on a voter that is low on space. A follower that is low on space
//!   refuses writes that do not fit into its existing log files. If these files were full, it could
//!   not even store a vote.

mod maintenance;
mod probe;
mod tracker;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_config::LogConfig;
use bitacora_peer::{Refusal, RefusalReason};
use bitacora_state::command::{Command, Cutoffs};
use bitacora_tasks::OnError;
use bitacora_types::{Index, NodeName, RaftId};
use tokio::time::Instant;

pub use self::tracker::WriteCapacity;

use self::probe::DiskProbe;
use self::tracker::{SpaceChange, SpaceTracker, quorum_space};
use super::followers::{DiskSpace, SpaceLevel};
use super::raft::{BlockedApply, Entry, Raft, is_write};
use super::status::{Role, Status};

/// Interval between two checks of this node's disk.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often a node that is low on space creates a snapshot, so that its log can be deleted.
const LOW_SPACE_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(10);
/// The checks of this node's disk that use the same report of another voter.
const CHECKS_PER_PEER_POLL: u64 = 5;

/// The log is purged when it can write fewer files than this before writes are refused. Two of them
/// are allocated in advance, and the others last until the snapshot is complete.
const PURGE_MARGIN_SEGMENTS: u64 = 4;
/// Bytes of its last log file that a follower keeps for votes.
const VOTE_RESERVE_BYTES: u64 = 256 << 10;

/// The disk space of this node and of the other voters. Clones share state.
#[derive(Clone)]
pub struct DiskSpaceMonitor {
    raft: Raft,
    space: Arc<SpaceTracker>,
    probe: Arc<DiskProbe>,
}

/// What a disk can take until the next check. Ordered by level, then by bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Headroom {
    level: SpaceLevel,
    /// The space that writes may take.
    spare_bytes: u64,
}

impl Headroom {
    const UNLIMITED: Self = Self {
        level: SpaceLevel::Enough,
        spare_bytes: u64::MAX,
    };

    /// The headroom of a disk that was just checked: all space above its reserve.
    const fn of_own_disk(space: DiskSpace) -> Self {
        Self {
            level: space.level,
            spare_bytes: space.free.saturating_sub(space.reserve),
        }
    }

    /// The headroom of another voter's disk. Its space must last until its next report.
    const fn of_peer_disk(space: DiskSpace) -> Self {
        Self {
            level: space.level,
            spare_bytes: space.free.saturating_sub(space.reserve) / CHECKS_PER_PEER_POLL,
        }
    }
}

impl DiskSpaceMonitor {
    pub(super) fn new(raft: Raft, data_dir: PathBuf, log: &LogConfig) -> Self {
        let context = raft.context();
        let probe = DiskProbe::new(raft.clone(), &data_dir);
        let space = SpaceTracker::new(
            context.os.disk.clone(),
            data_dir,
            log,
            context.disk_health.clone(),
        );
        Self {
            raft,
            space: Arc::new(space),
            probe: Arc::new(probe),
        }
    }

    /// The space on this node's disk.
    pub fn local_space(&self) -> DiskSpace {
        self.space.current()
    }

    /// The size of this node's file system; `u64::MAX` if it is unknown.
    pub(crate) fn volume_bytes(&self) -> u64 {
        self.space.volume_bytes()
    }

    /// Whether this node's disk has completed no test for some seconds.
    pub(crate) fn has_stalled(&self) -> bool {
        self.probe.has_stalled()
    }

    /// Takes over the leader's cutoffs if this node is low on space. It may then have no space for
    /// the entries up to the one that has set them.
    pub(crate) fn adopt_cutoffs_if_short(&self, cutoffs: Cutoffs) {
        if self.local_space().level != SpaceLevel::Enough || self.is_apply_waiting_for_space() {
            self.raft.storage().raise_cutoffs(cutoffs);
        }
    }

    fn is_apply_waiting_for_space(&self) -> bool {
        matches!(
            self.raft.blocked_apply(),
            Some(BlockedApply::Flush(_) | BlockedApply::Snapshot { .. })
        )
    }

    /// What this leader may accept, given its disk and those of the others.
    pub fn write_capacity(&self) -> WriteCapacity {
        self.space.write_capacity()
    }

    /// Waits until a write of `bytes` may be proposed. Near the reserve this slows large writes
    /// down, because a burst could use up the reserve between two checks of the disk. A write that
    /// `is_refused` neither waits nor counts. Cancel-safe.
    pub async fn pace_write(&self, bytes: u64, is_refused: impl Fn() -> bool) {
        while !is_refused() && !self.space.try_admit(bytes) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The space on a member's disk. `None`: not reported to this leader yet.
    fn member_space(&self, node: RaftId) -> Option<DiskSpace> {
        let is_me = node == self.raft.context().me.node;
        if is_me {
            Some(self.local_space())
        } else {
            self.raft.followers().disk_space(node)
        }
    }

    /// See [`SpaceTracker::shortage_for_entry`].
    pub(crate) fn shortage_for_entry(&self, bytes: u64) -> Option<DiskSpace> {
        self.space.shortage_for_entry(bytes)
    }

    /// Admits entries from a leader, or refuses them if they have writes that do not fit on this
    /// node's disk. The leader then sends them again. Entries that are admitted while applying
    /// waits for space are counted against a limit of one log file.
    pub(crate) fn admit_entries(&self, entries: &[Entry], bytes: u64) -> Result<(), Refusal> {
        let tracker = &self.space;
        let space = tracker.current();
        let preallocated_bytes = self.raft.wal().preallocated_bytes();
        let shortage = tracker.shortage_for_entry(bytes);

        // At the reserve, the entries must fit into the existing log files, and leave room for
        // votes.
        let vote_reserve_bytes = VOTE_RESERVE_BYTES.min(tracker.segment_size_bytes / 4);
        let fits_in_log = space.level != SpaceLevel::Reserve
            || preallocated_bytes >= bytes.saturating_add(vote_reserve_bytes);

        // While applying waits for space, the log must not take that space. It still accepts one
        // log file of entries: the discard that frees the space may follow writes that were in
        // flight, and cannot be stored before them.
        let is_apply_waiting = space.level != SpaceLevel::Enough
            && matches!(self.raft.blocked_apply(), Some(BlockedApply::Flush(_)));
        let accepted_before = if is_apply_waiting {
            tracker.bytes_accepted_while_blocked.load(Ordering::Relaxed)
        } else {
            0
        };
        let leaves_space_for_apply = accepted_before < tracker.segment_size_bytes;

        let fits = shortage.is_none() && fits_in_log && leaves_space_for_apply;
        if !fits && entries.iter().any(is_refusable) {
            return Err(self.refuse_entries(bytes, shortage.unwrap_or(space)));
        }

        let accepted_after = if is_apply_waiting {
            accepted_before + bytes
        } else {
            0
        };
        tracker
            .bytes_accepted_while_blocked
            .store(accepted_after, Ordering::Relaxed);
        if !entries.is_empty() {
            tracker
                .bytes_needed_after_refusal
                .store(0, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Records that entries of `bytes` do not fit into `space`. Of consecutive refusals, only the
    /// first is logged.
    fn refuse_entries(&self, bytes: u64, space: DiskSpace) -> Refusal {
        let missing_bytes = space.bytes_to_free();
        let needed_bytes = bytes.saturating_add(self.space.segment_size_bytes);
        let is_first = self
            .space
            .bytes_needed_after_refusal
            .swap(needed_bytes, Ordering::Relaxed)
            == 0;
        if is_first {
            tracing::error!(
                event = "entries_refused",
                missing_bytes,
                "the disk is full: this follower accepts no entries until there is space again"
            );
        }
        let why = format!("the disk is full: {missing_bytes} more bytes are needed");
        Refusal::new(RefusalReason::NotReady, why)
    }

    /// Checks the disk for the first time, and starts to check it regularly.
    pub(super) async fn start_monitoring(&self) {
        self.poll_local_disk().await;
        self.probe.clone().spawn();
        self.spawn_maintenance();
        let tasks = &self.raft.context().tasks;
        tasks.spawn(
            "disk-space",
            OnError::StopNode,
            self.clone().monitor_local_disk(),
        );
    }

    /// Checks the disk regularly, updates the write capacity, and frees space by snapshots and by
    /// purging the log. Finishes its round before it stops, so that every change of the level is
    /// logged.
    async fn monitor_local_disk(self) {
        let stop = self.raft.context().tasks.stop_token();
        let mut last_snapshot_at = None;
        let mut snapshot_at_last_vote_save = None;
        let mut purged_upto = None;
        while !stop.is_requested() {
            let SpaceChange { before, now } = self.poll_local_disk().await;
            if before.level != now.level {
                log_new_level(now);
            }
            self.update_write_capacity();

            if self.needs_space(now) {
                self.snapshot_to_free_space(&mut last_snapshot_at).await;
            } else {
                last_snapshot_at = None;
            }

            // The vote is saved again after each snapshot, so that damage in older log files cannot
            // lose it. If the log refuses that, the next round tries again.
            let snapshot = self.raft.status().snapshot;
            if snapshot != snapshot_at_last_vote_save && self.raft.wal().repeat_vote().is_ok() {
                snapshot_at_last_vote_save = snapshot;
            }

            self.purge(now, &mut purged_upto).await;
            stop.sleep(POLL_INTERVAL).await;
        }
    }

    async fn poll_local_disk(&self) -> SpaceChange {
        let space = self.space.clone();
        let reserve = self
            .raft
            .with_state(|state| self.raft.storage().reserve_bytes(state));
        let metrics = self.raft.context().metrics.clone();
        let wal = self.raft.wal().clone();
        let storage = self.raft.storage().clone();
        let poll = move || {
            let change = space.poll(reserve, &metrics, &wal);
            storage.set_disk_reserve(change.now.reserve);
            change
        };
        let polled = self
            .raft
            .context()
            .tasks
            .spawn_blocking("disk-space", poll)
            .await;
        // The task fails only after a panic, or when the runtime shuts down.
        polled.unwrap_or_else(|_| SpaceChange {
            before: self.local_space(),
            now: self.local_space(),
        })
    }

    /// Whether writes or a snapshot are refused, or soon will be unless the log is purged.
    fn needs_space(&self, space: DiskSpace) -> bool {
        let usable = space
            .free
            .saturating_add(self.raft.wal().preallocated_bytes());
        let margin = self
            .space
            .segment_size_bytes
            .saturating_mul(PURGE_MARGIN_SEGMENTS);
        space.level != SpaceLevel::Enough
            || usable < space.reserve.saturating_add(margin)
            || matches!(
                self.raft.blocked_apply(),
                Some(BlockedApply::Snapshot { .. })
            )
    }

    /// Creates a snapshot of what was applied since the last one, so that its entries can be
    /// purged. `last`: when the previous one was made.
    async fn snapshot_to_free_space(&self, last: &mut Option<Instant>) {
        let bytes = self.raft.bytes_since_snapshot();
        let is_due = last.is_none_or(|last| last.elapsed() >= LOW_SPACE_SNAPSHOT_INTERVAL);
        let status = self.raft.status();
        if bytes >= self.space.segment_size_bytes || (status.applied > status.snapshot && is_due) {
            *last = Some(Instant::now());
            self.raft.trigger_snapshot().await;
        }
    }

    /// Purges log entries that a snapshot covers. `purged_upto` is the end of the previous purge.
    async fn purge(&self, space: DiskSpace, purged_upto: &mut Option<Index>) {
        let first = self.raft.wal().bounds().first;
        let Some(upto) = self.last_purgeable_index(space) else {
            return;
        };
        let is_in_log = first.is_some_and(|first| first <= upto);
        if is_in_log && *purged_upto < Some(upto) {
            *purged_upto = Some(upto);
            self.raft.purge_log(upto).await;
        }
    }

    /// The last entry that may be purged. On a disk that is low on space, that is the last entry of
    /// the snapshot. Otherwise the newest entries stay, for followers that are behind, and so do
    /// those that a follower needs after a snapshot.
    fn last_purgeable_index(&self, space: DiskSpace) -> Option<Index> {
        let snapshot = self.raft.status().snapshot?;
        if space.level != SpaceLevel::Enough {
            return Some(snapshot);
        }
        let keep_bytes = if self.needs_space(space) {
            0
        } else {
            self.space.keep_bytes
        };
        let upto = self.raft.wal().entry_before(snapshot, keep_bytes)?;
        let now = self.raft.context().os.clock.monotonic();
        let has_ample_space = space.free / 2 >= space.enough;
        Some(
            self.raft
                .followers()
                .purge_limit(upto, now, has_ample_space),
        )
    }

    /// Recomputes the write capacity from the space on all disks.
    fn update_write_capacity(&self) {
        let status = self.raft.status();
        let own_space = self.local_space();
        let low_space_voters = self.low_space_voters(&status);
        let own = Headroom::of_own_disk(own_space);
        let headroom = match self.quorum_headroom(own) {
            Some(of_quorum) if status.role == Role::Leader => of_quorum,
            _ => own,
        };
        let capacity = WriteCapacity {
            level: headroom.level,
            low_space_voters: low_space_voters.into(),
        };
        let before = self
            .space
            .replace_write_capacity(capacity.clone(), headroom.spare_bytes);

        // A shortage on this node's own disk is logged by `log_new_level`.
        let accepted_writes = before.level == SpaceLevel::Enough;
        let accepts_writes = capacity.level == SpaceLevel::Enough;
        if own.level == SpaceLevel::Enough && accepted_writes != accepts_writes {
            log_quorum_capacity(&capacity);
        }
    }

    fn low_space_voters(&self, status: &Status) -> Vec<(NodeName, DiskSpace)> {
        let mut voters = Vec::new();
        for voter in status.members.iter().filter(|member| member.is_voter) {
            if let Some(space) = self.member_space(voter.node)
                && space.level != SpaceLevel::Enough
            {
                voters.push((voter.name.clone(), space));
            }
        }
        voters
    }

    /// The headroom that this node and a majority of the voters have. While the voters change, that
    /// is the smaller one of the two sets. `None` if no voters are known.
    fn quorum_headroom(&self, own: Headroom) -> Option<Headroom> {
        let me = self.raft.context().me.node;
        let voter_sets = self.raft.voter_sets().into_iter();
        voter_sets
            .map(|voters| {
                let others = voters.into_iter().filter(|node| *node != me);
                quorum_space(own, others.map(|node| self.peer_headroom(node)).collect())
            })
            .min()
    }

    /// The headroom of another voter. `None` if it does not respond.
    fn peer_headroom(&self, node: RaftId) -> Option<Headroom> {
        let silence = self.raft.since_last_contact(node)?;
        if silence >= self.raft.leader_lease() {
            return None;
        }
        // A voter that was not asked yet is not known to be low on space.
        let space = self.member_space(node);
        Some(space.map_or(Headroom::UNLIMITED, Headroom::of_peer_disk))
    }
}

/// Whether a follower may refuse this entry for lack of space: it is a write that does not raise
/// the cutoff.
fn is_refusable(entry: &Entry) -> bool {
    is_write(entry) && !raises_cutoff(entry)
}

fn raises_cutoff(entry: &Entry) -> bool {
    entry
        .content()
        .is_ok_and(|content| content.command().is_some_and(Command::raises_cutoff))
}

fn log_quorum_capacity(now: &WriteCapacity) {
    let short: Vec<&str> = now
        .low_space_voters
        .iter()
        .map(|(name, _)| name.as_str())
        .collect();
    if now.level == SpaceLevel::Enough {
        tracing::info!(
            event = "majority_space_recovered",
            "a majority of the voters has enough space again: writes are accepted"
        );
    } else {
        tracing::warn!(
            event = "majority_short",
            short = short.join(", "),
            "no majority of the voters has enough space: writes are refused until one has"
        );
    }
}

fn log_new_level(now: DiskSpace) {
    let free_bytes = now.free;
    let reserve_bytes = now.reserve;
    match now.level {
        SpaceLevel::Enough => tracing::info!(
            event = "disk_space_recovered",
            free_bytes,
            reserve_bytes,
            "the disk has enough space again: writes are accepted"
        ),
        SpaceLevel::Deletes => tracing::warn!(
            event = "disk_short",
            free_bytes,
            reserve_bytes,
            missing_bytes = now.bytes_to_free(),
            "the disk is low on space: only deletes are accepted until there is enough space \
             again"
        ),
        SpaceLevel::Reserve => tracing::error!(
            event = "disk_full",
            free_bytes,
            reserve_bytes,
            missing_bytes = now.bytes_to_free(),
            "the disk is almost full: writes are refused until there is enough space again"
        ),
    }
}
