//! Parses the bearer token of a request, and resolves the access of a token or a certificate.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, header};
use bitacora_security::certificates::CertificateAuthority;
use bitacora_security::secret::KeyId;
use bitacora_security::token::TokenText;
use bitacora_state::command::Principal;
use bitacora_types::{PrincipalName, TokenId, TokenName};
use tokio::time::{Instant, sleep};

use super::access::{Access, DATA_MAX_AGE, Permission, unauthenticated_error};
use crate::api::app::App;
use crate::api::app::auth_policy::AuthPolicy;
use crate::api::common::error::ApiError;
use crate::store::{Consistency, ErrorCode, Token, TokenLookup};

/// How long a node that does not know a token waits for newer data.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between checks of the node's staleness.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const INVALID_TOKEN: &str =
    "this token is not valid: it has expired, was revoked or suspended, or never existed";

/// Parses the token in the `Authorization` header, if there is one.
///
/// # Errors
/// `unauthenticated` if the header is repeated, has another scheme than `Bearer`, or has a
/// malformed token.
pub(crate) fn parse_authorization(headers: &HeaderMap) -> Result<Option<TokenText>, ApiError> {
    let mut all = headers.get_all(header::AUTHORIZATION).iter();
    let Some(credentials) = all.next() else {
        return Ok(None);
    };
    match bearer_token(credentials) {
        Some(text) if all.next().is_none() => TokenText::parse(text)
            .map(Some)
            .map_err(|reason| unauthenticated_error(&reason.to_string())),
        _ => Err(unauthenticated_error(
            "expected one header Authorization with the scheme Bearer",
        )),
    }
}

/// The token in a value of `Authorization`. `None` if the value is not text or has another scheme.
fn bearer_token(credentials: &HeaderValue) -> Option<&str> {
    let credentials = credentials.to_str().ok()?.trim();
    match credentials.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("Bearer") => Some(token.trim()),
        Some(_) => None,
        // Clients of etcd send only the token.
        None => Some(credentials),
    }
}

/// Finds the key of the cluster secret from which this admin token is derived.
pub(crate) fn find_admin_key(policy: &AuthPolicy, text: &TokenText) -> Option<KeyId> {
    let tls = policy.keyring()?.current_tls();
    tls.secret()
        .keys()
        .iter()
        .find(|key| text.matches_hash(&key.admin_token().hash()))
        .map(CertificateAuthority::id)
}

/// Finds the access of a token. A request that needs none does not wait for newer data, because it
/// may be a health check.
///
/// # Errors
/// The error in `credentials`; `unauthenticated` if the token is not valid; `not_ready` if this
/// node is cut off, or the declared rights of the token are not applied yet.
pub(crate) async fn resolve_access(
    app: &App,
    permission: Permission,
    credentials: Result<Option<TokenText>, ApiError>,
) -> Result<Access, ApiError> {
    let Some(text) = credentials? else {
        return Ok(Access::Anonymous);
    };
    let id = TokenId::new(text.id());
    let deadline = catch_up_deadline(permission);
    if id == TokenId::ADMIN {
        return find_admin_key(&app.auth, &text)
            .map(Access::Admin)
            .ok_or_else(invalid_token_error);
    }
    let is_usable = app
        .store
        .token(id)
        .is_some_and(|token| !token.is_anonymous());
    if permission != Permission::Public && !is_usable {
        // It may have been created or kept after the state of this node. Wrong tokens cannot flood the leader,
        // because concurrent barriers share one message.
        let barrier = app.store.read_barrier(Consistency::Linearizable, deadline);
        barrier.await.map_err(|_| partitioned_error())?;
    }
    let find = || match app.store.find_token(id) {
        TokenLookup::Found(token) if !text.matches_hash(&token.hash) => TokenLookup::Absent,
        found => found,
    };
    let token = wait_for_token(app, permission, find, deadline).await?;
    let token = token.ok_or_else(invalid_token_error)?;
    if token.is_anonymous() && app.auth.requires_auth() {
        return Err(unauthenticated_error(&format!(
            "this token was made anonymously, while the cluster required none. It is valid again \
             after an administrator has run `bitacora token keep {}`",
            token.name
        )));
    }
    Ok(Access::Token(id, token))
}

/// The token of a request to a node that requires none. Credentials of another scheme are ignored,
/// because they are for a proxy.
///
/// # Errors
/// `unauthenticated` if the token is not valid; `not_ready` if this node is cut off, and does not
/// know the token.
pub(crate) async fn find_optional_token(
    app: &App,
    headers: &HeaderMap,
) -> Result<Option<Principal>, ApiError> {
    let mut credentials = headers.get_all(header::AUTHORIZATION).iter();
    if !credentials.any(|value| bearer_token(value).is_some_and(|token| !token.is_empty())) {
        return Ok(None);
    }
    let refused = |reason: &str| {
        unauthenticated_error(&format!(
            "{reason}. This node needs no token, but a write that has one must have its author. Use \
             a valid token, or send none: unset BITACORA_TOKEN, or run `bitacora logout`"
        ))
    };
    let Some(text) =
        parse_authorization(headers).map_err(|_| refused("this token is malformed"))?
    else {
        return Ok(None);
    };
    let id = TokenId::new(text.id());
    let name = if id == TokenId::ADMIN {
        find_admin_key(&app.auth, &text).map(|_| TokenName::admin().into())
    } else {
        find_stored_token(app, id, &text).await?
    };
    let name = name.ok_or_else(|| refused(INVALID_TOKEN))?;
    Ok(Some(Principal { token: id, name }))
}

/// The name of a stored token, if `text` is valid. Catches up first if the token is unknown.
async fn find_stored_token(
    app: &App,
    id: TokenId,
    text: &TokenText,
) -> Result<Option<PrincipalName>, ApiError> {
    if app.store.token(id).is_none() {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let barrier = app.store.read_barrier(Consistency::Linearizable, deadline);
        barrier.await.map_err(|_| partitioned_error())?;
    }
    match app.store.find_token(id) {
        TokenLookup::Found(token) => Ok(text.matches_hash(&token.hash).then(|| token.name.clone())),
        TokenLookup::Pending(_) => Err(pending_error()),
        TokenLookup::Absent => Ok(None),
    }
}

/// Finds the declared rights of a certificate. If this node declares some, the certificate is
/// refused until they are applied.
///
/// # Errors
/// `not_ready` if the certificate has declared rights that are not applied yet, or that this node
/// cannot confirm because it is cut off.
pub(crate) async fn resolve_certificate(
    app: &App,
    permission: Permission,
    name: PrincipalName,
) -> Result<Access, ApiError> {
    let find = || app.store.find_certificate(&name);
    let deadline = catch_up_deadline(permission);
    match wait_for_token(app, permission, find, deadline).await? {
        Some(token) => Ok(Access::Token(TokenId::CERTIFICATE, token)),
        None => Ok(Access::Certificate(name)),
    }
}

fn catch_up_deadline(permission: Permission) -> Instant {
    let timeout = if permission == Permission::Public {
        Duration::ZERO
    } else {
        CATCH_UP_TIMEOUT
    };
    Instant::now() + timeout
}

/// Waits until the token is absent, or a state that is recent enough has it.
async fn wait_for_token(
    app: &App,
    permission: Permission,
    find: impl Fn() -> TokenLookup,
    deadline: Instant,
) -> Result<Option<Arc<Token>>, ApiError> {
    loop {
        let age = app.store.staleness().unwrap_or(Duration::MAX);
        let error: fn() -> ApiError = match find() {
            // Monitoring matters most when there is no leader.
            TokenLookup::Found(token)
                if age < DATA_MAX_AGE || permission == Permission::Metrics =>
            {
                return Ok(Some(token));
            }
            TokenLookup::Found(_) => partitioned_error,
            TokenLookup::Pending(_) => pending_error,
            TokenLookup::Absent => return Ok(None),
        };
        if Instant::now() >= deadline {
            return Err(error());
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn invalid_token_error() -> ApiError {
    unauthenticated_error(INVALID_TOKEN)
}

fn pending_error() -> ApiError {
    let reason = "this node declares the rights of this client, but the leader has not applied them \
                  yet; if this lasts, run bitacora doctor";
    ApiError::new(ErrorCode::NotReady, reason).with_retry_after(Duration::from_secs(1))
}

fn partitioned_error() -> ApiError {
    let reason = "this node is cut off, so it cannot know whether the token is still valid; ask \
               another node";
    ApiError::new(ErrorCode::NotReady, reason).with_retry_after(Duration::from_secs(1))
}
