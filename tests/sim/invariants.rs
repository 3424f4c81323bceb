//! Invariants of the internal state of the nodes, which must hold at every moment.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bitacora_consensus::Role;
use bitacora_consensus::raft::{Ack, Activity, BlockedApply, WriteTimeline};
use bitacora_types::{Index, RaftId};

use crate::host::{NodeInternals, Process};
use crate::net::SimResponse;
use crate::plan::Plan;

/// Number of voter sets to remember. A change of voters takes effect when it is proposed, but the
/// previous voters may have committed the entries before it.
const VOTER_SETS_MAX: usize = 4;

#[derive(prost::Message)]
struct VoteResponse {
    #[prost(message, optional, tag = "1")]
    vote: Option<Vote>,
    #[prost(bool, tag = "3")]
    is_granted: bool,
}

#[derive(prost::Message)]
struct Vote {
    #[prost(uint64, tag = "1")]
    term: u64,
}

/// What is known about a node, across all its processes.
#[derive(Default)]
struct NodeRecord {
    /// The running process.
    internals: Option<Arc<Mutex<NodeInternals>>>,
    /// The last index on disk when the previous process exited.
    durable: Option<u64>,
    /// The last index on a disk that was lost. Entries may have been committed with this copy, so
    /// it counts until the node is replaced.
    lost: Option<u64>,
    /// See [`NodeRecord::update_high_water_mark`].
    high_water_mark: Option<u64>,
    /// Changes during a process if the node quarantines its data and rejoins.
    id: Option<RaftId>,
    /// The id under which the simulator has corrupted its state.
    corrupted: Option<RaftId>,
    /// The id under which it has needed a damaged value that the others may have removed.
    beyond_repair: Option<RaftId>,
    /// This field and the next two are reset with each restart, also within a process. The term
    /// may go back, because a term that was not on disk was never sent to another node.
    term: u64,
    applied: Option<u64>,
    committed: Option<u64>,
}

impl NodeRecord {
    fn log(&self) -> Option<bitacora_wal::Handle> {
        self.internals.as_ref()?.lock().unwrap().log.clone()
    }

    /// The last index that this node has on disk.
    fn durable(&self) -> Option<u64> {
        let now = match self.log() {
            Some(log) => log.synced_index().map(Index::get),
            None => self.durable,
        };
        now.max(self.lost)
    }

    /// The highest index that this node has ever had, in its log or in a snapshot.
    fn update_high_water_mark(&mut self) -> Option<u64> {
        self.high_water_mark = self.high_water_mark.max(self.durable()).max(self.applied);
        self.high_water_mark
    }
}

/// The state of a node at some index.
#[derive(Debug, Clone)]
#[expect(dead_code, reason = "shown when it contradicts another")]
struct StateSample {
    hash: String,
    entry_term: u64,
    node: usize,
    now: f64,
}

/// The checks of one run. Clones share their state.
#[derive(Clone)]
pub struct InvariantChecker(Arc<Mutex<State>>);

struct State {
    nodes: Vec<NodeRecord>,
    leaders: BTreeMap<u64, usize>,
    /// Hash of the state by applied index.
    hashes: BTreeMap<u64, StateSample>,
    /// The last different sets of voters, the newest at the end.
    voter_sets: VecDeque<Vec<usize>>,
    /// The term of the newest leader, and its voters.
    latest_leadership: (u64, Vec<usize>),
    /// The last index that any node has applied.
    applied: u64,
    /// The highest cutoff of the history that any node has applied.
    cutoff: Index,
    violations: Vec<String>,
    started: tokio::time::Instant,
    rounds: u64,
    voter_changes: u64,
    /// A node that runs a cluster of its own.
    outsider: Option<usize>,
}

impl InvariantChecker {
    pub fn new(nodes: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            nodes: (0..nodes).map(|_| NodeRecord::default()).collect(),
            leaders: BTreeMap::new(),
            hashes: BTreeMap::new(),
            voter_sets: VecDeque::new(),
            latest_leadership: (0, Vec::new()),
            applied: 0,
            cutoff: Index::default(),
            violations: Vec::new(),
            started: tokio::time::Instant::now(),
            rounds: 0,
            voter_changes: 0,
            outsider: None,
        })))
    }

    /// Called when a process starts.
    pub fn on_process_start(&self, node: usize, internals: Arc<Mutex<NodeInternals>>) {
        let mut state = self.0.lock().unwrap();
        let record = &mut state.nodes[node];
        record.term = 0;
        record.applied = None;
        record.committed = None;
        record.internals = Some(internals);
    }

    /// Called when a process exits. `has_disk` is false if its disk is lost too.
    pub fn on_process_exit(&self, node: usize, has_disk: bool) {
        let mut state = self.0.lock().unwrap();
        let record = &mut state.nodes[node];
        let durable = record.durable();
        record.update_high_water_mark();
        record.durable = if has_disk { durable } else { None };
        record.internals = None;
        if !has_disk {
            record.lost = durable;
        }
    }

    /// Called when a disk is corrupted. What it had counts until the node is replaced.
    pub fn on_disk_corrupted(&self, node: usize) {
        let record = &mut self.0.lock().unwrap().nodes[node];
        record.lost = record.durable();
    }

    pub fn on_state_corrupted(&self, node: usize) {
        let record = &mut self.0.lock().unwrap().nodes[node];
        record.corrupted = record.id;
    }

    /// Called when a node votes under a new id, or when its disk turns out to be intact. Its lost
    /// disk no longer counts.
    pub fn on_disk_replaced(&self, node: usize) {
        self.0.lock().unwrap().nodes[node].lost = None;
    }

    pub fn report_violation(&self, message: String) {
        self.0.lock().unwrap().report_violation(message);
    }

    pub fn violations(&self) -> Vec<String> {
        self.0.lock().unwrap().violations.clone()
    }

    /// How often the voters changed.
    pub fn voter_changes(&self) -> u64 {
        self.0.lock().unwrap().voter_changes
    }

    /// Number of terms with a leader.
    pub fn leaders(&self) -> u64 {
        self.0.lock().unwrap().leaders.len() as u64
    }

    /// The last index that any node has applied.
    pub fn applied(&self) -> u64 {
        self.0.lock().unwrap().applied
    }

    pub fn rounds(&self) -> u64 {
        self.0.lock().unwrap().rounds
    }

    /// The newest voters, by their position in the list of nodes.
    pub fn voters(&self) -> Vec<usize> {
        self.0.lock().unwrap().latest_leadership.1.clone()
    }

    /// Names the node whose writes are those of another cluster, if there is one.
    pub fn set_outsider(&self, node: Option<usize>) {
        self.0.lock().unwrap().outsider = node;
    }

    /// Called for each response of a node. An acknowledged write must be on the disks of a
    /// majority.
    pub fn check_response(&self, node: usize, is_write: bool, response: &SimResponse) {
        let number = |name: &str| response.headers.get(name)?.to_str().ok()?.parse().ok();
        if !is_write || response.status != 200 {
            return;
        }
        let Some(index) = number("bitacora-index") else {
            return;
        };
        let mut state = self.0.lock().unwrap();
        if state.outsider == Some(node) {
            return;
        }
        state.check_node(node);
        if !state.is_durable(index) {
            // The leader may have changed the voters, and the node that responds not know it yet.
            (0..state.nodes.len()).for_each(|other| state.check_node(other));
        }
        state.check_durable(index, &format!("{node} acknowledged {index}"));
    }

    /// Called for each response to a candidate. A vote that is granted must be on the node's disk.
    pub fn check_vote(&self, node: usize, response: &SimResponse) {
        let Ok(VoteResponse {
            vote: Some(Vote { term }),
            is_granted,
        }) = prost::Message::decode(response.body.clone())
        else {
            return;
        };
        if !is_granted {
            return;
        }
        let mut state = self.0.lock().unwrap();
        let Some(internals) = state.nodes[node].internals.clone() else {
            return;
        };
        let synced = internals
            .lock()
            .unwrap()
            .synced_term
            .load(Ordering::Relaxed);
        if synced < term {
            state.report_violation(format!(
                "{node} voted in term {term}, but its disk has term {synced}"
            ));
        }
    }

    /// Checks every node.
    pub fn check_all(&self) {
        let mut state = self.0.lock().unwrap();
        state.rounds += 1;
        for node in 0..state.nodes.len() {
            state.check_node(node);
        }
        let applied = state.applied;
        state.check_durable(applied, &format!("{applied} was applied"));
        let old = applied.saturating_sub(20_000);
        state.hashes = state.hashes.split_off(&old);
    }

    /// Checks what a node shows in the web UI. Makes openraft check its own state, in a task of the
    /// node.
    pub fn check_internals(&self, process: &Process) {
        let Some(consensus) = process.internals.lock().unwrap().consensus.clone() else {
            return;
        };
        self.0
            .lock()
            .unwrap()
            .check_activity(&consensus.raft.activity());
        let state = self.0.clone();
        let _task = process.scope.spawn(async move {
            if let Err(error) = consensus.raft.validate_state().await {
                state
                    .lock()
                    .unwrap()
                    .report_violation(format!("openraft invariant: {error}"));
            }
        });
    }
}

impl State {
    fn report_violation(&mut self, message: String) {
        let at = (tokio::time::Instant::now() - self.started).as_secs_f64();
        if self.violations.len() < 6 {
            self.violations.push(format!("after {at:.6} s: {message}"));
        }
    }

    fn check_node(&mut self, node: usize) {
        let Some(internals) = self.nodes[node].internals.clone() else {
            return;
        };
        let Some(consensus) = internals.lock().unwrap().consensus.clone() else {
            return;
        };
        let status = consensus.raft.status();
        let view = consensus.raft.view();
        let applied = view.applied().map(|at| at.index.get());
        let committed = status.committed.map(Index::get);
        let term = status.term.get();
        if status.role == Role::Leader {
            let leader = *self.leaders.entry(term).or_insert(node);
            if leader != node {
                self.report_violation(format!("term {term} has two leaders, {leader} and {node}"));
            }
            self.record_voters(&status);
        }
        let record = &mut self.nodes[node];
        if record.id.replace(consensus.cluster.identity().node)
            != Some(consensus.cluster.identity().node)
        {
            record.term = 0;
            record.applied = None;
            record.committed = None;
        }
        // A replay ends early at a damaged value, or on a full disk.
        if std::mem::take(&mut internals.lock().unwrap().has_restarted) {
            record.term = 0;
            record.applied = None;
            record.committed = None;
        }
        let before = (record.term, record.committed, record.applied);
        record.term = term;
        record.committed = committed;
        record.applied = applied;
        record.update_high_water_mark();
        if term < before.0 || committed < before.1 || applied < before.2 {
            let now = (term, committed, applied);
            self.report_violation(format!(
                "{node} regressed: term, committed, applied {before:?} > {now:?}"
            ));
        }
        let is_corrupted =
            |record: &NodeRecord| record.id.is_some() && record.corrupted == record.id;
        if is_corrupted(&self.nodes[node]) {
            return;
        }
        let divergence = consensus.raft.divergence();
        let may_dispute = self.nodes.iter().any(is_corrupted) && !divergence.is_fenced();
        self.cutoff = self.cutoff.max(view.cutoff().index);
        let record = &mut self.nodes[node];
        if matches!(consensus.raft.blocked_apply(), Some(BlockedApply::Damaged(at)) if at < self.cutoff)
        {
            record.beyond_repair = record.id;
        }
        let may_be_fenced = record.beyond_repair == record.id;
        let may_diverge = may_dispute || may_be_fenced;
        if !may_diverge && let Some(reason) = divergence.describe() {
            self.report_violation(format!("{node} falsely reports a divergence: {reason}"));
        }
        let Some(applied) = applied else { return };
        if applied > self.applied {
            self.applied = applied;
            // The leader that changed the voters may have stepped down since the last check.
            self.record_voters(&status);
        }
        let now = (tokio::time::Instant::now() - self.started).as_secs_f64();
        let entry_term = view.applied().map_or(0, |at| at.term.get());
        let sample = StateSample {
            hash: view.hash().to_string(),
            entry_term,
            node,
            now,
        };
        let known = self.hashes.entry(applied).or_insert_with(|| sample.clone());
        if known.hash != sample.hash {
            let one = node;
            let other = known.node;
            let message = format!("two states at {applied}: {sample:?} and {known:?}");
            let message = format!("{message}; {}", self.compare_logs(one, other, applied));
            self.report_violation(message);
        }
    }

    /// The web UI must not show a write on a disk that has never had it.
    fn check_activity(&mut self, activity: &Activity) {
        for WriteTimeline { position, acks, .. } in &activity.writes {
            let index = position.index.get();
            let acks = acks.iter().map(|voter| &voter.ack);
            for Ack { member, .. } in acks.filter(|ack| ack.latency.is_some()) {
                let node = (0..self.nodes.len()).find(|at| Plan::name(*at) == member.name);
                let high_water_mark = node.and_then(|at| self.nodes[at].update_high_water_mark());
                if high_water_mark < Some(index) {
                    let name = &member.name;
                    self.report_violation(format!(
                        "the web UI shows {index} on {name}, which has {high_water_mark:?}"
                    ));
                }
            }
        }
    }

    /// Finds the first difference between two logs.
    fn compare_logs(&self, one: usize, other: usize, upto: u64) -> String {
        let (Some(a), Some(b)) = (self.nodes[one].log(), self.nodes[other].log()) else {
            return "one of them does not run".to_owned();
        };
        let first =
            |log: &bitacora_wal::Handle| log.bounds().first.map_or(u64::MAX, |first| first.get());
        let from = first(&a).max(first(&b));
        for index in from..=upto {
            let at = Index::new(index);
            let read =
                |log: &bitacora_wal::Handle| log.read(at, at.next(), 1).ok()?.first().cloned();
            if read(&a) != read(&b) {
                return format!("they differ at {index}: {:?} and {:?}", read(&a), read(&b));
            }
        }
        format!(
            "their logs are the same from {from}; {:?} and {:?}",
            a.bounds(),
            b.bounds()
        )
    }

    fn record_voters(&mut self, status: &bitacora_consensus::Status) {
        let position = |member: &bitacora_consensus::Member| {
            (0..self.nodes.len()).find(|at| Plan::name(*at) == member.name)
        };
        let voters = status.members.iter().filter(|member| member.is_voter);
        let voters: Vec<_> = voters.filter_map(|member| position(member)).collect();
        let term = status.term.get();
        if status.role == Role::Leader && term >= self.latest_leadership.0 {
            self.voter_changes += u64::from(self.latest_leadership.1 != voters);
            self.latest_leadership = (term, voters.clone());
        }
        // Counts each voter set once: a deposed leader may still report its old one.
        self.voter_sets.retain(|known| *known != voters);
        self.voter_sets.push_back(voters);
        if self.voter_sets.len() > VOTER_SETS_MAX {
            self.voter_sets.pop_front();
        }
    }

    fn is_durable(&self, index: u64) -> bool {
        let has = |node: &&usize| self.nodes[**node].durable() >= Some(index);
        let is_majority =
            |voters: &Vec<usize>| voters.iter().filter(has).count() > voters.len() / 2;
        index == 0 || self.voter_sets.is_empty() || self.voter_sets.iter().any(is_majority)
    }

    fn check_durable(&mut self, index: u64, message: &str) {
        if self.is_durable(index) {
            return;
        }
        let on: Vec<_> = self.nodes.iter().map(NodeRecord::durable).collect();
        let voters = self.voter_sets.back().cloned();
        self.report_violation(format!(
            "{message}, but the disks have {on:?} of {voters:?}"
        ));
    }
}
