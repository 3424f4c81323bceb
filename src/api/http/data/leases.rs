//! Leases: `POST /v1/leases`, `GET /v1/leases`, and `GET`, `DELETE` and
//! `POST …/keepalive` of a single one.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bitacora_api::{Lease, Leases, NewLease};
use bitacora_state::command::txn::{TxnOp, TxnOpResult};
use bitacora_state::command::{Command, Outcome};
use bitacora_types::{LeaseId, parse_duration, whole_ms};
use bytes::Bytes;
use serde::Serialize;
use tokio::time::Instant;

use super::put::{self, WriteEndpoint};
use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::api::common::fields::{key_item, to_json};
use crate::api::common::forward::{self, Served};
use crate::api::common::names::LEASES_PREFIX;
use crate::api::common::params::{self, Param, ParamKind, Params};
use crate::api::common::{body, read, receipt};
use crate::store::{LeaseReport, StoreError};

/// How many keys of each lease are shown.
const LISTED_KEYS_MAX: usize = 1000;
/// Parameters of `GET /v1/leases`.
pub(crate) const LIST_PARAMS: &[Param] = &[
    Param::new(
        "cursor",
        ParamKind::Text("LeaseId", None),
        "The `next_cursor` of the previous page.",
    ),
    params::LIMIT,
    params::TIMEOUT,
    params::FORWARD,
];
/// Parameters of requests that only the leader can serve.
pub(crate) const LEADER_READ_PARAMS: &[Param] = &[params::TIMEOUT, params::FORWARD];

/// `POST /v1/leases`.
pub(crate) async fn grant(State(app): State<App>, request: Request) -> Response {
    let build = |head: &Parts, body: Bytes, _: &mut Params| {
        params::refuse_precondition(&head.headers)?;
        let NewLease { ttl, lease } = body::parse_json_object(&body, "{\"ttl\":\"10s\"}")?;
        let ttl_ms = params::check_ttl(parse_duration(&ttl)?)?;
        let lease = lease.map(|lease| lease.parse()).transpose()?;
        Ok(Command::Txn(vec![TxnOp::Grant { lease, ttl_ms }].into()))
    };
    write(&app, request, build).await
}

/// `DELETE /v1/leases/{id}`.
pub(crate) async fn revoke(State(app): State<App>, request: Request) -> Response {
    let build = |head: &Parts, _: Bytes, _: &mut Params| {
        params::refuse_precondition(&head.headers)?;
        Ok(Command::Txn(vec![TxnOp::Revoke { lease: parse_lease_id(head)?, granted: None }].into()))
    };
    write(&app, request, build).await
}

/// Performs a write with one op. Its result becomes a part of the receipt.
async fn write(
    app: &App,
    request: Request,
    build: impl FnOnce(&Parts, Bytes, &mut Params) -> Result<Command, ApiError>,
) -> Response {
    let id = params::path_suffix(request.uri(), LEASES_PREFIX).parse().ok();
    let (head, body) = request.into_parts();
    let request = Request::from_parts(head.clone(), body);
    let done = match put::perform_write(app, WriteEndpoint::default(), request, build).await {
        Ok(receipt) => receipt,
        Err(error) => return error.into_response(),
    };
    let result = if let Outcome::Txn(txn) = &done.outcome { txn.results.first() } else { None };
    let missing = match (result, id) {
        (Some(TxnOpResult::Granted { lease }), _) => {
            // The first response was lost, and the lease may have expired since then.
            if !done.is_duplicate || !Box::pin(has_ended(app, head, *lease)).await {
                return receipt::response_with_lease(&done, &lease.to_string());
            }
            *lease
        }
        (Some(TxnOpResult::Revoked { keys: None }), Some(id)) => id,
        _ => return receipt::response(&done, false),
    };
    ApiError::from(StoreError::NoSuchLease(missing)).into_response()
}

/// Sends a keep-alive for the client of `head`. True if the leader says that the lease has ended.
async fn has_ended(app: &App, mut head: Parts, lease: LeaseId) -> bool {
    head.uri = format!("{LEASES_PREFIX}{lease}/keepalive").parse().unwrap_or_default();
    keep_alive(State(app.clone()), head).await.into_response().status() == StatusCode::NOT_FOUND
}

fn parse_lease_id(head: &Parts) -> Result<LeaseId, ApiError> {
    let id = params::path_suffix(&head.uri, LEASES_PREFIX);
    Ok(id.strip_suffix("/keepalive").unwrap_or(&id).parse()?)
}

/// `POST /v1/leases/{id}/keepalive`.
pub(crate) async fn keep_alive(State(app): State<App>, head: Parts) -> Result<Response, ApiError> {
    let id = parse_lease_id(&head)?;
    let principal = Access::from_extensions(&app, &head.extensions).principal();
    let keep_alive = |()| app.store.keep_alive(principal.as_ref(), id).map(|it| to_lease_json(&it));
    serve_on_leader(&app, &head, LEADER_READ_PARAMS, |_| Ok(()), keep_alive).await
}

/// `GET /v1/leases/{id}`.
pub(crate) async fn get(State(app): State<App>, head: Parts) -> Result<Response, ApiError> {
    let id = parse_lease_id(&head)?;
    let access = Access::from_extensions(&app, &head.extensions);
    let find = |()| {
        let found = app.store.leases(Some(id), 1, LISTED_KEYS_MAX)?.into_iter().next();
        let found = found.filter(|found| found.id == id).ok_or(StoreError::NoSuchLease(id))?;
        Ok(to_lease_json(&access.authorize_lease(found)?))
    };
    serve_on_leader(&app, &head, LEADER_READ_PARAMS, |_| Ok(()), find).await
}

/// `GET /v1/leases`.
pub(crate) async fn list(State(app): State<App>, head: Parts) -> Result<Response, ApiError> {
    let parse_params = |params: &mut Params| {
        let cursor = params.text("cursor")?.map(|id| id.parse::<LeaseId>()).transpose()?;
        Ok((cursor, params.limit()?))
    };
    let find = |(cursor, limit): (Option<LeaseId>, usize)| {
        let mut found = app.store.leases(cursor, limit.saturating_add(1), 0)?;
        let next = if found.len() > limit { found.pop().map(|it| it.id.to_string()) } else { None };
        let leases: Vec<_> = found.iter().map(to_lease_json).collect();
        Ok(Leases { leases, next_cursor: next })
    };
    serve_on_leader(&app, &head, LIST_PARAMS, parse_params, find).await
}

/// Serves a request on the leader, after a majority has confirmed that it still leads.
pub(crate) async fn serve_on_leader<T: Clone, R: Serialize>(
    app: &App,
    head: &Parts,
    known: &[Param],
    parse_params: impl FnOnce(&mut Params) -> Result<T, ApiError>,
    find: impl Fn(T) -> Result<R, StoreError>,
) -> Result<Response, ApiError> {
    let mut params = Params::parse(&head.uri)?;
    let deadline = Instant::now() + params.timeout(app.config.limits.request_timeout)?;
    let may_forward = params.flag("forward", true)?;
    let parsed = parse_params(&mut params)?;
    params.refuse_unknown(known)?;
    let routed = forward::Request::new(head, Bytes::new(), deadline, may_forward);
    // A keep-alive may come twice.
    let routed = forward::Request { is_idempotent: true, ..routed };
    let access = Access::from_extensions(app, &head.extensions);
    match read::read_or_forward(app, &routed, &access, || find(parsed.clone())).await? {
        Served::Forwarded(response) => Ok(response),
        Served::Local(found) => Ok(receipt::json_response(to_json(&found))),
    }
}

fn to_lease_json(lease: &LeaseReport) -> Lease {
    let keys = (!lease.keys.is_empty())
        .then(|| lease.keys.iter().map(|key| key_item(key.as_bytes())).collect());
    Lease {
        id: lease.id.to_string(),
        ttl_ms: whole_ms(lease.ttl),
        remaining_ms: whole_ms(lease.remaining),
        key_count: lease.keys_len,
        keys,
    }
}
