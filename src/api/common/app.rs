//! The state that all handlers share. Most files of `api` import this file, so it imports only
//! those that import none.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::http::HeaderValue;
use bitacora_config::{Config, LimitsConfig};
use bitacora_faults::Faults;
use bitacora_os::clock::Clock;
use bitacora_peer::fault_injection::LinkFaults;
use bitacora_peer::inbox::Inbox;
use bitacora_peer::proxy::Proxy;
use bitacora_tasks::Tasks;
use bitacora_telemetry::endpoints::Endpoints;
use bitacora_telemetry::{FaultMetrics, Metrics, Traces};
use bitacora_types::{Index, NodeName, whole_ms};
use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::auth::audit::AuditLog;
use super::auth::policy::AuthPolicy;
use crate::store::Store;

/// Maximum clients of `POST /v1/stream` at a time. Each holds its connection and its buffers.
pub(crate) const STREAMS_MAX: usize = 256;
/// Maximum backups at a time. Each may keep an old version of the state in memory.
const BACKUPS_MAX: usize = 2;
/// Maximum concurrent historical reads. Each may have to scan all recent changes.
const HISTORY_READS_MAX: usize = 2;
/// Maximum memory of the watches in all streams: enough for 100,000 with short keys.
const WATCHES_MAX_BYTES: usize = 64 << 20;
/// After this many feed streams have sent a chunk, the node serves other requests.
const FEED_WAKE_BATCH: usize = 8;

/// Shared state of the handlers. Each request gets a clone.
#[derive(Clone)]
pub struct App {
    parts: Arc<AppParts>,
    pub(crate) limits: Arc<RequestLimits>,
}

impl App {
    /// Wraps the parts that `node` has built.
    pub fn new(parts: AppParts) -> Self {
        let limits = Arc::new(RequestLimits::new(&parts.config.limits));
        Self { parts: Arc::new(parts), limits }
    }
}

impl std::ops::Deref for App {
    type Target = AppParts;

    fn deref(&self) -> &AppParts {
        &self.parts
    }
}

/// The parts of an [`App`].
pub struct AppParts {
    /// The use cases.
    pub store: Store,
    /// Handles messages from other nodes.
    pub inbox: Inbox,
    /// The authentication required of clients and peers.
    pub auth: AuthPolicy,
    /// Forwards requests to the leader.
    pub proxy: Proxy,
    /// All options.
    pub config: Config,
    /// Name, process and start time of this node.
    pub node_info: NodeInfo,
    /// Metrics of this node.
    pub metrics: Arc<Metrics>,
    /// Metrics of the endpoints.
    pub endpoints: Endpoints,
    /// Decides which requests are traced, and records them.
    pub traces: Traces,
    /// Run slow work outside of the runtime's thread, and signal the shutdown of the node.
    pub tasks: Tasks,
    /// The fault injector; `None` unless `enable_faults` is set.
    pub fault_injector: Option<FaultInjector>,
}

/// This node's name, process and start time.
#[derive(Debug, Clone)]
pub struct NodeInfo {
    /// The node's name.
    pub name: NodeName,
    /// The name as a response header value.
    pub(crate) name_header: HeaderValue,
    /// The process id.
    pub pid: u32,
    /// The start time.
    pub started: Instant,
}

impl NodeInfo {
    /// This process, which starts now.
    pub fn new(name: NodeName) -> Self {
        let name_header = HeaderValue::from_str(name.as_str());
        let name_header = name_header.unwrap_or(HeaderValue::from_static("?"));
        Self { name, name_header, pid: std::process::id(), started: Instant::now() }
    }

    /// Milliseconds since the start.
    pub fn uptime_ms(&self) -> u64 {
        whole_ms(self.started.elapsed())
    }
}

/// The fault injector of a node that was started with `enable_faults`. Its functions are in
/// `faults`.
pub struct FaultInjector {
    pub(crate) faults: Faults,
    pub(crate) link_faults: LinkFaults,
    pub(crate) metrics: FaultMetrics,
    pub(crate) clock: Arc<dyn Clock>,
}

/// Limits the requests that use much memory, or keep their connection open for long.
pub(crate) struct RequestLimits {
    /// The bytes of large bodies that are being read.
    pub(crate) bodies: Semaphore,
    /// The KiB of large responses that etcd clients have not read yet, and their maximum.
    pub(crate) response_budget: (Arc<Semaphore>, u32),
    /// For bodies from other nodes that are larger than a client's body may be.
    pub(crate) large_bodies: Semaphore,
    /// For clients that follow the log, watch keys or wait for a change.
    pub(crate) feeds: Arc<Semaphore>,
    /// For clients of etcd that keep leases alive in a stream.
    pub(crate) keep_alive_streams: Arc<Semaphore>,
    /// The bytes of the watches that clients of etcd have in their streams.
    pub(crate) watch_bytes: Arc<Semaphore>,
    pub(crate) feed_cache: Arc<FeedCache>,
    /// For clients that wait for locks.
    pub(crate) lock_waiters: Arc<Semaphore>,
    /// For reads that scan all recent changes, or at very many keys.
    pub(crate) history_reads: Arc<Semaphore>,
    pub(crate) backups: Arc<Semaphore>,
    /// For the clients of `POST /v1/stream`.
    pub(crate) streams: Arc<Semaphore>,
    /// For requests that this node is forwarding to the leader. Half of them may wait for locks.
    pub(crate) forwards: Semaphore,
    /// For groups of stream lines that this node is forwarding to the leader.
    pub(crate) stream_forwards: Semaphore,
    /// Only one request at a time may query the leader about an unknown token.
    pub(crate) token_lookups: Semaphore,
    /// This node knows all tokens that clients had at this time.
    pub(crate) tokens_synced_at: Mutex<Option<Instant>>,
    pub(crate) audit: AuditLog,
    /// The newest activity of all members, and when it was complete. The task that queries the
    /// members holds the lock meanwhile.
    pub(crate) activity_cache: Arc<tokio::sync::Mutex<Option<(Instant, Bytes)>>>,
}

impl RequestLimits {
    /// Leaves most connections to other requests and to other nodes.
    fn new(limits: &LimitsConfig) -> Self {
        let part = |part: u64| {
            let permits = limits.connections_max / part;
            usize::try_from(permits).unwrap_or(usize::MAX).max(1)
        };
        let bodies = usize::try_from(limits.proposals_max_bytes.max(limits.body_max_bytes));
        // While a response is built, it takes twice its size.
        let responses_kib = (limits.state_max_bytes / 4).clamp(64 << 20, 1 << 30) >> 10;
        let responses_kib = u32::try_from(responses_kib).unwrap_or(u32::MAX);
        Self {
            response_budget: (Arc::new(Semaphore::new(responses_kib as usize)), responses_kib),
            bodies: Semaphore::new(bodies.unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS)),
            large_bodies: Semaphore::new(1),
            feeds: Arc::new(Semaphore::new(part(4))),
            keep_alive_streams: Arc::new(Semaphore::new(part(4))),
            watch_bytes: Arc::new(Semaphore::new(WATCHES_MAX_BYTES)),
            feed_cache: Arc::new(FeedCache {
                wake_permits: Semaphore::new(FEED_WAKE_BATCH),
                newest: Mutex::default(),
            }),
            lock_waiters: Arc::new(Semaphore::new(part(4))),
            history_reads: Arc::new(Semaphore::new(HISTORY_READS_MAX)),
            backups: Arc::new(Semaphore::new(BACKUPS_MAX)),
            streams: Arc::new(Semaphore::new(part(4).min(STREAMS_MAX))),
            forwards: Semaphore::new(part(2)),
            // Each group uses a connection of the leader, and other followers forward groups too.
            // If the leader hangs, the outcome of these groups is unknown.
            stream_forwards: Semaphore::new(part(16)),
            token_lookups: Semaphore::new(1),
            tokens_synced_at: Mutex::default(),
            audit: AuditLog::default(),
            activity_cache: Arc::default(),
        }
    }
}

/// State shared by all feed streams. Each stream has a clone of the `Arc`.
pub(crate) struct FeedCache {
    /// A write wakes all streams at once. These permits let them run in batches.
    pub(crate) wake_permits: Semaphore,
    /// The newest chunk of each feed name. A stream that continues at the same index sends it too.
    pub(crate) newest: Mutex<BTreeMap<String, CachedChunk>>,
}

/// A chunk that a stream has sent.
#[derive(Clone)]
pub(crate) struct CachedChunk {
    pub(crate) from: Index,
    pub(crate) next: Index,
    /// Whether the chunk ended before the newest entry, because it was long enough.
    pub(crate) is_full: bool,
    pub(crate) bytes: Bytes,
}
