//! Raft messages in protobuf. A receiver ignores fields that it does not know, so a release may add
//! optional ones. Never change or reuse a tag.

use bytes::Bytes;
use prost::Message;

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Vote {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub raft_id: u64,
    /// Whether a majority has elected that node.
    #[prost(bool, tag = "3")]
    pub is_committed: bool,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct LogId {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

/// `/append`, and `/heartbeat` without entries.
#[derive(Clone, PartialEq, Message)]
pub(super) struct AppendRequest {
    #[prost(message, optional, tag = "1")]
    pub vote: Option<Vote>,
    #[prost(message, optional, tag = "2")]
    pub previous: Option<LogId>,
    #[prost(message, optional, tag = "3")]
    pub committed: Option<LogId>,
    /// Each is a little-endian `u32` length and an entry as in the log. A repeated field of empty
    /// entries would take 16 times its size in memory.
    #[prost(bytes = "bytes", tag = "5")]
    pub entries: Bytes,
    #[prost(message, optional, tag = "6")]
    pub confirmation: Option<Confirmation>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Stamp {
    #[prost(fixed64, tag = "1")]
    pub process: u64,
    #[prost(uint64, tag = "2")]
    pub at_us: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Confirmation {
    #[prost(message, required, tag = "1")]
    pub stamp: Stamp,
    #[prost(uint64, tag = "2")]
    pub committed: u64,
}

/// Has one of its first two fields, so that an empty body acknowledges nothing.
#[derive(Clone, PartialEq, Message)]
pub(super) struct AppendResponse {
    /// False if the previous entry does not match.
    #[prost(bool, optional, tag = "1")]
    pub is_durable: Option<bool>,
    #[prost(message, optional, tag = "2")]
    pub higher_vote: Option<Vote>,
    #[prost(message, optional, tag = "5")]
    pub stamp: Option<Stamp>,
}

/// Follows the fields of [`AppendResponse`] in the response to a heartbeat, and shares its tags.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LinkReport {
    #[prost(uint64, tag = "3")]
    pub progress: u64,
    #[prost(bool, tag = "4")]
    pub cannot_call_leader: bool,
}

/// `/vote` and `/pre-vote`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct VoteRequest {
    #[prost(message, optional, tag = "1")]
    pub vote: Option<Vote>,
    #[prost(message, optional, tag = "2")]
    pub last: Option<LogId>,
    /// The vote of the leader that has requested this election.
    #[prost(message, optional, tag = "3")]
    pub transfer_from: Option<Vote>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct VoteResponse {
    #[prost(message, optional, tag = "1")]
    pub vote: Option<Vote>,
    #[prost(message, optional, tag = "2")]
    pub last: Option<LogId>,
    #[prost(bool, tag = "3")]
    pub is_granted: bool,
}

/// `/transfer-leader`. The response is empty.
#[derive(Clone, PartialEq, Message)]
pub(super) struct TransferRequest {
    #[prost(message, optional, tag = "1")]
    pub vote: Option<Vote>,
    #[prost(message, optional, tag = "2")]
    pub last: Option<LogId>,
    #[prost(uint64, tag = "3")]
    pub successor: u64,
}

/// `/snapshot`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ChunkRequest {
    #[prost(message, optional, tag = "1")]
    pub vote: Option<Vote>,
    /// Encoded as in the snapshot.
    #[prost(bytes = "bytes", tag = "2")]
    pub meta: Bytes,
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    #[prost(uint64, tag = "4")]
    pub total_bytes: u64,
    #[prost(bytes = "bytes", tag = "5")]
    pub data: Bytes,
    /// The checksum of the manifest.
    #[prost(fixed32, tag = "6")]
    pub fingerprint: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ChunkResponse {
    #[prost(message, optional, tag = "1")]
    pub vote: Option<Vote>,
    #[prost(uint64, tag = "2")]
    pub next_offset: u64,
    /// Replaces `next_offset` from the last chunk until the snapshot is installed.
    #[prost(uint64, optional, tag = "3")]
    pub decoded_bytes: Option<u64>,
}

/// `/read-index`. The request is empty.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ReadIndexResponse {
    #[prost(uint64, optional, tag = "1")]
    pub index: Option<u64>,
    /// Without an index: whether the node leads, but no majority confirms it.
    #[prost(bool, tag = "2")]
    pub lacks_quorum: bool,
}

/// The tests of `codec` have the other messages.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_report_is_the_golden_bytes() {
        let report = LinkReport {
            progress: 7,
            cannot_call_leader: true,
        };
        let golden = include_bytes!("../../../../../tests/data/formats/link-report.bin");
        assert_eq!(report.encode_to_vec(), golden);
    }

    #[test]
    fn a_read_index_response_is_the_golden_bytes() {
        let response = ReadIndexResponse {
            index: Some(9),
            lacks_quorum: true,
        };
        let golden = include_bytes!("../../../../../tests/data/formats/read-index-response.bin");
        assert_eq!(response.encode_to_vec(), golden);
    }
}
