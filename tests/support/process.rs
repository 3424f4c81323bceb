//! Child processes that are killed when the test ends.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

pub use rustix::process::Signal;
use rustix::process::{Pid, WaitId, WaitIdOptions, kill_process, waitid};

use super::eventually;

/// A running process, killed when dropped.
pub struct Process {
    child: Child,
    paused: bool,
}

impl Process {
    /// Starts the program. Both outputs are appended to `log`.
    pub fn start(mut command: Command, log: &Path) -> Self {
        let out = File::options().create(true).append(true).open(log).unwrap();
        command
            .stdin(Stdio::null())
            .stdout(out.try_clone().unwrap())
            .stderr(out);
        Self {
            child: command.spawn().unwrap(),
            paused: false,
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Sends SIGSTOP, to act like a machine that hangs.
    pub fn pause(&mut self) {
        self.signal(Signal::STOP);
        self.paused = true;
        let pid = Pid::from_child(&self.child);
        let now = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        eventually("the process is stopped", Duration::from_secs(5), || {
            waitid(WaitId::Pid(pid), now).unwrap()
        });
    }

    pub fn resume(&mut self) {
        self.signal(Signal::CONT);
        self.paused = false;
    }

    /// Sends SIGKILL without waiting for the process to exit.
    pub fn start_kill(&mut self) {
        assert!(self.try_wait().is_none(), "the process has already exited");
        self.child.kill().unwrap();
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(mut self) {
        self.start_kill();
        self.child.wait().unwrap();
    }

    pub fn try_wait(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    pub fn wait(&mut self, timeout: Duration) -> ExitStatus {
        eventually("the process exits", timeout, || self.try_wait())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

/// A command whose environment contains only `PATH`.
pub fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env_clear();
    if let Some(path) = std::env::var_os("PATH") {
        command.env("PATH", path);
    }
    command
}
