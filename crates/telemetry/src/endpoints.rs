//! Counts the requests of each endpoint of the HTTP server.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bitacora_os::lock;

use super::handles::Metrics;
use super::metrics::{HTTP_INTERNAL_REQUESTS, HTTP_REQUESTS, HttpStatus};
use super::recorder::{Counter, Labeled, Recorder, Series};

/// How the requests of an endpoint are counted and traced. `api` has the table of all endpoints.
#[derive(Debug, Clone, Copy)]
pub struct EndpointInfo {
    pub method: &'static str,
    /// The path, with parameters like `{key}`.
    pub route: &'static str,
    /// Whether a trace may begin here.
    pub is_traced: bool,
    /// Whether it is for other nodes, scrapes or probes.
    pub is_internal: bool,
}

/// Who has sent a request, which decides the metric that counts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestOrigin {
    Client,
    /// Another node, also if it forwards the request of a client; or a scrape or a probe.
    Internal,
}

/// Stands for all requests that match no endpoint.
const OTHER: EndpointInfo = EndpointInfo {
    method: "other",
    route: "other",
    is_traced: false,
    is_internal: false,
};

/// The metrics of all endpoints.
pub struct Endpoints {
    all: Vec<EndpointMetrics>,
    other: EndpointMetrics,
}

/// The metrics of one endpoint.
pub struct EndpointMetrics {
    pub endpoint: EndpointInfo,
    /// The counters by status code and origin. At first, only the one for 200 exists.
    codes: Mutex<BTreeMap<(u16, RequestOrigin), Counter>>,
    /// The responses of all endpoints together.
    responses: Labeled<HttpStatus, Counter>,
    recorder: Arc<Recorder>,
}

impl Metrics {
    /// Returns the metrics of the endpoints of the HTTP server. Their series exist from the first
    /// call on.
    pub fn endpoints(&self, all: impl Iterator<Item = EndpointInfo>) -> Endpoints {
        let one = |endpoint| EndpointMetrics::new(self, endpoint);
        Endpoints {
            all: all.map(one).collect(),
            other: one(OTHER),
        }
    }
}

impl Endpoints {
    /// The metrics of one endpoint. Requests that match none are counted together as `other`.
    pub fn find(&self, method: &str, route: &str) -> &EndpointMetrics {
        let is_match = |metrics: &&EndpointMetrics| {
            metrics.endpoint.route == route && metrics.endpoint.method == method
        };
        self.all.iter().find(is_match).unwrap_or(&self.other)
    }
}

impl EndpointMetrics {
    fn new(all: &Metrics, endpoint: EndpointInfo) -> Self {
        let metrics = Self {
            endpoint,
            codes: Mutex::default(),
            responses: all.api.http_responses.clone(),
            recorder: all.recorder.clone(),
        };
        metrics.count(200, metrics.counted_origin(RequestOrigin::Client), 0);
        metrics
    }

    /// Counts a response.
    pub fn record_response(&self, code: u16, origin: RequestOrigin) {
        let origin = self.counted_origin(origin);
        self.count(code, origin, 1);
        if origin == RequestOrigin::Client {
            self.responses.increment(HttpStatus::from_code(code));
        }
    }

    /// At an internal endpoint, every request counts as internal.
    const fn counted_origin(&self, origin: RequestOrigin) -> RequestOrigin {
        if self.endpoint.is_internal {
            RequestOrigin::Internal
        } else {
            origin
        }
    }

    fn count(&self, code: u16, origin: RequestOrigin, amount: u64) {
        let counter = || {
            let code = code.to_string();
            let EndpointInfo { method, route, .. } = self.endpoint;
            let labels = [("method", method), ("route", route), ("code", &code)];
            let metric = match origin {
                RequestOrigin::Client => &HTTP_REQUESTS,
                RequestOrigin::Internal => &HTTP_INTERNAL_REQUESTS,
            };
            Counter::new(&self.recorder, metric, &labels)
        };
        lock(&self.codes)
            .entry((code, origin))
            .or_insert_with(counter)
            .add(amount);
    }
}
