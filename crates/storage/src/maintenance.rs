//! Frees disk space: prunes the history, and collects the values that nothing needs any more.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_os::{disk, lock};
use bitacora_state::command::Cutoff;
use roaring::RoaringTreemap;

use crate::Storage;
use crate::directory::FileKind;
use crate::snapshot::Snapshot;
use crate::table::{Table, TableWriter, numbered_key};
use crate::version::TableSet;

/// A read at an old index searches each history table.
const HISTORY_TABLES_MAX: usize = 8192;
/// On a full disk, readers keep a replaced file for this long.
const READER_GRACE: Duration = Duration::from_secs(10);
/// The pause between two searches for garbage, for each table. A search takes about 1 % of it.
const SEARCH_PAUSE_PER_TABLE: Duration = Duration::from_millis(2);
/// So many small tables in a row are merged, also without garbage.
const SMALL_TABLES_MAX: usize = 8;

/// How much history to keep.
#[derive(Debug, Clone, Copy, Default)]
pub struct Retention {
    /// The oldest table is pruned if the others have this size.
    pub max_bytes: u64,
    /// A table is pruned if its last record is before this time, or before this index.
    pub expired: Cutoff,
    /// With less free space, all but the newest changes may be pruned.
    pub low_free_bytes: u64,
    /// With less free space, all changes may be pruned. For a disk on which writes are refused.
    pub full_free_bytes: u64,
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
    searched_at: Duration,
    /// That search has taken the tables of which at least one part in so many is garbage.
    divisor: u64,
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
        let Some(mut needed) = self.live.clone() else { return (RoaringTreemap::new(), u64::MAX) };
        let mut unknown_end = 0;
        for table in durable.history.iter().filter(|it| it.meta.history.replaced_end > 0) {
            match table.replaced() {
                Ok(replaced) => needed |= replaced,
                Err(_) => unknown_end = table.meta.history.replaced_end.max(unknown_end),
            }
        }
        (needed, unknown_end)
    }

    fn search(&mut self, durable: &TableSet, table_bytes: u64) {
        let (needed, unknown_end) = self.needed_ids(durable);
        let (mut all, mut open) = (Vec::new(), Rewrite::default());
        for table in durable.values.iter().filter(|table| table.meta.start >= unknown_end) {
            let next = Rewrite::of(table, &needed, self.divisor)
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
        (self.needed, self.rewrites, self.has_changed) = (needed, all, false);
    }
}

impl Rewrite {
    /// `None` for a table that must be repaired first.
    fn of(table: &Arc<Table>, needed: &RoaringTreemap, divisor: u64) -> Option<Self> {
        let (meta, bytes) = (&table.meta, table.meta.file.bytes);
        let garbage = match needed.range_cardinality(meta.span()) {
            0 => bytes,
            _ if table.is_damaged() => return None,
            count if count == meta.records => 0,
            _ => table.garbage_bytes(needed).map_err(|error| table.report(&error)).ok()?,
        };
        let (file_bytes, has_garbage) = (bytes - garbage, garbage.saturating_mul(divisor) >= bytes);
        let raw_bytes = meta.raw_bytes.saturating_mul(file_bytes).div_ceil(bytes);
        Some(Self { tables: vec![table.clone()], raw_bytes, file_bytes, has_garbage })
    }

    fn append(&mut self, next: Self) {
        self.tables.extend(next.tables);
        self.raw_bytes += next.raw_bytes;
        self.file_bytes += next.file_bytes;
        self.has_garbage |= next.has_garbage;
    }
}

fn is_before(table: &Table, cutoff: Cutoff) -> bool {
    let history = &table.meta.history;
    history.last_unix_ms < cutoff.unix_ms || history.end_index <= cutoff.index.get()
}

impl Storage {
    /// Whether the checkpoint is damaged, or keeps expired changes from being pruned.
    pub fn is_checkpoint_due(&self, expired: Cutoff) -> bool {
        let (durable, version) = (self.snapshot(), self.version());
        let uncovered =
            version.tables.history.get(durable.as_ref().map_or(0, |it| it.tables.history.len()));
        uncovered.is_some_and(|table| is_before(table, expired))
            || durable.is_some_and(|it| it.checkpoint.is_damaged.load(Ordering::Relaxed))
    }

    /// Takes one step to free space. False if there is nothing to do now. Blocks.
    pub fn maintain(&self, retention: &Retention) -> io::Result<bool> {
        let wanted_bytes = lock(&self.current).wanted.map_or(0, |(bytes, _)| bytes);
        let full_bytes = retention.full_free_bytes.max(wanted_bytes);
        let overdue = self.clock.monotonic().checked_sub(READER_GRACE);
        self.dir.sweep(overdue.filter(|_| self.dir.free_bytes() < full_bytes))?;
        let writer = &mut lock(&self.writer);
        let Some(durable) = self.snapshot() else { return Ok(false) };
        if self.prune_to_limits(writer, &durable, retention)? {
            return Ok(true);
        }
        let free = self.dir.free_bytes().saturating_add(self.dir.retired_bytes());
        let (is_full, missing) =
            (free < full_bytes, retention.low_free_bytes.max(full_bytes).saturating_sub(free));
        let divisor = match missing {
            0 => 2,
            _ if is_full && durable.tables.history.is_empty() => u64::MAX,
            _ => 8,
        };
        match self.with_sweep(|| self.collect(writer, &durable, divisor)) {
            Err(error) if disk::is_full(&error) => {
                (writer.rewrites, writer.has_changed) = (Vec::new(), true);
            }
            Ok(false) => {}
            collected => return collected,
        }
        let kept = self.version().tables.history_bytes().saturating_sub(missing);
        let kept = if is_full { kept } else { kept.max(2 * self.table_bytes) };
        writer.is_idle = true;
        self.prune(writer, &durable, true, |_, (bytes, _)| missing > 0 && bytes > kept)
    }

    fn prune_to_limits(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        retention: &Retention,
    ) -> io::Result<bool> {
        let is_expired = |table: &Table, _| is_before(table, retention.expired);
        let is_surplus = |table: &Table, (bytes, count): (u64, usize)| {
            bytes - table.meta.history_bytes() >= retention.max_bytes || count > HISTORY_TABLES_MAX
        };
        Ok(self.prune(writer, durable, false, is_expired)?
            || self.prune(writer, durable, true, is_surplus)?)
    }

    /// Removes the oldest history table while `should_go`, which also gets the bytes and the number
    /// of tables that are left.
    fn prune(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        is_for_size: bool,
        should_go: impl Fn(&Table, (u64, usize)) -> bool,
    ) -> io::Result<bool> {
        let all = &self.version().tables;
        let (mut left, mut end) = ((all.history_bytes(), all.history.len()), 0);
        for table in &durable.tables.history {
            if !should_go(table, left) {
                break;
            }
            (left, end) = ((left.0 - table.meta.history_bytes(), left.1 - 1), table.meta.end);
        }
        if end == 0 {
            return Ok(false);
        }
        self.commit(writer, durable.checkpoint.clone(), |tables| {
            tables.replace(FileKind::History, &(0..end), None);
            tables.is_history_full = is_for_size;
        })?;
        if is_for_size && !all.is_history_full {
            tracing::info!(
                event = "history_full",
                "history_max_bytes or the free disk space limits the history from now on"
            );
        }
        Ok(true)
    }

    /// Does the next rewrite, if there is one.
    fn collect(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        divisor: u64,
    ) -> io::Result<bool> {
        let (now, count) = (self.clock.monotonic(), durable.tables.iter().count());
        let pause = SEARCH_PAUSE_PER_TABLE * u32::try_from(count).unwrap_or(u32::MAX);
        let is_due = writer.has_changed && (divisor > 2 || now >= writer.searched_at + pause);
        if divisor != writer.divisor || (is_due && writer.rewrites.is_empty()) {
            (writer.divisor, writer.searched_at) = (divisor, now);
            writer.search(&durable.tables, self.table_bytes);
        }
        let Some(rewrite) = writer.rewrites.pop() else { return Ok(false) };
        // A repair or an installed snapshot may have replaced a table since the search.
        if rewrite.tables.iter().all(|table| durable.tables.contains(table)) {
            self.rewrite(writer, durable, &rewrite)?;
        }
        Ok(true)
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
        let (span, mut new) = (first.meta.start..last.meta.end, None);
        if writer.needed.range_cardinality(span.clone()) > 0 {
            let mut out = TableWriter::create(&self.dir, FileKind::Values, rewrite.file_bytes)?;
            for record in rewrite.tables.iter().flat_map(|table| table.numbered(table.meta.start)) {
                // The table is marked as damaged, and stays until it is repaired.
                let Ok((id, value)) = record else { return Ok(()) };
                if writer.needed.contains(id) {
                    out.add(&numbered_key(id), &[&value])?;
                }
            }
            new = Some(out.finish(span.clone())?);
        }
        let replace = |tables: &mut TableSet| tables.replace(FileKind::Values, &span, new.as_ref());
        self.commit(writer, durable.checkpoint.clone(), replace).map(drop)
    }
}
