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
    /// What this node must apply before it requests promotion.
    target: Option<CatchUpTarget>,
    /// The last refusal of a promotion that was logged.
    last_refusal: Option<LoggedRefusal>,
    /// The leader has promoted this node. Its own log may not say so yet.
    is_promoted: bool,
    /// An address that is known to lead to this node, although it differs from the guessed one.
    pub(super) verified_alias: Option<NodeUrl>,
    /// The address at which all members that respond have found this node.
    pub(super) agreed_address: Option<MemberAddress>,
    /// Why some of them did not find it.
    pub(super) objections: Option<String>,
    /// Addresses of members that other members have reported.
    pub(super) gossiped_urls: BTreeSet<NodeUrl>,
}

/// What the cluster had committed at a recent time. A learner that has applied it has caught up.
#[derive(Clone, Copy)]
struct CatchUpTarget {
    /// The number of committed entries.
    entries: u64,
    set_at: Duration,
}

/// A refused promotion. It is kept so that the log does not repeat it in every round.
struct LoggedRefusal {
    reason: String,
    logged_at: Duration,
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

    /// Returns whether this learner has reached its target. A target that has expired is replaced
    /// for the next round, and the progress is logged if it was missed.
    fn track_catch_up(&mut self, status: &Status, now: Duration) -> bool {
        // Both are numbers of entries, not indexes.
        let applied = status.applied.map_or(0, |index| index.next().get());
        let committed = status
            .cluster_committed
            .map_or(0, |index| index.next().get());

        let newest = CatchUpTarget {
            entries: committed,
            set_at: now,
        };
        let target = *self.target.get_or_insert(newest);
        if now.saturating_sub(target.set_at) >= PROMOTION_LAG_MAX {
            self.target = Some(newest);
            if applied < target.entries {
                let percent = applied
                    .saturating_mul(100)
                    .checked_div(committed)
                    .unwrap_or(0);
                tracing::info!(
                    event = "catching_up",
                    has = applied,
                    of = committed,
                    percent,
                    "catching up"
                );
            }
        }

        // A learner that has applied nothing has never caught up.
        applied >= target.entries.max(1)
    }

    /// Logs why the promotion was refused, unless the last logged reason is the same or is recent.
    fn log_refusal(&mut self, why: String, now: Duration) {
        let should_log = self.last_refusal.as_ref().is_none_or(|last| {
            last.reason != why && now.saturating_sub(last.logged_at) >= PROMOTION_LAG_MAX
        });
        if should_log {
            tracing::info!(event = "not_promoted", %why, "this node does not vote yet");
            self.last_refusal = Some(LoggedRefusal {
                reason: why,
                logged_at: now,
            });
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

        // Keep the addresses of the other members resolved. A follower needs them only in an
        // election, when DNS may be down too.
        let others = status
            .members
            .iter()
            .filter(|member| member.node != self.inner.identity.node);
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

        if self.should_check_membership(&status, now, reconciler).await {
            reconciler.checked_at = Some(now);
            self.ask_peers_if_still_member(&status, reconciler).await;
        }
    }

    /// Whether this round asks the other members if this node is still a member.
    async fn should_check_membership(
        &self,
        status: &Status,
        now: Duration,
        reconciler: &mut Reconciler,
    ) -> bool {
        let raft = &self.inner.raft;
        let last_contact = raft.last_leader_contact().unwrap_or(reconciler.started_at);
        let is_leader_silent = now.saturating_sub(last_contact) >= raft.leader_lease();

        if self.is_leaving() {
            return true;
        }
        // The first check comes before this node can have asked for a vote, because its data may be
        // a copy of another node's data.
        let Some(checked_at) = reconciler.checked_at else {
            return true;
        };
        if now.saturating_sub(checked_at) < MEMBERSHIP_CHECK_INTERVAL {
            return false;
        }
        is_leader_silent
            || self.is_missing_from_membership(status)
            || self.has_address_changed(reconciler).await
    }

    /// A learner logs its progress, and requests promotion when it has applied what was committed
    /// a moment ago. The leader decides.
    async fn request_promotion(&self, status: &Status, reconciler: &mut Reconciler) {
        let identity = &self.inner.identity;
        let Some(leader) = status.leader() else {
            return;
        };
        let now = self.inner.raft.now();
        let has_caught_up = reconciler.track_catch_up(status, now);
        let wants_to_vote = identity
            .joined
            .is_some_and(|joined| joined.join_as == JoinAs::Voter);
        if !wants_to_vote || reconciler.is_promoted || !has_caught_up {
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
            Err(why) => reconciler.log_refusal(why, now),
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
