//! `bitacora backup FILE` and `bitacora backup verify FILE`.
//!
//! A backup gets its name only when it is complete, verified and on disk.
//! `consensus::archive::backup` defines the format.

use std::fs::{self, File};
use std::io::{BufReader, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bitacora_cli::exit::{Exit, unless_stopped};
use bitacora_cli::failure::Failure;
use bitacora_cli::options::ClientArgs;
use bitacora_cli::output::{self, Format, or_dash};
use bitacora_client::tools::Download;
use bitacora_client::{Error, Method, Request};
use bitacora_consensus::archive::backup::{self, BackupError, Contents, SnapshotError};
use bitacora_os::disk::{Disk, SystemDisk};
use tokio::time::Instant;

/// The interval between progress lines.
const TELL_EVERY: Duration = Duration::from_secs(1);

/// `bitacora backup`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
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
enum Verb {
    /// Verify a backup and summarize its contents
    ///
    /// Example: bitacora backup verify state.bitacora
    Verify {
        /// Backup file, or - for stdin
        file: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Format,
    },
}

/// Saves or verifies a backup.
pub async fn backup(args: BackupArgs) -> Result<Exit, Failure> {
    match (&args.verb, &args.file) {
        (Some(Verb::Verify { file, output }), _) => show(file, &read(file)?, *output),
        (None, Some(file)) => return unless_stopped(save(&args, file)).await,
        (None, None) => return Err(Failure::Usage("name the file to write".to_owned())),
    }
    Ok(Exit::Ok)
}

/// Downloads a backup from a node.
async fn save(args: &BackupArgs, file: &Path) -> Result<Exit, Failure> {
    let request = Request::new(Method::GET, "/v1/backup")
        .query("consistency", args.stale.then_some("stale"))
        .timeout(args.client.timeout);
    if let Some(exit) = args.client.printed_as_curl(&request)? {
        return Ok(exit);
    }
    if is_stream(file) {
        let mut download = open(args, &request).await?;
        fetch(&mut download, &mut std::io::stdout().lock(), "stdout").await?;
        return Ok(Exit::Ok);
    }
    if !args.force && fs::symlink_metadata(file).is_ok() {
        let file = file.display();
        return Err(Failure::Failed(format!("{file} already exists; --force replaces it")));
    }
    let temporary = Temporary::beside(file);
    let mut download = open(args, &request).await?;
    let name = temporary.0.display().to_string();
    let failed = |error| Failure::machine(format!("cannot write {name}"), error);
    let mut written = File::create(&temporary.0).map_err(failed)?;
    fetch(&mut download, &mut written, &name).await?;
    written.sync_all().map_err(failed)?;
    let contents = read(&temporary.0).map_err(|failure| match failure {
        Failure::Damaged { why, .. } => {
            Failure::Failed(format!("{} sent a backup that is not valid: {why}", download.url))
        }
        failure => failure,
    })?;
    fs::rename(&temporary.0, file).map_err(failed)?;
    SystemDisk.sync_dir(file.parent().unwrap_or(Path::new(""))).map_err(failed)?;
    show(file, &contents, args.client.output);
    if !contents.head.current {
        output::note(
            "bitacora: warning: this node had no contact with a majority: the backup may lack \
             newer writes",
        );
    }
    Ok(Exit::Ok)
}

async fn open(args: &BackupArgs, request: &Request) -> Result<Download, Error> {
    let opened = args.client.client()?.download(request, args.client.timeout).await;
    if !args.stale
        && let Err(Error::Refused { problem, .. }) = &opened
        && matches!(problem.code.as_str(), "no_leader" | "no_quorum" | "timeout")
    {
        output::note(
            "bitacora: with --stale you get the data of this node, which may lack newer writes",
        );
    }
    opened
}

/// Copies the download to `to` and prints the progress.
async fn fetch(download: &mut Download, to: &mut impl Write, name: &str) -> Result<(), Failure> {
    let mut got = 0_u64;
    let mut told = Instant::now();
    while let Some(chunk) = download.next().await? {
        to.write_all(&chunk).map_err(|e| Failure::machine(format!("cannot write {name}"), e))?;
        got = got.saturating_add(chunk.len() as u64);
        if told.elapsed() >= TELL_EVERY {
            told = Instant::now();
            let of = or_dash(download.length.map(mib));
            output::note(&format!("received {} of {of} MiB", mib(got)));
        }
    }
    to.flush().map_err(|error| Failure::machine(format!("cannot write {name}"), error))
}

const fn mib(bytes: u64) -> u64 {
    bytes >> 20
}

/// A temporary file. It is removed, unless it was renamed before.
struct Temporary(PathBuf);

impl Temporary {
    /// In the same directory, because a rename works only within one file system.
    fn beside(file: &Path) -> Self {
        let mut name = file.as_os_str().to_owned();
        name.push(format!(".tmp-{}", std::process::id()));
        Self(name.into())
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // After the rename there is nothing left to remove.
        let _ = fs::remove_file(&self.0);
    }
}

/// The name of a file in messages.
fn called(file: &Path) -> String {
    if is_stream(file) { "stdin".to_owned() } else { file.display().to_string() }
}

fn is_stream(file: &Path) -> bool {
    file.as_os_str() == "-"
}

/// Reads and checks a whole backup.
pub(super) fn read(file: &Path) -> Result<Contents, Failure> {
    let failed = |error| Failure::machine(format!("cannot read {}", called(file)), error);
    let from: Box<dyn Read> = if is_stream(file) {
        if std::io::stdin().is_terminal() {
            output::note("reading a backup from stdin");
        }
        Box::new(std::io::stdin().lock())
    } else {
        Box::new(File::open(file).map_err(failed)?)
    };
    backup::read(BufReader::with_capacity(1 << 20, from)).map_err(|error| match error {
        error if error.is_damage() => {
            Failure::Damaged { file: called(file), why: error.to_string() }
        }
        BackupError::Read(error) | BackupError::Snapshot(SnapshotError::Read(error)) => {
            failed(error)
        }
        error => Failure::Failed(format!("{}: {error}", called(file))),
    })
}

fn show(file: &Path, contents: &Contents, format: Format) {
    let head = &contents.head;
    if format == Format::Json {
        let mut document = serde_json::json!(head);
        if let Some(fields) = document.as_object_mut() {
            fields.insert("file".to_owned(), called(file).into());
            fields.insert("bytes".to_owned(), contents.bytes.into());
            fields.insert("state_hash".to_owned(), contents.state_hash().into());
        }
        output::line(&document.to_string());
        return;
    }
    let age = match (head.current, head.staleness_ms) {
        (true, Some(ms)) => format!("in contact with a majority, at most {ms} ms old"),
        (true, None) => "in contact with a majority".to_owned(),
        (false, Some(ms)) => format!("no contact with a majority, at least {ms} ms old"),
        (false, None) => "no contact with a majority, age unknown".to_owned(),
    };
    output::line(&format!(
        "{}: good, {} bytes\n\
         taken      {} from {} ({age})\n\
         cluster    {}, members {}\n\
         state      {} keys, {} bytes, as of index {} in term {}, hash {}",
        called(file),
        contents.bytes,
        output::utc(head.created_unix_ms),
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
