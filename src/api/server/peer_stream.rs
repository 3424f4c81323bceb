//! Accepts the streams of other nodes, and passes each of their requests to its handler.
//!
//! # Invariants
//! - Only a node opens a stream, and a stream ends when this node no longer trusts its key.
//! - The requests of a stream hold bounded memory: forwarded writes are charged to their tenants,
//!   and all others to a limit of the stream.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Once};

use axum::extract::Request;
use axum::http::{StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use bitacora_admission::Tenant;
use bitacora_peer::stream::{self, IncomingBody, Io, PROPOSE_PATH, Service};
use bitacora_peer::{Refusal, RefusalReason, Rpc};
use bitacora_telemetry::endpoints::{EndpointMetrics, RequestOrigin};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, ready};
use tokio::sync::Semaphore;

use super::request_meter::ResponseCounter;
use super::tenant::tenant;
use crate::api::app::App;
use crate::api::auth::caller::{Caller, ConnectionInfo};
use crate::api::common::error::{ApiError, panic_error};
use crate::api::http::admin::faults;
use crate::api::http::{peers, proposals};
use crate::store::ErrorCode;

/// What a stream carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamKind {
    Messages(Rpc),
    Proposals,
}

impl StreamKind {
    pub(super) const fn path(self) -> &'static str {
        match self {
            Self::Messages(rpc) => rpc.path(),
            Self::Proposals => PROPOSE_PATH,
        }
    }
}

/// An extension of the response that accepts a stream. The owner of the connection takes it out,
/// sends the response, and then calls [`Self::serve`].
#[derive(Clone)]
pub struct AcceptedStream {
    app: App,
    kind: StreamKind,
    connection: Arc<ConnectionInfo>,
    /// The tenant of the sender's own writes.
    sender: Tenant,
}

/// Handles the request that opens a stream.
pub(super) async fn accept(
    kind: StreamKind,
    request: Request,
    caller: Caller,
) -> Result<Response, ApiError> {
    let (head, body) = request.into_parts();
    let trust = caller.connection.trust;
    let checked =
        peers::check_stream_version(caller.app.peer_context(trust), &head.headers, body).await;
    match checked {
        Err(error) if kind == StreamKind::Messages(Rpc::Heartbeat) => {
            return Err(point_to_get_heartbeat(error));
        }
        checked => checked?,
    }
    let protocol = head.headers.get(header::UPGRADE);
    if head.version != Version::HTTP_11 || protocol.is_none_or(|name| name != stream::PROTOCOL) {
        let detail = format!(
            "a stream needs HTTP/1.1 and the header Upgrade: {}; a proxy between nodes must pass \
             it on",
            stream::PROTOCOL
        );
        let refusal = Refusal::new(RefusalReason::Malformed, detail);
        return Err(peers::count_refusal(&caller.app.metrics, refusal));
    }

    let headers = [
        (header::CONNECTION, "upgrade"),
        (header::UPGRADE, stream::PROTOCOL),
    ];
    let mut response = (StatusCode::SWITCHING_PROTOCOLS, headers).into_response();
    response.extensions_mut().insert(AcceptedStream {
        sender: tenant(&caller, &head.headers),
        app: caller.app,
        kind,
        connection: caller.connection,
    });
    Ok(response)
}

/// Heartbeats between nodes have the path of a node's status, so people send them by mistake. The
/// code stays, because nodes act on it.
fn point_to_get_heartbeat(error: ApiError) -> ApiError {
    let code = error.code();
    if !matches!(code, ErrorCode::RouteNotFound | ErrorCode::BadPeerMessage) {
        return error;
    }
    let detail = error.detail();
    ApiError::new(
        code,
        format!(
            "use GET /heartbeat for the status of this node. POST is for other nodes: {detail}"
        ),
    )
}

impl AcceptedStream {
    /// Serves the stream, as [`stream::serve`] does. Calls `on_accepted` when the first request has
    /// succeeded, which shows that the sender is a member.
    ///
    /// # Errors
    /// Those of [`stream::serve`].
    pub async fn serve(
        self,
        io: impl Io,
        closing: impl Future<Output = ()>,
        on_accepted: impl Fn() + Sync,
    ) -> io::Result<()> {
        let service = StreamService {
            stream: &self,
            metrics: self.app.endpoints.find("POST", self.kind.path()),
            memory: peers::stream_memory(),
            on_accepted,
            accepted: Once::new(),
        };
        stream::serve(io, &service, closing).await
    }
}

struct StreamService<'a, F> {
    stream: &'a AcceptedStream,
    metrics: &'a EndpointMetrics,
    memory: Semaphore,
    on_accepted: F,
    accepted: Once,
}

impl<F: Fn() + Sync> StreamService<'_, F> {
    /// Runs a handler, and counts it as an HTTP request.
    async fn respond(
        &self,
        handling: Result<impl Future<Output = Result<Bytes, ApiError>>, ApiError>,
    ) -> stream::Response {
        let app = &self.stream.app;
        let _in_flight = app.metrics.api.http_in_flight.increment_scoped();
        let counter = ResponseCounter::new(self.metrics, RequestOrigin::Internal);
        faults::pause_if_injected(app);

        let handled = AssertUnwindSafe(async { handling?.await }).catch_unwind();
        // The panic hook has logged the panic.
        let response = match handled.await.unwrap_or_else(|_| Err(panic_error())) {
            Ok(body) => {
                self.accepted.call_once(&self.on_accepted);
                stream::Response::ok(body)
            }
            Err(error) => {
                let route = self.stream.kind.path();
                let code = error.code();
                tracing::debug!(
                    event = "request_failed",
                    route,
                    code = code.as_str(),
                    "a request failed"
                );
                stream::Response {
                    status: code.status(),
                    body: error.with_default_outcome().to_problem_json().into(),
                }
            }
        };
        counter.count(response.status);
        response
    }
}

impl<F: Fn() + Sync> Service for StreamService<'_, F> {
    fn is_trusted(&self) -> bool {
        self.stream
            .app
            .auth
            .may_act_as_node(self.stream.connection.trust)
    }

    async fn admit(&self, head: Bytes, body: IncomingBody) -> BoxFuture<'_, stream::Response> {
        let app = &self.stream.app;
        match self.stream.kind {
            StreamKind::Messages(rpc) => {
                let handling = peers::admit_streamed(app, rpc, &self.memory, &head, body).await;
                self.respond(handling).boxed()
            }
            // A probe of the link, which has arrived in full with its only frame.
            StreamKind::Proposals if head.is_empty() => {
                let status = StatusCode::NO_CONTENT.as_u16();
                self.metrics
                    .record_response(status, RequestOrigin::Internal);
                ready(stream::Response {
                    status,
                    body: Bytes::new(),
                })
                .boxed()
            }
            StreamKind::Proposals => {
                let account = self.stream.connection.account.as_ref();
                let handling = proposals::admit(app, &self.stream.sender, account, head, body);
                self.respond(handling).boxed()
            }
        }
    }

    fn record_progress(&self) {
        if let StreamKind::Messages(rpc) = self.stream.kind {
            self.stream.app.inbox.record_progress(rpc);
        }
    }
}
