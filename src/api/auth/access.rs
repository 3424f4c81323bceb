//! Authorization: `authenticate` determines the [`Access`] of a request, and handlers check keys
//! against it.
//!
//! # Invariants
//! - A handler gets the keys of a request only as [`RequestedKeys`], so it cannot forget to
//!   check them.
//! - An error says which right is missing, never whether a key exists.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use bitacora_security::secret::KeyId;
use bitacora_state::command::txn::KeyRange;
use bitacora_state::command::{Denied, Principal};
use bitacora_state::{Action, HistoryItem, Owner};
use bitacora_types::{Key, PrincipalName, Right, Rights, TokenId, TokenName};

use crate::api::app::App;
use crate::api::common::error::ApiError;
use crate::store::{ErrorCode, LeaseReport, StoreError, Token, TokenLookup};

/// If the data of a node is older than this, the node may have missed a token revocation.
pub(crate) const DATA_MAX_AGE: Duration = Duration::from_secs(10);
/// How often a request without a deadline checks its token.
const REVALIDATE_INTERVAL: Duration = Duration::from_millis(500);

/// The permission that an endpoint requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    /// No token is required.
    Public,
    /// The right to read metrics.
    Metrics,
    /// A valid token.
    Authenticated,
    /// The right to read or write some key. The handler, or the store, checks which.
    AnyKey,
    /// The right to write some key. The handler, or the store, checks which.
    WriteAnyKey,
    /// The right to read all keys.
    ReadAllKeys,
    /// All rights.
    Admin,
}

/// What a request may do.
#[derive(Debug, Clone)]
pub(crate) enum Access {
    /// This node requires no token.
    AuthDisabled,
    /// The client has presented no token.
    Anonymous,
    /// The admin token, derived from this key of the cluster secret.
    Admin(KeyId),
    /// Another node, which lets this client in without a token.
    Node(KeyId),
    /// A stored token, or a certificate with declared rights.
    Token(TokenId, Arc<Token>),
    /// Another certificate from `client_ca`. Its connection is closed when it becomes invalid.
    Certificate(PrincipalName),
}

impl Access {
    /// The access of a request that is not authenticated. On a node that requires tokens, it may do
    /// nothing.
    pub(crate) fn unauthenticated(app: &App) -> Self {
        if app.auth.requires_auth() {
            Self::Anonymous
        } else {
            Self::AuthDisabled
        }
    }

    /// Whether this node requires a token, and the client has not presented a valid one.
    pub(crate) const fn is_anonymous(&self) -> bool {
        matches!(self, Self::Anonymous)
    }

    /// Checks that the client may use an endpoint.
    ///
    /// # Errors
    /// `unauthenticated` without a token, and `permission_denied` if a right is missing.
    pub(crate) fn check(&self, permission: Permission) -> Result<(), ApiError> {
        match self {
            Self::AuthDisabled | Self::Admin(_) | Self::Node(_) => Ok(()),
            Self::Anonymous if permission == Permission::Public => Ok(()),
            Self::Anonymous => Err(unauthenticated_error("this request needs a token")),
            Self::Certificate(_) => require_right(permission != Permission::Admin, "admin"),
            Self::Token(_, token) => {
                let rights = &token.rights;
                let may_write = rights.admin || !rights.write.is_empty();
                match permission {
                    Permission::Public | Permission::Authenticated => Ok(()),
                    Permission::Metrics => require_right(rights.admin || rights.metrics, "metrics"),
                    Permission::AnyKey => {
                        require_right(may_write || !rights.read.is_empty(), "read or write")
                    }
                    Permission::WriteAnyKey => require_right(may_write, "write"),
                    Permission::ReadAllKeys => self.check_keys(Right::Read, &KeyRange::all()),
                    Permission::Admin => require_right(rights.admin, "admin"),
                }
            }
        }
    }

    /// Checks that the client has a right for these keys.
    ///
    /// # Errors
    /// `unauthenticated` without a token, and `permission_denied` if the token lacks the right for
    /// any of the keys.
    pub(crate) fn check_keys(&self, right: Right, keys: &KeyRange) -> Result<(), ApiError> {
        match self {
            Self::AuthDisabled | Self::Admin(_) | Self::Node(_) | Self::Certificate(_) => Ok(()),
            Self::Anonymous => Err(unauthenticated_error("this request needs a token")),
            Self::Token(_, token) if keys.is_allowed(right, &token.rights) => Ok(()),
            Self::Token(..) => Err(StoreError::PermissionDenied(Denied::Keys {
                right,
                keys: keys.clone(),
            })
            .into()),
        }
    }

    /// Checks that the token is still valid, and has lost no right. Call it before sending a
    /// response that was built after the first check.
    ///
    /// # Errors
    /// [`StoreError::PermissionDenied`] if the token has expired, was revoked or has lost a right.
    /// [`StoreError::Stale`] if the data of this node is too old to know.
    pub(crate) fn revalidate(&self, app: &App) -> Result<(), StoreError> {
        let is_valid = match self {
            Self::AuthDisabled | Self::Anonymous => true,
            Self::Certificate(name) => match app.store.find_certificate(name) {
                TokenLookup::Found(current) => current.rights.covers(&Rights::of_certificate()),
                TokenLookup::Pending(declared) => declared.covers(&Rights::of_certificate()),
                // No rights are declared for this name, so it still has the default rights.
                // Without declared rights, a certificate has the default ones.
                TokenLookup::Absent => true,
            },
            Self::Admin(key) | Self::Node(key) => app.auth.trusts_key(*key),
            Self::Token(id, token) => {
                // A node whose data is this old may have missed the revocation of the token.
                if let Some(age) = app.store.staleness()
                    && age >= DATA_MAX_AGE
                {
                    return Err(StoreError::Stale { age: Some(age) });
                }
                // A certificate with declared rights is a `Token` too.
                let found = if *id == TokenId::CERTIFICATE {
                    app.store.find_certificate(&token.name)
                } else {
                    app.store.find_token(*id)
                };
                match found {
                    TokenLookup::Found(current) => current.rights.covers(&token.rights),
                    TokenLookup::Pending(declared) => declared.covers(&token.rights),
                    TokenLookup::Absent => false,
                }
            }
        };
        if is_valid {
            Ok(())
        } else {
            Err(StoreError::PermissionDenied(Denied::ExpiredOrRevoked))
        }
    }

    /// Waits until [`Self::revalidate`] fails, for a request that has no deadline.
    pub(crate) async fn wait_until_invalid(&self, app: &App) -> StoreError {
        loop {
            tokio::time::sleep(REVALIDATE_INTERVAL).await;
            if let Err(error) = self.revalidate(app) {
                return error;
            }
        }
    }

    /// Waits until the token has expired or was revoked.
    pub(crate) async fn wait_until_revoked(&self, app: &App) -> StoreError {
        loop {
            if let error @ StoreError::PermissionDenied(_) = self.wait_until_invalid(app).await {
                return error;
            }
        }
    }

    /// Checks that the client may see a lease: it is its owner, or may read all keys. Removes the
    /// names of keys that it may not read.
    ///
    /// # Errors
    /// [`StoreError::PermissionDenied`] if the client may not see the lease.
    pub(crate) fn authorize_lease(
        &self,
        mut lease: LeaseReport,
    ) -> Result<LeaseReport, StoreError> {
        let Self::Token(_, token) = self else {
            return Ok(lease);
        };
        let may_read = |keys: &KeyRange| keys.is_allowed(Right::Read, &token.rights);
        if lease.owner != Owner::from(&token.name) && !may_read(&KeyRange::all()) {
            let keys = KeyRange::all();
            return Err(StoreError::PermissionDenied(Denied::Keys {
                right: Right::Read,
                keys,
            }));
        }
        lease.keys.retain(|key| may_read(&key.into()));
        Ok(lease)
    }

    /// Whether the client may see a part of a record.
    pub(crate) fn may_see(&self, item: &HistoryItem) -> bool {
        let header = item.header();
        let needs_admin = header.action.needs_admin();
        let token = match self {
            Self::AuthDisabled | Self::Admin(_) | Self::Node(_) => return true,
            Self::Anonymous => return false,
            Self::Certificate(_) => return !needs_admin,
            Self::Token(_, token) if token.rights.admin => return true,
            Self::Token(_, token) => token,
        };
        let may_read = |key: &[u8]| {
            token
                .rights
                .read
                .iter()
                .any(|prefix| key.starts_with(prefix))
        };
        // An item with a key is visible to those who may read the key. Without a key, events of the
        // cluster are visible to every token, and other records to their author and to those who
        // may read all keys, which is the empty prefix.
        match (item.key(), &header.action) {
            (Some(key), _) => may_read(key.as_bytes()),
            (
                None,
                Action::Leader(_)
                | Action::Upgrade(_)
                | Action::Retention { .. }
                | Action::Restore { .. },
            ) => true,
            (None, _) => {
                !needs_admin && (header.author.as_str() == token.name.as_str() || may_read(b""))
            }
        }
    }

    /// Equal for two clients only if [`Self::may_see`] is the same for them.
    pub(crate) fn cache_key(&self) -> String {
        let rights = match self {
            Self::Token(_, token) => Some(&token.rights),
            _ => None,
        };
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(rights);
        format!("{:?} {hash}", self.principal())
    }

    /// The name of the client's token or certificate.
    pub(crate) fn principal_name(&self) -> Option<PrincipalName> {
        self.principal().map(|principal| principal.name)
    }

    /// The principal to record in the log.
    pub(crate) fn principal(&self) -> Option<Principal> {
        let (token, name) = match self {
            Self::AuthDisabled | Self::Anonymous | Self::Node(_) => return None,
            Self::Admin(_) => (TokenId::ADMIN, TokenName::admin().into()),
            Self::Token(id, token) => (*id, token.name.clone()),
            Self::Certificate(name) => (TokenId::CERTIFICATE, name.clone()),
        };
        Some(Principal { token, name })
    }
}

fn require_right(is_granted: bool, right: &str) -> Result<(), ApiError> {
    if is_granted {
        return Ok(());
    }
    let detail = format!("this needs a token with the right {right}");
    Err(ApiError::new(ErrorCode::PermissionDenied, detail))
}

/// The error for a request without a valid token.
pub(crate) fn unauthenticated_error(reason: &str) -> ApiError {
    let detail = format!(
        "{reason}. Send the header Authorization: Bearer TOKEN; `bitacora login` does that for the \
         command line. An administrator creates tokens with `bitacora token create`"
    );
    let scheme = axum::http::header::WWW_AUTHENTICATE;
    ApiError::new(ErrorCode::Unauthenticated, detail).with_header(scheme, "Bearer")
}

/// Keys that a client has named.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequestedKeys<T>(pub(crate) T);

impl RequestedKeys<Key> {
    /// The key, if the client may read it.
    ///
    /// # Errors
    /// Those of [`Access::check_keys`].
    pub(crate) fn authorize_read(self, access: &Access) -> Result<Key, ApiError> {
        access.check_keys(Right::Read, &KeyRange::from(&self.0))?;
        Ok(self.0)
    }

    /// The key, for a command: the store checks all commands.
    pub(crate) fn unchecked_for_command(self) -> Key {
        self.0
    }
}

impl RequestedKeys<KeyRange> {
    /// The keys, if the client may read them.
    ///
    /// # Errors
    /// Those of [`Access::check_keys`].
    pub(crate) fn authorize_read(self, access: &Access) -> Result<KeyRange, ApiError> {
        access.check_keys(Right::Read, &self.0)?;
        Ok(self.0)
    }

    /// The keys, for a reader that checks each one with [`Access::may_see`]; `None` for all keys.
    ///
    /// # Errors
    /// The keys are not all keys, and the client may read none of them.
    pub(crate) fn authorize_overlap(self, access: &Access) -> Result<Option<KeyRange>, ApiError> {
        if self.0 == KeyRange::all() {
            return Ok(None);
        }
        if let Access::Token(_, token) = access
            && token
                .rights
                .read
                .iter()
                .any(|prefix| self.0.overlaps(&KeyRange::prefix(prefix.to_vec())))
        {
            return Ok(Some(self.0));
        }
        self.authorize_read(access).map(Some)
    }
}
