//! A folder of backups: a directory, or a prefix in a bucket.

mod bucket;
mod directory;
mod upload;

use std::io::{self, BufReader, Read};
use std::sync::Arc;

use bitacora_config::Location;
use bitacora_os::{Os, disk};
use bitacora_tasks::StopToken;
use bitacora_types::NodeName;
use bytes::Bytes;

pub use self::upload::Uploaded;

use self::bucket::Bucket;
use self::directory::Directory;
pub(crate) use self::directory::incomplete_target;
use crate::Error;
use crate::format::{self, BackupHeader, BackupSummary};

/// The prefix of the files that [`Folder::probe`] writes. Listings leave them out.
pub const PROBE_PREFIX: &str = ".probe-";

/// A file in a [`Folder`], or in one of its subfolders.
#[derive(Debug, Clone)]
pub struct Object {
    /// Relative to the folder.
    pub path: String,
    pub size_bytes: u64,
    /// When it was written, by the clock of the store.
    pub modified_unix_ms: u64,
    /// Changes when the file is replaced.
    e_tag: Option<String>,
}

impl Object {
    /// Whether this is an upload to a directory that is running, or was interrupted.
    pub fn is_incomplete(&self) -> bool {
        incomplete_target(self.name()).is_some()
    }

    pub fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

/// What a folder contains.
#[derive(Debug, Default)]
pub struct Listing {
    /// The files, in the order of their names.
    pub objects: Vec<Object>,
    pub folders: Vec<String>,
    /// Symbolic links without a target, which may be on a volume that is not mounted.
    pub broken_links: Vec<String>,
}

impl Listing {
    pub const fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.folders.is_empty() && self.broken_links.is_empty()
    }
}

/// The storage behind a [`Folder`]. Paths are relative to the folder, which itself has the empty
/// path.
trait Backend: Send + Sync {
    /// A subfolder that does not exist is empty.
    fn list(&self, folder: &str) -> io::Result<Listing>;

    fn find(&self, path: &str) -> io::Result<Option<Object>>;

    /// The reader never mixes two versions of a file.
    fn open(&self, object: &Object) -> io::Result<Box<dyn Read>>;

    /// Reads small files, perhaps concurrently.
    fn read_all(&self, objects: &[&Object]) -> Vec<io::Result<Bytes>>;

    /// Writes a small file durably and atomically. After an error, it may still appear.
    fn put(&self, path: &str, bytes: Bytes) -> io::Result<()>;

    /// Like [`Self::put`], for a large file.
    fn start_upload(&self, path: &str, estimated_bytes: u64) -> io::Result<Box<dyn Upload + '_>>;

    fn create_folder(&self, path: &str) -> io::Result<()>;

    /// Succeeds for a file that does not exist.
    fn delete(&self, paths: &[&str]) -> io::Result<()>;

    /// Removes a subfolder whose files were deleted.
    fn delete_folder(&self, path: &str) -> io::Result<()>;
}

/// A file that is invisible until it is complete. Dropping it aborts the upload.
trait Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;

    fn complete(&mut self) -> io::Result<()>;
}

/// A folder of backups. Clones share its connections.
#[derive(Clone)]
pub struct Folder {
    pub(crate) location: Location,
    backend: Arc<dyn Backend>,
}

impl Folder {
    /// Opens an existing folder. The credentials for a bucket come from the environment variables
    /// of its provider. Once `stop` is requested, long calls fail.
    ///
    /// # Errors
    /// The directory does not exist, or a variable is not valid. No request is sent yet.
    pub fn open(location: &Location, os: &Os, stop: &StopToken) -> Result<Self, Error> {
        Self::connect(location, os, stop, 0)
    }

    /// Like [`Self::open`], but creates a missing directory durably. Never creates a bucket. A
    /// write to a directory fails if it would leave less than `reserve_bytes` free.
    pub(crate) fn create(
        location: &Location,
        os: &Os,
        stop: &StopToken,
        reserve_bytes: u64,
    ) -> Result<Self, Error> {
        if let Location::Local(dir) = location {
            let failed = |error| Error::io("create", location, error);
            os.disk.create_dir_all(dir).map_err(failed)?;
            disk::sync_ancestors(&*os.disk, dir).map_err(failed)?;
        }
        Self::connect(location, os, stop, reserve_bytes)
    }

    fn connect(
        location: &Location,
        os: &Os,
        stop: &StopToken,
        reserve_bytes: u64,
    ) -> Result<Self, Error> {
        let failed = |error| Error::io("open", location, error);
        let backend: Arc<dyn Backend> = match location {
            Location::Local(dir) => {
                Arc::new(Directory::open(dir, os, stop, reserve_bytes).map_err(failed)?)
            }
            Location::Remote {
                provider,
                bucket,
                path,
            } => Arc::new(Bucket::connect(*provider, bucket, path, stop).map_err(failed)?),
        };
        Ok(Self {
            location: location.clone(),
            backend,
        })
    }

    /// The path or the URL of a file, for messages.
    pub fn describe(&self, path: &str) -> String {
        format!("{}/{path}", self.location.to_string().trim_end_matches('/'))
    }

    /// Lists the folder, but not its subfolders.
    ///
    /// # Errors
    /// [`Error::Io`] if the disk or the store fails.
    pub fn list(&self) -> Result<Listing, Error> {
        self.list_with(None)
    }

    /// Like [`Self::list`], but also fails if the listing lacks `known`, the name of a file that
    /// was just written.
    pub(crate) fn list_with(&self, known: Option<&str>) -> Result<Listing, Error> {
        let failed = |error| Error::io("list", &self.location, error);
        let mut listing = self.backend.list("").map_err(failed)?;
        if let Some(name) = known
            && !listing.objects.iter().any(|object| object.name() == name)
        {
            return Err(failed(io::Error::other(
                "a file that was just written is missing. Check the endpoint, and that no object \
                 has the name of the folder",
            )));
        }
        listing
            .objects
            .retain(|object| !object.name().starts_with(PROBE_PREFIX));
        listing
            .objects
            .sort_by(|one, other| one.path.cmp(&other.path));
        // A new file system has this directory.
        listing.folders.retain(|name| name != "lost+found");
        Ok(listing)
    }

    pub(crate) fn list_subfolder(&self, name: &str) -> Result<Vec<Object>, Error> {
        let listing = self
            .backend
            .list(name)
            .map_err(|error| Error::io("list", self.describe(name), error))?;
        Ok(listing.objects)
    }

    /// Checks that the folder is usable: writes an empty file, lists the folder, and deletes the
    /// file. Returns that listing.
    ///
    /// # Errors
    /// [`Error::Io`] if the write or the listing fails, or if the listing lacks the file. A failed
    /// delete is only logged.
    pub fn probe(&self, node: &NodeName) -> Result<Listing, Error> {
        let name = format!("{PROBE_PREFIX}{node}");
        self.backend
            .put(&name, Bytes::new())
            .map_err(|error| Error::io("write to", &self.location, error))?;
        let listing = self.list_with(Some(&name));
        // A bucket may forbid deletes on purpose. Backups and restores still work.
        if let Err(error) = self.delete(&[&name]) {
            tracing::warn!(event = "backup_not_deleted", %error, "old backups cannot be deleted");
        }
        listing
    }

    /// The file with this path, if there is one.
    ///
    /// # Errors
    /// [`Error::Io`] if the disk or the store cannot tell whether the file exists.
    pub fn find(&self, path: &str) -> Result<Option<Object>, Error> {
        self.backend
            .find(path)
            .map_err(|error| Error::io("read", self.describe(path), error))
    }

    pub(crate) fn put(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        self.backend
            .put(path, bytes)
            .map_err(|error| Error::io("write", self.describe(path), error))
    }

    pub(crate) fn create_folder(&self, name: &str) -> Result<(), Error> {
        self.backend
            .create_folder(name)
            .map_err(|error| Error::io("create", self.describe(name), error))
    }

    pub(crate) fn delete(&self, paths: &[&str]) -> Result<(), Error> {
        let Some(first) = paths.first() else {
            return Ok(());
        };
        self.backend
            .delete(paths)
            .map_err(|error| Error::io("delete", self.describe(first), error))
    }

    /// Deletes a subfolder with all its files.
    pub(crate) fn delete_folder(&self, name: &str) -> Result<(), Error> {
        let objects = self.list_subfolder(name)?;
        let paths: Vec<_> = objects.iter().map(|object| object.path.as_str()).collect();
        self.delete(&paths)?;
        self.backend
            .delete_folder(name)
            .map_err(|error| Error::io("delete", self.describe(name), error))
    }

    pub(crate) fn read(&self, object: &Object) -> Result<Box<dyn Read>, Error> {
        self.backend
            .open(object)
            .map_err(|error| self.read_error(object, error))
    }

    /// Reads small files. The results are in the order of `objects`.
    pub(crate) fn read_all(&self, objects: &[&Object]) -> Vec<Result<Bytes, Error>> {
        self.backend
            .read_all(objects)
            .into_iter()
            .zip(objects)
            .map(|(result, object)| result.map_err(|error| self.read_error(object, error)))
            .collect()
    }

    fn read_error(&self, object: &Object, error: io::Error) -> Error {
        Error::io("read", self.describe(&object.path), error)
    }

    /// Reads only the header of a full backup.
    ///
    /// # Errors
    /// [`Error::Io`] if the file cannot be read, [`Error::Corrupt`] if it does not begin with an
    /// intact header, and [`Error::Unsupported`] if this release cannot read its version.
    pub fn read_header(&self, object: &Object) -> Result<BackupHeader, Error> {
        let reader = BufReader::new(self.read(object)?);
        format::read_header(reader)
            .map_err(|error| Error::decoding(self.describe(&object.path), error))
    }

    /// Reads and checks a whole full backup.
    pub(crate) fn verify(&self, object: &Object) -> Result<BackupSummary, Error> {
        let reader = self.read(object)?;
        format::verify(reader).map_err(|error| Error::decoding(self.describe(&object.path), error))
    }
}

fn join(folder: &str, name: &str) -> String {
    if folder.is_empty() {
        name.to_owned()
    } else {
        format!("{folder}/{name}")
    }
}
