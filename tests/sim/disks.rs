//! Disk faults (full, corrupt or lost disks), and the operator's response to them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bitacora::node::NodeError;
use bitacora_consensus::Status;
use bitacora_consensus::identity::{self, SNAPSHOT_SUFFIX};
use bitacora_os::fake::{MemDisk, Tear};
use bitacora_types::RaftId;
use rand::RngExt;
use tokio::time::Instant;

use crate::plan::Plan;
use crate::run::{Later, Run};

/// A corrupt byte on a disk.
pub struct Rot {
    at: usize,
    /// The id of the node. It changes when the node has found the corruption and rejoined.
    node: RaftId,
    path: PathBuf,
    offset: u64,
    bit: u8,
    /// The original byte. The corruption is not repaired if new data was written there meanwhile.
    was: u8,
    /// When to repair the corruption, if the node was running. `None` if the node was stopped: then the
    /// corruption is repaired after the start, when the node has read everything that it needs.
    lasts_until: Option<Instant>,
    /// When the byte was repaired. A node that read the corrupt byte before may still be exiting.
    mended: Option<Instant>,
}

/// Maximum time until a node exits after it has read corrupt data.
const ENDING: Duration = Duration::from_secs(2);

/// Files in which corruption must be detected. The newest log file is not among them: it may end
/// anywhere after a crash, so corruption at its end can look like a torn write.
fn must_be_whole(files: &[(PathBuf, u64)]) -> Vec<(PathBuf, u64)> {
    let is_log = |path: &Path| path.extension().is_some_and(|extension| extension == "wal");
    let newest = files.iter().map(|(path, _)| path).rfind(|path| is_log(path)).cloned();
    let matters = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy();
        (is_log(path) && Some(path) != newest.as_ref())
            || name.ends_with(SNAPSHOT_SUFFIX)
            || name == identity::FILE_NAME
    };
    files.iter().filter(|(path, length)| *length > 0 && matters(path)).cloned().collect()
}

impl Run {
    /// Leaves little or no free space on a disk for a while.
    pub fn fill_disk(&mut self, at: usize) {
        let left = self.random.random_range(0..=12) * self.plan.segment_bytes / 2;
        let disk = &self.hosts[at].disk;
        disk.set_size(disk.used() + left);
        let wait = self.between(500, 20_000);
        self.after(wait, Later::Room(at));
    }

    /// Only one disk may be lost at a time: an acknowledged entry may be on only two of three
    /// disks.
    pub async fn take_disk(&mut self, at: usize) -> bool {
        let voters = self.lasting_voters();
        if self.lost_disk.is_some() || voters.len() < 3 || !voters.contains(&at) {
            return false;
        }
        self.lost_disk = Some(at);
        self.lose_disk(at).await;
        let wait = self.between(50, 2_000);
        self.after(wait, Later::Start(at));
        self.net.count("crashes");
        true
    }

    pub async fn lose_disk(&mut self, at: usize) {
        self.hosts[at].end(Tear::Nothing).await;
        self.hosts[at].disk = MemDisk::new();
        self.checks.ended(at, false);
    }

    /// Flips a bit on a disk, in half of the cases while the node runs. The disk counts as lost
    /// until the corruption is known to be harmless.
    pub async fn rot_disk(&mut self, at: usize) -> bool {
        let voters = self.lasting_voters();
        if self.lost_disk.is_some() || voters.len() < 3 || !voters.contains(&at) {
            return false;
        }
        let Some(node) = self.raft_id(at) else { return false };
        let runs_on: bool = self.random.random();
        if !runs_on {
            self.end(at, Tear::Everything).await;
            let wait = self.between(50, 2_000);
            self.after(wait, Later::Start(at));
            self.net.count("crashes");
        }
        let files = must_be_whole(&self.hosts[at].disk.lengths());
        if files.is_empty() {
            return false;
        }
        let (path, length) = files[self.random.random_range(0..files.len())].clone();
        let offset = self.random.random_range(0..length);
        let bit = 1 << self.random.random_range(0..8);
        let lasts_until = runs_on.then(|| Instant::now() + self.between(1_000, 30_000));
        let was = self.hosts[at].disk.flip(&path, offset, bit).unwrap();
        self.net.event(&format!("{at} bit flip: {path:?} {offset} {bit}, runs: {runs_on}"));
        self.lost_disk = Some(at);
        self.checks.damaged(at);
        self.rot = Some(Rot { at, node, path, offset, bit, was, lasts_until, mended: None });
        true
    }

    /// Called when a node has exited because of corrupt data. Returns whether that was expected. A
    /// running node exits when it reads corrupt data, and rejoins on restart. The operator wipes
    /// its disk only if the identity file is corrupt.
    pub async fn ended_by_rot(&mut self, at: usize, error: &NodeError) -> bool {
        let Some(rot) = self.rot.as_mut().filter(|rot| rot.at == at) else { return false };
        if rot.path.ends_with(identity::FILE_NAME) {
            self.net.count("corruption_detected");
            self.rot = None;
            self.lose_disk(at).await;
        } else if matches!(error, NodeError::Damaged(_)) {
            rot.lasts_until = None;
            self.end(at, Tear::Everything).await;
        } else {
            return false;
        }
        let wait = self.between(50, 2_000);
        self.after(wait, Later::Start(at));
        true
    }

    /// Detects that a node has found the corruption and rejoined. Repairs corruption that no node has
    /// read, before a node reads it. The byte was in the old content of a reused file, or in
    /// entries that a snapshot covers, or no client requested it.
    fn look_at_rot(&mut self) {
        let Some(rot) = &self.rot else { return };
        let (at, id) = (rot.at, self.raft_id(rot.at));
        if id.is_some_and(|id| id != rot.node) {
            self.net.count("corruption_detected");
            self.rot = None;
            return;
        }
        if let Some(mended) = rot.mended {
            if mended.elapsed() > ENDING {
                self.net.count("corruption_harmless");
                self.checks.replaced(at);
                (self.rot, self.lost_disk) = (None, None);
            }
            return;
        }
        if id.is_some() && rot.lasts_until.is_none_or(|deadline| deadline <= Instant::now()) {
            self.mend_rot();
        }
    }

    /// Repairs the byte, if the file still exists and no new data was written there.
    fn mend_rot(&mut self) {
        let Some(rot) = &mut self.rot else { return };
        rot.mended = Some(Instant::now());
        let disk = &self.hosts[rot.at].disk;
        if disk.flip(&rot.path, rot.offset, rot.bit).is_ok_and(|now| now != rot.was ^ rot.bit) {
            disk.flip(&rot.path, rot.offset, rot.bit).unwrap();
        }
    }

    /// A lost disk is replaced when all voters know that its node votes under the new id, and no
    /// longer list the old id. Until then, the loss of another disk could lose committed entries.
    pub fn notice_return(&mut self) {
        self.look_at_rot();
        let Some(at) = self.lost_disk.filter(|_| self.rot.is_none()) else { return };
        let Some(process) = &self.hosts[at].process else { return };
        let Some(consensus) = process.inside.lock().unwrap().consensus.clone() else { return };
        let me = consensus.cluster.identity().node;
        if self.forgot == Some(me) {
            return;
        }
        let is_whole = |status: Status| {
            let named = status.members.iter().filter(|member| member.name == Plan::name(at));
            let ids: Vec<_> = named.map(|member| (member.node, member.is_voter)).collect();
            ids == [(me, true)]
        };
        let voters = self.checks.voters();
        let mut members = (0..self.hosts.len()).filter(|host| voters.contains(host));
        if members.all(|host| self.status(host).is_some_and(is_whole)) {
            self.net.count("disks_replaced");
            self.checks.replaced(at);
            self.lost_disk = None;
        }
    }

    /// Gives all disks free space and normal speed, and repairs corruption on those of running nodes.
    pub fn mend_disks(&mut self) {
        if self.rot.as_ref().is_some_and(|rot| rot.lasts_until.is_some() && rot.mended.is_none()) {
            self.mend_rot();
        }
        for host in &self.hosts {
            host.pace.set(self.plan.disk_us);
            host.disk.fail_at(u64::MAX);
            host.disk.set_size(u64::MAX);
        }
    }
}
