//! Commands that create and remove tokens, and the token of a request.

use bitacora_types::{PrincipalName, Rights, TokenId, TokenName, names};

/// The token or the certificate of a client's request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// The id of the token, or [`TokenId::CERTIFICATE`].
    pub token: TokenId,
    /// Its name, for readers of the log. The token itself may no longer exist.
    pub name: PrincipalName,
}

/// A change of the tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenChange {
    /// Creates a token.
    Create(NewToken),
    /// Removes a token. It is named by its id, because a newer token may have the same name.
    Remove {
        /// The token.
        id: TokenId,
        /// Why it is removed.
        reason: TokenRemovalReason,
    },
}

/// A token that does not exist yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewToken {
    /// Its id, a random number.
    pub id: TokenId,
    /// Its name.
    pub name: TokenName,
    /// The SHA-256 hash of its text, which only the client knows.
    pub hash: [u8; 32],
    /// What it may do.
    pub rights: Rights,
    /// When the leader proposes its removal, in milliseconds since 1970.
    pub expires_unix_ms: u64,
}

names! {
    /// Why a token is removed.
    TokenRemovalReason {
        /// An administrator has revoked it.
        Revoked = "revoked",
        /// Its time has passed.
        Expired = "expired",
    }
}

/// What a [`TokenChange`] did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenOutcome {
    /// The token was created or removed.
    Applied,
    /// Another token has this name or this id. Nothing changed.
    Exists,
    /// The token limit is reached. Nothing changed.
    TooMany,
    /// There is no such token. Nothing changed.
    NotFound,
}
