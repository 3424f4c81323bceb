//! [`State`], which applies committed entries. Keeps invariants S1 and S2, listed in `lib.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bitacora_types::{
    Index, IndexEntry, Key, LeaseId, Position, Removals, Term, Timeline, TimelineId,
    TimelineOrigin, WriteId,
};

use crate::changes::{ChangeHistory, ChangeSource};
use crate::command::txn::{Txn, TxnKind, TxnOp, TxnResult};
use crate::command::{
    Command, Expiry, Format, Outcome, Precondition, Proposal, PutValue, Timing, command_hash,
};
use crate::entry::EntryContent;
use crate::kv::{StateView, insert_ascending};
use crate::leases::Lease;
use crate::owner::Owner;
use crate::recent_lives::RecentLives;
use crate::record::{Action, RecordHeader};
use crate::tables::{Frontier, ReadError, Tables};
use crate::txn::{self, TxnAbort};

/// [`State::attach`] evicts at most this many changes, which takes a few milliseconds.
const EVICTION_STEP_MAX: usize = 8192;

/// The outcome of a transaction whose rejection cannot be attributed to one of its keys.
const REJECTED_WITHOUT_KEY: Outcome = Outcome::Rejected {
    operation: 0,
    actual: None,
};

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
        let mut view = StateView::default();
        let large_values = entries.iter().filter_map(|(_, entry)| entry.reference());
        // The sink has stored the large values already, so the unflushed ones begin after them.
        view.values.first_id = large_values.count() as u64;
        insert_ascending(&mut view, entries.into_iter());
        view.advance_applied(Position {
            term: Term::new(1),
            index: revision,
        });
        view.compacted_index = revision;

        let frontier = Frontier {
            index: revision.next(),
            ..Frontier::default()
        };
        view.changes = ChangeHistory::new(frontier, revision.next());

        // The index of a grant is unknown. A lock ignores keys that are older than their lease.
        let source = ChangeSource::anonymous(Index::default());
        for (id, ttl_ms) in ttls_ms {
            view.leases.grant(*id, Lease::new(source, *ttl_ms));
        }
        debug_assert!(
            view.leases.is_consistent(),
            "KL1: an imported key has an unknown lease"
        );
        Self { current: view }
    }

    /// Applies one committed entry, and adds its record to the history. See S1 and S2. The state
    /// keeps the buffers of the values.
    ///
    /// # Errors
    /// The entry needs a large value that cannot be read: see [`crate::Values::load`]. The
    /// state is then unchanged, and the entry can be applied again.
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
        let previous = self.current.applied.replace(at);
        let result = match entry.into() {
            EntryContent::Proposal(proposal) => self.apply_proposal(at, &proposal),
            EntryContent::Event {
                wall_unix_ms,
                action,
                format,
                timeline,
            } => {
                if let Some(id) = timeline {
                    self.begin_term(id, at.index);
                }
                self.current.upgrade_format(format);
                let header = RecordHeader::of_cluster(at, wall_unix_ms, action);
                self.current.changes.finish_event(header);
                Ok(Outcome::Noop)
            }
        };
        if result.is_err() {
            self.current.applied = previous;
        }
        self.current.debug_assert_consistent();
        result
    }

    fn begin_term(&mut self, id: TimelineId, first: Index) {
        let parent = self.current.ancestry().last().map(|parent| parent.id);
        let origin = if parent.is_some() {
            TimelineOrigin::Election
        } else if self.current.format() < Format::TIMELINES {
            TimelineOrigin::Upgrade
        } else {
            TimelineOrigin::Bootstrap
        };
        self.begin_timeline(Timeline {
            id,
            first,
            parent,
            origin,
            superseded: Vec::new(),
        });
    }

    /// Adds a timeline to the ancestry. [`Self::apply`] adds those of leaders.
    pub fn begin_timeline(&mut self, timeline: Timeline) {
        self.current.upgrade_format(Format::TIMELINES);
        self.current.ancestry.push(timeline);
    }

    fn apply_proposal(&mut self, at: Position, proposal: &Proposal) -> Result<Outcome, ReadError> {
        let header = RecordHeader::of_proposal(&self.current, at, proposal);
        self.current.changes.entry_header = Arc::new(header);

        let command = &proposal.command;
        let principal = proposal.principal.as_ref();
        let source = ChangeSource {
            index: at.index,
            wall_unix_ms: proposal.wall_unix_ms,
            owner: Owner::from(principal),
            token: principal.map(|principal| principal.token),
        };
        let denied = principal.and_then(|principal| self.current.denial_reason(principal, command));
        let outcome = match denied {
            Some(denied) => Outcome::Denied(denied),
            None => self.execute(source, command)?,
        };

        debug_assert!(
            may_change_keys(&outcome) || !self.current.changes.has_pending_changes(),
            "an entry with the outcome {outcome:?} has changed keys"
        );

        self.current.settle_changes();
        let message = proposal.annotation.message.clone();
        self.current.changes.finish_entry(message, |header| {
            (
                header.with_outcome(command, &outcome),
                command.written_keys(),
            )
        });
        Ok(outcome)
    }

    /// Like [`Self::apply`], for a thread that may wait for the disk.
    ///
    /// # Errors
    /// As for [`Self::apply`], except for [`ReadError::NotCached`].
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
    /// `at`. The index of that entry becomes the revision, and etcd's API hides earlier revisions.
    /// The entry repeats what the old cluster has removed `later`.
    pub fn start_new_cluster(&mut self, at: Position, wall_unix_ms: u64, later: &Removals) {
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
        // Not the newest format, because a later release must repeat this with the same result.
        state.upgrade_format(Format::RESTORES);
        state.compacted_index = at.index;
        state.write_clock.note_restore();
        let header = RecordHeader::of_cluster(at, wall_unix_ms, action);
        if state.format() >= Format::PASTS {
            state.recent_lives = RecentLives::after(at.index);
        }
        state.repeat_removals(&header, later);
        state.changes.finish_event(header);
        state.changes.changes_end = at.index.next();
    }

    /// Removes all tokens, before this becomes the state of a new cluster. Revoked ones stay
    /// revoked, and certificates keep their declared rights.
    pub fn drop_tokens(&mut self) {
        self.current.tokens.drop_all();
    }

    /// Changes the value of a key but not its digest, as faulty memory does.
    #[cfg(any(test, feature = "test-util"))]
    pub fn corrupt_value(&mut self, key: &Key, value: bitacora_types::Value) {
        if let Some(entry) = self.current.map.get_mut(key) {
            let digest = entry.digest();
            *entry = IndexEntry::inline(value, entry.metadata());
            entry.set_digest(digest);
        }
    }

    /// Reads from these tables from now on, and frees the memory of the values and changes that
    /// they contain, except for `recent_max_bytes` of changes. Tables that are ahead of this state
    /// are ignored.
    ///
    /// Each call frees a limited number of changes, so call it regularly.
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

    /// Empties a damaged value. Use it only to salvage a backup from damaged files: afterwards the
    /// state differs from that of the other replicas.
    pub fn clear_damaged_value(&mut self, key: &Key) {
        self.current.clear_value(key);
    }

    /// Removes a key whose value is damaged. Like [`Self::clear_damaged_value`], it is only for
    /// salvaging a backup.
    pub fn remove_damaged_key(&mut self, key: &Key) {
        let source = ChangeSource::anonymous(self.current.revision());
        self.current.remove(source, key);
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
        let outcome = match command {
            Command::Put {
                key,
                value,
                typing,
                precondition,
                expiry,
            } => match self.check_precondition(key, *precondition) {
                Ok(()) => {
                    let typing = *typing;
                    let put = PutValue { key, value, typing };
                    outcome_or_failure(self.put(source, put, *expiry))?
                }
                Err(rejected) => rejected,
            },
            Command::Delete { key, precondition } => {
                match self.check_precondition(key, *precondition) {
                    Ok(()) => Outcome::Deleted {
                        previous: self.current.remove(source, key),
                    },
                    Err(rejected) => rejected,
                }
            }
            Command::Txn(txn) => self.execute_txn(source, txn)?,
            Command::Idempotent {
                id,
                command,
                timing,
            } => self.execute_once(source, id, command, *timing)?,
            Command::Cancel { id, timing } => {
                self.current.advance_write_clock(*timing);
                self.cancel(source, id, command)
            }
            Command::Upgrade { format } => {
                self.current.upgrade_format(*format);
                Outcome::Noop
            }
            Command::Token(change) => {
                // A snapshot in an older format would lose the tombstones.
                self.current.upgrade_format(command.format());
                let tokens = &mut self.current.tokens;
                Outcome::Token(tokens.apply(source.index, change.clone(), source.token))
            }
            Command::Discard(cutoff) => {
                self.current.apply_discard(source, *cutoff);
                Outcome::Applied
            }
            Command::Retention(retention) => {
                self.current.upgrade_format(command.format());
                self.current.apply_retention(source.index, *retention);
                Outcome::Applied
            }
            Command::Forget(forget) => {
                self.current.upgrade_format(command.format());
                self.current.apply_forget(forget);
                Outcome::Applied
            }
            Command::Erase(key) => {
                self.current.upgrade_format(command.format());
                self.current.apply_erasures(source.index, [key].into_iter());
                Outcome::Applied
            }
        };
        Ok(outcome)
    }

    /// Executes a command and records its outcome under `id`, unless an earlier attempt was or may
    /// have been applied.
    fn execute_once(
        &mut self,
        source: ChangeSource,
        id: &WriteId,
        command: &Command,
        timing: Option<Timing>,
    ) -> Result<Outcome, ReadError> {
        let hash = command_hash(command);
        let mut repeated = self
            .current
            .writes
            .duplicate_outcome(source.owner, id, hash);
        // A cancellation says nothing about an attempt that was evicted before it.
        if matches!(repeated, None | Some(Outcome::Cancelled))
            && self.current.may_lack_attempt(source.owner, timing)
        {
            repeated = Some(Outcome::WriteIdEvicted);
        }
        if let Some(outcome) = repeated {
            self.current.advance_write_clock(timing);
            return Ok(outcome);
        }
        let outcome = self.execute(source, command)?;
        // Only now, because an entry that must wait for a value changes nothing.
        self.current.advance_write_clock(timing);
        self.current.record_write(source, id, hash, &outcome);
        Ok(outcome)
    }

    /// Records the write `id` as cancelled. If it was already applied, returns its outcome instead.
    fn cancel(&mut self, source: ChangeSource, id: &WriteId, command: &Command) -> Outcome {
        let Some(write) = self.current.find_write(source.owner, id) else {
            let hash = command_hash(command);
            self.current
                .record_write(source, id, hash, &Outcome::Cancelled);
            return Outcome::Cancelled;
        };
        match write.outcome() {
            Outcome::Cancelled => Outcome::Cancelled,
            outcome => Outcome::Duplicate {
                position: write.position,
                outcome: Box::new(outcome),
            },
        }
    }

    fn put(
        &mut self,
        source: ChangeSource,
        put: PutValue<'_>,
        expiry: Expiry,
    ) -> Result<Outcome, TxnAbort> {
        let value = self.current.value_to_store(put)?;
        let lease = self.current.leases.lease_for_put(source, put.key, expiry)?;
        Ok(Outcome::Put {
            previous: self.current.set(source, put.key, value, lease),
        })
    }

    /// Executes a transaction, and rolls it back if it ends early.
    fn execute_txn(&mut self, source: ChangeSource, txn: &Txn) -> Result<Outcome, ReadError> {
        let before = self.current.clone();
        let outcome = txn::execute(&mut self.current, &before, source, txn)
            .and_then(|result| Ok(self.txn_outcome(txn, result)?));
        if outcome.is_err() {
            self.current = before;
        } else {
            self.current.erase_overtaken_values(source.index, txn);
        }
        outcome_or_failure(outcome)
    }

    /// The outcome of a transaction that has run to its end. Its form depends on the kind.
    fn txn_outcome(&self, txn: &Txn, result: TxnResult) -> Result<Outcome, ReadError> {
        match txn.kind {
            TxnKind::General | TxnKind::Tagged(_) => Ok(Outcome::Txn(result)),
            TxnKind::Undo(_) if result.results.is_empty() => Ok(REJECTED_WITHOUT_KEY),
            _ if result.succeeded => Ok(Outcome::Applied),
            _ => self.rejection(txn),
        }
    }

    /// Names the first operation of a batch whose precondition does not hold.
    fn rejection(&self, batch: &Txn) -> Result<Outcome, ReadError> {
        for (operation, op) in (0..).zip(&batch.then) {
            let Some(key) = batch_key(op) else { continue };
            let conditions = batch
                .conditions
                .iter()
                .filter(|condition| condition.keys.contains(&key));
            let check = Txn {
                conditions: conditions.cloned().collect(),
                ..Txn::default()
            };
            match self.current.dry_run_txn(&check) {
                Ok(result) if !result.succeeded => {
                    let actual = self.modify_index(&key);
                    return Ok(Outcome::Rejected { operation, actual });
                }
                Ok(_) | Err(TxnAbort::Failed(_)) => {}
                Err(TxnAbort::Unreadable(error)) => return Err(error),
            }
        }
        Ok(REJECTED_WITHOUT_KEY)
    }

    /// Checks the precondition of an operation. Most writes have none, and then the key is not
    /// looked up.
    fn check_precondition(&self, key: &Key, precondition: Precondition) -> Result<(), Outcome> {
        let actual = || self.modify_index(key);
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

    /// The index of the last change of a key, if the key exists.
    fn modify_index(&self, key: &Key) -> Option<Index> {
        Some(self.current.get(key)?.metadata().modify_index)
    }
}

/// A failure is an outcome too. A value that this node cannot read is not.
fn outcome_or_failure(result: Result<Outcome, TxnAbort>) -> Result<Outcome, ReadError> {
    match result {
        Ok(outcome) => Ok(outcome),
        Err(TxnAbort::Failed(error)) => Ok(Outcome::TxnFailed(error)),
        Err(TxnAbort::Unreadable(error)) => Err(error),
    }
}

/// Whether an entry with this outcome can have changed a key. A rejected batch can: it runs the
/// operations in [`Txn::otherwise`].
const fn may_change_keys(outcome: &Outcome) -> bool {
    matches!(
        outcome,
        Outcome::Put { .. }
            | Outcome::Deleted { .. }
            | Outcome::Applied
            | Outcome::Txn(_)
            | Outcome::Rejected { .. }
    )
}

/// The key that an operation of a batch sets or deletes, if it names exactly one.
fn batch_key(op: &TxnOp) -> Option<Key> {
    match op {
        TxnOp::Put { key, .. } => Some(key.clone()),
        TxnOp::Delete { keys } => Key::new(keys.single_key()?).ok(),
        _ => None,
    }
}
