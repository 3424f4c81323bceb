//! The files of the directory: their names, how they are written, and when they are removed.
//!
//! A file is opened for each read, so the number of files is not limited by descriptors.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bitacora_os::disk::{self, Disk, DiskFile, OpenMode};
use bitacora_os::lock;
use bytes::Bytes;

use crate::cache::Cache;
use crate::manifest::{FileMeta, MANIFEST_MAX_BYTES, Manifest, invalid};

const MANIFEST: &str = "manifest";
const MANIFEST_COPY: &str = "manifest.copy";
/// A new manifest, until it is renamed.
const NEXT_MANIFEST: &str = "manifest.tmp";
const BUFFER_BYTES: usize = 256 << 10;
/// A new file is synced in steps of this size, because one large sync at its end would stall the
/// syncs of the log.
const SYNC_BYTES: u64 = 8 << 20;

/// What a file contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    Values,
    History,
    Checkpoint,
}

impl FileKind {
    /// How its name ends.
    pub const fn suffix(self) -> &'static str {
        match self {
            Self::Values => ".values",
            Self::History => ".history",
            Self::Checkpoint => ".checkpoint",
        }
    }
}

/// The number in the name of a table or a checkpoint; `None` for any other name.
fn parse_number(name: &str) -> Option<u64> {
    let kinds = [FileKind::Values, FileKind::History, FileKind::Checkpoint];
    let digits = kinds
        .iter()
        .find_map(|kind| name.strip_suffix(kind.suffix()))?;
    digits.parse().ok()
}

/// A table or a checkpoint. A reference to this keeps the file on disk, unless the disk is full.
pub(crate) struct File {
    pub(crate) kind: FileKind,
    pub(crate) number: u64,
    pub(crate) path: PathBuf,
    /// Set when the durable manifest no longer names it.
    pub(crate) retired: OnceLock<Retirement>,
    is_removed: AtomicBool,
}

/// When a file has left the manifest, and how much space removing it frees.
pub(crate) struct Retirement {
    /// Monotonic time.
    pub(crate) at: Duration,
    pub(crate) bytes: u64,
}

impl File {
    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::SeqCst)
    }

    fn is_retired_before(&self, time: Option<Duration>) -> bool {
        match (self.retired.get(), time) {
            (Some(retirement), Some(time)) => retirement.at < time,
            _ => false,
        }
    }
}

pub(crate) struct Directory {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) path: PathBuf,
    pub(crate) cache: Cache,
    /// How many values were read from tables.
    pub(crate) value_reads: AtomicU64,
    /// The files that were registered and not yet removed.
    files: Mutex<Vec<Arc<File>>>,
    next_number: AtomicU64,
    is_writable: AtomicBool,
    /// Whether the manifest or its copy is missing or damaged.
    lacks_manifest_copy: AtomicBool,
}

impl Directory {
    /// It is read-only until [`Self::recover`].
    pub(crate) fn new(disk: Arc<dyn Disk>, path: PathBuf, cache: Cache) -> Self {
        Self {
            disk,
            path,
            cache,
            value_reads: AtomicU64::default(),
            files: Mutex::default(),
            next_number: AtomicU64::default(),
            is_writable: AtomicBool::default(),
            lacks_manifest_copy: AtomicBool::default(),
        }
    }

    /// The free space on the disk; unlimited if the file system does not report it.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.disk
            .space(&self.path)
            .map_or(u64::MAX, |space| space.free)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        match self.disk.list(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            names => names,
        }
    }

    /// The numbers of all tables and checkpoints on the disk.
    pub(crate) fn file_numbers(&self) -> io::Result<BTreeSet<u64>> {
        let names = self.names()?;
        Ok(names.iter().filter_map(|name| parse_number(name)).collect())
    }

    /// Reads the manifest, or else its copy.
    pub(crate) fn read_manifest(&self) -> io::Result<Manifest> {
        let error = match self.read_manifest_file(MANIFEST) {
            Ok(manifest) => return Ok(manifest),
            Err(error) => error,
        };
        let numbers = self.file_numbers()?;
        // The copy must match the files, because 0.2.0 does not update it. With an outdated copy,
        // recovery would remove the files that have replaced those that it names.
        if let Ok(copy) = self.read_manifest_file(MANIFEST_COPY)
            && copy.checkpoint.is_some() != numbers.is_empty()
            && copy.file_numbers().all(|number| numbers.contains(&number))
        {
            self.report_manifest(MANIFEST, &error);
            return Ok(copy);
        }
        match error.kind() {
            io::ErrorKind::NotFound if numbers.is_empty() => Ok(Manifest::default()),
            io::ErrorKind::NotFound => Err(invalid("the manifest is missing")),
            _ => Err(error),
        }
    }

    fn read_manifest_file(&self, name: &str) -> io::Result<Manifest> {
        let file = self.disk.open(&self.path.join(name), OpenMode::Read)?;
        let length = usize::try_from(file.len()?)
            .map_err(invalid)?
            .min(MANIFEST_MAX_BYTES);
        Manifest::from_bytes(&disk::read_exact_at(&*file, 0, length)?)
    }

    fn report_manifest(&self, name: &str, error: &io::Error) {
        if !self.lacks_manifest_copy.swap(true, Ordering::Relaxed) {
            tracing::error!(
                event = "manifest_damaged",
                file = %self.path.join(name).display(),
                %error,
                "one of the two manifests is damaged; the node writes it again. Check the disk"
            );
        }
    }

    /// Reads the manifest and its copy, to find damage.
    pub(crate) fn scrub_manifest(&self) {
        for name in [MANIFEST, MANIFEST_COPY] {
            if let Err(error) = self.read_manifest_file(name) {
                self.report_manifest(name, &error);
            }
        }
    }

    /// Whether writing the manifest again would restore one of the two files.
    pub(crate) fn lacks_manifest_copy(&self) -> bool {
        self.lacks_manifest_copy.load(Ordering::Relaxed)
    }

    /// Replaces the manifest and its copy durably, which is the commit. After an error, either
    /// nothing has changed, or the directory is closed.
    pub(crate) fn write_manifest(&self, bytes: &Bytes) -> io::Result<()> {
        self.check_writable()?;
        match self.replace_manifest_file(MANIFEST, bytes) {
            // Each way out of a full disk begins with a commit, which fits in the space of the
            // copy.
            Err(error) if disk::is_full(&error) && !self.lacks_manifest_copy() => {
                self.remove_manifest_copy()?;
                self.replace_manifest_file(MANIFEST, bytes)?;
            }
            replaced => replaced?,
        }
        self.copy_manifest(bytes)
            .inspect_err(|_| self.close())
            .map_err(io::Error::other)
    }

    /// Afterwards the copy has these bytes, or does not exist.
    fn copy_manifest(&self, bytes: &Bytes) -> io::Result<()> {
        match self.replace_manifest_file(MANIFEST_COPY, bytes) {
            Ok(()) => {
                self.lacks_manifest_copy.store(false, Ordering::Relaxed);
                Ok(())
            }
            Err(error) if disk::is_full(&error) => self.remove_manifest_copy(),
            Err(error) => Err(error),
        }
    }

    fn remove_manifest_copy(&self) -> io::Result<()> {
        self.lacks_manifest_copy.store(true, Ordering::Relaxed);
        disk::remove_if_exists(&*self.disk, &self.path.join(MANIFEST_COPY))?;
        self.sync()
    }

    fn replace_manifest_file(&self, name: &str, bytes: &Bytes) -> io::Result<()> {
        let next = self.path.join(NEXT_MANIFEST);
        let chunks = std::iter::once(Ok(bytes.clone()));
        disk::write_temp_file(&*self.disk, &next, bytes.len() as u64, chunks)?;
        if name == MANIFEST {
            // The names of new files must be durable before the manifest that has them.
            self.sync()?;
        }
        match self.disk.rename(&next, &self.path.join(name)) {
            Err(error) if disk::is_full(&error) => Err(error),
            Err(error) => {
                self.close();
                Err(error)
            }
            Ok(()) => self.sync(),
        }
    }

    /// Syncs the directory. A failure is final, also for lack of space: it is unknown which names
    /// are durable.
    fn sync(&self) -> io::Result<()> {
        self.disk
            .sync_dir(&self.path)
            .inspect_err(|_| self.close())
            .map_err(io::Error::other)
    }

    /// Makes the manifest durable, removes the files that it does not name, and allows writes.
    pub(crate) fn recover(&self) -> io::Result<()> {
        self.disk.create_dir_all(&self.path)?;
        // The last process may have ended between its rename and its sync.
        self.sync()?;
        self.disk
            .sync_dir(self.path.parent().unwrap_or(&self.path))?;
        // It may also have ended before it wrote the copy, which must not outlive its files.
        if let Ok(manifest) = self.read_manifest_file(MANIFEST)
            && self.read_manifest_file(MANIFEST_COPY).ok().as_ref() != Some(&manifest)
        {
            self.copy_manifest(&manifest.to_bytes())?;
        }

        let named: BTreeSet<_> = lock(&self.files)
            .iter()
            .map(|file| file.path.clone())
            .collect();
        self.remove_leftovers(&named)?;

        self.is_writable.store(true, Ordering::SeqCst);
        if !named.is_empty() || self.read_manifest_file(MANIFEST).is_ok() {
            // The removals must be durable, because the numbers of those files are used again.
            return self.sync();
        }
        self.write_manifest(&Manifest::default().to_bytes())
    }

    /// Removes an incomplete manifest, and the tables and checkpoints that are not in `named`.
    fn remove_leftovers(&self, named: &BTreeSet<PathBuf>) -> io::Result<()> {
        for name in self.names()? {
            let path = self.path.join(&name);
            let is_orphan = parse_number(&name).is_some() && !named.contains(&path);
            if name == NEXT_MANIFEST || is_orphan {
                disk::remove_if_exists(&*self.disk, &path)?;
            }
        }
        Ok(())
    }

    pub(crate) fn close(&self) {
        self.is_writable.store(false, Ordering::SeqCst);
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.is_writable.load(Ordering::SeqCst) {
            Ok(())
        } else {
            Err(io::Error::new(
                io::ErrorKind::WouldBlock,
                "the storage is closed",
            ))
        }
    }

    /// Starts to track a file, which a sweep removes when the last reference to it is gone.
    pub(crate) fn register(&self, kind: FileKind, number: u64) -> Arc<File> {
        let path = self.path.join(format!("{number:012}{}", kind.suffix()));
        let file = Arc::new(File {
            kind,
            number,
            path,
            retired: OnceLock::new(),
            is_removed: false.into(),
        });
        self.next_number
            .fetch_max(number.saturating_add(1), Ordering::Relaxed);
        lock(&self.files).push(file.clone());
        file
    }

    /// Creates a file if the disk has room for `expected_bytes`.
    pub(crate) fn create(&self, kind: FileKind, expected_bytes: u64) -> io::Result<FileWriter> {
        self.check_writable()?;
        disk::check_free_space(&*self.disk, &self.path, expected_bytes)?;
        let file = self.register(kind, self.next_number.fetch_add(1, Ordering::Relaxed));
        let handle = self.disk.open(&file.path, OpenMode::CreateNew)?;
        let meta = FileMeta {
            number: file.number,
            ..FileMeta::default()
        };
        Ok(FileWriter {
            file,
            handle,
            meta,
            buffer: Vec::new(),
        })
    }

    pub(crate) fn open(&self, file: &File) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(&file.path, OpenMode::Read)
    }

    pub(crate) fn read(&self, file: &File, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let handle = self.open(file)?;
        // A wrong length must not allocate much.
        if length > SYNC_BYTES && length > handle.len()? {
            return Err(invalid("it is truncated"));
        }
        disk::read_exact_at(&*handle, offset, length.try_into().map_err(invalid)?)
    }

    /// Compares a whole file with its checksum.
    pub(crate) fn verify(&self, file: &File, expected: &FileMeta) -> io::Result<()> {
        let handle = self.open(file)?;
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut crc = 0;
        if handle.len()? != expected.bytes {
            return Err(invalid("it has a wrong length"));
        }
        // This also drops clean pages, so that the bytes come from the device.
        handle.start_writeback(0..expected.bytes);
        for offset in (0..expected.bytes).step_by(BUFFER_BYTES) {
            let length = handle.read_at(&mut buffer, offset)?;
            debug_assert!(length <= buffer.len(), "a read stays within its buffer");
            crc = crc32c::crc32c_append(crc, buffer.get(..length).unwrap_or_default());
        }
        if crc == expected.crc {
            Ok(())
        } else {
            Err(invalid("it has a wrong checksum"))
        }
    }

    /// Removes the files that nothing refers to.
    pub(crate) fn sweep(&self) -> io::Result<()> {
        self.sweep_and_evict(None)
    }

    /// Like [`Self::sweep`], and also removes the files that were retired before this time,
    /// although readers still refer to them.
    pub(crate) fn sweep_and_evict(&self, retired_before: Option<Duration>) -> io::Result<()> {
        self.check_writable()?;
        let is_unused = |file: &mut Arc<File>| {
            Arc::strong_count(file) == 1 || file.is_retired_before(retired_before)
        };
        let unused: Vec<_> = lock(&self.files).extract_if(.., is_unused).collect();
        for file in &unused {
            file.is_removed.store(true, Ordering::SeqCst);
            self.cache.remove_table(file.number);
            disk::remove_if_exists(&*self.disk, &file.path)?;
        }
        Ok(())
    }

    /// Whether readers keep a file that was retired before this time.
    pub(crate) fn has_retired_before(&self, time: Option<Duration>) -> bool {
        lock(&self.files)
            .iter()
            .any(|file| file.is_retired_before(time))
    }

    /// The length of the files that only readers keep.
    pub(crate) fn retired_bytes(&self) -> u64 {
        lock(&self.files)
            .iter()
            .filter_map(|file| file.retired.get())
            .map(|retirement| retirement.bytes)
            .sum()
    }
}

/// Writes a new file. If it is dropped, the next sweep removes the file.
pub(crate) struct FileWriter {
    file: Arc<File>,
    handle: Arc<dyn DiskFile>,
    /// The length and the checksum so far, including the bytes in `buffer`.
    pub(crate) meta: FileMeta,
    buffer: Vec<u8>,
}

impl FileWriter {
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.meta.bytes += bytes.len() as u64;
        self.meta.crc = crc32c::crc32c_append(self.meta.crc, bytes);
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() < BUFFER_BYTES {
            return Ok(());
        }
        let range = self.write_buffer()?..self.meta.bytes;
        let completes_step = range.start / SYNC_BYTES != range.end / SYNC_BYTES;
        if completes_step {
            return self.handle.sync_data();
        }
        self.handle.start_writeback(range);
        Ok(())
    }

    /// Writes the buffer to the file, without a sync. Returns the offset at which it was written.
    fn write_buffer(&mut self) -> io::Result<u64> {
        let offset = self.meta.bytes - self.buffer.len() as u64;
        self.handle.write_all_at(&self.buffer, offset)?;
        self.buffer.clear();
        Ok(offset)
    }

    /// Makes the content durable. The next manifest makes the name durable.
    pub(crate) fn finish(mut self) -> io::Result<(Arc<File>, FileMeta)> {
        self.write_buffer()?;
        self.handle.sync_data()?;
        Ok((self.file, self.meta))
    }
}
