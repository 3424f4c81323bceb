//! Tests slow disks. A leader with a slow disk soon transfers leadership, and a leader with a hung
//! disk accepts no more data than it can hold. A follower may take long to decode a snapshot. Three
//! nodes run in this process, with real files and real connections. The disk of each node can be
//! slowed down.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bitacora::node;
use bitacora_config::{Bootstrap, Config, JoinAs, NodeConfig, Peer};
use bitacora_os::Os;
use bitacora_os::disk::{Disk, DiskFile, FileMetadata, OpenMode, Space, SystemDisk};
use bitacora_telemetry::{Metrics, Telemetry, Traces};
use tokio::sync::oneshot;

use crate::support;
use support::http::{self, get, put};
use support::load::Load;
use support::ports::Ports;
use support::{SOON, eventually};

/// The limit of each node.
const IN_FLIGHT_MAX_BYTES: u64 = 8 << 20;
/// A disk with this delay completes nothing until it gets another delay.
const HANGS: u64 = u64::MAX;
/// Timers that are long enough to avoid elections on a busy machine.
const CALM_MS: [u64; 2] = [3000, 6000];

/// The extra time for disk operations, in milliseconds.
#[derive(Clone, Default)]
struct Pace {
    sync: Arc<AtomicU64>,
    /// The delay of each read from a snapshot that another node sent.
    decoding: Arc<AtomicU64>,
}

/// Sleeps for the configured delay.
fn wait(delay_ms: &AtomicU64) {
    let delay_ms = loop {
        match delay_ms.load(Ordering::SeqCst) {
            HANGS => std::thread::sleep(Duration::from_millis(1)),
            delay_ms => break delay_ms,
        }
    };
    std::thread::sleep(Duration::from_millis(delay_ms));
}

/// The machine's disk, with extra delays.
struct Slowed(Pace);

struct SlowedFile {
    file: Arc<dyn DiskFile>,
    pace: Pace,
    has_come: bool,
}

impl Disk for Slowed {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        SystemDisk.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        SystemDisk.list(dir)
    }

    fn open(&self, path: &Path, how: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let name = path.file_name().unwrap().to_str().unwrap();
        let (file, has_come) = (SystemDisk.open(path, how)?, name.starts_with("incoming"));
        Ok(Arc::new(SlowedFile { file, pace: self.0.clone(), has_come }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        SystemDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        SystemDisk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        SystemDisk.sync_dir(dir)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        SystemDisk.space(dir)
    }

    fn about(&self, path: &Path) -> io::Result<FileMetadata> {
        SystemDisk.about(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        SystemDisk.lock(path)
    }
}

impl DiskFile for SlowedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if self.has_come {
            wait(&self.pace.decoding);
        }
        self.file.read_at(buffer, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        wait(&self.pace.sync);
        self.file.sync_data()
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file.truncate(length)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}

struct Here {
    config: Config,
    port: u16,
    pace: Pace,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Here {
    fn new(config: Config) -> Self {
        let (port, pace) = (config.node.listen.port(), Pace::default());
        let mut node = Self { config, port, pace, stop: None, thread: None };
        node.start();
        node
    }

    fn start(&mut self) {
        let (config, pace) = (self.config.clone(), self.pace.clone());
        let os = Os { disk: Arc::new(Slowed(pace)), ..Os::system() };
        let (stop, stopped) = oneshot::channel::<()>();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let telemetry = Telemetry { metrics: Arc::new(Metrics::new()), traces: Traces::off() };
            let stopped = async { drop(stopped.await) };
            runtime.unwrap().block_on(node::run(config, os, telemetry, stopped)).unwrap();
        };
        (self.stop, self.thread) = (Some(stop), Some(std::thread::spawn(run)));
    }

    fn end(&mut self) {
        self.stop.take().unwrap().send(()).unwrap();
        self.thread.take().unwrap().join().unwrap();
    }

    fn slow_syncs_down(&self, by_ms: u64) {
        self.pace.sync.store(by_ms, Ordering::SeqCst);
    }

    fn heartbeat(&self) -> Option<serde_json::Value> {
        let answer = http::ask(self.port, &get("/heartbeat").within(SOON)).ok()?;
        (answer.status == 200).then(|| answer.json())
    }

    fn is_leader(&self) -> bool {
        self.heartbeat().is_some_and(|beat| beat["role"] == "leader")
    }

    /// Returns a counter or gauge, summed over its labels.
    fn sum(&self, name: &str) -> f64 {
        let text = http::ask(self.port, &get("/metrics")).unwrap().text();
        let name = format!("bitacora_{name}");
        let is_it =
            |line: &&str| line.strip_prefix(&name).is_some_and(|rest| rest.starts_with(['{', ' ']));
        let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
        text.lines().filter(is_it).map(value).sum()
    }

    fn elections(&self) -> f64 {
        self.sum("raft_elections_total")
    }
}

fn three(dir: &Path, ports: &Ports, timers: [u64; 2]) -> Vec<Here> {
    three_with(dir, ports, timers, |_| {})
}

fn three_with(
    dir: &Path,
    ports: &Ports,
    [min, max]: [u64; 2],
    change: impl Fn(&mut Config),
) -> Vec<Here> {
    let url = |n: usize| format!("http://127.0.0.1:{}", ports.at(n)).parse().unwrap();
    let name = |n: usize| format!("node{}", n + 1);
    let peers = (0..3).map(|n| Peer { name: name(n).parse().unwrap(), url: url(n) });
    let peers: Vec<Peer> = peers.collect();
    let config = |n: usize| {
        let node = NodeConfig {
            name: peers[n].name.clone(),
            listen: format!("127.0.0.1:{}", ports.at(n)).parse().unwrap(),
            advertise: peers[n].url.clone(),
            is_advertised: true,
            advertise_client: None,
            data_dir: dir.join(name(n)),
            founding: Bootstrap::Static { members: peers.clone(), ask: Vec::new() },
            join_as: JoinAs::Voter,
        };
        let mut config = Config::new(node);
        config.timing.election_timeout_min = Duration::from_millis(min);
        config.timing.election_timeout_max = Duration::from_millis(max);
        config.limits.proposals_max_bytes = IN_FLIGHT_MAX_BYTES;
        change(&mut config);
        config
    };
    (0..3).map(|n| Here::new(config(n))).collect()
}

fn stop(mut nodes: Vec<Here>) {
    for node in &mut nodes {
        node.slow_syncs_down(0);
        node.stop.take().unwrap().send(()).unwrap();
    }
    for node in nodes {
        node.thread.unwrap().join().unwrap();
    }
}

/// Waits until each follower has received several more heartbeats.
fn heartbeats_go_on(followers: &[&Here]) {
    for follower in followers {
        let heard = || follower.sum("leader_heartbeats_received_total");
        let goal = heard() + 40.0;
        eventually("heartbeats arrive", SOON, || (heard() >= goal).then_some(()));
    }
}

#[test]
fn a_disk_that_hangs_makes_no_node_look_silent_and_no_read_wait() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::take());
    let nodes = three(dir.path(), &ports, CALM_MS);
    let leader = eventually("a node leads", SOON, || nodes.iter().position(Here::is_leader));
    let leads = &nodes[leader];
    http::ask(leads.port, &put("/v1/kv/k", "1")).unwrap().expect(200);
    let elections = || nodes.iter().map(Here::elections).sum::<f64>();
    let before = elections();
    nodes.iter().for_each(|node| node.slow_syncs_down(HANGS));
    let addresses: Vec<u16> = nodes.iter().map(|node| node.port).collect();
    let load = Load::start("busy", &addresses, 8);
    eventually("the disks are busy", SOON, || (leads.sum("proposals_pending") > 4.0).then_some(()));
    // Each read needs responses from a majority, and all disks hang.
    for _ in 0..50 {
        let read = get("/v1/kv/k?timeout=20s").within(SOON);
        assert_eq!(http::ask(leads.port, &read).unwrap().expect(200).text(), "1");
    }
    let followers: Vec<_> = nodes.iter().filter(|node| node.port != leads.port).collect();
    heartbeats_go_on(&followers);
    assert!(leads.is_leader() && elections() == before, "an election started");
    nodes.iter().for_each(|node| node.slow_syncs_down(0));
    load.finish();
    stop(nodes);
}

#[test]
fn leadership_leaves_a_slow_disk_once_and_a_follower_whose_disk_hangs_costs_no_election() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::take());
    let nodes = three(dir.path(), &ports, CALM_MS);
    let slow = eventually("a node leads", SOON, || nodes.iter().position(Here::is_leader));
    let addresses: Vec<u16> = nodes.iter().map(|node| node.port).collect();
    // On a busy machine, a write may need more than the usual 2 s.
    let load = Load::with_timeout("10s", "slow", &addresses, 8);
    eventually("writes continue", SOON, || (load.acked() > 100).then_some(()));
    let term = nodes[slow].heartbeat().unwrap()["term"].as_u64().unwrap();
    let began = Instant::now();
    // The followers must be clearly faster. On a busy machine, they are slow too.
    let of_acks = |what| nodes[slow].sum(&format!("replication_ack_duration_seconds_{what}"));
    let ack_ms = 1000.0 * of_acks("sum") / of_acks("count");
    nodes[slow].slow_syncs_down(1050 + 8 * ack_ms as u64);
    let next = eventually("another node leads", SOON, || {
        (0..nodes.len()).find(|at| *at != slow && nodes[*at].sum("raft_is_leader") > 0.0)
    });
    eprintln!("leadership left the slow disk after {:.1?}", began.elapsed());
    let after = nodes[next].heartbeat().unwrap()["term"].as_u64().unwrap();
    assert_eq!(after, term + 1, "a transfer takes exactly one term");
    // A node responds to its new leader only when its vote is on its disk.
    nodes[slow].slow_syncs_down(0);
    eventually("the old leader follows", SOON, || {
        let leader = nodes[slow].heartbeat()?["leader"].clone();
        (leader == nodes[next].config.node.name.as_str()).then_some(())
    });
    // From here on no node starts an election.
    let elections = || nodes.iter().map(Here::elections).sum::<f64>();
    let (before, acked) = (elections(), load.acked());
    nodes[slow].slow_syncs_down(HANGS);
    heartbeats_go_on(&[&nodes[slow]]);
    eventually("writes do not wait for that disk", SOON, || {
        (load.acked() > acked + 100).then_some(())
    });
    assert!(nodes[next].is_leader() && elections() == before, "an election started");
    assert_eq!(load.why_refused(), std::collections::BTreeMap::new());
    load.finish();
    stop(nodes);
}

#[test]
fn a_leader_whose_disk_hangs_takes_in_no_more_bytes_than_may_be_in_flight() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::take());
    let nodes = three_with(dir.path(), &ports, CALM_MS, |config| {
        // The leader must not transfer leadership because of its disk.
        config.timing.slow_disk = Duration::ZERO;
    });
    let leader = eventually("a node leads", SOON, || nodes.iter().position(Here::is_leader));
    let leads = &nodes[leader];
    http::ask(leads.port, &put("/v1/kv/k", "small")).unwrap().expect(200);
    leads.slow_syncs_down(HANGS);
    // The followers are a majority: each write is acknowledged. The leader holds all writes in
    // memory.
    let value = vec![b'v'; 512 << 10];
    let most = (IN_FLIGHT_MAX_BYTES as usize).div_ceil(value.len());
    let write = || http::ask(leads.port, &put("/v1/kv/k", value.clone()).within(SOON)).unwrap();
    let taken = (0..=most).take_while(|_| write().status == 200).count();
    assert!((1..=most).contains(&taken), "{taken} of at most {most} writes were accepted");
    let refused = write();
    assert_eq!((refused.status, refused.code().as_str()), (503, "overloaded"), "{refused}");
    leads.slow_syncs_down(0);
    eventually("writes are accepted again", SOON, || (write().status == 200).then_some(()));
    stop(nodes);
}

#[test]
fn a_follower_whose_own_disk_is_behind_still_forwards_writes() {
    const LIMIT: usize = 1 << 20;
    let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::take());
    let nodes = three_with(dir.path(), &ports, CALM_MS, |config| {
        config.limits.proposals_max_bytes = LIMIT as u64;
    });
    let leader = eventually("a node leads", SOON, || nodes.iter().position(Here::is_leader));
    let (leads, follows) = (&nodes[leader], &nodes[(leader + 1) % 3]);
    let write = |node: &Here, query: &str, bytes: usize| {
        let request = put(format!("/v1/kv/k?timeout=30s{query}"), vec![b'v'; bytes]);
        http::ask(node.port, &request.within(SOON)).unwrap()
    };
    write(leads, "&acks=all", 1).expect(200);
    follows.slow_syncs_down(HANGS);
    write(leads, "", LIMIT).expect(200);
    eventually("the leader's own disk has it", SOON, || {
        (write(leads, "", 1).status == 200).then_some(())
    });
    let answer = write(follows, "", 1);
    follows.slow_syncs_down(0);
    answer.expect(200);
    stop(nodes);
}

#[test]
fn a_leader_whose_followers_disks_hang_takes_in_no_more_bytes_than_may_be_in_flight() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::take());
    let nodes = three(dir.path(), &ports, CALM_MS);
    let leader = eventually("a node leads", SOON, || nodes.iter().position(Here::is_leader));
    let followers = || nodes.iter().enumerate().filter(|(at, _)| *at != leader);
    let port = nodes[leader].port;
    http::ask(port, &put("/v1/kv/k", "small")).unwrap().expect(200);
    followers().for_each(|(_, node)| node.slow_syncs_down(HANGS));
    // The followers respond to heartbeats, so the leader stays. Each write has an unknown outcome.
    let value = vec![b'v'; 512 << 10];
    let most = (IN_FLIGHT_MAX_BYTES as usize).div_ceil(value.len());
    let write = |timeout: &str| {
        let request = put(format!("/v1/kv/k?timeout={timeout}"), value.clone());
        http::ask(port, &request.within(SOON)).unwrap()
    };
    let mut taken = 0;
    let refused = eventually("writes are refused", SOON, || {
        let answer = write("100ms");
        // On a busy machine, the timeout may expire before the leader has read or proposed the write.
        taken += usize::from(answer.outcome() == "unknown");
        (answer.status == 503).then_some(answer)
    });
    assert_eq!(refused.code(), "overloaded", "{refused}");
    assert!((1..=most).contains(&taken), "{taken} of at most {most} writes were accepted");
    followers().for_each(|(_, node)| node.slow_syncs_down(0));
    eventually("writes are accepted again", SOON, || (write("5s").status == 200).then_some(()));
    stop(nodes);
}

#[test]
fn a_follower_may_decode_a_snapshot_for_longer_than_any_answer_may_take() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::take());
    // A response may take four times the upper election timeout, 2.4 s. On a busy machine, such
    // short timers would lead to elections. So only the first node votes, and the others follow it.
    let mut nodes = three_with(dir.path(), &ports, [400, 600], |config| {
        (config.log.snapshot_entries, config.log.keep_entries) = (20, 0);
        let Bootstrap::Static { members, .. } = &mut config.node.founding else { unreachable!() };
        members.truncate(1);
        let voter = members[0].clone();
        if config.node.name != voter.name {
            config.node.founding = Bootstrap::Join(vec![voter.url]);
            config.node.join_as = JoinAs::Learner;
        }
    });
    let (leader, away) = (0, 1);
    let (served, follower) = (nodes[leader].port, nodes[away].port);
    let write = |key: u64| {
        let one = put(format!("/v1/kv/{key}?timeout=20s"), "v").within(SOON);
        http::ask(served, &one).unwrap().expect(200);
    };
    let has = |key: u64| {
        let read = get(format!("/v1/kv/{key}?consistency=stale"));
        (http::ask(follower, &read).ok()?.status == 200).then_some(())
    };
    eventually("the first node leads", SOON, || nodes[leader].is_leader().then_some(()));
    write(0);
    eventually("the other one follows", SOON, || has(0));
    nodes[away].end();
    let last = nodes[leader].heartbeat().unwrap()["commit_index"].as_f64().unwrap();
    // Write until the log begins after the next entry that the stopped node needs.
    let mut written = 0;
    eventually("a snapshot covers what it lacks", SOON, || {
        written += 1;
        write(written);
        (nodes[leader].sum("raft_first_log_index") > last + 1.0).then_some(())
    });
    nodes[away].pace.decoding.store(HANGS, Ordering::SeqCst);
    nodes[away].start();
    let name = nodes[away].config.node.name.to_string();
    let (mut leader_tells, mut it_tells) = (false, false);
    eventually("both report the decoding", SOON, || {
        let ask = |target| http::ask(served, &get(target)).unwrap().json();
        let view = ask("/v1/cluster");
        let mut members = view["members"].as_array()?.iter();
        let snapshot = &members.find(|member| member["name"] == name)?["snapshot"];
        leader_tells |= !snapshot.is_null() && snapshot["received_bytes"] == snapshot["size_bytes"];
        let found = ask("/v1/cluster/doctor");
        it_tells |= found["findings"].as_array()?.iter().any(|one| {
            let what = one["what"].as_str().unwrap();
            one["node"] == name && one["code"] == "snapshot" && what.contains("decoded")
        });
        (leader_tells && it_tells).then_some(())
    });
    // The node reads twice: the content, and the end of the file.
    nodes[away].pace.decoding.store(3_000, Ordering::SeqCst);
    eventually("the snapshot is installed", SOON, || has(written));
    stop(nodes);
}
