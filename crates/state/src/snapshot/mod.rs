//! Encodes a state without its history, and decodes it. The bytes are the same on every node (S3).
//!
//! `consensus` stores and sends snapshots, and puts its own data into `extra`. The encoder returns
//! chunks and the decoder reads a stream, so that a large snapshot is never in memory as a whole.
//! `docs/internals/formats.md` specifies the bytes.
//!
//! # Invariants
//! - Numbers are little endian. Equal states with equal `extra` have equal bytes.
//! - SN2 A snapshot with a changed, missing or additional byte is refused. No input causes a panic.
//! - SN3 Memory for a long part is allocated while its bytes arrive, not in advance because of a
//!   length in the input.

mod decode;
mod history;

use std::io;
use std::iter::once;

use bitacora_types::{IndexEntry, Key, LeaseId, TokenId, ValidationError, WriteId, narrow};
use bytes::{BufMut, Bytes, BytesMut};

#[cfg(any(test, feature = "test-util"))]
pub use self::decode::in_turn;
pub use self::decode::{JoinFn, Summary, decode, import, verify};
pub use self::history::{History, HistoryDecoder, HistorySink, HistorySummary};

use crate::command::{Format, Retention, UnsupportedFormat};
use crate::dedup::WriteRecord;
use crate::entry_codec::{self, HEADER_BYTES};
use crate::erasures::Erasure;
use crate::kv::{KEY_OVERHEAD_BYTES, StateView};
use crate::leases::Lease;
use crate::owner::Owner;
use crate::pasts::Past;
use crate::tables::ReadError;
use crate::tokens::Token;
use crate::values::Values;

/// Size of the chunks that [`encode`] returns. The last one may be smaller.
pub const CHUNK_BYTES: usize = 1 << 20;

/// An entry, without the key and the value.
const ENTRY_FIXED: usize = 2 + HEADER_BYTES;
const ENTRY_FIXED_BYTES: u64 = ENTRY_FIXED as u64;

/// The snapshot of an empty state: magic, format, position, five lengths, six numbers, hash and
/// CRC.
const FRAME_BYTES: u64 = 8 + 1 + 17 + 5 * 8 + 6 * 8 + 16 + 4;
const LEASE_BYTES: u64 = 33;
/// What precedes an encoded token.
const TOKEN_FIXED_BYTES: u64 = 8 + 4;
/// An erasure, without its key.
const ERASURE_FIXED_BYTES: u64 = 2 + 2 * 8;
/// A write with an id, without the id, the outcome and its time by the clock of the state.
const WRITE_FIXED_BYTES: u64 = 32 + 16 + 1 + 4;

/// How a snapshot has large values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// As references to tables.
    Checkpoint,
    /// As bytes.
    Backup,
}

impl Form {
    const fn magic(self) -> [u8; 8] {
        match self {
            Self::Checkpoint => *b"BITACKPT",
            Self::Backup => *b"BITASNAP",
        }
    }
}

/// Why a snapshot is refused.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("the snapshot could not be read: {0}")]
    Read(#[source] io::Error),
    #[error("a value could not be stored: {0}")]
    Store(#[source] io::Error),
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

/// Encodes a view and the caller's `extra` bytes, in chunks. Only [`Form::Backup`] can fail, and
/// needs a blocking view.
pub fn encode<'a>(
    view: &'a StateView,
    extra: &'a [u8],
    form: Form,
) -> impl Iterator<Item = Result<Bytes, ReadError>> + Send + 'a {
    let mut chunks = ChunkEncoder {
        sections: sections(view),
        values: (form == Form::Backup).then(|| view.values()),
        pending: BytesMut::new(),
        crc: 0,
    };
    chunks.put(&header(view, form));
    chunks.put(&(extra.len() as u64).to_le_bytes());
    chunks.put(extra);
    chunks
}

/// The magic, the format and the position of the last entry.
fn header(view: &StateView, form: Form) -> Vec<u8> {
    let applied = view.applied();
    let mut header = Vec::with_capacity(64);
    header.put_slice(&form.magic());
    header.put_u8(view.format().get());
    header.put_u8(u8::from(applied.is_some()));
    header.put_u64_le(applied.map_or(0, |applied| applied.term.get()));
    header.put_u64_le(applied.map_or(0, |applied| applied.index.get()));
    header
}

/// All that follows the extra bytes, in order.
fn sections(view: &StateView) -> impl Iterator<Item = Section<'_>> + Send {
    let entries = view.iter().map(|(key, entry)| Section::Entry(key, entry));
    let has_clock = view.format() >= Format::WRITE_TIMINGS;
    let writes = view.writes.iter().flat_map(move |(owner, id, write)| {
        let clock = has_clock.then_some(Section::Number(write.clock_ms));
        once(Section::Write(owner, id, write)).chain(clock)
    });
    let leases = view
        .leases(None)
        .map(|(id, lease)| Section::Lease(id, lease));
    let tokens = view.tokens().map(|(id, token)| Section::Token(id, token));
    let cutoffs = [
        view.compacted_index().get(),
        view.discarded.index.get(),
        view.discarded.unix_ms,
    ];
    let frontier = view.frontier();
    let counters = [
        frontier.sequence,
        frontier.value_id,
        view.changes.changes_end.get(),
    ];

    counted(view.len(), entries)
        .chain(counted(view.writes.len(), writes))
        .chain(counted(view.leases_len(), leases))
        .chain(counted(view.tokens_len(), tokens))
        .chain(token_id_lists(view).map(Section::Number))
        .chain(cutoffs.map(Section::Number))
        .chain(retention_field(view).map(|bytes| Section::Bytes(bytes.to_vec())))
        .chain(lost_list(view).map(Section::Number))
        .chain(ancestry_field(view).map(Section::Bytes))
        .chain(key_history_list(view).map(Section::Number))
        .chain(
            view.erasures()
                .map(|(key, erasure)| Section::Erasure(key, *erasure)),
        )
        .chain(write_clock_list(view).map(Section::Number))
        .chain(entry_time_list(view).map(Section::Number))
        .chain(past_list(view))
        .chain(recent_life_list(view).map(Section::Number))
        .chain(counters.map(Section::Number))
        .chain(once(Section::Bytes(view.hash().to_bytes().to_vec())))
        .chain(once(Section::Checksum))
}

/// A list: the number of its elements, and then the elements.
fn counted<'a>(
    count: usize,
    elements: impl Iterator<Item = Section<'a>>,
) -> impl Iterator<Item = Section<'a>> {
    once(Section::Number(count as u64)).chain(elements)
}

/// The tombstones, then the suspended tokens: of each list that the format has, its length and its
/// ids.
fn token_id_lists(view: &StateView) -> impl Iterator<Item = u64> + Send {
    let lists = [
        (Format::DECLARATIONS, &view.tokens.tombstones),
        (Format::SUSPENSIONS, &view.tokens.suspended),
    ];
    lists.into_iter().flat_map(|(since, ids)| {
        let count = (view.format() >= since).then_some(ids.len() as u64);
        count.into_iter().chain(ids.iter().map(|id| id.get()))
    })
}

/// The number of the restores and the indexes that each has skipped, if the format has them.
fn lost_list(view: &StateView) -> impl Iterator<Item = u64> + Send {
    let count = (view.format() >= Format::RESTORES).then_some(view.lost.len() as u64);
    count.into_iter().chain(
        view.lost
            .iter()
            .flat_map(|lost| [lost.start.get(), lost.end.get()]),
    )
}

/// The numbers of [`Format::KEY_HISTORY`] and the number of the erasures, if the format has them.
fn key_history_list(view: &StateView) -> impl Iterator<Item = u64> + Send {
    let count = view.values.erasures.len() as u64;
    view.key_history_numbers()
        .into_iter()
        .flat_map(move |numbers| numbers.into_iter().chain([count]))
}

/// The clock of the writes and the times of its evictions, if the format has them.
fn write_clock_list(view: &StateView) -> impl Iterator<Item = u64> + Send {
    let clock = (view.format() >= Format::WRITE_TIMINGS).then_some(&view.write_clock);
    clock.into_iter().flat_map(|clock| {
        let evictions = clock.evictions();
        let pairs = evictions
            .iter()
            .flat_map(|(owner, clock_ms)| [owner.0, *clock_ms]);
        let count = evictions.len() as u64;
        clock.numbers().into_iter().chain([count]).chain(pairs)
    })
}

/// The samples of the times of entries, if the format has them.
fn entry_time_list(view: &StateView) -> impl Iterator<Item = u64> + Send {
    let numbers = (view.format() >= Format::PASTS).then(|| view.entry_times.numbers());
    numbers.into_iter().flatten()
}

/// The pasts of keys, if the format has them.
fn past_list(view: &StateView) -> impl Iterator<Item = Section<'_>> + Send {
    let pasts = (view.format() >= Format::PASTS).then(|| view.pasts.iter());
    pasts.into_iter().flat_map(|pasts| {
        let count = pasts.len();
        counted(count, pasts.map(|(key, past)| Section::Past(key, past)))
    })
}

/// The horizon of the recent lives, their number, and each of them, if the format has them.
fn recent_life_list(view: &StateView) -> impl Iterator<Item = u64> + Send {
    let lives = (view.format() >= Format::PASTS).then_some(&view.recent_lives);
    lives.into_iter().flat_map(|lives| {
        let head = [lives.horizon().get(), lives.iter().len() as u64];
        let pairs = lives
            .iter()
            .flat_map(|(hash, created)| [hash, created.get()]);
        head.into_iter().chain(pairs)
    })
}

/// The length of the ancestry and its bytes, if the format has them.
fn ancestry_field(view: &StateView) -> Option<Vec<u8>> {
    (view.format() >= Format::TIMELINES).then(|| {
        let bytes = view.ancestry.to_bytes();
        let length = (bytes.len() as u64).to_le_bytes();
        [length.as_slice(), &bytes].concat()
    })
}

/// The last retention or zeros, if the format has that field.
fn retention_field(view: &StateView) -> Option<[u8; Retention::BYTES]> {
    (view.format() >= Format::RETENTION).then(|| {
        view.retention
            .map_or([0; Retention::BYTES], Retention::to_bytes)
    })
}

/// Number of bytes that [`encode`] returns in total.
pub fn encoded_len(view: &StateView, extra: &[u8], form: Form) -> u64 {
    let write_clock_bytes = if view.format() >= Format::WRITE_TIMINGS {
        8
    } else {
        0
    };
    // With the two lengths and the horizon.
    let past_bytes = if view.format() >= Format::PASTS {
        3 * 8 + view.pasts.encoded_bytes() + 16 * view.recent_lives.iter().len() as u64
    } else {
        0
    };
    let fixed = [
        (view.len() as u64, ENTRY_FIXED_BYTES),
        (
            view.writes.len() as u64,
            WRITE_FIXED_BYTES + write_clock_bytes,
        ),
        (view.leases_len() as u64, LEASE_BYTES),
        (view.tokens_len() as u64, TOKEN_FIXED_BYTES),
        (token_id_lists(view).count() as u64, 8),
        (lost_list(view).count() as u64, 8),
        (key_history_list(view).count() as u64, 8),
        (write_clock_list(view).count() as u64, 8),
        (entry_time_list(view).count() as u64, 8),
        (view.values.erasures.len() as u64, ERASURE_FIXED_BYTES),
    ];
    let content = [
        extra.len() as u64,
        view.key_bytes(),
        if form == Form::Backup {
            view.value_bytes()
        } else {
            view.inline_bytes
        },
        view.writes.content_bytes(),
        view.tokens.total_bytes(),
        view.values.erasures.key_bytes(),
        past_bytes,
        ancestry_field(view).map_or(0, |bytes| bytes.len() as u64),
        retention_field(view).map_or(0, |bytes| bytes.len() as u64),
    ];
    let fixed = fixed.into_iter().map(|(count, bytes)| count * bytes);
    FRAME_BYTES + fixed.chain(content).sum::<u64>()
}

/// A lower bound of [`StateView::estimated_bytes`] for so many keys.
pub const fn decoded_bytes_min(keys: u64) -> u64 {
    keys.saturating_mul(KEY_OVERHEAD_BYTES)
}

/// What follows the header of a snapshot.
enum Section<'a> {
    Entry(&'a Key, &'a IndexEntry),
    Write(Owner, &'a WriteId, &'a WriteRecord),
    Lease(LeaseId, Lease),
    Token(TokenId, &'a Token),
    Erasure(&'a Key, Erasure),
    Past(&'a Key, &'a Past),
    Number(u64),
    Bytes(Vec<u8>),
    /// The CRC of all bytes before it.
    Checksum,
}

struct ChunkEncoder<'a, I> {
    /// Loads the large values for [`Form::Backup`]. `None` for a checkpoint.
    values: Option<&'a Values>,
    sections: I,
    pending: BytesMut,
    /// CRC of the chunks that were returned.
    crc: u32,
}

impl<I> ChunkEncoder<'_, I> {
    fn put(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
    }

    fn put_section(&mut self, section: Section<'_>) -> Result<(), ReadError> {
        match section {
            Section::Entry(key, entry) => {
                entry_codec::put_key_len(&mut self.pending, key);
                entry_codec::put_header(&mut self.pending, entry);
                self.put(key.as_bytes());
                match self.values {
                    Some(values) => self.put(values.load(key, entry)?.value().stored_bytes()),
                    None => entry_codec::put_content(&mut self.pending, entry),
                }
            }
            Section::Number(number) => self.pending.put_u64_le(number),
            Section::Bytes(bytes) => self.put(&bytes),
            Section::Lease(id, lease) => put_lease(&mut self.pending, id, lease),
            Section::Token(id, token) => put_token(&mut self.pending, id, token),
            Section::Write(owner, id, write) => put_write(&mut self.pending, owner, id, write),
            Section::Erasure(key, erasure) => {
                entry_codec::put_key_len(&mut self.pending, key);
                self.put(key.as_bytes());
                self.pending.put_u64_le(erasure.index.get());
                self.pending.put_u64_le(erasure.values_end.get());
            }
            Section::Past(key, past) => {
                entry_codec::put_key_len(&mut self.pending, key);
                self.put(key.as_bytes());
                self.put(&past.to_bytes());
            }
            Section::Checksum => {
                let crc = crc32c::crc32c_append(self.crc, &self.pending);
                self.put(&crc.to_le_bytes());
            }
        }
        Ok(())
    }
}

impl<'a, I: Iterator<Item = Section<'a>>> Iterator for ChunkEncoder<'a, I> {
    type Item = Result<Bytes, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.pending.len() < CHUNK_BYTES
            && let Some(section) = self.sections.next()
        {
            if let Err(error) = self.put_section(section) {
                return Some(Err(error));
            }
        }
        let length = self.pending.len().min(CHUNK_BYTES);
        if length == 0 {
            return None;
        }
        let chunk = self.pending.split_to(length).freeze();
        self.crc = crc32c::crc32c_append(self.crc, &chunk);
        Some(Ok(chunk))
    }
}

fn put_lease(out: &mut BytesMut, id: LeaseId, lease: Lease) {
    out.put_u64_le(id.get());
    out.put_u64_le(lease.ttl_ms);
    out.put_u64_le(lease.granted.get());
    out.put_u64_le(lease.owner.0);
    out.put_u8(u8::from(lease.is_implicit));
}

fn put_token(out: &mut BytesMut, id: TokenId, token: &Token) {
    let encoded = token.encoded(id);
    out.put_u64_le(token.created.get());
    out.put_u32_le(narrow(encoded.len()));
    out.put_slice(&encoded);
}

fn put_write(out: &mut BytesMut, owner: Owner, id: &WriteId, write: &WriteRecord) {
    out.put_u64_le(owner.0);
    out.put_u64_le(write.position.term.get());
    out.put_u64_le(write.position.index.get());
    out.put_u64_le(write.wall_unix_ms);
    out.put_u128_le(write.command_hash);
    let id = id.as_str().as_bytes();
    out.put_u8(narrow(id.len()));
    out.put_slice(id);
    out.put_u32_le(narrow(write.outcome.len()));
    out.put_slice(&write.outcome);
}
