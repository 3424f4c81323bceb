//! Reports what the log's thread does, as metrics, spans and diagnostic messages.

use std::sync::Arc;

use bitacora_consensus::spans::Spans;
use bitacora_os::clock::Clock;
use bitacora_os::disk::DiskHealth;
use bitacora_telemetry::Metrics;
use bitacora_wal::WalError;

pub(super) struct LogObserver {
    pub metrics: Arc<Metrics>,
    pub clock: Arc<dyn Clock>,
    pub spans: Spans,
    pub health: DiskHealth,
}

impl bitacora_wal::Observer for LogObserver {
    fn synced(&self, synced: bitacora_wal::Synced) {
        self.metrics.wal.append_duration.observe(synced.write);
        self.metrics.wal.append_entries.add(synced.entries as u64);
        self.metrics.wal.fsync_duration.observe(synced.sync);
        self.metrics.vitals.syncs.add(self.clock.monotonic(), synced.sync);
        self.metrics.wal.batch_entries.observe_count(synced.entries as u64);
        self.metrics.wal.append_bytes.add(synced.bytes);
        self.spans.logged(&synced);
    }

    fn rolled(&self, _segment: u64) {
        self.health.set_full(false);
        self.metrics.wal.segments_rolled.increment();
        self.metrics.wal.segments.increment();
    }

    fn retired(&self, _segment: u64) {
        self.metrics.wal.segments_retired.increment();
        self.metrics.wal.segments.decrement();
    }

    fn spare_failed(&self, error: &WalError) {
        tracing::warn!(event = "spare_failed", %error, "cannot prepare a spare log segment");
    }

    fn waits_for_room(&self, error: &WalError) {
        self.health.set_full(true);
        tracing::error!(
            event = "log_waits",
            %error,
            "the disk has no space for the next log segment; no write is acknowledged until there \
             is space"
        );
    }

    fn failed(&self, first: &WalError) {
        self.health.failed(first);
        self.metrics.wal.errors.increment();
        tracing::error!(
            event = "log_failed",
            error = %first,
            "the log has failed and accepts no more writes"
        );
    }
}
