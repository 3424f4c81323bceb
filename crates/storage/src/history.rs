//! Makes the history tables follow the cutoff, and says where a limit of their size would cut them
//! (`docs/adr/0043-only-an-entry-removes-history.md`).

use std::io;
use std::ops::Range;
use std::slice;
use std::sync::Arc;

use bitacora_state::command::Cutoff;
use bitacora_types::Index;

use crate::Storage;
use crate::collector::{Collector, SMALL_TABLES_MAX};
use crate::directory::FileKind;
use crate::manifest::TableMeta;
use crate::records::HistoryWriter;
use crate::snapshot::Snapshot;
use crate::table::Table;
use crate::version::TableSet;

/// The tables that have only records before the cutoff.
pub(crate) fn prunable(tables: &[Arc<Table>], cutoff: Index) -> &[Arc<Table>] {
    let count = tables.partition_point(|table| table.meta.history.end_index <= cutoff.get());
    let (before_cutoff, _) = tables.split_at(count);
    before_cutoff
}

/// The oldest table, if it is intact and has records from both sides of the cutoff.
pub(crate) fn straddling(tables: &[Arc<Table>], cutoff: Index) -> Option<&[Arc<Table>]> {
    let oldest = tables.first()?;
    let history = &oldest.meta.history;
    let straddles = history.start_index < cutoff.get() && cutoff.get() < history.end_index;
    (straddles && !oldest.is_damaged()).then_some(slice::from_ref(oldest))
}

/// The tables to rewrite as one: a single table of 0.2.0, or else intact neighbours that are small
/// together.
pub(crate) fn mergeable(tables: &[Arc<Table>], table_bytes: u64) -> Option<&[Arc<Table>]> {
    if let Some(outdated) = tables.iter().find(|table| is_outdated(table)) {
        return Some(slice::from_ref(outdated));
    }
    tables.windows(SMALL_TABLES_MAX).find(|neighbours| {
        let bytes: u64 = neighbours
            .iter()
            .map(|table| table.meta.raw_bytes + table.meta.history.replaced_bytes)
            .sum();
        bytes <= table_bytes / 4 && !neighbours.iter().any(|table| table.is_damaged())
    })
}

/// Whether the table is from 0.2.0, which did not record its extremes, and can be rewritten.
fn is_outdated(table: &Table) -> bool {
    table.meta.history.extremes.is_none() && !table.is_damaged()
}

fn latest_unix_ms(table: &TableMeta) -> u64 {
    table
        .history
        .extremes
        .map_or(table.history.last_unix_ms, |known| known.latest_unix_ms)
}

impl Storage {
    /// The latest cutoff at the end of a durable table that leaves at least `max_bytes` of history.
    /// `None` if there is none, or while a table of 0.2.0 waits for its rewrite.
    ///
    /// `recent_unix_ms` is a period that ends now. Its largest record does not count.
    pub fn cutoff_for_size(&self, max_bytes: u64, recent_unix_ms: &Range<u64>) -> Option<Cutoff> {
        let durable_end = self.snapshot()?.tables.end.sequence;
        let version = self.version();
        let all = &version.tables.history;
        let (_, kept) = all.split_at(prunable(all, self.cutoff()).len());
        if kept.iter().any(|table| is_outdated(table)) {
            return None;
        }

        let tables: Vec<_> = kept.iter().map(|table| &table.meta).collect();
        let surplus = count_surplus(&tables, max_bytes, recent_unix_ms.start);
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

    /// Removes the tables before the cutoff.
    pub(crate) fn prune(&self, writer: &mut Collector, durable: &Snapshot) -> io::Result<()> {
        let version = self.version();
        let Some(last) = prunable(&version.tables.history, self.cutoff()).last() else {
            return Ok(());
        };
        let span = 0..last.meta.end;
        drop(version);
        let remove = |tables: &mut TableSet| tables.replace(FileKind::History, &span, None);
        self.commit(writer, durable.checkpoint.clone(), remove)?;
        Ok(())
    }

    /// Like [`Self::prune`], before the first checkpoint.
    pub(crate) fn prune_in_memory(&self) {
        let cutoff = self.cutoff();
        if !prunable(&self.version().tables.history, cutoff).is_empty() {
            self.edit(|tables| {
                let count = prunable(&tables.history, cutoff).len();
                tables.history.drain(..count);
            });
        }
    }

    /// Replaces the neighbouring durable tables `old` by one table with their records from the
    /// entry `first` on, of which there must be some. If a table turns out to be damaged, it is
    /// marked for repair and nothing is replaced.
    pub(crate) fn rewrite_history(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        old: &[Arc<Table>],
        first: Index,
    ) -> io::Result<()> {
        debug_assert!(
            first <= self.cutoff(),
            "history is removed only before the cutoff"
        );
        debug_assert!(
            old.is_sorted_by(|table, next| table.meta.end == next.meta.start),
            "the durable history has no gaps"
        );
        let (Some(oldest), Some(newest)) = (old.first(), old.last()) else {
            return Ok(());
        };
        let mut start = oldest.meta.history_start();
        let mut items = old
            .iter()
            .flat_map(|table| table.items(table.meta.start))
            .peekable();
        while let Some(Ok(item)) =
            items.next_if(|read| matches!(read, Ok(item) if item.index() < first))
        {
            start.skip(&item);
        }

        let mut out = HistoryWriter::create(&self.dir, start, &durable.tables.values)?;
        for item in items {
            // The failed read has marked the table as damaged.
            let Ok(item) = item else { return Ok(()) };
            out.add(&item)?;
        }
        let new = out.finish()?.table;

        let span = oldest.meta.start..newest.meta.end;
        let replace = |tables: &mut TableSet| tables.replace(FileKind::History, &span, Some(&new));
        self.commit(writer, durable.checkpoint.clone(), replace)?;
        Ok(())
    }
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
