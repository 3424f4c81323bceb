//! The lines of the journal. `docs/internals/formats.md` describes them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_os::clock::rfc3339;
use bitacora_state::{KeyChange, ReadError, StateView};
use bitacora_types::{Index, Key, KeyEntry, Value, escape_hidden};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::store::valid_json::ValidJson;

/// What one entry has changed.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct WriteLine {
    index: u64,
    time: String,
    #[serde(with = "ordered_pairs")]
    data: Vec<(String, Box<RawValue>)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    deleted: Vec<String>,
    /// The pairs whose key or value is not UTF-8. `None` is a deleted key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    data_base64: BTreeMap<String, Option<String>>,
    /// The keys whose value is erased. In `data`, it is `null`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    erased: BTreeSet<String>,
    /// The same for keys that are not UTF-8, which are not in `data_base64`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    erased_base64: BTreeSet<String>,
}

impl WriteLine {
    /// Adds a change. All changes of a line must belong to the same entry.
    pub(super) fn add(&mut self, view: &StateView, change: &KeyChange) -> io::Result<()> {
        if self.time.is_empty() {
            self.index = change.index.get();
            self.time = rfc3339(change.header.wall_unix_ms);
        }
        let key = change.key.as_bytes();
        let values = view.values();
        let after = change.after.as_ref();
        match after
            .map(|entry| values.load(&change.key, entry))
            .transpose()
        {
            Ok(loaded) => self.add_value(key, loaded.as_ref().map(KeyEntry::value)),
            Err(ReadError::Erased { .. }) => self.add_erased(key),
            Err(error) => return Err(io::Error::other(error)),
        }
        Ok(())
    }

    /// Adds the new value of a key, or its deletion if there is no value.
    fn add_value(&mut self, key: &[u8], value: Option<&Value>) {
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

    fn add_erased(&mut self, key: &[u8]) {
        if let Ok(key) = str::from_utf8(key) {
            self.data.push((key.to_owned(), RawValue::NULL.to_owned()));
            self.erased.insert(key.to_owned());
        } else {
            self.erased_base64.insert(BASE64.encode(key));
        }
    }

    /// Replaces the values that `view` has erased. Returns whether there were any.
    pub(super) fn erase(&mut self, view: &StateView) -> bool {
        let index = Index::new(self.index);
        let is_erased = |key: &[u8]| {
            let erasure = Key::new(key).ok().and_then(|key| view.erasure(&key));
            erasure.is_some_and(|erasure| index < erasure.values_end)
        };
        let mut has_changed = false;
        for (key, value) in &mut self.data {
            if is_erased(key.as_bytes()) && self.erased.insert(key.clone()) {
                RawValue::NULL.clone_into(value);
                has_changed = true;
            }
        }
        for (encoded, value) in std::mem::take(&mut self.data_base64) {
            let key = BASE64.decode(&encoded).unwrap_or_default();
            if value.is_some() && is_erased(&key) {
                self.add_erased(&key);
                has_changed = true;
            } else {
                self.data_base64.insert(encoded, value);
            }
        }
        has_changed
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
pub(super) fn encode_writes(view: &StateView, changes: &[KeyChange]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for entry_changes in changes.chunk_by(|one, next| one.index == next.index) {
        let mut line = WriteLine::default();
        for change in entry_changes {
            line.add(view, change)?;
        }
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

/// An object whose fields keep their order, and whose values keep their text.
mod ordered_pairs {
    use std::fmt;

    use serde::de::{MapAccess, Visitor};
    use serde::{Deserializer, Serializer};
    use serde_json::value::RawValue;

    type Pair = (String, Box<RawValue>);

    pub(super) fn serialize<S: Serializer>(pairs: &[Pair], out: S) -> Result<S::Ok, S::Error> {
        out.collect_map(pairs.iter().map(|(key, value)| (key, value)))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Pair>, D::Error> {
        input.deserialize_map(Pairs)
    }

    struct Pairs;

    impl<'de> Visitor<'de> for Pairs {
        type Value = Vec<Pair>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Vec<Pair>, A::Error> {
            std::iter::from_fn(|| map.next_entry().transpose()).collect()
        }
    }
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
