//! `GET /v1/writes/{id}` and `POST /v1/writes/{id}/cancel`: the outcome of a write that has an
//! `Idempotency-Key`.

use axum::Json;
use axum::response::Response;
use bitacora_api_types::{Durability, WriteState, WriteStatus};
use bitacora_state::Owner;
use bitacora_state::command::txn::TxnOpResult;
use bitacora_state::command::{Command, Outcome};
use bitacora_types::{Index, Position, WriteId};
use bytes::Bytes;
use tokio::time::Instant;

use super::get;
use crate::api::app::App;
use crate::api::auth::access::Permission;
use crate::api::common::error::ApiError;
use crate::api::common::paths::WRITES_PREFIX;
use crate::api::common::receipt;
use crate::api::forward::{self, Served};
use crate::api::http::extract::{Context, PathParam, WriteRequest};
use crate::api::http::params::{self, Param};
use crate::store::{Consistency, ErrorCode, Role, StoreError, WriteOutcome, rejection_error};

/// Parameters of `GET /v1/writes/{id}`.
pub(crate) const STATUS_PARAMS: &[Param] = &[
    params::CONSISTENCY,
    get::MAX_STALENESS,
    get::MIN_INDEX,
    params::TIMEOUT,
    params::FORWARD,
];

/// `GET /v1/writes/{id}`.
pub(crate) async fn get_status(
    PathParam(id): PathParam<WriteId>,
    mut context: Context,
) -> Result<Served<Json<WriteStatus>>, ApiError> {
    let options = get::ReadOptions::take(&mut context)?;
    let app = &context.app;
    let owner = Owner::from(context.access.principal().as_ref());
    if options.consistency != Consistency::Stale {
        // Only the leader knows which writes are pending, and which nodes have them.
        let request = context.to_forward(Bytes::new());
        if let Served::Forwarded(response) = forward::forward_unless_leader(app, &request).await? {
            return Ok(Served::Forwarded(response));
        }
    }
    get::wait_until_fresh(&context, options).await?;
    if let Some((position, outcome)) = app.store.find_write(owner, &id) {
        return respond(&context, position, outcome);
    }

    let permit = context.budget.acquire_scan(context.deadline).await?;
    let is_pending = app.store.is_write_in_flight(owner, &id).await;
    drop(permit);
    match app.store.find_write(owner, &id) {
        // The write was applied while this node looked for it in the log.
        Some((position, outcome)) => respond(&context, position, outcome),
        None if is_pending => Ok(Served::Local(Json(WriteStatus {
            state: WriteState::Pending,
            ..WriteStatus::default()
        }))),
        None => Err(not_found_error(&id, check_writes_known(&context)?)),
    }
}

fn not_found_error(id: &WriteId, known_ms: Option<u64>) -> ApiError {
    let period = match known_ms {
        Some(known_ms) => format!(" in the last {known_ms} ms, and older ones may be forgotten"),
        None => String::new(),
    };
    let detail = format!(
        "no write with this Idempotency-Key was applied for a token of this name{period}; it may \
         still reach the leader. POST {WRITES_PREFIX}{id}/cancel makes sure that it never happens"
    );
    ApiError::new(ErrorCode::WriteNotFound, detail)
}

/// [`crate::store::Store::check_writes_known`] for the client of a request.
fn check_writes_known(context: &Context) -> Result<Option<u64>, StoreError> {
    let owner = Owner::from(context.access.principal().as_ref());
    context
        .app
        .store
        .check_writes_known(owner, context.first_attempt)
}

/// `POST /v1/writes/{id}/cancel`.
pub(crate) async fn cancel(
    PathParam(id): PathParam<WriteId>,
    mut write: WriteRequest,
) -> Result<Served<Json<WriteStatus>>, ApiError> {
    let command = Command::Cancel { id, timing: None };
    let receipt = write.submit(command).await?.receipt;
    let context = &write.context;
    if receipt.outcome == Outcome::Cancelled {
        // An older state would lack evictions that came before the cancellation.
        let store = &context.app.store;
        let applied = store
            .wait_until_applied(receipt.position.index, context.deadline)
            .await;
        applied.map_err(|error| ApiError::from(error).with_outcome(WriteOutcome::Unknown))?;
    } else if let Some(response) = status_from_leader(context).await {
        return Ok(Served::Forwarded(response));
    }
    respond(context, receipt.position, receipt.outcome)
}

/// Asks the leader for the status of a write whose cancellation came too late. Only the leader
/// knows which nodes have the write.
async fn status_from_leader(context: &Context) -> Option<Response> {
    let app = &context.app;
    let request = forward::Request {
        uri: context
            .head
            .uri
            .path()
            .strip_suffix("/cancel")?
            .parse()
            .ok()?,
        deadline: Instant::now() + app.store.leader_lease(),
        may_forward: true,
        ..context.to_forward(Bytes::new())
    };
    forward::get_from_leader(app, request).await
}

fn respond(
    context: &Context,
    position: Position,
    mut outcome: Outcome,
) -> Result<Served<Json<WriteStatus>>, ApiError> {
    let Context { app, access, .. } = context;
    // The results of a transaction have values, and a new token of this name may have fewer rights.
    if let Outcome::Txn(done) = &mut outcome
        && access.check(Permission::ReadAllKeys).is_err()
    {
        done.results = vec![TxnOpResult::Evicted];
    }
    let mut status = WriteStatus {
        effect: receipt::effect(&outcome),
        index: Some(position.index.get()),
        term: Some(position.term.get()),
        ..WriteStatus::default()
    };
    status.state = if outcome == Outcome::Cancelled {
        status.certain_within_ms = check_writes_known(context)?;
        WriteState::Cancelled
    } else if let Some(error) = rejection_error(&outcome) {
        status.error = Some(ApiError::from(error).into_inline());
        WriteState::Rejected
    } else {
        status.acks = acks(app, position.index);
        WriteState::Applied
    };
    Ok(Served::Local(Json(status)))
}

/// Which voters have an applied write on disk, as in its receipt. `None` if this node does not
/// lead: only the leader knows this.
fn acks(app: &App, index: Index) -> Option<Durability> {
    let status = app.store.status();
    if status.role != Role::Leader {
        return None;
    }
    let voters = status.members.iter().filter(|member| member.is_voter);
    let acks = voters.map(|member| {
        let is_durable = app.store.is_durable_on(member, index, status.term);
        receipt::ack(&member.name, status.leader == Some(member.node), is_durable)
    });
    Some(Durability {
        acks: acks.collect(),
        quorum: status.quorum,
        voters: status.voter_count(),
    })
}
