//! Estimates how much work and space a command takes when it is applied.

use bitacora_types::{Key, KeyEntry, Value};

use super::kv::StateView;
use crate::command::txn::{KeyRange, Txn, TxnOp};
use crate::command::{Command, Expiry};

/// Reading or writing this many bytes costs as much as changing one key.
pub const BYTES_PER_COST_UNIT: u64 = 4 << 10;
/// The minimum cost of a range. Entries that are not applied yet may add keys to it.
const RANGE_COST_MIN: u64 = 16;

impl StateView {
    /// The keys that a command reads or changes in this state, plus its bytes in units of
    /// [`BYTES_PER_COST_UNIT`]. Both branches of a transaction count. Stops counting at `max`.
    pub fn apply_cost(&self, command: &Command, max: u64) -> u64 {
        let mut estimate = Estimate { state: self, units: 0, max };
        match command.without_write_id() {
            Command::Txn(txn) => estimate.add_txn(txn),
            Command::Put { value, .. } => estimate.add_key(value.stored_bytes().len()),
            _ => {}
        }
        estimate.units.clamp(1, max.max(1))
    }

    /// Whether a command would add nothing to this state: each value that it sets replaces one that
    /// is at least as long.
    pub fn only_overwrites(&self, command: &Command) -> bool {
        let grows = |key: &Key, value: &Value| {
            self.get(key).is_none_or(|old| value_len(old) < value.stored_bytes().len())
        };
        match command.without_write_id() {
            Command::Put { key, value, expiry: Expiry::Never | Expiry::WithLease(_), .. } => {
                !grows(key, value)
            }
            Command::Txn(txn) => !txn.has_op(|op| match op {
                TxnOp::Put { key, value, .. } | TxnOp::Update { key, value: Some(value), .. } => {
                    grows(key, value)
                }
                op => matches!(op, TxnOp::Add { .. } | TxnOp::Grant { .. }),
            }),
            _ => false,
        }
    }
}

struct Estimate<'a> {
    state: &'a StateView,
    units: u64,
    max: u64,
}

impl Estimate<'_> {
    fn add_txn(&mut self, txn: &Txn) {
        for condition in &txn.conditions {
            self.add_range(&condition.keys, usize::MAX, |_| condition.operand.value_len());
        }
        for op in txn.then.iter().chain(&txn.otherwise) {
            match op {
                TxnOp::Put { value, .. } | TxnOp::Update { value: Some(value), .. } => {
                    self.add_key(value.stored_bytes().len());
                }
                TxnOp::Get { key } | TxnOp::Update { key, value: None, .. } => self.add_read(key),
                TxnOp::Delete { keys } => self.add_range(keys, usize::MAX, |_| 0),
                TxnOp::List { keys, limit } => self.add_range(keys, *limit as usize, value_len),
                TxnOp::Revoke { lease, .. } => {
                    self.add(self.state.lease(*lease).map_or(1, |it| u64::from(it.key_count) + 1));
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

    fn add_range(&mut self, keys: &KeyRange, limit: usize, bytes: impl Fn(&KeyEntry) -> usize) {
        self.add(if keys.single_key().is_some() { 1 } else { RANGE_COST_MIN });
        for (_, entry) in self.state.range(keys).take(limit) {
            if self.units >= self.max {
                return;
            }
            self.add_key(bytes(entry));
        }
    }

    fn add_read(&mut self, key: &Key) {
        self.add_key(self.state.get(key).map_or(0, value_len));
    }

    fn add_key(&mut self, bytes: usize) {
        self.add(1 + bytes as u64 / BYTES_PER_COST_UNIT);
    }

    fn add(&mut self, units: u64) {
        self.units = self.units.saturating_add(units);
    }
}

fn value_len(entry: &KeyEntry) -> usize {
    entry.value().stored_bytes().len()
}
