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
use bitacora::node::environment::{Supervisor, SystemEnvironment};
use bitacora_config::{Bootstrap, Config, JoinAs, NodeConfig, Peer};
use bitacora_os::Os;
use bitacora_os::disk::{DirEntry, Disk, DiskFile, FileMetadata, OpenMode, Space, SystemDisk};
use bitacora_telemetry::{Metrics, Telemetry, Traces};
use tokio::sync::oneshot;

use crate::support;
use support::http::{self, get, put};
use support::load::WriteLoad;
use support::ports::Ports;
use support::{WAIT_TIMEOUT, eventually};

/// The limit of each node.
const IN_FLIGHT_MAX_BYTES: u64 = 8 << 20;
/// A disk with this delay completes nothing until it gets another delay.
const HANGS: u64 = u64::MAX;
/// Timers that are long enough to avoid elections on a busy machine.
const SLOW_ELECTIONS_MS: [u64; 2] = [3000, 6000];

/// The extra time for disk operations, in milliseconds.
#[derive(Clone, Default)]
struct DiskDelays {
    sync: Arc<AtomicU64>,
    /// The delay of each read from a checkpoint.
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
struct SlowDisk(DiskDelays);

struct SlowFile {
    file: Arc<dyn DiskFile>,
    delays: DiskDelays,
    is_checkpoint: bool,
}

impl Disk for SlowDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        SystemDisk.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        SystemDisk.list(dir)
    }

    fn read_dir(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        SystemDisk.read_dir(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        SystemDisk.remove_dir(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let name = path.file_name().unwrap().to_str().unwrap();
        let file = SystemDisk.open(path, mode)?;
        let is_checkpoint = name.ends_with(".checkpoint");
        Ok(Arc::new(SlowFile {
            file,
            delays: self.0.clone(),
            is_checkpoint,
        }))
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

    fn metadata(&self, path: &Path) -> io::Result<FileMetadata> {
        SystemDisk.metadata(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        SystemDisk.lock(path)
    }
}

impl DiskFile for SlowFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if self.is_checkpoint {
            wait(&self.delays.decoding);
        }
        self.file.read_at(buffer, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        wait(&self.delays.sync);
        self.file.sync_data()
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file.truncate(length)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}

struct InProcessNode {
    config: Config,
    port: u16,
    delays: DiskDelays,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl InProcessNode {
    fn new(config: Config, delays: DiskDelays) -> Self {
        let port = config.node.listen.port();
        let mut node = Self {
            config,
            port,
            delays,
            stop: None,
            thread: None,
        };
        node.start();
        node
    }

    fn start(&mut self) {
        let config = self.config.clone();
        let delays = self.delays.clone();
        let os = Os {
            disk: Arc::new(SlowDisk(delays)),
            ..Os::system()
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            let telemetry = Telemetry {
                metrics: Arc::new(Metrics::new()),
                traces: Traces::disabled(),
            };
            let stopped = async { drop(stopped.await) };
            let system = Arc::new(SystemEnvironment::new(Supervisor::None));
            runtime
                .unwrap()
                .block_on(node::run(config, os, system, telemetry, stopped))
                .unwrap();
        };
        self.stop = Some(stop);
        self.thread = Some(std::thread::spawn(run));
    }

    fn shut_down(&mut self) {
        self.stop.take().unwrap().send(()).unwrap();
        self.thread.take().unwrap().join().unwrap();
    }

    fn set_sync_delay(&self, delay_ms: u64) {
        self.delays.sync.store(delay_ms, Ordering::SeqCst);
    }

    fn heartbeat(&self) -> Option<serde_json::Value> {
        let response =
            http::send_request(self.port, &get("/heartbeat").timeout(WAIT_TIMEOUT)).ok()?;
        (response.status == 200).then(|| response.json())
    }

    fn is_leader(&self) -> bool {
        self.heartbeat()
            .is_some_and(|beat| beat["role"] == "leader")
    }

    /// Returns a counter or gauge, summed over its labels.
    fn metric(&self, name: &str) -> f64 {
        let text = http::send_request(self.port, &get("/metrics"))
            .unwrap()
            .text();
        let name = format!("bitacora_{name}");
        let is_match = |line: &&str| {
            line.strip_prefix(&name)
                .is_some_and(|rest| rest.starts_with(['{', ' ']))
        };
        let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
        text.lines().filter(is_match).map(value).sum()
    }

    fn elections(&self) -> f64 {
        self.metric("raft_elections_total")
    }
}

fn start_three(dir: &Path, ports: &Ports, timers: [u64; 2]) -> Vec<InProcessNode> {
    start_three_with(dir, ports, timers, |_| {})
}

fn start_three_with(
    dir: &Path,
    ports: &Ports,
    [min, max]: [u64; 2],
    change: impl Fn(&mut Config),
) -> Vec<InProcessNode> {
    let start = |mut config: Config| {
        config.timing.election_timeout_min = Duration::from_millis(min);
        config.timing.election_timeout_max = Duration::from_millis(max);
        config.limits.backlog_max_bytes = IN_FLIGHT_MAX_BYTES;
        change(&mut config);
        InProcessNode::new(config, DiskDelays::default())
    };
    let configs = member_configs(dir, ports, 3);
    configs.into_iter().map(start).collect()
}

/// The configurations of the members of a new cluster.
fn member_configs(dir: &Path, ports: &Ports, count: usize) -> Vec<Config> {
    let url = |n: usize| format!("http://127.0.0.1:{}", ports.at(n)).parse().unwrap();
    let name = |n: usize| format!("node{}", n + 1);
    let peers = (0..count).map(|n| Peer {
        name: name(n).parse().unwrap(),
        url: url(n),
    });
    let peers: Vec<Peer> = peers.collect();
    let config = |n: usize| {
        Config::new(NodeConfig {
            name: peers[n].name.clone(),
            listen: format!("127.0.0.1:{}", ports.at(n)).parse().unwrap(),
            advertise: peers[n].url.clone(),
            is_advertised: true,
            advertise_client: None,
            data_dir: dir.join(name(n)),
            bootstrap: Bootstrap::Static {
                members: peers.clone(),
                join_urls: Vec::new(),
            },
            join_as: JoinAs::Voter,
        })
    };
    (0..count).map(config).collect()
}

fn stop(mut nodes: Vec<InProcessNode>) {
    for node in &mut nodes {
        node.set_sync_delay(0);
        node.stop.take().unwrap().send(()).unwrap();
    }
    for node in nodes {
        node.thread.unwrap().join().unwrap();
    }
}

/// Waits until each follower has received several more heartbeats.
fn wait_for_heartbeats(followers: &[&InProcessNode]) {
    for follower in followers {
        let received = || follower.metric("leader_heartbeats_received_total");
        let goal = received() + 40.0;
        eventually("heartbeats arrive", WAIT_TIMEOUT, || {
            (received() >= goal).then_some(())
        });
    }
}

#[test]
fn a_new_leader_is_not_ready_before_it_has_applied_its_first_entry() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let config = member_configs(dir.path(), &ports, 1).remove(0);
    // The node leads while it syncs that entry.
    let delays = DiskDelays::default();
    delays.sync.store(200, Ordering::SeqCst);
    let node = InProcessNode::new(config, delays);

    eventually("the node is ready", WAIT_TIMEOUT, || {
        let response = http::send_request(node.port, &get("/readyz")).ok()?;
        (response.status == 200).then_some(())
    });
    let read = http::send_request(node.port, &get("/v1/kv/k?consistency=stale"));
    read.unwrap().expect_status(404);
    stop(vec![node]);
}

#[test]
#[ignore = "slow"]
fn a_hung_disk_blocks_neither_heartbeats_nor_reads() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let nodes = start_three(dir.path(), &ports, SLOW_ELECTIONS_MS);
    let leader = eventually("a node leads", WAIT_TIMEOUT, || {
        nodes.iter().position(InProcessNode::is_leader)
    });
    let leader_node = &nodes[leader];
    http::send_request(leader_node.port, &put("/v1/kv/k", "1"))
        .unwrap()
        .expect_status(200);
    let elections = || nodes.iter().map(InProcessNode::elections).sum::<f64>();
    let before = elections();
    nodes.iter().for_each(|node| node.set_sync_delay(HANGS));
    let addresses: Vec<u16> = nodes.iter().map(|node| node.port).collect();
    let load = WriteLoad::start("busy", &addresses, 8);
    eventually("the disks are busy", WAIT_TIMEOUT, || {
        (leader_node.metric("proposals_pending") > 4.0).then_some(())
    });
    // Each read needs responses from a majority, and all disks hang.
    for _ in 0..50 {
        let read = get("/v1/kv/k?timeout=20s").timeout(WAIT_TIMEOUT);
        assert_eq!(
            http::send_request(leader_node.port, &read)
                .unwrap()
                .expect_status(200)
                .text(),
            "1"
        );
    }
    let followers: Vec<_> = nodes
        .iter()
        .filter(|node| node.port != leader_node.port)
        .collect();
    wait_for_heartbeats(&followers);
    assert!(
        leader_node.is_leader() && elections() == before,
        "an election started"
    );
    nodes.iter().for_each(|node| node.set_sync_delay(0));
    load.finish();
    stop(nodes);
}

#[test]
#[ignore = "slow"]
fn leadership_leaves_a_slow_disk_once_and_a_follower_whose_disk_hangs_costs_no_election() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let nodes = start_three(dir.path(), &ports, SLOW_ELECTIONS_MS);
    let slow = eventually("a node leads", WAIT_TIMEOUT, || {
        nodes.iter().position(InProcessNode::is_leader)
    });
    let addresses: Vec<u16> = nodes.iter().map(|node| node.port).collect();
    // On a busy machine, a write may need more than the usual 2 s.
    let load = WriteLoad::with_timeout("10s", "slow", &addresses, 8);
    eventually("writes continue", WAIT_TIMEOUT, || {
        (load.acked() > 100).then_some(())
    });
    let term = nodes[slow].heartbeat().unwrap()["term"].as_u64().unwrap();
    let started = Instant::now();
    // The followers must be clearly faster. On a busy machine, they are slow too.
    let ack_metric = |what| nodes[slow].metric(&format!("replication_ack_duration_seconds_{what}"));
    let ack_ms = 1000.0 * ack_metric("sum") / ack_metric("count");
    nodes[slow].set_sync_delay(1050 + 8 * ack_ms as u64);
    let next = eventually("another node leads", WAIT_TIMEOUT, || {
        (0..nodes.len()).find(|at| *at != slow && nodes[*at].metric("raft_is_leader") > 0.0)
    });
    eprintln!(
        "leadership left the slow disk after {:.1?}",
        started.elapsed()
    );
    let after = nodes[next].heartbeat().unwrap()["term"].as_u64().unwrap();
    assert_eq!(after, term + 1, "a transfer takes exactly one term");
    // A node responds to its new leader only when its vote is on its disk.
    nodes[slow].set_sync_delay(0);
    eventually("the old leader follows", WAIT_TIMEOUT, || {
        let leader = nodes[slow].heartbeat()?["leader"].clone();
        (leader == nodes[next].config.node.name.as_str()).then_some(())
    });
    // From here on no node starts an election.
    let elections = || nodes.iter().map(InProcessNode::elections).sum::<f64>();
    let before = elections();
    let acked = load.acked();
    nodes[slow].set_sync_delay(HANGS);
    wait_for_heartbeats(&[&nodes[slow]]);
    eventually("writes do not wait for that disk", WAIT_TIMEOUT, || {
        (load.acked() > acked + 100).then_some(())
    });
    assert!(
        nodes[next].is_leader() && elections() == before,
        "an election started"
    );
    assert_eq!(load.refusal_reasons(), std::collections::BTreeMap::new());
    load.finish();
    stop(nodes);
}

#[test]
fn a_leader_with_a_hung_disk_enforces_the_in_flight_byte_limit() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let nodes = start_three_with(dir.path(), &ports, SLOW_ELECTIONS_MS, |config| {
        // The leader must not transfer leadership because of its disk.
        config.timing.slow_disk_threshold = Duration::ZERO;
    });
    let leader = eventually("a node leads", WAIT_TIMEOUT, || {
        nodes.iter().position(InProcessNode::is_leader)
    });
    let leader_node = &nodes[leader];
    http::send_request(leader_node.port, &put("/v1/kv/k", "small"))
        .unwrap()
        .expect_status(200);
    leader_node.set_sync_delay(HANGS);
    // The followers are a majority: each write is acknowledged. The leader holds all writes in
    // memory.
    let value = vec![b'v'; 512 << 10];
    let most = (IN_FLIGHT_MAX_BYTES as usize).div_ceil(value.len());
    let write = || {
        http::send_request(
            leader_node.port,
            &put("/v1/kv/k", value.clone()).timeout(WAIT_TIMEOUT),
        )
        .unwrap()
    };
    let accepted = (0..=most).take_while(|_| write().status == 200).count();
    assert!(
        (1..=most).contains(&accepted),
        "{accepted} of at most {most} writes were accepted"
    );
    let refused = write();
    assert_eq!(
        (refused.status, refused.code().as_str()),
        (503, "overloaded"),
        "{refused}"
    );
    leader_node.set_sync_delay(0);
    eventually("writes are accepted again", WAIT_TIMEOUT, || {
        (write().status == 200).then_some(())
    });
    stop(nodes);
}

#[test]
fn a_follower_whose_own_disk_is_behind_still_forwards_writes() {
    const LIMIT: usize = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let nodes = start_three_with(dir.path(), &ports, SLOW_ELECTIONS_MS, |config| {
        config.limits.backlog_max_bytes = LIMIT as u64;
    });
    let leader = eventually("a node leads", WAIT_TIMEOUT, || {
        nodes.iter().position(InProcessNode::is_leader)
    });
    let leader_node = &nodes[leader];
    let follower_node = &nodes[(leader + 1) % 3];
    let write = |node: &InProcessNode, query: &str, bytes: usize| {
        let request = put(format!("/v1/kv/k?timeout=30s{query}"), vec![b'v'; bytes]);
        http::send_request(node.port, &request.timeout(WAIT_TIMEOUT)).unwrap()
    };
    write(leader_node, "&acks=all", 1).expect_status(200);
    follower_node.set_sync_delay(HANGS);
    write(leader_node, "", LIMIT).expect_status(200);
    eventually("the leader's own disk has it", WAIT_TIMEOUT, || {
        (write(leader_node, "", 1).status == 200).then_some(())
    });
    let response = write(follower_node, "", 1);
    follower_node.set_sync_delay(0);
    response.expect_status(200);
    stop(nodes);
}

#[test]
fn a_leader_enforces_the_in_flight_byte_limit_when_follower_disks_hang() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let nodes = start_three(dir.path(), &ports, SLOW_ELECTIONS_MS);
    let leader = eventually("a node leads", WAIT_TIMEOUT, || {
        nodes.iter().position(InProcessNode::is_leader)
    });
    let followers = || nodes.iter().enumerate().filter(|(at, _)| *at != leader);
    let port = nodes[leader].port;
    http::send_request(port, &put("/v1/kv/k", "small"))
        .unwrap()
        .expect_status(200);
    followers().for_each(|(_, node)| node.set_sync_delay(HANGS));
    // The followers respond to heartbeats, so the leader stays. Each write has an unknown outcome.
    let value = vec![b'v'; 512 << 10];
    let most = (IN_FLIGHT_MAX_BYTES as usize).div_ceil(value.len());
    let write = |timeout: &str| {
        let request = put(format!("/v1/kv/k?timeout={timeout}"), value.clone());
        http::send_request(port, &request.timeout(WAIT_TIMEOUT)).unwrap()
    };
    let mut accepted = 0;
    let refused = eventually("writes are refused", WAIT_TIMEOUT, || {
        let response = write("100ms");
        // On a busy machine, the timeout may expire before the leader has read or proposed the
        // write.
        accepted += usize::from(response.outcome() == "unknown");
        (response.status == 503).then_some(response)
    });
    assert_eq!(refused.code(), "overloaded", "{refused}");
    assert!(
        (1..=most).contains(&accepted),
        "{accepted} of at most {most} writes were accepted"
    );
    followers().for_each(|(_, node)| node.set_sync_delay(0));
    eventually("writes are accepted again", WAIT_TIMEOUT, || {
        (write("5s").status == 200).then_some(())
    });
    stop(nodes);
}

#[test]
#[ignore = "slow"]
fn decoding_a_snapshot_may_take_longer_than_the_rpc_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    // A response may take four times the upper election timeout, 2.4 s. On a busy machine, such
    // short timers would lead to elections. So only the first node votes, and the others follow it.
    let mut nodes = start_three_with(dir.path(), &ports, [400, 600], |config| {
        config.log.snapshot_entries = 20;
        config.log.keep_bytes = 0;
        let Bootstrap::Static { members, .. } = &mut config.node.bootstrap else {
            unreachable!()
        };
        members.truncate(1);
        let voter = members[0].clone();
        if config.node.name != voter.name {
            config.node.bootstrap = Bootstrap::Join(vec![voter.url]);
            config.node.join_as = JoinAs::Learner;
        }
    });
    let leader = 0;
    let lagging = 1;
    let served = nodes[leader].port;
    let follower = nodes[lagging].port;
    let write = |key: u64| {
        let one = put(format!("/v1/kv/{key}?timeout=20s"), "v").timeout(WAIT_TIMEOUT);
        http::send_request(served, &one).unwrap().expect_status(200);
    };
    let has = |key: u64| {
        let read = get(format!("/v1/kv/{key}?consistency=stale"));
        (http::send_request(follower, &read).ok()?.status == 200).then_some(())
    };
    eventually("the first node leads", WAIT_TIMEOUT, || {
        nodes[leader].is_leader().then_some(())
    });
    write(0);
    eventually("the other one follows", WAIT_TIMEOUT, || has(0));
    nodes[lagging].shut_down();
    let last = nodes[leader].heartbeat().unwrap()["commit_index"]
        .as_f64()
        .unwrap();
    // Write until the log begins after the next entry that the stopped node needs.
    let mut written = 0;
    eventually("a snapshot covers what it lacks", WAIT_TIMEOUT, || {
        written += 1;
        write(written);
        (nodes[leader].metric("raft_first_log_index") > last + 1.0).then_some(())
    });
    nodes[lagging]
        .delays
        .decoding
        .store(HANGS, Ordering::SeqCst);
    nodes[lagging].start();
    let name = nodes[lagging].config.node.name.to_string();
    let mut leader_reports = false;
    let mut follower_reports = false;
    eventually("both report the decoding", WAIT_TIMEOUT, || {
        let get_json = |target| http::send_request(served, &get(target)).unwrap().json();
        let view = get_json("/v1/cluster");
        let mut members = view["members"].as_array()?.iter();
        let snapshot = &members.find(|member| member["name"] == name)?["snapshot"];
        leader_reports |=
            !snapshot.is_null() && snapshot["received_bytes"] == snapshot["size_bytes"];
        let found = get_json("/v1/cluster/doctor");
        follower_reports |= found["findings"].as_array()?.iter().any(|one| {
            let what = one["message"].as_str().unwrap();
            one["node"] == name && one["code"] == "snapshot" && what.contains("decoded")
        });
        (leader_reports && follower_reports).then_some(())
    });
    // The node reads twice: the content, and the end of the file.
    nodes[lagging]
        .delays
        .decoding
        .store(3_000, Ordering::SeqCst);
    eventually("the snapshot is installed", WAIT_TIMEOUT, || has(written));
    stop(nodes);
}
