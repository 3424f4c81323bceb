//! Fills an empty directory with the values and the history of a backup.

use std::io;
use std::sync::Arc;

use bitacora_state::snapshot::HistorySink;
use bitacora_state::{Frontier, HistoryStart, NumberedItem, State, ValueSink};
use bitacora_types::{Index, Value};

use crate::Storage;
use crate::flush::ValueWriter;
use crate::manifest::Sparse;
use crate::records::HistoryWriter;
use crate::table::Table;

/// Writes tables. It keeps the items of one history table in memory.
pub struct Import<'a> {
    storage: &'a Storage,
    values: ValueWriter<'a>,
    history: Vec<Arc<Table>>,
    /// The items of the next history table.
    items: Vec<NumberedItem>,
    /// Where the next history table begins, after the spared items.
    complete_start: Option<HistoryStart>,
    /// The size of `items` and their values, as a running node counts it for a flush.
    item_bytes: u64,
}

impl Storage {
    /// Starts to fill an empty directory.
    pub fn import(&self) -> Import<'_> {
        Import {
            storage: self,
            values: ValueWriter::new(self, Frontier::default(), self.table_bytes),
            history: Vec::new(),
            items: Vec::new(),
            complete_start: None,
            item_bytes: 0,
        }
    }
}

impl Import<'_> {
    /// Lets the imported state read from the tables. Only a checkpoint makes them durable. Blocks.
    ///
    /// # Errors
    /// A table cannot be written, or an item of the history is not intact.
    pub fn finish(mut self, state: &mut State) -> io::Result<()> {
        self.write_complete_table()?;
        let values = self.values.into_tables()?;
        self.storage.edit(|tables| {
            tables.values = values;
            tables.history = self.history;
            tables.end = state.current().frontier();
        });
        self.storage.attach(state);
        Ok(())
    }

    fn write_complete_table(&mut self) -> io::Result<()> {
        let Some(start) = &mut self.complete_start else {
            return Ok(());
        };
        if self.items.is_empty() {
            return Ok(());
        }
        let first = *start;
        for found in &self.items {
            start.skip(&found.item);
        }
        let table = self.write_items(first)?.finish()?.table;
        self.history.push(table);
        Ok(())
    }

    /// Writes the spared items, up to the table that begins at `next`.
    fn write_sparse_table(&mut self, next: HistoryStart) -> io::Result<()> {
        let Some(first) = self.items.first() else {
            return Ok(());
        };
        let writer = self.write_items(HistoryStart::of_spared(first))?;
        let table = writer.finish_sparse(next, Sparse::default())?;
        self.history.push(table);
        Ok(())
    }

    fn write_items(&mut self, start: HistoryStart) -> io::Result<HistoryWriter<'_>> {
        // The size of a history table includes the compressed size of the values that it replaces.
        let values = self.values.finish_table()?;
        let mut writer = HistoryWriter::create(&self.storage.dir, start, Index::default(), values)?;
        for found in self.items.drain(..) {
            writer.add(found.sequence, &found.item)?;
        }
        self.item_bytes = 0;
        Ok(writer)
    }
}

impl ValueSink for Import<'_> {
    fn store(&mut self, value: &Value) -> io::Result<u64> {
        self.values.store(value)
    }
}

impl HistorySink for Import<'_> {
    fn start_history(&mut self, start: HistoryStart) -> io::Result<()> {
        self.write_sparse_table(start)?;
        self.complete_start = Some(start);
        Ok(())
    }

    fn add_item(&mut self, next: NumberedItem) -> io::Result<()> {
        let begins_record = self
            .items
            .last()
            .is_some_and(|last| last.item.index() != next.item.index());
        if begins_record && self.item_bytes >= self.storage.table_bytes {
            match self.complete_start {
                Some(_) => self.write_complete_table()?,
                None => self.write_sparse_table(HistoryStart::of_spared(&next))?,
            }
        }
        self.item_bytes += (next.item.memory_len() + next.item.content_bytes() / 2) as u64;
        self.items.push(next);
        Ok(())
    }

    fn clear_history(&mut self) {
        self.history.clear();
        self.items.clear();
        self.complete_start = None;
        self.item_bytes = 0;
    }
}
