//! Plans an undo: an ordinary conditional transaction that carries the old values, so that applying
//! never reads the history.

use std::sync::Arc;

use bitacora_admission::{Budget, Permit};
use bitacora_os::clock::rfc3339;
use bitacora_state::command::txn::{Condition, Field, Operand, Relation, Txn, TxnKind, TxnOp};
use bitacora_state::command::{Command, Denied};
use bitacora_state::{Action, Detail, HistoryItem, KeyChange, RecordHeader, RecordScan, StateView};
use bitacora_types::{Index, IndexEntry, Key, LeaseId, Right};
use tokio::time::Instant;

use super::{Store, StoreError};

/// Each key takes a condition and an operation, of which a transaction has 4096.
const KEYS_MAX: usize = 2048;
/// The bytes of these two, besides the key and the value.
const KEY_OVERHEAD_BYTES: usize = 48;

/// Why a record cannot be undone.
#[derive(Debug, thiserror::Error)]
pub enum UndoError {
    #[error("it has changed no key, and only changes of keys can be undone")]
    NoChanges,
    #[error("{} has undone it already, at index {}", .0.author.as_str(), .0.position.index)]
    Undone(Arc<RecordHeader>),
    #[error(
        "{} has changed {:?} since, at index {} ({}). To see all changes: bitacora log --diff --key={}",
        .by.author.as_str(), .key.to_string_lossy(), .by.position.index, rfc3339(.by.wall_unix_ms),
        shell_quote(&.key.to_string_lossy())
    )]
    Changed { key: Key, by: Arc<RecordHeader> },
    #[error(
        "{:?} had lease {lease}, which has ended. Set the key with a new lease. For its value: \
         bitacora get --at {before} -- {}",
        .key.to_string_lossy(), shell_quote(&.key.to_string_lossy())
    )]
    LeaseEnded { key: Key, lease: LeaseId, before: Index },
    #[error(
        "{:?} is a place in the queue of a lock, which only its client takes and releases",
        .0.to_string_lossy()
    )]
    Lock(Key),
    #[error(
        "one transaction has at most {KEYS_MAX} keys and {max_bytes} bytes. This puts {} back, and so \
         also reverts later writes: bitacora export --at {before} -- {} | bitacora import - --prune",
        if .prefix.is_empty() { "all keys of the cluster" } else { "the whole prefix" },
        shell_quote(.prefix)
    )]
    TooLarge { max_bytes: u64, before: Index, prefix: String },
    #[error("one of its keys has changed meanwhile, or an earlier attempt was refused")]
    Rejected,
}

fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// The transaction that reverts a record.
pub struct Undo {
    index: Index,
    /// Those of the record.
    pub changes: Vec<KeyChange>,
    operations: Vec<TxnOp>,
    _permit: Option<Permit>,
}

impl Undo {
    /// One that the log rejects, unless it repeats an earlier attempt.
    pub const fn refused(index: Index) -> Self {
        Self { index, changes: Vec::new(), operations: Vec::new(), _permit: None }
    }

    pub fn command(&self) -> Command {
        let is_unchanged = |change: &KeyChange| Condition {
            keys: (&change.key).into(),
            relation: Relation::Equal,
            // The index of a missing key is 0.
            operand: Operand::Number(
                Field::ModifyIndex,
                if change.after.is_some() { change.index.get() } else { 0 },
            ),
        };
        Command::Txn(Txn {
            kind: TxnKind::Undo(self.index),
            conditions: self.changes.iter().map(is_unchanged).collect(),
            ..self.operations.clone().into()
        })
    }

    /// About the length of its command.
    pub fn content_bytes(&self) -> usize {
        self.changes.iter().map(command_bytes).sum()
    }
}

fn command_bytes(change: &KeyChange) -> usize {
    let value_len = change.before.as_ref().map_or(0, IndexEntry::stored_len);
    KEY_OVERHEAD_BYTES + 2 * change.key.as_bytes().len() + value_len
}

/// What is known about a record that may be too large to keep.
#[derive(Default)]
struct Summary {
    has_visible: bool,
    has_hidden: bool,
    /// The first key that the client may only read.
    read_only: Option<Key>,
    keys: usize,
    bytes: u64,
    common_prefix: Option<Vec<u8>>,
}

impl Summary {
    fn add(&mut self, item: &HistoryItem, right: Option<Right>) {
        self.has_visible |= right.is_some();
        self.has_hidden |= right.is_none();
        let Some(change) = item.as_change() else { return };
        if right == Some(Right::Read) {
            self.read_only.get_or_insert_with(|| change.key.clone());
        }
        (self.keys, self.bytes) = (self.keys + 1, self.bytes + command_bytes(change) as u64);
        let key = change.key.as_bytes();
        let prefix = self.common_prefix.get_or_insert_with(|| key.to_vec());
        prefix.truncate(prefix.iter().zip(key).take_while(|(one, other)| one == other).count());
    }

    const fn fits(&self, max_bytes: u64) -> bool {
        self.keys <= KEYS_MAX && self.bytes <= max_bytes
    }

    /// The errors reveal only keys that the client may read.
    fn check(self, index: Index, max_bytes: u64) -> Result<(), StoreError> {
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
        let (before, prefix) =
            (index.previous().unwrap_or_default(), self.common_prefix.unwrap_or_default());
        let prefix = prefix.utf8_chunks().next().map_or("", |chunk| chunk.valid()).to_owned();
        Err(StoreError::Undo(index, UndoError::TooLarge { max_bytes, before, prefix }))
    }
}

impl Store {
    /// Checks that the record `index` can be reverted now, by a command of at most `max_bytes`.
    /// `right` is the client's right for an item: none, reading, or also writing. Call
    /// [`Store::read_barrier`] first.
    pub async fn plan_undo(
        &self,
        budget: &Budget,
        deadline: Instant,
        (index, max_bytes): (Index, u64),
        right: impl Fn(&HistoryItem) -> Option<Right> + Send + 'static,
    ) -> Result<Undo, StoreError> {
        let charged = budget.clone();
        let plan = move |store: &Self| {
            let (view, mut summary) = (store.view(), Summary::default());
            let scan = RecordScan {
                indexes: index..index.next(),
                is_reverse: false,
                keys: None,
                limit: 1,
                detail: Detail::Whole,
            };
            let page = view.records(&scan, |item| {
                summary.add(item, right(item));
                item.as_change().is_some() && summary.fits(max_bytes)
            })?;
            summary.check(index, max_bytes)?;
            let changes: Vec<_> =
                page.items.into_iter().filter_map(HistoryItem::into_change).collect();
            let permit = charged
                .acquire(changes.iter().map(|it| it.memory_len() + command_bytes(it)).sum())?;
            let operations =
                changes.iter().map(|it| revert(&view, it)).collect::<Result<_, _>>()?;
            Ok(Undo { index, changes, operations, _permit: Some(permit) })
        };
        self.run_blocking(budget, deadline, plan).await?
    }
}

fn revert(view: &StateView, change: &KeyChange) -> Result<TxnOp, StoreError> {
    let (key, index) = (change.key.clone(), change.index);
    let refuse = |why| Err(StoreError::Undo(index, why));
    if let Some(KeyChange { header: by, .. }) = later_change(view, change)? {
        let is_undo = by.action == Action::Undo(index);
        return refuse(if is_undo {
            UndoError::Undone(by)
        } else {
            UndoError::Changed { key, by }
        });
    }
    let [old_lease, new_lease] =
        [&change.before, &change.after].map(|it| it.as_ref()?.metadata().lease);
    if old_lease != new_lease
        && old_lease.into_iter().chain(new_lease).any(|it| is_lock_key(&key, it))
    {
        return refuse(UndoError::Lock(key));
    }
    let Some(old) = &change.before else { return Ok(TxnOp::Delete { keys: (&key).into() }) };
    // Another lease may have got its id.
    let is_alive = |id| view.lease(id).is_some_and(|it| it.granted <= old.metadata().modify_index);
    if let Some(lease) = old_lease.filter(|id| !is_alive(*id)) {
        return refuse(UndoError::LeaseEnded {
            key,
            lease,
            before: index.previous().unwrap_or_default(),
        });
    }
    let value = view.values().load(&key, old)?.value().clone();
    // A put cannot name the lease that `ttl=` has created.
    Ok(if old_lease.is_some() && old_lease == new_lease {
        TxnOp::Update { key, value: Some(value), lease: None }
    } else {
        TxnOp::Put { key, value, lease: old_lease }
    })
}

/// The newest change of its key, if that is another one.
fn later_change(view: &StateView, change: &KeyChange) -> Result<Option<KeyChange>, StoreError> {
    if view.get(&change.key).is_some_and(|now| now.metadata().modify_index == change.index) {
        return Ok(None);
    }
    let newest = view.key_history(&change.key, view.next_index()).next().transpose()?;
    Ok(newest.filter(|newest| newest.index > change.index))
}

/// In both APIs, a client of a lock is the key `{name}/{lease in hexadecimal}`.
fn is_lock_key(key: &Key, lease: LeaseId) -> bool {
    let last = key.as_bytes().rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    str::from_utf8(last).is_ok_and(|last| u64::from_str_radix(last, 16) == Ok(lease.get()))
}
