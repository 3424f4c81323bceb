//! Finds the file to restore: the one that was named, or the right one in a folder.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;

use bitacora_config::Location;
use bitacora_etcd_snapshot as etcd;
use bitacora_state::ValueSink;

use super::plan::{Plan, Selection, Succession, Target};
use crate::format::{BackupHeader, ExpectedName, RunName, is_scheduled};
use crate::{Access, Catalog, Error, Folder, Object};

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
    /// The id of the key that has encrypted it.
    pub key_id: Option<String>,
    /// Whether a restore to an earlier point repeats the later erasures and revocations.
    pub repeats_removals: bool,
    /// The same bytes, if they are a regular file, which can seek.
    file: Option<File>,
    /// The segments that follow it.
    pub(super) plan: Option<Plan>,
    pub(super) succession: Succession,
    pub(super) access: Access,
}

/// The result of [`Source::identify`].
pub(super) enum Opened {
    /// A backup that is still to be read, from its first byte on.
    Backup(Box<dyn Read>),
    /// A snapshot of etcd, which is imported already.
    Etcd(Box<etcd::Import>),
}

impl Source {
    /// Opens a file, stdin, or what a folder has for `selection`. `report` gets a sentence for each
    /// file of the folder that is tried or skipped.
    ///
    /// # Errors
    /// For a folder, those of [`Self::open_folder`]. For a file, [`Error::Io`] if it cannot be
    /// opened, [`Error::Empty`] if an object is missing, [`Error::Key`] if the keys do not accept
    /// it, and [`Error::Unsupported`] if `selection` needs a folder.
    pub fn open(
        location: &Location,
        selection: &Selection,
        access: &Access,
        report: &dyn Fn(&str),
    ) -> Result<Self, Error> {
        let is_local_file = matches!(location, Location::Local(path) if !path.is_dir());
        if is_local_file {
            return Self::open_named(location, selection, access, report);
        }

        // A URL may name a folder or an object. The listing is tried first, because credentials for
        // a folder may not be allowed to read an object of the same name.
        let folder = Folder::open(location, access)?;
        let listing = folder.list();
        let has_entries = listing.as_ref().is_ok_and(|listing| !listing.is_empty());
        if !has_entries && matches!(location, Location::Remote { .. }) {
            match is_object(location, access) {
                Ok(true) => return Self::open_named(location, selection, access, report),
                Ok(false) => {}
                // The error of the listing is preferred: its response has a body that says what is
                // wrong.
                Err(error) => return Err(listing.err().unwrap_or(error)),
            }
        }
        listing?;
        Self::open_folder(&folder, selection, report)
    }

    /// Opens the file that `location` names. With a target, the full backup of a generation stands
    /// for its timeline.
    fn open_named(
        location: &Location,
        selection: &Selection,
        access: &Access,
        report: &dyn Fn(&str),
    ) -> Result<Self, Error> {
        if let Some((parent, file_name)) = location.split()
            && let Some(run) = RunName::of_generation(file_name)
            && let Selection::Only(target) = *selection
        {
            if target != Target::Latest {
                let prefix = run.timeline.to_string();
                let selection = Selection::Head { prefix, target };
                return Self::open_folder(&Folder::open(&parent, access)?, &selection, report);
            }
            report("this file is used without its segments. To replay them, name its folder");
        } else if *selection != Selection::LATEST {
            return Err(no_segments(location));
        }

        if location.is_stdio() {
            return Self::new(
                "stdin".to_owned(),
                io::stdin().lock(),
                ExpectedName::Any,
                access,
            );
        }
        match location {
            Location::Local(path) => Self::open_file(path, access),
            Location::Remote { .. } => Self::open_remote(location, access),
        }
    }

    fn open_remote(location: &Location, access: &Access) -> Result<Self, Error> {
        let missing = || Error::Empty {
            name: location.to_string(),
        };
        let (parent, name) = location.split().ok_or_else(missing)?;
        let folder = Folder::open(&parent, access)?;
        let object = folder.find(name)?.ok_or_else(missing)?;
        Self::open_object(&folder, &object, ExpectedName::Given(name))
    }

    fn new(
        name: String,
        file: impl Read + 'static,
        expected: ExpectedName<'_>,
        access: &Access,
    ) -> Result<Self, Error> {
        let content = access
            .keys
            .decrypt(file, expected)
            .map_err(|error| Error::decoding(name.clone(), error))?;
        Ok(Self {
            name,
            length: None,
            reader: content.reader,
            key_id: content.key_id,
            repeats_removals: true,
            file: None,
            plan: None,
            succession: Succession::default(),
            access: access.clone(),
        })
    }

    fn open_file(path: &Path, access: &Access) -> Result<Self, Error> {
        let name = path.display().to_string();
        let failed = |error| Error::io("read", path.display(), error);
        let file = File::open(path).map_err(failed)?;
        let metadata = file.metadata().map_err(failed)?;
        if !metadata.is_file() {
            return Self::new(name, file, ExpectedName::Any, access);
        }
        let file_name = path.file_name().unwrap_or_default().to_string_lossy();
        let reader = file.try_clone().map_err(failed)?;
        let mut source = Self::new(name, reader, ExpectedName::Given(&file_name), access)?;
        source.length = Some(metadata.len());
        source.file = source.key_id.is_none().then_some(file);
        Ok(source)
    }

    fn open_object(
        folder: &Folder,
        object: &Object,
        expected: ExpectedName<'_>,
    ) -> Result<Self, Error> {
        let name = folder.describe(&object.path);
        let file = folder
            .read_raw(object)
            .map_err(|error| Error::io("read", &name, error))?;
        let mut source = Self::new(name, file, expected, &folder.access)?;
        source.length = Some(object.size_bytes);
        Ok(source)
    }

    /// Like [`Self::open`], for a folder. It writes nothing there.
    ///
    /// # Errors
    /// - [`Error::Empty`] if the folder is empty.
    /// - [`Error::Undecided`] if `selection` does not name one head, and one index on it.
    /// - [`Error::Corrupt`] or [`Error::Key`] if that head has no good full backup.
    /// - [`Error::Io`] or [`Error::Unsupported`] if a file that may matter is unreadable, or is from
    ///   a newer release. Such a file is never skipped.
    pub fn open_folder(
        folder: &Folder,
        selection: &Selection,
        report: &dyn Fn(&str),
    ) -> Result<Self, Error> {
        let catalog = folder.catalog()?;
        if catalog.is_empty() {
            return Err(Error::Empty {
                name: folder.location.to_string(),
            });
        }
        check_broken_links(folder, &catalog)?;
        for name in &catalog.others.folders {
            report(&format!(
                "skipping the folder {}; name it to use it",
                folder.describe(name)
            ));
        }
        if !catalog.is_continuous() {
            return Self::open_single(&catalog, selection, report);
        }

        let plan = Plan::new(catalog, selection, report)?;
        let full = plan.find_full(report)?;
        let mut source = Self::open_object(folder, full, ExpectedName::Listed(&full.path))?;
        source.succession = Succession::of_plan(&plan);
        source.plan = Some(plan);
        Ok(source)
    }

    /// Opens the newest backup of a folder that has only single ones, as from 0.2.0.
    fn open_single(
        catalog: &Catalog,
        selection: &Selection,
        report: &dyn Fn(&str),
    ) -> Result<Self, Error> {
        let folder = &catalog.folder;
        if *selection != Selection::LATEST {
            return Err(no_segments(&folder.location));
        }
        let mut objects = catalog.others.objects.clone();
        objects.extend(catalog.runs().filter_map(|run| run.full.clone()));
        let newest = newest_single_backup(folder, &objects, report)?;
        let mut source = Self::open_object(folder, newest, ExpectedName::Listed(&newest.path))?;
        source.succession = Succession::of_heads(catalog);
        source.succession.parent = RunName::of_full(&newest.path).map(|run| run.timeline);
        Ok(source)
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
            .map_err(|error| Error::decoding(name.clone(), error.into()))?;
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
        // Other files count only in a folder without generations.
        if is_scheduled(link) || !catalog.is_continuous() {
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
fn is_object(location: &Location, access: &Access) -> Result<bool, Error> {
    let Some((parent, name)) = location.split() else {
        return Ok(false);
    };
    Ok(Folder::open(&parent, access)?.find(name)?.is_some())
}

fn no_segments(location: &Location) -> Error {
    Error::Unsupported {
        name: location.to_string(),
        reason:
            "only a folder of continuous backups can be restored to a head, an index or a time. \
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
