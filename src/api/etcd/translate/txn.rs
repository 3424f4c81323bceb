//! Writes and transactions.

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::slice::Iter;

use bitacora_state::command::txn::{
    Condition, Field, KeyRange, NESTING_MAX, Operand, Relation, Txn, TxnOp, TxnOpResult, TxnResult,
};
use bitacora_state::command::{Command, Expiry, Precondition};
use bitacora_types::{Key, KeyEntry, ValidationError, Value};

use super::range::{self, to_i64, to_key_value};
use crate::api::etcd::errors::{
    DUPLICATE_KEY, EMPTY_KEY, EtcdError, LEASE_GIVEN, LEASE_NOT_FOUND, NO_SUCH_KEY,
    TOO_MANY_OPERATIONS, UNKNOWN_OPTION, VALUE_GIVEN,
};
use crate::api::etcd::proto::compare::{CompareResult, CompareTarget};
use crate::api::etcd::proto::request_op::Request::{
    RequestDeleteRange, RequestPut, RequestRange, RequestTxn,
};
use crate::api::etcd::proto::response_op::Response::{
    self, ResponseDeleteRange, ResponsePut, ResponseRange, ResponseTxn,
};
use crate::api::etcd::proto::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};

/// Maximum length of each list of a transaction. A nested transaction gets only what its parent
/// leaves of this limit.
const OPERATIONS_MAX: usize = 128;
/// Maximum number of comparisons and operations, nested ones included.
const ELEMENTS_MAX: usize = 4096;

/// Why a request cannot become a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidRequest {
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

impl PutRequest {
    /// With `prev_kv`, the first op reads the key.
    fn to_ops(&self) -> Result<Vec<TxnOp>, InvalidRequest> {
        let put = self.to_op()?;
        let key = self.prev_kv.then(|| Key::new(&self.key)).transpose()?;
        Ok(key.map(|key| TxnOp::Get { key }).into_iter().chain([put]).collect())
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
        let (key, value) = (Key::new(&self.key)?, Value::new(&self.value)?);
        let lease = match self.lease {
            0 => None,
            lease => Some(range::to_lease_id(lease).ok_or(LEASE_NOT_FOUND)?),
        };
        Ok(if self.ignore_value || self.ignore_lease {
            let value = (!self.ignore_value).then_some(value);
            TxnOp::Update { key, value, lease: (!self.ignore_lease).then_some(lease) }
        } else {
            TxnOp::Put { key, value, lease }
        })
    }

    /// The command of a write.
    ///
    /// # Errors
    /// See [`InvalidRequest`].
    pub(crate) fn command(&self) -> Result<Command, InvalidRequest> {
        if self.prev_kv {
            return Ok(Command::Txn(self.to_ops()?.into()));
        }
        Ok(match self.to_op()? {
            TxnOp::Put { key, value, lease } => {
                let expiry = lease.map_or(Expiry::Never, Expiry::WithLease);
                Command::Put { key, value, precondition: Precondition::None, expiry }
            }
            update => Command::Txn(vec![update].into()),
        })
    }

    /// Takes the results of the ops.
    pub(crate) fn response(&self, results: &mut Iter<'_, TxnOpResult>) -> PutResponse {
        let read = if self.prev_kv { results.next() } else { None };
        results.next();
        let prev_kv = match read {
            Some(TxnOpResult::Got(Some((key, entry)))) => Some(to_key_value(key, entry, false)),
            _ => None,
        };
        PutResponse { header: None, prev_kv }
    }
}

impl DeleteRangeRequest {
    /// The command of a deletion. That of a single key needs no right to read.
    ///
    /// # Errors
    /// See [`InvalidRequest`].
    pub(crate) fn command(&self) -> Result<Command, InvalidRequest> {
        let is_single_key = self.range_end.is_empty() && !self.key.is_empty() && !self.prev_kv;
        if is_single_key {
            let key = Key::new(&self.key)?;
            return Ok(Command::Delete { key, precondition: Precondition::None });
        }
        Ok(Command::Txn(self.to_ops()?.into()))
    }

    /// With `prev_kv`, the first op reads the keys.
    fn to_ops(&self) -> Result<Vec<TxnOp>, InvalidRequest> {
        let keys = range::key_range(&self.key, &self.range_end)?.validated()?;
        let read = self.prev_kv.then(|| TxnOp::List { keys: keys.clone(), limit: u32::MAX });
        Ok(read.into_iter().chain([TxnOp::Delete { keys }]).collect())
    }

    /// Takes the results of the ops.
    pub(crate) fn response(&self, results: &mut Iter<'_, TxnOpResult>) -> DeleteRangeResponse {
        let read = if self.prev_kv { results.next() } else { None };
        let deleted = match results.next() {
            Some(TxnOpResult::Deleted { count }) => to_i64(*count),
            _ => 0,
        };
        let prev_kvs =
            listed_items(read).iter().map(|(key, entry)| to_key_value(key, entry, false));
        DeleteRangeResponse { header: None, deleted, prev_kvs: prev_kvs.collect() }
    }
}

fn listed_items(result: Option<&TxnOpResult>) -> &[(Key, KeyEntry)] {
    if let Some(TxnOpResult::Listed { items, .. }) = result { items } else { &[] }
}

impl TxnRequest {
    /// The transaction.
    ///
    /// # Errors
    /// See [`InvalidRequest`].
    pub(crate) fn to_txn(&self) -> Result<Txn, InvalidRequest> {
        if self.element_count() > ELEMENTS_MAX {
            return Err(TOO_MANY_OPERATIONS.into());
        }
        let txn = self.translate_nested(OPERATIONS_MAX, 0)?;
        check_duplicate_keys(&self.success)?;
        check_duplicate_keys(&self.failure)?;
        Ok(txn)
    }

    fn element_count(&self) -> usize {
        let inner = |operation: &RequestOp| operation.nested().map_or(1, Self::element_count);
        let operations = self.success.iter().chain(&self.failure);
        operations.map(inner).sum::<usize>().saturating_add(self.compare.len()).saturating_add(1)
    }

    /// A transaction that is inside `depth` others, and whose lists have at most `len_max`
    /// elements.
    fn translate_nested(&self, len_max: usize, depth: u32) -> Result<Txn, InvalidRequest> {
        if depth > NESTING_MAX {
            return Err(InvalidRequest::Unsupported(
                "at most 8 transactions can be inside each other",
            ));
        }
        let longest = self.compare.len().max(self.success.len()).max(self.failure.len());
        let remaining = len_max.checked_sub(longest).ok_or(TOO_MANY_OPERATIONS)?;
        let ops = |operations: &[RequestOp]| -> Result<Vec<TxnOp>, InvalidRequest> {
            let mut ops = Vec::new();
            for operation in operations {
                ops.extend(operation.to_ops(remaining, depth)?);
            }
            Ok(ops)
        };
        Ok(Txn {
            conditions: self.compare.iter().map(condition).collect::<Result<_, _>>()?,
            then: ops(&self.success)?,
            otherwise: ops(&self.failure)?,
            ..Txn::default()
        })
    }

    /// Whether the transaction has only operations that read.
    pub(crate) fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(RequestOp::is_read_only)
    }

    /// All ranges that the transaction may read. One at a revision is not an op of the translated
    /// transaction: what was there then does not depend on the transaction.
    pub(crate) fn ranges(&mut self) -> Vec<&mut RangeRequest> {
        let mut ranges = Vec::new();
        for operation in self.success.iter_mut().chain(&mut self.failure) {
            match &mut operation.request {
                Some(RequestRange(range)) => ranges.push(range),
                Some(RequestTxn(txn)) => ranges.extend(txn.ranges()),
                _ => {}
            }
        }
        ranges
    }

    /// The ranges at a revision in the branches that were taken. `txn_result` is what the
    /// transaction did, which must only read.
    pub(crate) fn historical_ranges(&self, txn_result: &TxnResult) -> Vec<&RangeRequest> {
        let operations = if txn_result.succeeded { &self.success } else { &self.failure };
        let mut results = txn_result.results.iter();
        operations.iter().flat_map(|one| one.historical_ranges(&mut results)).collect()
    }

    /// What the transaction did. The responses inside it have the revision before the first change,
    /// or after it. `historical_ranges` has what was found at old revisions.
    pub(crate) fn response(
        &self,
        txn_result: &TxnResult,
        [mut now, after]: [i64; 2],
        historical_ranges: &mut HistoricalRanges,
    ) -> TxnResponse {
        let operations = if txn_result.succeeded { &self.success } else { &self.failure };
        let mut results = txn_result.results.iter();
        let responses = operations.iter().map(|one| {
            let next = one.revision(&results, [now, after]);
            let before = std::mem::replace(&mut now, next);
            let header = Some(ResponseHeader { revision: now, ..ResponseHeader::default() });
            ResponseOp {
                response: one.response(&mut results, header, [before, after], historical_ranges),
            }
        });
        TxnResponse {
            header: None,
            succeeded: txn_result.succeeded,
            responses: responses.collect(),
        }
    }
}

/// The ranges of a transaction that were read at an old revision, with what was there, in the
/// order of the request.
pub(crate) type HistoricalRanges = VecDeque<(RangeRequest, RangeResponse)>;

/// Whether a transaction changed a key.
pub(crate) fn changed_any_key(txn_result: &TxnResult) -> bool {
    txn_result.results.iter().any(has_changed_a_key)
}

fn has_changed_a_key(result: &TxnOpResult) -> bool {
    match result {
        TxnOpResult::Put { .. } | TxnOpResult::Added { .. } => true,
        TxnOpResult::Deleted { count } => *count > 0,
        TxnOpResult::Revoked { keys } => keys.is_some_and(|keys| keys > 0),
        TxnOpResult::Txn(txn_result) => changed_any_key(txn_result),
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
        if let Some(RequestTxn(txn)) = &self.request { Some(txn) } else { None }
    }

    fn historical_ranges(&self, results: &mut Iter<'_, TxnOpResult>) -> Vec<&RangeRequest> {
        match &self.request {
            Some(RequestRange(range)) if range.revision_index().is_some() => vec![range],
            Some(RequestTxn(txn)) => match results.next() {
                Some(TxnOpResult::Txn(txn_result)) => txn.historical_ranges(txn_result),
                _ => Vec::new(),
            },
            _ => {
                results.next();
                Vec::new()
            }
        }
    }

    fn to_ops(&self, remaining: usize, depth: u32) -> Result<Vec<TxnOp>, InvalidRequest> {
        match &self.request {
            Some(RequestRange(range)) if range.revision_index().is_some() => Ok(Vec::new()),
            Some(RequestRange(range)) => range.to_op().map(|op| vec![op]),
            Some(RequestPut(put)) => put.to_ops(),
            Some(RequestDeleteRange(delete)) => delete.to_ops(),
            Some(RequestTxn(txn)) => {
                let txn = txn.translate_nested(remaining, depth.saturating_add(1))?;
                Ok(vec![TxnOp::Branch(txn)])
            }
            None => Err(NO_SUCH_KEY.into()),
        }
    }

    /// The revision after this operation. `results` begins with the results of this operation.
    fn revision(&self, results: &Iter<'_, TxnOpResult>, [before, after]: [i64; 2]) -> i64 {
        let op_count = match &self.request {
            Some(RequestPut(put)) => 1 + usize::from(put.prev_kv),
            Some(RequestDeleteRange(delete)) => 1 + usize::from(delete.prev_kv),
            Some(RequestTxn(_)) => 1,
            Some(RequestRange(_)) | None => 0,
        };
        if results.clone().take(op_count).any(has_changed_a_key) { after } else { before }
    }

    fn response(
        &self,
        results: &mut Iter<'_, TxnOpResult>,
        header: Option<ResponseHeader>,
        revisions: [i64; 2],
        historical_ranges: &mut HistoricalRanges,
    ) -> Option<Response> {
        match &self.request {
            Some(RequestRange(range)) if range.revision_index().is_some() => {
                // Those before it are in a branch that was not taken.
                let mut rest = std::iter::from_fn(|| historical_ranges.pop_front());
                let (_, found) = rest.find(|(request, _)| request == range).unwrap_or_default();
                Some(ResponseRange(RangeResponse { header, ..found }))
            }
            Some(RequestRange(range)) => {
                let found = listed_items(results.next()).iter().map(|(key, entry)| (key, entry));
                let Ok(found) = range.select(found, |_| Ok::<_, Infallible>(()));
                let found = found.response();
                Some(ResponseRange(RangeResponse { header, ..found }))
            }
            Some(RequestPut(put)) => {
                let response = PutResponse { header, ..put.response(results) };
                Some(ResponsePut(response))
            }
            Some(RequestDeleteRange(delete)) => {
                let response = DeleteRangeResponse { header, ..delete.response(results) };
                Some(ResponseDeleteRange(response))
            }
            Some(RequestTxn(txn)) => {
                let txn_result = match results.next() {
                    Some(TxnOpResult::Txn(txn_result)) => {
                        txn.response(txn_result, revisions, historical_ranges)
                    }
                    _ => TxnResponse::default(),
                };
                let header = Some(ResponseHeader::default());
                Some(ResponseTxn(TxnResponse { header, ..txn_result }))
            }
            None => None,
        }
    }
}

impl RangeRequest {
    /// Reads the whole range, because its keys are counted.
    fn to_op(&self) -> Result<TxnOp, InvalidRequest> {
        Ok(TxnOp::List { keys: self.key_range()?.validated()?, limit: u32::MAX })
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
    let (field, number) =
        match CompareTarget::try_from(compare.target).map_err(|_| UNKNOWN_OPTION)? {
            CompareTarget::Value => {
                let operand = Operand::Value(Value::new(&compare.value)?);
                return Ok(Condition { keys, relation, operand });
            }
            CompareTarget::Version => (Field::Version, compare.version),
            CompareTarget::Create => (Field::CreateIndex, compare.create_revision),
            CompareTarget::Mod => (Field::ModifyIndex, compare.mod_revision),
            CompareTarget::Lease => (Field::Lease, compare.lease),
        };
    // No key has a negative number, or one that is as large as this.
    let (relation, number) = match (u64::try_from(number), relation) {
        (Ok(number), relation) => (relation, number),
        (Err(_), Relation::Greater) => (Relation::NotEqual, u64::MAX),
        (Err(_), Relation::Less) => (Relation::Equal, u64::MAX),
        (Err(_), relation) => (relation, u64::MAX),
    };
    Ok(Condition { keys, relation, operand: Operand::Number(field, number) })
}

/// The keys that operations set and delete. A key may be set once, and not be deleted too. Like
/// etcd, this overlooks a nested transaction that deletes a key which an earlier one has set.
fn check_duplicate_keys(
    operations: &[RequestOp],
) -> Result<(BTreeSet<&[u8]>, Vec<KeyRange>), EtcdError> {
    let deleted = |operation: &RequestOp| {
        let Some(RequestDeleteRange(delete)) = &operation.request else { return None };
        range::key_range(&delete.key, &delete.range_end).ok()
    };
    let mut deletes: Vec<KeyRange> = operations.iter().filter_map(deleted).collect();
    let mut puts = BTreeSet::new();
    let is_free = |key: &[u8], deletes: &[KeyRange]| {
        let is_deleted = |keys: &KeyRange| {
            keys.start.as_slice() <= key && keys.end.as_ref().is_none_or(|end| key < end.as_slice())
        };
        !deletes.iter().any(is_deleted)
    };
    for txn in operations.iter().filter_map(RequestOp::nested) {
        let (then, then_deletes) = check_duplicate_keys(&txn.success)?;
        let (otherwise, other_deletes) = check_duplicate_keys(&txn.failure)?;
        // Only one of its branches runs.
        let nested_puts: BTreeSet<_> = then.into_iter().chain(otherwise).collect();
        if nested_puts.iter().any(|key| puts.contains(key) || !is_free(key, &deletes)) {
            return Err(DUPLICATE_KEY);
        }
        puts.extend(nested_puts);
        deletes.extend(then_deletes.into_iter().chain(other_deletes));
    }
    for operation in operations {
        let Some(RequestPut(put)) = &operation.request else { continue };
        if !is_free(&put.key, &deletes) || !puts.insert(&put.key) {
            return Err(DUPLICATE_KEY);
        }
    }
    Ok((puts, deletes))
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
        let (a, b) = ("YQ==", "Yg==");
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
        assert!(is_free(&[inner(&[put(a)], &[]), inner(&[delete(a, "")], &[])]));
        assert!(!is_free(&[inner(&[delete(a, "")], &[]), inner(&[put(a)], &[])]));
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
        assert!(request(&json!({"success": [deep(NESTING_MAX)]})).to_txn().is_ok());
        assert!(request(&json!({"success": [deep(NESTING_MAX + 1)]})).to_txn().is_err());
    }
}
