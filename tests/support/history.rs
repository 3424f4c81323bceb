//! Requests of clients, and what clients and nodes report, in the form that the history checker
//! (`bitacora_checker`) reads.

use std::sync::OnceLock;
use std::time::Instant;

use bitacora_api_types::{Item, Record};
use bitacora_checker::{
    Action, Change, Condition, Consistency, Entry, History, NodeLog, Operation, Outcome, Scan,
    Verdict,
};
use serde::Deserialize;
use serde_json::Value as Json;

use super::cluster::{Cluster, Node};
use super::http::{Request, Response, delete, get, post, put};
use super::{WAIT_TIMEOUT, eventually};

/// The clock of all operations: nanoseconds since the first call.
pub fn now_ns() -> u64 {
    static EPOCH: OnceLock<Instant> = OnceLock::new();
    u64::try_from(EPOCH.get_or_init(Instant::now).elapsed().as_nanos()).unwrap()
}

pub fn request(action: &Action, timeout: &str) -> Request {
    let conditional = |request: Request, condition: Condition| match condition.header() {
        None => request,
        Some((name, value)) => request.header(name, value),
    };
    let key_target = |key: &str| format!("/v1/kv/{key}?timeout={timeout}");
    match action {
        Action::Get {
            key,
            consistency: Consistency::Stale,
        } => get(key_target(key) + "&consistency=stale"),
        Action::Get { key, .. } => get(key_target(key)),
        Action::Change(Change::Put {
            key,
            value,
            condition,
        }) => conditional(put(key_target(key), value.clone()), *condition),
        Action::Change(Change::Delete { key, condition }) => {
            conditional(delete(key_target(key)), *condition)
        }
        Action::Change(Change::Write { pairs }) => {
            let pairs = pairs
                .iter()
                .map(|(key, value)| (key.clone(), value.clone().into()));
            let object: serde_json::Map<_, _> = pairs.collect();
            post(
                format!("/write?timeout={timeout}"),
                Json::Object(object).to_string(),
            )
        }
    }
}

/// What a response proves. `None` if the response breaks the contract.
pub fn outcome(action: &Action, response: &Response) -> Option<Outcome> {
    let is_expected = match (action, response.status) {
        (_, 200) | (Action::Get { .. }, 408 | 500 | 503 | 504) => true,
        (Action::Get { .. }, status) => status == 404 && response.code() == "key_not_found",
        (Action::Change(_), status) => matches!(
            (status, response.outcome().as_str()),
            (408 | 412 | 503 | 507, "not_applied") | (500 | 503 | 504, "unknown")
        ),
    };
    let outcome = Outcome::from_response(
        action,
        response.status,
        |name| response.header(name),
        &response.body,
    );
    if is_expected { outcome } else { None }
}

/// Reads the whole log and all keys of every running node, and checks them together with the
/// responses that clients got. Panics on any contradiction. The nodes must not trim their logs.
pub fn check_history(cluster: &Cluster, operations: Vec<Operation>) -> Verdict {
    let mut history = History {
        operations,
        ..History::default()
    };
    history.head.log_from = Some(0);
    // A request may still arrive after the client gave up.
    let (applied, hash) = eventually("no late write arrives any more", WAIT_TIMEOUT, || {
        let before = cluster.wait_all_caught_up();
        history.logs = cluster.running().map(read_node_log).collect();
        history.scans = cluster
            .running()
            .map(|node| scan_keys(node, before.0))
            .collect();
        (cluster.wait_all_caught_up() == before).then_some(before)
    });
    let verdict = bitacora_checker::check_history(&history);
    eprintln!("state {hash} at index {applied} on all nodes\n{verdict}");
    assert!(verdict.violations.is_empty(), "{verdict}");
    assert!(verdict.log.replayed && verdict.log.entries > 0, "{verdict}");
    assert_eq!(
        (verdict.log.complete, verdict.log.last),
        (history.logs.len(), Some(applied))
    );
    verdict
}

/// All entries that a node still has in its log.
pub fn read_node_log(node: &Node) -> NodeLog {
    let entries = node.read_retained_log().iter().map(parse_entry).collect();
    NodeLog {
        node: node.name.clone(),
        entries,
    }
}

/// All keys of a node that has applied `index` and receives no more entries.
pub fn scan_keys(node: &Node, index: u64) -> Scan {
    let item = |line: &Json| Item::deserialize(line).unwrap().into();
    Scan {
        node: node.name.clone(),
        index,
        items: node.scan_keys().iter().map(item).collect(),
    }
}

/// Converts a line of `GET /v1/log`.
pub fn parse_entry(line: &Json) -> Entry {
    Record::deserialize(line).unwrap().into()
}
