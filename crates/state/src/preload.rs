//! Reads the values that a transaction may need, before it is proposed. An entry that needs a
//! damaged value would stop the node from applying.

use bitacora_types::{IndexEntry, Key};

use crate::command::Command;
use crate::command::txn::{Condition, KeyRange, Operand, Txn, TxnOp};
use crate::kv::StateView;
use crate::tables::ReadError;
use crate::txn::{COMPARED_MAX, TxnAbort};

/// More keys or bytes need a blocking view, even if they are cached.
const KEYS_MAX: usize = 256;
const BYTES_MAX: usize = 2 << 20;

/// A range whose values a transaction reads: at most so many, and for this condition if any.
type ValueRead<'a> = (KeyRange, usize, Option<&'a Condition>);

/// Includes both branches, because the entries before the transaction may decide between them.
fn value_reads(txn: &Txn) -> Vec<ValueRead<'_>> {
    let conditions = txn
        .conditions
        .iter()
        .filter(|it| matches!(it.operand, Operand::Value(_)));
    let ops = txn
        .then
        .iter()
        .chain(&txn.otherwise)
        .flat_map(|op| match op {
            TxnOp::Get { key }
            | TxnOp::Update {
                key, value: None, ..
            } => vec![(key.into(), 1, None)],
            TxnOp::List { keys, limit } => vec![(keys.clone(), *limit as usize, None)],
            TxnOp::Txn(txn) | TxnOp::Branch(txn) => value_reads(txn),
            _ => Vec::new(),
        });
    conditions
        .map(|it| (it.keys.clone(), usize::MAX, Some(it)))
        .chain(ops)
        .collect()
}

impl StateView {
    /// Whether [`Self::preload`] may take as long, and as much memory, as a large delete.
    pub fn is_large_preload(&self, command: &Command) -> bool {
        self.apply_cost(command, KEYS_MAX as u64) == KEYS_MAX as u64
    }

    /// Reads exactly what the transaction would read now.
    fn preload_by_dry_run(&self, command: &Command, txn: &Txn) -> Result<(), ReadError> {
        if self.is_large_preload(command) {
            self.values.disk()?;
        }
        if let Err(TxnAbort::Unreadable(error)) = self.dry_run_txn(txn) {
            Err(error)
        } else {
            Ok(())
        }
    }

    /// Checks that the values which a command may read are readable, and caches them.
    pub fn preload(&self, command: &Command) -> Result<(), ReadError> {
        let (Command::Txn(txn), Some(tables)) = (command.without_write_id(), &self.values.tables)
        else {
            return Ok(());
        };
        let reads = value_reads(txn);
        let load = |(key, entry): (&Key, &IndexEntry), condition: Option<&Condition>| {
            let is_needed = condition.is_none_or(|condition| condition.needs_value(entry));
            is_needed
                .then(|| self.values.load(key, entry))
                .transpose()
                .map(drop)
        };
        let mut keys_read = 0;
        let mut bytes_read = 0;
        let mut is_truncated = false;
        for (keys, limit, condition) in &reads {
            for found in self.range(keys).take(*limit) {
                keys_read = keys_read + 1;
                bytes_read = bytes_read + found.1.stored_len();
                if keys_read > KEYS_MAX || bytes_read > BYTES_MAX {
                    self.values.disk()?;
                }
                if keys_read > COMPARED_MAX || bytes_read > COMPARED_MAX << 10 {
                    is_truncated = true;
                    break;
                }
                load(found, *condition)?;
            }
        }
        // The deletes of a transaction move other keys into its lists.
        let is_list =
            |(keys, _, condition): &ValueRead| condition.is_none() && keys.single_key().is_none();
        if is_truncated || reads.iter().any(is_list) {
            self.preload_by_dry_run(command, txn)?;
        }
        if reads.is_empty() || !tables.is_damaged(0..u64::MAX) {
            return Ok(());
        }
        self.values.disk()?;
        // Without limits, because deletes may move any key of a range into a list.
        let is_suspect = |(_, entry): &(&Key, &IndexEntry)| self.values.is_suspect(entry);
        reads.iter().try_for_each(|(keys, _, condition)| {
            self.range(keys)
                .filter(is_suspect)
                .try_for_each(|it| load(it, *condition))
        })
    }
}
