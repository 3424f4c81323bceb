//! Changes of the members and of the leader.

use std::time::Duration;

use bitacora_consensus::members::Cluster;
use bitacora_consensus::members::plan::Objection;
use bitacora_types::RaftId;
use tokio::time::Instant;

use super::{Role, Status, Store};
pub use bitacora_consensus::followers::{ClusterHealth, Liveness, MemberStatus};
pub use bitacora_consensus::leadership::hand_over::HandOverError;
pub use bitacora_consensus::members::change::ChangeError;
pub use bitacora_consensus::members::invite::InviteError;
pub use bitacora_consensus::members::plan::{Change, Plan};

impl Store {
    /// This node's identity, and changes of the members.
    pub fn cluster(&self) -> &Cluster {
        &self.inner.consensus.cluster
    }

    /// Describes what a leadership transfer would do. Only the leader can do this.
    ///
    /// # Errors
    /// [`HandOverError::NotLeader`].
    pub fn plan_hand_over(&self, to: Option<RaftId>) -> Result<Plan, HandOverError> {
        let status = self.status();
        let me = self.identity().node;
        let name =
            |node| status.member(node).map_or("an unknown node", |member| member.name.as_str());
        let mut objections = Vec::new();
        let next =
            if to == Some(me) { Ok(me) } else { self.inner.consensus.leadership.successor(to) };
        let change = match (next, to) {
            (Err(HandOverError::NotLeader), _) => return Err(HandOverError::NotLeader),
            (Ok(next), _) if next == me => format!("{} still leads", name(me)),
            (Ok(next), _) => format!("{} transfers leadership to {}", name(me), name(next)),
            (Err(why), to) => {
                let to = to.map_or("another voter", name);
                objections.push(Objection { why: why.to_string(), may_be_forced: false });
                format!("{} transfers leadership to {to}", name(me))
            }
        };
        let seen = self.inner.consensus.leadership.seen(&status, self.leader_lease());
        let others = seen.iter().filter(|one| one.is_voter && !one.is_leader);
        let notes = others.map(fitness).collect();
        let shape = ClusterHealth::of(&seen);
        let (before, after) = (shape.clone(), shape);
        Ok(Plan { change, before, after, objections, notes, ..Plan::default() })
    }

    /// The members as this leader sees them; `None` if this node does not lead. A member counts as
    /// alive if it has acknowledged a message that was sent less than `recent` ago.
    pub fn seen(&self, status: &Status, recent: Duration) -> Option<Vec<MemberStatus>> {
        (status.role == Role::Leader).then(|| self.inner.consensus.leadership.seen(status, recent))
    }

    /// Transfers leadership to a member, or to the one that is best suited, and waits until it leads.
    /// Returns the new leader.
    ///
    /// # Errors
    /// After [`HandOverError::Late`] leadership may still move; after other errors it does not.
    pub async fn hand_over(
        &self,
        to: Option<RaftId>,
        deadline: Instant,
    ) -> Result<RaftId, HandOverError> {
        self.inner.consensus.leadership.hand_over(to, deadline).await
    }
}

/// Describes when a voter last responded to the leader, and how many entries it lacks.
fn fitness(MemberStatus { name, silence, lag_entries, .. }: &MemberStatus) -> String {
    match silence {
        None => format!("{name} has not responded since this leader was elected"),
        Some(silence) => {
            let ms = silence.as_millis();
            format!("{name} responded {ms} ms ago and lacks {lag_entries} entries")
        }
    }
}
