//! The bytes of a history item (`docs/internals/formats.md`).

use std::str::FromStr;
use std::sync::Arc;

use bitacora_types::{Index, Key, NodeName, Position, PrincipalName, Term, WriteId};
use bytes::{Buf, BufMut};

use crate::command::{Format, HistoryLimit, get_rights, put_rights};
use crate::entry_codec::{EntryHeader, put_content, put_header, put_key_len};
use crate::kv::with_digest;
use crate::record::{
    Action, HistoryItem, KeyChange, RecordHeader, RecordOutcome, Rejection, TokenAction,
};

/// Precedes a message, and is no outcome.
const MESSAGE_TAG: u8 = 3;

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
        out.put_u8(u8::from(change.before.is_some()) | u8::from(change.after.is_some()) << 1);
        out.put_u64_le(change.before_ttl_ms);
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
        let parts = input.try_get_u8().ok()?;
        let before_ttl_ms = input.try_get_u64_le().ok()?;
        let mut entry = || {
            let header = EntryHeader::decode(&mut input)?;
            Some(with_digest(
                &key,
                header.with_content(input.split_off(..header.content_len())?)?,
            ))
        };
        let (before, after) = match parts {
            1 => (Some(entry()?), None),
            2 => (None, Some(entry()?)),
            3 => (Some(entry()?), Some(entry()?)),
            _ => return None,
        };
        let index = header.position.index;
        let change = KeyChange {
            index,
            header,
            key,
            before,
            before_ttl_ms,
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
            outcome: get_outcome(input)?,
            action: get_action(input)?,
        })
    }
}

fn put_outcome(out: &mut Vec<u8>, outcome: RecordOutcome) {
    match outcome {
        RecordOutcome::Applied => out.put_u8(0),
        RecordOutcome::Rejected(reason) => {
            out.put_u8(1);
            put_text(out, Some(reason.as_str()));
        }
        RecordOutcome::Duplicate(index) => {
            out.put_u8(2);
            out.put_u64_le(index.get());
        }
    }
}

fn get_outcome(input: &mut &[u8]) -> Option<RecordOutcome> {
    match input.try_get_u8().ok()? {
        0 => Some(RecordOutcome::Applied),
        1 => get_one_of(input, Rejection::ALL, Rejection::as_str).map(RecordOutcome::Rejected),
        2 => get_index(input).map(RecordOutcome::Duplicate),
        _ => None,
    }
}

fn put_action(out: &mut Vec<u8>, action: &Action) {
    match action {
        Action::Write => out.put_u8(1),
        Action::Undo(index) => {
            out.put_u8(2);
            out.put_u64_le(index.get());
        }
        Action::Expiry => out.put_u8(3),
        Action::Lease => out.put_u8(4),
        Action::Compaction => out.put_u8(5),
        Action::Read => out.put_u8(6),
        Action::Cancel => out.put_u8(7),
        Action::Upgrade(format) => out.put_slice(&[8, format.get()]),
        Action::Token {
            action,
            name,
            rights,
        } => {
            out.put_u8(if rights.is_some() { 14 } else { 9 });
            put_text(out, Some(action.as_str()));
            put_text(out, name.as_ref().map(PrincipalName::as_str));
            if let Some(rights) = rights {
                put_rights(out, rights);
            }
        }
        Action::Leader(name) => {
            out.put_u8(10);
            put_text(out, name.as_ref().map(NodeName::as_str));
        }
        Action::Membership { voters, learners } => {
            out.put_u8(11);
            for names in [voters, learners] {
                for name in names {
                    put_text(out, Some(name.as_str()));
                }
                put_text(out, None);
            }
        }
        Action::Discard(index) => {
            out.put_u8(12);
            out.put_u64_le(index.get());
        }
        Action::Retention { first, limit } => {
            out.put_u8(13);
            out.put_u64_le(first.get());
            put_text(out, Some(limit.as_str()));
        }
        Action::Restore { last } => {
            out.put_u8(15);
            out.put_u64_le(last.get());
        }
    }
}

fn get_action(input: &mut &[u8]) -> Option<Action> {
    Some(match input.try_get_u8().ok()? {
        1 => Action::Write,
        2 => Action::Undo(get_index(input)?),
        3 => Action::Expiry,
        4 => Action::Lease,
        5 => Action::Compaction,
        6 => Action::Read,
        7 => Action::Cancel,
        8 => Action::Upgrade(Format::new(input.try_get_u8().ok()?)),
        kind @ (9 | 14) => Action::Token {
            action: get_one_of(input, TokenAction::ALL, TokenAction::as_str)?,
            name: get_optional(input).ok()?,
            rights: if kind == 14 {
                Some(Arc::new(get_rights(input).ok()?))
            } else {
                None
            },
        },
        10 => Action::Leader(get_optional(input).ok()?),
        11 => Action::Membership {
            voters: get_names(input)?,
            learners: get_names(input)?,
        },
        12 => Action::Discard(get_index(input)?),
        13 => Action::Retention {
            first: get_index(input)?,
            limit: get_one_of(input, HistoryLimit::ALL, HistoryLimit::as_str)?,
        },
        15 => Action::Restore {
            last: get_index(input)?,
        },
        _ => return None,
    })
}

/// All names, ids and messages have at most 255 bytes, and none is empty.
fn put_text(out: &mut Vec<u8>, text: Option<&str>) {
    let text = text.unwrap_or_default();
    out.put_u8(u8::try_from(text.len()).unwrap_or(u8::MAX));
    out.put_slice(text.as_bytes());
}

fn get_text<'a>(input: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::from(input.try_get_u8().ok()?);
    str::from_utf8(input.split_off(..length)?).ok()
}

fn get_optional<T: FromStr>(input: &mut &[u8]) -> Result<Option<T>, ()> {
    let text = get_text(input).ok_or(())?;
    (!text.is_empty())
        .then(|| text.parse().map_err(drop))
        .transpose()
}

fn get_names(input: &mut &[u8]) -> Option<Vec<NodeName>> {
    std::iter::from_fn(|| get_optional(input).transpose())
        .collect::<Result<_, _>>()
        .ok()
}

fn get_one_of<T: Copy>(input: &mut &[u8], all: &[T], name: fn(T) -> &'static str) -> Option<T> {
    let text = get_text(input)?;
    all.iter().copied().find(|it| name(*it) == text)
}

fn get_index(input: &mut &[u8]) -> Option<Index> {
    input.try_get_u64_le().ok().map(Index::new)
}
