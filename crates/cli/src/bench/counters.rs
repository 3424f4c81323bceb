//! The counters of a bench.

use std::time::Duration;

use hdrhistogram::Histogram;

use super::pacer::Phase;
use super::report::{Latencies, Report, Summary, as_float};
use super::workload::Access;

/// All counters of a run.
#[derive(Default)]
pub struct Counters {
    /// Successful reads.
    pub reads: ResponseStats,
    /// Successful writes.
    pub writes: ResponseStats,
    /// Latencies since the last progress line, also during the warm-up.
    interval_latencies: LatencyHistogram,
    interval_errors: u64,
    /// The report. During the run, it only has the errors.
    pub report: Report,
}

/// Successful reads, or successful writes.
#[derive(Default)]
pub struct ResponseStats {
    /// The latencies of all responses after the warm-up. Responses after the end count too, because
    /// they are the slow ones.
    latencies: LatencyHistogram,
    /// The number of responses during the measurement.
    count: u64,
}

/// Durations in nanoseconds, with three significant digits.
#[derive(Clone)]
struct LatencyHistogram(Histogram<u64>);

impl Default for LatencyHistogram {
    #[expect(clippy::expect_used, reason = "a histogram has up to five digits")]
    fn default() -> Self {
        Self(Histogram::new(3).expect("three digits are possible"))
    }
}

impl LatencyHistogram {
    fn record(&mut self, latency: Duration) {
        let nanoseconds = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        // Cannot fail, because the histogram grows.
        let _ = self.0.record(nanoseconds);
    }

    fn count(&self) -> u64 {
        self.0.len()
    }

    fn merge(&mut self, other: &Self) {
        self.0 += &other.0;
    }

    /// The quantiles of a report; `None` if nothing was recorded.
    fn quantiles(&self) -> Option<Latencies> {
        if self.0.is_empty() {
            return None;
        }
        Some(Latencies {
            p50: self.quantile_ms(0.5),
            p90: self.quantile_ms(0.9),
            p99: self.quantile_ms(0.99),
            p99_9: self.quantile_ms(0.999),
            max: self.quantile_ms(1.0),
        })
    }

    /// A quantile of the durations, in milliseconds.
    fn quantile_ms(&self, quantile: f64) -> f64 {
        as_float(self.0.value_at_quantile(quantile)) / 1e6
    }
}

impl Counters {
    /// Counts a successful request. `phase`: when the response came.
    pub fn record_success(&mut self, access: Access, latency: Duration, phase: Phase) {
        self.interval_latencies.record(latency);
        let responses = match access {
            Access::Read => &mut self.reads,
            Access::Write => &mut self.writes,
        };
        if phase == Phase::Measured {
            responses.count += 1;
        }
        if phase != Phase::WarmUp {
            responses.latencies.record(latency);
        }
    }

    /// Counts a failed request, with or without a response.
    pub fn record_error(&mut self, label: &str, phase: Phase) {
        self.interval_errors += 1;
        if phase != Phase::WarmUp {
            *self.report.errors.entry(label.to_owned()).or_default() += 1;
        }
    }

    /// Counts a connection that was lost during a request.
    pub fn record_connection_lost(&mut self, reason: String) {
        self.report.connections_lost += 1;
        self.report.last_connection_error = Some(reason);
    }

    /// Counts a connection that could not be made.
    pub fn record_connect_failure(&mut self, reason: String) {
        self.report.connects_failed += 1;
        self.report.last_connection_error = Some(reason);
    }

    /// The progress of the last second, in one line.
    pub fn take_progress_line(&mut self, elapsed: Duration) -> String {
        let latencies = std::mem::take(&mut self.interval_latencies);
        let seconds = elapsed.as_secs();
        let count = latencies.count();
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| latencies.quantile_ms(quantile));
        let errors = std::mem::take(&mut self.interval_errors);
        format!(
            "{seconds:>4} s  {count:>8} requests/s  p50 {p50:.3} ms  p99 {p99:.3} ms  \
             max {max:.3} ms  errors {errors}"
        )
    }

    /// The summary of reads and writes together.
    pub fn combined_summary(&self, measured: Duration, keys: u32) -> Summary {
        let mut latencies = self.reads.latencies.clone();
        latencies.merge(&self.writes.latencies);
        let count = self.reads.count.saturating_add(self.writes.count);
        ResponseStats { latencies, count }.summary(measured, keys)
    }
}

impl ResponseStats {
    /// The summary for requests that each concern `keys` keys.
    pub fn summary(&self, measured: Duration, keys: u32) -> Summary {
        let ops = self.count.saturating_mul(u64::from(keys));
        let rate = |count| {
            if measured.is_zero() {
                0.0
            } else {
                as_float(count) / measured.as_secs_f64()
            }
        };
        Summary {
            ops,
            ops_per_second: rate(ops),
            requests: self.count,
            requests_per_second: rate(self.count),
            latency_ms: self.latencies.quantiles(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    fn max(summary: &Summary) -> f64 {
        summary.latency_ms.unwrap().max.round()
    }

    #[test]
    fn warmup_counts_in_progress_but_not_in_summary() {
        let mut counters = Counters::default();
        counters.record_success(Access::Write, MS, Phase::WarmUp);
        counters.record_success(Access::Write, MS, Phase::Measured);
        counters.record_error("503 no_leader", Phase::WarmUp);
        let summary = counters.writes.summary(2 * SECOND, 1);
        assert_eq!(
            (summary.ops, summary.ops_per_second, max(&summary)),
            (1, 0.5, 1.0)
        );
        assert_eq!(
            counters.reads.summary(SECOND, 1).latency_ms,
            None,
            "there were none"
        );
        assert!(counters.report.errors.is_empty());
        let line = counters.take_progress_line(3 * SECOND);
        assert!(
            line.starts_with("   3 s         2 requests/s  p50 1.000 ms"),
            "{line}"
        );
        assert!(line.ends_with("errors 1"));
        assert!(
            counters
                .take_progress_line(4 * SECOND)
                .contains(" 0 requests/s")
        );
    }

    #[test]
    fn late_response_counts_for_latency_but_not_throughput() {
        let mut counters = Counters::default();
        counters.record_success(Access::Write, 5 * MS, Phase::Drain);
        let summary = counters.writes.summary(SECOND, 1);
        assert_eq!((summary.ops, max(&summary)), (0, 5.0));
    }

    #[test]
    fn reads_and_writes_are_separate_and_ops_count_keys() {
        let mut counters = Counters::default();
        counters.record_success(Access::Write, 4 * MS, Phase::Measured);
        counters.record_success(Access::Read, MS, Phase::Measured);
        let reads = counters.reads.summary(SECOND, 1);
        assert_eq!((reads.ops, max(&reads)), (1, 1.0));
        let writes = counters.writes.summary(SECOND, 16);
        assert_eq!((writes.ops, writes.requests), (16, 1));
        let all = counters.combined_summary(SECOND, 1);
        assert_eq!((all.ops, max(&all)), (2, 4.0));
        assert!(all.latency_ms.unwrap().p50 < 1.01);
    }
}
