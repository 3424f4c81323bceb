//! Roughly when each entry was applied, so that the life of a key has a length in seconds. In
//! entries, an item of a busy queue would outlive the configuration of a quiet cluster.

use std::sync::Arc;

use bitacora_types::Index;
use itertools::Itertools;
use xxhash_rust::xxh3::xxh3_128;

/// This limit is a part of the format.
pub(crate) const SAMPLES_MAX: usize = if cfg!(test) { 8 } else { 128 };
const SECOND_MS: u64 = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) index: Index,
    /// Since the first sample. Unlike a wall clock, it never goes back.
    pub(crate) seconds: u64,
}

/// Samples, the oldest first. They are dense near the present.
#[derive(Debug, Clone, Default)]
pub(crate) struct EntryTimes {
    samples: Arc<[Sample]>,
    /// The wall clock of the last sample.
    last_unix_ms: u64,
    digest: u128,
}

impl EntryTimes {
    pub(crate) fn new(samples: Vec<Sample>, last_unix_ms: u64) -> Self {
        let mut times = Self {
            samples: samples.into(),
            last_unix_ms,
            digest: 0,
        };
        if !times.samples.is_empty() {
            let bytes = times.numbers().flat_map(u64::to_le_bytes).collect_vec();
            times.digest = xxh3_128(&bytes);
        }
        times
    }

    /// Its form in a snapshot.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> + Send {
        let samples = self.samples.iter();
        let pairs = samples.flat_map(|sample| [sample.index.get(), sample.seconds]);
        let head = [self.last_unix_ms, self.samples.len() as u64];
        head.into_iter().chain(pairs)
    }

    pub(crate) const fn digest(&self) -> u128 {
        self.digest
    }

    fn now(&self) -> u64 {
        self.samples.last().map_or(0, |last| last.seconds)
    }

    /// Takes a sample at this entry, unless the last one is from the same second.
    pub(crate) fn note(&mut self, index: Index, unix_ms: u64) {
        let seconds = if self.samples.is_empty() {
            0
        } else if unix_ms.abs_diff(self.last_unix_ms) >= SECOND_MS {
            let passed = unix_ms.saturating_sub(self.last_unix_ms) / SECOND_MS;
            self.now().saturating_add(passed)
        } else {
            return;
        };
        let mut samples = self.samples.to_vec();
        samples.push(Sample { index, seconds });
        if samples.len() > SAMPLES_MAX {
            // Without a sample, its entries seem as old as the one before it.
            let error = |(earlier, sample): (&Sample, &Sample)| {
                let gap = u128::from(sample.seconds - earlier.seconds);
                (gap << u32::BITS) / u128::from((seconds - sample.seconds).saturating_add(1))
            };
            let inner = samples.iter().take(SAMPLES_MAX).tuple_windows();
            let least = inner.map(error).position_min().unwrap_or_default();
            samples.remove(least + 1);
        }
        *self = Self::new(samples, unix_ms);
    }

    /// The age of an entry, rounded up to a sample, less the second that even a moment may span.
    /// Before the first sample, the age of that one.
    pub(crate) fn seconds_since(&self, index: Index) -> u64 {
        let later = self.samples.partition_point(|sample| sample.index <= index);
        let earlier = later.checked_sub(1).and_then(|at| self.samples.get(at));
        let seconds = self.now() - earlier.map_or(0, |sample| sample.seconds);
        seconds.saturating_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_entry_stays_older_than_the_recent_ones_however_many_follow() {
        let mut times = EntryTimes::default();
        times.note(Index::new(1), 0);
        for second in 1000..2000 {
            times.note(Index::new(second), second * SECOND_MS);
        }
        assert_eq!(times.samples.len(), SAMPLES_MAX);
        assert_eq!(times.seconds_since(Index::new(1)), 1998);
        assert!(times.seconds_since(Index::new(1997)) < 20);

        times.note(Index::new(2000), 5);
        assert_eq!(times.seconds_since(Index::new(1)), 1998, "set back");
    }
}
