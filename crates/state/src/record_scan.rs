//! Reads pages of records, in both directions. There is no global index: a page scans a bounded
//! amount, so it may be empty although more records follow.

use std::borrow::Cow;
use std::ops::Range;

use bitacora_types::Index;
use itertools::{Either, Itertools};

use crate::command::txn::KeyRange;
use crate::kv::StateView;
use crate::record::HistoryItem;
use crate::tables::{HistorySpan, ReadError};

/// A page ends after this much work, in items that are scanned in memory: some 10 ms.
const COST_MAX: usize = if cfg!(test) { 40 } else { 1 << 18 };
/// The cost of an item in a table, and of searching the keys of a table.
const STORED_ITEM_COST: usize = 16;
const TABLE_COST: usize = 512;
/// A page ends after this many bytes of keys and values, and this many for each item.
const PAGE_MAX_BYTES: usize = 256 << 10;
const ITEM_BYTES: usize = 64;

/// Which records to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordScan {
    pub indexes: Range<Index>,
    /// Whether the newest record is first.
    pub is_reverse: bool,
    /// Only the items with these keys.
    pub keys: Option<KeyRange>,
    /// The maximum number of records, at least 1.
    pub limit: usize,
}

/// Whole records, without the items that were filtered out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordPage {
    /// In the order of the scan. Those of one record are in the order of their entry.
    pub items: Vec<HistoryItem>,
    /// The applied entries that were not scanned. If it is empty, it is where the scan has ended.
    pub rest: Range<Index>,
}

/// Entries that are all in one table, or else all in memory.
pub(crate) type Part<'a> = (Range<Index>, Option<&'a HistorySpan>);

#[derive(Default)]
struct Progress {
    items: Vec<HistoryItem>,
    records: usize,
    bytes: usize,
    cost: usize,
}

impl Progress {
    fn is_full(&self, scan: &RecordScan) -> bool {
        self.records >= scan.limit || self.bytes >= PAGE_MAX_BYTES || self.cost >= COST_MAX
    }

    fn push(&mut self, item: HistoryItem) {
        self.records +=
            usize::from(self.items.last().map(HistoryItem::index) != Some(item.index()));
        self.bytes += ITEM_BYTES + item.content_bytes();
        self.items.push(item);
    }
}

impl StateView {
    /// A page of the items that `scan` selects and `is_wanted` accepts.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] if the scan begins before [`Self::records_start`].
    pub fn records(
        &self,
        scan: &RecordScan,
        mut is_wanted: impl FnMut(&HistoryItem) -> bool,
    ) -> Result<RecordPage, ReadError> {
        self.check_records_retained(scan.indexes.start)?;
        let start = scan.indexes.start;
        let end = scan.indexes.end.min(self.next_index()).max(start);
        let mut progress = Progress::default();
        let mut next = None;
        for part in directed(self.parts(start..end), scan.is_reverse) {
            next = self.scan_part(scan, part, &mut is_wanted, &mut progress)?;
            if next.is_some() {
                break;
            }
        }
        let mut items = progress.items;
        let rest = if scan.is_reverse {
            items.chunk_by_mut(|one, next| one.index() == next.index()).for_each(<[_]>::reverse);
            start..next.map_or(start, Index::next)
        } else {
            next.unwrap_or(end)..end
        };
        Ok(RecordPage { items, rest })
    }

    /// The wall clock in the record `index`, in milliseconds since 1970. `None` if it is not applied.
    pub fn record_unix_ms(&self, index: Index) -> Result<Option<u64>, ReadError> {
        let scan =
            RecordScan { indexes: index..index.next(), is_reverse: false, keys: None, limit: 1 };
        let mut unix_ms = None;
        self.records(&scan, |item| unix_ms.replace(item.header().wall_unix_ms).is_none())?;
        Ok(unix_ms)
    }

    pub(crate) fn parts(&self, indexes: Range<Index>) -> impl DoubleEndedIterator<Item = Part<'_>> {
        let boundary = self.changes.complete_from().clamp(indexes.start, indexes.end);
        let stored = self.spans().iter().map(move |span| {
            (span.indexes.start.max(indexes.start)..span.indexes.end.min(boundary), Some(span))
        });
        stored.chain([(boundary..indexes.end, None)]).filter(|(indexes, _)| !indexes.is_empty())
    }

    /// Returns the first entry that does not fit into the page, if there is one.
    fn scan_part(
        &self,
        scan: &RecordScan,
        (indexes, span): Part<'_>,
        is_wanted: &mut impl FnMut(&HistoryItem) -> bool,
        progress: &mut Progress,
    ) -> Result<Option<Index>, ReadError> {
        if progress.is_full(scan) {
            return Ok(if scan.is_reverse { indexes.end.previous() } else { Some(indexes.start) });
        }
        let stored =
            span.map(|span| self.stored()?.scan(span, indexes.clone(), scan)).transpose()?;
        let recent = || directed(self.changes.of_entries(indexes), scan.is_reverse);
        let items = stored.map_or_else(
            || Either::Right(recent().map(Cow::Borrowed).map(Ok)),
            |stored| Either::Left(stored.map_ok(Cow::Owned)),
        );
        let (table_cost, item_cost) = span.map_or((0, 1), |_| (TABLE_COST, STORED_ITEM_COST));
        let mut last = None;
        for item in items {
            let item = item?;
            if last.replace(item.index()) != Some(item.index()) && progress.is_full(scan) {
                return Ok(Some(item.index()));
            }
            progress.cost += item_cost;
            if scan.keys.as_ref().is_none_or(|keys| item.is_within(keys)) && is_wanted(&item) {
                progress.push(item.into_owned());
            }
        }
        progress.cost += table_cost;
        Ok(None)
    }
}

pub(crate) fn directed<I: DoubleEndedIterator>(
    items: I,
    is_reverse: bool,
) -> impl Iterator<Item = I::Item> {
    if is_reverse { Either::Left(items.rev()) } else { Either::Right(items) }
}
