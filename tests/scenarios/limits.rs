//! Tests nodes with different limits, as while an option is changed node by node. If one node
//! accepts a write from a client, all nodes accept it from that node. Also tests a full state.

use crate::support;

use std::time::Duration;

use serde_json::json;
use support::cluster::{Cluster, LEAST_MEMORY, Node, SLOW_ELECTIONS, index_filler};
use support::http::{get, post, put};
use support::{WAIT_TIMEOUT, eventually};

/// Megabytes take long in a debug build on a busy machine.
const LONG_TIMEOUT: Duration = Duration::from_mins(1);

/// Options for a node with very small limits, and for a node with large limits.
const SMALL: [(&str, &str); 2] = [
    ("--segment-size-bytes", "65536"),
    ("--body-max-bytes", "1000"),
];
const LARGE: [(&str, &str); 2] = [
    ("--segment-size-bytes", "33554432"),
    ("--body-max-bytes", "8388608"),
];

fn set_limits(node: &mut Node, options: [(&str, &str); 2]) {
    for (flag, value) in options {
        node.set_flag(flag, value);
    }
}

/// Returns an object of seven megabytes, which becomes one log entry.
fn seven_megabytes(mark: &str) -> String {
    let value = mark.repeat(500_000 / mark.len());
    let fields = (0..14).map(|at| (format!("large/{at:02}"), json!(value)));
    serde_json::Value::Object(fields.collect()).to_string()
}

fn transfer_leadership_to(cluster: &Cluster, wanted: usize) {
    eventually("the right node leads", LONG_TIMEOUT, || {
        let leader = cluster.leader();
        if leader == wanted {
            return Some(());
        }
        let transfer = json!({"to": cluster.nodes[wanted].name}).to_string();
        let _ = cluster.nodes[leader].try_send(&post("/v1/cluster/transfer", transfer));
        None
    });
}

/// Writes through each node, and waits until all nodes have the write on disk.
fn assert_all_accept_writes(cluster: &Cluster, mark: &str) {
    for node in &cluster.nodes {
        let key = format!("/v1/kv/small-{}?acks=all&timeout=30s", node.name);
        node.send(&put(key, mark).timeout(LONG_TIMEOUT))
            .expect_status(200);
    }
}

#[test]
fn a_write_that_one_node_accepts_is_accepted_by_all_under_any_leader() {
    let mut cluster = Cluster::unstarted(3, &SLOW_ELECTIONS);
    set_limits(&mut cluster.nodes[0], LARGE);
    set_limits(&mut cluster.nodes[1], SMALL);
    set_limits(&mut cluster.nodes[2], SMALL);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    let doctor = cluster.nodes[0].send(&get("/v1/cluster/doctor"));
    assert!(
        doctor
            .text()
            .contains("node1 accepts bodies of up to 8388608 bytes"),
        "{doctor:?}"
    );
    for (leader, mark) in [(0, "a"), (1, "b")] {
        transfer_leadership_to(&cluster, leader);
        let write =
            post("/write?acks=all&timeout=50s", seven_megabytes(mark)).timeout(LONG_TIMEOUT);
        cluster.nodes[0].send(&write).expect_status(200);
        assert_all_accept_writes(&cluster, mark);
        // The receiving node applies its own limit, whichever node leads.
        let refused = cluster.nodes[2]
            .send(&put("/v1/kv/x", "x".repeat(1001)))
            .expect_status(413);
        assert_eq!(
            (refused.code().as_str(), refused.outcome().as_str()),
            ("body_too_large", "not_applied")
        );
        let detail = refused.field("detail").to_string();
        assert!(
            detail.contains("node3 accepts at most 1000 bytes (body_max_bytes"),
            "{detail}"
        );
    }
    cluster.wait_all_caught_up();
    for node in &cluster.nodes {
        let read = node
            .send(&get("/v1/kv/large/13?consistency=stale"))
            .expect_status(200);
        assert!(
            read.body == "b".repeat(500_000).as_bytes(),
            "{} has another value",
            node.name
        );
    }
}

/// Raises, then lowers the limits, one node at a time. Large writes work as soon as one node
/// accepts them.
#[test]
#[ignore = "slow"]
fn limits_are_changed_node_by_node_while_the_cluster_serves() {
    let mut cluster = Cluster::unstarted(3, &SLOW_ELECTIONS);
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| set_limits(node, SMALL));
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    for (position, options, mark) in [
        (0, LARGE, "a"),
        (1, LARGE, "b"),
        (2, LARGE, "c"),
        (2, SMALL, "d"),
        (1, SMALL, "e"),
    ] {
        let node = &mut cluster.nodes[position];
        assert_eq!(node.stop(), 0);
        // This entry may be longer than the log files of the stopped node.
        if mark != "a" {
            let write = post("/write?timeout=50s", seven_megabytes(&format!("{mark}-")))
                .timeout(LONG_TIMEOUT);
            cluster.nodes[0].send(&write).expect_status(200);
        }
        let node = &mut cluster.nodes[position];
        set_limits(node, options);
        node.start();
        cluster.wait_until_ready();
        let write =
            post("/write?acks=all&timeout=50s", seven_megabytes(mark)).timeout(LONG_TIMEOUT);
        cluster.nodes[0].send(&write).expect_status(200);
        assert_all_accept_writes(&cluster, mark);
    }
    // A new node gets entries from the log that are longer than its log files.
    let newcomer = cluster.add_joiner(&[0], &SLOW_ELECTIONS);
    set_limits(&mut cluster.nodes[newcomer], SMALL);
    cluster.nodes[newcomer].start();
    eventually("the newcomer serves", WAIT_TIMEOUT, || {
        cluster.nodes[newcomer].is_ready().then_some(())
    });
    cluster.wait_all_caught_up();
    // All nodes can read such a log after a restart.
    for node in &mut cluster.nodes {
        assert_eq!(node.stop(), 0);
    }
    set_limits(&mut cluster.nodes[0], SMALL);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    cluster.wait_all_caught_up();
}

#[test]
fn a_full_state_accepts_deletes_and_then_writes_again() {
    let cluster = Cluster::start(3, &[&LEAST_MEMORY[..], &["--request-timeout=20s"]].concat());
    let node = &cluster.nodes[0];
    // Sixteen of them reach the limit, but do not take the reserve for keys with a lease.
    let write = |number: u32| index_filler(number).header("Idempotency-Key", number.to_string());
    (0..16).for_each(|number| drop(node.send(&write(number)).expect_status(200)));
    assert_eq!(
        node.send(&write(2)).expect_status(200).field("duplicate"),
        true
    );
    let refused = |request| {
        let response = node.send(&request).expect_status(507);
        assert_eq!(
            (response.code(), response.outcome()),
            ("state_full".into(), "not_applied".into())
        );
    };
    refused(put("/v1/kv/16", "x"));
    // A worker that wants to free space needs a lock.
    node.send(&post("/v1/locks/jobs?ttl=10m", ""))
        .expect_status(200);
    refused(put("/v1/kv/large?ttl=10m", vec![7; 5_000]));
    let claim = |number| put(format!("/v1/kv/claim{number:04000}?ttl=10m"), "");
    let claims: Vec<_> = (0..65)
        .map(|number| node.send(&claim(number)).status)
        .collect();
    assert_eq!((claims[0], claims[64]), (200, 507), "{claims:?}");
    let doctor = node.send(&get("/v1/cluster/doctor")).expect_status(200);
    assert_eq!(
        doctor.field("findings")[0]["code"],
        "state_full",
        "{doctor}"
    );
    assert_eq!(doctor.field("writable"), false, "{doctor}");
    assert!(
        node.send(&get("/v1/cluster"))
            .expect_status(200)
            .field("fault_tolerance")
            .is_null()
    );
    node.send(&post(
        "/v1/txn",
        r#"{"then":[{"op":"delete","prefix":"0/"}]}"#,
    ))
    .expect_status(200);
    node.send(&put("/v1/kv/16", "x")).expect_status(200);
}

#[test]
fn a_head_above_64_kib_is_refused() {
    let cluster = Cluster::start(1, &[]);
    let with_header = |bytes| get("/v1/kv").header("X-Filler", "x".repeat(bytes));
    cluster.nodes[0]
        .send(&with_header(60_000))
        .expect_status(200);
    let refused = cluster.nodes[0].try_send(&with_header(70_000));
    assert!(refused.is_err() || refused.is_ok_and(|response| response.status == 431));
}
