//! Deletes the generations of a cluster that exceed `backups_kept`.

use std::collections::{BTreeMap, BTreeSet};

use super::survey::DAY_MS;
use crate::catalog::Marker;
use crate::folder::incomplete_target;
use crate::format::{GenerationName, parse_hourly_name};
use crate::{Catalog, Error, Folder, Generation, Object};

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

/// What becomes of a complete generation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Decision {
    Keep,
    Delete,
}

/// Deletes the backups of a cluster that exceed `kept`, but only those older than `verified`. If a
/// delete fails, it continues with the others, and returns the first error.
pub(crate) fn prune(folder: &Folder, verified: &GenerationName, kept: usize) -> Result<(), Error> {
    let Catalog {
        mut generations,
        others,
    } = folder.catalog()?;
    generations.retain(|Generation { name, .. }| {
        name.cluster_id == verified.cluster_id && name.number < verified.number
    });
    let mut hourly = others.objects;
    hourly.retain(|object| parse_hourly_name(object.name(), &verified.cluster_id).is_some());
    let complete = complete_generations(folder, &generations)?;

    // From the oldest to the newest: the hourly backups of 0.2.0, and then the generations.
    let mut times: Vec<_> = hourly
        .iter()
        .map(|object| object.modified_unix_ms)
        .collect();
    times.extend(complete.iter().map(|name| name.created_unix_ms));
    times.push(verified.created_unix_ms);
    let surplus = surplus(&times, kept);

    let mut decisions = BTreeMap::new();
    for (position, name) in (hourly.len()..).zip(complete) {
        let decision = if surplus.contains(&position) {
            Decision::Delete
        } else {
            Decision::Keep
        };
        decisions.insert(name, decision);
    }

    let surplus_hourly = surplus.iter().filter_map(|position| hourly.get(*position));
    let hourly_result = delete_each(folder, surplus_hourly);
    let generations_result = apply_decisions(folder, &generations, &decisions);
    hourly_result.and(generations_result)
}

/// The generations that have a full backup which was verified.
fn complete_generations<'a>(
    folder: &Folder,
    generations: &'a [Generation],
) -> Result<Vec<&'a GenerationName>, Error> {
    let mut complete = Vec::new();
    for Generation { name, full } in generations {
        if full.is_some() && folder.find(&Marker::Verified.path(name))?.is_some() {
            complete.push(name);
        }
    }
    Ok(complete)
}

/// Tries to delete each file, and returns the first error.
fn delete_each<'a>(
    folder: &Folder,
    objects: impl Iterator<Item = &'a Object>,
) -> Result<(), Error> {
    let mut result = Ok(());
    for object in objects {
        result = result.and(folder.delete(&[&object.path]));
    }
    result
}

/// Deletes generations according to `decisions`, and returns the first error.
///
/// An incomplete generation has no decision of its own. Its segments stay as long as the complete
/// generation that they continue, but its unverified full backup is always deleted.
fn apply_decisions(
    folder: &Folder,
    generations: &[Generation],
    decisions: &BTreeMap<&GenerationName, Decision>,
) -> Result<(), Error> {
    let mut result = Ok(());
    // For each timeline, the decision about its last complete generation so far.
    let mut timeline_decisions = BTreeMap::new();
    for Generation { name, full } in generations {
        let own_decision = decisions.get(name).copied();
        if let Some(decision) = own_decision {
            timeline_decisions.insert(name.timeline, decision);
        }
        let is_kept = timeline_decisions.get(&name.timeline) == Some(&Decision::Keep);
        if !is_kept {
            result = result.and(delete_generation(folder, name));
        } else if own_decision.is_none()
            && let Some(unverified) = full
        {
            result = result.and(folder.delete(&[&unverified.path]));
        }
    }
    result
}

/// Deletes the segments, then the markers, and then the full backup. In this order, the next
/// attempt finishes one that was interrupted.
fn delete_generation(folder: &Folder, name: &GenerationName) -> Result<(), Error> {
    let segments = folder.contents(name)?.segments;
    let paths: Vec<_> = segments
        .iter()
        .map(|file| file.object.path.as_str())
        .collect();
    folder.delete(&paths)?;
    folder.delete_folder(&name.folder())?;
    folder.delete(&[&name.full()])?;
    tracing::info!(
        event = "backup_deleted",
        generation = name.number,
        "deleted old backups"
    );
    Ok(())
}

/// Removes the temporary files that interrupted uploads of full backups before `newer` have left in
/// a directory. In a bucket, only a lifecycle rule can remove incomplete uploads.
pub(super) fn remove_incomplete(folder: &Folder, newer: &GenerationName) -> Result<(), Error> {
    let is_leftover = |path: &&str| {
        let name = incomplete_target(path).and_then(GenerationName::of_full);
        name.is_some_and(|name| name.cluster_id == newer.cluster_id && name.number < newer.number)
    };
    let objects = folder.list()?.objects;
    let leftovers: Vec<_> = objects
        .iter()
        .map(|object| object.path.as_str())
        .filter(is_leftover)
        .collect();
    folder.delete(&leftovers)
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
