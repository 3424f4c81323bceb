//! The types [`Value`], [`KeyEntry`] and [`IndexEntry`].
//!
//! A state has millions of entries. The nodes of its map are about 60 % full, so each byte of an
//! item takes almost two bytes of memory. For this reason, an entry is only a pointer to a buffer.
//! The buffer has a counter, its length, a [`Header`], the value and its content type. With a value
//! of 256 bytes it has 320 bytes: exactly a block of the allocator.

use std::fmt;
use std::sync::LazyLock;

use bytes::{Buf, BufMut, Bytes};
use triomphe::{Arc, ThinArc};

use super::{Index, LeaseId, VALUE_MAX_BYTES, ValidationError};

/// The highest version that fits into a [`Header`]. No key is set as often.
const VERSION_MAX: u64 = (1 << 48) - 1;

/// The length of an encoded [`ValueRef`].
const REFERENCE_BYTES: usize = 8 + 8 + 4 + 1;

/// All empty values without a content type share this buffer.
static EMPTY: LazyLock<Value> =
    LazyLock::new(|| Value(ThinArc::from_header_and_slice(Header::default(), &[])));

/// What a buffer has before the value. Only entries use the metadata and the digest.
#[derive(Clone, Copy, Default)]
struct Header {
    create_index: Index,
    modify_index: Index,
    /// Little endian. It shares eight bytes with the next two fields.
    version: [u8; 6],
    holds: Holds,
    content_type_len: u8,
    lease: Option<LeaseId>,
    /// Little endian. A `u128` would need padding.
    digest: [u8; 16],
}

/// What follows the header of a buffer.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Holds {
    #[default]
    Value,
    /// A [`ValueRef`].
    Reference,
    /// Nothing, because the value is erased.
    Nothing,
}

/// A value: any bytes, up to [`VALUE_MAX_BYTES`], with an optional content type. Cloning is cheap.
///
/// Its buffer has space for the metadata of a [`KeyEntry`], which equality ignores.
#[derive(Clone)]
pub struct Value(ThinArc<Header, u8>);

/// The two parts of [`Value::stored_bytes`].
#[derive(PartialEq, Eq)]
struct Parts<'a> {
    bytes: &'a [u8],
    content_type: &'a [u8],
}

impl Default for Value {
    fn default() -> Self {
        EMPTY.clone()
    }
}

impl From<i64> for Value {
    /// The number as text.
    fn from(number: i64) -> Self {
        // Always valid, because it is short.
        Self::new(number.to_string()).unwrap_or_default()
    }
}

impl Value {
    /// Creates a value without a content type from a copy of the bytes.
    ///
    /// # Errors
    /// The value is longer than [`VALUE_MAX_BYTES`].
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self, ValidationError> {
        Self::from_stored_bytes(bytes.as_ref(), 0)
    }

    /// Creates a value with a content type, which is empty if it is not known.
    ///
    /// # Errors
    /// The value is longer than [`VALUE_MAX_BYTES`], or the content type is not printable ASCII of
    /// at most 255 bytes.
    pub fn with_content_type(
        bytes: impl AsRef<[u8]>,
        content_type: &str,
    ) -> Result<Self, ValidationError> {
        if content_type.is_empty() {
            return Self::new(bytes);
        }
        Self::from_stored_bytes(
            &[bytes.as_ref(), content_type.as_bytes()].concat(),
            content_type.len(),
        )
    }

    /// Creates a value from the result of [`Self::stored_bytes`], whose last `content_type_len`
    /// bytes are the content type.
    ///
    /// # Errors
    /// Those of [`Self::with_content_type`].
    pub fn from_stored_bytes(
        both: &[u8],
        content_type_len: usize,
    ) -> Result<Self, ValidationError> {
        let (bytes, content_type) = both.split_at(both.len().saturating_sub(content_type_len));
        if bytes.len() > VALUE_MAX_BYTES {
            return Err(ValidationError::ValueTooLong(bytes.len()));
        }
        if both.is_empty() {
            return Ok(Self::default());
        }
        let is_text = content_type
            .iter()
            .all(|byte| *byte == b' ' || byte.is_ascii_graphic());
        if !is_text {
            return Err(ValidationError::ContentType);
        }
        let content_type_len =
            u8::try_from(content_type.len()).map_err(|_| ValidationError::ContentType)?;
        let header = Header {
            content_type_len,
            ..Header::default()
        };
        Ok(Self(ThinArc::from_header_and_slice(header, both)))
    }

    /// The value, then its content type.
    pub fn stored_bytes(&self) -> &[u8] {
        &self.0.slice
    }

    /// The content type, like `application/json`; empty if that is not known.
    pub fn content_type(&self) -> &str {
        // Always valid UTF-8, because the constructor accepts only text.
        std::str::from_utf8(self.parts().content_type).unwrap_or_default()
    }

    fn parts(&self) -> Parts<'_> {
        let stored = self.stored_bytes();
        let value_len = stored
            .len()
            .saturating_sub(self.header().content_type_len.into());
        let (bytes, content_type) = stored.split_at(value_len);
        Parts {
            bytes,
            content_type,
        }
    }

    /// The bytes of the value. Shares the buffer.
    pub fn to_bytes(&self) -> Bytes {
        Bytes::from_owner(self.clone())
    }

    /// The value's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        self.parts().bytes
    }

    fn header(&self) -> Header {
        self.0.header.header
    }

    /// Replaces the header. Copies the buffer if it is shared.
    fn set_header(&mut self, header: Header) {
        let is_set = self.0.with_arc_mut(|buffer| {
            let Some(unshared) = Arc::get_mut(buffer) else {
                return false;
            };
            *unshared.header_mut() = header;
            true
        });
        if !is_set {
            self.0 = ThinArc::from_header_and_slice(header, self.stored_bytes());
        }
    }
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for Value {}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Value")
            .field(&self.as_bytes())
            .field(&self.content_type())
            .finish()
    }
}

/// The metadata of one key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyMetadata {
    /// The index at which the key was created. A key that is deleted and set again starts anew.
    pub create_index: Index,
    /// The index of the last change.
    pub modify_index: Index,
    /// How many entries have set the key since it was created. Starts at 1. At most 2^48-1.
    pub version: u64,
    /// The key is removed when this lease ends.
    pub lease: Option<LeaseId>,
}

/// The value and the metadata of one key. Cloning is cheap.
#[derive(Clone)]
pub struct KeyEntry(Value);

impl KeyEntry {
    /// Writes the metadata into the buffer of the value, or into a copy if the buffer is shared.
    pub fn new(mut value: Value, metadata: KeyMetadata) -> Self {
        let KeyMetadata {
            create_index,
            modify_index,
            version,
            lease,
        } = metadata;
        let [version @ .., _, _] = version.min(VERSION_MAX).to_le_bytes();
        value.set_header(Header {
            create_index,
            modify_index,
            version,
            lease,
            ..value.header()
        });
        Self(value)
    }

    /// The value. Its clones share the buffer.
    pub fn value(&self) -> &Value {
        &self.0
    }

    pub fn metadata(&self) -> KeyMetadata {
        let Header {
            create_index,
            modify_index,
            version: low,
            lease,
            ..
        } = self.0.header();
        let mut version = [0; 8];
        version[..6].copy_from_slice(&low);
        KeyMetadata {
            create_index,
            modify_index,
            version: u64::from_le_bytes(version),
            lease,
        }
    }
}

impl PartialEq for KeyEntry {
    fn eq(&self, other: &Self) -> bool {
        self.metadata() == other.metadata() && self.value() == other.value()
    }
}

impl Eq for KeyEntry {}

impl fmt::Debug for KeyEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Entry")
            .field(&self.metadata())
            .field(self.value())
            .finish()
    }
}

/// Names a value that is stored outside of the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValueRef {
    /// How many such values the state had before this one.
    pub id: u64,
    /// The XXH3-64 of [`Value::stored_bytes`].
    pub hash: u64,
    pub value_len: u32,
    pub content_type_len: u8,
}

/// What an [`IndexEntry`] has of its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content<'a> {
    Inline(&'a KeyEntry),
    Reference(ValueRef),
    /// Only in the history. Neither the length nor a hash of the value is left.
    Erased,
}

/// The metadata of one key, with its value or a reference to it. Cloning is cheap.
#[derive(Clone)]
pub struct IndexEntry(KeyEntry);

impl IndexEntry {
    /// An entry that has its value.
    pub fn inline(value: Value, metadata: KeyMetadata) -> Self {
        Self(KeyEntry::new(value, metadata))
    }

    /// An entry whose value is stored elsewhere.
    pub fn referring_to(value: ValueRef, metadata: KeyMetadata) -> Self {
        let mut bytes = [0; REFERENCE_BYTES];
        let mut out = bytes.as_mut_slice();
        out.put_u64_le(value.id);
        // The digest of an entry omits the id, because a restore changes it. The id is mixed into
        // the stored hash, so that a flipped bit in the id still changes the digest.
        out.put_u64_le(value.hash ^ value.id);
        out.put_u32_le(value.value_len);
        out.put_u8(value.content_type_len);
        let header = Header {
            holds: Holds::Reference,
            ..Header::default()
        };
        Self(KeyEntry::new(
            Value(ThinArc::from_header_and_slice(header, &bytes)),
            metadata,
        ))
    }

    /// An entry whose value is erased. Its lengths are 0.
    pub fn erased(metadata: KeyMetadata) -> Self {
        let header = Header {
            holds: Holds::Nothing,
            ..Header::default()
        };
        let buffer = Value(ThinArc::from_header_and_slice(header, &[]));
        Self(KeyEntry::new(buffer, metadata))
    }

    pub fn content(&self) -> Content<'_> {
        if self.0.value().header().holds == Holds::Nothing {
            return Content::Erased;
        }
        self.reference()
            .map_or(Content::Inline(&self.0), Content::Reference)
    }

    /// `None` unless its value is stored elsewhere.
    pub fn reference(&self) -> Option<ValueRef> {
        let buffer = self.0.value();
        if buffer.header().holds != Holds::Reference {
            return None;
        }
        // The reads cannot fail, because `referring_to` has written all fields.
        let mut bytes = buffer.stored_bytes();
        let id = bytes.try_get_u64_le().ok()?;
        Some(ValueRef {
            id,
            hash: bytes.try_get_u64_le().ok()? ^ id,
            value_len: bytes.try_get_u32_le().ok()?,
            content_type_len: bytes.try_get_u8().ok()?,
        })
    }

    pub fn metadata(&self) -> KeyMetadata {
        self.0.metadata()
    }

    /// The length of [`Value::as_bytes`].
    pub fn value_len(&self) -> usize {
        match self.reference() {
            Some(reference) => reference.value_len as usize,
            None => self.0.value().as_bytes().len(),
        }
    }

    /// The length of [`Value::stored_bytes`].
    pub fn stored_len(&self) -> usize {
        match self.reference() {
            Some(reference) => {
                reference.value_len as usize + usize::from(reference.content_type_len)
            }
            None => self.memory_len(),
        }
    }

    /// The bytes of the value or of the reference in memory.
    pub fn memory_len(&self) -> usize {
        self.0.value().stored_bytes().len()
    }

    /// Keeps a digest of the entry in its buffer. Copies the buffer if it is shared.
    pub fn set_digest(&mut self, digest: u128) {
        let KeyEntry(buffer) = &mut self.0;
        buffer.set_header(Header {
            digest: digest.to_le_bytes(),
            ..buffer.header()
        });
    }

    /// The stored digest; 0 if none was set.
    pub fn digest(&self) -> u128 {
        u128::from_le_bytes(self.0.value().header().digest)
    }
}

impl PartialEq for IndexEntry {
    fn eq(&self, other: &Self) -> bool {
        self.metadata() == other.metadata() && self.content() == other.content()
    }
}

impl Eq for IndexEntry {}

impl fmt::Debug for IndexEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.content() {
            Content::Inline(entry) => entry.fmt(f),
            content @ (Content::Reference(_) | Content::Erased) => f
                .debug_tuple("Entry")
                .field(&self.metadata())
                .field(&content)
                .finish(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata(number: u64) -> KeyMetadata {
        KeyMetadata {
            create_index: Index::new(number),
            modify_index: Index::new(number + 1),
            version: number + 2,
            lease: LeaseId::new(number + 3),
        }
    }

    #[test]
    fn a_buffer_has_64_bytes_before_the_value() {
        let value = Value::new("x").unwrap();
        assert_eq!(
            value.stored_bytes().as_ptr().addr() - value.0.heap_ptr().addr(),
            64
        );
    }

    #[test]
    fn the_highest_version_and_the_longest_content_type_do_not_disturb_each_other() {
        let value = Value::with_content_type("x", &"t".repeat(255)).unwrap();
        let entry = KeyEntry::new(
            value.clone(),
            KeyMetadata {
                version: u64::MAX,
                ..metadata(1)
            },
        );
        assert_eq!(
            (entry.value(), entry.metadata().version),
            (&value, VERSION_MAX)
        );
    }

    #[test]
    fn a_value_may_be_empty_but_not_over_the_limit() {
        assert_eq!(Value::new(b""), Ok(Value::default()));
        assert!(Value::new(vec![0; VALUE_MAX_BYTES]).is_ok());
        assert!(Value::new(vec![0; VALUE_MAX_BYTES + 1]).is_err());
    }

    #[test]
    fn a_value_keeps_its_content_type_beside_its_bytes() {
        let plain = Value::new(b"{}").unwrap();
        let json = Value::with_content_type(&plain, "application/json").unwrap();
        assert_eq!(
            (json.as_bytes(), json.content_type()),
            (&b"{}"[..], "application/json")
        );
        assert_eq!(json.to_bytes(), plain.to_bytes());
        assert_eq!(Value::with_content_type(&json, "").unwrap(), plain);
        assert_eq!(
            (json.stored_bytes(), json.as_bytes()),
            (&b"{}application/json"[..], plain.as_bytes())
        );
        assert_eq!(
            Value::from_stored_bytes(json.stored_bytes(), 16).unwrap(),
            json
        );
        let empty = Value::with_content_type("", "text/plain").unwrap();
        assert_eq!(
            (empty.as_bytes(), empty.content_type()),
            (&b""[..], "text/plain")
        );
        assert_eq!(empty.as_bytes(), b"");
        for wrong in ["text/plain\n", "ñ", &"x".repeat(256)] {
            assert_eq!(
                Value::with_content_type(&plain, wrong),
                Err(ValidationError::ContentType),
                "{wrong}"
            );
        }
    }

    #[test]
    fn an_entry_keeps_its_value_and_its_metadata() {
        let json = Value::with_content_type("{}", "application/json").unwrap();
        for value in [Value::default(), Value::from(-7_i64), json] {
            let entry = KeyEntry::new(value.clone(), metadata(5));
            assert_eq!((entry.value(), entry.metadata()), (&value, metadata(5)));
            assert_eq!(entry.value().stored_bytes(), value.stored_bytes());
            assert_eq!(
                KeyEntry::new(value, KeyMetadata::default()).metadata(),
                KeyMetadata::default()
            );
        }
    }

    #[test]
    fn metadata_affects_the_equality_of_entries_but_not_of_values() {
        let one = Value::new("one").unwrap();
        let other = Value::new("other").unwrap();
        let entry = KeyEntry::new(one.clone(), metadata(1));
        let later = KeyEntry::new(one.clone(), metadata(2));
        assert_eq!((entry.value(), later.value()), (&one, &one));
        assert_ne!(entry, later);
        assert_ne!(entry, KeyEntry::new(other, metadata(1)));
        assert_eq!(entry, KeyEntry::new(one, metadata(1)));
    }

    #[test]
    fn an_entry_does_not_change_when_its_value_is_stored_again() {
        let first = KeyEntry::new(Value::new("x").unwrap(), metadata(1));
        let read = first.value().clone();
        let second = KeyEntry::new(read.clone(), metadata(2));
        assert_eq!(
            (first.metadata(), second.metadata()),
            (metadata(1), metadata(2))
        );
        assert_eq!(
            (read.as_bytes(), second.value()),
            (&b"x"[..], first.value())
        );
    }

    #[test]
    fn an_entry_takes_the_buffer_of_a_value_if_no_other_value_shares_it() {
        let value = Value::new("x").unwrap();
        let address = value.as_bytes().as_ptr();
        assert_eq!(
            KeyEntry::new(value, metadata(1))
                .value()
                .as_bytes()
                .as_ptr(),
            address
        );
    }
}
