//! Reads request bodies, with limits of size and time.

use std::borrow::Cow;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::{HeaderMap, header};
use bitacora_admission::Budget;
use bitacora_types::{BODY_MAX_BYTES, decode_text};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::common::error::ApiError;
use crate::api::common::headers::FORWARDED_BY;
use crate::store::{ErrorCode, WriteOutcome};

/// Maximum time for a client to send its body, even if `timeout=` is longer.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// A body is charged this many times, because it also exists as a parsed request, as a command and
/// as an entry of the log.
const COPIES: usize = 4;
/// The fixed charge of a request covers a body of this size.
const SMALL_BODY_BYTES: usize = 512;

/// Refuses a write with a compressed body. Nothing here decodes it, so it would be stored or parsed
/// as it is.
///
/// # Errors
/// `unsupported_encoding` if a `Content-Encoding` is not `identity`.
pub(crate) fn check_content_encoding(request: &Request) -> Result<(), ApiError> {
    if request.method().is_safe() {
        return Ok(());
    }
    let mut codings = request.headers().get_all(header::CONTENT_ENCODING).iter();
    let Some(coding) = codings.find(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"identity"))
    else {
        return Ok(());
    };
    let detail = format!(
        "this node does not decode bodies, found Content-Encoding: {}; send the body uncompressed, \
         without this header",
        String::from_utf8_lossy(coding.as_bytes())
    );
    Err(ApiError::new(ErrorCode::UnsupportedEncoding, detail)
        .with_outcome(WriteOutcome::NotApplied))
}

/// Reads the whole body of a request. `body_max_bytes` applies only on the node that the client
/// contacted. A forwarded body may be as large as `BODY_MAX_BYTES`.
///
/// # Errors
/// Those of [`read_up_to`].
pub(crate) async fn read(
    body: Body,
    headers: &HeaderMap,
    budget: &Budget,
    app: &App,
    deadline: Instant,
) -> Result<Bytes, ApiError> {
    let deadline = deadline.min(Instant::now() + BODY_TIMEOUT);
    if headers.contains_key(FORWARDED_BY) {
        return read_up_to(body, headers, budget, BODY_MAX_BYTES, deadline).await;
    }
    // A retry would not help with a body that is larger than all memory for requests.
    let memory_bytes = app.config.limits.requests_max_bytes / (COPIES as u64 + 1);
    let max_bytes = app.config.limits.body_max_bytes.min(memory_bytes);
    match read_up_to(body, headers, budget, max_bytes, deadline).await {
        Err(error) if error.code() == ErrorCode::BodyTooLarge => {
            Err(over_limit_error(app, max_bytes))
        }
        result => result,
    }
}

/// The text of a body that must be JSON.
///
/// # Errors
/// `bad_json` if it is not valid in its encoding.
pub(crate) fn json_text(body: &[u8]) -> Result<Cow<'_, str>, ApiError> {
    decode_text(body).map_err(|error| {
        ApiError::new(ErrorCode::BadJson, format!("the body is not JSON: {error}"))
    })
}

/// The error for a body that exceeds the configured limit. It names the options that set the limit.
fn over_limit_error(app: &App, max_bytes: u64) -> ApiError {
    let me = &app.node_info.name;
    let detail = format!(
        "the body is too large: {me} accepts at most {max_bytes} bytes (body_max_bytes, \
         or 4 % of memory_max_bytes); send less at a time, or raise the limit on all nodes"
    );
    ApiError::new(ErrorCode::BodyTooLarge, detail)
}

/// Refuses a body that is longer than `max_bytes`.
pub(crate) fn check_length(length: u64, max_bytes: u64) -> Result<(), ApiError> {
    if length > max_bytes {
        let detail = format!("the body is too large: at most {max_bytes} bytes are accepted");
        return Err(ApiError::new(ErrorCode::BodyTooLarge, detail));
    }
    Ok(())
}

/// The memory to charge for a body of this length.
pub(crate) const fn charged_bytes(length: usize) -> usize {
    if length > SMALL_BODY_BYTES {
        length.saturating_mul(COPIES)
    } else {
        0
    }
}

/// The value of `Content-Length`; 0 if there is none, or it is not a number.
pub(crate) fn content_length(headers: &HeaderMap) -> u64 {
    let length = headers
        .get(header::CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok());
    length.and_then(|length| length.parse().ok()).unwrap_or(0)
}

/// Reads a whole body of at most `max_bytes`. Its bytes are charged as they arrive, and until the
/// result is dropped.
///
/// # Errors
/// The body is too large, incomplete or not there by the deadline, or the tenant has no memory for
/// it.
pub(crate) fn read_up_to(
    body: Body,
    headers: &HeaderMap,
    budget: &Budget,
    max_bytes: u64,
    deadline: Instant,
) -> impl Future<Output = Result<Bytes, ApiError>> {
    read_chunks(body, headers, budget, max_bytes, move |_| deadline)
}

/// Like [`read_up_to`]. `deadline` gets the number of bytes so far, before each further chunk.
///
/// # Errors
/// Those of [`read_up_to`].
pub(crate) async fn read_chunks(
    mut body: Body,
    headers: &HeaderMap,
    budget: &Budget,
    max_bytes: u64,
    deadline: impl Fn(usize) -> Instant,
) -> Result<Bytes, ApiError> {
    check_length(content_length(headers), max_bytes)?;
    let mut permit = budget.acquire(0)?;
    // `collect` would keep every chunk until the end, and a one-byte chunk takes 40 bytes.
    let mut joined = BytesMut::new();
    while let Some(data) = next_chunk(&mut body, headers, deadline(joined.len())).await? {
        let length = joined.len().saturating_add(data.len());
        check_length(length as u64, max_bytes)?;
        permit.resize(charged_bytes(length))?;
        if joined.is_empty() && body.is_end_stream() {
            return Ok(permit.attach(data));
        }
        joined.extend_from_slice(&data);
    }
    Ok(permit.attach(joined.freeze()))
}

/// The error for a forwarded request whose body is late.
pub(crate) fn slow_link_error() -> ApiError {
    let detail = "the request did not reach the leader in time: the link between the nodes is \
                  slow; use a longer timeout=, or send it to the leader";
    ApiError::new(ErrorCode::Overloaded, detail)
}

async fn next_chunk(
    body: &mut Body,
    headers: &HeaderMap,
    deadline: Instant,
) -> Result<Option<Bytes>, ApiError> {
    match tokio::time::timeout_at(deadline, body.frame()).await {
        Ok(None) => Ok(None),
        // Trailers count as an empty chunk.
        Ok(Some(Ok(frame))) => Ok(Some(frame.into_data().unwrap_or_default())),
        Ok(Some(Err(error))) => {
            let detail = format!("the body is incomplete ({error}); send the request again");
            Err(ApiError::new(ErrorCode::BadRequest, detail))
        }
        // The forwarding node had the whole body, so the client is not to blame.
        Err(_) if headers.contains_key(FORWARDED_BY) => Err(slow_link_error()),
        Err(_) => {
            let detail = "the body did not arrive in time: it must arrive within 10 s and within \
                          timeout=; use a faster connection or send less at a time";
            Err(ApiError::new(ErrorCode::BodyTimeout, detail))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::{StreamExt as _, stream};

    use super::*;

    #[tokio::test]
    async fn chunks_are_freed_while_reading() {
        let byte: Arc<[u8]> = Arc::new([7]);
        let chunks = stream::iter(0..100_000).map(move |_| {
            assert_eq!(
                Arc::strong_count(&byte),
                1,
                "an earlier chunk is still allocated"
            );
            Ok::<_, std::io::Error>(Bytes::from_owner(byte.clone()))
        });
        let deadline = Instant::now() + 10 * BODY_TIMEOUT;
        let body = Body::from_stream(chunks);
        let whole = read_up_to(
            body,
            &HeaderMap::new(),
            &Budget::default(),
            1 << 20,
            deadline,
        )
        .await;
        assert_eq!(whole.ok(), Some(vec![7; 100_000].into()));
    }
}
