//! The types [`Value`] and [`Entry`].
//!
//! A state has millions of entries. The nodes of its map are about 60 % full, so each byte of an
//! item takes almost two bytes of memory. For this reason, an entry is only a pointer to a buffer:
//!
//! ```text
//! u64 create | u64 modify | u56 version | u8 content type length | u64 lease, or 0
//! u128 digest | value | content type
//! ```
//!
//! With its two counters, the buffer of a value of 256 bytes has 320 bytes: exactly a block of the
//! allocator.

use std::fmt;
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::{Index, Invalid, LeaseId, VALUE_MAX_BYTES};

/// Length of [`Numbers`] in a buffer.
const NUMBERS_BYTES: usize = 4 * 8;
/// The highest byte of the version.
const CONTENT_TYPE_LEN_AT: usize = 2 * 8 + 7;
/// The version has the other bytes. No key is set as often.
const VERSION_MAX: u64 = (1 << 56) - 1;
/// Length of everything before the value.
const HEAD_BYTES: usize = NUMBERS_BYTES + size_of::<u128>();

/// A value: any bytes, up to [`VALUE_MAX_BYTES`], and what they are. Cloning is cheap.
///
/// Its buffer has room for the numbers of an [`Entry`]. Equal values may have different ones there.
/// An empty value without a content type needs no buffer. [`Bytes`] would take more memory.
#[derive(Clone, Default)]
pub struct Value(Arc<[u8]>);

impl From<i64> for Value {
    /// The number as text.
    fn from(number: i64) -> Self {
        // Always valid, because it is short.
        Self::new(number.to_string()).unwrap_or_default()
    }
}

impl Value {
    /// Checks the length, and copies the bytes.
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self, Invalid> {
        Self::typed(bytes, "")
    }

    /// The same with a content type; empty if it is not known.
    pub fn typed(bytes: impl AsRef<[u8]>, content_type: &str) -> Result<Self, Invalid> {
        let bytes = bytes.as_ref();
        if bytes.len() > VALUE_MAX_BYTES {
            return Err(Invalid::ValueTooLong(bytes.len()));
        }
        let is_text = content_type.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
        match u8::try_from(content_type.len()) {
            Ok(0) if bytes.is_empty() => Ok(Self::default()),
            Ok(length) if is_text => {
                let mut head = [0_u8; HEAD_BYTES];
                if let Some(place) = head.get_mut(CONTENT_TYPE_LEN_AT) {
                    *place = length;
                }
                Ok(Self(concat([&head, bytes, content_type.as_bytes()])))
            }
            _ => Err(Invalid::ContentType),
        }
    }

    /// A value that is followed by its content type, which has this length.
    pub fn joined(both: &[u8], content_type_len: usize) -> Result<Self, Invalid> {
        let (bytes, content_type) = both.split_at(both.len().saturating_sub(content_type_len));
        let content_type = std::str::from_utf8(content_type).map_err(|_| Invalid::ContentType)?;
        Self::typed(bytes, content_type)
    }

    /// A copy without a content type.
    #[must_use]
    pub fn untyped(&self) -> Self {
        // Always valid, because `typed` has checked its length.
        Self::new(self).unwrap_or_default()
    }

    /// The value, then its content type.
    pub fn stored(&self) -> &[u8] {
        self.0.get(HEAD_BYTES..).unwrap_or_default()
    }

    /// What the value is, like `application/json`; empty if that is not known.
    pub fn content_type(&self) -> &str {
        // Always valid UTF-8, because `typed` takes only text.
        std::str::from_utf8(self.parts().1).unwrap_or_default()
    }

    /// The value and its content type.
    fn parts(&self) -> (&[u8], &[u8]) {
        let both = self.stored();
        both.split_at(both.len().saturating_sub(self.content_type_len().into()))
    }

    fn content_type_len(&self) -> u8 {
        self.0.get(CONTENT_TYPE_LEN_AT).copied().unwrap_or_default()
    }

    /// The bytes of the value. Shares the buffer.
    pub fn to_bytes(&self) -> Bytes {
        Bytes::from_owner(self.clone())
    }

    /// The value's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        self.parts().0
    }
}

/// Copies the parts once. An `Arc` that is made from a `Vec` copies them a second time.
fn concat(parts: [&[u8]; 3]) -> Arc<[u8]> {
    let length = parts.iter().map(|part| part.len()).sum();
    let mut buffer: Arc<[u8]> = std::iter::repeat_n(0, length).collect();
    let mut rest = Arc::make_mut(&mut buffer);
    for part in parts {
        rest.put_slice(part);
    }
    buffer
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
        f.debug_tuple("Value").field(&self.as_bytes()).field(&self.content_type()).finish()
    }
}

/// The numbers of one key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Numbers {
    /// The index at which the key was created. A key that is deleted and set again starts anew.
    pub create_index: Index,
    /// The index of the last change.
    pub modify_index: Index,
    /// How many entries have set the key since it was created. Starts at 1. At most 2^56-1.
    pub version: u64,
    /// The key is removed when this lease ends.
    pub lease: Option<LeaseId>,
}

/// The value and the numbers of one key. Cloning is cheap.
#[derive(Clone)]
pub struct Entry(Value);

impl Entry {
    /// Writes the numbers into the buffer of the value, or into a copy if the buffer is shared.
    pub fn new(value: Value, numbers: Numbers) -> Self {
        let Numbers { create_index, modify_index, version, lease } = numbers;
        let lease = lease.map_or(0, LeaseId::get);
        let content_type_len = u64::from(value.content_type_len());
        let version = version.min(VERSION_MAX) | (content_type_len << 56);
        let numbers = [create_index.get(), modify_index.get(), version, lease];
        let mut buffer = value.0;
        if buffer.is_empty() {
            buffer = [0_u8; HEAD_BYTES].into();
        }
        if let Some(place) = Arc::make_mut(&mut buffer).get_mut(..NUMBERS_BYTES) {
            place.copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        }
        Self(Value(buffer))
    }

    /// Keeps a digest of the entry in its buffer. Without it, a key could only be removed after its
    /// whole value was hashed again. Copies the buffer if it is shared.
    pub fn keep_digest(&mut self, digest: u128) {
        let buffer = Arc::make_mut(&mut self.0.0);
        if let Some(place) = buffer.get_mut(NUMBERS_BYTES..HEAD_BYTES) {
            place.copy_from_slice(&digest.to_le_bytes());
        }
    }

    /// What [`Entry::keep_digest`] has kept; 0 before.
    pub fn digest(&self) -> u128 {
        let bytes = self.0.0.get(NUMBERS_BYTES..).and_then(<[u8]>::first_chunk::<16>);
        bytes.map_or(0, |bytes| u128::from_le_bytes(*bytes))
    }

    /// The value. Its clones share the buffer.
    pub fn value(&self) -> &Value {
        &self.0
    }

    /// The numbers.
    pub fn numbers(&self) -> Numbers {
        let Value(buffer) = &self.0;
        let number = |place: usize| {
            let bytes = buffer.get(place..).and_then(<[u8]>::first_chunk::<8>);
            bytes.map_or(0, |bytes| u64::from_le_bytes(*bytes))
        };
        Numbers {
            create_index: Index::new(number(0)),
            modify_index: Index::new(number(8)),
            version: number(16) & VERSION_MAX,
            lease: LeaseId::new(number(24)),
        }
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.numbers() == other.numbers() && self.value() == other.value()
    }
}

impl Eq for Entry {}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Entry").field(&self.numbers()).field(self.value()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(number: u64) -> Numbers {
        Numbers {
            create_index: Index::new(number),
            modify_index: Index::new(number + 1),
            version: number + 2,
            lease: LeaseId::new(number + 3),
        }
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
        let json = Value::typed(&plain, "application/json").unwrap();
        assert_eq!((json.as_bytes(), json.content_type()), (&b"{}"[..], "application/json"));
        assert_eq!(json.to_bytes(), plain.to_bytes());
        assert_eq!(Value::typed(&json, "").unwrap(), plain);
        assert_eq!((json.stored(), json.untyped()), (&b"{}application/json"[..], plain.clone()));
        assert_eq!(Value::joined(json.stored(), 16).unwrap(), json);
        let empty = Value::typed("", "text/plain").unwrap();
        assert_eq!((empty.as_bytes(), empty.content_type()), (&b""[..], "text/plain"));
        assert_eq!(empty.untyped(), Value::default());
        for wrong in ["text/plain\n", "ñ", &"x".repeat(256)] {
            assert_eq!(Value::typed(&plain, wrong), Err(Invalid::ContentType), "{wrong}");
        }
    }

    #[test]
    fn an_entry_keeps_its_value_and_its_numbers() {
        let json = Value::typed("{}", "application/json").unwrap();
        for value in [Value::default(), Value::from(-7_i64), json] {
            let entry = Entry::new(value.clone(), numbers(5));
            assert_eq!((entry.value(), entry.numbers()), (&value, numbers(5)));
            assert_eq!(entry.value().stored(), value.stored());
            assert_eq!(Entry::new(value, Numbers::default()).numbers(), Numbers::default());
        }
    }

    #[test]
    fn equal_values_of_entries_with_different_numbers_are_equal_but_the_entries_are_not() {
        let (one, other) = (Value::new("one").unwrap(), Value::new("other").unwrap());
        let entry = Entry::new(one.clone(), numbers(1));
        let later = Entry::new(one.clone(), numbers(2));
        assert_eq!((entry.value(), later.value()), (&one, &one));
        assert_ne!(entry, later);
        assert_ne!(entry, Entry::new(other, numbers(1)));
        assert_eq!(entry, Entry::new(one, numbers(1)));
    }

    #[test]
    fn an_entry_does_not_change_when_its_value_is_stored_again() {
        let first = Entry::new(Value::new("x").unwrap(), numbers(1));
        let read = first.value().clone();
        let second = Entry::new(read.clone(), numbers(2));
        assert_eq!((first.numbers(), second.numbers()), (numbers(1), numbers(2)));
        assert_eq!((read.as_bytes(), second.value()), (&b"x"[..], first.value()));
    }

    #[test]
    fn an_entry_takes_the_buffer_of_a_value_if_no_other_value_shares_it() {
        let value = Value::new("x").unwrap();
        let place = value.as_bytes().as_ptr();
        assert_eq!(Entry::new(value, numbers(1)).value().as_bytes().as_ptr(), place);
    }
}
