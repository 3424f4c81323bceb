//! Copies a snapshot to another node, as one stream: the manifest, the value tables, the history
//! tables and the checkpoint. The receiver skips the tables whose numbers it has, and the history
//! before its cutoff.
//!
//! Its own tables are enough for those numbers: an old value that a later state or a later change
//! has was in the receiver's index too. For the same reason, it takes no history that is older than
//! its own state: it may have collected those values.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bitacora_os::{disk, lock};
use bitacora_state::{Frontier, State};
use bytes::Bytes;

use crate::directory::{FileKind, FileWriter};
use crate::manifest::{
    CheckpointMeta, FileMeta, HistoryMeta, MANIFEST_MAX_BYTES, Manifest, TableMeta, invalid,
};
use crate::snapshot::{Checkpoint, Skipped, Snapshot};
use crate::table::Table;
use crate::version::{TableSet, from_number};
use crate::{Storage, live_ids};

/// The receiver syncs each file before it responds.
const CHUNK_FILES_MAX: usize = 32;

impl Snapshot {
    /// The length of its stream in bytes.
    pub fn stream_bytes(&self) -> u64 {
        self.manifest.len() as u64 + self.files().map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// Tells the streams of one checkpoint apart: each node has other tables.
    pub fn fingerprint(&self) -> u32 {
        self.manifest
            .last_chunk()
            .map_or(0, |crc| u32::from_le_bytes(*crc))
    }

    /// At most `max_bytes` of the stream; empty only at its end. Unreadable parts of a table are
    /// zeros, so that one bad sector does not keep a node from joining. Blocks.
    pub fn read_stream(&self, offset: u64, max_bytes: u64) -> io::Result<Bytes> {
        let mut start = 0;
        let end = offset.saturating_add(max_bytes);
        let mut overlap = |bytes: u64| {
            let [from, to] = [offset, end].map(|at| at.saturating_sub(start).min(bytes));
            start += bytes;
            (from < to).then(|| (from, to - from))
        };
        let to_usize = |number| usize::try_from(number).map_err(io::Error::other);
        let mut parts = Vec::new();
        if let Some((from, length)) = overlap(self.manifest.len() as u64) {
            parts.push(
                self.manifest
                    .slice(to_usize(from)?..to_usize(from + length)?),
            );
        }
        let tables = self.tables.iter().map(Some).chain([None]);
        let files = self
            .files()
            .zip(tables)
            .filter_map(|((file, bytes), table)| Some((file, overlap(bytes)?, table)));
        for (file, (from, length), table) in files.take(CHUNK_FILES_MAX) {
            parts.push(match (self.dir.read(file, from, length), table) {
                (Ok(bytes), _) => bytes.into(),
                (Err(error), _) if file.is_removed() => return Err(error),
                (Err(error), Some(table)) => {
                    table.report(&error);
                    vec![0; to_usize(length)?].into()
                }
                (Err(error), None) => {
                    self.checkpoint.report(&error);
                    return Err(error);
                }
            });
        }
        Ok(if let [only] = parts.as_slice() {
            only.clone()
        } else {
            parts.concat().into()
        })
    }
}

/// A file that the receiver needs. For the checkpoint, only `meta.file` is set.
struct Part {
    offset: u64,
    kind: FileKind,
    meta: TableMeta,
}

/// A snapshot whose stream is arriving. If it is dropped, its files are removed.
pub struct IncomingSnapshot {
    storage: Arc<Storage>,
    total_bytes: u64,
    /// The tables before this are skipped.
    own_end: Option<Frontier>,
    /// The tables that end there, if they are not those of the state.
    reused: Option<TableSet>,
    position: u64,
    manifest: Vec<u8>,
    /// `None` until the manifest is complete.
    checkpoint: Option<CheckpointMeta>,
    parts: VecDeque<Part>,
    open: Option<FileWriter>,
    tables: TableSet,
}

impl IncomingSnapshot {
    /// For a stream of `total_bytes`. `keeps_tables` is false if this node's state may be wrong.
    pub fn new(storage: Arc<Storage>, total_bytes: u64, keeps_tables: bool) -> Self {
        let own_end = keeps_tables.then(|| storage.version().tables.end);
        let (manifest, checkpoint, parts, open, tables) = Default::default();
        Self {
            storage,
            total_bytes,
            own_end,
            reused: None,
            position: 0,
            manifest,
            checkpoint,
            parts,
            open,
            tables,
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
        while let Some(rest) = usize::try_from(self.position - start)
            .ok()
            .and_then(|at| chunk.get(at..))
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
        let Some(length) = self
            .manifest
            .first_chunk()
            .map(|it| u32::from_le_bytes(*it) as usize)
        else {
            return Ok(());
        };
        if length > MANIFEST_MAX_BYTES {
            return Err(invalid("the manifest is too long"));
        }
        let Some(manifest) = self.manifest.get(..length) else {
            return Ok(());
        };
        self.plan(Manifest::from_bytes(manifest)?, length as u64)?;
        self.check_space()?;
        self.position = self
            .parts
            .front()
            .map_or(self.total_bytes, |first| first.offset);
        Ok(())
    }

    fn plan(&mut self, manifest: Manifest, mut offset: u64) -> io::Result<()> {
        let checkpoint = manifest
            .checkpoint
            .ok_or_else(|| invalid("the snapshot has no checkpoint"))?;
        // Tables that reach beyond a later snapshot are from a state that has diverged.
        self.own_end.take_if(|own| {
            own.value_id > checkpoint.value_id || own.sequence > checkpoint.sequence
        });
        self.reused = self
            .own_end
            .and_then(|_| self.storage.reusable_tables(checkpoint.frontier()));
        self.own_end = self
            .reused
            .as_ref()
            .map(|tables| tables.end)
            .or(self.own_end);
        let own = self.own_end.unwrap_or_default();
        let values = manifest
            .values
            .into_iter()
            .map(|it| (FileKind::Values, it, it.end > own.value_id));
        let cutoff = self.storage.cutoff().get();
        let history = manifest.history.into_iter().map(|table| {
            let is_needed = table.end > own.sequence && table.history.end_index > cutoff;
            (FileKind::History, table, is_needed)
        });
        let last = (
            FileKind::Checkpoint,
            TableMeta {
                file: checkpoint.file,
                ..TableMeta::default()
            },
            true,
        );
        for (kind, meta, is_needed) in values.chain(history).chain([last]) {
            self.parts
                .extend(is_needed.then_some(Part { offset, kind, meta }));
            offset += meta.file.bytes;
        }
        self.tables.end = checkpoint.frontier();
        self.checkpoint = Some(checkpoint);
        if offset == self.total_bytes {
            Ok(())
        } else {
            Err(invalid("the snapshot has a wrong length"))
        }
    }

    /// If the files do not fit, this node collects its garbage for the next attempt.
    fn check_space(&self) -> io::Result<()> {
        let dir = &self.storage.dir;
        // An earlier attempt may have left files.
        dir.sweep(None)?;
        let free = dir.free_bytes();
        let needed: u64 = self.parts.iter().map(|part| part.meta.file.bytes).sum();
        if needed > free && self.reused.is_none() {
            self.storage.drop_reusable_tables()?;
        }
        let wanted = self
            .checkpoint
            .as_ref()
            .filter(|_| needed > free)
            .map(|it| (needed, it.next_index));
        let before = std::mem::replace(&mut lock(&self.storage.current).wanted, wanted);
        if before.is_none() && wanted.is_some() {
            tracing::error!(
                event = "snapshot_refused",
                needed_bytes = needed,
                free_bytes = free,
                "the leader's snapshot does not fit on this disk; run bitacora doctor"
            );
        }
        wanted.map_or(Ok(()), |_| Err(disk::no_space_error(needed, free)))
    }

    fn append_to_file(&mut self, bytes: &[u8]) -> io::Result<Option<Snapshot>> {
        let Part { kind, meta, .. } = *self
            .parts
            .front()
            .ok_or_else(|| invalid("the snapshot is complete"))?;
        let dir = &self.storage.dir;
        let mut out = self
            .open
            .take()
            .map_or_else(|| dir.create(kind, meta.file.bytes), Ok)?;
        let lacking = usize::try_from(meta.file.bytes - out.meta.bytes).unwrap_or(usize::MAX);
        out.append(bytes.get(..lacking).unwrap_or(bytes))?;
        if bytes.len() < lacking {
            self.position = self.position + bytes.len() as u64;
            self.open = Some(out);
            return Ok(None);
        }
        let (name, written) = out.finish()?;
        let file = FileMeta {
            number: written.number,
            ..meta.file
        };
        self.parts.pop_front();
        self.position = self
            .parts
            .front()
            .map_or(self.total_bytes, |next| next.offset);
        let tables = match kind {
            FileKind::Values => &mut self.tables.values,
            FileKind::History => &mut self.tables.history,
            FileKind::Checkpoint => {
                let checkpoint = Checkpoint::new(
                    name,
                    CheckpointMeta {
                        file,
                        ..self.checkpoint.clone().unwrap_or_default()
                    },
                );
                let snapshot = Snapshot::new(dir, checkpoint, std::mem::take(&mut self.tables));
                let skipped = match (self.reused.take(), self.own_end) {
                    (Some(tables), _) => Skipped::Reused(tables),
                    (None, Some(_)) => Skipped::Own,
                    (None, None) => Skipped::None,
                };
                return Ok(Some(Snapshot {
                    skipped,
                    ..snapshot
                }));
            }
        };
        let table = Table::new(dir, name, &TableMeta { file, ..meta });
        if written.crc != file.crc {
            table.report(&invalid("it has arrived with a wrong checksum"));
        }
        tables.push(table);
        Ok(None)
    }
}

impl Storage {
    /// Commits a received snapshot, and attaches its decoded state. Without that state, the node must
    /// restart. Blocks.
    pub fn install(&self, snapshot: &Snapshot, state: Option<&mut State>) -> io::Result<()> {
        let live = state.as_ref().map(|state| live_ids(state.current()));
        let _flushing = lock(&self.flushing);
        let mut writer = lock(&self.writer);
        let own = match &snapshot.skipped {
            Skipped::None => TableSet::default(),
            Skipped::Own => self.version().tables.clone(),
            Skipped::Reused(tables) => tables.clone(),
        };
        let joined = self.join(own, &snapshot.tables);
        self.commit(&mut writer, snapshot.checkpoint.clone(), |tables| {
            tables.clone_from(&joined)
        })?;
        writer.live = live;
        // It has the values of the old index.
        self.dir.cache.clear();
        if let Some(state) = state {
            self.attach(state);
        }
        Ok(())
    }

    /// This node's tables, and the parts of the received ones that follow them.
    fn join(&self, mut own: TableSet, received: &TableSet) -> TableSet {
        let end = own.end;
        let clip = |table: &Arc<Table>, start: u64, history| {
            let start = table.meta.start.max(start);
            let is_damaged = table.is_damaged();
            let meta = TableMeta {
                start,
                is_damaged,
                history,
                ..table.meta
            };
            Table::new(&self.dir, table.file.clone(), &meta)
        };
        let history = from_number(&received.history, end.sequence);
        if history
            .first()
            .map_or(received.end.sequence, |first| first.meta.start)
            > end.sequence
        {
            // The sender has removed only what is before a committed cutoff, and these are older.
            own.history.clear();
        }
        own.history.extend(
            history
                .iter()
                .map(|table| clip(table, end.sequence, history_from(table, end))),
        );
        own.values.extend(
            from_number(&received.values, end.value_id)
                .iter()
                .map(|it| clip(it, end.value_id, it.meta.history)),
        );
        TableSet {
            end: received.end,
            ..own
        }
    }
}

/// Describes the part of a history table from `start` on.
fn history_from(table: &Table, start: Frontier) -> HistoryMeta {
    let whole = table.meta.history;
    if table.meta.start >= start.sequence {
        return whole;
    }
    // If that item is unreadable, reads at earlier times are refused.
    let first = table.items(start.sequence).next().and_then(Result::ok);
    let first_unix_ms = first.map_or(whole.last_unix_ms, |item| item.header().wall_unix_ms);
    let start_index = start.index.get();
    HistoryMeta {
        start_index,
        earlier_changes_end: start_index,
        first_unix_ms,
        ..whole
    }
}
