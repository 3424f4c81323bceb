//! Continuous backup: the leader uploads its committed entries, and now and then a full backup.
//!
//! Each node checks the folder when it starts, so that a mistake shows before it leads. All calls
//! to the folder run on other threads, and nothing else waits for them.

mod known_folder;
pub(crate) mod prune;
mod survey;
mod task;
mod writer;

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bitacora_config::{Config, Location};
use bitacora_consensus::archive::StateCopy;
use bitacora_consensus::raft::Raft;
use bitacora_consensus::{Consensus, Role};
use bitacora_os::{Os, lock};
use bitacora_state::StateView;
use bitacora_tasks::{OnError, StopToken, TaskFailure, Tasks};
use bitacora_telemetry::Metrics;
use bitacora_types::{ClusterId, Index, TimelineId};
use tokio::time::timeout;

use self::known_folder::KnownFolder;
use self::task::{Task, write_full};
use self::writer::{UploadEnd, Writer};
use crate::{Access, Backup, Catalog, Content, Error};

const DAY_MS: u64 = 86_400_000;
/// What to do if a backup that was just taken is not valid.
pub const CORRUPT_BACKUP_ADVICE: &str = "The memory or the disk of this node may be faulty: take a \
                                         backup from another node, and run bitacora doctor";
/// How long a leader that stops waits for the upload of its last entries.
const LAST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the lag is measured.
const LAG_INTERVAL: Duration = Duration::from_secs(1);
/// Backups in a directory leave free this multiple of the space that a node needs to accept writes.
const RESERVE_FACTOR: u64 = 2;
/// In addition to that, they leave room for this many files of the log.
const RESERVED_LOG_SEGMENTS: u64 = 4;

/// The state of the schedule on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// Why the last upload, or the check of the folder, has failed.
    pub error: Option<String>,
    /// What needs an operator, although the uploads work.
    pub warning: Option<String>,
    /// On the leader: why a restore would refuse the folder, or take another cluster.
    pub conflict: Option<String>,
    /// The timeline to which this node saves as the leader.
    pub timeline: Option<TimelineId>,
    /// The id of the key that encrypts.
    pub key_id: Option<String>,
    /// On the leader: the index that a restore of its timeline would at least reach.
    pub saved: Option<Index>,
    /// On the leader: the age of the oldest entry that a restore would lack, or zero.
    pub lag: Option<Duration>,
}

/// How far a restore would get, as far as the leader knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Saved {
    /// The node has led since this time, and its first listing of the folder is under way.
    Unknown { since_unix_ms: u64 },
    /// No verified full backup is known from which a restore of this cluster would begin.
    Nothing,
    /// A restore would reach at least this index.
    Upto(Index),
}

/// The results of the background tasks, for [`Schedule::status`].
#[derive(Default)]
struct Shared {
    error: Option<String>,
    warning: Option<String>,
    /// `None` unless this node leads.
    saved: Option<Saved>,
    lag: Option<Duration>,
    conflict: Option<String>,
    timeline: Option<TimelineId>,
    /// The last survey of this leader.
    catalog: Option<Arc<Catalog>>,
}

/// The backups of one node. Clones share state.
#[derive(Clone)]
pub struct Schedule {
    inner: Arc<Inner>,
}

struct Inner {
    dir: Location,
    data_dir: PathBuf,
    /// What the data directory has recorded about `dir`.
    known_folder: Mutex<Option<KnownFolder>>,
    interval: Duration,
    kept: usize,
    log_segment_bytes: u64,
    memory_max_bytes: u64,
    key_file: Option<PathBuf>,
    /// Set when the key file has been read, so that all files of a timeline have one key.
    access: OnceLock<Access>,
    /// Of the last timeline of this node. It is locked during uploads, so never by a task.
    writer: Mutex<Option<Writer>>,
    cluster: ClusterId,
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
    /// The full backup that this node has encoded does not pass the verification.
    #[error("{0}. {CORRUPT_BACKUP_ADVICE}")]
    Invalid(Error),
    #[error(
        "the state of this node is corrupt, or differs from that of others. Run bitacora doctor"
    )]
    Suspect,
    #[error(transparent)]
    Thread(#[from] TaskFailure),
    /// The directory has no space. The second part says what would help.
    #[error("{0}. {1}")]
    NoSpace(Error, String),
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
        let dir = config.backups.dir.clone()?;
        let known_folder = KnownFolder::load(&*os.disk, &config.node.data_dir, &dir);
        let inner = Arc::new(Inner {
            dir,
            data_dir: config.node.data_dir.clone(),
            known_folder: Mutex::new(known_folder),
            interval: config.backups.interval,
            kept: usize::try_from(config.backups.kept).unwrap_or(usize::MAX),
            log_segment_bytes: config.log.segment_size_bytes,
            memory_max_bytes: config.limits.memory_max_bytes,
            key_file: config.backups.key_file.clone(),
            access: OnceLock::new(),
            writer: Mutex::default(),
            cluster: consensus.cluster.identity().cluster,
            consensus: consensus.clone(),
            os: os.clone(),
            tasks: tasks.clone(),
            metrics: metrics.clone(),
            shared: Mutex::default(),
        });
        let schedule = Self { inner };
        schedule.announce_if_shared();
        metrics
            .state
            .backup_interval
            .set(config.backups.interval.as_secs());
        tasks.spawn_until_stopped("backups", OnError::Log, Task::new(schedule.clone()).run());
        tasks.spawn_until_stopped("backup-lag", OnError::Log, schedule.clone().measure_lag());
        Some(schedule)
    }

    pub fn status(&self) -> BackupStatus {
        let shared = lock(&self.inner.shared);
        let saved = match shared.saved {
            Some(Saved::Upto(index)) => Some(index),
            Some(Saved::Unknown { .. } | Saved::Nothing) | None => None,
        };
        BackupStatus {
            error: shared.error.clone(),
            warning: shared.warning.clone(),
            conflict: shared.conflict.clone(),
            timeline: shared.timeline,
            key_id: self.key_id().map(str::to_owned),
            saved,
            lag: shared.lag,
        }
    }

    /// On the leader, after an erasure: how many generations may have the erased values.
    pub fn generations_before_erasure(&self) -> Option<usize> {
        let end = self.raft().with_state(StateView::erasures_end);
        if end == Index::default() {
            return None;
        }
        let shared = lock(&self.inner.shared);
        let catalog = shared.catalog.clone()?;
        let timeline = shared.timeline?;
        drop(shared);
        Some(catalog.generations_before(timeline, end))
    }

    /// Uploads the applied entries that the folder lacks, and a full backup if a restore needs one.
    /// A node that has led calls this when it stops, because the other nodes may be stopping too. A
    /// failure is only logged.
    pub async fn save_last_entries(&self) {
        let Some(timeline) = self.raft().own_timeline() else {
            return;
        };
        // The upload needs its own tasks, because those of the node have been told to stop already.
        let tasks = Tasks::new();
        let stop = tasks.stop_token();
        let schedule = self.clone();
        let save = move || schedule.leave_restorable(timeline, &stop);
        let upload = tasks.spawn_blocking("backup-last", save);
        match timeout(LAST_UPLOAD_TIMEOUT, upload).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(error))) => self.log_unsaved(&error),
            Ok(Err(failure)) => self.log_unsaved(&failure),
            Err(elapsed) => self.log_unsaved(&elapsed),
        }
        tasks.shutdown(Duration::ZERO).await;
    }

    /// Uploads the last entries of a timeline of this node, and records its end. Blocks.
    fn finish(&self, timeline: TimelineId, stop: &StopToken) -> Result<(), Error> {
        let raft = self.raft();
        let Some(end) = UploadEnd::new(raft, &raft.view(), timeline) else {
            return Ok(());
        };
        self.with_writer(timeline, stop, |writer| self.upload_last(writer, end, stop))
    }

    /// Like [`Self::finish`], and writes a full backup if a restore needs one and no later leader
    /// is known. The stop may have interrupted the first one. Blocks.
    fn leave_restorable(&self, timeline: TimelineId, stop: &StopToken) -> Result<(), Error> {
        let Some(copy) = StateCopy::of_running(self.raft()) else {
            return Ok(());
        };
        let Some(end) = UploadEnd::new(self.raft(), &copy.view, timeline) else {
            return Ok(());
        };
        self.with_writer(timeline, stop, |writer| {
            self.upload_last(writer, end, stop)?;
            if end.has_successor() || end.is_suspect() {
                return Ok(());
            }
            writer.survey()?;
            if writer.progress.restores(end) {
                return Ok(());
            }
            let backup = Backup::new(copy, Content::KeysAndHistory, self.now_unix_ms())
                .map_err(|error| Error::io("encode", "a backup", error))?;
            let name = writer.begin_generation(end)?;
            writer.close()?;
            write_full(&writer.folder, &name, backup).map(drop)
        })
    }

    fn upload_last(
        &self,
        writer: &mut Writer,
        end: UploadEnd,
        stop: &StopToken,
    ) -> Result<(), Error> {
        writer.folder = self.open_folder(stop)?;
        if writer.progress.catalog.is_none() {
            writer.survey()?;
        }
        let appended = writer.append(end);
        appended.and(writer.close())
    }

    /// Calls `step` with the writer of a timeline of this node. Blocks.
    fn with_writer<T>(
        &self,
        timeline: TimelineId,
        stop: &StopToken,
        step: impl FnOnce(&mut Writer) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut slot = lock(&self.inner.writer);
        let writer = match slot.take() {
            Some(writer) if writer.timeline == timeline => writer,
            _ => Writer::new(
                self.open_folder(stop)?,
                self.raft().clone(),
                self.own_mark(),
                timeline,
            ),
        };
        step(slot.insert(writer))
    }

    fn log_unsaved(&self, error: &dyn Display) {
        tracing::warn!(event = "backup_failed", dir = %self.inner.dir, %error, "the last entries may not be saved");
    }

    /// The space that backups in a directory leave free.
    fn reserve_bytes(&self) -> u64 {
        let inner = &*self.inner;
        let needed_bytes = inner.consensus.disks.local_space().enough;
        let log_bytes = inner
            .log_segment_bytes
            .saturating_mul(RESERVED_LOG_SEGMENTS);
        needed_bytes
            .saturating_mul(RESERVE_FACTOR)
            .saturating_add(log_bytes)
    }

    fn access_until(&self, stop: &StopToken) -> Result<Access, Error> {
        Ok(Access {
            stop: stop.clone(),
            ..self.access()?.clone()
        })
    }

    fn access(&self) -> Result<&Access, Error> {
        let inner = &*self.inner;
        if let Some(access) = inner.access.get() {
            return Ok(access);
        }
        let stop = inner.tasks.stop_token();
        let access = Access::new(
            &inner.os,
            &stop,
            inner.key_file.as_deref(),
            inner.memory_max_bytes,
        )?;
        Ok(inner.access.get_or_init(|| access))
    }

    fn key_id(&self) -> Option<&str> {
        self.inner.access.get()?.keys.current_id()
    }

    fn raft(&self) -> &Raft {
        &self.inner.consensus.raft
    }

    fn leads(&self) -> bool {
        self.raft().status().role == Role::Leader
    }

    fn now_unix_ms(&self) -> u64 {
        self.inner.os.clock.wall_unix_ms()
    }

    /// Publishes the lag regularly. This is a separate task, because the lag matters most while an
    /// upload hangs.
    ///
    /// Cancel-safe: it only reads, and sets metrics.
    async fn measure_lag(self) {
        // Finding the time of the oldest unsaved entry may read a table, so the time is kept until
        // `saved` changes.
        let mut oldest_unsaved_unix_ms = None;
        let mut previous_saved = None;
        loop {
            tokio::time::sleep(LAG_INTERVAL).await;
            let saved = if self.leads() {
                lock(&self.inner.shared).saved
            } else {
                None
            };
            if saved != previous_saved {
                previous_saved = saved;
                oldest_unsaved_unix_ms = None;
            }
            if oldest_unsaved_unix_ms.is_none()
                && let Some(saved) = saved
            {
                oldest_unsaved_unix_ms = self.oldest_unsaved_unix_ms(saved).await;
            }
            self.publish_lag(saved, oldest_unsaved_unix_ms);
        }
    }

    /// The time of the oldest entry that a restore would lack. `None` if all entries are saved.
    async fn oldest_unsaved_unix_ms(&self, saved: Saved) -> Option<u64> {
        let view = self.raft().view().blocking();
        let next = match saved {
            Saved::Unknown { since_unix_ms } => return Some(since_unix_ms),
            Saved::Nothing => Index::default(),
            Saved::Upto(index) => index.next(),
        };
        if next >= view.next_index() {
            return None;
        }
        let find = move || {
            // The record may be removed or damaged. Then the history begins at about its time.
            let record_unix_ms = view.record_unix_ms(next).ok().flatten();
            record_unix_ms.or(view.history_start_unix_ms())
        };
        match self.inner.tasks.spawn_blocking("backup-lag", find).await {
            Ok(Some(unix_ms)) => Some(unix_ms),
            // Without a time from the history, the lag counts from now.
            Ok(None) | Err(_) => Some(self.now_unix_ms()),
        }
    }

    fn publish_lag(&self, saved: Option<Saved>, oldest_unsaved_unix_ms: Option<u64>) {
        let now = self.now_unix_ms();
        let complete_unix_ms = oldest_unsaved_unix_ms.unwrap_or(now).min(now);
        let lag = Duration::from_millis(now - complete_unix_ms);
        let metrics = &self.inner.metrics.state;
        metrics.backup_lag.set(lag.as_secs());
        if let Some(Saved::Upto(_)) = saved
            && !self.raft().divergence().is_suspect()
        {
            metrics.backup_timestamp.set_unix_ms(complete_unix_ms);
        }
        let leads = saved.is_some();
        lock(&self.inner.shared).lag = leads.then_some(lag);
    }
}
