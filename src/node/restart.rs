//! Why a node starts again within its process, and how it reports that.

use bitacora_telemetry::Metrics;
use bitacora_telemetry::metrics::{Label as _, RestartReason};

/// Logs the event `restart`, and counts it.
pub(super) fn report(reason: RestartReason, metrics: &Metrics) {
    metrics.machine.restarts.increment(reason);
    tracing::warn!(
        event = "restart",
        reason = reason.as_str(),
        "{}",
        explain(reason)
    );
}

const fn explain(reason: RestartReason) -> &'static str {
    match reason {
        RestartReason::MemoryExhausted => {
            "refusing requests has not freed enough memory, so the node restarts from its disk. If \
             this repeats, raise its memory limit"
        }
        RestartReason::SnapshotExceedsMemory => {
            "the leader's snapshot does not fit beside the old state, so the node restarts to load \
             it. If this repeats, raise its memory limit"
        }
        RestartReason::ApplyBlocked => {
            "applying is blocked, so the node restarts to load the leader's snapshot"
        }
        RestartReason::LogPurge => {
            "the disk is full, so the node restarts from its newest snapshot to purge its log"
        }
        RestartReason::LogDamaged => {
            "the log is damaged at an entry that a snapshot covers, so the node restarts from that \
             snapshot. Check its disk"
        }
        RestartReason::Rejoin => {
            "the node restarts to quarantine its data, and to join again under a new id"
        }
        RestartReason::ElectedWithLostEntries => {
            "the node was elected although its disk has lost entries, so it restarts to give up \
             leadership"
        }
    }
}
