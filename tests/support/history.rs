//! Requests of clients, and what clients and nodes report, in the form that the history checker
//! (`bitacora_verify`) reads.

use std::sync::OnceLock;
use std::time::Instant;

use bitacora_verify::{
    Action, Change, Condition, Consistency, Entry, History, NodeLog, Operation, Outcome, Scan,
    ScannedKey, Verdict, VersionedValue,
};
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
    let conditional = |request: Request, condition: Condition| match condition {
        Condition::None => request,
        Condition::Absent => request.header("If-None-Match", "*"),
        Condition::Present => request.header("If-Match", "*"),
        Condition::ModifiedAt(index) => request.header("If-Match", format!("\"{index}\"")),
    };
    let key_target = |key: &str| format!("/v1/kv/{key}?timeout={timeout}");
    match action {
        Action::Get { key, consistency: Consistency::Stale } => {
            get(key_target(key) + "&consistency=stale")
        }
        Action::Get { key, .. } => get(key_target(key)),
        Action::Change(Change::Put { key, value, condition }) => {
            conditional(put(key_target(key), value.clone()), *condition)
        }
        Action::Change(Change::Delete { key, condition }) => {
            conditional(delete(key_target(key)), *condition)
        }
        Action::Change(Change::Write { pairs }) => {
            let pairs = pairs.iter().map(|(key, value)| (key.clone(), value.clone().into()));
            let object: serde_json::Map<_, _> = pairs.collect();
            post(format!("/write?timeout={timeout}"), Json::Object(object).to_string())
        }
    }
}

/// What a response proves. `None` if the response breaks the contract.
pub fn outcome(action: &Action, response: &Response) -> Option<Outcome> {
    if let Action::Get { .. } = action {
        let number = |name: &str| response.header(name)?.trim_matches('"').parse::<u64>().ok();
        return match response.status {
            200 => {
                let (value, modify_index) = (response.text(), number("etag")?);
                let found = Some(VersionedValue { value, modify_index });
                Some(Outcome::Read { index: number("bitacora-index")?, found })
            }
            // A node that has not applied any entry yet reports no index.
            404 if response.code() == "key_not_found" => {
                Some(Outcome::Read { index: number("bitacora-index").unwrap_or(0), found: None })
            }
            408 | 500 | 503 | 504 => Some(Outcome::Unknown),
            _ => None,
        };
    }
    let json: Json = serde_json::from_slice(&response.body).ok()?;
    let number = |name: &str| json[name].as_u64();
    match (response.status, json["outcome"].as_str()) {
        (200, None) => {
            let created = json["created"].as_bool().map(|created| !created);
            let existed = json["deleted"].as_bool().or(created);
            Some(Outcome::Changed { index: number("index")?, term: number("term")?, existed })
        }
        (412, Some("not_applied")) => {
            Some(Outcome::PreconditionFailed { actual: number("actual") })
        }
        (408 | 503 | 507, Some("not_applied")) => Some(Outcome::NotApplied),
        (500 | 503 | 504, Some("unknown")) => Some(Outcome::Unknown),
        _ => None,
    }
}

/// Reads the whole log and all keys of every running node, and checks them together with the
/// responses that clients got. Panics on any contradiction. The nodes must not trim their logs.
pub fn check_history(cluster: &Cluster, operations: Vec<Operation>) -> Verdict {
    let mut history = History { operations, ..History::default() };
    history.head.log_from = Some(0);
    // A request may still arrive after the client gave up.
    let (applied, hash) = eventually("no late write arrives any more", WAIT_TIMEOUT, || {
        let before = cluster.wait_all_caught_up();
        history.logs = cluster.running().map(read_node_log).collect();
        history.scans = cluster.running().map(|node| scan_keys(node, before.0)).collect();
        (cluster.wait_all_caught_up() == before).then_some(before)
    });
    let verdict = bitacora_verify::check_history(&history);
    eprintln!("state {hash} at index {applied} on all nodes\n{verdict}");
    assert!(verdict.violations.is_empty(), "{verdict}");
    assert!(verdict.log.replayed && verdict.log.entries > 0, "{verdict}");
    assert_eq!((verdict.log.complete, verdict.log.last), (history.logs.len(), Some(applied)));
    verdict
}

/// All entries that a node still has in its log.
pub fn read_node_log(node: &Node) -> NodeLog {
    let entries = node.read_retained_log().iter().map(parse_entry).collect();
    NodeLog { node: node.name.clone(), entries }
}

/// All keys of a node that has applied `index` and receives no more entries.
pub fn scan_keys(node: &Node, index: u64) -> Scan {
    let item = |line: &Json| ScannedKey {
        key: text(&line["key"]),
        value: text(&line["value"]),
        modify_index: line["modify_index"].as_u64().unwrap(),
        create_index: Some(line["create_index"].as_u64().unwrap()),
        version: Some(line["version"].as_u64().unwrap()),
    };
    Scan { node: node.name.clone(), index, items: node.scan_keys().iter().map(item).collect() }
}

fn text(value: &Json) -> String {
    value.as_str().unwrap().to_owned()
}

/// Converts a line of `GET /v1/log`.
pub fn parse_entry(line: &Json) -> Entry {
    let key = || text(&line["key"]);
    let pair = |pair: &Json| (text(&pair["key"]), text(&pair["value"]));
    let change = match line["kind"].as_str().unwrap() {
        "put" => {
            let (value, condition) = (text(&line["value"]), condition(line));
            Some(Change::Put { key: key(), value, condition })
        }
        "delete" => Some(Change::Delete { key: key(), condition: condition(line) }),
        "write" => {
            let pairs = line["pairs"].as_array().unwrap().iter().map(pair).collect();
            Some(Change::Write { pairs })
        }
        _ => None,
    };
    let number = |name: &str| line[name].as_u64().unwrap();
    Entry { index: number("index"), term: number("term"), change }
}

fn condition(line: &Json) -> Condition {
    match (&line["if_match"], &line["if_none_match"]) {
        (Json::Null, Json::Null) => Condition::None,
        (Json::Null, _) => Condition::Absent,
        (wanted, _) => wanted.as_u64().map_or(Condition::Present, Condition::ModifiedAt),
    }
}
