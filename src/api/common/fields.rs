//! Keys and values as members of a JSON object. If the bytes of `name` are not UTF-8, they are in
//! base64 in `name_base64`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Map, Value as Json, json};

use crate::types::{Entry, Key, Numbers, Value};

/// A cursor that begins with this text continues with a key in base64.
pub(crate) const BASE64_CURSOR: &str = "base64:";

/// Adds bytes to the members.
pub(crate) fn put_bytes(members: &mut Map<String, Json>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => members.insert(name.to_owned(), json!(text)),
        Err(_) => members.insert(format!("{name}_base64"), json!(BASE64.encode(bytes))),
    };
}

/// The members of an object, without those that are null.
pub(crate) fn given(object: Json) -> Map<String, Json> {
    let Json::Object(mut members) = object else { return Map::new() };
    members.retain(|_, value| !value.is_null());
    members
}

/// An object with only a key.
pub(crate) fn only_key(key: &Key) -> Map<String, Json> {
    let mut members = Map::new();
    put_bytes(&mut members, "key", key.as_bytes());
    members
}

/// Adds a value and its content type.
pub(crate) fn put_value(members: &mut Map<String, Json>, value: &Value) {
    put_bytes(members, "value", value.as_bytes());
    if !value.content_type().is_empty() {
        members.insert("content_type".to_owned(), json!(value.content_type()));
    }
}

/// The cursor of a page that begins with `key`. It is always text.
pub(crate) fn cursor(key: &Key) -> String {
    match std::str::from_utf8(key.as_bytes()) {
        Ok(text) if !text.starts_with(BASE64_CURSOR) => text.to_owned(),
        _ => format!("{BASE64_CURSOR}{}", BASE64.encode(key.as_bytes())),
    }
}

/// A key as JSON.
pub(crate) fn item(key: &Key, entry: &Entry, keys_only: bool) -> Json {
    Json::Object(members(key, entry, keys_only))
}

/// The members of a key as JSON.
pub(crate) fn members(key: &Key, entry: &Entry, keys_only: bool) -> Map<String, Json> {
    let mut item = Map::new();
    put_bytes(&mut item, "key", key.as_bytes());
    if !keys_only {
        put_value(&mut item, entry.value());
    }
    let Numbers { create_index, modify_index, version, lease } = entry.numbers();
    item.insert("create_index".to_owned(), json!(create_index.get()));
    item.insert("modify_index".to_owned(), json!(modify_index.get()));
    item.insert("version".to_owned(), json!(version));
    if let Some(lease) = lease {
        item.insert("lease".to_owned(), json!(lease.to_string()));
    }
    item
}
