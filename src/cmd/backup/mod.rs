//! `bitacora backup FILE`, and its subcommands.

mod erase;
mod folder;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bitacora_api_types::ErrorCode;
use bitacora_backups::{
    Access, Archive, Backup, BackupSummary, Content, Folder, HashCheck, Keys, Source, Uploaded,
};
use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_cli::options::ClientArgs;
use bitacora_cli::output::{self, OutputFormat};
use bitacora_cli::progress::Progress;
use bitacora_client::tools::Download;
use bitacora_client::{Error, Method, Request};
use bitacora_config::Location;
use bitacora_consensus::archive::StateCopy;
use bitacora_consensus::identity;
use bitacora_consensus::raft::Salvage;
use bitacora_etcd_snapshot::Import;
use bitacora_os::Os;
use bitacora_tasks::StopToken;
use bitacora_types::{ClusterId, ShellCommand};
use bytes::Bytes;
use tokio::runtime::Handle;

use super::archive::{
    self, Description, KeyArgs, SelectionArgs, cli_error, describe_history, describe_import,
    describe_removals, describe_segments,
};
use super::check::lock_data_dir;
use crate::node::LOG_DIR;

/// `bitacora backup`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// Output file: a path, a URL of object storage (s3://, gs://, az://), or - for stdout
    #[arg(required = true, value_parser = parse_file)]
    file: Option<Location>,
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
    key: KeyArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, clap::Subcommand)]
enum BackupCommand {
    /// Verify a backup or an etcd snapshot, and summarize its contents
    ///
    /// The generations of a folder are restored into a temporary directory in $TMPDIR. That takes
    /// the memory and the disk space of a restore.
    ///
    /// Example: bitacora backup verify state.bitacora
    Verify {
        /// A path, a URL (s3://, gs://, az://), or - for stdin. Of a folder: what a restore takes
        file: Location,
        #[command(flatten)]
        selection: SelectionArgs,
        #[command(flatten)]
        key: KeyArgs,
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: OutputFormat,
    },
    /// Show the backups in a folder, and the indexes and times that each can restore
    ///
    /// Example: bitacora backup list /var/backups/bitacora
    #[command(alias = "ls")]
    List(folder::FolderArgs),
    /// Settle which head of a folder counts, if several clusters have used it. Deletes nothing
    ///
    /// Example: bitacora backup choose /var/backups/bitacora --head 5f0c21aa
    Choose {
        /// The head, as `bitacora backup list` or `bitacora doctor` shows it. The first digits are
        /// enough
        #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        head: String,
        #[command(flatten)]
        folder: folder::FolderArgs,
    },
    /// Delete the generations of a folder that may have erased values
    ///
    /// These are the ones before the last erasure. It refuses until a later full backup is verified,
    /// and says which times can no longer be restored. It needs the memory and the space in $TMPDIR
    /// of `backup verify`.
    ///
    /// Example: bitacora backup erase /var/backups/bitacora --dry-run
    Erase(erase::EraseArgs),
    /// Begin a new folder at the `backup_dir` of a cluster whose folder is lost. Deletes nothing
    ///
    /// Nodes save nothing to a folder that they do not recognise, because it may be the mount point
    /// of a share. A new value of `backup_dir` needs no command.
    ///
    /// Example: bitacora backup init /var/backups/bitacora --cluster f5d67af98b505aa8ece0576806ac58c0
    Init {
        /// The id of the cluster, as `bitacora doctor` shows it
        #[arg(long, value_name = "ID")]
        cluster: ClusterId,
        #[command(flatten)]
        folder: folder::FolderArgs,
    },
}

fn parse_file(text: &str) -> Result<Location, String> {
    if text.ends_with('/') {
        return Err("expected a file, found a folder".to_owned());
    }
    text.parse()
}

/// Saves, verifies, lists or erases backups, chooses a head, or begins a folder.
///
/// # Errors
/// Fails if the node, its data directory or the backup cannot be read or is corrupt, if the output
/// file exists without `--force` or cannot be written, and if a signal interrupts the command.
pub fn backup(args: &BackupArgs, stop: &StopToken) -> Result<Exit, CliError> {
    match (&args.command, &args.file) {
        (
            Some(BackupCommand::Verify {
                file,
                selection,
                key,
                output,
            }),
            _,
        ) => verify(selection.open(file, &key.access(stop)?)?, *output),
        (Some(BackupCommand::Erase(erase)), _) => erase.run(stop),
        (Some(BackupCommand::List(folder)), _) => folder.list(stop),
        (Some(BackupCommand::Choose { head, folder }), _) => folder.choose(head, stop),
        (Some(BackupCommand::Init { cluster, folder }), _) => folder.init(*cluster, stop),
        (None, Some(file)) => save(args, file, stop),
        (None, None) => Err(CliError::Usage("name the file to write".to_owned())),
    }
}

fn verify(source: Source, output: OutputFormat) -> Result<Exit, CliError> {
    let name = source.name.clone();
    let key_id = source.key_id.clone();
    let mut segments = None;
    let archive = if source.has_segments() {
        let dir = tempfile::tempdir()
            .map_err(|error| CliError::io("cannot create a directory in $TMPDIR", error))?;
        let (loaded, _) = archive::load(source, dir.path(), HashCheck::Required)?;
        segments = describe_segments(&loaded);
        let removals = describe_removals(&loaded).text;
        if !removals.is_empty() {
            output::print_stderr_verbatim(&removals);
        }
        loaded.archive
    } else {
        source.verify(&std::env::temp_dir()).map_err(cli_error)?
    };
    match archive {
        Archive::Backup(backup) => {
            print_summary(&name, &backup, segments.as_ref(), key_id.as_deref(), output);
        }
        Archive::Etcd(import) => print_import(&name, &import, output),
    }
    Ok(Exit::Ok)
}

/// Saves a backup of a running or a stopped node.
fn save(args: &BackupArgs, file: &Location, stop: &StopToken) -> Result<Exit, CliError> {
    let request = Request::new(Method::GET, "/v1/backup")
        .query("consistency", args.stale.then_some("stale"))
        .timeout(args.client.timeout);
    if let Some(exit) = args.client.print_curl_if_requested(&request)? {
        return Ok(exit);
    }

    let access = args.key.access(stop)?;
    let target = if file.is_stdio() {
        None
    } else {
        Some(open_target(args, file, &access)?)
    };
    // Held to the end, because the values are read while the backup is written.
    let _lock = args.data_dir.as_deref().map(lock_data_dir).transpose()?;
    let mut source = match &args.data_dir {
        Some(dir) => Origin::Files(Box::new(read_data_dir(args, dir)?)),
        None => Origin::Node(Box::new(wait(start_download(args, &request), stop)?)),
    };

    let mut progress = Progress::bytes("saving", source.length());
    let chunks = source
        .chunks(stop)
        .inspect(move |chunk| progress.advance(chunk.as_ref().map_or(0, Bytes::len)));

    let Some((folder, name)) = target else {
        write_to_stdout(chunks, &access.keys)?;
        return Ok(Exit::Ok);
    };
    let saved = itertools::process_results(chunks, |chunks| folder.upload(name, chunks.map(Ok)));
    let contents = saved?.and_then(Uploaded::read_back).map_err(cli_error)?;
    print_summary(
        &file.to_string(),
        &contents,
        None,
        access.keys.current_id(),
        args.client.output,
    );
    warn_if_incomplete(&contents);
    Ok(Exit::Ok)
}

fn write_to_stdout(
    chunks: impl Iterator<Item = Result<Bytes, CliError>>,
    keys: &Keys,
) -> Result<(), CliError> {
    let write_error = |error| CliError::io("cannot write stdout", error);
    let mut stdout = io::stdout().lock();
    let mut encryptor = keys.encryptor(None).map_err(write_error)?;
    for chunk in chunks {
        let bytes = encryptor.push(&chunk?).map_err(write_error)?;
        stdout.write_all(&bytes).map_err(write_error)?;
    }
    let bytes = encryptor.finish().map_err(write_error)?;
    stdout.write_all(&bytes).map_err(write_error)?;
    stdout.flush().map_err(write_error)
}

/// Warns if a backup may lack old records or new writes.
fn warn_if_incomplete(contents: &BackupSummary) {
    if contents.history.is_some_and(|history| history.is_damaged) {
        output::print_stderr(
            "bitacora: warning: a part of the history is damaged on this node, so the backup lacks the \
             records up to it. Another node may have them",
        );
    }
    if !contents.header.current {
        output::print_stderr(
            "bitacora: warning: this node had no contact with a majority: the backup may lack \
             newer writes that other nodes have",
        );
    }
}

/// The folder of the output file and its name there, if it may be written.
fn open_target<'a>(
    args: &BackupArgs,
    file: &'a Location,
    access: &Access,
) -> Result<(Folder, &'a str), CliError> {
    let is_special = matches!(file, Location::Local(path) if path.exists() && !path.is_file());
    let not_a_file = || {
        CliError::Usage(format!(
            "{file} is not a regular file: name one, or - for stdout"
        ))
    };
    if is_special {
        return Err(not_a_file());
    }
    let (parent, name) = file.split().ok_or_else(not_a_file)?;
    if let Location::Local(path) = file
        && let Some(dir) = &args.data_dir
        && is_inside(path, dir)
    {
        let dir = dir.display();
        return Err(CliError::Usage(format!(
            "{file} belongs to the node: write outside {dir}"
        )));
    }

    // A bucket allows an object with the name of a folder, but a restore would not find it. If the
    // name cannot be listed, it is no folder.
    let listing = Folder::open(file, access).and_then(|folder| folder.list());
    if listing.is_ok_and(|listing| !listing.is_empty()) {
        return Err(not_a_file());
    }

    let folder = Folder::open(&parent, access).map_err(cli_error)?;
    if !args.force && folder.find(name).map_err(cli_error)?.is_some() {
        return Err(CliError::Other(format!(
            "{file} already exists; --force replaces it"
        )));
    }
    Ok((folder, name))
}

/// Blocks until a request to the node ends, or a signal stops the command.
fn wait<T>(
    request: impl Future<Output = Result<T, Error>>,
    stop: &StopToken,
) -> Result<T, CliError> {
    Handle::current().block_on(async {
        // Cancel-safe: the command ends.
        tokio::select! {
            done = request => Ok(done?),
            () = stop.wait_until_requested() => Err(CliError::Other("interrupted".to_owned())),
        }
    })
}

async fn start_download(args: &BackupArgs, request: &Request) -> Result<Download, Error> {
    let opened = args
        .client
        .client()?
        .download(request, args.client.timeout)
        .await;
    if !args.stale
        && let Err(Error::Refused { problem, .. }) = &opened
        && matches!(
            problem.code,
            ErrorCode::NoLeader | ErrorCode::NoQuorum | ErrorCode::Timeout
        )
    {
        output::print_stderr(
            "bitacora: with --stale you get the data of this node, which may lack newer writes",
        );
    }
    opened
}

/// Whether `file` exists below `dir`.
fn is_inside(file: &Path, dir: &Path) -> bool {
    let (Ok(file), Ok(dir)) = (file.canonicalize(), dir.canonicalize()) else {
        return false;
    };
    file.starts_with(dir)
}

fn print_salvage(salvage: &Salvage) {
    for key in &salvage.lost_keys {
        output::print_stderr(&format!(
            "skipped the damaged key {:?}",
            key.to_string_lossy()
        ));
    }
    if let Some(index) = salvage.first_uncertain {
        output::print_stderr(&format!(
            "bitacora: warning: from index {index} on, transactions have read damaged values as \
             empty. One that compares such a value may have taken the other branch: check its keys"
        ));
    }
}

/// Makes a backup from the files of a stopped node.
fn read_data_dir(args: &BackupArgs, dir: &Path) -> Result<Backup, CliError> {
    let os = Os::system();
    let mut salvage = args.skip_damaged.then(Salvage::default);
    let name = dir.display();
    let failed = |error: &dyn std::fmt::Display| {
        let check = ShellCommand::new("bitacora check").path(dir.as_os_str().as_encoded_bytes());
        CliError::Other(format!("cannot read {name}: {error}. `{check}` shows more"))
    };
    let empty = || CliError::Other(format!("{name} has no data: its node never had an entry"));

    let identity = identity::load(&*os.disk, dir).map_err(|error| failed(&error))?;
    let identity = identity
        .filter(|identity| identity.has_log)
        .ok_or_else(empty)?;

    output::print_stderr(&format!("reading the snapshot and the log in {name}"));
    let copy = StateCopy::of_files(&os, &identity, dir, &dir.join(LOG_DIR), salvage.as_mut());
    if let Some(salvage) = &salvage {
        print_salvage(salvage);
    }
    let copy = match copy {
        Err(error) if error.is_corruption() => {
            return Err(CliError::CorruptBackup {
                file: name.to_string(),
                reason: error.to_string(),
            });
        }
        Err(error) => return Err(failed(&error)),
        Ok(None) => return Err(empty()),
        Ok(Some(copy)) => copy,
    };
    Backup::new(copy, Content::KeysAndHistory, os.clock.wall_unix_ms())
        .map_err(|error| failed(&error))
}

/// Where the bytes of a backup come from.
enum Origin {
    Node(Box<Download>),
    Files(Box<Backup>),
}

impl Origin {
    fn length(&self) -> Option<u64> {
        match self {
            Self::Node(download) => download.length,
            Self::Files(_) => None,
        }
    }

    fn chunks<'a>(
        &'a mut self,
        stop: &'a StopToken,
    ) -> Box<dyn Iterator<Item = Result<Bytes, CliError>> + 'a> {
        let advise = |_: &Error| {
            output::print_stderr(
                "bitacora: the backup is incomplete. If the node still runs, its log says why",
            );
        };
        let damaged = |error: io::Error| {
            CliError::Other(format!("{error}; --skip-damaged leaves out such keys"))
        };
        match self {
            Self::Node(download) => Box::new(std::iter::from_fn(move || {
                let next_chunk = async { download.next_chunk().await.inspect_err(advise) };
                wait(next_chunk, stop).transpose()
            })),
            Self::Files(backup) => {
                Box::new(backup.chunks().map(move |chunk| chunk.map_err(damaged)))
            }
        }
    }
}

fn print_import(name: &str, import: &Import, format: OutputFormat) {
    let etcd = describe_import(import);
    let line = match format {
        OutputFormat::Json => serde_json::json!({"file": name, "etcd": etcd.json}).to_string(),
        OutputFormat::Table => format!("{name}: good\n{}", etcd.text),
    };
    output::print_line(&line);
}

fn print_summary(
    name: &str,
    contents: &BackupSummary,
    segments: Option<&Description>,
    key_id: Option<&str>,
    format: OutputFormat,
) {
    let summary = match format {
        OutputFormat::Json => summary_json(name, contents, segments, key_id).to_string(),
        OutputFormat::Table => format_summary(name, contents, segments, key_id),
    };
    output::print_line(&summary);
}

fn summary_json(
    name: &str,
    contents: &BackupSummary,
    segments: Option<&Description>,
    key_id: Option<&str>,
) -> serde_json::Value {
    let mut document = serde_json::json!(contents.header);
    if let Some(fields) = document.as_object_mut() {
        let state_hash = contents.state_hash.to_string();
        let history = describe_history(contents.history);
        fields.insert("file".to_owned(), name.into());
        fields.insert("bytes".to_owned(), contents.bytes.into());
        fields.insert("state_hash".to_owned(), state_hash.into());
        fields.insert("history".to_owned(), history.json);
        fields.insert("key_id".to_owned(), key_id.into());
        if let Some(segments) = segments {
            fields.insert("replay".to_owned(), segments.json.clone());
        }
    }
    document
}

fn format_summary(
    name: &str,
    contents: &BackupSummary,
    segments: Option<&Description>,
    key_id: Option<&str>,
) -> String {
    let header = &contents.header;
    let history = describe_history(contents.history).text;
    let replay = match segments {
        Some(segments) => format!("\nthen       {}", segments.text),
        None => String::new(),
    };
    let key = match key_id {
        Some(id) => format!("encrypted with the key {id}"),
        None => "not encrypted".to_owned(),
    };
    let age = match (header.current, header.staleness_ms) {
        (true, Some(ms)) => format!("in contact with a majority, at most {ms} ms old"),
        (true, None) => "in contact with a majority".to_owned(),
        (false, Some(ms)) => format!("no contact with a majority, up to {ms} ms old"),
        (false, None) => "no contact with a majority, age unknown".to_owned(),
    };
    format!(
        "{name}: good, {} bytes, {key}\n\
         taken      {} from {} ({age})\n\
         cluster    {}, members {}\n\
         state      {}, {} bytes, as of index {} in term {}, hash {}\n\
         history    {history}{replay}",
        contents.bytes,
        output::format_utc(header.created_unix_ms),
        header.node,
        header.cluster_id,
        header.members.join(", "),
        output::count(header.keys, "key"),
        contents.key_value_bytes,
        header.index,
        header.term,
        contents.state_hash,
    )
}
