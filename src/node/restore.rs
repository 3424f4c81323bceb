//! `restore_from`: a new cluster starts from a backup instead of empty.
//!
//! # Invariants
//! - The marker file exists from before the first file of a restore until before the node uses
//!   them. Only files under a marker, and without an identity, are ever removed.

use std::error::Error as StdError;
use std::io::{self, BufRead};
use std::path::Path;

use bitacora_backups::{Archive, Error, Folder, HashCheck, Source};
use bitacora_config::Config;
use bitacora_consensus::archive::backup::{self, BackupError, VerifiedBackup};
use bitacora_consensus::archive::restore::{self, RestoreTarget};
use bitacora_consensus::identity::{self, Identity, IdentityError, InitialMember};
use bitacora_consensus::members::bootstrap::new_cluster::{BootstrapError, Bootstrapper, Restore};
use bitacora_os::Os;
use bitacora_os::disk::{self, Disk};
use bitacora_peer::BoxFuture;
use bitacora_state::ValueSink;
use bitacora_storage::STATE_DIR;
use bitacora_tasks::StopToken;

use super::shared_directory::SharedDirectory;
use super::{LOG_DIR, Node};

const MARKER_FILE: &str = "restoring";

impl Node {
    /// Bootstraps, restores or joins a cluster.
    pub(super) async fn acquire_identity(
        &self,
        bootstrapper: &Bootstrapper,
    ) -> Result<Identity, BootstrapError> {
        let restore = self.config.backups.restore_from.is_some().then_some::<&dyn Restore>(self);
        let acquired = bootstrapper.acquire_identity(restore);
        let Some(shared) = SharedDirectory::of(self) else { return acquired.await };
        // Only the announcement is cancelled, which keeps no state.
        tokio::select! {
            identity = acquired => identity,
            never = shared.announce(&self.config.node.name) => match never {},
        }
    }
}

impl Restore for Node {
    fn write_files(
        &self,
        members: &[InitialMember],
    ) -> BoxFuture<Result<Option<Identity>, String>> {
        let others = members.iter().map(|it| &it.name).filter(|it| **it != self.config.node.name);
        let (shared, others) = (SharedDirectory::of(self), others.cloned().collect());
        let (config, os, tasks) = (self.config.clone(), self.os.clone(), self.tasks.clone());
        Box::pin(async move {
            let is_backup_dir = match shared {
                Some(shared) => shared.check(others).await.map_err(|error| describe(&error))?,
                None => config.backups.restore_from == config.backups.dir,
            };
            let stop = tasks.stop_token();
            let done = tasks.spawn_blocking("restore", move || {
                find_source(&config, is_backup_dir, &stop)
                    .map_err(|error| describe(&error))?
                    .map(|it| write_files(it, &config, &os).map_err(|it| describe(&it)))
                    .transpose()
            });
            done.await.map_err(|failure| describe(&failure))?
        })
    }

    fn finish(&self) -> Result<(), IdentityError> {
        finish(&*self.os.disk, &self.config.node.data_dir)
    }
}

fn describe(error: &dyn std::fmt::Display) -> String {
    format!(
        "the cluster does not start, because restore_from has failed: {error}. The node tries \
         again. For an empty cluster, remove that option"
    )
}

/// Ends a restore: keeps its files if it is complete, and otherwise removes them.
pub(super) fn finish(disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
    match disk.metadata(&data_dir.join(MARKER_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        marker => marker?,
    };
    if identity::load(disk, data_dir)?.is_none() {
        for dir in [LOG_DIR, STATE_DIR].map(|name| data_dir.join(name)) {
            let names = match disk.list(&dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                names => names?,
            };
            names.iter().try_for_each(|name| disk.remove(&dir.join(name)))?;
            disk.sync_dir(&dir)?;
        }
    }
    // The identity may not be durable yet, if the process was killed right after its rename.
    disk.sync_dir(data_dir)?;
    disk.remove(&data_dir.join(MARKER_FILE))?;
    Ok(disk.sync_dir(data_dir)?)
}

/// `None` if the cluster may start empty. Only its own folder is empty before its first start. Any
/// other empty location is a mistake, and so is a missing directory: its volume may not be mounted.
fn find_source(
    config: &Config,
    is_backup_dir: bool,
    stop: &StopToken,
) -> Result<Option<Source>, Error> {
    let Some(from) = &config.backups.restore_from else { return Ok(None) };
    let report = |line: &str| tracing::warn!(event = "restoring", "{line}");
    if !is_backup_dir {
        let source = Source::open(from, stop, &report)?;
        if let Some(dir) = &config.backups.dir {
            report(&format!(
                "restore_from ignores any newer backup in {dir}. After this restore, set it to \
                 backup_dir or remove it, or the next restore uses {from} again"
            ));
        }
        return Ok(Some(source));
    }
    let folder = Folder::open(from, stop)?;
    let listing = match folder.list()? {
        // Any page with the status 200 looks like an empty listing.
        listing if listing.is_empty() => folder.probe(&config.node.name)?,
        listing => listing,
    };
    if listing.is_empty() {
        tracing::warn!(
            event = "nothing_to_restore",
            "{from} is empty, so a new cluster starts empty"
        );
        return Ok(None);
    }
    Source::open_newest(&folder, listing, &report).map(Some)
}

fn write_files(source: Source, config: &Config, os: &Os) -> Result<Identity, Box<dyn StdError>> {
    let (data_dir, file) = (config.node.data_dir.as_path(), source.name.clone());
    tracing::info!(event = "restoring", bytes = source.length, "restoring {file}");
    disk::replace_file(&*os.disk, data_dir, MARKER_FILE, b"")?;
    let storage = restore::create_storage(os, data_dir)?;
    let mut values = storage.import();
    let sink: &mut dyn ValueSink = &mut values;
    let archive = Archive::read(source, HashCheck::Required, (sink, data_dir), load_backup)?;
    let target = RestoreTarget {
        data_dir,
        log_dir: &data_dir.join(LOG_DIR),
        name: config.node.name.clone(),
        url: config.node.advertise.clone(),
        index: archive.restored_index(os.clock.wall_unix_ms())?,
    };
    tracing::info!(event = "restoring", keys = archive.state().current().len(), "{file} is good");
    Ok(restore::write_files(os, (archive.state(), values), &target)?)
}

fn load_backup(
    mut reader: &mut dyn BufRead,
    values: &mut dyn ValueSink,
) -> Result<VerifiedBackup, BackupError> {
    let (header, _) = backup::read_header(&mut reader)?;
    backup::read_state(reader, header, values)
}
