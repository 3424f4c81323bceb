//! The steps of a leader that use the folder. All of them block.
//!
//! # Invariants
//! - Only the leader of a timeline writes its runs. Its lineage comes before its own entries, and
//!   after those that it has inherited, because a restore refuses a lineage that shows more entries
//!   than the folder has.
//! - These files have only committed entries, and none of a later timeline. So a late upload is
//!   harmless.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::io;
use std::sync::Arc;

use bitacora_consensus::archive::{decode_entry, read_entries, trusted_hash};
use bitacora_consensus::raft::Raft;
use bitacora_state::{StateHash, StateView};
use bitacora_types::{Index, Position, Timeline, TimelineId};
use bytes::Bytes;

use super::DAY_MS;
use super::survey::{Base, Survey};
use crate::catalog::NoteCache;
use crate::folder::Mark;
use crate::format::{
    Basis, Closed, NOTE_TIMELINES_MAX, NameForm, Note, NoteName, RunName, Segment, SegmentHeader,
};
use crate::restore::CLOCK_SKEW_MAX_MS;
use crate::{Catalog, Error, Folder, Object};

/// A segment has about this many bytes of entries, or one larger entry.
const SEGMENT_BYTES: u64 = 4 << 20;
/// Segments that are larger than their full backup cause a new generation, but only if together
/// they also exceed this size.
const OUTGROWN_MIN_BYTES: u64 = 64 << 20;

/// How far a leader uploads.
#[derive(Debug, Clone, Copy)]
pub(super) struct UploadEnd {
    /// The last applied entry of its timeline.
    last: Index,
    applied: Position,
    /// The hash of the state after `applied`. `None` if the state is suspect.
    hash: Option<StateHash>,
}

impl UploadEnd {
    /// `None` unless `view` has an entry of `timeline`.
    pub(super) fn new(raft: &Raft, view: &StateView, timeline: TimelineId) -> Option<Self> {
        let applied = view.applied()?;
        let position = view
            .ancestry()
            .iter()
            .rposition(|other| other.id == timeline)?;
        let next = view.ancestry().get(position + 1);
        Some(Self {
            last: next.map_or(applied.index, Timeline::inherited),
            applied,
            hash: (!raft.divergence().is_suspect()).then(|| view.hash()),
        })
    }

    /// Whether the state of this node may be corrupt, or differ from that of the others.
    pub(super) const fn is_suspect(&self) -> bool {
        self.hash.is_none()
    }

    /// Whether this node has applied an entry of a later leader.
    pub(super) fn has_successor(&self) -> bool {
        self.last < self.applied.index
    }
}

/// Why a new generation is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    First,
    NoContinuity,
    Incomplete,
    FromFuture,
    Daily,
    Discard,
    Erasure,
    Upgrade,
    Key,
    Outgrown,
}

impl Reason {
    /// Whether a restore may lack new writes until the generation is complete.
    pub(super) const fn is_repair(self) -> bool {
        matches!(
            self,
            Self::First | Self::NoContinuity | Self::Incomplete | Self::FromFuture
        )
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::First => "the folder has no full backup of this cluster",
            Self::NoContinuity => "the log does not continue the last segment",
            Self::Incomplete => "a segment is missing",
            Self::FromFuture => {
                "a restore would refuse the newest one, whose time is in the future"
            }
            Self::Daily => "a day has passed",
            Self::Discard => "history was discarded",
            Self::Erasure => "values were erased",
            Self::Upgrade => "the release or the format has changed",
            Self::Key => "the key has changed",
            Self::Outgrown => "the segments are larger than the full backup",
        })
    }
}

/// How far the backups of a timeline have got.
#[derive(Clone, Default)]
pub(super) struct Progress {
    /// The result of the last survey, with the lineage of this leader.
    pub(super) catalog: Option<Arc<Catalog>>,
    /// Whether the folder has the lineage, so that the leaders of other clusters can see it.
    pub(super) is_announced: bool,
    /// The next segment follows this entry. `None` if only a new generation can continue.
    pub(super) uploaded: Option<Index>,
    /// `None` if a restore would get nothing of this cluster.
    pub(super) base: Option<Base>,
}

impl Progress {
    /// Whether a restore would reach the entry `end`.
    pub(super) fn restores(&self, end: UploadEnd) -> bool {
        self.base
            .as_ref()
            .is_some_and(|base| base.reach >= end.last)
    }

    /// Why a new generation is due, if it is. `basis` is that of the current state.
    pub(super) fn reason_for_generation(
        &self,
        basis: &Basis,
        key_id: Option<&str>,
        now_unix_ms: u64,
    ) -> Option<Reason> {
        let Some(base) = &self.base else {
            return Some(Reason::First);
        };
        let Some(uploaded) = self.uploaded else {
            return Some(Reason::NoContinuity);
        };
        let Some(former) = &base.basis else {
            return Some(Reason::Upgrade);
        };

        if base.reach < uploaded {
            Some(Reason::Incomplete)
        } else if base.created_unix_ms > now_unix_ms.saturating_add(CLOCK_SKEW_MAX_MS) {
            Some(Reason::FromFuture)
        } else if basis.discarded_before != former.discarded_before {
            Some(Reason::Discard)
        } else if basis.erased_before != former.erased_before {
            Some(Reason::Erasure)
        } else if basis != former {
            Some(Reason::Upgrade)
        } else if base.key_id.as_deref() != key_id {
            Some(Reason::Key)
        } else if now_unix_ms.saturating_sub(base.created_unix_ms) >= DAY_MS {
            Some(Reason::Daily)
        } else if base.segment_bytes > base.full_bytes.max(OUTGROWN_MIN_BYTES) {
            Some(Reason::Outgrown)
        } else {
            None
        }
    }
}

/// The run to which new segments go.
struct OpenRun {
    name: RunName,
    end: Index,
}

/// Writes the files of one timeline.
pub(super) struct Writer {
    pub(super) folder: Folder,
    pub(super) timeline: TimelineId,
    pub(super) progress: Progress,
    raft: Raft,
    /// This node's mark in the folder.
    mark: Mark,
    /// The number of the last run.
    number: u32,
    run: Option<OpenRun>,
    /// The runs whose end is not in the folder yet.
    unclosed: Vec<(RunName, Closed)>,
    /// What the last survey has missed in the folder.
    unwritten: VecDeque<(NoteName, Note)>,
    notes: NoteCache,
    checked_segments: BTreeSet<Object>,
}

impl Writer {
    /// This node must have begun `timeline`, and have applied its first entry.
    pub(super) fn new(folder: Folder, raft: Raft, mark: Mark, timeline: TimelineId) -> Self {
        Self {
            folder,
            timeline,
            progress: Progress::default(),
            raft,
            mark,
            number: 0,
            run: None,
            unclosed: Vec::new(),
            unwritten: VecDeque::new(),
            notes: NoteCache::new(),
            checked_segments: BTreeSet::new(),
        }
    }

    /// Reads the folder, and writes nothing.
    pub(super) fn survey(&mut self) -> Result<(), Error> {
        let mut catalog = Catalog::read(&self.folder, &mut self.notes)?;
        // The files of another cluster may be unreadable for good, which must not stop the backups
        // of this one.
        let own_failure = catalog
            .unreadable
            .extract_if(.., |file| {
                file.writer == Some(self.timeline) && matches!(file.error, Error::Io { .. })
            })
            .next();
        if let Some(file) = own_failure {
            return Err(file.error);
        }

        let mut ancestry = self.raft.with_state(|view| view.ancestry().to_vec());
        while ancestry.pop_if(|last| last.id != self.timeline).is_some() {}
        let mut unwritten = VecDeque::new();
        for note in self.survey_of(&catalog).missing_lineage(&ancestry)? {
            catalog.add_lineage(self.timeline, &note);
            let name = NoteName::Lineage {
                writer: self.timeline,
                random: self.folder.access.os.random.next_u64(),
            };
            unwritten.push_back((name, Note::Lineage(note)));
        }

        let mut checked = std::mem::take(&mut self.checked_segments);
        let survey = self.survey_of(&catalog);
        unwritten.extend(survey.rekeyed_notes(&self.notes));
        let mut base = survey.base(&mut checked)?;
        if self.progress.catalog.is_none() {
            self.progress.uploaded = base.as_ref().map(|base| base.reach).or(survey.shown_end());
        }
        // Anybody may have written the name of a later segment.
        if let (Some(base), Some(run)) = (&mut base, &self.run) {
            base.reach = base.reach.min(run.end);
        }
        self.checked_segments = checked;
        self.progress.is_announced = unwritten.is_empty();
        self.unwritten = unwritten;
        self.progress.base = base;
        self.progress.catalog = Some(Arc::new(catalog));
        Ok(())
    }

    fn survey_of<'a>(&'a self, catalog: &'a Catalog) -> Survey<'a> {
        Survey {
            catalog,
            raft: &self.raft,
            cluster: self.mark.cluster,
            timeline: self.timeline,
        }
    }

    /// Writes the lineage that the last survey has missed, after the inherited entries. If those
    /// cannot be uploaded, it is written all the same, so that a restore knows of their loss.
    pub(super) fn announce(&mut self) -> Result<(), Error> {
        let is_first_file = !self.progress.is_announced && self.number == 0 && self.run.is_none();
        let uploaded = if is_first_file {
            self.upload_inherited()
        } else {
            Ok(())
        };
        if matches!(uploaded, Err(Error::OtherFolder { .. })) {
            return uploaded;
        }
        while let Some((name, note)) = self.unwritten.front() {
            self.folder.put_note(name, note)?;
            self.unwritten.pop_front();
        }
        self.progress.is_announced = true;
        uploaded.and(self.put_ends())
    }

    /// Uploads the entries of earlier leaders that the folder lacks, as a run of their own.
    fn upload_inherited(&mut self) -> Result<(), Error> {
        let view = self.raft.view();
        let timeline = view.ancestry().iter().rfind(|own| own.id == self.timeline);
        let inherited = timeline.map(Timeline::inherited);
        let end = UploadEnd::new(&self.raft, &view, self.timeline);
        drop(view);
        let (Some(last), Some(end), Some(uploaded)) = (inherited, end, self.progress.uploaded)
        else {
            return Ok(());
        };
        if uploaded >= last {
            return Ok(());
        }
        self.run = Some(self.open_run(RunName::INHERITED, uploaded));
        let result = self.upload_entries(UploadEnd { last, ..end });
        // A run without a segment needs no end.
        self.run.take_if(|run| run.end == uploaded);
        self.replace_run(None);
        result
    }

    /// Records that these timelines are not the successors of this one. A majority must have
    /// confirmed the leadership after they were seen.
    pub(super) fn contest(&self, mut contested: Vec<TimelineId>) -> Result<(), Error> {
        // The next survey finds the others.
        contested.truncate(NOTE_TIMELINES_MAX);
        let name = NoteName::Contest {
            writer: self.timeline,
            random: self.folder.access.os.random.next_u64(),
        };
        self.folder.put_note(&name, &Note::Contest(contested))
    }

    /// Uploads the entries up to `end`, as far as the log has them.
    pub(super) fn append(&mut self, end: UploadEnd) -> Result<(), Error> {
        self.announce()?;
        self.upload_entries(end)?;
        self.put_ends()
    }

    fn upload_entries(&mut self, end: UploadEnd) -> Result<(), Error> {
        while let Some(uploaded) = self.progress.uploaded
            && uploaded < end.last
        {
            match self.read_segment(uploaded, end) {
                Ok(segment) => self.continue_run(uploaded, &segment)?,
                Err(error) => {
                    tracing::warn!(
                        event = "backup_gap",
                        %error,
                        saved_index = uploaded.get(),
                        "the log no longer has the next entries, so a new full backup is needed"
                    );
                    self.progress.uploaded = None;
                }
            }
        }
        Ok(())
    }

    /// The size of the segments that [`Self::append`] would write now. They are compressed, so only
    /// encoding them tells.
    pub(super) fn backlog_bytes(&self) -> u64 {
        let end = UploadEnd::new(&self.raft, &self.raft.view(), self.timeline);
        let (Some(end), Some(mut after)) = (end, self.progress.uploaded) else {
            return 0;
        };
        let mut bytes = 0;
        while after < end.last
            && let Ok(segment) = self.read_segment(after, end)
            && let Ok(encoded) = segment.encode()
        {
            bytes += encoded.len() as u64;
            after = segment.header.last_index;
        }
        bytes
    }

    /// Reads the entries after `uploaded` from the log, until the segment is full.
    fn read_segment(&self, uploaded: Index, end: UploadEnd) -> io::Result<Segment> {
        // After a snapshot, the log may still have entries of a deposed leader. It has the committed
        // ones if it has the entry that the state has applied last.
        let index = end.applied.index;
        let entry = read_entries(&self.raft, index..index.next(), 1)?.swap_remove(0);
        let (found, _) = decode_entry(entry)?;
        if found != end.applied {
            return Err(io::Error::other(format!(
                "the log has another entry {index}"
            )));
        }
        let entries = read_entries(&self.raft, uploaded.next()..end.last.next(), SEGMENT_BYTES)?;
        Ok(self.segment(uploaded, entries, end))
    }

    fn segment(&self, after: Index, entries: Vec<Bytes>, end: UploadEnd) -> Segment {
        let last = Index::new(after.get() + entries.len() as u64);
        let hash = if last == end.applied.index {
            end.hash
        } else {
            trusted_hash(&self.raft, last)
        };
        let header = SegmentHeader {
            cluster_id: self.mark.cluster.to_string(),
            timeline: Some(self.timeline),
            first_index: after.next(),
            last_index: last,
            last_entry_digest: None,
            state_hash: hash.map(|hash| hash.to_string()),
        };
        Segment { header, entries }
    }

    fn continue_run(&mut self, uploaded: Index, segment: &Segment) -> Result<(), Error> {
        let run = self.run.take().unwrap_or_else(|| self.new_run(uploaded));
        let run = self.run.insert(run);
        let bytes = put_segment(&self.folder, &self.mark, &run.name, segment)?;
        run.end = segment.header.last_index;
        self.progress.uploaded = Some(run.end);

        // The segment extends what a restore reaches only if there is no gap before it.
        if let Some(base) = &mut self.progress.base
            && base.reach >= uploaded
        {
            base.reach = base.reach.max(run.end);
            base.segment_bytes = base.segment_bytes.saturating_add(bytes);
        }
        Ok(())
    }

    fn new_run(&mut self, index: Index) -> OpenRun {
        self.number += 1;
        self.open_run(self.number, index)
    }

    fn open_run(&self, number: u32, index: Index) -> OpenRun {
        let name = RunName {
            timeline: self.timeline,
            number,
            index,
            created_unix_ms: self
                .folder
                .access
                .os
                .clock
                .wall_unix_ms()
                .next_multiple_of(1000),
            form: NameForm::Current,
        };
        OpenRun { name, end: index }
    }

    /// Begins a run for the full backup at `end`. Call [`Self::append`] first.
    pub(super) fn begin_generation(&mut self, end: UploadEnd) -> Result<RunName, Error> {
        let run = self.new_run(end.last);
        // A bucket shows the run only when it has a file.
        put_segment(
            &self.folder,
            &self.mark,
            &run.name,
            &self.segment(end.last, Vec::new(), end),
        )?;
        self.progress.uploaded = Some(end.last);
        let name = run.name.clone();
        self.replace_run(Some(run));
        self.put_ends()?;
        Ok(name)
    }

    /// Records where the open run ends.
    pub(super) fn close(&mut self) -> Result<(), Error> {
        self.replace_run(None);
        self.put_ends()
    }

    fn replace_run(&mut self, next: Option<OpenRun>) {
        let is_continued = next.is_some();
        if let Some(OpenRun { name, end }) = std::mem::replace(&mut self.run, next) {
            self.unclosed.push((name, Closed { end, is_continued }));
        }
    }

    /// Without the lineage, an end would make this timeline a head of its own.
    fn put_ends(&mut self) -> Result<(), Error> {
        while self.progress.is_announced
            && let Some((name, closed)) = self.unclosed.last()
        {
            self.folder
                .put_note(&NoteName::Closed(name.clone()), &Note::Closed(*closed))?;
            self.unclosed.pop();
        }
        Ok(())
    }
}

/// Returns the size of the segment in bytes.
fn put_segment(
    folder: &Folder,
    mark: &Mark,
    run: &RunName,
    segment: &Segment,
) -> Result<u64, Error> {
    let failed = |error| Error::io("encode", "a segment", error);
    let path = run.segment(segment.name().map_err(failed)?);
    let bytes = segment.encode().map_err(failed)?;
    folder.create_folder(&run.folder())?;
    folder.put(&path, &bytes)?;
    // The share may have been unmounted since the last listing.
    if !folder.has_mark(mark)? {
        return Err(Error::OtherFolder {
            name: folder.location.to_string(),
            cluster: mark.cluster,
        });
    }
    Ok(bytes.len() as u64)
}
