//! When this node's log got its newest entries, and how large they were.
//!
//! Together with the acknowledgements (`progress`), this shows how long each phase of a write took,
//! and how far a follower is behind. All times are on the node's monotonic clock.
//!
//! # Invariants
//! - AP1 Memory is bounded: [`KEPT`] batches. At this limit, batches of the older half are merged,
//!   and an age may then be underestimated by 1/[`GRAIN`]. The lag of a follower is the age of
//!   the oldest entry that the follower lacks. This age stays known while the leader appends more.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::{LockGuard, lock};
use bitacora_types::Index;

/// Number of batches that are kept. Each `append` is a batch, so these are some seconds of full
/// load.
const KEPT: usize = 8192;
/// An age may be too short by one part in this many.
const GRAIN: u32 = 64;

/// The newest batches of this node's log since the process started.
#[derive(Default)]
pub(crate) struct Appended(Mutex<Batches>);

#[derive(Default)]
struct Batches {
    batches: VecDeque<Batch>,
    bytes: u64,
}

/// Entries that were appended together.
#[derive(Debug, Clone, Copy)]
struct Batch {
    last: Index,
    at: Duration,
    /// Bytes of this batch and of all before it.
    bytes: u64,
}

/// The entries after an index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Behind {
    /// Their bytes.
    pub bytes: u64,
    /// When the first of them was appended. `None` if there are none, or if that is not known.
    pub since: Option<Duration>,
}

impl Appended {
    fn lock(&self) -> LockGuard<'_, Batches> {
        lock(&self.0)
    }

    /// The last entry that was appended; `None` if there is none.
    pub(crate) fn last(&self) -> Option<Index> {
        self.lock().batches.back().map(|batch| batch.last)
    }

    /// Records that the entries `first..=last` were appended at `at`. They replace all entries from
    /// `first` on.
    pub(crate) fn came(&self, first: Index, last: Index, at: Duration, bytes: u64) {
        let mut batches = self.lock();
        while batches.batches.back().is_some_and(|batch| batch.last >= first) {
            batches.batches.pop_back();
            batches.bytes = batches.batches.back().map_or(0, |batch| batch.bytes);
        }
        if batches.batches.len() >= KEPT {
            batches.thin_out(at);
        }
        batches.bytes = batches.bytes.saturating_add(bytes);
        let bytes = batches.bytes;
        batches.batches.push_back(Batch { last, at, bytes });
    }

    /// When the entry was appended.
    pub(crate) fn at(&self, index: Index) -> Option<Duration> {
        let batches = self.lock();
        let place = batches.after(index.get().checked_sub(1).map(Index::new));
        batches.batches.get(place).map(|batch| batch.at)
    }

    /// The entries after `upto`. `None`: all that are known.
    pub(crate) fn behind(&self, upto: Option<Index>) -> Behind {
        let batches = self.lock();
        let place = batches.after(upto);
        let before = place.checked_sub(1).and_then(|before| batches.batches.get(before));
        let since = batches.batches.get(place).map(|batch| batch.at);
        let known = before.map_or(0, |before| before.bytes);
        let bytes = if since.is_some() { batches.bytes.saturating_sub(known) } else { 0 };
        Behind { bytes, since }
    }
}

impl Batches {
    /// The position of the first batch with an entry after `upto`.
    fn after(&self, upto: Option<Index>) -> usize {
        self.batches.partition_point(|batch| Some(batch.last) <= upto)
    }

    /// Merges old batches into the next one, if that hardly changes the age of their entries.
    fn thin_out(&mut self, now: Duration) {
        let mut kept: VecDeque<Batch> = VecDeque::with_capacity(KEPT);
        for (place, batch) in self.batches.iter().enumerate() {
            let next = self.batches.get(place.saturating_add(1)).map_or(now, |next| next.at);
            let too_far = |before: &Batch| {
                let gap = next.saturating_sub(before.at);
                gap > now.saturating_sub(next) / GRAIN
            };
            if place >= KEPT / 2 || kept.back().is_none_or(too_far) {
                kept.push_back(*batch);
            }
        }
        // No real clock leads to this, but the limit must not depend on the clock.
        if kept.len() >= KEPT {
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

    fn came(appended: &Appended, entries: RangeInclusive<u64>, at: Duration, bytes: u64) {
        let (first, last) = (Index::new(*entries.start()), Index::new(*entries.end()));
        appended.came(first, last, at, bytes);
    }

    #[test]
    fn an_entry_has_the_time_of_its_batch() {
        let appended = Appended::default();
        assert_eq!(appended.at(Index::new(1)), None);
        came(&appended, 1..=3, ms(10), 30);
        came(&appended, 4..=4, ms(20), 10);
        assert_eq!(appended.at(Index::new(0)), Some(ms(10)), "older than all known entries");
        assert_eq!(appended.at(Index::new(3)), Some(ms(10)));
        assert_eq!(appended.at(Index::new(4)), Some(ms(20)));
        assert_eq!(appended.at(Index::new(5)), None);
    }

    #[test]
    fn the_entries_that_a_follower_lacks_have_bytes_and_an_age() {
        let appended = Appended::default();
        came(&appended, 1..=3, ms(10), 30);
        came(&appended, 4..=4, ms(20), 10);
        let behind = |upto| appended.behind(upto);
        assert_eq!(behind(Some(Index::new(4))), Behind::default());
        assert_eq!(behind(Some(Index::new(3))), Behind { bytes: 10, since: Some(ms(20)) });
        assert_eq!(behind(Some(Index::new(2))), Behind { bytes: 40, since: Some(ms(10)) });
        assert_eq!(behind(None), Behind { bytes: 40, since: Some(ms(10)) });
    }

    #[test]
    fn entries_that_were_replaced_are_forgotten() {
        let appended = Appended::default();
        came(&appended, 1..=3, ms(10), 30);
        came(&appended, 4..=9, ms(20), 60);
        came(&appended, 4..=4, ms(30), 10);
        assert_eq!(appended.at(Index::new(4)), Some(ms(30)));
        assert_eq!(appended.at(Index::new(5)), None);
    }

    #[test]
    fn memory_is_bounded_and_old_ages_are_less_exact_ap1() {
        let appended = Appended::default();
        let count = 5 * KEPT as u64;
        for index in 1..=count {
            came(&appended, index..=index, ms(index), 1);
        }
        assert!(appended.lock().batches.len() <= KEPT);
        assert_eq!(appended.at(Index::new(count)), Some(ms(count)));
        let now = ms(count);
        for upto in [0, 10, 5000, count / 2, count - 10] {
            let behind = appended.behind(Some(Index::new(upto)));
            let age = now.saturating_sub(behind.since.unwrap());
            let true_age = ms(count - upto - 1);
            assert!(
                age <= true_age && age >= true_age.saturating_sub(true_age / GRAIN),
                "{upto}: {behind:?}"
            );
            let lacks = count - upto;
            assert!(behind.bytes >= lacks && behind.bytes <= lacks + lacks / 32, "{behind:?}");
        }
    }

    #[test]
    fn batches_of_one_moment_are_bounded_too_ap1() {
        let appended = Appended::default();
        for index in 1..=3 * KEPT as u64 {
            came(&appended, index..=index, ms(7), 1);
        }
        assert!(appended.lock().batches.len() <= KEPT);
    }
}
