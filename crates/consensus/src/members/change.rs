//! Membership changes on the leader: admission, promotion and removal.
//!
//! There is one change at a time. A change of the voters goes through a joint membership, and the
//! leader takes the second step. If the leader fails before that, the next leader finishes the
//! change (`reconcile`).
//!
//! # Invariants
//! - A change is proposed only if its plan allows it.
//! - A node is told that it was admitted only after the admission is committed. It is told that
//!   it was removed only by a node with a committed membership from after it joined.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bitacora_types::{Index, NodeName, RaftId};
use futures_util::future::BoxFuture;
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use super::Cluster;
use super::plan::{self, ChangePlan, Force, MemberNotFound, MembershipChange};
use crate::followers::{Liveness, MemberStatus};
use crate::leadership::transfer::TransferError;
use crate::raft::{
    ChangeMembers, ChangeMembersError, MemberNode, POLL_INTERVAL, StoredMembership, is_joint,
    position,
};
use crate::status::Role;

/// Timeout of a change that no operator requested. Such a change is retried.
pub(super) const AUTOMATIC_CHANGE_TIMEOUT: Duration = Duration::from_secs(4);
/// For how many heartbeat intervals a plan waits for the members to respond.
const CONTACT_HEARTBEATS: u32 = 3;
/// The time between two rounds of the poll while a plan waits.
const CHECK_ROUND_INTERVAL: Duration = Duration::from_millis(100);

/// Makes a plan for these members.
type Planner<'a> = dyn Fn(&[MemberStatus]) -> Result<ChangePlan, MemberNotFound> + Sync + 'a;

/// Why a change was not made.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// Another node leads, or none.
    #[error("this node does not lead")]
    NotLeader,
    /// This node stopped leading during the change, which may still take effect.
    #[error(
        "this node stopped leading during the change; GET /v1/cluster shows whether the \
         change was made"
    )]
    Deposed,
    /// There is one change at a time.
    #[error("another membership change is in progress; retry when it has finished")]
    InProgress,
    /// There is no member with that name.
    #[error(transparent)]
    MemberNotFound(#[from] MemberNotFound),
    /// It would do harm, or is not possible.
    #[error("{}", .0.refusal_reason())]
    Refused(Box<ChangePlan>),
    /// This node leads and is to be removed, but no other node took over.
    #[error("this node leads and could not transfer leadership: {0}")]
    TransferFailed(TransferError),
    /// It was proposed, but is not committed yet.
    #[error(
        "the change was proposed, but is not committed yet: {0}. It completes by itself when a \
         majority responds; GET /v1/cluster shows whether it was made"
    )]
    Unknown(String),
}

/// A change that was made.
#[derive(Debug, Clone)]
pub struct AppliedChange {
    /// What it changed.
    pub plan: ChangePlan,
    /// The index of its last entry.
    pub index: Index,
}

impl Cluster {
    /// What a change would do. Waits for responses of the members if necessary, at most until
    /// `deadline`.
    ///
    /// # Errors
    /// [`ChangeError::NotLeader`] if this node does not lead, [`ChangeError::MemberNotFound`] if
    /// the change names a node that is not a member.
    pub async fn plan_change(
        &self,
        change: &MembershipChange,
        deadline: Instant,
    ) -> Result<ChangePlan, ChangeError> {
        self.check(&|members| plan::plan(change, members), deadline)
            .await
    }

    /// Whether the cluster can spare the node `name`, or any one node.
    ///
    /// # Errors
    /// Those of [`Self::plan_change`].
    pub async fn plan_stop(
        &self,
        name: Option<&NodeName>,
        deadline: Instant,
    ) -> Result<ChangePlan, ChangeError> {
        self.check(&|members| plan::plan_stop(name, members), deadline)
            .await
    }

    /// Makes a plan, as soon as enough members have reported in a round that began after this call.
    async fn check(
        &self,
        planner: &Planner<'_>,
        deadline: Instant,
    ) -> Result<ChangePlan, ChangeError> {
        let started = Instant::now();
        let since = self.inner.raft.now();
        // A live member responds to one of the next heartbeats. A dead one must not delay a change
        // that is allowed without it, nor use up the time for the change.
        let heartbeat_interval = self.inner.raft.timing().heartbeat_interval;
        let contact_timeout = heartbeat_interval
            .saturating_mul(CONTACT_HEARTBEATS)
            .min(deadline.saturating_duration_since(started) / 2);
        let deadline = deadline.min(started + self.inner.leadership.dead_member_timeout());

        let mut next_round = started;
        loop {
            let mut statuses = self.statuses_since(since)?;
            let has_untested_links = count_untested_links_as_down(&mut statuses);
            let plan = planner(&statuses)?;

            let now = Instant::now();
            let has_suspect = statuses
                .iter()
                .any(|member| member.liveness == Liveness::Suspect);
            let could_all_respond = now >= started + contact_timeout;
            let is_certain = !has_suspect && !has_untested_links;
            let is_final = if plan.is_allowed(Force::No) {
                is_certain || could_all_respond
            } else {
                // An objection may still go away: a new leader hears from a member before it knows
                // that the member is up to date.
                is_certain && could_all_respond
            };
            if is_final || now + POLL_INTERVAL >= deadline {
                return Ok(plan);
            }
            if now >= next_round {
                self.inner.poller.request_round();
                next_round = now + CHECK_ROUND_INTERVAL;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The members, of which only those are alive that have acknowledged a message and responded to
    /// their last poll, both sent `since`. One that responded before may be dead or stopping by now.
    fn statuses_since(&self, since: Duration) -> Result<Vec<MemberStatus>, ChangeError> {
        let raft = &self.inner.raft;
        let status = raft.status();
        // A leader that was removed continues for a moment, until another node takes over. It
        // must not decide about the members of a cluster that it has left.
        let is_member = status.member(self.inner.identity.node).is_some();
        if status.role != Role::Leader || !is_member {
            return Err(ChangeError::NotLeader);
        }

        let recent = raft.now().saturating_sub(since);
        let mut statuses = self.inner.leadership.member_statuses(&status, recent);
        for member in statuses.iter_mut().filter(|member| !member.is_leader) {
            let outcome = raft.followers().poll_outcome(member.node, since);
            if member.is_alive() && !matches!(outcome, Some(Ok(()))) {
                member.liveness = Liveness::Suspect;
            }
        }
        Ok(statuses)
    }

    /// Changes the members.
    ///
    /// # Errors
    /// Fails if this node does not lead, if another change is in progress until `deadline`, if the
    /// change names an unknown member, if its plan does not allow it, or if it removes this node
    /// and leadership cannot be transferred. Then the change was not made. After
    /// [`ChangeError::Unknown`] and [`ChangeError::Deposed`], it may still take effect.
    pub fn change_membership<'a>(
        &'a self,
        change: &'a MembershipChange,
        force: Force,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<AppliedChange, ChangeError>> {
        Box::pin(async move {
            let _guard = self.lock_membership(deadline).await?;
            let applied = self
                .execute_change(change, force, deadline, openraft_steps)
                .await?;
            let change = &applied.plan.change;
            tracing::info!(event = "members_changed", %change, "the members changed");
            Ok(applied)
        })
    }

    /// Admits a node as a learner.
    ///
    /// # Errors
    /// Those of [`Self::change_membership`].
    pub(super) async fn admit_learner(
        &self,
        node: RaftId,
        member: MemberNode,
        deadline: Instant,
    ) -> Result<Index, ChangeError> {
        let _guard = self.lock_membership(deadline).await?;
        let change = MembershipChange::Admit {
            name: member.name.clone(),
            node,
        };
        let steps = |plan: &ChangePlan| {
            vec![
                ChangeMembers::RemoveNodes(ids(&plan.removed_learners)),
                ChangeMembers::AddNodes(BTreeMap::from([(node.get(), member.clone())])),
            ]
        };
        let AppliedChange { index, .. } = self
            .execute_change(&change, Force::No, deadline, steps)
            .await?;

        let MemberNode { name, url, .. } = member;
        tracing::info!(event = "admitted", %name, address = url.authority(), raft_id = node.get(), "admitted a node");
        Ok(index)
    }

    /// Plans a change and proposes it. While an earlier change is not committed, does both again:
    /// the plan may be different after that change. The caller must hold the guard of
    /// [`Self::lock_membership`].
    async fn execute_change(
        &self,
        change: &MembershipChange,
        force: Force,
        deadline: Instant,
        steps: impl Fn(&ChangePlan) -> Vec<ChangeMembers>,
    ) -> Result<AppliedChange, ChangeError> {
        loop {
            match self.try_change(change, force, deadline, &steps).await {
                Ok(Some(applied)) => return Ok(applied),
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
        change: &MembershipChange,
        force: Force,
        deadline: Instant,
        steps: impl Fn(&ChangePlan) -> Vec<ChangeMembers>,
    ) -> Result<Option<AppliedChange>, ChangeError> {
        let members = self.inner.raft.effective_membership();
        // A plan counts the majority of one set of voters.
        if is_joint(&members) {
            self.leave_joint_config(&members, deadline).await?;
            return Ok(None);
        }

        let plan = self.plan_change(change, deadline).await?;
        if !plan.is_allowed(force) {
            return Err(ChangeError::Refused(Box::new(plan)));
        }
        if plan.removes_leader {
            // The next leader makes the change. The caller must ask it.
            return Err(match self.inner.leadership.transfer(None, deadline).await {
                Ok(_) | Err(TransferError::NotLeader) => ChangeError::NotLeader,
                Err(why) => ChangeError::TransferFailed(why),
            });
        }

        let steps = ChangeMembers::Batch(steps(&plan));
        let index = self.propose_change(steps, &members, deadline).await?;
        Ok(Some(AppliedChange { plan, index }))
    }

    /// Finishes an earlier change whose leader failed before the second step. An error means that
    /// nothing was done for the caller's own change.
    async fn leave_joint_config(
        &self,
        members: &StoredMembership,
        deadline: Instant,
    ) -> Result<Index, ChangeError> {
        tracing::info!(
            event = "change_resumed",
            "finishing an earlier membership change"
        );
        // Any change, even an empty one, makes openraft leave the joint membership.
        let empty_change = ChangeMembers::AddVoterIds(BTreeSet::new());
        self.propose_change(empty_change, members, deadline)
            .await
            .map_err(|error| match error {
                ChangeError::Deposed => ChangeError::NotLeader,
                _ => ChangeError::InProgress,
            })
    }

    /// Waits until no other change is in progress. Until the guard is dropped, none starts.
    ///
    /// # Errors
    /// [`ChangeError::InProgress`] if another change still holds the lock at `deadline`.
    pub(crate) async fn lock_membership(
        &self,
        deadline: Instant,
    ) -> Result<MutexGuard<'_, ()>, ChangeError> {
        tokio::time::timeout_at(deadline, self.inner.change_lock.lock())
            .await
            .map_err(|_elapsed| ChangeError::InProgress)
    }

    /// Proposes a change of `members`, and returns the index of its last entry.
    ///
    /// # Errors
    /// [`ChangeError::InProgress`] if `members` is no longer the newest membership, or if it or the
    /// first entry of this leader is not committed. [`ChangeError::Deposed`] or
    /// [`ChangeError::Unknown`] if the outcome is not known.
    pub(super) async fn propose_change(
        &self,
        change: ChangeMembers,
        members: &StoredMembership,
        deadline: Instant,
    ) -> Result<Index, ChangeError> {
        let changed = self
            .inner
            .raft
            .change_members(change, members, deadline)
            .await;
        changed.map_err(|error| match error {
            ChangeMembersError::InProgress => ChangeError::InProgress,
            ChangeMembersError::Deposed => ChangeError::Deposed,
            ChangeMembersError::Unknown(why) => ChangeError::Unknown(why),
        })
    }

    /// Finishes a change whose leader failed before the second step.
    pub(super) async fn resume_joint_change(&self) {
        let members = self.inner.raft.effective_membership();
        let committed = self.inner.raft.committed();
        if !is_joint(&members) || members.log_id().map(position) > committed {
            return;
        }
        let Ok(_guard) = self.inner.change_lock.try_lock() else {
            return;
        };

        let deadline = Instant::now() + AUTOMATIC_CHANGE_TIMEOUT;
        if let Err(error) = self.leave_joint_config(&members, deadline).await {
            tracing::warn!(event = "change_resumed", %error, "the change is not finished yet");
        }
    }

    /// Whether a change of the voters has taken the first of its two steps.
    pub fn is_in_joint_config(&self) -> bool {
        is_joint(&self.inner.raft.effective_membership())
    }
}

/// The changes that openraft must make for a promotion, a removal or a replacement.
fn openraft_steps(plan: &ChangePlan) -> Vec<ChangeMembers> {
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

/// A check does not count on a link that is not tested yet, as after the restart of a node. Returns
/// whether there is such a link.
fn count_untested_links_as_down(members: &mut [MemberStatus]) -> bool {
    let is_live_follower = |member: &MemberStatus| member.is_alive() && !member.is_leader;
    let followers: Vec<_> = members
        .iter()
        .filter(|member| is_live_follower(member))
        .map(|member| member.node)
        .collect();
    let mut has_untested = false;
    for member in members.iter_mut().filter(|member| is_live_follower(member)) {
        for other in &followers {
            if *other != member.node && !member.links.contains_key(other) {
                member.links.insert(*other, false);
                has_untested = true;
            }
        }
    }
    has_untested
}
