//! Updates gauges of the machine, the process and the runtime at intervals.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_consensus::identity::{SNAPSHOT_SUFFIX, SNAPSHOTS_FOLDER};
use bitacora_os::Os;
use bitacora_os::clock::Clock;
use bitacora_os::disk::{Disk, FileMetadata};
use bitacora_os::process;
use bitacora_tasks::{OnError, TaskFailure, Tasks, Worker};
use bitacora_telemetry::Metrics;
use bitacora_telemetry::metrics::StorageComponent;
use tokio::runtime::Handle;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::{LOG_FOLDER, set_aside};

/// How often the machine and the process are measured.
const LOOK: Duration = Duration::from_secs(1);
/// Interval of a timer. Its delay shows how busy a thread of the runtime is.
const TICK: Duration = Duration::from_millis(20);

/// Starts the tasks that measure.
pub(super) fn start(
    tasks: &Tasks,
    os: &Os,
    data_dir: &Path,
    metrics: &Arc<Metrics>,
    clients: &[Worker],
) {
    let (disk, clock) = (os.disk.clone(), os.clock.clone());
    let look = ResourceSampler { disk, data_dir: data_dir.to_owned(), metrics: metrics.clone() };
    let lag = |tick| measure_lag(tick, tasks.clone(), clock.clone(), metrics.clone());
    tasks.spawn("metrics-lag", OnError::Log, lag(TICK));
    // All threads for clients together give as many samples as the main thread.
    let tick = TICK.saturating_mul(u32::try_from(clients.len()).unwrap_or(u32::MAX));
    for thread in clients {
        tasks.spawn_on(thread, "metrics-lag", OnError::Log, lag(tick));
    }
    tasks.spawn("metrics-sampler", OnError::Log, sample(tasks.clone(), look));
    tasks.spawn("metrics-upkeep", OnError::Log, upkeep(tasks.clone(), metrics.clone()));
}

/// Bounds the memory of histograms if nobody scrapes. Not a part of `sample`, which can wait for a
/// disk that hangs.
async fn upkeep(tasks: Tasks, metrics: Arc<Metrics>) -> Result<(), TaskFailure> {
    let stop = tasks.stop();
    while stop.pause(LOOK).await {
        let metrics = metrics.clone();
        tasks.spawn_blocking("metrics-upkeep", move || metrics.run_upkeep()).await?;
    }
    Ok(())
}

async fn measure_lag(
    tick: Duration,
    tasks: Tasks,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
) -> Result<(), Infallible> {
    let stop = tasks.stop();
    let mut ticks = interval(tick);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // Both branches are cancel-safe.
        tokio::select! {
            due = ticks.tick() => {
                metrics.machine.loop_lag.observe(due.elapsed());
                metrics.vitals.lateness.add(clock.monotonic(), due.elapsed());
            }
            () = stop.requested() => return Ok(()),
        }
    }
}

async fn sample(tasks: Tasks, look: ResourceSampler) -> Result<(), Infallible> {
    let stop = tasks.stop();
    let look = Arc::new(look);
    loop {
        let began = Instant::now();
        let alive = Handle::current().metrics().num_alive_tasks();
        look.metrics.machine.alive_tasks.set(alive as u64);
        let now = look.clone();
        // `tasks` logs a panic, and the next measurement may succeed.
        let _ = tasks.spawn_blocking("metrics-look", move || now.take()).await;
        if !stop.pause(LOOK.saturating_sub(began.elapsed())).await {
            return Ok(());
        }
    }
}

/// Measures the disk and the process.
struct ResourceSampler {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    metrics: Arc<Metrics>,
}

impl ResourceSampler {
    /// If a value cannot be read, its gauge keeps the last value.
    fn take(&self) {
        let (machine, state) = (&self.metrics.machine, &self.metrics.state);
        // The process first: a disk that hangs must not hide its values.
        if let Ok(usage) = process::usage() {
            machine.cpu.set(usage.cpu);
            machine.open_fds.set(usage.open_files);
            machine.max_fds.set(usage.open_files_max);
            machine.resident.set(usage.resident);
            machine.virtual_memory.set(usage.address_space);
            machine.threads.set(usage.threads);
            machine.started.set_unix_ms(usage.started_unix_ms);
        }
        if let Ok(space) = self.disk.space(&self.data_dir) {
            self.metrics.vitals.set_space(space);
            machine.disk_free.set(space.free);
            machine.disk_size.set(space.size);
        }
        if let Ok(log) = self.files(LOG_FOLDER) {
            machine.storage.set(StorageComponent::Log, total(&log));
        }
        let aside = set_aside::parts(&*self.disk, &self.data_dir);
        // Leaves out directories that the operator has removed.
        let aside = aside.iter().filter_map(|part| self.files(part).ok());
        let aside_bytes = aside.map(|files| total(&files)).sum();
        machine.storage.set(StorageComponent::SetAside, aside_bytes);
        self.metrics.vitals.set_aside_bytes.store(aside_bytes, Ordering::Relaxed);
        if let Ok(snapshots) = self.files(SNAPSHOTS_FOLDER) {
            machine.storage.set(StorageComponent::Snapshots, total(&snapshots));
            // Their names sort by index, so the last one is the newest.
            let newest = snapshots.iter().rfind(|(name, _)| name.ends_with(SNAPSHOT_SUFFIX));
            let newest = newest.map(|(_, about)| *about).unwrap_or_default();
            state.snapshot_size.set(newest.length);
            state.snapshot_timestamp.set_unix_ms(newest.written_unix_ms);
        }
    }

    /// The files of a directory, by name. Leaves out files that disappear meanwhile.
    fn files(&self, folder: impl AsRef<Path>) -> io::Result<Vec<(String, FileMetadata)>> {
        let dir = self.data_dir.join(folder);
        let names = self.disk.list(&dir)?;
        let about = |name: String| {
            let about = self.disk.about(&dir.join(&name)).ok()?;
            Some((name, about))
        };
        Ok(names.into_iter().filter_map(about).collect())
    }
}

fn total(files: &[(String, FileMetadata)]) -> u64 {
    files.iter().map(|(_, about)| about.length).sum()
}

#[cfg(test)]
mod tests {
    use bitacora_os::disk::{OpenMode, SystemDisk};

    use super::*;

    fn look(dir: &Path) -> ResourceSampler {
        let metrics = Arc::new(Metrics::new());
        ResourceSampler { disk: Arc::new(SystemDisk), data_dir: dir.to_owned(), metrics }
    }

    fn value(look: &ResourceSampler, series: &str) -> f64 {
        text(look, series).parse().unwrap()
    }

    fn text(look: &ResourceSampler, series: &str) -> String {
        let text = look.metrics.render();
        let line = text.lines().find_map(|line| line.strip_prefix(series));
        line.unwrap_or_else(|| panic!("no {series} in {text}")).trim().to_owned()
    }

    #[test]
    fn files_of_the_log_and_of_snapshots_are_measured() {
        let dir = tempfile::tempdir().unwrap();
        let look = look(dir.path());
        look.take();
        assert!(value(&look, "bitacora_snapshot_timestamp_seconds ").abs() < 1.0, "none yet");
        let put = |folder: &str, name: &str, bytes: usize| {
            let dir = dir.path().join(folder);
            SystemDisk.create_dir_all(&dir).unwrap();
            let file = SystemDisk.open(&dir.join(name), OpenMode::CreateNew).unwrap();
            file.write_all_at(&vec![1; bytes], 0).unwrap();
        };
        put("log", "one", 100);
        put("log", "two", 20);
        put("snapshots", "00000000000000000001-00000000000000000001.snap", 7);
        put("snapshots", "00000000000000000002-00000000000000000001.snap", 9);
        put("snapshots", "incoming-1.tmp", 30);
        put("set-aside", "raft-id-3.txt", 5);
        put("set-aside/raft-id-3/log", "three", 1000);
        look.take();
        let size = |component| format!("bitacora_storage_size_bytes{{component=\"{component}\"}} ");
        assert_eq!(text(&look, &size("log")), "120");
        assert_eq!(text(&look, &size("snapshots")), "46");
        assert_eq!(text(&look, &size("set_aside")), "1000");
        assert_eq!(text(&look, "bitacora_snapshot_size_bytes "), "9");
        assert!(value(&look, "bitacora_snapshot_timestamp_seconds ") > 1.6e9);
        assert!(value(&look, "bitacora_disk_size_bytes ") > 0.0);
        if cfg!(target_os = "linux") {
            assert!(value(&look, "process_resident_memory_bytes ") > 0.0);
            assert!(value(&look, "process_cpu_seconds_total ") > 0.0);
        }
    }
}
