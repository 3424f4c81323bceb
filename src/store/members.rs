//! Changes of the members and of the leader.

use std::time::Duration;

use bitacora_consensus::members::Cluster;
use bitacora_consensus::members::plan::Objection;
use bitacora_types::RaftId;
use tokio::time::Instant;

use super::{Role, Status, Store};
pub use bitacora_consensus::followers::{ClusterHealth, Liveness, MemberStatus};
pub use bitacora_consensus::leadership::transfer::TransferError;
pub use bitacora_consensus::members::change::ChangeError;
pub use bitacora_consensus::members::plan::{ChangePlan, Force, MembershipChange};

impl Store {
    /// This node's identity, and changes of the members.
    pub fn cluster(&self) -> &Cluster {
        &self.inner.consensus.cluster
    }

    /// Describes what a leadership transfer would do. Only the leader can do this.
    ///
    /// # Errors
    /// [`TransferError::NotLeader`] on any other node. Other obstacles are objections in the plan.
    pub fn plan_leadership_transfer(
        &self,
        to: Option<RaftId>,
    ) -> Result<ChangePlan, TransferError> {
        let status = self.status();
        let me = self.identity().node;
        let name = |node| {
            status
                .member(node)
                .map_or("an unknown node", |member| member.name.as_str())
        };

        let mut objections = Vec::new();
        let next = if to == Some(me) {
            Ok(me)
        } else {
            self.inner.consensus.leadership.successor(to)
        };
        let change = match next {
            Err(TransferError::NotLeader) => return Err(TransferError::NotLeader),
            Ok(next) if next == me => format!("{} still leads", name(me)),
            Ok(next) => format!("{} transfers leadership to {}", name(me), name(next)),
            Err(why) => {
                let to = to.map_or("another voter", name);
                objections.push(Objection {
                    reason: why.to_string(),
                    may_be_forced: false,
                });
                format!("{} transfers leadership to {to}", name(me))
            }
        };

        let member_statuses = self
            .inner
            .consensus
            .leadership
            .member_statuses(&status, self.leader_lease());
        let others = member_statuses
            .iter()
            .filter(|member| member.is_voter && !member.is_leader);
        let notes = others.map(describe_progress).collect();
        let health = ClusterHealth::from_members(&member_statuses);
        Ok(ChangePlan {
            change,
            before: health.clone(),
            after: health,
            objections,
            notes,
            ..ChangePlan::default()
        })
    }

    /// The members as this leader sees them; `None` if this node does not lead. A member counts as
    /// alive if it has acknowledged a message that was sent less than `recent` ago.
    pub fn member_statuses(&self, status: &Status, recent: Duration) -> Option<Vec<MemberStatus>> {
        (status.role == Role::Leader).then(|| {
            self.inner
                .consensus
                .leadership
                .member_statuses(status, recent)
        })
    }

    /// Transfers leadership to a member, or to the one that is best suited, and waits until it
    /// leads. Returns the new leader.
    ///
    /// # Errors
    /// After [`TransferError::Timeout`] leadership may still move; after other errors it does not.
    pub async fn transfer_leadership(
        &self,
        to: Option<RaftId>,
        deadline: Instant,
    ) -> Result<RaftId, TransferError> {
        self.inner.consensus.leadership.transfer(to, deadline).await
    }
}

/// Describes when a voter last responded to the leader, and how many entries it lacks.
fn describe_progress(member: &MemberStatus) -> String {
    let name = &member.name;
    let lag_entries = member.lag_entries;
    match member.since_last_contact {
        None => format!("{name} has not responded since this leader was elected"),
        Some(silence) => {
            let ms = silence.as_millis();
            let progress = format!("{name} responded {ms} ms ago and lacks {lag_entries} entries");
            match member.health.worst_problem() {
                Some(problem) => format!("{progress}; it {problem}"),
                None => progress,
            }
        }
    }
}
