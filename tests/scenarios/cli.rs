//! Tests `bitacora up` and the other commands as a user runs them.

#[cfg(target_os = "linux")]
use std::process::Stdio;
use std::time::{Duration, Instant};

use bitacora_os::process::{Termination, kill};
use serde_json::{Value as Json, json};

use crate::fixtures::cli::UpCluster;
use crate::support;
use support::cluster::{Cluster, FAST_ELECTIONS, Node};
use support::http::{Connection, get, post, put, send_request};
use support::ports::{Ports, is_free};
use support::process::{Process, Signal, command};
use support::{BITACORA, WAIT_TIMEOUT, assert_when_timed, eventually};

#[test]
#[ignore = "slow"]
fn up_starts_a_cluster_restarts_a_killed_leader_stops_on_ctrl_c_and_resumes() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let up = UpCluster::start(dir.path(), ports.at(0));
    up.run_ok(&["put", "colour", "blue", "--acks", "all"]);
    let (name, pid) = up.leader();
    kill(pid, Termination::Kill).unwrap();
    up.wait_for(&format!("{name} is back"));
    let beats = eventually("all three respond again", WAIT_TIMEOUT, || {
        up.heartbeats()
            .filter(|beats| beats.iter().all(|beat| !beat["leader"].is_null()))
    });
    let again = beats
        .iter()
        .find(|beat| beat["node"] == name.as_str())
        .unwrap();
    assert_ne!(
        again["pid"].as_u64(),
        Some(u64::from(pid)),
        "the fault did not happen"
    );
    let printed = up.output();
    let mentions = printed.lines().filter(|line| line.contains(&name)).count();
    assert!(
        mentions >= 3,
        "up reports the exit, the restart and the return of {name}: {printed}"
    );
    assert!(
        printed.contains("signal: 9") || printed.contains("killed"),
        "{printed}"
    );
    assert_eq!(up.run_ok(&["get", "colour"]), "blue");
    let printed = up.stop();
    // A command in a message works as printed.
    assert!(
        printed.contains(&format!("stopped; `{BITACORA} up --nodes 3 ")),
        "{printed}"
    );

    let up = UpCluster::start(dir.path(), ports.at(0));
    assert!(up.output().contains("resuming 3 nodes"), "{}", up.output());
    assert_eq!(up.run_ok(&["get", "colour"]), "blue");
    up.stop();
}

#[test]
fn a_node_that_was_restored_as_node1_grows_to_a_cluster_with_up() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let file = dir.path().join("state.bitacora");
    let up = UpCluster::start(dir.path(), ports.at(0));
    up.run_ok(&["put", "colour", "blue"]);
    up.run_ok(&["backup", file.to_str().unwrap()]);
    up.stop();

    let data = dir.path().join("data");
    std::fs::remove_dir_all(&data).unwrap();
    let mut restore = command(BITACORA);
    restore
        .arg("restore")
        .arg(file)
        .arg("--data-dir")
        .arg(data.join("node1"));
    let restored = restore
        .args(["--advertise", &format!("127.0.0.1:{}", ports.at(0))])
        .output();
    assert!(restored.unwrap().status.success());
    let up = UpCluster::start(dir.path(), ports.at(0));
    eventually("all three are members", WAIT_TIMEOUT, || {
        up.heartbeats()
            .filter(|beats| beats.iter().all(|beat| beat["cluster_id"].is_string()))
    });
    assert_eq!(up.run_ok(&["get", "colour"]), "blue");
    up.stop();
}

#[test]
#[ignore = "slow"]
fn up_reports_data_loss_and_the_quarantine_directory() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let up = UpCluster::start(dir.path(), ports.at(0));
    up.run_ok(&["put", "colour", "blue", "--acks", "all"]);
    up.stop();
    let lost = dir.path().join("data/node2");
    std::fs::remove_dir_all(lost.join("log")).unwrap();
    let up = UpCluster::start(dir.path(), ports.at(0));
    up.wait_for(&format!(
        "The old data is in {}. ",
        lost.join("quarantine").display()
    ));
    up.stop();
}

#[test]
fn nodes_exit_when_up_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let UpCluster { process, base, .. } = UpCluster::start(dir.path(), ports.at(0));
    process.kill();
    for port in base..base + 3 {
        eventually("the node has exited", WAIT_TIMEOUT, || {
            is_free(port).then_some(())
        });
    }
}

#[test]
fn up_shows_why_a_node_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("data")).unwrap();
    std::fs::write(dir.path().join("data/node2"), "").unwrap();
    let ports = Ports::reserve();
    let up = UpCluster::spawn(dir.path(), ports.at(0));
    up.wait_for("cannot use the data directory");
}

#[test]
fn a_second_up_on_the_same_ports_reports_the_conflict() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let up = UpCluster::start(dir.path(), ports.at(0));
    let other = tempfile::tempdir().unwrap();
    let mut second = command(BITACORA);
    second
        .args(["up", "--base-port", &ports.at(0).to_string(), "--data-dir"])
        .arg(other.path());
    let log = other.path().join("out");
    let status = Process::start(second, &log).wait(WAIT_TIMEOUT);
    let printed = std::fs::read_to_string(&log).unwrap();
    assert_eq!(status.code(), Some(1), "{printed}");
    assert!(printed.contains("is `up` running already?"), "{printed}");
    up.stop();
}

#[test]
#[ignore = "slow"]
fn bench_measures_a_cluster_and_reports_as_json() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let up = UpCluster::start(dir.path(), ports.at(0));
    let short = [
        "bench",
        "--duration",
        "1s",
        "--warmup",
        "100ms",
        "--clients",
        "8",
        "--keys",
        "50",
    ];
    for op in ["put", "get", "write", "txn", "mixed"] {
        let text = up.run_ok(&[&short[..], &["--op", op, "--output=json"]].concat());
        let report: Json = serde_json::from_str(&text).unwrap();
        let [ops, rate, measured_s] =
            ["ops", "ops_per_second", "measured_s"].map(|field| report[field].as_f64().unwrap());
        assert!(
            ops > 0.0 && (rate * measured_s / ops - 1.0).abs() < 0.01,
            "{report}"
        );
        assert!(report["latency_ms"]["p50"].as_f64() > Some(0.0), "{report}");
        assert_eq!(report["errors"], serde_json::json!({}), "{report}");
        assert_eq!(report["parameters"]["op"], op);
        for node in ["node1", "node2", "node3"] {
            assert!(
                report["cpu"]["nodes_s"][node].as_f64() > Some(0.0),
                "{report}"
            );
        }
    }
    let text = up.run_ok(&[&short[..], &["--op", "mixed", "--rate", "100"]].concat());
    assert!(text.contains("100 requests/s were due"), "{text}");
    up.stop();
}

#[test]
#[ignore = "slow"]
fn the_demo_reports_what_it_observed_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut demo = command(BITACORA);
    demo.args([
        "demo",
        "--pace",
        "0ms",
        "--base-port",
        &ports.at(0).to_string(),
    ]);
    demo.env("TMPDIR", dir.path());
    let log = dir.path().join("demo.out");
    let mut process = Process::start(demo, &log);
    let status = process.wait(WAIT_TIMEOUT * 3);
    let printed = std::fs::read_to_string(&log).unwrap();
    assert_eq!(status.code(), Some(0), "{printed}");
    for expected_text in [
        "leads in term",
        "\"outcome\":\"not_applied\"",
        "from the cut until another node leads",
        "was killed by signal 9",
        "is back with every entry",
        "done: every acknowledged write is there",
        "up -- --enable-faults` starts a cluster that keeps running",
    ] {
        assert!(
            printed.contains(expected_text),
            "{expected_text} is not in: {printed}"
        );
    }
    let left: Vec<_> = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    assert_eq!(left, [log], "the temporary directory is gone");
    for at in 0..3 {
        assert!(
            is_free(ports.at(at)),
            "a node still listens on {}",
            ports.at(at)
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_failed_demo_reports_the_error_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut demo = command(BITACORA);
    demo.args([
        "demo",
        "--pace",
        "4s",
        "--base-port",
        &ports.at(0).to_string(),
        "--data-dir",
    ]);
    demo.arg(dir.path().join("data"));
    let log = dir.path().join("demo.out");
    let mut process = Process::start(demo, &log);
    let printed = || std::fs::read_to_string(&log).unwrap();
    // The pause before the first write leaves time to disconnect all nodes, which the demo does not
    // expect.
    eventually("the nodes run", WAIT_TIMEOUT, || {
        printed().contains("leads in term").then_some(())
    });
    for at in 0..3 {
        let cut = post("/v1/faults", "{\"kind\":\"disconnect\",\"for\":\"2m\"}");
        send_request(ports.at(at), &cut).unwrap().expect_status(200);
    }
    let status = process.wait(WAIT_TIMEOUT * 3);
    assert_eq!(status.code(), Some(1), "{}", printed());
    assert!(!printed().contains("done:"), "{}", printed());
    assert!(printed().contains("bitacora: "), "{}", printed());
    for at in 0..3 {
        assert!(
            is_free(ports.at(at)),
            "a node still listens on {}",
            ports.at(at)
        );
    }
    assert!(
        dir.path().join("data/node1.log").exists(),
        "a directory that was named is kept"
    );
}

#[test]
fn an_interrupted_demo_stops_its_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut demo = command(BITACORA);
    demo.args(["demo", "--base-port", &ports.at(0).to_string()])
        .env("TMPDIR", dir.path());
    let log = dir.path().join("demo.out");
    let mut process = Process::start(demo, &log);
    let printed = || std::fs::read_to_string(&log).unwrap();
    eventually("the nodes run", WAIT_TIMEOUT, || {
        printed().contains("leads in term").then_some(())
    });
    process.signal(Signal::INT);
    assert_eq!(process.wait(WAIT_TIMEOUT).code(), Some(1), "{}", printed());
    assert!(
        printed().contains("stopped before it finished"),
        "{}",
        printed()
    );
    assert_eq!(
        std::fs::read_dir(dir.path()).unwrap().count(),
        1,
        "only its output is left"
    );
    for at in 0..3 {
        assert!(
            is_free(ports.at(at)),
            "a node still listens on {}",
            ports.at(at)
        );
    }
}

/// Builds a command that tries these nodes in this order.
fn subcommand(arguments: &[&str], nodes: &[&Node]) -> std::process::Command {
    let urls: Vec<_> = nodes.iter().map(|node| node.url()).collect();
    let mut subcommand = command(BITACORA);
    subcommand.args(arguments).args(["--url", &urls.join(",")]);
    subcommand
}

#[test]
fn a_lease_is_granted_renewed_and_revoked_and_watch_and_history_show_its_key() {
    let cluster = Cluster::start(1, &[]);
    let node = [&cluster.nodes[0]];
    let run_ok = |arguments: &[&str]| {
        let output = subcommand(arguments, &node).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for stream in [&["watch", "--curl"][..], &["log", "--follow", "--curl"]] {
        let curl = run_ok(stream);
        assert!(
            curl.starts_with("curl -N "),
            "this would hold lines back in a pipe: {curl}"
        );
    }
    let watched = [
        ("table", "lamp/1 deleted (was off)"),
        ("json", "\"prev\":{"),
    ];
    let watched = watched.map(|(format, end)| {
        let watch = [
            "watch", "lamp/", "--from", "0", "--prev", "--output", format,
        ];
        let out = cluster.path().join(format);
        (Process::start(subcommand(&watch, &node), &out), out, end)
    });
    let lease = run_ok(&["lease", "grant", "1h"]).trim().to_owned();
    assert_eq!(run_ok(&["lease", "keep", &lease]).trim(), lease);
    assert!(run_ok(&["lease", "list"]).contains(&lease));
    run_ok(&["put", "lamp/1", "on"]);
    let put = json!({"then": [{"key": "lamp/1", "value": "off", "lease": lease}]});
    run_ok(&["txn", &put.to_string()]);
    assert!(run_ok(&["log", "lamp/1"]).contains("lamp/1 = off (was on)"));
    run_ok(&["lease", "revoke", &lease]);
    assert!(!run_ok(&["lease", "list"]).contains(&lease));
    for (mut watch, out, end) in watched {
        eventually("the watch shows what the key was", WAIT_TIMEOUT, || {
            std::fs::read_to_string(&out)
                .unwrap()
                .contains(end)
                .then_some(())
        });
        watch.signal(Signal::INT);
        assert_eq!(watch.wait(WAIT_TIMEOUT).code(), Some(130));
    }
}

#[test]
fn subcommands_fail_over_from_a_hung_node() {
    let mut cluster = Cluster::start_three();
    let paused = cluster.followers()[0];
    cluster.nodes[paused].pause();
    let others = cluster
        .nodes
        .iter()
        .filter(|node| node.name != cluster.nodes[paused].name);
    let nodes: Vec<&Node> = std::iter::once(&cluster.nodes[paused])
        .chain(others)
        .collect();
    for arguments in [
        &["put", "colour", "blue"][..],
        &["get", "colour"],
        &["list"],
        &["log"],
        &["status"],
        &["probe"],
        &["cluster", "members"],
        &["backup", "-"],
    ] {
        let started = Instant::now();
        let output = subcommand(arguments, &nodes).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {printed}");
        assert_when_timed!(
            started.elapsed() < Duration::from_secs(5),
            "{arguments:?}: {:?}",
            started.elapsed()
        );
    }
}

#[test]
#[ignore = "slow"]
fn an_in_flight_write_is_applied_once_when_the_leader_hangs_or_crashes() {
    let mut cluster = Cluster::start_with_fast_elections();
    for round in 0..4 {
        let leader = cluster.leader();
        let nodes = [leader, (leader + 1) % 3, (leader + 2) % 3].map(|at| &cluster.nodes[at]);
        let add = r#"{"then":[{"op":"add","key":"count"}]}"#;
        let add = subcommand(&["txn", add, "--timeout", "30s"], &nodes);
        cluster.nodes[leader].pause();
        let mut adding = Process::start(add, &cluster.path().join("adding"));
        if round % 2 == 0 {
            cluster.nodes[leader].kill();
        }
        assert_eq!(adding.wait(WAIT_TIMEOUT).code(), Some(0));
        if round % 2 == 0 {
            cluster.nodes[leader].start();
        } else {
            cluster.nodes[leader].resume();
        }
        cluster.wait_until_ready();
        let count = cluster.nodes[leader]
            .send(&get("/v1/kv/count"))
            .expect_status(200)
            .text();
        assert_eq!(count, (round + 1).to_string());
    }
}

#[test]
fn subcommands_fail_over_from_a_partitioned_leader() {
    let cluster = Cluster::start(3, &[&FAST_ELECTIONS[..], &["--enable-faults"]].concat());
    let old = &cluster.nodes[cluster.leader()];
    let others: Vec<&Node> = cluster
        .nodes
        .iter()
        .filter(|node| node.name != old.name)
        .collect();
    old.send(&post("/v1/faults", r#"{"kind":"disconnect","for":"5m"}"#))
        .expect_status(200);
    eventually("another one leads", WAIT_TIMEOUT, || {
        let view = others[0].try_send(&get("/v1/cluster")).ok()?.json();
        (view["view"] == "leader" && view["leader"] != old.name.as_str()).then_some(())
    });
    let nodes = [old, others[0], others[1]];
    let members = subcommand(&["cluster", "members", "-o", "json"], &nodes)
        .output()
        .unwrap();
    let members: Json = serde_json::from_slice(&members.stdout).unwrap();
    assert_eq!(members["view"], "leader", "{members}");
    let bench = subcommand(&["bench", "--duration", "1s", "--clients", "1"], &nodes)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&bench.stderr);
    assert_eq!(bench.status.code(), Some(0), "{printed}");
}

#[test]
fn log_follow_with_one_url_resumes_after_that_node_crashes() {
    let mut cluster = Cluster::start_three();
    let follower = cluster.followers()[0];
    let out = cluster.path().join("followed");
    let follow = subcommand(&["log", "--follow"], &[&cluster.nodes[follower]]);
    let mut followed = Process::start(follow, &out);
    let shows = |text: &str| {
        let printed = || std::fs::read_to_string(&out).unwrap_or_default();
        eventually("it shows the entry", WAIT_TIMEOUT, || {
            printed().contains(text).then_some(())
        });
    };
    cluster.nodes[cluster.leader()]
        .send(&put("/v1/kv/k", "before"))
        .expect_status(200);
    shows("before");
    cluster.nodes[follower].kill();
    cluster.nodes[cluster.leader()]
        .send(&put("/v1/kv/k", "after"))
        .expect_status(200);
    shows("after");
    followed.signal(Signal::INT);
    assert_eq!(followed.wait(WAIT_TIMEOUT).code(), Some(130));
}

// macOS has no `/dev/full`.
#[cfg(target_os = "linux")]
#[test]
fn a_full_stdout_is_an_error_but_a_broken_pipe_is_not() {
    let cluster = Cluster::start(1, &[]);
    let nodes = [&cluster.nodes[0]];
    cluster.nodes[0]
        .send(&put("/v1/kv/photo", vec![b'x'; 400_000]))
        .expect_status(200);
    let all: [&[&str]; 8] = [
        &["get", "photo"],
        &["get", "photo", "-o", "json"],
        &["list"],
        &["log"],
        &["status"],
        // The write was applied. Exit code 1 would mean that it was not.
        &["put", "k", "v"],
        &["backup", "-"],
        &["get", "photo", "--curl"],
    ];
    for arguments in all {
        let full = std::fs::File::options()
            .write(true)
            .open("/dev/full")
            .unwrap();
        let output = subcommand(arguments, &nodes).stdout(full).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(75), "{arguments:?}: {printed}");
        assert!(
            printed.contains("No space left"),
            "{arguments:?}: {printed}"
        );
    }
    let help = std::fs::File::options()
        .write(true)
        .open("/dev/full")
        .unwrap();
    assert_eq!(
        command(BITACORA)
            .arg("--help")
            .stdout(help)
            .status()
            .unwrap()
            .code(),
        Some(75)
    );
    // Close the pipe early, as `| head` does.
    for arguments in &all[..6] {
        let mut child = subcommand(arguments, &nodes);
        let mut child = child
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        drop(child.stdout.take());
        let output = child.wait_with_output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(
            (output.status.code(), printed.as_ref()),
            (Some(0), ""),
            "{arguments:?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn log_follow_fails_over_from_a_partitioned_node() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let cut_off = &cluster.nodes[cluster.followers()[0]];
    let leader = &cluster.nodes[cluster.leader()];
    leader
        .send(&put("/v1/kv/k?acks=all", "before"))
        .expect_status(200);
    let out = cluster.path().join("followed");
    let follow = ["log", "--follow", "-o", "json"];
    let mut followed = Process::start(subcommand(&follow, &[cut_off, leader]), &out);
    let printed = || std::fs::read_to_string(&out).unwrap();
    eventually("it follows", WAIT_TIMEOUT, || {
        printed().contains("before").then_some(())
    });

    let events = "/v1/log?follow=true&max_staleness=2s";
    let mut stream = Connection::open(cut_off.port).unwrap();
    stream
        .send(&get(events).header("Accept", "text/event-stream").encode())
        .unwrap();
    cut_off
        .send(&post("/v1/faults", r#"{"kind":"disconnect","for":"5m"}"#))
        .expect_status(200);
    let index = leader
        .send(&put("/v1/kv/k", "meanwhile"))
        .expect_status(200)
        .field("index");
    // A client of the disconnected node is told why no entries arrive.
    let mut text = String::new();
    stream.set_timeout(WAIT_TIMEOUT);
    stream.read_head().unwrap();
    while let Some(chunk) = stream.read_chunk().unwrap() {
        text.push_str(std::str::from_utf8(&chunk).unwrap());
    }
    let last = text.trim_end().rsplit("\n\n").next().unwrap();
    assert!(last.starts_with("event: error\ndata: {"), "{text}");
    assert!(
        last.contains("\"not_ready\"") && last.contains("ms old: the node is cut off"),
        "{last}"
    );
    assert!(
        !text.contains("meanwhile"),
        "the fault did not happen: {text}"
    );

    eventually("it resumes on another node", WAIT_TIMEOUT, || {
        printed().contains("meanwhile").then_some(())
    });
    assert!(followed.try_wait().is_none());
    let lines = printed();
    let entries = lines
        .lines()
        .filter_map(|line| serde_json::from_str::<Json>(line).ok());
    let indexes: Vec<_> = entries
        .map(|entry| entry["index"].as_u64().unwrap())
        .collect();
    let expected: Vec<_> = (0..=index.as_u64().unwrap()).collect();
    assert_eq!(
        indexes[..expected.len()],
        expected,
        "no gap and nothing twice: {lines}"
    );
    assert!(
        lines.contains(&format!("-- {}: ", cut_off.url())),
        "{lines}"
    );
}

#[test]
fn all_pages_of_a_list_are_at_one_index() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    // The first page does not fit into a pipe, so the command reads the second one after the put.
    let keys = (0..=1000).map(|number| (format!("k{number:04}"), "x".repeat(200).into()));
    let keys: serde_json::Map<_, _> = keys.collect();
    let body = serde_json::to_string(&keys).unwrap();
    node.send(&post("/write", body)).expect_status(200);
    let script = "bitacora list -o json | { read first; bitacora put k1000 changed >&2; tail -1; }";
    let (last, _) = node.shell(script, 0);
    assert!(last.contains("k1000") && last.contains("xxx"), "{last}");
}
