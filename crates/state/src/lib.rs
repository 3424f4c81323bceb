//! The deterministic state machine: it applies committed commands and returns their outcomes, which
//! are the same on every node.
//!
//! `consensus` applies entries and builds snapshots; `store` reads through [`StateView`]. The effect
//! of an entry depends only on the entries before it. There is no clock, I/O or randomness here.
//!
//! # Invariants
//! - S1 Entries are applied one by one in the order of their indexes. Applying an entry
//!   again changes nothing; a debug build panics. `consensus` checks that no entry is
//!   skipped, because only it knows where the log begins.
//! - S2 [`State::apply`] returns an outcome for every command, even if a precondition fails. Every
//!   new entry advances `applied`.
//! - S3 The same history gives the same state: equal outcomes and equal [`StateHash`]. Snapshots
//!   have equal bytes if they also have the same recent changes.
//! - S4 The hash is updated with each change and equals a hash computed from all entries.
//! - Every key has `create_index <= modify_index <= applied` and `version >= 1`.
//! - S7 A view never changes: it is the state at its `applied` position.

mod changes;
pub mod command;
mod kv;
mod leases;
mod past;
pub mod snapshot;
mod tokens;
mod txn;
mod writes;

pub use self::changes::{KeyChange, UNSORTED_MAX};
pub use self::kv::{StateHash, StateView};
pub use self::leases::Lease;
pub use self::past::Forgotten;
pub use self::tokens::{TOKENS_MAX, Token};
pub use self::writes::{KnownWrite, WRITES_MAX};

use bitacora_types::{Key, Position, Value};

use self::kv::Source;
use self::tokens::Tokens;
use crate::command::txn::{Txn, TxnError, TxnKind};
use crate::command::{Command, Expiry, Outcome, Precondition, Proposal, command_hash};

/// The state after all entries up to `applied`.
#[derive(Debug, Clone, Default)]
pub struct State {
    now: StateView,
}

impl State {
    /// The state before the first entry.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies one committed entry. `entry` is `None` if the entry has no command. See S1 and S2.
    /// The state keeps the buffers of the values.
    pub fn apply(&mut self, at: Position, entry: Option<Proposal>) -> Outcome {
        let is_new = self.now.applied().is_none_or(|applied| applied.index < at.index);
        debug_assert!(is_new, "S1: the entry at {at:?} was already applied");
        if !is_new {
            return Outcome::Nothing;
        }
        self.now.advance(at);
        let Some(proposal) = entry else { return Outcome::Nothing };
        let Proposal { wall_unix_ms, by, command, .. } = proposal;
        if let Some(denied) = by.and_then(|by| self.now.denied(by.token, &command)) {
            return Outcome::Denied(denied);
        }
        let outcome = self.run(Source { index: at.index, wall_unix_ms }, command);
        self.now.changes.settle(self.now.compacted);
        outcome
    }

    /// Removes all tokens. They belong to the cluster that has created them.
    pub fn forget_tokens(&mut self) {
        self.now.tokens = Tokens::default();
    }

    /// Limits the memory for recent changes, in bytes. There is no limit before the first call.
    pub fn limit_changes(&mut self, max_bytes: u64) {
        self.now.changes.limit(max_bytes);
    }

    /// Returns a view that later entries do not change (S7). O(1).
    pub fn view(&self) -> StateView {
        self.now.clone()
    }

    /// The current state, without a copy.
    pub fn current(&self) -> &StateView {
        &self.now
    }

    fn run(&mut self, by: Source, command: Command) -> Outcome {
        match command {
            Command::Put { key, value, precondition, ends } => {
                match self.check(0, &key, precondition) {
                    Err(rejected) => rejected,
                    Ok(()) => self.put(by, (&key, value), ends),
                }
            }
            Command::Delete { key, precondition } => match self.check(0, &key, precondition) {
                Err(rejected) => rejected,
                Ok(()) => Outcome::Deleted { previous: self.now.remove(by, &key) },
            },
            Command::Txn(txn) => self.run_txn(by, &txn),
            Command::Once { id, command } => {
                let hash = command_hash(&command);
                if let Some(repeated) = self.now.writes.repeated(&id, hash) {
                    return repeated;
                }
                let outcome = self.run(by, *command);
                self.now.remember(&id, hash, &outcome);
                outcome
            }
            Command::Cancel { ref id } => {
                let known = self.now.write(id).map(|known| (known.position, known.outcome()));
                match known {
                    Some((position, outcome)) if outcome != Outcome::Cancelled => {
                        Outcome::Repeated { position, outcome: Box::new(outcome) }
                    }
                    _ => {
                        self.now.remember(id, command_hash(&command), &Outcome::Cancelled);
                        Outcome::Cancelled
                    }
                }
            }
            Command::Upgrade { format } => {
                self.now.upgrade(format);
                Outcome::Nothing
            }
            Command::Token(change) => Outcome::Token(self.now.tokens.change(by.index, change)),
        }
    }

    fn put(&mut self, by: Source, (key, value): (&Key, Value), ends: Expiry) -> Outcome {
        let lease = match ends {
            Expiry::Never => None,
            Expiry::With(lease) => match self.now.leases.takes(lease, key) {
                Err(undone) => return Outcome::TxnFailed(undone),
                Ok(()) => Some(lease),
            },
            Expiry::After { ttl_ms } => {
                let Some(own) = self.now.leases.free_id(by.index) else {
                    return Outcome::TxnFailed(TxnError::NoLeaseFree);
                };
                let lease = Lease { ttl_ms, granted: by.index, is_of_key: true, keys: 0 };
                self.now.leases.grant(own, lease);
                Some(own)
            }
        };
        Outcome::Put { previous: self.now.set(by, key, value, lease) }
    }

    fn run_txn(&mut self, by: Source, txn: &Txn) -> Outcome {
        let before = self.now.clone();
        match txn::run(&mut self.now, &before, by, txn) {
            Ok(done) if txn.kind == TxnKind::General => Outcome::Txn(done),
            Ok(done) if done.succeeded => Outcome::Applied,
            Ok(_) => self.rejection(txn),
            Err(undone) => {
                self.now = before;
                Outcome::TxnFailed(undone)
            }
        }
    }

    /// Names the first operation of a batch whose precondition does not hold.
    fn rejection(&self, batch: &Txn) -> Outcome {
        (0..)
            .zip(batch.batch_operations())
            .find_map(|(number, it)| self.check(number, &it.key, it.precondition).err())
            .unwrap_or(Outcome::Rejected { operation: 0, actual: None })
    }

    /// Checks the precondition of an operation. Most writes have none, and then the key is not
    /// looked up.
    fn check(&self, operation: u32, key: &Key, precondition: Precondition) -> Result<(), Outcome> {
        let actual = || self.now.get(key).map(|entry| entry.numbers().modify_index);
        let holds = match precondition {
            Precondition::None => true,
            Precondition::Absent => actual().is_none(),
            Precondition::Present => actual().is_some(),
            Precondition::ModifiedAt(index) => actual() == Some(index),
        };
        if holds { Ok(()) } else { Err(Outcome::Rejected { operation, actual: actual() }) }
    }
}

#[cfg(test)]
mod tests;
