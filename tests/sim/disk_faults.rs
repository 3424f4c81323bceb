//! Disk faults (full, corrupt or lost disks), and the operator's response to them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bitacora::node::NodeError;
use bitacora_consensus::Status;
use bitacora_consensus::identity;
use bitacora_os::fake::{MemDisk, TearPolicy};
use bitacora_types::RaftId;
use rand::RngExt;
use tokio::time::Instant;

use crate::plan::Plan;
use crate::run::{ScheduledEvent, Simulation};

/// A corrupt byte on a disk.
pub struct BitFlip {
    at: usize,
    /// The id of the node. It changes when the node has found the corruption and rejoined.
    node: RaftId,
    path: PathBuf,
    offset: u64,
    bit: u8,
    /// The original byte. The corruption is not repaired if new data was written there meanwhile.
    original: u8,
    /// When to repair the corruption, if the node was running. `None` if the node was stopped: then
    /// the corruption is repaired after the start, when the node has read everything that it needs.
    repair_at: Option<Instant>,
    /// When the byte was repaired. A node that read the corrupt byte before may still be exiting.
    repaired_at: Option<Instant>,
}

/// Maximum time until a node exits after it has read corrupt data.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Files in which corruption must be detected. The newest log file is not among them: it may end
/// anywhere after a crash, so corruption at its end can look like a torn write.
fn corruptible_files(files: &[(PathBuf, u64)]) -> Vec<(PathBuf, u64)> {
    let is_log = |path: &Path| path.extension().is_some_and(|extension| extension == "wal");
    let newest = files
        .iter()
        .map(|(path, _)| path)
        .rfind(|path| is_log(path))
        .cloned();
    let matters = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy();
        (is_log(path) && Some(path) != newest.as_ref())
            || name.ends_with(".checkpoint")
            || name == "manifest"
            || name == identity::FILE_NAME
    };
    files
        .iter()
        .filter(|(path, length)| *length > 0 && matters(path))
        .cloned()
        .collect()
}

impl Simulation {
    /// Leaves little or no free space on a disk for a while.
    pub fn fill_disk(&mut self, at: usize) {
        let left = self.random.random_range(0..=12) * self.plan.segment_bytes / 2;
        let disk = &self.hosts[at].disk;
        disk.set_capacity(disk.used_bytes() + left);
        let wait = self.random_duration(500, 20_000);
        self.schedule(wait, ScheduledEvent::FreeDiskSpace(at));
    }

    /// Only one disk may be lost at a time: an acknowledged entry may be on only two of three
    /// disks.
    pub async fn inject_disk_loss(&mut self, at: usize) -> bool {
        let voters = self.stable_voters();
        if self.lost_disk.is_some() || voters.len() < 3 || !voters.contains(&at) {
            return false;
        }
        self.lost_disk = Some(at);
        self.wipe_disk(at).await;
        let wait = self.random_duration(50, 2_000);
        self.schedule(wait, ScheduledEvent::Start(at));
        self.net.count("crashes");
        true
    }

    pub async fn wipe_disk(&mut self, at: usize) {
        self.hosts[at].kill(TearPolicy::Nothing).await;
        self.hosts[at].disk = MemDisk::new();
        self.checks.on_process_exit(at, false);
    }

    /// Flips a bit on a disk, in half of the cases while the node runs. The disk counts as lost
    /// until the corruption is known to be harmless.
    pub async fn inject_bit_flip(&mut self, at: usize) -> bool {
        let voters = self.stable_voters();
        if self.lost_disk.is_some() || voters.len() < 3 || !voters.contains(&at) {
            return false;
        }
        let Some(node) = self.raft_id(at) else {
            return false;
        };
        let keeps_running: bool = self.random.random();
        if !keeps_running {
            self.kill_node(at, TearPolicy::Everything).await;
            let wait = self.random_duration(50, 2_000);
            self.schedule(wait, ScheduledEvent::Start(at));
            self.net.count("crashes");
        }
        let files = corruptible_files(&self.hosts[at].disk.file_lengths());
        if files.is_empty() {
            return false;
        }
        let (path, length) = files[self.random.random_range(0..files.len())].clone();
        let offset = self.random.random_range(0..length);
        let bit = 1 << self.random.random_range(0..8);
        let repair_at = keeps_running.then(|| Instant::now() + self.random_duration(1_000, 30_000));
        let original = self.hosts[at].disk.flip_bits(&path, offset, bit).unwrap();
        self.net.record_event(&format!(
            "{at} bit flip: {path:?} {offset} {bit}, runs: {keeps_running}"
        ));
        self.lost_disk = Some(at);
        self.checks.on_disk_corrupted(at);
        self.bit_flip = Some(BitFlip {
            at,
            node,
            path,
            offset,
            bit,
            original,
            repair_at,
            repaired_at: None,
        });
        true
    }

    /// Called when a node has exited because of corrupt data. Returns whether that was expected. A
    /// running node exits when it reads corrupt data, and rejoins on restart. The operator wipes
    /// its disk only if the identity file is corrupt.
    pub async fn handle_corruption_exit(&mut self, at: usize, error: &NodeError) -> bool {
        let Some(flip) = self.bit_flip.as_mut().filter(|flip| flip.at == at) else {
            return false;
        };
        if flip.path.ends_with(identity::FILE_NAME) {
            self.net.count("corruption_detected");
            self.bit_flip = None;
            self.wipe_disk(at).await;
        } else if matches!(error, NodeError::Corrupt(_)) {
            flip.repair_at = None;
            self.kill_node(at, TearPolicy::Everything).await;
        } else {
            return false;
        }
        let wait = self.random_duration(50, 2_000);
        self.schedule(wait, ScheduledEvent::Start(at));
        true
    }

    /// Detects that a node has found the corruption and rejoined. Repairs corruption that no node
    /// has read, before a node reads it. The byte was in the old content of a reused file, or in
    /// entries that a snapshot covers, or no client requested it.
    fn poll_bit_flip(&mut self) {
        let Some(flip) = &self.bit_flip else { return };
        let at = flip.at;
        let id = self.raft_id(flip.at);
        if id.is_some_and(|id| id != flip.node) {
            self.net.count("corruption_detected");
            self.bit_flip = None;
            return;
        }
        if let Some(repaired_at) = flip.repaired_at {
            if repaired_at.elapsed() > EXIT_TIMEOUT {
                self.net.count("corruption_harmless");
                self.checks.on_disk_replaced(at);
                self.bit_flip = None;
                self.lost_disk = None;
            }
            return;
        }
        if id.is_some()
            && flip
                .repair_at
                .is_none_or(|deadline| deadline <= Instant::now())
        {
            self.undo_bit_flip();
        }
    }

    /// Repairs the byte, if the file still exists and no new data was written there.
    fn undo_bit_flip(&mut self) {
        let Some(flip) = &mut self.bit_flip else {
            return;
        };
        flip.repaired_at = Some(Instant::now());
        let disk = &self.hosts[flip.at].disk;
        if disk
            .flip_bits(&flip.path, flip.offset, flip.bit)
            .is_ok_and(|now| now != flip.original ^ flip.bit)
        {
            disk.flip_bits(&flip.path, flip.offset, flip.bit).unwrap();
        }
    }

    /// A lost disk is replaced when all voters know that its node votes under the new id, and no
    /// longer list the old id. Until then, the loss of another disk could lose committed entries.
    pub fn poll_disk_replacement(&mut self) {
        self.poll_bit_flip();
        if self.bit_flip.is_some() {
            return;
        }
        let Some(at) = self.lost_disk else {
            return;
        };
        let Some(process) = &self.hosts[at].process else {
            return;
        };
        let Some(consensus) = process.internals.lock().unwrap().consensus.clone() else {
            return;
        };
        let me = consensus.cluster.identity().node;
        if self.rolled_back == Some(me) {
            return;
        }
        let is_replaced = |status: Status| {
            let named = status
                .members
                .iter()
                .filter(|member| member.name == Plan::name(at));
            let ids: Vec<_> = named.map(|member| (member.node, member.is_voter)).collect();
            ids == [(me, true)]
        };
        let voters = self.checks.voters();
        let mut members = (0..self.hosts.len()).filter(|host| voters.contains(host));
        if members.all(|host| self.status(host).is_some_and(is_replaced)) {
            self.net.count("disks_replaced");
            self.checks.on_disk_replaced(at);
            self.lost_disk = None;
        }
    }

    /// Gives all disks free space and normal speed, and repairs corruption on those of running
    /// nodes.
    pub fn heal_disks(&mut self) {
        if self
            .bit_flip
            .as_ref()
            .is_some_and(|flip| flip.repair_at.is_some() && flip.repaired_at.is_none())
        {
            self.undo_bit_flip();
        }
        for host in &self.hosts {
            host.disk_latency.set(self.plan.disk_latency_us);
            host.disk.fail_at_call(u64::MAX);
            host.disk.set_capacity(u64::MAX);
        }
    }
}
