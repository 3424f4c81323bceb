//! The report of a bench, as text and as JSON.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value as Json;

use crate::output;

use super::cpu::CpuUsage;
use super::pacer::ScheduleStats;

/// The whole report.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Report {
    /// The options of the run.
    pub parameters: Json,
    /// The duration of the measurement, in seconds.
    pub measured_s: f64,
    /// The summary of all requests.
    #[serde(flatten)]
    pub all: Summary,
    /// The summary of reads and of writes, if there were both.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub by_op: BTreeMap<String, Summary>,
    /// For an open loop: whether the rate was reached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleStats>,
    /// The CPU time during the measurement.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu: Option<CpuUsage>,
    /// The CPU time of all nodes for 1,000 operations, in milliseconds.
    pub server_cpu_ms_per_1000_ops: Option<f64>,
    /// The number of failed requests, by status and error code.
    pub errors: BTreeMap<String, u64>,
    /// How many connections were lost during a request.
    pub connections_lost: u64,
    /// How many connections could not be made.
    pub connects_failed: u64,
    /// The cause of the last connection error.
    pub last_connection_error: Option<String>,
}

/// Throughput and latency.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Summary {
    /// The number of keys that were read or set. A request with several keys counts for each.
    pub ops: u64,
    /// The same per second.
    pub ops_per_second: f64,
    /// The number of successful requests.
    pub requests: u64,
    /// The same per second.
    pub requests_per_second: f64,
    /// The latencies of requests or lines; null if none succeeded.
    pub latency_ms: Option<Latencies>,
}

/// Quantiles of the latency, in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Latencies {
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    #[serde(rename = "p99.9")]
    pub p99_9: f64,
    pub max: f64,
}

impl Report {
    /// The CPU time `seconds` for each 1,000 operations, in milliseconds.
    pub fn cpu_ms_per_1000_ops(&self, seconds: f64) -> Option<f64> {
        (self.all.ops > 0).then(|| seconds * 1_000_000.0 / as_float(self.all.ops))
    }

    /// The report as text.
    pub fn to_text(&self, title: &str) -> String {
        let summaries = self.summary_table(title);
        // Its heading is an empty line, which separates the two tables.
        let errors_and_cpu = output::format_table(&["", ""], &self.error_and_cpu_rows());
        format!("{summaries}\n{errors_and_cpu}\n\n{}", self.explanation())
    }

    /// Throughput and latency, with a column for all requests and one for each entry of `by_op`.
    fn summary_table(&self, title: &str) -> String {
        let mut head = vec![title, if self.by_op.is_empty() { "" } else { "all" }];
        head.extend(self.by_op.keys().map(String::as_str));

        let row = |name: &str, cell: fn(&Summary) -> String| {
            let mut cells = vec![name.to_owned(), cell(&self.all)];
            cells.extend(self.by_op.values().map(cell));
            cells
        };
        let mut rows = vec![
            row("ops/s", |summary| format!("{:.0}", summary.ops_per_second)),
            row("ops", |summary| summary.ops.to_string()),
            row("p50", |summary| format_latency(summary, |ms| ms.p50)),
            row("p90", |summary| format_latency(summary, |ms| ms.p90)),
            row("p99", |summary| format_latency(summary, |ms| ms.p99)),
            row("p99.9", |summary| format_latency(summary, |ms| ms.p99_9)),
            row("max", |summary| format_latency(summary, |ms| ms.max)),
        ];
        let has_several_keys_per_request = self.all.ops > self.all.requests;
        if has_several_keys_per_request {
            rows.push(row("requests/s", |summary| {
                format!("{:.0}", summary.requests_per_second)
            }));
        }
        output::format_table(&head, &rows)
    }

    /// The errors, and the CPU time of the nodes and of the bench. The latter matters because the
    /// bench competes with nodes on the same machine.
    fn error_and_cpu_rows(&self) -> Vec<Vec<String>> {
        let row = |name: &str, cell: String| vec![name.to_owned(), cell];
        let total: u64 = self.errors.values().sum();
        let mut rows = vec![row("errors", total.to_string())];
        for (label, count) in &self.errors {
            rows.push(row(&format!("  {label}"), count.to_string()));
        }
        rows.push(row("connections lost", self.connections_lost.to_string()));
        rows.push(row("connects failed", self.connects_failed.to_string()));
        if let Some(cause) = &self.last_connection_error {
            rows.push(row("  last cause", cause.clone()));
        }

        let Some(cpu) = &self.cpu else {
            return rows;
        };
        let server_total = match cpu.server_total_seconds() {
            Some(seconds) => self.format_cpu_time(seconds),
            None => "not known for all nodes".to_owned(),
        };
        rows.push(row("server CPU", server_total));
        for (name, seconds) in &cpu.nodes_s {
            rows.push(row(&format!("  {name}"), self.format_cpu_time(*seconds)));
        }
        for (name, reason) in &cpu.not_known {
            rows.push(row(&format!("  {name}"), format!("not known: {reason}")));
        }
        rows.push(row("bench CPU", self.format_cpu_time(cpu.bench_s)));
        rows
    }

    fn format_cpu_time(&self, seconds: f64) -> String {
        match self.cpu_ms_per_1000_ops(seconds) {
            Some(ms) => format!("{} per 1,000 ops ({seconds:.2} s)", format_ms(ms)),
            None => format!("{seconds:.2} s"),
        }
    }

    /// Explains what the latencies contain.
    fn explanation(&self) -> String {
        let Some(schedule) = &self.schedule else {
            return "Closed loop: each client sends its next request when it has its response. \
                    Latency counts from sending."
                .to_owned();
        };
        let open = format!(
            "Open loop: {} requests/s were due on a schedule. Latency counts from the time when a \
             request was due,\nso it contains the wait for a free client.",
            schedule.rate
        );
        if schedule.reached_target_rate() {
            return open;
        }
        let ScheduleStats {
            due, never_sent, ..
        } = schedule;
        format!(
            "{open}\nThe rate was NOT reached: {never_sent} of {due} requests were never sent and \
             do not count in the latencies.\nThe queue of waiting requests grew, so a longer run \
             would show longer latencies. Lower --rate,\nor raise --clients if the nodes were not \
             busy."
        )
    }
}

fn format_latency(summary: &Summary, quantile: fn(&Latencies) -> f64) -> String {
    output::or_dash(summary.latency_ms.as_ref().map(quantile).map(format_ms))
}

fn format_ms(value: f64) -> String {
    format!("{value:.3} ms")
}

#[expect(
    clippy::cast_precision_loss,
    reason = "numbers here are far below 2^52"
)]
pub(super) fn as_float(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(ops: u64, requests: u64) -> Summary {
        let latency_ms = Some(Latencies {
            p50: 1.0,
            p99_9: 2.5,
            ..Latencies::default()
        });
        Summary {
            ops,
            ops_per_second: 99.6,
            requests,
            requests_per_second: 6.2,
            latency_ms,
        }
    }

    fn report() -> Report {
        let cpu = CpuUsage {
            nodes_s: [("node1".to_owned(), 0.5), ("node2".to_owned(), 0.25)].into(),
            bench_s: 0.1,
            ..CpuUsage::default()
        };
        let errors = [("503 no_leader".to_owned(), 2)].into();
        Report {
            all: summary(1_600, 1_600),
            cpu: Some(cpu),
            errors,
            ..Report::default()
        }
    }

    fn row<'a>(text: &'a str, name: &str) -> Vec<&'a str> {
        let row = text
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap();
        row.split("  ")
            .map(str::trim)
            .filter(|cell| !cell.is_empty())
            .collect()
    }

    #[test]
    fn a_report_shows_speed_errors_and_cpu_by_node_and_in_sum() {
        let text = report().to_text("put");
        assert_eq!(row(&text, "ops/s "), ["100"]);
        assert_eq!(row(&text, "p99.9 "), ["2.500 ms"]);
        assert_eq!(row(&text, "  503 no_leader "), ["2"]);
        assert_eq!(
            row(&text, "server CPU "),
            ["468.750 ms per 1,000 ops (0.75 s)"]
        );
        assert_eq!(
            row(&text, "  node2 "),
            ["156.250 ms per 1,000 ops (0.25 s)"]
        );
        assert!(text.contains("Closed loop"));
    }

    #[test]
    fn unreachable_node_makes_cpu_total_unknown() {
        let mut report = report();
        let not_known = [("node3".to_owned(), "it is down".to_owned())].into();
        report.cpu.as_mut().unwrap().not_known = not_known;
        let text = report.to_text("put");
        assert_eq!(row(&text, "server CPU "), ["not known for all nodes"]);
        assert_eq!(row(&text, "  node3 "), ["not known: it is down"]);
    }

    #[test]
    fn reads_and_writes_have_their_columns_and_writes_of_many_keys_their_rows() {
        let mut mixed = report();
        mixed.by_op = [
            ("get".to_owned(), summary(9, 9)),
            ("put".to_owned(), summary(1, 1)),
        ]
        .into();
        let text = mixed.to_text("mixed");
        assert_eq!(row(&text, "mixed "), ["all", "get", "put"]);
        assert_eq!(row(&text, "ops "), ["1600", "9", "1"]);
        assert_eq!(row(&Report::default().to_text("put"), "p50 "), ["-"]);
        let batch = Report {
            all: summary(1_600, 100),
            ..Report::default()
        }
        .to_text("batch");
        assert_eq!(row(&batch, "ops/s "), ["100"]);
        assert_eq!(row(&batch, "requests/s "), ["6"]);
    }

    #[test]
    fn missed_rate_is_reported() {
        let of = |never_sent| {
            let schedule = Some(ScheduleStats {
                rate: 100,
                due: 1_000,
                never_sent,
            });
            Report {
                schedule,
                ..report()
            }
            .to_text("put")
        };
        assert!(of(0).contains("100 requests/s were due") && !of(0).contains("NOT reached"));
        assert!(of(300).contains("NOT reached: 300 of 1000"));
    }
}
