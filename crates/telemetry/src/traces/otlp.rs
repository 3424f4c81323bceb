//! Sends spans to the trace collector: OTLP over HTTP, with a queue and a separate thread.
//!
//! The OpenTelemetry libraries do the work. This file configures them and counts the spans.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bitacora_types::NodeName;
use opentelemetry::trace::TracerProvider;
use opentelemetry::{Context, InstrumentationScope, KeyValue};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::TelemetryResourceDetector;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider, Span, SpanData,
    SpanExporter, SpanProcessor,
};
use reqwest::blocking::Client;

use super::collector::{Collector, root_cause};
use super::requests::{self, RequestLayer};
use super::{Settings, TracesError};
use crate::metrics::OutputMetrics;

const NAME: &str = "bitacora";

/// Sends the spans of one node.
pub struct Exporter {
    provider: SdkTracerProvider,
    queue: Arc<Queue>,
}

/// Tracks the spans that are queued for the collector.
#[derive(Debug)]
struct Queue {
    waiting: AtomicUsize,
    capacity: usize,
    is_failing: AtomicBool,
    /// Why the last request got no response.
    network_error: Mutex<Option<String>>,
    metrics: OutputMetrics,
}

impl Exporter {
    /// Starts to send. The collector does not have to be reachable.
    pub(super) fn start(
        settings: &Settings,
        node: &NodeName,
        metrics: OutputMetrics,
    ) -> Result<Self, TracesError> {
        let queue = Arc::new(Queue {
            waiting: AtomicUsize::new(0),
            capacity: settings.queue_spans,
            is_failing: AtomicBool::new(false),
            network_error: Mutex::new(None),
            metrics,
        });
        let inner = otlp_exporter(&settings.collector, queue.clone())?;
        let config = BatchConfigBuilder::default()
            .with_max_queue_size(settings.queue_spans)
            .with_max_export_batch_size(settings.batch_spans)
            .with_scheduled_delay(settings.delay);
        let exporter = SpanCounting {
            inner,
            queue: queue.clone(),
        };
        let inner = BatchSpanProcessor::new(exporter, config.build());
        let provider = SdkTracerProvider::builder()
            // Sampling happens earlier: an unsampled request has no span.
            .with_sampler(Sampler::AlwaysOn)
            .with_span_limits(settings.span_limits)
            .with_resource(resource(node, &settings.attributes))
            .with_span_processor(SpanCounting {
                inner,
                queue: queue.clone(),
            });
        Ok(Self {
            provider: provider.build(),
            queue,
        })
    }

    /// Creates the spans of this node.
    pub(super) fn tracer(&self) -> SdkTracer {
        let scope = InstrumentationScope::builder(NAME).with_version(env!("CARGO_PKG_VERSION"));
        self.provider.tracer_with_scope(scope.build())
    }

    /// The layer that sends the spans of requests, for
    /// [`start`](crate::logging::start).
    pub fn layer(&self) -> RequestLayer {
        requests::layer(self.tracer())
    }

    /// Sends the waiting spans, but at most for `deadline`. Blocks.
    pub fn shutdown(&self, deadline: Duration) {
        if let Err(error) = self.provider.shutdown_with_timeout(deadline) {
            let left = self.queue.waiting.load(Ordering::Relaxed);
            tracing::warn!(event = "traces_lost", %error, left, "the last spans could not be sent");
        }
    }
}

fn otlp_exporter(
    collector: &Collector,
    queue: Arc<Queue>,
) -> Result<opentelemetry_otlp::SpanExporter, TracesError> {
    let client = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("traces-client".to_owned());
        let handle = thread.spawn_scoped(scope, || collector.client())?;
        let client = handle.join().unwrap_or_else(|panic| resume_unwind(panic));
        client.map_err(TracesError::Collector)
    })?;
    let mut builder = opentelemetry_otlp::SpanExporter::builder()
        .with_http()
        .with_http_client(CauseKeeping { client, queue })
        .with_endpoint(collector.url.as_str())
        .with_headers(collector.headers.clone())
        .with_timeout(collector.timeout);
    if let Some(compression) = collector.compression {
        builder = builder.with_compression(compression);
    }
    Ok(builder.build()?)
}

/// Keeps the cause of a failed request, which the library reports only as a network error.
#[derive(Debug)]
struct CauseKeeping {
    client: Client,
    queue: Arc<Queue>,
}

#[async_trait::async_trait]
impl HttpClient for CauseKeeping {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let response = self.client.send_bytes(request).await;
        let cause = response.as_ref().err().map(|error| root_cause(&**error));
        self.queue.replace_network_error(cause);
        response
    }
}

/// A processor or an exporter of the library. Counts the spans that pass through it.
#[derive(Debug)]
struct SpanCounting<T> {
    inner: T,
    queue: Arc<Queue>,
}

/// Counts the waiting spans, because the library drops spans silently if its queue is full.
impl SpanProcessor for SpanCounting<BatchSpanProcessor> {
    fn on_start(&self, _span: &mut Span, _context: &Context) {}

    fn on_end(&self, span: SpanData) {
        if self.queue.waiting.fetch_add(1, Ordering::Relaxed) >= self.queue.capacity {
            self.queue.waiting.fetch_sub(1, Ordering::Relaxed);
            self.queue.metrics.trace_spans_dropped.increment();
            return;
        }
        self.inner.on_end(span);
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.inner.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.inner.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}

/// Describes the sender: this node's name and version, unless `attributes` override them.
fn resource(node: &NodeName, attributes: &[KeyValue]) -> Resource {
    Resource::builder_empty()
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_service_name(NAME)
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_attribute(KeyValue::new("service.instance.id", node.to_string()))
        .with_attributes(attributes.to_vec())
        .build()
}

/// Counts and logs successes and failures.
impl SpanExporter for SpanCounting<opentelemetry_otlp::SpanExporter> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        self.queue.waiting.fetch_sub(spans, Ordering::Relaxed);
        let exported = self.inner.export(batch).await;
        self.queue.record_export(spans as u64, &exported);
        exported
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.inner.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}

impl Queue {
    fn replace_network_error(&self, cause: Option<String>) -> Option<String> {
        let slot = self.network_error.lock();
        std::mem::replace(&mut slot.unwrap_or_else(PoisonError::into_inner), cause)
    }

    /// Logs one line when the collector stops accepting spans, and one when it accepts them again.
    fn record_export(&self, spans: u64, exported: &OTelSdkResult) {
        let failed_before = self.is_failing.swap(exported.is_err(), Ordering::Relaxed);
        match exported {
            Ok(()) => {
                self.metrics.trace_spans_exported.add(spans);
                if failed_before {
                    tracing::info!(event = "traces_sent", "the collector accepts spans again");
                }
            }
            Err(error) => {
                self.metrics.trace_spans_dropped.add(spans);
                let cause = self.replace_network_error(None);
                if !failed_before {
                    let error = cause.unwrap_or_else(|| error.to_string());
                    tracing::warn!(
                        event = "traces_lost",
                        %error,
                        "the collector does not accept spans; they are dropped until it does"
                    );
                }
            }
        }
    }
}
