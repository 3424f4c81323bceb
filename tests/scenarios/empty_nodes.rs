//! Nodes that have lost their disks do not pass for their cluster.

use std::fs;

use crate::fixtures::backup::{path, wait_until_saved};
use crate::generations::wait_for_log;
use crate::support;
use support::cluster::Cluster;
use support::http::{get, put};
use support::{WAIT_TIMEOUT, eventually};

const EXIT_USAGE: i32 = 64;

/// Three voters with one key. The first has neither `peers` nor `join`, and has lost its disk.
fn cluster_without_its_founder() -> Cluster {
    let mut cluster = Cluster::unstarted(1, &[]);
    let port = cluster.nodes[0].port;
    cluster.nodes[0].move_to(port, &[]);
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    cluster.nodes[0]
        .send(&put("/v1/kv/old", "v"))
        .expect_status(200);
    for _ in 0..2 {
        let at = cluster.add_joiner(&[0], &[]);
        cluster.nodes[at].start();
    }
    eventually("three voters", WAIT_TIMEOUT, || {
        let status = cluster.nodes[0].send(&get("/v1/cluster"));
        status
            .text()
            .contains(r#""fault_tolerance":1"#)
            .then_some(())
    });
    assert_eq!(cluster.nodes[0].stop(), 0);
    cluster.nodes[0].wipe();
    cluster
}

fn expect_key(cluster: &Cluster, key: &str) {
    cluster.wait_until_ready();
    let read = get(format!("/v1/kv/{key}"));
    cluster.nodes[0].send(&read).expect_status(200);
}

#[test]
fn a_founder_that_is_called_too_late_stops_and_its_error_has_the_way_back() {
    let mut cluster = cluster_without_its_founder();
    (1..3).for_each(|at| cluster.nodes[at].kill());
    cluster.nodes[0].start();
    eventually("a second cluster", WAIT_TIMEOUT, || {
        cluster.nodes[0].is_ready().then_some(())
    });
    cluster.nodes[0]
        .send(&put("/v1/kv/new", "v"))
        .expect_status(200);
    (1..3).for_each(|at| cluster.nodes[at].start());

    let founder = &mut cluster.nodes[0];
    assert_eq!(founder.wait_for_exit(WAIT_TIMEOUT), EXIT_USAGE);
    founder.start();
    assert_eq!(founder.wait_for_exit(WAIT_TIMEOUT), EXIT_USAGE);
    let log = founder.log_text();
    let mut commands = log.split('`');
    let backup = commands
        .find(|part| part.starts_with("bitacora backup"))
        .unwrap();
    assert!(founder.shell(backup, 0).0.contains("1 key"));

    // It waits for a folder that is missing, so that the call comes first on a busy machine too.
    founder.wipe();
    founder.set_flag("--restore-from", "missing");
    founder.start();
    expect_key(&cluster, "old");
}

#[test]
fn a_founder_waits_while_a_member_without_a_majority_calls_it() {
    let mut cluster = cluster_without_its_founder();
    cluster.nodes[2].kill();
    // As above, this forces the order.
    cluster.nodes[0].set_flag("--restore-from", "missing");
    cluster.nodes[0].start();
    wait_for_log(&cluster.nodes[0], "address of a member of the cluster");
    assert!(!cluster.nodes[0].is_ready());
    cluster.nodes[2].start();
    expect_key(&cluster, "old");
}

#[test]
fn the_old_nodes_do_not_stop_a_restored_founder() {
    let mut cluster = cluster_without_its_founder();
    cluster.nodes[1].shell("bitacora backup state.bitacora --timeout 30s", 0);
    let founder = &mut cluster.nodes[0];
    let dir = path(&founder.data_dir);
    let url = founder.url();
    founder.shell(
        &format!("bitacora restore state.bitacora --data-dir '{dir}' --advertise {url}"),
        0,
    );
    founder.start();
    // It refuses the heartbeats of the old leader, which polls it at the same time.
    let leader = eventually("an old leader", WAIT_TIMEOUT, || {
        (1..3).find(|at| cluster.nodes[*at].heartbeat()["role"] == "leader")
    });
    eventually("doctor sees the other cluster", WAIT_TIMEOUT, || {
        let doctor = cluster.nodes[leader].send(&get("/v1/cluster/doctor"));
        (cluster.nodes[0].is_ready() && doctor.text().contains("wrong_node")).then_some(())
    });
    // This polls all members before it responds.
    cluster.nodes[leader].shell("bitacora cluster ok-to-stop node1 --timeout 60s", 0);
    cluster.nodes[0]
        .send(&put("/v1/kv/new", "v"))
        .expect_status(200);
}

#[test]
fn empty_nodes_wait_beside_the_backups_of_any_of_them_and_name_both_ways_on() {
    let mut cluster = Cluster::unstarted(3, &["--backup-interval", "1s"]);
    for node in &mut cluster.nodes {
        node.set_flag("--backup-dir", "shared");
        node.start();
    }
    cluster.wait_until_ready();
    let written = cluster.nodes[0].send(&put("/v1/kv/old", "v"));
    wait_until_saved(&cluster, written.field("index").as_u64().unwrap());
    for node in &mut cluster.nodes {
        node.kill();
        node.wipe();
    }

    // The first node decides, but only the last one has the backups.
    for (node, dir) in cluster.nodes.iter_mut().zip(["own1", "own2", "shared"]) {
        node.set_flag("--backup-dir", dir);
        node.start();
    }
    wait_for_log(&cluster.nodes[0], "empty_start_refused");
    let log = cluster.nodes[0].log_text();
    assert!(log.contains("node3 does not start") && log.contains("set restore_from to shared"));
    for node in &mut cluster.nodes {
        assert!(!node.data_dir.join("identity").exists());
        node.kill();
    }
    for node in &mut cluster.nodes {
        node.set_flag("--backup-dir", "shared");
        node.set_flag("--restore-from", "shared");
        node.start();
    }
    expect_key(&cluster, "old");
}

#[test]
fn a_node_that_waits_for_a_missing_directory_says_to_create_it() {
    let mut cluster = Cluster::unstarted(1, &["--backup-dir", "new", "--restore-from", "new"]);
    cluster.nodes[0].start();
    wait_for_log(&cluster.nodes[0], "create the directory");
    fs::create_dir(cluster.path().join("new")).unwrap();
    cluster.wait_until_ready();
}
