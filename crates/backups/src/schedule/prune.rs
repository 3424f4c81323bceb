//! Deletes the generations of a cluster that exceed `backups_kept`.

use std::collections::{BTreeMap, BTreeSet};

use super::survey::DAY_MS;
use crate::catalog::Marker;
use crate::folder::incomplete_target;
use crate::format::{GenerationName, parse_hourly_name};
use crate::{Catalog, Error, Folder, Generation};

/// So many of the newest generations are deleted last, whatever their day.
const NEWEST_KEPT: usize = 2;

/// The positions of the backups to delete, given the time of each. The oldest is first.
fn surplus(created_unix_ms: &[u64], kept: usize) -> BTreeSet<usize> {
    let mut days = BTreeSet::new();
    let newest = created_unix_ms.len().saturating_sub(NEWEST_KEPT);
    let mut first_to_go = Vec::new();
    let mut last_to_go = Vec::new();
    for (position, unix_ms) in created_unix_ms.iter().enumerate() {
        if days.insert(unix_ms / DAY_MS) || position >= newest {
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

/// Deletes only what is older than `verified`. Continues after a refused delete.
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
    let mut complete = Vec::new();
    for Generation { name, full } in &generations {
        if full.is_some() && folder.find(&Marker::Verified.path(name))?.is_some() {
            complete.push(name);
        }
    }
    let hourly_times = hourly.iter().map(|object| object.modified_unix_ms);
    let times = complete
        .iter()
        .chain([&verified])
        .map(|name| name.created_unix_ms);
    let surplus = surplus(&hourly_times.chain(times).collect::<Vec<_>>(), kept);
    let is_kept: BTreeMap<_, _> = (hourly.len()..)
        .zip(complete)
        .map(|(position, name)| (name, !surplus.contains(&position)))
        .collect();

    let mut result = Ok(());
    for object in surplus.iter().filter_map(|position| hourly.get(*position)) {
        result = result.and(folder.delete(&[&object.path]));
    }
    // The segments of an incomplete generation stay as long as the generation that they continue.
    let mut is_timeline_kept = BTreeMap::new();
    for Generation { name, full } in &generations {
        let has_kept_base = is_timeline_kept.entry(name.timeline).or_insert(false);
        *has_kept_base = is_kept.get(name).copied().unwrap_or(*has_kept_base);
        if !*has_kept_base {
            result = result.and(delete_generation(folder, name));
        } else if !is_kept.contains_key(name)
            && let Some(unverified) = full
        {
            result = result.and(folder.delete(&[&unverified.path]));
        }
    }
    result
}

/// The marker stays until the segments are gone, so that the next attempt finishes the work.
fn delete_generation(folder: &Folder, name: &GenerationName) -> Result<(), Error> {
    let segments = folder.contents(name)?.segments;
    folder.delete(
        &segments
            .iter()
            .map(|file| file.object.path.as_str())
            .collect::<Vec<_>>(),
    )?;
    folder.delete_folder(&name.folder())?;
    folder.delete(&[&name.full()])?;
    tracing::info!(
        event = "backup_deleted",
        generation = name.number,
        "deleted old backups"
    );
    Ok(())
}

/// Removes what a crash has left of the full backups before `newer`. In a bucket, only a lifecycle rule
/// can do that.
pub(super) fn remove_incomplete(folder: &Folder, newer: &GenerationName) -> Result<(), Error> {
    let is_leftover = |path: &&str| {
        let name = incomplete_target(path).and_then(GenerationName::of_full);
        name.is_some_and(|name| name.cluster_id == newer.cluster_id && name.number < newer.number)
    };
    let objects = folder.list()?.objects;
    let paths = objects.iter().map(|object| object.path.as_str());
    folder.delete(&paths.filter(is_leftover).collect::<Vec<_>>())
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
