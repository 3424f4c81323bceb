//! How long each phase of a write took, on its leader.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_telemetry::Metrics;
use bitacora_telemetry::metrics::WritePhase;
use bitacora_types::Position;

/// When a write reached each step, on the node's monotonic clock. No step is earlier than the one
/// before it. The differences are the phases of `write_phase_duration_seconds`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WritePhases {
    /// It was proposed.
    pub proposed_at: Duration,
    /// It was appended to this node's log.
    pub appended_at: Duration,
    /// It was on this node's disk, or committed without that.
    pub logged_at: Duration,
    /// It was on a majority's disks.
    pub replicated_at: Duration,
    /// It was applied, and the caller got the outcome.
    pub applied_at: Duration,
}

/// The times of the steps between a proposal and its outcome, as far as they are known.
#[derive(Clone, Copy)]
pub(super) struct KnownTimes {
    /// The entry was appended to this node's log.
    pub(super) appended: Option<Duration>,
    /// It was on this node's disk.
    pub(super) logged: Option<Duration>,
    /// It was on a majority's disks.
    pub(super) replicated: Option<Duration>,
}

impl WritePhases {
    /// Puts the times of a write in order. An unknown time counts as the latest one that is
    /// possible.
    pub(super) fn from_timestamps(
        proposed_at: Duration,
        known: KnownTimes,
        applied_at: Duration,
    ) -> Self {
        let clamp = |time: Option<Duration>, earliest: Duration| {
            time.unwrap_or(applied_at).max(earliest).min(applied_at)
        };
        let appended_at = clamp(known.appended, proposed_at);
        let replicated_at = clamp(known.replicated, appended_at);
        // If a majority of other nodes was faster, the write did not wait for this node's disk.
        let logged_at = clamp(known.logged, appended_at).min(replicated_at.max(appended_at));
        Self {
            proposed_at,
            appended_at,
            logged_at,
            replicated_at,
            applied_at,
        }
    }

    /// From the proposal until it was in the log.
    pub fn queue_duration(&self) -> Duration {
        self.appended_at.saturating_sub(self.proposed_at)
    }

    /// From the append until the entry was on this node's disk.
    pub fn log_sync_duration(&self) -> Duration {
        self.logged_at.saturating_sub(self.appended_at)
    }

    /// From this node's sync until the entry was on a majority's disks.
    pub fn replicate_duration(&self) -> Duration {
        self.replicated_at.saturating_sub(self.logged_at)
    }

    /// From the majority's acknowledgement until the outcome.
    pub fn apply_duration(&self) -> Duration {
        self.applied_at.saturating_sub(self.replicated_at)
    }

    pub(super) fn observe(&self, metrics: &Metrics) {
        let phases = &metrics.api.write_phases;
        phases.observe(WritePhase::Queue, self.queue_duration());
        phases.observe(WritePhase::Log, self.log_sync_duration());
        phases.observe(WritePhase::Replicate, self.replicate_duration());
        phases.observe(WritePhase::Apply, self.apply_duration());
    }
}

const RECENT_WRITES_MAX: usize = 4;

/// The newest writes that this node has proposed and applied.
#[derive(Default)]
pub(super) struct RecentWrites(Mutex<VecDeque<(Position, WritePhases)>>);

impl RecentWrites {
    pub(super) fn add(&self, position: Position, phases: WritePhases) {
        let mut writes = lock(&self.0);
        if writes.len() >= RECENT_WRITES_MAX {
            writes.pop_front();
        }
        writes.push_back((position, phases));
    }

    /// A copy of the writes, oldest first.
    pub(super) fn all(&self) -> VecDeque<(Position, WritePhases)> {
        lock(&self.0).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn phases(known: [Option<u64>; 3]) -> [u64; 4] {
        let [appended, logged, replicated] = known.map(|at| at.map(ms));
        let known = KnownTimes {
            appended,
            logged,
            replicated,
        };
        let phases = WritePhases::from_timestamps(ms(10), known, ms(20));
        let parts = [
            phases.queue_duration(),
            phases.log_sync_duration(),
            phases.replicate_duration(),
            phases.apply_duration(),
        ];
        assert_eq!(parts.iter().sum::<Duration>(), ms(10), "{phases:?}");
        parts.map(|part| u64::try_from(part.as_millis()).unwrap())
    }

    #[test]
    fn phases_follow_each_other_and_their_sum_is_the_whole_time() {
        assert_eq!(phases([Some(11), Some(13), Some(16)]), [1, 2, 3, 4]);
        assert_eq!(
            phases([Some(11), Some(13), Some(13)]),
            [1, 2, 0, 7],
            "the only voter"
        );
    }

    #[test]
    fn a_write_does_not_wait_for_a_leaders_disk_that_is_slower_than_a_majority() {
        assert_eq!(phases([Some(11), Some(18), Some(16)]), [1, 5, 0, 4]);
        assert_eq!(phases([Some(11), None, Some(16)]), [1, 5, 0, 4]);
    }

    #[test]
    fn an_unknown_phase_takes_no_time_from_the_known_ones() {
        assert_eq!(phases([Some(11), Some(13), None]), [1, 2, 7, 0]);
        assert_eq!(phases([None, None, None]), [10, 0, 0, 0]);
        assert_eq!(
            phases([Some(5), Some(25), Some(30)]),
            [0, 10, 0, 0],
            "times outside of the write"
        );
    }
}
