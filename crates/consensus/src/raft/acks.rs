//! Acknowledgements: which members have an entry on disk.

use std::sync::Arc;
use std::time::Duration;

use bitacora_types::{Index, Position, RaftId};
use bitacora_wal::Slot;
use tokio::time::Instant;

use super::node::{CommittedProposal, Raft};
use super::storage::commit_hint;
use super::types::{LogId, position};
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

impl Raft {
    /// The voters that have the entry of `committed` on disk by now, ordered by name, and how many
    /// voters are a majority.
    pub fn voter_acks(&self, committed: &CommittedProposal) -> (Vec<Ack>, usize) {
        // Held, so that no newer membership is recorded before this one.
        let metrics = self.metrics();
        let durable_at = self.inner.followers.durable_at_lookup(committed.position);
        let has = |node| durable_at(node).is_some();
        let voters = self
            .inner
            .memberships
            .committing_quorum(&metrics.membership_config, has);
        let ack = |member: &Arc<Member>| Ack {
            is_leader: member.node == self.inner.context.me.node,
            latency: durable_at(member.node)
                .map(|at| at.saturating_sub(committed.phases.proposed_at)),
            member: member.clone(),
        };
        let members = voters.members.iter().filter(|member| member.is_voter);
        (members.map(ack).collect(), voters.quorum)
    }

    /// Logs how many followers have a committed entry, and how many must. `wanted` counts the
    /// leader too, and is 0 for a majority.
    pub fn log_ack_count(&self, position: Position, wanted: usize) {
        let Context { transcript, me, .. } = &*self.inner.context;
        if !transcript.is_detailed() {
            return;
        }
        let status = self.status();
        let has = |node| self.inner.followers.durable_at(node, position).is_some();
        let followers = status
            .members
            .iter()
            .filter(|it| it.is_voter && it.node != me.node);
        let count = followers.filter(|follower| has(follower.node)).count();
        let required = wanted.max(status.quorum).saturating_sub(1);
        transcript.log(&Event::Confirmations {
            index: position.index,
            count,
            required,
        });
    }

    /// Waits until `wanted` voters and `member` have the entry on disk, at most until `deadline`.
    /// True if they have.
    pub async fn wait_for_acks(
        &self,
        committed: &CommittedProposal,
        wanted: usize,
        member: Option<RaftId>,
        deadline: Instant,
    ) -> bool {
        let has = |node| {
            self.inner
                .followers
                .durable_at(node, committed.position)
                .is_some()
        };
        let mut changes = self.inner.followers.subscribe_to_acks();
        loop {
            changes.mark_unchanged();
            let term = self.status().term;
            let (acks, _) = self.voter_acks(committed);
            let durable = acks.iter().filter(|ack| ack.latency.is_some()).count();
            if durable >= wanted && member.is_none_or(has) {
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

    /// Records the members, and on a leader what they have acknowledged. Also saves this in the
    /// log.
    pub(crate) fn record_acknowledged(&self) {
        let followers = &self.inner.followers;
        {
            let metrics = self.metrics();
            if let (Some(has), Some(committed)) = (&metrics.replication, metrics.local_committed) {
                let has = has
                    .iter()
                    .filter_map(|(node, upto)| Some((*node, (*upto)?)));
                let committed = |upto: LogId| position(upto.min(committed));
                followers.merge_acknowledged(
                    has.map(|(node, upto)| (RaftId::new(node), committed(upto))),
                );
            }
            let members = metrics.membership_config.membership();
            let me = self.inner.context.me.node;
            let others = members
                .voter_ids()
                .map(RaftId::new)
                .filter(|node| *node != me);
            followers.set_members(others.collect(), |node| {
                node == me || members.get_node(&node.get()).is_some()
            });
        }
        let Some(saved) = self.wal().saved_slot(Slot::Committed) else {
            return;
        };
        let Ok((committed, _)) = commit_hint::decode(saved.clone()) else {
            return;
        };
        let hint = commit_hint::encode(committed, &followers.last_acked_entries());
        if hint != saved {
            // The log writes this hint with the next entries, and may leave it out.
            let _ = self
                .wal()
                .save_slot(Slot::Committed, hint, Box::new(|_| ()));
        }
    }
}
