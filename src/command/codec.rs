//! Encodes and decodes a [`Proposal`], as it is stored in the log and sent between nodes. Versions
//! 1 to 6.
//!
//! The encoding is written by hand, so that an update of a library cannot change it.
//!
//! ```text
//! u8 version | u8 kind | u64 wall_unix_ms | u8 length, origin | body
//! version 1, kind 1, write:  u32 pairs, then for each: key, value
//!            kind 2, put:    precondition, key, value
//!            kind 3, delete: precondition, key
//! version 2, kind 4, batch:  u32 operations, then for each: u8 = 2 put or 3 delete, and as above
//! version 3, kind 5, txn:    see `codec/txn.rs`
//!            kind 6, upgrade: u8 format
//!            kind 7, once:    u8 length, id | u8 kind 1 to 5 or 9, body
//!            kind 8, cancel:  u8 length, id
//!            kind 9, put that ends: u64 lease, or 0 | u64 ttl_ms, or 0 | as kind 2
//! version 4, kind 10, by a token: u64 token id | u8 length, name | u8 any other kind, body
//!            kind 11, create token, and kind 12, end token: see `codec/token.rs`
//! key: u16 length, bytes
//! value: u32 length, bytes
//!     version 3, with a content type: u32 length + 2^31, u8 length, bytes, content type
//! A command that needs no newer version has the oldest one that knows its kind.
//! precondition: u8 = 0 none, 1 absent, 2 present, 3 modified at: u64 index
//! ```
//!
//! # Invariants
//! - CC1 All numbers are little endian. `decode(encode(p)) == p`. Equal proposals have equal bytes.
//! - CC2 No input causes a panic. No memory is allocated for a length before that many bytes are
//!   available.
//! - CC3 The numbers of kinds and preconditions never change their meaning. A new kind or field
//!   requires a new version.

mod outcome;
mod token;
mod txn;

pub use self::outcome::{decode_outcome, encode_outcome};
pub use self::token::{decode_token, encode_token};

use std::str::FromStr;

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_128;

use super::{By, Command, Ends, Format, Operation, Precondition, Proposal, TokenChange};
use crate::types::{Index, Invalid, Key, TokenId, Value};

/// Set in the length of a value that has a content type.
const HAS_CONTENT_TYPE: u32 = 1 << 31;
const VERSION: u8 = 1;
/// Used for batches only. A release that does not know batches refuses them with a clear error, and
/// can still read everything else.
const VERSION_OF_BATCHES: u8 = 2;
const VERSION_OF_TXNS: u8 = 3;
const VERSION_OF_TOKENS: u8 = 4;
const VERSION_OF_COMPACTION: u8 = 5;
const VERSION_OF_BRANCHES: u8 = 6;
const KIND_WRITE: u8 = 1;
const KIND_PUT: u8 = 2;
const KIND_DELETE: u8 = 3;
const KIND_BATCH: u8 = 4;
const KIND_TXN: u8 = 5;
const KIND_UPGRADE: u8 = 6;
const KIND_ONCE: u8 = 7;
const KIND_CANCEL: u8 = 8;
const KIND_PUT_THAT_ENDS: u8 = 9;
const KIND_BY_TOKEN: u8 = 10;
const KIND_CREATE_TOKEN: u8 = 11;
const KIND_END_TOKEN: u8 = 12;
/// Smallest size of a pair: two lengths and a key of one byte.
const PAIR_MIN_BYTES: usize = 2 + 1 + 4;
/// Smallest size of an operation: its kind, a precondition, a length and a key of one byte.
const OPERATION_MIN_BYTES: usize = 1 + 1 + 2 + 1;

/// Why bytes cannot be decoded as a proposal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the errors")]
pub enum DecodeError {
    #[error("the proposal ends inside its {what}: expected {expected} more bytes, found {found}")]
    Truncated { what: &'static str, expected: usize, found: usize },
    #[error(
        "expected proposal version 1 to {VERSION_OF_BRANCHES}, found {0}; a newer release may \
         have written it"
    )]
    UnknownVersion(u8),
    #[error("unknown command kind {0}; a newer release may have written it")]
    UnknownKind(u8),
    #[error("a command of kind {kind} has version {version}, which does not have such commands")]
    WrongVersion { kind: u8, version: u8 },
    #[error("expected precondition 0 to 3, found {0}; a newer release may have written it")]
    UnknownPrecondition(u8),
    #[error("unknown {what} {found}; a newer release may have written it")]
    Unknown { what: &'static str, found: u8 },
    #[error("the proposal contains an invalid lease")]
    NoLease,
    #[error("the cluster was upgraded to format {0}, which only a newer release knows")]
    UnknownFormat(u8),
    #[error("a transaction has more than {} others inside each other", super::txn::NESTING_MAX)]
    TooDeep,
    #[error("{found} bytes are too few for {count} pairs or operations")]
    TooMany { count: u32, found: usize },
    #[error("the proposal contains an invalid {what}")]
    Invalid {
        what: &'static str,
        #[source]
        source: Invalid,
    },
    #[error("the proposal has {0} additional bytes at its end")]
    TrailingBytes(usize),
}

/// Encodes a proposal, in the version that its kind requires. Allocates once.
pub fn encode_proposal(proposal: &Proposal) -> Bytes {
    let Proposal { wall_unix_ms, origin, by, command } = proposal;
    let of_token = by.as_ref().map_or(0, |by| 10 + by.name.as_str().len());
    let head = 16 + origin.as_str().len() + of_token;
    let mut out = BytesMut::with_capacity(head + room_for(command));
    out.put_u8(version_of(proposal));
    out.put_u8(if by.is_some() { KIND_BY_TOKEN } else { kind_of(command) });
    out.put_u64_le(*wall_unix_ms);
    put_text(&mut out, origin.as_str());
    if let Some(By { token, name }) = by {
        out.put_u64_le(token.get());
        put_text(&mut out, name.as_str());
        out.put_u8(kind_of(command));
    }
    put_body(&mut out, command);
    out.freeze()
}

fn version_of(proposal: &Proposal) -> u8 {
    match (proposal.format(), &proposal.command) {
        (Format::BRANCHES, _) => VERSION_OF_BRANCHES,
        (Format::COMPACTION, _) => VERSION_OF_COMPACTION,
        (Format::TOKENS, _) => VERSION_OF_TOKENS,
        (Format::TXNS, _) | (_, Command::Upgrade { .. }) => VERSION_OF_TXNS,
        (_, Command::Batch { .. }) => VERSION_OF_BATCHES,
        _ => VERSION,
    }
}

/// A hash of what a client asks for.
pub fn command_hash(command: &Command) -> u128 {
    let mut out = BytesMut::with_capacity(1 + room_for(command));
    out.put_u8(kind_of(command));
    put_body(&mut out, command);
    xxh3_128(&out)
}

const fn kind_of(command: &Command) -> u8 {
    match command {
        Command::Write { .. } => KIND_WRITE,
        Command::Put { ends: Ends::Never, .. } => KIND_PUT,
        Command::Put { .. } => KIND_PUT_THAT_ENDS,
        Command::Delete { .. } => KIND_DELETE,
        Command::Batch { .. } => KIND_BATCH,
        Command::Txn(_) => KIND_TXN,
        Command::Upgrade { .. } => KIND_UPGRADE,
        Command::Once { .. } => KIND_ONCE,
        Command::Cancel { .. } => KIND_CANCEL,
        Command::Token(TokenChange::Create(_)) => KIND_CREATE_TOKEN,
        Command::Token(TokenChange::End { .. }) => KIND_END_TOKEN,
    }
}

fn put_body(out: &mut BytesMut, command: &Command) {
    match command {
        Command::Write { pairs } => {
            put_count(out, pairs.len());
            for (key, value) in pairs {
                put_key(out, key);
                put_value(out, value);
            }
        }
        Command::Put { key, value, precondition, ends } => {
            let mut put_end = |lease, ttl_ms| {
                txn::put_lease(out, lease);
                out.put_u64_le(ttl_ms);
            };
            match ends {
                Ends::Never => {}
                Ends::With(lease) => put_end(Some(*lease), 0),
                Ends::After { ttl_ms } => put_end(None, *ttl_ms),
            }
            put_precondition(out, *precondition);
            put_key(out, key);
            put_value(out, value);
        }
        Command::Delete { key, precondition } => {
            put_precondition(out, *precondition);
            put_key(out, key);
        }
        Command::Batch { operations } => {
            put_count(out, operations.len());
            for operation in operations {
                put_operation(out, operation);
            }
        }
        Command::Txn(txn) => txn::put(out, txn),
        Command::Upgrade { format } => out.put_u8(format.get()),
        Command::Once { id, command } => {
            put_text(out, id.as_str());
            out.put_u8(kind_of(command));
            put_body(out, command);
        }
        Command::Cancel { id } => put_text(out, id.as_str()),
        Command::Token(change) => token::put(out, change),
    }
}

/// Decodes a proposal.
pub fn decode_proposal(bytes: &[u8]) -> Result<Proposal, DecodeError> {
    let mut input = Input(bytes);
    let version = input.u8("version")?;
    if !(VERSION..=VERSION_OF_BRANCHES).contains(&version) {
        return Err(DecodeError::UnknownVersion(version));
    }
    let kind = input.u8("kind")?;
    let wall_unix_ms = input.u64("wall clock")?;
    let origin = input.text("origin")?;
    let (by, command) = match kind {
        KIND_BY_TOKEN => {
            let token = TokenId::new(input.u64("token id")?);
            let by = By { token, name: input.text("token name")? };
            let kind = input.u8("kind")?;
            (Some(by), input.command(kind)?)
        }
        kind => (None, input.command(kind)?),
    };
    let proposal = Proposal { wall_unix_ms, origin, by, command };
    if version != version_of(&proposal) {
        return Err(DecodeError::WrongVersion { kind, version });
    }
    match input.0.len() {
        0 => Ok(proposal),
        trailing => Err(DecodeError::TrailingBytes(trailing)),
    }
}

/// At least the size of the encoded command, and hardly more.
fn room_for(command: &Command) -> usize {
    let one = |key: &Key, value: Option<&Value>| {
        16 + key.as_bytes().len() + value.map_or(0, |value| value.stored().len())
    };
    match command {
        Command::Write { pairs } => pairs.iter().map(|(key, value)| one(key, Some(value))).sum(),
        Command::Put { key, value, .. } => one(key, Some(value)),
        Command::Delete { key, .. } => one(key, None),
        Command::Batch { operations } => {
            operations.iter().map(|it| one(&it.key, it.value.as_ref())).sum()
        }
        Command::Once { id, command } => 2 + id.as_str().len() + room_for(command),
        // The buffer grows while they are encoded.
        Command::Txn(_) | Command::Upgrade { .. } | Command::Cancel { .. } | Command::Token(_) => 0,
    }
}

// The limits of names, keys and values are smaller than the maximum of their length fields, so the
// conversions below never saturate.

fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32_le(u32::try_from(count).unwrap_or(u32::MAX));
}

fn put_text(out: &mut BytesMut, text: &str) {
    out.put_u8(u8::try_from(text.len()).unwrap_or(u8::MAX));
    out.put_slice(text.as_bytes());
}

fn put_key(out: &mut BytesMut, key: &Key) {
    out.put_u16_le(u16::try_from(key.as_bytes().len()).unwrap_or(u16::MAX));
    out.put_slice(key.as_bytes());
}

fn put_value(out: &mut BytesMut, value: &Value) {
    let length = u32::try_from(value.as_bytes().len()).unwrap_or(u32::MAX);
    match u8::try_from(value.content_type().len()).unwrap_or(u8::MAX) {
        0 => out.put_u32_le(length),
        content_type_len => {
            out.put_u32_le(length | HAS_CONTENT_TYPE);
            out.put_u8(content_type_len);
        }
    }
    out.put_slice(value.stored());
}

fn put_operation(out: &mut BytesMut, Operation { key, value, precondition }: &Operation) {
    out.put_u8(if value.is_some() { KIND_PUT } else { KIND_DELETE });
    put_precondition(out, *precondition);
    put_key(out, key);
    if let Some(value) = value {
        put_value(out, value);
    }
}

fn put_precondition(out: &mut BytesMut, precondition: Precondition) {
    match precondition {
        Precondition::None => out.put_u8(0),
        Precondition::Absent => out.put_u8(1),
        Precondition::Present => out.put_u8(2),
        Precondition::ModifiedAt(index) => {
            out.put_u8(3);
            out.put_u64_le(index.get());
        }
    }
}

/// The bytes that are not decoded yet.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, what: &'static str, expected: usize) -> Result<&'a [u8], DecodeError> {
        let truncated = DecodeError::Truncated { what, expected, found: self.0.len() };
        let (taken, rest) = self.0.split_at_checked(expected).ok_or(truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], DecodeError> {
        let truncated = DecodeError::Truncated { what, expected: N, found: self.0.len() };
        let (array, rest) = self.0.split_first_chunk::<N>().ok_or(truncated)?;
        self.0 = rest;
        Ok(*array)
    }

    fn u8(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        Ok(u8::from_le_bytes(self.array(what)?))
    }

    fn u64(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array(what)?))
    }

    fn format(&mut self) -> Result<Format, DecodeError> {
        let number = self.u8("format")?;
        Format::new(number).ok_or(DecodeError::UnknownFormat(number))
    }

    /// A name with at most 255 bytes.
    fn text<T: FromStr<Err = Invalid>>(&mut self, what: &'static str) -> Result<T, DecodeError> {
        let length = self.u8(what)?;
        let bytes = self.take(what, usize::from(length))?;
        // Invalid UTF-8 becomes replacement characters, which no name may contain.
        let text = String::from_utf8_lossy(bytes);
        text.parse().map_err(|source| DecodeError::Invalid { what, source })
    }

    /// The body of any command.
    fn command(&mut self, kind: u8) -> Result<Command, DecodeError> {
        Ok(match kind {
            KIND_UPGRADE => Command::Upgrade { format: self.format()? },
            KIND_CANCEL => Command::Cancel { id: self.text("write id")? },
            KIND_ONCE => {
                let id = self.text("write id")?;
                let kind = self.u8("kind")?;
                Command::Once { id, command: Box::new(self.body(kind)?) }
            }
            KIND_CREATE_TOKEN => Command::Token(TokenChange::Create(self.new_token()?)),
            KIND_END_TOKEN => Command::Token(self.end_of_token()?),
            kind => self.body(kind)?,
        })
    }

    /// The body of a command that can have an id.
    fn body(&mut self, kind: u8) -> Result<Command, DecodeError> {
        Ok(match kind {
            KIND_WRITE => Command::Write { pairs: self.pairs()? },
            KIND_PUT | KIND_DELETE => Command::from(self.operation(kind)?),
            KIND_PUT_THAT_ENDS => {
                let ends = match (self.lease_or_none()?, self.u64("ttl")?) {
                    (Some(lease), 0) => Ends::With(lease),
                    (None, ttl_ms) if ttl_ms > 0 => Ends::After { ttl_ms },
                    _ => return Err(DecodeError::NoLease),
                };
                let (precondition, key) = (self.precondition()?, self.key()?);
                Command::Put { key, value: self.value()?, precondition, ends }
            }
            KIND_BATCH => Command::Batch { operations: self.operations()? },
            KIND_TXN => Command::Txn(self.txn(0)?),
            unknown => return Err(DecodeError::UnknownKind(unknown)),
        })
    }

    fn key(&mut self) -> Result<Key, DecodeError> {
        let length = usize::from(u16::from_le_bytes(self.array("key's length")?));
        let key = Key::new(self.take("key", length)?);
        key.map_err(|source| DecodeError::Invalid { what: "key", source })
    }

    fn value(&mut self) -> Result<Value, DecodeError> {
        let invalid = |source| DecodeError::Invalid { what: "value", source };
        let length = u32::from_le_bytes(self.array("value's length")?);
        let content_type_len = match length & HAS_CONTENT_TYPE {
            0 => 0,
            _ => match self.u8("content type's length")? {
                0 => return Err(invalid(Invalid::ContentType)),
                content_type_len => content_type_len,
            },
        };
        let length = usize::try_from(length & !HAS_CONTENT_TYPE).unwrap_or(usize::MAX);
        let both = self.take("value", length.saturating_add(usize::from(content_type_len)))?;
        Value::joined(both, content_type_len.into()).map_err(invalid)
    }

    /// Reads a count of elements that need at least `min_bytes` each.
    fn count(&mut self, what: &'static str, min_bytes: usize) -> Result<usize, DecodeError> {
        let written = u32::from_le_bytes(self.array(what)?);
        let count = usize::try_from(written).unwrap_or(usize::MAX);
        let found = self.0.len();
        if count > found / min_bytes {
            return Err(DecodeError::TooMany { count: written, found });
        }
        Ok(count)
    }

    fn pairs(&mut self) -> Result<Vec<(Key, Value)>, DecodeError> {
        let count = self.count("number of pairs", PAIR_MIN_BYTES)?;
        (0..count).map(|_| Ok((self.key()?, self.value()?))).collect()
    }

    fn operations(&mut self) -> Result<Vec<Operation>, DecodeError> {
        let count = self.count("number of operations", OPERATION_MIN_BYTES)?;
        let mut next = || {
            let kind = self.u8("operation's kind")?;
            self.operation(kind)
        };
        (0..count).map(|_| next()).collect()
    }

    fn operation(&mut self, kind: u8) -> Result<Operation, DecodeError> {
        let precondition = self.precondition()?;
        let key = self.key()?;
        let value = match kind {
            KIND_PUT => Some(self.value()?),
            KIND_DELETE => None,
            unknown => return Err(DecodeError::UnknownKind(unknown)),
        };
        Ok(Operation { key, value, precondition })
    }

    fn precondition(&mut self) -> Result<Precondition, DecodeError> {
        match self.u8("precondition")? {
            0 => Ok(Precondition::None),
            1 => Ok(Precondition::Absent),
            2 => Ok(Precondition::Present),
            3 => Ok(Precondition::ModifiedAt(Index::new(self.u64("expected index")?))),
            unknown => Err(DecodeError::UnknownPrecondition(unknown)),
        }
    }
}
