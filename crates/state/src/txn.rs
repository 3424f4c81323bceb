//! Applies transactions: checks the conditions and runs the operations in order.
//!
//! While a transaction runs, all other requests wait. So the number of keys and bytes that it reads
//! is limited. All nodes have the same limits, because all nodes must get the same outcome.

use bitacora_types::{Content, Index, IndexEntry, Key, KeyEntry, LeaseId, Syntax, Value};

use crate::changes::ChangeSource;
use crate::command::txn::{
    Condition, Field, KeyRange, LeaseUpdate, Operand, Relation, Txn, TxnError, TxnOp, TxnOpResult,
    TxnResult,
};
use crate::command::{Expiry, PutValue, Typing};
use crate::format::Format;
use crate::kv::StateView;
use crate::leases::Lease;
use crate::tables::ReadError;
use crate::values::Load;

/// Maximum number of keys that a transaction lists.
const KEYS_MAX: usize = 10_000;
/// Maximum number of keys that a transaction deletes by ranges and by revoking leases.
const DELETED_MAX: usize = if cfg!(test) { 12_000 } else { 250_000 };
/// Maximum number of keys that the conditions of a transaction compare. A large value counts more:
/// see [`Condition::cost`].
pub(super) const COMPARED_MAX: usize = DELETED_MAX;
/// Maximum number of bytes that a transaction returns or copies.
pub(crate) const READ_MAX_BYTES: usize = 2 << 20;
/// Maximum length of a number with white space around it.
const NUMBER_MAX_BYTES: usize = 64;
/// Counted for each key in a result, besides its key and its value.
const ITEM_OVERHEAD_BYTES: usize = 100;

/// Comparing a large value costs this much, and one more for each KiB, because it may be on disk.
const LARGE_COMPARISON_COST: u64 = 64;

impl Condition {
    /// Whether it depends on the bytes of this value. Values of different lengths are not equal.
    pub(crate) fn needs_value(&self, entry: &IndexEntry) -> bool {
        let Operand::Value(wanted) = &self.operand else {
            return false;
        };
        matches!(self.relation, Relation::Less | Relation::Greater)
            || wanted.as_bytes().len() == entry.value_len()
    }

    /// The cost of checking one key.
    pub(crate) fn cost(&self, entry: &IndexEntry) -> u64 {
        if self.needs_value(entry) {
            comparison_cost(entry)
        } else {
            1
        }
    }
}

/// The cost of reading the value of an entry, for a comparison or for its content type.
pub(crate) fn comparison_cost(entry: &IndexEntry) -> u64 {
    entry.reference().map_or(1, |value| {
        LARGE_COMPARISON_COST + u64::from(value.value_len / 1024)
    })
}

/// Why a transaction has ended early.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TxnAbort {
    /// Its outcome, on every node.
    #[error(transparent)]
    Failed(#[from] TxnError),
    /// This node does not know its outcome yet.
    #[error(transparent)]
    Unreadable(#[from] ReadError),
}

/// Executes a transaction. `before` is a copy of `state`. After an error, `state` has changed in
/// part and must be thrown away.
pub(super) fn execute(
    state: &mut StateView,
    before: &StateView,
    source: ChangeSource,
    txn: &Txn,
) -> Result<TxnResult, TxnAbort> {
    let mut executor = Executor {
        state,
        before,
        source,
        keys_left: KEYS_MAX,
        deleted_left: DELETED_MAX,
        compared_left: COMPARED_MAX as u64,
        bytes_left: READ_MAX_BYTES,
    };
    executor.txn(txn, ConditionScope::Current)
}

impl StateView {
    /// What a transaction would do now. Changes nothing.
    ///
    /// # Errors
    /// [`TxnAbort::Failed`] with the error that applying it would have, or
    /// [`TxnAbort::Unreadable`] if it needs a value that cannot be read.
    pub fn dry_run_txn(&self, txn: &Txn) -> Result<TxnResult, TxnAbort> {
        let source = ChangeSource::anonymous(self.next_index());
        execute(&mut self.clone(), self, source, txn)
    }

    /// The entry whose content type the put needs. That of a large value is stored with the value.
    pub(crate) fn typed_entry(&self, put: PutValue<'_>) -> Option<&IndexEntry> {
        if put.typing == Typing::Exact {
            return None;
        }
        self.get(put.key)
            .filter(|entry| entry.stored_len() > entry.value_len())
    }

    /// The value with the type that its key gets.
    pub(crate) fn value_to_store(&self, put: PutValue<'_>) -> Result<Value, TxnAbort> {
        let Some(entry) = self.typed_entry(put) else {
            return Ok(put.value.clone());
        };
        let current = self.values.load(put.key, entry)?;
        let content_type = current.value().content_type();
        let not_json = || TxnError::NotJson(put.key.clone()).into();
        match Syntax::from_content_type(content_type) {
            Some(Syntax::Json) if put.typing == Typing::RefuseIfJson => return Err(not_json()),
            Some(Syntax::Json) => {}
            Some(Syntax::Yaml | Syntax::Toml) if self.format() >= Format::DOCUMENT_KEYS => {}
            _ => return Ok(put.value.clone()),
        }
        // Cannot fail: both parts come from valid values.
        Value::with_content_type(put.value, content_type).map_err(|_| not_json())
    }
}

/// The state that the conditions of a transaction see.
#[derive(Clone, Copy)]
enum ConditionScope {
    /// It has the effects of the preceding operations.
    Current,
    /// The state before the whole entry.
    BeforeEntry,
}

/// Runs one transaction with all its nested ones, and tracks what is left of their limits.
struct Executor<'a> {
    state: &'a mut StateView,
    before: &'a StateView,
    source: ChangeSource,
    keys_left: usize,
    deleted_left: usize,
    compared_left: u64,
    bytes_left: usize,
}

impl Executor<'_> {
    fn txn(&mut self, txn: &Txn, scope: ConditionScope) -> Result<TxnResult, TxnAbort> {
        let mut succeeded = true;
        for condition in &txn.conditions {
            if !self.holds(condition, scope)? {
                succeeded = false;
                break;
            }
        }
        let ops = if succeeded { &txn.then } else { &txn.otherwise };
        let results = ops.iter().map(|op| self.op(op)).collect::<Result<_, _>>()?;
        Ok(TxnResult { succeeded, results })
    }

    fn holds(&mut self, condition: &Condition, scope: ConditionScope) -> Result<bool, TxnAbort> {
        let state = match scope {
            ConditionScope::Current => &*self.state,
            ConditionScope::BeforeEntry => self.before,
        };
        let mut entries = state.range(&condition.keys).peekable();
        if entries.peek().is_none() {
            return Ok(compare(condition, None, state)?);
        }
        for (key, entry) in entries {
            let left = self.compared_left.checked_sub(condition.cost(entry));
            self.compared_left = left.ok_or(TxnError::TooManyKeys(COMPARED_MAX))?;
            if !compare(condition, Some((key, entry)), state)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn op(&mut self, op: &TxnOp) -> Result<TxnOpResult, TxnAbort> {
        Ok(match op {
            TxnOp::Put {
                key,
                value,
                typing,
                expiry,
            } => self.put(key, value, *typing, *expiry)?,
            TxnOp::Update {
                key,
                value,
                typing,
                lease,
            } => self.update(key, value.as_ref(), *typing, *lease)?,
            TxnOp::Compact { before } => self.compact(*before)?,
            TxnOp::Grant { lease, ttl_ms } => self.grant(*lease, *ttl_ms)?,
            TxnOp::Revoke { lease, granted } => self.revoke(*lease, *granted)?,
            TxnOp::Add { key, amount } => self.add(key, *amount)?,
            TxnOp::Delete { keys } => self.delete(keys)?,
            TxnOp::Get { key } => self.get(key)?,
            TxnOp::List { keys, limit } => self.list(keys, *limit)?,
            TxnOp::Scan { keys } => TxnOpResult::Scanned(self.state.snapshot(keys.clone())),
            TxnOp::Txn(txn) => TxnOpResult::Txn(self.txn(txn, ConditionScope::Current)?),
            TxnOp::Branch(txn) => TxnOpResult::Txn(self.txn(txn, ConditionScope::BeforeEntry)?),
        })
    }

    fn put(
        &mut self,
        key: &Key,
        value: &Value,
        typing: Typing,
        expiry: Expiry,
    ) -> Result<TxnOpResult, TxnAbort> {
        let value = self.value_to_store(PutValue { key, value, typing })?;
        let lease = self.state.leases.lease_for_put(self.source, key, expiry)?;
        let previous = self.state.set(self.source, key, value, lease);
        Ok(TxnOpResult::Put {
            created: previous.is_none(),
        })
    }

    fn value_to_store(&mut self, put: PutValue<'_>) -> Result<Value, TxnAbort> {
        // The number of operations is limited already, so only the bytes count.
        let read_bytes = self.state.typed_entry(put).map_or(0, IndexEntry::value_len);
        let cost = read_bytes as u64 / 1024;
        let left = self.compared_left.checked_sub(cost);
        self.compared_left = left.ok_or(TxnError::TooManyKeys(COMPARED_MAX))?;
        self.state.value_to_store(put)
    }

    fn update(
        &mut self,
        key: &Key,
        value: Option<&Value>,
        typing: Typing,
        lease: LeaseUpdate,
    ) -> Result<TxnOpResult, TxnAbort> {
        let Some(entry) = self.state.get(key).cloned() else {
            return Err(TxnError::NoSuchKey(key.clone()).into());
        };
        let lease = match lease {
            LeaseUpdate::Keep => entry.metadata().lease,
            LeaseUpdate::Detach => None,
            LeaseUpdate::Attach(lease) => {
                self.state.leases.check_attach(lease, key)?;
                Some(lease)
            }
        };
        let value = match value {
            Some(value) => self.value_to_store(PutValue { key, value, typing })?,
            None => self.load(key, &entry)?.value().clone(),
        };
        self.state.set(self.source, key, value, lease);
        Ok(TxnOpResult::Put { created: false })
    }

    fn compact(&mut self, before: Index) -> Result<TxnOpResult, TxnError> {
        if before <= self.state.compacted_index || before > self.source.index {
            return Err(TxnError::InvalidCompactionIndex(before));
        }
        self.state.compacted_index = before;
        Ok(TxnOpResult::Compacted)
    }

    fn grant(&mut self, lease: Option<LeaseId>, ttl_ms: u64) -> Result<TxnOpResult, TxnError> {
        let leases = &mut self.state.leases;
        let lease = lease.unwrap_or_else(|| leases.next_free_id(self.source.index));
        if !leases.grant(lease, Lease::new(self.source, ttl_ms)) {
            return Err(TxnError::LeaseExists(lease));
        }
        Ok(TxnOpResult::Granted { lease })
    }

    fn get(&mut self, key: &Key) -> Result<TxnOpResult, TxnAbort> {
        let Some(entry) = self.state.get(key).cloned() else {
            return Ok(TxnOpResult::Got(None));
        };
        let entry = self.load(key, &entry)?;
        Ok(TxnOpResult::Got(Some((key.clone(), entry))))
    }

    fn load(&mut self, key: &Key, entry: &IndexEntry) -> Result<KeyEntry, TxnAbort> {
        self.charge_bytes(item_bytes(key, entry.stored_len()))?;
        Ok(self.state.values.load(key, entry)?)
    }

    fn add(&mut self, key: &Key, amount: i64) -> Result<TxnOpResult, TxnError> {
        let not_a_number = || TxnError::NotANumber(key.clone());
        let entry = self.state.get(key);
        let before = match entry {
            Some(entry) => parse_integer(entry).ok_or_else(not_a_number)?,
            None => 0,
        };
        let Some(value) = before.checked_add(amount) else {
            return Err(TxnError::Overflow(key.clone()));
        };

        let content_type = entry.and_then(inline_value).map_or("", Value::content_type);
        let stored = Value::with_content_type(value.to_string(), content_type)
            .map_err(|_| not_a_number())?;
        let lease = entry.and_then(|entry| entry.metadata().lease);
        self.state.set(self.source, key, stored, lease);
        Ok(TxnOpResult::Added { value })
    }

    fn revoke(&mut self, lease: LeaseId, granted: Option<Index>) -> Result<TxnOpResult, TxnError> {
        let is_meant = |found: Lease| granted.is_none_or(|granted| granted == found.granted);
        if !self.state.lease(lease).is_some_and(is_meant) {
            return Ok(TxnOpResult::Revoked { keys: None });
        }
        let keys: Vec<Key> = self.state.lease_keys(lease).cloned().collect();
        if granted.is_some() {
            // The lease has expired. The leader chooses how many leases end in one entry, so the
            // limit applies to each of them separately.
            self.deleted_left = DELETED_MAX;
        }
        let count = self.remove_all(&keys)?;
        self.state.leases.remove(lease);
        Ok(TxnOpResult::Revoked { keys: Some(count) })
    }

    fn delete(&mut self, keys: &KeyRange) -> Result<TxnOpResult, TxnError> {
        let found = self.state.range(keys).map(|(key, _)| key.clone());
        let found: Vec<Key> = found.take(self.deleted_left.saturating_add(1)).collect();
        Ok(TxnOpResult::Deleted {
            count: self.remove_all(&found)?,
        })
    }

    /// Removes keys that exist, and returns their number.
    fn remove_all(&mut self, keys: &[Key]) -> Result<u64, TxnError> {
        let left = self.deleted_left.checked_sub(keys.len());
        self.deleted_left = left.ok_or(TxnError::TooManyKeys(DELETED_MAX))?;
        for key in keys {
            let previous = self.state.remove(self.source, key);
            debug_assert!(previous.is_some(), "a key that is counted does not exist");
        }
        Ok(keys.len() as u64)
    }

    fn list(&mut self, keys: &KeyRange, limit: u32) -> Result<TxnOpResult, TxnAbort> {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        // One more key shows whether the list exceeds its own limit, or that of the transaction.
        let needed = limit.min(self.keys_left).saturating_add(1);
        let found = self.state.range(keys).take(needed);
        let mut items: Vec<_> = found
            .map(|(key, entry)| (key.clone(), entry.clone()))
            .collect();
        let next = if items.len() > limit {
            items.pop().map(|(key, _)| key)
        } else {
            None
        };
        self.charge_keys(items.len())?;
        let bytes = items
            .iter()
            .map(|(key, entry)| item_bytes(key, entry.stored_len()));
        self.charge_bytes(bytes.sum())?;
        Ok(TxnOpResult::Listed {
            items: items.load(&self.state.values)?,
            next,
        })
    }

    fn charge_keys(&mut self, keys: usize) -> Result<(), TxnError> {
        self.keys_left = self
            .keys_left
            .checked_sub(keys)
            .ok_or(TxnError::TooManyKeys(KEYS_MAX))?;
        Ok(())
    }

    fn charge_bytes(&mut self, bytes: usize) -> Result<(), TxnError> {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.ok_or(TxnError::TooManyBytes(READ_MAX_BYTES))?;
        Ok(())
    }
}

impl TxnResult {
    /// The memory of the keys and values that it returns, roughly.
    pub fn estimated_bytes(&self) -> usize {
        let item =
            |(key, entry): &(Key, KeyEntry)| item_bytes(key, entry.value().stored_bytes().len());
        let bytes = |result: &TxnOpResult| match result {
            TxnOpResult::Got(Some(found)) => item(found),
            TxnOpResult::Listed { items, .. } => items.iter().map(item).sum(),
            TxnOpResult::Txn(nested) => nested.estimated_bytes(),
            _ => 0,
        };
        self.results.iter().map(bytes).sum()
    }
}

fn item_bytes(key: &Key, stored_len: usize) -> usize {
    key.as_bytes().len() + stored_len + ITEM_OVERHEAD_BYTES
}

/// Whether a condition holds for one key, or for a missing key if `found` is `None`.
fn compare(
    condition: &Condition,
    found: Option<(&Key, &IndexEntry)>,
    state: &StateView,
) -> Result<bool, ReadError> {
    let entry = found.map(|(_, entry)| entry);
    let ordering = match &condition.operand {
        Operand::Value(wanted) => {
            let Some((key, entry)) = found else {
                return Ok(false);
            };
            if !condition.needs_value(entry) {
                // The lengths differ, so the values do.
                return Ok(condition.relation == Relation::NotEqual);
            }
            let loaded = state.values.load(key, entry)?;
            loaded.value().as_bytes().cmp(wanted.as_bytes())
        }
        Operand::Unchanged {
            modify_index,
            read_at,
        } => {
            let is_unchanged = |key| state.is_unchanged(&key, *modify_index, *read_at);
            return Ok(condition.relation == Relation::Equal
                && *read_at < state.next_index()
                && condition.key().is_some_and(is_unchanged));
        }
        Operand::Integer(wanted) => {
            let Some(number) = entry.map_or(Some(0), parse_integer) else {
                return Ok(false);
            };
            number.cmp(wanted)
        }
        Operand::Number(field, wanted) => {
            let number = entry.map_or(0, |entry| field_value(entry, *field));
            if *field == Field::Lease {
                // etcd orders the ids of leases as signed numbers.
                number.cast_signed().cmp(&wanted.cast_signed())
            } else {
                number.cmp(wanted)
            }
        }
    };
    Ok(match condition.relation {
        Relation::Equal => ordering.is_eq(),
        Relation::NotEqual => ordering.is_ne(),
        Relation::Less => ordering.is_lt(),
        Relation::Greater => ordering.is_gt(),
    })
}

fn field_value(entry: &IndexEntry, field: Field) -> u64 {
    let metadata = entry.metadata();
    match field {
        Field::Version => metadata.version,
        Field::CreateIndex => metadata.create_index.get(),
        Field::ModifyIndex => metadata.modify_index.get(),
        Field::Lease => metadata.lease.map_or(0, LeaseId::get),
    }
}

fn inline_value(entry: &IndexEntry) -> Option<&Value> {
    if let Content::Inline(entry) = entry.content() {
        Some(entry.value())
    } else {
        None
    }
}

/// Parses a value as an integer. A long value is not parsed, to bound the time of a transaction.
fn parse_integer(entry: &IndexEntry) -> Option<i64> {
    let text = inline_value(entry)?.as_bytes();
    if text.len() > NUMBER_MAX_BYTES {
        return None;
    }
    std::str::from_utf8(text.trim_ascii()).ok()?.parse().ok()
}
