//! The binary format of messages between nodes: entries, votes, transfers of leadership, read
//! indexes and snapshot chunks. `docs/formats.md` describes it.
//!
//! The tests of `codec` cover this file too.

use std::time::Duration;

use bitacora_types::Index;
use bytes::{Buf, BufMut, Bytes};
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};

use crate::raft::codec::{
    CodecError, Result, check_version, decode_entry, decode_snapshot_meta, encode_snapshot_meta,
    ensure_fully_consumed, estimated_entry_len, get_flag, get_optional_log_id, get_vote, put_entry,
    put_optional_log_id, put_vote, take_bytes, versioned_buffer,
};
use crate::raft::error::BarrierError;
use crate::raft::read_barrier::BarrierResult;
use crate::raft::types::{Entry, LogId, SnapshotMeta, TypeConfig, Vote};

/// The age if no majority has responded to the sender yet.
pub(crate) const NO_QUORUM_YET: u32 = u32::MAX;

/// Entries or a heartbeat. `quorum_age`: time since a majority responded to the sender.
pub(crate) fn encode_append(
    request: &AppendEntriesRequest<TypeConfig>,
    quorum_age: Option<Duration>,
) -> Bytes {
    let size = |entry: &Entry| estimated_entry_len(entry).saturating_add(size_of::<u32>());
    let entries: usize = request.entries.iter().map(size).sum();
    let mut out = versioned_buffer(entries.saturating_add(64));
    put_vote(&mut out, &request.vote);
    put_optional_log_id(&mut out, request.prev_log_id);
    put_optional_log_id(&mut out, request.leader_commit);
    let age_ms = quorum_age.and_then(|age| u32::try_from(age.as_millis()).ok());
    out.put_u32_le(age_ms.unwrap_or(NO_QUORUM_YET));
    out.put_u32_le(u32::try_from(request.entries.len()).unwrap_or(u32::MAX));
    for entry in &request.entries {
        let length_at = out.len();
        out.put_u32_le(0);
        let start = out.len();
        put_entry(&mut out, entry);
        let length = u32::try_from(out.len().saturating_sub(start)).unwrap_or(u32::MAX);
        if let Some(length_at) = out.get_mut(length_at..start) {
            length_at.copy_from_slice(&length.to_le_bytes());
        }
    }
    out.freeze()
}

/// Entries or a heartbeat, as a follower receives it.
pub(crate) struct AppendMessage {
    pub(crate) request: AppendEntriesRequest<TypeConfig>,
    /// Time since a majority responded to the leader, if one has responded in its term.
    pub(crate) quorum_age: Option<Duration>,
}

pub(crate) fn decode_append(mut bytes: Bytes) -> Result<AppendMessage> {
    check_version(&mut bytes)?;
    let vote = get_vote(&mut bytes)?;
    let prev_log_id = get_optional_log_id(&mut bytes)?;
    let leader_commit = get_optional_log_id(&mut bytes)?;
    let quorum_age = match bytes.try_get_u32_le()? {
        NO_QUORUM_YET => None,
        age_ms => Some(Duration::from_millis(u64::from(age_ms))),
    };
    let count = bytes.try_get_u32_le()?;
    let mut entries = Vec::new();
    for _ in 0..count {
        let length = usize::try_from(bytes.try_get_u32_le()?).unwrap_or(usize::MAX);
        entries.push(decode_entry(take_bytes(&mut bytes, length)?)?);
    }
    check_consecutive(prev_log_id, &entries)?;
    let request = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit };
    ensure_fully_consumed(&bytes, AppendMessage { request, quorum_age })
}

/// openraft relies on consecutive entries. A faulty node must not crash this one.
fn check_consecutive(previous: Option<LogId>, entries: &[Entry]) -> Result<()> {
    let mut expected = previous.map_or(0, |id| id.index.saturating_add(1));
    for entry in entries {
        if entry.log_id.index != expected {
            let what = "an entry's index, which must follow the previous one,";
            return Err(CodecError::InvalidValue { what, found: entry.log_id.index });
        }
        expected = expected.saturating_add(1);
    }
    Ok(())
}

/// The response to entries or to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendResponse {
    /// All entries of the request are on disk.
    Success,
    /// The previous entry does not match.
    Conflict,
    /// The sender was deposed.
    HigherVote(Vote),
}

const APPEND_SUCCESS: u8 = 0;
const APPEND_CONFLICT: u8 = 2;
const APPEND_HIGHER_VOTE: u8 = 3;

pub(crate) fn encode_append_response(response: &AppendResponse) -> Bytes {
    let mut out = versioned_buffer(32);
    match response {
        AppendResponse::Success => out.put_u8(APPEND_SUCCESS),
        AppendResponse::Conflict => out.put_u8(APPEND_CONFLICT),
        AppendResponse::HigherVote(vote) => {
            out.put_u8(APPEND_HIGHER_VOTE);
            put_vote(&mut out, vote);
        }
    }
    out.freeze()
}

pub(crate) fn decode_append_response(mut bytes: Bytes) -> Result<AppendResponse> {
    check_version(&mut bytes)?;
    let response = match bytes.try_get_u8()? {
        APPEND_SUCCESS => AppendResponse::Success,
        APPEND_CONFLICT => AppendResponse::Conflict,
        APPEND_HIGHER_VOTE => AppendResponse::HigherVote(get_vote(&mut bytes)?),
        found => {
            let found = u64::from(found);
            return Err(CodecError::InvalidValue { what: "an append's response", found });
        }
    };
    ensure_fully_consumed(&bytes, response)
}

pub(crate) fn encode_vote_request(request: &VoteRequest<TypeConfig>) -> Bytes {
    let mut out = versioned_buffer(48);
    put_vote(&mut out, &request.vote);
    put_optional_log_id(&mut out, request.last_log_id);
    out.put_u8(u8::from(request.leadership_transfer_from.is_some()));
    request.leadership_transfer_from.iter().for_each(|vote| put_vote(&mut out, vote));
    out.freeze()
}

pub(crate) fn decode_vote_request(mut bytes: Bytes) -> Result<VoteRequest<TypeConfig>> {
    check_version(&mut bytes)?;
    let vote = get_vote(&mut bytes)?;
    let last_log_id = get_optional_log_id(&mut bytes)?;
    let is_transfer = get_flag(&mut bytes, "a vote request's transfer flag")?;
    let leadership_transfer_from = is_transfer.then(|| get_vote(&mut bytes)).transpose()?;
    ensure_fully_consumed(&bytes, VoteRequest { vote, last_log_id, leadership_transfer_from })
}

pub(crate) fn encode_vote_response(response: &VoteResponse<TypeConfig>) -> Bytes {
    let mut out = versioned_buffer(48);
    put_vote(&mut out, &response.vote);
    put_optional_log_id(&mut out, response.last_log_id);
    out.put_u8(u8::from(response.vote_granted));
    out.freeze()
}

pub(crate) fn decode_vote_response(mut bytes: Bytes) -> Result<VoteResponse<TypeConfig>> {
    check_version(&mut bytes)?;
    let vote = get_vote(&mut bytes)?;
    let last_log_id = get_optional_log_id(&mut bytes)?;
    let vote_granted = get_flag(&mut bytes, "a vote's response")?;
    ensure_fully_consumed(&bytes, VoteResponse { vote, vote_granted, last_log_id })
}

pub(crate) fn encode_transfer_leader(request: &TransferLeaderRequest<TypeConfig>) -> Bytes {
    let mut out = versioned_buffer(64);
    put_vote(&mut out, request.from_leader());
    out.put_u64_le(*request.to_node_id());
    put_optional_log_id(&mut out, request.last_log_id().copied());
    out.freeze()
}

pub(crate) fn decode_transfer_leader(
    mut bytes: Bytes,
) -> Result<TransferLeaderRequest<TypeConfig>> {
    check_version(&mut bytes)?;
    let from = get_vote(&mut bytes)?;
    let to = bytes.try_get_u64_le()?;
    let last_log_id = get_optional_log_id(&mut bytes)?;
    ensure_fully_consumed(&bytes, TransferLeaderRequest::new(from, to, last_log_id))
}

/// A chunk of a snapshot on its way to a follower.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SnapshotChunk {
    /// The sender's vote: a snapshot from a deposed leader is not installed.
    pub(crate) vote: Vote,
    /// What the whole snapshot covers.
    pub(crate) meta: SnapshotMeta,
    /// Where this chunk starts.
    pub(crate) offset: u64,
    /// Bytes of the whole snapshot.
    pub(crate) total: u64,
    /// This chunk.
    pub(crate) bytes: Bytes,
}

pub(crate) fn encode_chunk(chunk: &SnapshotChunk) -> Bytes {
    let meta = encode_snapshot_meta(&chunk.meta);
    let mut out = versioned_buffer(chunk.bytes.len().saturating_add(meta.len()).saturating_add(64));
    put_vote(&mut out, &chunk.vote);
    out.put_u32_le(u32::try_from(meta.len()).unwrap_or(u32::MAX));
    out.put_slice(&meta);
    out.put_u64_le(chunk.offset);
    out.put_u64_le(chunk.total);
    out.put_slice(&chunk.bytes);
    out.freeze()
}

pub(crate) fn decode_chunk(mut bytes: Bytes) -> Result<SnapshotChunk> {
    check_version(&mut bytes)?;
    let vote = get_vote(&mut bytes)?;
    let length = usize::try_from(bytes.try_get_u32_le()?).unwrap_or(usize::MAX);
    let meta = decode_snapshot_meta(take_bytes(&mut bytes, length)?)?;
    let (offset, total) = (bytes.try_get_u64_le()?, bytes.try_get_u64_le()?);
    Ok(SnapshotChunk { vote, meta, offset, total, bytes })
}

/// How much of a snapshot has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChunkResponse {
    /// The next chunk should start at this offset. If that is the end, the snapshot is installed.
    Next(u64),
    /// All chunks have arrived, and this many bytes are decoded. The sender must ask again.
    Decoding(u64),
}

/// The response to a chunk of a snapshot, with the receiver's vote.
pub(crate) fn encode_chunk_response(vote: &Vote, progress: ChunkResponse) -> Bytes {
    let (is_decoding, number) = match progress {
        ChunkResponse::Next(offset) => (false, offset),
        ChunkResponse::Decoding(bytes) => (true, bytes),
    };
    let mut out = versioned_buffer(32);
    out.put_u8(u8::from(is_decoding));
    put_vote(&mut out, vote);
    out.put_u64_le(number);
    out.freeze()
}

pub(crate) fn decode_chunk_response(mut bytes: Bytes) -> Result<(Vote, ChunkResponse)> {
    check_version(&mut bytes)?;
    let progress = if get_flag(&mut bytes, "the decoding flag")? {
        ChunkResponse::Decoding
    } else {
        ChunkResponse::Next
    };
    let vote = get_vote(&mut bytes)?;
    let number = bytes.try_get_u64_le()?;
    ensure_fully_consumed(&bytes, (vote, progress(number)))
}

pub(crate) fn encode_read_index_request() -> Bytes {
    versioned_buffer(1).freeze()
}

pub(crate) fn decode_read_index_request(mut bytes: Bytes) -> Result<()> {
    check_version(&mut bytes)?;
    ensure_fully_consumed(&bytes, ())
}

pub(crate) fn encode_read_index_response(result: &BarrierResult) -> Bytes {
    let mut out = versioned_buffer(10);
    out.put_u8(u8::from(result.is_ok()));
    match result {
        Ok(index) => out.put_u64_le(index.get()),
        Err(error) => out.put_u8(u8::from(*error == BarrierError::NoQuorum)),
    }
    out.freeze()
}

pub(crate) fn decode_read_index_response(mut bytes: Bytes) -> Result<BarrierResult> {
    check_version(&mut bytes)?;
    let result = if get_flag(&mut bytes, "the confirmation flag")? {
        Ok(Index::new(bytes.try_get_u64_le()?))
    } else if get_flag(&mut bytes, "the leader flag")? {
        Err(BarrierError::NoQuorum)
    } else {
        Err(BarrierError::NotLeader)
    };
    ensure_fully_consumed(&bytes, result)
}
