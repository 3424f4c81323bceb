//! Encodes a whole state as a snapshot and decodes it. The bytes are the same on every node (S3).
//!
//! `consensus` stores and sends snapshots, and puts its own data into `extra`. The encoder returns
//! chunks and the decoder reads a stream, so that a large snapshot is never in memory as a whole.
//! `docs/internals/formats.md` specifies the bytes.
//!
//! # Invariants
//! - Numbers are little endian. Equal states with equal changes and equal `extra` have equal
//!   bytes.
//! - SN2 A snapshot with a changed, missing or additional byte is refused. No input causes a panic.
//! - SN3 Memory for a long part is allocated while its bytes arrive, not in advance because of a
//!   length in the input.

mod decode;

use std::io;
use std::iter::once;

use bitacora_types::{
    Key, KeyEntry, KeyMetadata, LeaseId, Position, TokenId, ValidationError, Value, WriteId,
};
use bytes::{Bytes, BytesMut};

pub(crate) use self::decode::insert_ascending;
pub use self::decode::{JoinFn, Summary, decode, decode_with_join, keys_bytes_above, verify};

use super::changes::KeyChange;
use super::dedup::WriteRecord;
use super::kv::{KEY_OVERHEAD_BYTES, StateView};
use super::leases::Lease;
use super::tokens::Token;
use crate::Owner;
use crate::command::UnsupportedFormat;

/// Size of the chunks that [`encode`] returns. The last one may be smaller.
pub const CHUNK_BYTES: usize = 1 << 20;

const MAGIC: &[u8; 8] = b"BITASNAP";
/// An entry, without the key and the value.
const ENTRY_FIXED: usize = 2 + 4 + 4 * 8 + 1;
const ENTRY_FIXED_BYTES: u64 = ENTRY_FIXED as u64;
/// Index, time and TTL of a change.
const CHANGE_FIXED_BYTES: u64 = 8 + 8 + 8;
/// The snapshot of an empty state: magic, format, position, six lengths, two indexes, hash and CRC.
const FRAME_BYTES: u64 = 8 + 1 + 17 + 6 * 8 + 2 * 8 + 16 + 4;
const LEASE_BYTES: u64 = 33;
/// What precedes an encoded token.
const TOKEN_FIXED_BYTES: u64 = 8 + 4;
/// A write with an id, without the id and the outcome.
const WRITE_FIXED_BYTES: u64 = 32 + 16 + 1 + 4;

/// Why a snapshot is refused.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("the snapshot could not be read")]
    Read(#[source] io::Error),
    #[error("the snapshot ends inside its {0}")]
    Truncated(&'static str),
    #[error("the file is not a snapshot")]
    NotASnapshot,
    #[error("the snapshot has {0}")]
    Format(UnsupportedFormat),
    #[error("the snapshot contains an invalid {what}")]
    Invalid {
        what: &'static str,
        #[source]
        source: ValidationError,
    },
    #[error("the snapshot is corrupt: {0}")]
    Corrupt(&'static str),
    #[error("the snapshot is corrupt: expected CRC-32C {expected:08x}, found {found:08x}")]
    Checksum { expected: u32, found: u32 },
    #[error("the snapshot has additional bytes at its end")]
    TrailingBytes,
}

/// Encodes a view and the caller's `extra` bytes, in chunks.
pub fn encode<'a>(view: &'a StateView, extra: &'a [u8]) -> impl Iterator<Item = Bytes> + Send + 'a {
    let mut header = Vec::with_capacity(64);
    header.extend_from_slice(MAGIC);
    header.push(view.format().get());
    let (term, index) =
        view.applied().map_or((0, 0), |applied| (applied.term.get(), applied.index.get()));
    header.push(u8::from(view.applied().is_some()));
    header.extend_from_slice(&term.to_le_bytes());
    header.extend_from_slice(&index.to_le_bytes());
    header.extend_from_slice(&(extra.len() as u64).to_le_bytes());
    let number = |number: u64| once(Section::Bytes(number.to_le_bytes().to_vec()));
    let sections = number(view.len() as u64)
        .chain(view.iter().map(|(key, entry)| Section::Entry(key, entry)))
        .chain(number(view.writes.len() as u64))
        .chain(view.writes.iter().map(|(owner, id, write)| Section::Write(owner, id, write)))
        .chain(number(view.leases_len() as u64))
        .chain(view.leases(None).map(|(id, lease)| Section::Lease(id, lease)))
        .chain(number(view.tokens_len() as u64))
        .chain(view.tokens().map(|(id, token)| Section::Token(id, token)))
        .chain(number(view.compacted_index().get()))
        .chain(once(Section::Bytes(view.hash().to_bytes().to_vec())))
        .chain(number(view.changes.complete_from().get()))
        .chain(number(view.changes.len()))
        .chain(view.changes.iter().map(Section::Change))
        .chain(once(Section::Checksum));
    let mut chunks = ChunkEncoder { sections, pending: BytesMut::new(), crc: 0 };
    chunks.put(&header);
    chunks.put(extra);
    chunks
}

/// Number of bytes that [`encode`] returns in total.
pub fn encoded_len(view: &StateView, extra: &[u8]) -> u64 {
    let fixed = [
        (view.len() as u64, ENTRY_FIXED_BYTES),
        (view.changes.len(), CHANGE_FIXED_BYTES + ENTRY_FIXED_BYTES),
        (view.writes.len() as u64, WRITE_FIXED_BYTES),
        (view.leases_len() as u64, LEASE_BYTES),
        (view.tokens_len() as u64, TOKEN_FIXED_BYTES),
    ];
    let content = [
        extra.len() as u64,
        view.key_bytes(),
        view.value_bytes(),
        view.changes.content_bytes(),
        view.writes.content_bytes(),
        view.tokens.total_bytes(),
    ];
    let fixed = fixed.into_iter().map(|(count, bytes)| count.saturating_mul(bytes));
    fixed.chain(content).fold(FRAME_BYTES, u64::saturating_add)
}

/// [`StateView::estimated_bytes`] for so many keys, whose encoding has `length` bytes.
pub const fn decoded_bytes(keys: u64, length: u64) -> u64 {
    keys.saturating_mul(KEY_OVERHEAD_BYTES - ENTRY_FIXED_BYTES).saturating_add(length)
}

/// Whether these chunks of a whole snapshot match the checksum at its end. Unlike [`decode`], this
/// needs no memory for the state.
///
/// # Errors
/// The first error of `chunks`.
pub fn has_valid_checksum(mut chunks: impl Iterator<Item = io::Result<Bytes>>) -> io::Result<bool> {
    /// The CRC-32C of any bytes that end with their own CRC-32C, in little endian.
    const RESIDUE: u32 = 0x4867_4bc7;
    let crc = chunks.try_fold(0, |crc, chunk| chunk.map(|it| crc32c::crc32c_append(crc, &it)))?;
    Ok(crc == RESIDUE)
}

/// What follows the header of a snapshot.
enum Section<'a> {
    Entry(&'a Key, &'a KeyEntry),
    Write(Owner, &'a WriteId, &'a WriteRecord),
    Lease(LeaseId, Lease),
    Token(TokenId, &'a Token),
    /// The fields between lists.
    Bytes(Vec<u8>),
    Change(&'a KeyChange),
    Checksum,
}

struct ChunkEncoder<I> {
    sections: I,
    pending: BytesMut,
    /// CRC of the chunks that were returned.
    crc: u32,
}

impl<I> ChunkEncoder<I> {
    fn put(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
    }

    fn put_section(&mut self, section: Section<'_>) {
        match section {
            Section::Entry(key, entry) => self.put_entry(key, Some(entry)),
            Section::Bytes(bytes) => self.put(&bytes),
            Section::Lease(id, Lease { ttl_ms, granted, is_implicit, owner, .. }) => {
                let numbers = [id.get(), ttl_ms, granted.get(), owner.0];
                self.put(numbers.map(u64::to_le_bytes).as_flattened());
                self.put(&[u8::from(is_implicit)]);
            }
            Section::Token(id, token) => {
                let encoded = token.encoded(id);
                self.put(&token.created.get().to_le_bytes());
                self.put(&u32::try_from(encoded.len()).unwrap_or(u32::MAX).to_le_bytes());
                self.put(&encoded);
            }
            Section::Write(owner, id, write) => {
                let Position { term, index } = write.position;
                let numbers = [owner.0, term.get(), index.get(), write.wall_unix_ms];
                self.put(numbers.map(u64::to_le_bytes).as_flattened());
                self.put(&write.command_hash.to_le_bytes());
                let (id, outcome) = (id.as_str().as_bytes(), &write.outcome);
                self.put(&u8::try_from(id.len()).unwrap_or(u8::MAX).to_le_bytes());
                self.put(id);
                self.put(&u32::try_from(outcome.len()).unwrap_or(u32::MAX).to_le_bytes());
                self.put(outcome);
            }
            Section::Change(change) => {
                self.put(&change.index.get().to_le_bytes());
                self.put(&change.wall_unix_ms.to_le_bytes());
                self.put(&change.before_ttl_ms.to_le_bytes());
                self.put_entry(&change.key, change.before.as_ref());
            }
            Section::Checksum => {
                let crc = crc32c::crc32c_append(self.crc, &self.pending);
                self.put(&crc.to_le_bytes());
            }
        }
    }

    fn put_entry(&mut self, key: &Key, entry: Option<&KeyEntry>) {
        let key = key.as_bytes();
        let value = entry.map(KeyEntry::value);
        let stored = value.map_or(&[][..], Value::stored_bytes);
        let value_len = value.map_or(0, |value| value.as_bytes().len());
        let KeyMetadata { create_index, modify_index, version, lease } =
            entry.map(KeyEntry::metadata).unwrap_or_default();
        let numbers = [create_index.get(), modify_index.get(), version];
        // The limits of keys and values are smaller than the maximum of these fields.
        self.put(&u16::try_from(key.len()).unwrap_or(u16::MAX).to_le_bytes());
        self.put(&u32::try_from(value_len).unwrap_or(u32::MAX).to_le_bytes());
        self.put(numbers.map(u64::to_le_bytes).as_flattened());
        self.put(&lease.map_or(0, LeaseId::get).to_le_bytes());
        let content_type_len = stored.len().saturating_sub(value_len);
        self.put(&[u8::try_from(content_type_len).unwrap_or(u8::MAX)]);
        self.put(key);
        self.put(stored);
    }
}

impl<'a, I: Iterator<Item = Section<'a>>> Iterator for ChunkEncoder<I> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        while self.pending.len() < CHUNK_BYTES
            && let Some(section) = self.sections.next()
        {
            self.put_section(section);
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
