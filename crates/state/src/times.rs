//! Searches in the history by time (`docs/adr/0043-only-an-entry-removes-history.md`).
//!
//! Times are milliseconds since 1970, by the clocks of the leaders. A later record may have an
//! earlier time, so these searches scan instead of bisecting: the records in memory, and the tables
//! that have times both within and outside of the range that is searched. Run them on a thread that
//! may block.

use std::ops::{Range, RangeInclusive};

use bitacora_types::Index;
use itertools::{Either, Itertools};

use crate::kv::StateView;
use crate::record::{Action, HistoryItem};
use crate::record_scan::{Coverage, Detail, Part, RecordScan};
use crate::stored_history::Direction;
use crate::tables::ReadError;

/// Clocks that differ by at most this many milliseconds are not wrong.
pub const CLOCK_SKEW_MAX_MS: u64 = 5000;

/// The latest time that a search for `unix_ms` believes. A later one is from a wrong clock.
fn horizon(unix_ms: u64, now_unix_ms: u64) -> u64 {
    now_unix_ms.max(unix_ms).saturating_add(CLOCK_SKEW_MAX_MS)
}

/// The times of a series of records, whose indexes may have gaps. The history and the backups
/// implement it, so that a time means the same in both.
#[expect(clippy::missing_errors_doc, reason = "`Error` describes them")]
pub trait RecordTimes: Sized {
    /// Why a record cannot be read.
    type Error;

    /// From the first record to the index after the last one.
    fn indexes(&self) -> Range<Index>;

    /// This index, or the first record after the gap that has it.
    fn skip_gap(&self, index: Index) -> Index;

    fn record_before(&self, index: Index) -> Option<Index>;

    /// The time of a record. `None` after the last one.
    fn unix_ms(&self, index: Index) -> Result<Option<u64>, Self::Error>;

    /// The first of these records that has one of these times, or else the end of `indexes`.
    fn first_within(
        &self,
        indexes: Range<Index>,
        times: &RangeInclusive<u64>,
    ) -> Result<Index, Self::Error>;

    /// The index after the last of these records that has one of these times, or else the start of
    /// `indexes`.
    fn end_of_last_within(
        &self,
        indexes: Range<Index>,
        times: &RangeInclusive<u64>,
    ) -> Result<Index, Self::Error>;

    /// Where the times pass `unix_ms`: the records that a wrong clock has left on an unknown side of
    /// it. If the range is empty, it starts at the first later record, or else after the last one.
    fn crossing(&self, unix_ms: u64, now_unix_ms: u64) -> Result<Range<Index>, Self::Error> {
        // If the times are in order, the first later record follows the last earlier one.
        let later_times = unix_ms.saturating_add(1)..=horizon(unix_ms, now_unix_ms);
        let later = self.first_within(self.indexes(), &later_times)?;
        let earlier_end = self.end_of_last_within(self.indexes(), &(0..=unix_ms))?;
        let later = self.skip_gap(later);
        let earlier_end = self.skip_gap(earlier_end);

        if later == earlier_end {
            uncertain_around(self, later, unix_ms)
        } else if later < earlier_end && is_skew(self, later..earlier_end, unix_ms)? {
            // The times cross `unix_ms` more than once, but only within the tolerated skew.
            Ok(later..later)
        } else {
            Ok(later.min(earlier_end)..later.max(earlier_end))
        }
    }
}

/// The records on both sides of `crossing`, the only place where the times pass `unix_ms`,
/// whose times are out of order. Such a record may really be on the other side.
fn uncertain_around<T: RecordTimes>(
    records: &T,
    crossing: Index,
    unix_ms: u64,
) -> Result<Range<Index>, T::Error> {
    let Range { start, end } = records.indexes();
    let mut uncertain = crossing..crossing;
    if let Some(previous) = records.record_before(crossing)
        && previous >= start
        && let Some(previous_unix_ms) = records.unix_ms(previous)?
    {
        let later = previous_unix_ms.saturating_add(CLOCK_SKEW_MAX_MS + 1)..=unix_ms;
        let found = records.end_of_last_within(start..crossing, &later)?;
        if found > start {
            uncertain.start = found;
        }
    }
    if let Some(crossing_unix_ms) = records.unix_ms(crossing)? {
        let earlier = unix_ms..=crossing_unix_ms.saturating_sub(CLOCK_SKEW_MAX_MS + 1);
        let found = records.first_within(crossing.next()..end, &earlier)?;
        if found < end {
            uncertain.end = found;
        }
    }
    Ok(uncertain)
}

/// Whether all these records are close to this time.
fn is_skew<T: RecordTimes>(
    records: &T,
    indexes: Range<Index>,
    unix_ms: u64,
) -> Result<bool, T::Error> {
    let earlier = unix_ms
        .checked_sub(CLOCK_SKEW_MAX_MS + 1)
        .map(|last| 0..=last);
    let later = unix_ms
        .checked_add(CLOCK_SKEW_MAX_MS + 1)
        .map(|first| first..=u64::MAX);
    for times in earlier.into_iter().chain(later) {
        if records.first_within(indexes.clone(), &times)? < indexes.end {
            return Ok(false);
        }
    }
    Ok(true)
}

impl RecordTimes for StateView {
    type Error = ReadError;

    fn indexes(&self) -> Range<Index> {
        self.records_start()..self.next_index()
    }

    fn skip_gap(&self, index: Index) -> Index {
        self.skip_lost(index)
    }

    fn record_before(&self, index: Index) -> Option<Index> {
        self.entry_before(index)
    }

    fn unix_ms(&self, index: Index) -> Result<Option<u64>, ReadError> {
        self.record_unix_ms(index)
    }

    fn first_within(
        &self,
        indexes: Range<Index>,
        times: &RangeInclusive<u64>,
    ) -> Result<Index, ReadError> {
        for part in self.parts(indexes.clone()) {
            if let Some(bounds) = self.bounds_within(part, times)? {
                return Ok(bounds.start);
            }
        }
        Ok(indexes.end)
    }

    fn end_of_last_within(
        &self,
        indexes: Range<Index>,
        times: &RangeInclusive<u64>,
    ) -> Result<Index, ReadError> {
        for part in self.parts(indexes.clone()).rev() {
            if let Some(bounds) = self.bounds_within(part, times)? {
                return Ok(bounds.end);
            }
        }
        Ok(indexes.start)
    }
}

/// How far the spared items have expired.
#[derive(Default)]
struct SparedSearch {
    /// The first one after all that have expired.
    first_kept: Option<Index>,
    /// One from there on has a right time that has not expired, so later records do not matter.
    is_final: bool,
}

impl StateView {
    /// The first entry after the time `unix_ms`, or else the next one. `now_unix_ms` is this node's
    /// clock.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] if a record that was removed may be later than this time, and
    /// [`ReadError::AmbiguousTime`] if a wrong clock has left more than one answer. The other
    /// errors mean that a table cannot be read.
    pub fn index_after(&self, unix_ms: u64, now_unix_ms: u64) -> Result<Index, ReadError> {
        let horizon = horizon(unix_ms, now_unix_ms);
        let is_before_history = self
            .history_start_unix_ms()
            .is_none_or(|start| unix_ms < start && start <= horizon);
        if is_before_history {
            // The answer is known only if no record was ever removed.
            self.check_records_retained(Index::default())?;
        }

        let uncertain = self.crossing(unix_ms, now_unix_ms)?;
        if uncertain.is_empty() {
            return Ok(uncertain.start);
        }
        let last = self.entry_before(uncertain.end).unwrap_or_default();
        Err(ReadError::AmbiguousTime {
            first: uncertain.start,
            last,
        })
    }

    /// The first entry that is not before this time.
    ///
    /// # Errors
    /// Those of [`Self::index_after`].
    pub fn index_from(&self, unix_ms: u64, now_unix_ms: u64) -> Result<Index, ReadError> {
        if self.history_start_unix_ms() == Some(unix_ms) {
            return Ok(self.records_start());
        }
        self.index_after(unix_ms.saturating_sub(1), now_unix_ms)
    }

    /// An index at which the keys were as at this time.
    ///
    /// # Errors
    /// Those of [`Self::index_after`].
    pub fn index_at(&self, unix_ms: u64, now_unix_ms: u64) -> Result<Index, ReadError> {
        let after = self.index_after(unix_ms, now_unix_ms)?;
        Ok(self.entry_before(after).unwrap_or_default())
    }

    /// The index after the oldest records that are all before the time `unix_ms`, or removed. A
    /// record that is later than `now_unix_ms` counts among them if the next right one does. `None`
    /// if there are none, or only those of retention itself.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] if the table that has this time is damaged.
    pub fn expired_end(&self, unix_ms: u64, now_unix_ms: u64) -> Result<Option<Index>, ReadError> {
        let Some(last_expired) = unix_ms.checked_sub(1) else {
            return Ok(None);
        };
        let start = self.records_start();
        let horizon = horizon(unix_ms, now_unix_ms);
        let unexpired = unix_ms..=horizon;
        let cutoffs = self.cutoffs();
        let spared = self.find_unexpired_spared(&unexpired)?;
        if !spared.is_final {
            let kept = self.first_within(start..self.next_index(), &unexpired)?;
            let end = self.end_of_last_within(start..kept, &(0..=last_expired))?;
            if !self.has_only_retention(start..end) {
                return Ok(Some(end));
            }
        }
        // What retention by size has removed may still be in files and in stored results, and its
        // time is unknown. So the cut also passes it.
        let end = spared.first_kept.unwrap_or(cutoffs.records);
        Ok((end > cutoffs.spared.last_changes).then_some(end))
    }

    /// Reads the spared items up to the first one whose time is among `unexpired`.
    fn find_unexpired_spared(
        &self,
        unexpired: &RangeInclusive<u64>,
    ) -> Result<SparedSearch, ReadError> {
        let rule = self.history_rule();
        let mut search = SparedSearch::default();
        for Part { indexes, span } in
            self.parts(rule.cutoffs.spared.last_changes..rule.cutoffs.records)
        {
            let items = match span {
                // It is not read, so damage does not keep it from expiring.
                Some(span)
                    if span.times.end() < unexpired.start() && search.first_kept.is_none() =>
                {
                    continue;
                }
                Some(span) => {
                    Either::Left(
                        self.stored()?
                            .scan(span, indexes, None, Direction::Forward)?,
                    )
                }
                None => Either::Right(self.changes.of_entries(indexes).cloned().map(Ok)),
            };
            for item in items.filter_ok(|item| rule.shows(item)) {
                let header = item?.header().clone();
                if header.wall_unix_ms < *unexpired.start() {
                    search.first_kept = None;
                    continue;
                }
                search.first_kept.get_or_insert(header.position.index);
                if unexpired.contains(&header.wall_unix_ms) {
                    search.is_final = true;
                    return Ok(search);
                }
            }
        }
        Ok(search)
    }

    /// Whether all these records are known to be those of retention. True if there are none.
    pub fn has_only_retention(&self, indexes: Range<Index>) -> bool {
        let scan = RecordScan {
            indexes,
            is_reverse: false,
            keys: None,
            limit: 1,
            detail: Detail::Whole,
            coverage: Coverage::Complete,
        };
        let mut has_other = false;
        // Selects only the first item of another kind, which ends the page.
        let is_first_other = |item: &HistoryItem| {
            if has_other || matches!(item.header().action, Action::Retention { .. }) {
                return false;
            }
            has_other = true;
            true
        };
        // Records that cannot be read are not known to be those of retention.
        self.records(&scan, is_first_other)
            .is_ok_and(|page| page.items.is_empty() && page.rest.is_empty())
    }

    /// The wall clock in the newest record.
    pub fn history_end_unix_ms(&self) -> Option<u64> {
        let recent = self.changes.get(self.changes.end().checked_sub(1)?);
        let recent = recent.map(|item| item.header().wall_unix_ms);
        recent.or_else(|| Some(self.spans().last()?.last_unix_ms))
    }

    /// From the first to the last record of a part that has one of these times.
    fn bounds_within(
        &self,
        part: Part<'_>,
        times: &RangeInclusive<u64>,
    ) -> Result<Option<Range<Index>>, ReadError> {
        if times.is_empty() {
            return Ok(None);
        }
        let Part { indexes, span } = part;
        let matching = |item: &HistoryItem| {
            let is_match =
                indexes.contains(&item.index()) && times.contains(&item.header().wall_unix_ms);
            is_match.then(|| item.index())
        };
        let found = if let Some(span) = span {
            // A table is read only if its range of times does not give the answer.
            let (earliest, latest) = span.times.clone().into_inner();
            if latest < *times.start() || *times.end() < earliest {
                return Ok(None);
            }
            if times.contains(&earliest) && times.contains(&latest) {
                return Ok(Some(indexes));
            }
            let items = self.stored()?.items(span.sequences.start);
            items
                .process_results(|items| items.filter_map(|found| matching(&found.item)).minmax())?
        } else {
            let items = self.changes.of_entries(indexes.clone());
            items.filter_map(matching).minmax()
        };
        Ok(found.into_option().map(|(first, last)| first..last.next()))
    }
}

#[cfg(test)]
mod tests {
    use bitacora_types::{Position, Term};

    use super::*;
    use crate::{EntryContent, State};

    const NOW_S: u64 = 1000;

    /// One record for each time, in seconds.
    fn history(times_s: &[u64]) -> StateView {
        let mut state = State::new();
        for (index, time_s) in (0..).zip(times_s) {
            let at = Position {
                term: Term::new(1),
                index: Index::new(index),
            };
            let action = Action::Leader(None);
            state
                .apply(
                    at,
                    EntryContent::Event {
                        wall_unix_ms: time_s * 1000,
                        action,
                        format: crate::command::Format::OLDEST,
                        timeline: None,
                    },
                )
                .unwrap();
        }
        state.view()
    }

    /// The index, or else the first and the last uncertain record.
    fn after(times_s: &[u64], time_s: u64) -> Result<u64, (u64, u64)> {
        match history(times_s).index_after(time_s * 1000, NOW_S * 1000) {
            Err(ReadError::AmbiguousTime { first, last }) => Err((first.get(), last.get())),
            found => Ok(found.unwrap().get()),
        }
    }

    #[test]
    fn a_search_is_right_or_names_the_uncertain_records() {
        assert_eq!(
            [50, 100, 150, 300].map(|time| after(&[100, 200, 300], time)),
            [0, 1, 1, 3].map(Ok)
        );
        let behind = [100, 500, 20, 30, 600];
        assert_eq!(after(&behind, 400), Err((1, 3)));
        assert_eq!(after(&behind, 550), Err((2, 3)));
        assert_eq!(after(&behind, 650), Ok(5));
        let ahead = [100, 99_999, 300, 400];
        assert_eq!(after(&ahead, 200), Err((1, 1)));
        assert_eq!(
            after(&ahead, 350),
            Ok(3),
            "a record in the future does not spoil later times"
        );
        assert_eq!(
            after(&[100, 200, 300, 150, 200, 250], 199),
            Err((1, 3)),
            "set back for good"
        );
        assert_eq!(
            after(&[300, 20, 900], 600),
            Err((1, 1)),
            "behind, in a quiet cluster"
        );
        assert_eq!(
            after(&[100, 800, 700], 400),
            Err((1, 1)),
            "ahead, in a quiet cluster"
        );
        assert_eq!(
            after(&[100, 2000], 500),
            Err((1, 1)),
            "the newest record is in the future"
        );
        assert_eq!(
            after(&[100, 900, 20], 400),
            Err((1, 2)),
            "the leader is behind now"
        );
    }

    #[test]
    fn ordinary_skew_is_no_error() {
        assert_eq!(after(&[100, 202, 199, 200, 203, 300], 200), Ok(1));
        assert_eq!(after(&[100, 98, 302, 300], 200), Ok(2));
    }

    #[test]
    fn records_expire_only_after_all_older_ones() {
        let end = |times_s| {
            history(times_s)
                .expired_end(500_000, NOW_S * 1000)
                .unwrap()
                .map(Index::get)
        };
        assert_eq!(end(&[100, 200, 600]), Some(2));
        assert_eq!(end(&[600, 20, 700]), None, "a clock was behind");
        assert_eq!(end(&[100, 99_999, 200, 600]), Some(3), "a clock was ahead");
        assert_eq!(end(&[100, 99_999, 600]), Some(1));
    }
}
