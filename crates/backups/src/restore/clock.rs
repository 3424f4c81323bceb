//! The index at which a restored cluster continues (`docs/adr/0031-indexes-after-a-restore.md`).

use bitacora_types::Index;

use crate::format::INDEX_LIMIT;

/// 2026-01-01, before the first release. The index clock begins here.
const EPOCH_UNIX_MS: u64 = 1_767_225_600_000;
/// The speed of the index clock until [`SLOWDOWN_UNIX_MS`].
const FIRST_INDEXES_PER_MS: u64 = 1000;
/// From 2028-01-01 on, the clock is slower, so that indexes have 14 digits until 2039.
const SLOWDOWN_UNIX_MS: u64 = 1_830_297_600_000;
const LATER_INDEXES_PER_MS: u64 = 100;
/// 2097-01-01. A clock that shows a later time is taken to be wrong.
const LATEST_UNIX_MS: u64 = 4_007_836_800_000;
/// How far the clock may be behind that of the node that made the backup.
pub(crate) const CLOCK_SKEW_MAX_MS: u64 = 60_000;

/// This machine's clock seems wrong, so indexes of the lost cluster could be used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WrongClock {
    #[error(
        "the clock of this machine is behind the time of the backup. {ADVICE}. If this clock is \
         right, wait until that time. Or, if the folder has an earlier full backup, move this one out"
    )]
    Behind,
    #[error("the clock of this machine is decades ahead. {ADVICE}")]
    Ahead,
}

const ADVICE: &str = "New indexes derive from it, and must be above all that the lost cluster has \
                      used: correct the clock, and restore again";

/// A cluster had reached this index at this time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) index: Index,
    pub(super) unix_ms: u64,
}

/// Converts a time to an index. The result is assumed to grow faster than the log of any cluster.
fn index_clock(unix_ms: u64) -> u64 {
    let first_ms = unix_ms.min(SLOWDOWN_UNIX_MS).saturating_sub(EPOCH_UNIX_MS);
    let later_ms = unix_ms.saturating_sub(SLOWDOWN_UNIX_MS);
    later_ms
        .saturating_mul(LATER_INDEXES_PER_MS)
        .saturating_add(first_ms * FIRST_INDEXES_PER_MS)
}

/// An index above all that the clusters of `backup` and `others` can have reached by now.
pub(super) fn restored_index(
    backup: Sample,
    others: &[Sample],
    now_unix_ms: u64,
) -> Result<Index, WrongClock> {
    if now_unix_ms.saturating_add(CLOCK_SKEW_MAX_MS) < backup.unix_ms.max(EPOCH_UNIX_MS) {
        return Err(WrongClock::Behind);
    }
    let clock = index_clock(now_unix_ms);
    // A cluster is ahead of the clock if it descends from a restore with a fast clock. So each
    // sample is continued at the speed of the clock, and the highest result counts.
    let continued = others.iter().chain([&backup]).map(|sample| {
        let growth = clock.saturating_sub(index_clock(sample.unix_ms));
        sample.index.get().saturating_add(growth)
    });
    let index = continued.fold(clock, u64::max).saturating_add(1);
    if now_unix_ms >= LATEST_UNIX_MS || index >= INDEX_LIMIT {
        return Err(WrongClock::Ahead);
    }
    Ok(Index::new(index))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const YEAR_HOURS: u64 = 8766;

    fn sample(index: u64, hours: u64) -> Sample {
        Sample {
            index: Index::new(index),
            unix_ms: EPOCH_UNIX_MS + hours * HOUR_MS,
        }
    }

    fn restored(backup: Sample, others: &[Sample], now_hours: u64) -> Result<u64, WrongClock> {
        restored_index(backup, others, EPOCH_UNIX_MS + now_hours * HOUR_MS).map(Index::get)
    }

    #[test]
    fn a_later_restore_continues_above_all_that_earlier_clusters_can_have_reached() {
        let slowdown_hours = (SLOWDOWN_UNIX_MS - EPOCH_UNIX_MS) / HOUR_MS;
        for (start, per_ms) in [(10, 999), (slowdown_hours - 1, 99), (5 * YEAR_HOURS, 99)] {
            let an_hour_later = |index: u64| index + HOUR_MS * per_ms;
            let first = restored(sample(5000, start), &[], start + 1).unwrap();
            assert!(first > an_hour_later(5000));
            for backup in [
                sample(5000, start),
                sample(10, 1),
                sample(first + 1, start + 1),
            ] {
                assert!(restored(backup, &[], start + 2).unwrap() > an_hour_later(first));
            }
            let again = restored(sample(first, start + 1), &[], start + 1);
            assert_eq!(again, Ok(first + 1), "no lineage gets ahead of the clock");
            let ahead = sample(1 << 50, start);
            assert!(restored(ahead, &[], start + 1).unwrap() > an_hour_later(1 << 50));
            assert!(restored(sample(10, 1), &[ahead], start + 1).unwrap() > an_hour_later(1 << 50));
        }
    }

    #[test]
    fn indexes_have_14_digits_until_2039_and_a_wrong_clock_is_refused() {
        assert!(restored(sample(5000, 10), &[], 13 * YEAR_HOURS).unwrap() < 10_u64.pow(14));
        assert!(restored(sample(5000, 10), &[], 9).is_err());
        assert!(restored(sample(5000, 10), &[], 72 * YEAR_HOURS).is_err());
    }
}
