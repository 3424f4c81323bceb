//! Searches in the history tables. All of them block.

use std::collections::BTreeMap;
use std::ops::Range;

use bitacora_types::{Index, Key};
use itertools::{Either, Itertools};

use crate::key_range::KeyRange;
use crate::record::{HistoryItem, NumberedItem, Sequence};
use crate::tables::{HistorySpan, KeyIndex, ReadError, Records, Tables};

/// If a range has this many keys in the index of a table, the table is scanned instead.
const INDEXED_KEYS_MAX: usize = 256;
/// Reading one change takes about as long as scanning this many.
const SCANNED_PER_LOOKUP: u64 = 8;
/// [`StoredHistory::first_changes`] has this many keys in memory, however many tables there are.
const PAGE_KEYS: usize = 1024;

/// The order in which a scan visits the history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Reverse,
}

impl Direction {
    /// Visits ascending `items` in this direction.
    pub(crate) fn iterate<I: DoubleEndedIterator>(self, items: I) -> impl Iterator<Item = I::Item> {
        match self {
            Self::Forward => Either::Left(items),
            Self::Reverse => Either::Right(items.rev()),
        }
    }
}

/// The history in the tables of a view that may block.
#[derive(Clone, Copy)]
pub(crate) struct StoredHistory<'a> {
    pub(crate) tables: &'a dyn Tables,
}

impl<'a> StoredHistory<'a> {
    /// See [`Tables::items`].
    pub(crate) fn items(self, from: Sequence) -> Records<'a, NumberedItem> {
        self.tables.items(from)
    }

    pub(crate) fn get(self, sequence: Sequence) -> Result<HistoryItem, ReadError> {
        match self.tables.item_from(sequence)? {
            Some(found) if found.sequence == sequence => Ok(found.item),
            _ => Err(ReadError::Removed),
        }
    }

    /// The number after the last of some items for which `is_before` is true, or else their start.
    fn partition_point(
        self,
        mut rest: Range<Sequence>,
        is_before: impl Fn(&HistoryItem) -> bool,
    ) -> Result<Sequence, ReadError> {
        while !rest.is_empty() {
            let middle = rest.start.midpoint(rest.end);
            rest = match self.tables.item_from(middle)? {
                Some(found) if found.sequence < rest.end && is_before(&found.item) => {
                    found.sequence + 1..rest.end
                }
                _ => rest.start..middle,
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
        let all = self.tables.history();
        let (_, spans) = all.split_at(all.partition_point(|span| span.indexes.end <= index));
        let Some((span, later)) = spans.split_first() else {
            return Ok((self.tables.frontier().sequence, spans));
        };
        let sequence = self.sequence(span, index)?;
        // A sparse table may have no item from there on.
        let is_at_end = sequence == span.sequences.end;
        Ok((sequence, if is_at_end { later } else { spans }))
    }

    /// See [`Tables::indexed_keys`].
    fn indexed_keys(
        self,
        index: KeyIndex,
        from: Sequence,
        keys: &KeyRange,
    ) -> impl Iterator<Item = Result<(Key, Vec<Sequence>), ReadError>> {
        let found = self.tables.indexed_keys(index, from, &keys.start);
        found.take_while(|found| !matches!(found, Ok((key, _)) if !keys.contains(key)))
    }

    /// Finds the items of these keys among `sequences`, which are in one table, with the indexes of
    /// that table. Returns them in order, or `None` if a scan is faster.
    fn lookup(
        self,
        indexes: &[KeyIndex],
        sequences: &Range<Sequence>,
        keys: &KeyRange,
    ) -> Result<Option<Vec<Sequence>>, ReadError> {
        let found = indexes
            .iter()
            .flat_map(|index| self.indexed_keys(*index, sequences.start, keys));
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
            .take_while(|sequence| *sequence < sequences.end)
            .collect_vec();
        let is_few = found.len() as u64 * SCANNED_PER_LOOKUP <= sequences.end - sequences.start;
        Ok(is_few.then_some(found))
    }

    /// The items of a table from `from` on: only the changes of these keys if they are few, or else
    /// all.
    pub(crate) fn candidates(
        self,
        span: &HistorySpan,
        from: Sequence,
        keys: &KeyRange,
    ) -> Result<Records<'a, HistoryItem>, ReadError> {
        let sequences = from..span.sequences.end;
        let Some(found) = self.lookup(&[KeyIndex::Changed], &sequences, keys)? else {
            return Ok(self.read(sequences, Direction::Forward));
        };
        Ok(Box::new(
            found.into_iter().map(move |sequence| self.get(sequence)),
        ))
    }

    /// The items of some entries of a table: only the records that have one of `keys` if they are
    /// few, or else all.
    pub(crate) fn scan(
        self,
        span: &HistorySpan,
        indexes: Range<Index>,
        keys: Option<&KeyRange>,
        direction: Direction,
    ) -> Result<Records<'a, HistoryItem>, ReadError> {
        let sequences = self.sequence(span, indexes.start)?..self.sequence(span, indexes.end)?;
        let both = [KeyIndex::Changed, KeyIndex::Unchanged];
        if let Some(keys) = keys
            && !sequences.is_empty()
            && let Some(found) = self.lookup(&both, &sequences, keys)?
        {
            return Ok(self.read_records(found, sequences, direction));
        }
        Ok(self.read(sequences, direction))
    }

    /// Reads each record that has one of the items `found`, whole and once. All these records are
    /// within `bounds`.
    fn read_records(
        self,
        found: Vec<Sequence>,
        bounds: Range<Sequence>,
        direction: Direction,
    ) -> Records<'a, HistoryItem> {
        let mut last_record = 0..0;
        let records = direction
            .iterate(found.into_iter())
            .filter_map(move |sequence| {
                if last_record.contains(&sequence) {
                    return None;
                }
                let record = self.record_of(sequence, bounds.clone());
                if let Ok(record) = &record {
                    last_record = record.clone();
                }
                Some(record)
            });
        let items = records.map_ok(move |record| self.read(record, direction));
        Box::new(items.flatten_ok().map(Result::flatten))
    }

    /// Reads consecutive items of one table.
    fn read(self, sequences: Range<Sequence>, direction: Direction) -> Records<'a, HistoryItem> {
        let items = match direction {
            _ if sequences.is_empty() => return Box::new(std::iter::empty()),
            Direction::Forward => self.tables.items(sequences.start),
            Direction::Reverse => self.tables.items_back(sequences.end - 1),
        };
        // The limit on their count keeps a complete table from reading a block beyond them.
        let count = usize::try_from(sequences.end - sequences.start).unwrap_or(usize::MAX);
        let within = items.take(count).take_while(
            move |read| !matches!(read, Ok(found) if !sequences.contains(&found.sequence)),
        );
        Box::new(within.map_ok(|found| found.item))
    }

    /// The items of the record that has the item `sequence`. All of them are within `bounds`.
    fn record_of(
        self,
        sequence: Sequence,
        bounds: Range<Sequence>,
    ) -> Result<Range<Sequence>, ReadError> {
        let item = self.get(sequence)?;
        if let Some(record) = &item.header().record {
            return Ok(record.start.max(bounds.start)..record.end.min(bounds.end));
        }
        let index = item.index();
        let is_in_record = |other| -> Result<bool, ReadError> {
            Ok(bounds.contains(&other) && self.get(other)?.index() == index)
        };
        let mut record = sequence..sequence + 1;
        // Most records have one item, and need no search.
        if let Some(previous) = sequence.checked_sub(1)
            && is_in_record(previous)?
        {
            record.start =
                self.partition_point(bounds.start..sequence, |item| item.index() < index)?;
        }
        if is_in_record(record.end)? {
            record.end =
                self.partition_point(record.end..bounds.end, |item| item.index() == index)?;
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
        let (from, spans) = self.seek(from)?;
        let mut rest = Some(keys.clone());
        let pages = std::iter::from_fn(move || {
            let keys = rest.take()?;
            let mut page = self.first_changes_page(&keys, from, spans);
            if let Ok(page) = &mut page
                && page.len() > PAGE_KEYS
                && let Some((next, _)) = page.pop_last()
            {
                rest = Some(keys.intersect(next.as_bytes().to_vec(), None));
            }
            Some(page)
        });
        Ok(Box::new(pages.flatten_ok()))
    }

    /// One page of [`Self::first_changes`]: the first [`PAGE_KEYS`] keys, and the key at which the
    /// next page begins, if there is one.
    fn first_changes_page(
        self,
        keys: &KeyRange,
        from: Sequence,
        spans: &[HistorySpan],
    ) -> Result<BTreeMap<Key, Sequence>, ReadError> {
        let mut page = BTreeMap::new();
        for span in spans {
            let start = from.max(span.sequences.start);
            for found in self.indexed_keys(KeyIndex::Changed, start, keys) {
                let (key, sequences) = found?;
                let is_full = page.len() > PAGE_KEYS;
                if is_full && page.keys().next_back() <= Some(&key) {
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
            // The tables are oldest first, so a later one cannot have an earlier change of the key.
            if keys.single_key().is_some() && !page.is_empty() {
                break;
            }
        }
        Ok(page)
    }
}
