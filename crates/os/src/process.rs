//! Processes: signals to other processes, and limits and resource usage of this one.
//!
//! The only file that reads `/proc`. It also has the functions that pause and kill this process for
//! fault injection.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use rustix::process::{Pid, Resource, Signal};

/// The name of this machine.
pub fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

/// Whether this process was started from a terminal. Its stdin may still be a file or a pipe.
pub fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// The path with which this process can start its own program again.
pub fn own_program() -> PathBuf {
    // This link works even after an upgrade has replaced the file. And the new process is not named
    // after the program, so it survives `killall`.
    let link = PathBuf::from("/proc/self/exe");
    if link.exists() {
        return link;
    }
    let first_word = || std::env::args_os().next().unwrap_or_default().into();
    std::env::current_exe().unwrap_or_else(|_| first_word())
}

/// How often a process checks whether its parent still runs.
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How to terminate a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Termination {
    /// SIGTERM: the node transfers leadership, completes its requests and exits.
    Terminate,
    /// SIGKILL: the process exits immediately.
    Kill,
}

impl Termination {
    const fn signal(self) -> Signal {
        match self {
            Self::Terminate => Signal::TERM,
            Self::Kill => Signal::KILL,
        }
    }
}

/// Sends a signal to one process.
///
/// # Errors
/// The id is not valid, the process does not exist, or this process may not signal it.
pub fn kill(pid: u32, termination: Termination) -> io::Result<()> {
    Ok(rustix::process::kill_process(
        checked_pid(pid)?,
        termination.signal(),
    )?)
}

/// Sends a signal to the process group that `pid` leads.
///
/// # Errors
/// The id is not valid, the group does not exist, or this process may not signal it.
pub fn kill_group(pid: u32, termination: Termination) -> io::Result<()> {
    Ok(rustix::process::kill_process_group(
        checked_pid(pid)?,
        termination.signal(),
    )?)
}

/// Whether the process group that `pid` has led still has a process that this one may signal.
pub fn group_exists(pid: u32) -> bool {
    checked_pid(pid).is_ok_and(|pid| rustix::process::test_kill_process_group(pid).is_ok())
}

/// Sends a signal to a process and to its descendants, if the system can list them.
///
/// # Errors
/// Those of [`kill`], for the process itself. Errors for its descendants are ignored.
pub fn kill_tree(pid: u32, termination: Termination) -> io::Result<()> {
    // Read first: the children of a process that has exited are reparented.
    let children = child_processes(pid);
    let sent = kill(pid, termination);
    for child in children {
        // Fails if the child has just exited.
        let _ = kill_tree(child, termination);
    }
    sent
}

/// The children of all threads of a process. Empty if the process has exited.
#[cfg(target_os = "linux")]
fn child_processes(pid: u32) -> Vec<u32> {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else {
        return Vec::new();
    };
    let mut children = Vec::new();
    for thread in threads.flatten() {
        // The file is gone if the thread has just exited.
        let ids = std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        children.extend(
            ids.split_whitespace()
                .filter_map(|id| id.parse::<u32>().ok()),
        );
    }
    children
}

/// The children of a process. Empty if the process has exited.
#[cfg(not(target_os = "linux"))]
fn child_processes(pid: u32) -> Vec<u32> {
    let mut pgrep = std::process::Command::new("/usr/bin/pgrep");
    let Ok(output) = pgrep.args(["-P", &pid.to_string()]).output() else {
        return Vec::new();
    };
    let ids = String::from_utf8_lossy(&output.stdout);
    ids.lines().filter_map(|id| id.parse().ok()).collect()
}

/// The running processes that were started with this environment variable, as far as this process
/// may inspect them. Empty on systems other than Linux.
pub fn processes_with_variable(name: &str) -> Vec<u32> {
    let Ok(entries) = std::fs::read_dir("/proc") else {
        return Vec::new();
    };
    let prefix = format!("{name}=");
    let has_variable = |pid: &u32| {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let mut variables = environment.split(|byte| *byte == 0);
        variables.any(|variable| variable.starts_with(prefix.as_bytes()))
    };
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(has_variable)
        .collect()
}

/// From now on, this process receives SIGTERM when its parent exits for any reason.
///
/// A thread polls for the parent. Linux could send a signal, but it does so when the thread that
/// started this process exits, and other systems cannot.
///
/// # Errors
/// `NotFound` if `parent` is not the parent of this process, which includes that it has exited.
/// Also fails if the thread cannot be started.
pub fn exit_with_parent(parent: u32) -> io::Result<()> {
    let has_parent = move || std::os::unix::process::parent_id() == parent;
    if !has_parent() {
        let message =
            format!("process {parent} is not the parent of this node, or has already exited");
        return Err(io::Error::new(io::ErrorKind::NotFound, message));
    }
    let watch = move || {
        while has_parent() {
            sleep_blocking(PARENT_POLL_INTERVAL);
        }
        // This cannot fail: a process with a parent is not the first process of a container.
        let _ = kill(std::process::id(), Termination::Terminate);
    };
    std::thread::Builder::new()
        .name("parent".to_owned())
        .spawn(watch)
        .map(drop)
}

/// Raises the limit of open files to the system's maximum. Returns the new limit.
pub fn raise_open_files_limit() -> u64 {
    let mut limit = rustix::process::getrlimit(Resource::Nofile);
    let max = limit.maximum.unwrap_or(u64::MAX);
    // macOS reports no maximum, but refuses more than this.
    let max = if cfg!(target_vendor = "apple") {
        max.min(10_240)
    } else {
        max
    };
    limit.current = Some(max);
    // If this fails, the old limit remains.
    let _ = rustix::process::setrlimit(Resource::Nofile, limit);
    open_files_limit()
}

/// The limit on the open files of this process.
pub fn open_files_limit() -> u64 {
    rustix::process::getrlimit(Resource::Nofile)
        .current
        .unwrap_or(u64::MAX)
}

/// Memory of this machine in bytes. `None` on systems other than Linux.
pub fn machine_memory_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let total = text
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    total
        .trim()
        .strip_suffix(" kB")?
        .parse::<u64>()
        .ok()?
        .checked_mul(1024)
}

/// The lowest memory limit of this process's cgroup and its ancestors, in bytes. `None` if there is
/// none below the memory of the machine.
pub fn cgroup_memory_limit_bytes() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    // Without a limit, version 2 has a word in the file, and version 1 a huge number.
    let read = |file| {
        std::fs::read_to_string(file)
            .ok()?
            .trim()
            .parse::<u64>()
            .ok()
    };
    let limit = memory_limit_files(&groups)
        .into_iter()
        .filter_map(read)
        .min()?;
    (limit < machine_memory_bytes()?).then_some(limit)
}

/// The files that may have a limit, for the lines of `/proc/self/cgroup`: see cgroups(7).
fn memory_limit_files(groups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        // A line is `hierarchy-id:controllers:group`.
        let mut fields = line.splitn(3, ':').skip(1);
        let Some(controllers) = fields.next() else {
            continue;
        };
        let Some(group) = fields.next() else {
            continue;
        };
        let (root, name) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            "memory" => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => continue,
        };
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        files.extend(groups.map(|group| Path::new(root).join(group).join(name)));
    }
    files
}

/// The anonymous resident memory of this process in bytes: what the kernel cannot take back without
/// swap. `None` on systems other than Linux. The call takes a few microseconds.
pub fn anonymous_memory_bytes() -> Option<u64> {
    // Kept open, because an overloaded node may have no descriptor left.
    static STATM: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/self/statm").ok());
    let mut buffer = [0; 128];
    let length = STATM.as_ref()?.read_at(&mut buffer, 0).ok()?;
    // proc_pid_statm(5): the size, the resident pages, and those of them that belong to files.
    let mut pages = str::from_utf8(buffer.get(..length)?)
        .ok()?
        .split(' ')
        .map(str::parse::<u64>);
    let resident = pages.nth(1)?.ok()?;
    let of_files = pages.next()?.ok()?;
    resident
        .saturating_sub(of_files)
        .checked_mul(rustix::param::page_size() as u64)
}

/// Keeps the kernel from backing this process with huge pages, in which freed memory stays
/// resident.
pub fn disable_huge_pages() {
    // This fails only on a kernel that has none.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// How many cores this process may use. Limits of containers count.
pub fn cores() -> u64 {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64)
}

/// Maximum size of a file that this process may write (`ulimit -f`), in bytes.
pub fn file_size_limit() -> u64 {
    rustix::process::getrlimit(Resource::Fsize)
        .current
        .unwrap_or(u64::MAX)
}

/// Resource usage of this process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time of all threads.
    pub cpu: Duration,
    /// Number of open file descriptors.
    pub open_files: u64,
    /// Maximum number of open file descriptors.
    pub open_files_max: u64,
    /// Resident memory in bytes.
    pub resident: u64,
    /// Virtual memory in bytes.
    pub address_space: u64,
    /// Number of threads.
    pub threads: u64,
}

/// CPU time of all threads of this process. The call takes less than a microsecond.
pub fn cpu_time() -> Duration {
    let cpu = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::try_from(cpu).unwrap_or_default()
}

/// The current resource usage of this process. Reads small files in `/proc`.
///
/// # Errors
/// One of these files cannot be read or parsed.
#[cfg(target_os = "linux")]
pub fn usage() -> io::Result<Usage> {
    let read = || -> procfs::ProcResult<Usage> {
        let process = procfs::process::Process::myself()?;
        let stat = process.stat()?;
        Ok(Usage {
            cpu: cpu_time(),
            // `process` holds one of them.
            open_files: process.fd_count()?.saturating_sub(1) as u64,
            open_files_max: open_files_limit(),
            resident: stat.rss.saturating_mul(procfs::page_size()),
            address_space: stat.vsize,
            threads: stat.num_threads.unsigned_abs(),
        })
    };
    read().map_err(io::Error::other)
}

/// The current resource usage of this process.
///
/// # Errors
/// Always `Unsupported`, because only Linux has `/proc`.
#[cfg(not(target_os = "linux"))]
pub fn usage() -> io::Result<Usage> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Niceness of a background thread. It gets a quarter of a CPU that another thread also wants.
#[cfg(target_os = "linux")]
const BACKGROUND_NICE: i32 = 5;

/// Runs long work on a background thread and waits for it. If there is more work than CPUs, this
/// thread yields to all others: to the thread that serves clients, and to other nodes on this
/// machine.
///
/// A new thread is started for each call, because a thread cannot raise its priority again.
///
/// # Errors
/// The errors of `work`, or the error that no thread could be started.
pub fn run_at_low_priority<T, E>(work: impl FnOnce() -> Result<T, E> + Send) -> Result<T, E>
where
    T: Send,
    E: Send + From<io::Error>,
{
    let runtime = tokio::runtime::Handle::try_current();
    std::thread::scope(|scope| {
        let yielding = || {
            // Outside of the runtime, `work` would read the real clock in a simulation.
            let _runtime = runtime.as_ref().map(tokio::runtime::Handle::enter);
            // If this fails, the thread has normal priority. On other systems, niceness applies to
            // the whole process, so it is not set there.
            #[cfg(target_os = "linux")]
            let _ = rustix::process::nice(BACKGROUND_NICE);
            work()
        };
        let thread = std::thread::Builder::new().name("background".to_owned());
        let done = thread.spawn_scoped(scope, yielding)?.join();
        done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Runs `first` on this thread, and `second` meanwhile on another one. If no thread can be started,
/// runs `second` afterwards.
pub fn run_in_parallel(first: &mut dyn FnMut(), second: &mut (dyn FnMut() + Send)) {
    let has_run = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("beside".to_owned());
        let started = thread.spawn_scoped(scope, &mut *second);
        first();
        started.is_ok()
    });
    if !has_run {
        second();
    }
}

/// Blocks this thread for the given time. Do not call it on a thread of the runtime, except to
/// inject a fault.
#[expect(
    clippy::disallowed_methods,
    reason = "the thread must block, or sleeps for less than the runtime's resolution"
)]
pub fn sleep_blocking(duration: Duration) {
    if !duration.is_zero() {
        std::thread::sleep(duration);
    }
}

/// Makes the sleeps of this thread precise. By default, Linux makes them 50 microseconds longer, to
/// wake several threads together.
pub fn minimize_timer_slack() {
    // If this fails, sleeps are only less precise.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::set_current_timer_slack(std::num::NonZeroU64::new(1));
}

/// Terminates this process immediately, like `kill -9`: no leadership transfer, no flush.
pub fn crash() -> ! {
    // The first process of a container cannot kill itself with a signal. Then `abort` ends it.
    let _ = kill(std::process::id(), Termination::Kill);
    std::process::abort()
}

fn checked_pid(pid: u32) -> io::Result<Pid> {
    let invalid = || {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{pid} is not a valid process id"),
        )
    };
    // 0 and 1 mean the process group and init. They are never valid here.
    i32::try_from(pid)
        .ok()
        .filter(|pid| *pid > 1)
        .and_then(Pid::from_raw)
        .ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Field 19 of the kernel's status of this thread.
    #[cfg(target_os = "linux")]
    fn niceness() -> i32 {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        let (_, fields) = stat.rsplit_once(") ").unwrap();
        fields.split_whitespace().nth(16).unwrap().parse().unwrap()
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_memory_of_the_machine_is_known() {
        assert!(
            machine_memory_bytes().is_some_and(|bytes| bytes > 64 << 20),
            "{:?}",
            machine_memory_bytes()
        );
    }

    #[test]
    fn kill_tree_kills_all_descendants() {
        use std::io::{BufRead, BufReader};
        // The last descendant prints the line, so none is forked during the kill.
        let mut root = std::process::Command::new("sh")
            .args([
                "-c",
                r#"sh -c 'sh -c "echo $$; exec sleep 1000"; true'; true"#,
            ])
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let mut pid = String::new();
        let mut output = BufReader::new(root.stdout.take().unwrap());
        output.read_line(&mut pid).unwrap();
        kill_tree(root.id(), Termination::Kill).unwrap();
        root.wait().unwrap();
        // EOF: every process that held the pipe has exited.
        assert_eq!(output.read_line(&mut pid).unwrap(), 0);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn only_the_background_thread_is_niced() {
        let before = niceness();
        let inside = run_at_low_priority(|| Ok::<_, io::Error>(niceness())).unwrap();
        // The kernel limits the value to 19.
        assert_eq!(inside, (before + BACKGROUND_NICE).min(19));
        assert_eq!(niceness(), before);
    }

    #[test]
    fn background_work_propagates_errors_and_panics() {
        let failed = run_at_low_priority(|| Err::<(), _>(io::Error::other("by design")));
        assert_eq!(failed.unwrap_err().to_string(), "by design");
        let panicked = std::panic::catch_unwind(|| {
            run_at_low_priority(|| -> io::Result<()> { panic!("by design") })
        });
        assert!(panicked.is_err());
    }

    #[test]
    fn a_signal_is_never_sent_to_a_group_or_to_init() {
        for pid in [0, 1, u32::MAX] {
            let refused = kill(pid, Termination::Terminate).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::InvalidInput);
        }
    }

    #[test]
    fn exit_with_parent_requires_the_actual_parent() {
        exit_with_parent(std::os::unix::process::parent_id()).unwrap();
        // The test is not a child of process 1, so that must be the only error.
        assert_eq!(
            exit_with_parent(1).unwrap_err().kind(),
            io::ErrorKind::NotFound
        );
    }

    #[tokio::test(start_paused = true)]
    async fn background_work_reads_the_clock_of_the_runtime() {
        let now = run_at_low_priority(|| io::Result::Ok(tokio::time::Instant::now()));
        assert_eq!(now.unwrap(), tokio::time::Instant::now());
    }

    #[test]
    fn open_files_limit_is_plausible() {
        assert!(raise_open_files_limit() >= 16);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn resource_usage_is_plausible() {
        let usage = usage().unwrap();
        assert!(usage.threads >= 1 && usage.resident > 100_000, "{usage:?}");
        assert!(usage.address_space > usage.resident, "{usage:?}");
        assert!(
            (3..usage.open_files_max).contains(&usage.open_files),
            "{usage:?}"
        );
    }
}
