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

use crate::client::Clients;
use crate::host::mix;

const TTL: Duration = Duration::from_secs(3);
/// The clocks of the nodes may be faster than that of the client.
const DRIFT: u32 = 1000;

/// A client that has or had a lock.
struct Owner {
    token: u64,
    /// When it learned that it has the lock.
    since: Instant,
    /// Its lease is certainly valid until then.
    sure_until: Instant,
}

/// A client that acquires the lock repeatedly.
pub struct Locker {
    clients: Clients,
    random: StdRng,
    slots: usize,
    /// All owners so far.
    owners: Arc<Mutex<Vec<Owner>>>,
}

impl Locker {
    /// For each lock, one client more than it has slots.
    pub fn all(clients: &Clients) -> Vec<Self> {
        let mut all = Vec::new();
        for slots in [1, 2] {
            let owners = Arc::new(Mutex::new(Vec::new()));
            for number in 0..=slots {
                let salt = 0x6c6f_636b_0000 + (slots << 8 | number) as u64;
                let random = StdRng::seed_from_u64(mix(clients.plan.seed, salt));
                all.push(Self { clients: clients.clone(), random, slots, owners: owners.clone() });
            }
        }
        all
    }

    /// Takes the lock until the clients must stop.
    pub async fn run(mut self) {
        while *self.clients.running.borrow() {
            if self.slots == 1 && self.random.random() {
                self.campaign().await;
            } else {
                // Half of the time, the node chooses the lease.
                let lease = if self.random.random() { self.grant().await } else { None };
                self.own(lease).await;
            }
            let pause = self.random.random_range(0..=500);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    async fn grant(&mut self) -> Option<String> {
        let body = format!("{{\"ttl\":\"{}ms\"}}", TTL.as_millis());
        let (status, told) = self.ask(Method::POST, "/v1/leases?", body).await?;
        (status == 200).then(|| told["lease"].as_str().unwrap().to_owned())
    }

    async fn own(&mut self, lease: Option<String>) {
        let lease = match lease {
            Some(lease) => format!("lease={lease}"),
            None => format!("ttl={}ms", TTL.as_millis()),
        };
        let slots = self.slots;
        let path = format!("/v1/locks/lock-{slots}?slots={slots}&{lease}&");
        let (told, asked) = loop {
            let asked = Instant::now();
            match self.ask(Method::POST, &path, String::new()).await {
                Some((200, told)) => break (told, asked),
                // The lease has expired.
                Some((404, _)) => return,
                _ if !*self.clients.running.borrow() => return,
                _ => {}
            }
        };
        let (token, lease) = (told["token"].as_u64().unwrap(), told["lease"].as_str().unwrap());
        let sure_until = asked + TTL - TTL / DRIFT;
        let since = Instant::now();
        if since >= sure_until {
            return;
        }
        self.check(Owner { token, since, sure_until });
        self.keep(lease, token, sure_until).await;
        // If this request is lost, the lease expires.
        self.ask(Method::DELETE, &format!("/v1/leases/{lease}?"), String::new()).await;
    }

    /// Takes the lock as a client of etcd, which keeps its lease alive by itself. Each call that
    /// gets no response in time leaves the queue, while the next one enters it at another node.
    async fn campaign(&mut self) -> Option<()> {
        let id = self.call("lease/grant", &json!({"TTL": TTL.as_secs()})).await?["ID"].take();
        let candidate = json!({"name": BASE64.encode("lock-1"), "lease": id});
        let (leader, asked) = loop {
            let won = self.call("election/campaign", &candidate).await;
            let asked = Instant::now();
            match (won, self.call("lease/keepalive", &json!({"ID": id})).await) {
                (_, Some(kept)) if kept["result"]["TTL"].is_null() => return None,
                (Some(mut won), Some(_)) => break (won["leader"].take(), asked),
                _ if !*self.clients.running.borrow() => return None,
                _ => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        };
        let number = |number: &Value| number.as_str().unwrap().parse::<u64>().unwrap();
        let (token, sure_until) = (number(&leader["rev"]), asked + TTL - TTL / DRIFT);
        self.check(Owner { token, since: Instant::now(), sure_until });
        self.clients.net.count("etcd_elections");
        self.keep(&format!("{:x}", number(&id)), token, sure_until).await;
        self.call("election/resign", &json!({"leader": leader})).await;
        self.call("lease/revoke", &json!({"ID": id})).await.map(drop)
    }

    /// The response to a call of etcd's API, if the call succeeds.
    async fn call(&mut self, name: &str, message: &Value) -> Option<Value> {
        let (status, told) =
            self.ask(Method::POST, &format!("/v3/{name}?"), message.to_string()).await?;
        (status == 200).then_some(told)
    }

    /// Compares a new owner with all others. Its response may have taken longer than that of an owner
    /// behind it in the queue.
    fn check(&self, new: Owner) {
        let mut owners = self.owners.lock().unwrap();
        let token = new.token;
        owners.push(new);
        for owner in owners.iter().filter(|owner| owner.token >= token) {
            // Those before it in the queue that still had the lock when it got it, and itself.
            let before = |it: &&Owner| it.token <= owner.token && it.sure_until >= owner.since;
            let together: Vec<_> = owners.iter().filter(before).map(|it| it.token).collect();
            if together.len() > self.slots {
                let what = format!("lock client: {token} has the lock together with {together:?}");
                self.clients.broken.lock().unwrap().push(what);
            } else if together.len() > 1 {
                self.clients.net.count("locks_shared");
            }
        }
        self.clients.net.count("locks_taken");
    }

    /// Works while it has the lock, and keeps the lease alive.
    async fn keep(&mut self, lease: &str, token: u64, mut sure_until: Instant) {
        let done = Instant::now() + Duration::from_millis(self.random.random_range(0..8000));
        while Instant::now() < done.min(sure_until) {
            let pause = self.random.random_range(0..800);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            let asked = Instant::now();
            let path = format!("/v1/leases/{lease}/keepalive?");
            match self.ask(Method::POST, &path, String::new()).await {
                Some((200, _)) => {
                    sure_until = asked + TTL - TTL / DRIFT;
                    self.is_sure(token, sure_until);
                }
                Some((404, _)) if Instant::now() < sure_until => {
                    let what = format!("lock client: {token} has lost the lock too early");
                    self.clients.broken.lock().unwrap().push(what);
                    return;
                }
                _ => {}
            }
        }
        self.is_sure(token, sure_until.min(Instant::now()));
    }

    fn is_sure(&self, token: u64, deadline: Instant) {
        let mut owners = self.owners.lock().unwrap();
        let owner = owners.iter_mut().find(|owner| owner.token == token).unwrap();
        owner.sure_until = deadline;
    }

    async fn ask(&mut self, method: Method, path: &str, body: String) -> Option<(u16, Value)> {
        let node = self.random.random_range(0..self.clients.plan.nodes());
        let request = Request::builder().method(method).uri(format!("{path}timeout=900ms"));
        let request = request.body(Bytes::from(body)).unwrap();
        let answer = self.clients.ask(node, request).await?;
        Some((answer.status, serde_json::from_slice(&answer.body).unwrap_or_default()))
    }
}
