//! Historical reads: what changed since an index, what a key was before, and all keys of a range
//! at an old index.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;

use bitacora_types::{Index, IndexEntry, Key};
use itertools::{Either, EitherOrBoth, Itertools};

use crate::changes::ChangeHistory;
use crate::command::{Cutoff, SparedCutoffs};
use crate::key_range::KeyRange;
use crate::kv::StateView;
use crate::leases::granting_index;
use crate::record::{HistoryItem, KeyChange, NumberedItem, Sequence};
use crate::record_scan::LARGE_RECORD_BYTES;
use crate::stored_history::StoredHistory;
use crate::tables::{HistorySpan, HistoryStart, ReadError, Tables};

/// Looking up a key in the index takes about as long as scanning this many changes.
const SCANNED_PER_LOOKUP: usize = if cfg!(test) { 1 } else { 8 };

/// A key with its entry, from the index or from the history.
pub type RangeItem<'a> = (Cow<'a, Key>, Cow<'a, IndexEntry>);

/// An item of the index.
pub fn borrowed<'a>((key, entry): (&'a Key, &'a IndexEntry)) -> RangeItem<'a> {
    (Cow::Borrowed(key), Cow::Borrowed(entry))
}

/// The changes of some entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChangePage {
    pub changes: Vec<KeyChange>,
    /// The only entry of the page, if it has too many changes for `changes`. Read them with
    /// [`StateView::record_piece`].
    pub large: Option<Index>,
    /// The index to continue at.
    pub next: Index,
}

impl ChangePage {
    const fn new(changes: Vec<KeyChange>, next: Index) -> Self {
        Self {
            changes,
            large: None,
            next,
        }
    }

    /// Fills a page with the changes of `keys` among `candidates`, which are items of the entries
    /// `indexes`. [`StateView::change_page`] describes the limits.
    fn collect<'a>(
        candidates: impl Iterator<Item = Result<Cow<'a, HistoryItem>, ReadError>>,
        indexes: Range<Index>,
        keys: &KeyRange,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Self, ReadError> {
        let mut changes = Vec::new();
        let mut page_bytes = 0_usize;
        let mut record_index = indexes.start;
        let mut record_bytes = 0;
        for (scanned, item) in candidates.enumerate() {
            let item = item?;
            // The limits are checked only between records, so that a page never splits one.
            if item.index() != record_index {
                if scanned >= limit || page_bytes >= max_bytes {
                    return Ok(Self::new(changes, item.index()));
                }
                record_index = item.index();
                record_bytes = 0;
            }
            let is_wanted = item.as_change().is_some() && item.is_within(keys);
            if !is_wanted {
                continue;
            }
            page_bytes += item.content_bytes();
            record_bytes += item.memory_len();
            if record_bytes > LARGE_RECORD_BYTES {
                return Ok(Self::ending_at_large_record(changes, record_index));
            }
            changes.extend(item.into_owned().into_change());
        }
        Ok(Self::new(changes, indexes.end))
    }

    /// The page of those `changes` that are before the record `large`. If there are none, the page
    /// of that record.
    fn ending_at_large_record(mut changes: Vec<KeyChange>, large: Index) -> Self {
        changes.truncate(changes.partition_point(|change| change.index < large));
        if !changes.is_empty() {
            return Self::new(changes, large);
        }
        Self {
            changes: Vec::new(),
            large: Some(large),
            next: large.next(),
        }
    }
}

/// See [`StateView::pinned_bytes`].
#[derive(Debug, Clone, Copy)]
pub struct PinMark {
    evicted_bytes: u64,
    first_id: u64,
    unflushed_bytes: u64,
}

impl StateView {
    /// The index from which no record is missing.
    pub fn records_start(&self) -> Index {
        self.skip_lost(self.unpruned_start().max(self.cutoff().index))
    }

    /// Like [`Self::records_start`], but includes the records before the cutoff that this node has
    /// not pruned yet.
    fn unpruned_start(&self) -> Index {
        self.complete_start().index
    }

    /// From where on this node has all items, whatever the cutoff is.
    pub fn complete_start(&self) -> HistoryStart {
        if let Some(span) = self.complete_spans().first() {
            return HistoryStart {
                sequence: span.sequences.start,
                index: span.indexes.start,
                earlier_changes_end: span.earlier_changes_end,
            };
        }
        let index = match &self.values.tables {
            Some(tables) => tables.frontier().index,
            None => self.changes.complete_from(),
        };
        HistoryStart {
            sequence: self.changes.flushed,
            index,
            earlier_changes_end: self.changes_end_before(index).unwrap_or(index),
        }
    }

    /// The first index from which no change is missing. Records without changes may be missing.
    pub fn history_start(&self) -> Index {
        let start = self.complete_start();
        let changes_end = start.earlier_changes_end.min(start.index);
        let discarded = self.discarded.index.min(self.changes.changes_end);
        let retained = self
            .retention
            .map(|retention| retention.changes_end)
            .unwrap_or_default();
        self.skip_lost(changes_end.max(discarded).max(retained))
    }

    /// The index after the last change before the entry `index`, if that entry is in memory.
    pub fn changes_end_before(&self, index: Index) -> Option<Index> {
        self.changes.changes_end_before(index)
    }

    /// The time from which no record is missing, in milliseconds since 1970. `None` if there is no
    /// record.
    pub fn history_start_unix_ms(&self) -> Option<u64> {
        let cutoff = self.cutoff();
        if cutoff.unix_ms > 0 && cutoff.index >= self.unpruned_start() {
            return Some(cutoff.unix_ms);
        }
        if let Some(span) = self.complete_spans().first() {
            return Some(span.first_unix_ms);
        }
        let first_unflushed = self.changes.get(self.changes.flushed)?;
        Some(first_unflushed.header().wall_unix_ms)
    }

    /// The item with this number.
    ///
    /// # Errors
    /// The item is not in memory, and cannot be read from a table.
    pub fn history_item(&self, sequence: Sequence) -> Result<HistoryItem, ReadError> {
        match self.changes.get(sequence) {
            Some(item) => Ok(item.clone()),
            None => self.stored()?.get(sequence),
        }
    }

    /// The item with this number, which an index of changes has returned.
    fn change(&self, sequence: Sequence) -> Result<KeyChange, ReadError> {
        self.history_item(sequence)?
            .into_change()
            .ok_or(ReadError::Damaged(None))
    }

    /// The items from this one on, which must not be flushed yet.
    pub fn unflushed_items(&self, from: Sequence) -> impl Iterator<Item = &HistoryItem> {
        self.changes.since(from)
    }

    /// All items with these numbers that this node has, also those that are not shown. An error
    /// skips the rest of its table. Blocks.
    pub fn items(
        &self,
        sequences: Range<Sequence>,
    ) -> impl Iterator<Item = Result<NumberedItem, ReadError>> {
        let Range { start, end } = sequences;
        let tables = self.values.tables.as_deref().into_iter();
        let stored = tables.flat_map(move |tables| {
            let spans = tables.history().iter();
            spans
                .filter(move |span| start < span.sequences.end && span.sequences.start < end)
                .flat_map(move |span| {
                    let items = tables.items(start.max(span.sequences.start));
                    items.take_while_inclusive(Result::is_ok)
                })
        });
        let first_unflushed = self.changes.flushed.max(start);
        let unflushed = (first_unflushed..end).zip(self.unflushed_items(first_unflushed));
        let unflushed = unflushed.map(|(sequence, item)| {
            let item = item.clone();
            Ok(NumberedItem { sequence, item })
        });
        stored
            .chain(unflushed)
            .take_while(move |read| !matches!(read, Ok(found) if found.sequence >= end))
    }

    /// Marks the start of a long read.
    pub fn pin_mark(&self) -> PinMark {
        PinMark {
            evicted_bytes: self.changes.evicted_bytes(),
            first_id: self.values.first_id,
            unflushed_bytes: self.values.unflushed_bytes,
        }
    }

    /// The memory that a view from the time of `mark` keeps allocated, and this state does not. The
    /// count starts again when a snapshot is loaded.
    pub fn pinned_bytes(&self, mark: PinMark) -> u64 {
        let values = if self.values.first_id == mark.first_id {
            0
        } else {
            mark.unflushed_bytes
        };
        self.changes
            .evicted_bytes()
            .saturating_sub(mark.evicted_bytes)
            + values
    }

    /// The same view, for a long read of only the keys: it keeps no changes in memory.
    #[must_use]
    pub fn without_history(mut self) -> Self {
        self.changes = ChangeHistory::new(self.frontier(), self.changes.changes_end);
        self
    }

    /// Like [`Self::without_history`], and it keeps no table on the disk. It reads no large value.
    #[must_use]
    pub fn without_files(self) -> Self {
        let mut view = self.without_history();
        view.values.tables = None;
        view
    }

    /// The same view, which also reads the records before the cutoff that are not pruned yet. Never
    /// for a client.
    #[must_use]
    pub fn with_discarded(mut self) -> Self {
        self.discarded = Cutoff::default();
        self.retention = None;
        self.spared = SparedCutoffs::default();
        self
    }

    /// The changes of a range of keys from the entry `from` on. Scans `limit` changes, or finds
    /// `max_bytes`, and a few more so that no entry is split. A large entry is a page of its own.
    ///
    /// # Errors
    /// Those of [`Self::check_retained`], or a table cannot be read.
    pub fn change_page(
        &self,
        from: Index,
        keys: &KeyRange,
        limit: usize,
        max_bytes: usize,
    ) -> Result<ChangePage, ReadError> {
        self.check_retained(from)?;
        if from >= self.changes.changes_end {
            return Ok(ChangePage::new(Vec::new(), self.next_index().max(from)));
        }
        let from = from.max(self.records_start());
        if from < self.changes.complete_from() {
            let stored = self.stored()?;
            let (sequence, spans) = stored.seek(from)?;
            let span = spans.first().ok_or(ReadError::Removed)?;
            let candidates = stored.candidates(span, sequence, keys)?.map_ok(Cow::Owned);
            ChangePage::collect(candidates, from..span.indexes.end, keys, limit, max_bytes)
        } else {
            let recent = self.candidates(self.changes.sequence(from), keys, limit);
            let candidates = recent.map(Cow::Borrowed).map(Ok);
            let end = self.next_index().max(from);
            ChangePage::collect(candidates, from..end, keys, limit, max_bytes)
        }
    }

    /// The changes from `from` on: only those of these keys if the index finds them in at most
    /// `limit` steps and faster than a scan, or else all.
    fn candidates(
        &self,
        from: Sequence,
        keys: &KeyRange,
        limit: usize,
    ) -> impl Iterator<Item = &HistoryItem> {
        let all = self.changes.since(from);
        let keys_max = limit.min(all.len() / SCANNED_PER_LOOKUP);
        if keys_max == 0 {
            return Either::Left(all);
        }
        let indexed = self
            .changes
            .first_changes(keys, from)
            .take(keys_max.saturating_add(1));
        let indexed: Vec<_> = indexed.collect();
        if indexed.len() > keys_max {
            return Either::Left(all);
        }
        let of_key = |(key, first)| Some(self.changes.of_key(key, first?..Sequence::MAX));
        let merged = indexed.into_iter().filter_map(of_key).kmerge();
        Either::Right(merged.filter_map(|sequence| {
            let item = self.changes.get(sequence);
            debug_assert!(item.is_some(), "KC3: the index has an evicted change");
            item
        }))
    }

    /// All items from the entry `from` on, without the first `skipped` ones. `None` if they are not
    /// in memory.
    pub fn recent_items(
        &self,
        from: Index,
        skipped: usize,
    ) -> Option<impl Iterator<Item = &HistoryItem>> {
        let first = self.changes.sequence(from).saturating_add(skipped as u64);
        (from >= self.changes.complete_from()).then(|| self.changes.since(first))
    }

    /// The changes of a key in entries before `end`, the newest first, as far as they are shown.
    pub fn key_history(
        &self,
        key: &Key,
        end: Index,
    ) -> impl Iterator<Item = Result<KeyChange, ReadError>> {
        let flushed = self.changes.flushed;
        let unflushed_end = self.changes.sequence(end).max(flushed);
        let unflushed = self.changes.of_key(key, flushed..unflushed_end).rev();

        let rule = self.history_rule();
        let oldest_life = self.pasts.get(key).and_then(|past| past.lives.last());
        let created = match oldest_life {
            Some(life) => Some(life.created),
            None => self.get(key).map(|entry| entry.metadata().create_index),
        };
        let start = created
            .unwrap_or(rule.cutoffs.records)
            .max(self.spared.last_changes)
            .min(rule.cutoffs.records);
        let stored = self
            .spans()
            .iter()
            .rev()
            .take_while(move |span| start < span.indexes.end)
            .filter(move |span| span.indexes.start < end)
            .map(move |span| self.stored()?.of_key(span, key, end))
            .flatten_ok();

        let sequences = unflushed.map(Ok).chain(stored);
        sequences
            .map(|sequence| self.change(sequence?))
            .take_while(move |change| !matches!(change, Ok(change) if !rule.shows_change(change)))
    }

    /// Refuses an index that a client has compacted. Only etcd's API does that.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] if the index is before both the compaction and the revision.
    pub fn check_not_compacted(&self, index: Index) -> Result<(), ReadError> {
        if index < self.compacted_index && index < self.revision() {
            return Err(ReadError::Compacted {
                complete_from: self.compacted_index,
                oldest_unix_ms: None,
            });
        }
        Ok(())
    }

    /// The keys of a range as they were after the entry `index`, in order. Takes time for each key
    /// of the range in the index or in the later history.
    ///
    /// # Errors
    /// Those of [`Self::check_retained`] for the next entry, or a table cannot be read.
    pub fn range_at<'a>(
        &'a self,
        index: Index,
        keys: &KeyRange,
    ) -> Result<impl Iterator<Item = Result<RangeItem<'a>, ReadError>>, ReadError> {
        self.check_retained(index.next())?;
        let is_old = |(_, entry): (_, &IndexEntry)| entry.metadata().modify_index <= index;
        let is_unchanged = index >= self.revision()
            || (keys.single_key().is_some() && self.range(keys).any(is_old));
        let changes = if is_unchanged {
            None
        } else {
            Some(self.first_changes(keys, index.next())?)
        };

        // A key that has changed since was what its first change has replaced. Any other key was
        // what it is now. An error is ordered first, so that it is returned at once.
        let merged =
            self.range(keys)
                .merge_join_by(
                    changes.into_iter().flatten(),
                    |(key, _), change| match change {
                        Ok(change) => (*key).cmp(&change.key),
                        Err(_) => Ordering::Greater,
                    },
                );
        let replaced =
            |change: KeyChange| Some((Cow::Owned(change.key), Cow::Owned(change.before?)));
        Ok(merged.filter_map(move |pair| match pair {
            EitherOrBoth::Left(current) => Some(Ok(borrowed(current))),
            EitherOrBoth::Right(change) | EitherOrBoth::Both(_, change) => {
                change.map(replaced).transpose()
            }
        }))
    }

    /// A key after the entry `index`, which is before the complete history. `None` if it did not
    /// exist then.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] unless a change that is shown, or the current value, proves the
    /// answer. The other errors mean that a table cannot be read.
    pub fn spared_entry_at(
        &self,
        index: Index,
        key: &Key,
    ) -> Result<Option<IndexEntry>, ReadError> {
        let from = index.next();
        let compacted = || self.compacted(self.history_start());
        let cutoffs = self.cutoffs();
        if !(cutoffs.spared.last_changes..cutoffs.records).contains(&from) {
            return Err(compacted());
        }
        self.check_not_lost(from)?;

        // If a change is shown, no later one is missing.
        if let Some(last) = self.key_history(key, from).next().transpose()? {
            return Ok(last.after);
        }
        let replaced = match self.first_changes(&key.into(), from)?.next().transpose()? {
            None => self.get(key).cloned(),
            Some(next) if !self.history_rule().shows_change(&next) => return Err(compacted()),
            Some(next) if next.index == from => return Ok(next.before),
            Some(next) => next.before,
        };
        // Otherwise a change in between was removed.
        let entry = replaced.filter(|entry| entry.metadata().modify_index <= index);
        entry.map(Some).ok_or_else(compacted)
    }

    /// The first change of each key of a range from the entry `from` on, in the order of the keys.
    pub(crate) fn first_changes(
        &self,
        keys: &KeyRange,
        from: Index,
    ) -> Result<impl Iterator<Item = Result<KeyChange, ReadError>>, ReadError> {
        let stored = if from < self.changes.complete_from() {
            Some(self.stored()?.first_changes(keys, from)?)
        } else {
            None
        };
        let recent = self
            .changes
            .first_changes(keys, self.changes.sequence(from));

        // If a key has both, its stored change is the earlier one. An error is ordered first, so
        // that it is returned at once.
        let stored = stored.into_iter().flatten();
        let merged = stored.merge_join_by(recent, |stored, (recent_key, _)| match stored {
            Ok((stored_key, _)) => stored_key.cmp(recent_key),
            Err(_) => Ordering::Less,
        });
        Ok(merged.filter_map(|pair| match pair {
            EitherOrBoth::Left(stored) | EitherOrBoth::Both(stored, _) => {
                Some(stored.and_then(|(_, sequence)| self.change(sequence)))
            }
            EitherOrBoth::Right((_, first)) => first.map(|sequence| self.change(sequence)),
        }))
    }

    /// The TTL in milliseconds of the lease of a key that was read after the entry `at`, also if
    /// the lease has ended since. `None` if the key had no lease.
    ///
    /// # Errors
    /// The key has changed since, and the table with that change cannot be read.
    pub fn lease_ttl_ms(
        &self,
        key: &Key,
        entry: &IndexEntry,
        at: Index,
    ) -> Result<Option<u64>, ReadError> {
        let Some(lease) = entry.metadata().lease else {
            return Ok(None);
        };
        if self
            .get(key)
            .is_some_and(|now| now.metadata() == entry.metadata())
        {
            return Ok(self.lease(lease).map(|lease| lease.ttl_ms));
        }
        let next = self
            .first_changes(&key.into(), at.next())?
            .next()
            .transpose()?;
        Ok(next.map(|change| change.before_ttl_ms))
    }

    /// Whether this version of a key has a lease that `ttl=` has created, and not that of a client.
    /// False if the lease has ended and the history no longer shows its origin.
    ///
    /// # Errors
    /// A table cannot be read.
    pub fn has_implicit_lease(&self, key: &Key, entry: &IndexEntry) -> Result<bool, ReadError> {
        let metadata = entry.metadata();
        let Some(id) = metadata.lease else {
            return Ok(false);
        };
        if let Some(lease) = self
            .lease(id)
            .filter(|lease| lease.granted <= metadata.modify_index)
        {
            return Ok(lease.is_implicit);
        }
        // A client learns the id of its lease only after the entry that grants it (KL2).
        let granted = granting_index(id);
        if !(metadata.create_index..metadata.modify_index).contains(&granted) {
            return Ok(granted == metadata.modify_index);
        }
        let change = self.key_history(key, granted.next()).next().transpose()?;
        let at_grant = change
            .and_then(|change| change.after)
            .map(|entry| entry.metadata());
        Ok(at_grant.is_some_and(|old| old.modify_index == granted && old.lease == Some(id)))
    }

    /// The revision after the entry `index`. If that is no longer known, `index`.
    pub fn revision_at(&self, index: Index) -> Index {
        let revision = self.revision();
        if revision <= index {
            return revision;
        }
        let end = self.changes_end_before(index.next());
        end.map_or(index, |end| end.previous().unwrap_or_default())
    }

    pub(crate) fn spans(&self) -> &[HistorySpan] {
        self.values.tables.as_deref().map_or(&[], Tables::history)
    }

    /// The tables after the last sparse one.
    pub(crate) fn complete_spans(&self) -> &[HistorySpan] {
        let mut runs = self.spans().rsplit(|span| span.is_sparse);
        runs.next().unwrap_or_default()
    }

    pub(crate) fn stored(&self) -> Result<StoredHistory<'_>, ReadError> {
        let tables = self.values.disk()?;
        Ok(StoredHistory { tables })
    }

    /// Refuses an index before [`Self::history_start`], or after an entry that a restore lacks.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] in the first case, and [`ReadError::Lost`] in the second.
    pub fn check_retained(&self, from: Index) -> Result<(), ReadError> {
        if self.check_records_retained(from).is_ok() {
            return Ok(());
        }
        // The missing records do not matter if none of them has changed a key.
        self.check_not_before(from, self.history_start())
    }

    pub(crate) fn check_records_retained(&self, from: Index) -> Result<(), ReadError> {
        self.check_not_before(from, self.records_start())
    }

    fn check_not_before(&self, from: Index, complete_from: Index) -> Result<(), ReadError> {
        if from >= complete_from {
            return self.check_not_lost(from);
        }
        Err(self.compacted(complete_from))
    }

    fn compacted(&self, complete_from: Index) -> ReadError {
        ReadError::Compacted {
            complete_from,
            oldest_unix_ms: self.history_start_unix_ms(),
        }
    }
}
