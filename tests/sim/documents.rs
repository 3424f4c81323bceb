//! The workload of large values. Each write compares the old value and returns another key, so
//! applying it reads from tables on every node. Reads at old indexes must return what was written.
//! The values are JSON or YAML. Only the first write of a key says so, and the key must keep that type.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;
use rand::prelude::*;
use serde_json::json;

use crate::client::ClientContext;
use crate::host::derive_seed;

/// No other client changes these keys.
pub const PREFIX: &str = "doc-";
const JSON: &str = "application/json";

fn content_type_of(key: &str) -> &'static str {
    if key.ends_with('2') {
        "application/yaml"
    } else {
        JSON
    }
}

/// Some keys change rarely, so that old tables keep some of their values.
fn any_key(random: &mut StdRng) -> String {
    format!(
        "{PREFIX}{}",
        random.random_range(0..6) * random.random_range(1..6)
    )
}

/// Writes and reads until the clients must stop.
pub async fn run(clients: ClientContext) {
    let mut random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, 0x0064_6f63));
    let mut current = BTreeMap::<String, String>::new();
    let mut written = Vec::new();
    let report = |text| clients.violations.lock().unwrap().push(text);
    while *clients.running.borrow() {
        tokio::time::sleep(Duration::from_millis(random.random_range(0..400))).await;
        let key = any_key(&mut random);
        let other = any_key(&mut random);
        let length = random.random_range(250..400);
        let value: String = (0..length)
            .map(|_| random.random_range('1'..='9'))
            .collect();
        let content_type = (!current.contains_key(&key)).then_some(content_type_of(&key));
        let unchanged = Vec::from_iter(
            current
                .get(&key)
                .map(|old| json!({"key": key, "value": old})),
        );
        let then = json!([{"op": "get", "key": other}, {"key": key, "value": value, "content_type": content_type}]);
        let body = json!({"if": unchanged, "then": then}).to_string();
        let request = Request::post("/v1/txn?timeout=900ms")
            .header("idempotency-key", format!("{PREFIX}{}", written.len()));
        let (status, body) = clients
            .send_with_retry(&mut random, &request.body(body.into()).unwrap())
            .await;
        // A discard evicts the results.
        let is_evicted = body["results"][0]["evicted"] == true;
        let expected = if is_evicted {
            None
        } else {
            current.get(&other)
        };
        if body["succeeded"] != true
            || expected.is_some_and(|text| {
                let found = body["results"].to_string();
                !found.contains(text) || !found.contains(content_type_of(&other))
            })
        {
            return report(format!("documents: the write of {key} got {status} {body}"));
        }
        if random.random_range(0..8) == 0 && content_type_of(&key) == JSON {
            let request = Request::put(format!("/v1/kv/{key}?timeout=200ms"));
            let node = random.random_range(0..clients.plan.nodes());
            let response = clients
                .send_once(node, request.body("{,}".into()).unwrap())
                .await;
            if response.is_some_and(|response| response.status == 200) {
                return report(format!(
                    "documents: {key} has accepted a value that is not JSON"
                ));
            }
        }
        current.insert(key.clone(), value.clone());
        written.push((key, body["index"].as_u64().unwrap(), value));

        let (key, index, value) = written[written.len().saturating_sub(100)..]
            .choose(&mut random)
            .unwrap();
        let request = Request::get(format!("/v1/kv/{key}?at={index}&timeout=200ms"))
            .body(Bytes::new())
            .unwrap();
        match clients
            .send_once(random.random_range(0..clients.plan.nodes()), request)
            .await
        {
            Some(it) if it.status == 200 && it.body == *value => {
                clients.net.count("old_documents_read")
            }
            Some(it) if matches!(it.status, 200 | 404 | 500) => {
                report(format!("documents: {key} at {index} is {it:?}"))
            }
            _ => {}
        }
    }
}
