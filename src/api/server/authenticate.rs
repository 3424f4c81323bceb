//! Authenticates a request: checks its connection and its token against the permission that its
//! endpoint requires.
//!
//! # Invariants
//! - With a cluster secret, a request without a token reaches only public endpoints,
//!   unless the option `insecure` lets all clients in.
//! - A request without a valid certificate never passes for one that a node has forwarded.
//! - A node vouches for the clients that need no token there, and for client certificates. It
//!   forwards all tokens, except with fault injection requests to another node.

use axum::extract::Request;
use axum::http::{HeaderMap, header};
use bitacora_admission::Tenant;
use bitacora_state::command::Principal;
use bitacora_types::PrincipalName;

use super::route::Route;
use super::tenant::forwarded_tenant;
use crate::api::app::App;
use crate::api::app::auth_policy::{AuthPolicy, ConnectionTrust};
use crate::api::auth::access::{Access, Permission};
use crate::api::auth::audit;
use crate::api::auth::bearer::{
    find_admin_key, find_optional_token, parse_authorization, resolve_access, resolve_certificate,
};
use crate::api::auth::caller::ConnectionInfo;
use crate::api::common::error::ApiError;
use crate::api::common::headers::{ADDRESSEE, FORWARDED_BY};
use crate::store::{ErrorCode, StoreError, WriteOutcome};

/// Removes the headers with which a node forwards a request, unless a node has sent it.
pub(super) fn remove_forged_headers(
    app: &App,
    connection: &ConnectionInfo,
    headers: &mut HeaderMap,
) {
    if !app.auth.may_act_as_node(connection.trust) {
        headers.remove(FORWARDED_BY);
        headers.remove(ADDRESSEE);
    }
}

/// Authenticates a request on a node that requires tokens.
pub(super) async fn authenticate(
    app: &App,
    route: &Route,
    connection: &ConnectionInfo,
    request: &mut Request,
) -> Result<Access, ApiError> {
    let permission = route.permission;
    let route = route.path;
    let access = match find_access(app, permission, connection, request).await {
        Ok(access) => access,
        // A health check must not fail because of its token.
        Err(error)
            if permission == Permission::Public && error.code() != ErrorCode::TlsRequired =>
        {
            Access::Anonymous
        }
        Err(error) => return Err(refuse(app, route, request, None, error)),
    };
    if let Err(error) = access.check(permission) {
        return Err(refuse(
            app,
            route,
            request,
            access.principal_name().as_ref(),
            error,
        ));
    }

    let is_admin_change = permission == Permission::Admin && !request.method().is_safe();
    // A forwarded request was logged by the node that has forwarded it.
    if is_admin_change && !request.headers().contains_key(FORWARDED_BY) {
        let name = access.principal_name();
        let name = name.as_ref().map_or("", PrincipalName::as_str);
        let makers = access
            .principal()
            .map(|principal| app.store.with_state(|view| view.makers(&principal)));
        audit::log_admin_request(request.method(), route, name, &makers.unwrap_or_default());
    }
    Ok(access)
}

/// Determines the access of a request from its token or, if it has none, from its connection.
///
/// `request` is not changed, but a shared reference to it would not be `Send`.
async fn find_access(
    app: &App,
    permission: Permission,
    connection: &ConnectionInfo,
    request: &mut Request,
) -> Result<Access, ApiError> {
    require_private_connection(connection, request)?;
    let token = parse_authorization(request.headers())?;
    let access = match (token, &connection.certificate) {
        (None, _) if app.auth.may_act_as_node(connection.trust) => {
            peer_access(connection, request.headers())
        }
        (None, Some(name)) => Access::Certificate(name.clone()),
        (token, _) => resolve_access(app, permission, Ok(token)).await?,
    };
    match access {
        Access::Certificate(name) => resolve_certificate(app, permission, name).await,
        access => Ok(access),
    }
}

/// Writes a refusal to the audit log, and returns the error for the client.
fn refuse(
    app: &App,
    route: &str,
    request: &Request,
    principal: Option<&PrincipalName>,
    error: ApiError,
) -> ApiError {
    let name = principal.map(PrincipalName::as_str);
    app.caches
        .audit
        .log_refusal(request.method(), route, name, error.detail());
    error.with_outcome(WriteOutcome::NotApplied)
}

/// Whether [`identify_author`] has anything to do.
pub(super) fn has_optional_token(request: &Request) -> bool {
    request.headers().contains_key(header::AUTHORIZATION)
        && (!request.method().is_safe() || request.uri().path() == "/v1/token")
}

/// The valid token of a request on a node that requires none.
///
/// # Errors
/// A write has a token that is not valid, or that this node cannot check. A read needs no author.
pub(super) async fn identify_author(
    app: &App,
    route: &Route,
    request: &mut Request,
) -> Result<Option<Principal>, ApiError> {
    let is_write = !request.method().is_safe() && route.may_write();
    match find_optional_token(app, request.headers()).await {
        Err(error) if is_write => Err(refuse(app, route.path, request, None, error)),
        found => Ok(found.ok().flatten()),
    }
}

/// Refuses a request that could be read in transit.
fn require_private_connection(
    connection: &ConnectionInfo,
    request: &Request,
) -> Result<(), ApiError> {
    if connection
        .trust
        .is_some_and(|trust| trust != ConnectionTrust::Plaintext)
    {
        return Ok(());
    }
    let host = request
        .headers()
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    let detail = format!(
        "this node speaks TLS: use https://{}, and the certificate that `bitacora secret ca` \
         prints, as in curl --cacert ca.pem. If the request had a token, others may have seen it: \
         revoke it",
        host.unwrap_or("HOST:PORT")
    );
    Err(ApiError::new(ErrorCode::TlsRequired, detail))
}

/// The access of a node that forwards the request of a client without a token.
fn peer_access(connection: &ConnectionInfo, headers: &HeaderMap) -> Access {
    match (connection.trust, forwarded_tenant(headers)) {
        (Some(ConnectionTrust::Node(_)), Some(Tenant::Certificate(name))) => {
            Access::Certificate(name)
        }
        (Some(ConnectionTrust::Node(key)), _) => Access::Node(key),
        _ => Access::Anonymous,
    }
}

/// Authenticates a request while the node belongs to no cluster and knows only the admin token.
pub(super) fn authenticate_during_bootstrap(
    policy: &AuthPolicy,
    permission: Permission,
    connection: &ConnectionInfo,
    request: &Request,
) -> Result<(), ApiError> {
    if !policy.requires_auth() {
        return Ok(());
    }
    require_private_connection(connection, request)?;
    if permission == Permission::Public {
        return Ok(());
    }
    match parse_authorization(request.headers())? {
        // Other nodes must learn that this one is not ready, and not that they need a token.
        None if policy.may_act_as_node(connection.trust) => Ok(()),
        None if connection.certificate.is_some() => Ok(()),
        None => Access::Anonymous.check(permission),
        Some(text) if find_admin_key(policy, &text).is_some() => Ok(()),
        Some(_) => Err(StoreError::NoLeader.into()),
    }
}
