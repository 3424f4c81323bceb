//! What etcd's clients ask of a node: members, status, version, health, and the name of a user.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use tokio::time::Instant;

use super::call::{Call, header};
use super::form::Form;
use super::proto::errors::{BAD_PASSWORD, NO_LEADER, NO_TOKENS};
use super::proto::messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, AuthStatusResponse,
    AuthenticateRequest, AuthenticateResponse, HashKvRequest, HashKvResponse, Header, Member,
    MemberListResponse, StatusResponse,
};
use super::proto::range::{self, signed};
use super::proto::{CLUSTER_VERSION, VERSION};
use super::room;
use crate::api::App;
use crate::api::common::auth::access::{Need, token_needed};
use crate::api::common::auth::bearer;
use crate::api::common::body;
use crate::api::common::error::ApiError;
use crate::api::http::admin::health;
use crate::api::http::data::get;
use crate::command::txn::KeyRange;
use crate::security::token::TokenText;
use crate::store::{Consistency, ErrorCode, Room, Store, StoreError};
use crate::types::Index;

/// Maximum body of a request that needs no token.
const AUTHENTICATE_MAX_BYTES: u64 = 4 << 10;

pub(super) fn members(call: &Call) -> Response {
    let Call { app, .. } = call;
    let members = app.store.status().members;
    let members = members.iter().map(|member| Member {
        id: member.node.get(),
        name: member.name.as_str().to_owned(),
        peer_urls: vec![member.url.to_string()],
        client_urls: vec![app.guard.for_clients(&member.client_url)],
        is_learner: !member.is_voter,
    });
    let members = members.collect();
    // Only this answer has no revision.
    let header = Some(Header { revision: 0, ..header(app, Index::default()) });
    call.form.answer(&MemberListResponse { header, members })
}

pub(super) fn status(call: &Call) -> Response {
    let store = &call.app.store;
    let status = store.status();
    let leader = store.leader_now(&status).map_or(0, |leader| leader.node.get());
    let me = store.identity().node;
    let size = signed(store.state_bytes());
    call.form.answer(&StatusResponse {
        header: Some(header(&call.app, store.revision().0)),
        version: VERSION.to_owned(),
        db_size: size,
        leader,
        raft_index: status.committed.map_or(0, Index::get),
        raft_term: status.term.get(),
        raft_applied_index: status.applied.map_or(0, Index::get),
        errors: if leader == 0 { vec![NO_LEADER.to_string()] } else { Vec::new() },
        db_size_in_use: size,
        is_learner: status.member(me).is_some_and(|member| !member.is_voter),
    })
}

/// A node has the alarm `NOSPACE` while it refuses writes for lack of space. The alarm begins and
/// ends by itself.
pub(super) fn alarm(call: &Call) -> Result<Response, ApiError> {
    let (AlarmRequest { action, .. }, store) = (call.message()?, &call.app.store);
    if action == AlarmAction::Activate {
        let detail = "alarms begin and end by themselves; `bitacora doctor` says what is wrong";
        return Err(ApiError::new(ErrorCode::NoSuchRoute, detail));
    }
    let is_full = store.is_state_full() || store.disk_space().room != Room::Enough;
    let alarm = AlarmMember { member_id: store.identity().node.get(), alarm: AlarmType::NoSpace };
    let alarms = Some(alarm).filter(|_| is_full && action == AlarmAction::Get);
    let header = Some(header(&call.app, store.revision().0));
    Ok(call.form.answer(&AlarmResponse { header, alarms: alarms.into_iter().collect() }))
}

/// Nodes have the same hash at the same revision. The answer to `Hash` is a part of this one.
pub(super) async fn hash_kv(call: Call) -> Result<Response, ApiError> {
    // A client could compare the hashes before and after a write, and guess the written value.
    call.access().check(Need::AllKeys)?;
    let at = range::at(call.message::<HashKvRequest>()?.revision);
    let view = call.app.store.view(Consistency::Stale).value;
    call.access().check_again(&call.app)?;
    let (revision, compacted) = (room::revision(&view), call.app.store.compacted());
    let at = room::known(&view, at.unwrap_or(revision))?;
    let hash = move |_: &Store| {
        let all = KeyRange::all();
        let digests = view.range_at(at, &all)?.map(|(_, entry)| entry.digest());
        Ok::<_, StoreError>(digests.fold(0, u128::wrapping_add))
    };
    let hash = get::look(&call.app, call.until, hash).await??;
    Ok(call.form.answer(&HashKvResponse {
        header: Some(header(&call.app, revision)),
        hash: u32::try_from(hash & u128::from(u32::MAX)).unwrap_or_default(),
        compact_revision: compacted.map_or(-1, |at| signed(at.get())),
        hash_revision: signed(at.get()),
    }))
}

/// Whether clients need a token. Tokens have no revision of their own.
pub(super) fn auth_status(call: &Call) -> Response {
    let header = Some(header(&call.app, call.app.store.revision().0));
    let enabled = call.app.guard.is_closed();
    call.form.answer(&AuthStatusResponse { header, enabled, auth_revision: 1 })
}

/// `GET /version`.
pub(in crate::api) async fn version() -> Response {
    axum::Json(json!({"etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION})).into_response()
}

/// `GET /health`.
pub(in crate::api) async fn health(state: State<App>, head: Parts) -> Response {
    match health::readyz(state, head).await {
        Ok(_) => axum::Json(json!({"health": "true", "reason": ""})).into_response(),
        Err(error) => {
            let unhealthy = axum::Json(json!({"health": "false", "reason": error.detail()}));
            (StatusCode::SERVICE_UNAVAILABLE, unhealthy).into_response()
        }
    }
}

/// `POST /v3/auth/authenticate`: the password is a token.
pub(in crate::api) async fn authenticate(
    State(app): State<App>,
    request: Request,
) -> Result<Response, ApiError> {
    if app.guard.keyring().is_none() {
        return Err(NO_TOKENS.into());
    }
    // Anybody may ask this, so a long body is not read.
    let (head, body) = request.into_parts();
    let until = Instant::now() + app.config.limits.request_timeout;
    let body = body::read_up_to(body, &head.headers, AUTHENTICATE_MAX_BYTES, until).await?;
    let form = Form::of(&head.headers);
    let AuthenticateRequest { password, .. } =
        form.parse(&form.plain(body, AUTHENTICATE_MAX_BYTES)?)?;
    let shown = TokenText::parse(&password).map_err(|why| token_needed(&why.to_string()));
    match bearer::find(&app, Need::Token, shown.map(Some)).await {
        Ok(_) => {}
        Err(error) if error.code() == ErrorCode::TokenNeeded => return Err(BAD_PASSWORD.into()),
        Err(error) => return Err(error),
    }
    let header = Some(header(&app, app.store.revision().0));
    Ok(form.answer(&AuthenticateResponse { header, token: password }))
}
