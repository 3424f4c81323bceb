//! Snapshot files: written beside the log under a temporary name, then renamed.
//!
//! # Invariants
//! - A file with its final name is complete, synced and verified.
//! - An older snapshot is removed only after the newer one is durable under its final name.
//! - A received snapshot gets its final name only after it was decoded or verified.
//! - Before [`SnapshotStore::open`] returns, the name of the snapshot that it found is durable.
//!   The process that renamed the file may have exited before it synced the directory, and from now
//!   on the log that the snapshot covers may be purged.
//!
//! # Not here
//! The format (`state::snapshot`), the time for a snapshot (`state_machine`), receiving
//! (`receive`) and sending (`send`).

use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_admission::ProcessMemory;
use bitacora_os::disk::{self, Disk, DiskFile, FileReader, OpenMode};
use bitacora_os::{lock, process};
use bitacora_state::snapshot::{self, SnapshotError};
use bitacora_state::{State, StateView};
use bytes::Bytes;

use crate::context::Context;
use crate::identity::{SNAPSHOT_SUFFIX as SUFFIX, SNAPSHOTS_DIR, TEMP_SUFFIX};
use crate::raft::codec;
use crate::raft::error::StartError;
use crate::raft::types::SnapshotMeta;

const BUILDING_FILE_NAME: &str = "building.tmp";
const INCOMING_PREFIX: &str = "incoming";
/// Minimum time between two verifications of a file that a receiver has found corrupt.
const REVERIFY_INTERVAL: Duration = Duration::from_mins(1);
/// A snapshot is synced at this interval while it is received. No client waits for the log of its
/// receiver, but the last sync must end before the sender's timeout.
const RECEIVE_SYNC_BYTES: u64 = 8 << 20;
/// Size of the buffer for reading.
const READ_BYTES: usize = 1 << 20;

/// A complete snapshot on disk.
#[derive(Clone)]
pub(crate) struct SnapshotFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    length: u64,
    /// The memory that the changes in it may take when it is decoded.
    changes_max_bytes: u64,
    /// Removes the file if it never gets its final name.
    temporary: Option<Arc<TempFileGuard>>,
    /// Its decoded state, if it was decoded. Installing the snapshot takes it.
    state: Arc<Mutex<Option<State>>>,
    /// Whether it was only verified, because its state does not fit beside the current one.
    exceeds_memory: bool,
    /// Whether the disk has corrupted the file after it was complete.
    is_corrupt: Arc<AtomicBool>,
    /// When it was last verified again, on the node's monotonic clock.
    verified_at: Arc<Mutex<Option<Duration>>>,
}

impl SnapshotFile {
    fn new(path: PathBuf, file: Arc<dyn DiskFile>, length: u64, changes_max_bytes: u64) -> Self {
        Self {
            path,
            file,
            length,
            changes_max_bytes,
            temporary: None,
            state: Arc::default(),
            exceeds_memory: false,
            is_corrupt: Arc::default(),
            verified_at: Arc::default(),
        }
    }

    /// Call this before the snapshot is decoded: see [`Context::oversized_bytes`]. Blocks.
    pub(crate) fn report_if_oversized(&self, context: &Context) {
        let reader = BufReader::new(FileReader::new(&*self.file));
        if let Some(bytes) =
            snapshot::keys_bytes_above(reader, self.length, context.oversized_bytes())
        {
            context.report_oversized_state(bytes);
        }
    }

    /// Decodes the snapshot and checks that it is the one that `meta` describes. Blocks. Calls
    /// `progress` with the number of bytes read so far; an error of `progress` ends the decoding.
    /// If the process gets near its limit, the snapshot is only verified.
    pub(crate) fn into_decoded(
        self,
        meta: &SnapshotMeta,
        memory: &ProcessMemory,
        progress: ProgressCallback<'_>,
    ) -> io::Result<Self> {
        let while_it_fits = |at| {
            if memory.is_near_limit() {
                Err(io::ErrorKind::OutOfMemory.into())
            } else {
                progress(at)
            }
        };
        let (found, state) = match decode_with_progress(&self, &while_it_fits) {
            Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                (read_with(&self, progress, |bytes| snapshot::verify(bytes))?.0, None)
            }
            decoded => decoded.map(|(found, state)| (found, Some(state)))?,
        };
        if found != *meta {
            let why = format!("the snapshot covers {found}, but its message says {meta}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(Self { exceeds_memory: state.is_none(), state: Arc::new(Mutex::new(state)), ..self })
    }

    /// Verifies the whole file again, because a receiver has reported that it is corrupt. If that
    /// is true, a new snapshot soon replaces it ([`SnapshotStore::is_corrupt`]). Does nothing if
    /// the last call was less than [`REVERIFY_INTERVAL`] ago: the receiver may be at fault.
    /// Blocks.
    pub(crate) fn reverify(&self, now: Duration) -> io::Result<()> {
        let mut verified_at = lock(&self.verified_at);
        if verified_at.is_some_and(|last| now.saturating_sub(last) < REVERIFY_INTERVAL) {
            return Ok(());
        }
        *verified_at = Some(now);
        drop(verified_at);
        let offsets = (0..self.length).step_by(READ_BYTES);
        let chunks = offsets.map(|offset| self.read(offset, READ_BYTES as u64));
        if snapshot::has_valid_checksum(chunks)? {
            return Ok(());
        }
        let error = io::Error::new(io::ErrorKind::InvalidData, "its checksum does not match");
        self.mark_corrupt(&error);
        Err(error)
    }

    fn mark_corrupt(&self, error: &io::Error) {
        self.is_corrupt.store(true, Ordering::Relaxed);
        tracing::error!(
            event = "snapshot_corrupt",
            file = %self.path.display(),
            %error,
            "the disk has corrupted a snapshot; a new one will be created"
        );
    }

    /// Its length in bytes.
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Reads at most `at_most` bytes from `offset`. Reads fewer only at the end.
    pub(crate) fn read(&self, offset: u64, at_most: u64) -> io::Result<Bytes> {
        let length = self.length.saturating_sub(offset).min(at_most);
        let length = usize::try_from(length).map_err(io::Error::other)?;
        let read = disk::read_exact_at(&*self.file, offset, length).map(Bytes::from);
        read.inspect_err(|error| self.mark_corrupt(error))
    }
}

/// A callback that gets the number of bytes read so far.
pub(super) type ProgressCallback<'a> = &'a dyn Fn(u64) -> io::Result<()>;

/// A snapshot that is received in chunks.
pub(super) struct PartialSnapshot {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    length: u64,
    changes_max_bytes: u64,
    temporary: Arc<TempFileGuard>,
}

impl PartialSnapshot {
    /// Number of bytes received so far.
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Appends the next chunk. After an error the file cannot be used any more. Blocks.
    pub(crate) fn append(&mut self, chunk: &[u8]) -> io::Result<()> {
        let range = self.length..self.length.saturating_add(chunk.len() as u64);
        self.file.write_all_at(chunk, range.start)?;
        self.length = range.end;
        if range.start / RECEIVE_SYNC_BYTES != range.end / RECEIVE_SYNC_BYTES {
            return self.file.sync_data();
        }
        // The disk works while the next chunk is in transit.
        self.file.start_writeback(range);
        Ok(())
    }

    /// Ends the file after the last chunk: syncs it, so that it can be decoded and installed.
    /// Blocks.
    pub(super) fn finish(self) -> io::Result<SnapshotFile> {
        self.file.sync_data()?;
        let mut complete =
            SnapshotFile::new(self.path, self.file, self.length, self.changes_max_bytes);
        complete.temporary = Some(self.temporary);
        Ok(complete)
    }
}

/// A received file with a temporary name. It is removed with the last reference to it.
struct TempFileGuard {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    is_kept: AtomicBool,
}

impl Drop for TempFileGuard {
    fn drop(&mut self) {
        if !self.is_kept.load(Ordering::Relaxed) {
            // If it cannot be removed now, the next start removes it.
            let _ = self.disk.remove(&self.path);
        }
    }
}

/// The snapshot files of one node.
#[derive(Clone)]
pub(crate) struct SnapshotStore {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The memory that the changes in a snapshot may take when it is decoded.
    changes_max_bytes: u64,
    current: Arc<Mutex<Option<(SnapshotMeta, SnapshotFile)>>>,
}

impl SnapshotStore {
    /// Opens the directory, removes incomplete files, and decodes the newest snapshot.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        data_dir: &Path,
        changes_max_bytes: u64,
    ) -> Result<(Self, Option<(SnapshotMeta, State)>), StartError> {
        let dir = data_dir.join(SNAPSHOTS_DIR);
        disk.create_dir_all(&dir)?;
        for name in disk.list(&dir)? {
            if name.strip_suffix(TEMP_SUFFIX).is_some() {
                disk.remove(&dir.join(name))?;
            }
        }
        disk.sync_dir(&dir)?;
        disk.sync_dir(data_dir)?;
        let newest = newest(&*disk, data_dir, changes_max_bytes)?;
        let snapshots = Self { disk, dir, changes_max_bytes, current: Arc::default() };
        let Some((name, file)) = newest else { return Ok((snapshots, None)) };
        let (meta, state) = decode(&file).map_err(|error| {
            StartError::from_snapshot_error(snapshots.dir.join(&name).display().to_string(), &error)
        })?;
        snapshots.remove_older(&name)?;
        snapshots.set_current(&meta, file);
        Ok((snapshots, Some((meta, state))))
    }

    fn remove_older(&self, newest: &str) -> io::Result<()> {
        for other in self.disk.list(&self.dir)? {
            if other.ends_with(SUFFIX) && other.as_str() < newest {
                disk::remove_if_exists(&*self.disk, &self.dir.join(other))?;
            }
        }
        Ok(())
    }

    /// Makes this the current snapshot. False if the current one is newer.
    fn set_current(&self, meta: &SnapshotMeta, file: SnapshotFile) -> bool {
        let mut current = lock(&self.current);
        if current.as_ref().is_some_and(|(newest, _)| newest.last_log_id > meta.last_log_id) {
            return false;
        }
        *current = Some((meta.clone(), file));
        true
    }

    /// The newest complete snapshot.
    pub(crate) fn current(&self) -> Option<(SnapshotMeta, SnapshotFile)> {
        lock(&self.current).clone()
    }

    /// Whether the newest snapshot was found corrupt.
    pub(crate) fn is_corrupt(&self) -> bool {
        let current = lock(&self.current);
        current.as_ref().is_some_and(|(_, file)| file.is_corrupt.load(Ordering::Relaxed))
    }

    /// Writes a snapshot of `view` and publishes it. Blocks.
    pub(crate) fn build(&self, view: &StateView, meta: &SnapshotMeta) -> io::Result<SnapshotFile> {
        let path = self.dir.join(BUILDING_FILE_NAME);
        let extra = codec::encode_snapshot_meta(meta);
        let (length, chunks) =
            (snapshot::encoded_len(view, &extra), snapshot::encode(view, &extra));
        let file = disk::write_temp_file(&*self.disk, &path, length, chunks)?;
        let written = SnapshotFile::new(path, file, length, self.changes_max_bytes);
        self.publish(meta, &written)
    }

    /// Creates a file for a snapshot of `total` bytes that is received in chunks. `number` must be
    /// new for each file, because the previous file may still be decoded or installed. Blocks.
    pub(super) fn create_partial(&self, number: u64, total: u64) -> io::Result<PartialSnapshot> {
        disk::check_free_space(&*self.disk, &self.dir, total)?;
        let path = self.dir.join(format!("{INCOMING_PREFIX}-{number}{TEMP_SUFFIX}"));
        let file = self.disk.open(&path, OpenMode::CreateNew)?;
        let (disk, is_kept) = (self.disk.clone(), AtomicBool::new(false));
        let temporary = Arc::new(TempFileGuard { disk, path: path.clone(), is_kept });
        let changes_max_bytes = self.changes_max_bytes;
        Ok(PartialSnapshot { path, file, length: 0, changes_max_bytes, temporary })
    }

    /// Publishes a received snapshot. Returns its state, unless it was only verified. Blocks.
    pub(crate) fn install(
        &self,
        meta: &SnapshotMeta,
        received: &SnapshotFile,
    ) -> io::Result<Option<State>> {
        let known = lock(&received.state).take();
        let state = match known {
            None if !received.exceeds_memory => Some(decode(received)?.1),
            known => known,
        };
        self.publish(meta, received)?;
        Ok(state)
    }

    fn publish(&self, meta: &SnapshotMeta, file: &SnapshotFile) -> io::Result<SnapshotFile> {
        let name = file_name(meta);
        let path = self.dir.join(&name);
        if file.path != path {
            self.disk.rename(&file.path, &path)?;
        }
        if let Some(temporary) = &file.temporary {
            temporary.is_kept.store(true, Ordering::Relaxed);
        }
        self.disk.sync_dir(&self.dir)?;
        let published = SnapshotFile { path, ..file.clone() };
        // A newer snapshot may have been installed while this one was being built. It must stay.
        if self.set_current(meta, published.clone()) {
            self.remove_older(&name)?;
        }
        Ok(published)
    }
}

fn file_name(meta: &SnapshotMeta) -> String {
    let (index, term) = meta.last_log_id.map_or((0, 0), |id| (id.index, id.leader_id.term));
    format!("{index:020}-{term:020}{SUFFIX}")
}

/// The newest snapshot in a data directory. Changes nothing on the disk.
pub(crate) fn newest(
    disk: &dyn Disk,
    data_dir: &Path,
    changes_max_bytes: u64,
) -> io::Result<Option<(String, SnapshotFile)>> {
    let dir = data_dir.join(SNAPSHOTS_DIR);
    let names = match disk.list(&dir) {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    // Names sort by index, so the last one is the newest.
    let Some(newest) = names.into_iter().rfind(|name| name.ends_with(SUFFIX)) else {
        return Ok(None);
    };
    let path = dir.join(&newest);
    let file = disk.open(&path, OpenMode::Read)?;
    let length = file.len()?;
    Ok(Some((newest, SnapshotFile::new(path, file, length, changes_max_bytes))))
}

pub(crate) fn decode(file: &SnapshotFile) -> io::Result<(SnapshotMeta, State)> {
    decode_with_progress(file, &|_| Ok(()))
}

fn decode_with_progress(
    file: &SnapshotFile,
    progress: ProgressCallback<'_>,
) -> io::Result<(SnapshotMeta, State)> {
    read_with(file, progress, |bytes| {
        snapshot::decode_with_join(bytes, file.changes_max_bytes, process::run_in_parallel)
    })
}

fn read_with<T>(
    file: &SnapshotFile,
    progress: ProgressCallback<'_>,
    decode: impl FnOnce(BufReader<ProgressReader<'_>>) -> Result<(T, Vec<u8>), SnapshotError>,
) -> io::Result<(SnapshotMeta, T)> {
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    // Buffered, because the file is as large as the state that is built from it.
    let bytes = ProgressReader { file: FileReader::new(&*file.file), progress };
    let decoded = decode(BufReader::with_capacity(READ_BYTES, bytes));
    let (state, meta) = decoded.map_err(|error| match error {
        SnapshotError::Read(error) => error,
        error @ SnapshotError::Format(_) => io::Error::new(io::ErrorKind::Unsupported, error),
        error => invalid(error.to_string()),
    })?;
    let meta = codec::decode_snapshot_meta(meta.into()).map_err(|e| invalid(e.to_string()))?;
    Ok((meta, state))
}

/// Reads a file from beginning to end.
struct ProgressReader<'a> {
    file: FileReader<'a>,
    progress: ProgressCallback<'a>,
}

impl Read for ProgressReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read(buffer)?;
        (self.progress)(self.file.offset)?;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use bitacora_os::fake::{MemDisk, TearPolicy};
    use bitacora_state::command::{Command, Proposal};
    use bitacora_types::{Key, Value};

    use super::*;
    use crate::raft::types::{StoredMembership, log_id, position};

    fn meta() -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: Some(log_id(1, 7)),
            last_membership: StoredMembership::default(),
        }
    }

    #[test]
    fn a_long_file_is_synced_while_it_is_written() {
        let disk = MemDisk::new();
        let path = Path::new("long");
        let file = disk.open(path, OpenMode::CreateNew).unwrap();
        disk.sync_dir(Path::new("")).unwrap();
        let mut end = 0;
        for length in (0..20).map(|chunk| [100, 300, 2_000][chunk % 3] << 10) {
            end = disk::write_with_periodic_sync(&*file, &vec![7; length], end).unwrap();
            let kept =
                disk.after_crash(TearPolicy::Nothing, 1).file_content(path).unwrap().len() as u64;
            assert!(end - kept <= disk::SYNC_INTERVAL_BYTES, "{kept} of {end} bytes are on disk");
        }
        assert_eq!(disk.file_content(path).unwrap(), vec![7; usize::try_from(end).unwrap()]);
    }

    #[test]
    fn two_threads_decode_a_snapshot_of_many_keys_and_both_end_if_it_is_cut() {
        let pair = |number| (Key::new(format!("{number}")).unwrap(), Value::from(number));
        let command = Command::put_all((0..2_500_i64).map(pair).collect());
        let proposal =
            Proposal { wall_unix_ms: 1, origin: "a".parse().unwrap(), principal: None, command };
        let mut state = State::default();
        state.apply(position(log_id(1, 7)), Some(proposal));
        let disk = Arc::new(MemDisk::new());
        let (snapshots, _) = SnapshotStore::open(disk, Path::new("/data"), u64::MAX).unwrap();
        let file = snapshots.build(&state.view(), &meta()).unwrap();
        assert_eq!(decode(&file).unwrap().1.view(), state.view());
        let half = file.read(0, file.length() / 2).unwrap();
        let mut cut = snapshots.create_partial(1, file.length()).unwrap();
        cut.append(&half).unwrap();
        let error = decode(&cut.finish().unwrap()).map(drop).unwrap_err();
        assert!(error.to_string().contains("ends inside"), "{error}");
    }

    #[test]
    fn a_snapshot_that_a_start_finds_survives_a_power_loss() {
        let dir = Path::new("/data");
        let open = |disk: &MemDisk| SnapshotStore::open(Arc::new(disk.clone()), dir, u64::MAX);
        let found = |disk: &MemDisk| open(disk).unwrap().1.map(|(meta, _)| meta);
        let (mut call, mut shown) = (0, 0);
        loop {
            for inject in [MemDisk::crash_at_call, MemDisk::fail_at_call] {
                let disk = MemDisk::new();
                inject(&disk, call);
                let made = open(&disk).is_ok_and(|(snapshots, _)| {
                    snapshots.build(&State::default().view(), &meta()).is_ok()
                });
                // The process ends, but the machine keeps running and loses power later.
                let disk = disk.after_crash(TearPolicy::Everything, 0);
                let newest = found(&disk);
                assert_eq!(found(&disk.after_crash(TearPolicy::Nothing, 0)), newest, "call {call}");
                shown += u32::from(newest.is_some());
                if made {
                    assert!(call > 5 && shown > 2, "{call} calls, found {shown} times");
                    return;
                }
            }
            call += 1;
        }
    }
}
