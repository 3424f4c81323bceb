//! Admission control: shares a node's memory, sockets and time between tenants.
//!
//! Each connection has an [`Account`], and each request a [`Budget`] that draws on it. While a
//! resource is plentiful, one tenant may use all of it. When it is scarce:
//!
//! - What is held, memory and sockets, is taken back from the largest tenant (`ledger`).
//! - Work waits in a queue of its own tenant (`queue`), and so do the polls of requests on each
//!   thread (`scheduler`).
//!
//! Near the memory limit of the process, all tenants are refused (`process_memory`).
//!
//! `docs/adr/0030-admission-control.md` has the reasons and the sources.

mod budget;
mod ledger;
mod process_memory;
mod queue;
mod scheduler;
mod tenant;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::lock;
use bitacora_tasks::Tasks;
use bitacora_telemetry::Metrics;
use tokio::time::Instant;

pub use self::budget::{Account, Budget, OnShortage, Permit};
pub use self::process_memory::{HIGH_PERCENT, ProcessMemory, REFUSAL_PERCENT};
pub use self::queue::{WORK_UNITS_MAX, WorkPermit};
pub use self::scheduler::Scheduled;
pub use self::tenant::{Class, Tenant};
pub use bitacora_telemetry::metrics::Resource;

use self::ledger::{Ledger, Pool};
use self::queue::Queues;
use self::scheduler::Lanes;

/// Minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// What the requests and connections of a node may hold together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    /// Memory in bytes.
    pub memory_bytes: u64,
    /// File descriptors.
    pub sockets: u64,
}

/// A tenant has used up its share of a resource, or the node has too little memory for any. Nothing
/// was done, and a retry may succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub struct Exhausted(pub Resource);

impl fmt::Display for Exhausted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Resource::ProcessMemory => {
                f.write_str("the node is near its memory limit, and accepts only deletes")
            }
            shared => write!(
                f,
                "this tenant's share of the node's {} is in use",
                describe(shared)
            ),
        }
    }
}

/// A resource that was scarce: the node has refused a request or closed a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    /// The resource, in words.
    pub resource: &'static str,
    /// The tenant that has used too much of it.
    pub tenant: Tenant,
    /// When that last happened.
    pub at: Instant,
}

/// The admission control of one node. Clones share it.
#[derive(Clone)]
pub struct Admission(Arc<Shared>);

struct Shared {
    ledger: Mutex<Ledger>,
    memory: Arc<ProcessMemory>,
    queues: Queues,
    lanes: Lanes,
    shortages: Mutex<Shortages>,
    metrics: Arc<Metrics>,
    tasks: Tasks,
}

#[derive(Default)]
struct Shortages {
    last: Option<Shortage>,
    warned_at: Option<Instant>,
}

impl Admission {
    /// Creates the admission control of a node, with all of `capacity` free.
    pub fn new(
        capacity: Capacity,
        memory: ProcessMemory,
        metrics: Arc<Metrics>,
        tasks: Tasks,
    ) -> Self {
        metrics.admission.memory_max.set(capacity.memory_bytes);
        metrics.machine.memory_max.set(memory.max_bytes);
        metrics.admission.sockets_max.set(capacity.sockets);
        Self(Arc::new(Shared {
            ledger: Mutex::new(Ledger::new(capacity)),
            memory: Arc::new(memory),
            queues: Queues::default(),
            lanes: Lanes::default(),
            shortages: Mutex::default(),
            metrics,
            tasks,
        }))
    }

    /// Opens the account of a connection. It holds nothing yet.
    pub fn open_account(&self, tenant: Tenant) -> Account {
        Account::open(self.clone(), tenant)
    }

    /// The most recent shortage.
    pub fn last_shortage(&self) -> Option<Shortage> {
        lock(&self.0.shortages).last.clone()
    }

    /// The measured memory of the process.
    pub fn process_memory(&self) -> &Arc<ProcessMemory> {
        &self.0.memory
    }

    /// Updates the gauges.
    pub fn update_metrics(&self) {
        let used_bytes = self.0.memory.used_bytes().unwrap_or_default();
        self.0.metrics.machine.memory.set(used_bytes);
        let ledger = lock(&self.0.ledger);
        let metrics = &self.0.metrics.admission;
        metrics.memory.set(ledger.used(Pool::Memory));
        metrics.sockets.set(ledger.used(Pool::Sockets));
    }

    /// Counts a refusal or an eviction at the expense of `tenant`.
    fn record_shortage(&self, resource: Resource, tenant: &Tenant) -> Exhausted {
        self.0.metrics.count_shed(resource, &tenant.to_string());
        let mut shortages = lock(&self.0.shortages);
        let at = Instant::now();
        let shortage = Shortage {
            resource: describe(resource),
            tenant: tenant.clone(),
            at,
        };
        let is_warning_due = shortages
            .warned_at
            .is_none_or(|warned_at| at - warned_at >= WARNING_INTERVAL);
        if is_warning_due {
            shortages.warned_at = Some(at);
            tracing::warn!(
                event = "overloaded",
                resource = shortage.resource,
                %tenant,
                "a tenant exceeds its share: its requests are refused, or its connections closed"
            );
        }
        shortages.last = Some(shortage);
        Exhausted(resource)
    }
}

const fn describe(resource: Resource) -> &'static str {
    match resource {
        Resource::Memory => "memory for requests",
        Resource::ProcessMemory => "memory",
        Resource::Sockets => "sockets",
        Resource::Work => "capacity for writes and forwarded requests",
        Resource::Scans => "capacity for long reads",
    }
}
