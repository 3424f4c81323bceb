//! Audit logging of refused requests, reads of many keys, and admin requests. Events contain the
//! token's name, never the token itself.

use std::net::IpAddr;

use axum::http::Method;
use axum::response::Response;
use bitacora_state::command::txn::KeyRange;
use bitacora_types::PrincipalName;

use super::access::Access;
use crate::api::app::audit_log::AuditLog;
use crate::api::common::error::ApiError;
use crate::store::ErrorCode;

/// A client may invent a method of any length.
const METHOD_MAX_CHARS: usize = 16;

/// The error of a response that is not a problem document.
#[derive(Clone)]
pub(crate) struct EncodedError(pub ApiError);

impl AuditLog {
    /// Logs a request that was refused because of its token or certificate. `token` is the name of
    /// its principal, if it has one.
    pub(crate) fn log_refusal(&self, method: &Method, route: &str, token: Option<&str>, why: &str) {
        if self.refusals.admit_line(token) {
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
        if self.refusals.admit_line(token) {
            tracing::warn!(event = "refused", %address, token, why, "a connection was refused");
        }
    }

    /// Logs a read of the current values of `keys`, unless that is one key. `request` is its kind.
    pub(crate) fn log_read(&self, request: &'static str, access: &Access, keys: &KeyRange) {
        // etcd's clients ask for all keys with a start of one zero byte, which is the least key.
        let is_all = keys.start.as_slice() <= [0].as_slice() && keys.end.is_none();
        if !is_all {
            return self.log_changes_read(request, access, keys);
        }
        let name = access.principal_name();
        let token = name.as_ref().map(PrincipalName::as_str);
        if self.downloads.admit_line(token) {
            tracing::info!(
                event = "download",
                request,
                token,
                "a client reads all keys"
            );
        }
    }

    /// Logs a read of the changes of `keys`, unless that is one key.
    pub(crate) fn log_changes_read(&self, request: &'static str, access: &Access, keys: &KeyRange) {
        if keys.single_key().is_none() {
            self.log_range_read(request, access);
        }
    }

    /// Logs that a principal reads several keys. Without a name, the line would say nothing.
    pub(crate) fn log_range_read(&self, request: &'static str, access: &Access) {
        if let Some(name) = access.principal_name()
            && self.range_reads.admit_line(Some(name.as_str()))
        {
            tracing::info!(
                event = "range_read",
                request,
                token = name.as_str(),
                "a client reads several keys; its further reads in the next minute are not logged"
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

/// Logs a change requested by an administrator.
pub(crate) fn log_admin_request(
    method: &Method,
    route: &str,
    token: &str,
    makers: &[PrincipalName],
) {
    let makers: Vec<_> = makers.iter().map(PrincipalName::as_str).collect();
    let makers = makers.join(",");
    tracing::info!(event = "administration", %method, route, token, makers, "an administrator's request");
}
