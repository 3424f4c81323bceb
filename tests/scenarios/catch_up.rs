//! Measures how long a follower takes to catch up under load, and how fast the leader is meanwhile.
//! The follower has missed half a million writes, or has lost its disk.
//!
//! Takes minutes, and is meaningful only in a release build:
//! `just catch-up`

use crate::support;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use support::cluster::{Cluster, Node};
use support::http::{Connection, put};
use support::{WAIT_TIMEOUT, count_from_environment, eventually};

const CLIENTS: usize = 32;
/// The number of different keys. It makes the state and its snapshot realistically large.
const KEYS: u64 = 1_000_000;
const VALUE: &str = "0123456789abcdef0123456789abcdef";
/// A follower has caught up when it lacks at most this many entries, which are still in flight.
const CAUGHT_UP_LAG_MAX: u64 = 1_000;
/// How long to measure the normal rate.
const BASELINE_DURATION: Duration = Duration::from_secs(15);
const WINDOW: Duration = Duration::from_millis(500);
/// The time limit for catching up: five times the time measured when this test was written.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(150);

/// Clients that write to the leader in a closed loop.
struct Load {
    acked: Arc<AtomicU64>,
    refused: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(port: u16) -> Self {
        let next = Arc::new(AtomicU64::new(0));
        let acked = Arc::default();
        let refused = Arc::default();
        let stop = Arc::default();
        let mut load = Self {
            acked,
            refused,
            stop,
            clients: Vec::new(),
        };
        for number in 0..CLIENTS {
            let next = next.clone();
            let stop = load.stop.clone();
            let acked = load.acked.clone();
            let refused = load.refused.clone();
            let client = move || {
                let mut connection = Connection::open(port).unwrap();
                while !stop.load(Ordering::Relaxed) {
                    let key = next.fetch_add(1, Ordering::Relaxed) % KEYS;
                    let request = put(format!("/v1/kv/key/{key:07}"), VALUE)
                        .header("Prefer", "return=minimal");
                    let response = match connection.exchange(&request) {
                        Ok(response) => response,
                        Err(_) if stop.load(Ordering::Relaxed) => break,
                        Err(error) => panic!("the leader did not respond: {error}"),
                    };
                    let count = if response.status < 300 {
                        &acked
                    } else {
                        &refused
                    };
                    count.fetch_add(1, Ordering::Relaxed);
                }
            };
            let thread = std::thread::Builder::new().name(format!("client{number}"));
            load.clients.push(thread.spawn(client).unwrap());
        }
        load
    }

    fn acked(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    fn stop(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.clients
            .drain(..)
            .for_each(|client| client.join().unwrap());
        assert_eq!(
            self.refused.load(Ordering::Relaxed),
            0,
            "writes failed meanwhile"
        );
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Acknowledged writes per second.
#[derive(Debug, Clone, Copy)]
struct Rate {
    mean: f64,
    /// The median over all windows.
    median: f64,
    slowest: f64,
    elapsed: Duration,
}

impl std::fmt::Display for Rate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            mean,
            median,
            slowest,
            elapsed,
        } = self;
        let window = WINDOW.as_millis();
        write!(
            f,
            "{mean:.0}/s over {elapsed:.1?}; windows of {window} ms: median {median:.0}/s, slowest \
             {slowest:.0}/s"
        )
    }
}

/// Measures the rate until `done` returns true.
fn measure_rate(load: &Load, timeout: Duration, mut done: impl FnMut() -> bool) -> Rate {
    let started = Instant::now();
    let first = load.acked();
    let mut windows = Vec::new();
    let mut from = started;
    let mut count = first;
    eventually("the end of a measurement", timeout, || {
        let now = Instant::now();
        let acked = load.acked();
        if now - from >= WINDOW {
            windows.push((acked - count) as f64 / (now - from).as_secs_f64());
            from = now;
            count = acked;
        }
        done().then_some(())
    });
    let elapsed = started.elapsed();
    let mean = (load.acked() - first) as f64 / elapsed.as_secs_f64();
    windows.sort_by(f64::total_cmp);
    let median = windows.get(windows.len() / 2).copied().unwrap_or(mean);
    Rate {
        mean,
        median,
        slowest: windows.first().copied().unwrap_or(mean),
        elapsed,
    }
}

fn measure_baseline(load: &Load) -> Rate {
    let started = Instant::now();
    measure_rate(load, 2 * BASELINE_DURATION, || {
        started.elapsed() >= BASELINE_DURATION
    })
}

fn index(node: &Node, name: &str) -> Option<u64> {
    node.try_heartbeat()?[name].as_u64()
}

fn has_caught_up(leader: &Node, follower: &Node) -> bool {
    let applied = index(follower, "applied_index");
    let committed = index(leader, "commit_index");
    matches!((applied, committed), (Some(applied), Some(committed))
        if applied + CAUGHT_UP_LAG_MAX > committed)
}

/// Compares the rate with the higher of the rates measured just before and just after. There is no
/// bound: all nodes and clients share one machine, which determines the result. If the two rates
/// with three nodes differ by half, another process used the disk.
fn compare(what: &str, during: Rate, three: [Rate; 2], two: Rate) {
    eprintln!("{what}: caught up after {:.1?}, {during}", during.elapsed);
    let [before, after] = three;
    let three = if after.mean > before.mean {
        after
    } else {
        before
    };
    for (name, base) in [("three nodes", three), ("two nodes", two)] {
        let kept = during.mean / base.mean;
        let medians = during.median / base.median;
        eprintln!("{what}: {kept:.2} of the rate with {name} (medians: {medians:.2})");
    }
}

#[test]
#[ignore = "takes minutes, needs a release build"]
fn a_restarted_follower_catches_up_under_load() {
    let missed = count_from_environment("BITACORA_TEST_MISSED", 500_000) as u64;
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let load = Load::start(cluster.nodes[leader].port);
    let poll_interval = Duration::from_millis(50);
    let caught_up = |cluster: &Cluster| {
        let mut polled_at = Instant::now();
        let leader = &cluster.nodes[leader];
        let follower = &cluster.nodes[follower];
        measure_rate(&load, CATCH_UP_TIMEOUT, || {
            if polled_at.elapsed() < poll_interval {
                return false;
            }
            polled_at = Instant::now();
            has_caught_up(leader, follower)
        })
    };

    measure_baseline(&load);
    let three = measure_baseline(&load);
    eprintln!("three nodes: {three}");

    assert_eq!(cluster.nodes[follower].stop(), 0);
    let goal = load.acked() + missed;
    let two = measure_rate(&load, 10 * CATCH_UP_TIMEOUT, || load.acked() >= goal);
    eprintln!("two nodes, while the third misses {missed} writes: {two}");
    cluster.nodes[follower].start();
    let missing = caught_up(&cluster);

    let again = measure_baseline(&load);
    eprintln!("three nodes again: {again}");
    cluster.nodes[follower].kill();
    cluster.nodes[follower].wipe();
    let alone = measure_baseline(&load);
    eprintln!("two nodes again: {alone}");
    cluster.nodes[follower].start();
    let wiped = caught_up(&cluster);
    let last = measure_baseline(&load);
    eprintln!("three nodes at the end: {last}");

    compare("missed", missing, [three, again], two);
    compare("wiped", wiped, [again, last], alone);
    load.stop();
    eventually("the wiped node is ready", WAIT_TIMEOUT, || {
        cluster.nodes[follower].is_ready().then_some(())
    });
    let (applied, hash) = cluster.wait_all_caught_up();
    eprintln!("applied {applied}, state {hash} on all nodes");
    assert_eq!(
        cluster.leader(),
        leader,
        "the leader changed: the rates are not comparable"
    );
}
