//! Carries out membership changes with openraft.

use bitacora_types::Index;
use openraft::Precondition;
use openraft::errors::{ChangeMembershipError, ClientWriteError, PreconditionFailed};
use tokio::time::Instant;

use super::node::Raft;
use super::types::{ChangeMembers, StoredMembership};
use crate::status::Role;

/// Why a membership change has not completed.
#[derive(Debug)]
pub(crate) enum ChangeMembersError {
    /// An earlier change, or the first entry of this leader, is not committed yet. Nothing was
    /// proposed.
    InProgress,
    /// This node no longer leads. The first of two steps may have been taken.
    Deposed,
    /// The change was proposed, but it is not known whether it is committed.
    Unknown(String),
}

impl Raft {
    /// Changes the membership `from`. Waits at most until `deadline`, and returns the index of the
    /// last entry of the change.
    ///
    /// # Errors
    /// - [`ChangeMembersError::InProgress`] if the membership is no longer `from`, or an earlier
    ///   change is not committed.
    /// - [`ChangeMembersError::Deposed`] if this node does not lead.
    /// - [`ChangeMembersError::Unknown`] at the deadline, and for any other error of openraft.
    pub(crate) async fn change_members(
        &self,
        change: ChangeMembers,
        from: &StoredMembership,
        deadline: Instant,
    ) -> Result<Index, ChangeMembersError> {
        // openraft would refuse the change too, but log an error. Each restore can get here.
        let status = self.status();
        let has_committed_in_term = self.committed().is_some_and(|at| at.term == status.term);
        if status.role == Role::Leader && !has_committed_in_term {
            return Err(ChangeMembersError::InProgress);
        }

        let precondition = Precondition::LastMembershipLogId {
            last_membership_log_id: *from.log_id(),
        };
        let retain_removed_voters = false;
        let openraft = &self.inner.openraft;
        let changing = openraft.change_membership_if(change, retain_removed_voters, [precondition]);
        // A change that is dropped at the deadline may leave a joint membership. The leader
        // finishes it later.
        let error = match tokio::time::timeout_at(deadline, changing).await {
            Ok(Ok(response)) => return Ok(Index::new(response.log_id.index)),
            Ok(Err(error)) => error,
            Err(_elapsed) => {
                let why = "no majority responded in time".to_owned();
                return Err(ChangeMembersError::Unknown(why));
            }
        };

        Err(match error.api_error() {
            Some(ClientWriteError::ForwardToLeader(_)) => ChangeMembersError::Deposed,
            Some(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_)
                | ChangeMembershipError::UncommittedLeaderLog(_),
            )) => ChangeMembersError::InProgress,
            // This error comes from the first step: the second step expects the membership that the
            // first one made.
            Some(ClientWriteError::PreconditionFailed(
                PreconditionFailed::LastMembershipLogIdMismatch { expected, .. },
            )) if expected == from.log_id() => ChangeMembersError::InProgress,
            _ => ChangeMembersError::Unknown(error.to_string()),
        })
    }
}

/// Whether a change of the voters has taken the first of its two steps.
pub(crate) fn is_joint(membership: &StoredMembership) -> bool {
    membership.membership().get_joint_config().len() > 1
}
