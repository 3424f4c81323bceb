//! The command of `bitacora lock` does not go on without its lock.

use std::fs::File;
use std::io::Write;
use std::process::{Child, Stdio};

use bitacora_os::process::{Termination, kill, kill_group};
use rustix::fs::{FlockOperation, flock};

use crate::support;
use support::cluster::Cluster;
use support::http::{delete, get};
use support::process::command;
use support::{BITACORA, WAIT_TIMEOUT, eventually};

/// Runs its arguments in a new session, without a terminal.
const WITHOUT_TERMINAL: &str = "
import os, sys
os.setsid()
os.execv(sys.argv[1], sys.argv[1:])
";

/// Runs its arguments on a new terminal, and types its stdin there.
const ON_TERMINAL: &str = "
import os, pty, sys
sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))
";

/// Holds a shared lock on the file `workers` until it is killed, or the test deletes that file.
const WORKER: &str = "
import fcntl, os, signal, sys, time
for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
    signal.signal(number, signal.SIG_IGN)
if 'detach' in sys.argv:
    os.setsid()
workers = open('workers', 'a')
fcntl.flock(workers, fcntl.LOCK_SH)
print('started', file=workers, flush=True)
while os.path.exists('workers'):
    time.sleep(0.05)
";

/// `bitacora lock` with a shell script, in which `$WORK` runs a [`WORKER`].
struct Holder {
    cluster: Cluster,
    launcher: Child,
}

impl Holder {
    fn start(launcher: &str, script: &str) -> Self {
        let cluster = Cluster::start(1, &[]);
        std::fs::write(cluster.path().join("worker.py"), WORKER).unwrap();
        let launcher = command("python3")
            .args(["-c", launcher, BITACORA, "lock", "deploy", "--ttl", "1h"])
            .args(["--url", &cluster.nodes[0].url(), "--", "sh", "-c"])
            .arg(format!("echo $PPID >pid; {script}"))
            .env("WORK", "python3 worker.py")
            .current_dir(cluster.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        Self { cluster, launcher }
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.cluster.path().join(name)).unwrap_or_default()
    }

    /// The process id of `bitacora lock`, which also leads its process group.
    fn pid(&self) -> u32 {
        self.read("pid").trim().parse().unwrap()
    }

    fn wait_for_workers(&self, count: usize) {
        eventually("the workers have started", WAIT_TIMEOUT, || {
            (self.read("workers").lines().count() == count).then_some(())
        });
    }

    fn has_workers(&self) -> bool {
        let workers = File::open(self.cluster.path().join("workers")).unwrap();
        flock(&workers, FlockOperation::NonBlockingLockExclusive).is_err()
    }

    fn assert_workers_end(&self) {
        eventually("all workers are gone", WAIT_TIMEOUT, || {
            (!self.has_workers()).then_some(())
        });
    }

    fn type_keys(&mut self, keys: &[u8]) {
        let stdin = self.launcher.stdin.as_mut().unwrap();
        stdin.write_all(keys).unwrap();
    }

    fn wait(&mut self) -> Option<i32> {
        let exited = || self.launcher.try_wait().unwrap();
        eventually("`bitacora lock` exits", WAIT_TIMEOUT, exited).code()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = self.launcher.kill();
        let _ = self.launcher.wait();
    }
}

#[test]
fn a_command_and_its_children_end_when_the_holder_is_killed() {
    // The second worker has no parent, and the third one no variables, and another group.
    let script = r#"$WORK & ($WORK &); env -i PATH="$PATH" $WORK detach; true"#;
    let holder = Holder::start(WITHOUT_TERMINAL, script);
    holder.wait_for_workers(3);
    kill(holder.pid(), Termination::Kill).unwrap();
    holder.assert_workers_end();
}

#[test]
fn a_command_ends_when_the_group_of_the_holder_is_killed() {
    let script = r#"(env -i PATH="$PATH" $WORK &); $WORK; true"#;
    let holder = Holder::start(WITHOUT_TERMINAL, script);
    holder.wait_for_workers(2);
    kill_group(holder.pid(), Termination::Kill).unwrap();
    holder.assert_workers_end();
}

#[test]
fn a_command_on_a_terminal_ends_when_the_holder_is_killed() {
    // The end of the holder also hangs up the terminal.
    let holder = Holder::start(ON_TERMINAL, "trap '' HUP; $WORK & $WORK; true");
    holder.wait_for_workers(2);
    kill(holder.pid(), Termination::Kill).unwrap();
    holder.assert_workers_end();
}

#[test]
#[cfg(target_os = "linux")]
fn a_child_without_its_parent_and_its_group_ends_too() {
    for launcher in [WITHOUT_TERMINAL, ON_TERMINAL] {
        let holder = Holder::start(launcher, "($WORK detach &); $WORK; true");
        holder.wait_for_workers(2);
        kill_group(holder.pid(), Termination::Kill).unwrap();
        holder.assert_workers_end();
    }
}

#[test]
fn the_children_of_a_command_end_when_its_lock_is_lost() {
    let mut holder = Holder::start(WITHOUT_TERMINAL, "$WORK detach; true");
    holder.wait_for_workers(1);
    let node = &holder.cluster.nodes[0];
    let leases = node.send(&get("/v1/leases")).field("leases");
    let lease = leases[0]["lease"].as_str().unwrap();
    node.send(&delete(format!("/v1/leases/{lease}")))
        .expect_status(200);
    assert_eq!(holder.wait(), Some(69));
    holder.assert_workers_end();
}

#[test]
fn a_child_that_ignores_the_signal_which_ends_its_command_is_killed() {
    for script in ["$WORK; true", "trap 'exit 143' TERM; $WORK & wait"] {
        let mut holder = Holder::start(WITHOUT_TERMINAL, script);
        holder.wait_for_workers(1);
        kill(holder.pid(), Termination::Terminate).unwrap();
        assert_eq!(holder.wait(), Some(143));
        holder.assert_workers_end();
    }
}

#[test]
fn a_signal_that_arrives_together_with_the_exit_of_the_command_ends_its_children() {
    // The holder sleeps until the shell's exit has closed the pipe.
    let script = "$WORK & until [ -s workers ]; do sleep 0.05; done; mkfifo pipe; \
                  (cat pipe; kill -CONT $PPID) & exec 3>pipe; \
                  kill -STOP $PPID; kill -TERM $PPID; exit 9";
    let mut holder = Holder::start(WITHOUT_TERMINAL, script);
    assert_eq!(holder.wait(), Some(9));
    holder.assert_workers_end();
}

#[test]
fn a_command_that_exits_may_leave_a_server_behind() {
    let script = "$WORK & until [ -s workers ]; do sleep 0.05; done; exit 7";
    let mut holder = Holder::start(WITHOUT_TERMINAL, script);
    assert_eq!(holder.wait(), Some(7));
    assert!(holder.has_workers());
}

#[test]
fn a_command_reads_its_terminal_and_handles_ctrl_c() {
    let script = "trap 'exit 9' INT; read line </dev/tty; echo $line >line; \
                  while [ -e line ]; do sleep 0.05; done";
    let mut holder = Holder::start(ON_TERMINAL, script);
    holder.type_keys(b"password\n");
    eventually("the command has read the line", WAIT_TIMEOUT, || {
        (holder.read("line") == "password\n").then_some(())
    });
    holder.type_keys(b"\x03");
    assert_eq!(holder.wait(), Some(9));
}
