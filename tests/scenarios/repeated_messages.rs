//! A leader backs off from a follower that never sends a useful response.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message;

use crate::support::cluster::{Cluster, Node};
use crate::support::http::{get, put};
use crate::support::peer_stream::{Frame, response_frame};
use crate::support::{WAIT_TIMEOUT, consistently, eventually};

/// How long messages are counted.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(2);
/// The limit for each kind of message except heartbeats. The pauses of openraft begin shorter and
/// grow to half a second. A leader without pauses sends thousands of messages a second.
const MESSAGES_MAX: u64 = 60;

/// Takes the place of a node, gives the same response to every message, and counts the messages.
#[derive(Clone)]
struct FakeFollower {
    response: Arc<Mutex<(u16, Vec<u8>)>>,
    counts: Arc<Mutex<BTreeMap<String, u64>>>,
}

impl FakeFollower {
    fn bind(port: u16) -> Self {
        let fake = Self {
            response: Arc::default(),
            counts: Arc::default(),
        };
        let listener = eventually("the port is free", WAIT_TIMEOUT, || {
            TcpListener::bind(("127.0.0.1", port)).ok()
        });
        let server = fake.clone();
        // The threads end with the test process.
        std::thread::spawn(move || {
            for connection in listener.incoming() {
                let server = server.clone();
                std::thread::spawn(move || server.serve(connection.unwrap()));
            }
        });
        fake
    }

    /// Returns the response.
    fn count_message(&self, path: &str) -> (u16, Vec<u8>) {
        *self
            .counts
            .lock()
            .unwrap()
            .entry(path.to_owned())
            .or_default() += 1;
        self.response.lock().unwrap().clone()
    }

    fn serve_stream(
        &self,
        path: &str,
        mut reader: impl Read,
        mut writer: impl Write,
    ) -> Option<()> {
        writer.write_all(b"HTTP/1.1 101 Yes\r\n\r\n").ok()?;
        loop {
            let mut length = [0; 4];
            reader.read_exact(&mut length).ok()?;
            let mut encoded = vec![0; u32::from_be_bytes(length) as usize];
            reader.read_exact(&mut encoded).ok()?;
            let frame = Frame::decode(&encoded[..]).unwrap();
            if frame.request.is_some() {
                let (status, body) = self.count_message(path);
                writer
                    .write_all(&response_frame(frame.id, status, &body))
                    .ok()?;
            }
        }
    }

    /// Serves until the client closes the connection.
    fn serve(&self, mut connection: TcpStream) -> Option<()> {
        let mut reader = BufReader::new(connection.try_clone().unwrap());
        loop {
            let mut head = String::new();
            let mut length = 0;
            let mut is_upgrade = false;
            reader.read_line(&mut head).ok().filter(|read| *read > 0)?;
            loop {
                let mut line = String::new();
                reader.read_line(&mut line).ok()?;
                if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                    length = value.trim().parse().unwrap();
                }
                is_upgrade |= line.starts_with("upgrade:");
                if line.trim().is_empty() {
                    break;
                }
            }
            reader.read_exact(&mut vec![0; length]).ok()?;
            let path = head.split(' ').nth(1)?.to_owned();
            if is_upgrade {
                return self.serve_stream(&path, reader, connection);
            }
            let (status, body) = self.count_message(&path);
            let head = format!(
                "HTTP/1.1 {status} It\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            connection
                .write_all(&[head.as_bytes(), &body].concat())
                .ok()?;
        }
    }
}

#[test]
#[ignore = "slow"]
fn the_leader_backs_off_whatever_the_follower_responds() {
    // The log begins with a snapshot: a follower without entries must get the snapshot.
    let flags = ["--snapshot-entries", "50", "--log-keep-bytes", "0"];
    let flags = [&flags[..], &["--segment-size-bytes", "4194304"]].concat();
    let mut cluster = Cluster::start(3, &flags);
    for number in 0..200 {
        let leader = &cluster.nodes[cluster.leader()];
        leader
            .send(&put(format!("/v1/kv/k{number}"), "v"))
            .expect_status(200);
    }
    let gone = cluster.followers()[0];
    cluster.nodes[gone].stop();
    let fake = FakeFollower::bind(cluster.nodes[gone].port);
    let responses: [(&str, u16, &[u8]); 6] = [
        ("log conflict", 200, &[8, 0]),
        ("only an unknown field", 200, &[0x78, 1]),
        ("garbage", 200, b"hello"),
        ("empty", 200, b""),
        ("unavailable", 503, b"{}"),
        ("wrong node", 421, b"{}"),
    ];
    for (what, status, body) in responses {
        *fake.response.lock().unwrap() = (status, body.to_vec());
        // The next leader does not know what that follower has.
        let leader = cluster.leader();
        cluster.nodes[leader].stop();
        cluster.nodes[leader].start();
        cluster.wait_until_ready();
        fake.counts.lock().unwrap().clear();
        let are_live = || cluster.running().all(Node::is_live);
        consistently("the nodes live", OBSERVATION_PERIOD, are_live);
        let counts = fake.counts.lock().unwrap().clone();
        eprintln!("{what}: {counts:?}");
        let beats = ["/heartbeat", "/vote", "/pre-vote"];
        let too_many = |(path, count): &(&String, &u64)| {
            !beats.contains(&path.as_str()) && **count > MESSAGES_MAX
        };
        assert!(counts.iter().find(too_many).is_none(), "{what}: {counts:?}");
        let leader = &cluster.nodes[cluster.leader()];
        leader.send(&get("/v1/kv/k7")).expect_status(200);
    }
}
