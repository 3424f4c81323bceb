//! What a node that does not lead does itself: reads, batches of writes, and catching up.

use serde_json::json;

use crate::fixtures::followers::{add_learner, inject};
use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{Connection, delete, get, post, put};
use support::{WAIT_TIMEOUT, assert_when_timed, eventually, secret};

const MIB: usize = 1 << 20;

fn requests(node: &Node, route: &str) -> f64 {
    node.metric(
        "bitacora_http_internal_requests_total",
        &format!("route=\"{route}\""),
    )
}

#[test]
fn a_follower_that_lags_refuses_linearizable_reads_with_a_retryable_error() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    inject(
        follower,
        &json!({ "kind": "slow-disk", "for": "1m", "delay": "10s" }),
    );
    // The leader sends no more entries while too many wait for the disk.
    let refused = eventually("the follower lags", WAIT_TIMEOUT, || {
        let value = vec![b'v'; MIB];
        let index = leader
            .send(&put("/v1/kv/a", value))
            .expect_status(200)
            .field("index");
        let read = follower.send(&get("/v1/kv/a?timeout=1s"));
        let is_current = read.header("etag") == Some(&*format!("\"{index}\""));
        (!is_current).then_some(read)
    });
    assert_eq!(
        (refused.status, &*refused.code()),
        (503, "not_ready"),
        "{refused}"
    );
    assert!(refused.text().contains("behind"), "{refused}");
    follower.send(&put("/v1/kv/b", "v")).expect_status(200);
}

#[test]
fn requests_that_arrive_together_share_messages_to_the_leader() {
    const CLIENTS: u32 = 32;
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let open = |_| {
        let mut connection = Connection::open(cluster.nodes[follower].port).unwrap();
        connection
            .exchange(&get("/livez"))
            .unwrap()
            .expect_status(200);
        connection
    };
    let mut connections: Vec<_> = (0..CLIENTS).map(open).collect();
    for (method, route) in [("PUT", "/propose"), ("GET", "/read-index")] {
        cluster.nodes[follower].pause();
        for (number, connection) in connections.iter_mut().enumerate() {
            let target = format!("/v1/kv/{number}?timeout=30s");
            // The condition of every other write fails.
            let write = put(&target, "v").header(["If-None-Match", "If-Match"][number % 2], "*");
            connection
                .send(&if method == "PUT" { write } else { get(target) }.encode())
                .unwrap();
        }
        cluster.nodes[follower].resume();
        for (number, connection) in connections.iter_mut().enumerate() {
            let statuses = if method == "PUT" {
                [200, 412]
            } else {
                [200, 404]
            };
            connection
                .read_response(method)
                .unwrap()
                .expect_status(statuses[number % 2]);
        }
        let messages = requests(&cluster.nodes[leader], route);
        assert!(
            (1.0..f64::from(CLIENTS)).contains(&messages),
            "{route}: {messages}"
        );
    }
}

#[test]
fn a_follower_that_lags_refuses_an_etcd_snapshot() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    inject(
        follower,
        &json!({ "kind": "slow-disk", "for": "1m", "delay": "10s" }),
    );
    eventually("the follower lags", WAIT_TIMEOUT, || {
        leader
            .send(&put("/v1/kv/a", vec![b'v'; MIB]))
            .expect_status(200);
        (follower.send(&get("/v1/kv/a?timeout=1s")).status == 503).then_some(())
    });
    follower
        .send(&post("/v3/maintenance/snapshot?timeout=1s", ""))
        .expect_status(503);
}

#[test]
fn only_nodes_may_forward_proposals() {
    let secret = secret::new();
    let cluster = Cluster::start_secured(1, &[], &secret);
    let request = post("/propose", "").token(&secret::admin_token(&secret));
    cluster.nodes[0]
        .send(&request.header("Bitacora-Forwarded", "node2"))
        .expect_status(404);
}

#[test]
#[ignore = "slow"]
fn a_learner_that_lacks_a_few_large_entries_is_not_promoted_and_shows_its_progress() {
    let mut cluster = Cluster::start_three();
    let learner = add_learner(&mut cluster);
    let leader = &cluster.nodes[cluster.leader()];
    let learner = &cluster.nodes[learner];
    inject(
        learner,
        &json!({ "kind": "slow-disk", "for": "5m", "delay": "10s" }),
    );
    let promote = post("/v1/cluster/members/node4/promote?dry_run=true", "");
    let catch_up = eventually("the learner is behind", WAIT_TIMEOUT, || {
        leader
            .send(&put("/v1/kv/a", vec![b'v'; MIB]))
            .expect_status(200);
        let is_refused = leader
            .send(&promote)
            .text()
            .contains("MiB); it becomes a voter when");
        let member = leader.send(&get("/v1/cluster")).json()["members"][3].take();
        (is_refused && member["catch_up"].is_object()).then_some(member)
    });
    assert!(
        catch_up["lag_entries"].as_u64().unwrap() < 1000,
        "{catch_up}"
    );
    assert_eq!(catch_up["catch_up"]["phase"], "log");
    learner.send(&delete("/v1/faults")).expect_status(200);
    eventually("the learner has caught up", WAIT_TIMEOUT, || {
        (leader
            .send(&post("/v1/cluster/members/node4/promote", ""))
            .status
            == 200)
            .then_some(())
    });
}

#[test]
fn a_hung_leader_leaves_only_a_few_writes_with_unknown_outcomes() {
    const WRITES: usize = 16;
    // A client has 16 MiB of requests in flight.
    const AT_THE_LEADER: usize = 11;
    let mut cluster = Cluster::start_with_fast_elections();
    // One follower becomes the leader, the other forwards to it.
    let leader = cluster.leader();
    let followers = cluster.followers();
    cluster.nodes[leader].pause();
    let write = &put("/v1/kv/k?timeout=20s", vec![b'x'; 1_500_000]).timeout(WAIT_TIMEOUT);
    std::thread::scope(|scope| {
        let nodes = followers.iter().map(|at| &cluster.nodes[*at]);
        let clients: Vec<_> = nodes
            .map(|node| [(); WRITES].map(|()| scope.spawn(move || node.send(write))))
            .collect();
        for clients in clients {
            let responses = clients.into_iter().map(|client| client.join().unwrap());
            let failed: Vec<_> = responses
                .filter(|response| response.status != 200)
                .map(|response| response.outcome())
                .collect();
            let unknown = failed
                .iter()
                .filter(|outcome| *outcome == "unknown")
                .count();
            assert!(unknown <= AT_THE_LEADER, "{failed:?}");
            assert_when_timed!(
                unknown == failed.len(),
                "a write waited too long: {failed:?}"
            );
        }
    });
    cluster.nodes[leader].resume();
}

#[test]
fn the_log_of_a_node_that_is_cut_off_is_shown_only_on_request() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    leader
        .send(&put("/v1/kv/price?acks=all", "3"))
        .expect_status(200);
    follower.send(&get("/v1/kv/price")).expect_status(200);
    inject(follower, &json!({ "kind": "disconnect", "for": "5m" }));
    leader.send(&put("/v1/kv/price", "400")).expect_status(200);

    for mode in ["price", "--from 1", "--follow"] {
        // With a list of nodes, `--follow` looks for no other members.
        let script =
            format!("! bitacora log {mode} --timeout 1s --url $BITACORA_URL,$BITACORA_URL");
        let (shown, error) = follower.shell(&script, 0);
        assert_eq!(shown, "", "{mode}: {error}");
    }
    let stream = follower.send(&get(
        "/v1/log?follow=true&consistency=linearizable&timeout=1s",
    ));
    assert!(stream.status >= 500, "{stream}");
    let (stale, _) = follower.shell("bitacora log price --consistency stale", 0);
    assert!(stale.contains("= 3") && !stale.contains("= 400"), "{stale}");
    let both = format!(
        "bitacora log price --url {},{}",
        follower.url(),
        leader.url()
    );
    let (current, _) = follower.shell(&both, 0);
    assert!(current.contains("400"), "{current}");
}
