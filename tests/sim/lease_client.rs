//! The lease workload: one client uses leases, the other `PUT …?ttl=`. A key must exist until its
//! TTL has certainly elapsed, and must expire once the client stops renewing it.

use std::time::Duration;

use axum::http::{Method, Request};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::Instant;

use crate::client::ClientContext;
use crate::etcd;
use crate::host::derive_seed;

/// Maximum time until a cluster without faults removes a key that no client holds any more.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The clocks of the nodes may be faster than that of the client.
const DRIFT_DIVISOR: u32 = 1000;

/// A client that holds keys.
pub struct LeaseClient {
    clients: ClientContext,
    random: StdRng,
    /// Otherwise, it uses `PUT …?ttl=`.
    uses_leases: bool,
    rounds: u64,
}

impl LeaseClient {
    /// Two clients.
    pub fn pair(clients: &ClientContext) -> [Self; 2] {
        [true, false].map(|uses_leases| {
            let salt = 0x6c65_6173_6500 + u64::from(!uses_leases);
            let random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, salt));
            Self {
                clients: clients.clone(),
                random,
                uses_leases,
                rounds: 0,
            }
        })
    }

    /// Holds one key after the other until the clients must stop.
    pub async fn run(mut self) {
        while *self.clients.running.borrow() {
            self.rounds += 1;
            if self.uses_leases {
                self.run_lease_round().await;
            } else {
                self.run_ttl_round().await;
            }
        }
    }

    /// Sets a key with a TTL, and sets it again before or after it expires.
    async fn run_ttl_round(&mut self) {
        let ttl = Duration::from_millis(self.random.random_range(1000..4000));
        let key = format!("/v1/kv/set-{:x}", self.rounds);
        let put = format!("{key}?ttl={}ms", ttl.as_millis());
        let mut valid_until = Instant::now();
        for _ in 0..2 {
            valid_until = Instant::now() + ttl - ttl / DRIFT_DIVISOR;
            self.send_with_retry(Method::PUT, &put, "x".to_owned(), &[200])
                .await;
            let next = Instant::now() + Duration::from_millis(self.random.random_range(0..4000));
            while Instant::now() < next {
                let pause = Duration::from_millis(self.random.random_range(0..1000));
                tokio::time::sleep(pause).await;
                let found = self.send_once(Method::GET, &key, String::new()).await;
                if found == Some(404) && Instant::now() < valid_until {
                    self.report_violation(format!("{key} expired too early"));
                }
            }
        }
        self.wait_for_expiry(&key, valid_until).await;
        self.clients.net.count("keys_expired");
    }

    async fn run_lease_round(&mut self) {
        let ttl = Duration::from_millis(self.random.random_range(1000..4000));
        let lease = format!("{:x}", self.rounds);
        let key = format!("/v1/kv/held-{lease}");
        let txn = json!({"then": [
            {"op": "grant", "lease": lease, "ttl": format!("{}ms", ttl.as_millis())},
            {"op": "put", "key": format!("held-{lease}"), "value": "x", "lease": lease},
        ]});
        let mut valid_until = Instant::now() + ttl - ttl / DRIFT_DIVISOR;
        self.send_with_retry(Method::POST, "/v1/txn", txn.to_string(), &[200])
            .await;
        let release_at = Instant::now() + Duration::from_millis(self.random.random_range(0..8000));
        while Instant::now() < release_at {
            let pause = Duration::from_millis(self.random.random_range(0..1000));
            tokio::time::sleep(pause).await;
            let sent_at = Instant::now();
            if self.keep_alive().await {
                valid_until = sent_at + ttl - ttl / DRIFT_DIVISOR;
                self.clients.net.count("leases_kept_alive");
            }
            let found = self.send_once(Method::GET, &key, String::new()).await;
            if found == Some(404) && Instant::now() < valid_until {
                self.report_violation(format!("the key of lease {lease} expired too early"));
            }
            if found == Some(404) {
                self.clients.net.count("leases_lost");
                return;
            }
        }
        if self.random.random() {
            // The lease may have expired.
            self.send_with_retry(
                Method::DELETE,
                &format!("/v1/leases/{lease}"),
                String::new(),
                &[200, 404],
            )
            .await;
            if self
                .send_with_retry(Method::GET, &key, String::new(), &[200, 404])
                .await
                == 200
            {
                self.report_violation(format!(
                    "the key of lease {lease} has survived the revocation of its lease"
                ));
            }
            return;
        }
        self.wait_for_expiry(&key, valid_until).await;
        self.clients.net.count("leases_expired");
    }

    /// Renews the lease of this round. Returns whether that was acknowledged.
    async fn keep_alive(&mut self) -> bool {
        if self.random.random() {
            let path = format!("/v1/leases/{:x}/keepalive", self.rounds);
            return self.send_once(Method::POST, &path, String::new()).await == Some(200);
        }
        // The node serves them as one batch. The other lease has ended.
        let id = i64::try_from(self.rounds).unwrap();
        let node = self.random.random_range(0..self.clients.plan.nodes());
        let response = self
            .clients
            .send_once(node, etcd::keep_alive_request(&[id - 1, id]))
            .await;
        let is_renewed = response
            .is_some_and(|response| response.status == 200 && etcd::is_renewed(&response.body, id));
        self.clients
            .net
            .count_many("leases_kept_alive_in_streams", is_renewed.into());
        is_renewed
    }

    /// Waits until a key has expired, which must not be before `valid_until`.
    async fn wait_for_expiry(&mut self, key: &str, valid_until: Instant) {
        // During faults, a new leader may restart the TTL.
        let mut deadline: Option<Instant> = None;
        while self
            .send_with_retry(Method::GET, key, String::new(), &[200, 404])
            .await
            == 200
        {
            if !*self.clients.running.borrow() {
                deadline.get_or_insert(Instant::now() + EXPIRY_TIMEOUT);
            }
            if deadline.is_some_and(|deadline| Instant::now() > deadline) {
                self.report_violation(format!("{key} is still there after {EXPIRY_TIMEOUT:?}"));
                return;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        if Instant::now() < valid_until {
            self.report_violation(format!("{key} expired too early"));
        }
    }

    fn report_violation(&self, message: String) {
        self.clients
            .violations
            .lock()
            .unwrap()
            .push(format!("lease client: {message}"));
    }

    /// Sends a request with an id until its outcome is known, which must be one of these.
    async fn send_with_retry(
        &mut self,
        method: Method,
        path: &str,
        body: String,
        expected: &[u16],
    ) -> u16 {
        let request = self.request(method.clone(), path, body);
        let (status, _) = self
            .clients
            .send_with_retry(&mut self.random, &request)
            .await;
        if !expected.contains(&status) {
            self.report_violation(format!("{method} {path} got {status}"));
        }
        status
    }

    async fn send_once(&mut self, method: Method, path: &str, body: String) -> Option<u16> {
        let node = self.random.random_range(0..self.clients.plan.nodes());
        let request = self.request(method, path, body);
        Some(self.clients.send_once(node, request).await?.status)
    }

    /// Each request has an id of its own.
    fn request(&mut self, method: Method, path: &str, body: String) -> Request<Bytes> {
        let id = format!("hold-{:x}", self.random.random::<u64>());
        let separator = if path.contains('?') { '&' } else { '?' };
        let request = Request::builder()
            .method(method)
            .uri(format!("{path}{separator}timeout=900ms"));
        request
            .header("idempotency-key", id)
            .body(Bytes::from(body))
            .unwrap()
    }
}
