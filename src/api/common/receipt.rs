//! A receipt as JSON: which nodes have the write on disk, and how long each of them took.

use std::time::Duration;

use bitacora_api_types::{self as api, Ack, AckState, Effect, NodeRole, OperationResult};
use bitacora_state::command::Outcome;
use bitacora_state::command::txn::{TxnOpResult, TxnResult};
use bitacora_types::NodeName;

use super::fields::{self, item};
use crate::store::{Receipt, VoterAck};

impl From<&Receipt> for api::Receipt {
    fn from(receipt: &Receipt) -> Self {
        let effect = effect(&receipt.outcome);
        Self {
            index: receipt.position.index.get(),
            term: receipt.position.term.get(),
            acks: receipt.acks.iter().map(Ack::from).collect(),
            quorum: receipt.quorum,
            voters: receipt.acks.len(),
            value: match effect.results.as_deref() {
                Some([OperationResult::Add { value }]) => Some(*value),
                _ => None,
            },
            effect,
            trace_id: receipt.trace.map(|trace| trace.to_string()),
            duplicate: receipt.is_duplicate.then_some(true),
            lease: None,
        }
    }
}

/// What a write has done, as fields of its receipt.
pub(crate) fn effect(outcome: &Outcome) -> Effect {
    let none = Effect::default();
    match outcome {
        Outcome::Put { previous } => Effect {
            created: Some(previous.is_none()),
            ..none
        },
        Outcome::Deleted { previous } => Effect {
            deleted: Some(previous.is_some()),
            ..none
        },
        Outcome::Txn(done) => Effect {
            succeeded: Some(done.succeeded),
            results: Some(results(&done.results)),
            ..none
        },
        _ => none,
    }
}

/// An acknowledgement without times.
pub(crate) fn ack(name: &NodeName, is_leader: bool, is_durable: bool) -> Ack {
    Ack {
        node: name.to_string(),
        role: if is_leader {
            NodeRole::Leader
        } else {
            NodeRole::Follower
        },
        state: if is_durable {
            AckState::Durable
        } else {
            AckState::Pending
        },
        ..Ack::default()
    }
}

impl From<&VoterAck> for Ack {
    fn from(voter: &VoterAck) -> Self {
        let is_durable = voter.latency.is_some();
        Self {
            ms: voter.latency.map(rounded_ms),
            ..ack(&voter.name, voter.is_leader, is_durable)
        }
    }
}

/// Milliseconds with two decimals.
pub(crate) fn rounded_ms(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 100_000.0).round() / 100.0
}

/// What the operations of a transaction did.
fn results(results: &[TxnOpResult]) -> Vec<OperationResult> {
    results.iter().map(result).collect()
}

fn result(result: &TxnOpResult) -> OperationResult {
    match result {
        TxnOpResult::Put { created } => OperationResult::Put { created: *created },
        TxnOpResult::Added { value } => OperationResult::Add { value: *value },
        TxnOpResult::Deleted { count } => OperationResult::Delete {
            deleted: Some(*count),
        },
        TxnOpResult::Got(found) => OperationResult::Get {
            item: found
                .as_ref()
                .map(|(key, entry)| Box::new(item(key, entry))),
        },
        TxnOpResult::Listed { items, next } => OperationResult::List {
            items: items.iter().map(|(key, entry)| item(key, entry)).collect(),
            next_cursor: next.as_ref().map(fields::page_cursor),
        },
        TxnOpResult::Granted { lease } => OperationResult::Grant {
            lease: lease.to_string(),
        },
        TxnOpResult::Revoked { keys } => OperationResult::Delete { deleted: *keys },
        TxnOpResult::Txn(TxnResult {
            succeeded,
            results: inner,
        }) => OperationResult::Txn {
            succeeded: *succeeded,
            results: results(inner),
        },
        TxnOpResult::Compacted => OperationResult::Compact { compacted: true },
        // Only etcd's API scans.
        TxnOpResult::Evicted | TxnOpResult::Scanned(_) => {
            OperationResult::Evicted { evicted: true }
        }
    }
}
