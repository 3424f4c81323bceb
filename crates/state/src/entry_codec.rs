//! The bytes of an index entry, in snapshots and in changes (`docs/internals/formats.md`).

use bitacora_types::{
    Content, Index, IndexEntry, Key, KeyMetadata, LeaseId, VALUE_MAX_BYTES, Value, ValueRef, narrow,
};
use bytes::{Buf, BufMut};

use crate::values::INLINE_VALUE_MAX_BYTES;

/// The length of the value, the four numbers of the metadata, and the length of the content type.
pub(crate) const HEADER_BYTES: usize = 4 + 4 * 8 + 1;
/// The id and the hash of a large value.
pub(crate) const REFERENCE_BYTES: usize = 16;

/// Takes the place of the length of a value that is erased.
const ERASED: u32 = u32::MAX;

/// What precedes the value, or the reference to it.
pub(crate) struct EntryHeader {
    value_len: u32,
    /// Only valid in the history.
    pub(crate) is_erased: bool,
    pub(crate) metadata: KeyMetadata,
    pub(crate) content_type_len: u8,
}

impl EntryHeader {
    /// `None` if it is truncated or not valid.
    pub(crate) fn decode(input: &mut &[u8]) -> Option<Self> {
        let mut bytes = input.split_off(..HEADER_BYTES)?;
        let length = bytes.get_u32_le();
        let is_erased = length == ERASED;
        let value_len = if is_erased { 0 } else { length };
        let metadata = KeyMetadata {
            create_index: Index::new(bytes.get_u64_le()),
            modify_index: Index::new(bytes.get_u64_le()),
            version: bytes.get_u64_le(),
            lease: LeaseId::new(bytes.get_u64_le()),
        };
        let content_type_len = bytes.get_u8();
        let is_valid = metadata.version > 0
            && metadata.create_index <= metadata.modify_index
            && value_len as usize <= VALUE_MAX_BYTES
            && !(is_erased && content_type_len > 0);
        is_valid.then_some(Self {
            value_len,
            is_erased,
            metadata,
            content_type_len,
        })
    }

    const fn is_large(&self) -> bool {
        self.value_len as usize > INLINE_VALUE_MAX_BYTES
    }

    /// The length of the value and its content type.
    pub(crate) const fn stored_len(&self) -> usize {
        self.value_len as usize + self.content_type_len as usize
    }

    /// The length of what [`put_content`] writes.
    pub(crate) const fn content_len(&self) -> usize {
        if self.is_large() {
            REFERENCE_BYTES
        } else {
            self.stored_len()
        }
    }

    /// Decodes what [`put_content`] has written. `None` if it is not valid.
    pub(crate) fn with_content(&self, mut content: &[u8]) -> Option<IndexEntry> {
        let Self {
            value_len,
            is_erased,
            metadata,
            content_type_len,
        } = *self;
        if is_erased {
            return Some(IndexEntry::erased(metadata));
        }
        if !self.is_large() {
            let value = Value::from_stored_bytes(content, content_type_len.into()).ok()?;
            return Some(IndexEntry::inline(value, metadata));
        }
        let id = content.try_get_u64_le().ok()?;
        let hash = content.try_get_u64_le().ok()?;
        let value = ValueRef {
            id,
            hash,
            value_len,
            content_type_len,
        };
        Some(IndexEntry::referring_to(value, metadata))
    }
}

// The limits of keys, values and content types are below the maximum of their length fields.

pub(crate) fn put_key_len(out: &mut impl BufMut, key: &Key) {
    out.put_u16_le(narrow(key.as_bytes().len()));
}

pub(crate) fn put_header(out: &mut impl BufMut, entry: &IndexEntry) {
    let KeyMetadata {
        create_index,
        modify_index,
        version,
        lease,
    } = entry.metadata();
    let numbers = [
        create_index.get(),
        modify_index.get(),
        version,
        lease.map_or(0, LeaseId::get),
    ];
    out.put_u32_le(match entry.content() {
        Content::Erased => ERASED,
        // A value is far shorter than that.
        Content::Inline(_) | Content::Reference(_) => {
            u32::try_from(entry.value_len()).unwrap_or(ERASED - 1)
        }
    });
    out.put_slice(numbers.map(u64::to_le_bytes).as_flattened());
    out.put_u8(narrow(entry.stored_len() - entry.value_len()));
}

pub(crate) fn put_content(out: &mut impl BufMut, entry: &IndexEntry) {
    match entry.content() {
        Content::Inline(entry) => out.put_slice(entry.value().stored_bytes()),
        Content::Reference(value) => {
            out.put_u64_le(value.id);
            out.put_u64_le(value.hash);
        }
        Content::Erased => {}
    }
}
