//! Validates node URLs, and chooses between `http://` and `https://`.

use std::net::IpAddr;

use reqwest::Url;

use crate::credentials::Credentials;
use crate::error::Error;

/// The URL prefix of a node with TLS.
pub(crate) const HTTPS: &str = "https://";

pub(crate) fn normalize_urls(
    urls: impl IntoIterator<Item = impl ToString>,
    credentials: &Credentials,
) -> Result<Vec<String>, Error> {
    urls.into_iter()
        .map(|url| normalize_url(&url.to_string(), credentials))
        .collect()
}

/// Normalizes a node URL, whose scheme is optional. For remote hosts, `http://` becomes `https://`
/// to protect the token in transit.
pub(crate) fn normalize_url(url: &str, credentials: &Credentials) -> Result<String, Error> {
    let url = url.trim().trim_end_matches('/');
    let invalid = || {
        let reason = format!("{url:?} is not the URL of a node, like http://127.0.0.1:5000");
        Error::NotSent(reason)
    };
    let (scheme, authority) = url.split_once("://").unwrap_or(("", url));
    let parsed = Url::parse(&format!("http://{authority}")).map_err(|_| invalid())?;
    let is_local = is_loopback(parsed.host_str().unwrap_or_default());
    let uses_tls = match scheme.to_ascii_lowercase().as_str() {
        "https" => true,
        "http" => !is_local && !credentials.is_empty(),
        "" => credentials.ca.is_some() || (!is_local && credentials.token.is_some()),
        _ => return Err(invalid()),
    };
    let prefix = if uses_tls { HTTPS } else { "http://" };
    Ok(format!("{prefix}{authority}"))
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}
