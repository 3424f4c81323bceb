//! What the nodes have just done. The web UI draws it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::doctor::Report;
use crate::receipt::Ack;

/// What a node has done recently. `now_ms` and `at_ms` are on the node's monotonic clock.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Activity {
    pub now_ms: f64,
    pub report: Report,
    pub view: Cluster,
    pub heartbeats: u64,
    pub writes: Vec<RecentWrite>,
    pub syncs: Vec<RecentSync>,
    pub votes: Vec<RecentVote>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecentWrite {
    pub index: u64,
    pub term: u64,
    pub at_ms: f64,
    pub acks: Vec<Ack>,
    pub quorum: usize,
    pub committed_ms: f64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecentSync {
    pub first_index: u64,
    pub last_index: u64,
    pub ms: f64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecentVote {
    pub term: u64,
    pub pre_vote: bool,
    pub voter: String,
    pub at_ms: f64,
    pub granted: Option<bool>,
    pub ms: Option<f64>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Activities {
    pub served_by: String,
    /// Where the web UI may send its requests if this node fails.
    pub origins: Vec<String>,
    pub nodes: Vec<MemberActivity>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MemberActivity {
    pub name: String,
    pub raft_id: u64,
    pub url: String,
    pub role: crate::MemberRole,
    pub activity: Option<Activity>,
    pub error: Option<String>,
}
