//! Which spared changes go when they take too much space
//! (`docs/adr/0054-each-key-keeps-its-past.md`, `docs/adr/0056-deleted-keys-and-erased-bytes.md`).

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;

use bitacora_os::{disk, lock};
use bitacora_state::StateView;
use bitacora_state::command::{Forget, KeyGroup, SparedCutoffs};
use bitacora_types::{Index, Key};
use itertools::Itertools;

use crate::Storage;
use crate::history::before;
use crate::table::Table;
use crate::weight::{KeyWeights, Weight};

/// The spared changes of the keys that exist may take this part of the limit.
pub(crate) const SPARED_DIVISOR: u64 = 2;
/// Those of deleted keys may take this part in addition.
const DELETED_DIVISOR: u64 = 4;
/// A step frees this part of a share more than is needed, because choosing keys reads tables.
const SLACK_DIVISOR: u64 = 16;
/// The keys in one entry have at most about this length.
const FORGET_MAX_BYTES: usize = 1 << 20;

/// What a leader proposes next, to keep the spared changes within their limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SparedStep {
    /// They may be the current ones.
    Raise(SparedCutoffs),
    Forget(Forget),
}

/// One search for the next step.
struct Search<'a> {
    storage: &'a Storage,
    view: &'a StateView,
    should_stop: &'a dyn Fn() -> bool,
    max_bytes: u64,
}

impl Storage {
    /// The next step towards spared changes that have their parts of `max_bytes`. It may read and
    /// rewrite their tables, until `should_stop` returns true. Blocks.
    ///
    /// # Errors
    /// As [`Self::maintain`].
    pub fn spared_step_for_size(
        &self,
        max_bytes: u64,
        view: &StateView,
        should_stop: &dyn Fn() -> bool,
    ) -> io::Result<SparedStep> {
        let search = Search {
            storage: self,
            view,
            should_stop,
            max_bytes,
        };
        let current = self.cutoffs().spared;
        Ok(search.next_step()?.unwrap_or(SparedStep::Raise(current)))
    }

    /// The sparse tables, without those that wait for their removal or their rewrite.
    pub(crate) fn spared_tables(&self) -> Vec<Arc<Table>> {
        let cutoffs = self.cutoffs();
        let version = self.version();
        let tables = version.tables.history.iter();
        tables
            .filter(|table| table.meta.is_sparse() && !table.meta.is_passed_by(cutoffs))
            .filter(|table| table.meta.history.end_index > cutoffs.spared.last_changes.get())
            .cloned()
            .collect()
    }
}

pub(crate) fn total_bytes(tables: &[Arc<Table>]) -> u64 {
    tables.iter().map(|table| table.meta.history_bytes()).sum()
}

fn weight_sum(tables: &[Arc<Table>], part: fn(Weight) -> u64) -> u64 {
    let weights = tables.iter().filter_map(|table| table.weight());
    weights.map(part).sum()
}

/// The first of these keys that together have `wanted_bytes`, as far as they fit into one entry.
fn take_keys<'a>(
    group: KeyGroup,
    keys: impl Iterator<Item = (&'a Key, u64)>,
    mut wanted_bytes: u64,
) -> Option<SparedStep> {
    let mut taken = Vec::new();
    let mut key_bytes = 0;
    for (key, bytes) in keys.take(Forget::KEYS_MAX) {
        if wanted_bytes == 0 || key_bytes >= FORGET_MAX_BYTES {
            break;
        }
        wanted_bytes = wanted_bytes.saturating_sub(bytes);
        key_bytes += key.as_bytes().len();
        taken.push(key.clone());
    }
    (!taken.is_empty()).then_some(SparedStep::Forget(Forget { group, keys: taken }))
}

impl Search<'_> {
    const fn share_bytes(&self) -> u64 {
        self.max_bytes / SPARED_DIVISOR
    }

    /// `None` if nothing must go, or if that cannot be told now.
    fn next_step(&self) -> io::Result<Option<SparedStep>> {
        if total_bytes(&self.storage.spared_tables()) <= self.share_bytes() {
            return Ok(None);
        }
        let Some(tables) = self.weighed_tables()? else {
            return Ok(None);
        };
        if let Some(step) = self.forget_deleted(&tables)? {
            return Ok(Some(step));
        }
        if let Some(step) = self.forget_large(&tables)? {
            return Ok(Some(step));
        }
        // The searches may have rewritten tables.
        match self.weighed_tables()? {
            Some(tables) => Ok(Some(SparedStep::Raise(self.raised_cutoffs(&tables)?))),
            None => Ok(None),
        }
    }

    /// The spared tables, of which all intact ones have a weight.
    fn weighed_tables(&self) -> io::Result<Option<Vec<Arc<Table>>>> {
        loop {
            let tables = self.storage.spared_tables();
            let is_new = |table: &&Arc<Table>| table.weight().is_none() && !table.is_damaged();
            let Some(table) = tables.iter().find(is_new) else {
                return Ok(Some(tables));
            };
            if self.sweep(table)?.is_none() {
                return Ok(None);
            }
        }
    }

    /// Weighs a table, and removes its garbage if there is space for that. `None` if the search must
    /// end, or the table is gone.
    fn sweep(&self, table: &Arc<Table>) -> io::Result<Option<KeyWeights>> {
        let storage = self.storage;
        let writer = &mut lock(&storage.writer);
        let Some(durable) = storage.snapshot() else {
            return Ok(None);
        };
        // The tables may be newer than the view.
        let is_known = table.meta.history.end_index <= self.view.next_index().get();
        if (self.should_stop)() || !is_known || !durable.tables.contains(table) {
            return Ok(None);
        }
        let rule = self.view.history_rule().raised_to(storage.cutoffs());
        let keys = table.weigh(rule, &durable.tables.values);
        match storage.with_sweep(|| storage.drop_garbage(writer, &durable, rule, table)) {
            Err(error) if disk::is_full(&error) => {}
            swept => swept?,
        }
        Ok(Some(keys))
    }

    /// Reads again the tables that have such a part. A table that is gone counts as empty.
    fn weigh_keys(&self, tables: &[Arc<Table>], part: fn(Weight) -> u64) -> io::Result<KeyWeights> {
        let mut sums = KeyWeights::new();
        for table in tables {
            if table.weight().map_or(0, part) == 0 {
                continue;
            }
            for (key, bytes) in self.sweep(table)?.unwrap_or_default() {
                *sums.entry(key).or_default() += bytes;
            }
        }
        Ok(sums)
    }

    fn forget_deleted(&self, tables: &[Arc<Table>]) -> io::Result<Option<SparedStep>> {
        let share_bytes = self.max_bytes / DELETED_DIVISOR;
        let part = |weight: Weight| weight.deleted;
        if weight_sum(tables, part) <= share_bytes {
            return Ok(None);
        }
        let sums = self.weigh_keys(tables, part)?;
        let with_bytes = |key| Some((key, *sums.get(&(KeyGroup::Deleted, Key::clone(key)))?));
        let keys = self
            .view
            .deleted_keys()
            .filter_map(with_bytes)
            .collect_vec();
        let bytes: u64 = keys.iter().map(|(_, bytes)| bytes).sum();
        let wanted_bytes = bytes.saturating_sub(share_bytes - share_bytes / SLACK_DIVISOR);
        Ok(take_keys(KeyGroup::Deleted, keys.into_iter(), wanted_bytes))
    }

    fn excess_bytes(&self, tables: &[Arc<Table>]) -> u64 {
        let live_bytes: u64 = tables.iter().map(|table| table.live_bytes()).sum();
        live_bytes.saturating_sub(self.share_bytes())
    }

    /// Large changes give way while they take more than half of the share: first the earlier ones.
    fn forget_large(&self, tables: &[Arc<Table>]) -> io::Result<Option<SparedStep>> {
        let part = |weight: Weight| weight.large;
        let wanted_bytes = || {
            let beyond_half = weight_sum(tables, part).saturating_sub(self.share_bytes() / 2);
            match self.excess_bytes(tables) {
                0 => 0,
                excess => beyond_half.min(excess + self.share_bytes() / SLACK_DIVISOR),
            }
        };
        if wanted_bytes() == 0 {
            return Ok(None);
        }
        let sums = self.weigh_keys(tables, part)?;
        let largest_of = |group| {
            let of_group = sums.iter().filter(|((other, _), _)| *other == group);
            let keys = of_group.map(|((_, key), bytes)| (key, *bytes));
            let largest_first = keys.sorted_by_key(|(_, bytes)| Reverse(*bytes));
            take_keys(group, largest_first, wanted_bytes())
        };
        Ok(largest_of(KeyGroup::LargeEarlier).or_else(|| largest_of(KeyGroup::LargeLast)))
    }

    /// What a table loses with its earlier changes is known only after its rewrite, so a step
    /// assumes that it is everything.
    fn raised_cutoffs(&self, tables: &[Arc<Table>]) -> io::Result<SparedCutoffs> {
        let current = self.storage.cutoffs().spared;
        let mut excess_bytes = self.excess_bytes(tables);
        let mut cutoffs = current;
        for table in tables {
            let end = Index::new(table.meta.history.end_index);
            if excess_bytes > 0 && end > current.earlier_changes {
                excess_bytes = excess_bytes.saturating_sub(table.live_bytes());
                cutoffs.earlier_changes = end;
            }
        }
        if excess_bytes > 0
            && let Some(last_changes) = self.last_changes_cutoff(current)?
        {
            cutoffs.last_changes = last_changes;
        }
        Ok(cutoffs)
    }

    /// Last changes go only if they exceed the share without their garbage. They have one item for
    /// each key, so sweeping their tables is about as much work as a checkpoint.
    fn last_changes_cutoff(&self, current: SparedCutoffs) -> io::Result<Option<Index>> {
        let last_before = |end| {
            let durable = self.storage.snapshot()?;
            let table = before(&durable.tables.history, end).last()?;
            let is_spared = table.meta.history.end_index > current.last_changes.get();
            (is_spared && table.meta.is_sparse()).then(|| table.clone())
        };
        let mut end = current.earlier_changes;
        let mut kept_bytes = 0;
        while let Some(table) = last_before(end) {
            if !table.is_damaged() && self.sweep(&table)?.is_none() {
                break;
            }
            kept_bytes += table.live_bytes();
            if kept_bytes > self.share_bytes() {
                return Ok(Some(Index::new(table.meta.history.end_index)));
            }
            end = Index::new(table.meta.history.start_index);
        }
        Ok(None)
    }
}
