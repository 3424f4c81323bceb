//! What a folder contains: its runs, and their lineage.

mod branch;
mod end;
mod legacy;
mod run;
mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bitacora_types::{ClusterId, Index, Timeline, TimelineId};
use itertools::Itertools;

pub use self::branch::{Branch, Standing};
pub(crate) use self::run::{Run, SegmentFile};
pub use self::summary::GenerationSummary;

use crate::format::{LineageNote, Note, NoteName, RunName, is_scheduled};
use crate::lineage::{Ancestor, Contest, Lineage};
use crate::{BackupError, Error, Folder, Listing, Object};

/// How often a folder is read before it counts as changing too fast.
const READ_ATTEMPTS: usize = 5;

/// The notes that were read before. They never change.
pub(crate) type NoteCache = BTreeMap<Object, CachedNote>;

pub(crate) struct CachedNote {
    pub(crate) name: NoteName,
    pub(crate) note: Note,
    /// Whether a later line of the key file has opened it.
    pub(crate) has_old_key: bool,
}

/// A note or a subfolder that cannot be read.
pub(crate) struct Unreadable {
    pub(crate) writer: Option<TimelineId>,
    pub(crate) error: Error,
}

/// A part of the path to a head.
#[derive(Clone, Copy)]
pub(crate) enum Step<'a> {
    Run(PathRun<'a>),
    Restore(&'a Timeline),
}

/// A run, as far as it is on a path.
#[derive(Clone, Copy)]
pub(crate) struct PathRun<'a> {
    pub(crate) run: &'a Run,
    /// Later entries are not on the path.
    pub(crate) limit: Index,
}

impl PathRun<'_> {
    pub(crate) fn end(self) -> Index {
        self.run.end.min(self.limit)
    }
}

impl<'a> Step<'a> {
    pub(crate) const fn run(self) -> Option<PathRun<'a>> {
        match self {
            Self::Run(run) => Some(run),
            Self::Restore(_) => None,
        }
    }
}

/// What a folder contained at one time.
pub struct Catalog {
    pub(crate) folder: Folder,
    /// The top level, without `others`.
    scheduled: Listing,
    /// The files, folders and links that no leader has written, or whose upload is incomplete.
    pub others: Listing,
    /// The runs of each timeline, in order.
    runs: BTreeMap<TimelineId, Vec<Run>>,
    clusters: BTreeMap<TimelineId, String>,
    pub(crate) lineage: Lineage,
    /// The timelines of older releases that are in `lineage`, but in no note.
    inferred: Vec<TimelineId>,
    pub(crate) unreadable: Vec<Unreadable>,
}

impl Folder {
    /// Reads the lineage, and finds where each timeline ends.
    ///
    /// # Errors
    /// [`Error::Io`] if a listing or a read fails, and [`Error::Unsupported`] if a newer release
    /// has written to the folder.
    pub fn catalog(&self) -> Result<Catalog, Error> {
        let mut cache = NoteCache::new();
        for _ in 0..READ_ATTEMPTS {
            let mut catalog = Catalog::read(self, &mut cache)?;
            catalog.add_late_segments()?;
            // A generation that was pruned meanwhile would seem to end early. The one that replaces
            // it has then changed the top level.
            if !catalog.is_current()? {
                continue;
            }
            let failure = catalog
                .unreadable
                .extract_if(.., |file| !file.error.is_unusable_file())
                .next();
            return match failure {
                Some(file) => Err(file.error),
                None => Ok(catalog),
            };
        }
        let error = io::Error::other("it changes while it is read. Try again");
        Err(Error::io("list", &self.location, error))
    }
}

/// Removes what leaders have written from a listing, and returns it.
fn take_scheduled(listing: &mut Listing) -> Listing {
    Listing {
        objects: listing
            .objects
            .extract_if(.., |object| is_scheduled(&object.path))
            .collect(),
        folders: listing
            .folders
            .extract_if(.., |name| is_scheduled(name))
            .collect(),
        broken_links: Vec::new(),
        marks: std::mem::take(&mut listing.marks),
    }
}

impl Catalog {
    /// Fails only if the top level cannot be listed. Other errors are in `unreadable`.
    pub(crate) fn read(folder: &Folder, cache: &mut NoteCache) -> Result<Self, Error> {
        let mut others = folder.list()?;
        let scheduled = take_scheduled(&mut others);
        let mut catalog = Self {
            folder: folder.clone(),
            scheduled: Listing::default(),
            others,
            runs: BTreeMap::new(),
            clusters: BTreeMap::new(),
            lineage: Lineage::default(),
            inferred: Vec::new(),
            unreadable: Vec::new(),
        };
        for name in scheduled
            .folders
            .iter()
            .filter_map(|name| RunName::of_folder(name))
        {
            catalog.update_run(name, |_| {});
        }
        for object in &scheduled.objects {
            if let Some(name) = RunName::of_full(&object.path) {
                catalog.update_run(name, |run| run.full = Some(object.clone()));
            }
        }
        catalog.read_notes(&scheduled.objects, cache);
        catalog.scheduled = scheduled;
        catalog.find_ends();
        catalog.forget_unfinished_runs();
        catalog.infer_legacy_lineage();
        for run in catalog.runs.values().flatten() {
            catalog.lineage.add_file(run.name.timeline, run.end);
        }
        Ok(catalog)
    }

    /// Whether the top level of the folder is still the same.
    pub(crate) fn is_current(&self) -> Result<bool, Error> {
        Ok(take_scheduled(&mut self.folder.list()?) == self.scheduled)
    }

    fn update_run(&mut self, name: RunName, update: impl FnOnce(&mut Run)) {
        let runs = self.runs.entry(name.timeline).or_default();
        let position = runs.partition_point(|run| run.name < name);
        if let Some(run) = runs.get_mut(position).filter(|run| run.name == name) {
            update(run);
        } else {
            let mut run = Run::new(name);
            if let Some(cluster) = run.inferred_cluster {
                self.clusters.insert(run.name.timeline, cluster.to_string());
            }
            update(&mut run);
            runs.insert(position, run);
        }
    }

    fn read_notes(&mut self, objects: &[Object], cache: &mut NoteCache) {
        let folder = self.folder.clone();
        cache.retain(|object, _| objects.binary_search(object).is_ok());
        let mut unread = Vec::new();
        for object in objects {
            if let Some(name) = NoteName::parse(&object.path)
                && !cache.contains_key(object)
            {
                unread.push((object, name));
            }
        }
        let files = folder.read_each(unread.iter().map(|(object, _)| *object));
        for ((object, name), file) in unread.iter().zip(files) {
            let cached = file.and_then(|file| {
                Ok(CachedNote {
                    name: name.clone(),
                    has_old_key: file.key_id.as_deref() != folder.access.keys.current_id(),
                    note: Note::decode(file.reader).map_err(folder.decoding(object))?,
                })
            });
            match cached {
                Ok(cached) => drop(cache.insert((*object).clone(), cached)),
                Err(error) => self.add_unreadable(name, error),
            }
        }
        for (object, cached) in &*cache {
            self.add_note(object, cached.name.clone(), &cached.note);
        }
    }

    fn add_note(&mut self, object: &Object, name: NoteName, note: &Note) {
        match (name, note) {
            (NoteName::Lineage { writer, .. }, Note::Lineage(note)) => {
                self.add_lineage(writer, note);
            }
            (NoteName::Contest { writer, .. }, Note::Contest(ids)) => {
                self.lineage.add_contest(writer, Contest::Readable(ids));
            }
            (NoteName::Choice { .. }, Note::Choice(choice)) => {
                self.lineage
                    .add_choice(object.path.clone(), Some(choice.clone()));
            }
            (NoteName::Closed(name), Note::Closed(closed)) => {
                self.update_run(name, |run| run.closed = Some(*closed));
            }
            (name, _) => {
                let error = self.folder.decoding(object)(BackupError::Misnamed);
                self.add_unreadable(&name, error);
            }
        }
    }

    pub(crate) fn add_lineage(&mut self, writer: TimelineId, note: &LineageNote) {
        self.lineage.add_note(writer, note);
        self.clusters.insert(writer, note.cluster_id.clone());
    }

    pub(crate) fn cluster_of(&self, timeline: TimelineId) -> Option<ClusterId> {
        self.clusters.get(&timeline)?.parse().ok()
    }

    /// Why the lineage may be incomplete: a file that may count could not be read.
    pub(crate) fn failure(&self) -> Option<&Error> {
        let mut errors = self.unreadable.iter().map(|file| &file.error);
        errors.find(|error| !error.is_unusable_file())
    }

    fn add_unreadable(&mut self, name: &NoteName, error: Error) {
        match name {
            NoteName::Choice { .. } => self.lineage.add_choice(name.to_string(), None),
            NoteName::Closed(run) => {
                self.update_run(run.clone(), |run| run.has_unreadable_end = true);
            }
            NoteName::Contest { writer, .. } if matches!(error, Error::Corrupt { .. }) => {
                self.lineage.add_contest(*writer, Contest::Damaged);
            }
            NoteName::Contest { writer, .. } if matches!(error, Error::Key { .. }) => {
                self.lineage.add_contest(*writer, Contest::OtherKey);
            }
            NoteName::Lineage { .. } | NoteName::Contest { .. } => {}
        }
        let writer = name.writer();
        self.unreadable.push(Unreadable { writer, error });
    }

    /// Lists the segments of the runs whose end is not recorded.
    fn find_ends(&mut self) {
        for runs in self.runs.values_mut() {
            // In a timeline of 0.3.0, the segments of a generation reach the next full backup.
            let mut next_legacy_full = None;
            for run in runs.iter_mut().rev().filter(|run| !run.is_single()) {
                let recorded = run.closed.map(|closed| closed.end).or(next_legacy_full);
                match recorded.map_or_else(|| run.listed_end(&self.folder), |end| Ok(Some(end))) {
                    Ok(Some(end)) => run.end = run.end.max(end),
                    Ok(None) => run.lacks_segments = true,
                    Err(error) => self.unreadable.push(Unreadable {
                        writer: Some(run.name.timeline),
                        error,
                    }),
                }
                if run.inferred_cluster.is_some() && run.full.is_some() {
                    next_legacy_full = Some(run.name.index);
                }
            }
        }
    }

    /// Forgets the runs that say nothing: an empty subfolder, which a bucket with versions lists
    /// after its files were deleted, and the inherited entries of a leader that has failed before it
    /// wrote its lineage. Nobody has reported those as saved.
    fn forget_unfinished_runs(&mut self) {
        let notes = self.scheduled.file_names().filter_map(NoteName::parse);
        let writers: BTreeSet<_> = notes.filter_map(|name| name.writer()).collect();
        for runs in self.runs.values_mut() {
            runs.retain(|run| {
                let RunName {
                    timeline, number, ..
                } = run.name;
                let is_empty = run.lacks_segments && run.full.is_none() && !run.has_unreadable_end;
                let is_unannounced = number == RunName::INHERITED
                    && !writers.contains(&timeline)
                    && self.lineage.timeline(timeline).is_none();
                run.inferred_cluster.is_some() || !(is_empty || is_unannounced)
            });
        }
    }

    /// Extends each branch by the uploads that have arrived after its end was recorded. No leader
    /// has reported them as saved, so they do not make a superseded branch a head again.
    fn add_late_segments(&mut self) -> Result<(), Error> {
        for branch in self.lineage.branches() {
            let runs = self.runs.get_mut(&branch).into_iter().flatten();
            if let Some(run) = runs.max_by_key(|run| run.end)
                && run.closed.is_some()
            {
                run.end = run
                    .end
                    .max(run.listed_end(&self.folder)?.unwrap_or_default());
                let limit = self.lineage.superseded_end(branch).unwrap_or(run.end);
                self.lineage.add_file(branch, run.end.min(limit));
            }
        }
        Ok(())
    }

    /// The highest index of a branch, also from the late segments of a superseded one.
    pub(crate) fn end(&self, branch: TimelineId) -> Index {
        let ends = self.runs_of(branch).iter().map(|run| run.end);
        ends.fold(self.lineage.end(branch), Index::max)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.scheduled.is_empty() && self.others.is_empty()
    }

    /// Whether the folder has more than single backups.
    pub fn is_continuous(&self) -> bool {
        let is_note = |object: &Object| NoteName::parse(&object.path).is_some();
        self.scheduled.objects.iter().any(is_note) || self.runs().any(|run| !run.is_single())
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = &Run> {
        self.runs.values().flatten()
    }

    /// Whether the leader of another timeline has not recorded its end, so that it may still run.
    /// Its run need not be on the path to `own`, which may come from a restore to an earlier point.
    pub(crate) fn has_open_run_besides(&self, own: TimelineId) -> bool {
        self.runs().any(|run| {
            run.closed.is_none() && run.name.timeline != own && run.inferred_cluster.is_none()
        })
    }

    pub(crate) fn runs_of(&self, timeline: TimelineId) -> &[Run] {
        self.runs.get(&timeline).map_or(&[], Vec::as_slice)
    }

    /// The runs and the restores that lead to `head`, the oldest first.
    pub(crate) fn path(&self, head: TimelineId) -> Vec<Step<'_>> {
        let mut steps = Vec::new();
        for Ancestor {
            id,
            timeline,
            limit,
        } in self.lineage.ancestors(head)
        {
            let runs = self
                .runs_of(id)
                .iter()
                .rev()
                .filter(|run| run.name.index <= limit);
            steps.extend(runs.map(|run| Step::Run(PathRun { run, limit })));
            if let Some(timeline) = timeline
                && timeline.restore().is_some()
                && timeline.first <= limit
            {
                steps.push(Step::Restore(timeline));
            }
        }
        steps.reverse();
        steps
    }

    /// The runs of [`Self::path`].
    pub(crate) fn runs_to(&self, head: TimelineId) -> Vec<PathRun<'_>> {
        self.path(head)
            .into_iter()
            .filter_map(Step::run)
            .collect_vec()
    }
}
