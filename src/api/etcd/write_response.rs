//! Proposes a write whose response has keys: a transaction, or a put or a delete with `prev_kv`.
//!
//! The state machine does not read these keys. It returns snapshots of their ranges, and this node
//! reads them afterwards, within the budget of the request. An error could not undo the write by
//! then, so a large response is measured before the write is proposed.

use std::collections::VecDeque;
use std::sync::Arc;

use bitacora_admission::{Class, WorkPermit};
use bitacora_state::command::Command;
use bitacora_state::command::txn::{KeySnapshot, Txn, TxnOp, TxnResult};
use bitacora_telemetry::metrics::WriteOp;
use bitacora_types::Key;
use tokio::time::Instant;

use super::budget::ResponseBudget;
use super::call::{Call, Written};
use super::proto::{RangeRequest, RangeResponse};
use super::reply::Reply;
use super::scan::{INLINE_MAX_BYTES, InlineLimit, can_read_inline, check_rights, is_final};
use super::status::Status;
use super::translate::txn::RangeReader;

use crate::store::{Consistency, Store};

/// Ranges may grow while their write is on its way. Up to this factor, they are still read inline.
const GROWTH_FACTOR_MAX: usize = 8;

/// Reads the keys for the response to a write that was applied.
pub(super) struct WriteReader {
    budget: ResponseBudget,
    /// The ranges at old revisions with their keys, in the order of the request.
    historical: VecDeque<(RangeRequest, RangeResponse)>,
}

impl RangeReader for WriteReader {
    type Error = Status;

    fn read(
        &mut self,
        range: &RangeRequest,
        scanned: Option<&KeySnapshot>,
    ) -> Result<RangeResponse, Status> {
        if let Some(keys) = scanned {
            return self.budget.read_snapshot(keys, range);
        }
        // Those before it are in a branch that was not taken.
        let mut rest = std::iter::from_fn(|| self.historical.pop_front());
        Ok(rest
            .find(|(request, _)| request == range)
            .unwrap_or_default()
            .1)
    }
}

/// What a write with large ranges holds while it is proposed.
struct Reservation {
    scan: Arc<WorkPermit>,
    _memory: ResponseBudget,
}

/// Proposes `command`, whose response may have `ranges`.
pub(super) async fn propose<T: Send + 'static>(
    call: &Call,
    (op, command): (WriteOp, &Command),
    ranges: Vec<RangeRequest>,
    format: impl Fn(&Written, &mut WriteReader) -> Result<T, Status> + Send + 'static,
) -> Result<Reply<T>, Status> {
    let budget = ResponseBudget::new(call.budget.clone());
    let mut reader = WriteReader {
        budget,
        historical: VecDeque::new(),
    };
    let mut reservation = None;
    let puts = if ranges.is_empty() {
        Vec::new()
    } else {
        put_sizes(command)
    };
    let put_bytes = puts.iter().map(|(_, bytes)| bytes).sum::<usize>();
    let is_small = ranges.is_empty()
        || (put_bytes.saturating_mul(ranges.len()) <= INLINE_MAX_BYTES
            && ranges.iter().all(|range| range.revision_index().is_none())
            && call
                .app
                .store
                .with_state(|state| can_read_inline(state, &ranges)));
    if !is_small {
        check_rights(call, &ranges)?;
        call.read_barrier().await?;
        let prepared = Box::pin(prepare(call, (ranges, puts), reader)).await?;
        reader = prepared.0;
        reservation = Some(prepared.1);
    }
    let (written, headers) = call.write(op, command).await?;
    let scan = reservation.map(|reservation| reservation.scan);
    // A second attempt would not find the ranges at old revisions.
    let is_short = is_inline(&written.result) && reader.historical.is_empty();
    let message = if let Some(message) = is_short
        .then(|| format(&written, &mut reader))
        .filter(is_final)
    {
        message.map(|message| (message, reader))
    } else {
        if is_short {
            reader.budget = ResponseBudget::new(call.budget.clone());
        }
        let _waiter = reader.budget.cancel_on_drop(&call.app.store);
        let read = move |_: &Store| Ok((format(&written, &mut reader)?, reader));
        Box::pin(read_afterwards(call, scan, is_short, read)).await
    };
    let (message, reader) = message.map_err(Status::after_write)?;
    Ok(Reply::Local {
        message,
        headers,
        budget: Some(reader.budget),
    })
}

/// The keys that a command may set, each with the bytes of its key and its value. The ranges of
/// the same command may return them.
fn put_sizes(command: &Command) -> Vec<(Key, usize)> {
    fn of_txn(txn: &Txn) -> Vec<(Key, usize)> {
        let sizes = txn
            .then
            .iter()
            .chain(&txn.otherwise)
            .flat_map(|op| match op {
                TxnOp::Put { key, value, .. }
                | TxnOp::Update {
                    key,
                    value: Some(value),
                    ..
                } => {
                    vec![(key.clone(), key.as_bytes().len() + value.as_bytes().len())]
                }
                TxnOp::Txn(nested) | TxnOp::Branch(nested) => of_txn(nested),
                _ => Vec::new(),
            });
        sizes.collect()
    }
    if let Command::Txn(txn) = command {
        of_txn(txn)
    } else {
        Vec::new()
    }
}

fn is_inline(result: &TxnResult) -> bool {
    let mut limit = InlineLimit::times(GROWTH_FACTOR_MAX);
    result
        .snapshots()
        .into_iter()
        .all(|keys| limit.admits(keys.iter()))
}

/// Reads the ranges at old revisions, and reserves memory for the others.
async fn prepare(
    call: &Call,
    (ranges, puts): (Vec<RangeRequest>, Vec<(Key, usize)>),
    mut reader: WriteReader,
) -> Result<(WriteReader, Reservation), Status> {
    let scan = Arc::new(call.budget.acquire_scan(call.deadline).await?);
    let store = &call.app.store;
    let mut memory = ResponseBudget::new(call.budget.clone());
    let _waiters = (
        reader.budget.cancel_on_drop(store),
        memory.cancel_on_drop(store),
    );
    let read = move |store: &Store| {
        let view = store.state_view(Consistency::Linearizable).value;
        for range in ranges {
            if range.revision_index().is_some() {
                let found = reader.budget.read_range(&view, &range)?;
                reader.historical.push_back((range, found));
            } else {
                let keys = range.key_range()?;
                let own = puts
                    .iter()
                    .filter(|(key, _)| keys.contains(key))
                    .map(|(_, bytes)| bytes);
                memory.reserve_for(&view, &range, own.sum())?;
            }
        }
        reader.budget.return_to_runtime();
        Ok::<_, Status>((reader, memory))
    };
    let (reader, memory) = call
        .app
        .store
        .run_with_permit(&scan, call.deadline, read)
        .await??;
    Ok((
        reader,
        Reservation {
            scan,
            _memory: memory,
        },
    ))
}

/// Does not wait behind long reads: the snapshots would keep old entries in memory meanwhile.
async fn read_afterwards<T: Send + 'static>(
    call: &Call,
    scan: Option<Arc<WorkPermit>>,
    is_short: bool,
    read: impl FnOnce(&Store) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let scan = match scan {
        Some(scan) => scan,
        None if is_short => Arc::new(
            call.budget
                .with_class(Class::Critical)
                .acquire_scan(call.deadline)
                .await?,
        ),
        None => Arc::new(call.budget.acquire_scan(Instant::now()).await?),
    };
    call.app
        .store
        .run_with_permit(&scan, call.deadline, read)
        .await?
}
