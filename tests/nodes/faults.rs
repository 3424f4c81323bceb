//! Tests fault injection on real processes: it is refused unless enabled, and each fault has a real
//! effect until it ends.

use crate::support;

use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use support::cluster::{BRISK, Cluster, Node};
use support::http::{Response, delete, get, post, put};
use support::process::command;
use support::{BITACORA, SOON, eventually, throughout};

/// Starts three nodes that soon notice a missing leader.
fn lab() -> Cluster {
    Cluster::start(3, &[&["--enable-faults"], &BRISK[..]].concat())
}

/// Starts three nodes that keep their leader.
fn calm_lab() -> Cluster {
    Cluster::start(3, &["--enable-faults"])
}

fn begin(node: &Node, fault: Json) -> Response {
    node.ask(&post("/v1/faults", fault.to_string()))
}

/// Returns the kinds of faults in the node's heartbeat.
fn shown(node: &Node) -> Vec<String> {
    let kind = |fault: &Json| fault["kind"].as_str().unwrap().to_owned();
    node.beat()["faults"].as_array().unwrap().iter().map(kind).collect()
}

fn is_over(node: &Node) {
    eventually("the fault expires", SOON, || shown(node).is_empty().then_some(()));
}

fn term(node: &Node) -> Option<u64> {
    node.heartbeat()?["term"].as_u64()
}

/// Waits for a leader other than `old` in a newer term.
fn new_leader(cluster: &Cluster, old: usize, term: u64) -> usize {
    eventually("another node leads", SOON, || {
        (0..cluster.nodes.len()).filter(|at| *at != old).find(|at| {
            let beat = cluster.nodes[*at].heartbeat();
            let leads = |beat: Json| beat["role"] == "leader" && beat["term"].as_u64() > Some(term);
            beat.is_some_and(leads)
        })
    })
}

fn verb(arguments: &[&str]) -> (i32, String) {
    let output = command(BITACORA).args(arguments).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout) + &text(output.stderr))
}

/// Runs the fault command through one node's URL.
fn fault(through: &Node, arguments: &[&str]) -> (i32, String) {
    let url = format!("127.0.0.1:{}", through.port);
    verb(&[&["fault"], arguments, &["--url", &url]].concat())
}

fn status(through: &Node) -> String {
    verb(&["status", "--url", &format!("127.0.0.1:{}", through.port)]).1
}

#[test]
fn a_node_that_was_not_started_with_the_lab_plays_nothing_and_says_how() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for request in
        [get("/v1/faults"), delete("/v1/faults"), post("/v1/faults", "{\"kind\":\"crash\"}")]
    {
        let refused = node.ask(&request).expect(403);
        assert_eq!(refused.code(), "faults_disabled");
        let detail = refused.member("detail");
        assert!(detail.as_str().unwrap().contains("--enable-faults"), "{detail}");
    }
    assert_eq!(node.beat()["faults"], Json::Null);
    assert!(!node.ask(&get("/metrics")).text().contains("bitacora_fault"));
    assert!(!status(node).contains("fault injection"));
    assert!(!node.log_text().contains("fault_lab"));
    let (code, said) = fault(node, &["crash", "leader"]);
    assert_eq!(code, 1, "{said}");
    assert!(said.contains("faults_disabled") && !said.contains("write"), "{said}");
    assert!(node.is_live());
}

#[test]
fn bad_input_is_refused_with_every_problem_and_nothing_begins() {
    let mut cluster = Cluster::planned(1, &[]);
    cluster.set_environment(&[("BITACORA_ENABLE_FAULTS", "true")]);
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    let node = &cluster.nodes[0];
    assert!(node.log_text().contains("fault_lab"), "a warning at the start");
    let wrong = json!({ "kind": "disconect", "for": "1h", "peer": "node9", "until": "noon" });
    let refused = begin(node, wrong).expect(400);
    assert_eq!(refused.code(), "bad_fault");
    let problems = refused.member("problems");
    assert_eq!(problems.as_array().unwrap().len(), 4, "{problems}");
    for (body, code) in [
        ("", "bad_json"),
        ("[]", "not_an_object"),
        ("{}", "bad_fault"),
        ("{\"kind\":7}", "bad_fault"),
    ] {
        assert_eq!(node.ask(&post("/v1/faults", body)).expect(400).code(), code, "{body}");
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
        assert_eq!(begin(node, fault.clone()).expect(400).code(), "bad_fault", "{fault}");
    }
    let target = "/v1/faults?for=1s";
    assert_eq!(node.ask(&post(target, "{\"kind\":\"pause\"}")).expect(400).code(), "bad_parameter");
    assert_eq!(node.ask(&put("/v1/faults", "{}")).expect(405).code(), "method_not_allowed");
    assert_eq!(shown(node), [""; 0]);
    let (code, said) = fault(node, &["drop", "node1", "--percent", "200", "--for", "1h"]);
    assert_eq!(code, 1, "{said}");
    assert!(said.contains("percent: ") && said.contains("for: "), "{said}");
    assert_eq!(fault(node, &["drop", "node7"]).0, 64);
    assert_eq!(fault(node, &["drop"]).0, 64);
}

#[test]
fn a_leader_cut_off_promises_nothing_another_leads_and_it_heals_by_itself() {
    let cluster = lab();
    let old = cluster.leader();
    let (node, newest) = (&cluster.nodes[old], term(&cluster.nodes[old]).unwrap());
    node.ask(&put("/v1/kv/k?acks=all", "before")).expect(200);
    let through = &cluster.nodes[cluster.followers()[0]];
    let (code, said) = fault(through, &["disconnect", "leader", "--for", "10m"]);
    assert_eq!(code, 0, "{said}");
    assert!(said.contains(&format!("{}: cut off from all other nodes", node.name)), "{said}");

    let new = new_leader(&cluster, old, newest);
    cluster.nodes[new].ask(&put("/v1/kv/k", "meanwhile")).expect(200);
    // Clients still reach the node. Its data may be old, and the node must refuse.
    let refused = node.ask(&put("/v1/kv/k?timeout=300ms", "lost")).expect(503);
    assert_eq!((refused.code(), refused.outcome()), ("no_quorum".into(), "not_applied".into()));
    let refused = node.ask(&get("/v1/kv/k?timeout=300ms"));
    assert!([503, 504].contains(&refused.status), "{refused}");
    assert_eq!(node.ask(&get("/v1/kv/k?consistency=stale")).expect(200).text(), "before");

    assert_eq!(shown(node), ["disconnect"], "the fault is on");
    let cluster_says = node.ask(&get("/v1/cluster")).expect(200).member("members");
    let own = cluster_says.as_array().unwrap().iter().find(|one| one["name"] == *node.name);
    assert_eq!(own.unwrap()["faults"][0]["kind"], "disconnect");
    assert_eq!(node.metric("bitacora_fault_active", "kind=\"disconnect\""), 1.0);
    assert_eq!(node.metric("bitacora_fault_active", "kind=\"drop\""), 0.0);
    assert!(node.metric("bitacora_fault_start_timestamp_seconds", "") > 1.6e9);
    let told = status(&cluster.nodes[new]);
    let fault = format!("{}: faults are injected into the node: disconnect", node.name);
    assert!(told.contains(&fault), "{told}");
    assert!(told.contains("fault injection is enabled"), "{told}");

    // A fault of the same kind replaces the earlier one. This one ends soon.
    let (lasts, began) = (Duration::from_secs(1), Instant::now());
    begin(node, json!({ "kind": "disconnect", "for": "1s" })).expect(200);
    is_over(node);
    assert!(began.elapsed() >= lasts, "it ended too early: {:?}", began.elapsed());
    cluster.wait_all_caught_up();
    eventually("the healed node reads linearizably", SOON, || {
        let read = node.ask(&get("/v1/kv/k?timeout=5s"));
        (read.status == 200 && read.text() == "meanwhile").then_some(())
    });
    assert_eq!(node.metric("bitacora_fault_active", ""), 0.0);
    let text = node.log_text();
    assert!(text.contains("fault_begins") && text.contains("fault_over"), "both are logged");
}

#[test]
fn a_follower_cut_off_is_left_behind_forwards_nothing_and_is_healed_by_hand() {
    let cluster = calm_lab();
    let at = cluster.followers()[0];
    let (node, leader) = (&cluster.nodes[at], &cluster.nodes[cluster.leader()]);
    begin(node, json!({ "kind": "disconnect", "for": "10m" })).expect(200);
    let receipt = leader.ask(&put("/v1/kv/k", "v")).expect(200).member("acks");
    let ack = receipt.as_array().unwrap().iter().find(|ack| ack["node"] == *node.name).unwrap();
    assert_eq!(ack["state"], "pending", "{receipt}");
    let refused = node.ask(&put("/v1/kv/k?timeout=500ms", "w"));
    assert!([503, 504].contains(&refused.status), "it reached the leader: {refused}");
    assert_eq!(node.ask(&get("/v1/kv/k?consistency=stale")).status, 404);
    let (code, said) = fault(leader, &["heal", &node.name]);
    assert_eq!(code, 0, "{said}");
    assert!(said.contains("ended: cut off"), "{said}");
    cluster.wait_all_caught_up();
    assert_eq!(node.ask(&get("/v1/kv/k?consistency=stale")).expect(200).text(), "v");
    assert!(fault(leader, &["list"]).1.contains(&format!("{}: no active fault", node.name)));
}

#[test]
fn one_way_and_one_peer_leave_the_rest_of_the_wires_alone() {
    let cluster = lab();
    let old = cluster.leader();
    let (node, newest) = (&cluster.nodes[old], term(&cluster.nodes[old]).unwrap());
    let [one, other] = cluster.followers()[..] else { panic!("two followers") };
    let (one, other) = (&cluster.nodes[one], &cluster.nodes[other]);

    // Block messages from the leader to one follower. The other follower still makes a majority.
    let cut = json!({ "kind": "disconnect", "for": "1m", "peer": one.name, "direction": "out" });
    begin(node, cut).expect(200);
    let receipt = eventually("a write is acknowledged without the one", SOON, || {
        let answer = node.ask(&put("/v1/kv/k", "v"));
        (answer.status == 200).then(|| answer.member("acks"))
    });
    let state = |name: &str| {
        let acks = receipt.as_array().unwrap();
        acks.iter().find(|ack| ack["node"] == name).unwrap()["state"].clone()
    };
    assert_eq!((state(&other.name), state(&one.name)), (json!("durable"), json!("pending")));
    node.ask(&delete("/v1/faults")).expect(200);

    // Block only the leader's outgoing messages: it learns that another leader was elected.
    let leads = cluster.leader();
    let (node, newest) = (&cluster.nodes[leads], newest.max(term(&cluster.nodes[leads]).unwrap()));
    begin(node, json!({ "kind": "disconnect", "for": "1m", "direction": "out" })).expect(200);
    new_leader(&cluster, leads, newest);
    eventually("the old leader learns it from what comes in", SOON, || {
        (node.heartbeat()?["role"] != "leader").then_some(())
    });
    node.ask(&delete("/v1/faults")).expect(200);
    cluster.wait_all_caught_up();

    // Block only incoming messages: the leader sends heartbeats but receives no response. It must refuse
    // writes, and must not delay the election of another leader for long.
    let leads = cluster.leader();
    let (node, newest) = (&cluster.nodes[leads], term(&cluster.nodes[leads]).unwrap());
    begin(node, json!({ "kind": "disconnect", "for": "1m", "direction": "in" })).expect(200);
    eventually("a leader that receives nothing refuses writes", SOON, || {
        let answer = node.ask(&put("/v1/kv/k?timeout=300ms", "x"));
        (answer.outcome() == "not_applied").then_some(())
    });
    new_leader(&cluster, leads, newest);
    node.ask(&delete("/v1/faults")).expect(200);
    cluster.wait_for_majority();
    cluster.wait_all_caught_up();
}

#[test]
fn a_lossy_node_misses_messages_and_the_cluster_serves_on() {
    let cluster = calm_lab();
    let leader = &cluster.nodes[cluster.leader()];
    let at = &cluster.nodes[cluster.followers()[0]];
    let peer = format!("peer=\"{}\"", at.name);
    let misses = || leader.metric("bitacora_heartbeat_misses_total", &peer);
    let before = misses();
    let (code, said) = fault(leader, &["drop", &at.name, "--percent", "30", "--for", "1m"]);
    assert_eq!(code, 0, "{said}");
    assert!(said.contains("30 % of the messages"), "{said}");
    let healthy: Vec<_> = cluster.nodes.iter().filter(|node| node.name != at.name).collect();
    for round in 0..50 {
        let key = format!("/v1/kv/k{round}?timeout=10s");
        healthy[round % 2].ask(&put(key, "v")).expect(200);
    }
    // Writes that this node forwards may be lost too. Their outcome is then reported as unknown.
    for _ in 0..5 {
        let answer = at.ask(&put("/v1/kv/k?timeout=200ms", "v"));
        let told = answer.status == 200 || ["unknown", "not_applied"].contains(&&*answer.outcome());
        assert!(told, "{answer}");
    }
    eventually("heartbeats are lost", SOON, || (misses() > before).then_some(()));
    at.ask(&delete("/v1/faults")).expect(200);
    cluster.wait_all_caught_up();
}

#[test]
fn a_bench_whose_responses_all_come_after_its_end_has_not_failed() {
    let cluster = Cluster::start(1, &["--enable-faults"]);
    let node = &cluster.nodes[0];
    begin(node, json!({ "kind": "slow-disk", "for": "1m", "delay": "3s" })).expect(200);
    let mut bench = command(BITACORA);
    bench.args(["bench", "--duration", "2900ms", "--warmup", "0ms", "--clients", "1", "--json"]);
    let ended = bench.args(["--url", &node.url()]).output().unwrap();
    let report: Json = serde_json::from_slice(&ended.stdout).unwrap();
    assert_eq!((ended.status.code(), &report["ops"]), (Some(0), &json!(0)), "{report}");
}

#[test]
fn a_slow_disk_and_a_slow_peer_show_in_their_acknowledgements() {
    let cluster = calm_lab();
    let leader = &cluster.nodes[cluster.leader()];
    let slow = &cluster.nodes[cluster.followers()[0]];
    // These delays are longer than those of a busy disk.
    let ack_ms = || {
        let receipt = leader.ask(&put("/v1/kv/k?acks=all", "v")).expect(200).member("acks");
        let acks = receipt.as_array().unwrap();
        acks.iter().find(|ack| ack["node"] == *slow.name).unwrap()["ms"].as_f64().unwrap()
    };
    begin(slow, json!({ "kind": "slow-disk", "for": "1m", "delay": "2s" })).expect(200);
    assert!(ack_ms() >= 2000.0);
    let quorum = leader.ask(&put("/v1/kv/k", "v")).expect(200).member("acks");
    let ack = quorum.as_array().unwrap().iter().find(|ack| ack["node"] == *slow.name).unwrap();
    assert_eq!(ack["state"], "pending", "nobody waits for it: {quorum}");
    // A fault of the same kind replaces the earlier one.
    begin(slow, json!({ "kind": "slow-disk", "for": "1m", "delay": "1ms" })).expect(200);
    assert_eq!(shown(slow), ["slow-disk"]);
    eventually("a disk that is hardly slow is fast again", SOON, || {
        (ack_ms() < 2000.0).then_some(())
    });
    begin(slow, json!({ "kind": "slow-peer", "for": "1m", "delay": "200ms" })).expect(200);
    assert_eq!(shown(slow), ["slow-disk", "slow-peer"], "two at once");
    assert!(ack_ms() >= 400.0, "200 ms each way");
    let ended = slow.ask(&delete("/v1/faults")).expect(200).member("ended");
    assert_eq!(ended.as_array().unwrap().len(), 2);
    eventually("it is as fast as before", SOON, || (ack_ms() < 400.0).then_some(()));
}

#[test]
fn a_voter_that_is_named_as_the_next_leader_may_answer_slowly() {
    let cluster = calm_lab();
    let leader = &cluster.nodes[cluster.leader()];
    let next = &cluster.nodes[cluster.followers()[0]];
    begin(next, json!({ "kind": "slow-peer", "for": "1m", "delay": "400ms" })).expect(200);
    let to = json!({ "to": next.name }).to_string();
    let moved = leader.ask(&post("/v1/cluster/transfer?timeout=15s", to)).expect(200);
    assert_eq!(moved.member("leader"), next.name.as_str());
}

#[test]
fn a_pause_holds_the_whole_process_and_ends_by_itself() {
    let cluster = lab();
    let at = cluster.leader();
    let (node, newest) = (&cluster.nodes[at], term(&cluster.nodes[at]).unwrap());
    let pid = node.pid();
    let asked = Instant::now();
    let lasts = Duration::from_secs(8);
    begin(node, json!({ "kind": "pause", "for": "8s" })).expect(200);
    new_leader(&cluster, at, newest);
    let answer = node.ask(&get("/livez")).expect(200);
    assert_eq!(answer.text(), "ok\n");
    let answered = asked.elapsed();
    assert!(answered >= lasts, "it responded after {answered:?}, within its pause");
    assert_eq!(node.pid(), pid, "the same process");
    eventually("it follows", SOON, || (node.heartbeat()?["role"] == "follower").then_some(()));
    is_over(node);
    cluster.wait_all_caught_up();
    assert!(node.metric("bitacora_fault_start_timestamp_seconds", "") > 1.6e9);
}

#[test]
fn a_crash_ends_the_process_as_kill_9_does_and_it_comes_back() {
    let mut cluster = lab();
    let at = cluster.leader();
    let newest = term(&cluster.nodes[at]).unwrap();
    cluster.nodes[at].ask(&put("/v1/kv/k", "v")).expect(200);
    let (code, said) = fault(&cluster.nodes[at], &["crash", "leader", "--for", "10s"]);
    assert_eq!(code, 0, "{said}");
    assert!(said.contains("like kill -9"), "{said}");
    assert_eq!(cluster.nodes[at].wait_for_end(SOON), -1, "by a signal, without an exit code");
    assert!(!cluster.nodes[at].log_text().contains("stopping"), "there was no graceful shutdown");
    let new = new_leader(&cluster, at, newest);
    assert_eq!(cluster.nodes[new].ask(&get("/v1/kv/k")).expect(200).text(), "v");
    cluster.nodes[at].start();
    cluster.wait_until_ready();
    cluster.wait_all_caught_up();
    assert_eq!(shown(&cluster.nodes[at]), [""; 0]);
}

#[test]
fn faults_that_flap_leave_a_cluster_that_serves() {
    let cluster = lab();
    for round in 0..6 {
        let at = &cluster.nodes[round % 3];
        begin(at, json!({ "kind": "disconnect", "for": "300ms" })).expect(200);
        is_over(at);
    }
    cluster.wait_for_majority();
    cluster.nodes[0].ask(&put("/v1/kv/k?acks=all&timeout=20s", "v")).expect(200);
    cluster.wait_all_caught_up();
    let quiet = Duration::from_millis(500);
    throughout("no fault is active", quiet, || cluster.nodes.iter().all(|node| shown(node).is_empty()));
}
