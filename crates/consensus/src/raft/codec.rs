//! The binary format of entries, votes and memberships, for the log, the network and snapshots.
//! `docs/internals/formats.md` describes it. `messages` has the format of messages between nodes.
//! Every item starts with a version byte. Numbers are little endian. Decoding checks every
//! length before it reads, refuses bytes that are left over, and never panics.

use std::collections::{BTreeMap, BTreeSet};

use bitacora_state::command::{Format, UnsupportedFormat};
use bitacora_types::{NodeUrl, Position, TimelineId};
use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use openraft::EntryPayload;

use super::types::{
    Entry, LeaderId, LogId, MemberNode, Membership, Payload, SnapshotMeta, Stamp, StoredMembership,
    Vote, log_id, position,
};

/// Version of everything in this file.
const VERSION: u8 = 1;

/// Why bytes cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// They end too early.
    #[error("the bytes end too early")]
    Truncated,
    /// There are more bytes after the end.
    #[error("{0} bytes are left over")]
    Trailing(usize),
    /// A newer release has written them.
    #[error("version {found} is unknown; this release knows version {VERSION} and may be too old")]
    Version {
        /// The version byte.
        found: u8,
    },
    /// A field has a value that is not valid.
    #[error("{what} has the invalid value {found}")]
    InvalidValue {
        /// Which field.
        what: &'static str,
        /// Its value.
        found: u64,
    },
    /// Another release has created the cluster.
    #[error("the cluster has {0}")]
    Format(#[from] UnsupportedFormat),
    /// They are not protobuf.
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
    /// A required field is absent.
    #[error("the {0} is missing")]
    Missing(&'static str),
    /// A name, a URL or a set of voters is not valid.
    #[error("the membership is not valid: {0}")]
    Membership(String),
}

impl From<CodecError> for std::io::Error {
    fn from(error: CodecError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

impl From<TryGetError> for CodecError {
    fn from(_: TryGetError) -> Self {
        Self::Truncated
    }
}

pub(super) type Result<T> = std::result::Result<T, CodecError>;

pub(super) fn versioned_buffer(capacity: usize) -> BytesMut {
    let mut out = BytesMut::with_capacity(capacity);
    out.put_u8(VERSION);
    out
}

pub(super) fn check_version(bytes: &mut Bytes) -> Result<()> {
    match bytes.try_get_u8()? {
        VERSION => Ok(()),
        found => Err(CodecError::Version { found }),
    }
}

fn ensure_fully_consumed(bytes: &Bytes) -> Result<()> {
    if bytes.is_empty() {
        Ok(())
    } else {
        Err(CodecError::Trailing(bytes.len()))
    }
}

pub(super) fn take_bytes(bytes: &mut Bytes, length: usize) -> Result<Bytes> {
    if bytes.len() < length {
        return Err(CodecError::Truncated);
    }
    Ok(bytes.split_to(length))
}

fn get_flag(bytes: &mut Bytes, what: &'static str) -> Result<bool> {
    match bytes.try_get_u8()? {
        0 => Ok(false),
        1 => Ok(true),
        found => Err(CodecError::InvalidValue {
            what,
            found: u64::from(found),
        }),
    }
}

/// No cluster reaches these terms and indexes by counting. A message or file with a larger number
/// is not valid, and openraft's arithmetic would overflow.
const TERM_MAX: u64 = 1 << 48;
const INDEX_MAX: u64 = 1 << 56;

pub(super) fn checked_term(term: u64) -> Result<u64> {
    if term >= TERM_MAX {
        return Err(CodecError::InvalidValue {
            what: "a term",
            found: term,
        });
    }
    Ok(term)
}

fn put_vote(out: &mut BytesMut, vote: &Vote) {
    out.put_u64_le(vote.leader_id.term);
    out.put_u64_le(vote.leader_id.voted_for);
    out.put_u8(u8::from(vote.committed));
}

fn get_vote(bytes: &mut Bytes) -> Result<Vote> {
    let term = checked_term(bytes.try_get_u64_le()?)?;
    let voted_for = bytes.try_get_u64_le()?;
    let committed = get_flag(bytes, "a vote's committed flag")?;
    Ok(Vote {
        leader_id: LeaderId { term, voted_for },
        committed,
    })
}

pub(super) fn put_log_id(out: &mut BytesMut, id: LogId) {
    out.put_u64_le(id.leader_id.term);
    out.put_u64_le(id.index);
}

pub(super) fn get_log_id(bytes: &mut Bytes) -> Result<LogId> {
    let term = bytes.try_get_u64_le()?;
    let index = bytes.try_get_u64_le()?;
    checked_log_id(term, index)
}

pub(super) fn checked_log_id(term: u64, index: u64) -> Result<LogId> {
    if index >= INDEX_MAX {
        return Err(CodecError::InvalidValue {
            what: "an index",
            found: index,
        });
    }
    Ok(log_id(checked_term(term)?, index))
}

/// The position that another node has sent as two numbers. `None` if a number is too large.
pub(crate) fn checked_position(term: u64, index: u64) -> Option<Position> {
    checked_log_id(term, index).ok().map(position)
}

fn put_optional_log_id(out: &mut BytesMut, id: Option<LogId>) {
    out.put_u8(u8::from(id.is_some()));
    if let Some(id) = id {
        put_log_id(out, id);
    }
}

fn get_optional_log_id(bytes: &mut Bytes) -> Result<Option<LogId>> {
    if get_flag(bytes, "a position's flag")? {
        Ok(Some(get_log_id(bytes)?))
    } else {
        Ok(None)
    }
}

/// Writes a length and a text. `None` is written as the empty text.
fn put_text(out: &mut BytesMut, text: Option<&str>) {
    let text = text.unwrap_or_default();
    // Names and URLs are always much shorter than this.
    out.put_u16_le(u16::try_from(text.len()).unwrap_or(u16::MAX));
    out.put_slice(text.as_bytes());
}

fn get_text<T>(bytes: &mut Bytes) -> Result<Option<T>>
where
    T: std::str::FromStr,
    T::Err: std::fmt::Display,
{
    let length = usize::from(bytes.try_get_u16_le()?);
    let text = take_bytes(bytes, length)?;
    if text.is_empty() {
        return Ok(None);
    }
    let text =
        std::str::from_utf8(&text).map_err(|error| CodecError::Membership(error.to_string()))?;
    text.parse()
        .map(Some)
        .map_err(|error: T::Err| CodecError::Membership(error.to_string()))
}

fn put_membership(out: &mut BytesMut, membership: &Membership) {
    let configs = membership.get_joint_config();
    out.put_u8(u8::try_from(configs.len()).unwrap_or(u8::MAX));
    for voters in configs {
        out.put_u16_le(u16::try_from(voters.len()).unwrap_or(u16::MAX));
        for voter in voters {
            out.put_u64_le(*voter);
        }
    }

    out.put_u16_le(u16::try_from(membership.nodes().count()).unwrap_or(u16::MAX));
    for (id, node) in membership.nodes() {
        out.put_u64_le(*id);
        put_text(out, Some(node.name.as_str()));
        put_text(out, Some(node.url.as_str()));
        put_text(out, node.client_url.as_ref().map(NodeUrl::as_str));
    }
}

fn get_membership(bytes: &mut Bytes) -> Result<Membership> {
    let mut configs = Vec::new();
    for _ in 0..bytes.try_get_u8()? {
        let mut voters = BTreeSet::new();
        for _ in 0..bytes.try_get_u16_le()? {
            voters.insert(bytes.try_get_u64_le()?);
        }
        configs.push(voters);
    }

    let mut nodes = BTreeMap::new();
    for _ in 0..bytes.try_get_u16_le()? {
        let id = bytes.try_get_u64_le()?;
        let missing = || CodecError::Membership("a member without a name or a URL".to_owned());
        let name = get_text(bytes)?.ok_or_else(missing)?;
        let url = get_text(bytes)?.ok_or_else(missing)?;
        let client_url = get_text(bytes)?;
        nodes.insert(
            id,
            MemberNode {
                name,
                url,
                client_url,
            },
        );
    }

    // The empty membership of a node that is not initialized.
    if configs.is_empty() && nodes.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(configs, nodes).map_err(|error| CodecError::Membership(error.to_string()))
}

const ENTRY_BLANK: u8 = 0;
const ENTRY_NORMAL: u8 = 1;
const ENTRY_MEMBERSHIP: u8 = 2;

/// Length of an entry without its payload.
const ENTRY_HEADER_BYTES: usize = 18;
/// A guess at the length of a membership or a stamp, for the capacity of buffers and for limits.
const METADATA_ESTIMATE_BYTES: usize = 256;
/// Length of a vote with its version.
const VOTE_BYTES: usize = 18;
/// Length of a position with its version.
const LOG_ID_BYTES: usize = 17;

/// About how long an entry is.
pub(super) fn estimated_entry_len(entry: &Entry) -> usize {
    let payload = match &entry.payload {
        EntryPayload::Normal(payload) => payload.bytes.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => METADATA_ESTIMATE_BYTES,
    };
    payload.saturating_add(ENTRY_HEADER_BYTES)
}

/// An entry as it is stored in the log.
pub(super) fn encode_entry(entry: &Entry) -> Bytes {
    let mut out = BytesMut::with_capacity(estimated_entry_len(entry));
    put_entry(&mut out, entry);
    out.freeze()
}

/// An entry as it is stored in the log and sent to followers.
pub(super) fn put_entry(out: &mut BytesMut, entry: &Entry) {
    out.put_u8(VERSION);
    let kind = match &entry.payload {
        EntryPayload::Blank => ENTRY_BLANK,
        EntryPayload::Normal(_) => ENTRY_NORMAL,
        EntryPayload::Membership(_) => ENTRY_MEMBERSHIP,
    };
    out.put_u8(kind);
    put_log_id(out, entry.log_id);
    match &entry.payload {
        EntryPayload::Blank => {}
        EntryPayload::Normal(payload) => out.put_slice(&payload.bytes),
        EntryPayload::Membership(membership) => put_membership(out, membership),
    }
    if let Some(stamp) = &entry.stamp {
        out.put_u64_le(stamp.wall_unix_ms);
        put_text(out, Some(stamp.node.as_str()));
        if let Some(format) = stamp.format {
            out.put_u8(format.get());
        }
        if let Some(timeline) = stamp.timeline {
            out.put_slice(&timeline.to_bytes());
        }
    }
}

/// Decodes an entry. Its payload shares the buffer.
///
/// # Errors
/// Fails if the bytes are too few or too many, have an unknown version, kind or format, or contain
/// an invalid position, name or membership.
pub(crate) fn decode_entry(mut bytes: Bytes) -> Result<Entry> {
    check_version(&mut bytes)?;
    let kind = bytes.try_get_u8()?;
    let log_id = get_log_id(&mut bytes)?;
    let payload = match kind {
        ENTRY_MEMBERSHIP => EntryPayload::Membership(get_membership(&mut bytes)?),
        ENTRY_BLANK => EntryPayload::Blank,
        ENTRY_NORMAL => EntryPayload::Normal(Payload::from(std::mem::take(&mut bytes))),
        found => {
            return Err(CodecError::InvalidValue {
                what: "an entry's kind",
                found: u64::from(found),
            });
        }
    };
    let stamp = if bytes.is_empty() {
        None
    } else {
        Some(get_stamp(&mut bytes)?)
    };
    ensure_fully_consumed(&bytes)?;
    Ok(Entry {
        log_id,
        payload,
        stamp,
    })
}

fn get_stamp(bytes: &mut Bytes) -> Result<Box<Stamp>> {
    let wall_unix_ms = bytes.try_get_u64_le()?;
    let node = get_text(bytes)?.ok_or(CodecError::Truncated)?;
    let format = if bytes.is_empty() {
        None
    } else {
        Some(Format::supported(bytes.try_get_u8()?)?)
    };
    let timeline = if bytes.is_empty() {
        None
    } else {
        Some(TimelineId::from_bytes(bytes.try_get_u128()?.to_be_bytes()))
    };
    Ok(Box::new(Stamp {
        node,
        wall_unix_ms,
        format,
        timeline,
    }))
}

/// A vote as it is stored in the log.
pub(super) fn encode_vote(vote: &Vote) -> Bytes {
    let mut out = versioned_buffer(VOTE_BYTES);
    put_vote(&mut out, vote);
    out.freeze()
}

pub(super) fn decode_vote(mut bytes: Bytes) -> Result<Vote> {
    check_version(&mut bytes)?;
    let vote = get_vote(&mut bytes)?;
    ensure_fully_consumed(&bytes)?;
    Ok(vote)
}

/// A position as it is stored in the log: the purge frontier.
pub(super) fn encode_log_id(id: LogId) -> Bytes {
    let mut out = versioned_buffer(LOG_ID_BYTES);
    put_log_id(&mut out, id);
    out.freeze()
}

pub(super) fn decode_log_id(mut bytes: Bytes) -> Result<LogId> {
    check_version(&mut bytes)?;
    let id = get_log_id(&mut bytes)?;
    ensure_fully_consumed(&bytes)?;
    Ok(id)
}

/// What a snapshot covers. It is stored in the snapshot's file, and sent with each chunk.
pub(crate) fn encode_snapshot_meta(meta: &SnapshotMeta) -> Bytes {
    let mut out = versioned_buffer(METADATA_ESTIMATE_BYTES);
    put_optional_log_id(&mut out, meta.last_log_id);
    put_optional_log_id(&mut out, *meta.last_membership.log_id());
    put_membership(&mut out, meta.last_membership.membership());
    out.freeze()
}

/// Decodes what [`encode_snapshot_meta`] has written.
///
/// # Errors
/// Fails if the bytes are too few or too many, have an unknown version, or contain an invalid
/// position or membership.
pub(crate) fn decode_snapshot_meta(mut bytes: Bytes) -> Result<SnapshotMeta> {
    check_version(&mut bytes)?;
    let last_log_id = get_optional_log_id(&mut bytes)?;
    let membership_log_id = get_optional_log_id(&mut bytes)?;
    let membership = get_membership(&mut bytes)?;
    let last_membership = StoredMembership::new(membership_log_id, membership);
    ensure_fully_consumed(&bytes)?;
    Ok(SnapshotMeta {
        last_log_id,
        last_membership,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::types::TypeConfig;
    use super::*;
    use crate::followers::stamps::{Confirmation, ResponseStamp};
    use crate::raft::network::messages::{
        AppendMessage, AppendResponse, ChunkResponse, SnapshotChunk, StampedResponse,
        decode_append, decode_append_response, decode_chunk, decode_chunk_response,
        decode_transfer_leader, decode_vote_request, decode_vote_response, encode_append,
        encode_append_response, encode_chunk, encode_chunk_response, encode_transfer_leader,
        encode_vote_request, encode_vote_response,
    };

    fn confirmation(at_ms: u64) -> Confirmation {
        let stamp = ResponseStamp {
            process: 7,
            at: Duration::from_millis(at_ms),
        };
        let committed = bitacora_types::Index::new(9);
        Confirmation { stamp, committed }
    }

    fn stamped(response: AppendResponse) -> StampedResponse {
        let stamp = Some(confirmation(20).stamp);
        StampedResponse { response, stamp }
    }

    fn vote(committed: bool) -> Vote {
        Vote {
            leader_id: LeaderId {
                term: 3,
                voted_for: 2,
            },
            committed,
        }
    }

    fn membership() -> Membership {
        let node = |n: u16| {
            let url = format!("http://h{n}:5000").parse().unwrap();
            MemberNode::new(format!("node{n}").parse().unwrap(), url)
        };
        let nodes: BTreeMap<u64, MemberNode> = [(1, node(1)), (2, node(2))].into();
        Membership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap()
    }

    fn entry(index: u64, payload: EntryPayload<Payload, Membership>) -> Entry {
        Entry {
            log_id: log_id(3, index),
            payload,
            stamp: None,
        }
    }

    fn meta() -> SnapshotMeta {
        let last_membership = StoredMembership::new(Some(log_id(1, 0)), membership());
        SnapshotMeta {
            last_log_id: Some(log_id(3, 9)),
            last_membership,
        }
    }

    fn append() -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: vote(true),
            prev_log_id: Some(log_id(2, 4)),
            entries: vec![
                entry(5, EntryPayload::Blank),
                entry(
                    6,
                    EntryPayload::Normal(Payload::from(Bytes::from_static(b"payload"))),
                ),
                entry(7, EntryPayload::Membership(membership())),
            ],
            leader_commit: Some(log_id(2, 3)),
        }
    }

    fn chunk() -> SnapshotChunk {
        let bytes = Bytes::from_static(b"part");
        SnapshotChunk {
            fingerprint: 0,
            vote: vote(true),
            meta: meta(),
            offset: 512,
            total: 1024,
            bytes,
        }
    }

    fn messages() -> Vec<(&'static str, Bytes)> {
        let vote_request = VoteRequest {
            vote: vote(false),
            last_log_id: Some(log_id(2, 7)),
            leadership_transfer_from: Some(vote(true)),
        };
        let vote_response = VoteResponse {
            vote: vote(false),
            vote_granted: true,
            last_log_id: Some(log_id(2, 7)),
        };
        let transfer = TransferLeaderRequest::new(vote(true), 1, Some(log_id(3, 9)));
        let higher = StampedResponse {
            response: AppendResponse::HigherVote(vote(true)),
            stamp: None,
        };
        vec![
            ("append", encode_append(&append(), Some(confirmation(20)))),
            (
                "append_success",
                encode_append_response(&stamped(AppendResponse::Success)),
            ),
            (
                "append_conflict",
                encode_append_response(&stamped(AppendResponse::Conflict)),
            ),
            ("append_higher_vote", encode_append_response(&higher)),
            ("vote_request", encode_vote_request(&vote_request)),
            ("vote_response", encode_vote_response(&vote_response)),
            ("transfer", encode_transfer_leader(&transfer)),
            ("snapshot_chunk", encode_chunk(&chunk())),
            (
                "snapshot_answer",
                encode_chunk_response(&vote(true), ChunkResponse::Next(516)),
            ),
            (
                "snapshot_decoding",
                encode_chunk_response(&vote(true), ChunkResponse::Decoding(300)),
            ),
            ("log_id", encode_log_id(log_id(3, 9))),
            ("vote", encode_vote(&vote(true))),
        ]
    }

    fn hex(bytes: &[u8]) -> String {
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<Vec<_>>()
            .concat()
    }

    #[test]
    fn messages_between_nodes_are_the_golden_bytes() {
        let written: Vec<_> = messages()
            .iter()
            .map(|(name, bytes)| format!("{name} {}\n", hex(bytes)))
            .collect();
        let golden = include_str!("../../../../tests/data/formats/messages.txt");
        assert_eq!(written.concat(), golden);
    }

    #[test]
    fn a_membership_with_addresses_for_clients_is_the_golden_bytes() {
        let mut nodes: BTreeMap<u64, MemberNode> = membership()
            .nodes()
            .map(|(id, node)| (*id, node.clone()))
            .collect();
        nodes.get_mut(&2).unwrap().client_url = Some("http://public.example:80".parse().unwrap());
        let membership = Membership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap();
        let last_membership = StoredMembership::new(Some(log_id(1, 0)), membership.clone());
        let meta = SnapshotMeta {
            last_log_id: Some(log_id(3, 9)),
            last_membership,
        };
        let entry = entry(7, EntryPayload::Membership(membership));
        let written = [
            ("entry", encode_entry(&entry)),
            ("meta", encode_snapshot_meta(&meta)),
        ];
        let lines: Vec<_> = written
            .iter()
            .map(|(name, bytes)| format!("{name} {}\n", hex(bytes)))
            .collect();
        assert_eq!(
            lines.concat(),
            include_str!("../../../../tests/data/formats/membership.txt")
        );
        let [(_, of_entry), (_, of_meta)] = written;
        assert_eq!(decode_entry(of_entry.clone()), Ok(entry));
        assert_eq!(decode_snapshot_meta(of_meta), Ok(meta));
        for length in 0..of_entry.len() {
            assert!(
                decode_entry(of_entry.slice(..length)).is_err(),
                "cut at {length}"
            );
        }
        let blank = [2, ENTRY_BLANK]
            .into_iter()
            .chain([0; 16])
            .collect::<Bytes>();
        assert_eq!(decode_entry(blank), Err(CodecError::Version { found: 2 }));
    }

    #[test]
    fn an_append_is_read_as_it_was_written() {
        let bytes = encode_append(&append(), Some(confirmation(20)));
        let AppendMessage {
            request: read,
            confirmation: confirmed,
        } = decode_append(bytes).unwrap();
        assert_eq!(read.entries, append().entries);
        assert_eq!(
            (read.vote, read.prev_log_id),
            (append().vote, append().prev_log_id)
        );
        assert_eq!(
            (read.leader_commit, confirmed),
            (append().leader_commit, Some(confirmation(20)))
        );
        assert_eq!(
            decode_append(encode_append(&append(), None))
                .unwrap()
                .confirmation,
            None
        );
        assert_eq!(decode_chunk(encode_chunk(&chunk())).unwrap(), chunk());
        assert_eq!(
            decode_snapshot_meta(encode_snapshot_meta(&meta())).unwrap(),
            meta()
        );
    }

    #[test]
    fn messages_may_have_new_fields_but_not_lack_bytes() {
        const FIELD_15: &[u8] = b"\x7a\x03new";
        for (name, bytes) in messages() {
            let is_valid = |bytes| match name {
                "append" => decode_append(bytes).is_ok(),
                "vote_request" => decode_vote_request(bytes).is_ok(),
                "vote_response" => decode_vote_response(bytes).is_ok(),
                "transfer" => decode_transfer_leader(bytes).is_ok(),
                "snapshot_answer" | "snapshot_decoding" => decode_chunk_response(bytes).is_ok(),
                "log_id" => decode_log_id(bytes).is_ok(),
                "vote" => decode_vote(bytes).is_ok(),
                "snapshot_chunk" => decode_chunk(bytes).is_ok(),
                _ => decode_append_response(bytes).is_ok(),
            };
            let is_message = !matches!(name, "log_id" | "vote");
            assert_eq!(
                is_valid([&bytes, FIELD_15].concat().into()),
                is_message,
                "{name}"
            );
            assert!(!is_valid(bytes.slice(..bytes.len() - 1)), "{name}");
            assert!(!is_valid(Bytes::new()), "{name}");
        }
    }

    #[test]
    fn numbers_that_are_too_large_are_refused() {
        let term = |term| {
            encode_vote(&Vote {
                leader_id: LeaderId { term, voted_for: 1 },
                committed: false,
            })
        };
        assert!(decode_vote(term(TERM_MAX - 1)).is_ok());
        assert!(decode_vote(term(TERM_MAX)).is_err());
        assert!(decode_vote(term(u64::MAX)).is_err());
        assert!(decode_log_id(encode_log_id(log_id(1, INDEX_MAX))).is_err());
    }

    #[test]
    fn entries_that_do_not_follow_each_other_are_refused() {
        let mut request = append();
        request.entries.remove(1);
        assert!(decode_append(encode_append(&request, None)).is_err());
    }

    fn any_vote() -> impl Strategy<Value = Vote> {
        (0..TERM_MAX, any::<u64>(), any::<bool>()).prop_map(|(term, voted_for, committed)| Vote {
            leader_id: LeaderId { term, voted_for },
            committed,
        })
    }

    fn any_log_id() -> impl Strategy<Value = LogId> {
        (0..TERM_MAX, 0..INDEX_MAX).prop_map(|(term, index)| log_id(term, index))
    }

    /// Names and URLs that a membership may have, up to their limits.
    fn any_node() -> impl Strategy<Value = MemberNode> {
        let host = prop_oneof![
            "[a-z0-9.-]{1,40}",
            (1..=bitacora_types::NODE_URL_MAX_BYTES - 13).prop_map(|length| "h".repeat(length)),
        ];
        let url = (host, 1..=u16::MAX).prop_map(|(host, port)| format!("http://{host}:{port}"));
        let name = "[a-zA-Z0-9._-]{1,63}".prop_map(|name| name.parse().unwrap());
        let url = url.prop_map(|url| url.parse().unwrap());
        let client_url =
            "[a-z0-9]{1,9}".prop_map(|host| format!("http://{host}:1").parse().unwrap());
        (name, url, proptest::option::of(client_url)).prop_map(|(name, url, client_url)| {
            MemberNode {
                name,
                url,
                client_url,
            }
        })
    }

    fn any_membership() -> impl Strategy<Value = Membership> {
        let nodes = proptest::collection::btree_map(any::<u64>(), any_node(), 1..8);
        (nodes, vec(any::<u8>(), 1..3)).prop_map(|(nodes, chosen)| {
            let voters = |bits: &u8| {
                let is_in = |(at, _): &(usize, u64)| *at == 0 || bits & (1 << at) != 0;
                nodes
                    .keys()
                    .copied()
                    .enumerate()
                    .filter(is_in)
                    .map(|(_, id)| id)
                    .collect()
            };
            let configs: Vec<BTreeSet<u64>> = chosen.iter().map(voters).collect();
            Membership::new(configs, nodes).unwrap()
        })
    }

    fn any_payload() -> impl Strategy<Value = EntryPayload<Payload, Membership>> {
        let bytes = vec(any::<u8>(), 0..100).prop_map(|bytes| Payload::from(Bytes::from(bytes)));
        prop_oneof![
            Just(EntryPayload::Blank),
            bytes.prop_map(EntryPayload::Normal),
            any_membership().prop_map(EntryPayload::Membership),
        ]
    }

    fn any_meta() -> impl Strategy<Value = SnapshotMeta> {
        let position = || proptest::option::of(any_log_id());
        (position(), position(), any_membership()).prop_map(|(last_log_id, at, membership)| {
            let last_membership = StoredMembership::new(at, membership);
            SnapshotMeta {
                last_log_id,
                last_membership,
            }
        })
    }

    proptest! {
        #[test]
        fn messages_are_decoded_as_they_were_encoded(
            vote in any_vote(),
            (one, other) in (any_log_id(), proptest::option::of(any_log_id())),
            (flag, number) in (any::<bool>(), any::<u64>()),
        ) {
            prop_assert_eq!(decode_vote(encode_vote(&vote)), Ok(vote));
            prop_assert_eq!(decode_log_id(encode_log_id(one)), Ok(one));
            let leadership_transfer_from = flag.then_some(vote);
            let request = VoteRequest { vote, last_log_id: other, leadership_transfer_from };
            let read = decode_vote_request(encode_vote_request(&request)).unwrap();
            prop_assert_eq!((read.vote, read.last_log_id), (vote, other));
            prop_assert_eq!(read.leadership_transfer_from, flag.then_some(vote));
            let response = VoteResponse { vote, vote_granted: flag, last_log_id: other };
            let read = decode_vote_response(encode_vote_response(&response)).unwrap();
            prop_assert_eq!((read.vote, read.last_log_id, read.vote_granted), (vote, other, flag));
            let transfer = TransferLeaderRequest::new(vote, number, other);
            let read = decode_transfer_leader(encode_transfer_leader(&transfer)).unwrap();
            prop_assert_eq!((read.from_leader(), read.to_node_id()), (&vote, &number));
            prop_assert_eq!(read.last_log_id().copied(), other);
            for arrival in [ChunkResponse::Next(number), ChunkResponse::Decoding(number)] {
                let read = decode_chunk_response(encode_chunk_response(&vote, arrival));
                prop_assert_eq!(read, Ok((vote, arrival)));
            }
            for response in [
                AppendResponse::Success,
                AppendResponse::Conflict,
                AppendResponse::HigherVote(vote),
            ].map(stamped) {
                let read = decode_append_response(encode_append_response(&response));
                prop_assert_eq!(read, Ok(response));
            }
        }

        #[test]
        fn entries_memberships_and_parts_of_snapshots_are_decoded_as_they_were_encoded(
            (vote, previous, term) in (any_vote(), proptest::option::of(any_log_id()), 0..TERM_MAX),
            payloads in vec(any_payload(), 0..5),
            (meta, part) in (any_meta(), vec(any::<u8>(), 0..100)),
            stamp_ms in proptest::option::of(0..u32::MAX),
        ) {
            prop_assert_eq!(decode_snapshot_meta(encode_snapshot_meta(&meta)), Ok(meta.clone()));
            let bytes = Bytes::from(part);
            let chunk = SnapshotChunk { fingerprint: 0, vote, meta, offset: term, total: term + 7, bytes };
            prop_assert_eq!(decode_chunk(encode_chunk(&chunk)), Ok(chunk));
            let first = previous.map_or(0, |id| id.index + 1);
            prop_assume!(first + 5 < INDEX_MAX);
            let entry = |(index, payload)| Entry { log_id: log_id(term, index), payload, stamp: None };
            let entries: Vec<Entry> = (first..).zip(payloads).map(entry).collect();
            for entry in &entries {
                prop_assert_eq!(decode_entry(encode_entry(entry)), Ok(entry.clone()));
            }
            let sent = stamp_ms.map(|ms| confirmation(u64::from(ms)));
            let request = AppendEntriesRequest {
                vote,
                prev_log_id: previous,
                entries: entries.clone(),
                leader_commit: previous,
            };
            let AppendMessage { request: read, confirmation: confirmed } =
                decode_append(encode_append(&request, sent)).unwrap();
            prop_assert_eq!((read.vote, read.prev_log_id, confirmed), (vote, previous, sent));
            prop_assert_eq!((read.leader_commit, read.entries), (previous, entries));
        }
    }
}
