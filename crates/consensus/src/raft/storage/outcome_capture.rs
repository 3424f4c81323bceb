//! Passes the outcome of a forwarded transaction from this node's state machine to the request that
//! has forwarded it. Such an outcome has snapshots of ranges, which the leader cannot send.
//!
//! The entry may be applied before the leader's response names its index. So the request registers
//! a random tag first, and the transaction carries it through the log.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bitacora_os::lock;
use bitacora_state::command::Outcome;

/// The registered tags, each with its outcome once that is known. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct OutcomeCaptures(Arc<Mutex<BTreeMap<u64, Option<Outcome>>>>);

impl OutcomeCaptures {
    pub(crate) fn register(&self, tag: u64) -> OutcomeCapture {
        lock(&self.0).insert(tag, None);
        OutcomeCapture {
            captures: self.clone(),
            tag,
        }
    }

    pub(super) fn record(&self, tag: u64, outcome: &Outcome) {
        if let Some(slot) = lock(&self.0).get_mut(&tag) {
            *slot = Some(outcome.clone());
        }
    }
}

/// The registration of a tag, until it is dropped.
pub struct OutcomeCapture {
    captures: OutcomeCaptures,
    tag: u64,
}

impl OutcomeCapture {
    /// The tag that the transaction must have.
    pub const fn tag(&self) -> u64 {
        self.tag
    }

    /// The outcome; `None` if this node has not applied the entry, or got it within a snapshot.
    pub fn take(self) -> Option<Outcome> {
        lock(&self.captures.0).get_mut(&self.tag)?.take()
    }
}

impl Drop for OutcomeCapture {
    fn drop(&mut self) {
        lock(&self.captures.0).remove(&self.tag);
    }
}
