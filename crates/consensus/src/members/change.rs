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
use std::pin::pin;
use std::time::Duration;

use bitacora_api_types::{HealthProblem, NodeHealth};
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
    /// One check at a time tests the links between the followers.
    #[error("too many checks wait to test the links between the followers; try again")]
    TooManyChecks,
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
        let planner = |members: &[MemberStatus]| plan::plan(change, members);
        let started = Instant::now();
        let statuses = self.poll_and_wait(started, &planner, deadline).await?;
        self.confirm_plan(started, &statuses, &planner, deadline)
            .await
    }

    /// Whether the cluster can spare the node `name`, or any one node.
    ///
    /// # Errors
    /// Those of [`Self::plan_change`], and [`ChangeError::TooManyChecks`].
    pub async fn plan_stop(
        &self,
        name: Option<&NodeName>,
        deadline: Instant,
    ) -> Result<ChangePlan, ChangeError> {
        let planner = |members: &[MemberStatus]| plan::plan_stop(name, members);
        let started = Instant::now();
        let statuses = self.poll_and_wait(started, &planner, deadline).await?;

        let leader_stays = name.is_some_and(|name| *name != self.inner.identity.name);
        if leader_stays || !planner(&statuses)?.is_allowed(Force::No) {
            return self
                .confirm_plan(started, &statuses, &planner, deadline)
                .await;
        }

        let links = self.probe_links(started, deadline).await?;
        let statuses = self.statuses_since(started)?;
        let planner = |members: &[MemberStatus]| plan::plan_leader_stop(name, members, &links);
        self.confirm_plan(started, &statuses, &planner, deadline)
            .await
    }

    /// Polls all members, and returns the result of [`Self::wait_for_responses`].
    async fn poll_and_wait(
        &self,
        started: Instant,
        planner: &Planner<'_>,
        deadline: Instant,
    ) -> Result<Vec<MemberStatus>, ChangeError> {
        let mut waiting = pin!(self.wait_for_responses(started, planner, deadline));
        // Cancel-safe: the wait is polled again, and needs no response from a member that hangs.
        tokio::select! {
            biased;
            statuses = &mut waiting => statuses,
            () = self.inner.leadership.poll_members() => waiting.await,
        }
    }

    /// The plan for `statuses`. If it is allowed, it is made again after a final poll.
    async fn confirm_plan(
        &self,
        started: Instant,
        statuses: &[MemberStatus],
        planner: &Planner<'_>,
        deadline: Instant,
    ) -> Result<ChangePlan, ChangeError> {
        let plan = planner(statuses)?;
        if !plan.is_allowed(Force::No) {
            return Ok(plan);
        }

        // A member that responded early may have failed while the others were awaited. All that
        // respond now were alive at the same moment.
        let asked = alive_followers(statuses);
        let reports = self.inner.leadership.poll_again(&asked, deadline).await;
        let mut statuses = self.statuses_since(started)?;
        apply_final_poll(&mut statuses, &reports);
        Ok(planner(&statuses)?)
    }

    /// The members, as soon as enough of them have responded to messages sent after `started`.
    async fn wait_for_responses(
        &self,
        started: Instant,
        planner: &Planner<'_>,
        deadline: Instant,
    ) -> Result<Vec<MemberStatus>, ChangeError> {
        // A live member responds to one of the next heartbeats. A dead one must not delay a change
        // that is allowed without it, nor use up the time for the final poll.
        let heartbeat_interval = self.inner.raft.context().timing.heartbeat_interval;
        let contact_timeout = heartbeat_interval
            .saturating_mul(CONTACT_HEARTBEATS)
            .min(deadline.saturating_duration_since(started) / 2);
        let contact_deadline = started + contact_timeout;
        let deadline = deadline.min(started + self.inner.leadership.dead_member_timeout());

        loop {
            let statuses = self.statuses_since(started)?;
            let plan = planner(&statuses)?;

            let now = Instant::now();
            let is_last_round = now + POLL_INTERVAL >= deadline;
            if is_last_round || is_final(&plan, &statuses, now >= contact_deadline) {
                return Ok(statuses);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The members, of which only those are alive that have acknowledged a message and reported
    /// their health since `started`. One that responded before may be dead or stopping by now.
    pub(super) fn statuses_since(
        &self,
        started: Instant,
    ) -> Result<Vec<MemberStatus>, ChangeError> {
        let status = self.inner.raft.status();
        // A leader that was removed continues for a moment, until another node takes over. It
        // must not decide about the members of a cluster that it has left.
        let is_member = status.member(self.inner.identity.node).is_some();
        if status.role != Role::Leader || !is_member {
            return Err(ChangeError::NotLeader);
        }

        let leadership = &self.inner.leadership;
        let mut statuses = leadership.member_statuses(&status, started.elapsed());
        for member in &mut statuses {
            let has_reported = member
                .health_age
                .is_some_and(|age| age <= started.elapsed());
            if member.is_alive() && !has_reported {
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

fn alive_followers(members: &[MemberStatus]) -> BTreeSet<RaftId> {
    members
        .iter()
        .filter(|member| member.is_alive() && !member.is_leader)
        .map(|member| member.node)
        .collect()
}

/// Lets only those followers count that have a report, and are not stopping according to it.
fn apply_final_poll(members: &mut [MemberStatus], reports: &BTreeMap<RaftId, NodeHealth>) {
    for member in members.iter_mut().filter(|member| !member.is_leader) {
        match reports.get(&member.node) {
            // The stored report no longer says so if the member has exited since.
            Some(health) if health.has(HealthProblem::Stopping) => {
                member.health.extend([HealthProblem::Stopping]);
            }
            None if member.is_alive() => member.liveness = Liveness::Suspect,
            Some(_) | None => {}
        }
    }
}

/// Whether waiting for more responses would not improve `plan`. `could_all_respond` says that each
/// live member has had the time for a response.
fn is_final(plan: &ChangePlan, members: &[MemberStatus], could_all_respond: bool) -> bool {
    let is_allowed = plan.is_allowed(Force::No);
    let is_uncertain = members
        .iter()
        .any(|member| member.liveness == Liveness::Suspect);
    if is_uncertain {
        return is_allowed && could_all_respond;
    }
    // An objection may still go away: a new leader hears from a member before it knows that the
    // member is up to date.
    is_allowed || could_all_respond
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_that_are_silent_or_stopping_in_the_final_poll_do_not_count() {
        let mut members = MemberStatus::parse_shorthand_list("n1* n2 n3 n4 n5!");
        let mut stopping = NodeHealth::default();
        stopping.extend([HealthProblem::Stopping]);
        let reports = BTreeMap::from([
            (RaftId::new(2), NodeHealth::default()),
            (RaftId::new(3), stopping),
        ]);

        apply_final_poll(&mut members, &reports);

        let plan = plan::plan_stop(None, &members).unwrap();
        assert_eq!(plan.before.healthy_voters, 2);
        assert!(members[4].is_dead());
    }
}
