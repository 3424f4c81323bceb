//! Whether this node's state can be trusted. `members::recovery::replicas` finds out.
//!
//! # Invariants
//! - A node that knows its state to be wrong is *fenced* until it restarts: it serves no data,
//!   proposes nothing, and treats snapshots as below. It still votes and stores entries,
//!   because its log is not affected.
//! - While hashes differ and no majority decides, the state is *disputed*. The node serves, but
//!   writes no snapshot, and sends only a confirmed one: a copy of its state would vote for it.

use std::sync::{Mutex, OnceLock};

use bitacora_os::lock;
use bitacora_state::Corruption;
use bitacora_types::Index;

/// What is wrong with this node's state.
#[derive(Default)]
pub struct Divergence {
    /// Why this node is fenced, if it is.
    fenced: OnceLock<String>,
    /// Why a fenced node does not rejoin, or else a difference that no majority decides.
    unresolved: Mutex<Option<String>>,
    /// The last index at which a majority had the same hash.
    confirmed: Mutex<Option<Index>>,
}

impl Divergence {
    /// Whether this node must not use its state.
    pub fn is_fenced(&self) -> bool {
        self.fenced.get().is_some()
    }

    /// Whether this node is fenced, or its state is disputed.
    pub fn is_suspect(&self) -> bool {
        self.is_fenced() || lock(&self.unresolved).is_some()
    }

    /// Whether a snapshot that ends at `upto` may be sent to another node.
    pub(crate) fn may_send_snapshot(&self, upto: Option<Index>) -> bool {
        !self.is_suspect() || upto <= *lock(&self.confirmed)
    }

    /// Records that a majority had this node's hash at `index`, which ends a dispute.
    pub(crate) fn confirm(&self, index: Index) {
        *lock(&self.confirmed) = Some(index);
        self.set_unresolved(None);
    }

    /// What an operator must know, without the names of keys; `None` if nothing is wrong.
    pub fn describe(&self) -> Option<String> {
        match (self.fenced.get().cloned(), lock(&self.unresolved).clone()) {
            (Some(fenced), Some(unresolved)) => Some(format!("{fenced}; {unresolved}")),
            (fenced, unresolved) => fenced.or(unresolved),
        }
    }

    /// Fences this node. Only the first reason is kept and logged.
    pub(crate) fn fence(&self, reason: &str, key: Option<&str>) {
        if self.fenced.set(reason.to_owned()).is_ok() {
            *lock(&self.unresolved) = None;
            tracing::error!(
                event = "state_diverged",
                key,
                "{reason}, so the node serves no data"
            );
        }
    }

    pub(crate) fn fence_for_corruption(&self, corruption: &Corruption) {
        let key = corruption.key.as_ref().map(|key| key.to_string_lossy());
        self.fence("the state in this node's memory is corrupt", key.as_deref());
    }

    /// Sets or clears the unresolved problem, and logs it if it is new.
    pub(crate) fn set_unresolved(&self, reason: Option<String>) {
        let mut unresolved = lock(&self.unresolved);
        if *unresolved != reason
            && let Some(reason) = &reason
        {
            tracing::warn!(event = "state_diverged", "{reason}; run bitacora doctor");
        }
        *unresolved = reason;
    }
}
