//! The lines of the journal. `docs/formats.md` describes them.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_os::clock::rfc3339;
use bitacora_state::KeyChange;
use bitacora_types::Index;
use serde::{Deserialize, Serialize};

/// What one entry has changed. `None` is a key that it has deleted.
#[derive(Serialize)]
struct WriteLine<'a> {
    index: u64,
    time: String,
    data: BTreeMap<&'a str, Option<&'a str>>,
    /// The pairs whose key or value is not UTF-8.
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
pub(super) fn encode_writes(changes: &[KeyChange]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for entry_changes in changes.chunk_by(|one, next| one.index == next.index) {
        let Some(first) = entry_changes.first() else { continue };
        let (index, time) = (first.index.get(), rfc3339(first.wall_unix_ms));
        let mut line =
            WriteLine { index, time, data: BTreeMap::new(), data_base64: BTreeMap::new() };
        for KeyChange { key, after, .. } in entry_changes {
            let (key, value) = (key.as_bytes(), after.as_ref().map(|it| it.value().as_bytes()));
            if let (Ok(key), Ok(value)) =
                (str::from_utf8(key), value.map(str::from_utf8).transpose())
            {
                line.data.insert(key, value);
            } else {
                line.data_base64.insert(BASE64.encode(key), value.map(|it| BASE64.encode(it)));
            }
        }
        serde_json::to_writer(&mut text, &line)?;
        text.push(b'\n');
    }
    Ok(text)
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
