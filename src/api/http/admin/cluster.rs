//! Shows this node and the members: `GET /`, `GET /heartbeat` and `GET /v1/cluster`.

use std::time::Duration;

use axum::extract::State;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value as Json, json};
use tokio::time::Instant;

use crate::api::common::error::ApiError;
use crate::api::common::forward;
use crate::api::common::params::{self, Param, Params};
use crate::api::{App, Lab};
use crate::store::{Member, Room, Seen, Shape, Status};
use crate::types::{Index, whole_ms};

/// Default time that a follower waits for the leader's view before it answers with its own.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);
/// Parameters of `GET /v1/cluster`.
pub(crate) const VIEW: &[Param] = &[params::timeout("500ms"), params::FORWARD];

/// `GET /`: this node's role, and links to the other routes. `None`: a client without a token gets
/// only the links.
pub(crate) fn root(app: Option<&App>, paths: &[&'static str]) -> axum::Json<Json> {
    let Some(app) = app else {
        return axum::Json(json!({"name": "bitacora", "links": links(paths)}));
    };
    let status = app.store.status();
    axum::Json(json!({
        "name": "bitacora",
        "version": env!("CARGO_PKG_VERSION"),
        "node": app.me.name.as_str(),
        "role": status.role.as_str(),
        "leader": leader(app, &status),
        "links": links(paths),
    }))
}

/// The other paths by their last part before a parameter, those without parameters first.
fn links(paths: &[&'static str]) -> Map<String, Json> {
    let paths = paths.iter().copied().filter(|path| *path != "/");
    let (with, without): (Vec<_>, Vec<_>) = paths.partition(|path| path.contains('{'));
    let mut links = Map::new();
    for path in without.into_iter().chain(with) {
        let before = path.split("/{").next().unwrap_or(path);
        let name = before.rsplit('/').next().unwrap_or(before);
        links.entry(name).or_insert_with(|| json!(path));
    }
    links
}

fn leader<'a>(app: &App, status: &'a Status) -> Option<&'a str> {
    app.store.leader_now(status).map(|leader| leader.name.as_str())
}

/// `GET /heartbeat`: the status of this node.
pub(crate) async fn heartbeat(State(app): State<App>) -> axum::Json<Json> {
    let status = app.store.status();
    let (applied, state_hash) = app.store.fingerprint();
    let disk = app.store.disk_space();
    axum::Json(json!({
        "cluster_id": app.store.identity().cluster.to_string(),
        "node": app.me.name.as_str(),
        "raft_id": app.store.identity().node.get(),
        "role": status.role.as_str(),
        "term": status.term.get(),
        "leader": leader(&app, &status),
        "commit_index": status.committed.map(Index::get),
        "applied_index": applied.map(Index::get),
        "state_hash": state_hash,
        "pid": app.me.pid,
        "uptime_ms": app.me.uptime_ms(),
        "faults": app.lab.as_ref().map(Lab::document),
        "version": env!("CARGO_PKG_VERSION"),
        "disk": {
            "free_bytes": disk.free, "reserve_bytes": disk.reserve,
            "short": disk.room != Room::Enough,
        },
    }))
}

/// `GET /v1/cluster` and `GET /v1/cluster/members`: all members as the leader sees them, or as this
/// node sees them if no leader answers.
pub(crate) async fn cluster(State(app): State<App>, head: Parts) -> Result<Response, ApiError> {
    let mut params = Params::parse(&head.uri)?;
    let timeout = params.timeout(LEADER_TIMEOUT)?;
    let may_forward = params.flag("forward", true)?;
    params.finish(VIEW)?;
    let until = Instant::now() + timeout;
    if let Some(view) = forward::leaders_view(&app, &head, until, may_forward).await {
        return Ok(view);
    }
    Ok(axum::Json(own_view(&app)).into_response())
}

/// The members as this node sees them.
pub(super) fn own_view(app: &App) -> Json {
    let status = app.store.status();
    let seen = app.store.seen(&status, app.store.lease());
    // Only a leader with a majority has current data. The data of another node may be old.
    let is_confirmed = seen.is_some() && app.store.readiness().is_ok();
    let takes_writes = is_confirmed && !app.store.is_state_full();
    let shape = seen.as_ref().filter(|_| takes_writes).map(|seen| Shape::of(seen));
    let of = |member: &Member| seen.iter().flatten().find(|seen| seen.node == member.node);
    let members: Vec<_> = status.members.iter().map(|one| member(app, one, of(one))).collect();
    json!({
        "cluster_id": app.store.identity().cluster.to_string(),
        "leader": leader(app, &status),
        "term": status.term.get(),
        "asked": app.me.name.as_str(),
        "view": if is_confirmed { "leader" } else { "own" },
        "takes_writes": shape.as_ref().map(Shape::takes_writes).or(is_confirmed.then_some(false)),
        "may_fail": shape.map(|shape| shape.may_fail()),
        "members": members,
    })
}

fn member(app: &App, member: &Member, seen: Option<&Seen>) -> Json {
    // A node knows only its own faults. Other members show theirs in `GET /heartbeat`.
    let lab = app.lab.as_ref().filter(|_| member.name == app.me.name);
    json!({
        "name": member.name.as_str(),
        "raft_id": member.node.get(),
        "url": member.client_url.as_str(),
        "peer_url": member.url.as_str(),
        "role": if member.is_voter { "voter" } else { "learner" },
        "reachable": seen.map(Seen::answers),
        "counts": seen.map(Seen::is_well),
        "match_index": seen.and_then(|seen| seen.matched).map(Index::get),
        "lag_entries": seen.and_then(Seen::lacks),
        "last_ack_ms": seen.and_then(|seen| seen.silence).map(whole_ms),
        "snapshot": app.store.snapshot_to(member),
        "faults": lab.map(Lab::document),
    })
}
