//! Tests fault injection on real processes: it is refused unless enabled, and each fault has a real
//! effect until it ends.

use crate::support;

use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use support::cluster::{Cluster, FAST_ELECTIONS, Node};
use support::http::{Response, delete, get, post, put};
use support::process::command;
use support::{BITACORA, WAIT_TIMEOUT, consistently, eventually};

/// Starts three nodes that soon notice a missing leader.
fn start_with_fast_elections() -> Cluster {
    Cluster::start(3, &[&["--enable-faults"], &FAST_ELECTIONS[..]].concat())
}

/// Starts three nodes that keep their leader.
fn start_with_stable_leader() -> Cluster {
    Cluster::start(3, &["--enable-faults"])
}

fn inject(node: &Node, fault: Json) -> Response {
    node.send(&post("/v1/faults", fault.to_string()))
}

/// Returns the kinds of faults in the node's heartbeat.
fn active_faults(node: &Node) -> Vec<String> {
    let kind = |fault: &Json| fault["kind"].as_str().unwrap().to_owned();
    node.heartbeat()["faults"]
        .as_array()
        .unwrap()
        .iter()
        .map(kind)
        .collect()
}

fn wait_until_healed(node: &Node) {
    eventually("the fault expires", WAIT_TIMEOUT, || {
        active_faults(node).is_empty().then_some(())
    });
}

fn term(node: &Node) -> Option<u64> {
    node.try_heartbeat()?["term"].as_u64()
}

/// Waits for a leader other than `old` in a newer term.
fn wait_for_new_leader(cluster: &Cluster, old: usize, term: u64) -> usize {
    eventually("another node leads", WAIT_TIMEOUT, || {
        (0..cluster.nodes.len()).filter(|at| *at != old).find(|at| {
            let beat = cluster.nodes[*at].try_heartbeat();
            let leads = |beat: Json| beat["role"] == "leader" && beat["term"].as_u64() > Some(term);
            beat.is_some_and(leads)
        })
    })
}

fn run_cli(arguments: &[&str]) -> (i32, String) {
    let output = command(BITACORA).args(arguments).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (
        output.status.code().unwrap(),
        text(output.stdout) + &text(output.stderr),
    )
}

/// Runs the fault command through one node's URL.
fn fault(via: &Node, arguments: &[&str]) -> (i32, String) {
    let url = format!("127.0.0.1:{}", via.port);
    run_cli(&[&["fault"], arguments, &["--url", &url]].concat())
}

fn status(via: &Node) -> String {
    run_cli(&["status", "--url", &format!("127.0.0.1:{}", via.port)]).1
}

#[test]
fn fault_injection_is_refused_unless_enabled_and_the_error_names_the_flag() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for request in [
        get("/v1/faults"),
        delete("/v1/faults"),
        post("/v1/faults", "{\"kind\":\"crash\"}"),
    ] {
        let refused = node.send(&request).expect_status(403);
        assert_eq!(refused.code(), "faults_disabled");
        let detail = refused.field("detail");
        assert!(
            detail.as_str().unwrap().contains("--enable-faults"),
            "{detail}"
        );
    }
    assert_eq!(node.heartbeat()["faults"], Json::Null);
    assert!(
        !node
            .send(&get("/metrics"))
            .text()
            .contains("bitacora_fault")
    );
    assert!(!status(node).contains("fault injection"));
    assert!(!node.log_text().contains("fault_injection"));
    let (code, output) = fault(node, &["crash", "leader"]);
    assert_eq!(code, 1, "{output}");
    assert!(
        output.contains("faults_disabled") && !output.contains("write"),
        "{output}"
    );
    assert!(node.is_live());
}

#[test]
fn an_invalid_fault_is_refused_and_not_injected() {
    let mut cluster = Cluster::unstarted(1, &[]);
    cluster.set_environment(&[("BITACORA_ENABLE_FAULTS", "true")]);
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    let node = &cluster.nodes[0];
    assert!(
        node.log_text().contains("fault_injection"),
        "a warning at the start"
    );
    let wrong = json!({ "kind": "disconect", "for": "1h", "peer": "node9" });
    let refused = inject(node, wrong).expect_status(400);
    assert_eq!(refused.code(), "bad_fault");
    for (body, code) in [
        ("", "bad_json"),
        ("[]", "not_an_object"),
        ("{}", "bad_json"),
        (r#"{"kind":"pause","until":"noon"}"#, "bad_json"),
        ("{\"kind\":7}", "bad_json"),
    ] {
        assert_eq!(
            node.send(&post("/v1/faults", body))
                .expect_status(400)
                .code(),
            code,
            "{body}"
        );
    }
    for fault in [
        json!({ "kind": "pause", "for": "99ms" }),
        json!({ "kind": "pause", "for": "601s" }),
        json!({ "kind": "slow-disk", "delay": "11s" }),
        json!({ "kind": "drop", "percent": 0 }),
        json!({ "kind": "drop", "percent": 101 }),
        json!({ "kind": "drop", "delay": "1s" }),
        json!({ "kind": "disconnect", "peer": "node1" }),
    ] {
        assert_eq!(
            inject(node, fault.clone()).expect_status(400).code(),
            "bad_fault",
            "{fault}"
        );
    }
    let target = "/v1/faults?for=1s";
    assert_eq!(
        node.send(&post(target, "{\"kind\":\"pause\"}"))
            .expect_status(400)
            .code(),
        "bad_parameter"
    );
    assert_eq!(
        node.send(&put("/v1/faults", "{}"))
            .expect_status(405)
            .code(),
        "method_not_allowed"
    );
    assert_eq!(active_faults(node), [""; 0]);
    for (percent, duration, field) in [("200", "1s", "percent: "), ("20", "1h", "for: ")] {
        let (code, output) = fault(
            node,
            &["drop", "node1", "--percent", percent, "--for", duration],
        );
        assert_eq!(code, 1, "{output}");
        assert!(output.contains(field), "{output}");
    }
    assert_eq!(fault(node, &["drop", "node7"]).0, 64);
    assert_eq!(fault(node, &["drop"]).0, 64);
}

#[test]
fn a_disconnected_leader_refuses_requests_is_replaced_and_heals_when_the_fault_expires() {
    let cluster = start_with_stable_leader();
    let old = cluster.leader();
    let node = &cluster.nodes[old];
    let newest = term(&cluster.nodes[old]).unwrap();
    node.send(&put("/v1/kv/k?acks=all", "before"))
        .expect_status(200);
    let via = &cluster.nodes[cluster.followers()[0]];
    let (code, output) = fault(via, &["disconnect", "leader", "--for", "10m"]);
    assert_eq!(code, 0, "{output}");
    assert!(
        output.contains(&format!("{}: cut off from all other nodes", node.name)),
        "{output}"
    );

    let new = wait_for_new_leader(&cluster, old, newest);
    cluster.nodes[new]
        .send(&put("/v1/kv/k", "meanwhile"))
        .expect_status(200);
    // Clients still reach the node. Its data may be old, and the node must refuse.
    let refused = node
        .send(&put("/v1/kv/k?timeout=300ms", "lost"))
        .expect_status(503);
    assert_eq!(
        (refused.code(), refused.outcome()),
        ("no_quorum".into(), "not_applied".into())
    );
    let refused = node.send(&get("/v1/kv/k?timeout=300ms"));
    assert!([503, 504].contains(&refused.status), "{refused}");
    assert_eq!(
        node.send(&get("/v1/kv/k?consistency=stale"))
            .expect_status(200)
            .text(),
        "before"
    );

    assert_eq!(active_faults(node), ["disconnect"], "the fault is on");
    let members = node
        .send(&get("/v1/cluster"))
        .expect_status(200)
        .field("members");
    let own = members
        .as_array()
        .unwrap()
        .iter()
        .find(|one| one["name"] == *node.name);
    assert_eq!(own.unwrap()["faults"][0]["kind"], "disconnect");
    assert_eq!(
        node.metric("bitacora_fault_active", "kind=\"disconnect\""),
        1.0
    );
    assert_eq!(node.metric("bitacora_fault_active", "kind=\"drop\""), 0.0);
    assert!(node.metric("bitacora_fault_start_timestamp_seconds", "") > 1.6e9);
    let status_text = status(&cluster.nodes[new]);
    let fault = format!(
        "{}: faults are injected into the node: disconnect",
        node.name
    );
    assert!(status_text.contains(&fault), "{status_text}");
    assert!(
        status_text.contains("fault injection is enabled"),
        "{status_text}"
    );

    // A fault of the same kind replaces the earlier one. This one ends soon.
    let duration = Duration::from_secs(1);
    let started = Instant::now();
    inject(node, json!({ "kind": "disconnect", "for": "1s" })).expect_status(200);
    wait_until_healed(node);
    assert!(
        started.elapsed() >= duration,
        "it ended too early: {:?}",
        started.elapsed()
    );
    cluster.wait_all_caught_up();
    eventually("the healed node reads linearizably", WAIT_TIMEOUT, || {
        let read = node.send(&get("/v1/kv/k?timeout=5s"));
        (read.status == 200 && read.text() == "meanwhile").then_some(())
    });
    assert_eq!(node.metric("bitacora_fault_active", ""), 0.0);
    let text = node.log_text();
    assert!(
        text.contains("fault_begins") && text.contains("fault_over"),
        "both are logged"
    );
}

#[test]
fn a_disconnected_follower_lags_forwards_nothing_and_is_healed_manually() {
    let cluster = start_with_stable_leader();
    let at = cluster.followers()[0];
    let node = &cluster.nodes[at];
    let leader = &cluster.nodes[cluster.leader()];
    inject(node, json!({ "kind": "disconnect", "for": "10m" })).expect_status(200);
    let receipt = leader
        .send(&put("/v1/kv/k", "v"))
        .expect_status(200)
        .field("acks");
    let ack = receipt
        .as_array()
        .unwrap()
        .iter()
        .find(|ack| ack["node"] == *node.name)
        .unwrap();
    assert_eq!(ack["state"], "pending", "{receipt}");
    let refused = node.send(&put("/v1/kv/k?timeout=500ms", "w"));
    assert!(
        [503, 504].contains(&refused.status),
        "it reached the leader: {refused}"
    );
    assert_eq!(node.send(&get("/v1/kv/k?consistency=stale")).status, 404);
    let (code, output) = fault(leader, &["heal", &node.name]);
    assert_eq!(code, 0, "{output}");
    assert!(output.contains("healed: cut off"), "{output}");
    cluster.wait_all_caught_up();
    assert_eq!(
        node.send(&get("/v1/kv/k?consistency=stale"))
            .expect_status(200)
            .text(),
        "v"
    );
    assert!(
        fault(leader, &["list"])
            .1
            .contains(&format!("{}: no active fault", node.name))
    );
}

#[test]
fn one_way_and_single_peer_faults_do_not_affect_other_links() {
    let cluster = start_with_fast_elections();
    let old = cluster.leader();
    let node = &cluster.nodes[old];
    let newest = term(&cluster.nodes[old]).unwrap();
    let [one, other] = cluster.followers()[..] else {
        panic!("two followers")
    };
    let one = &cluster.nodes[one];
    let other = &cluster.nodes[other];

    // Block messages from the leader to one follower. The other follower still makes a majority.
    let cut = json!({ "kind": "disconnect", "for": "1m", "peer": one.name, "direction": "out" });
    inject(node, cut).expect_status(200);
    let receipt = eventually(
        "a write is acknowledged without the one",
        WAIT_TIMEOUT,
        || {
            let response = node.send(&put("/v1/kv/k", "v"));
            (response.status == 200).then(|| response.field("acks"))
        },
    );
    let state = |name: &str| {
        let acks = receipt.as_array().unwrap();
        acks.iter().find(|ack| ack["node"] == name).unwrap()["state"].clone()
    };
    assert_eq!(
        (state(&other.name), state(&one.name)),
        (json!("durable"), json!("pending"))
    );
    node.send(&delete("/v1/faults")).expect_status(200);

    // Block only the leader's outgoing messages: it learns that another leader was elected.
    let leads = cluster.leader();
    let node = &cluster.nodes[leads];
    let newest = newest.max(term(&cluster.nodes[leads]).unwrap());
    inject(
        node,
        json!({ "kind": "disconnect", "for": "1m", "direction": "out" }),
    )
    .expect_status(200);
    wait_for_new_leader(&cluster, leads, newest);
    eventually(
        "the old leader learns it from what comes in",
        WAIT_TIMEOUT,
        || (node.try_heartbeat()?["role"] != "leader").then_some(()),
    );
    node.send(&delete("/v1/faults")).expect_status(200);
    cluster.wait_all_caught_up();

    // Block only incoming messages: the leader sends heartbeats but receives no response. It must
    // refuse writes, and must not delay the election of another leader for long.
    let leads = cluster.leader();
    let node = &cluster.nodes[leads];
    let newest = term(&cluster.nodes[leads]).unwrap();
    inject(
        node,
        json!({ "kind": "disconnect", "for": "1m", "direction": "in" }),
    )
    .expect_status(200);
    eventually(
        "a leader that receives nothing refuses writes",
        WAIT_TIMEOUT,
        || {
            let response = node.send(&put("/v1/kv/k?timeout=300ms", "x"));
            (response.outcome() == "not_applied").then_some(())
        },
    );
    wait_for_new_leader(&cluster, leads, newest);
    node.send(&delete("/v1/faults")).expect_status(200);
    cluster.wait_for_majority();
    cluster.wait_all_caught_up();
}

#[test]
#[ignore = "slow"]
fn a_lossy_node_misses_messages_and_the_cluster_stays_available() {
    let cluster = start_with_stable_leader();
    let leader = &cluster.nodes[cluster.leader()];
    let at = &cluster.nodes[cluster.followers()[0]];
    let peer = format!("peer=\"{}\"", at.name);
    let misses = || leader.metric("bitacora_heartbeat_misses_total", &peer);
    let before = misses();
    let (code, output) = fault(
        leader,
        &["drop", &at.name, "--percent", "30", "--for", "1m"],
    );
    assert_eq!(code, 0, "{output}");
    assert!(output.contains("30 % of the messages"), "{output}");
    let healthy: Vec<_> = cluster
        .nodes
        .iter()
        .filter(|node| node.name != at.name)
        .collect();
    for round in 0..50 {
        let key = format!("/v1/kv/k{round}?timeout=10s");
        healthy[round % 2].send(&put(key, "v")).expect_status(200);
    }
    // Writes that this node forwards may be lost too. Their outcome is then reported as unknown.
    for _ in 0..5 {
        let response = at.send(&put("/v1/kv/k?timeout=200ms", "v"));
        let is_valid =
            response.status == 200 || ["unknown", "not_applied"].contains(&&*response.outcome());
        assert!(is_valid, "{response}");
    }
    eventually("heartbeats are lost", WAIT_TIMEOUT, || {
        (misses() > before).then_some(())
    });
    at.send(&delete("/v1/faults")).expect_status(200);
    cluster.wait_all_caught_up();
}

#[test]
fn a_bench_whose_responses_all_come_after_its_end_has_not_failed() {
    // The write may have to wait for a slow sync that has begun before it.
    let cluster = Cluster::start(1, &["--enable-faults", "--request-timeout", "30s"]);
    let node = &cluster.nodes[0];
    inject(
        node,
        json!({ "kind": "slow-disk", "for": "1m", "delay": "3s" }),
    )
    .expect_status(200);
    let mut bench = command(BITACORA);
    bench.args([
        "bench",
        "--duration",
        "2900ms",
        "--warmup",
        "0ms",
        "--clients",
        "1",
        "--output=json",
    ]);
    let ended = bench
        .args(["--timeout", "30s", "--url", &node.url()])
        .output()
        .unwrap();
    let report: Json = serde_json::from_slice(&ended.stdout).unwrap();
    assert_eq!(
        (ended.status.code(), &report["ops"]),
        (Some(0), &json!(0)),
        "{report}"
    );
}

#[test]
fn a_slow_disk_and_a_slow_peer_show_in_their_acknowledgements() {
    let cluster = start_with_stable_leader();
    let leader = &cluster.nodes[cluster.leader()];
    let slow = &cluster.nodes[cluster.followers()[0]];
    // These delays are longer than those of a busy disk.
    let ack_ms = || {
        let receipt = leader
            .send(&put("/v1/kv/k?acks=all", "v"))
            .expect_status(200)
            .field("acks");
        let acks = receipt.as_array().unwrap();
        acks.iter().find(|ack| ack["node"] == *slow.name).unwrap()["ms"]
            .as_f64()
            .unwrap()
    };
    inject(
        slow,
        json!({ "kind": "slow-disk", "for": "1m", "delay": "2s" }),
    )
    .expect_status(200);
    assert!(ack_ms() >= 2000.0);
    let quorum = leader
        .send(&put("/v1/kv/k", "v"))
        .expect_status(200)
        .field("acks");
    let ack = quorum
        .as_array()
        .unwrap()
        .iter()
        .find(|ack| ack["node"] == *slow.name)
        .unwrap();
    assert_eq!(ack["state"], "pending", "nobody waits for it: {quorum}");
    // A fault of the same kind replaces the earlier one.
    inject(
        slow,
        json!({ "kind": "slow-disk", "for": "1m", "delay": "1ms" }),
    )
    .expect_status(200);
    assert_eq!(active_faults(slow), ["slow-disk"]);
    eventually(
        "a disk that is hardly slow is fast again",
        WAIT_TIMEOUT,
        || (ack_ms() < 2000.0).then_some(()),
    );
    inject(
        slow,
        json!({ "kind": "slow-peer", "for": "1m", "delay": "200ms" }),
    )
    .expect_status(200);
    assert_eq!(
        active_faults(slow),
        ["slow-disk", "slow-peer"],
        "two at once"
    );
    assert!(ack_ms() >= 400.0, "200 ms each way");
    let ended = slow
        .send(&delete("/v1/faults"))
        .expect_status(200)
        .field("healed");
    assert_eq!(ended.as_array().unwrap().len(), 2);
    eventually("it is as fast as before", WAIT_TIMEOUT, || {
        (ack_ms() < 400.0).then_some(())
    });
}

#[test]
fn leadership_transfers_to_a_named_voter_that_responds_slowly() {
    let cluster = start_with_stable_leader();
    let leader = &cluster.nodes[cluster.leader()];
    let next = &cluster.nodes[cluster.followers()[0]];
    inject(
        next,
        json!({ "kind": "slow-peer", "for": "1m", "delay": "400ms" }),
    )
    .expect_status(200);
    let to = json!({ "to": next.name }).to_string();
    let moved = leader
        .send(&post("/v1/cluster/transfer?timeout=15s", to))
        .expect_status(200);
    assert_eq!(moved.field("leader"), next.name.as_str());
}

#[test]
#[ignore = "slow"]
fn a_pause_stalls_the_whole_process_until_it_expires() {
    let cluster = start_with_fast_elections();
    let at = cluster.leader();
    let node = &cluster.nodes[at];
    let newest = term(&cluster.nodes[at]).unwrap();
    let pid = node.pid();
    let started = Instant::now();
    let duration = Duration::from_secs(8);
    inject(node, json!({ "kind": "pause", "for": "8s" })).expect_status(200);
    wait_for_new_leader(&cluster, at, newest);
    let response = node.send(&get("/livez")).expect_status(200);
    assert_eq!(response.text(), "ok\n");
    let elapsed = started.elapsed();
    assert!(
        elapsed >= duration,
        "it responded after {elapsed:?}, within its pause"
    );
    assert_eq!(node.pid(), pid, "the same process");
    eventually("it follows", WAIT_TIMEOUT, || {
        (node.try_heartbeat()?["role"] == "follower").then_some(())
    });
    wait_until_healed(node);
    cluster.wait_all_caught_up();
    assert!(node.metric("bitacora_fault_start_timestamp_seconds", "") > 1.6e9);
}

#[test]
fn a_crash_terminates_the_process_like_sigkill_and_the_node_recovers() {
    let mut cluster = start_with_stable_leader();
    let at = cluster.leader();
    let newest = term(&cluster.nodes[at]).unwrap();
    cluster.nodes[at]
        .send(&put("/v1/kv/k", "v"))
        .expect_status(200);
    let (code, output) = fault(&cluster.nodes[at], &["crash", "leader", "--for", "10s"]);
    assert_eq!(code, 0, "{output}");
    assert!(output.contains("like kill -9"), "{output}");
    assert_eq!(
        cluster.nodes[at].wait_for_exit(WAIT_TIMEOUT),
        -1,
        "by a signal, without an exit code"
    );
    assert!(
        !cluster.nodes[at].log_text().contains("stopping"),
        "there was no graceful shutdown"
    );
    let new = wait_for_new_leader(&cluster, at, newest);
    assert_eq!(
        cluster.nodes[new]
            .send(&get("/v1/kv/k"))
            .expect_status(200)
            .text(),
        "v"
    );
    cluster.nodes[at].start();
    cluster.wait_until_ready();
    cluster.wait_all_caught_up();
    assert_eq!(active_faults(&cluster.nodes[at]), [""; 0]);
}

#[test]
fn the_cluster_is_available_after_flapping_faults() {
    let cluster = start_with_fast_elections();
    for round in 0..6 {
        let at = &cluster.nodes[round % 3];
        inject(at, json!({ "kind": "disconnect", "for": "300ms" })).expect_status(200);
        wait_until_healed(at);
    }
    cluster.wait_for_majority();
    cluster.nodes[0]
        .send(&put("/v1/kv/k?acks=all&timeout=20s", "v"))
        .expect_status(200);
    cluster.wait_all_caught_up();
    let quiet = Duration::from_millis(500);
    consistently("no fault is active", quiet, || {
        cluster
            .nodes
            .iter()
            .all(|node| active_faults(node).is_empty())
    });
}
