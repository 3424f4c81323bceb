//! A node stays within `memory_max_bytes`. `tests/e2e/test_soak.py` tests that under a real limit.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::json;

use crate::support::cluster::{Cluster, LEAST_MEMORY, Node, index_filler};
use crate::support::http::{Connection, delete, get, post, put};
use crate::support::{WAIT_TIMEOUT, eventually};
use crate::tenants::{open_streams, open_streams_with_body};

const MEMORY: [&str; 2] = ["--memory-max-bytes", "134217728"];

/// Checks the peak since the start, without the pages of the program.
#[track_caller]
fn assert_within_limit(node: &Node) {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let kib = |name| {
        let (_, rest) = status.split_once(name).unwrap();
        rest.split_whitespace()
            .next()
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    let peak_mib = (kib("VmHWM:") - kib("RssFile:")) >> 10;
    assert!(peak_mib < 128, "{} has used {peak_mib} MiB", node.name);
}

fn put_megabytes(node: &Node, keys: impl Iterator<Item = u32>) {
    for key in keys {
        node.send(&put(format!("/v1/kv/k{key}"), vec![b'v'; 1_000_000]))
            .expect_status(200);
    }
}

fn fill_index(node: &Node, mib: u32) {
    for number in 0..mib {
        node.send(&index_filler(format!("k{number}")))
            .expect_status(200);
    }
}

#[test]
#[ignore = "slow"]
fn a_catch_up_and_a_restart_stay_within_the_limit() {
    let mut cluster = Cluster::start(3, &MEMORY);
    let leader = cluster.leader();
    let away = cluster.followers()[0];
    cluster.nodes[away].kill();
    put_megabytes(&cluster.nodes[leader], (0..150).map(|n| n % 20));
    for _ in 0..2 {
        cluster.nodes[away].start();
        cluster.wait_all_caught_up();
        cluster.running().for_each(assert_within_limit);
        cluster.nodes[away].stop();
    }
}

#[test]
#[ignore = "slow"]
fn a_snapshot_that_does_not_fit_beside_the_old_state_is_loaded_by_a_restart() {
    let flags = ["--snapshot-log-bytes", "8MiB", "--log-keep-bytes", "0"];
    let mut cluster = Cluster::start(3, &flags);
    let leader = cluster.leader();
    let away = cluster.followers()[0];
    fill_index(&cluster.nodes[leader], 62);
    cluster.wait_all_caught_up();
    cluster.nodes[away].stop();
    let write = cluster.nodes[leader]
        .send(&put("/v1/kv/small", ""))
        .expect_status(200);
    let missed = write.field("index").as_u64().unwrap();
    eventually("the log is purged", WAIT_TIMEOUT, || {
        // A long checkpoint is written only after the log has grown by its size.
        put_megabytes(&cluster.nodes[leader], 0..10);
        (cluster.nodes[leader].first_log_index() > missed).then_some(())
    });
    cluster.nodes[away].set_flag(MEMORY[0], MEMORY[1]);
    cluster.nodes[away].start();
    cluster.wait_all_caught_up();
    assert!(
        cluster.nodes[away]
            .log_text()
            .contains("does not fit beside the old state")
    );
    assert_within_limit(&cluster.nodes[away]);
}

#[test]
fn unread_streams_hold_next_to_nothing() {
    let cluster = Cluster::start(1, &MEMORY);
    let node = &cluster.nodes[0];
    put_megabytes(node, 0..2);
    for path in [
        "/v1/watch?state=true",
        "/v1/watch?from=1",
        "/v1/log?follow=true&prefix=k",
    ] {
        let mut held = Vec::new();
        // One at a time, because the node may refuse a request while others hold much memory.
        for _ in 0..5 {
            let mut connection = open_streams(node, 1, "GET", path, "none");
            read_beginning(&mut connection);
            held.push(connection);
            let is_released = || node.metric("bitacora_admission_memory_bytes", "") < 1e6;
            eventually(path, WAIT_TIMEOUT, || is_released().then_some(()));
        }
        assert_within_limit(node);
    }
}

/// The types of the frames of HTTP/2.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const WINDOW_UPDATE: u8 = 8;

/// Reads frames of HTTP/2 until one has this type. Returns its length.
fn read_frame(connection: &mut TcpStream, kind: u8) -> u32 {
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).unwrap();
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        connection
            .read_exact(&mut vec![0; length as usize])
            .unwrap();
        if head[3] == kind {
            return length;
        }
    }
}

fn read_response_heads(connection: &mut TcpStream, count: u32) {
    for _ in 0..count {
        read_frame(connection, HEADERS);
    }
}

/// Reads the first bytes of the only response, so it has begun a large chunk.
fn read_beginning(connection: &mut TcpStream) {
    const BYTES: u32 = 1000;
    let head = [0, 0, 4, WINDOW_UPDATE, 0, 0, 0, 0, 1];
    let frame = [&head[..], &BYTES.to_be_bytes()].concat();
    connection.write_all(&frame).unwrap();
    let mut received = 0;
    while received < BYTES {
        received += read_frame(connection, DATA);
    }
}

#[test]
#[ignore = "slow"]
fn a_burst_of_requests_with_large_responses_stays_within_the_limit() {
    let cluster = Cluster::start(3, &MEMORY);
    let node = &cluster.nodes[cluster.followers()[0]];
    node.send(&post("/v3/lease/grant", r#"{"ID":1,"TTL":900}"#))
        .expect_status(200);
    // The key is e/1.
    let campaign = json!({"name": "ZQ==", "lease": 1, "value": "eHh4".repeat(400_000)});
    node.send(&post("/v3/election/campaign", campaign.to_string()))
        .expect_status(200);
    for request in [
        ("GET", "/v1/watch?from=1", ""),
        ("GET", "/v1/history/e/1", ""),
        ("POST", "/v3/election/observe", r#"{"name":"ZQ=="}"#),
        (
            "POST",
            "/v1/txn",
            r#"{"then":[{"op":"get","key":"e/1"},{"op":"delete","key":"x"}]}"#,
        ),
    ] {
        let mut held = open_streams_with_body(node, 150, request, "none");
        read_response_heads(&mut held, 150);
        cluster.running().for_each(assert_within_limit);
        drop(held);
        let is_idle = || node.metric("bitacora_admission_memory_bytes", "") < 1e6;
        eventually("the requests end", WAIT_TIMEOUT, || is_idle().then_some(()));
    }
}

#[test]
fn results_that_wait_for_acknowledgements_are_charged_also_if_they_are_repeated() {
    let txn = json!({"then": [{"op": "update", "key": "k0"}, {"op": "get", "key": "k0"}]});
    let new = post("/v1/txn?acks=all&timeout=60s", txn.to_string());
    for request in [new.clone().header("Idempotency-Key", "same"), new] {
        let mut cluster = Cluster::start(3, &MEMORY);
        let leader = cluster.leader();
        let away = cluster.followers()[0];
        cluster.nodes[away].kill();
        let leader = &cluster.nodes[leader];
        put_megabytes(leader, 0..1);
        let mut held: Vec<_> = (0..60)
            .map(|_| Connection::open(leader.port).unwrap())
            .collect();
        // The node may close connections.
        held.iter_mut()
            .for_each(|connection| drop(connection.send(&request.encode())));
        let is_refused = || {
            leader
                .log_text()
                .contains("memory for requests")
                .then_some(())
        };
        eventually("the client is refused", WAIT_TIMEOUT, is_refused);
        assert_within_limit(leader);
    }
}

#[test]
#[ignore = "slow"]
fn a_node_with_too_much_data_says_so_and_accepts_only_deletes_until_it_has_memory() {
    let mut cluster = Cluster::start(1, &["--snapshot-entries", "50"]);
    let node = &mut cluster.nodes[0];
    fill_index(node, 70);
    let restore = "BITACORA_MEMORY_MAX_BYTES=67108864 bitacora restore - --data-dir restored";
    let (_, warning) = node.shell(&format!("bitacora backup - | {restore}"), 0);
    assert!(
        warning.contains("above 280 MiB, but it is 64 MiB"),
        "{warning}"
    );
    node.stop();
    node.set_flag(LEAST_MEMORY[0], LEAST_MEMORY[1]);
    node.start();
    cluster.wait_until_ready();
    let node = &cluster.nodes[0];
    assert!(node.log_text().contains("state_too_large"));
    assert!(
        node.send(&get("/v1/cluster/doctor"))
            .text()
            .contains("memory_high")
    );
    assert!(node.metric("bitacora_memory_used_bytes", "") > 70e6);
    for request in [
        get("/v1/kv/k1"),
        put("/v1/kv/k1", ""),
        post("/v1/txn", r#"{"then":[{"key":"k1","value":""}]}"#),
        post(
            "/v3/kv/txn",
            r#"{"success":[{"request_range":{"key":"azE="}}]}"#,
        ),
    ] {
        assert!(
            node.send(&request)
                .expect_status(503)
                .text()
                .contains("near its memory limit")
        );
    }
    node.shell("bitacora backup saved", 0);
    // A debug build encodes these megabytes slowly.
    let snapshot = post("/v3/maintenance/snapshot", "{}").timeout(Duration::from_mins(2));
    let snapshot = node.send(&snapshot).expect_status(200);
    assert!(snapshot.text().len() > 70_000_000);
    node.send(&delete("/v1/kv/k0")).expect_status(200);
    let txn = r#"{"success":[{"request_delete_range":{"key":"azE="}}]}"#;
    node.send(&post("/v3/kv/txn", txn)).expect_status(200);
    node.shell("bitacora del --prefix k", 0);
    let is_accepted = || (node.send(&put("/v1/kv/k", "")).status == 200).then_some(());
    eventually("writes resume", WAIT_TIMEOUT, is_accepted);
}
