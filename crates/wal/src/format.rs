//! The bytes of a segment: header block, batches and records, with their checksums.
//!
//! This module does no I/O. All numbers are little-endian. The section "Log segments" of
//! `docs/internals/formats.md` describes the same format; the golden file is
//! `tests/data/formats/segment.bin`.
//!
//! ```text
//! header, one block of 4096 bytes
//!      0   8  magic "BITACWAL"          40   8  segment number, from 1
//!      8   2  version (1)               48   8  next index, 2^64-1 = any
//!     10   2  zero                      56   8  salt
//!     12   4  CRC32C of the other 4092  64   8  length of the file
//!     16  16  cluster id                72   4  check of the previous segment's last batch
//!     32   8  node id                   80   8  first index, 2^64-1 = none; the rest is zero
//!
//! batch, at a multiple of 8; eight zero bytes instead of a batch are the end
//!      0   4  magic "BTCH"              16   4  check of the batch before (of the header block's
//!      4   4  check: CRC32C of salt,            CRC for the first one)
//!             segment, offset, then     20   4  CRC32C of the body with its padding
//!             bytes 8..40               24   4  end of what was durable in this file
//!      8   4  length of the body        28   4  zero
//!     12   4  number of records         32   8  last index known durable, 2^64-1 = none
//!     40      the body: records, then zeros up to a multiple of 8
//!
//! record
//!      0   4  CRC32C of the rest         8   8  index
//!      4   4  length of the payload     16   4  kind
//!     20      the payload
//! ```
//!
//! # Invariants
//! - The checksum of a batch covers the salt, the segment number and the offset. Bytes that were
//!   written for another segment or another offset are therefore never valid. The checksum covers
//!   the body through the body's CRC.
//! - Decoding accepts any input: it never panics, and never allocates memory for a length that it
//!   read.

use bitacora_types::{ClusterId, Index, RaftId, narrow};
use bytes::BufMut;

/// Format version that this release writes.
pub(crate) const VERSION: u16 = 1;
/// Size of the header block. The first batch follows it.
pub(crate) const HEADER_BYTES: u64 = 4096;
pub(crate) const BATCH_HEADER_BYTES: usize = 40;
pub(crate) const RECORD_HEADER_BYTES: usize = 20;
/// Size of a batch with one empty record: a seal or a marker.
pub(crate) const CONTROL_BATCH_BYTES: u64 = 64;
/// The offset of each batch is a multiple of this.
pub(crate) const ALIGNMENT: u64 = 8;

const MAGIC: &[u8; 8] = b"BITACWAL";
pub(crate) const BATCH_MAGIC: &[u8; 4] = b"BTCH";
/// Stands for an absent index.
const NONE: u64 = u64::MAX;

/// The first block of a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) cluster: ClusterId,
    pub(crate) node: RaftId,
    pub(crate) segment: u64,
    /// First entry of the log when the segment was created; `None` if the log was empty.
    pub(crate) first_index: Option<Index>,
    /// Index of the next entry when the segment was created; `None` if the log was empty and
    /// accepted any index.
    pub(crate) next_index: Option<Index>,
    pub(crate) salt: u64,
    pub(crate) size: u64,
    /// Checksum of the last batch of the previous segment, not counting its seal; 0 in the first
    /// segment.
    pub(crate) chain: u32,
}

/// Why a header block could not be decoded.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HeaderError {
    Unreadable,
    Version(u16),
}

impl SegmentHeader {
    /// Returns the block and its CRC. The first batch stores this CRC as the checksum of the batch
    /// before it.
    pub(crate) fn encode(&self) -> (Vec<u8>, u32) {
        let mut head = Vec::with_capacity(4096);
        head.extend_from_slice(MAGIC);
        head.extend_from_slice(&VERSION.to_le_bytes());
        head.extend_from_slice(&[0; 2]);
        let mut rest = Vec::with_capacity(4096);
        rest.extend_from_slice(&self.cluster.to_bytes());
        rest.extend_from_slice(&self.node.get().to_le_bytes());
        rest.extend_from_slice(&self.segment.to_le_bytes());
        rest.extend_from_slice(&self.next_index.map_or(NONE, Index::get).to_le_bytes());
        rest.extend_from_slice(&self.salt.to_le_bytes());
        rest.extend_from_slice(&self.size.to_le_bytes());
        rest.extend_from_slice(&self.chain.to_le_bytes());
        rest.extend_from_slice(&[0; 4]);
        rest.extend_from_slice(&self.first_index.map_or(NONE, Index::get).to_le_bytes());
        rest.resize(4096 - 16, 0);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&head), &rest);
        head.extend_from_slice(&crc.to_le_bytes());
        head.extend_from_slice(&rest);
        (head, crc)
    }

    /// Decodes a block and returns its CRC too.
    pub(crate) fn decode(block: &[u8]) -> Result<(Self, u32), HeaderError> {
        Self::parse(block).unwrap_or(Err(HeaderError::Unreadable))
    }

    /// `None` if the block is too short, or its magic or its checksum is wrong.
    fn parse(block: &[u8]) -> Option<Result<(Self, u32), HeaderError>> {
        let head = block.get(..12)?;
        let rest = block.get(16..4096)?;
        let crc = u32_at(block, 12)?;
        let is_valid = crc32c::crc32c_append(crc32c::crc32c(head), rest) == crc;
        if !is_valid || head.get(..8)? != MAGIC {
            return None;
        }
        let version = u16::from_le_bytes(head.get(8..10)?.try_into().ok()?);
        if version != VERSION {
            return Some(Err(HeaderError::Version(version)));
        }
        let header = Self {
            cluster: ClusterId::from_bytes(block.get(16..32)?.try_into().ok()?),
            node: RaftId::new(u64_at(block, 32)?),
            segment: u64_at(block, 40)?,
            next_index: optional_index(u64_at(block, 48)?),
            salt: u64_at(block, 56)?,
            size: u64_at(block, 64)?,
            chain: u32_at(block, 72)?,
            first_index: optional_index(u64_at(block, 80)?),
        };
        Some(Ok((header, crc)))
    }
}

/// The segment that a batch is written for. It is part of the batch's checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentRef {
    pub(crate) salt: u64,
    pub(crate) segment: u64,
}

impl SegmentRef {
    fn seed(self, offset: u64) -> u32 {
        let seed = crc32c::crc32c(&self.salt.to_le_bytes());
        let seed = crc32c::crc32c_append(seed, &self.segment.to_le_bytes());
        crc32c::crc32c_append(seed, &offset.to_le_bytes())
    }
}

/// The type of a record, with its number in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordKind {
    /// A log entry.
    Entry = 1,
    /// Removes the entries from this index on.
    Truncate = 2,
    /// Saves the vote.
    Vote = 3,
    /// Saves the committed index, which is a hint.
    Committed = 4,
    /// Removes the entries up to this index. The payload is a note of the caller.
    Purge = 5,
    /// The segment ends here.
    Seal = 6,
    /// Everything before this record was durable. Written when the log becomes idle.
    Marker = 7,
}

impl RecordKind {
    pub(crate) const ALL: [Self; 7] = [
        Self::Entry,
        Self::Truncate,
        Self::Vote,
        Self::Committed,
        Self::Purge,
        Self::Seal,
        Self::Marker,
    ];

    fn from_code(code: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u32 == code)
    }
}

/// A decoded record that borrows its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) kind: RecordKind,
    pub(crate) index: Index,
    pub(crate) payload: &'a [u8],
}

/// Size of a record with a payload of this length.
pub(crate) const fn record_bytes(payload: usize) -> usize {
    payload.saturating_add(RECORD_HEADER_BYTES)
}

/// Size of the record at the start of `bytes`, from its header. The checksum is not verified.
pub(crate) fn record_length(bytes: &[u8]) -> Option<usize> {
    usize::try_from(u32_at(bytes, 4)?)
        .ok()?
        .checked_add(RECORD_HEADER_BYTES)
}

/// Decodes the record at the start of `bytes` and verifies its checksum.
pub(crate) fn decode_record(bytes: &[u8]) -> Option<Record<'_>> {
    let whole = bytes.get(..record_length(bytes)?)?;
    let is_valid = crc32c::crc32c(whole.get(4..)?) == u32_at(whole, 0)?;
    if is_valid { parse_record(whole) } else { None }
}

/// Decodes exactly one record, without verifying its checksum.
fn parse_record(whole: &[u8]) -> Option<Record<'_>> {
    let kind = RecordKind::from_code(u32_at(whole, 16)?)?;
    let index = Index::new(u64_at(whole, 8)?);
    Some(Record {
        kind,
        index,
        payload: whole.get(RECORD_HEADER_BYTES..)?,
    })
}

/// Builds batches in one reused buffer.
pub(crate) struct BatchBuilder {
    bytes: Vec<u8>,
    records: u32,
}

/// What connects a batch to the data before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchLink {
    /// Checksum of the previous batch.
    pub(crate) previous: u32,
    /// Offset up to which this file is durable.
    pub(crate) synced_offset: u32,
    /// The last durable index.
    pub(crate) synced: Option<Index>,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self {
            bytes: vec![0; BATCH_HEADER_BYTES],
            records: 0,
        }
    }
}

impl BatchBuilder {
    pub(crate) fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Size so far, with the header and without padding.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Adds a record and returns its offset inside the batch.
    pub(crate) fn push(&mut self, kind: RecordKind, index: Index, payload: &[u8]) -> usize {
        let start = self.bytes.len();
        let fields = start + 4;
        let length: u32 = narrow(payload.len());
        self.bytes.extend_from_slice(&[0; 4]);
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(&index.get().to_le_bytes());
        self.bytes.extend_from_slice(&(kind as u32).to_le_bytes());
        self.bytes.extend_from_slice(payload);
        let crc = crc32c::crc32c(self.bytes.get(fields..).unwrap_or_default());
        if let Some(field) = self.bytes.get_mut(start..fields) {
            field.copy_from_slice(&crc.to_le_bytes());
        }
        self.records += 1;
        start
    }

    /// Finishes the batch for its position in the file. Returns its bytes and its checksum.
    pub(crate) fn finish(
        &mut self,
        segment_ref: SegmentRef,
        offset: u64,
        link: BatchLink,
    ) -> (&mut Vec<u8>, u32) {
        debug_assert!(offset.is_multiple_of(ALIGNMENT), "a batch is aligned");
        let body_bytes = self.bytes.len() - BATCH_HEADER_BYTES;
        self.bytes.resize(self.bytes.len().next_multiple_of(8), 0);
        let body_crc = crc32c::crc32c(self.bytes.get(BATCH_HEADER_BYTES..).unwrap_or_default());

        // The fields of the header that its checksum covers.
        let mut tail = [0; BATCH_HEADER_BYTES - 8];
        let mut out = tail.as_mut_slice();
        out.put_u32_le(narrow(body_bytes));
        out.put_u32_le(self.records);
        out.put_u32_le(link.previous);
        out.put_u32_le(body_crc);
        out.put_u32_le(link.synced_offset);
        // Bytes 28 to 31 of the header are always zero.
        out.put_u32_le(0);
        out.put_u64_le(link.synced.map_or(NONE, Index::get));
        let checksum = crc32c::crc32c_append(segment_ref.seed(offset), &tail);

        // The bytes start with space for the header.
        let mut header = self.bytes.as_mut_slice();
        header.put_slice(BATCH_MAGIC.as_slice());
        header.put_u32_le(checksum);
        header.put_slice(&tail);
        (&mut self.bytes, checksum)
    }

    /// Removes the records and keeps the buffer.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.resize(BATCH_HEADER_BYTES, 0);
        self.records = 0;
    }
}

/// A batch header whose checksum matches its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BatchHeader {
    pub(crate) checksum: u32,
    pub(crate) link: BatchLink,
    pub(crate) records: u32,
    /// Length of the records, without padding.
    body_bytes: usize,
    body_crc: u32,
}

impl BatchHeader {
    /// Decodes the header at `offset`. `None` if the bytes there were not written for this
    /// position.
    pub(crate) fn decode(file: &[u8], offset: u64, segment_ref: SegmentRef) -> Option<Self> {
        let start = usize::try_from(offset).ok()?;
        let bytes = file.get(start..start.checked_add(BATCH_HEADER_BYTES)?)?;
        let checksum = u32_at(bytes, 4)?;
        if bytes.get(..4)? != BATCH_MAGIC {
            return None;
        }
        if crc32c::crc32c_append(segment_ref.seed(offset), bytes.get(8..)?) != checksum {
            return None;
        }
        let link = BatchLink {
            previous: u32_at(bytes, 16)?,
            synced_offset: u32_at(bytes, 24)?,
            synced: optional_index(u64_at(bytes, 32)?),
        };
        let body_bytes = usize::try_from(u32_at(bytes, 8)?).ok()?;
        Some(Self {
            checksum,
            link,
            records: u32_at(bytes, 12)?,
            body_bytes,
            body_crc: u32_at(bytes, 20)?,
        })
    }

    /// Size of the whole batch with its padding.
    pub(crate) fn total_bytes(&self) -> usize {
        (self.body_bytes + BATCH_HEADER_BYTES).next_multiple_of(8)
    }

    /// The bytes of the records; `None` if they are incomplete or their checksum is wrong.
    pub(crate) fn body<'a>(&self, file: &'a [u8], offset: u64) -> Option<&'a [u8]> {
        let start = usize::try_from(offset).ok()?;
        let padded = file
            .get(start..start.checked_add(self.total_bytes())?)?
            .get(BATCH_HEADER_BYTES..)
            .filter(|padded| crc32c::crc32c(padded) == self.body_crc)?;
        padded.get(..self.body_bytes)
    }
}

/// Iterates over the records of a verified body, each with its offset in the body. If a record
/// cannot be decoded, the last item is `None`.
pub(crate) fn records(body: &[u8]) -> impl Iterator<Item = Option<(usize, Record<'_>)>> {
    let mut next = 0_usize;
    std::iter::from_fn(move || {
        let start = next;
        let rest = body.get(start..).filter(|rest| !rest.is_empty())?;
        let whole = record_length(rest).and_then(|length| rest.get(..length));
        let Some(record) = whole.and_then(parse_record) else {
            next = body.len();
            return Some(None);
        };
        next = start + record_bytes(record.payload.len());
        Some(Some((start, record)))
    })
}

fn optional_index(number: u64) -> Option<Index> {
    (number != NONE).then(|| Index::new(number))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let field = bytes.get(at..at.checked_add(4)?)?;
    Some(u32::from_le_bytes(field.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let field = bytes.get(at..at.checked_add(8)?)?;
    Some(u64::from_le_bytes(field.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SEGMENT: SegmentRef = SegmentRef {
        salt: 7,
        segment: 3,
    };
    const LINK: BatchLink = BatchLink {
        previous: 9,
        synced_offset: 4096,
        synced: None,
    };

    fn batch(payloads: &[&[u8]], offset: u64) -> Vec<u8> {
        let mut builder = BatchBuilder::default();
        for (n, payload) in payloads.iter().enumerate() {
            builder.push(RecordKind::Entry, Index::new(n as u64), payload);
        }
        builder.finish(SEGMENT, offset, LINK).0.clone()
    }

    #[test]
    fn a_header_round_trips_and_any_flipped_byte_is_detected() {
        let header = SegmentHeader {
            cluster: ClusterId::from_bytes([5; 16]),
            node: RaftId::new(2),
            segment: 9,
            first_index: Some(Index::new(5)),
            next_index: Some(Index::new(77)),
            salt: 1,
            size: 8192,
            chain: 4,
        };
        let (mut bytes, crc) = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes), Ok((header, crc)));
        for at in 0..bytes.len() {
            bytes[at] ^= 0x10;
            assert_eq!(
                SegmentHeader::decode(&bytes),
                Err(HeaderError::Unreadable),
                "byte {at}"
            );
            bytes[at] ^= 0x10;
        }
    }

    #[test]
    fn a_batch_is_valid_only_at_its_own_position() {
        let mut file = vec![0; 64];
        file.extend(batch(&[b"one", b"two"], 64));
        let header = BatchHeader::decode(&file, 64, SEGMENT).unwrap();
        let body = header.body(&file, 64).unwrap();
        let payloads: Vec<_> = records(body)
            .map(|found| found.unwrap().1.payload)
            .collect();
        assert_eq!(payloads, [b"one", b"two"]);
        for other in [
            SegmentRef { salt: 8, ..SEGMENT },
            SegmentRef {
                segment: 4,
                ..SEGMENT
            },
        ] {
            assert_eq!(BatchHeader::decode(&file, 64, other), None);
        }
        file.drain(..8);
        assert_eq!(BatchHeader::decode(&file, 56, SEGMENT), None);
    }

    #[test]
    fn a_control_batch_has_its_reserved_length() {
        let mut builder = BatchBuilder::default();
        builder.push(RecordKind::Seal, Index::new(0), b"");
        assert_eq!(
            builder.finish(SEGMENT, 0, LINK).0.len() as u64,
            CONTROL_BATCH_BYTES
        );
    }

    #[test]
    fn a_length_bomb_is_refused_without_an_allocation() {
        let mut bytes = batch(&[b"x"], 0);
        bytes[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
        let checksum = crc32c::crc32c_append(SEGMENT.seed(0), &bytes[8..40]);
        bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
        let header = BatchHeader::decode(&bytes, 0, SEGMENT).unwrap();
        assert_eq!(header.body(&bytes, 0), None);
    }

    proptest! {
        #[test]
        fn any_flipped_bit_of_a_batch_is_detected(
            payload in proptest::collection::vec(any::<u8>(), 0..80),
            at in any::<prop::sample::Index>(),
            bit in 0_u8..8,
        ) {
            let mut bytes = batch(&[&payload], 0);
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            let body = BatchHeader::decode(&bytes, 0, SEGMENT)
                .and_then(|header| header.body(&bytes, 0).map(<[u8]>::to_vec));
            prop_assert_eq!(body, None);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = SegmentHeader::decode(&bytes);
            let _ = BatchHeader::decode(&bytes, 0, SEGMENT);
            let _ = decode_record(&bytes);
            for record in records(&bytes) {
                let _ = record;
            }
        }
    }
}
