//! The JSON schemas of `GET /openapi.json`. Most are derived from their types. Those of parameters
//! and transactions are written here, because they have rules that types do not show.
//!
//! In [`object`] and [`strict_object`], a name that ends with `?` is optional.

use bitacora_api_types::{self as api, patterns};
use bitacora_api_types::{RecordKind, RecordOutcome};
use bitacora_types::{KEY_MAX_BYTES, WRITE_ID_MAX_BYTES};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value as Json, json};

use crate::api::common::json_schema::{
    array_of, boolean, one_of, ref_to, strict_object, string, string_enum, unsigned, with_keywords,
};
use crate::api::etcd;
use crate::api::http::admin::cluster;
use crate::api::http::legacy;

/// A request has one of these fields.
const KEY: &[&[&str]] = &[&["key"], &["key_base64"]];
const VALUE: &[&[&str]] = &[&["value"], &["value_base64"]];
const RANGE: &[&[&str]] = &[
    &["key"],
    &["key_base64"],
    &["prefix"],
    &["prefix_base64"],
    &["start", "start_base64", "end", "end_base64"],
];
/// A condition has one of these fields.
const OPERAND: &[&[&str]] = &[
    &["exists"],
    &["value"],
    &["value_base64"],
    &["number"],
    &["version"],
    &["create_index"],
    &["modify_index"],
    &["lease"],
];

/// All schemas by name.
pub(super) fn all() -> Map<String, Json> {
    let settings = SchemaSettings::draft2020_12().for_serialize();
    let mut generator = settings
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .into_generator();
    let responses = responses(&mut generator);
    let etcd = etcd::schemas(&mut generator);
    let written = [scalars(), keys(), txns(), responses, etcd];
    let written = written
        .into_iter()
        .filter_map(|part| part.as_object().cloned())
        .flatten();
    written.chain(generator.take_definitions(true)).collect()
}

/// Adds the types of requests and responses to `generator`. Returns the schemas that combine
/// several.
fn responses(generator: &mut SchemaGenerator) -> Json {
    generator.subschema_for::<(api::NewLease, api::NewToken, api::Renewal, api::Rotation)>();
    generator.subschema_for::<(api::NewFault, api::Replacement, api::TransferRequest)>();
    generator.subschema_for::<(api::Problem, legacy::LegacySuccess, legacy::LegacyError)>();
    generator.subschema_for::<(api::Page, api::History, api::Leases, api::LockQueue)>();
    generator.subschema_for::<(
        cluster::Root,
        api::Heartbeat,
        api::Activities,
        api::WriteStatus,
    )>();
    generator.subschema_for::<(api::Tokens, api::CreatedToken, api::RevokedToken)>();
    generator.subschema_for::<(
        api::Diagnosis,
        api::FaultList,
        api::RenewedToken,
        api::Verdict,
    )>();
    let error = generator.subschema_for::<api::InlineError>();
    json!({
        "LogLine": {"anyOf": [generator.subschema_for::<api::LogEvent>(), error]},
        "ReceiptOrUndoPlan": {"anyOf": [
            ref_to("Receipt"), generator.subschema_for::<api::UndoPlan>(),
        ]},
        "ReceiptOrErasurePlan": {"anyOf": [
            ref_to("Receipt"), generator.subschema_for::<api::ErasurePlan>(),
        ]},
        "Changes": {"anyOf": [generator.subschema_for::<api::WatchEvent>(), error]},
        "PlanOrTransfer": {"anyOf": [
            ref_to("Plan"), generator.subschema_for::<api::Transfer>(),
        ]},
    })
}

/// Parameters, headers and other small things.
fn scalars() -> Json {
    // At most a minute, in each of the units.
    let timeout = "^([1-9][0-9]{0,3}|[1-5][0-9]{4}|60000)ms$|^([1-9]|[1-5][0-9]|60)s$|^1m$";
    json!({
        "Text": string(),
        "Unsigned": unsigned(),
        "Boolean": boolean(),
        "AnyJson": {
            "description": "`Pairs`. Any other JSON becomes the value of the key `datos`.",
            "anyOf": [ref_to("Pairs"), {"not": {"type": "object"}}, {"const": {}}],
            "examples": [{"clave": "valor"}],
        },
        "Document": {"type": "object"},
        "Bytes": {"type": "string", "format": "binary"},
        "Stored": {"description": "The stored bytes, with their content type."},
        "Base64": {"type": "string", "pattern": patterns::BASE64},
        "Number": {"type": "string", "pattern": "^-?[0-9]{1,18}$"},
        "Any": {"const": "*"},
        "ETag": {"type": "string", "pattern": "^(\\*|\"[0-9]{1,19}\")$"},
        "Add": {"const": "add"},
        "LeaseId": {"type": "string", "maxLength": 16, "pattern": patterns::LEASE_ID},
        "WriteId": {
            "type": "string", "maxLength": WRITE_ID_MAX_BYTES,
            "pattern": "^\\.*[A-Za-z0-9_~:-][A-Za-z0-9_~.:-]*$",
        },
        "Acks": {"anyOf": [string_enum(&["quorum", "all"]), {"type": "integer", "minimum": 1}]},
        "RecordKind": string_enum(RecordKind::NAMES),
        "RecordOutcome": string_enum(RecordOutcome::NAMES),
        "Consistency": string_enum(&["linearizable", "stale"]),
        "Duration": {"type": "string", "pattern": patterns::DURATION},
        "At": {"anyOf": [
            unsigned(), {"type": "string", "pattern": "^([0-9]{1,9}(ms|s|m|h|d|w)){1,6}$"},
            {"type": "string", "format": "date-time"}, {"type": "string", "format": "date"},
            string_enum(&["today", "yesterday"]),
        ]},
        "Timeout": {"type": "string", "pattern": timeout},
        "Key": {"type": "string", "minLength": 1, "maxLength": KEY_MAX_BYTES},
        "KeyBase64": {"type": "string", "minLength": 4, "pattern": patterns::BASE64},
        "ContentType": {"type": "string", "pattern": "^[ -~]{0,255}$"},
        "Name": {"type": "string", "pattern": patterns::NAME},
    })
}

fn keys() -> Json {
    json!({
        "Value": {
            "type": ["string", "number", "boolean", "object", "array"],
            "description": "A string is stored as its text, another value as compact JSON.",
        },
        "Pairs": {
            "type": "object", "minProperties": 1, "propertyNames": ref_to("Key"),
            "description": "Each field becomes a key.", "examples": [{"clave": "valor"}],
        },
    })
}

/// One key, or a range.
fn range() -> Json {
    let twice = json!({"anyOf": [
        {"required": ["start", "start_base64"]}, {"required": ["end", "end_base64"]},
    ]});
    with_keywords(one_of(RANGE), json!({"not": twice}))
}

/// The operation `update` of a transaction.
fn update() -> Json {
    let fields = json!({
        "op": {"const": "update"}, "value?": ref_to("Value"), "value_base64?": ref_to("Base64"),
        "content_type?": ref_to("ContentType"), "exact?": boolean(),
        "lease?": {"anyOf": [ref_to("LeaseId"), {"const": "0"}]},
    });
    // A content type is allowed only together with a value.
    let given = ["value", "value_base64", "content_type"].map(|name| json!({"required": [name]}));
    let whole_value = json!({"anyOf": [one_of(VALUE), {"not": {"anyOf": given}}]});
    with_keywords(
        strict_object(with_keywords(key_fields(), fields)),
        json!({"allOf": [whole_value]}),
    )
}

/// The fields that name one key.
fn key_fields() -> Json {
    json!({"key?": ref_to("Key"), "key_base64?": ref_to("KeyBase64")})
}

/// The fields that name one key or a range.
fn range_fields() -> Json {
    let bounds = json!({
        "prefix?": string(), "prefix_base64?": ref_to("Base64"), "start?": string(),
        "start_base64?": ref_to("Base64"), "end?": string(), "end_base64?": ref_to("Base64"),
    });
    with_keywords(key_fields(), bounds)
}

/// An operation on one key, which has the fields `more` too.
fn key_op(op: &str, more: Json) -> Json {
    let fields = with_keywords(
        json!({"op": {"const": op}}),
        with_keywords(key_fields(), more),
    );
    with_keywords(strict_object(fields), one_of(KEY))
}

/// An operation on one key or a range, which has the fields `more` too.
fn range_op(op: &str, more: Json) -> Json {
    let fields = with_keywords(
        json!({"op": {"const": op}}),
        with_keywords(range_fields(), more),
    );
    with_keywords(strict_object(fields), range())
}

/// Transactions, with their conditions and operations.
fn txns() -> Json {
    let put = json!({
        "op?": {"const": "put"}, "value?": ref_to("Value"), "value_base64?": ref_to("Base64"),
        "content_type?": ref_to("ContentType"), "lease?": ref_to("LeaseId"),
        "ttl?": ref_to("Duration"), "exact?": boolean(),
    });
    let put = strict_object(with_keywords(key_fields(), put));
    let ttl = ref_to("Duration");
    let lease = ref_to("LeaseId");
    let amount = json!({"type": "integer", "minimum": i64::MIN, "maximum": i64::MAX, "default": 1});
    let limit = json!({"type": "integer", "minimum": 1, "maximum": 1000, "default": 1000});
    let condition = with_keywords(
        range_fields(),
        json!({
            "op?": with_keywords(string_enum(&["=", "!=", "<", ">"]), json!({"default": "="})),
            "exists?": boolean(), "value?": ref_to("Value"), "value_base64?": ref_to("Base64"),
            "number?": {"type": "integer"}, "version?": unsigned(), "create_index?": unsigned(),
            "modify_index?": unsigned(), "read_at?": unsigned(),
            "lease?": {"anyOf": [ref_to("LeaseId"), {"const": "0"}]},
        }),
    );
    json!({
        "Txn": with_keywords(strict_object(json!({
            "if?": array_of(ref_to("Condition")), "then?": array_of(ref_to("TxnOp")),
            "else?": array_of(ref_to("TxnOp")),
        })), json!({
            "description": "Not all lists may be empty, except inside of another transaction.",
            "examples": [
                {"if": [{"key": "a", "value": "1"}], "then": [{"key": "a", "value": "2"}]},
            ],
        })),
        "Condition": with_keywords(strict_object(condition), json!({
            "allOf": [range(), one_of(OPERAND)], "not": {"required": ["exists", "op"]},
            "dependentSchemas": {"read_at": {
                "required": ["modify_index"], "allOf": [one_of(KEY)],
                "properties": {"op": {"const": "="}},
            }},
        })),
        "TxnOp": {"oneOf": [
            with_keywords(put, json!({
                "allOf": [one_of(KEY), one_of(VALUE)], "not": {"required": ["lease", "ttl"]},
            })),
            key_op("add", json!({"amount?": amount})), key_op("get", json!({})),
            range_op("delete", json!({})),
            range_op("list", json!({"limit?": limit, "cursor?": string()})),
            strict_object(json!({"op": {"const": "grant"}, "ttl": ttl, "lease?": lease})),
            strict_object(json!({"op": {"const": "revoke"}, "lease": lease})),
            strict_object(json!({"op": {"const": "compact"}, "index": unsigned()})),
            {"allOf": [update(), one_of(KEY)]},
            strict_object(json!({"op": {"const": "txn"}, "txn": ref_to("Txn")})),
        ]},
    })
}
