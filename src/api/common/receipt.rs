//! A receipt as JSON: which nodes have the write on disk, and how long each of them took.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::{Map, Value as Json, json};

use super::fields::{self, given, item};
use super::names::{INDEX, TERM};
use crate::command::Outcome;
use crate::command::txn::{Done, StepResult};
use crate::store::{Ack, Member, Receipt};

/// Size of the buffer. A receipt of five nodes is shorter.
const USUAL_BYTES: usize = 512;
/// Maximum headers of an answer about a key, if the connection stays open. With room for one more,
/// the table would be twice as large, and hyper keeps it for the next request.
const USUAL_HEADERS: usize = 12;
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The receipt of a write.
#[derive(Debug, Serialize)]
pub(crate) struct Document<'a> {
    index: u64,
    term: u64,
    acks: Vec<AckDocument<'a>>,
    quorum: usize,
    voters: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
    /// The new number, if the only operation was to add.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<i64>,
    /// What a transaction did.
    #[serde(skip_serializing_if = "Option::is_none")]
    succeeded: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    results: Option<Vec<Json>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace_id: Option<String>,
    /// The write was done before, at `index`.
    #[serde(skip_serializing_if = "Option::is_none")]
    repeated: Option<bool>,
}

#[derive(Debug, Serialize)]
pub(crate) struct AckDocument<'a> {
    node: &'a str,
    role: &'static str,
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    ms: Option<f64>,
}

impl<'a> From<&'a Receipt> for Document<'a> {
    fn from(receipt: &'a Receipt) -> Self {
        let (created, deleted) = match receipt.outcome {
            Outcome::Put { previous } => (Some(previous.is_none()), None),
            Outcome::Deleted { previous } => (None, Some(previous.is_some())),
            _ => (None, None),
        };
        let txn = match &receipt.outcome {
            Outcome::Txn(done) => Some(done),
            _ => None,
        };
        Self {
            value: txn.and_then(|done| match done.results.as_slice() {
                [StepResult::Added { value }] => Some(*value),
                _ => None,
            }),
            succeeded: txn.map(|done| done.succeeded),
            results: txn.map(|done| results(&done.results)),
            index: receipt.position.index.get(),
            term: receipt.position.term.get(),
            acks: receipt.acks.iter().map(AckDocument::from).collect(),
            quorum: receipt.quorum,
            voters: receipt.acks.len(),
            created,
            deleted,
            trace_id: receipt.trace.map(|trace| trace.to_string()),
            repeated: receipt.is_repeated.then_some(true),
        }
    }
}

impl<'a> AckDocument<'a> {
    /// Whether a member has the entry on disk, without the time that this took.
    pub(crate) fn new(member: &'a Member, is_leader: bool, is_durable: bool) -> Self {
        Self {
            node: member.name.as_str(),
            role: if is_leader { "leader" } else { "follower" },
            state: if is_durable { "durable" } else { "pending" },
            ms: None,
        }
    }
}

impl<'a> From<&'a Ack> for AckDocument<'a> {
    fn from(ack: &'a Ack) -> Self {
        Self {
            ms: ack.after.map(rounded_ms),
            ..Self::new(&ack.member, ack.is_leader, ack.after.is_some())
        }
    }
}

/// Milliseconds with two decimals.
pub(crate) fn rounded_ms(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 100_000.0).round() / 100.0
}

/// What a write did, as in its receipt.
pub(crate) fn outcome(outcome: &Outcome) -> Map<String, Json> {
    given(match outcome {
        Outcome::Put { previous } => json!({"created": previous.is_none()}),
        Outcome::Deleted { previous } => json!({"deleted": previous.is_some()}),
        Outcome::Txn(done) => {
            json!({"succeeded": done.succeeded, "results": results(&done.results)})
        }
        _ => Json::Null,
    })
}

/// A 200 answer. Reserves memory for all its headers, because it is expensive to grow the map
/// later.
pub(crate) fn ok(body: impl Into<Body>, media: HeaderValue) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().reserve(USUAL_HEADERS);
    response.headers_mut().insert(header::CONTENT_TYPE, media);
    response
}

/// 200 with a JSON document.
pub(crate) fn json(document: impl Into<Body>) -> Response {
    ok(document, JSON)
}

/// Like `axum::Json`, but with a buffer that is large enough from the start.
fn document(receipt: &Receipt) -> Response {
    let mut json = Vec::with_capacity(USUAL_BYTES);
    match serde_json::to_writer(&mut json, &Document::from(receipt)) {
        Ok(()) => ok(json, JSON),
        // Cannot happen: a receipt has only numbers and names.
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// 200 with the receipt; with `minimal`, 204 with only the headers.
pub(crate) fn response(receipt: &Receipt, minimal: bool) -> Response {
    let mut response =
        if minimal { StatusCode::NO_CONTENT.into_response() } else { document(receipt) };
    let headers = response.headers_mut();
    position(headers, receipt);
    if minimal {
        headers.insert("preference-applied", HeaderValue::from_static("return=minimal"));
    }
    if matches!(receipt.outcome, Outcome::Put { .. }) {
        etag(headers, receipt.position.index.get());
    }
    response
}

/// 200 with the receipt and one more member.
pub(crate) fn with(receipt: &Receipt, name: &str, value: &str) -> Response {
    let mut document = json!(Document::from(receipt));
    if let Some(members) = document.as_object_mut() {
        members.insert(name.to_owned(), json!(value));
    }
    let mut response = ok(document.to_string(), JSON);
    position(response.headers_mut(), receipt);
    response
}

/// Says in headers where the write is in the log.
fn position(headers: &mut HeaderMap, receipt: &Receipt) {
    headers.insert(INDEX, receipt.position.index.get().into());
    headers.insert(TERM, receipt.position.term.get().into());
}

/// Sets `ETag` to the index of the key's last change.
pub(crate) fn etag(headers: &mut HeaderMap, index: u64) {
    // `format!` takes more than twice as long.
    let tag = ["\"", &index.to_string(), "\""].concat();
    if let Ok(tag) = HeaderValue::try_from(tag) {
        headers.insert(header::ETAG, tag);
    }
}

/// What the operations of a transaction did.
fn results(results: &[StepResult]) -> Vec<Json> {
    results.iter().map(result).collect()
}

fn result(result: &StepResult) -> Json {
    match result {
        StepResult::Put { created } => json!({"created": created}),
        StepResult::Added { value } => json!({"value": value}),
        StepResult::Deleted { count } => json!({"deleted": count}),
        StepResult::Got(found) => {
            json!({"item": found.as_ref().map(|(key, entry)| item(key, entry, false))})
        }
        StepResult::Listed { items, next } => json!({
            "items": items.iter().map(|(key, entry)| item(key, entry, false)).collect::<Vec<_>>(),
            "next_cursor": next.as_ref().map(fields::cursor),
        }),
        StepResult::Granted { lease } => json!({"lease": lease.to_string()}),
        StepResult::Revoked { keys } => json!({"deleted": keys}),
        StepResult::Txn(Done { succeeded, results: inner }) => {
            json!({"succeeded": succeeded, "results": results(inner)})
        }
        StepResult::Compacted => json!({"compacted": true}),
        StepResult::Forgotten => json!({"forgotten": true}),
    }
}
