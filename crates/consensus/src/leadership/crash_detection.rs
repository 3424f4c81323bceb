//! Detects at once that the leader's process is gone: its connections close, and its port refuses
//! new ones.
//!
//! When a connection closes over which another node sent messages, a follower tries to connect to
//! its leader's URL. Only a refused connection counts: the leader's machine reports that no process
//! uses the port. Then the follower expires the leader lease, during which it votes for no other
//! node, and campaigns. The followers do this one after the other, so that they do not split the
//! votes. Silence, a timeout, an unknown name or an open port prove nothing. Then there is an
//! election after the election timeout, as always.
//!
//! This is safe: a candidate still needs the votes of a majority, and its log is still compared.
//! The lease only protects a live leader from needless elections, and no read relies on it
//! (docs/adr/0011-leader-crash-detection.md).

use std::sync::Arc;
use std::time::Duration;

use bitacora_tasks::OnError;
use bitacora_types::RaftId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Leadership;
use crate::raft::Campaign;
use crate::status::{Member, Role, Status};
use crate::transcript::Event;

/// Timeout of an attempt to connect.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// Number of attempts. An exiting process closes its sockets one after the other. On a busy
/// machine, this takes longer.
const PROBE_ATTEMPTS: u32 = 8;
/// The first pause between two attempts. Each pause is twice as long as the one before.
const PROBE_BACKOFF_MIN: Duration = Duration::from_micros(2500);
/// Pause before the first election. The other followers must have noticed too, or they refuse their
/// votes.
const CAMPAIGN_DELAY: Duration = Duration::from_millis(5);
/// Length of each follower's slot in the first round. That is usually enough for two fsyncs, so
/// that the next follower finds a leader. Each round takes twice as long: with a slow network or on
/// a busy machine, each election would otherwise end the one before.
const CAMPAIGN_SLOT: Duration = Duration::from_millis(30);

impl Leadership {
    /// Starts to watch the leader's process. `disconnects` changes when another node has closed a
    /// connection.
    pub fn spawn_crash_detector(&self, disconnects: watch::Receiver<u64>) {
        let tasks = &self.raft.context().tasks;
        let detect = self.clone().detect_crashes(disconnects);
        tasks.spawn_until_stopped("leader-absence", OnError::StopNode, detect);
    }

    /// Cancel-safe: if this node does not campaign, another follower does.
    async fn detect_crashes(self, mut disconnects: watch::Receiver<u64>) {
        // The sender lives as long as the server, which is until the node stops.
        while disconnects.changed().await.is_ok() {
            self.probe_leader().await;
        }
    }

    /// The leader that this node follows as a voter, if any.
    fn followed_leader(&self, status: &Status) -> Option<Arc<Member>> {
        let me = self.raft.context().me.node;
        let is_voter = status.member(me).is_some_and(|member| member.is_voter);
        if !is_voter || !self.raft.can_campaign() || status.role != Role::Follower {
            return None;
        }
        status.leader().filter(|leader| leader.node != me).cloned()
    }

    /// Tries to connect to the leader, and campaigns if its port refuses the connection.
    async fn probe_leader(&self) {
        let status = self.raft.status();
        let Some(leader) = self.followed_leader(&status) else {
            return;
        };
        let since = self.raft.now();
        let mut pause = PROBE_BACKOFF_MIN;
        for _ in 0..PROBE_ATTEMPTS {
            let transport = &self.raft.context().transport;
            let is_refused = transport
                .refuses_connections(&leader.url, PROBE_TIMEOUT)
                .await;
            if self.raft.last_leader_contact() > Some(since) {
                return;
            }
            if is_refused {
                return self.campaign_staggered(&status, &leader, since).await;
            }
            tokio::time::sleep(pause).await;
            pause = pause.saturating_mul(2);
        }
    }

    /// Campaigns in this node's slot of each round, until there is a new leader or a message of a
    /// leader arrives after `since`. `before` is the status in which `leader` still led.
    async fn campaign_staggered(&self, before: &Status, leader: &Arc<Member>, since: Duration) {
        let has_expired_lease = self
            .raft
            .expire_leader_lease(before.term, leader.node)
            .await;
        if !has_expired_lease {
            return;
        }
        let context = self.raft.context();
        context.transcript.log(&Event::LeaderGone {
            peer: leader.into(),
            term: before.term,
        });

        let slot = campaign_slot(before, context.me.node, leader.node);
        // An election after the election timeout would be over by then.
        let deadline = Instant::now() + context.timing.election_timeout_max.saturating_mul(2);
        let lease = self.raft.leader_lease();
        let has_new_leader = |status: &Status| {
            let is_new = |node| node != leader.node || status.term != before.term;
            // Until a majority has responded to this node, another follower may still replace it.
            let is_confirmed = status.role != Role::Leader || status.is_leader_with_quorum(lease);
            status.leader.is_some_and(is_new) && is_confirmed
        };

        let mut round_start = Instant::now() + CAMPAIGN_DELAY;
        let mut slot_length = CAMPAIGN_SLOT;
        loop {
            let slot_start = round_start + slot_length.saturating_mul(slot.position);
            if slot_start >= deadline {
                return;
            }
            let term = self.raft.status().term;
            let status = self.raft.wait_for_status(slot_start, has_new_leader).await;
            if has_new_leader(&status) || self.raft.last_leader_contact() > Some(since) {
                return;
            }
            // Another node requests votes, and may still be elected.
            let has_other_candidate = status.term != term;
            if !has_other_candidate && self.raft.campaign(Campaign::WithPreVote).await.is_err() {
                return;
            }
            round_start += slot_length.saturating_mul(slot.slots_per_round);
            slot_length = slot_length.saturating_mul(2);
        }
    }
}

/// The turn of one follower in each round of campaigns.
struct CampaignSlot {
    /// The number of followers that campaign before it.
    position: u32,
    slots_per_round: u32,
}

/// The slot of this node. The voters other than `gone` take turns in the order of their ids.
fn campaign_slot(status: &Status, me: RaftId, gone: RaftId) -> CampaignSlot {
    let mut voters: Vec<RaftId> = status
        .members
        .iter()
        .filter(|member| member.is_voter && member.node != gone)
        .map(|member| member.node)
        .collect();
    voters.sort_unstable();
    let position = voters
        .iter()
        .position(|node| *node == me)
        .unwrap_or_default();
    CampaignSlot {
        position: u32::try_from(position).unwrap_or(u32::MAX),
        slots_per_round: u32::try_from(voters.len()).unwrap_or(u32::MAX).max(1),
    }
}
