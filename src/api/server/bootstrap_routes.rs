//! The routes of a node that belongs to no cluster yet: health, metrics, and what the node waits
//! for.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use bitacora_peer::Rpc;
use bitacora_peer::inbox::Inbox;
use bitacora_telemetry::Metrics;
use tokio::sync::watch;

use super::authenticate::admit_early;
use super::origin;
use crate::api::common::auth::access::Permission;
use crate::api::common::auth::policy::AuthPolicy;
use crate::api::common::error::ApiError;
use crate::api::common::names::ETCD;
use crate::api::common::readiness;
use crate::api::http::admin::cluster::Heartbeat;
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
    /// Name, process and start time of this node.
    pub me: NodeInfo,
    /// Metrics.
    pub metrics: Arc<Metrics>,
    /// The authentication required of clients and peers.
    pub guard: AuthPolicy,
}

/// Builds the routes.
pub fn router(waiting: BootstrapState) -> Router {
    let found = |State(waiting): State<BootstrapState>, request: Request| async move {
        let (inbox, metrics, guard) = (&waiting.inbox, &*waiting.metrics, &waiting.guard);
        let door = PeerContext { inbox, metrics, guard, large: None };
        peers::answer(door, Rpc::Found, request).await
    };
    Router::new()
        .route("/", get(root))
        .route("/livez", get(health::livez))
        .route("/heartbeat", get(heartbeat))
        .route("/metrics", get(metrics))
        .route(Rpc::Found.path(), post(found))
        .route("/escribir", post(escribir))
        .method_not_allowed_fallback(not_ready)
        .fallback(not_ready)
        .layer(middleware::from_fn_with_state(waiting.guard.clone(), origin::check))
        .with_state(waiting)
}

/// The web UI shows what this node waits for.
async fn root(State(waiting): State<BootstrapState>, request: Request) -> Response {
    let page = admit_early(&waiting.guard, Permission::Nothing, &request).ok();
    let page = page.and_then(|()| web_ui::for_browser(request.headers()));
    page.unwrap_or_else(|| refusal(&waiting, &request).into_response())
}

async fn metrics(
    State(waiting): State<BootstrapState>,
    request: Request,
) -> Result<String, ApiError> {
    admit_early(&waiting.guard, Permission::Metrics, &request)?;
    Ok(waiting.metrics.render())
}

async fn heartbeat(
    State(waiting): State<BootstrapState>,
    request: Request,
) -> Result<axum::Json<Heartbeat>, ApiError> {
    admit_early(&waiting.guard, Permission::Metrics, &request)?;
    Ok(axum::Json(Heartbeat {
        cluster_id: None,
        node: waiting.me.name.clone(),
        role: Role::Learner,
        raft_id: None,
        faults: None,
        disk: None,
        term: 0,
        leader: None,
        commit_index: None,
        applied_index: None,
        state_hash: None,
        pid: waiting.me.pid,
        uptime_ms: waiting.me.uptime_ms(),
        version: env!("CARGO_PKG_VERSION"),
        waiting_for: Some(waiting.progress.borrow().clone()),
    }))
}

async fn escribir(State(waiting): State<BootstrapState>, request: Request) -> Response {
    legacy::complain(&refusal(&waiting, &request))
}

async fn not_ready(State(waiting): State<BootstrapState>, request: Request) -> Response {
    let refused = refusal(&waiting, &request).into_response();
    let is_of_etcd = request.uri().path().starts_with(ETCD);
    if is_of_etcd {
        etcd::to_etcd_error(refused, etcd::Encoding::of(request.headers()))
    } else {
        refused
    }
}

fn refusal(waiting: &BootstrapState, request: &Request) -> ApiError {
    let detail = match admit_early(&waiting.guard, Permission::Metrics, request) {
        Ok(()) => waiting.progress.borrow().clone(),
        // A health check needs no token.
        Err(refused)
            if refused.code() == ErrorCode::TokenNeeded
                && ["/readyz", "/health", "/version"].contains(&request.uri().path()) =>
        {
            readiness::REDACTED_REASON.to_owned()
        }
        Err(refused) => return refused.outcome(WriteOutcome::NotApplied),
    };
    ApiError::new(ErrorCode::NotReady, detail)
        .outcome(WriteOutcome::NotApplied)
        .retry_after(Duration::from_secs(1))
}
