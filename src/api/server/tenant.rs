//! Which tenant a request belongs to.

use axum::http::HeaderMap;
use bitacora_admission::Tenant;
use bitacora_types::TokenName;

use crate::api::auth::access::Access;
use crate::api::auth::caller::Caller;
use crate::api::common::headers::{FORWARDED_BY, FORWARDED_FOR};

/// The tenant for which another node forwards a request.
pub(super) fn forwarded_tenant(headers: &HeaderMap) -> Option<Tenant> {
    // Only the request of a node still has this header.
    if !headers.contains_key(FORWARDED_BY) {
        return None;
    }
    Tenant::parse_client(headers.get(FORWARDED_FOR)?.to_str().ok()?)
}

/// The tenant of an authenticated request.
pub(super) fn tenant(caller: &Caller, headers: &HeaderMap) -> Tenant {
    match &caller.access {
        Access::Anonymous => Tenant::Anonymous,
        Access::Admin(_) => Tenant::Token(TokenName::admin().into()),
        Access::Token(_, token) => token.name.clone().into(),
        Access::Certificate(name) => Tenant::Certificate(name.clone()),
        Access::Node(_) => forwarded_tenant(headers).unwrap_or(Tenant::Node),
        Access::AuthDisabled => {
            forwarded_tenant(headers).unwrap_or_else(|| caller.connection.address.into())
        }
    }
}
