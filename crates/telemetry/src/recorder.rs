//! Typed handles over the crates `metrics` and `metrics-exporter-prometheus`, which record and
//! render all series.
//!
//! A recorder is a value, never the global one of the process.
//!
//! # Invariants
//! - Nothing is lost when several threads record in the same series.

use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::lock;
use metrics::{Key, Level, Metadata, Recorder as _};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};

use super::context::Exemplar;
use super::exemplars::{Exemplars, HistogramExemplars};
use super::labels::Label;

const METADATA: Metadata<'static> = Metadata::new("bitacora", Level::INFO, None);

/// The kind of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// Only increases while the process runs.
    Counter,
    /// A counter of seconds. The counters of the library are integers, so it is registered as a
    /// gauge.
    SecondsCounter,
    /// A counter whose value is kept elsewhere, and outlives the process. It is registered as a
    /// gauge, because the counters of the library cannot be reset.
    Total,
    /// Can increase and decrease.
    Gauge,
    /// Counts observations in buckets.
    Histogram(Buckets),
}

impl MetricKind {
    /// The kind as Prometheus calls it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Counter | Self::SecondsCounter | Self::Total => "counter",
            Self::Gauge => "gauge",
            Self::Histogram(_) => "histogram",
        }
    }
}

/// The buckets of a histogram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Buckets {
    /// Seconds, for disk operations.
    Disk,
    /// Seconds, for network operations.
    Net,
    /// Seconds, for whole requests, up to their longest timeout. A bound is less than 30 % above
    /// the one before, which limits the error of a quantile. The bounds are the preferred numbers
    /// R10 of ISO 3, and one more just above the default timeout of 5 s.
    Request,
    /// Seconds, for long operations.
    Long,
}

impl Buckets {
    /// The upper bounds of the buckets in ascending order, without infinity.
    pub const fn bounds(self) -> &'static [f64] {
        match self {
            Self::Disk => &[
                0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05,
                0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
            ],
            Self::Net => &[
                0.000_05, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.15,
                0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
            ],
            Self::Request => &[
                0.000_05, 0.000_063, 0.000_08, 0.000_1, 0.000_125, 0.000_16, 0.000_2, 0.000_25,
                0.000_315, 0.000_4, 0.000_5, 0.000_63, 0.000_8, 0.001, 0.001_25, 0.001_6, 0.002,
                0.002_5, 0.003_15, 0.004, 0.005, 0.006_3, 0.008, 0.01, 0.012_5, 0.016, 0.02, 0.025,
                0.031_5, 0.04, 0.05, 0.063, 0.08, 0.1, 0.125, 0.16, 0.2, 0.25, 0.315, 0.4, 0.5,
                0.63, 0.8, 1.0, 1.25, 1.6, 2.0, 2.5, 3.15, 4.0, 5.0, 5.1, 6.3, 8.0, 10.0, 12.5,
                16.0, 20.0, 25.0, 31.5, 40.0, 50.0, 63.0,
            ],
            Self::Long => &[0.001, 0.01, 0.05, 0.1, 0.25, 1.0, 2.5, 10.0, 60.0],
        }
    }
}

/// The definition of one metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetricSpec {
    /// Its full name.
    pub name: &'static str,
    pub kind: MetricKind,
    /// Names of its labels.
    pub labels: &'static [&'static str],
    /// The help text.
    pub help: &'static str,
}

/// All series of a node.
pub(super) struct Recorder {
    inner: PrometheusRecorder,
    pub(super) exemplars: Exemplars,
}

impl Recorder {
    /// Registers the help text and the buckets of every row. There are no series yet.
    pub(super) fn new(rows: &[MetricSpec]) -> Self {
        let mut builder = PrometheusBuilder::new();
        for row in rows {
            if let MetricKind::Histogram(buckets) = row.kind {
                let name = Matcher::Full(row.name.to_owned());
                // Fails only for an empty list of bounds, which no row has.
                builder = builder
                    .set_buckets_for_metric(name, buckets.bounds())
                    .unwrap_or_else(|_| PrometheusBuilder::new());
            }
        }
        let recorder = builder.build_recorder();
        for row in rows {
            let name = row.name.into();
            let help = row.help.into();
            match row.kind {
                MetricKind::Counter => recorder.describe_counter(name, None, help),
                MetricKind::SecondsCounter | MetricKind::Total | MetricKind::Gauge => {
                    recorder.describe_gauge(name, None, help);
                }
                MetricKind::Histogram(_) => recorder.describe_histogram(name, None, help),
            }
        }
        Self {
            inner: recorder,
            exemplars: Exemplars::default(),
        }
    }

    /// All series in the Prometheus text format, in no particular order.
    pub(super) fn render(&self) -> String {
        self.inner.handle().render()
    }

    pub(super) fn run_upkeep(&self) {
        self.inner.handle().run_upkeep();
    }
}

fn key(row: &MetricSpec, labels: &[(&'static str, &str)]) -> Key {
    let names: Vec<_> = labels.iter().map(|(name, _)| *name).collect();
    debug_assert_eq!(
        names, row.labels,
        "{}: the labels must be those of its row",
        row.name
    );
    let label =
        |(name, value): &(&'static str, &str)| metrics::Label::new(*name, (*value).to_owned());
    Key::from_parts(row.name, labels.iter().map(label).collect::<Vec<_>>())
}

/// A handle to one series, or to several.
pub(super) trait Series {
    /// Creates the series of this metric, with the given fixed labels.
    fn new(recorder: &Recorder, row: &MetricSpec, fixed_labels: &[(&'static str, &str)]) -> Self;
}

/// A value that only increases.
#[derive(Debug, Clone)]
pub struct Counter(metrics::Counter);

impl Series for Counter {
    fn new(recorder: &Recorder, row: &MetricSpec, fixed_labels: &[(&'static str, &str)]) -> Self {
        Self(
            recorder
                .inner
                .register_counter(&key(row, fixed_labels), &METADATA),
        )
    }
}

impl Counter {
    /// Adds 1.
    pub fn increment(&self) {
        self.0.increment(1);
    }

    /// Adds the given amount.
    pub fn add(&self, amount: u64) {
        self.0.increment(amount);
    }
}

/// A value that can increase and decrease.
#[derive(Debug, Clone)]
pub struct Gauge(metrics::Gauge);

impl Series for Gauge {
    fn new(recorder: &Recorder, row: &MetricSpec, fixed_labels: &[(&'static str, &str)]) -> Self {
        let gauge = recorder
            .inner
            .register_gauge(&key(row, fixed_labels), &METADATA);
        // The system may not report a value of the process. An unknown value must not look like 0.
        if row.name.starts_with("process_") && row.kind == MetricKind::Gauge {
            gauge.set(f64::NAN);
        }
        Self(gauge)
    }
}

impl Gauge {
    /// Sets the value. Exact up to 2^53.
    #[expect(
        clippy::cast_precision_loss,
        reason = "a gauge is a float, and no value reaches 2^53"
    )]
    pub fn set(&self, value: u64) {
        self.0.set(value as f64);
    }

    /// Sets the value to a duration, in seconds.
    pub fn set_duration(&self, duration: Duration) {
        self.0.set(duration.as_secs_f64());
    }

    /// Sets the value to a Unix time. The argument is in milliseconds, the metric in seconds.
    pub fn set_unix_ms(&self, unix_ms: u64) {
        self.set_duration(Duration::from_millis(unix_ms));
    }

    /// Sets the value to 1 or 0.
    pub fn set_bool(&self, value: bool) {
        self.set(u64::from(value));
    }

    /// Adds 1. See also [`Gauge::increment_scoped`].
    pub fn increment(&self) {
        self.0.increment(1.0);
    }

    /// Subtracts 1.
    pub fn decrement(&self) {
        self.0.decrement(1.0);
    }

    /// Adds 1 until the guard is dropped.
    #[must_use]
    pub fn increment_scoped(&self) -> GaugeGuard {
        self.increment();
        GaugeGuard(self.clone())
    }
}

/// A counter that is set: see [`MetricKind::Total`].
pub(super) type Total = Gauge;

/// Keeps a gauge increased by 1 until it is dropped.
pub struct GaugeGuard(Gauge);

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.decrement();
    }
}

/// A number of seconds that only increases.
#[derive(Debug, Clone)]
pub struct SecondsCounter {
    gauge: Gauge,
    total: Arc<Mutex<Duration>>,
}

impl Series for SecondsCounter {
    fn new(recorder: &Recorder, row: &MetricSpec, fixed_labels: &[(&'static str, &str)]) -> Self {
        Self {
            gauge: Gauge::new(recorder, row, fixed_labels),
            total: Arc::default(),
        }
    }
}

impl SecondsCounter {
    /// Sets the value, unless it is already greater.
    pub fn set(&self, value: Duration) {
        let mut total = lock(&self.total);
        *total = value.max(*total);
        self.gauge.set_duration(*total);
    }
}

/// Counts durations or numbers in buckets.
#[derive(Debug, Clone)]
pub struct Histogram {
    inner: metrics::Histogram,
    exemplars: Arc<HistogramExemplars>,
}

impl Series for Histogram {
    fn new(recorder: &Recorder, row: &MetricSpec, fixed_labels: &[(&'static str, &str)]) -> Self {
        let bounds = if let MetricKind::Histogram(buckets) = row.kind {
            buckets.bounds()
        } else {
            &[]
        };
        let inner = recorder
            .inner
            .register_histogram(&key(row, fixed_labels), &METADATA);
        Self {
            inner,
            exemplars: recorder.exemplars.register(row.name, fixed_labels, bounds),
        }
    }
}

impl Histogram {
    /// Records a duration, in seconds.
    pub fn observe(&self, duration: Duration) {
        self.inner.record(duration.as_secs_f64());
    }

    /// Records a duration. If it was measured in a recorded trace, `exemplar` links its bucket to
    /// that trace.
    pub fn observe_with_exemplar(&self, duration: Duration, exemplar: Option<Exemplar>) {
        self.observe(duration);
        if let Some(exemplar) = exemplar {
            self.exemplars.record(duration.as_secs_f64(), exemplar);
        }
    }
}

/// One series, or several, for each value of a label.
#[derive(Debug, Clone)]
pub struct Labeled<L, S>(Vec<S>, PhantomData<L>);

impl<L: Label, S: Series> Series for Labeled<L, S> {
    fn new(recorder: &Recorder, row: &MetricSpec, fixed_labels: &[(&'static str, &str)]) -> Self {
        let one = |value: &L| {
            S::new(
                recorder,
                row,
                &[fixed_labels, &[(L::NAME, value.as_str())]].concat(),
            )
        };
        Self(L::ALL.iter().map(one).collect(), PhantomData)
    }
}

impl<L: Label> Labeled<L, Counter> {
    /// Adds 1 to the counter of this value.
    pub fn increment(&self, value: L) {
        if let Some(counter) = self.0.get(value.ordinal()) {
            counter.increment();
        }
    }
}

impl<A: Label, B: Label> Labeled<A, Labeled<B, Counter>> {
    /// Adds 1 to the counter of these values.
    pub fn increment(&self, a: A, b: B) {
        if let Some(counters) = self.0.get(a.ordinal()) {
            counters.increment(b);
        }
    }
}

impl<L: Label> Labeled<L, Gauge> {
    /// Sets the gauge of this value.
    pub fn set(&self, label: L, value: u64) {
        if let Some(gauge) = self.0.get(label.ordinal()) {
            gauge.set(value);
        }
    }

    /// Sets the gauge of this value to 1 and the others to 0.
    pub fn set_one_hot(&self, label: L) {
        for (ordinal, gauge) in self.0.iter().enumerate() {
            gauge.set_bool(ordinal == label.ordinal());
        }
    }
}

impl<L: Label> Labeled<L, Histogram> {
    /// Records a duration in the histogram of this value.
    pub fn observe(&self, value: L, duration: Duration) {
        self.observe_with_exemplar(value, duration, None);
    }

    /// Like [`Histogram::observe_with_exemplar`].
    pub fn observe_with_exemplar(&self, value: L, duration: Duration, exemplar: Option<Exemplar>) {
        if let Some(histogram) = self.0.get(value.ordinal()) {
            histogram.observe_with_exemplar(duration, exemplar);
        }
    }
}
