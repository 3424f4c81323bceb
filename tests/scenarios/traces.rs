//! Tests traces as a collector receives them: real nodes, OTLP over HTTP, parents and links.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use opentelemetry_proto::tonic::trace::v1::span::SpanKind;

use crate::fixtures::traces::{TRACE_ID, TRACEPARENT, find_one, named, start_traced};
use crate::support;
use support::cluster::Cluster;
use support::collector::{Collector, Span};
use support::http::{get, post, put};
use support::{WAIT_TIMEOUT, eventually};

#[test]
fn a_batch_links_the_writes_it_carries_and_they_link_it() {
    let collector = Collector::start();
    let cluster = start_traced(&collector.url(), &[]);
    let leader = &cluster.nodes[cluster.leader()];
    // Write until a batch carries two writes, which depends on the machine's timing. A write that
    // two followers' disks committed may be acknowledged before its batch is on the leader's disk.
    let on_leader = format!("durable on {}", leader.name);
    let writes = |round: usize| {
        std::thread::scope(|scope| {
            for writer in 0..32 {
                scope.spawn(move || {
                    leader
                        .send(&put(format!("/v1/kv/{round}-{writer}"), "v"))
                        .expect_status(200)
                });
            }
        });
    };
    let mut round = 0;
    let batch = eventually("a batch with several writes", WAIT_TIMEOUT, || {
        writes(round);
        round += 1;
        let spans = collector.spans();
        let came_after = |(_, id): &(String, String)| {
            let is_write_span = |span: &&Span| span.id == *id && span.name == "kv.write";
            spans
                .iter()
                .find(is_write_span)
                .is_some_and(|write| write.events.contains(&on_leader))
        };
        let several = |s: &&Span| {
            s.name == "raft.append" && s.links.len() > 1 && s.links.iter().all(came_after)
        };
        spans.iter().find(several).cloned()
    });
    let linked = |span: &Span, to: &Span| {
        span.links
            .iter()
            .any(|(trace, id)| *trace == to.trace && *id == to.id)
    };
    for (trace, id) in &batch.links {
        let is_write_span = |span: &Span| span.id == *id && span.name == "kv.write";
        let spans = collector.wait_for_trace(trace, |spans| spans.iter().any(is_write_span));
        let write = find_one(&spans, "the write of a link", is_write_span);
        let is_child = batch.parent == write.id && batch.trace == write.trace;
        assert!(
            is_child || linked(write, &batch),
            "{write:#?} knows nothing of {batch:#?}"
        );
    }
}

#[test]
fn heartbeats_votes_probes_and_scrapes_have_no_spans() {
    let collector = Collector::start();
    let cluster = start_traced(&collector.url(), &[("OTEL_TRACES_SAMPLER", "always_on")]);
    for target in [
        "/metrics",
        "/livez",
        "/readyz",
        "/heartbeat",
        "/",
        "/v1/cluster",
        "/nothing",
    ] {
        let request = get(target).header("traceparent", TRACEPARENT);
        cluster.nodes[0].send(&request);
    }
    // The spans of this later write have arrived. Spans of the earlier requests would have arrived
    // too.
    cluster.nodes[0]
        .send(&put("/v1/kv/last", "v"))
        .expect_status(200);
    let all = eventually("the write's spans", WAIT_TIMEOUT, || {
        let spans = collector.spans();
        spans
            .iter()
            .any(|span| span.name == "raft.apply")
            .then_some(spans)
    });
    let names: BTreeSet<_> = all.iter().map(|span| span.name.as_str()).collect();
    let known: BTreeSet<_> = [
        "PUT /v1/kv/{key}",
        "forward",
        "kv.write",
        "raft.append",
        "wal.append",
        "wal.fsync",
        "POST /append",
        "raft.apply",
    ]
    .into();
    assert!(names.is_subset(&known), "{names:?}");
    assert!(all.iter().all(|span| span.trace != TRACE_ID), "{all:#?}");
}

#[test]
fn a_linearizable_read_shows_its_barrier_and_a_stale_one_has_none() {
    let collector = Collector::start();
    let cluster = start_traced(&collector.url(), &[]);
    let leader = &cluster.nodes[cluster.leader()];
    leader
        .send(&get("/v1/kv/none").header("traceparent", TRACEPARENT))
        .expect_status(404);
    let stale = TRACEPARENT.replace("4bf9", "5bf9");
    leader
        .send(&get("/v1/kv/none?consistency=stale").header("traceparent", stale))
        .expect_status(404);
    let spans = collector.wait_for_trace(TRACE_ID, |spans| spans.len() >= 2);
    let request = find_one(&spans, "the request", |s| s.kind == SpanKind::Server);
    let barrier = find_one(&spans, "the barrier", |s| s.name == "raft.read_barrier");
    assert_eq!(barrier.parent, request.id);
    assert_eq!(request.attributes["error.type"], "key_not_found");
    assert!(
        !request.is_error,
        "a missing key is not the server's failure"
    );
    let spans =
        collector.wait_for_trace(&TRACE_ID.replace("4bf9", "5bf9"), |spans| !spans.is_empty());
    assert_eq!(spans.len(), 1, "{spans:#?}");
}

#[test]
fn an_unsampled_trace_id_is_echoed_but_not_recorded() {
    let collector = Collector::start();
    let cluster = start_traced(&collector.url(), &[]);
    let leader = &cluster.nodes[cluster.leader()];
    let unsampled = TRACEPARENT.replace("-01", "-00");
    let receipt = leader
        .send(&put("/v1/kv/k", "v").header("traceparent", &unsampled))
        .expect_status(200);
    assert_eq!(receipt.field("trace_id"), TRACE_ID);
    let problem = leader.send(&post("/write", "no json").header("traceparent", &unsampled));
    let problem = problem.expect_status(400);
    assert_eq!(problem.field("trace_id"), TRACE_ID);
    assert_eq!(problem.header("trace-id"), Some(TRACE_ID));
    let recorded = leader.send(&put("/v1/kv/k", "v")).expect_status(200);
    let recorded = recorded.field("trace_id");
    let spans = collector.wait_for_trace(recorded.as_str().unwrap(), |s| {
        named(s, "raft.apply").len() == 3
    });
    assert!(!spans.is_empty());
    assert!(collector.spans().iter().all(|span| span.trace != TRACE_ID));
}

#[test]
fn open_metrics_histograms_have_trace_exemplars() {
    let collector = Collector::start();
    let cluster = start_traced(&collector.url(), &[]);
    let leader = &cluster.nodes[cluster.leader()];
    leader
        .send(&put("/v1/kv/k", "v").header("traceparent", TRACEPARENT))
        .expect_status(200);
    leader
        .send(&get("/v1/kv/k").header("traceparent", TRACEPARENT))
        .expect_status(200);
    let scrape =
        get("/metrics").header("accept", "application/openmetrics-text;version=1.0.0;q=0.9");
    let has_exemplar = |text: &str, metric: &str| {
        let exemplar = format!(" # {{trace_id=\"{TRACE_ID}\"}} ");
        text.lines()
            .any(|line| line.starts_with(metric) && line.contains(&exemplar))
    };
    let text = eventually("both followers' acknowledgements", WAIT_TIMEOUT, || {
        let response = leader.send(&scrape).expect_status(200);
        let media = response.header("content-type").unwrap().to_owned();
        assert_eq!(
            media,
            "application/openmetrics-text; version=1.0.0; charset=utf-8"
        );
        let text = response.text();
        has_exemplar(&text, "bitacora_replication_ack_duration_seconds_bucket").then_some(text)
    });
    for metric in ["write", "read"] {
        assert!(
            has_exemplar(&text, &format!("bitacora_{metric}_duration_seconds_bucket")),
            "{text}"
        );
    }
    assert!(
        text.ends_with("\n# EOF\n") && !text.contains("\n\n"),
        "{text}"
    );
    let plain = leader.send(&get("/metrics")).expect_status(200);
    assert_eq!(
        plain.header("content-type").unwrap(),
        "text/plain; version=0.0.4; charset=utf-8"
    );
    assert!(!plain.text().contains("trace_id") && !plain.text().contains("# EOF"));
}

#[test]
fn without_a_collector_there_are_no_traces_and_a_clients_own_trace_still_comes_back() {
    let cluster = Cluster::start_three();
    let follower = &cluster.nodes[cluster.followers()[0]];
    let receipt = follower
        .send(&put("/v1/kv/k", "v").header("traceparent", TRACEPARENT))
        .expect_status(200);
    assert_eq!(
        receipt.field("trace_id"),
        TRACE_ID,
        "through the leader, too"
    );
    let receipt = follower.send(&put("/v1/kv/k", "v")).expect_status(200);
    assert_eq!(receipt.field("trace_id"), serde_json::Value::Null);
    let broken = put("/v1/kv/k", "v").header("traceparent", "00-zz-zz-01");
    assert_eq!(
        follower.send(&broken).expect_status(200).header("trace-id"),
        None
    );
}

#[test]
fn an_unreachable_collector_only_drops_spans() {
    // A port without a listener.
    let live = Collector::start().port;
    let dead = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    assert_ne!(live, dead);
    let mut cluster = start_traced(&format!("http://127.0.0.1:{dead}"), &[]);
    let leader = cluster.leader();
    for key in 0..50 {
        cluster.nodes[leader]
            .send(&put(format!("/v1/kv/{key}"), "v"))
            .expect_status(200);
    }
    let dropped =
        |cluster: &Cluster| cluster.nodes[leader].metric("bitacora_trace_spans_dropped_total", "");
    eventually("spans are dropped and counted", WAIT_TIMEOUT, || {
        (dropped(&cluster) > 0.0).then_some(())
    });
    // The node counts the loss first, then logs it.
    let (logged, lines) = eventually("the loss is logged", WAIT_TIMEOUT, || {
        let lines = cluster.nodes[leader].log_text();
        let logged = lines
            .lines()
            .filter(|line| line.contains("traces_lost"))
            .count();
        (logged > 0).then_some((logged, lines))
    });
    assert_eq!(logged, 1, "logged once, not with every batch: {lines}");
    assert_eq!(
        cluster.nodes[leader].stop(),
        0,
        "and it still stops cleanly"
    );
}

#[test]
fn an_unsupported_setting_is_logged_and_does_not_prevent_startup() {
    let cluster = start_traced(
        "http://127.0.0.1:9",
        &[("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")],
    );
    let by_node: HashMap<_, _> = cluster
        .nodes
        .iter()
        .map(|node| (&node.name, node.log_text()))
        .collect();
    for (name, text) in by_node {
        assert!(
            text.contains("traces are off") && text.contains("4318"),
            "{name}: {text}"
        );
    }
}

#[test]
fn a_write_with_acks_all_has_a_durability_event_per_node() {
    let collector = Collector::start();
    let cluster = start_traced(&collector.url(), &[]);
    let leader = &cluster.nodes[cluster.leader()];
    leader
        .send(&put("/v1/kv/k?acks=all", "v").header("traceparent", TRACEPARENT))
        .expect_status(200);
    let spans = collector.wait_for_trace(TRACE_ID, |spans| !named(spans, "kv.write").is_empty());
    let write = named(&spans, "kv.write")[0];
    for node in &cluster.nodes {
        let event = format!("durable on {}", node.name);
        assert!(write.events.contains(&event), "{event}: {write:#?}");
    }
}

#[test]
fn a_forwarded_request_inherits_the_sampling_decision() {
    let collector = Collector::start();
    let half = [
        ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"),
        ("OTEL_TRACES_SAMPLER_ARG", "0.5"),
    ];
    let cluster = start_traced(&collector.url(), &half);
    let leader = cluster.nodes[cluster.leader()].name.clone();
    let follower = &cluster.nodes[cluster.followers()[0]];
    for key in 0..60 {
        follower
            .send(&put(format!("/v1/kv/{key}"), "v"))
            .expect_status(200);
    }
    let is_leader_span = |span: &Span| span.kind == SpanKind::Server && span.node == leader;
    let served = eventually("some of sixty writes are recorded", WAIT_TIMEOUT, || {
        let spans: Vec<_> = collector
            .spans()
            .into_iter()
            .filter(is_leader_span)
            .collect();
        (spans.len() >= 10).then_some(spans)
    });
    assert!(
        served.iter().all(|span| !span.parent.is_empty()),
        "{served:#?}"
    );
}

#[test]
fn an_invalid_peer_message_creates_no_span() {
    let collector = Collector::start();
    let cluster = start_traced(&collector.url(), &[]);
    let junk = post("/snapshot", "junk").header("traceparent", TRACEPARENT);
    cluster.nodes[0].send(&junk).expect_status(400);
    let connection = support::http::Connection::open(cluster.nodes[0].port).unwrap();
    let mut stream = support::peer_stream::PeerStream::open(connection, "/append");
    let response = stream.call(TRACEPARENT.as_bytes(), b"junk");
    response.unwrap().expect_status(400);
    cluster.nodes[0]
        .send(&put("/v1/kv/last", "v"))
        .expect_status(200);
    eventually("what came after it", WAIT_TIMEOUT, || {
        collector
            .spans()
            .iter()
            .any(|span| span.name == "raft.apply")
            .then_some(())
    });
    assert!(collector.spans().iter().all(|span| span.trace != TRACE_ID));
}

#[test]
fn a_client_disconnect_leaves_a_failed_span_and_is_counted() {
    let collector = Collector::start();
    let mut cluster = start_traced(&collector.url(), &[]);
    let leader = cluster.leader();
    for follower in cluster.followers() {
        cluster.nodes[follower].pause();
    }
    let node = &cluster.nodes[leader];
    let request = put("/v1/kv/k", "v").header("traceparent", TRACEPARENT);
    node.try_send(&request.timeout(Duration::from_millis(500)))
        .unwrap_err();
    let spans = collector.wait_for_trace(TRACE_ID, |spans| {
        !named(spans, "PUT /v1/kv/{key}").is_empty()
    });
    assert!(named(&spans, "PUT /v1/kv/{key}")[0].is_error, "{spans:#?}");
    assert_eq!(
        node.metric("bitacora_http_requests_total", "code=\"499\""),
        1.0
    );
    assert_eq!(
        node.metric("bitacora_writes_total", "op=\"put\",result=\"unknown\""),
        1.0
    );
}

#[test]
fn retries_to_a_dead_follower_add_a_bounded_number_of_spans() {
    let collector = Collector::start();
    let mut cluster = start_traced(&collector.url(), &[]);
    let leader = cluster.leader();
    let gone = cluster.followers()[0];
    cluster.nodes[gone].kill();
    let leader = &cluster.nodes[leader];
    leader
        .send(&put("/v1/kv/k", "v").header("traceparent", TRACEPARENT))
        .expect_status(200);
    let peer = format!("peer=\"{}\"", cluster.nodes[gone].name);
    let failed = || leader.metric("bitacora_replication_acks_total", &peer);
    let before = failed();
    eventually("many more attempts", WAIT_TIMEOUT, || {
        (failed() >= before + 12.0).then_some(())
    });
    let tries = collector.spans();
    let tries = tries
        .iter()
        .filter(|s| s.trace == TRACE_ID && s.name == "POST /append" && s.is_error);
    assert!(
        (1..=8).contains(&tries.count()),
        "of a dozen attempts those of the first two seconds"
    );
}

#[test]
#[cfg(target_os = "linux")]
fn spans_reach_a_collector_over_tls() {
    let (collector, certificate) = Collector::start_with_tls(None);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, certificate).unwrap();
    let url = collector.url().replace("http:", "https:");
    let cluster = start_traced(&url, &[("SSL_CERT_FILE", file.path().to_str().unwrap())]);
    let written = cluster.nodes[0]
        .send(&put("/v1/kv/colour", "blue"))
        .expect_status(200);
    collector.wait_for_trace(written.field("trace_id").as_str().unwrap(), |spans| {
        !spans.is_empty()
    });
}

/// Writes a key, and returns a span of its trace.
fn span_of_a_write(cluster: &Cluster, collector: &Collector) -> Span {
    let write = put("/v1/kv/colour", "blue").header("traceparent", TRACEPARENT);
    cluster.nodes[0].send(&write).expect_status(200);
    let mut spans = collector.wait_for_trace(TRACE_ID, |spans| !spans.is_empty());
    spans.remove(0)
}

#[test]
fn the_standard_variables_name_the_certificates_of_both_sides() {
    let node = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
    let (collector, authority) = Collector::start_with_tls(Some(node.cert.der()));
    let dir = tempfile::tempdir().unwrap();
    let save = |name: &str, pem: &str| {
        let path = dir.path().join(name);
        // As some editors save a file.
        std::fs::write(&path, pem.trim_end().replace('\n', "\r\n")).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let authority = save("ca.pem", &authority);
    let certificate = save("node.pem", &node.cert.pem());
    let key = save("node.key", &node.signing_key.serialize_pem());
    let cluster = start_traced(
        &collector.url().replace("http:", "https:"),
        &[
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", &authority),
            ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", &certificate),
            ("OTEL_EXPORTER_OTLP_TRACES_CLIENT_KEY", &key),
        ],
    );
    assert_eq!(span_of_a_write(&cluster, &collector).service, "bitacora");
}

#[test]
fn the_standard_variables_shape_the_export_and_an_unsupported_one_is_named() {
    let collector = Collector::start();
    let cluster = start_traced(
        &collector.url(),
        &[
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "GZIP"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "api-key=two%20words"),
            ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", ""),
            ("OTEL_RESOURCE_ATTRIBUTES", "service.name=no,team=a%2Cb"),
            ("OTEL_SERVICE_NAME", "logbook"),
            ("OTEL_ATTRIBUTE_COUNT_LIMIT", "0"),
            ("OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT", "100"),
        ],
    );
    let span = span_of_a_write(&cluster, &collector);
    assert_eq!(span.headers["content-encoding"], "gzip");
    assert_eq!(span.headers["api-key"], "two words");
    assert_eq!(span.service, "logbook");
    assert_eq!(span.resource["team"], "a,b");
    assert_eq!(span.attributes, HashMap::new());

    let log = cluster.nodes[0].log_text();
    assert_eq!(log.matches("traces_config").count(), 1, "{log}");
    assert!(log.contains("OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT"), "{log}");
}

/// Writes a key, and returns the line with which the node reports the loss of its spans.
fn line_about_lost_spans(cluster: &Cluster) -> String {
    let node = &cluster.nodes[0];
    node.send(&put("/v1/kv/colour", "blue")).expect_status(200);
    eventually("the loss is logged", WAIT_TIMEOUT, || {
        let log = node.log_text();
        let line = log.lines().find(|line| line.contains("traces_lost"));
        line.map(str::to_owned)
    })
}

#[test]
fn a_collector_with_an_unknown_certificate_is_reported_with_that_cause() {
    let (collector, _) = Collector::start_with_tls(None);
    let other = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, other.cert.pem()).unwrap();
    let cluster = start_traced(
        &collector.url().replace("http:", "https:"),
        &[(
            "OTEL_EXPORTER_OTLP_CERTIFICATE",
            file.path().to_str().unwrap(),
        )],
    );
    let line = line_about_lost_spans(&cluster);
    assert!(line.contains("invalid peer certificate"), "{line}");
}

#[test]
fn a_redirect_takes_no_spans_or_headers_to_another_address() {
    let elsewhere = Collector::start();
    let redirecting = Collector::redirecting_to(&elsewhere);
    let cluster = start_traced(&redirecting.url(), &[]);
    let line = line_about_lost_spans(&cluster);
    assert!(line.contains("307"), "{line}");
    assert!(elsewhere.spans().is_empty());
}
