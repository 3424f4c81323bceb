//! Estimates how much work and space a command takes when it is applied.

use bitacora_types::{IndexEntry, Key, Value};

use crate::command::Command;
use crate::command::txn::{Condition, KeyRange, Operand, Txn, TxnOp};
use crate::entry_codec::REFERENCE_BYTES;
use crate::kv::{StateView, inline_len};
use crate::txn::{READ_MAX_BYTES, comparison_cost};
use crate::values::INLINE_VALUE_MAX_BYTES;

/// Reading or writing this many bytes costs as much as changing one key.
pub const BYTES_PER_COST_UNIT: u64 = 4 << 10;
/// The minimum cost of a range. Entries that are not applied yet may add keys to it.
const RANGE_COST_MIN: u64 = 16;
/// Space of a condition or an operation on disk, besides its keys and its value.
const ELEMENT_BYTES: usize = 64;

impl StateView {
    /// The keys that a command reads or changes in this state, plus its bytes in units of
    /// [`BYTES_PER_COST_UNIT`]. Both branches of a transaction count. Stops counting at `max`.
    pub fn apply_cost(&self, command: &Command, max: u64) -> u64 {
        let mut estimate = Estimate {
            state: self,
            units: 0,
            max,
        };
        match command.without_write_id() {
            Command::Txn(txn) => estimate.add_txn(txn),
            Command::Put { value, .. } => estimate.add_key(value.stored_bytes().len()),
            Command::Discard(_) | Command::Erase(_) => estimate.add(self.writes.len() as u64),
            _ => {}
        }
        command.for_each_value(|put| {
            let large = self.typed_entry(put).filter(|it| it.reference().is_some());
            estimate.add(large.map_or(0, comparison_cost));
        });
        estimate.units.clamp(1, max.max(1))
    }

    /// About how many bytes a command writes to disk: its entry, and the values that it copies.
    /// A range counts with its bounds, not with the keys in it.
    pub fn written_bytes(&self, command: &Command) -> u64 {
        match command.without_write_id() {
            Command::Txn(txn) => {
                let mut written = WrittenBytes::default();
                written.add_txn(self, txn);
                // A transaction that copies more fails.
                (written.entry + written.copied.min(READ_MAX_BYTES)) as u64
            }
            Command::Put { key, value, .. } => pair_bytes(key, value.stored_bytes().len()) as u64,
            _ => 0,
        }
    }

    /// Whether a command would add nothing to the index: each value that it sets replaces one that
    /// takes at least as much memory.
    pub fn only_overwrites(&self, command: &Command) -> bool {
        match command.without_write_id() {
            Command::Put {
                key, value, expiry, ..
            } => !expiry.grants_lease() && !self.value_grows_index(key, value),
            Command::Txn(txn) => !txn.has_op(|op| self.op_grows_index(op)),
            _ => false,
        }
    }

    fn op_grows_index(&self, op: &TxnOp) -> bool {
        match op {
            TxnOp::Put {
                key, value, expiry, ..
            } => expiry.grants_lease() || self.value_grows_index(key, value),
            TxnOp::Update {
                key,
                value: Some(value),
                ..
            } => self.value_grows_index(key, value),
            TxnOp::Add { .. } | TxnOp::Grant { .. } => true,
            _ => false,
        }
    }

    /// Whether the key is new, or its current value takes less memory in the index than this one.
    fn value_grows_index(&self, key: &Key, value: &Value) -> bool {
        let is_large = value.as_bytes().len() > INLINE_VALUE_MAX_BYTES;
        let bytes = if is_large {
            REFERENCE_BYTES
        } else {
            value.stored_bytes().len()
        };
        self.get(key)
            .is_none_or(|old| inline_len(old) < bytes as u64)
    }
}

/// Adds up [`StateView::written_bytes`] for a transaction.
#[derive(Default)]
struct WrittenBytes {
    /// The bytes of the entry in the log.
    entry: usize,
    /// The bytes of the values that updates store again.
    copied: usize,
    /// The largest value that the transaction has set so far. An update may copy it.
    value_max: usize,
}

impl WrittenBytes {
    fn add_txn(&mut self, state: &StateView, txn: &Txn) {
        for Condition { keys, operand, .. } in &txn.conditions {
            self.entry += range_bytes(keys);
            if let Operand::Value(value) = operand {
                self.entry += value.stored_bytes().len();
            }
        }
        for op in txn.then.iter().chain(&txn.otherwise) {
            let bytes = match op {
                TxnOp::Put { key, value, .. }
                | TxnOp::Update {
                    key,
                    value: Some(value),
                    ..
                } => {
                    self.value_max = self.value_max.max(value.stored_bytes().len());
                    pair_bytes(key, value.stored_bytes().len())
                }
                TxnOp::Update {
                    key, value: None, ..
                } => {
                    let stored = state.get(key).map_or(0, IndexEntry::stored_len);
                    // The update copies the stored value, or one that this transaction has set
                    // before.
                    self.copied += stored.max(self.value_max);
                    pair_bytes(key, 0)
                }
                TxnOp::Add { key, .. } | TxnOp::Get { key } => pair_bytes(key, 0),
                TxnOp::Delete { keys } | TxnOp::List { keys, .. } | TxnOp::Scan { keys } => {
                    range_bytes(keys)
                }
                TxnOp::Grant { .. } | TxnOp::Revoke { .. } | TxnOp::Compact { .. } => ELEMENT_BYTES,
                TxnOp::Txn(txn) | TxnOp::Branch(txn) => {
                    self.add_txn(state, txn);
                    ELEMENT_BYTES
                }
            };
            self.entry += bytes;
        }
    }
}

/// Adds up [`StateView::apply_cost`].
struct Estimate<'a> {
    state: &'a StateView,
    units: u64,
    max: u64,
}

impl Estimate<'_> {
    fn add_txn(&mut self, txn: &Txn) {
        for condition in &txn.conditions {
            self.add_range(&condition.keys, usize::MAX, |entry| condition.cost(entry));
        }
        for op in txn.then.iter().chain(&txn.otherwise) {
            match op {
                TxnOp::Put { value, .. }
                | TxnOp::Update {
                    value: Some(value), ..
                } => {
                    self.add_key(value.stored_bytes().len());
                }
                TxnOp::Get { key }
                | TxnOp::Update {
                    key, value: None, ..
                } => self.add_read(key),
                TxnOp::Delete { keys } => self.add_range(keys, usize::MAX, |_| 1),
                TxnOp::List { keys, limit } => {
                    self.add_range(keys, *limit as usize, |entry| key_cost(entry.stored_len()));
                }
                TxnOp::Revoke { lease, .. } => {
                    let key_count = self.state.lease(*lease).map_or(0, |lease| lease.key_count);
                    self.add(u64::from(key_count) + 1);
                }
                TxnOp::Add { .. }
                | TxnOp::Scan { .. }
                | TxnOp::Grant { .. }
                | TxnOp::Compact { .. } => self.add(1),
                TxnOp::Txn(txn) | TxnOp::Branch(txn) => {
                    self.add(1);
                    self.add_txn(txn);
                }
            }
        }
    }

    fn add_range(&mut self, keys: &KeyRange, limit: usize, cost: impl Fn(&IndexEntry) -> u64) {
        self.add(if keys.single_key().is_some() {
            1
        } else {
            RANGE_COST_MIN
        });
        for (_, entry) in self.state.range(keys).take(limit) {
            if self.units >= self.max {
                return;
            }
            self.add(cost(entry));
        }
    }

    fn add_read(&mut self, key: &Key) {
        self.add_key(self.state.get(key).map_or(0, IndexEntry::stored_len));
    }

    fn add_key(&mut self, bytes: usize) {
        self.add(key_cost(bytes));
    }

    fn add(&mut self, units: u64) {
        self.units = self.units.saturating_add(units);
    }
}

fn pair_bytes(key: &Key, value_bytes: usize) -> usize {
    ELEMENT_BYTES + key.as_bytes().len() + value_bytes
}

fn range_bytes(keys: &KeyRange) -> usize {
    ELEMENT_BYTES + keys.start.len() + keys.end.as_ref().map_or(0, Vec::len)
}

const fn key_cost(bytes: usize) -> u64 {
    1 + bytes as u64 / BYTES_PER_COST_UNIT
}
