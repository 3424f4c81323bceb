//! Decides what a restore takes of a folder: the head, the last index, and the full backup.

use bitacora_config::RestorePoint;
use bitacora_types::{Index, TimelineEnd, TimelineId};
use itertools::Itertools;

use super::clock::Sample;
use crate::catalog::{PathRun, Step};
use crate::format::NOTE_TIMELINES_MAX;
use crate::{Catalog, Error, Object};

/// Where a restore stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// After the last entry that the folder shows.
    Latest,
    /// After this entry.
    Index(Index),
    /// Where the history was at this time, as for `at=`.
    Time { unix_ms: u64 },
}

/// What a restore is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    /// The only head.
    Only(Target),
    /// The branch of the timeline whose id begins with `prefix`.
    Head { prefix: String, target: Target },
    /// The value of `restore_to`.
    Point(RestorePoint),
}

impl Selection {
    pub const LATEST: Self = Self::Only(Target::Latest);
}

/// What the timeline of a restore records about its folder.
#[derive(Default)]
pub(super) struct Succession {
    /// The branch that was taken.
    pub(super) parent: Option<TimelineId>,
    pub(super) superseded: Vec<TimelineEnd>,
    /// Of the `restore_to` that has applied.
    pub(super) check: Option<u64>,
}

impl Succession {
    /// A restore of a folder supersedes all its heads. There are several only if somebody has chosen.
    pub(super) fn of_heads(catalog: &Catalog) -> Self {
        Self::superseding(catalog, Vec::new())
    }

    pub(super) fn of_plan(plan: &Plan) -> Self {
        // The restored state lacks the timelines after its last entry. Naming them keeps them from
        // becoming heads if their notes are lost.
        let dropped = plan.catalog.lineage.ancestors_back_to(plan.head, plan.last);
        let ends = dropped.map(|ancestor| TimelineEnd {
            id: ancestor.id,
            end: plan.catalog.lineage.end(ancestor.id).min(ancestor.limit),
        });
        Self {
            parent: Some(plan.head),
            check: plan.check,
            ..Self::superseding(&plan.catalog, ends.collect())
        }
    }

    fn superseding(catalog: &Catalog, taken: Vec<TimelineEnd>) -> Self {
        let lineage = &catalog.lineage;
        let heads = lineage.heads().into_iter().map(|id| lineage.with_end(id));
        Self {
            superseded: heads
                .chain(taken)
                .dedup()
                .take(NOTE_TIMELINES_MAX)
                .collect(),
            ..Self::default()
        }
    }
}

/// A branch, and where to stop on it.
pub(super) struct Plan {
    pub(super) catalog: Catalog,
    pub(super) head: TimelineId,
    pub(super) target: Target,
    pub(super) check: Option<u64>,
    /// The restore arrives exactly here, or fails.
    pub(super) last: Index,
}

impl Plan {
    pub(super) fn new(
        catalog: Catalog,
        selection: &Selection,
        report: &dyn Fn(&str),
    ) -> Result<Self, Error> {
        let mut check = None;
        let (head, target) = match selection {
            Selection::Only(target) => (only_head(&catalog)?, *target),
            Selection::Head { prefix, target } => (catalog.find_branch(prefix)?, *target),
            Selection::Point(point) => match branch_of_point(&catalog, *point) {
                Some(branch) => {
                    check = Some(point.check);
                    (branch, Target::Index(Index::new(point.index)))
                }
                None => (head_after_point(&catalog, *point, report)?, Target::Latest),
            },
        };
        let mut plan = Self {
            last: catalog.end(head),
            catalog,
            head,
            target,
            check,
        };
        match target {
            Target::Latest => {}
            Target::Index(index) => plan.last = plan.check_index(index)?,
            Target::Time { unix_ms } => plan.last = plan.index_at(unix_ms, report)?,
        }
        plan.report_ignored(report);
        Ok(plan)
    }

    /// Refuses an index that the head has never had, and offers the branches that have it.
    fn check_index(&self, index: Index) -> Result<Index, Error> {
        if has_index(&self.catalog, self.head, index) {
            return Ok(index);
        }
        let end = self.catalog.end(self.head);
        let reason = format!(
            "head {}, which ends at {end}, has no backup of index {index}. `bitacora backup list` \
             shows what the folder has",
            self.head
        );
        Err(self.offer_branches_with(index, reason, Some(index)))
    }

    pub(super) fn offer_branches_with(
        &self,
        index: Index,
        reason: String,
        target: Option<Index>,
    ) -> Error {
        let mut branches = self.catalog.lineage.branches();
        branches.retain(|branch| has_index(&self.catalog, *branch, index));
        self.catalog.undecided_with(reason, &branches, &[target])
    }

    /// The last good full backup on the path, up to the last index.
    pub(super) fn find_full(&self, report: &dyn Fn(&str)) -> Result<&Object, Error> {
        let folder = &self.catalog.folder;
        let mut key_error = None;
        for PathRun { run, .. } in self.catalog.runs_to(self.head).into_iter().rev() {
            let Some(full) = &run.full else { continue };
            if run.name.index > self.last {
                continue;
            }
            report(&format!("verifying {}", folder.describe(&full.path)));
            match run.verify(folder, full) {
                Ok(()) => return Ok(full),
                Err(error) if error.is_unusable_file() => {
                    report(&format!("skipping {error}"));
                    if matches!(error, Error::Key { .. }) {
                        key_error.get_or_insert(error);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Err(key_error.unwrap_or_else(|| Error::Corrupt {
            name: folder.location.to_string(),
            reason: format!("head {} has no good backup", self.head),
        }))
    }

    /// Refuses to take the end of the head for the latest state if later files may have been lost.
    pub(super) fn check_not_continued(&self) -> Result<(), Error> {
        let is_at_end = self.last == self.catalog.end(self.head);
        if !is_at_end || matches!(self.target, Target::Index(_)) {
            return Ok(());
        }
        match self.catalog.missing_end(self.head) {
            Some(reason) => Err(self.incomplete(reason, self.last)),
            None => Ok(()),
        }
    }

    /// Whether the head was restored without tokens, and has saved nothing since.
    pub(super) fn drops_tokens(&self) -> bool {
        let ancestors = self.catalog.lineage.ancestors(self.head);
        let mut unsaved = ancestors
            .map_while(|ancestor| ancestor.timeline)
            .take_while(|timeline| timeline.first > self.last);
        self.last == self.catalog.end(self.head)
            && unsaved.any(|timeline| {
                timeline
                    .restore()
                    .is_some_and(|restore| restore.drops_tokens)
            })
    }

    pub(super) fn incomplete(&self, reason: String, last: Index) -> Error {
        let lineage = &self.catalog.lineage;
        Error::Incomplete {
            name: self.catalog.folder.location.to_string(),
            reason,
            last,
            check: lineage.check(self.head, &lineage.tips()),
        }
    }

    /// The index and the time of each verified full backup, and of the last restore of each branch.
    /// A name alone does not count, because anybody may have written it.
    pub(super) fn samples(&self) -> Result<Vec<Sample>, Error> {
        let Catalog {
            folder, lineage, ..
        } = &self.catalog;
        let mut samples = Vec::new();
        for run in self.catalog.runs() {
            if let Some(unix_ms) = run.began_unix_ms
                && run.is_verified(folder)?
            {
                samples.push(Sample {
                    index: run.name.index,
                    unix_ms,
                });
            }
        }
        for branch in lineage.branches() {
            let mut timelines = lineage
                .ancestors(branch)
                .filter_map(|ancestor| ancestor.timeline);
            samples.extend(timelines.find_map(|timeline| {
                Some(Sample {
                    index: timeline.first,
                    unix_ms: timeline.restore()?.unix_ms,
                })
            }));
        }
        Ok(samples)
    }

    /// Names what the folder has, and the user may expect the restore to take.
    fn report_ignored(&self, report: &dyn Fn(&str)) {
        let Catalog { folder, others, .. } = &self.catalog;
        for object in others
            .objects
            .iter()
            .filter(|object| !object.is_incomplete())
        {
            let name = folder.describe(&object.path);
            report(&format!(
                "skipping {name}, which belongs to no generation; name it to use it"
            ));
        }
        if let Some(warning) = self.catalog.doubt_about(self.head) {
            report(warning);
        }
    }
}

fn only_head(catalog: &Catalog) -> Result<TimelineId, Error> {
    let heads = catalog.lineage.heads();
    check_keys(catalog, &heads)?;
    match *heads {
        [head] => Ok(head),
        [] => Err(catalog.undecided(
            "the folder has no head".to_owned(),
            &catalog.lineage.branches(),
        )),
        _ => {
            let reason = format!(
                "the folder has {} heads. Restore one, or settle which one counts with `bitacora backup choose`",
                heads.len()
            );
            Err(catalog.undecided(reason, &heads))
        }
    }
}

/// Names the missing key if the lineage of a head, or of the whole folder, needs one.
fn check_keys(catalog: &Catalog, heads: &[TimelineId]) -> Result<(), Error> {
    let lineage = &catalog.lineage;
    let (known, unknown): (Vec<_>, Vec<_>) = heads
        .iter()
        .partition(|head| lineage.timeline(**head).is_some());
    let has_writers = lineage.writers().next().is_some();
    let refused = catalog.unreadable.iter().filter(|file| {
        let matters = !has_writers || file.writer.is_some_and(|id| unknown.contains(&id));
        matters && matches!(file.error, Error::Key { .. })
    });
    let newest = refused.max_by_key(|file| file.writer.map(|id| lineage.end(id)));
    let Some(error @ Error::Key { name, reason }) = newest.map(|file| &file.error) else {
        return Ok(());
    };
    if known.is_empty() {
        return Err(Error::Key {
            name: name.clone(),
            reason: reason.clone(),
        });
    }
    let reason = format!(
        "the newest data may be unreadable: {error}. Only if that file is not from your cluster, \
         choose a readable head"
    );
    Err(catalog.undecided(reason, &known))
}

/// The branch for which `point` was printed, if the folder has not changed since.
fn branch_of_point(catalog: &Catalog, point: RestorePoint) -> Option<TimelineId> {
    let lineage = &catalog.lineage;
    let tips = lineage.tips();
    lineage
        .branches()
        .into_iter()
        .find(|branch| lineage.check(*branch, &tips) == point.check)
}

/// The only head, if a head descends from a restore to `point`.
fn head_after_point(
    catalog: &Catalog,
    point: RestorePoint,
    report: &dyn Fn(&str),
) -> Result<TimelineId, Error> {
    let lineage = &catalog.lineage;
    let heads = lineage.heads();
    check_keys(catalog, &heads)?;
    // A restore does not count if a later one has gone back further.
    let ancestors = heads.iter().flat_map(|head| lineage.ancestors(*head));
    let mut restores = ancestors.filter_map(|ancestor| {
        ancestor
            .timeline?
            .restore()
            .filter(|restore| restore.last <= ancestor.limit)
    });
    if restores
        .any(|restore| restore.check == Some(point.check) && restore.last.get() == point.index)
    {
        report(&format!(
            "restore_to = {point} was for an earlier restore, and is ignored"
        ));
        return only_head(catalog);
    }
    let reason = format!("restore_to = {point} does not fit the folder as it is now");
    let index = Index::new(point.index);
    let mut branches = lineage.branches();
    branches.retain(|branch| has_index(catalog, *branch, index));
    if branches.is_empty() {
        return Err(catalog.undecided(reason, &lineage.branches()));
    }
    Err(catalog.undecided_with(reason, &branches, &[Some(index)]))
}

/// Whether `index` is between the first full backup and the end of `head`, and no restore on its
/// path has dropped or skipped it.
fn has_index(catalog: &Catalog, head: TimelineId, index: Index) -> bool {
    let mut has_full = false;
    for step in catalog.path(head) {
        match step {
            Step::Run(PathRun { run, .. }) => {
                has_full |= run.full.is_some() && run.name.index <= index;
            }
            Step::Restore(restore) if restore.inherited() < index && index < restore.first => {
                return false;
            }
            Step::Restore(_) => {}
        }
    }
    has_full && index <= catalog.end(head)
}
