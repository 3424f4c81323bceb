//! Deletes the generations of a head that may have erased values.

use bitacora_types::{Index, ShellCommand, TimelineId};

use super::look_ahead::Scratch;
use super::plan::{Plan, Selection, Target};
use crate::catalog::PathRun;
use crate::schedule::prune::Prunable;
use crate::{Catalog, Error};

/// The generations before the last erasure of a head. A later one has been restored as a test.
pub struct ErasedGenerations {
    plan: Plan,
    /// The index after that erasure.
    erasures_end: Index,
}

/// What can no longer be restored once the generations are deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostSpan {
    pub generations: usize,
    pub first_unix_ms: u64,
    /// The time of the first full backup that stays.
    pub end_unix_ms: u64,
    /// Its index.
    pub end_index: Index,
}

impl Catalog {
    /// How many full backups may have a value that `head` has erased before this index: the earlier
    /// ones on its path, and all of other branches.
    pub(crate) fn generations_before(&self, head: TimelineId, erasures_end: Index) -> usize {
        let path = self.runs_to(head);
        let later = path
            .iter()
            .filter(|step| step.run.full.is_some() && step.run.name.index.next() >= erasures_end);
        self.runs().filter(|run| run.full.is_some()).count() - later.count()
    }

    /// Finds the generations of the only head, or of the one whose id begins with `head`.
    ///
    /// # Errors
    /// [`Error::Unsupported`] unless a verified full backup follows the last erasure, and a restore
    /// from it reaches the end of the head. Otherwise those of a restore.
    pub fn find_erased(
        self,
        head: Option<String>,
        scratch: Scratch<'_>,
    ) -> Result<ErasedGenerations, Error> {
        let target = Target::Latest;
        let selection = head.map_or(Selection::LATEST, |prefix| Selection::Head {
            prefix,
            target,
        });
        let mut plan = Plan::new(self, &selection, &|_| {})?;
        let folder = &plan.catalog.folder;
        let name = folder.location.to_string();
        let refuse = |reason: String| Error::Unsupported {
            name: name.clone(),
            reason: format!("{reason}, so nothing is deleted"),
        };

        let mut newest = None;
        for PathRun { run, .. } in plan.catalog.runs_to(plan.head).into_iter().rev() {
            if let Some(full) = &run.full
                && run.is_verified(folder)?
            {
                run.verify(folder, full)?;
                newest = Some(folder.read_header(full)?);
                break;
            }
        }
        let newest = newest.ok_or_else(|| refuse("no full backup is verified".to_owned()))?;
        let history = newest.history.as_ref();
        let erasures_end = Index::new(history.map_or(0, |history| history.basis.erased_before));

        plan.last = Index::new(newest.index);
        let later = plan.look_ahead(scratch)?;
        if !later.erased.is_empty() || later.erasures_end > erasures_end {
            let list = ShellCommand::new("bitacora backup list").path(&name);
            return Err(refuse(format!(
                "no verified full backup follows the last erasure yet (the leader writes one, \
                 which `{list}` then shows)"
            )));
        }
        if let Some(unread) = later.unread.first() {
            let reason = &unread.reason;
            return Err(refuse(format!("a restore would be incomplete ({reason})")));
        }
        if erasures_end == Index::default() {
            let end = plan.catalog.end(plan.head);
            return Err(refuse(format!(
                "this head ends at index {end}, and has no erasure"
            )));
        }
        Ok(ErasedGenerations { plan, erasures_end })
    }
}

impl ErasedGenerations {
    /// The index of the last erasure.
    pub fn erasure(&self) -> Index {
        self.erasures_end.previous().unwrap_or_default()
    }

    /// `None` if there is no generation to delete.
    ///
    /// # Errors
    /// The folder fails.
    pub fn lost_span(&self) -> Result<Option<LostSpan>, Error> {
        Ok(self.prunable()?.span_before(self.erasures_end))
    }

    /// # Errors
    /// The folder fails, or has changed since it was read.
    pub fn delete(&self) -> Result<(), Error> {
        // A question may have taken long, and a restore may need these generations now.
        if !self.plan.catalog.is_current()? {
            return Err(Error::Unsupported {
                name: self.plan.catalog.folder.location.to_string(),
                reason: "it has changed meanwhile, so nothing is deleted. Try again".to_owned(),
            });
        }
        self.prunable()?.delete_before(self.erasures_end)
    }

    /// Reads the folder again, and counts the generations that may have the values.
    ///
    /// # Errors
    /// The folder fails.
    pub fn count_remaining(&self) -> Result<usize, Error> {
        let catalog = self.plan.catalog.folder.catalog()?;
        Ok(catalog.generations_before(self.plan.head, self.erasures_end))
    }

    fn prunable(&self) -> Result<Prunable<'_>, Error> {
        let Plan { catalog, head, .. } = &self.plan;
        let cluster = catalog.cluster_of(*head).ok_or_else(|| Error::Corrupt {
            name: catalog.folder.location.to_string(),
            reason: format!("the lineage of head {head} is unreadable"),
        })?;
        Prunable::find(catalog, *head, cluster)
    }
}
