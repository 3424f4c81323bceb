//! Leases and locks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::keys::Item;
use crate::patterns;

/// The body of `POST /v1/leases`.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("examples" = [{"ttl": "10s"}]))]
pub struct NewLease {
    #[schemars(pattern(patterns::DURATION))]
    pub ttl: String,
    /// By default, the cluster chooses the id.
    #[schemars(pattern(patterns::LEASE_ID), length(max = 16))]
    pub lease: Option<String>,
}

/// A lease and its remaining time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Lease {
    #[serde(rename = "lease")]
    pub id: String,
    pub ttl_ms: u64,
    pub remaining_ms: u64,
    pub key_count: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<Vec<Item>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Leases {
    pub leases: Vec<Lease>,
    pub next_cursor: Option<String>,
}

/// A client that holds a lock or waits for it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LockClient {
    #[serde(flatten)]
    pub item: Item,
    /// The fencing token.
    pub token: u64,
}

/// The holder of a lock, and then the clients that wait for it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LockQueue {
    pub queue: Vec<LockClient>,
}
