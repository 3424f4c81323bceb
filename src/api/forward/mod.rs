//! Sends HTTP requests to other nodes, for what only the leader knows: the deadlines of leases, the
//! clocks and the progress of the members. Writes go as `proposals`, and reads of keys stay here.

pub(crate) mod proposals;
pub(crate) mod route;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bitacora_admission::{Budget, Exhausted, Permit};
use bitacora_peer::{HttpRequest, HttpResponse, PeerError};
use bitacora_telemetry::{Span, TraceContext};
use bitacora_types::{RaftId, whole_ms};
use bytes::Bytes;
use futures_util::TryFutureExt;
use percent_encoding::percent_decode_str;
use tokio::time::Instant;

use self::route::{Retry, Routing};
use crate::api::app::App;
use crate::api::common::error::{ApiError, SendError};
use crate::api::common::headers::{
    ADDRESSEE, ERROR_CODE, FORWARDED_BY, FORWARDED_FOR, GRPC_DETAILS, GRPC_MESSAGE, GRPC_STATUS,
    MESSAGE, TRACEPARENT, WRITE_AGE_HEADER,
};
use crate::store::{ErrorCode, FirstAttempt, Member, Role, StoreError, WriteOutcome};

/// The leader gets a tenth less time than is left, so that its response can arrive in time. These
/// are the limits of that margin.
const RESPONSE_MARGIN_MIN: Duration = Duration::from_millis(10);
const RESPONSE_MARGIN_MAX: Duration = Duration::from_millis(250);
/// The memory of a connection to the leader.
const CONNECTION_BYTES: usize = 32 << 10;
/// What to do after an administrative request whose response was lost.
const LOST_CHANGE_ADVICE: &str =
    "Look at GET /v1/cluster or GET /v1/tokens to see whether the change was made";

/// Headers of a client's request that the leader needs.
const FORWARDED_REQUEST_HEADERS: [HeaderName; 4] = [
    header::ACCEPT,
    header::AUTHORIZATION,
    header::CONTENT_TYPE,
    MESSAGE,
];

/// Headers of the leader's response that the client needs, besides those of bitacora.
const FORWARDED_RESPONSE_HEADERS: [HeaderName; 5] = [
    GRPC_STATUS,
    GRPC_MESSAGE,
    GRPC_DETAILS,
    header::CONTENT_TYPE,
    header::RETRY_AFTER,
];

/// A request that may have to go to the leader.
pub(crate) struct Request<'a> {
    pub method: &'a Method,
    pub uri: Uri,
    pub headers: &'a HeaderMap,
    pub body: Bytes,
    pub trace: Option<TraceContext>,
    /// The deadline of the client.
    pub deadline: Instant,
    /// If false, a node that does not lead redirects the client.
    pub may_forward: bool,
    /// Whether the leader may get this request twice without harm, although it is no read.
    pub is_idempotent: bool,
    /// Of the write that this request asks about.
    pub first_attempt: Option<FirstAttempt>,
    pub budget: Budget,
}

impl Request<'_> {
    fn routing(&self) -> Routing<'_> {
        let retry = if self.method.is_safe() {
            Retry::Idempotent
        } else if self.is_idempotent {
            Retry::IdempotentWrite
        } else {
            Retry::Never(LOST_CHANGE_ADVICE)
        };
        Routing {
            deadline: self.deadline,
            budget: &self.budget,
            redirect: (!self.may_forward).then_some(&self.uri),
            is_forwarded: self.headers.contains_key(FORWARDED_BY),
            retry,
            bytes: self.body.len(),
        }
    }
}

/// The result of a request that only a leader can serve.
pub(crate) enum Served<T> {
    /// This node leads, and has served the request.
    Local(T),
    /// The leader's response to the forwarded request.
    Forwarded(Response),
}

impl<T> Served<T> {
    /// Converts the result of this node.
    ///
    /// # Errors
    /// Those of `convert`.
    pub(crate) fn try_map<U>(
        self,
        convert: impl FnOnce(T) -> Result<U, ApiError>,
    ) -> Result<Served<U>, ApiError> {
        match self {
            Self::Local(own) => convert(own).map(Served::Local),
            Self::Forwarded(response) => Ok(Served::Forwarded(response)),
        }
    }
}

/// Serves a request on this node if it leads, otherwise forwards it to the leader.
///
/// # Errors
/// Those of [`route::run_on_leader`]. An error response of the leader is usually no error here, but
/// [`Served::Forwarded`].
pub(crate) async fn serve_or_forward<T, F>(
    app: &App,
    request: &Request<'_>,
    serve: impl Fn() -> F,
) -> Result<Served<T>, ApiError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let serve = || serve().map_ok(Served::Local);
    let send = |leader| send(app, leader, request).map_ok(Served::Forwarded);
    route::run_on_leader(app, &request.routing(), serve, send).await
}

/// Forwards a request if another node leads. Otherwise this node must serve it.
///
/// # Errors
/// Those of [`serve_or_forward`].
pub(crate) async fn forward_unless_leader(
    app: &App,
    request: &Request<'_>,
) -> Result<Served<()>, ApiError> {
    serve_or_forward(app, request, || std::future::ready(Ok(()))).await
}

/// The leader's response to a `GET` about the cluster. `None` if this node leads or the leader does
/// not respond; the caller then uses this node's own view.
pub(crate) async fn get_from_leader(app: &App, request: Request<'_>) -> Option<Response> {
    if app.store.status().role == Role::Leader {
        return None;
    }
    let request = Request {
        method: &Method::GET,
        trace: None,
        ..request
    };
    match forward_unless_leader(app, &request).await {
        Ok(Served::Forwarded(response)) if response.status().is_success() => Some(response),
        // The view of this node is more useful to the client than an error.
        Ok(_) | Err(_) => None,
    }
}

/// Sends a request to one member on behalf of this node, which has authorized its client. Faults
/// must be visible and healable from any node, so the request bypasses injected faults and has no
/// token: a partitioned member could not check it.
///
/// # Errors
/// The member cannot be reached, or its response is lost or late.
pub(crate) async fn send_to_member(
    app: &App,
    member: &Member,
    method: Method,
    path: &str,
    body: Bytes,
    timeout: Duration,
) -> Result<HttpResponse, PeerError> {
    let addressee = HeaderValue::from_str(&addressee(app, member.node));
    let headers = addressee
        .into_iter()
        .map(|value| (ADDRESSEE, value))
        .collect();
    let request = HttpRequest {
        method,
        path_and_query: path.to_owned(),
        headers,
        body,
    };
    app.proxy
        .send_bypassing_faults(&member.url, request, timeout)
        .await
}

/// Names a member so that no node of another cluster can take itself for it.
pub(super) fn addressee(app: &App, node: RaftId) -> String {
    format!("{}/{}", app.store.identity().cluster, node.get())
}

/// Refuses a request that was forwarded to another node or another cluster. Otherwise the client
/// could get the data of another cluster.
///
/// # Errors
/// `wrong_node` if the request names another addressee.
pub(crate) fn check_addressee(app: &App, intended: &[u8]) -> Result<(), ApiError> {
    let me = addressee(app, app.store.identity().node);
    if intended == me.as_bytes() {
        return Ok(());
    }
    let detail = format!(
        "this node is {me} (cluster/raft id), but the request was forwarded to another node; send \
         it again"
    );
    Err(ApiError::new(ErrorCode::WrongNode, detail).with_outcome(WriteOutcome::NotApplied))
}

/// The time that the leader gets for a request with this deadline.
pub(super) fn leader_timeout(deadline: Instant) -> Duration {
    let remaining = deadline.saturating_duration_since(Instant::now());
    let margin = (remaining / 10).clamp(RESPONSE_MARGIN_MIN, RESPONSE_MARGIN_MAX);
    remaining
        .saturating_sub(margin)
        .max(Duration::from_millis(1))
}

/// The trace context for the leader. If this node does not record the request, that of the client.
pub(super) fn traceparent(client: Option<TraceContext>) -> Option<String> {
    Span::current()
        .context()
        .or(client)
        .map(TraceContext::header)
}

/// Charges a connection between this node and another one, for a request in flight. One that shares
/// a stream pays too: while it waits, it can make later requests open another stream.
///
/// # Errors
/// The tenant has no socket or memory for it.
pub(crate) fn charge_connection(budget: &Budget) -> Result<[Permit; 2], Exhausted> {
    Ok([budget.acquire_socket()?, budget.acquire(CONNECTION_BYTES)?])
}

/// Charges a connection to each other member, for a request that calls them all. Otherwise many
/// such requests would use up the open files, and the log would fail.
///
/// # Errors
/// Those of [`charge_connection`].
pub(crate) fn charge_member_connections(
    app: &App,
    budget: &Budget,
) -> Result<Vec<[Permit; 2]>, Exhausted> {
    let others = app.store.status().members.len().saturating_sub(1);
    (0..others).map(|_| charge_connection(budget)).collect()
}

/// Sends a request to the leader on behalf of the tenant of `budget`. The leader admits it as one
/// of that tenant.
///
/// # Errors
/// The tenant has no socket or memory for the connection, no response arrives, or the other node
/// does not lead.
async fn send_as_tenant(
    app: &App,
    leader: &Member,
    mut request: HttpRequest,
    budget: &Budget,
    deadline: Instant,
) -> Result<HttpResponse, SendError> {
    let _permits = charge_connection(budget)?;
    add_forwarding_headers(app, leader, budget, &mut request.headers);
    let timeout = deadline.saturating_duration_since(Instant::now());
    let response = app
        .proxy
        .send(&leader.url, request, timeout)
        .await
        .map_err(SendError::Peer)?;
    check_served(&response)?;
    Ok(response)
}

/// Tells the leader which node forwards a request, to whom, and for which tenant.
fn add_forwarding_headers(app: &App, leader: &Member, budget: &Budget, headers: &mut HeaderMap) {
    if let Ok(addressee) = HeaderValue::try_from(addressee(app, leader.node)) {
        headers.insert(ADDRESSEE, addressee);
    }
    if let Ok(tenant) = HeaderValue::try_from(budget.tenant().to_string()) {
        headers.insert(FORWARDED_FOR, tenant);
    }
    headers.insert(FORWARDED_BY, app.node_info.name_header.clone());
}

/// Fails if a response says that its node does not lead.
fn check_served(response: &HttpResponse) -> Result<(), ApiError> {
    let code = response
        .headers
        .get(ERROR_CODE)
        .and_then(|code| code.to_str().ok());
    match code.and_then(ErrorCode::from_name) {
        Some(code) if route::is_not_leader(code) => {
            let error = ApiError::from_problem_json(&response.body);
            Err(error.unwrap_or_else(|| StoreError::NoLeader.into()))
        }
        _ => Ok(()),
    }
}

#[tracing::instrument(
    name = "forward",
    skip_all,
    fields(
        otel.kind = "client",
        http.request.method = %request.method,
        server.address = %leader.url,
    )
)]
async fn send(
    app: &App,
    leader: Arc<Member>,
    request: &Request<'_>,
) -> Result<Response, SendError> {
    let mut headers = HeaderMap::new();
    for name in FORWARDED_REQUEST_HEADERS {
        for value in request.headers.get_all(&name) {
            headers.append(name.clone(), value.clone());
        }
    }
    if let Some(Ok(trace)) = traceparent(request.trace).map(HeaderValue::try_from) {
        headers.insert(TRACEPARENT, trace);
    }
    if let Some(attempt) = request.first_attempt {
        let age = attempt.age_at(app.store.monotonic_now());
        headers.insert(WRITE_AGE_HEADER, whole_ms(age).into());
    }
    let forwarded = HttpRequest {
        method: request.method.clone(),
        path_and_query: with_timeout(&request.uri, leader_timeout(request.deadline)),
        headers,
        body: request.body.clone(),
    };
    let sent = send_as_tenant(app, &leader, forwarded, &request.budget, request.deadline).await;
    let response = sent.inspect_err(SendError::annotate_span)?;
    Span::current().set_attribute("http.response.status_code", u64::from(response.status));
    Ok(relay_response(response))
}

/// The path and query, with the time that is left as `timeout=`.
fn with_timeout(uri: &Uri, remaining: Duration) -> String {
    let pairs = uri.query().unwrap_or_default().split('&');
    let is_timeout = |pair: &str| {
        let name = pair.split('=').next().unwrap_or_default();
        percent_decode_str(name).eq(*b"timeout")
    };
    let others = pairs.filter(|pair| !pair.is_empty() && !is_timeout(pair));
    let timeout = format!("timeout={}ms", remaining.as_millis().max(1));
    let query: Vec<&str> = others.chain([timeout.as_str()]).collect();
    format!("{}?{}", uri.path(), query.join("&"))
}

/// The response of another node, for the client.
pub(crate) fn relay_response(upstream: HttpResponse) -> Response {
    let status = StatusCode::from_u16(upstream.status).unwrap_or(StatusCode::BAD_GATEWAY);
    // Bytes alone would get a content type, also if there is no body.
    let mut response = (status, Body::from(upstream.body)).into_response();
    for (name, value) in &upstream.headers {
        let is_relayed =
            name.as_str().starts_with("bitacora-") || FORWARDED_RESPONSE_HEADERS.contains(name);
        if is_relayed {
            response.headers_mut().insert(name.clone(), value.clone());
        }
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_request_carries_remaining_timeout() {
        let rewrite = |uri: &str| with_timeout(&uri.parse().unwrap(), Duration::from_millis(150));
        assert_eq!(rewrite("/write"), "/write?timeout=150ms");
        assert_eq!(
            rewrite("/write?timeout=2s&acks=all"),
            "/write?acks=all&timeout=150ms"
        );
        assert_eq!(rewrite("/write?%74imeout=2s"), "/write?timeout=150ms");
        assert_eq!(
            with_timeout(&"/w".parse().unwrap(), Duration::ZERO),
            "/w?timeout=1ms"
        );
    }
}
