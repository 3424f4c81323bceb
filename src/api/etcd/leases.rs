//! The Lease service: `POST /v3/lease/…`.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use bitacora_admission::Class;
use bitacora_state::command::Command;
use bitacora_state::command::txn::{TxnOp, TxnOpResult};
use bitacora_types::LeaseId;
use bytes::Bytes;
use futures_util::future::poll_immediate;
use futures_util::{StreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;

use super::call::{self, Call, Written};
use super::encoding::Encoding;
use super::errors::{LEASE_EXISTS, LEASE_NOT_FOUND, NO_LEADER, STOPPED, TOO_LARGE, TTL_TOO_LARGE};
use super::grpc::{self, MessageStream};
use super::method::Method;
use super::proto::{
    Empty, HeaderResponse, KeepAliveBatchRequest, KeepAliveBatchResponse, LeaseGrantRequest,
    LeaseGrantResponse, LeaseLeasesResponse, LeaseRequest, LeaseStatus, LeaseTimeToLiveResponse,
};
use super::reply::Reply;
use super::status::Status;
use super::translate::range::{lease_number, to_i64, to_lease_id};
use crate::api::forward::Served;
use crate::api::service::{body, feed};
use crate::store::{ErrorCode, LeaseReport, Store, StoreError};

/// The shortest TTL, in seconds. Like etcd, a node raises a shorter one to this.
const TTL_MIN_S: i64 = 2;
const TTL_MAX_S: i64 = 9_000_000_000;
/// How many leases are listed at once. Keep-alives wait meanwhile.
const LIST_PAGE_LEN: usize = 1000;
/// How many keep-alives share one confirmation of leadership.
const BATCH_LEN_MAX: usize = 4096;
/// A batch also ends after this many bytes, because compressed messages can be padded.
const BATCH_MAX_BYTES: usize = 64 << 10;

pub(super) async fn grant(
    call: Call,
    request: LeaseGrantRequest,
) -> Result<Reply<LeaseGrantResponse>, Status> {
    if request.ttl > TTL_MAX_S {
        return Err(TTL_TOO_LARGE.into());
    }
    let ttl = request.ttl.max(TTL_MIN_S);
    let lease = to_lease_id(request.id);
    let ttl_ms = ttl.unsigned_abs().saturating_mul(1000);
    let format = |Written { result, header, .. }| {
        let Some(TxnOpResult::Granted { lease }) = result.results.first() else {
            return Err(LEASE_NOT_FOUND.into());
        };
        Ok(LeaseGrantResponse {
            header: Some(header),
            id: lease_number(*lease),
            ttl,
        })
    };
    let grant = Command::Txn(vec![TxnOp::Grant { lease, ttl_ms }].into());
    call.propose(&grant, format)
        .await
        .map_err(|error| match error.cause.code() {
            // The grant is the only operation, and it fails if its id is taken.
            ErrorCode::TxnFailed => LEASE_EXISTS.into(),
            _ => error,
        })
}

pub(super) async fn revoke(
    call: Call,
    request: LeaseRequest,
) -> Result<Reply<HeaderResponse>, Status> {
    let revoke = TxnOp::Revoke {
        lease: to_lease_id(request.id).ok_or(LEASE_NOT_FOUND)?,
        granted: None,
    };
    let format = |Written { result, header, .. }| match result.results.first() {
        Some(TxnOpResult::Revoked { keys: None }) => Err(LEASE_NOT_FOUND.into()),
        _ => Ok(HeaderResponse {
            header: Some(header),
        }),
    };
    call.propose(&Command::Txn(vec![revoke].into()), format)
        .await
}

pub(super) async fn keep_alive(
    call: Call,
    request: LeaseRequest,
) -> Result<Reply<LeaseGrantResponse>, Status> {
    let ttl = match call.read_on_leader(|| renew(&call, request.id)).await? {
        Served::Forwarded(response) => return Ok(Reply::Encoded(response)),
        Served::Local(ttl) => ttl,
    };
    let header = Some(call.header());
    let id = request.id;
    Ok(Reply::new(LeaseGrantResponse { header, id, ttl }))
}

/// Renews a lease and returns its TTL. Returns 0 if there is no such lease, which tells the client
/// to give it up.
fn renew(call: &Call, id: i64) -> Result<i64, StoreError> {
    let Some(lease) = to_lease_id(id) else {
        return Ok(0);
    };
    let store = &call.app.store;
    match store.keep_alive(call.access.principal().as_ref(), lease) {
        Ok(report) => Ok(seconds(report.ttl)),
        Err(StoreError::NoSuchLease(_)) => Ok(0),
        Err(error) => Err(error),
    }
}

/// Renews leases after one confirmation of leadership.
pub(super) async fn keep_alive_batch(
    call: Call,
    request: KeepAliveBatchRequest,
) -> Result<Reply<KeepAliveBatchResponse>, Status> {
    if request.ids.len() > BATCH_LEN_MAX {
        return Err(TOO_LARGE.into());
    }
    let renew_own = |id: &i64| match renew(&call, *id) {
        // Another client may have the id of an expired lease by now. An error would end the stream,
        // and with it the keep-alives of this client's other leases.
        Err(StoreError::PermissionDenied(_)) => Ok(0),
        renewed => renewed,
    };
    let renew_all = || request.ids.iter().map(renew_own).collect();
    let ttls = match call.read_on_leader(renew_all).await? {
        Served::Forwarded(response) => return Ok(Reply::Encoded(response)),
        Served::Local(ttls) => ttls,
    };
    let header = Some(call.header());
    Ok(Reply::new(KeepAliveBatchResponse { header, ttls }))
}

/// Over gRPC, a client keeps all its leases alive in one stream.
pub(super) fn keep_alive_stream(call: Call, body: Body) -> Result<Response, Status> {
    let leaderless_max =
        call::requires_leader(&call.head.headers).then(|| call::leaderless_max(&call.app));
    // A stream holds its memory for long, so it leaves the reserve to unlock and revoke.
    call.budget.with_class(Class::Regular).check_share()?;
    let requests = MessageStream::new(body, &call.budget)?;
    let stream = KeepAliveStream {
        call,
        requests,
        leaderless_max,
    };
    let frames = stream::unfold(Some(stream), async |stream| {
        let mut stream = stream?;
        Some(match stream.next_responses().await {
            Ok(Some(responses)) => (Frame::data(responses), Some(stream)),
            Ok(None) => (Frame::trailers(grpc::ok_trailers()), None),
            Err(status) => (status.into_frame(Encoding::Grpc), None),
        })
    });
    let mut response = Response::new(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, Encoding::Grpc.content_type());
    Ok(response)
}

struct KeepAliveStream {
    call: Call,
    requests: MessageStream,
    /// How long the stream survives without a leader, if the client requires one.
    leaderless_max: Option<Duration>,
}

impl KeepAliveStream {
    /// Serves the next requests. `None` after the last one.
    async fn next_responses(&mut self) -> Result<Option<Bytes>, Status> {
        let Self {
            call,
            requests,
            leaderless_max,
        } = self;
        let stop = call.app.tasks.stop_token();
        let max = leaderless_max.unwrap_or_default();
        // All branches are cancel-safe: the stream ends.
        tokio::select! {
            biased;
            () = stop.wait_until_requested() => Err(STOPPED.into()),
            responses = serve_arrived(call, requests) => responses,
            error = call.access.wait_until_invalid(&call.app) => Err(error.into()),
            () = feed::wait_until_stale(&call.app, max), if leaderless_max.is_some() => {
                Err(NO_LEADER.into())
            }
        }
    }
}

/// Waits for a request, and serves it together with all others that have arrived.
async fn serve_arrived(call: &Call, requests: &mut MessageStream) -> Result<Option<Bytes>, Status> {
    let mut ids = Vec::new();
    let mut bytes = 0;
    let mut next = requests.next().await?;
    while let Some(message) = next.take() {
        ids.push(Encoding::Grpc.decode::<LeaseRequest>(&message)?.id);
        bytes += message.len();
        if ids.len() < BATCH_LEN_MAX && bytes < BATCH_MAX_BYTES {
            // Takes a request that has already arrived, without waiting. Otherwise the batch ends.
            next = poll_immediate(requests.next()).await.transpose()?.flatten();
        }
    }
    if ids.is_empty() {
        return Ok(None);
    }

    let batch = KeepAliveBatchRequest { ids: ids.clone() };
    let call = call.with_request(Method::LeaseKeepAliveBatch, &batch);
    let KeepAliveBatchResponse { header, ttls } = call
        .invoke_handler(Method::LeaseKeepAliveBatch, keep_alive_batch, batch)
        .await?;
    let encode = |(id, ttl)| Encoding::Grpc.encode(&LeaseGrantResponse { header, id, ttl });
    let responses: Vec<_> = ids.into_iter().zip(ttls).map(encode).collect();
    Ok(Some(responses.concat().into()))
}

fn seconds(time: Duration) -> i64 {
    to_i64(time.as_secs())
}

pub(super) async fn time_to_live(
    call: Call,
    request: LeaseRequest,
) -> Result<Reply<LeaseTimeToLiveResponse>, Status> {
    let found = match call.read_on_leader(|| find_lease(&call, &request)).await? {
        Served::Forwarded(response) => return Ok(Reply::Encoded(response)),
        Served::Local(found) => found,
    };
    let id = request.id;
    let missing = LeaseTimeToLiveResponse {
        header: Some(call.header()),
        id,
        // etcd reports a missing or expired lease with this TTL, not with an error.
        ttl: -1,
        ..LeaseTimeToLiveResponse::default()
    };
    let Some(lease) = found else {
        return Ok(Reply::new(missing));
    };

    let key_bytes = lease
        .keys
        .iter()
        .map(|key| size_of_val(key) + key.as_bytes().len())
        .sum();
    let _permit = call.budget.acquire(body::charged_bytes(key_bytes))?;
    Ok(Reply::new(LeaseTimeToLiveResponse {
        ttl: seconds(lease.remaining),
        granted_ttl: seconds(lease.ttl),
        keys: lease
            .keys
            .iter()
            .map(|key| key.as_bytes().to_vec())
            .collect(),
        ..missing
    }))
}

/// The lease that the request names, as far as the client may see it. `None` if it does not exist.
fn find_lease(call: &Call, request: &LeaseRequest) -> Result<Option<LeaseReport>, StoreError> {
    let Some(id) = to_lease_id(request.id) else {
        return Ok(None);
    };
    let keys_max = if request.keys { usize::MAX } else { 0 };
    // The page begins with a later lease if there is none with this id.
    let first = call
        .app
        .store
        .leases(Some(id), 1, keys_max)?
        .into_iter()
        .next();
    match first {
        Some(lease) if lease.id == id => call.access.authorize_lease(lease).map(Some),
        _ => Ok(None),
    }
}

pub(super) async fn list(call: Call, _: Empty) -> Result<Reply<LeaseLeasesResponse>, Status> {
    if let Served::Forwarded(response) = call.read_on_leader(|| Ok(())).await? {
        return Ok(Reply::Encoded(response));
    }
    let store = &call.app.store;
    let leases = store
        .run_blocking(&call.budget, call.deadline, all_leases)
        .await??;
    Ok(Reply::new(LeaseLeasesResponse {
        header: Some(call.header()),
        leases,
    }))
}

/// Lists the ids of all leases, one page at a time.
fn all_leases(store: &Store) -> Result<Vec<LeaseStatus>, StoreError> {
    let mut all = Vec::new();
    let mut from = None;
    loop {
        let page = store.leases(from, LIST_PAGE_LEN, 0)?;
        all.extend(page.iter().map(|lease| LeaseStatus {
            id: lease_number(lease.id),
        }));
        from = page
            .last()
            .and_then(|last| LeaseId::new(last.id.get().wrapping_add(1)));
        if page.len() < LIST_PAGE_LEN || from.is_none() {
            return Ok(all);
        }
    }
}
