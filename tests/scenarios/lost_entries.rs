//! Disks that lose or corrupt acknowledged entries. Such a node is detected, stops participating,
//! quarantines its data and rejoins automatically with an empty disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::cluster::{Cluster, Node};
use crate::support::http::{get, post, put};
use crate::support::{WAIT_TIMEOUT, consistently, eventually};

/// Initial members have smaller ids. A node with this id or a greater one has joined later.
const FIRST_JOINER_ID: u64 = 1 << 32;

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// Starts three nodes, and picks a follower that is to lose data.
fn cluster() -> (Cluster, usize) {
    // Small files, because a debug build needs seconds to read large ones.
    let cluster = Cluster::start(3, &["--segment-size-bytes", "4194304"]);
    let victim = cluster.followers()[0];
    write(&cluster, "before");
    (cluster, victim)
}

/// Returns when all nodes have the writes on disk.
fn write(cluster: &Cluster, what: &str) {
    let leader = &cluster.nodes[cluster.leader()];
    for number in 0..20 {
        let target = format!("/v1/kv/{what}{number}?acks=all");
        leader
            .send(&put(target, format!("{what}-{number}")))
            .expect_status(200);
    }
}

/// Stops the node and copies its data directory.
fn copy_data_dir(cluster: &mut Cluster, at: usize) -> PathBuf {
    cluster.nodes[at].stop();
    let old = cluster.path().join(format!("copy-{at}"));
    copy(&cluster.nodes[at].data_dir, &old);
    cluster.nodes[at].start();
    cluster.wait_until_ready();
    old
}

/// Replaces a stopped node's data directory with the copy.
fn restore_data_dir(node: &Node, old: &Path) {
    fs::remove_dir_all(&node.data_dir).unwrap();
    copy(old, &node.data_dir);
}

/// Waits until all nodes have stored what the leader knows about the others. The leader sends this
/// within half a second.
fn wait_until_progress_is_shared(cluster: &Cluster) {
    consistently("the nodes live", Duration::from_secs(1), || {
        cluster.running().all(Node::is_live)
    });
}

fn raft_id(node: &Node) -> Option<u64> {
    node.try_heartbeat()?["raft_id"].as_u64()
}

/// Returns `Some` if `doctor` on the leader reports that the cluster tolerates the failure of a
/// node.
fn tolerates_one_failure(cluster: &Cluster) -> Option<()> {
    let leader = &cluster.nodes[cluster.find_leader()?];
    let report = leader.try_send(&get("/v1/cluster/doctor")).ok()?.json();
    let findings = report["findings"].as_array()?.clone();
    findings
        .iter()
        .any(|finding| finding["code"] == "fault_tolerance")
        .then_some(())
}

/// Whether the node's old data was quarantined under this name.
fn is_quarantined(node: &Node, name: &str) -> bool {
    let quarantine = node.data_dir.join("quarantine");
    let parts = ["/identity", "/log/00000000000000000001.wal", ".txt"];
    parts
        .iter()
        .all(|part| quarantine.join(format!("{name}{part}")).exists())
}

/// Checks that the node was detected and has rejoined, that its old data is kept, and that the
/// cluster tolerates a failure again.
fn assert_rejoins(cluster: &mut Cluster, victim: usize) {
    eventually("the node has rejoined", WAIT_TIMEOUT, || {
        raft_id(&cluster.nodes[victim]).filter(|id| *id >= FIRST_JOINER_ID)
    });
    eventually("a failure is tolerated", WAIT_TIMEOUT, || {
        tolerates_one_failure(cluster)
    });
    let text = cluster.nodes[victim].log_text();
    let is_logged = ["entries_lost", "corrupt"]
        .iter()
        .any(|event| text.contains(event));
    assert!(is_logged, "the cause is logged");
    assert!(is_quarantined(
        &cluster.nodes[victim],
        &format!("raft-id-{}", victim + 1)
    ));
    eventually("the doctor still names the disk", WAIT_TIMEOUT, || {
        let report = cluster.nodes[victim]
            .try_send(&get("/v1/cluster/doctor"))
            .ok()?
            .json();
        report["findings"]
            .as_array()?
            .iter()
            .any(|finding| finding["code"] == "quarantine")
            .then_some(())
    });
    cluster.wait_all_caught_up();
    write(cluster, "after");
    let other = cluster.followers().into_iter().find(|at| *at != victim);
    let other = other.unwrap_or_else(|| cluster.leader());
    cluster.nodes[other].kill();
    let key = eventually("writes continue without another node", WAIT_TIMEOUT, || {
        let leader = &cluster.nodes[cluster.find_leader()?];
        let put = leader.try_send(&put("/v1/kv/one-fewer", "v")).ok()?;
        (put.status == 200).then(|| {
            leader
                .send(&get("/v1/kv/before7"))
                .expect_status(200)
                .text()
        })
    });
    assert!(key.contains("before-7"), "{key}");
}

#[test]
#[ignore = "slow"]
fn a_follower_with_a_rolled_back_directory_is_detected_and_rejoins() {
    let (mut cluster, victim) = cluster();
    let old = copy_data_dir(&mut cluster, victim);
    write(&cluster, "later");
    cluster.nodes[victim].stop();
    restore_data_dir(&cluster.nodes[victim], &old);
    cluster.nodes[victim].start();
    assert_rejoins(&mut cluster, victim);
}

/// Starts a single voter, and waits until it has committed an entry.
fn lead_alone(node: &mut Node) {
    node.start();
    eventually("the node leads alone", WAIT_TIMEOUT, || {
        node.try_send(&get("/v1/kv/before0"))
            .ok()
            .filter(|read| read.status == 200)
    });
}

#[test]
fn a_single_voters_fork_is_detected_in_any_term_and_never_reaches_its_learner() {
    // Without a restart, the fork has the term of the entries that it has lost.
    for restarts in [0, 3] {
        let mut cluster = Cluster::start(1, &["--segment-size-bytes", "4194304"]);
        write(&cluster, "before");
        let learner = cluster.add_joiner(&[0], &["--join-as", "learner"]);
        cluster.nodes[learner].start();
        cluster.wait_until_ready();
        let old = copy_data_dir(&mut cluster, 0);
        for _ in 0..2 {
            let position = cluster.add_joiner(&[0], &[]);
            cluster.nodes[position].start();
        }
        eventually("a failure is tolerated", WAIT_TIMEOUT, || {
            tolerates_one_failure(&cluster)
        });
        cluster.wait_all_caught_up();
        cluster.nodes[1..].iter_mut().for_each(Node::pause);
        cluster.nodes[0].kill();
        restore_data_dir(&cluster.nodes[0], &old);
        lead_alone(&mut cluster.nodes[0]);
        for _ in 0..restarts {
            cluster.nodes[0].stop();
            lead_alone(&mut cluster.nodes[0]);
        }
        for _ in 0..30 {
            cluster.nodes[0]
                .send(&put("/v1/kv/fork", "v"))
                .expect_status(200);
        }
        cluster.nodes[1..].iter_mut().for_each(Node::resume);
        eventually("the node has rejoined", WAIT_TIMEOUT, || {
            raft_id(&cluster.nodes[0]).filter(|id| *id >= FIRST_JOINER_ID)
        });
        cluster.wait_until_ready();
        cluster.wait_all_caught_up();
        for node in &cluster.nodes {
            node.send(&get("/v1/kv/fork?consistency=stale"))
                .expect_status(404);
        }
        assert!(!cluster.nodes[learner].data_dir.join("quarantine").exists());
    }
}

#[test]
fn a_rollback_to_a_single_node_cluster_is_detected() {
    let mut cluster = Cluster::start(1, &["--segment-size-bytes", "4194304"]);
    write(&cluster, "before");
    let old = copy_data_dir(&mut cluster, 0);
    for _ in 0..2 {
        let position = cluster.add_joiner(&[0], &["--segment-size-bytes", "4194304"]);
        cluster.nodes[position].start();
    }
    eventually("a failure is tolerated", WAIT_TIMEOUT, || {
        tolerates_one_failure(&cluster)
    });
    write(&cluster, "later");
    wait_until_progress_is_shared(&cluster);
    cluster.nodes[0].stop();
    restore_data_dir(&cluster.nodes[0], &old);
    // Before it hears from the others, the node commits entries that they do not have.
    let leader = cluster.leader();
    cluster.nodes[1..].iter_mut().for_each(Node::pause);
    lead_alone(&mut cluster.nodes[0]);
    cluster.nodes[0].stop();
    lead_alone(&mut cluster.nodes[0]);
    // The member that reports the loss may not lead afterwards.
    cluster.nodes[leader].resume();
    eventually("the loss is detected", WAIT_TIMEOUT, || {
        cluster.nodes[0]
            .log_text()
            .contains("entries_lost")
            .then_some(())
    });
    cluster.nodes[leader].kill();
    cluster.nodes[3 - leader].resume();
    cluster.nodes[leader].start();
    assert_rejoins(&mut cluster, 0);
    for node in &cluster.nodes[1..] {
        assert!(
            !node.log_text().contains("entries_lost"),
            "{} has lost nothing",
            node.name
        );
    }
}

#[test]
fn a_rollback_to_a_single_node_cluster_serves_no_stale_data_without_a_leader() {
    let mut cluster = Cluster::start(1, &[]);
    write(&cluster, "before");
    let old = copy_data_dir(&mut cluster, 0);
    let position = cluster.add_joiner(&[0], &[]);
    cluster.nodes[position].start();
    eventually("both nodes vote", WAIT_TIMEOUT, || {
        let receipt = cluster.nodes[0]
            .send(&put("/v1/kv/k", "v"))
            .expect_status(200);
        (receipt.field("voters") == 2).then_some(())
    });
    write(&cluster, "later");
    wait_until_progress_is_shared(&cluster);
    // It cannot transfer leadership, and the other one needs its vote.
    cluster.nodes[0].kill();
    restore_data_dir(&cluster.nodes[0], &old);
    cluster.nodes[0].start();
    eventually("the loss is detected", WAIT_TIMEOUT, || {
        cluster.nodes[0]
            .log_text()
            .contains("entries_lost")
            .then_some(())
    });
    for node in &cluster.nodes {
        let read = node.send(&get("/v1/kv/before0?timeout=300ms"));
        assert_ne!(read.status, 200, "{read}");
    }
}

#[test]
#[ignore = "slow"]
fn a_rollback_to_before_a_rejoin_is_treated_like_an_empty_disk() {
    let (mut cluster, victim) = cluster();
    let old = copy_data_dir(&mut cluster, victim);
    write(&cluster, "later");
    let mut last = victim as u64 + 1;
    for name in ["", "-2"] {
        cluster.nodes[victim].stop();
        // Copy over the existing directory: quarantined data stays.
        for part in ["log", "state"] {
            let _ = fs::remove_dir_all(cluster.nodes[victim].data_dir.join(part));
        }
        copy(&old, &cluster.nodes[victim].data_dir);
        cluster.nodes[victim].start();
        last = eventually("the node has rejoined", WAIT_TIMEOUT, || {
            raft_id(&cluster.nodes[victim]).filter(|id| *id >= FIRST_JOINER_ID && *id != last)
        });
        eventually("a failure is tolerated", WAIT_TIMEOUT, || {
            tolerates_one_failure(&cluster)
        });
        assert!(is_quarantined(
            &cluster.nodes[victim],
            &format!("raft-id-{}{name}", victim + 1)
        ));
    }
}

#[test]
#[ignore = "slow"]
fn a_rollback_is_detected_by_a_leader_that_never_received_the_acks() {
    let (mut cluster, victim) = cluster();
    let old = copy_data_dir(&mut cluster, victim);
    write(&cluster, "later");
    let before = cluster.leader();
    let next = 3 - victim - cluster.leader();
    let name = cluster.nodes[next].name.clone();
    cluster.nodes[victim].stop();
    restore_data_dir(&cluster.nodes[victim], &old);
    let transfer = post("/v1/cluster/transfer", format!("{{\"to\":\"{name}\"}}"));
    cluster.nodes[before].send(&transfer).expect_status(200);
    eventually("the other one leads", WAIT_TIMEOUT, || {
        (cluster.find_leader() == Some(next)).then_some(())
    });
    cluster.nodes[victim].start();
    assert_rejoins(&mut cluster, victim);
}

#[test]
#[ignore = "slow"]
fn a_rollback_is_detected_after_all_nodes_were_killed() {
    let (mut cluster, victim) = cluster();
    let old = copy_data_dir(&mut cluster, victim);
    write(&cluster, "later");
    wait_until_progress_is_shared(&cluster);
    cluster.nodes.iter_mut().for_each(Node::kill);
    restore_data_dir(&cluster.nodes[victim], &old);
    cluster.nodes.iter_mut().for_each(Node::start);
    assert_rejoins(&mut cluster, victim);
}

/// Returns the newest file of a node's log, its content, and the position of the last written
/// value.
fn last_record(node: &Node, value: &str) -> (PathBuf, Vec<u8>, usize) {
    let files = fs::read_dir(node.data_dir.join("log")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let newest = files
        .filter(|file| file.extension().is_some_and(|extension| extension == "wal"))
        .max()
        .unwrap();
    let bytes = fs::read(&newest).unwrap();
    let at = bytes
        .windows(value.len())
        .rposition(|part| part == value.as_bytes())
        .unwrap();
    (newest, bytes, at)
}

#[test]
#[ignore = "slow"]
fn a_flipped_bit_in_the_last_record_is_not_mistaken_for_a_torn_write() {
    let (mut cluster, victim) = cluster();
    write(&cluster, "later");
    cluster.nodes[victim].kill();
    let (file, mut bytes, at) = last_record(&cluster.nodes[victim], "later-19");
    bytes[at] ^= 1;
    // Clear everything after this record. Later data would prove that the record was complete.
    let behind = bytes[at..].windows(4).position(|part| part == b"BTCH");
    if let Some(behind) = behind {
        bytes[at + behind..].fill(0);
    }
    fs::write(file, bytes).unwrap();
    cluster.nodes[victim].start();
    assert_rejoins(&mut cluster, victim);
}

/// Changes a byte of a value in a stopped node's log.
fn corrupt_value(node: &Node, value: &str) {
    let (file, mut bytes, at) = last_record(node, value);
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_node_with_a_corrupt_log_rejoins() {
    let (mut cluster, victim) = cluster();
    write(&cluster, "later");
    assert_eq!(cluster.nodes[victim].stop(), 0);
    corrupt_value(&cluster.nodes[victim], "later-9");
    cluster.nodes[victim].start();
    assert_rejoins(&mut cluster, victim);
}

#[test]
#[ignore = "slow"]
fn a_node_with_a_missing_or_corrupt_log_or_snapshot_rejoins() {
    let flags = ["--snapshot-entries", "20", "--log-keep-bytes", "0"];
    let small = ["--segment-size-bytes", "65536"];
    let mut cluster = Cluster::start(3, &[&flags[..], &small[..]].concat());
    let victim = cluster.followers()[0];
    let snapshots = cluster.nodes[victim].data_dir.join("state");
    let mut last = raft_id(&cluster.nodes[victim]);
    for lost in ["log", "snapshot", "all snapshots"] {
        eventually("the log begins after a snapshot", WAIT_TIMEOUT, || {
            write(&cluster, "more");
            let first = cluster.nodes[victim].metric("bitacora_raft_first_log_index", "");
            (first > 1.0).then_some(())
        });
        assert_eq!(cluster.nodes[victim].stop(), 0);
        match lost {
            "log" => fs::remove_dir_all(cluster.nodes[victim].data_dir.join("log")).unwrap(),
            "snapshot" => {
                for manifest in ["manifest", "manifest.copy"] {
                    fs::write(snapshots.join(manifest), "not a snapshot").unwrap();
                }
            }
            _ => fs::remove_dir_all(&snapshots).unwrap(),
        }
        cluster.nodes[victim].start();
        last = eventually("the node has rejoined", WAIT_TIMEOUT, || {
            let id = raft_id(&cluster.nodes[victim]).filter(|id| *id >= FIRST_JOINER_ID);
            (id.is_some() && id != last).then_some(id)
        });
        eventually("a failure is tolerated", WAIT_TIMEOUT, || {
            tolerates_one_failure(&cluster)
        });
    }
    // The disk has lost the data three times, so an operator must intervene.
    assert_eq!(cluster.nodes[victim].stop(), 0);
    fs::remove_dir_all(cluster.nodes[victim].data_dir.join("log")).unwrap();
    cluster.nodes[victim].start();
    assert_eq!(cluster.nodes[victim].wait_for_exit(WAIT_TIMEOUT), 74);
    assert!(
        cluster.nodes[victim]
            .log_text()
            .contains("Replace the disk")
    );
}

#[test]
fn nothing_is_quarantined_when_a_majority_is_corrupt() {
    let (mut cluster, one) = cluster();
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| assert_eq!(node.stop(), 0));
    let corrupt = [one, (one + 1) % 3];
    corrupt
        .iter()
        .for_each(|at| corrupt_value(&cluster.nodes[*at], "before-9"));
    cluster.nodes.iter_mut().for_each(Node::start);
    for at in corrupt {
        eventually("the node reports what it waits for", WAIT_TIMEOUT, || {
            let response = cluster.nodes[at].try_send(&get("/readyz")).ok()?;
            response
                .text()
                .contains("the data of this node is corrupt")
                .then_some(())
        });
    }
    consistently("there is no leader", Duration::from_secs(3), || {
        cluster.find_leader().is_none()
    });
    for at in corrupt {
        assert!(!cluster.nodes[at].data_dir.join("quarantine").exists());
        assert_eq!(
            cluster.nodes[at].stop(),
            0,
            "a node that waits can be stopped"
        );
    }
}

#[test]
fn a_zeroed_log_tail_is_detected() {
    let (mut cluster, victim) = cluster();
    write(&cluster, "later");
    cluster.nodes[victim].kill();
    let (file, mut bytes, at) = last_record(&cluster.nodes[victim], "later-9");
    bytes[at..].fill(0);
    fs::write(file, bytes).unwrap();
    cluster.nodes[victim].start();
    assert_rejoins(&mut cluster, victim);
}

#[test]
#[ignore = "slow"]
fn when_a_majority_has_lost_entries_there_is_no_leader_and_all_data_is_kept() {
    let (mut cluster, one) = cluster();
    let other = cluster
        .followers()
        .into_iter()
        .find(|at| *at != one)
        .unwrap();
    let old = [one, other].map(|at| (at, copy_data_dir(&mut cluster, at)));
    write(&cluster, "later");
    wait_until_progress_is_shared(&cluster);
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| assert_eq!(node.stop(), 0));
    let newest = old.clone().map(|(at, _)| {
        let newest = cluster.path().join(format!("newest-{at}"));
        copy(&cluster.nodes[at].data_dir, &newest);
        (at, newest)
    });
    for (at, old) in &old {
        restore_data_dir(&cluster.nodes[*at], old);
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    for (at, _) in &old {
        eventually("the node reports what it has lost", WAIT_TIMEOUT, || {
            let response = cluster.nodes[*at].try_send(&get("/readyz")).ok()?;
            response.text().contains("has lost entries").then_some(())
        });
    }
    consistently("there is no leader", Duration::from_secs(3), || {
        cluster.find_leader().is_none()
    });
    let report = cluster.nodes[one]
        .send(&get("/v1/cluster/doctor"))
        .expect_status(200)
        .text();
    assert!(
        report.contains("the disks of 2 have lost entries"),
        "{report}"
    );
    for (at, _) in &old {
        assert!(
            !cluster.nodes[*at].data_dir.join("quarantine").exists(),
            "nothing is repaired"
        );
    }
    // An operator finds the right data directories.
    for (at, newest) in &newest {
        cluster.nodes[*at].stop();
        restore_data_dir(&cluster.nodes[*at], newest);
        cluster.nodes[*at].start();
    }
    cluster.wait_until_ready();
    let leader = &cluster.nodes[cluster.leader()];
    assert!(
        leader
            .send(&get("/v1/kv/later19"))
            .expect_status(200)
            .text()
            .contains("later-19")
    );
}
