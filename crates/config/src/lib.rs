//! The configuration of a node: all options with their defaults.
//!
//! An option can be set in three ways: the file key `election_timeout_max`, the variable
//! `BITACORA_ELECTION_TIMEOUT_MAX` and the flag `--election-timeout-max`. Flags override
//! variables, variables override the file, and the file overrides the defaults ([`load`]).
//! [`validate`] reports all errors together. The names, limits and help texts are in one table
//! ([`options`]).

pub mod credentials;
pub mod docgen;
pub mod legacy_env;
pub mod load;
mod location;
pub mod options;
pub mod validate;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use bitacora_types::{NodeName, NodeUrl, format_duration};
use serde::{Deserialize, Serialize};

pub use self::location::{Location, Provider, RestorePoint};

/// All options of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// This node and the other nodes.
    pub node: NodeConfig,
    /// Heartbeats and elections.
    pub timing: TimingConfig,
    /// The write-ahead log and its snapshots.
    pub log: LogConfig,
    /// Limits for clients.
    pub limits: LimitsConfig,
    /// Backups on a schedule.
    pub backups: BackupConfig,
    /// Diagnostic output.
    pub telemetry: TelemetryConfig,
    /// The legacy `MIN_CONFIRMACIONES_REQUERIDAS`: the number of followers that must have a write
    /// of `/escribir` on disk before it is acknowledged, not counting the leader. Never less than a
    /// majority requires.
    pub legacy_min_acks: Option<u32>,
    /// `preferred_leader`: this node requests leadership when it returns.
    pub is_preferred_leader: bool,
    /// `ARCHIVO_LOG`: a text file with one line for each write.
    pub journal: Option<PathBuf>,
    /// Authentication and TLS.
    pub security: SecurityConfig,
    /// `moved_from`: the former address of this node, which confirms a move.
    pub moved_from: Option<NodeUrl>,
    /// `etcd_listen`: a second address of the HTTP server.
    pub etcd_listen: Option<SocketAddr>,
    /// `http_threads`: threads for client connections; 0: as many as cores and memory allow.
    pub http_threads: u64,
    /// `enable_faults`: whether clients may inject faults.
    pub enable_faults: bool,
}

impl Config {
    /// A configuration in which all other options have their defaults.
    pub fn new(node: NodeConfig) -> Self {
        Self {
            node,
            timing: TimingConfig::default(),
            log: LogConfig::default(),
            limits: LimitsConfig::default(),
            backups: BackupConfig::default(),
            telemetry: TelemetryConfig::default(),
            legacy_min_acks: None,
            is_preferred_leader: false,
            journal: None,
            security: SecurityConfig::default(),
            moved_from: None,
            etcd_listen: None,
            http_threads: 0,
            enable_faults: false,
        }
    }

    /// Sets `memory_max_bytes` and its parts. The rest, about a third, is for the versions of
    /// keys that a snapshot keeps while it is written, and for the allocator.
    pub fn divide_memory(&mut self, total_bytes: u64) {
        let log = LogConfig::default();
        let limits = LimitsConfig::default();
        self.limits.memory_max_bytes = total_bytes;
        self.limits.state_max_bytes = total_bytes / MEMORY_PER_STATE_BYTE;
        self.limits.requests_max_bytes = total_bytes / 5;
        self.limits.backlog_max_bytes = limits.backlog_max_bytes.min(total_bytes / 16);
        self.log.index_and_cache_bytes = total_bytes / 32 * 9;
        self.log.table_bytes = LogConfig::table_bytes_within(total_bytes);
        self.log.cache_bytes = log.cache_bytes.min(total_bytes / 32);
    }

    /// The options of which only the leader's or a majority's value applies, with their values.
    pub fn leader_decided_options(&self) -> BTreeMap<String, String> {
        let BackupConfig {
            dir,
            interval,
            kept,
            ..
        } = &self.backups;
        // Each node may reach the same directory at another path.
        let dir = if dir.is_some() { "set" } else { "not set" }.to_owned();
        let confirmations = self.legacy_min_acks.unwrap_or_default();
        let max_age = self
            .log
            .history_max_age
            .map_or_else(|| "not set".to_owned(), format_duration);
        let all = [
            ("backup_dir", dir),
            ("backup_interval", format_duration(*interval)),
            ("backups_kept", kept.to_string()),
            ("history_max_age", max_age),
            ("history_max_bytes", self.log.history_max_bytes.to_string()),
            ("memory_max_bytes", self.limits.memory_max_bytes.to_string()),
            ("MIN_CONFIRMACIONES_REQUERIDAS", confirmations.to_string()),
        ];
        all.map(|(name, value)| (name.to_owned(), value)).into()
    }
}

/// This node and the other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    /// `node_id`: this node's name, unique in the cluster.
    pub name: NodeName,
    /// `listen`: the address of the HTTP server.
    pub listen: SocketAddr,
    /// `advertise`: the URL at which other nodes reach this node. By default derived from `listen`.
    pub advertise: NodeUrl,
    /// Whether `advertise` or `peers` set this URL. If it was derived from `listen`, it is a guess.
    pub is_advertised: bool,
    /// `advertise_client`: the URL at which clients reach this node, if it differs.
    pub advertise_client: Option<NodeUrl>,
    /// `data_dir`: the directory for all data of this node.
    pub data_dir: PathBuf,
    /// `peers`, `join`: how a node with an empty disk bootstraps or joins a cluster.
    pub bootstrap: Bootstrap,
    /// `join_as`: its role in a cluster that it joins.
    pub join_as: JoinAs,
}

impl NodeConfig {
    /// The host names and addresses in the URLs of this node.
    pub fn hosts(&self) -> impl Iterator<Item = String> {
        let urls = [Some(&self.advertise), self.advertise_client.as_ref()];
        urls.into_iter().flatten().map(|url| url.host().to_owned())
    }
}

/// The role of a node that joins a cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JoinAs {
    /// It votes as soon as it has caught up.
    #[default]
    Voter,
    /// It does not vote until an operator promotes it.
    Learner,
}

/// How a node with an empty disk bootstraps or joins a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bootstrap {
    /// `peers` is empty: this node is a cluster of one.
    SingleNode,
    /// `peers`: the initial members by name, including this node. The same on every node.
    Static {
        /// All initial members.
        members: Vec<Peer>,
        /// `join`: more nodes to query for an existing cluster before bootstrapping a new one.
        join_urls: Vec<NodeUrl>,
    },
    /// The legacy leader (`ES_LIDER=1`): bootstraps a cluster with the nodes at these URLs,
    /// whatever their names are.
    LegacyLeader(Vec<NodeUrl>),
    /// The legacy follower (`URL_LIDER`): waits until the node at this URL bootstraps the cluster.
    LegacyFollower(NodeUrl),
    /// `join`: joins the cluster of the nodes at these URLs.
    Join(Vec<NodeUrl>),
}

/// An initial member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    pub name: NodeName,
    /// The URL at which other nodes reach it.
    pub url: NodeUrl,
}

/// Heartbeats and elections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimingConfig {
    pub heartbeat_interval: Duration,
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
    /// A leader whose syncs take this long transfers leadership to a faster voter. Zero: never.
    pub slow_disk_threshold: Duration,
}

/// The write-ahead log and its snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    pub segment_size_bytes: u64,
    /// The cache of recent entries, a part of `memory_max_bytes`.
    pub cache_bytes: u64,
    pub snapshot_entries: u64,
    pub snapshot_log_bytes: u64,
    /// `log_keep_bytes`.
    pub keep_bytes: u64,
    pub disk_reserve_bytes: u64,
    /// The index and the cache of values together, a part of `memory_max_bytes`.
    pub index_and_cache_bytes: u64,
    /// New values and changes are flushed at this size, a part of `memory_max_bytes`.
    pub table_bytes: u64,
    /// 0: a share of the volume.
    pub history_max_bytes: u64,
    /// `None`: only its size limits the history.
    pub history_max_age: Option<Duration>,
}

/// Limits for clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LimitsConfig {
    pub body_max_bytes: u64,
    /// 0 until [`Config::divide_memory`] is called, unless the option is set.
    pub memory_max_bytes: u64,
    /// The state, a part of `memory_max_bytes`.
    pub state_max_bytes: u64,
    /// Connections and requests, a part of `memory_max_bytes`.
    pub requests_max_bytes: u64,
    /// Entries that wait for disks, a part of `memory_max_bytes`.
    pub backlog_max_bytes: u64,
    pub header_timeout: Duration,
    pub request_timeout: Duration,
    pub drain_timeout: Duration,
}

/// Backups on a schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupConfig {
    /// `backup_dir`. `None`: no backups.
    pub dir: Option<Location>,
    /// `backup_interval`.
    pub interval: Duration,
    /// `backups_kept`.
    pub kept: u64,
    /// `backup_key_file`. `None`: backups are not encrypted.
    pub key_file: Option<PathBuf>,
    /// `restore_from`. `None`: a new cluster is empty.
    pub restore_from: Option<Location>,
    /// `restore_to`. `None`: the restore takes all entries.
    pub restore_to: Option<RestorePoint>,
}

/// Diagnostic output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TelemetryConfig {
    /// A level, or a filter like `info,bitacora_consensus=debug`.
    pub log_level: String,
    pub log_format: LogFormat,
    /// Spanish if `ES_LIDER` is set.
    pub language: LogLanguage,
}

/// The language of the lines about the messages between nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LogLanguage {
    /// Most of these lines are at the level `debug`.
    #[default]
    English,
    /// They are at the level `info`, and short.
    Spanish,
}

/// Authentication and TLS.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SecurityConfig {
    /// `cluster_secret_file`. `None`: the node speaks only plain HTTP.
    pub secret_file: Option<PathBuf>,
    /// `insecure`: whether clients need no token, and nodes no secret.
    pub insecure: InsecureMode,
    /// `allowed_hosts`: more host names of this node, for the check against DNS rebinding.
    pub allowed_hosts: Vec<String>,
    /// `tls_cert` and `tls_key`: the certificate that clients see. `None`: the node issues its own.
    pub custom_certificate: Option<CertificateFiles>,
    /// `client_ca`: the authorities whose certificates authenticate clients.
    pub client_ca: Option<PathBuf>,
    /// `credentials_file`: see [`credentials`].
    pub credentials_file: Option<PathBuf>,
}

/// The files of a certificate that the operator provides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// `tls_cert`: the certificate chain.
    pub chain: PathBuf,
    /// `tls_key`: the private key.
    pub key: PathBuf,
}

/// Which callers may use plain HTTP without authentication.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum InsecureMode {
    /// Nobody. On a loopback address without a cluster secret: everybody on this machine.
    #[default]
    Off,
    /// Clients. Nodes must prove that they know the cluster secret.
    Clients,
    /// Clients and nodes.
    All,
}

impl InsecureMode {
    /// The value of the option.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Off => "",
            Self::Clients => "clients",
            Self::All => "all",
        }
    }
}

/// Format of the log output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Text on a terminal, JSON otherwise.
    Auto,
    /// One JSON object per line.
    Json,
    /// Human-readable text.
    Text,
}

impl Default for TimingConfig {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(100),
            election_timeout_min: Duration::from_millis(500),
            election_timeout_max: Duration::from_secs(1),
            slow_disk_threshold: Duration::from_millis(250),
        }
    }
}

impl LogConfig {
    /// The size of a table for a process with this memory limit.
    pub fn table_bytes_within(memory_bytes: u64) -> u64 {
        Self::default().table_bytes.min(memory_bytes / 64)
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_size_bytes: 32 << 20,
            cache_bytes: 16 << 20,
            snapshot_entries: 100_000,
            snapshot_log_bytes: 64 << 20,
            keep_bytes: 64 << 20,
            disk_reserve_bytes: 64 << 20,
            index_and_cache_bytes: 1152 << 20,
            table_bytes: 16 << 20,
            history_max_bytes: 0,
            history_max_age: None,
        }
    }
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            body_max_bytes: 3 << 20,
            memory_max_bytes: 0,
            state_max_bytes: 1 << 30,
            requests_max_bytes: 1 << 30,
            backlog_max_bytes: 64 << 20,
            header_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(5),
            drain_timeout: Duration::from_secs(10),
        }
    }
}

impl Default for BackupConfig {
    fn default() -> Self {
        Self {
            dir: None,
            interval: Duration::from_secs(10),
            kept: 24,
            restore_from: None,
            restore_to: None,
            key_file: None,
        }
    }
}

impl Default for TelemetryConfig {
    fn default() -> Self {
        Self {
            log_level: "info".to_owned(),
            log_format: LogFormat::Auto,
            language: LogLanguage::English,
        }
    }
}

/// The bytes of `memory_max_bytes` that a node needs for each byte of its index.
pub const MEMORY_PER_STATE_BYTE: u64 = 4;

/// Minimum of `memory_max_bytes`.
pub const MEMORY_MIN_BYTES: u64 = 64 << 20;

/// Default of `listen`: port 5000, as in the legacy program, reachable from this machine only.
pub const DEFAULT_LISTEN: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 5000);

/// Default of `data_dir`.
pub const DEFAULT_DATA_DIR: &str = "bitacora-data";

/// Default name of a node that is a cluster of one.
pub const DEFAULT_NODE_NAME: &str = "node1";

/// What to tell the operator if the index takes more than its part of `memory_max_bytes`.
pub fn describe_oversized_state(state_bytes: u64, state_max_bytes: u64) -> String {
    let memory_mib = |bytes: u64| {
        bytes
            .saturating_mul(MEMORY_PER_STATE_BYTE)
            .div_ceil(1 << 20)
    };
    let needed_mib = memory_mib(state_bytes);
    let max_mib = memory_mib(state_max_bytes);
    format!(
        "the index of keys takes at least {} MiB, which needs a memory limit (memory_max_bytes) \
         above {needed_mib} MiB, but it is {max_mib} MiB here. Such a node refuses new keys, and \
         may be killed for lack of memory. Raise the limit, or delete keys",
        state_bytes >> 20
    )
}
