//! Traces, as a collector receives them.

use std::collections::BTreeSet;

use opentelemetry_proto::tonic::trace::v1::span::SpanKind;

use crate::fixtures::traces::{TRACE_ID, TRACEPARENT, find_one, named, start_traced};
use crate::support;
use support::collector::{Collector, Span};
use support::http::put;

#[test]
fn one_write_is_one_tree_from_the_client_over_the_leader_to_every_followers_disk() {
    let collector = Collector::start();
    let cluster = start_traced(&collector.url(), &[("OTEL_SERVICE_NAME", "logbook")]);
    let leader = cluster.leader();
    let followers = cluster.followers();
    let gateway = &cluster.nodes[followers[0]];
    // Two followers are a majority too. Only `acks=all` ensures that the leader also has the entry
    // on disk.
    let write = put("/v1/kv/k?acks=all", "v").header("traceparent", TRACEPARENT);
    let receipt = gateway.send(&write).expect_status(200);
    assert_eq!(receipt.field("trace_id"), TRACE_ID);
    assert_eq!(receipt.header("trace-id"), Some(TRACE_ID));

    let is_complete = |spans: &[Span]| {
        named(spans, "wal.fsync").len() == 3
            && named(spans, "PUT /v1/kv/{key}").len() == 1
            && named(spans, "POST /propose").len() == 1
            // For each follower, one span of the leader and one of the follower.
            && named(spans, "POST /append").len() == 4
            && named(spans, "raft.apply").len() == 3
    };
    let spans = collector.wait_for_trace(TRACE_ID, is_complete);
    assert!(
        spans
            .iter()
            .all(|span| span.service == "logbook" && !span.is_error),
        "{spans:#?}"
    );

    // The request goes from the client to a follower, then to the leader.
    let gateway_name = &gateway.name;
    let leader_name = &cluster.nodes[leader].name;
    let entry = find_one(&spans, "the request", |s| s.parent == "00f067aa0ba902b7");
    assert_eq!((&entry.node, entry.kind), (gateway_name, SpanKind::Server));
    let forward = find_one(&spans, "the way to the leader", |s| s.parent == entry.id);
    assert_eq!(
        (forward.name.as_str(), forward.kind),
        ("forward", SpanKind::Client)
    );
    let served = find_one(&spans, "the leader's request", |s| s.parent == forward.id);
    assert_eq!((&served.node, served.kind), (leader_name, SpanKind::Server));
    let write = find_one(&spans, "the write", |s| s.parent == served.id);
    assert_eq!(write.name, "kv.write");
    let index = receipt.field("index").to_string();
    assert_eq!(write.attributes["bitacora.raft.index"], index);
    assert!(
        write.events.contains(&format!("durable on {leader_name}")),
        "{write:?}"
    );

    // The leader's log.
    let append = |parent: &str| {
        find_one(&spans, "a batch", |s| {
            s.parent == parent && s.name == "raft.append"
        })
        .clone()
    };
    let batch = append(&write.id);
    let disk = |batch: &Span| {
        let fsync = find_one(&spans, "a sync", |s| {
            s.parent == batch.id && s.name == "wal.fsync"
        });
        find_one(&spans, "an append", |s| {
            s.parent == batch.id && s.name == "wal.append"
        });
        assert!(
            fsync.start_ns >= batch.start_ns && fsync.end_ns <= batch.end_ns,
            "{fsync:?} {batch:?}"
        );
        assert_eq!(fsync.node, batch.node);
    };
    disk(&batch);
    assert_eq!(batch.links, vec![(TRACE_ID.to_owned(), write.id.clone())]);

    // For each follower: the message, the node that received it, and that node's disk.
    let messages = named(&spans, "POST /append");
    let sent: Vec<_> = messages
        .iter()
        .filter(|s| s.kind == SpanKind::Client)
        .collect();
    let peers: BTreeSet<_> = sent
        .iter()
        .map(|s| s.attributes["bitacora.peer"].clone())
        .collect();
    let others: BTreeSet<_> = followers
        .iter()
        .map(|at| cluster.nodes[*at].name.clone())
        .collect();
    assert_eq!(peers, others);
    for message in sent {
        assert_eq!((&message.parent, &message.node), (&write.id, leader_name));
        assert_eq!(message.attributes["bitacora.replication.result"], "success");
        let received = find_one(&spans, "the message", |s| s.parent == message.id);
        assert_eq!(received.kind, SpanKind::Server);
        assert_eq!(received.node, message.attributes["bitacora.peer"]);
        disk(&append(&received.id));
    }
    // Every node applied the entry.
    let applied: BTreeSet<_> = named(&spans, "raft.apply")
        .iter()
        .map(|span| span.node.clone())
        .collect();
    assert_eq!(applied.len(), 3);
}
