//! Verifies client certificates against the authorities in `client_ca`.
//!
//! rustls does that, except for two rules that etcd has from Go: an authority counts only while it
//! is valid and has `CA:TRUE`, and a certificate that is itself in the file is accepted.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};

use super::crypto_provider;
use super::x509::{self, Certificate, Validity};

/// Verifies the certificates of clients. A client may also present none.
#[derive(Debug)]
pub(super) struct ClientCa {
    authorities: Vec<Certificate>,
    /// Trusts all authorities, also those that have expired.
    trusting_all: Arc<dyn ClientCertVerifier>,
}

#[derive(Debug, thiserror::Error)]
#[error("its authority in client_ca has expired, is not valid yet, or may not issue certificates")]
pub(super) struct AuthorityNotValid;

impl ClientCa {
    /// `None` if the text has no certificate, or one that cannot be parsed.
    pub(super) fn parse(pem: &[u8]) -> Option<Self> {
        let authorities = x509::parse_pem(pem)?;
        let trusting_all = verifier(authorities.iter().map(|authority| &authority.der))?;
        Some(Self {
            authorities,
            trusting_all,
        })
    }

    /// The validity of each authority.
    pub(super) fn validities(&self) -> impl Iterator<Item = Validity> {
        self.authorities.iter().map(|authority| authority.validity)
    }

    /// When the first authority expires or has expired, since 1970.
    pub(super) fn expires_at(&self) -> Option<Duration> {
        self.validities().map(|validity| validity.not_after).min()
    }
}

/// A verifier that trusts these authorities. `None` if there is none, or rustls refuses one.
fn verifier<'a>(
    authorities: impl Iterator<Item = &'a CertificateDer<'static>>,
) -> Option<Arc<dyn ClientCertVerifier>> {
    let mut roots = RootCertStore::empty();
    for der in authorities {
        roots.add(der.clone()).ok()?;
    }
    WebPkiClientVerifier::builder_with_provider(roots.into(), crypto_provider())
        .build()
        .ok()
}

impl ClientCertVerifier for ClientCa {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let time = Duration::from_secs(now.as_secs());
        let valid = || {
            self.authorities
                .iter()
                .filter(|authority| authority.validity.contains(time))
                .map(|authority| &authority.der)
        };
        if valid().any(|der| der == leaf) && x509::allows_client_auth(leaf) {
            return Ok(ClientCertVerified::assertion());
        }

        let verified = self
            .trusting_all
            .verify_client_cert(leaf, intermediates, now)?;
        let issuers = || valid().filter(|der| x509::is_authority(der));
        if issuers().count() == self.authorities.len() {
            return Ok(verified);
        }
        // Some authorities do not count now. If the certificate is refused without them, that is
        // the reason.
        verifier(issuers())
            .and_then(|verifier| verifier.verify_client_cert(leaf, intermediates, now).ok())
            .ok_or_else(|| CertificateError::Other(OtherError(Arc::new(AuthorityNotValid))).into())
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trusting_all.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trusting_all
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trusting_all
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trusting_all.supported_verify_schemes()
    }
}
