//! Makes the history tables follow the rule of the state (`docs/adr/0054-each-key-keeps-its-past.md`).

use std::cell::Cell;
use std::io;
use std::slice;
use std::sync::Arc;

use bitacora_state::command::Cutoffs;
use bitacora_state::{HistoryRule, HistoryStart, KeyIndex, NumberedItem, ReadError, StateView};
use bitacora_types::Index;

use crate::Storage;
use crate::collector::{Collector, SMALL_TABLES_MAX};
use crate::directory::FileKind;
use crate::manifest::{Sparse, TableMeta};
use crate::records::HistoryWriter;
use crate::snapshot::Snapshot;
use crate::table::Table;
use crate::version::TableSet;

/// The tables that have only records before the cutoff.
pub(crate) fn before(tables: &[Arc<Table>], cutoff: Index) -> &[Arc<Table>] {
    let count = tables.partition_point(|table| table.meta.history.end_index <= cutoff.get());
    let (before_cutoff, _) = tables.split_at(count);
    before_cutoff
}

/// The oldest intact table that a cutoff has passed since it was written.
pub(crate) fn thinnable(tables: &[Arc<Table>], cutoffs: Cutoffs) -> Option<&Arc<Table>> {
    before(tables, cutoffs.records)
        .iter()
        .find(|table| table.meta.is_passed_by(cutoffs) && !table.is_damaged())
}

/// An intact table that has records from both sides of a cutoff, and may keep only some of them.
pub(crate) fn straddling(tables: &[Arc<Table>], cutoffs: Cutoffs) -> Option<&Arc<Table>> {
    tables.iter().find(|table| {
        let cutoff = if table.meta.is_sparse() {
            cutoffs.spared.last_changes
        } else {
            cutoffs.records
        };
        table.meta.straddles(cutoff) && !table.is_damaged()
    })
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
pub(crate) fn is_outdated(table: &Table) -> bool {
    table.meta.history.extremes.is_none() && !table.is_damaged()
}

/// The index after the last sparse table. A committed cutoff has reached it.
pub(crate) fn sparse_end(tables: &[Arc<Table>]) -> Index {
    let last = tables.iter().rfind(|table| table.meta.is_sparse());
    Index::new(last.map_or(0, |table| table.meta.history.end_index))
}

/// Where new history tables go, and what is known about their items.
pub(crate) struct Replacement<'a> {
    pub(crate) start: HistoryStart,
    /// The next table begins here.
    pub(crate) end: HistoryStart,
    /// The items before `cutoffs.records` are spared ones.
    pub(crate) cutoffs: Cutoffs,
    /// No table precedes them, so they may begin later.
    pub(crate) is_oldest: bool,
    /// See [`TableMeta::purged_before`].
    pub(crate) purged_before: Index,
    /// The index after the last change before the complete history, or a later one. It is read
    /// when that begins.
    pub(crate) changes_end: &'a Cell<Index>,
}

impl Storage {
    /// Removes the tables before all cutoffs.
    pub(crate) fn prune(&self, writer: &mut Collector, durable: &Snapshot) -> io::Result<()> {
        let version = self.version();
        let cutoff = self.cutoffs().spared.last_changes;
        let Some(last) = before(&version.tables.history, cutoff).last() else {
            return Ok(());
        };
        let span = 0..last.meta.end;
        drop(version);
        let remove = |tables: &mut TableSet| tables.replace(FileKind::History, &span, &[]);
        self.commit(writer, durable.checkpoint.clone(), remove)?;
        Ok(())
    }

    /// Like [`Self::prune`], before the first checkpoint.
    pub(crate) fn prune_in_memory(&self) {
        let cutoff = self.cutoffs().spared.last_changes;
        if !before(&self.version().tables.history, cutoff).is_empty() {
            self.edit(|tables| {
                let count = before(&tables.history, cutoff).len();
                tables.history.drain(..count);
            });
        }
    }

    /// Rewrites a table that a cutoff has reached. The sweep may then read as much as that took.
    pub(crate) fn thin(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        rule: HistoryRule<'_>,
        table: &Arc<Table>,
    ) -> io::Result<()> {
        let bytes_before = durable.tables.complete_history_bytes();
        self.rewrite_history(writer, durable, rule, slice::from_ref(table))?;
        if let Some(now) = self.snapshot() {
            let thinned_bytes = bytes_before.saturating_sub(now.tables.complete_history_bytes());
            writer.sweep.add_credit(&now.tables.history, thinned_bytes);
        }
        Ok(())
    }

    /// Rewrites a sparse table that was just weighed, if it has garbage.
    pub(crate) fn drop_garbage(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        rule: HistoryRule<'_>,
        table: &Arc<Table>,
    ) -> io::Result<()> {
        if table.weight().unwrap_or_default().garbage == 0 {
            return Ok(());
        }
        self.rewrite_history(writer, durable, rule, slice::from_ref(table))
    }

    /// Rewrites one table that has a key which was erased since. If there is none, notes that all
    /// intact tables follow the purges.
    pub(crate) fn purge_history(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        rule: HistoryRule<'_>,
        view: &StateView,
    ) -> io::Result<()> {
        let mut clean = Vec::new();
        let mut affected = None;
        for table in unpurged(&durable.tables.history, view.erasures_end()) {
            match has_erased_key(table, view) {
                Ok(false) => clean.push(table.clone()),
                Ok(true) => {
                    affected = Some(table);
                    break;
                }
                // The failed read has marked the table as damaged.
                Err(_) => {}
            }
        }
        self.mark_purged(writer, durable, &clean, view.next_index())?;
        match affected {
            Some(table) => self.rewrite_history(writer, durable, rule, slice::from_ref(table)),
            None => Ok(()),
        }
    }

    /// Replaces the neighbouring durable tables `old` by tables with what the rule shows. If a table
    /// turns out to be damaged, it is marked for repair and nothing is replaced.
    pub(crate) fn rewrite_history(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        rule: HistoryRule<'_>,
        old: &[Arc<Table>],
    ) -> io::Result<()> {
        debug_assert!(
            old.is_sorted_by(|table, next| table.meta.end == next.meta.start),
            "the durable history has no gaps"
        );
        let (Some(oldest), Some(newest)) = (old.first(), old.last()) else {
            return Ok(());
        };
        debug_assert!(
            newest.meta.history.end_index <= rule.next_index().get(),
            "the state of the rule has applied all items"
        );
        let rule = rule.raised_to(Cutoffs::of_records(sparse_end(old)));

        let after_sparse = old.iter().rev().take_while(|table| !table.meta.is_sparse());
        let first_complete = after_sparse.last().map(|table| table.meta.history_start());
        let changes_end = Cell::new(first_complete.unwrap_or_default().earlier_changes_end);
        let note_change = |read: &Result<NumberedItem, ReadError>| {
            if let Ok(NumberedItem { item, .. }) = read
                && item.as_change().is_some()
                && item.index() < rule.cutoffs.records
            {
                changes_end.set(changes_end.get().max(item.index().next()));
            }
        };
        let items = old.iter().flat_map(|table| table.items(table.meta.start));
        let replacement = Replacement {
            start: oldest.meta.history_start(),
            end: newest.meta.history_end(),
            cutoffs: rule.cutoffs,
            is_oldest: durable.tables.is_oldest_history(oldest),
            purged_before: rule.next_index(),
            changes_end: &changes_end,
        };
        let shown = rule.apply(items.inspect(note_change));
        let Some(new) = self.write_replacement(&replacement, shown, &durable.tables.values)? else {
            // Unless a read has failed and marked its table, their items are out of order.
            if !old.iter().any(|table| table.is_damaged()) {
                oldest.invalid_record();
            }
            return Ok(());
        };

        let span = oldest.meta.start..newest.meta.end;
        let replace = |tables: &mut TableSet| tables.replace(FileKind::History, &span, &new);
        self.commit(writer, durable.checkpoint.clone(), replace)?;
        Ok(())
    }

    /// Writes a sparse table with the items before the cutoff, and a complete one with the others,
    /// as far as they are needed. `None` if an item is unreadable, or the complete table would
    /// have a gap.
    pub(crate) fn write_replacement(
        &self,
        replacement: &Replacement<'_>,
        items: impl Iterator<Item = Result<NumberedItem, ReadError>>,
        values: &[Arc<Table>],
    ) -> io::Result<Option<Vec<Arc<Table>>>> {
        let &Replacement {
            start,
            end,
            cutoffs,
            ..
        } = replacement;
        let cutoff = cutoffs.records.max(start.index).min(end.index);
        let create =
            |start| HistoryWriter::create(&self.dir, start, replacement.purged_before, values);
        let mut items = items.peekable();

        let mut sparse = None;
        if start.index < cutoff && !replacement.is_oldest {
            sparse = Some(create(start)?);
        }
        let is_spared = |read: &Result<NumberedItem, _>| matches!(read, Ok(found) if found.item.index() < cutoff);
        while let Some(Ok(found)) = items.next_if(is_spared) {
            let out = match &mut sparse {
                Some(out) => out,
                none => none.insert(create(HistoryStart::of_spared(&found))?),
            };
            if !out.can_add_spared(&found) {
                return Ok(None);
            }
            out.add(found.sequence, &found.item)?;
        }

        let complete_start = match items.peek() {
            Some(Err(_)) => return Ok(None),
            None if cutoff < end.index => return Ok(None),
            None => end,
            Some(Ok(_)) if cutoff == start.index => start,
            Some(Ok(first)) => HistoryStart {
                sequence: first.sequence,
                index: cutoff,
                earlier_changes_end: replacement.changes_end.get().min(cutoff),
            },
        };
        let mut tables = Vec::new();
        if let Some(out) = sparse {
            if !out.can_end_at(complete_start) {
                return Ok(None);
            }
            let earlier_cutoff = cutoffs.spared.earlier_changes.get();
            tables.push(out.finish_sparse(complete_start, Sparse { earlier_cutoff })?);
        }
        if items.peek().is_none() {
            return Ok(Some(tables));
        }

        let mut out = create(complete_start)?;
        for read in items {
            match read {
                Ok(found) if out.can_add(&found) => out.add(found.sequence, &found.item)?,
                Ok(_) | Err(_) => return Ok(None),
            }
        }
        let table = out.finish()?.table;
        let written_end = table.meta.history_end();
        let is_whole = written_end.sequence == end.sequence && written_end.index == end.index;
        tables.push(table);
        Ok(is_whole.then_some(tables))
    }
}

/// The intact tables that may not follow the entries before `end`.
pub(crate) fn unpurged(tables: &[Arc<Table>], end: Index) -> impl Iterator<Item = &Arc<Table>> {
    tables
        .iter()
        .filter(move |table| table.meta.purged_before < end.get() && !table.is_damaged())
}

/// Whether the file has a change of a key whose erasure the table may not follow. A change before
/// its span counts too.
fn has_erased_key(table: &Table, view: &StateView) -> Result<bool, ReadError> {
    for (key, erasure) in view.erasures() {
        if erasure.index.get() < table.meta.purged_before {
            continue;
        }
        let mut keys = table.indexed_keys(KeyIndex::Changed, table.meta.start, key.as_bytes());
        if keys
            .next()
            .transpose()?
            .is_some_and(|(found, _)| found == *key)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

impl TableMeta {
    /// Whether it may have items that these cutoffs remove, although it is before them.
    pub(crate) fn is_passed_by(&self, cutoffs: Cutoffs) -> bool {
        let end = self.history.end_index;
        match self.history.sparse {
            Some(sparse) => {
                sparse.earlier_cutoff < end && end <= cutoffs.spared.earlier_changes.get()
            }
            None => end <= cutoffs.records.get(),
        }
    }

    const fn straddles(&self, cutoff: Index) -> bool {
        self.history.start_index < cutoff.get() && cutoff.get() < self.history.end_index
    }
}
