//! The KV service: `POST /v3/kv/…`.

use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use bitacora_state::command::Command;
use bitacora_state::command::txn::{TxnOp, TxnResult};
use bitacora_telemetry::metrics::{ReadResult, WriteOp};
use bitacora_types::{Index, Key, KeyEntry};
use tokio::time::Instant;

use super::budget::{self, FORWARDED_MAX_BYTES, ResponseBudget};
use super::call::{Call, header};
use super::errors::{COMPACTED, FUTURE_REVISION};
use super::large_range::LargeRange;
use super::proto::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeaderResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use super::reply::Reply;
use super::status::Status;
use super::translate::range::to_i64;
use super::translate::txn::{HistoricalRanges, changed_any_key};
use crate::api::common::auth::access::RequestedKeys;
use crate::api::common::forward::{self, Served};
use crate::api::common::{read, write};
use crate::store::{Consistency, ErrorCode, ReadOutput, StateView, Store, StoreError};

/// Ranges with more keys, or with more bytes of values, are read outside of the runtime's thread.
const INLINE_KEYS_MAX: usize = 1000;
const INLINE_MAX_BYTES: usize = 1 << 20;
/// Memory of a range of a transaction and of its empty response, in all their copies.
const RANGE_BYTES: usize = 1 << 10;

pub(super) async fn range(
    call: Call,
    request: RangeRequest,
) -> Result<Reply<RangeResponse>, Status> {
    let ranges = [request.clone()];
    let find = move |view: &StateView, budget: &mut ResponseBudget, header| {
        let selection = budget.select(view, &request)?;
        // Detached keys keep their values in memory, and `keys_only` is not charged for those.
        let is_large = selection.estimated_bytes() > FORWARDED_MAX_BYTES && !request.keys_only;
        let (response, large) = if is_large {
            let (response, items) = selection.detach();
            (response, Some(LargeRange::new(items)))
        } else {
            (budget.copy(selection)?, None)
        };
        Ok((RangeResponse { header: Some(header), ..response }, large))
    };
    Ok(match serve_read(&call, &ranges, find).await? {
        Reply::Local { message: (head, Some(large)), mut headers, budget: Some(budget) } => {
            headers.insert(CONTENT_TYPE, call.encoding.content_type());
            Reply::Encoded((headers, large.into_body(&head, call.encoding, budget)).into_response())
        }
        Reply::Local { message: (message, _), headers, budget } => {
            Reply::Local { message, headers, budget }
        }
        Reply::Encoded(response) => Reply::Encoded(response),
    })
}

/// Serves a call that reads some of these ranges and writes nothing. Counts the read, and adds the
/// freshness headers.
async fn serve_read<T: Send + 'static>(
    call: &Call,
    ranges: &[RangeRequest],
    find: impl FnOnce(&StateView, &mut ResponseBudget, ResponseHeader) -> Result<T, Status>
    + Send
    + 'static,
) -> Result<Reply<T>, Status> {
    let started = Instant::now();
    let is_stale = !ranges.is_empty() && ranges.iter().all(|range| range.serializable);
    let consistency = if is_stale { Consistency::Stale } else { Consistency::Linearizable };
    let (app, member_id) = (call.app.clone(), call.member_id());
    let find = move |view: &StateView, mut budget| {
        let header = ResponseHeader { member_id, ..header(&app, view.revision()) };
        Ok((find(view, &mut budget, header)?, budget))
    };
    let served = with_fresh_state(call, ranges, consistency, find).await;
    let count = |result| read::record_read(&call.app, consistency, result, call.trace, started);
    match served.inspect_err(|_| count(ReadResult::Error))? {
        // The leader has counted it.
        Served::Forwarded(response) => Ok(Reply::Encoded(response)),
        Served::Local(found) => {
            count(ReadResult::Ok);
            let mut headers = HeaderMap::new();
            read::set_freshness_headers(&mut headers, &found, consistency);
            let (message, budget) = found.value;
            Ok(Reply::Local { message, headers, budget: Some(budget) })
        }
    }
}

/// Calls `find` on a state that is fresh enough.
async fn with_fresh_state<T: Send + 'static>(
    call: &Call,
    ranges: &[RangeRequest],
    consistency: Consistency,
    find: impl FnOnce(&StateView, ResponseBudget) -> Result<T, Status> + Send + 'static,
) -> Result<Served<ReadOutput<T>>, Status> {
    check_rights(call, ranges)?;
    if consistency != Consistency::Stale
        && let Served::Forwarded(response) = call.read_on_leader(|| Ok(())).await?
    {
        // With an error, the leader names its index if the response is too long to send.
        let index = forward::response_index(&response).filter(|_| !response.status().is_success());
        let Some(index) = index else { return Ok(Served::Forwarded(response)) };
        call.app.store.wait_until_applied(index, call.deadline).await?;
    }
    let read = move |store: &Store, budget| {
        let ReadOutput { value: view, index, staleness } = store.state_view(consistency);
        find(&view, budget).map(|value| ReadOutput { value, index, staleness })
    };
    let (store, mut budget) = (&call.app.store, call.response_budget());
    let found = if store.with_state(|state| can_read_inline(state, ranges)) {
        read(store, budget)
    } else {
        let _waiter = budget.cancel_on_drop(store);
        read::run_blocking(&call.app, &call.budget, call.deadline, |it| read(it, budget)).await?
    };
    call.access.revalidate(&call.app)?;
    Ok(Served::Local(found?))
}

fn check_rights(call: &Call, ranges: &[RangeRequest]) -> Result<(), Status> {
    for range in ranges {
        RequestedKeys(range.key_range()?).authorize_read(&call.access)?;
    }
    Ok(())
}

fn can_read_inline(view: &StateView, ranges: &[RangeRequest]) -> bool {
    let (mut keys, mut bytes) = (0_usize, 0_usize);
    let mut fits = |(_, entry): (&Key, &KeyEntry)| {
        (keys, bytes) = (keys + 1, bytes + entry.value().as_bytes().len());
        keys <= INLINE_KEYS_MAX && bytes <= INLINE_MAX_BYTES
    };
    ranges.iter().all(|range| match (range.key_range(), range.revision_index()) {
        (Ok(range), None) => view.range(&range).all(&mut fits),
        // A longer range may have many keys that did not exist then.
        (Ok(range), Some(at)) if range.single_key().is_some() && ranges.len() == 1 => {
            view.range_at(at, &range).into_iter().flatten().all(&mut fits)
        }
        _ => false,
    })
}

pub(super) async fn put(call: Call, request: PutRequest) -> Result<Reply<PutResponse>, Status> {
    let format = |result: &TxnResult, header| {
        Ok(PutResponse { header: Some(header), ..request.response(&mut result.results.iter()) })
    };
    call.propose_or_forward(WriteOp::Put, &request.command()?, format).await
}

pub(super) async fn delete_range(
    call: Call,
    request: DeleteRangeRequest,
) -> Result<Reply<DeleteRangeResponse>, Status> {
    let format = |result: &TxnResult, header| {
        Ok(DeleteRangeResponse {
            header: Some(header),
            ..request.response(&mut result.results.iter())
        })
    };
    call.propose_or_forward(WriteOp::Delete, &request.command()?, format).await
}

pub(super) async fn compact(
    call: Call,
    request: CompactionRequest,
) -> Result<Reply<HeaderResponse>, Status> {
    let CompactionRequest { revision, .. } = request;
    let before = Index::new(u64::try_from(revision).unwrap_or_default());
    let is_future = || {
        Ok(before > budget::revision(&call.app.store.state_view(Consistency::Linearizable).value))
    };
    match call.read_before_write(is_future).await? {
        Served::Forwarded(response) => return Ok(Reply::Encoded(response)),
        Served::Local(true) => return Err(FUTURE_REVISION.into()),
        Served::Local(false) => {}
    }
    let format = |_: &TxnResult, header| Ok(HeaderResponse { header: Some(header) });
    let compact = Command::Txn(vec![TxnOp::Compact { before }].into());
    call.propose_or_forward(WriteOp::Write, &compact, format).await.map_err(|error| {
        match error.cause.code() {
            ErrorCode::TxnFailed => COMPACTED.into(),
            _ => error,
        }
    })
}

pub(super) async fn txn(call: Call, mut request: TxnRequest) -> Result<Reply<TxnResponse>, Status> {
    let command = Command::Txn(request.to_txn()?);
    let mut ranges: Vec<_> = request.ranges().into_iter().map(|range| range.clone()).collect();
    let _permits = (
        write::charge_elements(&call.budget, &command)?,
        call.budget.acquire(ranges.len() * RANGE_BYTES)?,
    );
    if request.is_read_only() {
        call.app.store.check_rights(call.access.principal().as_ref(), &command)?;
        return serve_read(&call, &ranges, |view, budget, header| {
            read_txn(request, view, budget, header)
        })
        .await;
    }
    ranges.retain(|range| range.revision_index().is_some());
    let (mut historical, budget) = match read_historical(&call, ranges).await? {
        Served::Forwarded(response) => return Ok(Reply::Encoded(response)),
        Served::Local(read) => read,
    };
    let store = call.app.store.clone();
    let format = |result: &TxnResult, header: ResponseHeader| {
        let after = header.revision;
        let before = u64::try_from(after).ok().and_then(|after| Index::new(after).previous());
        let before =
            before.filter(|_| changed_any_key(result)).map(|before| store.revision_at(before));
        let before = before.map_or(after, |before| to_i64(before.get()));
        Ok(TxnResponse {
            header: Some(header),
            ..request.response(result, [before, after], &mut historical)
        })
    };
    Ok(call.propose_or_forward(WriteOp::Write, &command, format).await?.with_budget(budget))
}

/// Serves a transaction that only reads. The state checks only its conditions, so its ranges may
/// be as long as any others.
fn read_txn(
    mut request: TxnRequest,
    view: &StateView,
    budget: &mut ResponseBudget,
    header: ResponseHeader,
) -> Result<TxnResponse, Status> {
    for range in request.ranges().into_iter().filter(|range| range.revision_index().is_none()) {
        range.revision = header.revision;
    }
    let result = view.dry_run_txn(&request.to_txn()?).map_err(StoreError::TxnFailed)?;
    let read = |range: &RangeRequest| Ok((range.clone(), budget.read_range(view, range)?));
    let mut historical =
        request.historical_ranges(&result).into_iter().map(read).collect::<Result<_, Status>>()?;
    let response = request.response(&result, [header.revision; 2], &mut historical);
    Ok(TxnResponse { header: Some(header), ..response })
}

/// Reads ranges at old revisions before a write: afterwards, an error could not undo the write.
async fn read_historical(
    call: &Call,
    ranges: Vec<RangeRequest>,
) -> Result<Served<(HistoricalRanges, ResponseBudget)>, Status> {
    let mut budget = call.response_budget();
    if ranges.is_empty() {
        return Ok(Served::Local((HistoricalRanges::new(), budget)));
    }
    check_rights(call, &ranges)?;
    if let Served::Forwarded(response) = call.read_before_write(|| Ok(())).await? {
        return Ok(Served::Forwarded(response));
    }
    let _waiter = budget.cancel_on_drop(&call.app.store);
    let find = move |store: &Store| {
        let view = store.state_view(Consistency::Linearizable).value;
        let read = |range| budget.read_range(&view, &range).map(|found| (range, found));
        let historical = ranges.into_iter().map(read).collect::<Result<_, _>>()?;
        Ok(Served::Local((historical, budget)))
    };
    read::run_blocking(&call.app, &call.budget, call.deadline, find).await?
}
