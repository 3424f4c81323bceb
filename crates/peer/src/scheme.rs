//! Chooses how to speak with another node: over TLS if this node has the secret of its cluster.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_security::keyring::Keyring;
use bitacora_security::tls::TlsFailure;
use bitacora_types::NodeUrl;
use tokio::time::Instant;

use super::{ConnectFailure, PeerError};

/// After this time, this node asks again whether a node speaks TLS.
const TLS_REPROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The codes with which a node refuses a message or a request because it came over plain HTTP.
const TLS_REQUIRED_CODES: [&str; 3] = ["tls_required", "route_not_found", "unauthenticated"];

/// How to speak with a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    Http,
    Https,
}

/// Knows the scheme of each node.
pub(super) struct SchemeSelector {
    /// `None`: this node has no cluster secret.
    pub(super) keyring: Option<Keyring>,
    /// The nodes that speak no TLS yet, and since when this node knows that.
    plain: Mutex<BTreeMap<NodeUrl, Instant>>,
}

impl SchemeSelector {
    pub(super) fn new(keyring: Option<&Keyring>) -> Self {
        Self {
            keyring: keyring.cloned(),
            plain: Mutex::default(),
        }
    }

    /// A number that changes whenever the keys do. New keys need new connections, because other
    /// nodes will no longer accept the old ones.
    pub(super) fn keys_version(&self) -> u64 {
        self.keyring
            .as_ref()
            .map_or(0, |keyring| keyring.current_tls().keys_version())
    }

    /// Calls `send` with the scheme that the node at `to` speaks. If plaintext is allowed, falls
    /// back from TLS to plain HTTP, because a node that has no secret yet does not speak TLS.
    /// `error_code` extracts the error code from a result.
    pub(super) async fn send_with_fallback<T, F>(
        &self,
        to: &NodeUrl,
        send: impl Fn(Scheme) -> F,
        error_code: fn(&Result<T, PeerError>) -> Option<&str>,
    ) -> Result<T, PeerError>
    where
        F: Future<Output = Result<T, PeerError>>,
    {
        let Some(keyring) = &self.keyring else {
            return send(Scheme::Http).await;
        };
        if !keyring.allows_plaintext() {
            return send(Scheme::Https).await;
        }

        // Try TLS first, unless the node was recently found not to speak it.
        let plain_since = lock(&self.plain).get(to).copied();
        if plain_since.is_none_or(|since| since.elapsed() > TLS_REPROBE_INTERVAL) {
            let encrypted = send(Scheme::Https).await;
            if !peer_lacks_tls(&encrypted) {
                return encrypted;
            }
            lock(&self.plain).insert(to.clone(), Instant::now());
        }

        let response = send(Scheme::Http).await;
        let may_require_tls =
            error_code(&response).is_some_and(|code| TLS_REQUIRED_CODES.contains(&code));
        if !may_require_tls {
            return response;
        }

        // The node may have got the secret meanwhile. Sending again is safe, because it has refused
        // the request.
        let encrypted = send(Scheme::Https).await;
        if peer_lacks_tls(&encrypted) {
            return response;
        }
        lock(&self.plain).remove(to);
        encrypted
    }
}

/// Whether the other side speaks no TLS.
fn peer_lacks_tls<T>(result: &Result<T, PeerError>) -> bool {
    matches!(result, Err(PeerError::Unreachable(ConnectFailure::NoTls)))
}

/// Why no connection was made. Nothing was sent.
pub(super) fn connect_error(error: &(dyn Error + 'static)) -> PeerError {
    PeerError::Unreachable(match TlsFailure::from_error(error) {
        Some(TlsFailure::Untrusted) => ConnectFailure::OtherSecret,
        Some(TlsFailure::Plaintext) => ConnectFailure::NoTls,
        None => ConnectFailure::Other(root_cause(error)),
    })
}

/// Why a request has no response.
pub(super) fn request_error(error: &(dyn Error + 'static)) -> PeerError {
    match TlsFailure::from_error(error) {
        // In TLS 1.3 a client learns only at its first read that its certificate was refused.
        Some(TlsFailure::Untrusted) => connect_error(error),
        _ => PeerError::Broken(root_cause(error)),
    }
}

/// The innermost cause. The text of an outer error may only repeat the URL.
fn root_cause(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
