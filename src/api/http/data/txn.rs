//! Transactions: `POST /v1/txn`, and `POST /v1/kv/{key}?op=add`.

use bitacora_state::command::txn::{
    Condition, Field, KeyRange, LeaseUpdate, NESTING_MAX, Operand, Relation, Txn, TxnOp,
};
use bitacora_state::command::{Command, Expiry, Typing};
use bitacora_types::{Index, Key, LeaseId, Right, Value, parse_duration};
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::parse;
use crate::api::auth::access::RequestedKeys;
use crate::api::common::error::ApiError;
use crate::api::http::extract::{Context, WriteRequest};
use crate::api::http::params::{self, Param, ParamKind};
use crate::api::http::response::Written;
use crate::store::ErrorCode;

/// Maximum conditions and operations in a transaction, nested ones included.
const ELEMENTS_MAX: usize = 4096;
/// Default and maximum of `limit`.
const LIMIT_MAX: u32 = 1000;
/// The `lease` of a key without one, in a condition or an `update`.
const NO_LEASE: &str = "0";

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
    log_reads(&write.context, &txn);
    if txn.is_read_only() {
        return write.read(txn).await;
    }
    write.submit(Command::Txn(txn)).await
}

/// Passes the reads of a transaction to the audit log, whichever of its branches runs.
fn log_reads(context: &Context, txn: &Txn) {
    let Context { app, access, .. } = context;
    let audit = &app.caches.audit;
    let may_read = |keys: &KeyRange| access.check_keys(Right::Read, keys).is_ok();
    let mut gets = 0_usize;
    let mut pending = vec![txn];
    while let Some(txn) = pending.pop() {
        for op in txn.then.iter().chain(&txn.otherwise) {
            match op {
                TxnOp::Get { .. } => gets += 1,
                TxnOp::List { keys, .. } if may_read(keys) => audit.log_read("txn", access, keys),
                TxnOp::Txn(nested) => pending.push(nested),
                _ => {}
            }
        }
    }
    if gets > 1 {
        audit.log_range_read("txn", access);
    }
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
    let Some(amount) = parse_amount(&write.body) else {
        let detail = "the body must be a whole number from -2^63 to 2^63-1, like 1 or -5";
        return Err(ApiError::new(ErrorCode::BadRequest, detail));
    };
    let add = TxnOp::Add { key, amount };
    write.submit(Command::Txn(vec![add].into())).await
}

fn parse_amount(body: &[u8]) -> Option<i64> {
    match std::str::from_utf8(body.trim_ascii()).ok()? {
        "" => Some(1),
        text => text.parse().ok(),
    }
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
    exact: Option<bool>,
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

/// Deserializes a field that may be missing, but not `null`. An `update` changes only the fields
/// that the client sends, so `null` would be taken for "unchanged".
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

    // The first pass only counts the elements, which allocates nothing for them. So a transaction
    // that is too large is refused before it takes memory.
    let counted: TxnJson<IgnoredAny> =
        serde_json::from_slice(json).map_err(|error| not_a_txn(&error))?;
    let elements = counted.conditions.len() + counted.then.len() + counted.otherwise.len();
    if elements > *elements_left {
        let detail =
            format!("a transaction can have at most {ELEMENTS_MAX} conditions and operations");
        return Err(ApiError::new(ErrorCode::BodyTooLarge, detail));
    }
    *elements_left -= elements;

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
    mut convert: impl FnMut(D) -> Result<T, ApiError>,
) -> Result<Vec<T>, ApiError> {
    let mut parsed = Vec::new();
    for (position, element) in elements.iter().enumerate() {
        let locate = |error: ApiError| error.with_body_location(&format!("{list}[{position}]"));
        let document = serde_json::from_str(element.get())
            .map_err(|error| locate(bad_json(error.to_string())))?;
        parsed.push(convert(document).map_err(locate)?);
    }
    Ok(parsed)
}

impl KeySelector {
    /// The key of an operation that needs exactly one.
    fn key(self) -> Result<Key, ApiError> {
        self.key.ok_or_else(|| bad_json("this op needs a \"key\""))
    }

    fn range(self) -> Result<KeyRange, ApiError> {
        let Self {
            key,
            prefix,
            start,
            end,
        } = self;
        let has_bounds = start.is_some() || end.is_some();
        match (key, prefix) {
            (Some(key), None) if !has_bounds => Ok(KeyRange::from(&key)),
            (None, Some(prefix)) if !has_bounds => Ok(KeyRange::prefix(prefix).validated()?),
            (None, None) if has_bounds => {
                let start = start.unwrap_or_default();
                Ok(KeyRange { start, end }.validated()?)
            }
            _ => Err(bad_json("give key, or prefix, or start and end")),
        }
    }
}

impl ConditionJson<'_> {
    fn take_keys(&mut self) -> Result<KeySelector, ApiError> {
        Ok(KeySelector {
            key: parse::parse_key(self.key.take(), self.key_base64.take())?,
            prefix: parse::parse_bytes_field(
                "prefix",
                self.prefix.take(),
                self.prefix_base64.take(),
            )?,
            start: parse::parse_bytes_field("start", self.start.take(), self.start_base64.take())?,
            end: parse::parse_bytes_field("end", self.end.take(), self.end_base64.take())?,
        })
    }

    fn relation(&self) -> Result<Relation, ApiError> {
        let Some(op) = self.op.as_deref() else {
            return Ok(Relation::Equal);
        };
        Relation::ALL
            .iter()
            .copied()
            .find(|relation| relation.as_str() == op)
            .ok_or_else(|| bad_json(format!("op must be =, !=, < or >, found {op:?}")))
    }

    /// An operand for each numeric field that is given.
    fn numeric_operands(&self) -> Result<impl Iterator<Item = Operand> + use<>, ApiError> {
        let lease = match self.lease.as_deref() {
            None => None,
            Some(NO_LEASE) => Some(0),
            Some(lease) => Some(lease.parse::<LeaseId>()?.get()),
        };
        let fields = [
            (Field::Lease, lease),
            (Field::Version, self.version),
            (Field::CreateIndex, self.create_index),
            (Field::ModifyIndex, self.modify_index),
        ];
        let operands = fields
            .into_iter()
            .filter_map(|(field, number)| Some(Operand::Number(field, number?)));
        Ok(operands.chain(self.number.map(Operand::Integer)))
    }
}

fn parse_condition(mut document: ConditionJson<'_>) -> Result<Condition, ApiError> {
    let keys = document.take_keys()?.range()?;
    let mut relation = document.relation()?;
    let mut numbers = document.numeric_operands()?;
    let number = numbers.next();
    let has_value = document.value.is_some() || document.value_base64.is_some();

    let operand = match (document.exists, number) {
        (Some(exists), None) if !has_value && document.op.is_none() => {
            // A key exists if its version is greater than 0.
            relation = if exists {
                Relation::Greater
            } else {
                Relation::Equal
            };
            Operand::Number(Field::Version, 0)
        }
        (None, None) if has_value => Operand::Value(parse::parse_value(
            document.value,
            document.value_base64,
            None,
        )?),
        (None, Some(number)) if !has_value && numbers.next().is_none() => number,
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

impl OpJson<'_> {
    /// Refuses fields that the kind of the operation does not have.
    fn check_fields(&self) -> Result<(), ApiError> {
        const ON_KEYS: &[Op] = &[Op::Put, Op::Update, Op::Add, Op::Delete, Op::Get, Op::List];
        const ON_RANGES: &[Op] = &[Op::Delete, Op::List];
        const WITH_VALUE: &[Op] = &[Op::Put, Op::Update];
        const WITH_LEASE: &[Op] = &[Op::Put, Op::Update, Op::Grant, Op::Revoke];

        let check = |name: &str, is_given: bool, ops: &[Op]| {
            if is_given && !ops.contains(&self.op) {
                let detail = format!("this op has no {name:?}; remove it, or correct op");
                return Err(bad_json(detail));
            }
            Ok(())
        };
        check("key", self.key.is_some(), ON_KEYS)?;
        check("key_base64", self.key_base64.is_some(), ON_KEYS)?;
        check("prefix", self.prefix.is_some(), ON_RANGES)?;
        check("prefix_base64", self.prefix_base64.is_some(), ON_RANGES)?;
        check("start", self.start.is_some(), ON_RANGES)?;
        check("start_base64", self.start_base64.is_some(), ON_RANGES)?;
        check("end", self.end.is_some(), ON_RANGES)?;
        check("end_base64", self.end_base64.is_some(), ON_RANGES)?;
        check("value", self.value.is_some(), WITH_VALUE)?;
        check("value_base64", self.value_base64.is_some(), WITH_VALUE)?;
        check("content_type", self.content_type.is_some(), WITH_VALUE)?;
        check("exact", self.exact.is_some(), WITH_VALUE)?;
        check("amount", self.amount.is_some(), &[Op::Add])?;
        check("limit", self.limit.is_some(), &[Op::List])?;
        check("cursor", self.cursor.is_some(), &[Op::List])?;
        check("txn", self.txn.is_some(), &[Op::Txn])?;
        check("lease", self.lease.is_some(), WITH_LEASE)?;
        check("index", self.index.is_some(), &[Op::Compact])?;
        check("ttl", self.ttl.is_some(), &[Op::Put, Op::Grant])
    }

    fn lease(&self) -> Result<Option<LeaseId>, ApiError> {
        match self.lease.as_deref() {
            None => Ok(None),
            // An `update` can take a key out of its lease.
            Some(NO_LEASE) if self.op == Op::Update => Ok(None),
            Some(lease) => Ok(Some(lease.parse()?)),
        }
    }

    fn take_keys(&mut self) -> Result<KeySelector, ApiError> {
        Ok(KeySelector {
            key: parse::parse_key(self.key.take(), self.key_base64.take())?,
            prefix: parse::parse_bytes_field(
                "prefix",
                self.prefix.take(),
                self.prefix_base64.take(),
            )?,
            start: parse::parse_bytes_field("start", self.start.take(), self.start_base64.take())?,
            end: parse::parse_bytes_field("end", self.end.take(), self.end_base64.take())?,
        })
    }

    fn take_value(&mut self) -> Result<Value, ApiError> {
        parse::parse_value(
            self.value,
            self.value_base64.take(),
            self.content_type.as_deref(),
        )
    }

    fn typing(&self, key: &Key, value: Option<&Value>) -> Result<Typing, ApiError> {
        match value {
            Some(value) if self.exact != Some(true) => parse::typing(key, value),
            _ => Ok(Typing::Exact),
        }
    }

    /// The value of an `update`, which may leave the value as it is.
    fn take_optional_value(&mut self) -> Result<Option<Value>, ApiError> {
        if self.value.is_some() || self.value_base64.is_some() {
            return self.take_value().map(Some);
        }
        if self.content_type.is_some() {
            return Err(bad_json("a content type needs its value"));
        }
        Ok(None)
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

/// Parses an operation of a transaction that is inside `depth` others.
fn parse_op(
    mut document: OpJson<'_>,
    depth: u32,
    elements_left: &mut usize,
) -> Result<TxnOp, ApiError> {
    document.check_fields()?;
    let lease = document.lease()?;
    let keys = document.take_keys()?;
    let op = match document.op {
        Op::Put => {
            let value = document.take_value()?;
            let key = keys.key()?;
            TxnOp::Put {
                typing: document.typing(&key, Some(&value))?,
                key,
                value,
                expiry: expiry(lease, document.ttl)?,
            }
        }
        Op::Update => {
            let value = document.take_optional_value()?;
            let key = keys.key()?;
            TxnOp::Update {
                typing: document.typing(&key, value.as_ref())?,
                key,
                value,
                lease: if document.lease.is_some() {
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
            key: keys.key()?,
            amount: document.amount.unwrap_or(1),
        },
        Op::Get => TxnOp::Get { key: keys.key()? },
        Op::Delete => TxnOp::Delete {
            keys: keys.range()?,
        },
        Op::List => list_op(keys, document.limit, document.cursor)?,
        Op::Grant => {
            let ttl = document
                .ttl
                .ok_or_else(|| bad_json("this op needs a \"ttl\" like \"10s\""))?;
            TxnOp::Grant {
                lease,
                ttl_ms: params::check_ttl(parse_duration(&ttl)?)?,
            }
        }
        Op::Revoke => TxnOp::Revoke {
            lease: lease.ok_or_else(|| bad_json("this op needs a \"lease\""))?,
            granted: None,
        },
        Op::Txn => {
            let txn = document.txn.ok_or_else(|| {
                bad_json("this op needs a \"txn\" with then, and perhaps if and else")
            })?;
            let json = txn.get().as_bytes();
            TxnOp::Txn(parse_nested(json, depth.saturating_add(1), elements_left)?)
        }
    };
    Ok(op)
}

fn list_op(
    keys: KeySelector,
    limit: Option<u32>,
    cursor: Option<String>,
) -> Result<TxnOp, ApiError> {
    let limit = limit.unwrap_or(LIMIT_MAX);
    if !(1..=LIMIT_MAX).contains(&limit) {
        let detail = format!("limit must be from 1 to {LIMIT_MAX}, found {limit}");
        return Err(bad_json(detail));
    }
    let keys = keys.range()?;
    let first_key = parse::decode_cursor(cursor.unwrap_or_default().into_bytes())?;
    Ok(TxnOp::List {
        keys: keys.intersect(first_key, None).validated()?,
        limit,
    })
}
