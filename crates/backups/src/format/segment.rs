//! A segment: a header, and consecutive committed entries as the log has them.

use std::io::{self, BufRead};

use bitacora_state::command::Format;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::{BackupError, blocks, decode_header, encode_header, expect_end, read_header_lines};

const FORMAT: &str = "bitacora-segment";

/// The header of a segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentHeader {
    pub cluster_id: String,
    /// The index of its first entry. One more than `last_index` if it has none.
    pub first_index: u64,
    pub last_index: u64,
    /// The XXH3-128 of the entry `last_index`, in hexadecimal, if the log had it.
    pub last_entry_digest: Option<String>,
    /// The hash of the state after that entry, if the node knew it.
    pub state_hash: Option<String>,
}

pub(crate) fn entry_digest(entry: &[u8]) -> String {
    format!("{:032x}", xxh3_128(entry))
}

/// A segment in memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    pub header: SegmentHeader,
    pub entries: Vec<Bytes>,
}

impl Segment {
    /// Returns the bytes of the segment's file.
    ///
    /// # Errors
    /// The header cannot be serialized, or an entry has 4 GiB.
    pub fn encode(&self) -> io::Result<Bytes> {
        let mut bytes = Vec::from(encode_header(FORMAT, Format::NEWEST, &self.header)?);
        for block in blocks::encode(self.entries.iter()) {
            bytes.extend_from_slice(&block?);
        }
        Ok(bytes.into())
    }

    /// Splits a file into its header and its entries. The entries themselves are not decoded.
    ///
    /// # Errors
    /// The file is not a segment, has an unsupported version, fails a checksum, or has another
    /// number of entries than its header says.
    pub fn decode(bytes: &[u8]) -> Result<Self, BackupError> {
        let mut entries = Vec::new();
        let header = read(bytes, |entry| entries.push(entry))?;
        Ok(Self { header, entries })
    }

    /// Like [`Self::decode`], but discards the entries, so that only one block is in memory.
    pub(crate) fn verify(reader: impl BufRead) -> Result<SegmentHeader, BackupError> {
        read(reader, drop)
    }
}

fn read(
    mut reader: impl BufRead,
    mut on_entry: impl FnMut(Bytes),
) -> Result<SegmentHeader, BackupError> {
    let header: SegmentHeader = decode_header(FORMAT, &read_header_lines(&mut reader)?)?;
    let mut decoder = blocks::Decoder::new(&mut reader);
    let mut count = 0;
    while let Some(entry) = decoder.next()? {
        count += 1;
        on_entry(entry);
    }
    expect_end(reader)?;
    let end = header.first_index.checked_add(count);
    if end.is_none() || end != header.last_index.checked_add(1) {
        return Err(BackupError::Mismatch("number of entries"));
    }
    Ok(header)
}
