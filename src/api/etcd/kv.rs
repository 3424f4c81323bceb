//! Keys: `POST /v3/kv/…`.

use axum::response::Response;
use bytes::Bytes;
use http_body_util::{BodyExt, Collected};
use tokio::time::Instant;

use super::call::{Call, header};
use super::proto::Part;
use super::proto::errors::{COMPACTED, FUTURE};
use super::proto::messages::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, Header, HeaderResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use super::proto::range::signed;
use super::proto::txn::{Past, has_changed};
use super::room::{self, Room};
use crate::api::common::auth::access::Asked;
use crate::api::common::error::ApiError;
use crate::api::common::forward::{self, Served};
use crate::api::http::data::get;
use crate::command::Command;
use crate::command::txn::{Done, Step};
use crate::store::{Consistency, ErrorCode, Read, StateView, StoreError};
use crate::telemetry::metrics::{ReadResult, WriteOp};
use crate::types::Index;

/// Ranges with more keys, or with more bytes of values, are read outside of the runtime's thread.
const SHORT_KEYS: usize = 1000;
const SHORT_BYTES: usize = 1 << 20;

pub(super) async fn range(call: Call) -> Result<Response, ApiError> {
    let request: RangeRequest = call.message()?;
    let ranges = [request.clone()];
    let find = move |view: &StateView, room: &mut Room, header| {
        Ok(RangeResponse { header: Some(header), ..room.read(view, &request)? })
    };
    read(&call, &ranges, find).await
}

/// Answers a call that reads some of these ranges and writes nothing. Counts the read, and adds how
/// fresh its answer is.
async fn read<T: Part>(
    call: &Call,
    ranges: &[RangeRequest],
    find: impl FnOnce(&StateView, &mut Room, Header) -> Result<T, ApiError> + Send + 'static,
) -> Result<Response, ApiError> {
    let (started, form) = (Instant::now(), call.form);
    let is_stale = !ranges.is_empty() && ranges.iter().all(|range| range.serializable);
    let consistency = if is_stale { Consistency::Stale } else { Consistency::Linearizable };
    let (app, mut room, member_id) = (call.app.clone(), Room::new(call), call.asked_member());
    let answer = move |view: &StateView| {
        let header = Header { member_id, ..header(&app, view.revision()) };
        let answer = form.bytes(&find(view, &mut room, header)?);
        Ok(room.fill(answer))
    };
    let read: Result<Served<Read<Bytes>>, _> = look(call, ranges, consistency, answer).await;
    let count = |result| get::count_read(&call.app, consistency, result, &call.head, started);
    match read.inspect_err(|_| count(ReadResult::Error))? {
        // The leader has counted it.
        Served::Elsewhere(response) => Ok(response),
        Served::Here(mut read) => {
            count(ReadResult::Ok);
            let mut response = form.respond(std::mem::take(&mut read.value));
            get::read_headers(&mut response, &read, consistency);
            Ok(response)
        }
    }
}

/// Lets `find` look at the ranges in a state that is fresh enough.
async fn look<T: Send + 'static>(
    call: &Call,
    ranges: &[RangeRequest],
    consistency: Consistency,
    find: impl FnOnce(&StateView) -> Result<T, ApiError> + Send + 'static,
) -> Result<Served<Read<T>>, ApiError> {
    check_rights(call, ranges)?;
    if consistency != Consistency::Stale
        && let Served::Elsewhere(response) = call.lead(|| Ok(())).await?
    {
        // With an error, the leader names its index if the answer is too long to send.
        let index = forward::index_of(&response).filter(|_| !response.status().is_success());
        let Some(index) = index else { return Ok(Served::Elsewhere(response)) };
        call.app.store.wait_until_applied(index, call.until).await?;
    }
    let Read { value: view, index, staleness } = call.app.store.view(consistency);
    call.access().check_again(&call.app)?;
    let value = if is_short(&view, ranges) {
        find(&view)?
    } else {
        get::look(&call.app, call.until, move |_| find(&view)).await??
    };
    Ok(Served::Here(Read { value, index, staleness }))
}

fn check_rights(call: &Call, ranges: &[RangeRequest]) -> Result<(), ApiError> {
    let access = call.access();
    ranges.iter().try_for_each(|range| Asked(range.keys()?).for_reader(&access).map(drop))
}

fn is_short(view: &StateView, ranges: &[RangeRequest]) -> bool {
    let (mut keys, mut bytes) = (0_usize, 0_usize);
    ranges.iter().all(|range| {
        let now = range.keys().ok().filter(|_| range.at().is_none());
        now.is_some_and(|now| {
            view.range(&now).all(|(_, entry)| {
                (keys, bytes) = (keys + 1, bytes + entry.value().as_bytes().len());
                keys <= SHORT_KEYS && bytes <= SHORT_BYTES
            })
        })
    })
}

pub(super) async fn put(call: &Call) -> Result<Response, ApiError> {
    let request: PutRequest = call.message()?;
    let tell = |done: &Done, header| {
        Ok(PutResponse { header: Some(header), ..request.answer(&mut done.results.iter()) })
    };
    call.write(WriteOp::Put, &request.command()?, tell).await
}

pub(super) async fn delete_range(call: Call) -> Result<Response, ApiError> {
    let request: DeleteRangeRequest = call.message()?;
    let tell = |done: &Done, header| {
        Ok(DeleteRangeResponse { header: Some(header), ..request.answer(&mut done.results.iter()) })
    };
    call.write(WriteOp::Delete, &request.command()?, tell).await
}

pub(super) async fn compact(call: Call) -> Result<Response, ApiError> {
    let CompactionRequest { revision, .. } = call.message()?;
    let before = Index::new(u64::try_from(revision).unwrap_or_default());
    let is_future =
        || Ok(before > room::revision(&call.app.store.view(Consistency::Linearizable).value));
    match call.on_leader(false, is_future).await? {
        Served::Elsewhere(response) => return Ok(response),
        Served::Here(true) => return Err(FUTURE.into()),
        Served::Here(false) => {}
    }
    let tell = |_: &Done, header| Ok(HeaderResponse { header: Some(header) });
    let compact = Command::Txn(vec![Step::Compact { before }].into());
    call.write(WriteOp::Write, &compact, tell).await.map_err(|error| match error.code() {
        ErrorCode::TxnFailed => COMPACTED.into(),
        _ => error,
    })
}

pub(super) async fn txn(call: Call) -> Result<Response, ApiError> {
    let mut request: TxnRequest = call.message()?;
    let command = Command::Txn(request.translated()?);
    let mut ranges: Vec<_> = request.ranges().into_iter().map(|range| range.clone()).collect();
    if request.only_reads() {
        call.app.store.check_rights(call.access().by().as_ref(), &command)?;
        let _admitted = call.app.store.admit(1, call.body.len())?;
        return read(&call, &ranges, |view, room, header| read_txn(request, view, room, header))
            .await;
    }
    ranges.retain(|range| range.at().is_some());
    let (mut past, room) = match read_past(&call, ranges).await? {
        Served::Elsewhere(response) => return Ok(response),
        Served::Here(read) => read,
    };
    let store = call.app.store.clone();
    let tell = |done: &Done, header: Header| {
        let after = header.revision;
        let before = u64::try_from(after).ok().and_then(|after| Index::new(after).previous());
        let before = before.filter(|_| has_changed(done)).map(|before| store.revision_at(before));
        let before = before.map_or(after, |before| signed(before.get()));
        Ok(TxnResponse { header: Some(header), ..request.answer(done, [before, after], &mut past) })
    };
    let (head, body) = call.write(WriteOp::Write, &command, tell).await?.into_parts();
    // The body is in memory, so this cannot fail.
    let body = body.collect().await.map(Collected::to_bytes).unwrap_or_default();
    Ok(Response::from_parts(head, room.fill(body).into()))
}

/// Answers a transaction that only reads. The state checks only its conditions, so its ranges may
/// be as long as any others.
fn read_txn(
    mut request: TxnRequest,
    view: &StateView,
    room: &mut Room,
    header: Header,
) -> Result<TxnResponse, ApiError> {
    for range in request.ranges().into_iter().filter(|range| range.at().is_none()) {
        range.revision = header.revision;
    }
    let done = view.try_txn(&request.translated()?).map_err(StoreError::TxnFailed)?;
    let read = |range: &RangeRequest| Ok((range.clone(), room.read(view, range)?));
    let mut past = request.past(&done).into_iter().map(read).collect::<Result<_, ApiError>>()?;
    let told = request.answer(&done, [header.revision; 2], &mut past);
    Ok(TxnResponse { header: Some(header), ..told })
}

/// Reads ranges at old revisions before a write: afterwards, an error could not undo the write.
async fn read_past(
    call: &Call,
    ranges: Vec<RangeRequest>,
) -> Result<Served<(Past, Room)>, ApiError> {
    let mut room = Room::new(call);
    if ranges.is_empty() {
        return Ok(Served::Here((Vec::new(), room)));
    }
    check_rights(call, &ranges)?;
    let _admitted = call.app.store.admit(1, call.body.len())?;
    let view = || Ok(call.app.store.view(Consistency::Linearizable).value);
    let view = match call.on_leader(false, view).await? {
        Served::Elsewhere(response) => return Ok(Served::Elsewhere(response)),
        Served::Here(view) => view,
    };
    let find = move |_: &_| {
        let read = |range| room.read(&view, &range).map(|found| (range, found));
        let past = ranges.into_iter().map(read).collect::<Result<_, _>>()?;
        Ok(Served::Here((past, room)))
    };
    get::look(&call.app, call.until, find).await?
}
