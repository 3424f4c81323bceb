//! Acknowledgements: which members have an entry on disk.

use std::sync::Arc;
use std::time::Duration;

use bitacora_types::{Index, Position, RaftId};
use bitacora_wal::Slot;
use tokio::time::Instant;

use super::node::{CommittedProposal, Raft};
use super::storage::commit_hint::{self, CommitHint};
use super::types::position;
use crate::context::Context;
use crate::status::Member;
use crate::transcript::Event;

/// A member's acknowledgement of an entry, as the leader saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    pub member: Arc<Member>,
    /// Whether this member is the leader.
    pub is_leader: bool,
    /// Time from the proposal until the entry was on the member's disk. `None`: not known yet.
    pub latency: Option<Duration>,
}

/// The acknowledgements of all voters for one entry.
#[derive(Debug)]
pub struct VoterAcks {
    /// One for each voter, ordered by name, also for those that do not have the entry yet.
    pub acks: Vec<Ack>,
    /// How many voters are a majority.
    pub quorum: usize,
}

impl Raft {
    /// Which voters have the entry of `committed` on disk by now.
    pub fn voter_acks(&self, committed: &CommittedProposal) -> VoterAcks {
        // Held, so that no newer membership is recorded before this one.
        let metrics = self.metrics();
        let durable_at = self.inner.followers.durable_at_lookup(committed.position);
        let has_entry = |node| durable_at(node).is_some();
        let memberships = &self.inner.memberships;
        let quorum_set = memberships.committing_quorum(&metrics.membership_config, has_entry);

        let proposed_at = committed.phases.proposed_at;
        let ack = |member: &Arc<Member>| Ack {
            is_leader: member.node == self.inner.context.me.node,
            latency: durable_at(member.node).map(|at| at.saturating_sub(proposed_at)),
            member: member.clone(),
        };
        let voters = quorum_set.members.iter().filter(|member| member.is_voter);
        VoterAcks {
            acks: voters.map(ack).collect(),
            quorum: quorum_set.quorum,
        }
    }

    /// Logs how many followers have a committed entry, and how many must. `wanted` counts the
    /// leader too, and is 0 for a majority.
    pub fn log_ack_count(&self, position: Position, wanted: usize) {
        let Context { transcript, me, .. } = &*self.inner.context;
        if !transcript.is_detailed() {
            return;
        }
        let status = self.status();
        let has_entry = |node| self.inner.followers.durable_at(node, position).is_some();
        let count = status
            .members
            .iter()
            .filter(|member| member.is_voter && member.node != me.node)
            .filter(|follower| has_entry(follower.node))
            .count();
        let required = wanted.max(status.quorum).saturating_sub(1);
        transcript.log(&Event::Confirmations {
            index: position.index,
            count,
            required,
        });
    }

    /// Waits until `required_voters` voters have the entry on disk, and also `member` if one is
    /// given. Returns false if that has not happened by `deadline`, or if the term ends first.
    pub async fn wait_for_acks(
        &self,
        committed: &CommittedProposal,
        required_voters: usize,
        member: Option<RaftId>,
        deadline: Instant,
    ) -> bool {
        let followers = &self.inner.followers;
        let has_entry = |node| followers.durable_at(node, committed.position).is_some();
        let mut changes = followers.subscribe_to_acks();
        loop {
            changes.mark_unchanged();
            let term = self.status().term;
            let acks = self.voter_acks(committed).acks;
            // An acknowledgement has a latency once the voter has the entry on disk.
            let durable = acks.iter().filter(|ack| ack.latency.is_some()).count();
            if durable >= required_voters && member.is_none_or(has_entry) {
                return true;
            }
            // A deposed leader receives no more acknowledgements.
            if term != committed.position.term {
                return false;
            }
            let wait = tokio::time::timeout_at(deadline, changes.changed());
            if !matches!(wait.await, Ok(Ok(()))) {
                return false;
            }
        }
    }

    /// The last index that a member is known to have acknowledged, whichever node led.
    pub fn last_acked_index_of(&self, node: RaftId) -> Option<Index> {
        self.inner
            .followers
            .last_acked_entry_of(node)
            .map(|upto| upto.index)
    }

    /// Records the members, and on a leader what they have acknowledged. Also saves the
    /// acknowledgements in the log.
    pub(crate) fn record_acknowledged(&self) {
        self.update_followers_from_metrics();
        self.update_commit_hint();
    }

    /// Like [`Self::record_acknowledged`], but saves nothing.
    pub(crate) fn update_followers_from_metrics(&self) {
        let followers = &self.inner.followers;
        let metrics = self.metrics();
        if let (Some(replication), Some(committed)) =
            (&metrics.replication, metrics.local_committed)
        {
            // Only committed entries count: the next leader may remove the others.
            let acknowledged = replication.iter().filter_map(|(node, matched)| {
                let matched = (*matched)?;
                Some((RaftId::new(*node), position(matched.min(committed))))
            });
            followers.merge_acknowledged(acknowledged);
        }

        let membership = metrics.membership_config.membership();
        // Before the first entry, no other voters would mean that this node is a majority by itself,
        // and its empty state would count as up to date.
        if membership.voter_ids().next().is_none() {
            return;
        }
        let me = self.inner.context.me.node;
        let other_voters = membership
            .voter_ids()
            .map(RaftId::new)
            .filter(|node| *node != me);
        let is_member = |node: RaftId| node == me || membership.get_node(&node.get()).is_some();
        followers.set_members(other_voters.collect(), is_member);
    }

    /// Replaces the acknowledgements in the saved commit hint, if they have changed.
    fn update_commit_hint(&self) {
        let Some(saved) = self.wal().saved_slot(Slot::Committed) else {
            return;
        };
        // A node does not start with a hint that it cannot decode, so this does not fail.
        let Ok(CommitHint { committed, .. }) = commit_hint::decode(saved.clone()) else {
            return;
        };
        let hint = commit_hint::encode(committed, &self.inner.followers.last_acked_entries());
        if hint != saved {
            // The hint is optional: the log writes it with the next entries, and may leave it out.
            let _ = self
                .wal()
                .save_slot(Slot::Committed, hint, Box::new(|_| ()));
        }
    }
}
