//! Receives messages of other nodes, as HTTP requests or on a stream.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderMap;
use bitacora_admission::{Admission, Budget, Class};
use bitacora_peer::inbox::Inbox;
use bitacora_peer::stream::IncomingBody;
use bitacora_peer::{MESSAGE_MAX_BYTES, Message, Refusal, RefusalReason, Rpc};
use bitacora_telemetry::metrics::RefusedReason;
use bitacora_telemetry::{Metrics, TraceContext};
use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::app::auth_policy::ConnectionTrust;
use crate::api::common::error::ApiError;
use crate::api::service::body;
use crate::store::ErrorCode;

/// Maximum time without a further byte of an HTTP request. A stream has a limit of its own.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Only a message with a single, very large entry is larger than this.
const LARGE_MESSAGE_BYTES: u64 = 4 << 20;
/// The memory of a message on a stream, besides its body.
const HANDLER_BYTES: u64 = 4 << 10;

/// What is needed to receive messages.
#[derive(Clone, Copy)]
pub(crate) struct PeerContext<'a> {
    /// Handles the messages.
    pub(crate) inbox: &'a Inbox,
    /// Counts refused messages.
    pub(crate) metrics: &'a Metrics,
    /// Whether the sender may act as a node.
    pub(crate) is_node: bool,
    /// Limits the large messages that are read at a time; without it, they are refused.
    pub(crate) admission: Option<&'a Admission>,
}

impl App {
    /// What a member of a cluster needs to receive messages.
    pub(crate) fn peer_context(&self, trust: Option<ConnectionTrust>) -> PeerContext<'_> {
        let admission = Some(&self.admission);
        PeerContext {
            inbox: &self.inbox,
            metrics: &self.metrics,
            is_node: self.auth.may_act_as_node(trust),
            admission,
        }
    }
}

/// Handles a message. A refused message changes nothing.
pub(crate) async fn handle_message(
    peer_context: PeerContext<'_>,
    rpc: Rpc,
    request: Request,
) -> Result<Bytes, ApiError> {
    let (parts, incoming) = request.into_parts();
    require_node(peer_context)?;
    let headers = &parts.headers;
    // Each chunk that arrives counts as progress, and extends the deadline.
    let deadline = |received_bytes| {
        if received_bytes > 0 {
            peer_context.inbox.record_progress(rpc);
        }
        Instant::now() + STALL_TIMEOUT
    };
    // A large message needs a permit while it arrives. Without one, the smaller limit applies, also
    // to a message that does not declare its length.
    let permit = match peer_context.admission {
        Some(admission) if body::content_length(headers) > LARGE_MESSAGE_BYTES => Some(
            admission
                .acquire_bulk_transfer(Class::Critical, deadline(0))
                .await?,
        ),
        _ => None,
    };
    let max_bytes = if permit.is_some() {
        MESSAGE_MAX_BYTES
    } else {
        LARGE_MESSAGE_BYTES
    };
    let envelope =
        body::read_chunks(incoming, headers, &Budget::default(), max_bytes, deadline).await?;
    drop(permit);

    let response = peer_context
        .inbox
        .receive(Message::new(rpc, envelope))
        .await;
    response.map_err(|refusal| count_refusal(peer_context.metrics, refusal))
}

/// Checks that a node of this release sends the request that opens a stream.
pub(crate) async fn check_stream_version(
    peer_context: PeerContext<'_>,
    headers: &HeaderMap,
    incoming: Body,
) -> Result<(), ApiError> {
    require_node(peer_context)?;
    // An older release sends a whole message here, and must learn why it is refused.
    let deadline = Instant::now() + STALL_TIMEOUT;
    let version = body::read_up_to(
        incoming,
        headers,
        &Budget::default(),
        LARGE_MESSAGE_BYTES,
        deadline,
    )
    .await?;
    let checked = peer_context.inbox.check_stream_version(&version);
    checked.map_err(|refusal| count_refusal(peer_context.metrics, refusal))
}

/// The bytes that the messages of one stream may hold. A larger message takes all of them.
pub(crate) fn stream_memory() -> Semaphore {
    Semaphore::new(usize::try_from(LARGE_MESSAGE_BYTES).unwrap_or(Semaphore::MAX_PERMITS))
}

/// Admits a message that begins on a stream, and returns its handler. `head` is its `traceparent`.
pub(crate) async fn admit_streamed<'a>(
    app: &'a App,
    rpc: Rpc,
    stream_memory: &'a Semaphore,
    head: &[u8],
    body: IncomingBody,
) -> Result<impl Future<Output = Result<Bytes, ApiError>> + use<'a>, ApiError> {
    let length = body.length() as u64;
    body::check_length(length, MESSAGE_MAX_BYTES)?;
    let charged_bytes = (length + HANDLER_BYTES).min(LARGE_MESSAGE_BYTES);
    let memory = stream_memory
        .try_acquire_many(u32::try_from(charged_bytes).unwrap_or(u32::MAX))
        .map_err(|_| {
            ApiError::new(
                ErrorCode::NotReady,
                "earlier messages are still being handled",
            )
        })?;
    let bulk_permit = if length > LARGE_MESSAGE_BYTES {
        let deadline = Instant::now() + STALL_TIMEOUT;
        Some(
            app.admission
                .acquire_bulk_transfer(Class::Critical, deadline)
                .await?,
        )
    } else {
        None
    };
    let trace = str::from_utf8(head).ok().and_then(TraceContext::parse);

    Ok(async move {
        let _memory = memory;
        let body = body.read().await.ok_or_else(stream_closed_error)?;
        drop(bulk_permit);
        let response = app.inbox.receive(Message { rpc, body, trace }).await;
        response.map_err(|refusal| count_refusal(&app.metrics, refusal))
    })
}

/// The error for a request whose body had not arrived when its stream began to close.
pub(super) fn stream_closed_error() -> ApiError {
    let detail = "the stream was closed before the whole message had arrived";
    ApiError::new(ErrorCode::NotReady, detail)
}

/// Refuses a request that does not come from a node of this cluster.
fn require_node(peer_context: PeerContext<'_>) -> Result<(), ApiError> {
    if peer_context.is_node {
        return Ok(());
    }
    let detail = "only nodes of this cluster use this route, with the cluster secret";
    Err(ApiError::new(ErrorCode::RouteNotFound, detail))
}

/// Counts a refusal, and converts it.
pub(crate) fn count_refusal(metrics: &Metrics, refusal: Refusal) -> ApiError {
    let reason = match refusal.reason {
        RefusalReason::Malformed => Some(RefusedReason::Malformed),
        RefusalReason::WrongCluster => Some(RefusedReason::WrongCluster),
        RefusalReason::WrongNode => Some(RefusedReason::WrongNode),
        RefusalReason::NotReady => None,
    };
    if let Some(reason) = reason {
        metrics.api.peer_messages_refused.increment(reason);
    }
    refusal.into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::http::header;
    use bitacora_peer::{BoxFuture, Handler};
    use bitacora_types::RaftId;
    use futures_util::stream;

    use super::*;

    /// Responds with the length of the message.
    struct LengthHandler;

    impl Handler for LengthHandler {
        fn handle(&self, _: RaftId, _: Message) -> BoxFuture<Result<Bytes, Refusal>> {
            Box::pin(std::future::ready(Ok(Bytes::new())))
        }

        fn handle_control(&self, body: Bytes) -> BoxFuture<Result<Bytes, Refusal>> {
            Box::pin(std::future::ready(Ok(Bytes::from(body.len().to_string()))))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn large_message_timeout_allows_for_slow_network() {
        const PARTS: usize = 40;
        let inbox = Inbox::new(None, Arc::new(LengthHandler));
        let metrics = Metrics::new();
        let capacity = bitacora_admission::Capacity {
            memory_bytes: 0,
            sockets: 0,
        };
        let memory = bitacora_admission::ProcessMemory::new(0, || None);
        let admission = Admission::new(
            capacity,
            memory,
            Arc::default(),
            bitacora_tasks::Tasks::new(),
        );
        let inbox = &inbox;
        let metrics = &metrics;
        let part = |at| async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            (at < PARTS).then(|| {
                (
                    Ok::<_, std::io::Error>(Bytes::from(vec![0; 1 << 20])),
                    at + 1,
                )
            })
        };
        let request = || {
            let request = Request::post("/").header(header::CONTENT_LENGTH, PARTS << 20);
            request
                .body(Body::from_stream(stream::unfold(0, part)))
                .unwrap()
        };
        let peer_context = |admission| PeerContext {
            inbox,
            metrics,
            is_node: true,
            admission,
        };
        let response =
            handle_message(peer_context(Some(&admission)), Rpc::Control, request()).await;
        assert_eq!(response.unwrap(), (PARTS << 20).to_string());
        assert!(
            handle_message(peer_context(None), Rpc::Control, request())
                .await
                .is_err()
        );
    }
}
