//! The web UI that a browser gets at `/`. `npm run build` in `web/` builds both files in `web_ui/`.

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};

use crate::api::common::params;

/// The whole page, with its script and its style.
const INDEX_HTML: &str = include_str!("web_ui/index.html");
/// Allows only that script and that style, by their hashes. `'self'` would also allow values that
/// clients have stored.
const CSP: &str = include_str!("web_ui/policy.txt");

/// The web UI, if the client is a browser.
pub(crate) fn serve_if_browser(headers: &HeaderMap) -> Option<Response> {
    let response_headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, CSP.trim_ascii()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
        (header::VARY, "accept"),
    ];
    params::accepts(headers, "text/html").then(|| (response_headers, INDEX_HTML).into_response())
}
