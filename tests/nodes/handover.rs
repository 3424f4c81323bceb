//! Tests changes of leadership: on SIGTERM without a failed request, and after a crash without
//! delay.
//!
//! `cargo test` runs a short version. `.ci/night failover` runs the full version.

use crate::support;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use support::cluster::{BRISK, CALM, Cluster};
use support::history::judge;
use support::http::{Connection, get, post, put};
use support::load::{CLOSED, Load, NO_CONNECTION};
use support::process::Signal;
use support::{SOON, count_from_environment, eventually, median};

const CLIENTS: usize = 64;
const TRAFFIC: u64 = 500;
const KEEP_ALL: [&str; 2] = ["--log-keep-entries", "1000000000"];
/// Timeouts of several seconds: a faster change of leadership did not wait for them.
const PATIENT: [&str; 4] =
    ["--election-timeout-min-ms", "4000", "--election-timeout-max-ms", "8000"];
/// The timers for quiet machines in docs/configuration.md.
const TUNED: [&str; 6] = [
    "--heartbeat-interval-ms",
    "20",
    "--election-timeout-min-ms",
    "75",
    "--election-timeout-max-ms",
    "150",
];

fn traffic(load: &Load, what: &str) {
    load.wait_for_more(TRAFFIC, what);
}

fn report(what: &str, times: &mut [Duration]) -> Duration {
    let median = median(times);
    let (first, last) = (times.first().unwrap(), times.last().unwrap());
    eprintln!("{what}: median {median:.1?}, {first:.1?} to {last:.1?}, {} rounds", times.len());
    median
}

fn ports(cluster: &Cluster) -> Vec<u16> {
    cluster.nodes.iter().map(|node| node.port).collect()
}

#[test]
#[ignore = "the load needs an optimised binary: run .ci/night load"]
fn a_leader_that_is_asked_to_stop_under_load_hands_over_and_no_request_fails() {
    let rounds = count_from_environment("BITACORA_TEST_HANDOVERS", 3);
    let mut cluster = Cluster::start(3, &KEEP_ALL);
    let load = Load::with_timeout("20s", "handover", &ports(&cluster), CLIENTS);
    let (mut pauses, mut usual, mut ends) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..rounds {
        traffic(&load, &format!("before transfer {round}"));
        let (leader, term) = (cluster.leader(), load.newest_term());
        load.longest_pause();
        traffic(&load, "without any fault");
        usual.push(load.longest_pause());
        let asked = Instant::now();
        cluster.nodes[leader].process.as_ref().unwrap().signal(Signal::TERM);
        eventually("a successor acknowledges a write", SOON, || load.first_ack_after_term(term));
        traffic(&load, "after the transfer");
        pauses.push(load.longest_pause());
        assert_eq!(cluster.nodes[leader].wait_for_end(SOON), 0);
        ends.push(asked.elapsed());
        traffic(&load, "with a node missing");
        cluster.nodes[leader].start();
        cluster.wait_until_ready();
    }
    traffic(&load, "after the last transfer");
    let (mut refused, mut unknown) = (load.why_refused(), load.why_unknown());
    let writes = load.finish();
    judge(&cluster, writes);
    eprintln!("refused: {refused:?}, unknown: {unknown:?}");
    report("longest pause between acknowledged writes at a transfer", &mut pauses);
    report("the same without any fault, as many writes", &mut usual);
    report("from SIGTERM to process exit", &mut ends);
    // Ignore nodes that have exited or are still replaying their log. They take no part in the
    // transfer, and the clients used the next node.
    refused.remove(NO_CONNECTION);
    refused.remove("not_ready");
    // The node told these clients that it had not applied their writes. Every HTTP client may send
    // such a write again.
    refused.remove(CLOSED);
    // The kernel accepts connections until the port closes, and resets those that arrive in that
    // moment.
    let cut_off = unknown.remove("no first answer: ConnectionReset").unwrap_or_default();
    assert!(cut_off <= 4 * rounds, "{cut_off} connections were reset in {rounds} transfers");
    assert_eq!((refused, unknown), (BTreeMap::new(), BTreeMap::new()), "requests failed");
}

#[test]
fn requests_ride_over_the_change_on_the_leaders_own_connections_and_on_a_followers() {
    let mut cluster = Cluster::three();
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let term = cluster.nodes[leader].beat()["term"].as_u64().unwrap();
    let mut to_leader = Connection::open(cluster.nodes[leader].port).unwrap();
    let mut to_follower = Connection::open(cluster.nodes[follower].port).unwrap();
    let mut idle = Connection::open(cluster.nodes[leader].port).unwrap();
    for connection in [&mut to_leader, &mut to_follower, &mut idle] {
        connection.exchange(&put("/v1/kv/before", "1")).unwrap().expect(200);
    }
    cluster.nodes[leader].process.as_ref().unwrap().signal(Signal::TERM);
    // The leader serves requests, itself or through its successor, until its last response on a
    // connection announces the end.
    let (mut number, mut has_ended) = (0, false);
    eventually("leadership has moved and the leader has closed the connection", SOON, || {
        number += 1;
        let write = put(format!("/v1/kv/during/{number}"), "1");
        let through = to_follower.exchange(&write).unwrap().expect(200);
        // The leader closes connections that were idle for long. On a busy machine this may be one
        // of them.
        has_ended = has_ended || to_leader.is_gone();
        if !has_ended {
            let answer = to_leader.exchange(&write).unwrap();
            if answer.status == 408 {
                // The request raced with the closing of the connection.
                assert_eq!(answer.member("outcome"), "not_applied");
                has_ended = true;
                return None;
            }
            let answer = answer.expect(200);
            if let Ok(read) = to_leader.exchange(&get(format!("/v1/kv/during/{number}"))) {
                assert_eq!(read.expect(200).text(), "1");
            }
            has_ended = answer.header("connection") == Some("close") || to_leader.is_gone();
        }
        (has_ended && through.member("term").as_u64() > Some(term)).then_some(())
    });
    assert_eq!(cluster.nodes[leader].wait_for_end(SOON), 0);
    // A request that races with the closing of an idle connection is reported as not applied.
    idle.patience(SOON);
    assert_eq!(idle.read_response("PUT").unwrap().expect(408).member("outcome"), "not_applied");
    assert!(idle.is_closed_within(SOON));
    to_follower.exchange(&get("/v1/kv/during/1")).unwrap().expect(200);
}

#[test]
fn leadership_does_not_go_to_a_node_that_has_just_died() {
    let mut cluster = Cluster::start(3, &CALM);
    cluster.wait_all_caught_up();
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let [dead, alive] = [0, 1].map(|at| cluster.nodes[followers[at]].name.clone());
    let peer = format!("peer=\"{dead}\"");
    let missed =
        |cluster: &Cluster| cluster.nodes[leader].metric("bitacora_heartbeat_misses_total", &peer);
    let before = missed(&cluster);
    cluster.nodes[followers[0]].kill();
    eventually("some heartbeats are missed", SOON, || {
        (missed(&cluster) >= before + 5.0).then_some(())
    });
    assert_eq!(cluster.nodes[leader].stop(), 0);
    let said = cluster.nodes[leader].log_text();
    let to = said.lines().find(|line| line.contains("\"event\":\"hand_over\"")).unwrap();
    assert!(to.contains(&format!("\"peer\":\"{alive}\"")), "{to}");
}

/// Measures the time from each `kill -9` of the leader to the next acknowledged write.
fn takeovers(flags: &[&str], rounds: usize) -> Vec<Duration> {
    let mut cluster = Cluster::start(3, flags);
    let load = Load::with_timeout("20s", "gone", &ports(&cluster), CLIENTS);
    let mut takeovers = Vec::new();
    for round in 0..rounds {
        traffic(&load, &format!("before death {round}"));
        let (leader, term) = (cluster.leader(), load.newest_term());
        let killed = Instant::now();
        cluster.nodes[leader].kill();
        let acked = eventually("another node acknowledges a write", SOON, || {
            load.first_ack_after_term(term)
        });
        takeovers.push(acked - killed);
        cluster.nodes[leader].start();
        cluster.wait_until_ready();
    }
    load.finish();
    takeovers
}

#[test]
fn followers_with_a_slow_network_replace_a_leader_whose_process_is_gone_too() {
    let timers = ["--election-timeout-min-ms", "60000", "--election-timeout-max-ms", "120000"];
    let mut cluster = Cluster::start(3, &[&timers[..], &["--enable-faults"]].concat());
    let (leader, followers) = (cluster.leader(), cluster.followers());
    cluster.nodes[leader].ask(&put("/v1/kv/k?acks=all&timeout=20s", "before")).expect(200);
    let peer = &cluster.nodes[followers[1]].name;
    let fault = format!(r#"{{"kind":"slow-peer","for":"5m","delay":"100ms","peer":"{peer}"}}"#);
    cluster.nodes[followers[0]].ask(&post("/v1/faults", fault)).expect(200);
    cluster.nodes[leader].kill();
    let follower = &cluster.nodes[followers[0]];
    eventually("another node acknowledges a write", SOON, || {
        (follower.ask(&put("/v1/kv/k?timeout=5s", "after")).status == 200).then_some(())
    });
}

#[test]
fn a_leader_whose_process_is_gone_is_replaced_before_any_timer_would() {
    let rounds = count_from_environment("BITACORA_TEST_HANDOVERS", 2);
    let what = "kill -9 to the next acknowledged write";
    // The measurement times out before these timers would fire.
    let timers = ["--election-timeout-min-ms", "60000", "--election-timeout-max-ms", "120000"];
    report(&format!("{what}, timers of a minute or more"), &mut takeovers(&timers, rounds));
    if rounds > 2 {
        report(&format!("{what}, defaults"), &mut takeovers(&BRISK, rounds));
        report(&format!("{what}, tuned"), &mut takeovers(&TUNED, rounds));
    }
}

/// Measures the time from each SIGSTOP of the leader to the next acknowledged write.
fn hangs(flags: &[&str], rounds: usize) -> Vec<Duration> {
    let mut cluster = Cluster::start(3, flags);
    let mut takeovers = Vec::new();
    for _ in 0..rounds {
        let leader = cluster.leader();
        let other = cluster.followers()[0];
        cluster.nodes[other].ask(&put("/v1/kv/k", "before")).expect(200);
        let paused = Instant::now();
        cluster.nodes[leader].pause();
        // A write that was sent to the hung leader has an unknown outcome. A write that finds no
        // leader waits.
        eventually("another node acknowledges a write", SOON, || {
            let write = put("/v1/kv/k?timeout=500ms", "after");
            (cluster.nodes[other].ask(&write).status == 200).then_some(())
        });
        takeovers.push(paused.elapsed());
        for node in [other, 3 - leader - other] {
            let said = cluster.nodes[node].log_text();
            assert!(!said.contains("leader_gone"), "{said}");
        }
        cluster.nodes[leader].resume();
        cluster.wait_until_ready();
        cluster.wait_all_caught_up();
    }
    takeovers
}

#[test]
fn a_leader_that_hangs_with_its_connections_open_is_replaced_by_the_timers() {
    let rounds = count_from_environment("BITACORA_TEST_HANDOVERS", 1);
    let what = "SIGSTOP to the next acknowledged write";
    let median = report(&format!("{what}, defaults"), &mut hangs(&BRISK, rounds));
    assert!(median > Duration::from_secs(1), "only a timeout detects a hang, but it took {median:?}");
    if rounds > 2 {
        report(&format!("{what}, tuned"), &mut hangs(&TUNED, rounds));
    }
}

#[test]
fn a_read_that_was_sent_to_a_leader_that_hangs_is_asked_again_of_the_next_one() {
    let mut cluster = Cluster::brisk();
    let (leader, followers) = (cluster.leader(), cluster.followers());
    cluster.nodes[leader].ask(&put("/v1/kv/k?acks=all", "1")).expect(200);
    cluster.nodes[leader].pause();
    // The followers have not missed the leader yet: the read goes to the hung leader first.
    let read = get("/v1/kv/k?timeout=20s").within(SOON);
    let answer = cluster.nodes[followers[0]].ask(&read).expect(200);
    assert_eq!(answer.text(), "1");
    assert_ne!(answer.header("bitacora-leader"), Some(cluster.nodes[leader].name.as_str()));
}

#[test]
fn a_voter_that_hangs_is_not_the_first_choice_for_a_successor() {
    let mut cluster = Cluster::three();
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let (hung, other) = (followers[0], followers[1]);
    cluster.nodes[leader].ask(&put("/v1/kv/k?acks=all", "1")).expect(200);
    // For a moment, the leader still considers this node responsive.
    cluster.nodes[hung].pause();
    cluster.nodes[leader].process.as_ref().unwrap().signal(Signal::TERM);
    eventually("the other one leads", SOON, || {
        (cluster.nodes[other].heartbeat()?["role"] == "leader").then_some(())
    });
    assert_eq!(cluster.nodes[leader].wait_for_end(SOON), 0);
    let said = cluster.nodes[leader].log_text();
    assert!(!said.contains("hand_over_failed"), "{said}");
    let to = |node: usize| format!(r#""event":"hand_over","peer":"{}""#, cluster.nodes[node].name);
    assert!(said.contains(&to(other)) && !said.contains(&to(hung)), "{said}");
    cluster.nodes[hung].resume();
    cluster.nodes[hung].ask(&put("/v1/kv/k?timeout=20s", "2").within(SOON)).expect(200);
}

#[test]
fn a_late_successor_may_take_over_while_the_old_leader_answers_its_last_requests() {
    let mut cluster = Cluster::start(3, &["--enable-faults"]);
    cluster.wait_all_caught_up();
    let (leader, followers) = (cluster.leader(), cluster.followers());
    // The successor syncs its own vote first, which takes longer than a transfer may take.
    let slow = r#"{"kind":"slow-disk","for":"1m","delay":"2500ms"}"#;
    for follower in &followers {
        cluster.nodes[*follower].ask(&post("/v1/faults", slow)).expect(200);
    }
    // The old leader keeps running until it responds to this request or the client disconnects.
    let mut client = Connection::open(cluster.nodes[leader].port).unwrap();
    let read = get("/v1/kv/k?consistency=stale&min_index=1000000&timeout=1m");
    client.send(&read.bytes()).unwrap();
    eventually("the request is in flight", SOON, || {
        let node = &cluster.nodes[leader];
        (node.metric("bitacora_http_requests_in_flight", "") >= 2.0).then_some(())
    });
    cluster.nodes[leader].process.as_ref().unwrap().signal(Signal::TERM);
    eventually("a successor leads", SOON, || {
        let leads = |at: &&usize| {
            cluster.nodes[**at].heartbeat().is_some_and(|beat| beat["role"] == "leader")
        };
        followers.iter().find(leads)
    });
    drop(client);
    assert_eq!(cluster.nodes[leader].wait_for_end(SOON), 0);
    let said = cluster.nodes[leader].log_text();
    assert!(said.contains("\"event\":\"hand_over\""), "{said}");
    assert!(!said.contains("hand_over_failed"), "{said}");
}

#[test]
fn a_connection_that_a_living_leader_closes_as_idle_begins_no_election() {
    let cluster = Cluster::three();
    let leader = cluster.leader();
    let follower = &cluster.nodes[cluster.followers()[0]];
    follower.ask(&put("/v1/kv/k?acks=all", "1")).expect(200);
    let term = cluster.nodes[leader].beat()["term"].clone();
    let open = || follower.metric("bitacora_http_connections", "");
    let before = open();
    // From here on the connection for entries is idle. The connection for heartbeats is not.
    eventually("the leader closes an idle connection", SOON, || (open() < before).then_some(()));
    let follower_says = follower.log_text();
    assert!(!follower_says.contains("leader_gone"), "{follower_says}");
    follower.ask(&put("/v1/kv/k?acks=all", "2")).expect(200);
    assert_eq!(cluster.nodes[leader].beat()["term"], term);
}

#[test]
#[ignore = "a busy machine may need a second election: run .ci/night load"]
fn a_new_cluster_elects_its_first_leader_in_its_first_term() {
    for _ in 0..count_from_environment("BITACORA_TEST_HANDOVERS", 3) {
        let cluster = Cluster::start(3, &PATIENT);
        let beats: Vec<_> = cluster.nodes.iter().map(|node| node.beat()).collect();
        assert!(beats.iter().all(|beat| beat["term"] == 1), "{beats:#?}");
    }
}
