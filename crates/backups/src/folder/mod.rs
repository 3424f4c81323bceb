//! A folder of backups: a directory, or a prefix in a bucket. It encrypts what it writes, and
//! decrypts what it reads.

mod bucket;
mod directory;
mod marks;
mod upload;

use std::io::{self, Cursor, Read};
use std::path::Path;
use std::sync::Arc;

use bitacora_config::{Location, MEMORY_MIN_BYTES};
use bitacora_os::{Os, disk};
use bitacora_tasks::StopToken;
use bitacora_types::NodeName;
use bytes::Bytes;

pub use self::upload::Uploaded;

use self::bucket::Bucket;
use self::directory::Directory;
pub(crate) use self::directory::incomplete_target;
pub(crate) use self::marks::Mark;
use crate::Error;
use crate::format::{
    self, BackupError, BackupHeader, BackupSummary, ExpectedName, Keys, Note, NoteName, PlainText,
    is_scheduled,
};

/// The prefix of the files that [`Folder::probe`] writes. Listings leave them out.
pub const PROBE_PREFIX: &str = ".probe-";

/// At most this many files are downloaded at a time.
const BATCH_FILES: usize = 16;
/// At most this many bytes are downloaded at a time. A larger file is read as a stream.
const BATCH_BYTES: u64 = 5 << 20;

/// What is needed to read and write backups.
#[derive(Clone)]
pub struct Access {
    pub os: Os,
    /// Once it is requested, long calls fail.
    pub stop: StopToken,
    pub keys: Arc<Keys>,
    /// The memory limit of this process.
    pub memory_max_bytes: u64,
}

impl Access {
    /// Reads the key file, if there is one.
    ///
    /// # Errors
    /// [`Error::Io`] if it is unreadable or not valid.
    pub fn new(
        os: &Os,
        stop: &StopToken,
        key_file: Option<&Path>,
        memory_max_bytes: u64,
    ) -> Result<Self, Error> {
        let keys = match key_file {
            Some(path) => Keys::read(&*os.disk, path)
                .map_err(|error| Error::io("use the key file", path.display(), error))?,
            None => Keys::default(),
        };
        Ok(Self {
            os: os.clone(),
            stop: stop.clone(),
            keys: Arc::new(keys),
            memory_max_bytes: memory_max_bytes.max(MEMORY_MIN_BYTES),
        })
    }

    /// The limit on a block of a segment. It is three times the largest request that a node with
    /// this memory accepts.
    pub(crate) const fn block_max_bytes(&self) -> u64 {
        self.memory_max_bytes / 8
    }

    /// The limit on what compressed data adds to the memory of a restore. It is twice the largest
    /// index of a node with this memory.
    pub(crate) const fn expanded_max_bytes(&self) -> u64 {
        self.memory_max_bytes / 2
    }
}

/// A file in a [`Folder`], or in one of its subfolders.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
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
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The files, in the order of their names.
    pub objects: Vec<Object>,
    pub folders: Vec<String>,
    /// Symbolic links without a target, which may be on a volume that is not mounted.
    pub broken_links: Vec<String>,
    /// They are not among `objects`, and a folder that has only marks is empty.
    pub(crate) marks: Vec<Mark>,
}

impl Listing {
    pub const fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.folders.is_empty() && self.broken_links.is_empty()
    }

    /// The names of the files. A bucket may list subfolders that are gone.
    pub(crate) fn file_names(&self) -> impl Iterator<Item = &str> {
        let files = self.objects.iter().map(Object::name);
        files.chain(self.broken_links.iter().map(String::as_str))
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

    /// Like [`Self::put`], but may use the space that is reserved for the nodes.
    fn put_into_reserve(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.put(path, bytes)
    }

    /// The space for backups if `freed_bytes` were deleted. `None` if it is unknown.
    fn space_bytes(&self, _freed_bytes: u64) -> Option<u64> {
        None
    }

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
    pub(crate) access: Access,
    backend: Arc<dyn Backend>,
}

impl Folder {
    /// Opens an existing folder. The credentials for a bucket come from the environment variables
    /// of its provider.
    ///
    /// # Errors
    /// The directory does not exist, or a variable is not valid. No request is sent yet.
    pub fn open(location: &Location, access: &Access) -> Result<Self, Error> {
        Self::connect(location, access, 0)
    }

    /// Whether a leader has written to `location`. A missing directory has no head.
    ///
    /// # Errors
    /// [`Error::Io`] if the folder cannot be listed.
    pub fn has_head(location: &Location, access: &Access) -> Result<bool, Error> {
        match Self::open_if_exists(location, access, 0)? {
            Some(folder) => Ok(folder.list()?.file_names().any(is_scheduled)),
            None => Ok(false),
        }
    }

    /// Like [`Self::open`], but returns `None` for a missing directory. A write to a directory fails
    /// if it would leave less than `reserve_bytes` free.
    pub(crate) fn open_if_exists(
        location: &Location,
        access: &Access,
        reserve_bytes: u64,
    ) -> Result<Option<Self>, Error> {
        match Self::connect(location, access, reserve_bytes) {
            Err(Error::Io { source, .. })
                if source.kind() == io::ErrorKind::NotFound
                    && matches!(location, Location::Local(_)) =>
            {
                Ok(None)
            }
            folder => folder.map(Some),
        }
    }

    /// Like [`Self::open_if_exists`], but creates a missing directory durably. Never creates a bucket.
    pub(crate) fn create(
        location: &Location,
        access: &Access,
        reserve_bytes: u64,
    ) -> Result<Self, Error> {
        if let Location::Local(dir) = location {
            let failed = |error| Error::io("create", location, error);
            access.os.disk.create_dir_all(dir).map_err(failed)?;
            disk::sync_ancestors(&*access.os.disk, dir).map_err(failed)?;
        }
        Self::connect(location, access, reserve_bytes)
    }

    fn connect(location: &Location, access: &Access, reserve_bytes: u64) -> Result<Self, Error> {
        let Access { os, stop, .. } = access;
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
            access: access.clone(),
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
        listing.objects.retain(|object| {
            let mark = Mark::parse(object.name());
            let is_listed = mark.is_none() && !object.name().starts_with(PROBE_PREFIX);
            listing.marks.extend(mark);
            is_listed
        });
        listing
            .objects
            .sort_by(|one, other| one.path.cmp(&other.path));
        listing.folders.sort();
        listing.marks.sort();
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

    pub(crate) fn put(&self, path: &str, bytes: &[u8]) -> Result<(), Error> {
        let file = self.access.keys.encrypt(path, bytes);
        file.and_then(|file| self.backend.put(path, file))
            .map_err(|error| Error::io("write", self.describe(path), error))
    }

    /// Also writes to a directory that is too full for backups, whose lineage must stay true.
    pub(crate) fn put_note(&self, name: &NoteName, note: &Note) -> Result<(), Error> {
        let path = name.to_string();
        note.encode()
            .and_then(|bytes| self.access.keys.encrypt(&path, &bytes))
            .and_then(|file| self.backend.put_into_reserve(&path, file))
            .map_err(|error| Error::io("write", self.describe(&path), error))
    }

    pub(crate) fn space_bytes(&self, freed_bytes: u64) -> Option<u64> {
        self.backend.space_bytes(freed_bytes)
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

    /// The bytes of a file as they are stored.
    pub(crate) fn read_raw(&self, object: &Object) -> io::Result<Box<dyn Read>> {
        self.backend.open(object)
    }

    pub(crate) fn read(&self, object: &Object) -> Result<PlainText, Error> {
        self.decrypt(object, self.read_raw(object))
    }

    /// Opens these files in order. Small ones are downloaded ahead, concurrently.
    pub(crate) fn read_each<'a>(
        &'a self,
        objects: impl Iterator<Item = &'a Object>,
    ) -> impl Iterator<Item = Result<PlainText, Error>> {
        batches(objects).flat_map(|batch| {
            if let [object] = *batch
                && object.size_bytes > BATCH_BYTES
            {
                return vec![self.read(object)];
            }
            let files = self.backend.read_all(&batch).into_iter().zip(batch);
            files
                .map(|(bytes, object)| self.decrypt(object, bytes.map(Cursor::new)))
                .collect()
        })
    }

    fn decrypt(
        &self,
        object: &Object,
        file: io::Result<impl Read + 'static>,
    ) -> Result<PlainText, Error> {
        let name = ExpectedName::Listed(&object.path);
        file.map_err(BackupError::Read)
            .and_then(|file| self.access.keys.decrypt(file, name))
            .map_err(self.decoding(object))
    }

    /// Classifies the errors from decoding this file.
    pub(crate) fn decoding(&self, object: &Object) -> impl Fn(BackupError) -> Error {
        |error| Error::decoding(self.describe(&object.path), error)
    }

    /// Reads only the header of a full backup.
    ///
    /// # Errors
    /// [`Error::Io`] if the file cannot be read, [`Error::Corrupt`] if it does not begin with an
    /// intact header, [`Error::Key`] if the keys do not accept it, and [`Error::Unsupported`] if
    /// this release cannot read its version.
    pub fn read_header(&self, object: &Object) -> Result<BackupHeader, Error> {
        format::read_header(self.read(object)?.reader).map_err(self.decoding(object))
    }

    /// Reads and checks a whole full backup.
    pub(crate) fn verify(&self, object: &Object) -> Result<BackupSummary, Error> {
        format::verify(self.read(object)?.reader).map_err(self.decoding(object))
    }
}

/// Groups files into batches that are downloaded together.
fn batches<'a>(objects: impl Iterator<Item = &'a Object>) -> impl Iterator<Item = Vec<&'a Object>> {
    let mut objects = objects.peekable();
    std::iter::from_fn(move || {
        let first = objects.next()?;
        let mut bytes = first.size_bytes;
        let mut batch = vec![first];
        while batch.len() < BATCH_FILES
            && let Some(object) =
                objects.next_if(|next| bytes.saturating_add(next.size_bytes) <= BATCH_BYTES)
        {
            bytes += object.size_bytes;
            batch.push(object);
        }
        Some(batch)
    })
}

fn join(folder: &str, name: &str) -> String {
    if folder.is_empty() {
        name.to_owned()
    } else {
        format!("{folder}/{name}")
    }
}
