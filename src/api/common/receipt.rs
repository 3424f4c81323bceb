//! A receipt as JSON: which nodes have the write on disk, and how long each of them took.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bitacora_api::{self as api, Ack, Effect, OperationResult};
use bitacora_state::command::Outcome;
use bitacora_state::command::txn::{TxnOpResult, TxnResult};
use bitacora_types::NodeName;

use super::fields::{self, item, to_json};
use super::names::{INDEX, TERM};
use crate::store::{Receipt, VoterAck};

/// Size of the buffer. A receipt of five nodes is shorter.
const BUFFER_CAPACITY: usize = 512;
/// Maximum headers of a response about a key, if the connection stays open. With room for one more,
/// the table would be twice as large, and hyper keeps it for the next request.
const HEADERS_CAPACITY: usize = 12;
const JSON: HeaderValue = HeaderValue::from_static("application/json");

impl From<&Receipt> for api::Receipt {
    fn from(receipt: &Receipt) -> Self {
        let effect = effect(&receipt.outcome);
        Self {
            index: receipt.position.index.get(),
            term: receipt.position.term.get(),
            acks: receipt.acks.iter().map(Ack::from).collect(),
            quorum: receipt.quorum,
            voters: receipt.acks.len(),
            value: match effect.results.as_deref() {
                Some([OperationResult::Add { value }]) => Some(*value),
                _ => None,
            },
            effect,
            trace_id: receipt.trace.map(|trace| trace.to_string()),
            duplicate: receipt.is_duplicate.then_some(true),
            lease: None,
        }
    }
}

pub(crate) fn effect(outcome: &Outcome) -> Effect {
    let none = Effect::default();
    match outcome {
        Outcome::Put { previous } => Effect { created: Some(previous.is_none()), ..none },
        Outcome::Deleted { previous } => Effect { deleted: Some(previous.is_some()), ..none },
        Outcome::Txn(done) => Effect {
            succeeded: Some(done.succeeded),
            results: Some(results(&done.results)),
            ..none
        },
        _ => none,
    }
}

/// An acknowledgement without times.
pub(crate) fn ack(name: &NodeName, is_leader: bool, is_durable: bool) -> Ack {
    Ack {
        node: name.to_string(),
        role: if is_leader { "leader" } else { "follower" }.to_owned(),
        state: if is_durable { "durable" } else { "pending" }.to_owned(),
        ..Ack::default()
    }
}

impl From<&VoterAck> for Ack {
    fn from(VoterAck { name, is_leader, latency }: &VoterAck) -> Self {
        Self { ms: latency.map(rounded_ms), ..ack(name, *is_leader, latency.is_some()) }
    }
}

/// Milliseconds with two decimals.
pub(crate) fn rounded_ms(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 100_000.0).round() / 100.0
}

/// A 200 response. Reserves memory for all its headers, because it is expensive to grow the map
/// later.
pub(crate) fn ok_response(body: impl Into<Body>, content_type: HeaderValue) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().reserve(HEADERS_CAPACITY);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// 200 with a JSON document.
pub(crate) fn json_response(body: impl Into<Body>) -> Response {
    ok_response(body, JSON)
}

/// Like `axum::Json`, but with a buffer that is large enough from the start.
fn serialize_receipt(receipt: &Receipt) -> Response {
    let mut buffer = Vec::with_capacity(BUFFER_CAPACITY);
    match serde_json::to_writer(&mut buffer, &api::Receipt::from(receipt)) {
        Ok(()) => ok_response(buffer, JSON),
        // Cannot happen: a receipt has only numbers and names.
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// 200 with the receipt; with `minimal`, 204 with only the headers.
pub(crate) fn response(receipt: &Receipt, minimal: bool) -> Response {
    let mut response =
        if minimal { StatusCode::NO_CONTENT.into_response() } else { serialize_receipt(receipt) };
    let headers = response.headers_mut();
    set_position_headers(headers, receipt);
    if minimal {
        headers.insert("preference-applied", HeaderValue::from_static("return=minimal"));
    }
    if matches!(receipt.outcome, Outcome::Put { .. }) {
        set_etag(headers, receipt.position.index.get());
    }
    response
}

/// 200 with the receipt of a request that has granted a lease.
pub(crate) fn response_with_lease(receipt: &Receipt, lease: &str) -> Response {
    let mut response =
        json_response(to_json(&api::Receipt { lease: Some(lease.to_owned()), ..receipt.into() }));
    set_position_headers(response.headers_mut(), receipt);
    response
}

/// Sets the headers with the log position of the write.
fn set_position_headers(headers: &mut HeaderMap, receipt: &Receipt) {
    headers.insert(INDEX, receipt.position.index.get().into());
    headers.insert(TERM, receipt.position.term.get().into());
}

/// Sets `ETag` to the index of the key's last change.
pub(crate) fn set_etag(headers: &mut HeaderMap, index: u64) {
    // `format!` takes more than twice as long.
    let tag = ["\"", &index.to_string(), "\""].concat();
    if let Ok(tag) = HeaderValue::try_from(tag) {
        headers.insert(header::ETAG, tag);
    }
}

/// What the operations of a transaction did.
fn results(results: &[TxnOpResult]) -> Vec<OperationResult> {
    results.iter().map(result).collect()
}

fn result(result: &TxnOpResult) -> OperationResult {
    match result {
        TxnOpResult::Put { created } => OperationResult::Put { created: *created },
        TxnOpResult::Added { value } => OperationResult::Add { value: *value },
        TxnOpResult::Deleted { count } => OperationResult::Delete { deleted: Some(*count) },
        TxnOpResult::Got(found) => OperationResult::Get {
            item: found.as_ref().map(|(key, entry)| Box::new(item(key, entry, false))),
        },
        TxnOpResult::Listed { items, next } => OperationResult::List {
            items: items.iter().map(|(key, entry)| item(key, entry, false)).collect(),
            next_cursor: next.as_ref().map(fields::page_cursor),
        },
        TxnOpResult::Granted { lease } => OperationResult::Grant { lease: lease.to_string() },
        TxnOpResult::Revoked { keys } => OperationResult::Delete { deleted: *keys },
        TxnOpResult::Txn(TxnResult { succeeded, results: inner }) => {
            OperationResult::Txn { succeeded: *succeeded, results: results(inner) }
        }
        TxnOpResult::Compacted => OperationResult::Compact { compacted: true },
        // Only etcd's API scans.
        TxnOpResult::Evicted | TxnOpResult::Scanned(_) => {
            OperationResult::Evicted { evicted: true }
        }
    }
}
