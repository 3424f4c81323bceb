//! Staleness bounds of reads. A response reports the consistency level that it was served at.

use std::time::Duration;

use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{Connection, get, post, put};
use support::{WAIT_TIMEOUT, consistently, eventually};

#[test]
fn a_read_that_would_exceed_max_staleness_becomes_linearizable() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    cluster.nodes[leader]
        .send(&put("/v1/kv/k", "v"))
        .expect_status(200);
    cluster.wait_all_caught_up();
    let read_at_follower = |cluster: &Cluster, query: &str| {
        cluster.nodes[follower].send(&get(format!("/v1/kv/k?{query}&timeout=1s")))
    };
    let names = [leader, follower].map(|node| cluster.nodes[node].name.clone());
    let served_by = |query: &str| {
        let read = read_at_follower(&cluster, query).expect_status(200);
        let header = |name| read.header(name).map(str::to_owned);
        (
            header("bitacora-node").unwrap(),
            header("bitacora-consistency").unwrap(),
            read,
        )
    };

    let (node, consistency, _) = served_by("consistency=stale&max_staleness=1m");
    assert_eq!((&node, consistency.as_str()), (&names[1], "stale"));
    let (node, consistency, read) = served_by("consistency=stale&max_staleness=0ms");
    assert_eq!(
        (&node, consistency.as_str()),
        (&names[1], "linearizable"),
        "{read}"
    );
    assert_eq!(read.header("bitacora-staleness-ms"), None);

    let other = (0..3)
        .find(|node| *node != leader && *node != follower)
        .unwrap();
    cluster.nodes[leader].kill();
    cluster.nodes[other].kill();
    eventually(
        "what it has is too old, and there is no leader",
        WAIT_TIMEOUT,
        || {
            (read_at_follower(&cluster, "consistency=stale&max_staleness=500ms").status == 503)
                .then_some(())
        },
    );
    assert_eq!(
        read_at_follower(&cluster, "consistency=stale")
            .expect_status(200)
            .text(),
        "v"
    );
    let refused = read_at_follower(&cluster, "consistency=linearizable");
    // 504 until the follower has noticed that its leader is gone.
    assert!(matches!(refused.status, 503 | 504), "{refused}");
}

#[test]
fn an_invalid_staleness_bound_is_refused() {
    let cluster = Cluster::start(1, &[]);
    for query in ["max_staleness=1s", "consistency=lease", "min_index=-1"] {
        let refused = cluster.nodes[0]
            .send(&get(format!("/v1/kv/k?{query}")))
            .expect_status(400);
        assert_eq!(refused.code(), "bad_parameter", "{refused}");
    }
}

#[test]
fn a_log_tail_with_max_staleness_survives_the_leader_stepping_down() {
    let cluster = Cluster::start_three();
    let leader = cluster.leader();
    let next = cluster.followers()[0];
    let node = &cluster.nodes[leader];
    node.send(&put("/v1/kv/k", "v")).expect_status(200);
    let mut log = Connection::open(node.port).unwrap();
    log.send(&get("/v1/log?follow=true&max_staleness=4s").encode())
        .unwrap();
    assert_eq!(log.read_head().unwrap().status, 200);
    // The leader leads for longer than `max_staleness`.
    consistently("it leads", Duration::from_secs(5), || {
        cluster.find_leader() == Some(leader)
    });
    let transfer = format!("{{\"to\":\"{}\"}}", cluster.nodes[next].name);
    node.send(&post("/v1/cluster/transfer", transfer))
        .expect_status(200);
    cluster.nodes[next]
        .send(&put("/v1/kv/after", "v"))
        .expect_status(200);
    let mut text = String::new();
    while !text.contains("after") {
        let chunk = log.read_chunk().unwrap().expect("the stream continues");
        text.push_str(std::str::from_utf8(&chunk).unwrap());
    }
    assert!(!text.contains("error"), "{text}");
}

const WATCH_WITH_STATE: &str = "/v1/watch?state=true&max_staleness=1m";

#[test]
fn a_node_with_a_new_disk_shows_no_data_until_it_has_it() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.nodes[0]
        .send(&put("/v1/kv/k", "v"))
        .expect_status(200);
    // The joiner has no space for this entry.
    cluster.nodes[0]
        .send(&put("/v1/kv/large", vec![0; 200_000]))
        .expect_status(200);
    let flags = ["--join-as", "learner", "--segment-size-bytes", "65536"];
    let joiner = cluster.add_joiner(&[0], &flags);
    let node = &mut cluster.nodes[joiner];
    node.set_flag("--disk-reserve-bytes", "1000000GiB");
    node.start();
    eventually("the node refuses entries", WAIT_TIMEOUT, || {
        node.log_text().contains("entries_refused").then_some(())
    });
    let stale_get = get("/v1/kv/k?consistency=stale");
    for request in [
        stale_get.clone(),
        get("/v1/kv?consistency=stale"),
        get("/v1/history/k?consistency=stale"),
        get("/v1/backup?consistency=stale"),
        get("/v1/log"),
        get("/v1/watch"),
        get(WATCH_WITH_STATE),
        post("/v3/kv/range", r#"{"key":"aw==","serializable":true}"#),
        post("/v3/watch", r#"{"create_request":{"key":"aw=="}}"#),
    ] {
        let response = node.send(&request).expect_status(503);
        assert!(
            response.text().contains("not received the data"),
            "{response}"
        );
    }

    node.kill();
    node.set_flag("--disk-reserve-bytes", "64MiB");
    node.start();
    eventually("the node has the key", WAIT_TIMEOUT, || {
        let response = node.try_send(&stale_get).ok()?;
        assert!(matches!(response.status, 200 | 503), "{response}");
        (response.status == 200).then_some(())
    });
}

#[test]
fn a_node_that_restarts_without_a_majority_serves_stale_reads_but_states_no_age() {
    let mut cluster = Cluster::start_three();
    // The log records a commit with later entries.
    for key in ["k", "later", "last"] {
        cluster.nodes[0]
            .send(&put(format!("/v1/kv/{key}?acks=all"), "v"))
            .expect_status(200);
    }
    cluster.nodes.iter_mut().for_each(Node::kill);
    let node = &mut cluster.nodes[0];
    node.start();
    let read = eventually("a stale read", WAIT_TIMEOUT, || {
        let response = node.try_send(&get("/v1/kv/k?consistency=stale")).ok()?;
        (response.status == 200).then_some(response)
    });
    assert_eq!(read.header("bitacora-staleness-ms"), None);

    node.send(&get(WATCH_WITH_STATE)).expect_status(503);
    for target in ["/v1/watch?from=0", "/v1/log?follow=true"] {
        let lines = node.send(&get(format!("{target}&max_staleness=1m"))).text();
        assert!(lines.contains(r#""key":"k""#), "{lines}");
        assert!(lines.contains("of unknown age"), "{lines}");
        assert!(!lines.contains(r#""staleness_ms":0"#), "{lines}");
    }
}
