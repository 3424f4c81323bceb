//! The logical state of a log: its range of entries, the purge frontier and the two slots.
//!
//! Three copies follow the same rules: what callers see ([`super::view`]), what the writer has
//! written ([`super::writer`]) and what recovery reads back ([`super::scan`]).
//!
//! Keeps invariants W1 and W2, listed in `lib.rs`: an entry is appended at
//! [`LogState::next_index`], or at any index if the log is empty and was never purged.

use bitacora_types::Index;
use bytes::Bytes;

use super::request::{Operation, Slot};

/// The purge frontier and the caller's note.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PurgeFrontier {
    pub(crate) upto: Index,
    pub(crate) note: Bytes,
}

/// Consecutive entries, including both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryRange {
    pub(crate) first: Index,
    pub(crate) last: Index,
}

impl EntryRange {
    pub(crate) fn contains(self, index: Index) -> bool {
        self.first <= index && index <= self.last
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogState {
    pub(crate) purged: Option<PurgeFrontier>,
    /// `None` if the log has no entries.
    pub(crate) range: Option<EntryRange>,
    pub(crate) vote: Option<Bytes>,
    pub(crate) committed: Option<Bytes>,
}

impl LogState {
    pub(crate) fn first(&self) -> Option<Index> {
        self.range.map(|range| range.first)
    }

    pub(crate) fn last(&self) -> Option<Index> {
        self.range.map(|range| range.last)
    }

    /// The index of the next entry; `None` if any index is allowed.
    pub(crate) fn next_index(&self) -> Option<Index> {
        self.last_or_purged().map(Index::next)
    }

    /// The index of the last entry, or the purge frontier if no entry follows it.
    pub(crate) fn last_or_purged(&self) -> Option<Index> {
        self.last().or(self.purged_upto())
    }

    /// Last index that was purged.
    pub(crate) fn purged_upto(&self) -> Option<Index> {
        self.purged.as_ref().map(|frontier| frontier.upto)
    }

    /// Whether the purge frontier is at `index` or later.
    pub(crate) fn is_purged(&self, index: Index) -> bool {
        self.purged_upto().is_some_and(|upto| index <= upto)
    }

    /// Whether W1 holds. After damage, recovery takes the range from the header of a segment, and
    /// a forged one can begin before the purge frontier. Changes are therefore only asserted to
    /// preserve W1.
    fn is_ordered(&self) -> bool {
        self.range
            .is_none_or(|range| range.first <= range.last && !self.is_purged(range.first))
    }

    /// Adds the entry at `index`. The caller has checked [`LogState::next_index`].
    pub(crate) fn append(&mut self, index: Index) {
        debug_assert!(
            self.next_index().is_none_or(|next| next == index),
            "W2: entry {index} follows the last one"
        );
        let first = self.first().unwrap_or(index);
        self.range = Some(EntryRange { first, last: index });
    }

    /// Removes the entries from `from` on.
    pub(crate) fn truncate_from(&mut self, from: Index) {
        let was_ordered = self.is_ordered();
        self.range = match (self.range, from.previous()) {
            (Some(EntryRange { first, last }), Some(before)) if before >= first => {
                Some(EntryRange {
                    first,
                    last: last.min(before),
                })
            }
            _ => None,
        };
        debug_assert!(
            self.is_ordered() || !was_ordered,
            "W1: a truncation keeps purged < first <= last"
        );
    }

    /// Removes the entries up to `upto`. The frontier never goes back.
    pub(crate) fn purge(&mut self, upto: Index, note: Bytes) {
        if self.is_purged(upto) {
            return;
        }
        let was_ordered = self.is_ordered();
        self.purged = Some(PurgeFrontier { upto, note });
        self.range = match self.range {
            Some(EntryRange { first, last }) if last > upto => Some(EntryRange {
                first: first.max(upto.next()),
                last,
            }),
            _ => None,
        };
        debug_assert!(
            self.is_ordered() || !was_ordered,
            "W1: a purge keeps purged < first <= last"
        );
    }

    /// Saves bytes in a slot.
    pub(crate) fn save_slot(&mut self, slot: Slot, bytes: Bytes) {
        match slot {
            Slot::Vote => self.vote = Some(bytes),
            Slot::Committed => self.committed = Some(bytes),
        }
    }

    pub(crate) fn saved_slot(&self, slot: Slot) -> Option<&Bytes> {
        match slot {
            Slot::Vote => self.vote.as_ref(),
            Slot::Committed => self.committed.as_ref(),
        }
    }

    /// Applies the effect of a request.
    pub(crate) fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Append { first, payloads } => {
                let mut index = *first;
                for _ in payloads {
                    self.append(index);
                    index = index.next();
                }
            }
            Operation::TruncateFrom(from) => self.truncate_from(*from),
            Operation::Save(slot, bytes) => self.save_slot(*slot, bytes.clone()),
            Operation::Purge { upto, note } => self.purge(*upto, note.clone()),
            Operation::Rotate => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(first: u64, last: u64) -> LogState {
        let mut content = LogState::default();
        (first..=last).for_each(|index| content.append(Index::new(index)));
        content
    }

    #[test]
    fn an_empty_log_takes_any_index_until_something_was_purged() {
        let mut content = with(3, 5);
        content.truncate_from(Index::new(3));
        assert_eq!(content.next_index(), None);
        content.purge(Index::new(9), Bytes::new());
        assert_eq!(content.next_index(), Some(Index::new(10)));
    }

    #[test]
    fn the_purge_frontier_never_goes_back() {
        let mut content = with(0, 9);
        content.purge(Index::new(4), Bytes::from_static(b"4"));
        content.purge(Index::new(3), Bytes::from_static(b"3"));
        assert_eq!(content.first(), Some(Index::new(5)));
        assert_eq!(content.last(), Some(Index::new(9)));
        content.truncate_from(Index::new(0));
        assert_eq!(content.next_index(), Some(Index::new(5)));
    }
}
