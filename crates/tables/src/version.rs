//! A version: the tables at one moment, from which views of the state read.

use std::fmt;
use std::iter::once;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bitacora_os::lock;
use bitacora_state::{
    Frontier, HistorySpan, KeyIndex, LargeValue, NumberedItem, ReadError, Records, Sequence, Tables,
};
use bitacora_types::{Index, Key, KeyEntry, KeyMetadata, ValueRef};
use itertools::Itertools;

use crate::directory::{Directory, FileKind};
use crate::manifest::{CheckpointMeta, Manifest, TableMeta, invalid};
use crate::records::decode_value;
use crate::span::{find, from_number};
use crate::table::Table;

/// Tables in the order of their spans.
#[derive(Clone, Default)]
pub(crate) struct TableSet {
    pub(crate) values: Vec<Arc<Table>>,
    pub(crate) history: Vec<Arc<Table>>,
    /// Where the last flush has ended. Later values and items are only in memory.
    pub(crate) end: Frontier,
}

impl TableSet {
    /// The tables that a manifest names. Reads no file.
    pub(crate) fn open(dir: &Arc<Directory>, manifest: &Manifest) -> Self {
        let open = |kind, tables: &[TableMeta]| {
            let table =
                |meta: &TableMeta| Table::new(dir, dir.register(kind, meta.file.number), meta);
            tables.iter().map(table).collect()
        };
        Self {
            values: open(FileKind::Values, &manifest.values),
            history: open(FileKind::History, &manifest.history),
            end: manifest
                .checkpoint
                .as_ref()
                .map(CheckpointMeta::frontier)
                .unwrap_or_default(),
        }
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Table>> {
        self.values.iter().chain(&self.history)
    }

    pub(crate) fn contains(&self, table: &Arc<Table>) -> bool {
        self.iter().any(|own| Arc::ptr_eq(own, table))
    }

    pub(crate) fn history_bytes(&self) -> u64 {
        self.history
            .iter()
            .map(|table| table.meta.history_bytes())
            .sum()
    }

    /// The part of [`Self::history_bytes`] that is not in sparse tables.
    pub(crate) fn complete_history_bytes(&self) -> u64 {
        let complete = self.history.iter().filter(|table| !table.meta.is_sparse());
        complete.map(|table| table.meta.history_bytes()).sum()
    }

    pub(crate) fn is_oldest_history(&self, table: &Table) -> bool {
        self.history
            .first()
            .is_some_and(|oldest| oldest.meta.start == table.meta.start)
    }

    /// The tables of an earlier state, at which a flush has ended.
    pub(crate) fn up_to(mut self, end: Frontier) -> Self {
        self.values.retain(|table| table.meta.start < end.value_id);
        self.history.retain(|table| table.meta.start < end.sequence);
        Self { end, ..self }
    }

    /// Replaces the tables of one kind that are within `span`.
    pub(crate) fn replace(&mut self, kind: FileKind, span: &Range<u64>, new: &[Arc<Table>]) {
        debug_assert_ne!(kind, FileKind::Checkpoint, "only tables are replaced");
        debug_assert!(
            new.iter().all(|table| table.file.kind == kind),
            "a table is replaced by one of its kind"
        );
        let tables = if kind == FileKind::History {
            &mut self.history
        } else {
            &mut self.values
        };
        let start = tables.partition_point(|table| table.meta.start < span.start);
        let end = tables.partition_point(|table| table.meta.start < span.end);
        tables.splice(start..end, new.iter().cloned());
    }
}

pub(crate) struct Version {
    dir: Arc<Directory>,
    pub(crate) tables: TableSet,
    /// One for each history table.
    spans: Vec<HistorySpan>,
}

impl Version {
    pub(crate) fn new(dir: &Arc<Directory>, tables: TableSet) -> Arc<Self> {
        let spans = tables
            .history
            .iter()
            .map(|table| history_span(&table.meta))
            .collect();
        Arc::new(Self {
            dir: dir.clone(),
            tables,
            spans,
        })
    }
}

fn history_span(table: &TableMeta) -> HistorySpan {
    let history = &table.history;
    let times = match history.extremes {
        Some(extremes) => extremes.earliest_unix_ms..=extremes.latest_unix_ms,
        None => 0..=u64::MAX,
    };
    HistorySpan {
        sequences: table.span(),
        indexes: Index::new(history.start_index)..Index::new(history.end_index),
        is_sparse: table.is_sparse(),
        earlier_changes_end: Index::new(history.earlier_changes_end),
        first_unix_ms: history.first_unix_ms,
        last_unix_ms: history.last_unix_ms,
        times,
    }
}

/// Decodes the record of a large value. `None` unless it has the expected length and hash.
fn decode_verified(record: &[u8], expected: ValueRef, metadata: KeyMetadata) -> Option<LargeValue> {
    let value = decode_value(record)?;
    if value.as_bytes().len() != expected.value_len as usize {
        return None;
    }
    let value = LargeValue {
        hash: expected.hash,
        entry: KeyEntry::new(value, metadata),
    };
    value.is_intact().then_some(value)
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Version").field(&self.tables.end).finish()
    }
}

impl Tables for Version {
    fn frontier(&self) -> Frontier {
        self.tables.end
    }

    fn history(&self) -> &[HistorySpan] {
        &self.spans
    }

    fn is_damaged(&self, ids: Range<u64>) -> bool {
        let tables = from_number(&self.tables.values, ids.start).iter();
        tables
            .take_while(|table| table.meta.start < ids.end)
            .any(|table| table.is_damaged())
    }

    fn cached_value(&self, id: u64) -> Option<KeyEntry> {
        Some(self.dir.cache.value(id)?.entry)
    }

    fn read_value(&self, value: ValueRef, metadata: KeyMetadata) -> Result<KeyEntry, ReadError> {
        let id = value.id;
        let table = find(&self.tables.values, id)?;
        self.dir.value_reads.fetch_add(1, Ordering::Relaxed);
        let Some(found) = decode_verified(&table.get(id)?, value, metadata) else {
            let error = table.report(&invalid(format_args!("value {id} has a wrong hash")));
            lock(&table.damage).get_or_insert_default().insert(id);
            self.dir.cache.remove_value(id);
            return Err(error);
        };
        self.dir.cache.insert_value(id, found.clone());
        Ok(found.entry)
    }

    fn item_from(&self, sequence: Sequence) -> Result<Option<NumberedItem>, ReadError> {
        find(&self.tables.history, sequence)?.item_from(sequence)
    }

    fn items(&self, from: Sequence) -> Records<'_, NumberedItem> {
        flatten(find(&self.tables.history, from).map(|table| table.items(from)))
    }

    fn items_back(&self, from: Sequence) -> Records<'_, NumberedItem> {
        flatten(find(&self.tables.history, from).map(|table| table.items_back(from)))
    }

    fn indexed_keys(
        &self,
        index: KeyIndex,
        from: Sequence,
        first_key: &[u8],
    ) -> Records<'_, (Key, Vec<Sequence>)> {
        flatten(
            find(&self.tables.history, from)
                .map(|table| table.indexed_keys(index, from, first_key)),
        )
    }
}

/// Turns a failure to find the table into an iterator whose only item is that error.
fn flatten<'a, T: 'a>(
    records: Result<impl Iterator<Item = Result<T, ReadError>> + 'a, ReadError>,
) -> Records<'a, T> {
    Box::new(once(records).flatten_ok().map(Result::flatten))
}
