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
use bitacora_tables::{FileKind, STATE_DIR};
use bitacora_tasks::{OnError, TaskFailure, Tasks, Worker};
use bitacora_telemetry::Metrics;
use bitacora_telemetry::metrics::StorageComponent;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::{LOG_DIR, quarantine};

/// How often the machine and the process are measured.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of the timer whose delay shows how busy a thread of the runtime is.
const LAG_PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// Starts the tasks that measure.
pub(super) fn start(
    tasks: &Tasks,
    os: &Os,
    data_dir: &Path,
    metrics: &Arc<Metrics>,
    client_threads: &[Worker],
) {
    let lag_probe = |tick| measure_lag(tick, tasks.clone(), os.clock.clone(), metrics.clone());
    tasks.spawn("metrics-lag", OnError::Log, lag_probe(LAG_PROBE_INTERVAL));
    // All threads for clients together give as many samples as the main thread.
    let thread_count = u32::try_from(client_threads.len()).unwrap_or(u32::MAX);
    let tick = LAG_PROBE_INTERVAL.saturating_mul(thread_count);
    for thread in client_threads {
        tasks.spawn_on(thread, "metrics-lag", OnError::Log, lag_probe(tick));
    }

    let sampler = ResourceSampler {
        disk: os.disk.clone(),
        data_dir: data_dir.to_owned(),
        metrics: metrics.clone(),
    };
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

/// Records how late a timer fires on the current thread, once per `tick`.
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
        let sampler = sampler.clone();
        // `tasks` logs a panic, and the next measurement may succeed.
        let _ = tasks
            .spawn_blocking("metrics-look", move || sampler.sample())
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
    /// Updates all gauges. If a value cannot be read, its gauge keeps the last value. Such errors
    /// are not logged, because they would repeat with every sample.
    fn sample(&self) {
        // The process first: a disk that hangs must not hide its values.
        self.sample_process();
        self.sample_disk_space();
        self.sample_log();
        self.sample_quarantine();
        self.sample_state();
    }

    fn sample_process(&self) {
        let Ok(usage) = process::usage() else {
            return;
        };
        let machine = &self.metrics.machine;
        machine.cpu.set(usage.cpu);
        machine.open_fds.set(usage.open_files);
        machine.max_fds.set(usage.open_files_max);
        machine.resident.set(usage.resident);
        machine.virtual_memory.set(usage.address_space);
        machine.threads.set(usage.threads);
    }

    fn sample_disk_space(&self) {
        let Ok(space) = self.disk.space(&self.data_dir) else {
            return;
        };
        self.metrics.vitals.set_disk_space(space);
        self.metrics.machine.disk_free.set(space.free);
        self.metrics.machine.disk_size.set(space.size);
    }

    fn sample_log(&self) {
        if let Ok(files) = self.files(LOG_DIR) {
            let bytes = total_bytes(&files);
            self.set_size(StorageComponent::Log, bytes);
            let vitals = &self.metrics.vitals;
            vitals.log_bytes.store(bytes, Ordering::Relaxed);
        }
    }

    fn sample_quarantine(&self) {
        let mut bytes = 0;
        for dir in quarantine::data_dirs(&*self.disk, &self.data_dir) {
            // The operator may have removed the directory.
            if let Ok(files) = self.files(dir) {
                bytes += total_bytes(&files);
            }
        }
        self.set_size(StorageComponent::Quarantine, bytes);
        let vitals = &self.metrics.vitals;
        vitals.quarantined_bytes.store(bytes, Ordering::Relaxed);
    }

    fn sample_state(&self) {
        let Ok(files) = self.files(STATE_DIR) else {
            return;
        };
        for (component, kind) in [
            (StorageComponent::Values, FileKind::Values),
            (StorageComponent::History, FileKind::History),
            (StorageComponent::Checkpoint, FileKind::Checkpoint),
        ] {
            let files_of_kind = files.iter().filter(|file| file.is_of_kind(kind));
            self.set_size(component, total_bytes(files_of_kind));
        }

        // The first checkpoint is that of the current snapshot. A later one is still being written.
        let checkpoint = files
            .iter()
            .find(|file| file.is_of_kind(FileKind::Checkpoint));
        let metadata = checkpoint.map(|file| file.metadata).unwrap_or_default();
        let state = &self.metrics.state;
        state.snapshot_size.set(metadata.length);
        state
            .snapshot_timestamp
            .set_unix_ms(metadata.modified_unix_ms);
    }

    fn set_size(&self, component: StorageComponent, bytes: u64) {
        self.metrics.machine.storage.set(component, bytes);
    }

    /// The files in a subdirectory of the data directory, sorted by name.
    fn files(&self, subdir: impl AsRef<Path>) -> io::Result<Vec<ListedFile>> {
        let dir = self.data_dir.join(subdir);
        let mut files = Vec::new();
        for name in self.disk.list(&dir)? {
            // The file may have been removed since the listing.
            if let Ok(metadata) = self.disk.metadata(&dir.join(&name)) {
                files.push(ListedFile { name, metadata });
            }
        }
        Ok(files)
    }
}

struct ListedFile {
    name: String,
    metadata: FileMetadata,
}

impl ListedFile {
    fn is_of_kind(&self, kind: FileKind) -> bool {
        self.name.ends_with(kind.suffix())
    }
}

fn total_bytes<'a>(files: impl IntoIterator<Item = &'a ListedFile>) -> u64 {
    files.into_iter().map(|file| file.metadata.length).sum()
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
