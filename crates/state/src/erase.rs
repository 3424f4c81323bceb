//! Applies an erasure to the state, and to the items that go to files.

use bitacora_types::{Index, IndexEntry, Key};

use crate::command::Outcome;
use crate::command::txn::{TxnOpResult, TxnResult};
use crate::erasures::Erasure;
use crate::kv::{StateView, with_digest};
use crate::record::HistoryItem;

impl StateView {
    /// The erasures in the order of their keys, without those before all items that are shown.
    pub fn erasures(&self) -> impl Iterator<Item = (&Key, &Erasure)> + Send {
        self.values.erasures.iter()
    }

    /// The index after the last erasure, or 0.
    pub const fn erasures_end(&self) -> Index {
        self.erasures_end
    }

    /// Takes the erased values out of an item, before it is written to a file.
    pub fn remove_erased_values(&self, item: &mut HistoryItem) {
        let HistoryItem::Change(change) = item else {
            return;
        };
        for entry in change.before.iter_mut().chain(&mut change.after) {
            if self.values.erasures.covers(&change.key, entry) {
                *entry = with_digest(&change.key, IndexEntry::erased(entry.metadata()));
            }
        }
    }

    /// Erases the former values of a key, in the entry `index`.
    pub(crate) fn apply_erasure(&mut self, index: Index, key: &Key) {
        let current = self.get(key).map(|entry| entry.metadata().modify_index);
        let values_end = current.unwrap_or(index);
        let erasure = Erasure { index, values_end };
        self.values.erasures.insert(key.clone(), erasure);
        self.erasures_end = index.next();
        self.purges_end = index.next();
        // Also a result with the index of the current value: its transaction may have written twice.
        self.writes.evict_results_if(|outcome| match outcome {
            Outcome::Txn(result) => has_value_of(result, key),
            _ => false,
        });
    }
}

/// Whether a transaction has returned a value of the key.
fn has_value_of(result: &TxnResult, key: &Key) -> bool {
    result.results.iter().any(|result| {
        let items = match result {
            TxnOpResult::Txn(nested) => return has_value_of(nested, key),
            TxnOpResult::Got(item) => item.as_slice(),
            TxnOpResult::Listed { items, .. } => items.as_slice(),
            TxnOpResult::Put { .. }
            | TxnOpResult::Added { .. }
            | TxnOpResult::Deleted { .. }
            | TxnOpResult::Scanned(_)
            | TxnOpResult::Granted { .. }
            | TxnOpResult::Revoked { .. }
            | TxnOpResult::Compacted
            | TxnOpResult::Evicted => return false,
        };
        items.iter().any(|(found, _)| found == key)
    })
}
