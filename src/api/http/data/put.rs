//! Writes of keys: `POST /write` and `/replicate`, and `PUT` and `DELETE` of a single key.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, header};
use bitacora_state::command::Command;
use bitacora_types::{JsonError, Key, ValidationError, Value};
use serde::de::MapAccess;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::parse::{self, json_to_text};
use crate::api::auth::access::RequestedKeys;
use crate::api::common::error::ApiError;
use crate::api::http::extract::{Follower, WriteRequest};
use crate::api::http::params;
use crate::api::http::response::Written;
use crate::api::service::body::json_text;
use crate::store::ErrorCode;
use crate::store::valid_json::ValidJson;

/// Maximum fields of one write. While its entry is applied, other requests wait.
const FIELDS_MAX: usize = 4096;
const OBJECT_ADVICE: &str =
    r#"send an object like {"colour":"blue"}, which sets the key colour to blue"#;

/// `POST /write`: each field of a JSON object becomes a key, all in one log entry.
pub(crate) async fn put_json_fields(mut write: WriteRequest) -> Result<Written, ApiError> {
    let command = Command::put_all(write.parse_body(parse_pairs).await?);
    write.submit(command).await
}

/// `POST /replicate`: `POST /write` on a follower, which must have the write on its own disk.
pub(crate) async fn replicate(
    follower: Follower,
    mut write: WriteRequest,
) -> Result<Written, ApiError> {
    let command = Command::put_all(write.parse_body(parse_pairs).await?);
    write.replicate(follower, command).await
}

/// `PUT /v1/kv/{key}`.
pub(crate) async fn put(
    key: RequestedKeys<Key>,
    mut write: WriteRequest,
) -> Result<Written, ApiError> {
    let headers = &write.context.head.headers;
    let expiry = write.context.params.lease_or_ttl()?;
    let is_exact = write.context.params.flag("exact", false)?;
    let key = key.unchecked_for_command();
    let precondition = params::precondition(headers)?;
    if write.body.is_empty() && !has_body(headers) {
        let detail = "the request has no body, so it has no value; to set an empty value, send \
                      Content-Length: 0, as curl --data '' does";
        return Err(ApiError::new(ErrorCode::BadRequest, detail));
    }
    let (value, typing) = parse::typed_value(&key, &write.body, content_type(headers)?, is_exact)?;
    let command = Command::Put {
        key,
        value,
        typing,
        precondition,
        expiry,
    };
    write.submit(command).await
}

/// The media type of the value. `curl --data` calls every body a form, so this type is ignored.
pub(crate) fn content_type(headers: &HeaderMap) -> Result<&str, ApiError> {
    let Some(content_type) = headers.get(header::CONTENT_TYPE) else {
        return Ok("");
    };
    let content_type = content_type
        .to_str()
        .map_err(|_| ValidationError::ContentType)?;
    if content_type.eq_ignore_ascii_case("application/x-www-form-urlencoded") {
        return Ok("");
    }
    Ok(content_type)
}

/// Whether the client has sent a body, even an empty one.
fn has_body(headers: &HeaderMap) -> bool {
    headers.contains_key(header::CONTENT_LENGTH) || headers.contains_key(header::TRANSFER_ENCODING)
}

/// `DELETE /v1/kv/{key}`.
pub(crate) async fn delete(
    key: RequestedKeys<Key>,
    mut write: WriteRequest,
) -> Result<Written, ApiError> {
    let precondition = params::precondition(&write.context.head.headers)?;
    let key = key.unchecked_for_command();
    write.submit(Command::Delete { key, precondition }).await
}

/// Parses the fields of a JSON object.
pub(crate) fn parse_pairs(body: &[u8]) -> Result<Vec<(Key, Value)>, ApiError> {
    let text = json_text(body)?;
    let OrderedJsonObject { fields, omitted } = match serde_json::from_str(&text) {
        Ok(object) => object,
        Err(error) if error.is_data() => {
            let detail = format!("the body is JSON, but not an object; {OBJECT_ADVICE}");
            return Err(ApiError::new(ErrorCode::NotAnObject, detail));
        }
        Err(error) => return Err(bad_json(&error, &text)),
    };
    if fields.is_empty() {
        let detail =
            "the JSON object is empty, so there is nothing to write; send at least one field";
        return Err(ApiError::new(ErrorCode::NotAnObject, detail));
    }
    if fields.len() > FIELDS_MAX {
        let detail = format!(
            "an object can have at most {FIELDS_MAX} fields, found {}; send several requests",
            fields.len() + omitted
        );
        return Err(ApiError::new(ErrorCode::BodyTooLarge, detail));
    }
    let pair =
        |(name, value): (String, &RawValue)| Ok((Key::new(name)?, parse_field_value(value)?));
    fields.into_iter().map(pair).collect()
}

/// A string becomes its text. Any other value becomes compact JSON, and has that content type.
pub(crate) fn parse_field_value(json: &RawValue) -> Result<Value, ApiError> {
    // Checks numbers and nesting, which a raw value does not.
    serde_json::from_str::<ValidJson>(json.get()).map_err(|error| bad_json(&error, json.get()))?;
    let text = json_to_text(json).map_err(|error| bad_json(&error, json.get()))?;
    let content_type = if json.get().starts_with('"') {
        ""
    } else {
        "application/json"
    };
    Ok(Value::with_content_type(text.as_bytes(), content_type)?)
}

pub(crate) fn bad_json(error: &serde_json::Error, json: &str) -> ApiError {
    let error = JsonError::new(error, json.as_bytes());
    let detail = format!("the body is not JSON ({error}); {OBJECT_ADVICE}");
    ApiError::new(ErrorCode::BadJson, detail)
}

/// A JSON object that keeps the order of its fields.
struct OrderedJsonObject<'a> {
    /// The names, with their values as the client wrote them. If a name appears again, its last
    /// value takes the place of the first one.
    fields: Vec<(String, &'a RawValue)>,
    /// How many more fields followed after the object had exceeded [`FIELDS_MAX`].
    omitted: usize,
}

impl<'a> Deserialize<'a> for OrderedJsonObject<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;

        impl<'a> serde::de::Visitor<'a> for Visitor {
            type Value = OrderedJsonObject<'a>;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a JSON object")
            }

            fn visit_map<A: MapAccess<'a>>(
                self,
                mut map: A,
            ) -> Result<OrderedJsonObject<'a>, A::Error> {
                let mut fields: Vec<(String, &'a RawValue)> = Vec::new();
                let mut positions: BTreeMap<String, usize> = BTreeMap::new();
                let mut omitted = 0;
                while let Some((name, value)) = map.next_entry::<String, &'a RawValue>()? {
                    if fields.len() > FIELDS_MAX {
                        // The object will be refused. The rest is only counted, for the error
                        // message.
                        omitted += 1;
                        continue;
                    }
                    let next = fields.len();
                    let position = *positions.entry(name.clone()).or_insert(next);
                    match fields.get_mut(position) {
                        Some((_, earlier)) => *earlier = value,
                        None => fields.push((name, value)),
                    }
                }
                Ok(OrderedJsonObject { fields, omitted })
            }
        }

        deserializer.deserialize_map(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn texts(body: &'static str) -> Vec<(String, String)> {
        let parsed = parse_pairs(&Bytes::from_static(body.as_bytes())).unwrap();
        let text = |v: &Value| String::from_utf8(v.as_bytes().to_vec()).unwrap();
        parsed
            .iter()
            .map(|(key, value)| (key.to_string_lossy().into_owned(), text(value)))
            .collect()
    }

    #[test]
    fn strings_become_text_and_other_values_compact_json() {
        let parsed = texts(r#"{"clave":"valor","n": 1, "list": [1, {"a": null}]}"#);
        let expected = [
            ("clave", "valor"),
            ("n", "1"),
            ("list", r#"[1,{"a":null}]"#),
        ];
        assert_eq!(parsed, expected.map(|(k, v)| (k.to_owned(), v.to_owned())));
    }

    #[test]
    fn numbers_keep_their_digits_and_strings_their_spaces() {
        let parsed = texts(r#"{"n":12345678901234567890123,"d": 1.10,"l":[ "a \" b" , 1e15 ]}"#);
        let values: Vec<_> = parsed.iter().map(|(_, value)| value.as_str()).collect();
        assert_eq!(
            values,
            ["12345678901234567890123", "1.10", r#"["a \" b",1e15]"#]
        );
    }

    #[test]
    fn last_duplicate_field_wins() {
        let parsed = texts(r#"{"a":"1","b":"2","a":"3"}"#);
        assert_eq!(
            parsed,
            [("a".into(), "3".into()), ("b".to_owned(), "2".to_owned())]
        );
    }

    #[test]
    fn a_name_that_the_json_library_reserves_is_a_key_like_any_other() {
        let name = "$serde_json::private::RawValue";
        let parsed = texts(r#"{"$serde_json::private::RawValue":"{\"a\":1}","b":"2"}"#);
        let expected = [(name, r#"{"a":1}"#), ("b", "2")];
        assert_eq!(parsed, expected.map(|(k, v)| (k.to_owned(), v.to_owned())));
    }

    #[test]
    fn invalid_bodies_get_their_error_codes() {
        let code = |body: &str| {
            parse_pairs(&Bytes::from(body.to_owned()))
                .unwrap_err()
                .code()
        };
        assert_eq!(code("clave=valor"), ErrorCode::BadJson);
        assert_eq!(code(r#"{"a":1e999}"#), ErrorCode::BadJson);
        assert_eq!(code(r#"{"a":1} x"#), ErrorCode::BadJson);
        assert_eq!(code("[1]"), ErrorCode::NotAnObject);
        assert_eq!(code("null"), ErrorCode::NotAnObject);
        assert_eq!(code("{}"), ErrorCode::NotAnObject);
        assert_eq!(code(r#"{"":"x"}"#), ErrorCode::BadKey);
        assert_eq!(
            code(&format!("{{\"{}\":1}}", "k".repeat(4097))),
            ErrorCode::KeyTooLarge
        );
        assert_eq!(
            code(&format!(
                "{{\"a\":{}1{}}}",
                "[".repeat(200),
                "]".repeat(200)
            )),
            ErrorCode::BadJson
        );
    }
}
