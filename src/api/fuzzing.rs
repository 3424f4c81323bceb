//! Fuzz target for all external input: queries, headers, bodies, options.
//!
//! Used by [`crate::fuzzing`] only; not part of the product.
//!
//! # Invariants
//! - No input causes a panic. An accepted value that is printed and parsed again stays the same.
//! - The keys and values of a body are no larger than the body, and no key is there twice.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Uri};
use bitacora_config::load;
use bitacora_state::command::{Annotation, Command, Proposal, decode_proposal, encode_proposal};
use bitacora_telemetry::TraceContext;
use bitacora_types::{ClusterId, Key, NodeName, NodeUrl, parse_duration};
use bytes::{Buf, Bytes};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

use super::common::paths::KV_PREFIX;
use super::http::admin::faults::parse_fault;
use super::http::data::{put, txn_json};
use super::http::params::{self, Params};
use super::server::h2_authority;
use crate::api::common::proposal_messages::{self, Write, WriteResult};

/// Target `http_inputs`. The first byte selects how the rest is parsed.
///
/// # Panics
/// If an invariant is broken.
pub(crate) fn fuzz_http_inputs(bytes: &[u8]) {
    let mut input = bytes;
    let kind = input.try_get_u8().unwrap_or_default();
    let text = String::from_utf8_lossy(input);
    match kind % 9 {
        0 => query(input),
        1 => path(input),
        2 => {
            headers(input);
            frame(input);
        }
        3 => {
            body(&Bytes::copy_from_slice(input));
            forwarded_writes(&Bytes::copy_from_slice(input));
        }
        4 => fault(input),
        5 => {
            let read = || load::from_text(&text, []);
            assert_eq!(read(), read(), "the same file gives the same configuration");
        }
        6 => {
            let pairs = || text.lines().filter_map(|line| line.split_once('='));
            let owned = || pairs().map(|(name, value)| (name.to_owned(), value.to_owned()));
            assert_eq!(load::from_text("", owned()), load::from_text("", owned()));
        }
        7 => scalar_values(&text),
        _ => transaction(input),
    }
}

fn forwarded_writes(body: &Bytes) {
    if let Some(writes) = proposal_messages::decode::<Write>(body.clone()) {
        assert_eq!(
            proposal_messages::decode(proposal_messages::encode(&writes)),
            Some(writes)
        );
    }
    for result in proposal_messages::decode::<WriteResult>(body.clone()).unwrap_or_default() {
        drop(result.into_receipt(None));
    }
}

fn frame(bytes: &[u8]) {
    let mut once = bytes.to_vec();
    let Some(length) = h2_authority::rewrite_frame(&mut once) else {
        return;
    };
    assert_eq!(
        once.get(length..),
        bytes.get(length..),
        "the next frame has changed"
    );
    let mut twice = once.clone();
    assert_eq!(
        h2_authority::rewrite_frame(&mut twice),
        Some(length),
        "the length has changed"
    );
    assert_eq!(once, twice, "the new authority is invalid too");
}

fn transaction(bytes: &[u8]) {
    let Ok(parsed) = txn_json::parse(bytes) else {
        return;
    };
    let Ok(origin) = "fuzz".parse() else {
        return;
    };
    let proposal = Proposal {
        wall_unix_ms: 0,
        origin,
        principal: None,
        annotation: Annotation::default(),
        command: Command::Txn(parsed),
    };
    assert_eq!(
        decode_proposal(&encode_proposal(&proposal)),
        Ok(proposal),
        "a transaction"
    );
}

fn query(bytes: &[u8]) {
    let Ok(uri) = Uri::try_from([b"/v1/kv?", bytes].concat()) else {
        return;
    };
    let Ok(mut params) = Params::parse(&uri) else {
        return;
    };
    let timeout = params.timeout(Duration::from_secs(5));
    let within =
        |timeout: &Duration| (Duration::from_millis(1)..=params::TIMEOUT_MAX).contains(timeout);
    assert!(
        timeout.as_ref().is_ok_and(within) || timeout.is_err(),
        "{timeout:?}"
    );
    let limit = params.number("limit", 1, 1000);
    let within = |limit: &Option<u64>| limit.is_none_or(|limit| (1..=1000).contains(&limit));
    assert!(
        limit.as_ref().is_ok_and(within) || limit.is_err(),
        "{limit:?}"
    );
    // These may fail, but must not panic.
    let _ = (
        params.acks(),
        params.consistency(),
        params.flag("keys_only", false),
    );
    let _ = (params.bytes("start"), params.text("prefix"));
    let is_known = params.refuse_unknown(&[]).is_ok();
    let names = "timeout limit acks consistency keys_only start prefix";
    let given = uri
        .query()
        .unwrap_or_default()
        .split(['&', '='])
        .next()
        .unwrap_or_default();
    if is_known && !given.is_empty() && !given.contains('%') {
        assert!(
            names.split(' ').any(|name| name == given),
            "{given} is unknown, but was accepted"
        );
    }
}

fn path(bytes: &[u8]) {
    if let Ok(uri) = Uri::try_from([KV_PREFIX.as_bytes(), bytes].concat()) {
        // This may fail, but must not panic.
        let _ = params::path_key(&uri);
    }
    // The percent-encoded path of any key must give the same key, on the leader and forwarded.
    let Ok(key) = Key::new(bytes) else { return };
    let encoded = format!("{KV_PREFIX}{}", percent_encode(bytes, NON_ALPHANUMERIC));
    let Ok(uri) = encoded.parse::<Uri>() else {
        return;
    };
    let is_dot_segment = matches!(bytes, b"." | b"..");
    let read = params::path_key(&uri)
        .ok()
        .map(super::auth::access::RequestedKeys::unchecked_for_command);
    let expected = if is_dot_segment { None } else { Some(key) };
    assert_eq!(read, expected, "a key in a path");
}

fn headers(bytes: &[u8]) {
    const NAMES: [&str; 6] = [
        "if-match",
        "if-none-match",
        "prefer",
        "accept",
        "traceparent",
        "last-event-id",
    ];
    let mut headers = HeaderMap::new();
    for line in bytes.split(|byte| *byte == b'\n') {
        let Some((which, value)) = line.split_first() else {
            continue;
        };
        let name = NAMES
            .iter()
            .cycle()
            .nth(usize::from(*which))
            .copied()
            .unwrap_or("accept");
        if let Ok(value) = HeaderValue::from_bytes(value) {
            headers.append(name, value);
        }
    }
    // These may fail, but must not panic.
    let _ = params::precondition(&headers);
    let _ = (
        params::prefers_minimal(&headers),
        params::accepts(&headers, "text/event-stream"),
    );
    let traceparent = headers
        .get("traceparent")
        .and_then(|value| value.to_str().ok());
    if let Some(context) = traceparent.and_then(TraceContext::parse) {
        assert_eq!(
            TraceContext::parse(&context.header()),
            Some(context),
            "a trace"
        );
    }
}

fn body(bytes: &Bytes) {
    let Ok(pairs) = put::parse_pairs(bytes) else {
        return;
    };
    let sizes = pairs
        .iter()
        .map(|(key, value)| key.as_bytes().len() + value.as_bytes().len());
    // Two bytes of UTF-16 may become three.
    assert!(
        sizes.sum::<usize>() <= bytes.len() * 3 / 2,
        "larger than the body"
    );
    let keys: BTreeSet<_> = pairs.iter().map(|(key, _)| key).collect();
    assert_eq!(keys.len(), pairs.len(), "a key twice");
    assert!(!pairs.is_empty(), "an empty object must be refused");
}

fn fault(bytes: &[u8]) {
    let Ok(request) = serde_json::from_slice(bytes) else {
        return;
    };
    if let Ok((_, duration)) = parse_fault(&request, &[]) {
        assert!(duration > Duration::ZERO, "a fault must have a duration");
    }
}

fn scalar_values(text: &str) {
    assert_round_trip::<NodeUrl>(text);
    assert_round_trip::<NodeName>(text);
    assert_round_trip::<ClusterId>(text);
    if let Ok(duration) = parse_duration(text) {
        let printed = format!("{}ms", duration.as_millis());
        assert_eq!(parse_duration(&printed), Ok(duration), "a duration");
    }
    // A membership stores the length of a URL in 16 bits.
    if let Ok(url) = text.parse::<NodeUrl>() {
        assert!(
            u16::try_from(url.as_str().len()).is_ok(),
            "a URL that is too long for a membership"
        );
    }
}

fn assert_round_trip<T: FromStr + ToString + PartialEq>(text: &str) {
    let Ok(read) = text.parse::<T>() else { return };
    let printed = read.to_string();
    assert!(
        printed.parse::<T>().is_ok_and(|reparsed| reparsed == read),
        "{printed:?}"
    );
}
