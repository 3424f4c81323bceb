//! Parses the bearer token of a request and resolves its access.

use std::time::Duration;

use axum::http::{HeaderMap, header};
use bitacora_security::certificates::CertificateAuthority;
use bitacora_security::keyring::Keyring;
use bitacora_security::secret::KeyId;
use bitacora_security::token::TokenText;
use bitacora_types::TokenId;
use tokio::time::{Instant, sleep};

use super::access::{Access, DATA_MAX_AGE, Permission, unauthenticated_error};
use super::policy::AuthPolicy;
use crate::api::App;
use crate::api::common::error::ApiError;
use crate::store::{Consistency, ErrorCode};

/// How long a node that does not know a token waits for newer data.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between checks of the node's staleness.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Parses the token in the `Authorization` header, if there is one.
pub(crate) fn parse_authorization(headers: &HeaderMap) -> Result<Option<TokenText>, ApiError> {
    let mut all = headers.get_all(header::AUTHORIZATION).iter();
    let Some(credentials) = all.next() else { return Ok(None) };
    let credentials = credentials.to_str().ok().map(str::trim);
    // Clients of etcd send only the token.
    let words = credentials
        .map(|credentials| credentials.split_once(' ').unwrap_or(("Bearer", credentials)));
    let text = words.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer"));
    match text {
        Some((_, text)) if all.next().is_none() => TokenText::parse(text.trim())
            .map(Some)
            .map_err(|reason| unauthenticated_error(&reason.to_string())),
        _ => Err(unauthenticated_error("expected one header Authorization with the scheme Bearer")),
    }
}

/// Finds the key of the cluster secret from which this admin token is derived.
pub(crate) fn find_admin_key(policy: &AuthPolicy, text: &TokenText) -> Option<KeyId> {
    let keys = policy.keyring().map(Keyring::current_tls);
    let keys = keys.as_ref().map_or(&[][..], |tls| tls.secret().keys());
    keys.iter()
        .find(|key| text.matches_hash(&key.admin_token().hash()))
        .map(CertificateAuthority::id)
}

/// Finds a token. A request that needs none does not wait: it may be a health check.
pub(crate) async fn resolve_access(
    app: &App,
    permission: Permission,
    credentials: Result<Option<TokenText>, ApiError>,
) -> Result<Access, ApiError> {
    let Some(text) = credentials? else { return Ok(Access::Anonymous) };
    let (id, may_wait) = (TokenId::new(text.id()), permission != Permission::Public);
    let deadline = Instant::now() + if may_wait { CATCH_UP_TIMEOUT } else { Duration::ZERO };
    let unknown = || {
        unauthenticated_error(
            "this token is not valid: it has expired, was revoked or never existed",
        )
    };
    if id == TokenId::ADMIN {
        return find_admin_key(&app.auth, &text).map(Access::Admin).ok_or_else(unknown);
    }
    if may_wait && app.store.token(id).is_none() {
        // It may be new. Every client can send wrong tokens, but their barriers share one message.
        let barrier = app.store.read_barrier(Consistency::Linearizable, deadline);
        barrier.await.map_err(|_| partitioned_error())?;
    }
    loop {
        let age = app.store.staleness().unwrap_or(Duration::MAX);
        match app.store.token(id) {
            Some(token) if text.matches_hash(&token.hash) => {
                // Monitoring matters most when there is no leader.
                if age < DATA_MAX_AGE || permission == Permission::Metrics {
                    return Ok(Access::Token(id, token));
                }
            }
            _ => return Err(unknown()),
        }
        if Instant::now() >= deadline {
            return Err(partitioned_error());
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn partitioned_error() -> ApiError {
    let reason = "this node is cut off, so it cannot know whether the token is still valid; ask \
               another node";
    ApiError::new(ErrorCode::NotReady, reason).with_retry_after(Duration::from_secs(1))
}
