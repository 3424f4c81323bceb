//! Checks at the end of a run that a lease expires although no leader lasts as long as its TTL.

use std::time::Duration;

use axum::http::Request;
use bitacora_types::Key;
use bytes::Bytes;
use tokio::time::Instant;

use crate::client::ClientContext;
use crate::run::Simulation;

const TTL: Duration = Duration::from_secs(4);
const TRANSFER_INTERVAL: Duration = Duration::from_secs(1);
/// Each transfer may extend the lease a little. A failed one may restart it.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(30);

impl Simulation {
    pub async fn check_lease_handover(&mut self, clients: &ClientContext) {
        let put = Request::put(format!("/v1/kv/abandoned?ttl={}s", TTL.as_secs()));
        let put = put
            .header("content-length", 0)
            .header("idempotency-key", "abandoned");
        let started = Instant::now();
        clients
            .send_with_retry(&mut self.random, &put.body(Bytes::new()).unwrap())
            .await;
        // Every node has the key by then.
        self.wait_until(TRANSFER_INTERVAL, |_| false).await;
        let key = Key::new("abandoned").unwrap();
        let is_gone = |run: &Self| {
            let leader = run.leader().and_then(|at| run.consensus(at));
            leader.is_some_and(|leader| leader.raft.view().get(&key).is_none())
        };
        while !is_gone(self) {
            if started.elapsed() > EXPIRY_TIMEOUT {
                return self.report_violation("transfers keep a lease alive".to_owned());
            }
            self.transfer_leadership();
            self.wait_until(TRANSFER_INTERVAL, is_gone).await;
        }
        if started.elapsed() < TTL - TTL / 1000 {
            self.report_violation("a lease expired too early during transfers".to_owned());
        }
        self.net.count("leases_handed_over");
    }
}
