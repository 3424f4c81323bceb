//! The counters of a bench.

use std::time::Duration;

use hdrhistogram::Histogram;

use super::pace::Phase;
use super::report::{Latencies, Report, Summary, as_float};

/// All counters of a run.
#[derive(Default)]
pub struct Counters {
    /// Successful reads.
    pub reads: ResponseStats,
    /// Successful writes.
    pub writes: ResponseStats,
    /// Latencies since the last progress line, also during the warm-up.
    since_line: Durations,
    errors_since_line: u64,
    /// The report. During the run, it only has the errors.
    pub report: Report,
}

/// Successful reads, or successful writes.
#[derive(Default)]
pub struct ResponseStats {
    /// Of all responses after the warm-up. Responses after the end count too, because they are the
    /// slow ones.
    latencies: Durations,
    /// The number of responses during the measurement.
    count: u64,
}

/// Durations in nanoseconds, with three significant digits.
#[derive(Clone)]
struct Durations(Histogram<u64>);

impl Default for Durations {
    #[expect(clippy::expect_used, reason = "a histogram has up to five digits")]
    fn default() -> Self {
        Self(Histogram::new(3).expect("three digits are possible"))
    }
}

impl Durations {
    fn record(&mut self, time: Duration) {
        // Cannot fail, because the histogram grows.
        let _ = self.0.record(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    }

    /// A quantile of the durations, in milliseconds.
    fn ms(&self, quantile: f64) -> f64 {
        as_float(self.0.value_at_quantile(quantile)) / 1e6
    }
}

impl Counters {
    /// Counts a successful request. `phase`: when the response came.
    pub fn success(&mut self, is_write: bool, latency: Duration, phase: Phase) {
        self.since_line.record(latency);
        let answers = if is_write { &mut self.writes } else { &mut self.reads };
        answers.count += u64::from(phase == Phase::Measured);
        if phase != Phase::WarmUp {
            answers.latencies.record(latency);
        }
    }

    /// Counts a failed request, with or without a response.
    pub fn error(&mut self, what: &str, phase: Phase) {
        self.errors_since_line += 1;
        if phase != Phase::WarmUp {
            *self.report.errors.entry(what.to_owned()).or_default() += 1;
        }
    }

    /// Counts a connection that was lost during a request.
    pub fn connection_lost(&mut self, why: String) {
        self.report.connections_lost += 1;
        self.report.last_connection_error = Some(why);
    }

    /// Counts a connection that could not be made.
    pub fn connect_failed(&mut self, why: String) {
        self.report.connects_failed += 1;
        self.report.last_connection_error = Some(why);
    }

    /// The progress of the last second, in one line.
    pub fn progress(&mut self, elapsed: Duration) -> String {
        let times = std::mem::take(&mut self.since_line);
        let (seconds, count) = (elapsed.as_secs(), times.0.len());
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| times.ms(quantile));
        let errors = std::mem::take(&mut self.errors_since_line);
        format!(
            "{seconds:>4} s  {count:>8} requests/s  p50 {p50:.3} ms  p99 {p99:.3} ms  \
             max {max:.3} ms  errors {errors}"
        )
    }

    /// The summary of reads and writes together.
    pub fn all(&self, measured: Duration, keys: u32) -> Summary {
        let mut latencies = self.reads.latencies.clone();
        latencies.0 += &self.writes.latencies.0;
        let count = self.reads.count.saturating_add(self.writes.count);
        ResponseStats { latencies, count }.figures(measured, keys)
    }
}

impl ResponseStats {
    /// The summary for requests that each concern `keys` keys.
    pub fn figures(&self, measured: Duration, keys: u32) -> Summary {
        let ops = self.count.saturating_mul(u64::from(keys));
        let rate =
            |count| if measured.is_zero() { 0.0 } else { as_float(count) / measured.as_secs_f64() };
        let times = &self.latencies;
        Summary {
            ops,
            ops_per_second: rate(ops),
            requests: self.count,
            requests_per_second: rate(self.count),
            latency_ms: (!times.0.is_empty()).then(|| Latencies {
                p50: times.ms(0.5),
                p90: times.ms(0.9),
                p99: times.ms(0.99),
                p99_9: times.ms(0.999),
                max: times.ms(1.0),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    fn max(figures: &Summary) -> f64 {
        figures.latency_ms.unwrap().max.round()
    }

    #[test]
    fn warming_up_shows_in_the_progress_but_not_in_the_figures() {
        let mut tally = Counters::default();
        tally.success(true, MS, Phase::WarmUp);
        tally.success(true, MS, Phase::Measured);
        tally.error("503 no_leader", Phase::WarmUp);
        let figures = tally.writes.figures(2 * SECOND, 1);
        assert_eq!((figures.ops, figures.ops_per_second, max(&figures)), (1, 0.5, 1.0));
        assert_eq!(tally.reads.figures(SECOND, 1).latency_ms, None, "there were none");
        assert!(tally.report.errors.is_empty());
        let line = tally.progress(3 * SECOND);
        assert!(line.starts_with("   3 s         2 requests/s  p50 1.000 ms"), "{line}");
        assert!(line.ends_with("errors 1"));
        assert!(tally.progress(4 * SECOND).contains(" 0 requests/s"));
    }

    #[test]
    fn what_was_answered_after_the_end_is_slow_but_is_no_throughput() {
        let mut tally = Counters::default();
        tally.success(true, 5 * MS, Phase::After);
        let figures = tally.writes.figures(SECOND, 1);
        assert_eq!((figures.ops, max(&figures)), (0, 5.0));
    }

    #[test]
    fn reads_and_writes_are_apart_and_a_write_of_many_keys_counts_for_each() {
        let mut tally = Counters::default();
        tally.success(true, 4 * MS, Phase::Measured);
        tally.success(false, MS, Phase::Measured);
        let reads = tally.reads.figures(SECOND, 1);
        assert_eq!((reads.ops, max(&reads)), (1, 1.0));
        let writes = tally.writes.figures(SECOND, 16);
        assert_eq!((writes.ops, writes.requests), (16, 1));
        let all = tally.all(SECOND, 1);
        assert_eq!((all.ops, max(&all)), (2, 4.0));
        assert!(all.latency_ms.unwrap().p50 < 1.01);
    }
}
