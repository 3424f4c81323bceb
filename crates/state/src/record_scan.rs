//! Reads pages of records, in both directions. There is no global index: a page scans a bounded
//! amount, so it may be empty although more records follow. A large record is read in pieces.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use bitacora_types::{Index, Message};
use itertools::{Either, Itertools};

use crate::key_range::KeyRange;
use crate::kv::StateView;
use crate::record::{HistoryItem, KeyChange, Sequence};
use crate::stored_history::Direction;
use crate::tables::{HistorySpan, ReadError};

/// A page ends after this much work, in items that are scanned in memory: some 10 ms.
const COST_MAX: usize = if cfg!(test) { 40 } else { 1 << 18 };
/// The cost of an item in a table, and of searching the keys of a table.
const STORED_ITEM_COST: usize = 16;
const TABLE_COST: usize = 512;
/// A page ends after this many bytes of content, and this many for each item.
const PAGE_MAX_BYTES: usize = 256 << 10;
const ITEM_BYTES: usize = 64;
/// A record is large if the selected items take more memory, without large values.
pub(crate) const LARGE_RECORD_BYTES: usize = if cfg!(test) { 1000 } else { 1 << 20 };
/// A piece of a record ends after scanning items with this much memory. It is about one chunk of a
/// response.
const PIECE_BYTES: usize = LARGE_RECORD_BYTES / 16;
/// A summary has this many items of each record.
const SUMMARY_ITEMS: usize = 5;

/// How much of each record a page has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// All items. The caller must limit them.
    Whole,
    /// All items, unless the record is large: see [`RecordPage::large`].
    Bounded,
    /// The first few items.
    Summary,
}

/// What a read does before [`StateView::records_start`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// It fails.
    Complete,
    /// It has the spared changes.
    Partial,
}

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
    pub detail: Detail,
    pub coverage: Coverage,
}

impl RecordScan {
    const fn direction(&self) -> Direction {
        if self.is_reverse {
            Direction::Reverse
        } else {
            Direction::Forward
        }
    }
}

/// Records, without the items that were filtered out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordPage {
    /// In the order of the scan. Those of one record are in the order of their entry.
    pub items: Vec<HistoryItem>,
    /// The extras of the records that have any, by their index.
    pub extras: BTreeMap<Index, RecordExtras>,
    /// For [`Detail::Bounded`]: the last record of the page, if it is too large for `items`. Read
    /// it with [`StateView::record_piece`].
    pub large: Option<Index>,
    /// The applied entries that were not scanned. If it is empty, it is where the scan has ended.
    pub rest: Range<Index>,
    /// [`StateView::records_start`] at the time of the scan.
    pub complete_from: Index,
}

/// What the items of a page do not tell about their record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordExtras {
    pub message: Option<Message>,
    /// For [`Detail::Summary`]: how many more items were selected.
    pub omitted: u64,
    /// How many items were only [counted](ItemVerdict::Count).
    pub other_keys: u64,
    /// Some of its items were removed.
    pub is_partial: bool,
}

/// What a page does with an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ItemVerdict {
    /// The page has the item. If it is not among the keys of the scan, it is counted instead.
    Select,
    /// It is counted if another item of its record is selected.
    Count,
    Ignore,
}

/// Consecutive items of one record, without those that were filtered out. It may be empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordPiece {
    pub items: Vec<HistoryItem>,
    /// Where the next piece begins; `None` after the last one.
    pub next: Option<Sequence>,
}

/// Entries that are all in one table, or else all in memory.
pub(crate) struct Part<'a> {
    pub(crate) indexes: Range<Index>,
    /// Their table; `None` if they are in memory.
    pub(crate) span: Option<&'a HistorySpan>,
}

/// The page that a scan is filling, and how much of its limits is used.
#[derive(Default)]
struct Progress {
    items: Vec<HistoryItem>,
    extras: BTreeMap<Index, RecordExtras>,
    large: Option<Index>,
    records: usize,
    bytes: usize,
    cost: usize,
    record: RecordProgress,
}

/// The progress within the record that is being scanned.
#[derive(Default)]
struct RecordProgress {
    /// How many of its items the page has. They are the last ones of the page.
    len: usize,
    memory_bytes: usize,
    /// How many of its items are shown.
    shown: u64,
    /// How many items it had.
    total: u64,
    extras: RecordExtras,
}

impl Progress {
    fn is_full(&self, scan: &RecordScan) -> bool {
        self.records >= scan.limit
            || self.bytes >= PAGE_MAX_BYTES
            || self.cost >= COST_MAX
            || self.large.is_some()
    }

    /// `verdict` is `None` for an item that is not shown.
    fn add(&mut self, scan: &RecordScan, item: Cow<'_, HistoryItem>, verdict: Option<ItemVerdict>) {
        let header = item.header();
        if let Some(message) = &header.message {
            self.record.extras.message = Some(message.clone());
        }
        self.record.total = match &header.record {
            Some(sequences) => sequences.end.saturating_sub(sequences.start),
            None => self.record.total.saturating_add(1),
        };
        let Some(verdict) = verdict else {
            return;
        };
        self.record.shown += 1;
        match verdict {
            ItemVerdict::Select if scan.keys.as_ref().is_none_or(|keys| item.is_within(keys)) => {
                self.push(scan, item);
            }
            ItemVerdict::Select | ItemVerdict::Count => self.record.extras.other_keys += 1,
            ItemVerdict::Ignore => {}
        }
    }

    fn push(&mut self, scan: &RecordScan, item: Cow<'_, HistoryItem>) {
        let record_start = self.items.len() - self.record.len;
        self.bytes += ITEM_BYTES + item.content_bytes();
        self.record.memory_bytes += item.memory_len();
        match scan.detail {
            Detail::Bounded if self.record.memory_bytes > LARGE_RECORD_BYTES => {
                self.items.truncate(record_start);
                self.record.len = 0;
                self.large = Some(item.index());
            }
            Detail::Summary if self.record.len == SUMMARY_ITEMS => {
                self.record.extras.omitted += 1;
                // A reverse scan meets the first items last.
                if scan.is_reverse {
                    self.items.remove(record_start);
                    self.items.push(item.into_owned());
                }
            }
            _ => {
                self.record.len += 1;
                self.items.push(item.into_owned());
            }
        }
    }

    fn finish_record(&mut self, index: Index) {
        let mut record = std::mem::take(&mut self.record);
        record.extras.is_partial = record.shown < record.total;
        let has_selected_items = record.memory_bytes > 0;
        if !has_selected_items {
            return;
        }
        self.records += 1;
        if let Some(message) = &record.extras.message {
            self.bytes += message.as_str().len();
        }
        if record.extras != RecordExtras::default() {
            self.extras.insert(index, record.extras);
        }
    }
}

impl StateView {
    /// A page of the items that `scan` selects and `is_wanted` accepts.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] if a complete scan begins before [`Self::records_start`],
    /// [`ReadError::Lost`] if it begins after an entry that a restore lacks, and the other errors
    /// if a table cannot be read.
    pub fn records(
        &self,
        scan: &RecordScan,
        mut is_wanted: impl FnMut(&HistoryItem) -> bool,
    ) -> Result<RecordPage, ReadError> {
        self.select_records(scan, |item| {
            if is_wanted(item) {
                ItemVerdict::Select
            } else {
                ItemVerdict::Ignore
            }
        })
    }

    /// Like [`Self::records`], for a reader that also counts items.
    ///
    /// # Errors
    /// Those of [`Self::records`].
    pub fn select_records(
        &self,
        scan: &RecordScan,
        mut judge: impl FnMut(&HistoryItem) -> ItemVerdict,
    ) -> Result<RecordPage, ReadError> {
        self.check_coverage(scan.indexes.start, scan.coverage)?;
        let start = scan.indexes.start.max(self.spared.last_changes);
        let end = scan.indexes.end.min(self.next_index()).max(start);
        let mut progress = Progress::default();
        let mut next = None;
        for part in scan.direction().iterate(self.parts(start..end)) {
            next = self.scan_part(scan, part, &mut judge, &mut progress)?;
            if next.is_some() {
                break;
            }
        }
        // A large record ends the page, so the next page begins just beyond it.
        if let Some(large) = progress.large {
            next = if scan.is_reverse {
                large.previous()
            } else {
                Some(large.next())
            };
        }
        let mut items = progress.items;
        let rest = if scan.is_reverse {
            // Only the records are in reverse order, not the items of each.
            for record in items.chunk_by_mut(|one, next| one.index() == next.index()) {
                record.reverse();
            }
            start..next.map_or(start, Index::next).max(start)
        } else {
            next.unwrap_or(end)..end
        };
        Ok(RecordPage {
            items,
            extras: progress.extras,
            large: progress.large,
            rest,
            complete_from: self.records_start(),
        })
    }

    fn check_coverage(&self, from: Index, coverage: Coverage) -> Result<(), ReadError> {
        match coverage {
            Coverage::Complete => self.check_records_retained(from),
            Coverage::Partial => self.check_not_lost(from),
        }
    }

    /// A piece of the applied record `index`, with the items that `is_wanted` accepts. `from` is
    /// the [`RecordPiece::next`] of the previous piece, from any view.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] if the record was removed meanwhile, [`ReadError::Lost`] if a
    /// restore lacks it, and the other errors if its table cannot be read.
    pub fn record_piece(
        &self,
        index: Index,
        from: Option<Sequence>,
        coverage: Coverage,
        is_wanted: impl Fn(&HistoryItem) -> bool,
    ) -> Result<RecordPiece, ReadError> {
        self.check_coverage(index, coverage)?;
        let from = match from {
            Some(from) => from,
            None if index >= self.changes.complete_from() => self.changes.sequence(index),
            None => {
                let (first, _) = self.stored()?.seek(index)?;
                first
            }
        };
        let items = if self.changes.get(from).is_some() {
            let recent = self.changes.since(from).map(Cow::Borrowed);
            Either::Left((from..).zip(recent).map(Ok))
        } else {
            let stored = self.stored()?.items(from);
            Either::Right(stored.map_ok(|found| (found.sequence, Cow::Owned(found.item))))
        };
        let rule = self.history_rule();
        let mut piece = RecordPiece::default();
        let mut scanned_bytes = 0;
        for found in items {
            let (sequence, item) = found?;
            if item.index() != index {
                break;
            }
            if scanned_bytes >= PIECE_BYTES {
                piece.next = Some(sequence);
                break;
            }
            scanned_bytes += item.memory_len();
            if rule.shows(&item) && is_wanted(&item) {
                piece.items.push(item.into_owned());
            }
        }
        Ok(piece)
    }

    /// The changes of the applied record `index`, read one [piece](Self::record_piece) at a time.
    pub fn record_changes(
        &self,
        index: Index,
    ) -> impl Iterator<Item = Result<KeyChange, ReadError>> {
        let read = move |from| self.record_piece(index, from, Coverage::Complete, |_| true);
        let first = read(None);
        let pieces = std::iter::successors(Some(first), move |previous| {
            // An error is the last element.
            let next = previous.as_ref().ok()?.next?;
            Some(read(Some(next)))
        });
        pieces
            .map_ok(|piece| piece.items)
            .flatten_ok()
            .filter_map_ok(HistoryItem::into_change)
    }

    /// The wall clock in the record `index`, in milliseconds since 1970. `None` if it is not
    /// applied.
    ///
    /// # Errors
    /// Those of [`Self::record_piece`].
    pub fn record_unix_ms(&self, index: Index) -> Result<Option<u64>, ReadError> {
        if index >= self.next_index() {
            return Ok(None);
        }
        let piece = self.record_piece(self.skip_lost(index), None, Coverage::Complete, |_| true)?;
        Ok(piece.items.first().map(|item| item.header().wall_unix_ms))
    }

    /// Splits a range of entries by where their records are read from, the oldest part first.
    pub(crate) fn parts(&self, indexes: Range<Index>) -> impl DoubleEndedIterator<Item = Part<'_>> {
        let recent_start = self
            .changes
            .complete_from()
            .clamp(indexes.start, indexes.end);
        let stored = self.spans().iter().map(move |span| Part {
            indexes: span.indexes.start.max(indexes.start)..span.indexes.end.min(recent_start),
            span: Some(span),
        });
        let recent = Part {
            indexes: recent_start..indexes.end,
            span: None,
        };
        stored
            .chain([recent])
            .filter(|part| !part.indexes.is_empty())
    }

    /// Adds the records of a part to the page. Returns the first entry that does not fit, if there
    /// is one.
    fn scan_part(
        &self,
        scan: &RecordScan,
        part: Part<'_>,
        judge: &mut impl FnMut(&HistoryItem) -> ItemVerdict,
        progress: &mut Progress,
    ) -> Result<Option<Index>, ReadError> {
        let Part { indexes, span } = part;
        if progress.is_full(scan) {
            return Ok(if scan.is_reverse {
                indexes.end.previous()
            } else {
                Some(indexes.start)
            });
        }
        let direction = scan.direction();
        let items = if let Some(span) = span {
            let stored = self
                .stored()?
                .scan(span, indexes, scan.keys.as_ref(), direction)?;
            Either::Left(stored.map_ok(Cow::Owned))
        } else {
            let recent = direction.iterate(self.changes.of_entries(indexes));
            Either::Right(recent.map(Cow::Borrowed).map(Ok))
        };
        let item_cost = if span.is_some() { STORED_ITEM_COST } else { 1 };

        let rule = self.history_rule();
        let mut items = items.peekable();
        while let Some(item) = items.next() {
            let item = item?;
            let index = item.index();
            progress.cost += item_cost;
            let verdict = rule.shows(&item).then(|| judge(&item));
            progress.add(scan, item, verdict);
            // If the next item is an error, the next iteration returns it.
            let next = items
                .peek()
                .and_then(|next| next.as_ref().ok())
                .map(|next| next.index());
            if next != Some(index) {
                progress.finish_record(index);
                if next.is_some() && progress.is_full(scan) {
                    return Ok(next);
                }
            }
        }
        if span.is_some() {
            progress.cost += TABLE_COST;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use bitacora_types::{Key, Position, Term, Value};

    use super::*;
    use crate::State;
    use crate::command::{Annotation, Command, Proposal};

    /// A small record, a large one and a small one.
    fn view() -> StateView {
        let mut state = State::new();
        for (index, keys) in (0..).zip([1, 30, 1]) {
            let pair = |number| (Key::new(format!("{number:02}")).unwrap(), Value::from(1));
            let command = Command::put_all((0..keys).map(pair).collect());
            let origin = "a".parse().unwrap();
            let proposal = Proposal {
                wall_unix_ms: 1,
                origin,
                principal: None,
                annotation: Annotation::default(),
                command,
            };
            let at = Position {
                term: Term::new(1),
                index: Index::new(index),
            };
            state.apply(at, Some(proposal)).unwrap();
        }
        state.view()
    }

    fn page(view: &StateView, indexes: Range<u64>, is_reverse: bool, detail: Detail) -> RecordPage {
        let indexes = Index::new(indexes.start)..Index::new(indexes.end);
        view.records(
            &RecordScan {
                indexes,
                is_reverse,
                keys: None,
                limit: 9,
                detail,
                coverage: Coverage::Complete,
            },
            |_| true,
        )
        .unwrap()
    }

    #[test]
    fn a_large_record_ends_its_page_and_its_pieces_have_all_items() {
        let view = view();
        let large = Index::new(1);
        for (is_reverse, rest) in [(false, 2..3), (true, 0..1)] {
            let page = page(&view, 0..3, is_reverse, Detail::Bounded);
            assert_eq!((page.items.len(), page.large), (1, Some(large)));
            assert_eq!(page.rest, Index::new(rest.start)..Index::new(rest.end));
            assert!(
                self::page(&view, 1..2, is_reverse, Detail::Bounded)
                    .rest
                    .is_empty()
            );
        }
        let changes = |from| {
            view.change_page(Index::new(from), &KeyRange::all(), 99, 9999)
                .unwrap()
        };
        assert_eq!(
            (changes(0).changes.len(), changes(0).large, changes(0).next),
            (1, None, large)
        );
        assert_eq!(
            (changes(1).large, changes(1).next),
            (Some(large), large.next())
        );

        let read = |from| {
            view.record_piece(large, from, Coverage::Complete, |_| true)
                .unwrap()
        };
        let pieces = std::iter::successors(Some(read(None)), |last| Some(read(Some(last.next?))));
        let pieces: Vec<_> = pieces.map(|piece| piece.items).collect();
        assert!(pieces.len() > 3);
        assert_eq!(view.record_changes(large).flatten().count(), 30);
        assert_eq!(
            pieces.concat(),
            page(&view, 1..2, false, Detail::Whole).items
        );
    }

    #[test]
    fn a_summary_has_the_first_items_in_both_directions() {
        let view = view();
        let whole = page(&view, 1..2, false, Detail::Whole).items;
        for is_reverse in [false, true] {
            let summary = page(&view, 1..2, is_reverse, Detail::Summary);
            assert_eq!(summary.items, whole[..SUMMARY_ITEMS]);
            assert_eq!(summary.extras[&Index::new(1)].omitted, 25);
        }
    }
}
