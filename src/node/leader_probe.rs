//! Checks that this node can call its leader. Heartbeats show only the other direction.
//!
//! A probe uses the connections of forwarded writes. It is a control request, which admission
//! control never delays, and any response counts. So an overloaded leader passes.

use std::time::Duration;

use bitacora_consensus::Role;
use bitacora_consensus::raft::Raft;
use bitacora_peer::proxy::Proxy;
use bitacora_tasks::{OnError, Tasks};
use bitacora_types::RaftId;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A probe fills an Ethernet frame, and now and then a jumbo frame.
const PROBE_BYTES: [usize; 5] = [1500, 1500, 1500, 1500, JUMBO_BYTES];
const JUMBO_BYTES: usize = 9000;

pub(super) fn spawn(raft: Raft, proxy: Proxy, tasks: &Tasks) {
    tasks.spawn_until_stopped("leader-probe", OnError::StopNode, run(raft, proxy));
}

/// Cancel-safe: a probe changes nothing on the leader.
async fn run(raft: Raft, proxy: Proxy) {
    let mut failed_before = None;
    for bytes in PROBE_BYTES.into_iter().cycle() {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let bytes = if failed_before.is_some() {
            JUMBO_BYTES
        } else {
            bytes
        };
        let failure = probe(&raft, &proxy, bytes).await;
        let leader = failure.as_ref().map(|(leader, _)| *leader);
        let is_repeated = std::mem::replace(&mut failed_before, leader) == leader;
        let failure = failure.filter(|_| is_repeated);
        if let Some((_, reason)) = failure
            .as_ref()
            .filter(|it| raft.call_error(it.0).is_none())
        {
            tracing::warn!(event = "leader_unreachable", "{reason}");
        }
        raft.set_call_error(failure);
    }
}

/// The leader and the reason, if a request fails while the leader's heartbeats arrive.
async fn probe(raft: &Raft, proxy: &Proxy, bytes: usize) -> Option<(RaftId, String)> {
    let status = raft.status();
    let leader = raft
        .active_leader(&status)
        .filter(|_| status.role != Role::Leader)?;
    let error = proxy
        .probe(&leader.url, bytes, PROBE_TIMEOUT.max(raft.leader_lease()))
        .await
        .err()?;
    let reason = format!(
        "this node receives heartbeats from {}, but cannot call it at {} ({error}); check the \
         firewall, DNS and the MTU in that direction",
        leader.name, leader.url
    );
    (raft.active_leader(&raft.status()) == Some(leader)).then_some((leader.node, reason))
}
