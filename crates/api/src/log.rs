//! Entries of the log. A transaction has the form that `POST /v1/txn` accepts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::keys::Item;

/// A committed entry. `kind` decides which other fields it has.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LogEntry {
    pub index: u64,
    pub term: u64,
    pub time_ms: Option<u64>,
    pub node: Option<String>,
    pub token: Option<String>,
    pub token_id: Option<String>,
    #[schemars(extend("enum" = ["leader", "membership", "put", "delete", "write", "txn", "cancel", "upgrade", "token"]))]
    pub kind: String,
    #[serde(flatten)]
    pub item: Item,
    pub ttl_ms: Option<u64>,
    /// `*` or an index. If a precondition did not hold, the entry has changed nothing.
    pub if_match: Option<serde_json::Value>,
    pub if_none_match: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pairs: Vec<Item>,
    #[serde(flatten)]
    pub txn: LoggedTxn,
    pub voters: Option<Vec<String>>,
    pub learners: Option<Vec<String>>,
    pub format: Option<u8>,
    /// Of a token: `create`, `renew`, `rotate`, `revoke` or `expire`.
    pub action: Option<String>,
    pub name: Option<String>,
    pub id: Option<String>,
    pub idempotency_key: Option<String>,
}

#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LoggedTxn {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub r#if: Vec<LoggedCondition>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub then: Vec<LoggedOperation>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub r#else: Vec<LoggedOperation>,
}

#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LoggedCondition {
    #[serde(flatten)]
    pub target: Target,
    #[schemars(extend("enum" = ["=", "!=", "<", ">"]))]
    pub op: Option<String>,
    pub number: Option<i64>,
}

#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LoggedOperation {
    pub op: String,
    #[serde(flatten)]
    pub target: Target,
    pub ttl: Option<String>,
    pub index: Option<u64>,
    pub amount: Option<i64>,
    pub limit: Option<u32>,
    pub txn: Option<LoggedTxn>,
}

/// A range or a key, with the fields that are compared or set.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Target {
    pub prefix: Option<String>,
    pub prefix_base64: Option<String>,
    pub start: Option<String>,
    pub start_base64: Option<String>,
    pub end: Option<String>,
    pub end_base64: Option<String>,
    #[serde(flatten)]
    pub item: Item,
}
