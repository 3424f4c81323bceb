//! One HTTP request as data, without the node that it goes to.

use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use reqwest::Method;

use crate::error::RequestKind;

/// Encodes everything but the unreserved characters of RFC 3986.
const EVERYTHING_RESERVED: AsciiSet = NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// The same, but keeps the slashes of a path.
const ALL_BUT_SLASH: AsciiSet = EVERYTHING_RESERVED.remove(b'/');

/// A request to the HTTP API, which `docs/reference/api.md` describes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The method.
    pub method: Method,
    /// The path: percent-encoded, with its leading slash. [`key_path`] builds one for a key.
    pub path: String,
    /// Query parameters in order, not encoded.
    pub query: Vec<(&'static str, Vec<u8>)>,
    /// Additional headers.
    pub headers: Vec<(&'static str, String)>,
    /// The body, if there is one. It may be empty.
    pub body: Option<Bytes>,
    /// The time that the node may take, if the request limits it.
    pub timeout: Option<Duration>,
    /// What kind of request this is. It decides how the request is sent, and the text of errors. A
    /// write gets an `Idempotency-Key` when it is sent.
    pub kind: RequestKind,
}

impl Request {
    /// A request without parameters, headers or body.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        let kind = if method == Method::GET {
            RequestKind::Read
        } else {
            RequestKind::Write
        };
        Self {
            method,
            path: path.into(),
            query: Vec::new(),
            headers: Vec::new(),
            body: None,
            timeout: None,
            kind,
        }
    }

    /// Sets the kind. By default, a `GET` is a read, and any other request a write of keys.
    #[must_use]
    pub fn with_kind(self, kind: RequestKind) -> Self {
        Self { kind, ..self }
    }

    /// Adds a query parameter if it has a value.
    #[must_use]
    pub fn query<T: ToString>(mut self, name: &'static str, value: Option<T>) -> Self {
        if let Some(value) = value {
            self.query.push((name, value.to_string().into_bytes()));
        }
        self
    }

    /// Adds a query parameter that need not be UTF-8, such as a key.
    #[must_use]
    pub fn query_bytes(mut self, name: &'static str, value: impl Into<Vec<u8>>) -> Self {
        self.query.push((name, value.into()));
        self
    }

    /// Limits the time that the node may take.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self {
            timeout: Some(timeout),
            ..self
        }
    }

    /// Adds a header if it has a value.
    #[must_use]
    pub fn header<T: ToString>(mut self, name: &'static str, value: Option<T>) -> Self {
        if let Some(value) = value {
            self.headers.push((name, value.to_string()));
        }
        self
    }

    /// Sets the body.
    #[must_use]
    pub fn body(self, body: impl Into<Bytes>) -> Self {
        Self {
            body: Some(body.into()),
            ..self
        }
    }

    /// A copy for a client that waits only for `left`. The node gets a timeout that is 5 % shorter,
    /// so that its report about the outcome still arrives.
    #[must_use]
    pub(crate) fn with_remaining_time(&self, left: Duration) -> Self {
        let left = (left * 19 / 20).max(Duration::from_millis(1));
        Self {
            timeout: self.timeout.map(|timeout| timeout.min(left)),
            ..self.clone()
        }
    }

    /// Path and query, encoded.
    pub fn target(&self) -> String {
        let timeout = self
            .timeout
            .map(|timeout| ("timeout", format_millis(timeout).into_bytes()));
        let mut target = self.path.clone();
        for (position, (name, value)) in self.query.iter().chain(&timeout).enumerate() {
            target.push(if position == 0 { '?' } else { '&' });
            target.push_str(name);
            target.push('=');
            target.extend(percent_encode(value, &EVERYTHING_RESERVED));
        }
        target
    }
}

/// A duration as the API expects it.
pub(crate) fn format_millis(duration: Duration) -> String {
    format!("{}ms", duration.as_millis())
}

/// The path of a key. `None` for the keys `.` and `..`, which HTTP clients treat as directories;
/// `POST /write` can set them.
pub fn key_path(key: impl AsRef<[u8]>) -> Option<String> {
    let key = key.as_ref();
    let text = String::from_utf8_lossy(key);
    if matches!(&*text, "." | "..") {
        return None;
    }
    // Slashes stay readable, unless a client or a router could normalize the path.
    let could_be_normalized = text
        .split('/')
        .any(|segment| matches!(segment, "" | "." | ".."));
    let set = if could_be_normalized {
        &EVERYTHING_RESERVED
    } else {
        &ALL_BUT_SLASH
    };
    Some(format!("/v1/kv/{}", percent_encode(key, set)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_encoded_but_its_slashes_stay_readable() {
        assert_eq!(key_path("app/colour").as_deref(), Some("/v1/kv/app/colour"));
        assert_eq!(
            key_path("a b?c#d%e+ñ").as_deref(),
            Some("/v1/kv/a%20b%3Fc%23d%25e%2B%C3%B1")
        );
    }

    #[test]
    fn slashes_are_encoded_if_path_could_be_normalized() {
        assert_eq!(key_path("../x").as_deref(), Some("/v1/kv/..%2Fx"));
        assert_eq!(key_path("/a//b").as_deref(), Some("/v1/kv/%2Fa%2F%2Fb"));
        assert_eq!(key_path(".."), None);
    }

    #[test]
    fn server_timeout_is_shorter_than_client_timeout() {
        let get = Request::new(Method::GET, "/v1/kv/k").timeout(Duration::from_secs(5));
        let target = |remaining_ms| {
            get.with_remaining_time(Duration::from_millis(remaining_ms))
                .target()
        };
        assert_eq!(target(5_000), "/v1/kv/k?timeout=4750ms");
        assert_eq!(target(60_000), "/v1/kv/k?timeout=5000ms");
        assert_eq!(target(0), "/v1/kv/k?timeout=1ms");
    }

    #[test]
    fn query_values_are_encoded() {
        let list = Request::new(Method::GET, "/v1/kv").query("prefix", Some("a/b&c=d"));
        assert_eq!(list.target(), "/v1/kv?prefix=a%2Fb%26c%3Dd");
    }
}
