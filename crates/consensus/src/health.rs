//! Derives this node's [`NodeHealth`] from the parts that can find a problem. Readiness, routing,
//! the doctor and leadership all read that one value (docs/adr/0047-node-health.md).

use bitacora_api::{HealthProblem, NodeHealth};
use bitacora_os::disk::Failure;

use crate::disk_space::DiskSpaceMonitor;
use crate::integrity::DiskIntegrity;
use crate::raft::{BlockedApply, Raft};

/// The problems that this node has now.
pub(crate) fn local_health(raft: &Raft, disks: &DiskSpaceMonitor) -> NodeHealth {
    let context = raft.context();
    let has_disk_failed = matches!(context.disk_health.failure(), Some(Failure::Io(_)));
    let is_fenced = context.divergence.is_fenced();
    let cannot_call_leader = raft.leader_call_error().is_some();
    let problems = [
        has_disk_failed.then_some(HealthProblem::DiskFailed),
        integrity_problem(&context.disk_integrity.borrow()),
        is_fenced.then_some(HealthProblem::StateDiverged),
        raft.blocked_apply().map(apply_problem),
        disks.local_space().level.problem(),
        cannot_call_leader.then_some(HealthProblem::LeaderUnreachable),
        context
            .memory
            .is_high()
            .then_some(HealthProblem::MemoryHigh),
    ];
    problems.into_iter().flatten().collect()
}

const fn integrity_problem(integrity: &DiskIntegrity) -> Option<HealthProblem> {
    match integrity {
        DiskIntegrity::Intact => None,
        DiskIntegrity::Unconfirmed(_) => Some(HealthProblem::DiskUnconfirmed),
        DiskIntegrity::Withdrawn => Some(HealthProblem::Rejoining),
        DiskIntegrity::Lost(_) => Some(HealthProblem::EntriesLost),
    }
}

const fn apply_problem(blocked: BlockedApply) -> HealthProblem {
    match blocked {
        BlockedApply::Damaged(_) => HealthProblem::ApplyNeedsRepair,
        BlockedApply::Flush(_) | BlockedApply::Snapshot { .. } => HealthProblem::ApplyNeedsSpace,
    }
}
