//! The Lease service: `POST /v3/lease/…`.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use bitacora_admission::Class;
use bitacora_state::command::Command;
use bitacora_state::command::txn::{TxnOp, TxnOpResult, TxnResult};
use bitacora_telemetry::metrics::WriteOp;
use bitacora_types::LeaseId;
use futures_util::{StreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;

use super::call::Call;
use super::encoding::Encoding;
use super::errors::{LEASE_EXISTS, LEASE_NOT_FOUND, STOPPED, TTL_TOO_LARGE};
use super::grpc::{self, MessageStream};
use super::method::Method;
use super::proto::{
    Empty, HeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesResponse,
    LeaseRequest, LeaseStatus, LeaseTimeToLiveResponse,
};
use super::reply::Reply;
use super::status::Status;
use super::translate::range::{to_i64, to_lease_id};
use crate::api::App;
use crate::api::common::error::ApiError;
use crate::api::common::forward::Served;
use crate::api::common::read;
use crate::store::{ErrorCode, LeaseReport, Store, StoreError};

/// In seconds. etcd grants at least as much.
const TTL_MIN_S: i64 = 2;
const TTL_MAX_S: i64 = 9_000_000_000;
/// How many leases are listed at once. Keep-alives wait meanwhile.
const LIST_PAGE_LEN: usize = 1000;

pub(super) async fn grant(
    call: Call,
    request: LeaseGrantRequest,
) -> Result<Reply<LeaseGrantResponse>, Status> {
    if request.ttl > TTL_MAX_S {
        return Err(TTL_TOO_LARGE.into());
    }
    let (ttl, lease) = (request.ttl.max(TTL_MIN_S), to_lease_id(request.id));
    if request.id != 0 && lease.is_none() {
        let detail = "the id of a lease must be positive, or 0 for a new one";
        return Err(ApiError::new(ErrorCode::BadRequest, detail).into());
    }
    let ttl_ms = ttl.unsigned_abs().saturating_mul(1000);
    let format = |result: &TxnResult, header| {
        let Some(TxnOpResult::Granted { lease }) = result.results.first() else {
            return Err(LEASE_NOT_FOUND.into());
        };
        Ok(LeaseGrantResponse { header: Some(header), id: to_i64(lease.get()), ttl })
    };
    let grant = Command::Txn(vec![TxnOp::Grant { lease, ttl_ms }].into());
    call.propose_or_forward(WriteOp::Write, &grant, format).await.map_err(|error| {
        match error.cause.code() {
            ErrorCode::TxnFailed => LEASE_EXISTS.into(),
            _ => error,
        }
    })
}

pub(super) async fn revoke(
    call: Call,
    request: LeaseRequest,
) -> Result<Reply<HeaderResponse>, Status> {
    let revoke =
        TxnOp::Revoke { lease: to_lease_id(request.id).ok_or(LEASE_NOT_FOUND)?, granted: None };
    let format = |result: &TxnResult, header| match result.results.first() {
        Some(TxnOpResult::Revoked { keys: None }) => Err(LEASE_NOT_FOUND.into()),
        _ => Ok(HeaderResponse { header: Some(header) }),
    };
    call.propose_or_forward(WriteOp::Write, &Command::Txn(vec![revoke].into()), format).await
}

pub(super) async fn keep_alive(
    call: Call,
    request: LeaseRequest,
) -> Result<Reply<LeaseGrantResponse>, Status> {
    let (app, access, lease) = (&call.app, &call.access, to_lease_id(request.id));
    let keep_alive = || {
        let Some(lease) = lease else { return Ok(0) };
        match app.store.keep_alive(access.principal().as_ref(), lease) {
            Ok(report) => Ok(seconds(report.ttl)),
            // A client then gives the lease up.
            Err(StoreError::NoSuchLease(_)) => Ok(0),
            Err(error) => Err(error),
        }
    };
    let ttl = match call.read_on_leader(keep_alive).await? {
        Served::Forwarded(response) => return Ok(Reply::Encoded(response)),
        Served::Local(ttl) => ttl,
    };
    let (header, id) = (Some(call.header()), request.id);
    Ok(Reply::new(LeaseGrantResponse { header, id, ttl }))
}

/// Over gRPC, a client keeps all its leases alive in one stream.
pub(super) fn keep_alive_stream(app: App, request: Request) -> Result<Response, Status> {
    let (head, body) = request.into_parts();
    let call = Call::new(app, head);
    // A stream holds its memory for long, so it leaves the reserve to unlock and revoke.
    call.budget.with_class(Class::Regular).admit()?;
    let stream = KeepAliveStream { requests: MessageStream::new(body, &call.budget)?, call };
    let frames = stream::unfold(Some(stream), async |stream| {
        let mut stream = stream?;
        Some(match stream.next_response().await {
            Ok(Some(response)) => (Frame::data(Encoding::Grpc.encode(&response)), Some(stream)),
            Ok(None) => (Frame::trailers(grpc::ok_trailers()), None),
            Err(status) => (status.into_frame(Encoding::Grpc), None),
        })
    });
    let mut response = Response::new(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))));
    response.headers_mut().insert(CONTENT_TYPE, Encoding::Grpc.content_type());
    Ok(response)
}

struct KeepAliveStream {
    call: Call,
    requests: MessageStream,
}

impl KeepAliveStream {
    /// Serves the next request. `None` after the last one.
    async fn next_response(&mut self) -> Result<Option<LeaseGrantResponse>, Status> {
        let (call, stop) = (&self.call, self.call.app.tasks.stop_token());
        // All branches are cancel-safe.
        let frame = tokio::select! {
            frame = self.requests.next() => frame?,
            error = call.access.wait_until_invalid(&call.app) => return Err(error.into()),
            () = stop.wait_until_requested() => return Err(STOPPED.into()),
        };
        let Some(frame) = frame else { return Ok(None) };
        let request: LeaseRequest = Encoding::Grpc.decode(&frame)?;
        let id = request.id;
        match call.invoke_handler(Method::LeaseKeepAlive, keep_alive, request).await {
            // Another client may have the id of an expired lease by now. An error would end the
            // stream, and with it the keep-alives of this client's other leases.
            Err(status) if status.cause.code() == ErrorCode::NotAllowed => {
                Ok(Some(LeaseGrantResponse { header: Some(call.header()), id, ttl: 0 }))
            }
            response => response.map(Some),
        }
    }
}

fn seconds(time: std::time::Duration) -> i64 {
    to_i64(time.as_secs())
}

pub(super) async fn time_to_live(
    call: Call,
    request: LeaseRequest,
) -> Result<Reply<LeaseTimeToLiveResponse>, Status> {
    let keys = if request.keys { usize::MAX } else { 0 };
    let find = |app: &App| match to_lease_id(request.id) {
        Some(id) => {
            let found = app.store.leases(Some(id), 1, keys)?.into_iter().next();
            found.filter(|it| it.id == id).map(|it| call.access.authorize_lease(it)).transpose()
        }
        None => Ok(None),
    };
    let found = match call.read_on_leader(|| find(&call.app)).await? {
        Served::Forwarded(response) => return Ok(Reply::Encoded(response)),
        Served::Local(found) => found,
    };
    let id = request.id;
    let missing = LeaseTimeToLiveResponse {
        header: Some(call.header()),
        id,
        ttl: -1,
        ..LeaseTimeToLiveResponse::default()
    };
    let Some(LeaseReport { ttl, remaining: left, keys, .. }) = found else {
        return Ok(Reply::new(missing));
    };
    let keys = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
    let (ttl, granted_ttl) = (seconds(left), seconds(ttl));
    Ok(Reply::new(LeaseTimeToLiveResponse { ttl, granted_ttl, keys, ..missing }))
}

pub(super) async fn list(call: Call, _: Empty) -> Result<Reply<LeaseLeasesResponse>, Status> {
    if let Served::Forwarded(response) = call.read_on_leader(|| Ok(())).await? {
        return Ok(Reply::Encoded(response));
    }
    let find = |store: &Store| {
        let (mut all, mut from) = (Vec::new(), None);
        loop {
            let page = store.leases(from, LIST_PAGE_LEN, 0)?;
            all.extend(page.iter().map(|one| LeaseStatus { id: to_i64(one.id.get()) }));
            from = page.last().and_then(|last| LeaseId::new(last.id.get().saturating_add(1)));
            if page.len() < LIST_PAGE_LEN || from.is_none() {
                return Ok::<_, StoreError>(all);
            }
        }
    };
    let leases = read::run_blocking(&call.app, &call.budget, call.deadline, find).await??;
    Ok(Reply::new(LeaseLeasesResponse { header: Some(call.header()), leases }))
}
