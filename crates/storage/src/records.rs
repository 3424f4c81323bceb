//! What tables have.
//!
//! ```text
//! value table:    0, u64 id        -> u8 length of the content type | value | content type
//! history table:  0, u64 sequence  -> a change (`KeyChange::encode`)
//!                 1, key           -> the u64 sequence numbers of its changes
//!                 2                -> the ids of the replaced values, as a portable Roaring bitmap
//! ```

use std::borrow::Borrow;
use std::io;
use std::sync::Arc;

use bitacora_state::{KeyChange, ReadError, Sequence};
use bitacora_types::{Index, IndexEntry, Key, Value};
use bytes::Bytes;
use roaring::RoaringTreemap;

use crate::directory::{Directory, FileKind};
use crate::manifest::{HistoryMeta, invalid};
use crate::table::{Table, TableWriter, numbered_key};

const BY_KEY: u8 = 1;
const REPLACED: &[u8] = &[2];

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

/// Writes a history table with at least one change. It continues a history that ends before this
/// sequence number and this index. Also returns the ids of the replaced values.
pub(crate) fn write_history(
    dir: &Arc<Directory>,
    (start, start_index): (Sequence, Index),
    changes: impl Iterator<Item = impl Borrow<KeyChange>>,
) -> io::Result<(Arc<Table>, RoaringTreemap)> {
    let mut table = TableWriter::create(dir, FileKind::History, 0)?;
    let (mut record, mut by_key, mut replaced) = (Vec::new(), Vec::new(), RoaringTreemap::new());
    let mut meta = HistoryMeta { start_index: start_index.get(), ..HistoryMeta::default() };
    for (change, sequence) in changes.zip(start..) {
        let change = change.borrow();
        if sequence == start {
            meta.first_unix_ms = change.wall_unix_ms;
        }
        change.check().map_err(io::Error::other)?;
        record.clear();
        change.encode(&mut record);
        table.add(&numbered_key(sequence), &[&record])?;
        by_key.push((change.key.clone(), sequence));
        (meta.end_index, meta.last_unix_ms) = (change.index.next().get(), change.wall_unix_ms);
        if let Some(value) = change.before.as_ref().and_then(IndexEntry::reference) {
            replaced.insert(value.id);
            meta.replaced_bytes += u64::from(value.value_len);
            meta.replaced_end = meta.replaced_end.max(value.id.saturating_add(1));
        }
    }
    by_key.sort_unstable();
    for group in by_key.chunk_by(|one, next| one.0 == next.0) {
        let Some((key, _)) = group.first() else { continue };
        record.clear();
        record.extend(group.iter().flat_map(|(_, sequence)| sequence.to_le_bytes()));
        table.add(&[&[BY_KEY], key.as_bytes()].concat(), &[&record])?;
    }
    record.clear();
    replaced.serialize_into(&mut record)?;
    table.add(REPLACED, &[&record])?;
    table.meta.history = meta;
    Ok((table.finish(start..start + by_key.len() as u64)?, replaced))
}

/// The records of a history table.
impl Table {
    fn invalid_record(&self) -> ReadError {
        self.report(&invalid("a record is not valid"))
    }

    pub(crate) fn changes(
        &self,
        from: Sequence,
    ) -> impl Iterator<Item = Result<KeyChange, ReadError>> {
        let mut records = self.numbered(from);
        (from..self.meta.end).map(move |sequence| {
            let record = records.next().transpose()?.filter(|(found, _)| *found == sequence);
            record
                .and_then(|(_, record)| KeyChange::decode(&record))
                .ok_or_else(|| self.invalid_record())
        })
    }

    pub(crate) fn changed_keys(
        &self,
        from: Sequence,
        first_key: &[u8],
    ) -> impl Iterator<Item = Result<(Key, Vec<Sequence>), ReadError>> + use<'_> {
        let records = self.scan([&[BY_KEY], first_key].concat().into());
        records.take_while(|record| !matches!(record, Ok((key, _)) if key == REPLACED)).map(
            move |record| {
                let (key, sequences) = record?;
                let key = key.strip_prefix(&[BY_KEY]).and_then(|key| Key::new(key).ok());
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
