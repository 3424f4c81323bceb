//! The series of a node: creates them and records in them. `text` formats them.
//!
//! A recorder is a value, never the global one of the process.
//!
//! # Invariants
//! - ME1 Nothing is lost when several threads record in the same series. Recording takes no lock,
//!   except for an observation with an exemplar.
//! - ME2 An exemplar belongs to the bucket that counts its value.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::context::Exemplar;
use super::labels::Label;
use super::text;
use crate::os::lock;

/// The kind of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// Only increases while the process runs.
    Counter,
    /// A counter of seconds, with decimals.
    SecondsCounter,
    /// Can increase and decrease.
    Gauge,
    /// Counts observations in buckets.
    Histogram(Buckets),
}

impl MetricKind {
    /// The kind as Prometheus calls it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Counter | Self::SecondsCounter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram(_) => "histogram",
        }
    }

    /// The bounds of the buckets of a histogram.
    const fn bounds(self) -> &'static [u64] {
        if let Self::Histogram(buckets) = self { buckets.bounds() } else { &[] }
    }
}

/// The buckets of a histogram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Buckets {
    /// Seconds, for disk operations.
    Disk,
    /// Seconds, for network operations and whole requests.
    Net,
    /// Numbers of things.
    Size,
    /// Seconds, for long operations.
    Long,
}

impl Buckets {
    /// The upper bounds of the buckets in ascending order, without infinity. Those of durations are
    /// in nanoseconds.
    #[rustfmt::skip]
    pub const fn bounds(self) -> &'static [u64] {
        const US: u64 = 1_000; const MS: u64 = 1_000 * US; const SEC: u64 = 1_000 * MS;
        match self {
            Self::Disk => &[
                50 * US, 100 * US, 250 * US, 500 * US, MS, 2_500 * US, 5 * MS, 10 * MS, 25 * MS,
                50 * MS, 100 * MS, 250 * MS, 500 * MS, SEC, 2_500 * MS, 5 * SEC,
            ],
            Self::Net => &[
                50 * US, 250 * US, 500 * US, MS, 2_500 * US, 5 * MS, 10 * MS, 25 * MS, 50 * MS,
                100 * MS, 150 * MS, 250 * MS, 500 * MS, SEC, 2_500 * MS, 5 * SEC, 10 * SEC,
            ],
            Self::Size => &[1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024],
            Self::Long => &[
                MS, 10 * MS, 50 * MS, 100 * MS, 250 * MS, SEC, 2_500 * MS, 10 * SEC, 60 * SEC,
            ],
        }
    }

    /// Formats a bound or a value: a duration in seconds, or a number.
    pub fn format(self, value: u64) -> String {
        if self == Self::Size { value.to_string() } else { seconds(value).to_string() }
    }
}

/// Converts nanoseconds to seconds.
pub(super) fn seconds(nanos: u64) -> f64 {
    Duration::from_nanos(nanos).as_secs_f64()
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// One metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    /// Its full name.
    pub name: &'static str,
    /// Its kind.
    pub kind: MetricKind,
    /// Names of its labels.
    pub labels: &'static [&'static str],
    /// The help text.
    pub help: &'static str,
}

/// All series of a node, by name and labels.
#[derive(Default)]
pub(super) struct Recorder(pub(super) Mutex<BTreeMap<(&'static str, String), Arc<Recorded>>>);

/// What was recorded in one series. All its handles share it.
#[derive(Debug)]
pub(super) struct Recorded {
    pub(super) row: Row,
    /// A number, nanoseconds, or the bits of a gauge's float. For a histogram the sum. It can wrap
    /// after some months, which Prometheus treats like a restart.
    pub(super) value: AtomicU64,
    /// The buckets of a histogram. The last one has no bound.
    pub(super) buckets: Box<[Bucket]>,
}

/// The observations between two bounds.
#[derive(Debug, Default)]
pub(super) struct Bucket {
    pub(super) count: AtomicU64,
    /// The last observation that has an exemplar.
    pub(super) exemplar: Mutex<Option<(u64, Exemplar)>>,
}

impl Recorder {
    /// Returns the series with these labels. The first call creates it.
    fn series(&self, row: &Row, labels: &[(&'static str, &str)]) -> Arc<Recorded> {
        let names: Vec<_> = labels.iter().map(|(name, _)| *name).collect();
        debug_assert_eq!(names, row.labels, "{}: the labels must be those of its row", row.name);
        let new = || Arc::new(Recorded::new(*row));
        lock(&self.0).entry((row.name, text::labels(labels))).or_insert_with(new).clone()
    }
}

impl Recorded {
    fn new(row: Row) -> Self {
        // The system may not report a value of the process. An unknown value must not look like 0.
        let is_unknown = row.kind == MetricKind::Gauge && row.name.starts_with("process_");
        let value = if is_unknown { f64::NAN.to_bits() } else { 0 };
        let last = matches!(row.kind, MetricKind::Histogram(_)).then(Bucket::default);
        let buckets = row.kind.bounds().iter().map(|_| Bucket::default()).chain(last).collect();
        Self { row, value: value.into(), buckets }
    }
}

/// A handle to one series, or to several.
pub(super) trait Series {
    /// Creates the series of this row. `with` are labels with fixed values.
    fn new(recorder: &Recorder, row: &Row, with: &[(&'static str, &str)]) -> Self;
}

macro_rules! one_series {
    ($($handle:ident)+) => { $(impl Series for $handle {
        fn new(recorder: &Recorder, row: &Row, with: &[(&'static str, &str)]) -> Self {
            Self(recorder.series(row, with))
        }
    })+ };
}

one_series! { Counter Gauge SecondsCounter Histogram }

/// A value that only increases.
#[derive(Debug, Clone)]
pub struct Counter(Arc<Recorded>);

impl Counter {
    /// Adds 1.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `more`.
    pub fn add(&self, more: u64) {
        self.0.value.fetch_add(more, Ordering::Relaxed);
    }

    /// The value.
    pub fn get(&self) -> u64 {
        self.0.value.load(Ordering::Relaxed)
    }
}

/// A value that can increase and decrease.
#[derive(Debug, Clone)]
pub struct Gauge(Arc<Recorded>);

impl Gauge {
    /// Sets the value. Exact up to 2^53.
    #[expect(clippy::cast_precision_loss, reason = "a gauge is a float, and no value reaches 2^53")]
    pub fn set(&self, value: u64) {
        self.store(value as f64);
    }

    /// Sets the value to a duration, in seconds.
    pub fn set_duration(&self, duration: Duration) {
        self.store(duration.as_secs_f64());
    }

    /// Sets the value to a Unix time. The argument is in milliseconds, the metric in seconds.
    pub fn set_unix_ms(&self, unix_ms: u64) {
        self.set_duration(Duration::from_millis(unix_ms));
    }

    /// Sets the value to 1 or 0.
    pub fn set_bool(&self, value: bool) {
        self.set(u64::from(value));
    }

    /// Adds 1. See also [`Gauge::hold`].
    pub fn increment(&self) {
        self.add(1.0);
    }

    /// Subtracts 1.
    pub fn decrement(&self) {
        self.add(-1.0);
    }

    /// Adds 1 until the guard is dropped.
    #[must_use]
    pub fn hold(&self) -> Held {
        self.increment();
        Held(self.clone())
    }

    fn store(&self, value: f64) {
        self.0.value.store(value.to_bits(), Ordering::Relaxed);
    }

    fn add(&self, more: f64) {
        let sum = |bits| Some((f64::from_bits(bits) + more).to_bits());
        // Fails only if `sum` returns `None`.
        let _ = self.0.value.fetch_update(Ordering::Relaxed, Ordering::Relaxed, sum);
    }
}

/// Keeps a gauge increased by 1 until it is dropped.
pub struct Held(Gauge);

impl Drop for Held {
    fn drop(&mut self) {
        self.0.decrement();
    }
}

/// A number of seconds that only increases.
#[derive(Debug, Clone)]
pub struct SecondsCounter(Arc<Recorded>);

impl SecondsCounter {
    /// Sets the value, unless it is already greater.
    pub fn set(&self, total: Duration) {
        self.0.value.fetch_max(nanos(total), Ordering::Relaxed);
    }
}

/// Counts durations or numbers in buckets.
#[derive(Debug, Clone)]
pub struct Histogram(Arc<Recorded>);

impl Histogram {
    /// Records a duration.
    pub fn observe(&self, duration: Duration) {
        self.record(nanos(duration), None);
    }

    /// Records a duration. If it was measured in a recorded trace, `exemplar` links its bucket to
    /// that trace.
    pub fn observe_in(&self, duration: Duration, exemplar: Option<Exemplar>) {
        self.record(nanos(duration), exemplar);
    }

    /// Records a number.
    pub fn observe_count(&self, count: u64) {
        self.record(count, None);
    }

    fn record(&self, value: u64, exemplar: Option<Exemplar>) {
        let place = self.0.row.kind.bounds().partition_point(|bound| *bound < value);
        if let Some(bucket) = self.0.buckets.get(place) {
            bucket.count.fetch_add(1, Ordering::Relaxed);
            if let Some(exemplar) = exemplar {
                *lock(&bucket.exemplar) = Some((value, exemplar));
            }
        }
        self.0.value.fetch_add(value, Ordering::Relaxed);
    }
}

/// One series, or several, for each value of a label.
#[derive(Debug, Clone)]
pub struct By<L, S>(Vec<S>, PhantomData<L>);

impl<L: Label, S: Series> Series for By<L, S> {
    fn new(recorder: &Recorder, row: &Row, with: &[(&'static str, &str)]) -> Self {
        let one = |value: &L| S::new(recorder, row, &[with, &[(L::NAME, value.as_str())]].concat());
        Self(L::ALL.iter().map(one).collect(), PhantomData)
    }
}

impl<L: Label> By<L, Counter> {
    /// Adds 1 to the counter of this value.
    pub fn increment(&self, value: L) {
        if let Some(counter) = self.0.get(value.ordinal()) {
            counter.increment();
        }
    }
}

impl<A: Label, B: Label> By<A, By<B, Counter>> {
    /// Adds 1 to the counter of these values.
    pub fn increment(&self, a: A, b: B) {
        if let Some(counters) = self.0.get(a.ordinal()) {
            counters.increment(b);
        }
    }
}

impl<L: Label> By<L, Gauge> {
    /// Sets the gauge of this value.
    pub fn set(&self, of: L, value: u64) {
        if let Some(gauge) = self.0.get(of.ordinal()) {
            gauge.set(value);
        }
    }

    /// Sets the gauge of this value to 1 and the others to 0.
    pub fn set_only(&self, of: L) {
        for (place, gauge) in self.0.iter().enumerate() {
            gauge.set_bool(place == of.ordinal());
        }
    }
}

impl<L: Label> By<L, Histogram> {
    /// Records a duration in the histogram of this value.
    pub fn observe(&self, value: L, duration: Duration) {
        self.observe_in(value, duration, None);
    }

    /// Like [`Histogram::observe_in`].
    pub fn observe_in(&self, value: L, duration: Duration, exemplar: Option<Exemplar>) {
        if let Some(histogram) = self.0.get(value.ordinal()) {
            histogram.observe_in(duration, exemplar);
        }
    }
}
