//! `GET /v1/backup`: the state of this node at one index, as a file.
//!
//! Unless the client asks for `consistency=stale`, the backup has everything that was acknowledged
//! before the request.
//!
//! A separate thread encodes the backup, one or two chunks ahead of the client. If the client reads
//! nothing, `serve` closes the connection (SV4), which ends the thread too. If the client reads too
//! slowly, the backup is aborted (`send_timeout`), so that the client does not block other backups.
//! It is also aborted if the values that only it keeps in memory exceed the budget of its request.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderValue, header, request::Parts};
use axum::response::{IntoResponse, Response};
use bitacora_admission::{Class, Permit};
use bitacora_types::Index;
use bytes::Bytes;
use futures_util::stream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::budget::request_budget;
use crate::api::common::error::ApiError;
use crate::api::common::names::INDEX;
use crate::api::common::params::{self, Param, Params};
use crate::api::common::read;
use crate::store::{Consistency, ErrorCode, RetainedValues};

/// How often the memory of a backup is charged while its client reads nothing.
const CHARGE_INTERVAL: Duration = Duration::from_millis(100);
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
    let access = Access::from_extensions(&app, &head.extensions);
    if consistency != Consistency::Stale {
        read::barrier(&app, &access, Consistency::Linearizable, deadline).await?;
    }
    let memory = request_budget(&head.extensions).acquire(0)?;
    let backup = app.store.backup()?;
    let (length, head) = (backup.encoded_len(), backup.header.clone());
    let (sender, receiver) = mpsc::channel::<Bytes>(BUFFERED_CHUNKS);
    let deadline = Instant::now() + send_timeout(length);
    let mut sender = ChunkSender {
        retained: RetainedValues::new(app.store.clone(), Index::new(head.index)),
        memory,
        sender,
        deadline,
    };
    // Nothing awaits the thread: its result is the body of the response.
    drop(app.tasks.spawn_blocking("backup", move || {
        let (_permit, runtime) = (permit, Handle::current());
        backup.chunks().try_for_each(|chunk| runtime.block_on(sender.send(chunk)))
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

/// Passes the chunks of a backup to its response.
struct ChunkSender {
    retained: RetainedValues,
    memory: Permit,
    sender: mpsc::Sender<Bytes>,
    deadline: Instant,
}

impl ChunkSender {
    /// `None` if the client has disconnected or reads too slowly.
    async fn send(&mut self, chunk: Bytes) -> Option<()> {
        while Instant::now() < self.deadline {
            let bytes = usize::try_from(self.retained.bytes()).unwrap_or(usize::MAX);
            if self.memory.resize(bytes).is_err() {
                tracing::warn!(
                    event = "backup_aborted",
                    retained_bytes = bytes,
                    "writes have replaced too many values while a backup was sent; read it faster, \
                     or give the node more memory"
                );
                return None;
            }
            if let Ok(slot) = timeout(CHARGE_INTERVAL, self.sender.reserve()).await {
                return slot.ok().map(|slot| slot.send(chunk));
            }
        }
        None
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
