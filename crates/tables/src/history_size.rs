//! Where a limit of its size would cut the history (`docs/adr/0043-only-an-entry-removes-history.md`,
//! `docs/adr/0054-each-key-keeps-its-past.md`).

use std::ops::Range;

use bitacora_state::command::{Cutoff, SparedCutoffs};
use bitacora_types::Index;

use crate::Storage;
use crate::history::{before, is_outdated};
use crate::manifest::TableMeta;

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
    /// assumes that it is everything, and never removes too much.
    pub fn spared_cutoffs_for_size(&self, max_bytes: u64) -> SparedCutoffs {
        let mut cutoffs = self.cutoffs().spared;
        let tables = self.spared_tables();
        let mut excess_bytes = total_bytes(&tables).saturating_sub(max_bytes / SPARED_DIVISOR);
        let is_passed =
            |table: &&TableMeta| table.history.end_index <= cutoffs.earlier_changes.get();
        let (only_last, with_earlier): (Vec<&TableMeta>, Vec<&TableMeta>) =
            tables.iter().partition(is_passed);

        for (tables, cutoff) in [
            (with_earlier, &mut cutoffs.earlier_changes),
            (only_last, &mut cutoffs.last_changes),
        ] {
            for table in tables {
                if excess_bytes == 0 {
                    break;
                }
                excess_bytes = excess_bytes.saturating_sub(table.history_bytes());
                *cutoff = Index::new(table.history.end_index);
            }
        }
        cutoffs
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
