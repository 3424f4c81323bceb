//! Reads the values that a command may need, before it is proposed. An entry that needs a
//! damaged value would stop the node from applying.

use bitacora_types::{IndexEntry, Key};

use crate::command::Command;
use crate::command::txn::{Condition, KeyRange, Operand, Txn, TxnOp};
use crate::kv::StateView;
use crate::tables::ReadError;
use crate::txn::{COMPARED_MAX, TxnAbort};
use crate::values::Values;

/// Reading more keys or bytes than this needs a blocking view, even if they are cached.
const KEYS_MAX: usize = 256;
const BYTES_MAX: usize = 2 << 20;
/// No transaction compares more bytes than this, because each KiB counts as one key.
const COMPARED_MAX_BYTES: usize = COMPARED_MAX << 10;

/// A range whose values a transaction may read.
struct ValueRead<'a> {
    keys: KeyRange,
    /// The maximum number of keys.
    limit: usize,
    /// The condition that compares the values. `None` if an operation returns or copies them.
    condition: Option<&'a Condition>,
}

impl ValueRead<'_> {
    fn is_list(&self) -> bool {
        self.condition.is_none() && self.keys.single_key().is_none()
    }

    /// Loads the value of one of its keys, unless the condition does not depend on it.
    fn load(&self, values: &Values, key: &Key, entry: &IndexEntry) -> Result<(), ReadError> {
        if self
            .condition
            .is_none_or(|condition| condition.needs_value(entry))
        {
            values.load(key, entry)?;
        }
        Ok(())
    }
}

/// Collects the reads of both branches, because the entries before the transaction may decide
/// between them.
fn collect_reads<'a>(txn: &'a Txn, reads: &mut Vec<ValueRead<'a>>) {
    for condition in &txn.conditions {
        if matches!(condition.operand, Operand::Value(_)) {
            reads.push(ValueRead {
                keys: condition.keys.clone(),
                limit: usize::MAX,
                condition: Some(condition),
            });
        }
    }
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            TxnOp::Get { key }
            | TxnOp::Update {
                key, value: None, ..
            } => reads.push(ValueRead {
                keys: key.into(),
                limit: 1,
                condition: None,
            }),
            TxnOp::List { keys, limit } => reads.push(ValueRead {
                keys: keys.clone(),
                limit: *limit as usize,
                condition: None,
            }),
            TxnOp::Txn(txn) | TxnOp::Branch(txn) => collect_reads(txn, reads),
            _ => {}
        }
    }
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
    ///
    /// # Errors
    /// Those of [`Values::load`]. On a view that must not block, also [`ReadError::NotCached`] if
    /// there is much to read, or if a table is known to be damaged.
    pub fn preload(&self, command: &Command) -> Result<(), ReadError> {
        let Some(tables) = &self.values.tables else {
            return Ok(());
        };
        let mut reads = self.content_type_reads(command);
        let Command::Txn(txn) = command.without_write_id() else {
            return self.preload_ranges(&reads).map(drop);
        };
        collect_reads(txn, &mut reads);

        let is_complete = self.preload_ranges(&reads)?;
        // The deletes of a transaction move other keys into its lists.
        if !is_complete || reads.iter().any(ValueRead::is_list) {
            self.preload_by_dry_run(command, txn)?;
        }
        if !reads.is_empty() && tables.is_damaged(0..u64::MAX) {
            self.preload_suspects(&reads)?;
        }
        Ok(())
    }

    /// The keys whose content type the puts of a command need.
    fn content_type_reads(&self, command: &Command) -> Vec<ValueRead<'static>> {
        let mut reads = Vec::new();
        command.for_each_value(|put| {
            reads.extend(self.typed_entry(put).map(|_| ValueRead {
                keys: put.key.into(),
                limit: 1,
                condition: None,
            }));
        });
        reads
    }

    /// Loads the values in the ranges. Returns false if it has left some out, because there are
    /// more than a transaction can read.
    fn preload_ranges(&self, reads: &[ValueRead<'_>]) -> Result<bool, ReadError> {
        let mut keys_read = 0;
        let mut bytes_read = 0;
        for read in reads {
            for (key, entry) in self.range(&read.keys).take(read.limit) {
                keys_read += 1;
                bytes_read += entry.stored_len();
                if keys_read > KEYS_MAX || bytes_read > BYTES_MAX {
                    self.values.disk()?;
                }
                if keys_read > COMPARED_MAX || bytes_read > COMPARED_MAX_BYTES {
                    return Ok(false);
                }
                read.load(&self.values, key, entry)?;
            }
        }
        Ok(true)
    }

    /// Loads the values in the ranges that are in damaged tables. It ignores the limits of the
    /// ranges, because deletes may move any key of a range into a list.
    fn preload_suspects(&self, reads: &[ValueRead<'_>]) -> Result<(), ReadError> {
        self.values.disk()?;
        for read in reads {
            for (key, entry) in self.range(&read.keys) {
                if self.values.is_suspect(entry) {
                    read.load(&self.values, key, entry)?;
                }
            }
        }
        Ok(())
    }
}
