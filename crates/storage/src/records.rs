//! What tables have.
//!
//! ```text
//! value table:    0, u64 id        -> u8 length of the content type | value | content type
//! history table:  0, u64 sequence  -> an item (`HistoryItem::encode`)
//!                 1, key           -> the u64 sequence numbers of its changes
//!                 2                -> the ids of the replaced values, as a portable Roaring bitmap
//!                 3, key           -> the u64 sequence numbers of the other items that name it
//! ```

use std::borrow::Borrow;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bitacora_state::{HistoryItem, KeyIndex, ReadError, Sequence};
use bitacora_types::{Index, IndexEntry, Key, Value};
use bytes::Bytes;
use roaring::RoaringTreemap;

use crate::directory::{Directory, FileKind};
use crate::manifest::{HistoryMeta, invalid};
use crate::table::{Table, TableWriter, numbered_key};

const REPLACED: &[u8] = &[2];

const fn index_prefix(index: KeyIndex) -> u8 {
    match index {
        KeyIndex::Changed => 1,
        KeyIndex::Unchanged => 3,
    }
}

fn content_type_len(value: &Value) -> [u8; 1] {
    [u8::try_from(value.content_type().len()).unwrap_or(u8::MAX)]
}

pub(crate) fn add_value(table: &mut TableWriter, id: u64, value: &Value) -> io::Result<()> {
    table.add(&numbered_key(id), &[&content_type_len(value), value.stored_bytes()])
}

pub(crate) fn encode_value(value: &Value) -> Bytes {
    [&content_type_len(value), value.stored_bytes()].concat().into()
}

pub(crate) fn decode_value(record: &[u8]) -> Option<Value> {
    let (content_type_len, stored) = record.split_first()?;
    Value::from_stored_bytes(stored, (*content_type_len).into()).ok()
}

/// Writes a history table with at least one item. It continues a history that ends before this
/// sequence number, with these entries, which have no changes. Also returns the ids of the replaced values.
pub(crate) fn write_history(
    dir: &Arc<Directory>,
    (start, no_changes): (Sequence, Range<Index>),
    items: impl Iterator<Item = impl Borrow<HistoryItem>>,
) -> io::Result<(Arc<Table>, RoaringTreemap)> {
    let mut table = TableWriter::create(dir, FileKind::History, 0)?;
    let (mut record, mut changed, mut unchanged) = (Vec::new(), Vec::new(), Vec::new());
    let (mut replaced, mut end) = (RoaringTreemap::new(), start);
    let (earlier_changes_end, start_index) = (no_changes.start.get(), no_changes.end.get());
    let mut meta = HistoryMeta { start_index, earlier_changes_end, ..HistoryMeta::default() };
    for item in items {
        let item = item.borrow();
        item.check().map_err(io::Error::other)?;
        record.clear();
        item.encode(&mut record);
        table.add(&numbered_key(end), &[&record])?;
        (meta.end_index, meta.last_unix_ms) =
            (item.index().next().get(), item.header().wall_unix_ms);
        if end == start {
            meta.first_unix_ms = meta.last_unix_ms;
        }
        let by_key = if item.as_change().is_some() { &mut changed } else { &mut unchanged };
        by_key.extend(item.key().map(|key| (key.clone(), end)));
        let before = item.as_change().and_then(|change| change.before.as_ref());
        if let Some(value) = before.and_then(IndexEntry::reference) {
            replaced.insert(value.id);
            meta.replaced_bytes += u64::from(value.value_len);
            meta.replaced_end = meta.replaced_end.max(value.id.saturating_add(1));
        }
        end += 1;
    }
    add_index(&mut table, KeyIndex::Changed, changed)?;
    record.clear();
    replaced.serialize_into(&mut record)?;
    table.add(REPLACED, &[&record])?;
    add_index(&mut table, KeyIndex::Unchanged, unchanged)?;
    table.meta.history = meta;
    Ok((table.finish(start..end)?, replaced))
}

fn add_index(
    table: &mut TableWriter,
    index: KeyIndex,
    mut items: Vec<(Key, Sequence)>,
) -> io::Result<()> {
    items.sort_unstable();
    let mut record = Vec::new();
    for group in items.chunk_by(|one, next| one.0 == next.0) {
        let Some((key, _)) = group.first() else { continue };
        record.clear();
        record.extend(group.iter().flat_map(|(_, sequence)| sequence.to_le_bytes()));
        table.add(&[&[index_prefix(index)], key.as_bytes()].concat(), &[&record])?;
    }
    Ok(())
}

/// The records of a history table.
impl Table {
    fn invalid_record(&self) -> ReadError {
        self.report(&invalid("a record is not valid"))
    }

    pub(crate) fn items(
        &self,
        from: Sequence,
    ) -> impl Iterator<Item = Result<HistoryItem, ReadError>> {
        let mut records = self.numbered(from);
        (from..self.meta.end).map(move |sequence| {
            let record = records.next().transpose()?.filter(|(found, _)| *found == sequence);
            record
                .and_then(|(_, record)| HistoryItem::decode(&record))
                .ok_or_else(|| self.invalid_record())
        })
    }

    pub(crate) fn indexed_keys(
        &self,
        index: KeyIndex,
        from: Sequence,
        first_key: &[u8],
    ) -> impl Iterator<Item = Result<(Key, Vec<Sequence>), ReadError>> + use<'_> {
        let prefix = [index_prefix(index)];
        let records = self.scan([&prefix, first_key].concat().into());
        records.take_while(move |it| !matches!(it, Ok((key, _)) if !key.starts_with(&prefix))).map(
            move |record| {
                let (key, sequences) = record?;
                let key = key.strip_prefix(&prefix).and_then(|key| Key::new(key).ok());
                let sequences =
                    sequences.as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes));
                Ok((
                    key.ok_or_else(|| self.invalid_record())?,
                    sequences.filter(|it| *it >= from).collect(),
                ))
            },
        )
    }

    /// The ids of the large values that its changes have replaced.
    pub(crate) fn replaced(&self) -> Result<RoaringTreemap, ReadError> {
        let record = self.scan(Bytes::from_static(REPLACED)).next().transpose()?;
        let ids = record.and_then(|(_, ids)| RoaringTreemap::deserialize_from(&*ids).ok());
        ids.ok_or_else(|| self.invalid_record())
    }
}
