//! Whether entries and snapshot chunks reach each follower.
//!
//! Socket buffers and proxies hide from a sender how much of a message has arrived. So each
//! response to a heartbeat has a [`LinkReport`], and a transfer fails when these show that it has
//! stalled.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_peer::PeerError;
use bitacora_types::RaftId;

use super::stamps::Stamps;

/// The slowest link that is expected, 64 kbit/s. At this speed, a message delays the heartbeats
/// that are queued behind it.
const QUEUED_BYTES_PER_MS: u64 = 8;
const QUEUE_DELAY_MAX: Duration = Duration::from_secs(30);
/// The stall timeout doubles at most this often.
const BACKOFF_STEPS_MAX: u32 = 4;

/// What a follower adds to its response to a heartbeat.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LinkReport {
    /// Changes while a transfer arrives or is being stored.
    pub(crate) progress: u64,
    /// Its own requests do not reach the leader.
    pub(crate) cannot_call_leader: bool,
}

/// One attempt to send a message. Times are on this node's monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Transfer {
    pub(crate) started_at: Duration,
    pub(crate) bytes: u64,
    pub(crate) stall_timeout: Duration,
}

/// The link from this leader to one follower.
#[derive(Debug, Default)]
pub(crate) struct Link {
    /// The response to the last heartbeat, if it has come from another node at the same address.
    pub(crate) wrong_node: Option<PeerError>,
    pub(crate) stamps: Stamps,
    /// The follower's newest report.
    report: LinkReport,
    /// When the heartbeat of that report was sent.
    requested_at: Duration,
    /// When that report arrived.
    reported_at: Duration,
    /// When a report last showed progress.
    pub(super) progressed_at: Duration,
    /// How often the stall timeout has doubled since the last delivery.
    backoff_steps: u32,
    /// The end of the first of the attempts that have failed in a row, while heartbeats passed.
    failing_since: Option<Duration>,
    /// Whether these failures have lasted for a stall timeout.
    is_blocked: bool,
}

impl Link {
    /// Records the response to a heartbeat that was sent at `requested_at`.
    pub(crate) fn record_report(
        &mut self,
        report: LinkReport,
        requested_at: Duration,
        now: Duration,
        stall_timeout: Duration,
    ) {
        if requested_at < self.requested_at {
            return;
        }
        // The follower was away, which explains the failures so far.
        if now >= self.reported_at + stall_timeout {
            self.record_delivery();
        }
        if report.progress != self.report.progress {
            self.progressed_at = now;
        }
        self.report = report;
        self.requested_at = requested_at;
        self.reported_at = now;
    }

    /// Whether the follower reports no progress, or nothing at all.
    pub(crate) fn has_stalled(&self, transfer: Transfer, now: Duration) -> bool {
        let Transfer {
            started_at,
            bytes,
            stall_timeout,
        } = transfer;
        let timeout = stall_timeout * (1 << self.backoff_steps);
        let queue_delay = Duration::from_millis(bytes / QUEUED_BYTES_PER_MS).min(QUEUE_DELAY_MAX);
        let reports_no_progress = self.requested_at >= started_at.max(self.progressed_at) + timeout;
        let is_silent = now >= started_at.max(self.reported_at + queue_delay) + timeout * 2;
        reports_no_progress || is_silent
    }

    /// Records a successful transfer, which clears all earlier failures.
    pub(crate) fn record_delivery(&mut self) {
        self.backoff_steps = 0;
        self.failing_since = None;
        self.is_blocked = false;
    }

    pub(crate) fn record_failure(&mut self, transfer: Transfer, now: Duration) {
        // A transfer that made progress for a while gets a longer timeout next time. On a lossy
        // link, TCP pauses in the middle of each long transfer.
        if self.progressed_at > transfer.started_at + transfer.stall_timeout / 2 {
            self.backoff_steps = BACKOFF_STEPS_MAX.min(self.backoff_steps + 1);
        }
        let failing_since = *self.failing_since.get_or_insert(now);
        self.is_blocked = now >= failing_since + transfer.stall_timeout;
    }
}

/// The links to all followers.
#[derive(Default)]
pub(crate) struct Links(Mutex<BTreeMap<RaftId, Link>>);

impl Links {
    pub(crate) fn with<T>(&self, to: RaftId, access: impl FnOnce(&mut Link) -> T) -> T {
        access(lock(&self.0).entry(to).or_default())
    }

    pub(super) fn retain(&self, is_member: impl Fn(RaftId) -> bool) {
        lock(&self.0).retain(|node, _| is_member(*node));
    }

    /// Whether a heartbeat has reached the follower after `since`, but transfers keep failing.
    pub(crate) fn is_blocked(&self, to: RaftId, since: Duration) -> bool {
        self.with(to, |link| link.reported_at > since && link.is_blocked)
    }

    /// Whether the follower has reported after `since` that it cannot call this leader.
    pub(crate) fn is_one_way(&self, to: RaftId, since: Duration) -> bool {
        self.with(to, |link| {
            link.reported_at > since && link.report.cannot_call_leader
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn transfer(started_s: u64, bytes: u64) -> Transfer {
        Transfer {
            started_at: s(started_s),
            bytes,
            stall_timeout: s(2),
        }
    }

    fn report(link: &mut Link, at_s: u64, progress: u64) {
        let report = LinkReport {
            progress,
            ..LinkReport::default()
        };
        link.record_report(report, s(at_s), s(at_s), s(2));
    }

    #[test]
    fn a_transfer_fails_when_it_stalls_and_the_next_one_may_pause_for_longer() {
        let mut link = Link::default();
        for at in 1..=602 {
            report(&mut link, at, at.min(600));
            assert_eq!(link.has_stalled(transfer(0, 1), s(at)), at == 602);
        }
        link.record_failure(transfer(0, 1), s(602));
        for at in 603..=606 {
            report(&mut link, at, 600);
            assert_eq!(link.has_stalled(transfer(602, 1), s(at)), at == 606);
        }
    }

    #[test]
    fn only_a_large_message_explains_the_silence_that_begins_with_it() {
        let mut link = Link::default();
        report(&mut link, 100, 0);
        assert!(link.has_stalled(transfer(100, 1), s(104)));
        assert!(!link.has_stalled(transfer(100, 1 << 20), s(133)));
        assert!(link.has_stalled(transfer(100, 1 << 20), s(134)));
        assert!(link.has_stalled(transfer(134, 1 << 20), s(138)));
    }

    #[test]
    fn a_link_is_blocked_only_by_repeated_failures_while_heartbeats_pass() {
        let mut link = Link::default();
        for at in 1..=3 {
            report(&mut link, at, 0);
            link.record_failure(transfer(at, 1), s(at));
            assert_eq!(link.is_blocked, at == 3);
        }
        report(&mut link, 9, 0);
        assert!(!link.is_blocked, "the follower was away");
    }
}
