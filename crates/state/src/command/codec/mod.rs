//! Encodes and decodes a [`Proposal`], as it is stored in the log and sent between nodes.
//!
//! The encoding is written by hand, so that an update of a library cannot change it.
//! `docs/internals/formats.md` specifies the bytes.
//!
//! # Invariants
//! - All numbers are little endian. `decode(encode(p)) == p`. Equal proposals have equal bytes.
//! - No input causes a panic. No memory is allocated for a length before that many bytes are
//!   available.
//! - The numbers of kinds and preconditions never change their meaning. A new kind or field
//!   requires a new [`Format`](super::Format).

mod fields;
mod outcome;
mod token;
mod txn;

pub use self::fields::DecodeError;
pub use self::outcome::{decode_outcome, encode_outcome};
pub(crate) use self::token::{decode_token, encode_token, get_rights, put_rights};

use bitacora_types::{Index, Key, Message, PrincipalName, Term, TokenId, Value};
use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_128;

use self::fields::{Decoder, put_count, put_key, put_lease, put_text, put_value_and_typing};
use super::txn::{Txn, TxnKind};
use super::{
    Annotation, Command, Cutoff, Expiry, Forget, KeyGroup, Precondition, Principal, Proposal,
    Retention, SparedCutoffs, Timing, TokenChange,
};

const KIND_WRITE: u8 = 1;
const KIND_PUT: u8 = 2;
const KIND_DELETE: u8 = 3;
const KIND_BATCH: u8 = 4;
const KIND_TXN: u8 = 5;
const KIND_UPGRADE: u8 = 6;
const KIND_IDEMPOTENT: u8 = 7;
const KIND_CANCEL: u8 = 8;
const KIND_PUT_WITH_EXPIRY: u8 = 9;
const KIND_WITH_PRINCIPAL: u8 = 10;
const KIND_CREATE_TOKEN: u8 = 11;
const KIND_REVOKE_TOKEN: u8 = 12;
const KIND_TAGGED_TXN: u8 = 13;
const KIND_RENEW_TOKEN: u8 = 14;
const KIND_ROTATE_TOKEN: u8 = 15;
const KIND_EXPIRE_TOKEN: u8 = 16;
const KIND_UNDO: u8 = 17;
const KIND_DISCARD: u8 = 18;
const KIND_DECLARE_TOKEN: u8 = 19;
const KIND_RETENTION: u8 = 20;
const KIND_ANNOTATED: u8 = 21;
const KIND_KEEP_TOKEN: u8 = 22;
const KIND_SPARING_RETENTION: u8 = 23;
const KIND_ERASE: u8 = 24;
const KIND_SUSPEND_TOKEN: u8 = 25;
const KIND_RESUME_TOKEN: u8 = 26;
const KIND_TIMED_IDEMPOTENT: u8 = 27;
const KIND_TIMED_CANCEL: u8 = 28;
const KIND_FORGET_DELETED: u8 = 29;
const KIND_FORGET_LARGE_EARLIER: u8 = 30;
const KIND_FORGET_LARGE_LAST: u8 = 31;

const PRECONDITION_NONE: u8 = 0;
const PRECONDITION_ABSENT: u8 = 1;
const PRECONDITION_PRESENT: u8 = 2;
const PRECONDITION_MODIFIED_AT: u8 = 3;

/// The bytes of a proposal besides its texts, its principal and its command, rounded up.
const HEAD_FIXED_BYTES: usize = 19;
/// The bytes that a principal adds besides its name: an id, a length and a kind.
const PRINCIPAL_FIXED_BYTES: usize = 8 + 1 + 1;
/// The shortest key, with its length.
const KEY_MIN_BYTES: usize = 2 + 1;
/// The bytes of a timing that has an age.
const TIMING_MAX_BYTES: usize = 8 + 8 + 1 + 8;

/// Encodes a proposal, in its [oldest format](Proposal::format). Allocates once.
pub fn encode_proposal(proposal: &Proposal) -> Bytes {
    let Proposal {
        wall_unix_ms,
        origin,
        principal,
        annotation,
        command,
    } = proposal;
    let principal_len = principal.as_ref().map_or(0, |principal| {
        PRINCIPAL_FIXED_BYTES + principal.name.as_str().len()
    });
    let author = annotation.author.as_ref().map_or("", PrincipalName::as_str);
    let message = annotation.message.as_ref().map_or("", Message::as_str);
    let head =
        HEAD_FIXED_BYTES + origin.as_str().len() + principal_len + author.len() + message.len();
    let mut out = BytesMut::with_capacity(head + encoded_size_hint(command));
    // An annotation and a principal each wrap what follows: their kind takes the place of the inner
    // kind, which comes after their fields.
    let kind = if principal.is_some() {
        KIND_WITH_PRINCIPAL
    } else {
        command_kind(command)
    };
    out.put_u8(proposal.format().get());
    out.put_u8(if annotation.is_empty() {
        kind
    } else {
        KIND_ANNOTATED
    });
    out.put_u64_le(*wall_unix_ms);
    put_text(&mut out, origin.as_str());
    if !annotation.is_empty() {
        put_text(&mut out, author);
        put_text(&mut out, message);
        out.put_u8(kind);
    }
    if let Some(Principal { token, name }) = principal {
        out.put_u64_le(token.get());
        put_text(&mut out, name.as_str());
        out.put_u8(command_kind(command));
    }
    put_body(&mut out, command);
    out.freeze()
}

/// A hash of the encoded command.
pub fn command_hash(command: &Command) -> u128 {
    let mut out = BytesMut::with_capacity(1 + encoded_size_hint(command));
    out.put_u8(command_kind(command));
    match command {
        // The rest depends on the state when the request arrives, so it differs in a retry.
        Command::Txn(Txn {
            kind: TxnKind::Undo(index),
            ..
        })
        | Command::Discard(Cutoff { index, .. }) => out.put_u64_le(index.get()),
        // The leader renews the reads.
        Command::Txn(txn) if txn.has_reads_to_renew() => {
            let mut txn = txn.clone();
            txn.clear_reads();
            put_body(&mut out, &Command::Txn(txn));
        }
        _ => put_body(&mut out, command),
    }
    xxh3_128(&out)
}

const fn command_kind(command: &Command) -> u8 {
    match command {
        Command::Put {
            expiry: Expiry::Never,
            ..
        } => KIND_PUT,
        Command::Put { .. } => KIND_PUT_WITH_EXPIRY,
        Command::Delete { .. } => KIND_DELETE,
        Command::Txn(txn) => match txn.kind {
            TxnKind::General => KIND_TXN,
            TxnKind::Tagged(_) => KIND_TAGGED_TXN,
            TxnKind::Write => KIND_WRITE,
            TxnKind::Batch => KIND_BATCH,
            TxnKind::Undo(_) => KIND_UNDO,
        },
        Command::Upgrade { .. } => KIND_UPGRADE,
        Command::Idempotent { timing: None, .. } => KIND_IDEMPOTENT,
        Command::Idempotent { .. } => KIND_TIMED_IDEMPOTENT,
        Command::Cancel { timing: None, .. } => KIND_CANCEL,
        Command::Cancel { .. } => KIND_TIMED_CANCEL,
        Command::Token(TokenChange::Create(_)) => KIND_CREATE_TOKEN,
        Command::Token(TokenChange::Renew { .. }) => KIND_RENEW_TOKEN,
        Command::Token(TokenChange::Rotate { .. }) => KIND_ROTATE_TOKEN,
        Command::Token(TokenChange::Revoke { .. }) => KIND_REVOKE_TOKEN,
        Command::Token(TokenChange::Expire { .. }) => KIND_EXPIRE_TOKEN,
        Command::Token(TokenChange::Declare { .. }) => KIND_DECLARE_TOKEN,
        Command::Token(TokenChange::Keep { .. }) => KIND_KEEP_TOKEN,
        Command::Token(TokenChange::Suspend { .. }) => KIND_SUSPEND_TOKEN,
        Command::Token(TokenChange::Resume { .. }) => KIND_RESUME_TOKEN,
        Command::Discard(_) => KIND_DISCARD,
        Command::Retention(Retention { spared: None, .. }) => KIND_RETENTION,
        Command::Retention(_) => KIND_SPARING_RETENTION,
        Command::Forget(forget) => match forget.group {
            KeyGroup::Deleted => KIND_FORGET_DELETED,
            KeyGroup::LargeEarlier => KIND_FORGET_LARGE_EARLIER,
            KeyGroup::LargeLast => KIND_FORGET_LARGE_LAST,
        },
        Command::Erase(_) => KIND_ERASE,
    }
}

fn put_body(out: &mut BytesMut, command: &Command) {
    match command {
        Command::Put {
            key,
            value,
            typing,
            precondition,
            expiry,
        } => {
            // Both fields are always written. The one that does not apply is zero.
            let mut put_expiry = |lease, ttl_ms| {
                put_lease(out, lease);
                out.put_u64_le(ttl_ms);
            };
            match expiry {
                Expiry::Never => {}
                Expiry::WithLease(lease) => put_expiry(Some(*lease), 0),
                Expiry::After { ttl_ms } => put_expiry(None, *ttl_ms),
            }
            put_precondition(out, *precondition);
            put_key(out, key);
            put_value_and_typing(out, value, *typing);
        }
        Command::Delete { key, precondition } => {
            put_precondition(out, *precondition);
            put_key(out, key);
        }
        Command::Txn(txn) => {
            match txn.kind {
                TxnKind::Tagged(tag) => out.put_u64_le(tag),
                TxnKind::Undo(index) => out.put_u64_le(index.get()),
                TxnKind::General | TxnKind::Write | TxnKind::Batch => {}
            }
            txn::put_txn(out, txn);
        }
        Command::Upgrade { format } => out.put_u8(format.get()),
        Command::Idempotent {
            id,
            command,
            timing,
        } => {
            put_timing(out, *timing);
            put_text(out, id.as_str());
            out.put_u8(command_kind(command));
            put_body(out, command);
        }
        Command::Cancel { id, timing } => {
            put_timing(out, *timing);
            put_text(out, id.as_str());
        }
        Command::Token(change) => token::put_token_change(out, change),
        Command::Discard(Cutoff { index, unix_ms }) => {
            out.put_u64_le(index.get());
            out.put_u64_le(*unix_ms);
        }
        Command::Retention(retention) => {
            out.put_slice(&retention.to_bytes());
            out.extend(
                retention
                    .spared
                    .map(SparedCutoffs::to_bytes)
                    .unwrap_or_default(),
            );
        }
        Command::Forget(forget) => {
            put_count(out, forget.keys.len());
            for key in &forget.keys {
                put_key(out, key);
            }
        }
        Command::Erase(key) => put_key(out, key),
    }
}

/// Decodes a proposal.
///
/// # Errors
/// [`DecodeError::Format`] if this release cannot read its format. The other errors mean that the
/// bytes are not exactly one valid proposal.
pub fn decode_proposal(bytes: &[u8]) -> Result<Proposal, DecodeError> {
    let mut input = Decoder::new(bytes);
    let format = input.format()?;
    let mut kind = input.u8("kind")?;
    let wall_unix_ms = input.u64("wall clock")?;
    let origin = input.text("origin")?;
    let mut annotation = Annotation::default();
    if kind == KIND_ANNOTATED {
        annotation.author = input.optional_text("author")?;
        annotation.message = input.optional_text("message")?;
        if annotation.is_empty() {
            return Err(DecodeError::EmptyAnnotation);
        }
        kind = input.u8("kind")?;
    }
    let mut principal = None;
    if kind == KIND_WITH_PRINCIPAL {
        principal = Some(Principal {
            token: TokenId::new(input.u64("token id")?),
            name: input.text("token name")?,
        });
        kind = input.u8("kind")?;
    }
    let command = input.command(kind)?;

    let proposal = Proposal {
        wall_unix_ms,
        origin,
        principal,
        annotation,
        command,
    };
    // A proposal is always encoded in its oldest format, so any other one is invalid.
    if format != proposal.format() {
        return Err(DecodeError::Unknown {
            what: "format for this command",
            found: format.get(),
        });
    }
    input.finish()?;
    Ok(proposal)
}

/// At least the size of the encoded command, and hardly more.
fn encoded_size_hint(command: &Command) -> usize {
    let key_and_value = |key: &Key, value: Option<&Value>| {
        16 + key.as_bytes().len() + value.map_or(0, |value| value.stored_bytes().len())
    };
    match command {
        Command::Put { key, value, .. } => key_and_value(key, Some(value)),
        Command::Delete { key, .. } | Command::Erase(key) => key_and_value(key, None),
        Command::Idempotent { id, command, .. } => {
            2 + TIMING_MAX_BYTES + id.as_str().len() + encoded_size_hint(command)
        }
        Command::Discard(_) => 16,
        Command::Retention(_) => Retention::BYTES + 16,
        // The buffer grows while they are encoded.
        Command::Txn(_)
        | Command::Upgrade { .. }
        | Command::Cancel { .. }
        | Command::Token(_)
        | Command::Forget(_) => 0,
    }
}

/// The kind of the command says whether it has a timing.
fn put_timing(out: &mut BytesMut, timing: Option<Timing>) {
    let Some(timing) = timing else { return };
    out.put_u64_le(timing.term.get());
    out.put_u64_le(timing.term_ms);
    out.put_u8(u8::from(timing.age_ms.is_some()));
    if let Some(age_ms) = timing.age_ms {
        out.put_u64_le(age_ms);
    }
}

fn put_precondition(out: &mut BytesMut, precondition: Precondition) {
    match precondition {
        Precondition::None => out.put_u8(PRECONDITION_NONE),
        Precondition::Absent => out.put_u8(PRECONDITION_ABSENT),
        Precondition::Present => out.put_u8(PRECONDITION_PRESENT),
        Precondition::ModifiedAt(index) => {
            out.put_u8(PRECONDITION_MODIFIED_AT);
            out.put_u64_le(index.get());
        }
    }
}

impl Decoder<'_> {
    /// The body of any command.
    fn command(&mut self, kind: u8) -> Result<Command, DecodeError> {
        Ok(match kind {
            KIND_UPGRADE => Command::Upgrade {
                format: self.format()?,
            },
            KIND_CANCEL | KIND_TIMED_CANCEL => Command::Cancel {
                timing: self.timing(kind)?,
                id: self.text("write id")?,
            },
            KIND_IDEMPOTENT | KIND_TIMED_IDEMPOTENT => {
                let timing = self.timing(kind)?;
                let id = self.text("write id")?;
                let kind = self.u8("kind")?;
                Command::Idempotent {
                    id,
                    command: Box::new(self.body(kind)?),
                    timing,
                }
            }
            KIND_CREATE_TOKEN => Command::Token(TokenChange::Create(self.read_new_token()?)),
            KIND_RENEW_TOKEN => Command::Token(self.read_token_renewal()?),
            KIND_ROTATE_TOKEN => Command::Token(self.read_token_rotation()?),
            KIND_REVOKE_TOKEN => Command::Token(TokenChange::Revoke {
                name: self.text("token name")?,
            }),
            KIND_DECLARE_TOKEN => Command::Token(self.read_token_declaration()?),
            KIND_EXPIRE_TOKEN => Command::Token(self.read_token_expiration()?),
            KIND_KEEP_TOKEN => Command::Token(TokenChange::Keep {
                id: TokenId::new(self.u64("token id")?),
                by: self.text("administrator")?,
            }),
            KIND_SUSPEND_TOKEN => Command::Token(TokenChange::Suspend {
                id: TokenId::new(self.u64("token id")?),
            }),
            KIND_RESUME_TOKEN => Command::Token(TokenChange::Resume {
                id: TokenId::new(self.u64("token id")?),
            }),
            KIND_RETENTION => Command::Retention(self.retention()?),
            KIND_SPARING_RETENTION => {
                let mut retention = self.retention()?;
                retention.spared = Some(SparedCutoffs {
                    earlier_changes: Index::new(self.u64("index")?),
                    last_changes: Index::new(self.u64("index")?),
                });
                Command::Retention(retention)
            }
            KIND_FORGET_DELETED => self.forget(KeyGroup::Deleted)?,
            KIND_FORGET_LARGE_EARLIER => self.forget(KeyGroup::LargeEarlier)?,
            KIND_FORGET_LARGE_LAST => self.forget(KeyGroup::LargeLast)?,
            kind => self.body(kind)?,
        })
    }

    /// The timing of a command, if its kind has one.
    fn timing(&mut self, kind: u8) -> Result<Option<Timing>, DecodeError> {
        if !matches!(kind, KIND_TIMED_IDEMPOTENT | KIND_TIMED_CANCEL) {
            return Ok(None);
        }
        Ok(Some(Timing {
            term: Term::new(self.u64("term")?),
            term_ms: self.u64("time in the term")?,
            age_ms: self.optional("age", |input| input.u64("age"))?,
        }))
    }

    fn forget(&mut self, group: KeyGroup) -> Result<Command, DecodeError> {
        let count = self.count("number of keys", KEY_MIN_BYTES)?;
        if count > Forget::KEYS_MAX {
            return Err(DecodeError::TooLarge);
        }
        let keys = (0..count).map(|_| self.key()).collect::<Result<_, _>>()?;
        Ok(Command::Forget(Forget { group, keys }))
    }

    fn retention(&mut self) -> Result<Retention, DecodeError> {
        let bytes: [u8; Retention::BYTES] = self.array("retention")?;
        let [found, ..] = bytes;
        Retention::from_bytes(&bytes).ok_or(DecodeError::Unknown {
            what: "limit of the history",
            found,
        })
    }

    /// The body of a command that can have an id.
    fn body(&mut self, kind: u8) -> Result<Command, DecodeError> {
        Ok(match kind {
            KIND_WRITE => self.txn_command(TxnKind::Write)?,
            KIND_DELETE => Command::Delete {
                precondition: self.precondition()?,
                key: self.key()?,
            },
            KIND_PUT => self.put(Expiry::Never)?,
            KIND_PUT_WITH_EXPIRY => {
                let expiry = match (self.lease_or_none()?, self.u64("ttl")?) {
                    (Some(lease), 0) => Expiry::WithLease(lease),
                    (None, ttl_ms) if ttl_ms > 0 => Expiry::After { ttl_ms },
                    _ => return Err(DecodeError::InvalidLease),
                };
                self.put(expiry)?
            }
            KIND_BATCH => self.txn_command(TxnKind::Batch)?,
            KIND_TXN => self.txn_command(TxnKind::General)?,
            KIND_DISCARD => Command::Discard(Cutoff {
                index: Index::new(self.u64("index")?),
                unix_ms: self.u64("time")?,
            }),
            KIND_ERASE => Command::Erase(self.key()?),
            KIND_UNDO => {
                let index = Index::new(self.u64("index")?);
                self.txn_command(TxnKind::Undo(index))?
            }
            KIND_TAGGED_TXN => {
                let tag = self.u64("tag")?;
                self.txn_command(TxnKind::Tagged(tag))?
            }
            unknown => return Err(DecodeError::UnknownKind(unknown)),
        })
    }

    fn txn_command(&mut self, kind: TxnKind) -> Result<Command, DecodeError> {
        let txn = self.txn(0)?;
        Ok(Command::Txn(Txn { kind, ..txn }))
    }

    fn put(&mut self, expiry: Expiry) -> Result<Command, DecodeError> {
        let precondition = self.precondition()?;
        let key = self.key()?;
        let (value, typing) = self.value_and_typing()?;
        Ok(Command::Put {
            key,
            value,
            typing,
            precondition,
            expiry,
        })
    }

    fn precondition(&mut self) -> Result<Precondition, DecodeError> {
        match self.u8("precondition")? {
            PRECONDITION_NONE => Ok(Precondition::None),
            PRECONDITION_ABSENT => Ok(Precondition::Absent),
            PRECONDITION_PRESENT => Ok(Precondition::Present),
            PRECONDITION_MODIFIED_AT => Ok(Precondition::ModifiedAt(Index::new(
                self.u64("expected index")?,
            ))),
            unknown => Err(DecodeError::UnknownPrecondition(unknown)),
        }
    }
}
