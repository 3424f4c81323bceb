//! The generations of a folder, for `bitacora backup list`.

use std::collections::BTreeSet;

use bitacora_types::{Index, TimelineId};
use serde::Serialize;

use super::{Catalog, PathRun, Run};
use crate::{Error, Object};

/// A full backup and the segments that follow it, as the listings show them.
#[derive(Debug, Clone, Default, Serialize)]
pub struct GenerationSummary {
    /// The timeline of its last run. `None` for a single backup.
    pub timeline: Option<TimelineId>,
    /// The name of the full backup; `None` if the segments follow none.
    pub file: Option<String>,
    /// The names of its files and subfolders, without their extensions.
    pub stems: Vec<String>,
    /// `None` if its lineage is unreadable.
    pub cluster_id: Option<String>,
    pub first_index: Index,
    pub first_unix_ms: u64,
    /// The last index before a missing segment.
    pub last_index: Index,
    /// The highest index.
    pub end_index: Index,
    /// When its last file was written, by the clock of the store.
    pub end_unix_ms: u64,
    /// The number of segments with entries.
    pub segments: usize,
    pub bytes: u64,
    /// Whether the leader has read the full backup back.
    pub verified: bool,
    /// Whether all segments of its full backup are gone, so that its end is unknown.
    pub lacks_segments: bool,
}

impl Catalog {
    /// The generations of all branches, in the order of their indexes. One that two branches
    /// continue appears for each.
    ///
    /// # Errors
    /// [`Error::Io`] if a listing fails.
    pub fn generations(&self) -> Result<Vec<GenerationSummary>, Error> {
        let mut summaries = Vec::new();
        let mut last_runs = BTreeSet::new();
        for branch in self.lineage.branches() {
            let path = self.path(branch);
            // What precedes a restore appears with the branch that was restored.
            let since_restore = path.iter().rev().map_while(|step| step.run());
            let mut runs: Vec<_> = since_restore.collect();
            runs.reverse();
            let is_restored = runs.len() < path.len();
            let generations: Vec<_> = runs.chunk_by(|_, next| next.run.full.is_none()).collect();
            for generation in &generations {
                let (Some(first), Some(last)) = (generation.first(), generation.last()) else {
                    continue;
                };
                // These few entries only connect the restore with its first full backup.
                let is_link = is_restored && first.run.full.is_none() && generations.len() > 1;
                if !is_link && last_runs.insert((&last.run.name, last.end())) {
                    summaries.push(self.summarize(first.run, generation)?);
                }
            }
        }
        summaries.sort_by_key(|summary| (summary.first_index, summary.end_unix_ms));
        Ok(summaries)
    }

    fn summarize(&self, first: &Run, runs: &[PathRun<'_>]) -> Result<GenerationSummary, Error> {
        let mut summary = GenerationSummary {
            file: first.full.as_ref().map(|full| full.path.clone()),
            cluster_id: self.clusters.get(&first.name.timeline).cloned(),
            first_index: first.name.index,
            first_unix_ms: first.created_unix_ms(),
            last_index: first.name.index,
            end_unix_ms: first.created_unix_ms(),
            verified: first.is_verified(&self.folder)?,
            lacks_segments: first.lacks_segments,
            ..GenerationSummary::default()
        };
        for &PathRun { run, limit } in runs {
            let mut segments = run.segments(&self.folder)?;
            segments.retain(|file| file.name.first <= limit);
            let mut end = run.closed.map_or(run.name.index, |closed| closed.end);
            for file in &segments {
                if file.name.continues(summary.last_index) {
                    summary.last_index = summary.last_index.max(file.name.last.min(limit));
                }
                end = end.max(file.name.last);
                summary.segments += usize::from(file.name.has_entries());
                summary.end_unix_ms = summary.end_unix_ms.max(file.object.modified_unix_ms);
            }
            summary.stems.push(run.name.to_string());
            summary.timeline = Some(run.name.timeline);
            summary.end_index = summary.end_index.max(end.min(limit));
            summary.bytes = summary.bytes.saturating_add(run.bytes(&segments));
        }
        Ok(summary)
    }

    /// Describes a file among [`Self::others`].
    ///
    /// # Errors
    /// Those of [`crate::Folder::read_header`].
    pub fn single_backup(&self, object: &Object) -> Result<GenerationSummary, Error> {
        let header = self.folder.read_header(object)?;
        let index = Index::new(header.index);
        Ok(GenerationSummary {
            file: Some(object.path.clone()),
            cluster_id: Some(header.cluster_id),
            first_index: index,
            first_unix_ms: header.created_unix_ms,
            last_index: index,
            end_index: index,
            end_unix_ms: header.created_unix_ms,
            bytes: object.size_bytes,
            ..GenerationSummary::default()
        })
    }
}
