//! Applies an erasure to the state, and to the items that go to files.

use std::collections::BTreeSet;
use std::sync::Arc;

use bitacora_types::{ErasedKey, Index, IndexEntry, Key, Removals};

use crate::changes::ChangeSource;
use crate::command::txn::{TxnOpResult, TxnResult};
use crate::command::{Format, Outcome};
use crate::erasures::Erasure;
use crate::kv::{StateView, with_digest};
use crate::record::{HistoryItem, RecordHeader};

impl StateView {
    /// The erasures in the order of their keys, without those before all items that are shown.
    pub fn erasures(&self) -> impl Iterator<Item = (&Key, &Erasure)> + Send {
        self.values.erasures.iter()
    }

    /// The index after the last erasure, or 0.
    pub const fn erasures_end(&self) -> Index {
        self.erasures_end
    }

    /// Whether [`Self::erasures`] may lack one of the entries from `from` on.
    pub fn may_lack_erasures(&self, from: Index) -> bool {
        from < self.spared.last_changes.min(self.erasures_end)
    }

    /// The last erasure of a key, unless it is before all items that are shown.
    pub fn erasure(&self, key: &Key) -> Option<Erasure> {
        self.values.erasures.get(key)
    }

    /// Whether the key exists, and has a value that this later erasure has erased.
    pub fn has_erased_value(&self, erased: &ErasedKey) -> bool {
        self.get(&erased.key)
            .is_some_and(|entry| entry.metadata().modify_index < erased.values_end)
    }

    /// Applies them in the entry of a restore, which has this header.
    pub(crate) fn repeat_removals(&mut self, header: &RecordHeader, later: &Removals) {
        if later.is_empty() {
            return;
        }
        self.upgrade_format(Format::PASTS);
        let index = header.position.index;
        self.changes.entry_header = Arc::new(header.clone());
        for erased in &later.erased {
            if self.has_erased_value(erased) {
                self.remove(ChangeSource::anonymous(index), &erased.key);
            }
        }
        self.settle_changes();
        self.apply_erasures(index, later.erased.iter().map(|erased| &erased.key));
        for id in &later.revoked {
            self.tokens.repeat_revocation(*id);
        }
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

    /// Makes the files follow the entry `index`, which erases values, or has erased ones in its bytes.
    pub(crate) fn count_as_erasure(&mut self, index: Index) {
        self.erasures_end = index.next();
        self.purges_end = index.next();
    }

    /// Erases the former values of these keys, in the entry `index`.
    pub(crate) fn apply_erasures<'a>(&mut self, index: Index, keys: impl Iterator<Item = &'a Key>) {
        let keys: BTreeSet<&Key> = keys.collect();
        for &key in &keys {
            let current = self.get(key).map(|entry| entry.metadata().modify_index);
            let values_end = current.unwrap_or(index);
            let erasure = Erasure { index, values_end };
            self.values.erasures.insert(key.clone(), erasure);
            self.count_as_erasure(index);
        }
        // Also a result with the index of the current value: its transaction may have written twice.
        self.writes.evict_results_if(|outcome| match outcome {
            Outcome::Txn(result) => has_value_of(result, &keys),
            _ => false,
        });
    }
}

/// Whether a transaction has returned a value of one of the keys.
fn has_value_of(result: &TxnResult, keys: &BTreeSet<&Key>) -> bool {
    result.results.iter().any(|result| {
        let items = match result {
            TxnOpResult::Txn(nested) => return has_value_of(nested, keys),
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
        items.iter().any(|(found, _)| keys.contains(found))
    })
}
