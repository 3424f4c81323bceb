//! Verifies a node as rustls does, and tells it that this client trusts the cluster's CA.
//!
//! A node with `tls_cert` then presents a certificate of that CA (RFC 8446, section 4.2.4).

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};

use crate::error::Error;

/// The common name of every cluster's CA, with which its subject ends.
const CLUSTER_CA_NAME: &[u8] = b"bitacora cluster";

#[derive(Debug)]
pub(crate) struct CaVerifier {
    inner: Arc<WebPkiServerVerifier>,
    /// The CA that the handshake names as trusted. It names only the cluster's CA, because a bundle
    /// of public ones would make each handshake large.
    hint: Option<[DistinguishedName; 1]>,
}

impl CaVerifier {
    pub(crate) fn new(roots: RootCertStore, provider: Arc<CryptoProvider>) -> Result<Self, Error> {
        let hint = roots
            .subjects()
            .into_iter()
            .find(|subject| subject.as_ref().ends_with(CLUSTER_CA_NAME));
        let inner = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build();
        let inner = inner.map_err(|error| Error::NotSent(format!("cannot use the CA: {error}")))?;
        Ok(Self {
            inner,
            hint: hint.map(|name| [name]),
        })
    }
}

impl ServerCertVerifier for CaVerifier {
    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        self.hint.as_ref().map(<[_; 1]>::as_slice)
    }

    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.inner
            .verify_server_cert(certificate, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
