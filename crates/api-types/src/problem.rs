//! Errors, and the outcome of a write.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::cluster::Plan;
use crate::error_code::ErrorCode;
use crate::receipt::{Ack, Effect, Receipt};
use crate::string_enum::string_enum;

/// RFC 9457. For a write, `outcome` says whether it was applied.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Problem {
    pub r#type: String,
    pub title: String,
    pub status: u16,
    pub detail: String,
    pub code: ErrorCode,
    pub outcome: Option<Outcome>,
    pub retry_after_ms: Option<u64>,
    #[serde(flatten)]
    pub more: Box<Extensions>,
}

impl Problem {
    /// The outcome of the attempt that got this error. If it names none, a status from 400 to 499
    /// proves that nothing happened.
    pub fn attempt_outcome(&self) -> Outcome {
        match self.outcome {
            Some(outcome) => outcome,
            None if (400..500).contains(&self.status) => Outcome::NotApplied,
            None => Outcome::Unknown,
        }
    }
}

/// Whether a node's error holds for all attempts of a write with an `Idempotency-Key`, because it
/// comes from the log. Any other error says nothing about an earlier attempt, so a refusal before
/// the log needs a status such as 503. `tests/data/write-outcome-cases.json` has the cases.
pub const fn settles_write(status: u16, outcome: Option<Outcome>) -> bool {
    matches!(status, 404 | 409 | 412 | 422) || matches!(outcome, Some(Outcome::Applied))
}

/// An error inside a successful response, for example in a line of a stream.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InlineError {
    pub error: ErrorCode,
    pub outcome: Option<Outcome>,
    pub detail: String,
    #[serde(flatten)]
    pub more: Box<Extensions>,
}

/// The fields that only some errors have.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Extensions {
    /// The index of the key's last change, or null if the key does not exist.
    #[serde(deserialize_with = "serde_with::rust::double_option::deserialize")]
    pub actual: Option<Option<u64>>,
    /// The oldest index that the node still has.
    pub first_index: Option<u64>,
    /// The time of that index, in milliseconds since 1970.
    pub first_time_ms: Option<u64>,
    pub receipt: Option<Receipt>,
    pub low_space: Option<Vec<Shortage>>,
    /// The path that reports the state of the write.
    pub write: Option<String>,
    pub plan: Option<Plan>,
    pub node: Option<String>,
    #[serde(deserialize_with = "serde_with::rust::double_option::deserialize")]
    pub leader: Option<Option<String>>,
    pub trace_id: Option<String>,
}

/// A node that lacks disk space.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Shortage {
    pub node: String,
    pub free_bytes: u64,
    pub reserve_bytes: u64,
    pub missing_bytes: u64,
}

/// What is known about a write or a change that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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

impl Outcome {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotApplied => "not_applied",
            Self::Applied => "applied",
            Self::Unknown => "unknown",
        }
    }
}

string_enum! {
    /// What has become of a write.
    WriteState {
        Pending = "pending",
        Applied = "applied",
        Rejected = "rejected",
        Cancelled = "cancelled",
    }
}

/// The state of a write that has an `Idempotency-Key`.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WriteStatus {
    #[serde(flatten)]
    pub effect: Effect,
    #[serde(flatten)]
    pub acks: Option<Durability>,
    #[serde(flatten)]
    pub error: Option<InlineError>,
    pub state: WriteState,
    pub index: Option<u64>,
    pub term: Option<u64>,
    /// With `cancelled`, if the cluster may have forgotten writes: this state is certain only if
    /// the first attempt was sent less than so many milliseconds ago.
    pub certain_within_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Durability {
    pub acks: Vec<Ack>,
    pub quorum: usize,
    pub voters: usize,
}
