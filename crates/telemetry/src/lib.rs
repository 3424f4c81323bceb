//! Metrics, logs and traces of a node.
//!
//! Other modules receive handles as arguments. Nothing here is global, so that two nodes can run in
//! one process. An exception is the log subscriber, one per process.

mod context;
pub mod endpoints;
mod exemplars;
mod exposition;
mod handles;
mod labels;
pub mod logging;
pub mod metrics;
mod peers;
mod recorder;
mod spanish;
pub mod traces;
pub mod vitals;

use std::sync::Arc;

pub use self::metrics::{FaultMetrics, PeerMetrics};
pub use context::{Exemplar, TraceContext};
pub use handles::{Metrics, is_debug_build, revision};
pub use recorder::{Counter, GaugeGuard};
pub use traces::{Span, Traces};

/// What a node records about itself. Clones share state.
#[derive(Clone)]
pub struct Telemetry {
    /// The metrics, for `/metrics`.
    pub metrics: Arc<Metrics>,
    /// Spans of requests.
    pub traces: Traces,
}
