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
    let mut urls: Vec<_> = urls.into_iter().map(|url| url.to_string()).collect();
    // A stray comma leaves a blank element. A list of only those is refused below.
    let is_blank = |url: &String| url.trim().is_empty();
    if !urls.iter().all(is_blank) {
        urls.retain(|url| !is_blank(url));
    }
    urls.iter()
        .map(|url| normalize_url(url, credentials))
        .collect()
}

/// Normalizes a node URL, whose scheme is optional. For remote hosts, `http://` becomes `https://`
/// to protect the token in transit.
pub(crate) fn normalize_url(url: &str, credentials: &Credentials) -> Result<String, Error> {
    let invalid = |advice: &str| {
        Error::NotSent(format!(
            "{url:?} is not the URL of a node, like http://127.0.0.1:5000{advice}"
        ))
    };
    if url.contains(['"', '\'']) {
        return Err(invalid("; remove its quotes"));
    }
    let (scheme, authority) = split_url(url);
    let parsed = Url::parse(&format!("http://{authority}")).map_err(|_| invalid(""))?;
    // A proxy may add a path, but this one would become a part of each key.
    if format!("{}/", parsed.path()).starts_with("/v1/") {
        return Err(invalid("; remove its path"));
    }
    let is_local = is_loopback(parsed.host_str().unwrap_or_default());
    let uses_tls = match scheme.to_ascii_lowercase().as_str() {
        "https" => true,
        "http" => !is_local && !credentials.is_empty(),
        "" => credentials.ca.is_some() || (!is_local && credentials.token.is_some()),
        _ => return Err(invalid("")),
    };
    let prefix = if uses_tls { HTTPS } else { "http://" };
    Ok(format!("{prefix}{authority}"))
}

/// The scheme, which may be empty, and the rest without the query and the fragment that a browser
/// shows.
pub(crate) fn split_url(url: &str) -> (&str, &str) {
    let url = url.trim().split(['?', '#']).next().unwrap_or_default();
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    (scheme, rest.trim_end_matches('/'))
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_understood_as_people_copy_it() {
        let normalize = |urls: &str| normalize_urls(urls.split(','), &Credentials::default());
        for urls in [
            "HTTP://a:1/#keys/v1/",
            "a:1/?from=http://b",
            " a:1\r",
            "a:1, ,",
        ] {
            assert_eq!(normalize(urls).unwrap(), ["http://a:1"]);
        }
        for (urls, cause) in [
            ("'a:1'", "quotes"),
            ("a:1/v1/kv", "path"),
            (",", "not the URL"),
        ] {
            assert!(normalize(urls).unwrap_err().to_string().contains(cause));
        }
    }
}
