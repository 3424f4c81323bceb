//! Tokens: finds them, creates and revokes them, and removes them when they expire.
//!
//! A token expires by an entry that the leader proposes. So it expires at one position in the log,
//! on all nodes and for all streams, and no clock decides what an entry does.
//!
//! # Invariants
//! - ET1 A wrong clock of a minority of the nodes expires no token early.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bitacora_consensus::error::ProposeError;
use bitacora_state::command::{
    Command, Denied, Outcome, Principal, TokenChange, TokenRemovalReason,
};
use bitacora_state::{StateView, Token};
use bitacora_tasks::{OnError, Tasks};
use bitacora_types::{Index, LeaseId, TokenId, TokenName, whole_ms};
use tokio::time::Instant;

use super::{Member, Role, Store, StoreError};

/// How often the leader checks for tokens that have expired.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time to wait until the removal of a token is committed.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

impl Store {
    /// A token, if it exists.
    pub fn token(&self, id: TokenId) -> Option<Arc<Token>> {
        self.inner.consensus.raft.with_state(|state| state.token(id).cloned())
    }

    /// Refuses a client that may not renew this lease.
    pub(super) fn check_lease_rights(
        state: &StateView,
        principal: Option<&Principal>,
        lease: LeaseId,
    ) -> Result<(), StoreError> {
        let is_restricted =
            |it: &&Principal| ![TokenId::ADMIN, TokenId::CERTIFICATE].contains(&it.token);
        let Some(principal) = principal.filter(is_restricted) else {
            return Ok(());
        };
        match state.token(principal.token) {
            Some(token) if state.may_use_lease(token, lease) => Ok(()),
            Some(_) => Err(StoreError::NotAllowed(Denied::Lease(lease))),
            None => Err(StoreError::NotAllowed(Denied::ExpiredOrRevoked)),
        }
    }

    /// All tokens, in the order of their names.
    pub fn tokens(&self) -> Vec<Arc<Token>> {
        let all = |state: &StateView| state.tokens().map(|(_, token)| token.clone()).collect();
        self.inner.consensus.raft.with_state(all)
    }

    /// Revokes the token with this name. Call this on the leader.
    ///
    /// # Errors
    /// [`StoreError::NoSuchToken`], and those of a write.
    pub async fn revoke_token(
        &self,
        name: &TokenName,
        principal: Option<Principal>,
        deadline: Instant,
    ) -> Result<Index, StoreError> {
        let find = |state: &StateView| {
            state.tokens().find(|(_, token)| token.name == *name).map(|(id, _)| id)
        };
        let id = self.inner.consensus.raft.with_state(find);
        let id = id.ok_or_else(|| StoreError::NoSuchToken(name.clone()))?;
        self.remove_token(id, TokenRemovalReason::Revoked, principal, deadline).await
    }

    /// Needs no admission permit: requests with this token may hold all of them.
    async fn remove_token(
        &self,
        id: TokenId,
        reason: TokenRemovalReason,
        principal: Option<Principal>,
        deadline: Instant,
    ) -> Result<Index, StoreError> {
        let proposal =
            self.build_proposal(principal, Command::Token(TokenChange::Remove { id, reason }));
        let proposed = self.inner.consensus.propose(&proposal, None);
        let committed = tokio::time::timeout_at(deadline, proposed).await;
        let committed = committed.unwrap_or_else(|_| Err(ProposeError::timeout()))?;
        match committed.outcome {
            Outcome::Denied(reason) => Err(StoreError::NotAllowed(reason)),
            _ => Ok(committed.position.index),
        }
    }

    /// Starts the task that removes expired tokens while this node leads.
    pub fn spawn_token_expiry_task(&self, tasks: &Tasks) {
        let (store, stop) = (self.clone(), tasks.stop_token());
        let watch = async move {
            while stop.sleep(POLL_INTERVAL).await {
                if store.status().role == Role::Leader {
                    store.remove_expired_tokens().await;
                }
            }
            Ok::<(), Infallible>(())
        };
        tasks.spawn("tokens", OnError::StopNode, watch);
    }

    async fn remove_expired_tokens(&self) {
        let now_ms = self.quorum_wall_unix_ms();
        let has_expired = |(_, token): &(TokenId, &Arc<Token>)| token.expires_unix_ms <= now_ms;
        let find = |state: &StateView| {
            state.tokens().filter(has_expired).map(|(id, token)| (id, token.name.clone())).collect()
        };
        let expired: Vec<(TokenId, TokenName)> = self.inner.consensus.raft.with_state(find);
        for (id, name) in expired {
            let deadline = Instant::now() + PROPOSE_TIMEOUT;
            // After an error, the next poll proposes the same again.
            if self.remove_token(id, TokenRemovalReason::Expired, None, deadline).await.is_ok() {
                tracing::info!(
                    event = "token_expired",
                    token = name.as_str(),
                    "a token has expired"
                );
            }
        }
    }

    /// The time that the clocks of a majority of the voters have reached, in milliseconds since
    /// 1970 (ET1). Only a leader knows the other clocks; another node has only its own.
    pub fn quorum_wall_unix_ms(&self) -> u64 {
        let (status, me) = (self.status(), self.identity().node);
        if status.role != Role::Leader {
            return self.wall_unix_ms();
        }
        let now_ms = whole_ms(self.monotonic_now());
        let followers = self.inner.consensus.raft.followers();
        // A clock that is not known has reached nothing.
        let reported = |voter| {
            followers.clock_origin_unix_ms(voter).map_or(0, |clock| clock.saturating_add(now_ms))
        };
        let clock = |voter: &Arc<Member>| {
            if voter.node == me { self.wall_unix_ms() } else { reported(voter.node) }
        };
        let voters = status.members.iter().filter(|member| member.is_voter);
        let mut reached: Vec<u64> = voters.map(clock).collect();
        reached.sort_unstable_by(|one, other| other.cmp(one));
        reached.get(status.quorum.saturating_sub(1)).copied().unwrap_or_default()
    }
}
