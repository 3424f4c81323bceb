//! `POST /v1/batch`, and the JSON form of an operation, which `POST /v1/stream` uses too.

use std::borrow::Cow;
use std::collections::BTreeSet;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::response::Response;
use bitacora_state::command::{Command, Operation, Precondition};
use bytes::Bytes;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::parse::{self, json_to_text};
use super::put::{WriteEndpoint, handle_write};
use crate::api::App;
use crate::api::common::error::ApiError;
use crate::api::common::params::{self, Params};
use crate::store::ErrorCode;

/// `POST /v1/batch`: applies all operations or none, as one log entry.
pub(crate) async fn batch(State(app): State<App>, request: Request) -> Response {
    let build = |head: &Parts, body: Bytes, _: &mut Params| {
        params::refuse_precondition(&head.headers)?;
        parse_operations(&body).map(Command::batch)
    };
    handle_write(app, WriteEndpoint::default(), request, build).await
}

/// The JSON form of an operation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OperationJson<'a> {
    #[serde(default)]
    op: Op,
    #[serde(borrow)]
    key: Option<Cow<'a, str>>,
    #[serde(borrow)]
    key_base64: Option<Cow<'a, str>>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    #[serde(borrow)]
    value_base64: Option<Cow<'a, str>>,
    #[serde(borrow)]
    content_type: Option<Cow<'a, str>>,
    #[serde(borrow, default, deserialize_with = "deserialize_keeping_null")]
    if_match: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "deserialize_keeping_null")]
    if_none_match: Option<&'a RawValue>,
    // Accepted and ignored, so that a client can send back the lines of `GET /v1/kv`.
    #[serde(rename = "create_index")]
    _create_index: Option<IgnoredAny>,
    #[serde(rename = "modify_index")]
    _modify_index: Option<IgnoredAny>,
    #[serde(rename = "version")]
    _version: Option<IgnoredAny>,
}

/// Keeps `null` apart from a missing condition: `null` is an error.
fn deserialize_keeping_null<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(input).map(Some)
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    #[default]
    Put,
    Delete,
}

fn bad_json(detail: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::BadJson, detail)
}

fn not_an_operation(error: &serde_json::Error) -> ApiError {
    bad_json(format!(
        "not an operation: {error}; send an operation like {{\"key\":\"a\",\"value\":\"1\"}} or \
         {{\"op\":\"delete\",\"key\":\"a\"}}"
    ))
}

/// Parses one operation.
pub(crate) fn parse_operation(line: &[u8]) -> Result<Operation, ApiError> {
    let document = serde_json::from_slice(line).map_err(|error| not_an_operation(&error))?;
    validate(document)
}

fn validate(document: OperationJson<'_>) -> Result<Operation, ApiError> {
    let precondition = precondition(document.if_match, document.if_none_match)?;
    let key = parse::parse_key(document.key, document.key_base64)?;
    let key = key.ok_or_else(|| bad_json("an operation needs a \"key\""))?;
    let OperationJson { op, value, value_base64, content_type, .. } = document;
    let value = match (op, value, &value_base64, &content_type) {
        (Op::Delete, None, None, None) => None,
        (Op::Delete, ..) => {
            let detail = "a delete has no \"value\", \"value_base64\" or \"content_type\"";
            return Err(bad_json(detail));
        }
        (Op::Put, value, ..) => {
            Some(parse::parse_value(value, value_base64, content_type.as_deref())?)
        }
    };
    Ok(Operation { key, value, precondition })
}

/// Parses the conditions. `if_match` may be written as `GET /v1/log` shows it, or as in the header.
fn precondition(
    if_match: Option<&RawValue>,
    if_none_match: Option<&RawValue>,
) -> Result<Precondition, ApiError> {
    match (if_match, if_none_match.map(RawValue::get)) {
        (None, None) => Ok(Precondition::None),
        (None, Some("\"*\"")) => Ok(Precondition::Absent),
        (None, Some(other)) => {
            Err(bad_json(format!("if_none_match can only be \"*\", found {other}")))
        }
        (Some(tag), None) => {
            let condition = json_to_text(tag).ok().and_then(|text| params::parse_if_match(&text));
            condition.ok_or_else(|| {
                bad_json(format!(
                    "if_match must be \"*\" or the index of the key's last change, found {tag}"
                ))
            })
        }
        (Some(_), Some(_)) => Err(bad_json("use if_match or if_none_match, not both")),
    }
}

/// Parses a JSON array of operations, or one operation per line.
fn parse_operations(body: &Bytes) -> Result<Vec<Operation>, ApiError> {
    let is_array = body.trim_ascii_start().first() == Some(&b'[');
    // Counted first, because an operation takes a hundred times the memory of its shortest text.
    let check_count = |count| parse::check_change_count(count, "a batch", "operations");
    let ops: Vec<Operation> = if is_array {
        let elements: Vec<IgnoredAny> =
            serde_json::from_slice(body).map_err(|error| not_an_operation(&error))?;
        check_count(elements.len())?;
        let documents: Vec<OperationJson<'_>> =
            serde_json::from_slice(body).map_err(|error| not_an_operation(&error))?;
        documents.into_iter().map(validate).collect::<Result<_, _>>()?
    } else {
        let lines = body.split(|byte| *byte == b'\n').zip(1_u64..);
        let lines = lines.filter(|(line, _)| !line.trim_ascii().is_empty());
        check_count(lines.clone().count())?;
        let in_line = |(line, number)| {
            parse_operation(line)
                .map_err(|error| error.with_body_location(&format!("line {number}")))
        };
        lines.map(in_line).collect::<Result<_, _>>()?
    };
    if ops.is_empty() {
        return Err(bad_json("the body contains no operation; send at least one"));
    }
    let mut keys = BTreeSet::new();
    match ops.iter().find(|op| !keys.insert(&op.key)) {
        None => Ok(ops),
        Some(duplicate) => {
            let key = duplicate.key.to_string_lossy();
            let detail =
                format!("the key {key:?} appears twice; a batch can change each key only once");
            Err(ApiError::new(ErrorCode::BadKey, detail))
        }
    }
}

#[cfg(test)]
mod tests {
    use bitacora_types::{Index, Key, Value};

    use super::*;

    fn read(body: &'static str) -> Result<Vec<Operation>, (ErrorCode, String)> {
        let ops = parse_operations(&Bytes::from_static(body.as_bytes()));
        ops.map_err(|error| (error.code(), error.detail().to_owned()))
    }

    fn put(key: &str, value: &'static [u8], precondition: Precondition) -> Operation {
        let value = Some(Value::new(value).unwrap());
        Operation { key: key.parse().unwrap(), value, precondition }
    }

    #[test]
    fn array_and_ndjson_are_equivalent() {
        let expected = vec![
            put("a", b"1", Precondition::None),
            put("b", b"{\"x\":2}", Precondition::Absent),
            put("c", b"\xff", Precondition::ModifiedAt(Index::new(42))),
            Operation {
                key: "d".parse().unwrap(),
                value: None,
                precondition: Precondition::Present,
            },
        ];
        let array = r#" [{"key":"a","value":"1"},
            {"op":"put","key":"b","value":{"x": 2},"if_none_match":"*"},
            {"key":"c","value_base64":"/w==","if_match":42},
            {"op":"delete","key":"d","if_match":"*"}]"#;
        assert_eq!(read(array), Ok(expected.clone()));
        let lines = concat!(
            "{\"key\":\"a\",\"value\":\"1\"}\n\n",
            "{\"op\":\"put\",\"key\":\"b\",\"value\":{\"x\": 2},\"if_none_match\":\"*\"}\r\n",
            "{\"key\":\"c\",\"value_base64\":\"/w==\",\"if_match\":42}\n",
            "{\"op\":\"delete\",\"key\":\"d\",\"if_match\":\"*\"}"
        );
        assert_eq!(read(lines), Ok(expected));
    }

    #[test]
    fn listed_items_are_valid_operations() {
        let line =
            r#"{"key":"a","value":"\u0031\n","create_index":3,"modify_index":5,"version":2}"#;
        assert_eq!(read(line), Ok(vec![put("a", b"1\n", Precondition::None)]));
        let found = read(r#"{"key_base64":"/w==","value":"1","content_type":"text/plain"}"#);
        let value = Value::with_content_type("1", "text/plain").unwrap();
        let key = Key::new(b"\xff").unwrap();
        let put = Operation { key, value: Some(value), precondition: Precondition::None };
        assert_eq!(found, Ok(vec![put]));
    }

    #[test]
    fn errors_name_the_line() {
        let cases = [
            ("", ErrorCode::BadJson, "no operation"),
            ("[]", ErrorCode::BadJson, "no operation"),
            ("{\"key\":\"a\",\"value\":1}\n{\"key\":", ErrorCode::BadJson, "line 2: not an op"),
            (r#"{"key":"a"}"#, ErrorCode::BadJson, "line 1: give either"),
            (r#"{"key":"a","value":null}"#, ErrorCode::BadJson, "not null"),
            (r#"{"op":"delete","key":"a","value":1}"#, ErrorCode::BadJson, "a delete has no"),
            (r#"{"op":"drop","key":"a"}"#, ErrorCode::BadJson, "unknown variant `drop`"),
            (r#"{"key":"a","value":1,"if_mtach":3}"#, ErrorCode::BadJson, "unknown field"),
            (r#"{"key":"a","value":1,"if_match":"x"}"#, ErrorCode::BadJson, "if_match must"),
            (r#"{"key":"a","value":1,"if_match":true}"#, ErrorCode::BadJson, "if_match must"),
            (r#"{"key":"a","value":1,"if_match":null}"#, ErrorCode::BadJson, "if_match must"),
            (r#"{"key":"a","value":1,"if_none_match":null}"#, ErrorCode::BadJson, "can only be"),
            (r#"{"key":"a","value":"\ud800"}"#, ErrorCode::BadJson, "line 1: value: "),
            (r#"{"key":"","value":1}"#, ErrorCode::BadKey, "line 1"),
            (r#"[{"key":"a","value":1},{"op":"delete","key":"a"}]"#, ErrorCode::BadKey, "twice"),
        ];
        for (body, code, expected) in cases {
            let (found, detail) = read(body).unwrap_err();
            assert_eq!(found, code, "{body}");
            assert!(detail.contains(expected), "{body}: {detail}");
        }
    }
}
