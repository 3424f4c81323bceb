//! A model of which items the history shows (`docs/adr/0054-each-key-keeps-its-past.md`), from the
//! records that the nodes had in memory.

use std::collections::{BTreeMap, BTreeSet};

use bitacora_state::{Action, HistoryItem, KeyChange, ReadError, RecordOutcome, StateView};
use bitacora_types::{Index, IndexEntry, Key};

use crate::history::read_records;

/// The records as they were applied. One that has left the memory of all nodes at once is unknown.
#[derive(Default)]
pub struct HistoryModel {
    records: BTreeMap<Index, Vec<HistoryItem>>,
}

/// How much a comparison has seen.
#[derive(Default)]
pub struct Compared {
    pub spared_items: usize,
    pub erased_values: usize,
}

impl HistoryModel {
    pub fn observe(&mut self, view: &StateView) {
        let next = self
            .records
            .last_key_value()
            .map_or(Index::default(), |(last, _)| last.next());
        let items = view
            .recent_items(next, 0)
            .or_else(|| view.recent_items(view.applied()?.index, 0));
        for item in items.into_iter().flatten() {
            if item.index() >= next {
                self.records
                    .entry(item.index())
                    .or_default()
                    .push(item.clone());
            }
        }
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

        let mut compared = Compared::default();
        for (index, record) in self.records.range(start..view.next_index()) {
            let expected: Vec<_> = record.iter().filter(|item| is_shown(view, item)).collect();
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
            if *index < view.cutoff().index {
                compared.spared_items += found.len();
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

fn is_shown(view: &StateView, item: &HistoryItem) -> bool {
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
    let Some(KeyChange {
        key,
        after: Some(after),
        ..
    }) = item.as_change()
    else {
        return false;
    };
    let Some(current) = view.get(key).map(IndexEntry::metadata) else {
        return false;
    };
    if current.modify_index == index {
        return index >= cutoffs.spared.last_changes;
    }
    current.create_index <= index
        && current.version < after.metadata().version + 10
        && index >= cutoffs.spared.earlier_changes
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
