//! Reads request bodies, with limits of size and time.

use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Version, header};
use bitacora_config::BODY_MAX_BYTES;
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::error::ApiError;
use super::names::FORWARDED_BY;
use super::params;
use crate::api::App;
use crate::store::{ErrorCode, StoreError, WriteOutcome};

/// Maximum time for a client to send its body, even if `timeout=` is longer.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Bodies up to this size need no reservation: the connection limit bounds their memory.
const SMALL_BODY_BYTES: u64 = 64 << 10;

/// The error for a request with a compressed body. It would be stored or parsed as it is, because
/// nothing here decodes it.
pub(crate) fn content_encoding_error(request: &Request) -> Option<ApiError> {
    if request.method().is_safe() {
        return None;
    }
    let mut codings = request.headers().get_all(header::CONTENT_ENCODING).iter();
    let coding = codings.find(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"identity"))?;
    let detail = format!(
        "this node does not decode bodies, found Content-Encoding: {}; send the body uncompressed, \
         without this header",
        String::from_utf8_lossy(coding.as_bytes())
    );
    Some(ApiError::new(ErrorCode::BodyEncoded, detail).with_outcome(WriteOutcome::NotApplied))
}

/// Reads the whole body of a request. `body_max_bytes` applies only on the node that the client
/// contacted. A forwarded body may be as large as `BODY_MAX_BYTES`.
pub(crate) async fn read(
    body: Body,
    Parts { headers, version, .. }: &Parts,
    app: &App,
    deadline: Instant,
) -> Result<Bytes, ApiError> {
    let deadline = deadline.min(Instant::now() + BODY_TIMEOUT);
    let max_bytes = app.config.limits.body_max_bytes;
    let has_length = headers.contains_key(header::CONTENT_LENGTH);
    let (body, bytes) = if has_length {
        (body, content_length(headers).min(max_bytes))
    } else {
        match read_prefix(body, params::is_grpc(headers), max_bytes, deadline).await {
            PartialBody::Complete(body) => return Ok(body),
            PartialBody::Streaming(body, bytes) => (body, bytes),
        }
    };
    // Bodies that wait would fill the window of an HTTP/2 connection, and block those with a
    // permit.
    let wait_until = (*version != Version::HTTP_2).then_some(deadline);
    let permit = reserve_memory(bytes, &app.limits.bodies, wait_until).await?;
    if headers.contains_key(FORWARDED_BY) {
        let large_permit =
            acquire_large_body_permit(headers, max_bytes, &app.limits.large_bodies, deadline)
                .await?;
        let max_bytes = if large_permit.is_some() { BODY_MAX_BYTES } else { max_bytes };
        return read_up_to(body, headers, max_bytes, deadline).await;
    }
    let at_most = if permit.is_some() { bytes } else { max_bytes };
    let read = read_up_to(body, headers, at_most, deadline).await;
    read.map_err(|error| match error.code() {
        ErrorCode::BodyTooLarge => {
            let me = &app.node_info.name;
            let detail = format!(
                "the body is too large: {me} accepts at most {max_bytes} bytes (body_max_bytes); \
                 send less at a time, or raise the limit on all nodes"
            );
            ApiError::new(ErrorCode::BodyTooLarge, detail)
        }
        _ => error,
    })
}

/// A body of unknown length.
enum PartialBody {
    /// A small body that arrived in one chunk, like most gRPC calls.
    Complete(Bytes),
    /// The body from its first byte, and how long it may be.
    Streaming(Body, u64),
}

/// Receives the beginning of a body of unknown length.
async fn read_prefix(
    mut body: Body,
    is_grpc: bool,
    max_bytes: u64,
    deadline: Instant,
) -> PartialBody {
    let mut prefix = BytesMut::new();
    let at_most = loop {
        // After a timeout, the caller notices it too when it reads the rest.
        let Ok(Some(frame)) = tokio::time::timeout_at(deadline, body.frame()).await else {
            break prefix.len() as u64;
        };
        let data = match frame {
            Ok(frame) => frame.into_data().unwrap_or_default(),
            Err(error) => {
                return PartialBody::Streaming(
                    Body::from_stream(stream::iter([Err::<Bytes, _>(error)])),
                    0,
                );
            }
        };
        let is_whole = prefix.is_empty() && body.is_end_stream();
        if is_whole && data.len() as u64 <= SMALL_BODY_BYTES.min(max_bytes) {
            return PartialBody::Complete(data);
        }
        // Copied, as in `concat_chunks`.
        prefix.extend_from_slice(&data);
        let bytes = prefix.len() as u64;
        if bytes > SMALL_BODY_BYTES {
            let known =
                if is_whole { Some(bytes) } else { grpc_length(&prefix).filter(|_| is_grpc) };
            break known.unwrap_or(max_bytes).max(bytes).min(max_bytes);
        }
    };
    let prefix = stream::iter([Ok(prefix.freeze())]);
    PartialBody::Streaming(Body::from_stream(prefix.chain(body.into_data_stream())), at_most)
}

/// The length of a gRPC call: a flag, the length of the message, and the message.
fn grpc_length(prefix: &[u8]) -> Option<u64> {
    let [_, length @ ..] = *prefix.first_chunk::<5>()?;
    Some(5 + u64::from(u32::from_be_bytes(length)))
}

/// Reserves memory for a body. Without this limit, many clients together could fill the memory
/// before any write is admitted. `None` for a small body.
async fn reserve_memory(
    bytes: u64,
    bodies: &Semaphore,
    wait_until: Option<Instant>,
) -> Result<Option<SemaphorePermit<'_>>, ApiError> {
    if bytes <= SMALL_BODY_BYTES {
        return Ok(None);
    }
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    let permit = match wait_until {
        Some(deadline) => {
            let permit = tokio::time::timeout_at(deadline, bodies.acquire_many(bytes)).await;
            permit.ok().and_then(Result::ok)
        }
        None => bodies.try_acquire_many(bytes).ok(),
    };
    let what = "other large bodies are being read";
    Ok(Some(permit.ok_or(StoreError::Overloaded { what })?))
}

/// Waits for permission to read a body from another node that is larger than `threshold`. Only one
/// such body is read at a time, to limit the use of memory. `None` if the body is not that large.
pub(crate) async fn acquire_large_body_permit<'a>(
    headers: &HeaderMap,
    threshold: u64,
    permits: &'a Semaphore,
    deadline: Instant,
) -> Result<Option<SemaphorePermit<'a>>, ApiError> {
    if content_length(headers) <= threshold {
        return Ok(None);
    }
    match tokio::time::timeout_at(deadline, permits.acquire()).await {
        Ok(Ok(permit)) => Ok(Some(permit)),
        _ => Err(StoreError::Overloaded { what: "another large body is being read" }.into()),
    }
}

/// The value of `Content-Length`; 0 if there is none.
pub(crate) fn content_length(headers: &HeaderMap) -> u64 {
    let length = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok());
    length.and_then(|length| length.parse().ok()).unwrap_or(0)
}

/// Reads a whole body of at most `max_bytes`.
pub(crate) async fn read_up_to(
    body: Body,
    headers: &HeaderMap,
    max_bytes: u64,
    deadline: Instant,
) -> Result<Bytes, ApiError> {
    let too_large = || {
        let detail = format!("the body is too large: at most {max_bytes} bytes are accepted");
        ApiError::new(ErrorCode::BodyTooLarge, detail)
    };
    if content_length(headers) > max_bytes {
        return Err(too_large());
    }
    let limited = Limited::new(body, usize::try_from(max_bytes).unwrap_or(usize::MAX));
    match tokio::time::timeout_at(deadline, concat_chunks(limited)).await {
        Ok(Ok(whole)) => Ok(whole),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => {
            let detail = format!("the body is incomplete ({error}); send the request again");
            Err(ApiError::new(ErrorCode::BadRequest, detail))
        }
        Err(_) => {
            let detail = "the body did not arrive in time: it must arrive within 10 s and within \
                          timeout=; use a faster connection or send less at a time";
            Err(ApiError::new(ErrorCode::BodyTimeout, detail))
        }
    }
}

/// Concatenates the chunks of a body as they arrive. `collect` would keep every chunk until the
/// end, and a one-byte chunk takes 40 bytes.
async fn concat_chunks(mut body: Limited<Body>) -> Result<Bytes, BoxError> {
    let mut joined = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let data = frame?.into_data().unwrap_or_default();
        if joined.is_empty() && body.is_end_stream() {
            return Ok(data);
        }
        let rest = usize::try_from(body.size_hint().lower()).unwrap_or(0);
        joined.reserve(data.len().saturating_add(rest));
        joined.extend_from_slice(&data);
    }
    Ok(joined.freeze())
}

/// Parses a JSON object. `shape` is an example of it.
pub(crate) fn parse_json_object<T: DeserializeOwned>(
    body: &Bytes,
    shape: &str,
) -> Result<T, ApiError> {
    let bad_json = |detail| ApiError::new(ErrorCode::BadJson, detail);
    let json: serde_json::Value = serde_json::from_slice(body)
        .map_err(|error| bad_json(format!("the body is not JSON ({error}); send {shape}")))?;
    if !json.is_object() {
        let detail = format!("the body is JSON, but not an object; send {shape}");
        return Err(ApiError::new(ErrorCode::NotAnObject, detail));
    }
    serde_json::from_value(json)
        .map_err(|error| bad_json(format!("the body must look like {shape}: {error}")))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_large_bodies_wait_for_memory() {
        let bodies = Semaphore::new(1 << 20);
        let reserve = async |bytes| {
            let deadline = Instant::now() + BODY_TIMEOUT;
            reserve_memory(bytes, &bodies, Some(deadline)).await.map_err(|error| error.code())
        };
        let first = reserve(700_000).await.unwrap();
        assert!(first.is_some() && reserve(1000).await.unwrap().is_none());
        assert_eq!(reserve(400_000).await.unwrap_err(), ErrorCode::Overloaded);
        drop(first);
        assert!(reserve(400_000).await.unwrap().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_length_body_is_sized_by_bytes_received() {
        for (chunks, expected) in [(0, 0), (10, 10_000), (200, 1 << 20)] {
            let chunk = |_| Ok::<_, std::io::Error>(Bytes::from(vec![7; 1000]));
            let body = Body::from_stream(stream::iter((0..chunks).map(chunk)));
            let prefix = read_prefix(body, false, 1 << 20, Instant::now() + BODY_TIMEOUT).await;
            let PartialBody::Streaming(body, bytes) = prefix else {
                panic!("a stream may continue")
            };
            assert_eq!(bytes, expected);
            assert_eq!(body.collect().await.unwrap().to_bytes().len(), chunks * 1000);
        }
    }

    #[tokio::test]
    async fn grpc_call_reserves_its_length_and_at_least_bytes_received() {
        for (length, expected) in [(200_000, 200_005), (1, 100_005), (u32::MAX, 1 << 20)] {
            let first = [&[0][..], &length.to_be_bytes(), &vec![7; 100_000]].concat();
            let body = Body::from_stream(stream::iter([Ok::<_, std::io::Error>(first)]));
            let prefix = read_prefix(body, true, 1 << 20, Instant::now() + BODY_TIMEOUT).await;
            assert!(
                matches!(prefix, PartialBody::Streaming(_, bytes) if bytes == expected),
                "{length}"
            );
        }
    }

    #[tokio::test]
    async fn chunks_are_freed_while_reading() {
        let byte: Arc<[u8]> = Arc::new([7]);
        let chunks = stream::iter(0..100_000).map(move |_| {
            assert_eq!(Arc::strong_count(&byte), 1, "an earlier chunk is still allocated");
            Ok::<_, std::io::Error>(Bytes::from_owner(byte.clone()))
        });
        let deadline = Instant::now() + 10 * BODY_TIMEOUT;
        let PartialBody::Streaming(body, _) =
            read_prefix(Body::from_stream(chunks), false, 1 << 20, deadline).await
        else {
            panic!("a stream may continue");
        };
        let whole = read_up_to(body, &HeaderMap::new(), 1 << 20, deadline).await;
        assert_eq!(whole.ok(), Some(vec![7; 100_000].into()));
    }

    #[tokio::test]
    async fn single_chunk_fast_path_needs_small_body_within_limit() {
        let is_whole = async |bytes, max_bytes| {
            let prefix =
                read_prefix(vec![7; bytes].into(), false, max_bytes, Instant::now() + BODY_TIMEOUT);
            matches!(prefix.await, PartialBody::Complete(whole) if whole.len() == bytes)
        };
        assert!(is_whole(1000, 1000).await);
        assert!(!is_whole(1001, 1000).await && !is_whole(100_000, 1 << 20).await);
    }
}
