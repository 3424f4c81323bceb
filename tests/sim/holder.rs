//! The lease workload: one client uses leases, the other `PUT …?ttl=`. A key must exist until its
//! TTL has certainly elapsed, and must expire once the client stops renewing it.

use std::time::Duration;

use axum::http::{Method, Request};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::Instant;

use crate::client::Clients;
use crate::host::mix;

/// Maximum time until a cluster without faults removes a key that no client holds any more.
const GONE_WITHIN: Duration = Duration::from_secs(30);
/// The clocks of the nodes may be faster than that of the client.
const DRIFT: u32 = 1000;

/// A client that holds keys.
pub struct Holder {
    clients: Clients,
    random: StdRng,
    /// Otherwise, it uses `PUT …?ttl=`.
    has_leases: bool,
    rounds: u64,
}

impl Holder {
    /// Two clients.
    pub fn two(clients: &Clients) -> [Self; 2] {
        [true, false].map(|has_leases| {
            let salt = 0x6c65_6173_6500 + u64::from(!has_leases);
            let random = StdRng::seed_from_u64(mix(clients.plan.seed, salt));
            Self { clients: clients.clone(), random, has_leases, rounds: 0 }
        })
    }

    /// Holds one key after the other until the clients must stop.
    pub async fn run(mut self) {
        while *self.clients.running.borrow() {
            self.rounds += 1;
            if self.has_leases {
                self.hold().await;
            } else {
                self.set().await;
            }
        }
    }

    /// Sets a key with a TTL, and sets it again before or after it expires.
    async fn set(&mut self) {
        let ttl = Duration::from_millis(self.random.random_range(1000..4000));
        let key = format!("/v1/kv/set-{:x}", self.rounds);
        let put = format!("{key}?ttl={}ms", ttl.as_millis());
        for _ in 0..2 {
            let sure_until = Instant::now() + ttl - ttl / DRIFT;
            self.insist(Method::PUT, &put, "x".to_owned(), &[200]).await;
            let next = Instant::now() + Duration::from_millis(self.random.random_range(0..4000));
            while Instant::now() < next {
                let pause = Duration::from_millis(self.random.random_range(0..1000));
                tokio::time::sleep(pause).await;
                let found = self.ask(Method::GET, &key, String::new()).await;
                if found == Some(404) && Instant::now() < sure_until {
                    self.wrong(format!("{key} expired too early"));
                }
            }
        }
        self.see_end(&key).await;
        self.clients.net.count("keys_expired");
    }

    async fn hold(&mut self) {
        let ttl = Duration::from_millis(self.random.random_range(1000..4000));
        let lease = format!("{:x}", self.rounds);
        let key = format!("/v1/kv/held-{lease}");
        let steps = json!({"then": [
            {"op": "grant", "lease": lease, "ttl": format!("{}ms", ttl.as_millis())},
            {"op": "put", "key": format!("held-{lease}"), "value": "x", "lease": lease},
        ]});
        let mut sure_until = Instant::now() + ttl - ttl / DRIFT;
        self.insist(Method::POST, "/v1/txn", steps.to_string(), &[200]).await;
        let give_up = Instant::now() + Duration::from_millis(self.random.random_range(0..8000));
        while Instant::now() < give_up {
            let pause = Duration::from_millis(self.random.random_range(0..1000));
            tokio::time::sleep(pause).await;
            let asked = Instant::now();
            let path = format!("/v1/leases/{lease}/keepalive");
            let alive = self.ask(Method::POST, &path, String::new()).await;
            if alive == Some(200) {
                sure_until = asked + ttl - ttl / DRIFT;
                self.clients.net.count("leases_kept_alive");
            }
            let found = self.ask(Method::GET, &key, String::new()).await;
            if found == Some(404) && Instant::now() < sure_until {
                self.wrong(format!("the key of lease {lease} expired too early"));
            }
            if found == Some(404) {
                self.clients.net.count("leases_lost");
                return;
            }
        }
        if self.random.random() {
            // The lease may have expired.
            self.insist(Method::DELETE, &format!("/v1/leases/{lease}"), String::new(), &[200, 404])
                .await;
            if self.insist(Method::GET, &key, String::new(), &[200, 404]).await == 200 {
                self.wrong(format!("the key of lease {lease} has survived the revocation of its lease"));
            }
            return;
        }
        self.see_end(&key).await;
        self.clients.net.count("leases_expired");
    }

    /// Waits until a key has expired.
    async fn see_end(&mut self, key: &str) {
        // During faults, each new leader restarts the TTL.
        let mut gone_by: Option<Instant> = None;
        while self.insist(Method::GET, key, String::new(), &[200, 404]).await == 200 {
            if !*self.clients.running.borrow() {
                gone_by.get_or_insert(Instant::now() + GONE_WITHIN);
            }
            if gone_by.is_some_and(|gone_by| Instant::now() > gone_by) {
                self.wrong(format!("{key} is still there after {GONE_WITHIN:?}"));
                return;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }

    fn wrong(&self, what: String) {
        self.clients.broken.lock().unwrap().push(format!("lease client: {what}"));
    }

    /// Sends a request with an id until its outcome is known, which must be one of these.
    async fn insist(&mut self, method: Method, path: &str, body: String, answers: &[u16]) -> u16 {
        let request = self.request(method.clone(), path, body);
        let (status, _) = self.clients.insist(&mut self.random, &request).await;
        if !answers.contains(&status) {
            self.wrong(format!("{method} {path} got {status}"));
        }
        status
    }

    async fn ask(&mut self, method: Method, path: &str, body: String) -> Option<u16> {
        let node = self.random.random_range(0..self.clients.plan.nodes());
        let request = self.request(method, path, body);
        Some(self.clients.ask(node, request).await?.status)
    }

    /// Each request has an id of its own.
    fn request(&mut self, method: Method, path: &str, body: String) -> Request<Bytes> {
        let id = format!("hold-{:x}", self.random.random::<u64>());
        let more = if path.contains('?') { '&' } else { '?' };
        let request = Request::builder().method(method).uri(format!("{path}{more}timeout=900ms"));
        request.header("idempotency-key", id).body(Bytes::from(body)).unwrap()
    }
}
