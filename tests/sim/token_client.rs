//! A client that gets a token, writes with it, and keeps writing while the token is revoked. Until
//! then, the nodes must let it write its own keys. Nothing that it writes may be applied after the
//! entry that revokes the token, however late it arrives. A rotation changes neither.

use std::time::Duration;

use axum::http::{Method, Request, header};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::client::ClientContext;
use crate::host::derive_seed;

/// Maximum number of writes in each phase of a round.
const WRITES: u64 = 3;

/// A client that gets tokens and loses them.
pub struct TokenClient {
    clients: ClientContext,
    random: StdRng,
    rounds: u64,
    /// Number of writes so far. Each has a key and an id of its own.
    writes: u64,
}

/// A token, and the outcomes of its writes.
#[derive(Default)]
struct TokenRound {
    token: String,
    /// The key prefix of this round.
    prefix: String,
    /// The indexes of the acknowledged writes.
    acknowledged: Vec<u64>,
    /// The keys of the refused writes.
    refused: Vec<String>,
}

impl TokenClient {
    pub fn new(clients: &ClientContext) -> Self {
        let random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, 0x7669_7369_7400));
        Self {
            clients: clients.clone(),
            random,
            rounds: 0,
            writes: 0,
        }
    }

    /// Runs rounds until the clients must stop, and leaves no key.
    pub async fn run(mut self) {
        while *self.clients.running.borrow() {
            self.pause(3_000).await;
            self.rounds += 1;
            let name = format!("visitor-{}", self.rounds);
            let prefix = format!("visit-{}/", self.rounds);
            if let Some(token) = self.create_token(&name, &prefix).await {
                self.run_round(
                    &name,
                    TokenRound {
                        token,
                        prefix,
                        ..TokenRound::default()
                    },
                )
                .await;
            }
        }
    }

    async fn pause(&mut self, max_ms: u64) {
        tokio::time::sleep(Duration::from_millis(self.random.random_range(0..=max_ms))).await;
    }

    /// `None` if no response has returned the token. Then it is revoked, if there is one.
    async fn create_token(&mut self, name: &str, prefix: &str) -> Option<String> {
        let spec = json!({"name": name, "read": [prefix], "write": [prefix]});
        let request = Request::post("/v1/tokens?timeout=900ms");
        let request = request.body(Bytes::from(spec.to_string())).unwrap();
        match self.send_once(request).await {
            (200, reply) => return Some(reply["token"].as_str().unwrap().to_owned()),
            (0 | 500 | 503 | 504 | 507, _) => {}
            (status, reply) => {
                self.report_violation(format!("{name} got no token: {status} {reply}"))
            }
        }
        self.send_with_retry(Method::DELETE, &format!("/v1/tokens/{name}"), String::new())
            .await;
        None
    }

    async fn run_round(&mut self, name: &str, mut round: TokenRound) {
        if self.random.random_bool(0.75) {
            self.rotate(name, &mut round).await;
        }
        for _ in 0..self.random.random_range(1..=WRITES) {
            self.pause(500).await;
            if let status @ (401 | 403) = self.write(&mut round).await {
                self.report_violation(format!(
                    "{name} was refused with {status} while its token was valid"
                ));
            }
        }
        self.write_outside_prefix(&round).await;
        self.use_foreign_names(&round).await;
        let clients = self.clients.clone();
        let mut random = StdRng::seed_from_u64(self.random.random());
        let path = format!("/v1/tokens/{name}?timeout=900ms");
        let revoke = Request::delete(path).body(Bytes::new()).unwrap();
        let writes = async {
            for _ in 0..WRITES {
                self.write(&mut round).await;
                self.pause(50).await;
            }
        };
        let ((status, revoked), ()) =
            tokio::join!(clients.send_with_retry(&mut random, &revoke), writes);
        for _ in 0..self.random.random_range(1..=WRITES) {
            if self.write(&mut round).await == 200 {
                self.report_violation(format!("{name} has written after its token was revoked"));
            }
            self.pause(500).await;
        }
        // The response of an earlier request may be lost: then the index is not known.
        match (status, revoked["index"].as_u64()) {
            (200, Some(revoked_at)) => {
                self.clients.net.count("tokens_revoked");
                self.check(name, &round, revoked_at).await;
            }
            (404, _) => self.check(name, &round, u64::MAX).await,
            _ => self.report_violation(format!(
                "the token of {name} was not revoked: {status} {revoked}"
            )),
        }
        let delete = json!({"then": [{"op": "delete", "prefix": round.prefix}]}).to_string();
        self.send_with_retry(Method::POST, "/v1/txn", delete).await;
    }

    /// Continues with the old token or the new one.
    async fn rotate(&mut self, name: &str, round: &mut TokenRound) {
        let request = Request::post(format!("/v1/tokens/{name}/rotate?timeout=900ms"));
        let (200, reply) = self.send_once(request.body(Bytes::new()).unwrap()).await else {
            return;
        };
        self.clients.net.count("tokens_rotated");
        if self.random.random_bool(0.25) {
            round.token = reply["token"].as_str().unwrap().to_owned();
        }
    }

    /// Compares the keys with the responses, given the index at which the token was revoked.
    async fn check(&mut self, name: &str, round: &TokenRound, revoked_at: u64) {
        if let Some(late) = round.acknowledged.iter().find(|index| **index > revoked_at) {
            self.report_violation(format!(
                "{name} has written at {late}, its token was revoked at {revoked_at}"
            ));
        }
        let path = format!("/v1/kv?limit=1000&prefix={}", round.prefix);
        let (_, list) = self
            .send_with_retry(Method::GET, &path, String::new())
            .await;
        for item in list["items"].as_array().into_iter().flatten() {
            let is_late = item["modify_index"].as_u64() > Some(revoked_at);
            if is_late || round.refused.iter().any(|key| item["key"] == **key) {
                let refused = &round.refused;
                self.report_violation(format!(
                    "{name}: {item} is there, {refused:?} was refused, {revoked_at}"
                ));
            }
        }
    }

    /// Writes a new key with the token. Returns the status.
    async fn write(&mut self, round: &mut TokenRound) -> u16 {
        self.writes += 1;
        let key = format!("{}{}", round.prefix, self.writes);
        let (status, reply) = self.put(&format!("{key}?"), &round.token).await;
        match status {
            200 => round.acknowledged.push(reply["index"].as_u64().unwrap()),
            // With another outcome, an earlier leader may have done it.
            401 | 403 if reply["outcome"] == "not_applied" => {
                self.clients.net.count("writes_refused");
                round.refused.push(key);
            }
            _ => {}
        }
        status
    }

    /// Writes a key that is not for this token.
    async fn write_outside_prefix(&mut self, round: &TokenRound) {
        let (status, reply) = self.put("visited?", &round.token).await;
        if !matches!(status, 0 | 403 | 500 | 503 | 504 | 507) {
            self.report_violation(format!("a write of another key got {status} {reply}"));
        }
    }

    /// Uses a lease and a write id of the administrator.
    async fn use_foreign_names(&mut self, round: &TokenRound) {
        let id = format!("host-{:x}", self.random.random::<u64>());
        let grant = Request::post("/v1/leases?timeout=900ms").header("idempotency-key", &id);
        let grant = grant.body(Bytes::from_static(br#"{"ttl":"20s"}"#)).unwrap();
        let (200, granted) = self.send_once(grant).await else {
            return;
        };
        let key = format!("{}own", round.prefix);
        let lease = granted["lease"].as_str().unwrap();
        if let (200, reply) = self
            .put(&format!("{key}?lease={lease}&"), &round.token)
            .await
        {
            self.report_violation(format!("a key was attached to a foreign lease: {reply}"));
        }
        if let (422, reply) = self.put_with_id(&format!("{key}?"), &round.token, id).await {
            self.report_violation(format!("a foreign write id has blocked a write: {reply}"));
        }
    }

    /// `target` is a key, and the beginning of a query.
    async fn put(&mut self, target: &str, token: &str) -> (u16, Value) {
        let id = format!("visit-{:x}", self.random.random::<u64>());
        self.put_with_id(target, token, id).await
    }

    async fn put_with_id(&mut self, target: &str, token: &str, id: String) -> (u16, Value) {
        let request = Request::put(format!("/v1/kv/{target}timeout=900ms"))
            .header(header::AUTHORIZATION, format!("Bearer {token}"))
            .header("idempotency-key", id)
            .body(Bytes::from_static(b"x"))
            .unwrap();
        self.send_once(request).await
    }

    /// Sends a request to a random node. The status is 0 without a response.
    async fn send_once(&mut self, request: Request<Bytes>) -> (u16, Value) {
        let node = self.random.random_range(0..self.clients.plan.nodes());
        match self.clients.send_once(node, request).await {
            Some(reply) => (
                reply.status,
                serde_json::from_slice(&reply.body).unwrap_or_default(),
            ),
            None => (0, Value::Null),
        }
    }

    /// Sends a request of the administrator until its outcome is known.
    async fn send_with_retry(&mut self, method: Method, path: &str, body: String) -> (u16, Value) {
        let separator = if path.contains('?') { '&' } else { '?' };
        let request = Request::builder()
            .method(&method)
            .uri(format!("{path}{separator}timeout=900ms"));
        // Only writes of keys have an id.
        let id = format!("host-{:x}", self.random.random::<u64>());
        let is_write = method == Method::POST;
        let request = if is_write {
            request.header("idempotency-key", id)
        } else {
            request
        };
        let request = request.body(Bytes::from(body)).unwrap();
        let (status, reply) = self
            .clients
            .send_with_retry(&mut self.random, &request)
            .await;
        if !matches!(status, 200 | 404) {
            self.report_violation(format!("{method} {path} got {status} {reply}"));
        }
        (status, reply)
    }

    fn report_violation(&self, message: String) {
        self.clients
            .violations
            .lock()
            .unwrap()
            .push(format!("token client: {message}"));
    }
}
