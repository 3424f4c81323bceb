//! Memory budget for responses. An etcd client may request all keys at once, in one message.

use std::sync::{Arc, Weak};

use bitacora_admission::{Budget, Permit, WorkPermit};
use bitacora_types::Index;
use tokio::time::Instant;

use super::errors::{FUTURE_REVISION, TIMED_OUT};
use super::proto::{RangeRequest, RangeResponse};
use super::status::Status;
use super::translate::range::Selection;
use crate::api::common::error::ApiError;
use crate::api::common::names::INDEX;
use crate::store::{ErrorCode, StateView, Store, StoreError};

/// Smaller responses are charged only when they are encoded.
const SMALL_BYTES: usize = 4 << 10;
/// Maximum size of a response to a forwarded call. Above it, the follower reads its own state.
pub(super) const FORWARDED_MAX_BYTES: usize = 4 << 20;

/// Maximum size of a protobuf message.
const MESSAGE_MAX_BYTES: u64 = i32::MAX as u64;

/// The memory and the time for building one response.
pub(super) struct ResponseBudget {
    budget: Budget,
    is_forwarded: bool,
    estimated_bytes: usize,
    permit: Option<Permit>,
    /// For a read on another thread: gone when nobody waits for its result.
    waiter: Option<Weak<Store>>,
}

impl ResponseBudget {
    pub(super) fn new(budget: Budget, is_forwarded: bool) -> Self {
        Self { budget, is_forwarded, estimated_bytes: 0, permit: None, waiter: None }
    }

    /// The estimated size of the response so far.
    pub(super) const fn estimated_bytes(&self) -> usize {
        self.estimated_bytes
    }

    /// Waits until the tenant may use one more thread; `None` at the deadline.
    pub(super) async fn acquire_scan(&self, deadline: Instant) -> Option<WorkPermit> {
        self.budget.acquire_scan(deadline).await.ok()
    }

    /// Prepares for reads on another thread. They stop when the result is dropped.
    pub(super) fn cancel_on_drop(&mut self, store: &Store) -> Arc<Store> {
        let waiter = Arc::new(store.clone());
        self.waiter = Some(Arc::downgrade(&waiter));
        waiter
    }

    /// Reads a range as a part of the response. The caller has checked the client's rights.
    pub(super) fn read_range(
        &mut self,
        view: &StateView,
        range: &RangeRequest,
    ) -> Result<RangeResponse, Status> {
        let selection = self.select(view, range)?;
        self.copy(selection)
    }

    /// Copies keys into a message, and charges them again: the message and its encoding exist at
    /// the same time.
    pub(super) fn copy(&mut self, selection: Selection<'_>) -> Result<RangeResponse, Status> {
        self.reserve(selection.estimated_bytes())?;
        Ok(selection.response())
    }

    /// Finds the keys of a range, and charges them once.
    pub(super) fn select<'a>(
        &mut self,
        view: &'a StateView,
        range: &RangeRequest,
    ) -> Result<Selection<'a>, Status> {
        let keys = range.key_range()?;
        let mut scanning = self.budget.acquire(0)?;
        let mut check = |bytes: usize| {
            Ok::<_, Status>(scanning.resize(bytes.saturating_add(self.pinned_bytes(view)?))?)
        };
        check(0)?;
        let selection = match range.revision_index() {
            None => range.select(view.range(&keys), check)?,
            Some(at) => {
                let found = view.range_at(check_revision(view, at)?, &keys);
                range.select(found.map_err(StoreError::from)?, check)?
            }
        };
        let bytes = selection.estimated_bytes();
        self.estimated_bytes = self.estimated_bytes.saturating_add(bytes);
        if self.is_forwarded && self.estimated_bytes > FORWARDED_MAX_BYTES {
            let index = view.next_index().previous().unwrap_or_default();
            let error = too_long(FORWARDED_MAX_BYTES as u64).with_header(INDEX, &index.to_string());
            return Err(error.into());
        }
        self.reserve(bytes)?;
        Ok(selection)
    }

    /// The memory of old values that only views as old as this one keep. Fails if nobody waits for
    /// the read any more.
    fn pinned_bytes(&self, view: &StateView) -> Result<usize, Status> {
        let Some(waiter) = &self.waiter else { return Ok(0) };
        let evicted =
            waiter.upgrade().ok_or(TIMED_OUT)?.with_state(StateView::history_evicted_bytes);
        let pinned = evicted.saturating_sub(view.history_evicted_bytes());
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
        "the response would need more than {} MiB; set a limit, and continue after the last key",
        max_bytes >> 20
    );
    ApiError::new(ErrorCode::BadParameter, detail)
}

/// The revision of a state as etcd counts it: 1 before the first change.
pub(super) fn revision(view: &StateView) -> Index {
    view.revision().max(Index::new(1))
}

/// Refuses a revision that does not exist yet.
pub(super) fn check_revision(view: &StateView, at: Index) -> Result<Index, Status> {
    if at > revision(view) { Err(FUTURE_REVISION.into()) } else { Ok(at) }
}
