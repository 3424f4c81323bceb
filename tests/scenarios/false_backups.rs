//! A backup that is empty, stale or corrupt never passes for a good one.

use crate::support::cluster::{Cluster, Node};
use crate::support::http::{get, post, put};
use crate::support::{WAIT_TIMEOUT, eventually};

const TIMESTAMP: &str = "bitacora_backup_timestamp_seconds";

/// Replaces each copy of a text in the heap of a node.
#[cfg(target_os = "linux")]
pub(crate) fn replace_in_memory(node: &mut Node, old: &str, new: &str) {
    use std::os::unix::fs::FileExt;
    node.pause();
    let path = |name| format!("/proc/{}/{name}", node.pid());
    let memory = std::fs::File::options()
        .read(true)
        .write(true)
        .open(path("mem"))
        .unwrap();
    let maps = std::fs::read_to_string(path("maps")).unwrap();
    for (range, _) in maps.lines().filter_map(|line| line.split_once(" rw-p ")) {
        let range: [_; 2] = range.split_once('-').unwrap().into();
        let [start, end] = range.map(|at| u64::from_str_radix(at, 16).unwrap());
        let mut bytes = vec![0; (end - start) as usize];
        // A stack may begin with a guard that cannot be read.
        let length = memory.read_at(&mut bytes, start).unwrap_or(0);
        for at in memchr::memmem::find_iter(&bytes[..length], old) {
            memory
                .write_all_at(new.as_bytes(), start + at as u64)
                .unwrap();
        }
    }
    node.resume();
}

#[test]
#[cfg(target_os = "linux")]
fn a_value_that_has_changed_in_memory_enters_no_backup_and_the_last_good_one_stays() {
    let flags = [
        "--backup-dir",
        "saved",
        "--backup-interval",
        "1s",
        "--backups-kept",
        "1",
    ];
    let mut cluster = Cluster::start(1, &flags);
    let node = &mut cluster.nodes[0];
    let wait_for = |node: &Node, event| {
        eventually(event, WAIT_TIMEOUT, || {
            node.log_text().contains(event).then_some(())
        });
    };
    node.send(&put("/v1/kv/account", "balance=1000;"))
        .expect_status(200);
    wait_for(node, "backup_written");
    replace_in_memory(node, "balance=1000;", "balance=9000;");
    // Usually before the node has noticed by itself.
    for request in [get("/v1/backup"), post("/v3/maintenance/snapshot", "")] {
        let is_complete = node
            .try_send(&request)
            .is_ok_and(|response| response.status == 200);
        assert!(!is_complete, "{} is complete", request.target);
    }
    wait_for(node, "state_diverged");
    wait_for(node, "cannot write a backup");
    assert!(
        node.send(&get("/v1/cluster/doctor"))
            .text()
            .contains("backup_failed")
    );
    node.shell("bitacora restore saved --data-dir restored", 0);
    let last_good = node.metric(TIMESTAMP, "");
    for request in [get("/v1/backup"), post("/v3/maintenance/snapshot", "")] {
        node.send(&request).expect_status(503);
    }
    assert_eq!(node.metric(TIMESTAMP, ""), last_good);
}

#[test]
fn a_node_that_joins_has_no_backup_before_it_has_the_data() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.nodes[0]
        .send(&put("/v1/kv/k", "v"))
        .expect_status(200);
    let joiner = cluster.add_joiner_with_urls(&cluster.nodes[0].url(), &["--join-as", "learner"]);
    // The joiner refuses writes, for lack of space.
    for _ in 0..3 {
        cluster.nodes[0]
            .send(&put("/v1/kv/large", vec![0; 200_000]))
            .expect_status(200);
    }
    cluster.nodes[joiner].set_flag("--disk-reserve-bytes", &(1_u64 << 60).to_string());
    cluster.nodes[joiner].set_flag("--segment-size-bytes", "65536");
    cluster.nodes[joiner].start();
    let has_joined = || {
        cluster.nodes[joiner]
            .log_text()
            .contains("entries_refused")
            .then_some(())
    };
    eventually("the node has joined", WAIT_TIMEOUT, has_joined);
    cluster.nodes[0].kill();
    for request in [
        get("/v1/backup?consistency=stale"),
        post("/v3/maintenance/snapshot", ""),
    ] {
        cluster.nodes[joiner].send(&request).expect_status(503);
    }
}

#[test]
fn without_a_majority_a_snapshot_is_refused_and_a_stale_backup_does_not_count_for_the_alert() {
    let mut cluster = Cluster::start_with_fast_elections();
    cluster.wait_all_caught_up();
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    let node = &cluster.nodes[0];
    eventually("its state is older than two leases", WAIT_TIMEOUT, || {
        let read = node.send(&get("/v1/kv?consistency=stale"));
        let age_ms = read.header("bitacora-staleness-ms");
        age_ms
            .is_none_or(|age_ms| age_ms.parse::<u64>().unwrap() > 2000)
            .then_some(())
    });
    let snapshot = node.send(&post("/v3/maintenance/snapshot?timeout=1s", ""));
    // The code is `FailedPrecondition`, which etcdctl does not retry.
    assert_eq!(snapshot.expect_status(503).field("code"), 9);
    node.send(&get("/v1/backup?consistency=stale"))
        .expect_status(200);
    assert_eq!(node.metric(TIMESTAMP, ""), 0.0);
}

#[test]
fn an_unknown_url_and_the_directory_of_etcd_are_refused_with_advice() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for command in [
        "serve --backup-dir",
        "serve --data-dir",
        "backup",
        "restore x --data-dir",
    ] {
        let (_, error) = node.shell(&format!("bitacora {command} ftp://host/x"), 64);
        assert!(
            error.contains("s3://BUCKET") || error.contains("local path"),
            "{error}"
        );
    }
    node.shell("mkfifo pipe && bitacora backup --force pipe", 64);
    node.shell("mkdir -p etcd/member/snap && touch etcd/member/snap/db", 0);
    let (_, error) = node.shell("bitacora serve --data-dir etcd", 1);
    assert!(
        error.contains("restore --skip-hash-check etcd/member/snap/db"),
        "{error}"
    );
}
