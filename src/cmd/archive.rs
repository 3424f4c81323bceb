//! Reads what `restore` and `backup verify` take: a backup, or a snapshot of etcd.

use std::fs::{File, Metadata};
use std::io::{self, BufRead, BufReader, Cursor, IsTerminal, Read, Seek};
use std::path::{Path, PathBuf};

use bitacora_cli::error::CliError;
use bitacora_cli::output;
use bitacora_cli::progress::Progress;
use bitacora_consensus::archive::backup::{BackupError, SnapshotError, VerifiedBackup};
use bitacora_etcd_snapshot::{self as etcd, Import};
use bitacora_os::process;
use bitacora_state::State;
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
    fn import(self, file: impl Read + Seek) -> Result<Import, etcd::Error> {
        match self {
            Self::Required => etcd::import(file),
            Self::Skipped => etcd::import_unverified(file),
        }
    }
}

/// Reads and checks a backup, with or without loading its state.
type Decode<B> = fn(&mut dyn BufRead) -> Result<B, BackupError>;

impl<B> Archive<B> {
    /// Reads and checks a whole file, or stdin.
    pub(super) fn read(
        path: &Path,
        hash_check: HashCheck,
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
            return read_backup(path, start.as_slice().chain(reader), length, decode)
                .map(Self::Backup);
        }
        // Only the whole file shows how much of it is old revisions.
        if let Some(limit) = process::cgroup_memory_limit_bytes().filter(|it| length > Some(it / 4))
        {
            output::print_stderr(&format!(
                "bitacora: warning: the snapshot may be too large for the memory limit of {} MiB",
                limit >> 20
            ));
        }
        let imported = match file.as_ref().filter(|_| length.is_some()) {
            Some(file) => hash_check.import(file),
            // A pipe cannot seek.
            None => reader
                .read_to_end(&mut start)
                .map_err(Into::into)
                .and_then(|_| hash_check.import(Cursor::new(start))),
        };
        imported.map(Box::new).map(Self::Etcd).map_err(|error| match error {
            etcd::Error::Read(error) => failed(error),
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
    decode: Decode<B>,
) -> Result<B, CliError> {
    let reader = Progress::bytes("verifying", length).wrap_read(reader);
    decode(&mut BufReader::with_capacity(1 << 20, reader)).map_err(|error| match error {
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
