//! The Lock service. It uses the same queues as `POST /v1/locks/{name}`.
//!
//! # Invariants
//! - A client that stops waiting leaves the queue, as soon as its node can write, unless that
//!   could violate the next invariant.
//! - A call that fails never releases a lock that an earlier or a later call has acquired.

use std::pin::pin;

use bitacora_state::command::{Command, Outcome};
use bitacora_tasks::OnError;
use bitacora_types::{Index, Right};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::Instrument as _;

use super::call::{Call, current_header};
use super::errors::{NO_LEADER, SESSION_EXPIRED, STOPPED};
use super::method::Method;
use super::proto::{
    CampaignRequest, DeleteRangeRequest, HeaderResponse, KeyValue, LeaseGrantRequest, LockResponse,
    UnlockRequest,
};
use super::reply::Reply;
use super::status::Status;
use super::translate::locks::dequeue_command;
use super::translate::range;
use super::{kv, leases};
use crate::api::auth::annotation::annotation;
use crate::api::common::error::ApiError;
use crate::api::service::feed::{MAX_STALENESS_DEFAULT, wait_until_stale};
use crate::api::service::lock::{LockRequest, Waiter};
use crate::store::{Receipt, WriteOptions, WriteOutcome, lock_key_range};

/// The TTL of the lease for a client that names none. Nobody keeps this lease alive.
const DEFAULT_TTL_S: i64 = 60;

/// On the wire, etcd's `LockRequest` is a `CampaignRequest` without a value.
pub(super) async fn lock(
    call: Call,
    request: CampaignRequest,
) -> Result<Reply<LockResponse>, Status> {
    let app = call.app.clone();
    let request = CampaignRequest {
        value: Vec::new(),
        ..request
    };
    let KeyValue { key, .. } = acquire(call, request).await?;
    Ok(Reply::new(LockResponse {
        header: Some(current_header(&app)),
        key,
    }))
}

pub(super) async fn unlock(
    call: Call,
    request: UnlockRequest,
) -> Result<Reply<HeaderResponse>, Status> {
    let delete = DeleteRangeRequest {
        key: request.key,
        ..DeleteRangeRequest::default()
    };
    let deleted = call
        .invoke_handler(Method::DeleteRange, kv::delete_range, delete)
        .await?;
    Ok(Reply::new(HeaderResponse {
        header: deleted.header,
    }))
}

/// Waits until the client is the first in the queue, and returns its key.
pub(super) async fn acquire(mut call: Call, request: CampaignRequest) -> Result<KeyValue, Status> {
    // The wait reveals the other clients in the queue.
    for right in [Right::Write, Right::Read] {
        call.access
            .check_keys(right, &lock_key_range(&request.name))?;
    }
    // The client may wait for long, and its value may be large.
    call.body = bytes::Bytes::new();
    let (waiter, put) = prepare(&call, request).await?;
    let Call { app, budget, .. } = call;
    let (sender, result) = oneshot::channel();
    // A separate task continues when the client has disconnected.
    let task = async move {
        budget
            .schedule(pin!(enqueue_and_wait(&waiter, put, sender)))
            .await;
    };
    app.tasks
        .spawn("lock-waiter", OnError::Log, task.in_current_span());
    result
        .await
        .unwrap_or_else(|_| Err(Status::from(STOPPED).with_outcome(WriteOutcome::Unknown)))
}

/// Returns the waiter, and the command that sets its key. Grants a lease if the client has named
/// none.
async fn prepare(call: &Call, mut request: CampaignRequest) -> Result<(Waiter, Command), Status> {
    if request.lease == 0 {
        let grant = LeaseGrantRequest {
            ttl: DEFAULT_TTL_S,
            id: 0,
        };
        let granted = call
            .invoke_handler(Method::LeaseGrant, leases::grant, grant)
            .await?;
        request.lease = granted.id;
    }
    let (key, put) = request.enqueue_command().map_err(ApiError::from)?;
    let optional_token = call.optional_token.as_ref();
    let options = WriteOptions {
        budget: call.budget.clone(),
        principal: call.access.principal(),
        annotation: annotation(&call.head.headers, optional_token)?,
        acks: None,
        durable_on: None,
        first_attempt: None,
        trace: call.trace,
        deadline: Instant::now() + call.app.config.limits.request_timeout,
    };
    let request = LockRequest {
        name: request.name,
        key,
        slots: 1,
        value_bytes: request.value.len(),
    };
    let waiter = Waiter::new(&call.app, &call.access, optional_token, options, request)?;
    Ok((waiter, put))
}

/// Joins the queue, waits for the lock, and sends the result to the caller. Leaves the queue again
/// unless the caller has received the lock. A send fails only if the client has disconnected.
async fn enqueue_and_wait(
    waiter: &Waiter,
    put: Command,
    mut result: oneshot::Sender<Result<KeyValue, Status>>,
) {
    let (receipt, acquired) = match waiter.enqueue(put).await {
        Ok(receipt) => {
            let acquired = wait(waiter, receipt.position.index, result.closed()).await;
            (Some(receipt), acquired)
        }
        // The key may be in the queue.
        Err(error) if error.write_outcome() == Some(WriteOutcome::Unknown) => {
            (None, Err(error.into()))
        }
        Err(error) => {
            let _ = result.send(Err(error.into()));
            return;
        }
    };
    // The error that is still to be sent, with its channel. `None` if the client has disconnected
    // after its turn came: nobody is told, but the lock must be released.
    let unsent_error = match acquired {
        Ok(own_key) => {
            if result.send(Ok(own_key)).is_ok() {
                return;
            }
            None
        }
        Err(error) => Some((error, result)),
    };

    // The client waits only for the first attempt to leave. If that fails, the outcome of its call
    // is unknown, and further attempts follow.
    let leave = || Box::pin(dequeue(waiter, receipt.as_ref()));
    let outcome = leave().await.ok();
    if let Some((error, result)) = unsent_error {
        let error = error.with_outcome(outcome.unwrap_or(WriteOutcome::Unknown));
        let _ = result.send(Err(error));
    }
    let has_dequeue_failed = outcome.is_none();
    if has_dequeue_failed {
        waiter.retry_cleanup(leave).await;
    }
}

/// Waits until the key that was set at `set_at` holds the lock, or the call must end. Returns the
/// key without its value.
async fn wait(
    waiter: &Waiter,
    set_at: Index,
    disconnected: impl Future<Output = ()>,
) -> Result<KeyValue, Status> {
    // All branches are cancel-safe.
    let held = tokio::select! {
        biased;
        () = disconnected => return Err(STOPPED.into()),
        held = waiter.wait(set_at) => held?,
        () = wait_until_stale(&waiter.app, MAX_STALENESS_DEFAULT) => return Err(NO_LEADER.into()),
    };
    let entry = held.ok_or(SESSION_EXPIRED)?;
    Ok(range::without_value(&waiter.request.key, entry.metadata()))
}

/// Takes the key out of the queue. `put` is `None` if its outcome is unknown. Returns the outcome
/// of the call: unknown if the key stays for an earlier call.
async fn dequeue(waiter: &Waiter, put: Option<&Receipt>) -> Result<WriteOutcome, ApiError> {
    let store = &waiter.app.store;
    let LockRequest { name, key, .. } = &waiter.request;
    let deadline = waiter.cleanup_deadline();
    let Receipt {
        position, outcome, ..
    } = match put {
        Some(put) => put.clone(),
        None => waiter.cancel_enqueue(deadline).await?,
    };
    let Outcome::Put { previous } = outcome else {
        return Ok(WriteOutcome::NotApplied);
    };

    let set_at = position.index;
    let mut last_proposed = position.index;
    loop {
        // If the put has replaced a key, an earlier call with the same lease may hold the lock
        // through it. The key is then removed only on the condition that another client is still
        // ahead of it, which proves that it does not hold the lock.
        let mut ahead = None;
        if previous.is_some() {
            store.wait_until_applied(last_proposed, deadline).await?;
            let is_own_put = waiter
                .entry()
                .is_some_and(|entry| entry.metadata().modify_index == set_at);
            // The key is gone, or belongs to a later call.
            if !is_own_put {
                return Ok(WriteOutcome::NotApplied);
            }
            let queue = store.lock_queue(name)?;
            let is_behind_another = queue.iter().skip(1).any(|(queued, _)| queued == key);
            if !is_behind_another {
                return Ok(WriteOutcome::Unknown);
            }
            ahead = queue.into_iter().next();
        }

        let leave = dequeue_command(key, set_at, ahead.as_ref());
        let removal = waiter.propose_cleanup(&leave, deadline).await?;
        last_proposed = removal.position.index;
        // If the removal depended on a client that was ahead, that client may have left meanwhile,
        // so the next round checks whether the key is gone.
        if ahead.is_none() {
            return Ok(WriteOutcome::NotApplied);
        }
    }
}
