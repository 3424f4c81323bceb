//! The JSON form of a planned membership change. An error that refuses the change has it too.

use bitacora_types::{Index, NodeName};
use schemars::JsonSchema;
use serde::Serialize;

use crate::store::{ClusterHealth, Plan};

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
    why: String,
    may_be_forced: bool,
}

#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "ClusterHealth")]
pub(crate) struct ClusterHealthJson {
    voters: Vec<NodeName>,
    learners: Vec<NodeName>,
    quorum: usize,
    answering: usize,
    /// How many more voters can fail before writes stop.
    may_fail: usize,
}

pub(crate) fn to_json(plan: &Plan, is_dry: bool, is_forced: bool, done: Option<Index>) -> PlanJson {
    let objections = plan.objections.iter().map(|objection| ObjectionJson {
        why: objection.why.clone(),
        may_be_forced: objection.may_be_forced,
    });
    PlanJson {
        change: plan.change.clone(),
        dry_run: is_dry,
        done: done.is_some(),
        index: done.map(Index::get),
        allowed: plan.is_allowed(is_forced),
        objections: objections.collect(),
        notes: plan.notes.clone(),
        before: shape(&plan.before),
        after: shape(&plan.after),
    }
}

fn shape(shape: &ClusterHealth) -> ClusterHealthJson {
    ClusterHealthJson {
        voters: shape.voters.clone(),
        learners: shape.learners.clone(),
        quorum: shape.quorum,
        answering: shape.answering,
        may_fail: shape.may_fail(),
    }
}
