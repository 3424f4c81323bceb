//! Encodes a whole state as a snapshot and decodes it. The bytes are the same on every node (S3).
//!
//! `consensus` stores and sends snapshots, and puts its own data into `extra`. The encoder returns
//! chunks and the decoder reads a stream, so that a large snapshot is never in memory as a whole.
//!
//! ```text
//! "BITASNAP" | u16 version = 1 or 2
//! version 2: u8 format                      the newest format of entries; version 1: 2
//! u8 applied? | u64 term | u64 index        zeros when nothing was applied
//! u64 length, extra                         the caller's bytes
//! u64 entries, then for each, in key order:
//!     u16 key length | u32 value length | u64 create | u64 modify | u64 version
//!     | version 2: u64 lease, or 0 | u8 content type length
//!     | key | value | version 2: content type
//! version 2: u64 writes with an id, then for each, in the order of the log: u64 term | u64 index
//!     | 16 bytes hash of the command | u8 length, id | u32 length, outcome
//!     u64 leases, then for each, in the order of their ids: u64 id | u64 ttl_ms | u64 granted
//!     | u8 whether it belongs to a single key
//! format 4: u64 tokens, then for each, in the order of their names: u64 index of its entry
//!     | u32 length, the token as in that entry
//! format 5: u64 index before which changes are forgotten, or 0
//! 16 bytes state hash
//! version 2: u64 first index from which no change is missing
//!     u64 changes, then for each, in order: u64 index | u64 wall_unix_ms | the key before it, as
//!     above; all numbers and the value are 0 or empty if the key did not exist
//! u32 CRC-32C of everything before
//! ```
//!
//! # Invariants
//! - SN1 Numbers are little endian. Equal states with equal changes and equal `extra` have equal
//!   bytes.
//! - SN2 A snapshot with a changed, missing or additional byte is refused. No input causes a panic.
//! - SN3 Memory for a long part is allocated while its bytes arrive, not in advance because of a
//!   length in the input.

mod decode;

use std::io;

use bytes::{Bytes, BytesMut};

pub use self::decode::{Join, decode, decode_with};

use super::changes::{Changes, KeyChange};
use super::kv::StateView;
use super::leases::Lease;
use super::tokens::Token;
use super::writes::{KnownWrite, Writes};
use crate::command::Format;
use crate::types::{Entry, Invalid, Key, LeaseId, Numbers, Position, TokenId, Value, WriteId};

/// Size of the chunks that [`encode`] returns. The last one may be smaller.
pub const CHUNK_BYTES: usize = 1 << 20;

const MAGIC: &[u8; 8] = b"BITASNAP";
/// Older releases can read it. Used until the first entry of a newer format is applied.
const VERSION_OLDEST: u16 = 1;
const VERSION: u16 = 2;
/// An entry of version 1, without the key and the value.
const ENTRY_FIXED: usize = 2 + 4 + 8 + 8 + 8;
const ENTRY_FIXED_BYTES: u64 = ENTRY_FIXED as u64;
/// Index and time of a change.
const CHANGE_FIXED_BYTES: u64 = 8 + 8;
const FRAME_BYTES: u64 = 8 + 2 + 17 + 8 + 8 + 16 + 4;
/// In version 2: the format, and what precedes the writes, the leases and the changes.
const NEWER_FRAME_BYTES: u64 = 1 + 8 + 8 + 8 + 8;
/// What version 2 adds to an entry: the lease, and the length of the content type.
const ENTRY_NEWER: usize = 8 + 1;
const ENTRY_NEWER_BYTES: u64 = ENTRY_NEWER as u64;
/// A lease itself.
const LEASE_BYTES: u64 = 25;
/// The number of tokens.
const TOKENS_FRAME_BYTES: u64 = 8;
/// The index of the last compaction.
const COMPACTED_BYTES: u64 = 8;
/// What precedes an encoded token.
const TOKEN_FIXED_BYTES: u64 = 8 + 4;
/// A write with an id, without the id and the outcome.
const WRITE_FIXED_BYTES: u64 = 16 + 16 + 1 + 4;

/// Why a snapshot is refused.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the errors")]
pub enum SnapshotError {
    #[error("the snapshot could not be read")]
    Read(#[source] io::Error),
    #[error("the snapshot ends inside its {0}")]
    Truncated(&'static str),
    #[error("the file is not a snapshot")]
    NotASnapshot,
    #[error(
        "expected snapshot version 1 or {VERSION}, found {0}; a newer release may have written it"
    )]
    UnknownVersion(u16),
    #[error("the snapshot has entries of format {0}, which only a newer release can read")]
    UnknownFormat(u8),
    #[error("the snapshot contains an invalid {what}")]
    Invalid {
        what: &'static str,
        #[source]
        source: Invalid,
    },
    #[error("the snapshot is damaged: {0}")]
    Damaged(&'static str),
    #[error("the snapshot is damaged: expected CRC-32C {expected:08x}, found {found:08x}")]
    Checksum { expected: u32, found: u32 },
    #[error("the snapshot has additional bytes at its end")]
    TrailingBytes,
}

/// Encodes a view and the caller's `extra` bytes, in chunks.
pub fn encode<'a>(view: &'a StateView, extra: &'a [u8]) -> impl Iterator<Item = Bytes> + Send + 'a {
    let mut head = Vec::with_capacity(64);
    head.extend_from_slice(MAGIC);
    match view.format() {
        Format::OLDEST => head.extend_from_slice(&VERSION_OLDEST.to_le_bytes()),
        format => {
            head.extend_from_slice(&VERSION.to_le_bytes());
            head.push(format.get());
        }
    }
    let (term, index) =
        view.applied().map_or((0, 0), |applied| (applied.term.get(), applied.index.get()));
    head.push(u8::from(view.applied().is_some()));
    head.extend_from_slice(&term.to_le_bytes());
    head.extend_from_slice(&index.to_le_bytes());
    head.extend_from_slice(&(extra.len() as u64).to_le_bytes());
    let mut end = view.hash().to_bytes().to_vec();
    let is_version_2 = view.format() != Format::OLDEST;
    let changes = is_version_2.then_some(&view.changes);
    if let Some(changes) = changes {
        end.extend_from_slice(&changes.complete_from().get().to_le_bytes());
        end.extend_from_slice(&changes.len().to_le_bytes());
    }
    let writes = is_version_2.then_some(&view.writes);
    let changes = changes.into_iter().flat_map(Changes::iter).map(Part::Change);
    let entries = view.iter().map(|(key, entry)| Part::Entry(key, entry));
    let count = writes.map(|writes| Part::Bytes((writes.len() as u64).to_le_bytes().to_vec()));
    let writes = writes.into_iter().flat_map(Writes::iter);
    let writes = count.into_iter().chain(writes.map(|(id, write)| Part::Write(id, write)));
    let count = || Part::Bytes((view.leases_len() as u64).to_le_bytes().to_vec());
    let leases = view.leases(None).map(|(id, lease)| Part::Lease(id, lease));
    let leases = is_version_2.then(|| std::iter::once(count()).chain(leases)).into_iter().flatten();
    let has_tokens = view.format() >= Format::TOKENS;
    let count = || Part::Bytes((view.tokens_len() as u64).to_le_bytes().to_vec());
    let tokens = view.tokens().map(|(id, token)| Part::Token(id, token));
    let tokens = has_tokens.then(|| std::iter::once(count()).chain(tokens)).into_iter().flatten();
    let compacted = (view.format() >= Format::COMPACTION)
        .then(|| Part::Bytes(view.compacted().get().to_le_bytes().to_vec()));
    let parts = entries.chain(writes).chain(leases).chain(tokens).chain(compacted);
    let parts = parts.chain([Part::Bytes(end)]);
    let parts = parts.chain(changes).chain([Part::Checksum]);
    let mut chunks = Chunks { parts, pending: BytesMut::new(), crc: 0, is_version_2 };
    chunks.put(&head);
    chunks.put(extra);
    chunks.put(&(view.len() as u64).to_le_bytes());
    chunks
}

/// Number of bytes that [`encode`] returns in total.
pub fn encoded_len(view: &StateView, extra: &[u8]) -> u64 {
    let content = view.key_bytes().saturating_add(view.value_bytes());
    let fixed = (view.len() as u64).saturating_mul(ENTRY_FIXED_BYTES).saturating_add(FRAME_BYTES);
    let changes = if view.format() == Format::OLDEST {
        0
    } else {
        let of_each = [
            (view.len() as u64, ENTRY_NEWER_BYTES),
            (view.changes.len(), CHANGE_FIXED_BYTES + ENTRY_FIXED_BYTES + ENTRY_NEWER_BYTES),
            (view.writes.len() as u64, WRITE_FIXED_BYTES),
            (view.leases_len() as u64, LEASE_BYTES),
            (u64::from(view.format() >= Format::TOKENS), TOKENS_FRAME_BYTES),
            (view.tokens_len() as u64, TOKEN_FIXED_BYTES),
            (u64::from(view.format() >= Format::COMPACTION), COMPACTED_BYTES),
        ];
        let content = view.changes.content_bytes().saturating_add(view.writes.bytes());
        let content = content.saturating_add(view.tokens.bytes());
        let fixed = of_each.iter().map(|(count, bytes)| count.saturating_mul(*bytes));
        fixed.fold(NEWER_FRAME_BYTES.saturating_add(content), u64::saturating_add)
    };
    content.saturating_add(fixed).saturating_add(changes).saturating_add(extra.len() as u64)
}

/// What follows the head of a snapshot.
enum Part<'a> {
    Entry(&'a Key, &'a Entry),
    Write(&'a WriteId, &'a KnownWrite),
    Lease(LeaseId, Lease),
    Token(TokenId, &'a Token),
    /// What stands between lists.
    Bytes(Vec<u8>),
    Change(&'a KeyChange),
    Checksum,
}

struct Chunks<I> {
    parts: I,
    pending: BytesMut,
    /// CRC of the chunks that were returned.
    crc: u32,
    is_version_2: bool,
}

impl<I> Chunks<I> {
    fn put(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
    }

    fn put_part(&mut self, part: Part<'_>) {
        match part {
            Part::Entry(key, entry) => self.put_entry(key, Some(entry)),
            Part::Bytes(bytes) => self.put(&bytes),
            Part::Lease(id, Lease { ttl_ms, granted, is_of_key, .. }) => {
                self.put([id.get(), ttl_ms, granted.get()].map(u64::to_le_bytes).as_flattened());
                self.put(&[u8::from(is_of_key)]);
            }
            Part::Token(id, token) => {
                let encoded = token.encoded(id);
                self.put(&token.created.get().to_le_bytes());
                self.put(&u32::try_from(encoded.len()).unwrap_or(u32::MAX).to_le_bytes());
                self.put(&encoded);
            }
            Part::Write(id, write) => {
                let Position { term, index } = write.position;
                self.put([term.get(), index.get()].map(u64::to_le_bytes).as_flattened());
                self.put(&write.command_hash.to_le_bytes());
                let (id, outcome) = (id.as_str().as_bytes(), &write.outcome);
                self.put(&u8::try_from(id.len()).unwrap_or(u8::MAX).to_le_bytes());
                self.put(id);
                self.put(&u32::try_from(outcome.len()).unwrap_or(u32::MAX).to_le_bytes());
                self.put(outcome);
            }
            Part::Change(change) => {
                self.put(&change.index.get().to_le_bytes());
                self.put(&change.wall_unix_ms.to_le_bytes());
                self.put_entry(&change.key, change.before.as_ref());
            }
            Part::Checksum => {
                let crc = crc32c::crc32c_append(self.crc, &self.pending);
                self.put(&crc.to_le_bytes());
            }
        }
    }

    fn put_entry(&mut self, key: &Key, entry: Option<&Entry>) {
        let key = key.as_bytes();
        let value = entry.map(Entry::value);
        let stored = value.map_or(&[][..], Value::stored);
        let value_len = value.map_or(0, |value| value.as_bytes().len());
        let Numbers { create_index, modify_index, version, lease } =
            entry.map(Entry::numbers).unwrap_or_default();
        let numbers = [create_index.get(), modify_index.get(), version];
        // The limits of keys and values are smaller than the maximum of these fields.
        self.put(&u16::try_from(key.len()).unwrap_or(u16::MAX).to_le_bytes());
        self.put(&u32::try_from(value_len).unwrap_or(u32::MAX).to_le_bytes());
        self.put(numbers.map(u64::to_le_bytes).as_flattened());
        if self.is_version_2 {
            self.put(&lease.map_or(0, LeaseId::get).to_le_bytes());
            let content_type_len = stored.len().saturating_sub(value_len);
            self.put(&[u8::try_from(content_type_len).unwrap_or(u8::MAX)]);
        }
        self.put(key);
        self.put(stored);
    }
}

impl<'a, I: Iterator<Item = Part<'a>>> Iterator for Chunks<I> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        while self.pending.len() < CHUNK_BYTES
            && let Some(part) = self.parts.next()
        {
            self.put_part(part);
        }
        let length = self.pending.len().min(CHUNK_BYTES);
        if length == 0 {
            return None;
        }
        let chunk = self.pending.split_to(length).freeze();
        self.crc = crc32c::crc32c_append(self.crc, &chunk);
        Some(chunk)
    }
}
