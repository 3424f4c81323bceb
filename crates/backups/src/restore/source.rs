//! Finds the file to restore: the one that was named, or the right one in a folder.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;

use bitacora_config::Location;
use bitacora_etcd_snapshot as etcd;
use bitacora_os::Os;
use bitacora_state::ValueSink;
use bitacora_tasks::StopToken;

use super::plan::{Plan, Target};
use crate::format::{BackupHeader, GenerationName};
use crate::{Catalog, Error, Folder, Listing, Object};

/// Whether a snapshot of etcd must end with its hash. A backup is always verified.
#[derive(Debug, Clone, Copy)]
pub enum HashCheck {
    Required,
    Skipped,
}

/// An open backup or snapshot of etcd.
pub struct Source {
    /// Its path or its URL, for messages.
    pub name: String,
    /// Its size in bytes; `None` for a pipe.
    pub length: Option<u64>,
    pub reader: Box<dyn Read>,
    /// The same bytes, if they are a regular file, which can seek.
    file: Option<File>,
    /// The segments that follow it.
    pub(super) plan: Option<Plan>,
}

/// The result of [`Source::identify`].
pub(super) enum Opened {
    /// A backup that is still to be read, from its first byte on.
    Backup(Box<dyn Read>),
    /// A snapshot of etcd, which is imported already.
    Etcd(Box<etcd::Import>),
}

impl Source {
    /// Opens a file, stdin, or what a folder has for `target`. `report` gets a sentence for each
    /// file of the folder that is tried or skipped.
    ///
    /// # Errors
    /// For a folder, those of [`Self::open_folder`]. For a file, [`Error::Io`] if it cannot be
    /// opened, [`Error::Empty`] if an object or a generation is missing, and [`Error::Unsupported`]
    /// if the file cannot be restored to `target`.
    pub fn open(
        location: &Location,
        target: Target,
        os: &Os,
        stop: &StopToken,
        report: &dyn Fn(&str),
    ) -> Result<Self, Error> {
        let is_local_file = matches!(location, Location::Local(path) if !path.is_dir());
        if is_local_file {
            return Self::open_named(location, target, os, stop, report);
        }

        // A URL may name a folder or an object. The listing is tried first, because credentials for
        // a folder may not be allowed to read an object of the same name.
        let folder = Folder::open(location, os, stop)?;
        let listing = folder.list();
        let has_entries = listing.as_ref().is_ok_and(|listing| !listing.is_empty());
        if has_entries || matches!(location, Location::Local(_)) {
            return Self::open_folder(&folder, listing?, target, report);
        }
        match is_object(location, os, stop) {
            Ok(true) => Self::open_named(location, target, os, stop, report),
            Ok(false) => Self::open_folder(&folder, listing?, target, report),
            // The error of the listing is preferred: its response has a body that says what is
            // wrong.
            Err(error) => Err(listing.err().unwrap_or(error)),
        }
    }

    /// Opens the file that `location` names. Its segments are used only if `target` is an index or
    /// a time.
    fn open_named(
        location: &Location,
        target: Target,
        os: &Os,
        stop: &StopToken,
        report: &dyn Fn(&str),
    ) -> Result<Self, Error> {
        if let Some((parent, file_name)) = location.split()
            && let Some(generation) = GenerationName::of_full(file_name)
        {
            if target != Target::Latest {
                let folder = Folder::open(&parent, os, stop)?;
                return Self::open_plan(Plan::of_generation(&folder, &generation, target)?);
            }
            report(
                "this file is used without its segments. Its folder stands for the newest \
                 generation with all segments, and `bitacora restore FILE --to INDEX` replays \
                 those of this file",
            );
        } else if target != Target::Latest {
            return Err(no_segments(location));
        }

        if location.is_stdio() {
            let stdin = Box::new(io::stdin().lock());
            return Ok(Self::new("stdin".to_owned(), None, stdin));
        }
        match location {
            Location::Local(path) => {
                Self::open_file(path).map_err(|error| Error::io("read", location, error))
            }
            Location::Remote { .. } => Self::open_remote(location, os, stop),
        }
    }

    fn open_remote(location: &Location, os: &Os, stop: &StopToken) -> Result<Self, Error> {
        let missing = || Error::Empty {
            name: location.to_string(),
        };
        let (parent, name) = location.split().ok_or_else(missing)?;
        let folder = Folder::open(&parent, os, stop)?;
        let object = folder.find(name)?.ok_or_else(missing)?;
        Self::open_object(&folder, &object)
    }

    fn new(name: String, length: Option<u64>, reader: Box<dyn Read>) -> Self {
        Self {
            name,
            length,
            reader,
            file: None,
            plan: None,
        }
    }

    fn open_file(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let is_regular = metadata.is_file();
        Ok(Self {
            name: path.display().to_string(),
            length: is_regular.then_some(metadata.len()),
            reader: Box::new(file.try_clone()?),
            file: is_regular.then_some(file),
            plan: None,
        })
    }

    fn open_object(folder: &Folder, object: &Object) -> Result<Self, Error> {
        let name = folder.describe(&object.path);
        let reader = folder.read(object)?;
        Ok(Self::new(name, Some(object.size_bytes), reader))
    }

    fn open_plan(plan: Plan) -> Result<Self, Error> {
        let source = Self::open_object(&plan.folder, &plan.full)?;
        Ok(Self {
            plan: Some(plan),
            ..source
        })
    }

    /// Like [`Self::open`], for a folder that was listed already.
    ///
    /// # Errors
    /// - [`Error::Empty`] if the listing is empty.
    /// - [`Error::Corrupt`] if the folder has files, but no good backup, or only one of a timeline
    ///   that was abandoned.
    /// - [`Error::Incomplete`] if the good backup would lose entries that were saved later.
    /// - [`Error::Unsupported`] if no generation has `target`.
    /// - [`Error::Io`] or [`Error::Unsupported`] if a backup that may be the newest is unreadable,
    ///   or is from a newer release. Such a backup is never skipped.
    pub fn open_folder(
        folder: &Folder,
        listing: Listing,
        target: Target,
        report: &dyn Fn(&str),
    ) -> Result<Self, Error> {
        if listing.is_empty() {
            return Err(Error::Empty {
                name: folder.location.to_string(),
            });
        }
        let catalog = Catalog::from(listing);
        check_broken_links(folder, &catalog)?;
        for name in &catalog.others.folders {
            report(&format!(
                "skipping the folder {}; name it to use it",
                folder.describe(name)
            ));
        }

        if let Some(plan) = Plan::choose(folder, &catalog, target, report)? {
            return Self::open_plan(plan);
        }
        if target != Target::Latest {
            return Err(no_segments(&folder.location));
        }
        let newest = newest_single_backup(folder, &catalog.others.objects, report)?;
        Self::open_object(folder, newest)
    }

    /// Tells a backup from a snapshot of etcd by its first bytes. A snapshot is imported at once.
    /// That needs to seek, so a snapshot that is not a regular file is first copied to `temp_dir`.
    pub(super) fn identify(
        self,
        hash_check: HashCheck,
        values: &mut dyn ValueSink,
        temp_dir: &Path,
    ) -> Result<Opened, Error> {
        let Self {
            name,
            mut reader,
            file,
            ..
        } = self;
        let mut start = Vec::new();
        reader
            .by_ref()
            .take(etcd::SIGNATURE_BYTES as u64)
            .read_to_end(&mut start)
            .map_err(|error| Error::io("read", &name, error))?;
        let is_etcd = etcd::has_signature(&start);
        let reader = Cursor::new(start).chain(reader);
        if !is_etcd {
            return Ok(Opened::Backup(Box::new(reader)));
        }

        let file = match file {
            Some(file) => {
                drop(reader);
                file
            }
            None => copy_to_temp_file(reader, temp_dir)
                .map_err(|error| Error::io("copy the snapshot to", temp_dir.display(), error))?,
        };
        let imported = match hash_check {
            HashCheck::Required => etcd::import(file, values),
            HashCheck::Skipped => etcd::import_unverified(file, values),
        };
        let import = imported.map_err(|error| etcd_error(name, error))?;
        Ok(Opened::Etcd(Box::new(import)))
    }
}

/// Classifies an error from importing the snapshot `name`.
fn etcd_error(name: String, error: etcd::Error) -> Error {
    let reason = error.to_string();
    match error {
        etcd::Error::Read(error) => Error::io("read", name, error),
        etcd::Error::Store(error) => Error::data_dir(error),
        etcd::Error::Corrupt(_) | etcd::Error::NoHash => Error::Corrupt { name, reason },
        etcd::Error::Unsupported { .. } => Error::Unsupported { name, reason },
    }
}

/// Fails if a symbolic link without a target may stand for the newest backup.
fn check_broken_links(folder: &Folder, catalog: &Catalog) -> Result<(), Error> {
    for link in &catalog.others.broken_links {
        let names_generation =
            GenerationName::of_full(link).is_some() || GenerationName::of_folder(link).is_some();
        // Other files count only in a folder without generations.
        if names_generation || catalog.generations.is_empty() {
            let error = io::Error::other(
                "this link has no target, and may name the newest backup. Mount its volume, \
                 remove the link, or name a backup",
            );
            return Err(Error::io("read", folder.describe(link), error));
        }
    }
    Ok(())
}

/// Whether `location` names a file that exists.
fn is_object(location: &Location, os: &Os, stop: &StopToken) -> Result<bool, Error> {
    let Some((parent, name)) = location.split() else {
        return Ok(false);
    };
    Ok(Folder::open(&parent, os, stop)?.find(name)?.is_some())
}

fn no_segments(location: &Location) -> Error {
    Error::Unsupported {
        name: location.to_string(),
        reason: "only a generation of scheduled backups can be restored to an index or a time. \
                 Restore this backup as it is, and then use `bitacora rollback`"
            .to_owned(),
    }
}

fn copy_to_temp_file(mut reader: impl Read, dir: &Path) -> io::Result<File> {
    let mut copy = tempfile::tempfile_in(dir)?;
    io::copy(&mut reader, &mut copy)?;
    Ok(copy)
}

/// A backup whose header is intact. The rest of it is not verified yet.
struct Candidate<'a> {
    object: &'a Object,
    header: BackupHeader,
}

/// The newest good backup among files that belong to no generation. Names and modification times
/// change when files are copied, so the headers decide.
fn newest_single_backup<'a>(
    folder: &Folder,
    objects: &'a [Object],
    report: &dyn Fn(&str),
) -> Result<&'a Object, Error> {
    let mut candidates = Vec::new();
    let mut unreadable = Vec::new();
    for object in objects {
        match folder.read_header(object) {
            Ok(header) => candidates.push(Candidate { object, header }),
            Err(error @ Error::Corrupt { .. }) => report(&format!("skipping {error}")),
            Err(error) => unreadable.push((object, error)),
        }
    }
    sort_newest_first(&mut candidates, report);
    let good = first_good(folder, &candidates, report)?;
    for (object, error) in unreadable {
        // An unreadable file is skipped only if it is older than the good one, as when a lifecycle
        // rule has archived it.
        if good.is_none_or(|good| object.modified_unix_ms >= good.modified_unix_ms) {
            return Err(error);
        }
        report(&format!("skipping an older file: {error}"));
    }
    good.ok_or_else(|| Error::Corrupt {
        name: folder.location.to_string(),
        reason: "the folder is not empty, but has no good backup".to_owned(),
    })
}

fn first_good<'a>(
    folder: &Folder,
    candidates: &[Candidate<'a>],
    report: &dyn Fn(&str),
) -> Result<Option<&'a Object>, Error> {
    for Candidate { object, .. } in candidates {
        report(&format!("verifying {}", folder.describe(&object.path)));
        match folder.verify(object) {
            Ok(_) => return Ok(Some(object)),
            Err(error @ Error::Corrupt { .. }) => report(&format!("skipping {error}")),
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Clusters are ordered by the time of their last backup, and the backups of one by their position
/// in its log: a late backup of a stale node is not the newest.
fn sort_newest_first(candidates: &mut [Candidate<'_>], report: &dyn Fn(&str)) {
    let mut last_unix_ms = BTreeMap::<String, u64>::new();
    for Candidate { header, .. } in &*candidates {
        let last = last_unix_ms.entry(header.cluster_id.clone()).or_default();
        *last = header.created_unix_ms.max(*last);
    }
    candidates.sort_by_key(|Candidate { header, .. }| {
        let cluster_unix_ms = last_unix_ms.get(&header.cluster_id);
        Reverse((cluster_unix_ms, header.term, header.index))
    });
    if last_unix_ms.len() > 1 {
        report("the folder has backups of several clusters. The newest of each, in order:");
        let clusters =
            candidates.chunk_by(|one, other| one.header.cluster_id == other.header.cluster_id);
        for Candidate { object, header } in clusters.filter_map(<[_]>::first) {
            report(&format!("  {}: {} keys", object.name(), header.keys));
        }
    }
}
