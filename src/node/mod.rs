//! Builds one node from its parts, and starts and stops them in order.

mod address;
mod data_dir;
mod empty_start;
pub mod environment;
mod error;
mod leader_probe;
mod markers;
mod observer;
pub mod quarantine;
mod restart;
mod restore;
mod sampler;
mod shared_directory;
mod shutdown;
mod systemd;
mod tls_keys;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bitacora_admission::{Admission, Capacity, ProcessMemory};
use bitacora_config::{Bootstrap, Config, InsecureMode, NodeConfig};
use bitacora_consensus::identity::Identity;
use bitacora_consensus::members::addresses::{AdvertisedAddresses, RejoinPlan, RemovalReason};
use bitacora_consensus::members::bootstrap::founding::Consent;
use bitacora_consensus::members::bootstrap::new_cluster::{
    BootstrapError, BootstrapHandler, Bootstrapper,
};
use bitacora_consensus::raft::Raft;
use bitacora_consensus::spans::ReplicationSpans;
use bitacora_consensus::{Consensus, ConsensusParts, Role};
use bitacora_faults::Faults;
use bitacora_os::disk::{DiskHealth, Failure};
use bitacora_os::{Os, process};
use bitacora_peer::envelope::NodeIdentity;
use bitacora_peer::fault_injection::{FaultyTransport, LinkFaults};
use bitacora_peer::inbox::Inbox;
use bitacora_peer::proxy::Proxy;
use bitacora_peer::{Handler, NotReadyHandler, Transport};
use bitacora_security::keyring::Keyring;
use bitacora_tasks::{OnError, Tasks, Worker};
use bitacora_telemetry::metrics::RestartReason;
use bitacora_telemetry::{Metrics, Telemetry, Traces};
use bitacora_types::{ClusterId, InstanceId};
use tokio::sync::watch;

use self::environment::{Environment, Listener};
pub use self::error::NodeError;
use self::quarantine::Tables;
use self::shutdown::Handover;
use crate::api::server::bootstrap_routes::BootstrapState;
use crate::api::server::listener::Server;
use crate::api::server::threads::Threads;
use crate::api::{self, App, AuthPolicy, FaultInjector, NodeInfo, Routes};
use crate::store::{Credentials, Store};

/// The log's directory inside the data directory.
pub const LOG_DIR: &str = "log";
/// Lock file of the process that uses the data directory.
pub const LOCK_FILE: &str = "lock";
/// Open files that are not sockets of clients: the log, snapshots, connections to other nodes.
const RESERVED_FILES: u64 = 256;
/// The number of sockets that clients may use even if the limit on open files is very low.
const CLIENT_SOCKETS_MIN: u64 = 8;
/// How often a node may quarantine its data. After that it exits instead, because the old data
/// would fill the faulty disk.
const QUARANTINES_MAX: usize = 3;
/// Maximum time for a leadership transfer. After it the node stops anyway.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long requests may take to finish before a restart. It is enough for lock waiters to leave
/// their queues.
const RESTART_DRAIN_MAX: Duration = Duration::from_secs(3);
/// How long a restart waits for tasks that block, such as the writing of a snapshot.
const RESTART_TIMEOUT: Duration = Duration::from_mins(2);

/// Runs a node until `stop` completes or the node fails. The node gets everything it needs through
/// the arguments, so several nodes can run in one process.
///
/// # Errors
/// Fails if the node cannot start, for example because its address or its data directory is in use.
/// Also fails if it must stop for a reason that a restart does not repair: its disk, consensus or
/// an essential task has failed, or it is no longer a member. [`NodeError`] lists all causes.
pub async fn run(
    config: Config,
    os: Os,
    environment: Arc<dyn Environment>,
    telemetry: Telemetry,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), NodeError> {
    let mut stop = std::pin::pin!(stop);
    let metrics = &telemetry.metrics;
    metrics.state.max.set(config.limits.state_max_bytes);
    // The recording rules identify a process by this time. That of `/proc` moves with the clock.
    metrics.machine.started.set_unix_ms(os.clock.wall_unix_ms());
    loop {
        let node = Node::new(
            config.clone(),
            os.clone(),
            environment.clone(),
            telemetry.clone(),
        );
        let tasks = node.tasks.clone();
        let memory = node.admission.process_memory().clone();
        let health = node.health.clone();

        let _lock = node.lock_data_dir()?;
        if let ExitReason::ShutdownRequested = run_once(node, stop.as_mut()).await? {
            return Ok(());
        }

        // Wait for the tasks that block: they cannot be aborted, and must not touch the files of
        // the next run. Both branches only wait, so they are cancel-safe.
        tokio::select! {
            late = tasks.shutdown(RESTART_TIMEOUT) => if !late.is_empty() {
                return Err(NodeError::RestartBlocked(late.join(", ")));
            },
            () = &mut stop => return Ok(()),
        }
        // The disk may have failed while the node stopped. Then the node exits instead.
        if let Some(Failure::Io(reason)) = health.failure() {
            return Err(NodeError::Disk(reason.clone()));
        }
        memory.wait_until_released().await;
    }
}

/// Why a node exited without an error.
enum ExitReason {
    /// A shutdown was requested.
    ShutdownRequested,
    /// The node must start again: its state in memory, or all of its data, must not be used any
    /// more.
    Restart,
}

/// What has ended the run of a node.
enum Interruption {
    ShutdownRequested,
    MemoryExhausted,
    Removed(RemovalReason),
    Failed(NodeError),
}

/// How the start of a node has ended.
enum Started {
    Running(Box<RunningNode>),
    /// Its data is corrupt, and the next start quarantines it.
    MustRestart(RestartReason),
}

/// Completes when the node must stop.
type ShutdownSignal<'a> = Pin<&'a mut (dyn Future<Output = ()> + Send)>;

/// Starts a node, and runs it until it stops or must restart.
async fn run_once(node: Node, mut stop: ShutdownSignal<'_>) -> Result<ExitReason, NodeError> {
    // `start` is safe to cancel: the node has not promised anything yet.
    let exit = tokio::select! {
        started = node.start() => match started {
            Ok(Started::Running(running)) => return run_until_interrupted(&node, *running, stop).await,
            Ok(Started::MustRestart(reason)) => Ok(node.announce_restart(reason)),
            Err(error) => Err(error),
        },
        () = &mut stop => Ok(ExitReason::ShutdownRequested),
    };
    node.tasks.shutdown(LEADER_TRANSFER_TIMEOUT).await;
    exit.map_err(|error| node.root_cause(error))
}

/// Waits until something interrupts a running node, and stops it as the cause requires.
async fn run_until_interrupted(
    node: &Node,
    running: RunningNode,
    stop: ShutdownSignal<'_>,
) -> Result<ExitReason, NodeError> {
    let raft = &running.consensus.raft;
    let is_follower = || raft.status().role != Role::Leader;
    let memory = node.admission.process_memory();
    // All branches only wait, so they are cancel-safe.
    let interruption = tokio::select! {
        () = stop => Interruption::ShutdownRequested,
        reason = raft.wait_for_failure() => Interruption::Failed(NodeError::Consensus(reason)),
        reason = running.consensus.cluster.wait_for_removal() => Interruption::Removed(reason),
        failure = node.tasks.wait_for_failure() => Interruption::Failed(NodeError::Task(failure)),
        () = memory.wait_until_exhausted(is_follower) => Interruption::MemoryExhausted,
    };

    // Decide whether to restart before stopping. The disk may also fail during the stop, and that
    // failure must not be taken for the cause.
    let mut original = None;
    let restart = match interruption {
        Interruption::ShutdownRequested => {
            running.stop(node, Handover::Transfer, Duration::MAX).await;
            return Ok(ExitReason::ShutdownRequested);
        }
        Interruption::MemoryExhausted => {
            let exit = node.announce_restart(RestartReason::MemoryExhausted);
            running.stop_within_memory(node).await;
            return Ok(exit);
        }
        Interruption::Removed(reason) => {
            let tables = if raft.divergence().is_suspect() {
                Tables::Suspect
            } else {
                Tables::Reused
            };
            if let RemovalReason::DuplicateIdentity { original_url, .. } = &reason {
                original.clone_from(original_url);
            }
            node.handle_removal(reason, tables)
        }
        Interruption::Failed(error) => node.handle_failure(raft, error),
    };
    let exit = restart.map(|reason| node.announce_restart(reason));
    // A restart cuts the draining short. Before an exit, only `drain_timeout` limits it.
    let drain_max = if exit.is_ok() {
        RESTART_DRAIN_MAX
    } else {
        Duration::MAX
    };
    running.stop(node, Handover::None, drain_max).await;
    // After the stop, because a task of the node writes the same file.
    if let Some(url) = original {
        node.record_address_of_original(&url);
    }
    exit
}

/// The number of sockets that clients may use, given the limit on open files.
fn client_socket_limit() -> u64 {
    // An eighth of the files is for idle connections to other nodes.
    let usable_files = process::open_files_limit() / 8 * 7;
    usable_files
        .saturating_sub(RESERVED_FILES)
        .max(CLIENT_SOCKETS_MIN)
}

/// The parts of a node that exist before it starts. Each restart creates new ones.
struct Node {
    config: Config,
    os: Os,
    environment: Arc<dyn Environment>,
    metrics: Arc<Metrics>,
    traces: Traces,
    tasks: Tasks,
    admission: Admission,
    me: NodeInfo,
    instance: InstanceId,
    health: DiskHealth,
    /// `None` if fault injection is disabled.
    faults: Option<Faults>,
}

/// The parts of a started node that [`RunningNode::stop`] must stop.
struct RunningNode {
    consensus: Consensus,
    store: Store,
    log: Box<dyn bitacora_wal::Driver>,
}

/// How a node without an identity finds its cluster.
struct BootstrapPlan {
    /// The node's options. After a quarantine, they make it join its previous cluster.
    config: NodeConfig,
    /// After a quarantine, the only cluster that the node may join.
    previous_cluster: Option<ClusterId>,
}

/// What the data directory contains when the node starts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DataDirState {
    /// No identity: the node must bootstrap, restore or join a cluster.
    Empty,
    /// The identity and the data of a member.
    Initialized,
}

/// The addresses on which a node listens.
struct Listeners {
    main: Listener,
    /// The optional second address, for clients of etcd.
    etcd: Option<Listener>,
}

impl Node {
    fn new(
        config: Config,
        os: Os,
        environment: Arc<dyn Environment>,
        telemetry: Telemetry,
    ) -> Self {
        // Otherwise the warning about insecure clients says it.
        if config.enable_faults && config.security.insecure == InsecureMode::Off {
            tracing::warn!(
                event = "fault_injection",
                "fault injection is enabled: anyone who can reach this node can disturb it; start \
                 it without enable_faults if its data matters"
            );
        }

        let Telemetry { metrics, traces } = telemetry;
        let capacity = Capacity {
            memory_bytes: config.limits.requests_max_bytes,
            sockets: client_socket_limit(),
        };
        let tasks = Tasks::new();
        let memory = ProcessMemory::new(config.limits.memory_max_bytes, {
            let environment = environment.clone();
            move || environment.memory_bytes()
        });
        let admission = Admission::new(capacity, memory, metrics.clone(), tasks.clone());
        let faults = config
            .enable_faults
            .then(|| Faults::new(os.clock.clone(), os.random.clone()));
        Self {
            admission,
            faults,
            tasks,
            me: NodeInfo::new(config.node.name.clone()),
            instance: InstanceId::new(os.random.next_u64()),
            health: DiskHealth::default(),
            config,
            os,
            environment,
            metrics,
            traces,
        }
    }

    /// Returns the failure of the disk if there is one, because it explains `error`. Otherwise
    /// returns `error`.
    fn root_cause(&self, error: NodeError) -> NodeError {
        match self.health.failure().cloned() {
            None => error,
            Some(Failure::Io(reason)) => NodeError::Disk(reason),
            Some(Failure::Corruption(what, _)) => NodeError::Corrupt(what),
        }
    }

    /// Reports a restart, before the node stops for it.
    fn announce_restart(&self, reason: RestartReason) -> ExitReason {
        restart::report(reason, &self.metrics);
        ExitReason::Restart
    }

    /// Returns the reason to restart if a restart repairs this failure, and otherwise its cause.
    fn handle_failure(&self, raft: &Raft, error: NodeError) -> Result<RestartReason, NodeError> {
        match self.health.failure() {
            // openraft stops at an entry that it cannot read. If the snapshot covers that entry,
            // the next start purges it.
            Some(Failure::Corruption(error, Some(index)))
                if self
                    .covered_index()
                    .is_some_and(|covered| *index <= covered) =>
            {
                tracing::warn!(event = "log_damaged", error, "the log has a damaged entry");
                Ok(RestartReason::LogDamaged)
            }
            Some(_) => Err(self.root_cause(error)),
            None => raft.requested_restart().ok_or(error),
        }
    }

    /// Returns the reason to restart if the node stays in its cluster, and otherwise why it exits.
    /// If the node must rejoin, also schedules the quarantine of its data.
    fn handle_removal(
        &self,
        reason: RemovalReason,
        tables: Tables,
    ) -> Result<RestartReason, NodeError> {
        let dir = self.config.node.data_dir.display().to_string();
        match reason {
            RemovalReason::Removed { cluster } => Err(NodeError::Removed { cluster, dir }),
            RemovalReason::DuplicateIdentity { at, .. } => {
                Err(NodeError::DuplicateIdentity { at, dir })
            }
            RemovalReason::Claimed { leader } => Err(self.record_claim(&leader)),
            RemovalReason::Rejoin(plan) => {
                self.schedule_quarantine(&plan, tables)?;
                Ok(RestartReason::Rejoin)
            }
            RemovalReason::ElectedWithLostEntries => Ok(RestartReason::ElectedWithLostEntries),
        }
    }

    /// Records that this node's data must be quarantined. The next start does that.
    fn schedule_quarantine(&self, plan: &RejoinPlan, tables: Tables) -> Result<(), NodeError> {
        let disk = &*self.os.disk;
        let dir = &self.config.node.data_dir;
        let Some(identity) = self.load_identity()? else {
            return Ok(());
        };
        let times = quarantine::dir_names(disk, dir).len();
        if times >= QUARANTINES_MAX {
            let dir = dir.join(quarantine::DIRECTORY).display().to_string();
            return Err(NodeError::RepeatedDataLoss { times, dir });
        }
        quarantine::schedule(disk, dir, &identity, plan, tables).map_err(BootstrapError::from)?;
        tracing::warn!(
            event = "quarantine",
            folder = %dir.join(quarantine::DIRECTORY).display(),
            "this node has lost or corrupted data that the cluster still has; its files are \
             quarantined, and the node rejoins"
        );
        Ok(())
    }
}

/// The start of a node, followed by its steps.
impl Node {
    /// Starts the parts of the node in order: the listeners, its identity, consensus with the
    /// recovered log, and the store. Returns [`Started::MustRestart`] if the node has lost data and
    /// must rejoin.
    async fn start(&self) -> Result<Started, NodeError> {
        let bootstrap_plan = self.run_scheduled_quarantine()?;
        let auth_policy = self.load_auth_policy()?;
        let credentials = self.load_credentials()?;

        let listeners = self.listen().await?;
        let threads = self.start_threads(&listeners, &auth_policy)?;
        let peer_thread = threads.for_peers();
        let transport = self.transport(peer_thread.clone(), auth_policy.keyring());

        // Read before the node serves any request: a node with an identity must not respond like
        // one without.
        let stored_identity = self.load_identity()?;
        let data_dir_state = match stored_identity {
            Some(_) => DataDirState::Initialized,
            None => DataDirState::Empty,
        };
        let recorded_address = self.load_address()?;
        let is_member = stored_identity.is_some() || bootstrap_plan.previous_cluster.is_some();
        if is_member && let Some(recorded) = &recorded_address {
            self.check_address(recorded)?;
        }
        self.check_not_claimed()?;
        self.check_security(&auth_policy, is_member)?;
        self.record_address(recorded_address.as_ref())?;

        // Until consensus runs, serve only the routes for bootstrapping and for the progress.
        let bootstrapper = self.bootstrapper(bootstrap_plan, transport.clone());
        let bootstrap_routes = self.bootstrap_routes(&bootstrapper, data_dir_state, &auth_policy);
        let (routes_sender, routes_receiver) = watch::channel(bootstrap_routes);
        let peer_disconnects = self.serve(listeners, routes_receiver, threads, &auth_policy);
        let store_cell = self.spawn_systemd_notifier(&bootstrapper, data_dir_state);

        let identity = match stored_identity {
            Some(identity) => identity,
            None => self.acquire_identity(&bootstrapper).await?,
        };
        self.finish_quarantine()?;

        let (consensus, log) = match self.recover(&identity, &bootstrapper, transport).await {
            Ok(recovered) => recovered,
            Err(error) if error.has_lost_data() => {
                return self
                    .rejoin_after_data_loss(&bootstrapper, &identity, error)
                    .await;
            }
            Err(error) => return Err(error),
        };
        self.environment.observe_consensus(&consensus);
        consensus.leadership.spawn_crash_detector(peer_disconnects);
        self.spawn_replica_checker(&consensus);
        self.spawn_address_recorder(&consensus.raft);
        self.spawn_format_recorder(&identity, &consensus.raft);
        let store = store_cell.get_or_init(|| self.start_store(&consensus, credentials));

        // From here on, serve clients and other members.
        let inbox = self.inbox(&identity, &consensus);
        let proxy = self.start_proxy(peer_thread, &consensus.raft, &auth_policy);
        let routes = self.routes(store.clone(), inbox, proxy, auth_policy);
        routes_sender.send_replace(routes);
        self.log_started(&identity);
        if data_dir_state == DataDirState::Initialized {
            self.warn_if_join_is_set(&consensus);
        }

        Self::initialize_consensus(&consensus).await?;
        Ok(Started::Running(Box::new(RunningNode {
            consensus,
            store: store.clone(),
            log,
        })))
    }

    /// Quarantines the data if an earlier run has scheduled that.
    fn run_scheduled_quarantine(&self) -> Result<BootstrapPlan, BootstrapError> {
        let mut config = self.config.node.clone();
        let previous_cluster = quarantine::run_if_scheduled(&*self.os.disk, &mut config)?;
        Ok(BootstrapPlan {
            config,
            previous_cluster,
        })
    }

    /// Loads the TLS keys, and starts the task that reloads them.
    fn load_auth_policy(&self) -> Result<AuthPolicy, NodeError> {
        let keyring = tls_keys::open(&self.config, &self.os, &self.metrics)?;
        if let Some(keyring) = &keyring {
            tls_keys::spawn_reloader(keyring.clone(), &self.tasks, self.metrics.clone());
        }
        Ok(AuthPolicy::new(&self.config, keyring))
    }

    fn load_credentials(&self) -> Result<Credentials, NodeError> {
        match &self.config.security.credentials_file {
            Some(path) => Credentials::load(&*self.os.disk, path).map_err(NodeError::Credentials),
            None => Ok(Credentials::default()),
        }
    }

    async fn listen(&self) -> Result<Listeners, NodeError> {
        let main = self.listen_on(self.config.node.listen).await?;
        let etcd = match self.config.etcd_listen {
            Some(address) => Some(self.listen_on(address).await?),
            None => None,
        };
        Ok(Listeners { main, etcd })
    }

    async fn listen_on(&self, address: SocketAddr) -> Result<Listener, NodeError> {
        let listener = self.environment.listen(address).await;
        listener.map_err(|source| NodeError::Listen {
            listen: address,
            source,
        })
    }

    /// Starts the threads for connections. A simulated node has none.
    fn start_threads(
        &self,
        listeners: &Listeners,
        auth_policy: &AuthPolicy,
    ) -> Result<Threads, NodeError> {
        match listeners.main {
            Listener::Socket(_) => {
                let has_tls = auth_policy.keyring().is_some();
                Threads::start(&self.config, has_tls).map_err(NodeError::Thread)
            }
            Listener::Simulated(_) => Ok(Threads::default()),
        }
    }

    /// The transport to other nodes. Fault injection can disturb it.
    fn transport(&self, thread: Worker, keyring: Option<&Keyring>) -> Arc<dyn Transport> {
        let transport = self.environment.transport(thread, keyring);
        match &self.faults {
            None => transport,
            Some(faults) => Arc::new(FaultyTransport::new(transport, faults.clone())),
        }
    }

    fn bootstrapper(
        &self,
        plan: BootstrapPlan,
        transport: Arc<dyn Transport>,
    ) -> Arc<Bootstrapper> {
        let bootstrapper = Bootstrapper::new(
            plan.config,
            plan.previous_cluster,
            self.os.clone(),
            transport,
            self.instance,
        );
        if self.unrestored_backup_dir().is_some() {
            bootstrapper.set_consent(Consent::Pending);
        }
        bootstrapper
    }

    /// The routes that the node serves until its consensus runs.
    fn bootstrap_routes(
        &self,
        bootstrapper: &Arc<Bootstrapper>,
        data_dir_state: DataDirState,
        auth_policy: &AuthPolicy,
    ) -> Routes {
        let handler: Arc<dyn Handler> = match data_dir_state {
            DataDirState::Initialized => Arc::new(NotReadyHandler),
            DataDirState::Empty => Arc::new(BootstrapHandler(bootstrapper.clone())),
        };
        let waits_for_absent_members = {
            let bootstrapper = bootstrapper.clone();
            Arc::new(move || bootstrapper.waits_for_absent_members())
        };
        Routes::from(api::server::bootstrap_routes::router(BootstrapState {
            waits_for_absent_members,
            inbox: Inbox::new(None, handler),
            progress: bootstrapper.progress(),
            node_info: self.me.clone(),
            metrics: self.metrics.clone(),
            auth: auth_policy.clone(),
        }))
    }

    /// Starts to serve requests, and to sample the metrics of the machine. The returned receiver
    /// changes when a connection of another node ends.
    fn serve(
        &self,
        listeners: Listeners,
        routes: watch::Receiver<Routes>,
        threads: Threads,
        auth_policy: &AuthPolicy,
    ) -> watch::Receiver<u64> {
        let mut sockets = match listeners.main {
            Listener::Socket(socket) => vec![socket],
            Listener::Simulated(serve) => return serve(routes),
        };
        if let Some(Listener::Socket(socket)) = listeners.etcd {
            sockets.push(socket);
        }

        let data_dir = &self.config.node.data_dir;
        sampler::start(
            &self.tasks,
            &self.os,
            data_dir,
            &self.metrics,
            threads.for_clients(),
        );

        let server = Server::new(
            routes,
            self.config.limits.clone(),
            self.admission.clone(),
            self.os.clock.clone(),
            self.metrics.clone(),
            self.tasks.with_panics_isolated(),
        );
        let server = server.with_threads_and_auth(threads, auth_policy);
        let peer_disconnects = server.peer_disconnects();
        let stop = self.tasks.stop_token();
        self.tasks
            .spawn("http-accept", OnError::StopNode, server.run(sockets, stop));
        peer_disconnects
    }

    /// Starts to report the state of this node, if systemd expects that. Returns the cell from
    /// which the notifier takes the store once it exists.
    fn spawn_systemd_notifier(
        &self,
        bootstrapper: &Bootstrapper,
        data_dir_state: DataDirState,
    ) -> Arc<OnceLock<Store>> {
        let progress = bootstrapper.progress();
        let store_cell = Arc::new(OnceLock::new());
        if self.environment.is_supervised() {
            let notifier = systemd::Notifier {
                progress,
                data_dir_state,
                store: store_cell.clone(),
            };
            notifier.spawn(&self.tasks);
        }
        store_cell
    }

    /// Completes the quarantine, if there was one, now that the node has a new identity.
    fn finish_quarantine(&self) -> Result<(), BootstrapError> {
        Ok(quarantine::finish(&self.os, &self.config.node.data_dir)?)
    }

    /// Reads the log and the newest snapshot, and starts consensus on them.
    async fn recover(
        &self,
        identity: &Identity,
        bootstrapper: &Bootstrapper,
        transport: Arc<dyn Transport>,
    ) -> Result<(Consensus, Box<dyn bitacora_wal::Driver>), NodeError> {
        bootstrapper.report_step("starting: reading the log");
        let spans = ReplicationSpans::new(self.traces.clone());
        let (log, driver) = self.open_log(identity, spans.clone()).await?;

        bootstrapper.report_step("starting: reading the newest snapshot and applying the log");
        let consensus = self
            .start_consensus(identity.clone(), log, transport, spans)
            .await?;
        Ok((consensus, driver))
    }

    async fn start_consensus(
        &self,
        identity: Identity,
        wal: bitacora_wal::Handle,
        transport: Arc<dyn Transport>,
        spans: ReplicationSpans,
    ) -> Result<Consensus, NodeError> {
        let parts = ConsensusParts {
            config: self.config.clone(),
            advertised: AdvertisedAddresses::new(&self.config.node, self.instance),
            os: self.os.clone(),
            identity,
            wal,
            transport,
            tasks: self.tasks.clone(),
            metrics: self.metrics.clone(),
            spans,
            memory: self.admission.process_memory().clone(),
            disk_health: self.health.clone(),
        };
        Ok(Consensus::start(parts).await?)
    }

    /// Waits until the cluster works without this node, and schedules the quarantine of its data.
    /// Fails with `data_loss` if the node cannot rejoin.
    async fn rejoin_after_data_loss(
        &self,
        bootstrapper: &Bootstrapper,
        identity: &Identity,
        data_loss: NodeError,
    ) -> Result<Started, NodeError> {
        self.metrics.wal.lost_entries.set(1);
        let description = data_loss.to_string();
        let Some(removal) = bootstrapper.wait_for_rejoin(identity, &description).await else {
            return Err(data_loss);
        };
        let reason = self.handle_removal(removal, Tables::Reused)?;
        Ok(Started::MustRestart(reason))
    }

    /// Starts the task that compares the state of this node with that of the others.
    fn spawn_replica_checker(&self, consensus: &Consensus) {
        let disk = self.os.disk.clone();
        let data_dir = self.config.node.data_dir.clone();
        let has_quarantined_before = move || !quarantine::dir_names(&*disk, &data_dir).is_empty();
        consensus
            .cluster
            .spawn_replica_checker(has_quarantined_before);
    }

    /// Creates the store, and starts its background tasks.
    fn start_store(&self, consensus: &Consensus, credentials: Credentials) -> Store {
        let store = Store::new(
            consensus.clone(),
            self.os.clone(),
            &self.config,
            &self.metrics,
            self.tasks.clone(),
        );
        self.environment.observe_store(&store);

        store.spawn_subscription_task(&self.tasks);
        store.spawn_lease_expiry_task(&self.tasks);
        store.spawn_token_expiry_task(&self.tasks);
        if let Some(path) = &self.config.security.credentials_file {
            store.spawn_credentials_task(path, credentials, &self.tasks);
        }
        if let Some(path) = &self.config.journal {
            store.spawn_journal_task(path.clone(), &self.tasks);
        }
        let quarantine_dir = self.config.node.data_dir.join(quarantine::DIRECTORY);
        store.spawn_erasure_task(quarantine_dir, &self.tasks);
        store
    }

    /// The inbox that passes the messages of other members to consensus.
    fn inbox(&self, identity: &Identity, consensus: &Consensus) -> Inbox {
        let recipient = NodeIdentity {
            cluster: identity.cluster,
            node: identity.node,
        };
        Inbox::new(Some(recipient), Arc::new(consensus.clone()))
            .with_faults(LinkFaults::new(self.faults.clone()))
    }

    /// Creates the proxy that forwards requests to the leader, and starts to probe that link.
    fn start_proxy(&self, thread: Worker, raft: &Raft, auth_policy: &AuthPolicy) -> Proxy {
        let election_timeout = self.config.timing.election_timeout_min;
        let forwarder = self
            .environment
            .forwarder(thread, auth_policy.keyring(), election_timeout);
        let proxy = Proxy::new(forwarder, LinkFaults::new(self.faults.clone()));
        leader_probe::spawn(raft.clone(), proxy.clone(), &self.tasks);
        proxy
    }

    /// The routes of a running node.
    fn routes(&self, store: Store, inbox: Inbox, proxy: Proxy, auth_policy: AuthPolicy) -> Routes {
        Routes::new(App::new(api::AppParts {
            store,
            admission: self.admission.clone(),
            inbox,
            auth: auth_policy,
            proxy,
            config: self.config.clone(),
            node_info: self.me.clone(),
            metrics: self.metrics.clone(),
            endpoints: self.metrics.endpoints(api::observed_endpoints()),
            traces: self.traces.clone(),
            tasks: self.tasks.with_panics_isolated(),
            fault_injector: self.fault_injector(),
        }))
    }

    fn fault_injector(&self) -> Option<FaultInjector> {
        let faults = self.faults.clone()?;
        Some(FaultInjector::new(
            faults,
            self.metrics.fault_metrics(),
            self.os.clock.clone(),
        ))
    }

    fn log_started(&self, identity: &Identity) {
        tracing::info!(
            event = "started",
            cluster_id = %identity.cluster,
            raft_id = identity.node.get(),
            listen = %self.config.node.listen,
            memory_max_bytes = self.config.limits.memory_max_bytes,
            "the node is ready"
        );
    }

    /// Tells the operator that the option `join` has no effect on a node that is a member already.
    fn warn_if_join_is_set(&self, consensus: &Consensus) {
        let join_urls = match &self.config.node.bootstrap {
            Bootstrap::Join(join_urls) | Bootstrap::Static { join_urls, .. } => join_urls,
            Bootstrap::SingleNode | Bootstrap::LegacyLeader(_) | Bootstrap::LegacyFollower(_) => {
                return;
            }
        };
        if !join_urls.is_empty() {
            consensus.cluster.warn_join_ignored(join_urls);
        }
    }

    /// Runs the last startup steps of consensus, unless it fails first.
    async fn initialize_consensus(consensus: &Consensus) -> Result<(), NodeError> {
        // Both branches are cancel-safe: each startup step may be repeated.
        tokio::select! {
            initialized = consensus.initialize() => Ok(initialized?),
            reason = consensus.raft.wait_for_failure() => Err(NodeError::Consensus(reason)),
        }
    }
}
