//! The counter workload: each increment has an idempotency key, and is retried at random nodes
//! until its outcome is known or it is cancelled. At the end, each increment that was not cancelled
//! must have been applied exactly once. Some increments are undone, the newest first and
//! with the same retries.

use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use crate::client::ClientContext;
use crate::host::derive_seed;

/// The key of the counter. No other client changes it.
pub const KEY: &str = "count";

/// The message of the addition with this idempotency key.
pub fn message(id: &str) -> String {
    format!("addition {id}")
}

/// A client that counts.
pub struct CounterClient {
    clients: ClientContext,
    random: StdRng,
    /// The id of the last addition.
    id: u64,
    /// The indexes of the additions that were applied and not undone.
    applied: Vec<u64>,
}

impl CounterClient {
    pub fn new(clients: &ClientContext) -> Self {
        let random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, 0x636f_756e_7400));
        Self {
            clients: clients.clone(),
            random,
            id: 0,
            applied: Vec::new(),
        }
    }

    /// Counts until the clients must stop, and finishes the last addition. Returns the number that
    /// the counter must have.
    pub async fn run(mut self) -> u64 {
        while *self.clients.running.borrow() {
            let pause = self.random.random_range(0..=500);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            self.add().await;
        }
        self.applied.len() as u64
    }

    async fn add(&mut self) {
        self.id += 1;
        let add = Request::post(format!("/v1/kv/{KEY}?op=add&timeout=900ms"))
            .header("idempotency-key", self.id.to_string())
            .header("bitacora-message", message(&self.id.to_string()))
            .body(Bytes::new())
            .unwrap();
        if self.random.random_range(0..4) == 0 {
            let cancel = Request::post(format!("/v1/writes/{}/cancel?timeout=900ms", self.id));
            let cancel = cancel.body(Bytes::new()).unwrap();
            let node = self.random.random_range(0..self.clients.plan.nodes());
            self.clients.send_once(node, add.clone()).await;
            let (status, body) = self
                .clients
                .send_with_retry(&mut self.random, &cancel)
                .await;
            if status == 200 && body["state"] == "cancelled" {
                self.clients.net.count("writes_cancelled");
                let (status, body) = self.clients.send_with_retry(&mut self.random, &add).await;
                if status != 409 {
                    self.report_violation(status, &body);
                }
                return;
            }
        }
        let (status, receipt) = self.clients.send_with_retry(&mut self.random, &add).await;
        match receipt["index"].as_u64() {
            Some(index) if status == 200 && receipt["value"] == self.applied.len() + 1 => {
                self.applied.push(index);
            }
            _ => return self.report_violation(status, &receipt),
        }
        if self.random.random_range(0..4) == 0
            && self.undo().await
            && self.random.random()
            && self.undo().await
        {
            self.clients.net.count("undos_stepped_back");
        }
    }

    /// Whether it has undone the newest addition. The next one shows whether that is true.
    async fn undo(&mut self) -> bool {
        let Some(&index) = self.applied.last() else {
            return false;
        };
        let undo = Request::post(format!("/v1/log/{index}/undo?timeout=900ms"))
            .header("idempotency-key", format!("undo-{}-{index}", self.id))
            .body(Bytes::new())
            .unwrap();
        if self.random.random() {
            // As if its response were lost.
            let node = self.random.random_range(0..self.clients.plan.nodes());
            self.clients.send_once(node, undo.clone()).await;
        }
        match self.clients.send_with_retry(&mut self.random, &undo).await {
            (200, _) => {
                self.applied.pop();
                self.clients.net.count("writes_undone");
                return true;
            }
            // The record was pruned, now or at an earlier attempt.
            (410, _) => {}
            (409, body) if body["detail"].to_string().contains("an earlier attempt") => {}
            (status, body) => self.report_violation(status, &body),
        }
        false
    }

    fn report_violation(&self, status: u16, body: &Value) {
        let text = format!("counter: addition {} got {status} {body}", self.id);
        self.clients.violations.lock().unwrap().push(text);
    }
}
