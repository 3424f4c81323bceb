//! Converts raft messages to and from protobuf (`proto`), and checks what openraft relies on.
//!
//! Each `decode_*` function fails if the bytes are not protobuf, if a required vote is missing, or
//! if a term or an index is too large. It also fails if the entries or the snapshot metadata in a
//! message are not valid (`codec`).
//!
//! The tests of `codec` cover this file too.

use std::time::Duration;

use bitacora_types::Index;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use prost::Message;

use super::proto;
use crate::followers::links::LinkReport;
use crate::followers::stamps::{Confirmation, ResponseStamp};
use crate::raft::codec::{
    CodecError, Result, checked_log_id, checked_term, decode_entry, decode_snapshot_meta,
    encode_snapshot_meta, estimated_entry_len, put_entry, take_bytes,
};
use crate::raft::error::BarrierError;
use crate::raft::read_barrier::BarrierResult;
use crate::raft::types::{Entry, LeaderId, LogId, SnapshotMeta, TypeConfig, Vote};

fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

impl From<Vote> for proto::Vote {
    fn from(vote: Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            raft_id: vote.leader_id.voted_for,
            is_committed: vote.committed,
        }
    }
}

impl From<LogId> for proto::LogId {
    fn from(id: LogId) -> Self {
        Self {
            term: id.leader_id.term,
            index: id.index,
        }
    }
}

impl From<ResponseStamp> for proto::Stamp {
    fn from(stamp: ResponseStamp) -> Self {
        Self {
            process: stamp.process,
            at_us: u64::try_from(stamp.at.as_micros()).unwrap_or_default(),
        }
    }
}

impl From<proto::Stamp> for ResponseStamp {
    fn from(stamp: proto::Stamp) -> Self {
        Self {
            process: stamp.process,
            at: Duration::from_micros(stamp.at_us),
        }
    }
}

fn required_vote(vote: Option<proto::Vote>) -> Result<Vote> {
    checked_vote(vote.ok_or(CodecError::Missing("vote"))?)
}

fn checked_vote(vote: proto::Vote) -> Result<Vote> {
    let leader_id = LeaderId {
        term: checked_term(vote.term)?,
        voted_for: vote.raft_id,
    };
    Ok(Vote {
        leader_id,
        committed: vote.is_committed,
    })
}

fn optional_log_id(id: Option<proto::LogId>) -> Result<Option<LogId>> {
    id.map(|id| checked_log_id(id.term, id.index)).transpose()
}

/// Entries or a heartbeat, as a follower receives it.
pub(crate) struct AppendMessage {
    pub(crate) request: AppendEntriesRequest<TypeConfig>,
    pub(crate) confirmation: Option<Confirmation>,
}

impl AppendMessage {
    /// The index of the last entry, if the message has entries.
    pub(crate) fn last_index(&self) -> Option<Index> {
        let last = self.request.entries.last()?;
        Some(Index::new(last.log_id.index))
    }
}

/// Entries or a heartbeat.
pub(crate) fn encode_append(
    request: &AppendEntriesRequest<TypeConfig>,
    confirmation: Option<Confirmation>,
) -> Bytes {
    let confirmation = confirmation.map(|confirmation| proto::Confirmation {
        stamp: confirmation.stamp.into(),
        committed: confirmation.committed.get(),
    });
    encode(&proto::AppendRequest {
        vote: Some(request.vote.into()),
        previous: request.prev_log_id.map(Into::into),
        committed: request.leader_commit.map(Into::into),
        entries: encode_entries(&request.entries),
        confirmation,
    })
}

pub(crate) fn decode_append(bytes: Bytes) -> Result<AppendMessage> {
    let message = proto::AppendRequest::decode(bytes)?;
    let prev_log_id = optional_log_id(message.previous)?;
    let request = AppendEntriesRequest {
        vote: required_vote(message.vote)?,
        prev_log_id,
        entries: decode_entries(prev_log_id, message.entries)?,
        leader_commit: optional_log_id(message.committed)?,
    };
    let confirmation = message.confirmation.map(|confirmation| Confirmation {
        stamp: confirmation.stamp.into(),
        committed: Index::new(confirmation.committed),
    });
    Ok(AppendMessage {
        request,
        confirmation,
    })
}

fn encode_entries(entries: &[Entry]) -> Bytes {
    let size = |entry: &Entry| estimated_entry_len(entry).saturating_add(size_of::<u32>());
    let mut out = BytesMut::with_capacity(entries.iter().map(size).sum());
    for entry in entries {
        // The length precedes the entry, but is known only after the entry is written.
        let length_at = out.len();
        out.put_u32_le(0);
        let start = out.len();
        put_entry(&mut out, entry);
        let length = u32::try_from(out.len().saturating_sub(start)).unwrap_or(u32::MAX);
        if let Some(length_field) = out.get_mut(length_at..start) {
            length_field.copy_from_slice(&length.to_le_bytes());
        }
    }
    out.freeze()
}

/// Checks that the entries follow `previous` without gaps. openraft relies on that, and a faulty
/// node must not crash this one.
fn decode_entries(previous: Option<LogId>, mut bytes: Bytes) -> Result<Vec<Entry>> {
    let first = previous.map_or(0, |id| id.index + 1);
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        let length = usize::try_from(bytes.try_get_u32_le()?).unwrap_or(usize::MAX);
        let entry = decode_entry(take_bytes(&mut bytes, length)?)?;
        if entry.log_id.index != first + entries.len() as u64 {
            let what = "an entry's index, which must follow the previous one,";
            return Err(CodecError::InvalidValue {
                what,
                found: entry.log_id.index,
            });
        }
        entries.push(entry);
    }
    Ok(entries)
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

/// An [`AppendResponse`] as it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StampedResponse {
    pub(crate) response: AppendResponse,
    /// `None` unless the sender has accepted the leader.
    pub(crate) stamp: Option<ResponseStamp>,
}

pub(crate) fn encode_append_response(stamped: &StampedResponse) -> Bytes {
    let mut message = proto::AppendResponse {
        stamp: stamped.stamp.map(Into::into),
        ..proto::AppendResponse::default()
    };
    match stamped.response {
        AppendResponse::Success => message.is_durable = Some(true),
        AppendResponse::Conflict => message.is_durable = Some(false),
        AppendResponse::HigherVote(vote) => message.higher_vote = Some(vote.into()),
    }
    encode(&message)
}

pub(crate) fn decode_append_response(bytes: Bytes) -> Result<StampedResponse> {
    let message = proto::AppendResponse::decode(bytes)?;
    let response = match message.is_durable {
        Some(true) => AppendResponse::Success,
        Some(false) => AppendResponse::Conflict,
        None => AppendResponse::HigherVote(required_vote(message.higher_vote)?),
    };
    Ok(StampedResponse {
        response,
        stamp: message.stamp.map(Into::into),
    })
}

/// Two concatenated protobuf messages are one message with the fields of both. So the leader
/// decodes the same bytes with [`decode_append_response`] and with [`decode_link_report`].
pub(crate) fn encode_heartbeat_response(response: &StampedResponse, report: LinkReport) -> Bytes {
    let report = encode(&proto::LinkReport {
        progress: report.progress,
        cannot_call_leader: report.cannot_call_leader,
    });
    [encode_append_response(response), report].concat().into()
}

pub(crate) fn decode_link_report(bytes: Bytes) -> Result<LinkReport> {
    let proto::LinkReport {
        progress,
        cannot_call_leader,
    } = Message::decode(bytes)?;
    Ok(LinkReport {
        progress,
        cannot_call_leader,
    })
}

pub(crate) fn encode_vote_request(request: &VoteRequest<TypeConfig>) -> Bytes {
    encode(&proto::VoteRequest {
        vote: Some(request.vote.into()),
        last: request.last_log_id.map(Into::into),
        transfer_from: request.leadership_transfer_from.map(Into::into),
    })
}

pub(crate) fn decode_vote_request(bytes: Bytes) -> Result<VoteRequest<TypeConfig>> {
    let proto::VoteRequest {
        vote,
        last,
        transfer_from,
    } = Message::decode(bytes)?;
    Ok(VoteRequest {
        vote: required_vote(vote)?,
        last_log_id: optional_log_id(last)?,
        leadership_transfer_from: transfer_from.map(checked_vote).transpose()?,
    })
}

pub(crate) fn encode_vote_response(response: &VoteResponse<TypeConfig>) -> Bytes {
    encode(&proto::VoteResponse {
        vote: Some(response.vote.into()),
        last: response.last_log_id.map(Into::into),
        is_granted: response.vote_granted,
    })
}

pub(crate) fn decode_vote_response(bytes: Bytes) -> Result<VoteResponse<TypeConfig>> {
    let proto::VoteResponse {
        vote,
        last,
        is_granted,
    } = Message::decode(bytes)?;
    Ok(VoteResponse::new(
        required_vote(vote)?,
        optional_log_id(last)?,
        is_granted,
    ))
}

pub(crate) fn encode_transfer_leader(request: &TransferLeaderRequest<TypeConfig>) -> Bytes {
    encode(&proto::TransferRequest {
        vote: Some((*request.from_leader()).into()),
        last: request.last_log_id().copied().map(Into::into),
        successor: *request.to_node_id(),
    })
}

pub(crate) fn decode_transfer_leader(bytes: Bytes) -> Result<TransferLeaderRequest<TypeConfig>> {
    let proto::TransferRequest {
        vote,
        last,
        successor,
    } = Message::decode(bytes)?;
    Ok(TransferLeaderRequest::new(
        required_vote(vote)?,
        successor,
        optional_log_id(last)?,
    ))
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
    /// Tells apart snapshots that cover the same entries with other files.
    pub(crate) fingerprint: u32,
    /// This chunk.
    pub(crate) bytes: Bytes,
}

pub(crate) fn encode_chunk(chunk: &SnapshotChunk) -> Bytes {
    encode(&proto::ChunkRequest {
        vote: Some(chunk.vote.into()),
        meta: encode_snapshot_meta(&chunk.meta),
        offset: chunk.offset,
        total_bytes: chunk.total,
        fingerprint: chunk.fingerprint,
        data: chunk.bytes.clone(),
    })
}

pub(crate) fn decode_chunk(bytes: Bytes) -> Result<SnapshotChunk> {
    let message = proto::ChunkRequest::decode(bytes)?;
    Ok(SnapshotChunk {
        vote: required_vote(message.vote)?,
        meta: decode_snapshot_meta(message.meta)?,
        offset: message.offset,
        total: message.total_bytes,
        fingerprint: message.fingerprint,
        bytes: message.data,
    })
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
    let mut message = proto::ChunkResponse {
        vote: Some((*vote).into()),
        next_offset: 0,
        decoded_bytes: None,
    };
    match progress {
        ChunkResponse::Next(offset) => message.next_offset = offset,
        ChunkResponse::Decoding(bytes) => message.decoded_bytes = Some(bytes),
    }
    encode(&message)
}

pub(crate) fn decode_chunk_response(bytes: Bytes) -> Result<(Vote, ChunkResponse)> {
    let proto::ChunkResponse {
        vote,
        next_offset,
        decoded_bytes,
    } = Message::decode(bytes)?;
    let progress = decoded_bytes.map_or(ChunkResponse::Next(next_offset), ChunkResponse::Decoding);
    Ok((required_vote(vote)?, progress))
}

pub(crate) fn decode_read_index_request(bytes: Bytes) -> Result<()> {
    Ok(Message::decode(bytes)?)
}

pub(crate) fn encode_read_index_response(result: &BarrierResult) -> Bytes {
    encode(&proto::ReadIndexResponse {
        index: result.as_ref().ok().map(|index| index.get()),
        lacks_quorum: *result == Err(BarrierError::NoQuorum),
    })
}

pub(crate) fn decode_read_index_response(bytes: Bytes) -> Result<BarrierResult> {
    let proto::ReadIndexResponse {
        index,
        lacks_quorum,
    } = Message::decode(bytes)?;
    Ok(match index {
        Some(index) => Ok(Index::new(index)),
        None if lacks_quorum => Err(BarrierError::NoQuorum),
        None => Err(BarrierError::NotLeader),
    })
}
