//! Finds the index for a time on the path to a head, by the rule of `at=`.

use std::ops::{Range, RangeInclusive};

use bitacora_os::clock::rfc3339;
use bitacora_state::{ReadError, RecordTimes, StateView};
use bitacora_types::{Index, Timeline};
use itertools::Itertools;

use super::plan::{Plan, Target};
use crate::catalog::{PathRun, Run, SegmentFile, Step};
use crate::format::{PlainText, SegmentName, TimeSpan};
use crate::{Error, Folder};

/// Consecutive entries of a path.
struct Piece<'a> {
    indexes: Range<Index>,
    /// Includes the times of all of them.
    times: TimeSpan,
    /// `None` for the single entry of a full backup or a restore.
    segment: Option<(&'a Run, SegmentName)>,
}

/// The times of a path. A segment is read only if its name does not give the answer.
struct PathTimes<'a> {
    folder: &'a Folder,
    /// In order. They do not overlap, but may leave gaps.
    pieces: Vec<Piece<'a>>,
}

impl Plan {
    /// The last entry of the head at this time.
    pub(super) fn index_at(&self, unix_ms: u64, report: &dyn Fn(&str)) -> Result<Index, Error> {
        let time = rfc3339(unix_ms);
        let path = self.catalog.path(self.head);
        let times = PathTimes::read(&self.catalog.folder, &path, report)?;
        let uncertain = times.crossing(unix_ms, self.now_unix_ms())?;
        let before = times.record_before(uncertain.start);
        if !uncertain.is_empty() {
            let last = times.record_before(uncertain.end).unwrap_or_default();
            return Err(self.ambiguous(uncertain.start, last, before));
        }
        let Some(last) = before else {
            let reason =
                format!("no generation has {time}. `bitacora backup list` shows what they have");
            return Err(self.catalog.undecided(reason, &[]));
        };

        // Reading the next entry also authenticates the name that says it is later.
        let next = uncertain.start;
        let has_next = times.unix_ms(next)?.is_some();
        let restore = path.iter().find_map(|step| match step {
            Step::Restore(restore) if restore.first == next && restore.inherited() == last => {
                Some(restore)
            }
            _ => None,
        });
        if let Some(restore) = restore {
            if self.has_dropped_entries(restore) {
                let reason = format!(
                    "at {time}, the cluster may have had entries after index {last}, which a later \
                     restore has dropped. Restore to that index, or take the head that has them"
                );
                return Err(self.offer_branches_with(last.next(), reason, None));
            }
        } else if last < self.last && !times.has_segment_with(last.next()) {
            let reason = format!(
                "the folder lacks the entries after index {last}, which may be before {time}"
            );
            let targets = [Some(last), has_next.then_some(next)];
            return Err(self.offer_indexes(reason, targets));
        }
        Ok(last)
    }

    /// Whether a timeline has entries after the last one that `restore` has taken. It need not be
    /// the parent, which may itself come from a restore, and have saved nothing.
    fn has_dropped_entries(&self, restore: &Timeline) -> bool {
        let lineage = &self.catalog.lineage;
        let last = restore.inherited();
        lineage
            .ancestors_back_to(restore.id, last)
            .skip(1)
            .any(|ancestor| lineage.end(ancestor.id) > last)
    }

    /// Repeats a search by time in the restored history, which also has the records from before the
    /// oldest segment.
    pub(super) fn confirm_time(&self, restored: StateView) -> Result<(), Error> {
        let Target::Time { unix_ms } = self.target else {
            return Ok(());
        };
        let has_records = restored.history_start_unix_ms().is_some();
        match restored.blocking().index_at(unix_ms, self.now_unix_ms()) {
            Ok(index) if index < self.last => {
                Err(self.ambiguous(index.next(), self.last, Some(index)))
            }
            Err(ReadError::AmbiguousTime { first, last }) => {
                Err(self.ambiguous(first, last, first.previous()))
            }
            Err(ReadError::Compacted { .. }) if has_records => {
                let reason = format!(
                    "index {} seems to be before {}, but its history begins later, so a clock was \
                     wrong",
                    self.last,
                    rfc3339(unix_ms)
                );
                Err(self.offer_indexes(reason, [Some(self.last), None]))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    fn ambiguous(&self, first: Index, last: Index, before: Option<Index>) -> Error {
        let reason = ReadError::AmbiguousTime { first, last }.to_string();
        self.offer_indexes(reason, [before, Some(last)])
    }

    fn offer_indexes(&self, reason: String, indexes: [Option<Index>; 2]) -> Error {
        let targets = indexes.into_iter().flatten().map(Some).collect_vec();
        self.catalog.undecided_with(reason, &[self.head], &targets)
    }

    fn now_unix_ms(&self) -> u64 {
        self.catalog.folder.access.os.clock.wall_unix_ms()
    }
}

impl<'a> PathTimes<'a> {
    fn read(folder: &'a Folder, path: &[Step<'a>], report: &dyn Fn(&str)) -> Result<Self, Error> {
        let mut times = Self {
            folder,
            pieces: Vec::new(),
        };
        for step in path {
            match step {
                Step::Run(run) => times.add_run(*run, report)?,
                Step::Restore(timeline) => {
                    if let Some(restore) = timeline.restore() {
                        times.add_entry(timeline.first, restore.unix_ms);
                    }
                }
            }
        }
        // A full backup may be much later than its last entry, so a segment with that entry wins.
        times
            .pieces
            .sort_by_key(|piece| (piece.indexes.start, piece.segment.is_none()));
        let mut covered = Index::default();
        times.pieces.retain_mut(|piece| {
            piece.indexes.start = piece.indexes.start.max(covered);
            if piece.indexes.is_empty() {
                return false;
            }
            covered = piece.indexes.end;
            true
        });
        Ok(times)
    }

    fn add_entry(&mut self, index: Index, unix_ms: u64) {
        self.pieces.push(Piece {
            indexes: index..index.next(),
            times: TimeSpan {
                earliest_unix_ms: unix_ms,
                latest_unix_ms: unix_ms,
            },
            segment: None,
        });
    }

    fn add_run(
        &mut self,
        PathRun { run, limit }: PathRun<'a>,
        report: &dyn Fn(&str),
    ) -> Result<(), Error> {
        let folder = self.folder;
        if let Some(unix_ms) = run.began_unix_ms
            && run.full.is_some()
        {
            self.add_entry(run.name.index, unix_ms);
        }
        let mut add = |name: SegmentName, times: Option<TimeSpan>| {
            self.pieces.extend(times.map(|times| Piece {
                indexes: name.first..name.last.min(limit).next(),
                times,
                segment: Some((run, name)),
            }));
        };
        let mut segments = run.segments(folder)?;
        for file in &segments {
            add(file.name, file.name.times);
        }

        segments.retain(|file| file.name.has_entries() && file.name.times.is_none());
        if !segments.is_empty() {
            report(&format!(
                "reading the times in {}",
                folder.describe(&run.name.folder())
            ));
        }
        let contents = folder.read_each(segments.iter().map(|file| &file.object));
        for (file, content) in segments.iter().zip(contents) {
            match content.and_then(|content| read_times(folder, run, file, content)) {
                Ok(times) => add(file.name, TimeSpan::of(&times)),
                Err(error @ Error::Corrupt { .. }) => report(&format!("skipping {error}")),
                Err(error @ Error::Key { .. }) => {
                    report(&format!("skipping the generation of {error}"));
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Only a segment has the time of its entries. That of a full backup is an upper bound.
    fn has_segment_with(&self, index: Index) -> bool {
        self.pieces
            .iter()
            .any(|piece| piece.indexes.contains(&index) && piece.segment.is_some())
    }

    /// The index and the time of each entry of a piece, and perhaps of some around it.
    fn entries(&self, piece: &Piece<'_>) -> Result<Vec<(Index, u64)>, Error> {
        let Some((run, name)) = piece.segment else {
            return Ok(vec![(piece.indexes.start, piece.times.latest_unix_ms)]);
        };
        let path = run.name.segment(name);
        let object = self.folder.find(&path)?.ok_or_else(|| Error::Empty {
            name: self.folder.describe(&path),
        })?;
        let content = self.folder.read(&object)?;
        let times = read_times(self.folder, run, &SegmentFile { name, object }, content)?;
        Ok((name.first.get()..).map(Index::new).zip(times).collect())
    }

    /// From the first to the last of these entries of a piece that has one of these times.
    fn bounds_within(
        &self,
        piece: &Piece<'_>,
        indexes: &Range<Index>,
        times: &RangeInclusive<u64>,
    ) -> Result<Option<Range<Index>>, Error> {
        let common = piece.indexes.start.max(indexes.start)..piece.indexes.end.min(indexes.end);
        let TimeSpan {
            earliest_unix_ms,
            latest_unix_ms,
        } = &piece.times;
        if common.is_empty() || latest_unix_ms < times.start() || times.end() < earliest_unix_ms {
            return Ok(None);
        }
        if times.contains(earliest_unix_ms) && times.contains(latest_unix_ms) {
            return Ok(Some(common));
        }
        let entries = self.entries(piece)?.into_iter();
        let matching =
            entries.filter(|(index, unix_ms)| common.contains(index) && times.contains(unix_ms));
        let bounds = matching.map(|(index, _)| index).minmax().into_option();
        Ok(bounds.map(|(first, last)| first..last.next()))
    }
}

fn read_times(
    folder: &Folder,
    run: &Run,
    file: &SegmentFile,
    content: PlainText,
) -> Result<Vec<u64>, Error> {
    let mut reader = run.open_segment(folder, file, content)?;
    reader.read_times().map_err(folder.decoding(&file.object))
}

impl RecordTimes for PathTimes<'_> {
    type Error = Error;

    fn indexes(&self) -> Range<Index> {
        match (self.pieces.first(), self.pieces.last()) {
            (Some(first), Some(last)) => first.indexes.start..last.indexes.end,
            _ => Range::default(),
        }
    }

    fn skip_gap(&self, index: Index) -> Index {
        let next = self.pieces.iter().find(|piece| piece.indexes.end > index);
        next.map_or(index, |piece| piece.indexes.start.max(index))
    }

    fn record_before(&self, index: Index) -> Option<Index> {
        let piece = self
            .pieces
            .iter()
            .rfind(|piece| piece.indexes.start < index)?;
        piece.indexes.end.min(index).previous()
    }

    fn unix_ms(&self, index: Index) -> Result<Option<u64>, Error> {
        let Some(piece) = self
            .pieces
            .iter()
            .find(|piece| piece.indexes.contains(&index))
        else {
            return Ok(None);
        };
        let entry = self
            .entries(piece)?
            .into_iter()
            .find(|(other, _)| *other == index);
        Ok(entry.map(|(_, unix_ms)| unix_ms))
    }

    fn first_within(
        &self,
        indexes: Range<Index>,
        times: &RangeInclusive<u64>,
    ) -> Result<Index, Error> {
        for piece in &self.pieces {
            if let Some(bounds) = self.bounds_within(piece, &indexes, times)? {
                return Ok(bounds.start);
            }
        }
        Ok(indexes.end)
    }

    fn end_of_last_within(
        &self,
        indexes: Range<Index>,
        times: &RangeInclusive<u64>,
    ) -> Result<Index, Error> {
        for piece in self.pieces.iter().rev() {
            if let Some(bounds) = self.bounds_within(piece, &indexes, times)? {
                return Ok(bounds.end);
            }
        }
        Ok(indexes.start)
    }
}
