//! Clients that write and read continuously, and record the responses.
//!
//! Four clients share four keys. A new key replaces each key after some hundred operations, which
//! limits the search for an order of the operations. Every value is written once. A client that
//! gets no response from a node uses other nodes for a while.
//!
//! `bitacora_checker` checks the responses.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bitacora_checker::{Action, Change, Condition, Consistency, Operation, Outcome};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::support::cluster::Node;
use crate::support::history::{now_ns, outcome, request};
use crate::support::http::{Connection, Request, Response};

const GROUPS: usize = 8;
const CLIENTS_PER_GROUP: usize = 4;
const KEYS_PER_GROUP: usize = 4;
/// The number of operations before a new key replaces a key.
const OPERATIONS_PER_KEY: u64 = 400;
/// Mean time between a response and the next request.
const THINK_TIME: Duration = Duration::from_millis(15);
/// The timeout that a request gives to a node, and the time that a client waits for the node.
const SERVER_TIMEOUT: &str = "1s";
const CLIENT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a client avoids a node that did not respond.
const AVOID_DURATION: Duration = Duration::from_secs(2);
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_millis(10);

/// A request that was served through a majority.
#[derive(Debug, Clone, Copy)]
struct Served {
    is_change: bool,
    called: Instant,
    at: Instant,
}

/// A key in use.
#[derive(Debug, Clone, Copy, Default)]
struct Slot {
    generation: u64,
    operations: u64,
    /// The version of the last change that any client knows of.
    version: Option<u64>,
}

pub struct Shared {
    nodes: Vec<(String, u16)>,
    stop: AtomicBool,
    burst: AtomicBool,
    served: Mutex<Vec<Served>>,
    /// The reasons for refusals and unknown outcomes, with their counts.
    reasons: Mutex<BTreeMap<String, u64>>,
    /// Responses that break the contract.
    violations: Mutex<Vec<String>>,
    groups: Vec<Mutex<[Slot; KEYS_PER_GROUP]>>,
}

impl Shared {
    /// Returns the number of requests served in the last second.
    pub fn served_last_second(&self) -> usize {
        let served = self.served.lock().unwrap();
        served
            .iter()
            .rev()
            .take_while(|one| one.at.elapsed() < Duration::from_secs(1))
            .count()
    }

    /// Returns the time from `moment` to the acknowledgement of a change that was requested after
    /// it.
    pub fn next_ack(&self, moment: Instant) -> Option<Duration> {
        let served = self.served.lock().unwrap();
        let since = served.iter().rev().take_while(|one| one.at >= moment);
        let changes = since.filter(|one| one.is_change && one.called >= moment);
        changes.map(|one| one.at - moment).min()
    }

    pub fn reasons(&self) -> BTreeMap<String, u64> {
        self.reasons.lock().unwrap().clone()
    }

    fn record_reason(&self, reason: &str) {
        *self
            .reasons
            .lock()
            .unwrap()
            .entry(reason.to_owned())
            .or_default() += 1;
    }
}

/// The running clients.
pub struct Clients {
    pub shared: Arc<Shared>,
    threads: Vec<JoinHandle<Vec<Operation>>>,
}

impl Clients {
    pub fn start(seed: u64, nodes: &[Node]) -> Self {
        let shared = Arc::new(Shared {
            nodes: nodes
                .iter()
                .map(|node| (node.name.clone(), node.port))
                .collect(),
            stop: AtomicBool::new(false),
            burst: AtomicBool::new(false),
            served: Mutex::default(),
            reasons: Mutex::default(),
            violations: Mutex::default(),
            groups: (0..GROUPS).map(|_| Mutex::default()).collect(),
        });
        let client = |number: usize| {
            let client = Client::new(&shared, number, seed);
            let thread = std::thread::Builder::new().name(format!("client-{number}"));
            thread.spawn(move || client.run()).unwrap()
        };
        let threads = (0..GROUPS * CLIENTS_PER_GROUP).map(client).collect();
        Self { shared, threads }
    }

    /// Removes or restores the pauses between requests. Without pauses many requests are in flight.
    pub fn set_burst(&self, enabled: bool) {
        self.shared.burst.store(enabled, Ordering::Relaxed);
    }

    /// Returns one more client, which sends only the requests it is told to. Its number is unique,
    /// because every value contains the client's number.
    pub fn manual_client(&self) -> Client {
        Client::new(&self.shared, GROUPS * CLIENTS_PER_GROUP, 0)
    }

    /// Stops the clients. Returns all operations, and the responses that break the contract.
    pub fn finish(&mut self) -> (Vec<Operation>, Vec<String>) {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        let mut violations = Vec::new();
        for client in self.threads.drain(..) {
            match client.join() {
                Ok(mut operations) => all.append(&mut operations),
                Err(_) => violations.push("a client panicked".to_owned()),
            }
        }
        violations.append(&mut self.shared.violations.lock().unwrap());
        (all, violations)
    }
}

pub struct Client {
    shared: Arc<Shared>,
    number: usize,
    random: StdRng,
    values: u64,
    connections: Vec<Option<Connection>>,
    /// A node that did not respond, and until when the client avoids it.
    avoided: (usize, Instant),
    pub operations: Vec<Operation>,
}

impl Client {
    fn new(shared: &Arc<Shared>, number: usize, seed: u64) -> Self {
        Self {
            shared: shared.clone(),
            number,
            random: StdRng::seed_from_u64(seed ^ (number as u64 + 1) << 32),
            values: 0,
            connections: shared.nodes.iter().map(|_| None).collect(),
            avoided: (0, Instant::now()),
            operations: Vec::new(),
        }
    }

    fn run(mut self) -> Vec<Operation> {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let slots = [
                self.random_below(KEYS_PER_GROUP),
                self.random_below(KEYS_PER_GROUP),
            ];
            let action = self.choose(slots);
            let mut node = self.random_below(self.connections.len());
            if node == self.avoided.0 && Instant::now() < self.avoided.1 {
                node = (node + 1) % self.connections.len();
            }
            let outcome = self.execute(node, action);
            self.record_version(slots[0], &outcome);
            if !self.shared.burst.load(Ordering::Relaxed) {
                let think = u64::try_from(THINK_TIME.as_micros()).unwrap();
                let think = self.random.random_range(0..=2 * think);
                std::thread::sleep(Duration::from_micros(think));
            }
        }
        self.operations
    }

    fn random_below(&mut self, below: usize) -> usize {
        self.random.random_range(0..below)
    }

    /// Returns a value that no other client writes. Some values are several sectors long.
    pub fn fresh_value(&mut self) -> String {
        self.values += 1;
        let padding = if self.random_below(32) == 0 {
            self.random_below(8192)
        } else {
            self.random_below(100)
        };
        format!("{}-{}-{}", self.number, self.values, "v".repeat(padding))
    }

    fn choose(&mut self, slots: [usize; 2]) -> Action {
        let group = self.number % GROUPS;
        let shared = self.shared.clone();
        let mut all = shared.groups[group].lock().unwrap();
        let mut use_key = |slot: usize| {
            let state = &mut all[slot];
            state.operations += 1;
            if state.operations > OPERATIONS_PER_KEY {
                *state = Slot {
                    generation: state.generation + 1,
                    ..Slot::default()
                };
            }
            (
                format!("{group}/{slot}/{}", state.generation),
                state.version,
            )
        };
        let (key, version) = use_key(slots[0]);
        let guarded = version.map_or(Condition::Absent, Condition::ModifiedAt);
        let change = match self.random_below(100) {
            0..=29 => Change::Put {
                key,
                value: self.fresh_value(),
                condition: Condition::None,
            },
            30..=44 => Change::Put {
                key,
                value: self.fresh_value(),
                condition: guarded,
            },
            45..=54 if slots[0] != slots[1] => {
                let (other, _) = use_key(slots[1]);
                let pairs = vec![(key, self.fresh_value()), (other, self.fresh_value())];
                Change::Write { pairs }
            }
            45..=58 => Change::Delete {
                key,
                condition: Condition::None,
            },
            59..=61 => Change::Delete {
                key,
                condition: guarded,
            },
            62..=92 => {
                return Action::Get {
                    key,
                    consistency: Consistency::Linearizable,
                };
            }
            _ => {
                return Action::Get {
                    key,
                    consistency: Consistency::Stale,
                };
            }
        };
        Action::Change(change)
    }

    fn record_version(&self, slot: usize, outcome: &Outcome) {
        let version = match outcome {
            Outcome::Changed { index, .. } => Some(*index),
            Outcome::Read { found, .. } => found.as_ref().map(|found| found.modify_index),
            Outcome::PreconditionFailed { actual } => *actual,
            Outcome::NotApplied | Outcome::Unknown => return,
        };
        self.shared.groups[self.number % GROUPS].lock().unwrap()[slot].version = version;
    }

    /// Sends one request to a node and records the outcome.
    pub fn execute(&mut self, node: usize, action: Action) -> Outcome {
        let request = request(&action, SERVER_TIMEOUT).timeout(CLIENT_TIMEOUT);
        let called = Instant::now();
        let call_ns = now_ns();
        let response = self.exchange(node, &request);
        let at = Instant::now();
        let return_ns = now_ns();
        let outcome = match (response, &action) {
            (Ok(response), _) => self.record_response(&action, &response),
            (Err(_), Action::Get { .. }) => Outcome::Unknown,
            (Err(outcome), Action::Change(_)) => outcome,
        };
        let is_stale = matches!(
            &action,
            Action::Get {
                consistency: Consistency::Stale,
                ..
            }
        );
        if !is_stale && !matches!(outcome, Outcome::NotApplied | Outcome::Unknown) {
            // Deletes work while disks are full: they do not show that writes work.
            let is_change = matches!(outcome, Outcome::Changed { .. })
                && !matches!(&action, Action::Change(Change::Delete { .. }));
            self.shared.served.lock().unwrap().push(Served {
                is_change,
                called,
                at,
            });
        }
        let client = self.number as u64;
        let name = Some(self.shared.nodes[node].0.clone());
        let result = outcome.clone();
        self.operations.push(Operation {
            client,
            node: name,
            call_ns,
            return_ns,
            action,
            outcome,
        });
        result
    }

    fn exchange(&mut self, node: usize, request: &Request) -> Result<Response, Outcome> {
        let connection = match self.connections[node].take() {
            Some(connection) if !connection.is_closed() => Ok(connection),
            _ => Connection::open(self.shared.nodes[node].1),
        };
        let Ok(mut connection) = connection else {
            self.shared.record_reason("no connection");
            std::thread::sleep(PAUSE_AFTER_REFUSAL);
            return Err(Outcome::NotApplied);
        };
        match connection.exchange(request) {
            Ok(response) => {
                if response.header("connection") != Some("close") {
                    self.connections[node] = Some(connection);
                }
                Ok(response)
            }
            Err(error) => {
                self.shared
                    .record_reason(&format!("no response: {:?}", error.kind()));
                self.avoided = (node, Instant::now() + AVOID_DURATION);
                Err(Outcome::Unknown)
            }
        }
    }

    fn record_response(&self, action: &Action, response: &Response) -> Outcome {
        let Some(outcome) = outcome(action, response) else {
            let what = format!("{action:?} returned {response}");
            self.shared.violations.lock().unwrap().push(what);
            return Outcome::Unknown;
        };
        if matches!(outcome, Outcome::NotApplied | Outcome::Unknown) {
            self.shared.record_reason(&response.code());
            std::thread::sleep(PAUSE_AFTER_REFUSAL);
        }
        outcome
    }
}
