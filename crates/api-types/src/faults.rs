//! Fault injection.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::patterns;

/// The body of `POST /v1/faults`.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewFault {
    #[schemars(extend("enum" = ["disconnect", "pause", "slow-disk", "slow-peer", "drop", "crash", "panic"]))]
    pub kind: String,
    /// `100ms` to `10m`; default: `10s`.
    #[schemars(pattern(patterns::DURATION))]
    pub r#for: Option<String>,
    /// `1ms` to `10s`; default: `200ms`.
    #[schemars(pattern(patterns::DURATION))]
    pub delay: Option<String>,
    /// Default: 30.
    #[serde(
        default,
        deserialize_with = "serde_with::rust::unwrap_or_skip::deserialize"
    )]
    #[schemars(with = "u8", range(min = 1, max = 100))]
    pub percent: Option<u8>,
    /// Default: all other members.
    #[schemars(pattern(patterns::NAME))]
    pub peer: Option<String>,
    #[schemars(extend("enum" = ["in", "out", "both"]))]
    pub direction: Option<String>,
    #[schemars(extend("enum" = ["request", "lock", "log", "consensus"]))]
    pub r#in: Option<String>,
}

/// An injected fault.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Fault {
    #[schemars(extend("enum" = ["disconnect", "pause", "slow-disk", "slow-peer", "drop", "crash", "panic"]))]
    pub kind: String,
    /// For a network fault. Without it, all peers are affected.
    pub peer: Option<String>,
    #[schemars(extend("enum" = ["in", "out", "both"]))]
    pub direction: Option<String>,
    pub delay_ms: Option<u64>,
    pub percent: Option<u8>,
    #[schemars(extend("enum" = ["request", "lock", "log", "consensus"]))]
    pub r#in: Option<String>,
    pub remaining_ms: Option<u64>,
}

#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FaultList {
    pub node: String,
    pub injected: Option<Fault>,
    pub healed: Option<Vec<Fault>>,
    pub active: Vec<Fault>,
}
