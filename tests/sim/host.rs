//! A simulated machine: a disk, clocks, and at most one process, which is a node.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora::node::environment::{Environment, Listener};
use bitacora::node::{self, NodeError};
use bitacora::store::Store;
use bitacora_config::MEMORY_MIN_BYTES;
use bitacora_consensus::{Consensus, identity};
use bitacora_os::Os;
use bitacora_os::clock::Clock;
use bitacora_os::fake::{MemDisk, TearPolicy};
use bitacora_os::random::Random;
use bitacora_os::scope::SimulatedProcess;
use bitacora_peer::proxy::Forwarder;
use bitacora_peer::{BoxFuture, FORWARDED_RESPONSE_MAX_BYTES, RESPONSE_MAX_BYTES, Transport};
use bitacora_security::keyring::Keyring;
use bitacora_tasks::Worker;
use bitacora_telemetry::{Metrics, Telemetry, Traces};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::backup_store::{BackupStore, MountedDisk};
use crate::net::{Net, SimTransport};
use crate::plan::Plan;
use crate::secret_rotation;
use crate::wal_driver::{self, WalDisk};

/// After this many turns of the runtime, the tasks of a crashed node must be gone.
const TURNS_MAX: u32 = 100;

/// The time to write a batch to a disk. Changes while nodes run.
pub struct DiskLatency(Mutex<(StdRng, (u64, u64))>);

impl DiskLatency {
    pub fn set(&self, microseconds: (u64, u64)) {
        self.0.lock().unwrap().1 = microseconds;
    }

    fn sample(&self) -> Duration {
        let (random, (min, max)) = &mut *self.0.lock().unwrap();
        Duration::from_micros(random.random_range(*min..=*max))
    }
}

/// Simulated clocks. Monotonic time drifts, and wall time can jump.
struct SimClock {
    start: Instant,
    /// Microseconds that this clock gains per second.
    drift: i64,
    wall_offset_ms: Arc<AtomicI64>,
}

impl Clock for SimClock {
    fn monotonic(&self) -> Duration {
        let elapsed = i64::try_from((Instant::now() - self.start).as_micros()).unwrap();
        let elapsed = u64::try_from(elapsed + elapsed * self.drift / 1_000_000).unwrap();
        Duration::from_micros(elapsed)
    }

    fn wall_unix(&self) -> Duration {
        let elapsed = i64::try_from(self.monotonic().as_millis()).unwrap();
        let offset = self.wall_offset_ms.load(Ordering::Relaxed);
        Duration::from_millis(u64::try_from(1_800_000_000_000 + elapsed + offset).unwrap())
    }
}

/// The parts of a node that the checks can see.
#[derive(Default)]
pub struct NodeInternals {
    pub consensus: Option<Consensus>,
    pub store: Option<Store>,
    /// Whether `consensus` is new since the last check: the node may restart within its process.
    pub has_restarted: bool,
    pub log: Option<bitacora_wal::Handle>,
    /// The least memory that the node measures.
    pub memory_bytes: u64,
    /// See [`WalDisk::synced_term`].
    pub synced_term: Arc<AtomicU64>,
}

/// A running process.
pub struct Process {
    pub scope: SimulatedProcess,
    pub internals: Arc<Mutex<NodeInternals>>,
    stop: Option<oneshot::Sender<()>>,
    exit: Arc<Mutex<Option<Result<(), NodeError>>>>,
}

impl Process {
    /// The result of the node, if it has exited. Returned only once.
    pub fn exit(&self) -> Option<Result<(), NodeError>> {
        self.exit.lock().unwrap().take()
    }

    /// Asks the node to stop, like SIGTERM.
    pub fn request_stop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
    }
}

pub struct Host {
    pub index: usize,
    pub disk: MemDisk,
    pub disk_latency: Arc<DiskLatency>,
    pub process: Option<Process>,
    /// The host whose node's name it uses, if its disk is a copy.
    pub copy_of: Option<usize>,
    /// Number of starts.
    pub incarnation: u64,
    /// The file with the cluster secret, also if the disk was lost.
    secret: Option<String>,
    net: Net,
    plan: Arc<Plan>,
    metrics: Arc<Metrics>,
    wall_offset_ms: Arc<AtomicI64>,
    drift: i64,
    started: Instant,
}

pub fn derive_seed(seed: u64, salt: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(&salt.to_le_bytes(), seed)
}

impl Host {
    pub fn new(index: usize, plan: &Arc<Plan>, net: &Net, metrics: &Arc<Metrics>) -> Self {
        let seed = derive_seed(plan.seed, 0xd15c_0000 + index as u64);
        let mut random = StdRng::seed_from_u64(seed);
        Self {
            index,
            disk: MemDisk::new(),
            drift: random.random_range(-200..=200),
            disk_latency: Arc::new(DiskLatency(Mutex::new((random, plan.disk_latency_us)))),
            process: None,
            copy_of: None,
            incarnation: 0,
            secret: None,
            net: net.clone(),
            plan: plan.clone(),
            metrics: metrics.clone(),
            wall_offset_ms: Arc::default(),
            started: Instant::now(),
        }
    }

    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::new(SimClock {
            start: self.started,
            drift: self.drift,
            wall_offset_ms: self.wall_offset_ms.clone(),
        })
    }

    pub fn jump_clock(&self, by_ms: i64) {
        self.wall_offset_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Gives the machine another cluster secret. A running node reloads the file.
    pub fn set_secret(&mut self, text: &str) {
        self.secret = Some(text.to_owned());
        self.write_secret();
    }

    fn write_secret(&self) {
        if let Some(text) = &self.secret {
            self.disk
                .put(Path::new(secret_rotation::FILE), text.as_bytes());
        }
    }

    /// Whether the disk belongs to a cluster.
    pub fn has_identity(&self) -> bool {
        self.disk
            .file_lengths()
            .iter()
            .any(|(path, _)| path.ends_with(identity::FILE_NAME))
    }

    /// Starts a node with the current disk. With `joins`, an initial member joins instead of
    /// bootstrapping a cluster.
    pub fn start(&mut self, joins: bool, backups: &BackupStore) {
        self.incarnation += 1;
        self.write_secret();
        let seed = derive_seed(self.plan.seed, (self.index as u64) << 32 | self.incarnation);
        let scope = SimulatedProcess::new(seed);
        scope.set_blocking_duration("snapshot-decode", self.plan.snapshot_decode_time);
        // Long enough for the next leader to begin meanwhile.
        let uploads = [
            ("backup-full", 12_000),
            ("backup-close", 1_500),
            ("backup-prune", 1_000),
            ("backup-write", 500),
        ];
        for (name, max_ms) in uploads {
            scope.set_blocking_duration(
                name,
                Duration::from_millis(derive_seed(seed, max_ms) % max_ms),
            );
        }
        let os = Os {
            clock: self.clock(),
            disk: Arc::new(MountedDisk {
                local: self.disk.clone(),
                store: backups.clone(),
            }),
            random: Random::from_seed(derive_seed(seed, 1)),
        };
        let internals = Arc::new(Mutex::new(NodeInternals::default()));
        let environment = Arc::new(SimEnvironment {
            net: self.net.clone(),
            me: self.index,
            disk_latency: self.disk_latency.clone(),
            disk: self.disk.clone(),
            segment_bytes: self.plan.segment_bytes,
            // A real node frees the second state at once, so memory is high only briefly.
            fits_two_states: !seed.is_multiple_of(3)
                || self.plan.snapshot_decode_time.as_secs() > 2,
            internals: internals.clone(),
        });
        let (stop, stopped) = oneshot::channel();
        let exit = Arc::new(Mutex::new(None));
        let mut config = self.plan.config(self.index, joins);
        config.node.name = Plan::name(self.copy_of.unwrap_or(self.index));
        let exited = exit.clone();
        let telemetry = Telemetry {
            metrics: self.metrics.clone(),
            traces: Traces::disabled(),
        };
        let net = self.net.clone();
        let me = self.index;
        let _main = scope.spawn(async move {
            let stop = async {
                // A dropped sender is not a request to stop.
                if stopped.await.is_err() {
                    std::future::pending().await
                }
            };
            let result = node::run(config, os, environment, telemetry, stop).await;
            net.record_event(&format!("{me} exits: {result:?}"));
            *exited.lock().unwrap() = Some(result);
        });
        self.net.record_event(&format!("{} starts", self.index));
        self.process = Some(Process {
            scope,
            internals,
            stop: Some(stop),
            exit,
        });
    }

    /// Kills the process, like `kill -9` or a power loss.
    pub async fn kill(&mut self, tear: TearPolicy) {
        let Some(process) = self.process.take() else {
            return;
        };
        let has_power = tear == TearPolicy::Everything;
        self.net
            .record_event(&format!("{} killed with {tear:?}", self.index));
        process.scope.kill();
        self.net.on_process_exit(self.index, has_power);
        self.disk = self
            .disk
            .after_crash(tear, derive_seed(self.plan.seed, self.incarnation << 8 | 7));
        // Breaks a cycle, which would keep the whole node: consensus holds its environment.
        let consensus = process.internals.lock().unwrap().consensus.take();
        drop(consensus);
        let store = process.internals.lock().unwrap().store.take();
        drop(store);
        // Let the runtime drop the aborted tasks. It polls a limited number of tasks per turn.
        let is_clean = |turn| turn >= 4 && process.scope.live_tasks() == 0;
        for _ in (0..TURNS_MAX).take_while(|turn| !is_clean(*turn)) {
            tokio::task::yield_now().await;
        }
        assert_eq!(
            process.scope.live_tasks(),
            0,
            "nothing of a crashed node runs"
        );
    }
}

struct SimEnvironment {
    net: Net,
    me: usize,
    disk_latency: Arc<DiskLatency>,
    disk: MemDisk,
    segment_bytes: u64,
    /// Otherwise the node must restart to load a snapshot that it has received.
    fits_two_states: bool,
    internals: Arc<Mutex<NodeInternals>>,
}

impl Environment for SimEnvironment {
    fn memory_bytes(&self) -> Option<u64> {
        let consensus = self.internals.lock().unwrap().consensus.clone();
        let incoming = consensus.and_then(|consensus| consensus.raft.incoming_snapshot());
        let is_decoding = incoming.is_some_and(|snapshot| snapshot.received >= snapshot.total);
        let own = if is_decoding && !self.fits_two_states {
            MEMORY_MIN_BYTES / 100 * 85
        } else {
            self.internals.lock().unwrap().memory_bytes
        };
        Some(self.net.memory_bytes().max(own))
    }

    fn transport(&self, _: Worker, keyring: Option<&Keyring>) -> Arc<dyn Transport> {
        self.net.set_keyring(self.me, keyring.cloned());
        Arc::new(SimTransport::new(
            self.net.clone(),
            self.me,
            RESPONSE_MAX_BYTES,
        ))
    }

    fn forwarder(&self, _: Worker, _: Option<&Keyring>, _: Duration) -> Arc<dyn Forwarder> {
        Arc::new(SimTransport::new(
            self.net.clone(),
            self.me,
            FORWARDED_RESPONSE_MAX_BYTES,
        ))
    }

    fn listen(&self, _at: SocketAddr) -> BoxFuture<io::Result<Listener>> {
        let net = self.net.clone();
        let me = self.me;
        let process = SimulatedProcess::current().unwrap();
        let serve = move |routes| net.listen(me, process, routes);
        Box::pin(std::future::ready(Ok(Listener::Simulated(Box::new(serve)))))
    }

    fn start_log_writer(
        &self,
        opened: bitacora_wal::OpenedLog,
    ) -> io::Result<(bitacora_wal::Handle, Box<dyn bitacora_wal::Driver>)> {
        let disk_latency = self.disk_latency.clone();
        let process = SimulatedProcess::current().unwrap();
        let synced_term = self.internals.lock().unwrap().synced_term.clone();
        let disk = WalDisk {
            files: self.disk.clone(),
            segment_bytes: self.segment_bytes,
            synced_term,
        };
        let (handle, task) =
            wal_driver::spawn(opened, &process, disk, move || disk_latency.sample());
        self.internals.lock().unwrap().log = Some(handle.clone());
        Ok((
            handle,
            Box::new(ClosingLog {
                task,
                net: self.net.clone(),
                me: self.me,
            }),
        ))
    }

    fn observe_store(&self, store: &Store) {
        self.internals.lock().unwrap().store = Some(store.clone());
    }

    fn observe_consensus(&self, consensus: &Consensus) {
        let mut internals = self.internals.lock().unwrap();
        internals.consensus = Some(consensus.clone());
        internals.has_restarted = true;
    }
}

/// When a real node closes its log, its listener has ended. Without this, requests would reach the
/// old run of a node that restarts within its process.
struct ClosingLog {
    task: wal_driver::LogTask,
    net: Net,
    me: usize,
}

impl bitacora_wal::Driver for ClosingLog {
    fn stop_waiting_for_space(&self) {
        self.task.stop_waiting_for_space();
    }

    fn close(self: Box<Self>) -> Result<(), bitacora_wal::WalError> {
        self.net.stop_listening(self.me);
        Box::new(self.task).close()
    }
}
