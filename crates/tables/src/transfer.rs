//! Copies a snapshot to another node, as one stream: the manifest, the value tables, the history
//! tables and the checkpoint. The receiver skips the tables whose numbers it has, and the history
//! before all of its cutoffs.
//!
//! Its own tables are enough for those numbers: an old value that a later state or a later change
//! has was in the receiver's index too. For the same reason, it takes no history that is older than
//! its own state: it may have collected those values.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bitacora_os::{disk, lock};
use bitacora_state::{Frontier, State};
use bytes::Bytes;

use crate::directory::{File, FileKind, FileWriter};
use crate::manifest::{
    CheckpointMeta, FileMeta, HistoryMeta, MANIFEST_MAX_BYTES, Manifest, TableMeta, invalid,
};
use crate::snapshot::{Checkpoint, Skipped, Snapshot};
use crate::span::from_number;
use crate::table::Table;
use crate::version::TableSet;
use crate::{RefusedSnapshot, Storage, live_ids};

/// A chunk has parts of at most this many files, because the receiver syncs each file before it
/// responds.
const CHUNK_FILES_MAX: usize = 32;
/// A snapshot may take this part of the disk's reserve. A node that has missed a few entries while
/// all disks are full must be able to return, because a delete needs a majority.
const SMALL_GROWTH_DIVISOR: u64 = 8;

impl Snapshot {
    /// The length of its stream in bytes.
    pub fn stream_bytes(&self) -> u64 {
        self.manifest.len() as u64 + self.files().map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// The checksum of the manifest. It tells the streams of one checkpoint apart, because each
    /// node has other tables.
    pub fn fingerprint(&self) -> u32 {
        let crc = self.manifest.last_chunk();
        debug_assert!(crc.is_some(), "a manifest ends with its checksum");
        crc.map_or(0, |crc| u32::from_le_bytes(*crc))
    }

    /// At most `max_bytes` of the stream; empty only at its end. Unreadable parts of a table are
    /// zeros, so that one bad sector does not keep a node from joining. Blocks.
    ///
    /// # Errors
    /// The checkpoint is unreadable, or a file was removed to free space on a full disk.
    pub fn read_stream(&self, offset: u64, max_bytes: u64) -> io::Result<Bytes> {
        let mut window = StreamWindow {
            wanted: offset..offset.saturating_add(max_bytes),
            file_start: 0,
        };
        let mut pieces = Vec::new();
        if let Some(range) = window.next_file(self.manifest.len() as u64) {
            pieces.push(
                self.manifest
                    .slice(to_usize(range.start)?..to_usize(range.end)?),
            );
        }

        // The last file is the checkpoint, which is not a table.
        let tables = self.tables.iter().map(Some).chain([None]);
        let mut files_read = 0;
        for ((file, bytes), table) in self.files().zip(tables) {
            let Some(range) = window.next_file(bytes) else {
                continue;
            };
            pieces.push(self.read_piece(file, table, range)?);
            files_read += 1;
            if files_read == CHUNK_FILES_MAX {
                break;
            }
        }

        match pieces.as_slice() {
            [only] => Ok(only.clone()),
            _ => Ok(pieces.concat().into()),
        }
    }

    /// Reads a range of the file of `table`, or of the checkpoint if that is `None`.
    fn read_piece(
        &self,
        file: &File,
        table: Option<&Arc<Table>>,
        range: Range<u64>,
    ) -> io::Result<Bytes> {
        let length = range.end - range.start;
        let error = match self.dir.read(file, range.start, length) {
            Ok(bytes) => return Ok(bytes.into()),
            Err(error) => error,
        };
        if file.is_removed() {
            return Err(error);
        }
        let Some(table) = table else {
            self.checkpoint.report(&error);
            return Err(error);
        };
        table.report(&error);
        Ok(vec![0; to_usize(length)?].into())
    }
}

fn to_usize(number: u64) -> io::Result<usize> {
    usize::try_from(number).map_err(io::Error::other)
}

/// Maps a range of the stream to ranges of its files.
struct StreamWindow {
    wanted: Range<u64>,
    /// The offset of the next file in the stream.
    file_start: u64,
}

impl StreamWindow {
    /// Moves past the next file, which has this length. Returns the wanted range of it, if any.
    fn next_file(&mut self, file_bytes: u64) -> Option<Range<u64>> {
        let start = self
            .wanted
            .start
            .saturating_sub(self.file_start)
            .min(file_bytes);
        let end = self
            .wanted
            .end
            .saturating_sub(self.file_start)
            .min(file_bytes);
        self.file_start += file_bytes;
        (start < end).then_some(start..end)
    }
}

/// What the receiver of a snapshot does with the tables that it already has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnTables {
    /// It keeps them, and receives only what follows them.
    Keep,
    /// It receives all tables, because its state may be wrong.
    Replace,
}

/// A file that the receiver needs. For the checkpoint, only `meta.file` is set.
struct Part {
    /// Where the file begins in the stream.
    offset: u64,
    kind: FileKind,
    meta: TableMeta,
}

/// A snapshot whose stream is arriving. If it is dropped, its files are removed.
pub struct IncomingSnapshot {
    storage: Arc<Storage>,
    total_bytes: u64,
    /// Where this node's own tables end, if it keeps them. The stream's tables up to there are
    /// skipped.
    own_end: Option<Frontier>,
    /// This node's own tables, if they are from before it rejoined and not those of its state.
    reused: Option<TableSet>,
    position: u64,
    manifest: Vec<u8>,
    /// `None` until the manifest is complete.
    checkpoint: Option<CheckpointMeta>,
    /// The files that are not complete yet, in the order of the stream.
    parts: VecDeque<Part>,
    /// The file of the first part, if some of it has arrived.
    open: Option<FileWriter>,
    /// The tables that have arrived.
    tables: TableSet,
}

impl IncomingSnapshot {
    /// Prepares for a stream of `total_bytes`.
    pub fn new(storage: Arc<Storage>, total_bytes: u64, own_tables: OwnTables) -> Self {
        let own_end = match own_tables {
            OwnTables::Keep => Some(storage.version().tables.end),
            OwnTables::Replace => None,
        };
        Self {
            storage,
            total_bytes,
            own_end,
            reused: None,
            position: 0,
            manifest: Vec::new(),
            checkpoint: None,
            parts: VecDeque::new(),
            open: None,
            tables: TableSet::default(),
        }
    }

    /// The offset in the stream that it needs next.
    pub const fn position(&self) -> u64 {
        self.position
    }

    /// Takes the bytes from [`Self::position`] on. Returns the snapshot after the last one. Blocks.
    ///
    /// # Errors
    /// `InvalidData` if the stream is not valid. After any error, the transfer must start again.
    pub fn append(&mut self, chunk: &[u8]) -> io::Result<Option<Snapshot>> {
        let start = self.position;
        // The position jumps over skipped tables, possibly beyond this chunk.
        while let Ok(consumed) = usize::try_from(self.position - start)
            && let Some(rest) = chunk.get(consumed..)
            && !rest.is_empty()
        {
            if self.checkpoint.is_none() {
                self.append_to_manifest(rest)?;
            } else if let Some(snapshot) = self.append_to_file(rest)? {
                return Ok(Some(snapshot));
            }
        }
        if self.position >= self.total_bytes {
            return Err(invalid("the snapshot is truncated"));
        }
        Ok(None)
    }

    fn append_to_manifest(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.manifest.extend_from_slice(bytes);
        self.position += bytes.len() as u64;
        let Some(length) = self.manifest.first_chunk() else {
            return Ok(());
        };
        let length = u32::from_le_bytes(*length) as usize;
        if length > MANIFEST_MAX_BYTES {
            return Err(invalid("the manifest is too long"));
        }
        let Some(manifest) = self.manifest.get(..length) else {
            return Ok(());
        };
        self.plan(Manifest::from_bytes(manifest)?, length as u64)?;
        self.make_room_or_refuse()?;
        self.seek_next_part();
        Ok(())
    }

    fn seek_next_part(&mut self) {
        self.position = self
            .parts
            .front()
            .map_or(self.total_bytes, |part| part.offset);
    }

    /// Decides which files of the stream are needed. The first one begins at `offset`.
    fn plan(&mut self, manifest: Manifest, mut offset: u64) -> io::Result<()> {
        let checkpoint = manifest
            .checkpoint
            .ok_or_else(|| invalid("the snapshot has no checkpoint"))?;
        self.choose_own_tables(checkpoint.frontier());
        let own = self.own_end.unwrap_or_default();
        let cutoff = self.storage.cutoffs().spared.last_changes.get();

        let kind = FileKind::Values;
        for meta in manifest.values {
            if meta.end > own.value_id {
                self.parts.push_back(Part { offset, kind, meta });
            }
            offset += meta.file.bytes;
        }
        let kind = FileKind::History;
        for meta in manifest.history {
            if meta.end > own.sequence && meta.history.end_index > cutoff {
                self.parts.push_back(Part { offset, kind, meta });
            }
            offset += meta.file.bytes;
        }
        self.parts.push_back(Part {
            offset,
            kind: FileKind::Checkpoint,
            meta: TableMeta {
                file: checkpoint.file,
                ..TableMeta::default()
            },
        });
        offset += checkpoint.file.bytes;

        self.tables.end = checkpoint.frontier();
        self.checkpoint = Some(checkpoint);
        if offset == self.total_bytes {
            Ok(())
        } else {
            Err(invalid("the snapshot has a wrong length"))
        }
    }

    /// Decides which of this node's tables are kept for a snapshot that ends at `end`.
    fn choose_own_tables(&mut self, end: Frontier) {
        let Some(own) = self.own_end else {
            return;
        };
        if own.value_id > end.value_id || own.sequence > end.sequence {
            // Tables that reach beyond a later snapshot are from a state that has diverged.
            self.own_end = None;
        } else if let Some(reusable) = self.storage.reusable_tables(end) {
            self.own_end = Some(reusable.end);
            self.reused = Some(reusable);
        }
    }

    /// Removes unused files, and fails if the files of the snapshot do not fit. The refusal is
    /// recorded, so that the maintenance frees that much space for the next attempt.
    fn make_room_or_refuse(&self) -> io::Result<()> {
        let dir = &self.storage.dir;
        // An earlier attempt may have left files.
        dir.sweep()?;
        let free = dir.free_bytes();
        let needed = self.needed_bytes();
        if needed > free && self.reused.is_none() {
            self.storage.drop_reusable_tables()?;
        }

        let refused = match &self.checkpoint {
            Some(checkpoint) if needed > free => Some(RefusedSnapshot {
                needed_bytes: needed,
                next_index: checkpoint.next_index,
            }),
            _ => None,
        };
        let before = std::mem::replace(&mut lock(&self.storage.current).refused_snapshot, refused);
        if refused.is_none() {
            return Ok(());
        }
        // Only the first of consecutive refusals is logged.
        if before.is_none() {
            tracing::error!(
                event = "snapshot_refused",
                needed_bytes = needed,
                free_bytes = free,
                "the leader's snapshot does not fit on this disk; run bitacora doctor"
            );
        }
        Err(disk::no_space_error(needed, free))
    }

    /// The free space that the remaining files need. What they add to the data must also leave
    /// the [reserve](Storage::set_disk_reserve) free. What only replaces data may use that space: this node's
    /// own version is collected afterwards, which may be the only way out of its full disk.
    fn needed_bytes(&self) -> u64 {
        let remaining: u64 = self.parts.iter().map(|part| part.meta.file.bytes).sum();
        let tables = self
            .tables
            .iter()
            .chain(self.reused.iter().flat_map(TableSet::iter));
        let received_or_reused: u64 = tables.map(|table| table.meta.file.bytes).sum();
        let present = self.storage.usage().total_bytes() + received_or_reused;
        let growth = self.total_bytes.saturating_sub(present).min(remaining);
        let reserve = lock(&self.storage.current).disk_reserve_bytes;
        if growth <= reserve / SMALL_GROWTH_DIVISOR {
            return remaining;
        }
        remaining.max(growth.saturating_add(reserve))
    }

    /// Writes the bytes that belong to the current file. Returns the snapshot after the last file.
    fn append_to_file(&mut self, bytes: &[u8]) -> io::Result<Option<Snapshot>> {
        let Some(&Part { offset, kind, meta }) = self.parts.front() else {
            return Err(invalid("the snapshot is complete"));
        };
        let mut out = if let Some(out) = self.open.take() {
            out
        } else {
            // Other nodes on this disk may have written since the last check.
            self.make_room_or_refuse()?;
            self.storage.dir.create(kind, meta.file.bytes)?
        };
        debug_assert_eq!(
            self.position,
            offset + out.meta.bytes,
            "the file has the bytes of the stream up to the position"
        );
        let remaining = usize::try_from(meta.file.bytes - out.meta.bytes).unwrap_or(usize::MAX);
        out.append(bytes.get(..remaining).unwrap_or(bytes))?;
        if bytes.len() < remaining {
            self.position += bytes.len() as u64;
            self.open = Some(out);
            return Ok(None);
        }

        let (file, written) = out.finish()?;
        self.parts.pop_front();
        self.seek_next_part();
        // The file has a number of this node, and keeps the checksum of the sender.
        let file_meta = FileMeta {
            number: written.number,
            ..meta.file
        };
        let tables = match kind {
            FileKind::Values => &mut self.tables.values,
            FileKind::History => &mut self.tables.history,
            FileKind::Checkpoint => return Ok(Some(self.finish(file, file_meta))),
        };
        let table = Table::new(
            &self.storage.dir,
            file,
            &TableMeta {
                file: file_meta,
                ..meta
            },
        );
        // A damaged table is accepted, and marked for repair.
        if written.crc != file_meta.crc {
            table.report(&invalid("it has arrived with a wrong checksum"));
        }
        tables.push(table);
        Ok(None)
    }

    /// Builds the snapshot when the file of its checkpoint has arrived.
    fn finish(&mut self, file: Arc<File>, file_meta: FileMeta) -> Snapshot {
        debug_assert!(self.checkpoint.is_some(), "the manifest arrives first");
        debug_assert!(self.parts.is_empty(), "the checkpoint arrives last");
        let meta = CheckpointMeta {
            file: file_meta,
            ..self.checkpoint.clone().unwrap_or_default()
        };
        let tables = std::mem::take(&mut self.tables);
        let mut snapshot = Snapshot::new(&self.storage.dir, Checkpoint::new(file, meta), tables);
        snapshot.skipped = match (self.reused.take(), self.own_end) {
            (Some(tables), _) => Skipped::Reused(tables),
            (None, Some(_)) => Skipped::Own,
            (None, None) => Skipped::None,
        };
        snapshot
    }
}

impl Storage {
    /// Commits a received snapshot, and attaches its decoded state. Without that state, the node
    /// must restart. Blocks.
    ///
    /// # Errors
    /// `InvalidData` if the received tables do not continue this node's tables. Otherwise, the
    /// storage is closed, or the manifest cannot be written.
    pub fn install(&self, snapshot: &Snapshot, state: Option<&mut State>) -> io::Result<()> {
        let live = state.as_ref().map(|state| live_ids(state.current()));
        let _flushing = lock(&self.flushing);
        let mut writer = lock(&self.writer);
        let own = match &snapshot.skipped {
            Skipped::None => TableSet::default(),
            Skipped::Own => self.version().tables.clone(),
            Skipped::Reused(tables) => tables.clone(),
        };
        let joined = join(own, &snapshot.tables);
        self.commit(&mut writer, snapshot.checkpoint.clone(), |tables| {
            tables.clone_from(&joined);
        })?;
        writer.live = live;
        // The cache has the values of the old index.
        self.dir.cache.clear();
        if let Some(state) = state {
            self.attach(state);
        }
        Ok(())
    }
}

/// This node's tables, and the parts of the received ones that follow them.
fn join(mut own: TableSet, received: &TableSet) -> TableSet {
    let end = own.end;
    let history = from_number(&received.history, end.sequence);
    let received_start = history
        .first()
        .map_or(received.end.sequence, |first| first.meta.start);
    if received_start > end.sequence {
        // The history must have no gap. The sender has removed only what no later state shows,
        // and this node's tables are older still.
        own.history.clear();
    }
    for table in history {
        own.history
            .push(clip(table, end.sequence, history_from(table, end)));
    }
    for table in from_number(&received.values, end.value_id) {
        own.values
            .push(clip(table, end.value_id, table.meta.history));
    }
    own.end = received.end;
    own
}

/// A table on the same file that ignores the records before `start`.
fn clip(table: &Table, start: u64, history: HistoryMeta) -> Arc<Table> {
    let meta = TableMeta {
        start: table.meta.start.max(start),
        is_damaged: table.is_damaged(),
        history,
        ..table.meta
    };
    table.with_meta(&meta)
}

/// Describes the part of a history table from `start` on.
fn history_from(table: &Table, start: Frontier) -> HistoryMeta {
    let whole = table.meta.history;
    if table.meta.start >= start.sequence {
        return whole;
    }
    // If that item is unreadable, reads at earlier times are refused.
    let first = table.items(start.sequence).next().and_then(Result::ok);
    let first_unix_ms = first.map_or(whole.last_unix_ms, |found| found.item.header().wall_unix_ms);
    let start_index = start.index.get();
    HistoryMeta {
        start_index,
        earlier_changes_end: start_index,
        first_unix_ms,
        ..whole
    }
}
