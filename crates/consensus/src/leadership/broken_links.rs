//! A leader whose heartbeats pass, but not its entries or the requests to it, lets another node
//! lead.
//!
//! # Invariants
//! - Slowness is no reason: a link counts as blocked only if transfers fail (`followers::links`).

use std::convert::Infallible;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_tasks::OnError;
use tokio::time::Instant;

use super::{Leadership, POLL_INTERVAL};
use crate::status::Status;

/// A leader that has stepped down does not campaign for this many election timeouts. It has the
/// longest log, so it would win.
const PAUSE_LEASES: u32 = 10;
/// How long a majority must report that it cannot call the leader.
const ONE_WAY_DURATION_MIN: Duration = Duration::from_secs(3);
/// For this long, a node does not ask for the leadership that it has given up. If all nodes have
/// the same fault, this also limits how often leadership moves.
const COOLDOWN: Duration = Duration::from_mins(1);

impl Leadership {
    pub(crate) fn spawn_link_monitor(&self) {
        let this = self.clone();
        let tasks = &self.raft.context().tasks;
        let stop = tasks.stop_token();
        tasks.spawn("leader-links", OnError::StopNode, async move {
            let mut abandoned_term = None;
            let mut callable_at = Instant::now();
            while stop.sleep(POLL_INTERVAL).await {
                let status = this.raft.status();
                let leads = status.is_leader_with_quorum(this.raft.leader_lease())
                    && abandoned_term != Some(status.term);
                if leads && this.step_down_if_blocked(&status).await {
                    abandoned_term = Some(status.term);
                } else if !leads || this.is_callable() || this.has_stepped_down_recently() {
                    callable_at = Instant::now();
                } else if callable_at.elapsed() >= ONE_WAY_DURATION_MIN {
                    this.transfer_for_one_way_links().await;
                }
            }
            Ok::<(), Infallible>(())
        });
    }

    pub(super) fn has_stepped_down_recently(&self) -> bool {
        lock(&self.stepped_down_at).is_some_and(|at| at.elapsed() < COOLDOWN)
    }

    async fn step_down_if_blocked(&self, status: &Status) -> bool {
        let members = self.member_statuses(status, self.raft.leader_lease());
        let works = |node| {
            members
                .iter()
                .any(|it| it.node == node && !it.is_dead() && !it.is_blocked)
        };
        let blocked: Vec<_> = members
            .iter()
            .filter(|it| it.is_blocked)
            .map(|it| it.name.as_str())
            .collect();
        if blocked.is_empty() || status.last <= status.committed || self.raft.is_quorum(works) {
            return false;
        }
        tracing::warn!(
            event = "stepped_down",
            "this leader cannot commit, and steps down: its heartbeats reach {}, but its entries \
             do not. Check the MTU and any proxy between the nodes",
            blocked.join(", ")
        );
        *lock(&self.stepped_down_at) = Some(Instant::now());
        self.raft
            .step_down(self.raft.leader_lease() * PAUSE_LEASES)
            .await;
        true
    }

    fn is_callable(&self) -> bool {
        let since = self.raft.now().saturating_sub(self.raft.leader_lease());
        !self
            .raft
            .is_quorum(|node| self.raft.followers().links.is_one_way(node, since))
    }

    async fn transfer_for_one_way_links(&self) {
        tracing::warn!(
            event = "stepped_down",
            "a majority cannot call this leader, so it transfers leadership. Check the firewall, \
             DNS and the MTU towards this node"
        );
        *lock(&self.stepped_down_at) = Some(Instant::now());
        // This node may never hear from its successor, so an error says nothing.
        let _ = self
            .transfer(None, Instant::now() + self.raft.context().stall_timeout())
            .await;
    }
}
