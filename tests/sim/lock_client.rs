//! The lock workload: clients queue for a lock with one or two slots. While their leases are
//! certainly valid, there may be no more holders than slots. The lock is granted in the order of
//! the fencing tokens. For one slot, they also use the elections of etcd's API.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{Method, Request};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::client::ClientContext;
use crate::host::derive_seed;

const TTL: Duration = Duration::from_secs(3);
/// The clocks of the nodes may be faster than that of the client.
const DRIFT_DIVISOR: u32 = 1000;

/// A client that has or had a lock.
struct Owner {
    token: u64,
    /// When it learned that it has the lock.
    acquired_at: Instant,
    /// Its lease is certainly valid until then.
    valid_until: Instant,
}

/// A client that acquires the lock repeatedly.
pub struct LockClient {
    clients: ClientContext,
    random: StdRng,
    slots: usize,
    /// The node that gets all requests. `None`: each goes to a random one.
    node: Option<usize>,
    /// All owners so far.
    owners: Arc<Mutex<Vec<Owner>>>,
}

impl LockClient {
    /// For each lock, one client more than it has slots.
    pub fn all(clients: &ClientContext) -> Vec<Self> {
        let mut all = Vec::new();
        for slots in [1, 2] {
            let owners = Arc::new(Mutex::new(Vec::new()));
            for number in 0..=slots {
                let salt = 0x6c6f_636b_0000 + (slots << 8 | number) as u64;
                let random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, salt));
                all.push(Self {
                    clients: clients.clone(),
                    random,
                    slots,
                    node: None,
                    owners: owners.clone(),
                });
            }
        }
        all
    }

    /// Takes the lock until the clients must stop.
    pub async fn run(mut self) {
        while *self.clients.running.borrow() {
            if self.slots == 1 && self.random.random() {
                self.campaign().await;
            } else if self.slots == 1 && self.random.random_ratio(1, 4) {
                // Five calls to random nodes would hardly ever all succeed.
                self.node = Some(self.random.random_range(0..self.clients.plan.nodes()));
                self.lose_place_in_queue().await;
                self.node = None;
            } else {
                // Half of the time, the node chooses the lease.
                let lease = if self.random.random() {
                    self.grant().await
                } else {
                    None
                };
                self.acquire_and_hold(lease).await;
            }
            let pause = self.random.random_range(0..=500);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    async fn grant(&mut self) -> Option<String> {
        let body = format!("{{\"ttl\":\"{}ms\"}}", TTL.as_millis());
        let (status, body) = self.send_once(Method::POST, "/v1/leases?", body).await?;
        (status == 200).then(|| body["lease"].as_str().unwrap().to_owned())
    }

    async fn acquire_and_hold(&mut self, lease: Option<String>) {
        let lease = match lease {
            Some(lease) => format!("lease={lease}"),
            None => format!("ttl={}ms", TTL.as_millis()),
        };
        let slots = self.slots;
        let path = format!("/v1/locks/lock-{slots}?slots={slots}&{lease}&");
        let (body, sent_at) = loop {
            let sent_at = Instant::now();
            match self.send_once(Method::POST, &path, String::new()).await {
                Some((200, body)) => break (body, sent_at),
                // The lease has expired.
                Some((404, _)) => return,
                _ if !*self.clients.running.borrow() => return,
                _ => {}
            }
        };
        let token = body["token"].as_u64().unwrap();
        let lease = body["lease"].as_str().unwrap();
        let valid_until = sent_at + TTL - TTL / DRIFT_DIVISOR;
        let acquired_at = Instant::now();
        if acquired_at >= valid_until {
            return;
        }
        self.check_exclusion(Owner {
            token,
            acquired_at,
            valid_until,
        });
        self.hold(lease, token, valid_until).await;
        // If this request is lost, the lease expires.
        self.send_once(
            Method::DELETE,
            &format!("/v1/leases/{lease}?"),
            String::new(),
        )
        .await;
    }

    /// Takes the lock as a client of etcd, which keeps its lease alive by itself. Each call that
    /// gets no response in time leaves the queue, while the next one enters it at another node.
    async fn campaign(&mut self) -> Option<()> {
        let id = self
            .call_etcd("lease/grant", &json!({"TTL": TTL.as_secs()}))
            .await?["ID"]
            .take();
        let candidate = json!({"name": BASE64.encode("lock-1"), "lease": id});
        let (leader, sent_at) = loop {
            let won = self.call_etcd("election/campaign", &candidate).await;
            let sent_at = Instant::now();
            match (
                won,
                self.call_etcd("lease/keepalive", &json!({"ID": id})).await,
            ) {
                (_, Some(kept)) if kept["result"]["TTL"].is_null() => return None,
                (Some(mut won), Some(_)) => break (won["leader"].take(), sent_at),
                _ if !*self.clients.running.borrow() => return None,
                _ => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        };
        let number = |number: &Value| number.as_str().unwrap().parse::<u64>().unwrap();
        let token = number(&leader["rev"]);
        let valid_until = sent_at + TTL - TTL / DRIFT_DIVISOR;
        self.check_exclusion(Owner {
            token,
            acquired_at: Instant::now(),
            valid_until,
        });
        self.clients.net.count("etcd_elections");
        self.hold(&format!("{:x}", number(&id)), token, valid_until)
            .await;
        self.call_etcd("election/resign", &json!({"leader": leader}))
            .await;
        self.call_etcd("lease/revoke", &json!({"ID": id}))
            .await
            .map(drop)
    }

    /// Holds a lock, and deletes the key of a second call that waits for it. That call must fail.
    async fn lose_place_in_queue(&mut self) -> Option<()> {
        let grant = json!({"TTL": TTL.as_secs()});
        let name = BASE64.encode("lock-3");
        let valid_until = Instant::now() + TTL - TTL / DRIFT_DIVISOR;
        let holder = self.call_etcd("lease/grant", &grant).await?["ID"].take();
        let waiter = self.call_etcd("lease/grant", &grant).await?["ID"].take();
        self.call_etcd("lock/lock", &json!({"name": name, "lease": holder}))
            .await?;
        let key = format!("lock-3/{:x}", waiter.as_str()?.parse::<u64>().ok()?);
        let lock = json!({"name": name, "lease": waiter});
        let unlock = json!({"key": BASE64.encode(key)});
        let random = StdRng::seed_from_u64(self.random.random());
        let mut other = Self {
            clients: self.clients.clone(),
            random,
            owners: Arc::default(),
            ..*self
        };
        let delete = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            other.call_etcd("lock/unlock", &unlock).await
        };
        let (locked, _) = tokio::join!(biased; self.call_etcd("lock/lock", &lock), delete);
        if locked.is_some() && Instant::now() < valid_until {
            let message = format!("lock client: {waiter} has the lock together with {holder}");
            self.clients.violations.lock().unwrap().push(message);
        }
        Some(())
    }

    /// The response to a call of etcd's API, if the call succeeds.
    async fn call_etcd(&mut self, name: &str, message: &Value) -> Option<Value> {
        let (status, body) = self
            .send_once(Method::POST, &format!("/v3/{name}?"), message.to_string())
            .await?;
        (status == 200).then_some(body)
    }

    /// Compares a new owner with all others. Its response may have taken longer than that of an
    /// owner behind it in the queue.
    fn check_exclusion(&self, new: Owner) {
        let mut owners = self.owners.lock().unwrap();
        let token = new.token;
        owners.push(new);
        for owner in owners.iter().filter(|owner| owner.token >= token) {
            // Those before it in the queue that still had the lock when it got it, and itself.
            let before = |other: &&Owner| {
                other.token <= owner.token && other.valid_until >= owner.acquired_at
            };
            let concurrent: Vec<_> = owners
                .iter()
                .filter(before)
                .map(|other| other.token)
                .collect();
            if concurrent.len() > self.slots {
                let message =
                    format!("lock client: {token} has the lock together with {concurrent:?}");
                self.clients.violations.lock().unwrap().push(message);
            } else if concurrent.len() > 1 {
                self.clients.net.count("locks_shared");
            }
        }
        self.clients.net.count("locks_taken");
    }

    /// Works while it has the lock, and keeps the lease alive.
    async fn hold(&mut self, lease: &str, token: u64, mut valid_until: Instant) {
        let done = Instant::now() + Duration::from_millis(self.random.random_range(0..8000));
        while Instant::now() < done.min(valid_until) {
            let pause = self.random.random_range(0..800);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            let sent_at = Instant::now();
            let path = format!("/v1/leases/{lease}/keepalive?");
            match self.send_once(Method::POST, &path, String::new()).await {
                Some((200, _)) => {
                    valid_until = sent_at + TTL - TTL / DRIFT_DIVISOR;
                    self.set_valid_until(token, valid_until);
                }
                Some((404, _)) if Instant::now() < valid_until => {
                    let message = format!("lock client: {token} has lost the lock too early");
                    self.clients.violations.lock().unwrap().push(message);
                    return;
                }
                _ => {}
            }
        }
        self.set_valid_until(token, valid_until.min(Instant::now()));
    }

    fn set_valid_until(&self, token: u64, deadline: Instant) {
        let mut owners = self.owners.lock().unwrap();
        let owner = owners
            .iter_mut()
            .find(|owner| owner.token == token)
            .unwrap();
        owner.valid_until = deadline;
    }

    async fn send_once(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> Option<(u16, Value)> {
        let node = self
            .node
            .unwrap_or(self.random.random_range(0..self.clients.plan.nodes()));
        let request = Request::builder()
            .method(method)
            .uri(format!("{path}timeout=900ms"));
        let request = request.body(Bytes::from(body)).unwrap();
        let response = self.clients.send_once(node, request).await?;
        Some((
            response.status,
            serde_json::from_slice(&response.body).unwrap_or_default(),
        ))
    }
}
