//! Tests what a panic does to a real node.

use crate::support;

use std::os::unix::process::ExitStatusExt;

use serde_json::json;
use support::WAIT_TIMEOUT;
use support::cluster::{Cluster, Node};
use support::http::{delete, get, post, put};
use support::process::Signal;

fn inject(node: &Node, site: &str) {
    let fault = json!({"kind": "panic", "in": site, "for": "10m"});
    // The node may abort before it responds.
    if let Ok(response) = node.try_send(&post("/v1/faults", fault.to_string())) {
        response.expect_status(200);
    }
}

fn assert_aborts(node: &mut Node, site: &str) {
    let status = node.process.take().unwrap().wait(WAIT_TIMEOUT);
    assert_eq!(
        status.signal(),
        Some(Signal::ABORT.as_raw()),
        "{site}: {status}"
    );
    let log = node.log_text();
    let message = format!("injected panic in: {site}");
    let line = log.lines().find(|line| line.contains(&message)).unwrap();
    assert!(line.contains("a panic has aborted this node"), "{line}");
}

#[test]
fn a_panic_in_a_request_gives_that_client_a_500_and_the_node_continues() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    inject(leader, "request");
    let write = leader.send(&put("/v1/kv/key", "value")).expect_status(500);
    assert_eq!(
        [write.field("code"), write.field("outcome")],
        ["internal", "unknown"]
    );
    assert!(leader.send(&get("/v1/kv/key")).expect_status(500).json()["outcome"].is_null());
    follower
        .send(&put("/v1/kv/key", "value"))
        .expect_status(200);
    let etcd = leader
        .send(&post("/v3/kv/put", r#"{"key":"YQ==","value":"YQ=="}"#))
        .expect_status(500);
    assert!(etcd.field("code").is_number(), "{etcd}");
    assert_eq!(
        leader.metric("bitacora_http_requests_total", "code=\"500\""),
        3.0
    );
    leader.send(&delete("/v1/faults")).expect_status(200);
    leader.send(&put("/v1/kv/key", "value")).expect_status(200);
    assert!(
        leader
            .log_text()
            .contains("a panic has aborted one request")
    );
}

#[test]
fn a_panic_under_a_lock_in_the_log_or_in_consensus_aborts_the_node_and_loses_no_write() {
    let mut cluster = Cluster::start(3, &["--enable-faults"]);
    for (site, on_leader) in [
        ("lock", true),
        ("log", true),
        ("consensus", true),
        ("consensus", false),
    ] {
        let at = if on_leader {
            cluster.leader()
        } else {
            cluster.followers()[0]
        };
        let node = &mut cluster.nodes[at];
        node.send(&put("/v1/kv/before", site)).expect_status(200);
        inject(node, site);
        // The node may have aborted already.
        let _ = node.try_send(&put("/v1/kv/during", site));
        assert_aborts(node, site);
        node.start();
        cluster.wait_until_all_follow(WAIT_TIMEOUT);
        cluster.wait_until_ready();
        assert_eq!(
            cluster.nodes[at]
                .send(&get("/v1/kv/before"))
                .expect_status(200)
                .text(),
            site
        );
    }
}
