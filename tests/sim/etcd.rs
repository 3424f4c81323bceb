//! The same reads and changes through etcd's API. Their outcomes go into the same history.

use axum::http::{Request, Version, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_checker::{Action, Change, Condition, Consistency, Outcome, VersionedValue};
use bitacora_etcd_api::proto::event::EventType;
use bitacora_etcd_api::proto::watch_request::Request::{CreateRequest, ProgressRequest};
use bitacora_etcd_api::proto::{
    Empty, Event, KeyValue, LeaseGrantResponse, LeaseRequest, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use bitacora_types::LeaseId;
use bytes::{BufMut, Bytes};
use prost::Message;
use serde_json::{Value, json};

use crate::net::{ETCD_WATCH_PATH, SimResponse};

/// Placeholder for a previous value that an event may lack, because it is compacted or damaged.
pub const MAYBE_OMITTED: &str = "perhaps omitted";

/// The request for an action.
pub fn request(action: &Action, timeout_ms: u128) -> Request<Bytes> {
    let (call, body) = match action {
        Action::Get { key, consistency } => {
            let serializable = *consistency == Consistency::Stale;
            (
                "range",
                json!({"key": BASE64.encode(key), "serializable": serializable}),
            )
        }
        Action::Change(change) => ("txn", txn(change)),
    };
    let path = format!("/v3/kv/{call}?timeout={timeout_ms}ms");
    Request::post(path).body(body.to_string().into()).unwrap()
}

fn txn(change: &Change) -> Value {
    let keys: Vec<_> = change
        .effects()
        .map(|(key, _)| BASE64.encode(key))
        .collect();
    let compare = match change.condition() {
        Condition::None => json!([]),
        Condition::Absent => json!([{"key": keys[0], "target": "VERSION"}]),
        Condition::Present => json!([{"key": keys[0], "target": "VERSION", "result": "GREATER"}]),
        Condition::ModifiedAt(index) => {
            json!([{"key": keys[0], "target": "MOD", "mod_revision": index.to_string()}])
        }
    };
    let operation = |(key, value): (&str, Option<&str>)| match value {
        Some(value) => {
            json!({"request_put": {"key": BASE64.encode(key), "value": BASE64.encode(value)}})
        }
        None => json!({"request_delete_range": {"key": BASE64.encode(key)}}),
    };
    json!({
        "compare": compare, "success": change.effects().map(operation).collect::<Value>(),
        "failure": [{"request_range": {"key": keys[0]}}],
    })
}

/// The outcome of an action. `None`: the response breaks the contract.
pub fn parse_outcome(action: &Action, response: &SimResponse) -> Option<Outcome> {
    let json: Value = serde_json::from_slice(&response.body).ok()?;
    let problem = &json["details"][0];
    if response.status != 200 {
        let is_delete = matches!(action, Action::Change(Change::Delete { .. }));
        return match problem["metadata"]["outcome"].as_str() {
            _ if matches!(action, Action::Get { .. }) => Some(Outcome::Unknown),
            // A full state must accept deletes.
            Some("not_applied") if problem["reason"] == "state_full" && is_delete => None,
            Some("not_applied") => Some(Outcome::NotApplied),
            Some("unknown") => Some(Outcome::Unknown),
            _ => None,
        };
    }
    let number = |name: &str| response.headers.get(name)?.to_str().ok()?.parse().ok();
    let revision = |kv: &Value| kv["mod_revision"].as_str()?.parse().ok();
    if let Action::Get { .. } = action {
        let kv = &json["kvs"][0];
        let value = BASE64
            .decode(kv["value"].as_str().unwrap_or_default())
            .ok()?;
        let value = String::from_utf8(value).ok()?;
        let found = revision(kv).map(|modify_index| VersionedValue {
            value,
            modify_index,
        });
        return Some(Outcome::Read {
            index: number("bitacora-index").unwrap_or(0),
            found,
        });
    }
    let first = &json["responses"][0];
    if json["succeeded"] != true {
        let actual = revision(&first["response_range"]["kvs"][0]);
        return Some(Outcome::PreconditionFailed { actual });
    }
    let deleted = first["response_delete_range"].as_object();
    let existed = deleted.map(|deleted| deleted.get("deleted").is_some());
    let index = number("bitacora-index")?;
    let term = number("bitacora-term")?;
    // Clients compare it with the revision of their key, to see whether they have a lock.
    let revision: u64 = json["header"]["revision"].as_str()?.parse().ok()?;
    if revision > index || (existed != Some(false) && revision != index) {
        return None;
    }
    Some(Outcome::Changed {
        index,
        term,
        existed,
    })
}

/// Compacts the history before a revision.
pub fn compact_request(revision: u64) -> Request<Bytes> {
    let body = json!({"revision": revision}).to_string();
    Request::post("/v3/kv/compaction")
        .body(body.into())
        .unwrap()
}

/// A linearizable read of one key at `revision`.
pub fn past_read_request(revision: u64) -> Request<Bytes> {
    let body = json!({"key": "AQ==", "revision": revision}).to_string();
    Request::post("/v3/kv/range").body(body.into()).unwrap()
}

/// Watches all keys over gRPC, and requests a progress notification.
pub fn watch_request(from: u64) -> Request<Bytes> {
    let create = WatchCreateRequest {
        key: vec![0],
        range_end: vec![0],
        start_revision: from.try_into().unwrap(),
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    let create = WatchRequest {
        request: Some(CreateRequest(create)),
    };
    let progress = WatchRequest {
        request: Some(ProgressRequest(Empty {})),
    };
    stream_request(ETCD_WATCH_PATH, [create, progress])
}

/// Renews leases in one gRPC stream.
pub fn keep_alive_request(ids: &[i64]) -> Request<Bytes> {
    let request = |id: &i64| LeaseRequest {
        id: *id,
        keys: false,
    };
    stream_request(
        "/etcdserverpb.Lease/LeaseKeepAlive",
        ids.iter().map(request),
    )
}

/// Whether the responses to [`keep_alive_request`] acknowledge this lease.
pub fn is_renewed(frames: &[u8], id: i64) -> bool {
    decode_stream(frames).any(|response: LeaseGrantResponse| response.id == id && response.ttl > 0)
}

fn stream_request(path: &str, messages: impl IntoIterator<Item = impl Message>) -> Request<Bytes> {
    let mut body = Vec::new();
    for message in messages {
        body.put_u8(0);
        body.put_u32(message.encoded_len().try_into().unwrap());
        message.encode(&mut body).unwrap();
    }
    let request = Request::post(path).version(Version::HTTP_2);
    request
        .header(header::CONTENT_TYPE, "application/grpc")
        .body(body.into())
        .unwrap()
}

/// The connection may have ended within a frame.
fn decode_stream<T: Message + Default>(mut frames: &[u8]) -> impl Iterator<Item = T> {
    std::iter::from_fn(move || {
        let ([_, length @ ..], rest) = frames.split_first_chunk::<5>()?;
        let (message, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        frames = rest;
        Some(T::decode(message).unwrap())
    })
}

/// The responses to a watch as lines of `GET /v1/watch`, without times. `may_omit_prev` says
/// whether the events of a revision may lack their previous values.
pub fn to_watch_lines(frames: &[u8], may_omit_prev: impl Fn(u64) -> bool) -> Bytes {
    let mut out = String::new();
    for response in decode_stream::<WatchResponse>(frames) {
        let revision = |event: &Event| event.kv.as_ref().map(|key| key.mod_revision);
        for events in response
            .events
            .chunk_by(|one, other| revision(one) == revision(other))
        {
            let changes: Vec<_> = events
                .iter()
                .map(|event| change(event, &may_omit_prev))
                .collect();
            let line = json!({"index": revision(&events[0]), "changes": changes});
            out.push_str(&format!("{line}\n"));
        }
        if response.compact_revision > 0 {
            out.push_str("{\"error\":\"compacted\"}\n");
        } else if response.events.is_empty() && !response.created {
            let line = json!({"index": response.header.map(|header| header.revision)});
            out.push_str(&format!("{line}\n"));
        }
    }
    out.into()
}

fn change(event: &Event, may_omit_prev: impl Fn(u64) -> bool) -> Value {
    let key = event.kv.as_ref().unwrap();
    let mut change = match event.r#type() {
        EventType::Put => item(key),
        EventType::Delete => json!({"key": String::from_utf8_lossy(&key.key)}),
    };
    change["op"] = json!(if event.r#type() == EventType::Put {
        "put"
    } else {
        "delete"
    });
    if let Some(before) = &event.prev_kv {
        change["prev"] = item(before);
    } else if may_omit_prev(key.mod_revision.unsigned_abs()) {
        change["prev"] = json!(MAYBE_OMITTED);
    }
    change
}

fn item(key: &KeyValue) -> Value {
    let mut item = json!({
        "key": String::from_utf8_lossy(&key.key), "value": String::from_utf8_lossy(&key.value),
        "create_index": key.create_revision, "modify_index": key.mod_revision,
        "version": key.version,
    });
    if let Some(lease) = LeaseId::new(key.lease.try_into().unwrap()) {
        item["lease"] = json!(lease.to_string());
    }
    item
}
