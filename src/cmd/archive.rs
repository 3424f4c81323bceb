//! What `backup` and `restore` share: their thread, their input and their errors.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bitacora_backups::{
    Access, Alternative, Error, HashCheck, Loaded, Loader, Progress, Replayed, Selection, Source,
    Target, Unread,
};
use bitacora_cli::error::CliError;
use bitacora_cli::exit::{Exit, run_until_signal};
use bitacora_cli::output::{self, count};
use bitacora_cli::progress;
use bitacora_config::{Location, LogConfig, MEMORY_PER_STATE_BYTE, describe_oversized_state, load};
use bitacora_etcd_snapshot::Import;
use bitacora_os::clock::rfc3339;
use bitacora_os::{Os, process};
use bitacora_state::snapshot::{self, HistorySummary};
use bitacora_tasks::{StopToken, Tasks};
use bitacora_types::{Index, Key, ShellCommand, parse_size, whole_ms};
use clap::builder::{NonEmptyStringValueParser, OsStringValueParser, TypedValueParser};
use itertools::Itertools;
use serde_json::{Value as Json, json};

use super::serve::memory_max_bytes;
use crate::store::moment::{Bounds, Moment};

/// After a signal, a command has this time to remove what is incomplete.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs a command that blocks, until a stop signal arrives.
pub(super) async fn run_blocking(
    command: impl FnOnce(&StopToken) -> Result<Exit, CliError> + Send + 'static,
) -> Result<Exit, CliError> {
    let tasks = Tasks::new();
    let stop = tasks.stop_token();
    let done = tasks.spawn_blocking("command", move || command(&stop));
    let done = async {
        done.await
            .map_err(|failure| CliError::Other(failure.to_string()))?
    };
    let exit = run_until_signal(done).await;
    tasks.shutdown(CLEANUP_TIMEOUT).await;
    exit
}

#[derive(Debug, clap::Args)]
pub(super) struct KeyArgs {
    /// The file with the key of the backups. Files that none of its keys opens are refused
    #[arg(
        long, value_name = "FILE", env = "BITACORA_BACKUP_KEY_FILE",
        value_parser = OsStringValueParser::new().map(PathBuf::from)
    )]
    backup_key_file: Option<PathBuf>,
}

impl KeyArgs {
    pub(super) fn access(&self, stop: &StopToken) -> Result<Access, CliError> {
        // As for a node, an empty value means no key.
        let file = self
            .backup_key_file
            .as_deref()
            .filter(|path| *path != Path::new(""));
        Access::new(&Os::system(), stop, file, memory_bytes()).map_err(cli_error)
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct SelectionArgs {
    /// Stop after this index, at a time like 2026-12-31T23:59:00Z, at the start of a date, or some
    /// time ago, like 1h30m. `bitacora backup list` shows what a folder has
    #[arg(long, value_name = "WHEN", value_parser = parse_target)]
    to: Option<Target>,
    /// Take this head of a folder that several clusters have used. The first digits are enough
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    head: Option<String>,
    /// Do not repeat the erasures and the revocations that follow --to, because they were a mistake
    /// or an attack. The erased values and the revoked tokens return
    #[arg(long, requires = "to")]
    ignore_later_removals: bool,
}

fn parse_target(text: &str) -> Result<Target, String> {
    let now_unix_ms = Os::system().clock.wall_unix_ms();
    let moment = text.parse::<Moment>()?.check_past(now_unix_ms)?;
    let age_ms = moment.age().map_or(0, whole_ms);
    Ok(match moment.bounds(now_unix_ms.saturating_sub(age_ms)) {
        Bounds::Index(index) => Target::Index(index),
        Bounds::Times { first_ms, .. } => Target::Time { unix_ms: first_ms },
    })
}

impl SelectionArgs {
    /// Opens a file, or the selected backup in a folder. Reading from the source shows a progress
    /// bar.
    pub(super) fn open(&self, location: &Location, access: &Access) -> Result<Source, CliError> {
        if location.is_stdio() && io::stdin().is_terminal() {
            output::print_stderr("reading a backup from stdin");
        }
        let target = self.to.unwrap_or(Target::Latest);
        let selection = match self.head.clone() {
            Some(prefix) => Selection::Head { prefix, target },
            None => Selection::Only(target),
        };
        let source = Source::open(location, &selection, access, &output::print_stderr);
        let mut source = source.map_err(|error| cli_error_for(error, target))?;
        if self.ignore_later_removals {
            source.repeats_removals = false;
            output::print_stderr(
                "values that were erased and tokens that were revoked later return",
            );
        }
        let bar = progress::Progress::bytes("verifying", source.length);
        source.reader = Box::new(bar.wrap_read(source.reader));
        Ok(source)
    }
}

/// Loads the state, and finds the index at which the new cluster continues.
pub(super) fn load(
    source: Source,
    data_dir: &Path,
    hash_check: HashCheck,
) -> Result<(Loaded, Index), CliError> {
    let mut bar = None;
    let mut reported_entries = 0;
    let loader = Loader {
        data_dir,
        table_bytes: table_bytes(),
        hash_check,
        progress: &mut |step| match step {
            // Warn early, because the loading itself may exceed the memory limit.
            Progress::Loading(header) => {
                if let Some(limit) = process::cgroup_memory_limit_bytes() {
                    warn_if_oversized(snapshot::decoded_bytes_min(header.keys), limit / 2);
                }
            }
            Progress::Replayed(replayed) => {
                let bar = bar.get_or_insert_with(|| progress::Progress::entries("replaying"));
                bar.advance(
                    usize::try_from(replayed.entries - reported_entries).unwrap_or(usize::MAX),
                );
                reported_entries = replayed.entries;
            }
        },
    };
    let loaded = loader.load(source).map_err(cli_error)?;
    warn_if_oversized(loaded.state.current().estimated_bytes(), state_max_bytes());
    let index = loaded.restored_index(Os::system().clock.wall_unix_ms());
    Ok((loaded, index.map_err(|error| cli_error(error.into()))?))
}

/// The size of the tables that a node would have in this environment.
pub(super) fn table_bytes() -> u64 {
    LogConfig::table_bytes_within(memory_bytes())
}

/// The limit on the index that a node would have in this environment.
fn state_max_bytes() -> u64 {
    memory_bytes() / MEMORY_PER_STATE_BYTE
}

/// The memory limit that a node would have in this environment.
fn memory_bytes() -> u64 {
    let option = load::environment()
        .into_iter()
        .find(|(name, _)| name == "BITACORA_MEMORY_MAX_BYTES");
    // The limit only sizes tables and warnings, so an invalid value counts as not set.
    let option = option
        .and_then(|(_, value)| parse_size(&value).ok())
        .unwrap_or_default();
    let cgroup = process::cgroup_memory_limit_bytes();
    let machine = process::machine_memory_bytes();
    memory_max_bytes(option, cgroup, machine)
}

fn warn_if_oversized(state_bytes: u64, threshold_bytes: u64) {
    if state_bytes > threshold_bytes {
        let message = describe_oversized_state(state_bytes, state_max_bytes());
        output::print_stderr(&format!("bitacora: warning: {message}"));
    }
}

/// The same facts for both output formats.
pub(super) struct Description {
    pub(super) text: String,
    pub(super) json: Json,
}

/// What a snapshot of etcd has, and what an import leaves out.
pub(super) fn describe_import(import: &Import) -> Description {
    let Import {
        state,
        revision,
        old_revisions,
        users,
        roles,
    } = import;
    let keys = state.current().len();
    let leases = state.current().leases_len();
    let advice = if *users > 0 {
        "; give their clients certificates or tokens"
    } else {
        ""
    };
    let text = format!(
        "snapshot   of etcd at revision {revision}: {}, {}\n\
         left out   members, alarms, {}, {} and {}{advice}",
        count(keys, "key"),
        count(leases, "lease"),
        count(old_revisions, "old revision"),
        count(users, "user"),
        count(roles, "role"),
    );
    let left_out = json!({"old_revisions": old_revisions, "users": users, "roles": roles});
    let json = json!({
        "revision": revision.get(), "keys": keys, "leases": leases, "left_out": left_out,
    });
    Description { text, json }
}

/// What a full backup says about its history.
pub(super) fn describe_history(history: Option<HistorySummary>) -> Description {
    let Some(HistorySummary {
        records,
        spared_changes,
        first_index,
        is_damaged,
    }) = history
    else {
        return Description {
            text: "none".to_owned(),
            json: Json::Null,
        };
    };
    let first_index = first_index.map(Index::get);
    let from = first_index
        .map(|index| format!(", from index {index}"))
        .unwrap_or_default();
    let spared = match spared_changes {
        0 => String::new(),
        changes => format!(", and {} before", count(changes, "spared change")),
    };
    let damage = if is_damaged {
        "; older ones were damaged on the node, and are missing"
    } else {
        ""
    };
    Description {
        text: format!("{}{from}{spared}{damage}", count(records, "record")),
        json: json!({"records": records, "first_index": first_index, "spared_changes": spared_changes, "damaged": is_damaged}),
    }
}

/// What the segments after a full backup contain.
pub(super) fn describe_segments(loaded: &Loaded) -> Option<Description> {
    let Replayed {
        head,
        segments,
        entries,
        last,
    } = loaded.replayed?;
    let last_unix_ms = loaded.state.current().history_end_unix_ms();
    let time = last_unix_ms.map(|unix_ms| format!(" at {}", output::format_utc(unix_ms)));
    let text = format!(
        "{} from {}, up to index {last}{}",
        count(entries, "more record"),
        count(segments, "segment"),
        time.unwrap_or_default()
    );
    let json = json!({
        "head": head, "segments": segments, "entries": entries,
        "last_index": last.get(), "last_unix_ms": last_unix_ms,
    });
    Some(Description { text, json })
}

/// The later erasures and revocations that a restore repeats.
pub(super) fn describe_removals(loaded: &Loaded) -> Description {
    let name = |key: &Key| key.to_string_lossy().into_owned();
    let erased: Vec<_> = loaded
        .removals
        .erased
        .iter()
        .map(|it| name(&it.key))
        .collect();
    let left_out: Vec<_> = loaded.left_out_keys().map(name).collect();
    let revoked: Vec<_> = loaded.revoked_tokens().map(str::to_owned).collect();
    let mut lines = Vec::new();
    for (label, names, why) in [
        (
            "erased    ",
            &erased,
            "their former values were erased later, and leave the files when the node starts",
        ),
        (
            "left out  ",
            &left_out,
            "their values at this point were erased later",
        ),
        (
            "revoked   ",
            &revoked,
            "these tokens were revoked or rotated later, or have expired",
        ),
    ] {
        if !names.is_empty() {
            let names = names.iter().map(|name| format!("{name:?}")).join(", ");
            lines.push(format!("{label} {names}: {why}"));
        }
    }
    for Unread { after, reason } in &loaded.unread {
        lines.push(format!(
            "warning    erasures and revocations after index {after} may be missing: {reason}"
        ));
    }
    let unread_after = loaded.unread.iter().map(|unread| unread.after).min();
    Description {
        text: lines.join("\n"),
        json: json!({
            "erased": erased, "left_out": left_out, "revoked": revoked, "unread_after": unread_after,
        }),
    }
}

/// Lists what a folder offers, with the command that takes each.
fn describe_alternatives(
    folder: &str,
    alternatives: &[Alternative],
    requested: Target,
) -> Vec<String> {
    let restore = ShellCommand::new("bitacora restore").path(folder);
    let mut lines = Vec::new();
    let mut previous = None;
    for Alternative { branch, target } in alternatives {
        if previous.replace(branch.id) != Some(branch.id) {
            lines.push(format!("  {branch}"));
        }
        let to = match target.map_or(requested, Target::Index) {
            Target::Latest => String::new(),
            Target::Index(index) => format!(" --to {index}"),
            Target::Time { unix_ms } => format!(" --to {}", rfc3339(unix_ms)),
        };
        lines.push(format!(
            "    {restore} --head {}{to} --data-dir DIRECTORY",
            branch.id
        ));
    }
    lines
}

pub(super) fn cli_error(error: Error) -> CliError {
    cli_error_for(error, Target::Latest)
}

fn cli_error_for(error: Error, requested: Target) -> CliError {
    match error {
        Error::Undecided {
            ref name,
            ref alternatives,
            ..
        } => {
            let mut lines = vec![error.to_string()];
            lines.extend(describe_alternatives(name, alternatives, requested));
            CliError::Other(lines.join("\n"))
        }
        Error::Io { context, source } => CliError::Io { context, source },
        Error::Corrupt { name, reason } => CliError::CorruptBackup { file: name, reason },
        Error::Input(error) => {
            CliError::Other(format!("the node sent a backup that is not valid: {error}"))
        }
        Error::Incomplete { last, .. } => CliError::IncompleteBackup(format!(
            "{error}. To accept the loss of the later entries, restore with --to {last}"
        )),
        Error::Unsupported { .. }
        | Error::Key { .. }
        | Error::Empty { .. }
        | Error::OtherFolder { .. }
        | Error::Clock(_) => CliError::Other(error.to_string()),
    }
}
