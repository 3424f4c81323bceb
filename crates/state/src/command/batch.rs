//! Translates `POST /write` and `POST /v1/batch` to transactions, and back for `GET /v1/log`.

use bitacora_types::{Index, Key, Value};

use super::txn::{Condition, Field, KeyRange, Operand, Relation, Txn, TxnKind, TxnOp};
use super::{Command, Expiry, Precondition};

/// One change in a batch, or in a line of `POST /v1/stream`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The key.
    pub key: Key,
    /// The new value; `None` deletes the key.
    pub value: Option<Value>,
    /// The operation is allowed only if this holds.
    pub precondition: Precondition,
}

impl From<Operation> for Command {
    fn from(Operation { key, value, precondition }: Operation) -> Self {
        match value {
            Some(value) => Self::Put { key, value, precondition, expiry: Expiry::Never },
            None => Self::Delete { key, precondition },
        }
    }
}

impl Command {
    /// Sets all keys atomically. If a key is repeated, its last value wins.
    pub fn put_all(pairs: Vec<(Key, Value)>) -> Self {
        let then = pairs.into_iter().map(|(key, value)| TxnOp::Put { key, value, lease: None });
        Self::Txn(Txn { kind: TxnKind::Write, then: then.collect(), ..Txn::default() })
    }

    /// Applies all operations, or none if a precondition does not hold. The keys must be distinct.
    pub fn batch(operations: Vec<Operation>) -> Self {
        let mut txn = Txn { kind: TxnKind::Batch, ..Txn::default() };
        for Operation { key, value, precondition } in operations {
            if precondition == Precondition::ModifiedAt(Index::new(0)) {
                // A condition takes 0 as the index of a missing key.
                txn.conditions.extend(to_condition(&key, Precondition::Present));
            }
            txn.conditions.extend(to_condition(&key, precondition));
            txn.then.push(match value {
                Some(value) => TxnOp::Put { key, value, lease: None },
                None => TxnOp::Delete { keys: KeyRange::from(&key) },
            });
        }
        Self::Txn(txn)
    }
}

impl Txn {
    /// The operations from which [`Command::put_all`] or [`Command::batch`] built this transaction.
    pub fn batch_operations(&self) -> impl Iterator<Item = Operation> {
        let mut conditions = self.conditions.iter().peekable();
        self.then.iter().filter_map(move |op| {
            let (key, value) = match op {
                TxnOp::Put { key, value, .. } => (key.clone(), Some(value.clone())),
                TxnOp::Delete { keys } => (Key::new(keys.single_key()?).ok()?, None),
                _ => return None,
            };
            let condition =
                std::iter::from_fn(|| conditions.next_if(|it| it.keys.contains(&key))).last();
            let precondition = condition.map(to_precondition).unwrap_or_default();
            Some(Operation { key, value, precondition })
        })
    }
}

fn to_condition(key: &Key, precondition: Precondition) -> Option<Condition> {
    let (field, relation, number) = match precondition {
        Precondition::None => return None,
        Precondition::Absent => (Field::Version, Relation::Equal, 0),
        Precondition::Present => (Field::Version, Relation::Greater, 0),
        Precondition::ModifiedAt(index) => (Field::ModifyIndex, Relation::Equal, index.get()),
    };
    Some(Condition { keys: key.into(), relation, operand: Operand::Number(field, number) })
}

fn to_precondition(condition: &Condition) -> Precondition {
    match (&condition.operand, condition.relation) {
        (Operand::Number(Field::ModifyIndex, index), _) => {
            Precondition::ModifiedAt(Index::new(*index))
        }
        (_, Relation::Equal) => Precondition::Absent,
        _ => Precondition::Present,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_translated_without_loss() {
        let at = |index| Precondition::ModifiedAt(Index::new(index));
        let preconditions =
            [at(0), Precondition::None, Precondition::Absent, at(7), Precondition::Present];
        let operation = |(number, precondition): (i64, _)| Operation {
            key: Key::new(number.to_string()).unwrap(),
            value: (number % 2 == 0).then(|| Value::from(number)),
            precondition,
        };
        let operations: Vec<_> = (0..).zip(preconditions.repeat(2)).map(operation).collect();
        let Command::Txn(txn) = Command::batch(operations.clone()) else { unreachable!() };
        assert_eq!(txn.batch_operations().collect::<Vec<_>>(), operations);
    }
}
