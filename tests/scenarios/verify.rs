//! Tests `bitacora-verify` against a healthy cluster, a cluster with faults, a cluster that it
//! cannot check, and a saved history with a planted error.

use crate::support;

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::{Value as Json, json};
use support::cluster::{Cluster, FAST_ELECTIONS};
use support::load::WriteLoad;
use support::process::Signal;
use support::{WAIT_TIMEOUT, assert_when_timed, eventually, process};

fn verify_command() -> Command {
    let program = std::env::var("BITACORA_TEST_VERIFY")
        .unwrap_or_else(|_| panic!("run scripts/test-scenarios, which builds tools/verify"));
    process::command(&program)
}

fn verify(cluster: &Cluster, arguments: &[&str]) -> Output {
    let url = cluster.nodes[0].url();
    let mut command = verify_command();
    command.args(["--url", &url]).args(arguments);
    command.current_dir(cluster.path()).output().unwrap()
}

fn check_history_file(file: &Path) -> Output {
    let mut command = verify_command();
    command
        .args(["-o", "json", "--check"])
        .arg(file)
        .output()
        .unwrap()
}

#[track_caller]
fn expect_exit(output: &Output, code: i32) -> (String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let out = text(&output.stdout);
    let err = text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{out}{err}");
    (out, err)
}

#[track_caller]
fn parse_report(output: &Output, code: i32) -> Json {
    let (out, err) = expect_exit(output, code);
    serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}{err}"))
}

fn number(json: &Json, path: &str) -> u64 {
    json.pointer(path)
        .and_then(Json::as_u64)
        .unwrap_or_else(|| panic!("{path} of {json}"))
}

fn violated_rules(report: &Json) -> Vec<String> {
    let violations = report["verdict"]["violations"].as_array().unwrap();
    violations
        .iter()
        .map(|one| one["rule"].as_str().unwrap().to_owned())
        .collect()
}

/// Returns the history with one changed line: the first that `change` accepts.
fn mutate_history(text: &str, mut change: impl FnMut(&mut Json) -> bool) -> String {
    let mut is_done = false;
    let mut out = Vec::new();
    for line in text.lines() {
        let mut json: Json = serde_json::from_str(line).unwrap();
        if !is_done {
            is_done = change(&mut json);
        }
        out.push(json.to_string());
    }
    assert!(is_done, "there was nothing to change");
    out.join("\n") + "\n"
}

#[test]
#[ignore = "needs tools/verify"]
fn a_healthy_cluster_passes_and_a_tampered_history_fails() {
    let cluster = Cluster::start_three();
    let file = cluster.path().join("run.jsonl");
    let name = file.to_str().unwrap();
    let printed = expect_exit(&verify(&cluster, &["--for", "4s", "--history", name]), 0).0;
    for part in [
        "All checks passed",
        "of 3 nodes",
        "conditional puts",
        "stale gets",
        "run.jsonl",
    ] {
        assert!(printed.contains(part), "{part:?} is not in\n{printed}");
    }
    assert!(!printed.contains("replayed  not"), "{printed}");
    assert_eq!(
        cluster.nodes[0].scan_keys(),
        [] as [Json; 0],
        "its keys are gone"
    );
    let (_, err) = expect_exit(&verify(&cluster, &["--history", name]), 64);
    assert!(err.contains("already exists"), "{err}");

    let report = parse_report(&check_history_file(&file), 0);
    assert_eq!(report["result"], "holds");
    assert_when_timed!(
        number(&report, "/verdict/counts/acknowledged") >= 100,
        "{report}"
    );
    assert_when_timed!(number(&report, "/verdict/log/reads") >= 100, "{report}");
    assert_eq!(number(&report, "/verdict/log/nodes"), 3);
    assert_eq!(number(&report, "/verdict/log/scans"), 3);

    let text = fs::read_to_string(&file).unwrap();
    let bad = cluster.path().join("bad.jsonl");
    // A value that no client wrote.
    let phantom = |line: &mut Json| {
        let value = line.pointer_mut("/operation/outcome/read/found/value");
        value.map(|value| *value = json!("never written")).is_some()
    };
    fs::write(&bad, mutate_history(&text, phantom)).unwrap();
    let report = parse_report(&check_history_file(&bad), 2);
    assert_eq!(report["result"], "violated");
    assert!(
        violated_rules(&report).contains(&"phantom".to_owned()),
        "{report}"
    );
    // An acknowledged write that is missing in one node's log.
    let lost = |line: &mut Json| {
        let entry = line.pointer_mut("/log/entry").and_then(Json::as_object_mut);
        entry.is_some_and(|entry| entry.remove("change").is_some())
    };
    fs::write(&bad, mutate_history(&text, lost)).unwrap();
    let violated_rules = violated_rules(&parse_report(&check_history_file(&bad), 2));
    assert!(
        violated_rules.contains(&"logs_differ".to_owned()),
        "{violated_rules:?}"
    );
    fs::write(&bad, "{}\n").unwrap();
    assert!(
        parse_report(&check_history_file(&bad), 1)["detail"]
            .as_str()
            .unwrap()
            .contains("is not a history")
    );
}

#[test]
#[ignore = "needs tools/verify"]
fn faults_are_injected_and_observed_and_all_checks_pass() {
    let cluster = Cluster::start(3, &[&["--enable-faults"], &FAST_ELECTIONS[..]].concat());
    let output = verify(
        &cluster,
        &["--for", "12s", "--faults", "-o", "json", "--keep"],
    );
    let report = parse_report(&output, 0);
    assert_eq!(
        (&report["result"], &report["void"]),
        (&json!("holds"), &json!([])),
        "{report}"
    );
    let events: Vec<&str> = report["events"]
        .as_array()
        .unwrap()
        .iter()
        .map(|e| e["what"].as_str().unwrap())
        .collect();
    for kind in ["disconnect: ", "pause: "] {
        assert!(
            events.iter().any(|event| event.starts_with(kind)),
            "{kind} in {events:?}"
        );
    }
    assert!(
        events.iter().any(|event| event.ends_with("is back")),
        "{events:?}"
    );
    let kept = cluster.nodes[0].scan_keys();
    assert!(!kept.is_empty(), "--keep leaves the keys");
    assert!(kept.iter().all(|item| {
        item["key"]
            .as_str()
            .unwrap()
            .starts_with("bitacora-verify/")
    }));
    assert_eq!(
        report["history"],
        Json::Null,
        "a history is kept only if it was asked for"
    );
}

#[test]
#[ignore = "needs tools/verify"]
fn a_cluster_that_keeps_trimming_is_checked_against_the_retained_log() {
    let flags = [
        "--snapshot-entries=20",
        "--log-keep-bytes=3000",
        "--history-max-age=1s",
    ];
    let cluster = Cluster::start(3, &flags);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    // Other clients write while the logs are read.
    let load = WriteLoad::start("others", &ports, 1);
    let report = parse_report(&verify(&cluster, &["--for", "6s", "-o", "json"]), 0);
    load.finish();
    assert_eq!(report["result"], "holds", "{report}");
    assert!(number(&report, "/verdict/log/trimmed") > 0, "{report}");
    assert_eq!(
        report["verdict"]["log"]["replayed"], false,
        "a part of it is gone: {report}"
    );
}

#[test]
#[ignore = "needs tools/verify"]
fn a_second_signal_terminates_verify_immediately() {
    let cluster = Cluster::start_three();
    let printed = cluster.path().join("verify.out");
    let mut command = verify_command();
    command.args(["--url", &cluster.nodes[0].url(), "--for", "10m"]);
    command.current_dir(cluster.path());
    let mut verify = process::Process::start(command, &printed);
    let wait_for_output = |text: &str| {
        let printed = || fs::read_to_string(&printed).unwrap_or_default();
        eventually(text, WAIT_TIMEOUT, || {
            printed().contains(text).then_some(())
        });
    };
    wait_for_output("s of traffic to");
    // The traffic cannot end now.
    cluster
        .nodes
        .iter()
        .for_each(|node| node.process.as_ref().unwrap().signal(Signal::STOP));
    eventually("the first signal is noticed", WAIT_TIMEOUT, || {
        verify.signal(Signal::INT);
        fs::read_to_string(&printed)
            .unwrap_or_default()
            .contains("press Ctrl-C again")
            .then_some(())
    });
    verify.signal(Signal::INT);
    assert_eq!(verify.wait(WAIT_TIMEOUT).code(), Some(130));
    cluster
        .nodes
        .iter()
        .for_each(|node| node.process.as_ref().unwrap().signal(Signal::CONT));
}

#[test]
#[ignore = "needs tools/verify"]
fn an_inconclusive_run_is_void_and_setup_errors_are_explained() {
    let cluster = Cluster::start_three();
    let output = verify(&cluster, &["--for", "1s", "--rate", "5", "-o", "json"]);
    let report = parse_report(&output, 1);
    assert_eq!(report["result"], "void");
    assert!(
        report["void"][0]
            .as_str()
            .unwrap()
            .contains("too little traffic"),
        "{report}"
    );
    let (_, err) = expect_exit(&verify(&cluster, &["--faults"]), 1);
    assert!(
        err.contains("was not started with --enable-faults"),
        "{err}"
    );
    let (_, err) = expect_exit(&verify(&cluster, &["--faults=pause", "--for", "2s"]), 64);
    assert!(err.contains("5 s or more"), "{err}");
    let (_, err) = expect_exit(&verify(&cluster, &["--for", "60m"]), 64);
    assert!(err.contains("3600000 requests"), "{err}");
    let mut unreachable = verify_command();
    // No process listens on port 1 here.
    let unreachable = unreachable
        .args(["--url", "http://127.0.0.1:1"])
        .output()
        .unwrap();
    assert!(expect_exit(&unreachable, 1).1.contains("cannot connect"));
}
