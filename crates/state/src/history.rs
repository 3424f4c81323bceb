//! Historical reads: what changed since an index, what a key was before, and all keys of a range
//! at an old index.

use bitacora_types::{Index, Key, KeyEntry};
use itertools::{Either, EitherOrBoth, Itertools};

use super::changes::{ChangeHistory, HistoryLimit, KeyChange, Sequence};
use super::kv::StateView;
use crate::command::txn::KeyRange;

/// Looking up a key in the index takes about as long as scanning this many changes.
const SCANNED_PER_LOOKUP: usize = if cfg!(test) { 1 } else { 8 };

/// The requested changes were compacted or evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryCompacted {
    /// The first index from which no change is missing.
    pub complete_from: Index,
}

impl StateView {
    /// The first index from which no change is missing.
    pub fn history_start(&self) -> Index {
        self.changes.complete_from()
    }

    /// The wall clock in the entry of the oldest change, in milliseconds since 1970.
    pub fn history_start_unix_ms(&self) -> Option<u64> {
        self.changes.iter().next().map(|change| change.wall_unix_ms)
    }

    /// Whether the oldest changes were evicted for memory, and not by their age or a compaction.
    pub fn is_history_full(&self) -> bool {
        self.changes.is_full
    }

    /// Number of changes that are kept.
    pub fn history_len(&self) -> u64 {
        self.changes.len()
    }

    /// The memory of the history in bytes, without the values that keys still have.
    pub fn history_bytes(&self) -> u64 {
        self.changes.estimated_bytes()
    }

    /// The memory of all changes that were evicted, in bytes. An older view keeps the difference
    /// allocated. The count starts again when a snapshot is loaded.
    pub fn history_evicted_bytes(&self) -> u64 {
        self.changes.evicted_bytes()
    }

    /// The same view with an empty history.
    #[must_use]
    pub fn without_history(mut self) -> Self {
        self.changes = ChangeHistory::from(self.next_index());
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
    ) -> Result<(Vec<KeyChange>, Index), HistoryCompacted> {
        self.check_retained(from)?;
        let end = self.next_index().max(from);
        let (mut found, mut last, mut bytes) = (Vec::new(), from, 0_usize);
        for (change, scanned) in self.candidates(self.changes.sequence(from), keys, limit).zip(0..)
        {
            if (scanned >= limit || bytes >= max_bytes) && change.index != last {
                return Ok((found, change.index));
            }
            last = change.index;
            if keys.contains(&change.key) {
                bytes = bytes.saturating_add(change.content_bytes());
                found.push(change.clone());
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

    /// All changes from the entry `from` on, without the first `skipped` ones.
    pub fn all_changes(
        &self,
        from: Index,
        skipped: usize,
    ) -> Result<impl Iterator<Item = &KeyChange>, HistoryCompacted> {
        self.check_retained(from)?;
        Ok(self.changes.since(self.changes.sequence(from).saturating_add(skipped as u64)))
    }

    /// The changes of a key in entries before `end`, the newest first. Older ones may be evicted.
    pub fn key_history(&self, key: &Key, end: Index) -> impl Iterator<Item = &KeyChange> {
        let older = self.changes.of_key(key, 0..self.changes.sequence(end));
        older.rev().filter_map(|sequence| self.changes.get(sequence))
    }

    /// The keys of a range as they were after the entry `index`, in order. Each key of the range in
    /// the state or the history takes logarithmic time.
    pub fn range_at(
        &self,
        index: Index,
        keys: &KeyRange,
    ) -> Result<impl Iterator<Item = (&Key, &KeyEntry)>, HistoryCompacted> {
        if index < self.compacted_index && index < self.revision() {
            return Err(HistoryCompacted { complete_from: self.compacted_index });
        }
        self.check_retained(index.next())?;
        let changed = self.changes.first_changes(keys, self.changes.sequence(index.next()));
        let both = self.range(keys).merge_join_by(changed, |now, changed| now.0.cmp(changed.0));
        Ok(both.filter_map(|both: EitherOrBoth<_, _>| match both.left_and_right() {
            (_, Some((key, Some(first)))) => Some((key, self.changes.get(first)?.before.as_ref()?)),
            (unchanged, _) => unchanged,
        }))
    }

    /// The TTL in milliseconds of the lease of a key that was read at any index, also if the lease
    /// has ended since. `None` if the key had no lease.
    pub fn lease_ttl_ms(&self, key: &Key, entry: &KeyEntry) -> Option<u64> {
        let metadata = entry.metadata();
        let lease = metadata.lease?;
        let later = self.changes.sequence(metadata.modify_index.next())..Sequence::MAX;
        match self.changes.of_key(key, later).next() {
            Some(next) => Some(self.changes.get(next)?.before_ttl_ms),
            None => Some(self.lease(lease)?.ttl_ms),
        }
    }

    /// An index at which the keys were as at this time, by the clocks in the entries.
    pub fn index_at(&self, unix_ms: u64) -> Result<Index, HistoryCompacted> {
        let (next, has_earlier) = self.changes.first_after(unix_ms);
        if !has_earlier {
            // Any evicted change may be later than this time.
            self.check_retained(Index::default())?;
        }
        Ok(next.map_or(self.next_index(), |change| change.index).previous().unwrap_or_default())
    }

    /// The revision after the entry `index`. If that is no longer known, `index`.
    pub fn revision_at(&self, index: Index) -> Index {
        let revision = self.revision();
        if revision <= index {
            return revision;
        }
        let before = self.changes.sequence(index.next()).checked_sub(1);
        let before = before.and_then(|sequence| self.changes.get(sequence));
        let forgotten = || self.history_start().previous().filter(|last| *last <= index);
        before.map(|change| change.index).or_else(forgotten).unwrap_or(index)
    }

    /// The index after the last applied entry.
    pub fn next_index(&self) -> Index {
        self.applied().map_or(Index::default(), |applied| applied.index.next())
    }

    /// The memory that the history may take beside this state.
    pub(super) fn history_max_bytes(&self, limit: HistoryLimit) -> u64 {
        limit.free_bytes(self.estimated_bytes(), self.writes.estimated_bytes())
    }

    pub(super) fn set_history_limit(&mut self, limit: HistoryLimit) {
        self.changes.limit = limit;
        self.changes.trim(self.history_max_bytes(limit), Index::default(), None);
    }

    fn check_retained(&self, from: Index) -> Result<(), HistoryCompacted> {
        let complete_from = self.history_start();
        if from < complete_from { Err(HistoryCompacted { complete_from }) } else { Ok(()) }
    }
}
