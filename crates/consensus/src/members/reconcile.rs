//! What a member does for its own membership while it runs: a leader finishes changes, a learner
//! requests promotion, and every member notices if it was removed.

use std::collections::BTreeSet;
use std::time::Duration;

use bitacora_config::JoinAs;
use bitacora_tasks::OnError;
use bitacora_types::NodeUrl;

use super::Cluster;
use super::bootstrap::join::why;
use crate::control::{ControlRequest, ControlResponse, ask};
use crate::raft::MemberAddress;
use crate::raft::error::StartError;
use crate::status::{Role, Status};

/// Pause between two rounds.
const TEND_INTERVAL: Duration = Duration::from_millis(200);
/// How often a learner logs its progress.
const TELL_INTERVAL: Duration = Duration::from_secs(2);
/// A learner that lacks at most this many entries requests promotion. The leader decides.
const NEARLY_ENTRIES: u64 = 1_000;
/// How often a node without a leader asks whether it is still a member.
const ASK_STANDING: Duration = Duration::from_secs(1);

/// What is kept from one round to the next.
pub(super) struct Reconciler {
    began: Duration,
    /// When the others were last asked about this node.
    pub(super) asked: Option<Duration>,
    told: Duration,
    refused: Option<String>,
    /// Another address than this node's own guess that also leads to this node.
    pub(super) leads_here: Option<NodeUrl>,
    /// The address at which all members that respond have found this node.
    pub(super) agreed: Option<MemberAddress>,
    /// Why some of them did not find it.
    pub(super) doubts: Option<String>,
    /// Addresses of members that other members have reported.
    pub(super) rumours: BTreeSet<NodeUrl>,
}

impl Reconciler {
    pub(super) fn new(began: Duration) -> Self {
        Self {
            began,
            asked: None,
            told: began,
            refused: None,
            leads_here: None,
            agreed: None,
            doubts: None,
            rumours: BTreeSet::new(),
        }
    }
}

impl Cluster {
    /// Spawns the membership reconciliation task.
    pub(super) fn tend(&self) {
        let (this, stop) = (self.clone(), self.inner.raft.context().tasks.stop());
        let mut tending = Reconciler::new(self.inner.raft.now());
        let tend = async move {
            while !stop.is_requested() {
                // Cancel-safe: every step of a round is idempotent.
                tokio::select! {
                    () = this.tend_once(&mut tending) => {}
                    () = stop.requested() => {}
                }
                stop.pause(TEND_INTERVAL).await;
            }
            Ok::<(), StartError>(())
        };
        self.inner.raft.context().tasks.spawn("membership", OnError::StopNode, tend);
    }

    async fn tend_once(&self, tending: &mut Reconciler) {
        let status = self.inner.raft.status();
        let now = self.inner.raft.now();
        match status.role {
            Role::Leader => {
                self.finish_change().await;
                self.record_places(&status).await;
            }
            Role::Learner => self.ask_to_vote(&status, tending).await,
            Role::Follower | Role::Candidate => {}
        }
        let sign = self.inner.raft.last_sign().unwrap_or(tending.began);
        let is_silent = now.saturating_sub(sign) >= self.inner.raft.lease();
        // The first time is before this node can have asked for a vote: its data may be a copy of
        // another node's data.
        let is_due = tending.asked.is_none_or(|at| now.saturating_sub(at) >= ASK_STANDING);
        let is_first = tending.asked.is_none();
        if self.is_leaving()
            || (is_due
                && (is_first
                    || is_silent
                    || self.has_no_place(&status)
                    || self.is_elsewhere(tending).await))
        {
            tending.asked = Some(now);
            self.look_around(&status, tending).await;
        }
    }

    /// A learner logs its progress, and requests promotion when it has nearly caught up.
    async fn ask_to_vote(&self, status: &Status, tending: &mut Reconciler) {
        let identity = &self.inner.identity;
        let Some(leader) = status.leader() else { return };
        let has = status.applied.map_or(0, |applied| applied.next().get());
        let all = status.cluster_committed.map_or(0, |committed| committed.next().get());
        let now = self.inner.raft.now();
        let lacks = all.saturating_sub(has);
        if lacks > NEARLY_ENTRIES {
            if now.saturating_sub(tending.told) >= TELL_INTERVAL {
                tending.told = now;
                let percent = has.saturating_mul(100).checked_div(all).unwrap_or_default();
                tracing::info!(event = "catching_up", has, of = all, percent, "catching up");
            }
            return;
        }
        let wants = identity.joined.is_some_and(|joined| joined.join_as == JoinAs::Voter);
        if !wants || status.applied.is_none() {
            return;
        }
        let question = ControlRequest::Promote {
            cluster_id: identity.cluster.to_string(),
            raft_id: identity.node.get(),
        };
        match ask(&*self.inner.raft.context().transport, &leader.url, &question).await {
            Ok(ControlResponse { wait: None, .. }) => {
                tracing::info!(event = "promoted", "this node votes from now on");
            }
            answer => {
                let why = why(&answer);
                if tending.refused.as_ref() != Some(&why) {
                    tracing::info!(event = "not_promoted", %why, "this node does not vote yet");
                    tending.refused = Some(why);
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
    fn has_no_place(&self, status: &Status) -> bool {
        !status.members.is_empty() && status.member(self.inner.identity.node).is_none()
    }
}
