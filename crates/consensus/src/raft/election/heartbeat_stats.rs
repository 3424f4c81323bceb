//! Records heartbeats: those that a follower gets from its leader, and those that a leader sends.
//!
//! Elections do not depend on this module: openraft starts them by its own clock.

use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::{LockGuard, lock};
use bitacora_types::Term;

/// The leader's heartbeats, as this node gets them.
#[derive(Default)]
pub(crate) struct HeartbeatStats(Mutex<ReceivedHeartbeats>);

#[derive(Debug, Clone, Copy, Default)]
struct ReceivedHeartbeats {
    /// When the last message of a leader came, of any kind.
    last_contact: Option<Duration>,
    /// When the last heartbeat came.
    heartbeat: Option<Duration>,
    /// Since when heartbeats are due.
    due_from: Option<Duration>,
    /// Number of heartbeats since then that were counted as missed.
    missed: u128,
    /// Number of all heartbeats that came.
    count: u64,
}

/// How a heartbeat relates to the previous one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HeartbeatArrival {
    /// Time since the previous heartbeat. `None` for the first one, and for the first one after
    /// this node has led.
    pub(crate) gap: Option<Duration>,
    /// Number of missed heartbeats that were not counted before.
    pub(crate) newly_missed: u64,
}

impl HeartbeatStats {
    fn lock(&self) -> LockGuard<'_, ReceivedHeartbeats> {
        lock(&self.0)
    }

    /// Records entries from a leader. Heartbeats may have come while they were synced.
    pub(crate) fn record_contact(&self, received_at: Duration) {
        let mut received = self.lock();
        received.last_contact = received.last_contact.max(Some(received_at));
    }

    /// Records a heartbeat.
    pub(crate) fn record_heartbeat(&self, now: Duration, interval: Duration) -> HeartbeatArrival {
        let mut received = self.lock();
        let gap = received
            .heartbeat
            .map(|previous| now.saturating_sub(previous));
        let newly_missed = received.take_newly_missed(now, interval);
        *received = ReceivedHeartbeats {
            last_contact: Some(now),
            heartbeat: Some(now),
            due_from: Some(now),
            missed: 0,
            count: received.count.saturating_add(1),
        };
        HeartbeatArrival { gap, newly_missed }
    }

    /// Records that this node leads at `now`: heartbeats are due again when it no longer leads.
    /// `last_contact` is when a majority last responded to this node. That counts as the last
    /// message of a leader.
    pub(crate) fn record_leading(&self, now: Duration, last_contact: Option<Duration>) {
        let mut received = self.lock();
        let last_contact = received.last_contact.max(last_contact);
        *received = ReceivedHeartbeats {
            last_contact,
            heartbeat: None,
            due_from: Some(now),
            missed: 0,
            ..*received
        };
    }

    /// Number of heartbeats that this node has received.
    pub(crate) fn count(&self) -> u64 {
        self.lock().count
    }

    /// When this node last heard a leader, or was itself a leader with a majority.
    pub(crate) fn last_contact(&self) -> Option<Duration> {
        self.lock().last_contact
    }

    /// Number of missed heartbeats that were not counted before. A heartbeat is missed when the
    /// next one is due, so that a small delay does not count.
    pub(crate) fn take_newly_missed(&self, now: Duration, interval: Duration) -> u64 {
        self.lock().take_newly_missed(now, interval)
    }
}

impl ReceivedHeartbeats {
    fn take_newly_missed(&mut self, now: Duration, interval: Duration) -> u64 {
        let Some(due_from) = self.due_from else {
            return 0;
        };
        let silence = now.saturating_sub(due_from).as_nanos();
        let intervals = silence.checked_div(interval.as_nanos()).unwrap_or_default();
        let missed = intervals.saturating_sub(1);
        let newly_missed = missed.saturating_sub(self.missed);
        self.missed = self.missed.max(missed);
        u64::try_from(newly_missed).unwrap_or(u64::MAX)
    }
}

/// The heartbeats that this leader sends, to any follower.
pub(crate) struct SentHeartbeats {
    interval: Duration,
    last: Mutex<Option<SentHeartbeat>>,
}

struct SentHeartbeat {
    term: Term,
    sent_at: Duration,
}

impl SentHeartbeats {
    /// `interval` is the time that should pass between two heartbeats.
    pub(crate) fn new(interval: Duration) -> Self {
        Self {
            interval,
            last: Mutex::default(),
        }
    }

    /// Records that a heartbeat is sent. True if it is more than an interval late.
    pub(crate) fn record_and_check_late(&self, term: Term, now: Duration) -> bool {
        let previous = lock(&self.last).replace(SentHeartbeat { term, sent_at: now });
        let Some(previous) = previous else {
            return false;
        };
        let gap = now.saturating_sub(previous.sent_at);
        previous.term == term && gap > self.interval.saturating_mul(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_sync_does_not_make_the_last_contact_older() {
        let stats = HeartbeatStats::default();
        let second = Duration::from_secs(1);
        stats.record_heartbeat(second * 3, second);
        stats.record_contact(second);
        assert_eq!(stats.last_contact(), Some(second * 3));
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    const INTERVAL: Duration = ms(50);

    const fn arrival(gap: Option<Duration>, newly_missed: u64) -> HeartbeatArrival {
        HeartbeatArrival { gap, newly_missed }
    }

    #[test]
    fn each_missed_heartbeat_is_counted_once() {
        let stats = HeartbeatStats::default();
        assert_eq!(
            stats.take_newly_missed(ms(900), INTERVAL),
            0,
            "there never was a leader"
        );
        assert_eq!(stats.record_heartbeat(ms(1000), INTERVAL), arrival(None, 0));
        assert_eq!(
            stats.take_newly_missed(ms(1099), INTERVAL),
            0,
            "it may still be on its way"
        );
        assert_eq!(stats.take_newly_missed(ms(1100), INTERVAL), 1);
        assert_eq!(stats.take_newly_missed(ms(1149), INTERVAL), 0);
        assert_eq!(stats.take_newly_missed(ms(1260), INTERVAL), 3);
        assert_eq!(
            stats.record_heartbeat(ms(1270), INTERVAL),
            arrival(Some(ms(270)), 0)
        );
        assert_eq!(stats.take_newly_missed(ms(1280), INTERVAL), 0);
        let late = stats.record_heartbeat(ms(1390), INTERVAL);
        assert_eq!(late, arrival(Some(ms(120)), 1), "not counted before");
    }

    #[test]
    fn a_leader_misses_no_heartbeat_and_a_deposed_leader_counts_from_its_end() {
        let stats = HeartbeatStats::default();
        stats.record_heartbeat(ms(0), INTERVAL);
        stats.record_leading(ms(5000), Some(ms(4990)));
        assert_eq!(stats.last_contact(), Some(ms(4990)));
        stats.record_leading(ms(5000), None);
        assert_eq!(stats.last_contact(), Some(ms(4990)), "cut off since then");
        assert_eq!(stats.take_newly_missed(ms(5050), INTERVAL), 0);
        assert_eq!(stats.take_newly_missed(ms(5150), INTERVAL), 2);
        assert_eq!(
            stats.record_heartbeat(ms(5160), INTERVAL),
            arrival(None, 0),
            "its time as leader is no gap"
        );
        assert_eq!(stats.last_contact(), Some(ms(5160)));
        stats.record_contact(ms(5170));
        assert_eq!(stats.last_contact(), Some(ms(5170)));
    }

    #[test]
    fn a_leaders_heartbeat_is_late_after_two_intervals_of_one_term() {
        let beat = SentHeartbeats::new(INTERVAL);
        let term = Term::new(3);
        assert!(!beat.record_and_check_late(term, ms(0)));
        assert!(
            !beat.record_and_check_late(term, ms(1)),
            "the same heartbeat to another follower"
        );
        assert!(!beat.record_and_check_late(term, ms(101)));
        assert!(beat.record_and_check_late(term, ms(202)));
        assert!(!beat.record_and_check_late(Term::new(4), ms(900)));
    }
}
