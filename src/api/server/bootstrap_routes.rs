//! The routes of a node that belongs to no cluster yet: health, metrics, and what the node waits
//! for.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use bitacora_api_types::Heartbeat;
use bitacora_peer::Rpc;
use bitacora_peer::inbox::Inbox;
use bitacora_telemetry::Metrics;
use tokio::sync::watch;

use super::authenticate::authenticate_during_bootstrap;
use super::error_format::ErrorFormat;
use super::origin;
use super::routes::connection_of;
use crate::api::app::NodeInfo;
use crate::api::app::auth_policy::AuthPolicy;
use crate::api::auth::access::Permission;
use crate::api::common::error::ApiError;
use crate::api::http::admin::health;
use crate::api::http::peers::{self, PeerContext};
use crate::api::http::web_ui;
use crate::api::service::readiness;
use crate::store::{ErrorCode, Role, StartupProgress, WriteOutcome};

/// Shared state of these handlers.
#[derive(Clone)]
pub struct BootstrapState {
    /// Handles bootstrap messages.
    pub inbox: Inbox,
    /// What the node waits for.
    pub progress: watch::Receiver<StartupProgress>,
    /// Whether the node waits only for initial members that do not run.
    pub waits_for_absent_members: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Name, process and start time of this node.
    pub node_info: NodeInfo,
    pub metrics: Arc<Metrics>,
    /// The authentication required of clients and peers.
    pub auth: AuthPolicy,
}

impl BootstrapState {
    fn authenticate(&self, permission: Permission, request: &Request) -> Result<(), ApiError> {
        authenticate_during_bootstrap(&self.auth, permission, &connection_of(request), request)
    }
}

/// Builds the routes.
pub fn router(state: BootstrapState) -> Router {
    Router::new()
        .route("/", get(root))
        .route("/livez", get(health::livez))
        .route("/readyz", get(readyz))
        .route("/heartbeat", get(heartbeat))
        .route("/metrics", get(metrics))
        .route(Rpc::Control.path(), post(receive_control_message))
        .method_not_allowed_fallback(not_ready)
        .fallback(not_ready)
        .layer(middleware::from_fn_with_state(
            state.auth.clone(),
            origin::origin_middleware,
        ))
        .with_state(state)
}

async fn receive_control_message(
    State(state): State<BootstrapState>,
    request: Request,
) -> Response {
    let context = PeerContext {
        inbox: &state.inbox,
        metrics: &state.metrics,
        is_node: state.auth.may_act_as_node(connection_of(&request).trust),
        admission: None,
    };
    peers::handle_message(context, Rpc::Control, request)
        .await
        .into_response()
}

/// The web UI shows what this node waits for.
async fn root(State(state): State<BootstrapState>, request: Request) -> Response {
    if state.authenticate(Permission::Public, &request).is_ok()
        && let Some(page) = web_ui::serve_if_browser(request.headers(), &[])
    {
        return page;
    }
    not_ready_error(&state, &request).into_response()
}

/// Kubernetes replaces the next pod only when this one is ready. So `bootstrap=true` lets a rollout
/// repair the other initial members, without which this node would never be ready.
async fn readyz(State(state): State<BootstrapState>, request: Request) -> Response {
    let accepts_bootstrap = request.uri().query() == Some("bootstrap=true");
    if accepts_bootstrap && (state.waits_for_absent_members)() {
        return "waiting for initial members that do not run\n".into_response();
    }
    not_ready(State(state), request).await
}

async fn metrics(
    State(state): State<BootstrapState>,
    request: Request,
) -> Result<String, ApiError> {
    state.authenticate(Permission::Metrics, &request)?;
    Ok(state.metrics.render())
}

async fn heartbeat(
    State(state): State<BootstrapState>,
    request: Request,
) -> Result<axum::Json<Heartbeat>, ApiError> {
    state.authenticate(Permission::Metrics, &request)?;
    let progress = state.progress.borrow().clone();
    Ok(axum::Json(Heartbeat {
        node: state.node_info.name.to_string(),
        role: Role::Learner.into(),
        pid: state.node_info.pid,
        uptime_ms: state.node_info.uptime_ms(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        waiting_for: Some(progress.text),
        startup_phase: Some(progress.phase),
        ..Heartbeat::default()
    }))
}

async fn not_ready(State(state): State<BootstrapState>, request: Request) -> Response {
    let response = not_ready_error(&state, &request).into_response();
    ErrorFormat::of(&request).apply(response)
}

fn not_ready_error(state: &BootstrapState, request: &Request) -> ApiError {
    let detail = match state.authenticate(Permission::Metrics, request) {
        Ok(()) => state.progress.borrow().text.clone(),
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
