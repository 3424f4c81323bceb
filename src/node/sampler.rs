//! Updates gauges of the machine, the process and the runtime at intervals.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_os::Os;
use bitacora_os::clock::Clock;
use bitacora_os::disk::{Disk, FileMetadata};
use bitacora_os::process;
use bitacora_storage::{FileKind, STATE_DIR};
use bitacora_tasks::{OnError, TaskFailure, Tasks, Worker};
use bitacora_telemetry::Metrics;
use bitacora_telemetry::metrics::StorageComponent;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::{LOG_DIR, quarantine};

/// How often the machine and the process are measured.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of a timer. Its delay shows how busy a thread of the runtime is.
const LAG_PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// Starts the tasks that measure.
pub(super) fn start(
    tasks: &Tasks,
    os: &Os,
    data_dir: &Path,
    metrics: &Arc<Metrics>,
    clients: &[Worker],
) {
    let disk = os.disk.clone();
    let clock = os.clock.clone();
    let sampler = ResourceSampler {
        disk,
        data_dir: data_dir.to_owned(),
        metrics: metrics.clone(),
    };
    let lag = |tick| measure_lag(tick, tasks.clone(), clock.clone(), metrics.clone());
    tasks.spawn("metrics-lag", OnError::Log, lag(LAG_PROBE_INTERVAL));
    // All threads for clients together give as many samples as the main thread.
    let tick = LAG_PROBE_INTERVAL.saturating_mul(u32::try_from(clients.len()).unwrap_or(u32::MAX));
    for thread in clients {
        tasks.spawn_on(thread, "metrics-lag", OnError::Log, lag(tick));
    }
    tasks.spawn_until_stopped(
        "metrics-sampler",
        OnError::Log,
        run_sampler(tasks.clone(), sampler),
    );
    tasks.spawn_until_stopped(
        "metrics-upkeep",
        OnError::Log,
        upkeep(tasks.clone(), metrics.clone()),
    );
}

/// Bounds the memory of histograms if nobody scrapes. Not a part of `run_sampler`, which can wait
/// for a disk that hangs. Cancel-safe: the blocking closure does all the work.
async fn upkeep(tasks: Tasks, metrics: Arc<Metrics>) -> Result<(), TaskFailure> {
    loop {
        sleep(SAMPLE_INTERVAL).await;
        let metrics = metrics.clone();
        tasks
            .spawn_blocking("metrics-upkeep", move || metrics.run_upkeep())
            .await?;
    }
}

async fn measure_lag(tick: Duration, tasks: Tasks, clock: Arc<dyn Clock>, metrics: Arc<Metrics>) {
    let stop = tasks.stop_token();
    let mut ticks = interval(tick);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // Both branches are cancel-safe.
        tokio::select! {
            due = ticks.tick() => {
                metrics.machine.loop_lag.observe(due.elapsed());
                metrics.vitals.loop_lag.add(clock.monotonic(), due.elapsed());
            }
            () = stop.wait_until_requested() => return,
        }
    }
}

/// Cancel-safe: the blocking closure does all the work.
async fn run_sampler(tasks: Tasks, sampler: ResourceSampler) {
    let sampler = Arc::new(sampler);
    loop {
        let started = Instant::now();
        let now = sampler.clone();
        // `tasks` logs a panic, and the next measurement may succeed.
        let _ = tasks
            .spawn_blocking("metrics-look", move || now.sample())
            .await;
        sleep(SAMPLE_INTERVAL.saturating_sub(started.elapsed())).await;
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
    fn sample(&self) {
        let machine = &self.metrics.machine;
        let state = &self.metrics.state;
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
            self.metrics.vitals.set_disk_space(space);
            machine.disk_free.set(space.free);
            machine.disk_size.set(space.size);
        }
        if let Ok(log) = self.files(LOG_DIR) {
            machine
                .storage
                .set(StorageComponent::Log, total_bytes(&log));
        }
        let quarantined = quarantine::data_dirs(&*self.disk, &self.data_dir);
        // Leaves out directories that the operator has removed.
        let quarantined = quarantined.iter().filter_map(|part| self.files(part).ok());
        let quarantined_bytes = quarantined.map(|files| total_bytes(&files)).sum();
        machine
            .storage
            .set(StorageComponent::Quarantine, quarantined_bytes);
        self.metrics
            .vitals
            .quarantined_bytes
            .store(quarantined_bytes, Ordering::Relaxed);
        if let Ok(files) = self.files(STATE_DIR) {
            let of_kind = |kind: FileKind| {
                files
                    .iter()
                    .filter(move |(name, _)| name.ends_with(kind.suffix()))
            };
            let bytes = |kind| of_kind(kind).map(|(_, metadata)| metadata.length).sum();
            machine
                .storage
                .set(StorageComponent::Values, bytes(FileKind::Values));
            machine
                .storage
                .set(StorageComponent::History, bytes(FileKind::History));
            machine
                .storage
                .set(StorageComponent::Checkpoint, bytes(FileKind::Checkpoint));
            // A later one is still being written.
            let newest = of_kind(FileKind::Checkpoint).next();
            let newest = newest.map(|(_, metadata)| *metadata).unwrap_or_default();
            state.snapshot_size.set(newest.length);
            state
                .snapshot_timestamp
                .set_unix_ms(newest.modified_unix_ms);
        }
    }

    /// The files of a directory, by name. Leaves out files that disappear meanwhile.
    fn files(&self, subdir: impl AsRef<Path>) -> io::Result<Vec<(String, FileMetadata)>> {
        let dir = self.data_dir.join(subdir);
        let names = self.disk.list(&dir)?;
        let metadata = |name: String| {
            let metadata = self.disk.metadata(&dir.join(&name)).ok()?;
            Some((name, metadata))
        };
        Ok(names.into_iter().filter_map(metadata).collect())
    }
}

fn total_bytes(files: &[(String, FileMetadata)]) -> u64 {
    files.iter().map(|(_, metadata)| metadata.length).sum()
}

#[cfg(test)]
mod tests {
    use bitacora_os::disk::{OpenMode, SystemDisk};

    use super::*;

    fn sampler(dir: &Path) -> ResourceSampler {
        let metrics = Arc::new(Metrics::new());
        ResourceSampler {
            disk: Arc::new(SystemDisk),
            data_dir: dir.to_owned(),
            metrics,
        }
    }

    fn value(sampler: &ResourceSampler, series: &str) -> f64 {
        text(sampler, series).parse().unwrap()
    }

    fn text(sampler: &ResourceSampler, series: &str) -> String {
        let text = sampler.metrics.render();
        let line = text.lines().find_map(|line| line.strip_prefix(series));
        line.unwrap_or_else(|| panic!("no {series} in {text}"))
            .trim()
            .to_owned()
    }

    #[test]
    fn files_of_the_log_and_of_snapshots_are_measured() {
        let dir = tempfile::tempdir().unwrap();
        let sampler = sampler(dir.path());
        sampler.sample();
        assert!(
            value(&sampler, "bitacora_snapshot_timestamp_seconds ").abs() < 1.0,
            "none yet"
        );
        let put = |subdir: &str, name: &str, bytes: usize| {
            let dir = dir.path().join(subdir);
            SystemDisk.create_dir_all(&dir).unwrap();
            let file = SystemDisk
                .open(&dir.join(name), OpenMode::CreateNew)
                .unwrap();
            file.write_all_at(&vec![1; bytes], 0).unwrap();
        };
        put("log", "one", 100);
        put("log", "two", 20);
        put("state", "01.checkpoint", 9);
        put("state", "02.checkpoint", 7);
        put("state", "03.values", 30);
        put("quarantine", "raft-id-3.txt", 5);
        put("quarantine/raft-id-3/log", "three", 1000);
        sampler.sample();
        let size = |component| format!("bitacora_storage_size_bytes{{component=\"{component}\"}} ");
        assert_eq!(text(&sampler, &size("log")), "120");
        assert_eq!(text(&sampler, &size("checkpoint")), "16");
        assert_eq!(text(&sampler, &size("values")), "30");
        assert_eq!(text(&sampler, &size("quarantine")), "1000");
        assert_eq!(text(&sampler, "bitacora_snapshot_size_bytes "), "9");
        assert!(value(&sampler, "bitacora_snapshot_timestamp_seconds ") > 1.6e9);
        assert!(value(&sampler, "bitacora_disk_size_bytes ") > 0.0);
        if cfg!(target_os = "linux") {
            assert!(value(&sampler, "process_resident_memory_bytes ") > 0.0);
            assert!(value(&sampler, "process_cpu_seconds_total ") > 0.0);
        }
    }
}
