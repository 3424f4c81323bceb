//! The types of a token: [`TokenId`], [`TokenName`] and [`Rights`]. Also [`PrincipalName`].

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use super::{KEY_MAX_BYTES, ValidationError, is_valid_name, names};

/// Maximum number of prefixes in the rights of a token.
pub const PREFIXES_MAX: usize = 100;

/// The id of a token, a random number. As text it has 16 hexadecimal digits.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct TokenId(u64);

impl TokenId {
    /// The id of the admin token, which is derived from the cluster secret. It is never replicated.
    pub const ADMIN: Self = Self(0);

    /// Stands for every client certificate. No token has it.
    pub const CERTIFICATE: Self = Self(u64::MAX);

    const DECLARED_BIT: u64 = 1 << 63;

    /// The id of a declared token, from a random number. A cluster never issues such an id.
    pub const fn declared(random: u64) -> Self {
        Self(Self::DECLARED_BIT | random >> 2)
    }

    /// Whether its token comes from a credentials file.
    pub const fn is_declared(self) -> bool {
        self.0 & Self::DECLARED_BIT != 0 && self.0 != Self::CERTIFICATE.0
    }

    /// Wraps the number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// The number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The name of a token, chosen by an administrator. Unique among the tokens of a cluster. Cloning
/// is cheap.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenName(Arc<str>);

impl TokenName {
    /// The name of the token with [`TokenId::ADMIN`].
    pub fn admin() -> Self {
        Self("admin".into())
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for TokenName {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Self, ValidationError> {
        if is_valid_name(text) {
            Ok(Self(text.into()))
        } else {
            Err(ValidationError::TokenName(text.to_owned()))
        }
    }
}

impl fmt::Display for TokenName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Who has sent a request: the name of its token, or `cert:` and the common name of its client
/// certificate. No token name has a colon. At most 255 printable ASCII characters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PrincipalName(Arc<str>);

impl PrincipalName {
    /// Maximum length.
    pub const MAX_BYTES: usize = 255;
    const CERTIFICATE_PREFIX: &str = "cert:";

    /// Percent-encodes spaces and what is not ASCII, and truncates the result.
    pub fn for_certificate(common_name: &[u8]) -> Self {
        const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');
        let encoded = percent_encode(common_name, ENCODED);
        let mut name = format!("{}{encoded}", Self::CERTIFICATE_PREFIX);
        name.truncate(Self::MAX_BYTES);
        Self(name.into())
    }

    /// Whether it names a client certificate.
    pub fn is_certificate(&self) -> bool {
        self.0.starts_with(Self::CERTIFICATE_PREFIX)
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<TokenName> for PrincipalName {
    fn from(name: TokenName) -> Self {
        Self(name.0)
    }
}

impl FromStr for PrincipalName {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Self, ValidationError> {
        let is_printable =
            text.len() <= Self::MAX_BYTES && text.bytes().all(|byte| byte.is_ascii_graphic());
        if is_printable && text.starts_with(Self::CERTIFICATE_PREFIX) {
            return Ok(Self(text.into()));
        }
        text.parse::<TokenName>().map(Self::from)
    }
}

impl fmt::Display for PrincipalName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

names! {
    /// What a token may do with keys.
    Right {
        /// Reading them, also in a condition.
        Read = "read",
        /// Setting and removing them.
        Write = "write",
    }
}

/// The first bytes of some keys. All keys begin with the empty prefix.
pub type Prefix = Box<[u8]>;

/// What a token may do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Rights {
    /// The keys that it may read.
    pub read: Vec<Prefix>,
    /// The keys that it may write. This does not include reading them.
    pub write: Vec<Prefix>,
    /// It may read metrics.
    pub metrics: bool,
    /// It may do everything.
    pub admin: bool,
}

impl Rights {
    /// All rights.
    pub const ADMIN: Self = Self {
        read: Vec::new(),
        write: Vec::new(),
        metrics: false,
        admin: true,
    };

    /// The rights of a client certificate, unless others are declared for its name.
    pub fn of_certificate() -> Self {
        let all = || vec![Prefix::default()];
        Self {
            read: all(),
            write: all(),
            metrics: true,
            admin: false,
        }
    }

    /// Whether these rights allow all that `other` allows.
    pub fn covers(&self, other: &Self) -> bool {
        self == other || other.retained_by(self) == *other
    }

    /// The rights that both have; fewer if these would need more than [`PREFIXES_MAX`] prefixes.
    #[must_use]
    pub fn limited_to(&self, limit: &Self) -> Self {
        let kept = self.retained_by(limit);
        let mut both = limit.retained_by(self);
        if kept.covers(&both) {
            return kept;
        }
        both.metrics |= kept.metrics;
        merge_prefixes(&mut both.read, &kept.read);
        merge_prefixes(&mut both.write, &kept.write);
        both.validated().unwrap_or(kept)
    }

    /// These rights without those that `limit` does not fully allow. A prefix is kept or dropped as
    /// a whole, never narrowed.
    fn retained_by(&self, limit: &Self) -> Self {
        let retain = |prefixes: &[Prefix], allowed: &[Prefix]| {
            let is_allowed = |prefix: &&Prefix| {
                limit.admin || allowed.iter().any(|start| prefix.starts_with(start))
            };
            prefixes.iter().filter(is_allowed).cloned().collect()
        };
        Self {
            read: retain(&self.read, &limit.read),
            write: retain(&self.write, &limit.write),
            metrics: self.metrics && (limit.metrics || limit.admin),
            admin: self.admin && limit.admin,
        }
    }

    /// Checks the number of the prefixes and their lengths.
    ///
    /// # Errors
    /// There are more than [`PREFIXES_MAX`] prefixes, or one is longer than a key can be.
    pub fn validated(self) -> Result<Self, ValidationError> {
        let count = self.read.len().saturating_add(self.write.len());
        if count > PREFIXES_MAX {
            return Err(ValidationError::TooManyPrefixes(count));
        }
        let mut lengths = self
            .read
            .iter()
            .chain(&self.write)
            .map(|prefix| prefix.len());
        match lengths.find(|length| *length > KEY_MAX_BYTES) {
            Some(long) => Err(ValidationError::KeyTooLong(long)),
            None => Ok(self),
        }
    }
}

/// Adds `more` to `prefixes`, which are then sorted and without duplicates.
fn merge_prefixes(prefixes: &mut Vec<Prefix>, more: &[Prefix]) {
    prefixes.extend_from_slice(more);
    prefixes.sort();
    prefixes.dedup();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_has_at_most_100_prefixes_none_longer_than_a_key() {
        let rights = |count: usize, length: usize| {
            let prefix: Prefix = vec![b'a'; length].into();
            let read = vec![prefix.clone(); count / 2];
            let write = vec![prefix; count - count / 2];
            Rights {
                read,
                write,
                ..Rights::default()
            }
            .validated()
        };
        assert!(rights(PREFIXES_MAX, KEY_MAX_BYTES).is_ok());
        assert_eq!(
            rights(PREFIXES_MAX + 1, 0),
            Err(ValidationError::TooManyPrefixes(PREFIXES_MAX + 1))
        );
        assert_eq!(
            rights(1, KEY_MAX_BYTES + 1),
            Err(ValidationError::KeyTooLong(KEY_MAX_BYTES + 1))
        );
    }

    #[test]
    fn every_common_name_gives_a_valid_principal_that_no_token_has() {
        let name = |common_name: &str| PrincipalName::for_certificate(common_name.as_bytes());
        assert_eq!(
            name("system:api server\n").as_str(),
            "cert:system:api%20server%0A"
        );
        for common_name in ["", "admin", "100%", &"ñ".repeat(300)] {
            let name = name(common_name);
            assert_eq!(name.as_str().parse(), Ok(name.clone()));
            assert!(name.as_str().parse::<TokenName>().is_err());
        }
    }

    #[test]
    fn a_token_is_named_like_a_node() {
        assert_eq!("ci-1".parse::<TokenName>().unwrap().as_str(), "ci-1");
        for wrong in ["", "a b", "a/b", &"x".repeat(64)] {
            assert!(wrong.parse::<TokenName>().is_err(), "{wrong:?}");
        }
    }
}
