//! Where a limit of its size would cut the history (`docs/adr/0043-only-an-entry-removes-history.md`,
//! `docs/adr/0054-each-key-keeps-its-past.md`).

use std::io;
use std::ops::Range;

use bitacora_os::{disk, lock};
use bitacora_state::StateView;
use bitacora_state::command::{Cutoff, SparedCutoffs};
use bitacora_types::Index;

use crate::Storage;
use crate::history::{before, is_outdated};
use crate::manifest::TableMeta;
use crate::snapshot::Snapshot;

/// The spared changes may take this part of the limit.
const SPARED_DIVISOR: u64 = 2;

impl Storage {
    /// The latest cutoff at the end of a durable table that leaves at least `max_bytes` of history,
    /// with the spared changes. `None` if there is none, or while a table of 0.2.0 waits for its
    /// rewrite.
    ///
    /// `recent_unix_ms` is a period that ends now. Its largest record does not count.
    pub fn cutoff_for_size(&self, max_bytes: u64, recent_unix_ms: &Range<u64>) -> Option<Cutoff> {
        let durable_end = self.snapshot()?.tables.end.sequence;
        let version = self.version();
        let all = &version.tables.history;
        let (_, kept) = all.split_at(before(all, self.cutoffs().records).len());
        if kept.iter().any(|table| is_outdated(table)) {
            return None;
        }

        let spared_bytes = total_bytes(&self.spared_tables()).min(max_bytes / SPARED_DIVISOR);
        let tables: Vec<_> = kept.iter().map(|table| &table.meta).collect();
        let surplus = count_surplus(&tables, max_bytes - spared_bytes, recent_unix_ms.start);
        let removed = tables
            .into_iter()
            .take(surplus)
            .filter(|table| table.end <= durable_end);
        let end_index = removed.clone().map(|table| table.history.end_index).max()?;

        let times = removed.flat_map(|table| {
            [
                table.history.first_unix_ms,
                table.history.last_unix_ms,
                latest_unix_ms(table),
            ]
        });
        // A time in the future is from a wrong clock.
        let latest = times.filter(|unix_ms| *unix_ms < recent_unix_ms.end).max();
        Some(Cutoff {
            index: Index::new(end_index),
            // The time of a cutoff is just after that of the removed records.
            unix_ms: latest.map_or(0, |unix_ms| unix_ms + 1),
        })
    }

    /// The next step towards cutoffs with which the spared changes have their part of `max_bytes`.
    /// What a table loses with its earlier changes is known only after its rewrite, so a step
    /// assumes that it is everything.
    ///
    /// Last changes go only if they exceed that part without their garbage, so this may rewrite
    /// their tables, until `should_stop` returns true. They have one item for each key, which makes
    /// that about as much work as a checkpoint. Blocks.
    ///
    /// # Errors
    /// As [`Self::maintain`].
    pub fn spared_cutoffs_for_size(
        &self,
        max_bytes: u64,
        view: &StateView,
        should_stop: impl Fn() -> bool,
    ) -> io::Result<SparedCutoffs> {
        let share_bytes = max_bytes / SPARED_DIVISOR;
        let current = self.cutoffs().spared;
        let tables = self.spared_tables();
        let mut excess_bytes = total_bytes(&tables).saturating_sub(share_bytes);

        let mut cutoffs = current;
        let has_earlier_changes =
            |table: &&TableMeta| table.history.end_index > current.earlier_changes.get();
        for table in tables.iter().filter(has_earlier_changes) {
            if excess_bytes == 0 {
                break;
            }
            excess_bytes = excess_bytes.saturating_sub(table.history_bytes());
            cutoffs.earlier_changes = Index::new(table.history.end_index);
        }
        if excess_bytes == 0 {
            return Ok(cutoffs);
        }

        let mut end = current.earlier_changes;
        let mut kept_bytes = 0;
        while !should_stop() {
            let Some(table) = self.sweep_table_before(end, view)? else {
                break;
            };
            kept_bytes += table.history_bytes();
            if kept_bytes > share_bytes {
                cutoffs.last_changes = Index::new(table.history.end_index);
                break;
            }
            end = Index::new(table.history.start_index);
        }
        Ok(cutoffs)
    }

    /// Removes the garbage of the last table before `end`, and returns what remains of it. `None`
    /// if there is none with spared changes, or it cannot be rewritten now.
    fn sweep_table_before(&self, end: Index, view: &StateView) -> io::Result<Option<TableMeta>> {
        let rule = view.history_rule().raised_to(self.cutoffs());
        let find = |durable: &Snapshot| {
            let table = before(&durable.tables.history, end).last()?;
            let is_spared = table.meta.history.end_index > rule.cutoffs.spared.last_changes.get();
            (is_spared && table.meta.is_sparse()).then(|| table.clone())
        };

        let writer = &mut lock(&self.writer);
        // The tables may be newer than the view.
        if end > view.next_index() {
            return Ok(None);
        }
        let Some(durable) = self.snapshot() else {
            return Ok(None);
        };
        let Some(table) = find(&durable) else {
            return Ok(None);
        };
        if !table.is_damaged() {
            match self.with_sweep(|| self.sweep_history(writer, &durable, rule, &table)) {
                Err(error) if disk::is_full(&error) => return Ok(None),
                swept => swept?,
            }
        }
        let swept = self.snapshot().and_then(|durable| find(&durable));
        Ok(swept.map(|table| table.meta))
    }

    /// The sparse tables, without those that wait for their removal or their rewrite.
    fn spared_tables(&self) -> Vec<TableMeta> {
        let cutoffs = self.cutoffs();
        let version = self.version();
        let tables = version.tables.history.iter().map(|table| table.meta);
        tables
            .filter(|table| table.is_sparse() && !table.is_passed_by(cutoffs))
            .filter(|table| table.history.end_index > cutoffs.spared.last_changes.get())
            .collect()
    }
}

fn total_bytes(tables: &[TableMeta]) -> u64 {
    tables.iter().map(TableMeta::history_bytes).sum()
}

fn latest_unix_ms(table: &TableMeta) -> u64 {
    table
        .history
        .extremes
        .map_or(table.history.last_unix_ms, |known| known.latest_unix_ms)
}

/// How many of the oldest tables are not needed for a history of `max_bytes`.
fn count_surplus(tables: &[&TableMeta], max_bytes: u64, recent_unix_ms: u64) -> usize {
    let first_recent = tables
        .iter()
        .position(|table| latest_unix_ms(table) >= recent_unix_ms);
    let mut bytes = 0;
    let mut largest_record_bytes = 0;
    for (position, table) in tables.iter().enumerate().rev() {
        bytes += table.history_bytes();
        if first_recent.is_some_and(|first| first <= position) {
            let largest_in_table = table
                .history
                .extremes
                .map_or(0, |known| known.largest_record_bytes);
            largest_record_bytes = largest_in_table.max(largest_record_bytes);
        }
        if bytes.saturating_sub(largest_record_bytes) >= max_bytes {
            return position;
        }
    }
    0
}
