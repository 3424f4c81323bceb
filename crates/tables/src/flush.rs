//! Writes the new values and changes of a state to tables.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::{disk, lock};
use bitacora_state::snapshot::{Form, encoded_len};
use bitacora_state::{Corruption, Frontier, HistoryStart, StateView};
use bitacora_types::{Index, Value};
use roaring::RoaringTreemap;

use crate::Storage;
use crate::directory::FileKind;
use crate::records::{HistoryWriter, WrittenHistory, add_value};
use crate::table::{Table, TableWriter};
use crate::version::TableSet;

/// A flush that only frees memory leaves room for this many more of its size: applying continues
/// until twice as much is unflushed, and the checkpoint grows meanwhile.
const HEADROOM_FLUSHES: u64 = 3;
/// A flush that did not fit is tried again after this time even if nothing seems to have changed,
/// because the free space does not show everything, such as a quota.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    FreeMemory,
    Checkpoint,
}

/// An attempt to flush. One that does not fit fills the disk for a moment, so it is repeated
/// at once only if something has changed.
#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    /// Where the new tables would end.
    end: Frontier,
    /// The records before this index are omitted.
    cutoff: Index,
    free_bytes: u64,
    /// Monotonic time.
    at: Duration,
}

impl Attempt {
    /// Whether the failure of this attempt means that `next` would fail too.
    fn predicts_failure_of(self, next: Self) -> bool {
        self.end == next.end
            && self.cutoff == next.cutoff
            && self.free_bytes >= next.free_bytes
            && next.at < self.at + RETRY_PAUSE
    }
}

impl Storage {
    /// Whether a state has enough unflushed data for a table.
    pub fn is_flush_due(&self, view: &StateView) -> bool {
        view.unflushed_bytes() >= self.table_bytes
    }

    /// Whether no entry should be applied before a flush.
    pub fn is_flush_overdue(&self, view: &StateView) -> bool {
        view.unflushed_bytes() >= 2 * self.table_bytes
    }

    /// Writes what a view has and the tables lack. Only a checkpoint makes that durable. Blocks.
    ///
    /// # Errors
    /// Those of the disk, or one that wraps a [`Corruption`]. If the disk is too full, a checkpoint
    /// may still fit.
    pub fn flush(&self, view: &StateView) -> io::Result<()> {
        let _flushing = lock(&self.flushing);
        let next_checkpoint = lock(&self.current).next_checkpoint.clone();
        self.with_sweep(|| {
            // Tables must end at the checkpoint, so its part is written first.
            if let Some(checkpoint) = &next_checkpoint {
                self.write_tables(checkpoint, Purpose::Checkpoint)?;
            }
            self.write_tables(view, Purpose::FreeMemory)
        })?;

        let end = self.version().tables.end;
        // The binding drops the view after the lock is released.
        let _flushed = lock(&self.current)
            .next_checkpoint
            .take_if(|checkpoint| checkpoint.frontier() <= end);
        Ok(())
    }

    /// Writes what `view` has beyond the end of the tables. Remembers an attempt that does not fit,
    /// and fails without writing while a repetition would not fit either.
    fn write_tables(&self, view: &StateView, purpose: Purpose) -> io::Result<()> {
        let version = self.version();
        let start = version.tables.end;
        let end = view.frontier();
        if end <= start {
            return Ok(());
        }
        self.drop_reusable_tables()?;
        // The history has no gaps, so a flush omits records only after all tables are pruned.
        let cutoff = if version.tables.history.is_empty() {
            self.cutoffs().spared.last_changes
        } else {
            start.index
        };
        let kept_free_bytes = self.check_space(view, purpose, cutoff)?;

        let attempt = Attempt {
            end,
            cutoff,
            free_bytes: self.dir.free_bytes(),
            at: self.clock.monotonic(),
        };
        let failed_flush = lock(&self.current).failed_flush;
        if let Some(failed) = failed_flush
            && failed.predicts_failure_of(attempt)
        {
            // The space that is needed is unknown, but it is more than the failed attempt had.
            return Err(disk::no_space_error(
                failed.free_bytes + 1,
                attempt.free_bytes,
            ));
        }

        let added = self.add_tables(view, &version.tables, cutoff, kept_free_bytes);
        let is_full = added.as_ref().is_err_and(disk::is_full);
        lock(&self.current).failed_flush = is_full.then_some(attempt);
        added
    }

    /// Writes the tables that follow `old`, and adds them if `kept_free_bytes` are still free.
    fn add_tables(
        &self,
        view: &StateView,
        old: &TableSet,
        cutoff: Index,
        kept_free_bytes: u64,
    ) -> io::Result<()> {
        let start = old.end;
        let end = view.frontier();
        let new_values = self.write_values(view, start)?;
        let all_values = [old.values.as_slice(), &new_values].concat();
        let history = self.write_history(view, start, cutoff, &all_values)?;
        self.require_free(kept_free_bytes)?;

        let (new_history, replaced_ids) = match history {
            Some(written) => (Some(written.table), written.replaced_ids),
            None => (None, RoaringTreemap::new()),
        };
        self.update_cache(view, start, &replaced_ids);
        self.edit(|tables| {
            tables.values.extend(new_values);
            tables.history.extend(new_history);
            tables.end = end;
        });
        Ok(())
    }

    fn write_values(&self, view: &StateView, start: Frontier) -> io::Result<Vec<Arc<Table>>> {
        let mut writer = ValueWriter::new(self, start, 2 * self.table_bytes);
        for id in start.value_id..view.frontier().value_id {
            let value = view
                .values()
                .unflushed(id)
                .filter(|value| value.is_intact())
                .ok_or_else(|| io::Error::other(Corruption { key: None }))?;
            let stored_id = writer.store(value.entry.value())?;
            debug_assert_eq!(stored_id, id, "a value keeps its id in a table");
        }
        writer.into_tables()
    }

    /// Writes the unflushed records from the entry `cutoff` on, if there are any.
    fn write_history(
        &self,
        view: &StateView,
        from: Frontier,
        cutoff: Index,
        values: &[Arc<Table>],
    ) -> io::Result<Option<WrittenHistory>> {
        let mut start = HistoryStart {
            sequence: from.sequence,
            index: from.index,
            earlier_changes_end: view.changes_end_before(from.index).unwrap_or(from.index),
        };
        let mut items = view.unflushed_items(from.sequence).peekable();
        while let Some(item) = items.next_if(|item| item.index() < cutoff) {
            start.skip(item);
        }
        if items.peek().is_none() {
            return Ok(None);
        }
        let mut writer = HistoryWriter::create(&self.dir, start, view.next_index(), values)?;
        for (sequence, item) in (start.sequence..).zip(items) {
            let mut item = item.clone();
            view.remove_erased_values(&mut item);
            writer.add(sequence, &item)?;
        }
        writer.finish().map(Some)
    }

    /// Fails if a flush is not worth trying. Returns the space that must be free after it: room for
    /// a checkpoint, because only after one can its values be collected.
    fn check_space(&self, view: &StateView, purpose: Purpose, cutoff: Index) -> io::Result<u64> {
        let checkpoint_bytes = encoded_len(view, &[], Form::Checkpoint);
        if purpose == Purpose::FreeMemory {
            self.require_free((1 + HEADROOM_FLUSHES) * view.unflushed_bytes() + checkpoint_bytes)?;
            return Ok(0);
        }
        // Records take far less space on disk than in memory, so only an attempt shows if they fit.
        let value_bytes = view.values().unflushed_bytes();
        let omits_history = view.frontier().index <= cutoff;
        match self.require_free(value_bytes + checkpoint_bytes) {
            Ok(()) => Ok(checkpoint_bytes),
            // Nothing is left to free, so flush without room for the checkpoint. Applying can then
            // continue, and may reach deletes, which shrink the checkpoint.
            Err(_) if omits_history && lock(&self.writer).is_idle => {
                self.require_free(value_bytes).map(|()| 0)
            }
            Err(error) => Err(error),
        }
    }

    fn require_free(&self, bytes: u64) -> io::Result<()> {
        let free = self.dir.free_bytes();
        if free >= bytes {
            Ok(())
        } else {
            Err(disk::no_space_error(bytes, free))
        }
    }

    /// Caches the values that were just written, which are likely to be read, and evicts the
    /// replaced ones, which are not.
    fn update_cache(&self, view: &StateView, start: Frontier, replaced: &RoaringTreemap) {
        for id in replaced {
            self.dir.cache.remove_value(id);
        }
        let new = (start.value_id..).map_while(|id| Some((id, view.values().unflushed(id)?)));
        let (freed, kept): (Vec<_>, Vec<_>) = new.partition(|(id, _)| replaced.contains(*id));
        for (id, value) in kept {
            self.dir.cache.insert_value(id, value.clone());
        }
        self.dir
            .cache
            .skip_values(freed.iter().map(|(_, value)| *value));
    }
}

/// Writes values with consecutive ids to tables.
pub(crate) struct ValueWriter<'a> {
    storage: &'a Storage,
    table_bytes: u64,
    next_id: u64,
    /// The values were written from this entry on.
    first_index: Index,
    /// The table that is being written.
    open: Option<TableWriter>,
    tables: Vec<Arc<Table>>,
}

impl<'a> ValueWriter<'a> {
    pub(crate) fn new(storage: &'a Storage, start: Frontier, table_bytes: u64) -> Self {
        Self {
            storage,
            table_bytes,
            next_id: start.value_id,
            first_index: start.index,
            open: None,
            tables: Vec::new(),
        }
    }

    /// Returns the id of the value.
    pub(crate) fn store(&mut self, value: &Value) -> io::Result<u64> {
        let table = match &mut self.open {
            Some(table) => table,
            none => none.insert(TableWriter::create(&self.storage.dir, FileKind::Values, 0)?),
        };
        let id = self.next_id;
        add_value(table, id, value)?;
        self.next_id += 1;
        if table.meta.raw_bytes >= self.table_bytes {
            self.finish_table()?;
        }
        Ok(id)
    }

    /// Finishes the table that is being written, if any. Returns all tables so far.
    pub(crate) fn finish_table(&mut self) -> io::Result<&[Arc<Table>]> {
        if let Some(mut table) = self.open.take() {
            table.meta.purged_before = self.first_index.get();
            let span = self.next_id - table.meta.records..self.next_id;
            self.tables.push(table.finish(span)?);
        }
        Ok(&self.tables)
    }

    pub(crate) fn into_tables(mut self) -> io::Result<Vec<Arc<Table>>> {
        self.finish_table()?;
        Ok(self.tables)
    }
}
