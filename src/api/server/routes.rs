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
use bitacora_os::process;
use bitacora_peer::Rpc;
use bitacora_telemetry::endpoints::RequestOrigin;
use bitacora_telemetry::traces::TraceId;
use futures_util::future::{BoxFuture, FutureExt, TryFutureExt};
use tokio::time::Instant;
use tower::{Layer, ServiceExt};
use tracing::Instrument;

use super::admit;
use super::authenticate::{authenticate, has_optional_token, identify_author};
use super::endpoint::{Endpoint, handler};
use super::endpoints::ENDPOINTS;
use super::origin;
use crate::api::common::auth::access::Permission::{Authenticated, Public};
use crate::api::common::auth::access::{Access, Permission};
use crate::api::common::budget::request_budget;
use crate::api::common::error::ApiError;
use crate::api::common::headers::{ERROR_CODE, FORWARDED_BY, TERM};
use crate::api::common::on_drop::OnDrop;
use crate::api::common::paths::{ETCD_PREFIX, KV_PREFIX, PROPOSE_PATH};
use crate::api::common::request_trace::RequestTrace;
use crate::api::common::{body, forward, params};
use crate::api::http::admin::faults;
use crate::api::http::extract::KnownParams;
use crate::api::http::{legacy, peers, proposals};
use crate::api::{App, etcd};
use crate::store::ErrorCode;

/// Counted when the client disconnects before its response. nginx uses the same code.
const CLIENT_CLOSED_REQUEST: u16 = 499;
const KV_LIST_PATH: &str = "/v1/kv";
const NODE: HeaderName = HeaderName::from_static("bitacora-node");
const LEADER: HeaderName = HeaderName::from_static("bitacora-leader");

/// The permission that a route requires, and its priority; `None` for messages between nodes.
type Rules = (Permission, Option<Class>);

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
        match self
            .app
            .as_ref()
            .and_then(|app| origin::allow_member_origin(app, &mut request))
        {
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
    for Endpoint {
        method,
        path,
        permission,
        class,
        handler,
        query,
        ..
    } in ENDPOINTS
    {
        let handler = move |mut request: Request, app| {
            if request.uri().query().is_some() {
                request.extensions_mut().insert(KnownParams(query));
            }
            handler(request, app)
        };
        // `*`: a key and a call may contain slashes.
        let pattern = path.replace("{key}", "{*key}").replace("{call}", "{*call}");
        let endpoint = |path| on(*method, route(path, (*permission, Some(*class)), handler));
        router = router.route(&pattern, endpoint(path));
        // Without a key, a write learns that the key is missing, and `GET` lists all keys.
        let is_key_write = *path == "/v1/kv/{key}" && *method != MethodFilter::GET;
        if is_key_write || *path == KV_LIST_PATH {
            router = router.route(KV_PREFIX, endpoint(KV_LIST_PATH));
        }
    }
    // Messages between nodes are not in the table, because they are not for clients. They need no
    // token but a certificate, which `peers` checks.
    for rpc in Rpc::ALL {
        let receive = move |request, app| receive_peer_message(app, rpc, request).boxed();
        router = router.route(rpc.path(), post(route(rpc.path(), (Public, None), receive)));
    }
    let unknown = (Authenticated, Some(Class::Regular));
    let propose = |State(app), request: Request| {
        let rules = (Public, Some(admit::forwarded_class(&request)));
        serve(
            app,
            PROPOSE_PATH,
            rules,
            handler!(proposals::receive),
            request,
        )
        .boxed()
    };
    router
        .route(PROPOSE_PATH, post(propose))
        .method_not_allowed_fallback(route("", unknown, handler!(method_not_allowed)))
        .fallback(route("", unknown, handler!(route_not_found)))
        .with_state(app)
}

async fn receive_peer_message(app: App, rpc: Rpc, request: Request) -> Response {
    match peers::handle_message(app.peer_context(), rpc, request).await {
        Ok(response) => Response::new(response.into()),
        Err(error) => error.into_response(),
    }
}

/// The response to a request for which there is no memory at all.
pub(super) fn overloaded_response(request: &Request, exhausted: Exhausted) -> Response {
    let mut response = admit::refusal_error(exhausted).into_response();
    response
        .headers_mut()
        .insert(header::CONNECTION, HeaderValue::from_static("close"));
    let is_etcd = request.uri().path().starts_with(ETCD_PREFIX);
    if is_etcd {
        etcd::to_etcd_error(response, etcd::Encoding::from_headers(request.headers()))
    } else if legacy::PATHS.contains(&request.uri().path()) {
        legacy::to_legacy_error(response)
    } else {
        response
    }
}

pub(super) fn is_peer_message(request: &Request) -> bool {
    let path = request.uri().path();
    let rpcs = Rpc::ALL.iter().filter(|rpc| **rpc != Rpc::Control);
    request.method() == Method::POST && rpcs.map(|rpc| rpc.path()).any(|known| known == path)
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

/// Serves every request: authenticates, admits, counts and traces it, catches a panic
/// of its handler, and adds the outcome of a failed write, and the names of this node and the
/// leader.
async fn serve(
    app: App,
    route: &'static str,
    (permission, class): Rules,
    handler: impl Fn(Request, App) -> BoxFuture<'static, Response> + Send,
    mut request: Request,
) -> Response {
    let app = &app;
    let run_handler = move |request| handler(request, app.clone());
    let is_etcd = request.uri().path().starts_with(ETCD_PREFIX);
    let etcd_rules = if is_etcd {
        etcd::method_rules(request.uri())
    } else {
        None
    };
    let (permission, class) = etcd_rules.map_or((permission, class), |it| (it.0, Some(it.1)));
    let is_legacy = legacy::PATHS.contains(&request.uri().path());
    let method = request.method().clone();
    let encoding = etcd::Encoding::from_headers(request.headers());
    let is_forwarded = request.headers().contains_key(FORWARDED_BY)
        && app.auth.may_act_as_node(request.extensions());
    let request_origin = if is_forwarded {
        RequestOrigin::Internal
    } else {
        RequestOrigin::Client
    };
    let started = Instant::now();
    let in_flight = app.metrics.api.http_in_flight.increment_scoped();
    let endpoint = app.endpoints.find(method.as_str(), route);
    let traced = RequestTrace::start(&app.traces, &endpoint.endpoint, &mut request);
    // This future is dropped when the client disconnects. The request is counted in that case too.
    let abandoned = OnDrop::new(|| endpoint.record_response(CLIENT_CLOSED_REQUEST, request_origin));
    if let Some(injector) = &app.fault_injector {
        // The main thread pauses too.
        process::sleep_blocking(injector.faults.pause_remaining());
    }
    let mut is_unauthenticated = true;
    // Pinned, and with boxes instead of requests: each layer copies the future that it wraps.
    let response = {
        let respond = pin!(async {
            let refused = check_request(app, route, permission, &mut request).await;
            is_unauthenticated = matches!(
                Access::from_extensions(app, request.extensions()),
                Access::Anonymous
            );
            // Messages of other nodes wait for nothing.
            let is_message = class.is_none()
                && refused.is_none()
                && app.auth.may_act_as_node(request.extensions());
            let handle = |request| match &app.fault_injector {
                None => run_handler(request),
                Some(injector) => faults::serve_with_faults(
                    injector,
                    endpoint.endpoint.is_traced,
                    request,
                    run_handler,
                )
                .boxed(),
            };
            if is_message {
                return handle(request).await;
            }
            let admitted =
                admit::attach_budget(app, route, class.unwrap_or(Class::Regular), &mut request);
            admit::run(
                app,
                admitted,
                refused.map_or_else(|| Ok(handle(request)), Err),
            )
            .await
        });
        AssertUnwindSafe(respond)
            .catch_unwind()
            .instrument(traced.span.clone())
            .await
    };
    let mut response = response.unwrap_or_else(|_| panic_error().into_response());
    if !method.is_safe() {
        amend_error(&mut response, ApiError::with_default_outcome);
    }
    if is_etcd {
        response = etcd::to_etcd_error(response, encoding);
    } else if is_legacy {
        response = legacy::to_legacy_error(response);
    }
    abandoned.disarm();
    drop(in_flight);
    let elapsed = started.elapsed();
    endpoint.record_response(response.status().as_u16(), request_origin);
    let trace = traced.finish(&method, route, &mut response, elapsed);
    // Node names are hidden from unauthenticated clients.
    if !is_unauthenticated && !omits_node_headers(route, &response) {
        add_node_headers(app, trace, &mut response);
    }
    response
}

/// Checks the origin, the encoding, the token and the addressee of a request.
async fn check_request(
    app: &App,
    route: &str,
    permission: Permission,
    request: &mut Request,
) -> Option<ApiError> {
    let is_member = |host: &str| {
        let members = app.store.status().members;
        members
            .iter()
            .any(|it| it.url.host() == host || it.client_url.host() == host)
    };
    let refused = match origin::origin_error(request, &app.auth, is_member)
        .or_else(|| body::content_encoding_error(request))
    {
        // Boxed: only a node with a cluster secret needs this future.
        None if app.auth.keyring().is_some() => {
            Box::pin(authenticate(app, route, permission, request))
                .await
                .err()
        }
        refused => refused,
    };
    if refused.is_none() && has_optional_token(app, request) {
        Box::pin(identify_author(app, request)).await;
    }
    refused
        .or_else(|| forward::check_addressee(app, request.headers()).err())
        .or_else(|| fence_error(app, permission, request))
}

/// A fenced node serves no keys, but still its hash and the routes for operators.
fn fence_error(app: &App, permission: Permission, request: &Request) -> Option<ApiError> {
    use Permission::{AnyKey, ReadAllKeys, WriteAnyKey};
    let error = app.store.check_not_fenced().err()?;
    let is_hash = request.uri().path().starts_with("/v3/maintenance/hash");
    (matches!(permission, AnyKey | WriteAnyKey | ReadAllKeys) && !is_hash).then(|| error.into())
}

/// The error for a request whose handler has panicked.
fn panic_error() -> ApiError {
    let detail = "this request has hit a bug in bitacora, and the node continues; please report \
                  the panic that the node has logged";
    ApiError::new(ErrorCode::Internal, detail)
}

/// Whether the response needs no headers with the names of nodes. The leader does not read them in
/// a follower's acknowledgement, nor a follower in receipts. A gRPC message already contains the
/// member's id and the term.
fn omits_node_headers(route: &str, response: &Response) -> bool {
    response.status().is_success()
        && ([Rpc::Append.path(), PROPOSE_PATH].contains(&route)
            || params::is_grpc(response.headers()))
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
    let leader = app.store.current_leader(&status).filter(|_| !is_leaderless);
    let leader = leader.map(|leader| &leader.name);
    if leader == Some(&app.node_info.name) {
        headers.insert(LEADER, app.node_info.name_header.clone());
    } else if let Some(Ok(leader)) = leader.map(|name| HeaderValue::from_str(name.as_str())) {
        headers.insert(LEADER, leader);
    }
    headers
        .entry(TERM)
        .or_insert_with(|| status.term.get().into());
    amend_error(response, |error| {
        error.with_extensions(|it| {
            it.node = Some(app.node_info.name.to_string());
            it.leader = Some(leader.map(ToString::to_string));
            it.trace_id = trace.map(|trace| trace.to_string());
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
