//! Membership changes on the leader: admission, promotion and removal.
//!
//! There is one change at a time. A change of the voters goes through a joint membership, and the
//! leader takes the second step. If the leader fails before that, the next leader finishes the
//! change (`reconcile`).
//!
//! # Invariants
//! - A change is proposed only if its `plan` allows it.
//! - A node is told that it was admitted only after the admission is committed. It is told that
//!   it was removed only by a node with a committed membership from after it joined.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bitacora_state::command::Format;
use bitacora_types::{Index, RaftId};
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use super::Cluster;
use super::plan::{self, Change, NoSuchMember, Plan};
use crate::followers::{Liveness, MemberStatus};
use crate::leadership::hand_over::HandOverError;
use crate::raft::{
    ChangeMembers, MemberNode, NotChanged, POLL_INTERVAL, StoredMembership, is_joint, position,
};
use crate::status::Role;

/// Timeout of a change that no operator requested. Such a change is retried.
pub(super) const RETRIED_WITHIN: Duration = Duration::from_secs(4);

/// Why a change was not made.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// Another node leads, or none.
    #[error("this node does not lead")]
    NotLeader,
    /// This node stopped leading during the change, which may still take effect.
    #[error(
        "this node stopped leading during the change; GET /v1/cluster/members shows whether the \
         change was made"
    )]
    Deposed,
    /// A node that wants to join cannot read the log.
    #[error(
        "this node runs an older release, which cannot read the log of this cluster; upgrade it"
    )]
    OldRelease,
    /// There is one change at a time.
    #[error("another membership change is in progress; retry when it has finished")]
    InProgress,
    /// There is no member with that name.
    #[error(transparent)]
    NoSuchMember(#[from] NoSuchMember),
    /// It would do harm, or is not possible.
    #[error("{}", .0.why_not())]
    Refused(Box<Plan>),
    /// This node leads and is to be removed, but no other node took over.
    #[error("this node leads and could not transfer leadership: {0}")]
    CannotHandOver(HandOverError),
    /// It was proposed, but is not committed yet.
    #[error(
        "the change was proposed, but is not committed yet: {0}. It completes by itself when a majority responds; GET /v1/cluster/members shows whether it was made"
    )]
    Unknown(String),
}

/// A change that was made.
#[derive(Debug, Clone)]
pub struct Changed {
    /// What it changed.
    pub plan: Plan,
    /// The index of its last entry.
    pub index: Index,
}

impl Cluster {
    /// What a change would do. Waits for responses of the members if necessary, at most until
    /// `deadline`.
    ///
    /// # Errors
    /// [`ChangeError::NotLeader`], [`ChangeError::NoSuchMember`].
    pub async fn plan(&self, change: &Change, deadline: Instant) -> Result<Plan, ChangeError> {
        let began = Instant::now();
        let deadline = deadline.min(began + self.inner.leadership.patience());
        // A live member responds to one of the next heartbeats. A dead one must not delay a change that
        // is allowed without it.
        let heard_all =
            began + self.inner.raft.context().timing.heartbeat_interval.saturating_mul(3);
        loop {
            let status = self.inner.raft.status();
            // A leader that was removed continues for a moment, until another node takes over. It
            // must not decide about the members of a cluster that it has left.
            let is_member = status.member(self.inner.identity.node).is_some();
            if status.role != Role::Leader || !is_member {
                return Err(ChangeError::NotLeader);
            }
            // A member that responded a moment ago may be dead by now. So only responses to messages
            // that were sent since then count.
            let seen = self.inner.leadership.seen(&status, began.elapsed());
            let plan = plan::plan(change, &seen)?;
            let is_known = |member: &MemberStatus| member.heard != Liveness::Suspect;
            let now = Instant::now();
            let is_enough = plan.objections.is_empty() && now >= heard_all;
            if is_enough || seen.iter().all(is_known) || now + POLL_INTERVAL >= deadline {
                return Ok(plan);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Changes the members.
    ///
    /// # Errors
    /// Only after [`ChangeError::Unknown`] and [`ChangeError::Deposed`] may the change still take
    /// effect.
    pub async fn change(
        &self,
        change: &Change,
        is_forced: bool,
        deadline: Instant,
    ) -> Result<Changed, ChangeError> {
        let _alone = self.alone(deadline).await?;
        let changed = self.carry_out(change, is_forced, deadline, steps).await?;
        let change = &changed.plan.change;
        tracing::info!(event = "members_changed", %change, "the members changed");
        Ok(changed)
    }

    /// Admits a node as a learner. `format` is the newest one that it knows.
    pub(super) async fn admit_learner(
        &self,
        node: RaftId,
        member: MemberNode,
        format: Format,
        deadline: Instant,
    ) -> Result<Index, ChangeError> {
        let _alone = self.alone(deadline).await?;
        if format < self.inner.raft.view().format() {
            return Err(ChangeError::OldRelease);
        }
        let change = Change::Admit { name: member.name.clone(), node };
        let steps = |plan: &Plan| {
            vec![
                ChangeMembers::RemoveNodes(ids(&plan.removed_learners)),
                ChangeMembers::AddNodes(BTreeMap::from([(node.get(), member.clone())])),
            ]
        };
        let Changed { index, .. } = self.carry_out(&change, false, deadline, steps).await?;
        let MemberNode { name, url, .. } = member;
        tracing::info!(event = "admitted", %name, %url, raft_id = node.get(), "admitted a node");
        Ok(index)
    }

    /// Plans a change and proposes it. While an earlier change is not committed, does both again:
    /// the plan may be different after that change. The caller must hold the guard of [`Self::alone`].
    async fn carry_out(
        &self,
        change: &Change,
        is_forced: bool,
        deadline: Instant,
        steps: impl Fn(&Plan) -> Vec<ChangeMembers>,
    ) -> Result<Changed, ChangeError> {
        loop {
            match self.try_change(change, is_forced, deadline, &steps).await {
                Ok(Some(changed)) => return Ok(changed),
                Ok(None) => {}
                Err(ChangeError::InProgress) if Instant::now() + POLL_INTERVAL < deadline => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Plans a change and proposes it. If the members have changed by then, nothing is proposed.
    /// `None`: an earlier change was finished first, and this one must be planned again.
    async fn try_change(
        &self,
        change: &Change,
        is_forced: bool,
        deadline: Instant,
        steps: impl Fn(&Plan) -> Vec<ChangeMembers>,
    ) -> Result<Option<Changed>, ChangeError> {
        let members = self.inner.raft.newest_membership();
        // On a joint membership, a change would have another effect than planned: it could remove
        // the leader that still has to take the second step.
        if is_joint(&members) {
            return self.second_step(&members, deadline).await.map(|_| None);
        }
        let plan = self.plan(change, deadline).await?;
        if !plan.is_allowed(is_forced) {
            return Err(ChangeError::Refused(Box::new(plan)));
        }
        if plan.removes_leader {
            // The next leader makes the change. The caller must ask it.
            return Err(match self.inner.leadership.hand_over(None, deadline).await {
                Ok(_) | Err(HandOverError::NotLeader) => ChangeError::NotLeader,
                Err(why) => ChangeError::CannotHandOver(why),
            });
        }
        let steps = ChangeMembers::Batch(steps(&plan));
        let index = self.apply_change(steps, &members, deadline).await?;
        Ok(Some(Changed { plan, index }))
    }

    /// Finishes an earlier change whose leader failed before the second step. An error means that
    /// nothing was done for the caller's own change.
    async fn second_step(
        &self,
        members: &StoredMembership,
        deadline: Instant,
    ) -> Result<Index, ChangeError> {
        tracing::info!(event = "change_resumed", "finishing an earlier membership change");
        let nothing = ChangeMembers::AddVoterIds(BTreeSet::new());
        self.apply_change(nothing, members, deadline).await.map_err(|error| match error {
            ChangeError::Deposed => ChangeError::NotLeader,
            _ => ChangeError::InProgress,
        })
    }

    /// Waits until no other change is in progress. Until the guard is dropped, none starts.
    pub(crate) async fn alone(&self, deadline: Instant) -> Result<MutexGuard<'_, ()>, ChangeError> {
        let waited = tokio::time::timeout_at(deadline, self.inner.changing.lock()).await;
        waited.map_err(|_| ChangeError::InProgress)
    }

    /// Proposes a change of `members`.
    pub(super) async fn apply_change(
        &self,
        change: ChangeMembers,
        members: &StoredMembership,
        deadline: Instant,
    ) -> Result<Index, ChangeError> {
        let changed = self.inner.raft.change_members(change, members, deadline).await;
        changed.map_err(|not_changed| match not_changed {
            NotChanged::InProgress => ChangeError::InProgress,
            NotChanged::Deposed => ChangeError::Deposed,
            NotChanged::Unknown(why) => ChangeError::Unknown(why),
        })
    }

    /// Finishes a change whose leader failed before the second step.
    pub(super) async fn finish_change(&self) {
        let members = self.inner.raft.newest_membership();
        let committed = self.inner.raft.committed();
        if !is_joint(&members) || members.log_id().map(position) > committed {
            return;
        }
        let Ok(_alone) = self.inner.changing.try_lock() else { return };
        if let Err(error) = self.second_step(&members, Instant::now() + RETRIED_WITHIN).await {
            tracing::warn!(event = "change_resumed", %error, "the change is not finished yet");
        }
    }

    /// Whether a change of the voters has taken the first of its two steps.
    pub fn is_changing(&self) -> bool {
        is_joint(&self.inner.raft.newest_membership())
    }
}

/// The changes that openraft must make.
fn steps(plan: &Plan) -> Vec<ChangeMembers> {
    let mut steps = Vec::new();
    if !plan.promoted.is_empty() {
        steps.push(ChangeMembers::AddVoterIds(ids(&plan.promoted)));
    }
    if !plan.removed_voters.is_empty() {
        steps.push(ChangeMembers::RemoveVoters(ids(&plan.removed_voters)));
    }
    if !plan.removed_learners.is_empty() {
        steps.push(ChangeMembers::RemoveNodes(ids(&plan.removed_learners)));
    }
    steps
}

fn ids(nodes: &BTreeSet<RaftId>) -> BTreeSet<u64> {
    nodes.iter().map(|node| node.get()).collect()
}
