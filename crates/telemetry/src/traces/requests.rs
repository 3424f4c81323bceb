//! Spans of requests and of the functions that they call. They are `tracing` spans, which
//! tracing-opentelemetry sends.
//!
//! A function with `#[tracing::instrument(skip_all)]` has its own span if a recorded request calls
//! it. Otherwise there is no span, and the attribute costs only a check of the current span.

use opentelemetry::trace::TraceContextExt;
use opentelemetry::{Context, TraceId};
use opentelemetry_sdk::trace::SdkTracer;
use tracing::Metadata;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::filter::dynamic_filter_fn;
use tracing_subscriber::{Layer, Registry};

use super::Span;
use crate::context::{SpanOrigin, TraceContext, to_span_context};

/// The part of the process's subscriber that sends spans.
pub type RequestLayer = Box<dyn Layer<Registry> + Send + Sync>;

/// Target of the spans that may be the first of a trace on this node. All others need a parent.
const ROOT_TARGET: &str = "bitacora::request";

/// Creates the layer that sends the spans of recorded requests through `tracer`.
pub(super) fn layer(tracer: SdkTracer) -> RequestLayer {
    let is_ours =
        |callsite: &Metadata<'_>| callsite.is_span() && callsite.target().starts_with("bitacora");
    let filter = dynamic_filter_fn(move |span, context| {
        is_ours(span) && (span.target() == ROOT_TARGET || context.lookup_current().is_some())
    });
    let filter = filter
        .with_callsite_filter(move |callsite| {
            if is_ours(callsite) {
                Interest::sometimes()
            } else {
                Interest::never()
            }
        })
        .with_max_level_hint(LevelFilter::INFO);
    tracing_opentelemetry::layer()
        .with_tracer(tracer)
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_tracked_inactivity(false)
        .with_filter(filter)
        .boxed()
}

/// Opens the span of a recorded request, in the trace of `parent` or in a new one.
pub fn request_span(name: &str, parent: Option<TraceContext>) -> tracing::Span {
    // The level is `error`, so that no `log_level` can disable the span.
    let span = tracing::error_span!(
        target: ROOT_TARGET, parent: None, "request", otel.name = name, otel.kind = "server"
    );
    if let Some(parent) = parent {
        let parent = to_span_context(parent, SpanOrigin::Remote);
        let parent = Context::new().with_remote_span_context(parent);
        // Fails only if there is no layer, and then nothing is sent.
        let _ = span.set_parent(parent);
    }
    span
}

/// The trace of the running code; `None` if it is not recorded.
pub fn current_trace() -> Option<TraceId> {
    Span::current().context().map(|context| context.trace)
}

#[cfg(test)]
pub(crate) mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;
    use crate::traces::testing::SpanCollector;

    /// A layer whose spans are collected.
    pub(crate) fn collecting_layer() -> (RequestLayer, SpanCollector) {
        let collector = SpanCollector::default();
        (layer(collector.tracer()), collector)
    }

    #[tracing::instrument(skip_all)]
    fn work() -> Option<TraceId> {
        current_trace()
    }

    #[test]
    fn a_function_with_the_attribute_has_a_span_where_a_recorded_request_calls_it() {
        let (layer, collector) = collecting_layer();
        let client = TraceContext {
            trace: TraceId::from(5),
            span: 9,
            is_sampled: true,
        };
        tracing::subscriber::with_default(Registry::default().with(layer), || {
            assert_eq!(work(), None);
            assert_eq!(
                request_span("GET /v1/kv", Some(client)).in_scope(work),
                Some(TraceId::from(5))
            );
            assert_ne!(
                request_span("GET /v1/kv", None).in_scope(work),
                Some(TraceId::from(5))
            );
            assert_eq!(work(), None);
        });
        let spans = collector.take();
        let names: Vec<_> = spans.iter().map(|span| span.name.as_str()).collect();
        assert_eq!(names, ["work", "GET /v1/kv", "work", "GET /v1/kv"]);
        assert_eq!(
            (spans[0].parent, spans[1].parent),
            (spans[1].context, client)
        );
    }
}
