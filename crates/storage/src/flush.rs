//! Writes new values and changes to tables: those of a running state, or of one that is imported.

use std::io;
use std::sync::Arc;

use bitacora_os::{LockGuard, disk, lock};
use bitacora_state::snapshot::{Form, encoded_len};
use bitacora_state::{Corruption, Frontier, StateView, ValueSink};
use bitacora_types::Value;
use bytes::Bytes;
use roaring::RoaringTreemap;

use crate::Storage;
use crate::directory::FileKind;
use crate::maintenance::Collector;
use crate::records::{add_value, write_history};
use crate::table::{Table, TableWriter};

/// A flush that only frees memory leaves room for this many more of its size: applying continues
/// until twice as much is unflushed, and the checkpoint grows meanwhile.
const HEADROOM_FLUSHES: u64 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    FreeMemory,
    Checkpoint,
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
        let cut = lock(&self.current).cut.clone();
        self.with_sweep(|| {
            cut.iter().try_for_each(|cut| self.write_tables(cut, Purpose::Checkpoint))?;
            self.write_tables(view, Purpose::FreeMemory)
        })?;
        let end = self.version().tables.end;
        let _flushed = lock(&self.current).cut.take_if(|cut| cut.frontier() <= end);
        Ok(())
    }

    fn write_tables(&self, view: &StateView, purpose: Purpose) -> io::Result<()> {
        let (start, end) = (self.version().tables.end, view.frontier());
        if end <= start {
            return Ok(());
        }
        let without_history = self.check_space(view, purpose)?;
        let keeps_history = without_history.is_none();
        let mut values = Import::new(self, start.value_id, 2 * self.table_bytes);
        for id in start.value_id..end.value_id {
            let value = view.values().unflushed(id).filter(|value| value.is_intact());
            values.store(
                value.ok_or_else(|| io::Error::other(Corruption { key: None }))?.entry.value(),
            )?;
        }
        let values = values.into_tables()?;
        let mut changes = view.unflushed_items(start.sequence).peekable();
        let no_changes = view.changes_end_before(start.index).unwrap_or(start.index)..start.index;
        let history = (keeps_history && changes.peek().is_some())
            .then(|| write_history(&self.dir, (start.sequence, no_changes), changes));
        let (history, replaced) = history.transpose()?.unzip();
        self.update_cache(view, start, &replaced.unwrap_or_default());
        self.edit(|tables| {
            if !keeps_history {
                (tables.history, tables.is_history_full) = (Vec::new(), true);
            }
            tables.values.extend(values);
            tables.history.extend(history);
            tables.end = end;
        });
        Ok(())
    }

    /// Leaves room for a checkpoint: only after one can the new tables be pruned and collected.
    ///
    /// `Some` if that fails and nothing is left to free, but the values fit. The history is then
    /// omitted, so that applying reaches the deletes that free space. The lock keeps a checkpoint or
    /// a repair from committing history meanwhile.
    fn check_space(
        &self,
        view: &StateView,
        purpose: Purpose,
    ) -> io::Result<Option<LockGuard<'_, Collector>>> {
        let check = |bytes| disk::check_free_space(&*self.dir.disk, &self.dir.path, bytes);
        let flushes = if purpose == Purpose::Checkpoint { 1 } else { 1 + HEADROOM_FLUSHES };
        let needed = flushes * view.unflushed_bytes() + encoded_len(view, &[], Form::Checkpoint);
        let free = self.dir.free_bytes();
        if free >= needed {
            return check(view.unflushed_bytes()).map(|()| None);
        }
        if purpose == Purpose::FreeMemory {
            return Err(disk::no_space_error(needed, free));
        }
        let writer = lock(&self.writer);
        if self.snapshot().is_some_and(|it| !it.tables.history.is_empty() || !writer.is_idle) {
            return Err(disk::no_space_error(needed, free));
        }
        check(view.values().unflushed_bytes()).map(|()| Some(writer))
    }

    /// Values that were just written are likely to be read, and replaced ones are not.
    fn update_cache(&self, view: &StateView, start: Frontier, replaced: &RoaringTreemap) {
        for id in replaced {
            self.dir.cache.remove_value(id);
        }
        let new = (start.value_id..).map_while(|id| Some((id, view.values().unflushed(id)?)));
        for (id, value) in new.filter(|(id, _)| !replaced.contains(*id)) {
            self.dir.cache.insert_value(id, value.clone());
        }
    }

    /// Starts to fill an empty directory.
    pub fn import(&self) -> Import<'_> {
        Import::new(self, 0, self.table_bytes)
    }
}

/// Writes values with consecutive ids to tables.
pub struct Import<'a> {
    storage: &'a Storage,
    table_bytes: u64,
    next_id: u64,
    open: Option<TableWriter>,
    tables: Vec<Arc<Table>>,
}

impl<'a> Import<'a> {
    fn new(storage: &'a Storage, next_id: u64, table_bytes: u64) -> Self {
        Self { storage, table_bytes, next_id, open: None, tables: Vec::new() }
    }

    fn finish_table(&mut self) -> io::Result<()> {
        let Some(table) = self.open.take() else { return Ok(()) };
        let span = self.next_id - table.meta.records..self.next_id;
        self.tables.push(table.finish(span)?);
        Ok(())
    }

    fn into_tables(mut self) -> io::Result<Vec<Arc<Table>>> {
        self.finish_table().map(|()| self.tables)
    }

    /// Commits the first state of a new cluster, whose large values this has stored. Blocks.
    pub fn commit(self, view: &StateView, extra: Bytes) -> io::Result<()> {
        let (storage, values) = (self.storage, self.into_tables()?);
        storage.edit(|tables| (tables.values, tables.end) = (values, view.frontier()));
        storage.checkpoint(view, extra).map(drop)
    }
}

impl ValueSink for Import<'_> {
    fn store(&mut self, value: &Value) -> io::Result<u64> {
        let table = match &mut self.open {
            Some(table) => table,
            none => none.insert(TableWriter::create(&self.storage.dir, FileKind::Values, 0)?),
        };
        add_value(table, self.next_id, value)?;
        self.next_id += 1;
        if table.meta.raw_bytes >= self.table_bytes {
            self.finish_table()?;
        }
        Ok(self.next_id - 1)
    }
}
