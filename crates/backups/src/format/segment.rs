//! A segment: a header, and consecutive committed entries as the log has them.

use std::io::{self, BufRead};

use bitacora_consensus::archive::decode_entry;
use bitacora_state::EntryContent;
use bitacora_state::command::Format;
use bitacora_types::{Index, Position, TimelineId};
use bytes::Bytes;
use itertools::Itertools;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    BackupError, RunName, SegmentName, TimeSpan, blocks, decode_header, encode_header, expect_end,
    read_header_lines,
};

pub(super) const FORMAT: &str = "bitacora-segment";

/// The header of a segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SegmentHeader {
    pub(crate) cluster_id: String,
    /// The timeline of the leader that has written it. `None` from 0.3.0.
    pub(crate) timeline: Option<TimelineId>,
    /// The index of its first entry. One more than `last_index` if it has none.
    pub(crate) first_index: Index,
    pub(crate) last_index: Index,
    /// Only from 0.3.0: the [`entry_digest`] of the entry `last_index`, if the log had it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_entry_digest: Option<String>,
    /// The hash of the state after that entry, if the node knew it.
    pub(crate) state_hash: Option<String>,
}

impl SegmentHeader {
    pub(crate) fn check_name(&self, run: &RunName, name: SegmentName) -> Result<(), BackupError> {
        let has_indexes = self.first_index == name.first && self.last_index == name.last;
        if has_indexes && run.is_written_by(&self.cluster_id, self.timeline) {
            return Ok(());
        }
        Err(BackupError::Misnamed)
    }
}

pub(crate) fn entry_digest(entry: &[u8]) -> String {
    format!("{:032x}", xxh3_128(entry))
}

/// A segment that is to be written.
pub(crate) struct Segment {
    pub(crate) header: SegmentHeader,
    pub(crate) entries: Vec<Bytes>,
}

impl Segment {
    /// Fails if an entry is not valid.
    pub(crate) fn name(&self) -> io::Result<SegmentName> {
        let decoded = self.entries.iter().cloned().map(decode_entry);
        let times: Vec<_> = decoded
            .map_ok(|(_, content)| content.wall_unix_ms())
            .try_collect()?;
        Ok(SegmentName {
            first: self.header.first_index,
            last: self.header.last_index,
            times: TimeSpan::of(&times),
        })
    }

    pub(crate) fn encode(&self) -> io::Result<Bytes> {
        let mut bytes = Vec::from(encode_header(FORMAT, Format::NEWEST, &self.header)?);
        for block in blocks::encode(self.entries.iter()) {
            bytes.extend_from_slice(&block?);
        }
        Ok(bytes.into())
    }
}

/// Decodes a segment, with one block in memory. The checksum of an entry is verified before the
/// entry is returned.
pub(crate) struct SegmentReader<R> {
    pub(crate) header: SegmentHeader,
    blocks: blocks::Decoder<R>,
    next: Index,
}

impl<R: BufRead> SegmentReader<R> {
    pub(crate) fn new(mut reader: R, block_max_bytes: u64) -> Result<Self, BackupError> {
        let header: SegmentHeader = decode_header(FORMAT, &read_header_lines(&mut reader)?)?;
        Ok(Self {
            next: header.first_index,
            header,
            blocks: blocks::Decoder::new(reader, block_max_bytes),
        })
    }

    /// The next entry. `None` at the end, after which it must not be called again.
    pub(crate) fn next(&mut self) -> Result<Option<(Position, EntryContent)>, BackupError> {
        let entry = self.blocks.next()?;
        if entry.is_some() != (self.next <= self.header.last_index) {
            return Err(BackupError::Mismatch("number of entries"));
        }
        let Some(entry) = entry else {
            expect_end(&mut self.blocks.reader)?;
            return Ok(None);
        };
        let (at, content) = decode_entry(entry).map_err(BackupError::corrupt)?;
        if at.index != self.next {
            return Err(BackupError::Mismatch("index"));
        }
        self.next = self.next.next();
        Ok(Some((at, content)))
    }

    /// Reads all entries, and returns their times in milliseconds since 1970.
    pub(crate) fn read_times(&mut self) -> Result<Vec<u64>, BackupError> {
        let mut times = Vec::new();
        while let Some((_, content)) = self.next()? {
            times.push(content.wall_unix_ms());
        }
        Ok(times)
    }
}
