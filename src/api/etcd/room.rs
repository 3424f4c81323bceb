//! Memory for answers. A client of etcd may ask for all keys at once, and gets one message.

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use super::call::Call;
use super::proto::errors::FUTURE;
use super::proto::messages::{RangeRequest, RangeResponse};
use crate::api::App;
use crate::api::common::error::ApiError;
use crate::api::common::names::{HOP, INDEX};
use crate::store::{ErrorCode, StateView, StoreError};
use crate::types::Index;

/// A shorter answer is not counted: there are at most as many as there can be connections.
const SMALL_BYTES: usize = 64 << 10;
/// The leader sends no longer answer to another node. That node reads its own state instead.
const FORWARDED_MAX_BYTES: usize = 4 << 20;

/// The memory of one answer.
pub(super) struct Room {
    app: App,
    is_forwarded: bool,
    bytes: usize,
    places: Vec<OwnedSemaphorePermit>,
}

impl Room {
    pub(super) fn new(call: &Call) -> Self {
        let is_forwarded = call.head.headers.contains_key(HOP);
        Self { app: call.app.clone(), is_forwarded, bytes: 0, places: Vec::new() }
    }

    /// Reads a range as a part of the answer. The caller has checked the client's rights.
    pub(super) fn read(
        &mut self,
        view: &StateView,
        range: &RangeRequest,
    ) -> Result<RangeResponse, ApiError> {
        let keys = range.keys()?;
        let chosen = match range.at() {
            None => range.choose(view.range(&keys)),
            Some(at) => {
                range.choose(view.range_at(known(view, at)?, &keys).map_err(StoreError::from)?)
            }
        };
        self.take(chosen.bytes(), view)?;
        Ok(chosen.answer())
    }

    fn take(&mut self, bytes: usize, view: &StateView) -> Result<(), ApiError> {
        self.bytes = self.bytes.saturating_add(bytes);
        let (answers, max_kib) = &self.app.places.answers;
        let too_long = |max_mib: usize| {
            let detail = format!(
                "the answer would have more than {max_mib} MiB; ask with a limit, and go on after \
                 the last key"
            );
            ApiError::new(ErrorCode::BadParameter, detail)
        };
        if self.bytes >> 10 >= *max_kib as usize {
            return Err(too_long(*max_kib as usize >> 10));
        }
        if self.is_forwarded && self.bytes > FORWARDED_MAX_BYTES {
            let index = view.next_index().previous().unwrap_or_default();
            return Err(too_long(FORWARDED_MAX_BYTES >> 20).header(INDEX, &index.to_string()));
        }
        if self.bytes > SMALL_BYTES {
            let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
            let place = answers.clone().try_acquire_many_owned(kib);
            let what = "other clients are reading long answers";
            self.places.push(place.map_err(|_| StoreError::Overloaded { what })?);
        }
        Ok(())
    }

    /// Keeps the memory taken until the client has all of the answer.
    pub(super) fn fill(self, answer: Bytes) -> Bytes {
        struct Answer {
            bytes: Bytes,
            _places: Vec<OwnedSemaphorePermit>,
        }

        impl AsRef<[u8]> for Answer {
            fn as_ref(&self) -> &[u8] {
                &self.bytes
            }
        }

        Bytes::from_owner(Answer { bytes: answer, _places: self.places })
    }
}

/// The revision of a state as etcd counts it: 1 before the first change.
pub(super) fn revision(view: &StateView) -> Index {
    view.revision().max(Index::new(1))
}

/// Refuses a revision that does not exist yet.
pub(super) fn known(view: &StateView, at: Index) -> Result<Index, ApiError> {
    if at > revision(view) { Err(FUTURE.into()) } else { Ok(at) }
}
