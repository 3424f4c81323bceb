//! Decodes what a restore takes: a backup, or a snapshot of etcd.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use bitacora_consensus::archive::backup::{BackupError, VerifiedBackup};
use bitacora_consensus::archive::restore::{WrongClock, restored_index};
use bitacora_etcd_snapshot::{self as etcd, Import};
use bitacora_state::{State, ValueSink};
use bitacora_types::Index;

use crate::{Error, Source};

/// A file that was read and verified.
pub enum Archive<B = VerifiedBackup> {
    Backup(B),
    Etcd(Box<Import>),
}

/// Whether a snapshot of etcd must end with its hash. A backup is always verified.
#[derive(Clone, Copy)]
pub enum HashCheck {
    Required,
    Skipped,
}

/// Reads and checks a backup, with or without loading its state.
type Decode<B> = fn(&mut dyn BufRead, &mut dyn ValueSink) -> Result<B, BackupError>;

impl<B> Archive<B> {
    /// Reads and checks a whole file. An etcd snapshot that cannot seek is copied to `temp_dir`.
    pub fn read(
        Source { name, mut reader, file, .. }: Source,
        hash_check: HashCheck,
        (values, temp_dir): (&mut dyn ValueSink, &Path),
        decode: Decode<B>,
    ) -> Result<Self, Error> {
        let mut start = Vec::new();
        let read = reader.by_ref().take(etcd::SIGNATURE_BYTES as u64).read_to_end(&mut start);
        read.map_err(|error| Error::io("read", &name, error))?;
        let reader = start.as_slice().chain(reader);
        if !etcd::has_signature(&start) {
            let decoded = decode(&mut BufReader::with_capacity(1 << 20, reader), values);
            return decoded.map(Self::Backup).map_err(|error| Error::decoding(name, error));
        }
        let file = file.map_or_else(|| copy_to_temp_file(reader, temp_dir), Ok);
        let file = file.map_err(|it| Error::io("copy the snapshot to", temp_dir.display(), it))?;
        let imported = match hash_check {
            HashCheck::Required => etcd::import(file, values),
            HashCheck::Skipped => etcd::import_unverified(file, values),
        };
        imported.map(Box::new).map(Self::Etcd).map_err(|error| {
            let reason = error.to_string();
            match error {
                etcd::Error::Read(error) => Error::io("read", name, error),
                etcd::Error::Store(error) => Error::data_dir(error),
                etcd::Error::Corrupt(_) | etcd::Error::NoHash => Error::Corrupt { name, reason },
                etcd::Error::Unsupported { .. } => Error::Unsupported { name, reason },
            }
        })
    }
}

impl Archive {
    pub const fn state(&self) -> &State {
        match self {
            Self::Backup(backup) => &backup.state,
            Self::Etcd(import) => &import.state,
        }
    }

    /// The index after which a cluster continues that is restored now.
    pub fn restored_index(&self, now_unix_ms: u64) -> Result<Index, WrongClock> {
        match self {
            Self::Backup(VerifiedBackup { header, .. }) => {
                restored_index(Index::new(header.index), header.created_unix_ms, now_unix_ms)
            }
            // A snapshot of etcd has no date.
            Self::Etcd(import) => restored_index(import.revision, now_unix_ms, now_unix_ms),
        }
    }
}

fn copy_to_temp_file(mut reader: impl Read, dir: &Path) -> io::Result<File> {
    let mut copy = tempfile::tempfile_in(dir)?;
    io::copy(&mut reader, &mut copy).map(|_| copy)
}
