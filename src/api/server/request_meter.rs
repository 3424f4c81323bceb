//! Counts, times and traces one request.
//!
//! # Invariants
//! - Each request is counted exactly once, also if its future is dropped because its client has
//!   disconnected.

use axum::extract::Request;
use axum::http::Method;
use axum::response::Response;
use bitacora_telemetry::endpoints::{EndpointInfo, EndpointMetrics, RequestOrigin};
use bitacora_telemetry::traces::TraceId;
use bitacora_telemetry::{GaugeGuard, TraceContext};
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::common::headers::FORWARDED_BY;
use crate::api::common::request_trace::RequestTrace;

/// Counted when the client disconnects before its response. nginx uses the same code.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// The metrics and the trace of a request in flight.
pub(super) struct RequestMeter<'a> {
    counter: ResponseCounter<'a>,
    trace: RequestTrace,
    in_flight: GaugeGuard,
    started: Instant,
}

impl<'a> RequestMeter<'a> {
    /// Counts the request as in flight, and starts or continues its trace.
    pub(super) fn start(app: &'a App, route: &str, request: &Request) -> Self {
        let origin = if request.headers().contains_key(FORWARDED_BY) {
            RequestOrigin::Internal
        } else {
            RequestOrigin::Client
        };
        let started = Instant::now();
        let in_flight = app.metrics.api.http_in_flight.increment_scoped();
        let metrics = app.endpoints.find(request.method().as_str(), route);
        let trace = RequestTrace::start(&app.traces, &metrics.endpoint, request);
        Self {
            counter: ResponseCounter::new(metrics, origin),
            trace,
            in_flight,
            started,
        }
    }

    /// The endpoint under which the request is counted.
    pub(super) fn endpoint(&self) -> &'a EndpointInfo {
        &self.counter.metrics.endpoint
    }

    /// The trace context that the handler continues.
    pub(super) const fn trace(&self) -> Option<TraceContext> {
        self.trace.context
    }

    /// The span around all work for the request.
    pub(super) fn span(&self) -> tracing::Span {
        self.trace.span.clone()
    }

    /// Counts the response and ends the span. Returns the id of the trace, if the request has one.
    pub(super) fn finish(
        self,
        method: &Method,
        route: &str,
        response: &mut Response,
    ) -> Option<TraceId> {
        drop(self.in_flight);
        let elapsed = self.started.elapsed();
        self.counter.count(response.status().as_u16());
        self.trace.finish(method, route, response, elapsed)
    }
}

/// Counts a response with `status` when it is dropped.
pub(super) struct ResponseCounter<'a> {
    metrics: &'a EndpointMetrics,
    origin: RequestOrigin,
    status: u16,
}

impl<'a> ResponseCounter<'a> {
    pub(super) const fn new(metrics: &'a EndpointMetrics, origin: RequestOrigin) -> Self {
        Self {
            metrics,
            origin,
            status: CLIENT_CLOSED_REQUEST,
        }
    }

    pub(super) fn count(mut self, status: u16) {
        self.status = status;
    }
}

impl Drop for ResponseCounter<'_> {
    fn drop(&mut self) {
        self.metrics.record_response(self.status, self.origin);
    }
}
