//! Finds the handler of a request, and adds what every request gets: metrics, a trace, and headers
//! that name the responding node and the leader.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::pin::pin;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::{self, Entry};
use axum::http::{HeaderName, HeaderValue, Method, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on, post};
use bitacora_admission::{Class, Exhausted};
use bitacora_peer::stream::PROPOSE_PATH;
use bitacora_peer::{Rpc, TrafficClass};
use bitacora_telemetry::endpoints::EndpointInfo;
use bitacora_telemetry::traces::TraceId;
use futures_util::future::{BoxFuture, FutureExt, TryFutureExt};
use tower::{Layer, ServiceExt};
use tracing::Instrument;

use super::admit;
use super::authenticate::{authenticate, has_optional_token, identify_author};
use super::endpoint::{Endpoint, handler};
use super::endpoints::ENDPOINTS;
use super::error_format::ErrorFormat;
use super::origin;
use super::peer_stream::{self, StreamKind};
use super::request_meter::RequestMeter;
use crate::api::common::auth::access::Permission::{Authenticated, Public};
use crate::api::common::auth::access::{Access, Permission};
use crate::api::common::budget::request_budget;
use crate::api::common::error::{ApiError, panic_error};
use crate::api::common::headers::{ADDRESSEE, ERROR_CODE, TERM};
use crate::api::common::paths::{ETCD_PREFIX, KV_PREFIX};
use crate::api::common::{body, forward, params};
use crate::api::http::admin::faults;
use crate::api::http::extract::KnownParams;
use crate::api::http::peers;
use crate::api::{App, etcd};
use crate::store::ErrorCode;

const KV_LIST_PATH: &str = "/v1/kv";
const NODE: HeaderName = HeaderName::from_static("bitacora-node");
const LEADER: HeaderName = HeaderName::from_static("bitacora-leader");

/// What a route requires of a request, and how the request is admitted.
#[derive(Clone, Copy)]
struct Rules {
    permission: Permission,
    /// The priority of the request; `None` for messages between nodes.
    class: Option<Class>,
}

impl Rules {
    /// Messages between nodes need no token but a certificate, which `peers` checks.
    const PEER_MESSAGE: Self = Self {
        permission: Public,
        class: None,
    };
    /// For requests that match no endpoint.
    const FALLBACK: Self = Self::new(Authenticated, Class::Regular);

    const fn new(permission: Permission, class: Class) -> Self {
        Self {
            permission,
            class: Some(class),
        }
    }

    /// The rules of the etcd method at `uri`, if there is one. These methods share a route, but
    /// each has rules of its own.
    fn of_etcd_method(uri: &Uri) -> Option<Self> {
        if !uri.path().starts_with(ETCD_PREFIX) {
            return None;
        }
        let (permission, class) = etcd::method_rules(uri)?;
        Some(Self::new(permission, class))
    }
}

/// The routes of a node.
#[derive(Clone)]
pub struct Routes {
    /// `None` until the node has started as a member.
    app: Option<App>,
    router: Router,
}

impl From<Router> for Routes {
    /// The routes of a node that belongs to no cluster yet.
    fn from(router: Router) -> Self {
        Self { app: None, router }
    }
}

impl Routes {
    /// All routes of a member.
    pub fn new(app: App) -> Self {
        Self {
            app: Some(app.clone()),
            router: router(app),
        }
    }

    /// Whether the node has started as a member of a cluster.
    pub(super) const fn is_member(&self) -> bool {
        self.app.is_some()
    }

    /// Serves a request.
    pub fn serve(&self, mut request: Request) -> BoxFuture<'static, Response> {
        etcd::rewrite_beta_path(&mut request);
        let router = self.router.clone();
        let unreachable = |never: Infallible| match never {};
        let cors = self
            .app
            .as_ref()
            .and_then(|app| origin::allow_member_origin(app, &mut request));
        match cors {
            Some(cors) => Box::pin(
                cors.layer(router)
                    .oneshot(request)
                    .unwrap_or_else(unreachable),
            ),
            None => Box::pin(router.oneshot(request).unwrap_or_else(unreachable)),
        }
    }
}

/// An axum handler that passes a request through [`serve`] to `handler`. A layer would do the same,
/// but axum clones and boxes the services of a layer for each request.
///
/// `path` is spelled as in `ENDPOINTS`, and is empty if no endpoint matches.
fn route<H>(
    path: &'static str,
    rules: Rules,
    handler: H,
) -> impl Fn(State<App>, Request) -> BoxFuture<'static, Response> + Clone
where
    H: Fn(Request, App) -> BoxFuture<'static, Response> + Copy + Send + Sync + 'static,
{
    move |State(app), request| serve(app, path, rules, handler, request).boxed()
}

fn router(app: App) -> Router {
    let mut router = Router::new();
    for endpoint in ENDPOINTS {
        router = add_endpoint(router, endpoint);
    }
    add_peer_routes(router)
        .method_not_allowed_fallback(route("", Rules::FALLBACK, handler!(method_not_allowed)))
        .fallback(route("", Rules::FALLBACK, handler!(route_not_found)))
        .with_state(app)
}

fn add_endpoint(mut router: Router<App>, endpoint: &'static Endpoint) -> Router<App> {
    let rules = Rules::new(endpoint.permission, endpoint.class);
    let handler = move |mut request: Request, app| {
        if request.uri().query().is_some() {
            request.extensions_mut().insert(KnownParams(endpoint.query));
        }
        (endpoint.handler)(request, app)
    };
    let method_router = |path| on(endpoint.method, route(path, rules, handler));

    // `*`: a key and a call may contain slashes.
    let pattern = endpoint
        .path
        .replace("{key}", "{*key}")
        .replace("{call}", "{*call}");
    router = router.route(&pattern, method_router(endpoint.path));

    // `{*key}` does not match an empty key. For such a path, a write reports that the key is
    // missing, and `GET` lists all keys.
    let is_key_write = endpoint.path == "/v1/kv/{key}" && endpoint.method != MethodFilter::GET;
    if is_key_write || endpoint.path == KV_LIST_PATH {
        router = router.route(KV_PREFIX, method_router(KV_LIST_PATH));
    }
    router
}

/// Adds the routes for other nodes. They are not in `ENDPOINTS`, because they are not for clients.
fn add_peer_routes(mut router: Router<App>) -> Router<App> {
    for rpc in Rpc::ALL {
        let receive = move |request, app| receive_peer_message(app, rpc, request).boxed();
        router = router.route(
            rpc.path(),
            post(route(rpc.path(), Rules::PEER_MESSAGE, receive)),
        );
    }
    let open = |request, app| {
        let accepted = peer_stream::accept(app, StreamKind::Proposals, request);
        accepted.map(IntoResponse::into_response).boxed()
    };
    router.route(
        PROPOSE_PATH,
        post(route(PROPOSE_PATH, Rules::PEER_MESSAGE, open)),
    )
}

async fn receive_peer_message(app: App, rpc: Rpc, request: Request) -> Response {
    let response = if rpc.traffic_class() == TrafficClass::Stream {
        peer_stream::accept(app, StreamKind::Messages(rpc), request).await
    } else {
        let body = peers::handle_message(app.peer_context(), rpc, request).await;
        body.map(|body| Response::new(body.into()))
    };
    match response {
        Ok(response) => response,
        Err(error) if rpc == Rpc::Heartbeat => point_to_get_heartbeat(error).into_response(),
        Err(error) => error.into_response(),
    }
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

/// The response to a request for which there is no memory at all.
pub(super) fn overloaded_response(request: &Request, exhausted: Exhausted) -> Response {
    let mut response = admit::refusal_error(exhausted).into_response();
    response
        .headers_mut()
        .insert(header::CONNECTION, HeaderValue::from_static("close"));
    ErrorFormat::of(request).apply(response)
}

/// Whether a request is a message between nodes or opens a stream. A control message is not.
pub(super) fn is_peer_message(request: &Request) -> bool {
    let path = request.uri().path();
    let is_path_of = |rpc: &Rpc| *rpc != Rpc::Control && rpc.path() == path;
    request.method() == Method::POST && (path == PROPOSE_PATH || Rpc::ALL.iter().any(is_path_of))
}

async fn route_not_found(uri: Uri) -> ApiError {
    let detail = format!(
        "there is no route {}; GET /openapi.json lists all routes",
        uri.path()
    );
    ApiError::new(ErrorCode::RouteNotFound, detail)
}

async fn method_not_allowed(method: Method, uri: Uri) -> ApiError {
    let detail = format!(
        "{} does not support {method}; the Allow header lists the methods that it supports",
        uri.path()
    );
    ApiError::new(ErrorCode::MethodNotAllowed, detail)
}

/// The steps that every request passes: it is metered, checked, admitted and handled, and then its
/// response is completed.
async fn serve(
    app: App,
    route: &'static str,
    rules: Rules,
    handler: impl Fn(Request, App) -> BoxFuture<'static, Response> + Send,
    mut request: Request,
) -> Response {
    let app = &app;
    let rules = Rules::of_etcd_method(request.uri()).unwrap_or(rules);
    let error_format = ErrorFormat::of(&request);
    let method = request.method().clone();
    let meter = RequestMeter::start(app, route, &mut request);
    faults::pause_if_injected(app);

    // Stays true if the checks panic.
    let mut is_anonymous = true;
    let handled = {
        // An async function would hold a second copy of the request, and each wrapper a copy of
        // this future if it were not pinned.
        let respond = pin!(async {
            let checked = authenticate_and_check(app, route, rules.permission, &mut request).await;
            is_anonymous = Access::from_extensions(app, request.extensions()).is_anonymous();
            if checked.is_ok() && bypasses_admission(app, rules, &request) {
                return call_handler(app, meter.endpoint(), handler, request).await;
            }
            let class = rules.class.unwrap_or(Class::Regular);
            let admitted = admit::attach_budget(app, route, class, &mut request);
            let handling = checked.map(|()| call_handler(app, meter.endpoint(), handler, request));
            admit::run(app, admitted, handling).await
        });
        AssertUnwindSafe(respond)
            .catch_unwind()
            .instrument(meter.span())
            .await
    };

    // The panic hook has logged the panic.
    let mut response = handled.unwrap_or_else(|_| panic_error().into_response());
    if !method.is_safe() {
        amend_error(&mut response, ApiError::with_default_outcome);
    }
    response = error_format.apply(response);
    let trace = meter.finish(&method, route, &mut response);
    // Node names are hidden from unauthenticated clients.
    if !is_anonymous && !omits_node_headers(&response) {
        add_node_headers(app, trace, &mut response);
    }
    response
}

/// Checks the origin, the encoding, the token and the addressee of a request, and that this node
/// may serve it. Stores what the token has shown about the client in the request's extensions.
async fn authenticate_and_check(
    app: &App,
    route: &str,
    permission: Permission,
    request: &mut Request,
) -> Result<(), ApiError> {
    origin::check_origin(request, &app.auth, |host| is_member_host(app, host))?;
    body::check_content_encoding(request)?;
    if app.auth.keyring().is_some() {
        // Boxed: only a node with a cluster secret needs this future.
        Box::pin(authenticate(app, route, permission, request)).await?;
    }
    if has_optional_token(app, request) {
        Box::pin(identify_author(app, request)).await;
    }
    if let Some(addressee) = request.headers().get(ADDRESSEE) {
        forward::check_addressee(app, addressee.as_bytes())?;
    }
    check_fence(app, permission, request)
}

fn is_member_host(app: &App, host: &str) -> bool {
    let members = app.store.status().members;
    members
        .iter()
        .any(|member| member.url.host() == host || member.client_url.host() == host)
}

/// A fenced node serves no keys, but still its hash and the routes for operators.
fn check_fence(app: &App, permission: Permission, request: &Request) -> Result<(), ApiError> {
    use Permission::{AnyKey, ReadAllKeys, WriteAnyKey};
    let Err(error) = app.store.check_not_fenced() else {
        return Ok(());
    };
    let uses_keys = matches!(permission, AnyKey | WriteAnyKey | ReadAllKeys);
    let is_hash = request.uri().path().starts_with("/v3/maintenance/hash");
    if uses_keys && !is_hash {
        return Err(error.into());
    }
    Ok(())
}

/// Whether the request is a message of another node, which must not wait behind clients.
fn bypasses_admission(app: &App, rules: Rules, request: &Request) -> bool {
    rules.class.is_none() && app.auth.may_act_as_node(request.extensions())
}

/// Returns the future of the handler, within the injected faults if this node has an injector.
fn call_handler<'a>(
    app: &'a App,
    endpoint: &EndpointInfo,
    handler: impl Fn(Request, App) -> BoxFuture<'static, Response> + Send + 'a,
    request: Request,
) -> BoxFuture<'a, Response> {
    let call = move |request| handler(request, app.clone());
    let Some(injector) = &app.fault_injector else {
        return call(request);
    };
    let may_panic = endpoint.is_traced;
    faults::serve_with_faults(injector, may_panic, request, call).boxed()
}

/// Whether the response needs no headers with the names of nodes. A gRPC message already contains
/// the member's id and the term.
fn omits_node_headers(response: &Response) -> bool {
    response.status().is_success() && params::is_grpc(response.headers())
}

/// Adds the names of this node and the leader, unless the leader has already set them.
fn add_node_headers(app: &App, trace: Option<TraceId>, response: &mut Response) {
    let is_success = response.status().is_success();
    let headers = response.headers_mut();
    let Entry::Vacant(node) = headers.entry(NODE) else {
        return;
    };
    node.insert(app.node_info.name_header.clone());

    let status = app.store.status();
    // An error `no_leader` must not name the last known leader, which could not be reached.
    let is_leaderless = !is_success
        && headers
            .get(ERROR_CODE)
            .is_some_and(|code| code.as_bytes() == ErrorCode::NoLeader.as_str().as_bytes());
    let leader = match app.store.current_leader(&status) {
        Some(leader) if !is_leaderless => Some(&leader.name),
        _ => None,
    };
    if leader == Some(&app.node_info.name) {
        headers.insert(LEADER, app.node_info.name_header.clone());
    } else if let Some(Ok(leader)) = leader.map(|name| HeaderValue::from_str(name.as_str())) {
        headers.insert(LEADER, leader);
    }
    headers
        .entry(TERM)
        .or_insert_with(|| status.term.get().into());

    amend_error(response, |error| {
        error.with_extensions(|fields| {
            fields.node = Some(app.node_info.name.to_string());
            fields.leader = Some(leader.map(ToString::to_string));
            fields.trace_id = trace.map(|trace| trace.to_string());
        })
    });
}

/// Changes the problem document of a response, if it has one.
fn amend_error(response: &mut Response, change: impl FnOnce(ApiError) -> ApiError) {
    let Some(error) = response.extensions_mut().remove().map(change) else {
        return;
    };
    let budget = request_budget(response.extensions());
    *response.body_mut() = budget.hold(error.to_problem_json().into()).into();
    response.extensions_mut().insert(error);
}
