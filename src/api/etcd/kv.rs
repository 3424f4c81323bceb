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
use super::scan::{INLINE_KEYS_MAX, can_read_inline, check_rights, is_final};
use super::status::Status;
use super::translate::txn::{RangeReader, Revisions};
use super::write_response::{self, WriteReader};
use crate::api::common::{read, write};
use crate::store::{Consistency, ErrorCode, ReadOutput, StateView, Store, StoreError};

/// Memory of a range of a transaction and of its empty response, in all their copies.
const RANGE_BYTES: usize = 1 << 10;

pub(super) async fn range(
    call: Call,
    request: RangeRequest,
) -> Result<Reply<RangeResponse>, Status> {
    let ranges = [request.clone()];
    let find = move |view: &StateView, budget: &mut ResponseBudget, header| {
        let selection = budget.select(view, &request, LARGE_RANGE_BYTES)?;
        let (response, large) = if selection.estimated_bytes > LARGE_RANGE_BYTES {
            (
                selection.head(),
                Some(Box::new(LargeRange::new(
                    view, &request, selection, budget,
                )?)),
            )
        } else {
            (budget.copy(&selection, view.values())?, None)
        };
        Ok((
            RangeResponse {
                header: Some(header),
                ..response
            },
            large,
        ))
    };
    Ok(match serve_read(&call, (&ranges, false), find).await? {
        Reply::Local {
            message: (head, Some(large)),
            mut headers,
            budget: Some(budget),
        } => {
            headers.insert(CONTENT_TYPE, call.encoding.content_type());
            Reply::Encoded((headers, large.into_body(&head, &call, budget)).into_response())
        }
        Reply::Local {
            message: (message, _),
            headers,
            budget,
        } => Reply::Local {
            message,
            headers,
            budget,
        },
        Reply::Encoded(response) => Reply::Encoded(response),
    })
}

/// Serves a call that reads some of these ranges and writes nothing. `is_heavy` if it has other
/// work that takes long. Counts the read, and adds the freshness headers.
async fn serve_read<T: Send + 'static>(
    call: &Call,
    (ranges, is_heavy): (&[RangeRequest], bool),
    find: impl Fn(&StateView, &mut ResponseBudget, ResponseHeader) -> Result<T, Status> + Send + 'static,
) -> Result<Reply<T>, Status> {
    let started = Instant::now();
    let is_stale = !ranges.is_empty() && ranges.iter().all(|range| range.serializable);
    let consistency = if is_stale {
        Consistency::Stale
    } else {
        Consistency::Linearizable
    };
    let app = call.app.clone();
    let find = move |view: &StateView, mut budget| {
        Ok((
            find(view, &mut budget, header(&app, view.revision()))?,
            budget,
        ))
    };
    let served = with_fresh_state(call, (ranges, is_heavy), consistency, find).await;
    let count = |result| read::record_read(&call.app, consistency, result, call.trace, started);
    let found = served.inspect_err(|_| count(ReadResult::Error))?;
    count(ReadResult::Ok);
    let mut headers = HeaderMap::new();
    read::set_freshness_headers(&mut headers, &found, consistency);
    let (message, budget) = found.value;
    Ok(Reply::Local {
        message,
        headers,
        budget: Some(budget),
    })
}

/// Calls `find` on a state that is fresh enough.
async fn with_fresh_state<T: Send + 'static>(
    call: &Call,
    (ranges, is_heavy): (&[RangeRequest], bool),
    consistency: Consistency,
    find: impl Fn(&StateView, ResponseBudget) -> Result<T, Status> + Send + 'static,
) -> Result<ReadOutput<T>, Status> {
    check_rights(call, ranges)?;
    if consistency != Consistency::Stale {
        call.read_barrier().await?;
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
    let is_short = !is_heavy && store.with_state(|state| can_read_inline(state, ranges));
    let found = if let Some(found) = is_short.then(|| read(store, new_budget())).filter(is_final) {
        found
    } else {
        let mut budget = new_budget();
        let _waiter = budget.cancel_on_drop(store);
        let read = move |store: &Store| read(store, budget);
        Box::pin(
            call.app
                .store
                .run_blocking(&call.budget, call.deadline, read),
        )
        .await?
    };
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
    write_response::propose(&call, (WriteOp::Put, &command), ranges, format).await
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
    write_response::propose(&call, (WriteOp::Delete, &command), ranges, format).await
}

pub(super) async fn compact(
    call: Call,
    request: CompactionRequest,
) -> Result<Reply<HeaderResponse>, Status> {
    let CompactionRequest { revision, .. } = request;
    let before = Index::new(u64::try_from(revision).unwrap_or_default());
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
    let _permits = (
        write::charge_elements(&call.budget, &command)?,
        call.budget.acquire(ranges.len() * RANGE_BYTES)?,
    );
    let store = &call.app.store;
    if request.is_read_only() {
        call.budget.check_process_memory()?;
        store.check_rights(call.access.principal().as_ref(), &command)?;
        let max = INLINE_KEYS_MAX as u64;
        let is_heavy = store.with_state(|state| state.apply_cost(&command, max)) == max;
        return serve_read(&call, (&ranges, is_heavy), move |view, budget, header| {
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
        })
        .await;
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
    write_response::propose(&call, (WriteOp::Write, &command), ranges, format).await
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
