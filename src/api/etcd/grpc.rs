//! gRPC, which most etcd clients use.
//!
//! A call has the route of the same method in JSON, and so the same checks, limits and metrics. Its
//! body and its response are frames, and the response gets the gRPC status in its trailers:
//! <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version, header};
use axum::response::Response;
use bitacora_admission::{Budget, Exhausted, Permit};
use bytes::{Bytes, BytesMut};
use http_body::Frame;
use http_body_util::BodyExt;

use super::encoding::{Encoding, PREFIX_BYTES};
use super::errors::{STOPPED, TOO_LARGE};
use super::proto::rpc::Code;
use super::status::{Status, to_etcd_error};
use crate::api::common::error::ApiError;
use crate::api::common::headers::GRPC_STATUS;
use crate::api::common::params::TIMEOUT_MAX;
use crate::api::service::body::charged_bytes;
use crate::store::ErrorCode;

/// Maximum length of a message in a stream of requests.
const MESSAGE_MAX_BYTES: usize = 64 << 10;

const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// Where etcd's clients send their token.
const TOKEN: HeaderName = HeaderName::from_static("token");

/// Whether a request comes from a gRPC client, which may stream in both directions. A call that
/// another node forwards has the same encoding, but comes over HTTP/1, with its path in JSON.
pub(crate) fn is_call(request: &Request) -> bool {
    request.version() == Version::HTTP_2
        && request.method() == Method::POST
        && Encoding::from_headers(request.headers()) == Encoding::Grpc
}

/// Makes the token of a call its `Authorization`, which is checked and forwarded.
pub(crate) fn adopt_token(headers: &mut HeaderMap) {
    if let Some(token) = headers.get(TOKEN).cloned() {
        headers.entry(header::AUTHORIZATION).or_insert(token);
    }
}

/// Parses a `grpc-timeout` like `5S` or `100m`, and clamps it to the limits of `timeout=`.
pub(super) fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let (unit, number) = headers.get(TIMEOUT)?.as_bytes().split_last()?;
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
    Some(Duration::from_millis(ms.max(1)).min(TIMEOUT_MAX))
}

/// Ends a successful response with trailers. An error has only headers, and the HTTP status 200.
pub(crate) fn finish_response(mut response: Response) -> Response {
    // The router adds it, and some clients would then stop reading before the trailers.
    response.headers_mut().remove(header::CONTENT_LENGTH);
    if response.status() == StatusCode::OK {
        // Only a single message has a known length. A stream sends its own status, unless it ends
        // because this node stops.
        let is_unary = response.body().size_hint().exact().is_some();
        let status = if is_unary {
            ok_trailers
        } else {
            stopped_trailers
        };
        return response.map(|body| {
            Body::new(WithTrailers {
                body,
                status: Some(status),
            })
        });
    }
    let (mut head, _) = to_etcd_error(response, Encoding::Grpc).into_parts();
    head.status = StatusCode::OK;
    head.headers
        .insert(header::CONTENT_TYPE, Encoding::Grpc.content_type());
    head.headers
        .entry(GRPC_STATUS)
        .or_insert_with(|| (Code::Unknown as i32).into());
    Response::from_parts(head, Body::empty())
}

/// The trailers of a call that has succeeded.
pub(super) fn ok_trailers() -> HeaderMap {
    HeaderMap::from_iter([(GRPC_STATUS, HeaderValue::from_static("0"))])
}

/// The trailers of a stream that ends without a status, which happens when this node stops. The
/// client then continues at another node.
fn stopped_trailers() -> HeaderMap {
    Status::from(STOPPED).to_trailers()
}

/// A body that ends with a status, unless it has trailers of its own.
struct WithTrailers {
    body: Body,
    /// Builds the trailers. `None` once trailers have been sent.
    status: Option<fn() -> HeaderMap>,
}

impl HttpBody for WithTrailers {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) else {
            let trailers = self.status.take().map(|status| Frame::trailers(status()));
            return Poll::Ready(trailers.map(Ok));
        };
        if frame.as_ref().is_ok_and(Frame::is_trailers) {
            self.status = None;
        }
        Poll::Ready(Some(frame))
    }
}

/// The messages that a client sends in a stream.
pub(super) struct MessageStream {
    body: Body,
    /// What has arrived of the next message.
    buffer: BytesMut,
    permit: Permit,
}

impl MessageStream {
    pub(super) fn new(body: Body, budget: &Budget) -> Result<Self, Exhausted> {
        Ok(Self {
            body,
            buffer: BytesMut::new(),
            permit: budget.acquire(0)?,
        })
    }

    /// The next message in its frame; `None` after the last one. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = self.take_message()? {
                return Ok(Some(message));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    // A frame without data has the client's trailers, which mean nothing in gRPC.
                    if let Ok(data) = frame.into_data() {
                        self.buffer.extend_from_slice(&data);
                    }
                    // The permit never shrinks, because the buffer keeps its capacity.
                    let bytes = charged_bytes(self.buffer.len()).max(self.permit.bytes());
                    self.permit.resize(bytes)?;
                }
                Some(Err(error)) => {
                    return Err(ApiError::new(ErrorCode::BadRequest, error.to_string()).into());
                }
                None => return Ok(None),
            }
        }
    }

    /// Removes the next message from the buffer, if all of it has arrived.
    fn take_message(&mut self) -> Result<Option<Bytes>, Status> {
        let Some([_, length @ ..]) = self.buffer.first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        if length > MESSAGE_MAX_BYTES {
            return Err(TOO_LARGE.into());
        }
        let end = PREFIX_BYTES.saturating_add(length);
        if self.buffer.len() < end {
            return Ok(None);
        }
        let frame = self.buffer.split_to(end).freeze();
        let message = Encoding::Grpc.decompress(frame, MESSAGE_MAX_BYTES as u64)?;
        Ok(Some(message))
    }
}
