//! Measures the memory that a view keeps: the index entries that writes have replaced since.

use bitacora_state::command::txn::KeyRange;
use bitacora_state::{KeyChange, ReadError};
use bitacora_types::Index;

use super::Store;

/// The memory of a key in the map, besides its bytes and its value.
const KEY_OVERHEAD_BYTES: usize = 128;

/// Follows the changes after a view.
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
                self.bytes = self.max_bytes;
            }
        }
        self.bytes.min(self.max_bytes)
    }

    fn count_page(&mut self) -> Result<(), ReadError> {
        let page = self.store.changes(self.next, &KeyRange::all())?;
        page.changes.iter().for_each(|change| self.count(change));
        self.next = page.next;
        let Some(large) = page.large else {
            return Ok(());
        };
        let view = self.store.view();
        view.record_changes(large)
            .try_for_each(|change| change.map(|change| self.count(&change)))
    }

    fn count(&mut self, change: &KeyChange) {
        let old = change
            .before
            .as_ref()
            .filter(|old| old.metadata().modify_index <= self.at);
        let Some(old) = old else { return };
        self.bytes += (KEY_OVERHEAD_BYTES + change.key.as_bytes().len() + old.memory_len()) as u64;
    }
}
