//! The Maintenance and Auth services, and `GET /version` and `GET /health`.

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bitacora_security::token::TokenText;
use bitacora_state::command::txn::KeyRange;
use bitacora_types::Index;
use schemars::JsonSchema;
use serde::Serialize;

use super::budget;
use super::call::{Call, current_header, header};
use super::errors::{AUTH_NOT_ENABLED, BAD_PASSWORD, NO_LEADER, UNKNOWN_OPTION, UNKNOWN_SERVICE};
use super::method::Method;
use super::proto::alarm_member::AlarmType;
use super::proto::alarm_request::AlarmAction;
use super::proto::health_check_response::ServingStatus;
use super::proto::{
    AlarmMember, AlarmRequest, AlarmResponse, AuthStatusResponse, AuthenticateRequest,
    AuthenticateResponse, Empty, HashKvRequest, HashKvResponse, HeaderResponse, HealthCheckRequest,
    HealthCheckResponse, StatusResponse,
};
use super::reply::Reply;
use super::status::Status;
use super::translate::range::{self, to_i64};
use crate::api::app::App;
use crate::api::auth::access::{Access, Permission, unauthenticated_error};
use crate::api::auth::bearer;
use crate::api::common::error::ApiError;
use crate::api::service::{body, readiness};
use crate::store::{Consistency, ErrorCode, SpaceLevel, Store};

/// The etcd release whose API this is. Clients choose features by it: Kubernetes trusts the
/// progress of watches from 3.5.13 on.
const VERSION: &str = "3.5.30";
const CLUSTER_VERSION: &str = "3.5.0";
/// One page, which an empty etcd has too. etcdctl 3.6 divides by the size.
const DB_MIN_BYTES: u64 = 4096;
/// Maximum body of a request that needs no token.
const AUTHENTICATE_MAX_BYTES: u64 = 4 << 10;

#[derive(Serialize, JsonSchema)]
pub(crate) struct EtcdVersion {
    etcdserver: &'static str,
    etcdcluster: &'static str,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct EtcdHealth<'a> {
    health: &'static str,
    reason: &'a str,
}

pub(super) async fn status(call: Call, _: Empty) -> Result<Reply<StatusResponse>, Status> {
    let store = &call.app.store;
    let status = store.status();
    // In etcd's API, the id 0 means that there is no leader.
    let leader = store
        .current_leader(&status)
        .map_or(0, |leader| leader.node.get());
    let own_id = store.identity().node;
    let usage = store.storage_usage();
    let size_bytes = store.state_bytes() + usage.value_table_bytes + usage.history_table_bytes;
    let size = to_i64(size_bytes.max(DB_MIN_BYTES));
    Ok(Reply::new(StatusResponse {
        header: Some(call.header()),
        version: VERSION.to_owned(),
        db_size: size,
        leader,
        raft_index: status.committed.map_or(0, Index::get),
        raft_term: status.term.get(),
        raft_applied_index: status.applied.map_or(0, Index::get),
        errors: if leader == 0 {
            vec![NO_LEADER.to_string()]
        } else {
            Vec::new()
        },
        db_size_in_use: size,
        is_learner: status.member(own_id).is_some_and(|member| !member.is_voter),
    }))
}

/// A node has the alarm `NOSPACE` while it refuses writes for lack of space. The alarm is raised
/// and cleared automatically.
pub(super) async fn alarm(
    call: Call,
    request: AlarmRequest,
) -> Result<Reply<AlarmResponse>, Status> {
    let action = AlarmAction::try_from(request.action).map_err(|_| UNKNOWN_OPTION)?;
    let store = &call.app.store;
    if action == AlarmAction::Activate {
        let detail =
            "alarms are raised and cleared automatically; `bitacora doctor` reports what is wrong";
        return Err(ApiError::new(ErrorCode::RouteNotFound, detail).into());
    }
    let is_wanted = action == AlarmAction::Get && request.alarm() != AlarmType::Corrupt;
    let mut alarms = Vec::new();
    if is_wanted && is_full(store) {
        alarms.push(AlarmMember {
            member_id: store.identity().node.get(),
            alarm: AlarmType::Nospace.into(),
        });
    }
    let header = Some(call.header());
    Ok(Reply::new(AlarmResponse { header, alarms }))
}

fn is_full(store: &Store) -> bool {
    store.is_state_full() || store.disk_space().level != SpaceLevel::Enough
}

/// gRPC's health check, for the probes of Kubernetes and for load balancers.
pub(super) async fn check_health(
    call: Call,
    request: HealthCheckRequest,
) -> Result<Reply<HealthCheckResponse>, Status> {
    if !request.service.is_empty() {
        return Err(UNKNOWN_SERVICE.into());
    }
    let is_ready =
        !call.app.tasks.stop_token().is_requested() && call.app.store.readiness().is_ok();
    let status = if is_ready {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    };
    Ok(Reply::new(HealthCheckResponse {
        status: status.into(),
    }))
}

/// Does nothing: garbage is collected automatically.
pub(super) async fn defragment(_: Call, _: Empty) -> Result<Reply<HeaderResponse>, Status> {
    Ok(Reply::new(HeaderResponse::default()))
}

/// `HashKV` and `Hash`, whose response is a part of this one. All nodes have the same hash at the
/// same revision.
///
/// This needs the right to read all keys: a client could guess a value from the hashes around it.
pub(super) async fn hash_kv(
    call: Call,
    request: HashKvRequest,
) -> Result<Reply<HashKvResponse>, Status> {
    let store = &call.app.store;
    let hash = move |store: &Store| hash_keys(store, request.revision);
    let hash = store
        .run_blocking(&call.budget, call.deadline, hash)
        .await??;
    call.access.revalidate(&call.app)?;
    let compacted = store.compacted_index();
    Ok(Reply::new(HashKvResponse {
        header: Some(header(&call.app, hash.current_revision)),
        hash: u32::try_from(hash.sum & u128::from(u32::MAX)).unwrap_or_default(),
        compact_revision: compacted.map_or(-1, |at| to_i64(at.get())),
        hash_revision: to_i64(hash.hashed_revision.get()),
    }))
}

struct KeysHash {
    /// The sum of the digests of all keys.
    sum: u128,
    hashed_revision: Index,
    current_revision: Index,
}

/// Hashes the keys at the requested revision, or at the current one if the request names none.
fn hash_keys(store: &Store, requested_revision: i64) -> Result<KeysHash, Status> {
    let view = store.state_view(Consistency::Stale).value;
    let all = KeyRange::all();
    let current_revision = budget::revision(&view);
    let at = range::revision_index(requested_revision).unwrap_or(current_revision);
    let hashed_revision = budget::check_revision(&view, at)?;
    let mut sum = 0_u128;
    for found in view.range_at(hashed_revision, &all)? {
        let (key, entry) = found?;
        // The digest of an erased value would let a client test guesses.
        view.values().check_not_erased(&key, &entry)?;
        sum = sum.wrapping_add(entry.digest());
    }
    Ok(KeysHash {
        sum,
        hashed_revision,
        current_revision,
    })
}

/// Whether clients need a token. Tokens have no revision of their own.
pub(super) async fn auth_status(call: Call, _: Empty) -> Result<Reply<AuthStatusResponse>, Status> {
    let header = Some(call.header());
    let enabled = call.app.auth.requires_auth();
    Ok(Reply::new(AuthStatusResponse {
        header,
        enabled,
        auth_revision: 1,
    }))
}

/// `GET /version`.
pub(crate) async fn version() -> Response {
    axum::Json(EtcdVersion {
        etcdserver: VERSION,
        etcdcluster: CLUSTER_VERSION,
    })
    .into_response()
}

/// `GET /health`. With `serializable=true`, the node needs no leader. With `exclude=NOSPACE`, it
/// may be full. Like etcd, this ignores other parameters.
pub(crate) async fn health(
    State(app): State<App>,
    State(access): State<Access>,
    head: Parts,
) -> Response {
    let query = head.uri.query().unwrap_or_default();
    let has = |wanted: &str| query.split('&').any(|pair| pair == wanted);
    let ready = if has("serializable=true") {
        Ok(())
    } else {
        readiness::check(&app, &access)
    };
    let has_alarm = is_full(&app.store) && !has("exclude=NOSPACE");
    let reason = match &ready {
        Err(error) => error.detail(),
        Ok(()) if has_alarm => "ALARM NOSPACE",
        Ok(()) => {
            let healthy = EtcdHealth {
                health: "true",
                reason: "",
            };
            return axum::Json(healthy).into_response();
        }
    };
    let unhealthy = EtcdHealth {
        health: "false",
        reason,
    };
    (StatusCode::SERVICE_UNAVAILABLE, axum::Json(unhealthy)).into_response()
}

/// `POST /v3/auth/authenticate`: the password is a token.
pub(super) async fn authenticate(call: Call, body: Body) -> Result<Response, Status> {
    let Call {
        app,
        head,
        budget,
        deadline,
        encoding,
        ..
    } = call;
    if app.auth.keyring().is_none() {
        return Err(AUTH_NOT_ENABLED.into());
    }
    // This call needs no token, so a large body is not read.
    let body = body::read_up_to(
        body,
        &head.headers,
        &budget,
        AUTHENTICATE_MAX_BYTES,
        deadline,
    )
    .await?;
    let AuthenticateRequest { password, .. } =
        encoding.decode(&encoding.decompress(body, AUTHENTICATE_MAX_BYTES)?)?;

    let presented =
        TokenText::parse(&password).map_err(|why| unauthenticated_error(&why.to_string()));
    match bearer::resolve_access(&app, Permission::Authenticated, presented.map(Some)).await {
        Ok(_) => {}
        Err(error) if error.code() == ErrorCode::Unauthenticated => return Err(BAD_PASSWORD.into()),
        Err(error) => return Err(error.into()),
    }
    let header = Some(current_header(&app));
    let reply = Reply::new(AuthenticateResponse {
        header,
        token: password,
    });
    reply
        .into_response(&app, Method::Authenticate, encoding)
        .await
}
