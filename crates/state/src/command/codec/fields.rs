//! The fields that proposals, outcomes and tokens consist of: numbers, names, keys and values.

use std::str::FromStr;

use bitacora_types::{Index, Key, LeaseId, ValidationError, Value, narrow};
use bytes::{BufMut, BytesMut};

use crate::command::Typing;
use crate::command::txn::NESTING_MAX;
use crate::format::{Format, UnsupportedFormat};

/// Set in the length of a value that has a content type.
const HAS_CONTENT_TYPE: u32 = 1 << 31;
/// At most one of these is set in the length of the value of a put. They stand for its [`Typing`].
const KEEP_JSON: u32 = 1 << 30;
const REFUSE_IF_JSON: u32 = 1 << 29;

/// Why bytes cannot be decoded as a proposal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("the proposal ends inside its {what}: expected {expected} more bytes, found {found}")]
    Truncated {
        what: &'static str,
        expected: usize,
        found: usize,
    },
    #[error("the log has {0}")]
    Format(#[from] UnsupportedFormat),
    #[error("unknown command kind {0}; a newer release may have written it")]
    UnknownKind(u8),
    #[error("expected precondition 0 to 3, found {0}; a newer release may have written it")]
    UnknownPrecondition(u8),
    #[error("unknown {what} {found}; a newer release may have written it")]
    Unknown { what: &'static str, found: u8 },
    #[error("the proposal contains an invalid lease")]
    InvalidLease,
    #[error("the proposal contains an empty annotation")]
    EmptyAnnotation,
    #[error("the proposal contains an index that is marked as absent")]
    InvalidIndex,
    #[error("a transaction has more than {} others inside each other", NESTING_MAX)]
    TooDeep,
    #[error("a transaction has more conditions and operations than any request can have")]
    TooLarge,
    #[error("{found} bytes are too few for {count} conditions or operations")]
    TooMany { count: u32, found: usize },
    #[error("the proposal contains an invalid {what}")]
    Invalid {
        what: &'static str,
        #[source]
        source: ValidationError,
    },
    #[error("the proposal has {0} additional bytes at its end")]
    TrailingBytes(usize),
}

// The limits of names, keys and values are smaller than the maximum of their length fields.

pub(super) fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32_le(narrow(count));
}

pub(super) fn put_text(out: &mut BytesMut, text: &str) {
    debug_assert!(
        u8::try_from(text.len()).is_ok(),
        "a text has at most 255 bytes"
    );
    out.put_u8(narrow(text.len()));
    out.put_slice(text.as_bytes());
}

pub(super) fn put_key(out: &mut BytesMut, key: &Key) {
    out.put_u16_le(narrow(key.as_bytes().len()));
    out.put_slice(key.as_bytes());
}

pub(super) fn put_value(out: &mut BytesMut, value: &Value) {
    put_value_and_typing(out, value, Typing::Exact);
}

pub(super) fn put_value_and_typing(out: &mut BytesMut, value: &Value, typing: Typing) {
    let flag = match typing {
        Typing::Exact => 0,
        Typing::KeepJson => KEEP_JSON,
        Typing::RefuseIfJson => REFUSE_IF_JSON,
    };
    let length = flag | narrow::<u32>(value.as_bytes().len());
    match narrow::<u8>(value.content_type().len()) {
        0 => out.put_u32_le(length),
        content_type_len => {
            out.put_u32_le(length | HAS_CONTENT_TYPE);
            out.put_u8(content_type_len);
        }
    }
    out.put_slice(value.stored_bytes());
}

pub(super) fn put_lease(out: &mut BytesMut, lease: Option<LeaseId>) {
    out.put_u64_le(lease.map_or(0, LeaseId::get));
}

pub(super) fn put_index(out: &mut BytesMut, index: Option<Index>) {
    out.put_u8(u8::from(index.is_some()));
    out.put_u64_le(index.map_or(0, Index::get));
}

/// Reads fields from a slice. The argument `what` of its methods names the field in an error.
pub(super) struct Decoder<'a> {
    /// The bytes that are not decoded yet.
    pub(super) rest: &'a [u8],
    /// The number of conditions and operations so far.
    pub(super) elements: usize,
}

impl<'a> Decoder<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self {
            rest: bytes,
            elements: 0,
        }
    }

    /// Checks that all bytes were decoded.
    pub(super) const fn finish(self) -> Result<(), DecodeError> {
        match self.rest.len() {
            0 => Ok(()),
            trailing => Err(DecodeError::TrailingBytes(trailing)),
        }
    }

    /// Reads a flag, and then the field if the flag is set.
    pub(super) fn optional<T>(
        &mut self,
        what: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.flag(what)? {
            read(self).map(Some)
        } else {
            Ok(None)
        }
    }

    pub(super) fn take(
        &mut self,
        what: &'static str,
        expected: usize,
    ) -> Result<&'a [u8], DecodeError> {
        let truncated = DecodeError::Truncated {
            what,
            expected,
            found: self.rest.len(),
        };
        let (taken, rest) = self.rest.split_at_checked(expected).ok_or(truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    pub(super) fn array<const N: usize>(
        &mut self,
        what: &'static str,
    ) -> Result<[u8; N], DecodeError> {
        let truncated = DecodeError::Truncated {
            what,
            expected: N,
            found: self.rest.len(),
        };
        let (array, rest) = self.rest.split_first_chunk::<N>().ok_or(truncated)?;
        self.rest = rest;
        Ok(*array)
    }

    pub(super) fn u8(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        Ok(u8::from_le_bytes(self.array(what)?))
    }

    pub(super) fn u64(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array(what)?))
    }

    /// `None` if the length is 0.
    pub(super) fn optional_text<T: FromStr<Err = ValidationError>>(
        &mut self,
        what: &'static str,
    ) -> Result<Option<T>, DecodeError> {
        if let [0, rest @ ..] = self.rest {
            self.rest = rest;
            return Ok(None);
        }
        self.text(what).map(Some)
    }

    pub(super) fn format(&mut self) -> Result<Format, DecodeError> {
        Ok(Format::supported(self.u8("format")?)?)
    }

    /// A name with at most 255 bytes.
    pub(super) fn text<T: FromStr<Err = ValidationError>>(
        &mut self,
        what: &'static str,
    ) -> Result<T, DecodeError> {
        let length = self.u8(what)?;
        let bytes = self.take(what, usize::from(length))?;
        // Invalid UTF-8 becomes replacement characters, which no name may contain.
        let text = String::from_utf8_lossy(bytes);
        text.parse()
            .map_err(|source| DecodeError::Invalid { what, source })
    }

    pub(super) fn key(&mut self) -> Result<Key, DecodeError> {
        let length = usize::from(u16::from_le_bytes(self.array("key's length")?));
        let key = Key::new(self.take("key", length)?);
        key.map_err(|source| DecodeError::Invalid {
            what: "key",
            source,
        })
    }

    pub(super) fn value(&mut self) -> Result<Value, DecodeError> {
        let length = self.u32("value's length")?;
        self.value_after_length(length)
    }

    pub(super) fn value_and_typing(&mut self) -> Result<(Value, Typing), DecodeError> {
        let length = self.u32("value's length")?;
        let (flag, typing) = match length & (KEEP_JSON | REFUSE_IF_JSON) {
            KEEP_JSON => (KEEP_JSON, Typing::KeepJson),
            REFUSE_IF_JSON => (REFUSE_IF_JSON, Typing::RefuseIfJson),
            // With both flags, the length is invalid.
            _ => (0, Typing::Exact),
        };
        Ok((self.value_after_length(length & !flag)?, typing))
    }

    fn value_after_length(&mut self, length: u32) -> Result<Value, DecodeError> {
        let invalid = |source| DecodeError::Invalid {
            what: "value",
            source,
        };
        let mut content_type_len = 0;
        if length & HAS_CONTENT_TYPE != 0 {
            content_type_len = self.u8("content type's length")?;
            if content_type_len == 0 {
                return Err(invalid(ValidationError::ContentType));
            }
        }
        let length = usize::try_from(length & !HAS_CONTENT_TYPE).unwrap_or(usize::MAX);
        let stored_len = length + usize::from(content_type_len);
        let stored = self.take("value", stored_len)?;
        Value::from_stored_bytes(stored, content_type_len.into()).map_err(invalid)
    }

    /// Reads a count of elements that need at least `min_bytes` each.
    pub(super) fn count(
        &mut self,
        what: &'static str,
        min_bytes: usize,
    ) -> Result<usize, DecodeError> {
        let written = u32::from_le_bytes(self.array(what)?);
        let count = usize::try_from(written).unwrap_or(usize::MAX);
        let found = self.rest.len();
        if count > found / min_bytes {
            return Err(DecodeError::TooMany {
                count: written,
                found,
            });
        }
        Ok(count)
    }

    pub(super) fn lease(&mut self) -> Result<LeaseId, DecodeError> {
        self.lease_or_none()?.ok_or(DecodeError::InvalidLease)
    }

    pub(super) fn lease_or_none(&mut self) -> Result<Option<LeaseId>, DecodeError> {
        match self.u64("lease")? {
            0 => Ok(None),
            number => LeaseId::new(number)
                .map(Some)
                .ok_or(DecodeError::InvalidLease),
        }
    }

    pub(super) fn range_bound(&mut self) -> Result<Vec<u8>, DecodeError> {
        let length = usize::from(u16::from_le_bytes(self.array("length of a bound")?));
        Ok(self.take("bound", length)?.to_vec())
    }

    pub(super) fn u32(&mut self, what: &'static str) -> Result<u32, DecodeError> {
        Ok(u32::from_le_bytes(self.array(what)?))
    }

    pub(super) fn flag(&mut self, what: &'static str) -> Result<bool, DecodeError> {
        match self.u8(what)? {
            0 => Ok(false),
            1 => Ok(true),
            found => Err(DecodeError::Unknown { what, found }),
        }
    }

    pub(super) fn index(&mut self) -> Result<Option<Index>, DecodeError> {
        match (self.flag("index")?, self.u64("index")?) {
            (true, index) => Ok(Some(Index::new(index))),
            (false, 0) => Ok(None),
            (false, _) => Err(DecodeError::InvalidIndex),
        }
    }
}
