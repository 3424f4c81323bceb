//! The diagnosis of a cluster, and the reports from which it is made.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cluster::{CatchUp, MemberRole, NodeRole, SnapshotProgress};
use crate::health::{HealthProblem, NodeHealth};

/// The findings about the cluster, and the report of each member.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Diagnosis {
    pub status: Severity,
    pub served_by: String,
    pub cluster_id: String,
    pub leader: Option<String>,
    pub term: u64,
    pub writable: bool,
    pub fault_tolerance: Option<usize>,
    pub findings: Vec<Finding>,
    pub nodes: Vec<DiagnosedMember>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiagnosedMember {
    pub name: String,
    pub url: String,
    pub role: MemberRole,
    pub reachable: bool,
    pub replicating: Option<bool>,
    pub lag_entries: Option<u64>,
    pub catch_up: Option<CatchUp>,
    pub last_ack_ms: Option<f64>,
    pub round_trip_ms: f64,
    pub clock_ahead_ms: Option<i64>,
    pub report: Option<Report>,
    /// Why there is no report.
    pub error: Option<String>,
}

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    Ok,
    /// For information. Nothing is wrong.
    Note,
    /// The cluster works, but the next failure may stop it.
    Warning,
    /// Something does not work.
    #[default]
    Critical,
}

impl Severity {
    /// A finding about the whole cluster.
    pub fn finding(
        self,
        code: &str,
        message: impl Into<String>,
        action: impl Into<String>,
    ) -> Finding {
        Finding {
            severity: self,
            code: code.to_owned(),
            node: None,
            message: message.into(),
            action: action.into(),
        }
    }
}

impl std::fmt::Display for Severity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

/// One finding.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Finding {
    /// How serious it is.
    pub severity: Severity,
    /// The kind of finding.
    pub code: String,
    /// The node that it is about, if it is about one.
    pub node: Option<String>,
    /// What was found.
    pub message: String,
    /// What to do next.
    pub action: String,
}

/// The report of a node about itself. Older versions leave out some fields.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts in a JSON document"
)]
pub struct Report {
    /// Its name.
    pub node: String,
    /// Its cluster; null if it belongs to none.
    pub cluster_id: Option<String>,
    /// Its problems. Other fields have their details.
    pub problems: NodeHealth,
    /// What its disk has lost, as a sentence. Then it takes no part in the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_entries: Option<String>,
    /// Size of the data that it has quarantined after such a loss.
    pub quarantined_bytes: u64,
    /// How its state is corrupt, or differs from that of other nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub divergence: Option<String>,
    /// Whether it serves no data because of that.
    pub fenced: bool,
    /// Why it cannot call its leader, although heartbeats arrive. Then it is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_call_error: Option<String>,
    /// What it waits for while it belongs to no cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
    /// The phase that `waiting_for` describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub startup_phase: Option<crate::StartupPhase>,
    pub raft_id: Option<u64>,
    /// The version of bitacora that it runs.
    pub version: String,
    pub role: NodeRole,
    pub term: u64,
    /// The last index that it knows to be committed.
    pub commit_index: Option<u64>,
    /// The last index that it has applied.
    pub applied_index: Option<u64>,
    /// Its process id.
    pub pid: Option<u32>,
    /// How long the process has been running.
    pub uptime_ms: Option<u64>,
    /// Its wall clock. A version that does not report it does not report the fields below either.
    pub clock_unix_ms: Option<u64>,
    /// Size of the disk that has the data directory.
    pub disk_size_bytes: Option<u64>,
    /// Free space on this disk.
    pub disk_free_bytes: Option<u64>,
    /// The free space from which it accepts writes again, once it has refused them.
    pub disk_resume_bytes: u64,
    /// The size of its keys, values and history on that disk, without the log.
    pub data_bytes: u64,
    /// The largest `data_bytes` with which it would accept writes, if it started with an empty
    /// data directory.
    pub data_capacity_bytes: u64,
    /// Whether its options name other members. If not, it founds a new cluster when it starts with
    /// an empty data directory.
    pub has_configured_peers: bool,
    /// The free space that the leader's snapshot needs, if it does not fit on that disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_needed_bytes: Option<u64>,
    /// Whether it refuses writes because of too little space.
    pub disk_full: bool,
    /// Whether its index of keys has reached its limit.
    pub state_full: bool,
    /// Its resident memory without the page cache; null on systems other than Linux.
    pub memory_used_bytes: Option<u64>,
    /// Its memory limit.
    pub memory_max_bytes: u64,
    /// Why its last scheduled backup, or its check of `backup_dir`, has failed.
    pub backup_error: Option<String>,
    /// What is wrong with its `backup_dir`, although the uploads work.
    pub backup_warning: Option<String>,
    /// While it leads: why a restore from `backup_dir` would refuse, or take another cluster.
    pub backup_conflict: Option<String>,
    /// While it leads: the id of its head in `backup_dir`.
    pub backup_head: Option<String>,
    /// While it leads: the index that a restore of that head would at least reach.
    pub backup_index: Option<u64>,
    /// While it leads: the age of the oldest entry that such a restore would lack.
    pub backup_lag_ms: Option<u64>,
    /// Its `backup_interval`; null without `backup_dir`.
    pub backup_interval_ms: Option<u64>,
    /// How far back its history reaches; null if it has no changes.
    pub history_age_ms: Option<u64>,
    /// What a discard of all its records would free on disk.
    pub history_bytes: Option<u64>,
    /// Whether `history_max_bytes` limits that history.
    pub history_full: bool,
    /// Which tenant writes most, while it leads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub largest_writer: Option<String>,
    /// How many of its files of values or history are damaged.
    pub damaged_tables: u64,
    /// Why it cannot apply the next entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub apply_blocked: Option<String>,
    /// What was scarce in the last minute, and for which tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shortage: Option<String>,
    /// The progress of the snapshot that it is receiving, if any.
    pub snapshot: Option<SnapshotProgress>,
    /// Usual duration of a recent sync of its log.
    pub fsync_p50_ms: Option<f64>,
    /// Longest duration of a recent sync of its log.
    pub fsync_max_ms: Option<f64>,
    /// How long entries have been waiting for a sync that has not finished.
    pub fsync_pending_ms: Option<f64>,
    /// 95th percentile of the recent delays of its runtime.
    pub runtime_lag_p95_ms: Option<f64>,
    /// Longest recent delay of its runtime.
    pub runtime_lag_max_ms: Option<f64>,
    /// Options that other nodes depend on.
    pub options: Option<Options>,
    /// Active faults, in words; null if fault injection is disabled.
    pub faults: Option<Vec<String>>,
    /// Its access control settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub security: Option<Security>,
}

impl Report {
    /// Whether nothing says that its log or its state is wrong.
    pub fn has_intact_data(&self) -> bool {
        !self.problems.has(HealthProblem::EntriesLost)
            && !self.problems.has(HealthProblem::StateDiverged)
    }
}

/// The options of a node that other nodes depend on.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Options {
    /// The largest body that it accepts from a client.
    pub body_max_bytes: u64,
    /// How often it sends heartbeats when it leads.
    pub heartbeat_interval_ms: u64,
    /// The shortest time without a heartbeat after which it starts an election.
    pub election_timeout_min_ms: u64,
    /// The options of which only the leader's value applies, with their values.
    #[serde(default)]
    pub leader_options: BTreeMap<String, String>,
}

/// The access control settings of a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Security {
    /// The option `insecure`; empty: every client must authenticate, or only this
    /// machine can reach the node.
    pub insecure: String,
    /// The public names of the keys in the file of the cluster secret. The first one is the key
    /// that the node presents; it trusts all. Empty: it has no secret.
    pub keys: Vec<String>,
    /// The key that the node presented before the last swap, if it has run since then.
    pub retired_key: Option<String>,
    /// The first of the tokens that expire soon, the most urgent first.
    pub expiring_tokens: Vec<ExpiringToken>,
    /// The first names of the tokens that were made anonymously, and that nobody has kept.
    pub anonymous_tokens: Vec<String>,
    /// When the first certificate of the chain in `tls_cert` expires.
    pub tls_cert_expires_unix_ms: Option<u64>,
    /// The earliest expiry of an authority in `client_ca`, even if it has passed.
    pub client_ca_expires_unix_ms: Option<u64>,
    /// Why files with keys or certificates cannot be reloaded.
    pub reload_errors: Vec<String>,
    /// The first differences between `credentials_file` and the tokens of the cluster.
    pub credential_errors: Vec<String>,
}

/// A token that expires soon.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ExpiringToken {
    pub name: String,
    /// The time that it has left.
    pub remaining_ms: u64,
}
