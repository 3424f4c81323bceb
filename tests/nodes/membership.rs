//! Changes of membership.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::fixtures::membership::{EXIT_REMOVED, change, raft_id, removal, wait_for_voters};
use crate::support;
use support::cluster::Cluster;
use support::http::put;
use support::{WAIT_TIMEOUT, assert_when_timed};

#[test]
fn a_node_joins_is_promoted_automatically_and_exits_when_removed() {
    let mut cluster = Cluster::start_three();
    for key in 0..50 {
        cluster.nodes[0]
            .send(&put(format!("/v1/kv/k{key}"), "v"))
            .expect_status(200);
    }
    // Join through a follower, which names the leader.
    let via = cluster.followers()[0];
    let new = cluster.add_joiner(&[via], &[]);
    cluster.nodes[new].start();
    wait_for_voters(&cluster, &["node1", "node2", "node3", "node4"]);
    assert!(
        raft_id(&cluster, "node4") > 1 << 32,
        "an id that no initial member has"
    );
    cluster.wait_all_caught_up();
    assert!(
        cluster.nodes[new]
            .log_text()
            .matches("votes from now on")
            .count()
            <= 1
    );
    let written = cluster.nodes[new]
        .send(&put("/v1/kv/through/the/new", "one"))
        .expect_status(200)
        .json();
    assert_eq!(
        (written["voters"].as_u64(), written["quorum"].as_u64()),
        (Some(4), Some(3))
    );

    let removed = change(&cluster.nodes[via], &removal("node4", ""))
        .expect_status(200)
        .json();
    let since = Instant::now();
    assert_eq!(removed["done"], json!(true), "{removed}");
    assert_eq!(cluster.nodes[new].wait_for_exit(WAIT_TIMEOUT), EXIT_REMOVED);
    // The removed node knows the first step of the change. It asks the other nodes before an
    // election timeout can expire.
    assert_when_timed!(
        since.elapsed() < Duration::from_secs(6),
        "{:?}",
        since.elapsed()
    );
    eprintln!("exited {:?} after it was removed", since.elapsed());
    wait_for_voters(&cluster, &["node1", "node2", "node3"]);
    assert!(
        cluster.nodes[new]
            .log_text()
            .contains("was removed from cluster")
    );
    // The node restarts with its disk, and learns again that it was removed.
    cluster.nodes[new].start();
    assert_eq!(cluster.nodes[new].wait_for_exit(WAIT_TIMEOUT), EXIT_REMOVED);
    assert!(
        cluster.nodes[new].log_text().contains("join_ignored"),
        "its disk is not empty"
    );
    // It does not rejoin as a node with corrupt data either.
    std::fs::remove_dir_all(cluster.nodes[new].data_dir.join("log")).unwrap();
    cluster.nodes[new].start();
    assert_eq!(cluster.nodes[new].wait_for_exit(WAIT_TIMEOUT), EXIT_REMOVED);
    // With an empty disk the node joins as a new member.
    let old = cluster.nodes[new].log_text();
    cluster.nodes[new].wipe();
    cluster.nodes[new].start();
    wait_for_voters(&cluster, &["node1", "node2", "node3", "node4"]);
    assert!(cluster.nodes[new].log_text().len() > old.len());
}
