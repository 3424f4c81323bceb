//! Damage in the part of the log that a snapshot covers loses nothing, and stops no node.

use std::os::unix::fs::FileExt;

use crate::support::cluster::{Cluster, Node};
use crate::support::http::{get, put};
use crate::support::{WAIT_TIMEOUT, eventually};

const FLAGS: [&str; 4] = [
    "--snapshot-entries",
    "20",
    "--segment-size-bytes",
    "1048576",
];
const OLD: &str = "overwritten long ago";

/// Writes [`OLD`], and overwrites it until there are two snapshots without it.
fn write_and_cover(node: &Node, value_bytes: usize) {
    let write = |value: &str| {
        node.send(&put("/v1/kv/k", value))
            .expect_status(200)
            .field("index")
    };
    let mut covered = write(OLD).as_f64().unwrap();
    for _ in 0..2 {
        covered = eventually("a snapshot", WAIT_TIMEOUT, || {
            write(&"x".repeat(value_bytes));
            Some(node.metric("bitacora_raft_snapshot_index", "")).filter(|index| *index > covered)
        });
    }
    write("last");
}

fn damage(node: &Node) {
    let path = node.data_dir.join("log/00000000000000000001.wal");
    let offset = memchr::memmem::find(&std::fs::read(&path).unwrap(), OLD.as_bytes()).unwrap();
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(b"O", offset as u64).unwrap();
}

#[test]
#[ignore = "slow"]
fn the_only_node_starts_with_damage_in_its_current_segment_or_an_older_one() {
    for value_bytes in [10, 100_000] {
        let mut cluster = Cluster::start(1, &FLAGS);
        write_and_cover(&cluster.nodes[0], value_bytes);
        cluster.nodes[0].kill();
        damage(&cluster.nodes[0]);
        let offline = "bitacora check node1 && bitacora backup saved --data-dir node1";
        assert!(
            cluster.nodes[0]
                .shell(offline, 0)
                .0
                .contains("The snapshot covers that part")
        );
        for _ in 0..2 {
            cluster.nodes[0].start();
            cluster.wait_until_ready();
            assert_eq!(cluster.nodes[0].send(&get("/v1/kv/k")).text(), "last");
            cluster.nodes[0].kill();
        }
        assert!(cluster.nodes[0].log_text().contains("log_damage_skipped"));
    }
}

#[test]
fn a_leader_that_reads_the_damage_for_a_follower_sends_its_snapshot_instead() {
    // The cache of the log has 4 MiB.
    let flags = [&FLAGS[..], &["--memory-max-bytes", "134217728"]].concat();
    let mut cluster = Cluster::start(1, &flags);
    write_and_cover(&cluster.nodes[0], 200_000);
    damage(&cluster.nodes[0]);
    let joiner = cluster.add_joiner_with_urls(&cluster.nodes[0].url(), &flags);
    cluster.nodes[joiner].start();
    cluster.wait_until_ready();
    cluster.wait_all_caught_up();
    assert!(cluster.nodes[0].log_text().contains("log_damaged"));
}
