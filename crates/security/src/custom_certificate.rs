//! An operator-provided certificate, for clients only: `tls_cert` and `tls_key`.
//!
//! Other nodes never accept it, because its CA signs other certificates too.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, RootCertStore};

use super::certificates::NODE_NAME;
use super::crypto_provider;

/// After the expiry of any certificate, but still representable in X.509: the year 9964.
const FAR_FUTURE: Duration = Duration::from_hours(24 * 365 * 8000);

/// The certificate with its chain and its key.
#[derive(Debug, Clone)]
pub struct CustomCertificate {
    key: Arc<CertifiedKey>,
    /// Since 1970.
    expires_at: Duration,
}

/// Why the files cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the errors")]
pub enum CustomCertificateError {
    #[error(
        "tls_cert has no certificate; expected a file with the line -----BEGIN CERTIFICATE-----"
    )]
    NoCertificate,
    #[error(
        "tls_key has no private key; expected a file with a line like -----BEGIN PRIVATE KEY-----"
    )]
    NoKey,
    #[error("the certificate in tls_cert and the key in tls_key do not match: {0}")]
    Unusable(Error),
}

impl CustomCertificate {
    /// Parses the contents of both files.
    ///
    /// # Errors
    /// [`CustomCertificateError`].
    pub fn parse(certificates: &[u8], key: &[u8]) -> Result<Self, CustomCertificateError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificates).collect();
        let chain = chain
            .ok()
            .filter(|chain| !chain.is_empty())
            .ok_or(CustomCertificateError::NoCertificate)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| CustomCertificateError::NoKey)?;
        let expires_at = expiry(&chain).map_err(CustomCertificateError::Unusable)?;
        let key = CertifiedKey::from_der(chain, key, &crypto_provider())
            .map_err(CustomCertificateError::Unusable)?;
        Ok(Self { key: Arc::new(key), expires_at })
    }

    pub(super) fn key(&self) -> Arc<CertifiedKey> {
        self.key.clone()
    }

    /// When the certificate expires, as the time since 1970.
    pub fn expires_at(&self) -> Duration {
        self.expires_at
    }
}

/// When the leaf certificate expires. rustls does not expose this, but includes it in the error for
/// an expired certificate, and checks expiry first.
pub(super) fn expiry(chain: &[CertificateDer<'static>]) -> Result<Duration, Error> {
    let mut roots = RootCertStore::empty();
    let (first, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    roots.add(chain.last().unwrap_or(first).clone())?;
    let verifier =
        WebPkiServerVerifier::builder_with_provider(roots.into(), crypto_provider()).build();
    let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
    let name =
        ServerName::try_from(NODE_NAME).map_err(|error| Error::General(error.to_string()))?;
    let far_future = UnixTime::since_unix_epoch(FAR_FUTURE);
    match verifier.verify_server_cert(first, intermediates, &name, &[], far_future) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Ok(Duration::from_secs(not_after.as_secs()))
        }
        Err(other) => Err(other),
        Ok(_) => Ok(FAR_FUTURE),
    }
}
