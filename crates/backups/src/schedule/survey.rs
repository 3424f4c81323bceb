//! What a restore would get from a folder, and where a leader's next segment belongs.

use std::io::BufReader;

use bitacora_types::Index;

use crate::catalog::{Contents, Hidden, Reach, SegmentFile};
use crate::format::{Basis, GenerationName, Segment, SegmentHeader};
use crate::{Catalog, Error, Folder, Generation, Object};

pub(super) const DAY_MS: u64 = 86_400_000;

/// The end of the highest generation of this cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Tip {
    pub(super) generation: GenerationName,
    /// The highest index in its segments.
    pub(super) last: Index,
    /// Whether the generation has [`Marker::Forked`](crate::catalog::Marker::Forked).
    pub(super) is_forked: bool,
}

/// The verified full backup from which a restore would begin.
#[derive(Debug, Clone)]
pub(super) struct Base {
    pub(super) name: GenerationName,
    pub(super) basis: Basis,
    pub(super) full_bytes: u64,
    /// The size of the segments that follow it.
    pub(super) segment_bytes: u64,
    pub(super) reach: Reach,
}

/// The result of listing a folder.
pub(super) struct Survey {
    /// The highest generation of any cluster.
    pub(super) highest: Option<GenerationName>,
    /// The tip, and the segment that ends there.
    pub(super) tip: Option<(Tip, Object)>,
    /// `None` if a restore would get nothing of this cluster.
    pub(super) base: Option<Base>,
    /// The id of another cluster that seems to use the same folder: see [`other_writer`].
    pub(super) other_writer: Option<String>,
}

/// A generation of this cluster, with the listing of its subfolder.
struct OwnGeneration<'a> {
    name: &'a GenerationName,
    full: Option<&'a Object>,
    contents: Contents,
}

impl Survey {
    /// Lists the newest generations of this cluster, and reads the header of one full backup.
    pub(super) fn take(
        folder: &Folder,
        catalog: &Catalog,
        cluster_id: &str,
        now_unix_ms: u64,
    ) -> Result<Self, Error> {
        let own = own_generations(folder, catalog, cluster_id)?;
        let highest = catalog.generations.last();
        Ok(Self {
            highest: highest.map(|generation| generation.name.clone()),
            tip: find_tip(&own),
            base: find_base(folder, catalog, &own),
            other_writer: other_writer(catalog, cluster_id, now_unix_ms),
        })
    }
}

/// The generations of this cluster, from the highest one down to the first that is complete.
fn own_generations<'a>(
    folder: &Folder,
    catalog: &'a Catalog,
    cluster_id: &str,
) -> Result<Vec<OwnGeneration<'a>>, Error> {
    let mut own = Vec::new();
    let newest_first = catalog.generations.iter().rev();
    for generation in newest_first.filter(|generation| generation.name.cluster_id == cluster_id) {
        let contents = folder.contents(&generation.name)?;
        let is_complete = contents.is_verified && generation.full.is_some();
        own.push(OwnGeneration {
            name: &generation.name,
            full: generation.full.as_ref(),
            contents,
        });
        if is_complete {
            break;
        }
    }
    Ok(own)
}

/// The end of the highest generation that was claimed, and the segment that ends there.
fn find_tip(own: &[OwnGeneration<'_>]) -> Option<(Tip, Object)> {
    for generation in own {
        // A generation without its empty first segment was never claimed.
        let Some(SegmentFile { name, object }) = generation.contents.last_segment() else {
            continue;
        };
        let tip = Tip {
            generation: generation.name.clone(),
            last: name.last,
            is_forked: generation.contents.is_forked,
        };
        return Some((tip, object.clone()));
    }
    None
}

/// Finds the full backup from which a restore would begin. Unlike a restore, it trusts only one
/// that is marked as verified.
fn find_base(folder: &Folder, catalog: &Catalog, own: &[OwnGeneration<'_>]) -> Option<Base> {
    // `own` is newest first, and ends at the first complete generation, if there is one.
    let candidate = own.last()?;
    let name = candidate.name;
    let full = candidate.full?;
    if !candidate.contents.is_verified {
        return None;
    }

    // A restore would take a newer backup of another cluster instead. And the segments of a
    // timeline that was replaced no longer count as saved.
    let is_foreign_and_newer = |other: &Generation| {
        other.name > *name && other.name.cluster_id != name.cluster_id && other.full.is_some()
    };
    let replaces_timeline = |other: &OwnGeneration<'_>| {
        let contents = &other.contents;
        let has_marker = contents.is_verified || contents.is_forked || contents.is_after_damage;
        has_marker && !other.name.shares_timeline(name)
    };
    if catalog.generations.iter().any(is_foreign_and_newer) || own.iter().any(replaces_timeline) {
        return None;
    }

    let header = folder.read_header(full).inspect_err(log_unreadable).ok()?;
    let mut base = Base {
        name: name.clone(),
        basis: header.history?.basis,
        full_bytes: full.size_bytes,
        segment_bytes: 0,
        reach: Reach::new(name),
    };
    for generation in own.iter().rev() {
        if generation.name.shares_timeline(name) {
            base.reach.extend(&generation.contents);
            base.segment_bytes += generation.contents.segment_bytes();
        }
    }
    Some(base)
}

/// The id of another cluster that has begun a generation within a day of now, and after the first
/// generation of this cluster.
fn other_writer(catalog: &Catalog, cluster_id: &str, now_unix_ms: u64) -> Option<String> {
    let names = catalog
        .generations
        .iter()
        .map(|generation| &generation.name);
    let mut since_first_own = names.skip_while(|name| name.cluster_id != cluster_id);
    let other = since_first_own.find(|name| {
        name.cluster_id != cluster_id && now_unix_ms.abs_diff(name.created_unix_ms) < DAY_MS
    });
    other.map(|name| name.cluster_id.clone())
}

/// The generation that the first one of this cluster hides, as after a start without
/// `restore_from`.
pub(super) fn find_hidden(folder: &Folder, catalog: &Catalog, cluster_id: &str) -> Option<Hidden> {
    let first_own = catalog
        .generations
        .iter()
        .find(|generation| generation.name.cluster_id == cluster_id)?;
    // The files of another cluster may be unreadable, which must not stop the backups of this one.
    folder
        .hidden_by(catalog, &first_own.name)
        .inspect_err(|error| tracing::debug!(%error, "cannot list an earlier cluster's generation"))
        .ok()?
}

/// Reads and checks a segment, and returns its header.
///
/// Returns `None` if the segment is damaged or unreadable, for example because a lifecycle rule has
/// archived it. The error is only logged: the client of a bucket has retried already, and a
/// permanent error must not stop the backups.
pub(super) fn verify_segment(folder: &Folder, object: &Object) -> Option<SegmentHeader> {
    let header = folder.read(object).and_then(|reader| {
        Segment::verify(BufReader::new(reader))
            .map_err(|error| Error::decoding(folder.describe(&object.path), error))
    });
    header.inspect_err(log_unreadable).ok()
}

fn log_unreadable(error: &Error) {
    tracing::warn!(event = "backup_unreadable", %error, "a new generation will replace this file");
}
