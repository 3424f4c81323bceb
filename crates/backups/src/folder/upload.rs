//! Saves a full backup, which is verified while it is written.

use std::io::{self, BufReader, Read};

use bytes::Bytes;

use super::{Folder, Upload};
use crate::Error;
use crate::format::{self, BackupError, BackupSummary, ChunkReader};

impl Folder {
    /// Writes a full backup, if it is valid. Replaces a file of this name.
    ///
    /// # Errors
    /// After [`Error::Io`], the complete backup may exist.
    pub fn upload(
        &self,
        name: &str,
        chunks: impl Iterator<Item = io::Result<Bytes>>,
    ) -> Result<Uploaded, Error> {
        let failed = |error| Error::io("write", self.describe(name), error);
        let mut input = BufReader::new(ChunkReader::new(chunks));
        let header_lines = format::read_header_lines(&mut input);
        let header_lines = header_lines.map_err(|error| Error::Input(BackupError::Read(error)))?;
        let header = format::read_header(header_lines.as_slice()).map_err(Error::Input)?;
        let is_new = self.find(name)?.is_none();
        let mut upload = self
            .backend
            .start_upload(name, header.estimated_bytes())
            .map_err(failed)?;
        let input = header_lines.as_slice().chain(input);
        let mut copy = Tee {
            input,
            upload: &mut *upload,
            write_error: None,
        };
        let verified = format::verify(&mut copy);
        if let Some(error) = copy.write_error {
            return Err(failed(error));
        }
        verified.map_err(Error::Input)?;
        upload.complete().map_err(failed)?;
        Ok(Uploaded {
            folder: self.clone(),
            name: name.to_owned(),
            is_new,
        })
    }
}

/// Uploads what is read.
struct Tee<'a, R> {
    input: R,
    upload: &'a mut dyn Upload,
    write_error: Option<io::Error>,
}

impl<R: Read> Read for Tee<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        if let Err(error) = self.upload.write(buffer.split_at(length).0) {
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
    /// Verifies the copy in the store. Deletes a damaged one, unless it has replaced a file: perhaps
    /// only the read was damaged, and there may be no other backup.
    pub fn read_back(self) -> Result<BackupSummary, Error> {
        let Self {
            folder,
            name,
            is_new,
        } = self;
        let object = folder.find(&name)?.ok_or_else(|| Error::Empty {
            name: folder.describe(&name),
        })?;
        let copy = folder.verify(&object);
        if is_new && matches!(copy, Err(Error::Corrupt { .. })) {
            folder.delete(&[&name])?;
        }
        copy
    }
}
