//! Garbage collection: rewrites the value tables that have values which nothing needs any more.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bitacora_types::Index;
use roaring::RoaringTreemap;

use crate::Storage;
use crate::directory::FileKind;
use crate::snapshot::Snapshot;
use crate::sweep::Sweep;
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

/// What a search for garbage looks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) share: GarbageShare,
    /// The checkpoint and the history follow the purges before this index. So a table that does not
    /// is rewritten for any garbage.
    pub(crate) purges_end: Index,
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
    /// When a history table was last trimmed.
    pub(crate) trimmed_at: Option<Duration>,
    /// When a rewrite of history tables has last failed.
    pub(crate) rewrite_failed_at: Option<Duration>,
    /// The monotonic time of the last search for garbage.
    searched_at: Duration,
    pub(crate) sweep: Sweep,
    /// The damaged value tables for which the sweep has got a whole round.
    pub(crate) swept_for_files: BTreeSet<u64>,
    /// What the last search has looked for.
    target: Target,
    /// The tables in which it has found nothing to purge.
    purged: Vec<Arc<Table>>,
    /// The ids that were needed at the last search. They stay sufficient for the tables in
    /// `rewrites`, because a value that is garbage is never needed again.
    needed: RoaringTreemap,
    /// The rewrites that remain from the last search, by descending size of their result. They are
    /// taken from the end, so the one that needs the least free space is done first.
    rewrites: Vec<Rewrite>,
}

/// Neighbouring value tables that become one.
#[derive(Default)]
struct Rewrite {
    tables: Vec<Arc<Table>>,
    /// The length of the needed values without compression, roughly.
    raw_bytes: u64,
    /// The length of the needed values on disk, roughly.
    file_bytes: u64,
    /// Whether one of the tables has enough garbage to be worth the rewrite.
    has_garbage: bool,
}

/// The ids of the values that must be kept.
pub(crate) struct NeededIds {
    pub(crate) known: RoaringTreemap,
    /// Any id below this one may be needed too, because a history table is damaged or the
    /// checkpoint was not loaded.
    pub(crate) unknown_end: u64,
}

impl Collector {
    /// The ids that the checkpoint and the history before it need.
    pub(crate) fn needed_ids(&self, durable: &TableSet) -> NeededIds {
        let Some(mut known) = self.live.clone() else {
            return NeededIds {
                known: RoaringTreemap::new(),
                unknown_end: u64::MAX,
            };
        };
        let mut unknown_end = 0;
        for table in &durable.history {
            let replaced_end = table.meta.history.replaced_end;
            if replaced_end == 0 {
                continue;
            }
            match table.replaced() {
                Ok(replaced) => known |= replaced,
                // The failed read has marked the table as damaged.
                Err(_) => unknown_end = unknown_end.max(replaced_end),
            }
        }
        NeededIds { known, unknown_end }
    }

    /// Searches for tables to rewrite, if there may be new ones.
    pub(crate) fn search_if_due(
        &mut self,
        durable: &TableSet,
        target: Target,
        table_bytes: u64,
        now: Duration,
    ) {
        let tables = u32::try_from(durable.iter().count()).unwrap_or(u32::MAX);
        let has_paused = now >= self.searched_at + SEARCH_PAUSE_PER_TABLE * tables;
        let is_outdated = self.has_changed && !self.has_work();
        // A pass is finished first. Otherwise frequent purges would starve its last tables.
        let is_new_purge = target.purges_end > self.target.purges_end && !self.has_work();
        if target.share != self.target.share || is_new_purge || (is_outdated && has_paused) {
            self.target = target;
            self.searched_at = now;
            self.search(durable, table_bytes);
        }
    }

    pub(crate) const fn has_work(&self) -> bool {
        !self.rewrites.is_empty() || !self.purged.is_empty()
    }

    /// Groups neighbouring tables that are small or have garbage into rewrites.
    fn search(&mut self, durable: &TableSet, table_bytes: u64) {
        let needed = self.needed_ids(durable);
        let mut rewrites = Vec::new();
        let mut group = Rewrite::default();
        self.purged.clear();
        for table in &durable.values {
            if table.meta.start < needed.unknown_end {
                continue;
            }
            let is_purge_due = table.meta.purged_before < self.target.purges_end.get();
            let share = if is_purge_due {
                GarbageShare::Any
            } else {
                self.target.share
            };
            let rewrite = Rewrite::of(table, &needed.known, share);
            if is_purge_due && rewrite.as_ref().is_some_and(|rewrite| !rewrite.has_garbage) {
                self.purged.push(table.clone());
            }
            let candidate = rewrite
                .filter(|rewrite| rewrite.has_garbage || rewrite.raw_bytes < table_bytes / 4);
            match candidate {
                Some(next) if group.can_append(&next, table_bytes) => group.append(next),
                Some(next) => rewrites.push(std::mem::replace(&mut group, next)),
                None => rewrites.push(std::mem::take(&mut group)),
            }
        }
        rewrites.push(group);

        rewrites.retain(|rewrite| rewrite.has_garbage || rewrite.tables.len() >= SMALL_TABLES_MAX);
        rewrites.sort_by_key(|rewrite| Reverse(rewrite.file_bytes));
        self.needed = needed.known;
        self.rewrites = rewrites;
        self.has_changed = false;
    }
}

impl Rewrite {
    /// The rewrite of a single table; `None` if the table must be repaired first.
    fn of(table: &Arc<Table>, needed: &RoaringTreemap, share: GarbageShare) -> Option<Self> {
        let meta = &table.meta;
        let bytes = meta.file.bytes;
        let garbage = match needed.range_cardinality(meta.span()) {
            0 => bytes,
            _ if table.is_damaged() => return None,
            count if count == meta.records => 0,
            _ => match table.garbage_bytes(needed) {
                Ok(garbage) => garbage,
                Err(error) => {
                    table.report(&error);
                    return None;
                }
            },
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

    /// Whether both fit in one table. Tables without needed values are not mixed with others,
    /// because removing them by themselves needs no free space.
    const fn can_append(&self, next: &Self, table_bytes: u64) -> bool {
        self.raw_bytes + next.raw_bytes <= table_bytes
            && (self.raw_bytes == 0) == (next.raw_bytes == 0)
    }

    fn append(&mut self, next: Self) {
        self.tables.extend(next.tables);
        self.raw_bytes += next.raw_bytes;
        self.file_bytes += next.file_bytes;
        self.has_garbage |= next.has_garbage;
    }
}

impl Storage {
    /// Does the next rewrite that [`Collector::search_if_due`] has found. After the last one, marks the
    /// tables that needed none.
    pub(crate) fn collect(&self, writer: &mut Collector, durable: &Snapshot) -> io::Result<()> {
        debug_assert!(writer.has_work(), "a search has found work");
        let Some(rewrite) = writer.rewrites.pop() else {
            let mut purged = std::mem::take(&mut writer.purged);
            purged.retain(|table| durable.tables.contains(table));
            let end = writer.target.purges_end;
            return self
                .mark_purged(writer, durable, &purged, end)
                .inspect_err(|_| writer.has_changed = true);
        };
        // A repair or an installed snapshot may have replaced a table since the search.
        let is_current = rewrite
            .tables
            .iter()
            .all(|table| durable.tables.contains(table));
        if !is_current {
            return Ok(());
        }
        self.rewrite(writer, durable, &rewrite).inspect_err(|_| {
            // The remaining rewrites are larger, so they would not fit either.
            writer.rewrites.clear();
            writer.purged.clear();
            writer.has_changed = true;
        })
    }

    /// Replaces the tables of `rewrite` by one table with their needed values, or by none if no
    /// value is needed.
    fn rewrite(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        rewrite: &Rewrite,
    ) -> io::Result<()> {
        debug_assert!(!rewrite.tables.is_empty(), "a rewrite has a table");
        debug_assert!(
            rewrite
                .tables
                .is_sorted_by(|table, next| table.meta.end <= next.meta.start),
            "the tables of a rewrite are in order"
        );
        let (Some(first), Some(last)) = (rewrite.tables.first(), rewrite.tables.last()) else {
            return Ok(());
        };
        let span = first.meta.start..last.meta.end;
        let mut new = None;
        if writer.needed.range_cardinality(span.clone()) > 0 {
            let mut out = TableWriter::create(&self.dir, FileKind::Values, rewrite.file_bytes)?;
            let purged = rewrite.tables.iter().map(|table| table.meta.purged_before);
            out.meta.purged_before = purged
                .min()
                .unwrap_or_default()
                .max(writer.target.purges_end.get());
            let records = rewrite
                .tables
                .iter()
                .flat_map(|table| table.numbered(table.meta.start));
            for record in records {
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
        let replace =
            |tables: &mut TableSet| tables.replace(FileKind::Values, &span, new.as_slice());
        self.commit(writer, durable.checkpoint.clone(), replace)?;
        Ok(())
    }
}
