//! Paces the search for items that the sparse tables no longer need.

use std::sync::Arc;

use crate::span::from_number;
use crate::table::Table;

/// The search for garbage in the sparse tables. It visits them in turn.
#[derive(Default)]
pub(crate) struct Sweep {
    /// The number of the item at which it continues.
    next: u64,
    /// How many bytes of tables it may read.
    credit_bytes: u64,
}

impl Sweep {
    /// Lets it read so many more bytes, but no table twice.
    pub(crate) fn add_credit(&mut self, tables: &[Arc<Table>], bytes: u64) {
        let sparse = tables.iter().filter(|table| table.meta.is_sparse());
        let round_bytes = sparse.map(|table| table.meta.file.bytes).sum();
        self.credit_bytes = self.credit_bytes.saturating_add(bytes).min(round_bytes);
    }

    /// The next table, if the credit is enough for it.
    pub(crate) fn due<'a>(&self, tables: &'a [Arc<Table>]) -> Option<&'a Arc<Table>> {
        from_number(tables, self.next)
            .iter()
            .chain(tables)
            .find(|table| table.meta.is_sparse() && !table.is_damaged())
            .filter(|table| table.meta.file.bytes <= self.credit_bytes)
    }

    pub(crate) fn pass(&mut self, table: &Table) {
        self.next = table.meta.end;
        self.credit_bytes = self.credit_bytes.saturating_sub(table.meta.file.bytes);
    }
}
