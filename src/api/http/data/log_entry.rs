//! The JSON form of a log entry. Operations have the form that `POST /v1/txn` accepts.

use bitacora_state::command::txn::{
    Condition, Field, KeyRange, Operand, Relation, Txn, TxnKind, TxnOp,
};
use bitacora_state::command::{Command, Expiry, NewToken, Precondition, TokenChange};
use bitacora_types::{Key, LeaseId, NodeName, PrincipalName, TokenId, TokenName, Value};
use schemars::JsonSchema;
use serde::Serialize;
use serde_with::skip_serializing_none;

use crate::api::common::fields::{KeyFields, ValueFields, text_or_base64};
use crate::store::{EntryKind, LogEntry};

/// A committed entry. `kind` decides which other fields it has.
#[skip_serializing_none]
#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "LogEntry")]
pub(crate) struct LogEntryJson {
    index: u64,
    term: u64,
    time_ms: Option<u64>,
    node: Option<NodeName>,
    token: Option<PrincipalName>,
    token_id: Option<String>,
    kind: LogEntryKind,
    #[serde(flatten)]
    change: LoggedChange,
    pairs: Option<Vec<LoggedChange>>,
    #[serde(flatten)]
    txn: LoggedTxn,
    voters: Option<Vec<NodeName>>,
    learners: Option<Vec<NodeName>>,
    format: Option<u8>,
    /// Of a token: `create`, `renew`, `rotate`, `revoke` or `expire`.
    action: Option<&'static str>,
    name: Option<TokenName>,
    id: Option<String>,
    idempotency_key: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum LogEntryKind {
    #[default]
    Leader,
    Membership,
    Put,
    Delete,
    Write,
    Txn,
    Cancel,
    Upgrade,
    Token,
}

/// A put or a delete. If its precondition did not hold, the entry has changed nothing.
#[skip_serializing_none]
#[derive(Default, Serialize, JsonSchema)]
struct LoggedChange {
    #[serde(flatten)]
    key: KeyFields,
    #[serde(flatten)]
    value: Option<ValueFields>,
    lease: Option<String>,
    ttl_ms: Option<u64>,
    if_match: Option<IfMatch>,
    if_none_match: Option<&'static str>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum IfMatch {
    Any(&'static str),
    Index(u64),
}

#[skip_serializing_none]
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct LoggedTxn {
    r#if: Option<Vec<LoggedCondition>>,
    then: Option<Vec<LoggedOperation>>,
    r#else: Option<Vec<LoggedOperation>>,
}

#[skip_serializing_none]
#[derive(Default, Serialize, JsonSchema)]
struct LoggedCondition {
    #[serde(flatten)]
    keys: RangeFields,
    op: Option<Relation>,
    #[serde(flatten)]
    value: Option<ValueFields>,
    number: Option<i64>,
    version: Option<u64>,
    create_index: Option<u64>,
    modify_index: Option<u64>,
    lease: Option<String>,
}

#[skip_serializing_none]
#[derive(Default, Serialize, JsonSchema)]
struct LoggedOperation {
    op: &'static str,
    lease: Option<String>,
    ttl: Option<String>,
    index: Option<u64>,
    amount: Option<i64>,
    limit: Option<u32>,
    #[serde(flatten)]
    keys: RangeFields,
    #[serde(flatten)]
    value: Option<ValueFields>,
    txn: Option<LoggedTxn>,
}

#[skip_serializing_none]
#[derive(Default, Serialize, JsonSchema)]
struct RangeFields {
    #[serde(flatten)]
    key: KeyFields,
    prefix: Option<String>,
    prefix_base64: Option<String>,
    start: Option<String>,
    start_base64: Option<String>,
    end: Option<String>,
    end_base64: Option<String>,
}

impl From<&LogEntry> for LogEntryJson {
    fn from(entry: &LogEntry) -> Self {
        let fields = match &entry.kind {
            EntryKind::Leader => Self::default(),
            EntryKind::Membership { voters, learners } => Self {
                kind: LogEntryKind::Membership,
                voters: Some(voters.clone()),
                learners: Some(learners.clone()),
                ..Self::default()
            },
            EntryKind::Proposal(proposal) => Self {
                time_ms: Some(proposal.wall_unix_ms),
                node: Some(proposal.origin.clone()),
                token: proposal.principal.as_ref().map(|by| by.name.clone()),
                token_id: proposal.principal.as_ref().map(|by| by.token.to_string()),
                ..Self::from(&proposal.command)
            },
        };
        Self { index: entry.position.index.get(), term: entry.position.term.get(), ..fields }
    }
}

impl From<&Command> for LogEntryJson {
    fn from(command: &Command) -> Self {
        use LogEntryKind as Kind;
        let new = |kind| Self { kind, ..Self::default() };
        match command {
            Command::Put { key, value, precondition, expiry: ends } => {
                let mut change = LoggedChange::new(key, Some(value), *precondition);
                match ends {
                    Expiry::Never => {}
                    Expiry::WithLease(lease) => change.lease = Some(lease.to_string()),
                    Expiry::After { ttl_ms } => change.ttl_ms = Some(*ttl_ms),
                }
                Self { change, ..new(Kind::Put) }
            }
            Command::Delete { key, precondition } => {
                Self { change: LoggedChange::new(key, None, *precondition), ..new(Kind::Delete) }
            }
            Command::Txn(txn) => match txn.kind {
                TxnKind::General | TxnKind::Tagged(_) | TxnKind::Batch => {
                    Self { txn: txn.into(), ..new(Kind::Txn) }
                }
                TxnKind::Write => Self { pairs: Some(changes(txn)), ..new(Kind::Write) },
            },
            Command::Idempotent { id, command } => {
                Self { idempotency_key: Some(id.to_string()), ..Self::from(&**command) }
            }
            Command::Cancel { id } => {
                Self { idempotency_key: Some(id.to_string()), ..new(Kind::Cancel) }
            }
            Command::Upgrade { format } => {
                Self { format: Some(format.get()), ..new(Kind::Upgrade) }
            }
            Command::Token(change) => {
                let (action, name, id) = describe_token_change(change);
                let (name, id) = (name.cloned(), id.map(|id| id.to_string()));
                Self { action: Some(action), name, id, ..new(Kind::Token) }
            }
        }
    }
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

fn changes(txn: &Txn) -> Vec<LoggedChange> {
    let change = |op: &TxnOp| match op {
        TxnOp::Put { key, value, .. } => {
            Some(LoggedChange::new(key, Some(value), Precondition::None))
        }
        _ => None,
    };
    txn.then.iter().filter_map(change).collect()
}

impl LoggedChange {
    fn new(key: &Key, value: Option<&Value>, precondition: Precondition) -> Self {
        let mut json = Self { key: key.into(), value: value.map(Into::into), ..Self::default() };
        match precondition {
            Precondition::None => {}
            Precondition::Absent => json.if_none_match = Some("*"),
            Precondition::Present => json.if_match = Some(IfMatch::Any("*")),
            Precondition::ModifiedAt(index) => json.if_match = Some(IfMatch::Index(index.get())),
        }
        json
    }
}

impl From<&Txn> for LoggedTxn {
    fn from(txn: &Txn) -> Self {
        fn list<'a, T, J: From<&'a T>>(items: &'a [T]) -> Option<Vec<J>> {
            (!items.is_empty()).then(|| items.iter().map(J::from).collect())
        }
        Self { r#if: list(&txn.conditions), then: list(&txn.then), r#else: list(&txn.otherwise) }
    }
}

impl From<&Condition> for LoggedCondition {
    fn from(Condition { keys, relation, operand }: &Condition) -> Self {
        let op = Some(*relation).filter(|it| *it != Relation::Equal);
        let mut json = Self { keys: keys.into(), op, ..Self::default() };
        match operand {
            Operand::Value(value) => json.value = Some(value.into()),
            Operand::Integer(number) => json.number = Some(*number),
            Operand::Number(Field::Version, number) => json.version = Some(*number),
            Operand::Number(Field::CreateIndex, index) => json.create_index = Some(*index),
            Operand::Number(Field::ModifyIndex, index) => json.modify_index = Some(*index),
            Operand::Number(Field::Lease, id) => json.lease = Some(id_or_zero(LeaseId::new(*id))),
        }
        json
    }
}

impl From<&TxnOp> for LoggedOperation {
    fn from(txn_op: &TxnOp) -> Self {
        let new = |op| Self { op, ..Self::default() };
        let on = |op, keys: &KeyRange| Self { keys: keys.into(), ..new(op) };
        let id = |lease: LeaseId| lease.to_string();
        match txn_op {
            TxnOp::Put { key, value, lease } => {
                Self { value: Some(value.into()), lease: lease.map(id), ..on("put", &key.into()) }
            }
            TxnOp::Update { key, value, lease } => Self {
                value: value.as_ref().map(Into::into),
                lease: lease.map(id_or_zero),
                ..on("update", &key.into())
            },
            TxnOp::Add { key, amount } => Self { amount: Some(*amount), ..on("add", &key.into()) },
            TxnOp::Delete { keys } => on("delete", keys),
            TxnOp::Get { key } => on("get", &key.into()),
            TxnOp::List { keys, limit } => Self { limit: Some(*limit), ..on("list", keys) },
            TxnOp::Scan { keys } => on("list", keys),
            TxnOp::Grant { lease, ttl_ms } => {
                Self { lease: lease.map(id), ttl: Some(format!("{ttl_ms}ms")), ..new("grant") }
            }
            TxnOp::Revoke { lease, .. } => Self { lease: Some(id(*lease)), ..new("revoke") },
            TxnOp::Compact { before } => Self { index: Some(before.get()), ..new("compact") },
            TxnOp::Txn(txn) => Self { txn: Some(txn.into()), ..new("txn") },
            TxnOp::Branch(txn) => Self { txn: Some(txn.into()), ..new("branch") },
        }
    }
}

impl From<&KeyRange> for RangeFields {
    fn from(keys: &KeyRange) -> Self {
        let mut json = Self::default();
        if let Some(key) = keys.single_key() {
            json.key = KeyFields::new(key);
        } else if *keys == KeyRange::prefix(keys.start.clone()) {
            (json.prefix, json.prefix_base64) = text_or_base64(&keys.start);
        } else {
            (json.start, json.start_base64) = text_or_base64(&keys.start);
            (json.end, json.end_base64) =
                keys.end.as_deref().map(text_or_base64).unwrap_or_default();
        }
        json
    }
}

fn id_or_zero(lease: Option<LeaseId>) -> String {
    lease.map_or_else(|| "0".to_owned(), |lease| lease.to_string())
}
