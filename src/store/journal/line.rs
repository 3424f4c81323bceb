//! The lines of the journal. `docs/internals/formats.md` describes them.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_os::clock::rfc3339;
use bitacora_state::KeyChange;
use bitacora_types::{Index, KeyEntry, Value};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

use crate::store::valid_json::ValidJson;

/// What one entry has changed.
#[derive(Default, Serialize)]
struct WriteLine<'a> {
    index: u64,
    time: String,
    #[serde(serialize_with = "serialize_in_order")]
    data: Vec<(&'a str, Box<RawValue>)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    deleted: Vec<&'a str>,
    /// The pairs whose key or value is not UTF-8. `None` is a deleted key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    data_base64: BTreeMap<String, Option<String>>,
}

#[derive(Serialize)]
struct GapLine {
    skipped: Skipped,
    note: &'static str,
}

/// Both indexes are included.
#[derive(Serialize, Deserialize)]
struct Skipped {
    from: u64,
    to: u64,
}

/// One line for each entry of `changes`.
pub(super) fn encode_writes(changes: &[KeyChange<KeyEntry>]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for entry_changes in changes.chunk_by(|one, next| one.index == next.index) {
        let Some(first) = entry_changes.first() else { continue };
        let (index, time) = (first.index.get(), rfc3339(first.header.wall_unix_ms));
        let mut line = WriteLine { index, time, ..WriteLine::default() };
        for KeyChange { key, after, .. } in entry_changes {
            let (key, value) = (key.as_bytes(), after.as_ref().map(KeyEntry::value));
            match (str::from_utf8(key), value.map(to_json)) {
                (Ok(key), None) => line.deleted.push(key),
                (Ok(key), Some(Some(json))) => line.data.push((key, json)),
                _ => {
                    let value = value.map(|it| BASE64.encode(it.as_bytes()));
                    line.data_base64.insert(BASE64.encode(key), value);
                }
            }
        }
        serde_json::to_writer(&mut text, &line)?;
        text.push(b'\n');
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
    pairs: &[(&str, Box<RawValue>)],
    out: S,
) -> Result<S::Ok, S::Error> {
    out.collect_map(pairs.iter().map(|(key, value)| (key, value)))
}

/// The line for entries that the history no longer has.
pub(super) fn encode_gap(entries: Range<Index>) -> io::Result<Vec<u8>> {
    let skipped = Skipped { from: entries.start.get(), to: entries.end.get().saturating_sub(1) };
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
    let line: Line = serde_json::from_str(str::from_utf8(line).ok()?.strip_suffix('\n')?).ok()?;
    Some(Index::new(line.index.or(line.skipped.map(|skipped| skipped.to))?).next())
}
