//! The ordered map of keys, its views and its hash.
//!
//! Only [`crate::State`] changes it. The map is persistent: a view shares its tree nodes with the
//! map, and a change copies only the few tree nodes on the path to the key. Keeps invariants S3 to
//! S7, listed in `lib.rs`.

use std::collections::VecDeque;
use std::fmt;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bitacora_types::{
    Content, Index, IndexEntry, Key, KeyMetadata, LeaseId, Position, Timeline, TimelineId, Value,
    subtract,
};
use bytes::BufMut;
use imbl::OrdMap;
use itertools::Either;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use crate::ancestry::Ancestry;
use crate::changes::{ChangeHistory, ChangeSource};
use crate::command::txn::{KeyRange, KeySnapshot};
use crate::command::{Cutoff, Format, Retention, SparedCutoffs};
use crate::dedup::DedupTable;
use crate::entry_codec::REFERENCE_BYTES;
use crate::entry_times::EntryTimes;
use crate::leases::Leases;
use crate::pasts::{Life, Pasts};
use crate::recent_lives::RecentLives;
use crate::record::KeyChange;
use crate::tables::Frontier;
use crate::tokens::Tokens;
use crate::values::Values;
use crate::write_clock::WriteClock;

/// Memory of a key, besides its bytes and its value: 32 bytes in tree nodes that are about 60 %
/// full, 64 before the value in its buffer, and what the allocator adds to buffers of usual
/// size.
pub(super) const KEY_OVERHEAD_BYTES: u64 = 192;
/// Number of entries in a full node of the map.
const NODE_ENTRIES: usize = 16;
/// Entries up to this size are hashed in one call.
const SHORT_BYTES: usize = 512;

/// The part of the state hash that belongs to an entry: 128 bits over the lengths, the numbers, the
/// key, and the value or its hash.
pub(super) fn entry_digest(key: &Key, entry: &IndexEntry) -> u128 {
    let value_len = entry.value_len() as u64;
    let content_type_len = entry.stored_len() as u64 - value_len;
    let value: &[u8] = match entry.content() {
        Content::Inline(entry) => entry.value().stored_bytes(),
        Content::Reference(value) => &value.hash.to_le_bytes(),
        Content::Erased => &[],
    };
    let key = key.as_bytes();
    let metadata = entry.metadata();
    let numbers = [
        key.len() as u64,
        value_len,
        metadata.create_index.get(),
        metadata.modify_index.get(),
        metadata.version,
        metadata.lease.map_or(0, LeaseId::get),
        content_type_len,
    ];
    let numbers = numbers.map(u64::to_le_bytes);
    hash_parts([numbers.as_flattened(), key, value])
}

/// The XXH3 hash of the concatenated parts. Short parts are copied into one buffer first: this
/// takes half the time of hashing them one by one, and every write does it.
fn hash_parts(parts: [&[u8]; 3]) -> u128 {
    let mut short = [0; SHORT_BYTES];
    let mut length = 0_usize;
    for part in parts {
        let end = length + part.len();
        let Some(slot) = short.get_mut(length..end) else {
            let mut hasher = Xxh3Default::new();
            for part in parts {
                hasher.update(part);
            }
            return hasher.digest128();
        };
        slot.copy_from_slice(part);
        length = end;
    }
    xxh3_128(short.get(..length).unwrap_or_default())
}

/// A hash of the whole state and its position in the log. Two nodes that applied the same entries
/// have equal hashes. It detects faults, not forgery.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct StateHash(u128);

impl StateHash {
    /// The hash of the same state with further keys, writes or leases, whose digests have this sum.
    pub(super) const fn with_digests(self, sum: u128) -> Self {
        Self(self.0.wrapping_add(sum))
    }

    /// The 16 bytes, little endian, as in snapshots.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }
}

impl fmt::Display for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StateHash({self})")
    }
}

/// The state at one position of the log. It never changes (S7).
#[derive(Debug, Clone, Default)]
pub struct StateView {
    pub(super) map: OrdMap<Key, IndexEntry>,
    pub(super) applied: Option<Position>,
    /// See [`StateView::format`].
    format: Format,
    key_bytes: u64,
    value_bytes: u64,
    /// The bytes of the small values, and of the references to the large ones.
    pub(super) inline_bytes: u64,
    pub(super) values: Values,
    /// Wrapping sum of the digests of all entries. It does not depend on their order, and a digest
    /// can be subtracted again.
    digest_sum: u128,
    /// See [`Self::compacted_index`].
    pub(super) compacted_index: Index,
    /// Older records are not readable, even if a table still has them.
    pub(super) discarded: Cutoff,
    /// The last retention that has raised the cutoff.
    pub(super) retention: Option<Retention>,
    pub(super) spared: SparedCutoffs,
    /// See [`Self::purges_end`].
    pub(super) purges_end: Index,
    /// See [`Self::erasures_end`].
    pub(super) erasures_end: Index,
    /// The indexes that each restore has skipped, in order. A range ends at the entry of its
    /// restore.
    pub(super) lost: Arc<[Range<Index>]>,
    pub(super) ancestry: Ancestry,
    pub(super) changes: ChangeHistory,
    pub(super) entry_times: EntryTimes,
    pub(super) pasts: Pasts,
    pub(super) recent_lives: RecentLives,
    pub(super) writes: DedupTable,
    pub(super) write_clock: WriteClock,
    pub(super) leases: Leases,
    pub(super) tokens: Tokens,
}

impl StateView {
    /// The same view, for a thread that may wait for the disk. Any other view fails with
    /// [`crate::ReadError::NotCached`] instead.
    #[must_use]
    pub fn blocking(mut self) -> Self {
        self.values.may_block = true;
        self
    }

    /// Loads the values of index entries.
    pub fn values(&self) -> &Values {
        &self.values
    }

    /// Where its large values and its changes end.
    pub fn frontier(&self) -> Frontier {
        Frontier {
            sequence: self.changes.end(),
            value_id: self.values.next_id(),
            index: self.changes.end_index(),
        }
    }

    /// The memory of the values and changes that are not in tables yet. They take less on disk.
    pub fn unflushed_bytes(&self) -> u64 {
        self.values.unflushed_bytes + self.changes.unflushed_bytes
    }

    /// The memory of the recorded writes with an id.
    pub fn dedup_bytes(&self) -> u64 {
        self.writes.estimated_bytes()
    }

    /// The memory for keys that no longer exist. It has a bound of its own.
    pub fn deleted_keys_bytes(&self) -> u64 {
        self.pasts.deleted_bytes() + self.recent_lives.memory_bytes()
    }

    /// The index entry of a key.
    pub fn get(&self, key: &Key) -> Option<&IndexEntry> {
        self.map.get(key)
    }

    /// The keys of a range, in order. They are looked up while the iterator runs.
    pub fn range(&self, keys: &KeyRange) -> impl Iterator<Item = (&Key, &IndexEntry)> {
        // A lookup is cheaper than a range, which searches the tree twice and allocates.
        match keys.single_key() {
            Some(key) => Either::Left(self.map.get_key_value(key).into_iter()),
            None => Either::Right(self.map.range::<_, [u8]>(keys.bounds())),
        }
    }

    /// The keys of a range as they are now. O(1).
    pub(super) fn snapshot(&self, keys: KeyRange) -> KeySnapshot {
        KeySnapshot {
            map: self.map.clone(),
            keys,
            values: self.values.clone(),
        }
    }

    /// All keys in order.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &IndexEntry)> + Send {
        self.map.iter()
    }

    pub(super) fn iter_from(&self, first: &[u8]) -> impl Iterator<Item = (&Key, &IndexEntry)> {
        self.map
            .range::<_, [u8]>((Bound::Included(first), Bound::Unbounded))
    }

    /// Number of keys.
    pub fn len(&self) -> usize {
        self.map.len()
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// Sum of the lengths of all keys in bytes.
    pub fn key_bytes(&self) -> u64 {
        self.key_bytes
    }

    /// Sum of the lengths of all values and their content types in bytes.
    pub fn value_bytes(&self) -> u64 {
        self.value_bytes
    }

    /// The memory that the index, the leases, the erasures and the tokens take, roughly.
    pub fn estimated_bytes(&self) -> u64 {
        let erasures = &self.values.erasures;
        let count = self.map.len() + self.leases.by_id.len() + erasures.len();
        let fixed =
            (count as u64) * KEY_OVERHEAD_BYTES + self.tokens.total_bytes() + erasures.key_bytes();
        fixed + self.key_bytes + self.inline_bytes + self.pasts.live_bytes()
    }

    /// The position of the last applied entry; `None` before the first one.
    pub fn applied(&self) -> Option<Position> {
        self.applied
    }

    /// The index after the last applied entry.
    pub fn next_index(&self) -> Index {
        self.applied()
            .map_or(Index::default(), |applied| applied.index.next())
    }

    /// The newest format that entries may have.
    pub fn format(&self) -> Format {
        self.format
    }

    /// The last 1,000 timelines of the log, the oldest first.
    pub fn ancestry(&self) -> &[Timeline] {
        self.ancestry.timelines()
    }

    /// Names the history to which the indexes belong: the id of the first timeline. Unlike the
    /// cluster id, a restore keeps it. `None` until the first leader of format 15.
    pub fn history_id(&self) -> Option<TimelineId> {
        self.ancestry.root()
    }

    /// The revision: the index of the last entry that changed a key; 0 before the first one.
    pub fn revision(&self) -> Index {
        self.changes.changes_end.previous().unwrap_or_default()
    }

    /// The index before which a client has compacted the history, or 0.
    pub fn compacted_index(&self) -> Index {
        self.compacted_index
    }

    /// The hash of all keys and of `applied`. O(1).
    pub fn hash(&self) -> StateHash {
        let mut sum = self.total_digest().wrapping_add(self.header_digest());
        if let Some(retention) = self.retention {
            sum = sum.wrapping_add(xxh3_128(&retention.to_bytes()));
        }
        if let Some(numbers) = self.key_history_numbers() {
            sum = sum.wrapping_add(xxh3_128(numbers.map(u64::to_le_bytes).as_flattened()));
            sum = sum.wrapping_add(self.values.erasures.digest_sum());
        }
        if self.format >= Format::WRITE_TIMINGS {
            sum = sum.wrapping_add(self.write_clock.digest());
        }
        if self.format >= Format::PASTS {
            sum = sum.wrapping_add(self.entry_times.digest());
            sum = sum.wrapping_add(self.pasts.digest_sum());
            sum = sum.wrapping_add(self.recent_lives.digest());
        }
        for lost in self.lost.iter() {
            let bounds = [lost.start.get(), lost.end.get()].map(u64::to_le_bytes);
            sum = sum.wrapping_add(xxh3_128(bounds.as_flattened()));
        }
        StateHash(sum.wrapping_add(self.ancestry.digest_sum()))
    }

    /// The numbers that [`Format::KEY_HISTORY`] adds to the hash and to a snapshot.
    pub(super) fn key_history_numbers(&self) -> Option<[u64; 4]> {
        let indexes = [
            self.spared.earlier_changes,
            self.spared.last_changes,
            self.purges_end,
            self.erasures_end,
        ];
        (self.format >= Format::KEY_HISTORY).then(|| indexes.map(Index::get))
    }

    /// The part of the hash that covers the position, the format and the counters.
    fn header_digest(&self) -> u128 {
        // Two single bytes and seven numbers.
        let mut header = [0; 2 + 7 * 8];
        let mut out = header.as_mut_slice();
        out.put_u8(self.applied.is_some().into());
        out.put_u64_le(self.applied.map_or(0, |applied| applied.term.get()));
        out.put_u64_le(self.applied.map_or(0, |applied| applied.index.get()));
        out.put_u8(self.format.get());
        out.put_u64_le(self.compacted_index.get());
        out.put_u64_le(self.discarded.index.get());
        out.put_u64_le(self.discarded.unix_ms);
        out.put_u64_le(self.changes.end());
        out.put_u64_le(self.values.next_id());
        xxh3_128(&header)
    }

    /// The sum of the digests of all keys, writes, leases and tokens.
    pub(super) fn total_digest(&self) -> u128 {
        let tables = [
            self.writes.digest_sum(),
            self.leases.digest_sum(),
            self.tokens.digest_sum(),
        ];
        tables.into_iter().fold(self.digest_sum, u128::wrapping_add)
    }

    /// Checks the invariants that hold between two entries and take constant time.
    pub(super) fn debug_assert_consistent(&self) {
        let next = self.next_index();
        debug_assert!(
            !self.changes.has_pending_changes(),
            "S2: a change belongs to no record"
        );
        debug_assert_eq!(
            self.changes.end_index(),
            next,
            "the history does not end with the record of the last entry"
        );
        debug_assert!(
            self.changes.changes_end <= next,
            "the revision is after the last entry"
        );
        debug_assert!(
            self.discarded.index <= next,
            "a discard has passed the last entry"
        );
        debug_assert_eq!(
            self.leases.by_id.len(),
            self.leases.granted.len(),
            "the two indexes of the leases differ"
        );
        debug_assert_eq!(
            self.tokens.by_id.len(),
            self.tokens.by_name.len(),
            "the two indexes of the tokens differ"
        );
    }

    pub(super) fn advance_applied(&mut self, to: Position) {
        self.applied = Some(to);
    }

    pub(super) fn upgrade_format(&mut self, format: Format) {
        if self.format < Format::PASTS && format >= Format::PASTS {
            self.recent_lives = RecentLives::after(self.revision());
        }
        self.format = self.format.max(format);
    }

    /// Merges the changes of the entry that is being applied, and notes the lives that they begin
    /// and end.
    pub(super) fn settle_changes(&mut self) {
        let index = self.changes.entry_header.position.index;
        let unix_ms = self.changes.entry_header.wall_unix_ms;
        let changes = self.changes.merge_entry_changes();
        if self.format < Format::PASTS || changes.is_empty() {
            return;
        }
        self.entry_times.note(index, unix_ms);
        for change in changes {
            let key = &change.key;
            let Some(old) = change.before.as_ref().map(IndexEntry::metadata) else {
                self.pasts.begin_life(key);
                continue;
            };
            let new = change.after.as_ref().map(IndexEntry::metadata);
            if new.is_some_and(|new| new.create_index == old.create_index) {
                continue;
            }
            let life = Life {
                created: old.create_index,
                versions: old.version,
                ended: index,
            };
            // Without a past, the earlier changes are hidden too. With one, this change must be shown.
            if old.lease.is_none() || self.pasts.get(key).is_some() {
                let seconds = self.entry_times.seconds_since(life.created);
                self.pasts.end_life(key, life, seconds, new.is_none());
            }
            self.recent_lives.add(key, old.create_index);
        }
    }

    /// Sets a key and returns the index of its previous change. If the same log entry sets a key
    /// twice, that counts as one change, and the second value wins. The lease must exist (KL1).
    pub(super) fn set(
        &mut self,
        source: ChangeSource,
        key: &Key,
        value: Value,
        lease: Option<LeaseId>,
    ) -> Option<Index> {
        let at = source.index;
        debug_assert!(
            lease.is_none_or(|id| self.leases.by_id.contains_key(&id)),
            "KL1: a key gets the unknown lease {lease:?}"
        );
        let Some(slot) = self.map.get_mut(key) else {
            let metadata = KeyMetadata {
                create_index: at,
                modify_index: at,
                version: 1,
                lease,
            };
            let entry = with_digest(key, self.values.insert(value, metadata));
            self.insert_new(key.clone(), entry.clone());
            self.record_change(source, key, None, Some(entry));
            return None;
        };
        let old = slot.metadata();
        debug_assert!(
            old.modify_index <= at,
            "S1: the entry {at} changes a key from a later entry"
        );
        let version = old
            .version
            .saturating_add(u64::from(old.modify_index != at));
        let metadata = KeyMetadata {
            modify_index: at,
            version,
            lease,
            ..old
        };
        let entry = with_digest(key, self.values.insert(value, metadata));
        let before = std::mem::replace(slot, entry.clone());
        self.subtract_totals(&before);
        self.add_totals(&entry);
        self.record_change(source, key, Some(before), Some(entry));
        self.leases.move_key(key, old.lease, lease);
        Some(old.modify_index)
    }

    fn add_totals(&mut self, entry: &IndexEntry) {
        self.value_bytes += entry.stored_len() as u64;
        self.inline_bytes += inline_len(entry);
        self.digest_sum = self.digest_sum.wrapping_add(entry.digest());
    }

    fn subtract_totals(&mut self, entry: &IndexEntry) {
        subtract(&mut self.value_bytes, entry.stored_len() as u64);
        subtract(&mut self.inline_bytes, inline_len(entry));
        self.digest_sum = self.digest_sum.wrapping_sub(entry.digest());
    }

    /// Empties the value of a key, and keeps its metadata. This is not a change in the history.
    pub(super) fn clear_value(&mut self, key: &Key) {
        let Some(slot) = self.map.get_mut(key) else {
            return;
        };
        let empty = with_digest(key, IndexEntry::inline(Value::default(), slot.metadata()));
        let before = std::mem::replace(slot, empty.clone());
        self.subtract_totals(&before);
        self.add_totals(&empty);
    }

    /// Adds a change to the record of the entry. Call it while the key still has its old lease,
    /// because the change notes the TTL of that lease.
    fn record_change(
        &mut self,
        source: ChangeSource,
        key: &Key,
        before: Option<IndexEntry>,
        after: Option<IndexEntry>,
    ) {
        let lease_id = before.as_ref().and_then(|entry| entry.metadata().lease);
        let lease = lease_id.and_then(|id| self.leases.by_id.get(&id));
        debug_assert_eq!(
            lease.is_some(),
            lease_id.is_some(),
            "KL1: a key had the unknown lease {lease_id:?}"
        );
        self.changes.push(KeyChange {
            index: source.index,
            header: self.changes.entry_header.clone(),
            key: key.clone(),
            before,
            before_ttl_ms: lease.map_or(0, |lease| lease.ttl_ms),
            new_ttl_ms: self.new_ttl_ms(source, after.as_ref()),
            after,
        });
    }

    /// See [`KeyChange::new_ttl_ms`].
    fn new_ttl_ms(&self, source: ChangeSource, after: Option<&IndexEntry>) -> u64 {
        if self.format < Format::JSON_KEYS {
            return 0;
        }
        after
            .and_then(|entry| self.leases.by_id.get(&entry.metadata().lease?))
            .filter(|lease| lease.is_implicit && lease.granted == source.index)
            .map_or(0, |lease| lease.ttl_ms)
    }

    /// Adds a key that does not exist yet. `entry` has its digest. Also used to load a snapshot.
    pub(super) fn insert_new(&mut self, key: Key, entry: IndexEntry) {
        self.key_bytes += key.as_bytes().len() as u64;
        self.add_totals(&entry);
        self.leases.move_key(&key, None, entry.metadata().lease);
        let replaced = self.map.insert(key, entry);
        debug_assert!(replaced.is_none(), "S4: the key already exists");
    }

    /// Removes a key and returns the index of its last change.
    pub(super) fn remove(&mut self, source: ChangeSource, key: &Key) -> Option<Index> {
        let entry = self.map.remove(key)?;
        debug_assert!(
            self.key_bytes >= key.as_bytes().len() as u64,
            "the total of the key bytes lacks a key"
        );
        subtract(&mut self.key_bytes, key.as_bytes().len() as u64);
        self.subtract_totals(&entry);
        let old = entry.metadata();
        self.record_change(source, key, Some(entry), None);
        self.leases.move_key(key, old.lease, None);
        Some(old.modify_index)
    }
}

/// Adds new keys, which are in ascending order, and computes their digests.
///
/// Inserting them in that order would leave each node of the map half full. So every second key is
/// inserted later, when the insertions have moved on to the next node, and fills its own.
pub(crate) fn insert_ascending(
    view: &mut StateView,
    entries: impl Iterator<Item = (Key, IndexEntry)>,
) {
    let mut later = VecDeque::new();
    for (number, (key, entry)) in entries.enumerate() {
        let entry = with_digest(&key, entry);
        if number.is_multiple_of(2) {
            view.insert_new(key, entry);
        } else {
            later.push_back((key, entry));
        }
        if later.len() > NODE_ENTRIES
            && let Some((key, entry)) = later.pop_front()
        {
            view.insert_new(key, entry);
        }
    }
    for (key, entry) in later {
        view.insert_new(key, entry);
    }
}

/// Adds the digest to a new entry.
pub(super) fn with_digest(key: &Key, mut entry: IndexEntry) -> IndexEntry {
    entry.set_digest(entry_digest(key, &entry));
    entry
}

/// The bytes of its value, or of the reference to it, in the index.
pub(super) fn inline_len(entry: &IndexEntry) -> u64 {
    if entry.reference().is_some() {
        REFERENCE_BYTES as u64
    } else {
        entry.memory_len() as u64
    }
}

impl PartialEq for StateView {
    /// Compares the position and every entry. Slow, for tests only.
    fn eq(&self, other: &Self) -> bool {
        self.applied == other.applied && self.map == other.map
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_entries_are_hashed_alike() {
        for length in [
            0,
            1,
            200,
            SHORT_BYTES - 7,
            SHORT_BYTES - 6,
            SHORT_BYTES - 5,
            5_000,
        ] {
            let value = vec![7; length];
            let whole = [&b"numkey"[..], &value].concat();
            assert_eq!(
                hash_parts([b"num", b"key", &value]),
                xxh3_128(&whole),
                "{length} bytes"
            );
        }
    }
}
