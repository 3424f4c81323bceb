//! Reads what `restore` and `backup verify` take: a backup, or a snapshot of etcd.

use std::fs::{File, Metadata};
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Seek};
use std::path::{Path, PathBuf};

use bitacora_cli::error::CliError;
use bitacora_cli::output;
use bitacora_cli::progress::Progress;
use bitacora_consensus::archive::backup::{BackupError, SnapshotError, VerifiedBackup};
use bitacora_etcd_snapshot::{self as etcd, Import};

use bitacora_state::{State, ValueSink};
use clap::builder::{PathBufValueParser, TypedValueParser};
use serde_json::{Value as Json, json};

/// A file that was read and verified.
pub(super) enum Archive<B = VerifiedBackup> {
    Backup(B),
    Etcd(Box<Import>),
}

/// Whether a snapshot of etcd must end with its hash. A backup is always verified.
#[derive(Clone, Copy)]
pub(super) enum HashCheck {
    Required,
    Skipped,
}

impl HashCheck {
    fn import(
        self,
        file: impl Read + Seek,
        values: &mut dyn ValueSink,
    ) -> Result<Import, etcd::Error> {
        match self {
            Self::Required => etcd::import(file, values),
            Self::Skipped => etcd::import_unverified(file, values),
        }
    }
}

/// Reads and checks a backup, with or without loading its state.
type Decode<B> = fn(&mut dyn BufRead, &mut dyn ValueSink) -> Result<B, BackupError>;

impl<B> Archive<B> {
    /// Reads and checks a whole file, or stdin. An etcd snapshot from a pipe is copied to `temp_dir`.
    pub(super) fn read(
        path: &Path,
        hash_check: HashCheck,
        (values, temp_dir): (&mut dyn ValueSink, &Path),
        decode: Decode<B>,
    ) -> Result<Self, CliError> {
        let failed = |error| read_error(path, error);
        if is_stdio(path) && io::stdin().is_terminal() {
            output::print_stderr("reading a backup from stdin");
        }
        let file = (!is_stdio(path)).then(|| File::open(path)).transpose().map_err(failed)?;
        let mut reader: Box<dyn Read> =
            file.as_ref().map_or_else(|| Box::new(io::stdin().lock()) as _, |it| Box::new(it) as _);
        let mut start = Vec::new();
        reader
            .by_ref()
            .take(etcd::SIGNATURE_BYTES as u64)
            .read_to_end(&mut start)
            .map_err(failed)?;
        let metadata = file.as_ref().and_then(|it| it.metadata().ok());
        let length = metadata.filter(Metadata::is_file).map(|it| it.len());
        if !etcd::has_signature(&start) {
            return read_backup(path, start.as_slice().chain(reader), length, |it| {
                decode(it, values)
            })
            .map(Self::Backup);
        }
        let imported = if let Some(file) = file.as_ref().filter(|_| length.is_some()) {
            hash_check.import(file, values)
        } else {
            // A pipe cannot seek.
            let copy = tempfile::tempfile_in(temp_dir).and_then(|mut copy| {
                io::copy(&mut start.as_slice().chain(reader), &mut copy).map(|_| copy)
            });
            let failed = |error| {
                CliError::io(format!("cannot copy the snapshot to {}", temp_dir.display()), error)
            };
            hash_check.import(copy.map_err(failed)?, values)
        };
        imported.map(Box::new).map(Self::Etcd).map_err(|error| match error {
            etcd::Error::Read(error) => failed(error),
            etcd::Error::Store(error) => store_error(error),
            etcd::Error::Corrupt(_) | etcd::Error::NoHash => corrupt(path, &error),
            etcd::Error::Unsupported { .. } => {
                CliError::Other(format!("{}: {error}", display_name(path)))
            }
        })
    }
}

impl Archive {
    pub(super) const fn state(&self) -> &State {
        match self {
            Self::Backup(backup) => &backup.state,
            Self::Etcd(import) => &import.state,
        }
    }
}

/// Reads and checks a backup that comes from the file at `path`.
pub(super) fn read_backup<B>(
    path: &Path,
    reader: impl Read,
    length: Option<u64>,
    decode: impl FnOnce(&mut dyn BufRead) -> Result<B, BackupError>,
) -> Result<B, CliError> {
    let reader = Progress::bytes("verifying", length).wrap_read(reader);
    decode(&mut BufReader::with_capacity(1 << 20, reader)).map_err(|error| match error {
        BackupError::Snapshot(SnapshotError::Store(error)) => store_error(error),
        error if error.is_corruption() => corrupt(path, &error),
        BackupError::Read(error) | BackupError::Snapshot(SnapshotError::Read(error)) => {
            read_error(path, error)
        }
        error => CliError::Other(format!("{}: {error}", display_name(path))),
    })
}

/// What a snapshot of etcd has, and what an import leaves out.
pub(super) fn describe_import(import: &Import) -> (String, Json) {
    let Import { state, revision, old_revisions, users, roles } = import;
    let (keys, leases) = (state.current().len(), state.current().leases_len());
    let advice = if *users > 0 { "; give their clients certificates or tokens" } else { "" };
    let text = format!(
        "snapshot   of etcd at revision {revision}: {keys} keys, {leases} leases\n\
         left out   members, alarms, {old_revisions} old revisions, {users} users and {roles} \
         roles{advice}"
    );
    let left_out = json!({"old_revisions": old_revisions, "users": users, "roles": roles});
    (
        text,
        json!({"revision": revision.get(), "keys": keys, "leases": leases, "left_out": left_out}),
    )
}

fn store_error(error: io::Error) -> CliError {
    CliError::io("cannot write to the data directory", error)
}

fn read_error(path: &Path, error: io::Error) -> CliError {
    CliError::io(format!("cannot read {}", display_name(path)), error)
}

fn corrupt(path: &Path, error: &impl ToString) -> CliError {
    CliError::CorruptBackup { file: display_name(path), reason: error.to_string() }
}

/// The name of a file in messages.
pub(super) fn display_name(path: &Path) -> String {
    if is_stdio(path) { "stdin".to_owned() } else { path.display().to_string() }
}

/// Parses an argument that must not be a URL.
pub(super) fn local_path() -> impl TypedValueParser<Value = PathBuf> {
    let check = |path: PathBuf| bitacora_config::parse_path(&path.to_string_lossy()).map(|_| path);
    PathBufValueParser::new().try_map(check)
}

pub(super) fn is_stdio(path: &Path) -> bool {
    path.as_os_str() == "-"
}
