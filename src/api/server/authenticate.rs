//! Authenticates a request: checks its connection and its token against the permission that its
//! endpoint requires.
//!
//! # Invariants
//! - AD1 With a cluster secret, a request without a token reaches only public endpoints,
//!   unless the option `insecure` lets all clients in.
//! - A request without a valid certificate never passes for one that a node has forwarded.
//! - AD3 A node vouches for the clients that need no token there. It forwards all tokens, except
//!   with fault injection requests to another node.

use axum::extract::Request;
use axum::http::{Method, header};
use bitacora_peer::Rpc;

use super::endpoints::ENDPOINTS;
use crate::api::App;
use crate::api::common::auth::access::{Access, Permission};
use crate::api::common::auth::audit;
use crate::api::common::auth::bearer::{admin_key, find, presented};
use crate::api::common::auth::policy::{AuthPolicy, ConnectionTrust};
use crate::api::common::error::ApiError;
use crate::api::common::names::{ADDRESSEE, HOP};
use crate::store::{ErrorCode, StoreError, WriteOutcome};

/// Authenticates a request, and stores its [`Access`] in the extensions.
pub(super) async fn admit(app: &App, route: &str, request: &mut Request) -> Result<(), ApiError> {
    if !app.guard.is_node(request.extensions()) {
        request.headers_mut().remove(HOP);
        request.headers_mut().remove(ADDRESSEE);
    }
    if !app.guard.is_closed() {
        return Ok(());
    }
    let need = need(request.method(), route);
    let shown = check_private(request).and_then(|()| presented(request.headers()));
    let access = match shown {
        Ok(None) if app.guard.is_node(request.extensions()) => Ok(of_node(request)),
        shown => find(app, need, shown).await,
    };
    let access = match access {
        // A health check must not fail because of its token.
        Err(error) if need == Permission::Nothing && error.code() != ErrorCode::TlsNeeded => {
            Ok(Access::None)
        }
        access => access,
    };
    let access = access.and_then(|access| access.check(need).map(|()| access));
    if let Err(refused) = &access {
        app.limits.audit.refused(request.method(), route, refused.detail());
    }
    let access = access.map_err(|error| error.outcome(WriteOutcome::NotApplied))?;
    // The forwarding node has already logged this.
    if need == Permission::Admin
        && !request.method().is_safe()
        && !request.headers().contains_key(HOP)
    {
        let by = access.by();
        audit::administration(
            request.method(),
            route,
            by.as_ref().map_or("", |by| by.name.as_str()),
        );
    }
    request.extensions_mut().insert(access);
    Ok(())
}

/// The permission that an endpoint requires. A route that is not in the table requires a token.
fn need(method: &Method, route: &str) -> Permission {
    // Messages between nodes need a certificate, which `peers` checks.
    if *method == Method::POST && Rpc::ALL.iter().any(|rpc| rpc.path() == route) {
        return Permission::Nothing;
    }
    let method = if *method == Method::HEAD { "GET" } else { method.as_str() };
    let is_it = |it: &&super::endpoint::Endpoint| it.path == route && it.observed.method == method;
    ENDPOINTS.iter().find(is_it).map_or(Permission::Token, |endpoint| endpoint.needs)
}

/// Refuses a request that could be read in transit.
pub(super) fn check_private(request: &Request) -> Result<(), ApiError> {
    if AuthPolicy::is_private(request.extensions()) {
        return Ok(());
    }
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let detail = format!(
        "this node speaks TLS: use https://{}, and the certificate that `bitacora secret ca` \
         prints, as in curl --cacert ca.pem. If the request had a token, others may have seen it: \
         revoke it",
        host.unwrap_or("HOST:PORT")
    );
    Err(ApiError::new(ErrorCode::TlsNeeded, detail))
}

/// The access of a node that forwards the request of a client without a token (AD3).
fn of_node(request: &Request) -> Access {
    match request.extensions().get() {
        Some(ConnectionTrust::Node(key)) => Access::Node(*key),
        _ => Access::None,
    }
}

/// Authenticates a request while the node belongs to no cluster and knows only the admin token.
pub(super) fn admit_early(
    guard: &AuthPolicy,
    need: Permission,
    request: &Request,
) -> Result<(), ApiError> {
    if !guard.is_closed()
        || need == Permission::Nothing && AuthPolicy::is_private(request.extensions())
    {
        return Ok(());
    }
    check_private(request)?;
    match presented(request.headers())? {
        // Other nodes must learn that this one is not ready, and not that they need a token.
        None if guard.is_node(request.extensions()) => Ok(()),
        None => Access::None.check(need),
        Some(text) if admin_key(guard, &text).is_some() => Ok(()),
        Some(_) => Err(StoreError::NoLeader.into()),
    }
}
