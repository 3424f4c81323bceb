//! What a leader learns from its folder: what the lineage lacks, and what a restore would get.
//!
//! `docs/adr/0048-backup-lineage.md` defines timelines, runs and notes.

use std::collections::{BTreeMap, BTreeSet};

use bitacora_consensus::archive::{read_entries, trusted_hash};
use bitacora_consensus::raft::Raft;
use bitacora_types::{ClusterId, Index, Timeline, TimelineId, TimelineOrigin};
use itertools::Itertools;

use crate::catalog::{CachedNote, NoteCache, PathRun, Run, SegmentFile, Step};
use crate::format::{
    self, Basis, LineageNote, NOTE_TIMELINES_MAX, Note, NoteName, SegmentHeader, entry_digest,
};
use crate::{Catalog, Error, Object};

/// The verified full backup from which a restore would begin.
#[derive(Debug, Clone)]
pub(super) struct Base {
    pub(super) created_unix_ms: u64,
    /// `None` for a backup of 0.2.0.
    pub(super) basis: Option<Basis>,
    pub(super) key_id: Option<String>,
    pub(super) full_bytes: u64,
    /// The size of the segments that follow it.
    pub(super) segment_bytes: u64,
    /// The last index before the first gap.
    pub(super) reach: Index,
}

/// A catalog, as the leader of one timeline sees it.
pub(super) struct Survey<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) raft: &'a Raft,
    pub(super) cluster: ClusterId,
    pub(super) timeline: TimelineId,
}

impl Survey<'_> {
    /// Notes with the timelines of `ancestry`, and those of older releases, that no readable note
    /// has. The first one has the newest timelines.
    pub(super) fn missing_lineage(&self, ancestry: &[Timeline]) -> Result<Vec<LineageNote>, Error> {
        let lineage = &self.catalog.lineage;
        let unknown = ancestry
            .iter()
            .rev()
            .filter(|timeline| lineage.timeline(timeline.id).is_none());
        let mut missing = unknown.cloned().collect_vec();
        if missing.is_empty() {
            return Ok(Vec::new());
        }
        for timeline in &mut missing {
            if timeline.origin == TimelineOrigin::Upgrade {
                timeline.parent = self.legacy_parent(timeline.first)?;
            }
        }
        missing.extend(self.catalog.unrecorded_timelines().cloned());
        Ok(missing
            .into_iter()
            .batching(|rest| self.next_note(rest))
            .collect())
    }

    fn next_note(&self, timelines: &mut impl Iterator<Item = Timeline>) -> Option<LineageNote> {
        let mut note = LineageNote {
            cluster_id: self.cluster.to_string(),
            ..LineageNote::default()
        };
        let mut named = 0;
        while named < NOTE_TIMELINES_MAX
            && let Some(timeline) = timelines.next()
        {
            named += 1 + timeline.superseded.len();
            // They may take most of a note.
            if timeline.has_removals() {
                named += NOTE_TIMELINES_MAX;
            }
            let parent = timeline
                .parent
                .map(|parent| self.catalog.lineage.with_end(parent));
            note.ends
                .extend(parent.filter(|parent| parent.end > Index::default()));
            note.timelines.push(timeline);
        }
        (named > 0).then_some(note)
    }

    /// Copies of the notes that only an old key opens, so that the heads stay the same without it.
    pub(super) fn rekeyed_notes(&self, cache: &NoteCache) -> Vec<(NoteName, Note)> {
        let lineage = &self.catalog.lineage;
        let mut current = BTreeMap::<_, Vec<_>>::new();
        for cached in cache.values().filter(|cached| !cached.has_old_key) {
            current
                .entry(cached.name.writer())
                .or_default()
                .push(&cached.note);
        }
        let mut copies = Vec::new();
        for CachedNote { name, note, .. } in cache.values() {
            let same_writer = current.entry(name.writer()).or_default();
            if same_writer.contains(&note) {
                continue;
            }
            same_writer.push(note);
            let random = self.catalog.folder.access.os.random.next_u64();
            copies.push(match (name, note) {
                (&NoteName::Lineage { writer, .. }, _) => {
                    (NoteName::Lineage { writer, random }, note.clone())
                }
                (&NoteName::Contest { writer, .. }, _) => {
                    (NoteName::Contest { writer, random }, note.clone())
                }
                (_, Note::Choice(choice))
                    if lineage.choice() == Some(choice) && lineage.heads() == [self.timeline] =>
                {
                    (
                        NoteName::Choice { random },
                        Note::Choice(lineage.choose(self.timeline)),
                    )
                }
                _ => continue,
            });
        }
        copies
    }

    /// The timeline that this cluster has written before its upgrade at the entry `first`, unless
    /// the log contradicts it or ends before it.
    fn legacy_parent(&self, first: Index) -> Result<Option<TimelineId>, Error> {
        let Some(run) = self.catalog.last_legacy_run(self.cluster) else {
            return Ok(None);
        };
        if self.catalog.lineage.end(run.name.timeline) >= first {
            return Ok(None);
        }
        if let Some(file) = run.segments(&self.catalog.folder)?.pop()
            && let Ok(entries) = read_entries(self.raft, file.name.last..file.name.last.next(), 1)
            && let Ok(header) = self.verify_segment(run, &file)
            && let Some(digest) = header.last_entry_digest
            && entries.iter().any(|entry| entry_digest(entry) != digest)
        {
            return Ok(None);
        }
        Ok(Some(run.name.timeline))
    }

    /// Finds the last verified full backup since the last restore, and how far the segments
    /// continue it. `checked` has the segments that are known to be intact.
    pub(super) fn base(&self, checked: &mut BTreeSet<Object>) -> Result<Option<Base>, Error> {
        let newest_first = self.catalog.path(self.timeline).into_iter().rev();
        let mut runs = Vec::new();
        for step in newest_first.map_while(Step::run) {
            runs.push(step);
            // An unreadable file, as one that a lifecycle rule has archived, must not stop the
            // backups. A new generation replaces it.
            let mut base = match self.read_base(step.run) {
                Ok(Some(base)) => base,
                Ok(None) => continue,
                Err(error) => {
                    log_unreadable(&error);
                    return Ok(None);
                }
            };
            for step in runs.into_iter().rev() {
                for file in self.usable_segments(step, checked)? {
                    base.segment_bytes = base.segment_bytes.saturating_add(file.object.size_bytes);
                    if file.name.continues(base.reach) {
                        base.reach = base.reach.max(file.name.last.min(step.limit));
                    }
                }
            }
            return Ok(Some(base));
        }
        Ok(None)
    }

    fn read_base(&self, run: &Run) -> Result<Option<Base>, Error> {
        let folder = &self.catalog.folder;
        let Some(full) = &run.full else {
            return Ok(None);
        };
        if run.lacks_segments || !run.is_verified(folder)? {
            return Ok(None);
        }
        let file = folder.read(full)?;
        let header = format::read_header(file.reader).map_err(folder.decoding(full))?;
        Ok(Some(Base {
            created_unix_ms: header.created_unix_ms,
            basis: header.history.map(|history| history.basis),
            key_id: file.key_id,
            full_bytes: full.size_bytes,
            segment_bytes: 0,
            reach: run.name.index,
        }))
    }

    /// The segments of a run. Of an earlier leader's, it reads the last ones, until one is good.
    fn usable_segments(
        &self,
        step: PathRun<'_>,
        checked: &mut BTreeSet<Object>,
    ) -> Result<Vec<SegmentFile>, Error> {
        let run = step.run;
        let mut segments = run.segments(&self.catalog.folder)?;
        // A restore may ignore what has arrived after the end was recorded.
        segments.retain(|file| file.name.last <= run.end && file.name.first <= step.limit);
        while run.name.timeline != self.timeline
            && let Some(file) = segments.last()
            && !checked.contains(&file.object)
        {
            match self.verify_segment(run, file) {
                Ok(header) if self.has_wrong_hash(step, &header) => drop(segments.pop()),
                Ok(_) => drop(checked.insert(file.object.clone())),
                Err(error @ Error::Corrupt { .. }) => {
                    log_unreadable(&error);
                    segments.pop();
                }
                Err(error) => {
                    log_unreadable(&error);
                    segments.clear();
                }
            }
        }
        Ok(segments)
    }

    /// Whether a leader with faulty memory has written it. No restore could end there.
    fn has_wrong_hash(&self, step: PathRun<'_>, header: &SegmentHeader) -> bool {
        match (
            &header.state_hash,
            trusted_hash(self.raft, header.last_index),
        ) {
            (Some(saved), Some(own)) => {
                header.last_index <= step.limit && *saved != own.to_string()
            }
            _ => false,
        }
    }

    fn verify_segment(&self, run: &Run, file: &SegmentFile) -> Result<SegmentHeader, Error> {
        let folder = &self.catalog.folder;
        let mut reader = run.open_segment(folder, file, folder.read(&file.object)?)?;
        reader.read_times().map_err(folder.decoding(&file.object))?;
        Ok(reader.header)
    }

    /// The index after which the entries of this timeline continue the folder. `None` if the folder
    /// has nothing of its past.
    pub(super) fn shown_end(&self) -> Option<Index> {
        let mut end = self.catalog.lineage.end(self.timeline);
        if end == Index::default() {
            return None;
        }
        for step in self.catalog.path(self.timeline) {
            // The entry of a restore needs no segment.
            if let Step::Restore(restore) = step
                && restore.inherited() == end
            {
                end = restore.first;
            }
        }
        Some(end)
    }
}

fn log_unreadable(error: &Error) {
    tracing::warn!(event = "backup_unreadable", %error, "the leader will save these entries again");
}
