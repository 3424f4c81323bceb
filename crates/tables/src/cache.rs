//! The cache of large values, of the indexes of tables, and of the blocks from which single items
//! of the history were read. The page cache has the other blocks.

use std::collections::BTreeMap;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::io;
use std::sync::{Arc, Mutex};

use bitacora_os::lock;
use bitacora_state::LargeValue;
use quick_cache::sync::DefaultLifecycle;
use quick_cache::{Lifecycle, Options, OptionsBuilder, Weighter};

use crate::block::Block;

/// Sizes the list of recently evicted keys.
const ESTIMATED_ITEMS: usize = 16_384;
/// The share of the capacity for items that are used repeatedly. The rest is for those that were
/// used only once.
const HOT_SHARE: f64 = 0.8;
/// From this size on, an allocation has its own pages, which any other size can reuse.
const OWN_PAGES_MIN_BYTES: u64 = 16 << 10;
/// The cache is cleared when its gaps take this part of its capacity.
const GAPS_DIVISOR: u64 = 4;
/// An estimate of the memory that a cached block takes beyond its records.
const BLOCK_OVERHEAD_BYTES: u64 = 192;
/// The blocks of the history get this part of the capacity, at most [`HISTORY_MAX_BYTES`]. They
/// have a cache of their own, so that they leave no gaps between values, and are found quickly
/// when their file is removed.
const HISTORY_DIVISOR: u64 = 16;
const HISTORY_MAX_BYTES: u64 = 16 << 20;
/// About the number of blocks in [`HISTORY_MAX_BYTES`].
const ESTIMATED_HISTORY_BLOCKS: usize = 2048;

#[derive(PartialEq, Eq, Hash)]
enum Key {
    Value { id: u64 },
    Index { file: u64 },
}

/// Where a block is stored.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct BlockId {
    /// The number of its file.
    pub(crate) file: u64,
    pub(crate) offset: u64,
}

#[derive(Clone)]
enum Item {
    Value(LargeValue),
    Index(Arc<Block>),
}

/// Weighs an item by the memory that it takes.
#[derive(Clone)]
struct Memory;

impl Weighter<Key, Item> for Memory {
    fn weight(&self, _: &Key, item: &Item) -> u64 {
        match item {
            // The allocator rounds up by as much as a quarter.
            Item::Value(value) => value.estimated_bytes() / 4 * 5,
            Item::Index(block) => block.memory_bytes() + BLOCK_OVERHEAD_BYTES,
        }
    }
}

impl Weighter<BlockId, Arc<Block>> for Memory {
    fn weight(&self, _: &BlockId, block: &Arc<Block>) -> u64 {
        block.memory_bytes() + BLOCK_OVERHEAD_BYTES
    }
}

/// The gaps that removed values have left in the heap. The allocator keeps values of about one size
/// together, so the remaining ones hold all pages that their size class has ever needed.
#[derive(Clone, Default)]
struct Gaps {
    bytes_by_size_class: Arc<Mutex<BTreeMap<u64, u64>>>,
}

impl Gaps {
    /// Applies `change` to the gaps in the size class of a value, with the size of that class. The
    /// allocator has four classes for each doubling of the size.
    fn update(&self, value: &LargeValue, change: fn(u64, u64) -> u64) {
        let bytes = value.estimated_bytes();
        if bytes < OWN_PAGES_MIN_BYTES {
            let class = bytes.next_multiple_of(bytes.next_power_of_two() / 8);
            let mut classes = lock(&self.bytes_by_size_class);
            let gap_bytes = classes.entry(class).or_default();
            *gap_bytes = change(*gap_bytes, class);
        }
    }

    fn open(&self, value: &LargeValue) {
        self.update(value, u64::saturating_add);
    }

    fn fill(&self, value: &LargeValue) {
        self.update(value, u64::saturating_sub);
    }

    fn total_bytes(&self) -> u64 {
        lock(&self.bytes_by_size_class).values().sum()
    }
}

impl Lifecycle<Key, Item> for Gaps {
    type RequestState = ();

    fn on_evict(&self, (): &mut (), _: Key, item: Item) {
        if let Item::Value(value) = item {
            self.open(&value);
        }
    }
}

/// A hasher without a random seed, which would make evictions differ between two runs of a
/// simulation. That is safe, because no client chooses a key of the cache.
type FixedHasher = BuildHasherDefault<DefaultHasher>;

pub(crate) struct Cache {
    items: quick_cache::sync::Cache<Key, Item, Memory, FixedHasher, Gaps>,
    history: quick_cache::sync::Cache<BlockId, Arc<Block>, Memory, FixedHasher>,
    gaps: Gaps,
}

fn history_capacity_bytes(total_bytes: u64) -> u64 {
    (total_bytes / HISTORY_DIVISOR).min(HISTORY_MAX_BYTES)
}

fn options(estimated_items: usize, capacity_bytes: u64) -> io::Result<Options> {
    // With one shard, the largest value fits.
    OptionsBuilder::new()
        .shards(1)
        .estimated_items_capacity(estimated_items)
        .hot_allocation(HOT_SHARE)
        .weight_capacity(capacity_bytes)
        .build()
        .map_err(io::Error::other)
}

impl Cache {
    pub(crate) fn new(capacity_bytes: u64) -> io::Result<Self> {
        let history_bytes = history_capacity_bytes(capacity_bytes);
        let gaps = Gaps::default();
        let items = quick_cache::sync::Cache::with_options(
            options(ESTIMATED_ITEMS, capacity_bytes - history_bytes)?,
            Memory,
            FixedHasher::default(),
            gaps.clone(),
        );
        let history = quick_cache::sync::Cache::with_options(
            options(ESTIMATED_HISTORY_BLOCKS, history_bytes)?,
            Memory,
            FixedHasher::default(),
            DefaultLifecycle::default(),
        );
        Ok(Self {
            items,
            history,
            gaps,
        })
    }

    pub(crate) fn set_capacity(&self, bytes: u64) {
        let history_bytes = history_capacity_bytes(bytes);
        if bytes != self.items.capacity() + self.history.capacity() {
            self.items.set_capacity(bytes - history_bytes);
            self.history.set_capacity(history_bytes);
        }
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.items.weight() + self.history.weight()
    }

    pub(crate) fn value(&self, id: u64) -> Option<LargeValue> {
        let item = self.items.get(&Key::Value { id })?;
        debug_assert!(
            matches!(item, Item::Value(_)),
            "the key of a value has a value"
        );
        match item {
            Item::Value(value) => Some(value),
            Item::Index(_) => None,
        }
    }

    pub(crate) fn insert_value(&self, id: u64, value: LargeValue) {
        self.gaps.fill(&value);
        self.items.insert(Key::Value { id }, Item::Value(value));
    }

    /// Counts the gaps of values that are freed without being cached, and that were allocated among
    /// the cached ones.
    pub(crate) fn skip_values<'a>(&self, values: impl Iterator<Item = &'a LargeValue> + Clone) {
        for value in values.clone() {
            self.gaps.fill(value);
        }
        for value in values {
            self.gaps.open(value);
        }
    }

    pub(crate) fn remove_value(&self, id: u64) {
        if let Some((_, Item::Value(value))) = self.items.remove(&Key::Value { id }) {
            self.gaps.open(&value);
        }
    }

    /// The index of the table with this file number. Calls `read` if it is not cached.
    pub(crate) fn index(
        &self,
        file: u64,
        read: impl FnOnce() -> io::Result<Block>,
    ) -> io::Result<Arc<Block>> {
        if let Some(Item::Index(block)) = self.items.get(&Key::Index { file }) {
            return Ok(block);
        }
        let block = Arc::new(read()?);
        self.items
            .insert(Key::Index { file }, Item::Index(block.clone()));
        Ok(block)
    }

    /// A block of a history table. Calls `read` if it is not cached.
    pub(crate) fn history_block(
        &self,
        id: BlockId,
        read: impl FnOnce() -> io::Result<Block>,
    ) -> io::Result<Arc<Block>> {
        if let Some(block) = self.history.get(&id) {
            return Ok(block);
        }
        let block = Arc::new(read()?);
        self.history.insert(id, block.clone());
        Ok(block)
    }

    /// Removes the index and the blocks of the table with this file number.
    pub(crate) fn remove_table(&self, file: u64) {
        self.items.remove(&Key::Index { file });
        self.history.retain(|id, _| id.file != file);
    }

    pub(crate) fn clear(&self) {
        self.history.clear();
        self.items.clear();
        lock(&self.gaps.bytes_by_size_class).clear();
    }

    /// Clears the cache if the gaps between its values are large, so that the allocator can free
    /// their pages. The next writes are expected to fill `refilled_bytes` of the gaps.
    pub(crate) fn clear_if_fragmented(&self, refilled_bytes: u64) {
        let lasting_gap_bytes = self.gaps.total_bytes().saturating_sub(refilled_bytes);
        if lasting_gap_bytes > self.items.capacity() / GAPS_DIVISOR {
            self.clear();
        }
    }
}
