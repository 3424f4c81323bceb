//! A disk loses entries that its node had acknowledged: an older copy of the disk is restored, or
//! the end of the log becomes zeros. The cluster must detect this, whichever node leads, and must
//! never report it for another node.

use std::path::Path;
use std::time::Duration;

use bitacora_os::disk::Disk;
use bitacora_os::fake::{MemDisk, Tear};
use bitacora_types::{Index, RaftId};
use rand::RngExt;
use tokio::time::Instant;

use crate::run::Run;

const LOG: &str = "/data/log";
const SNAPSHOTS: &str = "/data/snapshots";
/// Earlier faults end by themselves within this time.
const QUIET: Duration = Duration::from_secs(30);
/// Maximum time until the node has rejoined under a new id. Includes the time that a leader
/// waits for a response of the old id.
const FOUND: Duration = Duration::from_secs(120);

/// An older copy of a node's disk.
pub struct Copy {
    at: usize,
    node: RaftId,
    disk: MemDisk,
}

impl Run {
    pub fn raft_id(&self, at: usize) -> Option<RaftId> {
        Some(self.consensus(at)?.cluster.identity().node)
    }

    /// The first call copies the disk of a node. The next call makes that node start with the copy,
    /// or with a log that has lost its end.
    pub async fn forget(&mut self, at: usize) -> bool {
        let copy = self.copy.take();
        let Some(copy) = copy.filter(|copy| self.raft_id(copy.at) == Some(copy.node)) else {
            // A copy with a flipped bit would be another fault.
            if let Some(node) = self.raft_id(at).filter(|_| self.rot.is_none()) {
                // The copy is what a power loss would leave.
                let disk = self.hosts[at].disk.after_crash(Tear::Nothing, 1);
                // The disk may be full now. Nobody would free space on the copy.
                disk.set_size(u64::MAX);
                self.copy = Some(Copy { at, node, disk });
            }
            return false;
        };
        let (at, node) = (copy.at, copy.node);
        self.quiet().await;
        let voters = self.lasting_voters();
        if self.lost_disk.is_some() || voters.len() < 3 || !voters.contains(&at) {
            return false;
        }
        let disk = if self.random.random() { copy.disk } else { self.without_end(at) };
        let others = voters.iter().filter(|voter| **voter != at);
        // Use the lowest index that another voter knows, because perhaps only that voter will respond.
        let known =
            others.map(|other| self.consensus(*other)?.raft.acknowledged_by(node)).min().flatten();
        if self.raft_id(at) != Some(node) || has(&disk).is_none_or(|has| Some(has) >= known) {
            return false;
        }
        self.end(at, Tear::Everything).await;
        self.checks.ended(at, false);
        self.hosts[at].disk = disk;
        (self.lost_disk, self.forgot) = (Some(at), Some(node));
        self.start(at);
        let deadline = Instant::now() + FOUND;
        while self.raft_id(at).is_none_or(|id| id == node) {
            self.tick().await;
            if Instant::now() > deadline {
                self.wrong(format!(
                    "{at} lost acknowledged entries, and the loss was not detected"
                ));
                break;
            }
        }
        self.net.count("disk_rollbacks_detected");
        true
    }

    /// Checks that a node reports lost entries only if the simulator has removed them.
    pub fn accuse_nobody(&mut self) {
        for at in 0..self.hosts.len() {
            let Some(consensus) = self.consensus(at) else { continue };
            let is_true = self.forgot == Some(consensus.cluster.identity().node);
            if let Some(lost) = consensus.cluster.lost_entries().filter(|_| !is_true) {
                self.wrong(format!("{at} falsely reports lost entries: {lost}"));
            }
        }
    }

    /// Waits until all current faults have ended and there is a leader.
    async fn quiet(&mut self) {
        let deadline = Instant::now() + QUIET;
        while Instant::now() < deadline && !(self.later.is_empty() && self.leader().is_some()) {
            self.tick().await;
        }
        // All nodes learn within half a second what each node has acknowledged.
        let deadline = Instant::now() + Duration::from_secs(2);
        while Instant::now() < deadline {
            self.tick().await;
        }
    }

    /// A copy of a node's disk. The newest log file has only zeros from one of its last batches on.
    fn without_end(&mut self, at: usize) -> MemDisk {
        let disk = self.hosts[at].disk.after_crash(Tear::Everything, 1);
        let Some(name) =
            disk.list(Path::new(LOG)).unwrap().into_iter().rfind(|n| n.ends_with(".wal"))
        else {
            return disk;
        };
        let path = Path::new(LOG).join(name);
        let mut bytes = disk.bytes(&path).unwrap();
        let batches = bytes.windows(4).enumerate().filter(|(_, word)| *word == b"BTCH");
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
fn has(disk: &MemDisk) -> Option<Index> {
    let log = bitacora_wal::inspect(disk, Path::new(LOG)).ok()?;
    if matches!(log.verdict, bitacora_wal::Verdict::Refused(_)) {
        return None;
    }
    let snapshots = disk.list(Path::new(SNAPSHOTS)).unwrap();
    let index = |name: String| Some(Index::new(name.split_once('-')?.0.parse().ok()?));
    log.last.max(log.purged).max(snapshots.into_iter().filter_map(index).max())
}
