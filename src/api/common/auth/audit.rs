//! Audit logging of refused requests and admin requests. Events contain the token's name, never the
//! token itself.

use std::net::IpAddr;
use std::sync::Mutex;

use axum::http::Method;
use bitacora_os::lock;
use tokio::time::Instant;

/// Rate limit for refusal events. Otherwise an unauthenticated client could fill the disk.
const REFUSALS_PER_SECOND_MAX: u32 = 10;
/// A client may invent a method of any length.
const METHOD_MAX_CHARS: usize = 16;

/// Counts the lines about refused requests in the current second.
#[derive(Default)]
pub(crate) struct AuditLog(Mutex<Option<(Instant, u32)>>);

impl AuditLog {
    /// Logs a request that was refused because of its token or certificate. `token` is the name of
    /// its principal, if it has one.
    pub(crate) fn log_refusal(&self, method: &Method, route: &str, token: Option<&str>, why: &str) {
        if self.admit_line() {
            let method = format!("{:.METHOD_MAX_CHARS$}", method.as_str());
            tracing::warn!(event = "refused", method, route, token, why, "a request was refused");
        }
    }

    /// Logs a connection that was refused or closed because of its client certificate.
    pub(crate) fn log_certificate_refusal(&self, address: IpAddr, token: Option<&str>, why: &str) {
        if self.admit_line() {
            tracing::warn!(event = "refused", %address, token, why, "a connection was refused");
        }
    }

    fn admit_line(&self) -> bool {
        let now = Instant::now();
        let mut window = lock(&self.0);
        let is_current = |(since, _): &(Instant, u32)| (now - *since).as_secs() == 0;
        let (since, lines) = window.filter(is_current).unwrap_or((now, 0));
        *window = Some((since, lines.saturating_add(1)));
        lines < REFUSALS_PER_SECOND_MAX
    }
}

/// Logs a change requested by an administrator.
pub(crate) fn log_admin_request(method: &Method, route: &str, token: &str) {
    tracing::info!(event = "administration", %method, route, token, "an administrator's request");
}
