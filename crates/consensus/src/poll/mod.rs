//! The leader's poll: once a second, it asks each member for its health, its disk space and its
//! links. All that the cluster says about its health comes from these reports.
//!
//! | file | content |
//! |---|---|
//! | `rounds` | the leader's side |
//! | `links` | a follower's test of its links to the other followers |
//! | `clocks` | the wall clocks that a poll and its report carry |

mod clocks;
mod links;
mod rounds;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_api_types::{ErasureProgress, NodeHealth};
use bitacora_os::lock;
use bitacora_state::command::Cutoffs;
use bitacora_types::{Index, RaftId};
use tokio::sync::{Notify, watch};

use self::clocks::PolledClock;
use self::links::LinkTests;
use crate::control::{Poll, PollReport};
use crate::disk_space::DiskSpaceMonitor;
use crate::followers::{DeclaredTokens, HistoryLimits};
use crate::log_cleaning::LogCleaning;
use crate::raft::Raft;
use crate::status::Status;

/// The time between two rounds that nobody has requested.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Polls the other members while this node leads, and responds to polls otherwise. Clones share
/// state.
#[derive(Clone)]
pub struct Poller {
    raft: Raft,
    disks: DiskSpaceMonitor,
    log_cleaning: LogCleaning,
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    round_requested: Notify,
    /// Changes when the poll of a member has ended.
    poll_ended: watch::Sender<()>,
    links: Mutex<LinkTests>,
    /// What this node reports to its leader.
    history_limits: Mutex<Option<HistoryLimits>>,
    declared_tokens: Mutex<Option<Arc<DeclaredTokens>>>,
    erasure: Mutex<Option<ErasureProgress>>,
    polled_clock: Mutex<Option<PolledClock>>,
    /// This node's `backup_dir`, if it knows that a majority shares that folder.
    shared_backup_dir: Mutex<Option<String>>,
    /// The same, from the last other member that has said so.
    announced_backup_dir: Mutex<Option<String>>,
}

impl Poller {
    pub(crate) fn new(raft: Raft, disks: DiskSpaceMonitor, log_cleaning: LogCleaning) -> Self {
        Self {
            raft,
            disks,
            log_cleaning,
            inner: Arc::default(),
        }
    }

    pub(crate) fn set_history_limits(&self, limits: HistoryLimits) {
        *lock(&self.inner.history_limits) = Some(limits);
    }

    /// Sets how far this node's files follow the erasures.
    pub fn set_erasure_progress(&self, progress: ErasureProgress) {
        *lock(&self.inner.erasure) = Some(progress);
    }

    /// How far the files of a member follow the erasures. Only a leader knows that of the others.
    pub fn erasure_progress(&self, node: RaftId) -> Option<ErasureProgress> {
        if node == self.raft.context().me.node {
            lock(&self.inner.erasure).clone()
        } else {
            self.raft.followers().erasure_progress(node)
        }
    }

    /// Sets what this node's credentials file declares.
    pub fn set_declared_tokens(&self, tokens: DeclaredTokens) {
        *lock(&self.inner.declared_tokens) = Some(Arc::new(tokens));
    }

    /// The declarations of those voters that are known to have a credentials file. Only a leader
    /// knows those of the others.
    pub fn voter_declarations(&self, status: &Status) -> Vec<Arc<DeclaredTokens>> {
        let me = self.raft.context().me.node;
        let declarations = |node| {
            if node == me {
                lock(&self.inner.declared_tokens).clone()
            } else {
                self.raft.followers().declared_tokens(node)
            }
        };
        let voters = status.members.iter().filter(|member| member.is_voter);
        voters
            .filter_map(|voter| declarations(voter.node))
            .collect()
    }

    /// From now on, the polls of this node and its reports say that the folder at `dir` is shared.
    pub fn set_shared_backup_dir(&self, dir: String) {
        *lock(&self.inner.shared_backup_dir) = Some(dir);
    }

    /// What another member has last passed to [`Self::set_shared_backup_dir`].
    pub fn announced_backup_dir(&self) -> Option<String> {
        lock(&self.inner.announced_backup_dir).clone()
    }

    fn record_announcement(&self, shared_backup_dir: Option<String>) {
        if shared_backup_dir.is_some() {
            *lock(&self.inner.announced_backup_dir) = shared_backup_dir;
        }
    }

    /// Whether a leader has polled this node since its start.
    pub fn was_polled(&self) -> bool {
        lock(&self.inner.polled_clock).is_some()
    }

    /// Responds to the poll of a leader.
    pub(crate) fn handle_poll(&self, poll: &Poll, health: NodeHealth) -> PollReport {
        self.record_announcement(poll.shared_backup_dir.clone());
        let received = self.raft.context().os.clock.monotonic();
        *lock(&self.inner.polled_clock) = poll.clock.map(|clock| PolledClock { clock, received });
        let records = Cutoffs::of_records(Index::new(poll.records_cutoff));
        let cutoffs = Cutoffs::all(Index::new(poll.cutoff)).max(records);
        self.disks.adopt_cutoffs_if_short(cutoffs);
        self.log_cleaning.set_released_by_leader(poll.released);
        PollReport {
            awaited: self.log_cleaning.awaited(),
            erasure: lock(&self.inner.erasure).clone(),
            disk: self.disks.local_space(),
            health,
            links: self.test_links(&poll.peers),
            history_limits: *lock(&self.inner.history_limits),
            declared_tokens: lock(&self.inner.declared_tokens).as_deref().cloned(),
            shared_backup_dir: lock(&self.inner.shared_backup_dir).clone(),
            wall_unix_ms: Some(self.raft.context().os.clock.wall_unix_ms()),
        }
    }
}
