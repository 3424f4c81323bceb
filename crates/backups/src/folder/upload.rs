//! Saves a full backup, which is verified while it is written.

use std::io::{self, BufReader, Read};

use bytes::Bytes;

use super::{Folder, Upload};
use crate::Error;
use crate::format::{self, BackupError, BackupSummary, ChunkReader, Encryptor};

impl Folder {
    /// Writes a full backup, if it is valid. Replaces a file of this name.
    ///
    /// # Errors
    /// [`Error::Input`] if `chunks` fails or is not a valid backup. Then nothing is saved.
    /// [`Error::Io`] if the folder fails. Then the complete backup may still exist.
    pub fn upload(
        &self,
        name: &str,
        chunks: impl Iterator<Item = io::Result<Bytes>>,
    ) -> Result<Uploaded, Error> {
        let failed = |error| Error::io("write", self.describe(name), error);
        let mut input = BufReader::new(ChunkReader::new(chunks));
        let header_lines = format::read_header_lines(&mut input)
            .map_err(|error| Error::Input(BackupError::Read(error)))?;
        let header = format::read_header(header_lines.as_slice()).map_err(Error::Input)?;

        let is_new = self.find(name)?.is_none();
        let mut upload = self
            .backend
            .start_upload(name, header.estimated_bytes())
            .map_err(failed)?;
        let mut tee = Tee {
            input: header_lines.as_slice().chain(input),
            upload: &mut *upload,
            encryptor: self.access.keys.encryptor(Some(name)).map_err(failed)?,
            write_error: None,
        };
        let verified = format::verify(&mut tee);
        if let Some(error) = tee.write_error {
            return Err(failed(error));
        }
        verified.map_err(Error::Input)?;
        let last_bytes = tee.encryptor.finish().map_err(failed)?;
        upload.write(&last_bytes).map_err(failed)?;
        upload.complete().map_err(failed)?;
        Ok(Uploaded {
            folder: self.clone(),
            name: name.to_owned(),
            is_new,
        })
    }
}

/// A reader that also writes everything that it reads to an upload.
struct Tee<'a, R> {
    input: R,
    upload: &'a mut dyn Upload,
    encryptor: Encryptor,
    /// Why the upload has failed. It is kept apart, so that it is not taken for bad input.
    write_error: Option<io::Error>,
}

impl<R: Read> Read for Tee<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        let (filled, _) = buffer.split_at(length);
        let encrypted = self.encryptor.push(filled);
        if let Err(error) = encrypted.and_then(|bytes| self.upload.write(&bytes)) {
            self.write_error = Some(error);
            return Err(io::Error::other("the upload has failed"));
        }
        Ok(length)
    }
}

/// A backup that was written, but not read back yet.
pub struct Uploaded {
    folder: Folder,
    name: String,
    is_new: bool,
}

impl Uploaded {
    /// Verifies the copy in the store. Deletes a damaged one, unless it has replaced a file:
    /// perhaps only the read was damaged, and there may be no other backup.
    ///
    /// # Errors
    /// [`Error::Empty`] if the copy is missing, [`Error::Corrupt`] if it is damaged, and
    /// [`Error::Io`] if it cannot be read or deleted.
    pub fn read_back(self) -> Result<BackupSummary, Error> {
        let Self {
            folder,
            name,
            is_new,
        } = self;
        let object = folder.find(&name)?.ok_or_else(|| Error::Empty {
            name: folder.describe(&name),
        })?;
        let verified = folder.verify(&object);
        if is_new && matches!(verified, Err(Error::Corrupt { .. })) {
            folder.delete(&[&name])?;
        }
        verified
    }
}
