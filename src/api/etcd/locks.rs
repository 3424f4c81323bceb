//! The Lock service. It uses the same queues as `POST /v1/locks/{name}`.
//!
//! The node that a client calls runs the transactions and waits for the client's turn. So a client
//! keeps waiting when the leader changes.
//!
//! # Invariants
//! - A client that stops waiting leaves the queue, as soon as its node can write, unless that
//!   could violate the next invariant.
//! - A call that fails never releases a lock that an earlier or a later call has acquired.

use std::pin::pin;

use bitacora_admission::Class;
use bitacora_state::command::{Command, Outcome};
use bitacora_tasks::OnError;
use bitacora_telemetry::metrics::WriteOp;
use bitacora_types::{Index, IndexEntry, Key, Right, WriteId};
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
use crate::api::common::annotation::annotation;
use crate::api::common::error::ApiError;
use crate::api::common::feed::{MAX_STALENESS_DEFAULT, wait_until_stale};
use crate::api::common::lock::{
    CleanupAuthor, acquire_waiter_permit, cleanup_deadline, propose_cleanup, retry_cleanup,
};
use crate::api::common::route::{Retry, Routing};
use crate::api::common::write;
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
    let permit = acquire_waiter_permit(&call.budget, request.name.len() + request.value.len())?;
    let tasks = call.app.tasks.clone();
    let (sender, result) = oneshot::channel();
    // A separate task continues when the client has disconnected.
    let waiter = async move {
        let _permit = permit;
        call.budget
            .schedule(pin!(enqueue_and_wait(&call, request, sender)))
            .await;
    };
    tasks.spawn("lock-waiter", OnError::Log, waiter.in_current_span());
    result
        .await
        .unwrap_or_else(|_| Err(Status::from(STOPPED).with_outcome(WriteOutcome::Unknown)))
}

/// Joins the queue, waits for the lock, and sends the result to the caller. Leaves the queue again
/// unless the caller has received the lock. A send fails only if the client has disconnected.
async fn enqueue_and_wait(
    call: &Call,
    request: CampaignRequest,
    mut result: oneshot::Sender<Result<KeyValue, Status>>,
) {
    let (waiter, put) = match Waiter::new(call, request).await {
        Ok(prepared) => prepared,
        Err(error) => {
            let _ = result.send(Err(error));
            return;
        }
    };
    let (receipt, acquired) = match waiter.enqueue(put).await {
        Ok(receipt) => {
            let acquired = waiter.wait(receipt.position.index, result.closed()).await;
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
    let dequeue = || Box::pin(waiter.dequeue(receipt.as_ref()));
    let outcome = dequeue().await.ok();
    if let Some((error, result)) = unsent_error {
        let error = error.with_outcome(outcome.unwrap_or(WriteOutcome::Unknown));
        let _ = result.send(Err(error));
    }
    let has_dequeue_failed = outcome.is_none();
    if has_dequeue_failed {
        retry_cleanup(&call.app, dequeue).await;
    }
}

/// One call that waits for a lock.
struct Waiter<'a> {
    call: &'a Call,
    name: Vec<u8>,
    key: Key,
    /// The id of the put of `key`. If its response is lost, the id tells it from the puts of other
    /// calls.
    write_id: WriteId,
}

impl<'a> Waiter<'a> {
    /// Returns the waiter, and the command that sets its key. Grants a lease if the client has
    /// named none.
    async fn new(call: &'a Call, mut request: CampaignRequest) -> Result<(Self, Command), Status> {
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
        let write_id = format!("lock-{}", call.app.store.new_lease_id());
        let write_id: WriteId = write_id.parse().map_err(ApiError::from)?;
        let (key, put) = request.enqueue_command().map_err(ApiError::from)?;
        let put = put.with_write_id(Some(write_id.clone()));
        let waiter = Self {
            call,
            name: request.name,
            key,
            write_id,
        };
        Ok((waiter, put))
    }

    async fn enqueue(&self, put: Command) -> Result<Receipt, ApiError> {
        let Call {
            app,
            budget,
            access,
            head,
            trace,
            ..
        } = self.call;
        let principal = access.principal();
        let deadline = Instant::now() + app.config.limits.request_timeout;
        let options = WriteOptions {
            budget: budget.clone(),
            principal,
            annotation: annotation(&head.headers, self.call.optional_token.as_ref())?,
            acks: None,
            durable_on: None,
            trace: *trace,
            deadline,
        };
        let routing = Routing {
            retry: Retry::IdempotentWrite,
            ..Routing::new(deadline, budget, 0)
        };
        let mut meter = write::WriteMeter::start(app, WriteOp::Write, *trace);
        meter.set_submitted();
        let written = Box::pin(write::propose(app, &put, &options, &routing)).await;
        meter.set_result(&written);
        written
    }

    /// Waits until the key that was set at `set_at` holds the lock, or the call must end.
    async fn wait(
        &self,
        set_at: Index,
        disconnected: impl Future<Output = ()>,
    ) -> Result<KeyValue, Status> {
        let Call { app, access, .. } = self.call;
        let stop = app.tasks.stop_token();
        // All branches are cancel-safe.
        tokio::select! {
            biased;
            () = disconnected => Err(STOPPED.into()),
            acquired = self.wait_until_first(set_at) => acquired,
            error = access.wait_until_invalid(app) => Err(error.into()),
            () = wait_until_stale(app, MAX_STALENESS_DEFAULT) => Err(NO_LEADER.into()),
            () = stop.wait_until_requested() => Err(STOPPED.into()),
        }
    }

    /// Waits until the key that was put at `set_at` is the first in the queue, and confirms with a
    /// linearizable read that it is still there. Returns the key without its value.
    async fn wait_until_first(&self, set_at: Index) -> Result<KeyValue, Status> {
        let store = &self.call.app.store;
        let is_applied = |applied: &Option<Index>| *applied >= Some(set_at);
        store
            .watch_applied()
            .wait_for(is_applied)
            .await
            .map(drop)
            .map_err(|_| STOPPED)?;

        // If the key is gone, or was created again later, its lease has expired.
        let (created, own_key) = match self.entry().map(|entry| entry.metadata()) {
            Some(metadata) if metadata.create_index <= set_at => (
                metadata.create_index,
                range::without_value(&self.key, metadata),
            ),
            _ => return Err(SESSION_EXPIRED.into()),
        };
        if !store.wait_until_first_in_queue(&self.name, created).await? {
            return Err(SESSION_EXPIRED.into());
        }

        // Waiting clients may have used up the budget, so the confirmation runs in the critical
        // class. Otherwise they could keep the first one from taking its turn.
        let mut call = self.call.clone();
        call.budget = call.budget.with_class(Class::Critical);
        // This node may be behind, and the key may have expired since.
        let still_queued = call
            .invoke_handler(Method::Txn, kv::txn, own_key.still_queued_txn())
            .await?;
        if !still_queued.succeeded {
            return Err(SESSION_EXPIRED.into());
        }
        Ok(own_key)
    }

    fn entry(&self) -> Option<IndexEntry> {
        self.call
            .app
            .store
            .with_state(|state| state.get(&self.key).cloned())
    }

    /// Takes the key out of the queue. `put` is `None` if its outcome is unknown. Returns the
    /// outcome of the call: unknown if the key stays for an earlier call.
    async fn dequeue(&self, put: Option<&Receipt>) -> Result<WriteOutcome, ApiError> {
        let app = &self.call.app;
        let deadline = cleanup_deadline(app);
        let Receipt {
            position, outcome, ..
        } = if let Some(put) = put {
            put.clone()
        } else {
            // This prevents the put, or returns its result if it has been applied.
            let cancel = Command::Cancel {
                id: self.write_id.clone(),
            };
            self.propose_cleanup(&cancel, deadline).await?
        };
        let Outcome::Put { previous } = outcome else {
            return Ok(WriteOutcome::NotApplied);
        };

        let set_at = position.index;
        let mut last_proposed = position.index;
        loop {
            // If the put has replaced a key, an earlier call with the same lease may hold the lock
            // through it. The key is then removed only on the condition that another client is
            // still ahead of it, which proves that it does not hold the lock.
            let mut ahead = None;
            if previous.is_some() {
                app.store
                    .wait_until_applied(last_proposed, deadline)
                    .await?;
                let is_own_put = self
                    .entry()
                    .is_some_and(|entry| entry.metadata().modify_index == set_at);
                // The key is gone, or belongs to a later call.
                if !is_own_put {
                    return Ok(WriteOutcome::NotApplied);
                }
                let queue = app.store.lock_queue(&self.name)?;
                let is_behind_another = queue.iter().skip(1).any(|(key, _)| *key == self.key);
                if !is_behind_another {
                    return Ok(WriteOutcome::Unknown);
                }
                ahead = queue.into_iter().next();
            }

            let leave = dequeue_command(&self.key, set_at, ahead.as_ref());
            last_proposed = self.propose_cleanup(&leave, deadline).await?.position.index;
            // If the removal depended on a client that was ahead, that client may have left
            // meanwhile, so the next round checks whether the key is gone.
            if ahead.is_none() {
                return Ok(WriteOutcome::NotApplied);
            }
        }
    }

    async fn propose_cleanup(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> Result<Receipt, ApiError> {
        let call = self.call;
        let author = CleanupAuthor::new(&call.access, call.optional_token.as_ref());
        propose_cleanup(&call.app, &call.budget, command, author, deadline).await
    }
}
