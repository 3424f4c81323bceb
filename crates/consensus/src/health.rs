//! Derives this node's [`NodeHealth`] from the parts that can find a problem. Readiness, routing,
//! the doctor and leadership all read that one value (docs/adr/0047-node-health.md).

use bitacora_api_types::{HealthProblem, NodeHealth};
use bitacora_os::disk::Failure;

use crate::context::Context;
use crate::disk_space::DiskSpaceMonitor;
use crate::integrity::DiskIntegrity;
use crate::raft::{BlockedApply, Raft};

/// The problems that this node has now.
pub(crate) fn local_health(raft: &Raft, disks: &DiskSpaceMonitor) -> NodeHealth {
    let context = raft.context();
    let cannot_call_leader = raft.leader_call_error().is_some();
    let is_memory_high = context.memory.is_high();
    let is_stopping = context.tasks.stop_token().is_requested();
    let others = [
        is_stopping.then_some(HealthProblem::Stopping),
        disks.has_stalled().then_some(HealthProblem::DiskStalled),
        raft.blocked_apply().map(apply_problem),
        disks.local_space().level.problem(),
        cannot_call_leader.then_some(HealthProblem::LeaderUnreachable),
        is_memory_high.then_some(HealthProblem::MemoryHigh),
    ];
    data_problems(context)
        .chain(others.into_iter().flatten())
        .collect()
}

/// The problems that put this node's log or state in doubt. They are cheap enough to check for
/// each request.
pub(crate) fn data_problems(context: &Context) -> impl Iterator<Item = HealthProblem> + use<> {
    let has_disk_failed = matches!(context.disk_health.failure(), Some(Failure::Io(_)));
    let is_fenced = context.divergence.is_fenced();
    let problems = [
        has_disk_failed.then_some(HealthProblem::DiskFailed),
        integrity_problem(&context.disk_integrity.borrow()),
        is_fenced.then_some(HealthProblem::StateDiverged),
    ];
    problems.into_iter().flatten()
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
