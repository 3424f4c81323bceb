//! Locks: `POST /v3/lock/…`, in the same lines as `POST /v1/locks/{name}`.
//!
//! The node that a client asks makes calls for the client, and waits for its turn. So a client
//! keeps waiting when the leader changes.
//!
//! # Invariants
//! - EK1 A client that stops waiting leaves the line, if its node can still write.
//! - EK2 A call that fails never takes away a lock which an earlier or a later call has got.

use std::convert::Infallible;

use axum::response::Response;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::Instrument as _;

use super::call::{Call, header};
use super::errors::Document;
use super::form::Form;
use super::proto::errors::{NO_LEADER, SESSION_EXPIRED, STOPPED};
use super::proto::messages::{
    CampaignRequest, DeleteRangeRequest, HeaderResponse, KeyValue, LeaseGrantRequest,
    LeaseGrantResponse, LockResponse, TxnResponse, UnlockRequest,
};
use super::proto::{Part, range};
use super::{grpc, kv, leases};
use crate::api::common::error::ApiError;
use crate::api::common::feed::is_cut_off;
use crate::api::http::data::locks::{TO_MOVE_ON, take_place};
use crate::store::below;
use crate::tasks::OnError;
use crate::types::{Index, Right};

/// In seconds: the lease of a client that names none. Nobody keeps it alive.
const TTL_DEFAULT: i64 = 60;

pub(super) async fn lock(call: Call) -> Result<Response, Document> {
    let (app, form) = (call.app.clone(), call.form);
    let request = CampaignRequest { value: Vec::new(), ..call.message()? };
    let KeyValue { key, .. } = take_turn(call, request).await?;
    Ok(form.answer(&LockResponse { header: Some(header(&app, app.store.revision().0)), key }))
}

pub(super) async fn unlock(call: Call) -> Result<Response, Document> {
    let UnlockRequest { key } = call.message()?;
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    let deleted = kv::delete_range(call.another("kv/deleterange", &delete)).await;
    Ok(call.form.answer(&told::<HeaderResponse>(deleted.map_err(ApiError::of_write)).await?))
}

/// Waits until the client is the first in line, and returns its key.
pub(super) async fn take_turn(call: Call, request: CampaignRequest) -> Result<KeyValue, Document> {
    // The wait tells about the other clients in the line.
    let (access, line) = (call.access(), below(&request.name));
    [Right::Write, Right::Read].iter().try_for_each(|right| access.check_keys(*right, &line))?;
    let (place, tasks) = (take_place(&call.app)?, call.app.tasks.clone());
    let (tell, told) = oneshot::channel();
    // A task of its own goes on when the client has gone (EK1).
    let stand = async move {
        let _place = place;
        stand_and_wait(call, request, tell).await;
        Ok::<(), Infallible>(())
    };
    tasks.spawn("stand-in-line", OnError::Log, stand.in_current_span());
    told.await.unwrap_or_else(|_| Err(STOPPED.into()))
}

async fn stand_and_wait(
    mut call: Call,
    request: CampaignRequest,
    mut tell: oneshot::Sender<Result<KeyValue, Document>>,
) {
    let name = request.name.clone();
    let own = match stand(&call, request).await {
        Ok(own) => own,
        Err(error) => return drop(tell.send(Err(error))),
    };
    // The client may wait for long, and its value may be large.
    call.body = bytes::Bytes::new();
    let (access, mut stop) = (call.access(), call.app.tasks.stop());
    // All branches are cancel-safe.
    let turn = tokio::select! {
        biased;
        () = tell.closed() => Err(STOPPED.into()),
        turn = wait(&call, &name, &own) => turn,
        ended = access.ended(&call.app) => Err(ended.into()),
        () = is_cut_off(&call.app) => Err(NO_LEADER.into()),
        () = stop.requested() => Err(STOPPED.into()),
    };
    if let Err(error) = turn {
        leave(&call, &name, &own).await;
        return drop(tell.send(Err(error)));
    }
    if tell.send(Ok(own.clone())).is_err() {
        leave(&call, &name, &own).await;
    }
}

/// Puts the client in line, and returns its key.
async fn stand(call: &Call, mut request: CampaignRequest) -> Result<KeyValue, Document> {
    if request.lease == 0 {
        let grant = call.another("lease/grant", &LeaseGrantRequest { ttl: TTL_DEFAULT, id: 0 });
        let granted = leases::grant(grant).await.map_err(ApiError::of_write);
        request.lease = told::<LeaseGrantResponse>(granted).await?.id;
    }
    let stand = || txn(call.another("kv/txn", &request.stand()));
    let mut answers = match stand().await {
        // The key may be in line now, and then it must not stay there without its client (EK1).
        Err(error) if error.is_unknown() => stand().await.map_err(|_| error)?.responses,
        done => done?.responses,
    };
    let own = answers.pop().and_then(|last| last.response_range?.kvs.pop());
    Ok(own.ok_or(SESSION_EXPIRED)?)
}

async fn wait(call: &Call, name: &[u8], own: &KeyValue) -> Result<(), Document> {
    let (store, set) = (&call.app.store, Some(index(own.mod_revision)));
    store.applied().wait_for(|applied| *applied >= set).await.map(drop).map_err(|_| STOPPED)?;
    // This node may be behind, and the key may have ended since.
    let is_first = store.wait_for_turn(name, index(own.create_revision)).await?
        && txn(call.another("kv/txn", &own.confirm())).await?.succeeded;
    if is_first { Ok(()) } else { Err(SESSION_EXPIRED.into()) }
}

/// If this fails, the key ends with its lease.
async fn leave(call: &Call, name: &[u8], own: &KeyValue) -> Option<()> {
    let (store, is_stopping) = (&call.app.store, call.app.tasks.stop().is_requested());
    let left = if is_stopping { TO_MOVE_ON } else { call.app.config.limits.request_timeout };
    let until = Instant::now() + left;
    // Another call may have got the lock with an older key, unless a client is still ahead (EK2).
    let is_new = own.create_revision == own.mod_revision;
    let mut ahead = None;
    let mut seen = own.mod_revision;
    while Instant::now() < until {
        if !is_new {
            store.wait_until_applied(index(seen), until).await.ok()?;
            let line = store.line(name).ok()?;
            let mut line = line.iter().map(|(key, entry)| range::key_value(key, entry, true));
            ahead = line.next();
            line.find(|other| other == own)?;
        }
        let leave = Call { until, ..call.another("kv/txn", &own.leave(ahead.as_ref())) };
        // The client that was ahead may have left meanwhile.
        let failed = txn(leave).await.ok().filter(|done| !done.succeeded && !is_new)?;
        seen = failed.header?.revision;
    }
    None
}

fn index(revision: i64) -> Index {
    range::at(revision).unwrap_or_default()
}

/// Does a call with a transaction.
pub(super) async fn txn(call: Call) -> Result<TxnResponse, Document> {
    told(Box::pin(kv::txn(call)).await.map_err(ApiError::of_write)).await
}

/// The answer to [`Call::another`].
pub(super) async fn told<T: Part>(answer: Result<Response, ApiError>) -> Result<T, Document> {
    Ok(Form::Grpc.parse(&grpc::message_of(answer).await?)?)
}
