//! Backups on a schedule. The node that leads writes them into its `backup_dir`, and deletes the
//! oldest ones there. `consensus::archive::backup` defines the format.
//!
//! A backup counts for the alert and replaces an older one only after it was read back and verified.
//! Each node checks the folder when it starts, so that a mistake shows before it leads.

use std::io;
use std::pin::pin;
use std::time::Duration;

use bitacora_backups::{Error, Folder, Object};
use bitacora_config::{BackupConfig, Location};
use bitacora_os::lock;
use bitacora_tasks::{OnError, Tasks};
use bitacora_telemetry::metrics::{OkOrError, SnapshotOp};
use bitacora_types::whole_ms;
use tokio::time::{Instant, timeout};

use super::{Role, Store, StoreError};

/// How often a node checks whether a backup is due.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a backup that failed.
const RETRY_DELAY: Duration = Duration::from_mins(1);
const SUFFIX: &str = ".bitacora";
/// A backup that takes this long counts as one that failed. Perhaps the folder hangs.
const BACKUP_TIMEOUT: Duration = Duration::from_mins(30);
/// What to do if a backup that was just taken is not valid.
pub const CORRUPT_BACKUP_ADVICE: &str = "The memory or the disk of this node may be faulty: take a \
                                         backup from another node, and run bitacora doctor";

impl Store {
    /// Why the last scheduled backup, or the check of its folder, has failed.
    pub fn backup_error(&self) -> Option<String> {
        lock(&self.inner.backup_error).clone()
    }

    /// Starts to write backups, whenever this node leads.
    pub fn spawn_backup_task(&self, config: &BackupConfig, tasks: &Tasks) {
        let Some(dir) = config.dir.clone() else { return };
        let schedule = BackupScheduler { store: self.clone(), dir, config: config.clone() };
        let stop = tasks.stop_token();
        let write = async move {
            let mut next = schedule.run(Job::CheckAccess).await;
            while stop.sleep(POLL_INTERVAL.min(schedule.config.interval)).await {
                if Instant::now() < next {
                    continue;
                }
                if schedule.is_current_leader().await {
                    next = schedule.run(Job::BackUp).await;
                } else if schedule.store.backup_error().is_some() && !schedule.leads() {
                    next = schedule.run(Job::CheckAccess).await;
                }
            }
            Ok::<_, io::Error>(())
        };
        tasks.spawn("backups", OnError::Log, write);
    }
}

#[derive(Clone, Copy)]
enum Job {
    CheckAccess,
    /// Writes a backup if one is due.
    BackUp,
}

#[derive(Debug, thiserror::Error)]
enum JobError {
    #[error(transparent)]
    State(#[from] StoreError),
    #[error("{0}. {CORRUPT_BACKUP_ADVICE}")]
    Invalid(Error),
    #[error(transparent)]
    Folder(#[from] Error),
}

#[derive(Clone)]
struct BackupScheduler {
    store: Store,
    dir: Location,
    config: BackupConfig,
}

impl BackupScheduler {
    fn leads(&self) -> bool {
        self.store.status().role == Role::Leader
    }

    /// Whether this node leads a majority, and has applied every acknowledged write.
    async fn is_current_leader(&self) -> bool {
        self.leads() && self.store.confirm_leadership(Instant::now() + POLL_INTERVAL).await.is_ok()
    }

    /// Runs a job on another thread. Returns when the next one is due.
    async fn run(&self, job: Job) -> Instant {
        let (schedule, tasks) = (self.clone(), &self.store.inner.tasks);
        let mut done = pin!(tasks.spawn_blocking("backup", move || schedule.run_blocking(job)));
        loop {
            // Cancel-safe: `done` is polled again.
            match timeout(BACKUP_TIMEOUT, done.as_mut()).await {
                Ok(Ok(Ok(time_until_due))) => {
                    *lock(&self.store.inner.backup_error) = None;
                    return Instant::now() + time_until_due;
                }
                _ if tasks.stop_token().is_requested() => {}
                Ok(Ok(Err(error))) => self.record_failure(&error),
                Ok(Err(failure)) => self.record_failure(&failure),
                Err(late) => {
                    self.record_failure(&late);
                    continue;
                }
            }
            return Instant::now() + RETRY_DELAY.min(self.config.interval);
        }
    }

    fn run_blocking(&self, job: Job) -> Result<Duration, JobError> {
        let folder = Folder::create(&self.dir, &self.store.inner.tasks.stop_token())?;
        if matches!(job, Job::CheckAccess) {
            folder.probe(&self.store.inner.me)?;
            return Ok(Duration::ZERO);
        }
        let (mut backups, prefix) = (folder.list()?.objects, self.prefix());
        backups.retain(|it| is_scheduled_backup(it.name(), &prefix));
        // A clock that jumps back makes a backup early, not late.
        let age = |it: &Object| {
            Duration::from_millis(self.store.wall_unix_ms().abs_diff(it.modified_unix_ms()))
        };
        let (name, age) = match backups.last().filter(|it| age(it) < self.config.interval) {
            Some(newest) if folder.verify(newest).is_ok() => {
                (newest.name().to_owned(), age(newest))
            }
            _ => (self.write(&folder, &backups)?, Duration::ZERO),
        };
        let unix_ms = self.store.wall_unix_ms().saturating_sub(whole_ms(age));
        self.store.inner.metrics.state.backup_timestamp.set_unix_ms(unix_ms);
        let older = backups.iter().rev().filter(|it| it.name() < name.as_str());
        let kept = usize::try_from(self.config.kept).unwrap_or(usize::MAX);
        older.skip(kept.saturating_sub(1)).try_for_each(|old| folder.delete(old))?;
        Ok(self.config.interval.saturating_sub(age))
    }

    /// Returns the name of a verified backup of the current state. Writes none if nothing has
    /// changed since one of the `existing` ones.
    fn write(&self, folder: &Folder, existing: &[Object]) -> Result<String, JobError> {
        self.store.check_undisputed()?;
        let backup = self.store.backup()?;
        let name = format!("{}{:020}{SUFFIX}", self.prefix(), backup.header.index);
        if existing.iter().any(|it| it.name() == name && folder.verify(it).is_ok()) {
            return Ok(name);
        }
        folder.remove_incomplete(&self.prefix())?;
        let uploaded = match folder.upload(&name, backup.encoded_len(), backup.chunks()) {
            Err(error @ Error::Input(_)) => return Err(JobError::Invalid(error)),
            uploaded => uploaded?,
        };
        // It keeps the values that writes replace meanwhile.
        drop(backup);
        uploaded.read_back()?;
        // Otherwise no restore would find it.
        folder.list_with(Some(&name))?;
        tracing::info!(event = "backup_written", file = folder.describe(&name), "wrote a backup");
        self.record_result(OkOrError::Ok);
        Ok(name)
    }

    fn record_failure(&self, error: &dyn std::fmt::Display) {
        *lock(&self.store.inner.backup_error) = Some(error.to_string());
        tracing::error!(event = "backup_failed", dir = %self.dir, %error, "cannot write a backup");
        self.record_result(OkOrError::Error);
    }

    fn record_result(&self, result: OkOrError) {
        self.store.inner.metrics.state.snapshots.increment(SnapshotOp::Create, result);
    }

    /// Clusters may share a folder.
    fn prefix(&self) -> String {
        format!("{}-", self.store.identity().cluster)
    }
}

/// A copy that someone has renamed is never deleted.
fn is_scheduled_backup(name: &str, prefix: &str) -> bool {
    let index = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(SUFFIX));
    index.is_some_and(|index| index.len() == 20 && index.parse::<u64>().is_ok())
}
