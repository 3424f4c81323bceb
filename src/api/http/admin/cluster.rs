//! Shows this node and the members: `GET /`, `GET /heartbeat`, `GET /v1/cluster` and
//! `GET /v1/cluster/ok-to-stop`.

use std::time::Duration;

use axum::extract::State;
use axum::http::request::Parts;
use bitacora_api_types::{
    Cluster, ClusterMember, ClusterView, DiskStatus, Heartbeat, MemberRole, Verdict,
};
use bitacora_types::{Index, NodeName, whole_ms};
use bytes::Bytes;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value as Json};

use crate::api::app::{App, FaultInjector};
use crate::api::auth::caller::Caller;
use crate::api::common::error::ApiError;
use crate::api::forward::{self, Served};
use crate::api::http::extract::Context;
use crate::api::http::params::{self, Param, ParamKind};
use crate::store::{
    ChangeError, ClusterHealth, Force, Member, MemberStatus, Role, SpaceLevel, Status,
};

/// Default time that a follower waits for the leader's view before it responds with its own.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);
/// Parameters of `GET /v1/cluster`.
pub(crate) const CLUSTER_PARAMS: &[Param] = &[params::timeout("500ms"), params::FORWARD];

/// Default `timeout=` of `GET /v1/cluster/ok-to-stop`.
const OK_TO_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Its parameters.
pub(crate) const OK_TO_STOP_PARAMS: &[Param] = &[
    Param::new(
        "node",
        ParamKind::Text("Name", None),
        "The node that would stop; default: any one.",
    ),
    params::timeout("5s"),
    params::FORWARD,
];

/// The name of the server, and the paths of the API.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Root {
    name: &'static str,
    #[serde(flatten)]
    node: Option<RootNode>,
    #[schemars(extend("additionalProperties" = {"type": "string"}))]
    links: Map<String, Json>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct RootNode {
    version: &'static str,
    node: String,
    role: Role,
    leader: Option<String>,
}

pub(super) fn member_role(member: &Member) -> MemberRole {
    if member.is_voter {
        MemberRole::Voter
    } else {
        MemberRole::Learner
    }
}

/// The routes that a new user tries first. `/openapi.json` lists all others.
const ROOT_LINKS: [&str; 9] = [
    "/write",
    "/replicate",
    "/heartbeat",
    "/metrics",
    "/v1/kv",
    "/v1/log",
    "/v1/cluster",
    "/v1/cluster/doctor",
    "/openapi.json",
];

/// `GET /`: this node's role, and links to the main routes. Without `app`, which is for a client
/// without a token, the response has only the links.
pub(crate) fn root(app: Option<&App>) -> axum::Json<Root> {
    let node = app.map(|app| {
        let status = app.store.status();
        RootNode {
            version: env!("CARGO_PKG_VERSION"),
            node: app.node_info.name.to_string(),
            role: status.role,
            leader: leader(app, &status),
        }
    });
    let link = |path: &str| {
        let name = path.rsplit('/').next().unwrap_or(path);
        (name.to_owned(), path.into())
    };
    axum::Json(Root {
        name: "bitacora",
        node,
        links: Map::from_iter(ROOT_LINKS.map(link)),
    })
}

fn leader(app: &App, status: &Status) -> Option<String> {
    app.store
        .current_leader(status)
        .map(|leader| leader.name.to_string())
}

/// `GET /heartbeat`: the status of this node.
pub(crate) async fn heartbeat(State(app): State<App>) -> axum::Json<Heartbeat> {
    let status = app.store.status();
    let (applied, state_hash) = app.store.state_hash();
    let disk = app.store.disk_space();
    axum::Json(Heartbeat {
        cluster_id: Some(app.store.identity().cluster.to_string()),
        node: app.node_info.name.to_string(),
        raft_id: Some(app.store.identity().node.get()),
        role: status.role.into(),
        term: status.term.get(),
        leader: leader(&app, &status),
        commit_index: status.committed.map(Index::get),
        applied_index: applied.map(Index::get),
        state_hash: Some(state_hash),
        pid: app.node_info.pid,
        uptime_ms: app.node_info.uptime_ms(),
        faults: app
            .fault_injector
            .as_ref()
            .map(FaultInjector::active_faults),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        disk: Some(DiskStatus {
            free_bytes: disk.free,
            reserve_bytes: disk.reserve,
            low_space: disk.level != SpaceLevel::Enough,
        }),
        waiting_for: None,
        startup_phase: None,
    })
}

/// `GET /v1/cluster`: all members as the leader sees them, or as this node sees them if no leader
/// responds.
pub(crate) async fn cluster(
    State(caller): State<Caller>,
    head: Parts,
) -> Result<Served<axum::Json<Cluster>>, ApiError> {
    let context = Context::new(&caller, head, LEADER_TIMEOUT)?;
    let app = caller.app;
    if let Some(view) = forward::get_from_leader(&app, context.to_forward(Bytes::new())).await {
        return Ok(Served::Forwarded(view));
    }
    Ok(Served::Local(axum::Json(local_view(&app))))
}

/// `GET /v1/cluster/ok-to-stop`: whether the cluster can spare a node. Only the leader knows.
pub(crate) async fn ok_to_stop(
    State(caller): State<Caller>,
    head: Parts,
) -> Result<Served<axum::Json<Verdict>>, ApiError> {
    let mut context = Context::new(&caller, head, OK_TO_STOP_TIMEOUT)?;
    let app = caller.app;
    let name = context
        .params
        .text("node")?
        .map(|name| name.parse::<NodeName>());
    let name = name
        .transpose()
        .map_err(|error| params::bad_parameter("node", error))?;
    if let Some(verdict) = forward::get_from_leader(&app, context.to_forward(Bytes::new())).await {
        return Ok(Served::Forwarded(verdict));
    }
    let planned = app
        .store
        .cluster()
        .plan_stop(name.as_ref(), context.deadline)
        .await;
    let ok = planned
        .as_ref()
        .is_ok_and(|plan| plan.is_allowed(Force::No));
    let reason = match planned {
        Ok(plan) => plan.change,
        Err(ChangeError::NotLeader) => "no leader has responded".to_owned(),
        Err(error) => error.to_string(),
    };
    Ok(Served::Local(axum::Json(Verdict { ok, reason })))
}

/// The members as this node sees them.
pub(super) fn local_view(app: &App) -> Cluster {
    let status = app.store.status();
    let statuses = app.store.member_statuses(&status, app.store.leader_lease());
    // Only a leader with a majority has current data. The data of another node may be old.
    let is_confirmed = statuses.is_some() && app.store.readiness().is_ok();
    let health = match &statuses {
        Some(statuses) if is_confirmed && !app.store.is_state_full() => {
            Some(ClusterHealth::from_members(statuses))
        }
        _ => None,
    };
    // Unknown unless confirmed. A confirmed view lacks `health` only if the state is full, and then
    // the cluster is not writable.
    let writable = is_confirmed.then(|| health.as_ref().is_some_and(ClusterHealth::accepts_writes));

    let find_status = |member: &Member| {
        statuses
            .iter()
            .flatten()
            .find(|status| status.node == member.node)
    };
    let members = status
        .members
        .iter()
        .map(|member| cluster_member(app, member, find_status(member)))
        .collect();
    Cluster {
        cluster_id: app.store.identity().cluster.to_string(),
        leader: leader(app, &status),
        term: status.term.get(),
        served_by: app.node_info.name.to_string(),
        view: if is_confirmed {
            ClusterView::Leader
        } else {
            ClusterView::Own
        },
        writable,
        fault_tolerance: health.map(|health| health.failure_tolerance()),
        members,
        generations_before_erasure: app.store.generations_before_erasure(),
    }
}

fn cluster_member(app: &App, member: &Member, status: Option<&MemberStatus>) -> ClusterMember {
    // A node knows only its own faults. Other members show theirs in `GET /heartbeat`.
    let injector = if member.name == app.node_info.name {
        app.fault_injector.as_ref()
    } else {
        None
    };
    ClusterMember {
        name: member.name.to_string(),
        raft_id: member.node.get(),
        url: app.auth.client_url(&member.client_url),
        peer_url: member.url.to_string(),
        role: member_role(member),
        reachable: status.map(MemberStatus::is_alive),
        healthy: status.map(MemberStatus::is_healthy),
        problems: status.map(|status| status.health.clone()),
        problems_age_ms: status.and_then(|status| status.health_age).map(whole_ms),
        match_index: status.and_then(|status| status.matched).map(Index::get),
        lag_entries: status.and_then(MemberStatus::known_lag_entries),
        catch_up: status.and_then(|status| status.catch_up),
        last_ack_ms: status
            .and_then(|status| status.since_last_contact)
            .map(whole_ms),
        snapshot: app.store.snapshot_progress(member),
        erasure: app.store.erasure_progress(member.node),
        faults: injector.map(FaultInjector::active_faults),
    }
}
