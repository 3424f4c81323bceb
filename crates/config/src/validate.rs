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
    Bootstrap, Config, DEFAULT_DATA_DIR, DEFAULT_LISTEN, DEFAULT_NODE_NAME, InsecureMode,
    LogLanguage, MEMORY_MIN_BYTES, NodeConfig, SecurityConfig, TelemetryConfig,
};

/// All errors in a configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the configuration is not valid:\n  - {}", .0.join("\n  - "))]
pub struct ConfigError(pub Vec<String>);

/// The collected values. Later sources replace earlier ones.
#[derive(Debug, Default)]
pub(super) struct RawSettings {
    /// For each option: the source of its value, and the value.
    pub(super) settings: BTreeMap<&'static str, (String, String)>,
    /// Errors found so far.
    pub(super) errors: Vec<String>,
    /// The bootstrap mode from the legacy variables. `peers` overrides it.
    pub(super) legacy_bootstrap: Option<Bootstrap>,
    /// The legacy `MIN_CONFIRMACIONES_REQUERIDAS`.
    pub(super) legacy_min_acks: Option<u32>,
    /// `ES_LIDER`.
    pub(super) legacy_is_leader: Option<bool>,
    /// `ARCHIVO_LOG`.
    pub(super) journal: Option<PathBuf>,
}

impl RawSettings {
    pub(super) fn set(&mut self, name: &'static str, origin: &str, text: impl Into<String>) {
        self.settings.insert(name, (origin.to_owned(), text.into()));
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
        value
            .map_err(|problem| self.add_error(origin, problem))
            .ok()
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
    let language = raw
        .legacy_is_leader
        .map_or(LogLanguage::English, |_| LogLanguage::Spanish);
    match node {
        Some(node) if raw.errors.is_empty() => Ok(Config {
            // Several nodes start in one directory, so the default has the node's name.
            journal: raw.journal.or(raw
                .legacy_is_leader
                .map(|_| format!("registro_{}.log", node.name).into())),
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
            etcd_listen: draft.etcd_listen,
            http_threads: draft.http_threads,
            enable_faults: draft.enable_faults,
        }),
        _ => Err(ConfigError(raw.errors)),
    }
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
            let Some((origin, text)) = self.raw.settings.get(row.name).cloned() else {
                continue;
            };
            if self
                .raw
                .ok_or_add_error(origin, row.set(&mut self.draft, &text))
                .is_none()
            {
                self.invalid.insert(row.name);
            }
        }
    }

    /// The sources of these options' values.
    fn origins(&self, names: &[&str]) -> String {
        let origin = |name: &&str| match self.raw.settings.get(*name) {
            Some((origin, _)) => origin.clone(),
            None => format!("{name} (default)"),
        };
        names.iter().map(origin).collect::<Vec<_>>().join(" and ")
    }

    fn require(&mut self, holds: bool, names: &[&'static str], problem: impl FnOnce() -> String) {
        if !holds && !names.iter().any(|name| self.invalid.contains(name)) {
            let origins = self.origins(names);
            self.raw.add_error(origins, problem());
        }
    }

    fn check_timing(&mut self) {
        let timing = self.draft.timing.clone();
        let heartbeat = timing.heartbeat_interval;
        let min = timing.election_timeout_min;
        let max = timing.election_timeout_max;
        let ms = |duration: Duration| format!("{} ms", duration.as_millis());
        let names = ["heartbeat_interval", "election_timeout_min"];
        self.require(heartbeat.saturating_mul(2) < min, &names, || {
            let heartbeat = ms(heartbeat);
            let min = ms(min);
            format!(
                "expected an election timeout of more than two heartbeats, so that one lost \
                 heartbeat does not cause an election; found {heartbeat} and {min}"
            )
        });
        let names = ["election_timeout_min", "election_timeout_max"];
        self.require(min < max, &names, || {
            let min = ms(min);
            let max = ms(max);
            format!(
                "expected the minimum to be less than the maximum, so that not all nodes start \
                 an election at the same moment; found {min} and {max}"
            )
        });
    }

    fn check_sizes(&mut self) {
        let memory = self.draft.limits.memory_max_bytes;
        self.require(
            memory == 0 || memory >= MEMORY_MIN_BYTES,
            &["memory_max_bytes"],
            || {
                format!(
                    "expected 0 or at least {}MiB, found {memory} bytes",
                    MEMORY_MIN_BYTES >> 20
                )
            },
        );
    }

    /// Ensures that a node reachable from other machines is never left unauthenticated by accident.
    fn build_security(&mut self) -> SecurityConfig {
        let draft = &mut self.draft;
        let insecure = draft.insecure;
        // An address that other machines can reach, if there is one.
        let listens = [
            Some(draft.listen.unwrap_or(DEFAULT_LISTEN)),
            draft.etcd_listen,
        ];
        let exposed = listens
            .into_iter()
            .flatten()
            .find(|address| !address.ip().is_loopback());
        let secret_file = draft.secret_file.take();
        let own = (draft.tls_cert.take(), draft.tls_key.take());
        let has_secret = secret_file.is_some();
        let is_guarded = has_secret || exposed.is_none() || insecure == InsecureMode::All;
        self.require(is_guarded, &["listen", "cluster_secret_file"], || {
            let exposed = exposed.unwrap_or(DEFAULT_LISTEN);
            format!(
                "other machines can reach {exposed}, so this node needs the secret of its cluster. \
                 Generate it once, and copy the file to all nodes:\n      \
                 bitacora secret new --file cluster.secret\n      \
                 bitacora serve --cluster-secret-file cluster.secret …\n    \
                 Or, if everybody on this network may read and change all data: --insecure all"
            )
        });
        let names = ["insecure", "cluster_secret_file"];
        self.require(
            has_secret || insecure != InsecureMode::Clients,
            &names,
            || {
                "expected a cluster secret, with which nodes authenticate; without one, use all, \
             or nothing on a loopback address"
                    .to_owned()
            },
        );
        let is_complete = own.0.is_some() == own.1.is_some() && (has_secret || own.0.is_none());
        self.require(
            is_complete,
            &["tls_cert", "tls_key", "cluster_secret_file"],
            || "expected all three: a certificate, its key, and the cluster secret".to_owned(),
        );
        for name in ["advertise", "advertise_client", "peers", "join"] {
            let text = self
                .raw
                .settings
                .get(name)
                .map(|(_, text)| text.to_ascii_lowercase());
            let has_tls = text.is_some_and(|text| text.contains("https://"));
            self.require(
                has_secret || !has_tls,
                &[name, "cluster_secret_file"],
                || {
                    "expected the secret of the cluster, because a URL begins with https://"
                        .to_owned()
                },
            );
            // Such a node tells its clients an http:// URL.
            let is_plaintext = name == "advertise_client" && insecure != InsecureMode::Off;
            self.require(!(has_tls && is_plaintext), &[name, "insecure"], || {
                "expected http://, because clients of an insecure node do not use TLS".to_owned()
            });
        }
        let client_ca = self.draft.client_ca.take();
        let credentials_file = self.draft.credentials_file.take();
        for (name, file) in [
            ("client_ca", &client_ca),
            ("credentials_file", &credentials_file),
        ] {
            self.require(has_secret || file.is_none(), &[name, "cluster_secret_file"], || {
                "without a cluster secret, a node has no TLS and lets every client in. Generate \
                 one with: bitacora secret new --file cluster.secret"
                    .to_owned()
            });
        }
        let custom_certificate = own.0.zip(own.1);
        SecurityConfig {
            secret_file,
            insecure,
            custom_certificate,
            client_ca,
            credentials_file,
        }
    }

    fn build_node(&mut self) -> Option<NodeConfig> {
        let listen = self.draft.listen.unwrap_or(DEFAULT_LISTEN);
        let peers = std::mem::take(&mut self.draft.peers);
        let join = self.draft.join.take();
        let needed_by = [(!peers.is_empty(), "peers"), (join.is_some(), "join")];
        let needed_by = needed_by
            .into_iter()
            .find_map(|(is_set, name)| is_set.then_some(name));
        let name = self.name(needed_by)?;
        let own = peers
            .iter()
            .find(|peer| peer.name == name)
            .map(|peer| peer.url.clone());
        let has_cluster = own.is_some() || peers.is_empty() || join.is_some();
        self.require(has_cluster, &["node_id", "peers"], || {
            let names: Vec<_> = peers.iter().map(|peer| peer.name.as_str()).collect();
            format!(
                "expected this node among the peers {}, or the option join to add it to an \
                 existing cluster; found {name}",
                names.join(", ")
            )
        });
        let is_initial_member = own.is_some();
        let given = self.draft.advertise.take().or(own);
        let is_advertised = given.is_some();
        let advertise = given.or_else(|| self.advertise_from(listen))?;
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
        // With a default name, two nodes could get the same name. If `node_id` is invalid, that was
        // already reported.
        self.require(false, &["node_id", option], || {
            let origin = if option == "join" {
                "the cluster that it joins"
            } else {
                option
            };
            format!("expected node_id, the name of this node in {origin}; found none")
        });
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
