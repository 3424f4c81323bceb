//! Keys and values as fields of a JSON object. If the bytes of `name` are not UTF-8, they are in
//! base64 in `name_base64`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_api_types::{Item, Token, TokenPrefix};
use bitacora_types::{Key, KeyEntry, KeyMetadata, Prefix, Rights, Value};
use serde::Serialize;

/// A cursor that begins with this text continues with a key in base64.
pub(crate) const BASE64_CURSOR: &str = "base64:";

/// An item that has only a key.
pub(crate) fn key_item(key: &[u8]) -> Item {
    let key = text_or_base64(key);
    Item {
        key: key.text.unwrap_or_default(),
        key_base64: key.base64,
        ..Item::default()
    }
}

/// Adds a value and its content type to an item.
pub(crate) fn with_value(item: Item, stored: Option<&Value>) -> Item {
    let Some(stored) = stored else { return item };
    let value = text_or_base64(stored.as_bytes());
    let content_type =
        Some(stored.content_type().to_owned()).filter(|media_type| !media_type.is_empty());
    Item {
        value: value.text,
        value_base64: value.base64,
        content_type,
        ..item
    }
}

/// A key with its metadata and its value.
pub(crate) fn item(key: &Key, entry: &KeyEntry) -> Item {
    with_value(metadata_item(key, entry.metadata()), Some(entry.value()))
}

/// A key with its metadata.
pub(crate) fn metadata_item(key: &Key, metadata: KeyMetadata) -> Item {
    let KeyMetadata {
        create_index,
        modify_index,
        version,
        lease,
    } = metadata;
    Item {
        create_index: Some(create_index.get()),
        modify_index: Some(modify_index.get()),
        version: Some(version),
        lease: lease.map(|lease| lease.to_string()),
        ..key_item(key.as_bytes())
    }
}

/// The fields `name` and `name_base64`. Exactly one of them is set.
pub(crate) struct TextOrBase64 {
    pub text: Option<String>,
    pub base64: Option<String>,
}

pub(crate) fn text_or_base64(bytes: &[u8]) -> TextOrBase64 {
    match std::str::from_utf8(bytes) {
        Ok(text) => TextOrBase64 {
            text: Some(text.to_owned()),
            base64: None,
        },
        Err(_) => TextOrBase64 {
            text: None,
            base64: Some(BASE64.encode(bytes)),
        },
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

/// A token with these rights.
pub(crate) fn token_json(name: &str, rights: &Rights, expires_unix_ms: Option<u64>) -> Token {
    let prefixes = |prefixes: &[Prefix]| Some(prefixes.iter().map(prefix_json).collect());
    Token {
        name: Some(name.to_owned()),
        read: prefixes(&rights.read),
        write: prefixes(&rights.write),
        metrics: Some(rights.metrics),
        admin: rights.admin,
        expires_ms: expires_unix_ms,
        ..Token::default()
    }
}

fn prefix_json(prefix: &Prefix) -> TokenPrefix {
    match std::str::from_utf8(prefix) {
        Ok(text) => TokenPrefix::Text(text.to_owned()),
        Err(_) => TokenPrefix::Bytes {
            base64: BASE64.encode(prefix),
        },
    }
}
