//! Locks and elections as transactions. A client is queued with the key `NAME/LEASE`.

use bitacora_state::command::txn::{Condition, Field, Operand, Relation, Txn, TxnOp};
use bitacora_state::command::{Command, Expiry, Precondition, Typing};
use bitacora_types::{Index, IndexEntry, Key, ValidationError, Value};

use super::range::to_lease_id;
use crate::proto::compare::CompareTarget;
use crate::proto::request_op::Request::{RequestDeleteRange, RequestPut};
use crate::proto::{
    CampaignRequest, Compare, DeleteRangeRequest, LeaderKey, PutRequest, RequestOp, TxnRequest,
};

impl CampaignRequest {
    /// The client's key, and the command that sets it. A key that is queued already keeps its
    /// position.
    ///
    /// # Errors
    /// The name or the value is too long.
    pub fn enqueue_command(&self) -> Result<(Key, Command), ValidationError> {
        let sign = if self.lease < 0 { "-" } else { "" };
        let id = self.lease.unsigned_abs();
        let key = Key::new([&self.name, format!("/{sign}{id:x}").as_bytes()].concat())?;
        let command = Command::Put {
            key: key.clone(),
            value: Value::new(&self.value)?,
            typing: Typing::Exact,
            precondition: Precondition::None,
            expiry: to_lease_id(self.lease).map_or(Expiry::Never, Expiry::WithLease),
        };
        Ok((key, command))
    }
}

/// Takes a key out of its queue, unless it was set again after `set_at`: the client may have called
/// another node, and have the lock now. With `ahead`, only while that key is still queued.
pub fn dequeue_command(key: &Key, set_at: Index, ahead: Option<&(Key, IndexEntry)>) -> Command {
    let has = |key: &Key, field, index: Index| Condition {
        keys: key.into(),
        relation: Relation::Equal,
        operand: Operand::Number(field, index.get()),
    };
    let mut conditions = vec![has(key, Field::ModifyIndex, set_at)];
    if let Some((ahead_key, entry)) = ahead {
        let created = entry.metadata().create_index;
        conditions.push(has(ahead_key, Field::CreateIndex, created));
    }
    Command::Txn(Txn {
        conditions,
        ..Txn::from(vec![TxnOp::Delete { keys: key.into() }])
    })
}

impl LeaderKey {
    /// Changes the value of the key, if it is still queued.
    pub fn proclaim_txn(&self, value: Vec<u8>) -> TxnRequest {
        conditional_txn(
            is_queued(&self.key, self.rev),
            put(self.key.clone(), value, self.lease),
        )
    }

    /// Takes the key out of its queue, if it is still there.
    pub fn resign_txn(&self) -> TxnRequest {
        conditional_txn(is_queued(&self.key, self.rev), delete(&self.key))
    }
}

fn is_queued(key: &[u8], created: i64) -> Compare {
    // A comparison with 0 would succeed for a missing key. One with -1 always fails, as it should.
    let create_revision = if created == 0 { -1 } else { created };
    Compare {
        target: CompareTarget::Create.into(),
        key: key.to_vec(),
        create_revision,
        ..Compare::default()
    }
}

fn conditional_txn(condition: Compare, operation: RequestOp) -> TxnRequest {
    TxnRequest {
        compare: vec![condition],
        success: vec![operation],
        failure: Vec::new(),
    }
}

fn put(key: Vec<u8>, value: Vec<u8>, lease: i64) -> RequestOp {
    let put = PutRequest {
        key,
        value,
        lease,
        ..PutRequest::default()
    };
    RequestOp {
        request: Some(RequestPut(put)),
    }
}

fn delete(key: &[u8]) -> RequestOp {
    let delete = DeleteRangeRequest {
        key: key.to_vec(),
        ..DeleteRangeRequest::default()
    };
    RequestOp {
        request: Some(RequestDeleteRange(delete)),
    }
}
