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
use bitacora_peer::{HttpRequest, HttpResponse, PeerError};
use bitacora_telemetry::metrics::OkOrError;
use bitacora_telemetry::{Span, TraceContext};
use bitacora_types::{Index, NodeUrl, RaftId};
use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use tokio::time::Instant;

use super::auth::access::Access;
use super::error::ApiError;
use super::names::{
    ADDRESSEE, BEFORE_KEY, CODE, GRPC_DETAILS, GRPC_MESSAGE, GRPC_STATUS, HOP, INDEX, PREFER,
    TRACEPARENT, WRITE_ID,
};
use super::traced::trace_of;
use crate::api::App;
use crate::store::{
    ErrorCode, Leadership, Member, READ_FIRST, Role, Route, StoreError, WriteOutcome, is_decided,
};

/// Pause before a retry when the leader could not be reached. It doubles each time, up to the
/// maximum: many clients may be waiting.
pub(crate) const RETRY: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_millis(320);
/// Pause before a request is routed again because leadership has changed.
const REROUTE_DELAY: Duration = Duration::from_millis(2);
/// Path prefix of the routes that change the members.
const CHANGES: &str = "/v1/cluster/";
/// The leader gets a tenth less time than is left, within these limits, so that its response can
/// arrive in time.
const WAY_BACK: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(250)];

/// Errors of a node that does not lead. The node has then changed nothing.
const MOVED: &[ErrorCode] = &[
    ErrorCode::NoLeader,
    ErrorCode::NotLeader,
    ErrorCode::NotReady,
    ErrorCode::ShuttingDown,
    ErrorCode::WrongNode,
];
/// Errors of a leader that does not know a route of this node: it runs an older release.
const UNKNOWN: &[ErrorCode] = &[ErrorCode::NoSuchRoute, ErrorCode::MethodNotAllowed];

/// Headers of a client's request that the leader needs.
const PASSED_ON: [HeaderName; 7] = [
    WRITE_ID,
    header::ACCEPT,
    header::AUTHORIZATION,
    header::CONTENT_TYPE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    PREFER,
];

/// Headers of the leader's response that the client needs, besides those of bitacora.
const PASSED_BACK: [HeaderName; 8] = [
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
/// client's token.
pub(crate) fn head(method: Method, uri: &str, client: &Parts) -> Parts {
    let (mut head, ()) = axum::http::Request::new(()).into_parts();
    (head.method, head.uri) = (method, uri.parse().unwrap_or_default());
    if let Some(token) = client.headers.get(header::AUTHORIZATION) {
        head.headers.insert(header::AUTHORIZATION, token.clone());
    }
    if let Some(access) = client.extensions.get::<Access>() {
        head.extensions.insert(access.clone());
    }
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
    pub is_repeatable: bool,
    /// Whether it is a group of lines of a stream.
    pub is_of_stream: bool,
}

impl<'a> Request<'a> {
    pub(crate) fn new(head: &'a Parts, body: Bytes, deadline: Instant, may_forward: bool) -> Self {
        let Parts { method, uri, headers, .. } = head;
        let trace = trace_of(head);
        let (is_repeatable, is_of_stream) = (false, false);
        Self {
            method,
            uri,
            headers,
            body,
            trace,
            deadline,
            may_forward,
            is_repeatable,
            is_of_stream,
        }
    }

    /// Whether the leader may get this request twice.
    fn may_repeat(&self) -> bool {
        self.is_repeatable || self.method.is_safe() || self.headers.contains_key(WRITE_ID)
    }

    /// Whether it is a write that may be sent again.
    fn is_write_with_id(&self) -> bool {
        !self.method.is_safe() && self.headers.contains_key(WRITE_ID)
    }
}

/// The result of a request that only a leader can serve.
pub(crate) enum Served<T> {
    /// This node leads, and has served the request.
    Here(T),
    /// The leader's response to the forwarded request.
    Elsewhere(Response),
}

/// Serves a request on this node if it leads, otherwise forwards it to the leader. If leadership
/// changes after routing and before anything happened, the request is routed again.
pub(crate) async fn on_leader<T, F>(
    app: &App,
    request: &Request<'_>,
    serve: impl Fn() -> F,
) -> Result<Served<T>, ApiError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let mut is_lost = false;
    let served = serve_or_forward(app, request, &mut is_lost, serve).await;
    served.map_err(|error| match error.write_outcome() {
        Some(WriteOutcome::Applied) => error,
        _ if is_lost && !is_decided(error.code().status()) => error.outcome(WriteOutcome::Unknown),
        _ => error,
    })
}

async fn serve_or_forward<T, F>(
    app: &App,
    request: &Request<'_>,
    is_lost: &mut bool,
    serve: impl Fn() -> F,
) -> Result<Served<T>, ApiError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    loop {
        if let Served::Elsewhere(response) = route_write(app, request, is_lost).await? {
            return Ok(Served::Elsewhere(response));
        }
        let done = serve().await;
        let is_in_time = || Instant::now() + RETRY < request.deadline;
        match done {
            Err(StoreError::NotLeader) if is_in_time() => tokio::time::sleep(REROUTE_DELAY).await,
            Err(StoreError::NoQuorum) if is_in_time() => tokio::time::sleep(RETRY).await,
            done => return Ok(Served::Here(done?)),
        }
    }
}

/// Decides which node serves the request. If another node leads, forwards the request. Otherwise
/// this node must serve it.
pub(crate) async fn route(app: &App, request: &Request<'_>) -> Result<Served<()>, ApiError> {
    route_write(app, request, &mut false).await
}

/// Like `route`. Sets `is_lost` if a leader may apply the write although its response was lost.
async fn route_write(
    app: &App,
    request: &Request<'_>,
    is_lost: &mut bool,
) -> Result<Served<()>, ApiError> {
    check_addressee(app, request.headers)?;
    match app.store.route_now() {
        Some(Route::Here) => Ok(Served::Here(())),
        // Boxed: keeps this future, which a leader does not need, out of the size of every request.
        _ => Box::pin(look_further(app, request, is_lost)).await,
    }
}

/// Waits for a leader. If another node leads, forwards the request.
async fn look_further(
    app: &App,
    request: &Request<'_>,
    is_lost: &mut bool,
) -> Result<Served<()>, ApiError> {
    let mut wait = RETRY;
    loop {
        let member = match app.store.route(request.deadline).await? {
            Route::Here => return Ok(Served::Here(())),
            Route::There(leader) => leader,
        };
        if !request.may_forward {
            return Err(elsewhere(&app.guard.for_clients(&member.client_url), request.uri));
        }
        if request.headers.contains_key(HOP) {
            // The forwarding node has outdated information. Nothing happened, so it may route
            // again.
            return Err(StoreError::NoLeader.into());
        }
        let leadership = app.store.leadership();
        let sent = send_in_turn(app, &member, &leadership, request, is_lost).await?;
        let Some(sent) = sent else { continue };
        let is_served = sent.as_ref().is_ok_and(|answer| !says(answer, MOVED));
        let result = if is_served { OkOrError::Ok } else { OkOrError::Error };
        app.metrics.api.forwarded.increment(result);
        match sent {
            Ok(answer) if says(&answer, UNKNOWN) => return Err(not_upgraded(&member)),
            Ok(answer) if *is_lost && !is_decided(answer.status) => {
                let detail = format!("{} does not know the outcome of the write", member.url);
                return Err(ApiError::new(ErrorCode::Timeout, detail));
            }
            Ok(answer) if !says(&answer, MOVED) => return Ok(Served::Elsewhere(respond(answer))),
            Err(error) if !is_safe(&error, request.may_repeat()) => {
                return Err(lost(request, &member.url, &error));
            }
            Err(PeerError::Broken(_)) => {
                *is_lost |= request.is_write_with_id();
                pause(app, &leadership, request.deadline, &mut wait).await?;
            }
            Ok(_) | Err(_) => pause(app, &leadership, request.deadline, &mut wait).await?,
        }
    }
}

/// Sends the request to the leader. `None` if leadership has changed and the request may be sent to
/// the next leader.
///
/// Each of these requests has a connection of its own, so their number is limited. A leader that
/// hangs holds up no requests for the next one.
async fn send_in_turn(
    app: &App,
    leader: &Member,
    leadership: &Leadership,
    request: &Request<'_>,
    is_lost: &mut bool,
) -> Result<Option<Result<HttpResponse, PeerError>>, ApiError> {
    let now = Instant::now();
    let (places, wait_until) = if request.is_of_stream {
        // A refusal would end the stream, so the group waits as long as it can.
        (&app.limits.sent_on, request.deadline)
    } else {
        // A write that is sent at the last moment would only end with an unknown outcome.
        (&app.limits.forwards, now + request.deadline.saturating_duration_since(now) / 2)
    };
    // Both branches are cancel-safe: a dropped `acquire` takes no permit.
    let place = tokio::select! {
        biased;
        place = places.acquire() => place.map_err(|_| StoreError::ShuttingDown)?,
        is_moved = app.store.leadership_moved(leadership, wait_until) => {
            let what = "too many requests wait for the leader";
            return if is_moved { Ok(None) } else { Err(StoreError::Overloaded { what }.into()) };
        }
    };
    // When leadership changes, permits become free. They are for requests to the next leader.
    if app.store.leadership() != *leadership {
        return Ok(None);
    }
    let mut sending = pin!(send(app, leader, request));
    let moved = app.store.leadership_moved(leadership, request.deadline);
    match unless_moved(sending.as_mut(), moved).await {
        None if request.may_repeat() => {
            *is_lost |= request.is_write_with_id();
            Ok(None)
        }
        None => {
            drop(place);
            Ok(Some(sending.await))
        }
        sent => Ok(sent),
    }
}

/// Waits a moment, or until leadership changes. An error if no time is left for another try.
async fn pause(
    app: &App,
    leadership: &Leadership,
    deadline: Instant,
    wait: &mut Duration,
) -> Result<(), ApiError> {
    if Instant::now() + RETRY >= deadline {
        return Err(StoreError::NoLeader.into());
    }
    app.store.leadership_moved(leadership, (Instant::now() + *wait).min(deadline - RETRY)).await;
    *wait = wait.saturating_mul(2).min(RETRY_MAX);
    Ok(())
}

fn not_upgraded(leader: &Member) -> ApiError {
    StoreError::NotUpgraded { old: vec![leader.name.clone()], silent: Vec::new() }.into()
}

/// Returns the result of `sending`; `None` if leadership changes first.
///
/// If the time of `moved` runs out, `sending` is still awaited and ends by its own timeout. This
/// timeout needs a runtime that polls its timers. After this node was suspended, a caller that
/// tried again at once would loop without ever letting the runtime do that.
async fn unless_moved<T>(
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
fn is_safe(error: &PeerError, is_repeatable: bool) -> bool {
    match error {
        PeerError::Unreachable(_) => true,
        PeerError::Broken(_) => is_repeatable,
        PeerError::Timeout(_) | PeerError::Refused { .. } => false,
    }
}

/// The leader's response to a `GET` about the cluster. `None` if this node leads or the leader does
/// not respond; the caller then uses this node's own view.
pub(crate) async fn leaders_view(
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
    match route(app, &request).await {
        Ok(Served::Elsewhere(response)) if response.status().is_success() => Some(response),
        Ok(_) | Err(_) => None,
    }
}

/// Sends a request to one member on behalf of this node, which has authorized its client. Faults
/// must be visible and healable from any node, so the request bypasses injected faults and has no
/// token: a partitioned member could not check it.
pub(crate) async fn to_member(
    app: &App,
    member: &Member,
    (method, path, body): (Method, &str, Bytes),
    timeout: Duration,
) -> Result<HttpResponse, PeerError> {
    let addressee = HeaderValue::from_str(&addressee(app, member.node));
    let headers = addressee.into_iter().map(|it| (ADDRESSEE, it)).collect();
    let request = HttpRequest { method, path_and_query: path.to_owned(), headers, body };
    app.proxy.send_past_faults(&member.url, request, timeout).await
}

/// The index of the state from which the leader has responded.
pub(crate) fn index_of(answer: &Response) -> Option<Index> {
    answer.headers().get(INDEX)?.to_str().ok()?.parse().ok().map(Index::new)
}

fn addressee(app: &App, node: RaftId) -> String {
    format!("{}/{}", app.store.identity().cluster, node.get())
}

/// Refuses a request that was forwarded to another node or another cluster. Otherwise the client
/// could get the data of another cluster.
pub(crate) fn check_addressee(app: &App, headers: &HeaderMap) -> Result<(), ApiError> {
    let Some(meant) = headers.get(ADDRESSEE) else { return Ok(()) };
    let me = addressee(app, app.store.identity().node);
    if meant.as_bytes() == me.as_bytes() {
        return Ok(());
    }
    let detail = format!(
        "this node is {me} (cluster/raft id), but the request was forwarded to another node; send \
         it again"
    );
    Err(ApiError::new(ErrorCode::WrongNode, detail).outcome(WriteOutcome::NotApplied))
}

fn elsewhere(leader: &str, uri: &Uri) -> ApiError {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let location = format!("{leader}{path}");
    let detail = format!("this node does not lead; send the request to the leader at {leader}");
    ApiError::new(ErrorCode::NotLeader, detail).header(header::LOCATION, &location)
}

/// The request was sent, but its response was lost.
fn lost(request: &Request<'_>, leader: &NodeUrl, error: &PeerError) -> ApiError {
    let detail =
        format!("the request was sent to the leader at {leader}, but the response was lost: {error}");
    if request.may_repeat() {
        let detail = format!("{detail}; it is safe to send the request again");
        let error = ApiError::new(ErrorCode::Timeout, detail);
        let is_read = !request.is_write_with_id();
        return if is_read { error } else { error.outcome(WriteOutcome::Unknown) };
    }
    let next = if request.uri.path().starts_with(CHANGES) {
        "Look at GET /v1/cluster/members to see whether the change was made"
    } else {
        READ_FIRST
    };
    ApiError::new(ErrorCode::Timeout, format!("{detail}. {next}")).outcome(WriteOutcome::Unknown)
}

/// Whether the other node has responded with one of these errors.
fn says(answer: &HttpResponse, codes: &[ErrorCode]) -> bool {
    let code = answer.headers.get(CODE).and_then(|code| code.to_str().ok());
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
    let left = request.deadline.saturating_duration_since(Instant::now());
    let mut headers = HeaderMap::new();
    for name in PASSED_ON {
        for value in request.headers.get_all(&name) {
            headers.append(name.clone(), value.clone());
        }
    }
    headers.insert(HOP, app.me.header.clone());
    if let Ok(addressee) = HeaderValue::from_str(&addressee(app, member.node)) {
        headers.insert(ADDRESSEE, addressee);
    }
    let span = Span::now();
    // If this node does not record the request, the leader still gets the client's trace context.
    let trace = span.context().or(request.trace).map(TraceContext::header);
    if let Some(Ok(trace)) = trace.map(|trace| HeaderValue::from_str(&trace)) {
        headers.insert(TRACEPARENT, trace);
    }
    let [least, most] = WAY_BACK;
    let way_back = (left / 10).clamp(least, most);
    let forwarded = HttpRequest {
        method: request.method.clone(),
        path_and_query: with_timeout(request.uri, left.saturating_sub(way_back)),
        headers,
        body: request.body.clone(),
    };
    let answer = app.proxy.send(leader, forwarded, left).await;
    match &answer {
        Ok(answer) => span.set("http.response.status_code", u64::from(answer.status)),
        Err(error) => span.fail(error.to_string()),
    }
    answer
}

/// The path and query, with the time that is left as `timeout=`.
fn with_timeout(uri: &Uri, left: Duration) -> String {
    let rest = uri.query().unwrap_or_default().split('&');
    let is_timeout = |pair: &str| {
        let name = pair.split('=').next().unwrap_or_default();
        percent_decode_str(name).eq(*b"timeout")
    };
    let rest = rest.filter(|pair| !pair.is_empty() && !is_timeout(pair));
    let timeout = format!("timeout={}ms", left.as_millis().max(1));
    let query: Vec<&str> = rest.chain([timeout.as_str()]).collect();
    format!("{}?{}", literal(uri.path()), query.join("&"))
}

/// The path with its key percent-encoded. HTTP clients resolve `.` and `..` between slashes, which
/// would change the key.
fn literal(path: &str) -> Cow<'_, str> {
    let Some(before) = BEFORE_KEY.iter().find(|before| path.starts_with(**before)) else {
        return path.into();
    };
    let key = path.strip_prefix(before).unwrap_or_default();
    let key: Vec<u8> = percent_decode_str(key).collect();
    format!("{before}{}", percent_encode(&key, NON_ALPHANUMERIC)).into()
}

/// The response of another node, for the client.
pub(crate) fn respond(answer: HttpResponse) -> Response {
    let status = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::BAD_GATEWAY);
    // Bytes alone would get a content type, also if there is no body.
    let mut response = (status, Body::from(answer.body)).into_response();
    for (name, value) in &answer.headers {
        let ours = name.as_str().starts_with("bitacora-") || PASSED_BACK.contains(name);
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
    async fn a_read_that_is_out_of_time_ends_by_itself_and_is_not_sent_again() {
        let late = async {
            tokio::task::yield_now().await;
            "timed out"
        };
        assert_eq!(unless_moved(late, async { false }).await, Some("timed out"));
        assert_eq!(unless_moved(std::future::pending::<()>(), async { true }).await, None);
        assert_eq!(unless_moved(async { 7 }, async { true }).await, Some(7));
    }

    #[test]
    fn a_forwarded_key_is_not_folded_as_a_path() {
        for (key, sent) in [("a/../b", "a%2F%2E%2E%2Fb"), ("x%5Cz", "x%5Cz"), ("%2e%2E", "%2E%2E")]
        {
            assert_eq!(literal(&format!("/v1/kv/{key}")), format!("/v1/kv/{sent}"));
        }
        assert_eq!(literal("/v1/kv"), "/v1/kv");
    }

    #[test]
    fn a_forwarded_request_carries_what_is_left_of_its_timeout() {
        let of = |uri: &str| with_timeout(&uri.parse().unwrap(), Duration::from_millis(150));
        assert_eq!(of("/write"), "/write?timeout=150ms");
        assert_eq!(of("/write?timeout=2s&acks=all"), "/write?acks=all&timeout=150ms");
        assert_eq!(of("/write?%74imeout=2s"), "/write?timeout=150ms");
        assert_eq!(with_timeout(&"/w".parse().unwrap(), Duration::ZERO), "/w?timeout=1ms");
    }
}
