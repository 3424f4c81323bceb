//! Kills nodes under load, and checks that no acknowledged write is lost, duplicated or moved.
//!
//! `scripts/test-scenarios` runs more rounds.

use crate::support;

use std::time::{Duration, Instant};

use support::cluster::{Cluster, FAST_ELECTIONS};
use support::history::check_history;
use support::http::put;
use support::load::WriteLoad;
use support::{WAIT_TIMEOUT, count_from_environment, eventually, median};

const CLIENTS: usize = 64;
/// The number of writes that must be acknowledged between two faults.
const WRITES_BETWEEN_FAULTS: u64 = 500;
/// Keeps the whole log, because the test reads all of it at the end.
const KEEP_ALL: [&str; 2] = ["--log-keep-bytes", "1000000000"];

fn start() -> Cluster {
    Cluster::start(3, &[&KEEP_ALL[..], &FAST_ELECTIONS].concat())
}

/// Waits for acknowledged writes under load. Returns how many were acknowledged before.
fn wait_for_traffic(load: &WriteLoad, what: &str) -> u64 {
    load.wait_for_acks(WRITES_BETWEEN_FAULTS, what);
    load.acked()
}

fn wait_until_caught_up(cluster: &Cluster, node: usize) {
    let goal = cluster.nodes[cluster.leader()].heartbeat()["commit_index"].as_u64();
    eventually("the node that came back catches up", WAIT_TIMEOUT, || {
        let applied = cluster.nodes[node].try_heartbeat()?["applied_index"].as_u64();
        (applied >= goal).then_some(())
    });
}

fn report(what: &str, times: &mut [Duration]) -> Duration {
    let median = median(times);
    let first = times.first().unwrap();
    let last = times.last().unwrap();
    eprintln!(
        "{what}: median {median:.0?}, {first:.0?} to {last:.0?}, {} rounds",
        times.len()
    );
    median
}

#[test]
#[ignore = "the load needs an optimised binary"]
fn no_acknowledged_write_is_lost_or_duplicated_when_the_leader_is_killed_under_load() {
    let rounds = count_from_environment("BITACORA_TEST_KILLS", 3);
    let mut cluster = start();
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let load = WriteLoad::start("kill", &ports, CLIENTS);
    let mut failovers = Vec::new();
    let mut recoveries = Vec::new();
    for round in 0..rounds {
        wait_for_traffic(&load, &format!("before kill {round}"));
        let leader = cluster.leader();
        let term = load.newest_term();
        let killed = Instant::now();
        cluster.nodes[leader].kill();
        let acked = eventually("another node acknowledges a write", WAIT_TIMEOUT, || {
            load.first_ack_after_term(term)
        });
        failovers.push(acked - killed);
        let next = cluster.leader();
        assert_ne!(
            next, leader,
            "the fault did not happen: the killed node leads"
        );
        wait_for_traffic(&load, &format!("with a node missing after kill {round}"));
        let started = Instant::now();
        cluster.nodes[leader].start();
        eventually("the killed node responds", WAIT_TIMEOUT, || {
            cluster.nodes[leader].try_heartbeat()
        });
        wait_until_caught_up(&cluster, leader);
        recoveries.push(started.elapsed());
    }
    wait_for_traffic(&load, "after the last kill");
    for node in 0..3 {
        assert!(
            load.acked_by(node) > WRITES_BETWEEN_FAULTS,
            "node {node} took part in the traffic"
        );
    }
    let writes = load.finish();
    let acked = check_history(&cluster, writes).counts.acknowledged;
    assert!(acked as u64 >= WRITES_BETWEEN_FAULTS * 2 * rounds as u64);
    let median = report(
        "kill -9 of the leader to the next acknowledged write",
        &mut failovers,
    );
    report(
        "start of the killed node until it caught up",
        &mut recoveries,
    );
    assert!(
        median < Duration::from_secs(5),
        "a failover took {median:?}"
    );
}

#[test]
fn after_a_restart_of_all_nodes_the_former_leader_does_not_wait_for_its_own_lease() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let followers = cluster.followers();
    let write = put("/v1/kv/k?acks=all", "v");
    cluster.nodes[leader].send(&write).expect_status(200);
    // The leader is the last one, so that no other node is elected.
    for at in [followers[0], followers[1], leader] {
        cluster.nodes[at].kill();
    }
    for at in followers {
        // The lease lasts longer than this test waits.
        cluster.nodes[at].set_flag("--election-timeout-min", "30m");
        cluster.nodes[at].set_flag("--election-timeout-max", "1h");
    }
    for node in &mut cluster.nodes {
        node.start();
    }
    assert_eq!(cluster.leader(), leader);
}

#[test]
#[ignore = "the load needs an optimised binary"]
fn every_acknowledged_write_is_on_all_nodes_after_all_were_killed_at_once_under_load() {
    let rounds = count_from_environment("BITACORA_TEST_OUTAGES", 2);
    let mut cluster = start();
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let load = WriteLoad::start("outage", &ports, CLIENTS);
    let mut outages = Vec::new();
    for round in 0..rounds {
        wait_for_traffic(&load, &format!("before outage {round}"));
        for node in &mut cluster.nodes {
            node.process.as_mut().unwrap().start_kill();
        }
        for node in &mut cluster.nodes {
            node.process.take().unwrap().wait(WAIT_TIMEOUT);
        }
        let acked = load.acked();
        let started = Instant::now();
        cluster
            .nodes
            .iter_mut()
            .for_each(support::cluster::Node::start);
        eventually("writes are acknowledged again", WAIT_TIMEOUT, || {
            (load.acked() > acked).then_some(())
        });
        outages.push(started.elapsed());
        (0..3).for_each(|node| wait_until_caught_up(&cluster, node));
    }
    wait_for_traffic(&load, "after the last outage");
    let writes = load.finish();
    let acked = check_history(&cluster, writes).counts.acknowledged;
    assert!(acked as u64 >= WRITES_BETWEEN_FAULTS * rounds as u64);
    report(
        "start of all three until the first acknowledged write",
        &mut outages,
    );
}

#[test]
fn a_lost_peer_and_a_lost_majority_are_logged_once_and_so_is_their_return() {
    let mut cluster = Cluster::start(3, &["--log-level", "info,bitacora=debug"]);
    let leader = cluster.leader();
    let followers = cluster.followers();
    let lines = |cluster: &Cluster, event: &str| {
        eventually(&format!("the leader logs {event}"), WAIT_TIMEOUT, || {
            let text = cluster.nodes[leader].log_text();
            let event = format!("\"event\":\"{event}\"");
            let lines = text
                .lines()
                .filter(|line| line.contains(&event))
                .map(str::to_owned);
            Some(lines.collect::<Vec<_>>()).filter(|lines| !lines.is_empty())
        })
    };
    cluster.nodes[leader]
        .send(&put("/v1/kv/colour", "blue"))
        .expect_status(200);
    assert!(lines(&cluster, "write_received")[0].contains("colour"));
    cluster.nodes[followers[0]].kill();
    let lost = lines(&cluster, "peer_lost").remove(0);
    for part in ["WARN", &cluster.nodes[followers[0]].name, "refused"] {
        assert!(lost.contains(part), "{lost}");
    }
    cluster.nodes[followers[0]].start();
    assert_eq!(lines(&cluster, "peer_back").len(), 1);
    assert_eq!(lines(&cluster, "peer_lost").len(), 1);
    followers.iter().for_each(|at| cluster.nodes[*at].kill());
    assert!(lines(&cluster, "majority_lost")[0].contains("WARN"));
    assert!(!cluster.nodes[leader].log_text().contains("blue"));
}
