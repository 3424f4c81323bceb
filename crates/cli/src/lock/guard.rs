//! The guard: a second process, which kills the command if `bitacora lock` dies.
//!
//! The guard reads a pipe, which the system closes however `bitacora lock` ends. It is not the
//! parent of the command, so it has no part in the command's terminal, signals and exit code.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use bitacora_os::process::own_program;

use crate::job::Job;

/// The first argument of the guard's command line. It is not a command for users.
pub const ARGUMENT: &str = "lock-guard";

/// The program of the guard: waits for the end of stdin, and kills the last job that it has read.
pub fn run() {
    let lines = io::stdin().lines().map_while(Result::ok);
    let jobs = lines.filter_map(|line| serde_json::from_str::<Job>(&line).ok());
    if let Some(job) = jobs.last() {
        job.kill();
    }
}

/// A running guard. If it is dropped, it kills its job.
pub(super) struct Guard(Child);

impl Guard {
    pub(super) fn start() -> io::Result<Self> {
        Command::new(own_program())
            .arg(ARGUMENT)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // It must survive a signal to the group of this process.
            .process_group(0)
            .spawn()
            .map(Self)
    }

    /// Replaces the job of the guard.
    pub(super) fn watch(&mut self, job: &Job) {
        if let (Some(pipe), Ok(line)) = (&mut self.0.stdin, serde_json::to_string(job)) {
            // This fails if somebody has killed the guard, which is no reason to end the command.
            let _ = writeln!(pipe, "{line}");
        }
    }

    /// Ends the guard, and leaves its job alone.
    pub(super) fn dismiss(mut self) {
        // Both fail only if the guard is gone already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
