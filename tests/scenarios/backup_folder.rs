//! A cluster saves only to its own folder. A renamed directory stands for a share that is not mounted.

use std::fs;

use crate::fixtures::backup::wait_until_saved;
use crate::support;
use support::cluster::{Cluster, Node, with_slow_elections};
use support::http::{get, put};
use support::{WAIT_TIMEOUT, eventually};

fn start(count: usize) -> Cluster {
    let flags = ["--backup-dir", "mnt/prod", "--backup-interval", "1s"];
    let cluster = Cluster::start(count, &with_slow_elections(count, &flags));
    save(&cluster);
    cluster
}

fn write(cluster: &Cluster) -> u64 {
    let written = cluster.nodes[cluster.leader()].send(&put("/v1/kv/k", "v"));
    written.expect_status(200).field("index").as_u64().unwrap()
}

fn save(cluster: &Cluster) {
    wait_until_saved(cluster, write(cluster));
}

fn rename(cluster: &Cluster, from: &str, to: &str) {
    fs::rename(cluster.path().join(from), cluster.path().join(to)).unwrap();
}

/// Returns the command that the error names.
fn wait_for_refusal(node: &Node) -> String {
    eventually("the node refuses its folder", WAIT_TIMEOUT, || {
        let report = node.try_send(&get("/v1/node")).ok()?.json();
        let command = report["backup_error"].as_str()?.split('`').nth(1)?;
        let has_alert = node.metric("bitacora_backup_folder_missing", "") == 1.0;
        (has_alert && report["backup_index"].is_null()).then(|| command.to_owned())
    })
}

fn save_across_restarts_of_the_leader(cluster: &mut Cluster) {
    for _ in 0..2 {
        save(cluster);
        let leader = cluster.leader();
        assert_eq!(cluster.nodes[leader].stop(), 0);
        cluster.nodes[leader].start();
        cluster.wait_until_ready();
    }
    save(cluster);
}

#[test]
fn nothing_is_saved_until_the_folder_is_back_or_a_new_one_is_begun() {
    let mut cluster = start(1);
    rename(&cluster, "mnt", "share");
    let index = write(&cluster);
    wait_for_refusal(&cluster.nodes[0]);
    assert_eq!(cluster.nodes[0].stop(), 0);
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    wait_for_refusal(&cluster.nodes[0]);
    assert!(!cluster.path().join("mnt").exists());

    rename(&cluster, "share", "mnt");
    wait_until_saved(&cluster, index);
    let (_, summary) = cluster.nodes[0].shell("bitacora backup list mnt/prod", 0);
    assert!(
        summary.starts_with("mnt/prod restores up to 2"),
        "{summary}"
    );

    rename(&cluster, "mnt", "lost");
    let command = wait_for_refusal(&cluster.nodes[0]);
    cluster.nodes[0].shell(&command, 0);
    save(&cluster);
    cluster.nodes[0].shell("bitacora backup verify mnt/prod", 0);
}

#[test]
fn a_copy_a_folder_without_marks_and_another_value_need_no_command() {
    let mut cluster = start(1);
    for (change, dir) in [
        ("mv mnt old && cp -r old mnt", "mnt/prod"),
        ("rm mnt/prod/*.mark", "mnt/prod"),
        ("mv mnt/prod moved", "moved"),
        ("true", "new"),
    ] {
        let node = &mut cluster.nodes[0];
        assert_eq!(node.stop(), 0);
        node.shell(change, 0);
        node.set_flag("--backup-dir", dir);
        node.start();
        cluster.wait_until_ready();
        save(&cluster);
    }
}

#[test]
fn a_last_leader_leaves_a_full_backup_when_it_stops() {
    let mut cluster = Cluster::start(1, &["--backup-dir", "prod", "--backup-interval", "1h"]);
    wait_until_saved(&cluster, 1);
    write(&cluster);
    let node = &mut cluster.nodes[0];
    // The folder looks as if the stop had interrupted that backup.
    node.shell("rm prod/*.bitacora", 0);
    assert_eq!(node.stop(), 0);

    node.wipe();
    node.set_flag("--restore-from", "prod");
    node.start();
    cluster.wait_until_ready();
    cluster.nodes[0].send(&get("/v1/kv/k")).expect_status(200);
}

/// Runs the node in a directory of its own, where the same value of `backup_dir` is another folder.
fn start_on_own_host(node: &mut Node) {
    let script = format!("mkdir -p host-{0} && cd host-{0} && exec \"$@\"", node.name);
    node.start_with_wrapper(&["sh", "-c", &script, "sh"]);
}

#[test]
fn a_new_member_without_the_share_does_not_take_its_mount_point() {
    let mut cluster = start(3);
    let at = cluster.add_joiner(&[0], &["--backup-dir", "mnt/prod"]);
    start_on_own_host(&mut cluster.nodes[at]);
    cluster.wait_until_ready();
    wait_for_refusal(&cluster.nodes[at]);
}

#[test]
fn a_shared_folder_that_has_lost_its_marks_is_adopted_for_all_nodes() {
    let mut cluster = start(3);
    cluster.nodes[0].shell("rm mnt/prod/*.mark", 0);
    save_across_restarts_of_the_leader(&mut cluster);
}

#[test]
fn each_node_may_have_a_directory_of_its_own() {
    let flags = ["--backup-dir", "own", "--backup-interval", "1s"];
    let mut cluster = Cluster::unstarted(3, &with_slow_elections(3, &flags));
    cluster.nodes.iter_mut().for_each(start_on_own_host);
    cluster.wait_until_ready();
    save_across_restarts_of_the_leader(&mut cluster);
}

#[test]
fn a_leader_learns_from_its_followers_that_it_lacks_their_share() {
    let mut cluster = Cluster::start(3, &with_slow_elections(3, &["--backup-interval", "1s"]));
    let leader = cluster.leader();
    for at in [leader].into_iter().chain(cluster.followers()) {
        let node = &mut cluster.nodes[at];
        assert_eq!(node.stop(), 0);
        node.set_flag("--backup-dir", "mnt/prod");
        if at == leader {
            start_on_own_host(node);
        } else {
            node.start();
        }
        cluster.wait_until_ready();
        let name = &cluster.nodes[leader].name;
        cluster.nodes[leader].shell(
            &format!("bitacora cluster transfer {name} --timeout 30s"),
            0,
        );
    }
    wait_for_refusal(&cluster.nodes[leader]);
}
