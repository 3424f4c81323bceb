//! The cutoff: the first entry from which all records are kept. Only a discard and retention raise it
//! (`docs/adr/0043-only-an-entry-removes-history.md`).

use std::collections::BTreeSet;

use bitacora_types::{Index, Key, PrincipalName, TokenId, WriteId};

use crate::changes::ChangeSource;
use crate::command::{
    Command, Cutoff, Cutoffs, Forget, Format, HistoryLimit, KeyGroup, Proposal, Retention,
    SparedCutoffs,
};
use crate::entry::token_action;
use crate::kv::StateView;
use crate::owner::Owner;
use crate::record::Action;
use crate::tables::ReadError;

impl StateView {
    /// Where the complete history begins on all nodes.
    pub fn cutoff(&self) -> Cutoff {
        self.newest_retention()
            .map_or(self.discarded, |retention| retention.cutoff)
    }

    /// That cutoff, and those of the spared changes.
    pub fn cutoffs(&self) -> Cutoffs {
        Cutoffs {
            records: self.cutoff().index,
            spared: self.spared,
        }
    }

    /// The index after the last *purge*, or 0: an entry whose effect must reach the files at once. It
    /// is a discard, an erasure or a retention by age.
    pub const fn purges_end(&self) -> Index {
        self.purges_end
    }

    /// An administrator has discarded the records before this index.
    pub const fn discarded_before(&self) -> Index {
        self.discarded.index
    }

    /// Whether the history was last shortened because of its size, and not because of its age or by
    /// a discard.
    pub fn is_history_full(&self) -> bool {
        self.newest_retention()
            .is_some_and(|retention| retention.limit == HistoryLimit::Size)
    }

    /// The command that removes the records before `cutoff`, which must be applied. Reads at most
    /// one table, so it blocks.
    pub fn retention(
        &self,
        cutoff: Cutoff,
        limit: HistoryLimit,
        spared: Option<SparedCutoffs>,
    ) -> Retention {
        // If the table is unreadable, the cutoff itself is a safe answer: it only keeps a watch
        // from beginning earlier.
        let changes_end = self.find_changes_end(cutoff.index).unwrap_or(cutoff.index);
        Retention {
            cutoff,
            changes_end,
            limit,
            spared,
        }
    }

    /// The last retention, unless a discard has reached its cutoff since.
    fn newest_retention(&self) -> Option<Retention> {
        self.retention
            .filter(|retention| retention.cutoff.index > self.discarded.index)
    }

    /// The index after the last change before the entry `index`, or a later one.
    fn find_changes_end(&self, index: Index) -> Result<Index, ReadError> {
        if let Some(end) = self.changes_end_before(index) {
            return Ok(end);
        }
        let Some(span) = self
            .complete_spans()
            .iter()
            .find(|span| span.indexes.contains(&index))
        else {
            return Ok(index);
        };
        let mut end = span.earlier_changes_end;
        for item in self.stored()?.items(span.sequences.start) {
            let item = item?.item;
            if item.index() >= index {
                break;
            }
            if item.as_change().is_some() {
                end = item.index().next();
            }
        }
        Ok(end)
    }

    /// Raises the cutoff for a discard, at most up to its own entry. The record of that entry
    /// stays, and says who has discarded the others.
    pub(crate) fn apply_discard(&mut self, source: ChangeSource, cutoff: Cutoff) {
        let index = cutoff.index.min(source.index);
        let unix_ms = cutoff.unix_ms.min(source.wall_unix_ms);
        self.discarded.index = self.discarded.index.max(index);
        self.discarded.unix_ms = self.discarded.unix_ms.max(unix_ms);
        self.writes.evict_results_before(self.discarded.index);
        self.raise_spared(Cutoffs::all(index));
        if self.format() >= Format::KEY_HISTORY {
            self.purges_end = source.index.next();
        }
    }

    fn raise_spared(&mut self, cutoffs: Cutoffs) {
        let before = self.spared;
        self.spared = self.cutoffs().max(cutoffs).spared;
        if self.spared.last_changes > before.last_changes {
            self.values.erasures.remove_before(self.spared.last_changes);
            self.pasts.remove_before(self.spared.last_changes);
        }
    }

    /// The deleted keys that have a past, the shortest-lived first.
    pub fn deleted_keys(&self) -> impl Iterator<Item = &Key> {
        self.pasts.deleted_keys()
    }

    /// Skips the keys that were created or deleted since the leader has chosen them.
    pub(crate) fn apply_forget(&mut self, forget: &Forget) {
        let cutoff = self.cutoff().index;
        for key in &forget.keys {
            let last_change = self.get(key).map(|entry| entry.metadata().modify_index);
            match (forget.group, last_change) {
                (KeyGroup::Deleted, None) => drop(self.pasts.remove(key)),
                (KeyGroup::LargeEarlier, Some(last)) => self.pasts.cut(key, cutoff.min(last)),
                (KeyGroup::LargeLast, Some(_)) => self.pasts.cut(key, cutoff),
                _ => {}
            }
        }
    }

    /// Raises the cutoffs for the retention in the entry `at`. The record of that entry stays.
    pub(crate) fn apply_retention(&mut self, at: Index, retention: Retention) {
        let cutoffs = retention.cutoffs().clamped(at);
        self.raise_spared(cutoffs);
        if retention.limit == HistoryLimit::Age && self.format() >= Format::KEY_HISTORY {
            self.writes.evict_results_before(cutoffs.records);
            self.purges_end = at.next();
        }

        let cutoff = Cutoff {
            index: cutoffs.records,
            ..retention.cutoff
        };
        if cutoff.index <= self.cutoff().index {
            return;
        }
        let changes_end = retention
            .changes_end
            .min(cutoff.index)
            .min(self.changes.changes_end);
        self.retention = Some(Retention {
            cutoff,
            changes_end,
            limit: retention.limit,
            spared: None,
        });
    }
}

/// Finds the cutoffs that committed entries are certain to set, without applying them.
#[derive(Debug, Default)]
pub struct PendingCutoff {
    cutoffs: Cutoffs,
    /// A later entry with one of these ids may be a duplicate, or cancelled.
    write_ids: BTreeSet<WriteId>,
    /// A later entry may find the tokens with these names invalid.
    changed_tokens: BTreeSet<PrincipalName>,
}

impl PendingCutoff {
    /// The cutoffs after the entries that were added are at least these.
    pub const fn cutoffs(&self) -> Cutoffs {
        self.cutoffs
    }

    /// Adds the entry `at`. The caller must add all proposals after `state`, in order.
    pub fn add(&mut self, state: &StateView, at: Index, proposal: &Proposal) {
        let Proposal {
            principal, command, ..
        } = proposal;
        let is_first_attempt = match command {
            Command::Idempotent { id, .. } | Command::Cancel { id, .. } => {
                let is_retry = command
                    .timing()
                    .is_some_and(|timing| timing.age_ms.is_some());
                self.write_ids.insert(id.clone())
                    && !is_retry
                    && state
                        .find_write(Owner::from(principal.as_ref()), id)
                        .is_none()
            }
            _ => true,
        };
        let cutoffs = match command.without_write_id() {
            Command::Discard(cutoff) => Cutoffs::all(cutoff.index),
            Command::Retention(retention) => retention.cutoffs(),
            Command::Token(change) => {
                if let Action::Token { name, .. } = token_action(state, change) {
                    self.changed_tokens.extend(name);
                }
                return;
            }
            _ => return,
        };
        let is_allowed = principal.as_ref().is_none_or(|principal| {
            let may_have_changed =
                principal.token != TokenId::ADMIN && self.changed_tokens.contains(&principal.name);
            !may_have_changed && state.denial_reason(principal, command).is_none()
        });
        if is_first_attempt && is_allowed {
            self.cutoffs = self.cutoffs.max(cutoffs.clamped(at));
        }
    }
}

#[cfg(test)]
mod tests {
    use bitacora_types::{Key, Position, Term, Value};

    use super::*;
    use crate::State;
    use crate::command::{Annotation, Outcome, Principal};
    use crate::snapshot::{self, Form};

    fn proposal(command: Command) -> Proposal {
        Proposal {
            wall_unix_ms: 9,
            origin: "a".parse().unwrap(),
            principal: None,
            annotation: Annotation::default(),
            command,
        }
    }

    fn apply(state: &mut State, proposal: Proposal) -> Outcome {
        let at = Position {
            term: Term::new(1),
            index: state.current().next_index(),
        };
        state.apply(at, Some(proposal)).unwrap()
    }

    fn cutoff(index: u64) -> Cutoff {
        Cutoff {
            index: Index::new(index),
            unix_ms: 5,
        }
    }

    fn with_id(command: Command, id: &str) -> Proposal {
        proposal(command.with_write_id(Some(id.parse().unwrap())))
    }

    fn put() -> Command {
        Command::put_all(vec![(Key::new("k").unwrap(), Value::from(1))])
    }

    #[test]
    fn retention_hides_records_but_keeps_watches_and_retries_working() {
        let mut state = State::new();
        let cancel = |id: &str| {
            proposal(Command::Cancel {
                id: id.parse().unwrap(),
                timing: None,
            })
        };
        for proposal in [
            with_id(put(), "first"),
            cancel("a"),
            cancel("b"),
            proposal(put()),
        ] {
            apply(&mut state, proposal);
        }
        let retention = state
            .current()
            .retention(cutoff(3), HistoryLimit::Size, None);
        apply(&mut state, proposal(Command::Retention(retention)));
        let view = state.view();
        assert_eq!(
            (view.records_start().get(), view.history_start().get()),
            (3, 1)
        );
        assert_eq!(
            (view.format(), view.is_history_full()),
            (Format::RETENTION, true)
        );
        assert!(view.has_only_retention(Index::new(4)..view.next_index()));
        assert!(matches!(
            apply(&mut state, with_id(put(), "first")),
            Outcome::Duplicate { .. }
        ));

        let chunks = snapshot::encode(&view, &[], Form::Checkpoint);
        let bytes = chunks.map(Result::unwrap).collect::<Vec<_>>().concat();
        assert_eq!(
            bytes.len() as u64,
            snapshot::encoded_len(&view, &[], Form::Checkpoint)
        );
        let (decoded, _) = snapshot::decode(bytes.as_slice(), snapshot::in_turn).unwrap();
        assert_eq!(
            (decoded.current().cutoff(), decoded.current().hash()),
            (cutoff(3), view.hash())
        );
    }

    #[test]
    fn a_pending_cutoff_is_never_after_the_one_that_applying_sets() {
        let discard = |index| Command::Discard(cutoff(index));
        let unknown = Principal {
            token: TokenId::new(7),
            name: "ana".parse().unwrap(),
        };
        let mut state = State::new();
        apply(&mut state, with_id(put(), "applied"));
        let before = state.view();
        let mut pending = PendingCutoff::default();
        for (proposal, expected) in [
            (with_id(discard(1), "applied"), 0),
            (
                proposal(Command::Cancel {
                    id: "cancelled".parse().unwrap(),
                    timing: None,
                }),
                0,
            ),
            (with_id(discard(2), "cancelled"), 0),
            (
                Proposal {
                    principal: Some(unknown),
                    ..proposal(discard(3))
                },
                0,
            ),
            (with_id(discard(4), "new"), 4),
            (with_id(discard(5), "new"), 4),
            (proposal(discard(99)), 7),
        ] {
            pending.add(&before, state.current().next_index(), &proposal);
            apply(&mut state, proposal);
            assert_eq!(
                [pending.cutoffs(), state.current().cutoffs()],
                [Cutoffs::all(Index::new(expected)); 2]
            );
        }
    }
}
