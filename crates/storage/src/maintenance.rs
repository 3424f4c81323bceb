//! Frees disk space in the tables, one step at a time. [`next_remedy`] has the order of the steps.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_os::{disk, lock};
use bitacora_types::Index;

use crate::Storage;
use crate::collector::{Collector, GarbageShare};
use crate::history::{mergeable, prunable, straddling};
use crate::snapshot::Snapshot;

/// On a full disk, readers keep a replaced file for this long.
const READER_GRACE: Duration = Duration::from_secs(10);
/// The pause after a history table was trimmed, because the cutoff may move all the time.
const TRIM_PAUSE: Duration = Duration::from_secs(10);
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
    /// Whether all garbage is collected anyway, because an administrator has discarded it.
    pub is_discarded: bool,
}

/// What could be done now.
#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
struct Observations {
    is_full: bool,
    has_overdue_readers: bool,
    has_prunable_table: bool,
    has_straddling_table: bool,
    has_garbage: bool,
    /// The manifest or its copy is missing or damaged, and there is room to write both.
    can_restore_manifest_copy: bool,
    has_mergeable_tables: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Remedy {
    /// Removes the history tables before the cutoff.
    Prune,
    /// Removes the files that only backups or transfers still read, which aborts them.
    EvictReaders,
    /// Rewrites the oldest history table without the records before the cutoff.
    Trim,
    /// Rewrites value tables without their garbage.
    Collect,
    /// Writes the manifest and its copy again.
    CopyManifest,
    /// Rewrites small history tables as one, or a table of 0.2.0 in the current format.
    Merge,
}

/// Chooses the next step: first one that needs no space, then one that frees some, and last one
/// that only tidies up. No step removes a record after the cutoff.
const fn next_remedy(found: Observations) -> Option<Remedy> {
    if found.has_prunable_table {
        Some(Remedy::Prune)
    } else if found.is_full && found.has_overdue_readers {
        Some(Remedy::EvictReaders)
    } else if found.has_straddling_table {
        Some(Remedy::Trim)
    } else if found.has_garbage {
        Some(Remedy::Collect)
    } else if found.can_restore_manifest_copy {
        Some(Remedy::CopyManifest)
    } else if found.has_mergeable_tables {
        Some(Remedy::Merge)
    } else {
        None
    }
}

impl Storage {
    /// Whether a new checkpoint is needed, because the current one is damaged or is before this
    /// cutoff. A checkpoint before the cutoff keeps values that were replaced since.
    pub fn is_checkpoint_due(&self, cutoff: Index) -> bool {
        let Some(durable) = self.snapshot() else {
            return cutoff > Index::default();
        };
        durable.tables.end.index < cutoff || durable.checkpoint.is_damaged.load(Ordering::Relaxed)
    }

    /// Takes one step to free space. False if there is nothing to do now. Blocks.
    ///
    /// # Errors
    /// The storage is closed, or a file cannot be written or removed. A step that does not fit on
    /// the disk is not an error.
    pub fn maintain(&self, goals: &Goals) -> io::Result<bool> {
        self.dir.sweep()?;
        self.dir.cache.clear_if_fragmented(self.table_bytes);
        let writer = &mut lock(&self.writer);
        let Some(durable) = self.snapshot() else {
            // No manifest names these tables yet.
            self.prune_in_memory();
            writer.is_idle = true;
            return Ok(false);
        };
        let Some(remedy) = next_remedy(self.search_and_observe(writer, &durable, goals)) else {
            writer.is_idle = !writer.has_changed;
            return Ok(false);
        };
        match self.with_sweep(|| self.apply_remedy(remedy, writer, &durable)) {
            Err(error) if disk::is_full(&error) => {
                writer.is_idle = true;
                Ok(false)
            }
            applied => applied.map(|()| true),
        }
    }

    /// Finds out which remedies are possible. Unless history can be removed, which comes first, it
    /// also runs the search for garbage that is due, and leaves the result in `writer`.
    fn search_and_observe(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        goals: &Goals,
    ) -> Observations {
        let now = self.clock.monotonic();
        let cutoff = self.cutoff();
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
            free if free < full_below_bytes || goals.is_discarded => GarbageShare::Any,
            free if free < goals.collect_more_below_free_bytes => GarbageShare::Eighth,
            _ => GarbageShare::Half,
        };

        let history = &durable.tables.history;
        let may_rewrite = writer
            .history_paused_at
            .is_none_or(|at| now >= at + TRIM_PAUSE);
        let has_prunable_table = !prunable(&self.version().tables.history, cutoff).is_empty();
        let has_straddling_table = may_rewrite && straddling(history, cutoff).is_some();
        if !has_prunable_table && !has_straddling_table {
            writer.search_if_due(&durable.tables, share, self.table_bytes, now);
        }

        let manifests_bytes = 2 * durable.manifest.len() as u64 + MANIFEST_SLACK_BYTES;
        Observations {
            is_full: free_bytes < full_below_bytes,
            has_overdue_readers: self.dir.has_retired_before(now.checked_sub(READER_GRACE)),
            has_prunable_table,
            has_straddling_table,
            has_garbage: writer.has_rewrite(),
            can_restore_manifest_copy: self.dir.lacks_manifest_copy()
                && free_bytes >= manifests_bytes,
            has_mergeable_tables: may_rewrite && mergeable(history, self.table_bytes).is_some(),
        }
    }

    fn apply_remedy(
        &self,
        remedy: Remedy,
        writer: &mut Collector,
        durable: &Snapshot,
    ) -> io::Result<()> {
        let now = self.clock.monotonic();
        let cutoff = self.cutoff();
        let history = &durable.tables.history;
        match remedy {
            Remedy::Prune => self.prune(writer, durable),
            Remedy::EvictReaders => self.dir.sweep_and_evict(now.checked_sub(READER_GRACE)),
            Remedy::Trim => {
                writer.history_paused_at = Some(now);
                // There is none if the cutoff has moved or damage was found since `search_and_observe`.
                let old = straddling(history, cutoff).unwrap_or_default();
                self.rewrite_history(writer, durable, old, cutoff)
            }
            Remedy::Collect => self.collect(writer, durable),
            Remedy::CopyManifest => self.dir.write_manifest(&durable.manifest),
            Remedy::Merge => {
                // There are none if damage was found since `search_and_observe`.
                let old = mergeable(history, self.table_bytes).unwrap_or_default();
                let keep_all = Index::default();
                self.rewrite_history(writer, durable, old, keep_all)
                    .inspect_err(|_| writer.history_paused_at = Some(now))
            }
        }
    }
}
