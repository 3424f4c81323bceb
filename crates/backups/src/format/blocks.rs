//! A series of byte strings, compressed in blocks.
//!
//! ```text
//! block:    u32 length | u32 CRC-32C of the data of all blocks so far | data
//! data:     u32 length of the strings | the strings as an LZ4 block
//! string:   u32 length | bytes
//! ```
//!
//! A block without data ends the series.

use std::io::{self, Read};

use bytes::{Buf, BufMut, Bytes};

use super::BackupError;

/// A block ends after the string that reaches this length.
const BLOCK_BYTES: usize = 256 << 10;
/// LZ4 cannot compress more.
const RATIO_MAX: usize = 255;
/// Enough for the largest entry of the log.
const BLOCK_MAX_BYTES: usize = 160 << 20;

/// Returns each block when it is complete.
pub(super) fn encode<S: AsRef<[u8]>>(
    strings: impl Iterator<Item = S>,
) -> impl Iterator<Item = io::Result<Bytes>> {
    let mut strings = strings.fuse();
    let mut crc = 0;
    let mut has_ended = false;
    std::iter::from_fn(move || {
        if has_ended {
            return None;
        }
        let block = next_data(&mut strings).and_then(|data| {
            has_ended = data.is_empty();
            crc = crc32c::crc32c_append(crc, &data);
            let head = [length_field(&data)?, crc].map(u32::to_le_bytes);
            Ok([head.as_flattened(), &data].concat().into())
        });
        Some(block)
    })
}

/// Empty after the last string.
fn next_data<S: AsRef<[u8]>>(strings: &mut impl Iterator<Item = S>) -> io::Result<Vec<u8>> {
    let mut raw = Vec::new();
    while raw.len() < BLOCK_BYTES
        && let Some(string) = strings.next()
    {
        raw.put_u32_le(length_field(string.as_ref())?);
        raw.put_slice(string.as_ref());
    }
    Ok(if raw.is_empty() {
        raw
    } else {
        lz4_flex::block::compress_prepend_size(&raw)
    })
}

fn length_field(bytes: &[u8]) -> io::Result<u32> {
    u32::try_from(bytes.len()).map_err(io::Error::other)
}

/// Decodes a series.
pub(super) struct Decoder<R> {
    reader: R,
    crc: u32,
    /// What is left of the current block.
    strings: Bytes,
}

impl<R: Read> Decoder<R> {
    pub(super) const fn new(reader: R) -> Self {
        Self {
            reader,
            crc: 0,
            strings: Bytes::new(),
        }
    }

    /// The next string. `None` at the end, after which it must not be called again.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, BackupError> {
        if self.strings.is_empty() {
            let data = self.read_block()?;
            if data.is_empty() {
                return Ok(None);
            }
            self.strings = decompress(&data)?.into();
        }
        let length = self
            .strings
            .try_get_u32_le()
            .map_err(BackupError::corrupt)? as usize;
        if length > self.strings.len() {
            return Err(BackupError::corrupt("a block is not valid"));
        }
        Ok(Some(self.strings.split_to(length)))
    }

    fn read_block(&mut self) -> Result<Vec<u8>, BackupError> {
        let mut head = Bytes::from(self.read(8)?);
        let length = head.get_u32_le() as usize;
        if length > BLOCK_MAX_BYTES {
            return Err(BackupError::corrupt("a block is too long"));
        }
        let data = self.read(length)?;
        self.crc = crc32c::crc32c_append(self.crc, &data);
        if self.crc != head.get_u32_le() {
            return Err(BackupError::corrupt(
                "the checksum of a block does not match",
            ));
        }
        Ok(data)
    }

    /// Allocates while the bytes arrive, because the length may be damaged.
    fn read(&mut self, length: usize) -> Result<Vec<u8>, BackupError> {
        let mut bytes = Vec::new();
        if self
            .reader
            .by_ref()
            .take(length as u64)
            .read_to_end(&mut bytes)?
            < length
        {
            return Err(BackupError::corrupt("it is truncated"));
        }
        Ok(bytes)
    }
}

fn decompress(data: &[u8]) -> Result<Vec<u8>, BackupError> {
    let (length, compressed) =
        lz4_flex::block::uncompressed_size(data).map_err(BackupError::corrupt)?;
    if length > BLOCK_MAX_BYTES || length / RATIO_MAX > compressed.len() {
        return Err(BackupError::corrupt("a block is too long"));
    }
    lz4_flex::block::decompress(compressed, length).map_err(BackupError::corrupt)
}

/// All strings of a series, as one. For tests that search them.
#[cfg(test)]
pub(crate) fn decompress_all(bytes: &[u8]) -> Vec<u8> {
    let mut decoder = Decoder::new(bytes);
    std::iter::from_fn(|| decoder.next().unwrap())
        .flatten()
        .collect()
}
