//! Supervises the node processes of `up`: starts them, detects exits, restarts and stops them.
//!
//! Each process has its own process group, so that Ctrl-C in the terminal reaches only `up`. Each
//! process exits when `up` exits, for any reason (`--exit-with-parent`).

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_client::Client;
use bitacora_os::disk::{Disk, OpenMode, SystemDisk, open_append, read_exact_at};
use bitacora_os::process::{Termination, kill};
use bitacora_os::signal::{StopSignal, wait_for_stop_signal};
use bitacora_types::NodeUrl;
use futures_util::future::join_all;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use super::monitor::ProbeResult;
use super::plan::{ClusterPlan, is_excluded_env_var};
use crate::node::quarantine;

/// A node that takes longer to respond counts as unresponsive.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_millis(400);
/// How long a node may take to exit after SIGTERM, while it transfers leadership and closes its
/// connections.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);
/// A shorter uptime counts as an early exit.
const STABLE_UPTIME_MIN: Duration = Duration::from_secs(10);
/// The delay before a restart. It doubles with each early exit.
const RESTART_DELAY: Duration = Duration::from_secs(3);
/// After this many consecutive early exits, a node is not restarted.
const EARLY_EXITS_MAX: u32 = 5;
/// How many bytes of a log are read to find its last lines.
const TAIL_BYTES: u64 = 8 * 1024;
/// How many lines of a log are printed.
const TAIL_LINES: usize = 10;

/// Decides whether a node is restarted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct RestartPolicy {
    early_exits: u32,
}

impl RestartPolicy {
    /// The pause before the next start. `None` if a restart would not help.
    fn next_restart_delay(&mut self, uptime: Duration, code: Option<i32>) -> Option<Duration> {
        self.early_exits = if uptime < STABLE_UPTIME_MIN {
            self.early_exits.saturating_add(1)
        } else {
            0
        };
        // A restart does not repair a wrong command line, and a removed node stays removed.
        let permanent = [Exit::Usage, Exit::Removed].map(|exit| i32::from(exit.code()));
        let is_permanent = code.is_some_and(|code| permanent.contains(&code));
        if self.early_exits >= EARLY_EXITS_MAX || is_permanent {
            return None;
        }
        let doublings = self.early_exits.saturating_sub(1);
        Some(RESTART_DELAY.saturating_mul(2_u32.saturating_pow(doublings)))
    }
}

/// The state of the process of one node.
enum ProcessState {
    Running(RunningProcess),
    AwaitingRestart { deadline: Instant },
    Stopped,
}

/// A running process.
struct RunningProcess {
    child: Child,
    since: Instant,
    /// Length of the node's log file when this process started. Earlier processes wrote the text
    /// before that.
    log_offset: u64,
}

/// A node of the cluster.
struct SupervisedNode {
    name: String,
    url: NodeUrl,
    arguments: Vec<OsString>,
    log: PathBuf,
    data_dir: PathBuf,
    /// How often it has quarantined its data.
    quarantine_count: usize,
    process: ProcessState,
    restart_policy: RestartPolicy,
}

/// The processes of all nodes.
pub struct Supervisor {
    binary: PathBuf,
    client: Client,
    nodes: Vec<SupervisedNode>,
}

impl Supervisor {
    /// Saves the plan, and starts every node of it.
    ///
    /// # Errors
    /// Fails if the plan cannot be saved, this program's executable is not found, the HTTP client
    /// cannot be created, a log file cannot be opened, or a process cannot be started. The nodes
    /// that were started are then killed.
    pub fn start(plan: &ClusterPlan) -> Result<Self, CliError> {
        plan.save()?;
        let binary = std::env::current_exe()
            .map_err(|error| CliError::io("cannot locate the current executable", error))?;
        let parent = std::process::id();
        let client = Client::new(Vec::<String>::new(), RESPONSE_TIMEOUT)?;
        let mut supervisor = Self {
            binary,
            client,
            nodes: Vec::new(),
        };
        for planned in &plan.nodes {
            let arguments = plan.node_arguments(planned, parent);
            let log = plan.log_file(planned);
            let data_dir = plan.dir.join(&planned.name);
            let quarantine_count = quarantine::dir_names(&SystemDisk, &data_dir).len();
            let process = spawn(&supervisor.binary, &arguments, &log)?;
            let node = SupervisedNode {
                name: planned.name.clone(),
                url: planned.url.clone(),
                arguments,
                log,
                data_dir,
                quarantine_count,
                process: ProcessState::Running(process),
                restart_policy: RestartPolicy::default(),
            };
            supervisor.nodes.push(node);
        }
        Ok(supervisor)
    }

    /// Fetches the heartbeats of all nodes, in the order of the plan.
    pub async fn fetch_heartbeats(&self) -> Vec<ProbeResult> {
        let probes = self.nodes.iter().map(|node| async move {
            if !matches!(node.process, ProcessState::Running(_)) {
                return ProbeResult::Exited;
            }
            match self.client.heartbeat(&node.url, RESPONSE_TIMEOUT).await {
                Ok(heartbeat) => ProbeResult::Responded(Box::new(heartbeat)),
                Err(no_reply) if no_reply.sent => ProbeResult::TimedOut,
                Err(_) => ProbeResult::ConnectionRefused,
            }
        });
        join_all(probes).await
    }

    /// Whether a node runs or will be restarted.
    pub fn any_active(&self) -> bool {
        self.nodes
            .iter()
            .any(|node| !matches!(node.process, ProcessState::Stopped))
    }

    /// Detects lost data and exited processes, and restarts those that are due. Returns the lines
    /// to print.
    pub fn supervise(&mut self) -> Vec<String> {
        let mut messages = Vec::new();
        for node in &mut self.nodes {
            messages.extend(node.check_quarantine());
            messages.extend(node.handle_exit());
            messages.extend(node.restart_if_due(&self.binary));
        }
        messages
    }

    /// Sends SIGTERM to all processes and waits for them. Kills those that take too long, or all
    /// that still run at the next Ctrl-C. Returns the lines to print.
    pub async fn stop(&mut self) -> Vec<String> {
        let second_signal = async {
            // Without signals, the time limit still applies.
            if wait_for_stop_signal().await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        let mut running: Vec<(&str, &mut Child)> = Vec::new();
        for node in &mut self.nodes {
            if let ProcessState::Running(RunningProcess { child, .. }) = &mut node.process {
                running.push((&node.name, child));
            }
        }
        for (_, child) in &running {
            if let Some(pid) = child.id() {
                // Fails if the process has already ended, which is fine.
                let _ = kill(pid, Termination::Terminate);
            }
        }

        let all_exited = join_all(running.iter_mut().map(|(_, child)| child.wait()));
        // All branches are cancel-safe: `wait` may be called again.
        tokio::select! {
            _ = all_exited => return Vec::new(),
            () = tokio::time::sleep(SHUTDOWN_TIMEOUT) => {}
            () = second_signal => {}
        }

        let mut messages = Vec::new();
        for (name, child) in &mut running {
            if let Some(pid) = child.id()
                && matches!(child.try_wait(), Ok(None))
            {
                // These fail only if the process has ended meanwhile.
                let _ = kill(pid, Termination::Kill);
                let _ = child.wait().await;
                messages.push(format!("{name} did not exit in time and was killed"));
            }
        }
        messages
    }
}

/// Waits for Ctrl-C or SIGTERM. From now on they do not end this process before it has stopped its
/// nodes.
pub async fn stop_signal() -> impl Future<Output = io::Result<StopSignal>> + Unpin {
    let mut stop = Box::pin(wait_for_stop_signal());
    // The first poll installs the signal handlers. It is expected to be pending.
    let _ = futures_util::poll!(&mut stop);
    stop
}

impl SupervisedNode {
    /// Returns a message if the node has quarantined its data since the last call.
    fn check_quarantine(&mut self) -> Option<String> {
        let previous_count = self.quarantine_count;
        self.quarantine_count = quarantine::dir_names(&SystemDisk, &self.data_dir).len();
        if self.quarantine_count <= previous_count {
            return None;
        }
        Some(format!(
            "{} has lost or corrupt data, and rejoins with an empty disk. The old data is in {}. \
             Check the disk",
            self.name,
            self.data_dir.join(quarantine::DIRECTORY).display()
        ))
    }

    /// If the process has exited, schedules its restart and returns a message.
    fn handle_exit(&mut self) -> Option<String> {
        let ProcessState::Running(process) = &mut self.process else {
            return None;
        };
        let pid = process.child.id().unwrap_or(0);
        // If the status cannot be read, the next round tries again.
        let Ok(Some(status)) = process.child.try_wait() else {
            return None;
        };
        let uptime = process.since.elapsed();
        let restart_delay = self
            .restart_policy
            .next_restart_delay(uptime, status.code());

        let outlook = match restart_delay {
            Some(delay) => format!("it is restarted in {} s", delay.as_secs()),
            None => "it stays down until you start the cluster again".to_owned(),
        };
        let exit = describe_exit(status);
        let mut message = format!("{} (pid {pid}) {exit}; {outlook}", self.name);
        let is_failure = restart_delay.is_none() || status.code().is_some_and(|code| code != 0);
        if is_failure {
            let log = self.log.display();
            let lines = tail(&self.log, process.log_offset);
            message = format!("{message}; the last lines of {log}:\n{lines}");
        }

        self.process = match restart_delay {
            Some(delay) => ProcessState::AwaitingRestart {
                deadline: Instant::now() + delay,
            },
            None => ProcessState::Stopped,
        };
        Some(message)
    }

    /// Restarts the process if its delay has passed. Returns a message if that fails.
    fn restart_if_due(&mut self, binary: &Path) -> Option<String> {
        let ProcessState::AwaitingRestart { deadline } = self.process else {
            return None;
        };
        if Instant::now() < deadline {
            return None;
        }
        match spawn(binary, &self.arguments, &self.log) {
            Ok(running) => {
                self.process = ProcessState::Running(running);
                None
            }
            Err(failure) => {
                self.process = ProcessState::Stopped;
                Some(format!("{} cannot be restarted: {failure}", self.name))
            }
        }
    }
}

fn spawn(binary: &Path, arguments: &[OsString], log: &Path) -> Result<RunningProcess, CliError> {
    let open = || {
        open_append(log)
            .map_err(|error| CliError::io(format!("cannot write {}", log.display()), error))
    };
    let mut command = Command::new(binary);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(open()?)
        .stderr(open()?);
    command.process_group(0).kill_on_drop(true);
    for (variable, _) in std::env::vars_os() {
        if is_excluded_env_var(&variable) {
            command.env_remove(variable);
        }
    }
    // Without the length, a report may also show lines of earlier processes.
    let log_offset = std::fs::metadata(log).map_or(0, |log| log.len());
    let child = command
        .spawn()
        .map_err(|error| CliError::io(format!("cannot start {}", binary.display()), error))?;
    Ok(RunningProcess {
        child,
        since: Instant::now(),
        log_offset,
    })
}

fn describe_exit(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(0), _) | (None, None) => "exited".to_owned(),
        (Some(code), _) => {
            let known = [
                (Exit::Disk, "its disk failed or is full"),
                (Exit::Corrupt, "its data is corrupt"),
                (Exit::Removed, "it was removed from its cluster"),
            ];
            match known
                .iter()
                .find(|(exit, _)| i32::from(exit.code()) == code)
            {
                Some((_, reason)) => format!("failed with exit code {code}: {reason}"),
                None => format!("failed with exit code {code}"),
            }
        }
        (None, Some(signal)) => format!("was killed by signal {signal}"),
    }
}

/// The last lines of a log, indented. Ignores everything before the byte `from`.
fn tail(path: &Path, from: u64) -> String {
    let read = || {
        let file = SystemDisk.open(path, OpenMode::Read)?;
        let length = file.len()?;
        let start = length.saturating_sub(TAIL_BYTES).max(from);
        let wanted = usize::try_from(length.saturating_sub(start)).unwrap_or(0);
        read_exact_at(&*file, start, wanted)
    };
    match read() {
        Ok(bytes) => last_lines(&String::from_utf8_lossy(&bytes)),
        Err(error) => format!("    (cannot read it: {error})"),
    }
}

fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let skipped = lines.len().saturating_sub(TAIL_LINES);
    let shown: Vec<String> = lines
        .iter()
        .skip(skipped)
        .map(|line| format!("    {line}"))
        .collect();
    if shown.is_empty() {
        "    (empty)".to_owned()
    } else {
        shown.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_mins(1);
    const SHORT: Duration = Duration::from_secs(1);

    #[test]
    fn stable_node_always_restarts_after_3_seconds() {
        let mut restart_policy = RestartPolicy::default();
        for _ in 0..20 {
            assert_eq!(
                restart_policy.next_restart_delay(LONG, None),
                Some(Duration::from_secs(3))
            );
        }
    }

    #[test]
    fn crash_loop_backs_off_and_stops_after_five_exits() {
        let mut restart_policy = RestartPolicy::default();
        for seconds in [3, 6, 12, 24] {
            assert_eq!(
                restart_policy.next_restart_delay(SHORT, Some(1)),
                Some(Duration::from_secs(seconds))
            );
        }
        assert_eq!(restart_policy.next_restart_delay(SHORT, Some(1)), None);
    }

    #[test]
    fn long_uptime_resets_backoff() {
        let mut restart_policy = RestartPolicy::default();
        restart_policy.next_restart_delay(SHORT, None);
        restart_policy.next_restart_delay(SHORT, None);
        assert_eq!(
            restart_policy.next_restart_delay(LONG, None),
            Some(Duration::from_secs(3))
        );
        assert_eq!(
            restart_policy.next_restart_delay(SHORT, None),
            Some(Duration::from_secs(3))
        );
    }

    #[test]
    fn usage_error_and_removal_are_not_restarted() {
        for code in [64, 76] {
            assert_eq!(
                RestartPolicy::default().next_restart_delay(LONG, Some(code)),
                None
            );
        }
    }

    #[test]
    fn exit_is_reported_with_its_cause() {
        use std::os::unix::process::ExitStatusExt;
        let describe = |code: i32| describe_exit(ExitStatus::from_raw(code << 8));
        assert_eq!(
            describe(75),
            "failed with exit code 75: its disk failed or is full"
        );
        assert_eq!(describe(1), "failed with exit code 1");
    }

    #[test]
    fn only_the_end_of_a_log_is_shown() {
        let text = (1..=30)
            .map(|n| format!("line {n}"))
            .collect::<Vec<_>>()
            .join("\n");
        let shown = last_lines(&text);
        assert!(shown.starts_with("    line 21\n") && shown.ends_with("    line 30"));
        assert_eq!(last_lines(""), "    (empty)");
    }
}
