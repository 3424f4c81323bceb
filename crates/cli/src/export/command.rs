//! The command that an export runs after its files have changed.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use bitacora_os::process::{Termination, kill_tree};
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout};

use super::outage::REMINDER_INTERVAL;
use crate::output;

/// A command that takes longer is reported, because no file changes meanwhile.
const SLOW_AFTER: Duration = Duration::from_secs(5);
/// How long it has to end after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the process of a run that is cancelled, so that it can be stopped.
#[derive(Default)]
pub(super) struct Runner(Option<Child>);

impl Runner {
    /// Runs a program to its end. Cancel-safe.
    pub(super) async fn run(
        &mut self,
        program: &str,
        arguments: &[String],
        is_following: bool,
    ) -> io::Result<ExitStatus> {
        let child = Command::new(program)
            .args(arguments)
            .kill_on_drop(true)
            .spawn()?;
        let child = self.0.insert(child);
        let started = Instant::now();
        let mut patience = SLOW_AFTER;
        loop {
            if let Ok(status) = timeout(patience, child.wait()).await {
                return status;
            }
            if is_following {
                output::print_stderr_verbatim(&format!(
                    "bitacora: the files may be stale: they stay as they are until {program} ends, \
                     which has been running for {} s",
                    started.elapsed().as_secs()
                ));
            }
            patience = REMINDER_INTERVAL;
        }
    }

    /// Ends the program, if it still runs.
    pub(super) async fn stop(self) {
        let Some(mut child) = self.0 else { return };
        let Some(pid) = child.id() else { return };
        // A signal fails only if the process has just ended, or belongs to another user.
        let _ = kill_tree(pid, Termination::Terminate);
        if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
            let _ = kill_tree(pid, Termination::Kill);
        }
    }
}
