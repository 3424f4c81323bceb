//! Findings about a member that lacks disk space.
//!
//! # Invariants
//! - Advice that destroys something comes last, and only if it would free enough.

use bitacora_api_types::{Finding, HealthProblem, NodeRole, Report, Severity};
use bitacora_types::NodeUrl;

use super::{DiagnosisInput, MIB};

const RUNBOOK: &str = "docs/runbooks/BitacoraDiskLow.md has the steps";
const TOO_LITTLE_DATA: &str = "Deleting keys or history would not free enough";

/// The node refuses writes.
pub(super) fn disk_full(input: &DiagnosisInput<'_>, report: &Report) -> Finding {
    let what = format!(
        "the disk is full: the node accepts no writes, and {} MiB are free; the history takes {} \
         of its {} MiB of data",
        report.disk_free_bytes.unwrap_or_default() / MIB,
        report.history_bytes.unwrap_or_default() / MIB,
        report.data_bytes / MIB
    );
    Severity::Critical.finding("disk_full", what, advice(input, report))
}

/// The node applies nothing until it has more space.
pub(super) fn apply_blocked(input: &DiagnosisInput<'_>, report: &Report) -> Finding {
    let reason = report
        .apply_blocked
        .as_deref()
        .unwrap_or("its disk is full");
    let what = format!("applies no entries: {reason}");
    Severity::Critical.finding("apply_blocked", what, advice(input, report))
}

/// One advice for both findings, so that they never contradict each other.
fn advice(input: &DiagnosisInput<'_>, report: &Report) -> String {
    let missing_bytes = report
        .disk_resume_bytes
        .max(report.snapshot_needed_bytes.unwrap_or_default())
        .saturating_sub(report.disk_free_bytes.unwrap_or_default())
        .max(1);
    let first = format!(
        "free {} MiB on the disk, outside of the data directory, or enlarge it; the node then \
         continues by itself",
        missing_bytes.div_ceil(MIB)
    );
    let otherwise = match Leader::find(input) {
        Some(leader) if leader.report.node != report.node && input.can_spare(&report.node) => {
            for_spare_follower(report, &leader)
        }
        _ => for_needed_node(report, missing_bytes),
    };
    format!("{first}. {otherwise}. {RUNBOOK}")
}

struct Leader<'a> {
    /// Where other nodes reach it.
    url: &'a NodeUrl,
    report: &'a Report,
}

impl<'a> Leader<'a> {
    /// The leader of the highest term.
    fn find(input: &DiagnosisInput<'a>) -> Option<Self> {
        let leaders = input.members.iter().filter_map(|member_report| {
            let report = member_report.verified_report(input.cluster)?;
            (report.role == NodeRole::Leader).then_some(Self {
                url: &member_report.member.url,
                report,
            })
        });
        leaders.max_by_key(|leader| leader.report.term)
    }
}

/// The cluster writes on without this follower, so its disk must hold what the leader has.
fn for_spare_follower(report: &Report, leader: &Leader<'_>) -> String {
    let capacity_bytes = report.data_capacity_bytes;
    let excess_bytes = leader.report.data_bytes.saturating_sub(capacity_bytes);
    if capacity_bytes == 0 {
        return TOO_LITTLE_DATA.to_owned();
    }
    if excess_bytes == 0 {
        return replace_data(report, leader);
    }
    let steps = give_up_data(leader.report, excess_bytes);
    format!(
        "Deleting its data would not help: the cluster has {} MiB more than this disk can hold. \
         {steps}. Then run the doctor again",
        excess_bytes.div_ceil(MIB)
    )
}

fn replace_data(report: &Report, leader: &Leader<'_>) -> String {
    let name = &report.node;
    let start = if report.has_configured_peers {
        "start it".to_owned()
    } else {
        format!(
            "start it with `--join {}`, without which it would found a new cluster",
            leader.url
        )
    };
    format!(
        "Otherwise replace its data, which the other voters have too, and which fits without the \
         old version: if `bitacora cluster ok-to-stop {name}` succeeds, stop the node, delete the \
         contents of its data directory, and {start}"
    )
}

/// The node must continue with the data that it has.
fn for_needed_node(report: &Report, missing_bytes: u64) -> String {
    if report.snapshot_needed_bytes.is_some() {
        return "Leave its data directory as it is: the cluster cannot spare this node".to_owned();
    }
    if report.problems.has(HealthProblem::ApplyNeedsSpace) {
        // The records that wait for the space are not counted in `history_bytes`.
        return format!(
            "As a last resort, give up all history of the cluster, for good: bitacora discard \
             --until {}",
            report.applied_index.unwrap_or_default()
        );
    }
    if report.data_bytes < missing_bytes {
        return TOO_LITTLE_DATA.to_owned();
    }
    give_up_data(report, missing_bytes)
}

/// The least destructive steps that make the data of `report` smaller by `bytes`.
fn give_up_data(report: &Report, bytes: u64) -> String {
    let steps = if report.history_bytes >= Some(bytes) {
        "give up the older history of the whole cluster, for good: bitacora discard --until INDEX"
    } else {
        "delete keys, and give up the history of the whole cluster up to that delete, for good: \
         bitacora discard --until INDEX. A discard alone does not free enough"
    };
    format!("As a last resort, {steps}")
}
