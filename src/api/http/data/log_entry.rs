//! Converts a log entry to its JSON form.

use bitacora_api::{Item, LogEntry, LoggedCondition, LoggedOperation, LoggedTxn, Target};
use bitacora_state::command::txn::{
    Condition, Field, KeyRange, Operand, Relation, Txn, TxnKind, TxnOp,
};
use bitacora_state::command::{Command, Expiry, NewToken, Precondition, TokenChange};
use bitacora_types::{Key, LeaseId, NodeName, TokenId, TokenName, Value};

use crate::api::common::fields::{key_item, text_or_base64, with_value};
use crate::store::{self, EntryKind};

pub(super) fn entry_json(entry: &store::LogEntry) -> LogEntry {
    let names = |names: &[NodeName]| Some(names.iter().map(ToString::to_string).collect());
    let fields = match &entry.kind {
        EntryKind::Leader => of_kind("leader"),
        EntryKind::Membership { voters, learners } => {
            LogEntry { voters: names(voters), learners: names(learners), ..of_kind("membership") }
        }
        EntryKind::Proposal(proposal) => LogEntry {
            time_ms: Some(proposal.wall_unix_ms),
            node: Some(proposal.origin.to_string()),
            token: proposal.principal.as_ref().map(|by| by.name.to_string()),
            token_id: proposal.principal.as_ref().map(|by| by.token.to_string()),
            ..command_json(&proposal.command)
        },
    };
    LogEntry { index: entry.position.index.get(), term: entry.position.term.get(), ..fields }
}

fn of_kind(kind: &str) -> LogEntry {
    LogEntry { kind: kind.to_owned(), ..LogEntry::default() }
}

fn command_json(command: &Command) -> LogEntry {
    match command {
        Command::Put { key, value, precondition, expiry } => {
            let mut json = change_json(key, Some(value), *precondition);
            match expiry {
                Expiry::Never => {}
                Expiry::WithLease(lease) => json.item.lease = Some(lease.to_string()),
                Expiry::After { ttl_ms } => json.ttl_ms = Some(*ttl_ms),
            }
            json
        }
        Command::Delete { key, precondition } => change_json(key, None, *precondition),
        Command::Txn(txn) if txn.kind == TxnKind::Write => {
            let pairs = txn.then.iter().map(|op| operation_json(op).target.item).collect();
            LogEntry { pairs, ..of_kind("write") }
        }
        Command::Txn(txn) => LogEntry { txn: txn_json(txn), ..of_kind("txn") },
        Command::Idempotent { id, command } => {
            LogEntry { idempotency_key: Some(id.to_string()), ..command_json(command) }
        }
        Command::Cancel { id } => {
            LogEntry { idempotency_key: Some(id.to_string()), ..of_kind("cancel") }
        }
        Command::Upgrade { format } => {
            LogEntry { format: Some(format.get()), ..of_kind("upgrade") }
        }
        Command::Token(change) => {
            let (action, name, id) = describe_token_change(change);
            let (name, id) = (name.map(ToString::to_string), id.map(|id| id.to_string()));
            LogEntry { action: Some(action.to_owned()), name, id, ..of_kind("token") }
        }
    }
}

fn change_json(key: &Key, value: Option<&Value>, precondition: Precondition) -> LogEntry {
    let mut json = of_kind(if value.is_some() { "put" } else { "delete" });
    json.item = with_value(key_item(key.as_bytes()), value);
    match precondition {
        Precondition::None => {}
        Precondition::Absent => json.if_none_match = Some("*".into()),
        Precondition::Present => json.if_match = Some("*".into()),
        Precondition::ModifiedAt(index) => json.if_match = Some(index.get().into()),
    }
    json
}

pub(crate) fn txn_json(txn: &Txn) -> LoggedTxn {
    LoggedTxn {
        r#if: txn.conditions.iter().map(condition_json).collect(),
        then: txn.then.iter().map(operation_json).collect(),
        r#else: txn.otherwise.iter().map(operation_json).collect(),
    }
}

fn condition_json(Condition { keys, relation, operand }: &Condition) -> LoggedCondition {
    let (mut target, mut number) = (target_json(keys), None);
    let item = &mut target.item;
    match operand {
        Operand::Value(value) => target.item = with_value(target.item, Some(value)),
        Operand::Integer(integer) => number = Some(*integer),
        Operand::Number(Field::Version, version) => item.version = Some(*version),
        Operand::Number(Field::CreateIndex, index) => item.create_index = Some(*index),
        Operand::Number(Field::ModifyIndex, index) => item.modify_index = Some(*index),
        Operand::Number(Field::Lease, id) => item.lease = Some(id_or_zero(LeaseId::new(*id))),
    }
    let op = (*relation != Relation::Equal).then(|| relation.as_str().to_owned());
    LoggedCondition { target, op, number }
}

fn operation_json(txn_op: &TxnOp) -> LoggedOperation {
    use LoggedOperation as Op;
    let new = |op: &str| Op { op: op.to_owned(), ..Op::default() };
    let on = |op, keys: &KeyRange| Op { target: target_json(keys), ..new(op) };
    let set = |mut json: Op, value, lease| {
        json.target.item = Item { lease, ..with_value(json.target.item, value) };
        json
    };
    let id = |lease: LeaseId| lease.to_string();
    match txn_op {
        TxnOp::Put { key, value, lease } => set(on("put", &key.into()), Some(value), lease.map(id)),
        TxnOp::Update { key, value, lease } => {
            set(on("update", &key.into()), value.as_ref(), lease.map(id_or_zero))
        }
        TxnOp::Add { key, amount } => Op { amount: Some(*amount), ..on("add", &key.into()) },
        TxnOp::Delete { keys } => on("delete", keys),
        TxnOp::Get { key } => on("get", &key.into()),
        TxnOp::List { keys, limit } => Op { limit: Some(*limit), ..on("list", keys) },
        TxnOp::Scan { keys } => on("list", keys),
        TxnOp::Grant { lease, ttl_ms } => {
            Op { ttl: Some(format!("{ttl_ms}ms")), ..set(new("grant"), None, lease.map(id)) }
        }
        TxnOp::Revoke { lease, .. } => set(new("revoke"), None, Some(id(*lease))),
        TxnOp::Compact { before } => Op { index: Some(before.get()), ..new("compact") },
        TxnOp::Txn(txn) => Op { txn: Some(txn_json(txn)), ..new("txn") },
        TxnOp::Branch(txn) => Op { txn: Some(txn_json(txn)), ..new("branch") },
    }
}

fn target_json(keys: &KeyRange) -> Target {
    let mut json = Target::default();
    if let Some(key) = keys.single_key() {
        json.item = key_item(key);
    } else if *keys == KeyRange::prefix(keys.start.clone()) {
        (json.prefix, json.prefix_base64) = text_or_base64(&keys.start);
    } else {
        (json.start, json.start_base64) = text_or_base64(&keys.start);
        (json.end, json.end_base64) = keys.end.as_deref().map(text_or_base64).unwrap_or_default();
    }
    json
}

fn describe_token_change(
    change: &TokenChange,
) -> (&'static str, Option<&TokenName>, Option<TokenId>) {
    match change {
        TokenChange::Create(NewToken { id, name, .. }) => ("create", Some(name), Some(*id)),
        TokenChange::Renew { id, .. } => ("renew", None, Some(*id)),
        TokenChange::Rotate { new, .. } => ("rotate", Some(&new.name), Some(new.id)),
        TokenChange::Revoke { name } => ("revoke", Some(name), None),
        TokenChange::Expire { id, .. } => ("expire", None, Some(*id)),
    }
}

fn id_or_zero(lease: Option<LeaseId>) -> String {
    lease.map_or_else(|| "0".to_owned(), |lease| lease.to_string())
}
