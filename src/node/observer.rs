//! Reports what the log's thread does, as metrics, spans and diagnostic messages.

use std::sync::Arc;

use bitacora_consensus::spans::ReplicationSpans;
use bitacora_os::clock::Clock;
use bitacora_os::disk::DiskHealth;
use bitacora_tasks::StopToken;
use bitacora_telemetry::Metrics;
use bitacora_wal::WalError;

pub(super) struct LogObserver {
    pub metrics: Arc<Metrics>,
    pub clock: Arc<dyn Clock>,
    pub spans: ReplicationSpans,
    pub health: DiskHealth,
    pub stop: StopToken,
}

impl bitacora_wal::Observer for LogObserver {
    fn synced(&self, synced: bitacora_wal::SyncEvent) {
        self.metrics.wal.fsync_duration.observe(synced.sync);
        self.metrics
            .vitals
            .syncs
            .add(self.clock.monotonic(), synced.sync);
        self.metrics.wal.append_bytes.add(synced.bytes);
        self.spans.record_sync(&synced);
    }

    fn rolled(&self, _segment: u64) {
        self.health.set_full(false);
        self.metrics.wal.segments.increment();
    }

    fn retired(&self, _segment: u64) {
        self.metrics.wal.segments_retired.increment();
        self.metrics.wal.segments.decrement();
    }

    fn spare_failed(&self, error: &WalError) {
        tracing::warn!(event = "spare_failed", %error, "cannot prepare a spare log segment");
    }

    fn waiting_for_space(&self, error: &WalError) {
        self.health.set_full(true);
        tracing::error!(
            event = "log_waits",
            %error,
            "the disk has no space for the next log segment; no write is acknowledged until there \
             is space"
        );
    }

    fn failed(&self, first: &WalError) {
        // A node that stops no longer waits for space. Its disk has not failed, so it may restart.
        if first.is_disk_full() && self.stop.is_requested() {
            return;
        }
        self.health.report_failure(first);
        self.metrics.wal.errors.increment();
        tracing::error!(
            event = "log_failed",
            error = %first,
            "the log has failed and accepts no more writes"
        );
    }
}
