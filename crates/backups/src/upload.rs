//! Saves a backup as a multipart upload, which is invisible until it is complete.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bitacora_config::Location;
use bitacora_consensus::archive::backup::{BackupSummary, verify_chunks};
use bitacora_os::disk::{self, Disk, OpenMode, SystemDisk};
use bytes::Bytes;
use object_store::{MultipartUpload, ObjectStoreExt};

use crate::{Error, Folder};

/// The limits of S3 and GCS.
const PART_MIN_BYTES: u64 = 5 << 20;
const PARTS_MAX: u64 = 10_000;
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

impl Folder {
    /// Writes a backup of about `length` bytes, if it is valid. Replaces a file of this name.
    ///
    /// # Errors
    /// After [`Error::Io`], the complete backup may exist.
    pub fn upload(
        &self,
        name: &str,
        length: u64,
        chunks: impl Iterator<Item = io::Result<Bytes>>,
    ) -> Result<Uploaded, Error> {
        let failed = |error| Error::io("write", self.describe(name), error);
        let mut upload = Upload::start(self, name, length).map_err(failed)?;
        let is_new = self.find(name)?.is_none();
        let mut written = Ok(());
        let verified = verify_chunks(chunks.take_while(|chunk| {
            written = chunk.as_ref().map_or(Ok(()), |chunk| upload.write(chunk));
            written.is_ok()
        }));
        written.map_err(failed)?;
        verified.map_err(Error::Input)?;
        let completed = upload.complete();
        if let (Err(_), true, Location::Local(dir)) = (&completed, is_new, &self.location) {
            // If only the sync of the directory has failed, the file would count as a backup, but a
            // power loss could remove it.
            disk::remove_if_exists(&SystemDisk, &dir.join(name)).map_err(failed)?;
        }
        completed.map_err(failed)?;
        Ok(Uploaded { folder: self.clone(), name: name.to_owned(), is_new })
    }

    /// Removes what a crash has left of the uploads whose names have this prefix. In a bucket, only
    /// a lifecycle rule can do that.
    pub fn remove_incomplete(&self, prefix: &str) -> Result<(), Error> {
        let remove = |file: &PathBuf| disk::remove_if_exists(&SystemDisk, file);
        let removed = self.staged_files(prefix).and_then(|it| it.iter().try_for_each(remove));
        removed.map_err(|error| Error::io("remove incomplete files in", &self.location, error))
    }

    /// In a directory, `object_store` writes an upload to `NAME#NUMBER`, and hides it in listings.
    pub(crate) fn staged_files(&self, prefix: &str) -> io::Result<Vec<PathBuf>> {
        let Location::Local(dir) = &self.location else { return Ok(Vec::new()) };
        let is_staged = |name: &String| {
            name.rsplit_once('#')
                .is_some_and(|(name, id)| name.starts_with(prefix) && id.parse::<u64>().is_ok())
        };
        Ok(SystemDisk.list(dir)?.into_iter().filter(is_staged).map(|it| dir.join(it)).collect())
    }
}

/// A backup that was written, but not read back yet.
pub struct Uploaded {
    folder: Folder,
    name: String,
    is_new: bool,
}

impl Uploaded {
    /// Verifies the copy in the store. Deletes a damaged one, unless it has replaced a file: perhaps
    /// only the read was damaged, and there may be no other backup.
    pub fn read_back(self) -> Result<BackupSummary, Error> {
        let Self { folder, name, is_new } = self;
        let object =
            folder.find(&name)?.ok_or_else(|| Error::Empty { name: folder.describe(&name) })?;
        let copy = folder.verify(&object);
        if is_new && matches!(copy, Err(Error::Corrupt { .. })) {
            folder.delete(&object)?;
        }
        copy
    }
}

/// Aborted if it is dropped before it is complete.
struct Upload<'a> {
    folder: &'a Folder,
    name: &'a str,
    multipart: Box<dyn MultipartUpload>,
    part: Vec<u8>,
    /// Some stores require the same size for all parts but the last.
    part_bytes: usize,
    is_complete: bool,
}

impl<'a> Upload<'a> {
    fn start(folder: &'a Folder, name: &'a str, length: u64) -> io::Result<Self> {
        if let Location::Local(dir) = &folder.location {
            disk::check_free_space(&SystemDisk, dir, length)?;
        }
        let part_bytes = length.div_ceil(PARTS_MAX).max(PART_MIN_BYTES);
        let part_bytes = usize::try_from(part_bytes).map_err(io::Error::other)?;
        let multipart =
            folder.wait(async { folder.store.put_multipart(&folder.path(name)?).await })?;
        Ok(Self { folder, name, multipart, part: Vec::new(), part_bytes, is_complete: false })
    }

    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.part.len() == self.part_bytes {
                self.send_part()?;
            }
            let (now, rest) = bytes.split_at(bytes.len().min(self.part_bytes - self.part.len()));
            self.part.extend_from_slice(now);
            bytes = rest;
        }
        Ok(())
    }

    fn send_part(&mut self) -> io::Result<()> {
        let part = std::mem::take(&mut self.part);
        self.folder.wait(self.multipart.put_part(part.into()))?;
        // One large sync at the end would stall the syncs of a log on the same disk.
        for file in self.folder.staged_files(self.name)? {
            if let Ok(file) = SystemDisk.open(&file, OpenMode::Read) {
                file.sync_data()?;
            }
        }
        Ok(())
    }

    fn complete(mut self) -> io::Result<()> {
        self.send_part()?;
        self.folder.wait(self.multipart.complete())?;
        self.is_complete = true;
        Ok(())
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }
        let abort = async { tokio::time::timeout(ABORT_TIMEOUT, self.multipart.abort()).await };
        // If this fails, the parts stay invisible.
        let _ = self.folder.runtime.block_on(abort);
    }
}
