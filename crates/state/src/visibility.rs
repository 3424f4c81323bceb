//! Which items of the history are shown (`docs/adr/0054-each-key-keeps-its-past.md`).
//!
//! # Invariants
//! - What the rule hides in one state, it hides in all later ones.
//! - If a change is shown, so are all later changes of its key.

use std::collections::VecDeque;
use std::iter::Peekable;
use std::sync::Arc;

use bitacora_types::{Index, IndexEntry, Key, KeyMetadata};

use crate::kv::StateView;
use crate::record::{Action, HistoryItem, KeyChange, NumberedItem, RecordHeader, RecordOutcome};
use crate::retention::{Cutoffs, SPARED_CHANGES_MAX};
use crate::tables::ReadError;

/// Decides which items are shown. The state must have applied their entries.
#[derive(Clone, Copy)]
pub struct HistoryRule<'a> {
    view: &'a StateView,
    pub cutoffs: Cutoffs,
}

impl StateView {
    /// The rule of this state.
    pub fn history_rule(&self) -> HistoryRule<'_> {
        HistoryRule {
            view: self,
            cutoffs: self.cutoffs(),
        }
    }
}

impl<'a> HistoryRule<'a> {
    /// The same rule with these cutoffs, where they are later. An entry that sets them must be
    /// committed.
    #[must_use]
    pub fn raised_to(self, cutoffs: Cutoffs) -> Self {
        Self {
            cutoffs: self.cutoffs.max(cutoffs),
            ..self
        }
    }

    /// The index after the last entry that its state has applied.
    pub fn next_index(&self) -> Index {
        self.view.next_index()
    }

    /// Whether the item is shown, with or without its values.
    pub fn shows(&self, item: &HistoryItem) -> bool {
        match item.as_change() {
            Some(change) => self.shows_change(change),
            None if is_purge_by_client(item.header()) => {
                item.index() >= self.cutoffs.spared.last_changes
            }
            None => item.index() >= self.cutoffs.records,
        }
    }

    pub(crate) fn shows_change(&self, change: &KeyChange) -> bool {
        if change.index >= self.cutoffs.records {
            return true;
        }
        match self.later_changes(change) {
            Some(0) => change.index >= self.cutoffs.spared.last_changes,
            Some(1..SPARED_CHANGES_MAX) => change.index >= self.cutoffs.spared.earlier_changes,
            Some(_) | None => false,
        }
    }

    /// How often the key has changed since. `None` if its past does not reach back to this change.
    fn later_changes(&self, change: &KeyChange) -> Option<u64> {
        let past = self.view.pasts.get(&change.key);
        if past.is_some_and(|past| change.index < past.start) {
            return None;
        }
        let written = change.after.as_ref().map(IndexEntry::metadata);
        let current = self.current(&change.key);
        match (written, current) {
            (Some(written), Some(current)) if written.create_index == current.create_index => {
                current.version.checked_sub(written.version)
            }
            _ => past?.later_changes(change, current),
        }
    }

    /// The key in its state.
    pub fn current(&self, key: &Key) -> Option<KeyMetadata> {
        self.view.get(key).map(IndexEntry::metadata)
    }

    /// The items that are shown, as files keep them: without erased values, and before the cutoff
    /// each with the message and the numbers of its record. Before the cutoff, `items` must begin
    /// and end with a record. An error takes the place of the record that it interrupts there.
    pub fn apply<I>(
        self,
        items: I,
    ) -> impl Iterator<Item = Result<NumberedItem, ReadError>> + use<'a, I>
    where
        I: Iterator<Item = Result<NumberedItem, ReadError>>,
    {
        let mut items = items.peekable();
        let mut spared = VecDeque::new();
        let shown = std::iter::from_fn(move || {
            while spared.is_empty() {
                let first = match items.next()? {
                    Ok(first) if first.item.index() < self.cutoffs.records => first,
                    other => return Some(other),
                };
                match self.spared_items(first, &mut items) {
                    Ok(found) => spared = found,
                    Err(error) => return Some(Err(error)),
                }
            }
            spared.pop_front().map(Ok)
        });
        shown.map(move |read| {
            let mut numbered = read?;
            self.view.remove_erased_values(&mut numbered.item);
            Ok(numbered)
        })
    }

    /// Reads the rest of the record that begins with `first`, and returns its spared items.
    fn spared_items(
        &self,
        first: NumberedItem,
        rest: &mut Peekable<impl Iterator<Item = Result<NumberedItem, ReadError>>>,
    ) -> Result<VecDeque<NumberedItem>, ReadError> {
        let header = first.item.header().clone();
        let mut sequences = first.sequence..first.sequence;
        let index = first.item.index();
        let is_in_record = |read: &Result<NumberedItem, ReadError>| match read {
            Ok(next) => next.item.index() == index,
            Err(_) => true,
        };

        let mut spared = VecDeque::new();
        let mut next = Some(first);
        while let Some(numbered) = next {
            sequences.end = numbered.sequence.saturating_add(1);
            if self.shows(&numbered.item) {
                spared.push_back(numbered);
            }
            next = rest.next_if(is_in_record).transpose()?;
        }

        if header.record.is_none() && !spared.is_empty() {
            let header = Arc::new(RecordHeader {
                record: Some(sequences),
                ..RecordHeader::clone(&header)
            });
            for numbered in &mut spared {
                *numbered.item.header_mut() = header.clone();
            }
        }
        Ok(spared)
    }
}

/// Such a record is spared too, so that its author cannot push it out with other writes.
fn is_purge_by_client(header: &RecordHeader) -> bool {
    matches!(header.action, Action::Discard { .. } | Action::Erase { .. })
        && header.outcome == RecordOutcome::Applied
}

#[cfg(test)]
mod tests {
    use bitacora_types::{Position, Term, Value};

    use super::*;
    use crate::State;
    use crate::command::{
        Annotation, Command, Cutoff, HistoryLimit, Precondition, Proposal, SparedCutoffs,
    };

    fn key(name: &str) -> Key {
        Key::new(name).unwrap()
    }

    /// The time of each entry is its index.
    fn apply(state: &mut State, command: Command) {
        let index = state.current().next_index();
        let proposal = Proposal {
            wall_unix_ms: index.get(),
            origin: "a".parse().unwrap(),
            principal: None,
            annotation: Annotation::default(),
            command,
        };
        let term = Term::new(1);
        state
            .apply(Position { term, index }, Some(proposal))
            .unwrap();
    }

    fn put(state: &mut State, name: &str, times: usize) {
        for _ in 0..times {
            apply(state, Command::put_all(vec![(key(name), Value::from(1))]));
        }
    }

    /// Cuts the complete history after the last entry.
    fn cut(state: &mut State, earlier_changes: u64, last_changes: u64) {
        let view = state.current();
        let cutoff = Cutoff {
            index: view.next_index(),
            unix_ms: view.next_index().get(),
        };
        let spared = SparedCutoffs {
            earlier_changes: Index::new(earlier_changes),
            last_changes: Index::new(last_changes),
        };
        let retention = view.retention(cutoff, HistoryLimit::Size, Some(spared));
        apply(state, Command::Retention(retention));
    }

    fn shown(state: &State, name: &str) -> Vec<u64> {
        let view = state.current();
        let key = key(name);
        let changes = view.key_history(&key, view.next_index());
        changes.map(|change| change.unwrap().index.get()).collect()
    }

    #[test]
    fn a_key_keeps_ten_changes_until_their_cutoffs_pass_them() {
        let mut state = State::new();
        put(&mut state, "a", 12);
        cut(&mut state, 0, 0);
        assert_eq!(shown(&state, "a"), (2..12).rev().collect::<Vec<_>>());
        cut(&mut state, 9, 0);
        assert_eq!(shown(&state, "a"), [11, 10, 9]);
        cut(&mut state, 13, 0);
        assert_eq!(shown(&state, "a"), [11]);
        cut(&mut state, 0, 0);
        assert_eq!(shown(&state, "a"), [11], "a cutoff never falls");
        cut(&mut state, 13, 12);
        assert_eq!(shown(&state, "a"), [0; 0]);
    }

    #[test]
    fn before_format_16_a_delete_ends_the_protection_also_if_the_key_returns() {
        let mut state = State::new();
        put(&mut state, "a", 2);
        cut(&mut state, 0, 0);
        let delete = Command::Delete {
            key: key("a"),
            precondition: Precondition::None,
        };
        apply(&mut state, delete);
        assert_eq!(shown(&state, "a"), [3]);
        put(&mut state, "a", 3);
        assert_eq!(shown(&state, "a"), [6, 5, 4, 3]);
    }

    #[test]
    fn the_expiry_by_age_ends_at_the_first_spared_change_that_has_not_expired() {
        let mut state = State::new();
        put(&mut state, "old", 1);
        put(&mut state, "busy", 20);
        cut(&mut state, 0, 0);
        let expired_end = |state: &State, unix_ms| {
            let end = state.current().expired_end(unix_ms, 99).unwrap();
            end.map(Index::get)
        };
        assert_eq!(expired_end(&state, 1), Some(11), "it passes what is gone");
        assert_eq!(expired_end(&state, 15), Some(15));
        assert_eq!(expired_end(&state, 50), Some(21));
        cut(&mut state, 15, 15);
        assert_eq!(expired_end(&state, 15), None);
    }

    #[test]
    fn an_erasure_is_forgotten_only_when_none_of_its_values_is_shown() {
        let mut state = State::new();
        put(&mut state, "a", 2);
        apply(&mut state, Command::Erase(key("a")));
        let erased = |state: &State| {
            let view = state.current();
            let changes = view
                .key_history(&key("a"), view.next_index())
                .flatten()
                .collect::<Vec<_>>();
            let values = changes.iter().flat_map(KeyChange::entries);
            values
                .filter(|entry| view.values().load(&key("a"), entry).is_err())
                .count()
        };
        assert_eq!(erased(&state), 2);
        cut(&mut state, 1, 1);
        assert_eq!(erased(&state), 1);
        cut(&mut state, 3, 3);
        assert_eq!(state.current().erasures().count(), 0);
    }
}
