//! The encoding of a transaction.
//!
//! ```text
//! txn:       u32 conditions, each as below | two lists of operations: u32 count, each as below
//! condition: range | u8 relation = 1 equal, 2 not equal, 3 less, 4 greater | u8 field = 1 value:
//!            value; 2 version, 3 create index, 4 modify index, 5 lease: u64; 6 integer: i64;
//!            7 unchanged: u64 modify index, u64 index of the read
//! operation: u8 kind = 1 put: key, value; 2 add: key, i64; 3 delete: range; 4 get: key;
//!            5 list: range, u32 limit; 6 txn; 7 put with a lease: u64 lease, key, value;
//!            8 grant: u64 lease, or 0, u64 ttl_ms; 9 revoke: u64 lease, u8 known, u64 index;
//!            10 update: key, u8 has a value, value, u8 has a lease, u64 lease, or 0;
//!            11 compact: u64 index; 12 branch: txn; 13 scan: range;
//!            14 put with a TTL: u64 ttl_ms, key, value
//! range:     u16 length, start | u8 = 0 no end, 1 end: u16 length, end; 2 only the key `start`
//! ```

use bitacora_types::{Index, narrow};
use bytes::{BufMut, BytesMut};

use super::fields::{
    DecodeError, Decoder, put_count, put_index, put_key, put_lease, put_value, put_value_and_typing,
};
use crate::command::Expiry;
use crate::command::txn::{
    Condition, Field, KeyRange, LeaseUpdate, NESTING_MAX, Operand, Relation, Txn, TxnOp,
};

/// Smallest size of a condition: a range without bounds, a relation, a field and an empty value.
const CONDITION_MIN_BYTES: usize = 3 + 1 + 1 + 4;
/// Smallest size of an operation: its kind and a range without bounds.
const OP_MIN_BYTES: usize = 1 + 3;
/// Maximum number of conditions and operations. The APIs accept 4096, and `prev_kv` doubles an
/// operation. One takes far more memory than bytes, so the length of a forged proposal is no bound.
const ELEMENTS_MAX: usize = 3 * 4096;

const RELATION_EQUAL: u8 = 1;
const RELATION_NOT_EQUAL: u8 = 2;
const RELATION_LESS: u8 = 3;
const RELATION_GREATER: u8 = 4;

const FIELD_VALUE: u8 = 1;
const FIELD_VERSION: u8 = 2;
const FIELD_CREATE_INDEX: u8 = 3;
const FIELD_MODIFY_INDEX: u8 = 4;
const FIELD_LEASE: u8 = 5;
const FIELD_INTEGER: u8 = 6;
const FIELD_UNCHANGED: u8 = 7;

// What follows the start of a range.
const RANGE_UNBOUNDED: u8 = 0;
const RANGE_BOUNDED: u8 = 1;
const RANGE_SINGLE_KEY: u8 = 2;

// The kinds of operations.
const PUT: u8 = 1;
const ADD: u8 = 2;
const DELETE: u8 = 3;
const GET: u8 = 4;
const LIST: u8 = 5;
const TXN: u8 = 6;
const PUT_WITH_LEASE: u8 = 7;
const GRANT: u8 = 8;
const REVOKE: u8 = 9;
const UPDATE: u8 = 10;
const COMPACT: u8 = 11;
const BRANCH: u8 = 12;
const SCAN: u8 = 13;
const PUT_WITH_TTL: u8 = 14;

pub(super) fn put_txn(out: &mut BytesMut, txn: &Txn) {
    put_count(out, txn.conditions.len());
    for condition in &txn.conditions {
        put_condition(out, condition);
    }
    for ops in [&txn.then, &txn.otherwise] {
        put_count(out, ops.len());
        for op in ops {
            put_op(out, op);
        }
    }
}

fn put_condition(out: &mut BytesMut, condition: &Condition) {
    put_range(out, &condition.keys);
    out.put_u8(match condition.relation {
        Relation::Equal => RELATION_EQUAL,
        Relation::NotEqual => RELATION_NOT_EQUAL,
        Relation::Less => RELATION_LESS,
        Relation::Greater => RELATION_GREATER,
    });
    match &condition.operand {
        Operand::Value(value) => {
            out.put_u8(FIELD_VALUE);
            put_value(out, value);
        }
        Operand::Number(field, number) => {
            out.put_u8(match field {
                Field::Version => FIELD_VERSION,
                Field::CreateIndex => FIELD_CREATE_INDEX,
                Field::ModifyIndex => FIELD_MODIFY_INDEX,
                Field::Lease => FIELD_LEASE,
            });
            out.put_u64_le(*number);
        }
        Operand::Integer(number) => {
            out.put_u8(FIELD_INTEGER);
            out.put_i64_le(*number);
        }
        Operand::Unchanged {
            modify_index,
            read_at,
        } => {
            out.put_u8(FIELD_UNCHANGED);
            out.put_u64_le(*modify_index);
            out.put_u64_le(read_at.get());
        }
    }
}

fn put_op(out: &mut BytesMut, op: &TxnOp) {
    match op {
        TxnOp::Put {
            key,
            value,
            typing,
            expiry,
        } => {
            match *expiry {
                Expiry::Never => out.put_u8(PUT),
                Expiry::WithLease(lease) => {
                    out.put_u8(PUT_WITH_LEASE);
                    out.put_u64_le(lease.get());
                }
                Expiry::After { ttl_ms } => {
                    out.put_u8(PUT_WITH_TTL);
                    out.put_u64_le(ttl_ms);
                }
            }
            put_key(out, key);
            put_value_and_typing(out, value, *typing);
        }
        TxnOp::Update {
            key,
            value,
            typing,
            lease,
        } => {
            out.put_u8(UPDATE);
            put_key(out, key);
            out.put_u8(u8::from(value.is_some()));
            if let Some(value) = value {
                put_value_and_typing(out, value, *typing);
            }
            out.put_u8(u8::from(*lease != LeaseUpdate::Keep));
            match *lease {
                LeaseUpdate::Keep => {}
                LeaseUpdate::Detach => put_lease(out, None),
                LeaseUpdate::Attach(lease) => put_lease(out, Some(lease)),
            }
        }
        TxnOp::Compact { before } => {
            out.put_u8(COMPACT);
            out.put_u64_le(before.get());
        }
        TxnOp::Add { key, amount } => {
            out.put_u8(ADD);
            put_key(out, key);
            out.put_i64_le(*amount);
        }
        TxnOp::Delete { keys } => {
            out.put_u8(DELETE);
            put_range(out, keys);
        }
        TxnOp::Get { key } => {
            out.put_u8(GET);
            put_key(out, key);
        }
        TxnOp::List { keys, limit } => {
            out.put_u8(LIST);
            put_range(out, keys);
            out.put_u32_le(*limit);
        }
        TxnOp::Scan { keys } => {
            out.put_u8(SCAN);
            put_range(out, keys);
        }
        TxnOp::Grant { lease, ttl_ms } => {
            out.put_u8(GRANT);
            put_lease(out, *lease);
            out.put_u64_le(*ttl_ms);
        }
        TxnOp::Revoke { lease, granted } => {
            out.put_u8(REVOKE);
            out.put_u64_le(lease.get());
            put_index(out, *granted);
        }
        TxnOp::Txn(txn) => {
            out.put_u8(TXN);
            put_txn(out, txn);
        }
        TxnOp::Branch(txn) => {
            out.put_u8(BRANCH);
            put_txn(out, txn);
        }
    }
}

/// The bounds are keys, or at most one byte longer.
fn put_range(out: &mut BytesMut, keys: &KeyRange) {
    let put_bound = |out: &mut BytesMut, bound: &[u8]| {
        out.put_u16_le(narrow(bound.len()));
        out.put_slice(bound);
    };
    put_bound(out, &keys.start);
    match &keys.end {
        None => out.put_u8(RANGE_UNBOUNDED),
        Some(_) if keys.single_key().is_some() => out.put_u8(RANGE_SINGLE_KEY),
        Some(end) => {
            out.put_u8(RANGE_BOUNDED);
            put_bound(out, end);
        }
    }
}

impl Decoder<'_> {
    /// Decodes a transaction that is inside `depth` others.
    pub(super) fn txn(&mut self, depth: u32) -> Result<Txn, DecodeError> {
        if depth > NESTING_MAX {
            return Err(DecodeError::TooDeep);
        }
        let count = self.element_count("number of conditions", CONDITION_MIN_BYTES)?;
        let conditions = (0..count)
            .map(|_| self.condition())
            .collect::<Result<_, _>>()?;
        let then = self.ops(depth)?;
        let otherwise = self.ops(depth)?;
        Ok(Txn {
            conditions,
            then,
            otherwise,
            ..Txn::default()
        })
    }

    fn ops(&mut self, depth: u32) -> Result<Vec<TxnOp>, DecodeError> {
        let count = self.element_count("number of operations", OP_MIN_BYTES)?;
        (0..count).map(|_| self.op(depth)).collect()
    }

    fn element_count(
        &mut self,
        what: &'static str,
        min_bytes: usize,
    ) -> Result<usize, DecodeError> {
        let count = self.count(what, min_bytes)?;
        self.elements += count;
        if self.elements > ELEMENTS_MAX {
            return Err(DecodeError::TooLarge);
        }
        Ok(count)
    }

    fn condition(&mut self) -> Result<Condition, DecodeError> {
        Ok(Condition {
            keys: self.range()?,
            relation: self.relation()?,
            operand: self.operand()?,
        })
    }

    fn relation(&mut self) -> Result<Relation, DecodeError> {
        let what = "relation";
        match self.u8(what)? {
            RELATION_EQUAL => Ok(Relation::Equal),
            RELATION_NOT_EQUAL => Ok(Relation::NotEqual),
            RELATION_LESS => Ok(Relation::Less),
            RELATION_GREATER => Ok(Relation::Greater),
            found => Err(DecodeError::Unknown { what, found }),
        }
    }

    fn operand(&mut self) -> Result<Operand, DecodeError> {
        let what = "field";
        let field = match self.u8(what)? {
            FIELD_VALUE => return Ok(Operand::Value(self.value()?)),
            FIELD_INTEGER => {
                return Ok(Operand::Integer(i64::from_le_bytes(self.array("integer")?)));
            }
            FIELD_UNCHANGED => {
                return Ok(Operand::Unchanged {
                    modify_index: self.u64("modify index")?,
                    read_at: Index::new(self.u64("index of the read")?),
                });
            }
            FIELD_VERSION => Field::Version,
            FIELD_CREATE_INDEX => Field::CreateIndex,
            FIELD_MODIFY_INDEX => Field::ModifyIndex,
            FIELD_LEASE => Field::Lease,
            found => return Err(DecodeError::Unknown { what, found }),
        };
        Ok(Operand::Number(field, self.u64("number of a condition")?))
    }

    fn op(&mut self, depth: u32) -> Result<TxnOp, DecodeError> {
        Ok(match self.u8("operation's kind")? {
            PUT => self.put_op(Expiry::Never)?,
            PUT_WITH_LEASE => {
                let lease = self.lease()?;
                self.put_op(Expiry::WithLease(lease))?
            }
            PUT_WITH_TTL => {
                let ttl_ms = self.u64("ttl")?;
                self.put_op(Expiry::After { ttl_ms })?
            }
            GRANT => TxnOp::Grant {
                lease: self.lease_or_none()?,
                ttl_ms: self.u64("ttl")?,
            },
            REVOKE => TxnOp::Revoke {
                lease: self.lease()?,
                granted: self.index()?,
            },
            UPDATE => self.update_op()?,
            COMPACT => TxnOp::Compact {
                before: Index::new(self.u64("index")?),
            },
            ADD => {
                let key = self.key()?;
                TxnOp::Add {
                    key,
                    amount: i64::from_le_bytes(self.array("amount")?),
                }
            }
            DELETE => TxnOp::Delete {
                keys: self.range()?,
            },
            SCAN => TxnOp::Scan {
                keys: self.range()?,
            },
            GET => TxnOp::Get { key: self.key()? },
            LIST => {
                let keys = self.range()?;
                TxnOp::List {
                    keys,
                    limit: self.u32("limit")?,
                }
            }
            TXN => TxnOp::Txn(self.txn(depth + 1)?),
            BRANCH => TxnOp::Branch(self.txn(depth + 1)?),
            found => {
                return Err(DecodeError::Unknown {
                    what: "operation",
                    found,
                });
            }
        })
    }

    /// Reads the key and the value of a put, which follow its expiry.
    fn put_op(&mut self, expiry: Expiry) -> Result<TxnOp, DecodeError> {
        let key = self.key()?;
        let (value, typing) = self.value_and_typing()?;
        Ok(TxnOp::Put {
            key,
            value,
            typing,
            expiry,
        })
    }

    fn update_op(&mut self) -> Result<TxnOp, DecodeError> {
        let key = self.key()?;
        let (value, typing) = self.optional("value", Self::value_and_typing)?.unzip();
        Ok(TxnOp::Update {
            key,
            value,
            typing: typing.unwrap_or_default(),
            lease: self.lease_update()?,
        })
    }

    fn lease_update(&mut self) -> Result<LeaseUpdate, DecodeError> {
        if self.flag("lease")? {
            Ok(LeaseUpdate::replace_with(self.lease_or_none()?))
        } else {
            Ok(LeaseUpdate::Keep)
        }
    }

    fn range(&mut self) -> Result<KeyRange, DecodeError> {
        let start = self.range_bound()?;
        let what = "end of a range";
        match self.u8(what)? {
            RANGE_UNBOUNDED => Ok(KeyRange { start, end: None }),
            RANGE_BOUNDED => {
                let keys = KeyRange {
                    start,
                    end: Some(self.range_bound()?),
                };
                // Each range has only one encoding.
                if keys.single_key().is_some() {
                    return Err(DecodeError::Unknown {
                        what,
                        found: RANGE_BOUNDED,
                    });
                }
                Ok(keys)
            }
            RANGE_SINGLE_KEY if !start.is_empty() => Ok(KeyRange::single(start)),
            found => Err(DecodeError::Unknown { what, found }),
        }
    }
}
