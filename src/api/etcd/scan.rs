//! Checks before ranges are read: the client's rights, and whether they need another thread.

use bitacora_types::{IndexEntry, Key};

use super::call::Call;
use super::proto::RangeRequest;
use super::status::Status;
use crate::api::auth::access::RequestedKeys;
use crate::store::StateView;

/// Ranges with more keys, or with more bytes of values, are read outside of the runtime's thread.
pub(super) const INLINE_KEYS_MAX: usize = 1000;
pub(super) const INLINE_MAX_BYTES: usize = 1 << 20;

/// How many more keys and bytes may be read on the runtime's thread.
pub(super) struct InlineLimit {
    keys: usize,
    bytes: usize,
}

impl InlineLimit {
    /// A multiple of the usual limit.
    pub(super) const fn times(factor: usize) -> Self {
        Self {
            keys: factor * INLINE_KEYS_MAX,
            bytes: factor * INLINE_MAX_BYTES,
        }
    }

    /// Subtracts these keys from the limit. Returns false as soon as they exceed it.
    pub(super) fn admits<'a>(
        &mut self,
        found: impl Iterator<Item = (&'a Key, &'a IndexEntry)>,
    ) -> bool {
        for (_, entry) in found {
            let length = entry.value_len();
            if self.keys == 0 || self.bytes < length {
                return false;
            }
            self.keys -= 1;
            self.bytes -= length;
        }
        true
    }
}

/// Whether all these ranges together are small enough to be read on the runtime's thread.
pub(super) fn can_read_inline(view: &StateView, ranges: &[RangeRequest]) -> bool {
    let mut limit = InlineLimit::times(1);
    ranges.iter().all(|range| {
        // The caller reports an invalid range when it checks the rights.
        let Ok(keys) = range.key_range() else {
            return false;
        };
        if range.revision_index().is_some() {
            // A longer range may have many keys that did not exist at that revision.
            keys.single_key().is_some() && ranges.len() == 1
        } else {
            limit.admits(view.range(&keys))
        }
    })
}

/// Checks that the client may read these ranges, and passes those with values to the audit log.
pub(super) fn check_rights(call: &Call, ranges: &[RangeRequest]) -> Result<(), Status> {
    let audit = &call.app.caches.audit;
    for range in ranges {
        let keys = RequestedKeys(range.key_range()?).authorize_read(&call.access)?;
        if !range.keys_only && !range.count_only {
            audit.log_read("range", &call.access, &keys);
        }
    }
    if ranges.len() > 1 {
        audit.log_range_read("range", &call.access);
    }
    Ok(())
}

/// Whether a read on the runtime's thread must be repeated on a thread that may block.
pub(super) fn is_cache_miss<T>(result: &Result<T, Status>) -> bool {
    result.as_ref().is_err_and(|status| status.is_cache_miss)
}
