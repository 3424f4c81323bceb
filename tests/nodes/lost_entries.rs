//! Disks that lose or corrupt acknowledged entries. Such a node is detected, stops participating,
//! quarantines its data and rejoins automatically with an empty disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::cluster::{Cluster, Node};
use crate::support::http::{get, post, put};
use crate::support::{SOON, eventually, throughout};

/// Initial members have smaller ids. A node with this id or a greater one has joined later.
const JOINED_FROM: u64 = 1 << 32;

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
    let loser = cluster.followers()[0];
    write(&cluster, "before");
    (cluster, loser)
}

/// Returns when all nodes have the writes on disk.
fn write(cluster: &Cluster, what: &str) {
    let leader = &cluster.nodes[cluster.leader()];
    for number in 0..20 {
        let target = format!("/v1/kv/{what}{number}?acks=all");
        leader.ask(&put(target, format!("{what}-{number}"))).expect(200);
    }
}

/// Stops the node and copies its data directory.
fn keep_copy(cluster: &mut Cluster, at: usize) -> PathBuf {
    cluster.nodes[at].stop();
    let old = cluster.path().join(format!("copy-{at}"));
    copy(&cluster.nodes[at].data_dir, &old);
    cluster.nodes[at].start();
    cluster.wait_until_ready();
    old
}

/// Replaces a stopped node's data directory with the copy.
fn put_back(node: &Node, old: &Path) {
    fs::remove_dir_all(&node.data_dir).unwrap();
    copy(old, &node.data_dir);
}

/// Waits until all nodes have stored what the leader knows about the others. The leader sends this
/// within half a second.
fn all_know(cluster: &Cluster) {
    throughout("the nodes live", Duration::from_secs(1), || cluster.running().all(Node::is_live));
}

fn raft_id(node: &Node) -> Option<u64> {
    node.heartbeat()?["raft_id"].as_u64()
}

/// Returns `Some` if `doctor` on the leader reports that the cluster tolerates the failure of a
/// node.
fn may_lose_one(cluster: &Cluster) -> Option<()> {
    let leader = &cluster.nodes[cluster.find_leader()?];
    let told = leader.try_ask(&get("/v1/cluster/doctor")).ok()?.json();
    let findings = told["findings"].as_array()?.clone();
    findings.iter().any(|finding| finding["code"] == "fault_tolerance").then_some(())
}

/// Whether the node's old data was quarantined under this name.
fn is_kept(node: &Node, name: &str) -> bool {
    let aside = node.data_dir.join("set-aside");
    let parts = ["/identity", "/log/00000000000000000001.wal", ".txt"];
    parts.iter().all(|part| aside.join(format!("{name}{part}")).exists())
}

/// Checks that the node was detected and has rejoined, that its old data is kept, and that the
/// cluster tolerates a failure again.
fn comes_back(cluster: &mut Cluster, loser: usize) {
    eventually("the node has rejoined", SOON, || {
        raft_id(&cluster.nodes[loser]).filter(|id| *id >= JOINED_FROM)
    });
    eventually("a failure is tolerated", SOON, || may_lose_one(cluster));
    let text = cluster.nodes[loser].log_text();
    let is_told = ["entries_lost", "damaged"].iter().any(|event| text.contains(event));
    assert!(is_told, "the cause is logged");
    assert!(is_kept(&cluster.nodes[loser], &format!("raft-id-{}", loser + 1)));
    eventually("the doctor still names the disk", SOON, || {
        let told = cluster.nodes[loser].try_ask(&get("/v1/cluster/doctor")).ok()?.json();
        told["findings"].as_array()?.iter().any(|it| it["code"] == "set_aside").then_some(())
    });
    cluster.wait_all_caught_up();
    write(cluster, "after");
    let other = cluster.followers().into_iter().find(|at| *at != loser);
    let other = other.unwrap_or_else(|| cluster.leader());
    cluster.nodes[other].kill();
    let key = eventually("writes continue without another node", SOON, || {
        let leader = &cluster.nodes[cluster.find_leader()?];
        let put = leader.try_ask(&put("/v1/kv/one-fewer", "v")).ok()?;
        (put.status == 200).then(|| leader.ask(&get("/v1/kv/before7")).expect(200).text())
    });
    assert!(key.contains("before-7"), "{key}");
}

#[test]
fn a_follower_that_gets_an_older_copy_of_its_folder_is_found_out_and_comes_back_by_itself() {
    let (mut cluster, loser) = cluster();
    let old = keep_copy(&mut cluster, loser);
    write(&cluster, "later");
    cluster.nodes[loser].stop();
    put_back(&cluster.nodes[loser], &old);
    cluster.nodes[loser].start();
    comes_back(&mut cluster, loser);
}

#[test]
fn a_copy_from_the_time_when_the_node_was_alone_is_found_out() {
    let mut cluster = Cluster::start(1, &["--segment-size-bytes", "4194304"]);
    write(&cluster, "before");
    let old = keep_copy(&mut cluster, 0);
    for _ in 0..2 {
        let place = cluster.joining(&[0], &["--segment-size-bytes", "4194304"]);
        cluster.nodes[place].start();
    }
    eventually("a failure is tolerated", SOON, || may_lose_one(&cluster));
    write(&cluster, "later");
    all_know(&cluster);
    cluster.nodes[0].stop();
    put_back(&cluster.nodes[0], &old);
    cluster.nodes[0].start();
    comes_back(&mut cluster, 0);
}

#[test]
fn a_copy_from_the_time_when_the_node_was_alone_serves_no_old_data_while_nobody_else_leads() {
    let mut cluster = Cluster::start(1, &[]);
    write(&cluster, "before");
    let old = keep_copy(&mut cluster, 0);
    let place = cluster.joining(&[0], &[]);
    cluster.nodes[place].start();
    eventually("both nodes vote", SOON, || {
        let receipt = cluster.nodes[0].ask(&put("/v1/kv/k", "v")).expect(200);
        (receipt.member("voters") == 2).then_some(())
    });
    write(&cluster, "later");
    all_know(&cluster);
    // It cannot transfer leadership, and the other one needs its vote.
    cluster.nodes[0].kill();
    put_back(&cluster.nodes[0], &old);
    cluster.nodes[0].start();
    eventually("the loss is detected", SOON, || {
        cluster.nodes[0].log_text().contains("entries_lost").then_some(())
    });
    for node in &cluster.nodes {
        let read = node.ask(&get("/v1/kv/before0?timeout=300ms"));
        assert_ne!(read.status, 200, "{read}");
    }
}

#[test]
fn a_copy_from_before_the_node_joined_again_is_as_good_as_an_empty_disk() {
    let (mut cluster, loser) = cluster();
    let old = keep_copy(&mut cluster, loser);
    write(&cluster, "later");
    let mut last = loser as u64 + 1;
    for name in ["", "-2"] {
        cluster.nodes[loser].stop();
        // Copy over the existing directory: quarantined data stays.
        for part in ["log", "snapshots"] {
            let _ = fs::remove_dir_all(cluster.nodes[loser].data_dir.join(part));
        }
        copy(&old, &cluster.nodes[loser].data_dir);
        cluster.nodes[loser].start();
        last = eventually("the node has rejoined", SOON, || {
            raft_id(&cluster.nodes[loser]).filter(|id| *id >= JOINED_FROM && *id != last)
        });
        eventually("a failure is tolerated", SOON, || may_lose_one(&cluster));
        assert!(is_kept(&cluster.nodes[loser], &format!("raft-id-{}{name}", loser + 1)));
    }
}

#[test]
fn an_older_copy_is_found_out_by_a_leader_that_never_heard_of_what_it_lacks() {
    let (mut cluster, loser) = cluster();
    let old = keep_copy(&mut cluster, loser);
    write(&cluster, "later");
    let (before, next) = (cluster.leader(), 3 - loser - cluster.leader());
    let name = cluster.nodes[next].name.clone();
    cluster.nodes[loser].stop();
    put_back(&cluster.nodes[loser], &old);
    let transfer = post("/v1/cluster/transfer", format!("{{\"to\":\"{name}\"}}"));
    cluster.nodes[before].ask(&transfer).expect(200);
    eventually("the other one leads", SOON, || (cluster.find_leader() == Some(next)).then_some(()));
    cluster.nodes[loser].start();
    comes_back(&mut cluster, loser);
}

#[test]
fn an_older_copy_is_found_out_after_all_nodes_were_killed() {
    let (mut cluster, loser) = cluster();
    let old = keep_copy(&mut cluster, loser);
    write(&cluster, "later");
    all_know(&cluster);
    cluster.nodes.iter_mut().for_each(Node::kill);
    put_back(&cluster.nodes[loser], &old);
    cluster.nodes.iter_mut().for_each(Node::start);
    comes_back(&mut cluster, loser);
}

/// Returns the newest file of a node's log, its content, and the position of the last written
/// value.
fn last_record(node: &Node, value: &str) -> (PathBuf, Vec<u8>, usize) {
    let files = fs::read_dir(node.data_dir.join("log")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let newest = files.filter(|file| file.extension().is_some_and(|it| it == "wal")).max().unwrap();
    let bytes = fs::read(&newest).unwrap();
    let at = bytes.windows(value.len()).rposition(|part| part == value.as_bytes()).unwrap();
    (newest, bytes, at)
}

#[test]
fn a_flipped_byte_in_the_last_record_is_no_write_that_a_crash_cut_off() {
    let (mut cluster, loser) = cluster();
    write(&cluster, "later");
    cluster.nodes[loser].kill();
    let (file, mut bytes, at) = last_record(&cluster.nodes[loser], "later-19");
    bytes[at] ^= 1;
    // Clear everything after this record. Later data would prove that the record was complete.
    let behind = bytes[at..].windows(4).position(|part| part == b"BTCH");
    if let Some(behind) = behind {
        bytes[at + behind..].fill(0);
    }
    fs::write(file, bytes).unwrap();
    cluster.nodes[loser].start();
    comes_back(&mut cluster, loser);
}

/// Changes a byte of a value in a stopped node's log.
fn damage(node: &Node, value: &str) {
    let (file, mut bytes, at) = last_record(node, value);
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();
}

#[test]
fn a_node_with_a_damaged_log_comes_back_by_itself() {
    let (mut cluster, loser) = cluster();
    write(&cluster, "later");
    assert_eq!(cluster.nodes[loser].stop(), 0);
    damage(&cluster.nodes[loser], "later-9");
    cluster.nodes[loser].start();
    comes_back(&mut cluster, loser);
}

#[test]
fn a_node_whose_log_or_snapshot_is_gone_or_damaged_comes_back_by_itself() {
    let flags = ["--snapshot-entries", "20", "--log-keep-entries", "0"];
    let small = ["--segment-size-bytes", "65536"];
    let mut cluster = Cluster::start(3, &[&flags[..], &small[..]].concat());
    let loser = cluster.followers()[0];
    let snapshots = cluster.nodes[loser].data_dir.join("snapshots");
    let mut last = raft_id(&cluster.nodes[loser]);
    for lost in ["log", "snapshot", "all snapshots"] {
        eventually("the log begins after a snapshot", SOON, || {
            write(&cluster, "more");
            let first = cluster.nodes[loser].metric("bitacora_raft_first_log_index", "");
            (first > 1.0).then_some(())
        });
        assert_eq!(cluster.nodes[loser].stop(), 0);
        match lost {
            "log" => fs::remove_dir_all(cluster.nodes[loser].data_dir.join("log")).unwrap(),
            "snapshot" => {
                let newest = fs::read_dir(&snapshots).unwrap().map(|file| file.unwrap().path());
                fs::write(newest.max().unwrap(), "not a snapshot").unwrap();
            }
            _ => fs::remove_dir_all(&snapshots).unwrap(),
        }
        cluster.nodes[loser].start();
        last = eventually("the node has rejoined", SOON, || {
            let id = raft_id(&cluster.nodes[loser]).filter(|id| *id >= JOINED_FROM);
            (id.is_some() && id != last).then_some(id)
        });
        eventually("a failure is tolerated", SOON, || may_lose_one(&cluster));
    }
    // The disk has lost the data three times, so an operator must intervene.
    assert_eq!(cluster.nodes[loser].stop(), 0);
    fs::remove_dir_all(cluster.nodes[loser].data_dir.join("log")).unwrap();
    cluster.nodes[loser].start();
    assert_eq!(cluster.nodes[loser].wait_for_end(SOON), 74);
    assert!(cluster.nodes[loser].log_text().contains("Replace the disk"));
}

#[test]
fn when_a_majority_is_damaged_nothing_is_set_aside() {
    let (mut cluster, one) = cluster();
    cluster.nodes.iter_mut().for_each(|node| assert_eq!(node.stop(), 0));
    let damaged = [one, (one + 1) % 3];
    damaged.iter().for_each(|at| damage(&cluster.nodes[*at], "before-9"));
    cluster.nodes.iter_mut().for_each(Node::start);
    for at in damaged {
        eventually("the node reports what it waits for", SOON, || {
            let answer = cluster.nodes[at].try_ask(&get("/readyz")).ok()?;
            answer.text().contains("the data of this node is corrupt").then_some(())
        });
    }
    throughout("there is no leader", Duration::from_secs(3), || cluster.find_leader().is_none());
    for at in damaged {
        assert!(!cluster.nodes[at].data_dir.join("set-aside").exists());
        assert_eq!(cluster.nodes[at].stop(), 0, "a node that waits can be stopped");
    }
}

#[test]
fn a_log_whose_end_is_zeros_is_found_out() {
    let (mut cluster, loser) = cluster();
    write(&cluster, "later");
    cluster.nodes[loser].kill();
    let (file, mut bytes, at) = last_record(&cluster.nodes[loser], "later-9");
    bytes[at..].fill(0);
    fs::write(file, bytes).unwrap();
    cluster.nodes[loser].start();
    comes_back(&mut cluster, loser);
}

#[test]
fn when_a_majority_has_forgotten_nobody_leads_and_everybody_keeps_what_it_has() {
    let (mut cluster, one) = cluster();
    let other = cluster.followers().into_iter().find(|at| *at != one).unwrap();
    let old = [one, other].map(|at| (at, keep_copy(&mut cluster, at)));
    write(&cluster, "later");
    all_know(&cluster);
    cluster.nodes.iter_mut().for_each(|node| assert_eq!(node.stop(), 0));
    let newest = old.clone().map(|(at, _)| {
        let newest = cluster.path().join(format!("newest-{at}"));
        copy(&cluster.nodes[at].data_dir, &newest);
        (at, newest)
    });
    for (at, old) in &old {
        put_back(&cluster.nodes[*at], old);
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    for (at, _) in &old {
        eventually("the node reports what it has lost", SOON, || {
            let answer = cluster.nodes[*at].try_ask(&get("/readyz")).ok()?;
            answer.text().contains("has lost entries").then_some(())
        });
    }
    throughout("there is no leader", Duration::from_secs(3), || cluster.find_leader().is_none());
    let told = cluster.nodes[one].ask(&get("/v1/cluster/doctor")).expect(200).text();
    assert!(told.contains("the disks of 2 have lost entries"), "{told}");
    for (at, _) in &old {
        assert!(!cluster.nodes[*at].data_dir.join("set-aside").exists(), "nothing is repaired");
    }
    // An operator finds the right data directories.
    for (at, newest) in &newest {
        cluster.nodes[*at].stop();
        put_back(&cluster.nodes[*at], newest);
        cluster.nodes[*at].start();
    }
    cluster.wait_until_ready();
    let leader = &cluster.nodes[cluster.leader()];
    assert!(leader.ask(&get("/v1/kv/later19")).expect(200).text().contains("later-19"));
}
