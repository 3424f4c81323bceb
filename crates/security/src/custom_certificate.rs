//! An operator-provided certificate, for clients only: `tls_cert` and `tls_key`.
//!
//! Other nodes never accept it, because its CA signs other certificates too.

use std::sync::Arc;

use rustls::Error;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;

use super::crypto_provider;
use super::x509::{self, SUPPORTED, Validity};

/// The certificate with its chain and its key.
#[derive(Debug, Clone)]
pub struct CustomCertificate {
    key: Arc<CertifiedKey>,
    /// When all certificates of the chain are valid.
    pub(super) validity: Validity,
}

/// Why the files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CustomCertificateError {
    #[error(
        "tls_cert has no certificate; expected a file with the line -----BEGIN CERTIFICATE-----"
    )]
    NoCertificate,
    #[error(
        "tls_key has no private key; expected a file with a line like -----BEGIN PRIVATE \
         KEY-----, without a passphrase"
    )]
    NoKey,
    #[error("the certificate in tls_cert and the key in tls_key do not match")]
    Mismatch,
    #[error("tls_cert or tls_key is not supported ({0}): {SUPPORTED}")]
    Unsupported(Error),
}

impl CustomCertificate {
    /// Parses the contents of both files.
    ///
    /// # Errors
    /// A file has no certificate or no key, the two do not match, or rustls does not support them.
    pub fn parse(certificates: &[u8], key: &[u8]) -> Result<Self, CustomCertificateError> {
        let chain = x509::parse_pem(certificates).ok_or(CustomCertificateError::NoCertificate)?;
        let validity = chain
            .iter()
            .map(|certificate| certificate.validity)
            .reduce(Validity::intersect);
        let validity = validity.ok_or(CustomCertificateError::NoCertificate)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| CustomCertificateError::NoKey)?;
        let chain = chain
            .into_iter()
            .map(|certificate| certificate.der)
            .collect();
        match CertifiedKey::from_der(chain, key, &crypto_provider()) {
            Ok(key) => Ok(Self {
                key: Arc::new(key),
                validity,
            }),
            Err(Error::InconsistentKeys(_)) => Err(CustomCertificateError::Mismatch),
            Err(error) => Err(CustomCertificateError::Unsupported(error)),
        }
    }

    pub(super) fn key(&self) -> Arc<CertifiedKey> {
        self.key.clone()
    }
}
