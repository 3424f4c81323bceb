//! `bitacora up` and the other commands.

use std::time::{Duration, Instant};

use bitacora_os::process::{Termination, kill};
use serde_json::Value as Json;

use crate::fixtures::cli::UpCluster;
use crate::support;
use support::http::{get, put, send_request};
use support::ports::Ports;
use support::process::command;
use support::{BITACORA, WAIT_TIMEOUT, eventually};

#[test]
fn the_binary_has_the_options_of_its_allocator() {
    let output = command(BITACORA)
        .arg("--version")
        .env("_RJEM_MALLOC_CONF", "stats_print:true")
        .output()
        .unwrap();
    let statistics = String::from_utf8(output.stderr).unwrap();
    for option in [
        "opt.narenas: 1\n",
        "opt.dirty_decay_ms: 1000 ",
        "opt.lg_extent_max_active_fit: 32\n",
    ] {
        assert!(statistics.contains(option), "{option}: {statistics}");
    }
}

#[test]
fn the_first_node_leads_again_when_up_resumes() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let up = UpCluster::start(dir.path(), ports.at(0));
    up.run_ok(&["cluster", "transfer", "node2"]);
    // node1 cannot win the next election: its log lacks this write.
    let pid = up.heartbeats().unwrap()[0]["pid"].as_u64().unwrap();
    kill(u32::try_from(pid).unwrap(), Termination::Kill).unwrap();
    let write = send_request(ports.at(1), &put("/v1/kv/colour", "blue"));
    write.unwrap().expect_status(200);
    up.stop();

    let up = UpCluster::start(dir.path(), ports.at(0));
    eventually("node1 leads", WAIT_TIMEOUT, || {
        (up.leader().0 == "node1").then_some(())
    });
    assert_eq!(up.run_ok(&["get", "colour"]), "blue");
    up.stop();
}

#[test]
fn up_and_bench_say_when_the_nodes_are_not_optimised() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let up = UpCluster::start(dir.path(), ports.at(0));
    let metrics = send_request(ports.at(0), &get("/metrics")).unwrap().text();
    let expected = usize::from(metrics.contains(r#"profile="debug""#));
    // The exit code depends on the speed of the machine.
    let (_, _, messages) = up.run(&["bench", "--duration", "100ms", "--warmup", "0s"]);
    for output in [messages, up.stop()] {
        let lines = output.matches("not optimised").count();
        assert_eq!(lines, expected, "{output}");
    }
}

#[test]
fn subcommands_work_and_return_their_exit_codes() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let up = UpCluster::start(dir.path(), ports.at(0));

    let line = up.run_ok(&["put", "app/colour", "@red", "--acks", "all"]);
    assert!(line.ends_with(", new key, on disk on 3 of 3 voters\n") && line.lines().count() == 1);
    up.run_failing(&["put", "app/colour"], 64);
    assert_eq!(up.run_ok(&["get", "app/colour"]), "@red");
    let file = dir.path().join("value");
    std::fs::write(&file, "blue").unwrap();
    let receipt = up.run_ok(&[
        "put",
        "app/colour",
        "--file",
        file.to_str().unwrap(),
        "--receipt",
    ]);
    for node in ["node1", "node2", "node3"] {
        assert!(receipt.contains(node), "{receipt}");
    }
    let receipt = up.run_ok(&["put", "app/size", "-5", "-o", "json"]);
    let receipt: Json = serde_json::from_str(&receipt).unwrap();
    assert!(receipt["index"].is_u64(), "{receipt}");
    up.run_ok(&["put", "app/none", ""]);
    up.run_ok(&["write", "{\"from\":\"10\",\"to\":\"20\"}"]);

    assert_eq!(up.run_ok(&["get", "app/colour"]), "blue");
    assert_eq!(up.run_ok(&["get", "app/size"]), "-5");
    assert_eq!(up.run_ok(&["get", "app/none"]), "");
    let printed = up.run_failing(&["get", "missing"], 3);
    assert!(printed.contains("no such key"), "{printed}");

    let list = up.run_ok(&["list", "app/", "--keys-only"]);
    let at = |key: &str| {
        list.find(key)
            .unwrap_or_else(|| panic!("{key} is not in {list}"))
    };
    assert!(
        at("app/colour") < at("app/size") && !list.contains("from"),
        "{list}"
    );
    let lines = up.run_ok(&["list", "-o", "json"]);
    assert!(lines.contains("\"key\":\"to\""), "{lines}");

    let index = receipt["index"].to_string();
    up.run_ok(&["put", "app/size", "6", "--if-match", &index]);
    let printed = up.run_failing(&["put", "app/size", "7", "--if-match", &index], 5);
    assert!(
        printed.contains("precondition") || printed.contains("last change"),
        "{printed}"
    );
    up.run_failing(&["put", "app/size", "7", "--if-absent"], 5);
    assert_eq!(
        up.run(&["txn", r#"{"if":[{"key":"app/size","value":"7"}]}"#])
            .0,
        5
    );
    assert_eq!(up.run_ok(&["get", "app/size"]), "6");
    up.run_ok(&["del", "app/size"]);
    up.run_failing(&["get", "app/size"], 3);
    up.run_failing(&["put", "k", "v", "--acks", "most"], 64);
    up.run_failing(&["put", "k", "v", "--acks", "9"], 1);
    up.run_failing(&["put", "k", "v", "--no-such-flag"], 64);

    let log = up.run_ok(&["log", "-o", "json"]);
    let entries: Vec<Json> = log
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert!(
        entries
            .iter()
            .any(|entry| entry["changes"][0]["key"] == "app/colour"),
        "{log}"
    );
    let indexes: Vec<_> = entries
        .iter()
        .map(|entry| entry["index"].as_u64().unwrap())
        .collect();
    assert_eq!(indexes, (0..entries.len() as u64).collect::<Vec<_>>());

    let newest = up.run_ok(&["log", "-o", "json", "--limit", "2"]);
    assert!(
        newest.lines().count() == 2 && log.ends_with(&newest),
        "{newest}"
    );

    let status = up.run_ok(&["status"]);
    for word in ["node1", "node2", "node3", "leader", "follower"] {
        assert!(status.contains(word), "{status}");
    }
    up.run_ok(&["probe", "ready"]);
    up.run_ok(&["probe", "live"]);
    let started = Instant::now();
    up.run_ok(&["cluster", "transfer", "--if-leader", "--linger", "300ms"]);
    assert!(
        started.elapsed() >= Duration::from_millis(300),
        "it did not linger"
    );
    let curl = up.run_ok(&["get", "app/colour", "--curl"]);
    assert!(
        curl.starts_with("curl") && curl.contains("/v1/kv/app/colour"),
        "{curl}"
    );
    let closed = ports.at(7).to_string();
    let mut unreachable = command(BITACORA);
    let unreachable = unreachable.args(["put", "k", "v", "--url", &format!("127.0.0.1:{closed}")]);
    assert_eq!(
        unreachable.output().unwrap().status.code(),
        Some(1),
        "nothing was sent"
    );
    up.stop();
}
