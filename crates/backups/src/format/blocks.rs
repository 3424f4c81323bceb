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
/// The length and the checksum with which a block begins.
const BLOCK_HEADER_BYTES: usize = 8;
/// The highest compression ratio of LZ4. A block that claims a higher one is corrupt.
const RATIO_MAX: usize = 255;
/// The maximum length of a block, which is enough for the largest entry of the log.
const BLOCK_MAX_BYTES: usize = 160 << 20;

/// Encodes `strings` lazily, and yields one block at a time.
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
        let data = match next_data(&mut strings) {
            Ok(data) => data,
            Err(error) => return Some(Err(error)),
        };
        has_ended = data.is_empty();
        crc = crc32c::crc32c_append(crc, &data);
        Some(encode_block(&data, crc))
    })
}

fn encode_block(data: &[u8], crc: u32) -> io::Result<Bytes> {
    let mut block = Vec::with_capacity(BLOCK_HEADER_BYTES + data.len());
    block.put_u32_le(length_field(data)?);
    block.put_u32_le(crc);
    block.put_slice(data);
    Ok(block.into())
}

/// Compresses the strings of the next block. The result is empty if no string is left.
fn next_data<S: AsRef<[u8]>>(strings: &mut impl Iterator<Item = S>) -> io::Result<Vec<u8>> {
    let mut raw = Vec::new();
    while raw.len() < BLOCK_BYTES
        && let Some(string) = strings.next()
    {
        raw.put_u32_le(length_field(string.as_ref())?);
        raw.put_slice(string.as_ref());
    }
    if raw.is_empty() {
        return Ok(Vec::new());
    }
    Ok(lz4_flex::block::compress_prepend_size(&raw))
}

fn length_field(bytes: &[u8]) -> io::Result<u32> {
    u32::try_from(bytes.len()).map_err(io::Error::other)
}

/// Decodes a series.
pub(super) struct Decoder<R> {
    pub(super) reader: R,
    /// A block whose strings are longer is [`BackupError::TooLarge`].
    max_bytes: u64,
    crc: u32,
    /// What is left of the current block.
    strings: Bytes,
}

impl<R: Read> Decoder<R> {
    pub(super) const fn new(reader: R, max_bytes: u64) -> Self {
        Self {
            reader,
            max_bytes,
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
            self.strings = decompress(&data, self.max_bytes)?.into();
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
        let mut header = Bytes::from(self.read(BLOCK_HEADER_BYTES)?);
        let length = header.get_u32_le() as usize;
        let expected_crc = header.get_u32_le();
        if length > BLOCK_MAX_BYTES {
            return Err(BackupError::corrupt("a block is too long"));
        }
        let data = self.read(length)?;
        self.crc = crc32c::crc32c_append(self.crc, &data);
        if self.crc != expected_crc {
            return Err(BackupError::corrupt(
                "the checksum of a block does not match",
            ));
        }
        Ok(data)
    }

    /// Reads exactly `length` bytes. The buffer grows as they arrive, because `length` may be
    /// damaged.
    fn read(&mut self, length: usize) -> Result<Vec<u8>, BackupError> {
        let mut bytes = Vec::new();
        let mut limited = self.reader.by_ref().take(length as u64);
        if limited.read_to_end(&mut bytes)? < length {
            return Err(BackupError::corrupt("it is truncated"));
        }
        Ok(bytes)
    }
}

fn decompress(data: &[u8], max_bytes: u64) -> Result<Vec<u8>, BackupError> {
    let (length, compressed) =
        lz4_flex::block::uncompressed_size(data).map_err(BackupError::corrupt)?;
    if length > BLOCK_MAX_BYTES || length / RATIO_MAX > compressed.len() {
        return Err(BackupError::corrupt("a block is too long"));
    }
    if length as u64 > max_bytes {
        return Err(BackupError::TooLarge);
    }
    lz4_flex::block::decompress(compressed, length).map_err(BackupError::corrupt)
}

/// Concatenates all strings of a series, so that a test can search them.
#[cfg(test)]
pub(crate) fn decompress_all(bytes: &[u8]) -> Vec<u8> {
    let mut decoder = Decoder::new(bytes, u64::MAX);
    std::iter::from_fn(|| decoder.next().unwrap())
        .flatten()
        .collect()
}
