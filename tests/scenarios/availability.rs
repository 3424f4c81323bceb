//! Tests the responses that clients get while nodes are down, and that the cluster recovers
//! afterwards.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};

use crate::fixtures::availability::{ack_states, durable_count};
use crate::support;
use support::cluster::{Cluster, Node, SLOW_ELECTIONS};
use support::disk::EXIT_DISK_FAILED;
use support::http::{JsonStream, Response, StreamItem, delete, get, post, put};
use support::load::WriteLoad;
use support::process::{Process, command};
use support::{BITACORA, WAIT_TIMEOUT, assert_when_timed, eventually};

/// The longest wait for the response to a request with a timeout of one second, on a busy machine.
/// Shorter than the default timeout of five seconds.
const RESPONSE_TIME_MAX: Duration = Duration::from_millis(4500);

/// Checks a node without a majority: it refuses writes and fresh reads in time, and serves stale
/// reads.
fn assert_serves_only_stale_reads(node: &Node, key: &str, value: &str) {
    let started = Instant::now();
    let write = node
        .send(&put(format!("/v1/kv/{key}?timeout=1s"), "lost"))
        .expect_status(503);
    assert_when_timed!(
        started.elapsed() < RESPONSE_TIME_MAX,
        "{:?}",
        started.elapsed()
    );
    assert_eq!(write.outcome(), "not_applied", "{write}");
    assert!(
        matches!(write.code().as_str(), "no_quorum" | "no_leader"),
        "{write}"
    );
    assert!(
        write
            .header_u64("retry-after")
            .is_some_and(|after| after >= 1),
        "{write}"
    );
    assert!(write.field("retry_after_ms").is_u64(), "{write}");

    assert_eq!(
        (write.header("bitacora-leader"), write.field("leader")),
        (None, Json::Null)
    );
    let ready = node.send(&get("/readyz")).expect_status(503);
    assert_eq!(
        (ready.header("bitacora-leader"), ready.field("leader")),
        (None, Json::Null)
    );
    let members = node
        .send(&get("/v1/cluster?timeout=10ms"))
        .expect_status(200)
        .json();
    assert_eq!(
        (&members["leader"], &members["view"]),
        (&Json::Null, &"own".into()),
        "{members}"
    );

    let started = Instant::now();
    let read = node.send(&get(format!("/v1/kv/{key}?timeout=1s")));
    assert_when_timed!(
        started.elapsed() < RESPONSE_TIME_MAX,
        "{:?}",
        started.elapsed()
    );
    assert!(matches!(read.status, 503 | 504), "{read}");
    assert_eq!(read.outcome(), "", "a read has no outcome: {read}");

    let stale = || {
        node.send(&get(format!("/v1/kv/{key}?consistency=stale")))
            .expect_status(200)
    };
    let first = stale();
    assert_eq!(first.text(), value);
    assert_eq!(first.header("bitacora-consistency"), Some("stale"));
    let staleness = |response: &Response| response.header_u64("bitacora-staleness-ms").unwrap();
    eventually("the staleness grows", WAIT_TIMEOUT, || {
        (staleness(&stale()) >= staleness(&first) + 100).then_some(())
    });
    node.send(&get("/v1/kv?consistency=stale"))
        .expect_status(200);
    node.send(&get("/v1/log")).expect_status(200);
    node.send(&get("/v1/cluster")).expect_status(200);
    node.send(&get("/livez")).expect_status(200);
    let ready = node.send(&get("/readyz")).expect_status(503);
    assert_eq!(ready.code(), "not_ready");
    assert!(ready.header_u64("retry-after").is_some(), "{ready}");
}

#[test]
#[ignore = "slow"]
fn a_node_without_quorum_fails_within_the_timeout_and_recovers_with_its_peers() {
    for leader_stays in [true, false] {
        let mut cluster = Cluster::start_with_fast_elections();
        let leader = cluster.leader();
        let survivor = if leader_stays {
            leader
        } else {
            cluster.followers()[0]
        };
        cluster.nodes[survivor]
            .send(&put("/v1/kv/k?acks=all", "before"))
            .expect_status(200);
        cluster.wait_all_caught_up();
        let gone: Vec<usize> = (0..3).filter(|position| *position != survivor).collect();
        for position in &gone {
            cluster.nodes[*position].kill();
        }
        let node = &cluster.nodes[survivor];
        eventually("the node notices", WAIT_TIMEOUT, || {
            (!node.is_ready()).then_some(())
        });
        assert_serves_only_stale_reads(node, "k", "before");
        for position in &gone {
            cluster.nodes[*position].start();
        }
        cluster.wait_until_ready();
        for node in &cluster.nodes {
            assert_eq!(
                node.send(&get("/v1/kv/k")).expect_status(200).text(),
                "before"
            );
        }
        cluster.nodes[survivor]
            .send(&put("/v1/kv/k?acks=all", "after"))
            .expect_status(200);
        cluster.wait_all_caught_up();
    }
}

#[test]
fn the_first_write_after_quorum_loss_gets_an_accurate_outcome_in_time() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    for position in cluster.followers() {
        cluster.nodes[position].kill();
    }
    let started = Instant::now();
    let write = cluster.nodes[leader].send(&put("/v1/kv/k?timeout=1s", "v"));
    assert_when_timed!(
        started.elapsed() < RESPONSE_TIME_MAX,
        "{:?}",
        started.elapsed()
    );
    // The outcome is unknown if the leader proposed the write before it noticed the lost majority.
    // Otherwise the write is refused.
    let output = (write.status, write.outcome());
    let allowed = [(503, "not_applied".to_owned()), (504, "unknown".to_owned())];
    assert!(allowed.contains(&output), "{write}");
}

#[test]
fn a_paused_follower_is_pending_and_blocks_only_writes_that_need_its_ack() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let everywhere = cluster.nodes[leader]
        .send(&put("/v1/kv/k?acks=all", "1"))
        .expect_status(200);
    let names: Vec<String> = ack_states(&everywhere)
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    assert_eq!(names, ["node1", "node2", "node3"]);
    assert_eq!(durable_count(&everywhere), 3);
    let receipt = everywhere.json();
    assert_eq!(
        (&receipt["quorum"], &receipt["voters"]),
        (&json!(2), &json!(3))
    );
    for ack in receipt["acks"].as_array().unwrap() {
        let role = if ack["node"] == cluster.nodes[leader].name.as_str() {
            "leader"
        } else {
            "follower"
        };
        assert_eq!(ack["role"], role);
        let ms = ack["ms"].as_f64().unwrap();
        assert!((0.0..20_000.0).contains(&ms), "{ack}");
    }

    let paused = cluster.followers()[0];
    cluster.nodes[paused].pause();
    let started = Instant::now();
    let all = cluster.nodes[leader]
        .send(&put("/v1/kv/k?acks=all&timeout=1s", "2"))
        .expect_status(504);
    let elapsed = started.elapsed();
    assert!(elapsed >= Duration::from_millis(900), "{elapsed:?}");
    assert_when_timed!(elapsed < RESPONSE_TIME_MAX, "{elapsed:?}");
    assert_eq!(
        (all.code(), all.outcome()),
        ("timeout".into(), "applied".into()),
        "{all}"
    );
    let pending: Vec<_> = ack_states(&all)
        .into_iter()
        .filter(|(_, state)| state == "pending")
        .collect();
    assert_eq!(
        pending,
        [(cluster.nodes[paused].name.clone(), "pending".to_owned())]
    );
    assert_eq!(durable_count(&all), 2);
    // The applied write is readable at the index in the receipt.
    let read = cluster.nodes[leader]
        .send(&get("/v1/kv/k"))
        .expect_status(200);
    assert_eq!(read.text(), "2");
    let index = all.field("receipt")["index"].clone();
    assert_eq!(read.header("etag"), Some(format!("\"{index}\"").as_str()));

    let two = cluster.nodes[leader]
        .send(&put("/v1/kv/k?acks=2", "3"))
        .expect_status(200);
    assert_eq!(durable_count(&two), 2);
    cluster.nodes[leader]
        .send(&put("/v1/kv/k", "4"))
        .expect_status(200);
    cluster.nodes[paused].resume();
    let back = cluster.leader();
    let all = cluster.nodes[back]
        .send(&put("/v1/kv/k?acks=all&timeout=20s", "5"))
        .expect_status(200);
    assert_eq!(durable_count(&all), 3);
    cluster.wait_all_caught_up();
}

#[test]
#[ignore = "slow"]
fn every_node_enforces_preconditions() {
    let cluster = Cluster::start_three();
    for node in &cluster.nodes {
        let key = format!("/v1/kv/guarded/{}", node.name);
        let absent = |value: &str| node.send(&put(&key, value).header("If-None-Match", "*"));
        let first = absent("1").expect_status(200);
        let etag = first.header("etag").unwrap().to_owned();
        let index = first.field("index");
        let second = absent("2").expect_status(412);
        assert_eq!(second.code(), "precondition_failed");
        assert_eq!(second.outcome(), "not_applied");
        assert_eq!(second.field("actual"), index);
        let matched = node
            .send(&put(&key, "3").header("If-Match", &etag))
            .expect_status(200);
        node.send(&put(&key, "4").header("If-Match", &etag))
            .expect_status(412);
        node.send(&delete(&key).header("If-Match", &etag))
            .expect_status(412);
        assert_eq!(node.send(&get(&key)).expect_status(200).text(), "3");
        let etag = matched.header("etag").unwrap().to_owned();
        node.send(&put(&key, "5").header("If-Match", "*"))
            .expect_status(200);
        node.send(&delete(&key).header("If-Match", &etag))
            .expect_status(412);
        node.send(&delete(&key).header("If-Match", "*"))
            .expect_status(200);
        let missing = node
            .send(&put(&key, "6").header("If-Match", "*"))
            .expect_status(412);
        assert_eq!(missing.field("actual"), Json::Null);
        node.send(&get(&key)).expect_status(404);
        absent("7").expect_status(200);
    }
}

#[test]
fn prefer_return_minimal_returns_only_headers() {
    let cluster = Cluster::start_three();
    for node in &cluster.nodes {
        let minimal = |request: support::http::Request| request.header("Prefer", "return=minimal");
        let response = node.send(&minimal(put("/v1/kv/k", "v"))).expect_status(204);
        assert!(response.body.is_empty());
        assert_eq!(
            response.header("preference-applied"),
            Some("return=minimal")
        );
        let index = response.header_u64("bitacora-index").unwrap();
        assert_eq!(
            response.header("etag"),
            Some(format!("\"{index}\"").as_str())
        );
        node.send(&minimal(post("/write", "{\"a\":\"1\"}")))
            .expect_status(204);
        node.send(&minimal(delete("/v1/kv/k"))).expect_status(204);
    }
}

#[test]
#[ignore = "slow"]
fn a_log_tail_resumes_on_another_node_without_gaps_or_duplicates() {
    let mut cluster = Cluster::start(3, &["--log-keep-bytes", "1000000000"]);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let load = WriteLoad::start("tail", &ports, 8);
    let mut seen: Vec<Json> = Vec::new();
    for round in 0..2 {
        let leader = cluster.leader();
        let mut tail =
            JsonStream::follow_log(ports[leader], seen.len() as u64, round == 0).unwrap();
        let goal = seen.len() + 300;
        while seen.len() < goal {
            let StreamItem::Entry(entry) = tail.next(WAIT_TIMEOUT).unwrap() else {
                panic!("the tail ended")
            };
            seen.push(entry);
        }
        cluster.nodes[leader].kill();
        while let StreamItem::Entry(entry) = tail.next(WAIT_TIMEOUT).unwrap() {
            seen.push(entry);
        }
        let elsewhere = cluster.leader();
        assert_ne!(elsewhere, leader);
        let mut tail = JsonStream::follow_log(ports[elsewhere], seen.len() as u64, false).unwrap();
        let goal = seen.len() + 300;
        while seen.len() < goal {
            let StreamItem::Entry(entry) = tail.next(WAIT_TIMEOUT).unwrap() else {
                panic!("the tail ended")
            };
            seen.push(entry);
        }
        cluster.nodes[leader].start();
        cluster.wait_until_ready();
    }
    load.finish();
    cluster.wait_all_caught_up();
    let whole = cluster.nodes[0].read_log(0);
    assert!(seen.len() >= 1200 && whole.len() >= seen.len());
    assert!(whole[..seen.len()] == seen[..], "the tail is not the log");
}

/// Flags for short logs: a snapshot every 50 entries, with about 10 entries kept.
const SHORT_LOG_FLAGS: [&str; 8] = [
    "--snapshot-entries",
    "50",
    "--log-keep-bytes",
    "2000",
    "--segment-size-bytes",
    "262144",
    "--body-max-bytes",
    "65536",
];

#[test]
#[ignore = "slow"]
fn the_configured_number_of_bytes_is_retained() {
    let flags = [
        "--snapshot-entries",
        "50",
        "--log-keep-bytes",
        "2100000",
        "--segment-size-bytes",
        "1048576",
    ];
    let cluster = Cluster::start(1, &flags);
    let node = &cluster.nodes[0];
    let write = |number: u64| {
        let response = node
            .send(&put("/v1/kv/k", format!("{number:10000}")))
            .expect_status(200);
        response.field("index").as_u64().unwrap()
    };
    let last = (0..600).map(write).max().unwrap();
    let mut first = 0;
    eventually("older entries are trimmed", WAIT_TIMEOUT, || {
        first = node.first_log_index();
        (first > last - 200 - 2 * 50).then_some(())
    });
    assert!(
        first <= last - 199,
        "{first} is the first that is left, {last} the last"
    );
}

#[test]
fn the_records_outlive_a_fully_trimmed_log() {
    let flags = ["--snapshot-entries", "50", "--log-keep-bytes", "0"];
    let cluster = Cluster::start(1, &flags);
    let node = &cluster.nodes[0];
    let at = |name| node.metric(name, "") as u64;
    let mut last = 0;
    eventually("a snapshot covers the last entry", WAIT_TIMEOUT, || {
        let snapshot = at("bitacora_raft_snapshot_index");
        if last > 0 && last == snapshot {
            return Some(());
        }
        // Stops when a snapshot is due.
        while last < snapshot + 50 {
            last = node
                .send(&put("/v1/kv/k", "v"))
                .expect_status(200)
                .field("index")
                .as_u64()?;
        }
        None
    });
    eventually("the log is empty", WAIT_TIMEOUT, || {
        (at("bitacora_raft_first_log_index") == last + 1).then_some(())
    });
    assert_eq!(node.read_log(0).len() as u64, last + 1);
}

#[test]
fn a_follower_behind_the_trimmed_log_gets_a_snapshot_while_writes_continue() {
    let mut cluster = Cluster::start(3, &SHORT_LOG_FLAGS);
    let lagging = cluster.followers()[0];
    cluster.nodes[lagging]
        .send(&put("/v1/kv/first?acks=all", "1"))
        .expect_status(200);
    cluster.nodes[lagging].kill();
    let behind = {
        let leader = &cluster.nodes[cluster.leader()];
        leader.heartbeat()["commit_index"].as_u64().unwrap()
    };
    let ports: Vec<u16> = cluster.running().map(|node| node.port).collect();
    let load = WriteLoad::start("trim", &ports, 4);
    let leader = cluster.leader();
    let first = eventually(
        "the log is trimmed beyond the follower",
        WAIT_TIMEOUT,
        || Some(cluster.nodes[leader].first_log_index()).filter(|first| *first > behind + 1),
    );
    let before = load.acked();
    cluster.nodes[lagging].start();
    eventually("the follower caught up by a snapshot", WAIT_TIMEOUT, || {
        let applied = cluster.nodes[lagging].try_heartbeat()?["applied_index"].as_u64()?;
        (applied > first && cluster.nodes[lagging].is_ready()).then_some(())
    });
    assert!(load.acked() > before, "writes continued");
    // The follower cannot have caught up from the log, which no longer has the missed entries.
    eventually("its log begins later", WAIT_TIMEOUT, || {
        (cluster.nodes[lagging].first_log_index() > behind + 1).then_some(())
    });
    load.wait_for_acks(200, "after the snapshot");
    assert_eq!(load.refusal_reasons(), std::collections::BTreeMap::new());
    load.finish();
    cluster.wait_all_caught_up();
    assert_eq!(
        cluster.nodes[lagging]
            .send(&get("/v1/kv/first?consistency=stale"))
            .expect_status(200)
            .text(),
        "1"
    );
    // The follower can also restart from this snapshot.
    assert_eq!(cluster.nodes[lagging].stop(), 0);
    cluster.nodes[lagging].start();
    cluster.wait_until_ready();
    cluster.wait_all_caught_up();
}

#[test]
#[ignore = "slow"]
fn a_wiped_follower_does_not_vote_until_it_has_rejoined() {
    let mut cluster = Cluster::start_with_fast_elections();
    let leader = cluster.leader();
    let wiped = cluster.followers()[0];
    let survivor = (0..3)
        .find(|position| *position != leader && *position != wiped)
        .unwrap();
    cluster.nodes[leader]
        .send(&put("/v1/kv/k?acks=all", "v"))
        .expect_status(200);
    cluster.nodes[wiped].kill();
    std::fs::remove_dir_all(&cluster.nodes[wiped].data_dir).unwrap();
    cluster.nodes[leader].kill();
    // One node runs with its disk and one with an empty disk. The empty one must not give the
    // second vote.
    let term = cluster.nodes[survivor].heartbeat()["term"].as_u64();
    cluster.nodes[wiped].start();
    eventually("the node without its disk waits", WAIT_TIMEOUT, || {
        cluster.nodes[wiped].try_heartbeat()?["waiting_for"]
            .as_str()
            .map(drop)
    });
    support::consistently("there is no leader", Duration::from_secs(2), || {
        let alone = cluster.nodes[survivor].heartbeat();
        let waiting = cluster.nodes[wiped].heartbeat();
        // Pre-vote keeps a candidate without a majority from raising its term.
        alone["role"] != "leader" && alone["term"].as_u64() == term && waiting["term"] == 0
    });
    cluster.nodes[leader].start();
    eventually("the wiped node rejoins", WAIT_TIMEOUT, || {
        cluster.find_leader()?;
        cluster.nodes[wiped].is_ready().then_some(())
    });
    let read = cluster.nodes[wiped]
        .send(&get("/v1/kv/k"))
        .expect_status(200);
    assert_eq!(read.text(), "v");
}

#[test]
fn a_second_process_on_a_data_directory_is_refused() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let log = cluster.path().join("second.log");
    let mut second = command(BITACORA);
    second.args([
        "serve",
        "--listen",
        &format!("127.0.0.1:{}", cluster.ports.at(5)),
    ]);
    second.args(["--data-dir", node.data_dir.to_str().unwrap()]);
    let status = Process::start(second, &log).wait(WAIT_TIMEOUT);
    assert_eq!(status.code(), Some(1));
    let output = std::fs::read_to_string(&log).unwrap();
    assert!(
        output.contains("another process is using the data directory"),
        "{output}"
    );
    node.send(&put("/v1/kv/k", "v")).expect_status(200);
    let (code, output) = check(&node.data_dir, cluster.path());
    assert_eq!(code, 1, "{output}");
    assert!(
        output.contains("a running node uses this directory"),
        "{output}"
    );
}

/// Limits the size of the files that the node may write, as `ulimit -f` does. Only Linux can change
/// the limits of another process.
#[cfg(target_os = "linux")]
fn limit_file_size(node: &Node, bytes: Option<u64>) {
    use rustix::process::{Pid, Resource, Rlimit};
    let pid = Pid::from_raw(i32::try_from(node.pid()).unwrap());
    let limit = Rlimit {
        current: bytes,
        maximum: None,
    };
    rustix::process::prlimit(pid, Resource::Fsize, limit).unwrap();
}

#[cfg(target_os = "linux")]
fn wait_for_log(node: &Node, words: &str) {
    let output = || node.log_text().contains(words).then_some(());
    eventually(&format!("{} logs {words}", node.name), WAIT_TIMEOUT, output);
}

#[test]
#[cfg(target_os = "linux")]
fn exceeding_the_file_size_limit_is_a_disk_error_and_not_a_fatal_signal() {
    const MIB: u64 = 1 << 20;
    let segment = (4 * MIB).to_string();
    let flags = ["--segment-size-bytes", &segment, "--snapshot-entries", "20"];
    let mut cluster = Cluster::start(1, &flags);
    let node = &cluster.nodes[0];
    // The log files fit the limit, but a snapshot does not. The node continues without a snapshot.
    limit_file_size(node, Some(5 * MIB));
    let value = support::cluster::random_bytes(320 << 10);
    for number in 0..30 {
        node.send(&put(format!("/v1/kv/long/{number}"), value.clone()))
            .expect_status(200);
    }
    wait_for_log(node, "\"event\":\"snapshot_waits\"");
    node.send(&put("/v1/kv/colour", "blue")).expect_status(200);
    limit_file_size(node, None);
    wait_for_log(node, "\"event\":\"snapshot_created\"");

    // The third log file is already longer than this limit. The file of diagnostic lines is not.
    limit_file_size(node, Some(MIB));
    let response = node.try_send(&put("/v1/kv/colour", "red"));
    assert!(
        !response.is_ok_and(|response| response.status == 200),
        "it is on no disk"
    );
    assert_eq!(
        cluster.nodes[0].wait_for_exit(WAIT_TIMEOUT),
        EXIT_DISK_FAILED
    );
    assert!(cluster.nodes[0].log_text().contains("ulimit -f"));

    cluster.nodes[0].start();
    cluster.wait_until_ready();
    let colour = cluster.nodes[0]
        .send(&get("/v1/kv/colour"))
        .expect_status(200)
        .text();
    assert!(["blue", "red"].contains(&colour.as_str()), "{colour}");
}

#[test]
fn a_file_size_limit_below_the_largest_entry_is_reported_at_startup() {
    let mut cluster = Cluster::unstarted(1, &["--segment-size-bytes", "65536"]);
    let node = &mut cluster.nodes[0];
    // The unit is 512 bytes.
    node.start_with_wrapper(&["sh", "-c", "ulimit -f 2048; exec \"$@\"", "sh"]);
    assert_eq!(node.wait_for_exit(WAIT_TIMEOUT), EXIT_DISK_FAILED);
    assert!(node.log_text().contains("ulimit -f"), "{}", node.log_text());
}

/// Runs `bitacora check`. Returns its exit code and output.
fn check(data_dir: &Path, scratch: &Path) -> (i32, String) {
    let log = scratch.join("check.out");
    let _ = std::fs::remove_file(&log);
    let mut check = command(BITACORA);
    check.arg("check").arg(data_dir);
    let status = Process::start(check, &log).wait(WAIT_TIMEOUT);
    (
        status.code().unwrap(),
        std::fs::read_to_string(&log).unwrap(),
    )
}

/// Returns the segment that contains the marker, and the marker's position.
fn find_marker(dir: &Path, marker: &[u8]) -> (PathBuf, u64) {
    let files = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    for file in files.filter(|file| file.is_file()) {
        let bytes = std::fs::read(&file).unwrap();
        if let Some(at) = bytes
            .windows(marker.len())
            .position(|window| window == marker)
        {
            return (file, at as u64);
        }
    }
    panic!("the marker is nowhere in {}", dir.display());
}

/// Changes one bit of the log entry that contains this text.
fn corrupt_log_entry(data_dir: &Path, text: &str) {
    flip_bit_in(&data_dir.join("log"), text);
}

fn flip_bit_in(dir: &Path, text: &str) {
    let (file, at) = find_marker(dir, text.as_bytes());
    let file = std::fs::File::options()
        .read(true)
        .write(true)
        .open(file)
        .unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_leader_that_must_replicate_a_corrupt_entry_exits_and_the_cluster_continues() {
    let mut cluster = Cluster::start(3, &support::cluster::LEAST_MEMORY);
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let marker = "a value that can be found again on disk";
    let put_marker = put("/v1/kv/marked", marker);
    let index = cluster.nodes[leader]
        .send(&put_marker)
        .expect_status(200)
        .field("index");
    for number in 0..50 {
        let more = put(format!("/v1/kv/after/{number}"), vec![7; 50_000]);
        cluster.nodes[leader].send(&more).expect_status(200);
    }
    corrupt_log_entry(&cluster.nodes[leader].data_dir, marker);
    // Clients do not read the write-ahead log.
    cluster.nodes[leader]
        .send(&get(format!("/v1/log?from={index}")))
        .expect_status(200);
    cluster.nodes[leader]
        .send(&get("/v1/kv/marked"))
        .expect_status(200);

    // A new node needs the whole log. A returning follower would not do: the leader may have read
    // the missing entries for it before the corruption.
    let newcomer = cluster.add_joiner(&[follower], &[]);
    cluster.nodes[newcomer].start();
    assert_eq!(cluster.nodes[leader].wait_for_exit(WAIT_TIMEOUT), 74);
    let output = cluster.nodes[leader].log_text();
    assert!(output.contains("\"event\":\"corrupt\""), "{output}");
    let next = cluster.leader();
    assert_eq!(
        cluster.nodes[next]
            .send(&get("/v1/kv/marked"))
            .expect_status(200)
            .text(),
        marker
    );
    cluster.nodes[next]
        .send(&put("/v1/kv/marked", "again"))
        .expect_status(200);
    // The next start detects the corruption too. The node quarantines its data and rejoins.
    cluster.nodes[leader].start();
    eventually("the node has joined again", WAIT_TIMEOUT, || {
        cluster.nodes[leader]
            .log_text()
            .contains("\"event\":\"promoted\"")
            .then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn a_leader_rebuilds_a_corrupt_snapshot_for_a_new_node() {
    let flags = [
        &["--snapshot-entries", "100", "--log-keep-bytes", "0"],
        &SLOW_ELECTIONS[..],
    ]
    .concat();
    let mut cluster = Cluster::start(3, &flags);
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let marker = "a value that can be found again on disk";
    let marked = cluster.nodes[leader]
        .send(&put("/v1/kv/marked", marker))
        .expect_status(200);
    let marked = marked.field("index").as_u64().unwrap();
    // A snapshot covers the marked entry. The next one is then far away, and the log begins after
    // this one.
    for _ in 0..110 {
        cluster.nodes[leader]
            .send(&put("/v1/kv/more", "so that there is a snapshot"))
            .expect_status(200);
    }
    eventually("the log is trimmed behind a snapshot", WAIT_TIMEOUT, || {
        let at = |name| cluster.nodes[leader].metric(name, "") as u64;
        let snapshot = at("bitacora_raft_snapshot_index");
        (snapshot >= marked && at("bitacora_raft_first_log_index") > snapshot).then_some(())
    });
    flip_bit_in(&cluster.nodes[leader].data_dir.join("state"), marker);

    let newcomer = cluster.add_joiner(&[follower], &[]);
    cluster.nodes[newcomer].start();
    cluster.wait_until_ready();
    cluster.wait_all_caught_up();
    let read = cluster.nodes[newcomer].send(&get("/v1/kv/marked?consistency=stale"));
    assert_eq!(read.expect_status(200).text(), marker);
    let output = cluster.nodes[leader].log_text();
    assert!(
        output.contains("\"event\":\"snapshot_corrupt\""),
        "{output}"
    );
}

#[test]
#[ignore = "slow"]
fn check_detects_a_corrupt_log_and_a_single_node_refuses_to_start_with_it() {
    let mut cluster = Cluster::start(1, &[]);
    let scratch = cluster.path().to_owned();
    let node = &mut cluster.nodes[0];
    let marker = "a value that can be found again on disk";
    node.send(&put("/v1/kv/marked", marker)).expect_status(200);
    for number in 0..50 {
        node.send(&put(format!("/v1/kv/after/{number}"), "more"))
            .expect_status(200);
    }
    assert_eq!(node.stop(), 0);
    let (code, output) = check(&node.data_dir, &scratch);
    assert_eq!(code, 0, "{output}");
    assert!(output.contains("ok"), "{output}");

    corrupt_log_entry(&node.data_dir, marker);
    let (code, output) = check(&node.data_dir, &scratch);
    assert_eq!(code, 74, "{output}");
    assert!(
        output.contains("CORRUPT") && output.contains("doctor`"),
        "{output}"
    );
    node.start();
    assert_eq!(node.wait_for_exit(WAIT_TIMEOUT), 74);
    let output = node.log_text();
    assert!(output.contains("\"event\":\"corrupt\""), "{output}");
}
