//! Frees disk space in the tables, one step at a time. [`next_remedy`] has the order of the steps.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_os::{disk, lock};
use bitacora_state::StateView;
use bitacora_types::Index;

use crate::Storage;
use crate::collector::{Collector, GarbageShare, Target};
use crate::history::{before, mergeable, straddling, thinnable, unpurged};
use crate::snapshot::Snapshot;
use crate::table::Table;
use crate::version::TableSet;

/// On a full disk, readers keep a replaced file for this long.
const READER_GRACE: Duration = Duration::from_secs(10);
/// The pause after a history table was trimmed, because the cutoff may move all the time. After a
/// rewrite that did not fit, it lets the other steps free space.
const REWRITE_PAUSE: Duration = Duration::from_secs(10);
/// The free space that writing the manifest and its copy needs beyond their length.
const MANIFEST_SLACK_BYTES: u64 = 64 << 10;

/// What the maintenance aims at.
#[derive(Debug, Clone, Copy, Default)]
pub struct Goals {
    /// With less free space than this, a value table is rewritten once an eighth of it is garbage,
    /// instead of half.
    pub collect_more_below_free_bytes: u64,
    /// With less free space than this, the disk counts as full: all garbage is collected, and slow
    /// readers of replaced files are evicted. `None` while the node accepts all writes.
    pub collect_all_below_free_bytes: Option<u64>,
}

/// What could be done now.
#[derive(Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
struct Observations<'a> {
    is_full: bool,
    has_overdue_readers: bool,
    has_prunable_table: bool,
    has_garbage: bool,
    /// The manifest or its copy is missing or damaged, and there is room to write both.
    can_restore_manifest_copy: bool,
    history: HistoryWork<'a>,
}

/// The rewrites of history tables that could be done now.
#[derive(Clone, Copy, Default)]
struct HistoryWork<'a> {
    thinnable: Option<&'a Arc<Table>>,
    straddling: Option<&'a Arc<Table>>,
    has_unpurged_table: bool,
    sweepable: Option<&'a Arc<Table>>,
    mergeable: Option<&'a [Arc<Table>]>,
}

#[derive(Clone, Copy)]
enum Remedy<'a> {
    /// Removes the history tables before all cutoffs.
    Prune,
    /// Removes the files that only backups or transfers still read, which aborts them.
    EvictReaders,
    /// Rewrites value tables without their garbage.
    Collect,
    /// Writes the manifest and its copy again.
    CopyManifest,
    Rewrite(HistoryRewrite<'a>),
}

/// The steps that rewrite history tables, for which they need the rule of a state.
#[derive(Clone, Copy)]
enum HistoryRewrite<'a> {
    /// Leaves only the spared items of a table that a cutoff has passed.
    Thin(&'a Arc<Table>),
    /// The same for the part of a table that is before a cutoff.
    Trim(&'a Arc<Table>),
    /// Takes erased values out of a table.
    Purge,
    /// Looks for items in a sparse table that are no longer spared.
    Sweep(&'a Arc<Table>),
    /// Rewrites small tables as one, or a table of 0.2.0 in the current format.
    Merge(&'a [Arc<Table>]),
}

/// Chooses the next step: first one that needs no space, then one that frees some, and last one
/// that only tidies up. No step removes an item that is shown.
fn next_remedy(found: Observations<'_>) -> Option<Remedy<'_>> {
    let history = found.history;
    let rewrite = |rewrite| Some(Remedy::Rewrite(rewrite));
    if found.has_prunable_table {
        Some(Remedy::Prune)
    } else if found.is_full && found.has_overdue_readers {
        Some(Remedy::EvictReaders)
    } else if let Some(table) = history.thinnable {
        rewrite(HistoryRewrite::Thin(table))
    } else if let Some(table) = history.straddling {
        rewrite(HistoryRewrite::Trim(table))
    } else if history.has_unpurged_table {
        rewrite(HistoryRewrite::Purge)
    } else if found.has_garbage {
        Some(Remedy::Collect)
    } else if found.can_restore_manifest_copy {
        Some(Remedy::CopyManifest)
    } else if let Some(table) = history.sweepable {
        rewrite(HistoryRewrite::Sweep(table))
    } else {
        rewrite(HistoryRewrite::Merge(history.mergeable?))
    }
}

/// Whether the checkpoint and the history tables have nothing that this state has purged.
fn is_history_purged(durable: &TableSet, view: &StateView) -> bool {
    let cutoff = view.cutoffs().spared.last_changes.get();
    let is_purged = |table: &Arc<Table>| {
        table.meta.history.start_index >= cutoff
            && table.meta.purged_before >= view.erasures_end().get()
    };
    durable.end.index >= view.purges_end() && durable.history.iter().all(is_purged)
}

impl Storage {
    /// Whether a new checkpoint is needed, because the current one is damaged, or is before the
    /// cutoff or the last purge of this state. It then keeps values that were replaced since.
    pub fn is_checkpoint_due(&self, view: &StateView) -> bool {
        let wanted = view.cutoff().index.max(view.purges_end());
        let Some(durable) = self.snapshot() else {
            return wanted > Index::default();
        };
        durable.tables.end.index < wanted || durable.checkpoint.is_damaged.load(Ordering::Relaxed)
    }

    /// Whether no table and no checkpoint on the disk has a value that this state has erased.
    pub fn is_erased(&self, view: &StateView) -> bool {
        let Some(durable) = self.snapshot() else {
            return view.erasures_end() == Index::default();
        };
        let mut values = durable.tables.values.iter();
        is_history_purged(&durable.tables, view)
            && values.all(|table| table.meta.purged_before >= view.erasures_end().get())
            && self.dir.retired_bytes() == 0
    }

    /// Takes one step to free space. False if there is nothing to do now. `view` is the applied
    /// state, unless that may be wrong: no history table is rewritten without it. Blocks.
    ///
    /// # Errors
    /// The storage is closed, or a file cannot be written or removed. A step that does not fit on
    /// the disk is not an error.
    pub fn maintain(&self, goals: &Goals, view: Option<&StateView>) -> io::Result<bool> {
        self.dir.sweep()?;
        self.dir.cache.clear_if_fragmented(self.table_bytes);
        let writer = &mut lock(&self.writer);
        let Some(durable) = self.snapshot() else {
            // No manifest names these tables yet.
            self.prune_in_memory();
            writer.is_idle = true;
            return Ok(false);
        };
        // A checkpoint or an installed snapshot may be newer than the view.
        let view = view.filter(|view| view.next_index() >= durable.tables.end.index);
        let Some(remedy) = next_remedy(self.search_and_observe(writer, &durable, goals, view))
        else {
            writer.is_idle = !writer.has_changed;
            return Ok(false);
        };
        match self.with_sweep(|| self.apply_remedy(remedy, writer, &durable, view)) {
            Err(error) if disk::is_full(&error) => {
                writer.is_idle = true;
                Ok(false)
            }
            applied => applied.map(|()| true),
        }
    }

    /// Finds out which remedies are possible. Unless history can be removed, which comes first, it
    /// also runs the search for garbage that is due, and leaves the result in `writer`.
    fn search_and_observe<'a>(
        &self,
        writer: &mut Collector,
        durable: &'a Snapshot,
        goals: &Goals,
        view: Option<&StateView>,
    ) -> Observations<'a> {
        let now = self.clock.monotonic();
        // The disk also counts as full until the leader's snapshot would fit.
        let refused_snapshot = lock(&self.current).refused_snapshot;
        let snapshot_bytes = refused_snapshot.map_or(0, |refused| refused.needed_bytes);
        let full_below_bytes = goals
            .collect_all_below_free_bytes
            .unwrap_or(0)
            .max(snapshot_bytes);
        let free_bytes = self.dir.free_bytes();
        // Replaced files count as free space, because they are removed when their readers end.
        let share = match free_bytes.saturating_add(self.dir.retired_bytes()) {
            free if free < full_below_bytes => GarbageShare::Any,
            free if free < goals.collect_more_below_free_bytes => GarbageShare::Eighth,
            _ => GarbageShare::Half,
        };

        let cutoff = self.cutoffs().spared.last_changes;
        let has_prunable_table = !before(&self.version().tables.history, cutoff).is_empty();
        let history = view
            .map(|view| self.observe_history(writer, &durable.tables.history, view))
            .unwrap_or_default();
        if !has_prunable_table && history.thinnable.or(history.straddling).is_none() {
            let purged = view.filter(|view| is_history_purged(&durable.tables, view));
            let purges_end = purged.map(StateView::purges_end).unwrap_or_default();
            writer.search_if_due(
                &durable.tables,
                Target { share, purges_end },
                self.table_bytes,
                now,
            );
        }

        let manifests_bytes = 2 * durable.manifest.len() as u64 + MANIFEST_SLACK_BYTES;
        Observations {
            is_full: free_bytes < full_below_bytes,
            has_overdue_readers: self.dir.has_retired_before(now.checked_sub(READER_GRACE)),
            has_prunable_table,
            has_garbage: writer.has_work(),
            can_restore_manifest_copy: self.dir.lacks_manifest_copy()
                && free_bytes >= manifests_bytes,
            history,
        }
    }

    fn observe_history<'a>(
        &self,
        writer: &Collector,
        tables: &'a [Arc<Table>],
        view: &StateView,
    ) -> HistoryWork<'a> {
        let now = self.clock.monotonic();
        let is_pause_over =
            |since: Option<Duration>| since.is_none_or(|at| now >= at + REWRITE_PAUSE);
        if !is_pause_over(writer.rewrite_failed_at) {
            return HistoryWork::default();
        }
        let cutoffs = self.cutoffs();
        HistoryWork {
            thinnable: thinnable(tables, cutoffs),
            straddling: straddling(tables, cutoffs).filter(|_| is_pause_over(writer.trimmed_at)),
            has_unpurged_table: unpurged(tables, view.erasures_end()).next().is_some(),
            sweepable: writer.sweep.due(tables),
            mergeable: mergeable(tables, self.table_bytes),
        }
    }

    fn apply_remedy(
        &self,
        remedy: Remedy<'_>,
        writer: &mut Collector,
        durable: &Snapshot,
        view: Option<&StateView>,
    ) -> io::Result<()> {
        let now = self.clock.monotonic();
        match (remedy, view) {
            (Remedy::Prune, _) => self.prune(writer, durable),
            (Remedy::EvictReaders, _) => self.dir.sweep_and_evict(now.checked_sub(READER_GRACE)),
            (Remedy::Collect, _) => self.collect(writer, durable),
            (Remedy::CopyManifest, _) => self.dir.write_manifest(&durable.manifest),
            (Remedy::Rewrite(rewrite), Some(view)) => self
                .apply_rewrite(rewrite, writer, durable, view)
                .inspect_err(|_| writer.rewrite_failed_at = Some(now)),
            // No rewrite is observed without a view.
            (Remedy::Rewrite(_), None) => Ok(()),
        }
    }

    fn apply_rewrite(
        &self,
        rewrite: HistoryRewrite<'_>,
        writer: &mut Collector,
        durable: &Snapshot,
        view: &StateView,
    ) -> io::Result<()> {
        let rule = view.history_rule().raised_to(self.cutoffs());
        match rewrite {
            HistoryRewrite::Thin(table) => self.thin(writer, durable, rule, table),
            HistoryRewrite::Trim(table) => {
                writer.trimmed_at = Some(self.clock.monotonic());
                self.thin(writer, durable, rule, table)
            }
            HistoryRewrite::Purge => self.purge_history(writer, durable, rule, view),
            HistoryRewrite::Sweep(table) => {
                writer.sweep.pass(table);
                table.weigh(rule, &durable.tables.values);
                self.drop_garbage(writer, durable, rule, table)
            }
            HistoryRewrite::Merge(tables) => self.rewrite_history(writer, durable, rule, tables),
        }
    }
}
