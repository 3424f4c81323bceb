//! The settings of a run, chosen by its seed: nodes, timing, and how often each fault occurs.

use std::time::Duration;

use bitacora_config::{Bootstrap, Config, JoinAs, Location, NodeConfig, Peer, RestorePoint};
use bitacora_types::{NodeName, NodeUrl};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::net::NetworkConditions;
use crate::{backup_store, secret_rotation};

/// Number of nodes that may join later.
pub const SPARE_NODES: usize = 2;

/// The settings of a run. They do not change during the run.
#[derive(Debug, Clone)]
pub struct Plan {
    pub seed: u64,
    pub initial_members: usize,
    pub heartbeat: Duration,
    pub election: Duration,
    pub segment_bytes: u64,
    pub snapshot_entries: u64,
    pub keep_bytes: u64,
    pub cache_bytes: u64,
    pub body_max_bytes: u64,
    pub network: NetworkConditions,
    /// Minimum and maximum time to write a batch to disk, in microseconds.
    pub disk_latency_us: (u64, u64),
    /// Time that a follower needs to decode a snapshot, as if the state were large.
    pub snapshot_decode_time: Duration,
    pub history_max_bytes: u64,
    pub history_max_age: Option<Duration>,
    /// The size of a table, and of the cache of values.
    pub table_bytes: u64,
    /// Maximum size of the state. 0: no client fills it.
    pub state_max_bytes: u64,
    /// Whether nodes and clients must authenticate.
    pub has_secret: bool,
    /// Whether nodes write a journal, and the first node is the preferred leader.
    pub is_legacy_mode: bool,
    pub has_credentials_file: bool,
    /// Whether the first node has neither `peers` nor `join`.
    pub has_lone_founder: bool,
    /// Whether the leader writes backups to a store that fails.
    pub has_backups: bool,
    /// A real file, outside the simulated disks.
    pub restore_from: Option<Location>,
    pub restore_to: Option<RestorePoint>,
    pub has_backup_key: bool,
    pub clients: usize,
    pub keys: u64,
    /// Mean pause of a client between two requests.
    pub think_time: Duration,
    pub request_timeout: Duration,
    /// Minimum and maximum time between two faults.
    pub fault_interval: (Duration, Duration),
    pub fault_duration: Duration,
    pub faults: FaultWeights,
}

/// How often each fault is chosen, relative to the others. Some are never chosen (swarm testing).
#[derive(Debug, Clone)]
pub struct FaultWeights(pub Vec<(Fault, u32)>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Kill,
    PowerLoss,
    PowerLossMidWrite,
    PowerLossOfAll,
    Pause,
    Isolate,
    IsolateOneWay,
    BridgePartition,
    RandomPartition,
    Heal,
    LossyNetwork,
    SlowDisk,
    SlowDisks,
    ThinLinks,
    OneWayLinks,
    LossBySize,
    DiskError,
    FullDisk,
    BitFlip,
    TableDamage,
    DiskLoss,
    DiskRollback,
    Stop,
    Transfer,
    Join,
    Remove,
    MembershipChurn,
    ClockJump,
}

impl Fault {
    pub const ALL: [Self; 28] = [
        Self::Kill,
        Self::PowerLoss,
        Self::PowerLossMidWrite,
        Self::PowerLossOfAll,
        Self::Pause,
        Self::Isolate,
        Self::IsolateOneWay,
        Self::BridgePartition,
        Self::RandomPartition,
        Self::Heal,
        Self::LossyNetwork,
        Self::SlowDisk,
        Self::SlowDisks,
        Self::ThinLinks,
        Self::OneWayLinks,
        Self::LossBySize,
        Self::DiskError,
        Self::FullDisk,
        Self::BitFlip,
        Self::TableDamage,
        Self::DiskLoss,
        Self::DiskRollback,
        Self::Stop,
        Self::Transfer,
        Self::Join,
        Self::Remove,
        Self::MembershipChurn,
        Self::ClockJump,
    ];

    /// The name of its counter.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kill => "fault: kill",
            Self::PowerLoss => "fault: power loss",
            Self::PowerLossMidWrite => "fault: power loss in the middle of a write",
            Self::PowerLossOfAll => "fault: power loss of all",
            Self::Pause => "fault: pause",
            Self::Isolate => "fault: cut off",
            Self::IsolateOneWay => "fault: cut one way",
            Self::BridgePartition => "fault: bridge",
            Self::RandomPartition => "fault: split",
            Self::Heal => "fault: none",
            Self::LossyNetwork => "fault: loss and delay",
            Self::SlowDisk => "fault: slow disk",
            Self::SlowDisks => "fault: slow disks",
            Self::ThinLinks => "fault: thin links",
            Self::OneWayLinks => "fault: one way links",
            Self::LossBySize => "fault: loss by size",
            Self::DiskError => "fault: disk error",
            Self::FullDisk => "fault: full disk",
            Self::BitFlip => "fault: bit flip",
            Self::TableDamage => "fault: table damage",
            Self::DiskLoss => "fault: lost disk",
            Self::DiskRollback => "fault: disk rollback",
            Self::Stop => "fault: stop",
            Self::Transfer => "fault: transfer",
            Self::Join => "fault: join",
            Self::Remove => "fault: remove",
            Self::MembershipChurn => "fault: membership churn",
            Self::ClockJump => "fault: clock jump",
        }
    }

    /// Finds a fault by the name of its counter, without `fault: ` and with `-` for spaces.
    pub fn from_name(name: &str) -> Result<Self, String> {
        let wanted = format!("fault: {}", name.replace('-', " "));
        let is_match = |fault: &&Self| fault.name() == wanted;
        Self::ALL
            .iter()
            .find(is_match)
            .copied()
            .ok_or_else(|| format!("{name}: no such fault"))
    }

    const fn default_weight(self) -> u32 {
        match self {
            Self::Kill => 14,
            Self::PowerLoss | Self::PowerLossMidWrite | Self::Heal => 8,
            Self::PowerLossOfAll => 2,
            Self::Pause | Self::Isolate | Self::Join => 5,
            Self::IsolateOneWay | Self::Remove => 4,
            Self::BridgePartition
            | Self::RandomPartition
            | Self::LossyNetwork
            | Self::SlowDisk
            | Self::DiskError
            | Self::FullDisk
            | Self::BitFlip
            | Self::TableDamage
            | Self::DiskLoss
            | Self::DiskRollback
            | Self::Stop
            | Self::MembershipChurn
            | Self::Transfer => 3,
            Self::ClockJump
            | Self::SlowDisks
            | Self::ThinLinks
            | Self::OneWayLinks
            | Self::LossBySize => 1,
        }
    }
}

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

impl Plan {
    pub fn from_seed(seed: u64, fault_duration: Duration) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0x0070_6c61_6e00);
        let initial_members = [3, 3, 5, 5, 7][random.random_range(0..5)];
        let heartbeat = [100, 200][random.random_range(0..2)];
        let slow_net = random.random_range(0..4) == 0;
        let network = NetworkConditions {
            delay_min_us: 100,
            delay_max_us: if slow_net { heartbeat * 200 } else { 2_000 },
            slow_one_in: [0, 0, 500, 50][random.random_range(0..4)],
            loss_per_mille: [0, 0, 5, 30][random.random_range(0..4)],
            duplicates_per_mille: [0, 10, 50][random.random_range(0..3)],
        };
        let snapshot_entries = [25, 100, 400, 2_000][random.random_range(0..4)];
        let mut faults: Vec<_> = Fault::ALL
            .iter()
            .map(|fault| (*fault, fault.default_weight()))
            .collect();
        // Leave out some faults, because they could hide the effects of others.
        for (fault, weight) in &mut faults {
            if *fault != Fault::Heal && random.random_range(0..5) == 0 {
                *weight = 0;
            }
        }
        Self {
            seed,
            initial_members,
            heartbeat: ms(heartbeat),
            election: ms(heartbeat * random.random_range(5..10)),
            segment_bytes: [8, 16, 64][random.random_range(0..3)] * 1024,
            snapshot_entries,
            keep_bytes: [0, 20, snapshot_entries][random.random_range(0..3)] * 200,
            cache_bytes: [1_000, 100_000][random.random_range(0..2)],
            body_max_bytes: 1024,
            network,
            disk_latency_us: [(50, 500), (200, 3_000), (1_000, 20_000)][random.random_range(0..3)],
            clients: random.random_range(3..7),
            keys: random.random_range(2..6),
            think_time: ms([25, 80, 250][random.random_range(0..3)]),
            request_timeout: ms([200, 500, 2_000][random.random_range(0..3)]),
            fault_interval: [
                (ms(100), ms(1_500)),
                (ms(500), ms(4_000)),
                (ms(1_000), ms(8_000)),
            ][random.random_range(0..3)],
            fault_duration,
            faults: FaultWeights(faults),
            snapshot_decode_time: ms([0, 0, 2_000, 30_000][random.random_range(0..4)]),
            history_max_bytes: [10_000, 60_000, 1 << 28][random.random_range(0..3)],
            history_max_age: seed.is_multiple_of(7).then_some(Duration::from_secs(20)),
            table_bytes: [3_000, 12_000, 100_000][random.random_range(0..3)],
            // Enough for the other clients: their keys grow by less than 200 bytes per second.
            state_max_bytes: match seed % 4 {
                0 => 25_000 + 250 * fault_duration.as_secs(),
                _ => 0,
            },
            has_secret: seed % 3 == 1,
            is_legacy_mode: seed % 5 == 2,
            has_credentials_file: false,
            has_lone_founder: false,
            // Half of these runs have discards, after which a generation begins.
            has_backups: seed % 4 < 2,
            restore_from: None,
            restore_to: None,
            has_backup_key: false,
        }
    }

    /// This plan for a check on a cluster of its own, without background faults.
    pub fn without_faults(&self) -> Self {
        let mut plan = self.clone();
        plan.network.loss_per_mille = 0;
        plan.network.slow_one_in = 0;
        plan.network.duplicates_per_mille = 0;
        plan.state_max_bytes = 0;
        plan.has_secret = false;
        plan.is_legacy_mode = false;
        plan.snapshot_decode_time = Duration::ZERO;
        plan.has_backups = false;
        plan
    }

    pub const fn has_erasures(&self) -> bool {
        // The log of the other runs is replayed from its start.
        self.seed.is_multiple_of(4) || self.history_max_bytes < 1 << 20
    }

    /// Maximum number of nodes.
    pub fn nodes(&self) -> usize {
        self.initial_members + SPARE_NODES
    }

    pub fn name(at: usize) -> NodeName {
        format!("node{}", at + 1).parse().unwrap()
    }

    pub fn url(at: usize) -> NodeUrl {
        format!("http://node{}.simulated:5000", at + 1)
            .parse()
            .unwrap()
    }

    pub fn urls(&self) -> Vec<NodeUrl> {
        (0..self.nodes()).map(Self::url).collect()
    }

    /// The configuration of a node. With `joins`, an initial member joins instead of bootstrapping.
    pub fn config(&self, at: usize, joins: bool) -> Config {
        let member = |at| Peer {
            name: Self::name(at),
            url: Self::url(at),
        };
        let others = (0..self.nodes())
            .filter(|other| *other != at)
            .map(Self::url)
            .collect();
        let bootstrap = if at == 0 && self.has_lone_founder {
            Bootstrap::SingleNode
        } else if at < self.initial_members && !joins {
            Bootstrap::Static {
                members: (0..self.initial_members).map(member).collect(),
                join_urls: others,
            }
        } else {
            Bootstrap::Join(others)
        };
        let mut config = Config::new(NodeConfig {
            name: Self::name(at),
            listen: ([127, 0, 0, 1], 5000).into(),
            advertise: Self::url(at),
            is_advertised: true,
            advertise_client: None,
            data_dir: "/data".into(),
            bootstrap,
            join_as: JoinAs::Voter,
        });
        config.timing.heartbeat_interval = self.heartbeat;
        config.timing.election_timeout_min = self.election;
        config.timing.election_timeout_max = self.election * 2;
        config.log.segment_size_bytes = self.segment_bytes;
        config.log.snapshot_entries = self.snapshot_entries;
        config.log.keep_bytes = self.keep_bytes;
        config.log.cache_bytes = self.cache_bytes;
        // A minority has smaller limits, which must have no effect while the others are voters.
        config.log.history_max_bytes = self.history_max_bytes / if at == 1 { 10 } else { 1 };
        config.log.history_max_age = self.history_max_age;
        config.log.table_bytes = self.table_bytes;
        config.log.index_and_cache_bytes = 0;
        config.log.disk_reserve_bytes = self.segment_bytes * 2;
        config.limits.body_max_bytes = self.body_max_bytes;
        config.limits.memory_max_bytes = bitacora_config::MEMORY_MIN_BYTES;
        if self.state_max_bytes > 0 {
            config.limits.state_max_bytes = self.state_max_bytes;
        }
        config.limits.drain_timeout = ms(500);
        config.security.secret_file = self.has_secret.then(|| secret_rotation::FILE.into());
        config.security.credentials_file = self
            .has_credentials_file
            .then(|| crate::credentials::FILE.into());
        config.backups.dir = self
            .has_backups
            .then(|| Location::Local(backup_store::FOLDER.into()));
        config.backups.interval = ms(1_000);
        config.backups.kept = 1 + self.seed / 2 % 3;
        config.backups.restore_from.clone_from(&self.restore_from);
        config.backups.restore_to = self.restore_to;
        config.backups.key_file = self.has_backup_key.then(|| backup_store::KEY_FILE.into());
        config.journal = self
            .is_legacy_mode
            .then(|| crate::legacy_mode::JOURNAL_PATH.into());
        config.is_preferred_leader = self.is_legacy_mode && at == 0;
        config
    }
}
