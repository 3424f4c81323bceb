//! Writes of keys: `POST /write`, and `PUT` and `DELETE` of a single key.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::de::MapAccess;
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::parse::{self, plain};
use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::api::common::forward::{self, Served};
use crate::api::common::names::{HOP, KEYS};
use crate::api::common::on_drop::OnDrop;
use crate::api::common::params::{self, Param, Params};
use crate::api::common::traced::trace_of;
use crate::api::common::{body, receipt};
use crate::command::Command;
use crate::store::{Acks, ErrorCode, Event, How, Receipt, WriteOutcome};
use crate::telemetry::metrics::{WriteOp, WriteResult};
use crate::types::{Invalid, Key, Value};

/// The receipt of a write, the answer of the leader, or an error.
pub(crate) type Written = Result<Served<Receipt>, ApiError>;

/// `POST /write`: each member of a JSON object becomes a key, all in one log entry.
pub(crate) fn write(State(app): State<App>, request: Request) -> impl Future<Output = Response> {
    let build = |head: &Parts, body: Bytes, _: &mut Params| {
        params::no_precondition(&head.headers)?;
        pairs(&body).map(Command::write)
    };
    respond_to_write(app, WriteKind::default(), request, build)
}

/// `PUT /v1/kv/{key}`.
pub(crate) fn put(State(app): State<App>, request: Request) -> impl Future<Output = Response> {
    let build = |head: &Parts, body: Bytes, params: &mut Params| {
        let key = params::key(&head.uri, KEYS)?.for_command();
        let precondition = params::precondition(&head.headers)?;
        let (ends, content_type) = (params.ends()?, content_type(&head.headers)?);
        if body.is_empty() && !has_body(&head.headers) {
            let detail = "the request has no body, so it has no value; to set an empty value, send \
                          Content-Length: 0, as curl --data '' does";
            return Err(ApiError::new(ErrorCode::BadRequest, detail));
        }
        let value = Value::typed(body, content_type)?;
        Ok(Command::Put { key, value, precondition, ends })
    };
    let kind = WriteKind { op: WriteOp::Put, query: params::PUT, ..WriteKind::default() };
    respond_to_write(app, kind, request, build)
}

/// The media type of the value. `curl --data` calls every body a form, so this type is ignored.
pub(crate) fn content_type(headers: &HeaderMap) -> Result<&str, ApiError> {
    let Some(content_type) = headers.get(header::CONTENT_TYPE) else { return Ok("") };
    let content_type = content_type.to_str().map_err(|_| Invalid::ContentType)?;
    let form = "application/x-www-form-urlencoded";
    Ok(if content_type.eq_ignore_ascii_case(form) { "" } else { content_type })
}

/// Whether the client has sent a body, even an empty one. For a forwarded request, the first node
/// has checked this.
fn has_body(headers: &HeaderMap) -> bool {
    [header::CONTENT_LENGTH, header::TRANSFER_ENCODING, HOP]
        .iter()
        .any(|it| headers.contains_key(it))
}

/// `DELETE /v1/kv/{key}`.
pub(crate) fn delete(State(app): State<App>, request: Request) -> impl Future<Output = Response> {
    let build = |head: &Parts, _: Bytes, _: &mut Params| {
        let key = params::key(&head.uri, KEYS)?.for_command();
        let precondition = params::precondition(&head.headers)?;
        Ok(Command::Delete { key, precondition })
    };
    let kind = WriteKind { op: WriteOp::Delete, ..WriteKind::default() };
    respond_to_write(app, kind, request, build)
}

pub(super) async fn respond_to_write(
    app: App,
    kind: WriteKind,
    request: Request,
    build: impl FnOnce(&Parts, Bytes, &mut Params) -> Result<Command, ApiError>,
) -> Response {
    let minimal = params::prefers_minimal(request.headers());
    match perform_write(&app, kind, request, build).await {
        Ok(Served::Here(receipt)) => receipt::response(&receipt, minimal),
        Ok(Served::Elsewhere(response)) => response,
        Err(error) => error.of_write().into_response(),
    }
}

/// How the endpoints for writes differ.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteKind {
    pub op: WriteOp,
    /// The parameters that the endpoint takes.
    pub query: &'static [Param],
    /// Replaces `acks=`. Only `POST /escribir` uses this field and the next one.
    pub acks: Option<Acks>,
    /// Replaces `forward=`.
    pub may_forward: Option<bool>,
}

impl Default for WriteKind {
    fn default() -> Self {
        Self { op: WriteOp::Write, query: params::WRITE, acks: None, may_forward: None }
    }
}

/// Parses a write with `build`, which takes the parameters that only this write has. Then performs
/// the write or forwards it to the leader. Counts the result.
pub(crate) async fn perform_write(
    app: &App,
    kind: WriteKind,
    request: Request,
    build: impl FnOnce(&Parts, Bytes, &mut Params) -> Result<Command, ApiError>,
) -> Written {
    let (head, body) = request.into_parts();
    let count = counter(app, kind.op, &head);
    count(write_inner(app, &kind, &head, body, build).await)
}

/// Begins to time a write. The closure counts its result. If the closure is dropped, the client has
/// disconnected before the answer, and the outcome counts as unknown.
pub(crate) fn counter(app: &App, op: WriteOp, head: &Parts) -> impl FnOnce(Written) -> Written {
    let started = Instant::now();
    let abandoned = OnDrop::new(move || {
        app.metrics.api.writes.increment(op, WriteResult::Unknown);
        app.metrics.api.write_duration.observe(op, started.elapsed());
    });
    move |done| {
        abandoned.disarm();
        let result = match &done {
            // The leader counts a forwarded write.
            Ok(Served::Elsewhere(_)) => return done,
            Ok(Served::Here(_)) => WriteResult::Ok,
            Err(error) => write_result(error),
        };
        app.metrics.api.writes.increment(op, result);
        let exemplar = app.traces.exemplar(trace_of(head));
        app.metrics.api.write_duration.observe_in(op, started.elapsed(), exemplar);
        done
    }
}

pub(super) fn write_result(error: &ApiError) -> WriteResult {
    use ErrorCode::{
        BadAcks, BadFault, BadJson, BadKey, BadParameter, BadPeerMessage, BadRequest, BodyEncoded,
        BodyTimeout, BodyTooLarge, ChangeInProgress, ChangeRefused, ChangesForgotten, CrossOrigin,
        DiskFull, FaultsDisabled, Internal, KeyNotFound, KeyTooLarge, LeaseNotFound, LockTaken,
        LogTrimmed, MethodNotAllowed, NoLeader, NoQuorum, NoSuchMember, NoSuchRoute, NotAllowed,
        NotAnObject, NotLeader, NotReady, NotUpgraded, OtherWrite, Overloaded, PreconditionFailed,
        ShuttingDown, StateFull, Timeout, TlsNeeded, TokenExists, TokenNeeded, TokenNotFound,
        TxnFailed, UnknownHost, ValueTooLarge, WriteCancelled, WriteNotFound, WrongCluster,
        WrongNode,
    };
    match error.code() {
        PreconditionFailed | TxnFailed | WriteCancelled => WriteResult::Rejected,
        NotLeader => WriteResult::NotLeader,
        NoLeader | NotReady | NotUpgraded => WriteResult::NoLeader,
        NoQuorum => WriteResult::NoQuorum,
        Overloaded | ShuttingDown | DiskFull | StateFull => WriteResult::Overloaded,
        Internal => WriteResult::Internal,
        Timeout => match error.write_outcome() {
            Some(WriteOutcome::Applied) => WriteResult::Timeout,
            _ => WriteResult::Unknown,
        },
        BadAcks | BadFault | BadJson | BadKey | BadParameter | BadPeerMessage | BadRequest
        | BodyEncoded | BodyTimeout | BodyTooLarge | ChangeInProgress | ChangeRefused
        | ChangesForgotten | CrossOrigin | FaultsDisabled | KeyNotFound | KeyTooLarge
        | LeaseNotFound | LockTaken | LogTrimmed | MethodNotAllowed | NoSuchMember
        | NoSuchRoute | NotAllowed | NotAnObject | OtherWrite | TlsNeeded | TokenExists
        | TokenNeeded | TokenNotFound | UnknownHost | ValueTooLarge | WriteNotFound
        | WrongCluster | WrongNode => WriteResult::Invalid,
    }
}

async fn write_inner(
    app: &App,
    kind: &WriteKind,
    head: &Parts,
    body: Body,
    build: impl FnOnce(&Parts, Bytes, &mut Params) -> Result<Command, ApiError>,
) -> Written {
    let mut params = Params::parse(&head.uri)?;
    let acks = kind.acks.or(params.acks()?);
    let until = Instant::now() + params.timeout(app.config.limits.request_timeout)?;
    let may_forward = params.flag("forward", true)?;
    let may_forward = kind.may_forward.unwrap_or(may_forward);
    let body = body::read(body, head, app, until).await?;
    let command = build(head, body.clone(), &mut params)?;
    params.finish(kind.query)?;
    submit(app, head, &body, &command, &Submission { acks, may_forward, until }).await
}

/// The options of a client for its write.
#[derive(Clone, Copy)]
pub(crate) struct Submission {
    pub acks: Option<Acks>,
    pub may_forward: bool,
    pub until: Instant,
}

/// Performs the command of a request, or forwards the request to the leader.
pub(crate) async fn submit(
    app: &App,
    head: &Parts,
    body: &Bytes,
    command: &Command,
    &Submission { acks, may_forward, until }: &Submission,
) -> Written {
    let id = params::write_id(&head.headers)?;
    let command = if id.is_some() { &command.clone().once(id.clone()) } else { command };
    let bytes = body.len();
    let admitted = app.store.admit(1, bytes)?;
    let routed = forward::Request::new(head, body.clone(), until, may_forward);
    let by = Access::of(app, &head.extensions).by();
    let how = How { by, acks, trace: routed.trace, until };
    let write = || app.store.write(&admitted, command, &how);
    let served = forward::on_leader(app, &routed, write).await;
    let served = served.map_err(|error| error.with_link(id.as_ref()));
    let served = served.inspect_err(|error| log_failure(app, command, error.code()))?;
    if matches!(served, Served::Here(_)) {
        app.metrics.api.write_bytes.add(bytes as u64);
    }
    Ok(served)
}

fn log_failure(app: &App, command: &Command, code: ErrorCode) {
    let lacks_confirmations =
        matches!(code, ErrorCode::Timeout | ErrorCode::NoLeader | ErrorCode::NoQuorum);
    app.store.log_event(&Event::WriteFailed { command, code: code.as_str(), lacks_confirmations });
}

/// Parses the members of a JSON object: a string becomes its text, any other value compact JSON.
pub(crate) fn pairs(body: &Bytes) -> Result<Vec<(Key, Value)>, ApiError> {
    let not_json = |error: serde_json::Error| {
        let detail =
            format!("the body is not JSON ({error}); send an object like {{\"key\":\"value\"}}");
        ApiError::new(ErrorCode::BadJson, detail)
    };
    let members = match serde_json::from_slice(body) {
        Ok(Object(members)) => members,
        Err(error) if error.is_data() => {
            let detail = "the body is JSON, but not an object; send an object like \
                          {\"key\":\"value\"}, in which each member becomes a key";
            return Err(ApiError::new(ErrorCode::NotAnObject, detail));
        }
        Err(error) => return Err(not_json(error)),
    };
    if members.is_empty() {
        let detail =
            "the JSON object is empty, so there is nothing to write; send at least one member";
        return Err(ApiError::new(ErrorCode::NotAnObject, detail));
    }
    parse::check_count(members.len(), "an object", "members")?;
    let pair = |(name, value): (String, &RawValue)| {
        // Checks numbers and nesting, which a raw value does not.
        serde_json::from_str::<Json>(value.get()).map_err(not_json)?;
        let text = plain(value).map_err(not_json)?;
        Ok((Key::new(name)?, Value::new(text.as_bytes())?))
    };
    members.into_iter().map(pair).collect()
}

/// A JSON object: its members in their order, with their values as the client wrote them. If a name
/// appears again, its last value takes the place of the first one.
struct Object<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Deserialize<'a> for Object<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;

        impl<'a> serde::de::Visitor<'a> for Visitor {
            type Value = Object<'a>;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a JSON object")
            }

            fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Object<'a>, A::Error> {
                let mut members: Vec<(String, &'a RawValue)> = Vec::new();
                let mut places: BTreeMap<String, usize> = BTreeMap::new();
                while let Some((name, value)) = map.next_entry::<String, &'a RawValue>()? {
                    let next = members.len();
                    let place = *places.entry(name.clone()).or_insert(next);
                    match members.get_mut(place) {
                        Some(member) => member.1 = value,
                        None => members.push((name, value)),
                    }
                }
                Ok(Object(members))
            }
        }

        deserializer.deserialize_map(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(body: &'static str) -> Vec<(String, String)> {
        let pairs = pairs(&Bytes::from_static(body.as_bytes())).unwrap();
        let text = |v: &Value| String::from_utf8(v.as_bytes().to_vec()).unwrap();
        pairs.iter().map(|(key, value)| (key.text().into_owned(), text(value))).collect()
    }

    #[test]
    fn members_become_pairs_strings_as_text_and_the_rest_as_compact_json() {
        let pairs = texts(r#"{"clave":"valor","n": 1, "list": [1, {"a": null}]}"#);
        let expected = [("clave", "valor"), ("n", "1"), ("list", r#"[1,{"a":null}]"#)];
        assert_eq!(pairs, expected.map(|(k, v)| (k.to_owned(), v.to_owned())));
    }

    #[test]
    fn numbers_keep_their_digits_and_strings_their_spaces() {
        let pairs = texts(r#"{"n":12345678901234567890123,"d": 1.10,"l":[ "a \" b" , 1e15 ]}"#);
        let values: Vec<_> = pairs.iter().map(|(_, value)| value.as_str()).collect();
        assert_eq!(values, ["12345678901234567890123", "1.10", r#"["a \" b",1e15]"#]);
    }

    #[test]
    fn of_equal_names_the_last_one_stays() {
        let pairs = texts(r#"{"a":"1","b":"2","a":"3"}"#);
        assert_eq!(pairs, [("a".into(), "3".into()), ("b".to_owned(), "2".to_owned())]);
    }

    #[test]
    fn a_name_that_the_json_library_reserves_is_a_key_like_any_other() {
        let name = "$serde_json::private::RawValue";
        let pairs = texts(r#"{"$serde_json::private::RawValue":"{\"a\":1}","b":"2"}"#);
        let expected = [(name, r#"{"a":1}"#), ("b", "2")];
        assert_eq!(pairs, expected.map(|(k, v)| (k.to_owned(), v.to_owned())));
    }

    #[test]
    fn what_is_not_an_object_of_valid_keys_is_refused_with_its_code() {
        let code = |body: &str| pairs(&Bytes::from(body.to_owned())).unwrap_err().code();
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
