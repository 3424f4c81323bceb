//! Invariants of the internal state of the nodes, which must hold at every moment.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bitacora_consensus::Role;
use bitacora_consensus::raft::{Ack, Activity, WriteTimeline};
use bitacora_types::RaftId;

use crate::host::{Inside, Process};
use crate::log::term_of;
use crate::net::Answer;
use crate::plan::Plan;

/// Number of voter sets to remember. A change of voters takes effect when it is proposed, but the
/// previous voters may have committed the entries before it.
const ELECTORATES: usize = 4;

/// What is known about a node, across all its processes.
#[derive(Default)]
struct Seen {
    /// The running process.
    inside: Option<Arc<Mutex<Inside>>>,
    /// The last index on disk when the previous process exited.
    durable: Option<u64>,
    /// The last index on a disk that was lost. Entries may have been committed with this copy, so
    /// it counts until the node is replaced.
    lost: Option<u64>,
    /// See [`Seen::ever_had`].
    had: Option<u64>,
    /// Changes during a process if the node quarantines its data and rejoins.
    id: Option<RaftId>,
    /// This field and the next two are reset with each process. The term may go back, because a
    /// term that was not on disk was never sent to another node.
    term: u64,
    applied: Option<u64>,
    committed: Option<u64>,
}

impl Seen {
    fn log(&self) -> Option<bitacora_wal::Handle> {
        self.inside.as_ref()?.lock().unwrap().log.clone()
    }

    /// The last index that this node has on disk.
    fn durable(&self) -> Option<u64> {
        let now = match self.log() {
            Some(log) => log.synced().map(bitacora_types::Index::get),
            None => self.durable,
        };
        now.max(self.lost)
    }

    /// The highest index that this node has ever had, in its log or in a snapshot.
    fn ever_had(&mut self) -> Option<u64> {
        self.had = self.had.max(self.durable()).max(self.applied);
        self.had
    }
}

/// The state of a node at some index.
#[derive(Debug, Clone)]
#[expect(dead_code, reason = "shown when it contradicts another")]
struct Shown {
    hash: String,
    entry_term: u64,
    node: usize,
    now: f64,
}

/// The checks of one run. Clones share their state.
#[derive(Clone)]
pub struct Checks(Arc<Mutex<State>>);

struct State {
    seen: Vec<Seen>,
    leaders: BTreeMap<u64, usize>,
    /// Hash of the state by applied index.
    hashes: BTreeMap<u64, Shown>,
    /// The last different sets of voters, the newest at the end.
    electorates: VecDeque<Vec<usize>>,
    /// The term of the newest leader, and its voters.
    reign: (u64, Vec<usize>),
    /// The last index that any node has applied.
    applied: u64,
    violations: Vec<String>,
    began: tokio::time::Instant,
    looks: u64,
    changes: u64,
}

impl Checks {
    pub fn new(nodes: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            seen: (0..nodes).map(|_| Seen::default()).collect(),
            leaders: BTreeMap::new(),
            hashes: BTreeMap::new(),
            electorates: VecDeque::new(),
            reign: (0, Vec::new()),
            applied: 0,
            violations: Vec::new(),
            began: tokio::time::Instant::now(),
            looks: 0,
            changes: 0,
        })))
    }

    /// Called when a process starts.
    pub fn began(&self, node: usize, inside: Arc<Mutex<Inside>>) {
        let mut state = self.0.lock().unwrap();
        let seen = &mut state.seen[node];
        (seen.term, seen.applied, seen.committed) = (0, None, None);
        seen.inside = Some(inside);
    }

    /// Called when a process exits. `has_disk` is false if its disk is lost too.
    pub fn ended(&self, node: usize, has_disk: bool) {
        let mut state = self.0.lock().unwrap();
        let seen = &mut state.seen[node];
        let durable = seen.durable();
        seen.ever_had();
        (seen.durable, seen.inside) = (durable.filter(|_| has_disk), None);
        if !has_disk {
            seen.lost = durable;
        }
    }

    /// Called when a disk is corrupted. What it had counts until the node is replaced.
    pub fn damaged(&self, node: usize) {
        let seen = &mut self.0.lock().unwrap().seen[node];
        seen.lost = seen.durable();
    }

    /// Called when a node votes under a new id, or when its disk turns out to be intact. Its lost
    /// disk no longer counts.
    pub fn replaced(&self, node: usize) {
        self.0.lock().unwrap().seen[node].lost = None;
    }

    pub fn violated(&self, what: String) {
        self.0.lock().unwrap().violated(what);
    }

    pub fn violations(&self) -> Vec<String> {
        self.0.lock().unwrap().violations.clone()
    }

    /// How often the voters changed.
    pub fn changes(&self) -> u64 {
        self.0.lock().unwrap().changes
    }

    /// Number of terms with a leader.
    pub fn leaders(&self) -> u64 {
        self.0.lock().unwrap().leaders.len() as u64
    }

    pub fn looks(&self) -> u64 {
        self.0.lock().unwrap().looks
    }

    /// The newest voters, by their position in the list of nodes.
    pub fn voters(&self) -> Vec<usize> {
        self.0.lock().unwrap().reign.1.clone()
    }

    /// Called for each response of a node. An acknowledged write must be on the disks of a
    /// majority.
    pub fn answered(&self, node: usize, is_write: bool, answer: &Answer) {
        let number = |name: &str| answer.headers.get(name)?.to_str().ok()?.parse().ok();
        if !is_write || answer.status != 200 {
            return;
        }
        let Some(index) = number("bitacora-index") else { return };
        let mut state = self.0.lock().unwrap();
        state.look_at(node);
        state.is_durable(index, &format!("{node} acknowledged {index}"));
    }

    /// Called for each response to a candidate. A vote that is granted must be on the node's disk.
    pub fn voted(&self, node: usize, answer: &Answer) {
        let is_granted = answer.status == 200 && answer.body.last() == Some(&1);
        let mut state = self.0.lock().unwrap();
        let Some(inside) = state.seen[node].inside.clone().filter(|_| is_granted) else { return };
        let synced = inside.lock().unwrap().synced_term.load(Ordering::Relaxed);
        let term = term_of(&answer.body);
        if synced < term {
            state.violated(format!("{node} voted in term {term}, but its disk has term {synced}"));
        }
    }

    /// Checks every node.
    pub fn look(&self) {
        let mut state = self.0.lock().unwrap();
        state.looks += 1;
        for node in 0..state.seen.len() {
            state.look_at(node);
        }
        let applied = state.applied;
        state.is_durable(applied, &format!("{applied} was applied"));
        let old = applied.saturating_sub(20_000);
        state.hashes = state.hashes.split_off(&old);
    }

    /// Checks what a node shows in the web UI. Makes openraft check its own state, in a task of the
    /// node.
    pub fn look_into(&self, process: &Process) {
        let Some(consensus) = process.inside.lock().unwrap().consensus.clone() else { return };
        self.0.lock().unwrap().look_at_activity(&consensus.raft.activity());
        let state = self.0.clone();
        let _looked = process.scope.spawn(async move {
            if let Err(wrong) = consensus.raft.check().await {
                state.lock().unwrap().violated(format!("openraft invariant: {wrong}"));
            }
        });
    }
}

impl State {
    fn violated(&mut self, what: String) {
        let at = (tokio::time::Instant::now() - self.began).as_secs_f64();
        if self.violations.len() < 6 {
            self.violations.push(format!("after {at:.6} s: {what}"));
        }
    }

    fn look_at(&mut self, node: usize) {
        let Some(inside) = self.seen[node].inside.clone() else { return };
        let Some(consensus) = inside.lock().unwrap().consensus.clone() else { return };
        let (status, view) = (consensus.raft.status(), consensus.raft.view());
        let applied = view.applied().map(|at| at.index.get());
        let committed = status.committed.map(bitacora_types::Index::get);
        let term = status.term.get();
        if status.role == Role::Leader {
            let leader = *self.leaders.entry(term).or_insert(node);
            if leader != node {
                self.violated(format!("term {term} has two leaders, {leader} and {node}"));
            }
            self.note_voters(&status);
        }
        let seen = &mut self.seen[node];
        if seen.id.replace(consensus.cluster.identity().node)
            != Some(consensus.cluster.identity().node)
        {
            (seen.term, seen.applied, seen.committed) = (0, None, None);
        }
        let before = (seen.term, seen.committed, seen.applied);
        (seen.term, seen.committed, seen.applied) = (term, committed, applied);
        seen.ever_had();
        if term < before.0 || committed < before.1 || applied < before.2 {
            let now = (term, committed, applied);
            self.violated(format!(
                "{node} regressed: term, committed, applied {before:?} > {now:?}"
            ));
        }
        let Some(applied) = applied else { return };
        if applied > self.applied {
            self.applied = applied;
            // The leader that changed the voters may have stepped down since the last check.
            self.note_voters(&status);
        }
        let now = (tokio::time::Instant::now() - self.began).as_secs_f64();
        let entry_term = view.applied().map_or(0, |at| at.term.get());
        let shown = Shown { hash: view.hash().to_string(), entry_term, node, now };
        let known = self.hashes.entry(applied).or_insert_with(|| shown.clone());
        if known.hash != shown.hash {
            let (one, other) = (node, known.node);
            let what = format!("two states at {applied}: {shown:?} and {known:?}");
            let what = format!("{what}; {}", self.compare_logs(one, other, applied));
            self.violated(what);
        }
    }

    /// The web UI must not show a write on a disk that has never had it.
    fn look_at_activity(&mut self, activity: &Activity) {
        for WriteTimeline { position, acks, .. } in &activity.writes {
            let index = position.index.get();
            for (Ack { member, .. }, _) in acks.iter().filter(|(ack, _)| ack.after.is_some()) {
                let node = (0..self.seen.len()).find(|at| Plan::name(*at) == member.name);
                let had = node.and_then(|at| self.seen[at].ever_had());
                if had < Some(index) {
                    let name = &member.name;
                    self.violated(format!("the web UI shows {index} on {name}, which has {had:?}"));
                }
            }
        }
    }

    /// Finds the first difference between two logs.
    fn compare_logs(&self, one: usize, other: usize, upto: u64) -> String {
        let (Some(a), Some(b)) = (self.seen[one].log(), self.seen[other].log()) else {
            return "one of them does not run".to_owned();
        };
        let first =
            |log: &bitacora_wal::Handle| log.bounds().first.map_or(u64::MAX, |first| first.get());
        let from = first(&a).max(first(&b));
        for index in from..=upto {
            let at = bitacora_types::Index::new(index);
            let read =
                |log: &bitacora_wal::Handle| log.read(at, at.next(), 1).ok()?.first().cloned();
            if read(&a) != read(&b) {
                return format!("they differ at {index}: {:?} and {:?}", read(&a), read(&b));
            }
        }
        format!("their logs are the same from {from}; {:?} and {:?}", a.bounds(), b.bounds())
    }

    fn note_voters(&mut self, status: &bitacora_consensus::Status) {
        let place = |member: &bitacora_consensus::Member| {
            (0..self.seen.len()).find(|at| Plan::name(*at) == member.name)
        };
        let voters = status.members.iter().filter(|member| member.is_voter);
        let voters: Vec<_> = voters.filter_map(|member| place(member)).collect();
        let term = status.term.get();
        if status.role == Role::Leader && term >= self.reign.0 {
            self.changes += u64::from(self.reign.1 != voters);
            self.reign = (term, voters.clone());
        }
        // Counts each voter set once: a deposed leader may still report its old one.
        self.electorates.retain(|known| *known != voters);
        self.electorates.push_back(voters);
        if self.electorates.len() > ELECTORATES {
            self.electorates.pop_front();
        }
    }

    fn is_durable(&mut self, index: u64, what: &str) {
        let has = |node: &&usize| self.seen[**node].durable() >= Some(index);
        let is_majority =
            |voters: &Vec<usize>| voters.iter().filter(has).count() > voters.len() / 2;
        if index == 0 || self.electorates.is_empty() || self.electorates.iter().any(is_majority) {
            return;
        }
        let on: Vec<_> = self.seen.iter().map(Seen::durable).collect();
        let voters = self.electorates.back().cloned();
        self.violated(format!("{what}, but the disks have {on:?} of {voters:?}"));
    }
}
