//! Stale reads.

use std::time::{Duration, Instant};

use crate::support;
use support::assert_when_timed;
use support::cluster::Cluster;
use support::http::{get, put};

#[test]
fn min_index_gives_read_your_writes_on_every_node() {
    let cluster = Cluster::start_three();
    for round in 0..30 {
        let value = round.to_string();
        let written = cluster.nodes[round % 3]
            .send(&put("/v1/kv/k", value.clone()))
            .expect_status(200);
        let index = written.field("index");
        for node in &cluster.nodes {
            let path = format!("/v1/kv/k?consistency=stale&min_index={index}");
            let read = node.send(&get(path)).expect_status(200);
            assert_eq!(
                (read.text(), read.header("bitacora-node")),
                (value.clone(), Some(&*node.name))
            );
        }
    }
    for consistency in ["stale", "linearizable"] {
        let path = format!("/v1/kv/k?consistency={consistency}&min_index=1000000&timeout=200ms");
        let started = Instant::now();
        let late = cluster.nodes[0].send(&get(path)).expect_status(504);
        let names_index = late.text().contains("has not applied index 1000000");
        // On a busy machine, the deadline may pass while the leader confirms a linearizable read.
        assert!(names_index || consistency == "linearizable", "{late}");
        assert_when_timed!(names_index, "{late}");
        assert_when_timed!(
            started.elapsed() < Duration::from_secs(4),
            "not after the usual five seconds"
        );
    }
}
