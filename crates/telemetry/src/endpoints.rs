//! Counts and times the requests of each endpoint of the HTTP server.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::lock;

use super::context::Exemplar;
use super::handles::Metrics;
use super::metrics::{HTTP_REQUEST_DURATION, HTTP_REQUESTS};
use super::recorder::{Counter, Histogram, Recorder, Series};

/// The metrics for these status codes exist from the start. The metric for another code is created
/// with the first response that has it.
const PREREGISTERED_CODES: [u16; 4] = [200, 500, 503, 504];

/// How the requests of an endpoint are counted and traced. `api` has the table of all endpoints.
#[derive(Debug, Clone, Copy)]
pub struct EndpointInfo {
    /// The method.
    pub method: &'static str,
    /// The path, with parameters like `{key}`.
    pub route: &'static str,
    /// Whether a trace may begin here.
    pub is_traced: bool,
}

/// Stands for all requests that match no endpoint.
const OTHER: EndpointInfo = EndpointInfo { method: "other", route: "other", is_traced: false };

/// The metrics of all endpoints.
pub struct Endpoints {
    all: Vec<EndpointMetrics>,
    other: EndpointMetrics,
}

/// The metrics of one endpoint.
pub struct EndpointMetrics {
    /// The endpoint.
    pub endpoint: EndpointInfo,
    duration: Histogram,
    /// By status code. The counter of a rare code is created with its first response.
    codes: Mutex<BTreeMap<u16, Counter>>,
    recorder: Arc<Recorder>,
}

impl Metrics {
    /// Returns the metrics of the endpoints of the HTTP server. Their series exist from the first
    /// call on.
    pub fn endpoints(&self, all: impl Iterator<Item = EndpointInfo>) -> Endpoints {
        let one = |endpoint| EndpointMetrics::new(&self.recorder, endpoint);
        Endpoints { all: all.map(one).collect(), other: one(OTHER) }
    }
}

impl Endpoints {
    /// The metrics of one endpoint. Requests that match none are counted together as `other`.
    pub fn find(&self, method: &str, route: &str) -> &EndpointMetrics {
        let is_match =
            |it: &&EndpointMetrics| it.endpoint.route == route && it.endpoint.method == method;
        self.all.iter().find(is_match).unwrap_or(&self.other)
    }
}

impl EndpointMetrics {
    fn new(recorder: &Arc<Recorder>, endpoint: EndpointInfo) -> Self {
        let labels = [("method", endpoint.method), ("route", endpoint.route)];
        let duration = Histogram::new(recorder, &HTTP_REQUEST_DURATION, &labels);
        let metrics =
            Self { endpoint, duration, codes: Mutex::default(), recorder: recorder.clone() };
        for code in PREREGISTERED_CODES {
            metrics.count(code, 0);
        }
        metrics
    }

    fn count(&self, code: u16, amount: u64) {
        let counter = || {
            let (code, EndpointInfo { method, route, .. }) = (code.to_string(), self.endpoint);
            let labels = [("method", method), ("route", route), ("code", &code)];
            Counter::new(&self.recorder, &HTTP_REQUESTS, &labels)
        };
        lock(&self.codes).entry(code).or_insert_with(counter).add(amount);
    }

    /// Records the status code and the latency of a response.
    pub fn record_response(&self, code: u16, elapsed: Duration, exemplar: Option<Exemplar>) {
        self.duration.observe_with_exemplar(elapsed, exemplar);
        self.count(code, 1);
    }
}
