//! Protection against cross-origin writes (CSRF) and DNS rebinding.
//!
//! A browser sends any request that a page asks for, also to a node on the same machine; it only
//! hides the response from the page. A browser sends the page's address in `Origin`. Other clients
//! do not send this header. Only the pages of members get CORS headers.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bitacora_types::NodeUrl;
use tower_http::cors::{AllowHeaders, Any, CorsLayer};

use crate::api::app::App;
use crate::api::app::auth_policy::AuthPolicy;
use crate::api::common::error::ApiError;
use crate::api::http::web_ui;
use crate::store::{ErrorCode, WriteOutcome};

/// How long a browser may cache the response to a preflight request.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_mins(1);

/// The `Origin` of a request, if it comes from the web UI of a member.
fn member_origin<'a>(app: &App, request: &'a Request) -> Option<&'a HeaderValue> {
    let origin = request.headers().get(header::ORIGIN)?;
    // Another scheme is another origin, although it names the same node.
    let text = origin.to_str().ok()?;
    if !text.starts_with("http://") {
        return None;
    }
    let url: NodeUrl = text.parse().ok()?;
    let is_member = web_ui::member_origins(app)
        .iter()
        .any(|member| member.is_same_address(&url));
    is_member.then_some(origin)
}

/// The CORS layer for a request, if it comes from the web UI of a member.
pub(super) fn allow_member_origin(app: &App, request: &Request) -> Option<CorsLayer> {
    let origin = member_origin(app, request)?.clone();
    let layer = CorsLayer::new()
        .allow_origin([origin])
        .max_age(PREFLIGHT_MAX_AGE)
        .allow_methods(Any)
        // By the Fetch standard, the wildcard would not allow `Authorization`.
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers(Any);
    Some(layer)
}

/// Refuses a request that a foreign web page may have made a browser send.
///
/// A `member` also allows the pages and the host names of all members. Other nodes use these names,
/// and no foreign page can have one.
pub(super) fn check_origin(
    request: &Request,
    policy: &AuthPolicy,
    member: Option<&App>,
) -> Result<(), ApiError> {
    if let Some(host) = unknown_host(request, policy)
        && !member.is_some_and(|app| is_member_host(app, host))
    {
        let detail = format!(
            "this node does not know the name {host}. A web page could use it to reach this node; \
             if clients use this name, add it to the option allowed_hosts"
        );
        let error = ApiError::new(ErrorCode::UnknownHost, detail);
        return Err(error.with_outcome(WriteOutcome::NotApplied));
    }

    let headers = request.headers();
    if !headers.contains_key(header::ORIGIN)
        || is_read_or_same_origin(request.method(), headers)
        || member.is_some_and(|app| member_origin(app, request).is_some())
    {
        return Ok(());
    }
    let detail = "a web page of another origin may not change data here: the headers Origin and \
                  Host differ; a client that is not a browser must not send Origin";
    Err(ApiError::new(ErrorCode::CrossOrigin, detail).with_outcome(WriteOutcome::NotApplied))
}

fn is_member_host(app: &App, host: &str) -> bool {
    let members = app.store.status().members;
    members
        .iter()
        .any(|member| member.url.host() == host || member.client_url.host() == host)
}

/// The host name of a request, if a web page may have used it to reach a node that requires no
/// token: its owner can let the name point to the node, and then the page and the node have the
/// same origin (DNS rebinding). Browsers send `Origin` with all but `GET` and `HEAD`.
fn unknown_host<'a>(request: &'a Request, policy: &AuthPolicy) -> Option<&'a str> {
    let headers = request.headers();
    let may_be_from_browser = request.method().is_safe() || headers.contains_key(header::ORIGIN);
    if policy.requires_auth() || !may_be_from_browser {
        return None;
    }
    let host = headers.get(header::HOST)?.to_str().unwrap_or("?");
    let name = match host.rsplit_once(':') {
        // Otherwise the last colon belongs to an IPv6 address.
        Some((name, port)) if !port.ends_with(']') => name,
        _ => host,
    };
    (!policy.is_allowed_host(name)).then_some(name)
}

/// Whether the request only reads, or comes from a page of this address.
fn is_read_or_same_origin(method: &Method, headers: &HeaderMap) -> bool {
    if matches!(*method, Method::GET | Method::HEAD) {
        return true;
    }
    let mut hosts = headers.get_all(header::HOST).iter();
    let (Some(host), None) = (hosts.next(), hosts.next()) else {
        return false;
    };
    headers.get_all(header::ORIGIN).iter().all(|origin| {
        let text = origin.to_str().unwrap_or_default();
        let authority = text
            .split_once("://")
            .map_or("", |(_, authority)| authority);
        authority.as_bytes().eq_ignore_ascii_case(host.as_bytes())
    })
}

/// Like [`check_origin`], as a layer for the routes of a node without a cluster.
pub(super) async fn origin_middleware(
    State(policy): State<AuthPolicy>,
    request: Request,
    next: Next,
) -> Response {
    match check_origin(&request, &policy, None) {
        Err(error) => error.into_response(),
        Ok(()) => next.run(request).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::Body;

    fn is_refused(method: &str, headers: &[(&str, &str)]) -> bool {
        let request = axum::http::Request::builder().method(method).uri("/write");
        let add = |request: axum::http::request::Builder, (name, value): &(&str, &str)| {
            request.header(*name, *value)
        };
        let request = headers
            .iter()
            .fold(request, add)
            .body(Body::empty())
            .unwrap();
        check_origin(&request, &AuthPolicy::disabled(), None).is_err()
    }

    #[test]
    fn only_cross_origin_writes_are_refused() {
        let host = ("host", "localhost:5000");
        let from = |origin| [host, ("origin", origin)];
        for method in ["POST", "PUT", "DELETE", "PATCH", "OPTIONS"] {
            assert!(!is_refused(method, &[host]), "{method} of curl");
            assert!(
                !is_refused(method, &from("http://localhost:5000")),
                "{method} of our page"
            );
            assert!(
                !is_refused(method, &from("https://LOCALHOST:5000")),
                "{method} behind TLS"
            );
            for origin in [
                "http://evil.example",
                "http://localhost",
                "http://localhost:5001",
                "null",
                "",
            ] {
                assert!(is_refused(method, &from(origin)), "{method} of {origin:?}");
            }
        }
        for method in ["GET", "HEAD"] {
            assert!(
                !is_refused(method, &from("http://evil.example")),
                "{method}: reads only"
            );
        }
    }

    #[test]
    fn missing_or_ambiguous_host_or_origin_is_refused() {
        let host = ("host", "localhost:1");
        let ours = ("origin", "http://localhost:1");
        assert!(!is_refused("POST", &[host, ours]));
        assert!(is_refused("POST", &[ours]));
        assert!(is_refused("POST", &[host, host, ours]));
        assert!(is_refused("POST", &[host, ours, ("origin", "http://b:1")]));
    }
}
