//! Upgrades from earlier releases, and data directories in a format that this release cannot read.

use std::fs;
use std::time::Duration;

use crate::fixtures::backup::wait_until_saved;
use crate::fixtures::upgrades::{checksums, wait_for_newest_format};
use crate::generations::wait_for_log;
use crate::support;
use support::cluster::{Cluster, Node, SLOW_ELECTIONS, random_bytes};
use support::http::{get, post, put};
use support::process::command;
use support::{BITACORA, WAIT_TIMEOUT, eventually};

/// How often a leader of an earlier release repeats the warning `peer_lost`.
const PEER_LOST_REMINDER_INTERVAL: Duration = Duration::from_secs(30);

#[test]
fn a_directory_in_an_unsupported_format_is_refused_and_left_untouched() {
    let mut cluster = Cluster::start(1, &[]);
    let node = &mut cluster.nodes[0];
    node.send(&put("/v1/kv/colour", "blue")).expect_status(200);
    node.stop();
    let identity = node.data_dir.join("identity");
    let original = fs::read(&identity).unwrap();
    for (version, advice) in [
        (2, "Use the build that wrote it"),
        (200, "Use a newer release"),
    ] {
        let line = format!(r#"{{"version":{version},"unknown":true}}"#);
        fs::write(
            &identity,
            format!("{line}\n{:08x}\n", crc32c::crc32c(line.as_bytes())),
        )
        .unwrap();
        let before = checksums(&node.data_dir);
        node.start();
        assert_eq!(node.wait_for_exit(WAIT_TIMEOUT), 1);
        let check = command(BITACORA)
            .arg("check")
            .arg(&node.data_dir)
            .output()
            .unwrap();
        assert_eq!(check.status.code(), Some(1));
        for output in [node.log_text(), String::from_utf8(check.stderr).unwrap()] {
            let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(
                output.contains(advice) && !output.contains("corrupt"),
                "{output}"
            );
        }
        assert_eq!(checksums(&node.data_dir), before);
    }
    fs::write(&identity, original).unwrap();
    node.start();
    cluster.wait_until_ready();
    assert_eq!(
        cluster.nodes[0]
            .send(&get("/v1/kv/colour"))
            .expect_status(200)
            .text(),
        "blue"
    );
}

/// `tests/e2e/test_upgrade.py` names the binary of an earlier release. Without one, this is a restart.
#[test]
#[ignore = "slow"]
fn an_upgrade_needs_all_nodes_and_continues_the_backups() {
    let previous = std::env::var("BITACORA_TEST_PREVIOUS").unwrap_or_else(|_| BITACORA.into());
    let run_previous = ["sh", "-c", "shift; exec \"$0\" \"$@\"", &previous];
    let backups = ["--backup-dir", "saved", "--backup-interval", "1s"];
    let mut cluster = Cluster::unstarted(3, &[SLOW_ELECTIONS, backups].concat());
    for node in &mut cluster.nodes {
        node.start_with_wrapper(&run_previous);
    }
    cluster.wait_until_ready();
    let leader = cluster.leader();
    wait_for_log(&cluster.nodes[leader], "backup_written");

    let early = cluster.followers()[0];
    assert_eq!(cluster.nodes[early].stop(), 0);
    cluster.nodes[early].start_with_wrapper(&[]);
    if previous != BITACORA {
        wait_for_log(&cluster.nodes[early], "stop all nodes");
        // Its first warning has another reason if the node is still starting.
        let timeout = PEER_LOST_REMINDER_INTERVAL + WAIT_TIMEOUT;
        eventually("the old leader logs the refusal", timeout, || {
            let log = cluster.nodes[leader].log_text();
            log.contains("stop all nodes").then_some(())
        });
        assert_eq!(cluster.nodes[early].stop(), 0);
        cluster.nodes[early].start_with_wrapper(&run_previous);
    }
    cluster.wait_until_ready();
    cluster.nodes[leader]
        .send(&put("/v1/kv/before", "v"))
        .expect_status(200);

    for node in &mut cluster.nodes {
        assert_eq!(node.stop(), 0);
    }
    for node in &mut cluster.nodes {
        node.start_with_wrapper(&[]);
    }
    cluster.wait_until_ready();
    let written = cluster.nodes[0]
        .send(&put("/v1/kv/after", "v"))
        .expect_status(200);
    wait_until_saved(&cluster, written.field("index").as_u64().unwrap());
    cluster.nodes[0].shell(
        "bitacora restore saved --data-dir restored | grep 'restored 2 keys'",
        0,
    );

    if previous != BITACORA {
        let node = &mut cluster.nodes[0];
        wait_for_newest_format(node);
        assert_eq!(node.stop(), 0);
        let before = checksums(&node.data_dir);
        node.start_with_wrapper(&run_previous);
        assert_eq!(node.wait_for_exit(WAIT_TIMEOUT), 1);
        wait_for_log(node, "the data directory has format 16");
        assert_eq!(checksums(&node.data_dir), before);
    }
}

/// The nodes replay different parts of the log, with the entries that only the previous release wrote.
#[test]
#[ignore = "slow"]
fn an_upgrade_keeps_all_records_on_nodes_whose_checkpoints_differ() {
    let previous = std::env::var("BITACORA_TEST_PREVIOUS").unwrap_or_else(|_| BITACORA.into());
    let run_previous = ["sh", "-c", "shift; exec \"$0\" \"$@\"", &previous];
    let mut cluster = Cluster::unstarted(3, &SLOW_ELECTIONS);
    for (node, entries) in cluster.nodes.iter_mut().zip(["7", "40", "100000"]) {
        node.set_flag("--snapshot-entries", entries);
        node.start_with_wrapper(&run_previous);
    }
    cluster.wait_until_ready();
    let read = post("/v1/txn", r#"{"then":[{"op":"get","key":"k"}]}"#);
    for number in 0..50 {
        cluster.nodes[0]
            .send(&put("/v1/kv/k", format!("{number:>999}")))
            .expect_status(200);
        cluster.nodes[0].send(&read).expect_status(200);
    }
    cluster.wait_all_caught_up();
    let before = cluster.nodes[0].read_log(0);
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| assert_eq!(node.stop(), 0));

    cluster
        .nodes
        .iter_mut()
        .for_each(|node| node.start_with_wrapper(&[]));
    cluster.wait_until_ready();
    cluster.wait_all_caught_up();
    for node in cluster.running() {
        assert!(
            node.read_log(0).starts_with(&before),
            "{} has other records",
            node.name
        );
    }

    // The limit applies to the old tables too.
    for node in &mut cluster.nodes {
        assert_eq!(node.stop(), 0);
        node.set_flag("--snapshot-entries", "7");
        node.set_flag("--history-max-bytes", "2KiB");
        node.start();
    }
    cluster.wait_until_ready();
    eventually(
        "all nodes have the same, shorter history",
        WAIT_TIMEOUT,
        || {
            cluster.nodes[0]
                .send(&put("/v1/kv/k", random_bytes(1000)))
                .expect_status(200);
            let logs: Vec<_> = cluster.running().map(Node::read_retained_log).collect();
            (logs[0][0]["index"] != 0 && logs.iter().all(|log| log[0] == logs[0][0])).then_some(())
        },
    );
}
