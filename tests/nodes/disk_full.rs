//! Tests full and failing disks: file systems on loop devices, and errors that strace injects into
//! the system calls of running nodes. Needs root, `mkfs.ext4`, `mount` and `strace`:
//!
//! `just disk-full`

use crate::support;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use support::cluster::{CALM, Cluster, Node};
use support::disk::{self, DISK_FAILED, LoopDisk, MIB, RESERVE, Strace};
use support::http::{self, Connection, delete, get, put};
use support::{SOON, eventually, throughout};
use tempfile::TempDir;

/// Time for a full disk, a full queue or a dead process on a busy machine.
const LONG: Duration = Duration::from_mins(1);
const CLIENTS: usize = 6;

/// Three nodes, each with its own disk. The fields are dropped in this order.
struct Rig {
    cluster: Cluster,
    disks: Vec<LoopDisk>,
    _dir: TempDir,
}

impl Rig {
    fn start(flags: &[&str]) -> Self {
        let dir = disk::folder();
        let common = disk::flags();
        let flags: Vec<&str> =
            common.iter().map(String::as_str).chain(flags.iter().copied()).collect();
        let mut cluster = Cluster::planned(3, &flags);
        let mut disks = Vec::new();
        for node in &mut cluster.nodes {
            let disk = LoopDisk::create(dir.path(), &node.name);
            node.set_data_dir(&disk.data_dir());
            disks.push(disk);
        }
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_until_ready();
        Self { cluster, disks, _dir: dir }
    }

    fn ports(&self) -> Vec<u16> {
        self.cluster.nodes.iter().map(|node| node.port).collect()
    }

    fn wait_for_event(&self, node: usize, event: &str) {
        let node = &self.cluster.nodes[node];
        let mark = format!("\"event\":\"{event}\"");
        eventually(&format!("{} logs {event}", node.name), LONG, || {
            node.log_text().contains(&mark).then_some(())
        });
    }

    /// Checks that every acknowledged write is present, and no refused write.
    fn judge(&self, told: &BTreeMap<String, Told>) {
        self.cluster.wait_until_ready();
        self.cluster.wait_all_caught_up();
        for node in &self.cluster.nodes {
            let lines = node.whole_kv();
            let keys: BTreeMap<&str, &str> = lines
                .iter()
                .map(|line| (line["key"].as_str().unwrap(), line["value"].as_str().unwrap()))
                .collect();
            for (key, told) in told {
                let there = keys.get(key.as_str());
                match told {
                    Told::Acked => {
                        let right = there.is_some_and(|value| value.starts_with(key.as_str()));
                        assert!(right, "{}: {key} was acknowledged and is lost", node.name);
                    }
                    Told::NotApplied => {
                        assert_eq!(there, None, "{}: {key} was reported as not applied", node.name);
                    }
                    Told::Unknown => {}
                }
            }
        }
    }
}

/// The response that a client got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Told {
    Acked,
    NotApplied,
    Unknown,
}

/// Clients that write to each node in turn. Each client has its own keys and writes each key once.
struct Load {
    stop: Arc<AtomicBool>,
    counts: Arc<Counts>,
    clients: Vec<JoinHandle<Vec<(String, Told)>>>,
}

#[derive(Default)]
struct Counts {
    acked: AtomicUsize,
    full: AtomicUsize,
}

impl Load {
    fn start(ports: &[u16], bytes: usize) -> Self {
        let (stop, counts) = (Arc::new(AtomicBool::new(false)), Arc::new(Counts::default()));
        let client = |number: usize| {
            let (stop, counts, ports) = (stop.clone(), counts.clone(), ports.to_vec());
            let thread = std::thread::Builder::new().name(format!("load-{number}"));
            let client = thread.spawn(move || {
                let mut told = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let key = format!("load/{number}/{}", told.len());
                    let port = ports[(number + told.len()) % ports.len()];
                    let answer = write(port, &key, bytes, &counts);
                    told.push((key, answer));
                }
                told
            });
            client.unwrap()
        };
        let clients = (0..CLIENTS).map(client).collect();
        Self { stop, counts, clients }
    }

    fn acked(&self) -> usize {
        self.counts.acked.load(Ordering::Relaxed)
    }

    fn full(&self) -> usize {
        self.counts.full.load(Ordering::Relaxed)
    }

    /// Waits until `more` further writes are acknowledged.
    fn goes_on(&self, more: usize) {
        let wanted = self.acked() + more;
        eventually("writes continue", LONG, || (self.acked() >= wanted).then_some(()));
    }

    fn finish(self) -> BTreeMap<String, Told> {
        self.stop.store(true, Ordering::Relaxed);
        self.clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    }
}

#[expect(clippy::disallowed_methods, reason = "a refused client backs off")]
fn write(port: u16, key: &str, bytes: usize, counts: &Counts) -> Told {
    let pause = || std::thread::sleep(Duration::from_millis(10));
    let Ok(mut connection) = Connection::open(port) else {
        pause();
        return Told::NotApplied;
    };
    let value = format!("{key} {}", "v".repeat(bytes));
    let Ok(answer) = connection.exchange(&put(format!("/v1/kv/{key}?timeout=2s"), value)) else {
        return Told::Unknown;
    };
    match (answer.status, answer.outcome().as_str()) {
        (200 | 201, "") => {
            counts.acked.fetch_add(1, Ordering::Relaxed);
            Told::Acked
        }
        (507, "not_applied") => {
            counts.full.fetch_add(1, Ordering::Relaxed);
            assert_eq!(answer.code(), "disk_full", "{answer}");
            assert!(answer.member("short")[0]["missing_bytes"].as_u64() > Some(0), "{answer}");
            pause();
            Told::NotApplied
        }
        (503, "not_applied") => {
            pause();
            Told::NotApplied
        }
        (504, "unknown") => Told::Unknown,
        _ => panic!("not in the contract: {answer}"),
    }
}

fn is_short(node: &Node) -> bool {
    node.heartbeat().is_some_and(|beat| beat["disk"]["short"] == true)
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4"]
fn a_leader_short_of_space_leads_no_more_and_a_short_cluster_refuses_writes_until_there_is_room() {
    let rig = Rig::start(&[]);
    let pids: Vec<u32> = rig.cluster.nodes.iter().map(Node::pid).collect();
    let load = Load::start(&rig.ports(), 200);
    load.goes_on(200);
    // One disk is low on space: another node becomes leader, and writes are refused only briefly.
    let old = rig.cluster.leader();
    rig.disks[old].fill(RESERVE - 4 * MIB);
    rig.wait_for_event(old, "disk_short");
    let new = eventually("another leads", LONG, || rig.cluster.find_leader().filter(|n| *n != old));
    assert!(is_short(&rig.cluster.nodes[old]) && !is_short(&rig.cluster.nodes[new]));
    load.goes_on(200);
    assert!(rig.cluster.nodes[old].metric("bitacora_disk_short", "") > 0.5);

    // All disks are low on space: writes are refused, reads and deletes still work.
    rig.disks.iter().for_each(|disk| disk.fill(RESERVE - 4 * MIB));
    let refused = load.full();
    eventually("writes are refused with 507", LONG, || (load.full() > refused + 50).then_some(()));
    let leader = &rig.cluster.nodes[rig.cluster.leader()];
    assert_eq!(leader.ask(&get("/v1/kv?limit=1")).status, 200);
    let full = leader.ask(&put("/v1/kv/more", "x")).expect(507);
    assert_eq!((full.outcome().as_str(), full.number("retry-after")), ("not_applied", Some(5)));
    leader.ask(&delete("/v1/kv/nothing-of-that-name")).expect(200);
    // Almost no space is left: deletes are refused too, and all nodes keep running.
    rig.disks.iter().for_each(|disk| disk.fill(2 * MIB));
    for node in 0..3 {
        rig.wait_for_event(node, "disk_full");
    }
    let leader = &rig.cluster.nodes[rig.cluster.leader()];
    leader.ask(&delete("/v1/kv/nothing-of-that-name")).expect(507);
    throughout("all nodes live", Duration::from_secs(2), || {
        rig.cluster.nodes.iter().all(Node::is_live)
    });

    // With free space again, writes continue. No process was restarted.
    rig.disks.iter().for_each(LoopDisk::make_room);
    load.goes_on(200);
    for (node, pid) in rig.cluster.nodes.iter().zip(pids) {
        eventually("the node has free space", SOON, || (!is_short(node)).then_some(()));
        assert_eq!(node.beat()["pid"], pid, "{} was restarted", node.name);
    }
    rig.judge(&load.finish());
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4"]
fn a_follower_on_a_full_disk_takes_no_writes_but_votes_and_catches_up_when_there_is_room() {
    let mut rig = Rig::start(&["--snapshot-log-bytes", "4194304"]);
    let follower = rig.cluster.followers()[0];
    let load = Load::start(&rig.ports(), 16 << 10);
    load.goes_on(20);
    rig.disks[follower].fill(0);
    rig.wait_for_event(follower, "entries_refused");
    // The majority continues without this follower, which still responds.
    load.goes_on(100);
    assert!(rig.cluster.nodes[follower].is_live());
    assert!(is_short(&rig.cluster.nodes[follower]));
    // The follower stops when asked, and starts again on the full disk.
    assert_eq!(rig.cluster.nodes[follower].stop(), 0);
    rig.cluster.nodes[follower].start();
    eventually("the node responds", SOON, || rig.cluster.nodes[follower].is_live().then_some(()));
    load.goes_on(50);
    // The follower can still save a vote. The third node needs this vote when the leader dies.
    let leader = rig.cluster.leader();
    let third = (0..3).find(|node| ![leader, follower].contains(node)).unwrap();
    rig.cluster.nodes[leader].kill();
    eventually("the third leads", LONG, || rig.cluster.find_leader().filter(|it| *it == third));
    // A write needs space on the follower's disk. Without space the write is refused, and its
    // outcome is known.
    let port = rig.cluster.nodes[third].port;
    eventually("a write is refused for the follower's disk", LONG, || {
        let answer = http::ask(port, &put("/v1/kv/doubt", "x")).ok()?;
        (answer.status == 507).then(|| {
            assert_eq!(answer.outcome(), "not_applied", "{answer}");
            let name = rig.cluster.nodes[follower].name.as_str();
            assert_eq!(answer.member("short")[0]["node"], name, "{answer}");
        })
    });
    rig.cluster.nodes[leader].start();
    load.goes_on(50);
    let told = load.finish();
    rig.disks[follower].make_room();
    rig.judge(&told);
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4"]
fn a_leader_whose_followers_are_both_short_refuses_writes_and_takes_them_when_one_has_room() {
    let rig = Rig::start(&CALM);
    let load = Load::start(&rig.ports(), 200);
    load.goes_on(100);
    let (leader, followers) = (rig.cluster.leader(), rig.cluster.followers());
    for follower in &followers {
        rig.disks[*follower].fill(RESERVE - 4 * MIB);
        rig.wait_for_event(*follower, "disk_short");
    }
    rig.wait_for_event(leader, "majority_short");
    let node = &rig.cluster.nodes[leader];
    let refused = node.ask(&put("/v1/kv/more", "x")).expect(507);
    assert_eq!(refused.outcome(), "not_applied");
    assert_eq!(refused.member("short").as_array().unwrap().len(), 2, "{refused}");
    assert!(!is_short(node), "it is not its own disk");
    rig.disks[followers[1]].make_room();
    rig.wait_for_event(leader, "majority_has_room");
    load.goes_on(100);
    assert_eq!(rig.cluster.leader(), leader, "the leader is unchanged");
    rig.disks[followers[0]].make_room();
    rig.judge(&load.finish());
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4"]
fn a_short_disk_gives_up_the_log_before_its_snapshot_and_takes_writes_again_by_itself() {
    // Nodes keep entries for slow followers until space is low. Then the nodes free space without
    // an operator.
    let rig = Rig::start(&["--log-keep-entries", "1000000", "--snapshot-log-bytes", "1073741824"]);
    let load = Load::start(&rig.ports(), 200);
    // Write one key again and again: the log grows, the state does not.
    let (stop, port) = (AtomicBool::new(false), rig.cluster.nodes[0].port);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let value = "x".repeat(256 << 10);
            while !stop.load(Ordering::Relaxed) {
                // Ignore the response: only the used disk space matters.
                let _ = http::ask(port, &put("/v1/kv/again", value.clone()));
            }
        });
        for event in ["disk_short", "disk_has_room"] {
            (0..3).for_each(|node| rig.wait_for_event(node, event));
        }
        stop.store(true, Ordering::Relaxed);
    });
    // The gauge is updated only from time to time.
    for node in &rig.cluster.nodes {
        eventually(&format!("{} has trimmed its log", node.name), SOON, || {
            (node.metric("bitacora_raft_first_log_index", "") > 0.0).then_some(())
        });
    }
    load.goes_on(100);
    rig.judge(&load.finish());
}

#[test]
#[ignore = "needs root, loop devices, mkfs.ext4 and strace"]
fn a_node_whose_disk_fails_says_which_and_why_ends_with_75_and_nothing_acknowledged_is_lost() {
    let mut rig = Rig::start(&[]);
    let load = Load::start(&rig.ports(), 200);
    load.goes_on(100);
    let faults = [
        ("fdatasync:error=EIO:when=3", "cannot sync", "Input/output error"),
        ("pwrite64:error=EIO:when=2", "cannot write", "Input/output error"),
        ("pwrite64:error=ENOSPC:when=2", "cannot write", "No space left on device"),
    ];
    for (round, (fault, doing, why)) in faults.into_iter().enumerate() {
        // The second fault is for a follower, the others are for the leader.
        let place = if round == 1 { rig.cluster.followers()[0] } else { rig.cluster.leader() };
        let node = &mut rig.cluster.nodes[place];
        let said = node.log_text().len();
        let _strace = Strace::inject(node, fault);
        assert_eq!(node.wait_for_end(LONG), DISK_FAILED, "{fault}");
        let text = node.log_text().split_off(said);
        let line = text.lines().find(|line| line.contains("\"event\":\"node_failed\""));
        let line = line.unwrap_or_else(|| panic!("no failure event in {text}"));
        for word in [doing, why, ".wal", "start this node again"] {
            assert!(line.contains(word), "no {word:?} in {line}");
        }
        load.goes_on(100);
        rig.cluster.nodes[place].start();
        rig.cluster.wait_until_ready();
        load.goes_on(100);
    }
    rig.judge(&load.finish());
}
