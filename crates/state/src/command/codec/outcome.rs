//! The encoding of an outcome, as it is stored to deduplicate retries.
//!
//! ```text
//! u8 kind = 1 applied; 2 put, 3 deleted: u8 existed, u64 previous index
//!         | 5 txn: result; 6 txn failed: u8 reason, key or u64 number or nothing
//!         | 7 rejected: u32 operation, u8 exists, u64 actual index; 8 cancelled
//! result: u8 succeeded | u32 results, each: u8 kind = 1 put: u8 created; 2 added: i64;
//!         3 deleted: u64; 4 got: u8 found, item; 5 listed: u32 items, each an item, u8 more, key;
//!         6 txn: result; 7 granted: u64 lease; 8 revoked: u8 existed, u64 keys;
//!         9 evicted; 10 compacted
//! item:   key | value | u64 create index | u64 modify index | u64 version | u64 lease, or 0
//! ```

use bitacora_types::{Index, Key, KeyEntry, KeyMetadata};
use bytes::{BufMut, BytesMut};

use super::fields::{DecodeError, Decoder, put_count, put_index, put_key, put_lease, put_value};
use crate::command::Outcome;
use crate::command::txn::{NESTING_MAX, TxnError, TxnOpResult, TxnResult};

/// Smallest size of an item: a key of one byte, an empty value and four numbers.
const ITEM_MIN_BYTES: usize = 2 + 1 + 4 + 32;
/// Smallest size of a result: its kind.
const RESULT_MIN_BYTES: usize = 1;

/// Encodes an outcome of a client's command.
pub fn encode_outcome(outcome: &Outcome) -> Vec<u8> {
    let mut out = BytesMut::new();
    match outcome {
        Outcome::Applied => out.put_u8(1),
        Outcome::Put { previous } => {
            out.put_u8(2);
            put_index(&mut out, *previous);
        }
        Outcome::Deleted { previous } => {
            out.put_u8(3);
            put_index(&mut out, *previous);
        }
        Outcome::Txn(txn_result) => {
            out.put_u8(5);
            put_txn_result(&mut out, txn_result);
        }
        Outcome::TxnFailed(error) => {
            out.put_u8(6);
            put_txn_error(&mut out, error);
        }
        Outcome::Rejected { operation, actual } => {
            out.put_u8(7);
            out.put_u32_le(*operation);
            put_index(&mut out, *actual);
        }
        // The others never result from the first attempt of a write, so they are never stored.
        Outcome::Cancelled
        | Outcome::Duplicate { .. }
        | Outcome::WriteIdConflict
        | Outcome::Token(_)
        | Outcome::Denied(_)
        | Outcome::Noop => out.put_u8(8),
    }
    out.to_vec()
}

/// Decodes an outcome.
pub fn decode_outcome(bytes: &[u8]) -> Result<Outcome, DecodeError> {
    let mut input = Decoder(bytes);
    let outcome = match input.u8("outcome")? {
        1 => Outcome::Applied,
        2 => Outcome::Put {
            previous: input.index()?,
        },
        3 => Outcome::Deleted {
            previous: input.index()?,
        },
        5 => Outcome::Txn(input.txn_result(0)?),
        6 => Outcome::TxnFailed(input.txn_error()?),
        7 => Outcome::Rejected {
            operation: input.u32("operation")?,
            actual: input.index()?,
        },
        8 => Outcome::Cancelled,
        found => {
            return Err(DecodeError::Unknown {
                what: "outcome",
                found,
            });
        }
    };
    match input.0.len() {
        0 => Ok(outcome),
        trailing => Err(DecodeError::TrailingBytes(trailing)),
    }
}

fn put_txn_error(out: &mut BytesMut, error: &TxnError) {
    match error {
        TxnError::NotANumber(key) => {
            out.put_u8(1);
            put_key(out, key);
        }
        TxnError::Overflow(key) => {
            out.put_u8(2);
            put_key(out, key);
        }
        TxnError::TooManyKeys(limit) => {
            out.put_u8(3);
            out.put_u64_le(*limit as u64);
        }
        TxnError::TooManyBytes(limit) => {
            out.put_u8(4);
            out.put_u64_le(*limit as u64);
        }
        TxnError::NoSuchLease(lease) => {
            out.put_u8(5);
            out.put_u64_le(lease.get());
        }
        TxnError::LeaseExists(lease) => {
            out.put_u8(6);
            out.put_u64_le(lease.get());
        }
        TxnError::Evicted => out.put_u8(7),
        TxnError::LeaseFull(lease) => {
            out.put_u8(8);
            out.put_u64_le(lease.get());
        }
        TxnError::NoSuchKey(key) => {
            out.put_u8(9);
            put_key(out, key);
        }
        TxnError::InvalidCompactionIndex(index) => {
            out.put_u8(10);
            out.put_u64_le(index.get());
        }
    }
}

fn put_txn_result(out: &mut BytesMut, TxnResult { succeeded, results }: &TxnResult) {
    out.put_u8(u8::from(*succeeded));
    put_count(out, results.len());
    for result in results {
        match result {
            TxnOpResult::Put { created } => {
                out.put_u8(1);
                out.put_u8(u8::from(*created));
            }
            TxnOpResult::Added { value } => {
                out.put_u8(2);
                out.put_i64_le(*value);
            }
            TxnOpResult::Deleted { count } => {
                out.put_u8(3);
                out.put_u64_le(*count);
            }
            TxnOpResult::Got(item) => {
                out.put_u8(4);
                out.put_u8(u8::from(item.is_some()));
                if let Some(item) = item {
                    put_item(out, item);
                }
            }
            TxnOpResult::Listed { items, next } => {
                out.put_u8(5);
                put_count(out, items.len());
                for item in items {
                    put_item(out, item);
                }
                out.put_u8(u8::from(next.is_some()));
                if let Some(key) = next {
                    put_key(out, key);
                }
            }
            TxnOpResult::Txn(txn_result) => {
                out.put_u8(6);
                put_txn_result(out, txn_result);
            }
            TxnOpResult::Granted { lease } => {
                out.put_u8(7);
                put_lease(out, Some(*lease));
            }
            TxnOpResult::Revoked { keys } => {
                out.put_u8(8);
                put_index(out, keys.map(Index::new));
            }
            TxnOpResult::Evicted | TxnOpResult::Scanned(_) => out.put_u8(9),
            TxnOpResult::Compacted => out.put_u8(10),
        }
    }
}

fn put_item(out: &mut BytesMut, (key, entry): &(Key, KeyEntry)) {
    put_key(out, key);
    put_value(out, entry.value());
    let KeyMetadata {
        create_index,
        modify_index,
        version,
        lease,
    } = entry.metadata();
    out.put_u64_le(create_index.get());
    out.put_u64_le(modify_index.get());
    out.put_u64_le(version);
    put_lease(out, lease);
}

impl Decoder<'_> {
    fn txn_error(&mut self) -> Result<TxnError, DecodeError> {
        let limit = |input: &mut Self| {
            Ok::<_, DecodeError>(usize::try_from(input.u64("limit")?).unwrap_or(usize::MAX))
        };
        Ok(match self.u8("reason")? {
            1 => TxnError::NotANumber(self.key()?),
            2 => TxnError::Overflow(self.key()?),
            3 => TxnError::TooManyKeys(limit(self)?),
            4 => TxnError::TooManyBytes(limit(self)?),
            5 => TxnError::NoSuchLease(self.lease()?),
            6 => TxnError::LeaseExists(self.lease()?),
            7 => TxnError::Evicted,
            8 => TxnError::LeaseFull(self.lease()?),
            9 => TxnError::NoSuchKey(self.key()?),
            10 => TxnError::InvalidCompactionIndex(Index::new(self.u64("index")?)),
            found => {
                return Err(DecodeError::Unknown {
                    what: "reason",
                    found,
                });
            }
        })
    }

    fn txn_result(&mut self, depth: u32) -> Result<TxnResult, DecodeError> {
        if depth > NESTING_MAX {
            return Err(DecodeError::TooDeep);
        }
        let succeeded = self.flag("succeeded")?;
        let count = self.count("number of results", RESULT_MIN_BYTES)?;
        let results = (0..count)
            .map(|_| self.result(depth))
            .collect::<Result<_, _>>()?;
        Ok(TxnResult { succeeded, results })
    }

    fn result(&mut self, depth: u32) -> Result<TxnOpResult, DecodeError> {
        Ok(match self.u8("result")? {
            1 => TxnOpResult::Put {
                created: self.flag("created")?,
            },
            2 => TxnOpResult::Added {
                value: i64::from_le_bytes(self.array("sum")?),
            },
            3 => TxnOpResult::Deleted {
                count: self.u64("deleted")?,
            },
            4 => TxnOpResult::Got(if self.flag("found")? {
                Some(self.item()?)
            } else {
                None
            }),
            5 => {
                let count = self.count("number of items", ITEM_MIN_BYTES)?;
                let items = (0..count).map(|_| self.item()).collect::<Result<_, _>>()?;
                let next = if self.flag("more")? {
                    Some(self.key()?)
                } else {
                    None
                };
                TxnOpResult::Listed { items, next }
            }
            6 => TxnOpResult::Txn(self.txn_result(depth.saturating_add(1))?),
            7 => TxnOpResult::Granted {
                lease: self.lease()?,
            },
            8 => TxnOpResult::Revoked {
                keys: self.index()?.map(Index::get),
            },
            9 => TxnOpResult::Evicted,
            10 => TxnOpResult::Compacted,
            found => {
                return Err(DecodeError::Unknown {
                    what: "result",
                    found,
                });
            }
        })
    }

    fn item(&mut self) -> Result<(Key, KeyEntry), DecodeError> {
        let key = self.key()?;
        let value = self.value()?;
        let create_index = Index::new(self.u64("create index")?);
        let modify_index = Index::new(self.u64("modify index")?);
        let version = self.u64("version")?;
        let lease = self.lease_or_none()?;
        Ok((
            key,
            KeyEntry::new(
                value,
                KeyMetadata {
                    create_index,
                    modify_index,
                    version,
                    lease,
                },
            ),
        ))
    }
}
