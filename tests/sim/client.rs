//! Clients that send one request at a time to the nodes, and record every outcome.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{Method, Request, header};
use bitacora_checker::{
    Action, Change, Condition, Consistency, History, Operation, Outcome, VersionedValue,
};
use bitacora_types::NodeUrl;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::etcd;
use crate::host::derive_seed;
use crate::net::{ConnectionError, EXTERNAL, Net, SimResponse};
use crate::plan::Plan;

/// Clients use new keys after this time, because short histories of a key are quick to check.
const EPOCH_US: u64 = 8_000_000;
/// How much longer a client waits than the timeout that it sends to the node.
const GRACE: Duration = Duration::from_millis(300);
/// How long a client waits for a change of a key.
const WAIT_MS: u64 = 200;

/// State shared by all clients.
#[derive(Clone)]
pub struct ClientContext {
    pub net: Net,
    pub plan: Arc<Plan>,
    pub history: Arc<Mutex<History>>,
    /// Responses that break the API's contract.
    pub violations: Arc<Mutex<Vec<String>>>,
    /// For each node, the latest time at which it may have had a damaged table.
    pub damaged_until: Arc<Mutex<BTreeMap<usize, Instant>>>,
    pub running: watch::Receiver<bool>,
    /// The last key that this client has read. If the client reads it again, it waits for a change.
    pub last_read: Option<(String, VersionedValue)>,
}

impl ClientContext {
    /// Sends a request to `node` from outside the cluster. `None`: no response came within a
    /// second.
    pub async fn send_once(&self, node: usize, request: Request<Bytes>) -> Option<SimResponse> {
        let exchange = self.net.exchange((EXTERNAL, node), request);
        tokio::time::timeout(Duration::from_secs(1), exchange)
            .await
            .ok()?
            .ok()
    }

    /// Sends a request to a random node after a random pause. `None` unless it has succeeded.
    pub async fn send_after_pause(
        &self,
        random: &mut StdRng,
        request: axum::http::request::Builder,
        body: String,
    ) -> Option<SimResponse> {
        tokio::time::sleep(Duration::from_millis(random.random_range(0..600))).await;
        let node = random.random_range(0..self.plan.nodes());
        let request = request.body(Bytes::from(body)).unwrap();
        let exchange = self.net.exchange((EXTERNAL, node), request);
        let response = tokio::time::timeout(Duration::from_secs(5), exchange).await;
        response.ok()?.ok().filter(|found| found.status == 200)
    }

    /// Retries an idempotent request at random nodes until its outcome is known. Returns the status
    /// and the body.
    pub async fn send_with_retry(
        &self,
        random: &mut StdRng,
        request: &Request<Bytes>,
    ) -> (u16, Value) {
        loop {
            let node = random.random_range(0..self.plan.nodes());
            if let Some(response) = self.send_once(node, request.clone()).await
                // No leader, no space, or a timeout.
                && !matches!(response.status, 500 | 503 | 504 | 507)
            {
                return (
                    response.status,
                    serde_json::from_slice(&response.body).unwrap_or_default(),
                );
            }
            let is_read = request.method() == Method::GET;
            self.net.count(if is_read {
                "reads_retried"
            } else {
                "writes_retried"
            });
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Writes and reads until `running` is false.
    pub async fn run(mut self, number: u64) {
        let seed = derive_seed(self.plan.seed, 0xc11e_0000 + number);
        let mut random = StdRng::seed_from_u64(seed);
        let mut sequence = 0_u64;
        let mut preferred_node = 0;
        let mut last_seen = None;
        while *self.running.borrow() {
            let think = u64::try_from(self.plan.think_time.as_micros()).unwrap();
            tokio::time::sleep(Duration::from_micros(random.random_range(0..=2 * think))).await;
            if random.random_range(0..4) == 0 {
                preferred_node = random.random_range(0..self.plan.nodes());
            }
            sequence += 1;
            let action = self.next_action(&mut random, (number, sequence), last_seen);
            let read = match &action {
                Action::Get { key, .. } => Some(key.clone()),
                Action::Change(_) => None,
            };
            let (outcome, served_by) = self.execute(number, preferred_node, action).await;
            match outcome {
                Outcome::Changed { index, .. } => last_seen = Some(index),
                Outcome::Read {
                    found: Some(found), ..
                } => self.last_read = read.zip(Some(found)),
                _ => {}
            }
            preferred_node = served_by.unwrap_or_else(|| random.random_range(0..self.plan.nodes()));
        }
    }

    fn next_action(
        &self,
        random: &mut StdRng,
        (number, sequence): (u64, u64),
        last_seen: Option<u64>,
    ) -> Action {
        let epoch = self.net.now_us() / EPOCH_US;
        let key = format!("k{epoch}-{}", random.random_range(0..self.plan.keys));
        let condition = match random.random_range(0..10) {
            0 => Condition::Absent,
            1 => Condition::Present,
            2 => last_seen.map_or(Condition::Absent, Condition::ModifiedAt),
            _ => Condition::None,
        };
        let value = format!("{number}-{sequence}");
        match random.random_range(0..20) {
            0..=8 => Action::Change(Change::Put {
                key,
                value,
                condition,
            }),
            9 => {
                let other = format!("k{epoch}-other");
                let pairs = vec![(key, value.clone()), (other, format!("{value}b"))];
                Action::Change(Change::Write { pairs })
            }
            10..=11 => Action::Change(Change::Delete { key, condition }),
            12..=17 => Action::Get {
                key,
                consistency: Consistency::Linearizable,
            },
            _ => Action::Get {
                key,
                consistency: Consistency::Stale,
            },
        }
    }

    /// Sends one request and records its outcome. Also returns the node that served the request.
    pub async fn execute(
        &self,
        client: u64,
        node: usize,
        action: Action,
    ) -> (Outcome, Option<usize>) {
        let call_ns = self.net.now_us() * 1000;
        let timeout = self.plan.request_timeout + GRACE;
        let mut target = node;
        let exchange = tokio::time::timeout(
            timeout,
            self.send_following_redirect(&mut target, client, &action),
        );
        let outcome = match exchange.await {
            Ok(Ok(response)) if client % 6 == 4 => etcd::parse_outcome(&action, &response)
                .unwrap_or_else(|| self.report_violation(&action, &response)),
            Ok(Ok(response)) => self.parse_outcome(&action, &response),
            Ok(Err(ConnectionError::Refused)) => Outcome::NotApplied,
            Ok(Err(ConnectionError::Reset)) | Err(_) => Outcome::Unknown,
        };
        if let Action::Get { key, .. } = &action
            && let Some(known) = self.last_read(key)
            && let Outcome::Read {
                found: Some(found), ..
            } = &outcome
        {
            // A node that does not wait responds sooner, and one that is not woken up responds
            // later.
            let elapsed_ms = (self.net.now_us() * 1000 - call_ns) / 1_000_000;
            match found.modify_index == known.modify_index {
                true if elapsed_ms >= WAIT_MS => self.net.count("waits_timed_out"),
                false if (WAIT_MS / 4..WAIT_MS).contains(&elapsed_ms) => {
                    self.net.count("changes_waited_for");
                }
                _ => {}
            }
        }
        let is_read = matches!(action, Action::Get { .. });
        let outcome = match outcome {
            Outcome::NotApplied if is_read => Outcome::Unknown,
            outcome => outcome,
        };
        let served = !matches!(outcome, Outcome::NotApplied | Outcome::Unknown);
        // Add 1 ns, so that calls which began in the same microsecond count as concurrent.
        let return_ns = self.net.now_us() * 1000 + 1;
        self.net.count(match (&outcome, is_read) {
            (Outcome::Changed { .. }, _) => "acknowledged",
            (Outcome::Read { .. }, _) => "read",
            (Outcome::PreconditionFailed { .. }, _) => "precondition_failed",
            (Outcome::NotApplied, _) => "not_applied",
            (Outcome::Unknown, true) => "unanswered",
            (Outcome::Unknown, false) => "unknown",
        });
        let node = Some(Plan::name(target).to_string());
        let recorded = outcome.clone();
        let operation = Operation {
            client,
            node,
            call_ns,
            return_ns,
            action,
            outcome: recorded,
        };
        self.history.lock().unwrap().operations.push(operation);
        (outcome, served.then_some(target))
    }

    /// Sends a request to a node, and follows two redirects: to the leader, and to its successor.
    /// Every second client asks the nodes to forward requests instead.
    async fn send_following_redirect(
        &self,
        target: &mut usize,
        client: u64,
        action: &Action,
    ) -> Result<SimResponse, ConnectionError> {
        for _ in 0..3 {
            let forward = client % 2 == 1;
            let request = match client % 6 {
                2..=3 => self.txn_request(action, forward),
                4 => Some(etcd::request(action, self.plan.request_timeout.as_millis())),
                _ => None,
            };
            let request = request.unwrap_or_else(|| self.request(action, forward));
            let response = self.net.exchange((EXTERNAL, *target), request).await?;
            let leader = (response.status == 307)
                .then(|| location(&response))
                .flatten();
            match leader.and_then(|url| self.find_node(&url)) {
                Some(leader) => *target = leader,
                None => return Ok(response),
            }
        }
        // Each node redirected the request, so no node has accepted it.
        Err(ConnectionError::Refused)
    }

    fn find_node(&self, location: &str) -> Option<usize> {
        let is_match = |url: &NodeUrl| location.starts_with(&format!("{url}/"));
        self.plan.urls().iter().position(is_match)
    }

    /// The same change as a transaction. `None` for a read.
    fn txn_request(&self, action: &Action, forward: bool) -> Option<Request<Bytes>> {
        let Action::Change(change) = action else {
            return None;
        };
        let (key, _) = change.effects().next()?;
        // No other key begins with this one, so a range is the same as the key.
        let then = change.effects().map(|(key, value)| match value {
            Some(value) => json!({"key": key, "value": value}),
            None => json!({"op": "delete", "prefix": key}),
        });
        let conditions = match change.condition() {
            Condition::None => json!([]),
            Condition::Absent => json!([{"prefix": key, "exists": false}]),
            Condition::Present => json!([{"prefix": key, "exists": true}]),
            Condition::ModifiedAt(index) => {
                json!([{"key": key, "modify_index": index}, {"prefix": key, "exists": true}])
            }
        };
        let otherwise = json!([{"op": "get", "key": key}]);
        let body = json!({"if": conditions, "then": then.collect::<Vec<_>>(), "else": otherwise});
        let timeout = self.plan.request_timeout.as_millis();
        let path = format!("/v1/txn?timeout={timeout}ms&forward={forward}");
        Some(Request::post(path).body(body.to_string().into()).unwrap())
    }

    fn request(&self, action: &Action, forward: bool) -> Request<Bytes> {
        let timeout = self.plan.request_timeout.as_millis();
        let timeout = format!("timeout={timeout}ms&forward={forward}");
        let conditional = |builder: axum::http::request::Builder, condition: Condition| {
            match condition.header() {
                None => builder,
                Some((name, value)) => builder.header(name, value),
            }
        };
        let (builder, body) = match action {
            Action::Change(Change::Put {
                key,
                value,
                condition,
            }) => {
                let builder = Request::put(format!("/v1/kv/{key}?{timeout}"));
                (conditional(builder, *condition), Bytes::from(value.clone()))
            }
            Action::Change(Change::Delete { key, condition }) => {
                let builder = Request::delete(format!("/v1/kv/{key}?{timeout}"));
                (conditional(builder, *condition), Bytes::new())
            }
            Action::Change(Change::Write { pairs }) => {
                let object: serde_json::Map<String, Value> = pairs
                    .iter()
                    .map(|(key, value)| (key.clone(), value.clone().into()))
                    .collect();
                let body = serde_json::to_vec(&object).unwrap();
                let builder = Request::post(format!("/write?{timeout}"));
                (
                    builder.header(header::CONTENT_TYPE, "application/json"),
                    body.into(),
                )
            }
            Action::Get { key, consistency } => {
                let level = match consistency {
                    Consistency::Linearizable => "linearizable",
                    Consistency::Stale => "stale",
                };
                let path = format!("/v1/kv/{key}?consistency={level}&{timeout}");
                let builder = match self.last_read(key) {
                    None => Request::get(path),
                    Some(known) => Request::get(format!("{path}&wait={WAIT_MS}ms"))
                        .header(header::IF_NONE_MATCH, format!("\"{}\"", known.modify_index)),
                };
                (builder, Bytes::new())
            }
        };
        builder.body(body).unwrap()
    }

    fn last_read(&self, key: &str) -> Option<&VersionedValue> {
        self.last_read
            .as_ref()
            .filter(|(read_key, _)| read_key == key)
            .map(|(_, found)| found)
    }

    fn parse_outcome(&self, action: &Action, response: &SimResponse) -> Outcome {
        if let Action::Get { key, .. } = action {
            return self.parse_get_outcome(self.last_read(key), response);
        }
        let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let status = response.status;
        let code = json["code"].as_str();
        let is_delete = matches!(action, Action::Change(Change::Delete { .. }));
        let first = &json["results"][0];
        match (status, json["outcome"].as_str()) {
            // The `else` of a transaction reads the key.
            (200, None) if json["succeeded"] == false => Outcome::PreconditionFailed {
                actual: first["item"]["modify_index"].as_u64(),
            },
            (200, None) if json["succeeded"] == true => {
                let is_one = json["results"]
                    .as_array()
                    .is_some_and(|results| results.len() == 1);
                let existed = first["created"].as_bool().map(|created| !created);
                let existed = existed.or_else(|| Some(first["deleted"].as_u64()? == 1));
                match (json["index"].as_u64(), json["term"].as_u64()) {
                    (Some(index), Some(term)) => Outcome::Changed {
                        index,
                        term,
                        existed: if is_one { existed } else { None },
                    },
                    _ => self.report_violation(action, response),
                }
            }
            (200, None) | (412, _) => {
                Outcome::from_response(action, status, |_| None, &response.body)
                    .unwrap_or_else(|| self.report_violation(action, response))
            }
            (507, Some("not_applied")) if code == Some("disk_full") => {
                self.net.count("refused_by_full_disk");
                Outcome::NotApplied
            }
            // A full state must accept deletes.
            (507, Some("not_applied")) if !is_delete => {
                self.net.count("refused_by_full_state");
                Outcome::NotApplied
            }
            (307 | 408 | 421 | 429 | 503, Some("not_applied") | None) => Outcome::NotApplied,
            (504 | 503 | 500, Some("unknown")) => Outcome::Unknown,
            _ => self.report_violation(action, response),
        }
    }

    /// `known` is what the client had read before, if it waited for a change.
    fn parse_get_outcome(&self, known: Option<&VersionedValue>, response: &SimResponse) -> Outcome {
        let number = |name: &str| {
            response
                .headers
                .get(name)?
                .to_str()
                .ok()?
                .trim_matches('"')
                .parse()
                .ok()
        };
        let json = || serde_json::from_slice::<Value>(&response.body).unwrap_or_default();
        let known_index = known.map(|known| known.modify_index);
        match response.status {
            200 => match (number("bitacora-index"), number("etag")) {
                (Some(index), Some(modify_index)) if known_index != Some(modify_index) => {
                    let value = String::from_utf8_lossy(&response.body).into_owned();
                    Outcome::Read {
                        index,
                        found: Some(VersionedValue {
                            value,
                            modify_index,
                        }),
                    }
                }
                _ => self.report_violation(&"get", response),
            },
            304 => match (number("bitacora-index"), known) {
                (Some(index), Some(known)) if number("etag") == known_index => Outcome::Read {
                    index,
                    found: Some(known.clone()),
                },
                _ => self.report_violation(&"get", response),
            },
            404 if json()["code"] == "key_not_found" => match number("bitacora-index") {
                Some(index) => Outcome::Read { index, found: None },
                // The node has not applied any entry yet.
                None => Outcome::Read {
                    index: 0,
                    found: None,
                },
            },
            // 500: the node's disk has failed, and the node is about to exit.
            307 | 408 | 421 | 429 | 500 | 503 | 504 => Outcome::Unknown,
            _ => self.report_violation(&"get", response),
        }
    }

    fn report_violation(&self, request: &dyn std::fmt::Debug, response: &SimResponse) -> Outcome {
        let body = String::from_utf8_lossy(&response.body);
        let text = format!("{request:?} got status {}: {body}", response.status);
        self.violations.lock().unwrap().push(text);
        Outcome::Unknown
    }
}

fn location(response: &SimResponse) -> Option<String> {
    // The simulated network has no TLS. A node with a secret names an `https` URL.
    Some(
        response
            .headers
            .get(header::LOCATION)?
            .to_str()
            .ok()?
            .replacen("https:", "http:", 1),
    )
}
