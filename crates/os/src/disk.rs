//! Files. Everything that a node stores goes through this file.
//!
//! Written bytes are durable only after [`DiskFile::sync_data`]. A new or changed name is durable
//! only after [`Disk::sync_dir`]. After an error from a write or a sync, do not retry: the
//! kernel may have dropped the pages (invariant W3 of `wal`).

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bitacora_types::{Index, whole_ms};
use bitacora_types::{read_pem, read_text};
use bytes::Bytes;

use super::process;

/// How to open a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// The file must exist. Read only.
    Read,
    /// The file must exist. Read and write.
    Write,
    /// The file must not exist. Read and write.
    CreateNew,
}

/// Free space and size of a file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    /// Bytes that this process may still use.
    pub free: u64,
    /// Total size in bytes.
    pub size: u64,
}

/// Metadata of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileMetadata {
    /// Length in bytes.
    pub length: u64,
    /// Time of the last write in milliseconds since 1970; 0 if unknown.
    pub modified_unix_ms: u64,
    /// False for a directory, a device, a pipe or a symbolic link.
    pub is_file: bool,
}

/// An entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirEntry {
    pub name: String,
    pub kind: EntryKind,
}

/// What a [`DirEntry`] is. A symbolic link is what its target is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    /// The fields are those of [`FileMetadata`].
    File {
        length: u64,
        modified_unix_ms: u64,
    },
    Directory,
    BrokenLink,
}

/// The files of one node.
pub trait Disk: Send + Sync + 'static {
    /// Creates a directory and its parents. Succeeds if it exists. Durable after [`Disk::sync_dir`]
    /// of its parent.
    ///
    /// # Errors
    /// A directory cannot be created, for example because a file has its name.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// The names of the regular files in a directory, sorted.
    ///
    /// # Errors
    /// The directory does not exist, or cannot be read.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// The entries of a directory, in any order, without devices and pipes.
    ///
    /// # Errors
    /// The directory does not exist, or it or the metadata of an entry cannot be read.
    fn read_dir(&self, dir: &Path) -> io::Result<Vec<DirEntry>>;

    /// Removes an empty directory. Durable after [`Disk::sync_dir`] of its parent.
    ///
    /// # Errors
    /// The directory does not exist, is not empty, or cannot be removed.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;

    /// Opens a file.
    ///
    /// # Errors
    /// `NotFound` or `AlreadyExists` if the file does not meet the condition of `mode`, or any
    /// other error of the system.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file and replaces an existing one. Durable after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// `from` does not exist, or one of the directories cannot be changed.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Durable after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// `NotFound` if the file does not exist, or any other error of the system.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable. An empty path means the current directory.
    ///
    /// # Errors
    /// The directory cannot be opened or synced. Its names may then not be durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Free space and size of the file system of a directory.
    ///
    /// # Errors
    /// The directory does not exist, or its file system does not report its space.
    fn space(&self, dir: &Path) -> io::Result<Space>;

    /// The metadata of a file. A symbolic link is not followed.
    ///
    /// # Errors
    /// Nothing has this path, or its metadata cannot be read.
    fn metadata(&self, path: &Path) -> io::Result<FileMetadata>;

    /// Locks a file for this process until the guard is dropped, and creates it if necessary.
    ///
    /// # Errors
    /// `WouldBlock` if another process holds the lock. Other kinds if the file cannot be opened or
    /// locked.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;

    /// Lets those who may use the file `from` use the file `to`. A disk without users does nothing.
    ///
    /// # Errors
    /// Those of [`crate::file_access::copy_access`].
    fn copy_access(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// An open file.
pub trait DiskFile: Send + Sync + 'static {
    /// Reads up to `buffer.len()` bytes. Returns fewer only at the end of the file.
    ///
    /// # Errors
    /// The disk fails.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes`. Not durable before [`DiskFile::sync_data`].
    ///
    /// # Errors
    /// The disk fails or is full, the file would be too large, or it is open for reading only. A
    /// part of the bytes may have been written.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes everything written to this file durable, including the metadata needed to read it.
    ///
    /// # Errors
    /// The disk fails or is full. The written bytes may be lost, even if a later sync succeeds.
    fn sync_data(&self) -> io::Result<()>;

    /// Extends the file to `length` bytes with zeros, and reserves their space. Not durable before
    /// [`DiskFile::sync_data`]. This is faster than writing zeros, but then the first write to each
    /// block also changes the metadata, which slows down its sync.
    ///
    /// # Errors
    /// The disk fails or is full, or this process may not write a file of this length.
    fn allocate(&self, length: u64) -> io::Result<()> {
        extend_with_zeros(self, length)
    }

    /// Starts to write a range to the disk, so that a later sync has less to do. Only a hint.
    fn start_writeback(&self, _range: Range<u64>) {}

    /// Shortens the file to `length` bytes. Not durable before [`DiskFile::sync_data`].
    ///
    /// # Errors
    /// The disk fails, or the file is open for reading only.
    fn truncate(&self, length: u64) -> io::Result<()>;

    /// Length in bytes.
    ///
    /// # Errors
    /// The metadata of the file cannot be read.
    fn len(&self) -> io::Result<u64>;

    /// Whether the length is 0.
    ///
    /// # Errors
    /// Those of [`DiskFile::len`].
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

fn extend_with_zeros(file: &(impl DiskFile + ?Sized), length: u64) -> io::Result<()> {
    const ZEROS: &[u8] = &[0; 32 << 10];
    for offset in (file.len()?..length).step_by(ZEROS.len()) {
        let remaining = usize::try_from(length - offset).unwrap_or(usize::MAX);
        file.write_all_at(ZEROS.get(..remaining).unwrap_or(ZEROS), offset)?;
    }
    Ok(())
}

/// A large file is synced at this interval while it is written.
pub const SYNC_INTERVAL_BYTES: u64 = 512 << 10;
/// The errno of a failing device.
pub const EIO: i32 = 5;

/// Whether the error means that the disk is full. Freeing space can resolve it.
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Whether the cause of the error is the disk and not the caller: the disk fails, is full, or does
/// not allow a file of this size.
pub fn is_disk_failure(error: &io::Error) -> bool {
    is_full(error)
        || error.raw_os_error() == Some(EIO)
        || error.kind() == io::ErrorKind::FileTooLarge
}

/// The error for a write that is refused in advance for lack of space.
pub fn no_space_error(needed_bytes: u64, free: u64) -> io::Error {
    let message = format!("no space left on device: {needed_bytes} bytes needed, {free} free");
    io::Error::new(io::ErrorKind::StorageFull, message)
}

/// Checks that this process may write a file of `needed_bytes` bytes.
///
/// # Errors
/// `FileTooLarge` if the limit (`ulimit -f`) is lower.
pub fn check_file_size_limit(needed_bytes: u64) -> io::Result<()> {
    if needed_bytes > process::file_size_limit() {
        Err(file_too_large_error(needed_bytes))
    } else {
        Ok(())
    }
}

fn file_too_large_error(needed_bytes: u64) -> io::Error {
    let limit = process::file_size_limit();
    let message = format!(
        "a file of {needed_bytes} bytes is needed, this process may write {limit}: raise `ulimit \
         -f` or `LimitFSIZE=`"
    );
    io::Error::new(io::ErrorKind::FileTooLarge, message)
}

/// Refuses a file that does not fit, so that no incomplete file uses up the free space.
///
/// # Errors
/// `StorageFull` if the file system has less free space, or the error of [`check_file_size_limit`].
pub fn check_free_space(disk: &dyn Disk, dir: &Path, needed_bytes: u64) -> io::Result<()> {
    check_file_size_limit(needed_bytes)?;
    // If the free space is unknown, the write itself will show whether the file fits.
    let Ok(space) = disk.space(dir) else {
        return Ok(());
    };
    if space.free >= needed_bytes {
        Ok(())
    } else {
        Err(no_space_error(needed_bytes, space.free))
    }
}

/// From now on, only this user can read the files and directories that this process creates.
pub fn make_new_files_private() {
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
}

/// Writes a file of `length` bytes under a temporary name, and syncs it. Replaces an existing file.
/// An incomplete file is removed. Blocks.
///
/// # Errors
/// The file does not fit, a chunk is an error, or a call to the disk fails.
pub fn write_temp_file(
    disk: &dyn Disk,
    path: &Path,
    length: u64,
    chunks: impl Iterator<Item = io::Result<Bytes>>,
) -> io::Result<Arc<dyn DiskFile>> {
    remove_if_exists(disk, path)?;
    check_free_space(disk, path.parent().unwrap_or(path), length)?;
    let file = disk.open(path, OpenMode::CreateNew)?;
    let write = || {
        let end = chunks.into_iter().try_fold(0, |end, chunk| {
            write_with_periodic_sync(&*file, &chunk?, end)
        })?;
        debug_assert_eq!(end, length);
        file.sync_data()
    };
    match write() {
        Ok(()) => Ok(file),
        Err(error) => {
            remove_if_exists(disk, path)?;
            Err(error)
        }
    }
}

/// Writes the next bytes of a large file and returns the new end offset. Syncs periodically,
/// because one large sync at the end would stall the log syncs that clients wait for.
///
/// # Errors
/// A write or a sync fails.
pub fn write_with_periodic_sync(file: &dyn DiskFile, bytes: &[u8], offset: u64) -> io::Result<u64> {
    let mut end = offset;
    for chunk in bytes.chunks(usize::try_from(SYNC_INTERVAL_BYTES).unwrap_or(usize::MAX)) {
        let start = end;
        file.write_all_at(chunk, start)?;
        end = start.saturating_add(chunk.len() as u64);
        if start / SYNC_INTERVAL_BYTES != end / SYNC_INTERVAL_BYTES {
            file.sync_data()?;
        }
    }
    Ok(end)
}

/// Syncs `dir` and its ancestors, so that the whole path is durable.
///
/// # Errors
/// A sync fails, unless the reason is that the directory may not be opened or cannot be synced at
/// all.
pub fn sync_ancestors(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    let is_ignorable = |kind| {
        matches!(
            kind,
            InvalidInput | PermissionDenied | ReadOnlyFilesystem | Unsupported
        )
    };
    for dir in dir.ancestors() {
        match disk.sync_dir(dir) {
            // A directory that this process may not open or change existed before, and needs no
            // sync. Some shared file systems do not sync directories.
            Err(error) if !is_ignorable(error.kind()) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Removes a file, if it exists.
///
/// # Errors
/// The file exists and cannot be removed.
pub fn remove_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// A disk failure after which the node cannot continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// A call to the operating system failed.
    Io(String),
    /// The data on the disk is not what was written; in this entry of the log, if that is known.
    Corruption(String, Option<Index>),
}

/// The state of the disk, as reported by the code that uses it. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct DiskHealth(Arc<Reports>);

#[derive(Debug, Default)]
struct Reports {
    io: OnceLock<Failure>,
    corruption: OnceLock<Failure>,
    is_full: AtomicBool,
}

impl DiskHealth {
    /// Reports a failure. Only the first one is kept, because the later ones follow from it.
    pub fn report_failure(&self, failure: &dyn std::fmt::Display) {
        self.0.io.get_or_init(|| Failure::Io(failure.to_string()));
    }

    /// Reports corrupt data. Only the first failure is kept.
    pub fn report_corruption(&self, details: &dyn std::fmt::Display, entry: Option<Index>) {
        self.0
            .corruption
            .get_or_init(|| Failure::Corruption(details.to_string(), entry));
    }

    /// The first I/O error, or else the first corruption, from which a node may recover.
    pub fn failure(&self) -> Option<&Failure> {
        self.0.io.get().or(self.0.corruption.get())
    }

    /// Reports whether the log is waiting for free space.
    pub fn set_full(&self, is_full: bool) {
        self.0.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Whether the log is waiting for free space, even if the file system reports free space.
    pub fn is_full(&self) -> bool {
        self.0.is_full.load(Ordering::Relaxed)
    }
}

/// Reads exactly `length` bytes from `offset`.
///
/// # Errors
/// `UnexpectedEof` if the file ends earlier, or the error of the read.
pub fn read_exact_at(file: &dyn DiskFile, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0; length];
    let read = file.read_at(&mut buffer, offset)?;
    if read < length {
        let message = format!("expected {length} bytes at offset {offset}, found {read}");
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, message));
    }
    Ok(buffer)
}

/// Reads a file from its beginning to its end.
pub struct FileReader<'a> {
    file: &'a dyn DiskFile,
    /// The bytes that were read so far.
    pub offset: u64,
}

impl<'a> FileReader<'a> {
    /// Creates a reader at the beginning of the file. It has no buffer.
    pub fn new(file: &'a dyn DiskFile) -> Self {
        Self { file, offset: 0 }
    }
}

impl io::Read for FileReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset = self.offset.saturating_add(read as u64);
        Ok(read)
    }
}

/// Replaces a small file atomically: after a crash there is either the old or the new file. Writes
/// and syncs a temporary file, renames it, and syncs the directory.
///
/// # Errors
/// One of these steps fails. The file then has either its old or its new content.
pub fn replace_file(disk: &dyn Disk, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = dir.join(format!("{name}.tmp"));
    remove_if_exists(disk, &temporary)?;
    let file = disk.open(&temporary, OpenMode::CreateNew)?;
    file.write_all_at(bytes, 0)?;
    file.sync_data()?;
    disk.rename(&temporary, &dir.join(name))?;
    disk.sync_dir(dir)
}

/// Opens a file for appending, and creates it if necessary. For the output of commands, not for
/// data of a node.
///
/// # Errors
/// The file cannot be opened or created.
pub fn open_append(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)
}

/// Reads a text file that the user named. Also works with pipes.
///
/// # Errors
/// The file cannot be opened, or those of [`read_text`].
pub fn read_text_file(path: &Path) -> io::Result<String> {
    read_text(File::open(path)?)
}

/// The same for certificates and keys.
///
/// # Errors
/// The file cannot be opened, or those of [`read_pem`].
pub fn read_pem_file(path: &Path) -> io::Result<String> {
    read_pem(File::open(path)?)
}

/// The file system of the machine.
pub struct SystemDisk;

impl Disk for SystemDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        std::fs::create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn read_dir(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            let kind = match std::fs::metadata(entry.path()) {
                Ok(stat) if stat.is_dir() => EntryKind::Directory,
                Ok(stat) if stat.is_file() => EntryKind::File {
                    length: stat.len(),
                    modified_unix_ms: modified_unix_ms(&stat),
                },
                Ok(_) => continue,
                Err(_) if entry.path().is_symlink() => EntryKind::BrokenLink,
                // Another process has removed it meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            entries.push(DirEntry {
                name: entry.file_name().to_string_lossy().into_owned(),
                kind,
            });
        }
        Ok(entries)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        std::fs::remove_dir(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(mode != OpenMode::Read)
            .create_new(mode == OpenMode::CreateNew)
            .mode(0o600);
        Ok(Arc::new(SystemFile(options.open(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = if dir.as_os_str().is_empty() {
            Path::new(".")
        } else {
            dir
        };
        File::open(dir)?.sync_all()
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        let stat = rustix::fs::statvfs(dir)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(Space {
            free: bytes(stat.f_bavail),
            size: bytes(stat.f_blocks),
        })
    }

    fn metadata(&self, path: &Path) -> io::Result<FileMetadata> {
        let stat = std::fs::symlink_metadata(path)?;
        Ok(FileMetadata {
            length: stat.len(),
            modified_unix_ms: modified_unix_ms(&stat),
            is_file: stat.is_file(),
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut options = OpenOptions::new();
        let file = options
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(file)),
            Err(std::fs::TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(std::fs::TryLockError::Error(error)) => Err(error),
        }
    }

    fn copy_access(&self, from: &Path, to: &Path) -> io::Result<()> {
        crate::file_access::copy_access(&File::open(from)?, &File::open(to)?)
    }
}

fn modified_unix_ms(stat: &std::fs::Metadata) -> u64 {
    let written = stat.modified().ok();
    written
        .and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok())
        .map_or(0, whole_ms)
}

struct SystemFile(File);

impl DiskFile for SystemFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            match self.0.read_at(rest, offset.saturating_add(filled as u64)) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0
            .write_all_at(bytes, offset)
            .map_err(|error| match error.kind() {
                io::ErrorKind::FileTooLarge => {
                    file_too_large_error(offset.saturating_add(bytes.len() as u64))
                }
                _ => error,
            })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, length: u64) -> io::Result<()> {
        check_file_size_limit(length)?;
        match rustix::fs::fallocate(&self.0, rustix::fs::FallocateFlags::empty(), 0, length) {
            Err(rustix::io::Errno::OPNOTSUPP) => extend_with_zeros(self, length),
            result => Ok(result?),
        }
    }

    /// Tells Linux that the range is not needed. For dirty pages, that starts the writeback, and
    /// leaves them in the cache.
    #[cfg(target_os = "linux")]
    fn start_writeback(&self, range: Range<u64>) {
        let length = std::num::NonZero::new(range.end.saturating_sub(range.start));
        // This is only a hint. The next sync writes the range in any case.
        let _ = rustix::fs::fadvise(&self.0, range.start, length, rustix::fs::Advice::DontNeed);
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.0.set_len(length)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_allocated_file_keeps_its_bytes_and_ends_in_zeros() {
        let dir = tempfile::tempdir().unwrap();
        for (name, allocate) in [
            (
                "allocated",
                (|file, length| file.allocate(length)) as fn(&dyn DiskFile, u64) -> _,
            ),
            ("written", |file, length| extend_with_zeros(file, length)),
        ] {
            let file = SystemDisk
                .open(&dir.path().join(name), OpenMode::CreateNew)
                .unwrap();
            file.write_all_at(b"abc", 0).unwrap();
            allocate(&*file, 100_000).unwrap();
            let expected = [&b"abc"[..], &vec![0; 99_997]].concat();
            assert_eq!(std::fs::read(dir.path().join(name)).unwrap(), expected);
        }
    }

    #[test]
    fn a_replaced_file_has_the_new_bytes_and_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        replace_file(&SystemDisk, dir.path(), "identity", b"old and longer").unwrap();
        replace_file(&SystemDisk, dir.path(), "identity", b"new").unwrap();
        assert_eq!(SystemDisk.list(dir.path()).unwrap(), ["identity"]);
        let file = SystemDisk
            .open(&dir.path().join("identity"), OpenMode::Read)
            .unwrap();
        assert_eq!(read_exact_at(&*file, 0, 3).unwrap(), b"new");
        assert_eq!(file.len().unwrap(), 3);
    }

    #[test]
    fn first_failure_is_kept_and_errors_are_classified() {
        let health = DiskHealth::default();
        assert_eq!(health.failure(), None);
        health.clone().report_failure(&"one");
        health.report_corruption(&"two", None);
        assert_eq!(health.failure(), Some(&Failure::Io("one".to_owned())));
        // ENOSPC, EDQUOT, EIO.
        let is_full = |errno| is_full(&io::Error::from_raw_os_error(errno));
        assert_eq!([28, 122, 5].map(is_full), [true, true, false]);
        assert!(super::is_full(&no_space_error(2, 1)));
        // And EFBIG, ENOENT.
        let is_disk_failure = |errno| is_disk_failure(&io::Error::from_raw_os_error(errno));
        assert_eq!(
            [28, 122, 5, 27, 2].map(is_disk_failure),
            [true, true, true, true, false]
        );
    }

    #[test]
    fn space_and_metadata_report_sizes() {
        let dir = tempfile::tempdir().unwrap();
        let space = SystemDisk.space(dir.path()).unwrap();
        assert!(space.size > 0 && space.free <= space.size, "{space:?}");
        replace_file(&SystemDisk, dir.path(), "file", b"twelve bytes").unwrap();
        let about = SystemDisk.metadata(&dir.path().join("file")).unwrap();
        assert_eq!(about.length, 12);
        assert!(about.modified_unix_ms > 1_600_000_000_000, "{about:?}");
    }

    #[test]
    fn a_directory_is_locked_for_one_process_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let guard = SystemDisk.lock(&path).unwrap();
        let refused = SystemDisk.lock(&path).err().unwrap();
        assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
        drop(guard);
        assert!(SystemDisk.lock(&path).is_ok());
    }

    #[test]
    fn a_long_file_is_synced_while_it_is_written() {
        let disk = crate::fake::MemDisk::new();
        let path = Path::new("long");
        let file = disk.open(path, OpenMode::CreateNew).unwrap();
        disk.sync_dir(Path::new("")).unwrap();
        let mut end = 0;
        for length in (0..20).map(|chunk| [100, 300, 2_000][chunk % 3] << 10) {
            end = write_with_periodic_sync(&*file, &vec![7; length], end).unwrap();
            let kept = disk
                .after_crash(crate::fake::TearPolicy::Nothing, 1)
                .file_content(path)
                .unwrap()
                .len() as u64;
            assert!(
                end - kept <= SYNC_INTERVAL_BYTES,
                "{kept} of {end} bytes are on disk"
            );
        }
        assert_eq!(
            disk.file_content(path).unwrap(),
            vec![7; usize::try_from(end).unwrap()]
        );
    }
}
