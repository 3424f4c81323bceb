//! What all parts of consensus use: identity, clock, disk, transport, tasks and metrics.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bitacora_admission::ProcessMemory;
use bitacora_config::{LogConfig, TimingConfig, describe_oversized_state};
use bitacora_os::Os;
use bitacora_os::disk::DiskHealth;
use bitacora_peer::Transport;
use bitacora_peer::envelope::NodeIdentity;

use bitacora_tasks::Tasks;
use bitacora_telemetry::Metrics;
use bitacora_telemetry::metrics::{Label as _, RestartReason};
use bitacora_types::{Index, LeaseId, NodeName, Term};
use tokio::sync::watch;

use super::divergence::Divergence;
use super::integrity::DiskIntegrity;
use super::spans::ReplicationSpans;
use super::transcript::Transcript;

/// Nodes that are started together come up within this time. Until then, a node that does not
/// respond is no reason for a log line with an error or with advice.
pub(crate) const STARTUP_GRACE: Duration = Duration::from_secs(5);

/// What was left of a lease when its leader last had a majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemainingLease {
    pub id: LeaseId,
    /// The index of the entry that granted it.
    pub granted: Index,
    /// The rest of its TTL, rounded up.
    pub remaining_ms: u64,
}

/// See [`crate::raft::Raft::set_lease_source`].
type LeaseSource = Box<dyn Fn(Term, LeaseId, usize) -> Vec<RemainingLease> + Send + Sync>;

/// Dependencies shared by all consensus components of a node.
pub(crate) struct Context {
    /// This node's cluster and id.
    pub(crate) me: NodeIdentity,
    pub(crate) name: NodeName,
    /// When consensus started, on the monotonic clock.
    pub(crate) started_at: Duration,
    pub(crate) timing: TimingConfig,
    pub(crate) log: LogConfig,
    /// The part of `memory_max_bytes` for the index.
    pub(crate) state_max_bytes: u64,
    pub(crate) memory: Arc<ProcessMemory>,
    pub(crate) os: Os,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) tasks: Tasks,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) spans: ReplicationSpans,
    pub(crate) transcript: Transcript,
    pub(crate) disk_health: DiskHealth,
    /// Only `members::recovery` changes it.
    pub(crate) disk_integrity: watch::Sender<DiskIntegrity>,
    pub(crate) divergence: Divergence,
    pub(crate) lease_source: OnceLock<LeaseSource>,
    /// The last term in which this node has asked for the leases of the previous leader.
    pub(crate) leases_inherited: watch::Sender<Term>,
    /// Why the state machine has stopped openraft on purpose, if it has.
    pub(crate) requested_restart: OnceLock<RestartReason>,
    /// Whether openraft has stopped.
    pub(crate) has_stopped: watch::Sender<bool>,
}

impl Context {
    /// Records why the node must restart. Returns the error that makes openraft stop, which keeps
    /// only its text.
    pub(crate) fn request_restart(&self, reason: RestartReason) -> io::Error {
        let reason = self.requested_restart.get_or_init(|| reason);
        io::Error::other(format!("the node restarts: {}", reason.as_str()))
    }

    /// Whether this node is within its [`STARTUP_GRACE`].
    pub(crate) fn is_starting(&self) -> bool {
        self.os.clock.monotonic() < self.started_at + STARTUP_GRACE
    }

    /// How long a message to another node may make no progress.
    pub(crate) fn stall_timeout(&self) -> Duration {
        self.timing
            .election_timeout_max
            .saturating_mul(2)
            .max(Duration::from_secs(1))
    }

    /// The size above which a state is oversized: no leader with this node's limit would let it
    /// grow so far.
    pub(crate) const fn oversized_bytes(&self) -> u64 {
        self.state_max_bytes.saturating_mul(2)
    }

    /// Warns if a state of this size is oversized. Call this before the state is loaded, because
    /// the node may run out of memory while it loads.
    pub(crate) fn report_if_oversized(&self, state_bytes: u64) {
        if state_bytes > self.oversized_bytes() {
            self.report_oversized_state(state_bytes);
        }
    }

    pub(crate) fn report_oversized_state(&self, state_bytes: u64) {
        let message = describe_oversized_state(state_bytes, self.state_max_bytes);
        tracing::warn!(event = "state_too_large", state_bytes, "{message}");
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use bitacora_peer::{BoxFuture, Message, PeerError};
    use bitacora_telemetry::Traces;
    use bitacora_types::{ClusterId, NodeUrl, RaftId};
    use bytes::Bytes;

    use super::*;

    /// A network in which no other node is reachable.
    struct NoPeers;

    impl Transport for NoPeers {
        fn call(
            &self,
            _: &NodeUrl,
            _: Message,
            _: Duration,
        ) -> BoxFuture<Result<Bytes, PeerError>> {
            Box::pin(std::future::ready(Err(PeerError::unreachable(
                "no network",
            ))))
        }

        fn refuses_connections(&self, _: &NodeUrl, _: Duration) -> BoxFuture<bool> {
            Box::pin(std::future::ready(false))
        }
    }

    /// Node 1 of a cluster, on this machine and without a network.
    pub(crate) fn context() -> Context {
        Context {
            me: NodeIdentity {
                cluster: ClusterId::from_bytes([1; 16]),
                node: RaftId::new(1),
            },
            name: "node1".parse().unwrap(),
            started_at: Duration::ZERO,
            timing: TimingConfig::default(),
            divergence: Divergence::default(),
            lease_source: OnceLock::new(),
            leases_inherited: watch::Sender::default(),
            requested_restart: OnceLock::new(),
            has_stopped: watch::Sender::default(),
            log: LogConfig::default(),
            state_max_bytes: 1 << 30,
            memory: Arc::new(ProcessMemory::new(0, || None)),
            os: Os::system(),
            transport: Arc::new(NoPeers),
            tasks: Tasks::new(),
            metrics: Arc::new(Metrics::new()),
            spans: ReplicationSpans::new(Traces::disabled()),
            transcript: Transcript::new(bitacora_config::LogLanguage::English),
            disk_health: DiskHealth::default(),
            disk_integrity: watch::Sender::new(DiskIntegrity::Intact),
        }
    }
}
