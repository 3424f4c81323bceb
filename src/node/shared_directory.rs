//! Checks that all initial members have the same backup directory, before one restores from it.
//!
//! Only a leader writes backups. So if each host has its own directory, or a copy, that of the
//! first node may be empty or old. Each empty node keeps creating a file there. The first node
//! removes these files, and waits until they are back.

use std::convert::Infallible;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bitacora_backups::PROBE_PREFIX;
use bitacora_config::Location;
use bitacora_os::disk::{self, Disk};
use bitacora_tasks::Tasks;
use bitacora_types::NodeName;
use tokio::time::{Instant, sleep};

use super::Node;

/// How often a node creates its file, and how often the first node looks for the files.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long the first node waits for the files of the others.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Where the backup in `restore_from` is.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    /// In `backup_dir`, to which the cluster writes its own backups. It may be empty.
    BackupDir,
    /// In another location, which must have a backup.
    Elsewhere,
}

/// A local `backup_dir`, which the initial members may have to share.
pub(super) struct SharedDirectory {
    path: PathBuf,
    restore_from: PathBuf,
    disk: Arc<dyn Disk>,
    tasks: Tasks,
}

impl SharedDirectory {
    /// `None` unless `restore_from` and `backup_dir` are both local.
    pub(super) fn of(node: &Node) -> Option<Self> {
        let backups = &node.config.backups;
        let Some(Location::Local(path)) = &backups.dir else {
            return None;
        };
        let Some(Location::Local(restore_from)) = &backups.restore_from else {
            return None;
        };
        Some(Self {
            path: path.clone(),
            restore_from: restore_from.clone(),
            disk: node.os.disk.clone(),
            tasks: node.tasks.clone(),
        })
    }

    /// Whether `restore_from` is this directory, also through a link or a bind mount.
    async fn is_restore_source(&self) -> Result<bool, String> {
        let restore_from = self.restore_from.clone();
        self.run_blocking(move |_, dir| {
            // Checked first: a broken mount of the directory must not block the restore of a file.
            if restore_from.is_file() {
                return Ok(false);
            }
            is_same_file(dir, &restore_from)
        })
        .await
    }

    /// Keeps creating the file of `node`, whenever `restore_from` is this directory.
    pub(super) async fn announce(&self, node: &NodeName) -> Infallible {
        loop {
            // Errors are ignored here: the first node reports that this one has not written its
            // file.
            if self.is_restore_source().await == Ok(true) {
                let name = file_name(node);
                let _ = self
                    .run_blocking(move |disk, dir| disk::replace_file(disk, dir, &name, b""))
                    .await;
            }
            sleep(INTERVAL).await;
        }
    }

    /// Finds out whether `restore_from` is this directory. If so, waits until all `others` have
    /// shown that they share it, and fails if one does not.
    pub(super) async fn verify_sharing(&self, others: Vec<NodeName>) -> Result<Origin, String> {
        if !self.is_restore_source().await? {
            return Ok(Origin::Elsewhere);
        }
        let is_missing = |disk: &(dyn Disk + 'static), dir: &Path| {
            Ok(matches!(disk.metadata(dir), Err(error) if error.kind() == io::ErrorKind::NotFound))
        };
        if self.run_blocking(is_missing).await? {
            return Err(format!(
                "{} does not exist. If it is on a share, mount that. For a new cluster, create the \
                 directory",
                self.path.display()
            ));
        }
        // These files may be old. A node that shares the directory creates its file again.
        for name in others.iter().map(file_name) {
            self.run_blocking(move |disk, dir| disk::remove_if_exists(disk, &dir.join(name)))
                .await?;
        }

        let deadline = Instant::now() + TIMEOUT;
        loop {
            // Unlike the lookup of a name, a listing revalidates the cache of an NFS client.
            let names = self.run_blocking(Disk::list).await?;
            let Some(missing) = others.iter().find(|node| !names.contains(&file_name(node))) else {
                return Ok(Origin::BackupDir);
            };
            if Instant::now() >= deadline {
                return Err(format!(
                    "{missing} does not share the directory {}, cannot write to it, or has another \
                     restore_from or none. It may have newer backups. Use a shared directory or a URL, \
                     or name the backup in restore_from",
                    self.path.display()
                ));
            }
            sleep(INTERVAL).await;
        }
    }

    /// Calls `call` with the disk and this directory, on a thread that may block.
    async fn run_blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce(&(dyn Disk + 'static), &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let disk = self.disk.clone();
        let path = self.path.clone();
        let result = self
            .tasks
            .spawn_blocking("shared-directory", move || call(&*disk, &path))
            .await
            .map_err(|failure| failure.to_string())?;
        result.map_err(|error| format!("cannot use {}: {error}", self.path.display()))
    }
}

/// Whether two paths are equal, or lead to the same existing file or directory.
fn is_same_file(first: &Path, second: &Path) -> io::Result<bool> {
    if first == second {
        return Ok(true);
    }
    let first_id = file_id(first)?;
    let second_id = file_id(second)?;
    Ok(first_id.is_some() && first_id == second_id)
}

/// Identifies a file, whichever path leads to it.
#[derive(PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

/// Returns `None` if there is no such file.
fn file_id(path: &Path) -> io::Result<Option<FileId>> {
    match path.metadata() {
        Ok(metadata) => Ok(Some(FileId {
            device: metadata.dev(),
            inode: metadata.ino(),
        })),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::other(format!(
            "cannot stat {}: {error}",
            path.display()
        ))),
    }
}

/// The name of the file with which `node` shows that it shares the directory.
fn file_name(node: &NodeName) -> String {
    format!("{PROBE_PREFIX}{node}+member")
}
