//! Keys, pages of keys, and their changes.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::string_enum::string_enum;

/// The largest page of a list or of the log that a node returns.
pub const PAGE_MAX: u64 = 1000;

/// A key, with as much of its value and metadata as the document has.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Item {
    /// The key, if it is text.
    #[serde(skip_serializing_if = "String::is_empty")]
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
    /// Only in the log and in `prev`: the value is missing, because this node cannot read it from its disk.
    pub damaged: Option<bool>,
    /// Only in the log, in a key's history and in `prev`: an administrator has erased the value.
    pub erased: Option<bool>,
    /// Only in a summary of the log: the length of a value of which only the beginning is here.
    pub value_bytes: Option<usize>,
}

/// Some keys of a range, in order.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Page {
    pub items: Vec<Item>,
    #[serde(default)]
    pub count: usize,
    pub next_cursor: Option<String>,
    pub index: Option<u64>,
    #[serde(default)]
    pub cluster_id: String,
    /// As in the header `Bitacora-History-Id`: unlike the id of the cluster, a restore keeps it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_id: Option<String>,
    /// The TTL of each lease of these keys.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lease_ttls_ms: BTreeMap<String, u64>,
    /// Those of these leases that `ttl=` has created for one key. The others belong to clients.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub implicit_leases: BTreeSet<String>,
    /// Only with `folders=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub folders: Option<Vec<Folder>>,
}

/// The keys that have a prefix, which ends with a slash.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Folder {
    pub prefix: Option<String>,
    pub prefix_base64: Option<String>,
    pub count: u64,
}

/// The recent changes of a key, the newest first.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct History {
    pub changes: Vec<KeyChange>,
    pub next_before: Option<u64>,
    /// No change is missing from this index on.
    #[serde(default)]
    pub complete_from: u64,
}

string_enum! {
    /// The kind of a change.
    ChangeOp {
        Put = "put",
        Delete = "delete",
    }
}

/// What an entry of the log did to a key.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KeyChange {
    /// The key, with its new value.
    #[serde(flatten)]
    pub item: Item,
    pub op: ChangeOp,
    /// The key before the change. A watch has it only with `prev=true`.
    pub prev: Option<Item>,
    /// The key gets a new lease with this TTL.
    pub ttl_ms: Option<u64>,
    /// Only in a history. A record and a watch have the index, the time and the author once.
    pub index: Option<u64>,
    pub time_ms: Option<u64>,
    pub author: Option<String>,
}

/// A line of a watch: a part of the first `state`, the `changes` of one entry, or a bookmark, which
/// has an `index` up to which nothing is missing.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WatchEvent {
    pub index: Option<u64>,
    /// Milliseconds since 1970, by the leader's clock.
    pub time_ms: Option<u64>,
    pub author: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<KeyChange>,
    pub state: Option<Vec<Item>>,
    /// Of a bookmark: the age of the node's state, or null if more changes follow at once.
    #[serde(deserialize_with = "serde_with::rust::double_option::deserialize")]
    pub staleness_ms: Option<Option<u64>>,
}
