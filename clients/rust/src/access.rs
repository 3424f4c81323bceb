//! Client credentials for nodes with a cluster secret: a token, and a CA for TLS.

use std::error::Error as StdError;
use std::fmt;
use std::fs;
use std::io;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{CertificateError, ClientConfig, InvalidMessage, RootCertStore};
use rustls_platform_verifier::BuilderVerifierExt;

use crate::error::Error;

/// The token that a client sends, and the CA with which it verifies the nodes.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// The token, which `bitacora token create` prints.
    pub token: Option<String>,
    /// The text of the certificate that `bitacora secret ca` prints. Without it, a node needs a
    /// certificate that this machine trusts.
    pub ca: Option<String>,
}

/// Redacts the token.
impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

impl Access {
    /// Reads the token from `BITACORA_TOKEN` or the file in `BITACORA_TOKEN_FILE`, and the CA from
    /// the file in `BITACORA_CA_FILE`.
    pub fn from_environment() -> Result<Self, Error> {
        let token = match variable("BITACORA_TOKEN") {
            None => file("BITACORA_TOKEN_FILE")?,
            token => token,
        };
        Ok(Self { token, ca: file("BITACORA_CA_FILE")? })
    }

    /// Whether there is neither a token nor a CA.
    pub fn is_empty(&self) -> bool {
        self.token.is_none() && self.ca.is_none()
    }

    /// Builds the TLS configuration, also for callers that open their own connections. Set
    /// `is_needed` if a URL starts with `https://`; otherwise the slow loading of the system
    /// certificates is skipped.
    pub fn tls(&self, is_needed: bool) -> Result<ClientConfig, Error> {
        let wrong = |error: rustls::Error| {
            Error::NotSent(format!("TLS requires a CA (set BITACORA_CA_FILE): {error}"))
        };
        #[expect(deprecated, reason = "only because ring has no post-quantum algorithms")]
        let provider = rustls::crypto::ring::default_provider();
        let builder = ClientConfig::builder_with_provider(Arc::new(provider));
        let builder = builder.with_safe_default_protocol_versions().map_err(wrong)?;
        let builder = match &self.ca {
            Some(ca) => builder.with_root_certificates(roots(ca)?),
            None if is_needed => builder.with_platform_verifier().map_err(wrong)?,
            None => builder.with_root_certificates(RootCertStore::empty()),
        };
        Ok(builder.with_no_client_auth())
    }
}

/// The value of an environment variable. An empty one counts as not set.
pub(crate) fn variable(name: &str) -> Option<String> {
    #[expect(clippy::disallowed_methods, reason = "the variables are those of `bitacora` itself")]
    let value = std::env::var(name).ok();
    value.filter(|value| !value.is_empty())
}

/// Reads the file whose path is in an environment variable.
fn file(name: &str) -> Result<Option<String>, Error> {
    let Some(path) = variable(name) else { return Ok(None) };
    let failed = |error| Error::NotSent(format!("cannot read {path} (from {name}): {error}"));
    fs::read_to_string(&path).map(Some).map_err(failed)
}

fn roots(ca: &str) -> Result<RootCertStore, Error> {
    let wrong = || {
        let why = "the CA is not a certificate: expected what `bitacora secret ca` prints, with the \
                   line -----BEGIN CERTIFICATE-----";
        Error::NotSent(why.to_owned())
    };
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca.as_bytes()) {
        roots.add(certificate.map_err(|_| wrong())?).map_err(|_| wrong())?;
    }
    if roots.is_empty() { Err(wrong()) } else { Ok(roots) }
}

/// The prefix of every TLS error message.
pub(crate) const TLS_FAILED: &str = "TLS error: ";

/// Returns a message with a hint if a connection failed because of TLS.
pub(crate) fn tls_failure(error: &(dyn StdError + 'static)) -> Option<String> {
    let why = match find(error)? {
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side speaks plain HTTP. If it is a node without a cluster secret, use \
             http://, and neither a token nor a CA"
                .to_owned()
        }
        // `BadSignature` means the CA of another cluster.
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "the certificate of the node is not from the CA that this client trusts. \
              BITACORA_CA_FILE, or `bitacora login --ca`, must point to the certificate that `bitacora \
              secret ca` prints for this cluster"
            .to_owned(),
        other => other.to_string(),
    };
    Some(format!("{TLS_FAILED}{why}"))
}

/// Searches the source chain for a TLS error.
fn find<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        // `source` of an I/O error leaves out the error that it contains.
        next = match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_no_certificate_is_refused_with_what_to_do_and_no_token_is_shown() {
        for wrong in ["", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
            let access = Access { token: Some("bita_secret".into()), ca: Some(wrong.into()) };
            let error = access.tls(true).err().unwrap().to_string();
            assert!(error.contains("bitacora secret ca"), "{error}");
            assert!(!format!("{access:?}").contains("secret"));
        }
    }

    #[test]
    fn a_failure_of_tls_is_found_among_the_causes_and_says_what_to_do() {
        let told = |error: rustls::Error| tls_failure(&io::Error::other(error)).unwrap();
        let plain = InvalidMessage::InvalidContentType;
        assert!(told(rustls::Error::InvalidMessage(plain)).contains("use http://"));
        let foreign = CertificateError::UnknownIssuer;
        assert!(told(rustls::Error::InvalidCertificate(foreign)).contains("BITACORA_CA_FILE"));
        assert_eq!(tls_failure(&io::Error::other("reset")), None);
    }
}
