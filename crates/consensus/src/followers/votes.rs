//! This node's most recent vote requests and their responses.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_types::{NodeName, Term};

/// Enough for a pre-vote and a vote of thirteen voters.
const KEPT: usize = 24;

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
    pub asked_at: Duration,
    /// Whether it has granted the vote, and how long its response took. `None`: no response.
    pub answer: Option<(bool, Duration)>,
}

/// The most recent vote requests, oldest first.
#[derive(Default)]
pub(crate) struct VoteHistory(Mutex<VecDeque<VoteRecord>>);

impl VoteHistory {
    /// Records a request before it is sent: its response may never come.
    pub(crate) fn asked(&self, ballot: VoteRecord) {
        let mut ballots = lock(&self.0);
        // A node may repeat a pre-vote many times. The repetitions must not push its votes out.
        ballots.retain(|old| {
            (old.term, old.is_pre_vote, &old.voter)
                != (ballot.term, ballot.is_pre_vote, &ballot.voter)
        });
        if ballots.len() >= KEPT {
            ballots.pop_front();
        }
        ballots.push_back(ballot);
    }

    /// Records the response to a request.
    pub(crate) fn answered(&self, ballot: &VoteRecord, is_granted: bool, now: Duration) {
        if let Some(kept) = lock(&self.0).iter_mut().find(|kept| *kept == ballot) {
            kept.answer = Some((is_granted, now.saturating_sub(ballot.asked_at)));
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
    fn repeated_pre_votes_do_not_push_out_a_vote_that_is_under_way() {
        let ballot = |term, is_pre_vote, at_ms| VoteRecord {
            term: Term::new(term),
            is_pre_vote,
            voter: "node2".parse().unwrap(),
            asked_at: Duration::from_millis(at_ms),
            answer: None,
        };
        let (ballots, vote) = (VoteHistory::default(), ballot(2, false, 0));
        ballots.asked(vote.clone());
        (1..=100).for_each(|at_ms| ballots.asked(ballot(3, true, at_ms)));
        ballots.answered(&vote, true, Duration::from_millis(101));
        let answer = Some((true, Duration::from_millis(101)));
        assert_eq!(ballots.all(), [VoteRecord { answer, ..vote }, ballot(3, true, 100)]);
    }
}
