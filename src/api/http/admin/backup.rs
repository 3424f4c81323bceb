//! `GET /v1/backup`: the state of this node at one index, as a file.
//!
//! Unless the client asks for `consistency=stale`, the backup has everything that was acknowledged
//! before the request: a follower sends a cheap read to the leader and waits until it has applied
//! the index of the response.
//!
//! A separate thread encodes the backup, one or two chunks ahead of the client. If the client reads
//! nothing, `serve` closes the connection (SV4), which ends the thread too. If the client reads too
//! slowly, the backup is aborted (`send_timeout`), so that the client does not block other backups.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderValue, Method, StatusCode, header, request::Parts};
use axum::response::{IntoResponse, Response};
use bitacora_admission::Class;
use bitacora_types::Index;
use bytes::Bytes;
use futures_util::stream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::api::App;
use crate::api::common::error::ApiError;
use crate::api::common::forward::{self, Served};
use crate::api::common::names::INDEX;
use crate::api::common::params::{self, Param, Params};
use crate::api::common::request_trace::trace_context;
use crate::store::{Consistency, ErrorCode, StoreError};

/// A cheap read. Only the index of its response is needed.
const INDEX_PROBE_PATH: &str = "/v1/kv?prefix=%00&limit=1&keys_only=true";
/// Pause before a retry when the leader has returned 503.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time to send a backup, in addition to the time for its length.
const SEND_TIMEOUT_BASE: Duration = Duration::from_mins(1);
/// The lowest average speed at which a client may read.
const RATE_MIN_BYTES_PER_S: u64 = 64 << 10;
/// Chunks that are buffered for the client.
const BUFFERED_CHUNKS: usize = 2;
/// Parameters of `GET /v1/backup`.
pub(crate) const BACKUP_PARAMS: &[Param] = &[params::CONSISTENCY, params::TIMEOUT];

/// `GET /v1/backup`.
pub(crate) async fn backup(State(app): State<App>, head: Parts) -> Result<Response, ApiError> {
    let mut params = Params::parse(&head.uri)?;
    let consistency = params.consistency()?;
    let deadline = Instant::now() + params.timeout(app.config.limits.request_timeout)?;
    params.refuse_unknown(BACKUP_PARAMS)?;
    // Each backup may keep an old version of the state in memory.
    let permit = app.admission.acquire_bulk_transfer(Class::LongLived, Instant::now()).await;
    let permit = permit.map_err(|_| {
        let detail =
            "this node is already sending two backups; ask another node, or try again later";
        ApiError::new(ErrorCode::Overloaded, detail).with_retry_after(Duration::from_secs(5))
    })?;
    if consistency != Consistency::Stale
        && let Some(refused) = catch_up(&app, &head, deadline).await?
    {
        return Ok(refused);
    }
    let backup = app.store.backup()?;
    let (length, head) = (backup.encoded_len(), backup.header.clone());
    let (sender, receiver) = mpsc::channel::<Bytes>(BUFFERED_CHUNKS);
    let deadline = Instant::now() + send_timeout(length);
    // Nothing awaits the thread: its result is the body of the response.
    drop(app.tasks.spawn_blocking("backup", move || {
        let _permit = permit;
        let runtime = Handle::current();
        for chunk in backup.chunks() {
            let send = tokio::time::timeout_at(deadline, sender.send(chunk));
            // The client has disconnected or reads too slowly.
            if !matches!(runtime.block_on(send), Ok(Ok(()))) {
                return;
            }
        }
    }));
    let chunks = stream::unfold(receiver, |mut receiver| async move {
        let chunk = receiver.recv().await?;
        Some((Ok::<_, Infallible>(chunk), receiver))
    });
    let mut response = Body::from_stream(chunks).into_response();
    let headers = response.headers_mut();
    let media = HeaderValue::from_static("application/octet-stream");
    headers.insert(header::CONTENT_TYPE, media);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Lets the client notice that a file is incomplete.
    headers.insert(header::CONTENT_LENGTH, length.into());
    headers.insert(INDEX, head.index.into());
    let current = HeaderValue::from_static(if head.current { "true" } else { "false" });
    headers.insert("bitacora-current", current);
    let name = format!("attachment; filename=\"{}-{}.bitacora\"", head.node, head.index);
    if let Ok(name) = HeaderValue::from_str(&name) {
        headers.insert(header::CONTENT_DISPOSITION, name);
    }
    Ok(response)
}

/// Maximum time to send a backup of `length` bytes.
fn send_timeout(length: u64) -> Duration {
    SEND_TIMEOUT_BASE.saturating_add(Duration::from_secs(length / RATE_MIN_BYTES_PER_S))
}

/// Waits until this node has applied everything that was acknowledged before the call. Returns the
/// leader's response if the leader refused the read.
async fn catch_up(
    app: &App,
    client: &Parts,
    deadline: Instant,
) -> Result<Option<Response>, ApiError> {
    let head = forward::internal_request_head(Method::GET, INDEX_PROBE_PATH, client);
    let probe = forward::Request::new(&head, Bytes::new(), deadline, true);
    let probe = forward::Request { trace: trace_context(client), ..probe };
    loop {
        let prepare = || app.store.read_barrier(Consistency::Linearizable, deadline);
        let response = match forward::serve_or_forward(app, &probe, prepare).await? {
            Served::Forwarded(response) => response,
            Served::Local(()) => return Ok(None),
        };
        if !response.status().is_success() {
            let is_transient = response.status() == StatusCode::SERVICE_UNAVAILABLE;
            if is_transient && Instant::now() + RETRY_DELAY < deadline {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            return Ok(Some(response));
        }
        let index =
            response.headers().get(INDEX).and_then(|index| index.to_str().ok()?.parse().ok());
        let Some(index) = index.map(Index::new) else {
            let why = format!("the leader's response has no index, status {}", response.status());
            return Err(StoreError::ReadTimeout { reason: why }.into());
        };
        let mut applied = app.store.watch_applied();
        let caught_up = applied.wait_for(|applied| *applied >= Some(index));
        // The inner error means that this node is shutting down.
        return match tokio::time::timeout_at(deadline, caught_up).await {
            Ok(Ok(_)) => Ok(None),
            Ok(Err(_)) => Err(StoreError::ShuttingDown.into()),
            Err(_) => {
                let why = format!("this node has not applied entry {index} yet");
                Err(StoreError::ReadTimeout { reason: why }.into())
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_may_take_a_minute_and_a_second_more_for_each_64_kib() {
        assert_eq!(send_timeout(100), Duration::from_mins(1));
        assert_eq!(send_timeout(64 << 20), Duration::from_secs(1084));
    }
}
