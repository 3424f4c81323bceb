//! The token format: what a client presents, and how a node verifies it.
//!
//! ```text
//! bita_ | id: 16 hexadecimal digits | 32 random bytes: 64 digits | CRC-32C of all before: 8 digits
//! ```
//! The fixed prefix and the checksum let secret scanners find a leaked token offline. Nodes store
//! only the SHA-256 of the text. A slow hash would protect a password, but nobody can guess 256
//! random bits.

use std::fmt::{self, Write};

use aws_lc_rs::digest;
use aws_lc_rs::rand::{SecureRandom, SystemRandom};

/// The prefix of every token.
const PREFIX: &str = "bita_";
const ID_DIGITS: usize = 16;
const SECRET_BYTES: usize = 32;
const CHECKSUM_DIGITS: usize = 8;
const LENGTH: usize = PREFIX.len() + ID_DIGITS + 2 * SECRET_BYTES + CHECKSUM_DIGITS;

/// A token, as its client presents it.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenText(String);

/// The token is malformed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "malformed token: expected bita_ and {} hexadecimal digits. Part of it may \
     be missing, or a character may have changed",
    LENGTH - PREFIX.len()
)]
pub struct ParseTokenError;

/// The system's random number generator failed.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the system's random number generator failed")]
pub struct RngError;

impl TokenText {
    /// A new token with a random secret. `id` names it in the log.
    ///
    /// # Errors
    /// The system's random number generator failed.
    pub fn generate(id: u64) -> Result<Self, RngError> {
        let mut secret = [0; SECRET_BYTES];
        SystemRandom::new()
            .fill(&mut secret)
            .map_err(|_| RngError)?;
        Ok(Self::new(id, &secret))
    }

    pub(super) fn new(id: u64, secret: &[u8; SECRET_BYTES]) -> Self {
        let mut text = format!("{PREFIX}{id:016x}");
        for byte in secret {
            // Writing to a String cannot fail.
            let _ = write!(text, "{byte:02x}");
        }
        let checksum = crc32c::crc32c(text.as_bytes());
        let _ = write!(text, "{checksum:08x}");
        Self(text)
    }

    /// Validates the format and the checksum.
    ///
    /// # Errors
    /// The prefix, the length, a digit or the checksum is wrong.
    pub fn parse(text: &str) -> Result<Self, ParseTokenError> {
        let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let digits = text.strip_prefix(PREFIX).ok_or(ParseTokenError)?;
        if text.len() != LENGTH || !digits.bytes().all(is_hex) {
            return Err(ParseTokenError);
        }
        let (payload, checksum) = text
            .split_at_checked(LENGTH - CHECKSUM_DIGITS)
            .ok_or(ParseTokenError)?;
        if format!("{:08x}", crc32c::crc32c(payload.as_bytes())) != checksum {
            return Err(ParseTokenError);
        }
        Ok(Self(text.to_owned()))
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The id of the token in the log.
    pub fn id(&self) -> u64 {
        let id = self.0.get(PREFIX.len()..PREFIX.len() + ID_DIGITS);
        id.and_then(|id| u64::from_str_radix(id, 16).ok())
            .unwrap_or_default()
    }

    /// What nodes store of the token.
    pub fn hash(&self) -> [u8; 32] {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest::digest(&digest::SHA256, self.0.as_bytes()).as_ref());
        hash
    }

    /// Whether this token has the given hash. Not constant-time: timing could leak only parts of
    /// the hash, which does not reveal the token.
    pub fn matches_hash(&self, hash: &[u8; 32]) -> bool {
        self.hash() == *hash
    }
}

/// Shows only which token it is.
impl fmt::Debug for TokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenText({:016x})", self.id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_identifies_a_token_and_checksum_detects_a_changed_character() {
        let one = TokenText::generate(7).unwrap();
        let other = TokenText::generate(7).unwrap();
        assert_eq!((one.id(), one.as_str().len()), (7, LENGTH));
        assert_eq!(TokenText::parse(one.as_str()), Ok(one.clone()));
        assert!(one.matches_hash(&one.hash()) && !one.matches_hash(&other.hash()));
        assert!(!format!("{one:?}").contains(&one.as_str()[21..]));
        for position in 0..LENGTH {
            let mut wrong = one.as_str().to_owned();
            let digit = if &wrong[position..=position] == "0" {
                "1"
            } else {
                "0"
            };
            wrong.replace_range(position..=position, digit);
            assert_eq!(TokenText::parse(&wrong), Err(ParseTokenError), "{position}");
        }
        for wrong in [
            "",
            "bita_",
            "é",
            &one.as_str().to_uppercase(),
            &one.as_str()[1..],
        ] {
            assert_eq!(TokenText::parse(wrong), Err(ParseTokenError), "{wrong}");
        }
    }
}
