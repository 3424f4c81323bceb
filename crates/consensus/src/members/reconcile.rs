//! What a member does for its own membership while it runs: a leader finishes changes, a learner
//! requests promotion, and every member notices if it was removed.

use std::collections::BTreeSet;
use std::time::Duration;

use bitacora_config::JoinAs;
use bitacora_tasks::OnError;
use bitacora_types::NodeUrl;

use super::Cluster;
use crate::control::{Done, Promote, granted, send_control_request};
use crate::followers::PROMOTION_LAG_MAX;
use crate::raft::MemberAddress;
use crate::status::{Role, Status};

/// Pause between two rounds.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);
/// How often a node without a leader asks whether it is still a member.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What is kept from one round to the next.
pub(super) struct Reconciler {
    started_at: Duration,
    /// When the others were last asked about this node.
    pub(super) checked_at: Option<Duration>,
    /// The entries that were committed at a recent time, and that time.
    target: Option<(u64, Duration)>,
    /// The last refusal of a promotion that was logged, and when.
    last_refusal: Option<(String, Duration)>,
    /// The leader has promoted this node. Its own log may not say so yet.
    is_promoted: bool,
    /// Another address than this node's own guess that also leads to this node.
    pub(super) verified_alias: Option<NodeUrl>,
    /// The address at which all members that respond have found this node.
    pub(super) agreed_address: Option<MemberAddress>,
    /// Why some of them did not find it.
    pub(super) objections: Option<String>,
    /// Addresses of members that other members have reported.
    pub(super) gossiped_urls: BTreeSet<NodeUrl>,
}

impl Reconciler {
    pub(super) fn new(started_at: Duration) -> Self {
        Self {
            started_at,
            checked_at: None,
            target: None,
            last_refusal: None,
            is_promoted: false,
            verified_alias: None,
            agreed_address: None,
            objections: None,
            gossiped_urls: BTreeSet::new(),
        }
    }
}

impl Cluster {
    /// Spawns the membership reconciliation task.
    pub(super) fn spawn_reconciler(&self) {
        let reconciler = Reconciler::new(self.inner.raft.now());
        let tasks = &self.inner.raft.context().tasks;
        tasks.spawn_until_stopped(
            "membership",
            OnError::StopNode,
            self.clone().run_reconciler(reconciler),
        );
    }

    /// Cancel-safe: every step of a round is idempotent.
    async fn run_reconciler(self, mut reconciler: Reconciler) {
        loop {
            self.reconcile_once(&mut reconciler).await;
            tokio::time::sleep(RECONCILE_INTERVAL).await;
        }
    }

    async fn reconcile_once(&self, reconciler: &mut Reconciler) {
        let status = self.inner.raft.status();
        let now = self.inner.raft.now();
        // A follower calls the others only in an election, when DNS may be down too.
        let others = status
            .members
            .iter()
            .filter(|it| it.node != self.inner.identity.node);
        let urls: Vec<_> = others.map(|member| member.url.clone()).collect();
        self.inner.raft.context().transport.refresh_addresses(&urls);
        match status.role {
            Role::Leader => {
                self.resume_joint_change().await;
                self.commit_address_changes(&status).await;
            }
            Role::Learner => self.request_promotion(&status, reconciler).await,
            Role::Follower | Role::Candidate => {}
        }
        let last_contact = self
            .inner
            .raft
            .last_leader_contact()
            .unwrap_or(reconciler.started_at);
        let is_silent = now.saturating_sub(last_contact) >= self.inner.raft.leader_lease();
        // The first time is before this node can have asked for a vote: its data may be a copy of
        // another node's data.
        let is_due = reconciler
            .checked_at
            .is_none_or(|at| now.saturating_sub(at) >= MEMBERSHIP_CHECK_INTERVAL);
        let is_first = reconciler.checked_at.is_none();
        if self.is_leaving()
            || (is_due
                && (is_first
                    || is_silent
                    || self.is_missing_from_membership(&status)
                    || self.has_address_changed(reconciler).await))
        {
            reconciler.checked_at = Some(now);
            self.ask_peers_if_still_member(&status, reconciler).await;
        }
    }

    /// A learner logs its progress, and requests promotion when it has applied what was committed
    /// a moment ago. The leader decides.
    async fn request_promotion(&self, status: &Status, reconciler: &mut Reconciler) {
        let identity = &self.inner.identity;
        let Some(leader) = status.leader() else {
            return;
        };
        let has = status.applied.map_or(0, |applied| applied.next().get());
        let all = status
            .cluster_committed
            .map_or(0, |committed| committed.next().get());
        let now = self.inner.raft.now();
        let is_old = |at: Duration| now.saturating_sub(at) >= PROMOTION_LAG_MAX;
        let (target, set_at) = *reconciler.target.get_or_insert((all, now));
        if is_old(set_at) {
            reconciler.target = Some((all, now));
            if has < target {
                let percent = has.saturating_mul(100).checked_div(all).unwrap_or_default();
                tracing::info!(event = "catching_up", has, of = all, percent, "catching up");
            }
        }
        let wants = identity
            .joined
            .is_some_and(|joined| joined.join_as == JoinAs::Voter);
        if !wants || reconciler.is_promoted || has < target.max(1) {
            return;
        }
        let request = Promote {
            cluster_id: identity.cluster.to_string(),
            raft_id: identity.node.get(),
        };
        let transport = &*self.inner.raft.context().transport;
        match granted(send_control_request(transport, &leader.url, &request).await) {
            Ok(Done {}) => {
                reconciler.is_promoted = true;
                tracing::info!(event = "promoted", "this node votes from now on");
            }
            Err(why) => {
                let is_news = |(last, at): &(String, Duration)| *last != why && is_old(*at);
                if reconciler.last_refusal.as_ref().is_none_or(is_news) {
                    tracing::info!(event = "not_promoted", %why, "this node does not vote yet");
                    reconciler.last_refusal = Some((why, now));
                }
            }
        }
    }

    /// Whether this node's newest membership is the first step of a change that removes it. The
    /// second step may never reach this node. This is only a hint: the change may never be
    /// committed, and the other members decide.
    fn is_leaving(&self) -> bool {
        let me = self.inner.identity.node;
        let sets = self.inner.raft.voter_sets();
        sets.len() > 1
            && sets.iter().any(|voters| voters.contains(&me))
            && sets.last().is_some_and(|voters| !voters.contains(&me))
    }

    /// Whether the newest membership does not contain this node. That is also so while a learner
    /// reads entries from before it joined.
    fn is_missing_from_membership(&self, status: &Status) -> bool {
        !status.members.is_empty() && status.member(self.inner.identity.node).is_none()
    }
}
