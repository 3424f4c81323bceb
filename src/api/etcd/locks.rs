//! The Lock service. It uses the same queues as `POST /v1/locks/{name}`.
//!
//! The node that a client calls runs the transactions and waits for the client's turn. So a client
//! keeps waiting when the leader changes.
//!
//! # Invariants
//! - EK1 A client that stops waiting leaves the queue, if its node can still write.
//! - EK2 A call that fails never releases a lock that an earlier or a later call has acquired.

use std::convert::Infallible;
use std::pin::pin;

use bitacora_admission::Class;
use bitacora_tasks::OnError;
use bitacora_types::{Index, Right};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::Instrument as _;

use super::call::{Call, header};
use super::errors::{NO_LEADER, SESSION_EXPIRED, STOPPED};
use super::method::Method;
use super::proto::response_op::Response::ResponseRange;
use super::proto::{
    CampaignRequest, DeleteRangeRequest, HeaderResponse, KeyValue, LeaseGrantRequest, LockResponse,
    UnlockRequest,
};
use super::reply::Reply;
use super::status::Status;
use super::translate::range;
use super::{kv, leases};
use crate::api::common::feed::{MAX_STALENESS_DEFAULT, wait_until_stale};
use crate::api::common::lock::{SHUTDOWN_GRACE, acquire_waiter_permit};
use crate::store::{WriteOutcome, lock_key_range};

/// The TTL of the lease for a client that names none. Nobody keeps this lease alive.
const DEFAULT_TTL_S: i64 = 60;

/// On the wire, etcd's `LockRequest` is a `CampaignRequest` without a value.
pub(super) async fn lock(
    call: Call,
    request: CampaignRequest,
) -> Result<Reply<LockResponse>, Status> {
    let app = call.app.clone();
    let KeyValue { key, .. } =
        acquire(call, CampaignRequest { value: Vec::new(), ..request }).await?;
    Ok(Reply::new(LockResponse { header: Some(header(&app, app.store.revision().0)), key }))
}

pub(super) async fn unlock(
    call: Call,
    request: UnlockRequest,
) -> Result<Reply<HeaderResponse>, Status> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    let deleted = call.invoke_handler(Method::DeleteRange, kv::delete_range, delete).await?;
    Ok(Reply::new(HeaderResponse { header: deleted.header }))
}

/// Waits until the client is the first in the queue, and returns its key.
pub(super) async fn acquire(mut call: Call, request: CampaignRequest) -> Result<KeyValue, Status> {
    // The wait reveals the other clients in the queue.
    for right in [Right::Write, Right::Read] {
        call.access.check_keys(right, &lock_key_range(&request.name))?;
    }
    // The client may wait for long, and its value may be large.
    call.body = bytes::Bytes::new();
    let permit = acquire_waiter_permit(&call.budget, request.name.len() + request.value.len())?;
    let tasks = call.app.tasks.clone();
    let (sender, result) = oneshot::channel();
    // A separate task continues when the client has disconnected (EK1).
    let waiter = async move {
        let _permit = permit;
        call.budget.schedule(pin!(enqueue_and_wait(&call, request, sender))).await;
        Ok::<(), Infallible>(())
    };
    tasks.spawn("lock-waiter", OnError::Log, waiter.in_current_span());
    result.await.unwrap_or_else(|_| Err(STOPPED.into()))
}

async fn enqueue_and_wait(
    call: &Call,
    request: CampaignRequest,
    mut result: oneshot::Sender<Result<KeyValue, Status>>,
) {
    let name = request.name.clone();
    let own_key = match enqueue(call, request).await {
        Ok(own_key) => own_key,
        Err(error) => return drop(result.send(Err(error))),
    };
    let stop = call.app.tasks.stop_token();
    // All branches are cancel-safe.
    let acquired = tokio::select! {
        biased;
        () = result.closed() => Err(STOPPED.into()),
        acquired = wait_until_first(call, &name, &own_key) => acquired,
        error = call.access.wait_until_invalid(&call.app) => Err(error.into()),
        () = wait_until_stale(&call.app, MAX_STALENESS_DEFAULT) => Err(NO_LEADER.into()),
        () = stop.wait_until_requested() => Err(STOPPED.into()),
    };
    if let Err(error) = acquired {
        dequeue(call, &name, &own_key).await;
        return drop(result.send(Err(error)));
    }
    if result.send(Ok(own_key.clone())).is_err() {
        dequeue(call, &name, &own_key).await;
    }
}

/// Returns the client's key.
async fn enqueue(call: &Call, mut request: CampaignRequest) -> Result<KeyValue, Status> {
    if request.lease == 0 {
        let grant = LeaseGrantRequest { ttl: DEFAULT_TTL_S, id: 0 };
        request.lease = call.invoke_handler(Method::LeaseGrant, leases::grant, grant).await?.id;
    }
    let attempt = || call.invoke_handler(Method::Txn, kv::txn, request.enqueue_txn());
    let mut txn = match attempt().await {
        // The key may be queued now, and then it must not stay there without its client (EK1).
        Err(error) if error.cause.write_outcome() == Some(WriteOutcome::Unknown) => {
            attempt().await.map_err(|_| error)?
        }
        result => result?,
    };
    match txn.responses.pop().and_then(|last| last.response) {
        Some(ResponseRange(mut range)) => Ok(range.kvs.pop().ok_or(SESSION_EXPIRED)?),
        _ => Err(SESSION_EXPIRED.into()),
    }
}

async fn wait_until_first(call: &Call, name: &[u8], own_key: &KeyValue) -> Result<(), Status> {
    let (store, set) = (&call.app.store, Some(index(own_key.mod_revision)));
    store
        .watch_applied()
        .wait_for(|applied| *applied >= set)
        .await
        .map(drop)
        .map_err(|_| STOPPED)?;
    // This node may be behind, and the key may have expired since.
    let is_first = store.wait_until_first_in_queue(name, index(own_key.create_revision)).await?;
    // Other waiters must not keep the client from taking its turn.
    let mut call = call.clone();
    call.budget = call.budget.with_class(Class::Critical);
    let is_first = is_first
        && call.invoke_handler(Method::Txn, kv::txn, own_key.still_queued_txn()).await?.succeeded;
    if is_first { Ok(()) } else { Err(SESSION_EXPIRED.into()) }
}

/// If this fails, the key expires with its lease.
async fn dequeue(call: &Call, name: &[u8], own_key: &KeyValue) -> Option<()> {
    let (store, is_stopping) = (&call.app.store, call.app.tasks.stop_token().is_requested());
    let timeout = if is_stopping { SHUTDOWN_GRACE } else { call.app.config.limits.request_timeout };
    let deadline = Instant::now() + timeout;
    let txn = |mut call: Call, request| {
        (call.deadline, call.budget) = (deadline, call.budget.with_class(Class::Critical));
        kv::txn(call, request)
    };
    // Another call may have the lock with an older key, unless a client is still ahead (EK2).
    let is_new = own_key.create_revision == own_key.mod_revision;
    let mut ahead = None;
    let mut seen_revision = own_key.mod_revision;
    while Instant::now() < deadline {
        if !is_new {
            store.wait_until_applied(index(seen_revision), deadline).await.ok()?;
            let queue = store.lock_queue(name).ok()?;
            let mut queue = queue.iter().map(|(key, entry)| range::to_key_value(key, entry, true));
            ahead = queue.next();
            queue.find(|other| other == own_key)?;
        }
        let result =
            call.invoke_handler(Method::Txn, txn, own_key.dequeue_txn(ahead.as_ref())).await;
        // The client that was ahead may have left meanwhile.
        seen_revision = result.ok().filter(|txn| !txn.succeeded && !is_new)?.header?.revision;
    }
    None
}

fn index(revision: i64) -> Index {
    range::revision_index(revision).unwrap_or_default()
}
