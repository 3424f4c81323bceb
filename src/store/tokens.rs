//! Tokens: finds and changes them, and removes them when they expire.
//!
//! A token expires by an entry that the leader proposes. So it expires at one position in the log,
//! on all nodes and for all streams, and no clock decides what an entry does.
//!
//! # Invariants
//! - A wrong clock of a minority of the nodes expires no token early.

use std::sync::Arc;
use std::time::Duration;

use bitacora_consensus::error::ProposeError;
use bitacora_state::command::{
    Annotation, Command, Denied, Outcome, Principal, TokenChange, TokenExpiry, TokenOutcome,
};
use bitacora_state::{StateView, Token};
use bitacora_tasks::{OnError, StopToken, Tasks};
use bitacora_types::{Index, LeaseId, PrincipalName, TokenId, TokenName, whole_ms};
use tokio::time::Instant;

use super::{Role, Store, StoreError};

/// How often the leader checks for tokens that have expired.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time to wait until a change that the leader makes by itself is committed.
pub(super) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The default time for which a token stays valid after another one has replaced it.
pub const GRACE_DEFAULT: Duration = Duration::from_hours(24);
/// How long before a token expires the operator is warned. A token with a shorter TTL is meant to
/// expire. The alert `BitacoraTokenExpires` has the same limit.
const EXPIRY_WARNING: Duration = Duration::from_hours(7 * 24);

impl Store {
    /// A token, if it exists and is not suspended.
    pub fn token(&self, id: TokenId) -> Option<Arc<Token>> {
        self.inner
            .consensus
            .raft
            .with_state(|state| state.token(id).cloned())
    }

    /// Refuses a client that may not renew this lease.
    pub(super) fn check_lease_rights(
        state: &StateView,
        principal: Option<&Principal>,
        lease: LeaseId,
    ) -> Result<(), StoreError> {
        let Some(principal) = principal else {
            return Ok(());
        };
        let token = state
            .limiting_token(principal)
            .map_err(StoreError::PermissionDenied)?;
        match token {
            Some(token) if !state.may_use_lease(&token, lease) => {
                Err(StoreError::PermissionDenied(Denied::Lease(lease)))
            }
            _ => Ok(()),
        }
    }

    /// All tokens, in the order of their names.
    pub fn tokens(&self) -> Vec<Arc<Token>> {
        let all = |state: &StateView| state.tokens().map(|(_, token)| token.clone()).collect();
        self.inner.consensus.raft.with_state(all)
    }

    /// The tokens with this name, the oldest first.
    pub fn tokens_named(&self, name: &PrincipalName) -> Vec<Arc<Token>> {
        let mut tokens = self.tokens();
        tokens.retain(|token| token.name == *name);
        tokens
    }

    /// The newest token with this name.
    ///
    /// # Errors
    /// [`StoreError::NoSuchToken`] if no token has this name.
    pub fn newest_token(&self, name: &TokenName) -> Result<(TokenId, Arc<Token>), StoreError> {
        let find = |state: &StateView| {
            state
                .newest_token(name)
                .map(|(id, token)| (id, token.clone()))
        };
        self.with_state(find)
            .ok_or_else(|| StoreError::NoSuchToken(name.clone().into()))
    }

    /// Like [`Self::newest_token`], for a renewal or a rotation.
    ///
    /// # Errors
    /// [`StoreError::NoSuchToken`] if no token has this name, and [`StoreError::DeclaredToken`] if
    /// the newest one comes from the credentials file.
    pub fn issued_token(&self, name: &TokenName) -> Result<(TokenId, Arc<Token>), StoreError> {
        match self.newest_token(name)? {
            (id, _) if id.is_declared() => Err(StoreError::DeclaredToken(name.clone())),
            issued => Ok(issued),
        }
    }

    /// The tokens whose expiry deserves a warning now, the most urgent first.
    pub fn expiring_tokens(&self) -> Vec<Arc<Token>> {
        let limit_ms = self.wall_unix_ms().saturating_add(whole_ms(EXPIRY_WARNING));
        let mut tokens = self.tokens();
        tokens.retain(|token| is_long_lived(token) && token.expiry.unix_ms < limit_ms);
        tokens.sort_by_key(|token| token.expiry.unix_ms);
        tokens
    }

    /// The expiry of a token that lasts `ttl_ms` from now. Call this on the leader.
    pub fn token_expiry(&self, ttl_ms: u64) -> TokenExpiry {
        let now_ms = match self.quorum_wall_unix_ms() {
            // A moment after an election, the leader does not know the other clocks yet.
            0 => self.wall_unix_ms(),
            agreed_ms => agreed_ms,
        };
        TokenExpiry {
            ttl_ms,
            unix_ms: now_ms.saturating_add(ttl_ms),
        }
    }

    /// Changes or declares a token. Call this on the leader. Needs no admission permit: requests
    /// with this token may hold all of them.
    ///
    /// # Errors
    /// [`StoreError::PermissionDenied`] if the principal may not make the change.
    /// [`StoreError::NotLeader`] or [`StoreError::DiskFull`] if
    /// nothing was proposed, and [`StoreError::OutcomeUnknown`] if the result is not known by the
    /// deadline.
    pub async fn change_token(
        &self,
        change: TokenChange,
        principal: Option<Principal>,
        annotation: Annotation,
        deadline: Instant,
    ) -> Result<(Index, TokenOutcome), StoreError> {
        let proposal = self.build_proposal(principal, annotation, Command::Token(change));
        let proposed = self.inner.consensus.propose(&proposal, None);
        let committed = tokio::time::timeout_at(deadline, proposed).await;
        let committed = committed.unwrap_or_else(|_| Err(ProposeError::timeout()))?;
        match committed.outcome {
            Outcome::Token(outcome) => Ok((committed.position.index, outcome)),
            Outcome::Denied(reason) => Err(StoreError::PermissionDenied(reason)),
            other => Err(StoreError::Internal {
                reason: format!("unexpected outcome {other:?}"),
            }),
        }
    }

    /// Starts the task that removes expired tokens, and suspends declared ones, while this node leads.
    pub fn spawn_token_expiry_task(&self, tasks: &Tasks) {
        let expire = self.clone().run_token_expiry(tasks.stop_token());
        tasks.spawn("tokens", OnError::StopNode, expire);
    }

    /// Finishes its round before it stops, so that each removal is logged.
    async fn run_token_expiry(self, stop: StopToken) {
        while stop.sleep(POLL_INTERVAL).await {
            self.record_next_expiry();
            if self.status().role == Role::Leader {
                self.remove_expired_tokens().await;
                self.update_suspensions().await;
            }
        }
    }

    /// Sets the metric for the first expiry of a long-lived token, or 0 if there is none.
    fn record_next_expiry(&self) {
        let next = |state: &StateView| {
            let tokens = state.tokens().filter(|(_, token)| is_long_lived(token));
            tokens
                .map(|(_, token)| token.expiry.unix_ms)
                .min()
                .unwrap_or_default()
        };
        self.inner
            .metrics
            .machine
            .token_expires
            .set_unix_ms(self.with_state(next));
    }

    async fn remove_expired_tokens(&self) {
        let now_ms = self.quorum_wall_unix_ms();
        let has_expired = |(_, token): &(TokenId, &Arc<Token>)| token.expiry.unix_ms <= now_ms;
        let find = |state: &StateView| {
            state
                .tokens()
                .filter(has_expired)
                .map(|(id, token)| (id, token.clone()))
                .collect()
        };
        let expired: Vec<(TokenId, Arc<Token>)> = self.with_state(find);
        for (id, token) in expired {
            let change = TokenChange::Expire {
                id,
                expires_unix_ms: token.expiry.unix_ms,
            };
            let deadline = Instant::now() + PROPOSE_TIMEOUT;
            let removed = self
                .change_token(change, None, Annotation::default(), deadline)
                .await;
            // After an error, the next poll proposes the same again.
            if matches!(removed, Ok((_, TokenOutcome::Applied))) {
                tracing::info!(
                    event = "token_expired",
                    token = token.name.as_str(),
                    "a token has expired"
                );
            }
        }
    }

    /// The time that the clocks of a majority of the voters have reached, in milliseconds since
    /// 1970. Only a leader knows the other clocks; another node has only its own.
    fn quorum_wall_unix_ms(&self) -> u64 {
        let status = self.status();
        if status.role != Role::Leader {
            return self.wall_unix_ms();
        }
        // A clock that is not known counts as 0.
        let mut clocks = self.inner.consensus.poller.voter_clocks(&status);
        clocks.sort_unstable_by(|one, other| other.cmp(one));
        clocks
            .get(status.quorum.saturating_sub(1))
            .copied()
            .unwrap_or_default()
    }
}

fn is_long_lived(token: &Token) -> bool {
    token.expiry.ttl_ms > whole_ms(EXPIRY_WARNING)
}
