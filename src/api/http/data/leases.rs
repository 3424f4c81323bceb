//! Leases: `POST /v1/leases`, `GET /v1/leases`, and `GET`, `DELETE` and
//! `POST …/keepalive` of a single one.

use std::time::Duration;

use axum::Json;
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, Method};
use axum::response::Response;
use bitacora_admission::Class;
use bitacora_api_types::{Lease, Leases, NewLease};
use bitacora_state::command::txn::{TxnOp, TxnOpResult};
use bitacora_state::command::{Command, Outcome};
use bitacora_types::{LeaseId, parse_duration, whole_ms};
use bytes::Bytes;
use tokio::time::Instant;

use crate::api::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::api::common::fields::key_item;
use crate::api::common::paths::LEASES_PREFIX;
use crate::api::forward::{self, Served};
use crate::api::http::extract::{Context, PathParam, WriteRequest, parse_json_object};
use crate::api::http::params::{self, Param, ParamKind};
use crate::api::http::response::Written;
use crate::api::service::read;
use crate::store::{ErrorCode, LeaseReport, Store, StoreError};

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

/// `POST /v1/leases`.
pub(crate) async fn grant(mut write: WriteRequest) -> Result<Written, ApiError> {
    let NewLease { ttl, lease } = parse_json_object(&write.body, r#"{"ttl":"10s"}"#)?;
    let ttl_ms = params::check_ttl(parse_duration(&ttl)?)?;
    let lease = lease.map(|lease| lease.parse()).transpose()?;
    let grant = TxnOp::Grant { lease, ttl_ms };
    let written = write.submit(Command::Txn(vec![grant].into())).await?;
    let Some(&TxnOpResult::Granted { lease }) = only_result(&written) else {
        return Ok(written);
    };
    // The first response was lost, and the lease may have expired since then.
    if written.receipt.is_duplicate && has_ended(&write.context, lease).await {
        return Err(StoreError::NoSuchLease(lease).into());
    }
    Ok(Written {
        lease: Some(lease),
        is_minimal: false,
        ..written
    })
}

/// `DELETE /v1/leases/{id}`.
pub(crate) async fn revoke(
    PathParam(lease): PathParam<LeaseId>,
    mut write: WriteRequest,
) -> Result<Written, ApiError> {
    let revoke = TxnOp::Revoke {
        lease,
        granted: None,
    };
    let written = write.submit(Command::Txn(vec![revoke].into())).await?;
    if let Some(TxnOpResult::Revoked { keys: None }) = only_result(&written) {
        return Err(StoreError::NoSuchLease(lease).into());
    }
    Ok(Written {
        is_minimal: false,
        ..written
    })
}

/// The result of a transaction that has one operation.
fn only_result(written: &Written) -> Option<&TxnOpResult> {
    if let Outcome::Txn(txn) = &written.receipt.outcome {
        txn.results.first()
    } else {
        None
    }
}

/// Sends a keep-alive for the client of `context`. True if the leader says that the lease has
/// ended.
async fn has_ended(context: &Context, lease: LeaseId) -> bool {
    let renewed = renew(context, lease).await;
    renewed.is_err_and(|error| error.code() == ErrorCode::LeaseNotFound)
}

/// `POST /v1/leases/{id}/keepalive`.
pub(crate) async fn keep_alive(
    PathParam(id): PathParam<LeaseId>,
    context: Context,
) -> Result<Served<Json<Lease>>, ApiError> {
    context
        .read_on_leader(|store| renew_on_leader(store, &context.access, id))
        .await
}

fn renew_on_leader(store: &Store, access: &Access, id: LeaseId) -> Result<Lease, StoreError> {
    let lease = store.keep_alive(access.principal().as_ref(), id)?;
    Ok(to_lease_json(&lease))
}

/// Sends a keep-alive for the client of another request, and returns the time that its lease has
/// left.
pub(super) async fn renew(context: &Context, id: LeaseId) -> Result<Duration, ApiError> {
    let app = &context.app;
    let mut headers = HeaderMap::new();
    if let Some(credentials) = context.head.headers.get(AUTHORIZATION) {
        headers.insert(AUTHORIZATION, credentials.clone());
    }
    let path = format!("{LEASES_PREFIX}{id}/keepalive");
    let request = forward::Request {
        method: &Method::POST,
        // The id of a lease is hexadecimal, so the path is valid.
        uri: path.parse().unwrap_or_default(),
        headers: &headers,
        body: Bytes::new(),
        trace: None,
        deadline: Instant::now() + app.config.limits.request_timeout,
        may_forward: true,
        is_idempotent: true,
        first_attempt: None,
        budget: context.budget.with_class(Class::Critical),
    };
    let renew = || renew_on_leader(&app.store, &context.access, id);
    let lease = match read::read_or_forward(app, &request, &context.access, renew).await? {
        Served::Local(lease) => lease,
        Served::Forwarded(response) => parse_forwarded_lease(response).await?,
    };
    Ok(Duration::from_millis(lease.remaining_ms))
}

/// The lease or the error in the leader's response.
async fn parse_forwarded_lease(response: Response) -> Result<Lease, ApiError> {
    let status = response.status();
    // The whole body is in memory.
    let body = axum::body::to_bytes(response.into_body(), usize::MAX).await;
    let body = body.unwrap_or_default();
    let parsed = if status.is_success() {
        serde_json::from_slice(&body).ok().map(Ok)
    } else {
        ApiError::from_problem_json(&body).map(Err)
    };
    parsed.unwrap_or_else(|| {
        let detail =
            format!("the leader's response to a keep-alive is not valid (status {status})");
        Err(ApiError::new(ErrorCode::Internal, detail))
    })
}

/// `GET /v1/leases/{id}`.
pub(crate) async fn get(
    PathParam(id): PathParam<LeaseId>,
    context: Context,
) -> Result<Served<Json<Lease>>, ApiError> {
    let find = |store: &Store| {
        // The page begins with a later lease if there is none with this id.
        let page = store.leases(Some(id), 1, LISTED_KEYS_MAX)?;
        match page.into_iter().next() {
            Some(lease) if lease.id == id => {
                Ok(to_lease_json(&context.access.authorize_lease(lease)?))
            }
            _ => Err(StoreError::NoSuchLease(id)),
        }
    };
    context.read_on_leader(find).await
}

/// `GET /v1/leases`.
pub(crate) async fn list(mut context: Context) -> Result<Served<Json<Leases>>, ApiError> {
    let cursor = context
        .params
        .text("cursor")?
        .map(|id| id.parse())
        .transpose()?;
    let limit = context.params.limit()?;
    let find = |store: &Store| {
        // One more lease is read, which becomes the cursor of the next page.
        let mut found = store.leases(cursor, limit.saturating_add(1), 0)?;
        let next_cursor = if found.len() > limit {
            found.pop().map(|lease| lease.id.to_string())
        } else {
            None
        };
        let leases: Vec<_> = found.iter().map(to_lease_json).collect();
        Ok(Leases {
            leases,
            next_cursor,
        })
    };
    context.read_on_leader(find).await
}

fn to_lease_json(lease: &LeaseReport) -> Lease {
    let keys = (!lease.keys.is_empty()).then(|| {
        lease
            .keys
            .iter()
            .map(|key| key_item(key.as_bytes()))
            .collect()
    });
    Lease {
        id: lease.id.to_string(),
        ttl_ms: whole_ms(lease.ttl),
        remaining_ms: whole_ms(lease.remaining),
        key_count: lease.keys_len,
        keys,
    }
}
