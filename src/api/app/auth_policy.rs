//! The trust level of a connection, and the authentication required of clients and peers.

use std::io;

use bitacora_config::{Config, InsecureMode};
use bitacora_security::keyring::Keyring;
use bitacora_security::secret::KeyId;
use bitacora_types::NodeUrl;
use tokio::net::TcpStream;

/// How the sender of a request has connected to a node with a cluster secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionTrust {
    /// The request can be read in transit.
    Plaintext,
    /// With TLS, or from this machine: a client, or a proxy.
    Private,
    /// From another node, which has proved that it knows this key.
    Node(KeyId),
}

impl ConnectionTrust {
    /// How a client without TLS has connected.
    ///
    /// # Errors
    /// An address of the socket cannot be read, usually because the client has disconnected.
    pub(crate) fn from_plain_stream(stream: &TcpStream) -> io::Result<Self> {
        let ends = [stream.peer_addr()?, stream.local_addr()?];
        let is_local = ends.iter().all(|end| end.ip().to_canonical().is_loopback());
        Ok(if is_local {
            Self::Private
        } else {
            Self::Plaintext
        })
    }
}

/// The authentication required of clients and peers.
#[derive(Clone)]
pub struct AuthPolicy {
    keyring: Option<Keyring>,
    insecure: InsecureMode,
    has_client_ca: bool,
    /// The host names of this node, as far as it knows them.
    hosts: Vec<String>,
}

impl AuthPolicy {
    /// Without a keyring, no authentication is required.
    pub fn new(config: &Config, keyring: Option<Keyring>) -> Self {
        let allowed_hosts = config.security.allowed_hosts.iter().cloned();
        let hosts = config.node.hosts().chain(allowed_hosts).collect();
        let has_client_ca = config.security.client_ca.is_some();
        Self {
            keyring,
            insecure: config.security.insecure,
            has_client_ca,
            hosts,
        }
    }

    /// A policy without authentication or host names.
    #[cfg(test)]
    pub(crate) fn disabled() -> Self {
        Self {
            keyring: None,
            insecure: InsecureMode::Off,
            has_client_ca: false,
            hosts: Vec::new(),
        }
    }

    /// The keys of this node.
    pub fn keyring(&self) -> Option<&Keyring> {
        self.keyring.as_ref()
    }

    /// Whether this node trusts a key now.
    pub(crate) fn trusts_key(&self, key: KeyId) -> bool {
        self.keyring
            .as_ref()
            .is_some_and(|keyring| keyring.current_tls().trusts(key))
    }

    /// Whether a client needs TLS and a token.
    pub(crate) fn requires_auth(&self) -> bool {
        self.keyring.is_some() && self.insecure == InsecureMode::Off
    }

    /// The URL at which clients reach a node.
    pub(crate) fn client_url(&self, node: &NodeUrl) -> String {
        let needs_tls = self.has_client_ca || !node.is_loopback();
        if self.requires_auth() && needs_tls {
            node.with_tls()
        } else {
            node.to_string()
        }
    }

    /// Whether the other end of a connection may act as a node. Its key may have been removed since
    /// it has connected.
    pub(crate) fn may_act_as_node(&self, trust: Option<ConnectionTrust>) -> bool {
        self.keyring.is_none()
            || self.insecure == InsecureMode::All
            || matches!(trust, Some(ConnectionTrust::Node(key)) if self.trusts_key(key))
    }

    /// Whether this is an address, `localhost`, or a name in the options. Any other name may be
    /// under the control of an attacker, also one that only the local network resolves.
    pub(crate) fn is_allowed_host(&self, host: &str) -> bool {
        let host = host.trim_end_matches('.');
        let is_address = host.starts_with('[') || host.parse::<std::net::Ipv4Addr>().is_ok();
        let mut names = self.hosts.iter().map(String::as_str).chain(["localhost"]);
        is_address || names.any(|name| name.trim_end_matches('.').eq_ignore_ascii_case(host))
    }
}

#[cfg(test)]
mod tests {
    use bitacora_config::{Bootstrap, JoinAs, NodeConfig};

    use super::*;

    #[test]
    fn only_addresses_localhost_and_configured_names_are_allowed() {
        let policy = |advertise: &str| {
            let node = NodeConfig {
                name: "n1".parse().unwrap(),
                listen: ([127, 0, 0, 1], 5000).into(),
                advertise: advertise.parse().unwrap(),
                is_advertised: true,
                advertise_client: None,
                data_dir: "/data".into(),
                bootstrap: Bootstrap::SingleNode,
                join_as: JoinAs::Voter,
            };
            let mut config = Config::new(node);
            config.security.allowed_hosts = vec!["node1".to_owned()];
            AuthPolicy::new(&config, None)
        };
        let ours = policy("http://db.example.com:5000");
        for host in [
            "localhost",
            "127.0.0.1",
            "10.1.2.3",
            "[::1]",
            "node1",
            "LOCALHOST.",
            "db.example.com",
        ] {
            assert!(ours.is_allowed_host(host), "{host}");
        }
        for host in [
            "evil.example",
            "evil.example.",
            "127.0.0.1.nip.io",
            "example.com",
            "evil",
            "evil.local",
            "evil.localhost",
            "node1.lan",
        ] {
            assert!(!ours.is_allowed_host(host), "{host}");
        }
        assert!(!policy("http://n1:5000").is_allowed_host("db.example.com"));
    }
}
