//! Historical reads: what changed since an index, what a key was before, and all keys of a range
//! at an old index.

use std::borrow::Cow;
use std::cmp::Ordering;

use bitacora_types::{Index, IndexEntry, Key};
use itertools::{Either, EitherOrBoth, Itertools};

use crate::changes::{ChangeHistory, KeyChange, Sequence};
use crate::command::txn::KeyRange;
use crate::kv::StateView;
use crate::stored_history::StoredHistory;
use crate::tables::{HistorySpan, ReadError, Tables};
use crate::values::Load;

/// Looking up a key in the index takes about as long as scanning this many changes.
const SCANNED_PER_LOOKUP: usize = if cfg!(test) { 1 } else { 8 };

/// A key with its entry, from the index or from the history.
pub type RangeItem<'a> = (Cow<'a, Key>, Cow<'a, IndexEntry>);

/// An item of the index.
pub fn borrowed<'a>((key, entry): (&'a Key, &'a IndexEntry)) -> RangeItem<'a> {
    (Cow::Borrowed(key), Cow::Borrowed(entry))
}

/// See [`StateView::pinned_bytes`].
#[derive(Debug, Clone, Copy)]
pub struct PinMark {
    evicted_bytes: u64,
    first_id: u64,
    unflushed_bytes: u64,
}

impl StateView {
    /// The first index from which no change is missing.
    pub fn history_start(&self) -> Index {
        let Some(tables) = &self.values.tables else { return self.changes.complete_from() };
        tables.history().first().map_or(tables.frontier().index, |span| span.indexes.start)
    }

    /// The wall clock in the entry of the oldest change, in milliseconds since 1970.
    pub fn history_start_unix_ms(&self) -> Option<u64> {
        self.spans().first().map(|span| span.first_unix_ms).or_else(|| self.unflushed_unix_ms())
    }

    /// The wall clock in the entry of the oldest change that is not in a table yet.
    pub fn unflushed_unix_ms(&self) -> Option<u64> {
        Some(self.changes.get(self.changes.flushed)?.wall_unix_ms)
    }

    /// The wall clock in the entry of the newest change.
    pub fn history_end_unix_ms(&self) -> Option<u64> {
        let recent = self.changes.get(self.changes.end().checked_sub(1)?);
        recent.map(|change| change.wall_unix_ms).or_else(|| Some(self.spans().last()?.last_unix_ms))
    }

    /// The change with this number.
    pub fn change(&self, sequence: Sequence) -> Result<KeyChange, ReadError> {
        self.changes.get(sequence).map_or_else(|| self.stored()?.get(sequence), |it| Ok(it.clone()))
    }

    /// The changes from this one on, which must not be flushed yet.
    pub fn unflushed_changes(&self, from: Sequence) -> impl Iterator<Item = &KeyChange> {
        self.changes.since(from)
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
        let values = if self.values.first_id == mark.first_id { 0 } else { mark.unflushed_bytes };
        self.changes.evicted_bytes().saturating_sub(mark.evicted_bytes) + values
    }

    /// The same view, for a long read of only the keys: it keeps no changes in memory.
    #[must_use]
    pub fn without_history(mut self) -> Self {
        self.changes = ChangeHistory::from(self.frontier());
        self
    }

    /// The changes of a range of keys from the entry `from` on, and the index to continue at. Scans
    /// `limit` changes, or finds `max_bytes`, and a few more so that no entry is split.
    pub fn changes(
        &self,
        from: Index,
        keys: &KeyRange,
        limit: usize,
        max_bytes: usize,
    ) -> Result<(Vec<KeyChange>, Index), ReadError> {
        self.check_retained(from)?;
        let (candidates, end) = if from < self.changes.complete_from() {
            let (sequence, spans) = self.stored()?.seek(from)?;
            let span = spans.first().ok_or(ReadError::Removed)?;
            let stored = self.stored()?.candidates(span, sequence, keys)?;
            (Either::Left(stored.map_ok(Cow::Owned)), span.indexes.end)
        } else {
            let recent = self.candidates(self.changes.sequence(from), keys, limit);
            (Either::Right(recent.map(|it| Ok(Cow::Borrowed(it)))), self.next_index().max(from))
        };
        let (mut found, mut last, mut bytes) = (Vec::new(), from, 0_usize);
        for (change, scanned) in candidates.zip(0..) {
            let change = change?;
            if (scanned >= limit || bytes >= max_bytes) && change.index != last {
                return Ok((found, change.index));
            }
            last = change.index;
            if keys.contains(&change.key) {
                bytes = bytes.saturating_add(change.content_bytes());
                found.push(change.into_owned());
            }
        }
        Ok((found, end))
    }

    /// The changes from `from` on: only those of these keys if the index finds them in at most
    /// `limit` steps and faster than a scan, or else all.
    fn candidates(
        &self,
        from: Sequence,
        keys: &KeyRange,
        limit: usize,
    ) -> impl Iterator<Item = &KeyChange> {
        let all = self.changes.since(from);
        let keys_max = limit.min(all.len() / SCANNED_PER_LOOKUP);
        if keys_max == 0 {
            return Either::Left(all);
        }
        let indexed = self.changes.first_changes(keys, from).take(keys_max.saturating_add(1));
        let indexed: Vec<_> = indexed.collect();
        if indexed.len() > keys_max {
            return Either::Left(all);
        }
        let of_key = |(key, first)| Some(self.changes.of_key(key, first?..Sequence::MAX));
        let merged = indexed.into_iter().filter_map(of_key).kmerge();
        Either::Right(merged.filter_map(|sequence| self.changes.get(sequence)))
    }

    /// All changes from the entry `from` on, without the first `skipped` ones. `None` if they are not
    /// in memory.
    pub fn recent_changes(
        &self,
        from: Index,
        skipped: usize,
    ) -> Option<impl Iterator<Item = &KeyChange>> {
        let first = self.changes.sequence(from).saturating_add(skipped as u64);
        (from >= self.changes.complete_from()).then(|| self.changes.since(first))
    }

    /// The changes of a key in entries before `end`, the newest first. Older ones may be pruned.
    pub fn key_history(
        &self,
        key: &Key,
        end: Index,
    ) -> impl Iterator<Item = Result<KeyChange, ReadError>> {
        let flushed = self.changes.flushed;
        let unflushed = self.changes.of_key(key, flushed..self.changes.sequence(end).max(flushed));
        let spans = self.spans().iter().rev().filter(move |span| span.indexes.start < end);
        let stored = spans.map(move |span| self.stored()?.of_key(span, key, end)).flatten_ok();
        unflushed.rev().map(Ok).chain(stored).map(|sequence| self.change(sequence?))
    }

    /// Refuses an index that a client has compacted.
    pub fn check_not_compacted(&self, index: Index) -> Result<(), ReadError> {
        if index < self.compacted_index && index < self.revision() {
            return Err(ReadError::Compacted { complete_from: self.compacted_index });
        }
        Ok(())
    }

    /// The keys of a range as they were after the entry `index`, in order. Takes time for each key of
    /// the range in the index or in the later history.
    pub fn range_at<'a>(
        &'a self,
        index: Index,
        keys: &KeyRange,
    ) -> Result<impl Iterator<Item = Result<RangeItem<'a>, ReadError>>, ReadError> {
        self.check_retained(index.next())?;
        let is_old = |(_, entry): (_, &IndexEntry)| entry.metadata().modify_index <= index;
        let is_unchanged = index >= self.revision()
            || (keys.single_key().is_some() && self.range(keys).any(is_old));
        let changed =
            (!is_unchanged).then(|| self.first_changes(keys, index.next())).transpose()?;
        let both = self.range(keys).merge_join_by(changed.into_iter().flatten(), |now, changed| {
            changed.as_ref().map_or(Ordering::Greater, |changed| now.0.cmp(&changed.key))
        });
        let before = |it: KeyChange| Some((Cow::Owned(it.key), Cow::Owned(it.before?)));
        Ok(both.filter_map(move |both: EitherOrBoth<_, _>| match both.left_and_right() {
            (_, Some(change)) => change.map(before).transpose(),
            (unchanged, None) => unchanged.map(borrowed).map(Ok),
        }))
    }

    /// The first change of each key of a range from the entry `from` on, in the order of the keys.
    fn first_changes(
        &self,
        keys: &KeyRange,
        from: Index,
    ) -> Result<impl Iterator<Item = Result<KeyChange, ReadError>>, ReadError> {
        let is_stored = from < self.changes.complete_from();
        let stored = is_stored.then(|| self.stored()?.first_changes(keys, from)).transpose()?;
        let recent = self.changes.first_changes(keys, self.changes.sequence(from));
        let both = stored.into_iter().flatten().merge_join_by(recent, |stored, recent| {
            stored.as_ref().map_or(Ordering::Less, |stored| stored.0.cmp(recent.0))
        });
        Ok(both.filter_map(|both: EitherOrBoth<_, _>| match both.left_and_right() {
            (Some(stored), _) => Some(stored.and_then(|(_, sequence)| self.change(sequence))),
            (None, recent) => Some(self.change(recent?.1?)),
        }))
    }

    /// The TTL in milliseconds of the lease of a key that was read after the entry `at`, also if the
    /// lease has ended since. `None` if the key had no lease.
    pub fn lease_ttl_ms(
        &self,
        key: &Key,
        entry: &IndexEntry,
        at: Index,
    ) -> Result<Option<u64>, ReadError> {
        let Some(lease) = entry.metadata().lease else { return Ok(None) };
        if self.get(key).is_some_and(|now| now.metadata() == entry.metadata()) {
            return Ok(self.lease(lease).map(|lease| lease.ttl_ms));
        }
        let next = self.first_changes(&key.into(), at.next())?.next().transpose()?;
        Ok(next.map(|change| change.before_ttl_ms))
    }

    /// An index at which the keys were as at this time, by the clocks in the entries.
    pub fn index_at(&self, unix_ms: u64) -> Result<Index, ReadError> {
        if self.history_start_unix_ms().is_none_or(|start| unix_ms < start) {
            // Any pruned change may be later than this time.
            self.check_retained(Index::default())?;
        }
        let (recent, has_earlier) = self.changes.first_after(unix_ms);
        let span = self.spans().iter().find(|span| span.last_unix_ms > unix_ms);
        let next = match span.filter(|_| !has_earlier) {
            Some(span) => {
                self.change(self.stored()?.partition_point(span, |it| it.wall_unix_ms <= unix_ms)?)?
                    .index
            }
            None => recent.map_or(self.next_index(), |change| change.index),
        };
        Ok(next.previous().unwrap_or_default())
    }

    /// The revision after the entry `index`. If that is no longer known, `index`.
    pub fn revision_at(&self, index: Index) -> Index {
        let revision = self.revision();
        if revision <= index {
            return revision;
        }
        let before = self.changes.sequence(index.next()).checked_sub(1);
        let before = before.and_then(|sequence| self.changes.get(sequence));
        let forgotten = || self.changes.complete_from().previous().filter(|last| *last <= index);
        before.map(|change| change.index).or_else(forgotten).unwrap_or(index)
    }

    /// The index after the last applied entry.
    pub fn next_index(&self) -> Index {
        self.applied().map_or(Index::default(), |applied| applied.index.next())
    }

    fn spans(&self) -> &[HistorySpan] {
        self.values.tables.as_deref().map_or(&[], Tables::history)
    }

    fn stored(&self) -> Result<StoredHistory<'_>, ReadError> {
        self.values.disk().map(StoredHistory)
    }

    fn check_retained(&self, from: Index) -> Result<(), ReadError> {
        let complete_from = self.history_start();
        if from < complete_from { Err(ReadError::Compacted { complete_from }) } else { Ok(()) }
    }
}
