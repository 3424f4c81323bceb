//! Clients that read the log in pages, each from a random node. They must see every entry once.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::Request;
use bitacora_api_types::{Record, RecordKind, RecordOutcome};
use bitacora_checker::{Entry, NodeLog};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use crate::client::ClientContext;
use crate::counter;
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
    /// The hash of each record, by index.
    hashes: BTreeMap<u64, u64>,
    /// The index of the applied record of each author and write id.
    applied: BTreeMap<(String, String), u64>,
}

impl LogReader {
    pub fn new(clients: &ClientContext, number: u64) -> Self {
        let random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, 0x4ead_0000 + number));
        let next = clients.history.lock().unwrap().head.log_from.unwrap_or(0);
        let seen = vec![Vec::new()];
        let hashes = BTreeMap::new();
        let applied = BTreeMap::new();
        Self {
            clients: clients.clone(),
            random,
            number,
            next,
            seen,
            hashes,
            applied,
        }
    }

    /// Reads until the clients must stop. The second reader is slow, so that entries are trimmed
    /// before it reads them.
    pub async fn run(mut self) -> Self {
        let pause_ms = if self.number == 0 {
            100..=500
        } else {
            1_000..=20_000
        };
        while *self.clients.running.borrow() {
            let pause = self.random.random_range(pause_ms.clone());
            tokio::time::sleep(Duration::from_millis(pause)).await;
            let node = self.random.random_range(0..self.clients.plan.nodes());
            self.read_page(node).await;
            self.compare_page().await;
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
        let parts = self
            .seen
            .into_iter()
            .filter(|part| !part.is_empty())
            .enumerate();
        let node = |part| format!("reader {}, part {part}", self.number);
        parts
            .map(|(part, entries)| NodeLog {
                node: node(part),
                entries,
            })
            .collect()
    }

    /// Reads the newest records again, backwards and from any node.
    async fn compare_page(&mut self) {
        let Some(last) = self.next.checked_sub(1) else {
            return;
        };
        let node = self.random.random_range(0..self.clients.plan.nodes());
        let request = Request::get(format!("/v1/log?reverse=true&from={last}&limit=10"));
        let response = self
            .clients
            .send_once(node, request.body(Bytes::new()).unwrap())
            .await;
        let Some(response) = response.filter(|response| response.status == 200) else {
            return;
        };
        for line in response
            .body
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
        {
            self.check_record(&serde_json::from_slice(line).unwrap(), line);
        }
    }

    async fn read_page(&mut self, node: usize) {
        let limit = self.random.random_range(1..=PAGE_MAX);
        let request = Request::get(format!("/v1/log?from={}&limit={limit}", self.next));
        let request = request.body(Bytes::new()).unwrap();
        let Some(response) = self.clients.send_once(node, request).await else {
            return;
        };
        match response.status {
            200 => self.process_page(&response, limit),
            410 => self.resume_after_trim(&response),
            // The node starts or stops, or its disk has failed.
            500 | 503 => {}
            status => self.report_violation(&format!("unexpected status {status}")),
        }
    }

    fn process_page(&mut self, response: &SimResponse, limit: u64) {
        let lines = response
            .body
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty());
        let mut count = 0;
        for line in lines {
            let record: Record = serde_json::from_slice(line).unwrap();
            self.check_record(&record, line);
            let entry = parse_entry(record);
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

    /// All nodes show the same bytes, and only a record that was applied has changes.
    fn check_record(&mut self, record: &Record, line: &[u8]) {
        let text = String::from_utf8_lossy(line);
        let hash = xxh3_64(line);
        let mut items = record
            .changes
            .iter()
            .flat_map(|change| change.prev.iter().chain([&change.item]));
        let lacks_value = items.any(|item| item.damaged.or(item.erased) == Some(true));
        if !lacks_value && *self.hashes.entry(record.index).or_insert(hash) != hash {
            self.report_violation(&format!(
                "another node has shown another record: {text:.300}"
            ));
        }
        if record.outcome != RecordOutcome::Applied && !record.changes.is_empty()
            || record.time_ms == 0
        {
            self.report_violation(&format!("a record is not valid: {text:.300}"));
        }
        let is_addition = record.kind == RecordKind::Write
            && record
                .changes
                .iter()
                .any(|change| change.item.key == counter::KEY);
        if is_addition && record.message != record.idempotency_key.as_deref().map(counter::message)
        {
            self.report_violation(&format!("a record lacks its message: {text:.300}"));
        }
        if record.outcome == RecordOutcome::Applied && self.is_repeated(record) {
            self.report_violation(&format!("a write has two applied records: {text:.300}"));
        }
    }

    fn is_repeated(&mut self, record: &Record) -> bool {
        if record.kind == RecordKind::Cancel {
            return false;
        }
        let Some(id) = record.idempotency_key.clone() else {
            return false;
        };
        *self
            .applied
            .entry((record.author.clone(), id))
            .or_insert(record.index)
            != record.index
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
            first => self.report_violation(&format!(
                "{} was trimmed, but {first:?} is first",
                self.next
            )),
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
    let Some(end) = end.filter(|end| *end >= last) else {
        return Vec::new();
    };
    let mut from = end + 1;
    let joins = |part: &NodeLog| {
        let (first, last) = bounds(part);
        let joins = last + 1 >= from;
        from = if joins { from.min(first) } else { from };
        joins
    };
    parts.into_iter().take_while(joins).collect()
}

/// Converts a record for the history checker.
fn parse_entry(mut record: Record) -> Entry {
    // The writes of `bank`, `counter`, `quota_client`, `lease_client`, `lock_client`, `secrets` and
    // `deletes` are checked there, and so is the end of a lease.
    let is_foreign = record.changes.iter().any(|change| {
        let key = &change.item.key;
        let prefixes = ["lock-", crate::secrets::PREFIX, crate::deletes::PREFIX];
        prefixes.iter().any(|prefix| key.starts_with(prefix))
    });
    let has_lease = record
        .changes
        .iter()
        .any(|change| change.item.lease.is_some());
    if record.kind != RecordKind::Write
        || record.idempotency_key.is_some()
        || is_foreign
        || has_lease
    {
        record.changes.clear();
    }
    record.into()
}
