//! Locks and elections as transactions. A client is queued with the key `NAME/LEASE`.

use crate::api::etcd::proto::compare::CompareTarget;
use crate::api::etcd::proto::request_op::Request::{RequestDeleteRange, RequestPut, RequestRange};
use crate::api::etcd::proto::{
    CampaignRequest, Compare, DeleteRangeRequest, KeyValue, LeaderKey, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};

impl CampaignRequest {
    /// Sets the client's key and reads it. A key that is queued already keeps its position.
    pub(crate) fn enqueue_txn(&self) -> TxnRequest {
        let (sign, id) = (if self.lease < 0 { "-" } else { "" }, self.lease.unsigned_abs());
        let key = [&self.name, format!("/{sign}{id:x}").as_bytes()].concat();
        let range = RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() };
        let read = RequestOp { request: Some(RequestRange(range)) };
        let success = vec![put(key, self.value.clone(), self.lease), read];
        TxnRequest { success, ..TxnRequest::default() }
    }
}

impl KeyValue {
    /// Takes this key out of its queue, unless it was set again: the client may have called another
    /// node, and have the lock now. With `ahead`, only while that key is still queued.
    pub(crate) fn dequeue_txn(&self, ahead: Option<&Self>) -> TxnRequest {
        let (target, key, mod_revision) =
            (CompareTarget::Mod.into(), self.key.clone(), self.mod_revision);
        let is_unchanged = Compare { target, key, mod_revision, ..Compare::default() };
        let mut leave = conditional_txn(is_unchanged, delete(&self.key));
        leave.compare.extend(ahead.map(|ahead| is_queued(&ahead.key, ahead.create_revision)));
        leave
    }

    /// Succeeds if this key is still queued.
    pub(crate) fn still_queued_txn(&self) -> TxnRequest {
        TxnRequest {
            compare: vec![is_queued(&self.key, self.create_revision)],
            ..TxnRequest::default()
        }
    }
}

impl LeaderKey {
    /// Changes the value of the key, if it is still queued.
    pub(crate) fn proclaim_txn(&self, value: Vec<u8>) -> TxnRequest {
        conditional_txn(is_queued(&self.key, self.rev), put(self.key.clone(), value, self.lease))
    }

    /// Takes the key out of its queue, if it is still there.
    pub(crate) fn resign_txn(&self) -> TxnRequest {
        conditional_txn(is_queued(&self.key, self.rev), delete(&self.key))
    }
}

fn is_queued(key: &[u8], created: i64) -> Compare {
    // No key is created at a negative revision, and 0 would stand for a missing one.
    let (target, create_revision) =
        (CompareTarget::Create.into(), if created == 0 { -1 } else { created });
    Compare { target, key: key.to_vec(), create_revision, ..Compare::default() }
}

fn conditional_txn(condition: Compare, operation: RequestOp) -> TxnRequest {
    TxnRequest { compare: vec![condition], success: vec![operation], failure: Vec::new() }
}

fn put(key: Vec<u8>, value: Vec<u8>, lease: i64) -> RequestOp {
    let put = PutRequest { key, value, lease, ..PutRequest::default() };
    RequestOp { request: Some(RequestPut(put)) }
}

fn delete(key: &[u8]) -> RequestOp {
    let delete = DeleteRangeRequest { key: key.to_vec(), ..DeleteRangeRequest::default() };
    RequestOp { request: Some(RequestDeleteRange(delete)) }
}
