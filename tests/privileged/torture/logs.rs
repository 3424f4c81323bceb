//! Reads the logs of the nodes.
//!
//! Nodes trim their logs all the time. One reader therefore follows the log from its first entry,
//! on one node after another, as a client would. At the end the remaining log of each node must be
//! the same.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use bitacora_checker::{Entry, NodeLog};

use crate::support::cluster::Node;
use crate::support::history::parse_entry;
use crate::support::http::{get, send_request};
use crate::support::{WAIT_TIMEOUT, eventually};

/// The reader must not fall behind for long: nodes soon trim the entries that it needs.
const READ_TIMEOUT: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Follows the log until stopped.
pub struct LogReader {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Vec<Entry>>>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// The index after the last entry that was read.
    next: AtomicU64,
}

impl LogReader {
    pub fn start(nodes: &[Node]) -> Self {
        let ports: Vec<u16> = nodes.iter().map(|node| node.port).collect();
        let shared = Arc::new(Shared::default());
        let follow = {
            let shared = shared.clone();
            move || follow(&shared, &ports)
        };
        let thread = std::thread::Builder::new()
            .name("reader".to_owned())
            .spawn(follow);
        Self {
            shared,
            thread: Some(thread.unwrap()),
        }
    }

    /// Waits until the reader has read this index.
    pub fn wait_for(&self, index: u64) {
        let next = || self.shared.next.load(Ordering::Relaxed);
        eventually(
            &format!("the log is read up to {index}"),
            WAIT_TIMEOUT,
            || (next() > index).then_some(()),
        );
    }

    /// Stops the reader and returns all entries that it has read.
    pub fn finish(&mut self) -> NodeLog {
        self.shared.stop.store(true, Ordering::Relaxed);
        let entries = self
            .thread
            .take()
            .map_or_else(Vec::new, |thread| thread.join().unwrap());
        NodeLog {
            node: "the reader".to_owned(),
            entries,
        }
    }
}

fn follow(shared: &Shared, ports: &[u16]) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    for port in ports.iter().cycle() {
        // Read from a node as long as it has new entries. A node without new entries may be cut
        // off, while the others trim their logs.
        while !shared.stop.load(Ordering::Relaxed) {
            let next = entries.last().map_or(0, |entry| entry.index + 1);
            let request = get(format!("/v1/log?from={next}&limit=1000")).timeout(READ_TIMEOUT);
            let response = send_request(*port, &request)
                .ok()
                .filter(|response| response.status == 200);
            let mut found = response.map_or_else(Vec::new, |response| parse(&response.body));
            std::thread::sleep(POLL_INTERVAL);
            if found.is_empty() {
                break;
            }
            entries.append(&mut found);
            shared
                .next
                .store(entries.last().unwrap().index + 1, Ordering::Relaxed);
        }
        if shared.stop.load(Ordering::Relaxed) {
            break;
        }
    }
    entries
}

fn parse(lines: &[u8]) -> Vec<Entry> {
    let lines = lines
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.is_empty());
    lines
        .map(|line| parse_entry(&serde_json::from_slice(line).unwrap()))
        .collect()
}
