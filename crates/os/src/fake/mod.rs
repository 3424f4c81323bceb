//! A simulated machine for tests: a clock that moves only on request, and an in-memory disk that
//! can lose what was not synced.
//!
//! [`MemDisk`] keeps the bytes of each file and how to undo its pending writes, and the pending
//! name changes of each directory. [`MemDisk::after_crash`] returns the disk after a power loss,
//! according to a [`TearPolicy`].
//!
//! # Invariants
//! - A write of one sector of [`SECTOR_BYTES`] is atomic. Synced bytes survive a torn write in the
//!   same sector, and also a write of the same bytes. Only bytes that a pending write changes can
//!   be lost, zeroed or replaced by garbage.
//! - A failed sync of a file behaves as on Linux: its pending writes count as written. Programs see
//!   them until a power loss, and a later sync saves them only if the same bytes are written again.
//! - After a failed sync of a directory, its name changes stay pending. Real file systems differ:
//!   with a journal they refuse further changes, without one they may read the old names again. In
//!   neither case does a program see names that are lost.
//! - If the name of a new directory is lost, everything in it is lost too.
//! - The same calls with the same policy and seed give the same disk.
//! - Not simulated: parent directories created by `create_dir_all` are always durable.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::clock::Clock;
use super::disk::{DirEntry, Disk, DiskFile, EIO, EntryKind, FileMetadata, OpenMode, Space};
use super::{LockGuard, lock};

mod file;

use self::file::{Inode, MemFile, tear_inode};
pub use self::file::{SECTOR_BYTES, TearPolicy};

/// Reported size of a disk without a size limit.
const SIZE_BYTES: u64 = 1 << 40;
/// Value in place of the inode number for a directory.
const DIRECTORY: u64 = u64::MAX;

/// A clock that moves only when a test advances it.
#[derive(Debug, Default)]
pub struct ManualClock {
    nanos: AtomicU64,
}

impl ManualClock {
    /// Moves the clock forward.
    pub fn advance(&self, by: Duration) {
        let nanos = u64::try_from(by.as_nanos()).unwrap_or(u64::MAX);
        self.nanos.fetch_add(nanos, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn monotonic(&self) -> Duration {
        Duration::from_nanos(self.nanos.load(Ordering::SeqCst))
    }

    fn wall_unix(&self) -> Duration {
        const START: Duration = Duration::from_secs(1_700_000_000);
        self.monotonic().saturating_add(START)
    }
}

#[derive(Debug, Clone)]
enum DirEntryChange {
    Link(PathBuf, u64),
    Rename(PathBuf, PathBuf),
    Unlink(PathBuf),
}

impl DirEntryChange {
    fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Link(path, inode) => {
                names.insert(path.clone(), *inode);
            }
            Self::Rename(from, to) => {
                if let Some(inode) = names.remove(from) {
                    names.insert(to.clone(), inode);
                }
            }
            Self::Unlink(path) => {
                names.remove(path);
            }
        }
    }

    fn dir(&self) -> Option<&Path> {
        match self {
            Self::Link(path, _) | Self::Unlink(path) | Self::Rename(_, path) => path.parent(),
        }
    }
}

/// What happens to a call that changes or syncs something.
struct CallOutcome {
    /// Whether the change is made. The call during which the machine crashes makes it, but fails.
    takes_effect: bool,
    result: io::Result<()>,
}

#[derive(Debug, Default)]
struct DiskState {
    /// Shared with copies of this disk until one of them is changed.
    inodes: BTreeMap<u64, Arc<Inode>>,
    next_inode: u64,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    pending_names: Vec<DirEntryChange>,
    locked: BTreeSet<PathBuf>,
    calls: u64,
    fail_at: Option<u64>,
    has_failed: bool,
    crash_at: Option<u64>,
    ignores_syncs: bool,
    size: Option<u64>,
}

impl DiskState {
    fn used_bytes(&self) -> u64 {
        let named: BTreeSet<u64> = self.names.values().copied().collect();
        let is_live = |id: &u64, inode: &Inode| named.contains(id) || inode.is_open();
        let live = self.inodes.iter().filter(|(id, inode)| is_live(id, inode));
        live.map(|(_, inode)| inode.bytes.len() as u64).sum()
    }

    /// Whether a file of `old` bytes may grow to `new` bytes.
    fn can_grow(&self, old: usize, new: u64) -> bool {
        let growth = new.saturating_sub(old as u64);
        growth == 0
            || self
                .size
                .is_none_or(|size| growth <= size.saturating_sub(self.used_bytes()))
    }

    /// Removes inodes that have no name, now or after a crash, and that are not open.
    fn drop_orphan_inodes(&mut self) {
        let mut named: BTreeSet<u64> = self.names.values().copied().collect();
        named.extend(self.durable_names.values());
        named.extend(self.pending_names.iter().filter_map(|change| match change {
            DirEntryChange::Link(_, inode) => Some(*inode),
            DirEntryChange::Rename(..) | DirEntryChange::Unlink(_) => None,
        }));
        self.inodes
            .retain(|id, inode| named.contains(id) || inode.is_open());
    }

    fn inode_mut(&mut self, id: u64) -> io::Result<&mut Inode> {
        self.inodes.get_mut(&id).map(Arc::make_mut).ok_or_else(eio)
    }

    /// Counts a call that changes or syncs something, and decides whether it fails.
    fn count_call(&mut self) -> CallOutcome {
        let call = self.calls;
        self.calls += 1;
        if let Some(crash_at) = self.crash_at
            && call >= crash_at
        {
            return CallOutcome {
                takes_effect: call == crash_at,
                result: Err(eio()),
            };
        }
        if self.fail_at == Some(call) {
            self.has_failed = true;
            return CallOutcome {
                takes_effect: false,
                result: Err(eio()),
            };
        }
        CallOutcome {
            takes_effect: true,
            result: Ok(()),
        }
    }

    fn has_crashed(&self) -> bool {
        self.crash_at.is_some_and(|at| self.calls > at)
    }

    /// The disk after the process was killed and the machine continued: nothing is lost, and
    /// pending writes stay pending.
    fn after_kill(&self) -> MemDisk {
        let image = Self {
            inodes: self.inodes.clone(),
            next_inode: self.next_inode,
            names: self.names.clone(),
            durable_names: self.durable_names.clone(),
            pending_names: self.pending_names.clone(),
            size: self.size,
            ..Self::default()
        };
        MemDisk(Arc::new(Mutex::new(image)))
    }

    fn change_dir_entry(&mut self, change: DirEntryChange) -> io::Result<()> {
        let CallOutcome {
            takes_effect,
            result,
        } = self.count_call();
        if takes_effect {
            change.apply(&mut self.names);
            self.pending_names.push(change);
        }
        result
    }

    fn lookup(&self, path: &Path) -> io::Result<u64> {
        self.names
            .get(path)
            .copied()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// The names that survive a power loss: the durable ones, with some of the pending changes.
    fn names_after_crash(&self, tear: TearPolicy, random: &mut StdRng) -> BTreeMap<PathBuf, u64> {
        let mut names = self.durable_names.clone();
        let prefix = random.random_range(0..=self.pending_names.len());
        for (at, change) in self.pending_names.iter().enumerate() {
            let survives = match tear {
                TearPolicy::Nothing => false,
                TearPolicy::Prefix => at < prefix,
                TearPolicy::Sectors | TearPolicy::Zeroed | TearPolicy::Garbage => random.random(),
                TearPolicy::Everything => true,
            };
            if survives {
                change.apply(&mut names);
            }
        }
        self.drop_lost_directories(&mut names);
        names
    }

    /// Removes the files of directories that are not in `names` any more.
    fn drop_lost_directories(&self, names: &mut BTreeMap<PathBuf, u64>) {
        let created = self.names.iter().filter(|(_, inode)| **inode == DIRECTORY);
        let lost: Vec<&PathBuf> = created
            .map(|(path, _)| path)
            .filter(|path| !names.contains_key(*path))
            .collect();
        names.retain(|path, _| !lost.iter().any(|directory| path.starts_with(directory)));
    }
}

fn eio() -> io::Error {
    io::Error::from_raw_os_error(EIO)
}

/// An in-memory disk. Clones share it.
#[derive(Clone, Default)]
pub struct MemDisk(Arc<Mutex<DiskState>>);

impl MemDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    fn state(&self) -> LockGuard<'_, DiskState> {
        lock(&self.0)
    }

    /// Number of calls so far that changed or synced something.
    pub fn mutating_call_count(&self) -> u64 {
        self.state().calls
    }

    /// Makes the call with this number fail without an effect. Calls that change or sync something
    /// are counted from 0. Later calls work.
    pub fn fail_at_call(&self, call: u64) {
        self.state().fail_at = Some(call);
    }

    /// Whether the call of [`Self::fail_at_call`] has failed.
    pub fn has_failed(&self) -> bool {
        self.state().has_failed
    }

    /// Limits the disk to this many bytes. Writes that do not fit are refused. `u64::MAX` removes
    /// the limit.
    pub fn set_capacity(&self, bytes: u64) {
        self.state().size = Some(bytes).filter(|bytes| *bytes != u64::MAX);
    }

    /// Total size of all files in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.state().used_bytes()
    }

    /// Crashes the machine during the call with this number, counted like in
    /// [`Self::fail_at_call`].
    pub fn crash_at_call(&self, call: u64) {
        self.state().crash_at = Some(call);
    }

    /// Whether the machine has crashed because of [`Self::crash_at_call`].
    pub fn has_crashed(&self) -> bool {
        self.state().has_crashed()
    }

    /// From now on, syncs return `Ok` but make nothing durable.
    pub fn ignore_syncs(&self) {
        self.state().ignores_syncs = true;
    }

    /// The disk as found on restart after a crash.
    #[must_use]
    pub fn after_crash(&self, tear: TearPolicy, seed: u64) -> Self {
        let state = self.state();
        if tear == TearPolicy::Everything {
            return state.after_kill();
        }
        let mut random = StdRng::seed_from_u64(seed);
        let names = state.names_after_crash(tear, &mut random);
        let mut inodes = BTreeMap::new();
        let named: BTreeSet<u64> = names.values().copied().collect();
        for (id, inode) in state.inodes.iter().filter(|(id, _)| named.contains(id)) {
            let surviving = if inode.is_durable() {
                inode.clone()
            } else {
                Arc::new(Inode::durable(tear_inode(inode, tear, &mut random)))
            };
            inodes.insert(*id, surviving);
        }
        let image = DiskState {
            inodes,
            next_inode: state.next_inode,
            durable_names: names.clone(),
            names,
            size: state.size,
            ..DiskState::default()
        };
        Self(Arc::new(Mutex::new(image)))
    }

    /// The bytes of a file, as programs see them.
    ///
    /// # Errors
    /// The path does not exist, or is a directory.
    pub fn file_content(&self, path: &Path) -> io::Result<Vec<u8>> {
        let state = self.state();
        let inode = state.lookup(path)?;
        state
            .inodes
            .get(&inode)
            .map(|inode| inode.bytes.clone())
            .ok_or_else(eio)
    }

    /// Creates or replaces a file. Durable at once.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        let mut state = self.state();
        let id = state.next_inode;
        state.next_inode = id.saturating_add(1);
        state
            .inodes
            .insert(id, Arc::new(Inode::durable(bytes.to_vec())));
        state.names.insert(path.to_owned(), id);
        state.durable_names.insert(path.to_owned(), id);
    }

    /// Flips bits of one byte, also on the disk. Returns the old byte.
    ///
    /// # Errors
    /// The path is not that of a file, or the file ends before `offset`.
    pub fn flip_bits(&self, path: &Path, offset: u64, mask: u8) -> io::Result<u8> {
        let mut state = self.state();
        let inode = state.lookup(path)?;
        let at = usize::try_from(offset).unwrap_or(usize::MAX);
        state.inode_mut(inode)?.flip_bits(at, mask).ok_or_else(eio)
    }

    /// Shortens a file. Durable at once.
    ///
    /// # Errors
    /// The path does not exist, or is a directory.
    pub fn truncate(&self, path: &Path, length: u64) -> io::Result<()> {
        let mut bytes = self.file_content(path)?;
        bytes.truncate(usize::try_from(length).unwrap_or(usize::MAX));
        self.put(path, &bytes);
        Ok(())
    }

    /// Removes a name. Durable at once.
    pub fn erase(&self, path: &Path) {
        let mut state = self.state();
        state.names.remove(path);
        state.durable_names.remove(path);
    }

    /// The length of every file, by path.
    pub fn file_lengths(&self) -> Vec<(PathBuf, u64)> {
        let state = self.state();
        let length = |id: &u64| state.inodes.get(id).map(|inode| inode.bytes.len() as u64);
        let named = |(path, id): (&PathBuf, &u64)| Some((path.clone(), length(id)?));
        state.names.iter().filter_map(named).collect()
    }

    /// The content of every file, by path.
    pub fn all_file_contents(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let state = self.state();
        let bytes = |id: &u64| state.inodes.get(id).map(|inode| inode.bytes.clone());
        let named = |(path, id): (&PathBuf, &u64)| Some((path.clone(), bytes(id)?));
        state.names.iter().filter_map(named).collect()
    }
}

impl Disk for MemDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        if state.names.contains_key(dir) {
            return Ok(());
        }
        state.change_dir_entry(DirEntryChange::Link(dir.to_owned(), DIRECTORY))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state();
        if state.has_crashed() {
            return Err(eio());
        }
        let mut names = Vec::new();
        for (path, inode) in &state.names {
            if path.parent() == Some(dir)
                && *inode != DIRECTORY
                && let Some(name) = path.file_name()
            {
                names.push(name.to_string_lossy().into_owned());
            }
        }
        Ok(names)
    }

    fn read_dir(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.state();
        if state.has_crashed() {
            return Err(eio());
        }
        let describe = |(path, inode): (&PathBuf, &u64)| {
            let kind = match state.inodes.get(inode) {
                Some(file) => EntryKind::File {
                    length: file.bytes.len() as u64,
                    modified_unix_ms: 0,
                },
                None => EntryKind::Directory,
            };
            Some(DirEntry {
                name: path.file_name()?.to_string_lossy().into_owned(),
                kind,
            })
        };
        let below = state
            .names
            .range(dir.to_owned()..)
            .take_while(|(path, _)| path.starts_with(dir));
        Ok(below
            .filter(|(path, _)| path.parent() == Some(dir))
            .filter_map(describe)
            .collect())
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        if !self.read_dir(dir)?.is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        self.remove(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state();
        if state.has_crashed() {
            return Err(eio());
        }
        if mode == OpenMode::CreateNew {
            if state.names.contains_key(path) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            let id = state.next_inode;
            state.next_inode += 1;
            state.inodes.insert(id, Arc::default());
            state.change_dir_entry(DirEntryChange::Link(path.to_owned(), id))?;
        }
        let inode = state.lookup(path)?;
        let is_writable = mode != OpenMode::Read;
        let open = state.inodes.get(&inode).ok_or_else(eio)?.open.clone();
        Ok(Arc::new(MemFile {
            disk: self.clone(),
            inode,
            is_writable,
            _open: open,
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.lookup(from)?;
        state.change_dir_entry(DirEntryChange::Rename(from.to_owned(), to.to_owned()))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.lookup(path)?;
        state.change_dir_entry(DirEntryChange::Unlink(path.to_owned()))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.count_call().result?;
        if state.ignores_syncs {
            return Ok(());
        }
        let pending = std::mem::take(&mut state.pending_names);
        for change in pending {
            if change.dir() == Some(dir) {
                change.apply(&mut state.durable_names);
            } else {
                state.pending_names.push(change);
            }
        }
        state.drop_orphan_inodes();
        Ok(())
    }

    fn space(&self, _dir: &Path) -> io::Result<Space> {
        let state = self.state();
        let size = state.size.unwrap_or(SIZE_BYTES);
        Ok(Space {
            free: size.saturating_sub(state.used_bytes()),
            size,
        })
    }

    /// The time of the last write is unknown, because the disk has no clock.
    fn metadata(&self, path: &Path) -> io::Result<FileMetadata> {
        let state = self.state();
        let inode = state.lookup(path)?;
        let length = state
            .inodes
            .get(&inode)
            .map_or(0, |inode| inode.bytes.len() as u64);
        Ok(FileMetadata {
            length,
            modified_unix_ms: 0,
            is_file: inode != DIRECTORY,
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        if !self.state().locked.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if self.metadata(path).is_err() {
            self.put(path, &[]);
        }
        Ok(Box::new(FileLock {
            disk: self.clone(),
            path: path.to_owned(),
        }))
    }
}

struct FileLock {
    disk: MemDisk,
    path: PathBuf,
}

impl Drop for FileLock {
    fn drop(&mut self) {
        self.disk.state().locked.remove(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(disk: &MemDisk, name: &str, bytes: &[u8]) -> Arc<dyn DiskFile> {
        let file = disk.open(Path::new(name), OpenMode::CreateNew).unwrap();
        file.write_all_at(bytes, 0).unwrap();
        file
    }

    #[test]
    fn bytes_survive_a_crash_only_after_both_syncs() {
        let disk = MemDisk::new();
        let file = write(&disk, "d/a", b"first");
        assert!(
            disk.after_crash(TearPolicy::Nothing, 0)
                .all_file_contents()
                .is_empty()
        );
        disk.sync_dir(Path::new("d")).unwrap();
        assert_eq!(
            disk.after_crash(TearPolicy::Nothing, 0)
                .file_content(Path::new("d/a"))
                .unwrap(),
            b""
        );
        file.sync_data().unwrap();
        file.write_all_at(b"again", 5).unwrap();
        let surviving = |tear| {
            disk.after_crash(tear, 0)
                .file_content(Path::new("d/a"))
                .unwrap()
        };
        assert_eq!(surviving(TearPolicy::Nothing), b"first");
        assert_eq!(surviving(TearPolicy::Everything), b"firstagain");
        assert_eq!(&surviving(TearPolicy::Garbage)[..5], b"first");
    }

    #[test]
    fn a_crash_fails_all_later_calls_and_an_io_error_only_one() {
        let disk = MemDisk::new();
        let file = write(&disk, "d/a", b"x");
        disk.fail_at_call(disk.mutating_call_count());
        assert!(file.sync_data().is_err());
        assert!(file.sync_data().is_ok());
        disk.crash_at_call(disk.mutating_call_count());
        assert!(file.write_all_at(b"y", 1).is_err());
        assert!(file.read_at(&mut [0], 0).is_err());
        assert_eq!(
            disk.after_crash(TearPolicy::Everything, 0)
                .file_content(Path::new("d/a"))
                .unwrap(),
            b"xy"
        );
    }

    #[test]
    fn data_of_a_failed_sync_is_readable_but_not_durable_until_rewritten() {
        let disk = MemDisk::new();
        let path = Path::new("d/a");
        let file = write(&disk, "d/a", &[1; 600]);
        disk.sync_dir(Path::new("d")).unwrap();
        file.sync_data().unwrap();
        let after_power_loss = || {
            disk.after_crash(TearPolicy::Nothing, 0)
                .file_content(path)
                .unwrap()
        };
        let mut lost = 0;
        for new in 2..20 {
            let old = after_power_loss();
            file.write_all_at(&[new; 600], 0).unwrap();
            disk.fail_at_call(disk.mutating_call_count());
            assert!(file.sync_data().is_err());
            // The next sync succeeds, and a restart of the process changes nothing.
            file.sync_data().unwrap();
            assert_eq!(
                disk.after_crash(TearPolicy::Everything, 0)
                    .file_content(path)
                    .unwrap(),
                [new; 600]
            );
            let surviving = after_power_loss();
            let sectors = surviving.chunks(512).zip(old.chunks(512));
            assert!(
                sectors
                    .into_iter()
                    .all(|(surviving, old)| surviving == old || surviving[0] == new)
            );
            lost += u32::from(surviving != [new; 600]);
            file.write_all_at(&[new; 300], 0).unwrap();
            file.sync_data().unwrap();
            assert_eq!(after_power_loss()[..300], [new; 300]);
            assert_eq!(
                after_power_loss()[300..],
                surviving[300..],
                "only the bytes that were written again are saved"
            );
        }
        assert!(lost > 9, "only {lost} of 18 failed syncs lost data");
    }

    #[test]
    fn an_unsynced_directory_is_lost_with_its_files() {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new("/d")).unwrap();
        write(&disk, "/d/a", b"x").sync_data().unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
        assert!(
            disk.after_crash(TearPolicy::Nothing, 0)
                .all_file_contents()
                .is_empty()
        );
        disk.sync_dir(Path::new("/")).unwrap();
        let surviving = disk.after_crash(TearPolicy::Nothing, 0);
        assert_eq!(surviving.list(Path::new("/d")).unwrap(), ["a"]);
        assert!(
            surviving.list(Path::new("/")).unwrap().is_empty(),
            "a directory is not listed as a file"
        );
    }

    #[test]
    fn an_ignored_sync_persists_nothing() {
        let disk = MemDisk::new();
        disk.ignore_syncs();
        let file = write(&disk, "d/a", b"x");
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("d")).unwrap();
        assert!(
            disk.after_crash(TearPolicy::Nothing, 0)
                .all_file_contents()
                .is_empty()
        );
    }

    #[test]
    fn manual_clock_moves_only_when_advanced() {
        let clock = ManualClock::default();
        assert_eq!(clock.monotonic(), Duration::ZERO);
        clock.advance(Duration::from_millis(5));
        assert_eq!(clock.monotonic(), Duration::from_millis(5));
    }
}
