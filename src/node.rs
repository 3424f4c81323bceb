//! Builds one node from its parts, and starts and stops them in order.

mod data_dir;
pub mod environment;
mod error;
mod leader_probe;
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
use bitacora_config::{Bootstrap, Config};
use bitacora_consensus::identity::Identity;
use bitacora_consensus::members::addresses::{AdvertisedAddresses, RejoinPlan, RemovalReason};
use bitacora_consensus::members::bootstrap::new_cluster::{
    BootstrapError, BootstrapHandler, Bootstrapper,
};
use bitacora_consensus::raft::Raft;
use bitacora_consensus::spans::ReplicationSpans;
use bitacora_consensus::{Consensus, ConsensusParts, Role};
use bitacora_faults::Faults;
use bitacora_faults::disk::SlowSyncDisk;
use bitacora_os::disk::{Disk, DiskHealth, Failure};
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
use bitacora_types::InstanceId;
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
/// A disk that has lost or corrupted a node's data so often is not used any more. Otherwise the old
/// data would fill it.
const QUARANTINES_MAX: usize = 3;
/// Maximum time for a leadership transfer. After it the node stops anyway.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Before a restart, this is enough for lock waiters to leave their queues.
const RESTART_DRAIN_MAX: Duration = Duration::from_secs(3);
/// How long a restart waits for tasks that block, such as the writing of a snapshot.
const RESTART_TIMEOUT: Duration = Duration::from_mins(2);

/// Runs a node until `stop` completes or the node fails. The node gets everything it needs through
/// the arguments, so several nodes can run in one process.
pub async fn run(
    config: Config,
    os: Os,
    environment: Arc<dyn Environment>,
    telemetry: Telemetry,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), NodeError> {
    let mut stop = std::pin::pin!(stop);
    telemetry
        .metrics
        .state
        .max
        .set(config.limits.state_max_bytes);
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
        // A task that blocks cannot be aborted. It must not touch the files of the next run.
        tokio::select! {
            late = tasks.shutdown(RESTART_TIMEOUT) => if !late.is_empty() {
                return Err(NodeError::RestartBlocked(late.join(", ")));
            },
            () = &mut stop => return Ok(()),
        }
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
    Running(RunningNode),
    /// Its data is corrupt, and the next start quarantines it.
    MustRestart(RestartReason),
}

/// Completes when the node must stop.
type ShutdownSignal<'a> = Pin<&'a mut (dyn Future<Output = ()> + Send)>;

async fn run_once(node: Node, mut stop: ShutdownSignal<'_>) -> Result<ExitReason, NodeError> {
    // `start` is safe to cancel: the node has not promised anything yet.
    let exit = tokio::select! {
        started = node.start() => match started {
            Ok(Started::Running(running)) => return run_until_interrupted(&node, running, stop).await,
            Ok(Started::MustRestart(reason)) => Ok(node.restart(reason)),
            Err(error) => Err(error),
        },
        () = &mut stop => Ok(ExitReason::ShutdownRequested),
    };
    node.tasks.shutdown(LEADER_TRANSFER_TIMEOUT).await;
    exit.map_err(|error| node.root_cause(error))
}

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
    // Decided before the stop. The stop may also fail because of the disk, but that did not stop
    // the node.
    let restart = match interruption {
        Interruption::ShutdownRequested => {
            running.stop(node, Handover::Transfer, Duration::MAX).await;
            return Ok(ExitReason::ShutdownRequested);
        }
        Interruption::MemoryExhausted => {
            let exit = node.restart(RestartReason::MemoryExhausted);
            running.stop_within_memory(node).await;
            return Ok(exit);
        }
        Interruption::Removed(reason) if raft.divergence().is_suspect() => {
            node.handle_removal(reason, Tables::Suspect)
        }
        Interruption::Removed(reason) => node.handle_removal(reason, Tables::Reused),
        Interruption::Failed(error) => node.handle_failure(raft, error),
    };
    let exit = restart.map(|reason| node.restart(reason));
    let drain_max = if exit.is_ok() {
        RESTART_DRAIN_MAX
    } else {
        Duration::MAX
    };
    running.stop(node, Handover::None, drain_max).await;
    exit
}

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

/// What must be stopped, in order.
struct RunningNode {
    consensus: Consensus,
    store: Store,
    log: Box<dyn bitacora_wal::Driver>,
}

impl Node {
    fn new(
        config: Config,
        os: Os,
        environment: Arc<dyn Environment>,
        telemetry: Telemetry,
    ) -> Self {
        if config.enable_faults {
            tracing::warn!(
                event = "fault_injection",
                "fault injection is enabled: anyone who can reach this node can disturb it; start \
                 it without enable_faults if its data matters"
            );
        }
        let Telemetry { metrics, traces } = telemetry;
        let faults = || Faults::new(os.clock.clone(), os.random.clone());
        // An eighth of the files is for idle connections to other nodes.
        let sockets = (process::open_files_limit() / 8 * 7)
            .saturating_sub(RESERVED_FILES)
            .max(8);
        let capacity = Capacity {
            memory_bytes: config.limits.requests_max_bytes,
            sockets,
        };
        let tasks = Tasks::new();
        let measured = environment.clone();
        let memory = ProcessMemory::new(config.limits.memory_max_bytes, move || {
            measured.memory_bytes()
        });
        Self {
            admission: Admission::new(capacity, memory, metrics.clone(), tasks.clone()),
            faults: config.enable_faults.then(faults),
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

    /// If the disk has failed, its error is the cause and says more than `error`.
    fn root_cause(&self, error: NodeError) -> NodeError {
        match self.health.failure().cloned() {
            None => error,
            Some(Failure::Io(reason)) => NodeError::Disk(reason),
            Some(Failure::Corruption(what, _)) => NodeError::Corrupt(what),
        }
    }

    /// Reports a restart, before the node stops for it.
    fn restart(&self, reason: RestartReason) -> ExitReason {
        restart::report(reason, &self.metrics);
        ExitReason::Restart
    }

    /// The reason to restart, if a restart repairs this failure. Otherwise its cause.
    fn handle_failure(&self, raft: &Raft, error: NodeError) -> Result<RestartReason, NodeError> {
        match self.health.failure() {
            // openraft stops at an entry that it cannot read. If the snapshot covers that entry, the
            // next start purges it.
            Some(Failure::Corruption(error, entry @ Some(_))) if *entry <= self.covered_index() => {
                tracing::warn!(event = "log_damaged", error, "the log has a damaged entry");
                Ok(RestartReason::LogDamaged)
            }
            Some(_) => Err(self.root_cause(error)),
            None => raft.requested_restart().ok_or(error),
        }
    }

    /// The reason to restart, if the node stays in its cluster. Otherwise why it exits.
    fn handle_removal(
        &self,
        reason: RemovalReason,
        tables: Tables,
    ) -> Result<RestartReason, NodeError> {
        let dir = self.config.node.data_dir.display().to_string();
        match reason {
            RemovalReason::Removed { cluster } => Err(NodeError::Removed { cluster, dir }),
            RemovalReason::DuplicateIdentity { at } => {
                Err(NodeError::DuplicateIdentity { at, dir })
            }
            RemovalReason::Rejoin(plan) => self
                .schedule_quarantine(&plan, tables)
                .map(|()| RestartReason::Rejoin),
            RemovalReason::ElectedWithLostEntries => Ok(RestartReason::ElectedWithLostEntries),
        }
    }

    fn transport(&self, thread: Worker, keyring: Option<&Keyring>) -> Arc<dyn Transport> {
        let transport = self.environment.transport(thread, keyring);
        match &self.faults {
            None => transport,
            Some(faults) => Arc::new(FaultyTransport::new(transport, faults.clone())),
        }
    }

    fn fault_injector(&self) -> Option<FaultInjector> {
        let faults = self.faults.clone()?;
        Some(FaultInjector::new(
            faults,
            self.metrics.fault_metrics(),
            self.os.clock.clone(),
        ))
    }

    /// The disk for the log. Fault injection can make it slow.
    fn log_disk(&self) -> Arc<dyn Disk> {
        let disk = self.os.disk.clone();
        match &self.faults {
            None => disk,
            Some(faults) => Arc::new(SlowSyncDisk::new(disk, faults.clone())),
        }
    }

    async fn start(&self) -> Result<Started, NodeError> {
        let disk = &*self.os.disk;
        let mut node_config = self.config.node.clone();
        let cluster =
            quarantine::run_if_scheduled(disk, &mut node_config).map_err(BootstrapError::from)?;
        let auth_policy = self.auth_policy()?;
        let credentials = self.load_credentials()?;
        let listen = self.config.node.listen;
        let (listener, etcd_listener) = self.listen().await?;

        let threads = match listener {
            Listener::Socket(_) => Threads::start(&self.config, auth_policy.keyring().is_some()),
            Listener::Simulated(_) => Ok(Threads::default()),
        };
        let threads = threads.map_err(NodeError::Thread)?;
        let transport = self.transport(threads.for_peers(), auth_policy.keyring());
        // Read before the node serves any request: a node with an identity must not respond like
        // one without.
        let known = self.load_identity()?;
        let os = self.os.clone();
        let instance = self.instance;
        let bootstrapper = Bootstrapper::new(node_config, cluster, os, transport.clone(), instance);
        let bootstrap_routes =
            self.bootstrap_routes(&bootstrapper, known.is_some(), auth_policy.clone());
        let (routes, serving) = watch::channel(bootstrap_routes);
        let peer_disconnects =
            self.serve((listener, etcd_listener), serving, threads, &auth_policy);
        let has_identity = known.is_some();
        let supervised_store = self.notify_systemd(&bootstrapper, has_identity);
        let identity = match known {
            Some(known) => known,
            None => self.acquire_identity(&bootstrapper).await?,
        };
        quarantine::finish(&self.os, &self.config.node.data_dir).map_err(BootstrapError::from)?;
        let (consensus, driver) = match self.recover(&identity, &bootstrapper, transport).await {
            Err(error) if error.has_lost_data() => {
                return self
                    .rejoin_after_data_loss(&bootstrapper, &identity, error)
                    .await;
            }
            read => read?,
        };
        self.environment.observe_consensus(&consensus);
        consensus.leadership.spawn_crash_detector(peer_disconnects);
        let files = self.os.disk.clone();
        let dir = self.config.node.data_dir.clone();
        let is_repeat = move || !quarantine::dir_names(&*files, &dir).is_empty();
        consensus.cluster.spawn_replica_checker(is_repeat);
        let store = supervised_store.get_or_init(|| self.start_store(&consensus, credentials));
        let address = NodeIdentity {
            cluster: identity.cluster,
            node: identity.node,
        };
        let inbox = Inbox::new(Some(address), Arc::new(consensus.clone()));
        let inbox = inbox.with_faults(LinkFaults::new(self.faults.clone()));
        drop(routes.send_replace(self.routes(&consensus.raft, store.clone(), inbox, auth_policy)));
        tracing::info!(
            event = "started",
            cluster_id = %identity.cluster,
            raft_id = identity.node.get(),
            listen = %listen,
            memory_max_bytes = self.config.limits.memory_max_bytes,
            "the node is ready"
        );
        if let (
            true,
            Bootstrap::Join(urls)
            | Bootstrap::Static {
                join_urls: urls, ..
            },
        ) = (has_identity, &self.config.node.bootstrap)
            && !urls.is_empty()
        {
            consensus.cluster.warn_join_ignored(urls);
        }
        // Both branches are cancel-safe: each startup step may be repeated.
        tokio::select! {
            started = consensus.initialize() => started?,
            reason = consensus.raft.wait_for_failure() => return Err(NodeError::Consensus(reason)),
        }
        Ok(Started::Running(RunningNode {
            consensus,
            store: store.clone(),
            log: driver,
        }))
    }

    /// Reports the state of this node from now on. Returns the cell for its store.
    fn notify_systemd(&self, bootstrapper: &Bootstrapper, has_data: bool) -> Arc<OnceLock<Store>> {
        let progress = bootstrapper.progress();
        let store = Arc::<OnceLock<_>>::default();
        if self.environment.is_supervised() {
            systemd::Notifier {
                progress,
                has_data,
                store: store.clone(),
            }
            .spawn(&self.tasks);
        }
        store
    }

    /// Creates the store, and starts its background tasks.
    fn start_store(&self, consensus: &Consensus, credentials: Credentials) -> Store {
        let Self {
            os,
            config,
            metrics,
            tasks,
            ..
        } = self;
        let store = Store::new(
            consensus.clone(),
            os.clone(),
            config,
            metrics,
            tasks.clone(),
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
        store
    }

    /// Listens on one address, and perhaps on a second one for clients of etcd.
    async fn listen(&self) -> Result<(Listener, Option<Listener>), NodeError> {
        let listen = async |at: SocketAddr| {
            let listener = self.environment.listen(at).await;
            listener.map_err(|source| NodeError::Listen { listen: at, source })
        };
        let first = listen(self.config.node.listen).await?;
        let etcd_listener = match self.config.etcd_listen {
            Some(at) => Some(listen(at).await?),
            None => None,
        };
        Ok((first, etcd_listener))
    }

    /// Loads the TLS keys, and reloads them while the node runs.
    fn auth_policy(&self) -> Result<AuthPolicy, NodeError> {
        let keyring = tls_keys::open(&self.config, &self.os, &self.metrics)?;
        if let Some(keyring) = &keyring {
            tls_keys::spawn_reloader(keyring.clone(), &self.tasks, self.metrics.clone());
        }
        Ok(AuthPolicy::new(&self.config, keyring))
    }

    fn load_credentials(&self) -> Result<Credentials, NodeError> {
        let load = |path| Credentials::load(&*self.os.disk, path).map_err(NodeError::Credentials);
        self.config
            .security
            .credentials_file
            .as_deref()
            .map_or(Ok(Credentials::default()), load)
    }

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
        Ok((
            self.start_consensus(identity.clone(), log, transport, spans)
                .await?,
            driver,
        ))
    }

    /// Waits until the cluster works without this node, and decides to quarantine its data.
    async fn rejoin_after_data_loss(
        &self,
        bootstrapper: &Bootstrapper,
        identity: &Identity,
        corruption: NodeError,
    ) -> Result<Started, NodeError> {
        self.metrics.wal.lost_entries.set(1);
        match bootstrapper
            .wait_for_rejoin(identity, &corruption.to_string())
            .await
        {
            None => Err(corruption),
            Some(reason) => self
                .handle_removal(reason, Tables::Reused)
                .map(Started::MustRestart),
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

    fn bootstrap_routes(
        &self,
        bootstrapper: &Arc<Bootstrapper>,
        has_identity: bool,
        auth_policy: AuthPolicy,
    ) -> Routes {
        let handler: Arc<dyn Handler> = if has_identity {
            Arc::new(NotReadyHandler)
        } else {
            Arc::new(BootstrapHandler(bootstrapper.clone()))
        };
        let waiting = bootstrapper.clone();
        Routes::from(api::server::bootstrap_routes::router(BootstrapState {
            waits_for_absent_members: Arc::new(move || waiting.waits_for_absent_members()),
            inbox: Inbox::new(None, handler),
            progress: bootstrapper.progress(),
            node_info: self.me.clone(),
            metrics: self.metrics.clone(),
            auth: auth_policy,
        }))
    }

    /// Starts to serve requests. The returned receiver changes when a connection of another node
    /// ends.
    fn serve(
        &self,
        (listener, etcd_listener): (Listener, Option<Listener>),
        routes: watch::Receiver<Routes>,
        threads: Threads,
        auth_policy: &AuthPolicy,
    ) -> watch::Receiver<u64> {
        let mut listeners = match listener {
            Listener::Socket(listener) => vec![listener],
            Listener::Simulated(serve) => return serve(routes),
        };
        if let Some(Listener::Socket(etcd_listener)) = etcd_listener {
            listeners.push(etcd_listener);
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
        self.tasks.spawn(
            "http-accept",
            OnError::StopNode,
            server.run(listeners, stop),
        );
        peer_disconnects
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

    fn routes(&self, raft: &Raft, store: Store, inbox: Inbox, auth_policy: AuthPolicy) -> Routes {
        let election_timeout = self.config.timing.election_timeout_min;
        let forwarder = self
            .environment
            .forwarder(auth_policy.keyring(), election_timeout);
        let proxy = Proxy::new(forwarder, LinkFaults::new(self.faults.clone()));
        leader_probe::spawn(raft.clone(), proxy.clone(), &self.tasks);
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
}
