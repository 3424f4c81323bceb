//! Reads the Spanish environment variables of the legacy Python program.
//!
//! Except for `ARCHIVO_LOG`, they are used only if `NODE_ID`, `PUERTO` or `ES_LIDER` is set. They
//! override the file; `BITACORA_*` variables and flags override them.
//!
//! # Choices
//! - `HEARTBEAT_INTERVAL` is the time between the leader's heartbeats, and `HEARTBEAT_TIMEOUT` the
//!   time without one after which the leader counts as gone, both in seconds. If the timeout is
//!   shorter than three intervals, it is raised to three: the legacy program accepted any values,
//!   and one lost heartbeat must not cause an election. The longest election timeout is twice the
//!   timeout.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::time::Duration;

use bitacora_types::{NodeUrl, parse_path};

use super::validate::{LegacyRole, RawSettings};
use super::{Bootstrap, DEFAULT_DATA_DIR, DEFAULT_LISTEN, TimingConfig};

/// An environment variable of the legacy program.
#[derive(Debug, Clone, Copy)]
pub struct Variable {
    pub name: &'static str,
    /// Its text for `bitacora serve --help`.
    pub help: &'static str,
}

/// All variables.
pub const VARIABLES: [Variable; 9] = [
    Variable {
        name: "NODE_ID",
        help: "the name of this node",
    },
    Variable {
        name: "PUERTO",
        help: "its port [default: 5000]",
    },
    Variable {
        name: "ES_LIDER",
        help: "1 on the leader, 0 on followers; prints messages in Spanish",
    },
    Variable {
        name: "SEGUIDORES",
        help: "on the leader: the URLs of the followers, as a JSON list",
    },
    Variable {
        name: "URL_LIDER",
        help: "on a follower: the URL of the leader",
    },
    Variable {
        name: "ARCHIVO_LOG",
        help: "a text file with each write [default: registro_<NODE_ID>.log]",
    },
    Variable {
        name: "MIN_CONFIRMACIONES_REQUERIDAS",
        help: "followers that must confirm a write of /escribir",
    },
    Variable {
        name: "HEARTBEAT_INTERVAL",
        help: "seconds between heartbeats",
    },
    Variable {
        name: "HEARTBEAT_TIMEOUT",
        help: "seconds without a heartbeat until an election",
    },
];

/// Maximum of the legacy heartbeat variables, in seconds.
const SECONDS_MAX: f64 = 600.0;

/// Adds the values of the legacy variables, if they are used.
pub(super) fn collect_settings(environment: &BTreeMap<String, String>, raw: &mut RawSettings) {
    let legacy = LegacyEnv { environment };
    match legacy.get("ARCHIVO_LOG") {
        Some("") => raw.add_error(
            "environment ARCHIVO_LOG",
            "expected a file name, found nothing",
        ),
        Some(file) => {
            raw.journal = raw.ok_or_add_error("environment ARCHIVO_LOG", parse_path(file));
        }
        None => {}
    }
    let is_used = ["NODE_ID", "PUERTO", "ES_LIDER"]
        .iter()
        .any(|name| legacy.get(name).is_some());
    if !is_used {
        return;
    }

    let port = legacy.port(raw);
    if legacy.get("PUERTO").is_some() {
        raw.set("listen", "environment PUERTO", format!("127.0.0.1:{port}"));
    }
    let name = legacy
        .get("NODE_ID")
        .map_or_else(|| format!("node_{port}"), str::to_owned);
    raw.set("node_id", "environment NODE_ID", &name);
    if !raw.settings.contains_key("data_dir") {
        raw.set(
            "data_dir",
            "environment NODE_ID",
            format!("{DEFAULT_DATA_DIR}/{name}"),
        );
    }

    legacy.collect_bootstrap(raw);
    if raw.legacy_role == Some(LegacyRole::Leader) {
        raw.set("preferred_leader", "environment ES_LIDER", "true");
    }
    if raw.legacy_role.is_some() {
        // In this mode the log output is for people, even if it goes through a pipe.
        raw.set("log_format", "environment ES_LIDER", "text");
    }
    legacy.collect_confirmations(raw);
    legacy.collect_heartbeats(raw);
}

struct LegacyEnv<'a> {
    environment: &'a BTreeMap<String, String>,
}

impl<'a> LegacyEnv<'a> {
    fn get(&self, name: &str) -> Option<&'a str> {
        self.environment.get(name).map(|value| value.trim())
    }

    fn port(&self, raw: &mut RawSettings) -> u16 {
        let default = DEFAULT_LISTEN.port();
        let Some(text) = self.get("PUERTO") else {
            return default;
        };
        let port = text.parse::<NonZeroU16>();
        let port = port.map_err(|_| format!("expected a port from 1 to 65535, found {text:?}"));
        let Some(port) = raw.ok_or_add_error("environment PUERTO", port) else {
            return default;
        };
        // Container images set this variable. It overrides `PUERTO`, so peers would use the wrong
        // port.
        let listen = self
            .get("BITACORA_LISTEN")
            .filter(|listen| !listen.ends_with(&format!(":{port}")));
        if let Some(listen) = listen {
            let problem =
                format!("expected the port of BITACORA_LISTEN, which is {listen}; found {port}");
            raw.add_error("environment PUERTO", problem);
        }
        port.get()
    }

    fn collect_bootstrap(&self, raw: &mut RawSettings) {
        let followers = self.followers(raw);
        let leader = self.get("URL_LIDER").filter(|text| !text.is_empty());
        let role = match self.get("ES_LIDER").map(str::to_ascii_lowercase).as_deref() {
            Some("1" | "true") => LegacyRole::Leader,
            Some("0" | "false") => LegacyRole::Follower,
            None if leader.is_some() => LegacyRole::Follower,
            // Only a name or a port is set. Then `peers` lists the other nodes.
            None => return,
            Some(other) => {
                raw.add_error(
                    "environment ES_LIDER",
                    format!("expected 1 or 0, found {other:?}"),
                );
                return;
            }
        };
        if self.get("ES_LIDER").is_some() {
            raw.legacy_role = Some(role);
        }
        raw.legacy_bootstrap = match (role, leader) {
            (LegacyRole::Leader, _) if followers.is_empty() => Some(Bootstrap::SingleNode),
            (LegacyRole::Leader, _) => Some(Bootstrap::LegacyLeader(followers)),
            (LegacyRole::Follower, None) => {
                let problem = "expected the leader's URL, because ES_LIDER is 0; found none";
                raw.add_error("environment URL_LIDER", problem);
                None
            }
            (LegacyRole::Follower, Some(text)) => raw
                .ok_or_add_error("environment URL_LIDER", text.parse())
                .map(Bootstrap::LegacyFollower),
        };
    }

    fn followers(&self, raw: &mut RawSettings) -> Vec<NodeUrl> {
        let origin = "environment SEGUIDORES";
        let Some(text) = self.get("SEGUIDORES").filter(|text| !text.is_empty()) else {
            return Vec::new();
        };
        let Ok(list) = serde_json::from_str::<Vec<String>>(text) else {
            let expected = "expected a JSON list like [\"http://localhost:5001\"]";
            raw.add_error(origin, format!("{expected}, found {text:?}"));
            return Vec::new();
        };
        let mut urls = Vec::new();
        for text in list {
            match text.parse::<NodeUrl>() {
                Ok(url) if urls.contains(&url) => {
                    raw.add_error(
                        origin,
                        format!("expected every URL once, found {url} twice"),
                    );
                }
                Ok(url) => urls.push(url),
                Err(invalid) => raw.add_error(origin, invalid),
            }
        }
        urls
    }

    fn collect_confirmations(&self, raw: &mut RawSettings) {
        let origin = "environment MIN_CONFIRMACIONES_REQUERIDAS";
        let Some(text) = self.get("MIN_CONFIRMACIONES_REQUERIDAS") else {
            return;
        };
        let needed = text.parse::<u32>();
        let needed = needed.map_err(|_| format!("expected a number of followers, found {text:?}"));
        let needed = raw.ok_or_add_error(origin, needed);
        raw.legacy_min_acks = needed;
        if let (Some(needed), Some(Bootstrap::LegacyLeader(urls))) = (needed, &raw.legacy_bootstrap)
            && usize::try_from(needed).is_ok_and(|needed| needed > urls.len())
        {
            let most = urls.len();
            raw.add_error(
                origin,
                format!("expected at most the {most} SEGUIDORES, found {needed}"),
            );
        }
    }

    fn collect_heartbeats(&self, raw: &mut RawSettings) {
        let interval = self.seconds("HEARTBEAT_INTERVAL", raw);
        let timeout = self.seconds("HEARTBEAT_TIMEOUT", raw);
        let interval = match (interval, timeout) {
            (None, None) => return,
            (Some(interval), _) => interval,
            // Three heartbeats fit into the timeout, but they are never rarer than by default.
            (None, Some(timeout)) => TimingConfig::default().heartbeat_interval.min(timeout / 3),
        };
        let timeout_min = interval.saturating_mul(3);
        let timeout = timeout.map_or(timeout_min, |timeout| timeout.max(timeout_min));
        let election_timeout_max = timeout.saturating_mul(2);
        let ms = |duration: Duration| format!("{}ms", duration.as_millis());
        raw.set(
            "heartbeat_interval",
            "environment HEARTBEAT_INTERVAL",
            ms(interval),
        );
        raw.set(
            "election_timeout_min",
            "environment HEARTBEAT_TIMEOUT",
            ms(timeout),
        );
        raw.set(
            "election_timeout_max",
            "environment HEARTBEAT_TIMEOUT",
            ms(election_timeout_max),
        );
    }

    fn seconds(&self, name: &str, raw: &mut RawSettings) -> Option<Duration> {
        let text = self.get(name)?;
        let seconds = text
            .parse::<f64>()
            .ok()
            .filter(|seconds| (0.001..=SECONDS_MAX).contains(seconds));
        let expected = || format!("expected seconds from 0.001 to {SECONDS_MAX}, found {text:?}");
        let seconds =
            raw.ok_or_add_error(format!("environment {name}"), seconds.ok_or_else(expected));
        seconds.map(Duration::from_secs_f64)
    }
}
