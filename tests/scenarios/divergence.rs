//! A value changes in the memory of a node. The simulator has the other cases.

use crate::false_backups::replace_in_memory;
use crate::support::cluster::Cluster;
use crate::support::http::{get, put};
use crate::support::{WAIT_TIMEOUT, eventually};

const GOOD: &str = "balance=1000;";
const BAD: &str = "balance=9000;";

#[test]
fn a_corrupt_leader_quarantines_its_data_and_rejoins() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    cluster.nodes[leader]
        .send(&put("/v1/kv/account?acks=all", GOOD))
        .expect_status(200);
    replace_in_memory(&mut cluster.nodes[leader], GOOD, BAD);
    let node = &cluster.nodes[leader];
    let has_rejoined = || node.log_text().contains("votes from now on").then_some(());
    eventually("the node votes again", WAIT_TIMEOUT, has_rejoined);
    assert_eq!(
        node.send(&get("/v1/kv/account?consistency=stale")).text(),
        GOOD
    );
    let note = node
        .data_dir
        .join(format!("quarantine/raft-id-{}.txt", leader + 1));
    assert!(
        std::fs::read_to_string(note)
            .unwrap()
            .contains("memory is corrupt")
    );
}

#[test]
fn a_corrupt_value_enters_no_snapshot_and_a_restart_heals_a_single_node() {
    let mut cluster = Cluster::start(1, &["--snapshot-entries", "10"]);
    let node = &mut cluster.nodes[0];
    node.send(&put("/v1/kv/account", GOOD)).expect_status(200);
    // The background check does not read the history.
    node.send(&put("/v1/kv/account", "closed"))
        .expect_status(200);
    replace_in_memory(node, GOOD, BAD);
    let is_refused = || (node.send(&put("/v1/kv/other", "")).code() == "not_ready").then_some(());
    eventually("the node serves no more", WAIT_TIMEOUT, is_refused);
    assert!(!node.is_ready());
    node.send(&get("/v1/history/account?consistency=stale"))
        .expect_status(503);
    let doctor = node.send(&get("/v1/cluster/doctor"));
    assert!(doctor.text().contains("state_diverged") && doctor.field("writable") == false);
    let alerts = || (node.metric("bitacora_state_diverged", "") > 0.0).then_some(());
    eventually("the metric shows it", WAIT_TIMEOUT, alerts);
    assert_eq!(node.stop(), 0);
    node.start();
    cluster.wait_until_ready();
    let history = cluster.nodes[0]
        .send(&get("/v1/history/account"))
        .expect_status(200);
    assert!(history.text().contains(GOOD), "{history}");
}
