//! The JSON form of a planned membership change. An error that refuses the change has it too.

use bitacora_types::{Index, NodeName};
use schemars::JsonSchema;
use serde::Serialize;

use crate::store::{ChangePlan, ClusterHealth};

/// What a change of the members does, and the objections to it.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "Plan")]
pub(crate) struct PlanJson {
    change: String,
    dry_run: bool,
    done: bool,
    index: Option<u64>,
    allowed: bool,
    objections: Vec<ObjectionJson>,
    notes: Vec<String>,
    before: ClusterHealthJson,
    after: ClusterHealthJson,
}

#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "Objection")]
pub(crate) struct ObjectionJson {
    reason: String,
    may_be_forced: bool,
}

#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "ClusterHealth")]
pub(crate) struct ClusterHealthJson {
    voters: Vec<NodeName>,
    learners: Vec<NodeName>,
    quorum: usize,
    active_voters: usize,
    /// How many more voters can fail before writes stop.
    fault_tolerance: usize,
}

pub(crate) fn to_json(
    plan: &ChangePlan,
    is_dry_run: bool,
    is_forced: bool,
    applied_at: Option<Index>,
) -> PlanJson {
    let objections = plan.objections.iter().map(|objection| ObjectionJson {
        reason: objection.reason.clone(),
        may_be_forced: objection.may_be_forced,
    });
    PlanJson {
        change: plan.change.clone(),
        dry_run: is_dry_run,
        done: applied_at.is_some(),
        index: applied_at.map(Index::get),
        allowed: plan.is_allowed(is_forced),
        objections: objections.collect(),
        notes: plan.notes.clone(),
        before: health_json(&plan.before),
        after: health_json(&plan.after),
    }
}

fn health_json(health: &ClusterHealth) -> ClusterHealthJson {
    ClusterHealthJson {
        voters: health.voters.clone(),
        learners: health.learners.clone(),
        quorum: health.quorum,
        active_voters: health.active_voters,
        fault_tolerance: health.failure_tolerance(),
    }
}
