//! The space on a member's disk.

use bitacora_api_types::HealthProblem;
use serde::{Deserialize, Serialize};

/// What a disk has space for, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SpaceLevel {
    /// Only for internal entries: votes, a new leader's first entry, memberships.
    Reserve,
    /// For deletes too.
    Deletes,
    /// For all writes.
    Enough,
}

impl SpaceLevel {
    /// This level as a problem of the node.
    pub(crate) const fn problem(self) -> Option<HealthProblem> {
        match self {
            Self::Reserve => Some(HealthProblem::DiskFull),
            Self::Deletes => Some(HealthProblem::DiskLow),
            Self::Enough => None,
        }
    }
}

/// The space on the disk of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// What may still be written.
    pub level: SpaceLevel,
    /// Free bytes.
    #[serde(rename = "free_bytes")]
    pub free: u64,
    /// Bytes that the node keeps free.
    #[serde(rename = "reserve_bytes")]
    pub reserve: u64,
    /// Bytes that must be free before the node accepts writes again.
    #[serde(rename = "enough_bytes")]
    pub enough: u64,
}

impl DiskSpace {
    /// Bytes to free until the node accepts writes again.
    pub fn bytes_to_free(&self) -> u64 {
        self.enough.saturating_sub(self.free)
    }
}
