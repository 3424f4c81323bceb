//! `bitacora backup FILE` and `bitacora backup verify FILE`.
//!
//! A backup gets its name only when it is complete, verified and on disk.
//! `consensus::archive::backup` defines the format.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bitacora_cli::error::CliError;
use bitacora_cli::exit::{Exit, run_until_signal};
use bitacora_cli::options::ClientArgs;
use bitacora_cli::output::{self, OutputFormat, or_dash};
use bitacora_client::tools::Download;
use bitacora_client::{Error, Method, Request};
use bitacora_consensus::archive::backup::VerifiedBackup;
use bitacora_etcd_snapshot::Import;
use bitacora_os::disk::{Disk, SystemDisk};
use tokio::time::Instant;

use super::archive::{Archive, describe_import, display_name, is_stdio, read_backup};

/// The interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// `bitacora backup`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// Output file, or - for stdout
    #[arg(required = true)]
    file: Option<PathBuf>,
    /// Overwrite the file if it exists
    #[arg(long)]
    force: bool,
    /// Allow a backup from a node that has no contact with a leader. Recent writes may be missing
    #[arg(long)]
    stale: bool,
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
        file: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: OutputFormat,
    },
}

/// Saves or verifies a backup.
pub async fn backup(args: BackupArgs) -> Result<Exit, CliError> {
    match (&args.command, &args.file) {
        (Some(BackupCommand::Verify { file, output }), _) => match Archive::read(file)? {
            Archive::Backup(backup) => print_summary(file, &backup, *output),
            Archive::Etcd(import) => print_import(file, &import, *output),
        },
        (None, Some(file)) => return run_until_signal(save(&args, file)).await,
        (None, None) => return Err(CliError::Usage("name the file to write".to_owned())),
    }
    Ok(Exit::Ok)
}

/// Downloads a backup from a node.
async fn save(args: &BackupArgs, file: &Path) -> Result<Exit, CliError> {
    let request = Request::new(Method::GET, "/v1/backup")
        .query("consistency", args.stale.then_some("stale"))
        .timeout(args.client.timeout);
    if let Some(exit) = args.client.print_curl_if_requested(&request)? {
        return Ok(exit);
    }
    if is_stdio(file) {
        let mut download = start_download(args, &request).await?;
        copy_download(&mut download, &mut std::io::stdout().lock(), "stdout").await?;
        return Ok(Exit::Ok);
    }
    if !args.force && fs::symlink_metadata(file).is_ok() {
        let file = file.display();
        return Err(CliError::Other(format!("{file} already exists; --force replaces it")));
    }
    let temporary = TempFile::beside(file);
    let mut download = start_download(args, &request).await?;
    let name = temporary.0.display().to_string();
    let failed = |error| CliError::io(format!("cannot write {name}"), error);
    let mut written = File::create(&temporary.0).map_err(failed)?;
    copy_download(&mut download, &mut written, &name).await?;
    written.sync_all().map_err(failed)?;
    let written = File::open(&temporary.0).map_err(failed)?;
    let contents = read_backup(&temporary.0, written).map_err(|failure| match failure {
        CliError::CorruptBackup { reason: why, .. } => {
            CliError::Other(format!("{} sent a backup that is not valid: {why}", download.url))
        }
        failure => failure,
    })?;
    fs::rename(&temporary.0, file).map_err(failed)?;
    SystemDisk.sync_dir(file.parent().unwrap_or(Path::new(""))).map_err(failed)?;
    print_summary(file, &contents, args.client.output);
    if !contents.header.current {
        output::print_stderr(
            "bitacora: warning: this node had no contact with a majority: the backup may lack \
             newer writes",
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

/// Copies the download to `to` and prints the progress.
async fn copy_download(
    download: &mut Download,
    to: &mut impl Write,
    name: &str,
) -> Result<(), CliError> {
    let mut received = 0_u64;
    let mut last_progress = Instant::now();
    while let Some(chunk) = download.next_chunk().await? {
        to.write_all(&chunk).map_err(|e| CliError::io(format!("cannot write {name}"), e))?;
        received = received.saturating_add(chunk.len() as u64);
        if last_progress.elapsed() >= PROGRESS_INTERVAL {
            last_progress = Instant::now();
            let total = or_dash(download.length.map(mib));
            output::print_stderr(&format!("received {} of {total} MiB", mib(received)));
        }
    }
    to.flush().map_err(|error| CliError::io(format!("cannot write {name}"), error))
}

const fn mib(bytes: u64) -> u64 {
    bytes >> 20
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

fn print_summary(file: &Path, contents: &VerifiedBackup, format: OutputFormat) {
    let head = &contents.header;
    if format == OutputFormat::Json {
        let mut document = serde_json::json!(head);
        if let Some(fields) = document.as_object_mut() {
            fields.insert("file".to_owned(), display_name(file).into());
            fields.insert("bytes".to_owned(), contents.bytes.into());
            fields.insert("state_hash".to_owned(), contents.state_hash().into());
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
        contents.key_value_bytes(),
        head.index,
        head.term,
        contents.state_hash(),
    ));
}
