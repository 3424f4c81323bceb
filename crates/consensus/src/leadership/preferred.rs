//! The node with `preferred_leader` requests leadership when it returns: after its start, and
//! after it was without a leader for longer than an election timeout.
//!
//! # Invariants
//! - It gets leadership once for each return. So it does not undo a transfer by an operator, or
//!   a transfer because of its disk or its links.

use std::sync::Arc;
use std::time::Duration;

use bitacora_tasks::OnError;

use super::Leadership;
use crate::control::{TransferLeadership, granted, send_control_request};
use crate::status::{Member, Role, Status};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Pause after the leader has refused, or has not responded.
const RETRY_DELAY: Duration = Duration::from_millis(500);

impl Leadership {
    /// Makes this node the preferred leader.
    pub(crate) fn spawn_preferred_leader_task(&self) {
        let tasks = &self.raft.context().tasks;
        let reclaim = self.clone().reclaim_after_each_return();
        tasks.spawn_until_stopped("preferred-leader", OnError::StopNode, reclaim);
    }

    /// Requests leadership after the start and after each absence, as soon as this node has caught
    /// up. Cancel-safe: the leader finishes a transfer by itself.
    async fn reclaim_after_each_return(self) {
        let lease = self.raft.leader_lease();
        // Set when this node returns, and cleared when it has had its turn as the leader.
        let mut wants_leadership = true;
        // The last contact with a leader, or as a leader with a majority.
        let mut last_contact: Option<Duration> = None;
        // The pauses are shorter than a lease, so that they do not look like an absence.
        let poll_interval = POLL_INTERVAL.min(lease / 5);
        let retry_delay = RETRY_DELAY.min(lease / 2);
        let mut changes = self.raft.watch_leadership();
        let mut last_term_led = None;
        loop {
            // Both branches are cancel-safe. A poll alone could miss a short leadership.
            tokio::select! {
                true = changes.next() => {}
                () = tokio::time::sleep(poll_interval) => {}
            }
            let status = self.raft.status();

            // A gap of more than a lease between two contacts means that this node was absent.
            let previous_contact = last_contact;
            last_contact = self.raft.last_leader_contact();
            if let (Some(previous), Some(last)) = (previous_contact, last_contact)
                && last > previous + lease
            {
                wants_leadership = true;
            }
            // This node was just elected. The last contact is forgotten, so that the gap before the
            // election does not count as another absence.
            if status.role == Role::Leader && last_term_led != Some(status.term) {
                wants_leadership = false;
                last_contact = None;
                last_term_led = Some(status.term);
            }
            if status.is_leader_with_quorum(lease) || self.has_stepped_down_recently() {
                wants_leadership = false;
            }

            let Some(leader) = self.leader_if_caught_up(&status) else {
                continue;
            };
            if !wants_leadership {
                continue;
            }
            if self.request_leadership(leader).await {
                wants_leadership = false;
                last_contact = None;
            } else {
                tokio::time::sleep(retry_delay).await;
            }
        }
    }

    /// The leader, if this node is a voter that follows it, has caught up, and can lead.
    fn leader_if_caught_up<'a>(&self, status: &'a Status) -> Option<&'a Arc<Member>> {
        let is_fresh = self
            .raft
            .staleness()
            .is_some_and(|age| age < self.raft.leader_lease());
        let is_ready = status.role == Role::Follower && self.raft.can_campaign() && is_fresh;
        let leader = self.raft.active_leader(status)?;
        (is_ready && self.health().can_lead()).then_some(leader)
    }

    /// Asks the leader to transfer leadership to this node. Returns whether it has tried to.
    async fn request_leadership(&self, leader: &Member) -> bool {
        let context = self.raft.context();
        let request = TransferLeadership {
            cluster_id: context.me.cluster.to_string(),
            raft_id: context.me.node.get(),
        };
        granted(send_control_request(&*context.transport, &leader.url, &request).await).is_ok()
    }
}
