//! Checks before ranges are read: the client's rights, and whether they need another thread.

use bitacora_types::{IndexEntry, Key};

use super::call::Call;
use super::proto::RangeRequest;
use super::status::Status;
use crate::api::common::auth::access::RequestedKeys;
use crate::store::StateView;

/// Ranges with more keys, or with more bytes of values, are read outside of the runtime's thread.
pub(super) const INLINE_KEYS_MAX: usize = 1000;
pub(super) const INLINE_MAX_BYTES: usize = 1 << 20;

/// How many more keys and bytes may be read on the runtime's thread.
pub(super) struct InlineLimit(Option<(usize, usize)>);

impl InlineLimit {
    /// A multiple of the usual limit.
    pub(super) const fn times(factor: usize) -> Self {
        Self(Some((factor * INLINE_KEYS_MAX, factor * INLINE_MAX_BYTES)))
    }

    /// Counts these keys, and stops at the limit.
    pub(super) fn admits<'a>(
        &mut self,
        mut found: impl Iterator<Item = (&'a Key, &'a IndexEntry)>,
    ) -> bool {
        found.all(|(_, entry)| {
            let length = entry.value_len();
            self.0 = self
                .0
                .and_then(|(keys, bytes)| keys.checked_sub(1).zip(bytes.checked_sub(length)));
            self.0.is_some()
        })
    }
}

pub(super) fn can_read_inline(view: &StateView, ranges: &[RangeRequest]) -> bool {
    let mut limit = InlineLimit::times(1);
    ranges
        .iter()
        .all(|range| match (range.key_range(), range.revision_index()) {
            (Ok(range), None) => limit.admits(view.range(&range)),
            // A longer range may have many keys that did not exist then.
            (Ok(range), Some(_)) => range.single_key().is_some() && ranges.len() == 1,
            _ => false,
        })
}

pub(super) fn check_rights(call: &Call, ranges: &[RangeRequest]) -> Result<(), Status> {
    for range in ranges {
        let keys = RequestedKeys(range.key_range()?).authorize_read(&call.access)?;
        if !range.keys_only && !range.count_only {
            call.app
                .caches
                .audit
                .log_if_download("range", &call.access, &keys);
        }
    }
    Ok(())
}

/// Whether a read on the runtime's thread has not missed the cache.
pub(super) fn is_final<T>(result: &Result<T, Status>) -> bool {
    !result.as_ref().is_err_and(|status| status.is_cache_miss)
}
