//! The workload of keys that are deleted, and that return by an undo or a put. `history_model` checks
//! their pasts. A write that has not seen a life of its key must be refused.

use axum::http::Request;
use rand::prelude::*;
use serde_json::{Value, json};

use crate::client::ClientContext;
use crate::host::derive_seed;

/// It begins with that of the documents, whose keys the final checks ignore too.
pub const PREFIX: &str = "doc-deleted-";

/// Writes until the clients must stop.
pub async fn run(clients: ClientContext) {
    let random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, 0x0064_656c));
    let mut client = Client { clients, random };
    while *client.clients.running.borrow() {
        let key = format!("{PREFIX}{}", client.random.random_range(0..6));
        client.delete_and_return(&key).await;
    }
}

struct Client {
    clients: ClientContext,
    random: StdRng,
}

impl Client {
    /// `None` as soon as a request has not succeeded.
    async fn delete_and_return(&mut self, key: &str) -> Option<()> {
        let deleted = self.put_and_delete(key).await?;
        let undo = Request::post(format!("/v1/log/{deleted}/undo"));
        match self.random.random_range(0..4) {
            0 => {
                self.send(undo, String::new()).await?;
                self.clients.net.count("deletes_undone");
            }
            1 => {
                self.put_and_delete(key).await?;
                let txn = json!({
                    "if": [{"key": key, "modify_index": 0, "read_at": deleted}],
                    "then": [{"key": key, "value": "overtaking"}],
                });
                let post = Request::post("/v1/txn").header("content-type", "application/json");
                let answer = self.send(post, txn.to_string()).await?;
                if answer["succeeded"] != false || self.send(undo, String::new()).await.is_some() {
                    let violation = format!("a write has overtaken a life of {key}");
                    self.clients.violations.lock().unwrap().push(violation);
                }
                self.clients.net.count("overtaking_writes_refused");
            }
            _ => {}
        }
        Some(())
    }

    /// Returns the index of the delete.
    async fn put_and_delete(&mut self, key: &str) -> Option<u64> {
        let path = format!("/v1/kv/{key}");
        for version in 0..self.random.random_range(1..4) {
            self.send(Request::put(&path), version.to_string()).await?;
        }
        self.send(Request::delete(&path), String::new()).await?["index"].as_u64()
    }

    async fn send(&mut self, request: axum::http::request::Builder, body: String) -> Option<Value> {
        let sending = self
            .clients
            .send_after_pause(&mut self.random, request, body);
        serde_json::from_slice(&sending.await?.body).ok()
    }
}
