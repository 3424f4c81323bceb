//! The web UI that a browser gets at `/`. `npm run build` in `web/` builds the files in `web_ui/`.

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bitacora_types::NodeUrl;

use crate::api::app::App;
use crate::api::http::params;

/// The whole page, with its script and its style.
const INDEX_HTML: &str = include_str!("web_ui/index.html");
/// The script that the page loads when it first shows a value.
const EDITOR_JS: &str = include_str!("web_ui/editor.js");
/// Allows only these scripts and that style, by their hashes. `'self'` would also allow values that
/// clients have stored.
const CSP: &str = include_str!("web_ui/policy.txt");

/// The origins to which the web UI may fail over, and whose pages may send requests to this node.
/// Empty if clients need tokens: a client without one may load the page, but not learn the members.
pub(crate) fn member_origins(app: &App) -> Vec<NodeUrl> {
    if app.auth.requires_auth() {
        return Vec::new();
    }
    app.store
        .status()
        .members
        .iter()
        .map(|member| member.client_url.clone())
        .collect()
}

/// The web UI, if the client is a browser. The page may also connect to `origins`.
pub(crate) fn serve_if_browser(headers: &HeaderMap, origins: &[NodeUrl]) -> Option<Response> {
    if !params::accepts(headers, "text/html") {
        return None;
    }
    let sources: Vec<_> = ["'self'"]
        .into_iter()
        .chain(origins.iter().map(NodeUrl::as_str))
        .collect();
    let policy = format!("{}; connect-src {}", CSP.trim_ascii(), sources.join(" "));
    let response_headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, policy.as_str()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
        (header::VARY, "accept"),
    ];
    Some((response_headers, INDEX_HTML).into_response())
}

/// `GET /ui/editor.js`. It is not cached, because each release has another one at this path.
pub(crate) async fn editor() -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/javascript; charset=utf-8"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    (headers, EDITOR_JS).into_response()
}
