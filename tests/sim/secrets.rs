//! The workload of erasures: keys get secrets, lose them again, and are erased. Afterwards no node may
//! serve one. `history` checks the same for all items, also in the files.

use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;
use rand::prelude::*;

use crate::client::ClientContext;
use crate::host::derive_seed;
use crate::net::{EXTERNAL, SimResponse};

/// It begins with that of the documents, whose keys the final checks ignore too.
pub const PREFIX: &str = "doc-secret-";

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes and erases until the clients must stop.
pub async fn run(clients: ClientContext) {
    let mut random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, 0x0073_6563));
    let mut send = async |request: axum::http::request::Builder, body: String| {
        tokio::time::sleep(Duration::from_millis(random.random_range(0..600))).await;
        let node = random.random_range(0..clients.plan.nodes());
        let exchange = clients
            .net
            .exchange((EXTERNAL, node), request.body(Bytes::from(body)).unwrap());
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, exchange)
            .await
            .ok()?
            .ok()?;
        Some(response).filter(|response: &SimResponse| response.status == 200)
    };
    let mut round = 0_usize;
    while *clients.running.borrow() && clients.plan.has_erasures() {
        round += 1;
        let key = format!("{PREFIX}{}", round % 4);
        let path = format!("/v1/kv/{key}");
        let secret = format!("secret {round}.");
        let Some(written) = send(Request::put(&path), secret.repeat([1, 40][round % 2])).await
        else {
            continue;
        };
        let replacement = match round % 3 {
            0 => Request::delete(&path),
            _ => Request::put(&path),
        };
        let history = format!("/v1/history/{key}");
        if send(replacement, String::new()).await.is_none() {
            continue;
        }
        let Some(erased) = send(Request::delete(&history), String::new()).await else {
            continue;
        };
        clients.net.count("erasures");

        let index = |response: &SimResponse| {
            response.headers["bitacora-index"]
                .to_str()
                .unwrap()
                .to_owned()
        };
        let past = format!("{path}?at={}&min_index={}", index(&written), index(&erased));
        for target in [history, past] {
            if let Some(response) = send(Request::get(&target), String::new()).await
                && String::from_utf8_lossy(&response.body).contains(&secret)
            {
                let violation = format!("{target} has an erased value");
                clients.violations.lock().unwrap().push(violation);
            }
        }
    }
}
