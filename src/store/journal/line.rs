//! The lines of the journal. `docs/internals/formats.md` describes them.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_os::clock::rfc3339;
use bitacora_state::KeyChange;
use bitacora_types::{Index, KeyEntry, Value, escape_hidden};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

use crate::store::valid_json::ValidJson;

/// What one entry has changed.
#[derive(Default, Serialize)]
pub(super) struct WriteLine {
    index: u64,
    time: String,
    #[serde(serialize_with = "serialize_in_order")]
    data: Vec<(String, Box<RawValue>)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    deleted: Vec<String>,
    /// The pairs whose key or value is not UTF-8. `None` is a deleted key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    data_base64: BTreeMap<String, Option<String>>,
}

impl WriteLine {
    /// Adds changes to the line. All of them must belong to the same entry.
    pub(super) fn extend(&mut self, changes: &[KeyChange<KeyEntry>]) {
        let Some(first) = changes.first() else { return };
        if self.time.is_empty() {
            self.index = first.index.get();
            self.time = rfc3339(first.header.wall_unix_ms);
        }
        for KeyChange { key, after, .. } in changes {
            let value = after.as_ref().map(KeyEntry::value);
            self.add(key.as_bytes(), value);
        }
    }

    /// Adds the new value of a key, or its deletion if there is no value.
    fn add(&mut self, key: &[u8], value: Option<&Value>) {
        if let Ok(key) = str::from_utf8(key) {
            let Some(value) = value else {
                self.deleted.push(key.to_owned());
                return;
            };
            if let Some(json) = to_json(value) {
                self.data.push((key.to_owned(), json));
                return;
            }
        }
        let value = value.map(|value| BASE64.encode(value.as_bytes()));
        self.data_base64.insert(BASE64.encode(key), value);
    }

    pub(super) fn append_to(self, text: &mut Vec<u8>) -> io::Result<()> {
        // People follow this file in a terminal.
        text.extend(escape_hidden(&serde_json::to_string(&self)?).bytes());
        text.push(b'\n');
        Ok(())
    }
}

#[derive(Serialize)]
struct GapLine {
    skipped: Skipped,
    note: &'static str,
}

/// The entries that a gap stands for. Both indexes are included.
#[derive(Serialize, Deserialize)]
struct Skipped {
    from: u64,
    to: u64,
}

/// One line for each entry of `changes`.
pub(super) fn encode_writes(changes: &[KeyChange<KeyEntry>]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for entry_changes in changes.chunk_by(|one, next| one.index == next.index) {
        let mut line = WriteLine::default();
        line.extend(entry_changes);
        line.append_to(&mut text)?;
    }
    Ok(text)
}

/// A value as JSON if that is its content type, otherwise as a string. `None` if it is not UTF-8.
fn to_json(value: &Value) -> Option<Box<RawValue>> {
    let text = str::from_utf8(value.as_bytes()).ok()?;
    // The content type of a `PUT` is only what the client claims.
    let is_json = value.content_type().split(';').next() == Some("application/json");
    if is_json && serde_json::from_str::<ValidJson>(text).is_ok() {
        return RawValue::from_string(text.trim().replace(['\n', '\r'], " ")).ok();
    }
    to_raw_value(text).ok()
}

fn serialize_in_order<S: Serializer>(
    pairs: &[(String, Box<RawValue>)],
    out: S,
) -> Result<S::Ok, S::Error> {
    out.collect_map(pairs.iter().map(|(key, value)| (key, value)))
}

/// The line for entries that the history no longer has.
pub(super) fn encode_gap(entries: Range<Index>) -> io::Result<Vec<u8>> {
    let skipped = Skipped {
        from: entries.start.get(),
        to: entries.end.get().saturating_sub(1),
    };
    let note = "a snapshot has replaced these entries, or they have left the history";
    let mut text = serde_json::to_vec(&GapLine { skipped, note })?;
    text.push(b'\n');
    Ok(text)
}

/// The index after the entries of a line. `None` if the line is incomplete or corrupt.
pub(super) fn index_after_line(line: &[u8]) -> Option<Index> {
    #[derive(Deserialize)]
    struct Line {
        index: Option<u64>,
        skipped: Option<Skipped>,
    }

    let text = str::from_utf8(line).ok()?.strip_suffix('\n')?;
    let line: Line = serde_json::from_str(text).ok()?;
    let last = match line.index {
        Some(index) => index,
        None => line.skipped?.to,
    };
    Some(Index::new(last).next())
}
