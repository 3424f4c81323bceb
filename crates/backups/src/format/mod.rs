//! The formats of the files in a folder. `docs/internals/formats.md` specifies the bytes.
//!
//! Each file begins with one line of JSON, for people and programs, and a line with its CRC-32C.
//!
//! # Invariants
//! - A file with a flipped, missing or additional byte is refused.

mod blocks;
mod encryption;
mod full;
mod names;
mod note;
mod segment;

use std::io::{self, BufRead, Read};

use bitacora_state::command::{Format, UnsupportedFormat};
use bitacora_state::snapshot::SnapshotError;
use bytes::{Buf, Bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::encryption::{Encryptor, Keys};
pub(crate) use self::encryption::{ExpectedName, PlainText};
pub use self::full::{
    Backup, BackupHeader, BackupSummary, Content, read_header, verify, verify_chunks,
};
pub(crate) use self::full::{Basis, import};
pub(crate) use self::names::{INDEX_LIMIT, NoteName, is_scheduled};
pub use self::names::{NameForm, RunName, SegmentName, TimeSpan};
pub(crate) use self::note::{Choice, Closed, LineageNote, NOTE_TIMELINES_MAX, Note};
pub(crate) use self::segment::{Segment, SegmentHeader, SegmentReader, entry_digest};

/// Maximum length of a line of the header.
const LINE_MAX_BYTES: u64 = 8 << 20;
/// The JSON of the removals of one restore. With the rest of its note, it fits into a line.
pub(crate) const REMOVALS_MAX_BYTES: usize = 6 << 20;

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// It cannot be read.
    #[error("the backup cannot be read: {0}")]
    Read(#[from] io::Error),
    /// It is not a backup.
    #[error("this is not a backup made by bitacora")]
    NotABackup,
    /// Its bytes are not as they were written.
    #[error("the backup is corrupt: {0}")]
    Corrupt(String),
    /// This release cannot read its format.
    #[error("the backup has {0}")]
    Format(#[from] UnsupportedFormat),
    /// The keys or the history are invalid, or were written by a newer release.
    #[error("the backup cannot be read: {0}")]
    Snapshot(#[from] SnapshotError),
    /// The header and the content are valid, but do not belong together.
    #[error("the backup is corrupt: the {0} in its header does not match its content")]
    Mismatch(&'static str),
    /// It is valid, but has the name of another file.
    #[error("its content does not match its name")]
    Misnamed,
    /// The given keys do not accept it.
    #[error("{0}")]
    Key(String),
    /// It is forged, or is from nodes with more memory.
    #[error(
        "it needs more memory than the limit allows. If you trust it, raise BITACORA_MEMORY_MAX_BYTES"
    )]
    TooLarge,
}

impl BackupError {
    fn corrupt(reason: impl std::fmt::Display) -> Self {
        Self::Corrupt(reason.to_string())
    }

    /// Tells a failed authentication, which a reader can only report as an [`io::Error`], from a
    /// failure of the disk or the network.
    pub(crate) fn of_reader(error: io::Error) -> Self {
        error.downcast().unwrap_or_else(Self::Read)
    }

    /// Whether the content is corrupt, as opposed to unreadable or in an unsupported format.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Read(_) | Self::Format(_) | Self::Key(_) | Self::TooLarge => false,
            Self::Snapshot(error) => !matches!(
                error,
                SnapshotError::Read(_) | SnapshotError::Store(_) | SnapshotError::Format(_)
            ),
            Self::NotABackup | Self::Corrupt(_) | Self::Mismatch(_) | Self::Misnamed => true,
        }
    }
}

/// The fields with which a header begins in every version.
#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    format: String,
    version: u64,
    #[serde(flatten)]
    fields: T,
}

fn encode_header(format: &str, version: Format, fields: &impl Serialize) -> io::Result<Bytes> {
    let header = Versioned {
        format: format.to_owned(),
        version: version.get().into(),
        fields,
    };
    let line = serde_json::to_string(&header)?;
    if line.len() as u64 >= LINE_MAX_BYTES {
        return Err(io::Error::other("its header would be too long to be read"));
    }
    Ok(format!("{line}\n{:08x}\n", crc32c::crc32c(line.as_bytes())).into())
}

/// Reads the two lines of a header, with their newlines. They are not checked.
pub(crate) fn read_header_lines(reader: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut lines = Vec::new();
    for _ in 0..2 {
        reader
            .by_ref()
            .take(LINE_MAX_BYTES)
            .read_until(b'\n', &mut lines)?;
    }
    Ok(lines)
}

/// How each file of a format begins.
fn signature(format: &str) -> String {
    format!("{{\"format\":\"{format}\"")
}

fn decode_header<T: DeserializeOwned>(format: &str, lines: &[u8]) -> Result<T, BackupError> {
    if !lines.starts_with(signature(format).as_bytes()) {
        return Err(BackupError::NotABackup);
    }
    let line_len = lines
        .iter()
        .position(|byte| *byte == b'\n')
        .unwrap_or(lines.len());
    let (line, checksum) = lines.split_at(line_len);
    if checksum != format!("\n{:08x}\n", crc32c::crc32c(line)).as_bytes() {
        return Err(BackupError::corrupt(
            "the checksum of its header does not match",
        ));
    }
    // The version is checked first, because the header of a newer one may have other fields.
    let common: Versioned<()> = serde_json::from_slice(line).map_err(BackupError::corrupt)?;
    Format::supported(common.version)?;
    let header: Versioned<T> = serde_json::from_slice(line).map_err(BackupError::corrupt)?;
    Ok(header.fields)
}

fn expect_end(mut reader: impl BufRead) -> Result<(), BackupError> {
    if reader.fill_buf()?.is_empty() {
        Ok(())
    } else {
        Err(BackupError::corrupt("it has additional bytes at its end"))
    }
}

/// Reads a series of chunks as one stream.
pub(crate) struct ChunkReader<I> {
    current: Bytes,
    rest: I,
}

impl<I> ChunkReader<I> {
    pub(crate) const fn new(chunks: I) -> Self {
        Self {
            current: Bytes::new(),
            rest: chunks,
        }
    }
}

impl<I: Iterator<Item = io::Result<Bytes>>> Read for ChunkReader<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty()
            && let Some(chunk) = self.rest.next()
        {
            self.current = chunk?;
        }
        (&mut self.current).reader().read(buffer)
    }
}

#[cfg(test)]
pub(crate) use self::blocks::decompress_all;
