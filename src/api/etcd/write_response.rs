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
use super::scan::{INLINE_MAX_BYTES, InlineLimit, can_read_inline, check_rights, is_cache_miss};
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
        // The ranges before this one are in a branch that was not taken.
        while let Some((request, response)) = self.historical.pop_front() {
            if request == *range {
                return Ok(response);
            }
        }
        Ok(RangeResponse::default())
    }
}

/// What a write with large ranges holds while it is proposed.
struct Reservation {
    scan: Arc<WorkPermit>,
    _memory: ResponseBudget,
}

/// A key that a command may set.
struct PutSize {
    key: Key,
    /// The length of the key and its value.
    bytes: usize,
}

/// How the read after a write gets its permit for a blocking thread. It does not wait behind long
/// reads: the snapshots would keep old entries in memory meanwhile.
enum ScanPermit {
    /// It was acquired before the write.
    Reserved(Arc<WorkPermit>),
    /// The read is short, and has only missed the cache. It waits with the highest priority.
    Critical,
    /// The ranges have grown during the write. The read fails unless a permit is free.
    IfAvailable,
}

/// Proposes `command`, whose response may have `ranges`.
pub(super) async fn propose<T: Send + 'static>(
    call: &Call,
    op: WriteOp,
    command: &Command,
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
    if !is_small(call, &ranges, &puts) {
        check_rights(call, &ranges)?;
        call.read_barrier().await?;
        let (prepared_reader, reserved) = Box::pin(prepare(call, ranges, puts, reader)).await?;
        reader = prepared_reader;
        reservation = Some(reserved);
    }

    let (written, headers) = call.write(op, command).await?;
    // Releases the reserved memory, which the reader now charges as it reads, and keeps only the
    // permit for the thread.
    let scan = reservation.map(|reservation| reservation.scan);

    // A short read is tried on the runtime's thread, and repeated on a blocking one if it misses
    // the cache. `format` consumes `reader.historical`, so a read with ranges at old revisions
    // could not be repeated, and goes to the blocking thread at once.
    let is_short = is_inline(&written.result) && reader.historical.is_empty();
    if is_short {
        let message = format(&written, &mut reader);
        if !is_cache_miss(&message) {
            return Ok(Reply::Local {
                message: message.map_err(Status::after_write)?,
                headers,
                budget: Some(reader.budget),
            });
        }
        // The second attempt must not be charged for what the first one has read.
        reader.budget = ResponseBudget::new(call.budget.clone());
    }

    let permit = match scan {
        Some(scan) => ScanPermit::Reserved(scan),
        None if is_short => ScanPermit::Critical,
        None => ScanPermit::IfAvailable,
    };
    let _cancel_guard = reader.budget.cancel_on_drop(&call.app.store);
    let read = move |_: &Store| Ok((format(&written, &mut reader)?, reader));
    let (message, reader) = Box::pin(read_afterwards(call, permit, read))
        .await
        .map_err(Status::after_write)?;
    Ok(Reply::Local {
        message,
        headers,
        budget: Some(reader.budget),
    })
}

/// Whether the response is expected to be so small that it needs no preparation.
fn is_small(call: &Call, ranges: &[RangeRequest], puts: &[PutSize]) -> bool {
    if ranges.is_empty() {
        return true;
    }
    let put_bytes: usize = puts.iter().map(|put| put.bytes).sum();
    // Each range may return all keys that the command sets.
    if put_bytes.saturating_mul(ranges.len()) > INLINE_MAX_BYTES {
        return false;
    }
    if ranges.iter().any(|range| range.revision_index().is_some()) {
        return false;
    }
    call.app
        .store
        .with_state(|state| can_read_inline(state, ranges))
}

/// The keys that a command may set. The ranges of the same command may return them.
fn put_sizes(command: &Command) -> Vec<PutSize> {
    let mut sizes = Vec::new();
    if let Command::Txn(txn) = command {
        collect_put_sizes(txn, &mut sizes);
    }
    sizes
}

fn collect_put_sizes(txn: &Txn, sizes: &mut Vec<PutSize>) {
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            TxnOp::Put { key, value, .. }
            | TxnOp::Update {
                key,
                value: Some(value),
                ..
            } => {
                sizes.push(PutSize {
                    key: key.clone(),
                    bytes: key.as_bytes().len() + value.as_bytes().len(),
                });
            }
            TxnOp::Txn(nested) | TxnOp::Branch(nested) => collect_put_sizes(nested, sizes),
            _ => {}
        }
    }
}

/// Whether the snapshots of a result are small enough to be read on the runtime's thread.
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
    ranges: Vec<RangeRequest>,
    puts: Vec<PutSize>,
    mut reader: WriteReader,
) -> Result<(WriteReader, Reservation), Status> {
    let scan = Arc::new(call.budget.acquire_scan(call.deadline).await?);
    let store = &call.app.store;
    let mut memory = ResponseBudget::new(call.budget.clone());
    let _reader_cancel_guard = reader.budget.cancel_on_drop(store);
    let _memory_cancel_guard = memory.cancel_on_drop(store);
    let read = move |store: &Store| {
        let view = store.state_view(Consistency::Linearizable).value;
        for range in ranges {
            if range.revision_index().is_some() {
                let found = reader.budget.read_range(&view, &range)?;
                reader.historical.push_back((range, found));
            } else {
                let keys = range.key_range()?;
                let puts_in_range = puts.iter().filter(|put| keys.contains(&put.key));
                let put_bytes = puts_in_range.map(|put| put.bytes).sum();
                memory.reserve_for(&view, &range, put_bytes)?;
            }
        }
        reader.budget.return_to_runtime();
        Ok::<_, Status>((reader, memory))
    };
    let (reader, memory) = store.run_with_permit(&scan, call.deadline, read).await??;
    let reservation = Reservation {
        scan,
        _memory: memory,
    };
    Ok((reader, reservation))
}

/// Runs `read` on a blocking thread, after the write was applied.
async fn read_afterwards<T: Send + 'static>(
    call: &Call,
    permit: ScanPermit,
    read: impl FnOnce(&Store) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let scan = match permit {
        ScanPermit::Reserved(scan) => scan,
        ScanPermit::Critical => {
            let budget = call.budget.with_class(Class::Critical);
            Arc::new(budget.acquire_scan(call.deadline).await?)
        }
        ScanPermit::IfAvailable => Arc::new(call.budget.acquire_scan(Instant::now()).await?),
    };
    let store = &call.app.store;
    store.run_with_permit(&scan, call.deadline, read).await?
}
