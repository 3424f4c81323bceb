//! Checks at the end of a run that `POST /replicate` waits for the disk of its follower.

use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;
use serde_json::Value as Json;

use crate::client::ClientContext;
use crate::run::Simulation;

/// Slower than the disks of all plans.
const SLOW_DISK_US: u64 = 150_000;

impl Simulation {
    pub async fn check_replicate(&mut self, clients: &ClientContext) {
        self.wait_until(Duration::from_secs(10), |run| {
            run.converged_members().is_some()
        })
        .await;
        for at in self.converged_members().unwrap_or_default() {
            self.hosts[at]
                .disk_latency
                .set((SLOW_DISK_US, SLOW_DISK_US));
            let request = Request::post("/replicate").body(Bytes::from(r#"{"replicated":1}"#));
            let response = clients.send_once(at, request.unwrap()).await;
            self.hosts[at]
                .disk_latency
                .set(clients.plan.disk_latency_us);
            let Some(response) = response.filter(|response| response.status == 200) else {
                continue;
            };
            let index = serde_json::from_slice::<Json>(&response.body).unwrap()["index"].as_u64();
            let internals = &self.hosts[at].process.as_ref().unwrap().internals;
            let synced = internals
                .lock()
                .unwrap()
                .log
                .as_ref()
                .unwrap()
                .synced_index();
            if synced.map(bitacora_types::Index::get) < index {
                self.report_violation(format!("{at} has replicated {index:?} without its disk"));
            }
            self.net.count("replicate_checked");
        }
    }
}
