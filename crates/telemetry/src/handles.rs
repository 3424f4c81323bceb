//! All metrics of a node, created once and passed to the other modules.
//!
//! While a request is processed, no text is built and no name is looked up.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bitacora_os::lock;
use bitacora_types::{ClusterId, NodeName};

use super::exposition::{self, Format};
use super::metrics::{
    ADMISSION_SHED, AdmissionMetrics, ApiMetrics, BUILD_INFO, CLUSTER_INFO, FaultMetrics,
    FollowerMetrics, Label as _, METRICS, MachineMetrics, OutputMetrics, PeerMetrics, RaftMetrics,
    Resource, StateMetrics, WRITTEN, WalMetrics,
};
use super::recorder::{Counter, Gauge, Recorder, Series};
use super::vitals::Vitals;

/// Maximum series of `bitacora_admission_shed_total`, besides those for all other tenants.
const SHED_SERIES_MAX: usize = 256;

/// All metrics of one node. Share it in an `Arc`. The help texts in [`super::metrics`] describe
/// what each metric means.
pub struct Metrics {
    /// Recent measurements, for the doctor.
    pub vitals: Vitals,
    /// Requests, writes and reads.
    pub api: ApiMetrics,
    /// What connections and requests hold.
    pub admission: AdmissionMetrics,
    /// Leadership, elections and the log indexes.
    pub raft: RaftMetrics,
    /// What a follower measures about its leader.
    pub follower: FollowerMetrics,
    /// The write-ahead log.
    pub wal: WalMetrics,
    /// The state and its snapshots.
    pub state: StateMetrics,
    /// The disk, the runtime and the process.
    pub machine: MachineMetrics,
    /// Log lines and traces.
    pub output: OutputMetrics,
    /// The series of `bitacora_admission_shed_total`, by resource and tenant.
    shed: Mutex<BTreeMap<(&'static str, String), Counter>>,
    pub(super) peers: Mutex<BTreeMap<NodeName, Peer>>,
    pub(super) recorder: Arc<Recorder>,
}

/// The revision of the source that this binary was built from, or `unknown`.
pub fn revision() -> &'static str {
    option_env!("BITACORA_REVISION").unwrap_or("unknown")
}

/// Whether this binary was built with Cargo's profile `dev` or `test`.
pub fn is_debug_build() -> bool {
    env!("BITACORA_PROFILE") == "debug"
}

impl Metrics {
    /// The metrics of a new node. All counters are 0.
    pub fn new() -> Self {
        let recorder = Arc::new(Recorder::new(METRICS));
        let build = [
            ("version", env!("CARGO_PKG_VERSION")),
            ("revision", revision()),
            ("rustc", env!("BITACORA_RUSTC")),
            ("profile", env!("BITACORA_PROFILE")),
        ];
        Gauge::new(&recorder, &BUILD_INFO, &build).set(1);
        let metrics = Self {
            admission: AdmissionMetrics::new(&recorder, &[]),
            shed: Mutex::default(),
            vitals: Vitals::default(),
            api: ApiMetrics::new(&recorder, &[]),
            raft: RaftMetrics::new(&recorder, &[]),
            follower: FollowerMetrics::new(&recorder, &[]),
            wal: WalMetrics::new(&recorder, &[]),
            state: StateMetrics::new(&recorder, &[]),
            machine: MachineMetrics::new(&recorder, &[]),
            output: OutputMetrics::new(&recorder, &[]),
            peers: Mutex::default(),
            recorder,
        };
        // Adding 0 creates a series, so that these metrics exist before their first use.
        for resource in Resource::ALL {
            metrics.add_shed(*resource, "anonymous", 0);
        }
        metrics.written_bytes("other").add(0);
        metrics
    }

    /// Counts a request that was refused, or a connection that was closed, at a tenant's expense.
    pub fn count_shed(&self, resource: Resource, tenant: &str) {
        self.add_shed(resource, tenant, 1);
    }

    /// The series of a tenant's writes. The caller limits their number.
    pub fn written_bytes(&self, tenant: &str) -> Counter {
        Counter::new(&self.recorder, &WRITTEN, &[("tenant", tenant)])
    }

    fn add_shed(&self, resource: Resource, tenant: &str, amount: u64) {
        let mut series = lock(&self.shed);
        let resource = resource.as_str();
        let has_series =
            series.len() < SHED_SERIES_MAX || series.contains_key(&(resource, tenant.to_owned()));
        let tenant = if has_series { tenant } else { "other" };
        let labels = [("resource", resource), ("tenant", tenant)];
        let counter = || Counter::new(&self.recorder, &ADMISSION_SHED, &labels);
        series
            .entry((resource, tenant.to_owned()))
            .or_insert_with(counter)
            .add(amount);
    }

    /// Publishes the id of the cluster and the name of this node.
    pub fn set_cluster_info(&self, cluster: ClusterId, name: &NodeName) {
        let cluster = cluster.to_string();
        let labels = [("cluster_id", cluster.as_str()), ("node_id", name.as_str())];
        Gauge::new(&self.recorder, &CLUSTER_INFO, &labels).set(1);
    }

    /// Returns the metrics of injected faults. Their series exist from the first call on.
    pub fn fault_metrics(&self) -> FaultMetrics {
        FaultMetrics::new(&self.recorder, &[])
    }

    /// All series in the Prometheus text format.
    pub fn render(&self) -> String {
        exposition::render(
            &self.recorder,
            Format::Prometheus,
            &self.hidden_label_prefixes(),
        )
    }

    /// All series in the OpenMetrics format, which can link buckets to traces.
    pub fn render_open_metrics(&self) -> String {
        exposition::render(
            &self.recorder,
            Format::OpenMetrics,
            &self.hidden_label_prefixes(),
        )
    }

    /// Sorts the observations of histograms into their buckets. Call it regularly: until then, or
    /// until the next scrape, each observation takes 16 bytes.
    pub fn run_upkeep(&self) {
        self.recorder.run_upkeep();
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

/// Another node that is or was a member.
pub(super) struct Peer {
    pub(super) metrics: Arc<PeerMetrics>,
    pub(super) is_visible: bool,
}
