//! Disk space: how much the voters have, what a leader may accept with it, and which log entries
//! are purged.
//!
//! A node checks its own disk five times a second. A leader asks the other voters once a second.
//! Low-space restrictions are lifted automatically once there is enough space.
//!
//! # Invariants
//! - A leader does not count on a voter that is low on space. A follower that is low on space refuses writes that do not fit into its existing log files. If these files were full, it
//!   could not even store a vote.

mod space;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_config::LogConfig;
use bitacora_peer::{Refusal, RefusalReason};
use bitacora_tasks::OnError;
use bitacora_types::{Index, RaftId, whole_ms};
use futures_util::future::join_all;
use tokio::time::Instant;

pub use self::space::WriteCapacity;

use self::space::{Space, intake};
use super::control::{ControlRequest, ControlResponse, ask};
use super::followers::{DiskSpace, SpaceLevel};
use super::raft::error::StartError;
use super::raft::{Entry, Raft, is_write};
use super::status::Role;

/// Interval between two checks of this node's disk.
const LOOK: Duration = Duration::from_millis(200);
/// How often a node that is low on space creates a snapshot, so that its log can be deleted.
const SNAPSHOT_EVERY: Duration = Duration::from_secs(10);
/// How often a leader asks the other voters for their disk space.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// Recent changes are part of each snapshot. They may use the free space divided by this.
const CHANGES_PART: u64 = 8;
/// Bytes of its last log file that a follower keeps for votes.
const KEPT_FOR_VOTES: u64 = 256 << 10;

/// The disk space of this node and of the other voters. Clones share state.
#[derive(Clone)]
pub struct Disks {
    raft: Raft,
    space: Arc<Space>,
}

impl Disks {
    pub(super) fn new(raft: Raft, data_dir: PathBuf, log: &LogConfig) -> Self {
        let context = raft.context();
        let space = Space::new(context.os.disk.clone(), data_dir, log, context.health.clone());
        Self { raft, space: Arc::new(space) }
    }

    /// The space on this node's disk.
    pub fn own(&self) -> DiskSpace {
        self.space.now()
    }

    /// What this leader may accept, given its disk and those of the others.
    pub fn intake(&self) -> WriteCapacity {
        self.space.intake()
    }

    /// The space on a member's disk. `None`: not reported to this leader yet.
    pub(super) fn of(&self, node: RaftId) -> Option<DiskSpace> {
        let is_me = node == self.raft.context().me.node;
        if is_me { Some(self.own()) } else { self.raft.followers().disk_of(node) }
    }

    /// See [`Space::lacks_file_for`].
    pub(crate) fn lacks_file_for(&self, bytes: u64) -> Option<DiskSpace> {
        self.space.lacks_file_for(bytes)
    }

    /// Refuses entries from a leader if they have writes that do not fit on this node's disk. The
    /// leader sends them again.
    pub(crate) fn check_room_for_entries(
        &self,
        entries: &[Entry],
        bytes: u64,
    ) -> Result<(), Refusal> {
        let space = &self.space;
        let (now, log) = (space.now(), self.raft.wal().room());
        let wanted = bytes.saturating_add(KEPT_FOR_VOTES.min(space.segment / 4));
        let has_writes = || entries.iter().any(is_write);
        let lacks_file = space.lacks_file_for(bytes);
        let fits = lacks_file.is_none() && (now.room != SpaceLevel::Reserve || log >= wanted);
        if fits || !has_writes() {
            if !entries.is_empty() {
                space.refused.store(0, Ordering::Relaxed);
            }
            return Ok(());
        }
        let missing_bytes = lacks_file.unwrap_or(now).missing();
        let why = format!("the disk is full: {missing_bytes} more bytes are needed");
        let refused = bytes.saturating_add(space.segment);
        if space.refused.swap(refused, Ordering::Relaxed) == 0 {
            tracing::error!(
                event = "entries_refused",
                missing_bytes,
                "the disk is full: this follower accepts no entries until there is space again"
            );
        }
        Err(Refusal::new(RefusalReason::NotReady, why))
    }

    /// Checks the disk for the first time, and starts to check it regularly.
    pub(super) async fn watch(&self) {
        self.look_at_disk().await;
        self.ask_others();
        let this = self.clone();
        let stop = self.raft.context().tasks.stop();
        let keep = async move {
            let (mut snapshot, mut purged) = (None, None);
            while !stop.is_requested() {
                let (before, now) = this.look_at_disk().await;
                if before.room != now.room {
                    narrate(before, now);
                }
                this.raft.limit_changes(now.free / CHANGES_PART);
                this.weigh();
                if now.room == SpaceLevel::Enough {
                    snapshot = None;
                } else {
                    this.make_room(&mut snapshot).await;
                }
                this.purge(now, &mut purged).await;
                stop.pause(LOOK).await;
            }
            Ok::<(), StartError>(())
        };
        self.raft.context().tasks.spawn("disk-space", OnError::StopNode, keep);
    }

    async fn look_at_disk(&self) -> (DiskSpace, DiskSpace) {
        let (space, view) = (self.space.clone(), self.raft.view());
        let metrics = self.raft.context().metrics.clone();
        let wal = self.raft.wal().clone();
        let look = move || space.look(&view, &metrics, &wal);
        let looked = self.raft.context().tasks.spawn_blocking("disk-space", look).await;
        looked.unwrap_or_else(|_| (self.own(), self.own()))
    }

    /// Creates a snapshot of what was applied since the last one, so that its entries can be purged.
    /// `last`: when the previous one was made.
    async fn make_room(&self, last: &mut Option<Instant>) {
        let bytes = self.raft.bytes_since_snapshot();
        let is_due = last.is_none_or(|last| last.elapsed() >= SNAPSHOT_EVERY);
        let status = self.raft.status();
        if bytes >= self.space.segment || (status.applied > status.snapshot && is_due) {
            *last = Some(Instant::now());
            self.raft.make_snapshot().await;
        }
    }

    /// Purges log entries that a snapshot covers. On a disk that is low on space: all of them.
    /// Otherwise the newest ones stay, for followers that are behind, and those that a follower
    /// needs after a snapshot.
    ///
    /// openraft's own rule for purging is off: a purge may have to wait for a follower that reads
    /// the entries, and meanwhile openraft's rule would cancel it.
    async fn purge(&self, space: DiskSpace, purged: &mut Option<Index>) {
        let first = self.raft.wal().bounds().first;
        let snapshot = self.raft.status().snapshot;
        let upto = match space.room {
            SpaceLevel::Enough => snapshot.and_then(|snapshot| {
                let upto = Index::new(snapshot.get().checked_sub(self.space.kept_entries)?);
                let now = self.raft.context().os.clock.monotonic();
                let has_much = space.free / 2 >= space.enough;
                Some(self.raft.followers().needless(upto, now, has_much))
            }),
            SpaceLevel::Deletes | SpaceLevel::Reserve => snapshot,
        };
        if let (Some(upto), Some(first)) = (upto, first)
            && first <= upto
            && *purged < Some(upto)
        {
            *purged = Some(upto);
            self.raft.purge(upto).await;
        }
    }

    /// Spawns the task that polls the other voters while this node leads.
    fn ask_others(&self) {
        let this = self.clone();
        let stop = self.raft.context().tasks.stop();
        let ask = async move {
            while !stop.is_requested() {
                this.ask_each().await;
                stop.pause(ASK_EVERY).await;
            }
            Ok::<(), StartError>(())
        };
        self.raft.context().tasks.spawn("disk-space-others", OnError::StopNode, ask);
    }

    /// If a member does not respond, its last reported disk space still counts: a hung node's disk
    /// has not grown. But it may restart with an older binary.
    async fn ask_each(&self) {
        let status = self.raft.status();
        if status.role != Role::Leader {
            self.raft.followers().forget_answers();
            return;
        }
        let me = self.raft.context().me.node;
        let others: Vec<_> = status.members.iter().filter(|m| m.node != me).cloned().collect();
        let cluster_id = self.raft.context().me.cluster.to_string();
        let question = ControlRequest::Room { cluster_id };
        let answers =
            others.iter().map(|other| ask(&*self.raft.context().transport, &other.url, &question));
        let answers = join_all(answers).await;
        for (other, answer) in others.iter().zip(answers) {
            // Another node may have this address by now.
            let answer = answer.ok().filter(|it| it.raft_id == Some(other.node.get()));
            let format = answer.as_ref().map(ControlResponse::format);
            let theirs = answer.as_ref().and_then(|it| it.wall_unix_ms);
            let now_ms = whole_ms(self.raft.context().os.clock.monotonic());
            let clock = theirs.map(|theirs| theirs.saturating_sub(now_ms));
            self.raft.followers().told_clock(other.node, clock);
            self.raft.followers().asked(other.node, answer.and_then(|it| it.disk), format);
        }
    }

    /// Recomputes the write capacity from the space on all disks.
    fn weigh(&self) {
        let (status, me) = (self.raft.status(), self.raft.context().me.node);
        let own = self.own();
        let mut short = Vec::new();
        for voter in status.members.iter().filter(|member| member.is_voter) {
            if let Some(space) =
                self.of(voter.node).filter(|space| space.room != SpaceLevel::Enough)
            {
                short.push((voter.name.clone(), space));
            }
        }
        let room_of = |node: RaftId| {
            let answers = self.raft.last_answer(node).is_some_and(|it| it < self.raft.lease());
            // A voter that was not asked yet is not known to be low on space.
            answers.then(|| self.of(node).map_or(SpaceLevel::Enough, |space| space.room))
        };
        // During a change of the voters: for each of the two sets.
        let intakes = self.raft.voter_sets().into_iter().map(|voters| {
            let others = voters.into_iter().filter(|node| *node != me);
            intake(own.room, others.map(room_of).collect())
        });
        let leads = status.role == Role::Leader;
        let room = if leads { intakes.min().unwrap_or(own.room) } else { own.room };
        let now = WriteCapacity { room, short: short.into() };
        let before = self.space.set_intake(now.clone());
        if own.room == SpaceLevel::Enough
            && (before.room == SpaceLevel::Enough) != (room == SpaceLevel::Enough)
        {
            narrate_others(&now);
        }
    }
}

fn narrate_others(now: &WriteCapacity) {
    let short: Vec<&str> = now.short.iter().map(|(name, _)| name.as_str()).collect();
    if now.room == SpaceLevel::Enough {
        tracing::info!(
            event = "majority_has_room",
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

fn narrate(before: DiskSpace, now: DiskSpace) {
    let (free_bytes, reserve_bytes) = (now.free, now.reserve);
    match (before.room, now.room) {
        (_, SpaceLevel::Enough) => tracing::info!(
            event = "disk_has_room",
            free_bytes,
            reserve_bytes,
            "the disk has enough space again: writes are accepted"
        ),
        (_, SpaceLevel::Deletes) => tracing::warn!(
            event = "disk_short",
            free_bytes,
            reserve_bytes,
            missing_bytes = now.missing(),
            "the disk is low on space: only deletes are accepted until there is enough space \
             again"
        ),
        (_, SpaceLevel::Reserve) => tracing::error!(
            event = "disk_full",
            free_bytes,
            reserve_bytes,
            missing_bytes = now.missing(),
            "the disk is almost full: writes are refused until there is enough space again"
        ),
    }
}
