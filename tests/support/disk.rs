//! Disks that a test can fill, break or cut from power. The disks are ext4 file systems on loop
//! devices. strace injects errors into the system calls of a running node.
//!
//! Needs root, `mkfs.ext4` and `mount`. Power losses also need `python3`, and errors need `strace`.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::cluster::Node;
use super::process::{self, Process, Signal};
use super::{WAIT_TIMEOUT, eventually};

pub const MIB: u64 = 1 << 20;
/// Size of a disk. The file behind the disk uses only as much space as was written.
const DISK_BYTES: u64 = 128 * MIB;
const SEGMENT_BYTES: u64 = 4 * MIB;
/// Space that nodes on such a disk keep free.
pub const RESERVE_BYTES: u64 = 24 * MIB;
/// The exit code of a node whose disk has failed.
pub const EXIT_DISK_FAILED: i32 = 75;

/// Flags for nodes on such disks, because the files of these nodes are smaller than usual.
pub fn flags() -> [String; 4] {
    let number = |number: u64| number.to_string();
    let segment = "--segment-size-bytes";
    let reserve = "--disk-reserve-bytes";
    [
        segment.to_owned(),
        number(SEGMENT_BYTES),
        reserve.to_owned(),
        number(RESERVE_BYTES),
    ]
}

/// A directory for the disk images. It is in memory if possible, because other
/// programs also use the disk of this machine.
pub fn image_dir() -> TempDir {
    let base = Path::new("/dev/shm");
    if base.is_dir() {
        TempDir::new_in(base)
    } else {
        TempDir::new()
    }
    .unwrap()
}

/// An ext4 file system in a file. It stays mounted until this value is dropped.
pub struct LoopDisk {
    mount_point: PathBuf,
    image: PathBuf,
    /// Number of power losses so far.
    power_losses: u32,
}

impl LoopDisk {
    /// Creates and mounts a new disk.
    pub fn create(image_dir: &Path, name: &str) -> Self {
        let mount_point = image_dir.join(name);
        let image = image_dir.join(format!("{name}.img"));
        File::create(&image).unwrap().set_len(DISK_BYTES).unwrap();
        run_tool(
            "mkfs.ext4",
            &["-q", "-F", "-m", "0", image.to_str().unwrap()],
        );
        fs::create_dir_all(&mount_point).unwrap();
        let disk = Self {
            mount_point,
            image,
            power_losses: 0,
        };
        disk.mount();
        // The node gets its own directory on the disk, which does not contain the ballast file.
        fs::create_dir(disk.data_dir()).unwrap();
        disk
    }

    pub fn data_dir(&self) -> PathBuf {
        self.mount_point.join("data")
    }

    fn mount(&self) {
        run_tool(
            "mount",
            &[
                "-o",
                "loop",
                self.image.to_str().unwrap(),
                self.mount_point.to_str().unwrap(),
            ],
        );
    }

    fn free_bytes(&self) -> u64 {
        let found = rustix::fs::statvfs(&self.mount_point).unwrap();
        found.f_bavail * found.f_frsize
    }

    fn ballast(&self) -> PathBuf {
        self.mount_point.join("ballast")
    }

    /// Fills the disk until only `left` bytes are free, as another program could.
    pub fn fill(&self, left: u64) {
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(self.ballast())
            .unwrap();
        let chunk = vec![7; 256 << 10];
        while self.free_bytes() > left {
            let wanted = usize::try_from(self.free_bytes().saturating_sub(left))
                .unwrap()
                .clamp(4096, chunk.len());
            // If a write fails, the disk is as full as possible.
            if file
                .write_all(&chunk[..wanted])
                .and_then(|()| file.sync_data())
                .is_err()
            {
                return;
            }
        }
    }

    /// Deletes the ballast file. Without the sync, a power loss would bring the file back.
    pub fn remove_ballast(&self) {
        fs::remove_file(self.ballast()).unwrap();
        File::open(&self.mount_point).unwrap().sync_all().unwrap();
    }

    /// A file that is written just before the power loss and never synced.
    fn unsynced_canary(&self) -> PathBuf {
        self.mount_point
            .join(format!("canary-{}", self.power_losses))
    }

    /// Mounts the file system again with what is on its device, like a machine that is switched on.
    /// No process may have a file on this disk open.
    pub fn power_on(&self, after: PowerLoss) {
        run_tool("umount", &[self.mount_point.to_str().unwrap()]);
        self.mount();
        let canary = fs::read(self.unsynced_canary()).unwrap_or_default();
        assert_eq!(
            canary.is_empty(),
            after != PowerLoss::BetweenWrites,
            "{after:?}: {canary:?}"
        );
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount")
            .arg("-l")
            .arg(&self.mount_point)
            .status();
        let _ = fs::remove_file(&self.image);
    }
}

/// What survives of the writes just before a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PowerLoss {
    /// Only synced data, and other data that reached the device by chance.
    Sudden,
    /// Also the journal of the file system: names and sizes, but not the contents of files.
    JournalWritten,
    /// Everything that was written: the power fails between two writes.
    BetweenWrites,
}

/// Shuts file systems down while they may have unwritten data, with `EXT4_IOC_SHUTDOWN`. This call
/// has the same number as `XFS_IOC_GOINGDOWN`. In Rust the call needs unsafe code, and this project
/// has none.
const CUT_POWER_SCRIPT: &str = r#"
import fcntl, os, struct, sys, threading
how = struct.pack("I", int(sys.argv[1]))
disks = []
for path in sys.argv[2:]:
    words = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY)
    os.write(words, b"never synced")
    disks.append(words)
threads = [threading.Thread(target=fcntl.ioctl, args=(disk, 0x8004587D, how)) for disk in disks]
for thread in threads: thread.start()
for thread in threads: thread.join()
for disk in disks:
    try: os.write(disk, b"and more")
    except OSError: continue
    sys.exit("the file system takes writes still")
"#;

/// Cuts the power of all these disks at once. Programs that use the disks get errors from then on.
pub fn cut_power(disks: &mut [LoopDisk], mode: PowerLoss) {
    disks.iter_mut().for_each(|disk| disk.power_losses += 1);
    let canary: Vec<PathBuf> = disks.iter().map(LoopDisk::unsynced_canary).collect();
    let flag = match mode {
        PowerLoss::BetweenWrites => "0",
        PowerLoss::JournalWritten => "1",
        PowerLoss::Sudden => "2",
    };
    let arguments = ["-c", CUT_POWER_SCRIPT, flag].into_iter();
    let arguments = arguments.chain(canary.iter().map(|path| path.to_str().unwrap()));
    run_tool("python3", &arguments.collect::<Vec<_>>());
}

/// Checks that a power loss keeps synced data and loses unsynced data. A power loss that loses
/// nothing would prove nothing.
pub fn assert_power_loss_is_real(image_dir: &Path) {
    let mut disk = [LoopDisk::create(image_dir, "trial")];
    let file = disk[0].data_dir().join("file");
    let mut open = File::create(&file).unwrap();
    open.write_all(&[1; 8192]).unwrap();
    open.sync_all().unwrap();
    File::open(disk[0].data_dir()).unwrap().sync_all().unwrap();
    open.write_all(&[2; 8192]).unwrap();
    drop(open);
    cut_power(&mut disk, PowerLoss::Sudden);
    disk[0].power_on(PowerLoss::Sudden);
    let left = fs::read(&file).unwrap();
    assert!(
        left == [1; 8192],
        "of 8192 synced bytes and as many others {} are left",
        left.len()
    );
}

/// Runs a system tool. Panics if the tool is missing or fails.
fn run_tool(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output();
    let output = output.unwrap_or_else(|error| panic!("{program} is needed: {error}"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {stderr}");
}

/// strace, attached to all threads of a node. It makes some system calls of the node fail or wait.
pub struct Strace {
    process: Process,
    /// The file in which strace lists the calls and what it changed.
    calls: PathBuf,
}

impl Strace {
    pub fn inject(node: &Node, fault: &str) -> Self {
        let call = fault.split(':').next().unwrap();
        let calls = node.log_file.with_extension("strace");
        // Delete the output of an earlier strace.
        let _ = fs::remove_file(&calls);
        let mut command = process::command("strace");
        command.args([
            "-f",
            "-qq",
            "-o",
            calls.to_str().unwrap(),
            "-e",
            &format!("trace={call}"),
        ]);
        command.args([
            "-e",
            &format!("inject={fault}"),
            "-p",
            &node.pid().to_string(),
        ]);
        Self {
            process: Process::start(command, &node.log_file.with_extension("strace-output")),
            calls,
        }
    }

    /// Waits until strace has changed a call.
    pub fn wait_until_injected(&self) {
        eventually("strace changes a system call", WAIT_TIMEOUT, || {
            let calls = fs::read_to_string(&self.calls).unwrap_or_default();
            (calls.contains("(INJECTED)") || calls.contains("(DELAYED)")).then_some(())
        });
    }

    /// Detaches strace from the node.
    pub fn detach(mut self) {
        if self.process.try_wait().is_none() {
            self.process.signal(Signal::TERM);
        }
        self.process.wait(WAIT_TIMEOUT);
    }
}

/// Runs the current test again in a process with its own mounts, and returns true in that process.
/// No other process keeps these mounts busy. The mounts disappear when the process ends, for any
/// reason.
pub fn rerun_in_mount_namespace() -> bool {
    /// Variable with the path of a file that the test creates in that process. Without this file,
    /// the test did not run.
    const INSIDE: &str = "BITACORA_TEST_HAS_OWN_MOUNTS";
    if let Some(marker) = std::env::var_os(INSIDE) {
        fs::write(marker, "").unwrap();
        return true;
    }
    let thread = std::thread::current();
    let test = thread.name().expect("a test's thread has its name");
    let dir = tempfile::tempdir().unwrap();
    let marker = dir.path().join("ran");
    let mut inside = Command::new("setpriv");
    inside.args([
        "--pdeathsig",
        "KILL",
        "unshare",
        "--mount",
        "--propagation",
        "private",
    ]);
    inside.arg(std::env::current_exe().unwrap());
    inside
        .args(["--exact", "--nocapture", test])
        .env(INSIDE, &marker);
    let status = inside
        .status()
        .unwrap_or_else(|error| panic!("setpriv is needed: {error}"));
    assert!(status.success() && marker.exists(), "{test}: {status}");
    false
}
