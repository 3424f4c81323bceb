//! Sizes the cache of this node, and runs the maintenance of its tables.

use std::io;

use bitacora_state::StateView;
use bitacora_tables::{Goals, Storage};
use bitacora_tasks::OnError;

use super::{DiskSpaceMonitor, POLL_INTERVAL};
use crate::followers::SpaceLevel;

/// Garbage is collected more eagerly when less than this many tables fit above the free space that
/// writes need.
const COLLECT_MARGIN_TABLES: u64 = 8;

impl DiskSpaceMonitor {
    pub(super) fn spawn_maintenance(&self) {
        let tasks = &self.raft.context().tasks;
        tasks.spawn(
            "storage-maintenance",
            OnError::StopNode,
            self.clone().run_maintenance(),
        );
    }

    /// Finishes its step before it stops, so that a failed write is reported.
    async fn run_maintenance(self) -> io::Result<()> {
        let stop = self.raft.context().tasks.stop_token();
        let mut counted_value_reads = 0;
        while !stop.is_requested() {
            let monitor = self.clone();
            let step = self
                .raft
                .write_storage("storage-maintenance", move |storage| {
                    monitor.maintain(storage)
                });
            let has_more = step.await? == Some(true);
            self.update_metrics(&mut counted_value_reads);
            if !has_more {
                stop.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Resizes the cache, passes the cutoff of the history to the storage, and runs one step of the
    /// maintenance. Returns whether more steps are due. Blocks.
    fn maintain(&self, storage: &Storage) -> io::Result<bool> {
        let config = &self.raft.context().log;
        let space = self.local_space();

        // The cache gets the memory that the index leaves, but at least the size of one table.
        let index_bytes = self.raft.with_state(|state: &StateView| {
            state.estimated_bytes() + state.dedup_bytes() + state.deleted_keys_bytes()
        });
        let unused_bytes = config.index_and_cache_bytes.saturating_sub(index_bytes);
        storage.set_cache_bytes(unused_bytes.max(config.table_bytes));

        // The storage removes what this state hides for good, so it must not be one that may be wrong.
        let view = (!self.raft.divergence().is_suspect()).then(|| self.raft.view().without_files());
        if let Some(view) = &view {
            storage.raise_cutoffs(view.cutoffs());
        }

        // Garbage collection has two thresholds of free space. Below the first, it also rewrites
        // tables with less garbage. Below the second, it collects all garbage; that one applies
        // only while this disk restricts writes.
        let collect_more_below = space
            .enough
            .saturating_add(COLLECT_MARGIN_TABLES * config.table_bytes);
        let restricts_writes = space.level != SpaceLevel::Enough;
        let goals = Goals {
            collect_more_below_free_bytes: collect_more_below,
            collect_all_below_free_bytes: restricts_writes.then_some(space.enough),
        };
        storage.maintain(&goals, view.as_ref())
    }

    /// `counted_value_reads` is the number of reads from tables that the metrics already include.
    fn update_metrics(&self, counted_value_reads: &mut u64) {
        let usage = self.raft.storage().usage();
        let metrics = &self.raft.context().metrics.state;
        metrics.history_size.set(usage.history_bytes);
        metrics
            .history_full
            .set_bool(self.raft.with_state(StateView::is_history_full));
        metrics.damaged_tables.set(usage.damaged_tables);
        metrics.cache_size.set(usage.cache_bytes);
        metrics
            .cache_misses
            .add(usage.value_reads - *counted_value_reads);
        *counted_value_reads = usage.value_reads;
    }
}
