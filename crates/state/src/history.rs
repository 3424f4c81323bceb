//! Historical reads: what changed since an index, what a key was before, and all keys of a range
//! at an old index.

use std::collections::BTreeMap;

use bitacora_types::{Index, Key, KeyEntry};

use super::changes::{ChangeHistory, KeyChange};
use super::kv::StateView;
use crate::command::txn::KeyRange;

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

    /// Number of changes that are kept.
    pub fn history_len(&self) -> u64 {
        self.changes.len()
    }

    /// The same view with an empty history.
    #[must_use]
    pub fn without_history(mut self) -> Self {
        self.changes = ChangeHistory::from(self.next_index());
        self
    }

    /// The changes of a range of keys from the entry `from` on, and the index to continue at. Scans
    /// `limit` changes, or finds `max_bytes` of values, and a few more so that no entry is split.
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
        for (change, scanned) in self.changes.range(from..end).zip(0..) {
            if (scanned >= limit || bytes >= max_bytes) && change.index != last {
                return Ok((found, change.index));
            }
            last = change.index;
            if keys.contains(&change.key) {
                bytes = bytes.saturating_add(change.value_bytes());
                found.push(change.clone());
            }
        }
        Ok((found, end))
    }

    /// The changes of a key in entries before `end`, the newest first. Older ones may be evicted.
    pub fn key_history(&self, key: &Key, end: Index) -> impl Iterator<Item = &KeyChange> {
        self.changes.range(Index::default()..end).rev().filter(move |change| change.key == *key)
    }

    /// The keys of a range as they were after the entry `index`, in order. Takes time for each
    /// change since then.
    pub fn range_at(
        &self,
        index: Index,
        keys: &KeyRange,
    ) -> Result<impl Iterator<Item = (&Key, &KeyEntry)>, HistoryCompacted> {
        if index < self.compacted_index && index < self.revision() {
            return Err(HistoryCompacted { complete_from: self.compacted_index });
        }
        self.check_retained(index.next())?;
        let mut then: BTreeMap<&Key, Option<&KeyEntry>> = BTreeMap::new();
        let since = self.changes.range(index.next()..self.next_index());
        for change in since.filter(|change| keys.contains(&change.key)) {
            then.entry(&change.key).or_insert(change.before.as_ref());
        }
        let (mut now, mut then) = (self.range(keys).peekable(), then.into_iter().peekable());
        Ok(std::iter::from_fn(move || {
            loop {
                let Some((key, _)) = then.peek() else { return now.next() };
                if let Some(unchanged) = now.next_if(|(other, _)| other < key) {
                    return Some(unchanged);
                }
                let (key, entry) = then.next()?;
                now.next_if(|(other, _)| *other == key);
                if let Some(entry) = entry {
                    return Some((key, entry));
                }
            }
        }))
    }

    /// The revision after the entry `index`. If that is no longer known, `index`.
    pub fn revision_at(&self, index: Index) -> Index {
        let revision = self.revision();
        if revision <= index {
            return revision;
        }
        let before = self.changes.range(Index::default()..index.next()).next_back();
        let forgotten = || self.history_start().previous().filter(|last| *last <= index);
        before.map(|change| change.index).or_else(forgotten).unwrap_or(index)
    }

    /// The index after the last applied entry.
    pub fn next_index(&self) -> Index {
        self.applied().map_or(Index::default(), |applied| applied.index.next())
    }

    fn check_retained(&self, from: Index) -> Result<(), HistoryCompacted> {
        let complete_from = self.history_start();
        if from < complete_from { Err(HistoryCompacted { complete_from }) } else { Ok(()) }
    }
}
