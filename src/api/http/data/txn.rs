//! Transactions: `POST /v1/txn`, and `POST /v1/kv/{key}?op=add`.

use bitacora_state::command::txn::{
    Condition, Field, KeyRange, LeaseUpdate, NESTING_MAX, Operand, Relation, Txn, TxnOp,
};
use bitacora_state::command::{Command, Expiry};
use bitacora_types::{Index, Key, LeaseId, parse_duration};
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::parse;
use crate::api::common::auth::access::RequestedKeys;
use crate::api::common::error::ApiError;
use crate::api::http::extract::WriteRequest;
use crate::api::http::params::{self, Param, ParamKind};
use crate::api::http::response::Written;
use crate::store::ErrorCode;

/// Maximum conditions and operations in a transaction, nested ones included.
const ELEMENTS_MAX: usize = 4096;
/// Default and maximum of `limit`.
const LIMIT_MAX: u32 = 1000;

/// Parameters of `POST /v1/kv/{key}`.
pub(crate) const ADD_PARAMS: &[Param] = &[
    Param {
        is_required: true,
        ..Param::new(
            "op",
            ParamKind::Text("Add", None),
            "What to do with the number in the body.",
        )
    },
    params::ACKS,
    params::TIMEOUT,
    params::FORWARD,
];

const EXAMPLE: &str =
    r#"{"if":[{"key":"a","value":"1"}],"then":[{"key":"a","value":"2"}],"else":[]}"#;

/// `POST /v1/txn`.
pub(crate) async fn txn(mut write: WriteRequest) -> Result<Written, ApiError> {
    let txn = parse(&write.body)?;
    if txn.is_read_only() {
        return write.read(txn).await;
    }
    write.submit(Command::Txn(txn)).await
}

/// `POST /v1/kv/{key}?op=add`: adds the number in the body, or 1 if the body is empty.
pub(crate) async fn increment(
    key: RequestedKeys<Key>,
    mut write: WriteRequest,
) -> Result<Written, ApiError> {
    if write.context.params.text("op")?.as_deref() != Some("add") {
        let detail = "POST to a key needs op=add, which adds the number in the body. To set a \
                      key, use PUT";
        return Err(ApiError::new(ErrorCode::BadParameter, detail));
    }
    let key = key.unchecked_for_command();
    let amount = match std::str::from_utf8(write.body.trim_ascii()) {
        Ok("") => Some(1),
        text => text.ok().and_then(|text| text.parse().ok()),
    };
    let Some(amount) = amount else {
        let detail = "the body must be a whole number from -2^63 to 2^63-1, like 1 or -5";
        return Err(ApiError::new(ErrorCode::BadRequest, detail));
    };
    write
        .submit(Command::Txn(vec![TxnOp::Add { key, amount }].into()))
        .await
}

/// A transaction as JSON. Its parts are parsed one by one, after they were counted.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TxnJson<Element> {
    #[serde(default = "Vec::new", rename = "if")]
    conditions: Vec<Element>,
    #[serde(default = "Vec::new")]
    then: Vec<Element>,
    #[serde(default = "Vec::new", rename = "else")]
    otherwise: Vec<Element>,
}

/// The keys of a condition or an operation: one key, or a range.
struct KeySelector {
    key: Option<Key>,
    prefix: Option<Vec<u8>>,
    start: Option<Vec<u8>>,
    end: Option<Vec<u8>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConditionJson<'a> {
    key: Option<String>,
    key_base64: Option<String>,
    prefix: Option<String>,
    prefix_base64: Option<String>,
    start: Option<String>,
    start_base64: Option<String>,
    end: Option<String>,
    end_base64: Option<String>,
    op: Option<String>,
    exists: Option<bool>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    value_base64: Option<String>,
    number: Option<i64>,
    version: Option<u64>,
    create_index: Option<u64>,
    modify_index: Option<u64>,
    lease: Option<String>,
}

/// An operation. Each kind takes some of the fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OpJson<'a> {
    #[serde(default)]
    op: Op,
    key: Option<String>,
    key_base64: Option<String>,
    prefix: Option<String>,
    prefix_base64: Option<String>,
    start: Option<String>,
    start_base64: Option<String>,
    end: Option<String>,
    end_base64: Option<String>,
    #[serde(borrow, default, deserialize_with = "not_null")]
    value: Option<&'a RawValue>,
    #[serde(default, deserialize_with = "not_null")]
    value_base64: Option<String>,
    content_type: Option<String>,
    amount: Option<i64>,
    limit: Option<u32>,
    cursor: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    lease: Option<String>,
    ttl: Option<String>,
    index: Option<u64>,
    #[serde(borrow)]
    txn: Option<&'a RawValue>,
}

/// An `update` changes only the fields that the client sends. `null` is an error.
fn not_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<Option<T>, D::Error> {
    let given = Option::deserialize(input)?;
    given
        .map(Some)
        .ok_or_else(|| D::Error::custom("null is no value"))
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    #[default]
    Put,
    Update,
    Add,
    Delete,
    Get,
    List,
    Txn,
    Grant,
    Revoke,
    Compact,
}

fn bad_json(detail: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::BadJson, detail)
}

/// Parses a transaction.
pub(crate) fn parse(body: &[u8]) -> Result<Txn, ApiError> {
    let mut elements_left = ELEMENTS_MAX;
    let txn = parse_nested(body, 0, &mut elements_left)?;
    if elements_left == ELEMENTS_MAX {
        return Err(bad_json(
            "the transaction has no operation; add one to \"then\" or \"else\"",
        ));
    }
    Ok(txn)
}

/// Parses a transaction that is inside `depth` others.
fn parse_nested(json: &[u8], depth: u32, elements_left: &mut usize) -> Result<Txn, ApiError> {
    if depth > NESTING_MAX {
        return Err(bad_json(format!(
            "at most {NESTING_MAX} transactions can be inside each other"
        )));
    }
    let not_a_txn = |why: &dyn std::fmt::Display| {
        bad_json(format!("not a transaction: {why}; send one like {EXAMPLE}"))
    };
    if json.trim_ascii_start().first() != Some(&b'{') {
        return Err(not_a_txn(&"it is not a JSON object"));
    }
    let TxnJson::<IgnoredAny> {
        conditions,
        then,
        otherwise,
    } = serde_json::from_slice(json).map_err(|error| not_a_txn(&error))?;
    let parts = [conditions.len(), then.len(), otherwise.len()]
        .into_iter()
        .sum();
    let Some(left) = elements_left.checked_sub(parts) else {
        let detail =
            format!("a transaction can have at most {ELEMENTS_MAX} conditions and operations");
        return Err(ApiError::new(ErrorCode::BodyTooLarge, detail));
    };
    *elements_left = left;
    let TxnJson::<&RawValue> {
        conditions,
        then,
        otherwise,
    } = serde_json::from_slice(json).map_err(|error| not_a_txn(&error))?;
    let conditions = parse_each("if", &conditions, parse_condition)?;
    let mut parse_op = |document| parse_op(document, depth, elements_left);
    let then = parse_each("then", &then, &mut parse_op)?;
    let otherwise = parse_each("else", &otherwise, parse_op)?;
    Ok(Txn {
        conditions,
        then,
        otherwise,
        ..Txn::default()
    })
}

/// Parses the elements of a list. An error says which element is wrong.
fn parse_each<'a, D: Deserialize<'a>, T>(
    list: &str,
    elements: &[&'a RawValue],
    mut check: impl FnMut(D) -> Result<T, ApiError>,
) -> Result<Vec<T>, ApiError> {
    let parse = |(at, element): (usize, &&'a RawValue)| {
        let document =
            serde_json::from_str(element.get()).map_err(|error| bad_json(error.to_string()));
        document
            .and_then(&mut check)
            .map_err(|error| error.with_body_location(&format!("{list}[{at}]")))
    };
    elements.iter().enumerate().map(parse).collect()
}

impl KeySelector {
    fn range(self) -> Result<KeyRange, ApiError> {
        match self {
            KeySelector {
                key: Some(key),
                prefix: None,
                start: None,
                end: None,
            } => Ok(KeyRange::from(&key)),
            KeySelector {
                key: None,
                prefix: Some(prefix),
                start: None,
                end: None,
            } => Ok(KeyRange::prefix(prefix).validated()?),
            KeySelector {
                key: None,
                prefix: None,
                start,
                end,
            } if start.is_some() || end.is_some() => Ok(KeyRange {
                start: start.unwrap_or_default(),
                end,
            }
            .validated()?),
            _ => Err(bad_json("give key, or prefix, or start and end")),
        }
    }
}

fn parse_condition(document: ConditionJson<'_>) -> Result<Condition, ApiError> {
    let keys = KeySelector {
        key: parse::parse_key(document.key, document.key_base64)?,
        prefix: parse::parse_bytes_field("prefix", document.prefix, document.prefix_base64)?,
        start: parse::parse_bytes_field("start", document.start, document.start_base64)?,
        end: parse::parse_bytes_field("end", document.end, document.end_base64)?,
    }
    .range()?;
    let ConditionJson {
        op,
        exists,
        value_base64,
        ..
    } = document;
    let relation = match op.as_deref() {
        None => Relation::Equal,
        Some(op) => *Relation::ALL
            .iter()
            .find(|one| one.as_str() == op)
            .ok_or_else(|| bad_json(format!("op must be =, !=, < or >, found {op:?}")))?,
    };
    // No lease is written as 0.
    let lease = match document.lease.as_deref() {
        None => None,
        Some("0") => Some(0),
        Some(lease) => Some(lease.parse::<LeaseId>()?.get()),
    };
    let numbers = [
        (Field::Lease, lease),
        (Field::Version, document.version),
        (Field::CreateIndex, document.create_index),
        (Field::ModifyIndex, document.modify_index),
    ];
    let numbers = numbers.into_iter();
    let numbers = numbers.filter_map(|(field, number)| Some(Operand::Number(field, number?)));
    let mut numbers = numbers.chain(document.number.map(Operand::Integer));
    let has_value = document.value.is_some() || value_base64.is_some();
    let (relation, operand) = match (exists, has_value, numbers.next(), numbers.next()) {
        (Some(exists), false, None, _) if op.is_none() => {
            let relation = if exists {
                Relation::Greater
            } else {
                Relation::Equal
            };
            (relation, Operand::Number(Field::Version, 0))
        }
        (None, true, None, _) => (
            relation,
            Operand::Value(parse::parse_value(document.value, value_base64, None)?),
        ),
        (None, false, Some(operand), None) => (relation, operand),
        _ => {
            return Err(bad_json(
                "a condition has one of exists, value, value_base64, number, version, \
                 create_index, modify_index and lease; all but exists can have an op",
            ));
        }
    };
    Ok(Condition {
        keys,
        relation,
        operand,
    })
}

/// Refuses fields that the kind of the operation does not have.
fn check_fields(document: &OpJson<'_>) -> Result<(), ApiError> {
    let with_keys = [Op::Put, Op::Update, Op::Add, Op::Delete, Op::Get, Op::List];
    let given = [
        ("key", document.key.is_some(), &with_keys[..]),
        ("key_base64", document.key_base64.is_some(), &with_keys),
        ("prefix", document.prefix.is_some(), &[Op::Delete, Op::List]),
        (
            "prefix_base64",
            document.prefix_base64.is_some(),
            &[Op::Delete, Op::List],
        ),
        ("start", document.start.is_some(), &[Op::Delete, Op::List]),
        (
            "start_base64",
            document.start_base64.is_some(),
            &[Op::Delete, Op::List],
        ),
        ("end", document.end.is_some(), &[Op::Delete, Op::List]),
        (
            "end_base64",
            document.end_base64.is_some(),
            &[Op::Delete, Op::List],
        ),
        ("value", document.value.is_some(), &[Op::Put, Op::Update]),
        (
            "value_base64",
            document.value_base64.is_some(),
            &[Op::Put, Op::Update],
        ),
        (
            "content_type",
            document.content_type.is_some(),
            &[Op::Put, Op::Update],
        ),
        ("amount", document.amount.is_some(), &[Op::Add]),
        ("limit", document.limit.is_some(), &[Op::List]),
        ("cursor", document.cursor.is_some(), &[Op::List]),
        ("txn", document.txn.is_some(), &[Op::Txn]),
        (
            "lease",
            document.lease.is_some(),
            &[Op::Put, Op::Update, Op::Grant, Op::Revoke],
        ),
        ("index", document.index.is_some(), &[Op::Compact]),
        ("ttl", document.ttl.is_some(), &[Op::Put, Op::Grant]),
    ];
    match given
        .iter()
        .find(|(_, is_given, ops)| *is_given && !ops.contains(&document.op))
    {
        None => Ok(()),
        Some((name, ..)) => Err(bad_json(format!(
            "this op has no {name:?}; remove it, or correct op"
        ))),
    }
}

fn expiry(lease: Option<LeaseId>, ttl: Option<String>) -> Result<Expiry, ApiError> {
    match (lease, ttl) {
        (lease, None) => Ok(lease.into()),
        (None, Some(ttl)) => Ok(Expiry::After {
            ttl_ms: params::check_ttl(parse_duration(&ttl)?)?,
        }),
        (Some(_), Some(_)) => Err(bad_json("use lease or ttl, not both")),
    }
}

fn parse_op(
    document: OpJson<'_>,
    depth: u32,
    elements_left: &mut usize,
) -> Result<TxnOp, ApiError> {
    check_fields(&document)?;
    let op = document.op;
    // `update` takes a key out of its lease with 0.
    let has_lease = document.lease.is_some();
    let lease = document
        .lease
        .filter(|lease| op != Op::Update || lease != "0");
    let lease = lease.map(|lease| lease.parse::<LeaseId>()).transpose()?;
    let keys = KeySelector {
        key: parse::parse_key(document.key, document.key_base64)?,
        prefix: parse::parse_bytes_field("prefix", document.prefix, document.prefix_base64)?,
        start: parse::parse_bytes_field("start", document.start, document.start_base64)?,
        end: parse::parse_bytes_field("end", document.end, document.end_base64)?,
    };
    let require_key = |key: Option<Key>| key.ok_or_else(|| bad_json("this op needs a \"key\""));
    Ok(match op {
        Op::Put => {
            let OpJson {
                value,
                value_base64,
                content_type,
                ..
            } = document;
            let value = parse::parse_value(value, value_base64, content_type.as_deref())?;
            TxnOp::Put {
                key: require_key(keys.key)?,
                value,
                expiry: expiry(lease, document.ttl)?,
            }
        }
        Op::Update => {
            let OpJson {
                value,
                value_base64,
                content_type,
                ..
            } = document;
            let has_value = value.is_some() || value_base64.is_some();
            if content_type.is_some() && !has_value {
                return Err(bad_json("a content type needs its value"));
            }
            let value = || parse::parse_value(value, value_base64, content_type.as_deref());
            let value = if has_value { Some(value()?) } else { None };
            TxnOp::Update {
                key: require_key(keys.key)?,
                value,
                lease: if has_lease {
                    LeaseUpdate::replace_with(lease)
                } else {
                    LeaseUpdate::Keep
                },
            }
        }
        Op::Compact => {
            let before = document
                .index
                .ok_or_else(|| bad_json("this op needs an \"index\""))?;
            TxnOp::Compact {
                before: Index::new(before),
            }
        }
        Op::Add => TxnOp::Add {
            key: require_key(keys.key)?,
            amount: document.amount.unwrap_or(1),
        },
        Op::Get => TxnOp::Get {
            key: require_key(keys.key)?,
        },
        Op::Delete => TxnOp::Delete {
            keys: keys.range()?,
        },
        Op::List => {
            let limit = document.limit.unwrap_or(LIMIT_MAX);
            if !(1..=LIMIT_MAX).contains(&limit) {
                return Err(bad_json(format!(
                    "limit must be from 1 to {LIMIT_MAX}, found {limit}"
                )));
            }
            let cursor = document.cursor.unwrap_or_default().into_bytes();
            let keys = keys.range()?.intersect(parse::decode_cursor(cursor)?, None);
            TxnOp::List {
                keys: keys.validated()?,
                limit,
            }
        }
        Op::Grant => {
            let ttl = document
                .ttl
                .ok_or_else(|| bad_json("this op needs a \"ttl\" like \"10s\""))?;
            TxnOp::Grant {
                lease,
                ttl_ms: params::check_ttl(parse_duration(&ttl)?)?,
            }
        }
        Op::Revoke => {
            let lease = lease.ok_or_else(|| bad_json("this op needs a \"lease\""))?;
            TxnOp::Revoke {
                lease,
                granted: None,
            }
        }
        Op::Txn => match document.txn {
            Some(txn) => {
                let json = txn.get().as_bytes();
                TxnOp::Txn(parse_nested(json, depth.saturating_add(1), elements_left)?)
            }
            None => {
                return Err(bad_json(
                    "this op needs a \"txn\" with then, and perhaps if and else",
                ));
            }
        },
    })
}
