//! Where the history is cut, and why. Commands, records and snapshots share these types.

use bitacora_types::{Index, names};
use bytes::{Buf, BufMut};

/// Why and where the leader cuts the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Its time is not before that of any record that is removed.
    pub cutoff: Cutoff,
    /// No entry from this index up to the cutoff has changed a key, so a watch can still begin
    /// here.
    pub changes_end: Index,
    pub limit: HistoryLimit,
}

names! {
    /// The option whose limit the history has reached.
    HistoryLimit {
        Size = "history_max_bytes",
        Age = "history_max_age",
    }
}

impl Retention {
    /// The length of [`Self::to_bytes`].
    pub(crate) const BYTES: usize = 25;

    /// Its encoding in proposals, snapshots and the hash of the state. The first byte is never 0,
    /// so a snapshot can store zeros for no retention.
    pub(crate) fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        let mut out = bytes.as_mut_slice();
        out.put_u8(match self.limit {
            HistoryLimit::Size => 1,
            HistoryLimit::Age => 2,
        });
        out.put_u64_le(self.cutoff.index.get());
        out.put_u64_le(self.cutoff.unix_ms);
        out.put_u64_le(self.changes_end.get());
        bytes
    }

    /// `None` if the first byte is no limit.
    pub(crate) fn from_bytes(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        let mut input = bytes.as_slice();
        let limit = match input.get_u8() {
            1 => HistoryLimit::Size,
            2 => HistoryLimit::Age,
            _ => return None,
        };
        let cutoff = Cutoff {
            index: Index::new(input.get_u64_le()),
            unix_ms: input.get_u64_le(),
        };
        Some(Self {
            cutoff,
            changes_end: Index::new(input.get_u64_le()),
            limit,
        })
    }
}

/// A point in the history: an index and a time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cutoff {
    /// The first entry that is kept.
    pub index: Index,
    /// Milliseconds since 1970.
    pub unix_ms: u64,
}
