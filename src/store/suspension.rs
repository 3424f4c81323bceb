//! Suspends a declared token while the credentials files of a majority of the voters lack its name.
//!
//! A majority decides, so that one node with an old file neither takes a token away nor brings it
//! back. A voter that has no file, or has not reported it, counts for neither.

use std::sync::Arc;

use bitacora_consensus::followers::DeclaredTokens;
use bitacora_state::StateView;
use bitacora_state::command::{Annotation, TokenChange, TokenOutcome};
use bitacora_types::{PrincipalName, TokenId};
use tokio::time::Instant;

use super::Store;
use super::tokens::PROPOSE_TIMEOUT;

/// The credentials files of the voters, as far as the leader knows them.
pub(super) struct VoterFiles {
    files: Vec<Arc<DeclaredTokens>>,
    voters: usize,
    quorum: usize,
}

impl VoterFiles {
    /// Whether a majority has no table with this name. The limits of a certificate always stay.
    pub(super) fn majority_lacks(&self, name: &PrincipalName) -> bool {
        let lacking = self
            .files
            .iter()
            .filter(|file| !file.0.contains_key(name.as_str()));
        !name.is_certificate() && lacking.count() >= self.quorum
    }

    /// Whether so many files have this very token that no majority can lack it. The name alone is not
    /// enough: it may have returned with a new token, for another program.
    fn have(&self, name: &PrincipalName, id: TokenId) -> bool {
        let declared = Some(&Some(id.get()));
        let having = self
            .files
            .iter()
            .filter(|file| file.0.get(name.as_str()) == declared);
        having.count() + self.quorum > self.voters
    }

    fn changes(&self, state: &StateView) -> Vec<(PrincipalName, TokenChange)> {
        let mut changes = Vec::new();
        for (id, token) in state.tokens().filter(|(id, _)| id.is_declared()) {
            let name = &token.name;
            if state.is_suspended(id) {
                if self.have(name, id) {
                    changes.push((name.clone(), TokenChange::Resume { id }));
                }
            } else if self.majority_lacks(name) {
                changes.push((name.clone(), TokenChange::Suspend { id }));
            }
        }
        changes
    }
}

impl Store {
    pub(super) fn voter_files(&self) -> VoterFiles {
        let status = self.status();
        VoterFiles {
            files: self.inner.consensus.poller.voter_declarations(&status),
            voters: status.voter_count(),
            quorum: status.quorum,
        }
    }

    /// Suspends and resumes tokens as the files of the voters say. Call this on the leader.
    pub(super) async fn update_suspensions(&self) {
        let files = self.voter_files();
        for (name, change) in self.with_state(|state| files.changes(state)) {
            let is_suspension = matches!(change, TokenChange::Suspend { .. });
            let deadline = Instant::now() + PROPOSE_TIMEOUT;
            let changed = self.change_token(change, None, Annotation::default(), deadline);
            let token = name.as_str();
            match changed.await {
                Ok((_, TokenOutcome::Applied)) if is_suspension => {
                    tracing::info!(
                        event = "token_suspended",
                        token,
                        "a token is no longer declared"
                    );
                }
                Ok((_, TokenOutcome::Applied)) => {
                    tracing::info!(event = "token_resumed", token, "a token is declared again");
                }
                Ok(_) => {}
                // The next round begins with newer reports.
                Err(_) => return,
            }
        }
    }
}
