//! Only a committed entry removes history, so all nodes have the same logbook.

use serde_json::{Value as Json, json};

use crate::fixtures::logbook::{records, write};
use crate::support;
use support::cluster::{Cluster, Node, SHORT_HISTORY, random_bytes};
use support::http::{delete, get, post, put};
use support::{WAIT_TIMEOUT, eventually};

/// Waits until all nodes have the same records, and returns them.
fn common_log(cluster: &Cluster) -> Vec<Json> {
    eventually("all nodes have the same records", WAIT_TIMEOUT, || {
        let logs: Vec<_> = cluster.running().map(Node::read_retained_log).collect();
        logs.iter()
            .all(|log| *log == logs[0])
            .then(|| logs[0].clone())
    })
}

fn files_bytes(node: &Node, extension: &str) -> u64 {
    let files = std::fs::read_dir(node.data_dir.join("state"))
        .unwrap()
        .flatten();
    let files = files.filter(|file| {
        file.path()
            .extension()
            .is_some_and(|actual| actual == extension)
    });
    files
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

#[test]
fn the_limit_of_a_majority_decides_and_not_that_of_the_leader() {
    let mut cluster = Cluster::unstarted(3, &["--snapshot-entries=5", "--log-keep-bytes=0"]);
    cluster.nodes[0].set_flag("--history-max-bytes", "1KiB");
    cluster.nodes[0].set_flag("--history-max-age", "1ms");
    cluster.nodes[1].set_flag("--history-max-bytes", "200KiB");
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    cluster.nodes[2].stop();
    let node = &cluster.nodes[0];
    node.shell("bitacora cluster transfer node1 --timeout 30s", 0);
    let retention = eventually("a retention", WAIT_TIMEOUT, || {
        write(node, &put("/v1/kv/price?timeout=30s", random_bytes(10_000)));
        let newest = records(
            node,
            &get("/v1/log?reverse=true&author=system:cluster&limit=1"),
        );
        newest
            .into_iter()
            .find(|record| record["kind"] == "retention")
    });
    assert_eq!(retention["limit"], "history_max_bytes");

    cluster.nodes[2].start();
    cluster.wait_all_caught_up();
    let log = common_log(&cluster);
    assert!(log[0]["index"].as_u64() > retention["until"].as_u64());
    assert!(
        log.iter()
            .filter(|record| record["kind"] == "write")
            .count()
            >= 19
    );
}

#[test]
fn a_mistaken_delete_evicts_neither_itself_nor_the_older_records() {
    let cluster = Cluster::start(1, &SHORT_HISTORY);
    let node = &cluster.nodes[0];
    let first = write(node, &put("/v1/kv/price", "10"));
    for key in 0..6 {
        write(
            node,
            &put(format!("/v1/kv/app/{key}"), random_bytes(1 << 20)),
        );
    }
    let mistake = write(
        node,
        &post("/v1/txn", r#"{"then":[{"op":"delete","prefix":"app/"}]}"#),
    );
    let retention = eventually("later writes reach the limit", WAIT_TIMEOUT, || {
        write(node, &put("/v1/kv/hot", random_bytes(100_000)));
        let newest = records(
            node,
            &get("/v1/log?reverse=true&author=system:cluster&limit=1"),
        );
        newest
            .into_iter()
            .find(|record| record["kind"] == "retention")
    });
    assert!(retention["until"].as_u64().unwrap() >= first);
    assert!(
        retention["index"].as_u64().unwrap() > mistake + 20,
        "{retention}"
    );
}

#[test]
fn a_discard_frees_the_space_of_each_deleted_value_without_further_writes() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for key in 0..20 {
        write(
            node,
            &put(format!("/v1/kv/{}/{key}", key % 4), random_bytes(100_000)),
        );
    }
    let deleted = write(
        node,
        &post("/v1/txn", r#"{"then":[{"op":"delete","prefix":"0/"}]}"#),
    );
    write(node, &delete(format!("/v1/log?until={deleted}")));
    eventually("only the 15 other values are on disk", WAIT_TIMEOUT, || {
        (1_500_000..1_600_000)
            .contains(&files_bytes(node, "values"))
            .then_some(())
    });
}

#[test]
fn the_log_marks_a_damaged_value_and_shows_the_other_records() {
    let mut cluster = Cluster::start(1, &["--snapshot-entries=1"]);
    let node = &mut cluster.nodes[0];
    let damaged = write(node, &put("/v1/kv/photo", random_bytes(9000)));
    eventually("a checkpoint has it", WAIT_TIMEOUT, || {
        (node.metric("bitacora_raft_snapshot_index", "") >= damaged as f64).then_some(())
    });
    node.stop();
    let files = std::fs::read_dir(node.data_dir.join("state"))
        .unwrap()
        .flatten();
    let table = files.map(|file| file.path()).find(|path| {
        path.extension()
            .is_some_and(|extension| extension == "values")
    });
    let mut bytes = std::fs::read(table.as_ref().unwrap()).unwrap();
    bytes[5000] ^= 1;
    std::fs::write(table.unwrap(), bytes).unwrap();
    node.start();
    cluster.wait_until_ready();

    let node = &cluster.nodes[0];
    write(node, &put("/v1/kv/photo", "new"));
    let log = records(node, &get("/v1/log?key=photo"));
    let [old, new] = [0, 1].map(|at| &log[at]["changes"][0]);
    assert_eq!(
        json!([old["damaged"], new["prev"]["damaged"], new["value"]]),
        json!([true, true, "new"])
    );
    node.shell(
        "bitacora log photo | grep 'photo = new (was <damaged on this node>)'",
        0,
    );
}
