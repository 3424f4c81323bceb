//! A model of which items the history shows (`docs/adr/0054-each-key-keeps-its-past.md`), from the
//! records that the nodes had in memory.

use std::collections::{BTreeMap, BTreeSet};

use bitacora_consensus::archive::{decode_entry, read_entries};
use bitacora_consensus::raft::Raft;
use bitacora_state::command::{Command, Forget};
use bitacora_state::{Action, EntryContent, HistoryItem, ReadError, RecordOutcome, StateView};
use bitacora_types::{Index, IndexEntry, Key};

use crate::history::read_records;
use crate::spared_model::SparedModel;

/// The records as they were applied. One that has left the memory of all nodes at once is unknown.
#[derive(Default)]
pub struct HistoryModel {
    records: BTreeMap<Index, Vec<HistoryItem>>,
    /// The keys that these entries have named, which their records do not.
    forgotten: BTreeMap<Index, Forget>,
}

/// How much a comparison has seen.
#[derive(Default)]
pub struct Compared {
    pub spared_items: usize,
    pub spared_deletes: usize,
    pub erased_values: usize,
}

impl HistoryModel {
    pub fn observe(&mut self, raft: &Raft) {
        let view = raft.view();
        let next = self
            .records
            .last_key_value()
            .map_or(Index::default(), |(last, _)| last.next());
        let items = view
            .recent_items(next, 0)
            .or_else(|| view.recent_items(view.applied()?.index, 0));
        for item in items.into_iter().flatten() {
            let index = item.index();
            if index < next {
                continue;
            }
            if matches!(item.header().action, Action::Retention { .. }) {
                match read_command(raft, index) {
                    Some(Command::Forget(forget)) => _ = self.forgotten.insert(index, forget),
                    Some(_) => {}
                    None => continue,
                }
            }
            self.records.entry(index).or_default().push(item.clone());
        }
    }

    /// Follows the entries before `end`, as far back as all are known. Also returns the first one.
    fn spared_before(&self, end: Index) -> (SparedModel, Index) {
        let mut first = end;
        while let Some(earlier) = first.previous()
            && self.records.contains_key(&earlier)
        {
            first = earlier;
        }
        let mut spared = SparedModel::default();
        for item in self.records.range(first..end).flat_map(|(_, items)| items) {
            spared.apply(item);
            if let Action::Retention { first: cutoff, .. } = item.header().action
                && let Some(forget) = self.forgotten.get(&item.index())
            {
                spared.forget(forget, cutoff);
            }
        }
        (spared, first)
    }

    /// Checks that a blocking view shows exactly the known items that the rule gives, from the entry
    /// `start` on, and no erased value.
    pub fn compare(&self, view: &StateView, start: Index) -> Result<Compared, String> {
        let page = read_records(view, start).map_err(|error| error.to_string())?;
        let mut shown = BTreeMap::<_, Vec<_>>::new();
        for item in &page.items {
            shown.entry(item.index()).or_default().push(item);
        }
        let erasures = self.erasures(view.next_index());
        let (spared, known_from) = self.spared_before(view.next_index());
        let is_shown = |item: &&HistoryItem| {
            if item.index() < known_from {
                // Unknown entries may have changed its key.
                return view.history_rule().shows(item);
            }
            is_shown(view, &spared, item)
        };

        let mut compared = Compared::default();
        for (index, record) in self.records.range(start..view.next_index()) {
            let expected: Vec<_> = record.iter().filter(is_shown).collect();
            let found = shown.remove(index).unwrap_or_default();
            let keys = |items: &[&HistoryItem]| {
                Vec::from_iter(items.iter().map(|item| item.key().cloned()))
            };
            if keys(&found) != keys(&expected) {
                return Err(format!(
                    "record {index} has {found:?}, but the rule gives {expected:?}"
                ));
            }
            if found.is_empty() {
                continue;
            }
            let extras = page.extras.get(index).cloned().unwrap_or_default();
            let is_partial = expected.len() < record.len();
            if extras.message != record[0].header().message || extras.is_partial != is_partial {
                return Err(format!("record {index} has {extras:?}, but was {record:?}"));
            }
            if (known_from..view.cutoff().index).contains(index) {
                compared.spared_items += found.len();
                let changes = found.iter().filter_map(|item| item.as_change());
                compared.spared_deletes += changes.filter(|change| change.after.is_none()).count();
            }
            for (found, expected) in found.into_iter().zip(expected) {
                compared.erased_values += compare_item(view, found, expected, &erasures)?;
            }
        }
        Ok(compared)
    }

    /// The keys and the indexes of the erasures before the entry `end`.
    fn erasures(&self, end: Index) -> BTreeSet<(Key, Index)> {
        let items = self.records.range(..end).flat_map(|(_, record)| record);
        items
            .filter(|item| matches!(item.header().action, Action::Erase { .. }) && is_applied(item))
            .map(|item| (item.key().unwrap().clone(), item.index()))
            .collect()
    }
}

fn is_applied(item: &HistoryItem) -> bool {
    item.header().outcome == RecordOutcome::Applied
}

fn read_command(raft: &Raft, index: Index) -> Option<Command> {
    let bytes = read_entries(raft, index..index.next(), 0).ok()?.pop()?;
    match decode_entry(bytes).ok()?.1 {
        EntryContent::Proposal(proposal) => Some(proposal.command),
        EntryContent::Event { .. } => None,
    }
}

fn is_shown(view: &StateView, spared: &SparedModel, item: &HistoryItem) -> bool {
    let cutoffs = view.cutoffs();
    let index = item.index();
    let is_purge = matches!(
        item.header().action,
        Action::Erase { .. } | Action::Discard { .. }
    );
    if index >= cutoffs.records
        || (is_purge && is_applied(item) && index >= cutoffs.spared.last_changes)
    {
        return true;
    }
    item.as_change()
        .is_some_and(|change| spared.is_spared(change, cutoffs))
}

/// Returns how many of its values are erased.
fn compare_item(
    view: &StateView,
    found: &HistoryItem,
    expected: &HistoryItem,
    erasures: &BTreeSet<(Key, Index)>,
) -> Result<usize, String> {
    let header = |item: &HistoryItem| {
        let mut header = item.header().as_ref().clone();
        header.message = None;
        header.record = None;
        header
    };
    let differs = || format!("an item is {found:?}, and not {expected:?}");
    if header(found) != header(expected) {
        return Err(differs());
    }
    let (Some(found), Some(expected)) = (found.as_change(), expected.as_change()) else {
        return Ok(0);
    };

    let key = &found.key;
    let later = (key.clone(), found.index)..(key.clone(), view.next_index());
    let is_replaced_before_erasure = erasures.range(later).next().is_some();
    let mut erased_values = 0;
    for (entry, original, must_be_erased) in [
        (&found.before, &expected.before, is_replaced_before_erasure),
        (&found.after, &expected.after, false),
    ] {
        if entry.as_ref().map(IndexEntry::metadata) != original.as_ref().map(IndexEntry::metadata) {
            return Err(differs());
        }
        let (Some(entry), Some(original)) = (entry, original) else {
            continue;
        };
        match view.values().load(key, entry) {
            Ok(_) if must_be_erased => return Err(format!("{found:?} shows an erased value")),
            // The digest covers the value, but not its id, which a restore changes.
            Ok(_) if entry.digest() == original.digest() => {}
            Ok(_) => return Err(differs()),
            Err(ReadError::Erased { .. }) if view.erasures().any(|(erased, _)| erased == key) => {
                erased_values += 1;
            }
            Err(error) => return Err(format!("{found:?} is not readable: {error}")),
        }
    }
    Ok(erased_values)
}
