//! `bitacora lock`: runs a command while holding a lock.

pub mod guard;

use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use bitacora_api_types::ErrorCode;
use bitacora_client::{Error, Lock};
use bitacora_os::process::{has_terminal, host_name};
use bitacora_os::signal::{StopSignal, StopSignals};
use bitacora_types::{Key, parse_duration};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use self::guard::Guard;
use super::error::CliError;
use super::exit::{Exit, run_until_signal};
use super::job::Job;
use super::options::{ClientArgs, parse_duration_within};

/// How long the children of a command may clean up after a signal has ended it.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Makes the runtime look for signals once more.
const SIGNAL_DELAY: Duration = Duration::from_millis(1);

/// `bitacora lock`.
#[derive(Debug, clap::Args)]
pub struct LockArgs {
    /// The name of the lock
    name: Key,
    /// TTL of the lock: how long it stays held if keep-alives stop
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_ttl)]
    ttl: Duration,
    /// Maximum time to wait for the lock [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// Number of clients that may hold the lock concurrently. Must be the same for all clients
    #[arg(long, value_name = "N", default_value = "1")]
    slots: u32,
    #[command(flatten)]
    client: ClientArgs,
    /// The command to run. It receives an increasing fencing token in `BITACORA_LOCK_TOKEN`
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    parse_duration_within(text, Duration::from_secs(2)..=Duration::from_hours(1))
}

/// Acquires the lock, runs the command, and releases the lock.
///
/// # Errors
/// Fails if the lock is not acquired, if the command cannot be started, or if the lock is lost
/// before the command ends. `--curl` is a usage error.
pub async fn run_with_lock(args: LockArgs) -> Result<Exit, CliError> {
    args.client.refuse_curl("a lock")?;
    let lock = args.client.client()?.lock(args.name.as_bytes())?;
    let mut lock = lock
        .ttl(args.ttl)
        .slots(args.slots)
        .owner(owner_label(&args.command));
    if let Some(wait) = args.wait {
        lock = lock.wait(wait);
    }

    // The lock is also released after an error or a signal, so that this client leaves the queue.
    let mut token = None;
    let acquire = async {
        let acquired = lock.acquire().await;
        token = Some(acquired.map_err(|error| acquire_error(error, &args))?);
        Ok(Exit::Ok)
    };
    let acquire_result = run_until_signal(acquire).await;
    let result = match token {
        Some(token) => run_guarded(&args.command, &lock, token).await,
        None => acquire_result,
    };
    match lock.release().await {
        // The command ended before this program noticed the loss.
        Err(lost) if token.is_some() && result.is_ok() => Err(lost.into()),
        _ => result,
    }
}

/// The owner label that other clients see.
fn owner_label(command: &[String]) -> String {
    // Arguments may be secret.
    let program = command.first().map_or("", String::as_str);
    format!("{}, pid {}: {program}", host_name(), std::process::id())
}

fn acquire_error(error: Error, args: &LockArgs) -> CliError {
    match error {
        Error::Refused { problem, .. } if problem.code == ErrorCode::LockHeld => {
            let name = args.name.to_string_lossy();
            let list = args.client.command("list").operands(&[format!("{name}/")]);
            CliError::NotRun(format!(
                "other clients hold the lock {name}; the command did not run. `{list}` shows them"
            ))
        }
        error => error.into(),
    }
}

/// Runs the command with a guard, which kills it if this process dies.
async fn run_guarded(command: &[String], lock: &Lock, token: u64) -> Result<Exit, CliError> {
    let mut guard = Guard::start()
        .map_err(|error| CliError::io("cannot start the guard of the command", error))?;
    let result = run_child(command, lock, token, &mut guard).await;
    guard.dismiss();
    result
}

/// Runs the command. Kills it if the lock is lost.
async fn run_child(
    command: &[String],
    lock: &Lock,
    token: u64,
    guard: &mut Guard,
) -> Result<Exit, CliError> {
    let Some((program, arguments)) = command.split_first() else {
        return Ok(Exit::Usage);
    };
    let failed = |error| CliError::io(format!("cannot run {program}"), error);
    let mut job = Job {
        pid: None,
        group: None,
        marker: format!("_BITACORA_LOCK_{}_{token}", std::process::id()),
    };
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("BITACORA_LOCK_TOKEN", token.to_string())
        .env(&job.marker, "1")
        .kill_on_drop(true);
    // In a process group of its own, the command and its children can be ended together. But a
    // terminal suspends a command in another group when the command asks for a password.
    let has_own_group = !has_terminal();
    if has_own_group {
        command.process_group(0);
    }

    // This process may die before it can tell the guard the id of the command.
    guard.watch(&job);
    let mut child = command.spawn().map_err(failed)?;
    job.pid = child.id();
    if has_own_group {
        job.group = child.id();
    }
    guard.watch(&job);

    // Not earlier, because the command would not inherit that a signal is ignored.
    let mut stop_signals = StopSignals::listen().map_err(failed)?;
    let mut lost = std::pin::pin!(lock.keep_alive_until_lost());
    let mut was_asked_to_stop = false;
    let status = loop {
        // All branches are cancel-safe.
        tokio::select! {
            status = child.wait() => break status.map_err(failed)?,
            reason = &mut lost => {
                job.kill();
                // The exit status of a killed command does not matter.
                let _ = child.wait().await;
                let reason = format!("the lock is lost, so the command was killed: {reason}");
                return Err(CliError::NotRun(reason));
            }
            // Forwards the signal, except for Ctrl-C in a shared group: the terminal has already
            // sent that to the command.
            signal = stop_signals.recv() => {
                was_asked_to_stop = true;
                if has_own_group || signal == StopSignal::Terminate {
                    job.terminate();
                }
            }
        }
    };
    // Another process may get this id now.
    job.pid = None;
    guard.watch(&job);

    // A signal to both processes may be reported after the exit that it has caused.
    was_asked_to_stop |= timeout(SIGNAL_DELAY, stop_signals.recv()).await.is_ok();

    // A command that exits may leave a server behind on purpose. One that was stopped may not have
    // waited for its children, and they must not go on without the lock.
    if was_asked_to_stop || status.signal().is_some() {
        tokio::select! {
            () = job.wait_for_orphans() => {}
            () = sleep(CLEANUP_TIMEOUT) => job.kill(),
            _ = &mut lost => job.kill(),
        }
    }
    Ok(Exit::from_exit_status(status))
}
