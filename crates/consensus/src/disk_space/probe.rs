//! Tests this node's disk. On an idle cluster, nothing else would notice that it hangs or fails.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::disk::{Disk, OpenMode, is_full};
use bitacora_os::lock;
use bitacora_tasks::OnError;

use crate::raft::Raft;

/// In the data directory. Nothing reads it.
const FILE_NAME: &str = "probe";
const CONTENT: &[u8] = b"bitacora rewrites this file to test the disk\n";
const PAUSE: Duration = Duration::from_secs(3);
/// A disk has stalled if no test has succeeded for this long since one began. That is more than two
/// pauses, so that one error means nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) struct DiskProbe {
    raft: Raft,
    path: PathBuf,
    /// When the first test after the last successful one began.
    pending_since: Mutex<Option<Duration>>,
}

impl DiskProbe {
    pub(super) fn new(raft: Raft, data_dir: &Path) -> Self {
        Self {
            raft,
            path: data_dir.join(FILE_NAME),
            pending_since: Mutex::default(),
        }
    }

    pub(super) fn has_stalled(&self) -> bool {
        let now = self.raft.now();
        lock(&self.pending_since).is_some_and(|since| now >= since + STALL_TIMEOUT)
    }

    pub(super) fn spawn(self: Arc<Self>) {
        let tasks = self.raft.context().tasks.clone();
        tasks.spawn_until_stopped("disk-probe", OnError::StopNode, self.run());
    }

    /// Cancel-safe: the content of the file does not matter.
    async fn run(self: Arc<Self>) {
        let context = self.raft.context();
        loop {
            tokio::time::sleep(PAUSE).await;
            let now = self.raft.now();
            let is_first_attempt = *lock(&self.pending_since).get_or_insert(now) == now;
            let this = self.clone();
            let write = move || write_and_sync(&*this.raft.context().os.disk, &this.path);
            match context.tasks.spawn_blocking("disk-probe", write).await {
                // A full disk is another problem, with which a node does more.
                Ok(Err(error)) if !is_full(&error) => {
                    if is_first_attempt {
                        tracing::warn!(event = "disk_probe_failed", %error, "a test of the disk has failed");
                    }
                }
                _ => *lock(&self.pending_since) = None,
            }
        }
    }
}

/// Blocks.
fn write_and_sync(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let file = match disk.open(path, OpenMode::Write) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            disk.open(path, OpenMode::CreateNew)?
        }
        opened => opened?,
    };
    file.write_all_at(CONTENT, 0)?;
    file.sync_data()
}
