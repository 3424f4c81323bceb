//! The state that all handlers share. Most files of `api` import this file, so it imports as few
//! of them as possible.

pub(crate) mod audit_log;
pub(crate) mod auth_policy;
pub(crate) mod outbox;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::http::HeaderValue;
use bitacora_admission::Admission;
use bitacora_config::Config;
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
use tokio::time::Instant;

use self::audit_log::AuditLog;
use self::auth_policy::AuthPolicy;
use self::outbox::{Outbox, PendingWrite};
use crate::store::{Store, SubscriptionId};

/// Shared state of the handlers. Each request gets a clone.
#[derive(Clone)]
pub struct App {
    parts: Arc<AppParts>,
    pub(crate) caches: Arc<Caches>,
}

impl App {
    /// Wraps the parts that `node` has built.
    pub fn new(parts: AppParts) -> Self {
        Self {
            parts: Arc::new(parts),
            caches: Arc::default(),
        }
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
    /// Shares the resources of this node between clients.
    pub admission: Admission,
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
    /// Runs slow work outside of the runtime's thread, and signals the shutdown of the node.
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
        Self {
            name,
            name_header,
            pid: std::process::id(),
            started: Instant::now(),
        }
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

/// What concurrent requests share, so that they do not repeat each other's work.
#[derive(Default)]
pub(crate) struct Caches {
    pub(crate) feeds: FeedCache,
    pub(crate) outbox: Outbox<PendingWrite>,
    pub(crate) audit: AuditLog,
    /// The newest activity of all members. The task that queries the members holds the lock
    /// meanwhile.
    pub(crate) activity: Arc<tokio::sync::Mutex<Option<CachedActivity>>>,
}

/// A response to `GET /v1/cluster/activity`.
pub(crate) struct CachedActivity {
    pub(crate) completed_at: Instant,
    pub(crate) json: Bytes,
}

/// The newest chunk for each cache key of a feed. Another stream that continues at the same index
/// sends this chunk instead of building it again.
pub(crate) type FeedCache = Mutex<BTreeMap<String, CachedChunk>>;

/// A chunk that a stream has sent.
#[derive(Clone)]
pub(crate) struct CachedChunk {
    pub(crate) id: SubscriptionId,
    /// The index at which the read began.
    pub(crate) from: Index,
    /// The index at which the next read continues.
    pub(crate) next: Index,
    /// Whether the chunk ended before the newest entry, because it was long enough.
    pub(crate) is_full: bool,
    /// The `purges_end` of the state before the read. After a later purge, nobody may get the chunk.
    pub(crate) purges_end: Index,
    pub(crate) bytes: Bytes,
}
