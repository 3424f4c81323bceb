//! Client certificates from the authorities in `client_ca`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};
use yasna::BERReader;

use super::crypto_provider;
use super::custom_certificate::expiry;
use super::keyring::{Keyring, RELOAD_INTERVAL};

/// `id-at-commonName` (RFC 5280, appendix A.1).
const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];

/// Verifies the certificates of clients. A client may also present none.
#[derive(Debug, Clone)]
pub(super) struct ClientCa(pub(super) Arc<dyn ClientCertVerifier>);

impl ClientCa {
    /// `None` if the text has no certificate, or an invalid one.
    pub(super) fn parse(pem: &[u8]) -> Option<Self> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(pem) {
            roots.add(certificate.ok()?).ok()?;
        }
        let builder = WebPkiClientVerifier::builder_with_provider(roots.into(), crypto_provider());
        builder.allow_unauthenticated().build().ok().map(Self)
    }
}

/// The certificate that a client has presented in its handshake.
pub struct ClientCertificate {
    leaf: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
    /// The version of the keys that have verified it.
    keys_version: u64,
}

impl ClientCertificate {
    pub(super) fn new(chain: &[CertificateDer<'static>], keys_version: u64) -> Option<Self> {
        let (leaf, intermediates) = chain.split_first()?;
        Some(Self { leaf: leaf.clone(), intermediates: intermediates.to_vec(), keys_version })
    }

    /// The common name of its subject; the last one if it has several, as in etcd. May be empty.
    pub fn common_name(&self) -> Vec<u8> {
        let Ok(leaf) = webpki::EndEntityCert::try_from(&self.leaf) else { return Vec::new() };
        let attribute = |reader: BERReader<'_, '_>| {
            reader.read_sequence(|it| Ok((it.next().read_oid()?, it.next().read_tagged_der()?)))
        };
        let subject = DistinguishedName::in_sequence(leaf.subject());
        let attributes = yasna::parse_ber(subject.as_ref(), |reader| {
            reader.collect_sequence_of(|set| set.collect_set_of(attribute))
        });
        let mut attributes = attributes.unwrap_or_default().into_iter().flatten();
        let found = attributes.rfind(|(id, _)| *id.components() == COMMON_NAME);
        found.map(|(_, name)| name.value().to_vec()).unwrap_or_default()
    }

    /// Waits until it has expired, or `client_ca` no longer has its authority. Returns the reason.
    pub async fn wait_until_invalid(&self, keyring: &Keyring) -> io::Error {
        let expires_at = expiry(std::slice::from_ref(&self.leaf)).unwrap_or(Duration::MAX);
        let mut verified_version = self.keys_version;
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let (tls, now) = (keyring.current_tls(), keyring.now());
            if tls.keys_version() == verified_version && now < expires_at {
                continue;
            }
            verified_version = tls.keys_version();
            let Some(ClientCa(verifier)) = tls.client_ca() else {
                return io::Error::other(Error::from(CertificateError::UnknownIssuer));
            };
            let now = UnixTime::since_unix_epoch(now);
            if let Err(error) = verifier.verify_client_cert(&self.leaf, &self.intermediates, now) {
                return io::Error::other(error);
            }
        }
    }
}

/// Why a client's certificate was refused, for the operator. `None` for other errors.
pub fn refusal_reason(error: &io::Error) -> Option<String> {
    let Error::InvalidCertificate(reason) = error.get_ref()?.downcast_ref()? else { return None };
    Some(match reason {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the client certificate is not from an authority in client_ca".to_owned()
        }
        reason => format!("the client certificate is not valid: {reason}"),
    })
}
