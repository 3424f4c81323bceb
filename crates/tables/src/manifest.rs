//! The manifest: which files are the snapshot.
//!
//! ```text
//! u32 length of all this | [`Manifest`] as protobuf | u32 CRC-32C of all before
//! ```

use std::fmt::Display;
use std::io;
use std::ops::Range;

use bitacora_state::Frontier;
use bitacora_types::{Index, narrow};
use bytes::{BufMut, Bytes};
use prost::Message;

/// This many bytes name about a million tables.
pub(crate) const MANIFEST_MAX_BYTES: usize = 64 << 20;
/// Below this, sums of the sizes and counts in a manifest do not overflow.
const SIZE_LIMIT: u64 = 1 << 40;

/// The error for bytes that are not as they were written.
pub(crate) fn invalid(why: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct FileMeta {
    /// Its name, without the suffix.
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) bytes: u64,
    /// The CRC-32C of the whole file.
    #[prost(fixed32, tag = "3")]
    pub(crate) crc: u32,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct TableMeta {
    #[prost(message, required, tag = "1")]
    pub(crate) file: FileMeta,
    /// The index block goes from here to the end of the file.
    #[prost(uint64, tag = "2")]
    pub(crate) index_offset: u64,
    #[prost(fixed32, tag = "3")]
    pub(crate) index_crc: u32,
    /// Its span of value ids or sequence numbers. A file from another node may also have earlier
    /// ones, which are ignored.
    #[prost(uint64, tag = "4")]
    pub(crate) start: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) end: u64,
    /// How many records the file has.
    #[prost(uint64, tag = "6")]
    pub(crate) records: u64,
    /// The length of its records without compression.
    #[prost(uint64, tag = "7")]
    pub(crate) raw_bytes: u64,
    /// Whether it waits for a repair.
    #[prost(bool, tag = "8")]
    pub(crate) is_damaged: bool,
    /// Empty for a value table.
    #[prost(message, required, tag = "9")]
    pub(crate) history: HistoryMeta,
    /// A history table has no value that an entry before this index has erased. A value table has
    /// none that such an entry has purged.
    #[prost(uint64, tag = "10")]
    pub(crate) purged_before: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct HistoryMeta {
    /// The table has all changes of the entries from this index up to, but without, the next field.
    #[prost(uint64, tag = "1")]
    pub(crate) start_index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) end_index: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) first_unix_ms: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) last_unix_ms: u64,
    /// About the disk space of the large values that its changes have replaced.
    #[prost(uint64, tag = "5")]
    pub(crate) replaced_bytes: u64,
    /// The ids of the replaced values are below this one.
    #[prost(uint64, tag = "6")]
    pub(crate) replaced_end: u64,
    /// No entry from this index up to the table has changed a key.
    #[prost(uint64, tag = "7")]
    pub(crate) earlier_changes_end: u64,
    /// `None` in a table of 0.2.0, whose `replaced_bytes` also ignores compression.
    #[prost(message, optional, tag = "8")]
    pub(crate) extremes: Option<Extremes>,
    /// `Some` if the table has only the spared items of these entries.
    #[prost(message, optional, tag = "9")]
    pub(crate) sparse: Option<Sparse>,
    /// A value that one of its changes has replaced is erased.
    #[prost(bool, tag = "10")]
    pub(crate) has_erased_values: bool,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Sparse {
    /// The cutoff of the earlier changes that the table follows.
    #[prost(uint64, tag = "1")]
    pub(crate) earlier_cutoff: u64,
}

/// The extremes among the records of a history table.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Extremes {
    #[prost(uint64, tag = "1")]
    pub(crate) earliest_unix_ms: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) latest_unix_ms: u64,
    /// The largest record's share of [`TableMeta::history_bytes`].
    #[prost(uint64, tag = "3")]
    pub(crate) largest_record_bytes: u64,
}

impl TableMeta {
    pub(crate) const fn span(&self) -> Range<u64> {
        self.start..self.end
    }

    pub(crate) const fn is_sparse(&self) -> bool {
        self.history.sparse.is_some()
    }

    /// What a history table counts against the limit of the history.
    pub(crate) const fn history_bytes(&self) -> u64 {
        self.file.bytes + self.history.replaced_bytes
    }

    fn is_valid(&self) -> bool {
        let sizes = [self.file.bytes, self.raw_bytes, self.history.replaced_bytes];
        self.start < self.end
            && self.index_offset < self.file.bytes
            && self.records <= self.raw_bytes
            && sizes.iter().all(|size| *size < SIZE_LIMIT)
    }
}

/// What a checkpoint covers.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CheckpointMeta {
    #[prost(message, required, tag = "1")]
    pub(crate) file: FileMeta,
    /// The caller's bytes, as in the file.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) extra: Bytes,
    /// The memory that its state takes.
    #[prost(uint64, tag = "3")]
    pub(crate) state_bytes: u64,
    /// The three fields of its [`Frontier`].
    #[prost(uint64, tag = "4")]
    pub(crate) sequence: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) value_id: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) index: u64,
    /// The index after its last entry.
    #[prost(uint64, tag = "7")]
    pub(crate) next_index: u64,
}

impl CheckpointMeta {
    pub(crate) const fn frontier(&self) -> Frontier {
        Frontier {
            sequence: self.sequence,
            value_id: self.value_id,
            index: Index::new(self.index),
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Manifest {
    /// `None` before the first one.
    #[prost(message, optional, tag = "1")]
    pub(crate) checkpoint: Option<CheckpointMeta>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) values: Vec<TableMeta>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) history: Vec<TableMeta>,
    // 0.2.0 has used the tag 4.
    /// Before the first checkpoint: an old manifest, whose tables a transfer may reuse.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) reusable: Bytes,
}

impl Manifest {
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::new();
        bytes.put_u32_le(narrow(self.encoded_len() + 8));
        bytes.extend(self.encode_to_vec());
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes.into()
    }

    /// Fails with `InvalidData` if the checksum is wrong or the tables do not fit together.
    pub(crate) fn from_bytes(bytes: &[u8]) -> io::Result<Self> {
        let message =
            verified_message(bytes).ok_or_else(|| invalid("the manifest has a wrong checksum"))?;
        match Self::decode(message) {
            Ok(manifest) if manifest.is_valid() => Ok(manifest),
            _ => Err(invalid("the manifest is not valid")),
        }
    }

    fn tables(&self) -> impl Iterator<Item = &TableMeta> {
        self.values.iter().chain(&self.history)
    }

    /// The numbers of the tables and the checkpoint.
    pub(crate) fn file_numbers(&self) -> impl Iterator<Item = u64> {
        let tables = self.tables().map(|table| table.file.number);
        let checkpoint = self
            .checkpoint
            .as_ref()
            .map(|checkpoint| checkpoint.file.number);
        tables.chain(checkpoint)
    }

    fn is_valid(&self) -> bool {
        let checkpoint = self.checkpoint.clone().unwrap_or_default();
        checkpoint.file.bytes < SIZE_LIMIT
            && self.tables().all(TableMeta::is_valid)
            && self.has_valid_values(&checkpoint)
            && self.has_valid_history(&checkpoint)
    }

    /// Whether the value tables are in order, do not overlap, and are not beyond the checkpoint.
    fn has_valid_values(&self, checkpoint: &CheckpointMeta) -> bool {
        self.values
            .is_sorted_by(|table, next| table.end <= next.start)
            && self
                .values
                .last()
                .is_none_or(|last| last.end <= checkpoint.value_id)
    }

    /// Whether the history has no gaps, and ends at the checkpoint. Each table must be valid.
    fn has_valid_history(&self, checkpoint: &CheckpointMeta) -> bool {
        let has_its_items = |table: &TableMeta| {
            (table.is_sparse() || table.end - table.start <= table.records)
                && table.history.start_index < table.history.end_index
        };
        let adjoins = |table: &TableMeta, next: &TableMeta| {
            table.end == next.start && table.history.end_index == next.history.start_index
        };
        let ends_at_checkpoint = |last: &TableMeta| {
            last.end == checkpoint.sequence && last.history.end_index == checkpoint.index
        };
        self.history.iter().all(has_its_items)
            && self.history.is_sorted_by(adjoins)
            && self.history.last().is_none_or(ends_at_checkpoint)
    }
}

/// The bytes between the length and the checksum of a manifest, if the checksum is right.
fn verified_message(bytes: &[u8]) -> Option<&[u8]> {
    let (checked, crc) = bytes.split_last_chunk()?;
    if crc32c::crc32c(checked) != u32::from_le_bytes(*crc) {
        return None;
    }
    checked.get(size_of::<u32>()..)
}
