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

use rand::distr::{Alphanumeric, SampleString};
use support::cluster::{Cluster, Node, SLOW_ELECTIONS};
use support::disk::{self, EXIT_DISK_FAILED, LoopDisk, MIB, RESERVE_BYTES, Strace};
use support::http::{self, Connection, delete, get, post, put};
use support::{WAIT_TIMEOUT, consistently, eventually};
use tempfile::TempDir;

/// Time for a full disk, a full queue or a dead process on a busy machine.
const LONG_TIMEOUT: Duration = Duration::from_mins(1);
const CLIENTS: usize = 6;

/// Nodes, each with its own disk. The fields are dropped in this order.
struct Fixture {
    cluster: Cluster,
    disks: Vec<LoopDisk>,
    _dir: TempDir,
}

impl Fixture {
    fn start(flags: &[&str]) -> Self {
        Self::with_nodes(3, flags)
    }

    fn with_nodes(count: usize, flags: &[&str]) -> Self {
        let dir = disk::image_dir();
        let common = disk::flags();
        let flags: Vec<&str> = common
            .iter()
            .map(String::as_str)
            .chain(flags.iter().copied())
            .collect();
        let mut cluster = Cluster::unstarted(count, &flags);
        let mut disks = Vec::new();
        for node in &mut cluster.nodes {
            let disk = LoopDisk::create(dir.path(), &node.name);
            node.set_data_dir(&disk.data_dir());
            disks.push(disk);
        }
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_until_ready();
        Self {
            cluster,
            disks,
            _dir: dir,
        }
    }

    fn ports(&self) -> Vec<u16> {
        self.cluster.nodes.iter().map(|node| node.port).collect()
    }

    fn wait_for_event(&self, node: usize, event: &str) {
        let node = &self.cluster.nodes[node];
        let mark = format!("\"event\":\"{event}\"");
        eventually(&format!("{} logs {event}", node.name), LONG_TIMEOUT, || {
            node.log_text().contains(&mark).then_some(())
        });
    }

    /// Checks that every acknowledged write is present, and no refused write.
    fn assert_outcomes(&self, outcomes: &BTreeMap<String, WriteOutcome>) {
        self.cluster.wait_until_ready();
        self.cluster.wait_all_caught_up();
        for node in &self.cluster.nodes {
            let lines = node.scan_keys();
            let keys: BTreeMap<&str, &str> = lines
                .iter()
                .map(|line| {
                    (
                        line["key"].as_str().unwrap(),
                        line["value"].as_str().unwrap(),
                    )
                })
                .collect();
            for (key, outcomes) in outcomes {
                let stored = keys.get(key.as_str());
                match outcomes {
                    WriteOutcome::Acked => {
                        let right = stored.is_some_and(|value| value.starts_with(key.as_str()));
                        assert!(right, "{}: {key} was acknowledged and is lost", node.name);
                    }
                    WriteOutcome::NotApplied => {
                        assert_eq!(
                            stored, None,
                            "{}: {key} was reported as not applied",
                            node.name
                        );
                    }
                    WriteOutcome::Unknown => {}
                }
            }
        }
    }
}

/// The response that a client got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteOutcome {
    Acked,
    NotApplied,
    Unknown,
}

/// Clients that write to each node in turn. Each client has its own keys and writes each key once.
struct Load {
    stop: Arc<AtomicBool>,
    counts: Arc<Counts>,
    clients: Vec<JoinHandle<Vec<(String, WriteOutcome)>>>,
}

#[derive(Default)]
struct Counts {
    acked: AtomicUsize,
    full: AtomicUsize,
}

impl Load {
    fn start(ports: &[u16], bytes: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let counts = Arc::new(Counts::default());
        let client = |number: usize| {
            let stop = stop.clone();
            let counts = counts.clone();
            let ports = ports.to_vec();
            let thread = std::thread::Builder::new().name(format!("load-{number}"));
            let client = thread.spawn(move || {
                let mut outcomes = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let key = format!("load/{number}/{}", outcomes.len());
                    let port = ports[(number + outcomes.len()) % ports.len()];
                    let response = write(port, &key, bytes, &counts);
                    outcomes.push((key, response));
                }
                outcomes
            });
            client.unwrap()
        };
        let clients = (0..CLIENTS).map(client).collect();
        Self {
            stop,
            counts,
            clients,
        }
    }

    fn acked(&self) -> usize {
        self.counts.acked.load(Ordering::Relaxed)
    }

    fn full(&self) -> usize {
        self.counts.full.load(Ordering::Relaxed)
    }

    /// Waits until `more` further writes are acknowledged.
    fn wait_for_acks(&self, more: usize) {
        let wanted = self.acked() + more;
        eventually("writes continue", LONG_TIMEOUT, || {
            (self.acked() >= wanted).then_some(())
        });
    }

    fn finish(self) -> BTreeMap<String, WriteOutcome> {
        self.stop.store(true, Ordering::Relaxed);
        self.clients
            .into_iter()
            .flat_map(|client| client.join().unwrap())
            .collect()
    }
}

#[expect(clippy::disallowed_methods, reason = "a refused client backs off")]
fn write(port: u16, key: &str, bytes: usize, counts: &Counts) -> WriteOutcome {
    let pause = || std::thread::sleep(Duration::from_millis(10));
    let Ok(mut connection) = Connection::open(port) else {
        pause();
        return WriteOutcome::NotApplied;
    };
    let value = format!("{key} {}", "v".repeat(bytes));
    let Ok(response) = connection.exchange(&put(format!("/v1/kv/{key}?timeout=2s"), value)) else {
        return WriteOutcome::Unknown;
    };
    match (response.status, response.outcome().as_str()) {
        (200 | 201, "") => {
            counts.acked.fetch_add(1, Ordering::Relaxed);
            WriteOutcome::Acked
        }
        (507, "not_applied") => {
            counts.full.fetch_add(1, Ordering::Relaxed);
            assert_eq!(response.code(), "disk_full", "{response}");
            assert!(
                response.field("low_space")[0]["missing_bytes"].as_u64() > Some(0),
                "{response}"
            );
            pause();
            WriteOutcome::NotApplied
        }
        (503, "not_applied") => {
            pause();
            WriteOutcome::NotApplied
        }
        (504, "unknown") => WriteOutcome::Unknown,
        _ => panic!("not in the contract: {response}"),
    }
}

/// Sends a request until it succeeds. Returns the index of its entry.
fn insist(node: &Node, request: &http::Request) -> u64 {
    eventually("a write", LONG_TIMEOUT, || {
        let response = node
            .try_send(request)
            .ok()
            .filter(|response| response.status == 200)?;
        response.field("index").as_u64()
    })
}

fn delete_and_discard(node: &Node, request: &http::Request) {
    let deleted = insist(node, request);
    insist(node, &delete(format!("/v1/log?until={deleted}")));
}

fn is_low_on_space(node: &Node) -> bool {
    node.try_heartbeat()
        .is_some_and(|beat| beat["disk"]["low_space"] == true)
}

#[test]
fn low_disk_space_moves_leadership_then_blocks_writes_until_space_is_freed() {
    let fixture = Fixture::start(&[]);
    let pids: Vec<u32> = fixture.cluster.nodes.iter().map(Node::pid).collect();
    let load = Load::start(&fixture.ports(), 200);
    load.wait_for_acks(200);
    // One disk is low on space: another node becomes leader, and writes are refused only briefly.
    let old = fixture.cluster.leader();
    fixture.disks[old].fill(RESERVE_BYTES - 4 * MIB);
    fixture.wait_for_event(old, "disk_short");
    let new = eventually("another leads", LONG_TIMEOUT, || {
        fixture.cluster.find_leader().filter(|n| *n != old)
    });
    assert!(
        is_low_on_space(&fixture.cluster.nodes[old])
            && !is_low_on_space(&fixture.cluster.nodes[new])
    );
    load.wait_for_acks(200);
    assert!(fixture.cluster.nodes[old].metric("bitacora_disk_short", "") > 0.5);

    // All disks are low on space: writes are refused, reads and deletes still work.
    fixture
        .disks
        .iter()
        .for_each(|disk| disk.fill(RESERVE_BYTES - 4 * MIB));
    let refused = load.full();
    eventually("writes are refused with 507", LONG_TIMEOUT, || {
        (load.full() > refused + 50).then_some(())
    });
    let leader = &fixture.cluster.nodes[fixture.cluster.leader()];
    assert_eq!(leader.send(&get("/v1/kv?limit=1")).status, 200);
    let full = leader.send(&put("/v1/kv/more", "x")).expect_status(507);
    assert_eq!(
        (full.outcome().as_str(), full.header_u64("retry-after")),
        ("not_applied", Some(5))
    );
    leader
        .send(&delete("/v1/kv/nothing-of-that-name"))
        .expect_status(200);
    // Almost no space is left: deletes are refused too, and all nodes keep running.
    fixture.disks.iter().for_each(|disk| disk.fill(2 * MIB));
    for node in 0..3 {
        fixture.wait_for_event(node, "disk_full");
    }
    let leader = &fixture.cluster.nodes[fixture.cluster.leader()];
    leader
        .send(&delete("/v1/kv/nothing-of-that-name"))
        .expect_status(507);
    consistently("all nodes live", Duration::from_secs(2), || {
        fixture.cluster.nodes.iter().all(Node::is_live)
    });

    // With free space again, writes continue. No process was restarted.
    fixture.disks.iter().for_each(LoopDisk::remove_ballast);
    load.wait_for_acks(200);
    for (node, pid) in fixture.cluster.nodes.iter().zip(pids) {
        eventually("the node has free space", WAIT_TIMEOUT, || {
            (!is_low_on_space(node)).then_some(())
        });
        assert_eq!(node.heartbeat()["pid"], pid, "{} was restarted", node.name);
    }
    fixture.assert_outcomes(&load.finish());
}

#[test]
fn a_follower_on_a_full_disk_refuses_entries_but_votes_and_later_catches_up() {
    let mut fixture = Fixture::start(&["--snapshot-log-bytes", "4194304"]);
    let follower = fixture.cluster.followers()[0];
    let load = Load::start(&fixture.ports(), 16 << 10);
    load.wait_for_acks(20);
    fixture.disks[follower].fill(0);
    fixture.wait_for_event(follower, "entries_refused");
    // The majority continues without this follower, which still responds.
    load.wait_for_acks(100);
    assert!(fixture.cluster.nodes[follower].is_live());
    assert!(is_low_on_space(&fixture.cluster.nodes[follower]));
    // The follower stops when asked, and starts again on the full disk.
    assert_eq!(fixture.cluster.nodes[follower].stop(), 0);
    fixture.cluster.nodes[follower].start();
    eventually("the node responds", WAIT_TIMEOUT, || {
        fixture.cluster.nodes[follower].is_live().then_some(())
    });
    load.wait_for_acks(50);
    // The follower can still save a vote. The third node needs this vote when the leader dies.
    let leader = fixture.cluster.leader();
    let third = (0..3)
        .find(|node| ![leader, follower].contains(node))
        .unwrap();
    fixture.cluster.nodes[leader].kill();
    eventually("the third leads", LONG_TIMEOUT, || {
        fixture
            .cluster
            .find_leader()
            .filter(|leader| *leader == third)
    });
    // A write needs space on the follower's disk. Without space the write is refused, and its
    // outcome is known.
    let port = fixture.cluster.nodes[third].port;
    eventually(
        "a write is refused for the follower's disk",
        LONG_TIMEOUT,
        || {
            let response = http::send_request(port, &put("/v1/kv/doubt", "x")).ok()?;
            (response.status == 507).then(|| {
                assert_eq!(response.outcome(), "not_applied", "{response}");
                let name = fixture.cluster.nodes[follower].name.as_str();
                assert_eq!(response.field("low_space")[0]["node"], name, "{response}");
            })
        },
    );
    fixture.cluster.nodes[leader].start();
    load.wait_for_acks(50);
    let outcomes = load.finish();
    fixture.disks[follower].remove_ballast();
    fixture.assert_outcomes(&outcomes);
}

#[test]
fn a_leader_refuses_writes_only_while_both_followers_are_low_on_space() {
    let fixture = Fixture::start(&SLOW_ELECTIONS);
    let load = Load::start(&fixture.ports(), 200);
    load.wait_for_acks(100);
    let leader = fixture.cluster.leader();
    let followers = fixture.cluster.followers();
    for follower in &followers {
        fixture.disks[*follower].fill(RESERVE_BYTES - 4 * MIB);
        fixture.wait_for_event(*follower, "disk_short");
    }
    fixture.wait_for_event(leader, "majority_short");
    let node = &fixture.cluster.nodes[leader];
    let refused = node.send(&put("/v1/kv/more", "x")).expect_status(507);
    assert_eq!(refused.outcome(), "not_applied");
    assert_eq!(
        refused.field("low_space").as_array().unwrap().len(),
        2,
        "{refused}"
    );
    assert!(!is_low_on_space(node), "it is not its own disk");
    let copy = post(
        "/v1/txn",
        r#"{"then":[{"op":"update","key":"more","lease":"0"}]}"#,
    );
    node.send(&copy).expect_status(507);
    fixture.disks[followers[1]].remove_ballast();
    fixture.wait_for_event(leader, "majority_space_recovered");
    load.wait_for_acks(100);
    assert_eq!(fixture.cluster.leader(), leader, "the leader is unchanged");
    fixture.disks[followers[0]].remove_ballast();
    fixture.assert_outcomes(&load.finish());
}

#[test]
fn a_node_low_on_space_trims_its_log_before_it_refuses_writes() {
    // Nodes keep entries for slow followers until space is low. Then the nodes free space without
    // an operator.
    let fixture = Fixture::start(&[
        "--log-keep-bytes",
        "1000000000",
        "--snapshot-log-bytes",
        "1073741824",
    ]);
    let load = Load::start(&fixture.ports(), 200);
    // Write one key again and again: the log grows, the state does not.
    let again = put("/v1/kv/again", "x".repeat(256 << 10));
    for node in &fixture.cluster.nodes {
        // Twice the size of the disk.
        let has_trimmed = (0..1024).any(|_| {
            assert_ne!(node.send(&again).status, 507);
            node.metric("bitacora_raft_first_log_index", "") > 0.0
        });
        assert!(has_trimmed, "{} has not trimmed its log", node.name);
    }
    load.wait_for_acks(100);
    fixture.assert_outcomes(&load.finish());
}

#[test]
fn a_delete_and_a_discard_lead_out_of_disks_that_values_have_filled() {
    let fixture = Fixture::start(&[]);
    let node = &fixture.cluster.nodes[0];
    let mut value = vec![0; 256 << 10];
    rand::fill(&mut value[..]);
    let write = |key| {
        node.send(&put(format!("/v1/kv/{}/{key}", key % 4), value.clone()))
            .status
    };
    let mut keys = 0..1024_u32;
    for _ in 0..2 {
        assert!(keys.any(|key| write(key) == 507));
        // No table becomes garbage as a whole.
        let most = post(
            "/v1/txn",
            r#"{"then":[{"op":"delete","start":"0","end":"3"}]}"#,
        );
        delete_and_discard(node, &most);
        for key in keys.by_ref().take(40) {
            eventually("writes resume", LONG_TIMEOUT, || {
                (write(key) == 200).then_some(())
            });
        }
    }
    assert!(node.send(&get("/v1/kv/3/3")).expect_status(200).body == value);
}

#[test]
fn disks_that_another_program_fills_lose_no_record() {
    let fixture = Fixture::start(&["--snapshot-entries=20"]);
    let cluster = &fixture.cluster;
    for price in 0..100 {
        insist(
            &cluster.nodes[0],
            &put("/v1/kv/price", format!("{price:>999}")),
        );
    }
    cluster.wait_all_caught_up();
    let before = cluster.nodes[0].read_log(0);
    for left in [RESERVE_BYTES / 4, 0] {
        fixture.disks.iter().for_each(|disk| disk.fill(left));
        (0..3).for_each(|node| fixture.wait_for_event(node, "disk_full"));
        consistently(
            "all nodes keep their records",
            Duration::from_secs(3),
            || {
                cluster
                    .running()
                    .all(|node| node.read_retained_log().starts_with(&before))
            },
        );
    }
    fixture.disks.iter().for_each(LoopDisk::remove_ballast);
    insist(
        &cluster.nodes[0],
        &post(
            format!(
                "/v1/log/{}/undo",
                before
                    .iter()
                    .rfind(|record| record["kind"] == "write")
                    .unwrap()["index"]
            ),
            "",
        ),
    );
}

/// The record of the delete does not fit, so the nodes cannot apply the discard before they act on it.
#[test]
fn a_discard_leads_out_when_applying_waits_for_space_also_after_a_restart() {
    for count in [1, 3] {
        let mut fixture = Fixture::with_nodes(count, &["--memory-max-bytes=256MiB"]);
        let node = &fixture.cluster.nodes[0];
        // Random keys take as much space in the history as in memory.
        for _ in 0..20 {
            let key = |_| (Alphanumeric.sample_string(&mut rand::rng(), 3900), "");
            insist(
                node,
                &post(
                    "/write",
                    (0..256).map(key).collect::<serde_json::Value>().to_string(),
                ),
            );
        }
        fixture.cluster.wait_all_caught_up();
        for (node, disk) in fixture.cluster.nodes.iter().zip(&fixture.disks) {
            disk.fill(node.metric("bitacora_disk_reserve_bytes", "") as u64 * 3 / 4);
        }
        let deleted = insist(
            node,
            &post("/v1/txn", r#"{"then":[{"op":"delete","prefix":""}]}"#),
        );
        fixture.cluster.nodes.iter_mut().for_each(Node::kill);
        fixture.cluster.nodes.iter_mut().for_each(Node::start);
        (0..count).for_each(|node| fixture.wait_for_event(node, "apply_blocked"));

        let node = &fixture.cluster.nodes[0];
        insist(node, &delete(format!("/v1/log?until={deleted}")));
        insist(node, &put("/v1/kv/again?acks=all", "1"));
    }
}

#[test]
fn a_node_with_a_corrupt_checkpoint_rejoins_without_a_second_copy_of_its_tables() {
    let mut fixture = Fixture::start(&["--snapshot-log-bytes=4MiB", "--log-keep-bytes=0"]);
    let cluster = &mut fixture.cluster;
    let mut value = vec![0; 1 << 20];
    rand::fill(&mut value[..]);
    for key in 0..64 {
        insist(
            &cluster.nodes[0],
            &put(format!("/v1/kv/k{key}?acks=all"), value.clone()),
        );
    }
    let damaged = cluster.followers()[0];
    let node = &mut cluster.nodes[damaged];
    node.stop();
    for file in std::fs::read_dir(node.data_dir.join("state")).unwrap() {
        let path = file.unwrap().path();
        if path
            .extension()
            .is_some_and(|extension| extension == "checkpoint")
        {
            std::fs::write(path, "garbage").unwrap();
        }
    }
    node.start();
    eventually("it has all values again", LONG_TIMEOUT, || {
        (node.try_send(&get("/v1/kv/k0")).ok()?.body == value).then_some(())
    });
    assert!(node.log_text().contains(r#""event":"quarantine""#));
}

#[test]
fn a_follower_catches_up_on_more_copies_of_a_value_than_its_disk_holds() {
    let mut fixture = Fixture::start(&["--memory-max-bytes=256MiB", "--log-keep-bytes=1GiB"]);
    let cluster = &mut fixture.cluster;
    let mut value = vec![0; 1 << 20];
    rand::fill(&mut value[..]);
    let leader = cluster.leader();
    let away = cluster.followers()[0];
    cluster.nodes[leader]
        .send(&put("/v1/kv/big?acks=all", value.clone()))
        .expect_status(200);
    cluster.nodes[away].stop();
    let copy = post(
        "/v1/txn",
        r#"{"then":[{"op":"update","key":"big","lease":"0"}]}"#,
    );
    for _ in 0..200 {
        let write = || (cluster.nodes[leader].send(&copy).status == 200).then_some(());
        eventually("a write", LONG_TIMEOUT, write);
    }
    cluster.nodes[away].start();
    eventually("it catches up", LONG_TIMEOUT, || {
        (cluster.nodes[away].try_send(&get("/v1/kv/big")).ok()?.body == value).then_some(())
    });
}

#[test]
fn a_blocked_follower_purges_its_log_to_make_room_for_a_checkpoint() {
    let memory = ["--memory-max-bytes=256MiB", "--log-keep-bytes=1GiB"];
    let space = ["--segment-size-bytes=1MiB", "--disk-reserve-bytes=8MiB"];
    let dir = disk::image_dir();
    let disk = LoopDisk::create(dir.path(), "small");
    let mut cluster = Cluster::unstarted(3, &[memory, space].concat());
    cluster.nodes[2].set_data_dir(&disk.data_dir());
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    let write = |cluster: &Cluster, request: &http::Request| {
        let send = || (cluster.nodes[0].send(request).status == 200).then_some(());
        eventually("a write", LONG_TIMEOUT, send);
    };
    // The disk has room for two checkpoints of these keys, but not for their log as well.
    for prefix in 0..38 {
        write(&cluster, &support::cluster::index_filler(prefix));
    }
    cluster.wait_all_caught_up();
    cluster.nodes[2].stop();
    let mut value = vec![0; 1 << 20];
    rand::fill(&mut value[..]);
    write(&cluster, &put("/v1/kv/big", value.clone()));
    let copy = post(
        "/v1/txn",
        r#"{"then":[{"op":"update","key":"big","lease":"0"}]}"#,
    );
    (0..100).for_each(|_| write(&cluster, &copy));
    // The small disk has no room for the history of these copies.
    delete_and_discard(&cluster.nodes[0], &delete("/v1/kv/none"));
    cluster.nodes[2].start();
    eventually("it catches up", LONG_TIMEOUT, || {
        (cluster.nodes[2].try_send(&get("/v1/kv/big")).ok()?.body == value).then_some(())
    });
}

#[test]
fn a_burst_of_large_writes_leaves_room_for_deletes() {
    let dir = disk::image_dir();
    let disk = LoopDisk::create(dir.path(), "small");
    let flags = disk::flags();
    let mut cluster = Cluster::unstarted(1, &flags.each_ref().map(String::as_str));
    cluster.nodes[0].set_data_dir(&disk.data_dir());
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    let node = &cluster.nodes[0];
    let mut value = vec![0; 1 << 20];
    rand::fill(&mut value[..]);
    let write = |request: http::Request| {
        eventually("a write", LONG_TIMEOUT, || {
            (node.send(&request).status == 200).then_some(())
        });
    };
    (0..40).for_each(|key| write(put(format!("/v1/kv/k{key}"), value.clone())));
    disk.fill(node.metric("bitacora_disk_reserve_bytes", "") as u64 + 8 * MIB);
    std::thread::scope(|scope| {
        for key in 0..200 {
            let copy = format!(
                r#"{{"then":[{{"op":"update","key":"k{}","lease":"0"}}]}}"#,
                key % 40
            );
            scope.spawn(|| node.try_send(&post("/v1/txn", copy)));
        }
    });
    delete_and_discard(
        node,
        &post("/v1/txn", r#"{"then":[{"op":"delete","prefix":"k"}]}"#),
    );
    (0..20).for_each(|key| write(put(format!("/v1/kv/k{key}"), value.clone())));
}

#[test]
fn a_follower_purges_its_log_to_make_room_for_a_snapshot() {
    let dir = disk::image_dir();
    let disk = LoopDisk::create(dir.path(), "small");
    let flags = [
        "--segment-size-bytes=1MiB",
        "--disk-reserve-bytes=8MiB",
        "--memory-max-bytes=256MiB",
    ];
    let mut cluster = Cluster::unstarted(
        3,
        &[
            &flags[..],
            &["--snapshot-log-bytes=4MiB", "--log-keep-bytes", "0"],
        ]
        .concat(),
    );
    cluster.nodes[2].set_data_dir(&disk.data_dir());
    cluster.nodes[2].set_flag("--log-keep-bytes", "1GiB");
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    let mut value = vec![0; 1 << 20];
    let write = |node: &Node, key: u32, value: &[u8]| {
        let request = put(format!("/v1/kv/k{key}"), value.to_vec());
        eventually("a write", LONG_TIMEOUT, || {
            (node.send(&request).status == 200).then_some(())
        });
    };
    // Only the tables are compressed.
    (0..60).for_each(|key| write(&cluster.nodes[0], key, &value));
    cluster.wait_all_caught_up();
    cluster.nodes[2].stop();
    rand::fill(&mut value[..]);
    (60..130).for_each(|key| write(&cluster.nodes[0], key, &value));
    cluster.nodes[2].start();
    eventually("it catches up", LONG_TIMEOUT, || {
        (cluster.nodes[2].try_send(&get("/v1/kv/k129")).ok()?.body == value).then_some(())
    });
}

#[test]
fn a_snapshot_leaves_room_for_deletes() {
    let mut fixture = Fixture::start(&["--snapshot-log-bytes=4MiB", "--log-keep-bytes=0"]);
    let leader = fixture.cluster.leader();
    let away = fixture.cluster.followers()[0];
    let mut value = vec![0; 1 << 20];
    rand::fill(&mut value[..]);
    let write = |node: &Node, prefix: &str, count: u32| {
        for key in 0..count {
            insist(node, &put(format!("/v1/kv/{prefix}{key}"), value.clone()));
        }
    };
    let advice = |node: &Node| {
        let diagnosis = node.send(&get("/v1/cluster/doctor")).json();
        let mut findings = diagnosis["findings"].as_array()?.iter();
        let blocked = findings.find(|finding| finding["code"] == "apply_blocked")?;
        Some(blocked["action"].to_string())
    };
    let nodes = &mut fixture.cluster.nodes;
    write(&nodes[leader], "old", 30);
    let missed = insist(&nodes[leader], &put("/v1/kv/last?acks=all", ""));
    nodes[away].stop();
    write(&nodes[leader], "new", 20);
    eventually("the log is purged", LONG_TIMEOUT, || {
        (nodes[leader].first_log_index() > missed + 1).then_some(())
    });

    // The new values would fit, but only into the reserve.
    fixture.disks[away].fill(RESERVE_BYTES);
    nodes[away].start();
    let first = eventually("the snapshot is refused", LONG_TIMEOUT, || {
        advice(&nodes[leader])
    });
    assert!(!first.contains("replace its data"), "{first}");
    let free_bytes = nodes[away].heartbeat()["disk"]["free_bytes"].as_u64();
    assert!(free_bytes > Some(RESERVE_BYTES / 2), "{free_bytes:?}");

    fixture.disks[away].remove_ballast();
    insist(&nodes[leader], &put("/v1/kv/last?acks=all", ""));
}

#[test]
fn a_disk_failure_is_logged_exits_with_75_and_loses_no_acknowledged_write() {
    let mut fixture = Fixture::start(&[]);
    let load = Load::start(&fixture.ports(), 200);
    load.wait_for_acks(100);
    let faults = [
        (
            "fdatasync:error=EIO:when=3",
            "cannot sync",
            "Input/output error",
        ),
        (
            "pwrite64:error=EIO:when=2",
            "cannot write",
            "Input/output error",
        ),
        (
            "pwrite64:error=ENOSPC:when=2",
            "cannot write",
            "No space left on device",
        ),
    ];
    for (round, (fault, operation, cause)) in faults.into_iter().enumerate() {
        // The second fault is for a follower, the others are for the leader.
        let position = if round == 1 {
            fixture.cluster.followers()[0]
        } else {
            fixture.cluster.leader()
        };
        let node = &mut fixture.cluster.nodes[position];
        let log_offset = node.log_text().len();
        let _strace = Strace::inject(node, fault);
        assert_eq!(
            node.wait_for_exit(LONG_TIMEOUT),
            EXIT_DISK_FAILED,
            "{fault}"
        );
        let text = node.log_text().split_off(log_offset);
        let line = text
            .lines()
            .find(|line| line.contains("\"event\":\"node_failed\""));
        let line = line.unwrap_or_else(|| panic!("no failure event in {text}"));
        for word in [operation, cause, ".wal", "start this node again"] {
            assert!(line.contains(word), "no {word:?} in {line}");
        }
        load.wait_for_acks(100);
        fixture.cluster.nodes[position].start();
        fixture.cluster.wait_until_ready();
        load.wait_for_acks(100);
    }
    fixture.assert_outcomes(&load.finish());
}

#[test]
fn a_backup_whose_directory_cannot_be_synced_leaves_no_file() {
    let cluster = Cluster::start(1, &[]);
    let strace = "strace -f -o trace -P \"$PWD/saved\" -e inject=fsync:error=EIO";
    cluster.nodes[0].shell(
        &format!("mkdir saved && {strace} bitacora backup saved/a"),
        75,
    );
    assert_eq!(cluster.nodes[0].shell("ls -A saved", 0).0, "");
}

#[test]
fn the_advice_for_a_full_backup_volume_counts_unsaved_entries_as_compressed() {
    let dir = disk::image_dir();
    let volume = LoopDisk::create(dir.path(), "backups");
    let folder = volume.data_dir();
    let flags = [
        ["--backup-dir", folder.to_str().unwrap()],
        ["--backup-interval", "1s"],
        // With these two, the backups leave 22 MiB free.
        ["--segment-size-bytes", "1MiB"],
        ["--disk-reserve-bytes", "8MiB"],
        ["--memory-max-bytes", "128MiB"],
    ];
    let mut cluster = Cluster::start(1, flags.as_flattened());
    let wait_for_generations = |node: &Node, count| {
        eventually("a generation", LONG_TIMEOUT, || {
            (node.log_text().matches("backup_written").count() >= count).then_some(())
        });
    };
    let node = &mut cluster.nodes[0];
    wait_for_generations(node, 1);
    for number in 0..8 {
        let value = Alphanumeric.sample_string(&mut rand::rng(), 512 << 10);
        insist(node, &put(format!("/v1/kv/{number}"), value));
    }
    for count in 2..=4 {
        delete_and_discard(node, &put("/v1/kv/small", "value"));
        wait_for_generations(node, count);
    }

    volume.fill(21 * MIB);
    let compressible = "a".repeat(512 << 10);
    for _ in 0..40 {
        insist(node, &put("/v1/kv/compressible", compressible.as_str()));
    }
    // After a restart, any advice is about all these entries.
    node.kill();
    node.start();
    let advice = eventually("an advice", LONG_TIMEOUT, || {
        let report = node.try_send(&get("/v1/node")).ok()?.json();
        let error = report["backup_error"].as_str()?;
        error.contains("backups_kept").then(|| error.to_owned())
    });
    assert!(advice.ends_with("would fit"), "{advice}");
}
