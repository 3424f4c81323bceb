//! The type [`Key`].
//!
//! Each write compares about a dozen keys in the map of all keys. Most keys are short, and their
//! bytes are stored inside the map itself: following a pointer to them costs more than the
//! comparison.

use std::borrow::{Borrow, Cow};
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;

use super::{KEY_MAX_BYTES, ValidationError};

/// Maximum length of a short key in bytes. With its length and the tag of the enum, it makes
/// [`Key`] 24 bytes large: a long key needs as much for its pointer, its length and the tag.
const INLINE_BYTES: usize = 22;

/// A key: 1 to [`KEY_MAX_BYTES`] bytes, which are usually UTF-8 text. Ordered by its bytes. Cloning
/// is cheap.
#[derive(Clone)]
pub struct Key(Repr);

#[derive(Clone)]
enum Repr {
    Inline {
        length: u8,
        bytes: [u8; INLINE_BYTES],
    },
    Heap(Arc<[u8]>),
}

/// A short key as integers, which have the same order as its bytes and need no call of `memcmp`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SortKey {
    /// The first 16 bytes of the inline buffer.
    head: u128,
    /// Its last 8 bytes, which overlap with `head`.
    tail: u64,
    /// The bytes after the key are zero, so the length decides between `a` and `a\0`.
    length: u8,
}

impl Key {
    /// Creates a key from a copy of the bytes.
    ///
    /// # Errors
    /// The key is empty, or longer than [`KEY_MAX_BYTES`].
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self, ValidationError> {
        let bytes = bytes.as_ref();
        if bytes.is_empty() {
            return Err(ValidationError::KeyEmpty);
        }
        if bytes.len() > KEY_MAX_BYTES {
            return Err(ValidationError::KeyTooLong(bytes.len()));
        }
        Ok(Self(Repr::from_slice(bytes)))
    }

    /// The key as text. Bytes that are not UTF-8 become replacement characters.
    pub fn to_string_lossy(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.as_bytes())
    }

    /// The key's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Repr::Inline { length, bytes } => bytes.get(..usize::from(*length)).unwrap_or_default(),
            Repr::Heap(bytes) => bytes,
        }
    }
}

impl Repr {
    fn from_slice(key: &[u8]) -> Self {
        let mut bytes = [0; INLINE_BYTES];
        match (bytes.get_mut(..key.len()), u8::try_from(key.len())) {
            (Some(target), Ok(length)) => {
                target.copy_from_slice(key);
                Self::Inline { length, bytes }
            }
            _ => Self::Heap(key.into()),
        }
    }

    /// `None` for a long key.
    fn sort_key(&self) -> Option<SortKey> {
        let Self::Inline { length, bytes } = self else {
            return None;
        };
        Some(SortKey {
            head: u128::from_be_bytes(*bytes.first_chunk()?),
            tail: u64::from_be_bytes(*bytes.last_chunk()?),
            length: *length,
        })
    }
}

impl FromStr for Key {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Self, ValidationError> {
        Self::new(text)
    }
}

/// Keys are compared by their bytes, so a map can be searched with bytes.
impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (self.0.sort_key(), other.0.sort_key()) {
            (Some(one), Some(other)) => one.cmp(&other),
            _ => self.as_bytes().cmp(other.as_bytes()),
        }
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Key").field(&self.to_string_lossy()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_one_to_4096_bytes() {
        assert_eq!(Key::new(""), Err(ValidationError::KeyEmpty));
        assert!(Key::new("k".repeat(KEY_MAX_BYTES)).is_ok());
        let long = "k".repeat(KEY_MAX_BYTES + 1);
        assert_eq!(
            Key::new(long),
            Err(ValidationError::KeyTooLong(KEY_MAX_BYTES + 1))
        );
        assert_eq!(Key::new(b"a\xff").unwrap().as_bytes(), b"a\xff");
    }

    #[test]
    fn keys_that_differ_in_one_byte_or_in_zeros_at_their_end_are_ordered_like_their_bytes() {
        let mut all = Vec::new();
        for zeros in 0..=INLINE_BYTES + 1 {
            for end in [&[0][..], &[1], &[0x80], &[1, 0], &[1, 0xff]] {
                all.push(Key::new([&vec![0; zeros], end].concat()).unwrap());
            }
        }
        for (one, other) in all
            .iter()
            .flat_map(|one| all.iter().map(move |other| (one, other)))
        {
            assert_eq!(
                one.cmp(other),
                one.as_bytes().cmp(other.as_bytes()),
                "{one:?} {other:?}"
            );
        }
    }

    #[test]
    fn short_and_long_keys_are_one_order() {
        let lengths = [
            1,
            INLINE_BYTES - 1,
            INLINE_BYTES,
            INLINE_BYTES + 1,
            255,
            256,
            KEY_MAX_BYTES,
        ];
        let texts: Vec<_> = ["a", "b"]
            .iter()
            .flat_map(|c| lengths.map(|n| c.repeat(n)))
            .collect();
        let keys: Vec<Key> = texts.iter().map(|text| text.parse().unwrap()).collect();
        assert!(keys.is_sorted());
        for (key, text) in keys.iter().zip(&texts) {
            assert_eq!(key.to_string_lossy(), *text);
            assert_eq!(keys.iter().filter(|other| *other == key).count(), 1);
        }
    }
}
