//! Finds the file to restore: the one that was named, or the newest good backup in a folder.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use bitacora_config::Location;
use bitacora_consensus::archive::backup::{self, BackupError, BackupHeader};
use bitacora_state::command::UnsupportedFormat;
use bitacora_tasks::StopToken;

use crate::{Error, Folder, Listing, Object};

/// An open backup or snapshot of etcd.
pub struct Source {
    /// Its path or its URL, for messages.
    pub name: String,
    /// Its size in bytes; `None` for a pipe.
    pub length: Option<u64>,
    pub reader: Box<dyn Read>,
    /// The same bytes, if they are a regular file, which can seek.
    pub(crate) file: Option<File>,
}

impl Source {
    /// Opens a file, stdin, or the newest good backup in a folder. `report` gets a sentence for
    /// each file of the folder that is tried or skipped.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if a folder has files, but no good backup. No backup is skipped for
    /// [`Error::Io`], or because a newer release has written it.
    pub fn open(
        location: &Location,
        stop: &StopToken,
        report: &dyn Fn(&str),
    ) -> Result<Self, Error> {
        if location.is_stdio() {
            let (name, reader) = ("stdin".to_owned(), Box::new(io::stdin().lock()));
            return Ok(Self { name, length: None, reader, file: None });
        }
        if let Location::Local(path) = location
            && !path.is_dir()
        {
            return Self::open_file(path).map_err(|error| Error::io("read", location, error));
        }
        // The listing is first: credentials for a folder may not read an object of its name.
        let folder = Folder::open(location, stop)?;
        let listing = folder.list();
        let has_entries = listing.as_ref().is_ok_and(|it| !it.is_empty());
        if !has_entries
            && let (Location::Remote { .. }, Some((parent, name))) = (location, location.split())
        {
            let parent = Folder::open(&parent, stop)?;
            match parent.find(name) {
                Ok(Some(object)) => return Ok(Self::open_object(&parent, &object)),
                Ok(None) => {}
                // The response to a listing has a body that says what is wrong.
                Err(error) => return Err(listing.err().unwrap_or(error)),
            }
        }
        Self::open_newest(&folder, listing?, report)
    }

    fn open_file(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        Ok(Self {
            name: path.display().to_string(),
            length: metadata.is_file().then_some(metadata.len()),
            reader: Box::new(file.try_clone()?),
            file: metadata.is_file().then_some(file),
        })
    }

    fn open_object(folder: &Folder, object: &Object) -> Self {
        let (name, reader) = (folder.describe(object.name()), Box::new(folder.read(object)));
        Self { name, length: Some(object.size_bytes()), reader, file: None }
    }

    /// Like [`Self::open`], for a folder that was listed already.
    pub fn open_newest(
        folder: &Folder,
        listing: Listing,
        report: &dyn Fn(&str),
    ) -> Result<Self, Error> {
        let name = folder.location.to_string();
        if listing.is_empty() {
            return Err(Error::Empty { name });
        }
        let Listing { objects, folders, broken_links, staged } = listing;
        if let Some(link) = broken_links.first() {
            let why = "this link has no target, and may name the newest backup. Mount its volume, \
                       remove the link, or name a backup";
            return Err(Error::io("read", folder.describe(link), io::Error::other(why)));
        }
        for file in staged {
            report(&format!("skipping {}: an incomplete upload has such a name", file.display()));
        }
        for name in folders {
            report(&format!("skipping the folder {}; name it to use it", folder.describe(&name)));
        }
        for (object, _) in newest_first(read_headers(folder, objects, report)?, report) {
            report(&format!("verifying {}", folder.describe(object.name())));
            match folder.verify(&object) {
                Ok(_) => return Ok(Self::open_object(folder, &object)),
                Err(error @ Error::Corrupt { .. }) => report(&format!("skipping {error}")),
                Err(error) => return Err(error),
            }
        }
        Err(Error::Corrupt {
            name,
            reason: "the folder is not empty, but has no good backup".into(),
        })
    }
}

type Candidates = Vec<(Object, BackupHeader)>;

/// Names and modification times change when files are copied, so only the headers count.
fn read_headers(
    folder: &Folder,
    objects: Vec<Object>,
    report: &dyn Fn(&str),
) -> Result<Candidates, Error> {
    let mut candidates = Vec::new();
    for object in objects {
        let name = folder.describe(object.name());
        match backup::read_header(BufReader::new(folder.read(&object))) {
            Ok((header, _)) => candidates.push((object, header)),
            Err(
                error @ (BackupError::Read(_) | BackupError::Format(UnsupportedFormat::TooNew(_))),
            ) => {
                return Err(Error::decoding(name, error));
            }
            Err(error) => report(&format!("skipping {name}: {error}")),
        }
    }
    Ok(candidates)
}

/// Clusters are ordered by the time of their last backup, and the backups of one by their position
/// in its log: a late backup of a stale node is not the newest.
fn newest_first(mut candidates: Candidates, report: &dyn Fn(&str)) -> Candidates {
    let mut last_unix_ms = BTreeMap::<String, u64>::new();
    for (_, header) in &candidates {
        let last = last_unix_ms.entry(header.cluster_id.clone()).or_default();
        *last = header.created_unix_ms.max(*last);
    }
    candidates
        .sort_by_key(|(_, it)| Reverse((last_unix_ms.get(&it.cluster_id), it.term, it.index)));
    if last_unix_ms.len() > 1 {
        report("the folder has backups of several clusters. The newest of each, in order:");
        let clusters = candidates.chunk_by(|one, other| one.1.cluster_id == other.1.cluster_id);
        for (object, header) in clusters.filter_map(<[_]>::first) {
            report(&format!("  {}: {} keys", object.name(), header.keys));
        }
    }
    candidates
}
