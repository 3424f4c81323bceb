//! The counter workload: each increment has an idempotency key, and is retried at random nodes
//! until its outcome is known or it is cancelled. At the end, each increment that was not cancelled
//! must have been applied exactly once.

use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use crate::client::Clients;
use crate::host::mix;

/// The key of the counter. No other client changes it.
pub const KEY: &str = "count";

/// A client that counts.
pub struct Counter {
    clients: Clients,
    random: StdRng,
    /// The id of the last addition.
    id: u64,
    /// The number of additions that were done.
    done: u64,
}

impl Counter {
    pub fn new(clients: &Clients) -> Self {
        let random = StdRng::seed_from_u64(mix(clients.plan.seed, 0x636f_756e_7400));
        Self { clients: clients.clone(), random, id: 0, done: 0 }
    }

    /// Counts until the clients must stop, and finishes the last addition. Returns the number that
    /// the counter must have.
    pub async fn run(mut self) -> u64 {
        while *self.clients.running.borrow() {
            let pause = self.random.random_range(0..=500);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            self.add().await;
        }
        self.done
    }

    async fn add(&mut self) {
        self.id += 1;
        let add = Request::post(format!("/v1/kv/{KEY}?op=add&timeout=900ms"))
            .header("idempotency-key", self.id.to_string())
            .body(Bytes::new())
            .unwrap();
        if self.random.random_range(0..4) == 0 {
            let cancel = Request::post(format!("/v1/writes/{}/cancel?timeout=900ms", self.id));
            let cancel = cancel.body(Bytes::new()).unwrap();
            let node = self.random.random_range(0..self.clients.plan.nodes());
            self.clients.ask(node, add.clone()).await;
            let (status, told) = self.clients.insist(&mut self.random, &cancel).await;
            if status == 200 && told["state"] == "cancelled" {
                self.clients.net.count("writes_cancelled");
                let (status, told) = self.clients.insist(&mut self.random, &add).await;
                if status != 409 {
                    self.complain(status, &told);
                }
                return;
            }
        }
        let (status, receipt) = self.clients.insist(&mut self.random, &add).await;
        if status == 200 && receipt["value"] == self.done + 1 {
            self.done += 1;
        } else {
            self.complain(status, &receipt);
        }
    }

    fn complain(&self, status: u16, told: &Value) {
        let text = format!("counter: addition {} got {status} {told}", self.id);
        self.clients.broken.lock().unwrap().push(text);
    }
}
