//! A client that gets a token, writes with it, and keeps writing while the token is revoked. Until then,
//! the nodes must let it write its own keys. Nothing that it writes may be applied after the entry
//! that revokes the token, however late it arrives.

use std::time::Duration;

use axum::http::{Method, Request, header};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::client::Clients;
use crate::host::mix;

/// Maximum number of writes in each phase of a round.
const WRITES: u64 = 3;

/// A client that gets tokens and loses them.
pub struct Visitor {
    clients: Clients,
    random: StdRng,
    visits: u64,
    /// Number of writes so far. Each has a key and an id of its own.
    writes: u64,
}

/// A token, and the outcomes of its writes.
#[derive(Default)]
struct Visit {
    token: String,
    /// The key prefix of this round.
    prefix: String,
    /// The indexes of the acknowledged writes.
    done: Vec<u64>,
    /// The keys of the refused writes.
    refused: Vec<String>,
}

impl Visitor {
    pub fn new(clients: &Clients) -> Self {
        let random = StdRng::seed_from_u64(mix(clients.plan.seed, 0x7669_7369_7400));
        Self { clients: clients.clone(), random, visits: 0, writes: 0 }
    }

    /// Runs rounds until the clients must stop, and leaves no key.
    pub async fn run(mut self) {
        while *self.clients.running.borrow() {
            self.pause(3_000).await;
            self.visits += 1;
            let (name, prefix) =
                (format!("visitor-{}", self.visits), format!("visit-{}/", self.visits));
            if let Some(token) = self.ask_for_token(&name, &prefix).await {
                self.visit(&name, Visit { token, prefix, ..Visit::default() }).await;
            }
        }
    }

    async fn pause(&mut self, most_ms: u64) {
        tokio::time::sleep(Duration::from_millis(self.random.random_range(0..=most_ms))).await;
    }

    /// `None` if no response has returned the token. Then it is revoked, if there is one.
    async fn ask_for_token(&mut self, name: &str, prefix: &str) -> Option<String> {
        let wanted = json!({"name": name, "read": [prefix], "write": [prefix]});
        let request = Request::post("/v1/tokens?timeout=900ms");
        let request = request.body(Bytes::from(wanted.to_string())).unwrap();
        match self.ask(request).await {
            (200, told) => return Some(told["token"].as_str().unwrap().to_owned()),
            (0 | 500 | 503 | 504 | 507, _) => {}
            (status, told) => self.wrong(format!("{name} got no token: {status} {told}")),
        }
        self.insist(Method::DELETE, &format!("/v1/tokens/{name}"), String::new()).await;
        None
    }

    async fn visit(&mut self, name: &str, mut visit: Visit) {
        for _ in 0..self.random.random_range(1..=WRITES) {
            self.pause(500).await;
            if let status @ (401 | 403) = self.write(&mut visit).await {
                self.wrong(format!("{name} was refused with {status} while its token was valid"));
            }
        }
        self.write_elsewhere(&visit).await;
        let clients = self.clients.clone();
        let mut random = StdRng::seed_from_u64(self.random.random());
        let path = format!("/v1/tokens/{name}?timeout=900ms");
        let revoke = Request::delete(path).body(Bytes::new()).unwrap();
        let writes = async {
            for _ in 0..WRITES {
                self.write(&mut visit).await;
                self.pause(50).await;
            }
        };
        let ((status, revoked), ()) = tokio::join!(clients.insist(&mut random, &revoke), writes);
        for _ in 0..self.random.random_range(1..=WRITES) {
            if self.write(&mut visit).await == 200 {
                self.wrong(format!("{name} has written after its token was revoked"));
            }
            self.pause(500).await;
        }
        // The response of an earlier request may be lost: then the index is not known.
        match (status, revoked["index"].as_u64()) {
            (200, Some(ended)) => {
                self.clients.net.count("tokens_revoked");
                self.check(name, &visit, ended).await;
            }
            (404, _) => self.check(name, &visit, u64::MAX).await,
            _ => self.wrong(format!("the token of {name} was not revoked: {status} {revoked}")),
        }
        let delete = json!({"then": [{"op": "delete", "prefix": visit.prefix}]}).to_string();
        self.insist(Method::POST, "/v1/txn", delete).await;
    }

    /// Compares the keys with the responses, given the index at which the token was revoked.
    async fn check(&mut self, name: &str, visit: &Visit, ended: u64) {
        if let Some(late) = visit.done.iter().find(|index| **index > ended) {
            self.wrong(format!("{name} has written at {late}, its token was revoked at {ended}"));
        }
        let path = format!("/v1/kv?limit=1000&prefix={}", visit.prefix);
        let (_, list) = self.insist(Method::GET, &path, String::new()).await;
        for item in list["items"].as_array().into_iter().flatten() {
            let is_late = item["modify_index"].as_u64() > Some(ended);
            if is_late || visit.refused.iter().any(|key| item["key"] == **key) {
                let refused = &visit.refused;
                self.wrong(format!("{name}: {item} is there, {refused:?} was refused, {ended}"));
            }
        }
    }

    /// Writes a new key with the token. Returns the status.
    async fn write(&mut self, visit: &mut Visit) -> u16 {
        self.writes += 1;
        let key = format!("{}{}", visit.prefix, self.writes);
        let (status, told) = self.put(&key, &visit.token).await;
        match status {
            200 => visit.done.push(told["index"].as_u64().unwrap()),
            // With another outcome, an earlier leader may have done it.
            401 | 403 if told["outcome"] == "not_applied" => {
                self.clients.net.count("writes_refused");
                visit.refused.push(key);
            }
            _ => {}
        }
        status
    }

    /// Writes a key that is not for this token.
    async fn write_elsewhere(&mut self, visit: &Visit) {
        let (status, told) = self.put("visited", &visit.token).await;
        if !matches!(status, 0 | 403 | 500 | 503 | 504 | 507) {
            self.wrong(format!("a write of another key got {status} {told}"));
        }
    }

    async fn put(&mut self, key: &str, token: &str) -> (u16, Value) {
        let id = format!("visit-{:x}", self.random.random::<u64>());
        let request = Request::put(format!("/v1/kv/{key}?timeout=900ms"))
            .header(header::AUTHORIZATION, format!("Bearer {token}"))
            .header("idempotency-key", id)
            .body(Bytes::from_static(b"x"))
            .unwrap();
        self.ask(request).await
    }

    /// Sends a request to a random node. The status is 0 without a response.
    async fn ask(&mut self, request: Request<Bytes>) -> (u16, Value) {
        let node = self.random.random_range(0..self.clients.plan.nodes());
        match self.clients.ask(node, request).await {
            Some(told) => (told.status, serde_json::from_slice(&told.body).unwrap_or_default()),
            None => (0, Value::Null),
        }
    }

    /// Sends a request of the administrator until its outcome is known.
    async fn insist(&mut self, method: Method, path: &str, body: String) -> (u16, Value) {
        let more = if path.contains('?') { '&' } else { '?' };
        let request = Request::builder().method(&method).uri(format!("{path}{more}timeout=900ms"));
        // Only writes of keys have an id.
        let id = format!("host-{:x}", self.random.random::<u64>());
        let is_write = method == Method::POST;
        let request = if is_write { request.header("idempotency-key", id) } else { request };
        let request = request.body(Bytes::from(body)).unwrap();
        let (status, told) = self.clients.insist(&mut self.random, &request).await;
        if !matches!(status, 200 | 404) {
            self.wrong(format!("{method} {path} got {status} {told}"));
        }
        (status, told)
    }

    fn wrong(&self, what: String) {
        self.clients.broken.lock().unwrap().push(format!("token client: {what}"));
    }
}
