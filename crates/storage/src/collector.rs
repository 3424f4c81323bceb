//! Garbage collection: rewrites the value tables that have values which nothing needs any more.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use roaring::RoaringTreemap;

use crate::Storage;
use crate::directory::FileKind;
use crate::snapshot::Snapshot;
use crate::table::{Table, TableWriter, numbered_key};
use crate::version::TableSet;

/// The pause between two searches for garbage, for each table. A search takes about 1 % of it.
const SEARCH_PAUSE_PER_TABLE: Duration = Duration::from_millis(2);
/// So many small tables in a row are merged, also without garbage.
pub(crate) const SMALL_TABLES_MAX: usize = 8;

/// How much of a table must be garbage before it is rewritten.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum GarbageShare {
    #[default]
    Half,
    Eighth,
    Any,
}

impl GarbageShare {
    const fn is_reached(self, garbage_bytes: u64, table_bytes: u64) -> bool {
        match self {
            Self::Half => 2 * garbage_bytes >= table_bytes,
            Self::Eighth => 8 * garbage_bytes >= table_bytes,
            Self::Any => garbage_bytes > 0,
        }
    }
}

/// The state of garbage collection. None of it is durable.
#[derive(Default)]
pub(crate) struct Collector {
    /// The ids of the values in the durable checkpoint; `None` if it was not loaded.
    pub(crate) live: Option<RoaringTreemap>,
    /// Whether there was a commit since the last search.
    pub(crate) has_changed: bool,
    /// Whether [`Storage::maintain`] has found nothing to do since the last commit.
    pub(crate) is_idle: bool,
    /// When a history table was last trimmed, or when a rewrite of one has last failed.
    pub(crate) history_paused_at: Option<Duration>,
    searched_at: Duration,
    /// What that search has looked for.
    share: GarbageShare,
    /// Stays valid for the tables of that search, because a value is never needed again.
    needed: RoaringTreemap,
    /// The cheapest one is last.
    rewrites: Vec<Rewrite>,
}

/// Neighbouring value tables that become one.
#[derive(Default)]
struct Rewrite {
    tables: Vec<Arc<Table>>,
    /// The length of the needed values without compression, roughly.
    raw_bytes: u64,
    /// The same on disk.
    file_bytes: u64,
    has_garbage: bool,
}

impl Collector {
    /// The ids that the checkpoint and the history before it need. Below the second result, more
    /// may be needed, because a history table is damaged.
    pub(crate) fn needed_ids(&self, durable: &TableSet) -> (RoaringTreemap, u64) {
        let Some(mut needed) = self.live.clone() else {
            return (RoaringTreemap::new(), u64::MAX);
        };
        let mut unknown_end = 0;
        for table in durable
            .history
            .iter()
            .filter(|it| it.meta.history.replaced_end > 0)
        {
            match table.replaced() {
                Ok(replaced) => needed |= replaced,
                Err(_) => unknown_end = table.meta.history.replaced_end.max(unknown_end),
            }
        }
        (needed, unknown_end)
    }

    /// Searches for tables to rewrite, if there may be new ones.
    pub(crate) fn search_if_due(
        &mut self,
        durable: &TableSet,
        share: GarbageShare,
        table_bytes: u64,
        now: Duration,
    ) {
        let tables = u32::try_from(durable.iter().count()).unwrap_or(u32::MAX);
        let has_paused = now >= self.searched_at + SEARCH_PAUSE_PER_TABLE * tables;
        if share != self.share || (self.has_changed && has_paused && self.rewrites.is_empty()) {
            self.share = share;
            self.searched_at = now;
            self.search(durable, table_bytes);
        }
    }

    pub(crate) const fn has_rewrite(&self) -> bool {
        !self.rewrites.is_empty()
    }

    fn search(&mut self, durable: &TableSet, table_bytes: u64) {
        let (needed, unknown_end) = self.needed_ids(durable);
        let mut all = Vec::new();
        let mut open = Rewrite::default();
        for table in durable
            .values
            .iter()
            .filter(|table| table.meta.start >= unknown_end)
        {
            let next = Rewrite::of(table, &needed, self.share)
                .filter(|it| it.has_garbage || it.raw_bytes < table_bytes / 4);
            // A table without needed values is removed by itself, which needs no space.
            let joins = |it: &Rewrite| {
                open.raw_bytes + it.raw_bytes <= table_bytes
                    && (open.raw_bytes == 0) == (it.raw_bytes == 0)
            };
            if !next.as_ref().is_some_and(joins) {
                all.push(std::mem::take(&mut open));
            }
            open.append(next.unwrap_or_default());
        }
        all.push(open);
        all.retain(|it| it.has_garbage || it.tables.len() >= SMALL_TABLES_MAX);
        all.sort_by_key(|it| std::cmp::Reverse(it.file_bytes));
        self.needed = needed;
        self.rewrites = all;
        self.has_changed = false;
    }
}

impl Rewrite {
    /// `None` for a table that must be repaired first.
    fn of(table: &Arc<Table>, needed: &RoaringTreemap, share: GarbageShare) -> Option<Self> {
        let meta = &table.meta;
        let bytes = meta.file.bytes;
        let garbage = match needed.range_cardinality(meta.span()) {
            0 => bytes,
            _ if table.is_damaged() => return None,
            count if count == meta.records => 0,
            _ => table
                .garbage_bytes(needed)
                .map_err(|error| table.report(&error))
                .ok()?,
        };
        let file_bytes = bytes - garbage;
        let has_garbage = share.is_reached(garbage, bytes);
        let raw_bytes = meta.raw_bytes.saturating_mul(file_bytes).div_ceil(bytes);
        Some(Self {
            tables: vec![table.clone()],
            raw_bytes,
            file_bytes,
            has_garbage,
        })
    }

    fn append(&mut self, next: Self) {
        self.tables.extend(next.tables);
        self.raw_bytes += next.raw_bytes;
        self.file_bytes += next.file_bytes;
        self.has_garbage |= next.has_garbage;
    }
}

impl Storage {
    /// Does the next rewrite that [`Collector::search_if_due`] has found.
    pub(crate) fn collect(&self, writer: &mut Collector, durable: &Snapshot) -> io::Result<()> {
        let Some(rewrite) = writer.rewrites.pop() else {
            return Ok(());
        };
        // A repair or an installed snapshot may have replaced a table since the search.
        if !rewrite
            .tables
            .iter()
            .all(|table| durable.tables.contains(table))
        {
            return Ok(());
        }
        self.rewrite(writer, durable, &rewrite).inspect_err(|_| {
            // The others are larger.
            writer.rewrites.clear();
            writer.has_changed = true;
        })
    }

    fn rewrite(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        rewrite: &Rewrite,
    ) -> io::Result<()> {
        let Some((first, last)) = rewrite.tables.first().zip(rewrite.tables.last()) else {
            return Ok(());
        };
        let span = first.meta.start..last.meta.end;
        let mut new = None;
        if writer.needed.range_cardinality(span.clone()) > 0 {
            let mut out = TableWriter::create(&self.dir, FileKind::Values, rewrite.file_bytes)?;
            for record in rewrite
                .tables
                .iter()
                .flat_map(|table| table.numbered(table.meta.start))
            {
                // The table is marked as damaged, and stays until it is repaired.
                let Ok((id, value)) = record else {
                    return Ok(());
                };
                if writer.needed.contains(id) {
                    out.add(&numbered_key(id), &[&value])?;
                }
            }
            new = Some(out.finish(span.clone())?);
        }
        let replace = |tables: &mut TableSet| tables.replace(FileKind::Values, &span, new.as_ref());
        self.commit(writer, durable.checkpoint.clone(), replace)
            .map(drop)
    }
}
