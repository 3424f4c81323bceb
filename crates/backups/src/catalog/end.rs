//! Whether the folder has the end of a head, or shows that later entries are lost.

use bitacora_types::{Index, TimelineId};
use itertools::Itertools;

use super::{Branch, Catalog, GenerationSummary, PathRun};
use crate::Error;

impl Catalog {
    /// Why the highest index of `head` may not be its latest state.
    pub(crate) fn missing_end(&self, head: TimelineId) -> Option<String> {
        if let Some(other) = self.lineage.possible_successor(head) {
            return Some(format!(
                "timeline {other} may continue this head, but a note about them is unreadable. \
                 `bitacora backup list` shows both"
            ));
        }
        let end = self.end(head);
        if let Some(inherited) = self.inherited(head).filter(|inherited| *inherited > end) {
            return Some(format!(
                "the last leader began after index {inherited}, but the folder has no segment after \
                 index {end}"
            ));
        }
        // A generation that has failed to begin leaves an empty run after the one that continues.
        let last_run = self.runs_to(head).into_iter().max_by_key(|step| step.end());
        let PathRun { run, .. } = last_run.filter(|step| step.run.end < step.limit)?;
        let note = run.name.closed();
        if run.has_unreadable_end {
            Some(format!(
                "{note}, which says where the segments end, is unreadable"
            ))
        } else if run.closed.is_some_and(|closed| closed.is_continued) {
            Some(format!("the generation that follows {note} is missing"))
        } else if run.lacks_segments && run.full.is_some() {
            Some(format!("the segments in {} are missing", run.name.folder()))
        } else {
            None
        }
    }

    /// The last entry before `head`, not counting that of a restore.
    fn inherited(&self, head: TimelineId) -> Option<Index> {
        let head = self.lineage.timeline(head)?;
        let parent = head.parent.and_then(|parent| self.lineage.timeline(parent));
        let restore = parent.filter(|parent| parent.restore().is_some());
        Some(restore.unwrap_or(head).inherited())
    }

    /// The head that a restore takes up to its end, if the listings show no obstacle. `generations`
    /// are those of this catalog.
    ///
    /// # Errors
    /// [`Error::Io`] if a listing fails.
    pub fn restorable_head(
        &self,
        generations: &[GenerationSummary],
    ) -> Result<Option<Branch>, Error> {
        let Ok(head) = self.lineage.heads().into_iter().exactly_one() else {
            return Ok(None);
        };
        let runs = self.runs_to(head);
        let is_on_path = |file: &String| runs.iter().any(|step| step.run.name.full() == *file);
        let is_reached = generations.iter().any(|generation| {
            generation.verified
                && generation.last_index == self.end(head)
                && generation.file.as_ref().is_some_and(is_on_path)
        });
        if !is_reached || self.missing_end(head).is_some() {
            return Ok(None);
        }
        Ok(self.describe(&[head])?.pop())
    }
}
