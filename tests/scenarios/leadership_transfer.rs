//! Tests changes of leadership: on SIGTERM without a failed request, and after a crash without
//! delay.
//!
//! `scripts/test-scenarios` runs more rounds.

use crate::support;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use support::cluster::{Cluster, FAST_ELECTIONS, SLOW_ELECTIONS};
use support::history::check_history;
use support::http::{Connection, get, post, put};
use support::load::{CLOSED, NO_CONNECTION, WriteLoad};
use support::process::Signal;
use support::{WAIT_TIMEOUT, count_from_environment, eventually, median};

const CLIENTS: usize = 64;
const WRITES_BETWEEN_FAULTS: u64 = 500;
const KEEP_ALL: [&str; 2] = ["--log-keep-bytes", "1000000000"];
/// Timeouts of several seconds: a faster change of leadership did not wait for them.
const LONG_TIMEOUTS: [&str; 4] = [
    "--election-timeout-min",
    "4s",
    "--election-timeout-max",
    "8s",
];
/// The timers for quiet machines in docs/reference/options.md.
const TUNED_TIMEOUTS: [&str; 6] = [
    "--heartbeat-interval",
    "20ms",
    "--election-timeout-min",
    "75ms",
    "--election-timeout-max",
    "150ms",
];

fn wait_for_traffic(load: &WriteLoad, what: &str) {
    load.wait_for_acks(WRITES_BETWEEN_FAULTS, what);
}

fn report(what: &str, times: &mut [Duration]) -> Duration {
    let median = median(times);
    let first = times.first().unwrap();
    let last = times.last().unwrap();
    eprintln!(
        "{what}: median {median:.1?}, {first:.1?} to {last:.1?}, {} rounds",
        times.len()
    );
    median
}

fn ports(cluster: &Cluster) -> Vec<u16> {
    cluster.nodes.iter().map(|node| node.port).collect()
}

#[test]
#[ignore = "the load needs an optimised binary"]
fn sigterm_under_load_transfers_leadership_and_no_request_fails() {
    let rounds = count_from_environment("BITACORA_TEST_TRANSFERS", 3);
    let mut cluster = Cluster::start(3, &KEEP_ALL);
    let load = WriteLoad::with_timeout("20s", "handover", &ports(&cluster), CLIENTS);
    let mut pauses = Vec::new();
    let mut baseline = Vec::new();
    let mut shutdowns = Vec::new();
    for round in 0..rounds {
        wait_for_traffic(&load, &format!("before transfer {round}"));
        let leader = cluster.leader();
        let term = load.newest_term();
        load.longest_pause();
        wait_for_traffic(&load, "without any fault");
        baseline.push(load.longest_pause());
        let signalled = Instant::now();
        cluster.nodes[leader]
            .process
            .as_ref()
            .unwrap()
            .signal(Signal::TERM);
        eventually("a successor acknowledges a write", WAIT_TIMEOUT, || {
            load.first_ack_after_term(term)
        });
        wait_for_traffic(&load, "after the transfer");
        pauses.push(load.longest_pause());
        assert_eq!(cluster.nodes[leader].wait_for_exit(WAIT_TIMEOUT), 0);
        shutdowns.push(signalled.elapsed());
        wait_for_traffic(&load, "with a node missing");
        cluster.nodes[leader].start();
        cluster.wait_until_ready();
    }
    wait_for_traffic(&load, "after the last transfer");
    let mut refused = load.refusal_reasons();
    let mut unknown = load.unknown_reasons();
    let writes = load.finish();
    check_history(&cluster, writes);
    eprintln!("refused: {refused:?}, unknown: {unknown:?}");
    report(
        "longest pause between acknowledged writes at a transfer",
        &mut pauses,
    );
    report("the same without any fault, as many writes", &mut baseline);
    report("from SIGTERM to process exit", &mut shutdowns);
    // Ignore nodes that have exited or are still replaying their log. They take no part in the
    // transfer, and the clients used the next node.
    refused.remove(NO_CONNECTION);
    refused.remove("not_ready");
    // The node told these clients that it had not applied their writes. Every HTTP client may send
    // such a write again.
    refused.remove(CLOSED);
    // The kernel accepts connections until the port closes, and resets those that arrive in that
    // moment.
    let resets = unknown
        .remove("no first answer: ConnectionReset")
        .unwrap_or_default();
    assert!(
        resets <= 4 * rounds,
        "{resets} connections were reset in {rounds} transfers"
    );
    assert_eq!(
        (refused, unknown),
        (BTreeMap::new(), BTreeMap::new()),
        "requests failed"
    );
}

#[test]
fn requests_on_open_connections_survive_a_leadership_transfer() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let term = cluster.nodes[leader].heartbeat()["term"].as_u64().unwrap();
    let mut to_leader = Connection::open(cluster.nodes[leader].port).unwrap();
    let mut to_follower = Connection::open(cluster.nodes[follower].port).unwrap();
    let mut idle = Connection::open(cluster.nodes[leader].port).unwrap();
    for connection in [&mut to_leader, &mut to_follower, &mut idle] {
        connection
            .exchange(&put("/v1/kv/before", "1"))
            .unwrap()
            .expect_status(200);
    }
    cluster.nodes[leader]
        .process
        .as_ref()
        .unwrap()
        .signal(Signal::TERM);
    // The leader serves requests, itself or through its successor, until its last response on a
    // connection announces the end.
    let mut number = 0;
    let mut is_closed = false;
    eventually(
        "leadership has moved and the leader has closed the connection",
        WAIT_TIMEOUT,
        || {
            number += 1;
            let write = put(format!("/v1/kv/during/{number}"), "1");
            let through = to_follower.exchange(&write).unwrap().expect_status(200);
            // The leader closes connections that were idle for long. On a busy machine this may be
            // one of them.
            is_closed = is_closed || to_leader.is_closed();
            if !is_closed {
                let response = to_leader.exchange(&write).unwrap();
                if response.status == 408 {
                    // The request raced with the closing of the connection.
                    assert_eq!(response.field("outcome"), "not_applied");
                    is_closed = true;
                    return None;
                }
                let response = response.expect_status(200);
                if let Ok(read) = to_leader.exchange(&get(format!("/v1/kv/during/{number}"))) {
                    assert_eq!(read.expect_status(200).text(), "1");
                }
                is_closed = response.header("connection") == Some("close") || to_leader.is_closed();
            }
            (is_closed && through.field("term").as_u64() > Some(term)).then_some(())
        },
    );
    assert_eq!(cluster.nodes[leader].wait_for_exit(WAIT_TIMEOUT), 0);
    // A request that races with the closing of an idle connection is reported as not applied.
    idle.set_timeout(WAIT_TIMEOUT);
    assert_eq!(
        idle.read_response("PUT")
            .unwrap()
            .expect_status(408)
            .field("outcome"),
        "not_applied"
    );
    assert!(idle.is_closed_within(WAIT_TIMEOUT));
    to_follower
        .exchange(&get("/v1/kv/during/1"))
        .unwrap()
        .expect_status(200);
}

#[test]
fn leadership_does_not_go_to_a_node_that_has_just_died() {
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    cluster.wait_all_caught_up();
    let leader = cluster.leader();
    let followers = cluster.followers();
    let [dead, alive] = [0, 1].map(|at| cluster.nodes[followers[at]].name.clone());
    let peer = format!("peer=\"{dead}\"");
    let missed =
        |cluster: &Cluster| cluster.nodes[leader].metric("bitacora_heartbeat_misses_total", &peer);
    let before = missed(&cluster);
    cluster.nodes[followers[0]].kill();
    eventually("some heartbeats are missed", WAIT_TIMEOUT, || {
        (missed(&cluster) >= before + 5.0).then_some(())
    });
    assert_eq!(cluster.nodes[leader].stop(), 0);
    let log = cluster.nodes[leader].log_text();
    let to = log
        .lines()
        .find(|line| line.contains("\"event\":\"leadership_transfer\""))
        .unwrap();
    assert!(to.contains(&format!("\"peer\":\"{alive}\"")), "{to}");
}

/// Measures the time from each `kill -9` of the leader to the next acknowledged write.
fn failover_times(flags: &[&str], rounds: usize) -> Vec<Duration> {
    let mut cluster = Cluster::start(3, flags);
    let load = WriteLoad::with_timeout("20s", "gone", &ports(&cluster), CLIENTS);
    let mut failover_times = Vec::new();
    for round in 0..rounds {
        wait_for_traffic(&load, &format!("before death {round}"));
        let leader = cluster.leader();
        let term = load.newest_term();
        let killed = Instant::now();
        cluster.nodes[leader].kill();
        let acked = eventually("another node acknowledges a write", WAIT_TIMEOUT, || {
            load.first_ack_after_term(term)
        });
        failover_times.push(acked - killed);
        cluster.nodes[leader].start();
        cluster.wait_until_ready();
    }
    load.finish();
    failover_times
}

#[test]
fn followers_replace_a_crashed_leader_early_even_on_a_slow_network() {
    let timers = [
        "--election-timeout-min",
        "60s",
        "--election-timeout-max",
        "120s",
    ];
    let mut cluster = Cluster::start(3, &[&timers[..], &["--enable-faults"]].concat());
    let leader = cluster.leader();
    let followers = cluster.followers();
    cluster.nodes[leader]
        .send(&put("/v1/kv/k?acks=all&timeout=20s", "before"))
        .expect_status(200);
    let peer = &cluster.nodes[followers[1]].name;
    let fault = format!(r#"{{"kind":"slow-peer","for":"5m","delay":"100ms","peer":"{peer}"}}"#);
    cluster.nodes[followers[0]]
        .send(&post("/v1/faults", fault))
        .expect_status(200);
    cluster.nodes[leader].kill();
    let follower = &cluster.nodes[followers[0]];
    eventually("another node acknowledges a write", WAIT_TIMEOUT, || {
        (follower.send(&put("/v1/kv/k?timeout=5s", "after")).status == 200).then_some(())
    });
}

#[test]
fn a_crashed_leader_is_replaced_before_the_election_timeout() {
    let rounds = count_from_environment("BITACORA_TEST_TRANSFERS", 2);
    let what = "kill -9 to the next acknowledged write";
    // The measurement times out before these timers would fire.
    let timers = [
        "--election-timeout-min",
        "60s",
        "--election-timeout-max",
        "120s",
    ];
    report(
        &format!("{what}, timers of a minute or more"),
        &mut failover_times(&timers, rounds),
    );
    if rounds > 2 {
        report(
            &format!("{what}, defaults"),
            &mut failover_times(&FAST_ELECTIONS, rounds),
        );
        report(
            &format!("{what}, tuned"),
            &mut failover_times(&TUNED_TIMEOUTS, rounds),
        );
    }
}

/// Measures the time from each SIGSTOP of the leader to the next acknowledged write.
fn failover_times_after_pause(flags: &[&str], rounds: usize) -> Vec<Duration> {
    let mut cluster = Cluster::start(3, flags);
    let mut failover_times = Vec::new();
    for _ in 0..rounds {
        let leader = cluster.leader();
        let other = (leader + 1) % 3;
        cluster.nodes[other]
            .send(&put("/v1/kv/k", "before"))
            .expect_status(200);
        let paused = Instant::now();
        cluster.nodes[leader].pause();
        // A write that was sent to the hung leader has an unknown outcome. A write that finds no
        // leader waits.
        eventually("another node acknowledges a write", WAIT_TIMEOUT, || {
            let write = put("/v1/kv/k?timeout=500ms", "after");
            (cluster.nodes[other].send(&write).status == 200).then_some(())
        });
        failover_times.push(paused.elapsed());
        for node in [other, 3 - leader - other] {
            let log = cluster.nodes[node].log_text();
            assert!(!log.contains("leader_gone"), "{log}");
        }
        cluster.nodes[leader].resume();
        cluster.wait_until_ready();
        cluster.wait_all_caught_up();
    }
    failover_times
}

#[test]
fn a_hung_leader_with_open_connections_is_replaced_after_the_election_timeout() {
    let rounds = count_from_environment("BITACORA_TEST_TRANSFERS", 1);
    let what = "SIGSTOP to the next acknowledged write";
    let median = report(
        &format!("{what}, defaults"),
        &mut failover_times_after_pause(&FAST_ELECTIONS, rounds),
    );
    assert!(
        median > Duration::from_secs(1),
        "only a timeout detects a hang, but it took {median:?}"
    );
    if rounds > 2 {
        report(
            &format!("{what}, tuned"),
            &mut failover_times_after_pause(&TUNED_TIMEOUTS, rounds),
        );
    }
}

#[test]
fn a_read_forwarded_to_a_hung_leader_is_retried_on_the_next_leader() {
    let mut cluster = Cluster::start_with_fast_elections();
    let leader = cluster.leader();
    let followers = cluster.followers();
    cluster.nodes[leader]
        .send(&put("/v1/kv/k?acks=all", "1"))
        .expect_status(200);
    cluster.nodes[leader].pause();
    // The followers have not missed the leader yet: the read goes to the hung leader first.
    let read = get("/v1/kv/k?timeout=20s").timeout(WAIT_TIMEOUT);
    let response = cluster.nodes[followers[0]].send(&read).expect_status(200);
    assert_eq!(response.text(), "1");
    assert_ne!(
        response.header("bitacora-leader"),
        Some(cluster.nodes[leader].name.as_str())
    );
}

#[test]
fn a_voter_that_hangs_is_not_the_first_choice_for_a_successor() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let followers = cluster.followers();
    let hung = followers[0];
    let other = followers[1];
    cluster.nodes[leader]
        .send(&put("/v1/kv/k?acks=all", "1"))
        .expect_status(200);
    // For a moment, the leader still considers this node responsive.
    cluster.nodes[hung].pause();
    cluster.nodes[leader]
        .process
        .as_ref()
        .unwrap()
        .signal(Signal::TERM);
    eventually("the other one leads", WAIT_TIMEOUT, || {
        (cluster.nodes[other].try_heartbeat()?["role"] == "leader").then_some(())
    });
    assert_eq!(cluster.nodes[leader].wait_for_exit(WAIT_TIMEOUT), 0);
    let log = cluster.nodes[leader].log_text();
    assert!(!log.contains("transfer_failed"), "{log}");
    let to = |node: usize| {
        format!(
            r#""event":"leadership_transfer","peer":"{}""#,
            cluster.nodes[node].name
        )
    };
    assert!(
        log.contains(&to(other)) && !log.contains(&to(hung)),
        "{log}"
    );
    cluster.nodes[hung].resume();
    cluster.nodes[hung]
        .send(&put("/v1/kv/k?timeout=20s", "2").timeout(WAIT_TIMEOUT))
        .expect_status(200);
}

#[test]
fn a_leader_does_not_redirect_to_a_successor_that_would_redirect_back() {
    let cluster = Cluster::start(3, &[&LONG_TIMEOUTS[..], &["--enable-faults"]].concat());
    cluster.wait_all_caught_up();
    let leader = &cluster.nodes[cluster.leader()];
    let slow = r#"{"kind":"slow-disk","for":"1m","delay":"500ms"}"#;
    for follower in cluster.followers() {
        cluster.nodes[follower]
            .send(&post("/v1/faults", slow))
            .expect_status(200);
    }
    std::thread::scope(|scope| {
        scope.spawn(|| leader.send(&post("/v1/cluster/transfer", "{}")));
        let redirect = eventually("the old leader redirects", WAIT_TIMEOUT, || {
            let response = leader.send(&get("/v1/kv/k?forward=false&timeout=20s"));
            (response.status == 307).then_some(response)
        });
        assert_ne!(
            redirect.header("bitacora-leader"),
            Some(leader.name.as_str()),
            "{redirect}"
        );
    });
}

#[test]
fn a_slow_successor_can_take_over_while_the_old_leader_drains() {
    let mut cluster = Cluster::start(3, &["--enable-faults"]);
    cluster.wait_all_caught_up();
    let leader = cluster.leader();
    let followers = cluster.followers();
    // The successor syncs its own vote first, which takes longer than a transfer may take.
    let slow = r#"{"kind":"slow-disk","for":"1m","delay":"2500ms"}"#;
    for follower in &followers {
        cluster.nodes[*follower]
            .send(&post("/v1/faults", slow))
            .expect_status(200);
    }
    // The old leader keeps running until it responds to this request or the client disconnects.
    let mut client = Connection::open(cluster.nodes[leader].port).unwrap();
    let read = get("/v1/kv/k?consistency=stale&min_index=1000000&timeout=1m");
    client.send(&read.encode()).unwrap();
    eventually("the request is in flight", WAIT_TIMEOUT, || {
        let node = &cluster.nodes[leader];
        (node.metric("bitacora_http_requests_in_flight", "") >= 2.0).then_some(())
    });
    cluster.nodes[leader]
        .process
        .as_ref()
        .unwrap()
        .signal(Signal::TERM);
    eventually("a successor leads", WAIT_TIMEOUT, || {
        let leads = |at: &&usize| {
            cluster.nodes[**at]
                .try_heartbeat()
                .is_some_and(|beat| beat["role"] == "leader")
        };
        followers.iter().find(leads)
    });
    drop(client);
    assert_eq!(cluster.nodes[leader].wait_for_exit(WAIT_TIMEOUT), 0);
    let log = cluster.nodes[leader].log_text();
    assert!(log.contains("\"event\":\"leadership_transfer\""), "{log}");
    assert!(!log.contains("transfer_failed"), "{log}");
}

#[test]
#[ignore = "slow"]
fn a_leader_closing_an_idle_connection_starts_no_election() {
    let cluster = Cluster::start_three();
    let leader = cluster.leader();
    let follower = &cluster.nodes[cluster.followers()[0]];
    follower
        .send(&put("/v1/kv/k?acks=all", "1"))
        .expect_status(200);
    let term = cluster.nodes[leader].heartbeat()["term"].clone();
    let open = || follower.metric("bitacora_http_connections", "");
    let before = open();
    // From here on the connection for entries is idle. The connection for heartbeats is not.
    eventually("the leader closes an idle connection", WAIT_TIMEOUT, || {
        (open() < before).then_some(())
    });
    let follower_log = follower.log_text();
    assert!(!follower_log.contains("leader_gone"), "{follower_log}");
    follower
        .send(&put("/v1/kv/k?acks=all", "2"))
        .expect_status(200);
    assert_eq!(cluster.nodes[leader].heartbeat()["term"], term);
}

#[test]
#[ignore = "a busy machine may need a second election"]
fn a_new_cluster_elects_its_first_leader_in_its_first_term() {
    for _ in 0..count_from_environment("BITACORA_TEST_TRANSFERS", 3) {
        let cluster = Cluster::start(3, &LONG_TIMEOUTS);
        let beats: Vec<_> = cluster.nodes.iter().map(|node| node.heartbeat()).collect();
        assert!(beats.iter().all(|beat| beat["term"] == 1), "{beats:#?}");
    }
}
