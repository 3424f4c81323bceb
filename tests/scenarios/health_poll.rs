//! The leader's poll finds the faults that no write shows.

use std::fs;

use serde_json::json;

use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{delete, get, post};
use support::{WAIT_TIMEOUT, eventually};

fn wait_for_tolerance(leader: &Node, tolerance: u32) {
    eventually("the tolerance changes", WAIT_TIMEOUT, || {
        let view = leader.send(&get("/v1/cluster"));
        let metric = leader.metric("bitacora_cluster_fault_tolerance", "");
        (view.field("fault_tolerance") == tolerance && metric == f64::from(tolerance)).then_some(())
    });
}

fn ok_to_stop(leader: &Node, name: &str, exit_code: i32) -> String {
    let command = format!("bitacora cluster ok-to-stop {name} --timeout 60s");
    leader.shell(&command, exit_code).0
}

fn disconnect(node: &Node, peer: &Node) {
    let cut = json!({ "kind": "disconnect", "for": "10m", "peer": peer.name });
    node.send(&post("/v1/faults", cut.to_string()))
        .expect_status(200);
}

#[test]
fn no_failure_of_the_leader_is_tolerated_while_its_followers_cannot_reach_each_other() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let leader = &cluster.nodes[cluster.leader()];
    let followers = cluster.followers();
    let one = &cluster.nodes[followers[0]];
    let other = &cluster.nodes[followers[1]];
    ok_to_stop(leader, &leader.name, 0);

    disconnect(one, other);
    wait_for_tolerance(leader, 0);
    let pair = format!("between {} and {}", one.name, other.name);
    for name in [leader.name.as_str(), ""] {
        let verdict = ok_to_stop(leader, name, 1);
        assert!(verdict.contains(&pair), "{verdict}");
    }
    ok_to_stop(leader, &one.name, 0);
    let (diagnosis, _) = leader.shell("bitacora doctor", 1);
    assert!(diagnosis.contains(&pair), "{diagnosis}");
    let removal = format!("/v1/cluster/members/{}?timeout=60s", leader.name);
    leader.send(&delete(removal)).expect_status(409);

    one.send(&delete("/v1/faults")).expect_status(200);
    wait_for_tolerance(leader, 1);
}

#[test]
fn the_successor_is_a_follower_with_all_its_links() {
    let cluster = Cluster::start(5, &["--enable-faults"]);
    let leader = &cluster.nodes[cluster.leader()];
    let followers: Vec<_> = cluster.followers();
    let follower = |position: usize| &cluster.nodes[followers[position]];
    for position in 0..3 {
        disconnect(follower(position), follower((position + 1) % 3));
    }
    eventually("the successor is known", WAIT_TIMEOUT, || {
        let (plan, _) = leader.shell("bitacora cluster transfer --dry-run --timeout 60s", 0);
        let change = format!("transfers leadership to {}", follower(3).name);
        plan.contains(&change).then_some(())
    });
}

#[test]
fn an_idle_follower_does_not_count_while_its_disk_completes_no_write() {
    let cluster = Cluster::start_three();
    let leader = &cluster.nodes[cluster.leader()];
    let followers = cluster.followers();
    let probe = cluster.nodes[followers[0]].data_dir.join("probe");
    eventually("the node has tested its disk", WAIT_TIMEOUT, || {
        fs::remove_file(&probe).ok()?;
        fs::create_dir(&probe).ok()
    });

    wait_for_tolerance(leader, 0);
    ok_to_stop(leader, &cluster.nodes[followers[1]].name, 1);
    let (diagnosis, _) = leader.shell("bitacora doctor", 1);
    assert!(diagnosis.contains("completes no write"), "{diagnosis}");

    fs::remove_dir(&probe).unwrap();
    wait_for_tolerance(leader, 1);
}
