//! [`State`], which applies committed entries. Keeps invariants S1 and S2, listed in `lib.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bitacora_types::{Index, IndexEntry, Key, LeaseId, Position, Term, Value};

use crate::changes::{ChangeHistory, ChangeSource};
use crate::command::txn::{Txn, TxnKind, TxnOp};
use crate::command::{Command, Expiry, Format, Outcome, Precondition, Proposal, command_hash};
use crate::entry::EntryContent;
use crate::kv::{StateView, insert_ascending};
use crate::leases::Lease;
use crate::owner::Owner;
use crate::record::{Action, RecordHeader};
use crate::tables::{Frontier, ReadError, Tables};
use crate::txn::{self, TxnAbort};

/// Evicting this many changes takes a few milliseconds.
const EVICTION_STEP_MAX: usize = 8192;

/// The state after all entries up to `applied`.
#[derive(Debug, Clone, Default)]
pub struct State {
    pub(crate) current: StateView,
}

impl State {
    /// The state before the first entry.
    pub fn new() -> Self {
        Self::default()
    }

    /// The state of another store at `revision`, without a history. `entries` must be in ascending
    /// order, not newer than `revision`, and have only leases from `ttls_ms`. They come from a
    /// [`crate::ValueSink`].
    pub fn import(
        revision: Index,
        entries: Vec<(Key, IndexEntry)>,
        ttls_ms: &BTreeMap<LeaseId, u64>,
    ) -> Self {
        let mut state = Self::new();
        let view = &mut state.current;
        view.values.first_id = entries.iter().filter_map(|(_, it)| it.reference()).count() as u64;
        insert_ascending(view, entries.into_iter());
        view.advance_applied(Position {
            term: Term::new(1),
            index: revision,
        });
        view.compacted_index = revision;
        let index = revision.next();
        view.changes = ChangeHistory::new(
            Frontier {
                index,
                ..Frontier::default()
            },
            index,
        );
        // The index of a grant is unknown. A lock ignores keys that are older than their lease.
        let source = ChangeSource {
            index: Index::default(),
            wall_unix_ms: 0,
            owner: Owner::default(),
        };
        for (id, ttl_ms) in ttls_ms {
            state.current.leases.grant(*id, Lease::new(source, *ttl_ms));
        }
        state
    }

    /// Applies one committed entry, and adds its record to the history. See S1 and S2. The state
    /// keeps the buffers of the values.
    pub fn apply(
        &mut self,
        at: Position,
        entry: impl Into<EntryContent>,
    ) -> Result<Outcome, ReadError> {
        let is_new = self
            .current
            .applied()
            .is_none_or(|applied| applied.index < at.index);
        debug_assert!(is_new, "S1: the entry at {at:?} was already applied");
        if !is_new {
            return Ok(Outcome::Noop);
        }
        let before = self.current.applied.replace(at);
        match entry.into() {
            EntryContent::Proposal(proposal) => self
                .apply_proposal(at, &proposal)
                .inspect_err(|_| self.current.applied = before),
            EntryContent::Event {
                wall_unix_ms,
                action,
                format,
            } => {
                self.current.upgrade_format(format);
                let header = RecordHeader::of_cluster(at, wall_unix_ms, action);
                self.current
                    .changes
                    .finish_entry(None, |_| (header, BTreeSet::new()));
                Ok(Outcome::Noop)
            }
        }
    }

    fn apply_proposal(&mut self, at: Position, proposal: &Proposal) -> Result<Outcome, ReadError> {
        let header = RecordHeader::of_proposal(&self.current, at, proposal);
        self.current.changes.entry_header = Arc::new(header);
        let Proposal {
            wall_unix_ms,
            ref principal,
            ref command,
            ..
        } = *proposal;
        let source = ChangeSource {
            index: at.index,
            wall_unix_ms,
            owner: principal.as_ref().into(),
        };
        let denied = principal
            .as_ref()
            .and_then(|it| self.current.denial_reason(it, command));
        let outcome = match denied {
            Some(denied) => Outcome::Denied(denied),
            None => self.execute(source, command)?,
        };
        let changes = &mut self.current.changes;
        let message = proposal.annotation.message.clone();
        changes.finish_entry(message, |it| {
            (it.with_outcome(command, &outcome), command.written_keys())
        });
        Ok(outcome)
    }

    /// Like [`Self::apply`], for a thread that may wait for the disk.
    pub fn apply_blocking(
        &mut self,
        at: Position,
        entry: impl Into<EntryContent>,
    ) -> Result<Outcome, ReadError> {
        self.current.values.may_block = true;
        let outcome = self.apply(at, entry);
        self.current.values.may_block = false;
        outcome
    }

    /// Makes this the first state of a new cluster, and adds the record of its restore at the entry
    /// `at`. That is its revision, and etcd's API hides the earlier ones.
    pub fn start_new_cluster(&mut self, at: Position, wall_unix_ms: u64) {
        let state = &mut self.current;
        let lost = state.next_index()..at.index;
        debug_assert!(
            lost.start <= lost.end,
            "S1: the entry at {at:?} was already applied"
        );
        let action = Action::Restore {
            last: lost.start.previous().unwrap_or_default(),
        };
        state.lost = state.lost.iter().cloned().chain([lost]).collect();
        state.advance_applied(at);
        state.upgrade_format(Format::NEWEST);
        state.compacted_index = at.index;
        let header = RecordHeader::of_cluster(at, wall_unix_ms, action);
        state
            .changes
            .finish_entry(None, |_| (header, BTreeSet::new()));
        state.changes.changes_end = at.index.next();
    }

    /// Removes all tokens, before this becomes the state of a new cluster. Revoked ones stay
    /// revoked, and certificates keep their declared rights.
    pub fn drop_tokens(&mut self) {
        self.current.tokens.drop_all();
    }

    /// Changes the value of a key but not its digest, as faulty memory does.
    #[cfg(any(test, feature = "test-util"))]
    pub fn corrupt_value(&mut self, key: &Key, value: Value) {
        if let Some(entry) = self.current.map.get_mut(key) {
            let digest = entry.digest();
            *entry = IndexEntry::inline(value, entry.metadata());
            entry.set_digest(digest);
        }
    }

    /// Reads from these tables from now on, and frees what they have, except for `recent_max_bytes`
    /// of changes. Ignores the tables of a later state. Call it regularly: it frees changes in steps.
    pub fn attach(&mut self, tables: Arc<dyn Tables>, recent_max_bytes: u64) {
        let state = &mut self.current;
        let end = tables.frontier();
        if end > state.frontier() {
            return;
        }
        state.values.attach(tables);
        state.changes.set_flushed(end.sequence);
        state.changes.max_bytes = recent_max_bytes;
        state.changes.evict(EVICTION_STEP_MAX);
    }

    /// Empties a damaged value. Only for a backup of what is left, because no replica does this.
    pub fn clear_damaged_value(&mut self, key: &Key) {
        self.current.clear_value(key);
    }

    /// Removes a key whose value is damaged, for such a backup.
    pub fn remove_damaged_key(&mut self, key: &Key) {
        let index = self.current.revision();
        self.current.remove(
            ChangeSource {
                index,
                wall_unix_ms: 0,
                owner: Owner::default(),
            },
            key,
        );
    }

    /// Returns a view that later entries do not change (S7). O(1).
    pub fn view(&self) -> StateView {
        self.current.clone()
    }

    /// The current state, without a copy.
    pub fn current(&self) -> &StateView {
        &self.current
    }

    fn execute(&mut self, source: ChangeSource, command: &Command) -> Result<Outcome, ReadError> {
        Ok(match command {
            Command::Put {
                key,
                value,
                precondition,
                expiry,
            } => match self.check_precondition(key, *precondition) {
                Err(rejected) => rejected,
                Ok(()) => self.put(source, (key, value.clone()), *expiry),
            },
            Command::Delete { key, precondition } => {
                match self.check_precondition(key, *precondition) {
                    Err(rejected) => rejected,
                    Ok(()) => Outcome::Deleted {
                        previous: self.current.remove(source, key),
                    },
                }
            }
            Command::Txn(txn) => self.execute_txn(source, txn)?,
            Command::Idempotent { id, command } => {
                let hash = command_hash(command);
                if let Some(repeated) =
                    self.current
                        .writes
                        .duplicate_outcome(source.owner, id, hash)
                {
                    return Ok(repeated);
                }
                let outcome = self.execute(source, command)?;
                self.current.record_write(source, id, hash, &outcome);
                outcome
            }
            Command::Cancel { id } => {
                let known = self
                    .current
                    .find_write(source.owner, id)
                    .map(|known| (known.position, known.outcome()));
                match known {
                    Some((position, outcome)) if outcome != Outcome::Cancelled => {
                        Outcome::Duplicate {
                            position,
                            outcome: Box::new(outcome),
                        }
                    }
                    _ => {
                        self.current.record_write(
                            source,
                            id,
                            command_hash(command),
                            &Outcome::Cancelled,
                        );
                        Outcome::Cancelled
                    }
                }
            }
            Command::Upgrade { format } => {
                self.current.upgrade_format(*format);
                Outcome::Noop
            }
            Command::Token(change) => {
                // A snapshot in an older format would lose the tombstones.
                self.current.upgrade_format(command.format());
                Outcome::Token(self.current.tokens.apply(source.index, change.clone()))
            }
            Command::Discard(cutoff) => {
                let discarded = &mut self.current.discarded;
                // The record of this entry stays, and says who has discarded the others.
                discarded.index = discarded.index.max(cutoff.index.min(source.index));
                discarded.unix_ms = discarded
                    .unix_ms
                    .max(cutoff.unix_ms.min(source.wall_unix_ms));
                self.current.writes.evict_results_before(discarded.index);
                Outcome::Applied
            }
            Command::Retention(retention) => {
                self.current.upgrade_format(command.format());
                self.current.apply_retention(source.index, *retention);
                Outcome::Applied
            }
        })
    }

    fn put(
        &mut self,
        source: ChangeSource,
        (key, value): (&Key, Value),
        expiry: Expiry,
    ) -> Outcome {
        match self.current.leases.lease_for_put(source, key, expiry) {
            Ok(lease) => Outcome::Put {
                previous: self.current.set(source, key, value, lease),
            },
            Err(error) => Outcome::TxnFailed(error),
        }
    }

    fn execute_txn(&mut self, source: ChangeSource, txn: &Txn) -> Result<Outcome, ReadError> {
        let before = self.current.clone();
        match txn::execute(&mut self.current, &before, source, txn) {
            Ok(result) if matches!(txn.kind, TxnKind::General | TxnKind::Tagged(_)) => {
                Ok(Outcome::Txn(result))
            }
            Ok(result) if matches!(txn.kind, TxnKind::Undo(_)) && result.results.is_empty() => {
                Ok(Outcome::Rejected {
                    operation: 0,
                    actual: None,
                })
            }
            Ok(result) if result.succeeded => Ok(Outcome::Applied),
            Ok(_) => self.rejection(txn).inspect_err(|_| self.current = before),
            Err(error) => {
                self.current = before;
                match error {
                    TxnAbort::Failed(error) => Ok(Outcome::TxnFailed(error)),
                    TxnAbort::Unreadable(error) => Err(error),
                }
            }
        }
    }

    /// Names the first operation of a batch whose precondition does not hold.
    fn rejection(&self, batch: &Txn) -> Result<Outcome, ReadError> {
        let reject = |(operation, op): (u32, &TxnOp)| {
            let key = match op {
                TxnOp::Put { key, .. } => key.clone(),
                TxnOp::Delete { keys } => Key::new(keys.single_key()?).ok()?,
                _ => return None,
            };
            let conditions = batch.conditions.iter().filter(|it| it.keys.contains(&key));
            let check = Txn {
                conditions: conditions.cloned().collect(),
                ..Txn::default()
            };
            let actual = self
                .current
                .get(&key)
                .map(|entry| entry.metadata().modify_index);
            match self.current.dry_run_txn(&check) {
                Ok(it) => (!it.succeeded).then_some(Ok(Outcome::Rejected { operation, actual })),
                Err(TxnAbort::Failed(_)) => None,
                Err(TxnAbort::Unreadable(error)) => Some(Err(error)),
            }
        };
        (0..)
            .zip(&batch.then)
            .find_map(reject)
            .unwrap_or(Ok(Outcome::Rejected {
                operation: 0,
                actual: None,
            }))
    }

    /// Checks the precondition of an operation. Most writes have none, and then the key is not
    /// looked up.
    fn check_precondition(&self, key: &Key, precondition: Precondition) -> Result<(), Outcome> {
        let actual = || {
            self.current
                .get(key)
                .map(|entry| entry.metadata().modify_index)
        };
        let holds = match precondition {
            Precondition::None => true,
            Precondition::Absent => actual().is_none(),
            Precondition::Present => actual().is_some(),
            Precondition::ModifiedAt(index) => actual() == Some(index),
        };
        if holds {
            Ok(())
        } else {
            Err(Outcome::Rejected {
                operation: 0,
                actual: actual(),
            })
        }
    }
}
