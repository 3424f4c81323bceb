//! Compares the table of metrics with the rendered metrics, the rules of the table and the
//! reference page.
//!
//! `tests/nodes/metrics.rs` checks the metrics of a real cluster.

#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bitacora_config::TimingConfig;
use bitacora_telemetry::Metrics;
use bitacora_telemetry::endpoints::{EndpointInfo, RequestOrigin};
use bitacora_telemetry::metrics::{
    self, AckResult, Buckets, METRICS, MetricKind, WriteOp, WriteResult,
};
use bitacora_types::{ClusterId, NodeName};

const KEY: EndpointInfo = EndpointInfo {
    method: "GET",
    route: "/v1/kv/{key}",
    is_traced: true,
    is_internal: false,
};
const LIVEZ: EndpointInfo = EndpointInfo {
    method: "GET",
    route: "/livez",
    is_traced: false,
    is_internal: true,
};

#[test]
fn the_reference_is_generated_from_the_metrics_table() {
    let path = "docs/reference/metrics.md";
    let content = metrics::reference_markdown();
    if std::env::var_os("UPDATE_GENERATED").is_some() {
        std::fs::write(path, &content).unwrap();
    }
    let found = std::fs::read_to_string(path).unwrap_or_default();
    let command = "UPDATE_GENERATED=1 cargo test --test telemetry";
    assert!(found == content, "{path} is out of date; run: {command}");
}

#[test]
fn every_name_follows_the_rules() {
    let mut names = BTreeSet::new();
    for row in METRICS {
        assert!(names.insert(row.name), "{} is there twice", row.name);
        let ours = ["bitacora_", "process_"]
            .iter()
            .any(|prefix| row.name.starts_with(prefix));
        assert!(ours, "{}", row.name);
        let is_counter = row.kind.as_str() == "counter";
        assert_eq!(is_counter, row.name.ends_with("_total"), "{}", row.name);
        assert!(row.help.ends_with('.'), "{}", row.name);
        if let MetricKind::Histogram(buckets) = row.kind {
            assert!(buckets.bounds().is_sorted());
            let unit = row.name.ends_with("_seconds") || row.name.ends_with("_entries");
            assert!(unit, "{}", row.name);
        }
    }
}

/// Label names by metric, as rendered.
fn parse_label_names(text: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut families: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for line in text
        .lines()
        .filter(|line| !line.starts_with('#') && !line.is_empty())
    {
        let (series, _) = line.rsplit_once(' ').unwrap();
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let histogram = METRICS.iter().find(|row| {
            let ends = ["_bucket", "_sum", "_count"];
            matches!(row.kind, MetricKind::Histogram(_))
                && name
                    .strip_prefix(row.name)
                    .is_some_and(|rest| ends.contains(&rest))
        });
        let family = histogram.map_or(name, |row| row.name);
        let labels = labels
            .trim_end_matches('}')
            .split(',')
            .filter(|label| !label.is_empty());
        let names = labels.map(|label| label.split_once('=').unwrap().0.to_owned());
        families.entry(family.to_owned()).or_default().extend(names);
    }
    families
}

#[test]
fn every_row_is_rendered_with_its_kind_and_labels_and_nothing_else_is() {
    let metrics = Metrics::new();
    let node2: NodeName = "node2".parse().unwrap();
    metrics.peer(&node2);
    metrics.set_visible_peers(&[&node2]);
    metrics.set_cluster_info(ClusterId::from_bytes([7; 16]), &node2);
    metrics.fault_metrics();
    metrics.endpoints([KEY, LIVEZ].into_iter());
    let text = metrics.render();
    let mut families = parse_label_names(&text);
    for row in METRICS {
        let kind = match row.kind {
            MetricKind::Counter | MetricKind::SecondsCounter | MetricKind::Total => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram(_) => "histogram",
        };
        assert!(
            text.contains(&format!("# TYPE {} {kind}\n", row.name)),
            "{}\n{text}",
            row.name
        );
        let mut labels = families.remove(row.name).unwrap();
        labels.remove("le");
        let expected: BTreeSet<String> = row.labels.iter().map(|&name| name.to_owned()).collect();
        assert_eq!(labels, expected, "{}", row.name);
    }
    assert!(families.is_empty(), "not in the table: {families:?}");
    assert!(!text.contains("summary"));
}

#[test]
fn every_label_combination_exists_from_the_start() {
    let metrics = Metrics::new();
    let text = metrics.render();
    let rejected = "bitacora_writes_total{op=\"delete\",result=\"rejected\"} 0";
    assert!(text.contains(rejected), "{text}");
    assert!(text.contains("bitacora_snapshots_total{op=\"install\",result=\"error\"} 0"));
    assert!(!text.contains("peer=\""), "there is no leader yet");
    let node2: NodeName = "node2".parse().unwrap();
    let node3: NodeName = "node3".parse().unwrap();
    metrics.peer(&node2);
    metrics.peer(&node3);
    metrics.set_visible_peers(&[&node2, &node3]);
    metrics.fault_metrics();
    metrics.endpoints(bitacora::api::observed_endpoints());
    let text = metrics.render();
    assert!(
        text.contains("bitacora_fault_active{kind=\"slow-disk\"} 0"),
        "{text}"
    );
}

#[test]
fn unsampled_process_metrics_are_nan() {
    let text = Metrics::new().render();
    for row in [
        "process_resident_memory_bytes",
        "process_start_time_seconds",
    ] {
        assert!(text.contains(&format!("\n{row} NaN\n")), "{row}: {text}");
    }
}

#[test]
fn two_nodes_in_one_process_have_separate_metrics() {
    let one = Metrics::new();
    let two = Metrics::new();
    one.api.writes.increment(WriteOp::Put, WriteResult::Ok);
    let series = |count| format!("bitacora_writes_total{{op=\"put\",result=\"ok\"}} {count}\n");
    assert!(one.render().contains(&series(1)));
    assert!(two.render().contains(&series(0)));
}

#[test]
fn a_request_is_counted_by_route_template_and_status() {
    let metrics = Metrics::new();
    let endpoints = metrics.endpoints([KEY].into_iter());
    endpoints
        .find("GET", "/v1/kv/{key}")
        .record_response(200, RequestOrigin::Client);
    endpoints
        .find("GET", "/v1/kv/{key}")
        .record_response(418, RequestOrigin::Client);
    endpoints
        .find("BREW", "/coffee/secret")
        .record_response(405, RequestOrigin::Client);
    let text = metrics.render();
    let line = |method, route, code| {
        let labels = format!("method=\"{method}\",route=\"{route}\",code=\"{code}\"");
        format!("bitacora_http_requests_total{{{labels}}} 1\n")
    };
    assert!(text.contains(&line("GET", "/v1/kv/{key}", 200)), "{text}");
    assert!(text.contains(&line("GET", "/v1/kv/{key}", 418)), "{text}");
    assert!(text.contains(&line("other", "other", 405)), "{text}");
    assert!(!text.contains("coffee"));
    for code in ["200", "405", "other"] {
        let line = format!("bitacora_http_responses_total{{code=\"{code}\"}} 1\n");
        assert!(text.contains(&line), "{text}");
    }
}

#[test]
fn every_status_of_the_api_is_counted_from_zero() {
    let text = Metrics::new().render();
    let document = bitacora::api::openapi_document();
    let paths = document["paths"].as_object().unwrap().values();
    let operations = paths.flat_map(|path| path.as_object().unwrap().values());
    let responses = operations.filter_map(|operation| operation["responses"].as_object());
    let statuses: BTreeSet<_> = responses.flat_map(|responses| responses.keys()).collect();
    assert!(statuses.len() > 10, "{statuses:?}");
    for status in statuses.into_iter().filter(|status| *status != "default") {
        let line = format!("bitacora_http_responses_total{{code=\"{status}\"}} 0\n");
        assert!(text.contains(&line), "{line}");
    }
}

#[test]
fn a_quantile_of_requests_is_wrong_by_less_than_30_percent_up_to_the_longest_timeout() {
    let bounds = Buckets::Request.bounds();
    assert!(bounds.is_sorted_by(|lower, upper| lower < upper && upper / lower < 1.3));
    assert!(bounds.last().unwrap() > &60.0);
}

#[test]
fn peer_metrics_are_exported_only_by_the_leader() {
    let metrics = Metrics::new();
    let node2 = "node2".parse().unwrap();
    let node22 = "node22".parse().unwrap();
    let peer = metrics.peer(&node2);
    metrics.peer(&node22);
    assert!(
        !metrics.render().contains("peer=\""),
        "a candidate has peers too"
    );
    metrics.set_visible_peers(&[&node2, &node22]);
    peer.acks.increment(AckResult::Success);
    peer.lag_entries.set(7);
    assert!(
        metrics
            .render()
            .contains("bitacora_replication_lag_entries{peer=\"node2\"} 7\n")
    );
    metrics.set_visible_peers(&[&node22]);
    let text = metrics.render();
    assert!(!text.contains("peer=\"node2\""), "{text}");
    assert!(text.contains("peer=\"node22\""));
    metrics.set_visible_peers(&[]);
    assert!(!metrics.render().contains("peer=\""));
    metrics.set_visible_peers(&[&node2]);
    let text = metrics.render();
    assert!(text.contains("bitacora_replication_lag_entries{peer=\"node2\"} 0\n"));
    let acks = "bitacora_replication_acks_total{peer=\"node2\",result=\"success\"} 1\n";
    assert!(text.contains(acks));
}

#[test]
fn probes_and_forwarded_requests_are_not_counted_as_requests_of_clients() {
    let metrics = Metrics::new();
    let endpoints = metrics.endpoints([KEY, LIVEZ].into_iter());
    endpoints
        .find("GET", "/livez")
        .record_response(200, RequestOrigin::Client);
    endpoints
        .find("GET", "/v1/kv/{key}")
        .record_response(200, RequestOrigin::Internal);
    let text = metrics.render();
    let count = |name| {
        text.lines()
            .filter(|line| line.starts_with(name) && line.ends_with(" 1"))
            .count()
    };
    assert_eq!(count("bitacora_http_requests_total"), 0);
    assert_eq!(count("bitacora_http_responses_total"), 0);
    assert_eq!(count("bitacora_http_internal_requests_total"), 2);
}

#[test]
fn duration_gauges_and_counters_are_exported_in_seconds() {
    let metrics = Metrics::new();
    metrics
        .follower
        .set_timing_options(&TimingConfig::default());
    metrics.machine.cpu.set(Duration::from_millis(1500));
    // A value that another thread read earlier does not decrease it.
    metrics.machine.cpu.set(Duration::from_millis(1400));
    metrics
        .state
        .snapshot_timestamp
        .set_unix_ms(1_700_000_000_250);
    let text = metrics.render();
    for line in [
        "bitacora_config_heartbeat_interval_seconds 0.1",
        "bitacora_config_election_timeout_max_seconds 1",
        "# TYPE process_cpu_seconds_total counter",
        "process_cpu_seconds_total 1.5",
        "bitacora_snapshot_timestamp_seconds 1700000000.25",
    ] {
        assert!(text.contains(&format!("{line}\n")), "{line}\n{text}");
    }
}

#[test]
fn nothing_is_lost_when_threads_record_in_the_same_series_during_scrapes() {
    let metrics = &Metrics::new();
    let record = |micros| {
        for _ in 0..20_000 {
            metrics
                .wal
                .fsync_duration
                .observe(Duration::from_micros(micros));
            metrics.api.http_in_flight.increment();
        }
    };
    std::thread::scope(|scope| {
        let threads = [50, 100, 400, 9_000_000].map(|micros| scope.spawn(move || record(micros)));
        while threads.iter().any(|thread| !thread.is_finished()) {
            (0..20).for_each(|_| metrics.run_upkeep());
            let text = metrics.render();
            let value = |name: &str| {
                text.lines()
                    .find_map(|line| line.strip_prefix(name))
                    .unwrap()
            };
            let all = value("bitacora_wal_fsync_duration_seconds_bucket{le=\"+Inf\"}");
            assert_eq!(all, value("bitacora_wal_fsync_duration_seconds_count"));
        }
    });
    let text = metrics.render();
    for line in [
        "bitacora_wal_fsync_duration_seconds_bucket{le=\"0.00005\"} 20000",
        "bitacora_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 80000",
        "bitacora_wal_fsync_duration_seconds_count 80000",
        "bitacora_http_requests_in_flight 80000",
    ] {
        assert!(text.contains(&format!("\n{line}\n")), "{line}\n{text}");
    }
    // The sum is a float. One lost observation would change it by 0.00005 or more.
    let sum = text
        .lines()
        .find_map(|line| line.strip_prefix("bitacora_wal_fsync_duration_seconds_sum "));
    assert!(
        (sum.unwrap().parse::<f64>().unwrap() - 180_011.0).abs() < 0.000_01,
        "{sum:?}"
    );
}

#[test]
fn a_gauge_guard_decrements_on_drop() {
    let metrics = Metrics::new();
    let held = metrics.api.http_in_flight.increment_scoped();
    assert!(
        metrics
            .render()
            .contains("bitacora_http_requests_in_flight 1\n")
    );
    drop(held);
    assert!(
        metrics
            .render()
            .contains("bitacora_http_requests_in_flight 0\n")
    );
}

#[test]
fn the_build_info_names_the_profile_of_this_build() {
    let profile = if cfg!(debug_assertions) {
        "debug"
    } else {
        "release"
    };
    assert!(
        Metrics::new()
            .render()
            .contains(&format!(",profile=\"{profile}\"}} 1\n"))
    );
}
