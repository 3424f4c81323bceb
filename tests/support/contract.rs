//! Checks that `GET /openapi.json` describes every response that a test receives: its status, error
//! code, media type and headers. Also checks that each failed write has an outcome.

use std::sync::LazyLock;

use bitacora::api;
use bitacora_peer::Rpc;
use serde_json::Value as Json;

use super::http::{Request, Response};

static OPENAPI: LazyLock<Json> = LazyLock::new(api::openapi_document);
/// Errors that a path or a method without a description may have.
const GENERIC_ERROR_CODES: [&str; 9] = [
    "route_not_found",
    "method_not_allowed",
    "not_ready",
    "overloaded",
    "cross_origin",
    "tls_required",
    "unauthenticated",
    "permission_denied",
    "unknown_host",
];

/// Whether nodes, and not clients, send such requests.
fn is_peer_request(request: &Request, path: &str) -> bool {
    let is_message = Rpc::ALL.iter().any(|rpc| rpc.path() == path) || path == "/propose";
    let is_forwarded = |(name, _): &(String, String)| name.starts_with("Bitacora-");
    (is_message && request.method == "POST") || request.headers.iter().any(is_forwarded)
}

/// The OpenAPI operation of an endpoint.
fn find_operation(method: &str, path: &str) -> Option<&'static Json> {
    // A key and a call may contain slashes.
    let rest = |template: &'static str| {
        template
            .strip_suffix("{key}")
            .or_else(|| template.strip_suffix("{call}"))
    };
    let matches_path = |template: &'static str| match rest(template) {
        Some(before) => path.starts_with(before),
        None => {
            let is_same = |(part, found): (&str, &str)| part == found || part.starts_with('{');
            template.split('/').count() == path.split('/').count()
                && template.split('/').zip(path.split('/')).all(is_same)
        }
    };
    let mut paths = OPENAPI["paths"].as_object().unwrap().iter();
    let (_, operations) = paths.find(|(template, _)| matches_path(template))?;
    operations.get(if method == "HEAD" {
        "get".to_owned()
    } else {
        method.to_lowercase()
    })
}

/// Fails if the document does not describe the response.
pub fn assert_documented(request: &Request, response: &Response) {
    let path = request.target.split('?').next().unwrap_or_default();
    let media = response.header("content-type").unwrap_or_default();
    let media = media.split(';').next().unwrap_or_default();
    let code = response.header("bitacora-error-code").unwrap_or_default();
    let is_invalid_http = matches!(response.status, 400 | 414 | 431) && media.is_empty();
    // The node closed an idle connection before it saw the request.
    let is_idle_close = response.status == 408 && code == "shutting_down";
    let is_cors_preflight = request.method == "OPTIONS" && response.status == 200;
    if is_invalid_http || is_idle_close || is_cors_preflight || is_peer_request(request, path) {
        return;
    }
    // Without a key, this request lists all keys.
    let path = if request.method == "GET" && path == "/v1/kv/" {
        "/v1/kv"
    } else {
        path
    };
    let path = &path.replace("/v3beta/", "/v3/");
    let what = format!("not described: {} {path} with {response}", request.method);
    let Some(operation) = find_operation(&request.method, path) else {
        assert!(GENERIC_ERROR_CODES.contains(&code), "{what}");
        return;
    };
    let documented = &operation["responses"][response.status.to_string()];
    assert!(documented.is_object(), "{what}");
    let is_documented = |media: &str| documented["content"][media].is_object();
    assert!(
        media.is_empty() || is_documented(media) || is_documented("*/*"),
        "{media}, {what}"
    );
    if media == "application/problem+json" {
        let codes =
            &documented["content"][media]["schema"]["allOf"][1]["properties"]["code"]["enum"];
        assert!(
            codes.as_array().unwrap().iter().any(|one| one == code),
            "{code}, {what}"
        );
        let is_read = ["GET", "HEAD"].contains(&request.method.as_str());
        let has_outcome = || response.body.is_empty() || response.field("outcome").is_string();
        assert!(is_read || has_outcome(), "no outcome, {what}");
    }
    let headers = documented["headers"].as_object().unwrap();
    for (name, _) in &response.headers {
        let is_known = headers.keys().any(|known| known.eq_ignore_ascii_case(name));
        assert!(is_known || !name.starts_with("bitacora-"), "{name}, {what}");
    }
}
