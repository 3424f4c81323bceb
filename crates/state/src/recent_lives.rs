//! The keys that were created and deleted lately. With them, a condition tells a key that has stayed
//! missing from one that has come and gone (`docs/adr/0056-deleted-keys-and-erased-bytes.md`).

use bitacora_types::{Index, Key};
use imbl::OrdMap;
use itertools::Itertools;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// At this number, the older half is forgotten. This limit is a part of the format.
const LIVES_MAX: usize = if cfg!(test) { 8 } else { 1 << 16 };
/// The memory of one, in tree nodes that are about half full.
const LIFE_MEMORY_BYTES: u64 = 40;

#[derive(Debug, Clone, Default)]
pub(crate) struct RecentLives {
    /// The create index of the last ended life, by the hash of its key.
    created: OrdMap<u64, Index>,
    /// The lives that have begun up to this index may be missing.
    horizon: Index,
    /// Wrapping sum of the hashes of `created`.
    digest_sum: u128,
}

fn digest(hash: u64, created: Index) -> u128 {
    xxh3_128([hash, created.get()].map(u64::to_le_bytes).as_flattened())
}

impl RecentLives {
    /// Knows nothing of the lives that have begun up to `horizon`.
    pub(crate) fn after(horizon: Index) -> Self {
        Self {
            horizon,
            ..Self::default()
        }
    }

    pub(crate) const fn horizon(&self) -> Index {
        self.horizon
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (u64, Index)> + Send {
        self.created.iter().map(|(hash, created)| (*hash, *created))
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.created.len() as u64 * LIFE_MEMORY_BYTES
    }

    pub(crate) fn digest(&self) -> u128 {
        self.digest_sum.wrapping_add(digest(0, self.horizon))
    }

    /// Whether the key may have been created after the entry `index`, and deleted again.
    pub(crate) fn may_have_lived_after(&self, key: &Key, index: Index) -> bool {
        let created = self.created.get(&xxh3_64(key.as_bytes()));
        index < created.copied().unwrap_or(self.horizon)
    }

    /// Notes the end of the life that has begun at `created`.
    pub(crate) fn add(&mut self, key: &Key, created: Index) {
        if created <= self.horizon {
            return;
        }
        self.insert(xxh3_64(key.as_bytes()), created);
        if self.created.len() < LIVES_MAX {
            return;
        }
        let median = self.created.values().sorted_unstable().nth(LIVES_MAX / 2);
        let mut newer = Self::after(median.copied().unwrap_or(created));
        for (hash, created) in self.iter() {
            if created > newer.horizon {
                newer.insert(hash, created);
            }
        }
        *self = newer;
    }

    /// Also used to load a snapshot.
    pub(crate) fn insert(&mut self, hash: u64, created: Index) {
        if let Some(earlier) = self.created.insert(hash, created) {
            self.digest_sum = self.digest_sum.wrapping_sub(digest(hash, earlier));
        }
        self.digest_sum = self.digest_sum.wrapping_add(digest(hash, created));
    }
}
