//! The JSON form of a planned membership change. An error that refuses the change has it too.

use bitacora_api_types::{self as api, Objection, Plan};
use bitacora_types::Index;

use crate::store::{ChangePlan, ClusterHealth, Force};

/// How a change is made.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ChangeMode {
    pub is_dry_run: bool,
    /// Make the change even if it stops writes.
    pub is_forced: bool,
}

impl ChangeMode {
    pub(crate) const fn force(self) -> Force {
        if self.is_forced {
            Force::Yes
        } else {
            Force::No
        }
    }
}

pub(crate) fn to_json(plan: &ChangePlan, mode: ChangeMode, applied_at: Option<Index>) -> Plan {
    let objections = plan.objections.iter().map(|objection| Objection {
        reason: objection.reason.clone(),
        may_be_forced: objection.may_be_forced,
    });
    Plan {
        change: plan.change.clone(),
        dry_run: mode.is_dry_run,
        done: applied_at.is_some(),
        index: applied_at.map(Index::get),
        allowed: plan.is_allowed(mode.force()),
        objections: objections.collect(),
        notes: plan.notes.clone(),
        before: health_json(&plan.before),
        after: health_json(&plan.after),
    }
}

fn health_json(health: &ClusterHealth) -> api::ClusterHealth {
    api::ClusterHealth {
        voters: health.voters.iter().map(ToString::to_string).collect(),
        learners: health.learners.iter().map(ToString::to_string).collect(),
        quorum: health.quorum,
        active_voters: health.active_voters,
        fault_tolerance: health.failure_tolerance(),
    }
}
