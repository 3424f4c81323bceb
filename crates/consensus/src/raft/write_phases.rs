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

impl WritePhases {
    /// From the times at which an entry was appended, was on this node's disk, and was on a
    /// majority's disks. An unknown time counts as the latest one that is possible. If a majority
    /// without this node was faster than this node's disk, the write did not wait for this disk.
    pub(super) fn from_timestamps(
        proposed_at: Duration,
        [appended, logged, replicated]: [Option<Duration>; 3],
        applied_at: Duration,
    ) -> Self {
        let at = |known: Option<Duration>, before: Duration| {
            known.unwrap_or(applied_at).max(before).min(applied_at)
        };
        let appended_at = at(appended, proposed_at);
        let decided = at(replicated, appended_at);
        let logged_at = at(logged, appended_at).min(decided.max(appended_at));
        Self {
            proposed_at,
            appended_at,
            logged_at,
            replicated_at: decided,
            applied_at,
        }
    }

    /// From the proposal until it was in the log.
    pub fn queue_duration(&self) -> Duration {
        self.appended_at.saturating_sub(self.proposed_at)
    }

    /// From then until it was on this node's disk.
    pub fn log_sync_duration(&self) -> Duration {
        self.logged_at.saturating_sub(self.appended_at)
    }

    /// From then until it was on a majority's disks.
    pub fn replicate_duration(&self) -> Duration {
        self.replicated_at.saturating_sub(self.logged_at)
    }

    /// From then until its outcome.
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
pub(super) struct RecentWrites(pub(super) Mutex<VecDeque<(Position, WritePhases)>>);

impl RecentWrites {
    pub(super) fn add(&self, position: Position, phases: WritePhases) {
        let mut writes = lock(&self.0);
        if writes.len() >= RECENT_WRITES_MAX {
            writes.pop_front();
        }
        writes.push_back((position, phases));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn phases(known: [Option<u64>; 3]) -> [u64; 4] {
        let phases = WritePhases::from_timestamps(ms(10), known.map(|at| at.map(ms)), ms(20));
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
