//! Reads the files of a log in order and finds where the valid part ends, and whether the rest is
//! torn or corrupt. Changes nothing: [`super::recovery`] repairs, [`super::inspect`] reports.
//!
//! # Torn or corrupt
//! Batches are synced in order, so a crash can only affect what was written after the last sync.
//! Each batch says how far its file was durable when the batch was written. A bad batch is
//! corruption if a later header in the file says that it was durable, or if the next segment
//! continues after it. Otherwise it was never acknowledged, and it is cut off.
//!
//! # Damage that a snapshot covers
//! The scan continues at the next valid batch or segment, whose header says where the log ended at
//! that point. The damaged part may have replaced any earlier entry, and the vote. So all of these
//! count as lost, and the log opens only if the snapshot covers those entries and a vote follows.

use std::path::Path;
use std::sync::Arc;

use bitacora_os::disk::{Disk, DiskFile, OpenMode, read_exact_at};
use bitacora_types::{ClusterId, Index, RaftId};
use bytes::Bytes;

use super::error::{Corruption, WalError};
use super::format::{
    ALIGNMENT, BATCH_HEADER_BYTES, BATCH_MAGIC, BatchHeader, CONTROL_BATCH_BYTES, HEADER_BYTES,
    HeaderError, Record, RecordKind, SegmentHeader, SegmentRef, VERSION, records,
};
use super::log_state::{EntryRange, LogState};
use super::request::Slot;
use super::segment::{FileName, OffsetChange, OffsetIndex, Segment, segment_name};
use super::{SEGMENT_MIN_BYTES, SLOT_MAX_BYTES};

/// The files in the log directory.
#[derive(Debug, Default)]
pub(crate) struct DirListing {
    pub(crate) segments: Vec<u64>,
    pub(crate) spares: Vec<u64>,
    pub(crate) temporary: Vec<String>,
}

impl DirListing {
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, WalError> {
        let names = disk
            .list(dir)
            .map_err(|error| WalError::io("list", dir, error))?;
        let mut listing = Self::default();
        for name in names {
            match FileName::parse(&name) {
                Some(FileName::Segment(id)) => listing.segments.push(id),
                Some(FileName::Spare(number)) => listing.spares.push(number),
                Some(FileName::Temporary) => listing.temporary.push(name),
                // Some systems leave hidden files, such as `.DS_Store`.
                None if name.starts_with('.') => {}
                None => return Err(WalError::UnknownFile(name)),
            }
        }
        listing.segments.sort_unstable();
        listing.spares.sort_unstable();
        Ok(listing)
    }
}

/// A segment file in memory. Its header is verified.
pub(crate) struct LoadedSegment {
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) bytes: Vec<u8>,
    pub(crate) header: SegmentHeader,
    pub(crate) header_crc: u32,
}

impl LoadedSegment {
    fn read(file: Arc<dyn DiskFile>, path: &Path, id: u64) -> Result<Self, WalError> {
        let read = |length| read_exact_at(&*file, 0, usize::try_from(length).unwrap_or(usize::MAX));
        let bytes = file
            .len()
            .and_then(read)
            .map_err(|error| WalError::io("read", path, error))?;
        let corrupt = |corruption| WalError::Corrupt {
            segment: id,
            offset: 0,
            index: None,
            corruption,
        };
        let (header, header_crc) = match SegmentHeader::decode(&bytes) {
            Ok(decoded) => decoded,
            Err(HeaderError::Unreadable) => return Err(corrupt(Corruption::InvalidHeader)),
            Err(HeaderError::Version(found)) => {
                let file = segment_name(id);
                return Err(WalError::UnsupportedVersion {
                    file,
                    found,
                    known: VERSION,
                });
            }
        };
        if header.segment != id {
            return Err(corrupt(Corruption::WrongSegmentNumber(header.segment)));
        }
        let found = bytes.len() as u64;
        if header.size != found {
            return Err(corrupt(Corruption::WrongLength {
                expected: header.size,
                found,
            }));
        }
        if found < SEGMENT_MIN_BYTES {
            return Err(corrupt(Corruption::TooSmall(found)));
        }
        if let (Some(first), Some(next)) = (header.first_index, header.next_index)
            && first >= next
        {
            return Err(corrupt(Corruption::ReversedRange { first, next }));
        }
        Ok(Self {
            file,
            bytes,
            header,
            header_crc,
        })
    }

    pub(crate) fn segment_ref(&self) -> SegmentRef {
        SegmentRef {
            salt: self.header.salt,
            segment: self.header.segment,
        }
    }

    /// The valid batch headers from offset `from` on.
    pub(crate) fn headers_from(&self, from: u64) -> impl Iterator<Item = (u64, BatchHeader)> {
        let segment_ref = self.segment_ref();
        let rest = usize::try_from(from)
            .ok()
            .and_then(|from| self.bytes.get(from..));
        // Search for the magic bytes instead of decoding at each offset, because most of a file is
        // zeros.
        memchr::memmem::find_iter(rest.unwrap_or_default(), BATCH_MAGIC)
            .map(|at| at as u64)
            .filter(|at| at.is_multiple_of(ALIGNMENT))
            .map(move |at| from + at)
            .filter_map(move |at| Some((at, BatchHeader::decode(&self.bytes, at, segment_ref)?)))
    }

    /// The offset of a batch which says that the bytes at `offset` were durable.
    fn proof_of_durability(&self, offset: u64) -> Option<u64> {
        let mut headers = self.headers_from(offset);
        headers
            .find(|(_, header)| u64::from(header.link.synced_offset) > offset)
            .map(|(at, _)| at)
    }

    /// The header and the body of the batch at `offset`, if both are valid.
    fn batch_at(&self, offset: u64) -> Option<(BatchHeader, &[u8])> {
        let header = BatchHeader::decode(&self.bytes, offset, self.segment_ref())?;
        header.body(&self.bytes, offset).map(|body| (header, body))
    }
}

/// The valid part of a segment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SegmentScan {
    pub(crate) id: u64,
    /// End of the last valid batch, not counting the seal.
    pub(crate) end: u64,
    /// End of the last valid batch, including the seal.
    pub(crate) end_with_seal: u64,
    /// Everything before this offset was durable, according to the batches.
    pub(crate) durable_offset: u64,
    /// Checksum of the last valid batch, not counting the seal.
    pub(crate) chain: u32,
    pub(crate) sealed: bool,
    pub(crate) batches: u64,
    pub(crate) ends_with_marker: bool,
    pub(crate) first: Option<Index>,
    pub(crate) last: Option<Index>,
}

/// Reads a log from its oldest segment to its newest.
#[derive(Default)]
pub(crate) struct LogScanner {
    pub(crate) owner: Option<(ClusterId, RaftId)>,
    covered: Option<Index>,
    pub(crate) content: LogState,
    pub(crate) positions: OffsetIndex,
    pub(crate) entries: u64,
    /// The last damage that was skipped.
    pub(crate) damage: Option<WalError>,
    /// The number of the oldest readable segment.
    oldest: Option<u64>,
    /// The segment that the next one must continue; `None` at the start and after damage.
    previous: Option<SegmentScan>,
    /// The segment before the last one, if a crash came before its seal was durable.
    pub(crate) unsealed: Option<SegmentScan>,
}

impl LogScanner {
    /// Without `owner`, the oldest segment names it. `covered`: see [`super::Options::covered`].
    pub(crate) fn new(owner: Option<(ClusterId, RaftId)>, covered: Option<Index>) -> Self {
        Self {
            owner,
            covered,
            ..Self::default()
        }
    }

    /// Reads and verifies the segments, one at a time, and passes each readable one to `visit`.
    pub(crate) fn read_segments(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        ids: &[u64],
        mode: OpenMode,
        mut visit: impl FnMut(&LoadedSegment, &SegmentScan),
    ) -> Result<(), WalError> {
        for id in ids {
            let path = dir.join(segment_name(*id));
            let is_last = Some(id) == ids.last();
            let file = disk
                .open(&path, mode)
                .map_err(|error| WalError::io("open", &path, error))?;
            let loaded = LoadedSegment::read(file.clone(), &path, *id);
            let size_bytes = loaded.as_ref().map_or(0, |loaded| loaded.header.size);
            self.positions
                .push_segment(Segment::new(*id, file, size_bytes));
            match loaded {
                Ok(loaded) => visit(&loaded, &self.scan_segment(&loaded, is_last)?),
                Err(damage @ WalError::Corrupt { .. }) if !is_last => self.skip_damage(damage)?,
                Err(error) => return Err(error),
            }
        }
        self.check_complete()
    }

    /// Forgets all that a damaged part may have changed. Without a snapshot, returns the damage.
    fn skip_damage(&mut self, damage: WalError) -> Result<(), WalError> {
        if self.covered.is_none() {
            return Err(damage);
        }
        self.positions.apply(OffsetChange::Clear);
        self.content.vote = None;
        self.previous = None;
        self.damage = Some(damage);
        Ok(())
    }

    fn corrupt(&self, segment: u64, offset: u64, corruption: Corruption) -> WalError {
        WalError::Corrupt {
            segment,
            offset,
            index: self.content.next_index(),
            corruption,
        }
    }

    /// Reads the next segment. `is_last` says that no other follows.
    fn scan_segment(
        &mut self,
        loaded: &LoadedSegment,
        is_last: bool,
    ) -> Result<SegmentScan, WalError> {
        let header = &loaded.header;
        self.adopt_or_check_owner(header)?;
        self.oldest.get_or_insert(header.segment);

        let previous = self.previous.take();
        match &previous {
            Some(previous) => self.continue_after(previous, loaded, is_last)?,
            None => self.start_at(header),
        }

        let scan = self.scan(loaded)?;
        // The writer always leaves this room, and writes the seal without a check (W5).
        if scan.end + CONTROL_BATCH_BYTES > header.size {
            return Err(self.corrupt(header.segment, scan.end, Corruption::NoRoomForSeal));
        }
        // Without its predecessor, only the first batch of a segment has the vote and the purge
        // frontier. Only segment 1 has nothing to repeat.
        if previous.is_none() && header.segment > 1 && scan.batches == 0 {
            self.skip_damage(self.corrupt(header.segment, scan.end, Corruption::NoValidBatch))?;
        }
        if is_last {
            self.check_tail(loaded, &scan)?;
        }
        self.previous = Some(scan.clone());
        Ok(scan)
    }

    /// Checks that a segment belongs to the owner of the log. If the owner is not known yet, it is
    /// taken from this segment.
    fn adopt_or_check_owner(&mut self, header: &SegmentHeader) -> Result<(), WalError> {
        let (cluster, node) = *self.owner.get_or_insert((header.cluster, header.node));
        if header.cluster == cluster && header.node == node {
            return Ok(());
        }
        let describe = |cluster, node| format!("node {node} of cluster {cluster}");
        Err(WalError::IdentityMismatch {
            file: segment_name(header.segment),
            found: describe(header.cluster, header.node),
            expected: describe(cluster, node),
        })
    }

    /// Moves on to the next segment. A missing file or seal before it is damage that a snapshot may
    /// cover.
    fn continue_after(
        &mut self,
        previous: &SegmentScan,
        loaded: &LoadedSegment,
        is_last: bool,
    ) -> Result<(), WalError> {
        use Corruption::{MissingFile, Unsealed};
        match self.link_to_previous(previous, loaded, is_last) {
            Err(
                damage @ WalError::Corrupt {
                    corruption: Unsealed | MissingFile,
                    ..
                },
            ) => {
                self.skip_damage(damage)?;
                self.start_at(&loaded.header);
                Ok(())
            }
            result => result,
        }
    }

    /// Starts at the oldest remaining file. Everything before it is purged or repeated in its first
    /// batch.
    fn start_at(&mut self, header: &SegmentHeader) {
        let last = header.next_index.and_then(Index::previous);
        self.content.range = match (header.first_index, last) {
            (Some(first), Some(last)) => Some(EntryRange { first, last }),
            _ => None,
        };
    }

    /// Checks that a segment begins where `previous` ends, and notes a seal that a crash has left
    /// unwritten.
    fn link_to_previous(
        &mut self,
        previous: &SegmentScan,
        loaded: &LoadedSegment,
        is_last: bool,
    ) -> Result<(), WalError> {
        let id = loaded.header.segment;
        let wanted = previous.id.saturating_add(1);
        if id != wanted {
            return Err(self.corrupt(wanted, 0, Corruption::MissingFile));
        }
        // After skipped damage, the first index is not compared: the damaged part may have had a
        // purge that moved it.
        let has_same_start =
            self.damage.is_some() || loaded.header.first_index == self.content.first();
        let continues = loaded.header.chain == previous.chain
            && has_same_start
            && loaded.header.next_index == self.content.next_index();
        if previous.sealed {
            let corruption = Corruption::BrokenSegmentChain;
            return if continues {
                Ok(())
            } else {
                Err(self.corrupt(id, 0, corruption))
            };
        }
        // The seal is durable before the next segment gets its first batch.
        if !is_last || loaded.headers_from(HEADER_BYTES).next().is_some() {
            return Err(self.corrupt(previous.id, previous.end, Corruption::Unsealed));
        }
        // All batches of this segment were durable before the header of the next one was written.
        if !continues {
            return Err(self.corrupt(previous.id, previous.end, Corruption::BrokenSegmentChain));
        }
        self.unsealed = Some(previous.clone());
        Ok(())
    }

    /// Replays the valid batches of a segment.
    fn scan(&mut self, loaded: &LoadedSegment) -> Result<SegmentScan, WalError> {
        let id = loaded.header.segment;
        let mut scan = SegmentScan {
            id,
            end: HEADER_BYTES,
            end_with_seal: HEADER_BYTES,
            durable_offset: HEADER_BYTES,
            chain: loaded.header_crc,
            ..SegmentScan::default()
        };
        while !scan.sealed {
            let Some((header, body)) = loaded.batch_at(scan.end) else {
                // Damage can be harmless only if a snapshot covers the entries that it has hit.
                if self.covered.is_some() && self.skip_damaged_batches(loaded, &mut scan)? {
                    continue;
                }
                break;
            };
            if header.link.previous != scan.chain {
                return Err(self.corrupt(id, scan.end, Corruption::BrokenBatchChain));
            }
            let replayed = self.replay(body, header.records, &mut scan);
            replayed
                .map_err(|reason| self.corrupt(id, scan.end, Corruption::InvalidRecords(reason)))?;
            scan.durable_offset = scan
                .durable_offset
                .max(u64::from(header.link.synced_offset))
                .min(scan.end);
            scan.end_with_seal = scan.end + header.total_bytes() as u64;
            // `replay` has set this if the batch is the seal, which counts for nothing else.
            if !scan.sealed {
                scan.end = scan.end_with_seal;
                scan.chain = header.checksum;
                scan.batches += 1;
            }
        }
        debug_assert!(
            [
                HEADER_BYTES,
                scan.durable_offset,
                scan.end,
                scan.end_with_seal,
                loaded.header.size
            ]
            .is_sorted(),
            "the valid part is inside of the file: {scan:?}"
        );
        Ok(scan)
    }

    /// Moves `scan` to the next valid batch. False if there is none, or if the bad one may be torn.
    fn skip_damaged_batches(
        &mut self,
        loaded: &LoadedSegment,
        scan: &mut SegmentScan,
    ) -> Result<bool, WalError> {
        let Some(later) = loaded.proof_of_durability(scan.end) else {
            return Ok(false);
        };
        let next = loaded
            .headers_from(scan.end)
            .find(|(at, _)| loaded.batch_at(*at).is_some());
        let Some((offset, BatchHeader { link, .. })) = next else {
            return Ok(false);
        };
        self.skip_damage(self.corrupt(
            scan.id,
            scan.end,
            Corruption::CorruptDurableBatch { later },
        ))?;
        // The writer syncs each change of the entries before the next batch.
        let first = self
            .content
            .purged_upto()
            .map_or(Index::default(), Index::next);
        self.content.range = link
            .synced
            .filter(|last| first <= *last)
            .map(|last| EntryRange { first, last });
        scan.end = offset;
        scan.chain = link.previous;
        Ok(true)
    }

    /// Applies the records of the batch at `scan.end`, which should have `count` of them.
    fn replay(
        &mut self,
        body: &[u8],
        count: u32,
        scan: &mut SegmentScan,
    ) -> Result<(), &'static str> {
        let body_at = scan.end + BATCH_HEADER_BYTES as u64;
        let mut seen = 0_u32;
        for found in records(body) {
            let (begin, record) = found.ok_or("a record cannot be decoded")?;
            seen += 1;
            scan.ends_with_marker = record.kind == RecordKind::Marker;
            let offset =
                u32::try_from(body_at + begin as u64).map_err(|_| "a record is beyond 4 GiB")?;
            self.apply_record(record, offset, scan)?;
        }
        if seen == count {
            Ok(())
        } else {
            Err("the number of records is wrong")
        }
    }

    fn apply_record(
        &mut self,
        record: Record<'_>,
        offset: u32,
        scan: &mut SegmentScan,
    ) -> Result<(), &'static str> {
        // A new segment has only this much room to repeat a slot or the note of a purge (W5).
        if record.kind != RecordKind::Entry && record.payload.len() > SLOT_MAX_BYTES {
            return Err("a record that is not an entry is too long");
        }
        let payload = || Bytes::copy_from_slice(record.payload);
        match record.kind {
            RecordKind::Entry => {
                if let Some(expected) = self.content.next_index()
                    && expected != record.index
                {
                    return Err("an entry does not follow the one before it");
                }
                self.content.append(record.index);
                self.positions
                    .apply(OffsetChange::Entry(record.index, offset));
                self.entries += 1;
                scan.first = scan.first.or(Some(record.index));
                scan.last = Some(record.index);
            }
            RecordKind::Truncate => {
                self.content.truncate_from(record.index);
                self.positions
                    .apply(OffsetChange::TruncateFrom(record.index));
            }
            RecordKind::Vote => self.content.save_slot(Slot::Vote, payload()),
            RecordKind::Committed => self.content.save_slot(Slot::Committed, payload()),
            RecordKind::Purge => {
                self.content.purge(record.index, payload());
                if self.content.range.is_none() {
                    self.positions.apply(OffsetChange::Clear);
                }
            }
            RecordKind::Seal => scan.sealed = true,
            RecordKind::Marker => {}
        }
        Ok(())
    }

    /// Checks the newest segment: there must be nothing durable after its valid part.
    fn check_tail(&self, loaded: &LoadedSegment, scan: &SegmentScan) -> Result<(), WalError> {
        if scan.sealed {
            return Err(self.corrupt(scan.id.saturating_add(1), 0, Corruption::MissingFile));
        }
        match loaded.proof_of_durability(scan.end) {
            Some(later) => {
                Err(self.corrupt(scan.id, scan.end, Corruption::CorruptDurableBatch { later }))
            }
            None => Ok(()),
        }
    }

    /// Checks that the files have the vote, and each entry that the snapshot does not cover. A
    /// missing entry is recorded in `damage`, even if the snapshot covers it.
    fn check_complete(&mut self) -> Result<(), WalError> {
        if let Some(index) = self.positions.first_missing(self.content.range) {
            debug_assert!(self.oldest.is_some(), "a log with entries has a segment");
            // Without other damage, the files have no gaps: the entry was before the oldest one.
            self.damage.get_or_insert(WalError::Corrupt {
                segment: self.oldest.unwrap_or_default().saturating_sub(1),
                offset: 0,
                index: Some(index),
                corruption: Corruption::MissingEntry,
            });
        }
        let Some(damage) = &self.damage else {
            return Ok(());
        };
        let uncovered = self.covered.map_or(Index::default(), Index::next);
        let needed = self.content.range.map(|range| EntryRange {
            first: range.first.max(uncovered),
            ..range
        });
        let is_harmless =
            self.content.vote.is_some() && self.positions.first_missing(needed).is_none();
        if is_harmless {
            Ok(())
        } else {
            Err(damage.clone())
        }
    }
}

/// An incomplete last write. Either a crash interrupted it before it was acknowledged, or the disk
/// corrupted it later. The files do not show which.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TornTail {
    /// Segment number.
    pub segment: u64,
    /// Offset of the incomplete write.
    pub offset: u64,
    /// Number of bytes that were cut off, as far as known.
    pub bytes: u64,
}

/// What a crash has left after the valid part of a segment.
pub(crate) struct TailRemains {
    /// The offsets of bytes that look like the beginning of a batch.
    pub(crate) header_offsets: Vec<u64>,
    /// `None` if there are no such bytes.
    pub(crate) torn: Option<TornTail>,
}

/// Finds what a crash has left after the valid part of a segment. Old bytes of a reused file do not
/// count: nothing is found if the next batch's position is zero and no valid header follows.
pub(crate) fn find_torn_tail(loaded: &LoadedSegment, scan: &SegmentScan) -> TailRemains {
    let end = scan.end;
    let rest = usize::try_from(end)
        .ok()
        .and_then(|at| loaded.bytes.get(at..))
        .unwrap_or_default();
    let mut header_offsets = Vec::new();
    let mut bytes = bytes_before_end_mark(rest);
    if bytes > 0 {
        header_offsets.push(end);
    }
    for (at, header) in loaded.headers_from(end) {
        let batch_end = (at + header.total_bytes() as u64).min(loaded.header.size);
        bytes = bytes.max(batch_end.saturating_sub(end));
        if at != end {
            header_offsets.push(at);
        }
    }
    let torn = (!header_offsets.is_empty()).then_some(TornTail {
        segment: scan.id,
        offset: end,
        bytes,
    });
    TailRemains {
        header_offsets,
        torn,
    }
}

/// The number of bytes before the first eight aligned zeros, which mark the end of a log.
fn bytes_before_end_mark(bytes: &[u8]) -> u64 {
    bytes
        .chunks(8)
        .take_while(|chunk| chunk.iter().any(|byte| *byte != 0))
        .map(|chunk| chunk.len() as u64)
        .sum()
}

#[cfg(test)]
mod tests {
    use bitacora_os::fake::MemDisk;

    use super::*;
    use crate::format::{BatchBuilder, BatchLink, RECORD_HEADER_BYTES};

    fn header() -> SegmentHeader {
        SegmentHeader {
            cluster: ClusterId::from_bytes([1; 16]),
            node: RaftId::new(1),
            segment: 1,
            first_index: None,
            next_index: None,
            salt: 7,
            size: SEGMENT_MIN_BYTES,
            chain: 0,
        }
    }

    /// Scans a segment that has valid checksums and one record. Returns why it is refused.
    fn refusal(header: &SegmentHeader, kind: RecordKind, payload_len: usize) -> Option<Corruption> {
        let (mut bytes, header_crc) = header.encode();
        let segment_ref = SegmentRef {
            salt: header.salt,
            segment: header.segment,
        };
        let link = BatchLink {
            previous: header_crc,
            synced_offset: 0,
            synced: None,
        };
        let mut builder = BatchBuilder::default();
        builder.push(kind, Index::default(), &vec![1; payload_len]);
        let (batch, _) = builder.finish(segment_ref, HEADER_BYTES, link);
        bytes.extend_from_slice(batch);
        bytes.resize(usize::try_from(header.size).unwrap(), 0);

        let disk = MemDisk::new();
        let dir = Path::new("log");
        disk.put(&dir.join(segment_name(1)), &bytes);
        let mut scanner = LogScanner::new(None, None);
        match scanner.read_segments(&disk, dir, &[1], OpenMode::Read, |_, _| ()) {
            Ok(()) => None,
            Err(WalError::Corrupt { corruption, .. }) => Some(corruption),
            Err(error) => panic!("{error}"),
        }
    }

    #[test]
    fn a_header_whose_first_entry_follows_its_last_is_refused_w1() {
        let first = Index::new(5);
        let reversed = SegmentHeader {
            first_index: Some(first),
            next_index: Some(first),
            ..header()
        };
        assert_eq!(
            refusal(&reversed, RecordKind::Marker, 0),
            Some(Corruption::ReversedRange { first, next: first })
        );
    }

    #[test]
    fn a_segment_that_would_make_the_writer_extend_a_file_is_refused_w5() {
        let room = SEGMENT_MIN_BYTES - HEADER_BYTES - CONTROL_BATCH_BYTES;
        let longest = usize::try_from(room).unwrap() - BATCH_HEADER_BYTES - RECORD_HEADER_BYTES;
        assert_eq!(refusal(&header(), RecordKind::Entry, longest), None);
        assert_eq!(
            refusal(&header(), RecordKind::Entry, longest + 1),
            Some(Corruption::NoRoomForSeal)
        );

        assert_eq!(refusal(&header(), RecordKind::Vote, SLOT_MAX_BYTES), None);
        assert!(matches!(
            refusal(&header(), RecordKind::Vote, SLOT_MAX_BYTES + 1),
            Some(Corruption::InvalidRecords(_))
        ));

        let size = HEADER_BYTES + 2 * CONTROL_BATCH_BYTES;
        let small = SegmentHeader { size, ..header() };
        assert_eq!(
            refusal(&small, RecordKind::Marker, 0),
            Some(Corruption::TooSmall(size))
        );
    }
}
