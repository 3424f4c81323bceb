//! Client credentials for nodes with a cluster secret: a token, and a CA for TLS.

use std::error::Error as StdError;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{CertificateError, ClientConfig, InvalidMessage, RootCertStore};
use rustls_platform_verifier::BuilderVerifierExt;

use crate::ca_verifier::CaVerifier;
use crate::error::{Error, TlsFailure};

const FILE_MAX_BYTES: u64 = 4 << 20;

/// The token that a client sends, and the CA with which it verifies the nodes.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// The token, which `bitacora token create` prints.
    pub token: Option<String>,
    /// The text of the certificate that `bitacora secret ca` prints. Without it, a node needs a
    /// certificate that this machine trusts.
    pub ca: Option<String>,
}

/// Redacts the token.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// Reads the token from `BITACORA_TOKEN` or the file in `BITACORA_TOKEN_FILE`, and the CA from
    /// the file in `BITACORA_CA_FILE`.
    ///
    /// # Errors
    /// Returns [`Error::NotSent`] if one of these files cannot be read.
    pub fn from_env() -> Result<Self, Error> {
        let token = match env_var("BITACORA_TOKEN") {
            None => read_file_from_env("BITACORA_TOKEN_FILE")?,
            token => token,
        };
        Ok(Self {
            token,
            ca: read_file_from_env("BITACORA_CA_FILE")?,
        })
    }

    /// Whether there is neither a token nor a CA.
    pub fn is_empty(&self) -> bool {
        self.token.is_none() && self.ca.is_none()
    }

    /// Builds the TLS configuration, also for callers that open their own connections. Set
    /// `uses_tls` if a URL starts with `https://`; otherwise the slow loading of the system
    /// certificates is skipped.
    ///
    /// # Errors
    /// Returns [`Error::NotSent`] if the CA is not a certificate, or if the system certificates are
    /// needed and cannot be loaded.
    pub fn tls_config(&self, uses_tls: bool) -> Result<ClientConfig, Error> {
        let tls_error = |error: rustls::Error| {
            Error::NotSent(format!("TLS requires a CA (set BITACORA_CA_FILE): {error}"))
        };
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider.clone());
        let builder = builder
            .with_safe_default_protocol_versions()
            .map_err(tls_error)?;
        let builder = match &self.ca {
            Some(ca) => {
                let verifier = CaVerifier::new(root_store(ca)?, provider)?;
                builder
                    .dangerous()
                    .with_custom_certificate_verifier(Arc::new(verifier))
            }
            None if uses_tls => builder.with_platform_verifier().map_err(tls_error)?,
            None => builder.with_root_certificates(RootCertStore::empty()),
        };
        Ok(builder.with_no_client_auth())
    }
}

/// The value of an environment variable. An empty one counts as not set.
pub(crate) fn env_var(name: &str) -> Option<String> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the variables are those of `bitacora` itself"
    )]
    let value = std::env::var(name).ok();
    value.filter(|value| !value.is_empty())
}

/// Reads the file whose path is in an environment variable.
fn read_file_from_env(name: &str) -> Result<Option<String>, Error> {
    let Some(path) = env_var(name) else {
        return Ok(None);
    };
    let failed = |error| Error::NotSent(format!("cannot read {path:?} (from {name}): {error}"));
    read_text(&path).map(Some).map_err(failed)
}

fn read_text(path: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take(FILE_MAX_BYTES + 1);
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        return Err(io::Error::other("it is too large: the limit is 4 MiB"));
    }
    match encoding_rs::UTF_8.decode(&bytes) {
        (text, _, false) => Ok(text.into_owned()),
        (_, encoding, true) => Err(io::Error::other(format!(
            "it is not valid {}; save it as UTF-8",
            encoding.name()
        ))),
    }
}

fn root_store(ca: &str) -> Result<RootCertStore, Error> {
    let invalid_ca = || {
        let reason = "the CA is not a certificate: expected what `bitacora secret ca` prints, with \
                      the line -----BEGIN CERTIFICATE-----";
        Error::NotSent(reason.to_owned())
    };
    let mut root_store = RootCertStore::empty();
    // A caller may have read the file itself, or have joined several.
    let ca = ca.replace('\u{feff}', "");
    let lines = ca.split(['\n', '\r']);
    let mut uncommented = lines.filter(|line| !line.trim_start().starts_with('#'));
    // The parser would skip such a certificate.
    if uncommented.any(|line| line.rfind("-----BEGIN ").is_some_and(|at| at > 0)) {
        let reason = "the CA has a space or other text before -----BEGIN; remove it";
        return Err(Error::NotSent(reason.to_owned()));
    }
    for certificate in CertificateDer::pem_slice_iter(ca.as_bytes()) {
        root_store
            .add(certificate.map_err(|_| invalid_ca())?)
            .map_err(|_| invalid_ca())?;
    }
    if root_store.is_empty() {
        Err(invalid_ca())
    } else {
        Ok(root_store)
    }
}

/// Returns the kind of failure if a connection failed because of TLS.
pub(crate) fn classify_tls_error(error: &(dyn StdError + 'static)) -> Option<TlsFailure> {
    match find_tls_error(error)? {
        rustls::Error::InvalidCertificate(_) => Some(TlsFailure::UntrustedCertificate),
        _ => Some(TlsFailure::Other),
    }
}

/// Returns a message with a hint if a connection failed because of TLS.
pub(crate) fn describe_tls_error(error: &(dyn StdError + 'static)) -> Option<String> {
    let reason = match find_tls_error(error)? {
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side speaks plain HTTP. If it is a node without a cluster secret, use \
             http://, and neither a token nor a CA. `bitacora logout` forgets those of a login"
                .to_owned()
        }
        // `BadSignature` means the CA of another cluster.
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "the certificate of the node is not from the CA that this client trusts. \
              BITACORA_CA_FILE, or `bitacora login --ca`, must point to the certificate that \
              `bitacora secret ca` prints for this cluster"
            .to_owned(),
        other => other.to_string(),
    };
    Some(format!("TLS error: {reason}"))
}

/// Searches the source chain for a TLS error.
fn find_tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        // `source` of an I/O error leaves out the error that it contains.
        let io_error = error.downcast_ref::<io::Error>();
        next = match io_error.and_then(io::Error::get_ref) {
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
    fn invalid_ca_error_has_hint_and_debug_hides_token() {
        for wrong in [
            "",
            "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
        ] {
            let credentials = Credentials {
                token: Some("bita_secret".into()),
                ca: Some(wrong.into()),
            };
            let error = credentials.tls_config(true).err().unwrap().to_string();
            assert!(error.contains("bitacora secret ca"), "{error}");
            assert_eq!(format!("{credentials:?}"), "Credentials { .. }");
        }
    }

    #[test]
    fn a_certificate_that_does_not_begin_its_line_is_refused() {
        for before in ["  ", "-----END CERTIFICATE-----"] {
            let ca = format!("{before}-----BEGIN CERTIFICATE-----\n");
            let error = root_store(&ca).err().unwrap().to_string();
            assert!(error.contains("before -----BEGIN"), "{error}");
        }
    }

    #[test]
    fn tls_error_is_found_in_source_chain_and_has_hint() {
        let describe = |error: rustls::Error| describe_tls_error(&io::Error::other(error)).unwrap();
        let plain = InvalidMessage::InvalidContentType;
        assert!(describe(rustls::Error::InvalidMessage(plain)).contains("use http://"));
        let foreign = CertificateError::UnknownIssuer;
        assert!(describe(rustls::Error::InvalidCertificate(foreign)).contains("BITACORA_CA_FILE"));
        assert_eq!(describe_tls_error(&io::Error::other("reset")), None);
    }
}
