//! The writer: takes a batch of requests, does one write and one sync, and completes the requests.
//!
//! Synchronous code. [`super::thread`] runs it in production, a task in the simulator. Nothing else
//! writes to the segments after recovery.
//!
//! Keeps invariants W3, W4 and W9, listed in `lib.rs`. [`super::view`] has checked the requests.

use std::io;
use std::sync::Arc;

use bitacora_os::clock::Clock;
use bitacora_os::disk::DiskFile;
use bitacora_types::{Index, narrow};

use super::error::WalError;
use super::format::{
    BATCH_HEADER_BYTES, BatchBuilder, BatchLink, CONTROL_BATCH_BYTES, HEADER_BYTES, RecordKind,
    SegmentHeader, SegmentRef, record_bytes,
};
use super::log_state::LogState;
use super::request::{Completion, Operation, Request, Slot, ViewStamp};
use super::scan::SegmentScan;
use super::segment::{OffsetChange, Segment, SparePool};
use super::view::{ENTRY_MAX_BYTES, SLOT_MAX_BYTES, View};
use super::{Observer, Options, SyncEvent};

/// A batch is written when it has this many bytes, even if more requests are waiting.
const BATCH_MAX_BYTES: usize = 4 << 20;
/// Space kept free at the end of a segment, for a marker and the seal.
const TAIL_BYTES: u64 = CONTROL_BATCH_BYTES * 2;
/// Space that the first batch of a segment may need to repeat the vote, the committed hint and the
/// purge frontier.
const STATE_BYTES: usize = record_bytes(SLOT_MAX_BYTES) * 3;

/// Size of a file that can hold this entry and everything else that its first batch may contain.
fn file_bytes(payload: usize) -> u64 {
    let batch = BATCH_HEADER_BYTES + STATE_BYTES + record_bytes(payload);
    (HEADER_BYTES + batch.next_multiple_of(8) as u64 + TAIL_BYTES).next_multiple_of(4096)
}

/// The segment that is being written.
pub(crate) struct ActiveSegment {
    file: Arc<dyn DiskFile>,
    segment_ref: SegmentRef,
    size: u64,
    /// Offset of the next batch.
    end: u64,
    /// Checksum of the last batch, which the next batch stores.
    chain: u32,
    /// Everything before this offset is durable.
    synced_to: u64,
    ends_with_marker: bool,
    /// Whether older segments may have become unnecessary.
    pub(super) retire_due: bool,
}

impl ActiveSegment {
    /// Starts a segment that has no batches yet.
    pub(crate) fn new(file: Arc<dyn DiskFile>, header: &SegmentHeader, header_crc: u32) -> Self {
        Self {
            file,
            segment_ref: SegmentRef {
                salt: header.salt,
                segment: header.segment,
            },
            size: header.size,
            end: HEADER_BYTES,
            chain: header_crc,
            synced_to: HEADER_BYTES,
            ends_with_marker: false,
            retire_due: false,
        }
    }

    /// Continues at the end that recovery found. Recovery has made everything before it durable.
    pub(crate) fn resume(&mut self, scan: &SegmentScan) {
        self.end = scan.end;
        self.chain = scan.chain;
        self.synced_to = scan.end;
        self.ends_with_marker = scan.ends_with_marker;
    }

    fn is_empty(&self) -> bool {
        self.end == HEADER_BYTES
    }

    fn has_durable_batch(&self) -> bool {
        self.synced_to != HEADER_BYTES
    }

    /// Whether a batch of `bytes` fits, and leaves room for a marker and the seal.
    fn has_space(&self, bytes: usize) -> bool {
        let bytes = bytes.next_multiple_of(8) as u64;
        self.end + bytes + TAIL_BYTES <= self.size
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.size
            .saturating_sub(self.end)
            .saturating_sub(TAIL_BYTES)
    }
}

/// The requests since the last write.
#[derive(Default)]
pub(crate) struct PendingBatch {
    builder: BatchBuilder,
    /// What the view learns about the positions of entries when they are durable.
    changes: Vec<OffsetChange>,
    completions: Vec<Completion>,
    /// The stamp of the last request that is not a hint.
    stamp: Option<ViewStamp>,
    /// Number of entries since the last sync that was reported to the observer.
    entries: usize,
    /// Bytes that were written but not yet reported to the observer, because hints are written
    /// without a sync.
    bytes: u64,
    needs_sync: bool,
}

/// Writes the log.
pub struct Writer {
    pub(super) view: Arc<View>,
    pub(super) spares: Arc<SparePool>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) observer: Arc<dyn Observer>,
    pub(super) options: Options,
    pub(super) active: ActiveSegment,
    /// What the file contains, including the pending batch.
    pub(super) content: LogState,
    /// The last durable index.
    pub(super) synced: Option<Index>,
    pub(super) pending: PendingBatch,
    /// The first disk failure. After it, nothing is written (W3).
    pub(super) failed: Option<WalError>,
}

impl Writer {
    /// Processes all requests in order and empties `batch`. Every request is completed when this
    /// returns.
    pub fn process(&mut self, batch: &mut Vec<Request>) {
        for request in batch.drain(..) {
            let staged = match &self.failed {
                Some(first) => Err(WalError::poisoned(first)),
                None => self.stage(&request),
            };
            match staged {
                Ok(()) => {
                    // A sync is needed even for a request that changes nothing, because its `Ok`
                    // says that all requests before it are durable.
                    if !request.is_commit_hint() {
                        debug_assert_eq!(
                            request.stamp.last,
                            self.content.last_or_purged(),
                            "W8: the writer gets the requests in the order of the view"
                        );
                        self.pending.stamp = Some(request.stamp);
                        self.pending.needs_sync = true;
                    }
                    self.pending.completions.push(request.completion);
                }
                Err(error) => {
                    self.fail(&error);
                    request.completion.finish(Err(error));
                }
            }
        }
        if self.failed.is_none()
            && let Err(error) = self.flush().and_then(|()| self.retire_purged_segments())
        {
            self.fail(&error);
        }
    }

    /// Called when no request has arrived for a while. Writes a marker, which says that everything
    /// before it was durable. If the last batch is corrupted later, it is then not mistaken for a
    /// torn write. Needs no sync.
    pub fn write_idle_marker(&mut self) {
        if self.failed.is_none()
            && let Err(error) = self.write_marker()
        {
            self.fail(&error);
        }
    }

    /// Closes the log cleanly, with a marker and a sync.
    ///
    /// # Errors
    /// The first disk failure, even if it happened earlier.
    pub fn close(mut self) -> Result<(), WalError> {
        if let Some(first) = &self.failed {
            return Err(WalError::poisoned(first));
        }
        let closed = self
            .write_marker()
            .and_then(|()| self.sync_all())
            .map(|_| ());
        if let Err(error) = &closed {
            self.fail(error);
        } else {
            self.view.poison(&WalError::Closed);
        }
        closed
    }

    /// Whether no spare segment is ready. Without one, the writer has to create the next segment
    /// itself.
    pub fn needs_spare(&self) -> bool {
        self.failed.is_none() && self.spares.is_empty()
    }

    /// Prepares spare segments, also from another thread.
    pub(crate) fn spare_pool(&self) -> Arc<SparePool> {
        self.spares.clone()
    }

    pub(crate) fn observer(&self) -> Arc<dyn Observer> {
        self.observer.clone()
    }

    /// Adds the records of a request to the current batch, and applies it to `content`.
    fn stage(&mut self, request: &Request) -> Result<(), WalError> {
        match &request.operation {
            Operation::Append { first, payloads } => {
                let mut index = *first;
                for payload in payloads {
                    let offset = self.push_record(RecordKind::Entry, index, payload)?;
                    self.content.append(index);
                    self.pending
                        .changes
                        .push(OffsetChange::Entry(index, offset));
                    self.pending.entries += 1;
                    index = index.next();
                }
            }
            Operation::TruncateFrom(from) => {
                self.push_record(RecordKind::Truncate, *from, b"")?;
                self.content.truncate_from(*from);
                self.pending.changes.push(OffsetChange::TruncateFrom(*from));
                self.active.retire_due = true;
            }
            Operation::Save(slot, bytes) => {
                let kind = match slot {
                    Slot::Vote => RecordKind::Vote,
                    Slot::Committed => RecordKind::Committed,
                };
                self.push_record(kind, Index::default(), bytes)?;
                self.content.save_slot(*slot, bytes.clone());
            }
            Operation::Purge { upto, note } => {
                if self.content.is_purged(*upto) {
                    return Ok(());
                }
                self.push_record(RecordKind::Purge, *upto, note)?;
                self.content.purge(*upto, note.clone());
                if self.content.range.is_none() {
                    self.pending.changes.push(OffsetChange::Clear);
                }
                self.active.retire_due = true;
            }
            Operation::Rotate => self.rotate()?,
        }
        Ok(())
    }

    /// Starts the next segment in a file that has never had entries, if the disk has space for it.
    fn rotate(&mut self) -> Result<(), WalError> {
        self.flush()?;
        let next = self.active.segment_ref.segment.saturating_add(1);
        if !self.spares.start_afresh(next)? {
            return Ok(());
        }
        self.roll(0)?;
        // The older segments can be removed only when this one has the state, and no request may follow.
        self.repeat_state();
        self.write_control_record(RecordKind::Marker)?;
        self.sync_all()?;
        Ok(())
    }

    /// Adds a record to the current batch. If the batch or the segment is full, it first writes the
    /// batch or starts the next segment. Returns the offset of the record in the file.
    fn push_record(
        &mut self,
        kind: RecordKind,
        index: Index,
        payload: &[u8],
    ) -> Result<u32, WalError> {
        debug_assert!(
            payload.len() as u64 <= ENTRY_MAX_BYTES,
            "the view refuses larger payloads"
        );
        if self.pending.builder.len() >= BATCH_MAX_BYTES || !self.fits(payload.len()) {
            self.flush()?;
        }
        if !self.fits(payload.len()) {
            self.roll(payload.len())?;
            debug_assert!(
                self.fits(payload.len()),
                "W5: a new segment has room for its first record"
            );
        }
        if self.is_at_segment_start() {
            self.repeat_state();
        }
        // A hint becomes durable with the next sync. Every other record requires a sync.
        self.pending.needs_sync |= kind != RecordKind::Committed;
        let begin = self.pending.builder.push(kind, index, payload) as u64;
        u32::try_from(self.active.end + begin)
            .map_err(|_| self.io_error("write", io::Error::other("the offset exceeds 32 bits")))
    }

    /// Whether the current batch still fits in the segment with a record for this payload.
    fn fits(&self, payload: usize) -> bool {
        let state_bytes = if self.is_at_segment_start() {
            STATE_BYTES
        } else {
            0
        };
        let bytes = self.pending.builder.len() + state_bytes;
        self.active.has_space(bytes + record_bytes(payload))
    }

    /// Whether the next record is the first one of its segment.
    fn is_at_segment_start(&self) -> bool {
        self.pending.builder.is_empty() && self.active.is_empty()
    }

    /// The first batch of each segment repeats everything that is not an entry, so that older
    /// segments can be removed.
    fn repeat_state(&mut self) {
        let builder = &mut self.pending.builder;
        if let Some(vote) = &self.content.vote {
            builder.push(RecordKind::Vote, Index::default(), vote);
        }
        if let Some(committed) = &self.content.committed {
            builder.push(RecordKind::Committed, Index::default(), committed);
        }
        if let Some(frontier) = &self.content.purged {
            builder.push(RecordKind::Purge, frontier.upto, &frontier.note);
        }
    }

    fn io_error(&self, operation: &'static str, error: io::Error) -> WalError {
        WalError::io(
            operation,
            &self.spares.segment_path(self.active.segment_ref.segment),
            error,
        )
    }

    /// Writes the current batch after the previous one. Returns its length.
    fn write_batch(&mut self) -> Result<u64, WalError> {
        debug_assert!(self.failed.is_none(), "W3: no write after a failure");
        debug_assert!(!self.pending.builder.is_empty(), "a batch has a record");
        let active = &mut self.active;
        let synced_offset = narrow(active.synced_to);
        let link = BatchLink {
            previous: active.chain,
            synced_offset,
            synced: self.synced,
        };
        let (bytes, checksum) = self
            .pending
            .builder
            .finish(active.segment_ref, active.end, link);
        let length = bytes.len() as u64;
        // Zeros after the batch mark the end of the log, even if the file is reused and has old
        // bytes there.
        if active.end + length + 8 <= active.size {
            bytes.extend_from_slice(&[0; 8]);
        }
        let written = active.file.write_all_at(bytes, active.end);
        self.pending.builder.clear();
        written.map_err(|error| self.io_error("write", error))?;
        self.active.end += length;
        self.active.chain = checksum;
        self.active.ends_with_marker = false;
        self.spares.set_active_free_bytes(self.active.free_bytes());
        Ok(length)
    }

    /// Ends the current batch with a marker or a seal, and writes it without a sync.
    fn write_control_record(&mut self, kind: RecordKind) -> Result<(), WalError> {
        self.pending.builder.push(kind, Index::default(), b"");
        self.write_batch()?;
        Ok(())
    }

    /// Makes all written bytes durable. Returns whether a sync was necessary.
    fn sync_all(&mut self) -> Result<bool, WalError> {
        debug_assert!(self.failed.is_none(), "W3: no sync after a failure");
        if self.active.synced_to == self.active.end {
            return Ok(false);
        }
        self.active
            .file
            .sync_data()
            .map_err(|error| self.io_error("sync", error))?;
        self.active.synced_to = self.active.end;
        self.synced = self.content.last_or_purged();
        Ok(true)
    }

    /// One write, one sync, then the callbacks.
    fn flush(&mut self) -> Result<(), WalError> {
        let started = self.clock.monotonic();
        if !self.pending.builder.is_empty() {
            let bytes = self.write_batch()?;
            self.pending.bytes += bytes;
        }
        let written = self.clock.monotonic();
        let needs_sync = std::mem::take(&mut self.pending.needs_sync);
        if needs_sync && self.sync_all()? {
            self.observer.synced(SyncEvent {
                started,
                write: written.saturating_sub(started),
                sync: self.clock.monotonic().saturating_sub(written),
                upto: self.synced,
                bytes: std::mem::take(&mut self.pending.bytes),
                requests: self.pending.completions.len(),
                entries: std::mem::take(&mut self.pending.entries),
            });
        }

        let has_only_hints = self.pending.stamp.is_none() && self.pending.changes.is_empty();
        debug_assert!(
            has_only_hints || self.active.synced_to == self.active.end,
            "W4, W7: only hints are completed without a sync"
        );
        self.view
            .publish_durable(&mut self.pending.changes, self.pending.stamp.take());
        for completion in self.pending.completions.drain(..) {
            completion.finish(Ok(()));
        }
        Ok(())
    }

    /// Starts the next segment, with space for `payload`. The order matters: all batches of this
    /// segment are durable, then the header of the next one, then its name, then the seal of this
    /// segment. Only then is a batch written to the next segment.
    fn roll(&mut self, payload: usize) -> Result<(), WalError> {
        debug_assert!(
            self.pending.builder.is_empty() && self.pending.changes.is_empty(),
            "a batch is written and published in the segment for which it was built"
        );
        if self.active.is_empty() {
            // This segment is too small for its first entry and stays without entries. It may
            // become the oldest file later, so it must repeat the state.
            self.repeat_state();
            self.write_control_record(RecordKind::Marker)?;
        }
        self.sync_all()?;
        // The files of purged segments may be the only space that is left.
        self.retire_purged_segments()?;

        let id = self.active.segment_ref.segment.saturating_add(1);
        let header = SegmentHeader {
            cluster: self.options.cluster,
            node: self.options.node,
            segment: id,
            first_index: self.content.first(),
            next_index: self.content.next_index(),
            salt: self.options.salt(id),
            size: self.options.segment_size_bytes.max(file_bytes(payload)),
            chain: self.active.chain,
        };
        let spare = self.spares.take(header.size, &*self.observer)?;
        let (file, crc) = self.spares.install(&spare, &header)?;
        self.write_control_record(RecordKind::Seal)?;
        self.sync_all()?;

        self.active = ActiveSegment::new(file.clone(), &header, crc);
        self.spares.set_active_free_bytes(self.active.free_bytes());
        self.view.push_segment(Segment::new(id, file, header.size));
        self.active.retire_due = self.content.purged.is_some();
        self.observer.rolled(id);
        Ok(())
    }

    fn write_marker(&mut self) -> Result<(), WalError> {
        debug_assert!(
            self.pending.builder.is_empty(),
            "a marker is a batch of its own"
        );
        let has_space = self.active.has_space(0);
        let is_blank = self.active.is_empty() || !self.active.has_durable_batch();
        if is_blank || self.active.ends_with_marker || !has_space {
            return Ok(());
        }
        self.write_control_record(RecordKind::Marker)?;
        self.active.ends_with_marker = true;
        Ok(())
    }

    /// Removes the segments whose entries are all before the durable purge frontier (W9).
    fn retire_purged_segments(&mut self) -> Result<(), WalError> {
        if !self.active.retire_due {
            return Ok(());
        }
        let Some(upto) = self.content.purged_upto() else {
            return Ok(());
        };
        // Until the first batch of the current segment is durable, the state is only in the older
        // segments.
        if !self.active.has_durable_batch() {
            return Ok(());
        }
        while let Some(segment) = self.view.pop_purged(upto) {
            debug_assert!(
                !self.pending.needs_sync,
                "W9: the purge frontier is durable before a segment is removed"
            );
            self.spares.recycle_or_remove(&segment)?;
            self.observer.retired(segment.id);
        }
        self.active.retire_due = false;
        Ok(())
    }

    /// Stops the log. All waiting requests receive the first cause.
    fn fail(&mut self, error: &WalError) {
        if self.failed.is_some() {
            return;
        }
        self.failed = Some(error.clone());
        self.view.poison(error);
        self.observer.failed(error);
        for completion in self.pending.completions.drain(..) {
            completion.finish(Err(error.clone()));
        }
    }
}
