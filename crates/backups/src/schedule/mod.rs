//! Continuous backup: the leader uploads its committed entries, and now and then a full backup.
//!
//! Each node checks the folder when it starts, so that a mistake shows before it leads. All calls to
//! the folder run on other threads, and nothing else waits for them.

pub(crate) mod prune;
mod survey;
mod task;
mod writer;

use std::convert::Infallible;
use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_config::{Config, Location};
use bitacora_consensus::{Consensus, Role};
use bitacora_os::{Os, lock};
use bitacora_state::StateView;
use bitacora_tasks::{OnError, StopToken, TaskFailure, Tasks};
use bitacora_telemetry::Metrics;
use bitacora_types::Index;
use tokio::time::timeout;

use self::survey::{Survey, Tip};
use self::task::Task;
use self::writer::{End, Writer};
use crate::{Error, Folder};

/// What to do if a backup that was just taken is not valid.
pub const CORRUPT_BACKUP_ADVICE: &str = "The memory or the disk of this node may be faulty: take a \
                                         backup from another node, and run bitacora doctor";
/// A leader that stops has this time for its last entries.
const LAST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);
const LAG_INTERVAL: Duration = Duration::from_secs(1);
/// Beside its reserve, a node needs room for this many files of its log.
const RESERVED_LOG_SEGMENTS: u64 = 4;

/// The state of the schedule on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// Why the last upload, or the check of the folder, has failed.
    pub error: Option<String>,
    /// What needs an operator, although the uploads work.
    pub warning: Option<String>,
    /// On the leader: the index that a restore would at least reach.
    pub saved: Option<Index>,
    /// On the leader: the age of the oldest entry that a restore would lack, or zero.
    pub lag: Option<Duration>,
}

/// What the leader knows about a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Saved {
    /// It has not listed the folder since it has begun to lead, at this time.
    Unknown {
        since_unix_ms: u64,
    },
    Nothing,
    Upto(Index),
}

#[derive(Default)]
struct Shared {
    error: Option<String>,
    warning: Option<String>,
    /// `None` unless this node leads.
    saved: Option<Saved>,
    lag: Option<Duration>,
    /// Where the segments have ended when this node has last led. A node that stops has no time to
    /// download the last one again.
    tip: Option<Tip>,
}

/// The backups of one node. Clones share state.
#[derive(Clone)]
pub struct Schedule(Arc<Inner>);

struct Inner {
    dir: Location,
    interval: Duration,
    kept: usize,
    log_segment_bytes: u64,
    cluster_id: String,
    consensus: Consensus,
    os: Os,
    tasks: Tasks,
    metrics: Arc<Metrics>,
    shared: Mutex<Shared>,
}

#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Folder(#[from] Error),
    #[error("{0}. {CORRUPT_BACKUP_ADVICE}")]
    Invalid(Error),
    #[error(
        "the state of this node is corrupt, or differs from that of others. Run bitacora doctor"
    )]
    Suspect,
    #[error(transparent)]
    Thread(#[from] TaskFailure),
    /// The next leader continues.
    #[error("this node no longer leads a majority")]
    Deposed,
}

impl Schedule {
    /// Starts to write backups whenever this node leads. `None` without `backup_dir`.
    pub fn start(
        config: &Config,
        consensus: &Consensus,
        os: &Os,
        tasks: &Tasks,
        metrics: &Arc<Metrics>,
    ) -> Option<Self> {
        let schedule = Self(Arc::new(Inner {
            dir: config.backups.dir.clone()?,
            interval: config.backups.interval,
            kept: usize::try_from(config.backups.kept).unwrap_or(usize::MAX),
            log_segment_bytes: config.log.segment_size_bytes,
            cluster_id: consensus.cluster.identity().cluster.to_string(),
            consensus: consensus.clone(),
            os: os.clone(),
            tasks: tasks.clone(),
            metrics: metrics.clone(),
            shared: Mutex::default(),
        }));
        metrics
            .state
            .backup_interval
            .set(config.backups.interval.as_secs());
        tasks.spawn("backups", OnError::Log, Task::new(schedule.clone()).run());
        tasks.spawn("backup-lag", OnError::Log, schedule.clone().measure_lag());
        Some(schedule)
    }

    pub fn status(&self) -> BackupStatus {
        let shared = lock(&self.0.shared);
        let saved = match shared.saved {
            Some(Saved::Upto(index)) => Some(index),
            Some(Saved::Unknown { .. } | Saved::Nothing) | None => None,
        };
        BackupStatus {
            error: shared.error.clone(),
            warning: shared.warning.clone(),
            saved,
            lag: shared.lag,
        }
    }

    /// For a node that stops, and has led: uploads the applied entries that the folder lacks. The other
    /// nodes may be stopping too.
    pub async fn save_last_entries(&self) {
        // The tasks of the node have been told to stop already.
        let tasks = Tasks::new();
        let stop = tasks.stop_token();
        let schedule = self.clone();
        let upload = tasks.spawn_blocking("backup-last", move || schedule.append_once(&stop));
        match timeout(LAST_UPLOAD_TIMEOUT, upload).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(error))) => self.log_unsaved(&error),
            Ok(Err(failure)) => self.log_unsaved(&failure),
            Err(elapsed) => self.log_unsaved(&elapsed),
        }
        tasks.shutdown(Duration::ZERO).await;
    }

    fn append_once(&self, stop: &StopToken) -> Result<(), Error> {
        let folder = self.open_folder(stop)?;
        let survey = Survey::take(&folder, &self.0.cluster_id, self.now_unix_ms())?;
        let raft = &self.0.consensus.raft;
        let cluster_id = self.0.cluster_id.clone();
        let known = lock(&self.0.shared).tip.clone();
        // Its view may lack entries in the folder. Then the continuity is not proved, and nothing happens.
        let mut writer = Writer::new(folder, raft.clone(), cluster_id, survey, known.as_ref());
        self.end_of(&raft.view())
            .map_or(Ok(()), |end| writer.append(end))
    }

    fn log_unsaved(&self, error: &dyn Display) {
        tracing::warn!(event = "backup_failed", dir = %self.0.dir, %error, "the last entries may not be saved");
    }

    fn open_folder(&self, stop: &StopToken) -> Result<Folder, Error> {
        let Inner {
            dir,
            os,
            consensus,
            log_segment_bytes,
            ..
        } = &*self.0;
        let reserve_bytes = consensus.disks.local_space().enough.saturating_mul(2);
        let log_bytes = log_segment_bytes.saturating_mul(RESERVED_LOG_SEGMENTS);
        Folder::create(dir, os, stop, reserve_bytes.saturating_add(log_bytes))
    }

    fn end_of(&self, view: &StateView) -> Option<End> {
        let is_suspect = self.0.consensus.raft.divergence().is_suspect();
        Some(End {
            position: view.applied()?,
            hash: (!is_suspect).then(|| view.hash()),
        })
    }

    fn leads(&self) -> bool {
        self.0.consensus.raft.status().role == Role::Leader
    }

    fn now_unix_ms(&self) -> u64 {
        self.0.os.clock.wall_unix_ms()
    }

    /// Has a task of its own, because the lag matters most while an upload hangs.
    async fn measure_lag(self) -> Result<(), Infallible> {
        let stop = self.0.tasks.stop_token();
        // The time of the oldest unsaved entry. Finding it may read a table.
        let mut known: Option<(Saved, u64)> = None;
        while stop.sleep(LAG_INTERVAL).await {
            let saved = if self.leads() {
                lock(&self.0.shared).saved
            } else {
                None
            };
            if known.map(|(saved, _)| saved) != saved {
                known = None;
            }
            if let (Some(saved), None) = (saved, known) {
                known = self
                    .oldest_unsaved_unix_ms(saved)
                    .await
                    .map(|unix_ms| (saved, unix_ms));
            }
            self.publish_lag(saved, known.map(|(_, unix_ms)| unix_ms));
        }
        Ok(())
    }

    /// `None` if all entries are saved.
    async fn oldest_unsaved_unix_ms(&self, saved: Saved) -> Option<u64> {
        let view = self.0.consensus.raft.view().blocking();
        let next = match saved {
            Saved::Unknown { since_unix_ms } => return Some(since_unix_ms),
            Saved::Nothing => Index::default(),
            Saved::Upto(index) => index.next(),
        };
        if next >= view.next_index() {
            return None;
        }
        // The record may be removed or damaged. Then the history begins at about its time.
        let find = move || {
            view.record_unix_ms(next)
                .ok()
                .flatten()
                .or(view.history_start_unix_ms())
        };
        let found = self.0.tasks.spawn_blocking("backup-lag", find).await;
        Some(found.ok().flatten().unwrap_or_else(|| self.now_unix_ms()))
    }

    fn publish_lag(&self, saved: Option<Saved>, oldest_unsaved_unix_ms: Option<u64>) {
        let now = self.now_unix_ms();
        let complete_unix_ms = oldest_unsaved_unix_ms.unwrap_or(now).min(now);
        let lag = Duration::from_millis(now - complete_unix_ms);
        let metrics = &self.0.metrics.state;
        metrics.backup_lag.set(lag.as_secs());
        if let Some(Saved::Upto(_)) = saved
            && !self.0.consensus.raft.divergence().is_suspect()
        {
            metrics.backup_timestamp.set_unix_ms(complete_unix_ms);
        }
        lock(&self.0.shared).lag = saved.map(|_| lag);
    }
}
