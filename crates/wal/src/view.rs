//! The callers' view of the log: reads, bounds and requests.
//!
//! `consensus` uses it through [`Handle`], from any thread. A change is visible here as soon as it
//! is requested; the writer reports later that it is durable. Only [`Handle::read`] can block on
//! the disk, for entries that are no longer in memory.
//!
//! Keeps invariants W7 and W8, listed in `lib.rs`. For W8, one lock covers the change and its
//! position in the queue.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bitacora_os::disk::{DiskFile, read_exact_at};
use bitacora_os::lock;
use bitacora_types::Index;
use bytes::Bytes;

use super::error::{Corruption, WalError};
use super::format::{RECORD_HEADER_BYTES, RecordKind, decode_record, record_length};
use super::log_state::LogState;
use super::request::{
    Callback, Completion, Operation, Queue, Request, Slot, SubmitError, ViewStamp,
};
use super::segment::{OffsetChange, OffsetIndex, Segment, SparePool};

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

/// State that the handles and the writer share.
pub(crate) struct View {
    inner: Mutex<Inner>,
    cache_bytes: u64,
}

#[derive(Default)]
struct Inner {
    content: LogState,
    generation: u64,
    synced: Option<Index>,
    /// The newest entries, without gaps up to the last one.
    cache: VecDeque<Bytes>,
    cached_bytes: u64,
    map: OffsetIndex,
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
            self.cached_bytes = self.cached_bytes.saturating_sub(payload.len() as u64);
        }
    }

    fn evict(&mut self, limit: u64) {
        while self.cached_bytes > limit && self.synced.is_some_and(|at| at >= self.cache_start()) {
            self.drop_oldest_cached();
        }
    }

    fn apply(&mut self, work: &Operation) {
        let start = self.cache_start();
        let last_before = self.content.last_or_purged();
        self.content.apply(work);
        match work {
            Operation::Append { payloads, .. } => {
                for payload in payloads {
                    self.cached_bytes = self.cached_bytes.saturating_add(payload.len() as u64);
                    self.cache.push_back(payload.clone());
                }
            }
            Operation::TruncateFrom(_) => {
                let kept = self
                    .content
                    .range
                    .map_or(0, |(_, last)| last.next().get().saturating_sub(start.get()));
                while (self.cache.len() as u64) > kept {
                    let gone = self.cache.pop_back().map_or(0, |payload| payload.len());
                    self.cached_bytes = self.cached_bytes.saturating_sub(gone as u64);
                }
                self.advance_generation();
            }
            Operation::Purge { .. } => {
                let first = self.content.range.map(|(first, _)| first);
                let mut at = start;
                while !self.cache.is_empty() && first.is_none_or(|first| at < first) {
                    self.drop_oldest_cached();
                    at = at.next();
                }
                if self.content.last_or_purged() != last_before {
                    self.advance_generation();
                }
            }
            Operation::Save(..) => {}
        }
    }

    /// Called after entries were removed: what older requests report about durability no longer
    /// counts.
    fn advance_generation(&mut self) {
        self.generation = self.generation.saturating_add(1);
        self.synced = self.synced.min(self.content.last_or_purged());
    }
}

/// A part of a read. It is planned under the lock and read without it.
enum ReadPlan {
    Empty,
    Cached(Vec<Bytes>),
    OnDisk {
        segment: u64,
        file: Arc<dyn DiskFile>,
        first: Index,
        offsets: Vec<u32>,
    },
}

impl View {
    pub(crate) fn new(content: LogState, map: OffsetIndex, cache_bytes: u64) -> Self {
        let synced = content.last_or_purged();
        let inner = Inner {
            content,
            synced,
            map,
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
        changes.drain(..).for_each(|change| inner.map.apply(change));
        if let Some(stamp) = stamp.filter(|stamp| stamp.generation == inner.generation) {
            inner.synced = stamp.last;
        }
        inner.evict(self.cache_bytes);
    }

    pub(crate) fn push_segment(&self, segment: Segment) {
        lock(&self.inner).map.push_segment(segment);
    }

    pub(crate) fn pop_purged(&self, purged: Index) -> Option<Segment> {
        lock(&self.inner).map.pop_purged(purged)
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
        match self.plan_read(from, Index::new(u64::MAX), max_bytes)?.0 {
            ReadPlan::OnDisk {
                segment,
                file,
                first,
                offsets,
            } => read_stored(&*file, segment, first, &offsets),
            ReadPlan::Empty | ReadPlan::Cached(_) => Ok(Vec::new()),
        }
    }

    fn plan_read(
        &self,
        from: Index,
        to: Index,
        max_bytes: u64,
    ) -> Result<(ReadPlan, u64), WalError> {
        let inner = lock(&self.inner);
        if let Some(upto) = inner.content.purged_upto().filter(|upto| from <= *upto) {
            return Err(WalError::Purged { upto });
        }
        let within = inner
            .content
            .range
            .filter(|(first, last)| *first <= from && from <= *last);
        let Some((_, last)) = within.filter(|_| from < to) else {
            return Ok((ReadPlan::Empty, inner.generation));
        };
        let count = to.get().min(last.next().get()).saturating_sub(from.get());
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        if let Some(skip) = from.get().checked_sub(inner.cache_start().get()) {
            let skip = usize::try_from(skip).unwrap_or(usize::MAX);
            let mut sum = 0_u64;
            let fits = |payload: &&Bytes| {
                let is_first = sum == 0;
                sum = sum.saturating_add(payload.len() as u64).max(1);
                is_first || sum <= max_bytes
            };
            let found = inner.cache.iter().skip(skip).take(count).take_while(fits);
            return Ok((ReadPlan::Cached(found.cloned().collect()), inner.generation));
        }
        // Entries from `cache_start` on may have an outdated position in the map, because they were
        // replaced.
        let stored = inner.cache_start().get().saturating_sub(from.get());
        let count = count.min(usize::try_from(stored).unwrap_or(usize::MAX));
        let Some(segment) = inner.map.find(from) else {
            return Err(corrupt(0, 0, from, Corruption::MissingEntry));
        };
        let offsets = segment.offsets_from(from);
        let start = u64::from(offsets.first().copied().unwrap_or_default());
        let near = |at: &&u32| u64::from(**at).saturating_sub(start) < max_bytes.max(1);
        let offsets: Vec<u32> = offsets
            .iter()
            .take(count)
            .take_while(near)
            .copied()
            .collect();
        let id = segment.id;
        let file = segment.file.clone();
        Ok((
            ReadPlan::OnDisk {
                segment: id,
                file,
                first: from,
                offsets,
            },
            inner.generation,
        ))
    }
}

fn corrupt(segment: u64, offset: u64, index: Index, corruption: Corruption) -> WalError {
    WalError::Corrupt {
        segment,
        offset,
        index: Some(index),
        corruption,
    }
}

/// Reads consecutive entries of one segment with one read and verifies each.
fn read_stored(
    file: &dyn DiskFile,
    segment: u64,
    first: Index,
    offsets: &[u32],
) -> Result<Vec<Bytes>, WalError> {
    let path = std::path::PathBuf::from(super::segment::segment_name(segment));
    let failed = |error| WalError::io("read", &path, error);
    let (Some(start), Some(end)) = (offsets.first(), offsets.last()) else {
        return Ok(Vec::new());
    };
    let bad =
        |offset: u32, index| corrupt(segment, u64::from(offset), index, Corruption::EntryChecksum);
    let start_offset = u64::from(*start);
    let size = file.len().map_err(failed)?;
    let head = read_exact_at(file, u64::from(*end), RECORD_HEADER_BYTES).map_err(failed)?;
    let length = record_length(&head).unwrap_or(usize::MAX) as u64;
    let remaining = size.saturating_sub(u64::from(*end));
    if length > remaining {
        return Err(bad(*end, first));
    }
    let wanted = u64::from(*end)
        .saturating_add(length)
        .saturating_sub(start_offset);
    let wanted = usize::try_from(wanted).unwrap_or(usize::MAX);
    let run = Bytes::from(read_exact_at(file, start_offset, wanted).map_err(failed)?);
    let mut found = Vec::with_capacity(offsets.len());
    let mut index = first;
    for offset in offsets {
        let at = usize::try_from(offset.saturating_sub(*start)).unwrap_or(usize::MAX);
        let record = run.get(at..).and_then(decode_record);
        let record = record.filter(|it| it.kind == RecordKind::Entry && it.index == index);
        let payload = record.ok_or_else(|| bad(*offset, index))?.payload;
        found.push(run.slice_ref(payload));
        index = index.next();
    }
    Ok(found)
}

/// An opened log, from which handles are created.
#[derive(Clone)]
pub struct Log(pub(crate) Arc<View>, pub(crate) Arc<SparePool>);

impl Log {
    /// Returns a handle that sends its requests to the writer through `queue`.
    pub fn handle(&self, queue: Arc<dyn Queue>) -> Handle {
        Handle {
            view: self.0.clone(),
            spares: self.1.clone(),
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
        self.submit(
            &Operation::TruncateFrom(after.map_or(Index::default(), Index::next)),
            done,
        )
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
            .map_err(|it| it.1)
    }

    /// Whether [`super::open`] has skipped damaged entries. Then purge the log up to
    /// [`super::Options::covered`] before anything else.
    pub fn has_unreadable_entries(&self) -> bool {
        let inner = lock(&self.view.inner);
        inner
            .map
            .first_missing(inner.content.range)
            .is_some_and(|it| it < inner.cache_start())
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
        let range = inner.content.range;
        Bounds {
            purged: inner.content.purged_upto(),
            first: range.map(|(first, _)| first),
            last: range.map(|(_, last)| last),
        }
    }

    /// The last entry that begins at least `distance_bytes` before the entry `index` in the files.
    /// `None` if there is none, or if `index` is not on disk.
    pub fn entry_before(&self, index: Index, distance_bytes: u64) -> Option<Index> {
        lock(&self.view.inner)
            .map
            .entry_before(index, distance_bytes)
    }

    /// The last durable index: that of an entry, or the purge frontier if no entry follows it.
    pub fn synced_index(&self) -> Option<Index> {
        lock(&self.view.inner).synced
    }

    /// The last entry, and the last durable index, at the same moment.
    pub fn last_and_synced(&self) -> (Option<Index>, Option<Index>) {
        let inner = lock(&self.view.inner);
        (inner.content.range.map(|(_, last)| last), inner.synced)
    }

    /// Bytes that the log can write without allocating more disk space.
    pub fn preallocated_bytes(&self) -> u64 {
        self.spares.preallocated_bytes()
    }

    /// Sets whether the disk has space for many spare segments, which the log keeps for speed only.
    /// If not, surplus spares are removed. Returns whether any were removed. Blocks.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn allow_many_spares(&self, allowed: bool) -> Result<bool, WalError> {
        self.spares.allow_many_spares(allowed)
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
        let mut sum = 0_u64;
        let mut first_generation = None;
        let mut at = from;
        while found.is_empty() || (sum < max_bytes && at < to) {
            let left = max_bytes.saturating_sub(sum);
            let planned = self.view.plan_read(at, to, left);
            if planned.is_err() && !found.is_empty() {
                break;
            }
            let (plan, generation) = planned?;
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
                sum = sum.saturating_add(payload.len() as u64);
                if !found.is_empty() && sum > max_bytes {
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
            ReadPlan::OnDisk {
                segment,
                file,
                first,
                offsets,
            } => {
                let read = read_stored(&*file, segment, first, &offsets);
                // A purge may have reused the file during the read. Then a failed read does not
                // mean corruption.
                let purged = self.bounds().purged.filter(|upto| first <= *upto);
                match (read, purged) {
                    (Err(_), Some(upto)) => Err(WalError::Purged { upto }),
                    (read, _) => read,
                }
            }
        }
    }

    fn submit(&self, work: &Operation, done: Callback) -> Result<(), WalError> {
        let submitted = self.try_submit(&mut lock(&self.view.inner), work, Completion::new(done));
        // Callbacks run without the lock, because they may use the log.
        match submitted {
            Ok(()) => Ok(()),
            Err((completion, error)) => {
                completion.finish(Err(error.clone()));
                Err(error)
            }
        }
    }

    fn try_submit(
        &self,
        inner: &mut Inner,
        work: &Operation,
        completion: Completion,
    ) -> Result<(), (Completion, WalError)> {
        if let Err(error) = Self::validate(inner, work) {
            return Err((completion, error));
        }
        let mut after = inner.content.clone();
        after.apply(work);
        let advances_generation = match work {
            Operation::TruncateFrom(_) => true,
            Operation::Purge { .. } => after.last_or_purged() != inner.content.last_or_purged(),
            Operation::Append { .. } | Operation::Save(..) => false,
        };
        let generation = inner
            .generation
            .saturating_add(u64::from(advances_generation));
        let stamp = ViewStamp {
            generation,
            last: after.last_or_purged(),
        };
        let request = Request {
            operation: work.clone(),
            stamp,
            completion,
        };
        match self.queue.submit(request) {
            Ok(()) => {
                inner.apply(work);
                Ok(())
            }
            Err(SubmitError::Full(request)) => Err((request.completion, WalError::QueueFull)),
            Err(SubmitError::Closed(request)) => Err((request.completion, WalError::Closed)),
        }
    }

    fn validate(inner: &Inner, work: &Operation) -> Result<(), WalError> {
        if let Some(first) = &inner.failed {
            return Err(WalError::poisoned(first));
        }
        let too_large = |bytes: usize, limit: u64| {
            let bytes = bytes as u64;
            if bytes > limit {
                Err(WalError::TooLarge { bytes, limit })
            } else {
                Ok(())
            }
        };
        match work {
            Operation::Append { first, payloads } => {
                if let Some(expected) = inner.content.next_index().filter(|at| at != first) {
                    return Err(WalError::Gap {
                        expected,
                        found: *first,
                    });
                }
                let longest = payloads.iter().map(Bytes::len).max().unwrap_or_default();
                too_large(longest, ENTRY_MAX_BYTES)
            }
            Operation::Save(_, bytes) | Operation::Purge { note: bytes, .. } => {
                too_large(bytes.len(), SLOT_MAX_BYTES as u64)
            }
            Operation::TruncateFrom(_) => Ok(()),
        }
    }
}
