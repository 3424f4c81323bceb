//! Exemplars: each bucket of a histogram links to the trace of its last traced request.
//! `metrics-exporter-prometheus` has none, so they are kept here and `exposition` adds them.
//!
//! # Invariants
//! - An exemplar belongs to the bucket that counts its value.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};

use bitacora_os::lock;

use super::context::Exemplar;

/// The exemplars of one histogram.
#[derive(Debug)]
pub(super) struct HistogramExemplars {
    bounds: &'static [f64],
    /// The last value and its trace, by the position of the bucket.
    buckets: Mutex<BTreeMap<usize, (f64, Exemplar)>>,
}

impl HistogramExemplars {
    pub(super) fn record(&self, value: f64, exemplar: Exemplar) {
        lock(&self.buckets).insert(self.bucket_index(value), (value, exemplar));
    }

    fn bucket_index(&self, value: f64) -> usize {
        self.bounds.partition_point(|bound| *bound < value)
    }
}

/// The exemplars of all histograms, by the text before `le=` in the lines of their buckets.
#[derive(Default)]
pub(super) struct Exemplars(Mutex<BTreeMap<String, Arc<HistogramExemplars>>>);

impl Exemplars {
    pub(super) fn register(
        &self,
        name: &str,
        labels: &[(&'static str, &str)],
        bounds: &'static [f64],
    ) -> Arc<HistogramExemplars> {
        let mut prefix = format!("{name}_bucket{{");
        for (label, value) in labels {
            // Writing to a String does not fail.
            let _ = write!(prefix, "{label}=\"{value}\",");
        }
        let new = || {
            Arc::new(HistogramExemplars {
                bounds,
                buckets: Mutex::default(),
            })
        };
        lock(&self.0).entry(prefix).or_insert_with(new).clone()
    }

    /// The value and the exemplar of the bucket that this line of text shows, if it has one.
    pub(super) fn find_for_line(&self, line: &str) -> Option<(f64, Exemplar)> {
        let (prefix, rest) = line.rsplit_once("le=\"")?;
        let (bound, _) = rest.split_once('"')?;
        let bound = bound.parse().ok()?;
        let histogram = lock(&self.0).get(prefix)?.clone();
        lock(&histogram.buckets)
            .get(&histogram.bucket_index(bound))
            .copied()
    }
}
