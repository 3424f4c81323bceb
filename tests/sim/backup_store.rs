//! The folder of backups, which all hosts mount. It fails like an object store.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::disk::{self, DirEntry, Disk, DiskFile, FileMetadata, OpenMode, Space};
use bitacora_os::fake::MemDisk;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

pub const FOLDER: &str = "/backups";
pub const KEY_FILE: &str = "/backup.key";

/// An upload that has timed out, and still arrives.
struct LateFile {
    path: PathBuf,
    bytes: Vec<u8>,
    arrives: Instant,
}

struct Faults {
    random: StdRng,
    errors_per_mille: u32,
    /// Whether most uploads of full backups time out. They are rare, so the errors of all calls would
    /// seldom hit one.
    has_slow_full_backups: bool,
    late: Vec<LateFile>,
    is_mounted: bool,
}

#[derive(Clone)]
pub struct BackupStore {
    pub disk: MemDisk,
    /// What the hosts find at [`FOLDER`] while the store is not mounted.
    mount_point: MemDisk,
    faults: Arc<Mutex<Faults>>,
}

impl BackupStore {
    pub fn new(seed: u64) -> Self {
        let [disk, mount_point] = [MemDisk::new(), MemDisk::new()];
        for disk in [&disk, &mount_point] {
            disk.create_dir_all(Path::new(FOLDER)).unwrap();
            disk.sync_dir(Path::new("/")).unwrap();
        }
        let faults = Faults {
            random: StdRng::seed_from_u64(seed),
            errors_per_mille: 0,
            has_slow_full_backups: false,
            late: Vec::new(),
            is_mounted: true,
        };
        Self {
            disk,
            mount_point,
            faults: Arc::new(Mutex::new(faults)),
        }
    }

    /// The same files, without faults.
    pub fn reliable(&self) -> Self {
        Self {
            disk: self.disk.clone(),
            ..Self::new(0)
        }
    }

    /// So many of 1000 calls fail.
    pub fn set_errors(&self, per_mille: u32) {
        self.faults.lock().unwrap().errors_per_mille = per_mille;
    }

    pub fn set_mounted(&self, is_mounted: bool) {
        self.faults.lock().unwrap().is_mounted = is_mounted;
    }

    pub fn set_slow_full_backups(&self, are_slow: bool) {
        self.faults.lock().unwrap().has_slow_full_backups = are_slow;
    }

    /// Returns how many late files have arrived.
    pub fn deliver_late_files(&self) -> usize {
        let late = &mut self.faults.lock().unwrap().late;
        let arrived: Vec<_> = late
            .extract_if(.., |file| file.arrives <= Instant::now())
            .collect();
        for LateFile { path, bytes, .. } in &arrived {
            self.disk.create_dir_all(path.parent().unwrap()).unwrap();
            self.disk.put(path, bytes);
        }
        arrived.len()
    }

    fn call(&self) -> io::Result<&dyn Disk> {
        let faults = &mut *self.faults.lock().unwrap();
        if faults.random.random_range(0..1000) < faults.errors_per_mille {
            return Err(io::Error::other("the store has failed"));
        }
        Ok(if faults.is_mounted {
            &self.disk
        } else {
            &self.mount_point
        })
    }

    fn times_out(&self, path: &Path) -> bool {
        let faults = &mut *self.faults.lock().unwrap();
        let is_full_backup = path
            .extension()
            .is_some_and(|extension| extension == "bitacora");
        is_full_backup && faults.has_slow_full_backups && faults.random.random_ratio(2, 3)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let error = match self.call() {
            Ok(_) if self.times_out(to) => io::ErrorKind::TimedOut.into(),
            Ok(disk) => return disk.rename(from, to),
            Err(error) => error,
        };
        let file = self.disk.open(from, OpenMode::Read)?;
        let bytes = disk::read_exact_at(&*file, 0, file.len()? as usize)?;
        let faults = &mut *self.faults.lock().unwrap();
        let delay_max_ms = if faults.random.random() {
            4_000
        } else {
            20_000
        };
        let delay = Duration::from_millis(faults.random.random_range(0..delay_max_ms));
        faults.late.push(LateFile {
            path: to.to_owned(),
            bytes,
            arrives: Instant::now() + delay,
        });
        Err(error)
    }
}

/// The disk of a host, with the store at [`FOLDER`].
pub struct MountedDisk {
    pub local: MemDisk,
    pub store: BackupStore,
}

impl MountedDisk {
    fn of(&self, path: &Path) -> io::Result<&dyn Disk> {
        if path.starts_with(FOLDER) {
            self.store.call()
        } else {
            Ok(&self.local)
        }
    }
}

impl Disk for MountedDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.of(dir)?.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.of(dir)?.list(dir)
    }

    fn read_dir(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.of(dir)?.read_dir(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.of(dir)?.remove_dir(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.of(path)?.open(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if to.starts_with(FOLDER) {
            self.store.rename(from, to)
        } else {
            self.local.rename(from, to)
        }
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.of(path)?.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.of(dir)?.sync_dir(dir)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.of(dir)?.space(dir)
    }

    fn metadata(&self, path: &Path) -> io::Result<FileMetadata> {
        self.of(path)?.metadata(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.of(path)?.lock(path)
    }
}
