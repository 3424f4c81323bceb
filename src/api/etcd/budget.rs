//! Memory budget for responses. An etcd client may request all keys at once, in one message.

use std::sync::{Arc, Weak};

use bitacora_admission::{Budget, Permit, WorkPermit};
use bitacora_state::command::txn::KeySnapshot;
use bitacora_state::{PinMark, RangeItem, Values, borrowed};
use bitacora_types::Index;
use tokio::time::Instant;

use super::errors::{FUTURE_REVISION, TIMED_OUT};
use super::proto::{RangeRequest, RangeResponse};
use super::status::Status;
use super::translate::range::Selection;
use crate::api::common::error::ApiError;
use crate::store::{ErrorCode, ReadError, StateView, Store};

/// Smaller responses are charged only when they are encoded.
const SMALL_BYTES: usize = 4 << 10;
/// The `keep_bytes` with which a selection keeps all its keys.
const KEEP_ALL: usize = usize::MAX;
/// Maximum size of a protobuf message.
pub(super) const MESSAGE_MAX_BYTES: u64 = i32::MAX as u64;

/// The memory and the time for building one response.
pub(super) struct ResponseBudget {
    budget: Budget,
    estimated_bytes: usize,
    permit: Option<Permit>,
    /// Set during a read on another thread. It cannot be upgraded once nobody waits for the result.
    waiter: Option<Weak<Store>>,
    /// Where that read began, to measure the old entries that it keeps in memory.
    mark: Option<PinMark>,
}

impl ResponseBudget {
    pub(super) const fn new(budget: Budget) -> Self {
        Self {
            budget,
            estimated_bytes: 0,
            permit: None,
            waiter: None,
            mark: None,
        }
    }

    /// The estimated size of the response so far.
    pub(super) const fn estimated_bytes(&self) -> usize {
        self.estimated_bytes
    }

    /// Waits until the tenant may use one more thread; `None` at the deadline.
    pub(super) async fn acquire_scan(&self, deadline: Instant) -> Option<WorkPermit> {
        self.budget.acquire_scan(deadline).await.ok()
    }

    /// Prepares for reads on another thread. They stop when the returned guard is dropped.
    pub(super) fn cancel_on_drop(&mut self, store: &Store) -> Arc<Store> {
        let waiter = Arc::new(store.clone());
        self.waiter = Some(Arc::downgrade(&waiter));
        waiter
    }

    /// Ends a read on another thread.
    pub(super) fn return_to_runtime(&mut self) {
        self.waiter = None;
        self.mark = None;
    }

    /// Reserves the memory that [`Self::read_range`] would need after puts of `put_bytes` in the
    /// range.
    pub(super) fn reserve_for(
        &mut self,
        view: &StateView,
        range: &RangeRequest,
        put_bytes: usize,
    ) -> Result<(), Status> {
        let stored_bytes = self.select(view, range, KEEP_ALL)?.estimated_bytes;
        let put_bytes = if range.count_only { 0 } else { put_bytes };
        self.add_twice(stored_bytes.saturating_add(put_bytes))
    }

    /// Reads the result of a scan as a part of the response.
    pub(super) fn read_snapshot(
        &mut self,
        keys: &KeySnapshot,
        range: &RangeRequest,
    ) -> Result<RangeResponse, Status> {
        let values = keys.values.clone().with_blocking(self.waiter.is_some());
        let found = keys.iter().map(borrowed).map(Ok);
        let selection = self.select_from(found, &values, range, KEEP_ALL)?;
        self.copy(&selection, &values)
    }

    /// Reads a range as a part of the response. The caller has checked the client's rights.
    pub(super) fn read_range(
        &mut self,
        view: &StateView,
        range: &RangeRequest,
    ) -> Result<RangeResponse, Status> {
        let selection = self.select(view, range, KEEP_ALL)?;
        self.copy(&selection, view.values())
    }

    /// Copies the selected keys into a message, and charges them.
    pub(super) fn copy(
        &mut self,
        selection: &Selection,
        values: &Values,
    ) -> Result<RangeResponse, Status> {
        self.add_twice(selection.estimated_bytes)?;
        Ok(selection.response(values)?)
    }

    /// Finds the keys of a range. See [`RangeRequest::select`] for `keep_bytes`.
    pub(super) fn select(
        &mut self,
        view: &StateView,
        range: &RangeRequest,
        keep_bytes: usize,
    ) -> Result<Selection, Status> {
        let keys = range.key_range()?;
        let values = view.values();
        if let Some(at) = range.revision_index() {
            let found = view.range_at(check_revision(view, at)?, &keys)?;
            self.select_from(found, values, range, keep_bytes)
        } else {
            let found = view.range(&keys).map(borrowed).map(Ok);
            self.select_from(found, values, range, keep_bytes)
        }
    }

    fn select_from<'a>(
        &mut self,
        found: impl Iterator<Item = Result<RangeItem<'a>, ReadError>>,
        values: &Values,
        range: &RangeRequest,
        keep_bytes: usize,
    ) -> Result<Selection, Status> {
        let mut scan_permit = self.budget.acquire(0)?;
        let mut charge = |selected_bytes: usize| -> Result<(), Status> {
            let bytes = selected_bytes.saturating_add(self.pinned_bytes()?);
            Ok(scan_permit.resize(bytes)?)
        };
        charge(0)?;
        range.select(found, values, keep_bytes, charge)
    }

    /// Counts a part of the response, and charges it once.
    pub(super) fn add(&mut self, bytes: usize) -> Result<(), Status> {
        self.estimated_bytes = self.estimated_bytes.saturating_add(bytes);
        self.reserve(bytes)
    }

    /// Counts a part of the response, and charges it twice, because the message and its encoding
    /// exist at the same time.
    fn add_twice(&mut self, bytes: usize) -> Result<(), Status> {
        self.add(bytes)?;
        self.reserve(bytes)
    }

    /// The memory of old entries that only reads as old as this one keep. Fails if nobody waits for
    /// the read any more.
    fn pinned_bytes(&mut self) -> Result<usize, Status> {
        let Some(waiter) = &self.waiter else {
            return Ok(0);
        };
        let store = waiter.upgrade().ok_or(TIMED_OUT)?;
        let pinned = store.with_state(|state| {
            let mark = *self.mark.get_or_insert(state.pin_mark());
            state.pinned_bytes(mark)
        });
        Ok(usize::try_from(pinned).unwrap_or(usize::MAX))
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), Status> {
        if self.estimated_bytes <= SMALL_BYTES {
            return Ok(());
        }
        let held: usize = self.permit.as_ref().map_or(0, Permit::bytes);
        let total = held.saturating_add(bytes);
        // The request and its connection hold some memory too, so no retry could get all of it.
        let max = (self.budget.memory_max_bytes() / 8 * 7).min(MESSAGE_MAX_BYTES);
        if total as u64 > max {
            return Err(too_long(max).into());
        }
        match &mut self.permit {
            Some(permit) => permit.resize(total)?,
            None => self.permit = Some(self.budget.acquire(total)?),
        }
        Ok(())
    }
}

fn too_long(max_bytes: u64) -> ApiError {
    let detail = format!(
        "the response would need more than {} MiB of memory, more than memory_max_bytes leaves \
         for it; read in pages with a limit, or delete smaller ranges or without prev_kv",
        max_bytes >> 20
    );
    ApiError::new(ErrorCode::BadParameter, detail)
}

/// The revision of a state as etcd counts it: 1 before the first change.
pub(super) fn revision(view: &StateView) -> Index {
    view.revision().max(Index::new(1))
}

/// Refuses a revision that does not exist yet, or is compacted.
pub(super) fn check_revision(view: &StateView, at: Index) -> Result<Index, Status> {
    view.check_not_compacted(at)?;
    if at > revision(view) {
        Err(FUTURE_REVISION.into())
    } else {
        Ok(at)
    }
}
