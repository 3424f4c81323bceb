//! What this node knows about its leader: the last contact, the staleness of the local state, and a
//! leader lease that was expired early.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_types::{Index, RaftId};

use super::heartbeat_stats::HeartbeatStats;
use crate::raft::types::Vote;

/// After this time, this node has read all messages that a dead leader had sent.
const IN_FLIGHT_GRACE: Duration = Duration::from_millis(100);

/// What this node knows about the leader that it follows.
#[derive(Default)]
pub(crate) struct LeaderContact {
    /// Marks the stamps of this process.
    pub(crate) process: u64,
    /// Whether this node may campaign itself.
    pub(crate) can_campaign: AtomicBool,
    pub(crate) heartbeats: HeartbeatStats,
    /// A leader to which requests fail although its heartbeats arrive, and the reason.
    pub(crate) call_error: Mutex<Option<(RaftId, String)>>,
    pub(crate) freshness: Freshness,
    pub(crate) expired_lease: ExpiredLeaderLease,
}

/// How new this follower's state is, from the leader's messages.
///
/// A message has a commit index, and a time at which it was the newest one (`followers::stamps`).
/// Once this node has applied that index, its state is at most as old as that time.
#[derive(Default)]
pub(crate) struct Freshness(Mutex<CommitReports>);

/// What one message of a leader says about its commit index.
#[derive(Clone, Copy)]
pub(crate) struct CommitReport {
    pub(crate) committed: Option<Index>,
    /// When that was the newest commit index, on this node's monotonic clock.
    pub(crate) as_of: Duration,
}

#[derive(Default)]
struct CommitReports {
    /// The newest report.
    newest: Option<CommitReport>,
    /// An older report whose index is not applied yet. It is kept because a follower that is
    /// always slightly behind never reaches the newest one.
    pending: Option<CommitReport>,
    /// The newest time whose commits are all applied on this node.
    fresh: Option<Duration>,
}

impl Freshness {
    pub(crate) fn record_leader_commit(&self, report: CommitReport, applied: Option<Index>) {
        let mut reports = lock(&self.0);
        reports.advance(applied);
        reports.newest = Some(report);
        reports.pending.get_or_insert(report);
    }

    /// Time since the newest moment whose commits are all in `applied`. `led_at` is such a moment
    /// that this node knows because it leads or has led.
    pub(crate) fn staleness(
        &self,
        applied: Option<Index>,
        led_at: Option<Duration>,
        now: Duration,
    ) -> Option<Duration> {
        let mut reports = lock(&self.0);
        reports.advance(applied);
        reports.fresh = reports.fresh.max(led_at);
        reports.fresh.map(|fresh| now.saturating_sub(fresh))
    }
}

impl CommitReports {
    /// Advances `fresh` to the newest report whose index is applied.
    fn advance(&mut self, applied: Option<Index>) {
        let pending = self.pending.take_if(|report| applied >= report.committed);
        let newest = self.newest.filter(|report| applied >= report.committed);
        if let Some(report) = newest.or(pending) {
            self.fresh = self.fresh.max(Some(report.as_of));
        }
    }
}

/// The vote whose lease this node expired because it presumed the leader dead, and when.
///
/// openraft ignores that lease for the rest of the term. If the leader makes contact again, this
/// node enforces it instead.
#[derive(Default)]
pub(crate) struct ExpiredLeaderLease(Mutex<Option<Expiry>>);

#[derive(Clone, Copy)]
struct Expiry {
    vote: Vote,
    expired_at: Duration,
}

impl ExpiredLeaderLease {
    pub(crate) fn record(&self, vote: Vote, expired_at: Duration) {
        *lock(&self.0) = Some(Expiry { vote, expired_at });
    }

    pub(crate) fn clear(&self) {
        *lock(&self.0) = None;
    }

    /// Whether the leader of `vote` made contact again, less than a `lease` ago.
    pub(crate) fn is_reinstated(
        &self,
        vote: &Vote,
        last_contact: Duration,
        now: Duration,
        lease: Duration,
    ) -> bool {
        let Some(expiry) = *lock(&self.0) else {
            return false;
        };
        let has_made_contact = last_contact > expiry.expired_at + IN_FLIGHT_GRACE;
        expiry.vote == *vote && has_made_contact && now.saturating_sub(last_contact) < lease
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    const fn at(index: u64) -> Index {
        Index::new(index)
    }

    const fn report(committed: u64, as_of: Duration) -> CommitReport {
        CommitReport {
            committed: Some(at(committed)),
            as_of,
        }
    }

    #[test]
    fn a_follower_is_as_fresh_as_the_last_message_whose_commits_it_has_applied() {
        let freshness = Freshness::default();
        assert_eq!(freshness.staleness(Some(at(5)), None, ms(100)), None);
        freshness.record_leader_commit(report(5, ms(100)), Some(at(5)));
        assert_eq!(
            freshness.staleness(Some(at(5)), None, ms(130)),
            Some(ms(30))
        );
        freshness.record_leader_commit(report(9, ms(150)), Some(at(5)));
        assert_eq!(
            freshness.staleness(Some(at(5)), None, ms(200)),
            Some(ms(100)),
            "not yet applied"
        );
        assert_eq!(
            freshness.staleness(Some(at(9)), None, ms(200)),
            Some(ms(50))
        );
    }

    #[test]
    fn a_follower_that_is_always_slightly_behind_stays_fresh() {
        let freshness = Freshness::default();
        for index in 0..=100 {
            freshness.record_leader_commit(report(index + 2, ms(index * 10)), Some(at(index)));
        }
        assert_eq!(
            freshness.staleness(Some(at(100)), None, ms(1000)),
            Some(ms(20))
        );
    }

    #[test]
    fn a_leader_that_steps_down_stays_as_fresh_as_it_was() {
        let freshness = Freshness::default();
        assert_eq!(
            freshness.staleness(None, Some(ms(100)), ms(120)),
            Some(ms(20))
        );
        assert_eq!(freshness.staleness(None, None, ms(150)), Some(ms(50)));
    }

    #[test]
    fn an_older_view_never_makes_a_follower_look_fresher() {
        let freshness = Freshness::default();
        freshness.record_leader_commit(report(5, ms(100)), Some(at(5)));
        freshness.record_leader_commit(report(5, ms(40)), Some(at(5)));
        assert_eq!(
            freshness.staleness(Some(at(5)), None, ms(150)),
            Some(ms(50))
        );
    }

    #[test]
    fn lease_is_reinstated_when_a_presumed_dead_leader_makes_contact() {
        let vote = |term| Vote::new(term, 1);
        let expired_lease = ExpiredLeaderLease::default();
        let is_reinstated = |term, last_contact, now| {
            expired_lease.is_reinstated(&vote(term), last_contact, now, ms(1000))
        };
        assert!(
            !is_reinstated(3, ms(900), ms(950)),
            "nothing was taken back"
        );
        expired_lease.record(vote(3), ms(1000));
        assert!(!is_reinstated(3, ms(1050), ms(1060)), "sent before its end");
        assert!(is_reinstated(3, ms(1150), ms(1160)));
        assert!(!is_reinstated(4, ms(1150), ms(1160)), "another leader's");
        assert!(!is_reinstated(3, ms(1150), ms(2150)), "silent for a lease");
        expired_lease.clear();
        assert!(!is_reinstated(3, ms(1150), ms(1160)));
    }
}
