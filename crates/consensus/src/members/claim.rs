//! A cluster calls the address of a member, and finds a node that has lost its disk.
//!
//! An empty node listens for such a call before it founds a cluster, and joins the caller instead.
//! If the call comes later, the cluster that it has founded was a mistake, and it stops serving.
//!
//! # Invariants
//! - A call counts only at the URL of the member that it is meant for. An address may lead to
//!   another node, as that of a pod does after a restart.
//! - Only a node that was founded empty, and has never had another member, stops serving. So a
//!   restored node and a cluster of several nodes never do.

use std::time::Duration;

use bitacora_tasks::OnError;
use bitacora_types::{NodeUrl, RaftId};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};

use super::Cluster;
use super::addresses::RemovalReason;
use crate::control::{Call, Poll, send_control_request};
use crate::status::{Member, Role, Status};

/// How often a member without a leader calls the others.
const CALL_INTERVAL: Duration = Duration::from_secs(1);

impl Call {
    /// The call of `me` to another member. `None` while `me` is no member itself.
    pub(crate) fn new(status: &Status, me: RaftId, to: &Member) -> Option<Self> {
        Some(Self {
            from: status.member(me)?.url.to_string(),
            to: to.url.to_string(),
        })
    }

    /// The URL of the caller, if the call is meant for the node at `own`.
    pub(super) fn caller_of(&self, own: &NodeUrl) -> Option<NodeUrl> {
        let to: NodeUrl = self.to.parse().ok()?;
        if !to.is_same_address(own) {
            return None;
        }
        self.from.parse().ok()
    }
}

impl Cluster {
    /// Starts to call the other members whenever no leader does.
    pub(super) fn spawn_caller(&self) {
        let tasks = &self.inner.raft.context().tasks;
        tasks.spawn_until_stopped("caller", OnError::Log, self.clone().call_while_leaderless());
    }

    /// Cancel-safe: a call changes nothing on this node.
    async fn call_while_leaderless(self) {
        let raft = &self.inner.raft;
        let context = raft.context();
        let me = self.inner.identity.node;
        let patience = context.timing.election_timeout_min;
        loop {
            let status = raft.status();
            let contact = raft.last_leader_contact().unwrap_or(context.started_at);
            if status.role == Role::Leader || raft.now().saturating_sub(contact) < patience {
                sleep(patience.min(CALL_INTERVAL) / 2).await;
                continue;
            }
            let next_round = Instant::now() + CALL_INTERVAL;
            let mut calls = Vec::new();
            for member in status.members.iter().filter(|member| member.node != me) {
                if let Some(call) = Call::new(&status, me, member) {
                    let transport = &*context.transport;
                    calls.push(
                        async move { send_control_request(transport, &member.url, &call).await },
                    );
                }
            }
            // The responses say nothing.
            join_all(calls).await;
            sleep_until(next_round).await;
        }
    }

    /// Stops this node if `poll` shows that it has taken the place of a member of another cluster.
    pub(super) fn check_claim(&self, poll: &Poll) {
        let is_other_cluster = poll.cluster_id != self.inner.identity.cluster.to_string();
        if is_other_cluster
            && poll.has_majority
            && self.is_lone_founder()
            && let Some(call) = &poll.call
            && let Some(leader) = call.caller_of(self.inner.advertised.url())
        {
            let claimed = RemovalReason::Claimed { leader };
            self.inner.removal.send_replace(Some(claimed));
        }
    }

    /// Whether another cluster has claimed this node. Then it acknowledges no more writes.
    pub(crate) fn is_claimed(&self) -> bool {
        matches!(
            *self.inner.removal.borrow(),
            Some(RemovalReason::Claimed { .. })
        )
    }

    /// Whether this node has founded an empty cluster, whose first membership still applies.
    fn is_lone_founder(&self) -> bool {
        let identity = &self.inner.identity;
        let has_first_membership = match self.inner.raft.effective_membership().log_id() {
            // The membership of a restore has the index of the restore.
            Some(at) => at.index == 0,
            // A node that has a log does not know its membership in the first moment.
            None => !identity.has_log,
        };
        identity.is_bootstrap_node && identity.members.len() == 1 && has_first_membership
    }
}
