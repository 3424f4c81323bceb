//! The callers' view of the log: reads, bounds and requests.
//!
//! `consensus` uses it through [`Handle`], from any thread. A change is visible here as soon as it
//! is requested; the writer reports later that it is durable. Only [`Handle::read`] can block on
//! the disk, for entries that are no longer in memory.
//!
//! Keeps invariants W7 and W8, listed in `lib.rs`. For W8, one lock covers the change and its
//! position in the queue.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bitacora_os::disk::{DiskFile, read_exact_at};
use bitacora_os::lock;
use bitacora_types::{Index, subtract};
use bytes::Bytes;

use super::error::{Corruption, WalError};
use super::format::{RECORD_HEADER_BYTES, RecordKind, decode_record, record_length};
use super::log_state::LogState;
use super::request::{
    Callback, Completion, Operation, Queue, Request, Slot, SubmitError, ViewStamp,
};
use super::segment::{OffsetChange, OffsetIndex, Segment, SpareLimit, SparePool, segment_name};

/// Maximum size of a vote, a committed hint or a purge note, in bytes. Each segment repeats them.
pub const SLOT_MAX_BYTES: usize = 512;
/// Maximum size of an entry, in bytes. It does not depend on the size of the log's files: every
/// node must be able to store an entry that another node has accepted.
pub const ENTRY_MAX_BYTES: u64 = 128 << 20;

/// Where the log begins and ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bounds {
    /// Last index that was purged.
    pub purged: Option<Index>,
    /// First entry.
    pub first: Option<Index>,
    /// Last entry.
    pub last: Option<Index>,
}

impl Bounds {
    /// The index of the first entry, or of the next entry if the log is empty.
    pub fn start(&self) -> Index {
        self.first
            .or(self.purged.map(Index::next))
            .unwrap_or_default()
    }
}

/// Where the log ends, and how much of it is durable, at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEnd {
    /// Last entry.
    pub last: Option<Index>,
    /// See [`Handle::synced_index`].
    pub synced: Option<Index>,
}

/// A request of [`Handle::rotate`].
#[derive(Debug, Clone, Copy)]
pub struct Rotation {
    /// The newest segment before it.
    after_segment: u64,
}

/// What has become of the files from before a [`Rotation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldFiles {
    /// The disk had no space for a new file.
    NotRotated,
    /// They are removed when the log is purged up to `last`.
    Remain { last: Option<Index> },
    /// No file has any of their bytes.
    Removed,
}

/// State that the handles and the writer share.
pub(crate) struct View {
    inner: Mutex<Inner>,
    cache_bytes: u64,
}

#[derive(Default)]
struct Inner {
    /// The log after all requests so far, durable or not.
    content: LogState,
    /// See [`ViewStamp::generation`].
    generation: u64,
    /// The last durable index.
    synced: Option<Index>,
    /// The newest entries, without gaps up to the last one.
    cache: VecDeque<Bytes>,
    cached_bytes: u64,
    positions: OffsetIndex,
    /// Why the log accepts no more requests.
    failed: Option<WalError>,
}

impl Inner {
    /// All entries from this index on are in memory.
    fn cache_start(&self) -> Index {
        let next = self.content.next_index().unwrap_or_default();
        Index::new(next.get().saturating_sub(self.cache.len() as u64))
    }

    fn drop_oldest_cached(&mut self) {
        if let Some(payload) = self.cache.pop_front() {
            subtract(&mut self.cached_bytes, payload.len() as u64);
        }
    }

    fn drop_newest_cached(&mut self) {
        if let Some(payload) = self.cache.pop_back() {
            subtract(&mut self.cached_bytes, payload.len() as u64);
        }
    }

    /// Drops the oldest entries until the cache is within `limit`, but only durable ones (W7).
    fn evict(&mut self, limit: u64) {
        while self.cached_bytes > limit && self.synced.is_some_and(|at| at >= self.cache_start()) {
            self.drop_oldest_cached();
        }
    }

    fn apply(&mut self, operation: &Operation) {
        let start = self.cache_start();
        let last_before = self.content.last_or_purged();
        self.content.apply(operation);
        match operation {
            Operation::Append { payloads, .. } => {
                for payload in payloads {
                    self.cached_bytes += payload.len() as u64;
                    self.cache.push_back(payload.clone());
                }
            }
            Operation::TruncateFrom(_) => {
                let kept = self
                    .content
                    .last()
                    .map_or(0, |last| last.next().get().saturating_sub(start.get()));
                while (self.cache.len() as u64) > kept {
                    self.drop_newest_cached();
                }
                self.advance_generation();
            }
            Operation::Purge { .. } => {
                let first = self.content.first();
                let mut at = start;
                while !self.cache.is_empty() && first.is_none_or(|first| at < first) {
                    self.drop_oldest_cached();
                    at = at.next();
                }
                // A purge beyond the last entry has moved the end of the log.
                if self.content.last_or_purged() != last_before {
                    self.advance_generation();
                }
            }
            Operation::Save(..) | Operation::Rotate => {}
        }
        debug_assert!(
            !self.cache.is_empty() || self.cached_bytes == 0,
            "an empty cache has no bytes"
        );
    }

    /// Plans a read from `from` on and before `to`, within the cache or within one segment.
    fn plan_read(&self, from: Index, to: Index, max_bytes: u64) -> Result<ReadPlan, WalError> {
        if let Some(upto) = self.content.purged_upto()
            && from <= upto
        {
            return Err(WalError::Purged { upto });
        }
        let last = match self.content.range {
            Some(range) if range.contains(from) && from < to => range.last,
            _ => return Ok(ReadPlan::Empty),
        };
        let end = to.min(last.next());
        let cache_start = self.cache_start();
        if from >= cache_start {
            return Ok(ReadPlan::Cached(self.cached_entries(from, end, max_bytes)));
        }
        // Entries from `cache_start` on may have an outdated position, because they were replaced.
        self.stored_entries(from, end.min(cache_start), max_bytes)
            .map(ReadPlan::OnDisk)
    }

    /// The cached entries of `from..to` up to `max_bytes` in total, but at least one.
    fn cached_entries(&self, from: Index, to: Index, max_bytes: u64) -> Vec<Bytes> {
        let wanted = self
            .cache
            .iter()
            .skip(distance(self.cache_start(), from))
            .take(distance(from, to));
        let mut found = Vec::new();
        let mut total_bytes = 0_u64;
        for payload in wanted {
            total_bytes = (total_bytes + payload.len() as u64).max(1);
            if !found.is_empty() && total_bytes > max_bytes {
                break;
            }
            found.push(payload.clone());
        }
        found
    }

    /// The entries of `from..to` that begin within `max_bytes` of the first one, in its segment.
    fn stored_entries(
        &self,
        from: Index,
        to: Index,
        max_bytes: u64,
    ) -> Result<StoredEntries, WalError> {
        let Some(segment) = self.positions.find(from) else {
            return Err(corrupt(0, 0, from, Corruption::MissingEntry));
        };
        let offsets = segment.offsets_from(from);
        debug_assert!(!offsets.is_empty(), "the segment has the entry {from}");
        let start = u64::from(offsets.first().copied().unwrap_or_default());
        let offsets = offsets
            .iter()
            .copied()
            .take(distance(from, to))
            .take_while(|offset| u64::from(*offset).saturating_sub(start) < max_bytes.max(1))
            .collect();
        Ok(StoredEntries {
            segment: segment.id,
            file: segment.file.clone(),
            first: from,
            offsets,
        })
    }

    /// The stamp that this view will have after [`Self::apply`].
    fn stamp_after(&self, operation: &Operation) -> ViewStamp {
        let mut after = self.content.clone();
        after.apply(operation);
        let advances_generation = match operation {
            Operation::TruncateFrom(_) => true,
            Operation::Purge { .. } => after.last_or_purged() != self.content.last_or_purged(),
            Operation::Append { .. } | Operation::Save(..) | Operation::Rotate => false,
        };
        ViewStamp {
            generation: self.generation + u64::from(advances_generation),
            last: after.last_or_purged(),
        }
    }

    /// Called after entries were removed: what older requests report about durability no longer
    /// counts.
    fn advance_generation(&mut self) {
        self.generation += 1;
        self.synced = self.synced.min(self.content.last_or_purged());
    }
}

/// A part of a read. It is planned under the lock and read without it.
enum ReadPlan {
    Empty,
    Cached(Vec<Bytes>),
    OnDisk(StoredEntries),
}

/// Where consecutive entries are in one segment.
struct StoredEntries {
    segment: u64,
    file: Arc<dyn DiskFile>,
    /// The index of the entry at the first offset.
    first: Index,
    offsets: Vec<u32>,
}

/// A request that was not queued. Its completion must be finished without the lock.
struct Refusal {
    completion: Completion,
    error: WalError,
}

impl View {
    pub(crate) fn new(content: LogState, positions: OffsetIndex, cache_bytes: u64) -> Self {
        let synced = content.last_or_purged();
        let inner = Inner {
            content,
            synced,
            positions,
            ..Inner::default()
        };
        Self {
            inner: Mutex::new(inner),
            cache_bytes,
        }
    }

    /// Called by the writer: `changes` are the positions of durable entries, `stamp` is that of the
    /// last completed request.
    pub(crate) fn publish_durable(
        &self,
        changes: &mut Vec<OffsetChange>,
        stamp: Option<ViewStamp>,
    ) {
        let mut inner = lock(&self.inner);
        for change in changes.drain(..) {
            inner.positions.apply(change);
        }
        if let Some(stamp) = stamp
            && stamp.generation == inner.generation
        {
            inner.synced = stamp.last;
        }
        debug_assert!(
            inner.synced <= inner.content.last_or_purged(),
            "W7: an entry that was removed does not count as durable"
        );
        inner.evict(self.cache_bytes);
    }

    pub(crate) fn push_segment(&self, segment: Segment) {
        lock(&self.inner).positions.push_segment(segment);
    }

    pub(crate) fn pop_purged(&self, purged: Index) -> Option<Segment> {
        lock(&self.inner).positions.pop_purged(purged)
    }

    pub(crate) fn poison(&self, first: &WalError) {
        let mut inner = lock(&self.inner);
        inner.failed.get_or_insert_with(|| first.clone());
    }

    /// Reads entries of one segment, for a view without a cache.
    pub(crate) fn read_uncached(
        &self,
        from: Index,
        max_bytes: u64,
    ) -> Result<Vec<Bytes>, WalError> {
        let (plan, _) = self.plan_read(from, Index::new(u64::MAX), max_bytes)?;
        match plan {
            ReadPlan::OnDisk(stored) => stored.read(),
            ReadPlan::Empty | ReadPlan::Cached(_) => Ok(Vec::new()),
        }
    }

    /// Plans a read, and returns the generation for which the plan is valid.
    fn plan_read(
        &self,
        from: Index,
        to: Index,
        max_bytes: u64,
    ) -> Result<(ReadPlan, u64), WalError> {
        let inner = lock(&self.inner);
        Ok((inner.plan_read(from, to, max_bytes)?, inner.generation))
    }
}

/// The number of indexes in `from..to`.
fn distance(from: Index, to: Index) -> usize {
    usize::try_from(to.get().saturating_sub(from.get())).unwrap_or(usize::MAX)
}

fn corrupt(segment: u64, offset: u64, index: Index, corruption: Corruption) -> WalError {
    WalError::Corrupt {
        segment,
        offset,
        index: Some(index),
        corruption,
    }
}

impl StoredEntries {
    /// Reads the entries and verifies each. Blocks.
    fn read(&self) -> Result<Vec<Bytes>, WalError> {
        debug_assert!(!self.offsets.is_empty(), "a planned read has an entry");
        let (Some(&start), Some(&last)) = (self.offsets.first(), self.offsets.last()) else {
            return Ok(Vec::new());
        };
        let bytes = self.read_records(start, last)?;
        let mut payloads = Vec::with_capacity(self.offsets.len());
        let mut index = self.first;
        for &offset in &self.offsets {
            let at = usize::try_from(offset.saturating_sub(start)).unwrap_or(usize::MAX);
            let record = bytes
                .get(at..)
                .and_then(decode_record)
                .filter(|record| record.kind == RecordKind::Entry && record.index == index)
                .ok_or_else(|| self.checksum_error(offset, index))?;
            payloads.push(bytes.slice_ref(record.payload));
            index = index.next();
        }
        Ok(payloads)
    }

    /// Reads the file from the offset `start` to the end of the record at the offset `last`.
    fn read_records(&self, start: u32, last: u32) -> Result<Bytes, WalError> {
        let file = &*self.file;
        let path = PathBuf::from(segment_name(self.segment));
        let read_error = |error| WalError::io("read", &path, error);

        let file_bytes = file.len().map_err(read_error)?;
        let header = read_exact_at(file, last.into(), RECORD_HEADER_BYTES).map_err(read_error)?;
        let last_bytes = record_length(&header).unwrap_or(usize::MAX) as u64;
        if last_bytes > file_bytes.saturating_sub(last.into()) {
            return Err(self.checksum_error(last, self.first));
        }

        let end = u64::from(last) + last_bytes;
        let length = usize::try_from(end.saturating_sub(start.into())).unwrap_or(usize::MAX);
        let bytes = read_exact_at(file, start.into(), length).map_err(read_error)?;
        Ok(bytes.into())
    }

    fn checksum_error(&self, offset: u32, index: Index) -> WalError {
        corrupt(
            self.segment,
            offset.into(),
            index,
            Corruption::EntryChecksum,
        )
    }
}

/// An opened log, from which handles are created.
#[derive(Clone)]
pub struct Log {
    pub(crate) view: Arc<View>,
    pub(crate) spares: Arc<SparePool>,
}

impl Log {
    /// Returns a handle that sends its requests to the writer through `queue`.
    pub fn handle(&self, queue: Arc<dyn Queue>) -> Handle {
        Handle {
            view: self.view.clone(),
            spares: self.spares.clone(),
            queue,
        }
    }
}

/// Access to the log. Clones share the same log.
#[derive(Clone)]
pub struct Handle {
    view: Arc<View>,
    spares: Arc<SparePool>,
    queue: Arc<dyn Queue>,
}

impl Handle {
    /// Appends entries, the first at index `first`. They can be read when this returns, and are
    /// durable when `done` is called with `Ok`.
    ///
    /// # Errors
    /// The entries would leave a gap, one is too large, the queue is full, or the log is closed or
    /// has failed. Nothing was appended, and `done` receives the same error.
    pub fn append(
        &self,
        first: Index,
        payloads: Vec<Bytes>,
        done: Callback,
    ) -> Result<(), WalError> {
        self.submit(&Operation::Append { first, payloads }, done)
    }

    /// Removes the entries after `after`, or all entries if it is `None`.
    ///
    /// # Errors
    /// The queue is full, or the log is closed or has failed. `done` receives the same error.
    pub fn truncate_after(&self, after: Option<Index>, done: Callback) -> Result<(), WalError> {
        let from = after.map_or(Index::default(), Index::next);
        self.submit(&Operation::TruncateFrom(from), done)
    }

    /// Saves bytes in a slot, in order with the other requests.
    ///
    /// # Errors
    /// `bytes` exceeds [`SLOT_MAX_BYTES`], the queue is full, or the log is closed or has failed.
    /// `done` receives the same error.
    pub fn save_slot(&self, slot: Slot, bytes: Bytes, done: Callback) -> Result<(), WalError> {
        self.submit(&Operation::Save(slot, bytes), done)
    }

    /// Saves the vote again, so that damage in what was written before cannot lose it. Call this
    /// after a snapshot. Does not wait for the disk.
    ///
    /// # Errors
    /// The queue is full, or the log is closed or has failed.
    pub fn repeat_vote(&self) -> Result<(), WalError> {
        // Under one lock, so that it cannot follow a newer vote.
        let mut inner = lock(&self.view.inner);
        let Some(vote) = inner.content.vote.clone() else {
            return Ok(());
        };
        let ignore = Completion::new(Box::new(drop));
        self.try_submit(&mut inner, &Operation::Save(Slot::Vote, vote), ignore)
            .map_err(|refusal| refusal.error)
    }

    /// Whether [`super::open`] has skipped damaged entries. Then purge the log up to
    /// [`super::Options::covered`] before anything else.
    pub fn has_unreadable_entries(&self) -> bool {
        let inner = lock(&self.view.inner);
        inner
            .positions
            .first_missing(inner.content.range)
            .is_some_and(|missing| missing < inner.cache_start())
    }

    /// Removes the entries up to `upto`. If `upto` is after the last entry, the log becomes empty
    /// and continues at `upto` + 1. `note` is saved with the purge frontier. Does nothing if the
    /// frontier is already at `upto` or later.
    ///
    /// # Errors
    /// `note` exceeds [`SLOT_MAX_BYTES`], the queue is full, or the log is closed or has failed.
    /// `done` receives the same error.
    pub fn purge(&self, upto: Index, note: Bytes, done: Callback) -> Result<(), WalError> {
        self.submit(&Operation::Purge { upto, note }, done)
    }

    /// Continues the log in a new file, removes the spares, and reuses no older file.
    ///
    /// # Errors
    /// The queue is full, or the log is closed or has failed. `done` receives the same error.
    pub fn rotate(&self, done: Callback) -> Result<Rotation, WalError> {
        let after_segment = lock(&self.view.inner).positions.newest_id();
        self.submit(&Operation::Rotate, done)?;
        Ok(Rotation { after_segment })
    }

    /// Call it when the rotation is done.
    pub fn old_files(&self, rotation: Rotation) -> OldFiles {
        let fresh = self.spares.fresh_segments();
        if fresh.first <= rotation.after_segment {
            OldFiles::NotRotated
        } else if fresh.first <= fresh.retired_end {
            OldFiles::Removed
        } else {
            let inner = lock(&self.view.inner);
            let last = inner.positions.last_entry_before(fresh.first);
            OldFiles::Remain { last }
        }
    }

    /// The last bytes saved in a slot.
    pub fn saved_slot(&self, slot: Slot) -> Option<Bytes> {
        lock(&self.view.inner).content.saved_slot(slot).cloned()
    }

    /// The purge frontier and its note.
    pub fn purge_frontier(&self) -> Option<(Index, Bytes)> {
        let inner = lock(&self.view.inner);
        inner
            .content
            .purged
            .as_ref()
            .map(|frontier| (frontier.upto, frontier.note.clone()))
    }

    /// Where the log begins and ends.
    pub fn bounds(&self) -> Bounds {
        let inner = lock(&self.view.inner);
        Bounds {
            purged: inner.content.purged_upto(),
            first: inner.content.first(),
            last: inner.content.last(),
        }
    }

    /// The last entry that begins at least `distance_bytes` before the entry `index` in the files.
    /// `None` if there is none, or if `index` is not on disk.
    pub fn entry_before(&self, index: Index, distance_bytes: u64) -> Option<Index> {
        lock(&self.view.inner)
            .positions
            .entry_before(index, distance_bytes)
    }

    /// The last durable index: that of an entry, or the purge frontier if no entry follows it.
    pub fn synced_index(&self) -> Option<Index> {
        lock(&self.view.inner).synced
    }

    /// The last entry, and the last durable index, at the same moment.
    pub fn last_and_synced(&self) -> LogEnd {
        let inner = lock(&self.view.inner);
        LogEnd {
            last: inner.content.last(),
            synced: inner.synced,
        }
    }

    /// Bytes that the log can write without allocating more disk space.
    pub fn preallocated_bytes(&self) -> u64 {
        self.spares.preallocated_bytes()
    }

    /// Limits the spare segments, which the log keeps for speed only, and removes the surplus.
    /// Returns whether any were removed. Blocks.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn limit_spares(&self, limit: SpareLimit) -> Result<bool, WalError> {
        self.spares.set_limit(limit)
    }

    /// Whether entries from this index on can be read without the disk.
    pub fn is_cached(&self, from: Index) -> bool {
        from >= lock(&self.view.inner).cache_start()
    }

    /// Returns the entries of `from..to` up to `max_bytes` in total, but at least one if there is
    /// one. Returns nothing if `from` is after the last entry. Blocks on the disk unless
    /// [`Handle::is_cached`].
    ///
    /// # Errors
    /// `Purged`, `Io`, or `Corrupt` if the checksum of an entry is wrong. None of them stops the
    /// log.
    pub fn read(&self, from: Index, to: Index, max_bytes: u64) -> Result<Vec<Bytes>, WalError> {
        let mut found: Vec<Bytes> = Vec::new();
        let mut total_bytes = 0_u64;
        let mut first_generation = None;
        let mut at = from;
        while found.is_empty() || (total_bytes < max_bytes && at < to) {
            let remaining_bytes = max_bytes.saturating_sub(total_bytes);
            let (plan, generation) = match self.view.plan_read(at, to, remaining_bytes) {
                Ok(planned) => planned,
                // The caller gets this error when it asks for the next entry.
                Err(_) if !found.is_empty() => break,
                Err(error) => return Err(error),
            };
            // The log was truncated between the two reads: entries read before and after do not
            // belong together.
            if *first_generation.get_or_insert(generation) != generation {
                break;
            }
            let payloads = self.fetch(plan)?;
            if payloads.is_empty() {
                break;
            }
            for payload in payloads {
                total_bytes += payload.len() as u64;
                if !found.is_empty() && total_bytes > max_bytes {
                    return Ok(found);
                }
                found.push(payload);
                at = at.next();
            }
        }
        Ok(found)
    }

    fn fetch(&self, plan: ReadPlan) -> Result<Vec<Bytes>, WalError> {
        match plan {
            ReadPlan::Empty => Ok(Vec::new()),
            ReadPlan::Cached(payloads) => Ok(payloads),
            ReadPlan::OnDisk(stored) => {
                let read = stored.read();
                // A purge may have reused the file during the read. Then a failed read does not
                // mean corruption.
                let purged = self.bounds().purged.filter(|upto| stored.first <= *upto);
                match (read, purged) {
                    (Err(_), Some(upto)) => Err(WalError::Purged { upto }),
                    (read, _) => read,
                }
            }
        }
    }

    fn submit(&self, operation: &Operation, done: Callback) -> Result<(), WalError> {
        let submitted = self.try_submit(
            &mut lock(&self.view.inner),
            operation,
            Completion::new(done),
        );
        // Callbacks run without the lock, because they may use the log.
        match submitted {
            Ok(()) => Ok(()),
            Err(Refusal { completion, error }) => {
                completion.finish(Err(error.clone()));
                Err(error)
            }
        }
    }

    /// Queues a request and, if the queue takes it, makes its change visible (W8).
    fn try_submit(
        &self,
        inner: &mut Inner,
        operation: &Operation,
        completion: Completion,
    ) -> Result<(), Refusal> {
        if let Err(error) = Self::validate(inner, operation) {
            return Err(Refusal { completion, error });
        }
        let stamp = inner.stamp_after(operation);
        let request = Request {
            operation: operation.clone(),
            stamp,
            completion,
        };
        match self.queue.submit(request) {
            Ok(()) => {
                inner.apply(operation);
                debug_assert_eq!(
                    stamp.generation, inner.generation,
                    "the stamp has the generation after its request"
                );
                Ok(())
            }
            Err(SubmitError::Full(request)) => Err(Refusal {
                completion: request.completion,
                error: WalError::QueueFull,
            }),
            Err(SubmitError::Closed(request)) => Err(Refusal {
                completion: request.completion,
                error: WalError::Closed,
            }),
        }
    }

    fn validate(inner: &Inner, operation: &Operation) -> Result<(), WalError> {
        if let Some(first) = &inner.failed {
            return Err(WalError::poisoned(first));
        }
        let check_size = |bytes: usize, limit: u64| {
            let bytes = bytes as u64;
            if bytes > limit {
                Err(WalError::TooLarge { bytes, limit })
            } else {
                Ok(())
            }
        };
        match operation {
            Operation::Append { first, payloads } => {
                if let Some(expected) = inner.content.next_index()
                    && expected != *first
                {
                    return Err(WalError::Gap {
                        expected,
                        found: *first,
                    });
                }
                let longest = payloads.iter().map(Bytes::len).max().unwrap_or_default();
                check_size(longest, ENTRY_MAX_BYTES)
            }
            Operation::Save(_, bytes) | Operation::Purge { note: bytes, .. } => {
                check_size(bytes.len(), SLOT_MAX_BYTES as u64)
            }
            Operation::TruncateFrom(_) | Operation::Rotate => Ok(()),
        }
    }
}
