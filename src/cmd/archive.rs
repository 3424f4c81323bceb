//! What `backup` and `restore` share: their thread, their input and their errors.

use std::io::{self, IsTerminal};
use std::time::Duration;

use bitacora_backups::{Error, Source};
use bitacora_cli::error::CliError;
use bitacora_cli::exit::{Exit, run_until_signal};
use bitacora_cli::output;
use bitacora_cli::progress::Progress;
use bitacora_config::Location;
use bitacora_etcd_snapshot::Import;
use bitacora_tasks::{StopToken, Tasks};
use serde_json::{Value as Json, json};

/// After a signal, a command has this time to remove what is incomplete.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs a command that blocks, until a stop signal arrives.
pub(super) async fn run_blocking(
    command: impl FnOnce(&StopToken) -> Result<Exit, CliError> + Send + 'static,
) -> Result<Exit, CliError> {
    let tasks = Tasks::new();
    let stop = tasks.stop_token();
    let done = tasks.spawn_blocking("command", move || command(&stop));
    let done = async { done.await.map_err(|failure| CliError::Other(failure.to_string()))? };
    let exit = run_until_signal(done).await;
    tasks.shutdown(CLEANUP_TIMEOUT).await;
    exit
}

/// Opens a file, or the newest good backup in a folder. Reading it shows the progress.
pub(super) fn open(location: &Location, stop: &StopToken) -> Result<Source, CliError> {
    if location.is_stdio() && io::stdin().is_terminal() {
        output::print_stderr("reading a backup from stdin");
    }
    let mut source = Source::open(location, stop, &output::print_stderr).map_err(cli_error)?;
    source.reader = Box::new(Progress::bytes("verifying", source.length).wrap_read(source.reader));
    Ok(source)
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

pub(super) fn cli_error(error: Error) -> CliError {
    match error {
        Error::Io { context, source } => CliError::Io { context, source },
        Error::Corrupt { name, reason } => CliError::CorruptBackup { file: name, reason },
        Error::Input(error) => {
            CliError::Other(format!("the node sent a backup that is not valid: {error}"))
        }
        Error::Unsupported { .. } | Error::Empty { .. } => CliError::Other(error.to_string()),
    }
}
