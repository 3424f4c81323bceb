//! Keys and values as fields of a JSON object. If the bytes of `name` are not UTF-8, they are in
//! base64 in `name_base64`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_types::{Key, KeyEntry, KeyMetadata, Value};
use schemars::JsonSchema;
use serde::Serialize;
use serde_with::skip_serializing_none;

/// A cursor that begins with this text continues with a key in base64.
pub(crate) const BASE64_CURSOR: &str = "base64:";

/// A key. It has exactly one of the fields.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub(crate) struct KeyFields {
    key: Option<String>,
    key_base64: Option<String>,
}

impl KeyFields {
    pub(crate) fn new(key: &[u8]) -> Self {
        let (key, key_base64) = text_or_base64(key);
        Self { key, key_base64 }
    }
}

impl From<&Key> for KeyFields {
    fn from(key: &Key) -> Self {
        Self::new(key.as_bytes())
    }
}

#[skip_serializing_none]
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub(crate) struct ValueFields {
    value: Option<String>,
    value_base64: Option<String>,
    content_type: Option<String>,
}

impl From<&Value> for ValueFields {
    fn from(stored: &Value) -> Self {
        let (value, value_base64) = text_or_base64(stored.as_bytes());
        let content_type = Some(stored.content_type().to_owned()).filter(|it| !it.is_empty());
        Self { value, value_base64, content_type }
    }
}

#[skip_serializing_none]
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub(crate) struct EntryFields {
    #[serde(flatten)]
    value: Option<ValueFields>,
    create_index: u64,
    modify_index: u64,
    version: u64,
    lease: Option<String>,
}

impl EntryFields {
    pub(crate) fn new(entry: &KeyEntry, keys_only: bool) -> Self {
        let KeyMetadata { create_index, modify_index, version, lease } = entry.metadata();
        Self {
            value: (!keys_only).then(|| entry.value().into()),
            create_index: create_index.get(),
            modify_index: modify_index.get(),
            version,
            lease: lease.map(|lease| lease.to_string()),
        }
    }
}

/// A key with its value and its metadata.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub(crate) struct Item {
    #[serde(flatten)]
    key: KeyFields,
    #[serde(flatten)]
    entry: EntryFields,
}

pub(crate) fn item(key: &Key, entry: &KeyEntry, keys_only: bool) -> Item {
    Item { key: key.into(), entry: EntryFields::new(entry, keys_only) }
}

/// The fields `name` and `name_base64`.
pub(crate) fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(BASE64.encode(bytes))),
    }
}

/// The length of these bytes in JSON, roughly. A control character takes six bytes.
pub(crate) fn json_len(bytes: &[u8]) -> usize {
    let escaped = |text: &str| text.len() + 5 * text.bytes().filter(|byte| *byte < b' ').count();
    std::str::from_utf8(bytes).map_or(bytes.len() / 3 * 4, escaped)
}

/// The cursor of a page that begins with `key`. It is always text.
pub(crate) fn page_cursor(key: &Key) -> String {
    match std::str::from_utf8(key.as_bytes()) {
        Ok(text) if !text.starts_with(BASE64_CURSOR) => text.to_owned(),
        _ => format!("{BASE64_CURSOR}{}", BASE64.encode(key.as_bytes())),
    }
}

/// Serializes a response. This cannot fail, because all keys of maps are strings.
pub(crate) fn to_json(response: &impl Serialize) -> String {
    serde_json::to_string(response).unwrap_or_default()
}
