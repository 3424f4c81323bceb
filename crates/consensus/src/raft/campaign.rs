//! openraft's elections, for `leadership` and `members`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_types::{RaftId, Term};
use bitacora_wal::Slot;
use openraft::raft::{TransferLeaderRequest, VoteRequest};

use super::codec;
use super::network::messages;
use super::node::Raft;
use super::types::{LogId, MemberNode, StoredMembership, TypeConfig, Vote, log_id};

/// openraft has stopped, which [`Raft::wait_for_failure`] reports.
pub(crate) struct RaftStopped;

/// How an election starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Campaign {
    /// The term is raised only if a majority would vote for this node.
    WithPreVote,
    /// The term is raised at once.
    WithoutPreVote,
}

impl Raft {
    /// Starts an election.
    ///
    /// # Errors
    /// Fails if openraft has stopped.
    pub(crate) async fn campaign(&self, campaign: Campaign) -> Result<(), RaftStopped> {
        let pre_vote = campaign == Campaign::WithPreVote;
        let trigger = self.inner.openraft.trigger();
        trigger.elect(pre_vote).await.map_err(|_| RaftStopped)
    }

    /// Sets whether this node may campaign.
    pub(crate) fn allow_elections(&self, is_allowed: bool) {
        self.inner
            .leader
            .can_campaign
            .store(is_allowed, Ordering::Relaxed);
        self.inner.openraft.runtime_config().elect(is_allowed);
    }

    /// Whether this node may campaign.
    pub(crate) fn can_campaign(&self) -> bool {
        self.inner.leader.can_campaign.load(Ordering::Relaxed)
    }

    /// Starts no election for `delay`, unless a leader is elected meanwhile or asks for it.
    pub(crate) fn delay_campaign(&self, delay: Duration) {
        self.inner.log.backoff.extend(self.now() + delay);
    }

    /// Starts no election for `duration`, even if a leader is elected meanwhile.
    pub(crate) fn pause_campaigns(&self, duration: Duration) {
        self.inner.log.backoff.pause(self.now() + duration);
    }

    /// Asks `to` to campaign, and all others to vote for it although this leader is
    /// alive. This node does not campaign for `pause`, unless a leader is elected.
    ///
    /// # Errors
    /// Fails if openraft has stopped.
    pub(crate) async fn transfer_leadership(
        &self,
        to: RaftId,
        pause: Duration,
    ) -> Result<(), RaftStopped> {
        self.delay_campaign(pause);
        self.inner
            .openraft
            .trigger()
            .transfer_leader(to.get())
            .await
            .map_err(|_| RaftStopped)
    }

    /// Stops proposals and heartbeats, and lets the others elect a leader. If they have not after
    /// `pause`, this node campaigns again.
    pub(crate) async fn step_down(&self, pause: Duration) {
        self.pause_campaigns(pause);
        // A successor would wait for all entries of this log. With this node as the successor, the
        // others only expire its lease. `wait_for_failure` reports an error.
        let _ = self
            .transfer_leadership(self.context().me.node, pause)
            .await;
    }

    /// Expires the lease of `leader` in `term`, so that this node can vote for another node at
    /// once. False if this node follows another leader by now.
    ///
    /// openraft does this when a leader transfers its leadership: its message tells all nodes but
    /// the successor to forget their vote. Here the node sends itself that message.
    pub(crate) async fn expire_leader_lease(&self, term: Term, leader: RaftId) -> bool {
        let vote = self.metrics().vote;
        let follows_leader = vote.committed
            && vote.leader_id.term == term.get()
            && vote.leader_id.voted_for == leader.get();
        if !follows_leader {
            return false;
        }

        let request = TransferLeaderRequest::<TypeConfig>::new(vote, leader.get(), None);
        let response = self.inner.openraft.handle_transfer_leader(request).await;
        let is_expired = matches!(response, Ok(Ok(())));
        if is_expired {
            self.inner.leader.expired_lease.record(vote, self.now());
        }
        is_expired
    }

    /// The term in which this node requests votes. A pre-vote does not count: it changes no vote.
    pub(crate) fn candidate_term(&self) -> Option<Term> {
        let vote = self.metrics().vote;
        let is_mine = vote.leader_id.voted_for == self.inner.context.me.node.get();
        (is_mine && !vote.committed).then(|| Term::new(vote.leader_id.term))
    }

    /// The newest leader that this node has followed or been, with its term.
    pub(crate) fn last_known_leader(&self) -> Option<(Term, RaftId)> {
        let vote = self.metrics().vote;
        let term = Term::new(vote.leader_id.term);
        let leader = RaftId::new(vote.leader_id.voted_for);
        vote.committed.then_some((term, leader))
    }

    /// Votes again for a leader that was elected in a term newer than this node knows, so that it
    /// can vote for no other node in that term.
    pub(crate) async fn restore_vote(&self, term: Term, leader: RaftId) {
        let known_term = self.metrics().vote.leader_id.term;
        if term.get() <= known_term {
            return;
        }
        // The highest possible position: the leader's log was compared when it was elected.
        let last_log_id = Some(LogId {
            index: u64::MAX,
            ..log_id(term.get(), 0)
        });
        let request = VoteRequest::new(Vote::new(term.get(), leader.get()), last_log_id);
        // An error means that consensus has stopped, which `wait_for_failure` reports.
        let _ = self.inner.openraft.vote(request).await;
    }

    /// The term in which this node led when it stopped, if it led then. openraft does not remember
    /// after a restart that this node was elected, but the log does.
    pub(crate) fn term_led_before_restart(&self) -> Option<Term> {
        let saved = self.wal().saved_slot(Slot::Vote)?;
        // openraft does not start with a vote that cannot be decoded, so this does not fail.
        let last = codec::decode_vote(saved).ok()?;
        let is_mine = last.leader_id.voted_for == self.inner.context.me.node.get();
        (last.committed && is_mine).then(|| Term::new(last.leader_id.term))
    }

    /// This node's term, from openraft itself: the status may be older while the disk is busy.
    /// `None` if openraft has stopped.
    pub(crate) async fn query_term(&self) -> Option<Term> {
        let term = |state: &openraft::RaftState<TypeConfig>| state.vote_ref().leader_id.term;
        self.inner
            .openraft
            .with_raft_state(term)
            .await
            .ok()
            .map(Term::new)
    }

    /// The newest membership in this node's log, from openraft itself: the status is empty until
    /// openraft's first report. `None` if openraft has stopped.
    pub(crate) async fn query_membership(&self) -> Option<Arc<StoredMembership>> {
        let effective =
            |state: &openraft::RaftState<TypeConfig>| state.membership_state.effective().clone();
        self.inner.openraft.with_raft_state(effective).await.ok()
    }

    /// Whether this node's cluster is initialized.
    ///
    /// # Errors
    /// Returns openraft's message if it has stopped.
    pub(crate) async fn is_initialized(&self) -> Result<bool, String> {
        self.inner
            .openraft
            .is_initialized()
            .await
            .map_err(|error| error.to_string())
    }

    /// Initializes the cluster with these voters.
    ///
    /// # Errors
    /// Returns openraft's message if it has stopped, if this node already has a log or a vote, or
    /// if it is not one of `members`.
    pub(crate) async fn initialize(
        &self,
        members: BTreeMap<u64, MemberNode>,
    ) -> Result<(), String> {
        self.inner
            .openraft
            .initialize(members)
            .await
            .map_err(|error| error.to_string())
    }
}

/// A message that asks whether `candidate` would be elected. It changes nothing on any node.
pub(crate) fn encode_pre_vote_probe(candidate: RaftId) -> bytes::Bytes {
    messages::encode_vote_request(&VoteRequest::new(Vote::new(1, candidate.get()), None))
}
