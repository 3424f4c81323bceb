//! `bitacora backup FILE` and `bitacora backup verify FILE`.
//!
//! A backup gets its name only when it is complete, verified and on disk.
//! `consensus::archive::backup` defines the format.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bitacora_cli::error::CliError;
use bitacora_cli::exit::{Exit, run_until_signal};
use bitacora_cli::options::ClientArgs;
use bitacora_cli::output::{self, OutputFormat};
use bitacora_cli::progress::Progress;
use bitacora_client::tools::Download;
use bitacora_client::{Error, Method, Request};
use bitacora_consensus::archive::backup::{Backup, BackupSummary, verify};
use bitacora_consensus::identity;
use bitacora_consensus::raft::Salvage;
use bitacora_etcd_snapshot::Import;
use bitacora_os::Os;
use bitacora_os::disk::{Disk, SystemDisk};
use bitacora_state::DiscardValues;
use bytes::Bytes;

use super::archive::{
    Archive, HashCheck, describe_import, display_name, is_stdio, local_path, read_backup,
};
use super::check::lock_data_dir;
use crate::node::LOG_DIR;

/// `bitacora backup`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// Output file, or - for stdout
    #[arg(required = true, value_parser = local_path())]
    file: Option<PathBuf>,
    /// Overwrite the file if it exists
    #[arg(long)]
    force: bool,
    /// Allow a backup from a node that has no contact with a leader. Recent writes may be missing
    #[arg(long)]
    stale: bool,
    /// Read the data directory of a stopped node instead of asking a running one
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["stale", "curl"])]
    data_dir: Option<PathBuf>,
    /// With --data-dir: leave out the keys whose values are damaged, and list them
    #[arg(long, requires = "data_dir")]
    skip_damaged: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, clap::Subcommand)]
enum BackupCommand {
    /// Verify a backup or an etcd snapshot, and summarize its contents
    ///
    /// Example: bitacora backup verify state.bitacora
    Verify {
        /// Backup file, or - for stdin
        #[arg(value_parser = local_path())]
        file: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: OutputFormat,
    },
}

/// Saves or verifies a backup.
pub async fn backup(args: BackupArgs) -> Result<Exit, CliError> {
    match (&args.command, &args.file) {
        (Some(BackupCommand::Verify { file, output }), _) => {
            let (values, temp_dir) = (&mut DiscardValues::default(), std::env::temp_dir());
            match Archive::read(file, HashCheck::Required, (values, &temp_dir), |it, _| verify(it))?
            {
                Archive::Backup(backup) => print_summary(file, &backup, *output),
                Archive::Etcd(import) => print_import(file, &import, *output),
            }
        }
        (None, Some(file)) => return run_until_signal(save(&args, file)).await,
        (None, None) => return Err(CliError::Usage("name the file to write".to_owned())),
    }
    Ok(Exit::Ok)
}

/// Saves a backup of a running or a stopped node.
async fn save(args: &BackupArgs, file: &Path) -> Result<Exit, CliError> {
    let request = Request::new(Method::GET, "/v1/backup")
        .query("consistency", args.stale.then_some("stale"))
        .timeout(args.client.timeout);
    if let Some(exit) = args.client.print_curl_if_requested(&request)? {
        return Ok(exit);
    }
    if !is_stdio(file) && file.exists() && !file.is_file() {
        return Err(CliError::Usage(format!(
            "{} is not a regular file: name one, or - for stdout",
            file.display()
        )));
    }
    if !is_stdio(file) && !args.force && fs::symlink_metadata(file).is_ok() {
        let file = file.display();
        return Err(CliError::Other(format!("{file} already exists; --force replaces it")));
    }
    // The values are read while the backup is written.
    let _lock = args.data_dir.as_deref().map(lock_data_dir).transpose()?;
    let source = match &args.data_dir {
        Some(dir) if is_inside(file, dir) => {
            let (file, dir) = (file.display(), dir.display());
            return Err(CliError::Usage(format!(
                "{file} belongs to the node: write outside {dir}"
            )));
        }
        Some(dir) => Source::Files(Box::new(read_data_dir(dir, args.skip_damaged)?)),
        None => Source::Node(Box::new(start_download(args, &request).await?)),
    };
    if is_stdio(file) {
        source.copy_to(&mut std::io::stdout().lock(), "stdout").await?;
        return Ok(Exit::Ok);
    }
    let temporary = TempFile::beside(file);
    let name = temporary.0.display().to_string();
    let failed = |error| CliError::io(format!("cannot write {name}"), error);
    // Only its owner may read a backup.
    let mut options = File::options();
    let created = options.write(true).create(true).truncate(true).mode(0o600).open(&temporary.0);
    let mut written = created.map_err(failed)?;
    source.copy_to(&mut written, &name).await?;
    written.sync_all().map_err(failed)?;
    let written = File::open(&temporary.0).map_err(failed)?;
    let length = written.metadata().ok().map(|it| it.len());
    let contents = read_backup(&temporary.0, written, length, |it| verify(it)).map_err(
        |failure| match failure {
            CliError::CorruptBackup { reason, .. } => {
                CliError::Other(format!("the node sent a backup that is not valid: {reason}"))
            }
            failure => failure,
        },
    )?;
    fs::rename(&temporary.0, file).map_err(failed)?;
    SystemDisk.sync_dir(file.parent().unwrap_or(Path::new(""))).map_err(failed)?;
    print_summary(file, &contents, args.client.output);
    if !contents.header.current {
        output::print_stderr(
            "bitacora: warning: this node had no contact with a majority: the backup may lack \
             newer writes that other nodes have",
        );
    }
    Ok(Exit::Ok)
}

async fn start_download(args: &BackupArgs, request: &Request) -> Result<Download, Error> {
    let opened = args.client.client()?.download(request, args.client.timeout).await;
    if !args.stale
        && let Err(Error::Refused { problem, .. }) = &opened
        && matches!(problem.code.as_str(), "no_leader" | "no_quorum" | "timeout")
    {
        output::print_stderr(
            "bitacora: with --stale you get the data of this node, which may lack newer writes",
        );
    }
    opened
}

/// Whether `file` exists below `dir`.
fn is_inside(file: &Path, dir: &Path) -> bool {
    let (Ok(file), Ok(dir)) = (file.canonicalize(), dir.canonicalize()) else { return false };
    file.starts_with(dir)
}

fn print_salvage(Salvage { lost_keys, first_uncertain }: &Salvage) {
    for key in lost_keys {
        output::print_stderr(&format!("skipped the damaged key {:?}", key.to_string_lossy()));
    }
    if let Some(index) = first_uncertain {
        output::print_stderr(&format!(
            "bitacora: warning: from index {index} on, transactions have read damaged values as \
             empty. One that compares such a value may have taken the other branch: check its keys"
        ));
    }
}

fn read_data_dir(dir: &Path, skip_damaged: bool) -> Result<Backup, CliError> {
    let (os, mut salvage, name) =
        (Os::system(), skip_damaged.then(Salvage::default), dir.display());
    let failed = |error: &dyn std::fmt::Display| {
        CliError::Other(format!("cannot read {name}: {error}. `bitacora check {name}` shows more"))
    };
    let empty = || CliError::Other(format!("{name} has no data: its node never had an entry"));
    let identity = identity::load(&*os.disk, dir).map_err(|error| failed(&error))?;
    let identity = identity.filter(|identity| identity.has_log).ok_or_else(empty)?;
    output::print_stderr(&format!("reading the snapshot and the log in {name}"));
    let backup = Backup::from_files(&os, &identity, dir, &dir.join(LOG_DIR), salvage.as_mut());
    salvage.iter().for_each(print_salvage);
    match backup {
        Err(error) if error.is_corruption() => {
            Err(CliError::CorruptBackup { file: name.to_string(), reason: error.to_string() })
        }
        backup => backup.map_err(|error| failed(&error))?.ok_or_else(empty),
    }
}

/// Where the bytes of a backup come from.
enum Source {
    Node(Box<Download>),
    Files(Box<Backup>),
}

impl Source {
    async fn copy_to(self, to: &mut impl Write, name: &str) -> Result<(), CliError> {
        let failed = |error| CliError::io(format!("cannot write {name}"), error);
        let length = match &self {
            Self::Node(download) => download.length,
            Self::Files(backup) => Some(backup.encoded_len()),
        };
        let mut progress = Progress::bytes("saving", length);
        let mut write = |chunk: Bytes| {
            progress.advance(chunk.len());
            to.write_all(&chunk).map_err(failed)
        };
        match self {
            Self::Node(mut download) => {
                let advise = |_: &_| {
                    output::print_stderr(
                        "bitacora: the backup is incomplete. If the node still runs, its log says why",
                    );
                };
                while let Some(chunk) = download.next_chunk().await.inspect_err(advise)? {
                    write(chunk)?;
                }
            }
            Self::Files(backup) => backup.chunks().try_for_each(|chunk| {
                write(chunk.map_err(|error| {
                    CliError::Other(format!("{error}; --skip-damaged leaves out such keys"))
                })?)
            })?,
        }
        to.flush().map_err(failed)
    }
}

/// A temporary file. It is removed, unless it was renamed before.
struct TempFile(PathBuf);

impl TempFile {
    /// In the same directory, because a rename works only within one file system.
    fn beside(file: &Path) -> Self {
        let mut name = file.as_os_str().to_owned();
        name.push(format!(".tmp-{}", std::process::id()));
        Self(name.into())
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // After the rename there is nothing left to remove.
        let _ = fs::remove_file(&self.0);
    }
}

fn print_import(file: &Path, import: &Import, format: OutputFormat) {
    let (name, (text, etcd)) = (display_name(file), describe_import(import));
    output::print_line(&match format {
        OutputFormat::Json => serde_json::json!({"file": name, "etcd": etcd}).to_string(),
        OutputFormat::Table => format!("{name}: good\n{text}"),
    });
}

fn print_summary(file: &Path, contents: &BackupSummary, format: OutputFormat) {
    let head = &contents.header;
    if format == OutputFormat::Json {
        let mut document = serde_json::json!(head);
        if let Some(fields) = document.as_object_mut() {
            fields.insert("file".to_owned(), display_name(file).into());
            fields.insert("bytes".to_owned(), contents.bytes.into());
            fields.insert("state_hash".to_owned(), contents.state.hash.to_string().into());
        }
        output::print_line(&document.to_string());
        return;
    }
    let age = match (head.current, head.staleness_ms) {
        (true, Some(ms)) => format!("in contact with a majority, at most {ms} ms old"),
        (true, None) => "in contact with a majority".to_owned(),
        (false, Some(ms)) => format!("no contact with a majority, at least {ms} ms old"),
        (false, None) => "no contact with a majority, age unknown".to_owned(),
    };
    output::print_line(&format!(
        "{}: good, {} bytes\n\
         taken      {} from {} ({age})\n\
         cluster    {}, members {}\n\
         state      {} keys, {} bytes, as of index {} in term {}, hash {}",
        display_name(file),
        contents.bytes,
        output::format_utc(head.created_unix_ms),
        head.node,
        head.cluster_id,
        head.members.join(", "),
        head.keys,
        contents.state.key_value_bytes,
        head.index,
        head.term,
        contents.state.hash,
    ));
}
