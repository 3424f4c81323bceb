//! A range of keys, as conditions, operations and reads name it.

use std::ops::RangeBounds;

use bitacora_types::{KEY_MAX_BYTES, Key, ValidationError};

/// The keys from `start` up to, but without, `end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key.
    pub start: Vec<u8>,
    /// The key after the last one; `None` for no limit.
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    /// All keys.
    pub const fn all() -> Self {
        Self {
            start: Vec::new(),
            end: None,
        }
    }

    /// The keys that begin with `prefix`.
    pub fn prefix(prefix: Vec<u8>) -> Self {
        let mut end = prefix.clone();
        while end.last() == Some(&u8::MAX) {
            end.pop();
        }
        let end = match end.last_mut() {
            Some(last) => {
                *last += 1;
                Some(end)
            }
            // No key is greater than all keys with this prefix.
            None => None,
        };
        Self { start: prefix, end }
    }

    /// The range of one key.
    pub fn single(key: Vec<u8>) -> Self {
        let end = key.iter().copied().chain([0]).collect();
        Self {
            start: key,
            end: Some(end),
        }
    }

    /// The part of the range from `start` on, and before `end`.
    #[must_use]
    pub fn intersect(mut self, start: Vec<u8>, end: Option<Vec<u8>>) -> Self {
        self.start = self.start.max(start);
        self.end = match (self.end, end) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        };
        self
    }

    /// Checks the lengths of the bounds.
    ///
    /// # Errors
    /// [`ValidationError::KeyTooLong`] if a bound is more than one byte longer than the longest
    /// key.
    pub fn validated(self) -> Result<Self, ValidationError> {
        // The end of the range of one key is a byte longer than the key.
        let length = self.start.len().max(self.end.as_ref().map_or(0, Vec::len));
        if length > KEY_MAX_BYTES + 1 {
            return Err(ValidationError::KeyTooLong(length));
        }
        Ok(self)
    }

    /// The key, if the range can have only one.
    pub fn single_key(&self) -> Option<&[u8]> {
        let (last, before) = self.end.as_ref()?.split_last()?;
        (*last == 0 && before == self.start && !before.is_empty()).then_some(before)
    }

    /// Whether the range has this key.
    pub fn contains(&self, key: &Key) -> bool {
        self.bounds().contains(key.as_bytes())
    }

    /// Whether each key of the range begins with `prefix`.
    pub fn is_within_prefix(&self, prefix: &[u8]) -> bool {
        let is_before = |end: Vec<u8>| self.end.as_ref().is_some_and(|own| *own <= end);
        self.start.starts_with(prefix) && Self::prefix(prefix.to_vec()).end.is_none_or(is_before)
    }

    /// Whether a key can be in both ranges.
    pub fn overlaps(&self, other: &Self) -> bool {
        let is_before =
            |end: &Option<Vec<u8>>, start: &Vec<u8>| end.as_ref().is_some_and(|end| end <= start);
        !is_before(&self.end, &other.start) && !is_before(&other.end, &self.start)
    }

    /// The range as bounds for a map.
    pub fn bounds(&self) -> impl RangeBounds<[u8]> {
        use std::ops::Bound::{Excluded, Included, Unbounded};
        // A map refuses bounds in the wrong order.
        let end = self
            .end
            .as_deref()
            .map(|end| end.max(self.start.as_slice()));
        (
            Included(self.start.as_slice()),
            end.map_or(Unbounded, Excluded),
        )
    }
}

impl From<&Key> for KeyRange {
    fn from(key: &Key) -> Self {
        Self::single(key.as_bytes().to_vec())
    }
}
