//! A simulated machine: a disk, clocks, and at most one process, which is a node.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora::node::environment::{Environment, Listener};
use bitacora::node::{self, NodeError};
use bitacora_consensus::{Consensus, identity};
use bitacora_os::Os;
use bitacora_os::clock::Clock;
use bitacora_os::fake::{MemDisk, Tear};
use bitacora_os::random::Random;
use bitacora_os::scope::Scope;
use bitacora_peer::proxy::Forwarder;
use bitacora_peer::{BoxFuture, Transport};
use bitacora_security::keyring::Keyring;
use bitacora_tasks::Worker;
use bitacora_telemetry::{Metrics, Telemetry, Traces};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::log::{self, Disk};
use crate::net::{Net, SimTransport};
use crate::plan::Plan;
use crate::secrets;

/// After this many turns of the runtime, the tasks of a crashed node must be gone.
const TURNS_MAX: u32 = 100;

/// The time to write a batch to a disk. Changes while nodes run.
pub struct Pace(Mutex<(StdRng, (u64, u64))>);

impl Pace {
    pub fn set(&self, microseconds: (u64, u64)) {
        self.0.lock().unwrap().1 = microseconds;
    }

    fn next(&self) -> Duration {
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
    /// The last result, for threads that do not know the simulated time.
    last_us: AtomicU64,
}

impl Clock for SimClock {
    fn monotonic(&self) -> Duration {
        if tokio::runtime::Handle::try_current().is_err() {
            return Duration::from_micros(self.last_us.load(Ordering::Relaxed));
        }
        let passed = i64::try_from((Instant::now() - self.start).as_micros()).unwrap();
        let passed = u64::try_from(passed + passed * self.drift / 1_000_000).unwrap();
        self.last_us.store(passed, Ordering::Relaxed);
        Duration::from_micros(passed)
    }

    fn wall_unix(&self) -> Duration {
        let passed = i64::try_from(self.monotonic().as_millis()).unwrap();
        let offset = self.wall_offset_ms.load(Ordering::Relaxed);
        Duration::from_millis(u64::try_from(1_800_000_000_000 + passed + offset).unwrap())
    }
}

/// The parts of a node that the checks can see.
#[derive(Default)]
pub struct Inside {
    pub consensus: Option<Consensus>,
    pub log: Option<bitacora_wal::Handle>,
    /// See [`Disk::synced_term`].
    pub synced_term: Arc<AtomicU64>,
}

/// A running process.
pub struct Process {
    pub scope: Scope,
    pub inside: Arc<Mutex<Inside>>,
    stop: Option<oneshot::Sender<()>>,
    exit: Arc<Mutex<Option<Result<(), NodeError>>>>,
}

impl Process {
    /// The result of the node, if it has exited. Returned only once.
    pub fn exit(&self) -> Option<Result<(), NodeError>> {
        self.exit.lock().unwrap().take()
    }

    /// Asks the node to stop, like SIGTERM.
    pub fn ask_to_stop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
    }
}

pub struct Host {
    pub at: usize,
    pub disk: MemDisk,
    pub pace: Arc<Pace>,
    pub process: Option<Process>,
    /// Number of starts.
    pub life: u64,
    /// The file with the cluster secret, also if the disk was lost.
    secret: Option<String>,
    net: Net,
    plan: Arc<Plan>,
    metrics: Arc<Metrics>,
    wall_offset_ms: Arc<AtomicI64>,
    drift: i64,
    began: Instant,
}

pub fn mix(seed: u64, more: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(&more.to_le_bytes(), seed)
}

impl Host {
    pub fn new(at: usize, plan: &Arc<Plan>, net: &Net, metrics: &Arc<Metrics>) -> Self {
        let seed = mix(plan.seed, 0xd15c_0000 + at as u64);
        let mut random = StdRng::seed_from_u64(seed);
        Self {
            at,
            disk: MemDisk::new(),
            drift: random.random_range(-200..=200),
            pace: Arc::new(Pace(Mutex::new((random, plan.disk_us)))),
            process: None,
            life: 0,
            secret: None,
            net: net.clone(),
            plan: plan.clone(),
            metrics: metrics.clone(),
            wall_offset_ms: Arc::default(),
            began: Instant::now(),
        }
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
            self.disk.put(Path::new(secrets::FILE), text.as_bytes());
        }
    }

    /// Whether the disk belongs to a cluster.
    pub fn has_identity(&self) -> bool {
        self.disk.lengths().iter().any(|(path, _)| path.ends_with(identity::FILE_NAME))
    }

    /// Starts a node with the current disk. With `joins`, an initial member joins instead of
    /// bootstrapping a cluster.
    pub fn start(&mut self, joins: bool) {
        self.life += 1;
        self.write_secret();
        let seed = mix(self.plan.seed, (self.at as u64) << 32 | self.life);
        let scope = Scope::new(seed);
        scope.set_work("snapshot-decode", self.plan.decoding);
        let os = Os {
            clock: Arc::new(SimClock {
                start: self.began,
                drift: self.drift,
                wall_offset_ms: self.wall_offset_ms.clone(),
                last_us: AtomicU64::new(0),
            }),
            disk: Arc::new(self.disk.clone()),
            random: Random::from_seed(mix(seed, 1)),
        };
        let inside = Arc::new(Mutex::new(Inside::default()));
        let outside = Arc::new(SimEnvironment {
            net: self.net.clone(),
            me: self.at,
            pace: self.pace.clone(),
            disk: self.disk.clone(),
            segment_bytes: self.plan.segment_bytes,
            inside: inside.clone(),
        });
        let (stop, stopped) = oneshot::channel();
        let exit = Arc::new(Mutex::new(None));
        let (config, exited) = (self.plan.config(self.at, joins), exit.clone());
        let telemetry = Telemetry { metrics: self.metrics.clone(), traces: Traces::off() };
        let (net, me) = (self.net.clone(), self.at);
        let _main = scope.spawn(async move {
            let stop = async {
                // A dropped sender is not a request to stop.
                if stopped.await.is_err() {
                    std::future::pending().await
                }
            };
            let result = node::run_in(config, os, outside, telemetry, stop).await;
            net.event(&format!("{me} exits: {result:?}"));
            *exited.lock().unwrap() = Some(result);
        });
        self.net.event(&format!("{} starts", self.at));
        self.process = Some(Process { scope, inside, stop: Some(stop), exit });
    }

    /// Kills the process, like `kill -9` or a power loss.
    pub async fn end(&mut self, tear: Tear) {
        let Some(process) = self.process.take() else { return };
        let has_power = tear == Tear::Everything;
        self.net.event(&format!("{} killed with {tear:?}", self.at));
        process.scope.end();
        self.net.silence(self.at, has_power);
        self.disk = self.disk.after_crash(tear, mix(self.plan.seed, self.life << 8 | 7));
        drop(process.inside);
        // Let the runtime drop the aborted tasks. It polls a limited number of tasks per turn.
        let is_clean = |turn| turn >= 4 && process.scope.alive() == 0;
        for _ in (0..TURNS_MAX).take_while(|turn| !is_clean(*turn)) {
            tokio::task::yield_now().await;
        }
        assert_eq!(process.scope.alive(), 0, "nothing of a crashed node runs");
    }
}

struct SimEnvironment {
    net: Net,
    me: usize,
    pace: Arc<Pace>,
    disk: MemDisk,
    segment_bytes: u64,
    inside: Arc<Mutex<Inside>>,
}

impl Environment for SimEnvironment {
    fn transport(&self, _: Worker, keyring: Option<&Keyring>) -> Arc<dyn Transport> {
        self.net.set_keyring(self.me, keyring.cloned());
        Arc::new(SimTransport { net: self.net.clone(), me: self.me })
    }

    fn passage(&self, _: Option<&Keyring>) -> Arc<dyn Forwarder> {
        Arc::new(SimTransport { net: self.net.clone(), me: self.me })
    }

    fn listen(&self, _at: SocketAddr) -> BoxFuture<io::Result<Listener>> {
        let (net, me) = (self.net.clone(), self.me);
        let process = Scope::current().unwrap();
        let serve = move |routes| net.listen(me, process, routes);
        Box::pin(std::future::ready(Ok(Listener::Simulated(Box::new(serve)))))
    }

    fn drive_log(
        &self,
        opened: bitacora_wal::Opened,
    ) -> io::Result<(bitacora_wal::Handle, Box<dyn bitacora_wal::Driver>)> {
        let pace = self.pace.clone();
        let process = Scope::current().unwrap();
        let synced_term = self.inside.lock().unwrap().synced_term.clone();
        let disk =
            Disk { files: self.disk.clone(), segment_bytes: self.segment_bytes, synced_term };
        let (handle, task) = log::spawn(opened, &process, disk, move || pace.next());
        self.inside.lock().unwrap().log = Some(handle.clone());
        Ok((handle, Box::new(task)))
    }

    fn show(&self, consensus: &Consensus) {
        self.inside.lock().unwrap().consensus = Some(consensus.clone());
    }
}
