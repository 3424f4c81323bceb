//! The KV service: `POST /v3/kv/…`.

use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use bitacora_state::TxnAbort;
use bitacora_state::command::Command;
use bitacora_state::command::txn::{KeySnapshot, TxnOp};
use bitacora_telemetry::metrics::{ReadResult, WriteOp};
use bitacora_types::Index;
use tokio::time::Instant;

use super::budget::{self, ResponseBudget};
use super::call::{Call, Written, header};
use super::errors::{COMPACTED, FUTURE_REVISION};
use super::large_range::{LARGE_RANGE_BYTES, LargeRange};
use super::proto::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeaderResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use super::reply::Reply;
use super::scan::{INLINE_KEYS_MAX, can_read_inline, check_rights, is_cache_miss};
use super::status::Status;
use super::translate::txn::{RangeReader, Revisions};
use super::write_response::{self, WriteReader};
use crate::api::service::{read, write};
use crate::store::{Consistency, ErrorCode, ReadOutput, StateView, Store, StoreError};

/// Memory of a range of a transaction and of its empty response, in all their copies.
const RANGE_BYTES: usize = 1 << 10;

/// The work of a read besides its ranges, such as the conditions of a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OtherWork {
    Light,
    /// Too much for the runtime's thread.
    Heavy,
}

/// The result of reading a range.
struct FoundRange {
    response: RangeResponse,
    /// The keys, if they are too large for `response`.
    large: Option<Box<LargeRange>>,
}

pub(super) async fn range(
    call: Call,
    request: RangeRequest,
) -> Result<Reply<RangeResponse>, Status> {
    let ranges = [request.clone()];
    let find = move |view: &StateView, budget: &mut ResponseBudget, header| {
        find_range(view, &request, budget, header)
    };
    let reply = match serve_read(&call, &ranges, OtherWork::Light, find).await? {
        Reply::Local {
            message:
                FoundRange {
                    response,
                    large: Some(large),
                },
            mut headers,
            budget: Some(budget),
        } => {
            headers.insert(CONTENT_TYPE, call.encoding.content_type());
            let body = large.into_body(&response, &call, budget);
            Reply::Encoded((headers, body).into_response())
        }
        Reply::Local {
            message,
            headers,
            budget,
        } => Reply::Local {
            message: message.response,
            headers,
            budget,
        },
        Reply::Encoded(response) => Reply::Encoded(response),
    };
    Ok(reply)
}

fn find_range(
    view: &StateView,
    request: &RangeRequest,
    budget: &mut ResponseBudget,
    header: ResponseHeader,
) -> Result<FoundRange, Status> {
    let selection = budget.select(view, request, LARGE_RANGE_BYTES)?;
    let mut found = if selection.estimated_bytes > LARGE_RANGE_BYTES {
        FoundRange {
            response: selection.head(),
            large: Some(Box::new(LargeRange::new(view, request, selection, budget)?)),
        }
    } else {
        FoundRange {
            response: budget.copy(&selection, view.values())?,
            large: None,
        }
    };
    found.response.header = Some(header);
    Ok(found)
}

/// Serves a call that reads some of these ranges and writes nothing. Counts the read, and adds the
/// freshness headers.
async fn serve_read<T: Send + 'static>(
    call: &Call,
    ranges: &[RangeRequest],
    other_work: OtherWork,
    find: impl Fn(&StateView, &mut ResponseBudget, ResponseHeader) -> Result<T, Status> + Send + 'static,
) -> Result<Reply<T>, Status> {
    let started = Instant::now();
    // A read may be stale only if all its ranges ask for that. Without ranges it has only
    // conditions, and nothing asks for it.
    let is_stale = !ranges.is_empty() && ranges.iter().all(|range| range.serializable);
    let consistency = if is_stale {
        Consistency::Stale
    } else {
        Consistency::Linearizable
    };
    let app = call.app.clone();
    let find = move |view: &StateView, mut budget| {
        let message = find(view, &mut budget, header(&app, view.revision()))?;
        Ok((message, budget))
    };
    let served = with_fresh_state(call, ranges, other_work, consistency, find).await;
    let result = if served.is_ok() {
        ReadResult::Ok
    } else {
        ReadResult::Error
    };
    read::record_read(&call.app, consistency, result, call.trace, started);

    let found = served?;
    let mut headers = HeaderMap::new();
    read::set_freshness_headers(&mut headers, &found, consistency);
    let (message, budget) = found.value;
    Ok(Reply::Local {
        message,
        headers,
        budget: Some(budget),
    })
}

/// Calls `find` on a state that is fresh enough. A short read is tried on the runtime's thread
/// first. A long one, or one that misses the cache, runs on a thread that may block.
async fn with_fresh_state<T: Send + 'static>(
    call: &Call,
    ranges: &[RangeRequest],
    other_work: OtherWork,
    consistency: Consistency,
    find: impl Fn(&StateView, ResponseBudget) -> Result<T, Status> + Send + 'static,
) -> Result<ReadOutput<T>, Status> {
    check_rights(call, ranges)?;
    match consistency {
        Consistency::Linearizable => call.read_barrier().await?,
        Consistency::Stale => call.app.store.check_has_data()?,
    }
    let read = move |store: &Store, budget| {
        let ReadOutput {
            value: view,
            index,
            staleness,
        } = store.state_view(consistency);
        find(&view, budget).map(|value| ReadOutput {
            value,
            index,
            staleness,
        })
    };
    let store = &call.app.store;
    let new_budget = || ResponseBudget::new(call.budget.clone());

    let is_short =
        other_work == OtherWork::Light && store.with_state(|state| can_read_inline(state, ranges));
    if is_short {
        let found = read(store, new_budget());
        if !is_cache_miss(&found) {
            call.access.revalidate(&call.app)?;
            return found;
        }
    }

    let mut budget = new_budget();
    let _cancel_guard = budget.cancel_on_drop(store);
    let read = move |store: &Store| read(store, budget);
    let found = Box::pin(store.run_blocking(&call.budget, call.deadline, read)).await?;
    call.access.revalidate(&call.app)?;
    found
}

pub(super) async fn put(call: Call, request: PutRequest) -> Result<Reply<PutResponse>, Status> {
    let command = request.command()?;
    let ranges = Vec::from_iter(request.previous_range());
    let format = move |written: &Written, reader: &mut WriteReader| {
        let response = request.response(&mut written.result.results.iter(), reader)?;
        Ok(PutResponse {
            header: Some(written.header),
            ..response
        })
    };
    write_response::propose(&call, WriteOp::Put, &command, ranges, format).await
}

pub(super) async fn delete_range(
    call: Call,
    request: DeleteRangeRequest,
) -> Result<Reply<DeleteRangeResponse>, Status> {
    let command = request.command()?;
    let ranges = Vec::from_iter(request.previous_range());
    let format = move |written: &Written, reader: &mut WriteReader| {
        let response = request.response(&mut written.result.results.iter(), reader)?;
        Ok(DeleteRangeResponse {
            header: Some(written.header),
            ..response
        })
    };
    write_response::propose(&call, WriteOp::Delete, &command, ranges, format).await
}

pub(super) async fn compact(
    call: Call,
    request: CompactionRequest,
) -> Result<Reply<HeaderResponse>, Status> {
    // A negative revision counts as 0.
    let before = Index::new(u64::try_from(request.revision).unwrap_or_default());
    call.read_barrier().await?;
    if before > call.app.store.with_state(budget::revision) {
        return Err(FUTURE_REVISION.into());
    }
    let format = |written: Written| {
        Ok(HeaderResponse {
            header: Some(written.header),
        })
    };
    let compact = Command::Txn(vec![TxnOp::Compact { before }].into());
    call.propose(&compact, format)
        .await
        .map_err(|error| match error.cause.code() {
            ErrorCode::TxnFailed => COMPACTED.into(),
            _ => error,
        })
}

pub(super) async fn txn(call: Call, request: TxnRequest) -> Result<Reply<TxnResponse>, Status> {
    let command = Command::Txn(request.to_txn()?);
    let ranges = request.ranges();
    let _elements_permit = write::charge_elements(&call.budget, &command)?;
    let _ranges_permit = call.budget.acquire(ranges.len() * RANGE_BYTES)?;
    let store = &call.app.store;
    if request.is_read_only() {
        call.budget.check_process_memory()?;
        store.check_rights(call.access.principal().as_ref(), &command)?;
        let inline_max = INLINE_KEYS_MAX as u64;
        let cost = store.with_state(|state| state.apply_cost(&command, inline_max));
        // `apply_cost` stops counting at `inline_max`, so reaching it means at least that much.
        let other_work = if cost == inline_max {
            OtherWork::Heavy
        } else {
            OtherWork::Light
        };
        let find = move |view: &StateView, budget: &mut ResponseBudget, header| {
            evaluate_read_only(view, &request, budget, header)
        };
        return serve_read(&call, &ranges, other_work, find).await;
    }

    let format = move |written: &Written, reader: &mut WriteReader| {
        let revisions = Revisions {
            before: written.previous_revision,
            after: written.header.revision,
        };
        let response = request.response(&written.result, revisions, reader)?;
        Ok(TxnResponse {
            header: Some(written.header),
            ..response
        })
    };
    write_response::propose(&call, WriteOp::Write, &command, ranges, format).await
}

/// Evaluates a transaction that writes nothing, without an entry in the log.
fn evaluate_read_only(
    view: &StateView,
    request: &TxnRequest,
    budget: &mut ResponseBudget,
    header: ResponseHeader,
) -> Result<TxnResponse, Status> {
    let result = view
        .dry_run_txn(&request.to_txn()?)
        .map_err(|error| match error {
            TxnAbort::Failed(error) => Status::from(StoreError::TxnFailed(error)),
            TxnAbort::Unreadable(error) => error.into(),
        })?;
    let reader = &mut ViewReader { view, budget };
    let revisions = Revisions::unchanged(header.revision);
    let response = request.response(&result, revisions, reader)?;
    Ok(TxnResponse {
        header: Some(header),
        ..response
    })
}

/// Reads the keys for a transaction that writes nothing.
struct ViewReader<'a> {
    view: &'a StateView,
    budget: &'a mut ResponseBudget,
}

impl RangeReader for ViewReader<'_> {
    type Error = Status;

    fn read(
        &mut self,
        range: &RangeRequest,
        _: Option<&KeySnapshot>,
    ) -> Result<RangeResponse, Status> {
        self.budget.read_range(self.view, range)
    }
}
