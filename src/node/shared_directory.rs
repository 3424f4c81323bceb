//! Checks that all initial members have the same backup directory, before one restores from it.
//!
//! Only a leader writes backups. So if each host has its own directory, or a copy, that of the first
//! node may be empty or old. Each empty node keeps creating a file there. The first node removes
//! these files, and waits until they are back.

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

const INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct SharedDirectory {
    path: PathBuf,
    restore_from: PathBuf,
    disk: Arc<dyn Disk>,
    tasks: Tasks,
}

impl SharedDirectory {
    /// `None` unless `restore_from` and `backup_dir` are both local.
    pub(super) fn of(
        Node {
            config, os, tasks, ..
        }: &Node,
    ) -> Option<Self> {
        let Some(Location::Local(path)) = config.backups.dir.clone() else {
            return None;
        };
        let Location::Local(restore_from) = config.backups.restore_from.clone()? else {
            return None;
        };
        Some(Self {
            path,
            restore_from,
            disk: os.disk.clone(),
            tasks: tasks.clone(),
        })
    }

    /// Whether `restore_from` is this directory, also through a link or a bind mount.
    async fn is_restored(&self) -> Result<bool, String> {
        let from = self.restore_from.clone();
        self.run(move |_, dir| {
            // A broken mount of the directory must not block the restore of a copy.
            if from.is_file() {
                return Ok(false);
            }
            Ok(dir == from
                || file_id(dir)?
                    .zip(file_id(&from)?)
                    .is_some_and(|(a, b)| a == b))
        })
        .await
    }

    pub(super) async fn announce(&self, node: &NodeName) -> Infallible {
        loop {
            if self.is_restored().await == Ok(true) {
                let name = file_name(node);
                // After an error, the first node reports that this one has not written its file.
                let _ = self
                    .run(move |disk, dir| disk::replace_file(disk, dir, &name, b""))
                    .await;
            }
            sleep(INTERVAL).await;
        }
    }

    /// Returns whether `restore_from` is this directory. If so, all `others` must share it.
    pub(super) async fn check(&self, others: Vec<NodeName>) -> Result<bool, String> {
        if !self.is_restored().await? {
            return Ok(false);
        }
        for name in others.iter().map(file_name) {
            self.run(move |disk, dir| disk::remove_if_exists(disk, &dir.join(name)))
                .await?;
        }
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // Unlike the lookup of a name, a listing revalidates the cache of an NFS client.
            let names = self.run(Disk::list).await?;
            match others.iter().find(|node| !names.contains(&file_name(node))) {
                None => return Ok(true),
                Some(_) if Instant::now() < deadline => sleep(INTERVAL).await,
                Some(node) => {
                    return Err(format!(
                        "{node} does not share the directory {}, cannot write to it, or has another \
                         restore_from. It may have newer backups. Use a shared directory or a URL, \
                         or name the backup in restore_from",
                        self.path.display()
                    ));
                }
            }
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&(dyn Disk + 'static), &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let disk = self.disk.clone();
        let path = self.path.clone();
        let done = self
            .tasks
            .spawn_blocking("shared-directory", move || call(&*disk, &path))
            .await;
        let done = done.map_err(|failure| failure.to_string())?;
        done.map_err(|error| format!("cannot use {}: {error}", self.path.display()))
    }
}

/// The device and the inode, or `None` if there is no such file.
fn file_id(path: &Path) -> io::Result<Option<(u64, u64)>> {
    match path.metadata() {
        Ok(metadata) => Ok(Some((metadata.dev(), metadata.ino()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::other(format!(
            "cannot stat {}: {error}",
            path.display()
        ))),
    }
}

fn file_name(node: &NodeName) -> String {
    format!("{PROBE_PREFIX}{node}+member")
}
