//! The bytes of a history item (`docs/internals/formats.md`).
//!
//! The decoders return `None` for all invalid input, because the callers only report it as damage.

use std::str::FromStr;
use std::sync::Arc;

use bitacora_types::{
    Index, IndexEntry, Key, NodeName, Position, PrincipalName, Term, WriteId, narrow,
};
use bytes::{Buf, BufMut};

use crate::command::{Format, HistoryLimit, SparedCutoffs, get_rights, put_rights};
use crate::entry_codec::{EntryHeader, put_content, put_header, put_key_len};
use crate::kv::with_digest;
use crate::record::{
    Action, HistoryItem, KeyChange, Makers, RecordHeader, RecordOutcome, Rejection, TokenAction,
};

const OUTCOME_APPLIED: u8 = 0;
const OUTCOME_REJECTED: u8 = 1;
const OUTCOME_DUPLICATE: u8 = 2;
/// Precedes the optional message. The outcome follows, so this differs from all outcomes.
const MESSAGE_TAG: u8 = 3;
/// Precedes the optional numbers of the record, which follow the message.
const RECORD_TAG: u8 = 4;

const ACTION_WRITE: u8 = 1;
const ACTION_UNDO: u8 = 2;
const ACTION_EXPIRY: u8 = 3;
const ACTION_LEASE: u8 = 4;
const ACTION_COMPACTION: u8 = 5;
const ACTION_READ: u8 = 6;
const ACTION_CANCEL: u8 = 7;
const ACTION_UPGRADE: u8 = 8;
const ACTION_TOKEN: u8 = 9;
const ACTION_LEADER: u8 = 10;
const ACTION_MEMBERSHIP: u8 = 11;
const ACTION_DISCARD: u8 = 12;
const ACTION_RETENTION: u8 = 13;
const ACTION_TOKEN_WITH_RIGHTS: u8 = 14;
const ACTION_RESTORE: u8 = 15;
const ACTION_DISCARD_WITH_MAKERS: u8 = 16;
const ACTION_SPARING_RETENTION: u8 = 17;
const ACTION_ERASE: u8 = 18;
const ACTION_WITHHELD: u8 = 19;

// The flags that say which entries a change has.
const HAS_BEFORE: u8 = 1;
const HAS_AFTER: u8 = 2;
const HAS_BOTH: u8 = HAS_BEFORE | HAS_AFTER;
/// The new TTL follows the old one.
const HAS_NEW_TTL: u8 = 4;

impl HistoryItem {
    /// Appends it as a record of a history table.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.header().encode(out);
        let Some(key) = self.key() else { return };
        put_key_len(out, key);
        out.put_slice(key.as_bytes());
        let Some(change) = self.as_change() else {
            return;
        };
        let before = if change.before.is_some() {
            HAS_BEFORE
        } else {
            0
        };
        let after = if change.after.is_some() { HAS_AFTER } else { 0 };
        let new_ttl = if change.new_ttl_ms > 0 {
            HAS_NEW_TTL
        } else {
            0
        };
        out.put_u8(before | after | new_ttl);
        out.put_u64_le(change.before_ttl_ms);
        if change.new_ttl_ms > 0 {
            out.put_u64_le(change.new_ttl_ms);
        }
        for entry in change.entries() {
            put_header(out, entry);
            put_content(out, entry);
        }
    }

    /// `None` if the bytes are not valid.
    pub fn decode(mut input: &[u8]) -> Option<Self> {
        let header = Arc::new(RecordHeader::decode(&mut input)?);
        if input.is_empty() {
            return Some(Self::Unchanged(header, None));
        }
        let key_len = input.try_get_u16_le().ok()?;
        let key = Key::new(input.split_off(..usize::from(key_len))?).ok()?;
        if input.is_empty() {
            return Some(Self::Unchanged(header, Some(key)));
        }
        let flags = input.try_get_u8().ok()?;
        let before_ttl_ms = input.try_get_u64_le().ok()?;
        let new_ttl_ms = match flags & HAS_NEW_TTL {
            0 => 0,
            _ => input.try_get_u64_le().ok().filter(|ttl_ms| *ttl_ms > 0)?,
        };
        let mut next_entry = || get_entry(&mut input, &key);
        let (before, after) = match flags & !HAS_NEW_TTL {
            HAS_BEFORE => (Some(next_entry()?), None),
            HAS_AFTER => (None, Some(next_entry()?)),
            HAS_BOTH => (Some(next_entry()?), Some(next_entry()?)),
            _ => return None,
        };
        let index = header.position.index;
        let change = KeyChange {
            index,
            header,
            key,
            before,
            before_ttl_ms,
            new_ttl_ms,
            after,
        };
        input.is_empty().then_some(Self::Change(change))
    }
}

impl RecordHeader {
    fn encode(&self, out: &mut Vec<u8>) {
        let Position { term, index } = self.position;
        let numbers = [index.get(), term.get(), self.wall_unix_ms];
        out.put_slice(numbers.map(u64::to_le_bytes).as_flattened());
        put_text(out, Some(self.author.as_str()));
        put_text(out, self.write_id.as_ref().map(WriteId::as_str));
        if let Some(message) = &self.message {
            out.put_u8(MESSAGE_TAG);
            put_text(out, Some(message.as_str()));
        }
        if let Some(record) = &self.record {
            out.put_u8(RECORD_TAG);
            out.put_u64_le(record.start);
            out.put_u64_le(record.end);
        }
        put_outcome(out, self.outcome);
        put_action(out, &self.action);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let index = get_index(input)?;
        let term = Term::new(input.try_get_u64_le().ok()?);
        Some(Self {
            position: Position { term, index },
            wall_unix_ms: input.try_get_u64_le().ok()?,
            author: get_text(input)?.parse().ok()?,
            write_id: get_optional(input).ok()?,
            message: match input.split_first() {
                Some((&MESSAGE_TAG, rest)) => {
                    *input = rest;
                    Some(get_text(input)?.parse().ok()?)
                }
                _ => None,
            },
            record: match input.split_first() {
                Some((&RECORD_TAG, rest)) => {
                    *input = rest;
                    Some(input.try_get_u64_le().ok()?..input.try_get_u64_le().ok()?)
                }
                _ => None,
            },
            outcome: get_outcome(input)?,
            action: get_action(input)?,
        })
    }
}

fn get_entry(input: &mut &[u8], key: &Key) -> Option<IndexEntry> {
    let header = EntryHeader::decode(input)?;
    let content = input.split_off(..header.content_len())?;
    Some(with_digest(key, header.with_content(content)?))
}

fn put_outcome(out: &mut Vec<u8>, outcome: RecordOutcome) {
    match outcome {
        RecordOutcome::Applied => out.put_u8(OUTCOME_APPLIED),
        RecordOutcome::Rejected(reason) => {
            out.put_u8(OUTCOME_REJECTED);
            put_text(out, Some(reason.as_str()));
        }
        RecordOutcome::Duplicate(index) => {
            out.put_u8(OUTCOME_DUPLICATE);
            out.put_u64_le(index.get());
        }
    }
}

fn get_outcome(input: &mut &[u8]) -> Option<RecordOutcome> {
    match input.try_get_u8().ok()? {
        OUTCOME_APPLIED => Some(RecordOutcome::Applied),
        OUTCOME_REJECTED => {
            get_one_of(input, Rejection::ALL, Rejection::as_str).map(RecordOutcome::Rejected)
        }
        OUTCOME_DUPLICATE => get_index(input).map(RecordOutcome::Duplicate),
        _ => None,
    }
}

fn put_action(out: &mut Vec<u8>, action: &Action) {
    match action {
        Action::Write => out.put_u8(ACTION_WRITE),
        Action::Undo(index) => {
            out.put_u8(ACTION_UNDO);
            out.put_u64_le(index.get());
        }
        Action::Expiry => out.put_u8(ACTION_EXPIRY),
        Action::Lease => out.put_u8(ACTION_LEASE),
        Action::Compaction => out.put_u8(ACTION_COMPACTION),
        Action::Read => out.put_u8(ACTION_READ),
        Action::Cancel => out.put_u8(ACTION_CANCEL),
        Action::Withheld => out.put_u8(ACTION_WITHHELD),
        Action::Upgrade(format) => out.put_slice(&[ACTION_UPGRADE, format.get()]),
        Action::Token {
            action,
            name,
            rights,
        } => {
            out.put_u8(if rights.is_some() {
                ACTION_TOKEN_WITH_RIGHTS
            } else {
                ACTION_TOKEN
            });
            put_text(out, Some(action.as_str()));
            put_text(out, name.as_ref().map(PrincipalName::as_str));
            if let Some(rights) = rights {
                put_rights(out, rights);
            }
        }
        Action::Leader(name) => {
            out.put_u8(ACTION_LEADER);
            put_text(out, name.as_ref().map(NodeName::as_str));
        }
        Action::Membership { voters, learners } => {
            out.put_u8(ACTION_MEMBERSHIP);
            put_names(out, voters.iter().map(NodeName::as_str));
            put_names(out, learners.iter().map(NodeName::as_str));
        }
        Action::Discard { first, makers } if makers.is_empty() => {
            out.put_u8(ACTION_DISCARD);
            out.put_u64_le(first.get());
        }
        Action::Discard { first, makers } => {
            out.put_u8(ACTION_DISCARD_WITH_MAKERS);
            out.put_u64_le(first.get());
            put_names(out, makers.iter().map(PrincipalName::as_str));
        }
        Action::Retention {
            first,
            limit,
            spared,
        } => {
            out.put_u8(if spared.is_some() {
                ACTION_SPARING_RETENTION
            } else {
                ACTION_RETENTION
            });
            out.put_u64_le(first.get());
            put_text(out, Some(limit.as_str()));
            out.extend(spared.map(SparedCutoffs::to_bytes).unwrap_or_default());
        }
        Action::Erase { makers } => {
            out.put_u8(ACTION_ERASE);
            put_names(out, makers.iter().map(PrincipalName::as_str));
        }
        Action::Restore { last } => {
            out.put_u8(ACTION_RESTORE);
            out.put_u64_le(last.get());
        }
    }
}

fn get_action(input: &mut &[u8]) -> Option<Action> {
    Some(match input.try_get_u8().ok()? {
        ACTION_WRITE => Action::Write,
        ACTION_UNDO => Action::Undo(get_index(input)?),
        ACTION_EXPIRY => Action::Expiry,
        ACTION_LEASE => Action::Lease,
        ACTION_COMPACTION => Action::Compaction,
        ACTION_READ => Action::Read,
        ACTION_CANCEL => Action::Cancel,
        ACTION_WITHHELD => Action::Withheld,
        ACTION_UPGRADE => Action::Upgrade(Format::new(input.try_get_u8().ok()?)),
        kind @ (ACTION_TOKEN | ACTION_TOKEN_WITH_RIGHTS) => Action::Token {
            action: get_one_of(input, TokenAction::ALL, TokenAction::as_str)?,
            name: get_optional(input).ok()?,
            rights: if kind == ACTION_TOKEN_WITH_RIGHTS {
                Some(Arc::new(get_rights(input).ok()?))
            } else {
                None
            },
        },
        ACTION_LEADER => Action::Leader(get_optional(input).ok()?),
        ACTION_MEMBERSHIP => Action::Membership {
            voters: get_names(input)?,
            learners: get_names(input)?,
        },
        ACTION_DISCARD => Action::Discard {
            first: get_index(input)?,
            makers: Makers::default(),
        },
        ACTION_DISCARD_WITH_MAKERS => Action::Discard {
            first: get_index(input)?,
            makers: get_names(input)?.into(),
        },
        kind @ (ACTION_RETENTION | ACTION_SPARING_RETENTION) => Action::Retention {
            first: get_index(input)?,
            limit: get_one_of(input, HistoryLimit::ALL, HistoryLimit::as_str)?,
            spared: if kind == ACTION_SPARING_RETENTION {
                Some(SparedCutoffs {
                    earlier_changes: get_index(input)?,
                    last_changes: get_index(input)?,
                })
            } else {
                None
            },
        },
        ACTION_ERASE => Action::Erase {
            makers: get_names(input)?.into(),
        },
        ACTION_RESTORE => Action::Restore {
            last: get_index(input)?,
        },
        _ => return None,
    })
}

/// All names, ids and messages have at most 255 bytes, and none is empty.
fn put_text(out: &mut Vec<u8>, text: Option<&str>) {
    debug_assert!(
        text.is_none_or(|text| (1..=usize::from(u8::MAX)).contains(&text.len())),
        "a text must have 1 to 255 bytes"
    );
    let text = text.unwrap_or_default();
    out.put_u8(narrow(text.len()));
    out.put_slice(text.as_bytes());
}

fn get_text<'a>(input: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::from(input.try_get_u8().ok()?);
    str::from_utf8(input.split_off(..length)?).ok()
}

/// A text is truncated, or not valid for its type.
struct InvalidText;

/// Reads a name or an id. An empty text stands for `None`.
fn get_optional<T: FromStr>(input: &mut &[u8]) -> Result<Option<T>, InvalidText> {
    match get_text(input).ok_or(InvalidText)? {
        "" => Ok(None),
        text => text.parse().map(Some).map_err(|_| InvalidText),
    }
}

/// Writes names, and an empty one after them.
fn put_names<'a>(out: &mut Vec<u8>, names: impl Iterator<Item = &'a str>) {
    for name in names {
        put_text(out, Some(name));
    }
    put_text(out, None);
}

/// Reads names up to an empty one.
fn get_names<T: FromStr>(input: &mut &[u8]) -> Option<Vec<T>> {
    let mut names = Vec::new();
    while let Some(name) = get_optional(input).ok()? {
        names.push(name);
    }
    Some(names)
}

fn get_one_of<T: Copy>(input: &mut &[u8], all: &[T], name: fn(T) -> &'static str) -> Option<T> {
    let text = get_text(input)?;
    all.iter().copied().find(|value| name(*value) == text)
}

fn get_index(input: &mut &[u8]) -> Option<Index> {
    input.try_get_u64_le().ok().map(Index::new)
}
