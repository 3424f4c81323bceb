//! Response types, limited to the fields that `bitacora` and this client read.
//!
//! Parsing is lenient: a missing field is `None` or empty, and an unknown field is ignored. So a
//! program can also talk to a cluster of another version.
#![expect(missing_docs, reason = "docs/api.md describes the fields")]

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The largest page of a list or of the log that a node returns.
pub const PAGE_MAX: u64 = 1000;

/// The receipt of a write: which nodes have it on disk.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Receipt {
    pub index: u64,
    pub term: u64,
    /// One for each voter.
    pub acks: Vec<Ack>,
    /// How many voters are a majority.
    pub quorum: u64,
    /// How many voters there are.
    pub voters: u64,
    /// For a `PUT`: whether the key is new.
    pub created: Option<bool>,
    /// For a `DELETE`: whether the key existed.
    pub deleted: Option<bool>,
    /// For a transaction: whether all conditions held.
    pub succeeded: Option<bool>,
    /// For a transaction: what each operation returned.
    pub results: Vec<serde_json::Value>,
}

/// The state of one voter in a receipt.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Ack {
    pub node: String,
    /// `leader` or `follower`.
    pub role: String,
    /// `durable` or `pending`.
    pub state: String,
    /// From the proposal until the leader knew that the write was on the node's disk.
    pub ms: Option<f64>,
}

/// What a node reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Heartbeat {
    pub cluster_id: Option<String>,
    /// While the node belongs to no cluster: what it waits for.
    pub waiting_for: Option<String>,
    /// Its name.
    pub node: String,
    /// `leader`, `follower`, `candidate` or `learner`.
    pub role: String,
    pub term: u64,
    /// The name of the leader, as far as the node knows.
    pub leader: Option<String>,
    pub commit_index: Option<u64>,
    pub applied_index: Option<u64>,
    /// Nodes that have applied the same entries have the same hash.
    pub state_hash: Option<String>,
    pub pid: Option<u32>,
    /// The active faults; `None` if the node was started without `--enable-faults`.
    pub faults: Option<Vec<Fault>>,
}

/// A fault that was injected into a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Fault {
    /// `disconnect`, `pause`, `slow-disk`, `slow-peer`, `drop`, `crash` or `panic`.
    pub kind: String,
    /// The other node that it concerns; `None` means all of them.
    pub peer: Option<String>,
    /// `in`, `out` or `both`.
    pub direction: Option<String>,
    pub delay_ms: Option<u64>,
    /// The percentage of messages that are lost.
    pub percent: Option<u64>,
    /// The part of the node that panics.
    #[serde(rename = "in")]
    pub site: Option<String>,
    pub remaining_ms: Option<u64>,
}

/// The response to a request about faults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct FaultsResponse {
    /// The name of the node.
    pub node: String,
    /// The fault that was started, if one was requested.
    pub injected: Option<Fault>,
    /// The faults that were cleared, if that was requested.
    pub healed: Option<Vec<Fault>>,
    pub active: Vec<Fault>,
}

/// The cluster as its leader describes it.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Cluster {
    pub cluster_id: Option<String>,
    /// The name of the leader, if there is one.
    pub leader: Option<String>,
    /// The name of the responding node.
    pub served_by: String,
    /// `leader`, or `own`: the node found no leader and describes what it knows, which may be old.
    pub view: String,
    pub members: Vec<ListedMember>,
}

/// A member, in a description or a diagnosis of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct ListedMember {
    pub name: String,
    pub url: String,
    /// `voter` or `learner`.
    pub role: String,
    pub lag_entries: Option<u64>,
    /// Its progress, while it is behind.
    pub catch_up: Option<CatchUp>,
    /// The time since it last acknowledged something to the leader.
    pub last_ack_ms: Option<f64>,
    /// Only in a diagnosis: whether it responds, and is the node that should be at this URL.
    pub reachable: bool,
    /// Only in a diagnosis.
    pub report: Option<Report>,
}

/// The progress of a member that is behind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct CatchUp {
    /// `snapshot` or `log`.
    pub phase: String,
    /// How much of this phase is done.
    pub percent: u64,
    /// The estimated time until the end of this phase.
    pub remaining_ms: Option<u64>,
}

/// The diagnosis of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Diagnosis {
    /// `ok`, `warning` or `critical`.
    pub status: String,
    /// The name of the responding node.
    pub served_by: String,
    pub cluster_id: Option<String>,
    /// The name of the leader that has a majority.
    pub leader: Option<String>,
    /// The term of the responding node.
    pub term: u64,
    /// Whether the cluster accepts and commits writes.
    pub writable: bool,
    /// The findings, the worst first.
    pub findings: Vec<Finding>,
    pub nodes: Vec<ListedMember>,
}

/// One finding of a diagnosis.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Finding {
    /// `ok`, `note`, `warning` or `critical`.
    pub severity: String,
    pub code: String,
    /// The node that it concerns.
    pub node: Option<String>,
    /// A human-readable description.
    pub message: String,
    /// What to do next.
    pub action: String,
}

/// What a member reports about itself in a diagnosis.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Report {
    /// `leader`, `follower`, `candidate` or `learner`.
    pub role: String,
    pub term: u64,
    pub commit_index: Option<u64>,
    pub applied_index: Option<u64>,
    pub pid: Option<u32>,
    pub uptime_ms: Option<u64>,
    /// How far back its history reaches.
    pub history_age_ms: Option<u64>,
}

/// One page of a list.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Page<T = serde_json::Value> {
    /// The applied index of the state that was read.
    pub index: Option<u64>,
    /// The items in the order of their keys.
    pub items: Vec<T>,
    /// `None` on the last page.
    pub next_cursor: Option<String>,
    pub cluster_id: String,
    /// The TTL of each lease of these items.
    pub lease_ttls_ms: BTreeMap<String, u64>,
}

/// One item of a list.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Item {
    /// The key, if it is text.
    pub key: String,
    /// The key in base64, if it is not text.
    pub key_base64: Option<String>,
    /// The value, if it is text.
    pub value: Option<String>,
    /// The value in base64, if it is not text.
    pub value_base64: Option<String>,
    pub content_type: Option<String>,
    pub create_index: Option<u64>,
    /// The index of the key's last change.
    pub modify_index: Option<u64>,
    /// How many times the key was set since it was created.
    pub version: Option<u64>,
    /// The lease that the key is attached to.
    pub lease: Option<String>,
}

/// The error line with which the server closes a log stream.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct StreamError {
    /// The error code.
    pub error: String,
    /// What to do next.
    pub detail: String,
}

/// One committed entry of the log.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Entry {
    pub index: u64,
    pub term: u64,
    /// Milliseconds since 1970, by the clock of the leader that appended it.
    pub time_ms: Option<u64>,
    /// The name of that leader.
    pub node: Option<String>,
    /// The name of the token of the request, if it had one.
    pub token: Option<String>,
    /// `write`, `batch`, `txn`, `put`, `delete`, `cancel`, `upgrade`, `token`, `leader` or
    /// `membership`.
    pub kind: String,
    /// For `put` and `delete`.
    pub key: Option<String>,
    /// For `put`, if the value is text.
    pub value: Option<String>,
    /// For `put`, in base64 if the value is not text.
    pub value_base64: Option<String>,
    /// For `write` and `batch`.
    #[serde(alias = "operations")]
    pub pairs: Vec<Item>,
    /// For `txn`.
    #[serde(rename = "if")]
    pub conditions: Vec<serde_json::Value>,
    /// For `txn`.
    pub then: Vec<serde_json::Value>,
    /// For `txn`.
    #[serde(rename = "else")]
    pub otherwise: Vec<serde_json::Value>,
    /// The client's id of the write, if it has one.
    pub idempotency_key: Option<String>,
    /// For `upgrade`.
    pub format: Option<u64>,
    /// For `token`: `create`, `renew`, `rotate`, `revoke` or `expire`.
    pub action: Option<String>,
    /// For `token`: its name, unless it is renewed or expires.
    pub name: Option<String>,
    /// For `token`: its id, unless it is revoked.
    pub id: Option<String>,
    /// For `membership`: the names of the voters.
    pub voters: Vec<String>,
    /// For `membership`: the names of the learners.
    pub learners: Vec<String>,
}

/// One line of a watch: part of the initial state, the changes of one entry, or a bookmark (an
/// index up to which nothing is missing).
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct WatchEvent {
    pub index: Option<u64>,
    /// Milliseconds since 1970, by the leader's clock.
    pub time_ms: Option<u64>,
    pub state: Vec<Item>,
    pub changes: Vec<KeyChange>,
}

/// What an entry of the log did to a key.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct KeyChange {
    /// The index of the entry. The lines of a watch have it only once, in [`WatchEvent`].
    pub index: u64,
    /// Milliseconds since 1970, by the leader's clock. In a watch, as the index.
    pub time_ms: u64,
    /// `put` or `delete`.
    pub op: String,
    /// The key, with its new value.
    #[serde(flatten)]
    pub item: Item,
    /// The key before the change. Only in a history, and in a watch with `prev=true`.
    pub prev: Option<Item>,
}

/// The changes of a key.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct History {
    /// The newest first.
    pub changes: Vec<KeyChange>,
    /// Changes before this index may have been discarded.
    pub complete_from: u64,
}

/// An error document of the server (RFC 9457).
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// The error in a few words.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// What to do next.
    pub detail: String,
    /// The error code. It never changes.
    pub code: String,
    /// For writes.
    pub outcome: Option<Outcome>,
    pub retry_after_ms: Option<u64>,
}

/// What is known about a write or a change that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It did not happen and never will.
    NotApplied,
    /// It happened, but on fewer nodes than `acks=` asked for.
    Applied,
    /// It may have happened, or may still happen. Also any value added by a later version.
    #[serde(other)]
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_documented_receipt() {
        let text = r#"{"index":42,"term":3,"acks":[
            {"node":"node1","role":"leader","state":"durable","ms":0.21},
            {"node":"node3","role":"follower","state":"pending"}],
            "quorum":2,"voters":3,"created":true,"new_in_a_later_version":1}"#;
        let receipt: Receipt = serde_json::from_str(text).unwrap();
        assert_eq!((receipt.index, receipt.created, receipt.deleted), (42, Some(true), None));
        assert_eq!(receipt.acks[1].ms, None);
    }

    #[test]
    fn parses_cluster_without_leader() {
        let text = r#"{"cluster_id":"x","leader":null,"term":7,"members":[{"name":"node1",
            "url":"http://127.0.0.1:5000","role":"voter","reachable":null,"match_index":null,
            "lag_entries":null,"last_ack_ms":null}]}"#;
        let cluster: Cluster = serde_json::from_str(text).unwrap();
        assert_eq!((cluster.leader, cluster.members[0].lag_entries), (None, None));
    }

    #[test]
    fn parses_heartbeat_before_first_entry() {
        let text = r#"{"cluster_id":"x","node":"node1","role":"candidate","term":1,"leader":null,
            "commit_index":null,"applied_index":null,"state_hash":"0","pid":7,"uptime_ms":3}"#;
        let heartbeat: Heartbeat = serde_json::from_str(text).unwrap();
        assert_eq!((heartbeat.pid, heartbeat.commit_index), (Some(7), None));
    }
}
