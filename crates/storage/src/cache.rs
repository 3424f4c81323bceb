//! The cache of large values and of the indexes of tables. The page cache has the other blocks.

use std::hash::{BuildHasherDefault, DefaultHasher};
use std::io;
use std::sync::Arc;

use bitacora_state::LargeValue;
use quick_cache::sync::DefaultLifecycle;
use quick_cache::{OptionsBuilder, Weighter};

use crate::block::Block;

/// Sizes the list of recently evicted keys.
const ESTIMATED_ITEMS: usize = 16_384;
/// The rest is for items that were used only once.
const HOT_SHARE: f64 = 0.8;

#[derive(PartialEq, Eq, Hash)]
enum Key {
    Value { id: u64 },
    Index { file: u64 },
}

#[derive(Clone)]
enum Item {
    Value(LargeValue),
    Index(Arc<Block>),
}

#[derive(Clone)]
struct Memory;

impl Weighter<Key, Item> for Memory {
    fn weight(&self, _: &Key, item: &Item) -> u64 {
        match item {
            // The allocator rounds up by as much as a quarter.
            Item::Value(value) => value.estimated_bytes() / 4 * 5,
            Item::Index(block) => block.memory_bytes() + 192,
        }
    }
}

/// With a random seed, evictions would differ between two runs of a simulation. No client chooses a key.
type FixedHasher = BuildHasherDefault<DefaultHasher>;

pub(crate) struct Cache(quick_cache::sync::Cache<Key, Item, Memory, FixedHasher>);

impl Cache {
    pub(crate) fn new(capacity_bytes: u64) -> io::Result<Self> {
        // With one shard, the largest value fits.
        let options = OptionsBuilder::new()
            .shards(1)
            .estimated_items_capacity(ESTIMATED_ITEMS)
            .hot_allocation(HOT_SHARE)
            .weight_capacity(capacity_bytes)
            .build()
            .map_err(io::Error::other)?;
        let (hasher, lifecycle) = (FixedHasher::default(), DefaultLifecycle::default());
        Ok(Self(quick_cache::sync::Cache::with_options(options, Memory, hasher, lifecycle)))
    }

    pub(crate) fn set_capacity(&self, bytes: u64) {
        if bytes != self.0.capacity() {
            self.0.set_capacity(bytes);
        }
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.0.weight()
    }

    pub(crate) fn value(&self, id: u64) -> Option<LargeValue> {
        if let Item::Value(value) = self.0.get(&Key::Value { id })? { Some(value) } else { None }
    }

    pub(crate) fn insert_value(&self, id: u64, value: LargeValue) {
        self.0.insert(Key::Value { id }, Item::Value(value));
    }

    pub(crate) fn remove_value(&self, id: u64) {
        self.0.remove(&Key::Value { id });
    }

    pub(crate) fn index(
        &self,
        file: u64,
        read: impl FnOnce() -> io::Result<Block>,
    ) -> io::Result<Arc<Block>> {
        if let Some(Item::Index(block)) = self.0.get(&Key::Index { file }) {
            return Ok(block);
        }
        let block = Arc::new(read()?);
        self.0.insert(Key::Index { file }, Item::Index(block.clone()));
        Ok(block)
    }

    pub(crate) fn remove_index(&self, file: u64) {
        self.0.remove(&Key::Index { file });
    }

    pub(crate) fn clear(&self) {
        self.0.clear();
    }
}
