//! What the rule of the history must know of a key beyond its entry in the index
//! (`docs/adr/0056-deleted-keys-and-erased-bytes.md`).

use std::cmp::Reverse;
use std::sync::Arc;

use bitacora_types::{Index, IndexEntry, Key, KeyMetadata, narrow, subtract};
use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::xxh3_128;

use crate::record::KeyChange;
use crate::retention::SPARED_CHANGES_MAX;

/// The memory for the pasts of keys that do not exist. This limit is a part of the format.
pub const DELETED_KEYS_MAX_BYTES: u64 = if cfg!(test) { 2 << 10 } else { 8 << 20 };
/// Memory of a past, besides its key and its lives.
const PAST_OVERHEAD_BYTES: u64 = 208;
/// A past in a snapshot, without its key and its lives.
const ENCODED_PAST_BYTES: u64 = 2 + 2 * 8 + 1 + 1;
const LIFE_BYTES: u64 = 3 * 8;

/// The time from the creation of a key to its delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Life {
    pub(crate) created: Index,
    /// Its last version.
    pub(crate) versions: u64,
    pub(crate) ended: Index,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Past {
    /// Those that have one of the last changes of the key, the newest first.
    pub(crate) lives: Arc<[Life]>,
    /// No earlier change is spared.
    pub(crate) start: Index,
    /// The length of the longest life that it has had.
    pub(crate) longest_seconds: u64,
    pub(crate) is_deleted: bool,
}

/// Deleted keys lose their pasts in this order: by their longest life in seconds, and then in
/// indexes. Of one delete, the last keys go first, which need not be inserted at all.
type Rank = (u64, u64, Reverse<Key>);

impl Past {
    /// How often the key has changed after `change`, which is not of its current life. `None` if
    /// that life is not known.
    pub(crate) fn later_changes(
        &self,
        change: &KeyChange,
        current: Option<KeyMetadata>,
    ) -> Option<u64> {
        let written = change.after.as_ref().map(IndexEntry::metadata);
        let mut later = current.map_or(0, |current| current.version);
        let mut next_created = current.map(|current| current.create_index);
        for life in self.lives.iter() {
            // An entry that deletes a key and sets it again has one change, which is a put.
            let has_delete = next_created != Some(life.ended);
            match written {
                None if life.ended == change.index => return Some(later),
                Some(written) if written.create_index == life.created => {
                    let in_life = life.versions.checked_sub(written.version)?;
                    return Some(later.saturating_add(u64::from(has_delete) + in_life));
                }
                _ => {}
            }
            later = later.saturating_add(life.versions.saturating_add(has_delete.into()));
            next_created = Some(life.created);
        }
        None
    }

    /// The same past after another life has ended.
    fn extended(&self, ended: Life, seconds: u64, is_deleted: bool) -> Self {
        let mut lives = Vec::new();
        let mut later = 0_u64;
        for life in [ended].iter().chain(self.lives.iter()) {
            if later >= SPARED_CHANGES_MAX {
                break;
            }
            lives.push(*life);
            later = later.saturating_add(life.versions);
        }
        Self {
            lives: lives.into(),
            start: self.start,
            longest_seconds: self.longest_seconds.max(seconds),
            is_deleted,
        }
    }

    fn rank(&self, key: &Key) -> Rank {
        let lengths = self.lives.iter();
        let lengths = lengths.map(|life| life.ended.get().saturating_sub(life.created.get()));
        (
            self.longest_seconds,
            lengths.max().unwrap_or_default(),
            Reverse(key.clone()),
        )
    }

    /// The bytes that depend on the key and the lives.
    fn content_bytes(&self, key: &Key) -> u64 {
        key.as_bytes().len() as u64 + LIFE_BYTES * self.lives.len() as u64
    }

    fn memory_bytes(&self, key: &Key) -> u64 {
        PAST_OVERHEAD_BYTES + self.content_bytes(key)
    }

    /// What follows its key in a snapshot.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let numbers = [self.start.get(), self.longest_seconds];
        let mut bytes = numbers.map(u64::to_le_bytes).concat();
        bytes.push(self.is_deleted.into());
        bytes.push(narrow(self.lives.len()));
        for life in self.lives.iter() {
            let numbers = [life.created.get(), life.versions, life.ended.get()];
            bytes.extend(numbers.map(u64::to_le_bytes).as_flattened());
        }
        bytes
    }

    fn digest(&self, key: &Key) -> u128 {
        let mut bytes = self.to_bytes();
        bytes.extend(key.as_bytes());
        xxh3_128(&bytes)
    }
}

/// The pasts of all keys that have one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pasts {
    by_key: OrdMap<Key, Past>,
    deleted: OrdSet<Rank>,
    /// The memory of those in `deleted`.
    deleted_bytes: u64,
    /// Sum of [`Past::content_bytes`].
    content_bytes: u64,
    /// Wrapping sum of the hashes of all pasts.
    digest_sum: u128,
}

impl Pasts {
    pub(crate) fn get(&self, key: &Key) -> Option<&Past> {
        self.by_key.get(key)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&Key, &Past)> + Send {
        self.by_key.iter()
    }

    /// The deleted keys, the shortest-lived first.
    pub(crate) fn deleted_keys(&self) -> impl Iterator<Item = &Key> {
        self.deleted.iter().map(|(.., Reverse(key))| key)
    }

    pub(crate) const fn deleted_bytes(&self) -> u64 {
        self.deleted_bytes
    }

    /// The memory for the keys that exist.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.by_key.len() as u64 * PAST_OVERHEAD_BYTES + self.content_bytes - self.deleted_bytes
    }

    pub(crate) fn encoded_bytes(&self) -> u64 {
        self.by_key.len() as u64 * ENCODED_PAST_BYTES + self.content_bytes
    }

    pub(crate) const fn digest_sum(&self) -> u128 {
        self.digest_sum
    }

    /// Notes that a key which did not exist was created.
    pub(crate) fn begin_life(&mut self, key: &Key) {
        if let Some(mut past) = self.remove(key) {
            past.is_deleted = false;
            self.insert(key.clone(), past);
        }
    }

    /// `is_deleted` is false if the same entry has created the key again.
    pub(crate) fn end_life(&mut self, key: &Key, life: Life, seconds: u64, is_deleted: bool) {
        let earlier = self.remove(key).unwrap_or_default();
        let past = earlier.extended(life, seconds, is_deleted);
        while is_deleted && self.deleted_bytes + past.memory_bytes(key) > DELETED_KEYS_MAX_BYTES {
            let lowest = self.deleted.get_min();
            let lower = lowest.filter(|lowest| **lowest < past.rank(key));
            let Some((.., Reverse(evicted))) = lower.cloned() else {
                return;
            };
            self.remove(&evicted);
        }
        self.insert(key.clone(), past);
    }

    /// Spares no change before `start` of a key that exists.
    pub(crate) fn cut(&mut self, key: &Key, start: Index) {
        let mut past = self.remove(key).unwrap_or_default();
        past.start = past.start.max(start);
        self.insert(key.clone(), past);
    }

    /// Drops the pasts that say nothing about the entries from `end` on.
    pub(crate) fn remove_before(&mut self, end: Index) {
        let is_passed = |past: &Past| {
            past.start <= end && past.lives.first().is_none_or(|life| life.ended < end)
        };
        let passed = self.by_key.iter().filter(|(_, past)| is_passed(past));
        let keys: Vec<Key> = passed.map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.remove(&key);
        }
    }

    /// The key must have none. Also used to load a snapshot.
    pub(crate) fn insert(&mut self, key: Key, past: Past) {
        if past.is_deleted {
            self.deleted.insert(past.rank(&key));
            self.deleted_bytes += past.memory_bytes(&key);
        }
        self.content_bytes += past.content_bytes(&key);
        self.digest_sum = self.digest_sum.wrapping_add(past.digest(&key));
        self.by_key.insert(key, past);
    }

    pub(crate) fn remove(&mut self, key: &Key) -> Option<Past> {
        // A removal copies the nodes that a view shares, also if it finds nothing.
        self.by_key.get(key)?;
        let past = self.by_key.remove(key)?;
        if past.is_deleted {
            self.deleted.remove(&past.rank(key));
            subtract(&mut self.deleted_bytes, past.memory_bytes(key));
        }
        subtract(&mut self.content_bytes, past.content_bytes(key));
        self.digest_sum = self.digest_sum.wrapping_sub(past.digest(key));
        Some(past)
    }
}
