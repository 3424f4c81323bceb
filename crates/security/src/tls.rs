//! TLS with the certificates of a node: version 1.3 between nodes, and also 1.2 for clients.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::lock;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoClientAuth, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::version::{TLS12, TLS13};
use rustls::{
    AlertDescription, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    InvalidMessage, RootCertStore, ServerConfig, SignatureScheme,
};

use super::certificates::{CertificateAuthority, NODE_NAME};
use super::client_ca::ClientCa;
use super::crypto_provider;
use super::custom_certificate::CustomCertificate;
use super::secret::{KeyId, Secret};

/// The protocol (ALPN) that a node offers when it connects to another node.
pub(super) const ALPN_PEER: &[u8] = b"bitacora-node";
const ALPN_HTTP1: &[u8] = b"http/1.1";
/// Preferred if a client offers both, as in etcd: gRPC needs it.
pub(super) const ALPN_HTTP2: &[u8] = b"h2";
/// Certificates for clients are reissued after this time.
const REISSUE_INTERVAL: Duration = Duration::from_hours(24);
/// Maximum number of names for which a certificate is cached.
const LEAVES_MAX: usize = 64;

/// The TLS configurations of a node for one version of its keys.
pub struct Tls {
    /// Increases when the keys change.
    pub(super) keys_version: u64,
    secret: Arc<Secret>,
    custom: CustomKeys,
    /// The subjects of the cluster's authorities.
    authorities: Vec<DistinguishedName>,
    /// The key of all certificates that this node issues to itself.
    key: KeyPair,
    names: Vec<String>,
    peer_server_config: Arc<ServerConfig>,
    api_server_config: ServerConfig,
    peer_client_config: ClientConfig,
    /// For each key of the cluster, a verifier that trusts only that key.
    verifiers: Vec<(KeyId, Arc<dyn ClientCertVerifier>)>,
    /// The certificates for clients, by the server name and the address that a client has used.
    leaves: Mutex<BTreeMap<(String, IpAddr), IssuedCertificate>>,
}

/// What the operator provides for connections of clients.
#[derive(Clone, Default)]
pub(super) struct CustomKeys {
    pub(super) certificate: Option<Arc<CustomCertificate>>,
    pub(super) client_ca: Option<Arc<ClientCa>>,
}

/// A certificate for clients, and when it was issued.
#[derive(Clone)]
struct IssuedCertificate {
    leaf: Arc<CertifiedKey>,
    /// The time since 1970.
    issued_at: Duration,
}

/// Why the keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot issue a certificate")]
    Certificate(#[from] rcgen::Error),
    #[error("cannot use a certificate")]
    Tls(#[from] Error),
    #[error("cannot trust a key")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

impl Tls {
    /// Builds the configurations. `names` are the host names and addresses at which clients reach
    /// this node, as far as it knows them.
    pub(super) fn new(
        version: u64,
        secret: Arc<Secret>,
        custom: CustomKeys,
        names: Vec<String>,
    ) -> Result<Self, TlsError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut roots = RootCertStore::empty();
        // One verifier for each key, so that `find_signer` can tell which key has signed a
        // certificate.
        let mut verifiers = Vec::new();
        for authority in secret.keys() {
            roots.add(authority.der().clone())?;
            let mut only = RootCertStore::empty();
            only.add(authority.der().clone())?;
            let only = WebPkiClientVerifier::builder_with_provider(only.into(), crypto_provider());
            verifiers.push((authority.id(), only.build()?));
        }
        let authorities = roots.subjects();
        let roots = Arc::new(roots);
        let chain = secret
            .keys()
            .first()
            .map(|first| first.issue_for_peers(&key))
            .transpose()?;
        let chain: Vec<_> = chain.into_iter().collect();

        let peer_server_config = peer_server_config(roots.clone(), chain.clone(), &key)?;
        let api_server_config = api_server_config(custom.client_ca.clone(), chain.clone(), &key)?;
        let peer_client_config = peer_client_config(roots, chain, &key)?;
        Ok(Self {
            keys_version: version,
            secret,
            custom,
            authorities,
            key,
            names,
            peer_server_config: peer_server_config.into(),
            api_server_config,
            peer_client_config,
            verifiers,
            leaves: Mutex::default(),
        })
    }

    /// Increases when the keys change.
    pub fn keys_version(&self) -> u64 {
        self.keys_version
    }

    pub fn secret(&self) -> &Secret {
        &self.secret
    }

    /// The operator-provided certificate for clients, if any.
    pub(super) fn custom_certificate(&self) -> Option<&CustomCertificate> {
        self.custom.certificate.as_deref()
    }

    pub(super) fn client_ca(&self) -> Option<&ClientCa> {
        self.custom.client_ca.as_deref()
    }

    /// For connections to other nodes.
    pub fn peer_client_config(&self) -> ClientConfig {
        self.peer_client_config.clone()
    }

    pub(super) fn peer_server_config(&self) -> Arc<ServerConfig> {
        self.peer_server_config.clone()
    }

    /// The configuration for a client that has connected to the address `local`. `now` is the time
    /// since 1970.
    pub(super) fn api_server_config(
        &self,
        hello: &ClientHello<'_>,
        local: IpAddr,
        now: Duration,
    ) -> Result<ServerConfig, TlsError> {
        // bitacora's CLI lists the authorities that it trusts (RFC 8446, section 4.2.4). If the
        // cluster's is among them, it gets a certificate from that one, not the operator's.
        let is_ours = |name: &DistinguishedName| {
            self.authorities
                .iter()
                .any(|ours| ours.as_ref() == name.as_ref())
        };
        let trusts_cluster = hello
            .certificate_authorities()
            .is_some_and(|names| names.iter().any(is_ours));
        let key = match self.custom_certificate() {
            Some(custom_certificate) if !trusts_cluster => custom_certificate.key(),
            _ => self.leaf(hello.server_name().unwrap_or_default(), local, now)?,
        };
        let mut config = self.api_server_config.clone();
        config.cert_resolver = Arc::new(SingleCertAndKey::from(key));
        config.time_provider = Arc::new(FixedTime(now));
        Ok(config)
    }

    /// Returns a certificate for the name and the address that a client has used. Clients reach a
    /// node under names that the node does not know in advance, such as that of a service. The node
    /// has the key, so it issues a certificate for each of them on demand.
    fn leaf(
        &self,
        server_name: &str,
        local: IpAddr,
        now: Duration,
    ) -> Result<Arc<CertifiedKey>, TlsError> {
        let cache_key = (server_name.to_ascii_lowercase(), local);
        let cached = lock(&self.leaves).get(&cache_key).cloned();
        if let Some(cached) = cached
            && now.abs_diff(cached.issued_at) < REISSUE_INTERVAL
        {
            return Ok(cached.leaf);
        }

        let names = self
            .names
            .iter()
            .cloned()
            .chain([server_name.to_ascii_lowercase(), local.to_string()]);
        let names = names.filter(|name| !name.is_empty());
        let Some(authority) = self.secret.keys().first() else {
            return Err(Error::NoCertificatesPresented.into());
        };
        let chain = vec![authority.issue_for_clients(&self.key, names, now)?];
        let leaf = CertifiedKey::from_der(chain, private_key_der(&self.key), &crypto_provider())?;
        let leaf = Arc::new(leaf);
        let mut leaves = lock(&self.leaves);
        if leaves.len() >= LEAVES_MAX {
            leaves.clear();
        }
        leaves.insert(
            cache_key,
            IssuedCertificate {
                leaf: leaf.clone(),
                issued_at: now,
            },
        );
        Ok(leaf)
    }

    /// The key that has signed the certificate of another node.
    pub(super) fn find_signer(&self, certificate: &CertificateDer<'_>) -> Option<KeyId> {
        let is_signer = |verifier: &Arc<dyn ClientCertVerifier>| {
            verifier
                .verify_client_cert(certificate, &[], FixedTime::FOR_PEERS.now())
                .is_ok()
        };
        self.verifiers
            .iter()
            .find(|(_, verifier)| is_signer(verifier))
            .map(|(id, _)| *id)
    }

    /// Whether this node trusts a key now.
    pub fn trusts(&self, key: KeyId) -> bool {
        self.secret
            .keys()
            .iter()
            .map(CertificateAuthority::id)
            .any(|id| id == key)
    }
}

fn peer_server_config(
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: &KeyPair,
) -> Result<ServerConfig, TlsError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, crypto_provider());
    let mut config =
        ServerConfig::builder_with_details(crypto_provider(), Arc::new(FixedTime::FOR_PEERS))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier.build()?)
            .with_single_cert(chain, private_key_der(key))?;
    config.alpn_protocols = vec![ALPN_PEER.to_vec()];
    // A resumed session would present no certificate.
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// The configuration for clients. [`Tls::api_server_config`] replaces its certificate and its clock
/// for each connection.
fn api_server_config(
    client_ca: Option<Arc<ClientCa>>,
    chain: Vec<CertificateDer<'static>>,
    key: &KeyPair,
) -> Result<ServerConfig, TlsError> {
    let verifies_clients = client_ca.is_some();
    let verifier: Arc<dyn ClientCertVerifier> = match client_ca {
        Some(client_ca) => client_ca,
        None => Arc::new(NoClientAuth),
    };
    // All of rustls' cipher suites for TLS 1.2 have forward secrecy and AEAD.
    let mut config =
        ServerConfig::builder_with_details(crypto_provider(), Arc::new(FixedTime::FOR_PEERS))
            .with_protocol_versions(&[&TLS13, &TLS12])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, private_key_der(key))?;
    config.alpn_protocols = vec![ALPN_HTTP2.to_vec(), ALPN_HTTP1.to_vec()];
    if verifies_clients {
        // A resumed session would not verify the certificate again.
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    }
    Ok(config)
}

fn peer_client_config(
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: &KeyPair,
) -> Result<ClientConfig, TlsError> {
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, crypto_provider()).build()?;
    let mut config =
        ClientConfig::builder_with_details(crypto_provider(), Arc::new(FixedTime::FOR_PEERS))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PeerVerifier(verifier)))
            .with_client_auth_cert(chain, private_key_der(key))?;
    config.alpn_protocols = vec![ALPN_PEER.to_vec()];
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config)
}

fn private_key_der(key: &KeyPair) -> PrivateKeyDer<'static> {
    PrivatePkcs8KeyDer::from(key.serialize_der()).into()
}

/// Accepts the certificate of each node of the cluster, at any address.
#[derive(Debug)]
struct PeerVerifier(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _dialled: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let name =
            ServerName::try_from(NODE_NAME).map_err(|error| Error::General(error.to_string()))?;
        self.0
            .verify_server_cert(certificate, intermediates, &name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// A clock that stands still, at this time since 1970.
#[derive(Debug)]
struct FixedTime(Duration);

impl FixedTime {
    /// All certificates between nodes are valid at this moment, so that no clock matters.
    const FOR_PEERS: Self = Self(Duration::from_hours(24 * 365 * 60));

    fn now(&self) -> UnixTime {
        UnixTime::since_unix_epoch(self.0)
    }
}

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.now())
    }
}

/// The TLS cause of a failed connection to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsFailure {
    /// The other side does not speak TLS.
    Plaintext,
    /// One side does not trust the other one. In TLS 1.3, the side that connects learns this only
    /// after it has sent its request, which the other side has not read.
    Untrusted,
}

impl TlsFailure {
    /// Searches the source chain of an error.
    pub fn from_error(error: &(dyn StdError + 'static)) -> Option<Self> {
        let mut next = Some(error);
        while let Some(error) = next {
            // `source` of an I/O error leaves out the error that it contains.
            let inner = error
                .downcast_ref::<io::Error>()
                .and_then(io::Error::get_ref);
            let tls = inner.and_then(|inner| inner.downcast_ref::<Error>());
            if let Some(tls) = tls.or_else(|| error.downcast_ref()) {
                return Self::from_rustls(tls);
            }
            next = match inner {
                Some(inner) => Some(inner),
                None => error.source(),
            };
        }
        None
    }

    fn from_rustls(error: &Error) -> Option<Self> {
        use AlertDescription::{
            BadCertificate, CertificateExpired, CertificateRequired, CertificateUnknown,
            DecryptError, UnknownCA,
        };
        match error {
            Error::InvalidMessage(InvalidMessage::InvalidContentType) => Some(Self::Plaintext),
            Error::InvalidCertificate(_)
            | Error::AlertReceived(
                BadCertificate | CertificateExpired | CertificateRequired | CertificateUnknown
                | DecryptError | UnknownCA,
            ) => Some(Self::Untrusted),
            _ => None,
        }
    }
}
