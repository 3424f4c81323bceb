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

const OUTCOME_APPLIED: u8 = 1;
const OUTCOME_PUT: u8 = 2;
const OUTCOME_DELETED: u8 = 3;
const OUTCOME_TXN: u8 = 5;
const OUTCOME_TXN_FAILED: u8 = 6;
const OUTCOME_REJECTED: u8 = 7;
const OUTCOME_CANCELLED: u8 = 8;

const ERROR_NOT_A_NUMBER: u8 = 1;
const ERROR_OVERFLOW: u8 = 2;
const ERROR_TOO_MANY_KEYS: u8 = 3;
const ERROR_TOO_MANY_BYTES: u8 = 4;
const ERROR_NO_SUCH_LEASE: u8 = 5;
const ERROR_LEASE_EXISTS: u8 = 6;
const ERROR_EVICTED: u8 = 7;
const ERROR_LEASE_FULL: u8 = 8;
const ERROR_NO_SUCH_KEY: u8 = 9;
const ERROR_INVALID_COMPACTION_INDEX: u8 = 10;
const ERROR_NOT_JSON: u8 = 11;

const RESULT_PUT: u8 = 1;
const RESULT_ADDED: u8 = 2;
const RESULT_DELETED: u8 = 3;
const RESULT_GOT: u8 = 4;
const RESULT_LISTED: u8 = 5;
const RESULT_TXN: u8 = 6;
const RESULT_GRANTED: u8 = 7;
const RESULT_REVOKED: u8 = 8;
const RESULT_EVICTED: u8 = 9;
const RESULT_COMPACTED: u8 = 10;

/// Encodes an outcome of a client's command.
pub fn encode_outcome(outcome: &Outcome) -> Vec<u8> {
    let mut out = BytesMut::new();
    match outcome {
        Outcome::Applied => out.put_u8(OUTCOME_APPLIED),
        Outcome::Put { previous } => {
            out.put_u8(OUTCOME_PUT);
            put_index(&mut out, *previous);
        }
        Outcome::Deleted { previous } => {
            out.put_u8(OUTCOME_DELETED);
            put_index(&mut out, *previous);
        }
        Outcome::Txn(txn_result) => {
            out.put_u8(OUTCOME_TXN);
            put_txn_result(&mut out, txn_result);
        }
        Outcome::TxnFailed(error) => {
            out.put_u8(OUTCOME_TXN_FAILED);
            put_txn_error(&mut out, error);
        }
        Outcome::Rejected { operation, actual } => {
            out.put_u8(OUTCOME_REJECTED);
            out.put_u32_le(*operation);
            put_index(&mut out, *actual);
        }
        // The others never result from the first attempt of a write, so they are never stored.
        Outcome::Cancelled
        | Outcome::Duplicate { .. }
        | Outcome::WriteIdConflict
        | Outcome::WriteIdEvicted
        | Outcome::Token(_)
        | Outcome::Denied(_)
        | Outcome::Noop => out.put_u8(OUTCOME_CANCELLED),
    }
    out.to_vec()
}

/// Decodes an outcome.
///
/// # Errors
/// The bytes are truncated, have an unknown kind or an invalid field, or continue after the
/// outcome.
pub fn decode_outcome(bytes: &[u8]) -> Result<Outcome, DecodeError> {
    let mut input = Decoder::new(bytes);
    let outcome = match input.u8("outcome")? {
        OUTCOME_APPLIED => Outcome::Applied,
        OUTCOME_PUT => Outcome::Put {
            previous: input.index()?,
        },
        OUTCOME_DELETED => Outcome::Deleted {
            previous: input.index()?,
        },
        OUTCOME_TXN => Outcome::Txn(input.txn_result(0)?),
        OUTCOME_TXN_FAILED => Outcome::TxnFailed(input.txn_error()?),
        OUTCOME_REJECTED => Outcome::Rejected {
            operation: input.u32("operation")?,
            actual: input.index()?,
        },
        OUTCOME_CANCELLED => Outcome::Cancelled,
        found => {
            return Err(DecodeError::Unknown {
                what: "outcome",
                found,
            });
        }
    };
    input.finish()?;
    Ok(outcome)
}

fn put_txn_error(out: &mut BytesMut, error: &TxnError) {
    match error {
        TxnError::NotANumber(key) => {
            out.put_u8(ERROR_NOT_A_NUMBER);
            put_key(out, key);
        }
        TxnError::Overflow(key) => {
            out.put_u8(ERROR_OVERFLOW);
            put_key(out, key);
        }
        TxnError::TooManyKeys(limit) => {
            out.put_u8(ERROR_TOO_MANY_KEYS);
            out.put_u64_le(*limit as u64);
        }
        TxnError::TooManyBytes(limit) => {
            out.put_u8(ERROR_TOO_MANY_BYTES);
            out.put_u64_le(*limit as u64);
        }
        TxnError::NoSuchLease(lease) => {
            out.put_u8(ERROR_NO_SUCH_LEASE);
            out.put_u64_le(lease.get());
        }
        TxnError::LeaseExists(lease) => {
            out.put_u8(ERROR_LEASE_EXISTS);
            out.put_u64_le(lease.get());
        }
        TxnError::Evicted => out.put_u8(ERROR_EVICTED),
        TxnError::LeaseFull(lease) => {
            out.put_u8(ERROR_LEASE_FULL);
            out.put_u64_le(lease.get());
        }
        TxnError::NoSuchKey(key) => {
            out.put_u8(ERROR_NO_SUCH_KEY);
            put_key(out, key);
        }
        TxnError::NotJson(key) => {
            out.put_u8(ERROR_NOT_JSON);
            put_key(out, key);
        }
        TxnError::InvalidCompactionIndex(index) => {
            out.put_u8(ERROR_INVALID_COMPACTION_INDEX);
            out.put_u64_le(index.get());
        }
    }
}

fn put_txn_result(out: &mut BytesMut, txn: &TxnResult) {
    out.put_u8(u8::from(txn.succeeded));
    put_count(out, txn.results.len());
    for result in &txn.results {
        match result {
            TxnOpResult::Put { created } => {
                out.put_u8(RESULT_PUT);
                out.put_u8(u8::from(*created));
            }
            TxnOpResult::Added { value } => {
                out.put_u8(RESULT_ADDED);
                out.put_i64_le(*value);
            }
            TxnOpResult::Deleted { count } => {
                out.put_u8(RESULT_DELETED);
                out.put_u64_le(*count);
            }
            TxnOpResult::Got(item) => {
                out.put_u8(RESULT_GOT);
                out.put_u8(u8::from(item.is_some()));
                if let Some((key, entry)) = item {
                    put_item(out, key, entry);
                }
            }
            TxnOpResult::Listed { items, next } => {
                out.put_u8(RESULT_LISTED);
                put_count(out, items.len());
                for (key, entry) in items {
                    put_item(out, key, entry);
                }
                out.put_u8(u8::from(next.is_some()));
                if let Some(key) = next {
                    put_key(out, key);
                }
            }
            TxnOpResult::Txn(txn_result) => {
                out.put_u8(RESULT_TXN);
                put_txn_result(out, txn_result);
            }
            TxnOpResult::Granted { lease } => {
                out.put_u8(RESULT_GRANTED);
                put_lease(out, Some(*lease));
            }
            TxnOpResult::Revoked { keys } => {
                out.put_u8(RESULT_REVOKED);
                // The optional count has the same encoding as an optional index.
                put_index(out, keys.map(Index::new));
            }
            TxnOpResult::Evicted | TxnOpResult::Scanned(_) => out.put_u8(RESULT_EVICTED),
            TxnOpResult::Compacted => out.put_u8(RESULT_COMPACTED),
        }
    }
}

fn put_item(out: &mut BytesMut, key: &Key, entry: &KeyEntry) {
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
    fn limit(&mut self) -> Result<usize, DecodeError> {
        Ok(usize::try_from(self.u64("limit")?).unwrap_or(usize::MAX))
    }

    fn txn_error(&mut self) -> Result<TxnError, DecodeError> {
        Ok(match self.u8("reason")? {
            ERROR_NOT_A_NUMBER => TxnError::NotANumber(self.key()?),
            ERROR_OVERFLOW => TxnError::Overflow(self.key()?),
            ERROR_TOO_MANY_KEYS => TxnError::TooManyKeys(self.limit()?),
            ERROR_TOO_MANY_BYTES => TxnError::TooManyBytes(self.limit()?),
            ERROR_NO_SUCH_LEASE => TxnError::NoSuchLease(self.lease()?),
            ERROR_LEASE_EXISTS => TxnError::LeaseExists(self.lease()?),
            ERROR_EVICTED => TxnError::Evicted,
            ERROR_LEASE_FULL => TxnError::LeaseFull(self.lease()?),
            ERROR_NO_SUCH_KEY => TxnError::NoSuchKey(self.key()?),
            ERROR_NOT_JSON => TxnError::NotJson(self.key()?),
            ERROR_INVALID_COMPACTION_INDEX => {
                TxnError::InvalidCompactionIndex(Index::new(self.u64("index")?))
            }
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
            RESULT_PUT => TxnOpResult::Put {
                created: self.flag("created")?,
            },
            RESULT_ADDED => TxnOpResult::Added {
                value: i64::from_le_bytes(self.array("sum")?),
            },
            RESULT_DELETED => TxnOpResult::Deleted {
                count: self.u64("deleted")?,
            },
            RESULT_GOT => TxnOpResult::Got(self.optional("found", Self::item)?),
            RESULT_LISTED => {
                let count = self.count("number of items", ITEM_MIN_BYTES)?;
                let items = (0..count).map(|_| self.item()).collect::<Result<_, _>>()?;
                let next = self.optional("more", Self::key)?;
                TxnOpResult::Listed { items, next }
            }
            RESULT_TXN => TxnOpResult::Txn(self.txn_result(depth + 1)?),
            RESULT_GRANTED => TxnOpResult::Granted {
                lease: self.lease()?,
            },
            RESULT_REVOKED => TxnOpResult::Revoked {
                // The optional count has the same encoding as an optional index.
                keys: self.index()?.map(Index::get),
            },
            RESULT_EVICTED => TxnOpResult::Evicted,
            RESULT_COMPACTED => TxnOpResult::Compacted,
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
        let metadata = KeyMetadata {
            create_index: Index::new(self.u64("create index")?),
            modify_index: Index::new(self.u64("modify index")?),
            version: self.u64("version")?,
            lease: self.lease_or_none()?,
        };
        Ok((key, KeyEntry::new(value, metadata)))
    }
}
