//! The exit codes of all commands. Scripts rely on them: a number never gets another meaning.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use bitacora_os::signal::{StopSignal, wait_for_stop_signal};

/// The exit status of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// 0: success.
    Ok,
    /// 1: an error; a write did not happen.
    Error,
    /// 2: it is not known whether the write happened. For `doctor`, the worst result.
    Unknown,
    /// 3: the key does not exist.
    NotFound,
    /// 4: the write happened, but on fewer nodes than `--acks` asked for.
    Partial,
    /// 5: a condition of the write did not hold.
    ConditionFailed,
    /// 6: some keys or files were skipped, and may differ. The others are done.
    Skipped,
    /// 7: `import --dry-run --exit-code` has found keys that differ.
    Drift,
    /// 64: invalid command line; nothing was sent.
    Usage,
    /// 69: `lock` did not get the lock, or lost it before its command ended.
    NotRun,
    /// 74: a corrupt data directory or backup.
    Corrupt,
    /// 75: a disk failed or is full, or stdout cannot be written. A retry may succeed.
    Disk,
    /// 76: the node was removed from its cluster.
    Removed,
    /// 77: the token is missing, expired or revoked, or lacks permission.
    Denied,
    /// 130: Ctrl-C ended the command.
    Interrupted,
    /// 143: SIGTERM ended the command.
    Terminated,
    /// The exit code of the command that `lock` or `export` has run.
    Other(u8),
}

impl Exit {
    /// The exit code as a number.
    pub const fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Error => 1,
            Self::Unknown => 2,
            Self::NotFound => 3,
            Self::Partial => 4,
            Self::ConditionFailed => 5,
            Self::Skipped => 6,
            Self::Drift => 7,
            Self::Usage => 64,
            Self::NotRun => 69,
            Self::Corrupt => 74,
            Self::Disk => 75,
            Self::Removed => 76,
            Self::Denied => 77,
            Self::Interrupted => 130,
            Self::Terminated => 143,
            Self::Other(code) => code,
        }
    }

    /// The exit code of another process, as a shell reports it.
    pub fn from_exit_status(status: ExitStatus) -> Self {
        let code = match (status.code(), status.signal()) {
            (Some(code), _) => code,
            (None, Some(signal)) => signal.saturating_add(128),
            (None, None) => 1,
        };
        if code == 0 {
            Self::Ok
        } else {
            Self::Other(u8::try_from(code).unwrap_or(1))
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

impl From<StopSignal> for Exit {
    fn from(signal: StopSignal) -> Self {
        match signal {
            StopSignal::Interrupt => Self::Interrupted,
            StopSignal::Terminate => Self::Terminated,
        }
    }
}

/// Runs a long command until a stop signal arrives, then drops its resources, such as a temporary
/// file. PID 1 of a container terminates only this way.
///
/// # Errors
/// Returns the error of `command`.
pub async fn run_until_signal<E>(
    command: impl Future<Output = Result<Exit, E>>,
) -> Result<Exit, E> {
    // Cancel-safe: the process ends.
    tokio::select! {
        done = command => done,
        Ok(signal) = wait_for_stop_signal() => Ok(signal.into()),
    }
}

/// The table of exit codes in `--help`.
pub const EXIT_CODES_HELP: &str = "\
Exit codes:
  0   success
  1   error; a write did not happen
  2   it is not known whether the write happened
  3   the key does not exist
  4   the write happened, but on fewer nodes than --acks requested
  5   a condition did not hold
  6   rollback, import or export has skipped keys that differ, or files
  7   import --dry-run --exit-code: keys differ
  64  invalid command line
  69  lock: held by another client, or lost before the command finished
  74  corrupt data directory or backup
  75  a disk failed or is full, or the output cannot be written
  76  this node was removed from its cluster
  77  the token is missing, expired or revoked, or lacks permission
  130 interrupted by Ctrl-C
  134 serve: aborted by a panic, which is a bug
  143 terminated by SIGTERM";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_exit_code_is_in_the_help() {
        let all = [
            Exit::Ok,
            Exit::Error,
            Exit::Unknown,
            Exit::NotFound,
            Exit::Partial,
            Exit::ConditionFailed,
            Exit::Skipped,
            Exit::Drift,
            Exit::Usage,
            Exit::NotRun,
            Exit::Corrupt,
            Exit::Disk,
            Exit::Removed,
            Exit::Denied,
            Exit::Interrupted,
            Exit::Terminated,
        ];
        for exit in all {
            let prefix = format!("  {} ", exit.code());
            assert!(
                EXIT_CODES_HELP
                    .lines()
                    .any(|line| line.starts_with(&prefix)),
                "{exit:?}"
            );
        }
    }
}
