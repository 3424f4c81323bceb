//! Supervises the node processes of `up`: starts them, detects exits, restarts and stops them.
//!
//! Each process has its own process group, so that Ctrl-C in the terminal reaches only `up`. Each
//! process exits when `up` exits, for any reason (`--exit-with-parent`).

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bitacora_cli::exit::Exit;
use bitacora_cli::failure::Failure;
use bitacora_client::Client;
use bitacora_os::disk::{Disk, OpenMode, SystemDisk, open_append, read_exact_at};
use bitacora_os::process::{Termination, send};
use bitacora_os::signal::{StopSignal, stop_requested};
use bitacora_types::NodeUrl;
use futures_util::future::join_all;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use super::plan::{Plan, is_withheld};
use super::watch::ProbeResult;
use crate::node::set_aside;

/// A node that takes longer to respond counts as unresponsive.
pub const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);
/// How long a node may take to exit after SIGTERM, while it transfers leadership and closes its
/// connections.
const STOP_PATIENCE: Duration = Duration::from_secs(15);
/// A shorter uptime counts as an early exit.
const QUICK: Duration = Duration::from_secs(10);
/// The delay before a restart. It doubles with each early exit.
const RESTART_AFTER: Duration = Duration::from_secs(3);
/// After this many consecutive early exits, a node is not restarted.
const QUICK_DEATHS_MAX: u32 = 5;
/// How many bytes of a log are read to find its last lines.
const TAIL_BYTES: u64 = 8 * 1024;
/// How many lines of a log are printed.
const TAIL_LINES: usize = 10;

/// Decides whether a node is restarted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct RestartPolicy {
    quick_deaths: u32,
}

impl RestartPolicy {
    /// The pause before the next start. `None` if a restart would not help.
    fn after_death(&mut self, lived: Duration, code: Option<i32>) -> Option<Duration> {
        self.quick_deaths = if lived < QUICK { self.quick_deaths.saturating_add(1) } else { 0 };
        // A restart does not repair a wrong command line, and a removed node stays removed.
        let hopeless = [Exit::Usage, Exit::Removed].map(|exit| i32::from(exit.code()));
        if self.quick_deaths >= QUICK_DEATHS_MAX || code.is_some_and(|c| hopeless.contains(&c)) {
            return None;
        }
        let doubled = self.quick_deaths.saturating_sub(1);
        Some(RESTART_AFTER.saturating_mul(2_u32.saturating_pow(doubled)))
    }
}

/// The state of the process of one node.
enum Process {
    Running(Running),
    Waiting { deadline: Instant },
    Left,
}

/// A running process.
struct Running {
    child: Child,
    since: Instant,
    /// Length of the node's log file when this process started. Earlier processes wrote the text
    /// before that.
    log_from: u64,
}

/// A node of the cluster.
struct Node {
    name: String,
    url: NodeUrl,
    arguments: Vec<OsString>,
    log: PathBuf,
    data_dir: PathBuf,
    /// How often it has quarantined its data.
    losses: usize,
    process: Process,
    patience: RestartPolicy,
}

/// The processes of all nodes.
pub struct Children {
    program: PathBuf,
    client: Client,
    nodes: Vec<Node>,
    restarts: bool,
}

impl Children {
    /// Starts every node of the plan.
    pub fn start(plan: &Plan, restarts: bool) -> Result<Self, Failure> {
        let program = std::env::current_exe()
            .map_err(|error| Failure::machine("cannot locate the current executable", error))?;
        let parent = std::process::id();
        let client = Client::new(Vec::<String>::new(), ANSWER_TIMEOUT)?;
        let mut children = Self { program, client, nodes: Vec::new(), restarts };
        for planned in &plan.nodes {
            let arguments = plan.arguments(planned, parent);
            let log = plan.log_file(planned);
            let data_dir = plan.dir.join(&planned.name);
            let losses = set_aside::names(&SystemDisk, &data_dir).len();
            let process = Process::Running(spawn(&children.program, &arguments, &log)?);
            let (name, url) = (planned.name.clone(), planned.url.clone());
            let patience = RestartPolicy::default();
            let node = Node { name, url, arguments, log, data_dir, losses, process, patience };
            children.nodes.push(node);
        }
        Ok(children)
    }

    /// Fetches the heartbeats of all nodes, in the order of the plan.
    pub async fn heartbeats(&self) -> Vec<ProbeResult> {
        let asked = self.nodes.iter().map(|node| async move {
            if !matches!(node.process, Process::Running(_)) {
                return ProbeResult::Ended;
            }
            match self.client.heartbeat(&node.url, ANSWER_TIMEOUT).await {
                Ok(heartbeat) => ProbeResult::Heard(Box::new(heartbeat)),
                Err(no_reply) if no_reply.sent => ProbeResult::Silent,
                Err(_) => ProbeResult::Refused,
            }
        });
        join_all(asked).await
    }

    /// Whether a node runs or will be restarted.
    pub fn any_left(&self) -> bool {
        self.nodes.iter().any(|node| !matches!(node.process, Process::Left))
    }

    /// Detects lost data and exited processes, and restarts those that are due. Returns the lines
    /// to print.
    pub fn look_after(&mut self) -> Vec<String> {
        let mut told = Vec::new();
        for node in &mut self.nodes {
            told.extend(node.notice_loss());
            told.extend(node.notice_end(self.restarts));
            told.extend(node.start_again(&self.program));
        }
        told
    }

    /// Sends SIGTERM to all processes and waits for them. Kills those that take too long, or all that
    /// still run at the next Ctrl-C. Returns the lines to print.
    pub async fn stop(&mut self) -> Vec<String> {
        let hurry = async {
            // Without signals, the time limit still applies.
            if stop_requested().await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        let mut running: Vec<(&str, &mut Child)> = Vec::new();
        for node in &mut self.nodes {
            if let Process::Running(Running { child, .. }) = &mut node.process {
                running.push((&node.name, child));
            }
        }
        for (_, child) in &running {
            // Fails if the process has already ended, which is fine.
            let _ = child.id().map(|pid| send(pid, Termination::Terminate));
        }
        let all_ended = join_all(running.iter_mut().map(|(_, child)| child.wait()));
        // All branches are cancel-safe: `wait` may be called again.
        tokio::select! {
            _ = all_ended => return Vec::new(),
            () = tokio::time::sleep(STOP_PATIENCE) => {}
            () = hurry => {}
        }
        let mut told = Vec::new();
        for (name, child) in &mut running {
            if let (Some(pid), Ok(None)) = (child.id(), child.try_wait()) {
                let _ = send(pid, Termination::Kill);
                let _ = child.wait().await;
                told.push(format!("{name} did not exit in time and was killed"));
            }
        }
        told
    }
}

/// Waits for Ctrl-C or SIGTERM. From now on they do not end this process before it has stopped its
/// nodes.
pub async fn stop_signal() -> impl Future<Output = io::Result<StopSignal>> + Unpin {
    let mut stop = Box::pin(stop_requested());
    // The first poll installs the signal handlers.
    let _ = futures_util::poll!(&mut stop);
    stop
}

impl Node {
    fn notice_loss(&mut self) -> Option<String> {
        let losses = set_aside::names(&SystemDisk, &self.data_dir).len();
        let is_new = losses > std::mem::replace(&mut self.losses, losses);
        is_new.then(|| {
            format!(
                "{} has lost or corrupt data, and rejoins with an empty disk. The old data is \
                 in {}. Check the disk",
                self.name,
                self.data_dir.join(set_aside::FOLDER).display()
            )
        })
    }

    fn notice_end(&mut self, restarts: bool) -> Option<String> {
        let Process::Running(Running { child, since, log_from }) = &mut self.process else {
            return None;
        };
        let pid = child.id();
        let status = child.try_wait().ok().flatten()?;
        let pause = self.patience.after_death(since.elapsed(), status.code());
        let is_failure = pause.is_none() || status.code().is_some_and(|code| code != 0);
        let pause = pause.filter(|_| restarts);
        let then = pause.map_or_else(
            || "it stays down until you start the cluster again".to_owned(),
            |pause| format!("it is restarted in {} s", pause.as_secs()),
        );
        let who = format!("{} (pid {})", self.name, pid.unwrap_or(0));
        let mut told = format!("{who} {}; {then}", end_text(status));
        if is_failure {
            let lines = tail(&self.log, *log_from);
            told = format!("{told}; the last lines of {}:\n{lines}", self.log.display());
        }
        self.process = pause
            .map_or(Process::Left, |pause| Process::Waiting { deadline: Instant::now() + pause });
        Some(told)
    }

    fn start_again(&mut self, program: &Path) -> Option<String> {
        let Process::Waiting { deadline } = self.process else {
            return None;
        };
        if Instant::now() < deadline {
            return None;
        }
        match spawn(program, &self.arguments, &self.log) {
            Ok(running) => {
                self.process = Process::Running(running);
                None
            }
            Err(failure) => {
                self.process = Process::Left;
                Some(format!("{} cannot be restarted: {failure}", self.name))
            }
        }
    }
}

fn spawn(program: &Path, arguments: &[OsString], log: &Path) -> Result<Running, Failure> {
    let open = || {
        open_append(log)
            .map_err(|error| Failure::machine(format!("cannot write {}", log.display()), error))
    };
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(open()?).stderr(open()?);
    command.process_group(0).kill_on_drop(true);
    for (variable, _) in std::env::vars_os() {
        if is_withheld(&variable) {
            command.env_remove(variable);
        }
    }
    let log_from = std::fs::metadata(log).map_or(0, |log| log.len());
    let child = command
        .spawn()
        .map_err(|error| Failure::machine(format!("cannot start {}", program.display()), error))?;
    Ok(Running { child, since: Instant::now(), log_from })
}

fn end_text(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(0), _) | (None, None) => "exited".to_owned(),
        (Some(code), _) => {
            let known = [
                (Exit::Disk, "its disk failed or is full"),
                (Exit::Damaged, "its data is corrupt"),
                (Exit::Removed, "it was removed from its cluster"),
            ];
            let why = known.iter().find(|(exit, _)| i32::from(exit.code()) == code);
            let why = why.map(|(_, why)| format!(": {why}")).unwrap_or_default();
            format!("failed with exit code {code}{why}")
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
    let shown: Vec<String> = lines.iter().skip(skipped).map(|line| format!("    {line}")).collect();
    if shown.is_empty() { "    (empty)".to_owned() } else { shown.join("\n") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_mins(1);
    const SHORT: Duration = Duration::from_secs(1);

    #[test]
    fn a_killed_node_is_started_again_after_3_seconds_and_always_so_if_it_lives() {
        let mut patience = RestartPolicy::default();
        for _ in 0..20 {
            assert_eq!(patience.after_death(LONG, None), Some(Duration::from_secs(3)));
        }
    }

    #[test]
    fn a_node_that_dies_quickly_waits_longer_each_time_and_is_left_after_the_fifth() {
        let mut patience = RestartPolicy::default();
        for seconds in [3, 6, 12, 24] {
            assert_eq!(patience.after_death(SHORT, Some(1)), Some(Duration::from_secs(seconds)));
        }
        assert_eq!(patience.after_death(SHORT, Some(1)), None);
    }

    #[test]
    fn a_life_long_enough_forgives_the_quick_deaths_before() {
        let mut patience = RestartPolicy::default();
        patience.after_death(SHORT, None);
        patience.after_death(SHORT, None);
        assert_eq!(patience.after_death(LONG, None), Some(Duration::from_secs(3)));
        assert_eq!(patience.after_death(SHORT, None), Some(Duration::from_secs(3)));
    }

    #[test]
    fn a_wrong_command_line_and_a_removed_member_are_not_tried_again() {
        for code in [64, 76] {
            assert_eq!(RestartPolicy::default().after_death(LONG, Some(code)), None);
        }
    }

    #[test]
    fn the_end_of_a_node_is_told_with_its_cause() {
        use std::os::unix::process::ExitStatusExt;
        let told = |code: i32| end_text(ExitStatus::from_raw(code << 8));
        assert_eq!(told(75), "failed with exit code 75: its disk failed or is full");
        assert_eq!(told(1), "failed with exit code 1");
    }

    #[test]
    fn only_the_end_of_a_log_is_shown() {
        let text = (1..=30).map(|n| format!("line {n}")).collect::<Vec<_>>().join("\n");
        let shown = last_lines(&text);
        assert!(shown.starts_with("    line 21\n") && shown.ends_with("    line 30"));
        assert_eq!(last_lines(""), "    (empty)");
    }
}
