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

use bitacora_verify::{Action, Change, Condition, Consistency, Operation, Outcome};

use crate::support;
use support::cluster::{Cluster, Reign};
use support::history::{judge, now_ns, outcome, request};
use support::http::{Connection, Response, ask, get};
use support::load::Load;
use support::netns::{Network, assert_felt, shown};
use support::ports::Ports;
use support::process::{Process, Signal, command};
use support::{BITACORA, SOON, eventually, secret};

const CLIENTS: usize = 16;
/// The number of writes that must be acknowledged before a fault.
const TRAFFIC: u64 = 200;
/// How long a cut lasts.
const CUT: Duration = Duration::from_secs(6);
/// The time limit for writes to continue, and for full recovery after the end of a fault.
const BOUND: Duration = Duration::from_secs(10);
/// Keeps the whole log, because the test reads all of it at the end.
const KEEP_ALL: [&str; 2] = ["--log-keep-entries", "1000000000"];
/// Timers for cuts that must not cause an election. A short pause of the machine does not cause one
/// either, and a cut still lasts longer than a follower ever waits (4 s).
const STEADY: [&str; 4] =
    ["--election-timeout-min-ms", "1000", "--election-timeout-max-ms", "2000"];
/// Timers for elections in well under a second.
const TUNED: [&str; 6] = [
    "--heartbeat-interval-ms",
    "20",
    "--election-timeout-min-ms",
    "75",
    "--election-timeout-max-ms",
    "150",
];

/// Nodes on their own network, with clients that write to all of them.
struct Scene {
    name: &'static str,
    load: Load,
    probes: Vec<Operation>,
    cluster: Cluster,
    network: Network,
}

impl Scene {
    fn start(name: &'static str) -> Self {
        Self::of(name, 3, &[])
    }

    fn of(name: &'static str, count: usize, flags: &[&str]) -> Self {
        let network = Network::of(count);
        let cluster = Cluster::on(&network, &[&KEEP_ALL, flags].concat());
        let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
        let load = Load::start(name, &ports, CLIENTS);
        let scene = Self { name, load, probes: Vec::new(), cluster, network };
        scene.traffic();
        scene
    }

    fn traffic(&self) {
        let before = self.load.acked();
        eventually(&format!("{TRAFFIC} writes are acknowledged"), SOON, || {
            (self.load.acked() >= before + TRAFFIC).then_some(())
        });
    }

    fn settled(&self) -> Reign {
        eventually("all nodes name one leader", SOON, || self.cluster.reign())
    }

    /// Starts to probe every node. The cuts are already in place.
    fn probe(&self) -> Probes {
        let ports: Vec<u16> = self.cluster.nodes.iter().map(|node| node.port).collect();
        Probes::start(&format!("{}-{}", self.name, self.probes.len()), &ports)
    }

    /// Ends the probes while the cuts still exist, and keeps their operations.
    fn keep(&mut self, probes: Probes) -> Vec<Probed> {
        let mut all = probes.finish();
        for (node, probed) in all.iter_mut().enumerate() {
            eprintln!("  {}: {probed}", self.cluster.nodes[node].name);
            self.probes.append(&mut probed.operations);
        }
        all
    }

    /// Ends all cuts, and checks that each one dropped packets. Returns how long the recovery took.
    fn heal(&mut self) -> (Duration, Reign) {
        let dropped = self.network.heal();
        let healed = Instant::now();
        eprintln!("  dropped: {}", shown(&dropped));
        assert_felt(&dropped);
        self.well_since(healed)
    }

    /// Waits for recovery: all nodes name one leader, have all entries that were committed when the
    /// fault ended, accept a write and serve a linearizable read.
    fn well_since(&mut self, healed: Instant) -> (Duration, Reign) {
        let reign = self.cluster.wait_until_all_follow(BOUND);
        for node in 0..self.cluster.nodes.len() {
            eventually("every node accepts writes", BOUND, || self.write(node));
            let answer = self.cluster.nodes[node].ask(&get("/v1/kv/healed?timeout=1s"));
            let consistency = answer.expect(200).header("bitacora-consistency").map(str::to_owned);
            assert_eq!(consistency.as_deref(), Some("linearizable"));
        }
        let took = healed.elapsed();
        assert!(took < BOUND, "healed after {took:?}");
        self.traffic();
        (took, reign)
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
    fn judge(self) {
        let Self { load, probes, cluster, network: _network, .. } = self;
        let mut operations = load.finish();
        operations.extend(probes);
        let acked = judge(&cluster, operations).counts.acknowledged;
        assert!(acked as u64 >= 2 * TRAFFIC);
    }
}

fn set(key: &str, value: String) -> Action {
    Action::Change(Change::Put { key: key.to_owned(), value, condition: Condition::None })
}

/// Sends one request to a node on a new connection.
fn probe(port: u16, action: Action, timeout: &str) -> (Operation, Option<Response>) {
    let call_ns = now_ns();
    let answer = ask(port, &request(&action, timeout)).ok();
    let return_ns = now_ns();
    let outcome = answer.as_ref().and_then(|answer| outcome(&action, answer));
    let (client, outcome) = (port.into(), outcome.unwrap_or(Outcome::Unknown));
    (Operation { client, node: None, call_ns, return_ns, action, outcome }, answer)
}

/// Writes to and reads from each node, in one thread per node, until stopped. All threads use one
/// key: a read then shows how fresh it is.
struct Probes {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Probed>>,
}

struct Shared {
    began: Instant,
    stop: AtomicBool,
    first_ack: Mutex<Option<Duration>>,
}

/// The responses of one node.
#[derive(Default)]
struct Probed {
    operations: Vec<Operation>,
    /// The time from the cut to the first acknowledgement of a write that was sent after the cut.
    first_ack: Option<Duration>,
    acked: usize,
    /// The number of served linearizable reads, whether or not the key had a value.
    read: usize,
    /// The number of responses for each request and code.
    answers: BTreeMap<String, usize>,
}

impl std::fmt::Display for Probed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "first ack {:.0?}, {:?}", self.first_ack, self.answers)
    }
}

impl Probes {
    fn start(name: &str, ports: &[u16]) -> Self {
        let shared = Arc::new(Shared {
            began: Instant::now(),
            stop: AtomicBool::new(false),
            first_ack: Mutex::default(),
        });
        let probe = |port: &u16| {
            let (shared, port, name) = (shared.clone(), *port, format!("{name}-probe{port}"));
            let thread = std::thread::Builder::new().name(name.clone());
            thread.spawn(move || Probed::run(&shared, port, &name)).unwrap()
        };
        Self { threads: ports.iter().map(probe).collect(), shared }
    }

    /// Returns when any node first acknowledged a write that was sent after the cut.
    fn first_ack(&self) -> Duration {
        eventually("writes continue while the cut lasts", BOUND, || {
            *self.shared.first_ack.lock().unwrap()
        })
    }

    /// Waits until the cut has lasted this long.
    fn last(&self, long: Duration) {
        eventually("the cut has lasted", SOON, || {
            (self.shared.began.elapsed() >= long).then_some(())
        });
    }

    fn finish(mut self) -> Vec<Probed> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).map(|thread| thread.join().unwrap()).collect()
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

impl Probed {
    fn run(shared: &Shared, port: u16, name: &str) -> Self {
        let mut probed = Self::default();
        for number in 0.. {
            if shared.stop.load(Ordering::Relaxed) {
                break;
            }
            let write = set("register", format!("{name}-{number}"));
            if let Outcome::Changed { .. } = probed.ask(port, write) {
                probed.acked += 1;
                let took = shared.began.elapsed();
                probed.first_ack.get_or_insert(took);
                shared.first_ack.lock().unwrap().get_or_insert(took);
            }
            let (key, consistency) = ("register".to_owned(), Consistency::Linearizable);
            if let Outcome::Read { .. } = probed.ask(port, Action::Get { key, consistency }) {
                probed.read += 1;
            }
        }
        probed
    }

    fn ask(&mut self, port: u16, action: Action) -> Outcome {
        let what = if matches!(action, Action::Get { .. }) { "read" } else { "write" };
        let (operation, answer) = probe(port, action, "500ms");
        let code = answer.map_or("no response".to_owned(), |answer| match answer.status {
            200 => "200".to_owned(),
            status => format!("{status} {}", answer.code()),
        });
        *self.answers.entry(format!("{what} {code}")).or_default() += 1;
        let outcome = operation.outcome.clone();
        self.operations.push(operation);
        outcome
    }

    /// Checks that the node acknowledged no write, served no read, and only sent refusals.
    fn assert_refused_all(&self) {
        assert!(self.answers.len() > 1, "it was probed: {self}");
        let refused = |answer: &String| answer.contains(" 503 ") || answer.contains(" 504 ");
        assert!(self.answers.keys().all(refused), "{self}");
    }
}

fn report(scene: &Scene, next_write: Duration, healed: Duration, was: Reign, is: Reign) {
    eprintln!(
        "{}: next acknowledged write {next_write:.2?} after the cut, healed in {healed:.2?}, \
         term {} to {}, leader {} to {}",
        scene.name,
        was.term,
        is.term,
        was.leader + 1,
        is.leader + 1
    );
}

fn others(node: usize) -> [usize; 2] {
    [(node + 1) % 3, (node + 2) % 3]
}

/// No request that was sent to the old leader after the cut gets a 200. A write in flight at the
/// time of the cut may already be on a majority, and then counts as acknowledged. The checker finds it
/// in every log, which shows that another node had it. Once another node leads, the old leader
/// acknowledges nothing more.
#[test]
#[ignore = "needs root"]
fn a_leader_that_is_cut_off_acknowledges_nothing_and_reads_nothing_old() {
    let mut scene = Scene::start("leader cut off");
    let was = scene.settled();
    let old = was.leader;
    let before = set("before", "before".to_owned());
    let (before, answer) = probe(scene.cluster.nodes[old].port, before, "5s");
    answer.unwrap().expect(200);
    scene.probes.push(before);

    scene.network.isolate(old);
    let probes = scene.probe();
    eventually("another node leads", SOON, || scene.load.first_ack_after_term(was.term));
    // All requests in flight at the old leader have their responses by now.
    let acked_by_old = scene.load.acked_by(old);
    let next_write = probes.first_ack();
    probes.last(CUT);
    let node = &scene.cluster.nodes[old];
    let stale = node.ask(&get("/v1/kv/before?consistency=stale")).expect(200);
    assert_eq!(stale.text(), "before");
    let age = stale.number("bitacora-staleness-ms").unwrap();
    assert!((2_000..60_000).contains(&age), "cut off for {CUT:?}, it reports {age} ms");
    assert!(!node.is_ready(), "without a majority it is not ready");
    let probed = scene.keep(probes);
    probed[old].assert_refused_all();
    for other in others(old) {
        assert!(probed[other].acked > 0 && probed[other].read > 0, "{}", probed[other]);
    }
    assert_eq!(scene.load.acked_by(old), acked_by_old, "the old leader acknowledged alone");

    let (healed, is) = scene.heal();
    assert!(is.term > was.term);
    report(&scene, next_write, healed, was, is);
    scene.judge();
}

#[test]
#[ignore = "needs root"]
fn a_follower_that_is_cut_off_starts_no_election_when_it_is_back() {
    let mut scene = Scene::of("follower cut off", 3, &STEADY);
    let was = scene.settled();
    let at = others(was.leader)[0];
    scene.network.isolate(at);
    let probes = scene.probe();
    let next_write = probes.first_ack();
    probes.last(CUT);
    let probed = scene.keep(probes);
    probed[at].assert_refused_all();
    let (healed, is) = scene.heal();
    assert_eq!(is, was, "the same leader and term: it disturbed nobody");
    report(&scene, next_write, healed, was, is);
    scene.judge();
}

/// Cuts one direction. Returns the leaders before and after, and the responses of the nodes during
/// the cut.
fn one_way(
    name: &'static str,
    flags: &[&str],
    cuts: impl Fn(Reign) -> Vec<(usize, usize)>,
) -> (Reign, Reign, Vec<Probed>) {
    let mut scene = Scene::of(name, 3, flags);
    let was = scene.settled();
    for (from, to) in cuts(was) {
        scene.network.cut(from, to);
    }
    let probes = scene.probe();
    let next_write = probes.first_ack();
    probes.last(CUT);
    let probed = scene.keep(probes);
    let serving = probed.iter().filter(|probed| probed.acked > 0).count();
    assert!(serving >= 2, "only {serving} nodes accepted writes while the cut lasted");
    let (healed, is) = scene.heal();
    report(&scene, next_write, healed, was, is);
    scene.judge();
    (was, is, probed)
}

#[test]
#[ignore = "needs root"]
fn a_leader_that_hears_nobody_gives_way() {
    let (was, is, probed) = one_way("leader cannot receive", &[], |was| {
        others(was.leader).map(|other| (other, was.leader)).to_vec()
    });
    assert!(is.term > was.term);
    probed[was.leader].assert_refused_all();
}

#[test]
#[ignore = "needs root"]
fn a_leader_that_nobody_hears_is_replaced() {
    let (was, is, probed) = one_way("leader cannot send", &[], |was| {
        others(was.leader).map(|other| (was.leader, other)).to_vec()
    });
    assert!(is.term > was.term);
    probed[was.leader].assert_refused_all();
}

#[test]
#[ignore = "needs root"]
fn a_follower_that_does_not_hear_the_leader_unseats_nobody() {
    let (was, is, _) = one_way("follower cannot receive", &STEADY, |was| {
        vec![(was.leader, others(was.leader)[0])]
    });
    assert_eq!(is, was);
}

#[test]
#[ignore = "needs root"]
fn a_follower_that_nobody_hears_unseats_nobody() {
    let (was, is, _) = one_way("follower cannot send", &STEADY, |was| {
        let at = others(was.leader)[0];
        others(at).map(|other| (at, other)).to_vec()
    });
    assert_eq!(is, was);
}

#[test]
#[ignore = "needs root"]
fn a_bridge_node_that_sees_both_sides_keeps_writes_going() {
    let mut scene = Scene::start("bridge");
    let was = scene.settled();
    let (a, b) = (was.leader, others(was.leader)[0]);
    scene.network.cut_both(a, b);
    let probes = scene.probe();
    let next_write = probes.first_ack();
    probes.last(CUT);
    let probed = scene.keep(probes);
    let bridge = others(was.leader)[1];
    assert!(probed[bridge].acked > 0, "{}", probed[bridge]);
    let (healed, is) = scene.heal();
    assert!(is.term <= was.term + 2, "leadership goes back and forth: {was:?}, {is:?}");
    report(&scene, next_write, healed, was, is);
    scene.judge();
}

/// The followers reach only one node, which still reaches the leader. That node could win an
/// election, but has no reason to start one. The other followers have a reason, but cannot win.
#[test]
#[ignore = "needs root"]
fn a_leader_with_one_follower_of_four_gives_way_to_the_one_that_all_see() {
    let mut scene = Scene::of("hub", 5, &[]);
    let was = scene.settled();
    let hub = (was.leader + 1) % 5;
    let outer: Vec<usize> = (0..5).filter(|node| *node != hub).collect();
    for (place, one) in outer.iter().enumerate() {
        outer[place + 1..].iter().for_each(|other| scene.network.cut_both(*one, *other));
    }
    let probes = scene.probe();
    let next_write = probes.first_ack();
    probes.last(CUT);
    let is = scene.cluster.find_leader();
    let probed = scene.keep(probes);
    assert_eq!(is, Some(hub), "the only node with a majority leads");
    assert!(probed[hub].acked > 0, "{}", probed[hub]);
    let (healed, is) = scene.heal();
    assert!(is.term > was.term);
    report(&scene, next_write, healed, was, is);
    scene.judge();
}

const SECOND: Duration = Duration::from_secs(1);

/// For a minute, cuts off the current leader for one second, then no node for one second. Returns
/// the number of elections.
fn flap(name: &'static str, flags: &[&str]) -> u64 {
    let mut scene = Scene::of(name, 3, flags);
    let was = scene.settled();
    let (mut leader, mut led, mut dropped) = (was.leader, vec![0; 3], 0);
    let before = scene.load.acked();
    scene.load.longest_pause();
    let probes = scene.probe();
    let began = Instant::now();
    for round in 0..30_u32 {
        // The current leader, or the last leader if there is none now.
        leader = scene.cluster.find_leader().unwrap_or(leader);
        led[leader] += 1;
        let down = Instant::now();
        scene.network.isolate(leader);
        std::thread::sleep(SECOND.saturating_sub(down.elapsed()));
        let cuts = scene.network.heal();
        let packets: u64 = cuts.iter().map(|cut| cut.packets).sum();
        assert!(packets > 0, "round {round}: {}", shown(&cuts));
        dropped += packets;
        // The sleep is part of the fault.
        std::thread::sleep((2 * SECOND * (round + 1)).saturating_sub(began.elapsed()));
    }
    let (during, pause) = (scene.load.acked() - before, scene.load.longest_pause());
    let (healed, is) = scene.well_since(Instant::now());
    scene.keep(probes);
    let elections = is.term - was.term;
    eprintln!(
        "{name}: {:.0?}, {dropped} packets dropped, {elections} terms, cut as leader {led:?} \
         times, {during} writes acknowledged meanwhile, longest pause {pause:.2?}, healed in \
         {healed:.2?}",
        began.elapsed(),
    );
    assert!(during > TRAFFIC, "{during} writes in a minute");
    scene.judge();
    elections
}

#[test]
#[ignore = "needs root"]
fn a_leader_whose_link_flaps_every_second_for_a_minute_loses_nothing() {
    flap("flapping", &[]);
}

/// With the default timers one second may be too short for an election. Here each cut causes one.
#[test]
#[ignore = "needs root"]
fn a_link_that_flaps_more_slowly_than_leaders_are_elected_loses_nothing() {
    let elections = flap("flapping, tuned", &TUNED);
    assert!(elections >= 15, "{elections} elections in 30 cuts");
}

#[test]
#[ignore = "needs root"]
fn a_client_on_another_machine_needs_tls_and_is_told_so() {
    let (network, secret) = (Network::of(3), secret::new());
    let mut cluster = Cluster::planned_on(&network, &STEADY);
    for node in &mut cluster.nodes {
        node.protect(&secret);
        node.set("--insecure", "");
        node.start();
    }
    cluster.wait_until_ready();
    let port = cluster.nodes[0].port;
    network.open_from(1, 0, port);
    let request = get("/v1/token").token(&secret::admin_token(&secret));
    let refused = ask(port, &request).unwrap().expect(400);
    assert_eq!(refused.code(), "tls_needed");
    assert!(refused.text().contains("use https://"), "{refused}");
    let mut encrypted = Connection::encrypted(port, &secret::trust(&secret)).unwrap();
    encrypted.exchange(&request).unwrap().expect(200);
}

/// Runs a program with a name server that accepts queries and never responds.
fn without_names(dir: &Path, arguments: &[&str]) -> std::process::Command {
    std::fs::write(dir.join("resolv.conf"), "nameserver 10.9.9.9\n").unwrap();
    std::fs::write(dir.join("nsswitch.conf"), "hosts: files dns\n").unwrap();
    let script = "cd \"$0\" && ip link set lo up && ip link add hole type veth peer name end \
                  && ip addr add 10.9.9.1/24 dev hole && ip link set hole up && ip link set end up \
                  && ip neigh add 10.9.9.9 lladdr 02:00:00:00:00:09 dev hole \
                  && mount --bind resolv.conf /etc/resolv.conf \
                  && mount --bind nsswitch.conf /etc/nsswitch.conf && exec \"$@\"";
    let mut program = command("unshare");
    program.args(["--mount", "--net", "sh", "-c", script]).arg(dir).arg(BITACORA).args(arguments);
    program
}

#[test]
#[ignore = "needs root"]
fn a_name_server_that_does_not_answer_holds_up_neither_a_verb_nor_the_end_of_a_node() {
    let dir = tempfile::tempdir().unwrap();
    // The system queries the name server twice, and waits 5 s each time.
    let bound = Duration::from_secs(4);
    let began = Instant::now();
    let get = ["get", "k", "--timeout", "1s", "--url", "http://n1.example:5000"];
    let output = without_names(dir.path(), &get).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.contains("n1.example") && began.elapsed() < bound,
        "{:?}: {said}",
        began.elapsed()
    );

    let serve = ["serve", "--node-id", "n2", "--join", "http://n1.example:5000", "--data-dir"];
    let serve = [&serve[..], &["data"]].concat();
    let log = dir.path().join("node.log");
    let mut node = Process::start(without_names(dir.path(), &serve), &log);
    eventually("it looks for a member", SOON, || {
        std::fs::read_to_string(&log).unwrap().contains("waiting for a cluster: ").then_some(())
    });
    let asked = Instant::now();
    node.signal(Signal::TERM);
    node.wait(SOON);
    assert!(asked.elapsed() < bound, "{:?}", asked.elapsed());
}

#[test]
#[ignore = "needs root"]
fn up_starts_its_nodes_as_the_first_process_of_a_container() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::take());
    let mut up = command("unshare");
    up.args(["--pid", "--fork", "--kill-child", "--mount-proc", BITACORA, "up", "--base-port"]);
    up.arg(ports.at(0).to_string()).arg("--data-dir").arg(dir.path().join("data"));
    let log = dir.path().join("up.out");
    let _up = Process::start(up, &log);
    let said = || std::fs::read_to_string(&log).unwrap();
    eventually("the cluster serves", SOON, || said().contains("curl -X POST").then_some(()));
    assert!(!said().contains("exit code"), "{}", said());
}
