//! The one loop that acts on a node's health: a leader follows the decisions of `policy`, and a
//! follower that cannot lead lets the others campaign first.

use std::time::Duration;

use bitacora_os::lock;
use bitacora_tasks::OnError;
use bitacora_types::{NodeName, RaftId, whole_ms};
use tokio::time::{Instant, sleep};

use super::Leadership;
use super::policy::{Decision, LeadershipPolicy, Links, Observations, Reason, Voter};
use super::transfer::TransferError;
use crate::followers::MemberStatus;
use crate::status::{Role, Status};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a leader waits for one voter to take over, unless its election timeouts are longer.
const TRANSFER_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// A leader that has stepped down does not campaign for this many leader leases. It has the longest
/// log, so it would win.
const STEP_DOWN_PAUSE_LEASES: u32 = 10;
/// A follower that cannot lead does not campaign for this many leader leases after it has given up
/// on its leader. The others start their elections within one.
const UNFIT_PAUSE_LEASES: u32 = 2;
/// For this long after a node has given up leadership because of its links, it does not ask for it
/// again. If all nodes have the same fault, this also limits how often leadership moves.
const COOLDOWN: Duration = Duration::from_mins(1);

impl Leadership {
    /// Starts the loop.
    pub(crate) fn spawn_supervisor(&self) {
        let tasks = &self.raft.context().tasks;
        tasks.spawn_until_stopped("leadership", OnError::StopNode, self.clone().supervise());
    }

    /// Cancel-safe: a transfer runs in a task of its own.
    async fn supervise(self) {
        let mut policy = LeadershipPolicy::new(self.raft.timing().slow_disk_threshold);
        loop {
            sleep(POLL_INTERVAL).await;
            let status = self.raft.status();
            self.delay_campaign_if_unfit(&status);
            if status.role != Role::Leader {
                continue;
            }
            match policy.decide(&self.observe(&status)) {
                Decision::Stay => {}
                Decision::Transfer { to, reason } => self.transfer_because(reason, to).await,
                Decision::StepDown { blocked } => self.step_down(&blocked).await,
            }
        }
    }

    /// The delay runs out when there is no leader, so this node still campaigns if no other one
    /// can win.
    fn delay_campaign_if_unfit(&self, status: &Status) {
        if self.raft.active_leader(status).is_some() && !self.health().can_lead() {
            let delay = self.raft.leader_lease() * UNFIT_PAUSE_LEASES;
            self.raft.delay_campaign(POLL_INTERVAL + delay);
        }
    }

    /// Collects what `policy` needs to decide whether this leader gives up leadership.
    fn observe(&self, status: &Status) -> Observations {
        let now = self.raft.now();
        let followers = self.raft.followers();
        let members = self.member_statuses(status, self.raft.leader_lease());
        let own_latency = followers.median_sync_latency(self.raft.context().me.node, now);
        // A disk that hangs completes nothing that could be measured. Then the oldest entry that
        // waits for it counts.
        let sync_latency = own_latency
            .max(self.raft.sync_pending())
            .unwrap_or_default();
        let links = self.observe_links(status, &members);
        let voter = |member: MemberStatus| Voter {
            node: member.node,
            fitness: followers.health(member.node).map(|health| health.fitness()),
            sync_latency: followers.median_sync_latency(member.node, now),
        };
        Observations {
            now,
            term: status.term,
            health: self.health(),
            sync_latency,
            links,
            voters: self
                .rank_successors(members)
                .into_iter()
                .map(voter)
                .collect(),
        }
    }

    fn observe_links(&self, status: &Status, members: &[MemberStatus]) -> Links {
        // Without a majority, openraft lets the others elect a leader.
        if !status.is_leader_with_quorum(self.raft.leader_lease()) {
            return Links::Usable;
        }
        let blocked: Vec<_> = members
            .iter()
            .filter(|member| member.is_blocked)
            .map(|member| member.name.clone())
            .collect();
        let receives_entries = |node| {
            let member = members.iter().find(|member| member.node == node);
            member.is_some_and(|member| !member.is_dead() && !member.is_blocked)
        };
        let has_uncommitted = status.last > status.committed;
        if !blocked.is_empty() && has_uncommitted && !self.raft.is_quorum(receives_entries) {
            return Links::Blocked(blocked);
        }
        let since = self.raft.now().saturating_sub(self.raft.leader_lease());
        let cannot_call = |node| self.raft.followers().links.is_one_way(node, since);
        if self.raft.is_quorum(cannot_call) && !self.has_stepped_down_recently() {
            return Links::OneWay;
        }
        Links::Usable
    }

    async fn transfer_because(&self, reason: Reason, successors: Vec<RaftId>) {
        log_reason(reason);
        if reason == Reason::Uncallable {
            *lock(&self.stepped_down_at) = Some(Instant::now());
        }
        let timeout = TRANSFER_TIMEOUT_MIN.max(self.raft.context().stall_timeout());
        for successor in successors {
            match self
                .transfer(Some(successor), Instant::now() + timeout)
                .await
            {
                Ok(_) | Err(TransferError::NotLeader | TransferError::InProgress) => return,
                // A leader that nobody can call may never hear from its successor.
                Err(TransferError::Timeout) if reason == Reason::Uncallable => return,
                Err(error) => {
                    tracing::warn!(event = "transfer_failed", %error, "this node still leads");
                }
            }
        }
    }

    async fn step_down(&self, blocked: &[NodeName]) {
        let names: Vec<_> = blocked.iter().map(NodeName::as_str).collect();
        tracing::warn!(
            event = "stepped_down",
            "this leader cannot commit, and steps down: its heartbeats reach {}, but its entries \
             do not. Check the MTU and any proxy between the nodes",
            names.join(", ")
        );
        *lock(&self.stepped_down_at) = Some(Instant::now());
        let pause = self.raft.leader_lease() * STEP_DOWN_PAUSE_LEASES;
        self.raft.step_down(pause).await;
    }

    /// Whether this node has given up leadership because of its links within [`COOLDOWN`].
    pub(super) fn has_stepped_down_recently(&self) -> bool {
        lock(&self.stepped_down_at).is_some_and(|at| at.elapsed() < COOLDOWN)
    }
}

fn log_reason(reason: Reason) {
    match reason {
        Reason::Unwell(problem) => tracing::warn!(
            event = "leader_unwell",
            "this leader {problem}, so it transfers leadership to a fitter voter"
        ),
        Reason::Uncallable => tracing::warn!(
            event = "stepped_down",
            "a majority cannot call this leader, so it transfers leadership. Check the firewall, \
             DNS and the MTU towards this node"
        ),
        Reason::SlowDisk(latency) => tracing::warn!(
            event = "disk_slow",
            took_ms = whole_ms(latency),
            "this leader's disk is slow, and another voter's is not"
        ),
    }
}
