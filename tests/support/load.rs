//! Clients that write as fast as the nodes respond, and record the responses.
//!
//! Every write is sent once. Client `c` begins with node `c` and uses another node for each write,
//! so every node gets some writes. If a client cannot connect to a node, the client pauses for a
//! short time. Otherwise 64 clients would use the CPU time that the nodes need.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bitacora_checker::{Action, Change, Condition, Operation, Outcome};
use bitacora_types::parse_duration;

use super::history::{now_ns, outcome, request};
use super::http::{Connection, Response};
use super::{WAIT_TIMEOUT, eventually};

/// Number of keys that all clients share, so that clients overwrite each other's values.
const KEYS: u64 = 200;
/// One in this many writes is a `POST /write` of two keys.
const PAIRS_EVERY: u64 = 8;
/// The reason that is recorded for a write when the client could not connect to the node.
pub const NO_CONNECTION: &str = "no connection";
/// The same when the node closed the idle connection while the client sent the write.
pub const CLOSED: &str = "the connection was closed";
/// How much later than its timeout a response may come.
const TIMEOUT_GRACE: Duration = Duration::from_secs(8);
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_millis(10);

pub struct WriteLoad {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Vec<Operation>>>,
}

struct Shared {
    /// The parameter `timeout=` of the writes.
    timeout: &'static str,
    ports: Vec<u16>,
    stop: AtomicBool,
    acked: AtomicU64,
    /// Acknowledged writes by the node that got the request. Tests check that every node took part.
    acked_by: Vec<AtomicU64>,
    newest_term: AtomicU64,
    /// When the first write of each term was acknowledged.
    first_acks: Mutex<BTreeMap<u64, Instant>>,
    /// Responses with fewer acknowledgements than a majority, and their terms.
    below_quorum: Mutex<Vec<(u64, String)>>,
    /// Responses that break the contract.
    violations: Mutex<Vec<String>>,
    /// Number of writes with an unknown result, by reason.
    unknown: Mutex<BTreeMap<String, usize>>,
    /// Number of refused writes, by reason.
    refused: Mutex<BTreeMap<String, usize>>,
    /// Time of the last acknowledgement, and the longest time without one since the last call of
    /// `longest_pause`.
    pause: Mutex<(Instant, Duration)>,
}

impl WriteLoad {
    pub fn start(name: &str, ports: &[u16], clients: usize) -> Self {
        Self::with_timeout("2s", name, ports, clients)
    }

    /// For tests in which every write must succeed, also on a machine that is busy otherwise.
    pub fn with_timeout(timeout: &'static str, name: &str, ports: &[u16], clients: usize) -> Self {
        let shared = Arc::new(Shared {
            timeout,
            ports: ports.to_vec(),
            stop: AtomicBool::new(false),
            acked: AtomicU64::new(0),
            acked_by: ports.iter().map(|_| AtomicU64::new(0)).collect(),
            newest_term: AtomicU64::new(0),
            first_acks: Mutex::default(),
            below_quorum: Mutex::default(),
            violations: Mutex::default(),
            unknown: Mutex::default(),
            refused: Mutex::default(),
            pause: Mutex::new((Instant::now(), Duration::ZERO)),
        });
        let client = |number: usize| {
            let shared = shared.clone();
            let name = format!("{name}-{number}");
            let thread = std::thread::Builder::new().name(name.clone());
            thread
                .spawn(move || Client::new(&shared, name, number).run())
                .unwrap()
        };
        Self {
            clients: (0..clients).map(client).collect(),
            shared,
        }
    }

    pub fn acked(&self) -> u64 {
        self.shared.acked.load(Ordering::Relaxed)
    }

    pub fn acked_by(&self, node: usize) -> u64 {
        self.shared.acked_by[node].load(Ordering::Relaxed)
    }

    /// Waits for `count` more acknowledged writes. Fails if writes stop, not if they are slow.
    pub fn wait_for_acks(&self, count: u64, when: &str) {
        let goal = self.acked() + count;
        while let before = self.acked()
            && before < goal
        {
            let what = format!("a write is acknowledged {when}");
            eventually(&what, WAIT_TIMEOUT, || {
                (self.acked() > before).then_some(())
            });
        }
    }

    /// Waits until each node has acknowledged another write. How many writes the nodes do in a
    /// certain time depends on the machine.
    pub fn wait_for_all_nodes(&self) {
        let acked = || (0..self.shared.ports.len()).map(|node| self.acked_by(node));
        let before: Vec<u64> = acked().collect();
        eventually("each node acknowledges a write", WAIT_TIMEOUT, || {
            acked()
                .zip(&before)
                .all(|(now, before)| now > *before)
                .then_some(())
        });
    }

    /// The newest term in which a write was acknowledged.
    pub fn newest_term(&self) -> u64 {
        self.shared.newest_term.load(Ordering::Relaxed)
    }

    /// When the first write of a term after `term` was acknowledged, if there is one.
    pub fn first_ack_after_term(&self, term: u64) -> Option<Instant> {
        let first = self.shared.first_acks.lock().unwrap();
        first.range(term + 1..).next().map(|(_, at)| *at)
    }

    /// Number of writes with an unknown result so far, by reason.
    pub fn unknown_reasons(&self) -> BTreeMap<String, usize> {
        self.shared.unknown.lock().unwrap().clone()
    }

    /// Number of refused writes so far, by reason.
    pub fn refusal_reasons(&self) -> BTreeMap<String, usize> {
        self.shared.refused.lock().unwrap().clone()
    }

    /// The longest time between two acknowledgements since the last call.
    pub fn longest_pause(&self) -> Duration {
        std::mem::take(&mut self.shared.pause.lock().unwrap().1)
    }

    /// Stops the clients and returns all their writes. Panics if a response broke the contract.
    pub fn finish(mut self) -> Vec<Operation> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let clients = self.clients.drain(..);
        let writes = clients.flat_map(|client| client.join().unwrap()).collect();
        let mut violations = self.shared.violations.lock().unwrap();
        // A deposed leader learns of a commit from the next leader, and knows fewer
        // acknowledgements than a majority. Then there is a newer term.
        let below_quorum = std::mem::take(&mut *self.shared.below_quorum.lock().unwrap());
        let below_quorum = below_quorum
            .into_iter()
            .filter(|(term, _)| *term >= self.newest_term());
        violations.extend(
            below_quorum.map(|(_, response)| format!("acked without a majority: {response}")),
        );
        assert!(
            violations.is_empty(),
            "{} responses break the contract: {:#?}",
            violations.len(),
            violations
        );
        writes
    }
}

/// Stops the clients also when a test fails.
impl Drop for WriteLoad {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

struct Client<'a> {
    shared: &'a Shared,
    name: String,
    number: usize,
    connections: Vec<Option<Connection>>,
}

impl<'a> Client<'a> {
    fn new(shared: &'a Shared, name: String, number: usize) -> Self {
        let connections = shared.ports.iter().map(|_| None).collect();
        Self {
            shared,
            name,
            number,
            connections,
        }
    }

    fn run(mut self) -> Vec<Operation> {
        let mut operations = Vec::new();
        let mut sequence = 0_u64;
        while !self.shared.stop.load(Ordering::Relaxed) {
            let node = (self.number + usize::try_from(sequence).unwrap()) % self.connections.len();
            let action = Action::Change(self.build_change(sequence));
            sequence += 1;
            let call_ns = now_ns();
            let outcome = self.send(node, &action);
            let return_ns = now_ns();
            if let Outcome::Changed { term, .. } = outcome {
                self.record_ack(node, term);
            }
            let client = self.number as u64;
            operations.push(Operation {
                client,
                node: None,
                call_ns,
                return_ns,
                action,
                outcome,
            });
        }
        operations
    }

    fn build_change(&self, sequence: u64) -> Change {
        let value = format!("{}-{sequence}", self.name);
        let key = (self.number as u64 * 31 + sequence * 7) % KEYS;
        let other = format!("shared/{}", (key + 1) % KEYS);
        let key = format!("shared/{key}");
        if sequence.is_multiple_of(PAIRS_EVERY) {
            let pairs = vec![(key, format!("{value}-a")), (other, format!("{value}-b"))];
            return Change::Write { pairs };
        }
        Change::Put {
            key,
            value,
            condition: Condition::None,
        }
    }

    fn send(&mut self, node: usize, action: &Action) -> Outcome {
        let reused = self.connections[node]
            .take()
            .filter(|connection| !connection.is_closed());
        let lost = if reused.is_some() {
            "no response"
        } else {
            "no first answer"
        };
        let connection = reused.map_or_else(|| Connection::open(self.shared.ports[node]), Ok);
        let Ok(mut connection) = connection else {
            std::thread::sleep(PAUSE_AFTER_REFUSAL);
            *self
                .shared
                .refused
                .lock()
                .unwrap()
                .entry(NO_CONNECTION.to_owned())
                .or_default() += 1;
            return Outcome::NotApplied;
        };
        let started = Instant::now();
        let latest = parse_duration(self.shared.timeout).unwrap() + TIMEOUT_GRACE;
        let request = request(action, self.shared.timeout).timeout(2 * latest);
        let response = connection.exchange(&request);
        let elapsed = started.elapsed();
        let response = match response {
            Ok(response) => response,
            Err(error) => return self.record_unknown(&format!("{lost}: {:?}", error.kind())),
        };
        if elapsed > latest {
            let timeout = self.shared.timeout;
            self.record_violation(format!(
                "a write with timeout={timeout} took {elapsed:?}: {response}"
            ));
        }
        if response.header("connection") != Some("close") {
            self.connections[node] = Some(connection);
        }
        self.record_response(action, &response)
    }

    fn record_response(&self, action: &Action, response: &Response) -> Outcome {
        let outcome = outcome(action, response);
        match (response.status, &outcome) {
            (200, Some(_)) => {
                let json = response.json();
                let acks = json["acks"].as_array().cloned().unwrap_or_default();
                let durable = acks.iter().filter(|ack| ack["state"] == "durable").count() as u64;
                if Some(durable) < json["quorum"].as_u64() {
                    let term = json["term"].as_u64().unwrap();
                    self.shared
                        .below_quorum
                        .lock()
                        .unwrap()
                        .push((term, response.to_string()));
                }
            }
            (_, Some(Outcome::NotApplied)) => {
                let is_closed = response.status == 408 && response.code() == "shutting_down";
                let reason = if is_closed {
                    CLOSED.to_owned()
                } else {
                    response.code()
                };
                *self
                    .shared
                    .refused
                    .lock()
                    .unwrap()
                    .entry(reason)
                    .or_default() += 1;
            }
            (504, Some(Outcome::Unknown)) => {
                // Remove ports, indexes and times, so that equal reasons are counted together.
                let detail = response
                    .field("detail")
                    .as_str()
                    .unwrap_or_default()
                    .to_owned();
                self.record_unknown(
                    &detail.replace(|character: char| character.is_ascii_digit(), "0"),
                );
            }
            _ => self.record_violation(response.to_string()),
        }
        outcome.unwrap_or(Outcome::Unknown)
    }

    fn record_ack(&self, node: usize, term: u64) {
        let now = Instant::now();
        self.shared.acked.fetch_add(1, Ordering::Relaxed);
        let mut pause = self.shared.pause.lock().unwrap();
        pause.1 = pause.1.max(now.saturating_duration_since(pause.0));
        pause.0 = pause.0.max(now);
        drop(pause);
        self.shared.acked_by[node].fetch_add(1, Ordering::Relaxed);
        if term > self.shared.newest_term.fetch_max(term, Ordering::Relaxed) {
            self.shared
                .first_acks
                .lock()
                .unwrap()
                .entry(term)
                .or_insert(now);
        }
    }

    fn record_unknown(&self, reason: &str) -> Outcome {
        *self
            .shared
            .unknown
            .lock()
            .unwrap()
            .entry(reason.to_owned())
            .or_default() += 1;
        Outcome::Unknown
    }

    fn record_violation(&self, what: String) {
        self.shared.violations.lock().unwrap().push(what);
    }
}
