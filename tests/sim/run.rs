//! One run: bootstrap a cluster, write and read during faults, heal all faults, wait until the
//! nodes converge, write and read again, and check the history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::Request;
use bitacora::node::NodeError;
use bitacora_consensus::{Consensus, Role, Status};
use bitacora_os::fake::Tear;
use bitacora_os::scope::Scope;
use bitacora_state::StateView;
use bitacora_telemetry::Metrics;
use bitacora_types::RaftId;
use bitacora_verify::{
    Action, Change, Condition, Consistency, Found, History, Item, Operation, Outcome, Scan, judge,
};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::bank::{self, Bank, Money};
use crate::checks::Checks;
use crate::client::Clients;
use crate::counter::{self, Counter};
use crate::disks::Rot;
use crate::filler;
use crate::forgetting::Copy;
use crate::holder::Holder;
use crate::host::{Host, mix};
use crate::locker::Locker;
use crate::net::Net;
use crate::operator::Hurry;
use crate::plan::{Fault, Plan};
use crate::reader::{Reader, joined};
use crate::secrets::Secrets;
use crate::visitor::Visitor;
use crate::watcher::{Keys, Watcher};

/// Time between two checks of all nodes.
const TICK: Duration = Duration::from_millis(20);
/// openraft checks its own state once in this many checks.
const OPENRAFT_EVERY: u64 = 10;
/// Maximum time to bootstrap a cluster, and to recover after the last fault.
const SOON: Duration = Duration::from_secs(60);
const SERVED: u64 = 10;
/// Number of clients that read the log all the time.
const READERS: u64 = 2;
/// The client number for the reads of every key at the end.
const LAST_READER: u64 = 1_000_000;

/// The result of a run.
pub struct Report {
    pub counts: BTreeMap<&'static str, u64>,
    pub violations: Vec<String>,
    pub digest: u64,
    pub trace: Option<Vec<String>>,
    pub simulated: Duration,
    pub history: History,
}

/// A scheduled event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Later {
    Start(usize),
    Release(usize),
    Heal,
    Calm,
    UsualDisk(usize),
    Room(usize),
    CrashedMidWrite(usize, Tear),
    Hurry(Hurry),
}

/// The cluster, and the state of its faults.
pub struct Run {
    pub plan: Arc<Plan>,
    pub net: Net,
    pub checks: Checks,
    pub hosts: Vec<Host>,
    pub random: StdRng,
    pub later: Vec<(Instant, Later)>,
    /// Members that are to be removed, and since when.
    pub leaving: BTreeMap<usize, Instant>,
    /// The node that lost its disk and does not vote again yet.
    pub lost_disk: Option<usize>,
    /// The corrupt byte on that disk, until it is detected or known to be harmless.
    pub rot: Option<Rot>,
    /// An older copy of a node's disk.
    pub copy: Option<Copy>,
    /// The node whose disk has lost entries that the node had acknowledged.
    pub forgot: Option<RaftId>,
    /// `None`: nodes and clients do not authenticate.
    pub secrets: Option<Secrets>,
    violations: Vec<String>,
}

/// Runs a plan.
pub async fn run(plan: Plan) -> Report {
    let began = Instant::now();
    let plan = Arc::new(plan);
    let checks = Checks::new(plan.nodes());
    let net = Net::new(mix(plan.seed, 0x6e65_7400), plan.weather, &plan.urls(), &checks);
    let metrics = Arc::new(Metrics::new());
    let hosts = (0..plan.nodes()).map(|at| Host::new(at, &plan, &net, &metrics)).collect();
    let random = StdRng::seed_from_u64(mix(plan.seed, 0xfa17));
    let mut run = Run {
        plan: plan.clone(),
        net: net.clone(),
        checks,
        hosts,
        random,
        later: Vec::new(),
        leaving: BTreeMap::new(),
        lost_disk: None,
        rot: None,
        copy: None,
        forgot: None,
        secrets: None,
        violations: Vec::new(),
    };
    let history = Arc::new(Mutex::new(History::default()));
    let (running, told) = watch::channel(true);
    let clients = Clients {
        net: net.clone(),
        plan: plan.clone(),
        history: history.clone(),
        broken: Arc::default(),
        running: told,
        known: None,
    };
    run.make_secret();
    run.found().await;
    let people = Scope::new(mix(plan.seed, 0x70656f));
    for number in 0..plan.clients as u64 {
        let _client = people.spawn(clients.clone().run(number));
    }
    let from = run.first_index();
    history.lock().unwrap().head.log_from = from;
    let readers = (0..READERS).map(|number| people.spawn(Reader::new(&clients, number).run()));
    let readers: Vec<_> = readers.collect();
    let watcher = people.spawn(Watcher::new(&clients).run());
    let counter = people.spawn(Counter::new(&clients).run());
    let bank = people.spawn(Bank::new(&clients).run());
    let holders = Holder::two(&clients).map(|holder| people.spawn(holder.run()));
    let lockers = Locker::all(&clients).into_iter().map(|locker| people.spawn(locker.run()));
    let lockers: Vec<_> = lockers.collect();
    let filler = (plan.state_max_bytes > 0).then(|| people.spawn(filler::run(clients.clone())));
    let visitor = plan.has_secret.then(|| people.spawn(Visitor::new(&clients).run()));
    run.break_things().await;
    run.recover().await;
    running.send_replace(false);
    // Without a cluster that serves, the clients would wait for it forever.
    if run.settle(&people, &clients).await {
        run.serve(&clients).await;
        let mut last_readers = Vec::new();
        for reader in readers {
            last_readers.push(reader.await.unwrap());
        }
        let watcher = watcher.await.unwrap();
        let (counted, money) = (counter.await.unwrap(), bank.await.unwrap());
        for client in holders.into_iter().chain(lockers).chain(filler).chain(visitor) {
            client.await.unwrap();
        }
        run.finish(&clients, last_readers, watcher, (counted, money)).await;
        run.check_upgrade_gate().await;
        if plan.has_es_lider {
            run.check_journals(&clients).await;
            run.check_preferred_leader().await;
        }
    }
    for at in 0..run.hosts.len() {
        run.end(at, Tear::Everything).await;
    }
    people.end();
    let mut counts = net.counts();
    counts.extend(from_metrics(&metrics));
    counts.insert("leaders", run.checks.leaders());
    counts.insert("invariant_checks", run.checks.looks());
    counts.insert("membership_changes", run.checks.changes());
    let mut violations = run.checks.violations();
    violations.append(&mut run.violations);
    violations.extend(clients.broken.lock().unwrap().drain(..));
    let (digest, trace) = net.digest();
    let history = std::mem::take(&mut *history.lock().unwrap());
    Report { counts, violations, digest, trace, simulated: began.elapsed(), history }
}

/// Counters from the metrics of the nodes.
fn from_metrics(metrics: &Metrics) -> BTreeMap<&'static str, u64> {
    let text = metrics.render();
    let sum = |name: &str, labels: &[&str]| {
        let lines = text.lines().filter(|line| {
            line.starts_with(name) && labels.iter().all(|label| line.contains(label))
        });
        let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        values.sum::<f64>() as u64
    };
    let snapshots = "bitacora_snapshots_total";
    BTreeMap::from([
        ("snapshots", sum(snapshots, &["op=\"create\"", "result=\"ok\""])),
        ("snapshot_installs", sum(snapshots, &["op=\"install\"", "result=\"ok\""])),
    ])
}

impl Run {
    pub fn wrong(&mut self, what: String) {
        self.net.event(&what);
        if self.violations.len() < 20 {
            self.violations.push(what);
        }
    }

    pub fn start(&mut self, at: usize) {
        if self.hosts[at].process.is_some() {
            return;
        }
        // If all initial members have lost their disks and no other node responds, they bootstrap a
        // second cluster (docs/adr/0014). So the operator starts them in join mode.
        let founders = &self.hosts[..self.plan.founders];
        let joins = self.checks.looks() > 0 && !founders.iter().any(Host::has_identity);
        self.hosts[at].start(joins);
        if let Some(process) = &self.hosts[at].process {
            self.checks.began(at, process.inside.clone());
        }
    }

    pub async fn end(&mut self, at: usize, tear: Tear) {
        self.hosts[at].end(tear).await;
        self.checks.ended(at, true);
        self.later.retain(|(_, later)| *later != Later::Release(at));
    }

    pub fn after(&mut self, wait: Duration, later: Later) {
        self.later.push((Instant::now() + wait, later));
    }

    pub fn between(&mut self, min_ms: u64, max_ms: u64) -> Duration {
        Duration::from_millis(self.random.random_range(min_ms..=max_ms))
    }

    pub fn is_up(&self, at: usize) -> bool {
        self.hosts[at].process.is_some()
    }

    fn leads(&self, at: usize) -> bool {
        self.status(at).is_some_and(|status| status.role == Role::Leader)
    }

    pub fn consensus(&self, at: usize) -> Option<Consensus> {
        self.hosts[at].process.as_ref()?.inside.lock().unwrap().consensus.clone()
    }

    pub fn status(&self, at: usize) -> Option<Status> {
        Some(self.consensus(at)?.raft.status())
    }

    /// The running leader with the highest term.
    pub fn leader(&self) -> Option<usize> {
        let leaders = (0..self.hosts.len()).filter(|at| self.leads(*at));
        leaders.max_by_key(|at| self.status(*at).map(|status| status.term))
    }

    async fn found(&mut self) {
        (0..self.plan.founders).for_each(|at| self.start(at));
        let deadline = Instant::now() + SOON;
        while self.leader().is_none() {
            self.tick().await;
            if Instant::now() > deadline {
                self.wrong("no cluster was bootstrapped".to_owned());
                return;
            }
        }
    }

    /// The lowest index that a client's write can get.
    fn first_index(&self) -> Option<u64> {
        let last = self.status(self.leader()?)?.last?;
        Some(last.get() + 1)
    }

    pub async fn tick(&mut self) {
        tokio::time::sleep(TICK).await;
        self.checks.look();
        if self.checks.looks().is_multiple_of(OPENRAFT_EVERY) {
            self.hosts.iter().filter_map(|host| host.process.as_ref()).for_each(|process| {
                self.checks.look_into(process);
            });
        }
        self.accuse_nobody();
        self.notice_ends().await;
        let now = Instant::now();
        let crashed: Vec<_> = self.hosts.iter().map(|host| host.disk.has_crashed()).collect();
        let is_due = |what: &Later| matches!(what, Later::CrashedMidWrite(at, _) if crashed[*at]);
        let (due, later) = self.later.drain(..).partition(|(at, what)| *at <= now || is_due(what));
        self.later = later;
        for (_, what) in due {
            self.do_later(what).await;
        }
        self.notice_return();
        self.change_secret();
    }

    async fn do_later(&mut self, what: Later) {
        match what {
            Later::Start(at) => self.start(at),
            Later::Release(at) => {
                if let Some(process) = &self.hosts[at].process {
                    process.scope.release();
                }
            }
            Later::Heal => self.net.heal(),
            Later::Hurry(hurry) => self.go_on(hurry),
            Later::Calm => self.net.set_weather(self.plan.weather),
            Later::UsualDisk(at) => self.hosts[at].pace.set(self.plan.disk_us),
            Later::Room(at) => self.hosts[at].disk.set_size(u64::MAX),
            Later::CrashedMidWrite(at, tear) => {
                if self.is_up(at) {
                    if self.hosts[at].disk.has_crashed() {
                        let is_killed = tear == Tear::Everything;
                        let mid_write =
                            if is_killed { "kills_mid_write" } else { "power_losses_mid_write" };
                        self.net.count(mid_write);
                    }
                    self.end(at, tear).await;
                    let wait = self.between(50, 4_000);
                    self.after(wait, Later::Start(at));
                }
            }
        }
    }

    /// Handles nodes that have exited.
    async fn notice_ends(&mut self) {
        for at in 0..self.hosts.len() {
            let Some(exit) = self.hosts[at].process.as_ref().and_then(|p| p.exit()) else {
                continue;
            };
            match exit {
                Ok(()) => {
                    self.net.count("stops");
                    self.end(at, Tear::Everything).await;
                    let wait = self.between(20, 2_000);
                    self.after(wait, Later::Start(at));
                }
                Err(NodeError::Removed { .. }) => {
                    self.net.count("removed_nodes_exited");
                    self.lose_disk(at).await;
                }
                // A full disk does not stop a running node, but a node with an empty disk cannot
                // start if the disk is full.
                Err(error)
                    if error.is_disk_failure()
                        && (self.hosts[at].disk.has_failed()
                            || !matches!(error, NodeError::Disk(_))) =>
                {
                    self.net.count("exits_on_disk_failure");
                    // In half of the cases the machine keeps its power. Then the data of the failed
                    // call is only in its memory.
                    let goes_on: bool = self.random.random();
                    let tear = if goes_on { Tear::Everything } else { self.some_tear() };
                    self.end(at, tear).await;
                    let wait = self.between(50, 2_000);
                    self.after(wait, Later::Start(at));
                }
                Err(_) if self.hosts[at].disk.has_crashed() => {}
                Err(error) if error.is_damage() && self.ended_by_rot(at, &error).await => {}
                Err(error) => {
                    self.wrong(format!("{at} exited: {error}"));
                    self.end(at, Tear::Everything).await;
                    self.after(Duration::from_secs(1), Later::Start(at));
                }
            }
        }
    }

    async fn break_things(&mut self) {
        let deadline = Instant::now() + self.plan.faults_for;
        let (min, max) = self.plan.calm;
        let mut next = Instant::now() + Duration::from_secs(1);
        while Instant::now() < deadline {
            self.tick().await;
            if Instant::now() >= next {
                let fault = self.next_fault();
                self.play(fault).await;
                let calm = self.random.random_range(min..=max);
                next = Instant::now() + calm;
            }
        }
    }

    fn next_fault(&mut self) -> Fault {
        let weights = &self.plan.faults.0;
        let total: u32 = weights.iter().map(|(_, weight)| weight).sum();
        let mut ticket = self.random.random_range(0..total);
        for (fault, weight) in weights {
            if ticket < *weight {
                return *fault;
            }
            ticket -= weight;
        }
        Fault::Heal
    }

    fn some_tear(&mut self) -> Tear {
        let all = [Tear::Nothing, Tear::Prefix, Tear::Sectors, Tear::Zeroed, Tear::Garbage];
        all[self.random.random_range(0..all.len())]
    }

    /// A random running node. In one of three cases the leader.
    fn some_node(&mut self) -> Option<usize> {
        if self.random.random_range(0..3) == 0
            && let Some(leader) = self.leader()
        {
            return Some(leader);
        }
        let up: Vec<_> = (0..self.hosts.len()).filter(|at| self.is_up(*at)).collect();
        if up.is_empty() { None } else { Some(up[self.random.random_range(0..up.len())]) }
    }

    async fn play(&mut self, fault: Fault) {
        let Some(at) = self.some_node() else { return };
        if self.do_play(fault, at).await {
            self.net.event(&format!("fault {fault:?} {at}"));
            self.net.count("faults");
            self.net.count(fault.name());
        }
    }

    /// Returns whether the fault took place.
    async fn do_play(&mut self, fault: Fault, at: usize) -> bool {
        match fault {
            Fault::Kill if self.random.random() => self.stop_mid_write(at, Tear::Everything),
            Fault::Kill => {
                self.end(at, Tear::Everything).await;
                let wait = self.between(20, 5_000);
                self.after(wait, Later::Start(at));
                self.net.count("crashes");
            }
            Fault::PowerLoss => self.lose_power(at).await,
            Fault::PowerLossOfAll => {
                for at in 0..self.hosts.len() {
                    if self.is_up(at) {
                        self.lose_power(at).await;
                    }
                }
            }
            Fault::PowerLossMidWrite => {
                let tear = self.some_tear();
                self.stop_mid_write(at, tear);
                self.net.count("power_losses");
            }
            Fault::Pause => {
                if let Some(process) = &self.hosts[at].process {
                    process.scope.hold();
                }
                let wait = self.between(50, 3_000);
                self.after(wait, Later::Release(at));
            }
            Fault::CutOff | Fault::CutOneWay | Fault::Bridge | Fault::Split => self.cut(fault, at),
            Fault::Heal => {
                self.net.heal();
                return false;
            }
            Fault::Weather => {
                let mut weather = self.plan.weather;
                weather.loss = self.random.random_range(20..300);
                weather.delay_max_us = self.random.random_range(1_000..200_000);
                weather.doubled = self.random.random_range(0..200);
                self.net.set_weather(weather);
                let wait = self.between(200, 6_000);
                self.after(wait, Later::Calm);
            }
            Fault::SlowDisk => {
                self.hosts[at].pace.set((20_000, 400_000));
                let wait = self.between(200, 5_000);
                self.after(wait, Later::UsualDisk(at));
            }
            Fault::DiskError => {
                let call = self.hosts[at].disk.calls() + self.random.random_range(0..4);
                self.hosts[at].disk.fail_at(call);
            }
            Fault::FullDisk => self.fill_disk(at),
            Fault::Rot => return self.rot_disk(at).await,
            Fault::LosesDisk => return self.take_disk(at).await,
            Fault::Forgets => return Box::pin(self.forget(at)).await,
            Fault::Stop => {
                if let Some(process) = &mut self.hosts[at].process {
                    process.ask_to_stop();
                }
            }
            Fault::Transfer => return self.transfer(),
            Fault::Join => return self.join(),
            Fault::Remove => return self.remove(at),
            Fault::Hurry => return self.hurry(at),
            Fault::ClockJump => {
                let by = self.random.random_range(-3_600_000..=3_600_000);
                self.hosts[at].jump_clock(by);
            }
        }
        true
    }

    /// Crashes the machine during one of its next disk calls. The call may take effect in part.
    fn stop_mid_write(&mut self, at: usize, tear: Tear) {
        let call = self.hosts[at].disk.calls() + self.random.random_range(0..12);
        self.hosts[at].disk.crash_at(call);
        let wait = self.between(1_000, 3_000);
        self.after(wait, Later::CrashedMidWrite(at, tear));
        self.net.count("crashes");
    }

    async fn lose_power(&mut self, at: usize) {
        let tear = self.some_tear();
        self.end(at, tear).await;
        let wait = self.between(20, 5_000);
        self.after(wait, Later::Start(at));
        self.net.count("crashes");
        self.net.count("power_losses");
    }

    fn cut(&mut self, fault: Fault, at: usize) {
        let all = 0..self.hosts.len();
        let others = all.clone().filter(|other| *other != at);
        let cuts: Vec<_> = match fault {
            Fault::CutOff => others.flat_map(|other| [(at, other), (other, at)]).collect(),
            Fault::CutOneWay if self.random.random() => others.map(|other| (at, other)).collect(),
            Fault::CutOneWay => others.map(|other| (other, at)).collect(),
            // Only `at` reaches all nodes.
            Fault::Bridge => others
                .clone()
                .flat_map(|one| others.clone().map(move |other| (one, other)))
                .filter(|(one, other)| one % 2 != other % 2)
                .collect(),
            _ => {
                let side: Vec<bool> = all.clone().map(|_| self.random.random()).collect();
                all.clone()
                    .flat_map(|one| all.clone().map(move |other| (one, other)))
                    .filter(|(one, other)| side[*one] != side[*other])
                    .collect()
            }
        };
        self.net.cut(cuts);
        let wait = self.between(200, 8_000);
        self.after(wait, Later::Heal);
    }

    /// Heals all faults, and starts the nodes that were to start later.
    async fn recover(&mut self) {
        self.net.heal();
        let mut calm = self.plan.weather;
        (calm.loss, calm.slow_one_in) = (0, 0);
        self.net.set_weather(calm);
        self.net.event("all faults healed");
        let later = std::mem::take(&mut self.later);
        for (_, what) in later {
            match what {
                Later::Start(_) | Later::Release(_) => self.do_later(what).await,
                Later::CrashedMidWrite(at, tear) => {
                    self.end(at, tear).await;
                    self.start(at);
                }
                Later::Heal
                | Later::Calm
                | Later::UsualDisk(_)
                | Later::Room(_)
                | Later::Hurry(_) => {}
            }
        }
        self.mend_disks();
        for process in self.hosts.iter().filter_map(|host| host.process.as_ref()) {
            process.scope.release();
        }
        let lasts = Instant::now() + Duration::from_secs(5);
        while Instant::now() < lasts {
            self.tick().await;
        }
    }

    /// The members, as the newest leader knows them. `None` until all of them have applied the same
    /// entries, no membership change is unfinished, and no other node runs.
    pub fn converged(&self) -> Option<Vec<usize>> {
        let leads = self.leader()?;
        let leader = self.status(leads)?;
        if self.consensus(leads)?.cluster.is_changing() {
            return None;
        }
        let mut members = Vec::new();
        for member in leader.members.iter() {
            let at = (0..self.hosts.len()).find(|at| Plan::name(*at) == member.name)?;
            let status = self.status(at)?;
            if status.applied != leader.last || status.term != leader.term {
                return None;
            }
            // Two members have this name: a lost disk is not replaced yet.
            if members.contains(&at) {
                return None;
            }
            members.push(at);
        }
        let runs_in_vain = |at: &usize| self.is_up(*at) && !members.contains(at);
        (0..self.hosts.len()).find(runs_in_vain).is_none().then_some(members)
    }

    /// Waits until the cluster has recovered. Returns whether it did.
    async fn settle(&mut self, people: &Scope, clients: &Clients) -> bool {
        // A node that was far behind when the faults ended may need two snapshots.
        let within = SOON + self.plan.decoding * 2;
        let deadline = Instant::now() + within;
        loop {
            self.tick().await;
            if people.alive() == 0 && self.converged().is_some() {
                return true;
            }
            if Instant::now() > deadline {
                let all: Vec<_> = (0..self.hosts.len()).map(|at| self.status(at)).collect();
                let told: Vec<_> = all
                    .iter()
                    .map(|status| status.as_ref().map(|s| (s.role, s.term, s.last, s.applied)))
                    .collect();
                let who = self.checks.voters();
                self.wrong(format!("no convergence within {within:?}: {told:?}, voters {who:?}"));
                let silent = |at: &usize| self.is_up(*at) && told[*at].is_none();
                let silent: Vec<_> = (0..self.hosts.len()).filter(silent).collect();
                for at in silent {
                    let ready = Request::get("/readyz").body(Bytes::new()).unwrap();
                    let said = clients.ask(at, ready).await;
                    let said = said.map(|it| String::from_utf8_lossy(&it.body).into_owned());
                    self.wrong(format!("{at} is not ready: {said:?}"));
                }
                return false;
            }
        }
    }

    /// Writes and reads through every member.
    async fn serve(&mut self, clients: &Clients) {
        let members = self.converged().unwrap_or_default();
        for number in 0..SERVED {
            for at in &members {
                let (key, value) = (format!("end-{number}"), format!("end-{at}-{number}"));
                let condition = Condition::None;
                let put = Change::Put { key: key.clone(), value: value.clone(), condition };
                // Clients with an odd number ask the node to forward requests, the others do not.
                let client = 1000 + number;
                let (put, _) = clients.one(client, *at, Action::Change(put)).await;
                let (key_again, condition) = (key.clone(), Condition::Absent);
                let refused = Change::Put { key: key_again, value: value + "b", condition };
                let (refused, _) = clients.one(client, *at, Action::Change(refused)).await;
                let get = Action::Get { key, consistency: Consistency::Linearizable };
                let (get, _) = clients.one(client, *at, get).await;
                let served = matches!(put, Outcome::Changed { .. })
                    && matches!(refused, Outcome::PreconditionFailed { .. })
                    && matches!(get, Outcome::Read { found: Some(_), .. });
                if !served {
                    let answers = format!("{put:?} {refused:?} {get:?}");
                    self.wrong(format!("{at} does not serve after the faults: {answers}"));
                }
            }
            self.tick().await;
        }
    }

    /// Adds a read of every key at the end of the history, with the final state of one node. The
    /// effects of entries must be there even if the log was trimmed.
    fn read_all(&self, history: &mut History) {
        let Some(scan) = history.scans.first() else { return };
        let mut keys = BTreeSet::new();
        for operation in &history.operations {
            match &operation.action {
                Action::Get { key, .. }
                | Action::Change(Change::Put { key, .. } | Change::Delete { key, .. }) => {
                    keys.insert(key.clone());
                }
                Action::Change(Change::Write { pairs }) => {
                    keys.extend(pairs.iter().map(|(key, _)| key.clone()));
                }
            }
        }
        let at_ns = self.net.now_us() * 1000 + 1;
        let reads = keys.into_iter().map(|key| {
            let item = scan.items.iter().find(|item| item.key == key);
            let found = item
                .map(|item| Found { value: item.value.clone(), modify_index: item.modify_index });
            Operation {
                client: LAST_READER,
                node: Some(scan.node.clone()),
                call_ns: at_ns,
                return_ns: at_ns + 1,
                action: Action::Get { key, consistency: Consistency::Linearizable },
                outcome: Outcome::Read { index: scan.index, found },
            }
        });
        let reads: Vec<_> = reads.collect();
        history.operations.extend(reads);
    }

    fn has_leases(&self) -> bool {
        let members = self.converged().unwrap_or_default();
        members.is_empty() || self.views(&members).iter().any(|view| view.leases_len() > 0)
    }

    fn views(&self, members: &[usize]) -> Vec<StateView> {
        members.iter().map(|at| self.consensus(*at).unwrap().raft.view()).collect()
    }

    /// Collects the log and the final state of every member, and checks the history.
    async fn finish(
        &mut self,
        clients: &Clients,
        readers: Vec<Reader>,
        watcher: Watcher,
        (counted, money): (u64, Money),
    ) {
        let history = &clients.history;
        // The keys of a lease are deleted when it expires. Until then, the nodes and the watcher may differ.
        let deadline = Instant::now() + SOON;
        while Instant::now() < deadline && self.has_leases() {
            self.tick().await;
        }
        let people = Scope::new(0);
        if !self.settle(&people, clients).await {
            return;
        }
        let members = self.converged().unwrap_or_default();
        let index = |view: &StateView| view.applied().map_or(0, |at| at.index.get());
        // The leader may write entries of its own at any time, so the log is read up to these
        // views.
        let views = self.views(&members);
        let last = views.iter().map(index).max().unwrap_or(0);
        let mut parts = Vec::new();
        for reader in readers {
            parts.extend(reader.read_to(last, &members).await);
        }
        history.lock().unwrap().logs = joined(parts, last);
        let copy = watcher.read_to(last, &members).await;
        for (at, view) in members.into_iter().zip(views) {
            let item = |(key, entry): (&bitacora_types::Key, &bitacora_types::KeyEntry)| Item {
                key: key.text().into_owned(),
                value: String::from_utf8_lossy(entry.value().as_bytes()).into_owned(),
                modify_index: entry.numbers().modify_index.get(),
                create_index: Some(entry.numbers().create_index.get()),
                version: Some(entry.numbers().version),
            };
            let mut scan = Scan {
                node: Plan::name(at).to_string(),
                index: index(&view),
                items: view.iter().map(item).collect(),
            };
            let wanted = |item: &Item| (item.key.clone(), serde_json::to_value(item).unwrap());
            if scan.items.iter().map(wanted).collect::<Keys>() != copy {
                self.wrong(format!("the watcher has {copy:?}, {} has {:?}", scan.node, scan.items));
            }
            // The history checker does not know additions, so the counter and the accounts are checked here.
            let counts = scan.items.extract_if(.., |item| item.key == counter::KEY);
            let count: u64 = counts.map(|item| item.value.parse::<u64>().unwrap()).sum();
            if count != counted {
                self.wrong(format!("{} counted to {count}, not to {counted}", scan.node));
            }
            let accounts = scan.items.extract_if(.., |item| item.key.starts_with(bank::PREFIX));
            let accounts: Vec<i64> = accounts.map(|item| item.value.parse().unwrap()).collect();
            if accounts != money {
                self.wrong(format!("{} has {accounts:?}, not {money:?}", scan.node));
            }
            history.lock().unwrap().scans.push(scan);
        }
        self.read_all(&mut history.lock().unwrap());
        let verdict = judge(&history.lock().unwrap());
        if verdict.log.replayed {
            self.net.count("logs_replayed");
        }
        if !verdict.holds() {
            self.wrong(verdict.to_string());
        }
    }
}
