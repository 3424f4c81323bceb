//! Plans an undo: an ordinary conditional transaction that carries the old values, so that applying
//! never reads the history.

use std::sync::Arc;

use bitacora_admission::{Budget, Permit};
use bitacora_state::command::txn::{
    Condition, LeaseUpdate, Operand, Relation, Txn, TxnKind, TxnOp,
};
use bitacora_state::command::{Command, Denied, Expiry, Typing};
use bitacora_state::{
    Action, Coverage, Detail, HistoryItem, KeyChange, RecordHeader, RecordScan, StateView,
};
use bitacora_types::{Index, IndexEntry, Key, LeaseId, Right, ShellCommand, Value};
use tokio::time::Instant;

use super::Store;
use super::error::{LeaseConflict, StoreError, UndoError};

/// Each key takes a condition and an operation, of which a transaction has 4096.
const KEYS_MAX: usize = 2048;
/// The size of that condition and that operation, without the key and the value.
const KEY_OVERHEAD_BYTES: usize = 56;
/// A suggested `rollback` command lists at most this many keys. It selects more by their prefix.
const NAMED_KEYS_MAX: usize = 20;

/// The longest prefix of these bytes that has only printable characters and no space.
fn printable_start(bytes: &[u8]) -> &str {
    let text = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    text.split(|c: char| !c.is_alphanumeric() && !c.is_ascii_graphic())
        .next()
        .unwrap_or_default()
}

/// The transaction that reverts a record.
pub struct Undo {
    index: Index,
    /// The last entry that the plan has seen.
    read_at: Index,
    pub reverts: Vec<Revert>,
    _permit: Option<Permit>,
}

/// What an undo does to one key.
pub struct Revert {
    pub key: Key,
    /// `None` if the key does not exist now.
    pub current: Option<IndexEntry>,
    operation: TxnOp,
}

impl Revert {
    /// The value that the key gets; `None` if it is deleted.
    pub const fn value(&self) -> Option<&Value> {
        match &self.operation {
            TxnOp::Put { value, .. } => Some(value),
            TxnOp::Update { value, .. } => value.as_ref(),
            _ => None,
        }
    }

    /// The existing lease that the key has after the undo.
    pub fn lease(&self) -> Option<LeaseId> {
        match self.operation {
            TxnOp::Put {
                expiry: Expiry::WithLease(lease),
                ..
            } => Some(lease),
            TxnOp::Update { .. } => self.current.as_ref()?.metadata().lease,
            _ => None,
        }
    }

    /// The TTL of the new lease that the key gets.
    pub const fn ttl_ms(&self) -> Option<u64> {
        match self.operation {
            TxnOp::Put {
                expiry: Expiry::After { ttl_ms },
                ..
            } => Some(ttl_ms),
            _ => None,
        }
    }

    /// The condition that nobody has changed or erased the key since the undo was planned.
    fn is_unchanged(&self, read_at: Index) -> Condition {
        // The index of a missing key is 0.
        let modify_index = self
            .current
            .as_ref()
            .map_or(0, |entry| entry.metadata().modify_index.get());
        Condition {
            keys: (&self.key).into(),
            relation: Relation::Equal,
            operand: Operand::Unchanged {
                modify_index,
                read_at,
            },
        }
    }
}

impl Undo {
    /// An undo without operations. The log rejects it, unless it repeats an earlier attempt with
    /// the same write id.
    pub const fn refused(index: Index) -> Self {
        Self {
            index,
            read_at: index,
            reverts: Vec::new(),
            _permit: None,
        }
    }

    /// The transaction to propose.
    pub fn command(&self) -> Command {
        Command::Txn(Txn {
            kind: TxnKind::Undo(self.index),
            conditions: self
                .reverts
                .iter()
                .map(|revert| revert.is_unchanged(self.read_at))
                .collect(),
            then: self
                .reverts
                .iter()
                .map(|revert| revert.operation.clone())
                .collect(),
            otherwise: Vec::new(),
        })
    }

    /// The approximate size of [`Self::command`].
    pub fn content_bytes(&self) -> usize {
        let value_len =
            |revert: &Revert| revert.value().map_or(0, |value| value.stored_bytes().len());
        self.reverts
            .iter()
            .map(|revert| key_bytes(&revert.key) + value_len(revert))
            .sum()
    }
}

/// The size of the condition and the operation for a key, without the value.
fn key_bytes(key: &Key) -> usize {
    KEY_OVERHEAD_BYTES + 2 * key.as_bytes().len()
}

/// How much the revert of a change adds to the size of the command.
fn command_bytes(change: &KeyChange) -> usize {
    key_bytes(&change.key) + change.before.as_ref().map_or(0, IndexEntry::stored_len)
}

/// What is known about a record that may be too large to keep.
#[derive(Default)]
struct Summary {
    /// Whether the client may read any item.
    has_visible: bool,
    /// Whether there is an item that the client may not read.
    has_hidden: bool,
    /// The first key that the client may only read.
    read_only: Option<Key>,
    /// The number of changed keys.
    keys: usize,
    /// The approximate size of the command that reverts them.
    bytes: u64,
    common_prefix: Option<Vec<u8>>,
    /// At most [`NAMED_KEYS_MAX`] of the keys.
    first_keys: Vec<Key>,
    has_created_keys: bool,
}

impl Summary {
    fn add(&mut self, item: &HistoryItem, right: Option<Right>) {
        self.has_visible |= right.is_some();
        self.has_hidden |= right.is_none();
        let Some(change) = item.as_change() else {
            return;
        };
        if right == Some(Right::Read) {
            self.read_only.get_or_insert_with(|| change.key.clone());
        }
        self.keys += 1;
        self.bytes += command_bytes(change) as u64;
        self.has_created_keys |= change.before.is_none();
        if self.keys <= NAMED_KEYS_MAX {
            self.first_keys.push(change.key.clone());
        }
        let key = change.key.as_bytes();
        let prefix = self.common_prefix.get_or_insert_with(|| key.to_vec());
        let common = prefix
            .iter()
            .zip(key)
            .take_while(|(one, other)| one == other);
        prefix.truncate(common.count());
    }

    const fn fits(&self, max_bytes: u64) -> bool {
        self.keys <= KEYS_MAX && self.bytes <= max_bytes
    }

    /// Checks that the client may undo the record, and that one transaction can. The errors reveal
    /// only keys that the client may read.
    fn check(&self, index: Index, max_bytes: u64) -> Result<(), StoreError> {
        if !self.has_visible {
            return Err(StoreError::RecordNotFound(index));
        }
        if self.has_hidden {
            return Err(StoreError::RecordPartlyHidden(index));
        }
        if let Some(key) = &self.read_only {
            return Err(StoreError::PermissionDenied(Denied::Keys {
                right: Right::Write,
                keys: key.into(),
            }));
        }
        if self.keys == 0 {
            return Err(StoreError::Undo(index, UndoError::NoChanges));
        }
        if self.fits(max_bytes) {
            return Ok(());
        }
        let rollback = self.rollback_advice(index);
        Err(StoreError::Undo(
            index,
            UndoError::TooLarge {
                max_keys: KEYS_MAX,
                max_bytes,
                rollback,
            },
        ))
    }

    /// A sentence with the command that returns its keys to the state before the record `index`.
    /// A command that selects other keys too says so, and deletes none.
    fn rollback_advice(&self, index: Index) -> String {
        let before = index.previous().unwrap_or_default();
        let command = ShellCommand::new(format!("bitacora rollback --to {before}"));
        let keys: Vec<_> = self.first_keys.iter().map(Key::as_bytes).collect();
        let named = if self.has_created_keys {
            command.clone().words("--prune").operands(&keys)
        } else {
            command.clone().operands(&keys)
        };
        let are_text = keys.iter().all(|key| str::from_utf8(key).is_ok());
        if self.keys <= NAMED_KEYS_MAX && are_text && named.line().is_some() {
            return format!("A rollback also reverts later writes of its keys: {named}");
        }
        match printable_start(self.common_prefix.as_deref().unwrap_or_default()) {
            "" => format!(
                "Its keys have no common prefix, so look at all changes since, and select them \
                 with --include: {command} --all --dry-run"
            ),
            prefix => format!(
                "This command puts back all keys with their prefix, also those of other and later writes: {}",
                command.option("--prefix", prefix)
            ),
        }
    }
}

impl Store {
    /// Checks that the record `index` can be reverted now, by a command of at most `max_bytes`.
    /// `right` is the client's right for an item: none, reading, or also writing. Call
    /// [`Store::read_barrier`] first.
    ///
    /// # Errors
    /// - [`StoreError::RecordNotFound`], [`StoreError::RecordPartlyHidden`] or
    ///   [`StoreError::PermissionDenied`] unless the record exists and the client may write all of
    ///   its keys.
    /// - [`StoreError::Undo`] with the reason why the record cannot be undone.
    /// - [`StoreError::Compacted`] or [`StoreError::Damaged`] if the history cannot be read.
    /// - [`StoreError::Exhausted`] without memory for the plan, and those of
    ///   [`Store::run_blocking`].
    pub async fn plan_undo(
        &self,
        budget: &Budget,
        deadline: Instant,
        index: Index,
        max_bytes: u64,
        right: impl Fn(&HistoryItem) -> Option<Right> + Send + 'static,
    ) -> Result<Undo, StoreError> {
        let charged = budget.clone();
        let plan = move |store: &Self| {
            let view = store.view();
            let (changes, summary) = read_record(&view, index, max_bytes, right)?;

            let memory_bytes = changes
                .iter()
                .map(|change| change.memory_len() + command_bytes(change))
                .sum();
            let permit = charged.acquire(memory_bytes)?;

            let planner = Planner {
                view,
                rollback: summary.rollback_advice(index),
                deadline,
            };
            let reverts = changes
                .iter()
                .map(|change| planner.revert(change))
                .collect::<Result<_, _>>()?;
            Ok(Undo {
                index,
                read_at: planner.view.next_index().previous().unwrap_or_default(),
                reverts,
                _permit: Some(permit),
            })
        };
        self.run_blocking(budget, deadline, plan).await?
    }
}

/// Reads the changes of the record `index`, and fails unless [`Summary::check`] accepts them.
/// Changes beyond the limits are only counted, so a large record takes little memory.
fn read_record(
    view: &StateView,
    index: Index,
    max_bytes: u64,
    right: impl Fn(&HistoryItem) -> Option<Right>,
) -> Result<(Vec<KeyChange>, Summary), StoreError> {
    let scan = RecordScan {
        indexes: index..index.next(),
        is_reverse: false,
        keys: None,
        limit: 1,
        detail: Detail::Whole,
        coverage: Coverage::Partial,
    };
    let mut summary = Summary::default();
    let page = view.records(&scan, |item| {
        summary.add(item, right(item));
        item.as_change().is_some() && summary.fits(max_bytes)
    })?;
    // A record without a selected item has no extras, but then no undo passes the check below.
    let is_partial = page
        .extras
        .get(&index)
        .is_some_and(|extras| extras.is_partial);
    let is_whole = summary.has_visible && !is_partial;
    if index < page.complete_from && !is_whole {
        return Err(StoreError::Compacted {
            first: page.complete_from,
            first_unix_ms: view.history_start_unix_ms(),
        });
    }
    summary.check(index, max_bytes)?;

    let changes = page.items.into_iter().filter_map(HistoryItem::into_change);
    Ok((changes.collect(), summary))
}

/// Finds the operation that reverts each change of a record.
struct Planner {
    view: StateView,
    /// The rollback that an error suggests instead of the undo.
    rollback: String,
    deadline: Instant,
}

impl Planner {
    /// Plans the operation that reverts one change. Fails if a later change of the key is still in
    /// effect, or if the undo would let a client enter or leave the queue of a lock, or move the
    /// key to another lease.
    fn revert(&self, change: &KeyChange) -> Result<Revert, StoreError> {
        let key = change.key.clone();
        let old_lease = self.client_lease(&key, change.before.as_ref())?;
        let new_lease = self.client_lease(&key, change.after.as_ref())?;
        self.check_later_changes(change, old_lease)?;

        let is_lock = old_lease
            .into_iter()
            .chain(new_lease)
            .any(|lease| is_lock_key(&key, lease));
        if is_lock && old_lease != new_lease {
            return Err(self.refuse_lease(change, LeaseConflict::Lock));
        }
        self.check_not_moved(change, new_lease, old_lease)?;

        let operation = match &change.before {
            None => TxnOp::Delete {
                keys: (&key).into(),
            },
            Some(old) => self.put_back(change, old, old_lease)?,
        };
        Ok(Revert {
            current: self.view.get(&key).cloned(),
            key,
            operation,
        })
    }

    /// The operation that restores the version `old` of a key, with its lease or its TTL.
    fn put_back(
        &self,
        change: &KeyChange,
        old: &IndexEntry,
        client_lease: Option<LeaseId>,
    ) -> Result<TxnOp, StoreError> {
        let key = change.key.clone();
        let metadata = old.metadata();
        // A lease that was granted after this version is another one with the same id.
        let is_alive = |id| {
            self.view
                .lease(id)
                .is_some_and(|lease| lease.granted <= metadata.modify_index)
        };
        if let Some(lease) = client_lease.filter(|id| !is_alive(*id)) {
            return Err(self.refuse_lease(change, LeaseConflict::Ended(lease)));
        }

        let value = self.view.values().load(&key, old)?.value().clone();
        // The key had no lease, or one that a client has granted.
        if metadata.lease == client_lease {
            return Ok(TxnOp::Put {
                key,
                value,
                typing: Typing::Exact,
                expiry: client_lease.into(),
            });
        }

        // The lease is one that `ttl=` has created. If the write has not restarted the TTL, its
        // undo does not either.
        let has_kept_lease = change
            .after
            .as_ref()
            .is_some_and(|new| new.metadata().lease == metadata.lease);
        if has_kept_lease {
            return Ok(TxnOp::Update {
                key,
                value: Some(value),
                typing: Typing::Exact,
                lease: LeaseUpdate::Keep,
            });
        }
        Ok(TxnOp::Put {
            key,
            value,
            typing: Typing::Exact,
            expiry: Expiry::After {
                ttl_ms: change.before_ttl_ms,
            },
        })
    }

    /// Checks that each later change of the key was undone, or is such an undo.
    fn check_later_changes(
        &self,
        change: &KeyChange,
        old_lease: Option<LeaseId>,
    ) -> Result<(), StoreError> {
        let KeyChange { key, index, .. } = change;
        let current = self.view.get(key);
        if current.is_some_and(|current| current.metadata().modify_index == *index) {
            return Ok(());
        }

        // Walk from the newest change backwards. All changes from the entry `undone_from` on cancel
        // each other. So the next older one must be an undo, which moves `undone_from` back to the
        // write that it has undone.
        let mut undone_from = self.view.next_index();
        for later in self.view.key_history(key, undone_from) {
            let later = later?;
            if later.index <= *index {
                break;
            }
            if Instant::now() >= self.deadline {
                let reason = "the keys of this write have too many later changes".to_owned();
                return Err(StoreError::ReadTimeout { reason });
            }
            if later.index < undone_from {
                undone_from = self.index_undone_by(change, later.header.clone())?;
            }
            let lease = self.client_lease(key, later.after.as_ref())?;
            self.check_not_moved(change, lease, old_lease)?;
        }
        Ok(())
    }

    /// The index of the write that the entry `by` has undone. Fails unless `by` is the undo of a
    /// write after `change`.
    fn index_undone_by(
        &self,
        change: &KeyChange,
        by: Arc<RecordHeader>,
    ) -> Result<Index, StoreError> {
        let why = match by.action {
            Action::Undo(undone) if undone > change.index => return Ok(undone),
            Action::Undo(undone) if undone == change.index => UndoError::Undone(by),
            _ => UndoError::Changed {
                key: change.key.clone(),
                by,
                rollback: self.rollback.clone(),
            },
        };
        Err(StoreError::Undo(change.index, why))
    }

    /// Refuses to move a key from one lease to another. Such a key may name an elected leader, and
    /// must never return to its former holder.
    fn check_not_moved(
        &self,
        change: &KeyChange,
        from: Option<LeaseId>,
        to: Option<LeaseId>,
    ) -> Result<(), StoreError> {
        match (from, to) {
            (Some(from), Some(to)) if from != to => {
                Err(self.refuse_lease(change, LeaseConflict::Moved { from, to }))
            }
            _ => Ok(()),
        }
    }

    /// The lease of this version of a key, unless `ttl=` has created it.
    fn client_lease(
        &self,
        key: &Key,
        entry: Option<&IndexEntry>,
    ) -> Result<Option<LeaseId>, StoreError> {
        match entry {
            Some(entry) if !self.view.has_implicit_lease(key, entry)? => Ok(entry.metadata().lease),
            _ => Ok(None),
        }
    }

    fn refuse_lease(&self, change: &KeyChange, why: LeaseConflict) -> StoreError {
        let error = UndoError::Leased {
            key: change.key.clone(),
            why,
            rollback: self.rollback.clone(),
        };
        StoreError::Undo(change.index, error)
    }
}

/// In both APIs, a client of a lock is the key `{name}/{lease in hexadecimal}`.
fn is_lock_key(key: &Key, lease: LeaseId) -> bool {
    let last = key
        .as_bytes()
        .rsplit(|byte| *byte == b'/')
        .next()
        .unwrap_or_default();
    str::from_utf8(last).is_ok_and(|last| u64::from_str_radix(last, 16) == Ok(lease.get()))
}
