//! Commands that change tokens, and the token of a request.

use bitacora_types::{PrincipalName, Rights, TokenId, TokenName};
use xxhash_rust::xxh3::xxh3_64;

use super::Format;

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
    /// Gives a token another expiry.
    Renew {
        id: TokenId,
        /// Its new expiry.
        expiry: TokenExpiry,
    },
    /// Creates a token with the name of an existing one. Both are valid until the old one expires.
    Rotate {
        /// The existing token.
        old: TokenId,
        /// The new expiry of all existing tokens with its name, unless they expire earlier.
        old_expiry: TokenExpiry,
        /// The token that replaces it.
        new: Box<NewToken>,
    },
    /// Makes this the newest token of its name, or changes its rights. Changes nothing if the token
    /// was removed before.
    Declare {
        /// As for a rotation. The other tokens of the name also lose the rights that it lacks.
        old_expiry: TokenExpiry,
        /// A token whose id is [declared](TokenId::declared).
        new: Box<NewToken>,
    },
    /// Removes all tokens with this name.
    Revoke {
        /// Their name.
        name: TokenName,
    },
    /// Removes a token and those that it has replaced, unless it was renewed after the leader has
    /// found it expired.
    Expire {
        id: TokenId,
        /// The expiry that the leader has found, in milliseconds since 1970.
        expires_unix_ms: u64,
    },
    /// Accepts a token that was made anonymously.
    Keep {
        id: TokenId,
        /// The administrator who accepts it.
        by: PrincipalName,
    },
    /// Refuses a declared token until it is resumed.
    Suspend { id: TokenId },
    /// Accepts a suspended token again.
    Resume { id: TokenId },
}

impl TokenChange {
    /// The administrator who gets a valid token by this change.
    pub(crate) fn administrator(&self) -> Option<&PrincipalName> {
        let maker = match self {
            Self::Keep { by, .. } => return Some(by),
            Self::Create(new) => &new.maker,
            Self::Rotate { new, .. } => &new.maker,
            Self::Renew { .. }
            | Self::Declare { .. }
            | Self::Revoke { .. }
            | Self::Expire { .. }
            | Self::Suspend { .. }
            | Self::Resume { .. } => {
                return None;
            }
        };
        match maker {
            Some(Maker::Admin(name)) => Some(name),
            Some(Maker::Anonymous | Maker::KeptBy(_)) | None => None,
        }
    }

    /// The oldest format that has it.
    pub(super) fn format(&self) -> Format {
        match self {
            Self::Suspend { .. } | Self::Resume { .. } => Format::SUSPENSIONS,
            Self::Keep { .. } => Format::TOKEN_MAKERS,
            Self::Create(new) if new.maker.is_some() => Format::TOKEN_MAKERS,
            Self::Rotate { new, .. } | Self::Declare { new, .. } if new.maker.is_some() => {
                Format::TOKEN_MAKERS
            }
            Self::Declare { .. } => Format::DECLARATIONS,
            Self::Create(_)
            | Self::Renew { .. }
            | Self::Rotate { .. }
            | Self::Revoke { .. }
            | Self::Expire { .. } => Format::OLDEST,
        }
    }
}

/// Who has made a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Maker {
    /// The administrator with this name.
    Admin(PrincipalName),
    /// A client that has not shown the right `admin`, on a node that requires no token.
    Anonymous,
    /// Such a client, and this administrator has accepted the token since.
    KeptBy(PrincipalName),
}

/// When a token expires.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TokenExpiry {
    /// The lifetime that it has got, in milliseconds.
    pub ttl_ms: u64,
    /// When the leader proposes its removal, in milliseconds since 1970.
    pub unix_ms: u64,
}

impl TokenExpiry {
    /// The expiry of a declared token, until another one replaces it.
    pub const NEVER: Self = Self {
        ttl_ms: 0,
        unix_ms: u64::MAX,
    };
}

/// A token that does not exist yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewToken {
    /// Its id, a random number.
    pub id: TokenId,
    pub name: PrincipalName,
    /// The SHA-256 hash of its text, which only the client knows.
    pub hash: [u8; 32],
    /// What it may do.
    pub rights: Rights,
    /// When it expires.
    pub expiry: TokenExpiry,
    /// `None` for a declared token, and for one of a release before 0.4.0.
    pub maker: Option<Maker>,
}

impl NewToken {
    /// The rights of the client certificates with this name, as a token that has no text.
    pub fn for_certificate(name: PrincipalName, rights: Rights) -> Self {
        let [id, _] = certificate_token_ids(&name);
        Self {
            id,
            name,
            hash: [0; 32],
            rights,
            expiry: TokenExpiry::NEVER,
            maker: None,
        }
    }
}

/// The ids of the tokens that can have the rights of a certificate, in order: that of its name, and
/// that of the name `*`, which stands for all others.
pub fn certificate_token_ids(name: &PrincipalName) -> [TokenId; 2] {
    [name.as_str(), "cert:*"].map(|name| TokenId::declared(xxh3_64(name.as_bytes())))
}

/// What a [`TokenChange`] did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenOutcome {
    /// The tokens were changed.
    Applied,
    /// Another token has this name or this id. Nothing changed.
    Exists,
    /// The token limit is reached. Nothing changed.
    TooMany,
    /// There is no such token any more. Nothing changed.
    NotFound,
}
