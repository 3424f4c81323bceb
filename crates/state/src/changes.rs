//! The items of the recent records, in memory. Older ones are only in tables, and `history` reads
//! both.
//!
//! # Invariants
//! - KC1 The changes are ordered by index. An entry has at most one change of each key. Up to
//!   [`UNSORTED_MAX`] changes of an entry are in the order in which they were made. Otherwise they
//!   are in the order of their keys.
//! - Each entry has at least one item: its changes, or else the keys that it names.
//! - KC2 No item from `complete_from` on is missing. The list may begin with the last items of
//!   the entry before it.
//! - KC3 The index by key has exactly the changes of the list.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::iter::Peekable;
use std::ops::Bound::{Included, Unbounded};
use std::ops::{Bound, Range};
use std::sync::Arc;

use bitacora_types::{Index, IndexEntry, KEY_MAX_BYTES, Key, Message, TokenId, subtract};
use imbl::ordset::RangedIter;
use imbl::shared_ptr::DefaultSharedPtr;
use imbl::{OrdSet, Vector};

use crate::key_range::KeyRange;
use crate::owner::Owner;
use crate::record::{HistoryItem, KeyChange, RecordHeader, Sequence};
use crate::tables::Frontier;

/// Memory of an item, besides its key and its values: 72 bytes in the list, about as many in the
/// index, 64 before the former value in its buffer, and the header.
const ITEM_OVERHEAD_BYTES: u64 = 352;

/// If an entry has more changes than this, they are sorted by key to find the duplicates among
/// them. An object for `POST /write` has at most this many fields, so the journal can show them in
/// their original order.
const UNSORTED_MAX: usize = 4096;
/// A search in the index takes about as long as this many steps.
const STEPS_PER_SEEK: usize = if cfg!(test) { 2 } else { 16 };

/// Each entry evicts at most this many more changes than it adds. Other requests wait meanwhile.
const EVICTION_BATCH_MAX: usize = 32;

/// Estimated memory usage, without large values.
fn estimated_bytes(item: &HistoryItem) -> u64 {
    let entries = item.as_change().into_iter().flat_map(KeyChange::entries);
    let values: usize = entries.map(IndexEntry::memory_len).sum();
    ITEM_OVERHEAD_BYTES + (item.header().optional_bytes() + item.key_len() + values) as u64
}

/// An item in the list of recent items.
#[derive(Debug, Clone)]
struct RecentItem {
    item: HistoryItem,
    /// The value that [`ChangeHistory::changes_end`] had before this item was added.
    earlier_changes_end: Index,
}

/// The recent items. A clone shares its memory, as the map of keys does.
#[derive(Debug, Clone, Default)]
pub(super) struct ChangeHistory {
    list: Vector<RecentItem>,
    by_key: OrdSet<(Key, Sequence)>,
    /// The sequence number of the first item in the list.
    first: Sequence,
    complete_from: Index,
    /// The index after the newest change, even if it was evicted.
    pub(super) changes_end: Index,
    /// The header and the changes of the entry that is being applied.
    pub(super) entry_header: Arc<RecordHeader>,
    entry_changes: Vec<KeyChange>,
    /// The memory of the items in the list.
    bytes: u64,
    /// The memory of all changes that were evicted.
    evicted_bytes: u64,
    /// Beyond this, flushed changes are evicted.
    pub(super) max_bytes: u64,
    /// The changes before this one are in tables, or pruned.
    pub(super) flushed: Sequence,
    pub(super) unflushed_bytes: u64,
}

/// Whether the changes of an entry need not be sorted (KC1).
fn can_stay_unsorted(entry_changes: &[KeyChange]) -> bool {
    let mut keys = BTreeSet::new();
    entry_changes.len() <= UNSORTED_MAX
        && entry_changes.iter().all(|change| keys.insert(&change.key))
}

/// Sorts the changes of an entry by key, and merges those of the same key into one (KC1). A key
/// that the entry has created and removed again has no change.
fn merge_by_key(changes: &mut Vec<KeyChange>) {
    changes.sort_by(|one, other| one.key.cmp(&other.key));
    changes.dedup_by(|next, kept| {
        let is_same = next.key == kept.key;
        if is_same {
            kept.after = next.after.take();
            kept.new_ttl_ms = next.new_ttl_ms;
        }
        is_same
    });
    changes.retain(|change| change.before.is_some() || change.after.is_some());
}

impl ChangeHistory {
    /// An empty history that continues at `frontier`.
    pub(super) fn new(frontier: Frontier, changes_end: Index) -> Self {
        Self {
            first: frontier.sequence,
            flushed: frontier.sequence,
            complete_from: frontier.index,
            changes_end,
            ..Self::default()
        }
    }

    /// The first index from which no change is missing.
    pub(super) fn complete_from(&self) -> Index {
        self.complete_from
    }

    /// The index after the newest item, even if it was evicted.
    pub(super) fn end_index(&self) -> Index {
        self.list
            .last()
            .map_or(self.complete_from, |last| last.item.index().next())
    }

    /// The number of the next change.
    pub(super) fn end(&self) -> Sequence {
        self.first.saturating_add(self.list.len() as u64)
    }

    /// Records that the changes before `end` are in tables.
    pub(super) fn set_flushed(&mut self, end: Sequence) {
        debug_assert!(end <= self.end(), "tables have items that do not exist yet");
        if self.flushed != end {
            self.flushed = end;
            self.unflushed_bytes = self.since(end).map(estimated_bytes).sum();
        }
    }

    /// Frees the flushed items and the index by key. Afterwards only [`Self::since`] is of use.
    pub(super) fn keep_only_unflushed_items(&mut self) {
        self.list = self.list.skip(self.offset(self.flushed));
        self.first = self.flushed;
        self.by_key.clear();
    }

    pub(super) fn evicted_bytes(&self) -> u64 {
        self.evicted_bytes
    }

    /// The number of the first item in the entry `index` or after it.
    pub(super) fn sequence(&self, index: Index) -> Sequence {
        self.first.saturating_add(self.entry_offset(index) as u64)
    }

    /// The offset in the list of the item with this number, or 0 if the item was evicted.
    fn offset(&self, sequence: Sequence) -> usize {
        usize::try_from(sequence.saturating_sub(self.first)).unwrap_or(usize::MAX)
    }

    /// The offset in the list of the first item in the entry `index` or after it.
    fn entry_offset(&self, index: Index) -> usize {
        // No item compares as equal, so the search ends at the boundary between two entries.
        let compare = |recent: &RecentItem| {
            if recent.item.index() < index {
                Ordering::Less
            } else {
                Ordering::Greater
            }
        };
        self.list
            .binary_search_by(compare)
            .unwrap_or_else(|offset| offset)
    }

    /// The index after the last change before the entry `index`, if that is known.
    pub(super) fn changes_end_before(&self, index: Index) -> Option<Index> {
        if index < self.complete_from {
            return None;
        }
        let next = self.list.get(self.entry_offset(index));
        Some(next.map_or(self.changes_end, |next| next.earlier_changes_end))
    }

    /// The item with this number, if it is in memory.
    pub(super) fn get(&self, sequence: Sequence) -> Option<&HistoryItem> {
        if sequence < self.first {
            return None;
        }
        Some(&self.list.get(self.offset(sequence))?.item)
    }

    /// The items from this one on.
    pub(super) fn since(&self, from: Sequence) -> impl ExactSizeIterator<Item = &HistoryItem> {
        let start = self.offset(from).min(self.list.len());
        let items = self.list.focus().narrow(start..);
        items.into_iter().map(|recent| &recent.item)
    }

    /// The items of some entries.
    pub(super) fn of_entries(
        &self,
        indexes: Range<Index>,
    ) -> impl DoubleEndedIterator<Item = &HistoryItem> {
        let start = self.entry_offset(indexes.start);
        let end = self.entry_offset(indexes.end);
        let items = self.list.focus().narrow(start..end);
        items.into_iter().map(|recent| &recent.item)
    }

    /// The changes of one key.
    pub(super) fn of_key(
        &self,
        key: &Key,
        sequences: Range<Sequence>,
    ) -> impl DoubleEndedIterator<Item = Sequence> + use<'_> {
        self.by_key
            .range((key.clone(), sequences.start)..(key.clone(), sequences.end))
            .map(|(_, sequence)| *sequence)
    }

    /// The keys of a range that have changes, in order, each with its first change from `from` on.
    pub(super) fn first_changes(
        &self,
        keys: &KeyRange,
        from: Sequence,
    ) -> impl Iterator<Item = (&Key, Option<Sequence>)> {
        // The start of a range need not be a valid key: it may be empty, or too long.
        let start = Key::new(keys.start.get(..KEY_MAX_BYTES).unwrap_or(&keys.start));
        let start = start.map_or(Unbounded, |key| Included((key, 0)));
        let mut cursor = ByKeyCursor::new(&self.by_key, start);
        std::iter::from_fn(move || cursor.take_key(from))
            .skip_while(|(key, _)| key.as_bytes() < keys.start.as_slice())
            .take_while(|(key, _)| keys.contains(key))
    }

    /// Whether the entry that is being applied has changed a key so far.
    pub(super) fn has_pending_changes(&self) -> bool {
        !self.entry_changes.is_empty()
    }

    /// Adds a change of the entry that is being applied.
    pub(super) fn push(&mut self, change: KeyChange) {
        self.entry_changes.push(change);
    }

    /// Leaves one change of each key (KC1), and returns them. Call it before [`Self::finish_entry`].
    pub(super) fn merge_entry_changes(&mut self) -> &[KeyChange] {
        if self.entry_changes.len() > 1 && !can_stay_unsorted(&self.entry_changes) {
            merge_by_key(&mut self.entry_changes);
        }
        &self.entry_changes
    }

    /// Finishes an entry that has no command, and so has only a header.
    pub(super) fn finish_event(&mut self, header: RecordHeader) {
        self.finish_entry(None, |_| (header, BTreeSet::new()));
    }

    /// Adds the record of the entry that is being applied. Its first item gets the message.
    ///
    /// If the entry has changed no key, `unchanged` is called with its preliminary header, and
    /// returns the final header and the keys that the entry would have written.
    pub(super) fn finish_entry(
        &mut self,
        mut message: Option<Message>,
        unchanged: impl FnOnce(&RecordHeader) -> (RecordHeader, BTreeSet<Key>),
    ) {
        let mut changes = std::mem::take(&mut self.entry_changes);
        let len_before = self.list.len();
        if changes.is_empty() {
            let (header, keys) = unchanged(&self.entry_header);
            let header = Arc::new(header);
            if keys.is_empty() {
                self.append(HistoryItem::Unchanged(header.clone(), None), message.take());
            }
            for key in keys {
                let item = HistoryItem::Unchanged(header.clone(), Some(key));
                self.append(item, message.take());
            }
        }
        for change in changes.drain(..) {
            self.append(HistoryItem::Change(change), message.take());
        }
        let added = self.list.len() - len_before;
        // Evicting more than was added shrinks a list that is over its limit, a little at a time.
        self.evict(added + EVICTION_BATCH_MAX);

        // The next entry reuses the buffer.
        changes.shrink_to(UNSORTED_MAX);
        self.entry_changes = changes;
    }

    fn append(&mut self, mut item: HistoryItem, message: Option<Message>) {
        debug_assert!(
            item.index().next() >= self.end_index(),
            "KC1: an item follows one of a later entry"
        );
        if let Some(message) = message {
            item.set_message(message);
        }
        let bytes = estimated_bytes(&item);
        let earlier_changes_end = self.changes_end;
        self.bytes += bytes;
        self.unflushed_bytes += bytes;
        if let Some(change) = item.as_change() {
            self.by_key.insert((change.key.clone(), self.end()));
            self.changes_end = change.index.next();
        }
        self.list.push_back(RecentItem {
            item,
            earlier_changes_end,
        });
    }

    /// Evicts at most `count` of the flushed items that exceed `max_bytes` (KC2).
    pub(super) fn evict(&mut self, count: usize) {
        let end = self.flushed.min(self.first.saturating_add(count as u64));
        while self.bytes > self.max_bytes
            && self.first < end
            && let Some(RecentItem { item, .. }) = self.list.pop_front()
        {
            let bytes = estimated_bytes(&item);
            debug_assert!(self.bytes >= bytes, "an evicted item was not counted");
            subtract(&mut self.bytes, bytes);
            self.evicted_bytes += bytes;
            self.complete_from = item.index().next();
            if let HistoryItem::Change(change) = item {
                let removed = self.by_key.remove(&(change.key, self.first));
                debug_assert!(removed.is_some(), "KC3: the index lacks a change");
            }
            self.first += 1;
        }
    }
}

/// The log entry that changes the state.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChangeSource {
    pub index: Index,
    /// The leader's wall clock in milliseconds since 1970.
    pub wall_unix_ms: u64,
    /// Who has requested the change.
    pub owner: Owner,
    /// The token of the request, on a node that requires one.
    pub token: Option<TokenId>,
}

impl ChangeSource {
    /// The source of a change that no proposal has made, so that it has no time and no owner.
    pub(super) fn anonymous(index: Index) -> Self {
        Self {
            index,
            wall_unix_ms: 0,
            owner: Owner::default(),
            token: None,
        }
    }
}

/// A position in the changes, in the order of their keys. It only moves forward.
struct ByKeyCursor<'a> {
    changes: &'a OrdSet<(Key, Sequence)>,
    rest: Peekable<RangedIter<'a, (Key, Sequence), DefaultSharedPtr>>,
}

impl<'a> ByKeyCursor<'a> {
    fn new(changes: &'a OrdSet<(Key, Sequence)>, start: Bound<(Key, Sequence)>) -> Self {
        let rest = changes.range((start, Unbounded)).peekable();
        Self { changes, rest }
    }

    /// Moves past all changes of the next key. Returns that key, with its first change from `from`
    /// on.
    fn take_key(&mut self, from: Sequence) -> Option<(&'a Key, Option<Sequence>)> {
        let (key, _) = *self.rest.peek()?;
        self.seek((key.clone(), from));
        let first = self.rest.next_if(|(other, _)| other == key);
        self.seek((key.clone(), Sequence::MAX));
        Some((key, first.map(|(_, sequence)| *sequence)))
    }

    /// Moves to `target`: in steps if that is near, or else by a search.
    fn seek(&mut self, target: (Key, Sequence)) {
        for _ in 0..STEPS_PER_SEEK {
            if self.rest.next_if(|change| **change < target).is_none() {
                return;
            }
        }
        *self = Self::new(self.changes, Included(target));
    }
}
