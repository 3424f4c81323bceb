//! Recent measurements of this node, for the doctor. Histograms are no use there, because they
//! count since the start of the process.
//!
//! # Invariants
//! - Memory is bounded: at most `SAMPLES_MAX` samples of each kind.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bitacora_os::disk::Space;
use bitacora_os::lock;

/// Maximum number of samples of each kind.
const SAMPLES_MAX: usize = 1024;

/// The last durations of one kind, each with the time at which it ended.
#[derive(Default)]
pub struct DurationWindow(Mutex<VecDeque<(Duration, Duration)>>);

/// Statistics of the last durations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DurationStats {
    pub median: Duration,
    /// The 95th percentile.
    pub p95: Duration,
    /// The maximum.
    pub max: Duration,
}

impl DurationWindow {
    /// Adds a duration that ended at `at`, on this node's monotonic clock.
    pub fn add(&self, at: Duration, elapsed: Duration) {
        let mut samples = lock(&self.0);
        if samples.len() >= SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back((at, elapsed));
    }

    /// Statistics of the durations that ended at `since` or later; `None` if there are none.
    pub fn stats_since(&self, since: Duration) -> Option<DurationStats> {
        let samples = lock(&self.0);
        let recent = samples.iter().filter(|(at, _)| *at >= since);
        let mut elapsed: Vec<_> = recent.map(|(_, elapsed)| *elapsed).collect();
        drop(samples);
        elapsed.sort_unstable();
        let at = |percentile: usize| elapsed.get(elapsed.len() * percentile / 100).copied();
        Some(DurationStats {
            median: at(50)?,
            p95: at(95)?,
            max: *elapsed.last()?,
        })
    }
}

/// The recent measurements of a node.
#[derive(Default)]
pub struct Vitals {
    /// Durations of syncs of the log.
    pub syncs: DurationWindow,
    /// Event loop lag of the main thread and the client threads.
    pub loop_lag: DurationWindow,
    /// Size of the files of the log.
    pub log_bytes: AtomicU64,
    /// Size of the data that the node has quarantined, because its disk lost entries.
    pub quarantined_bytes: AtomicU64,
    disk_space: Mutex<Option<Space>>,
}

impl Vitals {
    /// Sets the free space of the disk.
    pub fn set_disk_space(&self, space: Space) {
        *lock(&self.disk_space) = Some(space);
    }

    /// The free space of the disk when it was last measured.
    pub fn disk_space(&self) -> Option<Space> {
        *lock(&self.disk_space)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn only_what_is_recent_counts_and_memory_is_bounded() {
        let recent = DurationWindow::default();
        assert_eq!(recent.stats_since(ms(0)), None);
        for (at, elapsed) in [(10, 900), (100, 1), (110, 7), (120, 3)] {
            recent.add(ms(at), ms(elapsed));
        }
        assert_eq!(
            recent.stats_since(ms(50)),
            Some(DurationStats {
                median: ms(3),
                p95: ms(7),
                max: ms(7)
            })
        );
        for at in 0..2 * SAMPLES_MAX as u64 {
            recent.add(ms(1000 + at), ms(2));
        }
        assert_eq!(
            recent.stats_since(ms(0)),
            Some(DurationStats {
                median: ms(2),
                p95: ms(2),
                max: ms(2)
            })
        );
    }

    #[test]
    fn a_single_outlier_changes_max_but_not_p95() {
        let stats_since = |long: u64| {
            let recent = DurationWindow::default();
            for at in 0..100 {
                recent.add(ms(at), ms(if at < long { 90 } else { 1 }));
            }
            recent.stats_since(ms(0)).unwrap()
        };
        assert_eq!(
            stats_since(1),
            DurationStats {
                median: ms(1),
                p95: ms(1),
                max: ms(90)
            }
        );
        assert_eq!(
            stats_since(5),
            DurationStats {
                median: ms(1),
                p95: ms(90),
                max: ms(90)
            }
        );
    }
}
