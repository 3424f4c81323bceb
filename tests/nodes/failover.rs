//! A failover, and a restart of all nodes.

use crate::support::cluster::{Cluster, Node};
use crate::support::http::{get, put};

#[test]
fn another_node_leads_when_the_leader_is_killed_and_the_old_one_catches_up() {
    let mut cluster = Cluster::start_three();
    let killed = cluster.leader();
    cluster.nodes[killed]
        .send(&put("/v1/kv/before", "1"))
        .expect_status(200);
    cluster.nodes[killed].kill();

    let leader = &cluster.nodes[cluster.leader()];
    assert_eq!(
        leader.send(&get("/v1/kv/before")).expect_status(200).text(),
        "1"
    );
    leader.send(&put("/v1/kv/after", "2")).expect_status(200);

    cluster.nodes[killed].start();
    cluster.wait_until_ready();
    assert_eq!(
        cluster.nodes[killed]
            .send(&get("/v1/kv/after"))
            .expect_status(200)
            .text(),
        "2"
    );
}

#[test]
fn keys_and_records_are_there_after_all_nodes_were_killed() {
    let mut cluster = Cluster::start_three();
    for value in ["blue", "red"] {
        cluster.nodes[0]
            .send(&put("/v1/kv/colour", value))
            .expect_status(200);
    }
    let records = cluster.nodes[0].read_log(0);
    cluster.nodes.iter_mut().for_each(Node::kill);

    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    for node in &cluster.nodes {
        assert_eq!(
            node.send(&get("/v1/kv/colour")).expect_status(200).text(),
            "red"
        );
        assert_eq!(node.read_log(0)[..records.len()], records);
    }
}
