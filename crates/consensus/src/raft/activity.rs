//! This node's recent writes as a leader and its vote requests. For display only: no decision
//! depends on it.

use std::time::Duration;

use bitacora_os::lock;
use bitacora_state::command::Outcome;
use bitacora_types::Position;

use super::acks::Ack;
use super::node::{CommittedProposal, Raft};
use super::write_phases::WritePhases;
use crate::followers::{LogSync, VoteRecord};

/// A node's recent activity, oldest first. Times are on its monotonic clock.
#[derive(Debug, Clone)]
pub struct Activity {
    /// The newest writes that it has proposed in its current term, with the current members.
    pub writes: Vec<WriteTimeline>,
    /// The newest syncs of its own log.
    pub syncs: Vec<LogSync>,
    /// The newest votes that it has asked for.
    pub votes: Vec<VoteRecord>,
    /// Number of heartbeats that it has received.
    pub heartbeats: u64,
}

/// The replication timeline of an applied write.
#[derive(Debug, Clone)]
pub struct WriteTimeline {
    /// Its log position.
    pub position: Position,
    /// When it reached each step on the leader.
    pub phases: WritePhases,
    /// The acknowledgements as in a receipt, each with the time from the proposal until the leader
    /// sent the write to this voter, if that is known.
    pub acks: Vec<(Ack, Option<Duration>)>,
    /// The size of a majority.
    pub quorum: usize,
}

impl Raft {
    /// This node's recent activity.
    pub fn activity(&self) -> Activity {
        let followers = &self.inner.followers;
        let term = self.status().term;
        let writes = lock(&self.inner.recent_writes.0).clone();
        let membership = *self.metrics().membership_config.log_id();
        // The acknowledgements of earlier terms are soon forgotten, and other voters may have
        // committed what precedes the newest membership.
        let is_current = |position: &Position| {
            position.term == term && membership.is_none_or(|id| id.index < position.index.get())
        };
        let writes = writes
            .into_iter()
            .filter(|(position, _)| is_current(position));
        let writes = writes.map(|(position, phases)| self.write_timeline(position, phases));
        // The membership may have changed meanwhile.
        let has_majority = |write: &WriteTimeline| {
            write
                .acks
                .iter()
                .filter(|(ack, _)| ack.latency.is_some())
                .count()
                >= write.quorum
        };
        Activity {
            writes: writes.filter(has_majority).collect(),
            syncs: followers.recent_syncs(self.inner.context.me.node),
            votes: followers.votes.all(),
            heartbeats: self.heartbeats_received(),
        }
    }

    fn write_timeline(&self, position: Position, phases: WritePhases) -> WriteTimeline {
        let (acks, quorum) = self.voter_acks(&CommittedProposal {
            bytes: 0,
            position,
            outcome: Outcome::Noop,
            phases,
        });
        let with_sending = |ack: Ack| {
            let sent = ack
                .latency
                .and(self.inner.followers.sent_at(ack.member.node, position));
            (ack, sent.map(|at| at.saturating_sub(phases.proposed_at)))
        };
        WriteTimeline {
            position,
            phases,
            acks: acks.into_iter().map(with_sending).collect(),
            quorum,
        }
    }
}
