//! Where the history is cut, and why. Commands, records and snapshots share these types.

use bitacora_types::{Index, Key, names};
use bytes::{Buf, BufMut};

/// Retention by size spares this many changes of each key.
pub(crate) const SPARED_CHANGES_MAX: u64 = 10;

/// Why and where the leader cuts the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Its time is not before that of any record that is removed.
    pub cutoff: Cutoff,
    /// No entry from this index up to the cutoff has changed a key, so a watch can still begin
    /// here.
    pub changes_end: Index,
    pub limit: HistoryLimit,
    /// `None` if it spares no change.
    pub spared: Option<SparedCutoffs>,
}

/// Keys that lose their spared changes, because their group takes too much space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forget {
    pub group: KeyGroup,
    /// At most [`Self::KEYS_MAX`].
    pub keys: Vec<Key>,
}

impl Forget {
    pub const KEYS_MAX: usize = 8192;
}

/// Keys whose spared changes have a limit of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyGroup {
    Deleted,
    /// They exist, and have had large values. Each keeps its last change.
    LargeEarlier,
    /// The same, and the last change goes too.
    LargeLast,
}

/// From where on the last changes of each key are kept, although they are before the cutoff.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SparedCutoffs {
    /// For the nine changes before the last one.
    pub earlier_changes: Index,
    /// For the last change. Nothing before it is kept.
    pub last_changes: Index,
}

impl SparedCutoffs {
    /// Its encoding in proposals and records.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        [self.earlier_changes, self.last_changes]
            .map(|index| index.get().to_le_bytes())
            .concat()
    }
}

/// All cutoffs of the history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cutoffs {
    /// The first entry from which all records are kept.
    pub records: Index,
    pub spared: SparedCutoffs,
}

impl Cutoffs {
    /// The cutoffs that keep nothing before this index.
    pub const fn all(index: Index) -> Self {
        Self {
            records: index,
            spared: SparedCutoffs {
                earlier_changes: index,
                last_changes: index,
            },
        }
    }

    /// Only the cutoff of the records.
    pub fn of_records(records: Index) -> Self {
        Self {
            records,
            ..Self::default()
        }
    }

    /// The later one of each cutoff.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        Self {
            records: self.records.max(other.records),
            spared: SparedCutoffs {
                earlier_changes: self
                    .spared
                    .earlier_changes
                    .max(other.spared.earlier_changes),
                last_changes: self.spared.last_changes.max(other.spared.last_changes),
            },
        }
    }

    /// The same cutoffs, but in their order and not after `end`.
    #[must_use]
    pub(crate) fn clamped(self, end: Index) -> Self {
        let records = self.records.min(end);
        let earlier_changes = self.spared.earlier_changes.min(records);
        Self {
            records,
            spared: SparedCutoffs {
                earlier_changes,
                last_changes: self.spared.last_changes.min(earlier_changes),
            },
        }
    }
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

    /// The cutoffs that it asks for.
    pub const fn cutoffs(self) -> Cutoffs {
        let records = self.cutoff.index;
        match self.spared {
            Some(spared) => Cutoffs { records, spared },
            None => Cutoffs::all(records),
        }
    }

    /// Its encoding in proposals, snapshots and the hash of the state, without `spared`. The first
    /// byte is never 0, so a snapshot can store zeros for no retention.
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
            spared: None,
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
