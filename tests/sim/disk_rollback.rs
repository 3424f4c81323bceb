//! A disk loses entries that its node had acknowledged: an older copy of the disk is restored, or
//! the end of the log becomes zeros. The cluster must detect this, whichever node leads, and must
//! never report it for another node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bitacora_consensus::raft::snapshot::inspect::newest_snapshot_index;
use bitacora_os::Os;
use bitacora_os::disk::Disk;
use bitacora_os::fake::{MemDisk, TearPolicy};
use bitacora_types::{Index, RaftId};
use rand::RngExt;
use tokio::time::Instant;

use crate::run::Simulation;

const LOG_DIR: &str = "/data/log";
/// Earlier faults end by themselves within this time.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time until the node has rejoined under a new id. Includes the time that a leader
/// waits for a response of the old id.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(120);

/// An older copy of a node's disk.
pub struct DiskImage {
    at: usize,
    node: RaftId,
    disk: MemDisk,
}

impl Simulation {
    pub fn raft_id(&self, at: usize) -> Option<RaftId> {
        Some(self.consensus(at)?.cluster.identity().node)
    }

    /// The first call copies the disk of a node. The next call makes that node start with the copy,
    /// or with a log that has lost its end.
    pub async fn inject_disk_rollback(&mut self, at: usize) -> bool {
        let image = self.disk_image.take();
        let Some(image) = image.filter(|image| self.raft_id(image.at) == Some(image.node)) else {
            // A copy with a flipped bit would be another fault.
            if let Some(node) = self.raft_id(at)
                && self.bit_flip.is_none()
            {
                // The copy is what a power loss would leave.
                let disk = self.hosts[at].disk.after_crash(TearPolicy::Nothing, 1);
                // The disk may be full now. Nobody would free space on the copy.
                disk.set_capacity(u64::MAX);
                self.disk_image = Some(DiskImage { at, node, disk });
            }
            return false;
        };
        let at = image.at;
        let node = image.node;
        self.quiesce().await;
        let voters = self.stable_voters();
        if self.lost_disk.is_some() || voters.len() < 3 || !voters.contains(&at) {
            return false;
        }
        let disk = if self.random.random() {
            image.disk
        } else {
            self.with_zeroed_log_tail(at)
        };
        let others = voters.iter().filter(|voter| **voter != at);
        // Use the lowest index that another voter knows, because perhaps only that voter will
        // respond.
        let known = others
            .map(|other| self.consensus(*other)?.raft.last_acked_index_of(node))
            .min()
            .flatten();
        if self.raft_id(at) != Some(node)
            || last_index(&disk).is_none_or(|last_index| Some(last_index) >= known)
        {
            return false;
        }
        self.kill_node(at, TearPolicy::Everything).await;
        self.checks.on_process_exit(at, false);
        self.hosts[at].disk = disk;
        self.lost_disk = Some(at);
        self.rolled_back = Some(node);
        self.start_node(at);
        let deadline = Instant::now() + REJOIN_TIMEOUT;
        while self.raft_id(at).is_none_or(|id| id == node) {
            self.tick().await;
            if Instant::now() > deadline {
                self.report_violation(format!(
                    "{at} lost acknowledged entries, and the loss was not detected"
                ));
                break;
            }
        }
        self.net.count("disk_rollbacks_detected");
        true
    }

    /// Checks that a node reports lost entries only if the simulator has removed them.
    pub fn check_no_false_loss_reports(&mut self) {
        for at in 0..self.hosts.len() {
            let Some(consensus) = self.consensus(at) else {
                continue;
            };
            let is_expected = self.rolled_back == Some(consensus.cluster.identity().node);
            if let Some(lost) = consensus.cluster.lost_entries()
                && !is_expected
            {
                self.report_violation(format!("{at} falsely reports lost entries: {lost}"));
            }
        }
    }

    /// Waits until all current faults have ended and there is a leader.
    async fn quiesce(&mut self) {
        let deadline = Instant::now() + QUIESCE_TIMEOUT;
        while Instant::now() < deadline && !(self.scheduled.is_empty() && self.leader().is_some()) {
            self.tick().await;
        }
        // All nodes learn within half a second what each node has acknowledged.
        let deadline = Instant::now() + Duration::from_secs(2);
        while Instant::now() < deadline {
            self.tick().await;
        }
    }

    /// A copy of a node's disk. The newest log file has only zeros from one of its last batches on.
    fn with_zeroed_log_tail(&mut self, at: usize) -> MemDisk {
        let disk = self.hosts[at].disk.after_crash(TearPolicy::Everything, 1);
        let Some(name) = disk
            .list(Path::new(LOG_DIR))
            .unwrap()
            .into_iter()
            .rfind(|n| n.ends_with(".wal"))
        else {
            return disk;
        };
        let path = Path::new(LOG_DIR).join(name);
        let mut bytes = disk.file_content(&path).unwrap();
        let batches = bytes
            .windows(4)
            .enumerate()
            .filter(|(_, word)| *word == b"BTCH");
        let batches: Vec<usize> = batches.map(|(at, _)| at).collect();
        let last = batches.len().min(20);
        if last > 0 {
            let from = batches[batches.len() - self.random.random_range(1..=last)];
            bytes[from..].fill(0);
            disk.put(&path, &bytes);
        }
        disk
    }
}

/// The last index on a disk, in the log or in a snapshot. `None` if the node would refuse to start.
fn last_index(disk: &MemDisk) -> Option<Index> {
    let log = bitacora_wal::inspect(disk, Path::new(LOG_DIR), None).ok()?;
    if matches!(log.verdict, bitacora_wal::Verdict::Refused(_)) {
        return None;
    }
    let os = Os {
        disk: Arc::new(disk.clone()),
        ..Os::system()
    };
    log.last
        .max(log.purged)
        .max(newest_snapshot_index(&os, Path::new("/data")))
}
