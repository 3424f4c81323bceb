//! W3C trace context: the trace that a request belongs to, and the span that caused it.
//!
//! Format: <https://www.w3.org/TR/trace-context/#traceparent-header>. The header `tracestate` is
//! ignored and not forwarded: it is for specific tracing systems, and bitacora does not need it.

use std::collections::HashMap;
use std::time::Duration;

use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::{SpanContext, TraceContextExt, TraceFlags, TraceState};
use opentelemetry::{Context, TraceId};
use opentelemetry_sdk::propagation::TraceContextPropagator;

/// A position in a trace: the content of a `traceparent` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace id; never 0.
    pub trace: TraceId,
    /// The span id; never 0.
    pub span: u64,
    /// Whether the trace is recorded.
    pub is_sampled: bool,
}

/// A link from an observation to its trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exemplar {
    pub trace: TraceId,
    /// Time of the observation since 1970.
    pub unix: Duration,
}

/// Name of the header.
pub const TRACEPARENT: &str = "traceparent";

impl TraceContext {
    /// Parses a `traceparent` header; `None` if it is not valid. Versions after 00 may have more
    /// fields, which are ignored.
    pub fn parse(header: &str) -> Option<Self> {
        // The propagator would also accept short and signed numbers.
        let has_field_lengths = header.split('-').map(str::len).take(4).eq([2, 32, 16, 2]);
        if header.contains('+') || !has_field_lengths {
            return None;
        }
        let headers = HashMap::from([(TRACEPARENT.to_owned(), header.to_owned())]);
        let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &headers);
        let span = context.span().span_context().clone();
        span.is_valid().then(|| from_span_context(&span))
    }

    /// Formats the `traceparent` header.
    pub fn header(self) -> String {
        format!(
            "00-{}-{:016x}-{:02x}",
            self.trace,
            self.span,
            u8::from(self.is_sampled)
        )
    }
}

/// The process in which a span was created.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SpanOrigin {
    Local,
    Remote,
}

/// Converts a trace context to the type of the library.
pub(super) fn to_span_context(context: TraceContext, origin: SpanOrigin) -> SpanContext {
    let is_remote = origin == SpanOrigin::Remote;
    let flags = TraceFlags::default().with_sampled(context.is_sampled);
    SpanContext::new(
        context.trace,
        context.span.into(),
        flags,
        is_remote,
        TraceState::NONE,
    )
}

/// Converts a trace context of the library to ours.
pub(super) fn from_span_context(context: &SpanContext) -> TraceContext {
    TraceContext {
        trace: context.trace_id(),
        span: u64::from_be_bytes(context.span_id().to_bytes()),
        is_sampled: context.is_sampled(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLED: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn header_round_trips() {
        let context = TraceContext::parse(SAMPLED).unwrap();
        assert_eq!(
            context.trace.to_string(),
            "4bf92f3577b34da6a3ce929d0e0e4736"
        );
        assert_eq!(context.span, 0x00f0_67aa_0ba9_02b7);
        assert!(context.is_sampled);
        assert_eq!(context.header(), SAMPLED);
        let unsampled = SAMPLED.replace("-01", "-00");
        assert_eq!(TraceContext::parse(&unsampled).unwrap().header(), unsampled);
    }

    #[test]
    fn unknown_flags_and_later_versions_are_accepted() {
        let parse = |text: &str| TraceContext::parse(text).unwrap();
        assert!(parse(&SAMPLED.replace("-01", "-03")).is_sampled);
        assert!(!parse(&SAMPLED.replace("-01", "-02")).is_sampled);
        assert!(parse(&format!("cc{}-what-comes", &SAMPLED[2..])).is_sampled);
    }

    #[test]
    fn invalid_headers_are_ignored() {
        for text in [
            "",
            "00",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e473-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-1",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more",
            "00-+bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-é",
        ] {
            assert_eq!(TraceContext::parse(text), None, "{text}");
        }
    }
}
