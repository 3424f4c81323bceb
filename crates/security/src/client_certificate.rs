//! Client certificates from the authorities in `client_ca`.

use std::io;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error};

use super::client_ca::AuthorityNotValid;
use super::keyring::{Keyring, RELOAD_INTERVAL};
use super::x509::{self, SUPPORTED, Validity};

/// The certificate that a client has presented in its handshake.
pub struct ClientCertificate {
    leaf: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
    verified: Verification,
}

/// With which keys a certificate was verified, and when.
#[derive(Clone, Copy)]
pub(super) struct Verification {
    pub(super) keys_version: u64,
    /// The time since 1970.
    pub(super) at: Duration,
}

impl ClientCertificate {
    pub(super) fn new(chain: &[CertificateDer<'static>], verified: Verification) -> Option<Self> {
        let (leaf, intermediates) = chain.split_first()?;
        Some(Self {
            leaf: leaf.clone(),
            intermediates: intermediates.to_vec(),
            verified,
        })
    }

    /// The common name of its subject. May be empty.
    pub fn common_name(&self) -> Vec<u8> {
        x509::common_name(&self.leaf).unwrap_or_default()
    }

    /// Waits until a certificate of its chain has expired, or `client_ca` no longer has its
    /// authority. Returns the reason.
    pub async fn wait_until_invalid(&self, keyring: &Keyring) -> io::Error {
        let chain = self.intermediates.iter().chain([&self.leaf]);
        let chain: Vec<_> = chain.filter_map(Validity::of).collect();
        let mut verified = self.verified;
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let tls = keyring.current_tls();
            let now = keyring.now();
            let Some(client_ca) = tls.client_ca() else {
                return io::Error::other(Error::from(CertificateError::UnknownIssuer));
            };
            let has_expired_since =
                |validity: Validity| validity.contains(verified.at) && !validity.contains(now);
            let has_any_expired = chain
                .iter()
                .copied()
                .chain(client_ca.validities())
                .any(has_expired_since);
            // Verify again only if the keys were reloaded, or a certificate has expired since the
            // last verification.
            if tls.keys_version() == verified.keys_version && !has_any_expired {
                continue;
            }
            verified = Verification {
                keys_version: tls.keys_version(),
                at: now,
            };
            let now = UnixTime::since_unix_epoch(now);
            if let Err(error) = client_ca.verify_client_cert(&self.leaf, &self.intermediates, now) {
                return io::Error::other(error);
            }
        }
    }
}

/// Why a client's certificate was refused, for the operator. `None` for other errors.
pub fn refusal_reason(error: &io::Error) -> Option<String> {
    use CertificateError::{
        BadSignature, Other, UnknownIssuer, UnsupportedSignatureAlgorithmContext,
        UnsupportedSignatureAlgorithmForPublicKeyContext,
    };
    let Error::InvalidCertificate(reason) = error.get_ref()?.downcast_ref()? else {
        return None;
    };
    let problem = match reason {
        UnknownIssuer => "is not from an authority in client_ca".to_owned(),
        BadSignature => {
            "is not from an authority in client_ca, or has an RSA key below 2048 bits".to_owned()
        }
        Other(other) if other.0.is::<AuthorityNotValid>() => format!("is not valid: {other}"),
        Other(other) => format!(
            "is not supported ({other}): {SUPPORTED}. One with CA:TRUE must itself be in client_ca"
        ),
        UnsupportedSignatureAlgorithmContext { .. }
        | UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("has an algorithm that is not supported: {SUPPORTED}")
        }
        reason => format!("is not valid: {reason}"),
    };
    Some(format!("the client certificate {problem}"))
}
