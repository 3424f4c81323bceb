//! Parses the JSON of a transaction, in two passes whatever its nesting.

use bitacora_state::command::txn::{
    Condition, Field, KeyRange, LeaseUpdate, Operand, Relation, Txn, TxnOp,
};
use bitacora_state::command::{Expiry, Typing};
use bitacora_types::{Index, JsonError, Key, LeaseId, Value, parse_duration};
use serde::de::{Error as _, IntoDeserializer};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::parse;
use super::txn_size::TxnSize;
use crate::api::common::error::ApiError;
use crate::api::http::params;
use crate::api::service::body::json_text;
use crate::store::ErrorCode;

/// Default and maximum of `limit`.
const LIMIT_MAX: u32 = 1000;
/// The `lease` of a key without one, in a condition or an `update`.
const NO_LEASE: &str = "0";
const EXAMPLE: &str =
    r#"{"if":[{"key":"a","value":"1"}],"then":[{"key":"a","value":"2"}],"else":[]}"#;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TxnJson<'a> {
    #[serde(borrow, default, rename = "if")]
    conditions: Vec<ConditionJson<'a>>,
    #[serde(borrow, default)]
    then: Vec<OpJson<'a>>,
    #[serde(borrow, default, rename = "else")]
    otherwise: Vec<OpJson<'a>>,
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
    #[serde(default, deserialize_with = "not_null")]
    start: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    start_base64: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    end: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    end_base64: Option<String>,
    op: Option<String>,
    exists: Option<bool>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    value_base64: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    number: Option<i64>,
    #[serde(default, deserialize_with = "not_null")]
    version: Option<u64>,
    #[serde(default, deserialize_with = "not_null")]
    create_index: Option<u64>,
    #[serde(default, deserialize_with = "not_null")]
    modify_index: Option<u64>,
    #[serde(default, deserialize_with = "not_null")]
    read_at: Option<u64>,
    lease: Option<String>,
}

/// An operation. Each kind takes some of the fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OpJson<'a> {
    #[serde(default, deserialize_with = "any_case")]
    op: Op,
    key: Option<String>,
    key_base64: Option<String>,
    prefix: Option<String>,
    prefix_base64: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    start: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    start_base64: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    end: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    end_base64: Option<String>,
    #[serde(borrow, default, deserialize_with = "not_null")]
    value: Option<&'a RawValue>,
    #[serde(default, deserialize_with = "not_null")]
    value_base64: Option<String>,
    content_type: Option<String>,
    exact: Option<bool>,
    #[serde(default, deserialize_with = "not_null")]
    amount: Option<i64>,
    #[serde(default, deserialize_with = "not_null")]
    limit: Option<u32>,
    cursor: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    lease: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    ttl: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    index: Option<u64>,
    #[serde(borrow)]
    txn: Option<TxnJson<'a>>,
}

/// Deserializes a field that may be missing, but not `null`. A program sends that by mistake, as for
/// NaN, and it would be taken for "unchanged", "without an end" or a default.
fn not_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<Option<T>, D::Error> {
    let given = Option::deserialize(input)?;
    given
        .map(Some)
        .ok_or_else(|| D::Error::custom("null is no value"))
}

fn any_case<'de, D: Deserializer<'de>>(input: D) -> Result<Op, D::Error> {
    let name = String::deserialize(input)?.to_ascii_lowercase();
    Op::deserialize(name.into_deserializer())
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
    let text = json_text(body)?;
    let mut size = TxnSize::default();
    let measured = size.measure(&text);
    size.check()?;
    measured.map_err(|error| {
        let why = JsonError::new(&error, text.as_bytes());
        bad_json(format!("not a transaction: {why}; send one like {EXAMPLE}"))
    })?;

    let txn = parse_txn(serde_json::from_str(&text).map_err(|error| locate(&error, &text))?)?;
    if txn.element_count() == 0 {
        return Err(bad_json(
            "the transaction has no operation; add one to \"then\" or \"else\"",
        ));
    }
    Ok(txn)
}

/// Parses an invalid transaction again, to name the field. That would slow down a valid one.
fn locate(error: &serde_json::Error, text: &str) -> ApiError {
    let mut input = serde_json::Deserializer::from_str(text);
    match serde_path_to_error::deserialize::<_, TxnJson<'_>>(&mut input) {
        Err(located) if located.path().iter().len() > 1 => bad_json(located.to_string()),
        _ => bad_json(format!(
            "not a transaction: {error}; send one like {EXAMPLE}"
        )),
    }
}

fn parse_txn(document: TxnJson<'_>) -> Result<Txn, ApiError> {
    Ok(Txn {
        conditions: parse_each("if", document.conditions, parse_condition)?,
        then: parse_each("then", document.then, parse_op)?,
        otherwise: parse_each("else", document.otherwise, parse_op)?,
        ..Txn::default()
    })
}

/// Converts the elements of a list. An error says which element is wrong.
fn parse_each<D, T>(
    list: &str,
    elements: Vec<D>,
    convert: fn(D) -> Result<T, ApiError>,
) -> Result<Vec<T>, ApiError> {
    let convert = |(position, element)| {
        convert(element).map_err(|error| error.with_body_location(&format!("{list}[{position}]")))
    };
    elements.into_iter().enumerate().map(convert).collect()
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
        (None, None) if has_value => {
            let bytes = parse::parse_value(document.value, document.value_base64)?;
            Operand::Value(Value::new(bytes)?)
        }
        (None, Some(number)) if !has_value && numbers.next().is_none() => number,
        _ => {
            return Err(bad_json(
                "a condition has one of exists, value, value_base64, number, version, \
                 create_index, modify_index and lease; all but exists can have an op",
            ));
        }
    };
    let mut condition = Condition {
        keys,
        relation,
        operand,
    };
    if let Some(read_at) = document.read_at {
        condition.operand = unchanged_since(&condition, Index::new(read_at))?;
    }
    Ok(condition)
}

/// The operand of a condition that has `read_at`.
fn unchanged_since(condition: &Condition, read_at: Index) -> Result<Operand, ApiError> {
    let is_one_key = condition.keys.single_key().is_some();
    match (&condition.operand, condition.relation) {
        (&Operand::Number(Field::ModifyIndex, modify_index), Relation::Equal) if is_one_key => {
            Ok(Operand::Unchanged {
                modify_index,
                read_at,
            })
        }
        _ => Err(bad_json(
            "read_at needs a key and its modify_index, and no op other than =",
        )),
    }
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

    fn take_value(&mut self, key: &Key) -> Result<(Value, Typing), ApiError> {
        let bytes = parse::parse_value(self.value, self.value_base64.take())?;
        let content_type = self.content_type.as_deref().unwrap_or_default();
        parse::typed_value(key, &bytes, content_type, self.exact == Some(true))
    }

    /// The value of an `update`, which may leave the value as it is.
    fn take_optional_value(&mut self, key: &Key) -> Result<(Option<Value>, Typing), ApiError> {
        if self.value.is_some() || self.value_base64.is_some() {
            let (value, typing) = self.take_value(key)?;
            return Ok((Some(value), typing));
        }
        if self.content_type.is_some() {
            return Err(bad_json("a content type needs its value"));
        }
        Ok((None, Typing::Exact))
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

fn parse_op(mut document: OpJson<'_>) -> Result<TxnOp, ApiError> {
    document.check_fields()?;
    let lease = document.lease()?;
    let keys = document.take_keys()?;
    let op = match document.op {
        Op::Put => {
            let key = keys.key()?;
            let (value, typing) = document.take_value(&key)?;
            TxnOp::Put {
                key,
                value,
                typing,
                expiry: expiry(lease, document.ttl)?,
            }
        }
        Op::Update => {
            let key = keys.key()?;
            let (value, typing) = document.take_optional_value(&key)?;
            TxnOp::Update {
                key,
                value,
                typing,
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
            TxnOp::Txn(parse_txn(txn)?)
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
