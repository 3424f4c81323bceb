//! Fuzz targets of the log: records, batches and headers, and a directory of corrupted files.
//!
//! Only [`bitacora::fuzzing`] uses this file; it is not part of the product. A fuzzer cannot guess
//! a checksum. Each input is therefore tried twice: unchanged, and with corrected checksums.
//!
//! # Invariants
//! - W11 No input causes a panic. Decoding an accepted input and encoding it again gives the same
//!   bytes.
//! - W12 A single flipped bit under a checksum is always detected, as CRC-32C guarantees.
//! - W13 If the files of a log are corrupted and their checksums are not corrected, the log is
//!   refused, or its content is one that it had at some time before.
//! - W14 After a log was opened, the next start finds nothing to repair, `check` reports the same
//!   as recovery, and the log accepts and keeps another entry.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bitacora_os::fake::{ManualClock, MemDisk};
use bitacora_os::lock;
use bitacora_types::{ClusterId, Index, RaftId};
use bytes::{Buf, Bytes};

use super::format::{
    BATCH_HEADER_BYTES, BatchBuilder, BatchHeader, BatchLink, HEADER_BYTES, RECORD_HEADER_BYTES,
    Record, RecordKind, SegmentHeader, SegmentRef, decode_record, records as records_of,
};
use super::{
    CreatePolicy, Handle, NoopObserver, OpenedLog, Options, Queue, RecoveryReport, Request, Slot,
    SubmitError, Verdict, WalError, Writer, inspect, open,
};

const DIR: &str = "log";
const SEGMENT: SegmentRef = SegmentRef {
    salt: 0x5A17,
    segment: 3,
};
const OFFSET: u64 = 8192;
/// Maximum number of times that the files of a log are corrupted.
const CORRUPTIONS_MAX: usize = 16;

fn take_u8(input: &mut &[u8]) -> u8 {
    input.try_get_u8().unwrap_or_default()
}

fn take_u16(input: &mut &[u8]) -> u16 {
    input.try_get_u16_le().unwrap_or_default()
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> &'a [u8] {
    let (taken, rest) = input.split_at(length.min(input.len()));
    *input = rest;
    taken
}

fn put(bytes: &mut [u8], at: usize, field: &[u8]) {
    if let Some(place) = bytes.get_mut(at..at.saturating_add(field.len())) {
        place.copy_from_slice(field);
    }
}

fn crc_from(bytes: &[u8], from: usize) -> [u8; 4] {
    crc32c::crc32c(bytes.get(from..).unwrap_or_default()).to_le_bytes()
}

/// Returns the bytes with one flipped bit, and its position, which depends on the bytes.
fn flip_one_bit(bytes: &[u8], skip: std::ops::Range<usize>) -> (usize, Vec<u8>) {
    let mut flipped = bytes.to_vec();
    let choice = usize::try_from(crc32c::crc32c(bytes).rotate_left(7)).unwrap_or_default();
    let at = (choice >> 3).checked_rem(bytes.len()).unwrap_or_default();
    let at = if skip.contains(&at) { skip.end } else { at };
    if let Some(place) = flipped.get_mut(at) {
        *place ^= 1 << (choice & 7);
    }
    (at, flipped)
}

/// Fuzz target `wal_records`. The first byte selects how the rest is decoded.
///
/// # Panics
/// If an invariant is broken.
pub fn fuzz_records(bytes: &[u8]) {
    let mut input = bytes;
    match take_u8(&mut input) % 4 {
        0 => record(input),
        1 => batch(input),
        2 => batch_header(input),
        _ => header(input),
    }
}

fn record(bytes: &[u8]) {
    rewrite_record(bytes);
    let Some(payload) = bytes.len().checked_sub(RECORD_HEADER_BYTES) else {
        return;
    };
    let mut valid = bytes.to_vec();
    put(
        &mut valid,
        4,
        &u32::try_from(payload).unwrap_or(u32::MAX).to_le_bytes(),
    );
    let crc = crc_from(&valid, 4);
    put(&mut valid, 0, &crc);
    let kind = valid.get(16..).unwrap_or_default().try_get_u32_le();
    let is_known = kind.is_ok_and(|kind| (1..=7).contains(&kind));
    assert_eq!(
        rewrite_record(&valid),
        is_known,
        "a valid record of a known kind is decoded"
    );
    // With a changed length, the checksum covers other bytes. Then an error is likely but not
    // certain.
    let (at, flipped) = flip_one_bit(&valid, 4..8);
    assert!(
        decode_record(&flipped).is_none(),
        "W12: bit flipped in byte {at}"
    );
}

/// Whether the bytes are a record. If so, encoding it again must give the same bytes.
fn rewrite_record(bytes: &[u8]) -> bool {
    let Some(record) = decode_record(bytes) else {
        return false;
    };
    let mut builder = BatchBuilder::default();
    let start = builder.push(record.kind, record.index, record.payload);
    let (batch, _) = builder.finish(SEGMENT, OFFSET, link());
    let end = start
        .saturating_add(RECORD_HEADER_BYTES)
        .saturating_add(record.payload.len());
    assert_eq!(
        batch.get(start..end),
        bytes.get(..end.saturating_sub(start)),
        "W11: a record"
    );
    true
}

fn link() -> BatchLink {
    BatchLink {
        previous: 9,
        synced_offset: 4096,
        synced: Some(Index::new(7)),
    }
}

/// Builds a batch of records from the input, decodes it, and then moves and corrupts it.
fn batch(bytes: &[u8]) {
    let mut input = bytes;
    let mut builder = BatchBuilder::default();
    let mut written = Vec::new();
    while !input.is_empty() && written.len() < 64 {
        let kind = RecordKind::ALL
            .get(usize::from(take_u8(&mut input) % 7))
            .copied()
            .unwrap_or(RecordKind::Entry);
        let index = Index::new(
            input
                .try_get_u64_le()
                .unwrap_or(u64::from(take_u8(&mut input))),
        );
        let length = usize::from(take_u8(&mut input));
        let payload = take(&mut input, length);
        builder.push(kind, index, payload);
        written.push(Record {
            kind,
            index,
            payload,
        });
    }
    let (batch, check) = builder.finish(SEGMENT, OFFSET, link());
    let mut file = vec![0; usize::try_from(OFFSET).unwrap_or_default()];
    file.extend_from_slice(batch);
    let read = BatchHeader::decode(&file, OFFSET, SEGMENT);
    let facts = read
        .as_ref()
        .map(|header| (header.checksum, header.link, header.total_bytes()));
    assert_eq!(
        facts,
        Some((check, link(), batch.len())),
        "W11: a batch's header"
    );
    let body = read.as_ref().and_then(|header| header.body(&file, OFFSET));
    let found: Vec<_> = records_of(body.unwrap_or_default())
        .flatten()
        .map(|(_, record)| record)
        .collect();
    assert_eq!(found, written, "W11: records");
    check_moved_and_flipped(file, batch);
}

/// Checks that `batch`, which `file` has at [`OFFSET`], is valid only there and only unchanged.
fn check_moved_and_flipped(mut file: Vec<u8>, batch: &[u8]) {
    assert!(
        BatchHeader::decode(&file, OFFSET.saturating_sub(8), SEGMENT).is_none(),
        "a moved batch is accepted"
    );
    let elsewhere = SegmentRef {
        segment: 4,
        ..SEGMENT
    };
    assert!(
        BatchHeader::decode(&file, OFFSET, elsewhere).is_none(),
        "a batch of another segment is accepted"
    );
    let (at, flipped) = flip_one_bit(batch, 0..0);
    file.truncate(usize::try_from(OFFSET).unwrap_or_default());
    file.extend_from_slice(&flipped);
    let header = BatchHeader::decode(&file, OFFSET, SEGMENT);
    let body = header
        .as_ref()
        .and_then(|header| header.body(&file, OFFSET));
    assert!(body.is_none(), "W12: bit flipped in byte {at} of a batch");
}

/// Decodes a batch header with any content and a correct check, and any bytes as its body.
fn batch_header(bytes: &[u8]) {
    let mut file = bytes.to_vec();
    if file.len() >= BATCH_HEADER_BYTES {
        fix_batch_checksums(&mut file, 0, SEGMENT);
    }
    let Some(header) = BatchHeader::decode(&file, 0, SEGMENT) else {
        return;
    };
    assert!(
        header.total_bytes() >= BATCH_HEADER_BYTES,
        "a batch has at least its header"
    );
    if let Some(body) = header.body(&file, 0) {
        let read = records_of(body).count();
        assert!(read <= body.len(), "each record takes at least a byte");
    }
    // Also decode records from bytes without a valid checksum.
    for record in records_of(bytes) {
        let Some((start, record)) = record else {
            return;
        };
        assert!(start.saturating_add(record.payload.len()) <= bytes.len());
    }
}

/// Corrects both checksums of the batch at `at`.
fn fix_batch_checksums(file: &mut [u8], at: usize, segment_ref: SegmentRef) {
    let body = at.saturating_add(BATCH_HEADER_BYTES);
    let length = file
        .get(at.saturating_add(8)..)
        .unwrap_or_default()
        .try_get_u32_le();
    let length = usize::try_from(length.unwrap_or_default()).unwrap_or(usize::MAX);
    let end = length
        .saturating_add(BATCH_HEADER_BYTES)
        .checked_next_multiple_of(8);
    let end = at.saturating_add(end.unwrap_or(usize::MAX));
    if let Some(padded) = file.get(body..end) {
        let crc = crc32c::crc32c(padded).to_le_bytes();
        put(file, at.saturating_add(20), &crc);
    }
    put(file, at, b"BTCH");
    let tail = file.get(at.saturating_add(8)..body).unwrap_or_default();
    let seed = crc32c::crc32c(&segment_ref.salt.to_le_bytes());
    let seed = crc32c::crc32c_append(seed, &segment_ref.segment.to_le_bytes());
    let seed = crc32c::crc32c_append(seed, &(at as u64).to_le_bytes());
    let check = crc32c::crc32c_append(seed, tail).to_le_bytes();
    put(file, at.saturating_add(4), &check);
}

/// Decodes a header block of the input and zeros, with a correct checksum and without.
fn header(bytes: &[u8]) {
    // Any result is right, as long as there is no panic.
    let _ = SegmentHeader::decode(bytes);
    let mut block = bytes.to_vec();
    block.resize(usize::try_from(HEADER_BYTES).unwrap_or_default(), 0);
    put(&mut block, 0, b"BITACWAL\x01\0\0\0");
    fix_header_checksum(&mut block);
    let read = SegmentHeader::decode(&block);
    assert!(
        read.is_ok(),
        "W11: a header with a right checksum: {read:?}"
    );
    let Ok((header, crc)) = read else { return };
    assert_eq!(
        crc.to_le_bytes().as_slice(),
        block.get(12..16).unwrap_or_default()
    );
    let (again, _) = header.encode();
    assert!(
        SegmentHeader::decode(&again).is_ok_and(|(read, _)| read == header),
        "W11: a header"
    );
    let (at, flipped) = flip_one_bit(&block, 0..0);
    assert!(
        SegmentHeader::decode(&flipped).is_err(),
        "W12: bit flipped in byte {at} of a header"
    );
}

fn fix_header_checksum(file: &mut [u8]) {
    let head = crc32c::crc32c(file.get(..12).unwrap_or_default());
    let crc = crc32c::crc32c_append(head, file.get(16..4096).unwrap_or_default());
    put(file, 12, &crc.to_le_bytes());
}

/// A queue that the test empties itself.
#[derive(Default)]
struct ManualQueue(Mutex<Vec<Request>>);

impl Queue for ManualQueue {
    fn submit(&self, request: Request) -> Result<(), SubmitError> {
        lock(&self.0).push(request);
        Ok(())
    }
}

struct TestLog {
    handle: Handle,
    writer: Writer,
    recovered: RecoveryReport,
    queue: Arc<ManualQueue>,
}

/// The content of a log.
#[derive(Debug, PartialEq)]
struct LogContents {
    purged: Option<(Index, Bytes)>,
    first: Option<Index>,
    entries: Vec<Bytes>,
    vote: Option<Bytes>,
    committed: Option<Bytes>,
}

impl TestLog {
    fn open(disk: &MemDisk, options: &Options) -> Result<Self, WalError> {
        let disk = Arc::new(disk.clone());
        let clock = Arc::new(ManualClock::default());
        let OpenedLog {
            writer,
            log,
            recovered,
        } = open(disk, clock, Path::new(DIR), options, Arc::new(NoopObserver))?;
        let queue = Arc::new(ManualQueue::default());
        Ok(Self {
            handle: log.handle(queue.clone()),
            writer,
            recovered,
            queue,
        })
    }

    fn process(&mut self) {
        let mut batch = std::mem::take(&mut *lock(&self.queue.0));
        self.writer.process(&mut batch);
    }

    fn contents(&self) -> Result<LogContents, WalError> {
        let bounds = self.handle.bounds();
        let mut entries = Vec::new();
        if let (Some(first), Some(last)) = (bounds.first, bounds.last) {
            let mut at = first;
            while at <= last && at.get() < u64::MAX {
                let read = self.handle.read(at, last.next(), 4096)?;
                assert!(!read.is_empty(), "nothing at {at} of {bounds:?}");
                at = Index::new(at.get().saturating_add(read.len() as u64));
                entries.extend(read);
            }
        }
        Ok(LogContents {
            purged: self.handle.purge_frontier(),
            first: bounds.first,
            entries,
            vote: self.handle.saved_slot(Slot::Vote),
            committed: self.handle.saved_slot(Slot::Committed),
        })
    }

    /// Makes one random request. A refused request changes nothing.
    fn step(&mut self, input: &mut &[u8]) {
        let done = || Box::new(|_: Result<(), WalError>| ());
        let bounds = self.handle.bounds();
        let last = bounds.last.or(bounds.purged);
        let kind = take_u8(input);
        let payload = || Bytes::from(vec![kind; usize::from(kind).saturating_mul(5)]);
        let back = |by: u8| last.map(|last| Index::new(last.get().saturating_sub(u64::from(by))));
        // The history records the content after each step, so the result does not matter.
        let _ = match kind % 10 {
            0..=3 => {
                let next = last.map_or(Index::new(u64::from(kind)), Index::next);
                self.handle.append(next, vec![payload()], done())
            }
            4 => self.handle.truncate_after(back(take_u8(input) % 8), done()),
            5 => self.handle.save_slot(
                Slot::Vote,
                payload().split_to(usize::from(kind) / 4),
                done(),
            ),
            6 => {
                let hint = payload().split_to(usize::from(kind) / 4);
                self.handle.save_slot(Slot::Committed, hint, done())
            }
            7 => match back(take_u8(input) % 8) {
                Some(upto) => self.handle.purge(upto, Bytes::from_static(b"note"), done()),
                None => Ok(()),
            },
            8 => {
                self.process();
                self.writer.write_idle_marker();
                Ok(())
            }
            _ => {
                self.process();
                Ok(())
            }
        };
    }
}

/// Fuzz target `wal_recovery`: uses a log, corrupts its files, and opens it again.
///
/// # Panics
/// If an invariant is broken.
pub fn fuzz_recovery(bytes: &[u8]) {
    let mut input = bytes;
    let flags = take_u8(&mut input);
    let steps = take_u8(&mut input) % 64;
    let options = Options {
        segment_size_bytes: [8192, 12288, 16384, 8192]
            .get(usize::from(flags & 3))
            .map_or(8192, |size| *size),
        cache_bytes: 512,
        cluster: ClusterId::from_bytes([0xC1; 16]),
        node: RaftId::new(3),
        salt_seed: 42,
        covered: None,
        create_policy: if flags & 4 == 0 {
            CreatePolicy::CreateIfMissing
        } else {
            CreatePolicy::MustExist
        },
    };
    let disk = MemDisk::new();
    let create_options = Options {
        create_policy: CreatePolicy::CreateIfMissing,
        ..options.clone()
    };
    let Ok(mut log) = TestLog::open(&disk, &create_options) else {
        return;
    };
    let mut history = vec![log.contents()];
    for _ in 0..steps {
        log.step(&mut input);
        history.push(log.contents());
    }
    log.process();
    let is_closed = flags & 8 == 0;
    if is_closed {
        assert!(log.writer.close().is_ok(), "a log on a good disk closes");
    }
    let damage = if input.is_empty() {
        Damage::None
    } else {
        Damage::Some
    };
    let checksums = if flags & 16 == 0 {
        Checksums::Unchanged
    } else {
        Checksums::Corrected
    };
    // The in-memory disk keeps overwritten bytes, so the number of changes is limited to limit its
    // memory.
    for _ in 0..CORRUPTIONS_MAX {
        if input.is_empty() {
            break;
        }
        corrupt_file(&disk, &mut input, checksums);
    }
    check(&disk, &options, &history, damage, checksums);
}

/// Whether the files of a log were corrupted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Damage {
    None,
    Some,
}

/// What happens to the checksums of a file after it is corrupted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Checksums {
    Unchanged,
    Corrected,
}

/// Corrupts one file, in a way that the input selects.
fn corrupt_file(disk: &MemDisk, input: &mut &[u8], checksums: Checksums) {
    let files: Vec<(PathBuf, Vec<u8>)> = disk.all_file_contents().into_iter().collect();
    let kind = take_u8(input);
    let which = usize::from(take_u8(input));
    let at = take_u16(input);
    let pick = |which: usize| files.get(which.checked_rem(files.len())?);
    let Some((path, found)) = pick(which) else {
        return;
    };
    let mut bytes = found.clone();
    let offset = usize::from(at).checked_rem(bytes.len()).unwrap_or_default();
    match kind % 7 {
        0 => {
            put(
                &mut bytes,
                offset,
                &[found.get(offset).copied().unwrap_or_default() ^ (kind | 1)],
            );
        }
        1 => bytes.truncate(offset),
        2 => return disk.erase(path),
        3 => {
            let chunk = take(input, usize::from(kind));
            put(&mut bytes, offset, chunk);
        }
        4 => {
            let Some((_, other)) = pick(usize::from(at)) else {
                return;
            };
            bytes.clone_from(other);
        }
        5 => {
            // Counts of batches and records are small numbers at multiples of four.
            put(
                &mut bytes,
                offset & !3,
                &u32::from(take_u8(input)).to_le_bytes(),
            );
        }
        _ => {
            let names = [
                "spare.1",
                "spare.9",
                "00000000000000000009.wal",
                "lost+found",
                "1.wal",
            ];
            let name = names
                .iter()
                .cycle()
                .nth(usize::from(kind / 7))
                .unwrap_or(&"spare.1");
            return disk.put(&Path::new(DIR).join(name), &bytes);
        }
    }
    if checksums == Checksums::Corrected {
        fix_file_checksums(&mut bytes);
    }
    disk.put(path, &bytes);
}

/// Corrects the checksums of the header and of every batch.
fn fix_file_checksums(file: &mut [u8]) {
    fix_header_checksum(file);
    let Ok((header, mut chain)) = SegmentHeader::decode(file) else {
        return;
    };
    let segment_ref = SegmentRef {
        salt: header.salt,
        segment: header.segment,
    };
    let mut at = usize::try_from(HEADER_BYTES).unwrap_or_default();
    while file
        .get(at..at.saturating_add(4))
        .is_some_and(|magic| magic == b"BTCH")
    {
        put(file, at.saturating_add(16), &chain.to_le_bytes());
        fix_batch_checksums(file, at, segment_ref);
        let Some(header) = BatchHeader::decode(file, at as u64, segment_ref) else {
            return;
        };
        chain = header.checksum;
        at = at.saturating_add(header.total_bytes());
    }
}

type History = [Result<LogContents, WalError>];

/// Opens the log after the corruption, and checks W13 and W14.
fn check(
    disk: &MemDisk,
    options: &Options,
    history: &History,
    damage: Damage,
    checksums: Checksums,
) {
    let before = disk.all_file_contents();
    let seen = inspect(disk, Path::new(DIR), None);
    assert!(disk.all_file_contents() == before, "inspect changed a file");
    let log = match TestLog::open(disk, options) {
        Ok(log) => log,
        Err(error) => {
            assert!(damage == Damage::Some, "an intact log is refused: {error}");
            return;
        }
    };
    let contents = log.contents();
    if checksums == Checksums::Unchanged {
        let contents = contents.as_ref().map_err(ToString::to_string);
        assert!(
            contents.is_ok(),
            "W13: an opened log cannot be read: {contents:?}"
        );
        let known = history
            .iter()
            .flatten()
            .any(|state| Ok(state) == contents.as_ref().copied());
        assert!(
            known,
            "W13: the log has a content that it never had: {contents:?}"
        );
    }
    if let Ok(report) = &seen
        && !log.recovered.created
    {
        let torn = match &report.verdict {
            Verdict::Clean => Ok(None),
            Verdict::TornTail(torn) => Ok(Some((torn.segment, torn.offset))),
            Verdict::Refused(error) => Err(error.to_string()),
        };
        let cut = log.recovered.torn.map(|torn| (torn.segment, torn.offset));
        assert_eq!(torn, Ok(cut), "W14: check and recovery disagree");
    }
    check_second_recovery(disk, options, contents.ok().as_ref());
}

fn check_second_recovery(disk: &MemDisk, options: &Options, contents: Option<&LogContents>) {
    let before = disk.all_file_contents();
    let again = TestLog::open(disk, options).map_err(|error| error.to_string());
    assert!(
        again.is_ok(),
        "W14: it opens the first time but not the second: {:?}",
        again.err()
    );
    let Ok(mut log) = again else { return };
    assert!(
        log.recovered.torn.is_none() && !log.recovered.seal_finished,
        "W14: repaired twice"
    );
    assert!(
        disk.all_file_contents() == before,
        "W14: the second recovery changes files"
    );
    assert_eq!(
        log.contents().ok().as_ref(),
        contents,
        "W14: the second recovery changes the content"
    );
    let bounds = log.handle.bounds();
    let last = bounds.last.or(bounds.purged);
    let next = last.map_or(Index::new(5), Index::next);
    if next.get() > u64::MAX / 2 {
        return;
    }
    let payload = Bytes::from_static(b"one more");
    let taken = log
        .handle
        .append(next, vec![payload.clone()], Box::new(|_| ()));
    assert!(
        taken.is_ok(),
        "W14: a recovered log refuses an entry: {taken:?}"
    );
    log.process();
    let again = TestLog::open(disk, options);
    let kept = again.map(|again| again.handle.read(next, next.next(), 100));
    assert!(
        matches!(kept, Ok(Ok(ref read)) if *read == [payload]),
        "W14: the entry is lost: {kept:?}"
    );
}
