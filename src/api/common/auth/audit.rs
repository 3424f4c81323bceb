//! Audit logging of refused requests, downloads of all keys, and admin requests. Events contain the
//! token's name, never the token itself.

use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use axum::http::Method;
use axum::response::Response;
use bitacora_os::lock;
use bitacora_state::command::txn::KeyRange;
use bitacora_types::PrincipalName;
use tokio::time::Instant;

use super::access::Access;
use crate::api::common::error::ApiError;
use crate::store::ErrorCode;

/// Rate limit for each kind of event. Otherwise a client could fill the disk.
const LINES_PER_SECOND_MAX: u32 = 10;
/// A client may invent a method of any length.
const METHOD_MAX_CHARS: usize = 16;

/// Logs audit events, with a rate limit for each kind, so that a flood of refusals hides no
/// download.
#[derive(Default)]
pub(crate) struct AuditLog {
    refusals: RateLimit,
    downloads: RateLimit,
}

/// The error of a response that is not a problem document.
#[derive(Clone)]
pub(crate) struct EncodedError(pub ApiError);

impl AuditLog {
    /// Logs a request that was refused because of its token or certificate. `token` is the name of
    /// its principal, if it has one.
    pub(crate) fn log_refusal(&self, method: &Method, route: &str, token: Option<&str>, why: &str) {
        if self.refusals.admit_line() {
            let method = format!("{:.METHOD_MAX_CHARS$}", method.as_str());
            tracing::warn!(
                event = "refused",
                method,
                route,
                token,
                why,
                "a request was refused"
            );
        }
    }

    /// Logs an error if it says that the client lacks a right.
    pub(crate) fn log_if_denied(
        &self,
        method: &Method,
        route: &str,
        access: &Access,
        error: &ApiError,
    ) {
        if error.code() == ErrorCode::PermissionDenied {
            let name = access.principal_name();
            self.log_refusal(
                method,
                route,
                name.as_ref().map(PrincipalName::as_str),
                error.detail(),
            );
        }
    }

    /// Logs a connection that was refused or closed because of its client certificate.
    pub(crate) fn log_certificate_refusal(&self, address: IpAddr, token: Option<&str>, why: &str) {
        if self.refusals.admit_line() {
            tracing::warn!(event = "refused", %address, token, why, "a connection was refused");
        }
    }

    /// Logs a read of the values of `keys`, if these are all keys. `request` is its kind.
    pub(crate) fn log_if_download(&self, request: &'static str, access: &Access, keys: &KeyRange) {
        // etcd's clients ask for all keys with a start of one zero byte, which is the least key.
        let is_all = keys.start.as_slice() <= [0].as_slice() && keys.end.is_none();
        if is_all && self.downloads.admit_line() {
            let name = access.principal_name();
            let token = name.as_ref().map(PrincipalName::as_str);
            tracing::info!(
                event = "download",
                request,
                token,
                "a client reads all keys"
            );
        }
    }
}

/// The error that a handler has returned, in either API.
pub(crate) fn response_error(response: &Response) -> Option<&ApiError> {
    let extensions = response.extensions();
    extensions
        .get()
        .or_else(|| extensions.get().map(|EncodedError(error)| error))
}

/// Admits [`LINES_PER_SECOND_MAX`] lines in each window of one second.
#[derive(Default)]
struct RateLimit(Mutex<Option<Window>>);

struct Window {
    started: Instant,
    /// With those that were not admitted.
    lines: u32,
}

impl RateLimit {
    fn admit_line(&self) -> bool {
        let now = Instant::now();
        let mut current = lock(&self.0);
        current.take_if(|window| now - window.started >= Duration::from_secs(1));
        let window = current.get_or_insert(Window {
            started: now,
            lines: 0,
        });
        window.lines = window.lines.saturating_add(1);
        window.lines <= LINES_PER_SECOND_MAX
    }
}

/// Logs a change requested by an administrator.
pub(crate) fn log_admin_request(method: &Method, route: &str, token: &str) {
    tracing::info!(event = "administration", %method, route, token, "an administrator's request");
}
