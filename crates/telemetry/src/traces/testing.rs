//! Collects spans in memory, for tests.

#![allow(missing_docs, reason = "the fields are those of a span")]

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use bitacora_os::clock::Clock;
use bitacora_os::fake::ManualClock;
use bitacora_os::lock;
use bitacora_os::random::Random;
use opentelemetry::trace::TracerProvider;
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    SdkTracer, SdkTracerProvider, Span as SdkSpan, SpanData, SpanProcessor,
};

use super::{Sampler, TraceContext, Traces};

/// A span that has ended.
#[derive(Debug)]
pub struct FinishedSpan {
    pub name: String,
    pub context: TraceContext,
    pub parent: TraceContext,
    pub links: Vec<TraceContext>,
    pub attributes: Vec<KeyValue>,
    /// On the monotonic clock, if the span was opened and ended with such times.
    pub started: Duration,
    pub ended: Duration,
}

/// Collects the spans that have ended.
#[derive(Debug, Clone, Default)]
pub struct SpanCollector(Arc<Mutex<Vec<FinishedSpan>>>);

impl SpanCollector {
    pub fn tracer(&self) -> SdkTracer {
        let provider = SdkTracerProvider::builder().with_span_processor(self.clone());
        provider.build().tracer("tests")
    }

    pub fn take(&self) -> Vec<FinishedSpan> {
        std::mem::take(&mut lock(&self.0))
    }
}

impl SpanProcessor for SpanCollector {
    fn on_start(&self, _span: &mut SdkSpan, _context: &Context) {}

    fn on_end(&self, span: SpanData) {
        let context = crate::context::from_span_context(&span.span_context);
        let start = SystemTime::UNIX_EPOCH + ManualClock::default().wall_unix();
        let at = |time: SystemTime| time.duration_since(start).unwrap_or_default();
        lock(&self.0).push(FinishedSpan {
            name: span.name.into_owned(),
            context,
            parent: TraceContext {
                span: u64::from_be_bytes(span.parent_span_id.to_bytes()),
                ..context
            },
            links: span
                .links
                .iter()
                .map(|link| crate::context::from_span_context(&link.span_context))
                .collect(),
            attributes: span.attributes,
            started: at(span.start_time),
            ended: at(span.end_time),
        });
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _timeout: Duration) -> OTelSdkResult {
        Ok(())
    }
}

/// Traces whose spans are collected.
pub fn collecting_traces(sampler: Sampler) -> (Traces, SpanCollector) {
    let collector = SpanCollector::default();
    let clock = Arc::new(ManualClock::default());
    (
        Traces::with_tracer(collector.tracer(), sampler, clock, Random::from_seed(7)),
        collector,
    )
}
