//! The segment files: their names, how they are created and reused, and the position of each entry.
//!
//! Keeps invariants W5 and W6, listed in `lib.rs`. Because of W6, an entry costs four bytes of
//! memory here: its offset.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use bitacora_os::disk::{self, Disk, DiskFile, OpenMode};
use bitacora_os::lock;
use bitacora_types::Index;

use super::Observer;
use super::error::WalError;
use super::format::SegmentHeader;
use super::log_state::EntryRange;

/// Spare segments to keep when the disk is low on space.
const SPARES_MIN: usize = 2;
/// Maximum number of spare segments. The log grows until the next snapshot, and a reused file does
/// not have to be filled with zeros again.
pub(crate) const SPARES_MAX: usize = 8;
/// New files are filled with zeros in chunks of this size. Linux may cache each chunk as one unit
/// (a folio), and then visits all its blocks for each later write and sync of a single block.
const ZERO_CHUNK_BYTES: usize = 32 << 10;
/// While commits are running, zeros are synced in steps of this size, because the syncs of commits
/// queue behind them in the disk.
const THROTTLE_STEP_BYTES: u64 = 8 * ZERO_CHUNK_BYTES as u64;
/// Pause after each of these steps.
const THROTTLE_PAUSE: Duration = Duration::from_millis(2);
/// How often to check whether a full disk has space again.
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How many files of purged segments the log keeps as spares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpareLimit {
    /// For a disk that is low on space.
    Few,
    /// For a disk with enough space. Reusing a file is faster than creating one.
    Many,
}

/// What a file name in the log directory means.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FileName {
    Segment(u64),
    Spare(u64),
    Temporary,
}

impl FileName {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        if let Some(digits) = name.strip_suffix(".wal") {
            let id = digits.parse().ok()?;
            return (segment_name(id) == name).then_some(Self::Segment(id));
        }
        if let Some(rest) = name.strip_suffix(".tmp") {
            return Self::parse(rest).map(|_| Self::Temporary);
        }
        let number = name.strip_prefix("spare.")?.parse().ok()?;
        (spare_name(number) == name).then_some(Self::Spare(number))
    }
}

pub(crate) fn segment_name(id: u64) -> String {
    format!("{id:020}.wal")
}

pub(crate) fn spare_name(number: u64) -> String {
    format!("spare.{number}")
}

/// Creates a file of `size` zeros. Its bytes are durable on return, its name is not.
pub(crate) fn create_zeroed(
    disk: &dyn Disk,
    path: &Path,
    size: u64,
) -> Result<Arc<dyn DiskFile>, WalError> {
    create_in_steps(disk, path, size, |_| Ok(Fill::Write))
}

/// How a new file gets the rest of its zeros.
#[derive(PartialEq, Eq)]
enum Fill {
    /// They are written, which makes the later syncs of commits fastest.
    Write,
    /// They are only allocated: the log needs the file soon, and its disk is busy.
    Allocate,
}

/// Like [`create_zeroed`], with a function to call before each step.
fn create_in_steps(
    disk: &dyn Disk,
    path: &Path,
    size: u64,
    before_step: impl Fn(&dyn DiskFile) -> io::Result<Fill>,
) -> Result<Arc<dyn DiskFile>, WalError> {
    let file = disk
        .open(path, OpenMode::CreateNew)
        .map_err(|error| WalError::io("create", path, error))?;
    let write = || -> io::Result<()> {
        let chunk = vec![0; ZERO_CHUNK_BYTES];
        let mut at = 0_u64;
        while at < size {
            if at.is_multiple_of(THROTTLE_STEP_BYTES) && before_step(&*file)? == Fill::Allocate {
                file.allocate(size)?;
                break;
            }
            let wanted = usize::try_from(size.saturating_sub(at)).unwrap_or(usize::MAX);
            let part = chunk.get(..wanted.min(chunk.len())).unwrap_or(&chunk);
            file.write_all_at(part, at)?;
            at += part.len() as u64;
        }
        file.sync_data()
    };
    write().map_err(|error| WalError::io("fill with zeros", path, error))?;
    Ok(file)
}

/// Files that are ready to become the next segment. The writer shares them with the thread that
/// prepares them, so that filling a file with zeros does not delay a commit.
pub(crate) struct SparePool {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    size: u64,
    ready: Mutex<VecDeque<PathBuf>>,
    /// Notified when there may be a new spare, and when waiting ends.
    changed: Condvar,
    next_number: AtomicU64,
    /// Whether to wait for space on a full disk and to prepare spares. False when the log closes.
    waits_for_space: AtomicBool,
    /// Free bytes in the current segment.
    active_free_bytes: AtomicU64,
    /// Current maximum number of spares.
    spares_max: AtomicUsize,
    fresh: Mutex<FreshSegments>,
}

/// The segments since the last rotation.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FreshSegments {
    /// No earlier segment becomes a spare.
    pub(crate) first: u64,
    /// The names of the segments before this one are durably gone.
    pub(crate) retired_end: u64,
}

impl SparePool {
    /// Starts with the spares found in the directory.
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path, size: u64, numbers: &[u64]) -> Self {
        let ready = numbers
            .iter()
            .map(|number| dir.join(spare_name(*number)))
            .collect();
        let next = numbers
            .iter()
            .max()
            .map_or(0, |number| number.saturating_add(1));
        Self {
            disk,
            dir: dir.to_owned(),
            size,
            ready: Mutex::new(ready),
            changed: Condvar::new(),
            next_number: AtomicU64::new(next),
            waits_for_space: AtomicBool::new(false),
            active_free_bytes: AtomicU64::new(0),
            spares_max: AtomicUsize::new(SPARES_MAX),
            fresh: Mutex::default(),
        }
    }

    pub(crate) fn fresh_segments(&self) -> FreshSegments {
        *lock(&self.fresh)
    }

    /// Replaces the spares, which may have old entries, by a file of zeros for the segment `next`.
    /// False if the disk has no space for it. The removal is durable when that segment has its name.
    pub(crate) fn start_afresh(&self, next: u64) -> Result<bool, WalError> {
        let used = std::mem::take(&mut *lock(&self.ready));
        for path in used {
            disk::remove_if_exists(&*self.disk, &path)
                .map_err(|error| WalError::io("remove", &path, error))?;
        }
        let zeroed = match self.create_spare(self.size, |_| Ok(Fill::Allocate)) {
            Err(error) if error.is_disk_full() => return Ok(false),
            created => created?,
        };
        lock(&self.ready).push_back(zeroed);
        lock(&self.fresh).first = next;
        Ok(true)
    }

    /// Sets the number of free bytes in the current segment.
    pub(crate) fn set_active_free_bytes(&self, bytes: u64) {
        self.active_free_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Bytes that the log can write without allocating more disk space.
    pub(crate) fn preallocated_bytes(&self) -> u64 {
        let spares = lock(&self.ready).len() as u64;
        spares * self.size + self.active_free_bytes.load(Ordering::Relaxed)
    }

    /// From now on, a full disk is waited for: the rest of the node may free space.
    pub(crate) fn enable_waiting_for_space(&self) {
        self.waits_for_space.store(true, Ordering::Relaxed);
    }

    /// From now on, a full disk is an error, also for callers that are already waiting, and no
    /// spares are prepared.
    pub(crate) fn stop_waiting_for_space(&self) {
        self.waits_for_space.store(false, Ordering::Relaxed);
        self.changed.notify_all();
    }

    /// Waits a moment for space on the disk or for a new spare.
    pub(crate) fn wait_for_space(&self) {
        self.wait(SPACE_POLL_INTERVAL);
    }

    /// Waits for a change, unless the log closes.
    fn wait(&self, timeout: Duration) {
        // Not `os::lock`, because a `Condvar` needs the plain guard.
        if let Ok(ready) = self.ready.lock()
            && self.waits_for_space.load(Ordering::Relaxed)
        {
            drop(self.changed.wait_timeout(ready, timeout));
        }
    }

    fn next_path(&self) -> PathBuf {
        self.dir
            .join(spare_name(self.next_number.fetch_add(1, Ordering::Relaxed)))
    }

    pub(crate) fn segment_path(&self, id: u64) -> PathBuf {
        self.dir.join(segment_name(id))
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.ready).is_empty()
    }

    /// Prepares one spare if there is none, in small steps, so that commits are hardly delayed.
    /// Allocates the rest at once if the current segment is more than half full. Stops early when
    /// the log closes: the next start removes the incomplete file.
    pub(crate) fn prepare_throttled(&self) -> Result<(), WalError> {
        let is_closing = || !self.waits_for_space.load(Ordering::Relaxed);
        if is_closing() || !self.is_empty() {
            return Ok(());
        }
        let result = self.create_spare(self.size, |file| {
            if is_closing() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            if self.active_free_bytes.load(Ordering::Relaxed) <= self.size / 2 {
                return Ok(Fill::Allocate);
            }
            // Before each step but the first, sync the previous step and pause.
            if !file.is_empty()? {
                file.sync_data()?;
                self.wait(THROTTLE_PAUSE);
            }
            Ok(Fill::Write)
        });
        match result {
            Ok(path) => lock(&self.ready).push_back(path),
            // The spare is no longer needed, and the error is probably the interruption above.
            Err(_) if is_closing() => {}
            Err(error) => return Err(error),
        }
        self.changed.notify_all();
        Ok(())
    }

    /// Creates a file that can become a segment. Its name need not be durable: if it is lost,
    /// another spare is created.
    fn create_spare(
        &self,
        size: u64,
        before_step: impl Fn(&dyn DiskFile) -> io::Result<Fill>,
    ) -> Result<PathBuf, WalError> {
        let path = self.next_path();
        let mut temporary = path.clone().into_os_string();
        temporary.push(".tmp");
        let temporary = PathBuf::from(temporary);
        self.check_free_space(&temporary, size)?;
        let created = create_in_steps(&*self.disk, &temporary, size, before_step);
        if let Err(error) = created {
            // An incomplete spare is useless and takes space on the full disk.
            if error.is_disk_full() {
                // If this fails, the next start removes the file.
                let _ = self.disk.remove(&temporary);
            }
            return Err(error);
        }
        let renamed = self.disk.rename(&temporary, &path);
        renamed.map_err(|error| WalError::io("rename", &temporary, error))?;
        Ok(path)
    }

    /// Checks the free space first, so that the last bytes of a disk are not spent on an incomplete
    /// spare.
    fn check_free_space(&self, path: &Path, size: u64) -> Result<(), WalError> {
        // If the free space is unknown, the write itself shows whether the file fits.
        let Ok(space) = self.disk.space(&self.dir) else {
            return Ok(());
        };
        if space.free >= size {
            return Ok(());
        }
        Err(WalError::io(
            "fill with zeros",
            path,
            disk::no_space_error(size, space.free),
        ))
    }

    /// Returns the file for the next segment: a spare, or a new file if no spare is ready or the
    /// segment must be larger. If the disk is full it waits for space, if allowed. Nothing can be
    /// lost meanwhile, because nothing was written yet.
    pub(crate) fn take(&self, size: u64, observer: &dyn Observer) -> Result<PathBuf, WalError> {
        let mut is_reported = false;
        loop {
            if size == self.size
                && let Some(path) = lock(&self.ready).pop_front()
            {
                return Ok(path);
            }
            match self.create_spare(size, |_| Ok(Fill::Allocate)) {
                Err(error)
                    if error.is_disk_full() && self.waits_for_space.load(Ordering::Relaxed) =>
                {
                    if !is_reported {
                        is_reported = true;
                        observer.waiting_for_space(&error);
                    }
                    self.wait_for_space();
                }
                result => return result,
            }
        }
    }

    /// Sets the limit and removes the spares beyond it. Returns whether there were any. If a file
    /// cannot be removed, it still tries the others, and returns the last error.
    pub(crate) fn set_limit(&self, limit: SpareLimit) -> Result<bool, WalError> {
        let spares_max = match limit {
            SpareLimit::Few => SPARES_MIN,
            SpareLimit::Many => SPARES_MAX,
        };
        self.spares_max.store(spares_max, Ordering::Relaxed);
        let mut ready = lock(&self.ready);
        let keep = ready.len().min(spares_max);
        let surplus = ready.split_off(keep);
        // Removing a file is slow, and the writer must not wait for the lock meanwhile.
        drop(ready);

        let mut result = Ok(!surplus.is_empty());
        for path in &surplus {
            if let Err(error) = self.disk.remove(path)
                && error.kind() != io::ErrorKind::NotFound
            {
                result = Err(WalError::io("remove", path, error));
            }
        }
        result
    }

    /// Keeps the file of a purged segment as a spare, or removes it. The directory is synced before
    /// the file can be written again, so that its old name is durably gone.
    pub(crate) fn recycle_or_remove(&self, segment: &Segment) -> Result<(), WalError> {
        let path = self.segment_path(segment.id);
        let length = segment
            .file
            .len()
            .map_err(|error| WalError::io("stat", &path, error))?;
        let is_reusable = length == self.size
            && segment.id >= self.fresh_segments().first
            && lock(&self.ready).len() < self.spares_max.load(Ordering::Relaxed);
        let kept = is_reusable.then(|| self.next_path());
        let result = match &kept {
            Some(spare) => self.disk.rename(&path, spare),
            None => self.disk.remove(&path),
        };
        result.map_err(|error| WalError::io("retire", &path, error))?;
        self.disk
            .sync_dir(&self.dir)
            .map_err(|error| WalError::io("sync", &self.dir, error))?;
        lock(&self.fresh).retired_end = segment.id.saturating_add(1);
        if let Some(spare) = kept {
            lock(&self.ready).push_back(spare);
            self.changed.notify_all();
        }
        Ok(())
    }

    /// Turns the file at `from` into the segment that `header` describes: writes and syncs the
    /// header, then renames the file and syncs the directory (W5). Returns the file and the CRC
    /// that the first batch needs.
    pub(crate) fn install(
        &self,
        from: &Path,
        header: &SegmentHeader,
    ) -> Result<(Arc<dyn DiskFile>, u32), WalError> {
        let to = self.segment_path(header.segment);
        let (block, crc) = header.encode();
        let open = self.disk.open(from, OpenMode::Write);
        let file = open.map_err(|error| WalError::io("open", from, error))?;
        file.write_all_at(&block, 0)
            .map_err(|error| WalError::io("write", from, error))?;
        file.sync_data()
            .map_err(|error| WalError::io("sync", from, error))?;
        self.disk
            .rename(from, &to)
            .map_err(|error| WalError::io("rename", from, error))?;
        self.disk
            .sync_dir(&self.dir)
            .map_err(|error| WalError::io("sync", &self.dir, error))?;
        Ok((file, crc))
    }
}

/// One segment and the positions of its entries.
pub(crate) struct Segment {
    pub(crate) id: u64,
    pub(crate) file: Arc<dyn DiskFile>,
    size_bytes: u64,
    /// The index of the entry at the first offset.
    first: Index,
    /// Where the record of each entry begins in the file.
    offsets: Vec<u32>,
}

impl Segment {
    pub(crate) fn new(id: u64, file: Arc<dyn DiskFile>, size_bytes: u64) -> Self {
        Self {
            id,
            file,
            size_bytes,
            first: Index::default(),
            offsets: Vec::new(),
        }
    }

    /// The entries in this segment; `None` if it has none.
    pub(crate) fn index_range(&self) -> Option<EntryRange> {
        let after_first = (self.offsets.len() as u64).checked_sub(1)?;
        Some(EntryRange {
            first: self.first,
            last: Index::new(self.first.get().saturating_add(after_first)),
        })
    }

    /// Offsets of the entries from index `from` on.
    pub(crate) fn offsets_from(&self, from: Index) -> &[u32] {
        let skip = from.get().checked_sub(self.first.get());
        let skip = skip.and_then(|skip| usize::try_from(skip).ok());
        skip.and_then(|skip| self.offsets.get(skip..))
            .unwrap_or_default()
    }

    fn truncate_from(&mut self, from: Index) {
        let keep = from.get().saturating_sub(self.first.get());
        self.offsets
            .truncate(usize::try_from(keep).unwrap_or(usize::MAX));
    }

    fn push(&mut self, index: Index, offset: u32) {
        // If the new entry does not follow the others, those were purged, or truncated below the
        // purge frontier. They are never read again.
        let follows = self
            .index_range()
            .is_some_and(|range| range.last.next() == index);
        if !follows {
            self.offsets.clear();
            self.first = index;
        }
        debug_assert!(
            self.offsets.last().is_none_or(|last| *last <= offset),
            "W6: later entries are later in the file"
        );
        self.offsets.push(offset);
    }
}

/// A change to the positions of entries.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OffsetChange {
    /// The entry at this index begins at this offset of the newest segment.
    Entry(Index, u32),
    /// Entries from this index on were removed.
    TruncateFrom(Index),
    /// All entries were removed.
    Clear,
}

/// The position of each durable entry.
#[derive(Default)]
pub(crate) struct OffsetIndex {
    segments: VecDeque<Segment>,
}

impl OffsetIndex {
    pub(crate) fn push_segment(&mut self, segment: Segment) {
        debug_assert!(
            self.segments
                .back()
                .is_none_or(|newest| newest.id <= segment.id),
            "segments are added from the oldest to the newest"
        );
        self.segments.push_back(segment);
    }

    pub(crate) fn apply(&mut self, change: OffsetChange) {
        match change {
            OffsetChange::Entry(index, offset) => {
                debug_assert!(!self.segments.is_empty(), "an entry is in a segment");
                if let Some(newest) = self.segments.back_mut() {
                    newest.push(index, offset);
                }
            }
            OffsetChange::TruncateFrom(from) => {
                for segment in &mut self.segments {
                    segment.truncate_from(from);
                }
            }
            OffsetChange::Clear => {
                for segment in &mut self.segments {
                    segment.offsets.clear();
                }
            }
        }
    }

    pub(crate) fn newest_id(&self) -> u64 {
        self.segments.back().map_or(0, |newest| newest.id)
    }

    /// The last entry in the segments before the one with this id.
    pub(crate) fn last_entry_before(&self, id: u64) -> Option<Index> {
        let earlier = self.segments.iter().take_while(|segment| segment.id < id);
        let ranges = earlier.filter_map(Segment::index_range);
        ranges.map(|range| range.last).max()
    }

    /// The segment that contains the entry.
    pub(crate) fn find(&self, index: Index) -> Option<&Segment> {
        self.segments.iter().rev().find(|segment| {
            segment
                .index_range()
                .is_some_and(|range| range.contains(index))
        })
    }

    /// See [`super::Handle::entry_before`].
    pub(crate) fn entry_before(&self, index: Index, distance_bytes: u64) -> Option<Index> {
        let newest = self.find(index)?;
        let entry_offset = u64::from(*newest.offsets_from(index).first()?);
        let backwards = self
            .segments
            .iter()
            .rev()
            .skip_while(|segment| segment.id != newest.id);
        let mut remaining_bytes = distance_bytes;
        for (position, segment) in backwards.enumerate() {
            // The distance counts from the entry in its own segment, and from the end in older
            // ones.
            let end = if position == 0 {
                entry_offset
            } else {
                segment.size_bytes
            };
            let is_far_enough =
                |offset: &u32| u64::from(*offset).saturating_add(remaining_bytes) <= end;
            if let Some(last) = segment
                .offsets
                .partition_point(is_far_enough)
                .checked_sub(1)
            {
                return Some(Index::new(segment.first.get().saturating_add(last as u64)));
            }
            remaining_bytes = remaining_bytes.saturating_sub(end);
        }
        None
    }

    /// Removes and returns the oldest segment if all its entries are purged. Never returns the
    /// newest segment.
    pub(crate) fn pop_purged(&mut self, purged: Index) -> Option<Segment> {
        let oldest = self.segments.front()?;
        let is_needed = oldest
            .index_range()
            .is_some_and(|range| range.last > purged);
        if is_needed || self.segments.len() < 2 {
            return None;
        }
        self.segments.pop_front()
    }

    /// The first index of the range that is in no segment.
    pub(crate) fn first_missing(&self, range: Option<EntryRange>) -> Option<Index> {
        let range = range?;
        let mut wanted = range.first;
        for stored in self.segments.iter().filter_map(Segment::index_range) {
            if stored.contains(wanted) {
                wanted = stored.last.next();
            }
        }
        (wanted <= range.last).then_some(wanted)
    }

    pub(crate) fn len(&self) -> usize {
        self.segments.len()
    }
}

#[cfg(test)]
mod tests {
    use bitacora_os::fake::MemDisk;

    use super::*;

    #[test]
    fn a_log_that_closes_does_not_fill_a_file_to_its_end() {
        let disk = Arc::new(MemDisk::new());
        let dir = Path::new("log");
        // With the pauses, filling this file takes at least eight seconds.
        let size = 1 << 30;
        let spares = SparePool::new(disk.clone(), dir, size, &[]);
        spares.enable_waiting_for_space();
        spares.set_active_free_bytes(size);
        std::thread::scope(|scope| {
            let filled = scope.spawn(|| spares.prepare_throttled());
            while disk.list(dir).unwrap().is_empty() {
                std::thread::yield_now();
            }
            spares.stop_waiting_for_space();
            filled.join().unwrap().unwrap();
        });
        assert!(spares.is_empty(), "the file was filled completely");
    }

    #[test]
    fn only_names_that_we_write_are_ours() {
        assert_eq!(
            FileName::parse(&segment_name(7)),
            Some(FileName::Segment(7))
        );
        assert_eq!(FileName::parse("spare.3"), Some(FileName::Spare(3)));
        assert_eq!(FileName::parse("spare.3.tmp"), Some(FileName::Temporary));
        assert_eq!(
            FileName::parse("00000000000000000001.wal.tmp"),
            Some(FileName::Temporary)
        );
        for other in [
            "1.wal",
            "spare.03",
            "spare.x",
            "notes",
            "+0000000000000000001.wal",
            ".tmp",
        ] {
            assert_eq!(FileName::parse(other), None, "{other}");
        }
    }
}
