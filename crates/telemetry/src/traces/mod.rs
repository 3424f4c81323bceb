//! Traces: the operations that a request caused, the node of each one, and its duration.
//!
//! Requests and the functions that they call have `tracing` spans (`requests`). The span of an
//! operation for many requests, like a batch of the log, comes from [`Traces::child_span`]. The
//! node that receives a request decides whether its trace is recorded. A request that is not
//! recorded has no spans.
//!
//! # Invariants
//! - A span that is not recorded allocates nothing.
//! - Recording never waits: finished spans go into a bounded queue. Spans that do not fit are
//!   dropped and counted.
//! - A span is recorded when it is dropped, so the span of a cancelled request is recorded too.

mod collector;
mod otlp;
pub(super) mod requests;
mod sampler;
mod settings;
mod span;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
mod variables;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bitacora_os::Os;
use bitacora_os::clock::Clock;
use bitacora_os::random::Random;
use bitacora_types::NodeName;
use opentelemetry::Context;
pub use opentelemetry::TraceId;
pub use opentelemetry::trace::SpanKind as Kind;
use opentelemetry::trace::{TraceContextExt, Tracer as _};
use opentelemetry_sdk::trace::SdkTracer;

pub use self::collector::CollectorError;
pub use self::otlp::Exporter;
pub use self::requests::{RequestLayer, current_trace, request_span};
pub use self::sampler::Sampler;
pub use self::settings::Settings;
pub use self::span::{Span, Value};

use super::context::{Exemplar, SpanOrigin, to_span_context};
pub use super::context::{TRACEPARENT, TraceContext};

use super::handles::Metrics;

/// If the wall clock differs this much from its expected time, it was changed.
const CLOCK_STEP_MIN: Duration = Duration::from_micros(100);

/// Creates spans. Clones share the tracer. [`Traces::disabled`] creates none.
#[derive(Clone)]
pub struct Traces(Option<Arc<Tracer>>);

struct Tracer {
    clock: Arc<dyn Clock>,
    /// Add this to the monotonic clock to get the wall clock, in nanoseconds.
    wall_offset_ns: AtomicU64,
    random: Random,
    sampler: Sampler,
    spans: SdkTracer,
}

/// Why traces cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum TracesError {
    #[error(transparent)]
    Collector(CollectorError),
    #[error(transparent)]
    Exporter(#[from] opentelemetry_otlp::ExporterBuildError),
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

impl Traces {
    /// Traces that record nothing.
    pub const fn disabled() -> Self {
        Self(None)
    }

    /// Starts to send spans with this node's name.
    ///
    /// # Errors
    /// The address of the collector is not valid, or the certificates for it cannot be used.
    pub fn start(
        settings: &Settings,
        node: &NodeName,
        os: &Os,
        metrics: &Metrics,
    ) -> Result<(Self, Exporter), TracesError> {
        let exporter = Exporter::start(settings, node, metrics.output.clone())?;
        let clock = os.clock.clone();
        let random = os.random.clone();
        let traces = Self::with_tracer(exporter.tracer(), settings.sampler, clock, random);
        Ok((traces, exporter))
    }

    fn with_tracer(
        spans: SdkTracer,
        sampler: Sampler,
        clock: Arc<dyn Clock>,
        random: Random,
    ) -> Self {
        Self(Some(Arc::new(Tracer {
            clock,
            wall_offset_ns: AtomicU64::new(0),
            random,
            sampler,
            spans,
        })))
    }

    /// Whether spans can be recorded at all.
    pub const fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// The exemplar for an observation that is made now in this trace; `None` if the trace is not
    /// recorded.
    pub fn exemplar(&self, context: Option<TraceContext>) -> Option<Exemplar> {
        let tracer = self.0.as_ref()?;
        let context = context?;
        let unix = tracer
            .clock
            .monotonic()
            .saturating_add(tracer.wall_offset());
        context.is_sampled.then_some(Exemplar {
            trace: context.trace,
            unix,
        })
    }

    /// Whether to record a received request. `incoming` is the trace context that its sender sent.
    pub fn is_sampled(&self, incoming: Option<TraceContext>) -> bool {
        self.0.as_ref().is_some_and(|tracer| {
            let trace =
                incoming.map_or_else(|| tracer.random_trace_id(), |incoming| incoming.trace);
            tracer.sampler.is_sampled(incoming, trace)
        })
    }

    /// Opens a child of a remote or saved span. Returns an empty span if the trace is not recorded.
    /// The start time is on this node's monotonic clock; `None` is now.
    pub fn child_span(
        &self,
        parent: Option<TraceContext>,
        name: &'static str,
        kind: Kind,
        started: Option<Duration>,
    ) -> Span {
        let Some(tracer) = &self.0 else {
            return Span::none();
        };
        let Some(parent) = parent.filter(|parent| parent.is_sampled) else {
            return Span::none();
        };
        let origin = if kind == Kind::Server {
            SpanOrigin::Remote
        } else {
            SpanOrigin::Local
        };
        let parent = to_span_context(parent, origin);
        let mut span = tracer.spans.span_builder(name).with_kind(kind);
        span.start_time = started.map(|at| tracer.to_system_time(at));
        let parent = Context::new().with_remote_span_context(parent);
        Span(Context::new().with_span(span.start_with_context(&tracer.spans, &parent)))
    }

    /// Ends a span at this time on this node's monotonic clock.
    pub fn end_span_at(&self, span: &Span, at: Duration) {
        if let Some(tracer) = &self.0 {
            span.0.span().end_with_timestamp(tracer.to_system_time(at));
        }
    }
}

impl Tracer {
    fn random_trace_id(&self) -> TraceId {
        // 0 is not a valid id. It occurs once in 2^128.
        TraceId::from(u128::from_be_bytes(self.random.next_bytes16()).max(1))
    }

    fn to_system_time(&self, at: Duration) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.wall_offset() + at
    }

    /// The difference between the wall clock and the monotonic clock. It changes only if the wall
    /// clock was changed, so that the spans of one node do not overlap because of measuring errors.
    fn wall_offset(&self) -> Duration {
        let cached = Duration::from_nanos(self.wall_offset_ns.load(Ordering::Relaxed));
        let before = self.clock.monotonic();
        let wall_offset = self.clock.wall_unix().saturating_sub(before);
        // If the thread was interrupted between the two readings, the difference means nothing.
        let elapsed = self.clock.monotonic().saturating_sub(before);
        let was_interrupted = elapsed > CLOCK_STEP_MIN / 2;
        let is_unchanged = wall_offset.abs_diff(cached) < CLOCK_STEP_MIN;
        if is_unchanged || (was_interrupted && !cached.is_zero()) {
            return cached;
        }
        let wall_offset_ns = u64::try_from(wall_offset.as_nanos()).unwrap_or(u64::MAX);
        self.wall_offset_ns.store(wall_offset_ns, Ordering::Relaxed);
        wall_offset
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::KeyValue;

    use super::testing::collecting_traces;
    use super::*;

    fn incoming(is_sampled: bool) -> TraceContext {
        TraceContext {
            trace: TraceId::from(5),
            span: 9,
            is_sampled,
        }
    }

    #[test]
    fn a_span_is_recorded_with_its_parent_when_it_is_dropped() {
        let (traces, collector) = collecting_traces(Sampler::default());
        let message = traces.child_span(Some(incoming(true)), "POST /append", Kind::Server, None);
        let at = Duration::from_millis;
        let batch = traces.child_span(message.context(), "wal.fsync", Kind::Internal, Some(at(2)));
        batch.set_attribute("bitacora.raft.first_index", 7);
        traces.end_span_at(&batch, at(5));
        drop(message);
        let spans = collector.take();
        let [batch, message] = &spans[..] else {
            panic!("{spans:?}")
        };
        assert_eq!(
            (message.context.trace, message.parent),
            (TraceId::from(5), incoming(true))
        );
        assert_eq!(
            (batch.context.trace, batch.parent),
            (TraceId::from(5), message.context)
        );
        assert_eq!(
            batch.attributes,
            vec![KeyValue::new("bitacora.raft.first_index", 7)]
        );
        assert_eq!((batch.started, batch.ended), (at(2), at(5)));
    }

    #[test]
    fn an_unsampled_request_has_no_span() {
        let (traces, collector) = collecting_traces(Sampler::default());
        let message = traces.child_span(Some(incoming(false)), "POST /append", Kind::Server, None);
        assert_eq!(message.context(), None);
        drop(traces.child_span(message.context(), "wal.fsync", Kind::Internal, None));
        drop(message);
        assert!(collector.take().is_empty());
        assert!(traces.is_sampled(None) && !traces.is_sampled(Some(incoming(false))));
        assert!(!Traces::disabled().is_sampled(Some(incoming(true))));
    }
}
