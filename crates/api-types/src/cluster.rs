//! The nodes, the members, and changes of the members.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::faults::Fault;
use crate::patterns;
use crate::string_enum::string_enum;

string_enum! {
    /// The role of a node in Raft.
    NodeRole {
        Leader = "leader",
        Follower = "follower",
        Candidate = "candidate",
        Learner = "learner",
    }
}

string_enum! {
    /// Whether a member votes.
    MemberRole {
        Voter = "voter",
        Learner = "learner",
    }
}

string_enum! {
    /// Whose data a response has: that of a leader with a majority, or only that of the node.
    ClusterView {
        Leader = "leader",
        Own = "own",
    }
}

/// The status of one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Heartbeat {
    pub cluster_id: Option<String>,
    pub node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raft_id: Option<u64>,
    pub role: NodeRole,
    pub term: u64,
    pub leader: Option<String>,
    pub commit_index: Option<u64>,
    pub applied_index: Option<u64>,
    pub state_hash: Option<String>,
    pub pid: u32,
    pub uptime_ms: u64,
    pub faults: Option<Vec<Fault>>,
    pub version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskStatus>,
    /// Only while the node belongs to no cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
    /// The phase that `waiting_for` describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub startup_phase: Option<StartupPhase>,
}

/// Why a node takes no part in a cluster yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StartupPhase {
    /// It reads its own files, or a backup.
    Loading,
    /// Its disk is empty, and it waits to bootstrap or to join a cluster.
    FindingCluster,
    /// Its data is corrupt, and it waits until the cluster works without it.
    DataCorrupt,
    /// A phase that only a later release knows.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiskStatus {
    pub free_bytes: u64,
    pub reserve_bytes: u64,
    pub low_space: bool,
}

/// The members, as the leader or the responding node sees them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Cluster {
    pub cluster_id: String,
    pub leader: Option<String>,
    pub term: u64,
    pub served_by: String,
    pub view: ClusterView,
    pub writable: Option<bool>,
    /// How many more voters can fail before writes stop.
    pub fault_tolerance: Option<usize>,
    pub members: Vec<ClusterMember>,
    /// After an erasure: how many generations in the backup folder may have the erased values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generations_before_erasure: Option<usize>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClusterMember {
    pub name: String,
    pub raft_id: u64,
    pub url: String,
    pub peer_url: String,
    pub role: MemberRole,
    pub reachable: Option<bool>,
    pub healthy: Option<bool>,
    /// The problems that it has last reported to the leader.
    pub problems: Option<crate::NodeHealth>,
    /// Time since the leader requested that report.
    pub problems_age_ms: Option<u64>,
    pub match_index: Option<u64>,
    pub lag_entries: Option<u64>,
    pub catch_up: Option<CatchUp>,
    pub last_ack_ms: Option<u64>,
    pub snapshot: Option<SnapshotProgress>,
    /// Missing until its files follow an erasure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub erasure: Option<crate::ErasureProgress>,
    pub faults: Option<Vec<Fault>>,
}

/// What a member is receiving. The log follows a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CatchUpPhase {
    /// A snapshot, which it also has to decode.
    Snapshot,
    /// Entries.
    #[default]
    Log,
}

/// The progress of a member that is behind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CatchUp {
    /// What it is receiving.
    pub phase: CatchUpPhase,
    /// How much of this phase is done.
    pub percent: u64,
    /// The estimated time until the end of this phase; null if the member does not gain ground.
    pub remaining_ms: Option<u64>,
}

/// The progress of one snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SnapshotProgress {
    /// Index of the last entry that the snapshot covers.
    #[serde(rename = "index")]
    pub upto: u64,
    /// Bytes of the whole snapshot.
    #[serde(rename = "size_bytes")]
    pub total: u64,
    /// Bytes that the follower has on disk. When it has all of them, it installs the snapshot.
    #[serde(rename = "received_bytes")]
    pub received: u64,
    /// Bytes that the follower has decoded. Decoding starts when all bytes are received.
    #[serde(rename = "decoded_bytes")]
    pub decoded: u64,
}

impl SnapshotProgress {
    /// The progress before anything is sent.
    pub const fn new(upto: u64, total: u64) -> Self {
        Self {
            upto,
            total,
            received: 0,
            decoded: 0,
        }
    }

    /// The bytes that are still to be received, plus those that are still to be decoded.
    pub const fn work_left(&self) -> u64 {
        let to_receive = self.total.saturating_sub(self.received);
        to_receive.saturating_add(self.total.saturating_sub(self.decoded))
    }
}

/// What a change of the members does, and the objections to it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Plan {
    pub change: String,
    pub dry_run: bool,
    pub done: bool,
    pub index: Option<u64>,
    pub allowed: bool,
    pub objections: Vec<Objection>,
    pub notes: Vec<String>,
    pub before: ClusterHealth,
    pub after: ClusterHealth,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Objection {
    pub reason: String,
    pub may_be_forced: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClusterHealth {
    pub voters: Vec<String>,
    pub learners: Vec<String>,
    pub quorum: usize,
    pub active_voters: usize,
    /// How many more voters can fail before writes stop.
    pub fault_tolerance: usize,
}

/// Whether the cluster can spare a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Verdict {
    pub ok: bool,
    pub reason: String,
}

/// The body of `POST /v1/cluster/members/{name}/replace`.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Replacement {
    /// The learner that becomes a voter.
    #[schemars(pattern(patterns::NAME))]
    pub with: String,
}

/// The body of `POST /v1/cluster/transfer`.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferRequest {
    /// Default: the most up-to-date follower.
    #[schemars(pattern(patterns::NAME))]
    pub to: Option<String>,
}

/// A completed transfer of leadership.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Transfer {
    pub change: String,
    pub dry_run: bool,
    pub done: bool,
    pub from: String,
    pub leader: String,
    pub term: u64,
}
