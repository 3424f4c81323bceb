//! Leases: `POST /v3/lease/…`.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::call::Call;
use super::form::Form;
use super::grpc::{self, Sent};
use super::proto::errors::{LEASE_EXISTS, NO_LEASE, TTL_TOO_LARGE};
use super::proto::messages::{
    HeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesResponse, LeaseRequest,
    LeaseStatus, LeaseTimeToLiveResponse,
};
use super::proto::range::{lease, signed};
use crate::api::App;
use crate::api::common::auth::access::{Access, Need};
use crate::api::common::error::ApiError;
use crate::api::common::forward::Served;
use crate::api::http::data::get;
use crate::command::Command;
use crate::command::txn::{Done, Step, StepResult};
use crate::store::{ErrorCode, LeaseReport, Store, StoreError};
use crate::telemetry::metrics::WriteOp;
use crate::types::{Index, LeaseId};

/// In seconds. etcd grants at least as much.
const TTL_MIN: i64 = 2;
const TTL_MAX: i64 = 9_000_000_000;
/// How many leases are listed at once. Keep-alives wait meanwhile.
const PAGE: usize = 1000;

pub(super) async fn grant(call: Call) -> Result<Response, ApiError> {
    let request: LeaseGrantRequest = call.message()?;
    if request.ttl > TTL_MAX {
        return Err(TTL_TOO_LARGE.into());
    }
    let (ttl, lease) = (request.ttl.max(TTL_MIN), lease(request.id));
    if request.id != 0 && lease.is_none() {
        let detail = "the id of a lease must be positive, or 0 for a new one";
        return Err(ApiError::new(ErrorCode::BadRequest, detail));
    }
    let ttl_ms = ttl.unsigned_abs().saturating_mul(1000);
    let tell = |done: &Done, header| {
        let Some(StepResult::Granted { lease }) = done.results.first() else {
            return Err(NO_LEASE.into());
        };
        Ok(LeaseGrantResponse { header: Some(header), id: signed(lease.get()), ttl })
    };
    let grant = Command::Txn(vec![Step::Grant { lease, ttl_ms }].into());
    call.write(WriteOp::Write, &grant, tell).await.map_err(|error| match error.code() {
        ErrorCode::TxnFailed => LEASE_EXISTS.into(),
        _ => error,
    })
}

/// The lease that a call is about.
fn named(request: &LeaseRequest) -> Result<LeaseId, ApiError> {
    lease(request.id).ok_or_else(|| NO_LEASE.into())
}

pub(super) async fn revoke(call: Call) -> Result<Response, ApiError> {
    let revoke = Step::Revoke { lease: named(&call.message()?)?, granted: None };
    let tell = |done: &Done, header| match done.results.first() {
        Some(StepResult::Revoked { keys: None }) => Err(NO_LEASE.into()),
        _ => Ok(HeaderResponse { header: Some(header) }),
    };
    call.write(WriteOp::Write, &Command::Txn(vec![revoke].into()), tell).await
}

pub(super) async fn keep_alive(call: Call) -> Result<Response, ApiError> {
    let request: LeaseRequest = call.message()?;
    let (app, access, lease) = (&call.app, call.access(), lease(request.id));
    let keep_alive = || {
        let Some(lease) = lease else { return Ok(0) };
        access.check_lease(app, lease)?;
        match app.store.keep_alive(lease) {
            Ok(report) => Ok(seconds(report.ttl)),
            // A client then gives the lease up.
            Err(StoreError::NoSuchLease(_)) => Ok(0),
            Err(error) => Err(error),
        }
    };
    let ttl = match call.lead(keep_alive).await? {
        Served::Elsewhere(response) => return Ok(response),
        Served::Here(ttl) => ttl,
    };
    let (header, id) = (Some(call.header(app.store.revision().0)), request.id);
    Ok(call.form.respond(call.form.line(&LeaseGrantResponse { header, id, ttl })))
}

/// Over gRPC, a client keeps all its leases alive in one stream.
pub(super) fn keep_alive_each(app: App, request: Request) -> Result<Response, ApiError> {
    let what = "too many clients keep leases alive";
    let place = app.places.keepers.clone().try_acquire_owned();
    let place = place.map_err(|_| StoreError::Overloaded { what })?;
    let (head, body) = request.into_parts();
    let form = Form::of(&head.headers);
    let keeper = Keeper { app, head, sent: Sent::new(body), _place: place };
    let answers = stream::unfold(Some(keeper), async |keeper| keeper?.next().await);
    let mut response = Response::new(Body::new(StreamBody::new(answers.map(Ok::<_, Infallible>))));
    response.headers_mut().insert(CONTENT_TYPE, form.media());
    Ok(response)
}

/// A client that keeps leases alive.
struct Keeper {
    app: App,
    head: Parts,
    sent: Sent,
    _place: OwnedSemaphorePermit,
}

impl Keeper {
    /// The next answer. The stream ends after a status.
    async fn next(mut self) -> Option<(Frame<Bytes>, Option<Self>)> {
        let mut stop = self.app.tasks.stop();
        let access = Access::of(&self.app, &self.head.extensions);
        // All branches are cancel-safe.
        let sent = tokio::select! {
            sent = self.sent.next() => sent,
            ended = access.ended(&self.app) => Err(ended.into()),
            () = stop.requested() => return None,
        };
        let answer = match sent {
            Ok(Some(body)) => {
                let until = Instant::now() + self.app.config.limits.request_timeout;
                let (app, head) = (self.app.clone(), self.head.clone());
                keep_alive(Call { app, form: Form::of(&head.headers), head, body, until }).await
            }
            Ok(None) => return Some((Frame::trailers(grpc::done()), None)),
            Err(error) => Err(error),
        };
        Some(match grpc::message_of(answer).await {
            Ok(message) => (Frame::data(message), Some(self)),
            Err(error) => (Frame::trailers(grpc::failed(error)), None),
        })
    }
}

fn seconds(time: std::time::Duration) -> i64 {
    signed(time.as_secs())
}

pub(super) async fn time_to_live(call: Call) -> Result<Response, ApiError> {
    let request: LeaseRequest = call.message()?;
    call.access().check(Need::AllKeys)?;
    let keys = if request.keys { usize::MAX } else { 0 };
    let find = |app: &App| match lease(request.id) {
        Some(id) => {
            let found = app.store.leases(Some(id), 1, keys)?.into_iter().next();
            Ok(found.filter(|found| found.id == id))
        }
        None => Ok(None),
    };
    let found = match call.lead(|| find(&call.app)).await? {
        Served::Elsewhere(response) => return Ok(response),
        Served::Here(found) => found,
    };
    let (app, id) = (&call.app, request.id);
    let missing = LeaseTimeToLiveResponse {
        header: Some(call.header(app.store.revision().0)),
        id,
        ttl: -1,
        ..LeaseTimeToLiveResponse::default()
    };
    let Some(LeaseReport { ttl, left, keys, .. }) = found else {
        return Ok(call.form.answer(&missing));
    };
    let keys = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
    let (ttl, granted_ttl) = (seconds(left), seconds(ttl));
    Ok(call.form.answer(&LeaseTimeToLiveResponse { ttl, granted_ttl, keys, ..missing }))
}

pub(super) async fn list(call: Call) -> Result<Response, ApiError> {
    call.access().check(Need::AllKeys)?;
    if let Served::Elsewhere(response) = call.lead(|| Ok(())).await? {
        return Ok(response);
    }
    let find = |store: &Store| {
        let (mut all, mut from) = (Vec::new(), None);
        loop {
            let page = store.leases(from, PAGE, 0)?;
            all.extend(page.iter().map(|one| LeaseStatus { id: signed(one.id.get()) }));
            from = page.last().and_then(|last| LeaseId::new(last.id.get().saturating_add(1)));
            if page.len() < PAGE || from.is_none() {
                return Ok::<_, StoreError>(all);
            }
        }
    };
    let leases = get::look(&call.app, call.until, find).await??;
    let revision: Index = call.app.store.revision().0;
    Ok(call.form.answer(&LeaseLeasesResponse { header: Some(call.header(revision)), leases }))
}
