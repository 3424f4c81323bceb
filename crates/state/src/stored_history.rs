//! Searches in the history tables. All of them block.

use std::collections::BTreeMap;
use std::ops::Range;

use bitacora_types::{Index, Key};
use itertools::Itertools;

use crate::key_range::KeyRange;
use crate::record::{HistoryItem, Sequence};
use crate::record_scan::{RecordScan, directed};
use crate::tables::{HistorySpan, KeyIndex, ReadError, Records, Tables};

/// The changes of more keys are found by a scan of the table.
const INDEXED_KEYS_MAX: usize = 256;
/// Reading one change takes about as long as scanning this many.
const SCANNED_PER_LOOKUP: u64 = 8;
/// [`StoredHistory::first_changes`] has this many keys in memory, however many tables there are.
const PAGE_KEYS: usize = 1024;
/// A table is read only forwards, so a reverse scan reads this many items at a time.
const WINDOW_ITEMS: usize = 128;

#[derive(Clone, Copy)]
pub(crate) struct StoredHistory<'a>(pub(crate) &'a dyn Tables);

impl<'a> StoredHistory<'a> {
    pub(crate) fn get(self, sequence: Sequence) -> Result<HistoryItem, ReadError> {
        self.0
            .items(sequence)
            .next()
            .unwrap_or(Err(ReadError::Damaged(None)))
    }

    /// The first of some items for which `is_before` is false.
    fn partition_point(
        self,
        mut rest: Range<Sequence>,
        is_before: impl Fn(&HistoryItem) -> bool,
    ) -> Result<Sequence, ReadError> {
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

    /// The first item of a table that is not before the entry `index`, or else its end.
    fn sequence(self, span: &HistorySpan, index: Index) -> Result<Sequence, ReadError> {
        if index <= span.indexes.start {
            Ok(span.sequences.start)
        } else if index >= span.indexes.end {
            Ok(span.sequences.end)
        } else {
            self.partition_point(span.sequences.clone(), |item| item.index() < index)
        }
    }

    /// The first item in the entry `index` or after it, and the tables from this item on.
    pub(crate) fn seek(self, index: Index) -> Result<(Sequence, &'a [HistorySpan]), ReadError> {
        let all = self.0.history();
        let (_, spans) = all.split_at(all.partition_point(|span| span.indexes.end <= index));
        let end = self.0.frontier().sequence;
        Ok((
            spans
                .first()
                .map_or(Ok(end), |span| self.sequence(span, index))?,
            spans,
        ))
    }

    /// See [`Tables::indexed_keys`].
    fn indexed_keys(
        self,
        index: KeyIndex,
        from: Sequence,
        keys: &KeyRange,
    ) -> impl Iterator<Item = Result<(Key, Vec<Sequence>), ReadError>> {
        let found = self.0.indexed_keys(index, from, &keys.start);
        found.take_while(|found| !matches!(found, Ok((key, _)) if !keys.contains(key)))
    }

    /// The items of these keys among some of one table, in order. `None` if a scan is faster.
    fn lookup(
        self,
        indexes: &[KeyIndex],
        sequences: &Range<Sequence>,
        keys: &KeyRange,
    ) -> Result<Option<Vec<Sequence>>, ReadError> {
        let found = indexes
            .iter()
            .flat_map(|it| self.indexed_keys(*it, sequences.start, keys));
        let found: Vec<_> = found
            .map_ok(|(_, items)| items)
            .take(INDEXED_KEYS_MAX)
            .try_collect()?;
        if found.len() == INDEXED_KEYS_MAX {
            return Ok(None);
        }
        let found = found
            .into_iter()
            .kmerge()
            .take_while(|it| *it < sequences.end)
            .collect_vec();
        let is_few = found.len() as u64 * SCANNED_PER_LOOKUP <= sequences.end - sequences.start;
        Ok(is_few.then_some(found))
    }

    /// The items of a table from `from` on: only the changes of these keys if they are few, or else all.
    pub(crate) fn candidates(
        self,
        span: &HistorySpan,
        from: Sequence,
        keys: &KeyRange,
    ) -> Result<Records<'a, HistoryItem>, ReadError> {
        Ok(
            match self.lookup(&[KeyIndex::Changed], &(from..span.sequences.end), keys)? {
                Some(found) => Box::new(found.into_iter().map(move |sequence| self.get(sequence))),
                None => self.0.items(from),
            },
        )
    }

    /// The items of some entries of a table, in the direction of `scan`: only the records with its
    /// keys if they are few, or else all.
    pub(crate) fn scan(
        self,
        span: &HistorySpan,
        indexes: Range<Index>,
        scan: &RecordScan,
    ) -> Result<Records<'a, HistoryItem>, ReadError> {
        let start = self.sequence(span, indexes.start)?;
        let end = self.sequence(span, indexes.end)?;
        let both = [KeyIndex::Changed, KeyIndex::Unchanged];
        if let Some(keys) = scan.keys.as_ref().filter(|_| start < end)
            && let Some(found) = self.lookup(&both, &(start..end), keys)?
        {
            let mut last = 0..0;
            let records = directed(found.into_iter(), scan.is_reverse).filter_map(move |found| {
                let record = (!last.contains(&found)).then(|| self.record_of(found, start..end))?;
                Some(record.inspect(|record| last = record.clone()))
            });
            let is_reverse = scan.is_reverse;
            let items = records.map_ok(move |record| self.read(record, is_reverse));
            return Ok(Box::new(items.flatten_ok().map(Result::flatten)));
        }
        Ok(self.read(start..end, scan.is_reverse))
    }

    fn read(
        self,
        Range { start, end }: Range<Sequence>,
        is_reverse: bool,
    ) -> Records<'a, HistoryItem> {
        let read = move |from| (from..end).zip(self.0.items(from)).map(|(_, item)| item);
        if !is_reverse {
            return Box::new(read(start));
        }
        let windows = (start..end)
            .step_by(WINDOW_ITEMS)
            .collect_vec()
            .into_iter()
            .rev();
        let reversed = move |from| {
            read(from)
                .take(WINDOW_ITEMS)
                .collect_vec()
                .into_iter()
                .rev()
        };
        Box::new(windows.flat_map(reversed))
    }

    /// The items of the record that has this one. `bounds` has all of them.
    fn record_of(
        self,
        sequence: Sequence,
        bounds: Range<Sequence>,
    ) -> Result<Range<Sequence>, ReadError> {
        let index = self.get(sequence)?.index();
        let is_part = |other| {
            Ok::<_, ReadError>(bounds.contains(&other) && self.get(other)?.index() == index)
        };
        let mut record = sequence..sequence + 1;
        // Most records have one item, and need no search.
        if sequence.checked_sub(1).map_or(Ok(false), is_part)? {
            record.start = self.partition_point(bounds.start..sequence, |it| it.index() < index)?;
        }
        if is_part(record.end)? {
            record.end = self.partition_point(record.end..bounds.end, |it| it.index() == index)?;
        }
        Ok(record)
    }

    /// The changes of a key in one table that are before the entry `end`, the newest first.
    pub(crate) fn of_key(
        self,
        span: &HistorySpan,
        key: &Key,
        end: Index,
    ) -> Result<Vec<Sequence>, ReadError> {
        let start = span.sequences.start;
        let keys = key.into();
        let found = self
            .indexed_keys(KeyIndex::Changed, start, &keys)
            .next()
            .transpose()?;
        let Some((_, sequences)) = found else {
            return Ok(Vec::new());
        };
        let end = self.sequence(span, end)?;
        Ok(sequences
            .into_iter()
            .rev()
            .filter(|sequence| *sequence < end)
            .collect())
    }

    /// The keys of a range that have changed from the entry `from` on, in order, each with the
    /// first of these changes.
    pub(crate) fn first_changes(
        self,
        keys: &KeyRange,
        from: Index,
    ) -> Result<Records<'a, (Key, Sequence)>, ReadError> {
        let start = self.seek(from)?;
        let mut rest = Some(keys.clone());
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
            for found in self.indexed_keys(KeyIndex::Changed, from.max(span.sequences.start), keys)
            {
                let (key, sequences) = found?;
                if page.len() > PAGE_KEYS && page.keys().next_back() <= Some(&key) {
                    break;
                }
                let Some(first) = sequences.first() else {
                    continue;
                };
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
