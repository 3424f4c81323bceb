//! The state hashes at the newest indexes, so that nodes can compare them without stopping.

use std::collections::VecDeque;

use bitacora_state::{StateHash, StateView};
use bitacora_types::Index;

/// About a second of full load, in 1 MiB.
const HASHES_MAX: usize = 1 << 16;

#[derive(Default)]
pub(super) struct RecentHashes {
    newest_first: VecDeque<StateHash>,
    /// The index of the newest hash.
    last: Index,
}

impl RecentHashes {
    pub(super) fn record(&mut self, state: &StateView) {
        let Some(applied) = state.applied() else {
            return;
        };
        // An entry that needs the disk takes two attempts, and both record the state before it.
        if self.get(applied.index).is_some() {
            return;
        }
        if applied.index == self.last.next() {
            self.newest_first.truncate(HASHES_MAX - 1);
        } else {
            // The hashes must be consecutive, and a snapshot has skipped some indexes.
            self.newest_first.clear();
        }
        self.newest_first.push_front(state.hash());
        self.last = applied.index;
    }

    pub(super) fn get(&self, index: Index) -> Option<StateHash> {
        let age = self.last.get().checked_sub(index.get())?;
        self.newest_first.get(usize::try_from(age).ok()?).copied()
    }
}
