//! Traces requests, and logs requests that fail.
//!
//! A node records reads and writes of clients if the sampler selects them, and messages with
//! entries if their sender records them. It never records heartbeats, votes, health checks and
//! scrapes: they are frequent, and metrics describe them better.

use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method};
use axum::response::Response;
use bitacora_telemetry::endpoints::EndpointInfo;
use bitacora_telemetry::traces::{TraceId, request_span};
use bitacora_telemetry::{Span, TraceContext, Traces};
use bitacora_types::whole_ms;

use super::headers::{ERROR_CODE, FORWARDED_BY, TRACEPARENT};

const TRACE_ID: HeaderName = HeaderName::from_static("trace-id");

/// The trace of a request in flight.
pub(crate) struct RequestTrace {
    /// The span around all work for the request.
    pub(crate) span: tracing::Span,
    recorded: Span,
    pub(crate) context: Option<TraceContext>,
    is_finished: bool,
}

fn incoming(headers: &HeaderMap) -> Option<TraceContext> {
    TraceContext::parse(headers.get(TRACEPARENT)?.to_str().ok()?)
}

/// Unknown methods share one name, as the conventions of OpenTelemetry demand.
fn method_label(method: &Method) -> &'static str {
    const KNOWN: [&str; 9] = [
        "GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS", "PATCH", "CONNECT", "TRACE",
    ];
    KNOWN
        .into_iter()
        .find(|name| *name == method.as_str())
        .unwrap_or("_OTHER")
}

/// Whether this node records the trace of a request.
fn is_recorded(
    traces: &Traces,
    endpoint: &EndpointInfo,
    request: &Request,
    incoming: Option<TraceContext>,
) -> bool {
    if !endpoint.is_traced || !traces.is_enabled() {
        return false;
    }
    if request.headers().contains_key(FORWARDED_BY) {
        // The node that the client contacted has decided.
        return incoming.is_some_and(|context| context.is_sampled);
    }
    traces.is_sampled(incoming)
}

impl RequestTrace {
    /// Starts or continues the trace of a request.
    pub(crate) fn start(traces: &Traces, endpoint: &EndpointInfo, request: &Request) -> Self {
        let method = method_label(request.method());
        let incoming = incoming(request.headers());
        let span = if is_recorded(traces, endpoint, request, incoming) {
            request_span(&format!("{method} {}", endpoint.route), incoming)
        } else {
            tracing::Span::none()
        };
        let recorded = Span::from_tracing(&span);
        recorded.set_attribute("http.request.method", method);
        recorded.set_attribute("http.route", endpoint.route);

        // If this node does not record the request, it still passes the client's trace context on.
        // If its own sampler has decided against the request, it clears the sampled flag, so that
        // the leader does not record it either.
        let propagated = incoming.map(|context| TraceContext {
            is_sampled: context.is_sampled && !traces.is_enabled(),
            ..context
        });
        let context = recorded.context().or(propagated);
        Self {
            span,
            recorded,
            context,
            is_finished: false,
        }
    }

    /// Ends the span. Returns the id of the trace, if the request has one.
    pub(crate) fn finish(
        mut self,
        method: &Method,
        route: &str,
        response: &mut Response,
        elapsed: Duration,
    ) -> Option<TraceId> {
        self.is_finished = true;
        let trace = self.context.map(|context| context.trace);
        let status = response.status();
        let code = if status.is_success() {
            None
        } else {
            response.headers().get(ERROR_CODE)
        };
        let code = code.and_then(|code| code.to_str().ok());
        self.recorded
            .set_attribute("http.response.status_code", u64::from(status.as_u16()));
        if let Some(code) = code {
            self.recorded.set_attribute("error.type", code);
        }
        if status.is_server_error() {
            self.recorded.set_error("");
            // At `debug`, because an outage fails every request and is logged elsewhere.
            tracing::debug!(
                event = "request_failed",
                %method,
                route,
                code = code.unwrap_or_default(),
                duration_ms = whole_ms(elapsed),
                trace_id = trace.map(tracing::field::display),
                "a request failed"
            );
        }
        if let Some(trace) = trace
            && let Ok(text) = HeaderValue::from_str(&trace.to_string())
        {
            response.headers_mut().entry(TRACE_ID).or_insert(text);
        }
        trace
    }
}

impl Drop for RequestTrace {
    fn drop(&mut self) {
        if !self.is_finished {
            self.recorded.set_error("the client disconnected");
        }
    }
}
