//! Opens a log: reads the files, cuts off a torn tail, completes what a crash interrupted, and
//! refuses a corrupt log.
//!
//! Keeps invariant W10, listed in `lib.rs`. After `kill -9` the last bytes may be only in the page
//! cache. After a failed sync they are there too, and Linux considers them written, so that another
//! sync would do nothing. So recovery writes everything again that no later batch proves durable,
//! and then syncs.
//!
//! Recovery is idempotent, even if it is interrupted: it only removes bytes that were already
//! invalid, and only writes what a complete run would write.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::clock::Clock;
use bitacora_os::disk::{self, Disk, DiskFile, OpenMode};
use bitacora_types::{Index, narrow};

use super::error::WalError;
use super::format::{
    BATCH_HEADER_BYTES, BatchBuilder, BatchLink, HEADER_BYTES, RecordKind, SegmentHeader,
};
use super::log_state::LogState;
use super::scan::{DirListing, LoadedSegment, LogScanner, SegmentScan, TornTail, find_torn_tail};
use super::segment::{
    OffsetIndex, SPARES_MAX, Segment, SparePool, create_zeroed, segment_name, spare_name,
};
use super::view::{ENTRY_MAX_BYTES, Log, View};
use super::writer::{ActiveSegment, PendingBatch, Writer};
use super::{CreatePolicy, Observer, Options};

/// An opened log.
pub struct OpenedLog {
    /// Writes the log. Run it with [`super::thread::spawn`], or call it directly.
    pub writer: Writer,
    /// Creates handles.
    pub log: Log,
    /// What recovery found.
    pub recovered: RecoveryReport,
}

/// What recovery found and repaired.
#[derive(Debug, Clone, Default)]
pub struct RecoveryReport {
    /// There was no log, so a new one was created.
    pub created: bool,
    /// Number of segment files.
    pub segments: usize,
    /// Number of entries read, including those that were truncated or purged later.
    pub entries: u64,
    /// The torn tail that was cut off.
    pub torn: Option<TornTail>,
    /// A crash had interrupted the change to a new segment, which is now complete.
    pub seal_finished: bool,
    /// Damage that was skipped, because the snapshot covers it.
    pub damage: Option<WalError>,
    /// How long recovery took.
    pub duration: Duration,
}

/// Opens the log in `dir`, or creates one. The caller holds the lock of the data directory.
///
/// # Errors
/// Corruption, a file of another node, an unknown file, or a disk failure. A corrupt log is left
/// unchanged.
pub fn open(
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    dir: &Path,
    options: &Options,
    observer: Arc<dyn Observer>,
) -> Result<OpenedLog, WalError> {
    options.validate()?;
    // Another node may accept the longest entry. A node that may not write it would exit each time
    // the leader sends it.
    let longest = options.segment_size_bytes.max(ENTRY_MAX_BYTES);
    disk::check_file_size_limit(longest).map_err(|error| WalError::io("open", dir, error))?;

    let started = clock.monotonic();
    let listing = prepare_directory(&*disk, dir)?;
    let mut initial = if listing.segments.is_empty() {
        create_log(&disk, dir, options, &listing)?
    } else {
        recover(&*disk, dir, options, &listing.segments)?
    };
    let spares = usable_spares(&*disk, dir, options.segment_size_bytes, &listing.spares)?;
    initial.recovered.duration = clock.monotonic().saturating_sub(started);

    let view = Arc::new(View::new(
        initial.content.clone(),
        initial.positions,
        options.cache_bytes,
    ));
    let spares = Arc::new(SparePool::new(
        disk,
        dir,
        options.segment_size_bytes,
        &spares,
    ));
    spares.set_active_free_bytes(initial.active.free_bytes());
    // The last process may have crashed after it wrote a purge record and before it removed the
    // files.
    initial.active.retire_due = initial.content.purged.is_some();
    let writer = Writer {
        view: view.clone(),
        spares: spares.clone(),
        clock,
        observer,
        options: options.clone(),
        active: initial.active,
        synced: initial.content.last_or_purged(),
        content: initial.content,
        pending: PendingBatch::default(),
        failed: None,
    };
    Ok(OpenedLog {
        writer,
        log: Log { view, spares },
        recovered: initial.recovered,
    })
}

/// Creates the directory if it is missing, removes incomplete files, and makes the names durable.
fn prepare_directory(disk: &dyn Disk, dir: &Path) -> Result<DirListing, WalError> {
    disk.create_dir_all(dir)
        .map_err(|error| WalError::io("create", dir, error))?;
    let listing = DirListing::read(disk, dir)?;
    for name in &listing.temporary {
        let path = dir.join(name);
        disk.remove(&path)
            .map_err(|error| WalError::io("remove", &path, error))?;
    }
    // After a kill, the name of the newest segment may not be durable. It must be before recovery
    // writes: a power loss must not leave the seal of the previous segment without its successor.
    disk.sync_dir(dir)
        .map_err(|error| WalError::io("sync", dir, error))?;
    Ok(listing)
}

/// The initial state of the writer and the view.
struct InitialState {
    active: ActiveSegment,
    content: LogState,
    positions: OffsetIndex,
    recovered: RecoveryReport,
}

fn create_log(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    options: &Options,
    listing: &DirListing,
) -> Result<InitialState, WalError> {
    // Spares are created after the first segment is durable. If there are only spares, the segments
    // were lost.
    if options.create_policy == CreatePolicy::MustExist || !listing.spares.is_empty() {
        return Err(WalError::Missing(dir.to_owned()));
    }
    if let Some(parent) = dir.parent() {
        disk.sync_dir(parent)
            .map_err(|error| WalError::io("sync", parent, error))?;
    }
    let size = options.segment_size_bytes;
    let temporary = dir.join(format!("{}.tmp", segment_name(1)));
    create_zeroed(&**disk, &temporary, size)?;
    let header = SegmentHeader {
        cluster: options.cluster,
        node: options.node,
        segment: 1,
        first_index: None,
        next_index: None,
        salt: options.salt(1),
        size,
        chain: 0,
    };
    let spares = SparePool::new(disk.clone(), dir, size, &[]);
    let (file, crc) = spares.install(&temporary, &header)?;
    let mut positions = OffsetIndex::default();
    positions.push_segment(Segment::new(1, file.clone(), size));
    let recovered = RecoveryReport {
        created: true,
        segments: 1,
        ..RecoveryReport::default()
    };
    let active = ActiveSegment::new(file, &header, crc);
    Ok(InitialState {
        active,
        content: LogState::default(),
        positions,
        recovered,
    })
}

/// What recovery has found in the newest segment.
struct NewestSegment {
    rewrite: Rewrite,
    torn: Option<TornTail>,
    active: ActiveSegment,
}

impl NewestSegment {
    fn new(loaded: &LoadedSegment, scan: &SegmentScan) -> Self {
        let remains = find_torn_tail(loaded, scan);
        let mut active = ActiveSegment::new(loaded.file.clone(), &loaded.header, loaded.header_crc);
        active.resume(scan);
        let bytes = tail(loaded, scan, &remains.header_offsets);
        Self {
            rewrite: Rewrite::new(loaded, scan.durable_offset, bytes),
            torn: remains.torn,
            active,
        }
    }
}

/// What recovery has found in the last readable segment before the newest one.
struct PreviousSegment {
    /// Writes the seal again, or adds it if it is missing.
    rewrite: Rewrite,
    is_sealed: bool,
}

impl PreviousSegment {
    fn new(loaded: &LoadedSegment, scan: &SegmentScan) -> Self {
        let rewrite = if scan.sealed {
            Rewrite::new(loaded, scan.durable_offset, tail(loaded, scan, &[]))
        } else {
            Rewrite::new(loaded, scan.end, build_seal(loaded, scan))
        };
        Self {
            rewrite,
            is_sealed: scan.sealed,
        }
    }
}

/// Reads an existing log, and makes the ends of its last two segments durable.
fn recover(
    disk: &dyn Disk,
    dir: &Path,
    options: &Options,
    ids: &[u64],
) -> Result<InitialState, WalError> {
    let mut scanner = LogScanner::new(Some((options.cluster, options.node)), options.covered);
    let mut previous = None;
    let mut newest = None;
    // Nothing is written until all files are read: if a later file is corrupt, all files must stay
    // as they are.
    scanner.read_segments(disk, dir, ids, OpenMode::Write, |loaded, scan| {
        if Some(&scan.id) == ids.last() {
            newest = Some(NewestSegment::new(loaded, scan));
        } else {
            previous = Some(PreviousSegment::new(loaded, scan));
        }
    })?;
    let newest = newest.ok_or_else(|| WalError::Missing(dir.to_owned()))?;

    // If a crash came before the seal of the previous segment, its rewrite adds the seal.
    let seal_finished = scanner.unsealed.is_some();
    // A segment whose end is damaged gets no seal.
    if let Some(previous) = previous
        && (previous.is_sealed || seal_finished)
    {
        previous.rewrite.write(dir)?;
    }
    newest.rewrite.write(dir)?;

    let recovered = RecoveryReport {
        segments: scanner.positions.len(),
        entries: scanner.entries,
        torn: newest.torn,
        seal_finished,
        damage: scanner.damage,
        ..RecoveryReport::default()
    };
    Ok(InitialState {
        active: newest.active,
        content: scanner.content,
        positions: scanner.positions,
        recovered,
    })
}

/// The missing seal of a segment, if a crash came after the next segment got its name and before
/// this seal was durable.
fn build_seal(loaded: &LoadedSegment, scan: &SegmentScan) -> Vec<u8> {
    let mut builder = BatchBuilder::default();
    builder.push(RecordKind::Seal, Index::default(), b"");
    let synced_offset = narrow(scan.end);
    let link = BatchLink {
        previous: scan.chain,
        synced_offset,
        synced: None,
    };
    let (bytes, _) = builder.finish(loaded.segment_ref(), scan.end, link);
    std::mem::take(bytes)
}

/// Returns the end of a file, from the point up to which a later batch proves it durable. Old batch
/// headers that could become valid again after the next write are replaced with zeros.
fn tail(loaded: &LoadedSegment, scan: &SegmentScan, torn_offsets: &[u64]) -> Vec<u8> {
    let to_usize = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX);
    // The place of the next batch is cleared too, unless there is a seal: nothing is read after it.
    let next_batch = (!scan.sealed).then_some(scan.end_with_seal);
    let cleared_headers = torn_offsets.iter().copied().chain(next_batch).map(to_usize);

    let start = to_usize(scan.durable_offset);
    let end = match cleared_headers.clone().max() {
        Some(last_header) => last_header + BATCH_HEADER_BYTES,
        None => to_usize(scan.end_with_seal),
    };
    let end = end.min(loaded.bytes.len());
    debug_assert!(start <= end, "the tail follows the durable part");
    let mut tail = loaded.bytes.get(start..end).unwrap_or_default().to_vec();
    for offset in cleared_headers {
        let from_header = tail.iter_mut().skip(offset.saturating_sub(start));
        for byte in from_header.take(BATCH_HEADER_BYTES) {
            *byte = 0;
        }
    }
    tail
}

/// The end of a file, as recovery writes it again.
struct Rewrite {
    segment: u64,
    file: Arc<dyn DiskFile>,
    offset: u64,
    /// The bytes that `new` replaces.
    old: Vec<u8>,
    new: Vec<u8>,
}

impl Rewrite {
    fn new(loaded: &LoadedSegment, offset: u64, new: Vec<u8>) -> Self {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let old = loaded.bytes.get(start..).unwrap_or_default();
        let old = old.get(..new.len()).unwrap_or(old).to_vec();
        Self {
            segment: loaded.header.segment,
            file: loaded.file.clone(),
            offset,
            old,
            new,
        }
    }

    /// Writes the bytes and syncs the file (W10). Most of them are the same as before. A power loss
    /// during the write does not corrupt those, because a disk writes a sector completely or not at
    /// all.
    fn write(&self, dir: &Path) -> Result<(), WalError> {
        let path = dir.join(segment_name(self.segment));
        let written = self.file.write_all_at(&self.new, self.offset);
        written.map_err(|error| WalError::io("write", &path, error))?;
        self.file.sync_data().map_err(|error| {
            // The disk may still have the bytes that were replaced with zeros. Write them back to
            // the page cache, so that the next start sees them. If that fails too, the error of the
            // sync is still the one to report.
            let _ = self.file.write_all_at(&self.old, self.offset);
            WalError::io("sync", &path, error)
        })
    }
}

/// Returns the spares of the right size, up to the maximum number. The others are removed.
fn usable_spares(
    disk: &dyn Disk,
    dir: &Path,
    size: u64,
    numbers: &[u64],
) -> Result<Vec<u64>, WalError> {
    let mut usable = Vec::new();
    for number in numbers {
        let path = dir.join(spare_name(*number));
        let length = disk.open(&path, OpenMode::Read).and_then(|file| file.len());
        let length = length.map_err(|error| WalError::io("stat", &path, error))?;
        if length == size && size > HEADER_BYTES && usable.len() < SPARES_MAX {
            usable.push(*number);
        } else {
            disk.remove(&path)
                .map_err(|error| WalError::io("remove", &path, error))?;
        }
    }
    Ok(usable)
}
