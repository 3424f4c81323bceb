//! Clients that watch all keys, each time at a random node, and keep a copy of them. The former
//! value of every change must be the one in the copy, so a gap or a duplicate is found at once. Now
//! and then they read the past again: an old state, and the changes of a key. It must be what they
//! saw then. They also watch through etcd's API, and compact and discard the history. And they check
//! the age in bookmarks.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tokio::time::Instant;

use crate::client::ClientContext;
use crate::host::derive_seed;
use crate::net::{EXTERNAL, SimResponse, WATCH_DURATION};
use crate::{etcd, secrets};

/// How long a watcher waits for the end of a watch.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of watches at the end.
const FINAL_WATCHES_MAX: usize = 1_000;
/// How many lines with changes a watcher remembers.
const LINES_MAX: usize = 1_000;

/// All keys, each with its value and its numbers, as the API gives them.
pub type Keys = BTreeMap<String, Value>;

/// A client that watches all keys.
pub struct Watcher {
    clients: ClientContext,
    random: StdRng,
    /// The next index, and the keys before it. `None` before the first watch, and after changes
    /// were compacted before this client saw them.
    mirror: Option<(u64, Keys)>,
    /// An older copy, and the index that it belongs to.
    old_mirror: Option<(u64, Keys)>,
    /// The newest lines with changes. No change between them is missing.
    lines: VecDeque<Value>,
    /// For each time at which a watch has ended, the index up to which entries were committed.
    committed_at_us: BTreeMap<u64, u64>,
}

impl Watcher {
    pub fn new(clients: &ClientContext) -> Self {
        let random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, 0x0077_6174_6368));
        Self {
            clients: clients.clone(),
            random,
            mirror: None,
            old_mirror: None,
            lines: VecDeque::new(),
            committed_at_us: BTreeMap::new(),
        }
    }

    /// Watches until the clients must stop.
    pub async fn run(mut self) -> Self {
        while *self.clients.running.borrow() {
            let pause = self.random.random_range(10..=3_000);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            let node = self.random.random_range(0..self.clients.plan.nodes());
            self.watch(node).await;
            self.check_bookmark_ages().await;
            let node = self.random.random_range(0..self.clients.plan.nodes());
            match self.random.random_range(0..40) {
                0..10 => self.check_past_read(node).await,
                10..20 => self.check_key_history(node).await,
                20 => self.compact(node).await,
                // Only in some runs, because the log of the others is replayed from its start.
                21..40 if self.clients.plan.seed.is_multiple_of(4) => self.discard(node).await,
                _ => {}
            }
        }
        self
    }

    /// Watches until the copy has the entry `last`, and returns the copy.
    pub async fn read_to(mut self, last: u64, members: &[usize]) -> Keys {
        for attempt in 0..FINAL_WATCHES_MAX {
            match &self.mirror {
                Some((next, keys)) if *next > last => return keys.clone(),
                _ if members.is_empty() => break,
                _ => self.watch(members[attempt % members.len()]).await,
            }
        }
        let next = self.mirror.as_ref().map(|(next, _)| next);
        self.report_violation(&format!(
            "it never got past {next:?}, the log ends at {last}"
        ));
        Keys::new()
    }

    /// Watches at the node that has started last. It can know its age only from what it has heard
    /// since then, so it must have all entries that were committed that long before its start.
    async fn check_bookmark_ages(&mut self) {
        let net = self.clients.net.clone();
        if let Some((next @ 1.., _)) = self.mirror {
            self.committed_at_us.insert(net.now_us(), next - 1);
        }
        let nodes = 0..self.clients.plan.nodes();
        let node = nodes
            .max_by_key(|node| net.listening_since_us(*node))
            .unwrap();
        let started_us = net.listening_since_us(node);
        let Some(response) = self.get(node, "/v1/watch?key=unused").await else {
            return;
        };
        for line in response.body.split(|byte| *byte == b'\n') {
            let line: Value = serde_json::from_slice(line).unwrap_or_default();
            let (Some(index), Some(age_ms)) =
                (line["index"].as_u64(), line["staleness_ms"].as_u64())
            else {
                continue;
            };
            net.count("bookmark_ages");
            // Twice the age, because the clock of a node may be slow.
            let fresh_us = started_us.saturating_sub(2 * 1000 * age_ms);
            if let Some((_, committed)) = self.committed_at_us.range(..fresh_us).next_back()
                && index < *committed
            {
                self.report_violation(&format!(
                    "a bookmark is older than it says: {line} of node {node} lacks {committed}"
                ));
            }
        }
    }

    async fn watch_via_etcd(&mut self, node: usize, next: u64) {
        let started = Instant::now();
        let Some(response) = self.send_once(node, etcd::watch_request(next)).await else {
            return;
        };
        // A refusal has no message.
        let is_served = !response.body.is_empty();
        self.clients
            .net
            .count_many("etcd_watches", is_served.into());
        let has_damage = self
            .clients
            .damaged_until
            .lock()
            .unwrap()
            .get(&node)
            .is_some_and(|until| *until >= started);
        // The lines lack the times of the changes.
        self.lines.clear();
        self.process_events(&SimResponse {
            body: etcd::to_watch_lines(&response.body, |index| index == next || has_damage),
            ..response
        });
        self.lines.clear();
    }

    /// Compacts up to the older copy. Afterwards no node may serve it through etcd's API.
    async fn compact(&mut self, node: usize) {
        // In etcd's API, revision 0 means the newest.
        let Some((index @ 1.., _)) = self.old_mirror.take() else {
            return;
        };
        let Some(response) = self.send_once(node, etcd::compact_request(index + 1)).await else {
            return;
        };
        if response.status != 200 {
            return;
        }
        let applied = response.headers.get("bitacora-index");
        let Some(applied) = applied.map(|index| index.to_str().unwrap()) else {
            return;
        };
        let node = self.random.random_range(0..self.clients.plan.nodes());
        let Some(read) = self.send_once(node, etcd::past_read_request(index)).await else {
            return;
        };
        if String::from_utf8_lossy(&read.body).contains("has been compacted") {
            self.clients.net.count("compactions");
        }
        if read.status == 200 {
            self.report_violation(&format!(
                "node {node} still serves {index}, compacted at {applied}"
            ));
        }
    }

    /// Discards the records up to the oldest known change. Afterwards no node may show it.
    async fn discard(&mut self, node: usize) {
        let Some(line) = self.lines.front() else {
            return;
        };
        let index = line["index"].as_u64().unwrap();
        let key = key(&line["changes"][0]);
        let request = Request::delete(format!("/v1/log?until={index}")).body(Bytes::new());
        let response = self.send_once(node, request.unwrap()).await;
        let Some(response) = response.filter(|response| response.status == 200) else {
            return;
        };
        // A read at an index needs no barrier.
        let applied = response.headers["bitacora-index"].to_str().unwrap();
        self.clients.net.count("discards");
        let history = format!("/v1/history/{key}?before={}", index + 1);
        for target in [
            history,
            format!("/v1/kv/{key}?at={}&min_index={applied}", index - 1),
        ] {
            let node = self.random.random_range(0..self.clients.plan.nodes());
            let Some(response) = self.get(node, &target).await else {
                continue;
            };
            let is_empty = response.body.starts_with(br#"{"changes":[]"#);
            if matches!(response.status, 200 | 404) && !is_empty {
                self.report_violation(&format!("node {node} serves {target}, which is discarded"));
            }
        }
    }

    async fn get(&self, node: usize, target: &str) -> Option<SimResponse> {
        self.send_once(node, Request::get(target).body(Bytes::new()).unwrap())
            .await
    }

    async fn send_once(&self, node: usize, request: Request<Bytes>) -> Option<SimResponse> {
        let exchange = self.clients.net.exchange((EXTERNAL, node), request);
        tokio::time::timeout(RESPONSE_TIMEOUT + WATCH_DURATION, exchange)
            .await
            .ok()?
            .ok()
    }

    async fn watch(&mut self, node: usize) {
        if let Some((next, _)) = self.mirror
            && self.random.random_range(0..4) == 0
        {
            return self.watch_via_etcd(node, next).await;
        }
        let from = match &self.mirror {
            Some((next, _)) => format!("from={next}"),
            None => "state=true".to_owned(),
        };
        let Some(response) = self.get(node, &format!("/v1/watch?prev=true&{from}")).await else {
            return;
        };
        match response.status {
            200 => self.process_events(&response),
            410 => self.reset_after_compaction(),
            // The node starts or stops, or its disk has failed.
            500 | 503 => {}
            status => self.report_violation(&format!("unexpected status {status}")),
        }
    }

    fn reset_after_compaction(&mut self) {
        self.clients.net.count("watches_compacted");
        self.mirror = None;
        self.lines.clear();
    }

    fn process_events(&mut self, response: &SimResponse) {
        // The state is complete when the first line with an index follows it.
        let mut state = Keys::new();
        for line in response
            .body
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
        {
            // The connection may have ended within a line.
            let Ok(line) = serde_json::from_slice::<Value>(line) else {
                return;
            };
            if let Some(items) = line["state"].as_array() {
                state.extend(
                    items
                        .iter()
                        .map(|item| (key(item), without_type(item.clone()))),
                );
            } else if let Some(index) = line["index"].as_u64() {
                let (next, keys) = self
                    .mirror
                    .get_or_insert_with(|| (0, std::mem::take(&mut state)));
                let mismatch = match line["changes"].as_array() {
                    Some(changes) if index >= *next => change(keys, changes, index),
                    None if index + 1 >= *next => None,
                    _ => Some("it is too old".to_owned()),
                };
                let expected = std::mem::replace(next, index + 1);
                if let Some(mismatch) = mismatch {
                    self.report_violation(&format!("from {expected} came {line}: {mismatch}"));
                    return;
                }
                self.clients.net.count("watch_lines");
                if line["changes"].is_array() {
                    self.lines.push_back(line);
                }
                if self.lines.len() > LINES_MAX {
                    self.lines.pop_front();
                }
            } else if line["error"] == "compacted" {
                self.reset_after_compaction();
            }
        }
    }

    /// Reads the keys at an old index, then remembers the newest copy for the next time.
    async fn check_past_read(&mut self, node: usize) {
        if let Some((index, keys)) = &self.old_mirror
            && let Some(response) = self
                .get(node, &format!("/v1/kv?limit=1000&at={index}"))
                .await
            && response.status == 200
        {
            let list: Value = serde_json::from_slice(&response.body).unwrap();
            let items = list["items"].as_array().unwrap();
            let then: Keys = items
                .iter()
                .map(|item| (key(item), without_type(item.clone())))
                .collect();
            if then != *keys {
                self.report_violation(&format!("at {index} it saw {keys:?}, and now {then:?}"));
            }
            self.clients.net.count("past_reads");
        }
        let newest = self.mirror.as_ref().filter(|(next, _)| *next > 0);
        self.old_mirror = newest.map(|(next, keys)| (next - 1, keys.clone()));
    }

    /// Reads one of the changes again, and all changes of its key.
    async fn check_key_history(&mut self, node: usize) {
        let (Some(first), Some(last)) = (self.lines.front(), self.lines.back()) else {
            return;
        };
        let first = first["index"].as_u64();
        let last = last["index"].as_u64();
        let line = &self.lines[self.random.random_range(0..self.lines.len())];
        let index = &line["index"];
        let change = &line["changes"][0];
        let key = key(change);
        let at = format!("/v1/kv/{key}?at={index}");
        let Some(SimResponse { status, body, .. }) = self.get(node, &at).await else {
            return;
        };
        let value = if status == 200 {
            Some(String::from_utf8_lossy(&body))
        } else {
            None
        };
        if matches!(status, 200 | 404) && value.as_deref() != change["value"].as_str() {
            self.report_violation(&format!(
                "at {index} {key} had {value:?}, but the watch said {change}"
            ));
        }
        // Every node gives the same response up to the index that it has applied.
        let query = format!("limit=1000&consistency=stale&min_index={}", last.unwrap());
        let response = self.get(node, &format!("/v1/history/{key}?{query}")).await;
        let Some(response) = response.filter(|response| response.status == 200) else {
            return;
        };
        let reported: Value = serde_json::from_slice(&response.body).unwrap();
        // Older changes are compacted, or on the next page.
        let first = first
            .max(reported["complete_from"].as_u64())
            .max(reported["next_before"].as_u64());
        let is_known = |change: &&Value| (first..=last).contains(&change["index"].as_u64());
        let reported: Vec<_> = reported["changes"]
            .as_array()
            .unwrap()
            .iter()
            .filter(is_known)
            .collect();
        let mut seen = Vec::new();
        for line in self.lines.iter().rev().filter(is_known) {
            let changes = line["changes"].as_array().unwrap().iter();
            for change in changes.filter(|change| change["key"] == key) {
                let mut change = change.clone();
                change["index"] = line["index"].clone();
                change["time_ms"] = line["time_ms"].clone();
                change["author"] = line["author"].clone();
                seen.push(change);
            }
        }
        // `history_model` checks the keys that are erased.
        if !reported.iter().copied().eq(&seen) && !key.starts_with(secrets::PREFIX) {
            self.report_violation(&format!(
                "the changes of {key} were {seen:?}, and now {reported:?}"
            ));
        }
        self.clients.net.count("histories_read");
    }

    fn report_violation(&self, message: &str) {
        self.clients
            .violations
            .lock()
            .unwrap()
            .push(format!("watcher: {message}"));
    }
}

fn key(item: &Value) -> String {
    item["key"].as_str().unwrap().to_owned()
}

/// etcd's API shows no content type, so the mirror has none. `documents` checks the types.
fn without_type(mut item: Value) -> Value {
    if let Some(fields) = item.as_object_mut() {
        fields.remove("content_type");
    }
    item
}

/// An item as a node shows it that cannot read its value.
fn as_damaged(mut item: Value) -> Value {
    let fields = item.as_object_mut().unwrap();
    for name in ["value", "value_base64"] {
        fields.remove(name);
    }
    fields.insert("damaged".to_owned(), true.into());
    item
}

/// Applies the changes of one entry. Returns the first mismatch.
fn change(keys: &mut Keys, changes: &[Value], index: u64) -> Option<String> {
    for change in changes {
        let mut item = change.as_object().unwrap().clone();
        let op = item.remove("op").unwrap();
        let prev = item.remove("prev").map(without_type);
        // It describes the change, and not the key.
        item.remove("ttl_ms");
        let key = key(change);
        let before = if op == "put" {
            if item["modify_index"] != index {
                return Some("a change has another index".to_owned());
            }
            keys.insert(key, without_type(item.into()))
        } else {
            keys.remove(&key)
        };
        let before = match &prev {
            Some(prev) if prev["damaged"] == true => before.map(as_damaged),
            Some(prev) if prev["erased"] == true => continue,
            _ => before,
        };
        if prev != before && prev != Some(etcd::MAYBE_OMITTED.into()) {
            return Some(format!("before it was {before:?}"));
        }
    }
    None
}
