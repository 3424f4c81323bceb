//! Measures the memory that a view keeps: the index entries that writes have replaced since.

use bitacora_state::command::txn::KeyRange;
use bitacora_state::{KeyChange, ReadError};
use bitacora_types::Index;

use super::Store;

/// The memory of a key in the map, besides its bytes and its value.
const KEY_OVERHEAD_BYTES: usize = 128;

/// Counts the memory that only a view still holds, by reading the changes that follow the view.
pub struct RetainedValues {
    store: Store,
    /// The last entry in the view.
    at: Index,
    /// The first entry that is not counted yet.
    next: Index,
    bytes: u64,
    /// The size of the whole state in the view.
    max_bytes: u64,
}

impl RetainedValues {
    /// For a view that was just taken, after the entry `at`.
    pub fn new(store: &Store, at: Index) -> Self {
        let store = store.blocking();
        Self {
            max_bytes: store.state_bytes(),
            store,
            at,
            next: at.next(),
            bytes: 0,
        }
    }

    /// The memory of the view's keys that have changed by now. Reads the changes since the last
    /// call; if they were pruned, all keys count. Blocks.
    pub fn bytes(&mut self) -> u64 {
        let end = self.store.next_index();
        while self.next < end && self.bytes < self.max_bytes {
            if self.count_page().is_err() {
                // Without the changes, assume the worst: all keys were replaced.
                self.bytes = self.max_bytes;
            }
        }
        self.bytes.min(self.max_bytes)
    }

    fn count_page(&mut self) -> Result<(), ReadError> {
        let page = self.store.changes(self.next, &KeyRange::all())?;
        for change in &page.changes {
            self.count(change);
        }
        self.next = page.next;
        let Some(large) = page.large else {
            return Ok(());
        };
        let view = self.store.view();
        for change in view.record_changes(large) {
            self.count(&change?);
        }
        Ok(())
    }

    /// Counts the version that `change` has replaced, if that is the version in the view.
    fn count(&mut self, change: &KeyChange) {
        if let Some(old) = &change.before
            && old.metadata().modify_index <= self.at
        {
            let bytes = KEY_OVERHEAD_BYTES + change.key.as_bytes().len() + old.memory_len();
            self.bytes += bytes as u64;
        }
    }
}
