//! gRPC, which most clients of etcd speak.
//!
//! Inside the node, a call is the request `POST /v3/…` with the client's frame as its body. So it
//! meets the same checks, limits and metrics as a call in JSON. The answer is a frame too, and gets
//! the status of gRPC at its end:
//! <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, Version, header};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::{Bytes, BytesMut};
use http_body::Frame;
use http_body_util::BodyExt;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message;

use super::errors::{self, Detail, Document};
use super::form::{FRAME_BYTES, Form};
use super::proto::errors::{STOPPED, TOO_LARGE};
use super::proto::messages::{Any, ErrorInfo, Pair, Status};
use crate::api::common::error::ApiError;
use crate::api::common::names::ETCD;
use crate::api::common::params::TIMEOUT_MAX;
use crate::store::ErrorCode;

/// The methods of gRPC, each with the name of the same call in JSON.
pub(super) const METHODS: &[(&str, &str)] = &[
    ("etcdserverpb.KV/Range", "kv/range"),
    ("etcdserverpb.KV/Put", "kv/put"),
    ("etcdserverpb.KV/DeleteRange", "kv/deleterange"),
    ("etcdserverpb.KV/Txn", "kv/txn"),
    ("etcdserverpb.KV/Compact", "kv/compaction"),
    ("etcdserverpb.Watch/Watch", "watch"),
    ("etcdserverpb.Lease/LeaseGrant", "lease/grant"),
    ("etcdserverpb.Lease/LeaseRevoke", "lease/revoke"),
    ("etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive"),
    ("etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive"),
    ("etcdserverpb.Lease/LeaseLeases", "lease/leases"),
    ("etcdserverpb.Cluster/MemberList", "cluster/member/list"),
    ("etcdserverpb.Maintenance/Alarm", "maintenance/alarm"),
    ("etcdserverpb.Maintenance/Status", "maintenance/status"),
    ("etcdserverpb.Maintenance/Defragment", "maintenance/defragment"),
    ("etcdserverpb.Maintenance/HashKV", "maintenance/hashkv"),
    ("etcdserverpb.Maintenance/Hash", "maintenance/hash"),
    ("etcdserverpb.Auth/Authenticate", "auth/authenticate"),
    ("etcdserverpb.Auth/AuthStatus", "auth/status"),
    ("v3lockpb.Lock/Lock", "lock/lock"),
    ("v3lockpb.Lock/Unlock", "lock/unlock"),
    ("v3electionpb.Election/Campaign", "election/campaign"),
    ("v3electionpb.Election/Proclaim", "election/proclaim"),
    ("v3electionpb.Election/Leader", "election/leader"),
    ("v3electionpb.Election/Observe", "election/observe"),
    ("v3electionpb.Election/Resign", "election/resign"),
];

/// Maximum length of a message in a stream of requests.
const ASKED_MAX_BYTES: usize = 64 << 10;
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const DETAILS: HeaderName = HeaderName::from_static("grpc-status-details-bin");
/// What a message of a status cannot contain.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%');
/// The code of gRPC for an unknown method.
const UNIMPLEMENTED: u8 = 12;

/// Turns a call into a request to this node. Returns false if it is no
/// call of gRPC.
pub(in crate::api) fn enter(request: &mut Request) -> bool {
    if Form::of(request.headers()) != Form::Grpc {
        return false;
    }
    let method = request.uri().path().trim_start_matches('/');
    // The answer to an unknown method names it.
    let call = METHODS.iter().find(|(known, _)| *known == method).map_or(method, |(_, call)| call);
    let headers = request.headers();
    let timeout = headers.get("grpc-timeout").and_then(|timeout| timeout_ms(timeout.as_bytes()));
    let timeout = timeout.map_or_else(String::new, |timeout_ms| format!("?timeout={timeout_ms}ms"));
    let uri = Uri::try_from([ETCD, call, &timeout].concat());
    let token = headers.get("token").cloned();
    if let Some(token) = token {
        request.headers_mut().entry(header::AUTHORIZATION).or_insert(token);
    }
    *request.uri_mut() = uri.unwrap_or_default();
    true
}

/// Whether the client may send several messages, and gets several answers.
pub(super) fn is_stream(request: &Request) -> bool {
    // A call that another node has forwarded comes over HTTP/1.
    request.version() == Version::HTTP_2 && Form::of(request.headers()) == Form::Grpc
}

/// A time like `5S` or `100m`, within the limits of `timeout=`.
fn timeout_ms(text: &[u8]) -> Option<u64> {
    let (unit, number) = text.split_last()?;
    let number: u64 = std::str::from_utf8(number).ok()?.parse().ok()?;
    let ms = match unit {
        b'H' => number.saturating_mul(3_600_000),
        b'M' => number.saturating_mul(60_000),
        b'S' => number.saturating_mul(1000),
        b'm' => number,
        b'u' => number / 1000,
        b'n' => number / 1_000_000,
        _ => return None,
    };
    Some(ms.clamp(1, u64::try_from(TIMEOUT_MAX.as_millis()).unwrap_or(u64::MAX)))
}

/// Adds the status to an answer.
pub(in crate::api) async fn leave(response: Response) -> Response {
    let is_message = response.status() == StatusCode::OK;
    if is_message && Form::of(response.headers()) == Form::Grpc {
        // A stream that ends without a status ends because this node stops. The client then
        // continues at another node.
        let is_whole = response.body().size_hint().exact().is_some();
        let status = if is_whole { done } else { || failed(STOPPED.into()) };
        return response.map(|body| Body::new(Closing { body, status: Some(status) }));
    }
    let (mut head, body) = response.into_parts();
    let problem = body.collect().await.map(http_body_util::Collected::to_bytes);
    head.status = StatusCode::OK;
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(header::CONTENT_TYPE, Form::Grpc.media());
    head.headers.extend(failed(Document::parse(&problem.unwrap_or_default())));
    Response::from_parts(head, Body::empty())
}

/// The only message of an answer in its frame, or its error.
pub(super) async fn message_of(answer: Result<Response, ApiError>) -> Result<Bytes, Document> {
    let response = answer?;
    let is_message = response.status() == StatusCode::OK;
    let body = response.into_body().collect().await.map(http_body_util::Collected::to_bytes);
    let body = body.unwrap_or_default();
    if is_message { Ok(body) } else { Err(Document::parse(&body)) }
}

/// The end of a stream that ends with an error.
pub(super) fn last_words(form: Form, error: ApiError) -> Frame<Bytes> {
    match form {
        Form::Json => Frame::data(errors::last_words(&error).into()),
        Form::Grpc => Frame::trailers(failed(error.into())),
    }
}

/// The status of a call that has succeeded.
pub(super) fn done() -> HeaderMap {
    HeaderMap::from_iter([(STATUS, HeaderValue::from_static("0"))])
}

/// The status of an error.
pub(super) fn failed(Document { code, message, details, .. }: Document) -> HeaderMap {
    let is_unknown = |it: &Detail| it.reason == ErrorCode::NoSuchRoute.as_str();
    let code = if details.iter().any(is_unknown) { UNIMPLEMENTED } else { code };
    let detail = |Detail { type_url, domain, reason, metadata }: Detail| {
        let metadata = metadata.into_iter().map(|(key, value)| Pair { key, value }).collect();
        Any { type_url, value: ErrorInfo { reason, domain, metadata }.encode_to_vec() }
    };
    let shown = utf8_percent_encode(&message, ENCODED).to_string();
    let details = details.into_iter().map(detail).collect();
    let status = Status { code: code.into(), message, details };
    let details = STANDARD_NO_PAD.encode(status.encode_to_vec());
    let headers = [(STATUS, code.to_string()), (MESSAGE, shown), (DETAILS, details)];
    let header = |(name, text)| Some((name, HeaderValue::try_from(text).ok()?));
    headers.into_iter().filter_map(header).collect()
}

/// An answer that ends with this status, unless it brings its own.
struct Closing {
    body: Body,
    status: Option<fn() -> HeaderMap>,
}

impl HttpBody for Closing {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let is_status = matches!(&frame, Some(Ok(frame)) if frame.is_trailers());
        let own = if is_status || frame.is_none() { self.status.take() } else { None };
        Poll::Ready(frame.or_else(|| own.map(|status| Ok(Frame::trailers(status())))))
    }
}

/// The messages that a client sends in a stream.
pub(super) struct Sent {
    body: Body,
    /// What has arrived of the next message.
    begun: BytesMut,
}

impl Sent {
    pub(super) fn new(body: Body) -> Self {
        Self { body, begun: BytesMut::new() }
    }

    /// The next message in its frame; `None` after the last one. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        loop {
            if let Some(whole) = self.take()? {
                return Ok(Some(whole));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    self.begun.extend_from_slice(&frame.into_data().unwrap_or_default());
                }
                Some(Err(error)) => {
                    return Err(ApiError::new(ErrorCode::BadRequest, error.to_string()));
                }
                None => return Ok(None),
            }
        }
    }

    fn take(&mut self) -> Result<Option<Bytes>, ApiError> {
        let Some([_, length @ ..]) = self.begun.first_chunk::<FRAME_BYTES>() else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        if length > ASKED_MAX_BYTES {
            return Err(TOO_LARGE.into());
        }
        let end = FRAME_BYTES.saturating_add(length);
        let whole = (self.begun.len() >= end).then(|| self.begun.split_to(end).freeze());
        whole.map(|whole| Form::Grpc.plain(whole, ASKED_MAX_BYTES as u64)).transpose()
    }
}
