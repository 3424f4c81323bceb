//! One run: bootstrap a cluster, write and read during faults, heal all faults, wait until the
//! nodes converge, write and read again, and check the history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::Request;
use bitacora::node::NodeError;
use bitacora_checker::{
    Action, Change, Condition, Consistency, History, Operation, Outcome, Scan, ScannedKey,
    VersionedValue, check_history,
};
use bitacora_consensus::{Consensus, Role, Status};
use bitacora_os::fake::TearPolicy;
use bitacora_os::scope::SimulatedProcess;
use bitacora_state::StateView;
use bitacora_telemetry::Metrics;
use bitacora_types::{Index, RaftId};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::backups::BackupChecker;
use crate::bank::{self, Balances, BankClient};
use crate::client::ClientContext;
use crate::counter::{self, CounterClient};
use crate::disk_faults::BitFlip;
use crate::disk_rollback::DiskImage;
use crate::documents;
use crate::history_model::HistoryModel;
use crate::host::{Host, derive_seed};
use crate::invariants::InvariantChecker;
use crate::lease_client::LeaseClient;
use crate::lock_client::LockClient;
use crate::log_reader::{LogReader, contiguous_suffix};
use crate::net::{LinkFault, Net};
use crate::operator::MembershipChurn;
use crate::plan::{Fault, Plan};
use crate::quota_client;
use crate::secret_rotation::SecretRotation;
use crate::secrets;
use crate::token_client::TokenClient;
use crate::watcher::{Keys, Watcher};

/// Time between two checks of all nodes.
pub const TICK: Duration = Duration::from_millis(20);
/// openraft checks its own state once in this many checks.
const OPENRAFT_EVERY: u64 = 10;
/// Maximum time to bootstrap a cluster, and to recover after the last fault.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
const FINAL_ROUNDS: u64 = 10;
/// Timeout of a request that must succeed. That of the plan may be less than three round trips.
const FINAL_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of clients that read the log all the time.
const READERS: u64 = 2;
/// The client number for the reads of every key at the end.
const FINAL_READ_CLIENT: u64 = 1_000_000;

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
pub enum ScheduledEvent {
    Start(usize),
    Resume(usize),
    Heal,
    RestoreNetwork,
    RestoreDiskLatency(usize),
    FreeDiskSpace(usize),
    CrashedMidWrite(usize, TearPolicy),
    Churn(MembershipChurn),
}

/// The cluster, and the state of its faults.
pub struct Simulation {
    pub plan: Arc<Plan>,
    pub net: Net,
    pub checks: InvariantChecker,
    pub backups: BackupChecker,
    pub hosts: Vec<Host>,
    pub random: StdRng,
    pub scheduled: Vec<(Instant, ScheduledEvent)>,
    /// Members that are to be removed, and since when.
    pub leaving: BTreeMap<usize, Instant>,
    /// The node that lost its disk and does not vote again yet.
    pub lost_disk: Option<usize>,
    /// The corrupt byte on that disk, until it is detected or known to be harmless.
    pub bit_flip: Option<BitFlip>,
    /// The table with a flipped bit, and its host, until the file is removed.
    pub damaged_table: Option<(usize, std::path::PathBuf)>,
    /// See [`ClientContext::damaged_until`].
    pub damaged_until: Arc<Mutex<BTreeMap<usize, Instant>>>,
    /// The highest cutoff that a node has applied, or has acted on.
    pub highest_cutoff: Index,
    pub history_model: HistoryModel,
    /// Known when the clients have stopped.
    pub erased_secrets: Vec<String>,
    /// An older copy of a node's disk.
    pub disk_image: Option<DiskImage>,
    /// The node whose disk has lost entries that the node had acknowledged.
    pub rolled_back: Option<RaftId>,
    /// `None`: nodes and clients do not authenticate.
    pub secrets: Option<SecretRotation>,
    /// Shared by all nodes.
    metrics: Arc<Metrics>,
    violations: Vec<String>,
}

/// Runs a plan.
pub async fn run(plan: Plan) -> Report {
    let started = Instant::now();
    let plan = Arc::new(plan);
    let mut run = Simulation::new(plan.clone());
    let net = run.net.clone();
    let history = Arc::new(Mutex::new(History::default()));
    let (running, running_rx) = watch::channel(true);
    let clients = ClientContext {
        net: net.clone(),
        plan: plan.clone(),
        history: history.clone(),
        violations: Arc::default(),
        damaged_until: run.damaged_until.clone(),
        running: running_rx,
        last_read: None,
    };
    run.init_secret();
    run.bootstrap().await;
    let client_scope = SimulatedProcess::new(derive_seed(plan.seed, 0x70656f));
    for number in 0..plan.clients as u64 {
        let _client = client_scope.spawn(clients.clone().run(number));
    }
    let from = run.first_index();
    history.lock().unwrap().head.log_from = from;
    let readers =
        (0..READERS).map(|number| client_scope.spawn(LogReader::new(&clients, number).run()));
    let readers: Vec<_> = readers.collect();
    let watcher = client_scope.spawn(Watcher::new(&clients).run());
    let counter = client_scope.spawn(CounterClient::new(&clients).run());
    let bank = client_scope.spawn(BankClient::new(&clients).run());
    let lease_clients = LeaseClient::pair(&clients).map(|holder| client_scope.spawn(holder.run()));
    let lock_clients = LockClient::all(&clients)
        .into_iter()
        .map(|locker| client_scope.spawn(locker.run()));
    let documents = client_scope.spawn(documents::run(clients.clone()));
    let secrets = client_scope.spawn(secrets::run(clients.clone()));
    let deletes = client_scope.spawn(crate::deletes::run(clients.clone()));
    let lock_clients: Vec<_> = lock_clients.chain([documents, deletes]).collect();
    let filler =
        (plan.state_max_bytes > 0).then(|| client_scope.spawn(quota_client::run(clients.clone())));
    let token_client = plan
        .has_secret
        .then(|| client_scope.spawn(TokenClient::new(&clients).run()));
    run.run_fault_phase().await;
    run.heal_all().await;
    running.send_replace(false);
    let backup = run.take_backup();
    // Without a cluster that serves, the clients would wait for it forever.
    if run.wait_for_convergence(&client_scope, &clients).await {
        run.check_availability(&clients).await;
        let mut last_readers = Vec::new();
        for reader in readers {
            last_readers.push(reader.await.unwrap());
        }
        let watcher = watcher.await.unwrap();
        let counted = counter.await.unwrap();
        let balances = bank.await.unwrap();
        for client in lease_clients
            .into_iter()
            .chain(lock_clients)
            .chain(filler)
            .chain(token_client)
        {
            client.await.unwrap();
        }
        run.erased_secrets = secrets.await.unwrap();
        run.check_final_state(&clients, last_readers, watcher, (counted, balances))
            .await;
        if plan.is_legacy_mode {
            run.check_journals(&clients).await;
            run.check_preferred_leader().await;
        }
        run.check_lease_handover(&clients).await;
        run.check_replicate(&clients).await;
        run.check_backups_catch_up().await;
    }
    for at in 0..run.hosts.len() {
        run.kill_node(at, TearPolicy::Everything).await;
    }
    client_scope.kill();
    if let Some(backup) = backup {
        Box::pin(run.check_restores(&backup)).await;
    }
    Box::pin(run.check_lineage()).await;
    Box::pin(run.check_gray_failure()).await;
    Box::pin(run.check_illness()).await;
    Box::pin(run.check_overlapping_reads()).await;
    Box::pin(run.check_large_messages()).await;
    Box::pin(run.check_ages()).await;
    Box::pin(run.check_copies()).await;
    Box::pin(run.check_founder()).await;
    Box::pin(run.check_unmounted_share()).await;
    Box::pin(run.check_stale_reads()).await;
    Box::pin(run.check_tolerance()).await;
    if plan.has_secret {
        Box::pin(run.check_declared_tokens()).await;
    }
    let mut counts = net.counts();
    counts.extend(from_metrics(&run.metrics));
    counts.insert("leaders", run.checks.leaders());
    counts.insert("invariant_checks", run.checks.rounds());
    counts.insert("membership_changes", run.checks.voter_changes());
    let mut violations = run.violations();
    violations.extend(clients.violations.lock().unwrap().drain(..));
    let (digest, trace) = net.digest();
    let history = std::mem::take(&mut *history.lock().unwrap());
    Report {
        counts,
        violations,
        digest,
        trace,
        simulated: started.elapsed(),
        history,
    }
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
        (
            "value_cache_misses",
            sum("bitacora_value_cache_misses_total", &[]),
        ),
        (
            "snapshots",
            sum(snapshots, &["op=\"create\"", "result=\"ok\""]),
        ),
        (
            "snapshot_installs",
            sum(snapshots, &["op=\"install\"", "result=\"ok\""]),
        ),
    ])
}

impl Simulation {
    /// No node runs yet.
    pub fn new(plan: Arc<Plan>) -> Self {
        let checks = InvariantChecker::new(plan.nodes());
        let net = Net::new(
            derive_seed(plan.seed, 0x6e65_7400),
            plan.network,
            &plan.urls(),
            &checks,
        );
        let metrics = Arc::new(Metrics::new());
        Self {
            hosts: (0..plan.nodes())
                .map(|at| Host::new(at, &plan, &net, &metrics))
                .collect(),
            random: StdRng::seed_from_u64(derive_seed(plan.seed, 0xfa17)),
            backups: BackupChecker::new(derive_seed(plan.seed, 0xbac0)),
            plan,
            net,
            checks,
            scheduled: Vec::new(),
            leaving: BTreeMap::new(),
            lost_disk: None,
            bit_flip: None,
            damaged_table: None,
            damaged_until: Arc::default(),
            highest_cutoff: Index::default(),
            history_model: HistoryModel::default(),
            erased_secrets: Vec::new(),
            disk_image: None,
            rolled_back: None,
            secrets: None,
            metrics,
            violations: Vec::new(),
        }
    }

    pub fn violations(&self) -> Vec<String> {
        [self.checks.violations(), self.violations.clone()].concat()
    }

    pub fn report_violation(&mut self, message: String) {
        self.net.record_event(&message);
        if self.violations.len() < 20 {
            self.violations.push(message);
        }
    }

    pub fn start_node(&mut self, at: usize) {
        if self.hosts[at].process.is_some() {
            return;
        }
        // If all initial members have lost their disks and no other node responds, they bootstrap a
        // second cluster (docs/adr/0014). So the operator starts them in join mode.
        let initial_members = &self.hosts[..self.plan.initial_members];
        let joins = self.checks.rounds() > 0
            && self.plan.restore_from.is_none()
            && !initial_members.iter().any(Host::has_identity);
        self.check_durable_tables(at);
        self.hosts[at].start(joins, &self.backups.store);
        if let Some(process) = &self.hosts[at].process {
            self.checks.on_process_start(at, process.internals.clone());
        }
    }

    pub async fn kill_node(&mut self, at: usize, tear: TearPolicy) {
        self.hosts[at].kill(tear).await;
        self.checks.on_process_exit(at, true);
        self.scheduled
            .retain(|(_, pending)| *pending != ScheduledEvent::Resume(at));
    }

    pub fn schedule(&mut self, wait: Duration, pending: ScheduledEvent) {
        self.scheduled.push((Instant::now() + wait, pending));
    }

    pub fn random_duration(&mut self, min_ms: u64, max_ms: u64) -> Duration {
        Duration::from_millis(self.random.random_range(min_ms..=max_ms))
    }

    pub fn is_up(&self, at: usize) -> bool {
        self.hosts[at].process.is_some()
    }

    fn is_leader(&self, at: usize) -> bool {
        self.status(at)
            .is_some_and(|status| status.role == Role::Leader)
    }

    pub fn consensus(&self, at: usize) -> Option<Consensus> {
        self.hosts[at]
            .process
            .as_ref()?
            .internals
            .lock()
            .unwrap()
            .consensus
            .clone()
    }

    pub fn status(&self, at: usize) -> Option<Status> {
        Some(self.consensus(at)?.raft.status())
    }

    /// The running leader with the highest term.
    pub fn leader(&self) -> Option<usize> {
        let leaders = (0..self.hosts.len()).filter(|at| self.is_leader(*at));
        leaders.max_by_key(|at| self.status(*at).map(|status| status.term))
    }

    pub async fn bootstrap(&mut self) {
        (0..self.plan.initial_members).for_each(|at| self.start_node(at));
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        while self.leader().is_none() {
            self.tick().await;
            if Instant::now() > deadline {
                self.report_violation("no cluster was bootstrapped".to_owned());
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
        self.checks.check_all();
        if self.checks.rounds().is_multiple_of(OPENRAFT_EVERY) {
            self.hosts
                .iter()
                .filter_map(|host| host.process.as_ref())
                .for_each(|process| {
                    self.checks.check_internals(process);
                });
        }
        self.check_no_false_loss_reports();
        self.check_cutoffs();
        self.check_backups();
        self.record_damage();
        self.handle_exits().await;
        let now = Instant::now();
        let crashed: Vec<_> = self
            .hosts
            .iter()
            .map(|host| host.disk.has_crashed())
            .collect();
        let is_due = |event: &ScheduledEvent| match event {
            ScheduledEvent::CrashedMidWrite(at, _) => crashed[*at],
            _ => false,
        };
        let (due, pending) = self
            .scheduled
            .drain(..)
            .partition(|(at, event)| *at <= now || is_due(event));
        self.scheduled = pending;
        for (_, event) in due {
            self.handle_event(event).await;
        }
        self.poll_disk_replacement();
        self.rotate_secret();
    }

    async fn handle_event(&mut self, event: ScheduledEvent) {
        match event {
            ScheduledEvent::Start(at) => self.start_node(at),
            ScheduledEvent::Resume(at) => {
                if let Some(process) = &self.hosts[at].process {
                    process.scope.resume();
                }
            }
            ScheduledEvent::Heal => self.net.heal(),
            ScheduledEvent::Churn(churn) => self.continue_churn(churn),
            ScheduledEvent::RestoreNetwork => self.net.set_conditions(self.plan.network),
            ScheduledEvent::RestoreDiskLatency(at) => {
                self.hosts[at].disk_latency.set(self.plan.disk_latency_us)
            }
            ScheduledEvent::FreeDiskSpace(at) => self.hosts[at].disk.set_capacity(u64::MAX),
            ScheduledEvent::CrashedMidWrite(at, tear) => {
                if self.is_up(at) {
                    if self.hosts[at].disk.has_crashed() {
                        let is_killed = tear == TearPolicy::Everything;
                        let mid_write = if is_killed {
                            "kills_mid_write"
                        } else {
                            "power_losses_mid_write"
                        };
                        self.net.count(mid_write);
                    }
                    self.kill_node(at, tear).await;
                    let wait = self.random_duration(50, 4_000);
                    self.schedule(wait, ScheduledEvent::Start(at));
                }
            }
        }
    }

    /// Handles nodes that have exited.
    async fn handle_exits(&mut self) {
        for at in 0..self.hosts.len() {
            let Some(exit) = self.hosts[at].process.as_ref().and_then(|p| p.exit()) else {
                continue;
            };
            match exit {
                Ok(()) => {
                    self.net.count("stops");
                    self.kill_node(at, TearPolicy::Everything).await;
                    let wait = self.random_duration(20, 2_000);
                    self.schedule(wait, ScheduledEvent::Start(at));
                }
                Err(NodeError::Removed { .. }) => {
                    self.net.count("removed_nodes_exited");
                    self.wipe_disk(at).await;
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
                    let keeps_power: bool = self.random.random();
                    let tear = if keeps_power {
                        TearPolicy::Everything
                    } else {
                        self.random_tear()
                    };
                    self.kill_node(at, tear).await;
                    let wait = self.random_duration(50, 2_000);
                    self.schedule(wait, ScheduledEvent::Start(at));
                }
                Err(_) if self.hosts[at].disk.has_crashed() => {}
                Err(error)
                    if error.is_corruption() && self.handle_corruption_exit(at, &error).await => {}
                Err(error) => {
                    self.report_violation(format!("{at} exited: {error}"));
                    self.kill_node(at, TearPolicy::Everything).await;
                    self.schedule(Duration::from_secs(1), ScheduledEvent::Start(at));
                }
            }
        }
    }

    async fn run_fault_phase(&mut self) {
        let deadline = Instant::now() + self.plan.fault_duration;
        let (min, max) = self.plan.fault_interval;
        let mut next = Instant::now() + Duration::from_secs(1);
        while Instant::now() < deadline {
            self.tick().await;
            if Instant::now() >= next {
                let fault = self.next_fault();
                self.inject(fault).await;
                let interval = self.random.random_range(min..=max);
                next = Instant::now() + interval;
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

    pub fn random_tear(&mut self) -> TearPolicy {
        let all = [
            TearPolicy::Nothing,
            TearPolicy::Prefix,
            TearPolicy::Sectors,
            TearPolicy::Zeroed,
            TearPolicy::Garbage,
        ];
        all[self.random.random_range(0..all.len())]
    }

    /// A random running node. In one of three cases the leader.
    fn random_node(&mut self) -> Option<usize> {
        if self.random.random_range(0..3) == 0
            && let Some(leader) = self.leader()
        {
            return Some(leader);
        }
        let up: Vec<_> = (0..self.hosts.len()).filter(|at| self.is_up(*at)).collect();
        if up.is_empty() {
            None
        } else {
            Some(up[self.random.random_range(0..up.len())])
        }
    }

    async fn inject(&mut self, fault: Fault) {
        let Some(at) = self.random_node() else { return };
        if self.try_inject(fault, at).await {
            self.net.record_event(&format!("fault {fault:?} {at}"));
            self.net.count("faults");
            self.net.count(fault.name());
        }
    }

    /// Returns whether the fault took place.
    async fn try_inject(&mut self, fault: Fault, at: usize) -> bool {
        match fault {
            Fault::Kill if self.random.random() => self.crash_mid_write(at, TearPolicy::Everything),
            Fault::Kill => {
                self.kill_node(at, TearPolicy::Everything).await;
                let wait = self.random_duration(20, 5_000);
                self.schedule(wait, ScheduledEvent::Start(at));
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
                let tear = self.random_tear();
                self.crash_mid_write(at, tear);
                self.net.count("power_losses");
            }
            Fault::Pause => {
                if let Some(process) = &self.hosts[at].process {
                    process.scope.pause();
                }
                let wait = self.random_duration(50, 3_000);
                self.schedule(wait, ScheduledEvent::Resume(at));
            }
            Fault::Isolate
            | Fault::IsolateOneWay
            | Fault::BridgePartition
            | Fault::RandomPartition => self.partition(fault, at),
            Fault::Heal => {
                self.net.heal();
                return false;
            }
            Fault::LossyNetwork => {
                let mut conditions = self.plan.network;
                conditions.loss_per_mille = self.random.random_range(20..300);
                conditions.delay_max_us = self.random.random_range(1_000..200_000);
                conditions.duplicates_per_mille = self.random.random_range(0..200);
                self.net.set_conditions(conditions);
                let wait = self.random_duration(200, 6_000);
                self.schedule(wait, ScheduledEvent::RestoreNetwork);
            }
            Fault::SlowDisk => {
                self.hosts[at].disk_latency.set((20_000, 400_000));
                let wait = self.random_duration(200, 5_000);
                self.schedule(wait, ScheduledEvent::RestoreDiskLatency(at));
            }
            Fault::SlowDisks => {
                let wait = self.random_duration(2_000, 10_000);
                for at in 0..self.hosts.len() {
                    self.hosts[at].disk_latency.set((300_000, 900_000));
                    self.schedule(wait, ScheduledEvent::RestoreDiskLatency(at));
                }
            }
            Fault::ThinLinks => self.degrade_links(at, LinkFault::Thin(8_000)),
            Fault::OneWayLinks => self.degrade_links(at, LinkFault::NoRequests),
            Fault::LossBySize => self.degrade_links(at, LinkFault::MaxSize(300)),
            Fault::DiskError => {
                let call =
                    self.hosts[at].disk.mutating_call_count() + self.random.random_range(0..4);
                self.hosts[at].disk.fail_at_call(call);
            }
            Fault::FullDisk => self.fill_disk(at),
            Fault::BitFlip => return self.inject_bit_flip(at).await,
            Fault::TableDamage => return self.damage_table(at),
            Fault::DiskLoss => return self.inject_disk_loss(at).await,
            Fault::DiskRollback => return Box::pin(self.inject_disk_rollback(at)).await,
            Fault::Stop => {
                if let Some(process) = &mut self.hosts[at].process {
                    process.request_stop();
                }
            }
            Fault::Transfer => return self.transfer_leadership(),
            Fault::Join => return self.add_node(),
            Fault::Remove => return self.remove_voter(at),
            Fault::MembershipChurn => return self.start_churn(at),
            Fault::ClockJump => {
                let by = self.random.random_range(-3_600_000..=3_600_000);
                self.hosts[at].jump_clock(by);
            }
        }
        true
    }

    /// Crashes the machine during one of its next disk calls. The call may take effect in part.
    fn crash_mid_write(&mut self, at: usize, tear: TearPolicy) {
        let call = self.hosts[at].disk.mutating_call_count() + self.random.random_range(0..12);
        self.hosts[at].disk.crash_at_call(call);
        let wait = self.random_duration(1_000, 3_000);
        self.schedule(wait, ScheduledEvent::CrashedMidWrite(at, tear));
        self.net.count("crashes");
    }

    async fn lose_power(&mut self, at: usize) {
        let tear = self.random_tear();
        self.kill_node(at, tear).await;
        let wait = self.random_duration(20, 5_000);
        self.schedule(wait, ScheduledEvent::Start(at));
        self.net.count("crashes");
        self.net.count("power_losses");
    }

    /// Degrades all links from a node, or all links to it.
    fn degrade_links(&mut self, at: usize, fault: LinkFault) {
        let is_outbound: bool = self.random.random();
        let link = |other| {
            if is_outbound {
                (at, other)
            } else {
                (other, at)
            }
        };
        self.net
            .degrade_links((0..self.hosts.len()).map(link), fault);
        let wait = self.random_duration(2_000, 15_000);
        self.schedule(wait, ScheduledEvent::Heal);
    }

    fn partition(&mut self, fault: Fault, at: usize) {
        let all = 0..self.hosts.len();
        let others = all.clone().filter(|other| *other != at);
        let cuts: Vec<_> = match fault {
            Fault::Isolate => others
                .flat_map(|other| [(at, other), (other, at)])
                .collect(),
            Fault::IsolateOneWay if self.random.random() => {
                others.map(|other| (at, other)).collect()
            }
            Fault::IsolateOneWay => others.map(|other| (other, at)).collect(),
            // Only `at` reaches all nodes.
            Fault::BridgePartition => others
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
        self.net.cut_links(cuts);
        let wait = self.random_duration(200, 8_000);
        self.schedule(wait, ScheduledEvent::Heal);
    }

    /// Heals all faults, and starts the nodes that were to start later.
    async fn heal_all(&mut self) {
        self.net.heal();
        let mut conditions = self.plan.network;
        conditions.loss_per_mille = 0;
        conditions.slow_one_in = 0;
        self.net.set_conditions(conditions);
        self.net.record_event("all faults healed");
        let pending = std::mem::take(&mut self.scheduled);
        for (_, event) in pending {
            match event {
                ScheduledEvent::Start(_) | ScheduledEvent::Resume(_) => {
                    self.handle_event(event).await
                }
                ScheduledEvent::CrashedMidWrite(at, tear) => {
                    self.kill_node(at, tear).await;
                    self.start_node(at);
                }
                ScheduledEvent::Heal
                | ScheduledEvent::RestoreNetwork
                | ScheduledEvent::RestoreDiskLatency(_)
                | ScheduledEvent::FreeDiskSpace(_)
                | ScheduledEvent::Churn(_) => {}
            }
        }
        self.heal_disks();
        self.backups.heal();
        for process in self.hosts.iter().filter_map(|host| host.process.as_ref()) {
            process.scope.resume();
        }
        let deadline = Instant::now() + Duration::from_secs(5);
        while Instant::now() < deadline {
            self.tick().await;
        }
    }

    /// The members, as the newest leader knows them. `None` until all of them have applied the same
    /// entries, no membership change is unfinished, and no other node runs.
    pub fn converged_members(&self) -> Option<Vec<usize>> {
        let leader_at = self.leader()?;
        let leader = self.status(leader_at)?;
        if self.consensus(leader_at)?.cluster.is_in_joint_config() {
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
        let is_stray = |at: &usize| self.is_up(*at) && !members.contains(at);
        (0..self.hosts.len())
            .find(is_stray)
            .is_none()
            .then_some(members)
    }

    /// Waits until the cluster has recovered. Returns whether it did.
    async fn wait_for_convergence(
        &mut self,
        client_scope: &SimulatedProcess,
        clients: &ClientContext,
    ) -> bool {
        // A node that was far behind when the faults ended may need two snapshots.
        let timeout = CONVERGENCE_TIMEOUT + self.plan.snapshot_decode_time * 2;
        let deadline = Instant::now() + timeout;
        loop {
            self.tick().await;
            if client_scope.live_tasks() == 0 && self.converged_members().is_some() {
                return true;
            }
            if Instant::now() > deadline {
                let all: Vec<_> = (0..self.hosts.len()).map(|at| self.status(at)).collect();
                let progress: Vec<_> = all
                    .iter()
                    .map(|status| status.as_ref().map(|s| (s.role, s.term, s.last, s.applied)))
                    .collect();
                let voters = self.checks.voters();
                self.report_violation(format!(
                    "no convergence within {timeout:?}: {progress:?}, voters {voters:?}"
                ));
                let silent = |at: &usize| self.is_up(*at) && progress[*at].is_none();
                let silent: Vec<_> = (0..self.hosts.len()).filter(silent).collect();
                for at in silent {
                    let ready = Request::get("/readyz").body(Bytes::new()).unwrap();
                    let readiness = clients.send_once(at, ready).await;
                    let readiness = readiness
                        .map(|response| String::from_utf8_lossy(&response.body).into_owned());
                    self.report_violation(format!("{at} is not ready: {readiness:?}"));
                }
                return false;
            }
        }
    }

    /// Writes and reads through every member.
    async fn check_availability(&mut self, clients: &ClientContext) {
        let mut clients = clients.clone();
        Arc::make_mut(&mut clients.plan).request_timeout = FINAL_REQUEST_TIMEOUT;
        let members = self.converged_members().unwrap_or_default();
        for number in 0..FINAL_ROUNDS {
            for at in &members {
                let key = format!("end-{number}");
                let value = format!("end-{at}-{number}");
                let condition = Condition::None;
                let put = Change::Put {
                    key: key.clone(),
                    value: value.clone(),
                    condition,
                };
                // Clients with an odd number ask the node to forward requests, the others do not.
                let client = 1000 + number;
                let (put, _) = clients.execute(client, *at, Action::Change(put)).await;
                let key_again = key.clone();
                let condition = Condition::Absent;
                let refused = Change::Put {
                    key: key_again,
                    value: value + "b",
                    condition,
                };
                let (refused, _) = clients.execute(client, *at, Action::Change(refused)).await;
                let get = Action::Get {
                    key,
                    consistency: Consistency::Linearizable,
                };
                let (get, _) = clients.execute(client, *at, get).await;
                let served = matches!(put, Outcome::Changed { .. })
                    && matches!(refused, Outcome::PreconditionFailed { .. })
                    && matches!(get, Outcome::Read { found: Some(_), .. });
                if !served {
                    let responses = format!("{put:?} {refused:?} {get:?}");
                    self.report_violation(format!(
                        "{at} does not serve after the faults: {responses}"
                    ));
                }
            }
            self.tick().await;
        }
    }

    /// Adds a read of every key at the end of the history, with the final state of one node. The
    /// effects of entries must be there even if the log was trimmed.
    fn append_final_reads(&self, history: &mut History) {
        let Some(scan) = history.scans.first() else {
            return;
        };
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
            let found = item.map(|item| VersionedValue {
                value: item.value.clone(),
                modify_index: item.modify_index,
            });
            Operation {
                client: FINAL_READ_CLIENT,
                node: Some(scan.node.clone()),
                call_ns: at_ns,
                return_ns: at_ns + 1,
                action: Action::Get {
                    key,
                    consistency: Consistency::Linearizable,
                },
                outcome: Outcome::Read {
                    index: scan.index,
                    found,
                },
            }
        });
        let reads: Vec<_> = reads.collect();
        history.operations.extend(reads);
    }

    fn has_leases(&self) -> bool {
        let members = self.converged_members().unwrap_or_default();
        members.is_empty()
            || self
                .views(&members)
                .iter()
                .any(|view| view.leases_len() > 0)
    }

    pub fn views(&self, members: &[usize]) -> Vec<StateView> {
        members
            .iter()
            .map(|at| self.consensus(*at).unwrap().raft.view().blocking())
            .collect()
    }

    /// Collects the log and the final state of every member, and checks the history.
    async fn check_final_state(
        &mut self,
        clients: &ClientContext,
        readers: Vec<LogReader>,
        watcher: Watcher,
        (counted, balances): (u64, Balances),
    ) {
        let history = &clients.history;
        // The keys of a lease are deleted when it expires. Until then, the nodes and the watcher
        // may differ.
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        while Instant::now() < deadline && self.has_leases() {
            self.tick().await;
        }
        self.wait_for_repairs().await;
        self.wait_for_erasures().await;
        let client_scope = SimulatedProcess::new(0);
        if !self.wait_for_convergence(&client_scope, clients).await {
            return;
        }
        let members = self.converged_members().unwrap_or_default();
        let index = |view: &StateView| view.applied().map_or(0, |at| at.index.get());
        // The leader may write entries of its own at any time, so the log is read up to these
        // views.
        let views = self.views(&members);
        self.compare_logbooks(&views);
        let last = views.iter().map(index).max().unwrap_or(0);
        let mut parts = Vec::new();
        for reader in readers {
            parts.extend(reader.read_to(last, &members).await);
        }
        history.lock().unwrap().logs = contiguous_suffix(parts, last);
        let mirror = watcher.read_to(last, &members).await;
        for (at, view) in members.into_iter().zip(views) {
            let item =
                |(key, entry): (&bitacora_types::Key, &bitacora_types::IndexEntry)| ScannedKey {
                    key: key.to_string_lossy().into_owned(),
                    value: String::from_utf8_lossy(
                        view.values().load(key, entry).unwrap().value().as_bytes(),
                    )
                    .into_owned(),
                    modify_index: entry.metadata().modify_index.get(),
                    create_index: Some(entry.metadata().create_index.get()),
                    version: Some(entry.metadata().version),
                };
            let mut scan = Scan {
                node: Plan::name(at).to_string(),
                index: index(&view),
                items: view.iter().map(item).collect(),
            };
            let wanted =
                |item: &ScannedKey| (item.key.clone(), serde_json::to_value(item).unwrap());
            if scan.items.iter().map(wanted).collect::<Keys>() != mirror {
                self.report_violation(format!(
                    "the watcher has {mirror:?}, {} has {:?}",
                    scan.node, scan.items
                ));
            }
            // The history checker does not know additions, so the counter and the accounts are
            // checked here.
            let counts = scan.items.extract_if(.., |item| item.key == counter::KEY);
            let count: u64 = counts.map(|item| item.value.parse::<u64>().unwrap()).sum();
            if count != counted {
                self.report_violation(format!(
                    "{} counted to {count}, not to {counted}",
                    scan.node
                ));
            }
            scan.items
                .retain(|item| !item.key.starts_with(documents::PREFIX));
            let accounts = scan
                .items
                .extract_if(.., |item| item.key.starts_with(bank::PREFIX));
            let accounts: Vec<i64> = accounts.map(|item| item.value.parse().unwrap()).collect();
            if accounts != balances {
                self.report_violation(format!("{} has {accounts:?}, not {balances:?}", scan.node));
            }
            history.lock().unwrap().scans.push(scan);
        }
        self.append_final_reads(&mut history.lock().unwrap());
        let verdict = check_history(&history.lock().unwrap());
        if verdict.log.replayed {
            self.net.count("logs_replayed");
        }
        if !verdict.holds() {
            self.report_violation(verdict.to_string());
        }
    }
}
