//! The branches of a folder, as an operator sees and chooses them.

use std::fmt;

use bitacora_os::clock::rfc3339;
use bitacora_types::{Index, TimelineId, TimelineOrigin};
use itertools::Itertools;
use serde::Serialize;

use super::{Catalog, PathRun};
use crate::format::{Note, NoteName, SegmentName};
use crate::{Alternative, Error};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// A restore has replaced it.
    Superseded,
    /// An operator has chosen another head.
    Rejected,
    Head,
}

/// The last timeline of a cluster, or of a copy of one.
#[derive(Debug, Clone, Serialize)]
pub struct Branch {
    pub id: TimelineId,
    pub standing: Standing,
    /// `None` if its lineage is unreadable.
    pub cluster_id: Option<String>,
    /// The highest index that the folder shows of it, or 0.
    pub end: Index,
    /// The time of its last entry in the folder.
    pub last_unix_ms: Option<u64>,
    /// The part `CHECK` of a `restore_to` that takes it.
    pub check: u64,
    /// How its cluster has begun, or why that is unknown.
    pub remark: String,
}

impl fmt::Display for Branch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let standing = match self.standing {
            Standing::Head => "head",
            Standing::Rejected => "rejected head",
            Standing::Superseded => "superseded head",
        };
        write!(f, "{standing} {}", self.id)?;
        if let Some(cluster_id) = &self.cluster_id {
            write!(
                f,
                " of cluster {:.8}",
                cluster_id.escape_debug().to_string()
            )?;
        }
        match self.last_unix_ms {
            Some(unix_ms) => write!(f, ", last write {} at {}", self.end, rfc3339(unix_ms))?,
            None => write!(f, ", up to index {}", self.end)?,
        }
        write!(f, " ({})", self.remark)
    }
}

impl Catalog {
    /// All branches. The heads are last.
    ///
    /// # Errors
    /// [`Error::Io`] if the segments of one cannot be listed.
    pub fn branches(&self) -> Result<Vec<Branch>, Error> {
        self.describe(&self.lineage.branches())
    }

    pub(crate) fn describe(&self, ids: &[TimelineId]) -> Result<Vec<Branch>, Error> {
        let tips = self.lineage.tips();
        let heads = self.lineage.heads();
        let mut branches = Vec::new();
        for &id in ids {
            let standing = if heads.contains(&id) {
                Standing::Head
            } else if tips.contains(&id) {
                Standing::Rejected
            } else {
                Standing::Superseded
            };
            branches.push(Branch {
                id,
                standing,
                cluster_id: self.clusters.get(&id).cloned(),
                end: self.end(id),
                last_unix_ms: self.last_unix_ms(id)?,
                check: self.lineage.check(id, &tips),
                remark: self.remark(id),
            });
        }
        branches.sort_by_key(|branch| (branch.standing, branch.last_unix_ms));
        Ok(branches)
    }

    /// The time of the last segment with entries, or else that of the run which shows the end.
    fn last_unix_ms(&self, id: TimelineId) -> Result<Option<u64>, Error> {
        let end = self.end(id);
        let mut runs = self.runs_to(id);
        runs.retain(|run| run.end() == end);
        for PathRun { run, .. } in &runs {
            let segments = run.segments(&self.folder)?;
            let has_end = |name: SegmentName| (name.first..=name.last).contains(&end);
            if let Some(file) = segments.iter().find(|file| has_end(file.name)) {
                let named = file.name.times.map(|times| times.latest_unix_ms);
                return Ok(Some(named.unwrap_or(file.object.modified_unix_ms)));
            }
        }
        let at_end = runs.iter().find(|step| step.run.name.index == end);
        Ok(at_end.map(|step| step.run.created_unix_ms()))
    }

    fn remark(&self, id: TimelineId) -> String {
        let error = self.read_error_of(id);
        if self.lineage.timeline(id).is_none() {
            return error.map_or_else(|| "its lineage is missing".to_owned(), Error::to_string);
        }
        if self.lineage.has_unreadable_contest(id)
            && let Some(error) = error
        {
            return format!("it has an unreadable contest. Among its files is {error}");
        }
        for timeline in self
            .lineage
            .ancestors(id)
            .filter_map(|ancestor| ancestor.timeline)
        {
            let inherited = timeline.inherited();
            return match &timeline.origin {
                TimelineOrigin::Election if self.lineage.is_successor(timeline) => continue,
                TimelineOrigin::Election => {
                    format!("started from a copy of the disks at index {inherited}")
                }
                TimelineOrigin::Bootstrap => "started empty".to_owned(),
                TimelineOrigin::Upgrade => format!("upgraded at index {inherited}"),
                TimelineOrigin::Restore(restore) => format!(
                    "restored to index {inherited} at {}",
                    rfc3339(restore.unix_ms)
                ),
                TimelineOrigin::Legacy => "written by 0.2.0 or 0.3.0".to_owned(),
            };
        }
        "its beginning is unknown".to_owned()
    }

    /// Why a note of this timeline is unreadable.
    pub(crate) fn read_error_of(&self, id: TimelineId) -> Option<&Error> {
        let file = self
            .unreadable
            .iter()
            .rfind(|file| file.writer == Some(id))?;
        Some(&file.error)
    }

    /// The error that offers these branches, each up to its end.
    pub(crate) fn undecided(&self, reason: String, ids: &[TimelineId]) -> Error {
        self.undecided_with(reason, ids, &[None])
    }

    /// The error that offers each of these branches with each of these targets.
    pub(crate) fn undecided_with(
        &self,
        mut reason: String,
        ids: &[TimelineId],
        targets: &[Option<Index>],
    ) -> Error {
        if self.lineage.heads().len() > 1
            && let Some(name) = self.lineage.unreadable_choice()
        {
            reason = format!(
                "{reason}. No earlier choice counts, because {name} is damaged or was not written \
                 with a given key"
            );
        }
        match self.describe(ids) {
            Ok(branches) => Error::Undecided {
                name: self.folder.location.to_string(),
                reason,
                alternatives: branches
                    .into_iter()
                    .cartesian_product(targets)
                    .map(|(branch, &target)| Alternative { branch, target })
                    .collect(),
            },
            Err(error) => error,
        }
    }

    /// The branch of the timeline whose id begins with `prefix`.
    pub(crate) fn find_branch(&self, prefix: &str) -> Result<TimelineId, Error> {
        let named = self
            .lineage
            .writers()
            .filter(|id| id.to_string().starts_with(prefix));
        let Ok(id) = named.exactly_one() else {
            let reason = format!("{prefix:?} does not name one timeline of this folder");
            return Err(self.undecided(reason, &self.lineage.branches()));
        };
        match *self.lineage.branches_of(id) {
            [branch] => Ok(branch),
            ref several => {
                Err(self.undecided(format!("several clusters continue timeline {id}"), several))
            }
        }
    }

    /// Records that the branch of the timeline whose id begins with `prefix` is the only head, and
    /// deletes nothing. Returns the name of the new file.
    ///
    /// # Errors
    /// [`Error::Undecided`] if `prefix` does not name one branch, or names one that a restore has
    /// superseded or whose lineage is unreadable. [`Error::Io`] if the folder fails.
    pub fn choose(&self, prefix: &str) -> Result<String, Error> {
        let head = self.find_branch(prefix)?;
        // The id may be that of an earlier leader of the cluster that is meant.
        if self.lineage.has_unreadable_contest(head) {
            let reason = format!(
                "it is unknown which timelines continue this one: {}. Choose a later one. If this \
                 timeline still has a leader, restart that node first, which begins a new one",
                self.remark(head)
            );
            return Err(self.undecided(reason, &[]));
        }
        // Without the key of its cluster, the choice would be unreadable to that cluster.
        if self.lineage.timeline(head).is_none() {
            return Err(self.undecided(self.remark(head), &[]));
        }
        if !self.lineage.tips().contains(&head) {
            let reason = "a restore has superseded this head. To return to it, restore it";
            return Err(self.undecided(reason.to_owned(), &[head]));
        }
        let name = NoteName::Choice {
            random: self.folder.access.os.random.next_u64(),
        };
        self.folder
            .put_note(&name, &Note::Choice(self.lineage.choose(head)))?;
        Ok(name.to_string())
    }
}
