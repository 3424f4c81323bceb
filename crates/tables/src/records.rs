//! The keys and values of the records in value tables and history tables.
//!
//! ```text
//! value table:    0, u64 id        -> u8 length of the content type | value | content type
//! history table:  0, u64 sequence  -> an item (`HistoryItem::encode`)
//!                 1, key           -> the u64 sequence numbers of its changes
//!                 2                -> the ids of the replaced values, as a portable Roaring bitmap
//!                 3, key           -> the u64 sequence numbers of the other items that name it
//! ```

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bitacora_state::{
    HistoryItem, HistoryStart, KeyIndex, NumberedItem, ReadError, RecordHeader, Sequence,
};
use bitacora_types::{Content, Index, IndexEntry, Key, Value, ValueRef, narrow};
use bytes::Bytes;
use itertools::Either;
use roaring::RoaringTreemap;

use crate::directory::{Directory, FileKind};
use crate::manifest::{Extremes, HistoryMeta, Sparse, TableMeta, invalid};
use crate::span::stored_bytes;
use crate::table::{Table, TableWriter, numbered_key};

/// The key of the record with the ids of the replaced values.
const REPLACED: &[u8] = &[2];

const fn index_prefix(index: KeyIndex) -> u8 {
    match index {
        KeyIndex::Changed => 1,
        KeyIndex::Unchanged => 3,
    }
}

fn content_type_len(value: &Value) -> [u8; 1] {
    [narrow(value.content_type().len())]
}

pub(crate) fn add_value(table: &mut TableWriter, id: u64, value: &Value) -> io::Result<()> {
    table.add(
        &numbered_key(id),
        &[&content_type_len(value), value.stored_bytes()],
    )
}

pub(crate) fn encode_value(value: &Value) -> Bytes {
    [&content_type_len(value), value.stored_bytes()]
        .concat()
        .into()
}

pub(crate) fn decode_value(record: &[u8]) -> Option<Value> {
    let (content_type_len, stored) = record.split_first()?;
    Value::from_stored_bytes(stored, (*content_type_len).into()).ok()
}

impl TableMeta {
    pub(crate) const fn history_start(&self) -> HistoryStart {
        HistoryStart {
            sequence: self.start,
            index: Index::new(self.history.start_index),
            earlier_changes_end: Index::new(self.history.earlier_changes_end),
        }
    }

    /// Where the next table begins.
    pub(crate) const fn history_end(&self) -> HistoryStart {
        let index = Index::new(self.history.end_index);
        HistoryStart {
            sequence: self.end,
            index,
            earlier_changes_end: index,
        }
    }
}

/// The size of one entry's record in the history.
#[derive(Clone, Copy, Default)]
struct RecordSize {
    /// Its items, without compression.
    raw_bytes: u64,
    /// The disk space of the large values that it has replaced.
    replaced_bytes: u64,
}

impl RecordSize {
    const fn total_bytes(self) -> u64 {
        self.raw_bytes + self.replaced_bytes
    }
}

/// The result of a [`HistoryWriter`].
pub(crate) struct WrittenHistory {
    pub(crate) table: Arc<Table>,
    /// The ids of the large values that its changes have replaced.
    pub(crate) replaced_ids: RoaringTreemap,
}

/// Writes a history table from items in the order of their numbers.
pub(crate) struct HistoryWriter<'a> {
    table: TableWriter,
    /// The tables that have the replaced values.
    values: &'a [Arc<Table>],
    sequences: Range<Sequence>,
    meta: HistoryMeta,
    extremes: Extremes,
    changed: Vec<(Key, Sequence)>,
    unchanged: Vec<(Key, Sequence)>,
    replaced: RoaringTreemap,
    raw_bytes: u64,
    last_record: RecordSize,
    largest_record: RecordSize,
    buffer: Vec<u8>,
}

impl<'a> HistoryWriter<'a> {
    pub(crate) fn create(
        dir: &Arc<Directory>,
        start: HistoryStart,
        purged_before: Index,
        values: &'a [Arc<Table>],
    ) -> io::Result<Self> {
        // The size is not known in advance, so no free space is required.
        let mut table = TableWriter::create(dir, FileKind::History, 0)?;
        table.meta.purged_before = purged_before.get();
        Ok(Self {
            table,
            values,
            sequences: start.sequence..start.sequence,
            meta: HistoryMeta {
                start_index: start.index.get(),
                earlier_changes_end: start.earlier_changes_end.get(),
                ..HistoryMeta::default()
            },
            extremes: Extremes {
                // The first record lowers this minimum.
                earliest_unix_ms: u64::MAX,
                ..Extremes::default()
            },
            changed: Vec::new(),
            unchanged: Vec::new(),
            replaced: RoaringTreemap::new(),
            raw_bytes: 0,
            last_record: RecordSize::default(),
            largest_record: RecordSize::default(),
            buffer: Vec::new(),
        })
    }

    /// Whether this can be the next item of a complete table.
    pub(crate) fn can_add(&self, next: &NumberedItem) -> bool {
        next.sequence == self.sequences.end && self.is_in_order(next.item.index())
    }

    /// Whether this can be the next item of a sparse table.
    pub(crate) fn can_add_spared(&self, next: &NumberedItem) -> bool {
        (self.sequences.end..Sequence::MAX).contains(&next.sequence)
            && self.is_in_order(next.item.index())
            && next.item.header().record.is_some()
    }

    /// Whether a sparse table can end where this table begins.
    pub(crate) fn can_end_at(&self, next: HistoryStart) -> bool {
        self.sequences.start < next.sequence && self.sequences.end <= next.sequence
    }

    fn is_in_order(&self, index: Index) -> bool {
        self.meta.start_index <= index.get() && self.meta.end_index <= index.next().get()
    }

    pub(crate) fn add(&mut self, sequence: Sequence, item: &HistoryItem) -> io::Result<()> {
        item.check().map_err(io::Error::other)?;
        self.buffer.clear();
        item.encode(&mut self.buffer);
        self.table.add(&numbered_key(sequence), &[&self.buffer])?;

        let begins_record = self.meta.end_index != item.index().next().get();
        if begins_record {
            self.begin_record(item.header());
        }
        if let Some(key) = item.key() {
            let index = if item.as_change().is_some() {
                &mut self.changed
            } else {
                &mut self.unchanged
            };
            index.push((key.clone(), sequence));
        }
        let before = item.as_change().and_then(|change| change.before.as_ref());
        self.meta.has_erased_values |=
            before.is_some_and(|entry| entry.content() == Content::Erased);
        if let Some(value) = before.and_then(IndexEntry::reference) {
            self.count_replaced(value);
        }

        self.raw_bytes += self.buffer.len() as u64;
        self.last_record.raw_bytes += self.buffer.len() as u64;
        if self.last_record.total_bytes() > self.largest_record.total_bytes() {
            self.largest_record = self.last_record;
        }
        self.sequences.end = sequence + 1;
        Ok(())
    }

    /// Notes that the current record has replaced this large value.
    fn count_replaced(&mut self, value: ValueRef) {
        let bytes = stored_bytes(self.values, value);
        self.replaced.insert(value.id);
        self.meta.replaced_bytes += bytes;
        self.meta.replaced_end = self.meta.replaced_end.max(value.id.saturating_add(1));
        self.last_record.replaced_bytes += bytes;
    }

    fn begin_record(&mut self, header: &RecordHeader) {
        let unix_ms = header.wall_unix_ms;
        if self.sequences.is_empty() {
            self.meta.first_unix_ms = unix_ms;
        }
        self.meta.last_unix_ms = unix_ms;
        self.meta.end_index = header.position.index.next().get();
        self.extremes.earliest_unix_ms = self.extremes.earliest_unix_ms.min(unix_ms);
        self.extremes.latest_unix_ms = self.extremes.latest_unix_ms.max(unix_ms);
        self.last_record = RecordSize::default();
    }

    /// Like [`Self::finish`], for a sparse table that reaches to the start of the next table.
    pub(crate) fn finish_sparse(
        mut self,
        next: HistoryStart,
        sparse: Sparse,
    ) -> io::Result<Arc<Table>> {
        self.sequences.end = next.sequence;
        self.meta.end_index = next.index.get();
        self.meta.sparse = Some(sparse);
        Ok(self.finish()?.table)
    }

    /// Adds the indexes and the ids of the replaced values, and syncs the file.
    pub(crate) fn finish(mut self) -> io::Result<WrittenHistory> {
        add_index(&mut self.table, KeyIndex::Changed, self.changed)?;
        self.buffer.clear();
        self.replaced.serialize_into(&mut self.buffer)?;
        self.table.add(REPLACED, &[&self.buffer])?;
        add_index(&mut self.table, KeyIndex::Unchanged, self.unchanged)?;

        // The largest record's share of the file is taken to be its share of the items.
        let file_bytes = self.table.stored_bytes()?;
        let file_share =
            file_bytes.saturating_mul(self.largest_record.raw_bytes) / self.raw_bytes.max(1);
        self.extremes.largest_record_bytes = file_share + self.largest_record.replaced_bytes;
        self.table.meta.history = HistoryMeta {
            extremes: Some(self.extremes),
            ..self.meta
        };
        Ok(WrittenHistory {
            table: self.table.finish(self.sequences)?,
            replaced_ids: self.replaced,
        })
    }
}

/// Adds one record for each key, with the sequence numbers of its items.
fn add_index(
    table: &mut TableWriter,
    index: KeyIndex,
    mut items: Vec<(Key, Sequence)>,
) -> io::Result<()> {
    items.sort_unstable();
    let mut record = Vec::new();
    for group in items.chunk_by(|(key, _), (next_key, _)| key == next_key) {
        let Some((key, _)) = group.first() else {
            continue;
        };
        record.clear();
        record.extend(
            group
                .iter()
                .flat_map(|(_, sequence)| sequence.to_le_bytes()),
        );
        table.add(
            &[&[index_prefix(index)], key.as_bytes()].concat(),
            &[&record],
        )?;
    }
    Ok(())
}

/// The sequence numbers in the record of a key, from `from` on.
fn decode_sequences(record: &[u8], from: Sequence) -> Vec<Sequence> {
    let (encoded, _) = record.as_chunks();
    encoded
        .iter()
        .map(|bytes| u64::from_le_bytes(*bytes))
        .filter(|sequence| *sequence >= from)
        .collect()
}

/// The records of a history table.
impl Table {
    pub(crate) fn invalid_record(&self) -> ReadError {
        self.report(&invalid("a record is not valid"))
    }

    fn decode_item(
        &self,
        (sequence, record): (Sequence, Bytes),
    ) -> Result<NumberedItem, ReadError> {
        let item = HistoryItem::decode(&record).ok_or_else(|| self.invalid_record())?;
        Ok(NumberedItem { sequence, item })
    }

    /// See [`bitacora_state::Tables::item_from`].
    pub(crate) fn item_from(&self, sequence: Sequence) -> Result<Option<NumberedItem>, ReadError> {
        debug_assert_eq!(self.file.kind, FileKind::History, "only history has items");
        let record = self
            .item_record(sequence)
            .map_err(|error| self.report(&error));
        let mut items = self.decode_items(record.transpose().into_iter(), sequence..=sequence);
        items.next().transpose()
    }

    /// The items from this number to the end of the table.
    pub(crate) fn items(
        &self,
        from: Sequence,
    ) -> impl Iterator<Item = Result<NumberedItem, ReadError>> {
        self.decode_items(self.numbered(from), from..self.meta.end)
    }

    /// The items from this number back to the start of the table.
    pub(crate) fn items_back(
        &self,
        from: Sequence,
    ) -> impl Iterator<Item = Result<NumberedItem, ReadError>> {
        self.decode_items(self.numbered_back(from), (self.meta.start..=from).rev())
    }

    /// Decodes records. In a complete table, it is an error unless they have the `expected` numbers.
    fn decode_items(
        &self,
        mut records: impl Iterator<Item = Result<(Sequence, Bytes), ReadError>>,
        expected: impl Iterator<Item = Sequence>,
    ) -> impl Iterator<Item = Result<NumberedItem, ReadError>> {
        debug_assert_eq!(self.file.kind, FileKind::History, "only history has items");
        if self.meta.is_sparse() {
            let span = self.meta.span();
            let within = records
                .take_while(move |read| !matches!(read, Ok((found, _)) if !span.contains(found)));
            return Either::Left(within.map(|record| self.decode_item(record?)));
        }
        Either::Right(
            expected.map(move |sequence| match records.next().transpose()? {
                Some((found, record)) if found == sequence => self.decode_item((found, record)),
                _ => Err(self.invalid_record()),
            }),
        )
    }

    /// The keys of an index from `first_key` on, each with its sequence numbers from `from` on.
    pub(crate) fn indexed_keys(
        &self,
        index: KeyIndex,
        from: Sequence,
        first_key: &[u8],
    ) -> impl Iterator<Item = Result<(Key, Vec<Sequence>), ReadError>> + use<'_> {
        debug_assert_eq!(self.file.kind, FileKind::History, "only history has keys");
        let prefix = [index_prefix(index)];
        self.scan([&prefix, first_key].concat().into())
            .take_while(move |record| match record {
                Ok((key, _)) => key.starts_with(&prefix),
                // The caller gets the error.
                Err(_) => true,
            })
            .map(move |record| {
                let (key, sequences) = record?;
                let key = key.strip_prefix(&prefix).and_then(|key| Key::new(key).ok());
                let key = key.ok_or_else(|| self.invalid_record())?;
                Ok((key, decode_sequences(&sequences, from)))
            })
    }

    /// The ids of the large values that its changes have replaced.
    pub(crate) fn replaced(&self) -> Result<RoaringTreemap, ReadError> {
        debug_assert_eq!(
            self.file.kind,
            FileKind::History,
            "only history replaces values"
        );
        let record = self.scan(Bytes::from_static(REPLACED)).next().transpose()?;
        let ids = record.and_then(|(_, ids)| RoaringTreemap::deserialize_from(&*ids).ok());
        ids.ok_or_else(|| self.invalid_record())
    }
}
