//! Writes and transactions.

use std::collections::BTreeSet;
use std::slice::Iter;

use bitacora_state::command::txn::{
    Condition, Field, KeyRange, KeySnapshot, LeaseUpdate, NESTING_MAX, Operand, Relation, Txn,
    TxnOp, TxnOpResult, TxnResult,
};
use bitacora_state::command::{Command, Precondition, Typing};
use bitacora_types::{Key, ValidationError, Value};

use super::range::{self, to_i64};
use crate::errors::{
    DUPLICATE_KEY, EMPTY_KEY, EtcdError, LEASE_GIVEN, NO_SUCH_KEY, TOO_MANY_OPERATIONS,
    UNKNOWN_OPTION, VALUE_GIVEN,
};
use crate::proto::compare::{CompareResult, CompareTarget};
use crate::proto::request_op::Request::{RequestDeleteRange, RequestPut, RequestRange, RequestTxn};
use crate::proto::response_op::Response::{
    self, ResponseDeleteRange, ResponsePut, ResponseRange, ResponseTxn,
};
use crate::proto::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};

/// Maximum length of each list of a transaction. A nested transaction gets only what its parent
/// leaves of this limit.
const OPERATIONS_MAX: usize = 128;
/// Maximum number of comparisons and operations, nested ones included.
const ELEMENTS_MAX: usize = 4096;

/// Why a request cannot become a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRequest {
    /// etcd refuses it too.
    #[error(transparent)]
    Refused(#[from] EtcdError),
    /// A key or a value is too long.
    #[error(transparent)]
    Invalid(#[from] ValidationError),
    /// bitacora cannot do this yet.
    #[error("{0}")]
    Unsupported(&'static str),
}

/// The revision of the store before and after a transaction. They are equal if it has changed no
/// key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Revisions {
    pub before: i64,
    pub after: i64,
}

impl Revisions {
    /// The revisions of a transaction that only reads at `revision`.
    pub const fn unchanged(revision: i64) -> Self {
        Self {
            before: revision,
            after: revision,
        }
    }
}

/// Reads the keys for the response to a write or a transaction.
pub trait RangeReader {
    /// Why the keys cannot be returned.
    type Error;

    /// Answers `range` from `scanned`, the keys that the transaction has scanned for it. A range at
    /// an explicit revision has no scan, because its result does not depend on the transaction.
    ///
    /// # Errors
    /// The keys or their values cannot be read, or exceed a limit of the reader.
    fn read(
        &mut self,
        range: &RangeRequest,
        scanned: Option<&KeySnapshot>,
    ) -> Result<RangeResponse, Self::Error>;
}

fn next_scan<'a>(results: &mut Iter<'a, TxnOpResult>) -> Option<&'a KeySnapshot> {
    if let Some(TxnOpResult::Scanned(keys)) = results.next() {
        Some(keys)
    } else {
        None
    }
}

/// Takes the next result, which is that of the scan for `prev_kv`, and returns its keys.
fn previous_keys<R: RangeReader>(
    results: &mut Iter<'_, TxnOpResult>,
    reader: &mut R,
) -> Result<Vec<KeyValue>, R::Error> {
    match next_scan(results) {
        Some(keys) => Ok(reader.read(&RangeRequest::default(), Some(keys))?.kvs),
        None => Ok(Vec::new()),
    }
}

impl PutRequest {
    /// What it reads for `prev_kv`.
    pub fn previous_range(&self) -> Option<RangeRequest> {
        self.prev_kv.then(|| RangeRequest {
            key: self.key.clone(),
            ..RangeRequest::default()
        })
    }

    /// With `prev_kv`, the first op reads the key.
    fn to_ops(&self) -> Result<Vec<TxnOp>, InvalidRequest> {
        let put = self.to_op()?;
        match self.previous_range() {
            Some(range) => Ok(vec![range.to_op()?, put]),
            None => Ok(vec![put]),
        }
    }

    /// The op that sets the key.
    fn to_op(&self) -> Result<TxnOp, InvalidRequest> {
        if self.key.is_empty() {
            return Err(EMPTY_KEY.into());
        }
        if self.ignore_value && !self.value.is_empty() {
            return Err(VALUE_GIVEN.into());
        }
        if self.ignore_lease && self.lease != 0 {
            return Err(LEASE_GIVEN.into());
        }
        let key = Key::new(&self.key)?;
        let value = Value::new(&self.value)?;
        let typing = if self.ignore_value {
            Typing::Exact
        } else {
            Typing::keep_or_refuse(&value)
        };
        let lease = range::to_lease_id(self.lease);
        Ok(if self.ignore_value || self.ignore_lease {
            let value = (!self.ignore_value).then_some(value);
            TxnOp::Update {
                key,
                value,
                typing,
                lease: if self.ignore_lease {
                    LeaseUpdate::Keep
                } else {
                    LeaseUpdate::replace_with(lease)
                },
            }
        } else {
            TxnOp::Put {
                key,
                value,
                typing,
                expiry: lease.into(),
            }
        })
    }

    /// The command of a write.
    ///
    /// # Errors
    /// The key is empty, the key or the value is too long, or the request has a value or a lease
    /// that it also asks to ignore.
    pub fn command(&self) -> Result<Command, InvalidRequest> {
        if self.prev_kv {
            return Ok(Command::Txn(self.to_ops()?.into()));
        }
        Ok(match self.to_op()? {
            TxnOp::Put {
                key,
                value,
                typing,
                expiry,
            } => Command::Put {
                key,
                value,
                typing,
                precondition: Precondition::None,
                expiry,
            },
            update => Command::Txn(vec![update].into()),
        })
    }

    /// Consumes the results of this request's ops, and returns the response without its header.
    ///
    /// # Errors
    /// `reader` cannot return the previous key for `prev_kv`.
    pub fn response<R: RangeReader>(
        &self,
        results: &mut Iter<'_, TxnOpResult>,
        reader: &mut R,
    ) -> Result<PutResponse, R::Error> {
        let prev_kv = if self.prev_kv {
            previous_keys(results, reader)?.pop()
        } else {
            None
        };
        // The response needs nothing from the result of the put itself.
        results.next();
        Ok(PutResponse {
            header: None,
            prev_kv,
        })
    }
}

impl DeleteRangeRequest {
    /// What it reads for `prev_kv`.
    pub fn previous_range(&self) -> Option<RangeRequest> {
        self.prev_kv.then(|| RangeRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            ..RangeRequest::default()
        })
    }

    /// The command of a deletion. A single key without `prev_kv` gets a plain delete, which needs
    /// no right to read.
    ///
    /// # Errors
    /// The key is empty, or the key or the end of the range is too long.
    pub fn command(&self) -> Result<Command, InvalidRequest> {
        let is_single_key = self.range_end.is_empty() && !self.key.is_empty() && !self.prev_kv;
        if is_single_key {
            let key = Key::new(&self.key)?;
            return Ok(Command::Delete {
                key,
                precondition: Precondition::None,
            });
        }
        Ok(Command::Txn(self.to_ops()?.into()))
    }

    /// With `prev_kv`, the first op reads the keys.
    fn to_ops(&self) -> Result<Vec<TxnOp>, InvalidRequest> {
        let keys = range::key_range(&self.key, &self.range_end)?.validated()?;
        if !self.prev_kv {
            return Ok(vec![TxnOp::Delete { keys }]);
        }
        let read = TxnOp::Scan { keys: keys.clone() };
        Ok(vec![read, TxnOp::Delete { keys }])
    }

    /// Consumes the results of this request's ops, and returns the response without its header.
    ///
    /// # Errors
    /// `reader` cannot return the previous keys for `prev_kv`.
    pub fn response<R: RangeReader>(
        &self,
        results: &mut Iter<'_, TxnOpResult>,
        reader: &mut R,
    ) -> Result<DeleteRangeResponse, R::Error> {
        let prev_kvs = if self.prev_kv {
            previous_keys(results, reader)?
        } else {
            Vec::new()
        };
        let deleted = match results.next() {
            Some(TxnOpResult::Deleted { count }) => to_i64(*count),
            _ => 0,
        };
        Ok(DeleteRangeResponse {
            header: None,
            deleted,
            prev_kvs,
        })
    }
}

impl TxnRequest {
    /// Translates the request to a transaction.
    ///
    /// # Errors
    /// It has too many operations, is nested too deeply, or changes a key twice in one branch, or
    /// one of its comparisons or operations is invalid.
    pub fn to_txn(&self) -> Result<Txn, InvalidRequest> {
        if self.element_count() > ELEMENTS_MAX {
            return Err(TOO_MANY_OPERATIONS.into());
        }
        let txn = self.translate_nested(OPERATIONS_MAX, 0)?;
        check_duplicate_keys(&self.success)?;
        check_duplicate_keys(&self.failure)?;
        Ok(txn)
    }

    /// Counts this transaction, its comparisons and its operations, including nested ones.
    fn element_count(&self) -> usize {
        let inner = |operation: &RequestOp| operation.nested().map_or(1, Self::element_count);
        let operations = self.success.iter().chain(&self.failure);
        operations
            .map(inner)
            .sum::<usize>()
            .saturating_add(self.compare.len())
            .saturating_add(1)
    }

    /// Translates a transaction that is inside `depth` others, and whose lists may have at most
    /// `len_max` elements.
    fn translate_nested(&self, len_max: usize, depth: u32) -> Result<Txn, InvalidRequest> {
        if depth > NESTING_MAX {
            return Err(InvalidRequest::Unsupported(
                "at most 8 transactions can be inside each other",
            ));
        }
        let longest = self
            .compare
            .len()
            .max(self.success.len())
            .max(self.failure.len());
        // Nested transactions share the limit: they get what the longest list here leaves.
        let remaining = len_max.checked_sub(longest).ok_or(TOO_MANY_OPERATIONS)?;
        let ops = |operations: &[RequestOp]| -> Result<Vec<TxnOp>, InvalidRequest> {
            let mut ops = Vec::new();
            for operation in operations {
                ops.extend(operation.to_ops(remaining, depth)?);
            }
            Ok(ops)
        };
        Ok(Txn {
            conditions: self
                .compare
                .iter()
                .map(condition)
                .collect::<Result<_, _>>()?,
            then: ops(&self.success)?,
            otherwise: ops(&self.failure)?,
            ..Txn::default()
        })
    }

    /// Whether the transaction has only operations that read.
    pub fn is_read_only(&self) -> bool {
        self.success
            .iter()
            .chain(&self.failure)
            .all(RequestOp::is_read_only)
    }

    /// All ranges that the response may have, in the order of the request.
    pub fn ranges(&self) -> Vec<RangeRequest> {
        let operations = self.success.iter().chain(&self.failure);
        let mut ranges = Vec::new();
        for operation in operations {
            match &operation.request {
                Some(RequestRange(range)) => ranges.push(range.clone()),
                Some(RequestPut(put)) => ranges.extend(put.previous_range()),
                Some(RequestDeleteRange(delete)) => ranges.extend(delete.previous_range()),
                Some(RequestTxn(txn)) => ranges.extend(txn.ranges()),
                None => {}
            }
        }
        ranges
    }

    /// The response without its header. The responses of the operations have the revision
    /// `revisions.before` until one changes a key, and `revisions.after` from that one on.
    ///
    /// # Errors
    /// `reader` cannot return the keys of a range, or the previous keys for `prev_kv`.
    pub fn response<R: RangeReader>(
        &self,
        txn_result: &TxnResult,
        revisions: Revisions,
        reader: &mut R,
    ) -> Result<TxnResponse, R::Error> {
        let operations = if txn_result.succeeded {
            &self.success
        } else {
            &self.failure
        };
        let mut results = txn_result.results.iter();
        let mut revision = revisions.before;
        let mut responses = Vec::new();
        for operation in operations {
            let nested_revisions = Revisions {
                before: revision,
                after: revisions.after,
            };
            if operation.has_changed_a_key(&results) {
                revision = revisions.after;
            }
            let header = Some(ResponseHeader {
                revision,
                ..ResponseHeader::default()
            });
            let response = operation.response(&mut results, header, nested_revisions, reader)?;
            responses.push(ResponseOp { response });
        }
        Ok(TxnResponse {
            header: None,
            succeeded: txn_result.succeeded,
            responses,
        })
    }
}

fn has_changed_a_key(result: &TxnOpResult) -> bool {
    match result {
        TxnOpResult::Put { .. } | TxnOpResult::Added { .. } => true,
        TxnOpResult::Deleted { count } => *count > 0,
        TxnOpResult::Revoked { keys } => keys.is_some_and(|keys| keys > 0),
        TxnOpResult::Txn(nested) => nested.results.iter().any(has_changed_a_key),
        _ => false,
    }
}

impl RequestOp {
    fn is_read_only(&self) -> bool {
        match &self.request {
            Some(RequestPut(_) | RequestDeleteRange(_)) => false,
            Some(RequestTxn(txn)) => txn.is_read_only(),
            Some(RequestRange(_)) | None => true,
        }
    }

    fn nested(&self) -> Option<&TxnRequest> {
        if let Some(RequestTxn(txn)) = &self.request {
            Some(txn)
        } else {
            None
        }
    }

    fn to_ops(&self, remaining: usize, depth: u32) -> Result<Vec<TxnOp>, InvalidRequest> {
        match &self.request {
            Some(RequestRange(range)) => {
                // A range at an explicit revision is validated too, but it is read outside of the
                // transaction.
                let scan = range.to_op()?;
                Ok(if range.revision > 0 {
                    Vec::new()
                } else {
                    vec![scan]
                })
            }
            Some(RequestPut(put)) => put.to_ops(),
            Some(RequestDeleteRange(delete)) => delete.to_ops(),
            Some(RequestTxn(txn)) => {
                let txn = txn.translate_nested(remaining, depth.saturating_add(1))?;
                Ok(vec![TxnOp::Branch(txn)])
            }
            None => Err(NO_SUCH_KEY.into()),
        }
    }

    /// Whether this operation has changed a key. `results` must begin with its results.
    fn has_changed_a_key(&self, results: &Iter<'_, TxnOpResult>) -> bool {
        let op_count = match &self.request {
            Some(RequestPut(put)) => 1 + usize::from(put.prev_kv),
            Some(RequestDeleteRange(delete)) => 1 + usize::from(delete.prev_kv),
            Some(RequestTxn(_)) => 1,
            Some(RequestRange(_)) | None => 0,
        };
        results.clone().take(op_count).any(has_changed_a_key)
    }

    /// Consumes the results of this operation, and returns its response. Only a nested transaction
    /// needs `revisions`.
    fn response<R: RangeReader>(
        &self,
        results: &mut Iter<'_, TxnOpResult>,
        header: Option<ResponseHeader>,
        revisions: Revisions,
        reader: &mut R,
    ) -> Result<Option<Response>, R::Error> {
        let Some(request) = &self.request else {
            return Ok(None);
        };
        Ok(Some(match request {
            RequestRange(range) => {
                // A range at an explicit revision is read outside of the transaction, so it has no
                // result here.
                let scanned = if range.revision > 0 {
                    None
                } else {
                    next_scan(results)
                };
                ResponseRange(RangeResponse {
                    header,
                    ..reader.read(range, scanned)?
                })
            }
            RequestPut(put) => ResponsePut(PutResponse {
                header,
                ..put.response(results, reader)?
            }),
            RequestDeleteRange(delete) => {
                let response = delete.response(results, reader)?;
                ResponseDeleteRange(DeleteRangeResponse { header, ..response })
            }
            RequestTxn(txn) => {
                let response = match results.next() {
                    Some(TxnOpResult::Txn(nested)) => txn.response(nested, revisions, reader)?,
                    _ => TxnResponse::default(),
                };
                ResponseTxn(TxnResponse {
                    header: Some(ResponseHeader::default()),
                    ..response
                })
            }
        }))
    }
}

impl RangeRequest {
    fn to_op(&self) -> Result<TxnOp, InvalidRequest> {
        Ok(TxnOp::Scan {
            keys: self.key_range()?.validated()?,
        })
    }
}

fn condition(compare: &Compare) -> Result<Condition, InvalidRequest> {
    let keys = range::key_range(&compare.key, &compare.range_end)?.validated()?;
    let relation = match CompareResult::try_from(compare.result).map_err(|_| UNKNOWN_OPTION)? {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    };
    let target = CompareTarget::try_from(compare.target).map_err(|_| UNKNOWN_OPTION)?;
    let (relation, operand) = match target {
        CompareTarget::Value => (relation, Operand::Value(Value::new(&compare.value)?)),
        CompareTarget::Lease => {
            let lease = compare.lease.cast_unsigned();
            (relation, Operand::Number(Field::Lease, lease))
        }
        CompareTarget::Version => unsigned(Field::Version, relation, compare.version),
        CompareTarget::Create => unsigned(Field::CreateIndex, relation, compare.create_revision),
        CompareTarget::Mod => unsigned(Field::ModifyIndex, relation, compare.mod_revision),
    };
    Ok(Condition {
        keys,
        relation,
        operand,
    })
}

/// Translates the comparison of an unsigned field with a signed number.
///
/// The comparison with a negative number has the same result for every key. No key has `u64::MAX`
/// in such a field, so `NotEqual` to that stands for true, and `Equal` for false.
fn unsigned(field: Field, relation: Relation, number: i64) -> (Relation, Operand) {
    if let Ok(number) = u64::try_from(number) {
        return (relation, Operand::Number(field, number));
    }
    let relation = match relation {
        Relation::Greater => Relation::NotEqual,
        Relation::Less => Relation::Equal,
        equality => equality,
    };
    (relation, Operand::Number(field, u64::MAX))
}

/// The keys that a list of operations sets and deletes.
#[derive(Default)]
struct ChangedKeys<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<KeyRange>,
}

impl<'a> ChangedKeys<'a> {
    /// Fails if the key is set or deleted already.
    fn add_put(&mut self, key: &'a [u8]) -> Result<(), EtcdError> {
        let covers_key = |keys: &KeyRange| {
            keys.start.as_slice() <= key && keys.end.as_ref().is_none_or(|end| key < end.as_slice())
        };
        if self.deletes.iter().any(covers_key) || !self.puts.insert(key) {
            return Err(DUPLICATE_KEY);
        }
        Ok(())
    }
}

/// Checks that `operations` set each key at most once, and do not also delete it. Returns the keys
/// that they change.
///
/// Like etcd, this overlooks a nested transaction that deletes a key which an earlier one has set.
fn check_duplicate_keys(operations: &[RequestOp]) -> Result<ChangedKeys<'_>, EtcdError> {
    let mut changed = ChangedKeys::default();
    for operation in operations {
        // The translation has refused invalid ranges already.
        if let Some(RequestDeleteRange(delete)) = &operation.request
            && let Ok(keys) = range::key_range(&delete.key, &delete.range_end)
        {
            changed.deletes.push(keys);
        }
    }

    for txn in operations.iter().filter_map(RequestOp::nested) {
        let then = check_duplicate_keys(&txn.success)?;
        let otherwise = check_duplicate_keys(&txn.failure)?;
        // Only one of its branches runs, so both may change the same key.
        for key in then.puts.union(&otherwise.puts) {
            changed.add_put(key)?;
        }
        changed.deletes.extend(then.deletes);
        changed.deletes.extend(otherwise.deletes);
    }

    for operation in operations {
        if let Some(RequestPut(put)) = &operation.request {
            changed.add_put(&put.key)?;
        }
    }
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;

    fn request(json: &Json) -> TxnRequest {
        serde_json::from_value(json.clone()).unwrap()
    }

    fn put(key: &str) -> Json {
        json!({"request_put": {"key": key}})
    }

    fn delete(key: &str, end: &str) -> Json {
        json!({"request_delete_range": {"key": key, "range_end": end}})
    }

    fn inner(success: &[Json], failure: &[Json]) -> Json {
        json!({"request_txn": {"success": success, "failure": failure}})
    }

    #[test]
    fn a_key_that_is_changed_twice_in_one_branch_is_refused() {
        // In base64, "YQ==" is a, "Yg==" is b, and "Yw==" is c.
        let a = "YQ==";
        let b = "Yg==";
        let is_free = |operations: &[Json]| {
            let both = request(&json!({"success": operations, "failure": operations}));
            match both.to_txn() {
                Ok(_) => true,
                Err(error) => {
                    assert_eq!(error, DUPLICATE_KEY.into());
                    false
                }
            }
        };
        assert!(is_free(&[put(a), put(b)]) && is_free(&[delete(a, "Yw=="), delete(b, "")]));
        assert!(is_free(&[delete(a, b), put(b)]) && !is_free(&[delete(a, "Yw=="), put(b)]));
        assert!(!is_free(&[put(a), put(a)]) && !is_free(&[put(a), delete(a, "")]));
        assert!(is_free(&[inner(&[put(a)], &[put(a)])]));
        assert!(!is_free(&[inner(&[put(a)], &[]), put(a)]));
        assert!(!is_free(&[inner(&[put(a)], &[]), inner(&[], &[put(a)])]));
        assert!(is_free(&[inner(&[delete(a, "")], &[put(a)])]));
        assert!(is_free(&[
            inner(&[put(a)], &[]),
            inner(&[delete(a, "")], &[])
        ]));
        assert!(!is_free(&[
            inner(&[delete(a, "")], &[]),
            inner(&[put(a)], &[])
        ]));
    }

    #[test]
    fn nested_txns_share_the_operation_limit() {
        let fits = |outer: usize, nested: usize| {
            let mut operations = vec![put("YQ=="); outer];
            operations.push(inner(&[], &vec![put("YQ=="); nested]));
            request(&json!({"success": operations})).translate_nested(OPERATIONS_MAX, 0)
        };
        assert!(fits(27, 100).is_ok());
        assert_eq!(fits(28, 100), Err(TOO_MANY_OPERATIONS.into()));
        let deep = |depth: u32| (0..depth).fold(put("YQ=="), |inside, _| inner(&[inside], &[]));
        assert!(
            request(&json!({"success": [deep(NESTING_MAX)]}))
                .to_txn()
                .is_ok()
        );
        assert!(
            request(&json!({"success": [deep(NESTING_MAX + 1)]}))
                .to_txn()
                .is_err()
        );
    }
}
