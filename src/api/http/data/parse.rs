//! Parses keys and values that are fields of a JSON object. Bytes that are not UTF-8 are in base64
//! in `name_base64`.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_state::command::Typing;
use bitacora_types::{Key, Syntax, Value, check_json};
use serde_json::value::RawValue;

use crate::api::common::error::ApiError;
use crate::api::common::fields::BASE64_CURSOR;
use crate::api::http::params;
use crate::store::{ErrorCode, StoreError};

/// Parses `key` or `key_base64`; `None` if both are missing.
pub(super) fn parse_key(
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Key>, ApiError> {
    Ok(parse_bytes_field("key", text, base64)?
        .map(Key::new)
        .transpose()?)
}

/// The bytes of the field `name` or `name_base64`; `None` if both are missing.
pub(super) fn parse_bytes_field(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Vec<u8>>, ApiError> {
    match (text, base64) {
        (None, None) => Ok(None),
        (Some(text), None) => Ok(Some(text.into_bytes())),
        (None, Some(text)) => decode(name, &text).map(Some),
        (Some(_), Some(_)) => Err(bad_json(format!(
            "use either \"{name}\" or \"{name}_base64\""
        ))),
    }
}

/// The bytes of `value` or `value_base64`.
pub(super) fn parse_value(
    text: Option<&RawValue>,
    base64: Option<String>,
) -> Result<Vec<u8>, ApiError> {
    match (text, base64) {
        (Some(text), None) => {
            let text = json_to_text(text).map_err(|error| bad_json(format!("value: {error}")))?;
            Ok(text.into_owned().into_bytes())
        }
        (None, Some(text)) => decode("value", &text),
        _ => Err(bad_json(
            "give either \"value\" or \"value_base64\", and not null",
        )),
    }
}

/// The value that a put stores, and what it does to the type of its key. Unless the put is exact, a
/// document is stored in its clean form, and JSON must parse.
pub(super) fn typed_value(
    key: &Key,
    bytes: &[u8],
    mut content_type: &str,
    is_exact: bool,
) -> Result<(Value, Typing), ApiError> {
    if content_type.is_empty() && !is_exact {
        let value = Value::new(bytes)?;
        let typing = Typing::keep_or_refuse(&value);
        return Ok((value, typing));
    }
    let syntax = match Syntax::from_content_type(content_type) {
        Some(syntax) if !is_exact => syntax,
        _ => {
            let value = Value::with_content_type(bytes, content_type)?;
            return Ok((value, Typing::Exact));
        }
    };

    let not_json = |reason| {
        let key = key.clone();
        ApiError::from(StoreError::NotJson { key, reason })
    };
    let clean = syntax.clean(bytes).map_err(|error| match syntax {
        Syntax::Json => not_json(error.into()),
        _ => ApiError::new(
            ErrorCode::BadRequest,
            format!("the value is not text: {error}"),
        ),
    })?;
    // After UTF-16, a `charset` would be false.
    if matches!(clean, Cow::Owned(_)) {
        content_type = content_type.split(';').next().unwrap_or_default().trim();
    }
    let value = Value::with_content_type(&clean, content_type)?;
    if syntax == Syntax::Json {
        check_json(&clean).map_err(not_json)?;
    }
    Ok((value, Typing::Exact))
}

/// The first key of the page at this cursor.
pub(super) fn decode_cursor(cursor: Vec<u8>) -> Result<Vec<u8>, ApiError> {
    match cursor.strip_prefix(BASE64_CURSOR.as_bytes()) {
        None => Ok(cursor),
        Some(text) => BASE64
            .decode(text)
            .map_err(|error| params::bad_parameter("cursor", error)),
    }
}

/// Decodes the field `name_base64`.
fn decode(name: &str, text: &str) -> Result<Vec<u8>, ApiError> {
    BASE64
        .decode(text)
        .map_err(|error| bad_json(format!("{name}_base64: {error}")))
}

fn bad_json(detail: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::BadJson, detail)
}

/// The text of a JSON string; any other value as compact JSON.
pub(super) fn json_to_text(json: &RawValue) -> serde_json::Result<Cow<'_, str>> {
    let quoted = json
        .get()
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'));
    match quoted {
        Some(text) if !text.contains('\\') => Ok(Cow::Borrowed(text)),
        Some(_) => serde_json::from_str(json.get()).map(Cow::Owned),
        None => Ok(Cow::Owned(compact(json.get()))),
    }
}

/// Removes the white space between JSON tokens. Does not parse numbers, because printing them again
/// could change their digits.
fn compact(json: &str) -> String {
    let mut in_string = false;
    let mut is_escaped = false;
    let mut compacted = String::new();
    for character in json.chars() {
        if in_string || !character.is_ascii_whitespace() {
            compacted.push(character);
        }
        if character == '"' && !is_escaped {
            in_string = !in_string;
        }
        is_escaped = in_string && character == '\\' && !is_escaped;
    }
    compacted
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::common::fields::page_cursor;

    #[test]
    fn cursor_round_trips_for_any_key() {
        for key in [
            &b"a"[..],
            b"\xff\x01",
            b"base64:",
            b"base64:/w==",
            "ñ".as_bytes(),
        ] {
            let cursor = page_cursor(&Key::new(key).unwrap());
            assert_eq!(decode_cursor(cursor.into_bytes()).unwrap(), key);
        }
        assert!(decode_cursor(b"base64:?".to_vec()).is_err());
    }
}
