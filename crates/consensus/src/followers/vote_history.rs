//! This node's most recent vote requests and their responses.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_types::{NodeName, Term};

/// Enough for a pre-vote and a vote of thirteen voters.
const RECORDS_MAX: usize = 24;

/// A request for one vote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoteRecord {
    /// The term in which this node wants to lead.
    pub term: Term,
    /// This node only asks whether it would get the vote.
    pub is_pre_vote: bool,
    /// The member that was asked.
    pub voter: NodeName,
    /// When it was asked, on this node's monotonic clock.
    pub requested_at: Duration,
    /// `None` if the member has not responded.
    pub response: Option<VoteResponse>,
}

impl VoteRecord {
    /// Whether both ask the same member for the same vote.
    fn is_same_request(&self, other: &Self) -> bool {
        self.term == other.term
            && self.is_pre_vote == other.is_pre_vote
            && self.voter == other.voter
    }
}

/// The response to a request for a vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoteResponse {
    pub is_granted: bool,
    /// The time from the request to the response.
    pub elapsed: Duration,
}

/// The most recent vote requests, oldest first.
#[derive(Default)]
pub(crate) struct VoteHistory(Mutex<VecDeque<VoteRecord>>);

impl VoteHistory {
    /// Records a request before it is sent: its response may never come.
    pub(crate) fn record_request(&self, record: VoteRecord) {
        let mut history = lock(&self.0);
        // A node may repeat a pre-vote many times. The repetitions must not push its votes out.
        history.retain(|old| !old.is_same_request(&record));
        if history.len() >= RECORDS_MAX {
            history.pop_front();
        }
        history.push_back(record);
    }

    /// Records the response to a request.
    pub(crate) fn record_response(&self, record: &VoteRecord, is_granted: bool, now: Duration) {
        if let Some(kept) = lock(&self.0).iter_mut().find(|kept| *kept == record) {
            kept.response = Some(VoteResponse {
                is_granted,
                elapsed: now.saturating_sub(record.requested_at),
            });
        }
    }

    pub(crate) fn all(&self) -> Vec<VoteRecord> {
        lock(&self.0).iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_pre_votes_do_not_evict_a_pending_vote() {
        let record = |term, is_pre_vote, at_ms| VoteRecord {
            term: Term::new(term),
            is_pre_vote,
            voter: "node2".parse().unwrap(),
            requested_at: Duration::from_millis(at_ms),
            response: None,
        };
        let history = VoteHistory::default();
        let vote = record(2, false, 0);
        history.record_request(vote.clone());
        (1..=100).for_each(|at_ms| history.record_request(record(3, true, at_ms)));
        history.record_response(&vote, true, Duration::from_millis(101));
        let response = Some(VoteResponse {
            is_granted: true,
            elapsed: Duration::from_millis(101),
        });
        assert_eq!(
            history.all(),
            [VoteRecord { response, ..vote }, record(3, true, 100)]
        );
    }
}
