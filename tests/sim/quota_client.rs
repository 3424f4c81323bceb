//! A client that fills the state until the nodes refuse its writes. Then it deletes its keys, and
//! the nodes must accept writes again by themselves. The delete must also pass while the nodes are
//! at their memory limit.

use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::client::ClientContext;
use crate::host::derive_seed;

/// Its key prefix. No other client changes them.
const PREFIX: &str = "fill-";
/// Number of keys in a write. Each key counts 192 bytes more than its length, so a small request
/// fills much of the state.
const KEYS_PER_WRITE: u64 = 40;

/// Fills the state repeatedly until the clients must stop, and deletes its last keys.
pub async fn run(clients: ClientContext) {
    let mut random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, 0x6669_6c6c));
    let mut next = 0;
    while *clients.running.borrow() {
        let pause = random.random_range(0..=20_000);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        let first = next;
        loop {
            let keys: Value = (0..KEYS_PER_WRITE)
                .map(|at| (format!("{PREFIX}{next}-{at}"), "x"))
                .collect();
            let node = random.random_range(0..clients.plan.nodes());
            let response = clients
                .send_once(node, request("/write", format!("fill-{next}"), &keys))
                .await;
            let body = response.and_then(|response| serde_json::from_slice(&response.body).ok());
            let body: Value = body.unwrap_or_default();
            if body["index"].is_u64() {
                next += 1;
            // The last delete has freed space, so the nodes must accept at least one write.
            } else if body["code"] == "state_full" && next > first {
                break;
            } else {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        clients.net.count("refused_by_full_state");
        // Meanwhile, the nodes refuse the writes of the other clients too.
        let pause = random.random_range(0..=1_000);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        let delete = json!({"then": [{"op": "delete", "prefix": PREFIX}]});
        let delete = request("/v1/txn", format!("empty-{next}"), &delete);
        delete_at_memory_limit(
            &clients,
            random.random_range(0..clients.plan.nodes()),
            &delete,
        )
        .await;
        let (status, body) = clients.send_with_retry(&mut random, &delete).await;
        assert_eq!(status, 200, "{body}");
    }
}

async fn delete_at_memory_limit(clients: &ClientContext, node: usize, delete: &Request<Bytes>) {
    clients.net.set_memory_bytes(u64::MAX);
    tokio::time::sleep(Duration::from_millis(20)).await;
    if let Some(response) = clients.send_once(node, delete.clone()).await {
        let text = String::from_utf8_lossy(&response.body);
        assert!(
            !text.contains("memory limit"),
            "a delete was refused for memory: {text}"
        );
    }
    let read = Request::get("/v1/kv?consistency=stale")
        .body(Bytes::new())
        .unwrap();
    let status = clients
        .send_once(node, read)
        .await
        .map(|response| response.status);
    assert_ne!(
        status,
        Some(200),
        "a node at its memory limit has admitted a read"
    );
    clients.net.set_memory_bytes(0);
}

fn request(path: &str, id: String, body: &Value) -> Request<Bytes> {
    let request = Request::post(format!("{path}?timeout=900ms")).header("idempotency-key", id);
    request.body(Bytes::from(body.to_string())).unwrap()
}
