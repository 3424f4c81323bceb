//! Checks that this node can call its leader. Heartbeats show only the other direction.
//!
//! A probe uses a stream for forwarded writes. Admission control never delays it, and any response
//! on the stream counts. So an overloaded leader passes.

use std::time::Duration;

use bitacora_consensus::Role;
use bitacora_consensus::raft::Raft;
use bitacora_peer::proxy::Proxy;
use bitacora_tasks::{OnError, Tasks};
use bitacora_types::RaftId;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The sizes of successive probes. They fill an Ethernet frame, and now and then a jumbo frame, so
/// that a link which drops large packets is detected.
const PROBE_BYTES: [usize; 5] = [1500, 1500, 1500, 1500, JUMBO_BYTES];
const JUMBO_BYTES: usize = 9000;

pub(super) fn spawn(raft: Raft, proxy: Proxy, tasks: &Tasks) {
    tasks.spawn_until_stopped("leader-probe", OnError::StopNode, run(raft, proxy));
}

/// Probes the leader at intervals, and records a failure once it has occurred twice in a row with
/// the same leader.
///
/// Cancel-safe: a probe changes nothing on the leader.
async fn run(raft: Raft, proxy: Proxy) {
    // The leader that the previous probe could not reach.
    let mut unreached_leader = None;
    for scheduled_bytes in PROBE_BYTES.into_iter().cycle() {
        tokio::time::sleep(PROBE_INTERVAL).await;
        // After a failure, a small probe could succeed although large packets are still dropped.
        let bytes = if unreached_leader.is_some() {
            JUMBO_BYTES
        } else {
            scheduled_bytes
        };

        let Some(ProbeFailure { leader, reason }) = probe(&raft, &proxy, bytes).await else {
            unreached_leader = None;
            raft.set_call_error(None);
            continue;
        };
        let is_repeated = unreached_leader == Some(leader);
        unreached_leader = Some(leader);
        if is_repeated {
            if raft.call_error(leader).is_none() {
                tracing::warn!(event = "leader_unreachable", "{reason}");
            }
            raft.set_call_error(Some((leader, reason)));
        } else {
            raft.set_call_error(None);
        }
    }
}

/// A probe that has failed although the leader's heartbeats arrive.
struct ProbeFailure {
    leader: RaftId,
    reason: String,
}

/// Sends one probe. Returns `None` if it succeeds, or if this node follows no active leader.
async fn probe(raft: &Raft, proxy: &Proxy, bytes: usize) -> Option<ProbeFailure> {
    let status = raft.status();
    let leader = raft.active_leader(&status)?;
    if status.role == Role::Leader {
        return None;
    }

    let timeout = PROBE_TIMEOUT.max(raft.leader_lease());
    let Err(error) = proxy.probe(&leader.url, bytes, timeout).await else {
        return None;
    };
    // If the heartbeats have stopped meanwhile, the fault is not in this direction alone.
    if raft.active_leader(&raft.status()) != Some(leader) {
        return None;
    }

    let reason = format!(
        "this node receives heartbeats from {}, but cannot call it at {} ({error}); check the \
         firewall, proxies, DNS and the MTU in that direction",
        leader.name,
        leader.url.authority()
    );
    Some(ProbeFailure {
        leader: leader.node,
        reason,
    })
}
