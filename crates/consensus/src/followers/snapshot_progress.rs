//! The progress of a snapshot that a leader sends to a follower.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The progress of one snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotProgress {
    /// Index of the last entry that the snapshot covers.
    #[serde(rename = "index")]
    pub upto: u64,
    /// Bytes of the whole snapshot.
    #[serde(rename = "size_bytes")]
    pub total: u64,
    /// Bytes that the follower has on disk. When it has all of them, it installs the snapshot.
    #[serde(rename = "received_bytes")]
    pub received: u64,
    /// Bytes that the follower has decoded. Decoding starts when all bytes are received.
    #[serde(rename = "decoded_bytes")]
    pub decoded: u64,
}

impl SnapshotProgress {
    /// The progress before anything is sent.
    pub(crate) const fn new(upto: u64, total: u64) -> Self {
        Self { upto, total, received: 0, decoded: 0 }
    }

    /// The bytes that are still to be received, plus those that are still to be decoded.
    pub(super) const fn work_left(&self) -> u64 {
        let to_receive = self.total.saturating_sub(self.received);
        to_receive.saturating_add(self.total.saturating_sub(self.decoded))
    }
}
