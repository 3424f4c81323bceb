//! When this node's log got its newest entries, and how large they were.
//!
//! Together with the acknowledgements (`progress`), this shows how long each phase of a write took,
//! and how far a follower is behind. All times are on the node's monotonic clock.
//!
//! # Invariants
//! - Memory is bounded: [`BATCHES_MAX`] batches. At this limit, batches of the older half are
//!   merged, and an age may then be underestimated by 1/[`AGE_PRECISION`]. The lag of a follower is
//!   the age of the oldest entry that the follower lacks. This age stays known while the leader
//!   appends more.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::{LockGuard, lock};
use bitacora_types::Index;

/// Number of batches that are kept. Each `append` is a batch, so these are some seconds of full
/// load.
const BATCHES_MAX: usize = 8192;
/// An age may be too short by one part in this many.
const AGE_PRECISION: u32 = 64;

/// The newest batches of this node's log since the process started.
#[derive(Default)]
pub(crate) struct AppendHistory(Mutex<Batches>);

#[derive(Default)]
struct Batches {
    /// The oldest first.
    batches: VecDeque<Batch>,
    /// The bytes of all batches, including those that were merged.
    total_bytes: u64,
}

/// Entries that were appended together.
#[derive(Debug, Clone, Copy)]
struct Batch {
    last: Index,
    at: Duration,
    /// Bytes of this batch and of all before it.
    total_bytes: u64,
}

/// The entries after an index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    /// Their bytes.
    pub bytes: u64,
    /// When the first of them was appended. `None` if there are none, or if that is not known.
    pub since: Option<Duration>,
}

impl AppendHistory {
    fn lock(&self) -> LockGuard<'_, Batches> {
        lock(&self.0)
    }

    /// The last entry that was appended; `None` if there is none.
    pub(crate) fn last_index(&self) -> Option<Index> {
        self.lock().batches.back().map(|batch| batch.last)
    }

    /// Records that the entries `first..=last` were appended at `at`. They replace all entries from
    /// `first` on.
    pub(crate) fn record_append(&self, first: Index, last: Index, at: Duration, bytes: u64) {
        let mut history = self.lock();
        history.truncate_from(first);
        if history.batches.len() >= BATCHES_MAX {
            history.downsample(at);
        }
        let total_bytes = history.total_bytes.saturating_add(bytes);
        history.total_bytes = total_bytes;
        history.batches.push_back(Batch {
            last,
            at,
            total_bytes,
        });
    }

    /// When the entry was appended.
    pub(crate) fn appended_at(&self, index: Index) -> Option<Duration> {
        let previous = index.get().checked_sub(1).map(Index::new);
        self.lock().first_after(previous).map(|batch| batch.at)
    }

    /// The bytes of the entries after `upto`, up to `end`. `None` if some of them may be from
    /// before this process started.
    pub(crate) fn bytes_between(&self, upto: Option<Index>, end: Option<Index>) -> Option<u64> {
        let history = self.lock();
        let before = history.total_bytes_upto(upto)?;
        let total = history.total_bytes_upto(end).unwrap_or(0);
        Some(total.saturating_sub(before))
    }

    /// The entries after `upto`. `None`: all that are known.
    pub(crate) fn backlog_after(&self, upto: Option<Index>) -> Backlog {
        let history = self.lock();
        let Some(oldest) = history.first_after(upto) else {
            return Backlog::default();
        };
        let before = history.total_bytes_upto(upto).unwrap_or(0);
        Backlog {
            bytes: history.total_bytes.saturating_sub(before),
            since: Some(oldest.at),
        }
    }
}

impl Batches {
    /// Removes the batches that have an entry at `first` or later.
    fn truncate_from(&mut self, first: Index) {
        while self.batches.back().is_some_and(|batch| batch.last >= first) {
            self.batches.pop_back();
            self.total_bytes = self.batches.back().map_or(0, |batch| batch.total_bytes);
        }
    }

    /// The first batch with an entry after `upto`.
    fn first_after(&self, upto: Option<Index>) -> Option<&Batch> {
        self.batches.get(self.position_after(upto))
    }

    /// The bytes of all batches that end at `upto` or earlier. `None` if there is no such batch.
    fn total_bytes_upto(&self, upto: Option<Index>) -> Option<u64> {
        let last = self.position_after(upto).checked_sub(1)?;
        Some(self.batches.get(last)?.total_bytes)
    }

    /// The position of the first batch with an entry after `upto`.
    fn position_after(&self, upto: Option<Index>) -> usize {
        self.batches
            .partition_point(|batch| Some(batch.last) <= upto)
    }

    /// Merges old batches into the next one, if that hardly changes the age of their entries.
    fn downsample(&mut self, now: Duration) {
        let mut kept: VecDeque<Batch> = VecDeque::with_capacity(BATCHES_MAX);
        for (position, batch) in self.batches.iter().enumerate() {
            let next_at = self
                .batches
                .get(position.saturating_add(1))
                .map_or(now, |next| next.at);
            let tolerance = now.saturating_sub(next_at) / AGE_PRECISION;
            let can_merge = kept
                .back()
                .is_some_and(|previous| next_at.saturating_sub(previous.at) <= tolerance);
            let is_recent = position >= BATCHES_MAX / 2;
            if is_recent || !can_merge {
                kept.push_back(*batch);
            }
        }
        // No real clock leads to this, but the limit must not depend on the clock.
        if kept.len() >= BATCHES_MAX {
            kept.pop_front();
        }
        self.batches = kept;
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn record_append(
        appended: &AppendHistory,
        entries: RangeInclusive<u64>,
        at: Duration,
        bytes: u64,
    ) {
        let first = Index::new(*entries.start());
        let last = Index::new(*entries.end());
        appended.record_append(first, last, at, bytes);
    }

    #[test]
    fn an_entry_has_the_time_of_its_batch() {
        let appended = AppendHistory::default();
        assert_eq!(appended.appended_at(Index::new(1)), None);
        record_append(&appended, 1..=3, ms(10), 30);
        record_append(&appended, 4..=4, ms(20), 10);
        assert_eq!(
            appended.appended_at(Index::new(0)),
            Some(ms(10)),
            "older than all known entries"
        );
        assert_eq!(appended.appended_at(Index::new(3)), Some(ms(10)));
        assert_eq!(appended.appended_at(Index::new(4)), Some(ms(20)));
        assert_eq!(appended.appended_at(Index::new(5)), None);
    }

    #[test]
    fn the_entries_that_a_follower_lacks_have_bytes_and_an_age() {
        let appended = AppendHistory::default();
        record_append(&appended, 1..=3, ms(10), 30);
        record_append(&appended, 4..=4, ms(20), 10);
        let behind = |upto| appended.backlog_after(upto);
        assert_eq!(behind(Some(Index::new(4))), Backlog::default());
        assert_eq!(
            behind(Some(Index::new(3))),
            Backlog {
                bytes: 10,
                since: Some(ms(20))
            }
        );
        assert_eq!(
            behind(Some(Index::new(2))),
            Backlog {
                bytes: 40,
                since: Some(ms(10))
            }
        );
        assert_eq!(
            behind(None),
            Backlog {
                bytes: 40,
                since: Some(ms(10))
            }
        );
    }

    #[test]
    fn entries_that_were_replaced_are_forgotten() {
        let appended = AppendHistory::default();
        record_append(&appended, 1..=3, ms(10), 30);
        record_append(&appended, 4..=9, ms(20), 60);
        record_append(&appended, 4..=4, ms(30), 10);
        assert_eq!(appended.appended_at(Index::new(4)), Some(ms(30)));
        assert_eq!(appended.appended_at(Index::new(5)), None);
    }

    #[test]
    fn memory_is_bounded_and_old_ages_are_less_exact() {
        let appended = AppendHistory::default();
        let count = 5 * BATCHES_MAX as u64;
        for index in 1..=count {
            record_append(&appended, index..=index, ms(index), 1);
        }
        assert!(appended.lock().batches.len() <= BATCHES_MAX);
        assert_eq!(appended.appended_at(Index::new(count)), Some(ms(count)));
        let now = ms(count);
        for upto in [0, 10, 5000, count / 2, count - 10] {
            let behind = appended.backlog_after(Some(Index::new(upto)));
            let age = now.saturating_sub(behind.since.unwrap());
            let true_age = ms(count - upto - 1);
            assert!(
                age <= true_age && age >= true_age.saturating_sub(true_age / AGE_PRECISION),
                "{upto}: {behind:?}"
            );
            let lacks = count - upto;
            assert!(
                behind.bytes >= lacks && behind.bytes <= lacks + lacks / 32,
                "{behind:?}"
            );
        }
    }

    #[test]
    fn batches_of_one_moment_are_bounded_too() {
        let appended = AppendHistory::default();
        for index in 1..=3 * BATCHES_MAX as u64 {
            record_append(&appended, index..=index, ms(7), 1);
        }
        assert!(appended.lock().batches.len() <= BATCHES_MAX);
    }
}
