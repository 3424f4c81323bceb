//! Builds a [`Config`] from the collected values, or reports all errors together.
//!
//! Each error names the source of the value, what was expected and what was found.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use bitacora_types::{NodeName, NodeUrl};

use super::options::{ConfigDraft, OPTIONS};
use super::{
    Bootstrap, CertificateFiles, Config, DEFAULT_DATA_DIR, DEFAULT_LISTEN, DEFAULT_NODE_NAME,
    InsecureMode, LogLanguage, MEMORY_MIN_BYTES, NodeConfig, SecurityConfig, TelemetryConfig,
};

/// All errors in a configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the configuration is not valid:\n  - {}", .0.join("\n  - "))]
pub struct ConfigError(pub Vec<String>);

/// The value of an option, before it is parsed.
#[derive(Debug, Clone)]
pub(super) struct Setting {
    /// Where the value comes from: a line of a file, a variable or a flag.
    origin: String,
    text: String,
}

/// The role that `ES_LIDER` gives to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LegacyRole {
    Leader,
    Follower,
}

/// The collected values. Later sources replace earlier ones.
#[derive(Debug, Default)]
pub(super) struct RawSettings {
    /// The options that are set, by name.
    pub(super) settings: BTreeMap<&'static str, Setting>,
    /// Errors found so far.
    pub(super) errors: Vec<String>,
    /// The bootstrap mode from the legacy variables. `peers` overrides it.
    pub(super) legacy_bootstrap: Option<Bootstrap>,
    /// The legacy `MIN_CONFIRMACIONES_REQUERIDAS`.
    pub(super) legacy_min_acks: Option<u32>,
    /// `ES_LIDER`.
    pub(super) legacy_role: Option<LegacyRole>,
    /// `ARCHIVO_LOG`.
    pub(super) journal: Option<PathBuf>,
}

impl RawSettings {
    pub(super) fn set(&mut self, name: &'static str, origin: &str, text: impl Into<String>) {
        let setting = Setting {
            origin: origin.to_owned(),
            text: text.into(),
        };
        self.settings.insert(name, setting);
    }

    /// Reports an error. Its origin is a line of a file, a variable, a flag, or several options
    /// that contradict each other.
    pub(super) fn add_error(&mut self, origin: impl fmt::Display, problem: impl fmt::Display) {
        self.errors.push(format!("{origin}: {problem}"));
    }

    /// Returns the value, or reports why there is none.
    pub(super) fn ok_or_add_error<T>(
        &mut self,
        origin: impl fmt::Display,
        value: Result<T, impl fmt::Display>,
    ) -> Option<T> {
        match value {
            Ok(value) => Some(value),
            Err(problem) => {
                self.add_error(origin, problem);
                None
            }
        }
    }
}

/// Checks every value, and the values against each other.
pub(super) fn build_config(raw: RawSettings) -> Result<Config, ConfigError> {
    let mut check = Validator {
        draft: ConfigDraft::default(),
        raw,
        invalid: BTreeSet::new(),
    };
    check.parse_values();
    check.check_timing();
    check.check_sizes();
    let node = check.build_node();
    let security = check.build_security();
    let Validator { draft, raw, .. } = check;
    let node = match node {
        Some(node) if raw.errors.is_empty() => node,
        _ => return Err(ConfigError(raw.errors)),
    };

    let is_legacy = raw.legacy_role.is_some();
    let language = if is_legacy {
        LogLanguage::Spanish
    } else {
        LogLanguage::English
    };
    // Several nodes start in one directory, so the default has the node's name.
    let default_journal = is_legacy.then(|| format!("registro_{}.log", node.name).into());
    Ok(Config {
        journal: raw.journal.or(default_journal),
        is_preferred_leader: draft.is_preferred_leader,
        node,
        timing: draft.timing,
        log: draft.log,
        limits: draft.limits,
        backups: draft.backups,
        security,
        telemetry: TelemetryConfig {
            language,
            ..draft.telemetry
        },
        legacy_min_acks: raw.legacy_min_acks,
        moved_from: draft.moved_from,
        etcd_listen: draft.etcd_listen,
        http_threads: draft.http_threads,
        enable_faults: draft.enable_faults,
    })
}

struct Validator {
    draft: ConfigDraft,
    raw: RawSettings,
    /// Options with an invalid value. They are not compared with others.
    invalid: BTreeSet<&'static str>,
}

impl Validator {
    fn parse_values(&mut self) {
        for row in OPTIONS {
            let Some(Setting { origin, text }) = self.raw.settings.get(row.name).cloned() else {
                continue;
            };
            if let Err(problem) = row.set(&mut self.draft, &text) {
                self.raw.add_error(origin, problem);
                self.invalid.insert(row.name);
            }
        }
    }

    /// The sources of these options' values.
    fn origins(&self, names: &[&str]) -> String {
        let origin = |name: &&str| match self.raw.settings.get(*name) {
            Some(setting) => setting.origin.clone(),
            None => format!("{name} (default)"),
        };
        names.iter().map(origin).collect::<Vec<_>>().join(" and ")
    }

    /// Reports a problem with these options. Nothing is reported if one of them is invalid, because
    /// that has been reported already.
    fn report(&mut self, names: &[&'static str], problem: impl fmt::Display) {
        if !names.iter().any(|name| self.invalid.contains(name)) {
            let origins = self.origins(names);
            self.raw.add_error(origins, problem);
        }
    }

    fn check_timing(&mut self) {
        let heartbeat = self.draft.timing.heartbeat_interval;
        let min = self.draft.timing.election_timeout_min;
        let max = self.draft.timing.election_timeout_max;
        let ms = |duration: Duration| format!("{} ms", duration.as_millis());
        if heartbeat.saturating_mul(2) >= min {
            let problem = format!(
                "expected an election timeout of more than two heartbeats, so that one lost \
                 heartbeat does not cause an election; found {} and {}",
                ms(heartbeat),
                ms(min)
            );
            self.report(&["heartbeat_interval", "election_timeout_min"], problem);
        }
        if min >= max {
            let problem = format!(
                "expected the minimum to be less than the maximum, so that not all nodes start \
                 an election at the same moment; found {} and {}",
                ms(min),
                ms(max)
            );
            self.report(&["election_timeout_min", "election_timeout_max"], problem);
        }
    }

    fn check_sizes(&mut self) {
        let memory = self.draft.limits.memory_max_bytes;
        if memory != 0 && memory < MEMORY_MIN_BYTES {
            let min_mib = MEMORY_MIN_BYTES >> 20;
            let problem = format!("expected 0 or at least {min_mib}MiB, found {memory} bytes");
            self.report(&["memory_max_bytes"], problem);
        }
    }

    fn build_security(&mut self) -> SecurityConfig {
        self.check_authentication();
        let custom_certificate = self.build_custom_certificate();
        self.check_url_schemes();
        self.check_client_files();
        SecurityConfig {
            secret_file: self.draft.secret_file.take(),
            insecure: self.draft.insecure,
            allowed_hosts: std::mem::take(&mut self.draft.allowed_hosts),
            custom_certificate,
            client_ca: self.draft.client_ca.take(),
            credentials_file: self.draft.credentials_file.take(),
        }
    }

    fn has_secret(&self) -> bool {
        self.draft.secret_file.is_some()
    }

    /// The first listen address that other machines can reach.
    fn exposed_address(&self) -> Option<SocketAddr> {
        let listen = self.draft.listen.unwrap_or(DEFAULT_LISTEN);
        std::iter::once(listen)
            .chain(self.draft.etcd_listen)
            .find(|address| !address.ip().is_loopback())
    }

    /// Ensures that a node reachable from other machines is never left unauthenticated by accident.
    fn check_authentication(&mut self) {
        if self.has_secret() || self.draft.insecure == InsecureMode::All {
            return;
        }
        if let Some(exposed) = self.exposed_address() {
            let problem = format!(
                "other machines can reach {exposed}, so this node needs the secret of its cluster. \
                 Generate it once, and copy the file to all nodes:\n      \
                 bitacora secret new --file cluster.secret\n      \
                 bitacora serve --cluster-secret-file cluster.secret …\n    \
                 Or, if everybody on this network may read and change all data: --insecure all"
            );
            self.report(&["listen", "cluster_secret_file"], problem);
        }
        if self.draft.insecure == InsecureMode::Clients {
            let problem = "expected a cluster secret, with which nodes authenticate; without one, \
                           use all, or nothing on a loopback address";
            self.report(&["insecure", "cluster_secret_file"], problem);
        }
    }

    fn build_custom_certificate(&mut self) -> Option<CertificateFiles> {
        match (self.draft.tls_cert.take(), self.draft.tls_key.take()) {
            (None, None) => None,
            (Some(chain), Some(key)) if self.has_secret() => Some(CertificateFiles { chain, key }),
            _ => {
                let problem = "expected all three: a certificate, its key, and the cluster secret";
                self.report(&["tls_cert", "tls_key", "cluster_secret_file"], problem);
                None
            }
        }
    }

    /// Checks that a URL begins with `https://` only if TLS is used there.
    fn check_url_schemes(&mut self) {
        for name in ["advertise", "advertise_client", "peers", "join"] {
            let setting = self.raw.settings.get(name);
            let has_tls = setting
                .is_some_and(|setting| setting.text.to_ascii_lowercase().contains("https://"));
            if !has_tls {
                continue;
            }
            if !self.has_secret() {
                let problem =
                    "expected the secret of the cluster, because a URL begins with https://";
                self.report(&[name, "cluster_secret_file"], problem);
            }
            if name == "advertise_client" && self.draft.insecure != InsecureMode::Off {
                let problem =
                    "expected http://, because clients of an insecure node do not use TLS";
                self.report(&[name, "insecure"], problem);
            }
        }
    }

    /// Checks that the files with the credentials of clients are set only if they have an effect.
    fn check_client_files(&mut self) {
        if self.has_secret() {
            return;
        }
        let problem = "without a cluster secret, a node has no TLS and lets every client in. \
                       Generate one with: bitacora secret new --file cluster.secret";
        if self.draft.client_ca.is_some() {
            self.report(&["client_ca", "cluster_secret_file"], problem);
        }
        if self.draft.credentials_file.is_some() {
            self.report(&["credentials_file", "cluster_secret_file"], problem);
        }
    }

    fn build_node(&mut self) -> Option<NodeConfig> {
        let listen = self.draft.listen.unwrap_or(DEFAULT_LISTEN);
        let peers = std::mem::take(&mut self.draft.peers);
        let join = self.draft.join.take();
        let option_needing_name = if !peers.is_empty() {
            Some("peers")
        } else if join.is_some() {
            Some("join")
        } else {
            None
        };
        let name = self.name(option_needing_name)?;
        let own_url = peers
            .iter()
            .find(|peer| peer.name == name)
            .map(|peer| peer.url.clone());
        let is_initial_member = own_url.is_some();
        if !is_initial_member && !peers.is_empty() && join.is_none() {
            let names: Vec<_> = peers.iter().map(|peer| peer.name.as_str()).collect();
            let problem = format!(
                "expected this node among the peers {}, or the option join to add it to an \
                 existing cluster; found {name}",
                names.join(", ")
            );
            self.report(&["node_id", "peers"], problem);
        }

        let configured_url = self.draft.advertise.take().or(own_url);
        let is_advertised = configured_url.is_some();
        let advertise = configured_url.or_else(|| self.advertise_from(listen))?;
        let bootstrap = match (join, self.raw.legacy_bootstrap.take()) {
            (join, _) if is_initial_member => Bootstrap::Static {
                members: peers,
                join_urls: join.unwrap_or_default(),
            },
            (Some(urls), _) => Bootstrap::Join(urls),
            (None, Some(bootstrap)) if peers.is_empty() => bootstrap,
            (None, _) => Bootstrap::SingleNode,
        };
        Some(NodeConfig {
            name,
            listen,
            advertise,
            is_advertised,
            advertise_client: self.draft.advertise_client.take(),
            data_dir: self
                .draft
                .data_dir
                .take()
                .unwrap_or_else(|| DEFAULT_DATA_DIR.into()),
            bootstrap,
            join_as: self.draft.join_as,
        })
    }

    /// The name of this node. The default is used only if no other option needs a name.
    fn name(&mut self, needed_by: Option<&'static str>) -> Option<NodeName> {
        if let Some(name) = self.draft.name.take() {
            return Some(name);
        }
        let Some(option) = needed_by else {
            return DEFAULT_NODE_NAME.parse().ok();
        };
        // With a default name, two nodes could get the same name.
        let origin = if option == "join" {
            "the cluster that it joins"
        } else {
            option
        };
        let problem = format!("expected node_id, the name of this node in {origin}; found none");
        self.report(&["node_id", option], problem);
        None
    }

    /// Derives the URL from `listen`. An address that means all interfaces becomes the loopback
    /// address.
    fn advertise_from(&mut self, listen: SocketAddr) -> Option<NodeUrl> {
        let ip = match listen.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
            ip => ip,
        };
        let url = format!("http://{}", SocketAddr::new(ip, listen.port())).parse();
        self.raw.ok_or_add_error("advertise (from listen)", url)
    }
}
