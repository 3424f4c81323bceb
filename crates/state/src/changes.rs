//! The recent changes of all keys. Watches, histories and reads at an old index use them.
//!
//! The list is not part of the state hash: a node that allows less memory keeps fewer changes.
//!
//! # Invariants
//! - KC1 The changes are ordered by index. An entry has at most one change of each key. Up to
//!   [`UNSORTED_MAX`] changes of an entry are in the order in which they were made. Otherwise they
//!   are in the order of their keys.
//! - KC2 No change from `complete_from` on is missing. An entry is kept or evicted as a whole.

use std::collections::BTreeSet;
use std::ops::Range;

use bitacora_types::{Index, Key, KeyEntry};
use imbl::Vector;

/// Memory of a change, besides its key and its former value: 56 bytes in the list, 64 before the
/// former value in its buffer, and what the allocator adds. The state, or the next change, shares
/// the new value.
const CHANGE_OVERHEAD_BYTES: u64 = 192;

/// More changes of one entry are sorted by key, so that each watch finds its own quickly.
pub const UNSORTED_MAX: usize = 256;

/// A compaction keeps this number of changes, because some watches may not have sent them yet.
const RETAINED_MIN: usize = if cfg!(test) { 2 } else { 1000 };
/// Each entry after a compaction removes at most this number of old changes. Other requests wait
/// while the node removes them.
const TRIM_BATCH_MAX: usize = if cfg!(test) { 1 } else { 32 };

/// What an entry of the log did to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyChange {
    /// The index of the entry.
    pub index: Index,
    /// The leader's wall clock in milliseconds since 1970. For display only.
    pub wall_unix_ms: u64,
    /// The key.
    pub key: Key,
    /// The key before the entry; `None` if it did not exist.
    pub before: Option<KeyEntry>,
    /// The key after the entry; `None` if the entry removed it.
    pub after: Option<KeyEntry>,
}

impl KeyChange {
    /// Sum of the lengths of both values.
    pub fn value_bytes(&self) -> usize {
        let both = [&self.before, &self.after].into_iter().flatten();
        both.map(|entry| entry.value().stored_bytes().len()).sum()
    }

    /// Estimated memory usage.
    pub(super) fn estimated_bytes(&self) -> u64 {
        let value = self.before.as_ref().map_or(0, |entry| entry.value().stored_bytes().len());
        CHANGE_OVERHEAD_BYTES
            .saturating_add(self.key.as_bytes().len() as u64)
            .saturating_add(value as u64)
    }
}

/// The recent changes. A clone shares its memory, as the map of keys does.
#[derive(Debug, Clone)]
pub(super) struct ChangeHistory {
    list: Vector<KeyChange>,
    complete_from: Index,
    /// Changes of the entry that is being applied.
    entry_changes: Vec<KeyChange>,
    bytes: u64,
    max_bytes: u64,
}

impl Default for ChangeHistory {
    fn default() -> Self {
        Self::from(Index::default())
    }
}

impl From<Index> for ChangeHistory {
    /// No changes. The next entry has this index.
    fn from(next: Index) -> Self {
        Self {
            list: Vector::new(),
            complete_from: next,
            entry_changes: Vec::new(),
            bytes: 0,
            max_bytes: u64::MAX,
        }
    }
}

/// Whether the changes of an entry need not be sorted (KC1).
fn can_stay_unsorted(entry_changes: &[KeyChange]) -> bool {
    let mut keys = BTreeSet::new();
    entry_changes.len() <= UNSORTED_MAX
        && entry_changes.iter().all(|change| keys.insert(&change.key))
}

impl ChangeHistory {
    /// The changes of a snapshot. `None` if they cannot be those of a state before `next`.
    pub(super) fn from_snapshot(from: Index, changes: Vec<KeyChange>, next: Index) -> Option<Self> {
        let is_consistent = |change: &KeyChange| {
            let numbers = |entry: &Option<KeyEntry>| entry.as_ref().map(KeyEntry::metadata);
            let [before, after] = [&change.before, &change.after].map(numbers);
            let is_new = after.is_none_or(|new| new.modify_index == change.index);
            let was_old = before.is_none_or(|old| {
                old.create_index <= old.modify_index && old.modify_index < change.index
            });
            is_new && was_old && (before.is_some() || after.is_some())
        };
        let is_in_order = |entry_changes: &[KeyChange]| {
            entry_changes.is_sorted_by(|one, other| one.key < other.key)
                || can_stay_unsorted(entry_changes)
        };
        let is_ordered = changes.is_sorted_by_key(|change| change.index)
            && changes.chunk_by(|one, other| one.index == other.index).all(is_in_order);
        let is_within = changes.iter().all(|change| from <= change.index && change.index < next);
        if from > next || !is_ordered || !is_within || !changes.iter().all(is_consistent) {
            return None;
        }
        let list: Vector<_> = changes.into_iter().collect();
        let bytes = list.iter().map(KeyChange::estimated_bytes).sum();
        Some(Self { list, bytes, ..Self::from(from) })
    }

    /// The first index from which no change is missing.
    pub(super) fn complete_from(&self) -> Index {
        self.complete_from
    }

    /// The index of the newest change, even if it was evicted; 0 before the first one.
    pub(super) fn last_index(&self) -> Index {
        let forgotten = || self.complete_from.previous().unwrap_or_default();
        self.list.last().map_or_else(forgotten, |change| change.index)
    }

    pub(super) fn len(&self) -> u64 {
        self.list.len() as u64
    }

    /// Sum of the lengths of all keys and former values in bytes.
    pub(super) fn content_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.len().saturating_mul(CHANGE_OVERHEAD_BYTES))
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &KeyChange> {
        self.list.iter()
    }

    /// The changes of a range of indexes.
    pub(super) fn range(&self, range: Range<Index>) -> impl DoubleEndedIterator<Item = &KeyChange> {
        let offset = |index: Index| {
            let before = |change: &KeyChange| {
                if change.index < index {
                    std::cmp::Ordering::Less
                } else {
                    std::cmp::Ordering::Greater
                }
            };
            self.list.binary_search_by(before).unwrap_or_else(|offset| offset)
        };
        let (start, end) = (offset(range.start), offset(range.end));
        self.list.focus().narrow(start..end.max(start)).into_iter()
    }

    /// Adds a change of the entry that is being applied.
    pub(super) fn push(&mut self, change: KeyChange) {
        self.entry_changes.push(change);
    }

    /// Finishes an entry: merges the changes of each key (KC1), and evicts those before `compacted`
    /// and those over the memory limit (KC2).
    pub(super) fn finish_entry(&mut self, compacted: Index) {
        if self.entry_changes.len() > 1 && !can_stay_unsorted(&self.entry_changes) {
            self.entry_changes.sort_by(|one, other| one.key.cmp(&other.key));
            self.entry_changes.dedup_by(|next, kept| {
                let is_same = next.key == kept.key;
                if is_same {
                    kept.after = next.after.take();
                }
                is_same
            });
            self.entry_changes.retain(|change| change.before.is_some() || change.after.is_some());
        }
        for change in self.entry_changes.drain(..) {
            self.bytes = self.bytes.saturating_add(change.estimated_bytes());
            self.list.push_back(change);
        }
        self.trim(compacted);
    }

    /// Sets the memory that the changes may take.
    pub(super) fn set_max_bytes(&mut self, max_bytes: u64) {
        self.max_bytes = max_bytes;
        self.trim(Index::default());
    }

    fn trim(&mut self, compacted: Index) {
        let mut left = self.list.len().saturating_sub(RETAINED_MIN).min(TRIM_BATCH_MAX);
        while let Some(first) = self.list.front() {
            let is_old = left > 0 && first.index < compacted;
            let must_evict = self.bytes > self.max_bytes || first.index < self.complete_from;
            if !is_old && !must_evict {
                return;
            }
            left = left.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub(first.estimated_bytes());
            self.complete_from = first.index.next();
            self.list.pop_front();
        }
    }
}
