//! Tests network failures. Real nodes run in their own network namespaces, iptables cuts them off
//! under load, and every response is checked against the whole log of every node.
//!
//! Needs root: `just partitions`

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bitacora_checker::{Action, Change, Condition, Consistency, Operation, Outcome};

use crate::support;
use support::cluster::{Cluster, Leadership, SLOW_ELECTIONS};
use support::history::{check_history, now_ns, outcome, request};
use support::http::{Connection, Response, get, send_request};
use support::load::WriteLoad;
use support::netns::{Network, assert_packets_dropped, format_dropped};
use support::ports::Ports;
use support::process::{Process, Signal, command};
use support::{BITACORA, WAIT_TIMEOUT, eventually, secret};

const CLIENTS: usize = 16;
/// The number of writes that must be acknowledged before a fault.
const WRITES_BEFORE_FAULT: u64 = 200;
/// How long a cut lasts.
const PARTITION_DURATION: Duration = Duration::from_secs(6);
/// The time limit for writes to continue, and for full recovery after the end of a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Keeps the whole log, because the test reads all of it at the end.
const KEEP_ALL: [&str; 2] = ["--log-keep-bytes", "1000000000"];
/// Timers for cuts that must not cause an election. A short pause of the machine does not cause one
/// either, and a cut still lasts longer than a follower ever waits (4 s).
const STABLE_TIMEOUTS: [&str; 4] = [
    "--election-timeout-min",
    "1s",
    "--election-timeout-max",
    "2s",
];
/// Timers for elections in well under a second.
const TUNED_TIMEOUTS: [&str; 6] = [
    "--heartbeat-interval",
    "20ms",
    "--election-timeout-min",
    "75ms",
    "--election-timeout-max",
    "150ms",
];

/// Nodes on their own network, with clients that write to all of them.
struct Scenario {
    name: &'static str,
    load: WriteLoad,
    probes: Vec<Operation>,
    cluster: Cluster,
    network: Network,
}

impl Scenario {
    fn start(name: &'static str) -> Self {
        Self::start_with(name, 3, &[])
    }

    fn start_with(name: &'static str, count: usize, flags: &[&str]) -> Self {
        let network = Network::new(count);
        let cluster = Cluster::start_on(&network, &[&KEEP_ALL, flags].concat());
        let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
        let load = WriteLoad::start(name, &ports, CLIENTS);
        let scenario = Self {
            name,
            load,
            probes: Vec::new(),
            cluster,
            network,
        };
        scenario.wait_for_traffic();
        scenario
    }

    fn wait_for_traffic(&self) {
        let before = self.load.acked();
        eventually(
            &format!("{WRITES_BEFORE_FAULT} writes are acknowledged"),
            WAIT_TIMEOUT,
            || (self.load.acked() >= before + WRITES_BEFORE_FAULT).then_some(()),
        );
    }

    fn wait_for_leader(&self) -> Leadership {
        eventually("all nodes name one leader", WAIT_TIMEOUT, || {
            self.cluster.agreed_leadership()
        })
    }

    /// Starts to probe every node. The cuts are already in place.
    fn start_probes(&self) -> Probes {
        let ports: Vec<u16> = self.cluster.nodes.iter().map(|node| node.port).collect();
        Probes::start(&format!("{}-{}", self.name, self.probes.len()), &ports)
    }

    /// Ends the probes while the cuts still exist, and keeps their operations.
    fn finish_probes(&mut self, probes: Probes) -> Vec<ProbeResults> {
        let mut all = probes.finish();
        for (node, probed) in all.iter_mut().enumerate() {
            eprintln!("  {}: {probed}", self.cluster.nodes[node].name);
            self.probes.append(&mut probed.operations);
        }
        all
    }

    /// Ends all cuts, and checks that each one dropped packets. Returns how long the recovery took.
    fn heal(&mut self) -> (Duration, Leadership) {
        let dropped = self.network.heal();
        let healed = Instant::now();
        eprintln!("  dropped: {}", format_dropped(&dropped));
        assert_packets_dropped(&dropped);
        self.wait_for_recovery(healed)
    }

    /// Waits for recovery: all nodes name one leader, have all entries that were committed when the
    /// fault ended, accept a write and serve a linearizable read.
    fn wait_for_recovery(&mut self, healed: Instant) -> (Duration, Leadership) {
        let leadership = self.cluster.wait_until_all_follow(RECOVERY_TIMEOUT);
        for node in 0..self.cluster.nodes.len() {
            eventually("every node accepts writes", RECOVERY_TIMEOUT, || {
                self.write(node)
            });
            let response = self.cluster.nodes[node].send(&get("/v1/kv/healed?timeout=1s"));
            let consistency = response
                .expect_status(200)
                .header("bitacora-consistency")
                .map(str::to_owned);
            assert_eq!(consistency.as_deref(), Some("linearizable"));
        }
        let elapsed = healed.elapsed();
        assert!(elapsed < RECOVERY_TIMEOUT, "healed after {elapsed:?}");
        self.wait_for_traffic();
        (elapsed, leadership)
    }

    /// Sends one write to this node, and records it for the checker. Returns `Some` if it was
    /// acknowledged.
    fn write(&mut self, node: usize) -> Option<()> {
        let value = format!("{}-write-{}", self.name, self.probes.len());
        let (operation, _) = probe(self.cluster.nodes[node].port, set("healed", value), "1s");
        let is_acked = matches!(operation.outcome, Outcome::Changed { .. });
        self.probes.push(operation);
        is_acked.then_some(())
    }

    /// Reads everything from every node and checks it.
    fn check(self) {
        let Self {
            load,
            probes,
            cluster,
            network: _network,
            ..
        } = self;
        let mut operations = load.finish();
        operations.extend(probes);
        let acked = check_history(&cluster, operations).counts.acknowledged;
        assert!(acked as u64 >= 2 * WRITES_BEFORE_FAULT);
    }
}

fn set(key: &str, value: String) -> Action {
    Action::Change(Change::Put {
        key: key.to_owned(),
        value,
        condition: Condition::None,
    })
}

/// Sends one request to a node on a new connection.
fn probe(port: u16, action: Action, timeout: &str) -> (Operation, Option<Response>) {
    let call_ns = now_ns();
    let response = send_request(port, &request(&action, timeout)).ok();
    let return_ns = now_ns();
    let outcome = response
        .as_ref()
        .and_then(|response| outcome(&action, response));
    let client = port.into();
    let outcome = outcome.unwrap_or(Outcome::Unknown);
    (
        Operation {
            client,
            node: None,
            call_ns,
            return_ns,
            action,
            outcome,
        },
        response,
    )
}

/// Writes to and reads from each node, in one thread per node, until stopped. All threads use one
/// key: a read then shows how fresh it is.
struct Probes {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<ProbeResults>>,
}

struct Shared {
    started: Instant,
    stop: AtomicBool,
    first_ack: Mutex<Option<Duration>>,
}

/// The responses of one node.
#[derive(Default)]
struct ProbeResults {
    operations: Vec<Operation>,
    /// The time from the cut to the first acknowledgement of a write that was sent after the cut.
    first_ack: Option<Duration>,
    acked: usize,
    /// The number of served linearizable reads, whether or not the key had a value.
    read: usize,
    /// The number of responses for each request and code.
    responses: BTreeMap<String, usize>,
}

impl std::fmt::Display for ProbeResults {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "first ack {:.0?}, {:?}", self.first_ack, self.responses)
    }
}

impl Probes {
    fn start(name: &str, ports: &[u16]) -> Self {
        let shared = Arc::new(Shared {
            started: Instant::now(),
            stop: AtomicBool::new(false),
            first_ack: Mutex::default(),
        });
        let probe = |port: &u16| {
            let shared = shared.clone();
            let port = *port;
            let name = format!("{name}-probe{port}");
            let thread = std::thread::Builder::new().name(name.clone());
            thread
                .spawn(move || ProbeResults::run(&shared, port, &name))
                .unwrap()
        };
        Self {
            threads: ports.iter().map(probe).collect(),
            shared,
        }
    }

    /// Returns when any node first acknowledged a write that was sent after the cut.
    fn first_ack(&self) -> Duration {
        eventually(
            "writes continue while the cut lasts",
            RECOVERY_TIMEOUT,
            || *self.shared.first_ack.lock().unwrap(),
        )
    }

    /// Waits until the cut has lasted this long.
    fn wait_until_elapsed(&self, duration: Duration) {
        eventually("the cut has lasted", WAIT_TIMEOUT, || {
            (self.shared.started.elapsed() >= duration).then_some(())
        });
    }

    fn finish(mut self) -> Vec<ProbeResults> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.threads
            .drain(..)
            .map(|thread| thread.join().unwrap())
            .collect()
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

impl ProbeResults {
    fn run(shared: &Shared, port: u16, name: &str) -> Self {
        let mut probed = Self::default();
        for number in 0.. {
            if shared.stop.load(Ordering::Relaxed) {
                break;
            }
            let write = set("register", format!("{name}-{number}"));
            if let Outcome::Changed { .. } = probed.send(port, write) {
                probed.acked += 1;
                let elapsed = shared.started.elapsed();
                probed.first_ack.get_or_insert(elapsed);
                shared.first_ack.lock().unwrap().get_or_insert(elapsed);
            }
            let key = "register".to_owned();
            let consistency = Consistency::Linearizable;
            if let Outcome::Read { .. } = probed.send(port, Action::Get { key, consistency }) {
                probed.read += 1;
            }
        }
        probed
    }

    fn send(&mut self, port: u16, action: Action) -> Outcome {
        let what = if matches!(action, Action::Get { .. }) {
            "read"
        } else {
            "write"
        };
        let (operation, response) = probe(port, action, "500ms");
        let code = response.map_or("no response".to_owned(), |response| match response.status {
            200 => "200".to_owned(),
            status => format!("{status} {}", response.code()),
        });
        *self.responses.entry(format!("{what} {code}")).or_default() += 1;
        let outcome = operation.outcome.clone();
        self.operations.push(operation);
        outcome
    }

    /// Checks that the node acknowledged no write, served no read, and only sent refusals.
    fn assert_refused_all(&self) {
        assert!(self.responses.len() > 1, "it was probed: {self}");
        let refused = |response: &String| response.contains(" 503 ") || response.contains(" 504 ");
        assert!(self.responses.keys().all(refused), "{self}");
    }
}

fn report(
    scenario: &Scenario,
    next_write: Duration,
    healed: Duration,
    initial: Leadership,
    current: Leadership,
) {
    eprintln!(
        "{}: next acknowledged write {next_write:.2?} after the cut, healed in {healed:.2?}, \
         term {} to {}, leader {} to {}",
        scenario.name,
        initial.term,
        current.term,
        initial.leader + 1,
        current.leader + 1
    );
}

fn others(node: usize) -> [usize; 2] {
    [(node + 1) % 3, (node + 2) % 3]
}

/// No request that was sent to the old leader after the cut gets a 200. A write in flight at the
/// time of the cut may already be on a majority, and then counts as acknowledged. The checker finds
/// it in every log, which shows that another node had it. Once another node leads, the old leader
/// acknowledges nothing more.
#[test]
fn an_isolated_leader_serves_no_writes_or_linearizable_reads() {
    let mut scenario = Scenario::start("leader cut off");
    let initial = scenario.wait_for_leader();
    let old = initial.leader;
    let before = set("before", "before".to_owned());
    let (before, response) = probe(scenario.cluster.nodes[old].port, before, "5s");
    response.unwrap().expect_status(200);
    scenario.probes.push(before);

    scenario.network.isolate(old);
    let probes = scenario.start_probes();
    eventually("another node leads", WAIT_TIMEOUT, || {
        scenario.load.first_ack_after_term(initial.term)
    });
    // All requests in flight at the old leader have their responses by now.
    let acked_by_old = scenario.load.acked_by(old);
    let next_write = probes.first_ack();
    probes.wait_until_elapsed(PARTITION_DURATION);
    let node = &scenario.cluster.nodes[old];
    let stale = node
        .send(&get("/v1/kv/before?consistency=stale"))
        .expect_status(200);
    assert_eq!(stale.text(), "before");
    let age = stale.header_u64("bitacora-staleness-ms").unwrap();
    assert!(
        (2_000..60_000).contains(&age),
        "cut off for {PARTITION_DURATION:?}, it reports {age} ms"
    );
    assert!(!node.is_ready(), "without a majority it is not ready");
    let probed = scenario.finish_probes(probes);
    probed[old].assert_refused_all();
    for other in others(old) {
        assert!(
            probed[other].acked > 0 && probed[other].read > 0,
            "{}",
            probed[other]
        );
    }
    assert_eq!(
        scenario.load.acked_by(old),
        acked_by_old,
        "the old leader acknowledged alone"
    );

    let (healed, current) = scenario.heal();
    assert!(current.term > initial.term);
    report(&scenario, next_write, healed, initial, current);
    scenario.check();
}

#[test]
fn an_isolated_follower_starts_no_election_after_healing() {
    let mut scenario = Scenario::start_with("follower cut off", 3, &STABLE_TIMEOUTS);
    let initial = scenario.wait_for_leader();
    let at = others(initial.leader)[0];
    scenario.network.isolate(at);
    let probes = scenario.start_probes();
    let next_write = probes.first_ack();
    probes.wait_until_elapsed(PARTITION_DURATION);
    let probed = scenario.finish_probes(probes);
    probed[at].assert_refused_all();
    let (healed, current) = scenario.heal();
    assert_eq!(
        current, initial,
        "the same leader and term: it disturbed nobody"
    );
    report(&scenario, next_write, healed, initial, current);
    scenario.check();
}

/// Cuts one direction. Returns the leaders before and after, and the responses of the nodes during
/// the cut.
fn run_one_way_partition(
    name: &'static str,
    flags: &[&str],
    cuts: impl Fn(Leadership) -> Vec<(usize, usize)>,
) -> (Leadership, Leadership, Vec<ProbeResults>) {
    let mut scenario = Scenario::start_with(name, 3, flags);
    let initial = scenario.wait_for_leader();
    for (from, to) in cuts(initial) {
        scenario.network.cut(from, to);
    }
    let probes = scenario.start_probes();
    let next_write = probes.first_ack();
    probes.wait_until_elapsed(PARTITION_DURATION);
    let probed = scenario.finish_probes(probes);
    let serving = probed.iter().filter(|probed| probed.acked > 0).count();
    assert!(
        serving >= 2,
        "only {serving} nodes accepted writes while the cut lasted"
    );
    let (healed, current) = scenario.heal();
    report(&scenario, next_write, healed, initial, current);
    scenario.check();
    (initial, current, probed)
}

#[test]
fn a_leader_that_cannot_receive_is_replaced() {
    let (initial, current, probed) =
        run_one_way_partition("leader cannot receive", &[], |initial| {
            others(initial.leader)
                .map(|other| (other, initial.leader))
                .to_vec()
        });
    assert!(current.term > initial.term);
    probed[initial.leader].assert_refused_all();
}

#[test]
fn a_leader_that_cannot_send_is_replaced() {
    let (initial, current, probed) = run_one_way_partition("leader cannot send", &[], |initial| {
        others(initial.leader)
            .map(|other| (initial.leader, other))
            .to_vec()
    });
    assert!(current.term > initial.term);
    probed[initial.leader].assert_refused_all();
}

#[test]
fn a_follower_that_cannot_receive_from_the_leader_does_not_disrupt_it() {
    let (initial, current, _) =
        run_one_way_partition("follower cannot receive", &STABLE_TIMEOUTS, |initial| {
            vec![(initial.leader, others(initial.leader)[0])]
        });
    assert_eq!(current, initial);
}

#[test]
fn a_follower_that_cannot_send_does_not_disrupt_the_leader() {
    let (initial, current, _) =
        run_one_way_partition("follower cannot send", &STABLE_TIMEOUTS, |initial| {
            let at = others(initial.leader)[0];
            others(at).map(|other| (at, other)).to_vec()
        });
    assert_eq!(current, initial);
}

#[test]
fn a_bridge_node_that_sees_both_sides_keeps_writes_going() {
    let mut scenario = Scenario::start("bridge");
    let initial = scenario.wait_for_leader();
    let a = initial.leader;
    let b = others(initial.leader)[0];
    scenario.network.cut_both(a, b);
    let probes = scenario.start_probes();
    let next_write = probes.first_ack();
    probes.wait_until_elapsed(PARTITION_DURATION);
    let probed = scenario.finish_probes(probes);
    let bridge = others(initial.leader)[1];
    assert!(probed[bridge].acked > 0, "{}", probed[bridge]);
    let (healed, current) = scenario.heal();
    assert!(
        current.term <= initial.term + 2,
        "leadership goes back and forth: {initial:?}, {current:?}"
    );
    report(&scenario, next_write, healed, initial, current);
    scenario.check();
}

/// The followers reach only one node, which still reaches the leader. That node could win an
/// election, but has no reason to start one. The other followers have a reason, but cannot win.
#[test]
fn leadership_moves_to_the_hub_of_a_star_partition() {
    let mut scenario = Scenario::start_with("hub", 5, &[]);
    let initial = scenario.wait_for_leader();
    let hub = (initial.leader + 1) % 5;
    let outer: Vec<usize> = (0..5).filter(|node| *node != hub).collect();
    for (position, one) in outer.iter().enumerate() {
        outer[position + 1..]
            .iter()
            .for_each(|other| scenario.network.cut_both(*one, *other));
    }
    let probes = scenario.start_probes();
    let next_write = probes.first_ack();
    probes.wait_until_elapsed(PARTITION_DURATION);
    let current = scenario.cluster.find_leader();
    let probed = scenario.finish_probes(probes);
    assert_eq!(current, Some(hub), "the only node with a majority leads");
    assert!(probed[hub].acked > 0, "{}", probed[hub]);
    let (healed, current) = scenario.heal();
    assert!(current.term > initial.term);
    report(&scenario, next_write, healed, initial, current);
    scenario.check();
}

const SECOND: Duration = Duration::from_secs(1);

/// For a minute, cuts off the current leader for one second, then no node for one second. Returns
/// the number of elections.
fn flap(name: &'static str, flags: &[&str]) -> u64 {
    let mut scenario = Scenario::start_with(name, 3, flags);
    let initial = scenario.wait_for_leader();
    let mut leader = initial.leader;
    let mut led = vec![0; 3];
    let mut dropped = 0;
    let before = scenario.load.acked();
    scenario.load.longest_pause();
    let probes = scenario.start_probes();
    let started = Instant::now();
    for round in 0..30_u32 {
        // The current leader, or the last leader if there is none now.
        leader = scenario.cluster.find_leader().unwrap_or(leader);
        led[leader] += 1;
        let down = Instant::now();
        scenario.network.isolate(leader);
        std::thread::sleep(SECOND.saturating_sub(down.elapsed()));
        let cuts = scenario.network.heal();
        let packets: u64 = cuts.iter().map(|cut| cut.packets).sum();
        assert!(packets > 0, "round {round}: {}", format_dropped(&cuts));
        dropped += packets;
        // The sleep is part of the fault.
        std::thread::sleep((2 * SECOND * (round + 1)).saturating_sub(started.elapsed()));
    }
    let during = scenario.load.acked() - before;
    let pause = scenario.load.longest_pause();
    let (healed, current) = scenario.wait_for_recovery(Instant::now());
    scenario.finish_probes(probes);
    let elections = current.term - initial.term;
    eprintln!(
        "{name}: {:.0?}, {dropped} packets dropped, {elections} terms, cut as leader {led:?} \
         times, {during} writes acknowledged meanwhile, longest pause {pause:.2?}, healed in \
         {healed:.2?}",
        started.elapsed(),
    );
    assert!(during > WRITES_BEFORE_FAULT, "{during} writes in a minute");
    scenario.check();
    elections
}

#[test]
fn a_leader_whose_link_flaps_every_second_for_a_minute_loses_nothing() {
    flap("flapping", &[]);
}

/// With the default timers one second may be too short for an election. Here each cut causes one.
#[test]
fn a_link_that_flaps_more_slowly_than_leaders_are_elected_loses_nothing() {
    let elections = flap("flapping, tuned", &TUNED_TIMEOUTS);
    assert!(elections >= 15, "{elections} elections in 30 cuts");
}

#[test]
fn a_remote_client_without_tls_gets_an_explicit_error() {
    let network = Network::new(3);
    let secret = secret::new();
    let mut cluster = Cluster::unstarted_on(&network, &STABLE_TIMEOUTS);
    for node in &mut cluster.nodes {
        node.enable_security(&secret);
        node.set_flag("--insecure", "");
        node.start();
    }
    cluster.wait_until_ready();
    let port = cluster.nodes[0].port;
    network.expose_from(1, 0, port);
    let request = get("/v1/token").token(&secret::admin_token(&secret));
    let refused = send_request(port, &request).unwrap().expect_status(400);
    assert_eq!(refused.code(), "tls_required");
    assert!(refused.text().contains("use https://"), "{refused}");
    let mut encrypted = Connection::open_tls(port, &secret::tls_client_config(&secret)).unwrap();
    encrypted.exchange(&request).unwrap().expect_status(200);
}

/// Runs a program with a name server that accepts queries and never responds.
fn with_unresponsive_dns(dir: &Path, arguments: &[&str]) -> std::process::Command {
    std::fs::write(dir.join("resolv.conf"), "nameserver 10.9.9.9\n").unwrap();
    std::fs::write(dir.join("nsswitch.conf"), "hosts: files dns\n").unwrap();
    let script = "cd \"$0\" && ip link set lo up && ip link add hole type veth peer name end \
                  && ip addr add 10.9.9.1/24 dev hole && ip link set hole up && ip link set end up \
                  && ip neigh add 10.9.9.9 lladdr 02:00:00:00:00:09 dev hole \
                  && mount --bind resolv.conf /etc/resolv.conf \
                  && mount --bind nsswitch.conf /etc/nsswitch.conf && exec \"$@\"";
    let mut program = command("unshare");
    program
        .args(["--mount", "--net", "sh", "-c", script])
        .arg(dir)
        .arg(BITACORA)
        .args(arguments);
    program
}

#[test]
fn unresponsive_dns_delays_neither_a_subcommand_nor_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    // The system queries the name server twice, and waits 5 s each time.
    let bound = Duration::from_secs(4);
    let started = Instant::now();
    let get = [
        "get",
        "k",
        "--timeout",
        "1s",
        "--url",
        "http://n1.example:5000",
    ];
    let output = with_unresponsive_dns(dir.path(), &get).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{printed}");
    assert!(
        printed.contains("n1.example") && started.elapsed() < bound,
        "{:?}: {printed}",
        started.elapsed()
    );

    let serve = [
        "serve",
        "--node-id",
        "n2",
        "--join",
        "http://n1.example:5000",
        "--data-dir",
    ];
    let serve = [&serve[..], &["data"]].concat();
    let log = dir.path().join("node.log");
    let mut node = Process::start(with_unresponsive_dns(dir.path(), &serve), &log);
    eventually("it looks for a member", WAIT_TIMEOUT, || {
        std::fs::read_to_string(&log)
            .unwrap()
            .contains("waiting for a cluster: ")
            .then_some(())
    });
    let signalled = Instant::now();
    node.signal(Signal::TERM);
    node.wait(WAIT_TIMEOUT);
    assert!(signalled.elapsed() < bound, "{:?}", signalled.elapsed());
}

#[test]
fn the_leader_may_not_stop_while_a_firewall_drops_new_connections_between_its_followers() {
    let network = Network::new(3);
    let cluster = Cluster::start_on(&network, &SLOW_ELECTIONS);
    let leader = &cluster.nodes[cluster.leader()];
    let followers = cluster.followers();
    let check = get("/v1/cluster/ok-to-stop?timeout=20s");
    let verdict = leader.send(&check).expect_status(200);
    assert_eq!(verdict.field("ok"), true, "{verdict}");

    network.drop_new_connections(followers[0], followers[1]);
    network.drop_new_connections(followers[1], followers[0]);
    let verdict = eventually("the followers have tested their link", WAIT_TIMEOUT, || {
        let verdict = leader.send(&check).expect_status(200);
        (verdict.field("ok") == false).then_some(verdict)
    });
    assert!(verdict.to_string().contains("each other"), "{verdict}");
}

#[test]
fn a_stale_dns_answer_does_not_cut_off_a_follower() {
    let mut cluster = Cluster::unstarted(2, &STABLE_TIMEOUTS);
    let hosts = cluster.path().join("hosts");
    std::fs::write(&hosts, "127.0.0.1 moved\n").unwrap();
    let peers = format!(
        "node1={},node2=http://moved:{}",
        cluster.nodes[0].url(),
        cluster.nodes[1].port
    );
    let script = "mount --bind hosts /etc/hosts && exec \"$@\"";
    for node in &mut cluster.nodes {
        node.set_flag("--peers", &peers);
        node.start_with_wrapper(&["unshare", "--mount", "sh", "-c", script, "sh"]);
    }
    cluster.wait_until_ready();
    cluster.nodes[0].shell("bitacora cluster transfer node1", 0);
    // Nothing listens there. The leader looks the name up every 5 s.
    std::fs::write(&hosts, "127.0.0.2 moved\n").unwrap();
    support::consistently(
        "the follower stores writes",
        Duration::from_secs(12),
        || {
            cluster.nodes[0]
                .send(&support::http::put("/v1/kv/key", "value"))
                .status
                == 200
        },
    );
}

#[test]
fn up_starts_its_nodes_as_the_first_process_of_a_container() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut up = command("unshare");
    up.args([
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
        BITACORA,
        "up",
        "--base-port",
    ]);
    up.arg(ports.at(0).to_string())
        .arg("--data-dir")
        .arg(dir.path().join("data"));
    let log = dir.path().join("up.out");
    let _up = Process::start(up, &log);
    let printed = || std::fs::read_to_string(&log).unwrap();
    eventually("the cluster serves", WAIT_TIMEOUT, || {
        printed().contains("curl -X POST").then_some(())
    });
    assert!(!printed().contains("exit code"), "{}", printed());
}
