//! A block: records in the order of their keys, compressed with LZ4.
//!
//! ```text
//! stored:  u32 length of the records | the records as an LZ4 block
//! record:  u16 key length | u32 value length | key | value
//! ```

use std::io;

use bytes::{Buf, BufMut, Bytes};

use crate::manifest::invalid;

/// LZ4 cannot compress more.
const RATIO_MAX: usize = 255;

/// Appends a record whose value has these parts.
pub(crate) fn put_record(block: &mut Vec<u8>, key: &[u8], value: &[&[u8]]) -> io::Result<()> {
    let value_len: usize = value.iter().map(|part| part.len()).sum();
    block.put_u16_le(key.len().try_into().map_err(io::Error::other)?);
    block.put_u32_le(value_len.try_into().map_err(io::Error::other)?);
    block.put_slice(key);
    for part in value {
        block.put_slice(part);
    }
    Ok(())
}

fn take_record<'a>(input: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let key_len = input.try_get_u16_le().ok()?;
    let value_len = input.try_get_u32_le().ok()?;
    Some((
        input.split_off(..usize::from(key_len))?,
        input.split_off(..value_len as usize)?,
    ))
}

pub(crate) struct Block {
    bytes: Bytes,
    /// Where each record starts.
    offsets: Vec<usize>,
}

impl Block {
    pub(crate) fn decode(stored: &[u8]) -> io::Result<Self> {
        let (length, compressed) = lz4_flex::block::uncompressed_size(stored).map_err(invalid)?;
        if length / RATIO_MAX > compressed.len() {
            return Err(invalid("a block is too long"));
        }
        let bytes = lz4_flex::block::decompress(compressed, length).map_err(invalid)?;
        let mut rest = bytes.as_slice();
        let mut offsets = Vec::new();
        while !rest.is_empty() {
            offsets.push(bytes.len() - rest.len());
            take_record(&mut rest).ok_or_else(|| invalid("a record is truncated"))?;
        }
        Ok(Self {
            bytes: bytes.into(),
            offsets,
        })
    }

    fn at(&self, offset: usize) -> (&[u8], &[u8]) {
        let record = self
            .bytes
            .get(offset..)
            .and_then(|mut rest| take_record(&mut rest));
        debug_assert!(record.is_some(), "`decode` has found a record at {offset}");
        record.unwrap_or_default()
    }

    /// The key and the value of the record at this position.
    pub(crate) fn get(&self, position: usize) -> Option<(Bytes, Bytes)> {
        let (key, value) = self.at(*self.offsets.get(position)?);
        Some((self.bytes.slice_ref(key), self.bytes.slice_ref(value)))
    }

    /// The position of the first record whose key is not before `key`.
    pub(crate) fn seek(&self, key: &[u8]) -> usize {
        self.offsets.partition_point(|offset| {
            let (found, _) = self.at(*offset);
            found < key
        })
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.bytes.len() + self.offsets.capacity() * size_of::<usize>()) as u64
    }
}
