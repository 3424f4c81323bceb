//! The routes of a node that belongs to no cluster yet: health, metrics, and what the node waits
//! for.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use bitacora_api::Heartbeat;
use bitacora_peer::Rpc;
use bitacora_peer::inbox::Inbox;
use bitacora_telemetry::Metrics;
use tokio::sync::watch;

use super::authenticate::authenticate_during_bootstrap;
use super::origin;
use crate::api::common::auth::access::Permission;
use crate::api::common::auth::policy::AuthPolicy;
use crate::api::common::error::ApiError;
use crate::api::common::paths::ETCD_PREFIX;
use crate::api::common::readiness;
use crate::api::http::admin::health;
use crate::api::http::peers::{self, PeerContext};
use crate::api::http::{legacy, web_ui};
use crate::api::{NodeInfo, etcd};
use crate::store::{ErrorCode, Role, WriteOutcome};

/// Shared state of these handlers.
#[derive(Clone)]
pub struct BootstrapState {
    /// Handles bootstrap messages.
    pub inbox: Inbox,
    /// What the node waits for, in words.
    pub progress: watch::Receiver<String>,
    /// Whether the node waits only for initial members that do not run.
    pub waits_for_absent_members: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Name, process and start time of this node.
    pub node_info: NodeInfo,
    pub metrics: Arc<Metrics>,
    /// The authentication required of clients and peers.
    pub auth: AuthPolicy,
}

/// Builds the routes.
pub fn router(state: BootstrapState) -> Router {
    let bootstrap = |State(state): State<BootstrapState>, request: Request| async move {
        let inbox = &state.inbox;
        let metrics = &*state.metrics;
        let auth = &state.auth;
        let context = PeerContext {
            inbox,
            metrics,
            auth,
            admission: None,
        };
        peers::handle_message(context, Rpc::Control, request).await
    };
    Router::new()
        .route("/", get(root))
        .route("/livez", get(health::livez))
        .route("/readyz", get(readyz))
        .route("/heartbeat", get(heartbeat))
        .route("/metrics", get(metrics))
        .route(Rpc::Control.path(), post(bootstrap))
        .method_not_allowed_fallback(not_ready)
        .fallback(not_ready)
        .layer(middleware::from_fn_with_state(
            state.auth.clone(),
            origin::origin_middleware,
        ))
        .with_state(state)
}

/// The web UI shows what this node waits for.
async fn root(State(state): State<BootstrapState>, request: Request) -> Response {
    let page = authenticate_during_bootstrap(&state.auth, Permission::Public, &request).ok();
    let page = page.and_then(|()| web_ui::serve_if_browser(request.headers(), &[]));
    page.unwrap_or_else(|| not_ready_error(&state, &request).into_response())
}

/// Kubernetes replaces the next pod only when this one is ready. So `bootstrap=true` lets a rollout
/// repair the other initial members, without which this node would never be ready.
async fn readyz(State(state): State<BootstrapState>, request: Request) -> Response {
    let is_wanted = request
        .uri()
        .query()
        .is_some_and(|it| it == "bootstrap=true");
    if is_wanted && (state.waits_for_absent_members)() {
        return "waiting for initial members that do not run\n".into_response();
    }
    not_ready(State(state), request).await
}

async fn metrics(
    State(state): State<BootstrapState>,
    request: Request,
) -> Result<String, ApiError> {
    authenticate_during_bootstrap(&state.auth, Permission::Metrics, &request)?;
    Ok(state.metrics.render())
}

async fn heartbeat(
    State(state): State<BootstrapState>,
    request: Request,
) -> Result<axum::Json<Heartbeat>, ApiError> {
    authenticate_during_bootstrap(&state.auth, Permission::Metrics, &request)?;
    Ok(axum::Json(Heartbeat {
        node: state.node_info.name.to_string(),
        role: Role::Learner.as_str().to_owned(),
        pid: state.node_info.pid,
        uptime_ms: state.node_info.uptime_ms(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        waiting_for: Some(state.progress.borrow().clone()),
        ..Heartbeat::default()
    }))
}

async fn not_ready(State(state): State<BootstrapState>, request: Request) -> Response {
    let refused = not_ready_error(&state, &request).into_response();
    let is_etcd = request.uri().path().starts_with(ETCD_PREFIX);
    if is_etcd {
        etcd::to_etcd_error(refused, etcd::Encoding::from_headers(request.headers()))
    } else if legacy::PATHS.contains(&request.uri().path()) {
        legacy::to_legacy_error(refused)
    } else {
        refused
    }
}

fn not_ready_error(state: &BootstrapState, request: &Request) -> ApiError {
    let detail = match authenticate_during_bootstrap(&state.auth, Permission::Metrics, request) {
        Ok(()) => state.progress.borrow().clone(),
        // A health check needs no token.
        Err(refused)
            if refused.code() == ErrorCode::Unauthenticated
                && ["/readyz", "/health", "/version"].contains(&request.uri().path()) =>
        {
            readiness::REDACTED_REASON.to_owned()
        }
        Err(refused) => return refused.with_outcome(WriteOutcome::NotApplied),
    };
    ApiError::new(ErrorCode::NotReady, detail)
        .with_outcome(WriteOutcome::NotApplied)
        .with_retry_after(Duration::from_secs(1))
}
