//! What the state needs of the files that have its large values and its history. `crates/tables`
//! implements this (`docs/adr/0039-values-and-history-on-disk.md`).

use std::fmt;
use std::ops::{Range, RangeInclusive};

use bitacora_types::{Index, Key, KeyEntry, KeyMetadata, ValueRef};

use crate::record::{HistoryItem, NumberedItem, Sequence};

/// Why a value or a change cannot be read. It depends on the node, so it is never an outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Repeat the read with [`crate::StateView::blocking`].
    #[error("the data is on disk, and this thread must not block")]
    NotCached,
    /// The history was pruned or compacted.
    #[error("the changes before index {complete_from} are no longer kept")]
    Compacted {
        complete_from: Index,
        /// The time of the oldest record, in milliseconds since 1970.
        oldest_unix_ms: Option<u64>,
    },
    /// An administrator has erased the values that the key got before the entry `values_end`.
    #[error("the values of {:?} before index {values_end} are erased", .key.to_string_lossy())]
    Erased { key: Key, values_end: Index },
    /// The reader has seen an entry from `first` on, but the restore at the entry `restore` lacks
    /// these entries.
    #[error("the entries from index {first} on were lost before the restore at index {restore}")]
    Lost { first: Index, restore: Index },
    /// These records may be before or after the time that was searched.
    #[error("a clock was wrong, so the time is somewhere from index {first} to {last}")]
    AmbiguousTime { first: Index, last: Index },
    /// The reader has outlived the history.
    #[error("the old data that this read needs was removed meanwhile, to free disk space")]
    Removed,
    /// The value of this key, or else the history, is unreadable or has a wrong checksum.
    #[error("{} is damaged on this node's disk", describe(.0.as_ref()))]
    Damaged(Option<Key>),
}

fn describe(key: Option<&Key>) -> String {
    match key {
        Some(key) => format!("the value of {:?}", key.to_string_lossy()),
        None => "a part of the history".to_owned(),
    }
}

/// Where the large values and the changes of a state end. It is the same on all nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Frontier {
    /// The sequence number of the next history item.
    pub sequence: Sequence,
    /// The id of the next large value.
    pub value_id: u64,
    /// The index after the last entry.
    pub index: Index,
}

/// The items of one history table, which are those of some consecutive entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistorySpan {
    pub sequences: Range<Sequence>,
    pub indexes: Range<Index>,
    /// The table has only spared items. The other numbers of the span were removed.
    pub is_sparse: bool,
    /// No entry from this index up to the table has changed a key.
    pub earlier_changes_end: Index,
    /// The wall clock of the first item, in milliseconds since 1970.
    pub first_unix_ms: u64,
    /// The wall clock of the last item.
    pub last_unix_ms: u64,
    /// The wall clocks of all items are within this.
    pub times: RangeInclusive<u64>,
}

/// Where a history table begins.
#[derive(Debug, Clone, Copy, Default)]
pub struct HistoryStart {
    pub sequence: Sequence,
    pub index: Index,
    /// No entry from this index up to the table has changed a key.
    pub earlier_changes_end: Index,
}

impl HistoryStart {
    /// The start of a sparse table whose first item this is.
    pub fn of_spared(first: &NumberedItem) -> Self {
        let record = first.item.header().record.as_ref();
        Self {
            sequence: record.map_or(first.sequence, |record| record.start),
            index: first.item.index(),
            earlier_changes_end: first.item.index(),
        }
    }

    /// Moves past the first item.
    pub fn skip(&mut self, item: &HistoryItem) {
        self.sequence += 1;
        self.index = item.index().next();
        if item.as_change().is_some() {
            self.earlier_changes_end = self.index;
        }
    }
}

/// Records that are read from disk while the iterator runs.
pub type Records<'a, T> = Box<dyn Iterator<Item = Result<T, ReadError>> + 'a>;

/// One of the two indexes of a history table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyIndex {
    /// The items that are changes.
    Changed,
    /// The other items that have a key.
    Unchanged,
}

/// An immutable set of tables.
pub trait Tables: fmt::Debug + Send + Sync {
    /// Where the values and the history in these tables end.
    fn frontier(&self) -> Frontier;

    /// The history tables, in order and without gaps. The last one ends at the frontier.
    fn history(&self) -> &[HistorySpan];

    /// Whether a table with one of these value ids is known to be damaged.
    fn is_damaged(&self, value_ids: Range<u64>) -> bool;

    /// A value, if it is in memory. It is not verified.
    fn cached_value(&self, id: u64) -> Option<KeyEntry>;

    /// Reads a value, and verifies its hash. Blocks.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] if the value is unreadable or has another hash, and
    /// [`ReadError::Removed`] if its table is gone.
    fn read_value(&self, value: ValueRef, metadata: KeyMetadata) -> Result<KeyEntry, ReadError>;

    /// The item with this number. In a sparse table, that may be the next one of the table, or
    /// `None`. Blocks.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] if the item is unreadable, and [`ReadError::Removed`] if its table
    /// is gone.
    fn item_from(&self, sequence: Sequence) -> Result<Option<NumberedItem>, ReadError>;

    /// The items from this number to the end of its table. Blocks.
    fn items(&self, from: Sequence) -> Records<'_, NumberedItem>;

    /// The items from this number back to the start of its table. Blocks.
    fn items_back(&self, from: Sequence) -> Records<'_, NumberedItem>;

    /// The keys from `first_key` on in the table that has the item `from`, in order. Each has
    /// those of its items that are not before `from`, which may be none. Blocks.
    fn indexed_keys(
        &self,
        index: KeyIndex,
        from: Sequence,
        first_key: &[u8],
    ) -> Records<'_, (Key, Vec<Sequence>)>;
}
