//! Which keys take the space of a sparse table (`docs/adr/0056-deleted-keys-and-erased-bytes.md`).

use std::collections::BTreeMap;
use std::sync::Arc;

use bitacora_os::lock;
use bitacora_state::command::KeyGroup;
use bitacora_state::{HistoryItem, HistoryRule, KeyChange};
use bitacora_types::{IndexEntry, Key};

use crate::span::stored_bytes;
use crate::table::Table;

/// A change is large if it has replaced a longer value.
const SMALL_VALUE_MAX_BYTES: usize = 4 << 10;

/// Parts of [`crate::manifest::TableMeta::history_bytes`], when the table was last read.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Weight {
    pub(crate) deleted: u64,
    /// The large changes of keys that exist.
    pub(crate) large: u64,
    /// The items that are no longer shown.
    pub(crate) garbage: u64,
}

/// The disk space of each key in a group.
pub(crate) type KeyWeights = BTreeMap<(KeyGroup, Key), u64>;

/// Items, without compression, and the large values that they have replaced, on disk.
#[derive(Clone, Copy, Default)]
struct Size {
    item_bytes: u64,
    replaced_bytes: u64,
}

impl Size {
    fn add(&mut self, item: &HistoryItem, values: &[Arc<Table>]) {
        let before = item.as_change().and_then(|change| change.before.as_ref());
        self.item_bytes += item.memory_len() as u64;
        if let Some(value) = before.and_then(IndexEntry::reference) {
            self.replaced_bytes += stored_bytes(values, value);
        }
    }
}

fn group(rule: HistoryRule<'_>, change: &KeyChange) -> Option<KeyGroup> {
    let Some(current) = rule.current(&change.key) else {
        return Some(KeyGroup::Deleted);
    };
    if change.before.as_ref()?.value_len() <= SMALL_VALUE_MAX_BYTES {
        None
    } else if current.modify_index == change.index {
        Some(KeyGroup::LargeLast)
    } else {
        Some(KeyGroup::LargeEarlier)
    }
}

impl Table {
    /// `None` if the table was not read since it was opened.
    pub(crate) fn weight(&self) -> Option<Weight> {
        *lock(&self.weight)
    }

    /// The bytes that count towards the share of the keys that exist.
    pub(crate) fn live_bytes(&self) -> u64 {
        let weight = self.weight().unwrap_or_default();
        let others = weight.deleted + weight.garbage;
        self.meta.history_bytes().saturating_sub(others)
    }

    /// Reads all items, and renews [`Self::weight`]. A failed read marks the table as damaged.
    pub(crate) fn weigh(&self, rule: HistoryRule<'_>, values: &[Arc<Table>]) -> KeyWeights {
        let mut all_item_bytes = 0;
        let mut garbage = Size::default();
        let mut sizes = BTreeMap::<(KeyGroup, Key), Size>::new();
        for found in self.items(self.meta.start).map_while(Result::ok) {
            let item = &found.item;
            all_item_bytes += item.memory_len() as u64;
            if !rule.shows(item) {
                garbage.add(item, values);
            } else if let Some(change) = item.as_change()
                && let Some(group) = group(rule, change)
            {
                let size = sizes.entry((group, change.key.clone())).or_default();
                size.add(item, values);
            }
        }

        let on_disk = |size: Size| {
            let file_share = size.item_bytes.saturating_mul(self.meta.file.bytes);
            file_share.div_ceil(all_item_bytes.max(1)) + size.replaced_bytes
        };
        let mut weight = Weight {
            garbage: on_disk(garbage),
            ..Weight::default()
        };
        let mut keys = KeyWeights::new();
        for ((group, key), size) in sizes {
            match group {
                KeyGroup::Deleted => weight.deleted += on_disk(size),
                KeyGroup::LargeEarlier | KeyGroup::LargeLast => weight.large += on_disk(size),
            }
            keys.insert((group, key), on_disk(size));
        }
        *lock(&self.weight) = Some(weight);
        keys
    }
}
