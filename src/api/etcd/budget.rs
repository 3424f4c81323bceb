//! Memory budget for responses. An etcd client may request all keys at once, in one message.

use bitacora_types::Index;
use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use super::errors::FUTURE_REVISION;
use super::proto::{RangeRequest, RangeResponse};
use super::status::Status;
use crate::api::App;
use crate::api::common::error::ApiError;
use crate::api::common::names::INDEX;
use crate::store::{ErrorCode, StateView, StoreError};

/// Smaller responses are not counted: the connection limit bounds their memory.
const SMALL_BYTES: usize = 64 << 10;
/// Maximum size of a response to a forwarded call. Above it, the follower reads its own state.
const FORWARDED_MAX_BYTES: usize = 4 << 20;

/// The memory of one response.
pub(super) struct ResponseBudget {
    app: App,
    is_forwarded: bool,
    estimated_bytes: usize,
    permits: Vec<OwnedSemaphorePermit>,
}

impl ResponseBudget {
    pub(super) fn new(app: App, is_forwarded: bool) -> Self {
        Self { app, is_forwarded, estimated_bytes: 0, permits: Vec::new() }
    }

    /// The estimated size of the response so far.
    pub(super) const fn estimated_bytes(&self) -> usize {
        self.estimated_bytes
    }

    /// Reads a range as a part of the response. The caller has checked the client's rights.
    pub(super) fn read_range(
        &mut self,
        view: &StateView,
        range: &RangeRequest,
    ) -> Result<RangeResponse, Status> {
        let keys = range.key_range()?;
        let selection = match range.revision_index() {
            None => range.select(view.range(&keys)),
            Some(at) => range
                .select(view.range_at(check_revision(view, at)?, &keys).map_err(StoreError::from)?),
        };
        self.reserve(selection.estimated_bytes(), view)?;
        Ok(selection.response())
    }

    fn reserve(&mut self, bytes: usize, view: &StateView) -> Result<(), Status> {
        self.estimated_bytes = self.estimated_bytes.saturating_add(bytes);
        let (responses, max_kib) = &self.app.limits.response_budget;
        let too_long = |max_mib: usize| {
            let detail = format!(
                "the response would have more than {max_mib} MiB; set a limit, and continue after \
                 the last key"
            );
            ApiError::new(ErrorCode::BadParameter, detail)
        };
        if self.estimated_bytes >> 10 >= *max_kib as usize {
            return Err(too_long(*max_kib as usize >> 10).into());
        }
        if self.is_forwarded && self.estimated_bytes > FORWARDED_MAX_BYTES {
            let index = view.next_index().previous().unwrap_or_default();
            return Err(too_long(FORWARDED_MAX_BYTES >> 20)
                .with_header(INDEX, &index.to_string())
                .into());
        }
        if self.estimated_bytes > SMALL_BYTES {
            let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
            let permit = responses.clone().try_acquire_many_owned(kib);
            let what = "other clients are reading long responses";
            self.permits.push(permit.map_err(|_| StoreError::Overloaded { what })?);
        }
        Ok(())
    }

    /// Keeps the memory reserved until the client has read the whole response.
    pub(super) fn hold_until_sent(self, response: Bytes) -> Bytes {
        struct Charged {
            bytes: Bytes,
            _permits: Vec<OwnedSemaphorePermit>,
        }

        impl AsRef<[u8]> for Charged {
            fn as_ref(&self) -> &[u8] {
                &self.bytes
            }
        }

        Bytes::from_owner(Charged { bytes: response, _permits: self.permits })
    }
}

/// The revision of a state as etcd counts it: 1 before the first change.
pub(super) fn revision(view: &StateView) -> Index {
    view.revision().max(Index::new(1))
}

/// Refuses a revision that does not exist yet.
pub(super) fn check_revision(view: &StateView, at: Index) -> Result<Index, Status> {
    if at > revision(view) { Err(FUTURE_REVISION.into()) } else { Ok(at) }
}
