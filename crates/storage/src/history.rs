//! Makes the history tables follow the cutoff, and says where a limit of their size would cut them
//! (`docs/adr/0043-only-an-entry-removes-history.md`).

use std::io;
use std::ops::Range;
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
    tables
        .split_at(tables.partition_point(|it| it.meta.history.end_index <= cutoff.get()))
        .0
}

/// The oldest table, if it has records from both sides of the cutoff.
pub(crate) fn straddling(tables: &[Arc<Table>], cutoff: Index) -> Option<&[Arc<Table>]> {
    let straddles = |table: &Arc<Table>| {
        let history = &table.meta.history;
        history.start_index < cutoff.get()
            && cutoff.get() < history.end_index
            && !table.is_damaged()
    };
    tables
        .get(..1)
        .filter(|oldest| oldest.iter().all(straddles))
}

/// A table of 0.2.0, or else neighbours that are small together.
pub(crate) fn mergeable(tables: &[Arc<Table>], table_bytes: u64) -> Option<&[Arc<Table>]> {
    let are_small = |run: &&[Arc<Table>]| {
        let bytes = run
            .iter()
            .map(|it| it.meta.raw_bytes + it.meta.history.replaced_bytes);
        bytes.sum::<u64>() <= table_bytes / 4 && !run.iter().any(|table| table.is_damaged())
    };
    let outdated = tables
        .windows(1)
        .find(|one| one.iter().all(|table| is_outdated(table)));
    outdated.or_else(|| tables.windows(SMALL_TABLES_MAX).find(are_small))
}

/// Whether a rewrite would add what 0.2.0 has not recorded about it.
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
    /// Where the history could begin and still take `max_bytes`, if that is after a durable table. `recent_unix_ms`
    /// are the times up to now whose largest record does not count.
    pub fn cutoff_for_size(&self, max_bytes: u64, recent_unix_ms: &Range<u64>) -> Option<Cutoff> {
        let durable_end = self.snapshot()?.tables.end.sequence;
        let version = self.version();
        let all = &version.tables.history;
        let tables = all.split_at(prunable(all, self.cutoff()).len()).1;
        if tables.iter().any(|table| is_outdated(table)) {
            return None;
        }
        let tables: Vec<_> = tables.iter().map(|table| &table.meta).collect();
        let surplus = count_surplus(&tables, max_bytes, recent_unix_ms.start);
        let removed = tables
            .into_iter()
            .take(surplus)
            .filter(|table| table.end <= durable_end);
        let times = removed.clone().flat_map(|table| {
            [
                table.history.first_unix_ms,
                table.history.last_unix_ms,
                latest_unix_ms(table),
            ]
        });
        // A time in the future is from a wrong clock.
        let latest = times.filter(|unix_ms| *unix_ms < recent_unix_ms.end).max();
        Some(Cutoff {
            index: Index::new(removed.map(|table| table.history.end_index).max()?),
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
        self.commit(writer, durable.checkpoint.clone(), remove)
            .map(drop)
    }

    /// Like [`Self::prune`], before the first checkpoint.
    pub(crate) fn prune_in_memory(&self) {
        let cutoff = self.cutoff();
        if !prunable(&self.version().tables.history, cutoff).is_empty() {
            self.edit(|tables| {
                tables
                    .history
                    .drain(..prunable(&tables.history, cutoff).len());
            });
        }
    }

    /// Replaces durable neighbours by one table with their records from the entry `first` on, of which
    /// there must be some. Does nothing but mark a table that turns out to be damaged.
    pub(crate) fn rewrite_history(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        old: &[Arc<Table>],
        first: Index,
    ) -> io::Result<()> {
        let Some((oldest, newest)) = old.first().zip(old.last()) else {
            return Ok(());
        };
        let mut start = oldest.meta.history_start();
        let mut items = old
            .iter()
            .flat_map(|table| table.items(table.meta.start))
            .peekable();
        while let Some(Ok(item)) =
            items.next_if(|it| it.as_ref().is_ok_and(|it| it.index() < first))
        {
            start.skip(&item);
        }
        let mut out = HistoryWriter::create(&self.dir, start, &durable.tables.values)?;
        for item in items {
            let Ok(item) = item else { return Ok(()) };
            out.add(&item)?;
        }
        let (new, _) = out.finish()?;
        let span = oldest.meta.start..newest.meta.end;
        let replace = |tables: &mut TableSet| tables.replace(FileKind::History, &span, Some(&new));
        self.commit(writer, durable.checkpoint.clone(), replace)
            .map(drop)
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
            let own = table
                .history
                .extremes
                .map_or(0, |known| known.largest_record_bytes);
            largest_record_bytes = own.max(largest_record_bytes);
        }
        if bytes.saturating_sub(largest_record_bytes) >= max_bytes {
            return position;
        }
    }
    0
}
