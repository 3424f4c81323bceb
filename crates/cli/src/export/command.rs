//! The command that an export runs after its files have changed.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout};

use super::outage::REMINDER_INTERVAL;
use crate::job::Job;
use crate::output;

/// A command that takes longer is reported, because no file changes meanwhile.
const SLOW_AFTER: Duration = Duration::from_secs(5);
/// How long it has to end after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the process of a run that is cancelled, so that it can be stopped.
#[derive(Default)]
pub(super) struct Runner {
    child: Option<Child>,
    runs: u64,
}

impl Runner {
    /// Runs a program to its end. Cancel-safe.
    pub(super) async fn run(
        &mut self,
        program: &str,
        arguments: &[String],
        is_following: bool,
    ) -> io::Result<ExitStatus> {
        self.runs += 1;
        let child = Command::new(program)
            .args(arguments)
            .env(self.marker(), "1")
            .kill_on_drop(true)
            .spawn()?;
        let child = self.child.insert(child);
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

    /// Differs for each run, because an earlier one may have started a server that should stay.
    fn marker(&self) -> String {
        format!("_BITACORA_EXPORT_{}_{}", std::process::id(), self.runs)
    }

    /// If the program still runs, ends it and all that it has started.
    pub(super) async fn stop(self) {
        let marker = self.marker();
        let Some(mut child) = self.child else { return };
        let Some(pid) = child.id() else { return };
        let mut job = Job {
            pid: Some(pid),
            group: None,
            marker,
        };
        job.terminate();
        let ended = async {
            // The status of a stopped command does not matter.
            let _ = child.wait().await;
            // Another process may get this id now.
            job.pid = None;
            job.wait_for_orphans().await;
        };
        if timeout(STOP_TIMEOUT, ended).await.is_err() {
            job.kill();
        }
    }
}
