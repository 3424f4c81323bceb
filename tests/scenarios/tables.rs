//! Values and history on disk: more data than memory, and damaged tables.

use crate::support;

use std::fs;
use std::path::PathBuf;

use base64::prelude::*;
use bitacora_types::VALUE_MAX_BYTES;
use rand::distr::{Alphanumeric, SampleString};
use rand::prelude::*;
use serde_json::json;
use support::cluster::{Cluster, LEAST_MEMORY, Node, random_bytes};
use support::http::{JsonStream, Request, StreamItem, delete, get, post, put};
use support::{WAIT_TIMEOUT, eventually};

/// Three values make one checkpoint, and a few megabytes push them out of the history.
const SMALL_LIMITS: [&str; 2] = ["--snapshot-log-bytes=25000", "--history-max-bytes=2MiB"];

fn value(key: u64) -> String {
    Alphanumeric.sample_string(&mut StdRng::seed_from_u64(key), 10_000)
}

/// Writes the keys 0 to 2, and waits until each node has them in a table.
fn start_with_table(nodes: usize) -> Cluster {
    start_with_table_and_log(nodes, "0")
}

fn start_with_table_and_log(nodes: usize, log_keep_bytes: &str) -> Cluster {
    let flags = [&SMALL_LIMITS[..], &["--log-keep-bytes", log_keep_bytes]].concat();
    let cluster = Cluster::start(nodes, &flags);
    for key in 0..3 {
        cluster.nodes[0]
            .send(&put(format!("/v1/kv/{key}"), value(key)))
            .expect_status(200);
    }
    for node in &cluster.nodes {
        wait_for_log(node, "snapshot_created");
    }
    cluster
}

fn wait_for_log(node: &Node, event: &str) {
    eventually(event, WAIT_TIMEOUT, || {
        node.log_text().contains(event).then_some(())
    });
}

fn value_tables(node: &Node) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(node.data_dir.join("state"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "values")
        })
}

fn only_value_table(node: &Node) -> PathBuf {
    value_tables(node).next().unwrap()
}

/// Whether a table has the value of this key, or was replaced before it could be read. Garbage
/// collection may move the value to a new table before it drops it.
fn may_have_value(node: &Node, key: u64) -> bool {
    let value = value(key);
    value_tables(node).any(|table| {
        let Ok(bytes) = fs::read(table) else {
            return true;
        };
        memchr::memmem::find(&bytes, value.as_bytes()).is_some()
    })
}

/// Stops a node, and flips a bit in the value of this key.
fn damage(node: &mut Node, key: usize) {
    assert_eq!(node.stop(), 0);
    let table = only_value_table(node);
    let mut bytes = fs::read(&table).unwrap();
    bytes[key * 10_000 + 5000] ^= 1;
    fs::write(table, bytes).unwrap();
}

/// A write whose entry reads the value of this key.
fn txn_that_reads(key: u64) -> Request {
    post(
        "/v1/txn?acks=all",
        json!({"then": [{"op": "get", "key": key.to_string()}, {"op": "add", "key": "n"}]})
            .to_string(),
    )
}

#[test]
fn all_nodes_with_different_damage_repair_each_other_also_if_their_replay_needs_it() {
    let mut cluster = start_with_table(3);
    for key in [0, 1, 2, 0] {
        cluster.nodes[0]
            .send(&txn_that_reads(key))
            .expect_status(200);
    }
    (0..3).for_each(|at| damage(&mut cluster.nodes[at], at));
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    for (key, node) in (0..).zip(&cluster.nodes) {
        wait_for_log(node, "table_repaired");
        assert_eq!(node.send(&get("/v1/kv/n")).text(), "4");
        assert_eq!(node.send(&get(format!("/v1/kv/{key}"))).text(), value(key));
        assert!(!node.data_dir.join("quarantine").exists());
    }
}

#[test]
fn a_lost_table_with_the_largest_value_is_repaired_as_soon_as_a_peer_responds() {
    let mut cluster = Cluster::start(3, &["--snapshot-log-bytes=1MiB"]);
    let large = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(0), VALUE_MAX_BYTES);
    cluster.nodes[0]
        .send(&put("/v1/kv/large?acks=all", large.clone()))
        .expect_status(200);
    for node in &cluster.nodes {
        wait_for_log(node, "snapshot_created");
    }
    cluster.nodes.iter_mut().for_each(Node::kill);
    fs::remove_file(only_value_table(&cluster.nodes[2])).unwrap();

    cluster.nodes[2].start();
    wait_for_log(&cluster.nodes[2], "repair_fetch_failed");
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    let repaired = &cluster.nodes[2];
    wait_for_log(repaired, "table_repaired");
    assert!(
        repaired
            .send(&get("/v1/kv/large"))
            .expect_status(200)
            .text()
            == large
    );
    assert!(!repaired.data_dir.join("quarantine").exists());
}

fn write_megabyte(node: &Node) -> u64 {
    let written = node
        .send(&put("/v1/kv/hot", random_bytes(1 << 20)))
        .expect_status(200);
    written.field("index").as_u64().unwrap()
}

/// Three nodes, of which one follower cannot apply: an entry needs a value that is damaged on its
/// disk, and that its peers have dropped.
struct BlockedFollower {
    cluster: Cluster,
    damaged: usize,
    /// The leader and the other follower.
    peers: [usize; 2],
}

fn start_with_blocked_follower() -> BlockedFollower {
    // The peers keep their logs at first: an early snapshot would heal the node before it blocks.
    let mut cluster = start_with_table_and_log(3, "1GiB");
    let leader = cluster.leader();
    let damaged = (leader + 1) % 3;
    let peers = [leader, (leader + 2) % 3];
    cluster.nodes[leader]
        .send(&txn_that_reads(1))
        .expect_status(200);
    cluster.wait_all_caught_up();
    damage(&mut cluster.nodes[damaged], 1);
    // The history spares the last ten changes of a key, each with the value that it has replaced.
    for key in (0..3).flat_map(|key| [key; 11]) {
        cluster.nodes[leader]
            .send(&put(format!("/v1/kv/{key}"), "small"))
            .expect_status(200);
    }
    eventually("the peers have dropped the value", WAIT_TIMEOUT, || {
        write_megabyte(&cluster.nodes[leader]);
        let has_dropped = |at: &usize| !may_have_value(&cluster.nodes[*at], 1);
        peers.iter().all(has_dropped).then_some(())
    });
    cluster.nodes[damaged].start();
    wait_for_log(&cluster.nodes[damaged], "apply_blocked");
    BlockedFollower {
        cluster,
        damaged,
        peers,
    }
}

#[test]
fn a_follower_that_cannot_apply_is_not_counted_on_and_does_not_become_the_leader() {
    let BlockedFollower {
        mut cluster,
        damaged,
        peers,
    } = start_with_blocked_follower();
    let [leader, healthy] = peers;
    let name = cluster.nodes[damaged].name.clone();
    let node = &cluster.nodes[leader];
    let member = eventually("the leader knows the problem", WAIT_TIMEOUT, || {
        let members = node.send(&get("/v1/cluster")).field("members");
        let member = members
            .as_array()?
            .iter()
            .find(|member| member["name"] == name)?
            .clone();
        (member["problems"] == json!(["apply_needs_repair"])).then_some(member)
    });
    assert_eq!(member["healthy"], false);
    assert!(!cluster.nodes[damaged].is_ready());
    node.shell("bitacora cluster ok-to-stop", 1);

    assert_eq!(cluster.nodes[leader].stop(), 0);
    let healthy = &cluster.nodes[healthy];
    eventually("the healthy follower serves writes", WAIT_TIMEOUT, || {
        (healthy.send(&put("/v1/kv/after", "1")).status == 200).then_some(())
    });
    let log = cluster.nodes[leader].log_text();
    let is_transfer_to_damaged =
        |line: &str| line.contains("leadership_transfer") && line.contains(&name);
    assert!(!log.lines().any(is_transfer_to_damaged), "{log}");
}

#[test]
fn a_snapshot_replaces_an_entry_whose_damaged_value_no_member_has_any_more() {
    let BlockedFollower {
        mut cluster,
        damaged,
        peers,
    } = start_with_blocked_follower();
    cluster.nodes[damaged].pause();
    for at in peers {
        cluster.nodes[at].kill();
        cluster.nodes[at].set_flag("--log-keep-bytes", "0");
        cluster.nodes[at].start();
    }
    let peers = peers.map(|at| &cluster.nodes[at]);
    eventually("the peers are ready", WAIT_TIMEOUT, || {
        peers.iter().all(|peer| peer.is_ready()).then_some(())
    });
    let missed = write_megabyte(peers[0]);
    eventually("the peers have purged their logs", WAIT_TIMEOUT, || {
        write_megabyte(peers[0]);
        peers
            .iter()
            .all(|peer| peer.first_log_index() > missed)
            .then_some(())
    });
    cluster.nodes[damaged].resume();
    wait_for_log(&cluster.nodes[damaged], r#""event":"restart""#);
    cluster.wait_until_ready();
    let restarts = cluster.nodes[damaged].metric("bitacora_restarts_total", "apply_blocked");
    assert_eq!(restarts as u64, 1);
    cluster.wait_all_caught_up();
    assert_eq!(cluster.nodes[damaged].send(&get("/v1/kv/n")).text(), "1");
    assert!(!cluster.nodes[damaged].data_dir.join("quarantine").exists());
}

#[test]
fn an_etcd_watch_omits_a_damaged_previous_value() {
    let mut cluster = start_with_table(1);
    damage(&mut cluster.nodes[0], 1);
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    let node = &cluster.nodes[0];
    wait_for_log(node, "table_damaged");
    let all = json!({"create_request": {"key": "AA==", "range_end": "AA==", "prev_kv": true}});
    let mut watch =
        JsonStream::from_request(node.port, post("/v3/watch", all.to_string()), false).unwrap();
    watch.next(WAIT_TIMEOUT).unwrap();
    for (key, previous) in [(1, None), (2, Some(BASE64_STANDARD.encode(value(2))))] {
        node.send(&put(format!("/v1/kv/{key}"), "new"))
            .expect_status(200);
        let StreamItem::Entry(line) = watch.next(WAIT_TIMEOUT).unwrap() else {
            panic!()
        };
        let event = &line["result"]["events"][0];
        assert_eq!(event["kv"]["value"], BASE64_STANDARD.encode("new"));
        assert_eq!(event["prev_kv"]["value"], json!(previous));
    }
}

#[test]
fn a_single_node_fails_only_the_reads_of_a_damaged_value() {
    let mut cluster = start_with_table(1);
    damage(&mut cluster.nodes[0], 1);
    let node = &mut cluster.nodes[0];
    node.shell(
        &format!(
            "bitacora check '{}' | grep 'damaged: .*values'",
            node.data_dir.display()
        ),
        0,
    );
    node.start();
    cluster.wait_until_ready();
    let node = &cluster.nodes[0];
    for request in [get("/v1/kv/1"), get("/v1/kv"), txn_that_reads(1)] {
        assert_eq!(
            node.send(&request).expect_status(503).code(),
            "data_damaged"
        );
    }
    assert!(
        node.send(&get("/v1/cluster/doctor"))
            .text()
            .contains("damaged_data")
    );
    assert_eq!(node.send(&get("/v1/kv/2")).text(), value(2));
    for request in [
        get("/v1/kv?keys_only"),
        delete("/v1/kv/1"),
        get("/v1/kv"),
        get("/v1/backup"),
    ] {
        node.send(&request).expect_status(200);
    }
}

#[test]
fn a_single_node_that_cannot_apply_stops_cleanly_and_its_other_keys_are_saved() {
    let mut cluster = start_with_table(1);
    let node = &mut cluster.nodes[0];
    node.send(&txn_that_reads(1)).expect_status(200);
    node.send(&put("/v1/kv/later", "kept")).expect_status(200);
    damage(node, 1);
    node.start();
    wait_for_log(node, "apply_blocked");
    assert!(!node.is_ready());
    assert_eq!(node.stop(), 0);
    let dir = node.data_dir.display().to_string();
    let (_, warnings) = node.shell(
        &format!("bitacora backup --data-dir '{dir}' --skip-damaged '{dir}.bak'"),
        0,
    );
    assert!(warnings.contains("damaged key \"1\""), "{warnings}");
    fs::remove_dir_all(&dir).unwrap();
    node.shell(
        &format!(
            "bitacora restore '{dir}.bak' --data-dir '{dir}' --advertise {}",
            node.url()
        ),
        0,
    );
    node.start();
    cluster.wait_until_ready();
    let read = |key| cluster.nodes[0].send(&get(format!("/v1/kv/{key}")));
    assert_eq!(
        (read("1").status, read("2").text(), read("later").text()),
        (404, value(2), "kept".into())
    );
}

#[test]
fn a_range_beyond_the_memory_for_requests_is_streamed_also_from_the_history() {
    let mut cluster = Cluster::start(
        1,
        &[LEAST_MEMORY[0], LEAST_MEMORY[1], "--snapshot-log-bytes=1"],
    );
    let node = &mut cluster.nodes[0];
    let mut revision = json!(0);
    let value = |key: u64| format!("{key:04}").repeat(2500);
    for batch in 0..15 {
        let pairs = (100 * batch..100 * (batch + 1)).map(|key| (format!("{key:04}"), value(key)));
        let body = pairs.collect::<serde_json::Value>().to_string();
        revision = node
            .send(&post("/write", body))
            .expect_status(200)
            .field("index");
    }
    node.send(&post(
        "/v1/txn",
        r#"{"then":[{"op":"delete","prefix":"0"}]}"#,
    ))
    .expect_status(200);
    node.stop();
    node.start();
    cluster.wait_until_ready();
    let all = json!({"key": "AA==", "range_end": "AA==", "revision": revision, "limit": 1499});
    let kvs = cluster.nodes[0]
        .send(&post("/v3/kv/range", all.to_string()).timeout(4 * WAIT_TIMEOUT))
        .expect_status(200)
        .field("kvs");
    let found = kvs
        .as_array()
        .unwrap()
        .iter()
        .map(|kv| kv["value"].as_str().unwrap());
    assert!(found.eq((0..1499).map(|key| BASE64_STANDARD.encode(value(key)))));
}
