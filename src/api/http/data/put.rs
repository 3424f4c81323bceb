//! Writes of keys: `POST /write` and `/replicate`, and `PUT` and `DELETE` of a single key.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bitacora_state::command::Command;
use bitacora_telemetry::metrics::WriteOp;
use bitacora_types::{Key, RaftId, ValidationError, Value};
use bytes::Bytes;
use serde::de::MapAccess;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::parse::json_to_text;
use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::budget::request_budget;
use crate::api::common::error::ApiError;
use crate::api::common::names::KV_PREFIX;
use crate::api::common::params::{self, Param, Params};
use crate::api::common::request_trace::trace_context;
use crate::api::common::write::{start_outcome_recorder, submit};
use crate::api::common::{body, receipt};
use crate::store::valid_json::ValidJson;
use crate::store::{Acks, ErrorCode, Receipt, Role, WriteOptions, WriteOutcome};

/// Maximum fields of one write. While its entry is applied, other requests wait.
const FIELDS_MAX: usize = 4096;

/// `POST /write`: each field of a JSON object becomes a key, all in one log entry.
pub(crate) fn put_json_fields(
    State(app): State<App>,
    request: Request,
) -> impl Future<Output = Response> {
    write_fields(app, WriteEndpoint::default(), request)
}

/// `POST /replicate`: `POST /write` on a follower, which must have the write on its own disk.
pub(crate) async fn replicate(
    State(app): State<App>,
    request: Request,
) -> Result<Response, ApiError> {
    let kind = WriteEndpoint::on_follower(&app)?;
    Ok(write_fields(app, kind, request).await)
}

fn write_fields(app: App, kind: WriteEndpoint, request: Request) -> impl Future<Output = Response> {
    let build = |head: &Parts, body: Bytes, _: &mut Params| {
        params::refuse_precondition(&head.headers)?;
        parse_pairs(&body).map(Command::put_all)
    };
    handle_write(app, kind, request, build)
}

/// `PUT /v1/kv/{key}`.
pub(crate) fn put(State(app): State<App>, request: Request) -> impl Future<Output = Response> {
    let build = |head: &Parts, body: Bytes, params: &mut Params| {
        let key = params::path_key(&head.uri, KV_PREFIX)?.unchecked_for_command();
        let precondition = params::precondition(&head.headers)?;
        let (expiry, content_type) = (params.lease_or_ttl()?, content_type(&head.headers)?);
        if body.is_empty() && !has_body(&head.headers) {
            let detail = "the request has no body, so it has no value; to set an empty value, send \
                          Content-Length: 0, as curl --data '' does";
            return Err(ApiError::new(ErrorCode::BadRequest, detail));
        }
        let value = Value::with_content_type(body, content_type)?;
        Ok(Command::Put { key, value, precondition, expiry })
    };
    let kind = WriteEndpoint { op: WriteOp::Put, query: params::PUT, ..WriteEndpoint::default() };
    handle_write(app, kind, request, build)
}

/// The media type of the value. `curl --data` calls every body a form, so this type is ignored.
pub(crate) fn content_type(headers: &HeaderMap) -> Result<&str, ApiError> {
    let Some(content_type) = headers.get(header::CONTENT_TYPE) else { return Ok("") };
    let content_type = content_type.to_str().map_err(|_| ValidationError::ContentType)?;
    let form = "application/x-www-form-urlencoded";
    Ok(if content_type.eq_ignore_ascii_case(form) { "" } else { content_type })
}

/// Whether the client has sent a body, even an empty one.
fn has_body(headers: &HeaderMap) -> bool {
    [header::CONTENT_LENGTH, header::TRANSFER_ENCODING].iter().any(|it| headers.contains_key(it))
}

/// `DELETE /v1/kv/{key}`.
pub(crate) fn delete(State(app): State<App>, request: Request) -> impl Future<Output = Response> {
    let build = |head: &Parts, _: Bytes, _: &mut Params| {
        let key = params::path_key(&head.uri, KV_PREFIX)?.unchecked_for_command();
        let precondition = params::precondition(&head.headers)?;
        Ok(Command::Delete { key, precondition })
    };
    let kind = WriteEndpoint { op: WriteOp::Delete, ..WriteEndpoint::default() };
    handle_write(app, kind, request, build)
}

pub(super) async fn handle_write(
    app: App,
    kind: WriteEndpoint,
    request: Request,
    build: impl FnOnce(&Parts, Bytes, &mut Params) -> Result<Command, ApiError>,
) -> Response {
    let minimal = params::prefers_minimal(request.headers());
    match perform_write(&app, kind, request, build).await {
        Ok(receipt) => receipt::response(&receipt, minimal),
        Err(error) => error.into_response(),
    }
}

/// How the endpoints for writes differ.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteEndpoint {
    pub op: WriteOp,
    /// The parameters that the endpoint takes.
    pub query: &'static [Param],
    /// Replaces `acks=`.
    pub acks: Option<Acks>,
    /// Replaces `forward=`.
    pub may_forward: Option<bool>,
    /// See [`WriteOptions::durable_on`].
    pub durable_on: Option<RaftId>,
}

impl WriteEndpoint {
    /// A write that must reach the disk of this node. The leader refuses it.
    pub(crate) fn on_follower(app: &App) -> Result<Self, ApiError> {
        if app.store.status().role == Role::Leader {
            let detail =
                "this node is the leader; send the request to a follower, or use POST /write";
            return Err(ApiError::new(ErrorCode::NotFollower, detail)
                .with_outcome(WriteOutcome::NotApplied));
        }
        let durable_on = Some(app.store.identity().node);
        Ok(Self { may_forward: Some(true), durable_on, ..Self::default() })
    }
}

impl Default for WriteEndpoint {
    fn default() -> Self {
        Self {
            op: WriteOp::Write,
            query: params::WRITE,
            acks: None,
            may_forward: None,
            durable_on: None,
        }
    }
}

/// Parses a write with `build`, which takes the parameters that only this write has. Then performs
/// the write, and counts the result.
pub(crate) async fn perform_write(
    app: &App,
    kind: WriteEndpoint,
    request: Request,
    build: impl FnOnce(&Parts, Bytes, &mut Params) -> Result<Command, ApiError>,
) -> Result<Receipt, ApiError> {
    let (head, body) = request.into_parts();
    let count = start_outcome_recorder(app, kind.op, trace_context(&head));
    count(write_inner(app, &kind, &head, body, build).await)
}

async fn write_inner(
    app: &App,
    kind: &WriteEndpoint,
    head: &Parts,
    body: Body,
    build: impl FnOnce(&Parts, Bytes, &mut Params) -> Result<Command, ApiError>,
) -> Result<Receipt, ApiError> {
    let mut params = Params::parse(&head.uri)?;
    let acks = kind.acks.or(params.acks()?);
    let deadline = Instant::now() + params.timeout(app.config.limits.request_timeout)?;
    let may_forward = params.flag("forward", true)?;
    let may_forward = kind.may_forward.unwrap_or(may_forward);
    let body = body::read(body, head, app, deadline).await?;
    let command = build(head, body.clone(), &mut params)?;
    params.refuse_unknown(kind.query)?;
    let command = command.with_write_id(params::idempotency_key(&head.headers)?);
    let options =
        WriteOptions { acks, durable_on: kind.durable_on, ..write_options(app, head, deadline) };
    let redirect = (!may_forward).then_some(&head.uri);
    let receipt = submit(app, (&command, body.len()), &options, redirect).await?;
    if kind.durable_on.is_some() {
        // So that a stale read here shows it. The write has succeeded also if this is late.
        drop(Box::pin(app.store.wait_until_applied(receipt.position.index, deadline)).await);
    }
    Ok(receipt)
}

/// The options of a request's write that needs only a majority.
pub(crate) fn write_options(app: &App, head: &Parts, deadline: Instant) -> WriteOptions {
    WriteOptions {
        budget: request_budget(&head.extensions),
        principal: Access::from_extensions(app, &head.extensions).principal(),
        acks: None,
        durable_on: None,
        trace: trace_context(head),
        deadline,
    }
}

/// Parses the fields of a JSON object.
pub(crate) fn parse_pairs(body: &Bytes) -> Result<Vec<(Key, Value)>, ApiError> {
    let (fields, omitted) = match serde_json::from_slice(body) {
        Ok(OrderedJsonObject(fields, omitted)) => (fields, omitted),
        Err(error) if error.is_data() => {
            let detail = "the body is JSON, but not an object; send an object like \
                          {\"key\":\"value\"}, in which each field becomes a key";
            return Err(ApiError::new(ErrorCode::NotAnObject, detail));
        }
        Err(error) => return Err(bad_json(&error)),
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
    let valid = serde_json::from_str::<ValidJson>(json.get());
    let text = valid.and_then(|_| json_to_text(json)).map_err(|error| bad_json(&error))?;
    let content_type = if json.get().starts_with('"') { "" } else { "application/json" };
    Ok(Value::with_content_type(text.as_bytes(), content_type)?)
}

pub(crate) fn bad_json(error: &serde_json::Error) -> ApiError {
    let detail =
        format!("the body is not JSON ({error}); send an object like {{\"key\":\"value\"}}");
    ApiError::new(ErrorCode::BadJson, detail)
}

/// A JSON object: its fields in their order, with their values as the client wrote them. If a name
/// appears again, its last value takes the place of the first one. Fields beyond the limit of a
/// write are only counted.
struct OrderedJsonObject<'a>(Vec<(String, &'a RawValue)>, usize);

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
                        omitted += 1;
                        continue;
                    }
                    let next = fields.len();
                    let position = *positions.entry(name.clone()).or_insert(next);
                    match fields.get_mut(position) {
                        Some(field) => field.1 = value,
                        None => fields.push((name, value)),
                    }
                }
                Ok(OrderedJsonObject(fields, omitted))
            }
        }

        deserializer.deserialize_map(Visitor)
    }
}

#[cfg(test)]
mod tests {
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
        let expected = [("clave", "valor"), ("n", "1"), ("list", r#"[1,{"a":null}]"#)];
        assert_eq!(parsed, expected.map(|(k, v)| (k.to_owned(), v.to_owned())));
    }

    #[test]
    fn numbers_keep_their_digits_and_strings_their_spaces() {
        let parsed = texts(r#"{"n":12345678901234567890123,"d": 1.10,"l":[ "a \" b" , 1e15 ]}"#);
        let values: Vec<_> = parsed.iter().map(|(_, value)| value.as_str()).collect();
        assert_eq!(values, ["12345678901234567890123", "1.10", r#"["a \" b",1e15]"#]);
    }

    #[test]
    fn last_duplicate_field_wins() {
        let parsed = texts(r#"{"a":"1","b":"2","a":"3"}"#);
        assert_eq!(parsed, [("a".into(), "3".into()), ("b".to_owned(), "2".to_owned())]);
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
        let code = |body: &str| parse_pairs(&Bytes::from(body.to_owned())).unwrap_err().code();
        assert_eq!(code("clave=valor"), ErrorCode::BadJson);
        assert_eq!(code(r#"{"a":1e999}"#), ErrorCode::BadJson);
        assert_eq!(code(r#"{"a":1} x"#), ErrorCode::BadJson);
        assert_eq!(code("[1]"), ErrorCode::NotAnObject);
        assert_eq!(code("null"), ErrorCode::NotAnObject);
        assert_eq!(code("{}"), ErrorCode::NotAnObject);
        assert_eq!(code(r#"{"":"x"}"#), ErrorCode::BadKey);
        assert_eq!(code(&format!("{{\"{}\":1}}", "k".repeat(4097))), ErrorCode::KeyTooLarge);
        assert_eq!(
            code(&format!("{{\"a\":{}1{}}}", "[".repeat(200), "]".repeat(200))),
            ErrorCode::BadJson
        );
    }
}
