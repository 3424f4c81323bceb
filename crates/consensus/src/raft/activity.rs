//! This node's recent writes as a leader and its vote requests. For display only: no decision
//! depends on it.

use std::time::Duration;

use bitacora_state::command::Outcome;
use bitacora_types::Position;

use super::acks::{Ack, VoterAcks};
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
    /// The acknowledgement of each voter.
    pub acks: Vec<TimelineAck>,
    /// The size of a majority.
    pub quorum: usize,
}

/// One voter's part in a [`WriteTimeline`].
#[derive(Debug, Clone)]
pub struct TimelineAck {
    /// The acknowledgement, as in a receipt.
    pub ack: Ack,
    /// Time from the proposal until the leader sent the write to this voter, if that is known.
    pub sent_after: Option<Duration>,
}

impl WriteTimeline {
    fn has_majority(&self) -> bool {
        let durable = self.acks.iter().filter(|voter| voter.ack.latency.is_some());
        durable.count() >= self.quorum
    }
}

impl Raft {
    /// This node's recent activity.
    pub fn activity(&self) -> Activity {
        let followers = &self.inner.followers;
        let term = self.status().term;
        let recent_writes = self.inner.recent_writes.all();
        let membership = *self.metrics().membership_config.log_id();

        // The acknowledgements of earlier terms are soon forgotten, and other voters may have
        // committed what precedes the newest membership.
        let is_current = |position: &Position| {
            position.term == term && membership.is_none_or(|id| id.index < position.index.get())
        };
        let writes = recent_writes
            .into_iter()
            .filter(|(position, _)| is_current(position))
            .map(|(position, phases)| self.write_timeline(position, phases))
            // The membership may have changed meanwhile.
            .filter(WriteTimeline::has_majority)
            .collect();

        Activity {
            writes,
            syncs: followers.recent_syncs(self.inner.context.me.node),
            votes: followers.votes.all(),
            heartbeats: self.heartbeats_received(),
        }
    }

    fn write_timeline(&self, position: Position, phases: WritePhases) -> WriteTimeline {
        let VoterAcks { acks, quorum } = self.voter_acks(&CommittedProposal {
            bytes: 0,
            position,
            outcome: Outcome::Noop,
            phases,
        });
        let with_sending = |ack: Ack| {
            let sent_at = if ack.latency.is_some() {
                self.inner.followers.sent_at(ack.member.node, position)
            } else {
                None
            };
            TimelineAck {
                ack,
                sent_after: sent_at.map(|at| at.saturating_sub(phases.proposed_at)),
            }
        };
        WriteTimeline {
            position,
            phases,
            acks: acks.into_iter().map(with_sending).collect(),
            quorum,
        }
    }
}
