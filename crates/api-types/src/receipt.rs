//! What a write did, and which nodes have it on disk.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::keys::Item;
use crate::string_enum::string_enum;

/// The receipt of a write.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Receipt {
    pub index: u64,
    #[serde(default)]
    pub term: u64,
    #[serde(default)]
    pub acks: Vec<Ack>,
    #[serde(default)]
    pub quorum: usize,
    #[serde(default)]
    pub voters: usize,
    /// The new number, if the only operation was `add`.
    pub value: Option<i64>,
    #[serde(flatten)]
    pub effect: Effect,
    pub trace_id: Option<String>,
    /// An earlier request with the same `Idempotency-Key` has made the write, at `index`.
    pub duplicate: Option<bool>,
    /// The lease that the request has granted.
    pub lease: Option<String>,
}

/// What a write did.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Effect {
    pub created: Option<bool>,
    pub deleted: Option<bool>,
    pub succeeded: Option<bool>,
    pub results: Option<Vec<OperationResult>>,
}

string_enum! {
    /// Whether an entry is on a disk.
    AckState {
        Durable = "durable",
        Pending = "pending",
    }
}

/// Whether a voter has an entry on disk.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Ack {
    pub node: String,
    pub role: crate::NodeRole,
    pub state: AckState,
    /// The time from the proposal until the entry was durable.
    pub ms: Option<f64>,
    /// Only in the activity of a node: the time from the proposal until the entry was sent.
    pub sent_ms: Option<f64>,
}

/// What an operation of a transaction did. The fields depend on its `op`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum OperationResult {
    Put {
        created: bool,
    },
    Add {
        value: i64,
    },
    Delete {
        #[serde(deserialize_with = "Option::deserialize")]
        deleted: Option<u64>,
    },
    Get {
        #[serde(deserialize_with = "Option::deserialize")]
        item: Option<Box<Item>>,
    },
    List {
        items: Vec<Item>,
        next_cursor: Option<String>,
    },
    Grant {
        lease: String,
    },
    Txn {
        succeeded: bool,
        results: Vec<OperationResult>,
    },
    Compact {
        compacted: bool,
    },
    Evicted {
        evicted: bool,
    },
    /// A result that a later version has added.
    #[schemars(skip)]
    Other(serde_json::Value),
}
