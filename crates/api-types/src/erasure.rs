//! What an erasure leaves alone, and how far a node has followed it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The copies of the values that an erasure would remove.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErasurePlan {
    /// Up to 20 keys whose current value equals one of them.
    pub equal_keys: Vec<String>,
    /// The number of further such keys.
    pub more_equal_keys: u64,
}

/// How far the files of a node follow the erasures.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ErasureProgress {
    /// No file that it uses has a value that was erased up to this index.
    pub index: u64,
    /// Quarantined data and copies of `ARCHIVO_LOG`, which may have such a value.
    pub unerased_files: Vec<String>,
}
