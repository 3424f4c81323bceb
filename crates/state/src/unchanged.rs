//! The condition that a key is as its client has read it
//! (`docs/adr/0056-deleted-keys-and-erased-bytes.md`).

use std::collections::BTreeSet;

use bitacora_types::{Index, Key, Value, WriteId};

use crate::command::txn::{Operand, Txn, TxnOp};
use crate::command::{Command, command_hash};
use crate::kv::StateView;
use crate::owner::Owner;
use crate::tables::ReadError;

impl StateView {
    /// Whether [`Operand::Unchanged`] holds. False if the state cannot tell.
    pub(crate) fn is_unchanged(&self, key: &Key, modify_index: u64, read_at: Index) -> bool {
        let is_same = match self.get(key) {
            Some(entry) => entry.metadata().modify_index.get() == modify_index,
            None => modify_index == 0 && !self.recent_lives.may_have_lived_after(key, read_at),
        };
        is_same && !self.may_be_erased_after(key, read_at)
    }

    fn may_be_erased_after(&self, key: &Key, index: Index) -> bool {
        let from = index.next();
        match self.values.erasures.get(key) {
            Some(erasure) => erasure.index >= from,
            None => self.may_lack_erasures(from),
        }
    }

    /// Whether this is the retry of a write whose values may have been erased since it was applied.
    pub fn repeats_erased_values(&self, owner: Owner, id: &WriteId, command: &Command) -> bool {
        let Some(first) = self.find_write(owner, id) else {
            return false;
        };
        let mut is_erased = false;
        command.for_each_value(|put| {
            is_erased |= self.may_be_erased_after(put.key, first.position.index);
        });
        is_erased && first.command_hash == command_hash(command)
    }

    /// Prepares a command with conditions of this kind for the log. Those that hold now are marked
    /// as read now, so that the state can judge them. Values that an erasure has overtaken are
    /// emptied, so that no log gets them again.
    ///
    /// # Errors
    /// The history is needed, and a table cannot be read.
    pub fn renew_reads(&self, owner: Owner, command: &mut Command) -> Result<(), ReadError> {
        match command {
            Command::Txn(txn) => self.renew_txn_reads(txn),
            Command::Idempotent { id, command, .. } => {
                // A retry must keep its hash, to get the outcome of the first attempt.
                let first = self.find_write(owner, id);
                if first.is_some_and(|first| first.command_hash == command_hash(command)) {
                    return Ok(());
                }
                self.renew_reads(owner, command)
            }
            _ => Ok(()),
        }
    }

    /// The keys whose conditions fail, now and later, because of an erasure.
    fn overtaken_keys(&self, txn: &Txn) -> BTreeSet<Key> {
        let overtaken = txn.conditions.iter().filter_map(|condition| {
            let Operand::Unchanged { read_at, .. } = condition.operand else {
                return None;
            };
            let key = condition.key()?;
            self.may_be_erased_after(&key, read_at).then_some(key)
        });
        overtaken.collect()
    }

    /// Handles an entry `index` that was on its way while its values were erased.
    pub(crate) fn erase_overtaken_values(&mut self, index: Index, txn: &Txn) {
        let overtaken = self.overtaken_keys(txn);
        let mut puts = txn.then.iter().filter_map(TxnOp::put_value);
        if !overtaken.is_empty()
            && puts.any(|put| overtaken.contains(put.key) && !put.value.as_bytes().is_empty())
        {
            self.count_as_erasure(index);
        }
        for op in txn.then.iter().chain(&txn.otherwise) {
            if let TxnOp::Txn(nested) = op {
                self.erase_overtaken_values(index, nested);
            }
        }
    }

    fn renew_txn_reads(&self, txn: &mut Txn) -> Result<(), ReadError> {
        let now = self.next_index().previous().unwrap_or_default();
        let erased = self.overtaken_keys(txn);
        for condition in &mut txn.conditions {
            let Some(key) = condition.key() else { continue };
            let Operand::Unchanged {
                modify_index,
                read_at,
            } = &mut condition.operand
            else {
                continue;
            };
            if erased.contains(&key) {
                continue;
            }
            if self.is_unchanged(&key, *modify_index, *read_at)
                || self.shows_no_change_after(&key, *read_at)?
            {
                *read_at = now.max(*read_at);
            }
        }

        for op in &mut txn.then {
            if let TxnOp::Put { key, value, .. }
            | TxnOp::Update {
                key,
                value: Some(value),
                ..
            } = op
                && erased.contains(key)
            {
                *value = Value::default();
            }
        }
        for op in txn.then.iter_mut().chain(&mut txn.otherwise) {
            if let TxnOp::Txn(nested) = op {
                self.renew_txn_reads(nested)?;
            }
        }
        Ok(())
    }

    /// Whether the history proves that no entry after `index` has changed the key.
    fn shows_no_change_after(&self, key: &Key, index: Index) -> Result<bool, ReadError> {
        if self.check_retained(index.next()).is_err() {
            return Ok(false);
        }
        let first = self.first_changes(&key.into(), index.next())?.next();
        Ok(first.transpose()?.is_none())
    }
}
