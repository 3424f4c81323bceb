//! The table of all options: their names, limits, help texts, and the field that each one sets.
//!
//! The flags, the variables and the reference documents are generated from it.
//!
//! # Invariants
//! - Every option is one row.
//! - The default in a row equals the default in the code. A test compares them.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bitacora_types::{
    BODY_MAX_BYTES, NodeName, NodeUrl, ValidationError, format_duration, is_quoted, parse_duration,
    parse_path, parse_size, whole_ms,
};
use bytesize::ByteSize;

use self::OptionKind::{Number, Path, Size, Switch, Text, Time};
use super::{
    BackupConfig, InsecureMode, JoinAs, LimitsConfig, Location, LogConfig, LogFormat, Peer,
    TelemetryConfig, TimingConfig,
};

/// One option.
pub struct OptionSpec {
    /// The key in the configuration file.
    pub name: &'static str,
    /// The default, as written in the file.
    pub default: &'static str,
    /// The unit of a number, or the format of another value.
    pub value_name: &'static str,
    /// The type of the value.
    pub kind: OptionKind,
    /// The help text.
    pub help: &'static str,
}

/// The type of a value, with the function that stores it in the draft.
pub enum OptionKind {
    /// A whole number, with its minimum and maximum.
    Number(u64, u64, fn(&mut ConfigDraft, u64)),
    /// A size like `4GiB` or a number of bytes, with its minimum and maximum.
    Size(u64, u64, fn(&mut ConfigDraft, u64)),
    /// A duration like `1h`, with its minimum and maximum in milliseconds.
    Time(u64, u64, fn(&mut ConfigDraft, Duration)),
    /// A string. The function also parses it, or returns an error text.
    Text(fn(&mut ConfigDraft, &str) -> Result<(), String>),
    /// Like `Text`, but white space around it is an error, and is not removed.
    Path(fn(&mut ConfigDraft, &str) -> Result<(), String>),
    /// On or off. The flag without a value means on.
    Switch(fn(&mut ConfigDraft, bool)),
}

impl OptionSpec {
    /// The flag, without its two dashes.
    pub fn flag(&self) -> String {
        self.name.replace('_', "-")
    }

    /// The environment variable that sets it.
    pub fn env_var(&self) -> String {
        format!("BITACORA_{}", self.name.to_ascii_uppercase())
    }

    /// Parses and checks a value, and stores it in the draft.
    ///
    /// # Errors
    /// The text is not a value of this option, or is outside its limits. The message says what was
    /// expected.
    pub fn set(&self, draft: &mut ConfigDraft, given: &str) -> Result<(), String> {
        let text = given.trim();
        let invalid = || format!("expected {}, found {text:?}", self.describe_values());
        let within = |number: Option<u64>, min, max| {
            number
                .filter(|number| (min..=max).contains(number))
                .ok_or_else(invalid)
        };
        match self.kind {
            Path(set) => set(draft, given)?,
            _ if is_quoted(text) => return Err(format!("{}; remove its quotes", invalid())),
            Text(set) => set(draft, text)?,
            Switch(set) => set(
                draft,
                text.to_ascii_lowercase().parse().map_err(|_| invalid())?,
            ),
            Number(min, max, set) => set(draft, within(text.parse().ok(), min, max)?),
            Size(min, max, set) => set(draft, within(parse_size(text).ok(), min, max)?),
            Time(min, max, set) => {
                let parsed = parse_duration(text);
                if let Err(ambiguous @ ValidationError::MonthsOrMinutes(_)) = parsed {
                    return Err(ambiguous.into());
                }
                let ms = within(parsed.ok().map(whole_ms), min, max)?;
                set(draft, Duration::from_millis(ms));
            }
        }
        Ok(())
    }

    /// The format of the value, with its limits.
    pub fn describe_values(&self) -> String {
        let limits = |min, max, format: fn(u64) -> String| match (min, max) {
            (0, u64::MAX) => String::new(),
            (_, u64::MAX) => format!(" from {}", format(min)),
            _ => format!(" from {} to {}", format(min), format(max)),
        };
        match self.kind {
            Number(min, max, _) => {
                let limits = limits(min, max, |number| number.to_string());
                format!("a whole number of {}{limits}", self.value_name)
            }
            Size(min, max, _) => {
                let limits = limits(min, max, |bytes| ByteSize(bytes).to_string());
                format!("a size (B, KiB, MiB, GiB){limits}")
            }
            Time(min, max, _) => {
                let limits = limits(min, max, |ms| format_duration(Duration::from_millis(ms)));
                format!("a duration (ms, s, m, h, d, w){limits}")
            }
            Text(_) | Path(_) | Switch(_) => self.value_name.to_owned(),
        }
    }
}

/// The values of all options, before they are checked against each other.
#[derive(Debug, Default)]
pub struct ConfigDraft {
    pub name: Option<NodeName>,
    pub listen: Option<SocketAddr>,
    pub etcd_listen: Option<SocketAddr>,
    pub advertise: Option<NodeUrl>,
    pub advertise_client: Option<NodeUrl>,
    pub moved_from: Option<NodeUrl>,
    pub peers: Vec<Peer>,
    pub join: Option<Vec<NodeUrl>>,
    pub join_as: JoinAs,
    pub is_preferred_leader: bool,
    pub data_dir: Option<PathBuf>,
    pub timing: TimingConfig,
    pub log: LogConfig,
    pub limits: LimitsConfig,
    pub backups: BackupConfig,
    pub telemetry: TelemetryConfig,
    pub http_threads: u64,
    pub allowed_hosts: Vec<String>,
    pub secret_file: Option<PathBuf>,
    pub insecure: InsecureMode,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub client_ca: Option<PathBuf>,
    pub credentials_file: Option<PathBuf>,
    pub enable_faults: bool,
}

const HOUR_MS: u64 = 3_600_000;

const fn row(
    name: &'static str,
    default: &'static str,
    value_name: &'static str,
    kind: OptionKind,
    help: &'static str,
) -> OptionSpec {
    OptionSpec {
        name,
        default,
        value_name,
        kind,
        help,
    }
}

/// All options, in the order of the reference page.
#[rustfmt::skip]
pub const OPTIONS: &[OptionSpec] = &[
    row("node_id", "\"node1\"", "NAME",
        Text(|draft, text| { draft.name = Some(text.parse()?); Ok(()) }),
        "Name of this node. Must be unique in the cluster. Required if peers or join is set."),
    row("listen", "\"127.0.0.1:5000\"", "ADDRESS:PORT", Text(set_listen),
        "Address and port of the HTTP server. 0.0.0.0:5000 listens on all interfaces."),
    row("etcd_listen", "\"\"", "ADDRESS:PORT", Text(set_etcd_listen),
        "Additional listen address for etcd clients that expect a separate port, e.g. \
         127.0.0.1:2379. Both ports serve all APIs, including gRPC. Empty: none."),
    row("advertise", "\"http://127.0.0.1:5000\"", "URL",
        Text(|draft, text| { draft.advertise = Some(text.parse()?); Ok(()) }),
        "URL at which other nodes reach this node, and clients too unless advertise_client is set. \
         Default: the URL of this node in peers, or else http:// and the value of listen. To \
         change it for a member of a cluster, also set moved_from."),
    row("moved_from", "\"\"", "URL", Text(set_moved_from),
        "The former advertise of a node that has moved. Without it, a member does not start at a \
         new address, because it may be a copy. It has no effect after that start."),
    row("advertise_client", "\"\"", "URL", Text(set_advertise_client),
        "URL at which clients reach this node, if it differs from advertise: for example behind a \
         proxy, or with published container ports. It appears in redirects and in the list of \
         members."),
    row("peers", "\"\"", "NAME=URL,…", Text(set_peers),
        "Initial cluster members, including this node. Must be the same on all of them: \
         node1=http://host1:5000,node2=http://host2:5000. Empty: this node is a cluster of one."),
    row("join", "\"\"", "URL,…", Text(set_join),
        "URLs of members of a running cluster. A node with an empty disk joins that cluster. \
         Ignored if the disk is \
         not empty. If peers is set too, a node that is listed in peers bootstraps a new cluster \
         if none of these URLs belongs to a cluster; otherwise it joins. If that cluster knows \
         none of the peers, the node does not join: it waits and reports this."),
    row("join_as", "\"voter\"", "voter|learner", Text(set_join_as),
        "Role of a node that joins. A voter votes as soon as it has caught up. A learner receives \
         the log but does not vote until bitacora cluster promote."),
    row("preferred_leader", "false", "true|false",
        Switch(|draft, on| draft.is_preferred_leader = on),
        "This node requests leadership when it has caught up: once after each start, and after it \
         has had no leader for longer than an election timeout. Set it on one node only."),
    row("data_dir", "\"bitacora-data\"", "DIRECTORY", Path(set_data_dir),
        "Directory for all data of this node. Every node needs its own directory. All of it must \
         be on one file system."),
    row("cluster_secret_file", "\"\"", "FILE",
        Path(|draft, text| { draft.secret_file = optional_path(text)?; Ok(()) }),
        "Path to the cluster secret from bitacora secret new. Must be the same on all nodes. \
         Enables TLS between nodes, and requires TLS and a token from clients. Required if other \
         machines can reach the node. Reloaded when it changes."),
    row("insecure", "\"\"", "clients|all", Text(set_insecure),
        "Disable authentication. clients: every client that reaches this node can read and change \
         all data, and nodes still need the secret. all: nodes need no secret either, so every \
         client can also act as a node. For tests, and for rolling out a secret to a running \
         cluster."),
    row("allowed_hosts", "\"\"", "NAME,…", Text(set_allowed_hosts),
        "More host names by which clients reach this node. If clients need no token, a node serves \
         only these, IP addresses, localhost and the names of the members, to prevent DNS rebinding."),
    row("tls_cert", "\"\"", "FILE",
        Path(|draft, text| { draft.tls_cert = optional_path(text)?; Ok(()) }),
        "Client-facing TLS certificate chain, as PEM. Empty: a certificate issued by the cluster \
         CA. Reloaded when it changes."),
    row("tls_key", "\"\"", "FILE",
        Path(|draft, text| { draft.tls_key = optional_path(text)?; Ok(()) }),
        "Private key of tls_cert, as PEM."),
    row("client_ca", "\"\"", "FILE",
        Path(|draft, text| { draft.client_ca = optional_path(text)?; Ok(()) }),
        "CA certificates, as PEM. A client with a certificate from them needs no token, and may \
         read and write all keys unless credentials_file limits it. Reloaded when it changes."),
    row("credentials_file", "\"\"", "FILE",
        Path(|draft, text| { draft.credentials_file = optional_path(text)?; Ok(()) }),
        "TOML file that declares tokens, and the rights of client certificates \
         (docs/security.md). Reloaded when it changes."),
    row("heartbeat_interval", "\"100ms\"", "DURATION",
        Time(1, HOUR_MS, |draft, time| draft.timing.heartbeat_interval = time),
        "Interval between leader heartbeats. Must be less than half of \
         election_timeout_min."),
    row("election_timeout_min", "\"500ms\"", "DURATION",
        Time(1, HOUR_MS, |draft, time| draft.timing.election_timeout_min = time),
        "Lower bound of the randomized election timeout."),
    row("election_timeout_max", "\"1s\"", "DURATION",
        Time(1, HOUR_MS, |draft, time| draft.timing.election_timeout_max = time),
        "Upper bound of the randomized election timeout. Also how long a follower considers a \
         silent leader alive. A shorter time replaces a hanging leader sooner; if it is too short, \
         a busy leader is replaced needlessly."),
    row("segment_size_bytes", "\"32MiB\"", "SIZE",
        Size(64 << 10, 1 << 30, |draft, n| draft.log.segment_size_bytes = n.next_multiple_of(4096)),
        "Size of a log segment. Segments are preallocated. A larger entry gets its own segment."),
    row("snapshot_entries", "100000", "entries",
        Number(1, u64::MAX, |draft, n| draft.log.snapshot_entries = n),
        "Take a snapshot after this many entries since the last one. If a snapshot took long, the \
         next one waits for more entries."),
    row("snapshot_log_bytes", "\"64MiB\"", "SIZE",
        Size(1, u64::MAX, |draft, n| draft.log.snapshot_log_bytes = n),
        "Also take a snapshot after this many bytes of log since the last one."),
    row("log_keep_bytes", "\"64MiB\"", "SIZE",
        Size(0, u64::MAX, |draft, n| draft.log.keep_bytes = n),
        "Bytes of log to retain before the last snapshot, for readers of the log and for slow \
         followers. A follower that needs older entries receives the snapshot instead."),
    row("disk_reserve_bytes", "\"64MiB\"", "SIZE",
        Size(0, u64::MAX, |draft, n| draft.log.disk_reserve_bytes = n),
        "Free disk space to keep in reserve. With less free space, writes are refused with 507 \
         until space is freed. The reserve is larger if two segments, a checkpoint and new \
         tables need more."),
    row("body_max_bytes", "\"3MiB\"", "SIZE",
        Size(1, BODY_MAX_BYTES, |draft, n| draft.limits.body_max_bytes = n),
        "Maximum size of a client's request body. It is also limited to 4 % of memory_max_bytes."),
    row("memory_max_bytes", "0", "SIZE",
        Size(0, u64::MAX, |draft, n| draft.limits.memory_max_bytes = n),
        "Memory of this node, at least 64 MiB. The index of keys may take a quarter of it; then \
         new keys are refused with 507. Values above 256 bytes are on disk, and their cache uses \
         what the index leaves free. Connections and requests may take a fifth. 0: the memory \
         limit of the node's cgroup, or without one 30 % of the machine's memory."),
    row("history_max_age", "\"0s\"", "DURATION",
        Time(0, u64::MAX, |draft, time| {
            draft.log.history_max_age = Some(time).filter(|time| !time.is_zero());
        }),
        "Older records are removed from the history, with the values that they have replaced. 0s: \
         only its size limits the history."),
    row("history_max_bytes", "0", "SIZE",
        Size(0, u64::MAX, |draft, n| draft.log.history_max_bytes = n),
        "Disk space for the history and its old values. Beyond it, the oldest records are removed, \
         except for the last ten changes of each key, which may take half of it. \
         Those of deleted keys may take a quarter in addition. \
         The largest record of the last day does not count. 0: a fifth of the volume, but at most 4 GiB."),
    row("http_threads", "0", "threads", Number(0, 64, |draft, n| draft.http_threads = n),
        "Number of threads that serve client connections. 0: the number of cores minus two, and \
         at most one for each 256 MiB of memory_max_bytes, because more could exceed that limit. \
         With one or two cores, the main thread serves all connections."),
    row("header_timeout", "\"10s\"", "DURATION",
        Time(1, HOUR_MS, |draft, time| draft.limits.header_timeout = time),
        "Maximum time for a client to send the request headers."),
    // The maximum of the parameter `timeout=`.
    row("request_timeout", "\"5s\"", "DURATION",
        Time(1, 60_000, |draft, time| draft.limits.request_timeout = time),
        "Timeout of a request that has no timeout= parameter."),
    row("drain_timeout", "\"10s\"", "DURATION",
        Time(1, HOUR_MS, |draft, time| draft.limits.drain_timeout = time),
        "Grace period for in-flight requests after SIGTERM."),
    row("backup_dir", "\"\"", "DIRECTORY|URL",
        Path(|draft, text| { draft.backups.dir = optional_location(text)?; Ok(()) }),
        "Folder for scheduled backups, written by the leader: s3://BUCKET/PATH, gs://BUCKET/PATH, \
         az://CONTAINER/PATH, or a directory on another disk than data_dir. Set it on all nodes. \
         Without restore_from, no new cluster starts beside the backups of another one. Empty: no \
         backups."),
    row("backup_interval", "\"10s\"", "DURATION",
        Time(1000, 8760 * HOUR_MS, |draft, time| draft.backups.interval = time),
        "Interval at which the leader uploads the new entries, if there are any. A restore may \
         lack the writes of this time."),
    row("backups_kept", "24", "generations", Number(1, 1_000_000, |draft, n| draft.backups.kept = n),
        "Number of generations to retain in backup_dir. Each is a full backup with the entries \
         after it, and usually covers a day."),
    row("backup_key_file", "\"\"", "FILE",
        Path(|draft, text| { draft.backups.key_file = optional_path(text)?; Ok(()) }),
        "File with the key that encrypts and authenticates backups: 64 hexadecimal digits. Further \
         lines have old keys, for reading. restore_from then takes only files that one of them \
         opens. Empty: backups are not encrypted."),
    row("restore_from", "\"\"", "PATH|URL",
        Path(|draft, text| { draft.backups.restore_from = optional_location(text)?; Ok(()) }),
        "A new cluster starts from this backup or etcd snapshot, or from the only head in \
         this folder. Used only if all initial members are present and empty. If it is backup_dir \
         and has no files, the cluster starts empty. After any error, the nodes wait."),
    row("restore_to", "\"\"", "INDEX:CHECK",
        Text(|draft, text| {
            draft.backups.restore_to = non_empty(text).map(str::parse).transpose()?;
            Ok(())
        }),
        "The restore of a folder stops after the entry INDEX. CHECK, from `bitacora backup list`, \
         names a head as it is now, so that this option cannot apply to a later restore."),
    row("log_level", "\"info\"", "LEVEL", Text(set_log_level),
        "Minimum log level: error, warn, info, debug or trace. \
         A module can have its own level: info,bitacora_consensus=debug."),
    row("log_format", "\"auto\"", "auto|json|text", Text(set_log_format),
        "Format of the log output on stderr. json prints one JSON object \
         per line; text is human-readable; auto is text on a terminal, json otherwise."),
    row("enable_faults", "false", "true|false", Switch(|draft, on| draft.enable_faults = on),
        "Enable fault injection (POST /v1/faults), which lets anyone partition, slow down, pause \
         or kill this node. For tests only: never enable it where the data matters."),
];

fn address(text: &str) -> Result<SocketAddr, String> {
    let address = text
        .parse::<SocketAddr>()
        .ok()
        .filter(|address| address.port() != 0);
    let expected = "expected an address and a port from 1 to 65535, like 127.0.0.1:5000";
    address.ok_or_else(|| format!("{expected}, found {text:?}"))
}

fn set_listen(draft: &mut ConfigDraft, text: &str) -> Result<(), String> {
    draft.listen = Some(address(text)?);
    Ok(())
}

fn set_etcd_listen(draft: &mut ConfigDraft, text: &str) -> Result<(), String> {
    draft.etcd_listen = non_empty(text).map(address).transpose()?;
    Ok(())
}

fn set_advertise_client(draft: &mut ConfigDraft, text: &str) -> Result<(), String> {
    draft.advertise_client = non_empty(text).map(str::parse).transpose()?;
    Ok(())
}

fn set_moved_from(draft: &mut ConfigDraft, text: &str) -> Result<(), String> {
    draft.moved_from = non_empty(text).map(str::parse).transpose()?;
    Ok(())
}

fn set_allowed_hosts(draft: &mut ConfigDraft, text: &str) -> Result<(), String> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    draft.allowed_hosts.clear();
    for name in split_list(text) {
        if !name.bytes().all(is_valid) {
            return Err(format!(
                "expected host names without a scheme, a port or a wildcard, found {name:?}"
            ));
        }
        draft.allowed_hosts.push(name.to_owned());
    }
    Ok(())
}

fn set_peers(draft: &mut ConfigDraft, text: &str) -> Result<(), String> {
    let mut peers: Vec<Peer> = Vec::new();
    for part in split_list(text) {
        let Some((name, url)) = part.split_once('=') else {
            return Err(format!("expected name=http://host:port, found {part:?}"));
        };
        let name = name.trim().parse::<NodeName>()?;
        let url = url.trim().parse::<NodeUrl>()?;
        if peers.iter().any(|peer| peer.name == name) {
            return Err(format!(
                "expected every name once, found {:?} twice",
                name.as_str()
            ));
        }
        if peers.iter().any(|peer| peer.url == url) {
            return Err(format!("expected every URL once, found {url} twice"));
        }
        peers.push(Peer { name, url });
    }
    refuse_only_commas(text, peers.is_empty())?;
    // The order of the peers has no meaning.
    peers.sort();
    draft.peers = peers;
    Ok(())
}

fn set_join(draft: &mut ConfigDraft, text: &str) -> Result<(), String> {
    let mut urls: Vec<NodeUrl> = Vec::new();
    for part in split_list(text) {
        // Also accept `host:port`, the form that `--url` takes and that `up` prints.
        let scheme = if part.contains(':') && !part.contains("://") {
            "http://"
        } else {
            ""
        };
        let url = format!("{scheme}{part}").parse::<NodeUrl>()?;
        if urls.contains(&url) {
            return Err(format!("expected every URL once, found {url} twice"));
        }
        urls.push(url);
    }
    refuse_only_commas(text, urls.is_empty())?;
    draft.join = (!urls.is_empty()).then_some(urls);
    Ok(())
}

/// Variables that are not set leave such a list, with which a node would found its own cluster.
fn refuse_only_commas(text: &str, is_empty: bool) -> Result<(), String> {
    if is_empty && !text.is_empty() {
        return Err(format!("expected nodes, found only commas: {text:?}"));
    }
    Ok(())
}

fn set_join_as(draft: &mut ConfigDraft, text: &str) -> Result<(), String> {
    draft.join_as = match text.to_ascii_lowercase().as_str() {
        "voter" => JoinAs::Voter,
        "learner" => JoinAs::Learner,
        _ => return Err(format!("expected voter or learner, found {text:?}")),
    };
    Ok(())
}

fn set_data_dir(draft: &mut ConfigDraft, text: &str) -> Result<(), String> {
    if text.is_empty() {
        return Err("expected the path of a directory, found nothing".to_owned());
    }
    draft.data_dir = Some(parse_path(text)?);
    Ok(())
}

/// Returns `None` for an empty string, which means that an option is not set.
fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// The elements of a list, without spaces and stray commas.
fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').filter_map(|part| non_empty(part.trim()))
}

fn optional_path(text: &str) -> Result<Option<PathBuf>, String> {
    non_empty(text).map(parse_path).transpose()
}

fn set_insecure(draft: &mut ConfigDraft, text: &str) -> Result<(), String> {
    draft.insecure = match text.to_ascii_lowercase().as_str() {
        "" => InsecureMode::Off,
        "clients" => InsecureMode::Clients,
        "all" => InsecureMode::All,
        _ => return Err(format!("expected clients or all, found {text:?}")),
    };
    Ok(())
}

fn optional_location(text: &str) -> Result<Option<Location>, String> {
    non_empty(text).map(str::parse).transpose()
}

fn set_log_level(draft: &mut ConfigDraft, text: &str) -> Result<(), String> {
    let is_level = |word: &str| {
        let levels = ["off", "error", "warn", "info", "debug", "trace"];
        levels.iter().any(|level| word.eq_ignore_ascii_case(level))
    };
    let is_target = |word: &str| {
        !word.is_empty()
            && word
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_:-".contains(c))
    };
    let directives: Vec<_> = split_list(text).collect();
    let valid = directives
        .iter()
        .all(|directive| match directive.split_once('=') {
            Some((target, level)) => is_target(target) && is_level(level),
            None => is_level(directive),
        });
    if !valid || directives.is_empty() {
        let expected = "error, warn, info, debug or trace, or info,bitacora_consensus=debug";
        return Err(format!("expected {expected}, found {text:?}"));
    }
    draft.telemetry.log_level = directives.join(",");
    Ok(())
}

fn set_log_format(draft: &mut ConfigDraft, text: &str) -> Result<(), String> {
    draft.telemetry.log_format = match text.to_ascii_lowercase().as_str() {
        "auto" => LogFormat::Auto,
        "json" => LogFormat::Json,
        "text" => LogFormat::Text,
        _ => return Err(format!("expected auto, json or text, found {text:?}")),
    };
    Ok(())
}
