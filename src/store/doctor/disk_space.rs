//! Findings about a member that lacks disk space.
//!
//! # Invariants
//! - Advice that destroys something comes last, and only if it would free enough.

use bitacora_api::{Finding, NodeRole, Report, Severity};

use super::DiagnosisInput;
use super::member::MIB;

const RUNBOOK: &str = "docs/runbooks/BitacoraDiskLow.md has the steps";

/// The node refuses writes.
pub(super) fn disk_full(report: &Report) -> Finding {
    let free_bytes = report.disk_free_bytes.unwrap_or_default();
    let history_bytes = report.history_bytes.unwrap_or_default();
    let missing_bytes = report.disk_resume_bytes.saturating_sub(free_bytes).max(1);
    let what = format!(
        "the disk is full: the node accepts no writes, and {} MiB are free; the history takes {} \
         of its {} MiB of data",
        free_bytes / MIB,
        history_bytes / MIB,
        report.data_bytes / MIB
    );
    let last_resort = if history_bytes >= missing_bytes {
        " As a last resort, give up the older history of the whole cluster, for good: bitacora \
         discard --until INDEX."
    } else if report.data_bytes >= missing_bytes {
        " As a last resort, delete keys, and give up the history of the whole cluster up to that \
         delete, for good: bitacora discard --until INDEX. A discard alone does not free enough."
    } else {
        ""
    };
    let next = format!(
        "{}.{last_resort} {RUNBOOK}",
        free_space_advice(missing_bytes)
    );
    Severity::Critical.finding("disk_full", what, next)
}

/// The node applies nothing until it has more space.
pub(super) fn apply_blocked(input: &DiagnosisInput<'_>, report: &Report) -> Finding {
    let reason = report
        .apply_blocked
        .as_deref()
        .unwrap_or("its disk is full");
    let next = match report.snapshot_needed_bytes {
        Some(needed_bytes) => snapshot_advice(input, report, needed_bytes),
        None => format!("free space on the disk, or enlarge it. {RUNBOOK}"),
    };
    Severity::Critical.finding(
        "apply_blocked",
        format!("applies no entries: {reason}"),
        next,
    )
}

/// What to do about a snapshot of the leader that does not fit beside the node's own data.
fn snapshot_advice(input: &DiagnosisInput<'_>, report: &Report, needed_bytes: u64) -> String {
    let name = &report.node;
    let free_bytes = report.disk_free_bytes.unwrap_or_default();
    let first = free_space_advice(needed_bytes.saturating_sub(free_bytes).max(1));
    // The data that the disk could hold without the node's own, and still accept writes.
    let capacity_bytes = free_bytes
        .saturating_add(report.data_bytes)
        .saturating_sub(report.disk_resume_bytes);
    // The snapshot that was refused may be from before a discard, so the leader's data counts.
    let leaders = input
        .verified_reports()
        .filter(|other| other.role == NodeRole::Leader);
    let cluster_bytes = leaders.map(|leader| leader.data_bytes).max();
    let excess_bytes = cluster_bytes
        .unwrap_or_default()
        .saturating_sub(capacity_bytes);

    let otherwise = if cluster_bytes.is_none() || !input.can_spare(name) {
        "Leave its data directory as it is: the cluster cannot spare this node.".to_owned()
    } else if excess_bytes == 0 {
        format!(
            "Otherwise replace its data, which the other voters have too, and which fits without \
             the old version: if `bitacora cluster ok-to-stop {name}` succeeds, stop the node, \
             delete the contents of its data directory, and start it."
        )
    } else if capacity_bytes > 0 {
        format!(
            "Deleting its data would not help: the cluster has {} MiB more than this disk can \
             hold. As a last resort, delete that many keys, give up the history of the whole \
             cluster up to that delete, for good (bitacora discard --until INDEX), and run the \
             doctor again.",
            excess_bytes.div_ceil(MIB)
        )
    } else {
        "Deleting data would not help: other files fill this disk.".to_owned()
    };
    format!("{first}. {otherwise} {RUNBOOK}")
}

fn free_space_advice(missing_bytes: u64) -> String {
    format!(
        "free {} MiB on the disk, outside of the data directory, or enlarge it; the node then \
         continues by itself",
        missing_bytes.div_ceil(MIB)
    )
}
