//! The JSON schemas of `GET /openapi.json`: what requests and answers look like.
//!
//! In [`object`] and [`request`], a name that ends with `?` is optional.

use serde_json::{Map, Value as Json, json};

use crate::api::common::json_schema::{
    flag, like, list, number, object, one_of, one_word, or_null, request, text, whole, with,
};
use crate::api::etcd;
use crate::api::http::admin::activity;
use crate::command::EndReason;
use crate::faults::{Direction, FaultKind, PanicSite};
use crate::store::WriteOutcome;
use crate::store::doctor::Severity;
use crate::types::{KEY_MAX_BYTES, NODE_NAME_MAX_BYTES, NODE_URL_MAX_BYTES, WRITE_ID_MAX_BYTES};

/// A request has one of these members.
const KEY: &[&[&str]] = &[&["key"], &["key_base64"]];
const VALUE: &[&[&str]] = &[&["value"], &["value_base64"]];
const RANGE: &[&[&str]] = &[
    &["key"],
    &["key_base64"],
    &["prefix"],
    &["prefix_base64"],
    &["start", "start_base64", "end", "end_base64"],
];
/// A condition has one of these members.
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
    let parts = [
        words(),
        keys(),
        txns(),
        leases(),
        tokens(),
        writes(),
        log(),
        nodes(),
        cluster(),
        activity::schemas(),
        members(),
        faults(),
        etcd::schemas(),
    ];
    parts.into_iter().filter_map(|part| part.as_object().cloned()).flatten().collect()
}

/// Parameters, headers and other small things.
fn words() -> Json {
    // At most a minute, in each of the units.
    let timeout = "^([1-9][0-9]{0,3}|[1-5][0-9]{4}|60000)ms$|^([1-9]|[1-5][0-9]|60)s$|^1m$";
    let base64 =
        "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";
    let url = "^http://([A-Za-z0-9._-]+|\\[[0-9A-Fa-f:.]+\\])(:[1-9][0-9]{0,4})?/?$";
    json!({
        "Text": text(),
        "Whole": whole(),
        "Boolean": flag(),
        "Document": {"type": "object"},
        "Bytes": {"type": "string", "format": "binary"},
        "Base64": {"type": "string", "pattern": base64},
        "Number": {"type": "string", "pattern": "^-?[0-9]{1,18}$"},
        "Any": {"const": "*"},
        "ETag": {"type": "string", "pattern": "^(\\*|\"[0-9]{1,19}\")$"},
        "Add": {"const": "add"},
        "LeaseId": {
            "type": "string", "maxLength": 16,
            "pattern": "^(0*[1-9a-fA-F][0-9a-fA-F]{0,14}|[1-7][0-9a-fA-F]{15})$",
        },
        "WriteId": {
            "type": "string", "maxLength": WRITE_ID_MAX_BYTES,
            "pattern": "^\\.*[A-Za-z0-9_~:-][A-Za-z0-9_~.:-]*$",
        },
        "Acks": {"anyOf": [one_word(&["quorum", "all"]), {"type": "integer", "minimum": 1}]},
        "Consistency": one_word(&["linearizable", "lease", "stale"]),
        "Duration": {"type": "string", "pattern": "^[0-9]{1,12}(ms|s|m|h)$"},
        "Timeout": {"type": "string", "pattern": timeout},
        "Key": {"type": "string", "minLength": 1, "maxLength": KEY_MAX_BYTES},
        "KeyBase64": {"type": "string", "minLength": 4, "pattern": base64},
        "ContentType": {"type": "string", "pattern": "^[ -~]{0,255}$"},
        "Name": {
            "type": "string", "pattern": format!("^[A-Za-z0-9._-]{{1,{NODE_NAME_MAX_BYTES}}}$"),
        },
        "Url": {"type": "string", "pattern": url, "maxLength": NODE_URL_MAX_BYTES},
    })
}

/// The members of a key.
fn item() -> Json {
    json!({
        "key?": like("Key"), "key_base64?": like("KeyBase64"), "value?": text(),
        "value_base64?": like("Base64"), "content_type?": like("ContentType"),
        "create_index": whole(), "modify_index": whole(), "version": whole(),
        "lease?": like("LeaseId"),
    })
}

fn keys() -> Json {
    json!({
        "Item": object(item()),
        "Page": object(json!({
            "items": list(like("Item")), "count": whole(), "next_cursor": or_null(text()),
            "index": or_null(whole()),
        })),
        "Value": {
            "type": ["string", "number", "boolean", "object", "array"],
            "description": "A string is stored as its text, another value as compact JSON.",
        },
        "Pairs": {
            "type": "object", "minProperties": 1, "propertyNames": like("Key"),
            "description": "Each member becomes a key.", "examples": [{"clave": "valor"}],
        },
        "Operation": with(request(json!({
            "op?": with(one_word(&["put", "delete"]), json!({"default": "put"})),
            "key?": like("Key"), "key_base64?": like("KeyBase64"), "value?": like("Value"),
            "value_base64?": like("Base64"), "content_type?": like("ContentType"),
            "if_match?": {"anyOf": [like("Any"), whole()]}, "if_none_match?": like("Any"),
            "create_index?": true, "modify_index?": true, "version?": true,
        })), json!({
            "allOf": [one_of(KEY)],
            "not": {"required": ["if_match", "if_none_match"]},
            "if": {"properties": {"op": {"const": "delete"}}, "required": ["op"]},
            "then": {"not": {"anyOf": [
                {"required": ["value"]}, {"required": ["value_base64"]},
                {"required": ["content_type"]},
            ]}},
            "else": one_of(VALUE),
        })),
        "Batch": with(list(like("Operation")), json!({
            "minItems": 1, "maxItems": 4096, "description": "Each key at most once.",
            "examples": [[{"key": "a", "value": "1"}]],
        })),
    })
}

/// One key, or a range.
fn range() -> Json {
    let twice = json!({"anyOf": [
        {"required": ["start", "start_base64"]}, {"required": ["end", "end_base64"]},
    ]});
    with(one_of(RANGE), json!({"not": twice}))
}

/// `update` of a transaction; `key` are the members that name its key.
fn update(key: Json) -> Json {
    let members = json!({
        "op": {"const": "update"}, "value?": like("Value"), "value_base64?": like("Base64"),
        "content_type?": like("ContentType"),
        "lease?": {"anyOf": [like("LeaseId"), {"const": "0"}]},
    });
    // All of the value, or nothing of it.
    let given = ["value", "value_base64", "content_type"].map(|name| json!({"required": [name]}));
    let whole_value = json!({"anyOf": [one_of(VALUE), {"not": {"anyOf": given}}]});
    with(request(with(key, members)), json!({"allOf": [whole_value]}))
}

fn txns() -> Json {
    let key = json!({"key?": like("Key"), "key_base64?": like("KeyBase64")});
    let bounds = json!({
        "prefix?": text(), "prefix_base64?": like("Base64"), "start?": text(),
        "start_base64?": like("Base64"), "end?": text(), "end_base64?": like("Base64"),
    });
    let keys = with(key.clone(), bounds);
    let of_key = |op: &str, more: Json| {
        let members = with(json!({"op": {"const": op}}), with(key.clone(), more));
        with(request(members), one_of(KEY))
    };
    let of_range = |op: &str, more: Json| {
        let members = with(json!({"op": {"const": op}}), with(keys.clone(), more));
        with(request(members), range())
    };
    let put = json!({
        "op?": {"const": "put"}, "value?": like("Value"), "value_base64?": like("Base64"),
        "content_type?": like("ContentType"), "lease?": like("LeaseId"),
    });
    let put = request(with(key.clone(), put));
    let (ttl, lease) = (like("Duration"), like("LeaseId"));
    let amount = json!({"type": "integer", "minimum": i64::MIN, "maximum": i64::MAX, "default": 1});
    let limit = json!({"type": "integer", "minimum": 1, "maximum": 1000, "default": 1000});
    let condition = with(
        keys.clone(),
        json!({
            "op?": with(one_word(&["=", "!=", "<", ">"]), json!({"default": "="})),
            "exists?": flag(), "value?": like("Value"), "value_base64?": like("Base64"),
            "number?": {"type": "integer"}, "version?": whole(), "create_index?": whole(),
            "modify_index?": whole(), "lease?": {"anyOf": [like("LeaseId"), {"const": "0"}]},
        }),
    );
    json!({
        "Txn": with(request(json!({
            "if?": list(like("Condition")), "then?": list(like("Step")),
            "else?": list(like("Step")),
        })), json!({
            "description": "Not all lists may be empty, except inside of another transaction.",
            "examples": [
                {"if": [{"key": "a", "value": "1"}], "then": [{"key": "a", "value": "2"}]},
            ],
        })),
        "Condition": with(request(condition), json!({
            "allOf": [range(), one_of(OPERAND)], "not": {"required": ["exists", "op"]},
        })),
        "Step": {"oneOf": [
            with(put, json!({"allOf": [one_of(KEY), one_of(VALUE)]})),
            of_key("add", json!({"amount?": amount})), of_key("get", json!({})),
            of_range("delete", json!({})),
            of_range("list", json!({"limit?": limit, "cursor?": text()})),
            request(json!({"op": {"const": "grant"}, "ttl": ttl, "lease?": lease})),
            request(json!({"op": {"const": "revoke"}, "lease": lease})),
            request(json!({"op": {"const": "compact"}, "index": whole()})),
            {"allOf": [update(key), one_of(KEY)]},
            request(json!({"op": {"const": "txn"}, "txn": like("Txn")})),
        ]},
        "Result": {
            "type": "object",
            "description": "What an operation did; the members depend on its `op`.",
            "properties": {
                "created": flag(), "value": {"type": "integer"}, "deleted": or_null(whole()),
                "item": or_null(like("Item")), "items": list(like("Item")),
                "next_cursor": or_null(text()), "succeeded": flag(), "lease": like("LeaseId"),
                "results": list(like("Result")), "forgotten": flag(), "compacted": flag(),
            },
        },
    })
}

fn leases() -> Json {
    json!({
        "NewLease": with(
            request(json!({"ttl": like("Duration"), "lease?": like("LeaseId")})),
            json!({"examples": [{"ttl": "10s"}]}),
        ),
        "Lease": object(json!({
            "lease": like("LeaseId"), "ttl_ms": whole(), "left_ms": whole(),
            "keys_count": whole(),
            "keys?": list(object(json!({"key?": like("Key"), "key_base64?": like("KeyBase64")}))),
        })),
        "LockClient": object(with(item(), json!({"token": whole()}))),
        "Line": object(json!({"line": list(like("LockClient"))})),
        "Leases": object(json!({
            "leases": list(like("Lease")), "next_cursor": or_null(like("LeaseId")),
        })),
    })
}

fn tokens() -> Json {
    let prefix = json!({"anyOf": [text(), object(json!({"base64": like("Base64")}))]});
    let rights = || {
        json!({
            "name": like("Name"), "read": list(like("Prefix")), "write": list(like("Prefix")),
            "metrics": flag(), "admin": flag(), "expires_ms": whole(),
        })
    };
    json!({
        "Prefix": with(prefix, json!({
            "description": "The beginning of keys; an empty text means all keys.",
        })),
        "NewToken": with(request(json!({
            "name": like("Name"), "read?": list(like("Prefix")), "write?": list(like("Prefix")),
            "metrics?": flag(), "admin?": flag(), "ttl?": like("Duration"),
        })), json!({"examples": [{"name": "ci", "write": ["app/"], "read": ["shared/"]}]})),
        "CreatedToken": object(with(rights(), json!({"token": text(), "index": whole()}))),
        "Token": object(json!({
            "name": or_null(like("Name")), "read?": list(like("Prefix")),
            "write?": list(like("Prefix")), "metrics?": flag(), "admin": flag(),
            "expires_ms?": whole(), "created_index?": whole(),
        })),
        "Tokens": object(json!({"tokens": list(like("Token"))})),
        "EndedToken": object(json!({"name": like("Name"), "index": whole()})),
    })
}

fn writes() -> Json {
    let outcomes: Vec<_> = WriteOutcome::ALL.iter().map(|one| one.as_str()).collect();
    json!({
        "Receipt": object(json!({
            "index": whole(), "term": whole(), "acks": list(like("Ack")), "quorum": whole(),
            "voters": whole(), "created?": flag(), "deleted?": flag(),
            "value?": {"type": "integer"}, "succeeded?": flag(), "results?": list(like("Result")),
            "trace_id?": text(), "repeated?": flag(), "lease?": like("LeaseId"),
        })),
        "Written": object(json!({
            "state": one_word(&["applied", "rejected", "cancelled", "under_way"]),
            "index?": whole(), "term?": whole(), "acks?": list(like("Ack")), "quorum?": whole(),
            "voters?": whole(), "created?": flag(), "deleted?": flag(), "succeeded?": flag(),
            "results?": list(like("Result")), "error?": text(), "outcome?": one_word(&outcomes),
            "detail?": text(), "actual?": or_null(whole()),
        })),
        "Ack": object(json!({
            "node": like("Name"), "role": one_word(&["leader", "follower"]),
            "state": one_word(&["durable", "pending"]), "ms?": number(), "sent_ms?": number(),
        })),
        "StreamAnswer": object(json!({
            "line": whole(), "index?": whole(), "term?": whole(), "error?": text(),
            "outcome?": one_word(&outcomes), "detail?": text(), "actual?": or_null(whole()),
        })),
        "Problem": with(object(json!({
            "type": text(), "title": text(), "status": whole(), "detail": text(), "code": text(),
            "outcome?": one_word(&outcomes), "retry_after_ms?": whole(), "node?": like("Name"),
            "leader?": or_null(like("Name")), "trace_id?": text(), "actual?": or_null(whole()),
            "operation?": whole(), "first_index?": whole(), "receipt?": like("Receipt"),
            "short?": list(like("Shortage")), "write?": text(), "plan?": like("Plan"),
            "problems?": list(text()),
        })), json!({
            "description": "RFC 9457. On writes, `outcome` says what became of the write.",
        })),
        "Shortage": object(json!({
            "node": like("Name"), "free_bytes": whole(), "reserve_bytes": whole(),
            "missing_bytes": whole(),
        })),
        "SeedSuccess": object(json!({"success": text()})),
        "SeedError": object(json!({"error": text()})),
    })
}

/// A line that has a type of its own as a server-sent event.
fn event(name: &str, line: Json) -> Json {
    with(object(line), json!({"description": format!("The server-sent event `{name}`.")}))
}

fn log() -> Json {
    let kinds = [
        "write",
        "put",
        "delete",
        "batch",
        "txn",
        "cancel",
        "upgrade",
        "token",
        "leader",
        "membership",
    ];
    let reasons: Vec<_> = EndReason::ALL.iter().map(|why| why.as_str()).collect();
    json!({
        "LogLine": {"oneOf": [
            like("LogEntry"), event("error", json!({"error": text(), "detail": text()})),
        ]},
        "LogEntry": object(json!({
            "index": whole(), "term": whole(), "time_ms?": whole(), "node?": like("Name"),
            "kind": one_word(&kinds), "key?": like("Key"), "key_base64?": like("KeyBase64"),
            "value?": text(), "value_base64?": like("Base64"),
            "content_type?": like("ContentType"), "lease?": like("LeaseId"), "ttl_ms?": whole(),
            "if_match?": {"anyOf": [like("Any"), whole()]},
            "if_none_match?": like("Any"), "pairs?": list(json!({"type": "object"})),
            "operations?": list(like("Operation")), "if?": list(like("Condition")),
            "then?": list(like("Step")), "else?": list(like("Step")), "format?": whole(),
            "voters?": list(like("Name")), "learners?": list(like("Name")),
            "idempotency_key?": like("WriteId"), "token?": like("Name"), "token_id?": text(),
            "create?": like("Name"), "id?": text(), "end?": text(),
            "why?": one_word(&reasons),
        })),
        "Change": object(json!({
            "op": one_word(&["put", "delete"]),
            "key?": like("Key"), "key_base64?": like("KeyBase64"),
            "value?": text(), "value_base64?": like("Base64"),
            "content_type?": like("ContentType"), "create_index?": whole(),
            "modify_index?": whole(), "version?": whole(), "lease?": like("LeaseId"),
            "prev?": like("Item"), "index?": whole(), "time_ms?": whole(),
        })),
        "Changes": {"oneOf": [
            object(json!({
                "index": whole(), "time_ms": whole(), "changes": list(like("Change")),
            })),
            event("bookmark", json!({"index": whole(), "staleness_ms": or_null(whole())})),
            event("state", json!({"state": list(like("Item"))})),
            event("error", json!({"error": text(), "detail": text(), "first_index?": whole()})),
        ]},
        "History": object(json!({
            "changes": list(like("Change")), "next_before": or_null(whole()),
            "complete_from": whole(),
        })),
    })
}

fn nodes() -> Json {
    let role = || one_word(&["leader", "follower", "candidate", "learner"]);
    let known = || or_null(whole());
    json!({
        "Root": object(json!({
            "name": text(), "version?": text(), "node?": like("Name"), "role?": role(),
            "leader?": or_null(like("Name")),
            "links": {"type": "object", "additionalProperties": {"type": "string"}},
        })),
        "Heartbeat": object(json!({
            "cluster_id": or_null(text()), "node": like("Name"), "raft_id?": whole(),
            "role": role(), "term": whole(), "leader": or_null(like("Name")),
            "commit_index": known(), "applied_index": known(), "state_hash": or_null(text()),
            "pid": whole(), "uptime_ms": whole(), "version": text(),
            "faults?": or_null(list(like("Fault"))), "waiting_for?": text(),
            "disk?": object(json!({
                "free_bytes": whole(), "reserve_bytes": whole(), "short": flag(),
            })),
        })),
        "Report": object(json!({
            "node": like("Name"), "cluster_id": or_null(text()), "waiting_for?": text(),
            "lost_entries?": text(), "raft_id": known(), "version": text(), "role": role(),
            "term": whole(), "commit_index": known(), "applied_index": known(), "pid": known(),
            "uptime_ms": known(), "clock_unix_ms": known(), "disk_size_bytes": known(),
            "disk_free_bytes": known(), "disk_full": flag(), "state_full": flag(),
            "set_aside_bytes?": whole(), "snapshot": or_null(like("Transfer")),
            "sync_usual_ms": or_null(number()), "sync_worst_ms": or_null(number()),
            "runtime_late_p95_ms": or_null(number()), "runtime_late_worst_ms": or_null(number()),
            "options": or_null(object(json!({
                "body_max_bytes": whole(), "heartbeat_interval_ms": whole(),
                "election_timeout_min_ms": whole(),
                "of_leader": {"type": "object", "additionalProperties": text()},
            }))),
            "faults": or_null(list(text())),
            "security?": object(json!({
                "insecure": one_word(&["", "clients", "all"]), "keys": list(text()),
            })),
        })),
        "Transfer": object(json!({
            "index": whole(), "size_bytes": whole(), "received_bytes": whole(),
            "decoded_bytes": whole(),
        })),
    })
}

fn cluster() -> Json {
    let known = || or_null(whole());
    let role = || one_word(&["voter", "learner"]);
    let severities: Vec<_> = Severity::ALL.iter().map(|one| one.as_str()).collect();
    json!({
        "Cluster": object(json!({
            "cluster_id": text(), "leader": or_null(like("Name")), "term": whole(),
            "asked": like("Name"), "view": one_word(&["leader", "own"]), "may_fail": known(),
            "takes_writes": or_null(flag()), "members": list(like("Member")),
        })),
        "Member": object(json!({
            "name": like("Name"), "raft_id": whole(), "url": like("Url"), "peer_url": like("Url"),
            "role": role(), "reachable": or_null(flag()), "match_index": known(),
            "lag_entries": known(), "last_ack_ms": known(), "snapshot": or_null(like("Transfer")),
            "counts": or_null(flag()), "faults": or_null(list(like("Fault"))),
        })),
        "Diagnosis": object(json!({
            "status": one_word(&severities), "asked": like("Name"), "cluster_id": text(),
            "leader": or_null(like("Name")), "term": whole(), "takes_writes": flag(),
            "may_fail": known(), "findings": list(like("Finding")), "nodes": list(like("Patient")),
        })),
        "Finding": object(json!({
            "severity": one_word(&severities), "code": text(), "node": or_null(like("Name")),
            "what": text(), "next": text(),
        })),
        "Patient": object(json!({
            "name": like("Name"), "url": like("Url"), "role": role(), "answers": flag(),
            "acknowledges": or_null(flag()), "lag_entries": known(),
            "last_ack_ms": or_null(number()), "round_trip_ms": number(),
            "clock_ahead_ms": or_null(json!({"type": "integer"})),
            "report": or_null(like("Report")), "why_not": or_null(text()),
        })),
    })
}

fn members() -> Json {
    let objection = object(json!({"why": text(), "may_be_forced": flag()}));
    json!({
        "Newcomer": request(json!({
            "url": like("Url"), "learner?": {"type": "boolean", "default": false},
        })),
        "Replacement": request(json!({"with": like("Name")})),
        "Heir": request(json!({"to?": or_null(like("Name"))})),
        "Plan": object(json!({
            "change": text(), "dry_run": flag(), "done": flag(), "index": or_null(whole()),
            "allowed": flag(), "objections": list(objection), "notes": list(text()),
            "before": like("Shape"), "after": like("Shape"),
        })),
        "Shape": object(json!({
            "voters": list(like("Name")), "learners": list(like("Name")), "quorum": whole(),
            "answering": whole(), "may_fail": whole(),
        })),
        "HandOver": {"anyOf": [like("Plan"), object(json!({
            "change": text(), "dry_run": flag(), "done": flag(), "from": like("Name"),
            "leader": like("Name"), "term": whole(),
        }))]},
    })
}

fn faults() -> Json {
    let kinds: Vec<_> = FaultKind::ALL.iter().map(|one| one.as_str()).collect();
    let sites: Vec<_> = PanicSite::ALL.iter().map(|one| one.as_str()).collect();
    let directions: Vec<_> = Direction::ALL.iter().map(|one| one.as_str()).collect();
    let duration = |default, limits| {
        with(like("Duration"), json!({"default": default, "description": limits}))
    };
    let percent = json!({"type": "integer", "minimum": 1, "maximum": 100, "default": 30});
    json!({
        "NewFault": request(json!({
            "kind": one_word(&kinds), "for?": duration("10s", "`100ms` to `10m`"),
            "delay?": duration("200ms", "`1ms` to `10s`"), "percent?": percent,
            "peer?": like("Name"), "in?": with(one_word(&sites), json!({"default": "request"})),
            "direction?": with(one_word(&directions), json!({"default": "both"})),
        })),
        "Fault": object(json!({
            "kind": one_word(&kinds), "peer?": or_null(like("Name")),
            "direction?": one_word(&directions), "delay_ms?": whole(), "percent?": whole(),
            "in?": one_word(&sites), "left_ms?": whole(),
        })),
        "Faults": object(json!({
            "node": like("Name"), "active": list(like("Fault")), "began?": like("Fault"),
            "ended?": list(like("Fault")),
        })),
    })
}
