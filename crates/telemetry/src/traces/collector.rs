//! How to reach the trace collector: the variables `OTEL_EXPORTER_OTLP_*`, and the HTTP client.
//!
//! Their meaning: <https://opentelemetry.io/docs/specs/otel/protocol/exporter/>. The library reads
//! no certificates, and it passes over an invalid value or repeats it with its password.

use std::collections::HashMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use bitacora_os::disk::read_pem_file;
use opentelemetry_otlp::{Compression, OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT};
use reqwest::blocking::Client;
use reqwest::header::{HeaderName, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Identity, Url};

use super::variables::{Variable, Variables};

/// The names of an option: the one for traces overrides the one for all signals.
macro_rules! option_names {
    ($option:literal) => {
        &[
            concat!("OTEL_EXPORTER_OTLP_TRACES_", $option),
            concat!("OTEL_EXPORTER_OTLP_", $option),
        ]
    };
}

pub(super) const ENDPOINT_NAMES: &[&str] = option_names!("ENDPOINT");
const DEFAULT_ENDPOINT: &str = "http://localhost:4318";
const PROTOCOL: &str = "http/protobuf";
/// The specification suggests this in place of a timeout of 0, which means none.
const TIMEOUT_MAX_MS: u64 = i32::MAX as u64;

/// The settings of the connection to the collector. Without `Debug`, because headers may be secret.
pub(super) struct Collector {
    pub url: Url,
    /// `None` for an `http://` address.
    tls: Option<Tls>,
    pub headers: HashMap<String, String>,
    pub compression: Option<Compression>,
    /// The deadline of one export.
    pub timeout: Duration,
}

/// The variables that name PEM files.
struct Tls {
    /// Replaces the CA certificates of the system.
    authorities: Option<Variable>,
    identity: Option<IdentityFiles>,
}

/// What the node presents to a collector that asks for a certificate.
struct IdentityFiles {
    certificate: Variable,
    key: Variable,
}

/// Why no span can be sent to the collector.
#[derive(Debug, thiserror::Error)]
pub enum CollectorError {
    #[error(
        "{name} is {value}, but bitacora only supports {PROTOCOL}. Set it to that, and the endpoint \
         to the collector's HTTP port (4318 by default)"
    )]
    Protocol { name: String, value: String },
    #[error("{name} must be a URL that begins with http:// or https://")]
    Endpoint { name: String },
    #[error("{name} is set without {missing}; set both or neither")]
    HalfIdentity { name: String, missing: &'static str },
    /// Without the path, because people put the key itself into such a variable.
    #[error("cannot read the file that {name} names: {source}")]
    Unreadable {
        name: String,
        source: std::io::Error,
    },
    #[error("expected certificates as PEM in the file that {name} names")]
    NoCertificate { name: String },
    #[error(
        "expected a certificate in the file that {certificate} names, and its key in that of {key}, \
         both as PEM and without a passphrase"
    )]
    NoIdentity { certificate: String, key: String },
    #[error(
        "cannot set up TLS to the collector: {}. Check the files that the variables for its \
         CERTIFICATE, CLIENT_CERTIFICATE and CLIENT_KEY name",
        root_cause(.0)
    )]
    Client(#[from] reqwest::Error),
}

impl Collector {
    /// # Errors
    /// The variables ask for a connection that is not possible.
    pub(super) fn read(variables: &mut Variables) -> Result<Self, CollectorError> {
        if let Some(Variable { name, value }) = variables.text(option_names!("PROTOCOL"))
            && !value.eq_ignore_ascii_case(PROTOCOL)
        {
            return Err(CollectorError::Protocol { name, value });
        }
        let url = read_url(variables)?;
        let tls = match url.scheme() {
            "https" => Some(Tls::read(variables)?),
            _ => None,
        };
        let headers = variables.pairs(option_names!("HEADERS"), |name, value| {
            HeaderName::try_from(name).is_ok() && HeaderValue::try_from(value).is_ok()
        });
        let compression = variables.choice(option_names!("COMPRESSION"), &["gzip", "none"]);
        let timeout = read_timeout(variables, option_names!("TIMEOUT"));
        let timeout = timeout.unwrap_or(OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT);
        // The library's processor has no deadline of its own.
        let processor_timeout = read_timeout(variables, &["OTEL_BSP_EXPORT_TIMEOUT"]);
        Ok(Self {
            url,
            tls,
            headers: headers.into_iter().collect(),
            compression: (compression == Some("gzip")).then_some(Compression::Gzip),
            timeout: timeout.min(processor_timeout.unwrap_or(timeout)),
        })
    }

    /// Reads the files of the certificates, and creates the client. Blocks, so it must not be called
    /// on a thread that runs tasks.
    ///
    /// # Errors
    /// A file cannot be used, or `https://` finds no CA certificates.
    pub(super) fn client(&self) -> Result<Client, CollectorError> {
        bitacora_security::install_crypto_provider();
        // A redirect would take the headers to another host, and its login page would count as a
        // success.
        let mut builder = Client::builder()
            .redirect(Policy::none())
            .timeout(self.timeout);
        let Some(tls) = &self.tls else {
            // The machine may have no CA certificates, like a container with only this binary.
            return Ok(builder.tls_certs_only([]).build()?);
        };
        if let Some(file) = &tls.authorities {
            builder = builder.tls_certs_only(read_certificates(file)?);
        }
        if let Some(files) = &tls.identity {
            builder = builder.identity(read_identity(files)?);
        }
        Ok(builder.build()?)
    }
}

impl Tls {
    fn read(variables: &mut Variables) -> Result<Self, CollectorError> {
        let certificate = variables.text(option_names!("CLIENT_CERTIFICATE"));
        let key = variables.text(option_names!("CLIENT_KEY"));
        let identity = match (certificate, key) {
            (None, None) => None,
            (Some(certificate), Some(key)) => Some(IdentityFiles { certificate, key }),
            (Some(Variable { name, .. }), None) => {
                let missing = "OTEL_EXPORTER_OTLP_CLIENT_KEY";
                return Err(CollectorError::HalfIdentity { name, missing });
            }
            (None, Some(Variable { name, .. })) => {
                let missing = "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE";
                return Err(CollectorError::HalfIdentity { name, missing });
            }
        };
        Ok(Self {
            authorities: variables.text(option_names!("CERTIFICATE")),
            identity,
        })
    }
}

fn read_url(variables: &mut Variables) -> Result<Url, CollectorError> {
    let Variable { name, mut value } = variables.text(ENDPOINT_NAMES).unwrap_or(Variable {
        name: opentelemetry_otlp::OTEL_EXPORTER_OTLP_ENDPOINT.to_owned(),
        value: DEFAULT_ENDPOINT.to_owned(),
    });
    if name == opentelemetry_otlp::OTEL_EXPORTER_OTLP_ENDPOINT {
        value = format!("{}/v1/traces", value.trim_end_matches('/'));
    }
    let mut url = match Url::parse(&value) {
        Ok(url) if matches!(url.scheme(), "http" | "https") => url,
        _ => return Err(CollectorError::Endpoint { name }),
    };
    if !url.username().is_empty() || url.password().is_some() {
        variables.warn(format!(
            "the user and password in {name} have no effect: put an Authorization header into \
             OTEL_EXPORTER_OTLP_HEADERS"
        ));
        // These fail only for a URL without a host.
        let _ = url.set_username("");
        let _ = url.set_password(None);
    }
    Ok(url)
}

/// The innermost error, which says what went wrong and has no URL.
pub(super) fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

fn read_timeout(variables: &mut Variables, names: &[&str]) -> Option<Duration> {
    let timeout_ms = match variables.number(names, 0..=TIMEOUT_MAX_MS)? {
        0 => TIMEOUT_MAX_MS,
        timeout_ms => timeout_ms,
    };
    Some(Duration::from_millis(timeout_ms))
}

fn read_pem(file: &Variable) -> Result<Vec<u8>, CollectorError> {
    let pem = read_pem_file(Path::new(&file.value));
    pem.map(String::into_bytes)
        .map_err(|source| CollectorError::Unreadable {
            name: file.name.clone(),
            source,
        })
}

fn read_certificates(file: &Variable) -> Result<Vec<Certificate>, CollectorError> {
    match Certificate::from_pem_bundle(&read_pem(file)?) {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(CollectorError::NoCertificate {
            name: file.name.clone(),
        }),
    }
}

fn read_identity(files: &IdentityFiles) -> Result<Identity, CollectorError> {
    let pem = [read_pem(&files.certificate)?, read_pem(&files.key)?].join(&b'\n');
    Identity::from_pem(&pem).map_err(|_| CollectorError::NoIdentity {
        certificate: files.certificate.name.clone(),
        key: files.key.name.clone(),
    })
}
