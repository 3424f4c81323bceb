//! The workload of erasures: keys get secrets, lose them again, and are erased. Afterwards no node may
//! serve one. `history` checks the same for all items, also in the files.

use axum::http::Request;
use rand::prelude::*;

use crate::client::ClientContext;
use crate::host::derive_seed;
use crate::net::SimResponse;

/// It begins with that of the documents, whose keys the final checks ignore too.
pub const PREFIX: &str = "doc-secret-";

/// Writes and erases until the clients must stop. Returns the secrets that are erased.
pub async fn run(clients: ClientContext) -> Vec<String> {
    let mut random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, 0x0073_6563));
    let mut send = async |request, body| clients.send_after_pause(&mut random, request, body).await;
    let mut erased_secrets = Vec::new();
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
        erased_secrets.push(secret);
    }
    erased_secrets
}
