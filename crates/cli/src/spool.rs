//! A list that may be larger than memory: it moves to an anonymous temporary file as it grows.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::SpooledTempFile;

use super::error::CliError;

const MEMORY_MAX_BYTES: usize = 4 << 20;

/// Where an element is in a [`Spool`].
pub(crate) type Offset = u64;

/// An append-only list. Each element is stored as its length, followed by its JSON.
pub(crate) struct Spool<T> {
    file: SpooledTempFile,
    end: Offset,
    element: PhantomData<T>,
}

impl<T: Serialize + DeserializeOwned> Spool<T> {
    pub(crate) fn new() -> Self {
        Self {
            file: SpooledTempFile::new(MEMORY_MAX_BYTES),
            end: 0,
            element: PhantomData,
        }
    }

    pub(crate) fn push(&mut self, element: &T) -> Result<Offset, CliError> {
        let offset = self.end;
        self.append(element).map_err(failed)?;
        Ok(offset)
    }

    pub(crate) fn get(&mut self, mut offset: Offset) -> Result<T, CliError> {
        self.read(&mut offset).map_err(failed)
    }

    /// All elements, in order.
    pub(crate) fn elements(&mut self) -> impl Iterator<Item = Result<T, CliError>> {
        let mut offset = 0;
        std::iter::from_fn(move || {
            (offset < self.end).then(|| self.read(&mut offset).map_err(failed))
        })
    }

    fn append(&mut self, element: &T) -> io::Result<()> {
        let json = serde_json::to_vec(element)?;
        let framed = [&json.len().to_le_bytes()[..], &json].concat();
        self.file.seek(SeekFrom::Start(self.end))?;
        self.file.write_all(&framed)?;
        self.end += framed.len() as u64;
        Ok(())
    }

    /// Reads the element at `offset`, and moves `offset` to the next one.
    fn read(&mut self, offset: &mut Offset) -> io::Result<T> {
        let mut length = [0; size_of::<usize>()];
        self.file.seek(SeekFrom::Start(*offset))?;
        self.file.read_exact(&mut length)?;
        let mut json = vec![0; usize::from_le_bytes(length)];
        self.file.read_exact(&mut json)?;
        *offset += (length.len() + json.len()) as u64;
        Ok(serde_json::from_slice(&json)?)
    }
}

pub(crate) fn failed(error: io::Error) -> CliError {
    CliError::io(
        "cannot use a temporary file; set TMPDIR to a directory with space",
        error,
    )
}
