//! The query parameters and the request headers that several endpoints have.

use std::borrow::Cow;
use std::time::Duration;

use axum::http::header::{self, AsHeaderName};
use axum::http::{HeaderMap, HeaderName, Uri};
use bitacora_state::command::txn::KeyRange;
use bitacora_state::command::{Expiry, Precondition};
use bitacora_types::{Index, Key, parse_duration, whole_ms};
use percent_encoding::percent_decode_str;

use crate::api::auth::access::RequestedKeys;
use crate::api::common::error::ApiError;
use crate::api::common::headers::WRITE_AGE_HEADER;
pub(crate) use crate::api::common::params::*;
use crate::store::{Acks, Consistency, ErrorCode};

/// A lease must survive the loss of a leader and some lost messages.
const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_hours(24 * 365);
/// `limit=` of a page.
pub(crate) const LIMIT: Param = Param::new(
    "limit",
    ParamKind::Number {
        min: 1,
        max: LIMIT_MAX,
        default: Some(LIMIT_DEFAULT),
    },
    "Maximum length of the page.",
);
const LIMIT_DEFAULT: u64 = 100;
const LIMIT_MAX: u64 = 1000;
/// `forward=`.
pub(crate) const FORWARD: Param = Param::new(
    "forward",
    ParamKind::Flag(true),
    "Whether a follower forwards the request to the leader.",
);
/// `acks=`.
pub(crate) const ACKS: Param = Param::new(
    "acks",
    ParamKind::Text("Acks", Some("quorum")),
    "How many nodes have the write on disk before the response: a majority, all, or a number from \
     a majority to all voters.",
);
/// `consistency=`.
pub(crate) const CONSISTENCY: Param = Param::new(
    "consistency",
    ParamKind::Text("Consistency", Some("linearizable")),
    "`linearizable`: sees every write acknowledged before the request. `stale`: the state of \
     the contacted node.",
);
/// `key=`, `prefix=`, `start=` and `end=`: see [`Params::key_range`].
pub(crate) const KEY: Param = Param::new(
    "key",
    ParamKind::Text("Key", None),
    "Only this key, instead of a range.",
);
pub(crate) const PREFIX: Param = Param::new(
    "prefix",
    ParamKind::Text("Text", None),
    "Only keys that begin with this.",
);
pub(crate) const START: Param = Param::new(
    "start",
    ParamKind::Text("Text", None),
    "Only this key and those after it.",
);
pub(crate) const END: Param = Param::new(
    "end",
    ParamKind::Text("Text", None),
    "Only keys before this one.",
);
/// Parameters of `PUT /v1/kv/{key}`.
pub(crate) const PUT: &[Param] = &[
    Param::new(
        "lease",
        ParamKind::Text("LeaseId", None),
        "Removes the key when this lease expires or is revoked.",
    ),
    Param::new(
        "ttl",
        ParamKind::Text("Duration", None),
        "Removes the key after this time, unless it is set again: `1s` to 365 days.",
    ),
    Param::new(
        "exact",
        ParamKind::Flag(false),
        "Stores exactly these bytes and this content type, or none. Nothing is kept, checked or converted.",
    ),
    ACKS,
    TIMEOUT,
    FORWARD,
];
/// Parameters of all writes.
pub(crate) const WRITE: &[Param] = &[ACKS, TIMEOUT, FORWARD];
/// `Prefer`.
pub(crate) const PREFER: Param = Param::new(
    "Prefer",
    ParamKind::Text("Text", None),
    "`return=minimal`: the response has no body, and status 204.",
);
/// `Idempotency-Key`.
pub(crate) const IDEMPOTENCY_KEY: Param = Param::new(
    "Idempotency-Key",
    ParamKind::Text("WriteId", None),
    "The client's id of this write. The same request with the same id is applied only once.",
);
/// `Bitacora-Write-Age-Ms`.
pub(crate) const WRITE_AGE: Param = Param::new(
    "Bitacora-Write-Age-Ms",
    ParamKind::Number {
        min: 0,
        max: u64::MAX,
        default: None,
    },
    "How many milliseconds ago the first attempt with this `Idempotency-Key` was sent. If the \
     cluster may have forgotten that attempt, the error is `idempotency_key_evicted`.",
);
/// `Bitacora-Message`.
pub(crate) const MESSAGE: Param = Param::new(
    "Bitacora-Message",
    ParamKind::Text("Text", None),
    "The reason for this write, which its record shows: one line of at most 255 bytes in UTF-8.",
);
/// `traceparent`.
pub(crate) const TRACEPARENT: Param = Param::new(
    "traceparent",
    ParamKind::Text("Text", None),
    "Continues a trace of the client (W3C).",
);
/// Headers of a write to a single key.
pub(crate) const KEY_WRITE_HEADERS: &[Param] = &[
    PREFER,
    IDEMPOTENCY_KEY,
    WRITE_AGE,
    MESSAGE,
    Param::new(
        "If-Match",
        ParamKind::Text("ETag", None),
        "Only if the key exists (`*`), or if its last change has this index.",
    ),
    Param::new(
        "If-None-Match",
        ParamKind::Text("Any", None),
        "Only if the key does not exist; not together with `If-Match`.",
    ),
];
/// Parameters of requests that only the leader can serve.
pub(crate) const LEADER_READ: &[Param] = &[TIMEOUT, FORWARD];

impl Params {
    /// `key=`, or else `prefix=`, `start=` and `end=`.
    pub(crate) fn key_range(&mut self) -> Result<RequestedKeys<KeyRange>, ApiError> {
        if let Some(key_bytes) = self.bytes("key") {
            for other in ["prefix", "start", "end"] {
                if self.bytes(other).is_some() {
                    let reason = "use key for one key, or prefix, start and end for several";
                    return Err(bad_parameter(other, reason));
                }
            }
            return Ok(RequestedKeys(KeyRange::from(&Key::new(key_bytes)?)));
        }
        let prefix = self.bytes("prefix").unwrap_or_default();
        let start = self.bytes("start").unwrap_or_default();
        let end = self.bytes("end");
        Ok(RequestedKeys(
            KeyRange::prefix(prefix).intersect(start, end),
        ))
    }

    /// A parameter that is `true` or `false`. A name without a value means `true`.
    pub(crate) fn flag(&mut self, name: &str, default: bool) -> Result<bool, ApiError> {
        match self.word(name)?.as_deref() {
            None => Ok(default),
            Some("true" | "") => Ok(true),
            Some("false") => Ok(false),
            Some(other) => Err(bad_parameter(
                name,
                format!("must be true or false, found {other:?}"),
            )),
        }
    }

    /// A whole number from `min` to `max`.
    pub(crate) fn number(
        &mut self,
        name: &str,
        min: u64,
        max: u64,
    ) -> Result<Option<u64>, ApiError> {
        let Some(text) = self.text(name)? else {
            return Ok(None);
        };
        match text.trim().parse() {
            Ok(number) if (min..=max).contains(&number) => Ok(Some(number)),
            _ => {
                let reason = format!("must be a whole number from {min} to {max}, found {text:?}");
                Err(bad_parameter(name, reason))
            }
        }
    }

    /// `limit=`: the maximum length of a page.
    pub(crate) fn limit(&mut self) -> Result<usize, ApiError> {
        let limit = self.number("limit", 1, LIMIT_MAX)?.unwrap_or(LIMIT_DEFAULT);
        Ok(usize::try_from(limit).unwrap_or(usize::MAX))
    }

    /// A duration without limits.
    pub(crate) fn duration(&mut self, name: &str) -> Result<Option<Duration>, ApiError> {
        let text = self.text(name)?;
        text.map(|text| parse_duration(&text).map_err(|error| bad_parameter(name, error)))
            .transpose()
    }

    /// `lease=` or `ttl=`: when a key is removed.
    pub(crate) fn lease_or_ttl(&mut self) -> Result<Expiry, ApiError> {
        let lease = self.text("lease")?;
        let ttl_ms = self.duration("ttl")?.map(check_ttl).transpose()?;
        match (lease, ttl_ms) {
            (None, None) => Ok(Expiry::Never),
            (Some(lease), None) => Ok(Expiry::WithLease(lease.parse()?)),
            (None, Some(ttl_ms)) => Ok(Expiry::After { ttl_ms }),
            (Some(_), Some(_)) => Err(bad_parameter("ttl", "use lease or ttl, not both")),
        }
    }

    /// `acks=`. `None` means a majority.
    pub(crate) fn acks(&mut self) -> Result<Option<Acks>, ApiError> {
        match self.word("acks")?.as_deref() {
            None | Some("quorum") => Ok(None),
            Some("all") => Ok(Some(Acks::All)),
            Some(number) => {
                let count = number.parse().map_err(|_| {
                    let reason = format!("must be quorum, all or a number, found {number:?}");
                    bad_parameter("acks", reason)
                })?;
                Ok(Some(Acks::Exactly(count)))
            }
        }
    }

    pub(crate) fn consistency(&mut self) -> Result<Consistency, ApiError> {
        self.consistency_or(Consistency::Linearizable)
    }

    /// The same with another default.
    pub(crate) fn consistency_or(&mut self, default: Consistency) -> Result<Consistency, ApiError> {
        match self.word("consistency")?.as_deref() {
            None => Ok(default),
            Some("linearizable") => Ok(Consistency::Linearizable),
            Some("stale") => Ok(Consistency::Stale),
            Some(other) => {
                let detail = format!("must be linearizable or stale, found {other:?}");
                Err(bad_parameter("consistency", detail))
            }
        }
    }
}

/// `Bitacora-Write-Age-Ms`.
pub(crate) fn write_age(headers: &HeaderMap) -> Result<Option<Duration>, ApiError> {
    let mut all = headers.get_all(WRITE_AGE_HEADER).iter();
    let Some(value) = all.next() else {
        return Ok(None);
    };
    match String::from_utf8_lossy(value.as_bytes()).parse() {
        Ok(age_ms) if all.next().is_none() => Ok(Some(Duration::from_millis(age_ms))),
        _ => Err(bad_parameter(
            WRITE_AGE.name,
            "must be one whole number of milliseconds",
        )),
    }
}

/// Checks the duration of a lease. Returns it in milliseconds.
pub(crate) fn check_ttl(ttl: Duration) -> Result<u64, ApiError> {
    if ttl < TTL_MIN || ttl > TTL_MAX {
        return Err(bad_parameter(
            "ttl",
            format!("must be from {TTL_MIN:?} to 365 days"),
        ));
    }
    Ok(whole_ms(ttl))
}

/// The key in a path like `/v1/kv/KEY`.
pub(crate) fn path_key(uri: &Uri) -> Result<RequestedKeys<Key>, ApiError> {
    let encoded = uri.path().splitn(4, '/').nth(3).unwrap_or_default();
    let bytes = Cow::from(percent_decode_str(encoded));
    let bad_key = |detail: &str| Err(ApiError::new(ErrorCode::BadKey, detail));
    let begins_with_hex_pair =
        |tail: &str| tail.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !encoded.split('%').skip(1).all(begins_with_hex_pair) {
        return bad_key(
            "a % in a path must be followed by two hexadecimal digits; write % itself as %25",
        );
    }
    if matches!(&*bytes, b"." | b"..") {
        return bad_key(
            ". and .. in a path mean directories in HTTP; use POST /write to set such a key",
        );
    }
    Ok(RequestedKeys(Key::new(bytes)?))
}

/// Refuses preconditions on routes that are not about a single key.
pub(crate) fn refuse_precondition(headers: &HeaderMap) -> Result<(), ApiError> {
    match precondition(headers)? {
        Precondition::None => Ok(()),
        _ => Err(bad_parameter(
            "if-match, if-none-match",
            "possible only for a single key, as in PUT /v1/kv/KEY",
        )),
    }
}

/// `If-Match` and `If-None-Match`.
pub(crate) fn precondition(headers: &HeaderMap) -> Result<Precondition, ApiError> {
    let if_match = single_header(headers, &header::IF_MATCH)?;
    let if_none_match = single_header(headers, &header::IF_NONE_MATCH)?;
    match (if_match, if_none_match) {
        (None, None) => Ok(Precondition::None),
        (None, Some("*")) => Ok(Precondition::Absent),
        (None, Some(_)) => Err(bad_parameter("if-none-match", "must be *")),
        (Some(tag), None) => parse_if_match(tag).ok_or_else(|| {
            let detail = "must be * or the index of the key's last change, like 42 or \"42\"";
            bad_parameter("if-match", format!("{detail}, found {tag}"))
        }),
        (Some(_), Some(_)) => Err(bad_parameter(
            "if-match",
            "use if-match or if-none-match, not both",
        )),
    }
}

/// The trimmed text of a header that may be given only once.
fn single_header<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> Result<Option<&'a str>, ApiError> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err(bad_parameter(name.as_str(), "given more than once"));
    }
    let text = value
        .to_str()
        .map_err(|_| bad_parameter(name.as_str(), "must be text"))?;
    Ok(Some(text.trim()))
}

/// The trimmed elements of a header that is a list with commas, and may be given several times. A
/// value that is not text is skipped, because a server may ignore these headers.
fn list_header(headers: &HeaderMap, name: impl AsHeaderName) -> impl Iterator<Item = &str> {
    headers
        .get_all(name)
        .into_iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|list| list.split(','))
        .map(str::trim)
}

/// Whether `If-None-Match` names this version of a key, so that the client need not get it again.
pub(crate) fn matches_if_none_match(headers: &HeaderMap, index: Index) -> bool {
    list_header(headers, header::IF_NONE_MATCH).any(|tag| {
        let tag = tag.strip_prefix("W/").unwrap_or(tag);
        tag == "*" || tag.trim_matches('"') == index.to_string()
    })
}

/// The version of a key that `If-None-Match` names, if it is only one.
pub(crate) fn if_none_match_index(headers: &HeaderMap) -> Option<Index> {
    let tag = headers.get(header::IF_NONE_MATCH)?.to_str().ok()?.trim();
    match parse_if_match(tag.strip_prefix("W/").unwrap_or(tag))? {
        Precondition::ModifiedAt(index) => Some(index),
        _ => None,
    }
}

/// The condition that the text of `If-Match` asks for: `*`, or an index with or without the quotes
/// of an `ETag`.
fn parse_if_match(text: &str) -> Option<Precondition> {
    if text == "*" {
        return Some(Precondition::Present);
    }
    let tag = text.strip_prefix('"').and_then(|tag| tag.strip_suffix('"'));
    let index = tag.unwrap_or(text);
    // `parse` alone would accept a plus sign.
    if !index.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let index = index.parse().ok()?;
    Some(Precondition::ModifiedAt(Index::new(index)))
}

/// `Prefer: return=minimal`.
pub(crate) fn prefers_minimal(headers: &HeaderMap) -> bool {
    list_header(headers, "prefer")
        .any(|preference| preference.eq_ignore_ascii_case("return=minimal"))
}

/// Whether `Accept` names a media type.
pub(crate) fn accepts(headers: &HeaderMap, media: &str) -> bool {
    list_header(headers, header::ACCEPT)
        .any(|range| range.split(';').next().map(str::trim) == Some(media))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn params(query: &str) -> Params {
        Params::parse(&format!("/write?{query}").parse().unwrap()).unwrap()
    }

    #[test]
    fn duplicate_and_unknown_parameters_are_refused() {
        let mut parsed = params("acks=2&timeout=250ms&typo=1");
        assert_eq!(parsed.acks().unwrap(), Some(Acks::Exactly(2)));
        assert_eq!(
            parsed.timeout(TIMEOUT_MAX).unwrap(),
            Duration::from_millis(250)
        );
        assert_eq!(
            parsed.refuse_unknown(WRITE).unwrap_err().code(),
            ErrorCode::BadParameter
        );
        assert!(Params::parse(&"/write?acks=1&acks=2".parse().unwrap()).is_err());
    }

    #[test]
    fn values_outside_their_bounds_are_refused() {
        for invalid in ["timeout=0ms", "timeout=61s", "timeout=soon", "timeout="] {
            assert!(params(invalid).timeout(TIMEOUT_MAX).is_err(), "{invalid}");
        }
        for invalid in ["acks=", "acks=-1", "acks=some"] {
            assert!(params(invalid).acks().is_err(), "{invalid}");
        }
        assert!(params("limit=0").number("limit", 1, 1000).is_err());
        assert!(params("limit=1001").number("limit", 1, 1000).is_err());
        assert!(params("consistency=eventual").consistency().is_err());
        assert!(params("follow=yes").flag("follow", false).is_err());
    }

    #[test]
    fn a_key_is_decoded_from_the_path_and_may_hold_slashes() {
        let uri = "/v1/kv/a/b%20c%2Fd".parse().unwrap();
        assert_eq!(path_key(&uri).unwrap().0.to_string_lossy(), "a/b c/d");
        assert_eq!(
            path_key(&"/v1/kv/%ff".parse().unwrap())
                .unwrap()
                .0
                .as_bytes(),
            b"\xff"
        );
        assert!(path_key(&"/v1/kv/".parse().unwrap()).is_err());
    }

    #[test]
    fn preconditions_come_from_their_headers() {
        let parse = |name: &'static str, value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            precondition(&headers)
        };
        assert_eq!(parse("if-none-match", "*").unwrap(), Precondition::Absent);
        assert_eq!(parse("if-match", "*").unwrap(), Precondition::Present);
        assert_eq!(
            parse("if-match", "\"42\"").unwrap(),
            Precondition::ModifiedAt(Index::new(42))
        );
        assert_eq!(
            parse("if-match", "42").unwrap(),
            Precondition::ModifiedAt(Index::new(42))
        );
        for invalid in [
            "", "\"", "\"\"", "\"*\"", "\"42", "+42", "\"+42\"", "W/\"42\"", "1, 2",
        ] {
            assert!(parse("if-match", invalid).is_err(), "{invalid}");
        }
        assert!(parse("if-none-match", "\"42\"").is_err());
    }
}
