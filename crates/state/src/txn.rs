//! Applies transactions: checks the conditions and runs the operations in order.
//!
//! While a transaction runs, all other requests wait. So the number of keys and bytes that it reads
//! is limited. All nodes have the same limits, because all nodes must get the same outcome.

use bitacora_types::{Content, Index, IndexEntry, Key, KeyEntry, LeaseId, Value};

use crate::changes::ChangeSource;
use crate::command::txn::{
    Condition, Field, KeyRange, Operand, Relation, Txn, TxnError, TxnOp, TxnOpResult, TxnResult,
};
use crate::kv::StateView;
use crate::leases::Lease;
use crate::owner::Owner;
use crate::tables::ReadError;
use crate::values::{Load, Values};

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
        let large = entry.reference().filter(|_| self.needs_value(entry));
        large.map_or(1, |value| {
            LARGE_COMPARISON_COST + u64::from(value.value_len >> 10)
        })
    }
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
    let keys_left = KEYS_MAX;
    let deleted_left = DELETED_MAX;
    let bytes_left = READ_MAX_BYTES;
    let compared_left = COMPARED_MAX as u64;
    Executor {
        state,
        before,
        source,
        keys_left,
        deleted_left,
        compared_left,
        bytes_left,
    }
    .txn(txn, None)
}

impl StateView {
    /// What a transaction would do now. Changes nothing.
    ///
    /// # Errors
    /// Returns the error with which the transaction would fail.
    pub fn dry_run_txn(&self, txn: &Txn) -> Result<TxnResult, TxnAbort> {
        execute(
            &mut self.clone(),
            self,
            ChangeSource {
                index: self.next_index(),
                wall_unix_ms: 0,
                owner: Owner::default(),
            },
            txn,
        )
    }
}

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
    /// The conditions are evaluated on `seen`, or else at the current state.
    fn txn(&mut self, txn: &Txn, seen: Option<&StateView>) -> Result<TxnResult, TxnAbort> {
        let mut succeeded = true;
        for condition in &txn.conditions {
            succeeded = succeeded && self.holds(condition, seen)?;
        }
        let ops = if succeeded { &txn.then } else { &txn.otherwise };
        let results = ops.iter().map(|op| self.op(op)).collect::<Result<_, _>>()?;
        Ok(TxnResult { succeeded, results })
    }

    fn holds(
        &mut self,
        condition: &Condition,
        state: Option<&StateView>,
    ) -> Result<bool, TxnAbort> {
        let state = state.unwrap_or(self.state);
        let mut entries = state.range(&condition.keys).peekable();
        if entries.peek().is_none() {
            return Ok(compare(condition, None, &state.values)?);
        }
        for (key, entry) in entries {
            let left = self.compared_left.checked_sub(condition.cost(entry));
            self.compared_left = left.ok_or(TxnError::TooManyKeys(COMPARED_MAX))?;
            if !compare(condition, Some((key, entry)), &state.values)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn op(&mut self, op: &TxnOp) -> Result<TxnOpResult, TxnAbort> {
        match op {
            TxnOp::Put { key, value, expiry } => {
                let lease = self.state.leases.lease_for_put(self.source, key, *expiry)?;
                let created = self
                    .state
                    .set(self.source, key, value.clone(), lease)
                    .is_none();
                Ok(TxnOpResult::Put { created })
            }
            TxnOp::Update { key, value, lease } => {
                let Some(entry) = self.state.get(key).cloned() else {
                    return Err(TxnError::NoSuchKey(key.clone()).into());
                };
                if let Some(Some(lease)) = lease {
                    self.state.leases.check_attach(*lease, key)?;
                }
                let lease = lease.unwrap_or(entry.metadata().lease);
                let value = match value {
                    Some(value) => value.clone(),
                    None => self.load(key, &entry)?.value().clone(),
                };
                self.state.set(self.source, key, value, lease);
                Ok(TxnOpResult::Put { created: false })
            }
            TxnOp::Compact { before } => {
                let is_new = *before > self.state.compacted_index && *before <= self.source.index;
                if !is_new {
                    return Err(TxnError::InvalidCompactionIndex(*before).into());
                }
                self.state.compacted_index = *before;
                Ok(TxnOpResult::Compacted)
            }
            TxnOp::Grant { lease, ttl_ms } => {
                let lease =
                    lease.unwrap_or_else(|| self.state.leases.next_free_id(self.source.index));
                let is_new = self
                    .state
                    .leases
                    .grant(lease, Lease::new(self.source, *ttl_ms));
                is_new.then_some(()).ok_or(TxnError::LeaseExists(lease))?;
                Ok(TxnOpResult::Granted { lease })
            }
            TxnOp::Revoke { lease, granted } => Ok(self.revoke(*lease, *granted)?),
            TxnOp::Add { key, amount } => Ok(self.add(key, *amount)?),
            TxnOp::Delete { keys } => Ok(self.delete(keys)?),
            TxnOp::Get { key } => {
                let Some(entry) = self.state.get(key).cloned() else {
                    return Ok(TxnOpResult::Got(None));
                };
                Ok(TxnOpResult::Got(Some((
                    key.clone(),
                    self.load(key, &entry)?,
                ))))
            }
            TxnOp::List { keys, limit } => self.list(keys, *limit),
            TxnOp::Scan { keys } => Ok(TxnOpResult::Scanned(self.state.snapshot(keys.clone()))),
            TxnOp::Txn(txn) => self.txn(txn, None).map(TxnOpResult::Txn),
            TxnOp::Branch(txn) => self.txn(txn, Some(self.before)).map(TxnOpResult::Txn),
        }
    }

    fn load(&mut self, key: &Key, entry: &IndexEntry) -> Result<KeyEntry, TxnAbort> {
        self.charge_bytes(item_bytes(key, entry.stored_len()))?;
        Ok(self.state.values.load(key, entry)?)
    }

    fn add(&mut self, key: &Key, amount: i64) -> Result<TxnOpResult, TxnError> {
        let not_a_number = || TxnError::NotANumber(key.clone());
        let entry = self.state.get(key);
        let before = entry.map_or(Some(0), parse_integer);
        let value = before.ok_or_else(not_a_number)?.checked_add(amount);
        let value = value.ok_or_else(|| TxnError::Overflow(key.clone()))?;
        let content_type = entry.and_then(inline_value).map_or("", Value::content_type);
        let stored = Value::with_content_type(value.to_string(), content_type);
        let lease = entry.and_then(|entry| entry.metadata().lease);
        self.state
            .set(self.source, key, stored.map_err(|_| not_a_number())?, lease);
        Ok(TxnOpResult::Added { value })
    }

    fn revoke(&mut self, lease: LeaseId, granted: Option<Index>) -> Result<TxnOpResult, TxnError> {
        let found = self.state.lease(lease);
        if found.is_none_or(|found| granted.is_some_and(|granted| granted != found.granted)) {
            return Ok(TxnOpResult::Revoked { keys: None });
        }
        let keys: Vec<Key> = self.state.lease_keys(lease).cloned().collect();
        if granted.is_some() {
            // The lease has expired, and the leader has chosen how many end in this entry.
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

    /// Returns the number of keys.
    fn remove_all(&mut self, keys: &[Key]) -> Result<u64, TxnError> {
        let left = self.deleted_left.checked_sub(keys.len());
        self.deleted_left = left.ok_or(TxnError::TooManyKeys(DELETED_MAX))?;
        for key in keys {
            self.state.remove(self.source, key);
        }
        Ok(keys.len() as u64)
    }

    fn list(&mut self, keys: &KeyRange, limit: u32) -> Result<TxnOpResult, TxnAbort> {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let needed = limit.saturating_add(1).min(self.scan_limit());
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
        self.charge_bytes(
            items
                .iter()
                .map(|(key, entry)| item_bytes(key, entry.stored_len()))
                .sum(),
        )?;
        Ok(TxnOpResult::Listed {
            items: items.load(&self.state.values)?,
            next,
        })
    }

    /// One more than the remaining key budget.
    fn scan_limit(&self) -> usize {
        self.keys_left.saturating_add(1)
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

fn compare(
    condition: &Condition,
    entry: Option<(&Key, &IndexEntry)>,
    values: &Values,
) -> Result<bool, ReadError> {
    // The ids of leases have etcd's order.
    let signed = |one: u64, other: u64| one.cast_signed().cmp(&other.cast_signed());
    let found = match (&condition.operand, entry) {
        (Operand::Value(_), None) => return Ok(false),
        (Operand::Value(wanted), Some((key, entry))) if condition.needs_value(entry) => values
            .load(key, entry)?
            .value()
            .as_bytes()
            .cmp(wanted.as_bytes()),
        (Operand::Value(_), Some(_)) => return Ok(condition.relation == Relation::NotEqual),
        (Operand::Number(Field::Lease, wanted), None) => signed(0, *wanted),
        (Operand::Number(_, wanted), None) => 0.cmp(wanted),
        (Operand::Integer(wanted), None) => 0.cmp(wanted),
        (Operand::Integer(wanted), Some((_, entry))) => match parse_integer(entry) {
            Some(found) => found.cmp(wanted),
            None => return Ok(false),
        },
        (Operand::Number(field, wanted), Some((_, entry))) => match field {
            Field::Version => entry.metadata().version.cmp(wanted),
            Field::CreateIndex => entry.metadata().create_index.get().cmp(wanted),
            Field::ModifyIndex => entry.metadata().modify_index.get().cmp(wanted),
            Field::Lease => signed(entry.metadata().lease.map_or(0, LeaseId::get), *wanted),
        },
    };
    Ok(match condition.relation {
        Relation::Equal => found.is_eq(),
        Relation::NotEqual => found.is_ne(),
        Relation::Less => found.is_lt(),
        Relation::Greater => found.is_gt(),
    })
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
    let text =
        Some(inline_value(entry)?.as_bytes()).filter(|bytes| bytes.len() <= NUMBER_MAX_BYTES)?;
    std::str::from_utf8(text.trim_ascii()).ok()?.parse().ok()
}
