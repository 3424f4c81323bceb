//! The recent changes of all keys. Watches, histories and reads at an old index use them.
//!
//! The list is not part of the state hash: a node that allows less memory keeps fewer changes.
//!
//! # Invariants
//! - KC1 The changes are ordered by index. An entry has at most one change of each key. Up to
//!   [`UNSORTED_MAX`] changes of an entry are in the order in which they were made. Otherwise they
//!   are in the order of their keys.
//! - KC2 No change from `complete_from` on is missing. The list may begin with a rest of
//!   the entry before it.
//! - KC3 The index by key has exactly the changes of the list.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::iter::Peekable;
use std::ops::Bound::{Included, Unbounded};
use std::ops::{Bound, Range};

use bitacora_types::{Index, KEY_MAX_BYTES, Key, KeyEntry};
use imbl::{OrdSet, Vector};

use crate::command::txn::KeyRange;
use crate::owner::Owner;

/// Memory of a change, besides its key and its former value: 64 bytes in the list, about as many in
/// the index, 64 before the former value in its buffer, and what the allocator adds. The state, or
/// the next change, shares the new value. A key has the same overhead, so a deletion makes room for
/// its own changes.
const CHANGE_OVERHEAD_BYTES: u64 = 192;

/// More changes of one entry are sorted by key, which finds the duplicates among them. An object
/// for `POST /write` has no more fields, so the journal can show them in their order.
const UNSORTED_MAX: usize = 4096;
/// A search in the index takes about as long as this many steps.
const STEPS_PER_SEEK: usize = if cfg!(test) { 2 } else { 16 };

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
    pub key: Key,
    /// The key before the entry; `None` if it did not exist.
    pub before: Option<KeyEntry>,
    /// The TTL of the lease of `before` in milliseconds, or 0. The lease itself may be gone.
    pub before_ttl_ms: u64,
    /// The key after the entry; `None` if the entry removed it.
    pub after: Option<KeyEntry>,
}

impl KeyChange {
    /// Sum of the lengths of the key and of both values.
    pub fn content_bytes(&self) -> usize {
        let both = [&self.before, &self.after].into_iter().flatten();
        let values = both.map(|entry| entry.value().stored_bytes().len());
        values.chain([self.key.as_bytes().len()]).sum()
    }

    /// Estimated memory usage.
    pub(super) fn estimated_bytes(&self) -> u64 {
        let value = self.before.as_ref().map_or(0, |entry| entry.value().stored_bytes().len());
        CHANGE_OVERHEAD_BYTES
            .saturating_add(self.key.as_bytes().len() as u64)
            .saturating_add(value as u64)
    }
}

/// How much history a node keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryLimit {
    /// The memory of the state and the history together. The history gets what the keys leave free
    /// of four fifths, and what the recorded writes leave free of the rest, at least half of it.
    pub total_bytes: u64,
    /// The most that the history alone may take.
    pub max_bytes: u64,
    /// Older changes are removed like compacted ones, by the clocks in the entries.
    pub max_age_ms: u64,
}

impl HistoryLimit {
    /// A limit on the total memory alone.
    pub const fn of_bytes(total_bytes: u64) -> Self {
        Self { total_bytes, max_bytes: u64::MAX, max_age_ms: u64::MAX }
    }

    /// The memory of the history beside keys and recorded writes of these sizes.
    pub(super) fn free_bytes(self, key_bytes: u64, write_bytes: u64) -> u64 {
        let own = self.total_bytes / 5;
        let beside_keys = self.total_bytes.saturating_sub(own).saturating_sub(key_bytes);
        beside_keys.saturating_add(own.saturating_sub(write_bytes).max(own / 2)).min(self.max_bytes)
    }
}

/// The number of a change: how many were added to the list before it.
pub(super) type Sequence = u64;

/// The recent changes. A clone shares its memory, as the map of keys does.
#[derive(Debug, Clone)]
pub(super) struct ChangeHistory {
    list: Vector<KeyChange>,
    by_key: OrdSet<(Key, Sequence)>,
    /// Of the first change in the list.
    first: Sequence,
    complete_from: Index,
    /// Changes of the entry that is being applied.
    entry_changes: Vec<KeyChange>,
    bytes: u64,
    /// The memory of all changes that were evicted.
    evicted_bytes: u64,
    /// Whether the last eviction was for memory.
    pub(super) is_full: bool,
    pub(super) limit: HistoryLimit,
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
            by_key: OrdSet::new(),
            first: 0,
            complete_from: next,
            entry_changes: Vec::new(),
            bytes: 0,
            evicted_bytes: 0,
            is_full: false,
            limit: HistoryLimit::of_bytes(u64::MAX),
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
        let mut history = Self::from(from);
        for change in changes {
            history.append(change);
        }
        Some(history)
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

    pub(super) fn estimated_bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn evicted_bytes(&self) -> u64 {
        self.evicted_bytes
    }

    /// The number of the first change in the entry `index` or after it.
    pub(super) fn sequence(&self, index: Index) -> Sequence {
        let compare = |change: &KeyChange| change.index.cmp(&index).then(Ordering::Greater);
        let offset = self.list.binary_search_by(compare).unwrap_or_else(|offset| offset);
        self.first.saturating_add(offset as u64)
    }

    /// The first change after this time, and whether an earlier one is kept. The clocks of
    /// different leaders may disagree: then it is one of the changes around that time.
    pub(super) fn first_after(&self, unix_ms: u64) -> (Option<&KeyChange>, bool) {
        let compare = |change: &KeyChange| change.wall_unix_ms.cmp(&unix_ms).then(Ordering::Less);
        let offset = self.list.binary_search_by(compare).unwrap_or_else(|offset| offset);
        (self.list.get(offset), offset > 0)
    }

    pub(super) fn get(&self, sequence: Sequence) -> Option<&KeyChange> {
        self.list.get(usize::try_from(sequence.checked_sub(self.first)?).ok()?)
    }

    /// The changes from this one on.
    pub(super) fn since(&self, from: Sequence) -> impl ExactSizeIterator<Item = &KeyChange> {
        let start = usize::try_from(from.saturating_sub(self.first)).unwrap_or(usize::MAX);
        self.list.focus().narrow(start.min(self.list.len())..).into_iter()
    }

    /// The changes of one key.
    pub(super) fn of_key(
        &self,
        key: &Key,
        Range { start, end }: Range<Sequence>,
    ) -> impl DoubleEndedIterator<Item = Sequence> + use<'_> {
        self.by_key.range((key.clone(), start)..(key.clone(), end)).map(|(_, sequence)| *sequence)
    }

    /// The keys of a range that have changes, in order, each with its first change from `from` on.
    pub(super) fn first_changes(
        &self,
        keys: &KeyRange,
        from: Sequence,
    ) -> impl Iterator<Item = (&Key, Option<Sequence>)> {
        let iter_from = |start: Bound<(Key, Sequence)>| self.by_key.range((start, Unbounded));
        let seek = move |cursor: &mut Peekable<_>, target: (Key, Sequence)| {
            let is_before = |it: &&(Key, Sequence)| **it < target;
            if (0..STEPS_PER_SEEK).all(|_| cursor.next_if(is_before).is_some()) {
                *cursor = iter_from(Included(target)).peekable();
            }
        };
        // A bound may be empty, or longer than a key.
        let start = Key::new(keys.start.get(..KEY_MAX_BYTES).unwrap_or(&keys.start));
        let mut cursor = iter_from(start.map_or(Unbounded, |key| Included((key, 0)))).peekable();
        let all = std::iter::from_fn(move || {
            let (key, _) = *cursor.peek()?;
            seek(&mut cursor, (key.clone(), from));
            let first = cursor.next_if(|(other, _)| other == key).map(|(_, sequence)| *sequence);
            seek(&mut cursor, (key.clone(), Sequence::MAX));
            Some((key, first))
        });
        all.skip_while(|(key, _)| key.as_bytes() < keys.start.as_slice())
            .take_while(|(key, _)| keys.contains(key))
    }

    /// Adds a change of the entry that is being applied.
    pub(super) fn push(&mut self, change: KeyChange) {
        self.entry_changes.push(change);
    }

    /// Finishes an entry: merges the changes of each key (KC1).
    pub(super) fn finish_entry(&mut self) {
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
        let mut changes = std::mem::take(&mut self.entry_changes);
        changes.drain(..).for_each(|change| self.append(change));
        changes.shrink_to(UNSORTED_MAX);
        self.entry_changes = changes;
    }

    fn append(&mut self, change: KeyChange) {
        self.bytes = self.bytes.saturating_add(change.estimated_bytes());
        self.by_key.insert((change.key.clone(), self.first.saturating_add(self.len())));
        self.list.push_back(change);
    }

    /// Evicts the changes beyond `max_bytes` (KC2), and some of those that are before `compacted`
    /// or too old. `newest` is the index and the wall clock of an entry whose changes stay,
    /// because watches have not seen them yet.
    pub(super) fn trim(&mut self, max_bytes: u64, compacted: Index, newest: Option<(Index, u64)>) {
        let now_unix_ms = newest.map_or(0, |(_, wall_unix_ms)| wall_unix_ms);
        let expired_unix_ms = now_unix_ms.saturating_sub(self.limit.max_age_ms);
        let mut left = self.list.len().saturating_sub(RETAINED_MIN).min(TRIM_BATCH_MAX);
        while let Some(first) = self.list.front()
            && newest.is_none_or(|(index, _)| first.index < index)
        {
            let is_old = first.index < compacted.max(self.complete_from)
                || first.wall_unix_ms < expired_unix_ms;
            if self.bytes <= max_bytes && !(is_old && left > 0) {
                return;
            }
            left = left.saturating_sub(1);
            self.is_full = !is_old || (self.is_full && first.index < self.complete_from);
            self.bytes = self.bytes.saturating_sub(first.estimated_bytes());
            self.evicted_bytes = self.evicted_bytes.saturating_add(first.estimated_bytes());
            self.complete_from = first.index.next();
            self.by_key.remove(&(first.key.clone(), self.first));
            self.first = self.first.saturating_add(1);
            self.list.pop_front();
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
}
