//! The indexes that a restore has skipped. The lost cluster may have used them, but no record has
//! them (`docs/adr/0046-continuous-backup.md`).

use std::ops::Range;

use bitacora_types::Index;

use crate::kv::StateView;
use crate::tables::ReadError;

impl StateView {
    /// The number of entries from index 0 up to and including `last`. The indexes that a restore
    /// has skipped are no entries.
    pub fn entry_count(&self, last: Index) -> u64 {
        let end = last.next();
        let skipped = self.lost.iter().map(|lost| {
            let skipped_end = lost.end.min(end);
            skipped_end.get().saturating_sub(lost.start.get())
        });
        end.get().saturating_sub(skipped.sum())
    }

    /// This index, or the entry of the restore that has skipped it.
    pub(crate) fn skip_lost(&self, index: Index) -> Index {
        self.lost_range(index).map_or(index, |lost| lost.end)
    }

    /// The entry before the entry `index`, ignoring the indexes that a restore has skipped.
    pub(crate) fn entry_before(&self, index: Index) -> Option<Index> {
        let previous = index.previous()?;
        match self.lost_range(previous) {
            Some(lost) => lost.start.previous(),
            None => Some(previous),
        }
    }

    /// Refuses a reader that continues at `from`, if it has seen an entry that was lost.
    pub(crate) fn check_not_lost(&self, from: Index) -> Result<(), ReadError> {
        match self.lost_range(from) {
            Some(lost) if from > lost.start => Err(ReadError::Lost {
                first: lost.start,
                restore: lost.end,
            }),
            Some(_) | None => Ok(()),
        }
    }

    fn lost_range(&self, index: Index) -> Option<&Range<Index>> {
        self.lost.iter().find(|lost| lost.contains(&index))
    }
}
