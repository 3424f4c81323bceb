//! Backups on a schedule. The node that leads writes them into its `backup_dir`, and deletes the
//! oldest ones there. `consensus::archive::backup` defines the format.
//!
//! A backup gets its name, counts for the alert and replaces an older one only after it was read
//! back and verified.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use bitacora_config::BackupConfig;
use bitacora_consensus::archive::backup;
use bitacora_os::disk::{self, Disk, FileReader, OpenMode};
use bitacora_os::lock;
use bitacora_tasks::{OnError, Tasks};
use bitacora_telemetry::metrics::{OkOrError, SnapshotOp};
use bitacora_types::whole_ms;
use tokio::time::{Instant, timeout};

use super::{Role, Store};

/// How often a node checks whether a backup is due.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a backup that failed.
const RETRY_DELAY: Duration = Duration::from_mins(1);
const SUFFIX: &str = ".bitacora";
/// A backup that takes this long counts as one that failed. Perhaps the directory hangs.
const BACKUP_TIMEOUT: Duration = Duration::from_mins(30);
/// What to do if a backup that was just taken is not valid.
pub const CORRUPT_BACKUP_ADVICE: &str = "The memory or the disk of this node may be faulty: take a \
                                         backup from another node, and run bitacora doctor";

impl Store {
    /// Why the last scheduled backup has failed, if this node leads.
    pub fn backup_error(&self) -> Option<String> {
        let error = lock(&self.inner.backup_error).clone();
        error.filter(|_| self.status().role == Role::Leader)
    }

    /// Starts to write backups, whenever this node leads.
    pub fn spawn_backup_task(&self, config: &BackupConfig, tasks: &Tasks) {
        let Some(dir) = config.dir.clone() else { return };
        let schedule = BackupScheduler { store: self.clone(), dir, config: config.clone() };
        let (backup_tasks, stop) = (tasks.clone(), tasks.stop_token());
        let write = async move {
            let mut next = Instant::now();
            while stop.sleep(POLL_INTERVAL.min(schedule.config.interval)).await {
                if Instant::now() >= next && schedule.is_current_leader().await {
                    next = Instant::now() + schedule.run_if_due(&backup_tasks).await;
                }
            }
            Ok::<_, io::Error>(())
        };
        tasks.spawn("backups", OnError::Log, write);
    }
}

#[derive(Clone)]
struct BackupScheduler {
    store: Store,
    dir: PathBuf,
    config: BackupConfig,
}

impl BackupScheduler {
    /// Whether this node leads a majority, and has applied every acknowledged write.
    async fn is_current_leader(&self) -> bool {
        self.store.status().role == Role::Leader
            && self.store.confirm_leadership(Instant::now() + POLL_INTERVAL).await.is_ok()
    }

    /// Writes a backup if one is due. Returns the time until the next one.
    async fn run_if_due(&self, tasks: &Tasks) -> Duration {
        let schedule = self.clone();
        let write = move || match schedule.time_until_due()? {
            Duration::ZERO => schedule.write().map(|()| schedule.config.interval),
            time_until_due => Ok(time_until_due),
        };
        let mut written = pin!(tasks.spawn_blocking("backup", write));
        loop {
            // Cancel-safe: `written` is polled again.
            match timeout(BACKUP_TIMEOUT, written.as_mut()).await {
                Ok(Ok(Ok(time_until_due))) => {
                    *lock(&self.store.inner.backup_error) = None;
                    self.record_age(self.config.interval.saturating_sub(time_until_due));
                    return time_until_due;
                }
                Ok(Ok(Err(error))) => self.record_failure(&error),
                Ok(Err(failure)) => self.record_failure(&failure),
                Err(late) => {
                    self.record_failure(&late);
                    continue;
                }
            }
            return RETRY_DELAY;
        }
    }

    fn record_age(&self, age: Duration) {
        let unix_ms = self.store.wall_unix_ms().saturating_sub(whole_ms(age));
        self.store.inner.metrics.state.backup_timestamp.set_unix_ms(unix_ms);
    }

    fn record_failure(&self, error: &dyn std::fmt::Display) {
        let dir = self.dir.display();
        *lock(&self.store.inner.backup_error) = Some(format!("{dir}: {error}"));
        tracing::error!(event = "backup_failed", %dir, %error, "cannot write a backup");
        self.record_result(OkOrError::Error);
    }

    fn record_result(&self, result: OkOrError) {
        self.store.inner.metrics.state.snapshots.increment(SnapshotOp::Create, result);
    }

    /// The time until the newest backup is older than the interval; zero if it is corrupt.
    fn time_until_due(&self) -> io::Result<Duration> {
        let os = &self.store.inner.os;
        os.disk.create_dir_all(&self.dir)?;
        let Some(newest) = self.names()?.pop() else { return Ok(Duration::ZERO) };
        let newest = self.dir.join(newest);
        let written = os.disk.metadata(&newest)?.modified_unix_ms;
        // A clock that jumps back makes a backup early, not late.
        let age = Duration::from_millis(os.clock.wall_unix_ms().abs_diff(written));
        let left = self.config.interval.saturating_sub(age);
        Ok(if left.is_zero() || verify_file(&*os.disk, &newest).is_err() {
            Duration::ZERO
        } else {
            left
        })
    }

    /// Writes a backup, then deletes the oldest ones. Writes none if nothing has changed since the
    /// last one.
    fn write(&self) -> io::Result<()> {
        let disk = &*self.store.inner.os.disk;
        self.store.check_undisputed().map_err(io::Error::other)?;
        let backup = self.store.backup().map_err(io::Error::other)?;
        let name = format!("{}{:020}{SUFFIX}", self.prefix(), backup.header.index);
        let file = self.dir.join(name);
        if verify_file(disk, &file).is_ok() {
            return Ok(());
        }
        // Another node may still be writing a backup into the same directory.
        let temporary = self.dir.join(format!("{}{}.tmp", self.prefix(), self.store.inner.me));
        disk::write_temp_file(disk, &temporary, backup.encoded_len(), backup.chunks())?;
        // It keeps the values that writes replace meanwhile.
        drop(backup);
        if let Err(error) = verify_file(disk, &temporary) {
            disk.remove(&temporary)?;
            return Err(io::Error::other(format!("{error}. {CORRUPT_BACKUP_ADVICE}")));
        }
        rename_durably(disk, &temporary, &file)?;
        let names = self.names()?;
        let kept = usize::try_from(self.config.kept).unwrap_or(usize::MAX);
        for old in names.iter().take(names.len().saturating_sub(kept)) {
            disk.remove(&self.dir.join(old))?;
        }
        tracing::info!(event = "backup_written", file = %file.display(), "wrote a backup");
        self.record_result(OkOrError::Ok);
        Ok(())
    }

    /// The backups of this cluster, the oldest first.
    fn names(&self) -> io::Result<Vec<String>> {
        let prefix = self.prefix();
        let mut names = self.store.inner.os.disk.list(&self.dir)?;
        names.retain(|name| name.starts_with(&prefix) && name.ends_with(SUFFIX));
        Ok(names)
    }

    /// Clusters may share a directory.
    fn prefix(&self) -> String {
        format!("{}-", self.store.identity().cluster)
    }
}

fn verify_file(disk: &dyn Disk, path: &Path) -> Result<(), backup::BackupError> {
    backup::verify(FileReader::new(&*disk.open(path, OpenMode::Read)?)).map(drop)
}

/// Gives a synced file its name, durably. Its directory may be new.
fn rename_durably(disk: &dyn Disk, temporary: &Path, file: &Path) -> io::Result<()> {
    disk.rename(temporary, file)?;
    let synced = disk::sync_ancestors(disk, file.parent().unwrap_or(file));
    if synced.is_err() {
        // Otherwise the file would count as a backup, but a power loss could remove it.
        disk::remove_if_exists(disk, file)?;
    }
    synced
}

#[cfg(test)]
mod tests {
    use bitacora_os::fake::{MemDisk, TearPolicy};

    use super::*;

    #[test]
    fn a_backup_that_has_its_name_survives_a_power_loss() {
        let dir = Path::new("/new/folder");
        let (temporary, file) = (dir.join("a.tmp"), dir.join("a"));
        for call in 0.. {
            let disk = MemDisk::new();
            disk.fail_at_call(call);
            let bytes = std::iter::once(Ok("backup".into()));
            let written = disk
                .create_dir_all(dir)
                .and_then(|()| disk::write_temp_file(&disk, &temporary, 6, bytes))
                .and_then(|_| rename_durably(&disk, &temporary, &file));
            let found = disk.file_content(&file).is_ok();
            assert_eq!(found, written.is_ok(), "call {call}");
            if found {
                assert!(
                    disk.after_crash(TearPolicy::Nothing, 0).file_content(&file).is_ok(),
                    "call {call}"
                );
                assert!(call > 5, "only {call} calls");
                return;
            }
        }
    }
}
