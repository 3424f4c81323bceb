//! Keeps the values of an import: in memory while they are few, and then in a temporary file.

use std::io::{self, Read, Seek, SeekFrom, Write};

use bitacora_types::Value;
use tempfile::SpooledTempFile;

use super::error::CliError;

const MEMORY_MAX_BYTES: usize = 16 << 20;

/// Where a value is in a [`Spool`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Spooled {
    offset: u64,
    pub stored_len: usize,
    content_type_len: usize,
}

pub(super) struct Spool(SpooledTempFile);

impl Spool {
    pub(super) fn new() -> Self {
        Self(SpooledTempFile::new(MEMORY_MAX_BYTES))
    }

    pub(super) fn push(&mut self, value: &Value) -> Result<Spooled, CliError> {
        let (offset, bytes) =
            (self.0.seek(SeekFrom::End(0)).map_err(failed)?, value.stored_bytes());
        self.0.write_all(bytes).map_err(failed)?;
        Ok(Spooled {
            offset,
            stored_len: bytes.len(),
            content_type_len: value.content_type().len(),
        })
    }

    pub(super) fn get(&mut self, at: Spooled) -> Result<Value, CliError> {
        let mut bytes = vec![0; at.stored_len];
        self.0
            .seek(SeekFrom::Start(at.offset))
            .and_then(|_| self.0.read_exact(&mut bytes))
            .map_err(failed)?;
        Value::from_stored_bytes(&bytes, at.content_type_len)
            .map_err(io::Error::other)
            .map_err(failed)
    }
}

fn failed(error: io::Error) -> CliError {
    CliError::io("cannot use a temporary file; set TMPDIR to a directory with space", error)
}
