//! The history in a backup: a series of parts, which `docs/internals/formats.md` specifies.
//!
//! An item refers to its large values by id. A value that a key still has is among the keys of the
//! backup. Any other value precedes the first item that refers to it. So the encoder and the
//! decoder keep one number for each value that was current at the time of the last item.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bitacora_types::{Index, IndexEntry, Key, Value, ValueRef, narrow};
use bytes::{Buf, BufMut};

use super::SnapshotError;
use crate::command::Cutoffs;
use crate::kv::{StateView, with_digest};
use crate::record::{Action, HistoryItem, NumberedItem, RecordHeader, Sequence};
use crate::tables::{Frontier, HistoryStart, ReadError};
use crate::values::{DiscardValues, ValueSink, reference};

const START: u8 = 1;
const VALUE: u8 = 2;
const ITEM: u8 = 3;
/// A record was unreadable. The history has no gaps, so the earlier items do not count.
const DAMAGE: u8 = 4;
/// A spared item with its number. All of them precede the start.
const SPARED: u8 = 5;

const INVALID: SnapshotError = SnapshotError::Corrupt("its history is not valid");

/// Stores the history of a state that is imported. All calls block.
pub trait HistorySink: ValueSink {
    /// Begins the complete history, after the spared items.
    ///
    /// # Errors
    /// The spared items cannot be written.
    fn start_history(&mut self, start: HistoryStart) -> io::Result<()>;

    /// Adds the next item, whose large values this sink has stored.
    ///
    /// # Errors
    /// The item cannot be written.
    fn add_item(&mut self, item: NumberedItem) -> io::Result<()>;

    /// Removes all items.
    fn clear_history(&mut self);
}

impl HistorySink for DiscardValues {
    fn start_history(&mut self, _: HistoryStart) -> io::Result<()> {
        Ok(())
    }

    fn add_item(&mut self, _: NumberedItem) -> io::Result<()> {
        Ok(())
    }

    fn clear_history(&mut self) {}
}

/// The items that a view shows. It keeps only the unflushed ones in memory.
pub struct History {
    view: StateView,
    start: Index,
    earlier_changes_end: Index,
    has_admin_records: bool,
}

impl History {
    pub fn new(view: StateView) -> Self {
        let start = view.records_start();
        let earlier_changes_end = view.history_start().min(start);
        let mut view = view.blocking();
        view.changes.keep_only_unflushed_items();
        Self {
            view,
            start,
            earlier_changes_end,
            has_admin_records: true,
        }
    }

    /// Withholds the records that only an administrator may see. Each leaves a placeholder, because
    /// the history has no gaps.
    #[must_use]
    pub const fn without_admin_records(mut self) -> Self {
        self.has_admin_records = false;
        self
    }

    /// The index from which no record is missing.
    pub const fn start(&self) -> Index {
        self.start
    }

    /// Encodes the history. An unreadable record is no error: the parts say so. Blocks.
    pub fn parts(&self) -> impl Iterator<Item = Vec<u8>> {
        let mut encoder = Encoder {
            view: &self.view,
            first_wanted: Index::default(),
            phase: Phase::First {
                earlier_changes_end: self.earlier_changes_end,
            },
            included: BTreeSet::new(),
        };
        self.items()
            .flat_map(move |item| encoder.encode(item.map(|item| self.withhold(item))))
    }

    fn withhold(&self, mut numbered: NumberedItem) -> NumberedItem {
        let header = numbered.item.header();
        if !self.has_admin_records && header.action.needs_admin() {
            let placeholder = RecordHeader {
                record: header.record.clone(),
                ..RecordHeader::of_cluster(header.position, header.wall_unix_ms, Action::Withheld)
            };
            numbered.item = HistoryItem::Unchanged(Arc::new(placeholder), None);
        }
        numbered
    }

    /// An error skips the rest of its table.
    fn items(&self) -> impl Iterator<Item = Result<NumberedItem, ReadError>> {
        let rule = self.view.history_rule();
        let rule = rule.raised_to(Cutoffs::of_records(self.start));
        let spans = self.view.spans().iter();
        let removed = spans.take_while(|span| span.indexes.end <= rule.cutoffs.spared.last_changes);
        let first = removed.last().map_or(0, |span| span.sequences.end);
        rule.apply(self.view.items(first..self.view.frontier().sequence))
    }
}

#[derive(Clone, Copy)]
enum Phase {
    /// No item was encoded yet, except for spared ones.
    First {
        earlier_changes_end: Index,
    },
    Started,
    /// No item was encoded since an unreadable one.
    Damaged,
}

struct Encoder<'a> {
    view: &'a StateView,
    /// Items of earlier entries are skipped: they are in a damaged record.
    first_wanted: Index,
    phase: Phase,
    /// The values that were encoded, and that no item has replaced yet.
    included: BTreeSet<u64>,
}

impl Encoder<'_> {
    fn encode(&mut self, read: Result<NumberedItem, ReadError>) -> Vec<Vec<u8>> {
        // The decoder needs only the fact of the damage, not its cause.
        let Ok(NumberedItem { sequence, item }) = read else {
            return self.damage();
        };
        if item.index() < self.first_wanted {
            return Vec::new();
        }
        let Some(mut parts) = self.values(&item) else {
            // Skip the rest of this record, so that the history resumes at a whole one.
            self.first_wanted = item.index().next();
            return self.damage();
        };
        if item.header().record.is_some() {
            let mut part = vec![SPARED];
            part.put_u64_le(sequence);
            item.encode(&mut part);
            parts.push(part);
            return parts;
        }
        match std::mem::replace(&mut self.phase, Phase::Started) {
            Phase::First {
                earlier_changes_end,
            } => {
                parts.push(start_part(sequence, earlier_changes_end));
            }
            Phase::Damaged => parts.push(start_part(sequence, item.index())),
            Phase::Started => {}
        }
        let mut part = vec![ITEM];
        item.encode(&mut part);
        parts.push(part);
        parts
    }

    fn damage(&mut self) -> Vec<Vec<u8>> {
        self.phase = Phase::Damaged;
        vec![vec![DAMAGE]]
    }

    /// The parts for those values of an item that the decoder lacks. `None` if the item or a value
    /// is damaged.
    fn values(&mut self, item: &HistoryItem) -> Option<Vec<Vec<u8>>> {
        item.check().ok()?;
        let Some(change) = item.as_change() else {
            return Some(Vec::new());
        };
        let current = self.view.get(&change.key).and_then(IndexEntry::reference);
        let mut missing = Vec::new();
        for entry in change.entries() {
            let Some(ValueRef { id, .. }) = entry.reference() else {
                continue;
            };
            let is_among_keys = current.is_some_and(|current| current.id == id);
            if !is_among_keys && !self.included.contains(&id) {
                let loaded = self.view.values().load(&change.key, entry).ok()?;
                missing.push((id, loaded));
            }
        }
        self.included.extend(missing.iter().map(|(id, _)| *id));
        if let Some(replaced) = change.before.as_ref().and_then(IndexEntry::reference) {
            // No later item refers to a value that was replaced, so the decoder forgets it too.
            self.included.remove(&replaced.id);
        }
        Some(
            missing
                .iter()
                .map(|(id, entry)| value_part(*id, entry.value()))
                .collect(),
        )
    }
}

fn start_part(sequence: Sequence, earlier_changes_end: Index) -> Vec<u8> {
    let mut part = vec![START];
    part.put_u64_le(sequence);
    part.put_u64_le(earlier_changes_end.get());
    part
}

fn value_part(id: u64, value: &Value) -> Vec<u8> {
    let mut part = vec![VALUE];
    part.put_u64_le(id);
    part.put_u8(narrow(value.content_type().len()));
    part.put_slice(value.stored_bytes());
    part
}

/// What the history of a backup has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistorySummary {
    /// The records of its complete history.
    pub records: u64,
    /// The changes before these records.
    pub spared_changes: u64,
    /// The index of the oldest one of `records`.
    pub first_index: Option<Index>,
    /// Whether older records are missing, because the node could not read one of them.
    pub is_damaged: bool,
}

/// Decodes and checks the parts of a [`History`].
pub struct HistoryDecoder<'a> {
    /// The keys of the backup. Without them, references to their values are not checked.
    keys: Option<&'a StateView>,
    sink: &'a mut dyn HistorySink,
    /// Where the history must end.
    end: Frontier,
    /// For each id in the backup, the value as the sink has it.
    values: BTreeMap<u64, ValueRef>,
    /// The number of the next item, and the index after that of the last one. `None` before the start.
    expected: Option<HistoryStart>,
    /// The next item is not before this. Until the start, it follows the spared items.
    after_spared: HistoryStart,
    /// The memory of the items of the last record.
    record_bytes: u64,
    summary: HistorySummary,
}

impl<'a> HistoryDecoder<'a> {
    /// `keys` is the result of [`super::import`] with the same sink, and `end` its frontier.
    pub fn new(keys: Option<&'a StateView>, end: Frontier, sink: &'a mut dyn HistorySink) -> Self {
        let summary = HistorySummary::default();
        Self {
            keys,
            sink,
            end,
            values: BTreeMap::new(),
            expected: None,
            after_spared: HistoryStart::default(),
            record_bytes: 0,
            summary,
        }
    }

    /// Decodes the next part, and passes its content to the sink.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`] if the part is not valid or out of order, and
    /// [`SnapshotError::Store`] if the sink fails.
    pub fn add(&mut self, part: &[u8]) -> Result<(), SnapshotError> {
        match part.split_first() {
            Some((&START, bytes)) if self.expected.is_none() => {
                self.expected = Some(decode_start(bytes).ok_or(INVALID)?);
                Ok(())
            }
            Some((&VALUE, bytes)) => self.add_value(bytes),
            Some((&ITEM, bytes)) => self.add_item(bytes),
            Some((&SPARED, bytes)) if self.expected.is_none() => self.add_spared_item(bytes),
            Some((&DAMAGE, [])) => {
                self.after_spared = HistoryStart::default();
                self.sink.clear_history();
                self.expected = None;
                self.summary = HistorySummary {
                    is_damaged: true,
                    ..HistorySummary::default()
                };
                Ok(())
            }
            _ => Err(INVALID),
        }
    }

    /// About the memory that this decoder and its sink cannot release. A sink holds whole records.
    pub fn held_bytes(&self) -> u64 {
        // The nodes of a B-tree may be half empty.
        let value_bytes = 2 * size_of::<(u64, ValueRef)>() * self.values.len();
        self.record_bytes + value_bytes as u64
    }

    /// Ends the history after its last part.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`] if the history does not end where the keys do.
    pub fn finish(self) -> Result<HistorySummary, SnapshotError> {
        let is_at_end = |expected: HistoryStart| {
            expected.sequence == self.end.sequence && expected.index == self.end.index
        };
        let is_complete = match self.expected {
            Some(expected) => is_at_end(expected) && self.summary.records > 0,
            None => self.summary.spared_changes == 0,
        };
        if is_complete {
            Ok(self.summary)
        } else {
            Err(INVALID)
        }
    }

    fn add_value(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let (id, value) = decode_value(bytes).ok_or(INVALID)?;
        let mut stored = reference(0, &value).ok_or(INVALID)?;
        stored.id = self.sink.store(&value).map_err(SnapshotError::Store)?;
        self.values.insert(id, stored);
        Ok(())
    }

    fn add_spared_item(&mut self, mut bytes: &[u8]) -> Result<(), SnapshotError> {
        let sequence = bytes.try_get_u64_le().map_err(|_| INVALID)?;
        let item = HistoryItem::decode(bytes).ok_or(INVALID)?;
        let record = item.header().record.clone().ok_or(INVALID)?;
        let index = item.index();
        let begins_record = index >= self.after_spared.index;
        let is_in_order = if begins_record {
            record.start >= self.after_spared.sequence
        } else {
            index.next() == self.after_spared.index && sequence >= self.after_spared.sequence
        };
        let is_before_end = index < self.end.index && record.end <= self.end.sequence;
        if !is_in_order || !is_before_end || !record.contains(&sequence) {
            return Err(INVALID);
        }
        if begins_record {
            self.record_bytes = 0;
        }
        self.after_spared.sequence = sequence + 1;
        self.after_spared.index = index.next();
        self.summary.spared_changes += 1;
        self.store(sequence, item)
    }

    fn add_item(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let item = HistoryItem::decode(bytes).ok_or(INVALID)?;
        let mut expected = self.expected.ok_or(INVALID)?;
        let index = item.index();
        let sequence = expected.sequence;
        let is_beyond_end = index >= self.end.index || sequence >= self.end.sequence;
        let is_before_last_item = index.next() < expected.index;
        let is_among_spared =
            index < self.after_spared.index || sequence < self.after_spared.sequence;
        if is_beyond_end || is_before_last_item || is_among_spared || item.header().record.is_some()
        {
            return Err(INVALID);
        }
        if self.summary.first_index.is_none() {
            self.summary.first_index = Some(index);
            expected.index = index;
            self.sink
                .start_history(expected)
                .map_err(SnapshotError::Store)?;
        }
        let begins_record = index >= expected.index;
        if begins_record {
            self.summary.records += 1;
            self.record_bytes = 0;
        }
        expected.skip(&item);
        self.expected = Some(expected);
        self.store(sequence, item)
    }

    fn store(&mut self, sequence: Sequence, mut item: HistoryItem) -> Result<(), SnapshotError> {
        self.record_bytes += item.memory_len() as u64;
        if let HistoryItem::Change(change) = &mut item {
            let replaced = change.before.as_ref().and_then(IndexEntry::reference);
            for entry in change.before.iter_mut().chain(&mut change.after) {
                *entry = self.resolve(&change.key, entry).ok_or(INVALID)?;
            }
            if let Some(replaced) = replaced {
                self.values.remove(&replaced.id);
            }
        }
        let numbered = NumberedItem { sequence, item };
        self.sink.add_item(numbered).map_err(SnapshotError::Store)
    }

    /// The same entry, with the id that its value has in the sink. `None` if the backup lacks the
    /// value.
    fn resolve(&self, key: &Key, entry: &IndexEntry) -> Option<IndexEntry> {
        let Some(wanted) = entry.reference() else {
            return Some(entry.clone());
        };
        let found = match (self.values.get(&wanted.id), self.keys) {
            (Some(included), _) => *included,
            (None, Some(keys)) => keys
                .get(key)
                .filter(|current| current.metadata() == entry.metadata())?
                .reference()?,
            (None, None) => wanted,
        };
        let expected = ValueRef {
            id: found.id,
            ..wanted
        };
        if found != expected {
            return None;
        }
        let resolved = IndexEntry::referring_to(found, entry.metadata());
        Some(with_digest(key, resolved))
    }
}

/// Decodes a `START` part. It has no index: the caller takes that from the first item.
fn decode_start(mut bytes: &[u8]) -> Option<HistoryStart> {
    let sequence = bytes.try_get_u64_le().ok()?;
    let earlier_changes_end = Index::new(bytes.try_get_u64_le().ok()?);
    let start = HistoryStart {
        sequence,
        index: Index::default(),
        earlier_changes_end,
    };
    bytes.is_empty().then_some(start)
}

fn decode_value(mut bytes: &[u8]) -> Option<(u64, Value)> {
    let id = bytes.try_get_u64_le().ok()?;
    let content_type_len = bytes.try_get_u8().ok()?;
    let value = Value::from_stored_bytes(bytes, content_type_len.into()).ok()?;
    Some((id, value))
}
