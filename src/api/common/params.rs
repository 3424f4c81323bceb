//! Parses and checks query parameters and headers. An unknown parameter is an error: a typo in
//! `acks=` must not select the default.

use std::borrow::Cow;
use std::time::Duration;

use axum::http::{HeaderMap, Uri, header};
use bitacora_types::{WriteId, parse_duration};
use percent_encoding::percent_decode_str;

use super::error::ApiError;
use super::headers::{GRPC_CONTENT_TYPE, IDEMPOTENCY_KEY_HEADER};
use crate::store::ErrorCode;

/// Maximum `timeout=`.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_mins(1);

/// Maximum parameters of a query. Only repeated ones can reach it.
const PARAMS_MAX: usize = 32;

/// The parameters of the kind [`ParamKind::List`].
const REPEATABLE: [&str; 3] = ["exclude", "kind", "outcome"];

/// A parameter of a query, or a header. The handlers accept it, and `GET /openapi.json` describes
/// it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Param {
    pub name: &'static str,
    /// Its allowed values.
    pub kind: ParamKind,
    /// What it does.
    pub description: &'static str,
    /// Whether a request without it is refused.
    pub is_required: bool,
}

/// The allowed values of a parameter.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ParamKind {
    /// `true` or `false`, with the default.
    Flag(bool),
    /// A whole number from `min` to `max`.
    Number {
        min: u64,
        max: u64,
        default: Option<u64>,
    },
    /// Text of a schema in `schemas`, with the default.
    Text(&'static str, Option<&'static str>),
    /// Text of a schema in `schemas`, which may be given several times.
    List(&'static str),
}

impl Param {
    pub(crate) const fn new(
        name: &'static str,
        kind: ParamKind,
        description: &'static str,
    ) -> Self {
        Self {
            name,
            kind,
            description,
            is_required: false,
        }
    }
}

/// `timeout=` of reads and writes.
pub(crate) const TIMEOUT: Param = timeout("5s");

/// `timeout=` with another default.
pub(crate) const fn timeout(default: &'static str) -> Param {
    let description = "Maximum time until the response.";
    Param::new(
        "timeout",
        ParamKind::Text("Timeout", Some(default)),
        description,
    )
}

/// The parameters of a query. Each method below takes one out.
#[derive(Debug)]
pub(crate) struct Params(Vec<Pair>);

/// One `name=value` of a query, decoded.
#[derive(Debug)]
struct Pair {
    name: String,
    value: Vec<u8>,
}

/// The error for a parameter.
pub(crate) fn bad_parameter(name: &str, detail: impl std::fmt::Display) -> ApiError {
    ApiError::new(ErrorCode::BadParameter, format!("{name}: {detail}"))
}

impl Params {
    /// Splits a query. Most names may appear only once.
    ///
    /// # Errors
    /// The query has too many parameters, or repeats one that is not a list.
    pub(crate) fn parse(uri: &Uri) -> Result<Self, ApiError> {
        let mut params: Vec<Pair> = Vec::new();
        let pairs = uri
            .query()
            .unwrap_or_default()
            .split('&')
            .filter(|pair| !pair.is_empty());
        for pair in pairs {
            if params.len() >= PARAMS_MAX {
                return Err(bad_parameter(
                    "query",
                    format!("has more than {PARAMS_MAX} parameters"),
                ));
            }
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = percent_decode_str(name).decode_utf8_lossy().into_owned();
            if !REPEATABLE.contains(&name.as_str()) && params.iter().any(|other| other.name == name)
            {
                return Err(bad_parameter(&name, "given more than once"));
            }
            let value = value.replace('+', " ");
            let value = percent_decode_str(&value).collect();
            params.push(Pair { name, value });
        }
        Ok(Self(params))
    }

    /// A parameter as bytes.
    pub(crate) fn bytes(&mut self, name: &str) -> Option<Vec<u8>> {
        let position = self.0.iter().position(|pair| pair.name == name)?;
        Some(self.0.swap_remove(position).value)
    }

    /// All values of a repeatable parameter.
    pub(crate) fn list(&mut self, name: &str) -> Vec<Vec<u8>> {
        debug_assert!(REPEATABLE.contains(&name));
        std::iter::from_fn(|| self.bytes(name)).collect()
    }

    /// The length of a parameter in bytes, or 0. Does not take it.
    pub(crate) fn len_of(&self, name: &str) -> usize {
        self.0
            .iter()
            .find(|pair| pair.name == name)
            .map_or(0, |pair| pair.value.len())
    }

    /// A parameter as text.
    ///
    /// # Errors
    /// The value is not UTF-8.
    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, ApiError> {
        let text = self.bytes(name).map(String::from_utf8);
        text.transpose()
            .map_err(|_| bad_parameter(name, "must be UTF-8"))
    }

    /// A parameter that is one of some words, in lower case.
    ///
    /// # Errors
    /// The value is not UTF-8.
    pub(crate) fn word(&mut self, name: &str) -> Result<Option<String>, ApiError> {
        Ok(self
            .text(name)?
            .map(|text| text.trim().to_ascii_lowercase()))
    }

    /// The parameter `timeout`, or `default` if it is absent.
    ///
    /// # Errors
    /// The value is not a duration from 1 ms to [`TIMEOUT_MAX`].
    pub(crate) fn timeout(&mut self, default: Duration) -> Result<Duration, ApiError> {
        let Some(text) = self.text("timeout")? else {
            return Ok(default);
        };
        let timeout = parse_duration(&text).map_err(|error| bad_parameter("timeout", error))?;
        if timeout < Duration::from_millis(1) || timeout > TIMEOUT_MAX {
            return Err(bad_parameter(
                "timeout",
                format!("must be from 1ms to 60s, found {text:?}"),
            ));
        }
        Ok(timeout)
    }

    /// Refuses parameters that the route does not take.
    ///
    /// # Errors
    /// A parameter that was not taken out yet is not in `known`.
    pub(crate) fn refuse_unknown(&self, known: &[Param]) -> Result<(), ApiError> {
        let is_unknown = |pair: &&Pair| known.iter().all(|param| param.name != pair.name);
        let Some(unknown) = self.0.iter().find(is_unknown) else {
            return Ok(());
        };
        let names: Vec<_> = known.iter().map(|param| param.name).collect();
        let names = if names.is_empty() {
            "none".to_owned()
        } else {
            names.join(", ")
        };
        Err(bad_parameter(
            &unknown.name,
            format!("unknown parameter; this route takes {names}"),
        ))
    }
}

/// What follows `prefix` in a path, decoded.
pub(crate) fn path_suffix<'a>(uri: &'a Uri, prefix: &str) -> Cow<'a, str> {
    let encoded = uri.path().strip_prefix(prefix).unwrap_or_default();
    percent_decode_str(encoded).decode_utf8_lossy()
}

/// `Idempotency-Key`, with or without quotes.
///
/// # Errors
/// The header is given more than once, or is not a valid id.
pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<WriteId>, ApiError> {
    let mut all = headers.get_all(IDEMPOTENCY_KEY_HEADER).iter();
    let Some(id) = all.next() else {
        return Ok(None);
    };
    if all.next().is_some() {
        return Err(bad_parameter(
            IDEMPOTENCY_KEY_HEADER.as_str(),
            "given more than once",
        ));
    }
    let id = String::from_utf8_lossy(id.as_bytes());
    let quoted = id.strip_prefix('"').and_then(|id| id.strip_suffix('"'));
    Ok(Some(quoted.unwrap_or(&id).parse()?))
}

/// Refuses an `Idempotency-Key` that would have no effect: the client would believe that it can
/// safely send the request again. `reason` also says what to do instead.
///
/// # Errors
/// The request has this header.
pub(crate) fn refuse_idempotency_key(headers: &HeaderMap, reason: &str) -> Result<(), ApiError> {
    match idempotency_key(headers)? {
        None => Ok(()),
        Some(_) => Err(bad_parameter(IDEMPOTENCY_KEY_HEADER.as_str(), reason)),
    }
}

/// Whether the content type is gRPC.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let media = headers.get(header::CONTENT_TYPE);
    media.is_some_and(|media| media.as_bytes().starts_with(GRPC_CONTENT_TYPE.as_bytes()))
}
