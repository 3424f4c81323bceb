//! `bitacora restore FILE`: creates a new cluster of one node from a backup or an etcd snapshot.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use bitacora_backups::{Archive, HashCheck, Loaded};
use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_cli::options::parse_url;
use bitacora_cli::output::{self, OutputFormat};
use bitacora_client::tools::authority;
use bitacora_config::{Location, MEMORY_MIN_BYTES, MEMORY_PER_STATE_BYTE};
use bitacora_consensus::archive::RestoreTarget;
use bitacora_consensus::error::{StartError, WalError};
use bitacora_consensus::identity::{self, Identity, IdentityError};
use bitacora_os::Os;
use bitacora_os::disk::is_disk_failure;
use bitacora_state::{StateView, Token};
use bitacora_tables::STATE_DIR;
use bitacora_tasks::StopToken;
use bitacora_types::{Index, NodeName, NodeUrl, ShellCommand};
use serde_json::{Map, Value as Json, json};

use super::archive::{
    self, KeyArgs, SelectionArgs, describe_history, describe_import, describe_removals,
    describe_segments,
};
use crate::node::{LOCK_FILE, LOG_DIR};

/// The directory that a new file system contains.
const LOST_AND_FOUND: &str = "lost+found";
/// The data directory in `deploy/systemd`.
const SERVICE_DATA_DIR: &str = "/var/lib/bitacora";

/// `bitacora restore`.
#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// A backup, or a file from `etcdctl snapshot save`: a path, a URL (s3://, gs://, az://), or -
    /// for stdin. Of a folder: its only head, up to the last entry
    file: Location,
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(flatten)]
    key: KeyArgs,
    /// The data directory of the new node: it must be empty or not exist
    #[arg(long, value_name = "DIRECTORY", value_parser = bitacora_types::parse_path)]
    data_dir: PathBuf,
    /// The name of the new node
    #[arg(long, value_name = "NAME", default_value = "node1")]
    node_id: NodeName,
    /// The URL at which other nodes and clients will reach the new node
    #[arg(
        long, value_name = "URL", default_value = "http://127.0.0.1:5000", value_parser = parse_url
    )]
    advertise: NodeUrl,
    /// Leave out the tokens of the old cluster. Those in a credentials file are declared again
    #[arg(long)]
    drop_tokens: bool,
    /// Do not verify the hash of an etcd snapshot. Needed for member/snap/db of a stopped etcd,
    /// which has none, and may lack the last writes if etcd has crashed
    #[arg(long)]
    skip_hash_check: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: OutputFormat,
}

/// Restores a backup into an empty data directory.
///
/// # Errors
/// Fails if the directory is not empty or cannot be used, or if the backup cannot be read, is
/// corrupt or does not reach the target. A failure to write the new node's files is printed, and
/// returned as an exit code.
pub fn restore(args: &RestoreArgs, stop: &StopToken) -> Result<Exit, CliError> {
    let dir = args.data_dir.display();
    let dir_error = |error| CliError::io(format!("cannot use {dir}"), error);
    if let Some(found) = first_file(&args.data_dir).map_err(dir_error)? {
        return Err(CliError::Other(format!(
            "{dir} is not empty (it contains {found}): choose an empty or a new directory"
        )));
    }

    let source = args.selection.open(&args.file, &args.key.access(stop)?)?;
    let os = Os::system();
    let is_new_dir = !args.data_dir.exists();
    os.disk.create_dir_all(&args.data_dir).map_err(dir_error)?;
    let _lock = os
        .disk
        .lock(&args.data_dir.join(LOCK_FILE))
        .map_err(dir_error)?;
    let hash_check = if args.skip_hash_check {
        HashCheck::Skipped
    } else {
        HashCheck::Required
    };
    let (mut loaded, index) =
        archive::load(source, &args.data_dir, hash_check).inspect_err(|_| {
            remove_files(&args.data_dir);
            if is_new_dir {
                // If this fails, an empty directory stays, which does no harm.
                let _ = fs::remove_dir(&args.data_dir);
            }
        })?;

    let log_dir = args.data_dir.join(LOG_DIR);
    let target = RestoreTarget {
        log_dir: &log_dir,
        name: args.node_id.clone(),
        url: args.advertise.clone(),
    };
    loaded.drops_tokens |= args.drop_tokens;
    let written = loaded
        .write_files(&os, index, &target)
        .and_then(|identity| {
            identity::save(&*os.disk, &args.data_dir, &identity)?;
            Ok(identity)
        });
    match written {
        Ok(identity) => {
            print_result(args, &loaded, &identity, index);
            Ok(Exit::Ok)
        }
        Err(error) => Ok(report_write_failure(args, &error)),
    }
}

/// Prints why the files of the new node could not be written, and returns the exit code.
fn report_write_failure(args: &RestoreArgs, error: &StartError) -> Exit {
    let dir = args.data_dir.display();
    let why = format!("cannot restore into {dir}: {error}. Empty it before you try again");
    output::print_stderr(&format!("bitacora: {why}"));
    if args.output == OutputFormat::Json {
        output::print_line(&json!({"code": "failed", "detail": why}).to_string());
    }
    if is_caused_by_disk(error) {
        Exit::Disk
    } else {
        Exit::Error
    }
}

/// Removes what a failed load has left: values are written before the archive is known to be good.
/// Errors are ignored, because the next attempt reports that the directory is not empty.
fn remove_files(data_dir: &Path) {
    let _ = fs::remove_dir_all(data_dir.join(STATE_DIR));
    let _ = fs::remove_file(data_dir.join(LOCK_FILE));
}

/// Where the state comes from, as lines and as the fields of a JSON object.
fn describe_origin(loaded: &Loaded) -> (String, Map<String, Json>) {
    let mut fields = Map::new();
    let backup = match &loaded.archive {
        Archive::Backup(backup) => backup,
        Archive::Etcd(import) => {
            let etcd = describe_import(import);
            fields.insert("etcd".to_owned(), etcd.json);
            return (etcd.text, fields);
        }
    };
    let old = &backup.header.cluster_id;
    let history = describe_history(backup.history);
    let mut text = format!(
        "backup     of cluster {old} at index {}; nodes of the two clusters refuse each other\n\
         history    {}",
        backup.header.index, history.text
    );
    fields.insert("from_cluster_id".to_owned(), json!(old));
    fields.insert("history".to_owned(), history.json);
    if let Some(segments) = describe_segments(loaded) {
        text = format!("{text}\nthen       {}", segments.text);
        fields.insert("replay".to_owned(), segments.json);
    }
    let last_unix_ms = loaded.state.current().history_end_unix_ms();
    let time = match last_unix_ms {
        Some(unix_ms) => output::format_utc(unix_ms),
        None => format!(
            "before {}",
            output::format_utc(backup.header.created_unix_ms.saturating_add(1000))
        ),
    };
    text = format!("{text}\nlast write {time}");
    fields.insert("last_unix_ms".to_owned(), json!(last_unix_ms));
    let removals = describe_removals(loaded);
    if !removals.text.is_empty() {
        text = format!("{text}\n{}", removals.text);
    }
    fields.insert("later".to_owned(), removals.json);
    (text, fields)
}

/// Prints what was created and how to start it.
fn print_result(args: &RestoreArgs, loaded: &Loaded, identity: &Identity, index: Index) {
    let dir = args.data_dir.display();
    let name = &args.node_id;
    let url = &args.advertise;
    let view = loaded.state.current();
    let keys = view.len() - loaded.left_out_keys().count();
    let last = loaded.last().index.get();
    let (origin, fields) = describe_origin(loaded);
    if args.output == OutputFormat::Json {
        let tokens: Vec<_> = if loaded.drops_tokens {
            Vec::new()
        } else {
            tokens(loaded).map(|token| token.name.as_str()).collect()
        };
        let mut document = json!({
            "node": name.as_str(), "data_dir": dir.to_string(), "url": url.as_str(),
            "cluster_id": identity.cluster.to_string(),
            "keys": keys, "index": last, "restored_index": index.get(), "tokens": tokens,
        });
        if let Some(document) = document.as_object_mut() {
            document.extend(fields);
        }
        output::print_line(&document.to_string());
        return;
    }

    let memory_mib = (view.estimated_bytes() * MEMORY_PER_STATE_BYTE)
        .max(MEMORY_MIN_BYTES)
        .div_ceil(1 << 20);
    output::print_message(&format!(
        "restored {} as of index {last} into {dir}: node {name} of the new cluster {}\n\
         {origin}\n\
         New entries follow index {index}, above all that the old cluster can have used.\n\
         With this data, each node needs a memory limit of at least {memory_mib} MiB.\n\
         Set backup_dir on the new nodes again, or they write no backups.\n\
         {}\n{}",
        output::count(keys, "key"),
        identity.cluster,
        describe_tokens(loaded),
        next_steps(args, view),
    ));
}

/// The tokens that were not revoked later, without the rights of certificates.
fn tokens(loaded: &Loaded) -> impl Iterator<Item = &Token> {
    let all = loaded.state.current().tokens();
    all.filter(|(id, _)| !loaded.removals.revoked.contains(id))
        .map(|(_, token)| &**token)
        .filter(|token| !token.name.is_certificate())
}

fn describe_tokens(loaded: &Loaded) -> String {
    let count = tokens(loaded).count();
    if count == 0 {
        return String::new();
    }
    if loaded.drops_tokens {
        return format!("\nThe {count} tokens of the backup are left out: create new ones.\n");
    }
    let expiry = |token: &Token| output::or_dash(token.expires_unix_ms().map(output::format_utc));
    let rows: Vec<_> = tokens(loaded)
        .map(|token| vec![token.name.to_string(), expiry(token)])
        .collect();
    format!(
        "\nThese tokens are restored:\n{}\n\
         Warning: if one of them was revoked or rotated, and this restore has not repeated that, it \
         is valid again. Revoke it again, or restore with --drop-tokens.\n",
        output::format_table(&["NAME", "EXPIRES"], &rows)
    )
}

/// How to start the new cluster, with commands that work as they are printed. A cluster that
/// required tokens must not start without a secret.
fn next_steps(args: &RestoreArgs, view: &StateView) -> String {
    let RestoreArgs {
        data_dir,
        node_id: name,
        advertise: url,
        ..
    } = args;
    let serve = ShellCommand::new("bitacora serve")
        .option("--node-id", name.as_str())
        .option("--data-dir", data_dir.as_os_str().as_encoded_bytes())
        .option("--advertise", url.as_str())
        .option("--listen", listen_address(url));
    let others =
        format!("Then start each other node with an empty data directory and --join {url}");
    if data_dir == Path::new(SERVICE_DATA_DIR) {
        return format!(
            "Start this node:\n  systemctl start bitacora\nThen start each other node with an \
             empty data directory and the option join = \"{url}\""
        );
    }
    let required_tokens = view.tokens().any(|(_, token)| !token.is_anonymous());
    if required_tokens || !url.is_loopback() {
        return format!(
            "Copy the old cluster secret to cluster.secret. With a new one, from `bitacora secret \
             new`, all clients need a new CA certificate. Then start this node:\n  \
             {serve} --cluster-secret-file cluster.secret\n{others}"
        );
    }
    let steps = format!("Start this node:\n  {serve}\n{others}");
    match up_command(args) {
        Some(up) => format!("{steps}\nOr start three nodes on this machine:\n  {up}"),
        None => steps,
    }
}

/// The `up` command that starts the restored node, if its name, directory and URL are those of the
/// first node of `up`.
fn up_command(args: &RestoreArgs) -> Option<String> {
    if args.node_id.as_str() != "node1" || !args.data_dir.ends_with("node1") {
        return None;
    }
    let port = args.advertise.authority().strip_prefix("127.0.0.1:")?;
    let parent = args.data_dir.parent()?;
    if parent == Path::new("") {
        return None;
    }
    let up = ShellCommand::new("bitacora up")
        .option("--data-dir", parent.as_os_str().as_encoded_bytes());
    Some(format!("{up} --base-port {port}"))
}

/// The listen address for a URL: all interfaces, unless the URL is local.
fn listen_address(url: &NodeUrl) -> String {
    let authority = authority(url.as_str());
    let (host, port) = authority.rsplit_once(':').unwrap_or((authority, "80"));
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    match address {
        Ok(address) if address.is_loopback() => format!("{host}:{port}"),
        _ if host == "localhost" => format!("127.0.0.1:{port}"),
        _ => format!("0.0.0.0:{port}"),
    }
}

/// The name of any file in the directory.
fn first_file(dir: &Path) -> io::Result<Option<String>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    for entry in entries {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name != LOST_AND_FOUND {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Whether another disk, or more free space, would solve the problem.
fn is_caused_by_disk(error: &StartError) -> bool {
    match error {
        StartError::Wal(error) => is_wal_disk_failure(error),
        StartError::Io(error) | StartError::Identity(IdentityError::Io(error)) => {
            is_disk_failure(error)
        }
        _ => false,
    }
}

fn is_wal_disk_failure(error: &WalError) -> bool {
    match error {
        WalError::Io { source, .. } => is_disk_failure(source),
        WalError::Poisoned { first } => is_wal_disk_failure(first),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_address_follows_advertised_url() {
        let of = |url: &str| listen_address(&url.parse().unwrap());
        assert_eq!(of("http://127.0.0.1:5000"), "127.0.0.1:5000");
        assert_eq!(of("http://localhost:5000"), "127.0.0.1:5000");
        assert_eq!(of("http://[::1]:5000"), "127.0.0.1:5000");
        assert_eq!(of("http://node1:5001"), "0.0.0.0:5001");
    }
}
