//! Finds the handler of a request, and adds what every request gets: metrics, a trace, and headers
//! that name the responding node and the leader.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::http::header::{self, Entry};
use axum::http::{HeaderName, HeaderValue, Method, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on, post};
use bitacora_admission::{Budget, Exhausted};
use bitacora_peer::Rpc;
use bitacora_peer::stream::PROPOSE_PATH;
use bitacora_telemetry::endpoints::EndpointInfo;
use bitacora_telemetry::traces::TraceId;
use futures_util::future::{BoxFuture, FutureExt, TryFutureExt};
use tower::{Layer, ServiceExt};
use tracing::Instrument;

use super::authenticate::{
    authenticate, has_optional_token, identify_author, remove_forged_headers,
};
use super::endpoint::Endpoint;
use super::endpoints::ENDPOINTS;
use super::error_format::ErrorFormat;
use super::peer_stream::StreamKind;
use super::request_meter::RequestMeter;
use super::route::Route;
use super::{admit, origin};
use crate::api::app::App;
use crate::api::auth::access::Access;
use crate::api::auth::caller::{Caller, ConnectionInfo};
use crate::api::common::error::{ApiError, panic_error};
use crate::api::common::headers::{ADDRESSEE, ERROR_CODE, TERM};
use crate::api::common::params;
use crate::api::common::paths::{ETCD_BETA_PREFIX, ETCD_PREFIX, KV_PREFIX};
use crate::api::etcd;
use crate::api::forward;
use crate::api::http::admin::faults;
use crate::api::service::body;
use crate::store::ErrorCode;

const KV_LIST_PATH: &str = "/v1/kv";
const NODE: HeaderName = HeaderName::from_static("bitacora-node");
const LEADER: HeaderName = HeaderName::from_static("bitacora-leader");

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

    /// Serves a request that has arrived on `connection`.
    pub fn serve(
        &self,
        connection: Arc<ConnectionInfo>,
        mut request: Request,
    ) -> BoxFuture<'static, Response> {
        // gRPC has paths of its own.
        if let Some(app) = &self.app
            && etcd::grpc::is_call(&request)
        {
            let route = Route::for_etcd(etcd::Method::from_grpc_uri(request.uri()));
            return serve(app.clone(), route, connection, request).boxed();
        }

        // The router passes on nothing but the request.
        request.extensions_mut().insert(connection);
        let router = self.router.clone();
        let unreachable = |never: Infallible| match never {};
        let cors = self
            .app
            .as_ref()
            .and_then(|app| origin::allow_member_origin(app, &request));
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

/// The connection of a request that [`Routes::serve`] has given to a router.
pub(super) fn connection_of(request: &Request) -> Arc<ConnectionInfo> {
    let connection = request.extensions().get().cloned();
    debug_assert!(connection.is_some(), "only `Routes::serve` calls a router");
    // A connection about which nothing is known has the fewest rights.
    connection.unwrap_or_else(|| Arc::new(ConnectionInfo::simulated(None)))
}

/// An axum handler that passes a request through [`serve`]. A layer would do the same, but axum
/// clones and boxes the services of a layer for each request.
fn serve_route(
    route: impl Fn(&Uri) -> Route + Clone,
) -> impl Fn(State<App>, Request) -> BoxFuture<'static, Response> + Clone {
    move |State(app), request| {
        serve(app, route(request.uri()), connection_of(&request), request).boxed()
    }
}

fn router(app: App) -> Router {
    let mut router = Router::new();
    for endpoint in ENDPOINTS {
        router = add_endpoint(router, endpoint);
    }
    // These are not in `ENDPOINTS`, because they are not for clients.
    let messages = Rpc::ALL.map(Route::for_message);
    for route in messages
        .into_iter()
        .chain([Route::for_stream(StreamKind::Proposals)])
    {
        router = router.route(route.path, post(serve_route(move |_| route)));
    }

    let wrong_method = Route::fallback(|request, caller| method_not_allowed.call(request, caller));
    let wrong_path = Route::fallback(|request, caller| route_not_found.call(request, caller));
    router
        .method_not_allowed_fallback(serve_route(move |_| wrong_method))
        .fallback(serve_route(move |_| wrong_path))
        .with_state(app)
}

fn add_endpoint(mut router: Router<App>, endpoint: &'static Endpoint) -> Router<App> {
    let route = |uri: &Uri| Route::for_endpoint(endpoint, uri);

    // `*`: a key and a call may contain slashes.
    let pattern = endpoint
        .path
        .replace("{key}", "{*key}")
        .replace("{call}", "{*call}");
    router = router.route(&pattern, on(endpoint.method, serve_route(route)));
    if let Some(call) = pattern.strip_prefix(ETCD_PREFIX) {
        let pattern = format!("{ETCD_BETA_PREFIX}{call}");
        router = router.route(&pattern, on(endpoint.method, serve_route(route)));
    }

    // `{*key}` does not match an empty key. For such a path, a write reports that the key is
    // missing, and `GET` lists all keys.
    let is_key_write = endpoint.path == "/v1/kv/{key}" && endpoint.method != MethodFilter::GET;
    if is_key_write || endpoint.path == KV_LIST_PATH {
        let route = move |uri: &Uri| {
            let mut route = route(uri);
            route.path = KV_LIST_PATH;
            route
        };
        router = router.route(KV_PREFIX, on(endpoint.method, serve_route(route)));
    }
    router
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
    route: Route,
    connection: Arc<ConnectionInfo>,
    mut request: Request,
) -> Response {
    let app = &app;
    remove_forged_headers(app, &connection, request.headers_mut());
    let error_format = ErrorFormat::of(&request);
    let method = request.method().clone();
    let meter = RequestMeter::start(app, route.path, &request);
    faults::pause_if_injected(app);

    // Stays true if the checks panic.
    let mut is_anonymous = true;
    let handled = {
        // An async function would hold a second copy of the request, and each wrapper a copy of
        // this future if it were not pinned.
        let respond = pin!(async {
            let mut caller = Caller {
                app: app.clone(),
                connection,
                access: Access::unauthenticated(app),
                optional_token: None,
                budget: Budget::default(),
                trace: meter.trace(),
                known_params: route.params,
            };
            let checked = check(&mut caller, &route, &mut request).await;
            is_anonymous = caller.access.is_anonymous();
            // A message of another node must not wait behind clients.
            let is_message =
                route.class.is_none() && app.auth.may_act_as_node(caller.connection.trust);
            if is_message && checked.is_ok() {
                return call_handler(app, meter.endpoint(), &route, request, caller).await;
            }
            let admitted = admit::admit(&mut caller, &route, method.clone(), request.headers());
            let handling =
                checked.map(|()| call_handler(app, meter.endpoint(), &route, request, caller));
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
    let trace = meter.finish(&method, route.path, &mut response);
    // Node names are hidden from unauthenticated clients.
    if !is_anonymous && !omits_node_headers(&response) {
        add_node_headers(app, trace, &mut response);
    }
    response
}

/// Checks the origin, the encoding, the token and the addressee of a request, and that this node
/// may serve it. Tells `caller` what the token has shown.
async fn check(caller: &mut Caller, route: &Route, request: &mut Request) -> Result<(), ApiError> {
    let app = &caller.app;
    origin::check_origin(request, &app.auth, Some(app))?;
    body::check_content_encoding(request)?;
    // Boxed: keeps these futures out of the requests that do not need them.
    if app.auth.requires_auth() {
        caller.access = Box::pin(authenticate(app, route, &caller.connection, request)).await?;
    } else if has_optional_token(request) {
        caller.optional_token = Box::pin(identify_author(app, route, request)).await?;
    }
    if let Some(addressee) = request.headers().get(ADDRESSEE) {
        forward::check_addressee(app, addressee.as_bytes())?;
    }
    if !route.is_served_when_fenced() {
        app.store.check_not_fenced()?;
    }
    Ok(())
}

/// Returns the future of the handler, within the injected faults if this node has an injector.
fn call_handler<'a>(
    app: &'a App,
    endpoint: &EndpointInfo,
    route: &'a Route,
    request: Request,
    caller: Caller,
) -> BoxFuture<'a, Response> {
    let call = move |request| route.call(request, caller);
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
    // `admit` has put it there, if the response is large.
    let budget: Budget = response.extensions().get().cloned().unwrap_or_default();
    *response.body_mut() = budget.hold(error.to_problem_json().into()).into();
    response.extensions_mut().insert(error);
}
