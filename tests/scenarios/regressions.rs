//! Regression tests for fixed bugs.

use std::time::{Duration, Instant};

use bitacora_peer::envelope::{self, NodeIdentity};
use bitacora_state::State;
use bitacora_types::{ClusterId, Index, Position, RaftId, Term};
use serde_json::{Value as Json, json};

use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{Connection, Request, Response, delete, get, post, put};
use support::peer_messages::{DURABLE, blank_entries, bytes, chunk_response, log_id, number, vote};
use support::peer_stream::send_message;
use support::process::command;
use support::{BITACORA, WAIT_TIMEOUT, assert_when_timed, eventually};

const KIB: usize = 1 << 10;
/// Time for bodies of several megabytes on a busy machine.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);

#[track_caller]
fn assert_refused(response: &Response, status: u16, code: &str) {
    assert_eq!(
        (response.status, response.code().as_str()),
        (status, code),
        "{response}"
    );
}

/// Returns the positions of the leader and of one follower.
fn leader_and_follower(cluster: &Cluster) -> (usize, usize) {
    (cluster.leader(), cluster.followers()[0])
}

fn index(receipt: &Response) -> u64 {
    receipt.field("index").as_u64().unwrap()
}

/// Builds the metadata of a snapshot up to this term and index, with three voters.
/// `docs/internals/formats.md` describes the format.
fn snapshot_meta((term, index): (u64, u64)) -> Vec<u8> {
    let mut meta = vec![1, 1];
    meta.extend(term.to_le_bytes());
    meta.extend(index.to_le_bytes());
    // The membership: its entry, one config of three voters, and their names and URLs.
    meta.push(1);
    meta.extend(1_u64.to_le_bytes());
    meta.extend(0_u64.to_le_bytes());
    meta.push(1);
    meta.extend(3_u16.to_le_bytes());
    (1..=3_u64).for_each(|id| meta.extend(id.to_le_bytes()));
    meta.extend(3_u16.to_le_bytes());
    for id in 1..=3_u64 {
        meta.extend(id.to_le_bytes());
        for text in [
            format!("node{id}"),
            format!("http://node{id}:5000"),
            String::new(),
        ] {
            meta.extend(u16::try_from(text.len()).unwrap().to_le_bytes());
            meta.extend(text.as_bytes());
        }
    }
    meta
}

/// Builds messages from one member of a cluster to another.
struct PeerLink {
    cluster: ClusterId,
    from: u64,
    to: u64,
    term: u64,
}

impl PeerLink {
    fn between(cluster: &Cluster, from: usize, to: usize) -> Self {
        let beat = cluster.nodes[to].heartbeat();
        Self {
            cluster: beat["cluster_id"].as_str().unwrap().parse().unwrap(),
            // A new cluster assigns ids in the order of node names.
            from: from as u64 + 1,
            to: to as u64 + 1,
            term: beat["term"].as_u64().unwrap(),
        }
    }

    fn seal(&self, body: &[u8]) -> Vec<u8> {
        let from = NodeIdentity {
            cluster: self.cluster,
            node: RaftId::new(self.from),
        };
        envelope::seal(from, RaftId::new(self.to), body).to_vec()
    }

    /// Builds entries without a command that a leader of `term` appends after the entry at
    /// `before`, which is the last committed entry.
    fn entries(&self, term: u64, before: (u64, u64), count: u64) -> Vec<u8> {
        let entries = blank_entries(term, before.1 + 1..=before.1 + count);
        let vote = vote(term, self.from, true);
        self.seal(&[vote, log_id(2, before), log_id(3, before), entries].concat())
    }

    /// Builds a snapshot chunk that a leader of `term` sends, and that covers entries up to
    /// `last`.
    fn snapshot(&self, term: u64, last: (u64, u64), total: u64, chunk: &[u8]) -> Vec<u8> {
        let vote = vote(term, self.from, true);
        let meta = bytes(2, &snapshot_meta(last));
        self.seal(&[vote, meta, number(4, total), bytes(5, chunk)].concat())
    }

    /// Builds this node's message to a node that has just started: it reports no lost entries.
    fn acknowledged_report(&self) -> String {
        let url = "http://127.0.0.1:1";
        let known = json!({ "raft_id": self.from, "url": url, "voters": [], "acknowledged": [] });
        let cluster = self.cluster.to_string();
        json!({ "type": "acknowledged", "cluster_id": cluster, "durability": known }).to_string()
    }

    /// Builds a candidate's vote request.
    fn vote(&self, term: u64, candidate: u64) -> Vec<u8> {
        self.seal(&vote(term, candidate, false))
    }
}

/// Returns the process id and the term of each node.
fn terms(cluster: &Cluster) -> Vec<(Json, Json)> {
    let beats = cluster.nodes.iter().map(|node| node.heartbeat());
    beats
        .map(|beat| (beat["pid"].clone(), beat["term"].clone()))
        .collect()
}

/// Checks that all nodes run and take part: every node must have each write.
fn assert_all_accept_writes(cluster: &Cluster) {
    for node in &cluster.nodes {
        node.send(&put(
            "/v1/kv/all-serve?acks=all&timeout=20s",
            node.name.clone(),
        ))
        .expect_status(200);
    }
}

#[test]
fn a_key_with_dot_segments_or_backslashes_is_that_key_on_every_node() {
    let cluster = Cluster::start_three();
    let (leader, follower) = leader_and_follower(&cluster);
    let leader = &cluster.nodes[leader];
    let follower = &cluster.nodes[follower];
    let untouched = leader
        .send(&put("/v1/kv/b", "untouched"))
        .expect_status(200);
    // The path in the request, and the key that it means.
    let keys = [
        ("a/../b", "a/../b"),
        ("q/%2E%2E/b", "q/../b"),
        ("c/./b", "c/./b"),
        ("../b", "../b"),
        ("d//b", "d//b"),
        (r"x%5Cz", r"x\z"),
        (r"y\..\b", r"y\..\b"),
        ("p%2525", "p%25"),
    ];
    for (through, back) in [(follower, leader), (leader, follower)] {
        for (path, key) in keys {
            let target = format!("/v1/kv/{path}");
            let value = format!("{key} through {}", through.name);
            through
                .send(&put(&target, value.clone()))
                .expect_status(200);
            for reader in [back, through] {
                let read = reader.send(&get(&target)).expect_status(200);
                assert_eq!(read.text(), value, "{path} on {}", reader.name);
            }
        }
        let items: Vec<Json> = leader
            .send(&get("/v1/kv"))
            .expect_status(200)
            .field("items")
            .as_array()
            .unwrap()
            .clone();
        let mut found: Vec<_> = items
            .iter()
            .map(|item| item["key"].as_str().unwrap().to_owned())
            .collect();
        let mut expected: Vec<_> = keys.iter().map(|(_, key)| (*key).to_owned()).collect();
        expected.push("b".to_owned());
        found.sort();
        expected.sort();
        assert_eq!(found, expected);
    }
    for (path, _) in keys {
        let gone = follower
            .send(&delete(format!("/v1/kv/{path}")))
            .expect_status(200);
        assert_eq!(gone.field("deleted"), json!(true), "{path}");
    }
    for node in &cluster.nodes {
        let read = node.send(&get("/v1/kv/b")).expect_status(200);
        assert_eq!(
            read.header("etag"),
            Some(format!("\"{}\"", index(&untouched)).as_str())
        );
        // A key that looks like another route is still only a key.
        for target in ["/v1/kv/../../metrics", "/v1/kv/%2e%2e/%2E%2E/metrics"] {
            assert_refused(&node.send(&get(target)), 404, "key_not_found");
        }
        for whole in [".", "..", "%2e", "%2E%2e", ".%2e"] {
            let target = format!("/v1/kv/{whole}");
            for request in [put(&target, "v"), delete(&target), get(&target)] {
                assert_refused(&node.send(&request), 400, "bad_key");
            }
        }
    }
}

fn hello() -> Request {
    post("/control", r#"{"type":"hello"}"#)
}

/// Builds an invitation to another cluster that lists the right members.
fn join(cluster: &Cluster, you: usize) -> Request {
    let url = |node: &Node| format!("http://127.0.0.1:{}", node.port);
    let members = (1..).zip(&cluster.nodes);
    let members: Vec<_> = members
        .map(|(id, node)| json!({"raft_id": id, "name": node.name, "url": url(node)}))
        .collect();
    let body = json!({
        "type": "join",
        "cluster_id": ClusterId::from_bytes([7; 16]).to_string(),
        "bootstrap_node": url(&cluster.nodes[0]),
        "members": members,
        "assigned_id": you + 1,
    });
    post("/control", body.to_string())
}

#[test]
#[ignore = "slow"]
fn a_node_never_replaces_its_identity_even_during_startup() {
    let mut cluster = Cluster::start_three();
    let follower = cluster.followers()[0];
    let identity = cluster.nodes[follower].data_dir.join("identity");
    let before = std::fs::read(&identity).unwrap();
    let id = cluster.nodes[follower].heartbeat()["cluster_id"].clone();
    let response = cluster.nodes[follower].send(&hello()).expect_status(200);
    assert_eq!(
        (
            response.field("cluster_id"),
            response.field("is_initialized")
        ),
        (id.clone(), json!(true))
    );
    assert_refused(
        &cluster.nodes[follower].send(&join(&cluster, follower)),
        421,
        "wrong_cluster",
    );
    assert_eq!(std::fs::read(&identity).unwrap(), before);

    fill(&cluster.nodes[cluster.leader()], 1_000);
    cluster.wait_all_caught_up();
    let join = join(&cluster, follower);
    for round in 0..3 {
        cluster.nodes[follower].kill();
        cluster.nodes[follower].start();
        let node = &cluster.nodes[follower];
        let mut starting = 0;
        eventually("the node has started", WAIT_TIMEOUT, || {
            // Do not pause: the critical time is short.
            loop {
                let joined = node.try_send(&join).ok()?;
                assert_ne!(joined.status, 200, "round {round}: {joined}");
                let response = node.try_send(&hello()).ok()?;
                if response.status == 200 {
                    assert_eq!(response.field("cluster_id"), id, "round {round}");
                    return Some(());
                }
                assert_refused(&response, 503, "not_ready");
                starting += 1;
            }
        });
        println!("round {round}: {starting} responses while it was starting");
        assert_eq!(std::fs::read(&identity).unwrap(), before, "round {round}");
        cluster.wait_until_ready();
    }
    assert_all_accept_writes(&cluster);
}

/// Writes this many entries as fast as several clients can.
fn fill(leader: &Node, entries: usize) {
    const CLIENTS: usize = 16;
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            scope.spawn(move || {
                let mut connection = Connection::open(leader.port).unwrap();
                for number in 0..entries / CLIENTS {
                    let key = format!("/v1/kv/fill/{client}/{}?timeout=20s", number % 100);
                    let request = put(key, number.to_string()).timeout(WAIT_TIMEOUT);
                    connection.exchange(&request).unwrap().expect_status(200);
                }
            });
        }
    });
}

#[test]
fn a_garbage_snapshot_is_refused_and_the_node_continues() {
    let cluster = Cluster::start_three();
    let (leader, follower) = leader_and_follower(&cluster);
    let before = terms(&cluster);
    let node = &cluster.nodes[follower];
    let other = cluster.followers()[1];
    // The senders are the leader in its term, and nodes that claim to lead the next term.
    for (from, later) in [(leader, 0), (other, 1), (leader, 1)] {
        let link = PeerLink::between(&cluster, from, follower);
        let term = link.term + later;
        for junk in [vec![0xa5; 100], vec![0; 100], b"BSN".repeat(40)] {
            let total = junk.len() as u64;
            let message = link.snapshot(term, (term, 1_000_000), total, &junk);
            assert_refused(&send_snapshot(node, &message), 400, "bad_peer_message");
            assert!(node.is_live());
        }
    }
    assert_all_accept_writes(&cluster);
    assert_eq!(
        terms(&cluster),
        before,
        "a node exited or an election began"
    );
    let kept: Vec<_> = std::fs::read_dir(node.data_dir.join("state"))
        .unwrap()
        .collect();
    assert_eq!(
        kept.len(),
        2,
        "more than the manifest and its copy: {kept:?}"
    );
}

#[test]
fn a_snapshot_behind_the_followers_log_does_not_crash_it() {
    let mut cluster = Cluster::start_with_fast_elections();
    let (leader, follower) = leader_and_follower(&cluster);
    let other = cluster.followers()[1];
    let written = cluster.nodes[leader]
        .send(&put("/v1/kv/colour?acks=all", "blue"))
        .expect_status(200);
    let last = (written.field("term").as_u64().unwrap(), index(&written));
    let link = PeerLink::between(&cluster, other, follower);
    let term = link.term + 1;
    // Without a majority no later term begins while this term's leader sends messages.
    cluster.nodes[leader].kill();
    cluster.nodes[other].kill();
    let node = &cluster.nodes[follower];
    let response = send_message(node.port, "/append", &link.entries(term, last, 3))
        .unwrap()
        .expect_status(200);
    assert!(response.body.starts_with(&DURABLE), "all of it is on disk");

    // The first two of these three entries are now committed and in a snapshot.
    install_snapshot(node, &link, term, (term, last.1 + 2));
}

/// Sends a snapshot chunk as a leader does: again, while the node is still decoding, or has not
/// yet synced its log.
fn send_snapshot(node: &Node, message: &[u8]) -> Response {
    eventually("the snapshot is decoded", WAIT_TIMEOUT, || {
        let response = node.send(&post("/snapshot", message.to_vec()));
        let should_retry =
            response.status == 200 && chunk_response(&response.body).decoded_bytes.is_some();
        (!should_retry).then_some(response)
    })
}

/// Sends a snapshot of an empty state that ends at `covered`, and waits until the node has applied
/// it.
fn install_snapshot(node: &Node, link: &PeerLink, term: u64, covered: (u64, u64)) {
    let mut state = State::new();
    state
        .apply(
            Position {
                term: Term::new(covered.0),
                index: Index::new(covered.1),
            },
            None,
        )
        .unwrap();
    let meta = snapshot_meta(covered);
    let os = bitacora_os::Os {
        disk: std::sync::Arc::new(bitacora_os::fake::MemDisk::new()),
        ..bitacora_os::Os::system()
    };
    let storage = bitacora_backups::create_storage(&os, "/".as_ref(), 1 << 20).unwrap();
    let bytes = storage
        .checkpoint(state.current(), meta.into())
        .unwrap()
        .read_stream(0, u64::MAX)
        .unwrap();
    let total = bytes.len() as u64;
    let message = link.snapshot(term, covered, total, &bytes);
    let response = send_snapshot(node, &message).expect_status(200);
    assert_eq!(chunk_response(&response.body).next_offset, total);
    let applied = || {
        node.try_heartbeat()
            .filter(|beat| beat["applied_index"] == covered.1)
    };
    eventually("what the snapshot covers is applied", WAIT_TIMEOUT, applied);
}

#[test]
fn uncommitted_entries_are_discarded_when_a_snapshot_extends_past_them() {
    let mut cluster = Cluster::start_three();
    let (leader, follower) = leader_and_follower(&cluster);
    let other = cluster.followers()[1];
    let written = cluster.nodes[leader]
        .send(&put("/v1/kv/colour?acks=all", "blue"))
        .expect_status(200);
    let last = (written.field("term").as_u64().unwrap(), index(&written));
    let second = PeerLink::between(&cluster, other, follower);
    let third = PeerLink::between(&cluster, leader, follower);
    let term = second.term;
    cluster.nodes[leader].kill();
    cluster.nodes[other].kill();
    let node = &cluster.nodes[follower];
    // A second leader sent three entries to this node only. Then a third leader was elected without
    // these entries. Its log has entries of the first term in their place, and more.
    let response = send_message(node.port, "/append", &second.entries(term + 1, last, 3))
        .unwrap()
        .expect_status(200);
    assert!(response.body.starts_with(&DURABLE), "all of it is on disk");
    let covered = (last.0, last.1 + 10);
    install_snapshot(node, &third, term + 2, covered);
    let next = third.entries(term + 2, covered, 1);
    let response = send_message(node.port, "/append", &next).unwrap();
    assert!(response.expect_status(200).body.starts_with(&DURABLE));

    cluster.nodes[follower].kill();
    cluster.nodes[follower].start();
    let node = &cluster.nodes[follower];
    eventually("it is told what it has acknowledged", WAIT_TIMEOUT, || {
        node.try_send(&post("/control", third.acknowledged_report()))
            .ok()
            .filter(|response| response.status == 200)
    });
    let replicate = || {
        send_message(node.port, "/append", &next)
            .ok()
            .filter(|response| response.status == 200)
    };
    let response = eventually("it accepts entries again", WAIT_TIMEOUT, replicate);
    assert!(response.body.starts_with(&DURABLE));
}

#[test]
fn an_aborted_snapshot_transfer_does_not_block_the_next_one() {
    let cluster = Cluster::start_three();
    let (leader, follower) = leader_and_follower(&cluster);
    let before = terms(&cluster);
    let node = &cluster.nodes[follower];
    let link = PeerLink::between(&cluster, leader, follower);
    // The beginning of a long manifest.
    let chunk = (1_u32 << 20).to_le_bytes().repeat(128 * KIB);
    let total = 4 * chunk.len() as u64;
    let message = link.snapshot(link.term, (link.term, 1_000_000), total, &chunk);
    let sent = post("/snapshot", message).encode();
    // Disconnect in the middle of the chunk, and between the chunk and its response.
    for length in [sent.len() / 2, sent.len()] {
        for _ in 0..20 {
            let mut connection = Connection::open(node.port).unwrap();
            // The node may refuse the rest of the data.
            let _ = connection.send(&sent[..length]);
        }
    }
    // Send a larger snapshot later.
    let message = link.snapshot(link.term, (link.term, 2_000_000), 2 * total, &chunk);
    let response = send_snapshot(node, &message).expect_status(200);
    assert_eq!(
        chunk_response(&response.body).next_offset,
        chunk.len() as u64
    );
    assert_all_accept_writes(&cluster);
    assert_eq!(
        terms(&cluster),
        before,
        "a node exited or an election began"
    );
}

#[test]
fn a_vote_of_an_absurd_term_or_in_the_name_of_another_node_changes_no_term() {
    let cluster = Cluster::start_three();
    let before = terms(&cluster);
    for to in 0..3 {
        let from = (to + 1) % 3;
        let link = PeerLink::between(&cluster, from, to);
        let third = (to as u64 + 2) % 3 + 1;
        let next = link.term + 1;
        let cases = [
            (u64::MAX, link.from),
            (u64::MAX - 1, link.from),
            (1 << 48, link.from),
            (next, third),
            (next, link.to),
            (next, 9),
        ];
        for (term, candidate) in cases {
            for route in ["/vote", "/pre-vote"] {
                let response = cluster.nodes[to].send(&post(route, link.vote(term, candidate)));
                assert_eq!(
                    response.status, 400,
                    "{route} {term} {candidate}: {response}"
                );
                assert_refused(&response, 400, "bad_peer_message");
            }
        }
    }
    assert_all_accept_writes(&cluster);
    assert_eq!(terms(&cluster), before);
}

#[test]
#[ignore = "slow"]
fn a_body_at_the_largest_configurable_limit_is_replicated() {
    const BODY_MAX: usize = 16 << 20;
    let flags = [
        "--body-max-bytes",
        &BODY_MAX.to_string(),
        "--segment-size-bytes",
        "67108864",
    ];
    let cluster = Cluster::start(3, &flags);
    let (leader, follower) = leader_and_follower(&cluster);
    for (round, (through, members)) in [(leader, 24), (follower, 24), (leader, 36)]
        .into_iter()
        .enumerate()
    {
        let value = char::from(b'a' + u8::try_from(round).unwrap())
            .to_string()
            .repeat(440 * KIB);
        let members: serde_json::Map<_, _> = (0..members)
            .map(|at| (format!("large/{at:02}"), json!(value)))
            .collect();
        let body = Json::Object(members).to_string();
        assert!(
            body.len() > 10 << 20 && body.len() <= BODY_MAX,
            "{}",
            body.len()
        );
        let request = post("/write?acks=all&timeout=50s", body).timeout(LONG_TIMEOUT);
        cluster.nodes[through].send(&request).expect_status(200);
        for node in &cluster.nodes {
            let small =
                put("/v1/kv/small?acks=all&timeout=20s", round.to_string()).timeout(WAIT_TIMEOUT);
            node.send(&small).expect_status(200);
        }
        for node in &cluster.nodes {
            let read = node
                .send(&get("/v1/kv/large/23?consistency=stale"))
                .expect_status(200);
            assert!(
                read.body == value.as_bytes(),
                "{} has another value",
                node.name
            );
        }
    }
}

#[test]
fn json_numbers_are_stored_verbatim() {
    let cluster = Cluster::start_three();
    let (leader, follower) = leader_and_follower(&cluster);
    let node = &cluster.nodes[follower];
    let numbers = [
        ("n", "12345678901234567890123"),
        ("d", "1.10"),
        ("e", "1E5"),
        ("f", "0.1000000000000000055511151231257827"),
        ("z", "-0"),
        ("l", "[1.0,1e15,{\"a\":100000000000000000000}]"),
    ];
    let members: Vec<_> = numbers
        .iter()
        .map(|(key, text)| format!("\"{key}\":{text}"))
        .collect();
    node.send(&post("/write", format!("{{{}}}", members.join(", "))))
        .expect_status(200);
    for (key, text) in numbers {
        for node in &cluster.nodes {
            let read = node.send(&get(format!("/v1/kv/{key}"))).expect_status(200);
            assert_eq!(read.text(), text, "{key} on {}", node.name);
        }
    }
    // Printed again, each of these numbers would be four times as long.
    let list = format!("[{}]", vec!["1e15"; 40_000].join(","));
    let members: Vec<_> = (0..5).map(|at| format!("\"list/{at}\":{list}")).collect();
    let body = format!("{{{}}}", members.join(","));
    assert!(body.len() > 900 * KIB && body.len() < 1024 * KIB);
    let before = terms(&cluster);
    let node = &cluster.nodes[leader];
    let written = || node.metric("bitacora_wal_append_bytes_total", "");
    let already = written();
    let length = body.len() as f64;
    node.send(&post("/write?acks=all&timeout=20s", body).timeout(WAIT_TIMEOUT))
        .expect_status(200);
    let grown = written() - already;
    assert!(
        (length * 0.9..length * 1.5).contains(&grown),
        "{length} bytes became {grown}"
    );
    for node in &cluster.nodes {
        let read = node.send(&get("/v1/kv/list/4")).expect_status(200);
        assert!(read.body == list.as_bytes());
    }
    let pids = |terms: Vec<(Json, Json)>| terms.into_iter().map(|(pid, _)| pid).collect::<Vec<_>>();
    assert_eq!(pids(terms(&cluster)), pids(before), "a node exited");
}

/// A leader that crashed may have lost entries that it had not synced, while followers have them.
/// In the same term the leader would write other entries at the same indexes.
#[test]
fn a_leader_that_was_killed_leads_again_only_in_a_new_term() {
    let mut cluster = Cluster::start(1, &[]);
    let term = |cluster: &Cluster| {
        let receipt = cluster.nodes[0]
            .send(&put("/v1/kv/k", "v"))
            .expect_status(200);
        receipt.json()["term"].as_u64().unwrap()
    };
    for _ in 0..3 {
        let before = term(&cluster);
        cluster.nodes[0].kill();
        cluster.nodes[0].start();
        cluster.wait_until_ready();
        assert!(term(&cluster) > before, "it kept leading in term {before}");
    }
}

#[test]
fn an_idle_node_shuts_down_promptly() {
    let mut cluster = Cluster::start_three();
    let (leader, follower) = leader_and_follower(&cluster);
    assert_stops_promptly(&mut cluster.nodes[follower]);
    assert_stops_promptly(&mut cluster.nodes[leader]);
    assert_stops_promptly(&mut Cluster::start(1, &[]).nodes[0]);
}

fn assert_stops_promptly(node: &mut Node) {
    let started = Instant::now();
    let code = node.stop();
    let elapsed = started.elapsed();
    let log = node.log_text();
    assert_eq!(code, 0, "{log}");
    assert_when_timed!(
        elapsed < Duration::from_secs(5),
        "the stop took {elapsed:?}: {log}"
    );
    assert!(
        log.contains("\"event\":\"stopped\"") && !log.contains("transfer_failed"),
        "{log}"
    );
}

// macOS has no `/proc`.
#[cfg(target_os = "linux")]
#[test]
fn connections_with_incomplete_headers_count_toward_the_limit() {
    const MAX: usize = 52;
    let cluster = Cluster::start_with_sockets(1, MAX);
    let node = &cluster.nodes[0];
    let sockets = || {
        let files = std::fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap();
        let names = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
        names
            .filter(|name| name.to_string_lossy().starts_with("socket:"))
            .count()
    };
    // The sockets without clients: the listener, and those for signals. One client asks for the
    // metric.
    let own = eventually("no client is left", WAIT_TIMEOUT, || {
        (node.metric("bitacora_http_connections", "") <= 1.0).then(sockets)
    });
    let mut unfinished = Vec::new();
    for number in 1..=400 {
        let mut connection = Connection::open(node.port).unwrap();
        // The node may have closed this connection already.
        let _ = connection.send(b"GET /heartbeat HTTP/1.1\r\nHost: x\r\nX-Un");
        unfinished.push(connection);
        if number % 20 == 0 {
            node.send(&put("/v1/kv/k", number.to_string()))
                .expect_status(200);
            let open = sockets();
            assert!(
                open <= MAX + own + 5,
                "{open} sockets after {number} connections"
            );
            let counted = node.metric("bitacora_http_connections", "");
            assert!(
                counted <= MAX as f64 + 10.0,
                "{counted} after {number} connections"
            );
        }
    }
    assert!(
        unfinished[0].is_closed_within(WAIT_TIMEOUT),
        "the first one is still open"
    );
    let counted = node.metric("bitacora_http_connections", "");
    assert!(
        counted <= MAX as f64 && counted > 10.0,
        "{counted} connections"
    );
}

#[test]
fn unsupported_preconditions_are_refused_and_not_ignored() {
    let cluster = Cluster::start_three();
    let (leader, _) = leader_and_follower(&cluster);
    let first = cluster.nodes[leader]
        .send(&put("/v1/kv/k", "first"))
        .expect_status(200);
    let tag = format!("\"{}\"", index(&first));
    let plus = format!("\"+{}\"", index(&first));
    let keys = || {
        cluster.nodes[leader]
            .send(&get("/v1/kv"))
            .expect_status(200)
            .field("items")
    };
    let before = keys();
    let write = || post("/write", r#"{"k":"changed","other":"made"}"#);
    let change = || put("/v1/kv/k", "changed");
    let cases = [
        write().header("If-None-Match", "*"),
        write().header("If-Match", "*"),
        write().header("If-Match", &tag),
        write().header("If-Match", &tag).header("If-Match", &tag),
        change()
            .header("If-Match", &tag)
            .header("If-Match", "\"999\""),
        change().header("If-Match", &tag).header("If-Match", &tag),
        change()
            .header("If-None-Match", "*")
            .header("If-None-Match", "*"),
        delete("/v1/kv/k")
            .header("If-Match", &tag)
            .header("If-Match", &tag),
        change().header("If-Match", "\"+1\""),
        change().header("If-Match", &plus),
        delete("/v1/kv/k").header("If-Match", &plus),
    ];
    for node in &cluster.nodes {
        for (number, request) in cases.iter().enumerate() {
            let response = node.send(request);
            assert_eq!(response.status, 400, "case {number}: {response}");
            assert_refused(&response, 400, "bad_parameter");
            assert_eq!(response.outcome(), "not_applied", "{response}");
        }
    }
    assert_eq!(keys(), before);
    // The precondition itself is valid.
    cluster.nodes[leader]
        .send(&change().header("If-Match", &tag))
        .expect_status(200);
}

#[test]
fn the_log_subcommand_prints_every_entry_when_pages_hit_the_size_limit() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for number in 0..10 {
        let value = number.to_string().repeat(400 * KIB);
        node.send(&put(format!("/v1/kv/large/{number}"), value))
            .expect_status(200);
    }
    let whole: Vec<_> = node
        .read_log(0)
        .iter()
        .map(|entry| entry["index"].clone())
        .collect();
    assert!(whole.len() > 10);
    let page = node.send(&get("/v1/log?limit=100")).expect_status(200);
    let lines = page
        .body
        .split(|byte| *byte == b'\n')
        .filter(|log_line| !log_line.is_empty())
        .count();
    assert!(
        lines < whole.len(),
        "the test is about pages that are cut, this one was whole"
    );
    let mut log = command(BITACORA);
    log.args([
        "log",
        "--output",
        "json",
        "--url",
        &format!("http://127.0.0.1:{}", node.port),
    ]);
    let printed = log.output().unwrap();
    assert!(
        printed.status.success(),
        "{}",
        String::from_utf8_lossy(&printed.stderr)
    );
    let printed = String::from_utf8(printed.stdout).unwrap();
    let indexes = printed
        .lines()
        .map(|log_line| serde_json::from_str::<Json>(log_line).unwrap());
    let indexes: Vec<_> = indexes.map(|entry| entry["index"].clone()).collect();
    assert_eq!(indexes, whole);
}

#[test]
#[ignore = "slow"]
fn a_list_of_values_that_grow_as_json_can_be_paged_through_a_follower() {
    const KEYS: usize = 12;
    let cluster = Cluster::start_three();
    let (leader, follower) = leader_and_follower(&cluster);
    // In JSON each byte of this value becomes six.
    let value = vec![1_u8; 512 * KIB];
    for number in 0..KEYS {
        let request = put(format!("/v1/kv/c/{number:02}?timeout=20s"), value.clone());
        cluster.nodes[leader]
            .send(&request.timeout(WAIT_TIMEOUT))
            .expect_status(200);
    }
    let mut found = Vec::new();
    let mut cursor = String::new();
    loop {
        let target = format!("/v1/kv?prefix=c/&limit=1000&timeout=30s&cursor={cursor}");
        let page = cluster.nodes[follower]
            .send(&get(target).timeout(LONG_TIMEOUT))
            .expect_status(200);
        let page = page.json();
        let items = page["items"].as_array().unwrap();
        assert!(!items.is_empty(), "a page without anything");
        for item in items {
            assert!(item["value"].as_str().unwrap().as_bytes() == value);
            found.push(item["key"].as_str().unwrap().to_owned());
        }
        match page["next_cursor"].as_str() {
            Some(next) => next.clone_into(&mut cursor),
            None => break,
        }
    }
    let expected: Vec<_> = (0..KEYS).map(|number| format!("c/{number:02}")).collect();
    assert_eq!(found, expected);
}
