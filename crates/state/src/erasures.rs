//! The keys whose former values are erased (`docs/adr/0054-each-key-keeps-its-past.md`).

use bitacora_types::{Index, IndexEntry, Key};
use imbl::OrdMap;
use xxhash_rust::xxh3::xxh3_128;

/// The last erasure of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Erasure {
    /// The index of its entry.
    pub index: Index,
    /// The values that were written before this index are erased. It is that of the value which
    /// the key had then, or else `index`.
    pub values_end: Index,
}

impl Erasure {
    fn digest(self, key: &Key) -> u128 {
        let numbers = [self.index.get(), self.values_end.get()].map(u64::to_le_bytes);
        xxh3_128(&[numbers.as_flattened(), key.as_bytes()].concat())
    }
}

/// The erasures that may concern an item which is shown.
#[derive(Debug, Clone, Default)]
pub(crate) struct Erasures {
    by_key: OrdMap<Key, Erasure>,
    /// Sum of the lengths of the keys.
    key_bytes: u64,
    /// Wrapping sum of the hashes of all erasures.
    digest_sum: u128,
}

impl Erasures {
    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(crate) const fn key_bytes(&self) -> u64 {
        self.key_bytes
    }

    pub(crate) const fn digest_sum(&self) -> u128 {
        self.digest_sum
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, &Erasure)> + Send {
        self.by_key.iter()
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Erasure> {
        self.by_key.get(key).copied()
    }

    /// Whether the value of this entry is erased.
    pub(crate) fn covers(&self, key: &Key, entry: &IndexEntry) -> bool {
        self.get(key)
            .is_some_and(|erasure| entry.metadata().modify_index < erasure.values_end)
    }

    /// Replaces an earlier erasure of the key. Also used to load a snapshot.
    pub(crate) fn insert(&mut self, key: Key, erasure: Erasure) {
        self.remove(&key);
        self.key_bytes += key.as_bytes().len() as u64;
        self.digest_sum = self.digest_sum.wrapping_add(erasure.digest(&key));
        self.by_key.insert(key, erasure);
    }

    /// Forgets the erasures of the entries before `end`.
    pub(crate) fn remove_before(&mut self, end: Index) {
        for (key, erasure) in self.by_key.clone() {
            if erasure.index < end {
                self.remove(&key);
            }
        }
    }

    fn remove(&mut self, key: &Key) {
        if let Some(erasure) = self.by_key.remove(key) {
            self.key_bytes -= key.as_bytes().len() as u64;
            self.digest_sum = self.digest_sum.wrapping_sub(erasure.digest(key));
        }
    }
}
