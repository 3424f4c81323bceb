//! A model of the changes that each key keeps before the complete history
//! (`docs/adr/0056-deleted-keys-and-erased-bytes.md`). Unlike the state, it lists them.

use std::collections::BTreeMap;

use bitacora_state::command::{Cutoffs, Forget, KeyGroup};
use bitacora_state::{Action, HistoryItem, KeyChange, RecordOutcome};
use bitacora_types::{Index, Key};

#[derive(Default)]
struct KeyModel {
    /// The oldest first.
    changes: Vec<Index>,
    is_deleted: bool,
    /// The key has a past until the cutoff of the last changes is after this index.
    past_until: Option<Index>,
}

/// Follows the records of consecutive entries.
#[derive(Default)]
pub struct SparedModel {
    keys: BTreeMap<Key, KeyModel>,
    last_changes: Index,
}

impl SparedModel {
    pub fn apply(&mut self, item: &HistoryItem) {
        if let Some(change) = item.as_change() {
            return self.apply_change(change);
        }
        let raised = match item.header().action {
            Action::Retention {
                spared: Some(spared),
                ..
            } => spared.last_changes,
            Action::Retention { first, .. } | Action::Discard { first, .. } => first,
            _ => return,
        };
        if item.header().outcome == RecordOutcome::Applied {
            self.last_changes = self.last_changes.max(raised.min(item.index()));
        }
    }

    fn apply_change(&mut self, change: &KeyChange) {
        let key = self.keys.entry(change.key.clone()).or_default();
        key.is_deleted = change.after.is_none();
        let created = change.after.as_ref().map(|new| new.metadata().create_index);
        if let Some(old) = &change.before
            && Some(old.metadata().create_index) != created
        {
            if old.metadata().lease.is_none() || key.past_until >= Some(self.last_changes) {
                key.past_until = Some(change.index);
            } else {
                key.changes.clear();
                if key.is_deleted {
                    return;
                }
            }
        }
        key.changes.push(change.index);
    }

    /// `cutoff` is the start of the complete history at that entry.
    pub fn forget(&mut self, forget: &Forget, cutoff: Index) {
        for name in &forget.keys {
            let Some(key) = self.keys.get_mut(name) else {
                continue;
            };
            let start = match (forget.group, key.is_deleted) {
                (KeyGroup::Deleted, true) => {
                    key.changes.clear();
                    key.past_until = None;
                    continue;
                }
                (KeyGroup::LargeEarlier, false) => {
                    key.changes.last().map_or(cutoff, |last| cutoff.min(*last))
                }
                (KeyGroup::LargeLast, false) => cutoff,
                _ => continue,
            };
            key.changes.retain(|index| *index >= start);
            key.past_until = key.past_until.max(start.previous());
        }
    }

    pub fn is_spared(&self, change: &KeyChange, cutoffs: Cutoffs) -> bool {
        let mut changes = self.keys[&change.key].changes.iter().rev();
        match changes.position(|index| *index == change.index) {
            Some(0) => change.index >= cutoffs.spared.last_changes,
            Some(1..10) => change.index >= cutoffs.spared.earlier_changes,
            _ => false,
        }
    }
}
