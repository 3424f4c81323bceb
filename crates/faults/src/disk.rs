//! A disk wrapper that injects sync latency.
//!
//! `node` uses it for the files of the log, only if fault injection is enabled. The delay
//! ([`Faults::disk_delay`]) blocks the syncing thread, so everything that needs the sync really
//! waits.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bitacora_os::disk::{DirEntry, Disk, DiskFile, FileMetadata, OpenMode, Space};
use bitacora_os::process::sleep_blocking;

use super::{Faults, PanicSite};

/// A disk with injected faults.
pub struct SlowSyncDisk {
    inner: Arc<dyn Disk>,
    faults: Faults,
}

impl SlowSyncDisk {
    /// Adds the faults to `inner`.
    pub fn new(inner: Arc<dyn Disk>, faults: Faults) -> Self {
        Self { inner, faults }
    }
}

impl Disk for SlowSyncDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn read_dir(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.inner.read_dir(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.remove_dir(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let inner = self.inner.open(path, mode)?;
        Ok(Arc::new(SlowSyncFile {
            inner,
            faults: self.faults.clone(),
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.inner.space(dir)
    }

    fn metadata(&self, path: &Path) -> io::Result<FileMetadata> {
        self.inner.metadata(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.inner.lock(path)
    }

    fn copy_access(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.copy_access(from, to)
    }
}

struct SlowSyncFile {
    inner: Arc<dyn DiskFile>,
    faults: Faults,
}

impl DiskFile for SlowSyncFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.inner.read_at(buffer, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.inner.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.faults.panic_if_injected(PanicSite::Log);
        let synced = self.inner.sync_data();
        sleep_blocking(self.faults.disk_delay());
        synced
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.inner.allocate(length)
    }

    fn start_writeback(&self, range: std::ops::Range<u64>) {
        self.inner.start_writeback(range);
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.inner.truncate(length)
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bitacora_os::clock::{Clock, SystemClock};
    use bitacora_os::fake::MemDisk;
    use bitacora_os::random::Random;

    use super::*;
    use crate::Effect;

    #[test]
    fn slow_disk_delays_syncs_and_keeps_the_data() {
        let clock = Arc::new(SystemClock::new());
        let faults = Faults::new(clock.clone(), Random::from_seed(1));
        let memory = Arc::new(MemDisk::new());
        memory.create_dir_all(Path::new("/log")).unwrap();
        let disk = SlowSyncDisk::new(memory.clone(), faults.clone());
        let file = disk
            .open(Path::new("/log/one"), OpenMode::CreateNew)
            .unwrap();
        file.write_all_at(b"bytes", 0).unwrap();
        let time_sync = || {
            let started = clock.monotonic();
            file.sync_data().unwrap();
            clock.monotonic().saturating_sub(started)
        };
        let delay = Duration::from_millis(250);
        faults.inject(Effect::SlowDisk(delay), Duration::from_mins(1));
        assert!(time_sync() >= delay);
        faults.clear();
        assert!(time_sync() < delay);
        assert_eq!(
            memory.file_content(Path::new("/log/one")).unwrap(),
            b"bytes"
        );
    }
}
