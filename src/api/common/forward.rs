//! Finds the node that can serve a request: this node, or the leader, which gets it forwarded.
//!
//! A request waits for a leader until its deadline. It is sent again only if that is safe: it is a
//! read or a write with an `Idempotency-Key`, no node has received it, or the node that received it
//! reports that nothing happened.

use std::borrow::Cow;
use std::pin::pin;
use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bitacora_admission::{Budget, Tenant};
use bitacora_peer::{HttpRequest, HttpResponse, PeerError};
use bitacora_state::BYTES_PER_COST_UNIT;
use bitacora_telemetry::metrics::OkOrError;
use bitacora_telemetry::{Span, TraceContext};
use bitacora_types::{Index, NodeUrl, RaftId};
use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use tokio::time::Instant;

use super::auth::access::Access;
use super::budget::request_budget;
use super::error::ApiError;
use super::names::{
    ADDRESSEE, ERROR_CODE, FORWARDED_BY, FORWARDED_FOR, GRPC_DETAILS, GRPC_MESSAGE, GRPC_STATUS,
    IDEMPOTENCY_KEY_HEADER, INDEX, KEY_PATH_PREFIXES, PREFER, TRACEPARENT,
};
use super::request_trace::trace_context;
use crate::api::App;
use crate::store::{
    ErrorCode, Leadership, Member, Role, Route, StoreError, UNKNOWN_OUTCOME_ADVICE, WriteOutcome,
    is_definitive_status,
};

/// Pause before a retry when the leader could not be reached. It doubles each time, up to the
/// maximum: many clients may be waiting.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(320);
/// Pause before a request is routed again because leadership has changed.
const REROUTE_DELAY: Duration = Duration::from_millis(2);
/// Path prefix of the routes that change the members.
const MEMBERSHIP_PREFIX: &str = "/v1/cluster/";
/// The leader gets a tenth less time than is left, within these limits, so that its response can
/// arrive in time.
const RESPONSE_MARGIN: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(250)];

/// The work of a forwarded request, besides its body, and the memory of its connection.
const FORWARD_COST: u64 = 4;
const CONNECTION_BYTES: usize = 32 << 10;

/// Errors of a node that does not lead. The node has then changed nothing.
const NOT_LEADER_CODES: &[ErrorCode] = &[
    ErrorCode::NoLeader,
    ErrorCode::NotLeader,
    ErrorCode::NotReady,
    ErrorCode::ShuttingDown,
    ErrorCode::WrongNode,
];
/// Errors of a leader that does not know a route of this node: it runs an older release.
const UNKNOWN_ROUTE_CODES: &[ErrorCode] = &[ErrorCode::NoSuchRoute, ErrorCode::MethodNotAllowed];

/// Headers of a client's request that the leader needs.
const FORWARDED_REQUEST_HEADERS: [HeaderName; 7] = [
    IDEMPOTENCY_KEY_HEADER,
    header::ACCEPT,
    header::AUTHORIZATION,
    header::CONTENT_TYPE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    PREFER,
];

/// Headers of the leader's response that the client needs, besides those of bitacora.
const FORWARDED_RESPONSE_HEADERS: [HeaderName; 8] = [
    GRPC_STATUS,
    GRPC_MESSAGE,
    GRPC_DETAILS,
    header::CONTENT_TYPE,
    header::ETAG,
    header::RETRY_AFTER,
    header::VARY,
    HeaderName::from_static("preference-applied"),
];

/// The head of a request that this node makes itself to serve the request of a client, with the
/// client's token and budget.
pub(crate) fn internal_request_head(method: Method, uri: &str, client: &Parts) -> Parts {
    let (mut head, ()) = axum::http::Request::new(()).into_parts();
    (head.method, head.uri) = (method, uri.parse().unwrap_or_default());
    if let Some(token) = client.headers.get(header::AUTHORIZATION) {
        head.headers.insert(header::AUTHORIZATION, token.clone());
    }
    if let Some(access) = client.extensions.get::<Access>() {
        head.extensions.insert(access.clone());
    }
    head.extensions.insert(request_budget(&client.extensions));
    head
}

/// A request that may have to go to the leader.
pub(crate) struct Request<'a> {
    pub method: &'a Method,
    pub uri: &'a Uri,
    pub headers: &'a HeaderMap,
    pub body: Bytes,
    pub trace: Option<TraceContext>,
    /// The deadline of the client.
    pub deadline: Instant,
    /// `forward=`.
    pub may_forward: bool,
    /// Whether the leader may get this request twice without harm, although it is neither a read
    /// nor a write with an id.
    pub is_idempotent: bool,
    /// Whether it waits for a lock at the leader. Then it does not count as work in flight.
    pub is_lock_wait: bool,
    pub budget: Budget,
}

impl<'a> Request<'a> {
    pub(crate) fn new(head: &'a Parts, body: Bytes, deadline: Instant, may_forward: bool) -> Self {
        let Parts { method, uri, headers, .. } = head;
        let trace = trace_context(head);
        let (is_idempotent, is_lock_wait) = (false, false);
        Self {
            method,
            uri,
            headers,
            body,
            trace,
            deadline,
            may_forward,
            is_idempotent,
            is_lock_wait,
            budget: request_budget(&head.extensions),
        }
    }

    /// Whether the leader may get this request twice.
    fn may_retry(&self) -> bool {
        self.is_idempotent
            || self.method.is_safe()
            || self.headers.contains_key(IDEMPOTENCY_KEY_HEADER)
    }

    /// Whether it is a write that may be sent again.
    fn is_write_with_id(&self) -> bool {
        !self.method.is_safe() && self.headers.contains_key(IDEMPOTENCY_KEY_HEADER)
    }
}

/// The result of a request that only a leader can serve.
pub(crate) enum Served<T> {
    /// This node leads, and has served the request.
    Local(T),
    /// The leader's response to the forwarded request.
    Forwarded(Response),
}

/// Serves a request on this node if it leads, otherwise forwards it to the leader. If leadership
/// changes after routing and before anything happened, the request is routed again.
pub(crate) async fn serve_or_forward<T, F>(
    app: &App,
    request: &Request<'_>,
    serve: impl Fn() -> F,
) -> Result<Served<T>, ApiError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let mut response_lost = false;
    let served = retry_until_served(app, request, &mut response_lost, serve).await;
    served.map_err(|error| match error.write_outcome() {
        Some(WriteOutcome::Applied) => error,
        _ if response_lost && !is_definitive_status(error.code().status()) => {
            error.with_outcome(WriteOutcome::Unknown)
        }
        _ => error,
    })
}

async fn retry_until_served<T, F>(
    app: &App,
    request: &Request<'_>,
    response_lost: &mut bool,
    serve: impl Fn() -> F,
) -> Result<Served<T>, ApiError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    loop {
        if let Served::Forwarded(response) = route_write(app, request, response_lost).await? {
            return Ok(Served::Forwarded(response));
        }
        let done = serve().await;
        let is_in_time = || Instant::now() + RETRY_DELAY < request.deadline;
        match done {
            Err(StoreError::NotLeader) if is_in_time() => tokio::time::sleep(REROUTE_DELAY).await,
            Err(StoreError::NoQuorum) if is_in_time() => tokio::time::sleep(RETRY_DELAY).await,
            done => return Ok(Served::Local(done?)),
        }
    }
}

/// Decides which node serves the request. If another node leads, forwards the request. Otherwise
/// this node must serve it.
pub(crate) async fn forward_unless_leader(
    app: &App,
    request: &Request<'_>,
) -> Result<Served<()>, ApiError> {
    route_write(app, request, &mut false).await
}

/// Like `forward_unless_leader`. Sets `response_lost` if a leader may apply the write although its
/// response was lost.
async fn route_write(
    app: &App,
    request: &Request<'_>,
    response_lost: &mut bool,
) -> Result<Served<()>, ApiError> {
    check_addressee(app, request.headers)?;
    match app.store.try_route() {
        Some(Route::Local) => Ok(Served::Local(())),
        // Boxed: keeps this future, which a leader does not need, out of the size of every request.
        _ => Box::pin(wait_and_forward(app, request, response_lost)).await,
    }
}

/// Waits for a leader. If another node leads, forwards the request.
async fn wait_and_forward(
    app: &App,
    request: &Request<'_>,
    response_lost: &mut bool,
) -> Result<Served<()>, ApiError> {
    let mut wait = RETRY_DELAY;
    loop {
        let member = match app.store.route(request.deadline).await? {
            Route::Local => return Ok(Served::Local(())),
            Route::Forward(leader) => leader,
        };
        if !request.may_forward {
            return Err(redirect_error(&app.auth.client_url(&member.client_url), request.uri));
        }
        if request.headers.contains_key(FORWARDED_BY) {
            // The forwarding node has outdated information. Nothing happened, so it may route
            // again.
            return Err(StoreError::NoLeader.into());
        }
        let leadership = app.store.leadership();
        let sent = send_with_permit(app, &member, &leadership, request, response_lost).await?;
        let Some(sent) = sent else { continue };
        let is_served =
            sent.as_ref().is_ok_and(|response| !has_error_code(response, NOT_LEADER_CODES));
        let result = if is_served { OkOrError::Ok } else { OkOrError::Error };
        app.metrics.api.forwarded.increment(result);
        match sent {
            Ok(response) if has_error_code(&response, UNKNOWN_ROUTE_CODES) => {
                return Err(not_upgraded_error(&member));
            }
            Ok(response) if *response_lost && !is_definitive_status(response.status) => {
                let detail = format!("{} does not know the outcome of the write", member.url);
                return Err(ApiError::new(ErrorCode::Timeout, detail));
            }
            Ok(response) if !has_error_code(&response, NOT_LEADER_CODES) => {
                return Ok(Served::Forwarded(relay_response(response)));
            }
            Err(error) if !is_retryable(&error, request.may_retry()) => {
                return Err(lost_response_error(request, &member.url, &error));
            }
            Err(PeerError::Broken(_)) => {
                *response_lost |= request.is_write_with_id();
                back_off(app, &leadership, request.deadline, &mut wait).await?;
            }
            Ok(_) | Err(_) => back_off(app, &leadership, request.deadline, &mut wait).await?,
        }
    }
}

/// Sends the request to the leader. `None` if leadership has changed and the request may be sent to
/// the next leader.
///
/// Each of these requests has a connection of its own, so a tenant has a limited number in
/// flight. A leader that hangs holds up no requests for the next one.
async fn send_with_permit(
    app: &App,
    leader: &Member,
    leadership: &Leadership,
    request: &Request<'_>,
    response_lost: &mut bool,
) -> Result<Option<Result<HttpResponse, PeerError>>, ApiError> {
    let now = Instant::now();
    // A write that is sent at the last moment would only end with an unknown outcome.
    let wait_until = now + request.deadline.saturating_duration_since(now) / 2;
    let bytes = request.body.len() as u64;
    let cost = if request.is_lock_wait { 0 } else { FORWARD_COST + bytes / BYTES_PER_COST_UNIT };
    // Both branches are cancel-safe: a dropped `acquire_work` takes no permit.
    let permit = tokio::select! {
        biased;
        permit = request.budget.acquire_work(cost, wait_until) => permit?,
        true = app.store.wait_for_leader_change(leadership, wait_until) => return Ok(None),
    };
    let _connection = (request.budget.acquire_socket()?, request.budget.acquire(CONNECTION_BYTES)?);
    // When leadership changes, permits become free. They are for requests to the next leader.
    if app.store.leadership() != *leadership {
        return Ok(None);
    }
    let mut sending = pin!(send(app, leader, request));
    let moved = app.store.wait_for_leader_change(leadership, request.deadline);
    match unless_leader_changes(sending.as_mut(), moved).await {
        None if request.may_retry() => {
            *response_lost |= request.is_write_with_id();
            Ok(None)
        }
        None => {
            drop(permit);
            Ok(Some(sending.await))
        }
        sent => Ok(sent),
    }
}

/// Waits a moment, or until leadership changes. An error if no time is left for another try.
async fn back_off(
    app: &App,
    leadership: &Leadership,
    deadline: Instant,
    wait: &mut Duration,
) -> Result<(), ApiError> {
    if Instant::now() + RETRY_DELAY >= deadline {
        return Err(StoreError::NoLeader.into());
    }
    app.store
        .wait_for_leader_change(leadership, (Instant::now() + *wait).min(deadline - RETRY_DELAY))
        .await;
    *wait = wait.saturating_mul(2).min(RETRY_DELAY_MAX);
    Ok(())
}

fn not_upgraded_error(leader: &Member) -> ApiError {
    StoreError::NotUpgraded { old: vec![leader.name.clone()], unknown: Vec::new() }.into()
}

/// Returns the result of `sending`; `None` if leadership changes first.
///
/// If the time of `moved` runs out, `sending` is still awaited and ends by its own timeout. This
/// timeout needs a runtime that polls its timers. After this node was suspended, a caller that
/// tried again at once would loop without ever letting the runtime do that.
async fn unless_leader_changes<T>(
    sending: impl Future<Output = T>,
    moved: impl Future<Output = bool>,
) -> Option<T> {
    let mut sending = pin!(sending);
    // Cancel-safe: `sending` is awaited below, unless its result is no longer needed.
    tokio::select! {
        biased;
        sent = sending.as_mut() => return Some(sent),
        is_moved = moved => if is_moved { return None },
    }
    Some(sending.await)
}

/// Whether the request may be sent again after this error: no node has received it, or the leader
/// may get it twice.
fn is_retryable(error: &PeerError, is_idempotent: bool) -> bool {
    match error {
        PeerError::Unreachable(_) => true,
        PeerError::Broken(_) => is_idempotent,
        PeerError::Timeout(_) | PeerError::Refused { .. } => false,
    }
}

/// The leader's response to a `GET` about the cluster. `None` if this node leads or the leader does
/// not respond; the caller then uses this node's own view.
pub(crate) async fn get_from_leader(
    app: &App,
    head: &Parts,
    deadline: Instant,
    may_forward: bool,
) -> Option<Response> {
    if app.store.status().role == Role::Leader {
        return None;
    }
    let request = Request::new(head, Bytes::new(), deadline, may_forward);
    let request = Request { method: &Method::GET, trace: None, ..request };
    match forward_unless_leader(app, &request).await {
        Ok(Served::Forwarded(response)) if response.status().is_success() => Some(response),
        Ok(_) | Err(_) => None,
    }
}

/// Sends a request to one member on behalf of this node, which has authorized its client. Faults
/// must be visible and healable from any node, so the request bypasses injected faults and has no
/// token: a partitioned member could not check it.
pub(crate) async fn send_to_member(
    app: &App,
    member: &Member,
    (method, path, body): (Method, &str, Bytes),
    timeout: Duration,
) -> Result<HttpResponse, PeerError> {
    let addressee = HeaderValue::from_str(&addressee(app, member.node));
    let headers = addressee.into_iter().map(|it| (ADDRESSEE, it)).collect();
    let request = HttpRequest { method, path_and_query: path.to_owned(), headers, body };
    app.proxy.send_bypassing_faults(&member.url, request, timeout).await
}

/// The index of the state from which the leader has responded.
pub(crate) fn response_index(response: &Response) -> Option<Index> {
    response.headers().get(INDEX)?.to_str().ok()?.parse().ok().map(Index::new)
}

fn addressee(app: &App, node: RaftId) -> String {
    format!("{}/{}", app.store.identity().cluster, node.get())
}

/// Refuses a request that was forwarded to another node or another cluster. Otherwise the client
/// could get the data of another cluster.
pub(crate) fn check_addressee(app: &App, headers: &HeaderMap) -> Result<(), ApiError> {
    let Some(intended) = headers.get(ADDRESSEE) else { return Ok(()) };
    let me = addressee(app, app.store.identity().node);
    if intended.as_bytes() == me.as_bytes() {
        return Ok(());
    }
    let detail = format!(
        "this node is {me} (cluster/raft id), but the request was forwarded to another node; send \
         it again"
    );
    Err(ApiError::new(ErrorCode::WrongNode, detail).with_outcome(WriteOutcome::NotApplied))
}

fn redirect_error(leader: &str, uri: &Uri) -> ApiError {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let location = format!("{leader}{path}");
    let detail = format!("this node does not lead; send the request to the leader at {leader}");
    ApiError::new(ErrorCode::NotLeader, detail).with_header(header::LOCATION, &location)
}

/// The request was sent, but its response was lost.
fn lost_response_error(request: &Request<'_>, leader: &NodeUrl, error: &PeerError) -> ApiError {
    let detail = format!(
        "the request was sent to the leader at {leader}, but the response was lost: {error}"
    );
    if request.may_retry() {
        let detail = format!("{detail}; it is safe to send the request again");
        let error = ApiError::new(ErrorCode::Timeout, detail);
        let is_read = !request.is_write_with_id();
        return if is_read { error } else { error.with_outcome(WriteOutcome::Unknown) };
    }
    let next = if request.uri.path().starts_with(MEMBERSHIP_PREFIX) {
        "Look at GET /v1/cluster/members to see whether the change was made"
    } else {
        UNKNOWN_OUTCOME_ADVICE
    };
    ApiError::new(ErrorCode::Timeout, format!("{detail}. {next}"))
        .with_outcome(WriteOutcome::Unknown)
}

/// Whether the other node has responded with one of these errors.
fn has_error_code(response: &HttpResponse, codes: &[ErrorCode]) -> bool {
    let code = response.headers.get(ERROR_CODE).and_then(|code| code.to_str().ok());
    codes.iter().any(|known| code == Some(known.as_str()))
}

#[tracing::instrument(
    name = "forward",
    skip_all,
    fields(
        otel.kind = "client",
        http.request.method = %request.method,
        server.address = %member.url,
    )
)]
async fn send(
    app: &App,
    member: &Member,
    request: &Request<'_>,
) -> Result<HttpResponse, PeerError> {
    let leader = &member.url;
    let remaining = request.deadline.saturating_duration_since(Instant::now());
    let mut headers = HeaderMap::new();
    for name in FORWARDED_REQUEST_HEADERS {
        for value in request.headers.get_all(&name) {
            headers.append(name.clone(), value.clone());
        }
    }
    headers.insert(FORWARDED_BY, app.node_info.name_header.clone());
    if let Ok(addressee) = HeaderValue::from_str(&addressee(app, member.node)) {
        headers.insert(ADDRESSEE, addressee);
    }
    if let Tenant::Address(client) = request.budget.tenant()
        && let Ok(client) = HeaderValue::try_from(client.to_string())
    {
        headers.insert(FORWARDED_FOR, client);
    }
    let span = Span::current();
    // If this node does not record the request, the leader still gets the client's trace context.
    let trace = span.context().or(request.trace).map(TraceContext::header);
    if let Some(Ok(trace)) = trace.map(|trace| HeaderValue::from_str(&trace)) {
        headers.insert(TRACEPARENT, trace);
    }
    let [min, max] = RESPONSE_MARGIN;
    let margin = (remaining / 10).clamp(min, max);
    let forwarded = HttpRequest {
        method: request.method.clone(),
        path_and_query: with_timeout(request.uri, remaining.saturating_sub(margin)),
        headers,
        body: request.body.clone(),
    };
    let response = app.proxy.send(leader, forwarded, remaining).await;
    match &response {
        Ok(response) => span.set_attribute("http.response.status_code", u64::from(response.status)),
        Err(error) => span.set_error(error.to_string()),
    }
    response
}

/// The path and query, with the time that is left as `timeout=`.
fn with_timeout(uri: &Uri, remaining: Duration) -> String {
    let rest = uri.query().unwrap_or_default().split('&');
    let is_timeout = |pair: &str| {
        let name = pair.split('=').next().unwrap_or_default();
        percent_decode_str(name).eq(*b"timeout")
    };
    let rest = rest.filter(|pair| !pair.is_empty() && !is_timeout(pair));
    let timeout = format!("timeout={}ms", remaining.as_millis().max(1));
    let query: Vec<&str> = rest.chain([timeout.as_str()]).collect();
    format!("{}?{}", encode_key_in_path(uri.path()), query.join("&"))
}

/// The path with its key percent-encoded. HTTP clients resolve `.` and `..` between slashes, which
/// would change the key.
fn encode_key_in_path(path: &str) -> Cow<'_, str> {
    let Some(before) = KEY_PATH_PREFIXES.iter().find(|before| path.starts_with(**before)) else {
        return path.into();
    };
    let key = path.strip_prefix(before).unwrap_or_default();
    let key: Vec<u8> = percent_decode_str(key).collect();
    format!("{before}{}", percent_encode(&key, NON_ALPHANUMERIC)).into()
}

/// The response of another node, for the client.
pub(crate) fn relay_response(upstream: HttpResponse) -> Response {
    let status = StatusCode::from_u16(upstream.status).unwrap_or(StatusCode::BAD_GATEWAY);
    // Bytes alone would get a content type, also if there is no body.
    let mut response = (status, Body::from(upstream.body)).into_response();
    for (name, value) in &upstream.headers {
        let ours =
            name.as_str().starts_with("bitacora-") || FORWARDED_RESPONSE_HEADERS.contains(name);
        if ours {
            response.headers_mut().insert(name.clone(), value.clone());
        }
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timed_out_read_is_not_retried() {
        let late = async {
            tokio::task::yield_now().await;
            "timed out"
        };
        assert_eq!(unless_leader_changes(late, async { false }).await, Some("timed out"));
        assert_eq!(unless_leader_changes(std::future::pending::<()>(), async { true }).await, None);
        assert_eq!(unless_leader_changes(async { 7 }, async { true }).await, Some(7));
    }

    #[test]
    fn forwarded_key_is_not_path_normalized() {
        for (key, sent) in [("a/../b", "a%2F%2E%2E%2Fb"), ("x%5Cz", "x%5Cz"), ("%2e%2E", "%2E%2E")]
        {
            assert_eq!(encode_key_in_path(&format!("/v1/kv/{key}")), format!("/v1/kv/{sent}"));
        }
        assert_eq!(encode_key_in_path("/v1/kv"), "/v1/kv");
    }

    #[test]
    fn forwarded_request_carries_remaining_timeout() {
        let rewrite = |uri: &str| with_timeout(&uri.parse().unwrap(), Duration::from_millis(150));
        assert_eq!(rewrite("/write"), "/write?timeout=150ms");
        assert_eq!(rewrite("/write?timeout=2s&acks=all"), "/write?acks=all&timeout=150ms");
        assert_eq!(rewrite("/write?%74imeout=2s"), "/write?timeout=150ms");
        assert_eq!(with_timeout(&"/w".parse().unwrap(), Duration::ZERO), "/w?timeout=1ms");
    }
}
