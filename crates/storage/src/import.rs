//! Fills an empty directory with the values and the history of a backup.

use std::io;
use std::sync::Arc;

use bitacora_state::snapshot::HistorySink;
use bitacora_state::{HistoryItem, HistoryStart, State, ValueSink};
use bitacora_types::Value;

use crate::Storage;
use crate::flush::ValueWriter;
use crate::records::HistoryWriter;
use crate::table::Table;

/// Writes tables. It keeps the items of one history table in memory.
pub struct Import<'a> {
    storage: &'a Storage,
    values: ValueWriter<'a>,
    history: Vec<Arc<Table>>,
    /// The items of the next history table.
    items: Vec<HistoryItem>,
    /// Where the next history table begins.
    start: HistoryStart,
    /// The size of `items` and their values, as a running node counts it for a flush.
    item_bytes: u64,
}

impl Storage {
    /// Starts to fill an empty directory.
    pub fn import(&self) -> Import<'_> {
        Import {
            storage: self,
            values: ValueWriter::new(self, 0, self.table_bytes),
            history: Vec::new(),
            items: Vec::new(),
            start: HistoryStart::default(),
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
        self.write_history_table()?;
        let values = self.values.into_tables()?;
        self.storage.edit(|tables| {
            tables.values = values;
            tables.history = self.history;
            tables.end = state.current().frontier();
        });
        self.storage.attach(state);
        Ok(())
    }

    fn write_history_table(&mut self) -> io::Result<()> {
        if self.items.is_empty() {
            return Ok(());
        }
        // The size of a history table includes the compressed size of the values that it replaces.
        let values = self.values.finish_table()?;
        let mut writer = HistoryWriter::create(&self.storage.dir, self.start, values)?;
        for item in self.items.drain(..) {
            writer.add(&item)?;
            self.start.skip(&item);
        }
        self.history.push(writer.finish()?.table);
        self.item_bytes = 0;
        Ok(())
    }
}

impl ValueSink for Import<'_> {
    fn store(&mut self, value: &Value) -> io::Result<u64> {
        self.values.store(value)
    }
}

impl HistorySink for Import<'_> {
    fn start_history(&mut self, start: HistoryStart) {
        debug_assert!(
            self.history.is_empty() && self.items.is_empty(),
            "the start of the history comes before its items"
        );
        self.start = start;
    }

    fn add_item(&mut self, item: HistoryItem) -> io::Result<()> {
        let begins_record = self
            .items
            .last()
            .is_some_and(|last| last.index() != item.index());
        if begins_record && self.item_bytes >= self.storage.table_bytes {
            self.write_history_table()?;
        }
        self.item_bytes += (item.memory_len() + item.content_bytes() / 2) as u64;
        self.items.push(item);
        Ok(())
    }

    fn clear_history(&mut self) {
        self.history.clear();
        self.items.clear();
        self.item_bytes = 0;
    }
}
