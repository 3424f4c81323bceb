//! Searches in the history tables. All of them block.

use std::collections::BTreeMap;

use bitacora_types::{Index, Key};
use itertools::Itertools;

use crate::changes::{KeyChange, Sequence};
use crate::command::txn::KeyRange;
use crate::tables::{HistorySpan, ReadError, Records, Tables};

/// The changes of more keys are found by a scan of the table.
const INDEXED_KEYS_MAX: usize = 256;
/// Reading one change takes about as long as scanning this many.
const SCANNED_PER_LOOKUP: u64 = 8;
/// [`StoredHistory::first_changes`] has this many keys in memory, however many tables there are.
const PAGE_KEYS: usize = 1024;

#[derive(Clone, Copy)]
pub(crate) struct StoredHistory<'a>(pub(crate) &'a dyn Tables);

impl<'a> StoredHistory<'a> {
    pub(crate) fn get(self, sequence: Sequence) -> Result<KeyChange, ReadError> {
        self.0.changes(sequence).next().unwrap_or(Err(ReadError::Damaged(None)))
    }

    /// The first change of a table for which `is_before` is false.
    pub(crate) fn partition_point(
        self,
        span: &HistorySpan,
        is_before: impl Fn(&KeyChange) -> bool,
    ) -> Result<Sequence, ReadError> {
        let mut rest = span.sequences.clone();
        while !rest.is_empty() {
            let middle = rest.start.midpoint(rest.end);
            rest = if is_before(&self.get(middle)?) {
                middle + 1..rest.end
            } else {
                rest.start..middle
            };
        }
        Ok(rest.start)
    }

    /// The first change in the entry `index` or after it, and the tables from this change on.
    pub(crate) fn seek(self, index: Index) -> Result<(Sequence, &'a [HistorySpan]), ReadError> {
        let all = self.0.history();
        let (_, spans) = all.split_at(all.partition_point(|span| span.indexes.end <= index));
        let sequence = match spans.first() {
            None => self.0.frontier().sequence,
            Some(span) if index <= span.indexes.start => span.sequences.start,
            Some(span) => self.partition_point(span, |change| change.index < index)?,
        };
        Ok((sequence, spans))
    }

    /// See [`Tables::changed_keys`].
    fn changed_keys(
        self,
        from: Sequence,
        keys: &KeyRange,
    ) -> impl Iterator<Item = Result<(Key, Vec<Sequence>), ReadError>> {
        let found = self.0.changed_keys(from, &keys.start);
        found.take_while(|found| !matches!(found, Ok((key, _)) if !keys.contains(key)))
    }

    /// The changes of a table from `from` on: only those of these keys if they are few, or else all.
    pub(crate) fn candidates(
        self,
        span: &HistorySpan,
        from: Sequence,
        keys: &KeyRange,
    ) -> Result<Records<'a, KeyChange>, ReadError> {
        let found = self.changed_keys(from, keys).map_ok(|(_, sequences)| sequences);
        let found: Vec<_> = found.take(INDEXED_KEYS_MAX).try_collect()?;
        let lookups: u64 = found.iter().map(|sequences| sequences.len() as u64).sum();
        if found.len() == INDEXED_KEYS_MAX
            || lookups * SCANNED_PER_LOOKUP > span.sequences.end - from
        {
            return Ok(self.0.changes(from));
        }
        Ok(Box::new(found.into_iter().kmerge().map(move |sequence| self.get(sequence))))
    }

    /// The changes of a key in one table that are before the entry `end`, the newest first.
    pub(crate) fn of_key(
        self,
        span: &HistorySpan,
        key: &Key,
        end: Index,
    ) -> Result<Vec<Sequence>, ReadError> {
        let found = self.changed_keys(span.sequences.start, &key.into()).next().transpose()?;
        let Some((_, sequences)) = found else { return Ok(Vec::new()) };
        let end = if end < span.indexes.end { self.seek(end)?.0 } else { Sequence::MAX };
        Ok(sequences.into_iter().rev().filter(|sequence| *sequence < end).collect())
    }

    /// The keys of a range that have changed from the entry `from` on, in order, each with the
    /// first of these changes.
    pub(crate) fn first_changes(
        self,
        keys: &KeyRange,
        from: Index,
    ) -> Result<Records<'a, (Key, Sequence)>, ReadError> {
        let (start, mut rest) = (self.seek(from)?, Some(keys.clone()));
        let pages = std::iter::from_fn(move || {
            let keys = rest.take()?;
            Some(self.first_changes_page(&keys, start).map(|mut page| {
                let next = (page.len() > PAGE_KEYS).then(|| page.pop_last()).flatten();
                rest = next.map(|(next, _)| keys.intersect(next.as_bytes().to_vec(), None));
                page
            }))
        });
        Ok(Box::new(pages.flatten_ok()))
    }

    /// The first [`PAGE_KEYS`] keys, and the next one.
    fn first_changes_page(
        self,
        keys: &KeyRange,
        (from, spans): (Sequence, &[HistorySpan]),
    ) -> Result<BTreeMap<Key, Sequence>, ReadError> {
        let mut page = BTreeMap::new();
        for span in spans {
            for found in self.changed_keys(from.max(span.sequences.start), keys) {
                let (key, sequences) = found?;
                if page.len() > PAGE_KEYS && page.keys().next_back() <= Some(&key) {
                    break;
                }
                let Some(first) = sequences.first() else { continue };
                page.entry(key).or_insert(*first);
                if page.len() > PAGE_KEYS + 1 {
                    page.pop_last();
                }
            }
            if keys.single_key().is_some() && !page.is_empty() {
                break;
            }
        }
        Ok(page)
    }
}
