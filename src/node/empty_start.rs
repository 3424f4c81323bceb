//! Keeps empty nodes from founding a cluster beside the backups of the one that they have lost.

use std::convert::Infallible;
use std::time::Duration;

use bitacora_backups::{Access, Folder};
use bitacora_config::Location;
use bitacora_consensus::members::bootstrap::founding::Consent;
use bitacora_consensus::members::bootstrap::new_cluster::Bootstrapper;

use super::Node;

/// How often a node without a cluster looks into its `backup_dir`.
const INTERVAL: Duration = Duration::from_secs(2);

impl Node {
    /// `backup_dir`, unless somebody has asked for a restore.
    pub(super) fn unrestored_backup_dir(&self) -> Option<&Location> {
        let backups = &self.config.backups;
        if backups.restore_from.is_some() {
            return None;
        }
        backups.dir.as_ref()
    }

    /// Keeps telling `bootstrapper` whether the cluster may start empty. Cancel-safe.
    pub(super) async fn watch_backup_dir(&self, bootstrapper: &Bootstrapper) -> Infallible {
        let Some(dir) = self.unrestored_backup_dir() else {
            return std::future::pending().await;
        };
        loop {
            bootstrapper.set_consent(match self.has_head(dir).await {
                Ok(false) => Consent::Given,
                Ok(true) => Consent::Refused(format!(
                    "its backup_dir, {dir}, has the backups of a cluster. To restore them, set \
                     restore_from to {dir} on all nodes, as with --restore-from. For a new \
                     cluster, set backup_dir to another folder"
                )),
                Err(error) => Consent::Refused(format!(
                    "its backup_dir may have the backups of a cluster: {error}. The node tries \
                     again. Correct backup_dir, or remove it"
                )),
            });
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn has_head(&self, dir: &Location) -> Result<bool, String> {
        let dir = dir.clone();
        let os = self.os.clone();
        let stop = self.tasks.stop_token();
        let memory_max_bytes = self.config.limits.memory_max_bytes;
        // The names of the files are enough, so it needs no key.
        let look =
            move || Folder::has_head(&dir, &Access::new(&os, &stop, None, memory_max_bytes)?);
        match self.tasks.spawn_blocking("backup-dir", look).await {
            Ok(found) => found.map_err(|error| error.to_string()),
            Err(failure) => Err(failure.to_string()),
        }
    }
}
