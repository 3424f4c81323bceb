//! The owner of a lease or of an idempotency key.

use bitacora_types::PrincipalName;
use xxhash_rust::xxh3::xxh3_64;

use crate::command::Principal;

/// The XXH3 hash of a principal's name, so a token that replaces another one owns the same
/// things. Only administrators choose names. The default owner stands for all other clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner(pub(crate) u64);

impl From<&PrincipalName> for Owner {
    fn from(name: &PrincipalName) -> Self {
        Self(xxh3_64(name.as_str().as_bytes()))
    }
}

impl From<Option<&Principal>> for Owner {
    fn from(principal: Option<&Principal>) -> Self {
        principal
            .map(|principal| Self::from(&principal.name))
            .unwrap_or_default()
    }
}
