//! Takes erased, discarded and expired values out of the files of the log
//! (`docs/adr/0056-deleted-keys-and-erased-bytes.md`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::disk::Disk;
use bitacora_os::lock;
use bitacora_state::StateView;
use bitacora_tables::Storage;
use bitacora_tasks::OnError;
use bitacora_types::{Index, RaftId};
use bitacora_wal::{OldFiles, Rotation};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::identity::{IdentityError, load_checksummed_line, save_checksummed_line};
use crate::raft::Raft;
use crate::status::Role;

/// The file in the data directory that has the raft id, and the index from which its log is clean.
const CLEAN_FILE: &str = "clean";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// For this long, the log stays for the backup folder and for followers that lack a part of it.
pub const CLEANING_DEADLINE: Duration = Duration::from_mins(1);
/// The same if only the retention asks for it, which is not worth a gap in the backups so soon.
const ROUTINE_DEADLINE: Duration = Duration::from_hours(24);
/// The pause after a rotation that did not fit on the disk.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The pause between two requests for a snapshot.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(1);

/// The cleaning of this node's log. Clones share state.
#[derive(Clone)]
pub struct LogCleaning {
    raft: Raft,
    has_backups: bool,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    /// No file of the log has bytes of an earlier entry.
    clean_from: Index,
    /// The last entry of the files that wait for their removal.
    awaited: Option<Index>,
    /// The last entry that this node has saved to the backup folder.
    saved: Option<Index>,
    /// What a leader has last said of [`LogCleaning::released`].
    released_by_leader: Option<Index>,
}

/// The log must have no entry before this index.
fn required_start(state: &StateView) -> Index {
    state
        .erasures_end()
        .max(state.cutoffs().spared.last_changes)
}

impl LogCleaning {
    pub(crate) fn new(raft: Raft, has_backups: bool) -> Self {
        Self {
            raft,
            has_backups,
            progress: Arc::default(),
        }
    }

    /// Whether no table, checkpoint or file of the log has a value that was erased before this
    /// index. `None` until that is true of all erasures that this node has applied.
    pub fn erased_end(&self) -> Option<Index> {
        let clean_from = lock(&self.progress).clean_from;
        let storage = self.raft.storage();
        self.raft.with_state(|state| {
            let end = state.erasures_end();
            (end <= clean_from && storage.is_erased(state)).then_some(end)
        })
    }

    /// Notes that the backup folder has the entries up to this one.
    pub fn set_saved(&self, last: Index) {
        lock(&self.progress).saved = Some(last);
    }

    /// On the leader: the last entry that a member wants to remove from its log.
    pub fn awaited_by_any(&self) -> Option<Index> {
        self.awaited().max(self.raft.followers().awaited_entry())
    }

    pub(crate) fn awaited(&self) -> Option<Index> {
        lock(&self.progress).awaited
    }

    pub(crate) fn set_released_by_leader(&self, last: Option<Index>) {
        lock(&self.progress).released_by_leader = last;
    }

    /// The last entry that the backup folder and all followers that respond have.
    pub(crate) fn released(&self) -> Option<Index> {
        let raft = &self.raft;
        let status = raft.status();
        if status.role != Role::Leader {
            return lock(&self.progress).released_by_leader;
        }
        let mut released = status.applied;
        if self.has_backups {
            released = released.min(lock(&self.progress).saved);
        }
        let matched = raft.match_indexes();
        for member in status.members.iter() {
            let silence = raft.since_last_contact(member.node);
            let responds = silence.is_some_and(|silence| silence < raft.leader_lease());
            if responds && member.node != raft.context().me.node {
                released = released.min(matched.get(&member.node).copied());
            }
        }
        released
    }

    pub(crate) fn spawn(&self, data_dir: PathBuf) {
        let tasks = &self.raft.context().tasks;
        tasks.spawn_until_stopped(
            "log-cleaning",
            OnError::StopNode,
            self.clone().run(data_dir),
        );
    }

    /// Cancel-safe: a cleaning that is not recorded is repeated after the next start.
    async fn run(self, data_dir: PathBuf) -> io::Result<()> {
        let context = self.raft.context();
        let node = context.me.node;
        let disk = context.os.disk.clone();
        let dir = data_dir.clone();
        let load = move || load_clean_from(&*disk, &dir, node);
        let loaded = context.tasks.spawn_blocking("log-cleaning", load).await;
        let mut clean_from = loaded.map_err(io::Error::other)?;

        let mut applied = self.raft.watch_applied();
        loop {
            lock(&self.progress).clean_from = clean_from;
            while self.raft.with_state(required_start) <= clean_from {
                if applied.changed().await.is_err() {
                    return Ok(());
                }
                sleep(POLL_INTERVAL).await;
            }
            let Some(cleaned) = self.clean().await else {
                sleep(RETRY_PAUSE).await;
                continue;
            };
            clean_from = cleaned;
            let disk = context.os.disk.clone();
            let dir = data_dir.clone();
            let save = move |_: &Storage| store_clean_from(&*disk, &dir, node, cleaned);
            // On a full disk the older index stays, and the next start cleans again.
            self.raft.write_storage("log-cleaning", save).await?;
        }
    }

    /// Removes all files of the log, and returns the index from which it is clean then. `None` if
    /// it cannot begin a new file now.
    async fn clean(&self) -> Option<Index> {
        // Not the end of the log: a later leader may replace entries that are not committed, and
        // then they are in the new file.
        let clean_from = self.raft.with_state(StateView::next_index);
        let rotation = self.rotate().await?;
        let started = Instant::now();
        let mut next_snapshot = Instant::now();
        loop {
            let old_files = self.raft.wal().old_files(rotation);
            let OldFiles::Remain { last } = old_files else {
                lock(&self.progress).awaited = None;
                return (old_files == OldFiles::Removed).then_some(clean_from);
            };
            lock(&self.progress).awaited = last;
            let status = self.raft.status();
            if status.snapshot < last {
                if status.applied >= last && Instant::now() >= next_snapshot {
                    next_snapshot = Instant::now() + SNAPSHOT_PAUSE;
                    self.raft.trigger_snapshot().await;
                }
            } else if let Some(last) = last
                && self.may_purge(last, started)
            {
                self.raft.purge_log(last).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn rotate(&self) -> Option<Rotation> {
        let (sender, done) = oneshot::channel();
        let notify = Box::new(move |result| drop(sender.send(result)));
        // A log that has failed stops the node by itself.
        let rotation = self.raft.wal().rotate(notify).ok()?;
        done.await.ok()?.ok()?;
        Some(rotation)
    }

    fn may_purge(&self, last: Index, started: Instant) -> bool {
        let purged_end = |state: &StateView| state.erasures_end().max(state.discarded_before());
        let clean_from = lock(&self.progress).clean_from;
        let deadline = if self.raft.with_state(purged_end) > clean_from {
            CLEANING_DEADLINE
        } else {
            ROUTINE_DEADLINE
        };
        let is_released = self.released() >= Some(last) || started.elapsed() >= deadline;
        // Otherwise frequent cleanings could keep a follower from ever catching up after a snapshot.
        let followers = self.raft.followers();
        is_released && followers.purge_limit(last, self.raft.now(), true) == last
    }
}

/// A missing or corrupt file, or that of an earlier raft id, means that nothing is known. Blocks.
fn load_clean_from(disk: &dyn Disk, data_dir: &Path, node: RaftId) -> Index {
    let line = load_checksummed_line(disk, data_dir, CLEAN_FILE).unwrap_or_default();
    let index = line.and_then(|line| line.strip_prefix(&format!("{node} "))?.parse().ok());
    Index::new(index.unwrap_or_default())
}

/// Durably writes [`CLEAN_FILE`]. Blocks.
fn store_clean_from(disk: &dyn Disk, dir: &Path, node: RaftId, index: Index) -> io::Result<()> {
    save_checksummed_line(disk, dir, CLEAN_FILE, &format!("{node} {index}"))
        .map_err(IdentityError::into_io)
}
