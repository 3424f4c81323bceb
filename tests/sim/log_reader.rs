//! Clients that read the log in pages, each from a random node. They must see every entry once.

use std::time::Duration;

use axum::http::Request;
use bitacora_verify::{Change, Condition, Entry, NodeLog};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use crate::client::ClientContext;
use crate::host::derive_seed;
use crate::net::SimResponse;

/// Maximum number of entries in a page.
const PAGE_MAX: u64 = 200;
/// How often a reader asks each member for the last entry of the log.
const FINAL_ATTEMPTS: usize = 5;
/// Maximum number of pages that a reader requests at the end.
const FINAL_PAGES_MAX: usize = 10_000;

/// A client that reads the log.
pub struct LogReader {
    clients: ClientContext,
    random: StdRng,
    number: u64,
    /// The next index to read.
    next: u64,
    /// The entries, in parts without gaps. A new part begins after entries that were trimmed before
    /// this client read them.
    seen: Vec<Vec<Entry>>,
}

impl LogReader {
    pub fn new(clients: &ClientContext, number: u64) -> Self {
        let random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, 0x4ead_0000 + number));
        let next = clients.history.lock().unwrap().head.log_from.unwrap_or(0);
        Self { clients: clients.clone(), random, number, next, seen: vec![Vec::new()] }
    }

    /// Reads until the clients must stop. The second reader is slow, so that entries are trimmed
    /// before it reads them.
    pub async fn run(mut self) -> Self {
        let pause_ms = if self.number == 0 { 100..=500 } else { 1_000..=20_000 };
        while *self.clients.running.borrow() {
            let pause = self.random.random_range(pause_ms.clone());
            tokio::time::sleep(Duration::from_millis(pause)).await;
            let node = self.random.random_range(0..self.clients.plan.nodes());
            self.read_page(node).await;
        }
        self
    }

    /// Reads the rest of the log, and returns everything that this client has seen.
    pub async fn read_to(mut self, last: u64, members: &[usize]) -> Vec<NodeLog> {
        for page in 0..FINAL_PAGES_MAX {
            if self.next > last || members.is_empty() {
                break;
            }
            self.read_page(members[page % members.len()]).await;
        }
        if self.next <= last {
            self.report_violation(&format!(
                "it never got past {}, the log ends at {last}",
                self.next
            ));
        }
        // Every member must have the last entry.
        for member in members {
            self.next = last;
            for _ in 0..FINAL_ATTEMPTS {
                self.read_page(*member).await;
                if self.next > last {
                    break;
                }
            }
            if self.next <= last {
                self.report_violation(&format!("{member} does not return the entry at {last}"));
            }
        }
        let parts = self.seen.into_iter().filter(|part| !part.is_empty()).enumerate();
        let node = |part| format!("reader {}, part {part}", self.number);
        parts.map(|(part, entries)| NodeLog { node: node(part), entries }).collect()
    }

    async fn read_page(&mut self, node: usize) {
        let limit = self.random.random_range(1..=PAGE_MAX);
        let request = Request::get(format!("/v1/log?from={}&limit={limit}", self.next));
        let request = request.body(Bytes::new()).unwrap();
        let Some(response) = self.clients.send_once(node, request).await else { return };
        match response.status {
            200 => self.process_page(&response, limit),
            410 => self.resume_after_trim(&response),
            // The node starts or stops, or its disk has failed.
            500 | 503 => {}
            status => self.report_violation(&format!("unexpected status {status}")),
        }
    }

    fn process_page(&mut self, response: &SimResponse, limit: u64) {
        let lines = response.body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let mut count = 0;
        for line in lines {
            let entry = parse_entry(&serde_json::from_slice(line).unwrap());
            if entry.index != self.next {
                self.report_violation(&format!(
                    "expected index {}, got {}",
                    self.next, entry.index
                ));
                return;
            }
            self.next += 1;
            count += 1;
            self.record(entry);
        }
        self.clients.net.count_many("log_entries_read", count);
        if count > limit {
            self.report_violation(&format!("got {count} entries with a limit of {limit}"));
        }
    }

    fn record(&mut self, entry: Entry) {
        let part = self.seen.last_mut().unwrap();
        // The newest known entry that is not after this one. The entries are sorted by index.
        let known = part.iter().rev().find(|known| known.index <= entry.index);
        match known.filter(|known| known.index == entry.index) {
            // Read again, from another node.
            Some(known) if *known == entry => {}
            Some(known) => {
                let message = format!("{entry:?} was {known:?} for another node");
                self.report_violation(&message);
            }
            None => part.push(entry),
        }
    }

    fn resume_after_trim(&mut self, response: &SimResponse) {
        self.clients.net.count("log_trimmed");
        let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        match json["first_index"].as_u64() {
            Some(first) if first > self.next => {
                self.next = first;
                self.seen.push(Vec::new());
            }
            first => {
                self.report_violation(&format!("{} was trimmed, but {first:?} is first", self.next))
            }
        }
    }

    fn report_violation(&self, message: &str) {
        let text = format!("reader {} of the log: {message}", self.number);
        self.clients.violations.lock().unwrap().push(text);
    }
}

/// The parts that cover the end of the log, up to `last`, without a gap. Parts before a gap cannot
/// be checked: every reader missed entries there, because they were trimmed. Empty if no reader has
/// seen `last`.
pub fn contiguous_suffix(mut parts: Vec<NodeLog>, last: u64) -> Vec<NodeLog> {
    let bounds = |part: &NodeLog| (part.entries[0].index, part.entries.last().unwrap().index);
    parts.sort_by_key(|part| std::cmp::Reverse(bounds(part).1));
    let end = parts.first().map(|part| bounds(part).1);
    let Some(end) = end.filter(|end| *end >= last) else { return Vec::new() };
    let mut from = end + 1;
    let joins = |part: &NodeLog| {
        let (first, last) = bounds(part);
        let joins = last + 1 >= from;
        from = if joins { from.min(first) } else { from };
        joins
    };
    parts.into_iter().take_while(joins).collect()
}

/// Converts a transaction, as `ClientContext::txn_request` and `etcd` send it.
fn parse_txn(line: &Value) -> Change {
    let text = |object: &Value, name: &str| object[name].as_str().unwrap().to_owned();
    let condition = &line["if"][0];
    let condition = match (&condition["op"], &condition["version"], &condition["modify_index"]) {
        (_, _, Value::Number(index)) => Condition::ModifiedAt(index.as_u64().unwrap()),
        (Value::Null, Value::Number(_), _) => Condition::Absent,
        (_, Value::Number(_), _) => Condition::Present,
        _ => Condition::None,
    };
    let then = line["then"].as_array().unwrap();
    match then.as_slice() {
        [one] if one["op"] == "put" => {
            Change::Put { key: text(one, "key"), value: text(one, "value"), condition }
        }
        [one] => {
            let field = if one["key"].is_string() { "key" } else { "prefix" };
            Change::Delete { key: text(one, field), condition }
        }
        all => Change::Write {
            pairs: all.iter().map(|one| (text(one, "key"), text(one, "value"))).collect(),
        },
    }
}

/// Converts a line of the log for the history checker.
fn parse_entry(line: &Value) -> Entry {
    let text = |object: &Value, name: &str| object[name].as_str().unwrap_or_default().to_owned();
    let entry =
        Entry::from(serde_json::from_value::<bitacora_api::LogEntry>(line.clone()).unwrap());
    let change = match line["kind"].as_str().unwrap() {
        // The writes of `bank`, `counter`, `quota_client` and `lease_client`, which are checked
        // there.
        _ if line["idempotency_key"].is_string() => None,
        "delete" if text(line, "key").starts_with("lock-") => None,
        // The writes of `lock_client`, and lease expiry.
        "txn" if line["then"][0]["op"] == "grant" => None,
        "txn" if text(&line["then"][0], "key").starts_with("lock-") => None,
        // It changes no key.
        "txn" if line["then"][0]["op"] == "compact" => None,
        "txn" if line["then"].as_array().unwrap().iter().any(|it| it["lease"].is_string()) => None,
        "txn" => Some(parse_txn(line)),
        _ => entry.change,
    };
    Entry { change, ..entry }
}
