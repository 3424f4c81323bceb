//! Where a limit of its size would cut the history (`docs/adr/0043-only-an-entry-removes-history.md`).

use std::ops::Range;

use bitacora_state::command::Cutoff;
use bitacora_types::Index;

use crate::Storage;
use crate::history::{before, is_outdated};
use crate::manifest::TableMeta;
use crate::spared_size::{SPARED_DIVISOR, total_bytes};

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
