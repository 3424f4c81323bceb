//! Deletes the generations on the path of a leader that exceed `backups_kept`.

use std::collections::BTreeSet;

use bitacora_types::{ClusterId, Index, TimelineId};
use itertools::Itertools;

use super::DAY_MS;
use crate::catalog::{PathRun, Run};
use crate::folder::incomplete_target;
use crate::format::RunName;
use crate::{Catalog, Error, Folder, LostSpan};

/// This many of the newest backups are deleted last, whatever their day.
const NEWEST_KEPT: usize = 2;

/// Chooses the backups to delete so that `kept` remain, and at least one. `created_unix_ms` has the
/// time of each backup, oldest first. Returns positions in that list.
///
/// The first backup of each day and the newest ones go last, so that many backups on one day do not
/// displace those of earlier days.
fn surplus(created_unix_ms: &[u64], kept: usize) -> BTreeSet<usize> {
    let mut days = BTreeSet::new();
    let newest = created_unix_ms.len().saturating_sub(NEWEST_KEPT);
    let mut first_to_go = Vec::new();
    let mut last_to_go = Vec::new();
    for (position, unix_ms) in created_unix_ms.iter().enumerate() {
        let is_first_of_day = days.insert(unix_ms / DAY_MS);
        if is_first_of_day || position >= newest {
            last_to_go.push(position);
        } else {
            first_to_go.push(position);
        }
    }
    let count = created_unix_ms.len().saturating_sub(kept.max(1));
    first_to_go
        .into_iter()
        .chain(last_to_go)
        .take(count)
        .collect()
}

/// A run with a verified full backup, and the runs that depend on it.
struct Generation<'a> {
    base: &'a Run,
    /// In order, with `base`. The oldest generation also has the runs before it.
    runs: Vec<&'a Run>,
}

/// The generations that the leader of a timeline may delete.
pub(crate) struct Prunable<'a> {
    catalog: &'a Catalog,
    timeline: TimelineId,
    /// The oldest first.
    generations: Vec<Generation<'a>>,
    /// The runs on its path that no other branch needs.
    exclusive: BTreeSet<&'a RunName>,
    /// The generations on its path from which other branches are restored.
    shared_bases: Vec<&'a Run>,
}

impl<'a> Prunable<'a> {
    pub(crate) fn find(
        catalog: &'a Catalog,
        timeline: TimelineId,
        cluster: ClusterId,
    ) -> Result<Self, Error> {
        let path = catalog.runs_to(timeline);
        let mut verified = BTreeSet::new();
        let mut whole = BTreeSet::new();
        for PathRun { run, limit } in &path {
            if run.is_verified(&catalog.folder)? {
                verified.insert(&run.name);
            }
            if run.end <= *limit {
                whole.insert(&run.name);
            }
        }

        let mut exclusive = whole.clone();
        for PathRun { run, .. } in &path {
            // Nothing is deleted on the inference that this cluster has continued another one.
            if run.inferred_cluster.is_some_and(|other| other != cluster) {
                exclusive.remove(&run.name);
            }
        }
        if let Some(limit) = unknown_fork_limit(catalog) {
            exclusive.retain(|name| name.index > limit);
        }
        let mut shared_bases = Vec::new();
        for runs in needed_by_other_branches(catalog, timeline, &whole, &verified) {
            shared_bases.extend(runs.first().filter(|run| verified.contains(&run.name)));
            for run in runs {
                exclusive.remove(&run.name);
            }
        }

        let mut generations = group(&path, &verified);
        generations.retain(|generation| {
            let mut dependent = generation
                .runs
                .iter()
                .skip_while(|run| run.name != generation.base.name);
            dependent.all(|run| exclusive.contains(&run.name))
        });
        for generation in &mut generations {
            generation.runs.retain(|run| exclusive.contains(&run.name));
        }
        Ok(Self {
            catalog,
            timeline,
            generations,
            exclusive,
            shared_bases,
        })
    }

    /// Deletes generations until `kept` are left, and what failed uploads have left. If a delete
    /// fails, it continues with the others, and returns the first error.
    pub(crate) fn prune(&self, kept: usize) -> Result<(), Error> {
        let folder = &self.catalog.folder;
        let mut result = self.remove_incomplete();
        let Some((newest, older)) = self.generations.split_last() else {
            return result;
        };
        let times = self
            .generations
            .iter()
            .map(|generation| generation.base.created_unix_ms());
        let mut surplus = surplus(&times.collect_vec(), kept);
        // This leader has read its own backup back, which is enough if an older one stays too.
        let is_trusted = newest.base.name.timeline == self.timeline && kept >= NEWEST_KEPT;
        if !surplus.is_empty() && !is_trusted {
            verify_again(folder, newest.base)?;
        }
        for base in &self.shared_bases {
            let preceding = older.partition_point(|other| other.base.name.index <= base.name.index);
            if surplus.first().is_some_and(|first| *first < preceding)
                && let Err(error) = verify_again(folder, base)
            {
                surplus.retain(|position| *position >= preceding);
                result = result.and(Err(error));
            }
        }
        for (position, generation) in older.iter().enumerate() {
            let deleted = if surplus.contains(&position) {
                generation.delete(folder)
            } else {
                generation.delete_unverified(folder)
            };
            result = result.and(deleted);
        }
        result
    }

    /// The generations whose full backup is before the entry that ends at `erasures_end`, and the
    /// first one after them. `None` if there is no later one.
    fn split_at_erasure(&self, erasures_end: Index) -> Option<(&[Generation<'a>], &'a Run)> {
        let is_before = |run: &Run| run.name.index.next() < erasures_end;
        let count = self.generations.partition_point(|it| is_before(it.base));
        let (earlier, later) = self.generations.split_at(count);
        Some((earlier, later.first()?.base))
    }

    /// What [`Self::delete_before`] would delete.
    pub(crate) fn span_before(&self, erasures_end: Index) -> Option<LostSpan> {
        let (earlier, kept) = self.split_at_erasure(erasures_end)?;
        Some(LostSpan {
            generations: earlier.len(),
            first_unix_ms: earlier.first()?.base.created_unix_ms(),
            end_unix_ms: kept.created_unix_ms(),
            end_index: kept.name.index,
        })
    }

    /// Deletes the generations that begin before an erasure, the oldest first.
    pub(crate) fn delete_before(&self, erasures_end: Index) -> Result<(), Error> {
        let Some((earlier, _)) = self.split_at_erasure(erasures_end) else {
            return Ok(());
        };
        let folder = &self.catalog.folder;
        for base in &self.shared_bases {
            verify_again(folder, base)?;
        }
        earlier
            .iter()
            .try_for_each(|generation| generation.delete(folder))
    }

    /// Removes the temporary files that earlier leaders have left in a directory. In a bucket, only
    /// a lifecycle rule can remove incomplete uploads.
    fn remove_incomplete(&self) -> Result<(), Error> {
        let is_leftover = |path: &&str| {
            let name = incomplete_target(path).and_then(RunName::of_full);
            name.is_some_and(|name| {
                name.timeline != self.timeline && self.exclusive.contains(&name)
            })
        };
        let paths = self
            .catalog
            .others
            .objects
            .iter()
            .map(|object| object.path.as_str());
        self.catalog
            .folder
            .delete(&paths.filter(is_leftover).collect_vec())
    }

    /// The highest `backups_kept` that deletes a generation, and leaves room for one more of the
    /// largest size so far, or of `next_bytes`. 0 if not even 1 leaves room for `next_bytes`.
    /// The unsaved entries take `backlog_bytes` before that.
    pub(crate) fn fitting_count(&self, backlog_bytes: u64, next_bytes: u64) -> Result<u64, Error> {
        let folder = &self.catalog.folder;
        let space_bytes = |freed_bytes| {
            let bytes = folder.space_bytes(freed_bytes).unwrap_or_default();
            bytes.saturating_sub(backlog_bytes)
        };
        let mut sizes = Vec::new();
        for generation in &self.generations {
            let mut bytes = 0_u64;
            for run in &generation.runs {
                bytes = bytes.saturating_add(run.bytes(&run.segments(folder)?));
            }
            sizes.push(bytes);
        }
        let used_bytes = sizes.iter().copied().fold(0, u64::saturating_add);
        let largest_bytes = sizes.iter().copied().fold(next_bytes.max(1), u64::max);
        let room = space_bytes(used_bytes) / largest_bytes;
        let count = room.min(sizes.len() as u64).saturating_sub(1);

        // The largest generation may be an exception.
        let older_bytes = used_bytes - sizes.last().copied().unwrap_or_default();
        let does_one_fit = older_bytes > 0 && space_bytes(older_bytes) > next_bytes;
        Ok(count.max(does_one_fit.into()))
    }
}

/// Reads a full backup in whose favour older ones are deleted. Its verification may be long ago.
fn verify_again(folder: &Folder, run: &Run) -> Result<(), Error> {
    let Some(full) = &run.full else {
        return Ok(());
    };
    let verified = run.verify(folder, full);
    if let Err(Error::Corrupt { .. }) = verified {
        // The next survey then relies on the generation before it.
        folder.delete(&[&run.name.verified()])?;
    }
    verified
}

/// The highest index at which a head with an unreadable lineage may have left another path.
fn unknown_fork_limit(catalog: &Catalog) -> Option<Index> {
    let mut heads = catalog.lineage.heads();
    heads.retain(|head| catalog.lineage.timeline(*head).is_none());
    let first_runs = heads
        .into_iter()
        .filter_map(|head| catalog.runs_of(head).first());
    first_runs.map(|run| run.name.index).max()
}

/// The runs that the leader of `timeline` spares for each other branch. `whole` has the runs that
/// are on its own path up to their ends.
fn needed_by_other_branches<'a>(
    catalog: &'a Catalog,
    timeline: TimelineId,
    whole: &BTreeSet<&RunName>,
    verified: &BTreeSet<&RunName>,
) -> Vec<Vec<&'a Run>> {
    let lineage = &catalog.lineage;
    let heads = lineage.heads();
    let tips = lineage.tips();
    let restored_from = lineage
        .ancestors(timeline)
        .filter_map(|ancestor| ancestor.timeline)
        .find(|ancestor| ancestor.restore().is_some())
        .and_then(|restore| restore.parent);
    let mut branches = lineage.branches();
    branches.retain(|branch| *branch != timeline);

    let mut needed = Vec::new();
    for branch in branches {
        let runs = catalog.runs_to(branch);
        let is_own_past =
            !tips.contains(&branch) && runs.iter().all(|step| whole.contains(&step.run.name));
        // The cluster of the last restore may only be down, while this one is a drill.
        if is_own_past && Some(branch) != restored_from {
            continue;
        }
        let first_needed = if heads.contains(&branch) {
            0
        } else {
            last_shared_generation(&runs, whole, verified)
        };
        needed.push(
            runs.iter()
                .skip(first_needed)
                .map(|step| step.run)
                .collect(),
        );
    }
    needed
}

/// The position in `runs` of the last verified full backup up to the first run that is not among
/// `shared`. From there, a branch can restore its end, and all that only it has.
fn last_shared_generation(
    runs: &[PathRun<'_>],
    shared: &BTreeSet<&RunName>,
    verified: &BTreeSet<&RunName>,
) -> usize {
    let names = runs.iter().map(|step| &step.run.name);
    let candidates = names.take_while_inclusive(|name| shared.contains(name));
    candidates
        .positions(|name| verified.contains(name))
        .last()
        .unwrap_or_default()
}

fn group<'a>(path: &[PathRun<'a>], verified: &BTreeSet<&RunName>) -> Vec<Generation<'a>> {
    let mut generations = Vec::new();
    let mut leading = Vec::new();
    for &PathRun { run, .. } in path {
        if verified.contains(&run.name) {
            generations.push(Generation {
                base: run,
                runs: std::mem::take(&mut leading),
            });
        }
        match generations.last_mut() {
            Some(generation) => generation.runs.push(run),
            None => leading.push(run),
        }
    }
    generations
}

impl Generation<'_> {
    /// Deletes the verified full backup last, so that the next attempt finishes one that was
    /// interrupted.
    fn delete(&self, folder: &Folder) -> Result<(), Error> {
        for run in self.dependents().chain([self.base]) {
            if !is_opened(folder, run)? {
                continue;
            }
            let segments = run.segments(folder)?;
            folder.delete(
                &segments
                    .iter()
                    .map(|file| file.object.path.as_str())
                    .collect_vec(),
            )?;
            folder.delete(&[&run.name.closed()])?;
            folder.delete_folder(&run.name.folder())?;
            folder.delete(&[&run.name.full()])?;
        }
        let file = folder.describe(&self.base.name.full());
        tracing::info!(event = "backup_deleted", file, "deleted old backups");
        Ok(())
    }

    fn delete_unverified(&self, folder: &Folder) -> Result<(), Error> {
        for run in self.dependents() {
            if let Some(full) = &run.full
                && is_opened(folder, run)?
            {
                folder.delete(&[&full.path])?;
            }
        }
        Ok(())
    }

    fn dependents(&self) -> impl Iterator<Item = &Run> {
        self.runs
            .iter()
            .copied()
            .filter(|run| run.name != self.base.name)
    }
}

/// Whether the keys accept the files of a run. A leader has one key, so one file tells.
fn is_opened(folder: &Folder, run: &Run) -> Result<bool, Error> {
    let object = match &run.full {
        Some(full) => Some(full.clone()),
        None => run.segments(folder)?.pop().map(|file| file.object),
    };
    match object.map(|object| folder.read(&object)) {
        None | Some(Ok(_) | Err(Error::Corrupt { .. })) => Ok(true),
        Some(Err(Error::Key { .. })) => Ok(false),
        Some(Err(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runaway_writer_rotates_only_its_own_day() {
        let deleted = |days: &[u64], kept| {
            let times: Vec<_> = days.iter().map(|day| day * DAY_MS).collect();
            Vec::from_iter(surplus(&times, kept))
        };
        assert_eq!(deleted(&[1, 2, 3, 4], 4), [0_usize; 0]);
        assert_eq!(deleted(&[1, 2, 3, 4], 3), [0]);
        assert_eq!(deleted(&[1, 2, 3, 3, 3, 3, 3], 5), [3, 4]);
        assert_eq!(deleted(&[1, 2, 3, 3, 3, 3, 3], 4), [0, 3, 4]);
        assert_eq!(deleted(&[1, 1, 1], 1), [0, 1]);
    }
}
