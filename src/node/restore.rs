//! `restore_from`: a new cluster starts from a backup instead of empty.
//!
//! # Invariants
//! - The marker file exists from before the first file of a restore until before the node uses
//!   them. Only files under a marker, and without an identity, are ever removed.

use std::error::Error as StdError;
use std::io;
use std::path::Path;

use bitacora_backups::{
    Access, Alternative, Error, Folder, HashCheck, Loaded, Loader, Progress, Selection, Source,
    Unread,
};
use bitacora_config::{Config, Location};
use bitacora_consensus::archive::RestoreTarget;
use bitacora_consensus::identity::{self, Identity, IdentityError, InitialMember};
use bitacora_consensus::members::bootstrap::new_cluster::{BootstrapError, Bootstrapper, Restore};
use bitacora_os::Os;
use bitacora_os::clock::rfc3339;
use bitacora_os::disk::{self, Disk};
use bitacora_peer::BoxFuture;
use bitacora_tables::STATE_DIR;
use bitacora_tasks::StopToken;
use bitacora_types::Key;
use itertools::Itertools;

use super::shared_directory::{Origin, SharedDirectory};
use super::{LOG_DIR, Node};

const MARKER_FILE: &str = "restoring";
/// The progress of a restore is logged each time this many segments have been replayed.
const SEGMENTS_PER_LOG_LINE: u64 = 1000;

impl Node {
    /// Bootstraps, restores or joins a cluster.
    pub(super) async fn acquire_identity(
        &self,
        bootstrapper: &Bootstrapper,
    ) -> Result<Identity, BootstrapError> {
        let restore: Option<&dyn Restore> = if self.config.backups.restore_from.is_some() {
            Some(self)
        } else {
            None
        };
        let acquired = bootstrapper.acquire_identity(restore);
        let prepare = async {
            match SharedDirectory::of(self) {
                Some(shared) => shared.announce(&self.config.node.name).await,
                None => self.watch_backup_dir(bootstrapper).await,
            }
        };
        // Only the preparation is cancelled, which keeps no state.
        tokio::select! {
            biased;
            identity = acquired => identity,
            never = prepare => match never {},
        }
    }
}

impl Restore for Node {
    fn write_files(
        &self,
        members: &[InitialMember],
    ) -> BoxFuture<Result<Option<Identity>, String>> {
        let shared = SharedDirectory::of(self);
        let other_members = members
            .iter()
            .filter(|member| member.name != self.config.node.name)
            .map(|member| member.name.clone())
            .collect();
        let config = self.config.clone();
        let os = self.os.clone();
        let tasks = self.tasks.clone();
        Box::pin(async move {
            let origin = match shared {
                Some(shared) => shared
                    .verify_sharing(other_members)
                    .await
                    .map_err(|error| describe(&error))?,
                None if config.backups.restore_from == config.backups.dir => Origin::BackupDir,
                None => Origin::Elsewhere,
            };

            let stop = tasks.stop_token();
            let restored = tasks.spawn_blocking("restore", move || {
                let restore = RestoreFrom {
                    config: &config,
                    os: &os,
                    stop: &stop,
                };
                restore
                    .run(origin)
                    .map_err(|error| describe(&advise(&*error)))
            });
            restored.await.map_err(|failure| describe(&failure))?
        })
    }

    fn finish(&self) -> Result<(), IdentityError> {
        finish(&*self.os.disk, &self.config.node.data_dir)
    }
}

/// The message for the operator about a failed restore.
fn describe(error: &dyn std::fmt::Display) -> String {
    format!(
        "the cluster does not start, because restore_from has failed: {error}. The node tries \
         again. For an empty cluster, remove restore_from, and use a backup_dir without backups"
    )
}

/// Ends a restore: keeps its files if it is complete, and otherwise removes them.
pub(super) fn finish(disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
    match disk.metadata(&data_dir.join(MARKER_FILE)) {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.into()),
    }

    let is_complete = identity::load(disk, data_dir)?.is_some();
    if !is_complete {
        remove_files_in(disk, &data_dir.join(LOG_DIR))?;
        remove_files_in(disk, &data_dir.join(STATE_DIR))?;
    }

    // The identity may not be durable yet, if the process was killed right after its rename.
    disk.sync_dir(data_dir)?;
    disk.remove(&data_dir.join(MARKER_FILE))?;
    Ok(disk.sync_dir(data_dir)?)
}

/// Durably removes all files in `dir`, if it exists.
fn remove_files_in(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let names = match disk.list(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for name in names {
        disk.remove(&dir.join(name))?;
    }
    disk.sync_dir(dir)
}

/// One attempt to restore. Its methods block.
struct RestoreFrom<'a> {
    config: &'a Config,
    os: &'a Os,
    stop: &'a StopToken,
}

impl RestoreFrom<'_> {
    /// Restores the backup, and returns the identity of the restored node. Returns `None` if the
    /// cluster may start empty.
    fn run(&self, origin: Origin) -> Result<Option<Identity>, Box<dyn StdError>> {
        let Some(from) = &self.config.backups.restore_from else {
            return Ok(None);
        };
        let key_file = self.config.backups.key_file.as_deref();
        let access = Access::new(
            self.os,
            self.stop,
            key_file,
            self.config.limits.memory_max_bytes,
        )?;
        let source = match origin {
            Origin::BackupDir => self.open_backup_dir(from, &access)?,
            Origin::Elsewhere => Some(self.open_elsewhere(from, &access)?),
        };
        source.map(|source| self.write_files(source)).transpose()
    }

    fn selection(&self) -> Selection {
        self.config
            .backups
            .restore_to
            .map_or(Selection::LATEST, Selection::Point)
    }

    /// Opens a backup outside `backup_dir`. An empty location is an error, and so is a missing
    /// directory: its volume may not be mounted.
    fn open_elsewhere(&self, from: &Location, access: &Access) -> Result<Source, Error> {
        let source = Source::open(from, &self.selection(), access, &warn)?;
        if let Some(dir) = &self.config.backups.dir {
            warn(&format!(
                "restore_from ignores any newer backup in {dir}. After this restore, set it to \
                 backup_dir or remove it, or the next restore uses {from} again"
            ));
        }
        Ok(source)
    }

    /// Opens the backups in `backup_dir`. Returns `None` if it is empty, as it is before the first
    /// start of a cluster.
    fn open_backup_dir(&self, dir: &Location, access: &Access) -> Result<Option<Source>, Error> {
        let folder = Folder::open(dir, access)?;
        let mut listing = folder.list()?;
        if listing.is_empty() {
            // Any page with the status 200 looks like an empty listing, so test the folder.
            listing = folder.probe(&self.config.node.name)?;
        }
        if listing.is_empty() && self.config.backups.restore_to.is_none() {
            tracing::info!(
                event = "nothing_to_restore",
                "{dir} is empty, so a new cluster starts empty"
            );
            return Ok(None);
        }
        Source::open_folder(&folder, &self.selection(), &warn).map(Some)
    }

    /// Loads the backup, and writes it to the data directory as the files of a node.
    fn write_files(&self, source: Source) -> Result<Identity, Box<dyn StdError>> {
        let Self { config, os, .. } = *self;
        let data_dir = config.node.data_dir.as_path();
        let file = source.name.clone();
        tracing::info!(
            event = "restoring",
            bytes = source.length,
            "restoring {file}"
        );
        disk::replace_file(&*os.disk, data_dir, MARKER_FILE, b"")?;

        let loader = Loader {
            data_dir,
            table_bytes: config.log.table_bytes,
            hash_check: HashCheck::Required,
            progress: &mut log_progress,
        };
        let loaded = loader.load(source)?;
        let index = loaded.restored_index(os.clock.wall_unix_ms())?;
        tracing::info!(
            event = "restoring",
            keys = loaded.state.current().len(),
            last_index = loaded.last().index.get(),
            last_time = loaded.state.current().history_end_unix_ms().map(rfc3339),
            "{file} is good"
        );
        log_removals(&loaded);

        let target = RestoreTarget {
            log_dir: &data_dir.join(LOG_DIR),
            name: config.node.name.clone(),
            url: config.node.advertise.clone(),
        };
        Ok(loaded.write_files(os, index, &target)?)
    }
}

/// Describes `error`, with the values of `restore_to` that would end it.
fn advise(error: &(dyn StdError + 'static)) -> String {
    match error.downcast_ref() {
        Some(Error::Incomplete { last, check, .. }) => {
            format!(
                "{error}. To accept the loss of the later entries, set restore_to to {last}:{check}"
            )
        }
        Some(Error::Undecided { alternatives, .. }) => {
            let mut offers = alternatives.iter().map(|Alternative { branch, target }| {
                let index = target.unwrap_or(branch.end);
                format!(
                    ". For index {index} of the {branch}, set restore_to to {index}:{}",
                    branch.check
                )
            });
            format!("{error}{}", offers.join(""))
        }
        _ => error.to_string(),
    }
}

/// Names what the restore does not bring back.
fn log_removals(loaded: &Loaded) {
    if !loaded.removals.is_empty() {
        let left_out = loaded.left_out_keys().map(Key::to_string_lossy).join(", ");
        tracing::warn!(
            event = "restoring",
            erased_keys = loaded.removals.erased.len(),
            left_out,
            revoked = loaded.revoked_tokens().join(", "),
            "the later erasures and revocations are repeated"
        );
    }
    for Unread { after, reason } in &loaded.unread {
        warn(&format!(
            "erasures and revocations after index {after} may be missing: {reason}"
        ));
    }
}

fn warn(line: &str) {
    tracing::warn!(event = "restoring", "{line}");
}

fn log_progress(progress: Progress<'_>) {
    if let Progress::Replayed(replayed) = progress
        && replayed.segments.is_multiple_of(SEGMENTS_PER_LOG_LINE)
    {
        let index = replayed.last.get();
        tracing::info!(
            event = "restoring",
            index,
            "replayed {} segments",
            replayed.segments
        );
    }
}
