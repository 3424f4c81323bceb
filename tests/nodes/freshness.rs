//! Staleness bounds of reads. A response reports the consistency level that it was served at.

use crate::support;

use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::http::{Connection, get, post, put};
use support::{SOON, eventually, throughout};

#[test]
fn with_the_index_of_a_write_every_node_shows_it() {
    let cluster = Cluster::three();
    for round in 0..30 {
        let value = round.to_string();
        let written = cluster.nodes[round % 3].ask(&put("/v1/kv/k", value.clone())).expect(200);
        let index = written.member("index");
        for node in &cluster.nodes {
            let path = format!("/v1/kv/k?consistency=stale&min_index={index}");
            let read = node.ask(&get(path)).expect(200);
            assert_eq!(
                (read.text(), read.header("bitacora-node")),
                (value.clone(), Some(&*node.name))
            );
        }
    }
    for consistency in ["stale", "lease", "linearizable"] {
        let path = format!("/v1/kv/k?consistency={consistency}&min_index=1000000&timeout=200ms");
        let began = Instant::now();
        let late = cluster.nodes[0].ask(&get(path)).expect(504);
        assert!(late.text().contains("has not applied index 1000000"), "{late}");
        assert!(began.elapsed() < Duration::from_secs(4), "not after the usual five seconds");
    }
}

#[test]
fn a_read_that_may_not_be_so_stale_is_answered_by_the_leader() {
    let mut cluster = Cluster::three();
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    cluster.nodes[leader].ask(&put("/v1/kv/k", "v")).expect(200);
    cluster.wait_all_caught_up();
    let ask = |cluster: &Cluster, query: &str| {
        cluster.nodes[follower].ask(&get(format!("/v1/kv/k?{query}&timeout=1s")))
    };
    let names = [leader, follower].map(|node| cluster.nodes[node].name.clone());
    let how = |query: &str| {
        let read = ask(&cluster, query).expect(200);
        let header = |name| read.header(name).map(str::to_owned);
        (header("bitacora-node").unwrap(), header("bitacora-consistency").unwrap(), read)
    };

    let (node, consistency, _) = how("consistency=stale&max_staleness=1m");
    assert_eq!((&node, consistency.as_str()), (&names[1], "stale"));
    let (node, consistency, read) = how("consistency=stale&max_staleness=0ms");
    assert_eq!((&node, consistency.as_str()), (&names[0], "linearizable"), "{read}");
    assert_eq!(read.header("bitacora-staleness-ms"), None);
    let (node, consistency, read) = how("consistency=lease");
    assert_eq!((&node, consistency.as_str()), (&names[0], "lease"));
    // A majority has responded within the lease, which is as long as the upper election timeout.
    assert!(read.number("bitacora-staleness-ms").unwrap() <= 6000, "{read}");

    let other = (0..3).find(|node| *node != leader && *node != follower).unwrap();
    cluster.nodes[leader].kill();
    cluster.nodes[other].kill();
    eventually("what it has is too old, and there is no leader", SOON, || {
        (ask(&cluster, "consistency=stale&max_staleness=500ms").status == 503).then_some(())
    });
    assert_eq!(ask(&cluster, "consistency=stale").expect(200).text(), "v");
    ask(&cluster, "consistency=lease").expect(503);
}

#[test]
fn a_bound_that_means_nothing_is_refused() {
    let cluster = Cluster::start(1, &[]);
    for query in ["max_staleness=1s", "consistency=lease&max_staleness=1s", "min_index=-1"] {
        let refused = cluster.nodes[0].ask(&get(format!("/v1/kv/k?{query}"))).expect(400);
        assert_eq!(refused.code(), "bad_parameter", "{refused}");
    }
}

#[test]
fn a_leader_that_steps_down_knows_how_old_its_state_is_and_its_log_is_followed_on() {
    let cluster = Cluster::three();
    let (leader, next) = (cluster.leader(), cluster.followers()[0]);
    let node = &cluster.nodes[leader];
    node.ask(&put("/v1/kv/k", "v")).expect(200);
    let mut log = Connection::open(node.port).unwrap();
    log.send(&get("/v1/log?follow=true&max_staleness=4s").bytes()).unwrap();
    assert_eq!(log.read_head().unwrap().status, 200);
    // The leader leads for longer than `max_staleness`.
    throughout("it leads", Duration::from_secs(5), || cluster.find_leader() == Some(leader));
    let transfer = format!("{{\"to\":\"{}\"}}", cluster.nodes[next].name);
    node.ask(&post("/v1/cluster/transfer", transfer)).expect(200);
    cluster.nodes[next].ask(&put("/v1/kv/after", "v")).expect(200);
    let mut text = String::new();
    while !text.contains("after") {
        let chunk = log.chunk().unwrap().expect("the stream continues");
        text.push_str(std::str::from_utf8(&chunk).unwrap());
    }
    assert!(!text.contains("error"), "{text}");
}
